//! Reads the log for a share group member and acquires the records found.

use super::tiered::RemoteRead;
use crate::api::share_groups::NO_WAKEUP;
use crate::api::share_groups::fetch::plan::{ShareFetchPlan, ShareFetchTarget};
use crate::request::response_room::{Copying, ResponseRoom};
use coordinator_runtime::Coordinators;
use coordinator_runtime::share_partitions::HostedSharePartition;
use partition::partition::{ReadOutcome, ReadRequest};
use partition_log::{SegmentSlice, TxnEntry};
use record::{BATCH_OVERHEAD, BatchHeader, BatchView};
use remote_storage::RemoteRecords;
use share_coordinator::partition::{AcquireRequest, AcquiredRange, KeyedRecord, LogBatch};
use std::cell::Cell;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use types::{ApiError, ErrorCode, LeaderEpoch, Offset, TopicIdPartition};

/// The read size for scanning batch headers.
const HEADER_SCAN_BYTES: usize = 4 * 1024;
/// The maximum decompressed size of a batch whose keys are read.
const BATCH_BYTES_MAX: usize = 64 << 20;
/// The maximum number of reads of one partition per request. A read is repeated if it finds only records of aborted
/// transactions.
const MAX_READS_PER_PARTITION: usize = 16;

/// A range of complete record batches, either in a local segment or fetched from tiered storage.
#[derive(Clone)]
pub(super) enum BatchSource {
    /// Batches in a local segment.
    Local(SegmentSlice),
    /// Batches in this range of the records fetched from tiered storage.
    Remote {
        records: RemoteRecords,
        start: usize,
        len: usize,
    },
}

impl BatchSource {
    pub(super) fn len(&self) -> usize {
        match self {
            BatchSource::Local(slice) => slice.len,
            BatchSource::Remote { len, .. } => *len,
        }
    }

    /// Reads into `buffer`, starting `position` bytes into the source. Returns the number of bytes read.
    pub(super) fn read_at(&self, position: usize, buffer: &mut [u8]) -> Result<usize, ApiError> {
        match self {
            BatchSource::Local(slice) => slice
                .file
                .read_at(buffer, slice.position + position as u64)
                .map_err(|error| {
                    ApiError::new(
                        ErrorCode::KafkaStorageError,
                        format!("failed to read the log segment: {error}"),
                    )
                }),
            BatchSource::Remote { records, start, .. } => {
                Ok(records.read_at(start + position, buffer))
            }
        }
    }

    /// Returns a subrange of the source.
    fn subrange(&self, position: usize, len: usize) -> BatchSource {
        match self {
            BatchSource::Local(slice) => BatchSource::Local(SegmentSlice {
                file: slice.file.clone(),
                position: slice.position + position as u64,
                len,
                ..*slice
            }),
            BatchSource::Remote { records, start, .. } => BatchSource::Remote {
                records: records.clone(),
                start: start + position,
                len,
            },
        }
    }
}

/// Acquired records and the batches that contain them.
pub(super) struct AcquiredBatches {
    pub(super) source: BatchSource,
    pub(super) acquired: Vec<AcquiredRange>,
}

impl AcquiredBatches {
    fn record_count(&self) -> i64 {
        self.acquired
            .iter()
            .map(|range| range.last_offset - range.first_offset + 1)
            .sum()
    }
}

/// The result of one pass over a member's partitions.
pub(super) struct AcquireAttempt {
    /// One outcome per partition, in plan order.
    pub(super) outcomes: Vec<Result<Option<AcquiredBatches>, ApiError>>,
    /// The partition and offset whose records must be fetched from tiered storage before anything is acquired.
    pub(super) required_remote_read: Option<(TopicIdPartition, i64)>,
    pub(super) bytes: usize,
    /// Which records the response must copy.
    pub(super) copying: Copying,
}

impl AcquireAttempt {
    /// Returns whether the fetch has no reason to wait any longer.
    pub(super) fn should_respond(&self, plan: &ShareFetchPlan) -> bool {
        let mut unknown_partition_count = 0;
        for error in self
            .outcomes
            .iter()
            .filter_map(|outcome| outcome.as_ref().err())
        {
            match error.code {
                // An error for a deleted topic does not complete the fetch early. Otherwise the member would poll the
                // deleted topic in a tight loop.
                ErrorCode::UnknownTopicId | ErrorCode::UnknownTopicOrPartition => {
                    unknown_partition_count += 1
                }
                _ => return true,
            }
        }

        let has_nothing_to_read = unknown_partition_count == plan.targets.len();
        let wants_no_records = plan.acquire_request.records_max <= 0;
        // Acquired records are locked, so they must be delivered even if a limit has left fewer than `min_bytes`.
        let has_acquired = self.bytes > 0;

        has_nothing_to_read || wants_no_records || has_acquired
    }
}

pub(super) struct RecordAcquirer<'a> {
    coordinators: &'a Arc<Coordinators>,
    plan: &'a ShareFetchPlan,
    /// Records that were fetched from tiered storage for this request.
    remote_reads: &'a [RemoteRead],
    required_remote_read: Cell<Option<(TopicIdPartition, i64)>>,
}

/// The size limit of one read of a partition.
#[derive(Clone, Copy)]
struct ReadLimit {
    bytes_max: usize,
    /// Whether the first batch is read even if it exceeds `bytes_max`.
    min_one_batch: bool,
}

/// The result of one read of a partition.
enum ReadResult {
    Acquired(AcquiredBatches),
    /// No records can be acquired now.
    Nothing,
    /// The range yielded nothing, as after a deletion or an aborted transaction, but a later range may.
    ReadAgain,
}

/// A batch and its position relative to the start of its source.
struct LocatedBatch {
    batch: LogBatch,
    position: usize,
    size: usize,
}

impl<'a> RecordAcquirer<'a> {
    pub(super) fn new(
        coordinators: &'a Arc<Coordinators>,
        plan: &'a ShareFetchPlan,
        remote_reads: &'a [RemoteRead],
    ) -> Self {
        Self {
            coordinators,
            plan,
            remote_reads,
            required_remote_read: Cell::new(None),
        }
    }

    /// Acquires records for the member from each of its partitions.
    /// `is_expired` means that the request's wait time has expired. Before then, nothing is acquired unless `min_bytes`
    /// are available, because the member would hold the record locks while waiting for more.
    /// If `may_read_remote` is set, stops at a partition whose next records exist only in tiered storage.
    pub(super) fn acquire(
        &self,
        mut room: ResponseRoom<'_>,
        is_expired: bool,
        may_read_remote: bool,
    ) -> AcquireAttempt {
        let plan = self.plan;
        let mut attempt = AcquireAttempt {
            outcomes: Vec::with_capacity(plan.targets.len()),
            required_remote_read: None,
            bytes: 0,
            copying: room.copying(),
        };

        let must_wait =
            !is_expired && plan.bytes_min > 1 && self.acquirable_bytes() < plan.bytes_min;
        if must_wait {
            attempt
                .outcomes
                .extend(plan.targets.iter().map(outcome_without_records));
            return attempt;
        }

        let metrics = &self.coordinators.context.metrics.share_groups;
        let mut request = plan.acquire_request.clone();
        for target in &plan.targets {
            // The response's first batch is returned even if it exceeds the limit, so that the member never gets stuck.
            let bytes_left = plan.bytes_max.saturating_sub(attempt.bytes);
            let limit = ReadLimit {
                bytes_max: bytes_left.min(room.read_bytes_max()),
                min_one_batch: attempt.bytes == 0,
            };

            let outcome = self.acquire_from(target, &request, limit);
            if let Ok(Some(batches)) = &outcome {
                if let BatchSource::Local(slice) = &batches.source {
                    room.take(slice);
                }

                let record_count = batches.record_count();
                attempt.bytes += batches.source.len();
                request.records_max -= record_count;
                metrics.deliveries.add(record_count.unsigned_abs());
            }
            attempt.outcomes.push(outcome);

            // If this partition needs a remote read and nothing has been acquired yet, stop here. Otherwise later
            // partitions with local records would starve it.
            let required_remote_read = self.required_remote_read.take();
            if required_remote_read.is_some() && attempt.bytes == 0 && may_read_remote {
                attempt.required_remote_read = required_remote_read;
                break;
            }
        }

        attempt
    }

    /// Returns the number of bytes that could be acquired now.
    fn acquirable_bytes(&self) -> usize {
        let targets = self.plan.targets.iter();
        targets
            .filter_map(|target| self.acquirable_bytes_in(target))
            .sum()
    }

    /// Returns the bytes that could be acquired from one partition, up to `min_bytes`. Returns `None` if the partition
    /// has failed or has no available records.
    fn acquirable_bytes_in(&self, target: &ShareFetchTarget) -> Option<usize> {
        let plan = self.plan;
        let share_partition = target.share_partition.as_ref().ok()?;
        let Ok(Some((from, _))) = self.acquirable_range(share_partition, &plan.acquire_request)
        else {
            return None;
        };

        let read = self
            .read(share_partition, from, plan.bytes_min, false)
            .ok()?;

        // Waiting adds nothing to a read that a segment's end or a large batch has cut short.
        if read.is_tiered || read.has_backlog() {
            return Some(plan.bytes_min);
        }

        Some(read.len())
    }

    /// Returns the offsets to read for the request, or `None` if nothing can be acquired now.
    fn acquirable_range(
        &self,
        share_partition: &HostedSharePartition,
        request: &AcquireRequest,
    ) -> Result<Option<(i64, i64)>, ApiError> {
        let limits = &self.plan.settings.limits;

        let range = share_partition.with_state(self.coordinators, |share| {
            let range = if self.plan.settings.preserves_key_order {
                share.key_ordered_fetch_range(limits, request.records_max)
            } else {
                share.fetch_range(limits, request.records_max)
            };
            (range, NO_WAKEUP)
        })?;

        Ok(range.flatten())
    }

    fn read(
        &self,
        share_partition: &HostedSharePartition,
        from: i64,
        bytes_max: usize,
        min_one_batch: bool,
    ) -> Result<ReadOutcome, ApiError> {
        share_partition.partition.read(&ReadRequest {
            offset: Offset(from),
            bytes_max,
            min_one_batch,
            isolation: self.plan.settings.isolation,
            current_leader_epoch: share_partition.epoch,
            last_fetched_epoch: LeaderEpoch::NONE,
            follower: None,
            leader_only: true,
        })
    }

    /// Acquires records from one partition.
    fn acquire_from(
        &self,
        target: &ShareFetchTarget,
        request: &AcquireRequest,
        limit: ReadLimit,
    ) -> Result<Option<AcquiredBatches>, ApiError> {
        let share_partition = target.share_partition.as_ref().map_err(Clone::clone)?;
        if request.records_max <= 0 || limit.bytes_max == 0 {
            return Ok(None);
        }

        for _ in 0..MAX_READS_PER_PARTITION {
            match self.read_and_acquire(target.topic_partition, share_partition, request, limit)? {
                ReadResult::Acquired(batches) => return Ok(Some(batches)),
                ReadResult::Nothing => break,
                ReadResult::ReadAgain => {}
            }
        }

        Ok(None)
    }

    /// Reads the partition's next acquirable range once, and acquires the available records in it.
    fn read_and_acquire(
        &self,
        tp: TopicIdPartition,
        share_partition: &HostedSharePartition,
        request: &AcquireRequest,
        limit: ReadLimit,
    ) -> Result<ReadResult, ApiError> {
        let Some((from, to)) = self.acquirable_range(share_partition, request)? else {
            return Ok(ReadResult::Nothing);
        };

        let read = match self.read(share_partition, from, limit.bytes_max, limit.min_one_batch) {
            Ok(read) => read,
            Err(error) if error.code == ErrorCode::OffsetOutOfRange => {
                let has_advanced = self.advance_to_log_start(share_partition, from)?;
                return Ok(if has_advanced {
                    ReadResult::ReadAgain
                } else {
                    ReadResult::Nothing
                });
            }
            Err(error) => return Err(error),
        };

        let Some((source, aborted)) = self.load_batch_source(tp, from, read)? else {
            return Ok(ReadResult::Nothing);
        };
        let batches = scan_batches(&source, to, &aborted)?;
        if batches.is_empty() {
            return Ok(ReadResult::Nothing);
        }

        let acquired = self.acquire_batches(share_partition, request, from, &source, &batches)?;
        if !acquired.is_empty() {
            let source = trim_to_acquired(&source, &batches, &acquired);
            return Ok(ReadResult::Acquired(AcquiredBatches { source, acquired }));
        }

        // Another member acquired the records first, or none were available.
        match self.acquirable_range(share_partition, request)? {
            Some(next_range) if next_range != (from, to) => Ok(ReadResult::ReadAgain),
            Some(_) | None => Ok(ReadResult::Nothing),
        }
    }

    /// Acquires the available records in `batches`, which were read starting at offset `from`.
    fn acquire_batches(
        &self,
        share_partition: &HostedSharePartition,
        request: &AcquireRequest,
        from: i64,
        source: &BatchSource,
        batches: &[LocatedBatch],
    ) -> Result<Vec<AcquiredRange>, ApiError> {
        let Some(last) = batches.last() else {
            return Ok(Vec::new());
        };

        let now = self.coordinators.context.clock.monotonic();
        let limits = &self.plan.settings.limits;

        let acquired = if self.plan.settings.preserves_key_order {
            let records = read_record_key_hashes(source, batches)?;
            let last_offset = last.batch.last_offset_in_batch;
            share_partition.with_state(self.coordinators, |share| {
                let acquired =
                    share.acquire_in_key_order(now, limits, request, &records, last_offset);
                (acquired, NO_WAKEUP)
            })?
        } else {
            let log: Vec<LogBatch> = batches.iter().map(|located| located.batch).collect();
            share_partition.with_state(self.coordinators, |share| {
                (share.acquire(now, limits, request, from, &log), NO_WAKEUP)
            })?
        };

        Ok(acquired.unwrap_or_default())
    }

    /// Advances the share partition's start offset to the log start offset after records were deleted. Returns whether
    /// the log start offset is greater than `from`.
    fn advance_to_log_start(
        &self,
        share_partition: &HostedSharePartition,
        from: i64,
    ) -> Result<bool, ApiError> {
        let start = share_partition
            .partition
            .earliest_offset(share_partition.epoch)?
            .offset;
        let has_advanced = start > from;

        // Wake waiting fetches only if the log start offset is past `from`. This function is also called when `from` is
        // beyond the log end, and a wake-up would then make this request spin.
        share_partition.with_state(self.coordinators, |share| {
            (share.advance_to_log_start(start), has_advanced)
        })?;

        Ok(has_advanced)
    }

    /// Returns the batches read locally or fetched from tiered storage, with their aborted transactions. Returns `None`
    /// if there are none, or if they must be fetched first.
    fn load_batch_source(
        &self,
        tp: TopicIdPartition,
        from: i64,
        read: ReadOutcome,
    ) -> Result<Option<(BatchSource, Vec<TxnEntry>)>, ApiError> {
        if !read.is_tiered {
            return match read.slice {
                Some(slice) if slice.len > 0 => Ok(Some((
                    BatchSource::Local(slice),
                    read.aborted.unwrap_or_default(),
                ))),
                _ => Ok(None),
            };
        }

        let remote_read = self
            .remote_reads
            .iter()
            .find(|remote| remote.topic_partition == tp && remote.fetch_offset == from);
        let Some(remote_read) = remote_read else {
            self.required_remote_read.set(Some((tp, from)));
            return Ok(None);
        };

        let remote = remote_read.read.clone()?;
        let len = remote.records.len();
        if len == 0 {
            return Ok(None);
        }

        let source = BatchSource::Remote {
            records: remote.records,
            start: 0,
            len,
        };
        Ok(Some((source, remote.aborted.unwrap_or_default())))
    }
}

/// Returns the outcome for a partition that is not read.
fn outcome_without_records(target: &ShareFetchTarget) -> Result<Option<AcquiredBatches>, ApiError> {
    match &target.share_partition {
        Ok(_) => Ok(None),
        Err(error) => Err(error.clone()),
    }
}

/// Reads batch headers from a source in increasing order. One read covers the headers of many small batches.
struct HeaderReader<'a> {
    source: &'a BatchSource,
    /// The bytes of the source from `window_start` on.
    window: Vec<u8>,
    window_start: usize,
}

impl HeaderReader<'_> {
    /// Returns the header at `position`, or `None` unless a complete batch starts there.
    fn complete_batch_at(&mut self, position: usize) -> Result<Option<BatchHeader>, ApiError> {
        let bytes_left = self.source.len() - position;
        if bytes_left < BATCH_OVERHEAD {
            return Ok(None);
        }

        let window_end = self.window_start + self.window.len();
        if position + BATCH_OVERHEAD > window_end {
            self.window.resize(HEADER_SCAN_BYTES.min(bytes_left), 0);
            let bytes_read = self.source.read_at(position, &mut self.window)?;
            self.window.truncate(bytes_read);
            self.window_start = position;
        }

        let header = BatchHeader::parse(&self.window[position - self.window_start..]).ok();
        Ok(header.filter(|header| header.size <= bytes_left))
    }
}

/// Scans the batch headers in `source`, and returns the complete batches up to the one that contains offset `to`.
fn scan_batches(
    source: &BatchSource,
    to: i64,
    aborted: &[TxnEntry],
) -> Result<Vec<LocatedBatch>, ApiError> {
    let mut headers = HeaderReader {
        source,
        window: Vec::new(),
        window_start: 0,
    };
    let mut batches = Vec::new();
    let mut position = 0;

    while let Some(header) = headers.complete_batch_at(position)? {
        let batch = to_log_batch(&header, aborted);
        batches.push(LocatedBatch {
            batch,
            position,
            size: header.size,
        });
        position += header.size;

        if batch.last_offset_in_batch >= to {
            break;
        }
    }

    Ok(batches)
}

/// Returns a batch's offsets, and whether it holds records of one of the `aborted` transactions.
fn to_log_batch(header: &BatchHeader, aborted: &[TxnEntry]) -> LogBatch {
    let first_offset = header.base_offset.0;
    let is_in_aborted_range = aborted.iter().any(|txn| {
        txn.producer_id == header.producer_id
            && (txn.first_offset.0..=txn.last_offset.0).contains(&first_offset)
    });

    LogBatch {
        first_offset,
        last_offset_in_batch: first_offset + i64::from(header.last_offset_delta),
        is_aborted: is_in_aborted_range && header.is_transactional() && !header.is_control(),
    }
}

/// Returns the records of these batches with their key hashes, excluding aborted transactions.
fn read_record_key_hashes(
    source: &BatchSource,
    batches: &[LocatedBatch],
) -> Result<Vec<KeyedRecord>, ApiError> {
    let mut keyed_records = Vec::new();
    let mut scratch = Vec::new();

    for located in batches.iter().filter(|located| !located.batch.is_aborted) {
        let mut bytes = vec![0; located.size];
        let bytes_read = source.read_at(located.position, &mut bytes)?;

        let (batch, _) = BatchView::parse(&bytes[..bytes_read]).map_err(corrupt_batch_error)?;
        if batch.header.is_control() {
            continue;
        }

        let records = batch
            .records(&mut scratch, BATCH_BYTES_MAX)
            .map_err(corrupt_batch_error)?;
        for record in records {
            let record = record.map_err(corrupt_batch_error)?;
            keyed_records.push(KeyedRecord {
                offset: record.offset.0,
                key: record.key.map(hash_key),
            });
        }
    }

    Ok(keyed_records)
}

fn corrupt_batch_error(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(
        ErrorCode::KafkaStorageError,
        format!("failed to read record keys from a batch: {error}"),
    )
}

fn hash_key(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}

/// Returns the part of the source that contains the acquired records.
fn trim_to_acquired(
    source: &BatchSource,
    batches: &[LocatedBatch],
    acquired: &[AcquiredRange],
) -> BatchSource {
    let has_acquired_records = |located: &&LocatedBatch| {
        acquired.iter().any(|range| {
            range.first_offset <= located.batch.last_offset_in_batch
                && range.last_offset >= located.batch.first_offset
        })
    };

    let Some(first) = batches.iter().find(has_acquired_records) else {
        return source.subrange(0, 0);
    };
    let last = batches.iter().rfind(has_acquired_records).unwrap_or(first);

    let end = last.position + last.size;
    source.subrange(first.position, end - first.position)
}
