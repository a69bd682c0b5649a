//! A simulated file: its cached contents, its durable contents and the unsynced changes between them.

use std::ops::Range;
use types::{SeededRng, Timestamp};

/// An unsynced change to a file.
#[derive(Clone, Debug)]
enum UnsyncedFileChange {
    Write { position: usize, bytes: Vec<u8> },
    Len(usize),
}

/// A file.
#[derive(Clone, Debug, Default)]
pub(super) struct File {
    /// The bytes that a process sees: the page cache.
    pub(super) cached: Vec<u8>,
    /// The bytes that are guaranteed to survive a power loss.
    durable: Vec<u8>,
    /// Changes since the last sync, in order.
    unsynced: Vec<UnsyncedFileChange>,
    /// The modification time.
    pub(super) modified: Timestamp,
}

fn apply_change(bytes: &mut Vec<u8>, change: &UnsyncedFileChange) {
    match change {
        UnsyncedFileChange::Len(len) => bytes.resize(*len, 0),
        UnsyncedFileChange::Write {
            position,
            bytes: data,
        } => write_at(bytes, *position, data),
    }
}

/// Writes `data` at `position`, extending `bytes` with zeros if necessary.
fn write_at(bytes: &mut Vec<u8>, position: usize, data: &[u8]) {
    let end = position + data.len();
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    bytes[position..end].copy_from_slice(data);
}

fn apply_changes(bytes: &mut Vec<u8>, changes: &[UnsyncedFileChange]) {
    for change in changes {
        apply_change(bytes, change);
    }
}

impl File {
    /// Creates a fully synced file with these contents.
    pub(super) fn new_synced(bytes: Vec<u8>, modified: Timestamp) -> File {
        File {
            cached: bytes.clone(),
            durable: bytes,
            unsynced: Vec::new(),
            modified,
        }
    }

    pub(super) fn write(&mut self, position: usize, bytes: &[u8]) {
        self.apply_unsynced_change(UnsyncedFileChange::Write {
            position,
            bytes: bytes.to_vec(),
        });
    }

    pub(super) fn set_len(&mut self, len: usize) {
        self.apply_unsynced_change(UnsyncedFileChange::Len(len));
    }

    fn apply_unsynced_change(&mut self, change: UnsyncedFileChange) {
        apply_change(&mut self.cached, &change);
        self.unsynced.push(change);
    }

    pub(super) fn sync(&mut self) {
        for change in std::mem::take(&mut self.unsynced) {
            apply_change(&mut self.durable, &change);
        }
    }

    /// Simulates a failed sync on ext4. Some unsynced changes may become durable. The others stay in the page cache but
    /// are marked clean, so the next sync succeeds without writing them.
    pub(super) fn fail_sync(&mut self, rng: &mut SeededRng) {
        self.durable = self.after_power_loss(rng, 4_096);
        self.unsynced.clear();
    }

    /// Drops the cached data that is marked clean, so that bytes that a failed sync never wrote are no longer visible.
    pub(super) fn drop_cache(&mut self) {
        self.cached.clone_from(&self.durable);
        apply_changes(&mut self.cached, &self.unsynced);
    }

    /// Flips one bit in both the cached and the durable contents.
    pub(super) fn flip_bit(&mut self, position: usize, bit: u32) {
        for bytes in [&mut self.cached, &mut self.durable] {
            if let Some(byte) = bytes.get_mut(position) {
                *byte ^= 1 << (bit % 8);
            }
        }
    }

    /// Returns the file's contents after a simulated power loss. Randomly keeps none of the unsynced changes, all of
    /// them, a prefix of them, or arbitrary sectors of `sector` bytes. The file may also grow to include bytes that
    /// were never written, which read as zeros.
    pub(super) fn after_power_loss(&self, rng: &mut SeededRng, sector: usize) -> Vec<u8> {
        let mut bytes = self.durable.clone();
        if self.unsynced.is_empty() {
            return bytes;
        }

        match rng.below(8) {
            0 | 1 => {}
            2 => apply_changes(&mut bytes, &self.unsynced),
            3 | 4 => self.apply_random_prefix(&mut bytes, rng, sector),
            _ => self.apply_random_sectors(&mut bytes, rng, sector),
        }
        bytes
    }

    /// Applies a random number of the unsynced changes in order, and then a random part of the next write.
    fn apply_random_prefix(&self, bytes: &mut Vec<u8>, rng: &mut SeededRng, sector: usize) {
        let complete_count = rng.below(self.unsynced.len() as u64 + 1) as usize;
        apply_changes(bytes, &self.unsynced[..complete_count]);

        let Some(UnsyncedFileChange::Write {
            position,
            bytes: torn,
        }) = self.unsynced.get(complete_count)
        else {
            return;
        };

        let mut surviving_len = rng.below(torn.len() as u64 + 1) as usize;
        if rng.below(2) == 0 {
            // Sectors are written atomically, so round the surviving part of the write down to a sector boundary,
            // measured from the start of the file.
            let surviving_end = (position + surviving_len) / sector * sector;
            surviving_len = surviving_end.saturating_sub(*position);
        }
        write_at(bytes, *position, &torn[..surviving_len]);
    }

    /// Applies each unsynced truncation and each written sector with the same, randomly chosen probability. The file
    /// then gets its durable length, gets its cached length, or keeps the length that resulted.
    fn apply_random_sectors(&self, bytes: &mut Vec<u8>, rng: &mut SeededRng, sector: usize) {
        let durable_len = bytes.len();
        let survival_eighths = [1, 4, 7][rng.below(3) as usize];
        let mut survives = || rng.below(8) < survival_eighths;

        let mut cache = bytes.clone();
        for change in &self.unsynced {
            apply_change(&mut cache, change);

            match change {
                UnsyncedFileChange::Len(len) => {
                    if survives() {
                        bytes.truncate(*len);
                    }
                }
                UnsyncedFileChange::Write {
                    position,
                    bytes: data,
                } => {
                    let written = *position..position + data.len();
                    copy_surviving_sectors(bytes, &cache, written, sector, &mut survives);
                }
            }
        }

        match rng.below(3) {
            0 => bytes.resize(durable_len, 0),
            1 => bytes.resize(cache.len(), 0),
            _ => {}
        }
    }
}

/// Copies each sector that overlaps `written` from `cache` to `bytes`, if `survives` returns true for it.
fn copy_surviving_sectors(
    bytes: &mut Vec<u8>,
    cache: &[u8],
    written: Range<usize>,
    sector: usize,
    survives: &mut impl FnMut() -> bool,
) {
    let first_sector_start = written.start / sector * sector;

    for start in (first_sector_start..written.end).step_by(sector) {
        // Copy the whole sector from the page cache, because writing a sector also persists all earlier writes to it.
        let end = (start + sector).min(cache.len());
        if start < end && survives() {
            write_at(bytes, start, &cache[start..end]);
        }
    }
}
