//! Runs each hand-off in many schedules. If a wakeup is lost, all threads block and shuttle reports a deadlock.

use partition_log::{DiskError, PendingLogSync, SyncMethod};
use shuttle::scheduler::RandomScheduler;
use shuttle::{Config, FailurePersistence, Runner, thread};
use std::sync::Arc;
use test_util::ManualClock;
use thalweg_thread_handoffs::{
    CommitGate, Committer, GroupCommitMember, Mutex, Partition, PendingHighWatermark, PrimitiveBug,
    WakeupSignal,
};
use types::{MonotonicTime, Offset};

const SEED: u64 = 1;
const SCHEDULES: usize = 1_000;

fn check_schedules(scenario: impl Fn() + Send + Sync + 'static) {
    let mut config = Config::new();
    config.failure_persistence = FailurePersistence::None;
    config.silence_warnings = true;

    Runner::new(RandomScheduler::new_from_seed(SEED, SCHEDULES), config).run(scenario);
}

/// A partition that always has data to sync, and one request that waits for it.
#[derive(Default)]
struct AwaitedPartition {
    synced: WakeupSignal,
}

impl GroupCommitMember for AwaitedPartition {
    fn take_pending_sync(&self, _: &Committer) -> Result<Option<PendingLogSync>, DiskError> {
        Ok(Some(PendingLogSync {
            writes: Vec::new(),
            dirs: Vec::new(),
            end_offset: Offset(1),
            truncation_count: 0,
            log_dir_truncation_count: 0,
            key: None,
            is_low_priority: false,
            bypasses_wal: false,
            round: None,
        }))
    }

    fn on_sync_complete(self: Arc<Self>, _: &PendingLogSync) {
        self.synced.notify_one();
    }

    fn on_disk_failure(&self, _: &Committer, error: &DiskError) {
        on_disk_error(error);
    }
}

fn on_disk_error(error: &DiskError) {
    panic!("unexpected disk error: {error}");
}

/// Runs two committer threads, and one request for each way to queue a partition.
fn commit_partitions(sync: fn(&[PendingLogSync]) -> Result<SyncMethod, DiskError>) {
    let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));

    let committer_threads = [(); 2].map(|()| {
        let committer = Arc::clone(&committer);
        thread::spawn(move || committer.run(&sync, &on_disk_error))
    });

    let requests = [Request::Queued, Request::Priority, Request::Inline].map(|request| {
        let committer = Arc::clone(&committer);
        thread::spawn(move || {
            let partition = Arc::new(AwaitedPartition::default());
            let member = Arc::clone(&partition) as Arc<dyn GroupCommitMember>;
            match request {
                Request::Queued => committer.enqueue(member),
                Request::Priority => committer.enqueue_priority(member),
                Request::Inline => committer.commit_inline(vec![member], &sync, &on_disk_error),
            }

            shuttle::future::block_on(partition.synced.notified());
        })
    });

    // Closing wakes every thread, which would hide a lost wakeup if a request were still waiting.
    join_all(requests);
    committer.close();
    join_all(committer_threads);
}

enum Request {
    Queued,
    Priority,
    Inline,
}

fn join_all(threads: impl IntoIterator<Item = thread::JoinHandle<()>>) {
    for thread in threads {
        thread.join().expect("the thread should not panic");
    }
}

#[test]
fn committer_syncs_every_queued_partition() {
    check_schedules(|| commit_partitions(|_| Ok(SyncMethod::Files)));
}

#[test]
fn committer_syncs_partitions_that_are_passed_on_to_separate_commits() {
    check_schedules(|| {
        commit_partitions(|syncs| {
            if syncs.iter().all(|sync| sync.bypasses_wal) {
                Ok(SyncMethod::Files)
            } else {
                Ok(SyncMethod::Declined)
            }
        });
    });
}

#[test]
#[should_panic(expected = "deadlock")]
fn checker_detects_committer_that_unlocks_before_it_waits() {
    PrimitiveBug::UnlockBeforeWait.enable();
    check_schedules(|| commit_partitions(|_| Ok(SyncMethod::Files)));
}

/// A request waits for two partitions. One commits its records, and the other loses its leadership.
fn wait_for_two_partitions() {
    let signal = Arc::new(WakeupSignal::default());
    signal.wake_after_notifications(2);

    let committing = thread::spawn({
        let signal = Arc::clone(&signal);
        move || signal.notify_one()
    });
    let resigning = thread::spawn({
        let signal = Arc::clone(&signal);
        move || {
            signal.mark_needs_recheck();
            signal.notify_one();
        }
    });

    assert!(
        !signal.is_fulfilled(),
        "uncommitted records would be acknowledged"
    );

    shuttle::future::block_on(signal.notified());
    assert!(
        signal.take_needs_recheck(),
        "the request was woken too early"
    );

    join_all([committing, resigning]);
}

#[test]
fn last_notification_wakes_request_which_sees_the_recheck() {
    check_schedules(wait_for_two_partitions);
}

#[test]
#[should_panic(expected = "deadlock")]
fn checker_detects_notification_that_is_not_counted() {
    PrimitiveBug::NonAtomicUpdate.enable();
    check_schedules(wait_for_two_partitions);
}

/// A coordinator shard whose only state is the high watermark that it has applied.
#[derive(Default)]
struct Shard {
    applied: Mutex<Offset>,
    pending: PendingHighWatermark,
}

impl Shard {
    fn apply_pending(&self) {
        while let Some((mut applied, offset)) = self.pending.try_take(&self.applied) {
            *applied = offset.max(*applied);
        }
    }
}

/// Two threads report a high watermark while `request` holds the shard's lock.
fn report_high_watermarks(request: fn(&Shard)) {
    let shard = Arc::new(Shard::default());

    let reporters = [Offset(1), Offset(2)].map(|offset| {
        let shard = Arc::clone(&shard);
        thread::spawn(move || {
            shard.pending.raise(offset);
            shard.apply_pending();
        })
    });
    request(&shard);
    join_all(reporters);

    let applied = *shard.applied.lock();
    assert_eq!(applied, Offset(2), "a high watermark was not applied");
}

#[test]
fn highest_reported_high_watermark_is_applied() {
    check_schedules(|| {
        report_high_watermarks(|shard| {
            drop(shard.applied.lock());
            shard.apply_pending();
        });
    });
}

#[test]
#[should_panic(expected = "a high watermark was not applied")]
fn checker_detects_lock_holder_that_checks_before_it_unlocks() {
    check_schedules(|| {
        report_high_watermarks(|shard| {
            let applied = shard.applied.lock();
            shard.apply_pending();
            drop(applied);
        });
    });
}

/// A leader whose log ends at offset 2, and whose followers have lanes 0 and 1.
struct GatedLeader {
    gate: CommitGate,
    durable_end: Mutex<Offset>,
    /// The high watermark, and the lanes of the ISR.
    locked: Mutex<(Offset, u8)>,
    /// A negative control: the gate learns of a new ISR only after the lanes have been read.
    publishes_late: bool,
}

impl GatedLeader {
    fn settle(&self, new_isr: Option<u8>) {
        let mut locked = self.locked.lock();
        let (high_watermark, isr) = &mut *locked;
        *isr = new_isr.unwrap_or(*isr);

        if !self.publishes_late {
            self.gate.publish(Offset(0), *isr);
        }
        let required = (0..2).filter(|lane| *isr & (1 << lane) != 0);
        let ends = required.map(|lane| self.gate.acknowledged_end(lane));
        let durable_end = *self.durable_end.lock();
        *high_watermark = ends.fold(durable_end, Offset::min).max(*high_watermark);

        self.gate.publish(Offset(0), *isr);
        self.gate.on_high_watermark(*high_watermark);
    }
}

/// The leader's disk and one follower pass both records, while the other follower leaves the ISR after the first.
fn pass_commit_gate(publishes_late: bool) {
    let leader = Arc::new(GatedLeader {
        gate: CommitGate::new(&Arc::new(Partition), Offset(0), Offset(0)),
        durable_end: Mutex::default(),
        locked: Mutex::default(),
        publishes_late,
    });
    leader.settle(Some(0b11));

    let parties = [(None, 2), (Some(0), 2), (Some(1), 1)].map(|(lane, last)| {
        let leader = Arc::clone(&leader);
        thread::spawn(move || {
            for end in (1..=last).map(Offset) {
                let needs_lock = if let Some(lane) = lane {
                    leader.gate.on_acknowledged(lane, end, None)
                } else {
                    *leader.durable_end.lock() = end;
                    leader.gate.on_durable(end, MonotonicTime(0))
                };

                if needs_lock {
                    leader.settle(None);
                }
            }
            if lane == Some(1) {
                leader.settle(Some(0b01));
            }
        })
    });
    join_all(parties);

    let (high_watermark, _) = *leader.locked.lock();
    assert_eq!(high_watermark, Offset(2), "nobody has locked the partition");
}

#[test]
fn last_party_to_pass_the_high_watermark_locks_the_partition() {
    check_schedules(|| pass_commit_gate(false));
}

#[test]
#[should_panic(expected = "nobody has locked the partition")]
fn checker_detects_isr_change_that_the_gate_learns_too_late() {
    check_schedules(|| pass_commit_gate(true));
}
