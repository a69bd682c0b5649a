//! The outside world that a node is handed instead of reaching for it: the clock, the disk, the network, threads for
//! its start, and a source of seeds.

use network::Peers;
use node_context::PeerConnections;
use partition::{DisabledSafetyChecks, Workers};
use partition_log::{BoundedDisk, Disk, RealDisk};
use remote_storage::ObjectStore;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};
use types::{Clock, Monotonic, Timestamp};

/// The outside of a node.
#[derive(Clone, Debug)]
pub struct Environment {
    /// Where it reads the time.
    pub clock: Arc<dyn Clock>,
    /// Where its files are.
    pub disk: Arc<dyn Disk>,
    /// How its clients reach it.
    pub network: Network,
    /// How it reaches the other nodes of its cluster; over sockets of its own when there is none.
    pub lanes: Option<PeerConnections>,
    /// The outside of its tiered storage; what its file names when there is none.
    pub tiers: Option<TiersOutside>,
    /// Threads that open its logs at start.
    pub workers: Arc<dyn Workers>,
    /// Where its randomness begins.
    pub seed: u64,
    /// Bytes of each half of a log dir's write-ahead file.
    pub write_ahead_bytes: u64,
    /// Measures of safety that it leaves out: none, but in negative controls.
    pub disabled_checks: DisabledSafetyChecks,
    /// Gives memory that is free in this process back to the system. Memory that the calling thread has freed is given
    /// back at once when `all` is true, else only when it was free for a while. Called after work that needs much for a
    /// short time.
    pub release_memory: fn(all: bool),
}

/// The outside of a node's tiered storage.
#[derive(Clone, Debug)]
pub struct TiersOutside {
    /// The store.
    pub objects: Arc<dyn ObjectStore>,
    /// The way of the node's client to its own cluster.
    pub peers: Arc<dyn Peers>,
}

/// Workers that are none: the caller does one piece after another, so that each run is like the last.
#[derive(Clone, Copy, Debug)]
pub struct SequentialExecutor;

impl Workers for SequentialExecutor {
    fn run(&self, count: usize, work: &(dyn Fn(usize) + Sync)) {
        (0..count).for_each(work);
    }
}

/// A thread a piece, for as long as the work takes.
#[derive(Clone, Copy, Debug)]
struct Threads;

impl Workers for Threads {
    fn run(&self, count: usize, work: &(dyn Fn(usize) + Sync)) {
        std::thread::scope(|scope| {
            for at in 1..count {
                let thread = std::thread::Builder::new().name(format!("recovery-{at}"));
                if let Err(error) = thread.spawn_scoped(scope, move || work(at)) {
                    tracing::warn!(%error, "failed to spawn a log recovery thread; continuing with fewer threads");
                    work(at);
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
pub enum Network {
    /// Over sockets of the system.
    Sockets,
    /// Its owner hands it frames; its addresses are those of its configuration.
    Frames,
}

impl Environment {
    /// The real clock, the real disk, and a seed of this moment and process.
    #[must_use]
    pub fn real() -> Self {
        let clock = RealClock::start();
        let now = u64::try_from(clock.wall().0).unwrap_or(0);
        let seed = now ^ (u64::from(std::process::id()) << 32) ^ clock.nanos_of_start;
        Self {
            clock: Arc::new(clock),
            disk: Arc::new(BoundedDisk::new(Arc::new(RealDisk::new()), partition_log::segments_open_max())),
            network: Network::Sockets,
            lanes: None,
            tiers: None,
            workers: Arc::new(Threads),
            seed,
            write_ahead_bytes: partition_log::AREA_BYTES,
            disabled_checks: DisabledSafetyChecks::default(),
            release_memory: |_| {},
        }
    }
}

#[derive(Debug)]
struct RealClock {
    start: Instant,
    nanos_of_start: u64,
}

impl RealClock {
    #[expect(clippy::disallowed_methods, reason = "this is the one place where the node's clock is made")]
    fn start() -> Self {
        let nanos = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| u64::from(since.subsec_nanos()));
        Self { start: Instant::now(), nanos_of_start: nanos }
    }
}

impl Clock for RealClock {
    #[expect(clippy::disallowed_methods, reason = "the node's clock is real here")]
    fn wall(&self) -> Timestamp {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        Timestamp(since.map_or(0, |since| i64::try_from(since.as_millis()).unwrap_or(i64::MAX)))
    }

    fn monotonic(&self) -> Monotonic {
        Monotonic(u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }
}
