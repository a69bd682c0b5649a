//! A real disk that counts its calls and the bytes written.

use partition_log::{Disk, DiskFile, DiskFileWrapper, DiskWrapper, OpenMode, RealDisk};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The counts do not depend on whether a sync reaches the device, so none does.
static REAL_DISK: RealDisk = RealDisk::without_syncs();

/// What has been asked of a disk. Each call is a system call in production.
#[derive(Debug, Default)]
pub(crate) struct DiskCounters {
    /// Opens, and queries of a file's length.
    pub(crate) lookups: AtomicU64,
    pub(crate) reads: AtomicU64,
    pub(crate) writes: AtomicU64,
    pub(crate) syncs: AtomicU64,
    pub(crate) written_bytes: AtomicU64,
}

impl DiskCounters {
    /// Returns the number of calls of all kinds.
    pub(crate) fn calls(&self) -> u64 {
        [&self.lookups, &self.reads, &self.writes, &self.syncs]
            .map(|counter| counter.load(Ordering::Relaxed))
            .iter()
            .sum()
    }
}

#[derive(Debug)]
pub(crate) struct CountingDisk(pub(crate) Arc<DiskCounters>);

impl DiskWrapper for CountingDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &REAL_DISK
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.0.lookups.fetch_add(1, Ordering::Relaxed);

        Ok(Arc::new(CountingFile {
            inner: REAL_DISK.open(path, mode)?,
            counters: Arc::clone(&self.0),
        }))
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.0.lookups.fetch_add(1, Ordering::Relaxed);
        REAL_DISK.file_len(path)
    }
}

#[derive(Debug)]
struct CountingFile {
    inner: Arc<dyn DiskFile>,
    counters: Arc<DiskCounters>,
}

impl DiskFileWrapper for CountingFile {
    fn inner_file(&self) -> &dyn DiskFile {
        self.inner.as_ref()
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        self.counters.reads.fetch_add(1, Ordering::Relaxed);
        self.inner.read_at(buf, position)
    }

    fn write_all_at(&self, bufs: &[&[u8]], position: u64) -> io::Result<()> {
        let bytes: usize = bufs.iter().map(|buf| buf.len()).sum();
        self.counters.writes.fetch_add(1, Ordering::Relaxed);
        self.counters
            .written_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
        self.inner.write_all_at(bufs, position)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.counters.syncs.fetch_add(1, Ordering::Relaxed);
        self.inner.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.counters.lookups.fetch_add(1, Ordering::Relaxed);
        self.inner.len()
    }

    /// The counts must not depend on the machine's free memory.
    fn is_in_page_cache(&self, _position: u64, _len: usize) -> bool {
        true
    }
}
