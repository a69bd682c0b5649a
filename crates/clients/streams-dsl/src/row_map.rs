//! An in-memory map of the key-value pairs (rows) that have changed in a state store. The rows are packed into a single
//! byte buffer, and a hash table holds their positions.
//!
//! This layout suits lookups by key, which are all that most stores need: a lookup takes one hash computation, and rows
//! need no individual allocations. For range queries, a sorted index of the keys is built on first use and kept up to
//! date afterwards. The index omits deleted rows, because a session window deletes one row for each record, and every
//! range query would have to step over them. The hash table's iteration order is never exposed.

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::ops::Bound;
use std::sync::OnceLock;

/// Size of a row's header, which holds the key length, value capacity and value length.
const HEADER_BYTES: usize = 12;
/// The value length that marks a deleted row.
const DELETED_LENGTH_MARKER: u32 = u32::MAX;
/// The value length that marks an obsolete entry in the buffer. An entry becomes obsolete when its new value does not
/// fit in place, and the key and value are appended to the buffer instead.
const MOVED_ROW_MARKER: u32 = u32::MAX - 1;
/// Approximate memory use of one key in the sorted index.
const INDEX_BYTES_PER_KEY: usize = 96;

/// A map from keys to their updated values, both as bytes. A value of `None` marks a deletion.
#[derive(Debug, Default)]
pub struct RowMap {
    buffer: Vec<u8>,
    /// The offset of each row in the buffer.
    row_offsets: HashTable<usize>,
    /// The number of bytes in the buffer that obsolete entries occupy. An entry becomes obsolete when its value
    /// outgrows its space and is appended to the buffer again.
    unused_bytes: usize,
    sorted_keys: OnceLock<BTreeSet<Bytes>>,
    hasher: RandomState,
}

impl RowMap {
    /// Returns the number of rows, including deleted ones.
    #[must_use]
    pub fn len(&self) -> usize {
        self.row_offsets.len()
    }

    /// Returns whether the map has no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.row_offsets.is_empty()
    }

    /// Returns the approximate memory use in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let sorted = self.sorted_keys.get().map_or(0, BTreeSet::len);
        self.buffer.len() + self.row_offsets.allocation_size() + sorted * INDEX_BYTES_PER_KEY
    }

    /// Returns a row's value: `None` if the key is not in the map, or `Some(None)` if the row is deleted.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        if self.is_empty() {
            return None;
        }

        let hash = self.hasher.hash_one(key);
        let start = self
            .row_offsets
            .find(hash, |&start| key_at(&self.buffer, start) == key)?;
        let (_, value) = row_at(&self.buffer, *start);
        Some(value)
    }

    /// Sets the value of a row; `None` deletes it.
    pub fn insert(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.insert_parts(key, value.as_ref().map(std::slice::from_ref));
    }

    /// Sets a row's value to the concatenation of `parts`; `None` deletes it.
    pub(crate) fn insert_parts(&mut self, key: &[u8], parts: Option<&[&[u8]]>) {
        let RowMap {
            buffer,
            row_offsets,
            unused_bytes,
            sorted_keys,
            hasher,
        } = self;
        let hash = hasher.hash_one(key);
        let existing = row_offsets.find_mut(hash, |&start| key_at(buffer, start) == key);

        if let Some(sorted_keys) = sorted_keys.get_mut() {
            let old_start = existing.as_deref().copied();
            let was_live = old_start.is_some_and(|start| !read_header(buffer, start).is_deleted());
            update_sorted_keys(sorted_keys, key, was_live, parts.is_some());
        }

        let Some(start) = existing else {
            let start = append_row(buffer, key, parts);
            row_offsets.insert_unique(hash, start, |&start| hasher.hash_one(key_at(buffer, start)));
            return;
        };

        let is_overwritten = try_overwrite_value(buffer, *start, parts);
        if is_overwritten {
            return;
        }

        // The value has outgrown its space, so the row moves to the end of the buffer.
        set_value_length(buffer, *start, MOVED_ROW_MARKER);
        *unused_bytes += row_end(buffer, *start) - *start;
        *start = append_row(buffer, key, parts);

        if *unused_bytes > buffer.len() / 2 {
            self.compact();
        }
    }

    /// Iterates over the rows in the order in which they are stored in the buffer. This is insertion order, except for
    /// rows that were moved because their value grew.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let mut next_start = 0;

        std::iter::from_fn(move || {
            while next_start < self.buffer.len() {
                let start = next_start;
                next_start = row_end(&self.buffer, start);

                if read_header(&self.buffer, start).value_length != MOVED_ROW_MARKER {
                    return Some(row_at(&self.buffer, start));
                }
            }
            None
        })
    }

    /// Iterates over the rows that are not deleted, in key order and starting at `from`.
    pub fn range<'m>(
        &'m self,
        from: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'m [u8], &'m [u8])> + use<'m> {
        let sorted_keys = self.sorted_keys.get_or_init(|| self.live_keys());
        let keys = sorted_keys.range::<[u8], _>((from, Bound::Unbounded));

        keys.map(|key| {
            let value = self
                .get(key)
                .flatten()
                .expect("each sorted key has a value");
            (&key[..], value)
        })
    }

    /// Returns the keys of the rows that are not deleted.
    fn live_keys(&self) -> BTreeSet<Bytes> {
        self.iter()
            .filter(|(_, value)| value.is_some())
            .map(|(key, _)| Bytes::from(key))
            .collect()
    }

    fn compact(&mut self) {
        let mut compacted = RowMap::default();
        for (key, value) in self.iter() {
            compacted.insert(key, value);
        }

        compacted.sorted_keys = std::mem::take(&mut self.sorted_keys);
        *self = compacted;
    }
}

/// The lengths that precede a row's key and value in the buffer, in bytes.
struct RowHeader {
    key_length: u32,
    value_capacity: u32,
    /// The length of the value, [`DELETED_LENGTH_MARKER`] or [`MOVED_ROW_MARKER`].
    value_length: u32,
}

impl RowHeader {
    fn is_deleted(&self) -> bool {
        self.value_length == DELETED_LENGTH_MARKER
    }
}

fn read_header(buffer: &[u8], start: usize) -> RowHeader {
    let (lengths, _) = buffer[start..start + HEADER_BYTES].as_chunks();

    RowHeader {
        key_length: u32::from_ne_bytes(lengths[0]),
        value_capacity: u32::from_ne_bytes(lengths[1]),
        value_length: u32::from_ne_bytes(lengths[2]),
    }
}

fn key_at(buffer: &[u8], start: usize) -> &[u8] {
    let key_length = read_header(buffer, start).key_length as usize;
    &buffer[start + HEADER_BYTES..][..key_length]
}

fn row_at(buffer: &[u8], start: usize) -> (&[u8], Option<&[u8]>) {
    let header = read_header(buffer, start);
    let (key, rest) = buffer[start + HEADER_BYTES..].split_at(header.key_length as usize);

    if header.is_deleted() {
        (key, None)
    } else {
        (key, Some(&rest[..header.value_length as usize]))
    }
}

fn row_end(buffer: &[u8], start: usize) -> usize {
    let header = read_header(buffer, start);
    start + HEADER_BYTES + header.key_length as usize + header.value_capacity as usize
}

fn set_value_length(buffer: &mut [u8], start: usize, length: u32) {
    buffer[start + 8..start + HEADER_BYTES].copy_from_slice(&length.to_ne_bytes());
}

fn total_length(parts: &[&[u8]]) -> u32 {
    let length = u32::try_from(parts.iter().map(|part| part.len()).sum::<usize>());
    length
        .ok()
        .filter(|length| *length < MOVED_ROW_MARKER)
        .expect("a key or value is smaller than 4 GiB")
}

/// Appends a row to the buffer and returns its offset.
fn append_row(buffer: &mut Vec<u8>, key: &[u8], parts: Option<&[&[u8]]>) -> usize {
    let key_length = total_length(&[key]);
    let length = parts.map(total_length);
    let value_capacity = length.unwrap_or(0);
    let value_length = length.unwrap_or(DELETED_LENGTH_MARKER);
    let header = [key_length, value_capacity, value_length].map(u32::to_ne_bytes);

    let start = buffer.len();
    buffer.extend_from_slice(header.as_flattened());
    buffer.extend_from_slice(key);
    for part in parts.unwrap_or_default() {
        buffer.extend_from_slice(part);
    }

    start
}

/// Adds or removes `key`, so that the sorted index holds only the keys that are not deleted.
fn update_sorted_keys(
    sorted_keys: &mut BTreeSet<Bytes>,
    key: &[u8],
    was_live: bool,
    is_live: bool,
) {
    if is_live && !was_live {
        sorted_keys.insert(Bytes::from(key));
    } else if was_live && !is_live {
        sorted_keys.remove(key);
    }
}

/// Overwrites a row's value in place. Returns `false` if the new value does not fit.
fn try_overwrite_value(buffer: &mut [u8], start: usize, parts: Option<&[&[u8]]>) -> bool {
    let Some(parts) = parts else {
        set_value_length(buffer, start, DELETED_LENGTH_MARKER);
        return true;
    };

    let header = read_header(buffer, start);
    let length = total_length(parts);
    if length > header.value_capacity {
        return false;
    }

    set_value_length(buffer, start, length);
    let mut position = start + HEADER_BYTES + header.key_length as usize;
    for part in parts {
        buffer[position..position + part.len()].copy_from_slice(part);
        position += part.len();
    }

    true
}

/// A key or value held in memory. Most are short enough to be stored inline, which avoids a pointer dereference per
/// comparison during a search.
pub type Bytes = smallvec::SmallVec<u8, 32>;

#[cfg(test)]
mod tests {
    use super::RowMap;
    use std::collections::BTreeMap;
    use std::ops::Bound;

    /// Applies random inserts, resizes and deletes to a `RowMap` and a `BTreeMap`, and compares them. Range queries
    /// start halfway through, so the map is tested both without and with its sorted index.
    #[test]
    fn row_map_matches_btree_map_under_random_updates() {
        let (mut rows, mut map, mut seed) = (RowMap::default(), BTreeMap::new(), 1_u32);
        for step in 0..4_000_u32 {
            seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let key = vec![(seed >> 27) as u8; (seed >> 8) as usize % (2 + step as usize / 1_000)];
            let value = (seed >> 12 & 7 > 0)
                .then(|| vec![step as u8; (seed >> 16) as usize % (1 + step as usize / 9)]);
            assert_eq!(rows.get(&key), map.get(&key).map(Option::as_deref));
            rows.insert(&key, value.as_deref());
            map.insert(key.clone(), value);
            if step >= 2_000 {
                let expected = map
                    .range(key.clone()..)
                    .filter_map(|(key, value)| Some((&key[..], value.as_deref()?)));
                assert!(
                    rows.range(Bound::Included(&key)).eq(expected),
                    "at step {step}"
                );
            }
        }
        let all: BTreeMap<_, _> = rows
            .iter()
            .map(|(key, value)| (key.to_vec(), value.map(<[u8]>::to_vec)))
            .collect();
        assert_eq!(
            (rows.iter().count(), rows.len(), all),
            (map.len(), map.len(), map)
        );
    }

    #[test]
    fn repeatedly_growing_a_value_keeps_memory_use_bounded() {
        let mut rows = RowMap::default();
        for length in 0..1_000 {
            rows.insert(b"list", Some(&vec![7; length]));
        }
        assert!(rows.memory_bytes() < 4_000, "{} bytes", rows.memory_bytes());
    }
}
