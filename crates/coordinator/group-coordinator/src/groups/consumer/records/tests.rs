//! Tests against records written by Kafka (`testdata/ConsumerVectors.java`). Replaying these records and then
//! re-encoding the group's state must produce the same bytes.

use super::{
    current_assignment_record, epoch_record, member_record, regex_record, target_epoch,
    target_record,
};
use crate::Record;
use crate::groups::consumer::ConsumerGroup;
use crate::groups::consumer::test_support::parse_owned_partitions;
use crate::groups::operation_context::ReplayableGroup;
use protocol::messages::consumer_group_current_member_assignment_value as value;
use types::Uuid;

const KAFKA_TEST_VECTORS: &str = include_str!("../../../../testdata/kafka-consumer.txt");

fn decode_hex(hex: &str) -> Vec<u8> {
    let pairs = (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16));
    pairs.collect::<Result<_, _>>().expect("hex")
}

/// Re-creates `record` from the group's state.
fn rebuild_record(group: &ConsumerGroup, record: &Record) -> Record {
    let member_of = |id: &str| &group.members()[id];
    match record {
        Record::ConsumerMember(key, Some(_)) => {
            member_record("g", &key.member_id, member_of(&key.member_id))
        }
        Record::ConsumerCurrent(key, Some(_)) => {
            current_assignment_record("g", &key.member_id, member_of(&key.member_id))
        }
        Record::ConsumerTargetMember(key, Some(_)) => target_record(
            "g",
            &key.member_id,
            group
                .target_assignment(&key.member_id)
                .expect("the member should have a target assignment"),
        ),
        Record::Consumer(_, Some(_)) => {
            epoch_record("g", group.epoch(), group.assignment.metadata_hash)
        }
        Record::ConsumerTarget(_, Some(_)) => {
            target_epoch("g", group.target_epoch(), group.assignment.target_timestamp)
        }
        Record::ConsumerRegex(key, Some(_)) => regex_record(
            "g",
            &key.regular_expression,
            &group.resolved_regexes[&*key.regular_expression],
        ),
        other => panic!("{other:?}"),
    }
}

#[test]
fn consumer_group_records_match_kafka_byte_for_byte() {
    let mut group = ConsumerGroup::default();
    let (mut count, mut tombstones) = (0, Vec::new());
    for line in KAFKA_TEST_VECTORS
        .lines()
        .filter_map(|line| line.strip_prefix("record "))
    {
        let (key, value) = line
            .split_once(' ')
            .expect("the line should have a key and a value");
        let (key, value) = (decode_hex(key), (value != "~").then(|| decode_hex(value)));
        let record = Record::decode(&key, value.as_deref()).expect("Kafka's record should decode");
        assert_eq!(record.encode(), (key, value.clone()), "{record:?}");
        if value.is_some() {
            group.apply(&record);
            assert_eq!(rebuild_record(&group, &record), record);
        } else {
            tombstones.push(record);
            if tombstones.len() == 7 {
                // The tombstones of a group with one member and one regex match Kafka's, in the same order.
                assert_eq!(group.tombstones("g"), tombstones);
                tombstones.drain(..).for_each(|record| group.apply(&record));
                assert!(
                    group.is_empty()
                        && group.assignment.targets.is_empty()
                        && group.resolved_regexes.is_empty()
                        && group.owners.is_empty()
                );
                assert!(
                    group.static_members.is_empty(),
                    "the instance ID should be released"
                );
                group = ConsumerGroup::default();
            }
        }
        count += 1;
    }
    assert!(count > 700, "{count}");
}

fn record_topic_partitions(partitions: &[i32], epochs: Option<&[i32]>) -> value::TopicPartitions {
    value::TopicPartitions {
        topic_id: Uuid(1),
        partitions: partitions.to_vec(),
        assignment_epochs: epochs.map(<[i32]>::to_vec),
        ..value::TopicPartitions::default()
    }
}

fn replay_assignment(member_epoch: i32, assigned: value::TopicPartitions) -> ConsumerGroup {
    let mut group = ConsumerGroup::default();
    let Record::ConsumerCurrent(key, _) =
        current_assignment_record("g", "m", &crate::groups::consumer::Member::default())
    else {
        panic!("expected a current assignment record")
    };
    let value = value::ConsumerGroupCurrentMemberAssignmentValue {
        member_epoch,
        assigned_partitions: vec![assigned],
        ..value::ConsumerGroupCurrentMemberAssignmentValue::default()
    };
    group.apply(&Record::ConsumerCurrent(key, Some(value)));
    group
}

#[test]
fn partition_assignment_epoch_defaults_to_member_epoch() {
    let since = |epoch, listed| {
        replay_assignment(epoch, listed).members()["m"]
            .assigned
            .clone()
    };
    assert_eq!(
        since(7, record_topic_partitions(&[0, 1], Some(&[3, 4]))),
        parse_owned_partitions("1:0@3,1@4")
    );
    assert_eq!(
        since(7, record_topic_partitions(&[0, 1], None)),
        parse_owned_partitions("1:0@7,1@7")
    );
    assert_eq!(
        since(7, record_topic_partitions(&[0, 1], Some(&[3]))),
        parse_owned_partitions("1:0@7,1@7"),
        "an epoch list of the wrong length should be ignored"
    );
    assert_eq!(
        since(-2, record_topic_partitions(&[0], None)),
        parse_owned_partitions("1:0@0"),
        "a static member that left temporarily should get epoch 0"
    );
}

#[test]
fn partition_keeps_new_owner_when_previous_owner_is_removed() {
    let mut group = replay_assignment(5, record_topic_partitions(&[0], None));
    let Record::ConsumerCurrent(mut key, value) =
        current_assignment_record("g", "m", &group.members()["m"])
    else {
        panic!("expected a current assignment record")
    };
    key.member_id = "new".into();
    let value = value.map(|value| value::ConsumerGroupCurrentMemberAssignmentValue {
        member_epoch: 6,
        ..value
    });
    group.apply(&Record::ConsumerCurrent(key, value));
    group.remove_member("m");
    assert_eq!(group.owner_epoch(Uuid(1), 0), 6);
}

#[test]
fn tombstones_for_missing_entries_are_ignored() {
    let mut group = ConsumerGroup::default();
    group.apply(&super::current_assignment_tombstone("g", "m"));
    group.apply(&super::member_tombstone("g", "m"));
    group.apply(&super::target_assignment_tombstone("g", "m"));
    group.apply(&super::regex_tombstone("g", "r"));
    assert_eq!(group, ConsumerGroup::default());
}
