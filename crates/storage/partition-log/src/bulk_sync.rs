//! Syncs many files or directories at once.
//!
//! One file system sync is the cheapest way, but it also writes the data of every other program on that file system,
//! and commits must then wait for the device. A node that serves traffic therefore syncs each file. It does so from
//! several threads, because the kernel merges concurrent cache flushes into one.

use crate::disk::Disk;
use crate::error::DiskError;
use std::path::Path;
use std::sync::OnceLock;

/// The number of files or directories that [`BulkSync::FileSystem`] still syncs one by one.
const MAX_INDIVIDUAL_SYNCS: usize = 8;
/// The number of syncs that justifies a thread.
const MIN_SYNCS_PER_THREAD: usize = 8;
/// The maximum number of threads of one [`BulkSync::Concurrent`] operation. Each holds one file open at a time.
const MAX_THREADS: usize = 8;

/// Runs a small number of tasks, possibly in parallel, and blocks until all of them are done.
pub trait ParallelRunner: std::fmt::Debug + Send + Sync {
    /// Calls `work` once for each number below `count`, concurrently or sequentially, and returns when all calls have
    /// returned.
    fn run(&self, count: usize, work: &(dyn Fn(usize) + Sync));
}

/// The way to sync a list of files or directories.
#[derive(Clone, Copy, Debug)]
pub enum BulkSync<'a> {
    /// Syncs each on the calling thread.
    Sequential,
    /// Syncs each, on several threads if there are many.
    Concurrent(&'a dyn ParallelRunner),
    /// Syncs the whole file system of this log directory if there are more than a few. Only for creating logs and for
    /// shutdown.
    FileSystem(&'a Path),
}

impl BulkSync<'_> {
    /// Makes all `items` durable. `sync` syncs one of them. Stops at the first error.
    pub(crate) fn run<T: Sync>(
        self,
        disk: &dyn Disk,
        items: &[T],
        sync: impl Fn(&T) -> Result<(), DiskError> + Sync,
    ) -> Result<(), DiskError> {
        let threads = (items.len() / MIN_SYNCS_PER_THREAD).min(MAX_THREADS);

        match self {
            BulkSync::FileSystem(root) if items.len() > MAX_INDIVIDUAL_SYNCS => disk
                .sync_filesystem(root)
                .map_err(DiskError::context("sync the file system of", root)),
            BulkSync::Concurrent(runner) if threads > 1 => {
                sync_concurrently(runner, threads, items, &sync)
            }
            BulkSync::Sequential | BulkSync::Concurrent(_) | BulkSync::FileSystem(_) => {
                items.iter().try_for_each(sync)
            }
        }
    }
}

/// Divides `items` among `threads` threads, which all stop at the first error.
fn sync_concurrently<T: Sync>(
    runner: &dyn ParallelRunner,
    threads: usize,
    items: &[T],
    sync: &(impl Fn(&T) -> Result<(), DiskError> + Sync),
) -> Result<(), DiskError> {
    let first_error: OnceLock<DiskError> = OnceLock::new();

    runner.run(threads, &|thread: usize| {
        for item in items.iter().skip(thread).step_by(threads) {
            if first_error.get().is_some() {
                return;
            }
            if let Err(error) = sync(item) {
                first_error.get_or_init(|| error);
                return;
            }
        }
    });

    match first_error.into_inner() {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

/// Syncs a directory, and returns false if it does not exist. A partition directory is renamed when its topic is
/// deleted, after which its contents no longer matter.
pub(crate) fn sync_dir_if_exists(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    match disk.sync_dir(dir) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(DiskError::context("sync the directory", dir)(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::{BulkSync, MAX_THREADS, ParallelRunner};
    use crate::{DiskError, FaultyMemDisk};
    use std::path::Path;
    use std::sync::Mutex;

    /// Runs the tasks in order, and records how many there were.
    #[derive(Debug, Default)]
    struct CountingRunner(Mutex<Vec<usize>>);

    impl ParallelRunner for CountingRunner {
        fn run(&self, count: usize, work: &(dyn Fn(usize) + Sync)) {
            self.0.lock().unwrap().push(count);
            (0..count).for_each(work);
        }
    }

    #[test]
    fn concurrent_sync_visits_each_item_once_and_uses_threads_only_for_many() {
        let (disk, runner) = (FaultyMemDisk::new(1), CountingRunner::default());
        for count in [15, 17, 1_000] {
            let items: Vec<usize> = (0..count).collect();
            let visited = Mutex::new(Vec::new());
            let done = BulkSync::Concurrent(&runner).run(&disk, &items, |item| {
                visited.lock().unwrap().push(*item);
                Ok(())
            });
            done.unwrap();
            let mut visited = visited.into_inner().unwrap();
            visited.sort_unstable();
            assert_eq!(visited, items);
        }
        assert_eq!(*runner.0.lock().unwrap(), [2, MAX_THREADS]);
        assert_eq!(
            disk.operation_count(),
            0,
            "the file system should not be synced"
        );
    }

    #[test]
    fn concurrent_sync_stops_at_the_first_error() {
        let (disk, runner, attempts) = (
            FaultyMemDisk::new(1),
            CountingRunner::default(),
            Mutex::new(0),
        );
        let done = BulkSync::Concurrent(&runner).run(&disk, &[0_u8; 100], |_| {
            *attempts.lock().unwrap() += 1;
            Err(DiskError::context("sync", Path::new("/d"))(
                std::io::Error::other("input/output error"),
            ))
        });
        assert_eq!((done.is_err(), *attempts.lock().unwrap()), (true, 1));
    }
}
