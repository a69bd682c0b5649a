//! The APIs that cluster nodes call on each other's controller listener.

use crate::request::caller::Caller;
use controller::ControllerRequest;
use network::Reply;
use node_context::NodeContext;
use protocol::messages::begin_quorum_epoch_request::BeginQuorumEpochRequest;
use protocol::messages::begin_quorum_epoch_response as begun;
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::messages::end_quorum_epoch_request::EndQuorumEpochRequest;
use protocol::messages::end_quorum_epoch_response as ended;
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::fetch_response as fetched;
use protocol::messages::fetch_snapshot_request::FetchSnapshotRequest;
use protocol::messages::fetch_snapshot_response as snapshot;
use protocol::messages::vote_request::VoteRequest;
use protocol::messages::vote_response as voted;
use protocol::wire::Response;
use raft_runtime::PendingResponse;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use types::{ApiError, ErrorCode};

/// The first Fetch version that identifies topics by ID.
const TOPIC_IDS_MIN_VERSION: i16 = 13;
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
    let (context, caller) = (Arc::clone(context), caller.clone());
    let mut deciding = Box::pin(async move {
        let decided = context
            .controller
            .submit_local(caller.version(), &request)
            .await;
        reply_when_committed(context, caller, request, decided)
    });
    // If the controller is busy, block later requests on this connection so that requests are processed in order.
    match deciding
        .as_mut()
        .poll(&mut Context::from_waker(Waker::noop()))
    {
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
        let outcome = match decided {
            Ok((reply, decided)) => {
                let committed = tokio::time::timeout(
                    COMMIT_TIMEOUT,
                    context.controller.wait_for_commit(decided),
                )
                .await;
                let late = || {
                    ApiError::new(
                        ErrorCode::RequestTimedOut,
                        "timed out waiting for a quorum majority to commit the change",
                    )
                };
                committed.unwrap_or_else(|_| Err(late())).map(|()| reply)
            }
            Err(error) => Err(error),
        };
        caller.encode_delayed(
            &outcome.unwrap_or_else(|error| request.error_response(caller.version(), &error)),
        )
    }))
}

/// Handles Vote (KIP-595, KIP-996).
pub(crate) fn handle_vote(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: &VoteRequest<'_>,
) -> Reply {
    let (response, context, caller) = (
        context.quorum.handle_vote(request),
        Arc::clone(context),
        caller.clone(),
    );
    Reply::Deferred(Box::pin(async move {
        let mut response = response.await;
        if caller.version() >= 1 {
            response.node_endpoints =
                quorum_leader_endpoints(&context, |node_id, host, port| voted::NodeEndpoint {
                    node_id,
                    host,
                    port,
                    ..voted::NodeEndpoint::default()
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
    let (response, context, caller) = (
        context.quorum.handle_begin_quorum_epoch(request),
        Arc::clone(context),
        caller.clone(),
    );
    Reply::Deferred(Box::pin(async move {
        let mut response = response.await;
        if caller.version() >= 1 {
            response.node_endpoints =
                quorum_leader_endpoints(&context, |node_id, host, port| begun::NodeEndpoint {
                    node_id,
                    host,
                    port,
                    ..begun::NodeEndpoint::default()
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
    let (response, context, caller) = (
        context.quorum.end_quorum_epoch(request),
        Arc::clone(context),
        caller.clone(),
    );
    Reply::Deferred(Box::pin(async move {
        let mut response = response.await;
        if caller.version() >= 1 {
            response.node_endpoints =
                quorum_leader_endpoints(&context, |node_id, host, port| ended::NodeEndpoint {
                    node_id,
                    host,
                    port,
                    ..ended::NodeEndpoint::default()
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
    let response = context
        .quorum
        .handle_fetch(request, caller.version() >= TOPIC_IDS_MIN_VERSION);
    let (context, caller) = (Arc::clone(context), caller.clone());
    Reply::Deferred(Box::pin(async move {
        let mut response = response.await;
        if caller.version() >= 16 {
            response.node_endpoints =
                quorum_leader_endpoints(&context, |node_id, host, port| fetched::NodeEndpoint {
                    node_id,
                    host,
                    port: i32::from(port),
                    ..fetched::NodeEndpoint::default()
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
    let (response, context, caller) = (
        context.quorum.fetch_snapshot(request.into_owned()),
        Arc::clone(context),
        caller.clone(),
    );
    Reply::Deferred(Box::pin(async move {
        let mut response = response.await;
        if caller.version() >= 1 {
            response.node_endpoints =
                quorum_leader_endpoints(&context, |node_id, host, port| snapshot::NodeEndpoint {
                    node_id,
                    host,
                    port,
                    ..snapshot::NodeEndpoint::default()
                });
        }
        caller.encode_delayed(&response)
    }))
}

/// Returns the quorum leader's endpoint as a one-element list, or an empty list if the endpoint is unknown. `build`
/// converts the endpoint to the type that the response uses.
fn quorum_leader_endpoints<T>(
    context: &NodeContext,
    build: impl FnOnce(i32, std::borrow::Cow<'static, str>, u16) -> T,
) -> Vec<T> {
    let known = context.quorum.leader_endpoint();
    known
        .map(|(node, host, port)| build(node.0, host, port))
        .into_iter()
        .collect()
}
