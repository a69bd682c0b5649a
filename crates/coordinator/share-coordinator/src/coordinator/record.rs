//! The records of `__share_group_state`, in Kafka's format: snapshots of a share-partition's state, and updates since
//! the last snapshot.
//!
//! A key starts with an int16 record type and a value with its version. A null value is a tombstone.

use crate::{SharePartitionKey, StateBatch};
use protocol::messages::share_snapshot_key::ShareSnapshotKey;
use protocol::messages::share_snapshot_value::{self as snapshot, ShareSnapshotValue};
use protocol::messages::share_update_key::ShareUpdateKey;
use protocol::messages::share_update_value::{self as update, ShareUpdateValue};
use protocol::wire::{Decode, DecodeError, Encode, Reader, Writer};
use std::borrow::Cow;

const SNAPSHOT_RECORD_TYPE: i16 = 0;
const UPDATE_RECORD_TYPE: i16 = 1;
const RECORD_VERSION: i16 = 0;

/// One change of a share-partition's state.
#[derive(Clone, Debug, PartialEq)]
pub enum Record {
    /// The full state, or `None` for a tombstone.
    Snapshot(SharePartitionKey, Option<ShareSnapshotValue>),
    /// A change since the last snapshot.
    Update(SharePartitionKey, ShareUpdateValue),
}

impl Record {
    /// Encodes the key and value in the log format.
    #[must_use]
    pub fn encode(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        match self {
            Record::Snapshot(key, value) => {
                let key = ShareSnapshotKey {
                    group_id: Cow::Borrowed(&*key.group),
                    topic_id: key.topic,
                    partition: key.partition,
                };

                let key = encode_with_prefix(SNAPSHOT_RECORD_TYPE, &key);
                let value = value
                    .as_ref()
                    .map(|value| encode_with_prefix(RECORD_VERSION, value));
                (key, value)
            }
            Record::Update(key, value) => {
                let key = ShareUpdateKey {
                    group_id: Cow::Borrowed(&*key.group),
                    topic_id: key.topic,
                    partition: key.partition,
                };

                let key = encode_with_prefix(UPDATE_RECORD_TYPE, &key);
                let value = encode_with_prefix(RECORD_VERSION, value);
                (key, Some(value))
            }
        }
    }

    /// Decodes a key and its value. Returns `None` for a record type added by a later Kafka version.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are invalid for their record type and version.
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Record>, DecodeError> {
        let mut reader = Reader::new(key);
        match reader.i16()? {
            SNAPSHOT_RECORD_TYPE => {
                let key = ShareSnapshotKey::decode(&mut reader, RECORD_VERSION)?;
                let key = SharePartitionKey {
                    group: key.group_id.as_ref().into(),
                    topic: key.topic_id,
                    partition: key.partition,
                };

                let Some(value) = value else {
                    return Ok(Some(Record::Snapshot(key, None)));
                };

                let mut reader = Reader::new(value);
                let version = reader.i16()?;
                let value = ShareSnapshotValue::decode(&mut reader, version)?;
                Ok(Some(Record::Snapshot(key, Some(value))))
            }
            UPDATE_RECORD_TYPE => {
                let key = ShareUpdateKey::decode(&mut reader, RECORD_VERSION)?;
                let key = SharePartitionKey {
                    group: key.group_id.as_ref().into(),
                    topic: key.topic_id,
                    partition: key.partition,
                };

                // Ignore a tombstone whose key is of the update record type. Kafka never writes one: it deletes a
                // share-partition's whole state with a tombstone for the snapshot key.
                let Some(value) = value else { return Ok(None) };

                let mut reader = Reader::new(value);
                let version = reader.i16()?;
                let value = ShareUpdateValue::decode(&mut reader, version)?;
                Ok(Some(Record::Update(key, value)))
            }
            _ => Ok(None),
        }
    }

    /// Returns the record's approximate size in a batch, in bytes.
    pub(super) fn size(&self) -> usize {
        let (key, value_bytes) = match self {
            Record::Snapshot(key, None) => (key, 0),
            Record::Snapshot(key, Some(value)) => {
                (key, value.encoded_len(RECORD_VERSION).unwrap_or(0))
            }
            Record::Update(key, value) => (key, value.encoded_len(RECORD_VERSION).unwrap_or(0)),
        };
        key.group.len() + value_bytes + 40
    }
}

fn encode_with_prefix(prefix: i16, body: &impl Encode) -> Vec<u8> {
    let mut writer = Writer {
        buf: prefix.to_be_bytes().to_vec(),
        ..Writer::default()
    };
    body.encode(&mut writer, RECORD_VERSION)
        .expect("a record should encode in its version");
    writer.buf
}

pub(super) fn batch_from_snapshot(batch: &snapshot::StateBatch) -> StateBatch {
    let snapshot::StateBatch {
        first_offset,
        last_offset,
        delivery_state,
        delivery_count,
        ..
    } = *batch;
    StateBatch {
        first_offset,
        last_offset,
        state: delivery_state,
        count: delivery_count,
    }
}

pub(super) fn batch_to_snapshot(batch: &StateBatch) -> snapshot::StateBatch {
    snapshot::StateBatch {
        first_offset: batch.first_offset,
        last_offset: batch.last_offset,
        delivery_state: batch.state,
        delivery_count: batch.count,
        ..Default::default()
    }
}

pub(super) fn batch_from_update(batch: &update::StateBatch) -> StateBatch {
    let update::StateBatch {
        first_offset,
        last_offset,
        delivery_state,
        delivery_count,
        ..
    } = *batch;
    StateBatch {
        first_offset,
        last_offset,
        state: delivery_state,
        count: delivery_count,
    }
}

pub(super) fn batch_to_update(batch: &StateBatch) -> update::StateBatch {
    update::StateBatch {
        first_offset: batch.first_offset,
        last_offset: batch.last_offset,
        delivery_state: batch.state,
        delivery_count: batch.count,
        ..Default::default()
    }
}
