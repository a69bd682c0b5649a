//! Counts the unreadable records that the scans of a statement skip.

use parking_lot::Mutex;
use sql_planner::Source;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of records per source that are remembered, so that a self-join does not count them twice.
const MAX_REMEMBERED_RECORDS: usize = 100_000;

/// The warnings of one statement.
#[derive(Debug, Default)]
pub struct ScanWarnings {
    by_source: Mutex<BTreeMap<String, UnreadableRecords>>,
}

#[derive(Debug, Default)]
struct UnreadableRecords {
    count: u64,
    /// Partitions and offsets.
    remembered: BTreeSet<(i32, i64)>,
    /// The location of the record with the lowest partition and offset, and the reason why it is unreadable.
    first: String,
}

impl ScanWarnings {
    /// Returns one message for each stream or table in which records have been skipped so far.
    #[must_use]
    pub fn messages(&self) -> Vec<String> {
        let message = |(name, records): (&String, &UnreadableRecords)| {
            let UnreadableRecords { count, first, .. } = records;
            let noun = if *count == 1 { "record" } else { "records" };
            format!("skipped {count} unreadable {noun} of {name}; the first is in {first}")
        };
        self.by_source.lock().iter().map(message).collect()
    }

    /// Resets the counts before the statement reads its sources again.
    pub(crate) fn clear(&self) {
        self.by_source.lock().clear();
    }

    /// Counts an unreadable record. Calls `reason` only if no earlier record has been counted.
    pub(super) fn add(
        &self,
        source: &Source,
        partition: i32,
        offset: i64,
        reason: impl FnOnce() -> String,
    ) {
        let mut by_source = self.by_source.lock();
        let records = by_source.entry(source.name.clone()).or_default();
        let position = (partition, offset);
        // A self-join reads the same record twice.
        if records.remembered.contains(&position) {
            return;
        }

        // Tasks read in any order. Reporting the lowest position gives the same warning each time.
        let is_first = records
            .remembered
            .first()
            .is_none_or(|first| position < *first);
        if is_first {
            records.first = format!(
                "topic {}, partition {partition}, offset {offset}: {}",
                source.topic,
                reason()
            );
        }

        records.count += 1;
        records.remembered.insert(position);
        if records.remembered.len() > MAX_REMEMBERED_RECORDS {
            records.remembered.pop_last();
        }
    }
}
