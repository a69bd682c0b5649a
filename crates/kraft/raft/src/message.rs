//! Requests and responses between quorum nodes: Vote (with KIP-996 pre-votes), BeginQuorumEpoch, EndQuorumEpoch, Fetch
//! and voter changes (KIP-853).
//!
//! These structs hold only the fields that the state machine needs. The server converts them to and from wire messages.
//! Every response carries the sender's epoch and the leader known to it.

use crate::log_epochs::EpochEnd;
use crate::snapshot::SnapshotId;
use record::control::Voter;
use types::{LeaderEpoch, NodeId, Offset, Uuid};

/// A request from one node of the quorum to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// A candidate requests a vote.
    Vote(VoteRequest),
    /// The sender was elected leader.
    BeginQuorumEpoch {
        /// The sender's leader epoch.
        epoch: LeaderEpoch,
    },
    /// The sender was the leader and has resigned.
    EndQuorumEpoch {
        /// The epoch that is ending.
        epoch: LeaderEpoch,
        /// The preferred successors, longest log first.
        successors: Vec<NodeId>,
    },
    /// A replica fetches records from the leader.
    Fetch(FetchRequest),
    /// A voter change, requested by an operator or by a replica for itself.
    ChangeVoters(VoterChange),
}

/// The response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// A voter grants or denies its vote.
    Vote(VoteResponse),
    /// The response to BeginQuorumEpoch or EndQuorumEpoch, whether accepted or stale.
    Epoch(EpochResponse),
    /// The response to a fetch: the leader's records, or the reason why none are returned.
    Fetch(FetchResponse),
    /// The result of a voter change.
    ChangeVoters(VoterChangeOutcome),
}

/// A change to the voter set. Only one is in progress at a time (KIP-853).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoterChange {
    /// Adds a voter, as requested by AddRaftVoter.
    Add {
        /// The new voter.
        voter: Voter,
        /// Whether to respond after the change is committed, rather than after it is appended to the leader's log
        /// (KIP-1186).
        ack_when_committed: bool,
    },
    /// Removes a voter, as requested by RemoveRaftVoter.
    Remove {
        /// The voter's id.
        node: NodeId,
        /// The voter's metadata directory.
        directory_id: Uuid,
    },
    /// UpdateRaftVoter: a voter reports its current endpoints and supported kraft.version range.
    Update {
        /// The leader epoch known to the voter.
        epoch: LeaderEpoch,
        /// The voter.
        voter: Voter,
    },
    /// Converts a static quorum to a dynamic one by writing its voters to the log.
    Upgrade,
}

/// The outcome of a [`VoterChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterChangeOutcome {
    /// The change succeeded, or the voter set already matched the request.
    Done,
    /// This node is not the leader. If it lost leadership during the change, the change may still take effect.
    NotLeader,
    /// An earlier voter change is not committed yet, or the leader has not yet committed a record of its own epoch.
    ChangePending,
    /// The new voter has not caught up with the leader.
    NotCaughtUp,
    /// The quorum is static: kraft.version is 0.
    StaticQuorum,
    /// A voter with this ID already exists.
    DuplicateVoter,
    /// There is no voter with this id and directory.
    Unknown,
    /// The remaining voters would not form a reachable majority, so nothing could be committed.
    NoReachableMajority,
    /// A voter has not reported its directory ID, or does not support kraft.version 1.
    VoterNotReady,
}

/// A candidate's request for a vote or pre-vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteRequest {
    /// The epoch that the candidate wants to lead. For a pre-vote, the candidate's current epoch.
    pub epoch: LeaderEpoch,
    /// The candidate's metadata directory.
    pub directory_id: Uuid,
    /// The directory ID that the candidate expects the recipient to have. If the recipient's directory ID differs, its
    /// disk was replaced and it may have forgotten an earlier vote, so it must not grant the vote.
    pub voter_directory_id: Uuid,
    /// The last epoch and end offset of the candidate's log.
    pub log_end: EpochEnd,
    /// Whether this is a pre-vote (KIP-996), which changes neither the epoch nor the vote.
    pub pre_vote: bool,
}

/// A voter's response to a [`VoteRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteResponse {
    /// The voter's epoch.
    pub epoch: LeaderEpoch,
    /// The leader known to the voter.
    pub leader: Option<NodeId>,
    /// Whether the candidate gets the vote.
    pub granted: bool,
    /// Whether this responds to a pre-vote. Copied from the request.
    pub pre_vote: bool,
}

/// The response to BeginQuorumEpoch or EndQuorumEpoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochResponse {
    /// The responder's epoch.
    pub epoch: LeaderEpoch,
    /// The leader known to the responder.
    pub leader: Option<NodeId>,
}

/// A replica's request for the records after an offset. The replica's log is on disk up to that offset, so the leader
/// can use it to advance the high watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchRequest {
    /// Correlation ID, echoed in the response so that the replica can ignore late and duplicate responses.
    pub correlation: u64,
    /// The replica's epoch, which must be the leader's.
    pub epoch: LeaderEpoch,
    /// The replica's directory ID. The same node ID with a different directory is a different replica (KIP-853).
    pub directory_id: Uuid,
    /// The last epoch and end offset of the replica's log.
    pub log_end: EpochEnd,
    /// The high watermark known to the replica. The leader responds immediately if its own is higher.
    pub high_watermark: Offset,
}

/// The response to a [`FetchRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchResponse {
    /// The correlation ID of the fetch request.
    pub correlation: u64,
    /// The responder's epoch.
    pub epoch: LeaderEpoch,
    /// The leader known to the responder. If it is another node, the replica must fetch from that node.
    pub leader: Option<NodeId>,
    /// The leader's high watermark; all records below it are committed. [`Offset::NONE`] until the leader has committed
    /// a record of its own epoch.
    pub high_watermark: Offset,
    /// Set if the replica's log has diverged from the leader's. Holds the latest epoch that the two logs might have in
    /// common, and the offset at which that epoch ends in the leader's log. The replica truncates its log to the last
    /// offset at which the logs agree, and fetches again (KIP-595).
    pub diverging: Option<EpochEnd>,
    /// The snapshot that the replica must load first. Set if the replica's log ends before the leader's log start
    /// offset (KIP-630).
    pub snapshot: Option<SnapshotId>,
    /// Complete batches, starting at the replica's log end offset.
    pub records: Vec<u8>,
}
