//! Passes a client's request to the active controller, on this node or on another (KIP-590).
//!
//! A request is sent again if its response is lost or the controller changes, so that clients do not notice an
//! election. Every attempt carries the same ID, by which the controller executes the request at most once.

use crate::api::envelope_codec;
use crate::request::caller::Caller;
use crate::request::change_authorization::authorize_records;
use crate::request::change_logging;
use controller::{ControllerRequest, VersionedRecord};
use metadata::MetadataImage;
use network::Reply;
use node_context::NodeContext;
use protocol::wire::{Encode, Request, Response};
use raft_runtime::{PendingResponse, RequestAttempt, RequestCaller, unknown_outcome_error};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;
use types::{ApiError, BrokerEpoch, ErrorCode, NodeId};

/// The retry backoff while a controller is being elected.
const ELECTION_BACKOFF: Duration = Duration::from_millis(20);
/// The number of records at which a metadata change counts as large. A large change uses a lot of temporary memory,
/// which is released once the change is complete.
const LARGE_CHANGE_MIN_RECORDS: usize = 256;
/// The version of the Envelope requests that this node sends.
const ENVELOPE_VERSION: i16 = 0;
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
        let reason = "the request timeout is zero or negative; nothing was changed";
        return Err(ApiError::new(ErrorCode::RequestTimedOut, reason));
    }

    let deadline = Instant::now() + Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
    let mut attempt = first_attempt(context, caller);

    if context.controller.is_local() {
        let result = execute_locally(context, caller, attempt, version, request, deadline).await;

        // Requests from other nodes are not forwarded: those nodes find the controller themselves.
        let has_controller_moved =
            matches!(&result, Err(error) if error.code == ErrorCode::NotController);
        if !has_controller_moved || caller.is_on_controller_listener() {
            return result;
        }

        attempt = attempt.map(RequestAttempt::retry);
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
        let broker_epoch = BrokerEpoch(context.epoch.load(Ordering::Acquire));
        context.controller.new_attempt(broker_epoch)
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
    let quotas = caller.quota_manager();
    let request_caller = RequestCaller {
        principal: &principal,
        host: Some(caller.address()),
        charge_quota: &|partitions| quotas.charge_mutations(caller, now, partitions),
        attempt,
    };

    let mut changes = AdmittedChanges::default();
    let submission = context.controller.submit_and_inspect(
        request_caller,
        version,
        request,
        |before, records| changes.admit(caller, before, records),
    );
    let submitted = tokio::time::timeout_at(deadline, submission).await;

    let (response, pending) = match submitted {
        Ok(Ok(decision)) => decision,
        Ok(Err(error)) => return Err(changes.forbid_unsafe_repetition(error, attempt)),
        Err(_elapsed) => return Err(changes.timeout_error()),
    };
    changes.log(caller);

    match wait_for_commit(context, pending, deadline).await {
        Ok(()) => Ok(response),
        Err(error) => Err(changes.forbid_unsafe_repetition(error, attempt)),
    }
}

/// The metadata changes of one request that the local controller has been allowed to append.
#[derive(Default)]
struct AdmittedChanges {
    descriptions: Vec<String>,
    warnings: Vec<String>,
    record_count: usize,
}

impl AdmittedChanges {
    /// Checks that the caller may append `records` to the metadata in `before`, and remembers them for the log.
    fn admit(
        &mut self,
        caller: &Caller,
        before: &MetadataImage,
        records: &[VersionedRecord],
    ) -> Result<(), ApiError> {
        if records.is_empty() {
            return Ok(());
        }

        authorize_records(caller, before, records)?;
        caller.authorization().audit.check_room_for_change(caller)?;

        self.descriptions
            .extend(change_logging::describe_changes(before, records));
        self.warnings
            .extend(change_logging::no_effect_warnings(records));
        self.record_count += records.len();
        Ok(())
    }

    fn log(&self, caller: &Caller) {
        change_logging::log_changes(caller, &self.descriptions);

        for warning in &self.warnings {
            tracing::warn!(by = %caller, "{warning}");
        }
    }

    /// Returns the error for a request that timed out before the controller had finished deciding on it.
    fn timeout_error(&self) -> ApiError {
        let reason = match self.record_count {
            0 => "timed out while the controller was waiting for its disk; nothing was changed",
            _ => UNCOMMITTED_MESSAGE,
        };
        ApiError::new(ErrorCode::RequestTimedOut, reason)
    }

    /// Replaces NOT_CONTROLLER if records may have been appended for a request without an ID. Clients repeat a request
    /// after that error, and without an ID the next controller would execute it again.
    fn forbid_unsafe_repetition(
        &self,
        error: ApiError,
        attempt: Option<RequestAttempt>,
    ) -> ApiError {
        let could_execute_twice = self.record_count > 0 && attempt.is_none();

        if error.code == ErrorCode::NotController && could_execute_twice {
            unknown_outcome_error()
        } else {
            error
        }
    }
}

/// Waits until a change is committed, or until `deadline`. Releases the temporary memory of a large change afterward.
async fn wait_for_commit(
    context: &NodeContext,
    pending: PendingResponse,
    deadline: Instant,
) -> Result<(), ApiError> {
    let commit = context.controller.wait_for_commit(pending);
    let result = match tokio::time::timeout_at(deadline, commit).await {
        Ok(result) => result,
        Err(_elapsed) => Err(ApiError::new(
            ErrorCode::RequestTimedOut,
            UNCOMMITTED_MESSAGE,
        )),
    };

    if pending.records < LARGE_CHANGE_MIN_RECORDS {
        return result;
    }

    if result.is_ok() {
        // Let this node create its new logs first, so that a client cannot create topics faster than the disks do. The
        // change has succeeded in any case, so leave half of the time left for the response to reach the client.
        let logs_created = context.quorum.wait_for_deferred_work();
        let time_left = deadline.saturating_duration_since(Instant::now());
        let _timed_out = tokio::time::timeout(time_left / 2, logs_created).await;
    }

    let release_all = true;
    (context.release_memory)(release_all);

    result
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
    let deadline = Instant::now() + timeout;
    forward_until(context, caller, None, version, request, deadline).await
}

/// Forwards a caller's request to the active controller, and retries until `deadline` while there is none. Reports an
/// unknown outcome instead of an error that an earlier attempt, which may have been executed, would make misleading.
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
        let reason = "this node is not the active controller";
        return Err(ApiError::new(ErrorCode::NotController, reason));
    }

    let mut may_have_executed = attempt.is_some_and(RequestAttempt::is_retry);
    loop {
        let time_left = deadline.saturating_duration_since(Instant::now());
        let has_controller = context.quorum.status().leader != NodeId::NONE;
        let result = forward(context, caller, attempt, version, request, time_left).await;

        // A voter change has no ID. It cannot take effect twice, but its first attempt may be why it now fails.
        if may_have_executed
            && let Ok(response) = &result
            && response.has_error_matching(is_voter_already_changed)
        {
            return Err(unknown_outcome_error());
        }

        if !is_not_controller(&result) {
            return result;
        }

        // Without a known controller, the request was not sent at all. Otherwise the controller may have appended it
        // before it lost the leadership.
        if has_controller {
            may_have_executed = true;
            attempt = attempt.map(RequestAttempt::retry);
        }

        if Instant::now() + ELECTION_BACKOFF >= deadline {
            // After NOT_CONTROLLER, the client would repeat the request under a new ID.
            if may_have_executed && attempt.is_some() {
                return Err(unknown_outcome_error());
            }
            return result;
        }

        tokio::time::sleep(ELECTION_BACKOFF).await;
    }
}

/// Returns whether a request, or any item in it, failed with NOT_CONTROLLER.
fn is_not_controller(result: &Result<impl Response, ApiError>) -> bool {
    match result {
        Ok(response) => response.has_error_matching(|code| code == ErrorCode::NotController.code()),
        Err(error) => error.code == ErrorCode::NotController,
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

    let envelope = envelope_codec::wrap_request(caller, attempt, version, request)?;
    let response = context
        .controller
        .forward(ENVELOPE_VERSION, &envelope, timeout)
        .await?;
    envelope_codec::unwrap_response::<R>(version, &response)
}

/// Sends a request to the controller and replies with its response.
pub(super) fn reply_via_controller<R>(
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
pub(super) fn forward_accepted_items<R>(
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

/// The timeout for a leader election or reassignment request whose own timeout is zero or negative. Kafka also executes
/// such requests instead of failing them.
const FALLBACK_REQUEST_TIMEOUT_MS: i32 = 30_000;

/// Forwards a leader election or partition reassignment request to the controller.
pub(super) fn forward_with_fallback_timeout<R>(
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
    reply_via_controller(context, caller, timeout_ms, request)
}
