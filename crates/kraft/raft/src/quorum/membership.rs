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

use super::election::Role;
use super::{InjectedBug, Quorum, RaftOutput, RequestId, VoterState, add_control};
use crate::message::{Request, Response, VoterChange, VoterChangeOutcome};
use crate::voters::VoterSet;
use record::BatchBuilder;
use record::control::{ControlType, KRaftVersion, Voter};
use types::{NodeId, Offset};

impl Quorum {
    /// Updates the state tracked for each voter after the voter set has changed, adding new voters and dropping removed
    /// ones.
    pub(super) fn on_voters_changed(&mut self) {
        let (me, durable_end_offset) = (self.local_id(), self.durable_end_offset);
        let state = |voter: &Voter| {
            let known = self
                .voter_states
                .get(&voter.node)
                .filter(|state| state.directory_id == voter.directory_id);
            let durable_end_offset = if voter.node == me {
                durable_end_offset
            } else {
                Offset::NONE
            };
            let new = VoterState {
                directory_id: voter.directory_id,
                durable_end_offset,
            };
            (voter.node, known.copied().unwrap_or(new))
        };
        self.voter_states = self.voters.latest().voters.values().map(state).collect();
        let (now, peers) = (self.now, self.peers());
        if let Role::Leader {
            last_fetch_by_voter,
            ..
        } = &mut self.role
        {
            *last_fetch_by_voter = peers
                .iter()
                .map(|node| (*node, last_fetch_by_voter.get(node).copied().unwrap_or(now)))
                .collect();
        }
    }

    /// Returns whether this node may become leader.
    ///
    /// A removed voter may still lead until its removal is committed, because it may be the only node that has the
    /// removal record and the remaining voters may need its log. The node may also lead if a candidate's vote request
    /// has shown that the election cannot complete otherwise (see `must_start_election`).
    pub(super) fn may_lead(&self) -> bool {
        let me = &self.settings.local_replica;
        let was_voter = || {
            self.voters
                .voters_at(self.high_watermark)
                .contains_replica(me.node, me.directory_id)
        };
        self.is_voter() || self.must_start_election || was_voter()
    }

    /// Returns the entry that `voters` should have for this node. If this node has no configured endpoints, the entry
    /// keeps those already listed in `voters`.
    fn local_voter_entry(&self, voters: &VoterSet) -> Voter {
        let mut me = self.settings.local_replica.clone();
        if let Some(known) = voters
            .voters
            .get(&me.node)
            .filter(|_| me.endpoints.is_empty())
        {
            me.endpoints.clone_from(&known.endpoints);
        }
        me
    }

    /// Returns the voter set that a new leader must write to the log. Returns `None` if the quorum is static, or if the
    /// log already has a voters record with the leader's current address.
    pub(super) fn voters_to_write(&self) -> Option<VoterSet> {
        let latest = self.voters.latest();
        let mut voters = latest.clone();
        if self.is_voter() {
            voters
                .voters
                .insert(self.local_id(), self.local_voter_entry(latest));
        }
        let is_changed = self.voters.latest_offset() == Offset::NONE || voters != *latest;
        (latest.kraft_version > 0 && is_changed).then_some(voters)
    }

    /// Adds a voters record to the leader's next batch and applies it immediately. Returns the record's offset.
    pub(super) fn add_voters(&mut self, batch: &mut BatchBuilder, voters: VoterSet) -> Offset {
        let level = voters.kraft_version;
        if self.voters.latest_offset() == Offset::NONE
            || self.voters.latest().kraft_version != level
        {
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
        let outcome = match self.voters_after_change(change) {
            Ok(Some(voters)) => {
                let mut batch = self.batch_builder(true);
                let offset = self.add_voters(&mut batch, voters);
                self.append_batch(batch, out);
                self.complete_ready_fetches(out);
                match (change, &mut self.role) {
                    (
                        VoterChange::Add {
                            ack_when_committed: false,
                            ..
                        },
                        _,
                    ) => VoterChangeOutcome::Done,
                    (
                        _,
                        Role::Leader {
                            pending_voter_change,
                            ..
                        },
                    ) => {
                        *pending_voter_change = Some((id, offset));
                        return;
                    }
                    _ => VoterChangeOutcome::NotLeader,
                }
            }
            Ok(None) => VoterChangeOutcome::Done,
            Err(outcome) => outcome,
        };
        out.push(RaftOutput::Respond {
            request: id,
            response: Response::ChangeVoters(outcome),
        });
    }

    /// Returns the voter set after a change, or `None` if no record is needed.
    fn voters_after_change(
        &mut self,
        change: &VoterChange,
    ) -> Result<Option<VoterSet>, VoterChangeOutcome> {
        let is_settled = self.can_change_voters();
        let mut voters = self.voters.latest().clone();
        let Role::Leader {
            reported_voters,
            replicas,
            ..
        } = &mut self.role
        else {
            return Err(VoterChangeOutcome::NotLeader);
        };
        match change {
            VoterChange::Update { epoch, .. } if *epoch != self.state.epoch => {
                return Err(VoterChangeOutcome::NotLeader);
            }
            VoterChange::Update { voter, .. } => {
                if !voters.contains_replica(voter.node, voter.directory_id) {
                    return Err(VoterChangeOutcome::Unknown);
                }
                if voters.kraft_version == 0 {
                    reported_voters.insert(voter.node, voter.clone());
                    return Ok(None);
                }
                if voters.voters.insert(voter.node, voter.clone()).as_ref() == Some(voter) {
                    return Ok(None);
                }
            }
            VoterChange::Upgrade if voters.kraft_version > 0 => return Ok(None),
            VoterChange::Upgrade => {
                let mut reported_voters = reported_voters.clone();
                reported_voters.insert(
                    self.settings.local_replica.node,
                    self.local_voter_entry(&voters),
                );
                reported_voters.retain(|node, voter| {
                    voters.voters.contains_key(node) && voter.max_kraft_version > 0
                });
                if reported_voters.len() < voters.voters.len() {
                    return Err(VoterChangeOutcome::VoterNotReady);
                }
                voters = VoterSet {
                    kraft_version: 1,
                    voters: reported_voters,
                };
            }
            VoterChange::Add { .. } | VoterChange::Remove { .. } if voters.kraft_version == 0 => {
                return Err(VoterChangeOutcome::StaticQuorum);
            }
            VoterChange::Add { voter, .. } => {
                let replica = replicas
                    .get(&voter.node)
                    .filter(|state| state.directory_id == voter.directory_id);
                let is_behind = replica.is_none_or(|state| state.log_end < self.high_watermark);
                if voters.voters.insert(voter.node, voter.clone()).is_some() {
                    return Err(VoterChangeOutcome::DuplicateVoter);
                }
                if is_behind {
                    return Err(VoterChangeOutcome::NotCaughtUp);
                }
            }
            VoterChange::Remove { node, directory_id } => {
                if voters
                    .voters
                    .remove(node)
                    .is_none_or(|voter| voter.directory_id != *directory_id)
                {
                    return Err(VoterChangeOutcome::Unknown);
                }
                if !self.has_live_majority(&voters) {
                    return Err(VoterChangeOutcome::NoReachableMajority);
                }
            }
        }
        if is_settled {
            Ok(Some(voters))
        } else {
            Err(VoterChangeOutcome::ChangePending)
        }
    }

    /// Returns whether a majority of the proposed `voters` is alive. Otherwise the record that installs the new voter
    /// set could not be committed. Kafka lacks this check: if one of three voters is dead and a live one is removed,
    /// its quorum is permanently lost.
    fn has_live_majority(&self, voters: &VoterSet) -> bool {
        let Role::Leader { replicas, .. } = &self.role else {
            return false;
        };
        let timeout = self.settings.timeouts.voter_liveness_timeout();
        let lives = |voter: &&Voter| {
            let replica = replicas
                .get(&voter.node)
                .filter(|state| voters.contains_replica(voter.node, state.directory_id));
            voter.node == self.local_id()
                || replica.is_some_and(|state| self.now.since(state.last_fetch_at) < timeout)
        };
        voters.voters.values().filter(lives).count() > voters.voters.len() / 2
    }

    /// Returns whether the leader may start a voter change. The leader must first commit a record of its own epoch.
    /// Until then, an earlier leader could be reelected and use a different majority to commit a change that the
    /// current leader has never seen.
    fn can_change_voters(&self) -> bool {
        let leads_for_sure = self.high_watermark > self.epoch_start
            || self.has_injected_bug(InjectedBug::VoterChangeBeforeEpochCommit);
        leads_for_sure
            && (self.high_watermark > self.voters.latest_offset()
                || self.has_injected_bug(InjectedBug::OverlappingVoterChanges))
    }

    /// Completes a voter change once it is committed.
    pub(super) fn on_voters_committed(&mut self, out: &mut Vec<RaftOutput>) {
        if self.high_watermark <= self.voters.latest_offset() {
            return;
        }
        if let Role::Leader {
            pending_voter_change,
            ..
        } = &mut self.role
            && let Some((request, _)) = pending_voter_change.take()
        {
            out.push(RaftOutput::Respond {
                request,
                response: Response::ChangeVoters(VoterChangeOutcome::Done),
            });
        }
        if !self.is_voter() {
            self.resign(out);
        }
    }

    /// Disables auto-join once this node has been a voter, so that the node does not rejoin after being removed.
    /// Returns true if auto-join was enabled before this call, in which case the server must persist the change on
    /// disk; see [`super::Settings::auto_join`].
    pub fn disable_auto_join(&mut self) -> bool {
        let me = &self.settings.local_replica;
        let ends = self.settings.auto_join
            && self
                .voters
                .was_voter(me.node, me.directory_id, self.high_watermark);
        self.settings.auto_join &= !ends;
        ends
    }

    /// Returns the voter change that this node must request to bring its own entry in the voters record up to date, if
    /// any.
    fn needed_voter_change(&self, is_acked: bool) -> Option<VoterChange> {
        let (voters, me) = (self.voters.latest(), &self.settings.local_replica);
        match voters.voters.get(&me.node) {
            Some(known) if voters.contains_replica(me.node, me.directory_id) => {
                let voter = self.local_voter_entry(voters);
                let is_changed = if voters.kraft_version == 0 {
                    !is_acked
                } else {
                    voter != *known
                };
                is_changed.then_some(VoterChange::Update {
                    epoch: self.state.epoch,
                    voter,
                })
            }
            _ if !self.settings.auto_join || voters.kraft_version == 0 || !self.is_caught_up() => {
                None
            }
            // The voter set lists this node's ID with a different directory ID, so the node's disk was replaced. Remove
            // the stale entry first.
            Some(known) => Some(VoterChange::Remove {
                node: me.node,
                directory_id: known.directory_id,
            }),
            None => Some(VoterChange::Add {
                voter: me.clone(),
                ack_when_committed: false,
            }),
        }
    }

    /// Sends this node's pending voter change to the leader, and retries periodically while one is pending.
    pub(super) fn send_voter_change(&mut self, out: &mut Vec<RaftOutput>) {
        let Role::Follower(following) = &self.role else {
            return;
        };
        let (leader, is_due) = (following.leader, self.now >= following.next_voter_change_at);
        let Some(change) = self
            .needed_voter_change(following.is_voter_update_acked)
            .filter(|_| is_due)
        else {
            return;
        };
        let later = self.now.plus(self.settings.timeouts.fetch_timeout);
        if let Role::Follower(following) = &mut self.role {
            following.next_voter_change_at = later;
        }
        Self::send_request(leader, Request::ChangeVoters(change), out);
    }

    /// Records that the leader accepted this node's UpdateRaftVoter request. In a static quorum the leader keeps the
    /// update only in memory, so the response is the only confirmation.
    pub(super) fn on_voter_change_response(&mut self, from: NodeId, outcome: VoterChangeOutcome) {
        if let Role::Follower(following) = &mut self.role
            && following.leader == from
        {
            following.is_voter_update_acked |= outcome == VoterChangeOutcome::Done;
        }
    }
}
