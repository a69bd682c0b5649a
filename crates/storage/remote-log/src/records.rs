//! The records of `__remote_log_metadata`, and the partition of it that each is in.

use crate::murmur2::murmur2;
use crate::{RemoteSegment, SegmentState};
use protocol::messages::remote_log_segment_metadata_record as metadata;
use protocol::messages::remote_log_segment_metadata_update_record as update;
use protocol::messages::remote_partition_delete_metadata_record as deletion;
use protocol::wire::{Decode, DecodeError, Encode, Reader, Writer};
use std::borrow::Cow;
use types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

/// The only version of the frame around a record.
const FRAME_VERSION: u32 = 1;
const SEGMENT: u32 = 0;
const UPDATE: u32 = 1;
/// Of whole partitions. Kafka 4.4 reads these records, does nothing upon them, and writes none.
const PARTITION_DELETION: u32 = 2;

/// The partition that a record tells of.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The topic's name.
    pub topic: String,
    /// The topic's id.
    pub topic_id: Uuid,
    /// The partition's index.
    pub partition: i32,
}

/// A change of one copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A copy begins, in the state `CopyStarted`.
    Begun(RemoteSegment),
    /// A copy is in another state now.
    Changed {
        /// Its id.
        id: Uuid,
        /// The node that says so.
        broker: NodeId,
        /// When, by its clock.
        at: Timestamp,
        /// A note of the plug-in that has copied it.
        custom_metadata: Option<Box<[u8]>>,
        /// The state.
        state: SegmentState,
    },
    /// The partition's topic is deleted.
    Deleted {
        /// The node that says so.
        broker: NodeId,
        /// When, by its clock.
        at: Timestamp,
        /// How far the deletion of its copies is.
        state: DeletionState,
    },
}

/// The deletion of all copies of a partition. The numbers are Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(i8)]
pub enum DeletionState {
    /// The topic is deleted, and its copies are still there.
    Marked = 0,
    /// Copies are being deleted.
    Started = 1,
    /// Nothing is left.
    Finished = 2,
}

/// A record that cannot be understood.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadRecord {
    /// Its bytes are no such message.
    #[error("it is malformed: {0}")]
    Malformed(#[from] DecodeError),
    /// It has a type or version that Kafka 4.4 does not have.
    #[error("it has frame version {frame}, type {kind}, version {version}: another version of Kafka wrote it")]
    Unknown {
        /// The version of the frame.
        frame: u32,
        /// The type of the record.
        kind: u32,
        /// The version of the record.
        version: u32,
    },
    /// Its state has a number that Kafka does not know.
    #[error("{0} is not a valid remote segment or partition deletion state")]
    State(i8),
}

/// The partition of `__remote_log_metadata`, of so many, that tells of a partition.
#[must_use]
pub fn metadata_partition(topic_id: Uuid, partition: i32, partitions: i32) -> i32 {
    let fold = |half: u64| (half ^ (half >> 32)) as u32;
    let (high, low) = ((topic_id.0 >> 64) as u64, topic_id.0 as u64);
    let mut hash = 31_u32.wrapping_add(fold(low));
    hash = hash.wrapping_mul(31).wrapping_add(fold(high));
    hash = hash.wrapping_mul(31).wrapping_add(partition as u32);
    ((murmur2(hash) & 0x7fff_ffff) as i32) % partitions.max(1)
}

/// The value of a record.
///
/// # Panics
/// When a custom metadata or a topic's name is longer than Kafka's format allows: neither was accepted then.
#[must_use]
pub fn encode(place: &Place, event: &Event) -> Vec<u8> {
    let mut writer = Writer::default();
    let written = match event {
        Event::Begun(segment) => {
            writer.buf.extend_from_slice(&[FRAME_VERSION as u8, SEGMENT as u8, 0]);
            segment_record(place, segment).encode(&mut writer, 0)
        }
        Event::Changed { id, broker, at, custom_metadata, state } => {
            writer.buf.extend_from_slice(&[FRAME_VERSION as u8, UPDATE as u8, 0]);
            let of = update::TopicIdPartitionEntry {
                name: Cow::Borrowed(&place.topic),
                id: place.topic_id,
                partition: place.partition,
                ..Default::default()
            };
            let record = update::RemoteLogSegmentMetadataUpdateRecord {
                remote_log_segment_id: update::RemoteLogSegmentIdEntry {
                    topic_id_partition: of,
                    id: *id,
                    ..Default::default()
                },
                broker_id: broker.0,
                event_timestamp_ms: at.0,
                custom_metadata: custom_metadata.as_deref().map(Cow::Borrowed),
                remote_log_segment_state: *state as i8,
                ..Default::default()
            };
            record.encode(&mut writer, 0)
        }
        Event::Deleted { broker, at, state } => {
            writer.buf.extend_from_slice(&[FRAME_VERSION as u8, PARTITION_DELETION as u8, 0]);
            let topic_id_partition = deletion::TopicIdPartitionEntry {
                name: Cow::Borrowed(&place.topic),
                id: place.topic_id,
                partition: place.partition,
                ..Default::default()
            };
            let record = deletion::RemotePartitionDeleteMetadataRecord {
                topic_id_partition,
                broker_id: broker.0,
                event_timestamp_ms: at.0,
                remote_partition_delete_state: *state as i8,
                ..Default::default()
            };
            record.encode(&mut writer, 0)
        }
    };
    written.expect("names and custom metadata were validated on input");
    writer.buf
}

fn segment_record<'a>(place: &'a Place, segment: &'a RemoteSegment) -> metadata::RemoteLogSegmentMetadataRecord<'a> {
    let of = metadata::TopicIdPartitionEntry {
        name: Cow::Borrowed(&place.topic),
        id: place.topic_id,
        partition: place.partition,
        ..Default::default()
    };
    let epoch = |(epoch, offset): &(LeaderEpoch, Offset)| metadata::SegmentLeaderEpochEntry {
        leader_epoch: epoch.0,
        offset: offset.0,
        ..Default::default()
    };
    metadata::RemoteLogSegmentMetadataRecord {
        remote_log_segment_id: metadata::RemoteLogSegmentIdEntry {
            topic_id_partition: of,
            id: segment.id,
            ..Default::default()
        },
        start_offset: segment.first.0,
        end_offset: segment.last.0,
        broker_id: segment.broker.0,
        max_timestamp_ms: segment.max_timestamp.0,
        event_timestamp_ms: segment.changed.0,
        segment_leader_epochs: segment.epochs.iter().map(epoch).collect(),
        segment_size_in_bytes: i32::try_from(segment.bytes).unwrap_or(i32::MAX),
        custom_metadata: segment.custom_metadata.as_deref().map(Cow::Borrowed),
        remote_log_segment_state: segment.state as i8,
        txn_index_empty: !segment.has_aborted,
        ..Default::default()
    }
}

/// The event in the value of a record.
///
/// # Errors
/// See [`BadRecord`].
pub fn decode(value: &[u8]) -> Result<(Place, Event), BadRecord> {
    let mut reader = Reader::new(value);
    let (frame, kind, version) = (reader.uvarint()?, reader.uvarint()?, reader.uvarint()?);
    match (frame, kind, version) {
        (FRAME_VERSION, SEGMENT, 0) => {
            let record = metadata::RemoteLogSegmentMetadataRecord::decode(&mut reader, 0)?;
            let of = &record.remote_log_segment_id.topic_id_partition;
            let place = Place { topic: of.name.to_string(), topic_id: of.id, partition: of.partition };
            Ok((place, Event::Begun(segment(&record)?)))
        }
        (FRAME_VERSION, UPDATE, 0) => {
            let record = update::RemoteLogSegmentMetadataUpdateRecord::decode(&mut reader, 0)?;
            let of = &record.remote_log_segment_id.topic_id_partition;
            let place = Place { topic: of.name.to_string(), topic_id: of.id, partition: of.partition };
            let changed = Event::Changed {
                id: record.remote_log_segment_id.id,
                broker: NodeId(record.broker_id),
                at: Timestamp(record.event_timestamp_ms),
                custom_metadata: record.custom_metadata.map(|note| note.into_owned().into()),
                state: state(record.remote_log_segment_state)?,
            };
            Ok((place, changed))
        }
        (FRAME_VERSION, PARTITION_DELETION, 0) => {
            let record = deletion::RemotePartitionDeleteMetadataRecord::decode(&mut reader, 0)?;
            let of = &record.topic_id_partition;
            let place = Place { topic: of.name.to_string(), topic_id: of.id, partition: of.partition };
            let states = [DeletionState::Marked, DeletionState::Started, DeletionState::Finished];
            let code = record.remote_partition_delete_state;
            let state = states.into_iter().find(|state| *state as i8 == code).ok_or(BadRecord::State(code))?;
            let (broker, at) = (NodeId(record.broker_id), Timestamp(record.event_timestamp_ms));
            Ok((place, Event::Deleted { broker, at, state }))
        }
        _ => Err(BadRecord::Unknown { frame, kind, version }),
    }
}

fn state(code: i8) -> Result<SegmentState, BadRecord> {
    SegmentState::from_code(code).ok_or(BadRecord::State(code))
}

fn segment(record: &metadata::RemoteLogSegmentMetadataRecord<'_>) -> Result<RemoteSegment, BadRecord> {
    let epochs = record.segment_leader_epochs.iter();
    Ok(RemoteSegment {
        id: record.remote_log_segment_id.id,
        first: Offset(record.start_offset),
        last: Offset(record.end_offset),
        broker: NodeId(record.broker_id),
        max_timestamp: Timestamp(record.max_timestamp_ms),
        changed: Timestamp(record.event_timestamp_ms),
        epochs: epochs.map(|entry| (LeaderEpoch(entry.leader_epoch), Offset(entry.offset))).collect(),
        bytes: u32::try_from(record.segment_size_in_bytes).unwrap_or(0),
        custom_metadata: record.custom_metadata.as_deref().map(Into::into),
        state: state(record.remote_log_segment_state)?,
        has_aborted: !record.txn_index_empty,
    })
}

#[cfg(test)]
mod tests;
