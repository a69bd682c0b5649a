//! The API handlers, with one directory per group of related APIs and one file per API. A handler takes a decoded
//! request and the node components that it needs, and returns a reply.

use crate::request::caller::Caller;
use controller::ControllerRequest;
use forwarding::send_to_controller;
use network::{ProtocolError, Reply};
use node_context::NodeContext;
use protocol::wire::{Encode, Response};
use std::sync::Arc;
use telemetry::{HardLimit, LimitMetrics};

/// The maximum number of topics or partitions in one request. The limit bounds memory use, because each item adds a few
/// hundred bytes to the response. No real client lists this many. See attack S08 in `docs/internals/attacks.md`.
pub(crate) const MAX_REQUEST_ITEMS: usize = 200_000;

/// Checks that a request lists at most [`MAX_REQUEST_ITEMS`] topics or partitions.
///
/// # Errors
/// Returns the reason to log. The connection is then closed.
pub(crate) fn check_item_count(limits: &LimitMetrics, named: usize) -> Result<(), ProtocolError> {
    if named <= MAX_REQUEST_ITEMS {
        return Ok(());
    }

    limits.record(HardLimit::RequestItems, 1);
    Err(
        format!("request contains {named} topics or partitions; the limit is {MAX_REQUEST_ITEMS}")
            .into(),
    )
}

/// Sends a request to the controller and replies with its response.
fn reply_via_controller<R>(
    context: &Arc<NodeContext>,
    caller: &Caller,
    timeout_ms: i32,
    request: R,
) -> Reply
where
    R: ControllerRequest + Encode + 'static,
    R::Response<'static>: Response,
{
    let context = Arc::clone(context);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        let result =
            send_to_controller(&context, &caller, timeout_ms, caller.version(), &request).await;
        caller.encode_delayed_result(&request, result)
    }))
}

/// Like [`reply_via_controller`], but for a request in which this node may already have rejected some items. `accepted`
/// is the request with only the remaining items. If it is `None`, all items were rejected and nothing is sent to the
/// controller. `finish` adds the errors for the rejected items to the response.
fn forward_accepted_items<R>(
    context: &Arc<NodeContext>,
    caller: &Caller,
    timeout_ms: i32,
    accepted: Option<R>,
    finish: impl FnOnce(&Caller, &mut R::Response<'static>) + 'static,
) -> Reply
where
    R: ControllerRequest + Encode + 'static,
    R::Response<'static>: Response + Default,
{
    let context = Arc::clone(context);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        let version = caller.version();
        let mut response = match &accepted {
            Some(request) => send_to_controller(&context, &caller, timeout_ms, version, request)
                .await
                .unwrap_or_else(|error| request.error_response(version, &error)),
            None => R::Response::default(),
        };

        finish(&caller, &mut response);
        caller.encode_delayed(&response)
    }))
}

pub(crate) mod cluster;
pub(crate) mod configs;
mod dispatch;
pub(crate) mod envelope;
mod error_responses;
mod forwarding;
pub(crate) mod groups;
pub(crate) mod nodes;
pub(crate) mod records;
pub mod service;
pub(crate) mod share_groups;
pub(crate) mod topics;
pub(crate) mod transactions;

pub use dispatch::supported_apis;
pub(crate) use dispatch::{is_enabled_on_listener, supported_versions};
pub use records::fetch::{DelayedFollowerFetches, FetchSessions};

#[cfg(test)]
mod tests {
    use super::MAX_REQUEST_ITEMS;
    use super::check_item_count;

    /// Covers attack S08 of `docs/internals/attacks.md`.
    #[test]
    fn request_listing_too_many_topics_or_partitions_is_rejected() {
        let metrics = telemetry::Metrics::default();
        assert_eq!(check_item_count(&metrics.limits, MAX_REQUEST_ITEMS), Ok(()));
        assert!(check_item_count(&metrics.limits, MAX_REQUEST_ITEMS + 1).is_err());
        assert!(
            metrics
                .render(&|_| None)
                .contains("{limit=\"request_items\"} 1\n")
        );
    }
}
