//! Passes a client's request to the active controller, on this node or on another (KIP-590).

use crate::api::envelope;
use crate::request::caller::Caller;
use crate::request::change_logging;
use controller::ControllerRequest;
use metadata::MetadataImage;
use node_context::NodeContext;
use protocol::wire::{Encode, Request, Response};
use raft_runtime::RequestCaller;
use std::time::Duration;
use tokio::time::Instant;
use types::{ApiError, ErrorCode};

/// The retry backoff while a controller is being elected.
const ELECTION_BACKOFF: Duration = Duration::from_millis(20);
/// The number of records at which a metadata change counts as large. A large change uses a lot of temporary memory,
/// which is released once the change is complete.
const LARGE_CHANGE_MIN_RECORDS: usize = 256;

/// Sends a caller's request to the controller and waits until the result is committed and published. Each change is
/// logged.
pub(crate) async fn send_to_controller<R>(
    context: &NodeContext,
    caller: &Caller,
    timeout_ms: i32,
    version: i16,
    request: &R,
) -> Result<R::Response<'static>, ApiError>
where
    R: ControllerRequest + Encode,
    R::Response<'static>: Response,
{
    if timeout_ms <= 0 {
        return Err(ApiError::new(
            ErrorCode::RequestTimedOut,
            "the request timeout is zero or negative; nothing was changed",
        ));
    }
    let timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
    if !context.controller.is_local() {
        return forward_with_retry(context, caller, version, request, timeout).await;
    }
    let now = context.clock.monotonic();
    let principal = caller.principal().to_string();
    let spend = |partitions| caller.quota_manager().charge_mutations(caller, now, partitions);
    let by = RequestCaller { principal: &principal, host: Some(caller.address()), charge_quota: &spend };
    let (mut changed, mut warnings) = (Vec::new(), Vec::new());
    let see = |before: &MetadataImage, records: &[_]| {
        changed = change_logging::describe_changes(before, records);
        warnings = change_logging::no_effect_warnings(records);
    };
    let deadline = Instant::now() + timeout;
    let decided =
        tokio::time::timeout_at(deadline, context.controller.submit_and_inspect(by, version, request, see)).await;
    let busy = |_| {
        ApiError::new(
            ErrorCode::RequestTimedOut,
            "timed out while the controller was waiting for its disk; nothing was changed",
        )
    };
    let (reply, decided) = decided.map_err(busy)??;
    change_logging::log_changes(caller, &changed);
    warnings.iter().for_each(|warning| tracing::warn!(by = %caller, "{warning}"));
    let committed = tokio::time::timeout_at(deadline, context.controller.wait_for_commit(decided)).await;
    if decided.records >= LARGE_CHANGE_MIN_RECORDS {
        if matches!(committed, Ok(Ok(()))) {
            // Let this node create its new logs first, so that a client cannot create topics faster than the disks do.
            // The change has succeeded in any case, so leave half of the timeout for the response to reach the client.
            let created = context.quorum.wait_for_deferred_work();
            let _timed_out = tokio::time::timeout_at(deadline - timeout / 2, created).await;
        }
        (context.release_memory)(true);
    }
    match committed {
        Ok(committed) => committed.map(|()| reply),
        Err(_) => {
            let reason =
                "the change was accepted but not committed within the request timeout; it may still take effect";
            Err(ApiError::new(ErrorCode::RequestTimedOut, reason))
        }
    }
}

/// Forwards a caller's request to the active controller, retrying while there is none, so that clients do not notice an
/// election.
pub(crate) async fn forward_with_retry<R>(
    context: &NodeContext,
    caller: &Caller,
    version: i16,
    request: &R,
    timeout: Duration,
) -> Result<R::Response<'static>, ApiError>
where
    R: Request + Encode,
    R::Response<'static>: Response,
{
    // Requests from other nodes are not forwarded: those nodes find the controller themselves.
    if caller.is_on_controller_listener() {
        return Err(ApiError::new(ErrorCode::NotController, "this node is not the active controller"));
    }
    let deadline = Instant::now() + timeout;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let resp = forward(context, caller, version, request, left).await;
        let is_undecided = match &resp {
            Ok(response) => response.has_error_matching(|code| code == ErrorCode::NotController.code()),
            Err(error) => error.code == ErrorCode::NotController,
        };
        if !is_undecided || Instant::now() + ELECTION_BACKOFF >= deadline {
            return resp;
        }
        tokio::time::sleep(ELECTION_BACKOFF).await;
    }
}

/// Forwards a request to the active controller. A client's request is wrapped in an Envelope that carries the client's
/// identity. The node's own requests are sent directly.
async fn forward<R>(
    context: &NodeContext,
    caller: &Caller,
    version: i16,
    request: &R,
    timeout: Duration,
) -> Result<R::Response<'static>, ApiError>
where
    R: Request + Encode,
{
    if caller.is_node() {
        return context.controller.forward(version, request, timeout).await;
    }
    let envelope = envelope::wrap_request(caller, version, request)?;
    envelope::unwrap_response::<R>(version, &context.controller.forward(0, &envelope, timeout).await?)
}
