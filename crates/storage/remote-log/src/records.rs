//! Serialization and partitioning of `__remote_log_metadata` records.

use crate::murmur2::murmur2;
use crate::{RemoteSegment, SegmentState};
use protocol::messages::remote_log_segment_metadata_record as metadata;
use protocol::messages::remote_log_segment_metadata_update_record as update;
use protocol::messages::remote_partition_delete_metadata_record as deletion;
use protocol::wire::{Decode, DecodeError, Encode, Reader, Writer};
use std::borrow::Cow;
use types::{LeaderEpoch, NodeId, Offset, PartitionId, Timestamp, Uuid};

/// The only supported frame version. The frame version is the first field of a record value, before the record's type
/// and version.
const FRAME_VERSION: u32 = 1;
const SEGMENT_RECORD_API_KEY: u32 = 0;
const SEGMENT_UPDATE_API_KEY: u32 = 1;
/// Record type for the deletion of a whole partition. Kafka 4.4 parses these records but neither acts on them nor
/// writes them.
const PARTITION_DELETION_API_KEY: u32 = 2;
/// The only version that any of the record types has.
const RECORD_VERSION: u32 = 0;
/// The highest record type or version that a later release is expected to define. Printable text exceeds it.
const MAX_PLAUSIBLE_NUMBER: u32 = 15;

/// The topic partition that a metadata record refers to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RemoteTopicPartition {
    /// The topic name.
    pub topic: String,
    /// The topic ID.
    pub topic_id: Uuid,
    /// The partition index.
    pub partition: i32,
}

impl RemoteTopicPartition {
    /// Returns the topic ID and partition index, without the topic name.
    #[must_use]
    pub fn key(&self) -> types::TopicIdPartition {
        types::TopicIdPartition {
            topic_id: self.topic_id,
            partition: PartitionId(self.partition),
        }
    }
}

/// A remote log metadata event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemoteLogMetadataEvent {
    /// A segment upload has started, in state `CopyStarted`.
    SegmentAdded(RemoteSegment),
    /// A remote segment has changed state.
    SegmentUpdated {
        /// The remote segment ID.
        id: Uuid,
        /// The broker that reported the change.
        broker: NodeId,
        /// The time of the event, according to the clock of the broker that reported it.
        event_time: Timestamp,
        /// Custom metadata from the plugin that uploaded the segment.
        custom_metadata: Option<Box<[u8]>>,
        /// The new state.
        state: SegmentState,
    },
    /// The partition's topic has been deleted.
    Deleted {
        /// The broker that reported the deletion.
        broker: NodeId,
        /// The time of the event, according to the clock of the broker that reported it.
        event_time: Timestamp,
        /// Progress of deleting the partition's remote segments.
        state: DeletionState,
    },
}

impl RemoteLogMetadataEvent {
    /// Returns the events with which a partition adopts a segment that is already in the store. The segment's custom
    /// metadata must locate its objects. Applying the events again has no effect.
    #[must_use]
    pub fn adoption(segment: RemoteSegment, now: Timestamp) -> [RemoteLogMetadataEvent; 2] {
        let finished = RemoteLogMetadataEvent::SegmentUpdated {
            id: segment.id,
            broker: segment.broker,
            event_time: now,
            custom_metadata: segment.custom_metadata.clone(),
            state: SegmentState::CopyFinished,
        };
        let started = RemoteSegment {
            updated_at: now,
            state: SegmentState::CopyStarted,
            ..segment
        };
        [RemoteLogMetadataEvent::SegmentAdded(started), finished]
    }
}

/// State of the deletion of a partition's remote segments. The discriminants match Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(i8)]
pub enum DeletionState {
    /// The topic is deleted, but its remote segments still exist.
    Marked = 0,
    /// The remote segments are being deleted.
    Started = 1,
    /// All remote segments are deleted.
    Finished = 2,
}

/// An error while decoding a metadata record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoteMetadataError {
    /// The bytes are not a valid message.
    #[error("malformed record: {0}")]
    Malformed(#[from] DecodeError),
    /// The record has a type or version that Kafka 4.4 does not define.
    #[error(
        "unsupported record (frame version {frame}, type {kind}, version {version}); it was written by another version of Kafka"
    )]
    Unknown {
        /// The frame version.
        frame: u32,
        /// The record type.
        kind: u32,
        /// The record version.
        version: u32,
    },
    /// The record has a state code that Kafka does not define.
    #[error("{0} is not a valid remote segment or partition deletion state")]
    State(i8),
}

impl RemoteMetadataError {
    /// Returns whether the record has the frame of remote log metadata, with a type, version or state that a later
    /// release may define. Any other record that cannot be decoded was not written by a broker.
    #[must_use]
    pub fn is_from_later_release(&self) -> bool {
        match self {
            Self::Unknown {
                frame,
                kind,
                version,
            } => *frame == FRAME_VERSION && *kind.max(version) <= MAX_PLAUSIBLE_NUMBER,
            Self::State(_) => true,
            Self::Malformed(_) => false,
        }
    }
}

/// Returns the `__remote_log_metadata` partition that holds a topic partition's metadata. `partitions` is the metadata
/// topic's partition count.
#[must_use]
pub fn metadata_partition(topic_id: Uuid, partition: i32, partitions: i32) -> i32 {
    let high_bits = (topic_id.0 >> 64) as u64;
    let low_bits = topic_id.0 as u64;

    let mut hash = 31_u32.wrapping_add(java_long_hash(low_bits));
    hash = hash
        .wrapping_mul(31)
        .wrapping_add(java_long_hash(high_bits));
    hash = hash.wrapping_mul(31).wrapping_add(partition as u32);

    let positive_hash = (murmur2(hash) & 0x7fff_ffff) as i32;
    positive_hash % partitions.max(1)
}

/// Computes Java's `Long.hashCode`.
fn java_long_hash(number: u64) -> u32 {
    (number ^ (number >> 32)) as u32
}

/// Serializes an event as a record value.
///
/// # Panics
///
/// Panics if the custom metadata or the topic name is longer than Kafka's format allows. Both are validated when they
/// are accepted.
#[must_use]
pub fn encode(tp: &RemoteTopicPartition, event: &RemoteLogMetadataEvent) -> Vec<u8> {
    match event {
        RemoteLogMetadataEvent::SegmentAdded(segment) => {
            encode_framed(SEGMENT_RECORD_API_KEY, &segment_record(tp, segment))
        }
        RemoteLogMetadataEvent::SegmentUpdated {
            id,
            broker,
            event_time,
            custom_metadata,
            state,
        } => {
            let entry = update::TopicIdPartitionEntry {
                name: Cow::Borrowed(&tp.topic),
                id: tp.topic_id,
                partition: tp.partition,
                ..Default::default()
            };

            let record = update::RemoteLogSegmentMetadataUpdateRecord {
                remote_log_segment_id: update::RemoteLogSegmentIdEntry {
                    topic_id_partition: entry,
                    id: *id,
                    ..Default::default()
                },
                broker_id: broker.0,
                event_timestamp_ms: event_time.0,
                custom_metadata: custom_metadata.as_deref().map(Cow::Borrowed),
                remote_log_segment_state: *state as i8,
                ..Default::default()
            };

            encode_framed(SEGMENT_UPDATE_API_KEY, &record)
        }
        RemoteLogMetadataEvent::Deleted {
            broker,
            event_time,
            state,
        } => {
            let topic_id_partition = deletion::TopicIdPartitionEntry {
                name: Cow::Borrowed(&tp.topic),
                id: tp.topic_id,
                partition: tp.partition,
                ..Default::default()
            };

            let record = deletion::RemotePartitionDeleteMetadataRecord {
                topic_id_partition,
                broker_id: broker.0,
                event_timestamp_ms: event_time.0,
                remote_partition_delete_state: *state as i8,
                ..Default::default()
            };

            encode_framed(PARTITION_DELETION_API_KEY, &record)
        }
    }
}

/// Serializes `record` after the frame version and the record's type and version.
fn encode_framed(api_key: u32, record: &impl Encode) -> Vec<u8> {
    let mut writer = Writer::default();
    writer
        .buf
        .extend_from_slice(&[FRAME_VERSION as u8, api_key as u8, RECORD_VERSION as u8]);

    record
        .encode(&mut writer, 0)
        .expect("names and custom metadata should have been validated on input");
    writer.buf
}

fn segment_record<'a>(
    tp: &'a RemoteTopicPartition,
    segment: &'a RemoteSegment,
) -> metadata::RemoteLogSegmentMetadataRecord<'a> {
    let entry = metadata::TopicIdPartitionEntry {
        name: Cow::Borrowed(&tp.topic),
        id: tp.topic_id,
        partition: tp.partition,
        ..Default::default()
    };
    let epochs = segment
        .epochs
        .iter()
        .map(|(epoch, offset)| metadata::SegmentLeaderEpochEntry {
            leader_epoch: epoch.0,
            offset: offset.0,
            ..Default::default()
        });

    metadata::RemoteLogSegmentMetadataRecord {
        remote_log_segment_id: metadata::RemoteLogSegmentIdEntry {
            topic_id_partition: entry,
            id: segment.id,
            ..Default::default()
        },
        start_offset: segment.first_offset.0,
        end_offset: segment.last_offset.0,
        broker_id: segment.broker.0,
        max_timestamp_ms: segment.max_timestamp.0,
        event_timestamp_ms: segment.updated_at.0,
        segment_leader_epochs: epochs.collect(),
        segment_size_in_bytes: i32::try_from(segment.bytes).unwrap_or(i32::MAX),
        custom_metadata: segment.custom_metadata.as_deref().map(Cow::Borrowed),
        remote_log_segment_state: segment.state as i8,
        txn_index_empty: !segment.has_aborted,
        ..Default::default()
    }
}

/// Decodes a record value into its partition and event.
///
/// # Errors
///
/// See [`RemoteMetadataError`].
pub fn decode(
    value: &[u8],
) -> Result<(RemoteTopicPartition, RemoteLogMetadataEvent), RemoteMetadataError> {
    let mut reader = Reader::new(value);
    let frame = reader.uvarint()?;
    let kind = reader.uvarint()?;
    let version = reader.uvarint()?;

    match (frame, kind, version) {
        (FRAME_VERSION, SEGMENT_RECORD_API_KEY, RECORD_VERSION) => {
            decode_segment_added(&mut reader)
        }
        (FRAME_VERSION, SEGMENT_UPDATE_API_KEY, RECORD_VERSION) => {
            decode_segment_updated(&mut reader)
        }
        (FRAME_VERSION, PARTITION_DELETION_API_KEY, RECORD_VERSION) => {
            decode_partition_deleted(&mut reader)
        }
        _ => Err(RemoteMetadataError::Unknown {
            frame,
            kind,
            version,
        }),
    }
}

fn decode_segment_added(
    reader: &mut Reader<'_>,
) -> Result<(RemoteTopicPartition, RemoteLogMetadataEvent), RemoteMetadataError> {
    let record = metadata::RemoteLogSegmentMetadataRecord::decode(reader, 0)?;

    let entry = &record.remote_log_segment_id.topic_id_partition;
    let tp = RemoteTopicPartition {
        topic: entry.name.to_string(),
        topic_id: entry.id,
        partition: entry.partition,
    };

    let segment = segment_from_record(&record)?;
    Ok((tp, RemoteLogMetadataEvent::SegmentAdded(segment)))
}

fn decode_segment_updated(
    reader: &mut Reader<'_>,
) -> Result<(RemoteTopicPartition, RemoteLogMetadataEvent), RemoteMetadataError> {
    let record = update::RemoteLogSegmentMetadataUpdateRecord::decode(reader, 0)?;

    let entry = &record.remote_log_segment_id.topic_id_partition;
    let tp = RemoteTopicPartition {
        topic: entry.name.to_string(),
        topic_id: entry.id,
        partition: entry.partition,
    };

    let event = RemoteLogMetadataEvent::SegmentUpdated {
        id: record.remote_log_segment_id.id,
        broker: NodeId(record.broker_id),
        event_time: Timestamp(record.event_timestamp_ms),
        custom_metadata: record
            .custom_metadata
            .map(|metadata| metadata.into_owned().into()),
        state: decode_segment_state(record.remote_log_segment_state)?,
    };
    Ok((tp, event))
}

fn decode_partition_deleted(
    reader: &mut Reader<'_>,
) -> Result<(RemoteTopicPartition, RemoteLogMetadataEvent), RemoteMetadataError> {
    let record = deletion::RemotePartitionDeleteMetadataRecord::decode(reader, 0)?;

    let entry = &record.topic_id_partition;
    let tp = RemoteTopicPartition {
        topic: entry.name.to_string(),
        topic_id: entry.id,
        partition: entry.partition,
    };

    let event = RemoteLogMetadataEvent::Deleted {
        broker: NodeId(record.broker_id),
        event_time: Timestamp(record.event_timestamp_ms),
        state: decode_deletion_state(record.remote_partition_delete_state)?,
    };
    Ok((tp, event))
}

fn decode_deletion_state(code: i8) -> Result<DeletionState, RemoteMetadataError> {
    let states = [
        DeletionState::Marked,
        DeletionState::Started,
        DeletionState::Finished,
    ];
    let state = states
        .into_iter()
        .find(|state| *state as i8 == code)
        .ok_or(RemoteMetadataError::State(code))?;
    Ok(state)
}

fn decode_segment_state(code: i8) -> Result<SegmentState, RemoteMetadataError> {
    SegmentState::from_code(code).ok_or(RemoteMetadataError::State(code))
}

fn segment_from_record(
    record: &metadata::RemoteLogSegmentMetadataRecord<'_>,
) -> Result<RemoteSegment, RemoteMetadataError> {
    let epochs = record
        .segment_leader_epochs
        .iter()
        .map(|entry| (LeaderEpoch(entry.leader_epoch), Offset(entry.offset)));

    Ok(RemoteSegment {
        id: record.remote_log_segment_id.id,
        first_offset: Offset(record.start_offset),
        last_offset: Offset(record.end_offset),
        broker: NodeId(record.broker_id),
        max_timestamp: Timestamp(record.max_timestamp_ms),
        updated_at: Timestamp(record.event_timestamp_ms),
        epochs: epochs.collect(),
        bytes: u32::try_from(record.segment_size_in_bytes).unwrap_or(0),
        custom_metadata: record.custom_metadata.as_deref().map(Into::into),
        state: decode_segment_state(record.remote_log_segment_state)?,
        has_aborted: !record.txn_index_empty,
    })
}

#[cfg(test)]
mod tests;
