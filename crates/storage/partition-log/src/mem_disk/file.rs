//! A simulated file: its cached contents, its durable contents and the unsynced changes between them.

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
            bytes: new,
        } => {
            if bytes.len() < position + new.len() {
                bytes.resize(position + new.len(), 0);
            }
            bytes[*position..position + new.len()].copy_from_slice(new);
        }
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
        self.unsynced
            .iter()
            .for_each(|change| apply_change(&mut self.cached, change));
    }

    /// Flips one bit in both the cached and the durable contents.
    pub(super) fn flip_bit(&mut self, at: usize, bit: u32) {
        for bytes in [&mut self.cached, &mut self.durable] {
            if let Some(byte) = bytes.get_mut(at) {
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
            2 => self
                .unsynced
                .iter()
                .for_each(|change| apply_change(&mut bytes, change)),
            3 | 4 => self.apply_random_prefix(&mut bytes, rng, sector),
            _ => self.apply_random_sectors(&mut bytes, rng, sector),
        }
        bytes
    }

    fn apply_random_prefix(&self, bytes: &mut Vec<u8>, rng: &mut SeededRng, sector: usize) {
        let complete = rng.below(self.unsynced.len() as u64 + 1) as usize;
        self.unsynced[..complete]
            .iter()
            .for_each(|change| apply_change(bytes, change));
        if let Some(UnsyncedFileChange::Write {
            position,
            bytes: torn,
        }) = self.unsynced.get(complete)
        {
            let mut surviving_len = rng.below(torn.len() as u64 + 1) as usize;
            if rng.below(2) == 0 {
                // Sectors are written atomically, so round the surviving part of the write down to a sector boundary,
                // measured from the start of the file.
                surviving_len =
                    ((position + surviving_len) / sector * sector).saturating_sub(*position);
            }
            apply_change(
                bytes,
                &UnsyncedFileChange::Write {
                    position: *position,
                    bytes: torn[..surviving_len].to_vec(),
                },
            );
        }
    }

    fn apply_random_sectors(&self, bytes: &mut Vec<u8>, rng: &mut SeededRng, sector: usize) {
        let durable_len = bytes.len();
        let odds = [1, 4, 7][rng.below(3) as usize];
        let mut cache = bytes.clone();
        for change in &self.unsynced {
            apply_change(&mut cache, change);
            match change {
                UnsyncedFileChange::Len(len) => {
                    if rng.below(8) < odds {
                        bytes.truncate(*len);
                    }
                }
                UnsyncedFileChange::Write {
                    position,
                    bytes: new,
                } => {
                    for from in (position / sector * sector..position + new.len()).step_by(sector) {
                        let to = (from + sector).min(cache.len());
                        // Copy the whole sector from the page cache, because writing a sector also persists all earlier
                        // writes to it.
                        if from < to && rng.below(8) < odds {
                            apply_change(
                                bytes,
                                &UnsyncedFileChange::Write {
                                    position: from,
                                    bytes: cache[from..to].to_vec(),
                                },
                            );
                        }
                    }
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
