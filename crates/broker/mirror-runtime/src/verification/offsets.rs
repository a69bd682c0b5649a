//! Reads the log start and end offsets of both clusters.

use super::{SourceState, Stages, Verification};
use crate::cluster::{CONSUMER_REPLICA_ID, Cluster, MirrorError, OffsetKind, PartitionsByTopic};
use client::Isolation;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use mirror_coordinator::{PartitionOffsets, Report, SourceTopic, TopicStage};
use protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use std::collections::BTreeMap;
use std::ops::Range;
use types::{ErrorCode, TopicPartition};

const MAX_CONCURRENT_LOOKUPS: usize = 32;

/// The offsets of each partition that both clusters have.
pub(super) type CommonOffsets = BTreeMap<TopicPartition, Range<i64>>;

impl Verification {
    pub(super) async fn read_source_ends(
        &self,
        topics: &BTreeMap<String, SourceTopic>,
    ) -> BTreeMap<TopicPartition, i64> {
        let partitions = partitions_of(topics.iter());

        list(&self.source, &partitions, OffsetKind::HighWatermark).await
    }

    /// Compares the offset ranges of the verified topics' partitions, and returns the offsets that both clusters have.
    pub(super) async fn check_offsets(
        &self,
        source: &SourceState,
        stages: &Stages,
        report: &mut Report,
    ) -> CommonOffsets {
        let topics = source.topics.iter();
        let partitions = partitions_of(topics.filter(|(name, _)| stages.contains_key(*name)));

        // The local start follows the source's, so it is read first.
        let local_starts = list(&self.local, &partitions, OffsetKind::LogStart).await;
        let source_starts = list(&self.source, &partitions, OffsetKind::LogStart).await;
        let local_ends = list(&self.local, &partitions, OffsetKind::HighWatermark).await;

        let (mirrored, cut_over): (Vec<_>, Vec<_>) = partitions
            .iter()
            .partition(|name| stages[&*name.topic] == TopicStage::Mirrored);
        self.check_surplus(&mirrored, &local_ends, &source.ends, report)
            .await;
        let cutover_offsets = self.cutover_offsets(cut_over.into_iter()).await;

        let lacking_start = mirrored
            .into_iter()
            .filter(|name| local_starts.get(*name) > source_starts.get(*name));
        let lookups = stream::iter(lacking_start)
            .map(async |name| (name.clone(), self.expired_below(source, name).await));
        let expired: BTreeMap<_, _> = lookups.buffered(MAX_CONCURRENT_LOOKUPS).collect().await;

        let mut common = CommonOffsets::new();
        for name in partitions {
            let stage = stages[&*name.topic];
            let mirrored_end = match stage {
                TopicStage::Mirrored => local_ends.get(&name),
                TopicStage::CutOver => cutover_offsets.get(&name),
            };

            let offsets = PartitionOffsets {
                source: offset_range(source_starts.get(&name), source.ends.get(&name)),
                local: offset_range(local_starts.get(&name), mirrored_end),
                source_expired_below: expired.get(&name).copied().flatten(),
            };

            let shared = report.check_partition(&name, stage, &offsets);
            common.insert(name, shared);
        }
        common
    }

    /// Reports the `mirrored` partitions that end after the source's.
    async fn check_surplus(
        &self,
        mirrored: &[&TopicPartition],
        local_ends: &BTreeMap<TopicPartition, i64>,
        source_ends: &BTreeMap<TopicPartition, i64>,
        report: &mut Report,
    ) {
        let mut ahead = Vec::new();
        for &name in mirrored {
            if local_ends.get(name) > source_ends.get(name) {
                ahead.push(name.clone());
            }
        }

        // A partition may only seem to be ahead, because the source has grown since it was read.
        for (name, later_end) in list(&self.source, &ahead, OffsetKind::HighWatermark).await {
            if let Some(local_end) = local_ends.get(&name) {
                report.check_surplus(&name, *local_end, later_end);
            }
        }
    }

    /// Returns the offset below which the source's records have expired, if that is known. In a failback, each cluster
    /// has applied the same retention to its own segments, so their log start offsets differ.
    async fn expired_below(&self, source: &SourceState, name: &TopicPartition) -> Option<i64> {
        let topic = &*name.topic;
        let index = name.partition.0;
        let retention_ms = source.topics[topic].retention_ms()?;
        let expiry_time = self.manager.now().saturating_sub(retention_ms).max(0);

        let client = &self.source.client;
        match client
            .list_offset(topic, index, expiry_time, Isolation::ReadUncommitted)
            .await
        {
            // No record is that new, so all have expired.
            Ok((-1, _)) => source.ends.get(name).copied(),
            Ok((first_retained, _)) => Some(first_retained),
            Err(error) => {
                tracing::debug!(topic, index, %error, "failed to look up the expired records");
                None
            }
        }
    }

    /// Returns the offset at which each partition's records stop being the source's. A cutover has raised the leader
    /// epoch far above the source's, so that is where the source's current epoch ends here.
    async fn cutover_offsets(
        &self,
        partitions: impl Iterator<Item = &TopicPartition>,
    ) -> BTreeMap<TopicPartition, i64> {
        let by_leader = self.local.by_leader(partitions);
        let requests = by_leader
            .iter()
            .map(|(node, topics)| self.source_epoch_ends(*node, topics));

        let mut offsets = BTreeMap::new();
        for result in join_all(requests).await {
            match result {
                Ok(ends) => offsets.extend(ends),
                // The partitions are reported as unavailable.
                Err(error) => {
                    tracing::debug!(%error, "failed to look up the end of a leader epoch")
                }
            }
        }
        offsets
    }

    /// Asks the local broker `node` where the source's current leader epoch ends in each partition. Leaves out the
    /// partitions for which it cannot say.
    async fn source_epoch_ends(
        &self,
        node: i32,
        topics: &PartitionsByTopic<'_>,
    ) -> Result<Vec<(TopicPartition, i64)>, MirrorError> {
        let source_metadata = self.source.client.metadata();
        let mut request = OffsetForLeaderEpochRequest {
            replica_id: CONSUMER_REPLICA_ID,
            ..OffsetForLeaderEpochRequest::default()
        };

        for (topic, partitions) in topics {
            let partitions = partitions.iter().map(|&(index, current_leader_epoch)| {
                let at_source = source_metadata.partition(topic, index);
                OffsetForLeaderPartition {
                    partition: index,
                    current_leader_epoch,
                    leader_epoch: at_source.map_or(0, |partition| partition.leader_epoch.max(0)),
                    ..OffsetForLeaderPartition::default()
                }
            });

            request.topics.push(OffsetForLeaderTopic {
                topic: (*topic).into(),
                partitions: partitions.collect(),
                ..OffsetForLeaderTopic::default()
            });
        }

        let frame = self.local.send(node, &request).await?;
        let mut ends = Vec::new();
        for topic in frame.decode()?.topics {
            for result in topic.partitions {
                if result.error_code == ErrorCode::None.code() && result.end_offset >= 0 {
                    ends.push((
                        TopicPartition::new(&*topic.topic, result.partition),
                        result.end_offset,
                    ));
                }
            }
        }
        Ok(ends)
    }
}

/// Returns the offsets of a log, if both its start and its end are known.
fn offset_range(start: Option<&i64>, end: Option<&i64>) -> Option<Range<i64>> {
    Some(*start?..*end?)
}
fn partitions_of<'a>(
    topics: impl Iterator<Item = (&'a String, &'a SourceTopic)>,
) -> Vec<TopicPartition> {
    let mut partitions = Vec::new();

    for (name, topic) in topics {
        let indexes = (0..).take(topic.partition_count);
        partitions.extend(indexes.map(|index| TopicPartition::new(name.as_str(), index)));
    }
    partitions
}

pub(super) async fn list(
    cluster: &Cluster,
    partitions: &[TopicPartition],
    kind: OffsetKind,
) -> BTreeMap<TopicPartition, i64> {
    let mut by_leader = cluster.by_leader(partitions);

    cluster.list_offsets(&mut by_leader, kind).await
}
