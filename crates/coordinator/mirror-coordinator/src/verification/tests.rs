use super::{
    Compaction, GroupPosition, PartitionOffsets, Report, Severity, TopicStage, compare_batches,
};
use config::MirrorConfig;
use protocol::mirror::MirrorCheck;
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::collections::BTreeMap;
use std::ops::Range;
use types::TopicPartition;

fn report(accepted: &str) -> Report {
    let settings = [
        ("bootstrap.servers", "source:9092"),
        ("differences.accepted", accepted),
    ];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let config = MirrorConfig::parse(&settings.into()).expect("the settings are valid");

    Report::new(MirrorCheck::QUICK, config.accepted_differences)
}

fn differences(stage: TopicStage, source: Range<i64>, local: Range<i64>) -> Vec<MirrorCheck> {
    let offsets = PartitionOffsets {
        source: Some(source),
        local: Some(local),
        source_expired_below: Some(20),
    };

    let mut report = report("");
    report.check_partition(&TopicPartition::new("t", 0), stage, &offsets);

    let findings = report.findings(Severity::Difference);
    findings.map(|finding| finding.check).collect()
}

#[test]
fn mirrored_partition_must_have_every_unexpired_record_of_the_source_but_may_have_more() {
    let mirrored = |source, local| differences(TopicStage::Mirrored, source, local);

    assert_eq!(mirrored(0..100, 100..100), [MirrorCheck::LogStarts]);
    assert_eq!(mirrored(0..100, 21..100), [MirrorCheck::LogStarts]);
    assert_eq!(mirrored(0..100, 20..100), []);
    assert_eq!(mirrored(0..100, 0..99), [MirrorCheck::LogEnds]);
    assert_eq!(mirrored(50..100, 0..120), []);
}

#[test]
fn mirrored_partition_must_not_have_records_that_the_source_has_lost() {
    let name = TopicPartition::new("t", 0);
    let mut report = report("");

    report.check_surplus(&name, 100, 100);
    report.check_surplus(&name, 100, 101);
    assert!(!report.has_differences());

    report.check_surplus(&name, 100, 40);
    let finding = report.findings(Severity::Difference).next().unwrap();
    assert!(finding.message.contains("offsets 40 to 99"), "{finding:?}");
}

#[test]
fn writable_partition_has_its_own_retention_but_reveals_later_writes_to_the_source() {
    let cut_over = |source, local| differences(TopicStage::CutOver, source, local);

    assert_eq!(cut_over(0..100, 50..100), []);
    assert_eq!(cut_over(0..101, 0..100), [MirrorCheck::LogEnds]);
}

#[test]
fn accepted_differences_are_warnings_and_unlisted_ones_still_count() {
    let mut report = report("log-starts:t");
    let mut add = |name: &str| {
        let message = String::new();
        report.add(MirrorCheck::LogStarts, name, Severity::Difference, message);
    };

    add("t");
    (0..150).for_each(|_| add("t2"));

    let response = report.into_response();
    let counts = response.checks.iter().find(|one| one.check == "log-starts");
    let counts = counts.unwrap();
    assert_eq!((counts.differences, counts.warnings), (150, 1));
    assert_eq!(response.findings.len(), 101);
}

#[test]
fn group_may_have_advanced_with_the_source_while_it_was_read() {
    let severity = |local, later_source| {
        let position = GroupPosition {
            stage: TopicStage::Mirrored,
            source: 10,
            later_source,
            local,
        };
        let positions = BTreeMap::from([(TopicPartition::new("t", 0), position)]);

        let mut report = report("");
        report.check_group("g", &positions, Severity::Difference);
        let all = [Severity::Difference, Severity::Warning];
        all.into_iter()
            .find(|one| report.findings(*one).count() > 0)
    };

    assert_eq!(severity(None, None), Some(Severity::Difference));
    assert_eq!(severity(Some(9), None), Some(Severity::Difference));
    assert_eq!(severity(Some(10), None), None);
    assert_eq!(severity(Some(15), Some(20)), None);
    assert_eq!(severity(Some(15), Some(10)), Some(Severity::Warning));
}

fn batches(offsets_and_values: &[(i64, &str)]) -> Vec<u8> {
    let mut bytes = Vec::new();

    for (offset, value) in offsets_and_values {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(&NewRecord {
            value: Some(value.as_bytes()),
            ..NewRecord::default()
        });

        bytes.extend(offset.to_be_bytes());
        bytes.extend(&builder.build()[8..]);
    }

    bytes
}

#[test]
fn batches_are_compared_as_far_as_both_responses_reach() {
    let source = batches(&[(0, "a"), (1, "b"), (2, "c"), (3, "d")]);
    let local = batches(&[(1, "b"), (2, "c")]);

    let comparison = compare_batches(&source, &local, &(1..10), Compaction::Impossible);
    assert_eq!((comparison.next_offset, comparison.compared), (3, 2));
    assert_eq!(comparison.difference, None);

    let without_response = compare_batches(&source, &[], &(1..10), Compaction::Impossible);
    assert_eq!(without_response.next_offset, 1);
}

#[test]
fn compaction_excuses_a_missing_batch_but_not_a_changed_or_corrupt_one() {
    let source = batches(&[(0, "a"), (1, "b")]);
    let difference = |local: &[u8], compaction| {
        let comparison = compare_batches(&source, local, &(0..2), compaction);
        comparison.difference.unwrap_or_default()
    };

    let shorter = batches(&[(1, "b")]);
    assert!(difference(&shorter, Compaction::Impossible).contains("0 is missing"));
    assert_eq!(difference(&shorter, Compaction::Possible), "");

    let changed = batches(&[(0, "a"), (1, "x")]);
    assert!(difference(&changed, Compaction::Possible).contains("1 has other records"));

    let mut corrupt = source.clone();
    *corrupt.last_mut().unwrap() ^= 1;
    assert!(difference(&corrupt, Compaction::Possible).contains("corrupt on this cluster"));
}
