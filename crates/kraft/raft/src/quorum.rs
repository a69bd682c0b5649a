//! The Raft state machine of one quorum node: its role, log end offset and high watermark, and the actions that the
//! server running it must perform.
//!
//! Invariants:
//! - A vote or a higher epoch is on disk before any message that depends on it is sent.
//! - The high watermark counts only records that voters have on disk, and advances only once it would cover a record of
//!   the leader's own epoch.
//! - A replica truncates its log only where the leader reports that the logs diverge.
//!
//! `election` implements role transitions, `replication` implements fetching, and `membership` implements voter
//! changes. `catch_up` and `loss` handle disks that have lost records. The state machine does not store batches. It
//! emits [`RaftOutput::RespondWithRecords`], and the server reads the batches from the log.

mod catch_up;
mod election;
mod loss;
mod membership;
mod replication;

use crate::election_state::ElectionState;
use crate::log_epochs::{EpochEnd, LogEpochs};
use crate::message::{EpochResponse, FetchResponse, Request, Response, VoteRequest, VoteResponse};
use crate::snapshot::SnapshotId;
use crate::voters::{VoterHistory, VoterSet};
use catch_up::CatchUp;
use election::Role;
use loss::OutdatedLeader;
use record::control::{ControlType, LeaderChange, LeaderVoter, Voter};
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::collections::BTreeMap;
use std::time::Duration;
use types::{LeaderEpoch, MonotonicTime, NodeId, Offset, SeededRng, Timestamp, Uuid};

pub use election::QuorumRole;

/// The highest epoch that this node adopts from another node's request, unless the epoch is just one above its own. The
/// epoch is persisted and never decreases, so accepting a value near `i32::MAX` would leave no epochs for later
/// elections.
const REQUEST_EPOCH_MAX: i32 = i32::MAX / 2;
/// The highest epoch that this node adopts from another node's response, unless the epoch is just one above its own.
/// The limit is higher than [`REQUEST_EPOCH_MAX`] so that a new node can still join a quorum whose epoch has grown past
/// that value.
const RESPONSE_EPOCH_MAX: i32 = i32::MAX / 4 * 3;

/// Maximum number of delayed fetches on a leader, one per replica. Further fetches get an immediate response.
const MAX_DELAYED_FETCHES: usize = 1_000;

/// The timeouts of the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuorumTimeouts {
    /// `controller.quorum.election.timeout.ms`. Random jitter of up to the same length is added, so that candidates
    /// rarely start at the same time.
    pub election_timeout: Duration,
    /// `controller.quorum.fetch.timeout.ms`. A follower starts an election if its leader does not respond for this
    /// long. A leader resigns if a majority has not fetched for 1.5 times this long.
    pub fetch_timeout: Duration,
    /// Time after which a vote request or a leader discovery request without a response is retried.
    pub request_timeout: Duration,
    /// `controller.quorum.request.timeout.ms`. A follower repeats a fetch if nothing arrives for this long in addition
    /// to `fetch_wait`, and then ignores the response to the earlier fetch.
    pub fetch_request_timeout: Duration,
    /// Maximum time that a leader delays a fetch when there is nothing new.
    pub fetch_wait: Duration,
    /// Backoff after an unusable response, before the next request.
    pub retry_backoff: Duration,
    /// After the leader is lost, the voters start their elections one after another, this far apart. This makes it
    /// unlikely that two voters become candidates at the same time.
    pub election_stagger: Duration,
    /// `controller.quorum.election.backoff.max.ms`. Limits the random wait before the first election and after a lost
    /// one, which is otherwise up to six times `election_stagger`.
    pub election_backoff_max: Duration,
}

impl QuorumTimeouts {
    /// Returns how long a voter may go without fetching before the leader considers it dead.
    fn voter_liveness_timeout(&self) -> Duration {
        self.fetch_timeout * 3 / 2
    }
}

impl Default for QuorumTimeouts {
    fn default() -> Self {
        Self {
            election_timeout: Duration::from_millis(1_000),
            fetch_timeout: Duration::from_millis(2_000),
            request_timeout: Duration::from_millis(500),
            fetch_request_timeout: Duration::from_millis(500),
            fetch_wait: Duration::from_millis(500),
            retry_backoff: Duration::from_millis(50),
            election_stagger: Duration::from_millis(40),
            election_backoff_max: Duration::from_millis(1_000),
        }
    }
}

/// The configuration of a node of the quorum.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This node's ID, directory ID and endpoints. It is set even if the node is only an observer. If it has no
    /// endpoints, the node does not try to update its endpoints in the voters record.
    pub local_replica: Voter,
    /// The initial voters, which come from the configuration or were chosen when the log directory was formatted. A
    /// voters record in the log overrides them.
    pub voters: VoterSet,
    /// Placeholder node IDs that stand for the addresses in `controller.quorum.bootstrap.servers`. An observer that
    /// knows no voter uses them to discover the leader.
    pub bootstrap: Vec<NodeId>,
    /// Whether this node asks to become a voter once it has caught up as an observer
    /// (`controller.quorum.auto.join.enable`, KIP-1186). False if the node has been a voter before and its disk has not
    /// been replaced since.
    pub auto_join: bool,
    /// The timeouts.
    pub timeouts: QuorumTimeouts,
    /// Seeds the random part of the election timeout. Nodes of one quorum need different seeds.
    pub seed: u64,
}

/// The leader's view of a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterState {
    /// The voter's metadata directory.
    pub directory_id: Uuid,
    /// The offset up to which the voter's log is on disk; [`Offset::NONE`] if unknown.
    pub durable_end_offset: Offset,
}

/// The leader's view of another replica, either voter or observer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaState {
    /// The replica's metadata directory.
    pub directory_id: Uuid,
    /// The replica's log end offset.
    pub log_end: Offset,
    /// The high watermark known to the replica.
    pub high_watermark: Offset,
    /// Monotonic time of the last fetch.
    pub last_fetch_at: MonotonicTime,
    /// Wall-clock time of the last fetch.
    pub last_fetch_wall_time: Timestamp,
    /// The last time the replica was caught up.
    pub last_caught_up_wall_time: Timestamp,
}

/// Identifies an inbound request, so that the server can match the response to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub u64);

/// An action for the server to perform. Actions must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RaftOutput {
    /// Write `quorum-state` and sync it before the next action.
    PersistElectionState(ElectionState),
    /// Append these batches to the log. Their offsets and epochs are set.
    Append(Vec<u8>),
    /// Truncate the log to this offset and sync it before the next action. A sync that started before the truncation
    /// must not be reported with [`RaftInput::LogDurableUpTo`] when it completes.
    Truncate(Offset),
    /// Send a request. Its response comes back as [`RaftInput::Response`].
    SendRequest {
        /// The destination node.
        to: NodeId,
        /// The request.
        request: Request,
    },
    /// Respond to a request received as [`RaftInput::Request`]. Each request gets exactly one response.
    Respond {
        /// The request.
        request: RequestId,
        /// The response.
        response: Response,
    },
    /// Read batches from the log into the response to a fetch, send it, and call [`Quorum::on_records_sent`].
    RespondWithRecords {
        /// The replica that sent the fetch.
        to: NodeId,
        /// The request.
        request: RequestId,
        /// The offset to read from.
        start_offset: Offset,
        /// The response, with no records yet.
        response: FetchResponse,
    },
    /// Fetch this snapshot from the leader, and replace the log with an empty one that starts at the snapshot's end
    /// offset. Then report [`RaftInput::SnapshotLoaded`], or [`RaftInput::SnapshotFailed`] on failure.
    Load {
        /// The leader.
        from: NodeId,
        /// The snapshot.
        snapshot: SnapshotId,
    },
    /// The high watermark has moved to this offset: all records below it are committed.
    HighWatermark(Offset),
    /// The node no longer lacks records that it may have acknowledged. After a restart, do not call
    /// [`Quorum::start_catching_up`] again.
    CaughtUp,
    /// The quorum lacks the committed record at this position. The node must stop serving.
    MetadataLost(EpochEnd),
}

/// An event that the server passes to the Raft state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RaftInput {
    /// [`Quorum::next_deadline`] has been reached. An early tick is harmless.
    Tick,
    /// A request from another node.
    Request {
        /// The sender.
        from: NodeId,
        /// Echoed in the response. Must be unique among outstanding requests.
        id: RequestId,
        /// The request.
        request: Request,
    },
    /// A response from another node.
    Response {
        /// The sender.
        from: NodeId,
        /// The response.
        response: Response,
    },
    /// Nothing listens at the given node's address anymore, so its process has probably exited.
    PeerExited(NodeId),
    /// A request to the given node failed without a response.
    RequestFailed(NodeId),
    /// The local log is on disk up to this offset. Also reported once at startup, after the recovered log is synced.
    LogDurableUpTo(Offset),
    /// Part of the response to a fetch or a snapshot fetch has arrived from the given node.
    ResponseProgress(NodeId),
    /// This node has responded to a snapshot fetch of the current epoch.
    SnapshotChunkSent {
        /// The replica that sent the fetch.
        to: NodeId,
        /// The size of the chunk.
        bytes: usize,
    },
    /// A snapshot chunk arrived from the leader.
    SnapshotChunkReceived,
    /// The snapshot is loaded. The log is empty and starts at the snapshot's end offset.
    SnapshotLoaded {
        /// The snapshot.
        snapshot: SnapshotId,
        /// The snapshot's voters; `None` for a static quorum, whose snapshots do not store them.
        voters: Option<VoterSet>,
    },
    /// The snapshot could not be loaded.
    SnapshotFailed,
}

/// A bug that tests inject to verify that the simulation detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InjectedBug {
    /// A vote is sent without being written to `quorum-state`.
    VoteNotPersisted,
    /// A leader commits records of earlier epochs before one of its own.
    CommitsEarlierEpochs,
    /// The high watermark counts records that are not on disk.
    CountsUnsyncedRecords,
    /// A node grants pre-votes while its leader is still responding.
    GrantsPreVoteWithLiveLeader,
    /// A leader sends records to a replica whose log has diverged.
    DivergenceIgnored,
    /// A leader starts a voter change before the previous one is committed.
    OverlappingVoterChanges,
    /// A voter whose disk was replaced still votes.
    VotesAfterDiskReplaced,
    /// A leader changes the voters before a record of its own epoch is committed.
    VoterChangeBeforeEpochCommit,
}

/// A node of the quorum.
#[derive(Clone, Debug)]
pub struct Quorum {
    settings: Settings,
    state: ElectionState,
    /// This node's vote in the current epoch, for reporting only. `state` forgets it once the leader is known.
    voted_for: Option<NodeId>,
    role: Role,
    voter_states: BTreeMap<NodeId, VoterState>,
    log: LogEpochs,
    voters: VoterHistory,
    durable_end_offset: Offset,
    high_watermark: Offset,
    /// The high watermark in the leader's last response. The local log may still end below it.
    leader_high_watermark: Offset,
    /// The offset of the first record that this node wrote as leader of the current epoch. Records from earlier epochs
    /// count as committed only once that record is committed.
    epoch_start: Offset,
    rng: SeededRng,
    now: MonotonicTime,
    wall_time: Timestamp,
    correlation: u64,
    /// The number of leader discovery attempts so far.
    discovery_attempts: usize,
    /// Whether this node must run for election although it considers itself an observer.
    ///
    /// This can happen if a candidate has a voters record that adds this node, and this node has not fetched that
    /// record yet. The candidate then asks this node for its vote. If the candidate's log is behind this node's log,
    /// the vote must be denied, and the election can complete only if this node runs itself.
    must_start_election: bool,
    /// The last leader that responded to this node, and the time of the last message from it.
    last_leader: Option<(NodeId, MonotonicTime)>,
    /// The latest snapshot, for replicas whose log ends before the local log start offset.
    snapshot: Option<SnapshotId>,
    /// Set while this node's log may lack records that it has acknowledged.
    catch_up: Option<CatchUp>,
    /// The position of the last record that was known to be committed before this node started.
    committed_before_start: EpochEnd,
    outdated_leader: Option<OutdatedLeader>,
    #[cfg(test)]
    injected_bug: Option<InjectedBug>,
}

impl Quorum {
    /// Creates a node from its `quorum-state` and its log.
    #[must_use]
    pub fn new(
        settings: Settings,
        state: ElectionState,
        log: LogEpochs,
        voters: VoterHistory,
    ) -> Self {
        // A snapshot contains only committed records.
        let log_start = log.epoch_before_start();
        let snapshot = if log_start.end > Offset::ZERO {
            Some(SnapshotId::from(log_start))
        } else {
            None
        };

        let mut quorum = Self {
            voter_states: BTreeMap::new(),
            voted_for: state.voted.map(|(candidate, _)| candidate),
            role: Role::Starting,
            durable_end_offset: Offset::NONE,
            high_watermark: log_start.end,
            leader_high_watermark: log_start.end,
            snapshot,
            epoch_start: log.log_end(),
            rng: SeededRng::new(settings.seed),
            now: MonotonicTime(0),
            wall_time: Timestamp(0),
            correlation: 0,
            discovery_attempts: 0,
            must_start_election: false,
            last_leader: None,
            catch_up: None,
            committed_before_start: EpochEnd::EMPTY,
            outdated_leader: None,
            settings,
            state,
            log,
            voters,
            #[cfg(test)]
            injected_bug: None,
        };

        quorum.on_voters_changed();
        quorum
    }

    /// Handles one event and appends the resulting actions to `out`. `wall` is used only as the timestamp of records
    /// that a leader writes.
    pub fn step(
        &mut self,
        now: MonotonicTime,
        wall: Timestamp,
        input: RaftInput,
        out: &mut Vec<RaftOutput>,
    ) {
        self.now = self.now.max(now);
        self.wall_time = wall;
        self.record_leader_contact(&input);

        match input {
            RaftInput::Tick => self.on_tick(out),
            RaftInput::Request { from, id, request } => self.on_request(from, id, request, out),
            RaftInput::Response { from, response } => self.on_response(from, response, out),
            RaftInput::PeerExited(node) => self.on_peer_exited(node, out),
            RaftInput::RequestFailed(node) => self.on_request_failed(node, out),
            RaftInput::LogDurableUpTo(end) => self.on_log_durable(self.local_id(), end, out),
            RaftInput::ResponseProgress(from) => self.on_response_progress(from),
            RaftInput::SnapshotChunkSent { to, bytes } => self.on_snapshot_chunk_sent(to, bytes),
            RaftInput::SnapshotChunkReceived => self.on_snapshot_progress(),
            RaftInput::SnapshotLoaded { snapshot, voters } => {
                self.on_snapshot_loaded(snapshot, voters, out)
            }
            RaftInput::SnapshotFailed => self.on_snapshot_failed(),
        }
    }

    /// Updates the time of the last contact with the last leader, if `input` is a message from that node.
    fn record_leader_contact(&mut self, input: &RaftInput) {
        let (RaftInput::Request { from, .. }
        | RaftInput::Response { from, .. }
        | RaftInput::ResponseProgress(from)) = input
        else {
            return;
        };

        if let Some((leader, last_contact)) = &mut self.last_leader
            && from == leader
        {
            *last_contact = self.now;
        }
    }

    fn on_request(
        &mut self,
        from: NodeId,
        id: RequestId,
        request: Request,
        out: &mut Vec<RaftOutput>,
    ) {
        match request {
            Request::Vote(vote) => {
                // Epochs never decrease, so adopting one near `i32::MAX` would leave none for later elections.
                if self.is_acceptable_epoch(vote.epoch, REQUEST_EPOCH_MAX) {
                    self.on_vote(from, id, vote, out);
                } else {
                    self.deny_vote(id, &vote, out);
                }
            }
            Request::BeginQuorumEpoch { epoch } => {
                if self.is_acceptable_epoch(epoch, REQUEST_EPOCH_MAX) {
                    self.adopt_epoch_and_leader(epoch, Some(from), out);
                }
                self.respond_with_epoch(id, out);
            }
            Request::EndQuorumEpoch { epoch, successors } => {
                self.on_end_quorum_epoch(from, epoch, &successors);
                self.respond_with_epoch(id, out);
            }
            Request::Fetch(request) => self.on_fetch(from, id, request, out),
            Request::ChangeVoters(change) => self.on_change_voters(id, &change, out),
        }
    }

    fn on_response(&mut self, from: NodeId, response: Response, out: &mut Vec<RaftOutput>) {
        match response {
            Response::Vote(VoteResponse { epoch, .. })
            | Response::Epoch(EpochResponse { epoch, .. })
            | Response::Fetch(FetchResponse { epoch, .. })
                if !self.is_acceptable_epoch(epoch, RESPONSE_EPOCH_MAX) =>
            {
                self.on_request_failed(from, out);
            }
            Response::Vote(response) => self.on_vote_response(from, response, out),
            Response::Epoch(response) => {
                self.adopt_epoch_and_leader(response.epoch, response.leader, out)
            }
            Response::Fetch(response) => self.on_fetch_response(from, response, out),
            Response::ChangeVoters(outcome) => self.on_voter_change_response(from, outcome),
        }
    }

    /// Returns whether this node may adopt an epoch reported by another node. An epoch above `limit` is accepted only
    /// if it is at most one higher than this node's epoch.
    fn is_acceptable_epoch(&self, epoch: LeaderEpoch, limit: i32) -> bool {
        epoch.0 <= limit.max(self.state.epoch.0.saturating_add(1))
    }

    fn deny_vote(&self, id: RequestId, request: &VoteRequest, out: &mut Vec<RaftOutput>) {
        let response = VoteResponse {
            epoch: self.state.epoch,
            leader: self.leader(),
            granted: false,
            pre_vote: request.pre_vote,
        };
        Self::respond(id, Response::Vote(response), out);
    }

    fn respond_with_epoch(&self, id: RequestId, out: &mut Vec<RaftOutput>) {
        let response = EpochResponse {
            epoch: self.state.epoch,
            leader: self.leader(),
        };
        Self::respond(id, Response::Epoch(response), out);
    }

    fn respond(request: RequestId, response: Response, out: &mut Vec<RaftOutput>) {
        out.push(RaftOutput::Respond { request, response });
    }

    fn send_request(to: NodeId, request: Request, out: &mut Vec<RaftOutput>) {
        out.push(RaftOutput::SendRequest { to, request });
    }

    fn local_id(&self) -> NodeId {
        self.settings.local_replica.node
    }

    /// Returns the other voters.
    fn peers(&self) -> Vec<NodeId> {
        self.voter_states
            .keys()
            .copied()
            .filter(|node| *node != self.local_id())
            .collect()
    }

    fn has_peers(&self) -> bool {
        self.voter_states
            .keys()
            .any(|node| *node != self.local_id())
    }

    fn majority_size(&self) -> usize {
        self.voter_states.len() / 2 + 1
    }

    fn is_voter(&self) -> bool {
        self.has_voter(self.local_id(), self.settings.local_replica.directory_id)
    }

    #[cfg(test)]
    fn has_injected_bug(&self, bug: InjectedBug) -> bool {
        self.injected_bug == Some(bug)
    }

    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "only tests inject faults")]
    const fn has_injected_bug(&self, _: InjectedBug) -> bool {
        false
    }

    /// Returns the highest epoch that this node has seen.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.state.epoch
    }

    /// Returns the leader of the current epoch, if known. Returns `None` if this node was that leader but has since
    /// resigned or restarted, or if that leader now claims an older epoch.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        let leader = self.state.leader?;
        let has_stepped_down = leader == self.local_id() && !self.is_leader();
        let is_outdated = self
            .outdated_leader
            .is_some_and(|outdated| outdated.node == leader);

        if has_stepped_down || is_outdated {
            None
        } else {
            Some(leader)
        }
    }

    /// Returns the candidate that this node has voted for in the current epoch, which may be the node itself. A restart
    /// forgets a vote in an epoch whose leader is known.
    #[must_use]
    pub fn voted_for(&self) -> Option<NodeId> {
        self.voted_for
    }

    /// Returns the last leader that this node followed since startup, and when it last heard from it.
    #[must_use]
    pub fn last_leader(&self) -> Option<(NodeId, MonotonicTime)> {
        self.last_leader
    }

    /// Returns whether this node is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Returns whether this node's high watermark covers all records committed before the current epoch. A follower
    /// must also have reached the high watermark that its leader last reported.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        let Some(epoch_start) = self.log.epoch_start(self.state.epoch) else {
            return false;
        };
        let is_epoch_committed = self.high_watermark > epoch_start;

        match &self.role {
            Role::Leader(_) => is_epoch_committed,
            Role::Follower(_) => {
                is_epoch_committed && self.high_watermark >= self.leader_high_watermark
            }
            Role::Starting
            | Role::Unattached { .. }
            | Role::Campaigning(_)
            | Role::Resigned { .. } => false,
        }
    }

    /// Returns the high watermark. All records below it are committed.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Returns the log end offset.
    #[must_use]
    pub fn log_end(&self) -> Offset {
        self.log.log_end()
    }

    /// Returns the log's leader epoch history.
    #[must_use]
    pub fn log_epochs(&self) -> &LogEpochs {
        &self.log
    }

    /// Returns the snapshot that this node offers to replicas whose log ends before its log start offset.
    #[must_use]
    pub fn newest_snapshot(&self) -> Option<SnapshotId> {
        self.snapshot
    }

    /// Records that `newest` is the latest snapshot. If `floor` is set, it is the snapshot up to which the log has been
    /// deleted, and its end offset becomes the log start offset.
    pub fn on_snapshot_created(&mut self, newest: SnapshotId, floor: Option<SnapshotId>) {
        self.snapshot = self.snapshot.max(Some(newest));

        // A snapshot contains only committed records.
        let committed_end = newest.end_offset.min(self.log_end());
        self.high_watermark = self.high_watermark.max(committed_end);

        if let Some(floor) = floor {
            self.log.advance_start(floor.into());
            self.voters.prune_before(floor.end_offset);
        }
    }

    /// Returns the other replicas that fetch from this leader. Empty if this node is not the leader.
    pub fn replicas(&self) -> impl Iterator<Item = (NodeId, ReplicaState)> {
        let replicas = if let Role::Leader(leading) = &self.role {
            Some(&leading.replicas)
        } else {
            None
        };

        replicas
            .into_iter()
            .flatten()
            .map(|(node, state)| (*node, *state))
    }

    /// Returns whether this node is the only voter. A node that is catching up may not know the other voters yet.
    #[must_use]
    pub fn is_sole_voter(&self) -> bool {
        self.is_voter() && self.voter_states.len() == 1 && self.catch_up.is_none()
    }

    /// Returns whether a replica is a voter. The directory ID must match as well as the node ID.
    #[must_use]
    pub fn has_voter(&self, node: NodeId, directory_id: Uuid) -> bool {
        self.voters.latest().contains_replica(node, directory_id)
    }

    /// Returns the current and previous voter sets.
    #[must_use]
    pub fn voter_history(&self) -> &VoterHistory {
        &self.voters
    }

    /// Returns the voters with the leader's view of each.
    pub fn voters(&self) -> impl Iterator<Item = (NodeId, VoterState)> {
        self.voter_states
            .iter()
            .map(|(node, state)| (*node, *state))
    }

    /// Becomes a candidate in a new epoch, skipping the pre-vote. A quorum's only voter does this as soon as it starts.
    pub fn start_election(&mut self, now: Timestamp, out: &mut Vec<RaftOutput>) {
        self.wall_time = now;
        self.become_candidate(out);
    }

    /// Takes over as leader after winning an election, and writes the first batch of the epoch.
    fn start_leader_epoch(&mut self, out: &mut Vec<RaftOutput>) {
        self.finish_catching_up(out);

        self.state.leader = Some(self.local_id());
        self.state.voted = None;
        out.push(RaftOutput::PersistElectionState(self.state.clone()));
        self.become_leader(out);
        self.epoch_start = self.log_end();

        let mut batch = self.control_batch_builder();
        add_control(
            &mut batch,
            self.wall_time,
            ControlType::LeaderChange,
            &self.leader_change().encode(),
        );
        if let Some(voters) = self.voters_to_write() {
            self.add_voters(&mut batch, voters);
        }
        self.append_batch(batch, out);

        self.send_begin_quorum_epoch(out);
    }

    /// Builds the LeaderChange record that starts an epoch. Kafka 4.4 writes version 0, without directory IDs, even in
    /// a dynamic quorum, and its tools read only that version.
    fn leader_change(&self) -> LeaderChange {
        let voters: Vec<LeaderVoter> = self
            .voter_states
            .keys()
            .map(|&node| LeaderVoter {
                node,
                directory_id: Uuid::ZERO,
            })
            .collect();
        let granting = voters
            .iter()
            .copied()
            .filter(|voter| voter.node == self.local_id())
            .collect();

        LeaderChange {
            version: 0,
            leader: self.local_id(),
            voters,
            granting,
        }
    }

    fn control_batch_builder(&self) -> BatchBuilder {
        BatchBuilder::new(BatchOptions {
            control: true,
            ..self.next_batch_options()
        })
    }

    fn next_batch_options(&self) -> BatchOptions {
        BatchOptions {
            base_offset: self.log_end(),
            leader_epoch: self.state.epoch,
            ..BatchOptions::default()
        }
    }

    fn append_batch(&mut self, batch: BatchBuilder, out: &mut Vec<RaftOutput>) {
        let log_end = self.log_end().plus(i64::from(batch.record_count()));
        self.log.append(self.state.epoch, log_end);
        out.push(RaftOutput::Append(batch.build()));
    }

    /// Appends one batch with these record values and returns its last offset.
    ///
    /// # Panics
    /// Panics if this node is not the leader or `values` is empty.
    pub fn append(
        &mut self,
        now: Timestamp,
        values: &[Vec<u8>],
        out: &mut Vec<RaftOutput>,
    ) -> Offset {
        assert!(
            self.is_leader(),
            "node {} tried to append but is not the leader",
            self.local_id()
        );
        assert!(
            !values.is_empty(),
            "a batch must contain at least one record"
        );

        let mut batch = BatchBuilder::new(self.next_batch_options());
        for value in values {
            batch.append(&NewRecord {
                timestamp: now,
                key: None,
                value: Some(value),
                headers: &[],
            });
        }

        self.append_batch(batch, out);
        self.complete_ready_fetches(out);
        Offset(self.log_end().0 - 1)
    }

    /// Records that a voter's log is on disk up to `end`. The server reports this for the local node; other voters
    /// report it through their fetches.
    pub fn on_log_durable(&mut self, voter: NodeId, end: Offset, out: &mut Vec<RaftOutput>) {
        let end = end.min(self.log_end());
        let is_local = voter == self.local_id();

        if is_local {
            self.durable_end_offset = self.durable_end_offset.max(end);
        }
        if let Some(state) = self.voter_states.get_mut(&voter) {
            state.durable_end_offset = state.durable_end_offset.max(end);
        }

        if self.is_leader() {
            self.advance_leader_high_watermark(out);
        } else if is_local {
            self.advance_follower_high_watermark(out);
            self.fetch_if_none_in_flight(out);
        }
    }

    fn advance_leader_high_watermark(&mut self, out: &mut Vec<RaftOutput>) {
        let majority_end = self.majority_durable_end_offset();
        let covers_own_epoch = majority_end > self.epoch_start
            || self.has_injected_bug(InjectedBug::CommitsEarlierEpochs);
        if !covers_own_epoch || majority_end <= self.high_watermark {
            return;
        }

        self.high_watermark = majority_end;
        out.push(RaftOutput::HighWatermark(majority_end));

        self.complete_ready_fetches(out);
        self.on_voters_committed(out);
    }

    /// Returns the highest offset up to which a majority of voters has the log on disk.
    fn majority_durable_end_offset(&self) -> Offset {
        let mut end_offsets = Vec::with_capacity(self.voter_states.len());
        for (node, state) in &self.voter_states {
            if *node == self.local_id() && self.has_injected_bug(InjectedBug::CountsUnsyncedRecords)
            {
                end_offsets.push(self.log_end());
            } else {
                end_offsets.push(state.durable_end_offset);
            }
        }

        // In ascending order, the entries from this index on belong to the smallest possible majority.
        end_offsets.sort_unstable();
        end_offsets[(end_offsets.len() - 1) / 2]
    }
}

fn add_control(batch: &mut BatchBuilder, now: Timestamp, kind: ControlType, value: &[u8]) {
    batch.append(&NewRecord {
        timestamp: now,
        key: Some(&kind.key()),
        value: Some(value),
        headers: &[],
    });
}

#[cfg(test)]
mod tests;
