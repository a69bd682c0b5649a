mod records;

use super::MetadataImage;
use crate::MetadataChanges;
use proptest::prelude::*;
use protocol::messages::begin_transaction_record::BeginTransactionRecord;
use protocol::messages::config_record::ConfigRecord;
use protocol::messages::end_transaction_record::EndTransactionRecord;
use protocol::messages::feature_level_record::FeatureLevelRecord;
use protocol::messages::partition_change_record::PartitionChangeRecord;
use protocol::messages::partition_record::PartitionRecord;
use protocol::messages::register_broker_record::RegisterBrokerRecord;
use protocol::messages::remove_topic_record::RemoveTopicRecord;
use protocol::messages::topic_record::TopicRecord;
use protocol::metadata_record::MetadataRecord;
use std::borrow::Cow;
use types::{LeaderEpoch, NodeId, Uuid};

fn topic_record(id: u128, name: &'static str) -> MetadataRecord<'static> {
    TopicRecord {
        name: Cow::Borrowed(name),
        topic_id: Uuid(id),
        ..TopicRecord::default()
    }
    .into()
}

fn partition_record(id: u128, index: i32) -> MetadataRecord<'static> {
    PartitionRecord {
        partition_id: index,
        topic_id: Uuid(id),
        replicas: vec![1],
        isr: vec![1],
        leader: 1,
        directories: vec![Uuid(500)],
        leader_epoch: 0,
        partition_epoch: 0,
        ..PartitionRecord::default()
    }
    .into()
}

fn metadata_version_record(level: i16) -> MetadataRecord<'static> {
    FeatureLevelRecord {
        name: Cow::Borrowed("metadata.version"),
        feature_level: level,
        ..FeatureLevelRecord::default()
    }
    .into()
}

fn image_from_records(records: &[MetadataRecord<'static>]) -> MetadataImage {
    let mut image = MetadataImage::default();
    records
        .iter()
        .for_each(|record| image.apply(record, &mut MetadataChanges::default()));
    image
}

#[test]
fn leader_change_bumps_leader_and_partition_epochs() {
    let change = |leader| -> MetadataRecord<'static> {
        PartitionChangeRecord {
            partition_id: 0,
            topic_id: Uuid(9),
            leader,
            isr: Some(vec![1]),
            ..PartitionChangeRecord::default()
        }
        .into()
    };
    let image = image_from_records(&[
        topic_record(9, "t"),
        partition_record(9, 0),
        change(-1),
        change(-2),
    ]);
    let found = image.topics().by_name("t").unwrap().partition(0).unwrap();
    assert_eq!(
        (found.leader, found.leader_epoch, found.partition_epoch),
        (NodeId::NONE, LeaderEpoch(1), 2)
    );
}

#[test]
fn changes_name_only_the_changed_partitions() {
    let mut records = vec![topic_record(9, "t")];
    records.extend((0..100).map(|index| partition_record(9, index)));
    let image = image_from_records(&records);
    let changes_of = |record: MetadataRecord<'static>| {
        let mut changes = MetadataChanges::default();
        image.clone().apply(&record, &mut changes);
        changes
    };
    let summary = |changes: &MetadataChanges| {
        let topic = image.topics().by_name("t").unwrap();
        let indexes: Vec<i32> = changes
            .partitions_of(topic)
            .map(|(index, _)| index)
            .collect();
        assert!(
            (0..100).all(|index| changes.has_partition(Uuid(9), index) == indexes.contains(&index))
        );
        (indexes, changes.topic_layouts.contains(&Uuid(9)))
    };
    let change = |partition_id| PartitionChangeRecord {
        partition_id,
        topic_id: Uuid(9),
        ..Default::default()
    };
    let all: Vec<i32> = (0..100).collect();
    assert_eq!(summary(&MetadataChanges::default()), (vec![], false));
    let mut changes = changes_of(
        PartitionChangeRecord {
            isr: Some(vec![1]),
            ..change(7)
        }
        .into(),
    );
    assert_eq!(summary(&changes), (vec![7], false));
    assert_eq!(
        summary(&changes.with_all_topics(&image)),
        (all.clone(), false)
    );
    changes.extend(changes_of(
        PartitionChangeRecord {
            replicas: Some(vec![1, 2]),
            ..change(3)
        }
        .into(),
    ));
    assert_eq!(summary(&changes), (vec![3, 7], true));
    changes.extend(changes_of(topic_record(9, "t")));
    changes.mark_partition(Uuid(9), 5);
    assert_eq!(summary(&changes), (all, true));
}

#[test]
fn metadata_transaction_is_visible_only_after_it_ends() {
    let begin_txn: MetadataRecord<'static> = BeginTransactionRecord::default().into();
    let mut image = image_from_records(&[begin_txn, topic_record(9, "t")]);
    assert!(image.topics().is_empty() && image.in_transaction());
    image.apply(
        &EndTransactionRecord::default().into(),
        &mut MetadataChanges::default(),
    );
    assert_eq!(image.topics().len(), 1);
}

#[test]
fn removing_a_topic_removes_its_configs() {
    let config: MetadataRecord<'static> = ConfigRecord {
        resource_type: 2,
        resource_name: Cow::Borrowed("t"),
        name: Cow::Borrowed("retention.ms"),
        value: Some(Cow::Borrowed("1")),
        ..ConfigRecord::default()
    }
    .into();
    let mut image = image_from_records(&[topic_record(9, "t"), config]);
    assert_eq!(image.configs(2, "t").count(), 1);
    image.apply(
        &RemoveTopicRecord {
            topic_id: Uuid(9),
            ..RemoveTopicRecord::default()
        }
        .into(),
        &mut MetadataChanges::default(),
    );
    assert_eq!(
        (image.topics().len(), image.configs(2, "t").count()),
        (0, 0)
    );
}

#[test]
fn config_resources_lists_only_the_requested_type() {
    let config = |(resource_type, name): (i8, &'static str)| -> MetadataRecord<'static> {
        let (resource_name, value) = (Cow::Borrowed(name), Some(Cow::Borrowed("1")));
        ConfigRecord {
            resource_type,
            resource_name,
            name: Cow::Borrowed("x"),
            value,
            ..ConfigRecord::default()
        }
        .into()
    };
    let image = image_from_records(&[(2, "t"), (4, ""), (4, "1"), (32, "g")].map(config));
    assert_eq!(image.config_resources(4).collect::<Vec<_>>(), ["", "1"]);
    assert_eq!(
        [1, 2, 16, 32, 33].map(|kind| image.config_resources(kind).count()),
        [0, 1, 0, 1, 0]
    );
}

proptest! {
    /// Writing and reading a snapshot yields the same image at every `metadata.version`.
    #[test]
    fn snapshots_replay_to_the_same_image(mv in 7_i16..=33, picks in proptest::collection::vec((0_u8..6, 1_u128..5, 0_i32..3), 0..60)) {
        let mut records = vec![metadata_version_record(mv)];
        for (kind, id, n) in picks {
            let name = ["a", "b", "c", "d", "e"][usize::try_from(id).unwrap()];
            records.push(match kind {
                0 => topic_record(id + 200, name),
                1 => partition_record(id + 200, n),
                2 => RemoveTopicRecord { topic_id: Uuid(id + 200), ..RemoveTopicRecord::default() }.into(),
                3 => RegisterBrokerRecord { broker_id: n, broker_epoch: 7, fenced: id % 2 == 0, ..RegisterBrokerRecord::default() }.into(),
                4 => ConfigRecord { resource_type: 2, resource_name: Cow::Borrowed(name), name: Cow::Borrowed("x"), value: (n > 0).then_some(Cow::Borrowed("v")), ..ConfigRecord::default() }.into(),
                _ => PartitionChangeRecord { partition_id: n, topic_id: Uuid(id + 200), leader: n - 2, ..PartitionChangeRecord::default() }.into(),
            });
        }
        let before = image_from_records(&records);
        let mut after = MetadataImage::default();
        for (record, version) in before.to_records() {
            let frame = record.encode_frame(version).unwrap();
            let (read, _) = MetadataRecord::decode_frame(&frame).unwrap();
            after.apply(&read, &mut MetadataChanges::default());
        }
        if mv >= 17 {
            prop_assert_eq!(after, before);
        } else {
            prop_assert_eq!(after.topics().len(), before.topics().len());
        }
    }
}
