//! The leader's side of [read-ahead](replication::ReadAheadStep).

use crate::Broker;
use crate::request::caller::Caller;
use crate::request::session::Session;
use authorizer::{Operation, Resource};
use network::Reply;
use protocol::custom_tagged_fields::FETCH_PURPOSE_TAG;
use protocol::messages::fetch_request::{FetchRequest, ReplicaState};
use protocol::wire::UnknownTags;
use replication::{FetchMode, FollowerIdentity, READ_AHEAD_DEPTH};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use types::{ApiError, ErrorCode};

/// The number of continuations that may be pending on a connection. Their responses are built without regard to the
/// connection's limit on unsent bytes. There is room for those of a series that the follower has given up on.
const MAX_PENDING_CONTINUATIONS: usize = 2 * READ_AHEAD_DEPTH;

/// Handles a continuation once the earlier requests on its connection have their responses, because it starts where
/// the previous one ends. The time until then counts toward its `max_wait_ms`.
pub(super) fn handle_continuation(
    broker: &Arc<Broker>,
    caller: &Caller,
    connection: Option<&mut Session>,
    follower: FollowerIdentity,
    request: &FetchRequest<'_>,
) -> Reply {
    let registration = match admit(caller, connection, request) {
        Ok(registration) => registration,
        Err(error) => return caller.reply_error(request, &error),
    };

    let broker = Arc::clone(broker);
    let caller = caller.clone();
    let mut request = fixed_size_copy(request, follower);

    let now = broker.context.clock.monotonic();
    let deadline = now.plus_millis(request.max_wait_ms.into());

    Reply::Deferred(Box::pin(async move {
        let _registration = registration;
        wait_for_earlier_responses().await;

        let time_left = deadline.since(broker.context.clock.monotonic());
        request.max_wait_ms = i32::try_from(time_left.as_millis()).unwrap_or(i32::MAX);

        match super::wait::read_or_wait(&broker, &caller, None, &request) {
            Reply::Ready(response) => Some(response),
            Reply::Deferred(response) => response.await,
            reply => {
                tracing::error!(?reply, "failed to encode the Fetch response");
                None
            }
        }
    }))
}

/// Checks a continuation, and counts it as pending until the returned value is dropped.
fn admit(
    caller: &Caller,
    connection: Option<&mut Session>,
    request: &FetchRequest<'_>,
) -> Result<Rc<()>, ApiError> {
    caller.check(Operation::ClusterAction, Resource::CLUSTER)?;

    let is_incremental = request.session_id != 0 && request.session_epoch > 0;
    let lists_partitions = !request.topics.is_empty() || !request.forgotten_topics_data.is_empty();
    if !is_incremental || lists_partitions {
        let reason = "a fetch that reads ahead must continue a session and list no partitions";
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    }

    let registration = connection
        .and_then(|connection| connection.register_continuation(MAX_PENDING_CONTINUATIONS));
    registration.ok_or_else(|| {
        let reason = "too many fetches read ahead on this connection";
        ApiError::new(ErrorCode::InvalidRequest, reason)
    })
}

/// Returns the fields that a continuation uses. A pending request no longer counts toward the request memory.
fn fixed_size_copy(
    request: &FetchRequest<'_>,
    follower: FollowerIdentity,
) -> FetchRequest<'static> {
    FetchRequest {
        replica_id: request.replica_id,
        replica_state: ReplicaState {
            replica_id: follower.node.0,
            replica_epoch: follower.broker_epoch.0,
            ..ReplicaState::default()
        },
        max_wait_ms: request.max_wait_ms,
        min_bytes: request.min_bytes,
        max_bytes: request.max_bytes,
        session_id: request.session_id,
        session_epoch: request.session_epoch,
        unknown_tags: UnknownTags::single(FETCH_PURPOSE_TAG, FetchMode::CONTINUATION.to_bytes()),
        ..FetchRequest::default()
    }
}

/// Returns at the second poll. A connection polls a [`Reply::Deferred`] again only when it is the next to be sent.
async fn wait_for_earlier_responses() {
    let mut is_first_poll = true;

    std::future::poll_fn(|cx| {
        if !is_first_poll {
            return Poll::Ready(());
        }
        is_first_poll = false;

        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
