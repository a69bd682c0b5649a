//! Tests the pacing of a retirement, and that commits do not wait for it.

use super::{
    TEST_WAL_REGION_BYTES, append_to_each_log, commit_logs, create_logs, log_options, read_values,
};
use crate::disk::{DiskFile, DiskFileWrapper, DiskWrapper};
use crate::write_ahead::WriteAheadLog;
use crate::{Disk, FaultyMemDisk, Log, OpenMode, SyncMethod, replay};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use types::{MonotonicTime, Offset, SeededRng};

const LOG_COUNT: usize = 20;

/// A sync that the write-ahead file has made.
#[derive(Debug)]
struct ObservedSync {
    path: PathBuf,
    /// Whether a commit would have had to wait for it.
    blocks_commits: bool,
}

#[derive(Debug, Default)]
struct SyncObserver {
    write_ahead: OnceLock<Weak<WriteAheadLog>>,
    syncs: Mutex<Vec<ObservedSync>>,
}

#[derive(Debug)]
struct ObservedDisk {
    inner: FaultyMemDisk,
    observer: Arc<SyncObserver>,
}

#[derive(Debug)]
struct ObservedFile {
    inner: Arc<dyn DiskFile>,
    path: PathBuf,
    observer: Arc<SyncObserver>,
}

impl DiskWrapper for ObservedDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.inner
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(ObservedFile {
            inner: self.inner.open(path, mode)?,
            path: path.to_owned(),
            observer: Arc::clone(&self.observer),
        }))
    }
}

impl DiskFileWrapper for ObservedFile {
    fn inner_file(&self) -> &dyn DiskFile {
        self.inner.as_ref()
    }

    fn sync_data(&self) -> io::Result<()> {
        let write_ahead = self.observer.write_ahead.get().unwrap().upgrade().unwrap();
        let sync = ObservedSync {
            path: self.path.clone(),
            blocks_commits: write_ahead.inner.try_lock().is_err(),
        };

        self.observer.syncs.lock().unwrap().push(sync);
        self.inner.sync_data()
    }
}

/// A log directory whose active region is old, and has one record of each log.
struct Fixture {
    disk: FaultyMemDisk,
    observer: Arc<SyncObserver>,
    write_ahead: Arc<WriteAheadLog>,
    logs: Vec<Log>,
}

impl Fixture {
    fn new(seed: u64) -> Self {
        let disk = FaultyMemDisk::new(seed);
        let observer = Arc::new(SyncObserver::default());
        let observed_disk = ObservedDisk {
            inner: disk.clone(),
            observer: Arc::clone(&observer),
        };

        let write_ahead = Arc::new(WriteAheadLog::with_region_bytes(
            Arc::new(observed_disk),
            Path::new("/d"),
            &mut SeededRng::new(7),
            TEST_WAL_REGION_BYTES,
        ));
        observer
            .write_ahead
            .set(Arc::downgrade(&write_ahead))
            .unwrap();

        let logs = create_logs(&disk, &write_ahead, LOG_COUNT);
        let mut fixture = Self {
            disk,
            observer,
            write_ahead,
            logs,
        };

        fixture.commit_one_block();
        assert!(fixture.write_ahead.on_retirement_interval());
        fixture
    }

    /// Commits one more record of each log, in a block of 4 KiB.
    fn commit_one_block(&mut self) {
        append_to_each_log(&mut self.logs, 10);

        let method = commit_logs(&self.disk, &self.write_ahead, &mut self.logs).unwrap();
        assert_eq!(method, SyncMethod::WalSynced);
    }

    /// Releases the first log's segments below `end`, and returns the number of syncs in each step.
    fn release_first_log(&self, end: Offset) -> Vec<usize> {
        self.observer.syncs.lock().unwrap().clear();

        let steps = std::cell::RefCell::new(Vec::new());
        let end_step = |_| {
            let syncs = std::mem::take(&mut *self.observer.syncs.lock().unwrap());
            steps.borrow_mut().push(syncs.len());
            true
        };

        let dir_name = self.logs[0].partition_dir().name();
        let released = self.write_ahead.release_segments(dir_name, end, &end_step);
        assert!(released.unwrap());

        end_step(std::time::Duration::ZERO);
        steps.into_inner()
    }

    /// Performs the step of the retirement at `at_ms`, and returns its syncs.
    fn step(&self, at_ms: i64) -> Vec<ObservedSync> {
        self.observer.syncs.lock().unwrap().clear();

        let now = MonotonicTime::default().plus_millis(at_ms);
        self.write_ahead.advance_retirement(now).unwrap();

        std::mem::take(&mut self.observer.syncs.lock().unwrap())
    }

    fn segments_synced_by_step(&self, at_ms: i64) -> usize {
        let is_segment = |sync: &&ObservedSync| sync.path.extension() == Some("log".as_ref());

        self.step(at_ms).iter().filter(is_segment).count()
    }

    /// Returns the number of records in each log after a power loss and recovery.
    fn record_counts_after_power_loss(&self) -> Vec<usize> {
        let disk = self.disk.crash();
        replay(&disk, Path::new("/d")).unwrap();

        let count_records = |index: usize| {
            let options = log_options(format!("/d/t-{index}").into(), Offset::ZERO, false);
            let (mut log, _) = Log::open(Arc::new(disk.clone()), options).unwrap();

            read_values(&mut log).len()
        };
        (0..LOG_COUNT).map(count_records).collect()
    }
}

#[test]
fn retirement_spreads_its_syncs_over_two_seconds() {
    let fixture = Fixture::new(1);

    let synced = [0, 0, 500, 1_000, 1_900].map(|at_ms| fixture.segments_synced_by_step(at_ms));
    assert_eq!(synced, [1, 0, 4, 5, 9]);
    assert!(fixture.write_ahead.is_retiring());

    assert_eq!(fixture.segments_synced_by_step(2_000), 1);
    assert!(!fixture.write_ahead.is_retiring());
    assert!(fixture.write_ahead.is_empty());
}

#[test]
fn retirement_ends_when_the_other_region_is_a_quarter_full() {
    let mut fixture = Fixture::new(1);
    fixture.step(0);

    (0..4).for_each(|_| fixture.commit_one_block());
    assert!(!fixture.write_ahead.is_retirement_urgent());
    assert_eq!(fixture.segments_synced_by_step(0), 9);

    (0..4).for_each(|_| fixture.commit_one_block());
    assert!(fixture.write_ahead.is_retirement_urgent());
    assert_eq!(fixture.segments_synced_by_step(0), 10);

    // Commits keep requesting steps until the last one has ended. That must not start the next retirement early.
    assert!(fixture.step(0).is_empty());
    assert!(!fixture.write_ahead.is_retiring());
}

#[test]
fn region_that_fills_during_a_retirement_is_replaced_when_that_ends() {
    let mut fixture = Fixture::new(1);
    fixture.step(0);

    (0..16).for_each(|_| fixture.commit_one_block());
    append_to_each_log(&mut fixture.logs, 10);
    let method = commit_logs(&fixture.disk, &fixture.write_ahead, &mut fixture.logs).unwrap();
    assert_eq!(method, SyncMethod::Files, "the region should be full");

    fixture.step(0);
    assert!(fixture.write_ahead.is_retiring());
    fixture.commit_one_block();
}

#[test]
fn no_sync_of_a_retirement_blocks_commits() {
    let fixture = Fixture::new(1);

    let mut syncs = fixture.step(0);
    syncs.extend(fixture.step(2_000));

    assert_eq!(
        syncs.len(),
        LOG_COUNT + 2,
        "the control record has two copies"
    );
    assert!(syncs.iter().all(|sync| !sync.blocks_commits), "{syncs:?}");
}

#[test]
fn power_loss_between_the_steps_of_a_retirement_loses_nothing() {
    for seed in 0..5 {
        let mut fixture = Fixture::new(seed);

        for (record_count, at_ms) in [(2, 0), (3, 1_000), (4, 2_000)] {
            fixture.step(at_ms);
            fixture.commit_one_block();

            let expected = vec![record_count; LOG_COUNT];
            assert_eq!(
                fixture.record_counts_after_power_loss(),
                expected,
                "seed {seed}"
            );
        }
    }
}

/// Compaction relies on this, because replay must not write old records into a compacted segment.
#[test]
fn releasing_a_segment_frees_the_regions_with_its_data_in_steps() {
    let mut fixture = Fixture::new(1);
    fixture.step(0);
    fixture.commit_one_block();

    let steps = fixture.release_first_log(Offset(1));

    // The first region has had one sync. The last step of each region also writes the two control slots.
    assert_eq!(steps, [8, 8, 3 + 2, 8, 8, 4 + 2]);
    let replayed = replay(&fixture.disk.crash(), Path::new("/d")).unwrap();
    assert_eq!(replayed.block_count, 0);
    assert_eq!(fixture.record_counts_after_power_loss(), vec![2; LOG_COUNT]);
}

#[test]
fn releasing_segments_without_data_in_the_file_syncs_nothing() {
    let fixture = Fixture::new(1);

    assert_eq!(fixture.release_first_log(Offset::ZERO), [0]);
}

#[test]
fn unpaced_retirement_frees_both_regions() {
    let mut fixture = Fixture::new(1);
    fixture.step(0);
    fixture.commit_one_block();

    assert!(fixture.write_ahead.sync_and_retire_region().unwrap());

    let replayed = replay(&fixture.disk.crash(), Path::new("/d")).unwrap();
    assert_eq!(replayed.block_count, 0);
    assert_eq!(fixture.record_counts_after_power_loss(), vec![2; LOG_COUNT]);
}

#[test]
fn truncation_discards_the_writes_of_earlier_replay_windows() {
    let mut fixture = Fixture::new(1);

    // A window has four blocks.
    (0..9).for_each(|_| fixture.commit_one_block());
    fixture.logs[0].truncate_to(Offset(2)).unwrap();

    let mut expected = vec![10; LOG_COUNT];
    expected[0] = 2;
    assert_eq!(fixture.record_counts_after_power_loss(), expected);
}
