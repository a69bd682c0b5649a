//! The messages between the nodes of a quorum: Vote (with the pre-votes of KIP-996), BeginQuorumEpoch, EndQuorumEpoch,
//! Fetch and the changes of voters (KIP-853), each a request with its response.
//!
//! These structs hold only the fields that the state machine needs. The server converts them to and from the messages
//! on the wire. Every response names the epoch of the node that sends it, and the leader that this node knows.

use crate::log_epochs::EpochEnd;
use crate::snapshot::SnapshotId;
use record::control::Voter;
use types::{LeaderEpoch, NodeId, Offset, Uuid};

/// A request from one node of the quorum to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// A candidate asks for a vote.
    Vote(VoteRequest),
    /// The sender was elected leader.
    BeginQuorumEpoch {
        /// The epoch that it leads.
        epoch: LeaderEpoch,
    },
    /// The sender was the leader and has resigned.
    EndQuorumEpoch {
        /// The epoch that it led.
        epoch: LeaderEpoch,
        /// The voters that are to take over, those with the longest log first.
        successors: Vec<NodeId>,
    },
    /// A replica asks the leader for the next records.
    Fetch(FetchRequest),
    /// An operator, or a replica about itself, asks the leader for other voters.
    ChangeVoters(VoterChange),
}

/// The response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// A voter grants or denies its vote.
    Vote(VoteResponse),
    /// The beginning or the end of an epoch was noted, or is not true any more.
    Epoch(EpochResponse),
    /// The leader's records, or why there are none.
    Fetch(FetchResponse),
    /// Whether the voters are what was asked for.
    ChangeVoters(VoterOutcome),
}

/// A change of the voters, one at a time (KIP-853).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoterChange {
    /// AddRaftVoter.
    Add {
        /// The new voter.
        voter: Voter,
        /// The response comes when the change is committed, else when it is in the leader's log (KIP-1186).
        ack_when_committed: bool,
    },
    /// RemoveRaftVoter.
    Remove {
        /// The voter's id.
        node: NodeId,
        /// The voter's metadata directory.
        directory_id: Uuid,
    },
    /// UpdateRaftVoter: a voter says where it is reached now, and which levels of kraft.version it runs.
    Update {
        /// The epoch of the leader that it follows.
        epoch: LeaderEpoch,
        /// The voter.
        voter: Voter,
    },
    /// Makes a static quorum a dynamic one: its voters go into the log.
    Upgrade,
}

/// The outcome of a [`VoterChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterOutcome {
    /// The voters are as asked for.
    Done,
    /// This node is not the leader, or no longer: then the change may still take effect.
    NotLeader,
    /// An earlier change, or the leader's election, is not committed yet.
    Busy,
    /// The new voter has not caught up with the leader.
    Behind,
    /// The quorum is static: kraft.version is 0.
    Static,
    /// A voter has this id already.
    Duplicate,
    /// There is no voter with this id and directory.
    Unknown,
    /// Those that would be left are no majority, or cannot be reached: nothing could be committed any more.
    NoMajority,
    /// A voter has not told its directory, or does not run kraft.version 1.
    Unprepared,
}

/// A candidate asks for a vote, or whether it would get one (`pre_vote`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteRequest {
    /// The epoch that the candidate wants to lead. In a pre-vote it is the epoch that the candidate is in.
    pub epoch: LeaderEpoch,
    /// The candidate's metadata directory.
    pub directory_id: Uuid,
    /// The metadata directory of the voter that is asked. With another one it is no voter any more: it may have
    /// forgotten a vote.
    pub voter_directory_id: Uuid,
    /// The last epoch and the end of the candidate's log.
    pub last: EpochEnd,
    /// This is a pre-vote (KIP-996): neither epoch nor vote changes because of it.
    pub pre_vote: bool,
}

/// A voter's response to a [`VoteRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteResponse {
    /// The voter's epoch.
    pub epoch: LeaderEpoch,
    /// The leader that the voter knows.
    pub leader: Option<NodeId>,
    /// Whether the candidate gets the vote.
    pub granted: bool,
    /// Copied from the request.
    pub pre_vote: bool,
}

/// The response to a message about an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochResponse {
    /// The epoch of the node that responds.
    pub epoch: LeaderEpoch,
    /// The leader that this node knows.
    pub leader: Option<NodeId>,
}

/// A replica asks the leader for the records after its own log end. It sends this only when its whole log is on disk,
/// so the leader may count that offset for the high watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchRequest {
    /// The response carries the same number, so that the replica ignores late and repeated responses.
    pub correlation: u64,
    /// The replica's epoch, which must be the leader's.
    pub epoch: LeaderEpoch,
    /// The replica's metadata directory. A voter's id with another directory is another replica (KIP-853).
    pub directory_id: Uuid,
    /// The last epoch and the end of the replica's log.
    pub last: EpochEnd,
    /// The high watermark that the replica knows. The leader responds at once when its own is higher.
    pub high_watermark: Offset,
}

/// The response to a [`FetchRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchResponse {
    /// Copied from the request.
    pub correlation: u64,
    /// The epoch of the node that responds.
    pub epoch: LeaderEpoch,
    /// The leader that this node knows. When that is not the node itself, the replica must ask there.
    pub leader: Option<NodeId>,
    /// The leader's high watermark: all records below it are committed. [`Offset::NONE`] while it has committed no
    /// record of its own epoch.
    pub high_watermark: Offset,
    /// Set when the logs have diverged: the newest epoch that both logs may share, and its end in the leader's log. The
    /// replica truncates its log to where they agree, and fetches again (KIP-595).
    pub diverging: Option<EpochEnd>,
    /// Set when the leader's log begins after the replica's end: the snapshot that the replica has to load first
    /// (KIP-630).
    pub snapshot: Option<SnapshotId>,
    /// Whole batches, beginning at the replica's log end.
    pub records: Vec<u8>,
}
