//! The position of a pass over all partitions that is divided into batches.

use types::TopicPartition;

/// Returns the position that precedes all partitions, at which a pass over them starts.
pub(crate) fn first_partition() -> TopicPartition {
    TopicPartition::new("", 0)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SweepPhase {
    Leaders,
    Leaderless,
    Followers,
}

impl SweepPhase {
    /// Returns the phase that follows this one, or `None` after the last.
    pub(crate) fn next(self) -> Option<Self> {
        match self {
            Self::Leaders => Some(Self::Leaderless),
            Self::Leaderless => Some(Self::Followers),
            Self::Followers => None,
        }
    }
}

/// The position of a sweep in progress.
#[derive(Debug)]
pub(crate) struct PartitionSweep {
    pub(crate) phase: SweepPhase,
    /// The partition at which the phase continues.
    pub(crate) next: TopicPartition,
}
