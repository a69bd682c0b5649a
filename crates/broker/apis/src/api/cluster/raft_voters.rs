//! AddRaftVoter, RemoveRaftVoter and UpdateRaftVoter (KIP-853): changes to the voters of the metadata quorum.

use crate::api::forwarding::forward_with_retry;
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
    let context = Arc::clone(context);
    let caller = caller.clone();
    let request = request.into_owned();

    Reply::Deferred(Box::pin(async move {
        let mut response = match context.quorum.update_voter(&request).await {
            Ok(()) => Default::default(),
            Err(error) => request.error_response(caller.version(), &error),
        };

        let status = context.quorum.status();
        let (host, port) = match status.leader_address {
            Some(address) => (address.host, i32::from(address.port)),
            None => (String::new(), 0),
        };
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
    let context = Arc::clone(context);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        // Requests from other nodes are not forwarded: those nodes find the leader themselves.
        let runs_locally = context.quorum.is_active() || caller.is_on_controller_listener();

        let result = if runs_locally {
            decide(&context, &request)
                .await
                .map(|()| R::Response::default())
        } else {
            forward_with_retry(
                &context,
                &caller,
                caller.version(),
                &request,
                FORWARD_TIMEOUT,
            )
            .await
        };
        caller.encode_delayed_result(&request, result)
    }))
}
