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

/// The role of a node as it is reported to operators, in Kafka's terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumRole {
    /// The node knows no leader, and is not running for election.
    Unattached,
    /// The node is a voter, and fetches from the leader.
    Follower,
    /// The node is not a voter, and fetches from the leader.
    Observer,
    /// The node is collecting pre-votes.
    Prospective,
    /// The node is collecting votes.
    Candidate,
    /// The node leads the epoch.
    Leader,
    /// The node has given up the leadership of the epoch.
    Resigned,
}

impl QuorumRole {
    /// Returns the name that Kafka's `current-state` metric has for the role.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unattached => "unattached",
            Self::Follower => "follower",
            Self::Observer => "observer",
            Self::Prospective => "prospective",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Resigned => "resigned",
        }
    }
}

/// The role of a node in its epoch.
#[derive(Clone, Debug)]
pub(super) enum Role {
    /// The initial role, until the state machine handles its first event.
    Starting,
    /// The node knows no leader, and may already have voted in this epoch. It starts an election at `deadline`.
    Unattached { deadline: MonotonicTime },
    /// Fetches from the leader. Observers have this role too.
    Follower(FollowerState),
    /// The node is collecting votes as a candidate, or collecting pre-votes (Kafka's prospective state).
    Campaigning(Campaign),
    /// Leads the epoch.
    Leader(LeaderState),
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

/// The state of a leader.
#[derive(Clone, Debug)]
pub(super) struct LeaderState {
    /// The time of each other voter's last fetch, plus the time allowed for transferring the response.
    pub(super) last_fetch_by_voter: BTreeMap<NodeId, MonotonicTime>,
    /// The time at which BeginQuorumEpoch is sent again.
    resend_begin_epoch_at: MonotonicTime,
    /// Delayed fetches that wait for new data, at most one per replica.
    pub(super) delayed_fetches: BTreeMap<NodeId, DelayedQuorumFetch>,
    /// Every replica that has fetched.
    pub(super) replicas: BTreeMap<NodeId, ReplicaState>,
    /// The pending voter change request and the offset of its uncommitted record.
    pub(super) pending_voter_change: Option<(RequestId, Offset)>,
    /// The directory IDs, endpoints and supported kraft.version ranges that the voters of a static quorum have
    /// reported. They are written to the log when the quorum becomes dynamic.
    pub(super) reported_voters: BTreeMap<NodeId, Voter>,
}

/// The state of a node that is collecting votes or pre-votes.
#[derive(Clone, Debug)]
pub(super) struct Campaign {
    kind: VoteKind,
    granted_by: BTreeSet<NodeId>,
    denied_by: BTreeSet<NodeId>,
    /// The voters that have exited, or whose response has failed or is overdue.
    unreachable: BTreeSet<NodeId>,
    /// When to give up.
    deadline: MonotonicTime,
    /// When to repeat the requests that have no response.
    retry_at: MonotonicTime,
}

/// What a campaign collects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VoteKind {
    PreVote,
    Vote,
}

impl Campaign {
    fn is_pre_vote(&self) -> bool {
        self.kind == VoteKind::PreVote
    }

    fn has_response_from(&self, voter: NodeId) -> bool {
        self.granted_by.contains(&voter) || self.denied_by.contains(&voter)
    }
}

impl Quorum {
    /// Returns this node's role in the current epoch.
    #[must_use]
    pub fn role(&self) -> QuorumRole {
        match &self.role {
            Role::Starting | Role::Unattached { .. } => QuorumRole::Unattached,
            Role::Follower(_) if self.is_voter() => QuorumRole::Follower,
            Role::Follower(_) => QuorumRole::Observer,
            Role::Campaigning(campaign) if campaign.kind == VoteKind::PreVote => {
                QuorumRole::Prospective
            }
            Role::Campaigning(_) => QuorumRole::Candidate,
            Role::Leader(_) => QuorumRole::Leader,
            Role::Resigned { .. } => QuorumRole::Resigned,
        }
    }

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
            Role::Campaigning(campaign) => Some(campaign.deadline.min(campaign.retry_at)),
            Role::Leader(leading) => self.next_leader_deadline(leading),
        }
    }

    /// Returns the earliest time at which this leader must resign, repeat BeginQuorumEpoch or expire a delayed fetch.
    fn next_leader_deadline(&self, leading: &LeaderState) -> Option<MonotonicTime> {
        let resend_at = self.has_peers().then_some(leading.resend_begin_epoch_at);
        let resign_at = self.quorum_deadline();
        let first_fetch_expiry = leading
            .delayed_fetches
            .values()
            .map(|delayed| delayed.deadline)
            .min();

        [resend_at, resign_at, first_fetch_expiry]
            .into_iter()
            .flatten()
            .min()
    }

    /// Acts on the current role's most important expired timer, if any.
    pub(super) fn on_tick(&mut self, out: &mut Vec<RaftOutput>) {
        let now = self.now;

        if let Role::Campaigning(campaign) = &self.role
            && now >= campaign.deadline.min(campaign.retry_at)
        {
            self.stop_waiting_for(&self.peers(), out);
        }

        match &self.role {
            Role::Starting => self.start(out),
            Role::Unattached { deadline } | Role::Resigned { deadline } if now < *deadline => {}
            Role::Unattached { .. } => self.discover_leader(out),
            Role::Resigned { .. } => self.end_resignation(out),
            Role::Follower(following) => {
                let is_fetch_due =
                    now >= following.next_fetch_at && following.snapshot_being_fetched.is_none();
                if now >= following.deadline {
                    self.discover_leader(out);
                } else if is_fetch_due {
                    self.send_keep_alive_if_syncing(out);
                    self.fetch_from_leader_if_ready(out);
                }
            }
            Role::Campaigning(campaign) => {
                if now >= campaign.deadline {
                    self.on_campaign_timeout(campaign.kind, out);
                } else if now >= campaign.retry_at {
                    self.send_vote_requests(out);
                }
            }
            Role::Leader(leading) => {
                let has_lost_majority = self
                    .quorum_deadline()
                    .is_some_and(|deadline| now >= deadline);
                if has_lost_majority {
                    self.resign(out);
                } else if now >= leading.resend_begin_epoch_at && self.has_peers() {
                    self.send_begin_quorum_epoch(out);
                } else {
                    self.expire_delayed_fetches(out);
                }
            }
        }
    }

    fn on_campaign_timeout(&mut self, kind: VoteKind, out: &mut Vec<RaftOutput>) {
        match kind {
            VoteKind::PreVote => self.abandon_pre_vote(out),
            // Return to pre-votes, so that a disconnected node does not keep raising the epoch (KIP-996).
            VoteKind::Vote => self.start_campaign(VoteKind::PreVote, out),
        }
    }

    /// Leaves the resigned role after no successor has appeared in time.
    fn end_resignation(&mut self, out: &mut Vec<RaftOutput>) {
        // Only a node that may lead moves to the next epoch. An observer that did could never follow a leader
        // of a lower epoch.
        if self.may_lead() {
            self.become_unattached(LeaderEpoch(self.state.epoch.0 + 1), out);
        } else {
            self.discover_leader(out);
        }
    }

    /// Transitions to `role`. A former leader completes its delayed fetches and pending voter change with a not-leader
    /// response.
    pub(super) fn transition_to(&mut self, role: Role, out: &mut Vec<RaftOutput>) {
        let previous_role = std::mem::replace(&mut self.role, role);
        let Role::Leader(leading) = previous_role else {
            return;
        };

        if let Some((request, _)) = leading.pending_voter_change {
            let response = Response::ChangeVoters(VoterChangeOutcome::NotLeader);
            Self::respond(request, response, out);
        }

        for delayed in leading.delayed_fetches.into_values() {
            self.respond_without_records(&delayed, out);
        }
    }

    fn start(&mut self, out: &mut Vec<RaftOutput>) {
        if self.is_sole_voter() {
            return self.become_candidate(out);
        }

        match self.state.leader {
            Some(leader) if leader != self.local_id() => self.become_follower(leader, out),
            _ => self.back_off_election(out),
        }
    }

    /// Looks for a leader after the previous one stopped responding. A voter starts a pre-vote. An observer fetches
    /// from the next voter or bootstrap server, whose response names the leader.
    fn discover_leader(&mut self, out: &mut Vec<RaftOutput>) {
        if self.may_lead() {
            return self.start_campaign(VoteKind::PreVote, out);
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
        let rank = u32::try_from(rank).unwrap_or(0);

        let timeouts = self.settings.timeouts;
        self.now
            .plus(timeouts.fetch_timeout + timeouts.election_stagger * rank)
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

        if let Some((candidate, _)) = voted {
            self.voted_for = Some(candidate);
        } else if epoch > self.state.epoch {
            self.voted_for = None;
        }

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
        let is_newer = epoch > self.state.epoch;

        if let Some(leader) = leader
            && leader != self.local_id()
        {
            let is_current = epoch == self.state.epoch;
            if is_newer || (is_current && self.should_follow(leader)) {
                self.set_election_state(epoch, Some(leader), None, out);
                return self.become_follower(leader, out);
            }
        }

        if is_newer && self.may_lead() {
            self.become_unattached(epoch, out);
        }
    }

    /// Returns whether this node should start following `leader`, the leader of the current epoch. That is the case if
    /// the node did not know the leader yet, or knew it but had stopped following it.
    fn should_follow(&self, leader: NodeId) -> bool {
        let Some(known_leader) = self.state.leader else {
            return true;
        };

        let has_stopped_following = matches!(self.role, Role::Unattached { .. });
        known_leader == leader && has_stopped_following
    }

    /// Starts a new epoch and votes for itself. A sole voter wins immediately.
    pub(super) fn become_candidate(&mut self, out: &mut Vec<RaftOutput>) {
        // A majority accepts this node's log, so none of them has the records that it lacks.
        if !self.has_committed_records() {
            self.report_metadata_loss(out);
            return self.become_unattached(self.state.epoch, out);
        }

        self.on_voting_for(self.log.last_epoch_end(), out);

        let next_epoch = LeaderEpoch(self.state.epoch.0 + 1);
        let local_key = (self.local_id(), self.settings.local_replica.directory_id);
        self.set_election_state(next_epoch, None, Some(local_key), out);

        self.start_campaign(VoteKind::Vote, out);
    }

    /// Starts collecting votes or pre-votes.
    fn start_campaign(&mut self, kind: VoteKind, out: &mut Vec<RaftOutput>) {
        let mut campaign = Campaign {
            kind,
            granted_by: BTreeSet::new(),
            denied_by: BTreeSet::new(),
            unreachable: BTreeSet::new(),
            deadline: self.election_deadline(),
            retry_at: self.now,
        };
        if self.is_voter() && self.may_vote_for_self() {
            campaign.granted_by.insert(self.local_id());
        }
        self.transition_to(Role::Campaigning(campaign), out);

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
        let Role::Campaigning(campaign) = &mut self.role else {
            return;
        };
        campaign.retry_at = self.now.plus(self.settings.timeouts.request_timeout);

        for voter in peers {
            if campaign.has_response_from(voter) {
                continue;
            }

            let request = VoteRequest {
                epoch: self.state.epoch,
                directory_id: self.settings.local_replica.directory_id,
                voter_directory_id: self.voter_states[&voter].directory_id,
                log_end: self.log.last_epoch_end(),
                pre_vote: campaign.is_pre_vote(),
            };
            Self::send_request(voter, Request::Vote(request), out);
        }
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
        // A real vote request is no evidence for a node that is catching up: its sender may still be counting a vote
        // that this node has forgotten.
        if request.pre_vote {
            self.record_voter_log(from, request.log_end, out);
        }

        let is_candidate_behind = self.is_candidate_behind(&request);
        if is_candidate_behind {
            self.run_if_needed_as_voter(&request);
        }

        let granted = self.decide_vote(from, &request, out);
        if granted && !request.pre_vote {
            self.on_voting_for(request.log_end, out);
        }

        let response = VoteResponse {
            epoch: self.state.epoch,
            leader: self.leader(),
            granted,
            pre_vote: request.pre_vote,
        };
        Self::respond(id, Response::Vote(response), out);

        // If the sender denied this node's pre-vote, it was still following the leader. Now that it is requesting
        // pre-votes itself, it must have lost the leader too, and its log is too far behind for it to win.
        if request.pre_vote && is_candidate_behind {
            self.retry_denied_pre_vote(from, out);
        }
    }

    /// Makes this node run for election if it is an observer that a candidate with a shorter log considers a voter. It
    /// must deny that vote, so the election would otherwise never complete.
    fn run_if_needed_as_voter(&mut self, request: &VoteRequest) {
        let is_candidates_voter =
            request.voter_directory_id == self.settings.local_replica.directory_id;
        if !self.is_voter() && is_candidates_voter {
            self.must_start_election = true;
        }
    }

    fn is_candidate_behind(&self, request: &VoteRequest) -> bool {
        request.log_end < self.log.last_epoch_end()
    }

    /// Returns whether this node grants a vote or pre-vote. A granted vote is persisted.
    fn decide_vote(
        &mut self,
        candidate: NodeId,
        request: &VoteRequest,
        out: &mut Vec<RaftOutput>,
    ) -> bool {
        // A replaced disk has lost the votes and records of the voter that the candidate is asking. A candidate in a
        // static quorum does not know the voters' directory IDs, and sends zero.
        let is_for_this_disk = request.voter_directory_id
            == self.settings.local_replica.directory_id
            || request.voter_directory_id == Uuid::ZERO
            || self.has_injected_bug(InjectedBug::VotesAfterDiskReplaced);
        if !is_for_this_disk || request.epoch != self.state.epoch {
            return false;
        }
        if !self.covers_lost_records(request.log_end) {
            return false;
        }

        if request.pre_vote {
            !self.is_candidate_behind(request) && self.grants_pre_votes()
        } else {
            self.grant_vote(candidate, request, out)
        }
    }

    /// Asks `voter` for its pre-vote again, if it has denied it in the current campaign.
    fn retry_denied_pre_vote(&mut self, voter: NodeId, out: &mut Vec<RaftOutput>) {
        let Role::Campaigning(campaign) = &mut self.role else {
            return;
        };

        if campaign.is_pre_vote() && campaign.denied_by.contains(&voter) {
            campaign.denied_by.remove(&voter);
            self.send_vote_requests(out);
        }
    }

    /// Returns whether this node may grant pre-votes. A node in contact with the leader denies them, so that a single
    /// disconnected voter cannot depose the leader (KIP-996).
    fn grants_pre_votes(&self) -> bool {
        match &self.role {
            Role::Leader(_) => false,
            Role::Follower(following) => {
                !following.fetched
                    || self.has_injected_bug(InjectedBug::GrantsPreVoteWithLiveLeader)
            }
            Role::Starting
            | Role::Unattached { .. }
            | Role::Campaigning(_)
            | Role::Resigned { .. } => true,
        }
    }

    /// Decides whether to grant a vote in the current epoch, and persists a granted vote.
    fn grant_vote(
        &mut self,
        candidate: NodeId,
        request: &VoteRequest,
        out: &mut Vec<RaftOutput>,
    ) -> bool {
        if self.state.leader.is_some() {
            return false;
        }

        let candidate_key = (candidate, request.directory_id);
        if let Some(voted_key) = self.state.voted {
            // A node votes once per epoch, but the candidate may repeat its request.
            return voted_key == candidate_key;
        }
        if self.is_candidate_behind(request) {
            return false;
        }

        let outputs_before_vote = out.len();
        self.set_election_state(self.state.epoch, None, Some(candidate_key), out);
        if self.has_injected_bug(InjectedBug::VoteNotPersisted) {
            out.truncate(outputs_before_vote);
        }

        // Restart the election timer, so that the candidate has time to win.
        self.become_unattached(self.state.epoch, out);
        true
    }

    /// Adopts the epoch and leader in a vote response, and counts the vote if it belongs to the current campaign.
    pub(super) fn on_vote_response(
        &mut self,
        from: NodeId,
        response: VoteResponse,
        out: &mut Vec<RaftOutput>,
    ) {
        // If the voter granted a pre-vote, ignore the leader that its response names. Granting a pre-vote means that
        // the voter has also lost contact with that leader.
        let is_granted_pre_vote = response.pre_vote && response.granted;
        if !is_granted_pre_vote {
            self.adopt_epoch_and_leader(response.epoch, response.leader, out);
        }

        if response.epoch != self.state.epoch || !self.voter_states.contains_key(&from) {
            return;
        }
        let Role::Campaigning(campaign) = &mut self.role else {
            return;
        };
        // The response may belong to an earlier campaign in this epoch. A pre-vote must never count as a vote.
        if campaign.is_pre_vote() != response.pre_vote {
            return;
        }

        campaign.unreachable.remove(&from);
        if response.granted {
            campaign.granted_by.insert(from);
        } else {
            campaign.denied_by.insert(from);
        }
        self.count_votes(out);
    }

    /// Continues the campaign without those of `voters` that have not responded.
    fn stop_waiting_for(&mut self, voters: &[NodeId], out: &mut Vec<RaftOutput>) {
        let Role::Campaigning(campaign) = &mut self.role else {
            return;
        };

        for &voter in voters {
            if !campaign.has_response_from(voter) {
                campaign.unreachable.insert(voter);
            }
        }
        self.count_votes(out);
    }

    /// Returns whether a voter may have the cluster that this node's election would replace with a new one.
    fn may_replace_cluster(&self, campaign: &Campaign) -> bool {
        if !campaign.is_pre_vote() || !self.would_start_new_cluster() {
            return false;
        }

        self.peers().into_iter().any(|voter| {
            // A voter that is still in epoch 0 has no records, whatever its reason for the denial.
            let is_empty = campaign.granted_by.contains(&voter)
                || (campaign.denied_by.contains(&voter) && self.state.epoch == LeaderEpoch(0));
            !is_empty && !campaign.unreachable.contains(&voter)
        })
    }

    /// Ends the campaign if a majority has granted its vote, or if too many voters have denied it.
    fn count_votes(&mut self, out: &mut Vec<RaftOutput>) {
        let Role::Campaigning(campaign) = &self.role else {
            return;
        };

        let majority = self.majority_size();
        let has_won = campaign.granted_by.len() >= majority && !self.may_replace_cluster(campaign);
        let can_still_win = campaign.denied_by.len() + majority <= self.voter_states.len();

        if has_won {
            match campaign.kind {
                VoteKind::PreVote => self.become_candidate(out),
                VoteKind::Vote => self.start_leader_epoch(out),
            }
        } else if !can_still_win {
            match campaign.kind {
                VoteKind::PreVote => self.abandon_pre_vote(out),
                VoteKind::Vote => self.back_off_election(out),
            }
        }
    }

    /// Waits for a short random time before starting an election. Used after a lost election and before the first
    /// election. If another candidate has won, this node will learn of it during the wait.
    fn back_off_election(&mut self, out: &mut Vec<RaftOutput>) {
        // The delay is between two and six steps, so it stays within the maximum backoff.
        let timeouts = self.settings.timeouts;
        let step = timeouts
            .election_stagger
            .min(timeouts.election_backoff_max / 6);
        let delay = step * 2 + self.random_jitter(step * 4);

        let deadline = self.now.plus(delay);
        self.transition_to(Role::Unattached { deadline }, out);
    }

    /// Enters the leader role. The other voters' offsets are unknown until they fetch, and their timeouts start now.
    pub(super) fn become_leader(&mut self, out: &mut Vec<RaftOutput>) {
        let local_id = self.local_id();
        for (node, state) in &mut self.voter_states {
            state.durable_end_offset = if *node == local_id {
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
        let leading = LeaderState {
            last_fetch_by_voter,
            resend_begin_epoch_at: self.now,
            delayed_fetches: BTreeMap::new(),
            replicas: BTreeMap::new(),
            pending_voter_change: None,
            reported_voters: BTreeMap::new(),
        };
        self.transition_to(Role::Leader(leading), out);
    }

    /// Sends BeginQuorumEpoch to the other voters. Repeated periodically because messages can be lost.
    pub(super) fn send_begin_quorum_epoch(&mut self, out: &mut Vec<RaftOutput>) {
        let epoch = self.state.epoch;
        for to in self.peers() {
            Self::send_request(to, Request::BeginQuorumEpoch { epoch }, out);
        }

        if let Role::Leader(leading) = &mut self.role {
            leading.resend_begin_epoch_at = self.now.plus(self.settings.timeouts.fetch_timeout / 2);
        }
    }

    /// Returns the time at which this leader must resign unless it receives fetches from a majority of voters, counting
    /// itself.
    fn quorum_deadline(&self) -> Option<MonotonicTime> {
        let Role::Leader(leading) = &self.role else {
            return None;
        };

        // A leader that has removed itself from the voters does not count toward the majority.
        let peers_needed = if self.is_voter() {
            self.majority_size() - 1
        } else {
            self.majority_size()
        };
        if peers_needed == 0 {
            return None;
        }

        // This runs after every event, and there are only a few voters.
        let times = || leading.last_fetch_by_voter.values();
        let has_majority =
            |time: &&MonotonicTime| times().filter(|other| other >= time).count() >= peers_needed;

        let oldest_needed = times().filter(has_majority).max()?;
        Some(oldest_needed.plus(self.settings.timeouts.voter_liveness_timeout()))
    }

    /// Records a replica's fetch: its time, which shows that a voter is alive, and the replica's progress. Only
    /// [`REPLICAS_MAX`] replicas are tracked.
    pub(super) fn record_fetch(&mut self, from: NodeId, request: &FetchRequest) {
        let is_caught_up = request.log_end.end >= self.log_end();
        let is_voter = self.has_voter(from, request.directory_id);

        // The voter has lost its log, so its earlier acknowledgements must not count toward a majority.
        if is_voter
            && request.log_end.end == Offset::ZERO
            && let Some(state) = self.voter_states.get_mut(&from)
        {
            state.durable_end_offset = Offset::NONE;
        }

        let Role::Leader(leading) = &mut self.role else {
            return;
        };
        if is_voter && let Some(last_fetch_at) = leading.last_fetch_by_voter.get_mut(&from) {
            *last_fetch_at = self.now;
        }

        let previous = leading.replicas.get(&from);
        if previous.is_none() && leading.replicas.len() >= REPLICAS_MAX {
            return;
        }

        let last_caught_up_wall_time = if is_caught_up {
            self.wall_time
        } else {
            previous.map_or(Timestamp::NONE, |state| state.last_caught_up_wall_time)
        };
        let state = ReplicaState {
            directory_id: request.directory_id,
            log_end: request.log_end.end,
            high_watermark: request.high_watermark,
            last_fetch_at: self.now,
            last_fetch_wall_time: self.wall_time,
            last_caught_up_wall_time,
        };
        leading.replicas.insert(from, state);
    }

    /// Resigns leadership in favor of the voter with the longest log. Called on shutdown, or when a majority has
    /// stopped fetching: nothing can be committed then, and the other voters may have elected a new leader.
    pub fn resign(&mut self, out: &mut Vec<RaftOutput>) {
        if !self.is_leader() {
            return;
        }

        let mut successors = self.peers();
        successors
            .sort_by_key(|node| std::cmp::Reverse(self.voter_states[node].durable_end_offset));

        let deadline = self.election_deadline();
        self.transition_to(Role::Resigned { deadline }, out);

        for to in self.peers() {
            let request = Request::EndQuorumEpoch {
                epoch: self.state.epoch,
                successors: successors.clone(),
            };
            Self::send_request(to, request, out);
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

        // A voter that has exited will not respond, so it counts as a denial.
        if let Role::Campaigning(campaign) = &mut self.role
            && !campaign.granted_by.contains(&node)
            && self.voter_states.contains_key(&node)
        {
            campaign.denied_by.insert(node);
            campaign.unreachable.insert(node);
            self.count_votes(out);
        }
    }

    /// Handles a lost request. A follower retries after a backoff; vote requests have their own retry timer.
    pub(super) fn on_request_failed(&mut self, node: NodeId, out: &mut Vec<RaftOutput>) {
        self.stop_waiting_for(&[node], out);

        let retry_at = self.now.plus(self.settings.timeouts.retry_backoff);
        if let Role::Follower(following) = &mut self.role
            && following.leader == node
            && following.snapshot_being_fetched.is_none()
        {
            following.in_flight_fetch = None;
            following.next_fetch_at = following.next_fetch_at.min(retry_at);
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
