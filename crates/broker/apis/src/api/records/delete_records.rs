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
use protocol::messages::delete_records_request::{DeleteRecordsRequest, DeleteRecordsTopic};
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

pub(crate) fn handle(
    manager: &Arc<ReplicaManager>,
    caller: &Caller,
    request: DeleteRecordsRequest<'_>,
) -> Reply {
    let (manager, caller, request) = (Arc::clone(manager), caller.clone(), request.into_owned());
    Reply::Deferred(Box::pin(async move {
        let mut commits = collect_awaited_commits(&manager, &request);
        if !commits.is_empty() {
            commits.wait(&manager, caller.timers()).await;
        }
        let (mut response, pending) = request_start_offsets(&manager, &caller, &request, &commits);
        if !pending.is_empty() {
            // The records are deleted even if the request times out or its connection closes.
            let changes = pending.iter().map(
                |PendingDeletion {
                     partition, start, ..
                 }| {
                    format!("deleted records of {} before offset {start}", partition.tp)
                },
            );
            change_logging::log_changes(&caller, &Vec::from_iter(changes));

            let time = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
            await_start_offsets(&manager, pending, &mut response, caller.timers(), time).await;
        }
        caller.encode_delayed(&response)
    }))
}

/// Returns the partitions whose high watermark must advance before their records can be deleted. A client must be able
/// to delete any acknowledged record, but a record produced with acks=1 can be acknowledged while it is still above the
/// high watermark.
fn collect_awaited_commits(
    manager: &ReplicaManager,
    request: &DeleteRecordsRequest<'_>,
) -> AwaitedCommits {
    let mut commits = AwaitedCommits::default();
    let all = request
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(move |one| (&topic.name, one)));
    for (topic, one) in all {
        // Ignore a failed partition lookup here. The error is reported later, by the step that advances the log start
        // offset.
        if let Ok(partition) = manager.partition_by_name(topic, one.partition_index)
            && (one.offset == HIGH_WATERMARK || one.offset > partition.high_watermark().0)
        {
            commits.add(partition);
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
    for topic in request
        .topics
        .iter()
        .filter(|topic| !topic.partitions.is_empty())
    {
        let last = last_entry_positions(topic);
        // If a partition is listed more than once, only its last entry is processed and gets a result.
        let counting = topic.partitions.iter().enumerate();
        let counting = counting.filter(|(at, requested_partition)| {
            last.get(&requested_partition.partition_index) == Some(at)
        });
        let mut partitions = Vec::new();
        for (_, requested_partition) in counting {
            let blank = DeleteRecordsPartitionResult {
                partition_index: requested_partition.partition_index,
                low_watermark: -1,
                ..DeleteRecordsPartitionResult::default()
            };
            match request_start_offset(
                manager,
                caller,
                commits,
                &topic.name,
                requested_partition.partition_index,
                requested_partition.offset,
            ) {
                Ok((partition, start)) => {
                    pending.push(PendingDeletion {
                        partition,
                        start,
                        topic: response.topics.len(),
                        index: partitions.len(),
                    });
                    partitions.push(blank);
                }
                Err(error) => partitions.push(DeleteRecordsPartitionResult {
                    error_code: error.code.code(),
                    ..blank
                }),
            }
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
    time: Duration,
) {
    let codes = flush_start_offsets(manager, &pending).await;
    let signal = Arc::new(WakeupSignal::default());
    let _in_time = timers
        .timeout(time, await_low_watermarks(&pending, &signal))
        .await;
    for (
        PendingDeletion {
            partition,
            start,
            topic,
            index,
        },
        code,
    ) in pending.into_iter().zip(codes)
    {
        let result = &mut response.topics[topic].partitions[index];
        let followed = partition.wait_deleted(start, &signal);
        partition.unwatch(&signal);
        match (code, followed) {
            (ErrorCode::None, Ok(Some(low_watermark))) => result.low_watermark = low_watermark.0,
            // Not all in-sync replicas reached the new log start offset in time. Report a timeout, because a new leader
            // could still serve the records.
            (ErrorCode::None, Ok(None)) => result.error_code = ErrorCode::RequestTimedOut.code(),
            (ErrorCode::None, Err(ApiError { code, .. })) | (code, _) => {
                result.error_code = code.code()
            }
        }
    }
}

/// Waits until the new log start offsets have been written to this node's disks. If a partition moves to another log
/// directory in the meantime, waits until its offset has been written there.
async fn flush_start_offsets(
    manager: &ReplicaManager,
    pending: &[PendingDeletion],
) -> Vec<ErrorCode> {
    let mut codes = vec![ErrorCode::None; pending.len()];
    let mut open: Vec<(usize, usize)> = pending
        .iter()
        .map(|one| one.partition.log_dir_index())
        .enumerate()
        .collect();
    while !open.is_empty() {
        let dirs: BTreeSet<usize> = open.iter().map(|(_, dir)| *dir).collect();
        let flushed: Vec<_> = dirs
            .into_iter()
            .map(|dir| {
                (
                    dir,
                    manager.log_dirs[dir].flusher.request_log_start_checkpoint(),
                )
            })
            .collect();
        let mut is_flushed = BTreeMap::new();
        for (dir, flushed) in flushed {
            // Wait for the leader's own flush without a timeout, because Kafka does this step synchronously. The
            // request timeout applies only to waiting for the other replicas.
            is_flushed.insert(dir, flushed.await == Ok(true));
        }
        for (at, dir) in &open {
            codes[*at] = if is_flushed[dir] {
                ErrorCode::None
            } else {
                ErrorCode::KafkaStorageError
            };
        }
        let now_in = |(at, dir): (usize, usize)| (at, pending[at].partition.log_dir_index(), dir);
        open = open
            .into_iter()
            .map(now_in)
            .filter(|(_, now, before)| now != before)
            .map(|(at, now, _)| (at, now))
            .collect();
    }
    codes
}

/// Waits until all in-sync replicas have reached the new log start offsets, for the partitions that this node still
/// leads.
async fn await_low_watermarks(pending: &[PendingDeletion], signal: &Arc<WakeupSignal>) {
    let is_behind =
        |one: &PendingDeletion| one.partition.wait_deleted(one.start, signal) == Ok(None);
    while pending.iter().filter(|one| is_behind(one)).count() > 0 {
        signal.notified().await;
    }
}

/// Returns the position of the last entry for each partition of a topic.
fn last_entry_positions(topic: &DeleteRecordsTopic<'_>) -> BTreeMap<i32, usize> {
    topic
        .partitions
        .iter()
        .enumerate()
        .map(|(at, partition)| (partition.partition_index, at))
        .collect_map()
}

fn request_start_offset(
    manager: &ReplicaManager,
    caller: &Caller,
    commits: &AwaitedCommits,
    topic: &str,
    index: i32,
    offset: i64,
) -> Result<(Arc<Partition>, Offset), ApiError> {
    caller.check(Operation::Delete, Resource::topic(topic))?;
    let partition = manager.partition_by_name(topic, index)?;
    if manager.context.is_internal(topic) || topic == remote_log::METADATA_TOPIC {
        return Err(ApiError::new(
            ErrorCode::InvalidTopicException,
            format!("records of internal topic {topic} cannot be deleted"),
        ));
    }
    let before = match offset {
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
