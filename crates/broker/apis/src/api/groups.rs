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
use config::keys;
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
fn check_consumer_protocol_enabled(coordinators: &Coordinators) -> Result<(), ApiError> {
    if coordinators.group_protocols.consumer && is_finalized(coordinators, metadata::GROUP_VERSION)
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
    let mut allowed = Vec::new();
    let mut denied = Vec::new();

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
fn check_streams_protocol_enabled(coordinators: &Coordinators) -> Result<(), ApiError> {
    if coordinators.group_protocols.streams && is_finalized(coordinators, metadata::STREAMS_VERSION)
    {
        return Ok(());
    }

    let reason = "the streams protocol requires streams.version 1 and `streams` in group.coordinator.rebalance.protocols";
    Err(ApiError::new(ErrorCode::UnsupportedVersion, reason))
}

fn is_finalized(coordinators: &Coordinators, feature: &str) -> bool {
    coordinators.context.image().feature_level(feature) >= 1
}

/// Checks that `group_id` is not empty, and then that the caller may perform `operation` on the group.
fn check_group_access(
    caller: &Caller,
    operation: Operation,
    group_id: &str,
) -> Result<(), ApiError> {
    if group_id.is_empty() {
        return Err(empty_group_id_error());
    }

    caller.check(operation, Resource::group(group_id))
}

fn empty_group_id_error() -> ApiError {
    ApiError::new(ErrorCode::InvalidGroupId, "the group ID must not be empty")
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
    let mut index_by_key: BTreeMap<K, usize> = BTreeMap::new();
    let mut indexes = Vec::new();

    for key in keys {
        let next_index = index_by_key.len();
        let index = *index_by_key.entry(key).or_insert(next_index);
        indexes.push(index);
    }

    indexes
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
    let mut pending = match submit_to_group(coordinators, caller, group, decide) {
        Ok(pending) => pending,
        Err(error) => return caller.reply_now(&respond(Err(error))),
    };
    if let Some(result) = try_take_reply(&mut pending) {
        return caller.reply_now(&respond(result));
    }

    let caller = caller.clone();
    let timeout = commit_timeout(coordinators, &caller);

    Reply::Deferred(Box::pin(async move {
        let result = match timeout {
            Some(timeout) => caller
                .timers()
                .timeout(timeout, await_reply(pending))
                .await
                .unwrap_or_else(|| Err(commit_timeout_error())),
            None => await_reply(pending).await,
        };
        caller.encode_delayed(&respond(result))
    }))
}

/// Returns `offsets.commit.timeout.ms` if the request is an OffsetCommit.
fn commit_timeout(coordinators: &Coordinators, caller: &Caller) -> Option<Duration> {
    if caller.api_key() != ApiKey::OffsetCommit {
        return None;
    }

    let timeout_ms = coordinators
        .context
        .config
        .get(keys::OFFSETS_COMMIT_TIMEOUT_MS);
    Some(Duration::from_millis(timeout_ms.unsigned_abs()))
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
    let mut pending = match submit_to_group(coordinators, caller, group, decide) {
        Ok(pending) => pending,
        Err(error) => return caller.reply_now(&respond(Err(error))),
    };
    if let Some(result) = try_take_reply(&mut pending) {
        return caller.reply_now(&respond(result));
    }

    // The task keeps running if the connection drops the reply.
    let task = tokio::task::spawn_local(async move { respond(await_reply(pending).await) });

    let caller = caller.clone();
    Reply::Deferred(Box::pin(async move {
        let response = task.await.ok()?;
        caller.encode_delayed(&response)
    }))
}

/// Submits an operation to the coordinator shard that owns `group`. The receiver yields the result once the operation's
/// records are committed to the log.
fn submit_to_group(
    coordinators: &Coordinators,
    caller: &Caller,
    group: &str,
    decide: impl FnOnce(&mut GroupShardState, RequestContext<'_>, &mut Effects<GroupShardState>),
) -> Result<ReplyReceiver<GroupShardState>, ApiError> {
    let shard = GroupCoordinator::partition_for(&coordinators.context.image(), group)?;

    coordinators.groups.check_and_submit(
        shard,
        |partition| check_writable(caller, partition),
        |groups, now, request_id, effects, ()| {
            decide(
                groups,
                caller.group_request_context(now, request_id),
                effects,
            );
        },
        None,
    )
}

/// Returns the result of a submitted operation if it is available without waiting.
fn try_take_reply(pending: &mut ReplyReceiver<GroupShardState>) -> Option<ShardResult> {
    match pending.try_recv() {
        Ok(result) => Some(result),
        Err(TryRecvError::Closed) => Some(Err(not_coordinator_error())),
        Err(TryRecvError::Empty) => None,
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
/// `extract_results` takes the per-group results from a shard's reply. If a shard fails, `error_result` builds the
/// result for each of its groups.
pub(super) fn run_on_shards<'a, T: 'static>(
    coordinators: &Coordinators,
    caller: &Caller,
    ids: impl Iterator<Item = &'a str>,
    decide: impl Fn(&mut GroupShardState, RequestContext<'_>, &[&str], &mut Effects<GroupShardState>),
    extract_results: fn(group_coordinator::Reply) -> Option<Vec<T>>,
    error_result: fn(&str, ErrorCode) -> T,
) -> Pin<Box<dyn Future<Output = Vec<T>>>> {
    let image = coordinators.context.image();
    let mut results = Vec::new();

    let mut ids_by_shard: BTreeMap<i32, Vec<&str>> = BTreeMap::new();
    for id in ids {
        match GroupCoordinator::partition_for(&image, id) {
            Ok(shard) => ids_by_shard.entry(shard).or_default().push(id),
            Err(error) => results.push(error_result(id, error.code)),
        }
    }

    let mut submitted = Vec::new();
    for (shard, shard_ids) in ids_by_shard {
        let pending = coordinators
            .groups
            .submit(shard, |groups, now, request_id, effects| {
                let cx = caller.group_request_context(now, request_id);
                decide(groups, cx, &shard_ids, effects);
            });

        let shard_ids: Vec<String> = shard_ids.into_iter().map(str::to_owned).collect();
        submitted.push((shard_ids, pending));
    }

    Box::pin(async move {
        for (shard_ids, pending) in submitted {
            let shard_results = await_submitted_reply(pending)
                .await
                .and_then(|reply| extract_results(reply).ok_or_else(unexpected_reply_error));

            match shard_results {
                Ok(shard_results) => results.extend(shard_results),
                Err(error) => {
                    results.extend(shard_ids.iter().map(|id| error_result(id, error.code)))
                }
            }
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
