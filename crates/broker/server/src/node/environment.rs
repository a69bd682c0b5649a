//! A node's injected dependencies: the clock, the disk, the network, startup threads and a random seed.

use network::PeerTransport;
use node_context::PeerConnections;
use partition::{DisabledSafetyChecks, ParallelRunner};
use partition_log::{Disk, FileLimitedDisk, RealDisk};
use remote_storage::ObjectStore;
use std::fmt::Debug;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};
use types::{Clock, MonotonicTime, Timestamp};

/// The external dependencies of a node.
#[derive(Clone, Debug)]
pub struct NodeEnvironment {
    /// The source of time.
    pub clock: Arc<dyn Clock>,
    /// The file system.
    pub disk: Arc<dyn Disk>,
    /// How clients reach the node.
    pub network: NetworkMode,
    /// The connections to other nodes. If `None`, the node opens its own sockets.
    pub peer_connections: Option<PeerConnections>,
    /// The tiered storage dependencies. If `None`, they come from the node's config.
    pub tiered_storage: Option<TieredStorageDeps>,
    /// The transport with which mirroring reaches both clusters, instead of sockets. A stepped node mirrors only if it
    /// has one.
    pub mirror_transport: Option<Arc<dyn PeerTransport>>,
    /// The short-lived threads that open logs at startup, and that sync many files at once in the background.
    pub startup_runner: Arc<dyn ParallelRunner>,
    /// The number of partition directories that the node creates or renames before it applies newer metadata.
    pub partition_dirs_per_step: NonZeroUsize,
    /// The seed for all of the node's randomness.
    pub seed: u64,
    /// A log directory's write-ahead file has two regions that are written alternately. This is the size of each
    /// region, in bytes.
    pub wal_half_bytes: u64,
    /// The number of partition changes that the controller computes at a time. The simulator lowers it, so that its few
    /// partitions need several batches.
    pub partition_changes_per_batch: usize,
    /// The safety checks to skip. Only tests disable checks, to prove that the tests detect the resulting failures.
    pub disabled_checks: DisabledSafetyChecks,
    /// Returns the process's unused heap memory to the operating system. Called after work that temporarily uses a lot
    /// of memory.
    /// If `all` is true, memory freed by the calling thread is returned immediately. Otherwise memory is returned only
    /// after it has been unused for a while.
    pub release_memory: fn(all: bool),
    /// Samples the free memory, which decides whether data read from disk stays in the page cache. `None` counts as a
    /// shortage.
    pub memory_usage: fn() -> Option<telemetry::MemoryUsage>,
}

/// The external dependencies of tiered storage.
#[derive(Clone, Debug)]
pub struct TieredStorageDeps {
    /// The object store.
    pub object_store: Arc<dyn ObjectStore>,
    /// The transport that the node's client uses to reach its own cluster.
    pub transport: Arc<dyn PeerTransport>,
}

/// Runs all tasks sequentially on the calling thread, for deterministic tests.
#[derive(Clone, Copy, Debug)]
pub struct SequentialExecutor;

impl ParallelRunner for SequentialExecutor {
    fn run(&self, count: usize, work: &(dyn Fn(usize) + Sync)) {
        (0..count).for_each(work);
    }
}

/// Runs each task on its own short-lived thread.
#[derive(Clone, Copy, Debug)]
struct ThreadPerTaskRunner;

impl ParallelRunner for ThreadPerTaskRunner {
    fn run(&self, count: usize, work: &(dyn Fn(usize) + Sync)) {
        std::thread::scope(|scope| {
            for index in 1..count {
                let thread = std::thread::Builder::new().name(format!("disk-worker-{index}"));
                if let Err(error) = thread.spawn_scoped(scope, move || work(index)) {
                    tracing::warn!(%error, "failed to spawn a disk worker thread; continuing with fewer threads");
                    work(index);
                }
            }

            if count > 0 {
                work(0);
            }
        });
    }
}

/// How clients reach a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkMode {
    /// Over operating system sockets.
    Sockets,
    /// The node opens no sockets; the caller passes request frames to it directly. The node uses its configured
    /// addresses unchanged.
    Frames,
}

impl NodeEnvironment {
    /// The production value of `partition_dirs_per_step`: as many new partitions as share their disk syncs.
    pub const PARTITION_DIRS_PER_STEP: NonZeroUsize =
        NonZeroUsize::new(partition::OPEN_BATCH_SIZE).expect("a batch is not empty");

    /// Returns an environment with the real clock and disk, seeded from the current time and process ID.
    #[must_use]
    pub fn real() -> Self {
        Self::real_with_disk(RealDisk::new())
    }

    /// Returns the environment of [`NodeEnvironment::real`], with `disk` as its file system.
    #[must_use]
    pub fn real_with_disk(disk: RealDisk) -> Self {
        let clock = RealClock::start();
        let now = u64::try_from(clock.wall_time().0).unwrap_or(0);
        let seed = now ^ (u64::from(std::process::id()) << 32) ^ clock.start_nanos;

        let disk = FileLimitedDisk::new(Arc::new(disk), partition_log::segments_open_max());
        let disk = disk.with_spare_descriptors("/dev/null".into(), |error| {
            tracing::warn!(%error, "out of file descriptors; closing idle segments and retrying. Raise the limit on open files");
        });

        Self {
            clock: Arc::new(clock),
            disk: Arc::new(disk),
            network: NetworkMode::Sockets,
            peer_connections: None,
            tiered_storage: None,
            mirror_transport: None,
            startup_runner: Arc::new(ThreadPerTaskRunner),
            partition_dirs_per_step: Self::PARTITION_DIRS_PER_STEP,
            seed,
            wal_half_bytes: partition_log::WAL_REGION_BYTES,
            partition_changes_per_batch: controller::PARTITION_CHANGES_PER_BATCH,
            disabled_checks: DisabledSafetyChecks::default(),
            release_memory: |_| {},
            memory_usage: telemetry::memory_usage,
        }
    }
}

#[derive(Debug)]
struct RealClock {
    start: Instant,
    start_nanos: u64,
}

impl RealClock {
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the only place where the node's clock is created"
    )]
    fn start() -> Self {
        let nanos = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |since| u64::from(since.subsec_nanos()));
        Self {
            start: Instant::now(),
            start_nanos: nanos,
        }
    }
}

impl Clock for RealClock {
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the node's real clock implementation"
    )]
    fn wall_time(&self) -> Timestamp {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        Timestamp(since.map_or(0, |since| {
            i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
        }))
    }

    fn monotonic(&self) -> MonotonicTime {
        MonotonicTime(u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }
}
