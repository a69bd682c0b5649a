use super::{Commit, Committer, LAG_MS_MAX};
use parking_lot::Mutex;
use partition_log::{DiskError, PendingLogSync};
use std::sync::Arc;
use test_util::ManualClock;
use types::{Clock, Monotonic, Offset};

#[derive(Default)]
struct Member {
    seen: Mutex<Vec<&'static str>>,
}

impl Commit for Member {
    fn ticket(&self, _: &Committer) -> Result<Option<PendingLogSync>, DiskError> {
        self.seen.lock().push("ticket");
        Ok(Some(PendingLogSync {
            writes: vec![],
            dirs: vec![],
            up_to: Offset(1),
            cuts: 0,
            dir_cuts: 0,
            key: None,
            gives_way: false,
        }))
    }
    fn synced(self: Arc<Self>, _: &PendingLogSync) {
        self.seen.lock().push("synced");
    }
    fn failed(&self, _: &Committer, _: &DiskError) {
        self.seen.lock().push("failed");
    }
    fn reminded(self: Arc<Self>, _: Monotonic) {
        self.seen.lock().push("reminded");
    }
}

fn broken() -> DiskError {
    DiskError { action: "sync", path: "/d".into(), source: Arc::new(std::io::Error::other("EIO")) }
}

#[test]
fn queued_members_are_committed_before_close() {
    let (committer, member) = (Committer::new(Arc::new(ManualClock::default())), Arc::new(Member::default()));
    committer.enqueue(Arc::clone(&member) as Arc<dyn Commit>);
    committer.close();
    committer.run(&|_| Ok(()), &|_| panic!("nothing failed"));
    assert_eq!(*member.seen.lock(), ["ticket", "synced"]);
}

#[test]
fn next_round_is_awaited_only_while_request_waits() {
    let (committer, member) = (Committer::new(Arc::new(ManualClock::default())), Arc::new(Member::default()));
    committer.enqueue_unawaited(Arc::clone(&member) as Arc<dyn Commit>);
    assert!(!committer.is_awaited());
    let round = committer.begin().expect("it begins at once");
    committer.enqueue(Arc::clone(&member) as Arc<dyn Commit>);
    committer.enqueue_unawaited(member);
    committer.finish(round, &|_| panic!("nothing failed"));
    assert!(committer.is_awaited());
    assert!(committer.begin().is_some() && !committer.is_awaited());
}

#[test]
fn failed_sync_is_never_retried() {
    let (committer, member) = (Committer::new(Arc::new(ManualClock::default())), Arc::new(Member::default()));
    let syncs = Mutex::new(0);
    committer.enqueue(Arc::clone(&member) as Arc<dyn Commit>);
    committer.close();
    let fail_once = |_: &[PendingLogSync]| {
        *syncs.lock() += 1;
        // A second sync would succeed, as it does in the kernel.
        if *syncs.lock() == 1 {
            committer.enqueue(Arc::clone(&member) as Arc<dyn Commit>);
            Err(broken())
        } else {
            Ok(())
        }
    };
    let told = Mutex::new(0);
    committer.run(&fail_once, &|_| *told.lock() += 1);
    assert_eq!(*told.lock(), 1);
    assert_eq!((*syncs.lock(), member.seen.lock().clone()), (1, vec!["ticket", "failed", "failed"]));
}

#[test]
fn round_fails_if_log_dir_fails_concurrently() {
    let (committer, member) = (Committer::new(Arc::new(ManualClock::default())), Arc::new(Member::default()));
    committer.enqueue(Arc::clone(&member) as Arc<dyn Commit>);
    let mut round = committer.begin().expect("somebody is queued");
    committer.break_with(&broken());
    round.sync(&|_| Ok(()));
    let told = Mutex::new(0);
    committer.finish(round, &|_| *told.lock() += 1);
    assert_eq!((*told.lock(), member.seen.lock().clone()), (1, vec!["ticket", "failed"]));
}

#[test]
fn failed_write_stops_all_commits_in_log_dir() {
    let (committer, member) = (Committer::new(Arc::new(ManualClock::default())), Arc::new(Member::default()));
    committer.break_with(&broken());
    committer.close();
    let told = Mutex::new(0);
    let lost = |_: &DiskError| {
        *told.lock() += 1;
        committer.enqueue(Arc::clone(&member) as Arc<dyn Commit>);
    };
    committer.run(&|_| panic!("a broken log dir was synced"), &lost);
    assert_eq!((*told.lock(), member.seen.lock().clone()), (1, vec!["failed"]));
}

#[test]
fn deferred_member_is_committed_at_deadline_and_not_earlier() {
    let clock = Arc::new(ManualClock::default());
    let committer = Committer::new(Arc::clone(&clock) as Arc<dyn Clock>);
    let (idle, urgent) = (Arc::new(Member::default()), Arc::new(Member::default()));
    let round = || {
        let mut round = committer.begin()?;
        round.sync(&|_| Ok(()));
        committer.finish(round, &|_| panic!("nothing failed"));
        Some(())
    };
    committer.enqueue_later(Arc::clone(&idle) as Arc<dyn Commit>);
    assert_eq!(round(), None);
    clock.advance(LAG_MS_MAX.unsigned_abs() - 1);
    committer.enqueue(Arc::clone(&urgent) as Arc<dyn Commit>);
    assert_eq!(round(), Some(()));
    assert_eq!(
        (urgent.seen.lock().len(), idle.seen.lock().len()),
        (2, 0),
        "a round that is waited for carries no other"
    );
    assert_eq!(round(), None);
    clock.advance(1);
    assert_eq!(round(), Some(()));
    assert_eq!(*idle.seen.lock(), ["ticket", "synced"]);
    assert_eq!(round(), None);
}

#[test]
fn deferred_member_is_committed_on_close_and_fails_on_error() {
    let (committer, member) = (Committer::new(Arc::new(ManualClock::default())), Arc::new(Member::default()));
    committer.enqueue_later(Arc::clone(&member) as Arc<dyn Commit>);
    committer.close();
    committer.run(&|_| Ok(()), &|_| panic!("nothing failed"));
    assert_eq!(*member.seen.lock(), ["ticket", "synced"]);
    committer.enqueue_later(Arc::clone(&member) as Arc<dyn Commit>);
    committer.break_with(&broken());
    committer.run(&|_| panic!("a broken log dir was synced"), &|_| {});
    assert_eq!(*member.seen.lock(), ["ticket", "synced", "failed"]);
}

#[test]
fn only_latest_reminder_fires_at_its_time_or_on_close() {
    let clock = Arc::new(ManualClock::default());
    let (committer, member) = (Committer::new(Arc::clone(&clock) as Arc<dyn Clock>), Arc::new(Member::default()));
    let remind = |millis| committer.remind(clock.monotonic().plus_millis(millis), Arc::clone(&member) as _);
    remind(1);
    remind(2);
    for reminders in [0, 1, 1] {
        clock.advance(1);
        assert!(committer.begin().is_none());
        assert_eq!(member.seen.lock().len(), reminders);
    }
    remind(5);
    committer.close();
    committer.run(&|_| panic!("nothing is to be synced"), &|_| panic!("nothing failed"));
    assert_eq!(*member.seen.lock(), ["reminded", "reminded"]);
}

#[test]
fn caller_commits_inline_only_if_idle_and_disk_is_fast() {
    let clock = Arc::new(ManualClock::default());
    let committer = Committer::new(Arc::clone(&clock) as Arc<dyn Clock>);
    let is_committed_here = || {
        let member = Arc::new(Member::default());
        committer.commit_here(vec![Arc::clone(&member) as Arc<dyn Commit>], &|_| Ok(()), &|_| panic!("nothing failed"));
        *member.seen.lock() == ["ticket", "synced"]
    };
    assert!(is_committed_here());
    committer.enqueue(Arc::new(Member::default()));
    let round = committer.begin().expect("somebody is queued");
    assert!(!is_committed_here() && committer.begin().is_none(), "the round under way may yet fail");
    clock.advance(3);
    committer.finish(round, &|_| panic!("nothing failed"));
    assert!(!is_committed_here(), "the last round was slow");
    let round = committer.begin().expect("both are left to the committer");
    committer.finish(round, &|_| panic!("nothing failed"));
    assert!(is_committed_here());
}
