//! AddRaftVoter, RemoveRaftVoter and UpdateRaftVoter (KIP-853): changes to the voters of the metadata quorum.

use crate::request::caller::Caller;
use network::Reply;
use node_context::NodeContext;
use protocol::messages::add_raft_voter_request::AddRaftVoterRequest;
use protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use protocol::messages::update_raft_voter_request::UpdateRaftVoterRequest;
use protocol::messages::update_raft_voter_response::CurrentLeader;
use protocol::wire::{Encode, Request, Response};
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;
use types::ApiError;

/// The timeout for forwarding a request to the quorum leader. It is longer than the timeout inside the request, so that
/// the leader has time to report its own timeout error.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(35);

pub(crate) fn add(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: AddRaftVoterRequest<'_>,
) -> Reply {
    run_voter_change(
        context,
        caller,
        request.into_owned(),
        async |context, request| context.quorum.add_voter(request).await,
    )
}

pub(crate) fn remove(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: RemoveRaftVoterRequest<'_>,
) -> Reply {
    run_voter_change(
        context,
        caller,
        request.into_owned(),
        async |context, request| context.quorum.remove_voter(request).await,
    )
}

/// Handles UpdateRaftVoter, which a voter sends to update its own information. The request is never forwarded, because
/// voters locate the leader themselves. The response identifies the current leader.
pub(crate) fn update(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: UpdateRaftVoterRequest<'_>,
) -> Reply {
    let (context, caller, request) = (Arc::clone(context), caller.clone(), request.into_owned());
    Reply::Deferred(Box::pin(async move {
        let mut response = match context.quorum.update_voter(&request).await {
            Ok(()) => Default::default(),
            Err(error) => request.error_response(caller.version(), &error),
        };
        let status = context.quorum.status();
        let (host, port) = status
            .leader_address
            .map(|at| (at.host, i32::from(at.port)))
            .unwrap_or_default();
        response.current_leader = CurrentLeader {
            leader_id: status.leader.0,
            leader_epoch: status.epoch.0,
            host: Cow::Owned(host),
            port,
            ..CurrentLeader::default()
        };
        caller.encode_delayed(&response)
    }))
}

/// Runs a voter change on the quorum leader, locally or by forwarding.
fn run_voter_change<R>(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: R,
    decide: impl AsyncFnOnce(&NodeContext, &R) -> Result<(), ApiError> + 'static,
) -> Reply
where
    R: Request + Encode + 'static,
    R::Response<'static>: Response + Default,
{
    let (context, caller) = (Arc::clone(context), caller.clone());
    Reply::Deferred(Box::pin(async move {
        let response = if context.quorum.is_active() || caller.is_on_controller_listener() {
            decide(&context, &request)
                .await
                .map(|()| R::Response::default())
        } else {
            crate::api::forwarding::forward_with_retry(
                &context,
                &caller,
                caller.version(),
                &request,
                FORWARD_TIMEOUT,
            )
            .await
        };
        caller.encode_delayed(
            &response.unwrap_or_else(|error| request.error_response(caller.version(), &error)),
        )
    }))
}
