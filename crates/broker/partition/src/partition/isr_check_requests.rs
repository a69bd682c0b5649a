//! Adds a partition to the next ISR check while its leader may be waiting for a follower.

use super::{LockedPartitionState, Partition};
use std::sync::Arc;

impl Partition {
    /// Requests an ISR check. The check takes the partition's lock, so it also reveals a write that hangs on the disk.
    pub(super) fn request_isr_check(self: &Arc<Self>, state: &mut LockedPartitionState) {
        if !state.is_isr_check_requested {
            state.is_isr_check_requested = true;
            self.dir_context
                .load()
                .isr_check_requests
                .lock()
                .push(Arc::downgrade(self));
        }
    }

    /// Requests an ISR check if this replica leads, and waits for its in-sync followers to commit records.
    pub(super) fn request_isr_check_if_uncommitted(
        self: &Arc<Self>,
        state: &mut LockedPartitionState,
    ) {
        let has_followers = state.replica.is_leader() && state.replica.isr_size() > 1;
        if has_followers && state.is_open() && state.replica.high_watermark() < state.log.log_end()
        {
            self.request_isr_check(state);
        }
    }

    /// Records that a check has taken this partition's request, and requests the next check if that is still needed.
    pub(crate) fn renew_isr_check_request(self: &Arc<Self>) {
        let mut state = self.lock();
        state.is_isr_check_requested = false;
        self.request_isr_check_if_uncommitted(&mut state);
    }
}

#[cfg(test)]
mod tests {
    use crate::partition::testing::{
        drain_commits, elect_leader, new_leader_partition, sample_batch,
    };
    use log_dirs::Committer;
    use partition_log::{Disk, FaultyMemDisk};
    use replication::FollowerIdentity;
    use std::path::Path;
    use std::sync::Arc;
    use test_util::ManualClock;
    use types::{BrokerEpoch, MonotonicTime, NodeId, Offset, Timestamp};

    #[test]
    fn leader_requests_isr_checks_only_while_it_waits_for_a_follower() {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d")).unwrap();
        let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
        let partition = new_leader_partition(&disk, &committer, 0);
        let run_check = || {
            let requests =
                std::mem::take(&mut *partition.dir_context.load().isr_check_requests.lock());
            requests
                .iter()
                .for_each(|_| partition.renew_isr_check_request());
            requests.len()
        };
        elect_leader(&partition, 1, 1, (2, 2));
        assert_eq!(run_check(), 0, "an idle partition should need no check");
        for _ in 0..2 {
            partition
                .append_internal(&sample_batch(), Timestamp(0))
                .unwrap();
        }
        drain_commits(&disk, &committer, std::slice::from_ref(&partition));
        assert_eq!([run_check(), run_check()], [1, 1]);
        elect_leader(&partition, 2, 2, (2, 2));
        assert_eq!(
            [run_check(), run_check()],
            [1, 0],
            "a follower should need no check"
        );
        elect_leader(&partition, 1, 3, (2, 2));
        assert_eq!(
            run_check(),
            1,
            "a new leader should check the followers that lack its records"
        );
        let follower = FollowerIdentity {
            node: NodeId(2),
            broker_epoch: BrokerEpoch(1),
        };
        assert!(
            partition
                .lock()
                .replica
                .on_follower_fetch(MonotonicTime(0), follower, Offset(2))
        );
        assert_eq!([run_check(), run_check()], [1, 0]);
    }
}
