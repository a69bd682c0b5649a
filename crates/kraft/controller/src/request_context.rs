//! The context of a request to the controller.

use std::net::IpAddr;
use types::{ApiError, MonotonicTime, Offset, Timestamp};

/// The context that a controller request handler needs besides the request itself and the cluster metadata.
#[derive(Clone, Copy)]
pub struct ControllerRequestContext<'a> {
    /// The request's API version.
    pub version: i16,
    /// The current monotonic time.
    pub now: MonotonicTime,
    /// The current wall-clock time.
    pub wall_time: Timestamp,
    /// The end offset of the metadata log, which is the offset that the request's first record will get.
    pub log_end: Offset,
    /// The `kraft.version` level, which is not stored in any metadata record.
    pub kraft_version: i16,
    /// The requesting principal, such as `User:alice`. Empty if a cluster node, not a client, made the request.
    pub principal: &'a str,
    /// The address of the client. `None` if a cluster node, not a client, made the request.
    pub host: Option<IpAddr>,
    /// Charges the controller mutation quota.
    pub charge_quota: ChargeMutationQuota<'a>,
}

/// Charges the mutation quota for a number of created or deleted partitions, or returns an error if the caller is
/// throttled (KIP-599).
pub type ChargeMutationQuota<'a> = &'a dyn Fn(usize) -> Result<(), ApiError>;
