//! Handles cold reads, which are reads of log data that is not in the page cache. A pool of threads loads a file range
//! into the page cache before a connection sends it, so that no event loop blocks on the disk (KAFKA-7504).
//!
//! A loaded range stays in the page cache for later readers while `CacheAllowance` permits. Otherwise memory is short,
//! and ranges are evicted again, oldest first. This keeps a consumer of old data from pushing out the recent records
//! that other consumers read. A range is never evicted before it has been sent.
//!
//! Each connection has at most one range in flight, so the queue is bounded by the number of connections.

use crate::WorkerPool;
use network::{PrefetchFuture, SendFile};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use telemetry::MemoryUsage;
use tokio::sync::Notify;

/// Maximum bytes of prefetched data that a node keeps in the page cache while memory is short. The limit leaves room
/// for several consumers, so that a consumer slightly behind another still finds the data cached.
const MAX_PREFETCHED_BYTES: usize = 64 << 20;
/// Maximum number of prefetched ranges tracked, regardless of their size, because each keeps its file open.
const MAX_PREFETCHED_RANGES: usize = 256;
/// Memory is sampled each time this many bytes have been loaded, so a node without cold reads never samples it.
const SAMPLE_INTERVAL_BYTES: u64 = 16 << 20;
/// One part in this many of the memory limit does not count as free. The kernel starts to reclaim before free memory
/// reaches zero.
const FREE_RESERVE_DIVISOR: u64 = 16;
/// Cold reads may displace one part in this many of the available memory before the allowance is renewed.
const DISPLACEMENT_DIVISOR: u64 = 4;

/// Decides whether loaded data may stay in the page cache.
///
/// No single value shows whether memory is short. Available memory includes the page cache, so it does not fall while
/// a replay pushes out recent records. Free memory is near zero on every node that has written more than its RAM, even
/// if most of the cache is unused. Cold reads may therefore use all free memory, and then displace a limited share
/// of the cache, which the kernel takes from the least recently used pages.
#[derive(Default)]
struct CacheAllowance {
    /// The bytes that may still be loaded before memory is sampled again.
    bytes_until_sample: u64,
    /// The free memory at the last sample, less the reserve and the data that has been kept since.
    free_bytes: u64,
    /// The bytes that were kept without free memory since the allowance was last renewed.
    displaced_bytes: u64,
    displaced_bytes_max: u64,
}

impl CacheAllowance {
    /// Returns whether `len` loaded bytes may stay cached, and counts them if so. Unknown memory counts as short.
    fn admit(&mut self, len: u64, sample: impl FnOnce() -> Option<MemoryUsage>) -> bool {
        if self.bytes_until_sample == 0 {
            self.update_limits(sample());
            self.bytes_until_sample = SAMPLE_INTERVAL_BYTES;
        }
        self.bytes_until_sample = self.bytes_until_sample.saturating_sub(len);

        if len <= self.free_bytes {
            self.free_bytes -= len;
            return true;
        }

        let may_displace = self.displaced_bytes + len <= self.displaced_bytes_max;
        if may_displace {
            self.displaced_bytes += len;
        }
        may_displace
    }

    fn update_limits(&mut self, usage: Option<MemoryUsage>) {
        let Some(usage) = usage else {
            self.free_bytes = 0;
            self.displaced_bytes_max = 0;
            return;
        };

        let reserve_bytes = usage.limit_bytes / FREE_RESERVE_DIVISOR;
        self.free_bytes = usage.free_bytes.saturating_sub(reserve_bytes);
        self.displaced_bytes_max = usage.available_bytes / DISPLACEMENT_DIVISOR;
    }
}

struct PrefetchRange {
    file: Arc<dyn SendFile>,
    position: u64,
    len: usize,
    /// Signals that the file range has been read from disk. The waiting connection holds a reference to this `Notify`
    /// until it has sent the range. While that reference exists, the range is not evicted from the page cache.
    read_completed: Arc<Notify>,
}

#[derive(Default)]
struct PrefetchQueue {
    ranges: VecDeque<PrefetchRange>,
    is_closed: bool,
}

/// Prefetched ranges that are to be evicted, oldest first.
#[derive(Default)]
struct PrefetchedRanges {
    ranges: VecDeque<PrefetchRange>,
    bytes: usize,
}

/// Queue of file ranges waiting to be read from disk.
pub struct ColdReadPrefetcher {
    queue: Mutex<PrefetchQueue>,
    /// The reader threads. Their job is [`ColdReadPrefetcher::read_next_range`].
    pub workers: WorkerPool,
    prefetched: Mutex<PrefetchedRanges>,
    allowance: Mutex<CacheAllowance>,
    memory_usage: fn() -> Option<MemoryUsage>,
}

/// A future that completes when a file range has been read into the page cache. The range is not evicted until the
/// future is dropped.
struct RangeReadFuture {
    notified: Pin<Box<dyn Future<Output = ()>>>,
    _pin_guard: Arc<Notify>,
}

impl Future for RangeReadFuture {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.notified.as_mut().poll(cx)
    }
}

impl ColdReadPrefetcher {
    /// Creates an empty queue. The reader threads call `memory_usage` to find out whether memory is short.
    #[must_use]
    pub fn new(memory_usage: fn() -> Option<MemoryUsage>) -> Self {
        Self {
            queue: Mutex::default(),
            workers: WorkerPool::default(),
            prefetched: Mutex::default(),
            allowance: Mutex::default(),
            memory_usage,
        }
    }

    /// Queues a range and returns a future that completes when it has been read. Returns `None` during shutdown, in
    /// which case the connection reads the range itself.
    pub fn prefetch(
        &self,
        file: &Arc<dyn SendFile>,
        position: u64,
        len: usize,
    ) -> Option<PrefetchFuture> {
        let read_completed = Arc::new(Notify::new());
        let range = PrefetchRange {
            file: Arc::clone(file),
            position,
            len,
            read_completed: Arc::clone(&read_completed),
        };

        let mut queue = self.queue.lock();
        if queue.is_closed {
            return None;
        }
        queue.ranges.push_back(range);
        drop(queue);
        self.workers.wake();

        // The range is not evicted while this reference exists. It must outlive the inner future, because
        // the connection sends the range only after the read.
        let pin_guard = Arc::clone(&read_completed);
        Some(Box::pin(RangeReadFuture {
            notified: Box::pin(async move { read_completed.notified().await }),
            _pin_guard: pin_guard,
        }))
    }

    /// Reads one queued range. Returns false if there is none.
    pub fn read_next_range(&self) -> bool {
        let mut queue = self.queue.lock();
        let Some(range) = queue.ranges.pop_front() else {
            return false;
        };
        let has_more = !queue.ranges.is_empty();
        drop(queue);

        if has_more {
            self.workers.wake();
        }
        self.read_range(range);
        true
    }

    /// Loads a range and notifies its connection. If memory is short, evicts older ranges to make up for it.
    fn read_range(&self, range: PrefetchRange) {
        range.file.read_ahead(range.position, range.len);
        range.read_completed.notify_one();

        let may_stay_cached = self
            .allowance
            .lock()
            .admit(range.len as u64, self.memory_usage);
        if may_stay_cached {
            return;
        }

        let mut prefetched = self.prefetched.lock();
        prefetched.bytes += range.len;
        prefetched.ranges.push_back(range);
        let excess_ranges = prefetched
            .ranges
            .len()
            .saturating_sub(MAX_PREFETCHED_RANGES);
        let evicted = prefetched.remove_oldest(MAX_PREFETCHED_BYTES, excess_ranges);
        drop(prefetched);

        for range in &evicted {
            range.evict_from_page_cache();
        }
    }

    /// Lets cold reads displace another share of the page cache. The interval between calls bounds the rate at which
    /// they push out other data.
    pub fn renew_cache_allowance(&self) {
        self.allowance.lock().displaced_bytes = 0;
    }

    /// Evicts from the page cache every range that was loaded while memory was short and is not waiting to be sent.
    /// This also releases the file handles that those ranges hold.
    pub fn evict_unused(&self) {
        let mut prefetched = self.prefetched.lock();
        let range_count = prefetched.ranges.len();
        let evicted = prefetched.remove_oldest(0, range_count);
        drop(prefetched);

        for range in &evicted {
            range.evict_from_page_cache();
        }
    }

    /// Stops the reader threads. Call this when no connection waits for a range anymore.
    pub fn close(&self) {
        self.queue.lock().is_closed = true;
        self.workers.close();
    }
}

impl PrefetchRange {
    fn is_awaiting_send(&self) -> bool {
        Arc::strong_count(&self.read_completed) > 1
    }

    fn evict_from_page_cache(&self) {
        self.file.evict_from_cache(self.position, self.len);
    }
}

impl PrefetchedRanges {
    /// Removes and returns the oldest prefetched ranges. Stops once the remaining ranges total at most `bytes_max`
    /// bytes and at least `min_examined` ranges have been examined. A range that is still waiting to be sent is moved
    /// to the back of the queue instead of being removed.
    fn remove_oldest(&mut self, bytes_max: usize, min_examined: usize) -> Vec<PrefetchRange> {
        let mut removed = Vec::new();

        for examined in 0..self.ranges.len() {
            if self.bytes <= bytes_max && examined >= min_examined {
                break;
            }
            let Some(range) = self.ranges.pop_front() else {
                break;
            };

            if range.is_awaiting_send() {
                self.ranges.push_back(range);
            } else {
                self.bytes -= range.len;
                removed.push(range);
            }
        }

        removed
    }
}

#[cfg(test)]
mod tests {
    use super::{CacheAllowance, ColdReadPrefetcher, MAX_PREFETCHED_BYTES};
    use network::SendFile;
    use parking_lot::Mutex;
    use std::io;
    use std::os::fd::BorrowedFd;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::mpsc::{SyncSender, sync_channel};
    use std::task::{Context, Poll, Waker};
    use std::time::Duration;
    use telemetry::MemoryUsage;

    const MIB: u64 = 1 << 20;

    fn usage_mib(free: u64, available: u64) -> MemoryUsage {
        MemoryUsage {
            limit_bytes: 1_600 * MIB,
            free_bytes: free * MIB,
            available_bytes: available * MIB,
        }
    }

    #[derive(Debug, Default)]
    struct UncachedFile {
        read_end: AtomicU64,
        evicted_positions: Mutex<Vec<u64>>,
    }

    impl SendFile for UncachedFile {
        fn with_fd(
            &self,
            _: &mut dyn FnMut(BorrowedFd<'_>) -> io::Result<usize>,
        ) -> Option<io::Result<usize>> {
            None
        }
        fn is_in_memory(&self, position: u64, len: usize) -> bool {
            position + len as u64 <= self.read_end.load(Ordering::Acquire)
        }
        fn read_ahead(&self, position: u64, len: usize) {
            self.read_end
                .store(position + len as u64, Ordering::Release);
        }
        fn evict_from_cache(&self, position: u64, _: usize) {
            self.evicted_positions.lock().push(position);
        }
        fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<usize> {
            Ok(0)
        }
    }

    #[test]
    fn prefetch_completes_only_after_range_is_in_page_cache() {
        let (reads, file) = (
            ColdReadPrefetcher::new(|| None),
            Arc::new(UncachedFile::default()),
        );
        let sent: Arc<dyn SendFile> = Arc::clone(&file) as Arc<dyn SendFile>;
        let mut waits: Vec<_> = (0..3)
            .map(|at| reads.prefetch(&sent, at * 100, 100).unwrap())
            .collect();
        let mut cx = Context::from_waker(Waker::noop());
        assert!(
            waits
                .iter_mut()
                .all(|wait| wait.as_mut().poll(&mut cx).is_pending())
        );
        assert!(!file.is_in_memory(0, 300));
        while reads.read_next_range() {}
        reads.close();
        assert!(
            waits
                .iter_mut()
                .all(|wait| matches!(wait.as_mut().poll(&mut cx), Poll::Ready(())))
        );
        assert!(file.is_in_memory(0, 300));
        assert!(
            reads.prefetch(&sent, 0, 1).is_none(),
            "prefetch should return None after close"
        );
    }

    /// A file whose reads block. Each read passes a sender to the test, and returns when that sender is dropped.
    #[derive(Debug)]
    struct BlockingFile(SyncSender<SyncSender<()>>);

    impl SendFile for BlockingFile {
        fn with_fd(
            &self,
            _: &mut dyn FnMut(BorrowedFd<'_>) -> io::Result<usize>,
        ) -> Option<io::Result<usize>> {
            None
        }
        fn read_ahead(&self, _: u64, _: usize) {
            let (release, released) = sync_channel(1);
            self.0.send(release).unwrap();
            released.recv().unwrap_err();
        }
        fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<usize> {
            Ok(0)
        }
    }

    #[test]
    fn eight_threads_read_eight_ranges_concurrently() {
        let (reads, (started, in_flight)) =
            (Arc::new(ColdReadPrefetcher::new(|| None)), sync_channel(8));
        let file: Arc<dyn SendFile> = Arc::new(BlockingFile(started));
        (0..8).for_each(|at| drop(reads.prefetch(&file, at, 1)));
        let reader = Arc::clone(&reads);
        reads.workers.start("cold-reads".to_owned(), 8, move || {
            _ = reader.read_next_range()
        });
        let blocked: Vec<_> = (0..8)
            .map(|_| in_flight.recv_timeout(Duration::from_secs(120)).unwrap())
            .collect();
        drop(blocked);
        reads.close();
    }

    /// Loads `mib` ranges of 1 MiB, and returns how many of them were evicted.
    fn replay(reads: &ColdReadPrefetcher, mib: u64) -> usize {
        let file = Arc::new(UncachedFile::default());
        let sent: Arc<dyn SendFile> = Arc::clone(&file) as Arc<dyn SendFile>;
        for at in 0..mib {
            drop(reads.prefetch(&sent, at * MIB, 1 << 20));
            assert!(reads.read_next_range());
        }
        reads.evict_unused();
        file.evicted_positions.lock().len()
    }

    #[test]
    fn replay_stays_cached_while_memory_is_free() {
        assert_eq!(
            replay(
                &ColdReadPrefetcher::new(|| Some(usage_mib(1_400, 1_500))),
                1_200
            ),
            0
        );
    }

    #[test]
    fn replay_displaces_a_quarter_of_a_full_cache_until_the_allowance_is_renewed() {
        let reads = ColdReadPrefetcher::new(|| Some(usage_mib(50, 1_200)));
        assert_eq!(replay(&reads, 1_000), 700);
        assert_eq!(replay(&reads, 100), 100);
        reads.renew_cache_allowance();
        assert_eq!(replay(&reads, 300), 0);
    }

    #[test]
    fn allowance_follows_free_memory_with_one_sample_per_interval() {
        let (mut allowance, mut kept, mut samples) = (CacheAllowance::default(), 0, 0);
        for _ in 0..1_600 {
            let is_kept = allowance.admit(MIB, || {
                samples += 1;
                Some(usage_mib(500_u64.saturating_sub(kept), 1_200))
            });
            kept += u64::from(is_kept);
        }
        assert_eq!(
            (kept, samples),
            (700, 100),
            "400 MiB are free above the reserve, and 300 MiB may be displaced"
        );
    }

    #[test]
    fn oldest_ranges_are_evicted_unless_waiting_to_be_sent() {
        let (reads, file) = (
            ColdReadPrefetcher::new(|| None),
            Arc::new(UncachedFile::default()),
        );
        let sent: Arc<dyn SendFile> = Arc::clone(&file) as Arc<dyn SendFile>;
        let range = MAX_PREFETCHED_BYTES / 4;
        let prefetch = |at: usize| {
            let wait = reads.prefetch(&sent, (at * range) as u64, range).unwrap();
            assert!(reads.read_next_range());
            wait
        };
        let slow = prefetch(0);
        (1..4).for_each(|at| drop(prefetch(at)));
        assert!(
            file.evicted_positions.lock().is_empty(),
            "nothing should be evicted up to the limit"
        );
        (4..6).for_each(|at| drop(prefetch(at)));
        assert_eq!(
            *file.evicted_positions.lock(),
            [1, 2].map(|at| at * range as u64),
            "the oldest ranges should be evicted, except one waiting to be sent"
        );
        drop(slow);
        reads.evict_unused();
        assert_eq!(file.evicted_positions.lock().len(), 6);
        reads.evict_unused();
        assert_eq!(file.evicted_positions.lock().len(), 6, "once");
    }
}
