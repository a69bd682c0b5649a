//! Snapshots of the metadata log (KIP-630): batches of records between a header and a footer. The server reads and
//! writes the files.

use crate::log_epochs::EpochEnd;
use record::control::{
    ControlType, KRaftVersion, MalformedControlRecord, SnapshotFooter, SnapshotHeader, Voters,
};
use record::{BatchBuilder, BatchError, BatchOptions, BatchView, Batches, NewRecord};
use types::{LeaderEpoch, Offset, Timestamp};

/// Size in bytes at which the snapshot writer finishes the current batch and starts a new one.
const BATCH_BYTES: usize = 1 << 20;
/// Maximum decompressed size of a batch, in bytes.
const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;

/// Identifies a snapshot by its last record. A snapshot covers all log records up to and including that one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotId {
    /// The offset after the last record that the snapshot covers.
    pub end_offset: Offset,
    /// The leader epoch of the last record that the snapshot covers.
    pub epoch: LeaderEpoch,
}

impl SnapshotId {
    /// The ID of the bootstrap snapshot, which the `storage format` command writes. That snapshot is never replicated.
    pub const BOOTSTRAP: SnapshotId = SnapshotId {
        end_offset: Offset(0),
        epoch: LeaderEpoch(0),
    };

    /// Returns the snapshot's file name.
    #[must_use]
    pub fn file_name(self) -> String {
        format!("{:020}-{:010}.checkpoint", self.end_offset.0, self.epoch.0)
    }

    /// Parses a snapshot file name. Returns `None` for any other name.
    #[must_use]
    pub fn parse(name: &str) -> Option<SnapshotId> {
        let (offset, epoch) = name.strip_suffix(".checkpoint")?.split_once('-')?;
        let id = SnapshotId {
            end_offset: Offset(offset.parse().ok()?),
            epoch: LeaderEpoch(epoch.parse().ok()?),
        };
        // Accept only the canonical name, not numbers with a sign or fewer leading zeros.
        (id.file_name() == name).then_some(id)
    }
}

impl From<SnapshotId> for EpochEnd {
    fn from(id: SnapshotId) -> EpochEnd {
        EpochEnd {
            epoch: id.epoch,
            end: id.end_offset,
        }
    }
}

impl From<EpochEnd> for SnapshotId {
    fn from(end: EpochEnd) -> SnapshotId {
        SnapshotId {
            end_offset: end.end,
            epoch: end.epoch,
        }
    }
}

/// An error from reading a snapshot.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SnapshotError {
    /// A batch is corrupt.
    #[error("corrupt batch: {0}")]
    Batch(#[from] BatchError),
    /// A control record is malformed.
    #[error(transparent)]
    Control(#[from] MalformedControlRecord),
    /// The footer is missing, so the snapshot is incomplete.
    #[error("the snapshot is incomplete: it has no footer")]
    MissingFooter,
}

/// Builds the bytes of a snapshot.
#[derive(Debug)]
pub struct SnapshotWriter {
    epoch: LeaderEpoch,
    now: Timestamp,
    bytes: Vec<u8>,
    offset: Offset,
    open: Option<BatchBuilder>,
}

impl SnapshotWriter {
    /// Starts a snapshot with its header and, for a dynamic quorum, a VotersRecord. `last_contained` is the append time
    /// of the last record that the snapshot covers.
    #[must_use]
    pub fn new(
        id: SnapshotId,
        last_contained: Timestamp,
        now: Timestamp,
        voters: Option<&Voters>,
    ) -> Self {
        let mut writer = Self {
            epoch: id.epoch,
            now,
            bytes: Vec::new(),
            offset: Offset::ZERO,
            open: None,
        };

        let header = SnapshotHeader {
            last_contained_log_timestamp: last_contained,
        };
        let mut records = vec![(ControlType::SnapshotHeader, header.encode())];
        if let Some(voters) = voters {
            records.push((
                ControlType::KRaftVersion,
                KRaftVersion { level: 1 }.encode(),
            ));
            records.push((ControlType::KRaftVoters, voters.encode()));
        }

        writer.append_control_batch(&records);
        writer
    }

    fn next_batch_options(&self) -> BatchOptions {
        BatchOptions {
            base_offset: self.offset,
            leader_epoch: self.epoch,
            ..BatchOptions::default()
        }
    }

    fn append_control_batch(&mut self, records: &[(ControlType, Vec<u8>)]) {
        let mut batch = BatchBuilder::new(BatchOptions {
            control: true,
            ..self.next_batch_options()
        });
        for (kind, value) in records {
            batch.append(&NewRecord {
                timestamp: self.now,
                key: Some(&kind.key()),
                value: Some(value),
                headers: &[],
            });
        }
        self.finish_batch(batch);
    }

    fn finish_batch(&mut self, batch: BatchBuilder) {
        self.offset = self.offset.plus(i64::from(batch.record_count()));
        self.bytes.extend(batch.build());
    }

    /// Adds a metadata record. `frame` is the encoded record, preceded by its type and version.
    pub fn append(&mut self, frame: &[u8]) {
        let mut batch = self
            .open
            .take()
            .unwrap_or_else(|| BatchBuilder::new(self.next_batch_options()));
        batch.append(&NewRecord {
            timestamp: self.now,
            key: None,
            value: Some(frame),
            headers: &[],
        });

        if batch.uncompressed_size() >= BATCH_BYTES {
            self.finish_batch(batch);
        } else {
            self.open = Some(batch);
        }
    }

    /// Removes and returns the bytes of the batches that are complete, so that a large snapshot need not be held in
    /// memory. Returns no bytes until the next batch is complete.
    #[must_use]
    pub fn take_bytes(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.bytes)
    }

    /// Appends the footer and returns the bytes that [`SnapshotWriter::take_bytes`] has not returned.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        if let Some(batch) = self.open.take() {
            self.finish_batch(batch);
        }
        self.append_control_batch(&[(ControlType::SnapshotFooter, SnapshotFooter.encode())]);
        self.bytes
    }
}

/// The content of a snapshot, as far as it has been read.
#[derive(Clone, Debug, Default)]
pub struct SnapshotReader {
    /// The append time of the last record that the snapshot covers.
    pub last_contained_timestamp: Timestamp,
    /// The kraft.version level.
    pub kraft_version: i16,
    /// The voters of a dynamic quorum; `None` for a static one.
    pub voters: Option<Voters>,
    /// The encoded metadata records, each preceded by its type and version.
    pub frames: Vec<Vec<u8>>,
    has_footer: bool,
    /// The start of a batch whose remaining bytes are in the next chunk.
    partial_batch: Vec<u8>,
}

impl SnapshotReader {
    /// Parses a snapshot.
    ///
    /// # Errors
    /// Returns an error if a batch or control record is corrupt, or the footer is missing.
    pub fn read(bytes: &[u8]) -> Result<SnapshotReader, SnapshotError> {
        let mut reader = SnapshotReader::default();
        for batch in Batches::new(bytes) {
            reader.read_batch(&batch?)?;
        }

        reader.check_complete()?;
        Ok(reader)
    }

    /// Parses the next bytes of a snapshot, which may end anywhere. To bound memory use, remove the `frames` after each
    /// call.
    ///
    /// # Errors
    /// Returns an error if a batch or control record is corrupt.
    pub fn read_chunk(&mut self, chunk: &[u8]) -> Result<(), SnapshotError> {
        let mut bytes = std::mem::take(&mut self.partial_batch);
        bytes.extend_from_slice(chunk);

        let mut consumed_bytes = 0;
        for batch in Batches::new(&bytes) {
            let batch = match batch {
                // The rest of this batch is in the next chunk.
                Err(BatchError::Truncated { needed_bytes, .. })
                    if needed_bytes <= MAX_DECOMPRESSED_BYTES =>
                {
                    break;
                }
                other => other?,
            };
            self.read_batch(&batch)?;
            consumed_bytes += batch.bytes().len();
        }

        bytes.drain(..consumed_bytes);
        self.partial_batch = bytes;
        Ok(())
    }

    /// Checks that the bytes read so far are a whole snapshot.
    ///
    /// # Errors
    /// Returns an error unless they include the footer and end with a complete batch.
    pub fn check_complete(&self) -> Result<(), SnapshotError> {
        if self.has_footer && self.partial_batch.is_empty() {
            Ok(())
        } else {
            Err(SnapshotError::MissingFooter)
        }
    }

    fn read_batch(&mut self, batch: &BatchView<'_>) -> Result<(), SnapshotError> {
        batch.verify_crc()?;

        let mut scratch = Vec::new();
        for record in batch.records(&mut scratch, MAX_DECOMPRESSED_BYTES)? {
            let record = record?;
            let value = record.value.unwrap_or_default();
            if batch.header.is_control() {
                let kind = record.key.and_then(ControlType::from_key);
                self.read_control_record(kind, value)?;
            } else {
                self.frames.push(value.to_vec());
            }
        }
        Ok(())
    }

    fn read_control_record(
        &mut self,
        kind: Option<ControlType>,
        value: &[u8],
    ) -> Result<(), MalformedControlRecord> {
        match kind {
            Some(ControlType::SnapshotHeader) => {
                self.last_contained_timestamp =
                    SnapshotHeader::decode(value)?.last_contained_log_timestamp;
            }
            Some(ControlType::KRaftVersion) => {
                self.kraft_version = KRaftVersion::decode(value)?.level
            }
            Some(ControlType::KRaftVoters) => self.voters = Some(Voters::decode(value)?),
            Some(ControlType::SnapshotFooter) => self.has_footer = true,
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{SnapshotError, SnapshotId, SnapshotReader, SnapshotWriter};
    use record::control::Voters;
    use types::{LeaderEpoch, Offset, Timestamp};

    #[test]
    fn snapshot_round_trips_unless_its_footer_is_missing() {
        let id = SnapshotId {
            end_offset: Offset(12),
            epoch: LeaderEpoch(3),
        };
        let voters = Voters { voters: vec![] };
        let mut writer = SnapshotWriter::new(id, Timestamp(8), Timestamp(9), Some(&voters));
        let frames: Vec<Vec<u8>> = (0..3_000_u32)
            .map(|i| vec![(i % 251) as u8; 1_000])
            .collect();
        frames.iter().for_each(|frame| writer.append(frame));
        let bytes = writer.finish();
        let read = SnapshotReader::read(&bytes).unwrap();
        assert_eq!(
            (
                read.last_contained_timestamp,
                read.kraft_version,
                read.voters
            ),
            (Timestamp(8), 1, Some(voters))
        );
        assert_eq!(read.frames, frames);
        let footer = bytes.len() - 73;
        assert!(matches!(
            SnapshotReader::read(&bytes[..footer]),
            Err(SnapshotError::MissingFooter | SnapshotError::Batch(_))
        ));
    }

    #[test]
    fn snapshot_is_written_and_read_one_batch_at_a_time() {
        let id = SnapshotId {
            end_offset: Offset(12),
            epoch: LeaderEpoch(3),
        };
        let mut writer = SnapshotWriter::new(id, Timestamp(8), Timestamp(9), None);
        let mut bytes = Vec::new();
        for _ in 0..3_000 {
            writer.append(&[7; 1_000]);
            let taken = writer.take_bytes();
            assert!(taken.len() < 1_100_000);
            bytes.extend(taken);
        }
        let rest = writer.finish();
        assert!(rest.len() < 1_100_000);
        bytes.extend(rest);
        let (mut reader, mut frames) = (SnapshotReader::default(), 0);
        for chunk in bytes.chunks(50_001) {
            assert!(reader.check_complete().is_err());
            reader.read_chunk(chunk).unwrap();
            assert!(reader.frames.len() < 1_100 && reader.partial_batch.len() < 1_100_000);
            frames += std::mem::take(&mut reader.frames).len();
        }
        reader.check_complete().unwrap();
        assert_eq!(
            (frames, reader.last_contained_timestamp),
            (3_000, Timestamp(8))
        );
    }

    #[test]
    fn snapshot_file_names_match_kafka() {
        let id = SnapshotId {
            end_offset: Offset(12),
            epoch: LeaderEpoch(3),
        };
        assert_eq!(id.file_name(), "00000000000000000012-0000000003.checkpoint");
        assert_eq!(SnapshotId::parse(&id.file_name()), Some(id));
        assert_eq!(
            SnapshotId::parse("00000000000000000012-0000000003.checkpoint.deleted"),
            None
        );
        assert_eq!(
            SnapshotId::parse("00000000000000000012-+000000003.checkpoint"),
            None
        );
    }
}
