//! Tests that deleting segments does not make commits wait for the partition's lock while the disk syncs.

use super::run_group_commit;
use crate::partition::Partition;
use crate::partition::testing::{new_leader_with_configs, sample_batch};
use log_dirs::Committer;
use parking_lot::Mutex;
use partition_log::{
    Disk, DiskFile, DiskFileWrapper, DiskWrapper, FaultyMemDisk, OffsetCheckpoint, OpenMode,
};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};
use test_util::ManualClock;
use types::{MonotonicTime, Offset, Timestamp};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SyncKind {
    WithLock,
    WithoutLock,
}

#[derive(Debug, Default)]
struct SyncObserver {
    partition: Weak<Partition>,
    syncs: Vec<SyncKind>,
}

impl SyncObserver {
    fn on_sync(&mut self) {
        match self.partition.upgrade() {
            Some(partition) if partition.state.is_locked() => self.syncs.push(SyncKind::WithLock),
            Some(_) => self.syncs.push(SyncKind::WithoutLock),
            None => {}
        }
    }
}

/// A disk or a file whose syncs are observed.
#[derive(Clone, Debug)]
struct Observed<T> {
    inner: T,
    observer: Arc<Mutex<SyncObserver>>,
}

impl DiskWrapper for Observed<FaultyMemDisk> {
    fn inner_disk(&self) -> &dyn Disk {
        &self.inner
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Observed {
            inner: self.inner.open(path, mode)?,
            observer: Arc::clone(&self.observer),
        }))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.observer.lock().on_sync();
        self.inner.sync_dir(path)
    }
}

impl DiskFileWrapper for Observed<Arc<dyn DiskFile>> {
    fn inner_file(&self) -> &dyn DiskFile {
        self.inner.as_ref()
    }

    fn sync_data(&self) -> io::Result<()> {
        self.observer.lock().on_sync();
        self.inner.sync_data()
    }
}

/// Runs `delete` on a leader whose three segments have one record each, and returns the syncs that it makes.
fn syncs_of(delete: impl FnOnce(&Partition)) -> Vec<SyncKind> {
    let disk = Observed {
        inner: FaultyMemDisk::new(1),
        observer: Arc::default(),
    };
    disk.inner.create_dir(Path::new("/d")).unwrap();

    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
    let partition = new_leader_with_configs(&disk, &committer, 0, &BTreeMap::new());

    for _ in 0..3 {
        partition.lock().log.roll().unwrap();
        partition
            .append_internal(&sample_batch(), Timestamp(0))
            .unwrap();
        run_group_commit(&disk.inner, &committer);
    }
    partition.lock().log.flush().unwrap();

    disk.observer.lock().partition = Arc::downgrade(&partition);
    delete(&partition);

    std::mem::take(&mut disk.observer.lock().syncs)
}

#[test]
fn retention_syncs_once_and_without_the_lock() {
    let syncs = syncs_of(|partition| {
        let deletion = partition.run_maintenance(MonotonicTime(0), Timestamp(1 << 50));
        assert!(deletion.is_some());
    });

    assert_eq!(syncs, [SyncKind::WithoutLock]);
}

#[test]
fn deleting_records_syncs_once_and_without_the_lock() {
    let syncs = syncs_of(|partition| {
        let checkpoint = OffsetCheckpoint([(partition.tp.clone(), Offset(2))].into());
        let deletion = partition.on_log_start_checkpointed(0, &checkpoint);
        assert!(deletion.is_some());
    });

    assert_eq!(syncs, [SyncKind::WithoutLock]);
}
