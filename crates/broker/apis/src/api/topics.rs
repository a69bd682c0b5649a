//! Topic and partition APIs.

pub(crate) mod create_partitions;
pub(crate) mod create_topics;
pub(crate) mod delete_topics;
pub(crate) mod describe_topic_partitions;
pub(crate) mod elect_leaders;
pub(crate) mod metadata;
pub(crate) mod reassignments;

use crate::request::caller::Caller;
use controller::ControllerRequest;
use network::Reply;
use node_context::NodeContext;
use protocol::wire::{Encode, Response};
use std::sync::Arc;

/// The timeout for a leader election or reassignment request whose own timeout is zero or negative. Kafka also executes
/// such requests instead of failing them.
const FALLBACK_REQUEST_TIMEOUT_MS: i32 = 30_000;

/// Forwards a leader election or partition reassignment request to the controller.
fn forward_with_fallback_timeout<R>(
    context: &Arc<NodeContext>,
    caller: &Caller,
    timeout_ms: i32,
    request: R,
) -> Reply
where
    R: ControllerRequest + Encode + 'static,
    R::Response<'static>: Response,
{
    let timeout_ms = if timeout_ms > 0 {
        timeout_ms
    } else {
        FALLBACK_REQUEST_TIMEOUT_MS
    };
    crate::api::reply_via_controller(context, caller, timeout_ms, request)
}
