//! What a ShareFetch request asks for, after its session and partitions have been resolved.

use coordinator_runtime::share_partitions::{HostedSharePartition, ShareGroupSettings};
use share_coordinator::partition::AcquireRequest;
use std::sync::Arc;
use types::{ApiError, MonotonicTime, TopicIdPartition};

/// A partition that a member reads.
pub(super) struct ShareFetchTarget {
    pub(super) topic_partition: TopicIdPartition,
    pub(super) share_partition: Result<Arc<HostedSharePartition>, ApiError>,
}

/// The state of a ShareFetch request after its share session has been opened or looked up.
pub(super) struct ShareFetchPlan {
    pub(super) group: Arc<str>,
    pub(super) settings: ShareGroupSettings,
    pub(super) targets: Vec<ShareFetchTarget>,
    pub(super) acquire_request: AcquireRequest,
    pub(super) bytes_min: usize,
    pub(super) bytes_max: usize,
    pub(super) deadline: MonotonicTime,
    /// Whether the request opens the session, in which case the response lists all partitions.
    pub(super) opens_session: bool,
    /// Whether the session closes once the response is ready.
    pub(super) closes_session: bool,
}
