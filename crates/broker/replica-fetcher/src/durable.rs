//! How copiers wait for their records to be on disk.
//!
//! A copier has nothing to do meanwhile, so it saves two changes of threads by making the sync itself. But all copiers
//! share a thread. So it leaves the sync to the committer when others are busy too, or when the node has a second log
//! dir, which a hanging disk must not stop.

use crate::Dependencies;
use log_dirs::Committer;
use partition::flush::sync_round;
use partition::partition::{CommitGroup, Partition, Signal};
use partition_log::SyncTicket;
use std::cell::Cell;
use std::sync::Arc;
use tokio::time::Duration;
use types::NodeId;

/// How long a commit may take before the copier looks again whether the disk has failed.
const COMMIT_PATIENCE: Duration = Duration::from_secs(5);
/// A follower that catches up waits for its disk after this many bytes. Each such wait leaves the network idle.
const AHEAD_BYTES_MAX: usize = 12 << 20;
/// The same while requests wait for a commit of this node, which cannot begin before the follower's has ended.
const AHEAD_OF_REQUESTS_BYTES_MAX: usize = 3 << 20;

/// Which thread may sync copied records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syncs {
    /// The copiers' own, too.
    MayBlock,
    /// Only the committers. The simulator cuts their rounds into steps.
    ByCommitters,
}

/// The commits of a node's copiers.
pub(super) struct Commits {
    syncs: Syncs,
    /// The leader whose records were committed last.
    last: Cell<NodeId>,
}

impl Commits {
    pub(super) fn new(syncs: Syncs) -> Self {
        Self { syncs, last: Cell::new(NodeId::NONE) }
    }

    /// Waits until partitions that are copied from `leader` have nothing left to sync, all in one round of their log
    /// dirs.
    pub(super) async fn wait(&self, deps: &Dependencies, leader: NodeId, partitions: &[Arc<Partition>]) {
        let is_alone = self.last.replace(leader) == leader;
        wait(deps, partitions, if is_alone { self.syncs } else { Syncs::ByCommitters }).await;
    }
}

/// Whether a copier has to wait for its disk. It has appended `ahead_bytes` since it last did.
pub(super) fn is_too_far_ahead<'a>(ahead_bytes: usize, mut committers: impl Iterator<Item = &'a Committer>) -> bool {
    ahead_bytes > AHEAD_BYTES_MAX
        || (ahead_bytes > AHEAD_OF_REQUESTS_BYTES_MAX && committers.any(Committer::is_awaited))
}

/// Waits until `partitions` have nothing left to sync.
pub(super) async fn wait(deps: &Dependencies, partitions: &[Arc<Partition>], syncs: Syncs) {
    let signal = Arc::new(Signal::default());
    loop {
        let mut group = CommitGroup::default();
        signal.expect(partitions.len());
        let mut waits = 0;
        for partition in partitions {
            match partition.wait_durable(&signal, &mut group) {
                true => waits += 1,
                false => signal.tell(),
            }
        }
        if waits == 0 {
            return;
        }
        match &deps.manager.log_dirs[..] {
            [handle] if syncs == Syncs::MayBlock => {
                let sync = |tickets: &[SyncTicket]| {
                    sync_round(handle, &deps.context.metrics, deps.context.clock.as_ref(), tickets)
                };
                handle.committer.commit_here(group.take(), &sync, &|error| handle.set_offline(error));
            }
            _ => drop(group),
        }
        let told = tokio::time::timeout(COMMIT_PATIENCE, signal.notified()).await;
        partitions.iter().for_each(|partition| partition.forget(&signal));
        if told.is_err() {
            tracing::warn!("flushing replicated records to disk is taking more than 5 s");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::is_too_far_ahead;
    use log_dirs::{Commit, Committer};
    use partition_log::{DiskError, SyncTicket};
    use std::sync::Arc;
    use test_util::ManualClock;

    struct Clean;

    impl Commit for Clean {
        fn ticket(&self, _: &Committer) -> Result<Option<SyncTicket>, DiskError> {
            Ok(None)
        }
        fn synced(self: Arc<Self>, _: &SyncTicket) {}
        fn failed(&self, _: &Committer, _: &DiskError) {}
    }

    #[test]
    fn a_follower_that_catches_up_waits_for_its_disk_sooner_while_requests_wait_for_a_commit() {
        let committer = Committer::new(Arc::new(ManualClock::default()));
        let waits = || [3, 4, 13].map(|mebibytes| is_too_far_ahead(mebibytes << 20, [&committer].into_iter()));
        committer.enqueue_unawaited(Arc::new(Clean));
        assert_eq!(waits(), [false, false, true]);
        committer.enqueue(Arc::new(Clean));
        assert_eq!(waits(), [false, true, true]);
    }
}
