//! Elections: node roles, pre-votes (KIP-996), votes, and resignation of a leader that has lost its majority.
//!
//! Role transitions (Prospective and Candidate are both `Role::Campaigning`):
//! - Starting becomes Candidate if it is the only voter, Follower if `quorum-state` names another leader, and otherwise
//!   Unattached.
//! - Unattached or Follower becomes Prospective on its timeout. An observer instead becomes Unattached and looks for
//!   the leader.
//! - Prospective becomes Candidate with a majority of pre-votes. If it loses or times out, it becomes Follower of the
//!   known leader, or else Unattached.
//! - Candidate becomes Leader with a majority of votes, Unattached if it can no longer win, and Prospective on its
//!   timeout.
//! - Leader becomes Resigned on shutdown, or when a majority stops fetching.
//! - Resigned becomes Unattached in the next epoch on its timeout.
//! - Any role becomes Follower on learning of a higher epoch's leader. A voter becomes Unattached on learning of a
//!   higher epoch without a leader, or on granting a vote.
//!
//! Invariants:
//! - A node votes for at most one candidate per epoch, and the vote is on disk before it is sent.
//! - A node does not vote once the epoch has a leader, or for a candidate whose log is behind its own.
//! - A restarted leader never leads the same epoch again, because it may have lost its last records.

use super::replication::DelayedQuorumFetch;
use super::{InjectedBug, Quorum, RaftOutput, ReplicaState, RequestId};
use crate::election_state::ElectionState;
use crate::message::{
    FetchRequest, Request, Response, VoteRequest, VoteResponse, VoterChangeOutcome,
};
use crate::snapshot::SnapshotId;
use record::control::Voter;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::{LeaderEpoch, MonotonicTime, NodeId, Offset, Timestamp, Uuid};

/// Maximum number of replicas that a leader tracks.
const REPLICAS_MAX: usize = 1_000;

/// The role of a node in its epoch.
#[derive(Clone, Debug)]
pub(super) enum Role {
    /// The initial role, until the state machine handles its first event.
    Starting,
    /// The node knows no leader, and may already have voted in this epoch. It starts an election at `deadline`.
    Unattached { deadline: MonotonicTime },
    /// Fetches from the leader. Observers have this role too.
    Follower(FollowerState),
    /// The node is collecting votes as a candidate or, if `pre_vote` is set, collecting pre-votes (Kafka's prospective
    /// state).
    Campaigning {
        pre_vote: bool,
        votes: Votes,
        deadline: MonotonicTime,
        retry_at: MonotonicTime,
    },
    /// Leads the epoch.
    Leader {
        /// The time of each other voter's last fetch, plus the time allowed for transferring the response.
        last_fetch_by_voter: BTreeMap<NodeId, MonotonicTime>,
        /// The time at which BeginQuorumEpoch is sent again.
        resend_begin_epoch_at: MonotonicTime,
        /// Delayed fetches that wait for new data, at most one per replica.
        delayed_fetches: BTreeMap<NodeId, DelayedQuorumFetch>,
        /// Every replica that has fetched.
        replicas: BTreeMap<NodeId, ReplicaState>,
        /// The pending voter change request and the offset of its uncommitted record.
        pending_voter_change: Option<(RequestId, Offset)>,
        /// The directory IDs, endpoints and supported kraft.version ranges that the voters of a static quorum have
        /// reported. They are written to the log when the quorum becomes dynamic.
        reported_voters: BTreeMap<NodeId, Voter>,
    },
    /// The node was the leader of this epoch and has resigned.
    Resigned { deadline: MonotonicTime },
}

/// The state of a follower.
#[derive(Clone, Debug)]
pub(super) struct FollowerState {
    pub(super) leader: NodeId,
    /// When to start an election, unless the leader responds first.
    pub(super) deadline: MonotonicTime,
    /// When to send the next fetch or retry the last one.
    pub(super) next_fetch_at: MonotonicTime,
    /// The correlation ID of the in-flight fetch.
    pub(super) in_flight_fetch: Option<u64>,
    /// The correlation ID of the in-flight keep-alive fetch, whose response only shows that the leader is alive.
    pub(super) keep_alive_fetch: Option<u64>,
    /// Whether this leader has responded to a fetch. Once it has, this node denies pre-votes.
    pub(super) fetched: bool,
    /// The snapshot being fetched from the leader. Log fetches are paused in the meantime.
    pub(super) snapshot_being_fetched: Option<SnapshotId>,
    /// The earliest time to send the next voter change request to the leader.
    pub(super) next_voter_change_at: MonotonicTime,
    /// Whether the leader has acknowledged this node's UpdateRaftVoter request. Used in a static quorum, where no log
    /// record confirms the update.
    pub(super) is_voter_update_acked: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Votes {
    granted: BTreeSet<NodeId>,
    denied_by: BTreeSet<NodeId>,
}

impl Quorum {
    /// Returns when the server must next send [`super::RaftInput::Tick`].
    #[must_use]
    pub fn next_deadline(&self) -> Option<MonotonicTime> {
        match &self.role {
            Role::Starting => Some(self.now),
            Role::Unattached { deadline } | Role::Resigned { deadline } => Some(*deadline),
            Role::Follower(following) if following.snapshot_being_fetched.is_some() => {
                Some(following.deadline)
            }
            Role::Follower(following) => Some(following.deadline.min(following.next_fetch_at)),
            Role::Campaigning {
                deadline, retry_at, ..
            } => Some(*deadline.min(retry_at)),
            Role::Leader {
                resend_begin_epoch_at,
                delayed_fetches,
                ..
            } => {
                let resend_begin_epoch_at = self.has_peers().then_some(*resend_begin_epoch_at);
                let others = self.quorum_deadline().into_iter().chain(
                    delayed_fetches
                        .values()
                        .map(|delayed_fetches| delayed_fetches.deadline),
                );
                resend_begin_epoch_at.into_iter().chain(others).min()
            }
        }
    }

    pub(super) fn on_tick(&mut self, out: &mut Vec<RaftOutput>) {
        let now = self.now;
        match &self.role {
            Role::Starting => self.start(out),
            Role::Unattached { deadline } if now >= *deadline => self.discover_leader(out),
            Role::Follower(following) if now >= following.deadline => self.discover_leader(out),
            Role::Follower(following)
                if now >= following.next_fetch_at && following.snapshot_being_fetched.is_none() =>
            {
                self.send_keep_alive_if_syncing(out);
                self.fetch_from_leader_if_ready(out);
            }
            Role::Campaigning {
                pre_vote: false,
                deadline,
                ..
            } if now >= *deadline => self.request_votes(true, out),
            Role::Campaigning { deadline, .. } if now >= *deadline => self.abandon_pre_vote(out),
            Role::Campaigning { retry_at, .. } if now >= *retry_at => self.send_vote_requests(out),
            Role::Leader { .. } if self.quorum_deadline().is_some_and(|at| now >= at) => {
                self.resign(out)
            }
            Role::Leader {
                resend_begin_epoch_at,
                ..
            } if now >= *resend_begin_epoch_at && self.has_peers() => {
                self.send_begin_quorum_epoch(out);
            }
            Role::Leader { .. } => self.expire_delayed_fetches(out),
            Role::Resigned { deadline } if now >= *deadline && self.may_lead() => {
                self.become_unattached(LeaderEpoch(self.state.epoch.0 + 1), out);
            }
            Role::Resigned { deadline } if now >= *deadline => self.discover_leader(out),
            Role::Unattached { .. }
            | Role::Follower(_)
            | Role::Campaigning { .. }
            | Role::Resigned { .. } => {}
        }
    }

    /// Transitions to `role`. A former leader completes its delayed fetches and pending voter change with a not-leader
    /// response.
    pub(super) fn transition_to(&mut self, role: Role, out: &mut Vec<RaftOutput>) {
        if let Role::Leader {
            delayed_fetches,
            pending_voter_change,
            ..
        } = std::mem::replace(&mut self.role, role)
        {
            if let Some((request, _)) = pending_voter_change {
                out.push(RaftOutput::Respond {
                    request,
                    response: Response::ChangeVoters(VoterChangeOutcome::NotLeader),
                });
            }
            for delayed_fetches in delayed_fetches.into_values() {
                let response = Response::Fetch(self.fetch_response(&delayed_fetches.fetch));
                out.push(RaftOutput::Respond {
                    request: delayed_fetches.request,
                    response,
                });
            }
        }
    }

    fn start(&mut self, out: &mut Vec<RaftOutput>) {
        match self.state.leader {
            _ if self.is_sole_voter() => self.become_candidate(out),
            Some(leader) if leader != self.local_id() => self.become_follower(leader, out),
            _ => self.back_off_election(out),
        }
    }

    /// Looks for a leader after the previous one stopped responding. A voter starts a pre-vote. An observer fetches
    /// from the next voter or bootstrap server, whose response names the leader.
    fn discover_leader(&mut self, out: &mut Vec<RaftOutput>) {
        if self.may_lead() {
            return self.request_votes(true, out);
        }
        let deadline = self.now.plus(self.settings.timeouts.request_timeout);
        self.transition_to(Role::Unattached { deadline }, out);
        let mut peers = self.peers();
        peers.extend(&self.settings.bootstrap);
        self.fetch_round_robin(&peers, out);
    }

    /// Fetches from one of `nodes` to discover the leader. Uses round-robin, so that an unresponsive node does not
    /// cause consecutive timeouts.
    fn fetch_round_robin(&mut self, nodes: &[NodeId], out: &mut Vec<RaftOutput>) {
        if !nodes.is_empty() {
            self.discovery_attempts = self.discovery_attempts.wrapping_add(1);
            self.send_fetch(nodes[self.discovery_attempts % nodes.len()], out);
        }
    }

    fn random_jitter(&mut self, at_most: Duration) -> Duration {
        let nanos = u64::try_from(at_most.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(self.rng.below(nanos.max(1)))
    }

    fn election_deadline(&mut self) -> MonotonicTime {
        let timeout = self.settings.timeouts.election_timeout;
        let jitter = self.random_jitter(timeout);
        self.now.plus(timeout).plus(jitter)
    }

    /// Returns the time at which this follower starts an election if it hears nothing more from the leader.
    ///
    /// Each voter adds a different delay to the fetch timeout. Followers receive the leader's responses at the same
    /// moment, so they would otherwise time out together. Two simultaneous candidates would each vote for themselves,
    /// and both would then wait for the unresponsive leader's vote.
    pub(super) fn fetch_deadline(&self) -> MonotonicTime {
        let rank = self
            .voter_states
            .keys()
            .position(|node| *node == self.local_id())
            .unwrap_or(0);
        let timing = self.settings.timeouts;
        self.now
            .plus(timing.fetch_timeout + timing.election_stagger * u32::try_from(rank).unwrap_or(0))
    }

    /// Updates the election state and persists it if it changed.
    fn set_election_state(
        &mut self,
        epoch: LeaderEpoch,
        leader: Option<NodeId>,
        voted: Option<(NodeId, Uuid)>,
        out: &mut Vec<RaftOutput>,
    ) {
        assert!(
            epoch >= self.state.epoch,
            "the epoch must not decrease: got {epoch} after {}",
            self.state.epoch
        );
        let state = ElectionState {
            epoch,
            leader,
            voted,
            static_voters: self.state.static_voters.clone(),
        };
        if state != self.state {
            self.state = state;
            out.push(RaftOutput::PersistElectionState(self.state.clone()));
        }
    }

    pub(super) fn become_unattached(&mut self, epoch: LeaderEpoch, out: &mut Vec<RaftOutput>) {
        if epoch > self.state.epoch {
            self.set_election_state(epoch, None, None, out);
        }
        let deadline = self.election_deadline();
        self.transition_to(Role::Unattached { deadline }, out);
    }

    /// Adopts the epoch and leader reported by another node, and follows that leader. An epoch has only one leader, so
    /// a different leader for the same epoch is ignored.
    ///
    /// An observer does not adopt an epoch that has no leader. Such an epoch may have been reached by a single voter
    /// that then disappears, while the other voters elect a leader in a lower epoch. Epochs never decrease, so the
    /// observer could never follow that leader.
    pub(super) fn adopt_epoch_and_leader(
        &mut self,
        epoch: LeaderEpoch,
        leader: Option<NodeId>,
        out: &mut Vec<RaftOutput>,
    ) {
        let leader = leader.filter(|leader| *leader != self.local_id());
        let is_newer = epoch > self.state.epoch;
        match leader {
            Some(leader)
                if is_newer || (epoch == self.state.epoch && self.should_follow(leader)) =>
            {
                self.set_election_state(epoch, Some(leader), None, out);
                self.become_follower(leader, out);
            }
            _ if is_newer && self.may_lead() => self.become_unattached(epoch, out),
            _ => {}
        }
    }

    /// Returns whether this node should start following `leader`, the leader of the current epoch. That is the case if
    /// the node did not know the leader yet, or knew it but had stopped following it.
    fn should_follow(&self, leader: NodeId) -> bool {
        let has_stopped = matches!(self.role, Role::Unattached { .. });
        self.state
            .leader
            .is_none_or(|known| known == leader && has_stopped)
    }

    /// Starts a new epoch and votes for itself. A sole voter wins immediately.
    pub(super) fn become_candidate(&mut self, out: &mut Vec<RaftOutput>) {
        // A majority accepts this node's log, so none of them has the records that it lacks.
        if !self.has_committed_records() {
            self.report_metadata_loss(out);
            return self.become_unattached(self.state.epoch, out);
        }

        self.on_voting_for(self.log.last_epoch_end(), out);
        let me = (self.local_id(), self.settings.local_replica.directory_id);
        self.set_election_state(LeaderEpoch(self.state.epoch.0 + 1), None, Some(me), out);
        self.request_votes(false, out);
    }

    /// Starts collecting votes or pre-votes.
    fn request_votes(&mut self, pre_vote: bool, out: &mut Vec<RaftOutput>) {
        let deadline = self.election_deadline();
        let mut votes = Votes::default();
        if self.is_voter() && self.may_vote_for_self() {
            votes.granted.insert(self.local_id());
        }
        self.transition_to(
            Role::Campaigning {
                pre_vote,
                votes,
                deadline,
                retry_at: self.now,
            },
            out,
        );
        self.send_vote_requests(out);
        self.count_votes(out);
    }

    fn may_vote_for_self(&self) -> bool {
        self.has_committed_records() && self.covers_lost_records(self.log.last_epoch_end())
    }

    /// Gives up after losing a pre-vote. The node follows the known leader if there is one, and otherwise waits before
    /// trying again.
    ///
    /// Also fetches from a bootstrap server, because all known voters may have been replaced while this node was
    /// offline.
    fn abandon_pre_vote(&mut self, out: &mut Vec<RaftOutput>) {
        let servers = self.settings.bootstrap.clone();
        self.fetch_round_robin(&servers, out);
        match self.leader() {
            Some(leader) => self.become_follower(leader, out),
            None => self.back_off_election(out),
        }
    }

    /// Sends a vote request to each voter that has not responded yet.
    fn send_vote_requests(&mut self, out: &mut Vec<RaftOutput>) {
        let peers = self.peers();
        let next = self.now.plus(self.settings.timeouts.request_timeout);
        let Role::Campaigning {
            pre_vote,
            votes,
            retry_at,
            ..
        } = &mut self.role
        else {
            return;
        };
        *retry_at = next;
        let request = |voter| VoteRequest {
            epoch: self.state.epoch,
            directory_id: self.settings.local_replica.directory_id,
            voter_directory_id: self.voter_states[&voter].directory_id,
            log_end: self.log.last_epoch_end(),
            pre_vote: *pre_vote,
        };
        let unresponsive = peers
            .into_iter()
            .filter(|node| !votes.granted.contains(node) && !votes.denied_by.contains(node));
        out.extend(unresponsive.map(|to| RaftOutput::SendRequest {
            to,
            request: Request::Vote(request(to)),
        }));
    }

    /// Handles a vote request. The request is considered even if this node or the candidate is missing from this node's
    /// voter set. The record that added the missing voter may exist only in the candidate's log, and the candidate may
    /// need this vote to reach a majority (KIP-853).
    pub(super) fn on_vote(
        &mut self,
        from: NodeId,
        id: RequestId,
        request: VoteRequest,
        out: &mut Vec<RaftOutput>,
    ) {
        if request.epoch > self.state.epoch {
            self.become_unattached(request.epoch, out);
        }
        if request.pre_vote {
            self.record_voter_log(from, request.log_end, out);
        }
        let up_to_date = request.log_end >= self.log.last_epoch_end();
        let local_dir = self.settings.local_replica.directory_id;
        let is_for_self = [local_dir, Uuid::ZERO].contains(&request.voter_directory_id)
            || self.has_injected_bug(InjectedBug::VotesAfterDiskReplaced);
        // This node is an observer, but the candidate considers it a voter. If the candidate's log is behind, this node
        // must deny the vote. It must then run for election itself, or the election would never complete.
        self.must_start_election |=
            request.voter_directory_id == local_dir && !up_to_date && !self.is_voter();
        let granted = is_for_self
            && request.epoch == self.state.epoch
            && self.covers_lost_records(request.log_end)
            && if request.pre_vote {
                up_to_date && self.grants_pre_votes()
            } else {
                self.grant_vote(from, request.directory_id, up_to_date, out)
            };
        if granted && !request.pre_vote {
            self.on_voting_for(request.log_end, out);
        }
        let pre_vote = request.pre_vote;
        let response = VoteResponse {
            epoch: self.state.epoch,
            leader: self.leader(),
            granted,
            pre_vote,
        };
        out.push(RaftOutput::Respond {
            request: id,
            response: Response::Vote(response),
        });
        // Ask the sender for its pre-vote again. It denied the earlier request because it was still following the
        // leader. Now that it is requesting pre-votes itself, it must have lost the leader too, and its log is too far
        // behind for it to win.
        if let Role::Campaigning {
            pre_vote: true,
            votes,
            ..
        } = &mut self.role
            && (request.pre_vote && !up_to_date)
            && votes.denied_by.remove(&from)
        {
            self.send_vote_requests(out);
        }
    }

    /// Returns whether this node may grant pre-votes. A node in contact with the leader denies them, so that a single
    /// disconnected voter cannot depose the leader (KIP-996).
    fn grants_pre_votes(&self) -> bool {
        match &self.role {
            Role::Leader { .. } => false,
            Role::Follower(following) => {
                !following.fetched
                    || self.has_injected_bug(InjectedBug::GrantsPreVoteWithLiveLeader)
            }
            Role::Starting
            | Role::Unattached { .. }
            | Role::Campaigning { .. }
            | Role::Resigned { .. } => true,
        }
    }

    /// Decides whether to grant a vote in the current epoch, and persists a granted vote.
    fn grant_vote(
        &mut self,
        candidate: NodeId,
        directory: Uuid,
        up_to_date: bool,
        out: &mut Vec<RaftOutput>,
    ) -> bool {
        let key = (candidate, directory);
        if self.state.leader.is_some() || self.state.voted.is_some_and(|voted| voted != key) {
            return false;
        }
        if self.state.voted == Some(key) {
            return true;
        }
        if !up_to_date {
            return false;
        }
        let actions = out.len();
        self.set_election_state(self.state.epoch, None, Some(key), out);
        if self.has_injected_bug(InjectedBug::VoteNotPersisted) {
            out.truncate(actions);
        }
        self.become_unattached(self.state.epoch, out);
        true
    }

    pub(super) fn on_vote_response(
        &mut self,
        from: NodeId,
        response: VoteResponse,
        out: &mut Vec<RaftOutput>,
    ) {
        // If the voter granted a pre-vote, ignore the leader that its response names. Granting a pre-vote means that
        // the voter has also lost contact with that leader.
        if !(response.pre_vote && response.granted) {
            self.adopt_epoch_and_leader(response.epoch, response.leader, out);
        }
        if response.epoch != self.state.epoch || !self.voter_states.contains_key(&from) {
            return;
        }
        let Role::Campaigning {
            pre_vote, votes, ..
        } = &mut self.role
        else {
            return;
        };
        if *pre_vote != response.pre_vote {
            return;
        }
        if response.granted {
            votes.granted.insert(from)
        } else {
            votes.denied_by.insert(from)
        };
        self.count_votes(out);
    }

    fn count_votes(&mut self, out: &mut Vec<RaftOutput>) {
        let majority = self.majority_size();
        let Role::Campaigning {
            pre_vote, votes, ..
        } = &self.role
        else {
            return;
        };
        let can_still_win = votes.denied_by.len() + majority <= self.voter_states.len();
        match (votes.granted.len() >= majority, *pre_vote) {
            (true, true) => self.become_candidate(out),
            (true, false) => self.start_leader_epoch(out),
            (false, true) if !can_still_win => self.abandon_pre_vote(out),
            (false, false) if !can_still_win => self.back_off_election(out),
            (false, _) => {}
        }
    }

    /// Waits for a short random time before starting an election. Used after a lost election and before the first
    /// election. If another candidate has won, this node will learn of it during the wait.
    fn back_off_election(&mut self, out: &mut Vec<RaftOutput>) {
        let timing = self.settings.timeouts;
        let step = timing.election_stagger.min(timing.election_backoff_max / 6);
        let delay = step * 2 + self.random_jitter(step * 4);
        let deadline = self.now.plus(delay);
        self.transition_to(Role::Unattached { deadline }, out);
    }

    pub(super) fn become_leader(&mut self, out: &mut Vec<RaftOutput>) {
        let me = self.local_id();
        for (node, state) in &mut self.voter_states {
            state.durable_end_offset = if *node == me {
                self.durable_end_offset
            } else {
                Offset::NONE
            };
        }
        let last_fetch_by_voter = self
            .peers()
            .into_iter()
            .map(|node| (node, self.now))
            .collect();
        let (delayed_fetches, replicas, reported_voters) = Default::default();
        let role = Role::Leader {
            last_fetch_by_voter,
            resend_begin_epoch_at: self.now,
            delayed_fetches,
            replicas,
            pending_voter_change: None,
            reported_voters,
        };
        self.transition_to(role, out);
    }

    /// Sends BeginQuorumEpoch to the other voters. Repeated periodically because messages can be lost.
    pub(super) fn send_begin_quorum_epoch(&mut self, out: &mut Vec<RaftOutput>) {
        let epoch = self.state.epoch;
        for to in self.peers() {
            Self::send_request(to, Request::BeginQuorumEpoch { epoch }, out);
        }
        let next = self.now.plus(self.settings.timeouts.fetch_timeout / 2);
        if let Role::Leader {
            resend_begin_epoch_at,
            ..
        } = &mut self.role
        {
            *resend_begin_epoch_at = next;
        }
    }

    /// Returns the time at which this leader must resign unless it receives fetches from a majority of voters, counting
    /// itself.
    fn quorum_deadline(&self) -> Option<MonotonicTime> {
        let Role::Leader {
            last_fetch_by_voter,
            ..
        } = &self.role
        else {
            return None;
        };
        let others = self.majority_size() - usize::from(self.is_voter());
        let mut times: Vec<MonotonicTime> = last_fetch_by_voter.values().copied().collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        let oldest_needed = times.get(others.checked_sub(1)?)?;
        Some(oldest_needed.plus(self.settings.timeouts.voter_liveness_timeout()))
    }

    /// Records a replica's fetch.
    pub(super) fn record_fetch(&mut self, from: NodeId, request: &FetchRequest) {
        let (now, wall, log_end) = (self.now, self.wall_time, self.log_end());
        let is_voter = self.has_voter(from, request.directory_id);

        // The voter has lost its log, so its earlier acknowledgements must not count toward a majority.
        if is_voter
            && request.log_end.end == Offset::ZERO
            && let Some(state) = self.voter_states.get_mut(&from)
        {
            state.durable_end_offset = Offset::NONE;
        }

        let Role::Leader {
            last_fetch_by_voter,
            replicas,
            ..
        } = &mut self.role
        else {
            return;
        };
        if is_voter && let Some(at) = last_fetch_by_voter.get_mut(&from) {
            *at = now;
        }
        let before = replicas
            .get(&from)
            .map_or(Timestamp::NONE, |state| state.last_caught_up_wall_time);
        if replicas.len() < REPLICAS_MAX || replicas.contains_key(&from) {
            let state = ReplicaState {
                directory_id: request.directory_id,
                log_end: request.log_end.end,
                high_watermark: request.high_watermark,
                last_fetch_at: now,
                last_fetch_wall_time: wall,
                last_caught_up_wall_time: if request.log_end.end >= log_end {
                    wall
                } else {
                    before
                },
            };
            replicas.insert(from, state);
        }
    }

    /// Resigns leadership in favor of the voter with the longest log. Called on shutdown, or when a majority has
    /// stopped fetching: nothing can be committed then, and the other voters may have elected a new leader.
    pub fn resign(&mut self, out: &mut Vec<RaftOutput>) {
        if !self.is_leader() {
            return;
        }
        let epoch = self.state.epoch;
        let mut successors = self.peers();
        successors
            .sort_by_key(|node| std::cmp::Reverse(self.voter_states[node].durable_end_offset));
        let deadline = self.election_deadline();
        self.transition_to(Role::Resigned { deadline }, out);
        for to in self.peers() {
            Self::send_request(
                to,
                Request::EndQuorumEpoch {
                    epoch,
                    successors: successors.clone(),
                },
                out,
            );
        }
    }

    /// Starts the next election early because the leader has resigned.
    pub(super) fn on_end_quorum_epoch(
        &mut self,
        from: NodeId,
        epoch: LeaderEpoch,
        successors: &[NodeId],
    ) {
        if epoch == self.state.epoch {
            self.schedule_successor_election(from, successors);
        }
    }

    /// Handles a node that has exited. If it was the leader, starts an election without waiting for the fetch timeout.
    pub(super) fn on_peer_exited(&mut self, node: NodeId, out: &mut Vec<RaftOutput>) {
        let successors: Vec<NodeId> = self
            .voter_states
            .keys()
            .copied()
            .filter(|other| *other != node)
            .collect();
        self.schedule_successor_election(node, &successors);
        if let Role::Campaigning { votes, .. } = &mut self.role
            && !votes.granted.contains(&node)
            && self.voter_states.contains_key(&node)
        {
            votes.denied_by.insert(node);
            self.count_votes(out);
        }
    }

    /// Handles a lost request. A follower retries after a backoff; vote requests have their own retry timer.
    pub(super) fn on_request_failed(&mut self, node: NodeId) {
        let later = self.now.plus(self.settings.timeouts.retry_backoff);
        if let Role::Follower(following) = &mut self.role
            && following.leader == node
            && following.snapshot_being_fetched.is_none()
        {
            following.in_flight_fetch = None;
            following.next_fetch_at = following.next_fetch_at.min(later);
        }
    }

    /// Schedules an election if this node is following `leader`. The later this node appears in `successors`, the
    /// longer it waits.
    fn schedule_successor_election(&mut self, leader: NodeId, successors: &[NodeId]) {
        let rank = successors
            .iter()
            .position(|node| *node == self.local_id())
            .unwrap_or(successors.len());
        let step = self.settings.timeouts.election_stagger;
        let delay = step * u32::try_from(rank).unwrap_or(u32::MAX) + self.random_jitter(step / 2);
        let deadline = self.now.plus(delay);
        if let Role::Follower(following) = &mut self.role
            && following.leader == leader
        {
            following.deadline = following.deadline.min(deadline);
            following.fetched = false;
        }
    }
}
