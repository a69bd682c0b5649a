//! Turns the records of a table into changes of its rows, by the rule of bounded queries.
//!
//! Within a partition, the last record of a key applies. If a key is in several partitions, the one of their last
//! records with the highest timestamp applies, and then the one in the highest partition. The state of a key therefore
//! has a version for each partition, even if that is a tombstone.

use super::state::NodeId;
use super::{Delta, DeltaBuilder, EncodedRows, Groups, Store};
use crate::dataflow::operator::{Context, Emit, Operator};
use crate::error::{RunResult, ViewError};
use datafusion::arrow::array::AsArray;
use datafusion::arrow::datatypes::{DataType, Int32Type, Int64Type};
use sql_batch::rows::{read_integer, write_integer};
use std::ops::{Bound, ControlFlow};

/// The state of each key.
const VERSIONS_TABLE: u16 = 0;
/// The keys that were deleted recently, by time. This index is only a part of the stored format.
const EXPIRY_TABLE: u16 = 1;

/// How long a deleted key stays in the index. Its state stays forever, because an older record from another partition
/// may arrive at any time, and must not revive it.
const INDEX_RETENTION_MS: i64 = 24 * 60 * 60 * 1000;

// The positions of the columns that follow the selected ones. See `sql_batch::SourceBatchBuilder::new`.
const KEY_COLUMN: usize = 0;
const PARTITION_COLUMN: usize = 1;
const TIMESTAMP_COLUMN: usize = 3;
const IS_TOMBSTONE_COLUMN: usize = 4;

/// The stored length of the row of a tombstone.
const NO_ROW: i64 = -1;

pub(super) struct Table {
    id: NodeId,
    types: Vec<DataType>,
}

/// The last record of a key in one partition.
#[derive(Clone, Copy)]
struct Version<'a> {
    partition: i64,
    timestamp_ms: i64,
    /// `None` for a tombstone.
    row: Option<&'a [u8]>,
}

/// The state of a key.
#[derive(Default)]
struct KeyState<'a> {
    /// If all versions are tombstones, the time at which the key leaves the index. Otherwise 0.
    expires_at_ms: i64,
    versions: Vec<Version<'a>>,
}

impl Table {
    pub(super) fn new(id: NodeId, types: Vec<DataType>) -> Table {
        Table { id, types }
    }

    /// Removes up to `limit` keys that were deleted long ago from the index.
    fn trim_index(&self, store: &mut dyn Store, now_ms: i64, limit: usize) {
        let start = self.id.key(EXPIRY_TABLE, &[]);
        let end = self.expiry_key(now_ms, &[]);

        let mut expired = Vec::new();
        store.scan(Bound::Included(&start), &mut |expiry_key, _| {
            if *expiry_key >= *end || expired.len() == limit {
                return ControlFlow::Break(());
            }
            expired.push(expiry_key.to_vec());
            ControlFlow::Continue(())
        });

        for expiry_key in expired {
            store.put(&expiry_key, None);
        }
    }

    /// Stores the state of `key`, and adds it to the index if no partition has a row for it.
    fn save(&self, key: &[u8], state: &mut KeyState<'_>, context: &mut Context<'_>) {
        state.expires_at_ms = 0;
        if state.versions.iter().all(|version| version.row.is_none()) {
            state.expires_at_ms = context.now_ms + INDEX_RETENTION_MS;
            context
                .store
                .put(&self.expiry_key(state.expires_at_ms, key), Some(key));
        }
        context.store.put(key, Some(&state.encode()));
    }

    fn expiry_key(&self, expires_at_ms: i64, key: &[u8]) -> Vec<u8> {
        let mut expiry_key = self.id.key(EXPIRY_TABLE, &[]);

        write_integer(expires_at_ms, &mut expiry_key);
        expiry_key.extend_from_slice(key);
        expiry_key
    }
}

impl Operator for Table {
    /// Applies a table's records, which have the extra columns, and emits the change of each key's current row.
    fn apply(
        &self,
        _: usize,
        records: Delta,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<()> {
        let (selected, extra) = records.columns.split_at(self.types.len());
        let partitions = extra[PARTITION_COLUMN].as_primitive::<Int32Type>();
        let timestamps = extra[TIMESTAMP_COLUMN].as_primitive::<Int64Type>();
        let tombstones = extra[IS_TOMBSTONE_COLUMN].as_boolean();

        let rows = EncodedRows::of(selected, records.len())?;
        let keys = records.keys(&[selected.len() + KEY_COLUMN])?;

        let mut changes = DeltaBuilder::new(&self.types)?;
        for records_of_key in Groups::of(&keys).members().iter() {
            let key = self.id.key(VERSIONS_TABLE, keys.get(records_of_key[0]));
            let stored = context.store.get(&key).unwrap_or_default().into_owned();

            let mut state = KeyState::decode(&stored)?;
            let old_row = state.current_row();
            for &record in records_of_key {
                state.set(Version {
                    partition: i64::from(partitions.value(record)),
                    timestamp_ms: timestamps.value(record),
                    row: (!tombstones.value(record)).then(|| rows.get(record)),
                });
            }
            self.save(&key, &mut state, context);

            let new_row = state.current_row();
            if new_row == old_row {
                continue;
            }
            if let Some(row) = old_row {
                changes.push(row, -1)?;
            }
            if let Some(row) = new_row {
                changes.push(row, 1)?;
            }
        }

        // Removing more keys than a batch can delete keeps their number bounded.
        self.trim_index(context.store, context.now_ms, 2 * records.len());

        emit(changes.take()?, context)
    }
}

impl<'a> KeyState<'a> {
    fn set(&mut self, version: Version<'a>) {
        self.versions
            .retain(|known| known.partition != version.partition);
        self.versions.push(version);
    }

    fn current_row(&self) -> Option<&'a [u8]> {
        let latest = self
            .versions
            .iter()
            .max_by_key(|version| (version.timestamp_ms, version.partition));

        latest?.row
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        write_integer(self.expires_at_ms, &mut bytes);

        for version in &self.versions {
            write_integer(version.partition, &mut bytes);
            write_integer(version.timestamp_ms, &mut bytes);
            write_integer(
                version.row.map_or(NO_ROW, |row| row.len() as i64),
                &mut bytes,
            );
            bytes.extend_from_slice(version.row.unwrap_or_default());
        }
        bytes
    }

    /// An unknown key has no bytes.
    fn decode(mut bytes: &'a [u8]) -> RunResult<KeyState<'a>> {
        let mut state = KeyState::default();
        if bytes.is_empty() {
            return Ok(state);
        }

        state.expires_at_ms = read_integer(&mut bytes).ok_or(ViewError::DamagedState)?;
        while !bytes.is_empty() {
            state
                .versions
                .push(read_version(&mut bytes).ok_or(ViewError::DamagedState)?);
        }
        Ok(state)
    }
}

fn read_version<'a>(bytes: &mut &'a [u8]) -> Option<Version<'a>> {
    let partition = read_integer(bytes)?;
    let timestamp_ms = read_integer(bytes)?;

    let row = match read_integer(bytes)? {
        NO_ROW => None,
        length => Some(bytes.split_off(..usize::try_from(length).ok()?)?),
    };

    Some(Version {
        partition,
        timestamp_ms,
        row,
    })
}
