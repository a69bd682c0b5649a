//! The group coordinator APIs. Each handler runs its request on the group's coordinator shard (the state of one
//! `__consumer_offsets` partition), and converts the result into a response.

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
use coordinator_runtime::coordinators::{GroupCoordinator, ReplyReceiver};
use group_coordinator::{GroupShardState, RequestContext};
use network::Reply;
use partition::partition::Partition;
use protocol::ApiKey;
use protocol::wire::Response;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::oneshot::error::TryRecvError;
use types::{ApiError, ErrorCode};

/// The reply from a group coordinator shard, or the error that prevented the shard from replying.
pub(super) type ShardResult = Result<group_coordinator::Reply, ApiError>;

/// Checks that the KIP-848 consumer protocol is enabled. This requires `group.version` 1 or later in the cluster, and
/// `consumer` in this node's `group.coordinator.rebalance.protocols`.
fn consumer_protocol(coordinators: &Coordinators) -> Result<(), ApiError> {
    if coordinators.group_protocols.consumer
        && coordinators
            .context
            .image()
            .feature_level(metadata::GROUP_VERSION)
            >= 1
    {
        return Ok(());
    }
    let reason = "the consumer protocol requires group.version 1 and `consumer` in group.coordinator.rebalance.protocols";
    Err(ApiError::new(ErrorCode::UnsupportedVersion, reason))
}

/// Splits the requested groups into two lists: groups on which the caller may perform `operation`, and denied groups
/// with their authorization errors.
pub(super) fn split_by_authorization<'a>(
    caller: &Caller,
    operation: Operation,
    ids: impl Iterator<Item = &'a str>,
) -> (Vec<&'a str>, Vec<(&'a str, ErrorCode)>) {
    let (mut allowed, mut denied) = (Vec::new(), Vec::new());
    for id in ids {
        match caller.check(operation, Resource::group(id)) {
            Ok(()) => allowed.push(id),
            Err(error) => denied.push((id, error.code)),
        }
    }
    (allowed, denied)
}

/// Checks that the KIP-1071 streams protocol is enabled: finalized in the cluster and not disabled in the node's
/// config.
fn streams_protocol(coordinators: &Coordinators) -> Result<(), ApiError> {
    if coordinators.group_protocols.streams
        && coordinators
            .context
            .image()
            .feature_level(metadata::STREAMS_VERSION)
            >= 1
    {
        return Ok(());
    }
    let reason = "the streams protocol requires streams.version 1 and `streams` in group.coordinator.rebalance.protocols";
    Err(ApiError::new(ErrorCode::UnsupportedVersion, reason))
}

fn not_coordinator_error() -> ApiError {
    ApiError::new(
        ErrorCode::NotCoordinator,
        "the coordinator moved while the request was pending",
    )
}

/// Returns an index for each key, such that equal keys get the same index. Indexes are assigned in order of first
/// appearance: `[a, b, a]` gives `[0, 1, 0]`.
/// Uses a map instead of a linear search, because a client may list a million keys.
fn group_indexes<K: Ord>(keys: impl Iterator<Item = K>) -> Vec<usize> {
    let mut first: BTreeMap<K, usize> = BTreeMap::new();
    keys.map(|key| {
        let next = first.len();
        *first.entry(key).or_insert(next)
    })
    .collect()
}

/// Returns the internal error for a coordinator reply whose type does not match the request. This should never happen.
pub(super) fn unexpected_reply_error() -> ApiError {
    ApiError::new(
        ErrorCode::UnknownServerError,
        "internal error: the coordinator's response does not match the request",
    )
}

/// Runs an operation on the coordinator shard that owns `group`. Passes the result to `respond`, which builds the
/// response for the client.
pub(super) fn run_on_group<R: Response>(
    coordinators: &Coordinators,
    caller: &Caller,
    group: &str,
    decide: impl FnOnce(&mut GroupShardState, RequestContext<'_>, &mut Effects<GroupShardState>),
    respond: impl FnOnce(ShardResult) -> R + 'static,
) -> Reply {
    match run_or_defer(coordinators, caller, group, decide) {
        Ok(outcome) => caller.reply_now(&respond(outcome)),
        Err(pending) => {
            let (caller, timeout) = (caller.clone(), commit_timeout(coordinators, caller));
            Reply::Deferred(Box::pin(async move {
                let outcome = match timeout {
                    Some(timeout) => caller.timers().timeout(timeout, await_reply(pending)).await,
                    None => Some(await_reply(pending).await),
                };
                caller.encode_delayed(&respond(
                    outcome.unwrap_or_else(|| Err(commit_timeout_error())),
                ))
            }))
        }
    }
}

/// Returns `offsets.commit.timeout.ms` if the request is an OffsetCommit.
fn commit_timeout(coordinators: &Coordinators, caller: &Caller) -> Option<Duration> {
    let timeout = || {
        Duration::from_millis(
            coordinators
                .context
                .config
                .get_i64("offsets.commit.timeout.ms")
                .unsigned_abs(),
        )
    };
    (caller.api_key() == ApiKey::OffsetCommit).then(timeout)
}

/// Returns the error for an offset commit that timed out but may still succeed. Clients retry this code, as in Kafka.
fn commit_timeout_error() -> ApiError {
    ApiError::new(
        ErrorCode::CoordinatorNotAvailable,
        "the offsets were not replicated within offsets.commit.timeout.ms",
    )
}

/// Like [`run_on_group`], but calls `respond` even if the client has disconnected. Use this when `respond` starts work
/// that the group depends on.
pub(super) fn run_on_group_detached<R: Response + 'static>(
    coordinators: &Coordinators,
    caller: &Caller,
    group: &str,
    decide: impl FnOnce(&mut GroupShardState, RequestContext<'_>, &mut Effects<GroupShardState>),
    respond: impl FnOnce(ShardResult) -> R + 'static,
) -> Reply {
    match run_or_defer(coordinators, caller, group, decide) {
        Ok(outcome) => caller.reply_now(&respond(outcome)),
        Err(pending) => {
            let response =
                tokio::task::spawn_local(async move { respond(await_reply(pending).await) });
            let caller = caller.clone();
            Reply::Deferred(Box::pin(async move {
                caller.encode_delayed(&response.await.ok()?)
            }))
        }
    }
}

/// Submits an operation to the coordinator shard that owns `group`. Returns `Ok` if the result is available
/// immediately. Otherwise returns `Err` with a receiver that yields the result once the operation's records are
/// committed to the log.
fn run_or_defer(
    coordinators: &Coordinators,
    caller: &Caller,
    group: &str,
    decide: impl FnOnce(&mut GroupShardState, RequestContext<'_>, &mut Effects<GroupShardState>),
) -> Result<ShardResult, ReplyReceiver<GroupShardState>> {
    let submitted =
        GroupCoordinator::partition_for(&coordinators.context.image(), group).and_then(|index| {
            let check = |partition: &Partition| check_writable(caller, partition);
            let decide = |groups: &mut GroupShardState,
                          now,
                          ticket,
                          effects: &mut Effects<GroupShardState>,
                          ()| {
                decide(groups, caller.group_request_context(now, ticket), effects);
            };
            coordinators
                .groups
                .check_and_submit(index, check, decide, None)
        });
    match submitted {
        Ok(mut pending) => match pending.try_recv() {
            Ok(outcome) => Ok(outcome),
            Err(TryRecvError::Closed) => Ok(Err(not_coordinator_error())),
            Err(TryRecvError::Empty) => Err(pending),
        },
        Err(error) => Ok(Err(error)),
    }
}

/// Rejects an offset commit in advance if the offsets partition has too few in-sync replicas.
/// Without this check, the append would fail and force the coordinator to reload all groups of the partition. That
/// would happen repeatedly, because consumers keep committing.
fn check_writable(caller: &Caller, partition: &Partition) -> Result<(), ApiError> {
    if caller.api_key() != ApiKey::OffsetCommit {
        return Ok(());
    }
    partition
        .check_min_isr()
        .map_err(|error| ApiError::new(ErrorCode::CoordinatorNotAvailable, error.message))
}

async fn await_reply(pending: ReplyReceiver<GroupShardState>) -> ShardResult {
    pending
        .await
        .unwrap_or_else(|_| Err(not_coordinator_error()))
}

/// Waits for the reply to a request that was submitted to a group coordinator shard. If submitting it failed, returns
/// that error.
pub(super) async fn await_submitted_reply(
    submitted: Result<ReplyReceiver<GroupShardState>, ApiError>,
) -> ShardResult {
    await_reply(submitted?).await
}

/// Runs an operation on many groups, with one call to each shard that owns some of them, and merges the results.
/// `parts` extracts the per-group results from a shard's reply. If a shard fails, `failed` builds the result for each
/// of its groups.
pub(super) fn run_on_shards<'a, T: 'static>(
    coordinators: &Coordinators,
    caller: &Caller,
    ids: impl Iterator<Item = &'a str>,
    decide: impl Fn(&mut GroupShardState, RequestContext<'_>, &[&str], &mut Effects<GroupShardState>),
    parts: fn(group_coordinator::Reply) -> Option<Vec<T>>,
    failed: fn(&str, ErrorCode) -> T,
) -> Pin<Box<dyn Future<Output = Vec<T>>>> {
    let image = coordinators.context.image();
    let (mut shards, mut results): (BTreeMap<i32, Vec<&str>>, Vec<T>) = Default::default();
    for id in ids {
        match GroupCoordinator::partition_for(&image, id) {
            Ok(index) => shards.entry(index).or_default().push(id),
            Err(error) => results.push(failed(id, error.code)),
        }
    }
    let submit = |(index, ids): (i32, Vec<&str>)| {
        let pending = coordinators
            .groups
            .submit(index, |groups, now, ticket, effects| {
                decide(
                    groups,
                    caller.group_request_context(now, ticket),
                    &ids,
                    effects,
                );
            });
        (
            ids.into_iter().map(str::to_owned).collect::<Vec<_>>(),
            pending,
        )
    };
    let submitted: Vec<_> = shards.into_iter().map(submit).collect();
    Box::pin(async move {
        for (ids, pending) in submitted {
            let code = match await_submitted_reply(pending).await.map(parts) {
                Ok(Some(parts)) => {
                    results.extend(parts);
                    continue;
                }
                Ok(None) => unexpected_reply_error().code,
                Err(error) => error.code,
            };
            results.extend(ids.iter().map(|id| failed(id, code)));
        }
        results
    })
}

#[cfg(test)]
mod tests {
    use super::group_indexes;

    #[test]
    fn equal_keys_map_to_the_same_index() {
        assert_eq!(
            group_indexes(["a", "b", "a", "c", "b"].into_iter()),
            [0, 1, 0, 2, 1]
        );
    }
}
