//! DeleteRecords (KIP-107): advances a partition's log start offset.
//! The response is sent once all in-sync replicas have persisted the new log start offset. Otherwise a new leader could
//! serve the deleted records again. The next retention pass removes the segments below the new offset.

use crate::request::awaited_commits::AwaitedCommits;
use crate::request::caller::Caller;
use crate::request::change_logging;
use authorizer::{Operation, Resource};
use network::{Reply, TimerPool};
use partition::ReplicaManager;
use partition::partition::{Partition, WakeupSignal};
use protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsResponse, DeleteRecordsTopicResult,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use types::{ApiError, CollectMap, ErrorCode, Offset};

/// The offset value that requests the high watermark as the new log start offset.
const HIGH_WATERMARK: i64 = -1;

/// A partition whose new log start offset is not persisted yet.
struct PendingDeletion {
    partition: Arc<Partition>,
    start: Offset,
    /// The position of the partition's result in the response.
    topic: usize,
    index: usize,
}

/// Advances the log start offsets of the requested partitions. Responds once the new offsets are on disk and the
/// in-sync replicas have reached them, or when the request times out.
pub(crate) fn handle(
    manager: &Arc<ReplicaManager>,
    caller: &Caller,
    request: DeleteRecordsRequest<'_>,
) -> Reply {
    let manager = Arc::clone(manager);
    let caller = caller.clone();
    let request = request.into_owned();

    Reply::Deferred(Box::pin(async move {
        let mut commits = collect_awaited_commits(&manager, &request);
        if !commits.is_empty() {
            commits.wait(&manager, caller.timers()).await;
        }

        let (mut response, pending) = request_start_offsets(&manager, &caller, &request, &commits);
        if !pending.is_empty() {
            // The records are deleted even if the request times out or its connection closes.
            log_deletions(&caller, &pending);

            let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
            await_start_offsets(&manager, pending, &mut response, caller.timers(), timeout).await;
        }

        caller.encode_delayed(&response)
    }))
}

fn log_deletions(caller: &Caller, deletions: &[PendingDeletion]) {
    let changes = deletions.iter().map(|deletion| {
        format!(
            "deleted records of {} before offset {}",
            deletion.partition.tp, deletion.start
        )
    });

    change_logging::log_changes(caller, &Vec::from_iter(changes));
}

/// Returns the partitions whose high watermark must advance before their records can be deleted. A client must be able
/// to delete any acknowledged record, but a record produced with acks=1 can be acknowledged while it is still above the
/// high watermark.
fn collect_awaited_commits(
    manager: &ReplicaManager,
    request: &DeleteRecordsRequest<'_>,
) -> AwaitedCommits {
    let mut commits = AwaitedCommits::default();

    for topic in &request.topics {
        for requested in &topic.partitions {
            // Ignore a failed partition lookup here. The error is reported later, by the step that advances the log
            // start offset.
            let Ok(partition) = manager.partition_by_name(&topic.name, requested.partition_index)
            else {
                continue;
            };

            if requested.offset == HIGH_WATERMARK || requested.offset > partition.high_watermark().0
            {
                commits.add(partition);
            }
        }
    }

    commits
}

/// Asks each partition to advance its log start offset. Returns the partial response and the pending deletions. The
/// result for a pending deletion is a placeholder until the new offset is persisted.
fn request_start_offsets(
    manager: &ReplicaManager,
    caller: &Caller,
    request: &DeleteRecordsRequest<'_>,
    commits: &AwaitedCommits,
) -> (DeleteRecordsResponse<'static>, Vec<PendingDeletion>) {
    let mut response = DeleteRecordsResponse::default();
    let mut pending = Vec::new();

    for topic in &request.topics {
        if topic.partitions.is_empty() {
            continue;
        }

        let mut partitions = Vec::new();
        for requested in last_entry_per_partition(topic) {
            let mut result = DeleteRecordsPartitionResult {
                partition_index: requested.partition_index,
                low_watermark: -1,
                ..DeleteRecordsPartitionResult::default()
            };

            match request_start_offset(manager, caller, commits, &topic.name, requested) {
                Ok((partition, start)) => pending.push(PendingDeletion {
                    partition,
                    start,
                    topic: response.topics.len(),
                    index: partitions.len(),
                }),
                Err(error) => result.error_code = error.code.code(),
            }
            partitions.push(result);
        }

        response.topics.push(DeleteRecordsTopicResult {
            name: Cow::Owned(topic.name.to_string()),
            partitions,
            ..DeleteRecordsTopicResult::default()
        });
    }

    (response, pending)
}

/// Waits until the new log start offsets are on disk and fills in the results.
async fn await_start_offsets(
    manager: &ReplicaManager,
    pending: Vec<PendingDeletion>,
    response: &mut DeleteRecordsResponse<'static>,
    timers: &TimerPool,
    timeout: Duration,
) {
    let flush_codes = flush_start_offsets(manager, &pending).await;

    // Each partition is checked again below, whether or not the wait times out.
    let signal = Arc::new(WakeupSignal::default());
    let _in_time = timers
        .timeout(timeout, await_low_watermarks(&pending, &signal))
        .await;

    for (deletion, flush_code) in pending.into_iter().zip(flush_codes) {
        let low_watermark = deletion.partition.wait_deleted(deletion.start, &signal);
        deletion.partition.unwatch(&signal);

        let result = &mut response.topics[deletion.topic].partitions[deletion.index];
        if flush_code != ErrorCode::None {
            result.error_code = flush_code.code();
            continue;
        }

        match low_watermark {
            Ok(Some(offset)) => result.low_watermark = offset.0,
            // Not all in-sync replicas reached the new log start offset in time. Report a timeout, because a new leader
            // could still serve the records.
            Ok(None) => result.error_code = ErrorCode::RequestTimedOut.code(),
            Err(error) => result.error_code = error.code.code(),
        }
    }
}

/// Waits until the new log start offsets have been written to this node's disks, and returns the result for each of
/// the `pending` deletions. If a partition moves to another log directory in the meantime, waits until its offset has
/// been written there.
async fn flush_start_offsets(
    manager: &ReplicaManager,
    pending: &[PendingDeletion],
) -> Vec<ErrorCode> {
    let mut codes = vec![ErrorCode::None; pending.len()];

    // Maps a position in `pending` to the log directory that must write the offset.
    let mut awaited_dirs: BTreeMap<usize, usize> = pending
        .iter()
        .map(|deletion| deletion.partition.log_dir_index())
        .enumerate()
        .collect_map();

    while !awaited_dirs.is_empty() {
        let dirs = awaited_dirs.values().copied().collect();
        let dir_codes = checkpoint_log_dirs(manager, dirs).await;

        for (position, flushed_dir) in std::mem::take(&mut awaited_dirs) {
            codes[position] = dir_codes[&flushed_dir];

            let current_dir = pending[position].partition.log_dir_index();
            if current_dir != flushed_dir {
                awaited_dirs.insert(position, current_dir);
            }
        }
    }

    codes
}

/// Writes the log start offset checkpoints of these log directories concurrently. Returns the result of each.
async fn checkpoint_log_dirs(
    manager: &ReplicaManager,
    dirs: BTreeSet<usize>,
) -> BTreeMap<usize, ErrorCode> {
    let mut checkpoints = Vec::with_capacity(dirs.len());
    for dir in dirs {
        let checkpoint = manager.log_dirs[dir].flusher.request_log_start_checkpoint();
        checkpoints.push((dir, checkpoint));
    }

    let mut codes = BTreeMap::new();
    for (dir, checkpoint) in checkpoints {
        // Wait for the leader's own flush without a timeout, because Kafka does this step synchronously. The
        // request timeout applies only to waiting for the other replicas.
        let code = match checkpoint.await {
            Ok(true) => ErrorCode::None,
            Ok(false) | Err(_) => ErrorCode::KafkaStorageError,
        };
        codes.insert(dir, code);
    }

    codes
}

/// Waits until all in-sync replicas have reached the new log start offsets, for the partitions that this node still
/// leads.
async fn await_low_watermarks(pending: &[PendingDeletion], signal: &Arc<WakeupSignal>) {
    loop {
        // Check every partition, because the check also registers the signal with those that are behind.
        let mut is_any_behind = false;
        for deletion in pending {
            let low_watermark = deletion.partition.wait_deleted(deletion.start, signal);
            is_any_behind |= low_watermark == Ok(None);
        }

        if !is_any_behind {
            return;
        }
        signal.notified().await;
    }
}

/// Returns the entries to process. If a partition is listed more than once, only its last entry gets a result.
fn last_entry_per_partition<'t>(
    topic: &'t DeleteRecordsTopic<'_>,
) -> Vec<&'t DeleteRecordsPartition> {
    let mut seen = BTreeSet::new();
    let mut entries = Vec::new();

    for requested in topic.partitions.iter().rev() {
        let is_last_entry = seen.insert(requested.partition_index);
        if is_last_entry {
            entries.push(requested);
        }
    }

    entries.reverse();
    entries
}

/// Checks the request for one partition, and asks the partition to advance its log start offset. Returns the
/// partition and the new offset.
fn request_start_offset(
    manager: &ReplicaManager,
    caller: &Caller,
    commits: &AwaitedCommits,
    topic: &str,
    requested: &DeleteRecordsPartition,
) -> Result<(Arc<Partition>, Offset), ApiError> {
    caller.check(Operation::Delete, Resource::topic(topic))?;

    let partition = manager.partition_by_name(topic, requested.partition_index)?;
    // Coordinators and tiered storage rebuild their state by replaying these topics.
    if manager.context.is_internal(topic) || topic == remote_log::METADATA_TOPIC {
        return Err(ApiError::new(
            ErrorCode::InvalidTopicException,
            format!("records of internal topic {topic} cannot be deleted"),
        ));
    }

    let before = match requested.offset {
        HIGH_WATERMARK => None,
        offset if offset >= 0 => Some(Offset(offset)),
        offset => {
            let reason = format!(
                "invalid offset {offset}: expected -1 (the high watermark) or an offset in the log"
            );
            return Err(ApiError::new(ErrorCode::OffsetOutOfRange, reason));
        }
    };

    commits.check_committed(&partition)?;
    let start = partition.delete_records(before)?;
    Ok((partition, start))
}
