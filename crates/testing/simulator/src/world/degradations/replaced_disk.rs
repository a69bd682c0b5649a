//! An episode in which a machine gets an empty disk.

use crate::world::Simulation;
use partition_log::Disk;
use std::path::Path;

/// How long a voter is down while the others commit, in milliseconds. It exceeds the broker session timeout.
const ABSENCE_MS: i64 = 1_500;
/// How long an empty and a stale voter are left to themselves, in milliseconds. It spans several elections.
const MINORITY_MS: i64 = 1_500;

impl Simulation {
    /// Replaces a broker's disk as soon as the quorum can tolerate it, which is rare among the ordinary faults.
    pub(in crate::world) async fn run_replaced_disk_episode(&mut self) {
        let at = self.episodes.pick(self.options.broker_indexes());
        self.isolate().await;

        let is_voter = self.options.controller_indexes().contains(&at);
        if is_voter && !self.options.has_dynamic_quorum() {
            self.replace_disk_of_static_voter(at).await;
        } else if self.quorum_survives_without(at).await {
            self.wipe_disk(at);
        }

        self.episodes.is_isolated = false;
    }

    /// Leaves the latest metadata on only one of three voters, and keeps that one down. The voter with the empty disk
    /// must not help to elect the third.
    async fn replace_disk_of_static_voter(&mut self, at: usize) {
        let stale = (at + 1) % self.machines.len();
        let complete = (at + 2) % self.machines.len();
        self.expect_voters_to_catch_up().await;

        self.episodes.absent = vec![stale];
        self.kill_node(stale);
        self.run_for(ABSENCE_MS).await;

        self.episodes.absent = vec![complete];
        self.kill_node(complete);
        self.trace.record("wipe", [at as i64, 0, 0, 0]);
        self.model.event_counts.disk_wipes += 1;
        self.replace_disk(at);
        self.run_for(MINORITY_MS).await;

        self.episodes.absent.clear();
        self.isolate().await;
        self.expect_voters_to_catch_up().await;
    }

    async fn expect_voters_to_catch_up(&mut self) {
        let marker = Path::new("/d1")
            .join(raft_runtime::METADATA_DIR)
            .join("thalweg.catching-up");

        let problem = |world: &mut Simulation| {
            let mut voters = world.options.controller_indexes();
            let at = voters.find(|at| world.machines[*at].disk.file_len(&marker).is_ok())?;
            Some(format!("voter {} is still catching up", at + 1))
        };
        self.expect(problem, "without faults").await;
    }
}
