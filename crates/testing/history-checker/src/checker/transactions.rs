//! Checks transactions: what `read_committed` consumers see, and that consume-transform-produce pipelines are
//! exactly-once.

use super::{AnomalyKind, CheckReport};
use std::collections::{BTreeMap, BTreeSet};

/// How a transaction ended, as far as its producer knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedTxnOutcome {
    /// The commit was acknowledged.
    Committed,
    /// The abort was acknowledged.
    Aborted,
    /// The producer failed or was killed before a commit or abort was acknowledged, so the transaction may be either
    /// committed or aborted.
    Unknown,
}

/// One attempt at a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The number of records that the transaction intended to write, across all partitions.
    pub records: usize,
    /// The outcome of the transaction.
    pub outcome: ObservedTxnOutcome,
}

/// A record that a `read_committed` consumer received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VisibleRecord {
    /// The ID of the transaction that wrote it.
    pub transaction: String,
    /// The record value.
    pub value: String,
}

/// The transactions of a test run, and the records that were readable after all of them had ended.
#[derive(Clone, Debug, Default)]
pub struct TransactionHistory {
    /// All transaction attempts, keyed by a unique ID.
    pub transactions: BTreeMap<String, Transaction>,
    /// The records of each partition that the transactions wrote to, in offset order.
    pub output_records: BTreeMap<String, Vec<VisibleRecord>>,
    /// For each output partition that is a copy of an input partition, the input values that it must contain. The
    /// values are unique.
    pub expected_input_values: BTreeMap<String, Vec<String>>,
}

/// Checks a transaction history for visible aborted records, partially visible transactions, lost transactions, and
/// violations of exactly-once processing.
#[must_use]
pub fn check_transactions(history: &TransactionHistory) -> CheckReport {
    let (mut report, mut visible) = (CheckReport::default(), BTreeMap::<&str, usize>::new());
    history
        .output_records
        .values()
        .flatten()
        .for_each(|record| *visible.entry(&record.transaction).or_default() += 1);
    for (id, Transaction { records, outcome }) in &history.transactions {
        let seen = visible.remove(id.as_str()).unwrap_or(0);
        let kind = match outcome {
            ObservedTxnOutcome::Aborted if seen > 0 => AnomalyKind::AbortedRead,
            ObservedTxnOutcome::Committed if seen == 0 && *records > 0 => AnomalyKind::LostWrite,
            _ if seen > *records => AnomalyKind::Duplicate,
            _ if seen > 0 && seen < *records => AnomalyKind::PartialTransaction,
            _ => continue,
        };
        report.add_anomaly(kind, || {
            format!("{seen} of {records} records of transaction {id} ({outcome:?}) are visible")
        });
    }
    for (id, seen) in visible {
        report.add_anomaly(AnomalyKind::UnexpectedRecord, || {
            format!("{seen} records of transaction {id} are visible, but it never began")
        });
    }
    for (partition, input) in &history.expected_input_values {
        check_exactly_once(
            &mut report,
            partition,
            input,
            history
                .output_records
                .get(partition)
                .map_or(&[], Vec::as_slice),
        );
    }
    report
}

fn check_exactly_once(
    report: &mut CheckReport,
    partition: &str,
    input: &[String],
    output: &[VisibleRecord],
) {
    let positions: BTreeMap<&String, usize> = input.iter().zip(0..).collect();
    let (mut copied, mut highest) = (BTreeSet::new(), 0);
    for VisibleRecord { value, .. } in output {
        let kind = match positions.get(value) {
            None => AnomalyKind::UnexpectedRecord,
            Some(_) if !copied.insert(value) => AnomalyKind::Duplicate,
            Some(position) if *position < highest => AnomalyKind::Reordered,
            Some(position) => {
                highest = *position;
                continue;
            }
        };
        report.add_anomaly(kind, || format!("{value} in output partition {partition}"));
    }
    for value in input.iter().filter(|value| !copied.contains(value)) {
        report.add_anomaly(AnomalyKind::LostWrite, || {
            format!("{value} is missing from output partition {partition}")
        });
    }
}

#[cfg(test)]
mod tests {
    use super::{
        AnomalyKind, ObservedTxnOutcome, Transaction, TransactionHistory, VisibleRecord,
        check_transactions,
    };

    /// Returns the anomalies found in a history of three transactions: `a` committed, `b` aborted, and the outcome of
    /// `c` is unknown.
    ///
    /// Each transaction wrote one record to each of two partitions, named `copy` and `side`. The `copy` partition is
    /// expected to contain the input values 1 and 2.
    ///
    /// Each argument lists the records visible in the partition of that name. For example, `a1` is the value 1 written
    /// by transaction `a`.
    fn anomalies_for_outputs(copy: &str, side: &str) -> Vec<AnomalyKind> {
        let record = |word: &str| VisibleRecord {
            transaction: word[..1].to_owned(),
            value: word[1..].to_owned(),
        };
        let output = |name: &str, records: &str| {
            (
                name.to_owned(),
                records.split_whitespace().map(record).collect(),
            )
        };
        let endings = [
            ("a", ObservedTxnOutcome::Committed),
            ("b", ObservedTxnOutcome::Aborted),
            ("c", ObservedTxnOutcome::Unknown),
        ];
        let history = TransactionHistory {
            transactions: endings
                .map(|(id, outcome)| {
                    (
                        id.to_owned(),
                        Transaction {
                            records: 2,
                            outcome,
                        },
                    )
                })
                .into(),
            output_records: [output("copy", copy), output("side", side)].into(),
            expected_input_values: [("copy".to_owned(), vec!["1".to_owned(), "2".to_owned()])]
                .into(),
        };
        check_transactions(&history)
            .anomalies
            .iter()
            .map(|anomaly| anomaly.kind)
            .collect()
    }

    #[test]
    fn valid_transaction_history_has_no_anomalies() {
        assert_eq!(anomalies_for_outputs("a1 c2", "ax cx"), []);
    }

    #[test]
    fn each_kind_of_transaction_anomaly_is_detected() {
        for (copy, side, expected) in [
            ("a1 b2", "ax bx", &[AnomalyKind::AbortedRead][..]),
            ("a1 c2", "ax bx cx", &[AnomalyKind::AbortedRead]),
            ("a1 c2", "cx", &[AnomalyKind::PartialTransaction]),
            ("a1 c2", "ax", &[AnomalyKind::PartialTransaction]),
            (
                "c2",
                "cx",
                &[AnomalyKind::LostWrite, AnomalyKind::LostWrite],
            ),
            ("a1", "ax", &[AnomalyKind::LostWrite]),
            ("a1 c2", "ax ax cx", &[AnomalyKind::Duplicate]),
            (
                "a1 c1",
                "ax cx",
                &[AnomalyKind::Duplicate, AnomalyKind::LostWrite],
            ),
            ("c2 a1", "ax cx", &[AnomalyKind::Reordered]),
            ("a1 c2", "ax cx zx", &[AnomalyKind::UnexpectedRecord]),
            (
                "a1 c3",
                "ax cx",
                &[AnomalyKind::UnexpectedRecord, AnomalyKind::LostWrite],
            ),
        ] {
            assert_eq!(
                anomalies_for_outputs(copy, side),
                expected,
                "{copy} / {side}"
            );
        }
    }
}
