//! Finds the live blocks of the write-ahead file (those that must be replayed) in write order, and distinguishes the
//! effects of a power loss from corruption.
//!
//! A power loss can leave two things partially written: one copy of the control record, and the last block, which
//! was not acknowledged yet. Corruption of the last block cannot be distinguished from a partial write. Anything else
//! is corruption:
//!
//! - An intact block after a damaged one, since a block is written only after all earlier blocks are durable.
//! - A generation (the blocks of one region) with fewer blocks than the next generation recorded for it.
//! - Blocks in a file that has no valid copy of the control record.

use super::reader::WalReader;
use super::{ALIGNMENT_BYTES, FIRST_WAL_REGION_POSITION};
use crate::error::{DiskError, LogError};
use crate::wal_block::{self, BlockHeader, HEADER_BYTES, RecordOperation, WalControlRecord};
use std::ops::Range;
use std::path::Path;

/// Maximum region size. A larger value in the control record indicates corruption.
const MAX_WAL_REGION_BYTES: u64 = 1 << 30;
/// Maximum number of blocks with an invalid checksum that are examined in one region. A power loss leaves at most one.
/// The limit bounds recovery time, because verifying each checksum can require reading the rest of the region.
const MAX_TORN_BLOCKS: usize = 16;

/// The blocks of the write-ahead file that must be replayed.
#[derive(Default)]
pub(super) struct LiveBlocks {
    /// The size of each region in bytes.
    pub(super) region_bytes: u64,
    /// For each region, older generation first, the file positions of its blocks without their padding.
    pub(super) regions: [Vec<Range<u64>>; 2],
}

/// The consecutive intact blocks at the start of a region.
struct RegionScan {
    generation: u64,
    blocks: Vec<Range<u64>>,
    /// The number of blocks in the previous generation, as recorded in the first block.
    prev_block_count: Option<u64>,
    /// The file positions from where the next block would start to the end of the region.
    rest: Range<u64>,
}

/// Returns the blocks that must be replayed. If `verify` is false, checksums are ignored; only tests do this, to prove
/// that they detect corruption.
pub(super) fn find_live_blocks(
    reader: &mut WalReader,
    verify: bool,
) -> Result<LiveBlocks, LogError> {
    let Some(control) = WalControlRecord::read(reader.read(0, FIRST_WAL_REGION_POSITION)?) else {
        check_no_blocks(reader)?;
        return Ok(LiveBlocks::default());
    };

    let live_from = control.first_live_generation;
    let region_bytes = control.wal_region_bytes.min(MAX_WAL_REGION_BYTES);
    let region = |index: u64| {
        let start = FIRST_WAL_REGION_POSITION + index * region_bytes;
        start..start + region_bytes
    };

    let first = scan_region(reader, region(0), live_from, verify)?;
    let second = scan_region(reader, region(1), live_from, verify)?;

    if verify {
        check_no_later_block(reader, &first, live_from)?;
        check_no_later_block(reader, &second, live_from)?;

        // Either region can have the newer generation. At most one of these checks applies.
        check_prev_generation_complete(reader.path(), &first, &second, live_from)?;
        check_prev_generation_complete(reader.path(), &second, &first, live_from)?;
    }

    // The regions are written alternately, and replay must apply the older one first.
    let mut scans = [first, second];
    scans.sort_by_key(|scan| scan.generation);

    Ok(LiveBlocks {
        region_bytes,
        regions: scans.map(|scan| scan.blocks),
    })
}

/// Checks that a file without a valid control record has no blocks either. The control record is made durable before
/// any block is written.
fn check_no_blocks(reader: &mut WalReader) -> Result<(), LogError> {
    for start in (FIRST_WAL_REGION_POSITION..reader.file_len()).step_by(ALIGNMENT_BYTES as usize) {
        let page = reader.read(start, start + ALIGNMENT_BYTES)?;

        if page.iter().any(|byte| *byte != 0) {
            let reason = "blocks were written, but both control slots that identify the valid blocks are corrupt";
            return Err(corruption_error(reader.path(), 0, reason));
        }
    }
    Ok(())
}

/// Returns the header of the block that starts `space`, if there is one.
fn read_header(
    reader: &mut WalReader,
    space: &Range<u64>,
) -> Result<Option<BlockHeader>, DiskError> {
    let end = space.end.min(space.start + HEADER_BYTES as u64);

    Ok(BlockHeader::parse(reader.read(space.start, end)?))
}

/// Returns the block with `header` that starts `space`, or `None` if the block is not intact.
fn read_block<'r>(
    reader: &'r mut WalReader,
    space: &Range<u64>,
    header: &BlockHeader,
    verify: bool,
) -> Result<Option<&'r [u8]>, DiskError> {
    let end = space.start + header.len;
    if end > space.end {
        return Ok(None);
    }

    let block = reader.read(space.start, end)?;
    let is_accepted = if verify {
        header.is_intact(block)
    } else {
        header.is_complete(block)
    };

    Ok(is_accepted.then_some(block))
}

/// Finds the consecutive intact blocks at the start of `region`. Finds none if their generation is below `live_from`.
fn scan_region(
    reader: &mut WalReader,
    region: Range<u64>,
    live_from: u64,
    verify: bool,
) -> Result<RegionScan, DiskError> {
    let generation = read_header(reader, &region)?.map_or(0, |header| header.generation);
    let mut scan = RegionScan {
        generation,
        blocks: Vec::new(),
        prev_block_count: None,
        rest: region,
    };

    if generation < live_from {
        // The generation was retired, so its data is already synced in the segments.
        return Ok(scan);
    }

    while let Some(header) = read_header(reader, &scan.rest)? {
        // A region may be reused before it is erased, so blocks of an older generation can follow.
        let is_next = header.generation == generation && header.number == scan.blocks.len() as u64;
        if !is_next {
            break;
        }

        let Some(block) = read_block(reader, &scan.rest, &header, verify)? else {
            break;
        };

        if header.number == 0 {
            scan.prev_block_count = parse_prev_block_count(block);
        }

        let start = scan.rest.start;
        scan.blocks.push(start..start + header.len);
        scan.rest.start += header.len.next_multiple_of(ALIGNMENT_BYTES);
    }

    Ok(scan)
}

/// Returns the number of blocks in the previous generation, if `block` records it.
fn parse_prev_block_count(block: &[u8]) -> Option<u64> {
    let records = wal_block::parse_records(&block[HEADER_BYTES..])?;
    let first = records.first()?;

    (first.change == RecordOperation::PrevBlockCount).then_some(first.position)
}

/// Checks that no intact block follows the first invalid block of a region. A block is written only after all earlier
/// blocks are durable, so a later intact block proves that the invalid one was corrupted rather than partially written.
fn check_no_later_block(
    reader: &mut WalReader,
    scan: &RegionScan,
    live_from: u64,
) -> Result<(), LogError> {
    let end = scan.rest.end.min(reader.file_len());
    let mut torn_count = 0;

    for start in (scan.rest.start..end).step_by(ALIGNMENT_BYTES as usize) {
        let space = start..end;
        let header = match read_header(reader, &space)? {
            Some(header) if header.generation >= live_from => header,
            _ => continue,
        };

        if read_block(reader, &space, &header, true)?.is_some() {
            let number = scan.blocks.len();
            let reason =
                format!("block {number} is corrupt, but a later block at byte {start} is intact");
            return Err(corruption_error(reader.path(), scan.rest.start, &reason));
        }

        torn_count += 1;
        if torn_count > MAX_TORN_BLOCKS {
            let reason = "too many blocks are invalid for a power loss to be the cause";
            return Err(corruption_error(reader.path(), scan.rest.start, reason));
        }
    }
    Ok(())
}

/// Checks that no blocks are missing from `other`, if it is the older of the two generations of blocks in the file.
/// The newer generation records how many there should be. All of them were durable when the newer generation started,
/// so a missing block indicates corruption.
fn check_prev_generation_complete(
    file: &Path,
    scan: &RegionScan,
    other: &RegionScan,
    live_from: u64,
) -> Result<(), LogError> {
    let is_prev_generation_live = scan.generation > live_from;
    if !is_prev_generation_live {
        return Ok(());
    }
    let Some(expected) = scan.prev_block_count else {
        return Ok(());
    };

    let intact = if other.generation == scan.generation - 1 {
        other.blocks.len() as u64
    } else {
        0
    };
    if intact == expected {
        return Ok(());
    }

    let reason = format!(
        "found {intact} intact blocks, but later blocks indicate that {expected} were written"
    );
    Err(corruption_error(file, other.rest.start, &reason))
}

pub(super) fn corruption_error(file: &Path, position: u64, reason: &str) -> LogError {
    let reason = format!(
        "{reason}: restore the file from a backup. Moving it away instead loses the acknowledged records that are not \
         yet in the segments, unless other replicas have them"
    );

    LogError::Corrupt {
        path: file.to_owned(),
        position,
        reason,
    }
}
