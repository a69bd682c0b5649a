mod concurrency;

use super::{Committer, GroupCommitMember, LAG_MS_MAX};
use parking_lot::Mutex;
use partition_log::{DiskError, PendingLogSync, SyncMethod};
use std::sync::Arc;
use test_util::ManualClock;
use types::{Clock, MonotonicTime, Offset};

#[derive(Default)]
struct TestMember {
    events: Mutex<Vec<&'static str>>,
}

impl GroupCommitMember for TestMember {
    fn take_pending_sync(&self, _: &Committer) -> Result<Option<PendingLogSync>, DiskError> {
        self.events.lock().push("ticket");
        Ok(Some(PendingLogSync {
            writes: vec![],
            dirs: vec![],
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
        self.events.lock().push("synced");
    }
    fn on_disk_failure(&self, _: &Committer, _: &DiskError) {
        self.events.lock().push("failed");
    }
    fn on_timer(self: Arc<Self>, _: MonotonicTime) {
        self.events.lock().push("reminded");
    }
}

fn disk_error() -> DiskError {
    DiskError {
        action: "sync",
        path: "/d".into(),
        source: Arc::new(std::io::Error::other("EIO")),
    }
}

#[test]
fn queued_members_are_committed_before_close() {
    let (committer, member) = (
        Committer::new(Arc::new(ManualClock::default())),
        Arc::new(TestMember::default()),
    );
    committer.enqueue(Arc::clone(&member) as Arc<dyn GroupCommitMember>);
    committer.close();
    committer.run(&|_| Ok(SyncMethod::Files), &|_| {
        panic!("unexpected disk failure")
    });
    assert_eq!(*member.events.lock(), ["ticket", "synced"]);
}

#[test]
fn has_waiters_is_true_only_while_a_request_waits_for_the_next_commit() {
    let (committer, member) = (
        Committer::new(Arc::new(ManualClock::default())),
        Arc::new(TestMember::default()),
    );
    committer.enqueue_background(Arc::clone(&member) as Arc<dyn GroupCommitMember>);
    assert!(!committer.has_waiters());
    let round = committer
        .start_commit()
        .expect("the round should start immediately");
    committer.enqueue(Arc::clone(&member) as Arc<dyn GroupCommitMember>);
    committer.enqueue_background(member);
    committer.finish_commit(round, &|_| panic!("unexpected disk failure"));
    assert!(committer.has_waiters());
    assert!(committer.start_commit().is_some() && !committer.has_waiters());
}

#[test]
fn failed_sync_is_never_retried() {
    let (committer, member) = (
        Committer::new(Arc::new(ManualClock::default())),
        Arc::new(TestMember::default()),
    );
    let syncs = Mutex::new(0);
    committer.enqueue(Arc::clone(&member) as Arc<dyn GroupCommitMember>);
    committer.close();
    let fail_once = |_: &[PendingLogSync]| {
        *syncs.lock() += 1;
        // Fail only the first sync. This imitates the kernel, which reports success when a failed sync is retried.
        if *syncs.lock() == 1 {
            committer.enqueue(Arc::clone(&member) as Arc<dyn GroupCommitMember>);
            Err(disk_error())
        } else {
            Ok(SyncMethod::Files)
        }
    };
    let report_count = Mutex::new(0);
    committer.run(&fail_once, &|_| *report_count.lock() += 1);
    assert_eq!(*report_count.lock(), 1);
    assert_eq!(
        (*syncs.lock(), member.events.lock().clone()),
        (1, vec!["ticket", "failed", "failed"])
    );
}

#[test]
fn commit_round_fails_if_log_dir_fails_during_the_round() {
    let (committer, member) = (
        Committer::new(Arc::new(ManualClock::default())),
        Arc::new(TestMember::default()),
    );
    committer.enqueue(Arc::clone(&member) as Arc<dyn GroupCommitMember>);
    let mut round = committer.start_commit().expect("a member should be queued");
    committer.report_failure(&disk_error());
    round.sync(&|_| Ok(SyncMethod::Files));
    let report_count = Mutex::new(0);
    committer.finish_commit(round, &|_| *report_count.lock() += 1);
    assert_eq!(
        (*report_count.lock(), member.events.lock().clone()),
        (1, vec!["ticket", "failed"])
    );
}

#[test]
fn failed_write_stops_all_commits_in_log_dir() {
    let (committer, member) = (
        Committer::new(Arc::new(ManualClock::default())),
        Arc::new(TestMember::default()),
    );
    committer.report_failure(&disk_error());
    committer.close();
    let report_count = Mutex::new(0);
    let lost = |_: &DiskError| {
        *report_count.lock() += 1;
        committer.enqueue(Arc::clone(&member) as Arc<dyn GroupCommitMember>);
    };
    committer.run(&|_| panic!("a failed log dir was synced"), &lost);
    assert_eq!(
        (*report_count.lock(), member.events.lock().clone()),
        (1, vec!["failed"])
    );
}

#[test]
fn deferred_member_is_committed_at_deadline_and_not_earlier() {
    let clock = Arc::new(ManualClock::default());
    let committer = Committer::new(Arc::clone(&clock) as Arc<dyn Clock>);
    let (idle, urgent) = (
        Arc::new(TestMember::default()),
        Arc::new(TestMember::default()),
    );
    let round = || {
        let mut round = committer.start_commit()?;
        round.sync(&|_| Ok(SyncMethod::Files));
        committer.finish_commit(round, &|_| panic!("unexpected disk failure"));
        Some(())
    };
    committer.enqueue_deferred(Arc::clone(&idle) as Arc<dyn GroupCommitMember>);
    assert_eq!(round(), None);
    clock.advance(LAG_MS_MAX.unsigned_abs() - 1);
    committer.enqueue(Arc::clone(&urgent) as Arc<dyn GroupCommitMember>);
    assert_eq!(round(), Some(()));
    assert_eq!(
        (urgent.events.lock().len(), idle.events.lock().len()),
        (2, 0),
        "a round with waiters should not include deferred members"
    );
    assert_eq!(round(), None);
    clock.advance(1);
    assert_eq!(round(), Some(()));
    assert_eq!(*idle.events.lock(), ["ticket", "synced"]);
    assert_eq!(round(), None);
}

#[test]
fn deferred_commit_runs_on_close_unless_log_dir_has_failed() {
    let (committer, member) = (
        Committer::new(Arc::new(ManualClock::default())),
        Arc::new(TestMember::default()),
    );
    committer.enqueue_deferred(Arc::clone(&member) as Arc<dyn GroupCommitMember>);
    committer.close();
    committer.run(&|_| Ok(SyncMethod::Files), &|_| {
        panic!("unexpected disk failure")
    });
    assert_eq!(*member.events.lock(), ["ticket", "synced"]);
    committer.enqueue_deferred(Arc::clone(&member) as Arc<dyn GroupCommitMember>);
    committer.report_failure(&disk_error());
    committer.run(&|_| panic!("a failed log dir was synced"), &|_| {});
    assert_eq!(*member.events.lock(), ["ticket", "synced", "failed"]);
}

#[test]
fn new_timer_replaces_previous_timer_of_same_member() {
    let clock = Arc::new(ManualClock::default());
    let (committer, member) = (
        Committer::new(Arc::clone(&clock) as Arc<dyn Clock>),
        Arc::new(TestMember::default()),
    );
    let remind = |millis| {
        committer.set_timer(
            clock.monotonic().plus_millis(millis),
            Arc::clone(&member) as _,
        )
    };
    remind(1);
    remind(2);
    for reminders in [0, 1, 1] {
        clock.advance(1);
        assert!(committer.start_commit().is_none());
        assert_eq!(member.events.lock().len(), reminders);
    }
    remind(5);
    committer.close();
    committer.run(&|_| panic!("unexpected sync"), &|_| {
        panic!("unexpected disk failure")
    });
    assert_eq!(*member.events.lock(), ["reminded", "reminded"]);
}

#[test]
fn commit_runs_inline_only_if_committer_is_idle_and_last_round_was_fast() {
    let clock = Arc::new(ManualClock::default());
    let committer = Committer::new(Arc::clone(&clock) as Arc<dyn Clock>);
    let commits_inline = || {
        let member = Arc::new(TestMember::default());
        committer.commit_inline(
            vec![Arc::clone(&member) as Arc<dyn GroupCommitMember>],
            &|_| Ok(SyncMethod::Files),
            &|_| panic!("unexpected disk failure"),
        );
        *member.events.lock() == ["ticket", "synced"]
    };
    assert!(commits_inline());
    committer.enqueue(Arc::new(TestMember::default()));
    let round = committer.start_commit().expect("a member should be queued");
    assert!(
        !commits_inline() && committer.start_commit().is_none(),
        "no commit should start while a round that may fail is in progress"
    );
    clock.advance(3);
    committer.finish_commit(round, &|_| panic!("unexpected disk failure"));
    assert!(
        !commits_inline(),
        "should not commit inline after a slow round"
    );
    let round = committer
        .start_commit()
        .expect("both members should be queued for the committer");
    committer.finish_commit(round, &|_| panic!("unexpected disk failure"));
    assert!(commits_inline());
}
