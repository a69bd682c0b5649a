//! One node of the quorum: its role, its log end offset, the high watermark, and the next actions of its server.
//!
//! Invariants:
//! - A vote and a newer epoch are on disk before any message is sent that depends on them (R15).
//! - The high watermark counts only what voters have on disk, and moves only once a record of the leader's own epoch is
//!   below it (R19).
//! - A replica truncates its log only where the leader says that the two logs diverge.
//!
//! Elections are in `election`, fetches in `fetching`, changes of voters in `membership`. The state machine does not
//! store batches: the server reads those that an [`Output::RespondWithRecords`] asks for.

mod election;
mod fetching;
mod membership;

use crate::election_state::ElectionState;
use crate::log_epochs::LogEpochs;
use crate::message::{EpochResponse, FetchResponse, Request, Response, VoteResponse};
use crate::snapshot::SnapshotId;
use crate::voters::{VoterHistory, VoterSet};
use election::Role;
use record::control::{ControlType, LeaderChange, LeaderVoter, Voter};
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::collections::BTreeMap;
use std::time::Duration;
use types::{LeaderEpoch, Monotonic, NodeId, Offset, SeededRng, Timestamp, Uuid};

/// The highest epoch that a peer's request can move this node to in one step. The epoch is stored on disk and never
/// decreases, so a value near `i32::MAX` would leave none for later elections.
const REQUEST_EPOCH_MAX: i32 = i32::MAX / 2;
/// The limit for responses. It is higher so that a new node can join a quorum that has passed [`REQUEST_EPOCH_MAX`].
const RESPONSE_EPOCH_MAX: i32 = i32::MAX / 4 * 3;

/// The most fetches that wait at a leader, each of another replica. Further ones get their response at once.
const PARKED_MAX: usize = 1_000;

/// The timeouts of the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// `controller.quorum.election.timeout.ms`. A random time of up to the same length is added, so that two candidates
    /// seldom begin at once.
    pub election_timeout: Duration,
    /// `controller.quorum.fetch.timeout.ms`. A follower that gets no response from its leader for so long starts an
    /// election. A leader that no majority has fetched from for one and a half times as long resigns.
    pub fetch_timeout: Duration,
    /// Time after which a request without a response is sent again.
    pub answer_timeout: Duration,
    /// The longest time that a leader without news keeps a fetch waiting.
    pub fetch_wait: Duration,
    /// Time after a response that was of no use, before the next request.
    pub pause: Duration,
    /// When the leader is known to have gone, the voters start their elections one after the other, this time apart, so
    /// that two candidates seldom begin at once.
    pub succession: Duration,
}

impl Timing {
    /// A leader counts on a voter for so long after its last fetch.
    fn voter_patience(&self) -> Duration {
        self.fetch_timeout * 3 / 2
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            election_timeout: Duration::from_millis(1_000),
            fetch_timeout: Duration::from_millis(2_000),
            answer_timeout: Duration::from_millis(500),
            fetch_wait: Duration::from_millis(500),
            pause: Duration::from_millis(50),
            succession: Duration::from_millis(40),
        }
    }
}

/// The configuration of a node of the quorum.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This node as a voter, whether it is one or not: its id, its metadata directory, and where it is reached. Without
    /// endpoints it leaves those that the voters' record has.
    pub me: Voter,
    /// The voters that the configuration or the format names. The log may name others.
    pub voters: VoterSet,
    /// Numbers of the addresses in `controller.quorum.bootstrap.servers`, none of them a node's. An observer that knows
    /// no voter asks there for the leader.
    pub bootstrap: Vec<NodeId>,
    /// `controller.quorum.auto.join.enable`: an observer that has caught up asks to become a voter (KIP-1186). False
    /// for a node that has been one with this disk.
    pub joins: bool,
    /// The timeouts.
    pub timing: Timing,
    /// Seeds the random part of the election timeout. Nodes of one quorum need different seeds.
    pub seed: u64,
}

/// The leader's knowledge of a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterState {
    /// The voter's metadata directory.
    pub directory_id: Uuid,
    /// The end of the part of its log that is on disk; [`Offset::NONE`] when unknown.
    pub durable_end: Offset,
}

/// The leader's knowledge of another replica, voter or observer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaState {
    /// The replica's metadata directory.
    pub directory_id: Uuid,
    /// The end of its log.
    pub log_end: Offset,
    /// Up to where it knows that the log is committed.
    pub high_watermark: Offset,
    /// When it fetched last, by the clock that never goes back.
    pub fetched_at: Monotonic,
    /// The same, by the wall clock.
    pub last_fetch: Timestamp,
    /// When it last had everything.
    pub last_caught_up: Timestamp,
}

/// Numbers a request that this node was asked, so that the server knows what a response belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub u64);

/// An action for the server. It carries them out in their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Write `quorum-state` and sync it before the next action.
    Persist(ElectionState),
    /// Append these batches to the log. Their offsets and epochs are set.
    Append(Vec<u8>),
    /// Truncate the log to this offset and sync it before the next action. A sync that began earlier must not be
    /// reported as [`Input::Durable`] any more.
    Truncate(Offset),
    /// Send a request. Its response comes back as [`Input::Answered`].
    Ask {
        /// The node that it is for.
        to: NodeId,
        /// The request.
        request: Request,
    },
    /// Respond to a request that came as [`Input::Asked`]. Each gets one response.
    Respond {
        /// The request.
        request: RequestId,
        /// The response.
        response: Response,
    },
    /// Read batches from the log into the response to a fetch, and send it.
    RespondWithRecords {
        /// The request.
        request: RequestId,
        /// The offset at which the batches begin.
        from: Offset,
        /// The response, with no records yet.
        response: FetchResponse,
    },
    /// Copy this snapshot from the leader, then report [`Input::Loaded`] and go on with a log that begins at its end;
    /// [`Input::NotLoaded`] when that fails.
    Load {
        /// The leader.
        from: NodeId,
        /// The snapshot.
        snapshot: SnapshotId,
    },
    /// The high watermark has moved to this offset: all records below it are committed.
    HighWatermark(Offset),
}

/// An event that the server reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// [`Quorum::next_deadline`] has come. An earlier tick does no harm.
    Tick,
    /// Another node asks.
    Asked {
        /// The node that asks.
        from: NodeId,
        /// Copied into the response. No two requests without a response may have the same.
        id: RequestId,
        /// The request.
        request: Request,
    },
    /// Another node has responded.
    Answered {
        /// The node that responds.
        from: NodeId,
        /// The response.
        response: Response,
    },
    /// Nothing listens any more where this node was to be reached: its process has gone. That is no proof.
    Gone(NodeId),
    /// A request to this node has got no response, and will get none.
    Unanswered(NodeId),
    /// This node's log is on disk up to this offset. Also reported once after a start, when the recovered log is
    /// synced.
    Durable(Offset),
    /// A part of a snapshot has come from the leader.
    Loading,
    /// The snapshot is loaded: the log is empty and begins at its end.
    Loaded {
        /// The snapshot.
        snapshot: SnapshotId,
        /// Its voters; `None` for those of a static quorum, which are in no snapshot.
        voters: Option<VoterSet>,
    },
    /// The snapshot could not be loaded.
    NotLoaded,
}

/// A fault that a test injects: the simulation must find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TestFault {
    /// A vote is sent and not written to `quorum-state`.
    VoteNotPersisted,
    /// A leader commits records of earlier epochs before one of its own.
    CommitOfEarlierEpochs,
    /// The high watermark counts records that are not on disk.
    UnsyncedCounts,
    /// A node grants pre-votes while it hears from its leader.
    PreVoteDespiteLeader,
    /// A leader sends records to a replica whose log has diverged.
    DivergenceIgnored,
    /// A leader begins a change of voters before the last one is committed.
    ChangesOverlap,
    /// A voter whose disk was replaced still votes.
    NewDiskVotes,
    /// A leader changes the voters before a record of its own epoch is committed.
    EarlyChange,
}

/// A node of the quorum.
#[derive(Clone, Debug)]
pub struct Quorum {
    settings: Settings,
    state: ElectionState,
    role: Role,
    voter_states: BTreeMap<NodeId, VoterState>,
    log: LogEpochs,
    voters: VoterHistory,
    durable_end: Offset,
    high_watermark: Offset,
    /// The high watermark of the leader's last response. This node's log may still end below it.
    leader_high_watermark: Offset,
    /// The first offset of the epoch that this node leads. Earlier records are committed only together with this one
    /// (R19).
    epoch_start: Offset,
    rng: SeededRng,
    now: Monotonic,
    wall: Timestamp,
    correlation: u64,
    /// How often this node has asked another one who leads.
    searches: usize,
    /// A candidate counts on the vote of this node, by a record that this node does not have, and lacks records that
    /// this node has. So neither can lead but this one.
    is_needed: bool,
    /// The last leader that has responded to this node, and when anything last came from it.
    last_leader: Option<(NodeId, Monotonic)>,
    /// The newest snapshot, for replicas whose log ends before this one begins.
    snapshot: Option<SnapshotId>,
    #[cfg(test)]
    fault: Option<TestFault>,
}

impl Quorum {
    /// Makes a node from its `quorum-state` and its log.
    #[must_use]
    pub fn new(settings: Settings, state: ElectionState, log: LogEpochs, voters: VoterHistory) -> Self {
        let mut quorum = Self {
            voter_states: BTreeMap::new(),
            role: Role::Starting,
            durable_end: Offset::NONE,
            // A snapshot holds only what is committed.
            high_watermark: log.floor().end,
            leader_high_watermark: log.floor().end,
            snapshot: (log.floor().end > Offset::ZERO).then(|| log.floor().into()),
            epoch_start: log.log_end(),
            rng: SeededRng::new(settings.seed),
            now: Monotonic(0),
            wall: Timestamp(0),
            correlation: 0,
            searches: 0,
            is_needed: false,
            last_leader: None,
            settings,
            state,
            log,
            voters,
            #[cfg(test)]
            fault: None,
        };
        quorum.on_voters_changed();
        quorum
    }

    /// Handles one event and adds the actions that follow from it to `out`. `wall` is only the timestamp of records
    /// that a leader writes.
    pub fn step(&mut self, now: Monotonic, wall: Timestamp, input: Input, out: &mut Vec<Output>) {
        self.now = self.now.max(now);
        self.wall = wall;
        if let (Input::Asked { from, .. } | Input::Answered { from, .. }, Some((leader, heard_at))) =
            (&input, &mut self.last_leader)
            && from == leader
        {
            *heard_at = self.now;
        }
        match input {
            Input::Tick => self.on_tick(out),
            Input::Asked { from, id, request } => self.on_asked(from, id, request, out),
            Input::Answered { from, response } => self.on_answered(from, response, out),
            Input::Gone(node) => self.on_gone(node, out),
            Input::Unanswered(node) => self.on_unanswered(node),
            Input::Durable(end) => self.on_durable(self.me(), end, out),
            Input::Loading => self.on_loading(),
            Input::Loaded { snapshot, voters } => self.on_loaded(snapshot, voters, out),
            Input::NotLoaded => self.on_not_loaded(),
        }
    }

    fn on_asked(&mut self, from: NodeId, id: RequestId, request: Request, out: &mut Vec<Output>) {
        match request {
            Request::Vote(vote) if !self.is_plausible(vote.epoch, REQUEST_EPOCH_MAX) => {
                let (epoch, leader, pre_vote) = (self.state.epoch, self.leader(), vote.pre_vote);
                let response = Response::Vote(VoteResponse { epoch, leader, granted: false, pre_vote });
                out.push(Output::Respond { request: id, response });
            }
            Request::BeginQuorumEpoch { epoch } if !self.is_plausible(epoch, REQUEST_EPOCH_MAX) => {
                self.respond_with_epoch(id, out);
            }
            Request::Vote(request) => self.on_vote(from, id, request, out),
            Request::BeginQuorumEpoch { epoch } => {
                self.learn_leader(epoch, Some(from), out);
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

    fn on_answered(&mut self, from: NodeId, response: Response, out: &mut Vec<Output>) {
        match response {
            Response::Vote(VoteResponse { epoch, .. })
            | Response::Epoch(EpochResponse { epoch, .. })
            | Response::Fetch(FetchResponse { epoch, .. })
                if !self.is_plausible(epoch, RESPONSE_EPOCH_MAX) =>
            {
                self.on_unanswered(from);
            }
            Response::Vote(response) => self.on_vote_response(from, response, out),
            Response::Epoch(response) => self.learn_leader(response.epoch, response.leader, out),
            Response::Fetch(response) => self.on_fetch_response(from, response, out),
            Response::ChangeVoters(outcome) => self.on_voters_told(from, outcome),
        }
    }

    /// Returns whether this node may adopt a peer's epoch. Above `limit`, epochs advance only one at a time.
    fn is_plausible(&self, epoch: LeaderEpoch, limit: i32) -> bool {
        epoch.0 <= limit.max(self.state.epoch.0.saturating_add(1))
    }

    fn respond_with_epoch(&self, id: RequestId, out: &mut Vec<Output>) {
        let response = EpochResponse { epoch: self.state.epoch, leader: self.leader() };
        out.push(Output::Respond { request: id, response: Response::Epoch(response) });
    }

    fn ask(to: NodeId, request: Request, out: &mut Vec<Output>) {
        out.push(Output::Ask { to, request });
    }

    fn me(&self) -> NodeId {
        self.settings.me.node
    }

    /// The other voters.
    fn peers(&self) -> Vec<NodeId> {
        self.voter_states.keys().copied().filter(|node| *node != self.me()).collect()
    }

    fn has_peers(&self) -> bool {
        self.voter_states.keys().any(|node| *node != self.me())
    }

    fn majority(&self) -> usize {
        self.voter_states.len() / 2 + 1
    }

    fn is_voter(&self) -> bool {
        self.has_voter(self.me(), self.settings.me.directory_id)
    }

    #[cfg(test)]
    fn has(&self, fault: TestFault) -> bool {
        self.fault == Some(fault)
    }

    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "only tests inject faults")]
    const fn has(&self, _: TestFault) -> bool {
        false
    }

    /// The newest epoch that this node has seen.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.state.epoch
    }

    /// The leader of the epoch, if known. A node that resigned, or restarted after it had led, does not name itself.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.state.leader.filter(|leader| *leader != self.me() || self.is_leader())
    }

    /// The last leader that this node has followed since its start, and when it last heard from that node.
    #[must_use]
    pub fn last_leader(&self) -> Option<(NodeId, Monotonic)> {
        self.last_leader
    }

    /// Whether this node is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader { .. })
    }

    /// Whether this node knows all that was committed when the current epoch began, and what its leader has told of
    /// since.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        let begun = self.log.start_of(self.state.epoch).is_some_and(|start| self.high_watermark > start);
        match &self.role {
            Role::Leader { .. } => begun,
            Role::Follower(_) => begun && self.high_watermark >= self.leader_high_watermark,
            Role::Starting | Role::Unattached { .. } | Role::Campaigning { .. } | Role::Resigned { .. } => false,
        }
    }

    /// The high watermark: all records below it are committed.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// The log end offset.
    #[must_use]
    pub fn log_end(&self) -> Offset {
        self.log.log_end()
    }

    /// The epochs of the log.
    #[must_use]
    pub fn log(&self) -> &LogEpochs {
        &self.log
    }

    /// Notes the newest snapshot, and that the log was trimmed up to the one that `floor` names.
    pub fn on_snapshot(&mut self, newest: SnapshotId, floor: Option<SnapshotId>) {
        self.snapshot = self.snapshot.max(Some(newest));
        // It holds only what is committed.
        self.high_watermark = self.high_watermark.max(newest.end_offset.min(self.log_end()));
        if let Some(floor) = floor {
            self.log.trim(floor.into());
            self.voters.trim(floor.end_offset);
        }
    }

    /// The other replicas that fetch from this leader; none when it is not the leader.
    pub fn replicas(&self) -> impl Iterator<Item = (NodeId, ReplicaState)> {
        let replicas = if let Role::Leader { replicas, .. } = &self.role { Some(replicas) } else { None };
        replicas.into_iter().flatten().map(|(node, state)| (*node, *state))
    }

    /// Whether this is the only voter.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.is_voter() && self.voter_states.len() == 1
    }

    /// Whether a replica is a voter: its directory must be the voter's.
    #[must_use]
    pub fn has_voter(&self, node: NodeId, directory_id: Uuid) -> bool {
        self.voters.latest().has(node, directory_id)
    }

    /// The voters that are in force, and those before them.
    #[must_use]
    pub fn voter_history(&self) -> &VoterHistory {
        &self.voters
    }

    /// The voters, with the leader's knowledge of each.
    pub fn voters(&self) -> impl Iterator<Item = (NodeId, VoterState)> {
        self.voter_states.iter().map(|(node, state)| (*node, *state))
    }

    /// Becomes a candidate in a new epoch, with no pre-vote before. The only voter of a quorum does so in its first
    /// step.
    pub fn campaign(&mut self, now: Timestamp, out: &mut Vec<Output>) {
        self.wall = now;
        self.become_candidate(out);
    }

    fn lead(&mut self, out: &mut Vec<Output>) {
        self.state.leader = Some(self.me());
        self.state.voted = None;
        out.push(Output::Persist(self.state.clone()));
        self.become_leader(out);
        self.epoch_start = self.log_end();
        let mut batch = self.builder(true);
        add_control(&mut batch, self.wall, ControlType::LeaderChange, &self.leader_change().encode());
        if let Some(voters) = self.first_voters() {
            self.add_voters(&mut batch, voters);
        }
        self.append_batch(batch, out);
        self.send_begin_quorum_epoch(out);
    }

    /// The record that begins an epoch. Kafka 4.4 writes version 0 of it, which has no directory ids, in a dynamic
    /// quorum too, and its tools read only this one.
    fn leader_change(&self) -> LeaderChange {
        let voter = |node: &NodeId| LeaderVoter { node: *node, directory_id: Uuid::ZERO };
        let voters: Vec<LeaderVoter> = self.voter_states.keys().map(voter).collect();
        let granting = voters.iter().copied().filter(|voter| voter.node == self.me()).collect();
        LeaderChange { version: 0, leader: self.me(), voters, granting }
    }

    fn builder(&self, control: bool) -> BatchBuilder {
        BatchBuilder::new(BatchOptions {
            base_offset: self.log_end(),
            leader_epoch: self.state.epoch,
            control,
            ..BatchOptions::default()
        })
    }

    fn append_batch(&mut self, batch: BatchBuilder, out: &mut Vec<Output>) {
        self.log.append(self.state.epoch, self.log_end().plus(i64::from(batch.record_count())));
        out.push(Output::Append(batch.build()));
    }

    /// Appends records with these values as one batch, and returns the offset of the last one.
    ///
    /// # Panics
    /// When this node is not the leader, or `values` is empty.
    pub fn append(&mut self, now: Timestamp, values: &[Vec<u8>], out: &mut Vec<Output>) -> Offset {
        assert!(self.is_leader(), "node {} tried to append but is not the leader", self.me());
        assert!(!values.is_empty(), "a batch must contain at least one record");
        let mut batch = self.builder(false);
        for value in values {
            batch.append(&NewRecord { timestamp: now, key: None, value: Some(value), headers: &[] });
        }
        self.append_batch(batch, out);
        self.respond_to_parked(out);
        Offset(self.log_end().0 - 1)
    }

    /// Notes that a voter has its log on disk up to `end`. The server reports that for this node; other voters report
    /// it with their fetches.
    pub fn on_durable(&mut self, voter: NodeId, end: Offset, out: &mut Vec<Output>) {
        if voter == self.me() {
            self.durable_end = self.durable_end.max(end.min(self.log_end()));
        }
        if let Some(state) = self.voter_states.get_mut(&voter) {
            state.durable_end = state.durable_end.max(end.min(self.log.log_end()));
        }
        if self.is_leader() {
            self.advance_leader_high_watermark(out);
        } else if voter == self.me() {
            self.advance_follower_high_watermark(out);
            self.fetch_when_durable(out);
        }
    }

    fn advance_leader_high_watermark(&mut self, out: &mut Vec<Output>) {
        let me = self.me();
        let end_of = |(node, state): (&NodeId, &VoterState)| {
            if *node == me && self.has(TestFault::UnsyncedCounts) { self.log_end() } else { state.durable_end }
        };
        let mut ends: Vec<Offset> = self.voter_states.iter().map(end_of).collect();
        ends.sort_unstable();
        // A majority of the voters has this offset or a higher one: the ends are sorted.
        let committed = ends[(ends.len() - 1) / 2];
        let has_own_record = committed > self.epoch_start || self.has(TestFault::CommitOfEarlierEpochs);
        if has_own_record && committed > self.high_watermark {
            self.high_watermark = committed;
            out.push(Output::HighWatermark(committed));
            self.respond_to_parked(out);
            self.on_voters_committed(out);
        }
    }
}

fn add_control(batch: &mut BatchBuilder, now: Timestamp, kind: ControlType, value: &[u8]) {
    batch.append(&NewRecord { timestamp: now, key: Some(&kind.key()), value: Some(value), headers: &[] });
}

#[cfg(test)]
mod tests;
