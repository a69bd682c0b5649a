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
use raft_runtime::Decided;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use types::{ErrorCode, Refusal};

/// The first Fetch version that identifies topics by ID.
const IDS_SINCE: i16 = 13;
/// How long another node's request waits for its result to be committed. Nodes retry sooner than this.
const COMMIT_PATIENCE: Duration = Duration::from_secs(30);

/// Handles another node's request on this node's controller. It is never forwarded: the sender finds the active
/// controller itself.
pub(crate) fn decide<R>(context: &Arc<NodeContext>, caller: &Caller, request: R) -> Reply
where
    R: ControllerRequest + 'static,
    R::Response<'static>: Response,
{
    let (context, caller) = (Arc::clone(context), caller.clone());
    let mut deciding = Box::pin(async move {
        let decided = context.controller.ask(caller.version(), &request).await;
        reply_when_committed(context, caller, request, decided)
    });
    // While the controller is busy, later requests on the connection wait, so that all are processed in order.
    match deciding.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(reply) => reply,
        Poll::Pending => Reply::Undecided(deciding),
    }
}

/// Handles BrokerHeartbeat (KIP-631).
pub(crate) fn heartbeat(context: &Arc<NodeContext>, caller: &Caller, request: BrokerHeartbeatRequest) -> Reply {
    match context.controller.receive_heartbeat(&request) {
        Some(response) => caller.now(&response),
        None => decide(context, caller, request),
    }
}

fn reply_when_committed<R>(
    context: Arc<NodeContext>,
    caller: Caller,
    request: R,
    decided: Result<(R::Response<'static>, Decided), Refusal>,
) -> Reply
where
    R: ControllerRequest + 'static,
    R::Response<'static>: Response,
{
    Reply::Later(Box::pin(async move {
        let outcome = match decided {
            Ok((reply, decided)) => {
                let committed = tokio::time::timeout(COMMIT_PATIENCE, context.controller.committed(decided)).await;
                let late = || {
                    Refusal::new(
                        ErrorCode::RequestTimedOut,
                        "timed out waiting for a quorum majority to commit the change",
                    )
                };
                committed.unwrap_or_else(|_| Err(late())).map(|()| reply)
            }
            Err(refusal) => Err(refusal),
        };
        caller.later(&outcome.unwrap_or_else(|refusal| request.refused(caller.version(), &refusal)))
    }))
}

/// Handles Vote (KIP-595, KIP-996).
pub(crate) fn vote(context: &Arc<NodeContext>, caller: &Caller, request: &VoteRequest<'_>) -> Reply {
    let (answer, context, caller) = (context.quorum.vote(request), Arc::clone(context), caller.clone());
    Reply::Later(Box::pin(async move {
        let mut answer = answer.await;
        if caller.version() >= 1 {
            answer.node_endpoints = leader(&context, |node_id, host, port| voted::NodeEndpoint {
                node_id,
                host,
                port,
                ..voted::NodeEndpoint::default()
            });
        }
        caller.later(&answer)
    }))
}

/// Handles BeginQuorumEpoch.
pub(crate) fn begin_quorum_epoch(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: &BeginQuorumEpochRequest<'_>,
) -> Reply {
    let (answer, context, caller) = (context.quorum.begin_quorum_epoch(request), Arc::clone(context), caller.clone());
    Reply::Later(Box::pin(async move {
        let mut answer = answer.await;
        if caller.version() >= 1 {
            answer.node_endpoints = leader(&context, |node_id, host, port| begun::NodeEndpoint {
                node_id,
                host,
                port,
                ..begun::NodeEndpoint::default()
            });
        }
        caller.later(&answer)
    }))
}

/// Handles EndQuorumEpoch.
pub(crate) fn end_quorum_epoch(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: &EndQuorumEpochRequest<'_>,
) -> Reply {
    let (answer, context, caller) = (context.quorum.end_quorum_epoch(request), Arc::clone(context), caller.clone());
    Reply::Later(Box::pin(async move {
        let mut answer = answer.await;
        if caller.version() >= 1 {
            answer.node_endpoints = leader(&context, |node_id, host, port| ended::NodeEndpoint {
                node_id,
                host,
                port,
                ..ended::NodeEndpoint::default()
            });
        }
        caller.later(&answer)
    }))
}

/// Handles a Fetch of the metadata log.
pub(crate) fn fetch(context: &Arc<NodeContext>, caller: &Caller, request: &FetchRequest<'_>) -> Reply {
    let answer = context.quorum.fetch(request, caller.version() >= IDS_SINCE);
    let (context, caller) = (Arc::clone(context), caller.clone());
    Reply::Later(Box::pin(async move {
        let mut answer = answer.await;
        if caller.version() >= 16 {
            answer.node_endpoints = leader(&context, |node_id, host, port| fetched::NodeEndpoint {
                node_id,
                host,
                port: i32::from(port),
                ..fetched::NodeEndpoint::default()
            });
        }
        caller.later(&answer)
    }))
}

/// Handles FetchSnapshot (KIP-630).
pub(crate) fn fetch_snapshot(context: &Arc<NodeContext>, caller: &Caller, request: FetchSnapshotRequest<'_>) -> Reply {
    let (answer, context, caller) =
        (context.quorum.fetch_snapshot(request.into_owned()), Arc::clone(context), caller.clone());
    Reply::Later(Box::pin(async move {
        let mut answer = answer.await;
        if caller.version() >= 1 {
            answer.node_endpoints = leader(&context, |node_id, host, port| snapshot::NodeEndpoint {
                node_id,
                host,
                port,
                ..snapshot::NodeEndpoint::default()
            });
        }
        caller.later(&answer)
    }))
}

/// Returns the quorum leader's endpoint, if known, as the message type that `make` builds.
fn leader<T>(context: &NodeContext, make: impl FnOnce(i32, std::borrow::Cow<'static, str>, u16) -> T) -> Vec<T> {
    let known = context.quorum.leader_endpoint();
    known.map(|(node, host, port)| make(node.0, host, port)).into_iter().collect()
}
