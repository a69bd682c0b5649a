//! Reads the log for a share group member and acquires the records found.

use super::tiered::Brought;
use super::{Plan, Target};
use coordinator_runtime::Coordinators;
use coordinator_runtime::shares::Held;
use partition::partition::{ReadOutcome, ReadRequest};
use partition_log::{Slice, TxnEntry};
use record::{BATCH_OVERHEAD, BatchHeader, BatchView};
use remote_storage::Records;
use share_coordinator::partition::{Acquired, Keyed, LogBatch, Wish};
use share_coordinator::sessions::Place;
use std::cell::Cell;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use types::{ErrorCode, LeaderEpoch, Offset, Refusal};

/// The read size for scanning batch headers.
const LOOK_BYTES: usize = 4 * 1024;
/// The maximum decompressed size of a batch whose keys are read.
const BATCH_BYTES_MAX: usize = 64 << 20;
/// The maximum number of reads of a partition while everything found belongs to aborted transactions.
const READS_MAX: usize = 16;

/// A range of complete batches.
#[derive(Clone)]
pub(super) enum Source {
    /// Batches in a local segment.
    Here(Slice),
    /// Batches in this range of the records fetched from tiered storage.
    Brought { records: Records, from: usize, len: usize },
}

impl Source {
    pub(super) fn len(&self) -> usize {
        match self {
            Source::Here(slice) => slice.len,
            Source::Brought { len, .. } => *len,
        }
    }

    /// Reads into `buffer`, starting `at` bytes into the source. Returns the number of bytes read.
    pub(super) fn read_at(&self, at: usize, buffer: &mut [u8]) -> Result<usize, Refusal> {
        match self {
            Source::Here(slice) => slice.file.read_at(buffer, slice.position + at as u64).map_err(|error| {
                Refusal::new(ErrorCode::KafkaStorageError, format!("log segment cannot be read: {error}"))
            }),
            Source::Brought { records, from, .. } => Ok(records.read_at(from + at, buffer)),
        }
    }

    /// Returns a subrange of the source.
    fn part(&self, at: usize, len: usize) -> Source {
        match self {
            Source::Here(slice) => {
                Source::Here(Slice { file: slice.file.clone(), position: slice.position + at as u64, len, ..*slice })
            }
            Source::Brought { records, from, .. } => Source::Brought { records: records.clone(), from: from + at, len },
        }
    }
}

/// Acquired records and the batches that contain them.
pub(super) struct AcquiredBatches {
    pub(super) source: Source,
    pub(super) acquired: Vec<Acquired>,
}

/// The result of one pass over a member's partitions.
pub(super) struct Attempt {
    /// One outcome per partition, in plan order.
    pub(super) outcomes: Vec<Result<Option<AcquiredBatches>, Refusal>>,
    /// The partition and offset whose records must be fetched from tiered storage before anything is acquired.
    pub(super) lacks: Option<(Place, i64)>,
    pub(super) bytes: usize,
}

impl Attempt {
    pub(super) fn is_enough(&self, plan: &Plan) -> bool {
        // A deleted topic does not end the wait for the other partitions, or the member would poll it in a tight loop.
        let errors = || self.outcomes.iter().filter_map(|outcome| Some(outcome.as_ref().err()?.code));
        let is_lasting = |code| matches!(code, ErrorCode::UnknownTopicId | ErrorCode::UnknownTopicOrPartition);
        let is_urgent = errors().count() == plan.targets.len() || !errors().all(is_lasting);
        is_urgent || plan.wish.records_max <= 0 || self.bytes >= plan.bytes_min.max(1)
    }
}

pub(super) struct RecordAcquirer<'a> {
    coordinators: &'a Arc<Coordinators>,
    plan: &'a Plan,
    /// Records that were fetched from tiered storage for this request.
    brought: &'a [Brought],
    lacks: Cell<Option<(Place, i64)>>,
}

/// A batch and its position relative to the start of its source.
struct Found {
    batch: LogBatch,
    at: usize,
    size: usize,
}

impl<'a> RecordAcquirer<'a> {
    pub(super) fn new(coordinators: &'a Arc<Coordinators>, plan: &'a Plan, brought: &'a [Brought]) -> Self {
        Self { coordinators, plan, brought, lacks: Cell::new(None) }
    }

    /// Acquires records. Until `is_over`, nothing is acquired while fewer than the requested bytes are available,
    /// because the member would hold the locks while it waits. With `may_bring`, stops at records that exist only in
    /// tiered storage.
    pub(super) fn take(&self, is_over: bool, may_bring: bool) -> Attempt {
        let plan = self.plan;
        let mut attempt = Attempt { outcomes: Vec::with_capacity(plan.targets.len()), lacks: None, bytes: 0 };
        if !is_over && plan.bytes_min > 1 && self.readable() < plan.bytes_min {
            let outcomes = plan.targets.iter().map(|target| target.held.as_ref().map(|_| None).map_err(Clone::clone));
            attempt.outcomes.extend(outcomes);
            return attempt;
        }
        let mut wish = plan.wish.clone();
        for target in &plan.targets {
            let left = plan.bytes_max.saturating_sub(attempt.bytes);
            let outcome = self.take_from(target, &wish, left, attempt.bytes == 0);
            if let Ok(Some(taken)) = &outcome {
                attempt.bytes += taken.source.len();
                let records: i64 = taken.acquired.iter().map(|taken| taken.last - taken.first + 1).sum();
                wish.records_max -= records;
                self.coordinators.context.metrics.shares.deliveries.add(records.unsigned_abs());
            }
            attempt.outcomes.push(outcome);
            // This partition must not lose its turn because other partitions have local records.
            attempt.lacks = self.lacks.take().filter(|_| attempt.bytes == 0 && may_bring);
            if attempt.lacks.is_some() {
                break;
            }
        }
        attempt
    }

    /// Returns the number of bytes that could be acquired now.
    fn readable(&self) -> usize {
        let plan = self.plan;
        let of = |target: &Target| {
            let held = target.held.as_ref().ok()?;
            let (from, _) = self.wanted(held, &plan.wish).ok()??;
            let read = self.read(held, from, plan.bytes_min, false).ok()?;
            // Assume that tiered storage has more than any request's minimum.
            Some(if read.is_tiered { plan.bytes_min } else { read.len() })
        };
        plan.targets.iter().filter_map(of).sum()
    }

    fn wanted(&self, held: &Held, wish: &Wish) -> Result<Option<(i64, i64)>, Refusal> {
        let limits = &self.plan.settings.limits;
        let wanted = held.with(self.coordinators, |share| {
            let wanted = match self.plan.settings.keeps_order {
                true => share.wanted_in_order(limits, wish.records_max),
                false => share.wanted(limits, wish.records_max),
            };
            (wanted, false)
        })?;
        Ok(wanted.flatten())
    }

    fn read(&self, held: &Held, from: i64, bytes_max: usize, at_least_one: bool) -> Result<ReadOutcome, Refusal> {
        held.partition.read(&ReadRequest {
            offset: Offset(from),
            bytes_max,
            at_least_one,
            isolation: self.plan.settings.isolation,
            current_leader_epoch: held.epoch,
            last_fetched_epoch: LeaderEpoch(-1),
            follower: None,
            from_leader: true,
        })
    }

    fn take_from(
        &self,
        target: &Target,
        wish: &Wish,
        left: usize,
        nothing_yet: bool,
    ) -> Result<Option<AcquiredBatches>, Refusal> {
        let held = target.held.as_ref().map_err(Clone::clone)?;
        if wish.records_max <= 0 || left == 0 {
            return Ok(None);
        }
        for _ in 0..READS_MAX {
            let Some((from, to)) = self.wanted(held, wish)? else { return Ok(None) };
            let read = match self.read(held, from, left, nothing_yet) {
                Ok(read) => read,
                Err(refusal) if refusal.code == ErrorCode::OffsetOutOfRange => {
                    if !self.follow_log_start(held, from)? {
                        return Ok(None);
                    }
                    continue;
                }
                Err(refusal) => return Err(refusal),
            };
            let Some((source, aborted)) = self.source(target.place, from, read)? else { return Ok(None) };
            let found = look(&source, to, &aborted)?;
            let log: Vec<LogBatch> = found.iter().map(|found| found.batch).collect();
            let Some(last) = log.last() else { return Ok(None) };
            let (now, limits) = (self.coordinators.context.clock.monotonic(), &self.plan.settings.limits);
            let acquired = if self.plan.settings.keeps_order {
                let keyed = keyed(&source, &found)?;
                held.with(self.coordinators, |share| {
                    (share.acquire_in_order(now, limits, wish, &keyed, last.last), false)
                })?
            } else {
                held.with(self.coordinators, |share| (share.acquire(now, limits, wish, from, &log), false))?
            };
            let acquired = acquired.unwrap_or_default();
            if !acquired.is_empty() {
                return Ok(Some(AcquiredBatches { source: around(&source, &found, &acquired), acquired }));
            }
            // Another member acquired the records first, or none were available.
            if self.wanted(held, wish)?.is_none_or(|next| next == (from, to)) {
                return Ok(None);
            }
        }
        Ok(None)
    }

    /// Advances the share partition to the log start offset after records were deleted. Returns whether that is past
    /// `from`.
    fn follow_log_start(&self, held: &Held, from: i64) -> Result<bool, Refusal> {
        let start = held.partition.earliest(held.epoch)?.offset;
        // `from` can also be past the log's end. Waking the waiters then would make this request spin.
        held.with(self.coordinators, |share| (share.begin_at(start), start > from))?;
        Ok(start > from)
    }

    /// Returns the batches read locally or fetched from tiered storage, with their aborted transactions. Returns `None`
    /// if there are none, or if they must be fetched first.
    fn source(&self, place: Place, from: i64, read: ReadOutcome) -> Result<Option<(Source, Vec<TxnEntry>)>, Refusal> {
        if !read.is_tiered {
            let slice = read.slice.filter(|slice| slice.len > 0);
            return Ok(slice.map(|slice| (Source::Here(slice), read.aborted.unwrap_or_default())));
        }
        let Some(brought) = self.brought.iter().find(|brought| (brought.place, brought.from) == (place, from)) else {
            self.lacks.set(Some((place, from)));
            return Ok(None);
        };
        let brought = brought.read.clone()?;
        let len = brought.records.len();
        let source = Source::Brought { records: brought.records, from: 0, len };
        Ok(Some((source, brought.aborted.unwrap_or_default())).filter(|_| len > 0))
    }
}

/// Returns the complete batches up to the one that contains `to`.
fn look(source: &Source, to: i64, aborted: &[TxnEntry]) -> Result<Vec<Found>, Refusal> {
    let mut found: Vec<Found> = Vec::new();
    let mut window = Vec::new();
    let (mut window_at, mut at) = (0, 0);
    while at + BATCH_OVERHEAD <= source.len() {
        if at < window_at || at + BATCH_OVERHEAD > window_at + window.len() {
            window.resize(LOOK_BYTES.min(source.len() - at), 0);
            let got = source.read_at(at, &mut window)?;
            window.truncate(got);
            window_at = at;
        }
        let Ok(header) = BatchHeader::parse(&window[at - window_at..]) else { break };
        if at + header.size > source.len() {
            break;
        }
        let (first, last) = (header.base_offset.0, header.base_offset.0 + i64::from(header.last_offset_delta));
        let aborted = aborted.iter().any(|aborted| {
            aborted.producer_id == header.producer_id
                && (aborted.first_offset.0..=aborted.last_offset.0).contains(&first)
        });
        let is_aborted = aborted && header.is_transactional() && !header.is_control();
        found.push(Found { batch: LogBatch { first, last, is_aborted }, at, size: header.size });
        at += header.size;
        if last >= to {
            break;
        }
    }
    Ok(found)
}

/// Returns the records of these batches with their key hashes, excluding aborted transactions.
fn keyed(source: &Source, found: &[Found]) -> Result<Vec<Keyed>, Refusal> {
    let damaged = |error: &dyn std::fmt::Display| {
        Refusal::new(ErrorCode::KafkaStorageError, format!("failed to read record keys from a batch: {error}"))
    };
    let (mut keyed, mut scratch) = (Vec::new(), Vec::new());
    for found in found.iter().filter(|found| !found.batch.is_aborted) {
        let mut bytes = vec![0; found.size];
        let got = source.read_at(found.at, &mut bytes)?;
        let (batch, _) = BatchView::parse(&bytes[..got]).map_err(|error| damaged(&error))?;
        if batch.header.is_control() {
            continue;
        }
        for record in batch.records(&mut scratch, BATCH_BYTES_MAX).map_err(|error| damaged(&error))? {
            let record = record.map_err(|error| damaged(&error))?;
            let hash = |key: &[u8]| {
                let mut hasher = DefaultHasher::new();
                hasher.write(key);
                hasher.finish()
            };
            keyed.push(Keyed { offset: record.offset.0, key: record.key.map(hash) });
        }
    }
    Ok(keyed)
}

/// Returns the part of the source that contains the acquired records.
fn around(source: &Source, found: &[Found], acquired: &[Acquired]) -> Source {
    let is_taken = |found: &&Found| {
        let LogBatch { first, last, .. } = found.batch;
        acquired.iter().any(|taken| taken.first <= last && taken.last >= first)
    };
    let first = found.iter().find(is_taken).map_or(0, |found| found.at);
    let end = found.iter().rev().find(is_taken).map_or(first, |found| found.at + found.size);
    source.part(first, end - first)
}
