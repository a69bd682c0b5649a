//! Tests that background work does not make commits wait for the partition's lock while the disk syncs.

use super::replica_cleanup::NoThrottle;
use super::run_group_commit;
use crate::partition::testing::new_leader_with_configs;
use crate::partition::{FlushReason, Partition};
use log_dirs::Committer;
use parking_lot::Mutex;
use partition_log::{
    CompactionRun, Disk, DiskFile, DiskFileWrapper, DiskWrapper, FaultyMemDisk, KeyMapConfig,
    OffsetCheckpoint, OpenMode,
};
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};
use test_util::ManualClock;
use types::{ClusterTime, MonotonicTime, Offset, ProducerEpoch, ProducerId, Timestamp};

const DAY_MS: i64 = 86_400_000;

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

/// A leader whose three segments have one record each. Each is a tombstone from another idempotent producer.
struct Fixture {
    disk: Observed<FaultyMemDisk>,
    committer: Arc<Committer>,
    partition: Arc<Partition>,
}

impl Fixture {
    fn new(configs: &[(&str, &str)]) -> Fixture {
        let disk = Observed {
            inner: FaultyMemDisk::new(1),
            observer: Arc::default(),
        };
        disk.inner.create_dir(Path::new("/d")).unwrap();

        let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
        let configs = configs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let partition =
            new_leader_with_configs(&disk, &committer, 0, &BTreeMap::from_iter(configs));
        disk.observer.lock().partition = Arc::downgrade(&partition);

        let fixture = Fixture {
            disk,
            committer,
            partition,
        };
        (0..3).for_each(|_| fixture.append_segment());
        fixture
    }

    fn flushed() -> Fixture {
        let fixture = Fixture::new(&[]);
        fixture.partition.lock().log.flush().unwrap();
        fixture
    }

    fn append_segment(&self) {
        let offset = self.partition.log_end().0;
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: ProducerId(offset),
            producer_epoch: ProducerEpoch(0),
            base_sequence: 0,
            ..BatchOptions::default()
        });
        builder.append(&NewRecord {
            timestamp: Timestamp(1),
            key: Some(&offset.to_be_bytes()),
            ..NewRecord::default()
        });

        self.partition.lock().log.roll().unwrap();
        self.partition
            .append_internal(&builder.build(), Timestamp(0))
            .unwrap();
        run_group_commit(&self.disk.inner, &self.committer);
    }

    fn syncs_of(&self, work: impl FnOnce(&Partition)) -> Vec<SyncKind> {
        self.disk.observer.lock().syncs.clear();
        work(&self.partition);

        std::mem::take(&mut self.disk.observer.lock().syncs)
    }

    fn compact(&self, now: Timestamp) {
        let plan = self.partition.plan_cleaning(ClusterTime::agreed(now));
        let plan = plan.unwrap().unwrap();
        let limits = KeyMapConfig {
            map_bytes_max: 1 << 16,
            hash_seed: (1, 2),
        };

        let disk = Arc::new(self.disk.inner.clone());
        let mut run = CompactionRun::start(disk, plan.clone(), limits, &NoThrottle).unwrap();
        while let Some(segment) = run.next_segment().unwrap() {
            let swapped = self.partition.swap_cleaned_segment(&plan, segment);
            assert!(swapped.unwrap().is_some());
        }
        self.partition
            .set_cleaner_offset(&plan, run.cleaned_end_offset());
    }
}

fn expire_all_records(partition: &Partition) {
    let deletion = partition.run_maintenance(MonotonicTime(0), Timestamp(1 << 50));
    assert!(deletion.is_some());
}

fn delete_two_records(partition: &Partition) {
    let checkpoint = OffsetCheckpoint([(partition.tp.clone(), Offset(2))].into());
    let deletion = partition.on_log_start_checkpointed(0, &checkpoint);
    assert!(deletion.is_some());
}

#[test]
fn retention_syncs_the_list_and_a_new_snapshot_without_the_lock() {
    let syncs = Fixture::flushed().syncs_of(expire_all_records);

    assert_eq!(syncs, [SyncKind::WithoutLock; 2]);
}

#[test]
fn deleting_flushed_records_syncs_once_and_without_the_lock() {
    let syncs = Fixture::flushed().syncs_of(delete_two_records);

    assert_eq!(syncs, [SyncKind::WithoutLock]);
}

#[test]
fn deleting_unflushed_records_syncs_their_producers_and_epochs_without_the_lock() {
    for delete in [expire_all_records, delete_two_records] {
        let syncs = Fixture::new(&[]).syncs_of(delete);

        assert_eq!(syncs, [SyncKind::WithoutLock; 3]);
    }
}

#[test]
fn flush_of_an_emptied_log_does_not_sync_its_changed_snapshot_with_the_lock() {
    let fixture = Fixture::flushed();
    expire_all_records(&fixture.partition);

    // A retry keeps this producer from expiring with the others.
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id: ProducerId(2),
        producer_epoch: ProducerEpoch(0),
        base_sequence: 0,
        ..BatchOptions::default()
    });
    builder.append(&NewRecord::default());
    let retried = fixture
        .partition
        .append_internal(&builder.build(), Timestamp(0));
    assert_eq!(retried, Ok(Offset(3)));
    fixture
        .partition
        .expire_producers(MonotonicTime(0).plus_millis(DAY_MS));

    let syncs = fixture.syncs_of(|partition| {
        let ticket = partition.prepare_flush(0, FlushReason::ClosedSegment);
        partition
            .rename_flushed_files(&ticket.unwrap().unwrap())
            .unwrap();
    });

    assert_eq!(syncs, []);
    let snapshot = fixture
        .disk
        .inner
        .read(Path::new("/d/t-0/00000000000000000003.snapshot"));
    let expected = fixture.partition.lock().log.producers().to_snapshot();
    assert_eq!(snapshot.unwrap(), Some(expected));
}

#[test]
fn roll_of_a_compacted_log_does_not_sync() {
    let configs = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "1000"),
    ];
    let fixture = Fixture::new(&configs);

    let syncs =
        fixture.syncs_of(|partition| partition.roll_if_compaction_overdue(Timestamp(DAY_MS)));

    assert_eq!(fixture.partition.lock().log.segment_count(), 4);
    assert_eq!(syncs, []);
}

#[test]
fn compaction_syncs_its_swaps_and_removed_tombstones_without_the_lock() {
    let fixture = Fixture::new(&[("cleanup.policy", "compact")]);

    // The first compaction gives the tombstones a delete horizon, and the second removes them.
    fixture.compact(Timestamp(DAY_MS));
    fixture.append_segment();
    let syncs = fixture.syncs_of(|_| fixture.compact(Timestamp(3 * DAY_MS)));

    assert_eq!(
        fixture.partition.lock().log.tombstone_removal_offset(),
        Offset(2)
    );
    assert_eq!(syncs, [SyncKind::WithoutLock; 3]);
}
