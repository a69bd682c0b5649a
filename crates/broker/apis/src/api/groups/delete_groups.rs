//! DeleteGroups (KIP-229).

use super::{ask_shards, split};
use crate::Broker;
use crate::api::shares::offsets::forget;
use crate::request::caller::Caller;
use authorizer::Operation;
use group_coordinator::share::PartitionsByTopicId;
use network::Reply;
use protocol::messages::delete_groups_request::DeleteGroupsRequest;
use protocol::messages::delete_groups_response::{DeletableGroupResult, DeleteGroupsResponse};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::ErrorCode;

pub(crate) fn handle(broker: &Arc<Broker>, caller: &Caller, request: &DeleteGroupsRequest<'_>) -> Reply {
    // The response is keyed by group ID, so each group appears once.
    let ids: BTreeSet<&str> = request.groups_names.iter().map(AsRef::as_ref).collect();
    let (allowed, denied) = split(caller, Operation::Delete, ids.into_iter());
    let mut results: Vec<DeletableGroupResult<'static>> =
        denied.into_iter().map(|(id, code)| failed(id, code)).collect();
    let allowed: Vec<String> = allowed.into_iter().map(str::to_owned).collect();
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    Reply::Later(Box::pin(async move {
        let (kept, allowed) = forget_shares(&broker, &caller, allowed).await;
        results.extend(kept);
        let deleted = ask_shards(
            &broker.coordinators,
            &caller,
            allowed.iter().map(String::as_str),
            |groups, cx, ids, effects| groups.delete(cx, ids, effects),
            |reply| if let group_coordinator::Reply::Delete(deleted) = reply { Some(deleted) } else { None },
            failed,
        );
        results.extend(deleted.await);
        caller.later(&DeleteGroupsResponse { results, ..DeleteGroupsResponse::default() })
    }))
}

/// Deletes the share groups' state from the share coordinator. Returns the errors of the groups for which this failed,
/// which are not deleted, and the remaining group IDs.
async fn forget_shares(
    broker: &Arc<Broker>,
    caller: &Caller,
    mut ids: Vec<String>,
) -> (Vec<DeletableGroupResult<'static>>, Vec<String>) {
    let doomed = ask_shards(
        &broker.coordinators,
        caller,
        ids.iter().map(String::as_str),
        |groups, cx, ids, effects| groups.doom_shares(cx, ids, effects),
        |reply| if let group_coordinator::Reply::ShareDoomed(doomed) = reply { Some(doomed) } else { None },
        // The deletion itself reports this error.
        |id, _| (id.to_owned(), PartitionsByTopicId::new()),
    );
    let mut kept = Vec::new();
    for (id, places) in doomed.await {
        let outcomes = forget(broker, &id.as_str().into(), &places).await;
        if let Some(refusal) = outcomes.into_iter().find_map(|(_, outcome)| outcome.err()) {
            ids.retain(|other| *other != id);
            kept.push(failed(&id, refusal.code));
        }
    }
    (kept, ids)
}

fn failed(id: &str, code: ErrorCode) -> DeletableGroupResult<'static> {
    DeletableGroupResult {
        group_id: Cow::Owned(id.to_owned()),
        error_code: code.code(),
        ..DeletableGroupResult::default()
    }
}
