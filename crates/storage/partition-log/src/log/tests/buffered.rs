//! Tests buffered appends and low-priority disk syncs.

use super::*;
use crate::{DiskFile, DiskFileWrapper, OpenFile, UnsyncedWrite};
use std::io;
use std::sync::Mutex;

fn append_buffered_batches(log: &mut Log, batches: usize) {
    for _ in 0..batches {
        let bytes = build_batch(log.log_end().0, 1, 4);
        log.append_buffered(
            Timestamp(5_000),
            &ValidBatch::from_internal_batch(&bytes).unwrap(),
            LeaderEpoch(0),
        )
        .unwrap();
    }
}

fn segment_file_len(disk: &FaultyMemDisk) -> u64 {
    disk.file_len(&Path::new(PARTITION_DIR).join("00000000000000000000.log"))
        .unwrap()
}

#[test]
fn buffered_batches_take_one_write_and_are_durable_after_commit() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    append_buffered_batches(&mut log, 1);
    assert_eq!(segment_file_len(&disk), log.size_bytes());
    let before = disk.operation_count();
    append_buffered_batches(&mut log, 9);
    let ticket = log.prepare_sync().unwrap().unwrap();
    assert_eq!(disk.operation_count() - before, 1);
    commit_pending_syncs(&disk, Path::new("/d"), None, &[ticket]).unwrap();
    let (mut log, _) = reopen_log(&disk.crash(), false, Offset::ZERO).unwrap();
    assert_eq!(
        read_values_from(&mut log, Offset::ZERO),
        (0..10).collect::<Vec<_>>()
    );
}

/// A producer with `acks=1` is acknowledged as soon as its unbuffered append returns. All earlier buffered batches must
/// be written by then, so that the record survives a process crash.
#[test]
fn other_log_operations_write_out_buffered_batches() {
    let uses: [fn(&mut Log); 4] = [
        assert_values_match_offsets,
        |log| _ = append_batch(log, 1, 4),
        |log| log.roll().unwrap(),
        |log| log.flush().unwrap(),
    ];
    for use_log in uses {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        append_buffered_batches(&mut log, 5);
        assert!(segment_file_len(&disk) < log.size_bytes());
        use_log(&mut log);
        assert_eq!(segment_file_len(&disk), log.size_bytes());
        assert_values_match_offsets(&mut log);
    }
}

/// The disk works again after the failed write. The log must not retry the write, because a successful retry would hide
/// the failure.
#[test]
fn commit_fails_if_earlier_write_of_buffered_batches_failed() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    append_buffered_batches(&mut log, 5);
    disk.fail_after_operations(Some(0));
    assert!(
        log.read(Offset::ZERO, log.log_end(), 1 << 20, true)
            .is_err()
    );
    disk.fail_after_operations(None);
    let before = disk.operation_count();
    assert_eq!(log.prepare_sync().unwrap_err().action, "append to");
    assert_eq!(disk.operation_count(), before);
}

/// A file that records calls to write back a range or evict it from the page cache. The write-back at position
/// `fails_at` fails.
#[derive(Debug)]
struct WriteBackSpyFile {
    file: Arc<dyn DiskFile>,
    fails_at: Option<u64>,
    calls: Mutex<Vec<(&'static str, u64, u64)>>,
}

impl DiskFileWrapper for WriteBackSpyFile {
    fn inner_file(&self) -> &dyn DiskFile {
        self.file.as_ref()
    }

    fn write_back(&self, position: u64, len: u64) -> io::Result<()> {
        self.calls
            .lock()
            .unwrap()
            .push(("write back", position >> 10, len >> 10));
        if self.fails_at == Some(position) {
            Err(io::Error::other("EIO"))
        } else {
            Ok(())
        }
    }

    fn evict_from_cache(&self, position: u64, len: usize) {
        self.calls
            .lock()
            .unwrap()
            .push(("drop", position >> 10, len as u64 >> 10));
    }
}

#[test]
fn only_low_priority_commit_writes_data_back_in_slices() {
    let run = |is_low_priority, fails_at| {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d")).unwrap();
        let file = disk.open(Path::new("/d/f"), OpenMode::Write).unwrap();
        let watched = Arc::new(WriteBackSpyFile {
            file,
            fails_at,
            calls: Mutex::default(),
        });
        let file = OpenFile::new(Arc::clone(&watched) as Arc<dyn DiskFile>);
        let writes = vec![UnsyncedWrite {
            file,
            base: Offset::ZERO,
            start: 200 << 10,
            end: 600 << 10,
        }];
        let ticket = PendingLogSync {
            bypasses_wal: false,
            writes,
            dirs: Vec::new(),
            end_offset: Offset(1),
            truncation_count: 0,
            log_dir_truncation_count: 0,
            key: None,
            is_low_priority,
        };
        let is_committed =
            commit_pending_syncs(&disk, Path::new("/d"), None, std::slice::from_ref(&ticket))
                .is_ok();
        ticket.evict_from_cache();
        (is_committed, watched.calls.lock().unwrap().clone())
    };
    let slices = [
        ("write back", 200, 56),
        ("write back", 256, 256),
        ("write back", 512, 88),
        ("drop", 200, 400),
    ];
    assert_eq!(run(true, None), (true, slices.to_vec()));
    assert_eq!(run(false, None), (true, Vec::new()));
    assert!(!run(true, Some(256 << 10)).0);
}

/// Regression test: bytes appended after `prepare_sync` were left for the final sync, which wrote them all at once and
/// delayed other syncs.
#[test]
fn bytes_appended_after_prepare_sync_are_also_written_back_in_slices() {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let file = disk.open(Path::new("/d/f"), OpenMode::Write).unwrap();
    file.set_len(600 << 10).unwrap();
    let watched = Arc::new(WriteBackSpyFile {
        file,
        fails_at: None,
        calls: Mutex::default(),
    });
    let file = OpenFile::new(Arc::clone(&watched) as Arc<dyn DiskFile>);
    let writes = vec![UnsyncedWrite {
        file,
        base: Offset::ZERO,
        start: 0,
        end: 256 << 10,
    }];
    let ticket = PendingLogSync {
        bypasses_wal: false,
        writes,
        dirs: Vec::new(),
        end_offset: Offset(1),
        truncation_count: 0,
        log_dir_truncation_count: 0,
        key: None,
        is_low_priority: true,
    };
    commit_pending_syncs(&disk, Path::new("/d"), None, &[ticket]).unwrap();
    let slices = [
        ("write back", 0, 256),
        ("write back", 256, 256),
        ("write back", 512, 88),
    ];
    assert_eq!(*watched.calls.lock().unwrap(), slices);
}
