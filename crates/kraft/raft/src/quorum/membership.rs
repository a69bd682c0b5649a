//! Voter changes (KIP-853): the leader writes a record that adds, removes or updates one voter, and the record takes
//! effect immediately.
//!
//! Invariants:
//! - A change starts only after the previous change and a record of the leader's own epoch are committed. Any two
//!   majorities that can make decisions therefore overlap.
//! - A removed leader continues to lead until its removal is committed, but does not count itself toward the majority.
//!
//! A replica asks its leader to update its own entry in the voters record: either its address has changed, or it wants
//! to join as a voter (KIP-1186).

use super::election::{FollowerState, Role};
use super::{InjectedBug, Quorum, RaftOutput, ReplicaState, RequestId, VoterState, add_control};
use crate::message::{Request, Response, VoterChange, VoterChangeOutcome};
use crate::voters::VoterSet;
use record::BatchBuilder;
use record::control::{ControlType, KRaftVersion, Voter};
use std::collections::BTreeMap;
use types::{LeaderEpoch, NodeId, Offset, Uuid};

impl Quorum {
    /// Updates the state tracked for each voter after the voter set has changed, adding new voters and dropping removed
    /// ones.
    pub(super) fn on_voters_changed(&mut self) {
        let voters = self.voters.latest().voters.values();
        self.voter_states = voters
            .map(|voter| (voter.node, self.voter_state(voter)))
            .collect();

        let peers = self.peers();
        if let Role::Leader(leading) = &mut self.role {
            leading
                .last_fetch_by_voter
                .retain(|node, _| peers.contains(node));
            for node in peers {
                leading.last_fetch_by_voter.entry(node).or_insert(self.now);
            }
        }
    }

    /// Returns the state tracked for `voter`, or an initial state if the voter or its directory is new.
    fn voter_state(&self, voter: &Voter) -> VoterState {
        if let Some(state) = self.voter_states.get(&voter.node)
            && state.directory_id == voter.directory_id
        {
            return *state;
        }

        let durable_end_offset = if voter.node == self.local_id() {
            self.durable_end_offset
        } else {
            Offset::NONE
        };
        VoterState {
            directory_id: voter.directory_id,
            durable_end_offset,
        }
    }

    /// Returns whether this node may become leader.
    ///
    /// A removed voter may still lead until its removal is committed, because it may be the only node that has the
    /// removal record and the remaining voters may need its log. The node may also lead if a candidate's vote request
    /// has shown that the election cannot complete otherwise (see `must_start_election`).
    pub(super) fn may_lead(&self) -> bool {
        if self.is_voter() || self.must_start_election {
            return true;
        }

        let local = &self.settings.local_replica;
        let committed_voters = self.voters.voters_at(self.high_watermark);
        committed_voters.contains_replica(local.node, local.directory_id)
    }

    /// Returns the entry that `voters` should have for this node. If this node has no configured endpoints, the entry
    /// keeps those already listed in `voters`.
    fn local_voter_entry(&self, voters: &VoterSet) -> Voter {
        let mut entry = self.settings.local_replica.clone();
        if entry.endpoints.is_empty()
            && let Some(listed) = voters.voters.get(&entry.node)
        {
            entry.endpoints.clone_from(&listed.endpoints);
        }
        entry
    }

    /// Returns the voter set that a new leader must write to the log. Returns `None` if the quorum is static, or if the
    /// log already has a voters record with the leader's current address.
    pub(super) fn voters_to_write(&self) -> Option<VoterSet> {
        let latest = self.voters.latest();
        let is_dynamic = latest.kraft_version > 0;
        if !is_dynamic {
            return None;
        }

        let mut voters = latest.clone();
        if self.is_voter() {
            voters
                .voters
                .insert(self.local_id(), self.local_voter_entry(latest));
        }

        let is_in_log = self.voters.latest_offset() != Offset::NONE;
        if is_in_log && voters == *latest {
            return None;
        }
        Some(voters)
    }

    /// Adds a voters record to the leader's next batch and applies it immediately. Returns the record's offset.
    pub(super) fn add_voters(&mut self, batch: &mut BatchBuilder, voters: VoterSet) -> Offset {
        let level = voters.kraft_version;
        // Voters without an offset come from the configuration or the bootstrap snapshot, not from the log.
        let is_level_in_log = self.voters.latest_offset() != Offset::NONE
            && self.voters.latest().kraft_version == level;
        if !is_level_in_log {
            add_control(
                batch,
                self.wall_time,
                ControlType::KRaftVersion,
                &KRaftVersion { level }.encode(),
            );
        }

        let offset = self.log_end().plus(i64::from(batch.record_count()));
        let record = voters
            .to_voters_record()
            .expect("only a dynamic quorum should write a voters record");
        add_control(
            batch,
            self.wall_time,
            ControlType::KRaftVoters,
            &record.encode(),
        );

        self.voters.push(offset, voters);
        self.on_voters_changed();
        offset
    }

    /// Performs a voter change, or responds with the reason that it was rejected.
    pub(super) fn on_change_voters(
        &mut self,
        id: RequestId,
        change: &VoterChange,
        out: &mut Vec<RaftOutput>,
    ) {
        let voters = match self.voters_after_change(change) {
            Ok(Some(voters)) => voters,
            Ok(None) => return Self::respond_to_voter_change(id, VoterChangeOutcome::Done, out),
            Err(rejection) => return Self::respond_to_voter_change(id, rejection, out),
        };

        let mut batch = self.control_batch_builder();
        let offset = self.add_voters(&mut batch, voters);
        self.append_batch(batch, out);
        self.complete_ready_fetches(out);

        let acks_after_append = matches!(
            change,
            VoterChange::Add {
                ack_when_committed: false,
                ..
            }
        );
        if acks_after_append {
            Self::respond_to_voter_change(id, VoterChangeOutcome::Done, out);
        } else if let Role::Leader(leading) = &mut self.role {
            // `on_voters_committed` responds.
            leading.pending_voter_change = Some((id, offset));
        } else {
            Self::respond_to_voter_change(id, VoterChangeOutcome::NotLeader, out);
        }
    }

    fn respond_to_voter_change(
        id: RequestId,
        outcome: VoterChangeOutcome,
        out: &mut Vec<RaftOutput>,
    ) {
        Self::respond(id, Response::ChangeVoters(outcome), out);
    }

    /// Returns the voter set after a change, or `None` if no record is needed.
    fn voters_after_change(
        &mut self,
        change: &VoterChange,
    ) -> Result<Option<VoterSet>, VoterChangeOutcome> {
        let Role::Leader(leading) = &self.role else {
            return Err(VoterChangeOutcome::NotLeader);
        };

        let kraft_version = self.voters.latest().kraft_version;
        let new_voters = match change {
            VoterChange::Update { epoch, voter } => self.voters_after_update(*epoch, voter)?,
            VoterChange::Upgrade if kraft_version > 0 => None,
            VoterChange::Upgrade => Some(self.voters_after_upgrade(&leading.reported_voters)?),
            VoterChange::Add { .. } | VoterChange::Remove { .. } if kraft_version == 0 => {
                return Err(VoterChangeOutcome::StaticQuorum);
            }
            VoterChange::Add { voter, .. } => Some(self.voters_after_add(voter)?),
            VoterChange::Remove { node, directory_id } => {
                Some(self.voters_after_remove(*node, *directory_id)?)
            }
        };

        if new_voters.is_some() && !self.can_change_voters() {
            return Err(VoterChangeOutcome::ChangePending);
        }
        Ok(new_voters)
    }

    /// Returns the voter set with `voter`'s entry updated, or `None` if no record is needed. The leader of a static
    /// quorum keeps the update in memory instead.
    fn voters_after_update(
        &mut self,
        epoch: LeaderEpoch,
        voter: &Voter,
    ) -> Result<Option<VoterSet>, VoterChangeOutcome> {
        if epoch != self.state.epoch {
            return Err(VoterChangeOutcome::NotLeader);
        }
        let latest = self.voters.latest();
        if !latest.contains_replica(voter.node, voter.directory_id) {
            return Err(VoterChangeOutcome::Unknown);
        }

        if latest.kraft_version == 0 {
            if let Role::Leader(leading) = &mut self.role {
                leading.reported_voters.insert(voter.node, voter.clone());
            }
            return Ok(None);
        }
        if latest.voters.get(&voter.node) == Some(voter) {
            return Ok(None);
        }

        let mut voters = latest.clone();
        voters.voters.insert(voter.node, voter.clone());
        Ok(Some(voters))
    }

    /// Returns the first voter set of a dynamic quorum. Every static voter must have reported that it supports one.
    fn voters_after_upgrade(
        &self,
        reported_voters: &BTreeMap<NodeId, Voter>,
    ) -> Result<VoterSet, VoterChangeOutcome> {
        let static_set = self.voters.latest();

        let mut voters = reported_voters.clone();
        voters.insert(self.local_id(), self.local_voter_entry(static_set));
        voters.retain(|node, voter| {
            static_set.voters.contains_key(node) && voter.max_kraft_version > 0
        });
        if voters.len() < static_set.voters.len() {
            return Err(VoterChangeOutcome::VoterNotReady);
        }

        Ok(VoterSet {
            kraft_version: 1,
            voters,
        })
    }

    /// Returns the voter set with `voter` added. The new voter must already have all committed records.
    fn voters_after_add(&self, voter: &Voter) -> Result<VoterSet, VoterChangeOutcome> {
        let latest = self.voters.latest();
        if latest.voters.contains_key(&voter.node) {
            return Err(VoterChangeOutcome::DuplicateVoter);
        }

        let Some(replica) = self.replica_state(voter.node) else {
            return Err(VoterChangeOutcome::NotCaughtUp);
        };
        if replica.directory_id != voter.directory_id || replica.log_end < self.high_watermark {
            return Err(VoterChangeOutcome::NotCaughtUp);
        }

        let mut voters = latest.clone();
        voters.voters.insert(voter.node, voter.clone());
        Ok(voters)
    }

    /// Returns the voter set without the given voter. A majority of the remaining voters must be alive.
    fn voters_after_remove(
        &self,
        node: NodeId,
        directory_id: Uuid,
    ) -> Result<VoterSet, VoterChangeOutcome> {
        let mut voters = self.voters.latest().clone();
        let Some(removed) = voters.voters.remove(&node) else {
            return Err(VoterChangeOutcome::Unknown);
        };
        if removed.directory_id != directory_id {
            return Err(VoterChangeOutcome::Unknown);
        }

        if !self.has_live_majority(&voters) {
            return Err(VoterChangeOutcome::NoReachableMajority);
        }
        Ok(voters)
    }

    /// Returns whether a majority of the proposed `voters` is alive. Otherwise the record that installs the new voter
    /// set could not be committed. Kafka lacks this check: if one of three voters is dead and a live one is removed,
    /// its quorum is permanently lost.
    fn has_live_majority(&self, voters: &VoterSet) -> bool {
        let live_voters = voters
            .voters
            .values()
            .filter(|voter| self.is_live_voter(voter.node, voters));
        live_voters.count() > voters.voters.len() / 2
    }

    /// Returns whether `node` is this leader, or has fetched recently from the directory that `voters` lists for it.
    fn is_live_voter(&self, node: NodeId, voters: &VoterSet) -> bool {
        if node == self.local_id() {
            return true;
        }
        let Some(replica) = self.replica_state(node) else {
            return false;
        };

        let timeout = self.settings.timeouts.voter_liveness_timeout();
        voters.contains_replica(node, replica.directory_id)
            && self.now.since(replica.last_fetch_at) < timeout
    }

    /// Returns this leader's view of a replica, or `None` if the replica has not fetched from it.
    fn replica_state(&self, node: NodeId) -> Option<&ReplicaState> {
        let Role::Leader(leading) = &self.role else {
            return None;
        };
        leading.replicas.get(&node)
    }

    /// Returns whether the leader may start a voter change. The leader must first commit a record of its own epoch.
    /// Until then, an earlier leader could be reelected and use a different majority to commit a change that the
    /// current leader has never seen.
    fn can_change_voters(&self) -> bool {
        let is_epoch_committed = self.high_watermark > self.epoch_start
            || self.has_injected_bug(InjectedBug::VoterChangeBeforeEpochCommit);
        let is_last_change_committed = self.high_watermark > self.voters.latest_offset()
            || self.has_injected_bug(InjectedBug::OverlappingVoterChanges);

        is_epoch_committed && is_last_change_committed
    }

    /// Completes a voter change once it is committed.
    pub(super) fn on_voters_committed(&mut self, out: &mut Vec<RaftOutput>) {
        if self.high_watermark <= self.voters.latest_offset() {
            return;
        }

        if let Role::Leader(leading) = &mut self.role
            && let Some((request, _)) = leading.pending_voter_change.take()
        {
            Self::respond_to_voter_change(request, VoterChangeOutcome::Done, out);
        }

        // A leader that has removed itself leads only until the removal is committed.
        if !self.is_voter() {
            self.resign(out);
        }
    }

    /// Disables auto-join once this node has been a voter, so that the node does not rejoin after being removed.
    /// Returns true if auto-join was enabled before this call, in which case the server must persist the change on
    /// disk; see [`super::Settings::auto_join`].
    pub fn disable_auto_join(&mut self) -> bool {
        if !self.settings.auto_join {
            return false;
        }

        let local = &self.settings.local_replica;
        let was_voter = self
            .voters
            .was_voter(local.node, local.directory_id, self.high_watermark);
        if was_voter {
            self.settings.auto_join = false;
        }
        was_voter
    }

    /// Returns the voter change that this node must request to bring its own entry in the voters record up to date, if
    /// any.
    fn needed_voter_change(&self, following: &FollowerState) -> Option<VoterChange> {
        let voters = self.voters.latest();
        let local = &self.settings.local_replica;
        let listed_entry = voters.voters.get(&local.node);
        let is_static = voters.kraft_version == 0;

        if self.is_voter() {
            let voter = self.local_voter_entry(voters);
            // A static quorum has no voters record, so only the leader's response confirms an update.
            let is_up_to_date = if is_static {
                following.is_voter_update_acked
            } else {
                listed_entry == Some(&voter)
            };
            if is_up_to_date {
                return None;
            }
            return Some(VoterChange::Update {
                epoch: self.state.epoch,
                voter,
            });
        }

        let may_join = self.settings.auto_join && !is_static && self.is_caught_up();
        if !may_join {
            return None;
        }

        match listed_entry {
            // The voter set lists this node's ID with a different directory ID, so the node's disk was replaced. Remove
            // the stale entry first.
            Some(stale) => Some(VoterChange::Remove {
                node: local.node,
                directory_id: stale.directory_id,
            }),
            None => Some(VoterChange::Add {
                voter: local.clone(),
                // As KIP-1186 specifies for auto-join. Committing the change may need this node's own fetches.
                ack_when_committed: false,
            }),
        }
    }

    /// Sends this node's pending voter change to the leader, and retries periodically while one is pending.
    pub(super) fn send_voter_change(&mut self, out: &mut Vec<RaftOutput>) {
        let Role::Follower(following) = &self.role else {
            return;
        };
        if self.now < following.next_voter_change_at {
            return;
        }
        let Some(change) = self.needed_voter_change(following) else {
            return;
        };

        let leader = following.leader;
        if let Role::Follower(following) = &mut self.role {
            following.next_voter_change_at = self.now.plus(self.settings.timeouts.fetch_timeout);
        }
        Self::send_request(leader, Request::ChangeVoters(change), out);
    }

    /// Records that the leader accepted this node's UpdateRaftVoter request. In a static quorum the leader keeps the
    /// update only in memory, so the response is the only confirmation.
    pub(super) fn on_voter_change_response(&mut self, from: NodeId, outcome: VoterChangeOutcome) {
        if let Role::Follower(following) = &mut self.role
            && following.leader == from
            && outcome == VoterChangeOutcome::Done
        {
            following.is_voter_update_acked = true;
        }
    }
}
