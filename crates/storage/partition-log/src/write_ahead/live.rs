//! Finds the live blocks of the write-ahead file in write order, and distinguishes the effects of a power loss from
//! corruption.
//!
//! A power loss can tear one of the two control slots, or the block that was being written, which is the last block and
//! was not acknowledged yet. Corruption of that last block cannot be distinguished from a torn write. Anything else is
//! corruption:
//!
//! - An intact block after one that is not intact, since it could not have been written yet.
//! - A generation with fewer blocks than the next generation records.
//! - Blocks without a valid control slot.

use super::block::{self, Change, WalControlRecord};
use super::{ALIGN, AREAS_AT};
use crate::error::LogError;
use std::path::Path;

/// Maximum area size. A larger value in the control record indicates corruption.
const AREA_BYTES_MAX: u64 = 1 << 30;
/// Maximum number of torn live blocks examined in an area; a power loss leaves at most one. Limited because each
/// checksum can require a pass over the rest of the area.
const TORN_MAX: usize = 16;

/// The live blocks of an area.
pub(super) struct Run<'a> {
    generation: u64,
    /// Each block's position in the file, and its records.
    pub(super) blocks: Vec<(usize, &'a [u8])>,
    /// Position where the next block would start.
    end: usize,
}

impl Run<'_> {
    /// Returns the previous generation's block count, as recorded in the first block.
    fn follows(&self) -> Option<u64> {
        let (_, first) = self.blocks.first()?;
        let first = block::records(first)?.into_iter().next()?;
        (first.change == Change::Follows).then_some(first.position)
    }
}

/// Returns the live blocks in the file contents `bytes`, older generation first. If `verify` is false, checksums are
/// ignored, which is used only as a negative control.
pub(super) fn runs<'a>(file: &Path, bytes: &'a [u8], verify: bool) -> Result<Vec<Run<'a>>, LogError> {
    let Some(control) = WalControlRecord::read(bytes) else {
        // The control record is durable before the first byte of any block is written.
        let has_blocks = bytes.iter().skip(AREAS_AT as usize).any(|byte| *byte != 0);
        let what = "blocks were written, but both control slots that identify the valid blocks are corrupt";
        return if has_blocks { Err(damaged(file, 0, what)) } else { Ok(Vec::new()) };
    };
    let area_len = usize::try_from(control.area_bytes.min(AREA_BYTES_MAX)).unwrap_or(usize::MAX);
    let mut runs = Vec::new();
    for area_at in [AREAS_AT as usize, AREAS_AT as usize + area_len] {
        let area = bytes.get(area_at..bytes.len().min(area_at + area_len)).unwrap_or_default();
        let run = run(area, area_at, control.live_from, verify);
        if verify {
            expect_nothing_behind(file, area, area_at, &run, control.live_from)?;
        }
        runs.push(run);
    }
    if verify {
        expect_all_before(file, &runs[0], &runs[1], control.live_from)?;
        expect_all_before(file, &runs[1], &runs[0], control.live_from)?;
    }
    runs.sort_by_key(|run| run.generation);
    Ok(runs)
}

/// Returns the consecutive intact blocks at the start of an area.
fn run(area: &[u8], area_at: usize, live_from: u64, verify: bool) -> Run<'_> {
    let generation = block::peek(area).map_or(0, |(generation, _)| generation);
    let mut run = Run { generation, blocks: Vec::new(), end: area_at };
    if generation < live_from {
        return run;
    }
    while let Some((body, len)) =
        area.get(run.end - area_at..).and_then(|rest| block::read(rest, generation, run.blocks.len() as u64, verify))
    {
        run.blocks.push((run.end, body));
        run.end += len;
    }
    run
}

/// Checks that no intact block follows the run. A block is written only after the earlier ones are durable, so a later
/// intact block proves that the one at the run's end is corrupt rather than torn.
fn expect_nothing_behind(
    file: &Path,
    area: &[u8],
    area_at: usize,
    run: &Run<'_>,
    live_from: u64,
) -> Result<(), LogError> {
    let mut torn = 0;
    for at in (run.end - area_at..area.len()).step_by(ALIGN as usize) {
        let rest = &area[at..];
        let Some((generation, number)) = block::peek(rest).filter(|(generation, _)| *generation >= live_from) else {
            continue;
        };
        torn += 1;
        if block::read(rest, generation, number, true).is_some() {
            let (count, later) = (run.blocks.len(), area_at + at);
            let what = format!("block {count} is corrupt, but a later block at byte {later} is intact");
            return Err(damaged(file, run.end, &what));
        }
        if torn > TORN_MAX {
            return Err(damaged(file, run.end, "more blocks are not whole than a power cut leaves"));
        }
    }
    Ok(())
}

/// Checks that the generation `before` has as many blocks as its successor recorded. They were all durable when the
/// successor started.
fn expect_all_before(file: &Path, run: &Run<'_>, before: &Run<'_>, live_from: u64) -> Result<(), LogError> {
    let Some(wanted) = run.follows().filter(|_| run.generation > live_from) else { return Ok(()) };
    let found = if before.generation == run.generation - 1 { before.blocks.len() as u64 } else { 0 };
    if found == wanted {
        return Ok(());
    }
    let what = format!("found {found} intact blocks, but later blocks indicate that {wanted} were written");
    Err(damaged(file, before.end, &what))
}

pub(super) fn damaged(file: &Path, at: usize, what: &str) -> LogError {
    let what = format!(
        "{what}: restore the file from a backup, or move it away to continue without the records that are not yet in \
         the segments"
    );
    LogError::Corrupt { path: file.to_owned(), position: at as u64, what }
}
