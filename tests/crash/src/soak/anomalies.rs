//! Compares the clients' journals with what the cluster stores at the end of a soak test. Does no I/O.

use super::clients::{Journal, PLAIN_WRITER_SUFFIX};
use history_checker::{
    ObservedTxnOutcome, Transaction, TransactionHistory, VisibleRecord, check_transactions,
};
use std::collections::{BTreeMap, BTreeSet};

/// The number of records that a transaction writes to `events`.
const EVENTS_PER_TRANSACTION: usize = 3;
/// Transaction N deletes the key that transaction N minus this number wrote.
const DELETION_DISTANCE: i64 = 20;
/// The number of partitions of `table`. Transaction N writes to partition N modulo this number.
pub(super) const TABLE_PARTITIONS: i32 = 4;

/// The committed contents of the topics. Each record is represented by its key.
#[derive(Clone, Debug, Default)]
pub(super) struct StoredRecords {
    /// The records of `events`, by partition and offset.
    pub events: BTreeMap<(i32, i64), String>,
    /// The records of `plain`, by partition and offset.
    pub plain: BTreeMap<(i32, i64), String>,
    /// The keys of `table` that are not deleted, by partition and ID of the node that served them.
    pub table: BTreeMap<(i32, i32), BTreeSet<String>>,
}

/// Returns a description of each violated guarantee.
pub(super) fn find_anomalies(journals: &[(&str, &Journal)], stored: &StoredRecords) -> Vec<String> {
    let mut history = TransactionHistory::default();
    for (id, outcome) in journals.iter().flat_map(|(_, journal)| &journal.outcomes) {
        let records = if id.contains(PLAIN_WRITER_SUFFIX) {
            1
        } else {
            EVENTS_PER_TRANSACTION
        };
        history.transactions.insert(
            id.clone(),
            Transaction {
                records,
                outcome: *outcome,
            },
        );
    }
    for (topic, records) in [("events", &stored.events), ("plain", &stored.plain)] {
        for ((partition, _), id) in records {
            let record = VisibleRecord {
                transaction: id.clone(),
                value: String::new(),
            };
            history
                .output_records
                .entry(format!("{topic}-{partition}"))
                .or_default()
                .push(record);
        }
    }
    let mut anomalies: Vec<String> = check_transactions(&history)
        .anomalies
        .iter()
        .map(ToString::to_string)
        .collect();
    anomalies.extend(
        history
            .output_records
            .keys()
            .filter_map(|partition| find_reordering(&history, partition)),
    );
    anomalies.extend(
        journals
            .iter()
            .filter_map(|(name, journal)| find_wrong_read(name, journal, stored)),
    );
    anomalies.extend(find_wrong_tables(stored));
    anomalies
}

fn parse_id(id: &str) -> Option<(&str, i64)> {
    let (writer, number) = id.split_once(':')?;
    Some((writer, number.parse().ok()?))
}

/// Finds an acknowledged record that precedes an earlier one of its writer. A record with an unknown outcome may
/// legitimately arrive after those of the writer's next producer.
fn find_reordering(history: &TransactionHistory, partition: &str) -> Option<String> {
    let is_acknowledged = |id: &&String| {
        history
            .transactions
            .get(*id)
            .is_some_and(|write| write.outcome == ObservedTxnOutcome::Committed)
    };
    let ids = history.output_records[partition]
        .iter()
        .map(|record| &record.transaction)
        .filter(is_acknowledged);
    let mut latest = BTreeMap::new();
    ids.filter_map(|id| parse_id(id))
        .find_map(|(writer, number)| {
            let previous = latest
                .insert(writer, number)
                .filter(|previous| *previous > number)?;
            Some(format!(
                "{partition} has {writer}:{number} after {writer}:{previous}"
            ))
        })
}

/// Finds a committed record that a consumer skipped, or a record that it received although it is not committed.
fn find_wrong_read(name: &str, journal: &Journal, stored: &StoredRecords) -> Option<String> {
    let mut all = stored.events.keys().chain(journal.reads.keys());
    let at @ (partition, offset) = all.find(|at| stored.events.get(at) != journal.reads.get(at))?;
    let (committed, read) = (stored.events.get(at), journal.reads.get(at));
    Some(format!(
        "offset {offset} of events-{partition} has {committed:?}, but the {name} consumer received {read:?}"
    ))
}

/// Finds the replicas of `table` whose keys are not the result of exactly the transactions visible in `events`.
fn find_wrong_tables(stored: &StoredRecords) -> Vec<String> {
    let committed: BTreeSet<(&str, i64)> = stored
        .events
        .values()
        .filter_map(|id| parse_id(id))
        .collect();
    let live = committed
        .iter()
        .filter(|(writer, number)| !committed.contains(&(writer, number + DELETION_DISTANCE)));
    let check = |((partition, node), keys): (&(i32, i32), &BTreeSet<String>)| {
        let is_in_partition = |(_, number): &&(&str, i64)| {
            number % i64::from(TABLE_PARTITIONS) == i64::from(*partition)
        };
        let expected: BTreeSet<String> = live
            .clone()
            .filter(is_in_partition)
            .map(|(writer, number)| format!("{writer}:{number}"))
            .collect();
        let key = keys.symmetric_difference(&expected).next()?;
        let problem = if keys.contains(key) {
            "has the deleted or aborted key"
        } else {
            "lacks the key"
        };
        Some(format!("table-{partition} on node {node} {problem} {key}"))
    };
    stored.table.iter().filter_map(check).collect()
}

#[cfg(test)]
mod tests {
    use super::{Journal, StoredRecords, find_anomalies};

    /// Returns a valid run: `a:4` and `a:24` committed, `a:28` aborted, and two non-transactional records.
    fn valid_run() -> (Journal, StoredRecords) {
        let (mut journal, mut stored) = (Journal::default(), StoredRecords::default());
        for line in [
            "committed a:4",
            "committed a:24",
            "aborted a:28",
            "committed a-plain:1",
            "committed a-plain:4",
        ] {
            journal.apply(line).expect("the line is valid");
        }
        for partition in 0..3 {
            stored.events.extend([
                ((partition, 0), "a:4".to_owned()),
                ((partition, 2), "a:24".to_owned()),
            ]);
        }
        journal.reads = stored.events.clone();
        stored.plain = [
            ((1, 0), "a-plain:1".to_owned()),
            ((1, 1), "a-plain:4".to_owned()),
        ]
        .into();
        stored.table = [1, 2]
            .map(|node| ((0, node), ["a:24".to_owned()].into()))
            .into();
        (journal, stored)
    }

    fn anomalies_after(damage: impl FnOnce(&mut Journal, &mut StoredRecords)) -> String {
        let (mut journal, mut stored) = valid_run();
        damage(&mut journal, &mut stored);
        find_anomalies(&[("a", &journal)], &stored).join("; ")
    }

    #[test]
    fn valid_run_has_no_anomalies() {
        assert_eq!(anomalies_after(|_, _| {}), "");
    }

    #[test]
    fn lost_duplicated_and_reordered_records_are_detected() {
        let lost = anomalies_after(|_, stored| _ = stored.plain.pop_last());
        assert!(
            lost.contains("0 of 1 records of transaction a-plain:4"),
            "{lost}"
        );
        let duplicated =
            anomalies_after(|_, stored| _ = stored.plain.insert((1, 2), "a-plain:4".to_owned()));
        assert!(
            duplicated.contains("2 of 1 records of transaction a-plain:4"),
            "{duplicated}"
        );
        let reordered = anomalies_after(|_, stored| {
            stored.plain = [
                ((1, 0), "a-plain:4".to_owned()),
                ((1, 1), "a-plain:1".to_owned()),
            ]
            .into();
        });
        assert_eq!(reordered, "plain-1 has a-plain:1 after a-plain:4");
    }

    #[test]
    fn skipped_and_uncommitted_reads_are_detected() {
        assert_eq!(
            anomalies_after(|journal, _| _ = journal.reads.pop_first()),
            r#"offset 0 of events-0 has Some("a:4"), but the a consumer received None"#
        );
        assert_eq!(
            anomalies_after(|journal, _| _ = journal.reads.insert((0, 4), "a:28".to_owned())),
            r#"offset 4 of events-0 has None, but the a consumer received Some("a:28")"#
        );
        assert!(
            valid_run().0.apply("read 0 0 a:24").is_err(),
            "a record must not change"
        );
    }

    #[test]
    fn replica_with_wrong_keys_is_detected() {
        let with_keys = |keys: &[&str]| {
            anomalies_after(|_, stored| {
                _ = stored
                    .table
                    .insert((0, 2), keys.iter().map(|key| (*key).into()).collect())
            })
        };
        assert_eq!(
            with_keys(&["a:4", "a:24"]),
            "table-0 on node 2 has the deleted or aborted key a:4"
        );
        assert_eq!(
            with_keys(&["a:24", "a:28"]),
            "table-0 on node 2 has the deleted or aborted key a:28"
        );
        assert_eq!(with_keys(&[]), "table-0 on node 2 lacks the key a:24");
    }
}
