//! Snapshots of the metadata log (KIP-630): batches of records between a header and a footer. The server reads and
//! writes the files.

use crate::log_epochs::EpochEnd;
use record::control::{ControlType, KRaftVersion, MalformedControlRecord, SnapshotFooter, SnapshotHeader, Voters};
use record::{BatchBuilder, BatchError, BatchOptions, Batches, NewRecord};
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
    pub const BOOTSTRAP: SnapshotId = SnapshotId { end_offset: Offset(0), epoch: LeaderEpoch(0) };

    /// Returns the snapshot's file name.
    #[must_use]
    pub fn file_name(self) -> String {
        format!("{:020}-{:010}.checkpoint", self.end_offset.0, self.epoch.0)
    }

    /// Parses a snapshot file name. Returns `None` for any other name.
    #[must_use]
    pub fn parse(name: &str) -> Option<SnapshotId> {
        let (offset, epoch) = name.strip_suffix(".checkpoint")?.split_once('-')?;
        let id = SnapshotId { end_offset: Offset(offset.parse().ok()?), epoch: LeaderEpoch(epoch.parse().ok()?) };
        // Accept only the canonical name, not numbers with a sign or fewer leading zeros.
        (id.file_name() == name).then_some(id)
    }
}

impl From<SnapshotId> for EpochEnd {
    fn from(id: SnapshotId) -> EpochEnd {
        EpochEnd { epoch: id.epoch, end: id.end_offset }
    }
}

impl From<EpochEnd> for SnapshotId {
    fn from(end: EpochEnd) -> SnapshotId {
        SnapshotId { end_offset: end.end, epoch: end.epoch }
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
    pub fn new(id: SnapshotId, last_contained: Timestamp, now: Timestamp, voters: Option<&Voters>) -> Self {
        let mut writer = Self { epoch: id.epoch, now, bytes: Vec::new(), offset: Offset::ZERO, open: None };
        let header = SnapshotHeader { last_contained_log_timestamp: last_contained };
        let mut records = vec![(ControlType::SnapshotHeader, header.encode())];
        if let Some(voters) = voters {
            records.push((ControlType::KRaftVersion, KRaftVersion { level: 1 }.encode()));
            records.push((ControlType::KRaftVoters, voters.encode()));
        }
        writer.append_control_batch(&records);
        writer
    }

    fn batch_builder(&self, control: bool) -> BatchBuilder {
        let options =
            BatchOptions { base_offset: self.offset, leader_epoch: self.epoch, control, ..BatchOptions::default() };
        BatchBuilder::new(options)
    }

    fn append_control_batch(&mut self, records: &[(ControlType, Vec<u8>)]) {
        let mut batch = self.batch_builder(true);
        for (kind, value) in records {
            batch.append(&NewRecord { timestamp: self.now, key: Some(&kind.key()), value: Some(value), headers: &[] });
        }
        self.finish_batch(batch);
    }

    fn finish_batch(&mut self, batch: BatchBuilder) {
        self.offset = self.offset.plus(i64::from(batch.record_count()));
        self.bytes.extend(batch.build());
    }

    /// Adds a metadata record. `frame` is the encoded record, preceded by its type and version.
    pub fn append(&mut self, frame: &[u8]) {
        let mut batch = self.open.take().unwrap_or_else(|| self.batch_builder(false));
        batch.append(&NewRecord { timestamp: self.now, key: None, value: Some(frame), headers: &[] });
        if batch.uncompressed_size() >= BATCH_BYTES {
            self.finish_batch(batch);
        } else {
            self.open = Some(batch);
        }
    }

    /// Appends the footer and returns the snapshot's bytes.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        if let Some(batch) = self.open.take() {
            self.finish_batch(batch);
        }
        self.append_control_batch(&[(ControlType::SnapshotFooter, SnapshotFooter.encode())]);
        self.bytes
    }
}

/// The content of a snapshot.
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
}

impl SnapshotReader {
    /// Parses a snapshot.
    ///
    /// # Errors
    /// Returns an error if a batch or control record is corrupt, or the footer is missing.
    pub fn read(bytes: &[u8]) -> Result<SnapshotReader, SnapshotError> {
        let mut reader = SnapshotReader::default();
        let mut finished = false;
        let mut scratch = Vec::new();
        for batch in Batches::new(bytes) {
            let batch = batch?;
            batch.verify_crc()?;
            let control = batch.header.is_control();
            for record in batch.records(&mut scratch, MAX_DECOMPRESSED_BYTES)? {
                let record = record?;
                let value = record.value.unwrap_or_default();
                if !control {
                    reader.frames.push(value.to_vec());
                    continue;
                }
                match record.key.and_then(ControlType::from_key) {
                    Some(ControlType::SnapshotHeader) => {
                        reader.last_contained_timestamp = SnapshotHeader::decode(value)?.last_contained_log_timestamp;
                    }
                    Some(ControlType::KRaftVersion) => reader.kraft_version = KRaftVersion::decode(value)?.level,
                    Some(ControlType::KRaftVoters) => reader.voters = Some(Voters::decode(value)?),
                    Some(ControlType::SnapshotFooter) => finished = true,
                    _ => {}
                }
            }
        }
        if finished { Ok(reader) } else { Err(SnapshotError::MissingFooter) }
    }
}

#[cfg(test)]
mod tests {
    use super::{SnapshotError, SnapshotId, SnapshotReader, SnapshotWriter};
    use record::control::Voters;
    use types::{LeaderEpoch, Offset, Timestamp};

    #[test]
    fn snapshot_round_trips_unless_its_footer_is_missing() {
        let id = SnapshotId { end_offset: Offset(12), epoch: LeaderEpoch(3) };
        let voters = Voters { voters: vec![] };
        let mut writer = SnapshotWriter::new(id, Timestamp(8), Timestamp(9), Some(&voters));
        let frames: Vec<Vec<u8>> = (0..3_000_u32).map(|i| vec![(i % 251) as u8; 1_000]).collect();
        frames.iter().for_each(|frame| writer.append(frame));
        let bytes = writer.finish();
        let read = SnapshotReader::read(&bytes).unwrap();
        assert_eq!((read.last_contained_timestamp, read.kraft_version, read.voters), (Timestamp(8), 1, Some(voters)));
        assert_eq!(read.frames, frames);
        let footer = bytes.len() - 73;
        assert!(matches!(
            SnapshotReader::read(&bytes[..footer]),
            Err(SnapshotError::MissingFooter | SnapshotError::Batch(_))
        ));
    }

    #[test]
    fn snapshot_file_names_match_kafka() {
        let id = SnapshotId { end_offset: Offset(12), epoch: LeaderEpoch(3) };
        assert_eq!(id.file_name(), "00000000000000000012-0000000003.checkpoint");
        assert_eq!(SnapshotId::parse(&id.file_name()), Some(id));
        assert_eq!(SnapshotId::parse("00000000000000000012-0000000003.checkpoint.deleted"), None);
        assert_eq!(SnapshotId::parse("00000000000000000012-+000000003.checkpoint"), None);
    }
}
