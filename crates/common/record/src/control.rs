//! Control records, which are the contents of control batches. A control record's key holds a version and a type, and
//! its value is a versioned message.
//!
//! They are defined here rather than in the protocol crate for two reasons: log formats must be supported for longer
//! than wire protocol versions, and the Raft code reads them without depending on the wire protocol.

use crate::batch::BatchView;
use crate::batch::records::RecordView;
use crate::builder::{BatchBuilder, BatchOptions, NewRecord};
use types::{LeaderEpoch, NodeId, Offset, ProducerEpoch, ProducerId, Timestamp, Uuid};

/// The maximum decompressed size of a transaction marker's batch.
const MAX_MARKER_BATCH_BYTES: usize = 1 << 20;

/// The type of a control record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(i16)]
pub enum ControlType {
    /// A transaction's abort marker.
    Abort = 0,
    /// A transaction's commit marker.
    Commit = 1,
    /// The first record of a leader's epoch in the metadata log (KIP-595).
    LeaderChange = 2,
    /// The first record of a snapshot (KIP-630).
    SnapshotHeader = 3,
    /// The last record of a snapshot (KIP-630).
    SnapshotFooter = 4,
    /// The `kraft.version` level (KIP-853).
    KRaftVersion = 5,
    /// The voters of the metadata quorum (KIP-853).
    KRaftVoters = 6,
}

impl ControlType {
    /// Parses the type from a control record key. Returns `None` if the key is too short or the type is unknown.
    #[must_use]
    pub fn from_key(key: &[u8]) -> Option<ControlType> {
        let id = i16::from_be_bytes(key.get(2..4)?.try_into().ok()?);
        Some(match id {
            0 => ControlType::Abort,
            1 => ControlType::Commit,
            2 => ControlType::LeaderChange,
            3 => ControlType::SnapshotHeader,
            4 => ControlType::SnapshotFooter,
            5 => ControlType::KRaftVersion,
            6 => ControlType::KRaftVoters,
            _ => return None,
        })
    }

    /// Returns the record key for this type.
    #[must_use]
    pub fn key(self) -> [u8; 4] {
        let id = (self as i16).to_be_bytes();
        [0, 0, id[0], id[1]]
    }
}

/// The error for a control record whose value is truncated, is too long, or has an unknown version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the value of a {0:?} control record is malformed")]
pub struct MalformedControlRecord(pub ControlType);

/// A control record's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlRecord {
    /// A transaction was aborted.
    Abort(EndTxnMarker),
    /// A transaction was committed.
    Commit(EndTxnMarker),
    /// A new leader epoch starts.
    LeaderChange(LeaderChange),
    /// The start of a snapshot.
    SnapshotHeader(SnapshotHeader),
    /// The end of a snapshot.
    SnapshotFooter(SnapshotFooter),
    /// The `kraft.version` level changes.
    KRaftVersion(KRaftVersion),
    /// The voter set changes.
    KRaftVoters(Voters),
}

impl ControlRecord {
    /// Returns the record's type.
    #[must_use]
    pub fn control_type(&self) -> ControlType {
        match self {
            ControlRecord::Abort(_) => ControlType::Abort,
            ControlRecord::Commit(_) => ControlType::Commit,
            ControlRecord::LeaderChange(_) => ControlType::LeaderChange,
            ControlRecord::SnapshotHeader(_) => ControlType::SnapshotHeader,
            ControlRecord::SnapshotFooter(_) => ControlType::SnapshotFooter,
            ControlRecord::KRaftVersion(_) => ControlType::KRaftVersion,
            ControlRecord::KRaftVoters(_) => ControlType::KRaftVoters,
        }
    }

    /// Encodes the record's value.
    #[must_use]
    pub fn encode_value(&self) -> Vec<u8> {
        match self {
            ControlRecord::Abort(marker) | ControlRecord::Commit(marker) => marker.encode(),
            ControlRecord::LeaderChange(change) => change.encode(),
            ControlRecord::SnapshotHeader(header) => header.encode(),
            ControlRecord::SnapshotFooter(footer) => footer.encode(),
            ControlRecord::KRaftVersion(version) => version.encode(),
            ControlRecord::KRaftVoters(voters) => voters.encode(),
        }
    }

    /// Decodes a record of a control batch. Returns `None` for an unknown type, which readers should skip.
    ///
    /// # Errors
    ///
    /// Fails if the value is malformed.
    pub fn decode(
        record: &RecordView<'_>,
    ) -> Result<Option<ControlRecord>, MalformedControlRecord> {
        let Some(kind) = record.key.and_then(ControlType::from_key) else {
            return Ok(None);
        };
        let malformed = MalformedControlRecord(kind);
        let value = record.value.ok_or(malformed)?;

        let decoded = match kind {
            ControlType::Abort => {
                ControlRecord::Abort(EndTxnMarker::decode(value).ok_or(malformed)?)
            }
            ControlType::Commit => {
                ControlRecord::Commit(EndTxnMarker::decode(value).ok_or(malformed)?)
            }
            ControlType::LeaderChange => ControlRecord::LeaderChange(LeaderChange::decode(value)?),
            ControlType::SnapshotHeader => {
                ControlRecord::SnapshotHeader(SnapshotHeader::decode(value)?)
            }
            ControlType::SnapshotFooter => ControlRecord::SnapshotFooter(SnapshotFooter),
            ControlType::KRaftVersion => ControlRecord::KRaftVersion(KRaftVersion::decode(value)?),
            ControlType::KRaftVoters => ControlRecord::KRaftVoters(Voters::decode(value)?),
        };

        Ok(Some(decoded))
    }
}

/// Builds a control batch for the metadata log or a snapshot. Kafka writes related records in one batch. For example, a
/// leader's first batch in a dynamic quorum holds the leader change, `kraft.version` and the voters.
///
/// # Panics
///
/// Panics if `records` is empty.
#[must_use]
pub fn build_metadata_control_batch(
    base_offset: Offset,
    leader_epoch: LeaderEpoch,
    now: Timestamp,
    records: &[ControlRecord],
) -> Vec<u8> {
    let options = BatchOptions {
        base_offset,
        leader_epoch,
        control: true,
        ..BatchOptions::default()
    };
    build_control_batch(options, now, records)
}

/// Builds the marker batch that ends a transaction in a partition. `record` is [`ControlRecord::Abort`] or
/// [`ControlRecord::Commit`].
#[must_use]
pub fn end_txn_batch(
    producer_id: ProducerId,
    producer_epoch: ProducerEpoch,
    now: Timestamp,
    record: &ControlRecord,
) -> Vec<u8> {
    let options = BatchOptions {
        producer_id,
        producer_epoch,
        transactional: true,
        control: true,
        ..BatchOptions::default()
    };
    build_control_batch(options, now, std::slice::from_ref(record))
}

fn build_control_batch(
    options: BatchOptions,
    timestamp: Timestamp,
    records: &[ControlRecord],
) -> Vec<u8> {
    let mut builder = BatchBuilder::new(options);
    for record in records {
        let key = record.control_type().key();
        let value = record.encode_value();
        builder.append(&NewRecord {
            timestamp,
            key: Some(&key),
            value: Some(&value),
            headers: &[],
        });
    }

    builder.build()
}

/// The value of a transaction marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndTxnMarker {
    /// Epoch of the transaction coordinator that wrote the marker.
    pub coordinator_epoch: i32,
}

impl EndTxnMarker {
    /// Encodes the marker as version 0 (not flexible).
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        let mut out = vec![0, 0];
        out.extend_from_slice(&self.coordinator_epoch.to_be_bytes());
        out
    }

    /// Reads a marker of version 0 or newer.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<EndTxnMarker> {
        let epoch = bytes.get(2..6)?.try_into().ok()?;
        Some(EndTxnMarker {
            coordinator_epoch: i32::from_be_bytes(epoch),
        })
    }
}

/// A voter in a [`LeaderChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderVoter {
    /// The voter's node ID.
    pub node: NodeId,
    /// The voter's directory ID. Present since version 1.
    pub directory_id: Uuid,
}

/// The value of a leader change record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderChange {
    /// The record version: 0, or 1 if it includes directory IDs. Use 0 for any log that Kafka must be able to read,
    /// because Kafka 4.4 reads and writes only version 0, even with `kraft.version` 1.
    pub version: i16,
    /// The new leader.
    pub leader: NodeId,
    /// All voters.
    pub voters: Vec<LeaderVoter>,
    /// The voters that granted their vote to the leader.
    pub granting: Vec<LeaderVoter>,
}

impl LeaderChange {
    /// Encodes the value.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = FlexibleEncoder::default();
        out.i16(self.version);
        out.i32(self.leader.0);

        for list in [&self.voters, &self.granting] {
            out.put_compact_len(list.len());
            for voter in list {
                out.i32(voter.node.0);
                if self.version >= 1 {
                    out.uuid(voter.directory_id);
                }
                out.write_empty_tags();
            }
        }

        out.write_empty_tags();
        out.0
    }

    /// Decodes a value of version 0 or 1.
    ///
    /// # Errors
    ///
    /// Fails if the value is malformed.
    pub fn decode(bytes: &[u8]) -> Result<LeaderChange, MalformedControlRecord> {
        Self::read(&mut FlexibleDecoder(bytes))
            .ok_or(MalformedControlRecord(ControlType::LeaderChange))
    }

    fn read(decoder: &mut FlexibleDecoder<'_>) -> Option<LeaderChange> {
        let version = decoder.i16()?;
        if !(0..=1).contains(&version) {
            return None;
        }

        Some(LeaderChange {
            version,
            leader: NodeId(decoder.i32()?),
            voters: Self::read_voters(decoder, version)?,
            granting: Self::read_voters(decoder, version)?,
        })
    }

    fn read_voters(decoder: &mut FlexibleDecoder<'_>, version: i16) -> Option<Vec<LeaderVoter>> {
        let count = decoder.read_compact_len()?;

        let mut voters = Vec::new();
        for _ in 0..count {
            let node = NodeId(decoder.i32()?);
            let directory_id = if version >= 1 {
                decoder.uuid()?
            } else {
                Uuid::ZERO
            };
            decoder.skip_tagged_fields()?;
            voters.push(LeaderVoter { node, directory_id });
        }

        Some(voters)
    }
}

/// The value of a snapshot's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotHeader {
    /// Append time of the last record that the snapshot contains.
    pub last_contained_log_timestamp: Timestamp,
}

impl SnapshotHeader {
    /// Encodes the value as version 0.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        let mut out = FlexibleEncoder::default();
        out.i16(0);
        out.i64(self.last_contained_log_timestamp.0);
        out.write_empty_tags();
        out.0
    }

    /// Decodes a snapshot header value.
    ///
    /// # Errors
    ///
    /// Fails if the value is malformed.
    pub fn decode(bytes: &[u8]) -> Result<SnapshotHeader, MalformedControlRecord> {
        let malformed = MalformedControlRecord(ControlType::SnapshotHeader);
        let mut decoder = FlexibleDecoder(bytes);
        let _version = decoder.i16().ok_or(malformed)?;
        let timestamp = decoder.i64().ok_or(malformed)?;

        Ok(SnapshotHeader {
            last_contained_log_timestamp: Timestamp(timestamp),
        })
    }
}

/// The value of a snapshot's footer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotFooter;

impl SnapshotFooter {
    /// Encodes the value as version 0.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        vec![0, 0, 0]
    }
}

/// The value of a `kraft.version` record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KRaftVersion {
    /// The `kraft.version` level: 1 for a dynamic quorum (KIP-853).
    pub level: i16,
}

impl KRaftVersion {
    /// Encodes the value as version 0.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        let mut out = FlexibleEncoder::default();
        out.i16(0);
        out.i16(self.level);
        out.write_empty_tags();
        out.0
    }

    /// Decodes a `kraft.version` value.
    ///
    /// # Errors
    ///
    /// Fails if the value is malformed.
    pub fn decode(bytes: &[u8]) -> Result<KRaftVersion, MalformedControlRecord> {
        let malformed = MalformedControlRecord(ControlType::KRaftVersion);
        let mut decoder = FlexibleDecoder(bytes);
        let _version = decoder.i16().ok_or(malformed)?;
        let level = decoder.i16().ok_or(malformed)?;

        Ok(KRaftVersion { level })
    }
}

/// A listener endpoint of a voter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterEndpoint {
    /// The listener's name.
    pub name: String,
    /// Host name or address.
    pub host: String,
    /// Port.
    pub port: u16,
}

/// A voter of the quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    /// The voter's node ID.
    pub node: NodeId,
    /// ID of the voter's metadata directory. Together with the node ID, it identifies the voter (KIP-853).
    pub directory_id: Uuid,
    /// The voter's listener endpoints.
    pub endpoints: Vec<VoterEndpoint>,
    /// Lowest `kraft.version` that the voter supports.
    pub min_kraft_version: i16,
    /// Highest `kraft.version` that the voter supports.
    pub max_kraft_version: i16,
}

/// The value of a voters record, which replaces the voter set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voters {
    /// All voters.
    pub voters: Vec<Voter>,
}

impl Voters {
    /// Encodes the value as version 0.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = FlexibleEncoder::default();
        out.i16(0);
        out.put_compact_len(self.voters.len());

        for voter in &self.voters {
            out.i32(voter.node.0);
            out.uuid(voter.directory_id);

            out.put_compact_len(voter.endpoints.len());
            for endpoint in &voter.endpoints {
                out.string(&endpoint.name);
                out.string(&endpoint.host);
                out.i16(endpoint.port as i16);
                out.write_empty_tags();
            }

            // The supported versions are a nested struct, which has its own tagged fields.
            out.i16(voter.min_kraft_version);
            out.i16(voter.max_kraft_version);
            out.write_empty_tags();

            out.write_empty_tags();
        }

        out.write_empty_tags();
        out.0
    }

    /// Decodes a voters value.
    ///
    /// # Errors
    ///
    /// Fails if the value is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Voters, MalformedControlRecord> {
        Self::read(&mut FlexibleDecoder(bytes))
            .ok_or(MalformedControlRecord(ControlType::KRaftVoters))
    }

    fn read(decoder: &mut FlexibleDecoder<'_>) -> Option<Voters> {
        let _version = decoder.i16()?;
        let count = decoder.read_compact_len()?;

        let mut voters = Vec::new();
        for _ in 0..count {
            voters.push(Self::read_voter(decoder)?);
        }

        Some(Voters { voters })
    }

    fn read_voter(decoder: &mut FlexibleDecoder<'_>) -> Option<Voter> {
        let node = NodeId(decoder.i32()?);
        let directory_id = decoder.uuid()?;

        let mut endpoints = Vec::new();
        for _ in 0..decoder.read_compact_len()? {
            endpoints.push(VoterEndpoint {
                name: decoder.string()?,
                host: decoder.string()?,
                port: decoder.i16()? as u16,
            });
            decoder.skip_tagged_fields()?;
        }

        // The supported versions are a nested struct, which has its own tagged fields.
        let min_kraft_version = decoder.i16()?;
        let max_kraft_version = decoder.i16()?;
        decoder.skip_tagged_fields()?;

        decoder.skip_tagged_fields()?;
        Some(Voter {
            node,
            directory_id,
            endpoints,
            min_kraft_version,
            max_kraft_version,
        })
    }
}

/// Encodes the few field types that control records use, in Kafka's flexible-version format (KIP-482).
#[derive(Default)]
struct FlexibleEncoder(Vec<u8>);

impl FlexibleEncoder {
    fn i16(&mut self, value: i16) {
        self.0.extend_from_slice(&value.to_be_bytes());
    }
    fn i32(&mut self, value: i32) {
        self.0.extend_from_slice(&value.to_be_bytes());
    }
    fn i64(&mut self, value: i64) {
        self.0.extend_from_slice(&value.to_be_bytes());
    }
    fn uuid(&mut self, value: Uuid) {
        self.0.extend_from_slice(&value.to_bytes());
    }
    fn put_compact_len(&mut self, len: usize) {
        let mut rest = len + 1;
        while rest >= 0x80 {
            self.0.push((rest as u8) | 0x80);
            rest >>= 7;
        }
        self.0.push(rest as u8);
    }
    fn string(&mut self, text: &str) {
        self.put_compact_len(text.len());
        self.0.extend_from_slice(text.as_bytes());
    }
    fn write_empty_tags(&mut self) {
        self.0.push(0);
    }
}

struct FlexibleDecoder<'a>(&'a [u8]);

impl<'a> FlexibleDecoder<'a> {
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (head, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(head)
    }
    fn i16(&mut self) -> Option<i16> {
        Some(i16::from_be_bytes(self.take(2)?.try_into().ok()?))
    }
    fn i32(&mut self) -> Option<i32> {
        Some(i32::from_be_bytes(self.take(4)?.try_into().ok()?))
    }
    fn i64(&mut self) -> Option<i64> {
        Some(i64::from_be_bytes(self.take(8)?.try_into().ok()?))
    }
    fn uuid(&mut self) -> Option<Uuid> {
        Some(Uuid::from_bytes(self.take(16)?.try_into().ok()?))
    }
    fn uvarint(&mut self) -> Option<usize> {
        let mut value = 0_usize;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.take(1)?[0];
            value |= usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }
    /// Reads the length of a compact array. Each element takes at least one byte, so a length greater than the number
    /// of remaining bytes is invalid.
    fn read_compact_len(&mut self) -> Option<usize> {
        self.uvarint()?
            .checked_sub(1)
            .filter(|&count| count <= self.0.len())
    }
    fn string(&mut self) -> Option<String> {
        let len = self.read_compact_len()?;
        String::from_utf8(self.take(len)?.to_vec()).ok()
    }
    fn skip_tagged_fields(&mut self) -> Option<()> {
        for _ in 0..self.uvarint()? {
            let _tag = self.uvarint()?;
            let size = self.uvarint()?;
            self.take(size)?;
        }
        Some(())
    }
}

impl BatchView<'_> {
    /// Returns the coordinator epoch of a transaction marker, and whether it commits. Returns `None` for any other
    /// batch, including a marker that compaction has emptied.
    #[must_use]
    pub fn transaction_marker(&self) -> Option<(i32, bool)> {
        if !self.header.is_control() {
            return None;
        }

        let mut scratch = Vec::new();
        let mut records = self.records(&mut scratch, MAX_MARKER_BATCH_BYTES).ok()?;
        let record = records.next()?.ok()?;
        let commits = match ControlType::from_key(record.key?)? {
            ControlType::Commit => true,
            ControlType::Abort => false,
            _ => return None,
        };

        let marker = EndTxnMarker::decode(record.value?)?;
        Some((marker.coordinator_epoch, commits))
    }
}

#[cfg(test)]
mod tests;
