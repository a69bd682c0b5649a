//! Finds the live blocks of the write-ahead file (those that must be replayed) in write order, and distinguishes the
//! effects of a power loss from corruption.
//!
//! A power loss can leave one of two things partially written: one copy of the control record, or the last block, which
//! was not acknowledged yet. Corruption of the last block cannot be distinguished from a partial write. Anything else
//! is corruption:
//!
//! - An intact block after a damaged one, since a block is written only after all earlier blocks are durable.
//! - A generation (the blocks of one region) with fewer blocks than the next generation recorded for it.
//! - Blocks in a file that has no valid copy of the control record.

use super::block::{self, RecordOperation, WalControlRecord};
use super::{ALIGNMENT_BYTES, FIRST_WAL_REGION_POSITION};
use crate::error::LogError;
use std::path::Path;

/// Maximum region size. A larger value in the control record indicates corruption.
const MAX_WAL_REGION_BYTES: u64 = 1 << 30;
/// Maximum number of blocks with an invalid checksum that are examined in one region. A power loss leaves at most one.
/// The limit bounds recovery time, because verifying each checksum can require reading the rest of the region.
const MAX_TORN_BLOCKS: usize = 16;

/// The blocks in one region of the write-ahead file that must be replayed.
pub(super) struct LiveBlocks<'a> {
    generation: u64,
    /// Each block's position in the file, and its records.
    pub(super) blocks: Vec<(usize, &'a [u8])>,
    /// Position where the next block would start.
    end: usize,
}

impl LiveBlocks<'_> {
    /// Returns how many blocks had been written to the file's other region, as recorded in the first block of this
    /// region.
    fn prev_block_count(&self) -> Option<u64> {
        let (_, first) = self.blocks.first()?;
        let first = block::parse_records(first)?.into_iter().next()?;
        (first.change == RecordOperation::PrevBlockCount).then_some(first.position)
    }
}

/// Returns the blocks that must be replayed from the file contents `bytes`, older generation first. If `verify` is
/// false, checksums are ignored; only tests do this, to prove that they detect corruption.
pub(super) fn find_live_blocks<'a>(
    file: &Path,
    bytes: &'a [u8],
    verify: bool,
) -> Result<Vec<LiveBlocks<'a>>, LogError> {
    let Some(control) = WalControlRecord::read(bytes) else {
        // The control record is made durable before any block is written, so block data without a valid control record
        // indicates corruption.
        let has_blocks = bytes
            .iter()
            .skip(FIRST_WAL_REGION_POSITION as usize)
            .any(|byte| *byte != 0);
        let reason = "blocks were written, but both control slots that identify the valid blocks are corrupt";
        return if has_blocks {
            Err(corruption_error(file, 0, reason))
        } else {
            Ok(Vec::new())
        };
    };
    let area_len =
        usize::try_from(control.wal_region_bytes.min(MAX_WAL_REGION_BYTES)).unwrap_or(usize::MAX);
    let mut runs = Vec::new();
    for area_at in [
        FIRST_WAL_REGION_POSITION as usize,
        FIRST_WAL_REGION_POSITION as usize + area_len,
    ] {
        let area = bytes
            .get(area_at..bytes.len().min(area_at + area_len))
            .unwrap_or_default();
        let run = scan_region_for_live_blocks(area, area_at, control.first_live_generation, verify);
        if verify {
            check_no_later_block(file, area, area_at, &run, control.first_live_generation)?;
        }
        runs.push(run);
    }
    if verify {
        check_prev_generation_complete(file, &runs[0], &runs[1], control.first_live_generation)?;
        check_prev_generation_complete(file, &runs[1], &runs[0], control.first_live_generation)?;
    }
    runs.sort_by_key(|run| run.generation);
    Ok(runs)
}

/// Returns the consecutive intact blocks at the start of a region.
fn scan_region_for_live_blocks(
    area: &[u8],
    area_at: usize,
    live_from: u64,
    verify: bool,
) -> LiveBlocks<'_> {
    let generation = block::peek_header(area).map_or(0, |(generation, _)| generation);
    let mut run = LiveBlocks {
        generation,
        blocks: Vec::new(),
        end: area_at,
    };
    if generation < live_from {
        return run;
    }
    while let Some((body, len)) = area
        .get(run.end - area_at..)
        .and_then(|rest| block::parse_block(rest, generation, run.blocks.len() as u64, verify))
    {
        run.blocks.push((run.end, body));
        run.end += len;
    }
    run
}

/// Checks that no intact block follows the first invalid block of a region. A block is written only after all earlier
/// blocks are durable, so a later intact block proves that the invalid one was corrupted rather than partially written.
fn check_no_later_block(
    file: &Path,
    area: &[u8],
    area_at: usize,
    run: &LiveBlocks<'_>,
    live_from: u64,
) -> Result<(), LogError> {
    let mut torn = 0;
    for at in (run.end - area_at..area.len()).step_by(ALIGNMENT_BYTES as usize) {
        let rest = &area[at..];
        let Some((generation, number)) =
            block::peek_header(rest).filter(|(generation, _)| *generation >= live_from)
        else {
            continue;
        };
        torn += 1;
        if block::parse_block(rest, generation, number, true).is_some() {
            let (count, later) = (run.blocks.len(), area_at + at);
            let reason =
                format!("block {count} is corrupt, but a later block at byte {later} is intact");
            return Err(corruption_error(file, run.end, &reason));
        }
        if torn > MAX_TORN_BLOCKS {
            return Err(corruption_error(
                file,
                run.end,
                "too many blocks are invalid for a power loss to be the cause",
            ));
        }
    }
    Ok(())
}

/// Checks that no blocks are missing from `before`, the older of the two generations of blocks in the file. The newer
/// generation records how many there should be. All of them were durable when the newer generation started, so a
/// missing block indicates corruption.
fn check_prev_generation_complete(
    file: &Path,
    run: &LiveBlocks<'_>,
    before: &LiveBlocks<'_>,
    live_from: u64,
) -> Result<(), LogError> {
    let Some(expected) = run
        .prev_block_count()
        .filter(|_| run.generation > live_from)
    else {
        return Ok(());
    };
    let found = if before.generation == run.generation - 1 {
        before.blocks.len() as u64
    } else {
        0
    };
    if found == expected {
        return Ok(());
    }
    let reason = format!(
        "found {found} intact blocks, but later blocks indicate that {expected} were written"
    );
    Err(corruption_error(file, before.end, &reason))
}

pub(super) fn corruption_error(file: &Path, at: usize, reason: &str) -> LogError {
    let reason = format!(
        "{reason}: restore the file from a backup. Moving it away instead loses the acknowledged records that are not \
         yet in the segments, unless other replicas have them"
    );
    LogError::Corrupt {
        path: file.to_owned(),
        position: at as u64,
        reason,
    }
}
