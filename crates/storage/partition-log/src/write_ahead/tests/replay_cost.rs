//! Tests how much I/O the replay of many small writes needs.

use super::{append_to_each_log, create_logs_with_wal, log_options, pending_syncs, read_values};
use crate::{
    Disk, DiskFile, DiskFileWrapper, DiskWrapper, FaultyMemDisk, Log, LogConfig, OpenMode, replay,
};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use types::Offset;

const LOGS: usize = 3;
const BLOCKS: usize = 8;
const WRITES_PER_BLOCK_AND_LOG: usize = 20;
const WRITES_PER_LOG: usize = BLOCKS * WRITES_PER_BLOCK_AND_LOG;

#[derive(Clone, Copy, Debug, Default)]
struct SegmentIo {
    calls: usize,
    read_bytes: usize,
}

/// A disk or a file that counts the I/O on segments.
#[derive(Debug)]
struct Counted<T> {
    inner: T,
    io: Arc<Mutex<SegmentIo>>,
}

impl DiskWrapper for Counted<FaultyMemDisk> {
    fn inner_disk(&self) -> &dyn Disk {
        &self.inner
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let inner = self.inner.open(path, mode)?;
        if path.extension().is_none_or(|extension| extension != "log") {
            return Ok(inner);
        }

        let io = Arc::clone(&self.io);
        io.lock().unwrap().calls += 1;
        Ok(Arc::new(Counted { inner, io }))
    }
}

impl DiskFileWrapper for Counted<Arc<dyn DiskFile>> {
    fn inner_file(&self) -> &dyn DiskFile {
        self.inner.as_ref()
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        let mut io = self.io.lock().unwrap();
        io.calls += 1;
        io.read_bytes += buf.len();

        self.inner.read_at(buf, position)
    }

    fn write_all_at(&self, bufs: &[&[u8]], position: u64) -> io::Result<()> {
        self.io.lock().unwrap().calls += 1;

        self.inner.write_all_at(bufs, position)
    }
}

/// Returns a disk whose write-ahead file has one write for each batch, interleaved among the logs. Also returns the
/// total size of the segments.
fn disk_with_small_writes() -> (FaultyMemDisk, u64) {
    let disk = FaultyMemDisk::new(1);
    let (write_ahead, mut logs) = create_logs_with_wal(&disk, LOGS);
    for log in &mut logs {
        log.reconfigure(LogConfig::default());
    }

    for _ in 0..BLOCKS {
        let mut tickets = Vec::new();
        for _ in 0..WRITES_PER_BLOCK_AND_LOG {
            append_to_each_log(&mut logs, 10);
            tickets.extend(pending_syncs(&mut logs));
        }
        assert!(write_ahead.append(&tickets).unwrap());
    }

    (disk, logs.iter().map(Log::size_bytes).sum())
}

/// Regression test: for each write, replay opened the segment and read up to 256 KiB of it.
#[test]
fn replay_reads_each_segment_once_and_with_few_calls() {
    for loses_power in [false, true] {
        let (disk, segment_bytes) = disk_with_small_writes();
        let disk = if loses_power { disk.crash() } else { disk };
        let counted = Counted {
            inner: disk.clone(),
            io: Arc::default(),
        };

        replay(&counted, Path::new("/d")).unwrap();

        let io = *counted.io.lock().unwrap();
        assert!(io.read_bytes as u64 <= segment_bytes, "{io:?}");
        assert!(io.calls <= 3 * BLOCKS * LOGS, "{io:?}");

        for index in 0..LOGS {
            let options = log_options(format!("/d/t-{index}").into(), Offset::ZERO, false);
            let (mut log, _) = Log::open(Arc::new(disk.clone()), options).unwrap();
            assert_eq!(
                read_values(&mut log),
                Vec::from_iter((0..).take(WRITES_PER_LOG))
            );
        }
    }
}

/// Regression test: the replay of the producer state read 4 KiB for each batch.
#[test]
fn recovery_reads_each_small_batch_only_a_few_times() {
    let (disk, segment_bytes) = disk_with_small_writes();
    replay(&disk, Path::new("/d")).unwrap();
    let counted = Arc::new(Counted {
        inner: disk,
        io: Arc::default(),
    });

    for index in 0..LOGS {
        let options = log_options(format!("/d/t-{index}").into(), Offset::ZERO, false);
        Log::open(Arc::clone(&counted) as _, options).unwrap();
    }

    let io = *counted.io.lock().unwrap();
    assert!(io.read_bytes as u64 <= 6 * segment_bytes, "{io:?}");
    assert!(io.calls < LOGS * WRITES_PER_LOG / 4, "{io:?}");
}
