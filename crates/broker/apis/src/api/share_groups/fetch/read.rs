//! Reads the log for a share group member and acquires the records found.

use super::tiered::RemoteRead;
use super::{ShareFetchPlan, ShareFetchTarget};
use coordinator_runtime::Coordinators;
use coordinator_runtime::share_partitions::HostedSharePartition;
use partition::partition::{ReadOutcome, ReadRequest};
use partition_log::{SegmentSlice, TxnEntry};
use record::{BATCH_OVERHEAD, BatchHeader, BatchView};
use remote_storage::RemoteRecords;
use share_coordinator::partition::{AcquireRequest, AcquiredRange, KeyedRecord, LogBatch};
use share_coordinator::sessions::TopicIdPartition;
use std::cell::Cell;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use types::{ApiError, ErrorCode, LeaderEpoch, Offset};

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

    /// Reads into `buffer`, starting `at` bytes into the source. Returns the number of bytes read.
    pub(super) fn read_at(&self, at: usize, buffer: &mut [u8]) -> Result<usize, ApiError> {
        match self {
            BatchSource::Local(slice) => slice
                .file
                .read_at(buffer, slice.position + at as u64)
                .map_err(|error| {
                    ApiError::new(
                        ErrorCode::KafkaStorageError,
                        format!("failed to read the log segment: {error}"),
                    )
                }),
            BatchSource::Remote { records, start, .. } => Ok(records.read_at(start + at, buffer)),
        }
    }

    /// Returns a subrange of the source.
    fn subrange(&self, at: usize, len: usize) -> BatchSource {
        match self {
            BatchSource::Local(slice) => BatchSource::Local(SegmentSlice {
                file: slice.file.clone(),
                position: slice.position + at as u64,
                len,
                ..*slice
            }),
            BatchSource::Remote { records, start, .. } => BatchSource::Remote {
                records: records.clone(),
                start: start + at,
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

/// The result of one pass over a member's partitions.
pub(super) struct AcquireAttempt {
    /// One outcome per partition, in plan order.
    pub(super) outcomes: Vec<Result<Option<AcquiredBatches>, ApiError>>,
    /// The partition and offset whose records must be fetched from tiered storage before anything is acquired.
    pub(super) required_remote_read: Option<(TopicIdPartition, i64)>,
    pub(super) bytes: usize,
}

impl AcquireAttempt {
    pub(super) fn should_respond(&self, plan: &ShareFetchPlan) -> bool {
        // An error for a deleted topic does not complete the fetch early. Otherwise the member would poll the deleted
        // topic in a tight loop.
        let errors = || {
            self.outcomes
                .iter()
                .filter_map(|outcome| Some(outcome.as_ref().err()?.code))
        };
        let is_lasting = |code| {
            matches!(
                code,
                ErrorCode::UnknownTopicId | ErrorCode::UnknownTopicOrPartition
            )
        };
        let is_urgent = errors().count() == plan.targets.len() || !errors().all(is_lasting);
        is_urgent || plan.acquire_request.records_max <= 0 || self.bytes >= plan.bytes_min.max(1)
    }
}

pub(super) struct RecordAcquirer<'a> {
    coordinators: &'a Arc<Coordinators>,
    plan: &'a ShareFetchPlan,
    /// Records that were fetched from tiered storage for this request.
    remote_reads: &'a [RemoteRead],
    required_remote_read: Cell<Option<(TopicIdPartition, i64)>>,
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
    /// `is_over` means that the request's wait time has expired. Before then, nothing is acquired unless `min_bytes`
    /// are available, because the member would hold the record locks while waiting for more.
    /// If `may_read_remote` is set, stops at a partition whose next records exist only in tiered storage.
    pub(super) fn acquire(&self, is_over: bool, may_read_remote: bool) -> AcquireAttempt {
        let plan = self.plan;
        let mut attempt = AcquireAttempt {
            outcomes: Vec::with_capacity(plan.targets.len()),
            required_remote_read: None,
            bytes: 0,
        };
        if !is_over && plan.bytes_min > 1 && self.acquirable_bytes() < plan.bytes_min {
            let outcomes = plan.targets.iter().map(|target| {
                target
                    .share_partition
                    .as_ref()
                    .map(|_| None)
                    .map_err(Clone::clone)
            });
            attempt.outcomes.extend(outcomes);
            return attempt;
        }
        let mut request = plan.acquire_request.clone();
        for target in &plan.targets {
            let left = plan.bytes_max.saturating_sub(attempt.bytes);
            let outcome = self.acquire_from(target, &request, left, attempt.bytes == 0);
            if let Ok(Some(range)) = &outcome {
                attempt.bytes += range.source.len();
                let records: i64 = range
                    .acquired
                    .iter()
                    .map(|range| range.last_offset - range.first_offset + 1)
                    .sum();
                request.records_max -= records;
                self.coordinators
                    .context
                    .metrics
                    .share_groups
                    .deliveries
                    .add(records.unsigned_abs());
            }
            attempt.outcomes.push(outcome);
            // If this partition needs a remote read and nothing has been acquired yet, stop here. Otherwise later
            // partitions with local records would starve it.
            attempt.required_remote_read = self
                .required_remote_read
                .take()
                .filter(|_| attempt.bytes == 0 && may_read_remote);
            if attempt.required_remote_read.is_some() {
                break;
            }
        }
        attempt
    }

    /// Returns the number of bytes that could be acquired now.
    fn acquirable_bytes(&self) -> usize {
        let plan = self.plan;
        let bytes_of = |target: &ShareFetchTarget| {
            let share_partition = target.share_partition.as_ref().ok()?;
            let (from, _) = self
                .acquirable_range(share_partition, &plan.acquire_request)
                .ok()??;
            let read = self
                .read(share_partition, from, plan.bytes_min, false)
                .ok()?;
            // If the records are in tiered storage, assume that there are enough of them to satisfy `min_bytes`.
            Some(if read.is_tiered {
                plan.bytes_min
            } else {
                read.len()
            })
        };
        plan.targets.iter().filter_map(bytes_of).sum()
    }

    fn acquirable_range(
        &self,
        share_partition: &HostedSharePartition,
        request: &AcquireRequest,
    ) -> Result<Option<(i64, i64)>, ApiError> {
        let limits = &self.plan.settings.limits;
        let range = share_partition.with_state(self.coordinators, |share| {
            let range = match self.plan.settings.preserves_key_order {
                true => share.key_ordered_fetch_range(limits, request.records_max),
                false => share.fetch_range(limits, request.records_max),
            };
            (range, false)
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
            last_fetched_epoch: LeaderEpoch(-1),
            follower: None,
            leader_only: true,
        })
    }

    fn acquire_from(
        &self,
        target: &ShareFetchTarget,
        request: &AcquireRequest,
        left: usize,
        nothing_yet: bool,
    ) -> Result<Option<AcquiredBatches>, ApiError> {
        let share_partition = target.share_partition.as_ref().map_err(Clone::clone)?;
        if request.records_max <= 0 || left == 0 {
            return Ok(None);
        }
        for _ in 0..MAX_READS_PER_PARTITION {
            let Some((from, to)) = self.acquirable_range(share_partition, request)? else {
                return Ok(None);
            };
            let read = match self.read(share_partition, from, left, nothing_yet) {
                Ok(read) => read,
                Err(error) if error.code == ErrorCode::OffsetOutOfRange => {
                    if !self.advance_to_log_start(share_partition, from)? {
                        return Ok(None);
                    }
                    continue;
                }
                Err(error) => return Err(error),
            };
            let Some((source, aborted)) =
                self.load_batch_source(target.topic_partition, from, read)?
            else {
                return Ok(None);
            };
            let found = scan_batches(&source, to, &aborted)?;
            let log: Vec<LogBatch> = found.iter().map(|found| found.batch).collect();
            let Some(last) = log.last() else {
                return Ok(None);
            };
            let (now, limits) = (
                self.coordinators.context.clock.monotonic(),
                &self.plan.settings.limits,
            );
            let acquired = if self.plan.settings.preserves_key_order {
                let keyed = read_record_key_hashes(&source, &found)?;
                share_partition.with_state(self.coordinators, |share| {
                    (
                        share.acquire_in_key_order(
                            now,
                            limits,
                            request,
                            &keyed,
                            last.last_offset_in_batch,
                        ),
                        false,
                    )
                })?
            } else {
                share_partition.with_state(self.coordinators, |share| {
                    (share.acquire(now, limits, request, from, &log), false)
                })?
            };
            let acquired = acquired.unwrap_or_default();
            if !acquired.is_empty() {
                return Ok(Some(AcquiredBatches {
                    source: trim_to_acquired(&source, &found, &acquired),
                    acquired,
                }));
            }
            // Another member acquired the records first, or none were available.
            if self
                .acquirable_range(share_partition, request)?
                .is_none_or(|next| next == (from, to))
            {
                return Ok(None);
            }
        }
        Ok(None)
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
        // Wake waiting fetches only if the log start offset is past `from`. This function is also called when `from` is
        // beyond the log end, and a wake-up would then make this request spin.
        share_partition.with_state(self.coordinators, |share| {
            (share.advance_to_log_start(start), start > from)
        })?;
        Ok(start > from)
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
            let slice = read.slice.filter(|slice| slice.len > 0);
            return Ok(
                slice.map(|slice| (BatchSource::Local(slice), read.aborted.unwrap_or_default()))
            );
        }
        let Some(remote) = self
            .remote_reads
            .iter()
            .find(|remote| (remote.topic_partition, remote.fetch_offset) == (tp, from))
        else {
            self.required_remote_read.set(Some((tp, from)));
            return Ok(None);
        };
        let remote = remote.read.clone()?;
        let len = remote.records.len();
        let source = BatchSource::Remote {
            records: remote.records,
            start: 0,
            len,
        };
        Ok(Some((source, remote.aborted.unwrap_or_default())).filter(|_| len > 0))
    }
}

/// Scans the batch headers in `source`, and returns the complete batches up to the one that contains offset `to`.
fn scan_batches(
    source: &BatchSource,
    to: i64,
    aborted: &[TxnEntry],
) -> Result<Vec<LocatedBatch>, ApiError> {
    let mut found: Vec<LocatedBatch> = Vec::new();
    let mut window = Vec::new();
    let (mut window_at, mut position) = (0, 0);
    while position + BATCH_OVERHEAD <= source.len() {
        if position < window_at || position + BATCH_OVERHEAD > window_at + window.len() {
            window.resize(HEADER_SCAN_BYTES.min(source.len() - position), 0);
            let got = source.read_at(position, &mut window)?;
            window.truncate(got);
            window_at = position;
        }
        let Ok(header) = BatchHeader::parse(&window[position - window_at..]) else {
            break;
        };
        if position + header.size > source.len() {
            break;
        }
        let (first_offset, last_offset_in_batch) = (
            header.base_offset.0,
            header.base_offset.0 + i64::from(header.last_offset_delta),
        );
        let aborted = aborted.iter().any(|aborted| {
            aborted.producer_id == header.producer_id
                && (aborted.first_offset.0..=aborted.last_offset.0).contains(&first_offset)
        });
        let is_aborted = aborted && header.is_transactional() && !header.is_control();
        found.push(LocatedBatch {
            batch: LogBatch {
                first_offset,
                last_offset_in_batch,
                is_aborted,
            },
            position,
            size: header.size,
        });
        position += header.size;
        if last_offset_in_batch >= to {
            break;
        }
    }
    Ok(found)
}

/// Returns the records of these batches with their key hashes, excluding aborted transactions.
fn read_record_key_hashes(
    source: &BatchSource,
    found: &[LocatedBatch],
) -> Result<Vec<KeyedRecord>, ApiError> {
    let damaged = |error: &dyn std::fmt::Display| {
        ApiError::new(
            ErrorCode::KafkaStorageError,
            format!("failed to read record keys from a batch: {error}"),
        )
    };
    let (mut keyed, mut scratch) = (Vec::new(), Vec::new());
    for found in found.iter().filter(|found| !found.batch.is_aborted) {
        let mut bytes = vec![0; found.size];
        let got = source.read_at(found.position, &mut bytes)?;
        let (batch, _) = BatchView::parse(&bytes[..got]).map_err(|error| damaged(&error))?;
        if batch.header.is_control() {
            continue;
        }
        for record in batch
            .records(&mut scratch, BATCH_BYTES_MAX)
            .map_err(|error| damaged(&error))?
        {
            let record = record.map_err(|error| damaged(&error))?;
            let hash = |key: &[u8]| {
                let mut hasher = DefaultHasher::new();
                hasher.write(key);
                hasher.finish()
            };
            keyed.push(KeyedRecord {
                offset: record.offset.0,
                key: record.key.map(hash),
            });
        }
    }
    Ok(keyed)
}

/// Returns the part of the source that contains the acquired records.
fn trim_to_acquired(
    source: &BatchSource,
    found: &[LocatedBatch],
    acquired: &[AcquiredRange],
) -> BatchSource {
    let is_acquired = |found: &&LocatedBatch| {
        let LogBatch {
            first_offset,
            last_offset_in_batch,
            ..
        } = found.batch;
        acquired.iter().any(|range| {
            range.first_offset <= last_offset_in_batch && range.last_offset >= first_offset
        })
    };
    let first_offset = found
        .iter()
        .find(is_acquired)
        .map_or(0, |found| found.position);
    let end = found
        .iter()
        .rev()
        .find(is_acquired)
        .map_or(first_offset, |found| found.position + found.size);
    source.subrange(first_offset, end - first_offset)
}
