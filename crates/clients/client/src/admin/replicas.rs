//! Replica verification. Followers store the leader's batches byte for byte, so replicas can be compared by batch CRC.

use super::Admin;
use crate::client::Lane;
use crate::error::Error;
use crate::metadata::{PartitionMetadata, TopicMetadata};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::wire::Records;
use record::BatchView;
use std::borrow::Cow;
use types::{ErrorCode, Uuid};

/// First Fetch version in which followers serve consumers (KIP-392), and last version with topic names.
const FOLLOWERS_FROM: i16 = 11;
const NAMED_TOPICS_UNTIL: i16 = 12;
/// Fetch wait time (ms). A follower exposes records only after it learns the high watermark from its next fetch
/// response.
const WAIT_MS: i32 = 1_000;
/// Bytes fetched at a time from each replica.
const READ_BYTES: i32 = 4 << 20;

/// The fingerprint of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BatchFingerprint {
    base_offset: i64,
    last_offset: i64,
    crc: u32,
}

/// The result of comparing a replica with the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// The replica has everything that the leader had when the comparison started.
    Same,
    /// The replica matches up to this offset, where it currently ends.
    Behind(i64),
    /// The batch at this offset differs from the leader's.
    Differs(i64),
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
    ) -> Result<Vec<(i32, Comparison)>, Error> {
        let (start, end) =
            self.client.offset_range(&topic.name, partition.partition, crate::Isolation::ReadUncommitted).await?;
        let mut found = Vec::new();
        let others = partition.replicas.iter().filter(|node| **node != partition.leader);
        for node in others {
            found.push((*node, self.compare(topic, partition, *node, start..end).await?));
        }
        Ok(found)
    }

    async fn compare(
        &self,
        topic: &TopicMetadata,
        partition: &PartitionMetadata,
        node: i32,
        offsets: std::ops::Range<i64>,
    ) -> Result<Comparison, Error> {
        let mut next = offsets.start;
        while next < offsets.end {
            let ours = self.marks(partition.leader, topic, partition.partition, next).await?;
            let theirs = self.marks(node, topic, partition.partition, next).await?;
            if theirs.is_empty() {
                return Ok(Comparison::Behind(next));
            }
            let Some(last) = ours.last() else { break };
            if let Some((mark, _)) = ours.iter().zip(&theirs).find(|(ours, theirs)| ours != theirs) {
                return Ok(Comparison::Differs(mark.base_offset));
            }
            next = 1 + last.last_offset.min(theirs.last().map_or(last.last_offset, |mark| mark.last_offset));
        }
        Ok(Comparison::Same)
    }

    /// Fetches from a replica at an offset and returns the fingerprints of the batches in the response.
    async fn marks(
        &self,
        node: i32,
        topic: &TopicMetadata,
        partition: i32,
        from: i64,
    ) -> Result<Vec<BatchFingerprint>, Error> {
        let what = format!("cannot read {}-{partition} on broker {node}", topic.name);
        let asked = FetchPartition {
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
                partitions: vec![asked],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let newest = if topic.id == Uuid::ZERO { NAMED_TOPICS_UNTIL } else { i16::MAX };
        let attempt = async || {
            let channel = self.client.channel(Lane::COMMON, node).await?;
            let version = channel.negotiate::<FetchRequest<'_>>(FOLLOWERS_FROM..=newest)?;
            let frame = channel.send(&request, version).await?;
            let response = frame.decode()?;
            Error::check(&*what, response.error_code, None)?;
            let data = response.responses.first().and_then(|topic| topic.partitions.first());
            let data = data.ok_or_else(|| Error::Invalid(format!("{what}: empty response")))?;
            match ErrorCode::from_code(data.error_code) {
                // A lagging follower does not have this offset yet.
                Some(ErrorCode::OffsetOutOfRange | ErrorCode::OffsetNotAvailable) => return Ok(Vec::new()),
                _ => Error::check(&*what, data.error_code, None)?,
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
        self.client.with_retries(&what, attempt).await
    }
}
