//! AddRaftVoter, RemoveRaftVoter and UpdateRaftVoter (KIP-853): who votes in the metadata quorum.

use crate::Broker;
use crate::request::caller::Caller;
use network::Reply;
use protocol::messages::add_raft_voter_request::AddRaftVoterRequest;
use protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use protocol::messages::update_raft_voter_request::UpdateRaftVoterRequest;
use protocol::messages::update_raft_voter_response::CurrentLeader;
use protocol::wire::{Encode, Request, Response};
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;
use types::Refusal;

/// How long the quorum's leader may take beyond what the request allows: it has to answer that the time is over.
const TIMEOUT: Duration = Duration::from_secs(35);

pub fn add(broker: &Arc<Broker>, caller: &Caller, request: AddRaftVoterRequest<'_>) -> Reply {
    change(broker, caller, request.into_owned(), async |broker, request| broker.context.quorum.add_voter(request).await)
}

pub fn remove(broker: &Arc<Broker>, caller: &Caller, request: RemoveRaftVoterRequest<'_>) -> Reply {
    change(broker, caller, request.into_owned(), async |broker, request| broker.context.quorum.remove_voter(request).await)
}

/// Voters say this of themselves, and find the leader without help. The answer names it.
pub(crate) fn update(broker: &Arc<Broker>, caller: &Caller, request: UpdateRaftVoterRequest<'_>) -> Reply {
    let (broker, caller, request) = (Arc::clone(broker), caller.clone(), request.into_owned());
    Reply::Later(Box::pin(async move {
        let mut answer = match broker.context.quorum.update_voter(&request).await {
            Ok(()) => Default::default(),
            Err(refusal) => request.refused(caller.version(), &refusal),
        };
        let status = broker.context.quorum.status();
        let (host, port) = status.leader_address.map(|at| (at.host, i32::from(at.port))).unwrap_or_default();
        answer.current_leader = CurrentLeader {
            leader_id: status.leader.0,
            leader_epoch: status.epoch.0,
            host: Cow::Owned(host),
            port,
            ..CurrentLeader::default()
        };
        caller.later(&answer)
    }))
}

/// Lets the quorum's leader decide, in this process or another one.
fn change<R>(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: R,
    decide: impl AsyncFnOnce(&Broker, &R) -> Result<(), Refusal> + 'static,
) -> Reply
where
    R: Request + Encode + 'static,
    R::Response<'static>: Response + Default,
{
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    Reply::Later(Box::pin(async move {
        let answer = if broker.context.quorum.is_active() || caller.is_on_controller_listener() {
            decide(&broker, &request).await.map(|()| R::Response::default())
        } else {
            crate::api::forwarding::ask_elsewhere(&broker.context, &caller, caller.version(), &request, TIMEOUT).await
        };
        caller.later(&answer.unwrap_or_else(|refusal| request.refused(caller.version(), &refusal)))
    }))
}
