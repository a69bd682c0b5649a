//! Tests which commits run concurrently, and that each member's syncs stay in order.

use super::disk_error;
use crate::committer::{Committer, GroupCommit, GroupCommitMember, MAX_SHARED_COMMIT_BYTES};
use parking_lot::{Condvar, Mutex};
use partition_log::{
    Disk, DiskError, FaultyMemDisk, OpenFile, OpenMode, PendingLogSync, SyncMethod, UnsyncedWrite,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use test_util::ManualClock;
use types::Offset;

const SMALL: u64 = 1 << 10;
const LARGE: u64 = 1 << 20;

/// A log that has new data whenever it is asked. Its nth ticket ends at offset n.
struct BusyLog {
    bytes: u64,
    dirs: Vec<PathBuf>,
    file: Arc<OpenFile>,
    tickets: Mutex<i64>,
    /// The end offset of each completed sync, or -1 for a failure.
    completed: Mutex<Vec<i64>>,
}

impl BusyLog {
    fn new(bytes: u64) -> Arc<BusyLog> {
        BusyLog::with_dirs(bytes, Vec::new())
    }

    fn with_dirs(bytes: u64, dirs: Vec<PathBuf>) -> Arc<BusyLog> {
        let file = OpenFile::new(
            FaultyMemDisk::new(1)
                .open(Path::new("/f"), OpenMode::Write)
                .unwrap(),
        );
        Arc::new(BusyLog {
            bytes,
            dirs,
            file,
            tickets: Mutex::new(0),
            completed: Mutex::default(),
        })
    }

    fn completed(&self) -> Vec<i64> {
        self.completed.lock().clone()
    }
}

impl GroupCommitMember for BusyLog {
    fn take_pending_sync(&self, _: &Committer) -> Result<Option<PendingLogSync>, DiskError> {
        let mut tickets = self.tickets.lock();
        *tickets += 1;
        Ok(Some(PendingLogSync {
            writes: vec![UnsyncedWrite {
                file: Arc::clone(&self.file),
                base: Offset::ZERO,
                start: 0,
                end: self.bytes,
            }],
            dirs: self.dirs.clone(),
            end_offset: Offset(*tickets),
            truncation_count: 0,
            log_dir_truncation_count: 0,
            key: None,
            is_low_priority: false,
            bypasses_wal: false,
            round: None,
        }))
    }
    fn on_sync_complete(self: Arc<Self>, ticket: &PendingLogSync) {
        self.completed.lock().push(ticket.end_offset.0);
    }
    fn on_disk_failure(&self, _: &Committer, _: &DiskError) {
        self.completed.lock().push(-1);
    }
}

fn new_committer() -> Committer {
    Committer::new(Arc::new(ManualClock::default()))
}

fn member(log: &Arc<BusyLog>) -> Arc<dyn GroupCommitMember> {
    Arc::clone(log) as Arc<dyn GroupCommitMember>
}

fn start(committer: &Committer) -> GroupCommit {
    committer.start_commit().expect("a commit should start")
}

/// Syncs and finishes `commit`, and returns the size of each of its tickets.
fn complete(committer: &Committer, mut commit: GroupCommit, method: SyncMethod) -> Vec<u64> {
    let sizes = commit
        .selected
        .pending_syncs
        .iter()
        .map(PendingLogSync::unsynced_bytes)
        .collect();
    commit.sync(&|_| Ok(method));
    committer.finish_commit(commit, &|error| panic!("{error}"));
    sizes
}

fn run_next(committer: &Committer) -> Vec<u64> {
    complete(committer, start(committer), SyncMethod::Files)
}

#[test]
fn light_load_uses_one_commit_at_a_time_and_one_thread() {
    let committer = new_committer();
    committer.enqueue(member(&BusyLog::new(SMALL)));
    let first = start(&committer);
    (0..20).for_each(|_| committer.enqueue(member(&BusyLog::new(SMALL))));
    assert!(committer.start_commit().is_none());
    complete(&committer, first, SyncMethod::Files);
    assert_eq!(run_next(&committer), [SMALL; 20]);
    assert!(committer.wanted_threads() <= 1);
}

#[test]
fn small_writes_and_the_metadata_log_do_not_wait_for_large_writes() {
    let committer = new_committer();
    let [large, other, small, metadata] = [LARGE, LARGE, SMALL, SMALL].map(BusyLog::new);
    committer.enqueue_all(vec![member(&large), member(&other)]);
    let slow = [start(&committer), start(&committer)];
    committer.enqueue(member(&small));
    let shared = start(&committer);
    committer.enqueue_priority(member(&metadata));
    assert_eq!(run_next(&committer), [SMALL]);
    assert_eq!((metadata.completed(), small.completed()), (vec![1], vec![]));
    complete(&committer, shared, SyncMethod::Files);
    assert_eq!((small.completed(), large.completed()), (vec![1], vec![]));
    assert_eq!(committer.wanted_threads(), 4);
    for commit in slow {
        assert_eq!(
            committer.oldest_commit(),
            Some(commit.selected.id),
            "stall detection should watch the oldest"
        );
        assert_eq!(complete(&committer, commit, SyncMethod::Files), [LARGE]);
    }
    assert_eq!(committer.oldest_commit(), None);
}

#[test]
fn member_is_not_asked_for_more_data_until_its_earlier_data_is_synced() {
    let (committer, log) = (new_committer(), BusyLog::new(LARGE));
    committer.enqueue_all(vec![member(&log), member(&log)]);
    let first = start(&committer);
    assert!(
        committer.start_commit().is_none(),
        "a member that is queued twice should be synced once"
    );
    committer.enqueue(member(&log));
    assert!(run_next(&committer).is_empty() && committer.start_commit().is_none());
    assert_eq!(*log.tickets.lock(), 1);
    complete(&committer, first, SyncMethod::Files);
    assert_eq!(run_next(&committer), [LARGE]);
    assert_eq!(log.completed(), [1, 2]);

    committer.enqueue_priority(member(&log));
    let third = start(&committer);
    committer.enqueue_priority(member(&log));
    assert!(committer.start_commit().is_none());
    complete(&committer, third, SyncMethod::Files);
    run_next(&committer);
    assert_eq!(log.completed(), [1, 2, 3, 4]);
}

#[test]
fn members_are_notified_only_after_what_the_shared_commit_left_is_synced() {
    let committer = new_committer();
    let (plain, rolled) = (
        BusyLog::new(SMALL),
        BusyLog::with_dirs(SMALL, vec!["/d/t-0".into()]),
    );
    committer.enqueue_all(vec![member(&plain), member(&rolled)]);
    complete(
        &committer,
        start(&committer),
        SyncMethod::WalSyncedExceptDirs,
    );
    assert_eq!((plain.completed(), rolled.completed()), (vec![1], vec![]));
    assert_eq!(
        run_next(&committer),
        [0],
        "only the directory should be left to sync"
    );
    committer.enqueue_all(vec![member(&plain), member(&rolled)]);
    complete(&committer, start(&committer), SyncMethod::Declined);
    assert_eq!((plain.completed(), rolled.completed()), (vec![1], vec![1]));
    for commit in [start(&committer), start(&committer)] {
        assert!(commit.selected.pending_syncs[0].bypasses_wal);
        assert_eq!(complete(&committer, commit, SyncMethod::Files), [SMALL]);
    }
    assert_eq!(
        (plain.completed(), rolled.completed()),
        (vec![1, 2], vec![1, 2])
    );
}

#[test]
fn shared_commit_leaves_members_beyond_its_size_limit_to_the_next() {
    let (committer, bytes) = (new_committer(), MAX_SHARED_COMMIT_BYTES / 64);
    committer.enqueue_all((0..70).map(|_| member(&BusyLog::new(bytes))).collect());
    assert_eq!(
        [run_next(&committer).len(), run_next(&committer).len()],
        [64, 6]
    );
    assert!(committer.start_commit().is_none());
}

#[test]
fn failure_of_one_commit_fails_the_concurrent_and_the_waiting_ones() {
    let (committer, logs) = (new_committer(), [LARGE; 3].map(BusyLog::new));
    committer.enqueue_all(logs.iter().map(member).collect());
    let (mut failing, concurrent) = (start(&committer), start(&committer));
    failing.sync(&|_| Err(disk_error()));
    let reports = Mutex::new(0);
    committer.finish_commit(failing, &|_| *reports.lock() += 1);
    complete(&committer, concurrent, SyncMethod::Files);
    committer.close();
    committer.run(&|_| panic!("a failed log dir was synced"), &|_| {
        *reports.lock() += 1
    });
    assert_eq!(*reports.lock(), 1);
    assert!(logs.iter().all(|log| log.completed() == [-1]));
}

/// Each large sync blocks until six are in progress, and until a small write and the metadata log have been synced.
#[test]
fn eight_threads_run_six_large_syncs_at_once_and_keep_two_threads_free() {
    let (committer, logs) = (new_committer(), [LARGE; 20].map(BusyLog::new));
    // The numbers of large and of small syncs that have begun.
    let (counts, changed) = (Mutex::new((0_usize, 0_usize)), Condvar::new());
    let wait_for = |is_reached: &dyn Fn((usize, usize)) -> bool| {
        let mut counts = counts.lock();
        while !is_reached(*counts)
            && !changed
                .wait_for(&mut counts, Duration::from_secs(60))
                .timed_out()
        {}
        *counts
    };
    let seen_by_small_syncs = Mutex::new(Vec::new());
    let sync = |tickets: &[PendingLogSync]| -> Result<SyncMethod, DiskError> {
        if tickets[0].is_large() {
            counts.lock().0 += 1;
        } else {
            let mut counts = counts.lock();
            seen_by_small_syncs.lock().push(counts.0);
            counts.1 += 1;
        }
        changed.notify_all();
        wait_for(&|(_, small)| small == 2);
        Ok(SyncMethod::Files)
    };
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| committer.run(&sync, &|error| panic!("{error}")));
        }
        while committer.queue.lock().threads.sleeping < 8 {
            std::thread::yield_now();
        }
        committer.enqueue_all(logs.iter().map(member).collect());
        wait_for(&|(large, _)| large >= 6);
        committer.enqueue(member(&BusyLog::new(SMALL)));
        committer.enqueue_priority(member(&BusyLog::new(SMALL)));
        wait_for(&|(_, small)| small == 2);
        committer.close();
    });
    assert_eq!(*seen_by_small_syncs.lock(), [6, 6]);
    assert!(logs.iter().all(|log| log.completed() == [1]));
}
