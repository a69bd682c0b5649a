//! Types used by both `Client` and the consumers.

/// The isolation level (`isolation.level`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Isolation {
    /// Read all records up to the high watermark.
    #[default]
    ReadUncommitted,
    /// Exclude records of open and aborted transactions.
    ReadCommitted,
}

/// The reason why a consumer cannot continue at its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Discontinuity {
    /// The position is outside the log, usually because retention has deleted records that were not read.
    #[error("offset {position} is out of range")]
    OutOfRange {
        /// The next offset that the consumer would have read.
        position: i64,
    },
    /// An unclean election has removed records that were read. Their offsets may now have other records (KIP-320).
    #[error("the log was truncated to offset {end_offset}, below the position {position}")]
    Truncated {
        /// The next offset that the consumer would have read.
        position: i64,
        /// The first offset at which the log differs from what was read.
        end_offset: i64,
    },
    /// The topic was deleted and created again. Records of the old topic that were not read are gone.
    #[error(
        "the topic was deleted and created again after it had been read up to offset {position}"
    )]
    TopicRecreated {
        /// The next offset that the consumer would have read in the old topic.
        position: i64,
    },
}
