//! DeleteGroups (KIP-229).

use super::{run_on_shards, split_by_authorization};
use crate::Broker;
use crate::api::share_groups::offsets::delete_group_state;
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

/// Deletes the groups that the caller may delete. A share group's state in the share coordinator is deleted first.
pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &DeleteGroupsRequest<'_>,
) -> Reply {
    // The response is keyed by group ID, so each group appears once.
    let ids: BTreeSet<&str> = request.groups_names.iter().map(AsRef::as_ref).collect();
    let (allowed, denied) = split_by_authorization(caller, Operation::Delete, ids.into_iter());

    let mut results: Vec<DeletableGroupResult<'static>> = denied
        .into_iter()
        .map(|(id, code)| error_result(id, code))
        .collect();
    let allowed: Vec<String> = allowed.into_iter().map(str::to_owned).collect();

    let broker = Arc::clone(broker);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        let (share_state_errors, deletable) = delete_share_state(&broker, &caller, allowed).await;
        results.extend(share_state_errors);

        let deletions = run_on_shards(
            &broker.coordinators,
            &caller,
            deletable.iter().map(String::as_str),
            |groups, cx, ids, effects| groups.delete(cx, ids, effects),
            |reply| match reply {
                group_coordinator::Reply::Delete(deleted) => Some(deleted),
                _ => None,
            },
            error_result,
        );
        results.extend(deletions.await);

        caller.encode_delayed(&DeleteGroupsResponse {
            results,
            ..DeleteGroupsResponse::default()
        })
    }))
}

/// Deletes the state of the given share groups from the share coordinator.
/// Returns an error for each group whose state could not be deleted, and the IDs of the groups that can now be deleted.
/// A group with an error is not deleted.
async fn delete_share_state(
    broker: &Arc<Broker>,
    caller: &Caller,
    mut ids: Vec<String>,
) -> (Vec<DeletableGroupResult<'static>>, Vec<String>) {
    let share_groups = run_on_shards(
        &broker.coordinators,
        caller,
        ids.iter().map(String::as_str),
        |groups, cx, ids, effects| groups.start_share_group_deletion(cx, ids, effects),
        |reply| match reply {
            group_coordinator::Reply::DeletingShareGroups(share_groups) => Some(share_groups),
            _ => None,
        },
        // Ignore a group coordinator error here. It is reported later, when the group itself is deleted.
        |id, _| (id.to_owned(), PartitionsByTopicId::new()),
    )
    .await;

    let mut errors = Vec::new();
    for (id, partitions) in share_groups {
        let outcomes = delete_group_state(broker, &id.as_str().into(), &partitions).await;

        let first_error = outcomes.into_iter().find_map(|(_, outcome)| outcome.err());
        if let Some(error) = first_error {
            ids.retain(|other| *other != id);
            errors.push(error_result(&id, error.code));
        }
    }

    (errors, ids)
}

fn error_result(id: &str, code: ErrorCode) -> DeletableGroupResult<'static> {
    DeletableGroupResult {
        group_id: Cow::Owned(id.to_owned()),
        error_code: code.code(),
        ..DeletableGroupResult::default()
    }
}
