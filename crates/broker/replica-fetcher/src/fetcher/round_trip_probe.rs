//! The measurements that decide whether a fetcher reads ahead.

use parking_lot::Mutex;
use replication::RoundTrips;
use std::sync::Arc;
use tokio::time::Instant;

/// Measures the round trip time to the leader, with a request that needs no work there.
#[derive(Default)]
pub(super) struct RoundTripProbe {
    /// A probe in flight holds a second reference.
    pub(super) round_trips: Arc<Mutex<RoundTrips>>,
    pub(super) last_sent_at: Option<Instant>,
}
