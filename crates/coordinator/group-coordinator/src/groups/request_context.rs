//! The sender and time of a request to the group coordinator.

use coordinator_core::{CurrentTime, PendingRequestId};

/// The sender and time of a request.
#[derive(Clone, Copy, Debug)]
pub struct RequestContext<'a> {
    /// The current time.
    pub now: CurrentTime,
    /// The handle for responding to the request.
    pub request_id: PendingRequestId,
    /// Version of the request.
    pub version: i16,
    /// The client ID from the request header, or empty if there is none.
    pub client_id: &'a str,
    /// The client's address in Kafka's format, such as `/127.0.0.1`.
    pub client_host: &'a str,
}
