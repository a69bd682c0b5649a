//! The source of [`ClusterTime`]: this node's clock, checked against the clocks that it has heard from other nodes.
//!
//! [`votes`] has the rules. This file shares their result between threads. Every read compares the node's clock anew,
//! so a jump has no effect even before the next update.

mod votes;

pub use votes::OtherNodes;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use protocol::clock_problem::ClockProblem;
use std::sync::Arc;
use types::{Clock, ClusterTime, MonotonicTime, NegativeControl, NodeId, Timestamp};
use votes::{ClockVotes, TimeBounds};

/// A node's view of the clocks in its cluster.
#[derive(Debug)]
pub struct ClusterClock {
    own: Arc<dyn Clock>,
    votes: Mutex<ClockVotes>,
    /// The result of `votes` as of the last update.
    bounds: ArcSwap<TimeBounds>,
    trusts_own_clock: NegativeControl,
}

impl ClusterClock {
    /// Creates the view of a node that has just started. `last_stored` is the latest timestamp in its metadata log.
    /// Nothing expires before the first [`ClusterClock::update`].
    #[must_use]
    pub fn new(
        own: Arc<dyn Clock>,
        last_stored: Option<Timestamp>,
        trusts_own_clock: NegativeControl,
    ) -> ClusterClock {
        let votes = ClockVotes::new(own.monotonic(), own.wall_time(), last_stored);

        ClusterClock {
            own,
            bounds: ArcSwap::from_pointee(votes.bounds()),
            votes: Mutex::new(votes),
            trusts_own_clock,
        }
    }

    /// Returns the node's monotonic time.
    pub fn monotonic(&self) -> MonotonicTime {
        self.own.monotonic()
    }

    /// Returns the time on the node's own wall clock.
    pub fn own_wall_time(&self) -> Timestamp {
        self.own.wall_time()
    }

    /// Returns the cluster's time at `now`, when the node's own clock shows `wall`. Takes no lock.
    pub fn time_at(&self, now: MonotonicTime, wall: Timestamp) -> ClusterTime {
        if self.trusts_own_clock.is_active() {
            return ClusterTime::agreed(wall);
        }
        self.bounds.load().time_at(now, wall)
    }

    /// Records that the clock of another node had reached `time` at `heard_at`. Takes effect with the next update.
    pub fn on_heard(&self, node: NodeId, time: Timestamp, heard_at: MonotonicTime) {
        self.votes.lock().on_heard(node, time, heard_at);
    }

    /// Applies what has been heard, and returns the resulting problem, if any.
    pub fn update(&self, others: OtherNodes) -> Option<ClockProblem> {
        let mut votes = self.votes.lock();
        let now = self.own.monotonic();
        let wall = self.own.wall_time();
        votes.update(now, wall, others);

        let bounds = votes.bounds();
        if **self.bounds.load() != bounds {
            self.bounds.store(Arc::new(bounds));
        }

        votes.problem(now, wall)
    }

    /// Returns why the node does not age data by its own clock, or `None` if it does.
    pub fn problem(&self) -> Option<ClockProblem> {
        let votes = self.votes.lock();
        votes.problem(self.own.monotonic(), self.own.wall_time())
    }
}
