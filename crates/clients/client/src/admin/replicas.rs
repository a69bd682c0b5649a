//! Replica verification. Followers store the leader's batches byte for byte, so replicas can be compared by batch CRC.

use super::Admin;
use crate::client::PoolId;
use crate::error::Error;
use crate::metadata::{PartitionMetadata, TopicMetadata};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::wire::Records;
use record::BatchView;
use std::borrow::Cow;
use types::{ErrorCode, Uuid};

/// The first Fetch version that lets consumers fetch from followers (KIP-392). `TOPIC_NAMES_MAX_VERSION` is the last
/// Fetch version that identifies topics by name.
const FOLLOWER_FETCH_MIN_VERSION: i16 = 11;
const TOPIC_NAMES_MAX_VERSION: i16 = 12;
/// The maximum wait time of a Fetch request, in milliseconds. Waiting is necessary because a follower's high watermark
/// trails the leader's: the follower cannot serve new records until its next fetch from the leader returns.
const WAIT_MS: i32 = 1_000;
/// Bytes fetched at a time from each replica.
const READ_BYTES: i32 = 4 << 20;

/// The offsets and CRC of a record batch, which are used to compare the batch across replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BatchFingerprint {
    base_offset: i64,
    last_offset: i64,
    crc: u32,
}

/// The result of comparing a replica with the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaComparison {
    /// The replica has everything that the leader had when the comparison started.
    Identical,
    /// The replica matches the leader, but its log ends early, at this offset.
    Behind(i64),
    /// The batch at this offset differs from the leader's.
    DivergesAt(i64),
}

impl Admin {
    /// Compares each follower of a partition with the leader, from the log start offset to the current high watermark.
    /// Replicas of a compacted topic may differ, because each broker compacts independently.
    ///
    /// # Errors
    /// Fails if a replica cannot be read.
    pub async fn compare_replicas(
        &self,
        topic: &TopicMetadata,
        partition: &PartitionMetadata,
    ) -> Result<Vec<(i32, ReplicaComparison)>, Error> {
        let (start, end) = self
            .client
            .offset_range(
                &topic.name,
                partition.partition,
                crate::Isolation::ReadUncommitted,
            )
            .await?;
        let mut found = Vec::new();
        let others = partition
            .replicas
            .iter()
            .filter(|node| **node != partition.leader);
        for node in others {
            found.push((
                *node,
                self.compare_replica(topic, partition, *node, start..end)
                    .await?,
            ));
        }
        Ok(found)
    }

    async fn compare_replica(
        &self,
        topic: &TopicMetadata,
        partition: &PartitionMetadata,
        node: i32,
        offsets: std::ops::Range<i64>,
    ) -> Result<ReplicaComparison, Error> {
        let mut next = offsets.start;
        while next < offsets.end {
            let ours = self
                .fetch_fingerprints(partition.leader, topic, partition.partition, next)
                .await?;
            let theirs = self
                .fetch_fingerprints(node, topic, partition.partition, next)
                .await?;
            if theirs.is_empty() {
                return Ok(ReplicaComparison::Behind(next));
            }
            let Some(last) = ours.last() else { break };
            if let Some((mark, _)) = ours
                .iter()
                .zip(&theirs)
                .find(|(ours, theirs)| ours != theirs)
            {
                return Ok(ReplicaComparison::DivergesAt(mark.base_offset));
            }
            next = 1 + last.last_offset.min(
                theirs
                    .last()
                    .map_or(last.last_offset, |mark| mark.last_offset),
            );
        }
        Ok(ReplicaComparison::Identical)
    }

    /// Fetches from one replica, starting at the given offset, and returns the offsets and CRC of each batch in the
    /// response.
    async fn fetch_fingerprints(
        &self,
        node: i32,
        topic: &TopicMetadata,
        partition: i32,
        from: i64,
    ) -> Result<Vec<BatchFingerprint>, Error> {
        let context = format!("cannot read {}-{partition} on broker {node}", topic.name);
        let fetch_partition = FetchPartition {
            partition,
            current_leader_epoch: -1,
            fetch_offset: from,
            partition_max_bytes: READ_BYTES,
            ..FetchPartition::default()
        };
        let request = FetchRequest {
            max_wait_ms: WAIT_MS,
            min_bytes: 1,
            max_bytes: READ_BYTES,
            session_epoch: -1,
            topics: vec![FetchTopic {
                topic: Cow::Borrowed(&topic.name),
                topic_id: topic.id,
                partitions: vec![fetch_partition],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let newest = if topic.id == Uuid::ZERO {
            TOPIC_NAMES_MAX_VERSION
        } else {
            i16::MAX
        };
        let attempt = async || {
            let channel = self.client.channel(PoolId::SHARED, node).await?;
            let version = channel
                .negotiate_version::<FetchRequest<'_>>(FOLLOWER_FETCH_MIN_VERSION..=newest)?;
            let frame = channel.send(&request, version).await?;
            let response = frame.decode()?;
            Error::check_error_code(&*context, response.error_code, None)?;
            let data = response
                .responses
                .first()
                .and_then(|topic| topic.partitions.first());
            let data = data.ok_or_else(|| Error::Invalid(format!("{context}: empty response")))?;
            match ErrorCode::from_code(data.error_code) {
                // A lagging follower does not have this offset yet.
                Some(ErrorCode::OffsetOutOfRange | ErrorCode::OffsetNotAvailable) => {
                    return Ok(Vec::new());
                }
                _ => Error::check_error_code(&*context, data.error_code, None)?,
            }
            let mut rest: &[u8] = match &data.records {
                Records::Bytes(bytes) => bytes,
                _ => &[],
            };
            let mut marks = Vec::new();
            while let Ok((batch, after)) = BatchView::parse(rest) {
                let header = &batch.header;
                marks.push(BatchFingerprint {
                    base_offset: header.base_offset.0,
                    last_offset: header.last_offset().0,
                    crc: header.crc,
                });
                rest = after;
            }
            Ok(marks)
        };
        self.client.with_retries(&context, attempt).await
    }
}
