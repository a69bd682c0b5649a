//! Handles a lack of file descriptors (EMFILE or ENFILE). That is not a disk failure, so it must never reach the log,
//! which would take its directory offline. The operation is retried after closing an idle segment or a spare
//! descriptor, or else after a pause.

use super::{FileLimitedDisk, SpareDescriptors, lock_unpoisoned};
use crate::disk::{OpenFile, OpenMode};
use rustix::io::Errno;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// The number of spare descriptors. They let a node that has no idle segment write its checkpoints and logs.
const SPARE_DESCRIPTORS: usize = 8;
/// The pause before a retry if no descriptor could be freed.
const RETRY_BACKOFF: Duration = Duration::from_millis(10);

impl FileLimitedDisk {
    /// Holds a few descriptors of the file at `path` in reserve. `report` is called each time an operation fails
    /// for lack of descriptors.
    #[must_use]
    pub fn with_spare_descriptors(self, path: PathBuf, report: fn(&io::Error)) -> Self {
        let spares = SpareDescriptors {
            path,
            files: Mutex::default(),
            report,
        };
        let disk = Self {
            spares: Some(spares),
            ..self
        };
        disk.refill_spares();
        disk
    }

    /// Runs `operation`, which must be safe to repeat, until it does not fail for lack of descriptors.
    #[expect(
        clippy::disallowed_methods,
        reason = "only a real disk runs out of file descriptors"
    )]
    pub(super) fn with_descriptor<T>(
        &self,
        operation: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
        let mut result = operation();
        if result.is_ok() {
            self.refill_spares();
        }

        while let Err(error) = &result
            && lacks_descriptors(error)
        {
            if let Some(spares) = &self.spares {
                (spares.report)(error);
            }

            let has_freed = self.free_descriptor();
            if !has_freed {
                std::thread::sleep(RETRY_BACKOFF);
            }
            result = operation();
        }

        result
    }

    /// Closes an idle segment, or else a spare descriptor. Returns `false` if there is neither.
    fn free_descriptor(&self) -> bool {
        if let Some(segment) = self.find_idle_segment() {
            segment.close();
            return true;
        }

        match &self.spares {
            Some(spares) => lock_unpoisoned(&spares.files).pop().is_some(),
            None => false,
        }
    }

    /// Returns an open segment that has no readers, if there is one.
    fn find_idle_segment(&self) -> Option<Arc<OpenFile>> {
        let clock = lock_unpoisoned(&self.clock);
        let (newer, older) = clock.files.split_at(clock.clock_hand);

        let mut files = older.iter().chain(newer).filter_map(Weak::upgrade);
        files.find(|file| !file.is_closed() && !file.is_read())
    }

    fn refill_spares(&self) {
        let Some(spares) = &self.spares else { return };
        let mut files = lock_unpoisoned(&spares.files);
        // If the file cannot be opened now, the next operation tries again.
        while files.len() < SPARE_DESCRIPTORS
            && let Ok(file) = self.disk.open(&spares.path, OpenMode::Read)
        {
            files.push(file);
        }
    }
}

fn lacks_descriptors(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE)
    )
}
