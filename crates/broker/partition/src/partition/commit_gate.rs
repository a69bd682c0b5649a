//! Collects, without the partition's lock, how far a leader's disk and its followers' streams have come. Only the last
//! of them to pass the high watermark then needs that lock.
//!
//! The gate never moves the high watermark. It may ask for the lock needlessly, but never fails to ask: each party
//! stores its offset before it loads the others, in one total order, and so does whoever changes the required lanes.

use super::Partition;
use super::atomic::{AtomicI64, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use types::{MonotonicTime, Offset};

/// The number of followers of one partition that can be on streams. Any others use Fetch.
pub(super) const LANE_COUNT: usize = 4;

/// What one follower has acknowledged. Written only under the lock of its stream, and only while it has its slot.
#[derive(Default)]
struct Lane {
    acknowledged_end: AtomicI64,
    caught_up_at: AtomicU64,
}

/// The progress of one partition in one leader epoch.
pub struct CommitGate {
    partition: Weak<Partition>,
    /// At most the real high watermark.
    high_watermark: AtomicI64,
    /// At least the offset up to which the leader's own copy counts.
    leader_end: AtomicI64,
    /// When the journal last made records durable.
    synced_at: AtomicU64,
    /// One bit for each lane whose follower is in the ISR.
    required_lanes: AtomicU8,
    lanes: [Lane; LANE_COUNT],
}

impl CommitGate {
    /// Creates a gate that requires no lane.
    #[must_use]
    pub fn new(partition: &Arc<Partition>, high_watermark: Offset, leader_end: Offset) -> Self {
        Self {
            partition: Arc::downgrade(partition),
            high_watermark: AtomicI64::new(high_watermark.0),
            leader_end: AtomicI64::new(leader_end.0),
            synced_at: AtomicU64::new(0),
            required_lanes: AtomicU8::new(0),
            lanes: Default::default(),
        }
    }

    /// Returns the partition, unless it has been dropped.
    pub fn partition(&self) -> Option<Arc<Partition>> {
        self.partition.upgrade()
    }

    /// Records that the leader's log is durable below `end`. Returns whether the partition must be locked.
    pub fn on_durable(&self, end: Offset, now: MonotonicTime) -> bool {
        self.synced_at.store(now.0, Ordering::Relaxed);
        self.leader_end.fetch_max(end.0, Ordering::SeqCst);

        self.may_advance(self.required_lanes.load(Ordering::SeqCst))
    }

    /// Records a follower's acknowledgement. Returns whether the partition must be locked.
    pub fn on_acknowledged(
        &self,
        lane: usize,
        end: Offset,
        caught_up_at: Option<MonotonicTime>,
    ) -> bool {
        let Lane {
            acknowledged_end,
            caught_up_at: last_caught_up_at,
        } = &self.lanes[lane];
        if let Some(time) = caught_up_at {
            last_caught_up_at.store(time.0, Ordering::Relaxed);
        }
        acknowledged_end.store(end.0, Ordering::SeqCst);

        // A follower outside the ISR may be ready to join it.
        let required = self.required_lanes.load(Ordering::SeqCst);
        required & (1 << lane) == 0 || self.may_advance(required)
    }

    fn may_advance(&self, required: u8) -> bool {
        let high_watermark = self.high_watermark();
        let is_blocking = |lane: usize| {
            required & (1 << lane) != 0 && self.acknowledged_end(lane) <= high_watermark
        };

        self.leader_end.load(Ordering::SeqCst) > high_watermark.0
            && !(0..LANE_COUNT).any(is_blocking)
    }

    /// Publishes what the partition knows. Call this under its lock, before reading the lanes.
    pub fn publish(&self, leader_end: Offset, required_lanes: u8) {
        if self.leader_end.load(Ordering::SeqCst) < leader_end.0 {
            self.leader_end.fetch_max(leader_end.0, Ordering::SeqCst);
        }
        if self.required_lanes.load(Ordering::SeqCst) != required_lanes {
            self.required_lanes.store(required_lanes, Ordering::SeqCst);
        }
    }

    /// Publishes a new high watermark. Call this under the partition's lock.
    pub fn on_high_watermark(&self, high_watermark: Offset) {
        self.high_watermark
            .store(high_watermark.0, Ordering::Release);
    }

    /// Gives `lane` to a follower that has acknowledged the records below `end`.
    pub fn reset_lane(&self, lane: usize, end: Offset) {
        self.lanes[lane].caught_up_at.store(0, Ordering::Relaxed);
        self.lanes[lane]
            .acknowledged_end
            .store(end.0, Ordering::SeqCst);
    }

    pub(super) fn high_watermark(&self) -> Offset {
        Offset(self.high_watermark.load(Ordering::Acquire))
    }

    /// Returns the offset below which the follower in `lane` has acknowledged all records.
    pub fn acknowledged_end(&self, lane: usize) -> Offset {
        Offset(self.lanes[lane].acknowledged_end.load(Ordering::SeqCst))
    }

    pub(super) fn caught_up_at(&self, lane: usize) -> MonotonicTime {
        MonotonicTime(self.lanes[lane].caught_up_at.load(Ordering::Relaxed))
    }

    pub(super) fn synced_at(&self) -> MonotonicTime {
        MonotonicTime(self.synced_at.load(Ordering::Relaxed))
    }
}
