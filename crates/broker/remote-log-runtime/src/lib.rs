//! Tiered storage on a node (KIP-405): uploads closed segments of the partitions that it leads to an object store, and
//! reads them back for consumers.
//!
//! The state is built by replaying `__remote_log_metadata`, which each node reads for the partitions that it hosts.
//! `tiers` decides what is uploaded and deleted, and the leader acts on a decision only after reading its record back.
//! Uploads and reads each have their own thread, so neither waits for the other and no event loop waits for the store.

mod deletions;
mod error;
mod metadata_topic;
mod reads;
mod state;
mod undelete;
mod work;

use config::NodeConfig;
use parking_lot::Mutex;
use partition::ReplicaManager;
use partition::partition::Partition;
use quota::Bucket;
use remote_log::{Event, Place, RemoteLog, RemoteSegment};
use remote_storage::{ObjectStore, Reader, Store, StoreSettings};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use types::{ConfigError, Monotonic, Offset, Uuid};

pub use reads::{TieredRecords, Wanted, begin, pause_after_failure, to_send, wait_max};
pub use state::DerivedLogState;
pub use work::{LocalClusterAccess, run};

/// A partition, identified by topic ID and index.
type Key = (Uuid, i32);

/// Tiered storage of a node.
pub struct RemoteLogManager {
    store: Arc<Store>,
    reader: Arc<Reader>,
    known: Mutex<RemoteMetadataCache>,
    /// The offset up to which each metadata partition has been read.
    read_to: watch::Sender<BTreeMap<i32, Offset>>,
    /// The runtime that serves remote reads, once it is running.
    reads: OnceLock<Handle>,
    /// `remote.log.reader.max.pending.tasks`.
    reads_max: Arc<Semaphore>,
    /// Limits the threads that send remote records concurrently to one per core.
    senders_max: Arc<Semaphore>,
    /// The bytes that `remote.log.manager.fetch.max.bytes.per.second` still allows.
    read_budget: Mutex<Bucket>,
}

/// The remote log metadata read so far.
#[derive(Default)]
struct RemoteMetadataCache {
    logs: BTreeMap<Key, (Arc<Place>, RemoteLog)>,
    /// The [`RemoteLog::deleted_end`] of each partition. It outlives the entry in `logs`.
    deleted_ends: BTreeMap<Key, Offset>,
    /// The topic definitions from the metadata records.
    blueprints: BTreeMap<Key, Box<str>>,
    /// The metadata partitions that have been read up to their initial end offset.
    complete: BTreeSet<i32>,
    /// The partition count of the metadata topic; 0 until it is known.
    partitions: i32,
}

impl RemoteMetadataCache {
    /// Returns whether all of a partition's metadata written before this node started reading has been loaded.
    fn is_complete(&self, key: Key) -> bool {
        self.partitions > 0 && self.complete.contains(&remote_log::metadata_partition(key.0, key.1, self.partitions))
    }
}

impl RemoteLogManager {
    /// Opens the object store configured in the node's properties file, unless `objects` provides one. Returns `None`
    /// if tiered storage is disabled.
    ///
    /// # Errors
    /// Returns an error that describes the invalid config.
    pub fn open(
        config: &NodeConfig,
        objects: Option<Arc<dyn ObjectStore>>,
    ) -> Result<Option<Arc<RemoteLogManager>>, ConfigError> {
        let Some(tiering) = config.tiering.as_ref().filter(|_| config.roles.broker) else { return Ok(None) };
        let settings = StoreSettings::read(&|name| tiering.store.get(name).cloned());
        let store = settings.and_then(|settings| match objects {
            Some(objects) => Store::over(objects, settings),
            None => Store::open(settings),
        });
        let store = store.map_err(|why| format!("failed to initialize tiered storage: {why}"))?;
        let store = Arc::new(store);
        let reads_max = usize::try_from(config.number("remote.log.reader.max.pending.tasks")).unwrap_or(1);
        Ok(Some(Arc::new(RemoteLogManager {
            reader: Reader::new(Arc::clone(&store)),
            store,
            known: Mutex::default(),
            read_to: watch::Sender::default(),
            reads: OnceLock::new(),
            reads_max: Arc::new(Semaphore::new(reads_max)),
            senders_max: Arc::new(Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from))),
            read_budget: Mutex::new(Bucket::full(Monotonic(0), Duration::ZERO, 0.0)),
        })))
    }

    /// Serves remote reads on the calling thread's runtime.
    pub fn serve_reads(&self) {
        self.reads.get_or_init(Handle::current);
    }

    /// Returns the total size of a partition's remote segments in bytes.
    pub fn size_bytes(&self, key: Key) -> u64 {
        let known = self.known.lock();
        let log = known.logs.get(&key).map(|(_, log)| log);
        log.map_or(0, |log| log.segments().map(|segment| u64::from(segment.bytes)).sum())
    }

    fn fold(&self, place: Place, event: Event) {
        let mut known = self.known.lock();
        let key = (place.topic_id, place.partition);
        let (_, log) = known.logs.entry(key).or_insert_with(|| (Arc::new(place), RemoteLog::default()));
        log.apply(event);
        let (is_empty, deleted_end) = (log.is_empty(), log.deleted_end());
        if deleted_end > known.deleted_ends.get(&key).copied().unwrap_or_default() {
            known.deleted_ends.insert(key, deleted_end);
        }
        if is_empty {
            known.logs.remove(&key);
            known.blueprints.remove(&key);
        }
    }

    /// Returns all remote segments known to this node, with their partitions.
    pub fn copies_known(&self) -> Vec<(Place, RemoteSegment)> {
        let known = self.known.lock();
        let all =
            known.logs.values().flat_map(|(place, log)| log.segments().map(|one| ((**place).clone(), one.clone())));
        all.collect()
    }

    /// Passes a partition its remote segments, if they are known.
    fn tell(&self, key: Key, partition: &Partition) {
        let known = self.known.lock();
        if partition.is_tiered() && known.is_complete(key) {
            let none = RemoteLog::default();
            let deleted_end = known.deleted_ends.get(&key).copied().unwrap_or_default();
            partition.on_tiers(known.logs.get(&key).map_or(&none, |(_, log)| log), deleted_end);
        }
    }

    /// Updates all partitions on this node that map to `metadata_partition`.
    fn tell_all(&self, manager: &ReplicaManager, metadata_partition: i32) {
        let count = self.known.lock().partitions;
        for (key, partition) in manager.partitions.with_keys() {
            if remote_log::metadata_partition(key.0, key.1, count) == metadata_partition {
                self.tell(key, &partition);
            }
        }
    }
}
