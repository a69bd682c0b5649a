//! On-disk format of the write-ahead file: the two copies of its control record, its blocks, and the records in each
//! block.

use crate::big_endian::{u32_at, u64_at};
use crate::error::DiskError;
use record::crc32c;
use std::ops::Range;
use std::sync::Arc;
use types::{Offset, Uuid};

/// Alignment in bytes of the blocks and control records in the write-ahead file. It ensures that writing one of them
/// never rewrites a page that holds other durable data.
pub(crate) const ALIGNMENT_BYTES: u64 = 4_096;
const BLOCK_MAGIC: &[u8; 8] = b"thalwal1";
const CONTROL_MAGIC: &[u8; 8] = b"thalctl1";
/// Size of a block header: magic, generation, block number, length and CRC.
pub(crate) const HEADER_BYTES: usize = 32;
/// Size in bytes of the write-ahead file's control record, which consists of a magic number, a sequence number, the
/// oldest generation of blocks to replay, the region size and a CRC.
const CONTROL_BYTES: usize = 36;
const CRC_POSITION: usize = 28;

const KIND_DATA: u8 = 1;
const KIND_TRUNCATION: u8 = 2;
const KIND_PREV_BLOCK_COUNT: u8 = 3;

/// File positions of the two copies (slots) of the control record.
pub(crate) const CONTROL_SLOT_POSITIONS: [u64; 2] = [0, ALIGNMENT_BYTES];

/// Identifies a log in the write-ahead file by its directory name and topic ID. The ID is needed because a recreated
/// topic reuses the directory name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteAheadKey {
    /// The partition directory's name.
    pub dir_name: Arc<str>,
    /// The topic ID from the directory's `partition.metadata`.
    pub topic_id: Uuid,
}

impl WriteAheadKey {
    /// Returns the partition index in the directory's name, or `None` if the name does not end in one.
    #[must_use]
    pub fn partition_index(&self) -> Option<i32> {
        let (_, partition) = self.dir_name.rsplit_once('-')?;
        partition.parse().ok()
    }
}

/// The control record of the write-ahead file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WalControlRecord {
    /// Incremented on each write of the control record. If both copies of the record are valid, the one with the higher
    /// sequence is used.
    pub(crate) sequence: u64,
    /// The oldest generation of blocks that crash recovery must replay. The data of older generations is already synced
    /// in the segments.
    pub(crate) first_live_generation: u64,
    pub(crate) wal_region_bytes: u64,
}

impl WalControlRecord {
    /// Serializes the control record.
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut bytes = CONTROL_MAGIC.to_vec();
        for number in [
            self.sequence,
            self.first_live_generation,
            self.wal_region_bytes,
        ] {
            bytes.extend_from_slice(&number.to_be_bytes());
        }
        bytes.extend_from_slice(&crc32c(&bytes).to_be_bytes());
        bytes
    }

    /// Parses the two copies of the control record at the start of the file, and returns the latest valid one.
    pub(crate) fn read(file: &[u8]) -> Option<WalControlRecord> {
        CONTROL_SLOT_POSITIONS
            .into_iter()
            .filter_map(|position| Self::read_slot(file, position as usize))
            .max_by_key(|control| control.sequence)
    }

    /// Parses the copy of the control record at `position`. Returns `None` if it is missing or invalid.
    fn read_slot(file: &[u8], position: usize) -> Option<WalControlRecord> {
        let bytes = file.get(position..position + CONTROL_BYTES)?;
        let (body, crc) = bytes.split_at(CONTROL_BYTES - 4);
        if !body.starts_with(CONTROL_MAGIC) || crc32c(body).to_be_bytes() != crc {
            return None;
        }

        Some(WalControlRecord {
            sequence: u64_at(body, 8),
            first_live_generation: u64_at(body, 16),
            wal_region_bytes: u64_at(body, 24),
        })
    }
}

/// Starts an empty block, reusing `buffer`.
pub(crate) fn start_block(mut buffer: Vec<u8>) -> Vec<u8> {
    buffer.clear();
    buffer.resize(HEADER_BYTES, 0);
    buffer
}

/// Writes the header of a block whose records are complete.
pub(crate) fn seal_block(buffer: &mut [u8], generation: u64, block: u64) {
    buffer[..8].copy_from_slice(BLOCK_MAGIC);
    buffer[8..16].copy_from_slice(&generation.to_be_bytes());
    buffer[16..24].copy_from_slice(&block.to_be_bytes());

    let len = u32::try_from(buffer.len())
        .expect("a group commit should be smaller than a write-ahead area");
    buffer[24..CRC_POSITION].copy_from_slice(&len.to_be_bytes());

    let crc = checksum(buffer);
    buffer[CRC_POSITION..HEADER_BYTES].copy_from_slice(&crc.to_be_bytes());
}

/// Computes the checksum of the header, excluding its CRC field, and of the records. Combines two CRCs, because the two
/// parts are not contiguous.
fn checksum(block: &[u8]) -> u32 {
    crc32c(&block[..CRC_POSITION]).rotate_left(7) ^ crc32c(&block[HEADER_BYTES..])
}

fn put_record_header(
    buffer: &mut Vec<u8>,
    kind: u8,
    key: &WriteAheadKey,
    base: Offset,
    position: u64,
) {
    buffer.push(kind);
    buffer.extend_from_slice(&key.topic_id.0.to_be_bytes());

    let len =
        u16::try_from(key.dir_name.len()).expect("a directory name should be at most 255 bytes");
    buffer.extend_from_slice(&len.to_be_bytes());
    buffer.extend_from_slice(key.dir_name.as_bytes());

    buffer.extend_from_slice(&base.0.to_be_bytes());
    buffer.extend_from_slice(&position.to_be_bytes());
}

/// Appends a data record for `positions` of the segment with base offset `base`. `read` supplies the bytes, and works
/// like [`crate::UnsyncedWrite::read`].
pub(crate) fn put_data_record(
    buffer: &mut Vec<u8>,
    key: &WriteAheadKey,
    base: Offset,
    positions: Range<u64>,
    read: impl FnOnce(&mut [u8]) -> Result<Option<usize>, DiskError>,
) -> Result<(), DiskError> {
    let record_start = buffer.len();
    put_record_header(buffer, KIND_DATA, key, base, positions.start);

    let len_start = buffer.len();
    let data_start = len_start + size_of::<u32>();
    let len =
        u32::try_from(positions.end - positions.start).expect("a write should fit in a region");
    buffer.resize(data_start + len as usize, 0);

    let Some(read_len) = read(&mut buffer[data_start..])? else {
        // The segment was deleted with its topic, so there is nothing to restore.
        buffer.truncate(record_start);
        return Ok(());
    };

    // The read returns fewer bytes if the log was truncated after the pending sync was created. This is safe, because
    // the truncation is also recorded in the write-ahead file.
    buffer.truncate(data_start + read_len);
    let read_len = u32::try_from(read_len).expect("a read should not exceed its buffer");
    buffer[len_start..data_start].copy_from_slice(&read_len.to_be_bytes());
    Ok(())
}

/// Appends a data record with `bytes`, which are at `position` in the segment with base offset `base`.
pub(crate) fn put_batches(
    buffer: &mut Vec<u8>,
    key: &WriteAheadKey,
    base: Offset,
    position: u64,
    bytes: &[u8],
) {
    let len = u32::try_from(bytes.len()).expect("a write should fit in a region");

    put_record_header(buffer, KIND_DATA, key, base, position);
    buffer.extend_from_slice(&len.to_be_bytes());
    buffer.extend_from_slice(bytes);
}

/// Appends a truncation record.
pub(crate) fn put_truncation(
    buffer: &mut Vec<u8>,
    key: &WriteAheadKey,
    base: Offset,
    position: u64,
) {
    put_record_header(buffer, KIND_TRUNCATION, key, base, position);
    buffer.extend_from_slice(&0_u32.to_be_bytes());
}

/// Appends a record that holds the number of blocks in the previous generation (the blocks written to the file's other
/// region). All those blocks were durable before the current generation started.
pub(crate) fn put_prev_block_count(buffer: &mut Vec<u8>, blocks: u64) {
    let empty_key = WriteAheadKey {
        dir_name: "".into(),
        topic_id: Uuid(0),
    };
    put_record_header(
        buffer,
        KIND_PREV_BLOCK_COUNT,
        &empty_key,
        Offset::ZERO,
        blocks,
    );
    buffer.extend_from_slice(&0_u32.to_be_bytes());
}

/// The header of a block. Its fields are not verified until [`BlockHeader::is_intact`] has returned true.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlockHeader {
    pub(crate) generation: u64,
    /// The number of the block in its region, starting at 0.
    pub(crate) number: u64,
    /// The size of the block in bytes, including the header and excluding the padding.
    pub(crate) len: u64,
    crc: u32,
}

impl BlockHeader {
    /// Parses the header at the start of `bytes`. Returns `None` if there is none.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let header = bytes.get(..HEADER_BYTES)?;
        if !header.starts_with(BLOCK_MAGIC) {
            return None;
        }

        Some(Self {
            generation: u64_at(header, 8),
            number: u64_at(header, 16),
            len: u32_at(header, 24).into(),
            crc: u32_at(header, CRC_POSITION),
        })
    }

    /// Returns whether `block`, which starts with this header, has the length that the header states.
    pub(crate) fn is_complete(&self, block: &[u8]) -> bool {
        block.len() >= HEADER_BYTES && block.len() as u64 == self.len
    }

    /// Returns whether `block`, which starts with this header, is complete and has a valid checksum.
    pub(crate) fn is_intact(&self, block: &[u8]) -> bool {
        self.is_complete(block) && checksum(block) == self.crc
    }
}

/// The operation of a record in a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordOperation<'a> {
    /// Segment data to write at the record's position.
    Bytes(&'a [u8]),
    /// A truncation. Replay discards the data that earlier records wrote at or after this record's position.
    Truncation,
    /// Stores the number of blocks in the previous generation, in the record's `position` field. Every generation
    /// except the first starts with this record.
    PrevBlockCount,
}

/// A record with the log, segment and position that it applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub(crate) topic_id: Uuid,
    pub(crate) dir_name: &'a str,
    pub(crate) base: Offset,
    pub(crate) position: u64,
    pub(crate) change: RecordOperation<'a>,
}

/// Parses the records of a block. Returns `None` for malformed bytes, which an intact block never contains.
pub(crate) fn parse_records(mut bytes: &[u8]) -> Option<Vec<Record<'_>>> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        records.push(take_record(&mut bytes)?);
    }
    Some(records)
}

/// Parses the record at the start of `bytes`, and advances `bytes` past it.
fn take_record<'a>(bytes: &mut &'a [u8]) -> Option<Record<'a>> {
    let [kind] = take_array(bytes)?;
    let topic_id = Uuid(u128::from_be_bytes(take_array(bytes)?));

    let name_len = u16::from_be_bytes(take_array(bytes)?);
    let dir_name = std::str::from_utf8(bytes.split_off(..usize::from(name_len))?).ok()?;

    let base = Offset(i64::from_be_bytes(take_array(bytes)?));
    let position = u64::from_be_bytes(take_array(bytes)?);

    let data_len = u32::from_be_bytes(take_array(bytes)?);
    let data = bytes.split_off(..data_len as usize)?;

    let change = match kind {
        KIND_DATA => RecordOperation::Bytes(data),
        KIND_TRUNCATION => RecordOperation::Truncation,
        KIND_PREV_BLOCK_COUNT => RecordOperation::PrevBlockCount,
        _ => return None,
    };

    Some(Record {
        topic_id,
        dir_name,
        base,
        position,
        change,
    })
}

/// Returns the first `N` bytes, and advances `bytes` past them.
fn take_array<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}
