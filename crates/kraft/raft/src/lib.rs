//! The KRaft metadata quorum (KIP-595, KIP-853) as a state machine with no clock, disk or network access.
//!
//! Invariants:
//! - A vote is on disk before it is sent.
//! - The high watermark is the offset up to which a majority of voters has the log on disk. It advances only after a
//!   majority has a record of the leader's own epoch.
//! - The epoch never decreases.
//!
//! The state machine handles batches and offsets, and does not interpret the records.
//!
//! It supports any number of voters and observers. A follower whose log ends before the leader's log start offset
//! fetches a snapshot (KIP-630). Voters are added and removed one at a time, through records in the log (KIP-853).

mod election_state;
mod log_epochs;
mod message;
mod quorum;
mod snapshot;
mod voters;

pub use election_state::{ElectionState, QuorumStateError, QuorumStateVersion};
pub use log_epochs::{EpochEnd, LogEpochs};
pub use message::{
    EpochResponse, FetchRequest, FetchResponse, Request, Response, VoteRequest, VoteResponse,
    VoterChange, VoterChangeOutcome,
};
pub use quorum::{
    Quorum, QuorumRole, QuorumTimeouts, RaftInput, RaftOutput, ReplicaState, RequestId, Settings,
    VoterState,
};
pub use snapshot::{SnapshotError, SnapshotId, SnapshotReader, SnapshotWriter};
pub use voters::{VoterHistory, VoterSet};
