//! The group coordinator APIs. Each turns a request into an operation on its group's shard, and the result into a
//! response.

pub(crate) mod consumer_group_describe;
pub(crate) mod consumer_group_heartbeat;
pub(crate) mod delete_groups;
pub(crate) mod describe;
pub(crate) mod describe_groups;
pub(crate) mod find_coordinator;
pub(crate) mod heartbeat;
pub(crate) mod join_group;
pub(crate) mod leave_group;
pub(crate) mod list_groups;
pub(crate) mod offset_commit;
pub(crate) mod offset_delete;
pub(crate) mod offset_fetch;
pub(crate) mod streams_group_describe;
pub(crate) mod streams_group_heartbeat;
pub(crate) mod streams_topology_description;
pub(crate) mod sync_group;
pub(crate) mod txn_offset_commit;

use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_core::Effects;
use coordinator_runtime::Coordinators;
use coordinator_runtime::coordinators::{Answer, GroupCoordinator};
use group_coordinator::{Groups, RequestContext};
use network::Reply;
use partition::partition::Partition;
use protocol::ApiKey;
use protocol::wire::Response;
use std::collections::BTreeMap;
use std::pin::Pin;
use tokio::sync::oneshot::error::TryRecvError;
use types::{ErrorCode, Refusal};

/// A shard's reply, or the reason there is none.
pub(super) type Outcome = Result<group_coordinator::Reply, Refusal>;

/// Checks that the KIP-848 consumer protocol is enabled: finalized in the cluster and not disabled in the node's
/// config.
fn consumer_protocol(coordinators: &Coordinators) -> Result<(), Refusal> {
    if coordinators.group_protocols.consumer && coordinators.context.image().feature(metadata::GROUP_VERSION) >= 1 {
        return Ok(());
    }
    let why = "the consumer protocol needs group.version 1, and consumer in group.coordinator.rebalance.protocols";
    Err(Refusal::new(ErrorCode::UnsupportedVersion, why))
}

/// Splits groups into those on which the caller may perform `operation` and the rest, with their errors.
pub(super) fn split<'a>(
    caller: &Caller,
    operation: Operation,
    ids: impl Iterator<Item = &'a str>,
) -> (Vec<&'a str>, Vec<(&'a str, ErrorCode)>) {
    let (mut allowed, mut denied) = (Vec::new(), Vec::new());
    for id in ids {
        match caller.check(operation, Resource::group(id)) {
            Ok(()) => allowed.push(id),
            Err(refusal) => denied.push((id, refusal.code)),
        }
    }
    (allowed, denied)
}

/// Checks that the KIP-1071 streams protocol is enabled: finalized in the cluster and not disabled in the node's
/// config.
fn streams_protocol(coordinators: &Coordinators) -> Result<(), Refusal> {
    if coordinators.group_protocols.streams && coordinators.context.image().feature(metadata::STREAMS_VERSION) >= 1 {
        return Ok(());
    }
    let why = "the streams protocol needs streams.version 1, and streams in group.coordinator.rebalance.protocols";
    Err(Refusal::new(ErrorCode::UnsupportedVersion, why))
}

fn gone() -> Refusal {
    Refusal::new(ErrorCode::NotCoordinator, "the coordinator moved while the request was pending")
}

/// Maps each key to the index of its group of equal keys, numbered in order of first appearance. Avoids quadratic time,
/// since a client may list a million keys.
fn places<K: Ord>(keys: impl Iterator<Item = K>) -> Vec<usize> {
    let mut first: BTreeMap<K, usize> = BTreeMap::new();
    keys.map(|key| {
        let next = first.len();
        *first.entry(key).or_insert(next)
    })
    .collect()
}

/// Returns the error for a shard reply that does not match its request, which violates an invariant.
pub(super) fn mismatch() -> Refusal {
    Refusal::new(ErrorCode::UnknownServerError, "the coordinator returned the response to another request")
}

/// Runs an operation on the shard of `group` and replies with the response that `respond` builds from the result.
pub(super) fn ask_group<R: Response>(
    coordinators: &Coordinators,
    caller: &Caller,
    group: &str,
    decide: impl FnOnce(&mut Groups, RequestContext<'_>, &mut Effects<Groups>),
    respond: impl FnOnce(Outcome) -> R + 'static,
) -> Reply {
    match decided(coordinators, caller, group, decide) {
        Ok(outcome) => caller.now(&respond(outcome)),
        Err(answer) => {
            let caller = caller.clone();
            Reply::Later(Box::pin(async move { caller.later(&respond(outcome_of(answer).await)) }))
        }
    }
}

/// Works like [`ask_group`], but calls `respond` even if the client has disconnected, because the group relies on the
/// work that it starts.
pub(super) fn ask_group_for_good<R: Response + 'static>(
    coordinators: &Coordinators,
    caller: &Caller,
    group: &str,
    decide: impl FnOnce(&mut Groups, RequestContext<'_>, &mut Effects<Groups>),
    respond: impl FnOnce(Outcome) -> R + 'static,
) -> Reply {
    match decided(coordinators, caller, group, decide) {
        Ok(outcome) => caller.now(&respond(outcome)),
        Err(answer) => {
            let response = tokio::task::spawn_local(async move { respond(outcome_of(answer).await) });
            let caller = caller.clone();
            Reply::Later(Box::pin(async move { caller.later(&response.await.ok()?) }))
        }
    }
}

/// Runs an operation and returns its result, or as `Err` the pending reply that arrives once it is committed.
fn decided(
    coordinators: &Coordinators,
    caller: &Caller,
    group: &str,
    decide: impl FnOnce(&mut Groups, RequestContext<'_>, &mut Effects<Groups>),
) -> Result<Outcome, Answer<Groups>> {
    let asked = GroupCoordinator::shard_of(&coordinators.context.image(), group).and_then(|index| {
        let check = |partition: &Partition| check_writable(caller, partition);
        let decide = |groups: &mut Groups, now, ticket, effects: &mut Effects<Groups>, ()| {
            decide(groups, caller.in_group(now, ticket), effects);
        };
        coordinators.groups.ask_if(index, check, decide, None)
    });
    match asked {
        Ok(mut answer) => match answer.try_recv() {
            Ok(outcome) => Ok(outcome),
            Err(TryRecvError::Closed) => Ok(Err(gone())),
            Err(TryRecvError::Empty) => Err(answer),
        },
        Err(refusal) => Ok(Err(refusal)),
    }
}

/// Rejects an offset commit while the ISR is too small. Its append would fail and force a reload of all groups in the
/// partition, and consumers keep committing.
fn check_writable(caller: &Caller, partition: &Partition) -> Result<(), Refusal> {
    if caller.key() != ApiKey::OffsetCommit {
        return Ok(());
    }
    partition.check_min_isr().map_err(|refusal| Refusal::new(ErrorCode::CoordinatorNotAvailable, refusal.message))
}

async fn outcome_of(answer: Answer<Groups>) -> Outcome {
    answer.await.unwrap_or_else(|_| Err(gone()))
}

/// Waits for a shard's reply, or returns the error from submitting the request.
pub(super) async fn settled(asked: Result<Answer<Groups>, Refusal>) -> Outcome {
    outcome_of(asked?).await
}

/// Runs one operation per shard for all of its groups, and merges the results. `parts` extracts the results from a
/// shard's reply, and `failed` builds the result for each group whose shard fails.
pub(super) fn ask_shards<'a, T: 'static>(
    coordinators: &Coordinators,
    caller: &Caller,
    ids: impl Iterator<Item = &'a str>,
    decide: impl Fn(&mut Groups, RequestContext<'_>, &[&str], &mut Effects<Groups>),
    parts: fn(group_coordinator::Reply) -> Option<Vec<T>>,
    failed: fn(&str, ErrorCode) -> T,
) -> Pin<Box<dyn Future<Output = Vec<T>>>> {
    let image = coordinators.context.image();
    let (mut shards, mut said): (BTreeMap<i32, Vec<&str>>, Vec<T>) = Default::default();
    for id in ids {
        match GroupCoordinator::shard_of(&image, id) {
            Ok(index) => shards.entry(index).or_default().push(id),
            Err(refusal) => said.push(failed(id, refusal.code)),
        }
    }
    let ask = |(index, ids): (i32, Vec<&str>)| {
        let answer = coordinators.groups.ask(index, |groups, now, ticket, effects| {
            decide(groups, caller.in_group(now, ticket), &ids, effects);
        });
        (ids.into_iter().map(str::to_owned).collect::<Vec<_>>(), answer)
    };
    let asked: Vec<_> = shards.into_iter().map(ask).collect();
    Box::pin(async move {
        for (ids, answer) in asked {
            let code = match settled(answer).await.map(parts) {
                Ok(Some(parts)) => {
                    said.extend(parts);
                    continue;
                }
                Ok(None) => mismatch().code,
                Err(refusal) => refusal.code,
            };
            said.extend(ids.iter().map(|id| failed(id, code)));
        }
        said
    })
}

#[cfg(test)]
mod tests {
    use super::places;

    #[test]
    fn equal_keys_map_to_the_same_index() {
        assert_eq!(places(["a", "b", "a", "c", "b"].into_iter()), [0, 1, 0, 2, 1]);
    }
}
