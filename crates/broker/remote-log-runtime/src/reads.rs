//! Reads from tiered storage for consumers: batches for Fetch, and timestamp lookups for ListOffsets.

use crate::manager::RemoteLogManager;
use network::{FileRange, OffloadedSend, SendFile, TimerPool};
use node_context::DynamicConfig;
use partition::ReplicaManager;
use partition::partition::{FoundOffset, Isolation, Partition};
use partition_log::TxnEntry;
use remote_log::{LeaderEpochHistory, RemoteLog, SegmentPrefix};
use remote_storage::{RemoteRecords, RemoteSegmentRef};
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use types::{ApiError, ErrorCode, MonotonicTime, Offset, Timestamp, TopicIdPartition};

/// How long a read waits for the remote log metadata to load.
const METADATA_LOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum time by which the response to a failed remote read is delayed. The delay keeps clients from retrying in
/// a tight loop.
const MAX_ERROR_DELAY: Duration = Duration::from_secs(1);
/// The burst size of the remote read rate limiter, expressed as a duration. An idle limiter accumulates quota for at
/// most this long.
const QUOTA_BURST_WINDOW: Duration = Duration::from_millis(50);

/// A consumer's request for records that exist only in tiered storage.
pub struct RemoteReadRequest {
    /// The partition to read.
    pub partition: Arc<Partition>,
    /// The first offset to read.
    pub offset: Offset,
    /// The offset at which the consumer's view of the log ends. A remote segment can extend past it, because a new
    /// leader's high watermark may be lower than that of the leader that uploaded the segment.
    pub visible_end: Offset,
    /// The maximum number of bytes to return.
    pub bytes_max: usize,
    /// Whether the first batch is returned in full even if it exceeds the limit (KIP-74).
    pub min_one_batch: bool,
    /// Determines whether the aborted transactions are returned too.
    pub isolation: Isolation,
}

/// Batches read from tiered storage. Clones share the bytes.
#[derive(Clone, Default)]
pub struct TieredRecords {
    /// The batches.
    pub records: RemoteRecords,
    /// The aborted transactions, for `read_committed` consumers. Where segments overlap, an entry is repeated.
    pub aborted: Option<Vec<TxnEntry>>,
}

/// Records from tiered storage that are part of a response. The connection sends them directly from the cache, because
/// copying them for each client would take as long as fetching them from the store.
#[derive(Debug)]
struct CachedRemoteRecords(RemoteRecords);

impl SendFile for CachedRemoteRecords {
    fn with_fd(
        &self,
        _: &mut dyn FnMut(BorrowedFd<'_>) -> io::Result<usize>,
    ) -> Option<io::Result<usize>> {
        None
    }

    fn bytes_in_memory(&self, position: u64) -> Option<&[u8]> {
        Some(
            self.0
                .slice_at(usize::try_from(position).unwrap_or(usize::MAX)),
        )
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(self
            .0
            .read_at(usize::try_from(position).unwrap_or(usize::MAX), buffer))
    }
}

/// Returns a range of `records` for sending.
pub fn to_file_range(records: RemoteRecords, from: usize, len: usize) -> FileRange {
    FileRange {
        file: Arc::new(CachedRemoteRecords(records)),
        position: from as u64,
        len,
    }
}

/// A [`SegmentPrefix`] that can be read without a lock on the metadata.
struct ReadableSegment {
    source: RemoteSegmentRef,
    end: Offset,
}

type RemoteReadHandle<T> = JoinHandle<Result<T, ApiError>>;

/// Starts a remote read. The read continues even if the request stops waiting for it, and its result then stays in the
/// cache for the next fetch.
///
/// Reads are limited by `remote.log.manager.fetch.max.bytes.per.second` (KIP-956). If the throttle delay would take up
/// most of [`wait_max`], the read returns no records. This avoids spending quota on a response that would arrive too
/// late.
pub fn start_read(
    manager: &ReplicaManager,
    remote_logs: Option<&Arc<RemoteLogManager>>,
    request: RemoteReadRequest,
) -> Result<RemoteReadHandle<TieredRecords>, ApiError> {
    let Some(remote_logs) = remote_logs.cloned() else {
        let reason = "the records are in tiered storage, which is disabled on this node";
        return Err(ApiError::new(ErrorCode::KafkaStorageError, reason));
    };
    let key = manager.context.topic_id_partition(&request.partition.tp)?;

    let image = manager.context.image();
    let config = DynamicConfig::new(&manager.context.config, &image);
    let limit = config.remote_fetch_bytes_per_second();
    remote_logs
        .reader
        .set_max_downloads(config.remote_reader_threads());

    let now = manager.context.clock.monotonic();
    let throttle_time = remote_logs
        .read_quota
        .lock()
        .throttle_time(now, QUOTA_BURST_WINDOW, limit);
    let wait_max = wait_max(manager);

    Arc::clone(&remote_logs).spawn_read_task(async move {
        if !throttle_time.is_zero() {
            tokio::time::sleep(throttle_time.min(wait_max)).await;
        }
        if throttle_time > wait_max / 2 {
            return Ok(TieredRecords::default());
        }

        let read = remote_logs.read_records(key, request).await?;
        remote_logs
            .read_quota
            .lock()
            .consume(read.records.len() as f64);
        Ok(read)
    })
}

/// Returns how long a fetch waits for remote records (`remote.fetch.max.wait.ms`). After a timeout, the next fetch
/// finds them in the cache.
pub fn wait_max(manager: &ReplicaManager) -> Duration {
    DynamicConfig::new(
        &manager.context.config,
        &manager.context.quorum.borrow_image(),
    )
    .remote_fetch_max_wait()
}

/// Delays the response to a failed read, at most until `deadline`, because clients retry immediately.
pub async fn delay_error_response(
    manager: &ReplicaManager,
    timers: &TimerPool,
    deadline: MonotonicTime,
) {
    let left = deadline
        .since(manager.context.clock.monotonic())
        .min(MAX_ERROR_DELAY);
    let _is_over: Option<()> = timers.timeout(left, std::future::pending()).await;
}

impl RemoteLogManager {
    /// Starts a search for the first record at or after `time`. Its result is `None` if tiered storage has no such
    /// record.
    pub fn start_timestamp_lookup(
        self: &Arc<Self>,
        key: TopicIdPartition,
        partition: Arc<Partition>,
        time: Timestamp,
    ) -> Result<RemoteReadHandle<Option<FoundOffset>>, ApiError> {
        let remote_logs = Arc::clone(self);
        self.spawn_read_task(async move { remote_logs.find_time(key, &partition, time).await })
    }

    /// Runs `reading` on the read runtime. Fails if that is not running yet, or if too many reads are pending.
    pub(super) fn spawn_read_task<T: Send + 'static>(
        &self,
        reading: impl Future<Output = Result<T, ApiError>> + Send + 'static,
    ) -> Result<RemoteReadHandle<T>, ApiError> {
        let Some(runtime) = self.read_runtime.get() else {
            return Err(busy_error("tiered storage is not ready for reads yet"));
        };
        let Ok(permit) = Arc::clone(&self.read_permits).try_acquire_owned() else {
            let reason =
                "too many pending tiered storage reads (remote.log.reader.max.pending.tasks)";
            return Err(busy_error(reason));
        };

        Ok(runtime.spawn(async move {
            let read = reading.await;
            drop(permit);
            read
        }))
    }

    /// Sends records on one of the remote read threads. These have lower priority than the event loops, so copying
    /// megabytes into a socket does not delay consumers at the log end. Returns `None` if all cores are already
    /// sending.
    pub fn send_on_read_thread(&self, send: OffloadedSend) -> Option<JoinHandle<usize>> {
        let permit = Arc::clone(&self.send_permits).try_acquire_owned().ok()?;
        Some(self.read_runtime.get()?.spawn_blocking(move || {
            let sent = send();
            drop(permit);
            sent
        }))
    }

    /// Waits until a partition's remote segments are known.
    pub(super) async fn wait_for_metadata(&self, key: TopicIdPartition) -> Result<(), ApiError> {
        // The waiters on the consumed offsets are also woken whenever a metadata partition has been fully loaded.
        let loaded = self
            .consumed_offsets
            .wait_for(|_| self.metadata_cache.lock().is_complete(key).then_some(()));
        let waited = tokio::time::timeout(METADATA_LOAD_TIMEOUT, loaded).await;
        waited
            .map_err(|_| busy_error("the partition's remote log metadata has not been loaded yet"))
    }

    /// Returns the segments that `find` selects from a partition's remote log.
    fn find_segments(
        &self,
        key: TopicIdPartition,
        partition: &Partition,
        find: impl for<'a> FnOnce(&'a RemoteLog, &'a LeaderEpochHistory) -> Vec<SegmentPrefix<'a>>,
    ) -> Vec<ReadableSegment> {
        let (epochs, _) = partition.epoch_history();

        let cache = self.metadata_cache.lock();
        let Some((topic_partition, log)) = cache.logs.get(&key) else {
            return Vec::new();
        };

        let to_owned = |prefix: SegmentPrefix<'_>| ReadableSegment {
            source: RemoteSegmentRef {
                topic_partition: Arc::clone(topic_partition),
                segment: Arc::new(prefix.segment.clone()),
            },
            end: prefix.end,
        };
        find(log, &epochs).into_iter().map(to_owned).collect()
    }

    /// Reads from the remote segment that contains the requested offset, once the partition's metadata is loaded.
    async fn read_records(
        &self,
        key: TopicIdPartition,
        request: RemoteReadRequest,
    ) -> Result<TieredRecords, ApiError> {
        let RemoteReadRequest {
            partition,
            offset,
            visible_end,
            bytes_max,
            min_one_batch,
            isolation,
        } = request;
        self.wait_for_metadata(key).await?;

        let mut segments = self.find_segments(key, &partition, |log, epochs| {
            Vec::from_iter(log.find_segment_for_offset(offset, epochs))
        });
        let Some(ReadableSegment { source, end }) = segments.pop() else {
            return Err(missing_segment_error(offset));
        };

        let records = self
            .reader
            .read(&source, offset, bytes_max, min_one_batch)
            .await;
        let mut records = self.observe_read(&source, records)?;

        // The segment's records after `end` were truncated from the log, or are not visible to this reader yet.
        let end = end.min(visible_end);
        if end < source.segment.end_offset() {
            records.truncate_to_offset(end);
        }

        let aborted = match isolation {
            Isolation::ReadCommitted => {
                let end = records.end_offset().map_or(end, |last| last.min(end));
                let aborted = self.read_aborted_transactions(key, &partition, offset, end);
                Some(aborted.await?)
            }
            Isolation::ReadUncommitted | Isolation::LogEnd => None,
        };
        Ok(TieredRecords { records, aborted })
    }

    /// Returns the aborted transactions that overlap the offsets from `offset` to `upper`.
    ///
    /// An aborted transaction is listed in the index of the segment that contains its abort marker. That may be a later
    /// remote segment or a segment that exists only locally.
    async fn read_aborted_transactions(
        &self,
        key: TopicIdPartition,
        partition: &Partition,
        offset: Offset,
        upper: Offset,
    ) -> Result<Vec<TxnEntry>, ApiError> {
        let mut aborted = Vec::new();
        let mut searched_to = offset;

        loop {
            let mut next = self.find_segments(key, partition, |log, epochs| {
                Vec::from_iter(log.next_segment_with_aborts(searched_to, epochs))
            });
            let Some(ReadableSegment { source, end }) = next.pop() else {
                break;
            };

            let mut entries = Vec::new();
            let result = self
                .reader
                .collect_aborted_transactions(&source, offset, upper, &mut entries)
                .await;
            let has_found_all = self.observe_read(&source, result)?;

            // The markers after `end` were truncated, so their transactions may have committed instead.
            entries.retain(|entry| entry.last_offset < end);
            aborted.extend(entries);

            // If the segment has truncated markers, one of those may have ended the search, so it continues.
            if has_found_all && end == source.segment.end_offset() {
                return Ok(aborted);
            }
            searched_to = end;
        }

        aborted.extend(partition.local_aborted(offset, upper)?);
        Ok(aborted)
    }

    /// Returns the first record with a timestamp at or after `time` in the remote segments that start below the local
    /// log. Fails if there is none and remote storage has a gap.
    async fn find_time(
        self: Arc<Self>,
        key: TopicIdPartition,
        partition: &Partition,
        time: Timestamp,
    ) -> Result<Option<FoundOffset>, ApiError> {
        self.wait_for_metadata(key).await?;
        let start = partition.log_start_offset();
        let (_, local_start) = partition.epoch_history();
        let record_bytes_max = partition.max_decompressed_bytes();

        let segments = self.find_segments(key, partition, |log, epochs| {
            log.readable_prefixes(start, epochs)
        });
        let covered_to = segments.last().map_or(start, |last| last.end);

        for ReadableSegment { source, end } in segments {
            // The caller searches the local log.
            if source.segment.first_offset >= local_start {
                break;
            }
            if source.segment.max_timestamp < time {
                continue;
            }

            let result = self
                .reader
                .find_time(&source, time, start, record_bytes_max)
                .await;
            // The segment's records from `end` on were truncated from the log.
            if let Some(record) = self.observe_read(&source, result)?
                && record.offset < end
            {
                return Ok(Some(FoundOffset {
                    timestamp: record.timestamp,
                    offset: record.offset.0,
                    epoch: Some(record.epoch),
                }));
            }
        }

        // The record may be in the gap before the local log, so a match there could be too late.
        if covered_to < local_start {
            Err(missing_segment_error(covered_to))
        } else {
            Ok(None)
        }
    }
}

fn missing_segment_error(offset: Offset) -> ApiError {
    let reason = format!(
        "the remote log metadata lists no segment for offset {offset}; see the broker's log"
    );
    ApiError::new(ErrorCode::KafkaStorageError, reason)
}

fn busy_error(reason: &'static str) -> ApiError {
    ApiError::new(ErrorCode::KafkaStorageError, reason)
}
