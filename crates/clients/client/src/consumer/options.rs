//! The consumer's configuration.

use crate::fetch_types::Isolation;
use tokio::time::Duration;

/// What a consumer does when its position is no longer in the log, like `auto.offset.reset`.
///
/// With `Earliest` and `Latest`, it continues where a truncated log diverges, and at the start of a topic that was
/// created again. Every such move is reported as a [`Discontinuity`](crate::Discontinuity).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OffsetResetPolicy {
    /// Return an error, until the partition is assigned again.
    #[default]
    Fail,
    /// Move a position that is out of range to the earliest offset.
    Earliest,
    /// Move a position that is out of range to the latest offset.
    Latest,
}

/// The position at which to start consuming.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The earliest offset.
    Earliest,
    /// The latest offset, so that only new records are read.
    Latest,
    /// A specific offset.
    Offset(i64),
    /// The first record at or after this timestamp (milliseconds since the Unix epoch), or the latest offset if there
    /// is none.
    Timestamp(i64),
}

/// Consumer configuration.
#[derive(Clone, Debug)]
pub struct ConsumerOptions {
    /// `isolation.level`.
    pub isolation: Isolation,
    /// What to do when the position is no longer in the log.
    pub offset_reset: OffsetResetPolicy,
    /// `fetch.max.wait.ms`.
    pub max_wait: Duration,
    /// Whether this consumer, when it has no records to read, shares one long-polling fetch with the other idle
    /// consumers of the same client. Enable this if the client has many consumers that are mostly idle.
    pub shared_long_poll: bool,
    /// `fetch.min.bytes`.
    pub min_bytes: i32,
    /// `fetch.max.bytes`.
    pub max_bytes: i32,
    /// `max.partition.fetch.bytes`.
    pub partition_bytes: i32,
    /// Maximum decompressed batch size in bytes. Larger batches are rejected.
    pub max_decompressed_bytes: usize,
    /// `check.crcs`.
    pub check_crcs: bool,
    /// `client.rack`: lets a leader direct the consumer to a replica in this rack (KIP-392).
    pub rack: Option<String>,
}

impl Default for ConsumerOptions {
    fn default() -> Self {
        Self {
            isolation: Isolation::ReadUncommitted,
            offset_reset: OffsetResetPolicy::Fail,
            max_wait: Duration::from_millis(500),
            shared_long_poll: false,
            min_bytes: 1,
            max_bytes: 50 * 1024 * 1024,
            partition_bytes: 1024 * 1024,
            max_decompressed_bytes: 256 * 1024 * 1024,
            check_crcs: true,
            rack: None,
        }
    }
}
