//! Time types. State machines never read a clock. Instead, they receive the current time as a [`Timestamp`] or
//! [`MonotonicTime`] argument. Only the node's I/O layer holds a [`Clock`].

use std::time::Duration;

/// Wall-clock time in milliseconds since the Unix epoch, as in Kafka's record and log timestamps. The value -1 means
/// "no timestamp", as on the wire. The wall clock can jump forward or backward, so correctness must never depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// "No timestamp" (-1), as Kafka writes it.
    pub const NONE: Timestamp = Timestamp(-1);

    /// Returns the milliseconds from `earlier` to `self`, saturating. The result is negative if the wall clock moved
    /// backward.
    #[must_use]
    pub const fn millis_since(self, earlier: Timestamp) -> i64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Adds `millis`, saturating.
    #[must_use]
    pub const fn plus_millis(self, millis: i64) -> Timestamp {
        Timestamp(self.0.saturating_add(millis))
    }
}

/// The wall-clock time as far as a cluster's clocks agree on it. Stored data ages by this time, and never by a node's
/// own clock. Both fields equal that clock while it agrees with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterTime {
    /// The time by which data is deleted. One fast clock cannot advance it.
    pub expiry: Timestamp,
    /// The time that is stored with data, and from which its age is counted. One slow clock cannot set it back.
    pub stamp: Timestamp,
}

impl ClusterTime {
    /// Returns the time of a cluster whose clocks all show `time`.
    #[must_use]
    pub const fn agreed(time: Timestamp) -> ClusterTime {
        ClusterTime {
            expiry: time,
            stamp: time,
        }
    }
}

/// Monotonic time in nanoseconds since the node started. Used for deadlines; never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct MonotonicTime(pub u64);

impl MonotonicTime {
    /// Returns this time plus `by`, saturating at the maximum value. A deadline at the maximum value never expires.
    #[must_use]
    pub fn plus(self, by: Duration) -> MonotonicTime {
        MonotonicTime(
            self.0
                .saturating_add(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX)),
        )
    }

    /// Adds `millis`, treating a negative value as 0.
    #[must_use]
    pub fn plus_millis(self, millis: i64) -> MonotonicTime {
        self.plus(Duration::from_millis(u64::try_from(millis).unwrap_or(0)))
    }

    /// Returns the time from `earlier` to `self`, or zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: MonotonicTime) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// The time source of the I/O layer: the system clock in production, a virtual clock in simulation and tests.
pub trait Clock: Send + Sync + std::fmt::Debug {
    /// Returns the current wall-clock time.
    fn wall_time(&self) -> Timestamp;
    /// Returns the current monotonic time.
    fn monotonic(&self) -> MonotonicTime;
}
