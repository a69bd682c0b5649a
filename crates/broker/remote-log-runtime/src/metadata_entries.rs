//! Decodes the batches of `__remote_log_metadata`, and decides which records a reader must not skip.

use record::{BatchView, Batches, RecordView};
use remote_log::{
    METADATA_TOPIC, RemoteLogMetadataEvent, RemoteMetadataError, RemoteTopicPartition,
    TopicDefinition,
};
use std::fmt::Display;
use types::Offset;

/// The limit for the decompressed records of one batch. Brokers write batches of at most 1 MiB.
const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;

/// A record of the metadata topic.
#[derive(Debug)]
pub(crate) struct MetadataEntry {
    pub(crate) partition: RemoteTopicPartition,
    pub(crate) event: RemoteLogMetadataEvent,
    /// The text of a [`TopicDefinition`], if the record has one.
    pub(crate) topic_definition: Option<String>,
}

/// The reason why a reader of the metadata topic cannot continue.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("the batch at offset {offset} is corrupt: {reason}")]
    Corrupt { offset: Offset, reason: String },
    #[error("upgrade this node to read the record at offset {offset}: {source}")]
    FromLaterRelease {
        offset: Offset,
        source: RemoteMetadataError,
    },
}

impl From<ReadError> for client::Error {
    fn from(error: ReadError) -> client::Error {
        client::Error::Invalid(error.to_string())
    }
}

/// Decodes `batches`, which must be intact and continue the log at `position`. No CRC covers a base offset, but the
/// metadata topic is not compacted, so a gap reveals a corrupt one.
pub(crate) fn decode_entries(
    batches: &[u8],
    mut position: Offset,
) -> Result<Vec<MetadataEntry>, ReadError> {
    let mut entries = Vec::new();

    for batch in Batches::new(batches) {
        let batch = batch.map_err(|error| corrupt(position, error))?;
        batch
            .verify_crc()
            .map_err(|error| corrupt(position, error))?;

        let base_offset = batch.header.base_offset;
        if base_offset != position {
            let reason = format_args!("it starts at offset {base_offset}");
            return Err(corrupt(position, reason));
        }

        if !batch.header.is_control() {
            decode_batch(&batch, &mut entries)?;
        }
        position = batch.header.next_offset();
    }

    Ok(entries)
}

fn decode_batch(batch: &BatchView<'_>, entries: &mut Vec<MetadataEntry>) -> Result<(), ReadError> {
    let offset = batch.header.base_offset;
    let mut scratch = Vec::new();
    let records = batch
        .records(&mut scratch, MAX_DECOMPRESSED_BYTES)
        .map_err(|error| corrupt(offset, error))?;

    for record in records {
        let record = record.map_err(|error| corrupt(offset, error))?;
        entries.extend(decode_record(&record)?);
    }
    Ok(())
}

/// Returns `None` for a record that no broker has written. It says nothing about any segment, so a client that
/// produces to the topic by mistake does not stop tiered storage.
fn decode_record(record: &RecordView<'_>) -> Result<Option<MetadataEntry>, ReadError> {
    let offset = record.offset;

    let (partition, event) = match remote_log::decode(record.value.unwrap_or_default()) {
        Ok(decoded) => decoded,
        Err(source) if source.is_from_later_release() => {
            return Err(ReadError::FromLaterRelease { offset, source });
        }
        Err(reason) => {
            tracing::error!(%offset, %reason, "skipped a record in {METADATA_TOPIC} that no broker has written");
            return Ok(None);
        }
    };

    let mut headers = record.headers();
    let topic_definition = match headers.find(|(name, _)| name == TopicDefinition::HEADER_KEY) {
        Some((_, Some(text))) => Some(String::from_utf8_lossy(text).into_owned()),
        Some((_, None)) | None => None,
    };

    Ok(Some(MetadataEntry {
        partition,
        event,
        topic_definition,
    }))
}

fn corrupt(offset: Offset, reason: impl Display) -> ReadError {
    ReadError::Corrupt {
        offset,
        reason: reason.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::{Offset, ReadError, decode_entries};
    use record::{BatchBuilder, BatchOptions, NewRecord};
    use remote_log::{DeletionState, RemoteLogMetadataEvent, RemoteTopicPartition};
    use types::{NodeId, Timestamp, Uuid};

    /// The position of the record version in a record value, after the frame version and the record type.
    const VERSION_POSITION: usize = 2;

    fn valid_value() -> Vec<u8> {
        let partition = RemoteTopicPartition {
            topic: "orders".to_owned(),
            topic_id: Uuid(7),
            partition: 0,
        };
        let event = RemoteLogMetadataEvent::Deleted {
            broker: NodeId(1),
            event_time: Timestamp(0),
            state: DeletionState::Marked,
        };

        remote_log::encode(&partition, &event)
    }

    fn batch(base_offset: i64, values: &[&[u8]]) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset: Offset(base_offset),
            ..BatchOptions::default()
        });
        for value in values {
            builder.append(&NewRecord {
                value: Some(value),
                ..NewRecord::default()
            });
        }

        builder.build().to_vec()
    }

    /// Regression test: the reader skipped a corrupt batch, or continued at its corrupt base offset.
    #[test]
    fn only_intact_batches_without_gaps_are_accepted() {
        let value = valid_value();
        let pair = |base_offset| batch(base_offset, &[&value, &value]);
        let is_corrupt = |bytes: &[u8], position| {
            let decoded = decode_entries(bytes, Offset(position));
            matches!(decoded, Err(ReadError::Corrupt { .. }))
        };

        let mut intact = [pair(4), pair(6)].concat();
        assert_eq!(decode_entries(&intact, Offset(4)).unwrap().len(), 4);

        assert!(is_corrupt(&intact, 5));
        assert!(is_corrupt(&intact, 2));
        assert!(is_corrupt(&[pair(4), pair(70)].concat(), 4));
        assert!(is_corrupt(&[pair(4), pair(5)].concat(), 4));

        *intact.last_mut().unwrap() ^= 1;
        assert!(is_corrupt(&intact, 4));
    }

    #[test]
    fn record_of_a_later_release_stops_the_reader() {
        let mut later = valid_value();
        later[VERSION_POSITION] += 1;

        let decoded = decode_entries(&batch(4, &[&valid_value(), &later]), Offset(4));

        assert!(matches!(
            decoded,
            Err(ReadError::FromLaterRelease {
                offset: Offset(5),
                ..
            })
        ));
    }

    #[test]
    fn record_that_no_broker_has_written_is_skipped() {
        let bytes = batch(0, &[b"hello", b"\x01hello", b"", &valid_value()]);

        assert_eq!(decode_entries(&bytes, Offset(0)).unwrap().len(), 1);
    }
}
