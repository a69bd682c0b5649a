//! Tests low-priority disk syncs.

use super::*;
use crate::{DiskFile, DiskFileWrapper, OpenFile, UnsyncedWrite};
use std::io;
use std::sync::Mutex;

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
            round: None,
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
        round: None,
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
