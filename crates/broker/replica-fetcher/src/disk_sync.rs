//! How replica fetchers wait for their records to be synced to disk.
//!
//! A fetcher has nothing else to do while it waits, so it normally performs the sync itself and saves two thread
//! switches. However, fetchers can share a thread, and the sync blocks that thread. A fetcher therefore leaves the
//! sync to the log directory's disk sync thread (`Committer`) if other fetchers are busy. It also does so if the node
//! has several log directories, so that one hanging disk cannot block replication to the others. A node's only disk
//! can still block the thread, until stall detection takes the node out of service.

use crate::context::ReplicationContext;
use log_dirs::Committer;
use partition::flush::sync_group_commit;
use partition::partition::{AwaitedRounds, CommitGroup, Partition, WakeupSignal};
use partition_log::PendingLogSync;
use std::cell::Cell;
use std::sync::Arc;
use tokio::time::Duration;
use types::{MonotonicTime, NodeId, Offset};

/// How long the fetcher waits for a disk sync before checking again whether the disk has failed.
const COMMIT_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// A fetcher counts as busy for this long after it has started to wait for a sync.
const BUSY_PERIOD: Duration = Duration::from_millis(2);
/// The maximum number of bytes that a catching-up follower has appended but not synced, unless a single response is
/// larger. The limit is high because the network is idle during each wait.
const MAX_UNSYNCED_BYTES: usize = 12 << 20;
/// While requests on this node are waiting for a disk sync, a follower with more unsynced bytes than this appends no
/// more. Those requests cannot complete until the follower's records have been synced too.
const MAX_UNSYNCED_BYTES_UNDER_LOAD: usize = 3 << 20;

/// Which threads may sync replicated records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerSyncMode {
    /// The replica fetcher thread may sync records itself, in addition to the log directories' disk sync threads.
    FetcherOrCommitters,
    /// Only the log directories' disk sync threads may sync. This lets the simulator run each phase of a sync
    /// separately.
    CommittersOnly,
}

/// The state that the replica fetchers of one thread share to decide which thread syncs their records to disk.
pub(super) struct FetcherCommitState {
    sync_mode: FollowerSyncMode,
    /// The leader whose fetcher has most recently started to wait for a sync, and the time at which it did.
    last_wait: Cell<Option<(NodeId, MonotonicTime)>>,
}

impl FetcherCommitState {
    pub(super) fn new(sync_mode: FollowerSyncMode) -> Self {
        Self {
            sync_mode,
            last_wait: Cell::new(None),
        }
    }

    /// Records that the fetcher of `leader` starts to wait for a sync, and returns which threads may perform it.
    pub(super) fn start_wait(&self, leader: NodeId, now: MonotonicTime) -> FollowerSyncMode {
        let previous = self.last_wait.replace(Some((leader, now)));

        let is_other_fetcher_busy =
            previous.is_some_and(|(other, at)| other != leader && now.since(at) < BUSY_PERIOD);
        if is_other_fetcher_busy {
            FollowerSyncMode::CommittersOnly
        } else {
            self.sync_mode
        }
    }
}

/// Returns whether a fetcher must wait for a sync before it appends a response of up to `response_bytes`.
/// `unsynced_bytes` is the amount appended since its last wait.
pub(super) fn exceeds_unsynced_limit<'a>(
    unsynced_bytes: usize,
    response_bytes: usize,
    mut committers: impl Iterator<Item = &'a Committer>,
) -> bool {
    let would_exceed_limit =
        unsynced_bytes > 0 && unsynced_bytes + response_bytes > MAX_UNSYNCED_BYTES;
    if would_exceed_limit {
        return true;
    }

    unsynced_bytes > MAX_UNSYNCED_BYTES_UNDER_LOAD && committers.any(Committer::has_waiters)
}

/// Waits until each of `partitions` has synced the records below its offset, or never will. Partitions in the same log
/// directory share one sync. Requests the commit of `rounds` together with theirs, but does not wait for that.
pub(super) async fn wait_until_synced(
    deps: &ReplicationContext,
    partitions: &[(Arc<Partition>, Offset)],
    rounds: &AwaitedRounds,
    syncs: FollowerSyncMode,
) {
    let mut group = CommitGroup::default();
    rounds.request_commits(&mut group);
    if partitions.is_empty() {
        return start_commit(deps, group, syncs);
    }

    let signal = Arc::new(WakeupSignal::default());
    loop {
        // Wake only once, when all partitions are done. Those with nothing to sync are counted off below.
        signal.wake_after_notifications(partitions.len());

        let mut has_unsynced = false;
        for (partition, end) in partitions {
            let is_unsynced = partition.watch_for_sync(*end, &signal, &mut group);
            if is_unsynced {
                has_unsynced = true;
            } else {
                signal.notify_one();
            }
        }

        start_commit(deps, std::mem::take(&mut group), syncs);
        if !has_unsynced {
            return;
        }

        let notified = tokio::time::timeout(COMMIT_WAIT_TIMEOUT, signal.notified()).await;
        for (partition, _) in partitions {
            partition.unwatch(&signal);
        }
        if notified.is_err() {
            tracing::warn!("flushing replicated records to disk is taking more than 5 s");
        }
    }
}

/// Syncs `group` on this thread if `syncs` allows it and the node has only one log directory. Otherwise leaves the sync
/// to the disk sync threads.
fn start_commit(deps: &ReplicationContext, group: CommitGroup, syncs: FollowerSyncMode) {
    let handle = match &deps.replica_manager.log_dirs[..] {
        [handle] if syncs == FollowerSyncMode::FetcherOrCommitters => handle,
        _ => {
            // Dropping the group requests the sync.
            drop(group);
            return;
        }
    };

    let members = group.into_members();
    if members.is_empty() {
        return;
    }

    let context = &deps.context;
    let sync = |tickets: &[PendingLogSync]| {
        sync_group_commit(handle, &context.metrics, context.clock.as_ref(), tickets)
    };
    handle
        .committer
        .commit_inline(members, &sync, &|error| handle.set_offline(error));
}

#[cfg(test)]
mod tests {
    use super::{
        FetcherCommitState, FollowerSyncMode, MonotonicTime, NodeId, exceeds_unsynced_limit,
    };
    use log_dirs::{Committer, GroupCommitMember};
    use partition_log::{DiskError, PendingLogSync};
    use std::sync::Arc;
    use test_util::ManualClock;

    struct NoopCommitHooks;

    impl GroupCommitMember for NoopCommitHooks {
        fn take_pending_sync(&self, _: &Committer) -> Result<Option<PendingLogSync>, DiskError> {
            Ok(None)
        }
        fn on_sync_complete(self: Arc<Self>, _: &PendingLogSync) {}
        fn on_disk_failure(&self, _: &Committer, _: &DiskError) {}
    }

    #[test]
    fn fetcher_syncs_on_its_own_thread_unless_another_has_just_waited() {
        use FollowerSyncMode::{CommittersOnly, FetcherOrCommitters};

        let state = FetcherCommitState::new(FetcherOrCommitters);
        let start_wait =
            |leader, at_ms| state.start_wait(NodeId(leader), MonotonicTime(0).plus_millis(at_ms));

        assert_eq!(start_wait(1, 0), FetcherOrCommitters);
        assert_eq!(start_wait(1, 1), FetcherOrCommitters);
        assert_eq!(start_wait(2, 2), CommittersOnly);
        assert_eq!(start_wait(1, 10), FetcherOrCommitters);
    }

    #[test]
    fn catching_up_follower_syncs_sooner_when_requests_are_waiting() {
        let committer = Committer::new(Arc::new(ManualClock::default()));
        let waits = || {
            [3, 4, 13].map(|mebibytes| {
                exceeds_unsynced_limit(mebibytes << 20, 0, [&committer].into_iter())
            })
        };
        committer.enqueue_background(Arc::new(NoopCommitHooks));
        assert_eq!(waits(), [false, false, true]);
        committer.enqueue(Arc::new(NoopCommitHooks));
        assert_eq!(waits(), [false, true, true]);
    }

    #[test]
    fn unsynced_limit_includes_the_response_in_flight() {
        let waits = |unsynced: usize, response: usize| {
            exceeds_unsynced_limit(unsynced << 20, response << 20, [].iter())
        };
        assert_eq!(
            [waits(4, 8), waits(6, 8), waits(0, 16)],
            [false, true, false]
        );
    }
}
