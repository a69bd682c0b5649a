//! Tests which disk calls the creation and the loading of a log make. A node makes them once for each of its replicas.

use super::{
    PARTITION_DIR, append_batch, assert_values_match_offsets, log_options, new_log, reopen_log,
    sync_log,
};
use crate::{
    Disk, DiskFault, DiskFile, DiskWrapper, FaultyMemDisk, Log, LogError, LogOptions, OpenMode,
};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use types::{Offset, Timestamp};

/// A disk that records the calls that create, list, measure, open or remove a file.
#[derive(Debug)]
struct RecordingDisk {
    inner: FaultyMemDisk,
    calls: Mutex<Vec<String>>,
}

impl RecordingDisk {
    fn new(inner: &FaultyMemDisk) -> Arc<RecordingDisk> {
        Arc::new(RecordingDisk {
            inner: inner.clone(),
            calls: Mutex::default(),
        })
    }

    /// Records a call with the file's extension, or its name if it has none.
    fn record(&self, call: &str, path: &Path) {
        let name = path
            .extension()
            .or(path.file_name())
            .unwrap()
            .to_string_lossy();
        self.calls.lock().unwrap().push(format!("{call} {name}"));
    }

    fn calls(&self) -> Vec<String> {
        self.calls.lock().unwrap().clone()
    }
}

impl DiskWrapper for RecordingDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.inner
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.record(
            if matches!(mode, OpenMode::Read | OpenMode::Existing) {
                "open"
            } else {
                "write"
            },
            path,
        );
        self.inner.open(path, mode)
    }
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.record("create", path);
        self.inner.create_dir(path)
    }
    fn list_names(&self, path: &Path) -> io::Result<Vec<(String, bool)>> {
        self.record("list", path);
        self.inner.list_names(path)
    }
    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.record("measure", path);
        self.inner.file_len(path)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.record("remove", path);
        self.inner.remove_file(path)
    }
}

/// Opens the log, and returns it with the calls that this took.
fn open_and_record(
    disk: &FaultyMemDisk,
    clean: bool,
    recovery_point: Offset,
) -> (Log, Vec<String>) {
    let recording = RecordingDisk::new(disk);
    let options = LogOptions {
        recovery_point,
        ..log_options(clean)
    };
    let (log, _) = Log::open(Arc::clone(&recording) as Arc<dyn Disk>, options).unwrap();
    (log, recording.calls())
}

fn first_segment_file(suffix: &str) -> PathBuf {
    crate::file_names::segment_file_path(Path::new(PARTITION_DIR), Offset::ZERO, suffix)
}

/// Writes and flushes a log with one segment that has index entries. Returns the log end offset.
fn create_flushed_log(disk: &FaultyMemDisk) -> Offset {
    let mut log = new_log(disk);
    for _ in 0..10 {
        append_batch(&mut log, 2, 20);
    }
    sync_log(disk, &mut log);
    assert_eq!(log.segment_count(), 1);
    log.log_end()
}

#[test]
fn creation_makes_one_directory_and_one_file_and_leaves_it_closed() {
    let disk = FaultyMemDisk::new(1);
    let recording = RecordingDisk::new(&disk);
    let references = disk.ref_count();
    let _log = Log::create(Arc::clone(&recording) as Arc<dyn Disk>, log_options(false)).unwrap();
    assert_eq!(recording.calls(), ["create t-0", "write log"]);
    assert_eq!(disk.ref_count(), references, "no file should be open");
}

#[test]
fn first_flush_durably_creates_the_index_files() {
    for seed in 0..10 {
        let disk = FaultyMemDisk::new(seed);
        let mut log = new_log(&disk);
        append_batch(&mut log, 1, 20);
        sync_log(&disk, &mut log);
        let after = disk.crash();
        for suffix in ["index", "timeindex"] {
            assert_eq!(
                after.read(&first_segment_file(suffix)).unwrap(),
                Some(Vec::new()),
                "{suffix}"
            );
        }
    }
}

#[test]
fn never_written_log_is_loaded_without_opening_a_file_and_needs_no_flush() {
    for clean in [false, true] {
        let disk = FaultyMemDisk::new(1);
        drop(new_log(&disk));
        let operations = disk.operation_count();
        let (mut log, calls) = open_and_record(&disk, clean, Offset::ZERO);
        assert_eq!(calls, ["list t-0", "measure log"]);
        assert!(log.prepare_sync().unwrap().is_none() && log.start_close().unwrap().is_none());
        assert_eq!(disk.operation_count(), operations);
        append_batch(&mut log, 2, 20);
        log.close().unwrap();
        let (mut log, recovery) = reopen_log(&disk.crash(), true, Offset(2)).unwrap();
        assert_eq!(recovery.rebuilt_segments, 0);
        assert_values_match_offsets(&mut log);
    }
}

#[test]
fn empty_segment_without_indexes_is_reported_if_records_were_synced() {
    let disk = FaultyMemDisk::new(1);
    drop(new_log(&disk));
    for clean in [false, true] {
        assert!(
            matches!(
                reopen_log(&disk, clean, Offset(3)),
                Err(LogError::Corrupt { .. })
            ),
            "clean {clean}"
        );
    }
}

#[test]
fn unflushed_segment_emptied_by_truncation_with_failed_sync_is_recovered() {
    let mut undone = 0;
    for seed in 0..40 {
        let disk = FaultyMemDisk::new(seed);
        let mut log = new_log(&disk);
        append_batch(&mut log, 3, 200);
        disk.sync_filesystem(Path::new("/d")).unwrap();
        disk.inject_fault(DiskFault::Sync, 0);
        log.truncate_to(Offset(1)).unwrap_err();
        drop(log);
        let (log, _) = reopen_log(&disk, false, Offset::ZERO).unwrap();
        let (after_power_loss, _) = reopen_log(&disk.crash(), false, Offset::ZERO).unwrap();
        assert_eq!(log.log_end(), after_power_loss.log_end(), "seed {seed}");
        undone += u32::from(log.log_end() == Offset(3));
    }
    assert!(undone > 0, "no truncation was undone in any run");
}

#[test]
fn log_that_ends_at_its_recovery_point_is_recovered_without_writes_and_needs_no_flush() {
    let disk = FaultyMemDisk::new(1);
    let end = create_flushed_log(&disk);
    let operations = disk.operation_count();
    let (mut log, calls) = open_and_record(&disk, false, end);
    let expected = [
        "list t-0",
        "measure index",
        "measure log",
        "measure timeindex",
        "open leader-epoch-checkpoint",
        "open index",
        "open timeindex",
        "open log",
        "open snapshot",
    ];
    assert_eq!(calls, expected);
    assert!(log.start_flush().unwrap().is_none());
    assert_eq!(disk.operation_count(), operations);
    assert!(
        log.start_close().unwrap().is_some(),
        "closing should still write the final time index entry"
    );
}

#[test]
fn log_emptied_by_retention_is_recovered_without_writes() {
    let disk = FaultyMemDisk::new(1);
    let end = create_flushed_log(&disk);
    let (mut log, _) = reopen_log(&disk, false, end).unwrap();
    log.apply_retention(Timestamp(1 << 50), end)
        .unwrap()
        .unwrap()
        .remove(&disk)
        .unwrap();
    sync_log(&disk, &mut log);
    drop(log);
    let (log, calls) = open_and_record(&disk, false, end);
    assert_eq!((log.log_start(), log.log_end()), (end, end));
    assert!(
        !calls
            .iter()
            .any(|call| call.starts_with("write") || call.starts_with("remove")),
        "{calls:?}"
    );
}

#[test]
fn log_that_ends_at_its_recovery_point_is_flushed_if_recovery_repaired_a_file() {
    type Damage = fn(&mut Vec<u8>);
    let empty: Damage = Vec::clear;
    let extend: Damage = |bytes| bytes.extend([0_u8; 24]);
    let remove_entry: Damage = |bytes| bytes.truncate(bytes.len() - 8);
    let snapshot = Path::new(PARTITION_DIR).join("00000000000000000020.snapshot");
    let cases = [
        (first_segment_file("index"), remove_entry),
        (first_segment_file("index"), extend),
        (first_segment_file("timeindex"), empty),
        (first_segment_file("timeindex"), extend),
        (first_segment_file("log"), extend),
        (snapshot, empty),
    ];
    for (case, (path, damage)) in cases.into_iter().enumerate() {
        let disk = FaultyMemDisk::new(1);
        let end = create_flushed_log(&disk);
        let mut bytes = disk.read(&path).unwrap().unwrap();
        damage(&mut bytes);
        disk.overwrite(&path, &bytes);
        let (mut log, _) = reopen_log(&disk, false, end).unwrap();
        assert!(log.start_flush().unwrap().is_some(), "case {case}");
    }
}
