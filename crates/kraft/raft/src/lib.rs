//! The metadata quorum, KRaft (KIP-595, KIP-853), as a state machine without clock, disk or network.
//!
//! Invariants:
//! - A vote is on disk before it is sent.
//! - The high watermark is the offset that a majority of voters has on disk. It moves only once that includes a record
//!   of the leader's own epoch (R19).
//! - The epoch never decreases.
//!
//! The state machine knows batches and offsets, not what the records mean.
//!
//! It works for any number of voters and observers. A follower whose log ends before the leader's begins gets a
//! snapshot (KIP-630). Voters come and go by records of the log, one at a time (KIP-853).

mod election_state;
mod log_epochs;
mod message;
mod quorum;
mod snapshot;
mod voters;

pub use election_state::{ElectionState, QuorumStateError, QuorumStateVersion};
pub use log_epochs::{EpochEnd, LogEpochs};
pub use message::{
    EpochResponse, FetchRequest, FetchResponse, Request, Response, VoteRequest, VoteResponse, VoterChange, VoterOutcome,
};
pub use quorum::{Input, Output, Quorum, ReplicaState, RequestId, Settings, Timing, VoterState};
pub use snapshot::{SnapshotError, SnapshotId, SnapshotReader, SnapshotWriter};
pub use voters::{VoterHistory, VoterSet};
