//! The replication stream between two Thalweg nodes. See `docs/rfcs/0011-rounds.md`.
//!
//! The follower keeps [`STREAM_DEPTH`] requests in flight, and the leader responds to each with a *frame*: the new
//! batches of all partitions on the stream. A later request acknowledges whole frames. A partition is on the stream
//! under a *slot*, which the follower chooses.
//!
//! ```text
//! follower                                   leader
//!    │── join slot 3 at offset 70 ──────────────►│
//!    │◄───────────── frame 0: slot 3, 70..72 ────│
//!    │◄───────────── frame 1: slot 3, 72..74 ────│   the follower's disk is full
//!    │── stored 2 frames; left slot 3 ──────────►│   neither frame counts for slot 3
//!    │◄───────────── frame 2: released slot 3 ───│   slot 3 may be reused
//! ```
//!
//! Whatever is not an append takes a partition off the stream, and back to Fetch.

mod entry;
mod receiver;
mod sender;

pub use entry::{Entries, Entry, MalformedFrame};
pub use receiver::{StreamReceiver, StreamRequest};
pub use sender::{FrameStart, SlotKey, StreamError, StreamSender};

/// The number of frames that a follower has requested or is storing. It bounds the memory of both nodes, and keeps a
/// long link busy.
pub const STREAM_DEPTH: u64 = 4;
/// The number of partitions that one stream can carry. Any others use Fetch.
const MAX_SLOTS: usize = 200_000;

/// The number under which a partition is on a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot(pub i32);

impl Slot {
    /// Returns the slot's position in a table, or a position that no table has.
    fn index(self) -> usize {
        usize::try_from(self.0).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests;
