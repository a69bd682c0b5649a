//! Checks that committed records are identical on all nodes and never become uncommitted. This applies to topic
//! partitions and to the metadata log (invariants I5 and I9 in docs/internals/invariants.md).

use raft_runtime::QuorumStatus;
use std::collections::BTreeMap;
use types::{LeaderEpoch, NodeId, Offset, TopicIdPartition};

/// The records that nodes have considered committed.
#[derive(Debug, Default)]
pub(crate) struct CommittedRecords {
    /// For each partition, maps every high watermark observed on a replica to the leader epoch of the last record below
    /// that high watermark.
    epochs: BTreeMap<TopicIdPartition, BTreeMap<Offset, LeaderEpoch>>,
    /// The last quorum status of each running node.
    quorum_statuses: BTreeMap<NodeId, QuorumStatus>,
    /// The highest end offset that each node's metadata log has reached.
    max_end_offsets: BTreeMap<NodeId, Offset>,
    /// The highest high watermark of the metadata log, and the epoch in which it was first seen.
    metadata: (Offset, LeaderEpoch),
}

impl CommittedRecords {
    /// Checks that a replica's committed records match those of the other replicas. `end` is the end offset of its
    /// committed records, and `epoch` is the leader epoch of the last one. Comparing epochs is enough, because logs
    /// with the same epoch at an offset are identical up to that offset.
    pub(crate) fn check_replica(
        &mut self,
        key: TopicIdPartition,
        end: Offset,
        epoch: LeaderEpoch,
    ) -> Result<(), String> {
        let known = self.epochs.entry(key).or_default();
        if known.get(&end) == Some(&epoch) {
            return Ok(());
        }
        let newer_before = known
            .range(..=end)
            .next_back()
            .filter(|(_, other)| **other > epoch);
        let older_after = known
            .range(end..)
            .next()
            .filter(|(_, other)| **other < epoch);
        if let Some((at, other)) = newer_before.or(older_after) {
            return Err(format!(
                "I5: committed records end with epoch {epoch} at {end}, and with {other} at {at}"
            ));
        }
        known.insert(end, epoch);
        Ok(())
    }

    /// Checks a node's view of the quorum. `snapshot_end` is the end offset of its newest snapshot on disk. Returns
    /// whether the node has truncated its metadata log since the last check.
    pub(crate) fn check_quorum(
        &mut self,
        node: NodeId,
        now: QuorumStatus,
        snapshot_end: Offset,
    ) -> Result<bool, String> {
        let QuorumStatus {
            epoch,
            high_watermark,
            log_start,
            log_end,
            ..
        } = now;
        if snapshot_end < log_start {
            return Err(format!(
                "I9: the log of node {node} starts at {log_start}, its snapshots end at {snapshot_end}"
            ));
        }
        let furthest = self.max_end_offsets.entry(node).or_insert(log_end);
        *furthest = log_end.max(*furthest);
        let before = self
            .quorum_statuses
            .remove(&node)
            .unwrap_or_else(|| now.clone());
        if epoch < before.epoch || high_watermark < before.high_watermark {
            let was = format!(
                "epoch {} and high watermark {}",
                before.epoch, before.high_watermark
            );
            return Err(format!(
                "I9: node {node} regressed from {was} to {epoch} and {high_watermark}"
            ));
        }
        // Fail if the leader has loaded a snapshot from another node. Nothing else can move the log start offset past
        // the previous log end offset.
        if now.leader == node && log_start > before.log_end {
            return Err(format!(
                "I9: node {node} is the leader, but has loaded a snapshot that ends at {log_start}"
            ));
        }
        let (committed, committed_in) = self.metadata;
        if now.leader == node && epoch >= committed_in && log_end < committed {
            return Err(format!(
                "I9: the log of leader {node} ends at {log_end}, but {committed} was committed"
            ));
        }
        if now.leader == node && high_watermark > committed {
            // Accept a majority of either the old or the new voter set, because the voters may have changed since the
            // previous check. At the first check of a run, the state of the other nodes is not known yet.
            let is_backed = self.is_replicated_to_majority(&before, high_watermark)
                || self.is_replicated_to_majority(&now, high_watermark);
            if high_watermark > before.high_watermark && !is_backed {
                return Err(format!(
                    "I9: node {node} committed {high_watermark} without a majority; the logs end at {:?}",
                    self.max_end_offsets
                ));
            }
            self.metadata = (high_watermark, epoch);
        }
        self.quorum_statuses.insert(node, now);
        Ok(log_end < before.log_end)
    }

    /// Forgets the quorum status of a node that has exited, because the node must learn the high watermark again after
    /// a restart.
    pub(crate) fn on_node_exit(&mut self, node: NodeId) {
        self.quorum_statuses.remove(&node);
    }

    fn is_replicated_to_majority(&self, status: &QuorumStatus, end: Offset) -> bool {
        let reached = status
            .voters
            .iter()
            .filter(|voter| self.max_end_offsets.get(&voter.node) >= Some(&end));
        reached.count() * 2 > status.voters.len()
    }
}
