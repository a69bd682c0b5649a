//! Passes a client's request to the active controller, on this node or on another (KIP-590).
//!
//! A request is sent again if its response is lost or the controller changes, so that clients do not notice an
//! election. Every attempt carries the same ID, by which the controller executes the request at most once.

use crate::api::envelope;
use crate::request::caller::Caller;
use crate::request::change_authorization::authorize_records;
use crate::request::change_logging;
use controller::ControllerRequest;
use metadata::MetadataImage;
use node_context::NodeContext;
use protocol::wire::{Encode, Request, Response};
use raft_runtime::{RequestAttempt, RequestCaller, unknown_outcome_error};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;
use types::{ApiError, BrokerEpoch, ErrorCode, NodeId};

/// The retry backoff while a controller is being elected.
const ELECTION_BACKOFF: Duration = Duration::from_millis(20);
/// The number of records at which a metadata change counts as large. A large change uses a lot of temporary memory,
/// which is released once the change is complete.
const LARGE_CHANGE_MIN_RECORDS: usize = 256;
const UNCOMMITTED_MESSAGE: &str = "the change was accepted but not committed within the request timeout; it may still take effect";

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
    let deadline = Instant::now() + Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
    let mut attempt = first_attempt(context, caller);
    if context.controller.is_local() {
        match execute_locally(context, caller, attempt, version, request, deadline).await {
            Err(error)
                if error.code == ErrorCode::NotController
                    && !caller.is_on_controller_listener() =>
            {
                attempt = attempt.map(RequestAttempt::retry);
            }
            outcome => return outcome,
        }
    }
    forward_until(context, caller, attempt, version, request, deadline).await
}

/// Returns the attempt that identifies a caller's request. The node's own requests need none, because they only create
/// internal topics that may exist already.
fn first_attempt(context: &NodeContext, caller: &Caller) -> Option<RequestAttempt> {
    if caller.is_node() {
        None
    } else if caller.is_on_controller_listener() {
        caller.identity().forwarded_attempt
    } else {
        context
            .controller
            .new_attempt(BrokerEpoch(context.epoch.load(Ordering::Acquire)))
    }
}

/// Executes a request on this node's controller. Returns NOT_CONTROLLER only if the request can safely be sent again.
async fn execute_locally<R>(
    context: &NodeContext,
    caller: &Caller,
    attempt: Option<RequestAttempt>,
    version: i16,
    request: &R,
    deadline: Instant,
) -> Result<R::Response<'static>, ApiError>
where
    R: ControllerRequest,
    R::Response<'static>: Response,
{
    let now = context.clock.monotonic();
    let principal = caller.principal().to_string();
    let spend = |partitions| {
        caller
            .quota_manager()
            .charge_mutations(caller, now, partitions)
    };
    let by = RequestCaller {
        principal: &principal,
        host: Some(caller.address()),
        charge_quota: &spend,
        attempt,
    };

    let mut changed = Vec::<String>::new();
    let mut warnings = Vec::<String>::new();
    let mut record_count = 0_usize;
    let inspect = |before: &MetadataImage, records: &[_]| {
        if records.is_empty() {
            return Ok(());
        }

        authorize_records(caller, before, records)?;
        caller.authorization().audit.check_room_for_change(caller)?;

        changed.extend(change_logging::describe_changes(before, records));
        warnings.extend(change_logging::no_effect_warnings(records));
        record_count += records.len();
        Ok(())
    };

    let decided = tokio::time::timeout_at(
        deadline,
        context
            .controller
            .submit_and_inspect(by, version, request, inspect),
    )
    .await;
    let timed_out = || {
        let reason = match record_count {
            0 => "timed out while the controller was waiting for its disk; nothing was changed",
            _ => UNCOMMITTED_MESSAGE,
        };
        ApiError::new(ErrorCode::RequestTimedOut, reason)
    };
    // Clients repeat a request after NOT_CONTROLLER, and without an ID the next controller would execute it again.
    let forbid_repetition = |error: ApiError| {
        let is_unsafe =
            error.code == ErrorCode::NotController && record_count > 0 && attempt.is_none();
        if is_unsafe {
            unknown_outcome_error()
        } else {
            error
        }
    };
    let (reply, decided) = decided
        .map_err(|_| timed_out())?
        .map_err(forbid_repetition)?;
    change_logging::log_changes(caller, &changed);
    warnings
        .iter()
        .for_each(|warning| tracing::warn!(by = %caller, "{warning}"));
    let committed =
        tokio::time::timeout_at(deadline, context.controller.wait_for_commit(decided)).await;
    if decided.records >= LARGE_CHANGE_MIN_RECORDS {
        if matches!(committed, Ok(Ok(()))) {
            // Let this node create its new logs first, so that a client cannot create topics faster than the disks do.
            // The change has succeeded in any case, so leave half of the time left for the response to reach the
            // client.
            let created = context.quorum.wait_for_deferred_work();
            let _timed_out = tokio::time::timeout(
                deadline.saturating_duration_since(Instant::now()) / 2,
                created,
            )
            .await;
        }
        (context.release_memory)(true);
    }
    match committed {
        Ok(committed) => committed.map(|()| reply).map_err(forbid_repetition),
        Err(_) => Err(ApiError::new(
            ErrorCode::RequestTimedOut,
            UNCOMMITTED_MESSAGE,
        )),
    }
}

/// Forwards a request that the quorum's leader handles without the controller: DescribeQuorum or a voter change.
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
    forward_until(
        context,
        caller,
        None,
        version,
        request,
        Instant::now() + timeout,
    )
    .await
}

/// Forwards a caller's request to the active controller, and retries until `deadline` while there is none.
async fn forward_until<R>(
    context: &NodeContext,
    caller: &Caller,
    mut attempt: Option<RequestAttempt>,
    version: i16,
    request: &R,
    deadline: Instant,
) -> Result<R::Response<'static>, ApiError>
where
    R: Request + Encode,
    R::Response<'static>: Response,
{
    // Requests from other nodes are not forwarded: those nodes find the controller themselves.
    if caller.is_on_controller_listener() {
        return Err(ApiError::new(
            ErrorCode::NotController,
            "this node is not the active controller",
        ));
    }
    let mut was_sent = attempt.is_some_and(RequestAttempt::is_retry);
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let has_controller = context.quorum.status().leader != NodeId::NONE;
        let resp = forward(context, caller, attempt, version, request, left).await;
        let is_undecided = match &resp {
            // A voter change has no ID. It cannot take effect twice, but its first attempt may be why it now fails.
            Ok(response) if was_sent && response.has_error_matching(is_voter_already_changed) => {
                return Err(unknown_outcome_error());
            }
            Ok(response) => {
                response.has_error_matching(|code| code == ErrorCode::NotController.code())
            }
            Err(error) => error.code == ErrorCode::NotController,
        };
        if !is_undecided {
            return resp;
        }
        if has_controller {
            (was_sent, attempt) = (true, attempt.map(RequestAttempt::retry));
        }
        if Instant::now() + ELECTION_BACKOFF >= deadline {
            // After NOT_CONTROLLER, the client would repeat the request under a new ID.
            return if was_sent && attempt.is_some() {
                Err(unknown_outcome_error())
            } else {
                resp
            };
        }
        tokio::time::sleep(ELECTION_BACKOFF).await;
    }
}

fn is_voter_already_changed(code: i16) -> bool {
    code == ErrorCode::DuplicateVoter.code() || code == ErrorCode::VoterNotFound.code()
}

/// Forwards a request to the active controller. A client's request is wrapped in an Envelope that carries the client's
/// identity. The node's own requests are sent directly.
async fn forward<R>(
    context: &NodeContext,
    caller: &Caller,
    attempt: Option<RequestAttempt>,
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
    let envelope = envelope::wrap_request(caller, attempt, version, request)?;
    envelope::unwrap_response::<R>(
        version,
        &context.controller.forward(0, &envelope, timeout).await?,
    )
}
