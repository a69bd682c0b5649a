//! The layout of a view's state. All operators share one store, and thereby one changelog topic.
//!
//! | part of a key | length |
//! |---|---|
//! | the operator's position in the plan | 2 bytes |
//! | the number of one of its tables | 2 bytes |
//! | a group, such as the value of a join key | at most 64 bytes |
//! | in a [`Multiset`], a sort key and a row | at most 32 KiB and 64 bytes |

use super::{Delta, EncodedRows, Rejects};
use crate::error::{RunResult, ViewError};
use crate::plan::SortKey;
use datafusion::arrow::array::BooleanArray;
use ring::digest::{SHA256, digest};
use sql_batch::rows::{read_integer, write_integer};
use sql_batch::{BatchError, widest_row_bytes};
use std::borrow::Cow;
use std::ops::{Bound, ControlFlow};

/// The key whose presence tells that the view has emitted its initial rows. No operator has this position.
pub(super) const STARTED_KEY: &[u8] = &[0xff, 0xff];

/// The longest encoded row that a key holds as it is.
const INLINE_BYTES_MAX: usize = 64;
/// Starts a digest. No encoded value starts with this byte.
const DIGEST_TAG: u8 = 0x02;
const DIGEST_BYTES: usize = 20;

/// The longest sort key. It must be part of a key in full, and the store limits those to 64 KiB.
const SORT_KEY_BYTES_MAX: usize = 32 << 10;

/// The size of the longest row or aggregate that a view may compute. A value of the state can hold a few of them.
pub(super) const ROW_BYTES_MAX: usize = 8 << 20;

/// The maximum number and size of the rows that an operator computes a result from at once.
const EXPANDED_ROWS_MAX: usize = 1_000_000;
const EXPANDED_BYTES_MAX: usize = 256 << 20;

/// Receives a key and its value.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// The task's state store. Reads see the changes that have not been committed yet.
pub(crate) trait Store {
    fn get(&self, key: &[u8]) -> Option<Cow<'_, [u8]>>;

    /// Deletes the key if `value` is `None`.
    fn put(&mut self, key: &[u8], value: Option<&[u8]>);

    /// Returns the size of the keys and values that the current batch has written, in bytes.
    fn written_bytes(&self) -> usize;

    /// Calls `visit` with the keys and values in key order, starting at `from`, until it breaks.
    fn scan(&self, from: Bound<&[u8]>, visit: Visit<'_>);
}

/// The position of an operator in the plan.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeId(u16);

impl NodeId {
    pub(super) fn new(position: usize) -> NodeId {
        NodeId(u16::try_from(position).expect("a plan should have few operators"))
    }

    /// Returns the key of `group` in one of the operator's tables. No such key is a prefix of another.
    pub(super) fn key(self, table: u16, group: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(2 * size_of::<u16>() + INLINE_BYTES_MAX);

        key.extend(self.0.to_be_bytes());
        key.extend(table.to_be_bytes());
        append_digest(group, &mut key);
        key
    }

    pub(super) fn multiset(self, table: u16, group: &[u8]) -> Multiset {
        Multiset {
            prefix: self.key(table, group),
        }
    }
}

/// Appends bytes that identify an encoded row: the row itself if it is short, and otherwise a hash of it.
pub(crate) fn append_digest(row: &[u8], bytes: &mut Vec<u8>) {
    if row.len() <= INLINE_BYTES_MAX {
        bytes.extend_from_slice(row);
        return;
    }

    bytes.push(DIGEST_TAG);
    bytes.extend_from_slice(&digest(&SHA256, row).as_ref()[..DIGEST_BYTES]);
}

/// The rows of one group, with a count for each. They are ordered by a sort key, and ties by their digests.
pub(super) struct Multiset {
    prefix: Vec<u8>,
}

/// What a [`Multiset`] stores about a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    /// The number of copies of the row.
    pub(super) copies: i64,
    /// In a join, the number of different rows of the other side that match it.
    pub(super) matches: i64,
}

/// A row of a [`Multiset`].
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) key: Vec<u8>,
    pub(super) counts: Counts,
    pub(super) row: Vec<u8>,
}

/// The number of copies of a row before and after a change.
#[derive(Clone, Copy)]
pub(super) struct Transition {
    pub(super) before: i64,
    pub(super) after: i64,
}

impl Transition {
    /// Adds `weight` to `before`. Fails if that removes more copies than there are.
    pub(super) fn new(before: i64, weight: i64) -> RunResult<Transition> {
        match before + weight {
            ..0 => Err(ViewError::MissingRow),
            after => Ok(Transition { before, after }),
        }
    }

    /// Returns 1 if the row has appeared, -1 if it has disappeared, and otherwise 0.
    pub(super) fn presence_change(self) -> i64 {
        self.after.signum() - self.before.signum()
    }
}

/// The number and size of stored rows once each copy is a row of its own.
#[derive(Default)]
pub(super) struct ExpandedSize {
    pub(super) rows: usize,
    bytes: usize,
}

impl ExpandedSize {
    pub(super) fn add(&mut self, row: &[u8], copies: usize) {
        self.rows = self.rows.saturating_add(copies);
        self.bytes = self.bytes.saturating_add(copies.saturating_mul(row.len()));
    }

    pub(super) fn fits(&self) -> bool {
        self.rows <= EXPANDED_ROWS_MAX && self.bytes <= EXPANDED_BYTES_MAX
    }

    /// Fails unless the rows fit. `subject` tells the user which rows they are.
    pub(super) fn check(&self, subject: &'static str) -> RunResult<()> {
        if self.fits() {
            return Ok(());
        }

        Err(ViewError::TooManyRows {
            subject,
            rows_max: EXPANDED_ROWS_MAX,
            bytes_max: EXPANDED_BYTES_MAX,
        })
    }
}

impl Multiset {
    /// Returns the key of `row`.
    pub(super) fn key(&self, sort_key: &[u8], row: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(self.prefix.len() + sort_key.len() + INLINE_BYTES_MAX);

        self.append_key(sort_key, row, &mut key);
        key
    }

    pub(super) fn append_key(&self, sort_key: &[u8], row: &[u8], bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.prefix);
        bytes.extend_from_slice(sort_key);
        append_digest(row, bytes);
    }

    /// Returns the part of a key that orders the rows.
    pub(super) fn position<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        &key[self.prefix.len()..]
    }

    /// Returns the rows from `from` on, in order, for as long as `wants_more` is true of the last one.
    pub(super) fn scan(
        &self,
        store: &dyn Store,
        from: Bound<&[u8]>,
        mut wants_more: impl FnMut(&Entry) -> bool,
    ) -> RunResult<Vec<Entry>> {
        let from = match from {
            Bound::Unbounded => Bound::Included(&self.prefix[..]),
            bound => bound,
        };

        let mut entries = Vec::new();
        let mut is_damaged = false;
        store.scan(from, &mut |key, mut value| {
            if !key.starts_with(&self.prefix) {
                return ControlFlow::Break(());
            }
            let Some(counts) = read_counts(&mut value) else {
                is_damaged = true;
                return ControlFlow::Break(());
            };

            let entry = Entry {
                key: key.to_vec(),
                counts,
                row: value.to_vec(),
            };
            let goes_on = wants_more(&entry);
            entries.push(entry);

            if goes_on {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });

        if is_damaged {
            Err(ViewError::DamagedState)
        } else {
            Ok(entries)
        }
    }

    /// Returns the first rows, which have at least `copies` copies together unless the group has fewer.
    ///
    /// Fails, naming `subject`, if that many copies are too large to compute with.
    pub(super) fn first_copies(
        &self,
        store: &dyn Store,
        copies: usize,
        subject: &'static str,
    ) -> RunResult<Vec<Entry>> {
        let mut size = ExpandedSize::default();

        let entries = self.scan(store, Bound::Unbounded, |entry| {
            let missing = copies - size.rows;
            size.add(&entry.row, missing.min(entry.counts.copies as usize));
            size.rows < copies && size.fits()
        })?;

        size.check(subject)?;
        Ok(entries)
    }
}

fn read_counts(value: &mut &[u8]) -> Option<Counts> {
    Some(Counts {
        copies: read_integer(value)?,
        matches: read_integer(value)?,
    })
}

/// Returns the counts of the row with this key in a [`Multiset`]. They are zero if it is absent.
pub(super) fn counts_of(store: &dyn Store, key: &[u8]) -> RunResult<Counts> {
    match store.get(key) {
        Some(value) => read_counts(&mut &value[..]).ok_or(ViewError::DamagedState),
        None => Ok(Counts::default()),
    }
}

/// Stores a row of a [`Multiset`], or deletes it if it has no copies.
pub(super) fn put_entry(store: &mut dyn Store, key: &[u8], counts: Counts, row: &[u8]) {
    if counts.copies == 0 {
        store.put(key, None);
        return;
    }

    let mut value = Vec::with_capacity(2 * size_of::<i64>() + row.len());
    write_integer(counts.copies, &mut value);
    write_integer(counts.matches, &mut value);
    value.extend_from_slice(row);

    store.put(key, Some(&value));
}

/// Adds `weight` copies of the row with this key to a [`Multiset`] that does not belong to a join.
pub(super) fn add_copies(
    store: &mut dyn Store,
    key: &[u8],
    row: &[u8],
    weight: i64,
) -> RunResult<Transition> {
    let transition = Transition::new(counts_of(store, key)?.copies, weight)?;

    let counts = Counts {
        copies: transition.after,
        matches: 0,
    };
    put_entry(store, key, counts, row);
    Ok(transition)
}

/// Rejects the rows of `delta` whose sort key by `order` is too long to be stored.
pub(super) fn reject_long_sort_keys(
    delta: Delta,
    order: &[SortKey],
    rejects: &mut Rejects,
) -> RunResult<Delta> {
    let has_fixed_width = |key: &SortKey| delta.columns[key.column].data_type().is_primitive();
    if order.iter().all(has_fixed_width) {
        return Ok(delta);
    }

    let sort_keys = delta.sort_keys(order)?;
    let message = format!("a view cannot order values of more than {SORT_KEY_BYTES_MAX} bytes");
    reject_long(delta, &sort_keys, SORT_KEY_BYTES_MAX, message, rejects)
}

/// Rejects the rows of `delta` that are too long to be stored.
pub(super) fn reject_long_rows(delta: Delta, rejects: &mut Rejects) -> RunResult<Delta> {
    // The encoding of a value is at most a few times as long as the value in a column.
    const ENCODING_FACTOR_MAX: usize = 16;

    // The size of a nested value is only estimated, but a row must be rejected in every batch or in none.
    let is_nested = delta
        .columns
        .iter()
        .any(|column| column.data_type().is_nested());
    let row_bytes_max = if is_nested {
        delta.bytes()
    } else {
        widest_row_bytes(&delta.columns)
    };
    if row_bytes_max <= ROW_BYTES_MAX / ENCODING_FACTOR_MAX {
        return Ok(delta);
    }

    let rows = EncodedRows::of(&delta.columns, delta.len())?;
    let message = format!("a view cannot compute a row of more than {ROW_BYTES_MAX} bytes");
    reject_long(delta, &rows, ROW_BYTES_MAX, message, rejects)
}

/// Rejects the rows of `delta` whose `encodings` have more than `bytes_max` bytes.
fn reject_long(
    delta: Delta,
    encodings: &EncodedRows,
    bytes_max: usize,
    message: String,
    rejects: &mut Rejects,
) -> RunResult<Delta> {
    let fits: Vec<bool> = encodings
        .iter()
        .map(|bytes| bytes.len() <= bytes_max)
        .collect();

    let error = BatchError::new("54000", message);
    for row in (0..delta.len()).filter(|row| !fits[*row]) {
        rejects.add(&delta, row, error.clone())?;
    }
    Ok(delta.filter(&BooleanArray::from(fits))?)
}
