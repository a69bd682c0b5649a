//! Compares every index with a full scan, on random metadata logs.

use super::{PartitionCondition, PartitionRegistration, TopicImage, Topics};
use crate::{MetadataChanges, MetadataImage, has_collision};
use protocol::messages::abort_transaction_record::AbortTransactionRecord;
use protocol::messages::begin_transaction_record::BeginTransactionRecord;
use protocol::messages::clear_elr_record::ClearElrRecord;
use protocol::messages::end_transaction_record::EndTransactionRecord;
use protocol::messages::feature_level_record::FeatureLevelRecord;
use protocol::messages::partition_change_record::PartitionChangeRecord;
use protocol::messages::partition_record::PartitionRecord;
use protocol::messages::remove_topic_record::RemoveTopicRecord;
use protocol::messages::topic_record::TopicRecord;
use protocol::metadata_record::MetadataRecord;
use std::collections::BTreeSet;
use types::{NodeId, SeededRng, Uuid};

const NAMES: [&str; 6] = ["a.b.c", "a.b_c", "a_b.c", "a_b_c", "a-b.c", "z"];
const BROKERS: [i32; 3] = [1, 2, 3];
const DIRECTORIES: [Uuid; 3] = [Uuid::MIGRATING_DIR, Uuid(500), Uuid(501)];

type Entry<'a> = (&'a TopicImage, i32, &'a PartitionRegistration);

fn pick<T: Copy>(rng: &mut SeededRng, values: &[T]) -> T {
    values[rng.below(values.len() as u64) as usize]
}

/// Returns a list that contains each broker with a probability of `percent`.
fn random_brokers(rng: &mut SeededRng, percent: u64) -> Vec<i32> {
    BROKERS
        .into_iter()
        .filter(|_| rng.below(100) < percent)
        .collect()
}

/// Returns a record that need not be consistent with earlier ones: it may reuse a topic's ID or name, replace a
/// partition, or refer to a topic that does not exist.
fn random_record(rng: &mut SeededRng) -> MetadataRecord<'static> {
    let (topic_id, partition_id) = (Uuid(200 + u128::from(rng.below(4))), pick(rng, &[0, 1, 2]));
    let directories: Vec<Uuid> = BROKERS.iter().map(|_| pick(rng, &DIRECTORIES)).collect();
    let field = |rng: &mut SeededRng, percent: u64| {
        (rng.below(2) == 0).then(|| random_brokers(rng, percent))
    };
    match rng.below(40) {
        0..4 => TopicRecord {
            name: pick(rng, &NAMES).into(),
            topic_id,
            ..TopicRecord::default()
        }
        .into(),
        4 => RemoveTopicRecord {
            topic_id,
            ..RemoveTopicRecord::default()
        }
        .into(),
        5 => ClearElrRecord {
            topic_name: pick(rng, &["", "z"]).into(),
            ..ClearElrRecord::default()
        }
        .into(),
        6 => BeginTransactionRecord::default().into(),
        7 => AbortTransactionRecord::default().into(),
        8..11 => EndTransactionRecord::default().into(),
        11..24 => PartitionRecord {
            topic_id,
            partition_id,
            directories,
            replicas: random_brokers(rng, 70),
            isr: random_brokers(rng, 70),
            leader: pick(rng, &[-1, 1, 1, 2]),
            ..PartitionRecord::default()
        }
        .into(),
        _ => PartitionChangeRecord {
            topic_id,
            partition_id,
            directories: (rng.below(2) == 0).then_some(directories),
            replicas: field(rng, 70),
            isr: field(rng, 70),
            adding_replicas: field(rng, 10),
            removing_replicas: field(rng, 10),
            eligible_leader_replicas: field(rng, 10),
            last_known_elr: field(rng, 10),
            leader: pick(rng, &[-2, -1, 1, 2]),
            ..PartitionChangeRecord::default()
        }
        .into(),
    }
}

fn scan(topics: &Topics, select: impl Fn(&PartitionRegistration) -> bool) -> Vec<Entry<'_>> {
    let mut found = Vec::new();
    for topic in topics.iter() {
        found.extend(
            topic
                .partitions_from(0)
                .filter(|(_, one)| select(one))
                .map(|(index, one)| (topic, index, one)),
        );
    }
    found
}

fn check_indexes(topics: &Topics, seed: u64) {
    for condition in PartitionCondition::ALL {
        let expected = scan(topics, |partition| condition.applies_to(partition));
        assert_eq!(
            topics.partitions_in(condition).collect::<Vec<_>>(),
            expected,
            "seed {seed}: {condition:?}"
        );
    }
    for node in BROKERS.map(NodeId) {
        let nodes = [node, NodeId(3)];
        let expected = scan(topics, |partition| {
            partition
                .replicas
                .iter()
                .any(|replica| nodes.contains(replica))
        });
        assert_eq!(
            topics.partitions_on(&nodes).collect::<Vec<_>>(),
            expected,
            "seed {seed}: {nodes:?}"
        );
        let hosted = scan(topics, |partition| partition.replicas.contains(&node));
        for directory in DIRECTORIES {
            let expected = hosted
                .iter()
                .filter(|(_, _, one)| one.directory_of(node) == directory)
                .count();
            assert_eq!(
                topics.replica_count(node, directory),
                expected,
                "seed {seed}: {node} {directory}"
            );
        }
    }
    let mut in_sync = BTreeSet::new();
    for (_, _, partition) in scan(topics, |partition| partition.leader != NodeId::NONE) {
        in_sync.extend(
            partition
                .isr
                .iter()
                .map(|node| (*node, partition.directory_of(*node))),
        );
    }
    assert_eq!(
        topics.in_sync_directories().collect::<BTreeSet<_>>(),
        in_sync,
        "seed {seed}"
    );
    for name in NAMES {
        let expected = topics.names().find(|other| has_collision(other, name));
        assert_eq!(topics.colliding_name(name), expected, "seed {seed}: {name}");
    }
}

#[test]
fn indexes_match_a_full_scan_after_every_record() {
    let mut occurred = [false; PartitionCondition::ALL.len()];
    for seed in 0..10 {
        let (mut rng, mut image) = (SeededRng::new(seed), MetadataImage::default());
        let level = FeatureLevelRecord {
            name: "metadata.version".into(),
            feature_level: 33,
            ..FeatureLevelRecord::default()
        };
        image.apply(&level.into(), &mut MetadataChanges::default());
        for _ in 0..300 {
            let published = image.clone();
            image.apply(&random_record(&mut rng), &mut MetadataChanges::default());
            check_indexes(image.topics(), seed);
            check_indexes(published.topics(), seed);
            for condition in PartitionCondition::ALL {
                occurred[condition as usize] |=
                    image.topics().partitions_in(condition).next().is_some();
            }
        }
        // Equality with a fresh image also shows that no index has retained an entry of a removed topic.
        let mut loaded = MetadataImage::default();
        for (record, _) in image.to_records() {
            loaded.apply(&record, &mut MetadataChanges::default());
        }
        assert_eq!(loaded.topics(), image.topics(), "seed {seed}");
    }
    assert!(
        occurred.iter().all(|has_occurred| *has_occurred),
        "every condition should occur: {occurred:?}"
    );
}
