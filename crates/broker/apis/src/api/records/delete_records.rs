//! DeleteRecords (KIP-107): advances a partition's log start offset. The response is sent once the new offset is on
//! disk on all in-sync replicas; otherwise the next leader could expose the records again. Segments below it are
//! removed by the next retention pass.

use crate::request::caller::Caller;
use crate::request::changes;
use crate::request::commits::AwaitedCommits;
use authorizer::{Operation, Resource};
use network::{Reply, TimerPool};
use partition::ReplicaManager;
use partition::partition::{Partition, Signal};
use protocol::messages::delete_records_request::{DeleteRecordsRequest, DeleteRecordsTopic};
use protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsResponse, DeleteRecordsTopicResult,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use types::{ErrorCode, Offset, Refusal};

/// The offset value that requests the high watermark as the new log start offset.
const HIGH_WATERMARK: i64 = -1;

/// A partition whose new log start offset is not persisted yet.
struct Wanted {
    partition: Arc<Partition>,
    start: Offset,
    /// The position of the partition's result in the response.
    topic: usize,
    index: usize,
}

pub(crate) fn handle(manager: &Arc<ReplicaManager>, caller: &Caller, request: DeleteRecordsRequest<'_>) -> Reply {
    let (manager, caller, request) = (Arc::clone(manager), caller.clone(), request.into_owned());
    Reply::Later(Box::pin(async move {
        let mut commits = commits(&manager, &request);
        if !commits.is_empty() {
            commits.wait(&manager, caller.timers()).await;
        }
        let (mut response, wanted) = want_starts(&manager, &caller, &request, &commits);
        if !wanted.is_empty() {
            let time = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
            let deleted = keep_starts(&manager, wanted, &mut response, caller.timers(), time).await;
            changes::log(&caller, &changes::capped(deleted.into_iter()));
        }
        caller.later(&response)
    }))
}

/// Returns the commits to wait for. Acknowledged records must be deletable, so the request waits until they are
/// committed.
fn commits(manager: &ReplicaManager, request: &DeleteRecordsRequest<'_>) -> AwaitedCommits {
    let mut commits = AwaitedCommits::default();
    let all = request.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |one| (&topic.name, one)));
    for (topic, one) in all {
        // A partition error is reported later, when its log start offset is to be advanced.
        if let Ok(partition) = manager.partition_by_name(topic, one.partition_index)
            && (one.offset == HIGH_WATERMARK || one.offset > partition.high_watermark().0)
        {
            commits.add(partition);
        }
    }
    commits
}

/// Requests the new log start offset on each partition. The results of those that accept it stay blank until it is
/// persisted.
fn want_starts(
    manager: &ReplicaManager,
    caller: &Caller,
    request: &DeleteRecordsRequest<'_>,
    commits: &AwaitedCommits,
) -> (DeleteRecordsResponse<'static>, Vec<Wanted>) {
    let mut response = DeleteRecordsResponse::default();
    let mut wanted = Vec::new();
    for topic in request.topics.iter().filter(|topic| !topic.partitions.is_empty()) {
        let last = last_words(topic);
        // If a partition is listed more than once, the last entry wins and gets the only result.
        let counting = topic.partitions.iter().enumerate();
        let counting = counting.filter(|(at, asked)| last.get(&asked.partition_index) == Some(at));
        let mut partitions = Vec::new();
        for (_, asked) in counting {
            let blank = DeleteRecordsPartitionResult {
                partition_index: asked.partition_index,
                low_watermark: -1,
                ..DeleteRecordsPartitionResult::default()
            };
            match want_start(manager, caller, commits, &topic.name, asked.partition_index, asked.offset) {
                Ok((partition, start)) => {
                    wanted.push(Wanted { partition, start, topic: response.topics.len(), index: partitions.len() });
                    partitions.push(blank);
                }
                Err(refusal) => {
                    partitions.push(DeleteRecordsPartitionResult { error_code: refusal.code.code(), ..blank })
                }
            }
        }
        response.topics.push(DeleteRecordsTopicResult {
            name: Cow::Owned(topic.name.to_string()),
            partitions,
            ..DeleteRecordsTopicResult::default()
        });
    }
    (response, wanted)
}

/// Waits until the new log start offsets are on disk and fills in the results. Returns a log message for each partition
/// whose records were deleted.
async fn keep_starts(
    manager: &ReplicaManager,
    wanted: Vec<Wanted>,
    response: &mut DeleteRecordsResponse<'static>,
    timers: &TimerPool,
    time: Duration,
) -> Vec<String> {
    let codes = keep_own_starts(manager, &wanted).await;
    let signal = Arc::new(Signal::default());
    let _in_time = timers.within(time, replicas_follow(&wanted, &signal)).await;
    let mut deleted = Vec::new();
    for (Wanted { partition, start, topic, index }, code) in wanted.into_iter().zip(codes) {
        let answer = &mut response.topics[topic].partitions[index];
        let followed = partition.wait_deleted(start, &signal);
        partition.forget(&signal);
        match (code, followed) {
            (ErrorCode::None, Ok(Some(low_watermark))) => {
                answer.low_watermark = low_watermark.0;
                deleted.push(format!("deleted records of {} before offset {start}", partition.tp));
            }
            // The next leader may still have the records.
            (ErrorCode::None, Ok(None)) => answer.error_code = ErrorCode::RequestTimedOut.code(),
            (ErrorCode::None, Err(Refusal { code, .. })) | (code, _) => answer.error_code = code.code(),
        }
    }
    deleted
}

/// Waits until the new log start offsets are on this node's disks. If a partition moves to another log directory in the
/// meantime, waits for that directory.
async fn keep_own_starts(manager: &ReplicaManager, wanted: &[Wanted]) -> Vec<ErrorCode> {
    let mut codes = vec![ErrorCode::None; wanted.len()];
    let mut open: Vec<(usize, usize)> = wanted.iter().map(|one| one.partition.dir()).enumerate().collect();
    while !open.is_empty() {
        let dirs: BTreeSet<usize> = open.iter().map(|(_, dir)| *dir).collect();
        let kept: Vec<_> = dirs.into_iter().map(|dir| (dir, manager.log_dirs[dir].flusher.want_log_starts())).collect();
        let mut is_kept = BTreeMap::new();
        for (dir, kept) in kept {
            // The request timeout applies only to the other replicas. This is the leader's own work, which Kafka does
            // synchronously.
            is_kept.insert(dir, kept.await == Ok(true));
        }
        for (at, dir) in &open {
            codes[*at] = if is_kept[dir] { ErrorCode::None } else { ErrorCode::KafkaStorageError };
        }
        let now_in = |(at, dir): (usize, usize)| (at, wanted[at].partition.dir(), dir);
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
async fn replicas_follow(wanted: &[Wanted], signal: &Arc<Signal>) {
    let is_behind = |one: &Wanted| one.partition.wait_deleted(one.start, signal) == Ok(None);
    while wanted.iter().filter(|one| is_behind(one)).count() > 0 {
        signal.notified().await;
    }
}

/// Returns the position of the last entry for each partition of a topic.
fn last_words(topic: &DeleteRecordsTopic<'_>) -> BTreeMap<i32, usize> {
    topic.partitions.iter().enumerate().map(|(at, wanted)| (wanted.partition_index, at)).collect()
}

fn want_start(
    manager: &ReplicaManager,
    caller: &Caller,
    commits: &AwaitedCommits,
    topic: &str,
    index: i32,
    offset: i64,
) -> Result<(Arc<Partition>, Offset), Refusal> {
    caller.check(Operation::Delete, Resource::topic(topic))?;
    let partition = manager.partition_by_name(topic, index)?;
    if manager.context.is_internal(topic) || topic == remote_log::METADATA_TOPIC {
        return Err(Refusal::new(
            ErrorCode::InvalidTopicException,
            format!("records of internal topic {topic} cannot be deleted"),
        ));
    }
    let before = match offset {
        HIGH_WATERMARK => None,
        offset if offset >= 0 => Some(Offset(offset)),
        offset => {
            let why = format!("invalid offset {offset}: expected -1 (the high watermark) or an offset in the log");
            return Err(Refusal::new(ErrorCode::OffsetOutOfRange, why));
        }
    };
    commits.check(&partition)?;
    let start = partition.delete_records(before)?;
    Ok((partition, start))
}
