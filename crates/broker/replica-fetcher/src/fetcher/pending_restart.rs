//! A restart of a log after its remote segments, while the state that it needs is being downloaded.

use remote_log_runtime::{RemoteLogAuxState, RemoteSegmentRef};
use tokio::sync::oneshot;
use types::{ApiError, LeaderEpoch, Offset};

pub(super) type DownloadResult = Result<RemoteLogAuxState, ApiError>;

/// Where a log restarts.
pub(super) struct RestartPoint {
    /// The leader epoch in which the leader confirmed this point.
    pub(super) leader_epoch: LeaderEpoch,
    /// The leader's log start offset.
    pub(super) log_start: Offset,
    /// The remote segment after which the local log starts.
    pub(super) segment: RemoteSegmentRef,
}

/// A restart that waits for its download. Dropping it abandons the download.
pub(super) struct PendingRestart {
    pub(super) point: RestartPoint,
    pub(super) download: oneshot::Receiver<DownloadResult>,
}
