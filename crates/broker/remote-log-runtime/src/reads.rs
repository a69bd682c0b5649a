//! Reads from tiered storage for consumers: batches for Fetch, and timestamp lookups for ListOffsets.

use super::{Key, RemoteLogManager};
use network::{FileRange, OffloadedSend, SendFile, TimerPool};
use node_context::broker_config;
use partition::ReplicaManager;
use partition::partition::{FoundOffset, Isolation, Partition};
use partition_log::TxnEntry;
use remote_storage::{Copied, Fault, Records};
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use types::{ErrorCode, Monotonic, Offset, Refusal, Timestamp};

/// How long a read waits for the remote log metadata to load.
const KNOWN_MAX: Duration = Duration::from_secs(10);
/// The maximum delay of an error response.
const PAUSE_MAX: Duration = Duration::from_secs(1);
const READ_LIMIT: &str = "remote.log.manager.fetch.max.bytes.per.second";
/// The burst allowance of the read rate limit after an idle period, as time at the full rate.
const BURST: Duration = Duration::from_millis(50);

/// A consumer's request for records that exist only in tiered storage.
pub struct Wanted {
    /// The partition to read.
    pub partition: Arc<Partition>,
    /// The first offset to read.
    pub offset: Offset,
    /// The maximum number of bytes to return.
    pub bytes_max: usize,
    /// Whether the first batch is returned in full even if it exceeds the limit (KIP-74).
    pub at_least_one: bool,
    /// The offset that bounds the read: log end, high watermark or last stable offset.
    pub isolation: Isolation,
}

/// Batches read from tiered storage. Clones share the bytes.
#[derive(Clone, Default)]
pub struct TieredRecords {
    /// The batches.
    pub records: Records,
    /// The aborted transactions, for `read_committed` consumers.
    pub aborted: Option<Vec<TxnEntry>>,
}

/// Remote records as part of a response. The connection sends them directly from the cache, because copying them for
/// each client would take as long as fetching them.
#[derive(Debug)]
struct CachedRemoteRecords(Records);

impl SendFile for CachedRemoteRecords {
    fn with_fd(&self, _: &mut dyn FnMut(BorrowedFd<'_>) -> io::Result<usize>) -> Option<io::Result<usize>> {
        None
    }

    fn held(&self, position: u64) -> Option<&[u8]> {
        Some(self.0.piece(usize::try_from(position).unwrap_or(usize::MAX)))
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(self.0.read_at(usize::try_from(position).unwrap_or(usize::MAX), buffer))
    }
}

/// Returns a range of `records` for sending.
pub fn to_send(records: Records, from: usize, len: usize) -> FileRange {
    FileRange { file: Arc::new(CachedRemoteRecords(records)), position: from as u64, len }
}

type RemoteReadHandle<T> = JoinHandle<Result<T, Refusal>>;

fn refusal(fault: &Fault) -> Refusal {
    Refusal::new(ErrorCode::KafkaStorageError, format!("tiered storage cannot be read: {fault}"))
}

/// Starts a remote read. The read continues even if nothing waits for it anymore, and its result then stays in the
/// cache.
///
/// Reads are limited by `remote.log.manager.fetch.max.bytes.per.second` (KIP-956). A read that would be throttled for
/// most of [`wait_max`] returns no records, so that the quota is not spent on responses that arrive too late.
pub fn begin(
    manager: &ReplicaManager,
    tiers: Option<&Arc<RemoteLogManager>>,
    wanted: Wanted,
) -> Result<RemoteReadHandle<TieredRecords>, Refusal> {
    let off = || {
        Refusal::new(ErrorCode::KafkaStorageError, "the records are in tiered storage, which is disabled on this node")
    };
    let tiers = Arc::clone(tiers.ok_or_else(off)?);
    let key = manager.context.key_of(&wanted.partition.tp)?;
    let limit = broker_config(&manager.context.config, &manager.context.quorum.borrowed_image(), READ_LIMIT);
    let limit = limit.and_then(|limit| limit.parse().ok()).unwrap_or(i64::MAX) as f64;
    let (turn, wait_max) =
        (tiers.read_budget.lock().debt(manager.context.clock.monotonic(), BURST, limit), wait_max(manager));
    Arc::clone(&tiers).spawn(async move {
        if !turn.is_zero() {
            tokio::time::sleep(turn.min(wait_max)).await;
        }
        if turn > wait_max / 2 {
            return Ok(TieredRecords::default());
        }
        let read = tiers.read(key, wanted).await?;
        tiers.read_budget.lock().take(read.records.len() as f64);
        Ok(read)
    })
}

/// Returns how long a fetch waits for remote records (`remote.fetch.max.wait.ms`). After a timeout, the next fetch
/// finds them in the cache.
pub fn wait_max(manager: &ReplicaManager) -> Duration {
    let wait =
        broker_config(&manager.context.config, &manager.context.quorum.borrowed_image(), "remote.fetch.max.wait.ms");
    Duration::from_millis(wait.and_then(|wait| wait.parse().ok()).unwrap_or(500))
}

/// Delays the response to a failed read, at most until `deadline`, because clients retry immediately.
pub async fn pause_after_failure(manager: &ReplicaManager, timers: &TimerPool, deadline: Monotonic) {
    let left = deadline.since(manager.context.clock.monotonic()).min(PAUSE_MAX);
    let _is_over: Option<()> = timers.within(left, std::future::pending()).await;
}

impl RemoteLogManager {
    /// Starts a search for the first record at or after `time`. Its result is `None` if tiered storage has no such
    /// record.
    pub fn begin_search(
        self: &Arc<Self>,
        key: Key,
        partition: Arc<Partition>,
        time: Timestamp,
    ) -> Result<RemoteReadHandle<Option<FoundOffset>>, Refusal> {
        let tiers = Arc::clone(self);
        self.spawn(async move { tiers.find_time(key, &partition, time).await })
    }

    pub(super) fn spawn<T: Send + 'static>(
        &self,
        reading: impl Future<Output = Result<T, Refusal>> + Send + 'static,
    ) -> Result<RemoteReadHandle<T>, Refusal> {
        let runtime = self.reads.get().ok_or_else(|| busy("tiered storage is not ready for reads yet"))?;
        let permit = Arc::clone(&self.reads_max).try_acquire_owned();
        let permit =
            permit.map_err(|_| busy("remote.log.reader.max.pending.tasks reads of tiered storage wait already"))?;
        Ok(runtime.spawn(async move {
            let read = reading.await;
            drop(permit);
            read
        }))
    }

    /// Sends records on one of the remote read threads. These have lower priority than the event loops, so copying
    /// megabytes into a socket does not delay consumers at the log end. Returns `None` if all cores are already
    /// sending.
    pub fn send_aside(&self, send: OffloadedSend) -> Option<JoinHandle<usize>> {
        let permit = Arc::clone(&self.senders_max).try_acquire_owned().ok()?;
        Some(self.reads.get()?.spawn_blocking(move || {
            let sent = send();
            drop(permit);
            sent
        }))
    }

    /// Waits until a partition's remote segments are known.
    pub(super) async fn wait_for(&self, key: Key) -> Result<(), Refusal> {
        let mut read_to = self.read_to.subscribe();
        // This channel is also notified whenever a metadata partition has been read to its end.
        let known = async { while !self.known.lock().is_complete(key) && read_to.changed().await.is_ok() {} };
        let waited = tokio::time::timeout(KNOWN_MAX, known).await;
        waited.map_err(|_| busy("it is not known yet what tiered storage has of this partition"))
    }

    /// Returns the remote segment that contains `offset`, and the later ones, which may hold transaction markers.
    fn copies(&self, key: Key, partition: &Partition, offset: Offset) -> Vec<Copied> {
        let (lineage, _) = partition.lineage();
        let known = self.known.lock();
        let Some((place, log)) = known.logs.get(&key) else { return Vec::new() };
        let cover = log.cover(offset, &lineage).into_iter();
        cover.map(|segment| Copied { place: Arc::clone(place), segment: Arc::new(segment.clone()) }).collect()
    }

    async fn read(&self, key: Key, wanted: Wanted) -> Result<TieredRecords, Refusal> {
        let Wanted { partition, offset, bytes_max, at_least_one, isolation } = wanted;
        self.wait_for(key).await?;
        let copies = self.copies(key, &partition, offset);
        let first = copies.first().ok_or_else(|| no_metadata(offset))?;
        let records = self.reader.read(first, offset, bytes_max, at_least_one).await;
        let records = records.map_err(|fault| refusal(&fault))?;
        let aborted = match isolation {
            Isolation::ReadCommitted => Some(self.aborted(&partition, &copies, offset).await?),
            Isolation::ReadUncommitted | Isolation::LogEnd => None,
        };
        Ok(TieredRecords { records, aborted })
    }

    /// Returns the aborted transactions that overlap the first segment from `offset` on. Each is indexed where its
    /// marker is, which may be in a later remote segment or only in the local log.
    async fn aborted(
        &self,
        partition: &Partition,
        copies: &[Copied],
        offset: Offset,
    ) -> Result<Vec<TxnEntry>, Refusal> {
        let upper = copies[0].segment.end();
        let mut found = Vec::new();
        for copied in copies {
            if self.reader.aborted(copied, offset, upper, &mut found).await.map_err(|fault| refusal(&fault))? {
                return Ok(found);
            }
        }
        let here = partition.local_aborted(offset, upper);
        let here = here.map_err(|error| Refusal::new(ErrorCode::KafkaStorageError, error.to_string()))?;
        // A segment may be both local and remote.
        found.extend(here);
        found.sort_unstable_by_key(|entry| (entry.last_offset, entry.producer_id));
        found.dedup();
        Ok(found)
    }

    async fn find_time(
        self: Arc<Self>,
        key: Key,
        partition: &Partition,
        time: Timestamp,
    ) -> Result<Option<FoundOffset>, Refusal> {
        self.wait_for(key).await?;
        let start = partition.log_start_offset();
        let (_, local_start) = partition.lineage();
        let record_bytes_max = partition.decompressed_bytes_max();
        let copies = self.copies(key, partition, start);
        let covered_to = copies.last().map_or(start, |last| last.segment.end());
        for copied in copies {
            if copied.segment.first >= local_start {
                break;
            }
            if copied.segment.max_timestamp < time {
                continue;
            }
            let found = self.reader.find_time(&copied, time, start, record_bytes_max).await;
            if let Some(found) = found.map_err(|fault| refusal(&fault))? {
                let (timestamp, offset, epoch) = (found.timestamp, found.offset.0, Some(found.epoch));
                return Ok(Some(FoundOffset { timestamp, offset, epoch }));
            }
        }
        if covered_to < local_start { Err(no_metadata(covered_to)) } else { Ok(None) }
    }
}

fn no_metadata(offset: Offset) -> Refusal {
    let why = format!("the remote log metadata lists no segment for offset {offset}; see the broker's log");
    Refusal::new(ErrorCode::KafkaStorageError, why)
}

fn busy(why: &'static str) -> Refusal {
    Refusal::new(ErrorCode::KafkaStorageError, why)
}
