//! Makes metadata that may have gone back in time safe to use (RFC 0007). Brokers and clients may remember producer IDs
//! and epochs that the metadata has forgotten, so every counter jumps past any value that it can have had.

use crate::VersionedRecord;
use crate::restore::skip_producer_ids_record;
use metadata::is_thalweg_incarnation;
use metadata::{
    ELIGIBLE_REPLICAS, MetadataImage, MetadataVersion, PartitionRegistration, partition_record,
};
use protocol::messages::fence_broker_record::FenceBrokerRecord;
use types::{LeaderEpoch, NodeId};

const PRODUCER_ID_GAP: i64 = 1_000_000_000_000;
const PARTITION_EPOCH_GAP: i32 = 1_000_000;
const LEADER_EPOCH_GAP: i32 = 10_000;

/// The most recoveries that one recovery can skip, including itself. The leader epochs then rise by less than
/// [`LeaderEpoch::CLUSTER_GAP`], so that logs remember their producers and still detect duplicates.
pub const MAX_METADATA_RECOVERIES: i32 = (LeaderEpoch::CLUSTER_GAP - 1) / LEADER_EPOCH_GAP;

/// Returns the records that raise the producer IDs and epochs of `image`, fence its brokers, and remove its leaders.
/// `recoveries` counts this recovery and the earlier ones that `image` lacks, each of which has used up one gap.
///
/// # Panics
/// Panics unless `recoveries` is between 1 and [`MAX_METADATA_RECOVERIES`].
#[must_use]
pub fn metadata_recovery_records(image: &MetadataImage, recoveries: i32) -> Vec<VersionedRecord> {
    assert!(
        (1..=MAX_METADATA_RECOVERIES).contains(&recoveries),
        "cannot skip {recoveries} recoveries"
    );

    let next_producer_id = image
        .next_producer_id()
        .saturating_add(PRODUCER_ID_GAP * i64::from(recoveries));
    let mut records = vec![skip_producer_ids_record(next_producer_id)];

    for broker in image.brokers() {
        let record = FenceBrokerRecord {
            id: broker.node().0,
            epoch: broker.epoch().0,
            ..FenceBrokerRecord::default()
        };
        records.push((record.into(), 0));
    }

    let version = image.metadata_version().unwrap_or(MetadataVersion::MINIMUM);
    for topic in image.topics().iter() {
        for (index, partition) in topic.partitions_from(0) {
            let recovered = recovered_partition(image, partition, recoveries);
            let record = partition_record(topic.id(), index, &recovered, version);
            records.push((record.into(), version.partition_version()));
        }
    }

    records
}

fn recovered_partition(
    image: &MetadataImage,
    before: &PartitionRegistration,
    recoveries: i32,
) -> PartitionRegistration {
    let mut partition = PartitionRegistration {
        leader: NodeId::NONE,
        leader_epoch: LeaderEpoch(
            before
                .leader_epoch
                .0
                .saturating_add(LEADER_EPOCH_GAP * recoveries),
        ),
        partition_epoch: before
            .partition_epoch
            .saturating_add(PARTITION_EPOCH_GAP * recoveries),
        ..before.clone()
    };

    // A replica may have left the ISR in the forgotten time. As leader, it would make the others truncate acknowledged
    // records. Without candidates, unclean recovery compares the logs of all replicas instead.
    if can_compare_logs(image, before) {
        partition.isr.clear();
        partition.elr.clear();
        partition.last_known_elr.clear();
    }

    partition
}

fn can_compare_logs(image: &MetadataImage, partition: &PartitionRegistration) -> bool {
    let sends_reports = |node: &NodeId| match image.broker(*node) {
        Some(broker) => is_thalweg_incarnation(broker.record.incarnation_id),
        None => false,
    };

    // Kafka allows an empty ISR only with eligible leader replicas (KIP-966).
    let allows_empty_isr = image.feature_level(ELIGIBLE_REPLICAS) > 0;
    allows_empty_isr && partition.replicas.len() > 1 && partition.replicas.iter().all(sends_reports)
}
