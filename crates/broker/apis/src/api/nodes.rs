//! The APIs that cluster nodes call on each other's controller listener.

use crate::request::caller::Caller;
use controller::ControllerRequest;
use network::Reply;
use node_context::NodeContext;
use protocol::messages::begin_quorum_epoch_request::BeginQuorumEpochRequest;
use protocol::messages::begin_quorum_epoch_response;
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::messages::end_quorum_epoch_request::EndQuorumEpochRequest;
use protocol::messages::end_quorum_epoch_response;
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::fetch_response;
use protocol::messages::fetch_snapshot_request::FetchSnapshotRequest;
use protocol::messages::fetch_snapshot_response;
use protocol::messages::vote_request::VoteRequest;
use protocol::messages::vote_response;
use protocol::wire::Response;
use raft_runtime::PendingResponse;
use std::borrow::Cow;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use types::{ApiError, ErrorCode};

/// The first Fetch version that identifies topics by ID.
const TOPIC_IDS_MIN_VERSION: i16 = 13;
/// The first Fetch version whose response has the leader's endpoint.
const FETCH_ENDPOINTS_MIN_VERSION: i16 = 16;
/// The first version of the other Raft APIs whose response has the leader's endpoint.
const RAFT_ENDPOINTS_MIN_VERSION: i16 = 1;
/// How long a request from another node waits for its result to be committed to the metadata log. The sending node
/// retries before this timeout expires.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Handles another node's request on this node's controller. It is never forwarded: the sender finds the active
/// controller itself.
pub(crate) fn handle_on_controller<R>(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: R,
) -> Reply
where
    R: ControllerRequest + 'static,
    R::Response<'static>: Response,
{
    let context = Arc::clone(context);
    let caller = caller.clone();

    let mut deciding = Box::pin(async move {
        let decided = context
            .controller
            .submit_local(caller.version(), &request)
            .await;
        reply_when_committed(context, caller, request, decided)
    });

    // Poll once to see whether the controller decides immediately. If it is busy, block later requests on this
    // connection so that requests are processed in order.
    let mut poll_context = Context::from_waker(Waker::noop());
    match deciding.as_mut().poll(&mut poll_context) {
        Poll::Ready(reply) => reply,
        Poll::Pending => Reply::Blocking(deciding),
    }
}

/// Handles BrokerHeartbeat (KIP-631).
pub(crate) fn handle_broker_heartbeat(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: BrokerHeartbeatRequest,
) -> Reply {
    match context.controller.receive_heartbeat(&request) {
        Some(response) => caller.reply_now(&response),
        None => handle_on_controller(context, caller, request),
    }
}

/// Replies with the controller's decision once its records are committed, or with the error that prevented this.
fn reply_when_committed<R>(
    context: Arc<NodeContext>,
    caller: Caller,
    request: R,
    decided: Result<(R::Response<'static>, PendingResponse), ApiError>,
) -> Reply
where
    R: ControllerRequest + 'static,
    R::Response<'static>: Response,
{
    Reply::Deferred(Box::pin(async move {
        let result = match decided {
            Ok((response, pending)) => wait_for_commit(&context, pending).await.map(|()| response),
            Err(error) => Err(error),
        };
        caller.encode_delayed_result(&request, result)
    }))
}

/// Waits up to [`COMMIT_TIMEOUT`] until the records of a request are committed.
async fn wait_for_commit(context: &NodeContext, pending: PendingResponse) -> Result<(), ApiError> {
    let commit = context.controller.wait_for_commit(pending);

    match tokio::time::timeout(COMMIT_TIMEOUT, commit).await {
        Ok(result) => result,
        Err(_elapsed) => {
            let reason = "timed out waiting for a quorum majority to commit the change";
            Err(ApiError::new(ErrorCode::RequestTimedOut, reason))
        }
    }
}

/// Handles Vote (KIP-595, KIP-996).
pub(crate) fn handle_vote(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: &VoteRequest<'_>,
) -> Reply {
    let pending = context.quorum.handle_vote(request);
    let context = Arc::clone(context);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        let mut response = pending.await;

        if caller.version() >= RAFT_ENDPOINTS_MIN_VERSION {
            response.node_endpoints = quorum_leader_endpoints(&context, |node_id, host, port| {
                vote_response::NodeEndpoint {
                    node_id,
                    host,
                    port,
                    ..Default::default()
                }
            });
        }

        caller.encode_delayed(&response)
    }))
}

/// Handles BeginQuorumEpoch.
pub(crate) fn begin_quorum_epoch(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: &BeginQuorumEpochRequest<'_>,
) -> Reply {
    let pending = context.quorum.handle_begin_quorum_epoch(request);
    let context = Arc::clone(context);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        let mut response = pending.await;

        if caller.version() >= RAFT_ENDPOINTS_MIN_VERSION {
            response.node_endpoints = quorum_leader_endpoints(&context, |node_id, host, port| {
                begin_quorum_epoch_response::NodeEndpoint {
                    node_id,
                    host,
                    port,
                    ..Default::default()
                }
            });
        }

        caller.encode_delayed(&response)
    }))
}

/// Handles EndQuorumEpoch.
pub(crate) fn end_quorum_epoch(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: &EndQuorumEpochRequest<'_>,
) -> Reply {
    let pending = context.quorum.end_quorum_epoch(request);
    let context = Arc::clone(context);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        let mut response = pending.await;

        if caller.version() >= RAFT_ENDPOINTS_MIN_VERSION {
            response.node_endpoints = quorum_leader_endpoints(&context, |node_id, host, port| {
                end_quorum_epoch_response::NodeEndpoint {
                    node_id,
                    host,
                    port,
                    ..Default::default()
                }
            });
        }

        caller.encode_delayed(&response)
    }))
}

/// Handles a Fetch of the metadata log.
pub(crate) fn handle_metadata_fetch(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: &FetchRequest<'_>,
) -> Reply {
    let uses_topic_ids = caller.version() >= TOPIC_IDS_MIN_VERSION;
    let pending = context.quorum.handle_fetch(request, uses_topic_ids);
    let context = Arc::clone(context);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        let mut response = pending.await;

        if caller.version() >= FETCH_ENDPOINTS_MIN_VERSION {
            response.node_endpoints = quorum_leader_endpoints(&context, |node_id, host, port| {
                fetch_response::NodeEndpoint {
                    node_id,
                    host,
                    port: i32::from(port),
                    ..Default::default()
                }
            });
        }

        caller.encode_delayed(&response)
    }))
}

/// Handles FetchSnapshot (KIP-630).
pub(crate) fn fetch_snapshot(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: FetchSnapshotRequest<'_>,
) -> Reply {
    let pending = context.quorum.fetch_snapshot(request.into_owned());
    let context = Arc::clone(context);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        let mut response = pending.await;

        if caller.version() >= RAFT_ENDPOINTS_MIN_VERSION {
            response.node_endpoints = quorum_leader_endpoints(&context, |node_id, host, port| {
                fetch_snapshot_response::NodeEndpoint {
                    node_id,
                    host,
                    port,
                    ..Default::default()
                }
            });
        }

        caller.encode_delayed(&response)
    }))
}

/// Returns the quorum leader's endpoint as a one-element list, or an empty list if the endpoint is unknown. `build`
/// converts the endpoint to the type that the response uses.
fn quorum_leader_endpoints<T>(
    context: &NodeContext,
    build: impl FnOnce(i32, Cow<'static, str>, u16) -> T,
) -> Vec<T> {
    match context.quorum.leader_endpoint() {
        Some((node, host, port)) => vec![build(node.0, host, port)],
        None => Vec::new(),
    }
}
