//! Tiered storage (KIP-405). A node uploads the closed segments of the partitions that it leads to an object store, and
//! reads them back for consumers.
//! Each node builds its state by replaying `__remote_log_metadata` for the partitions that it hosts. The `remote_log`
//! crate decides what to upload and delete. The leader first writes each decision to the metadata topic, and acts on it
//! only after reading that record back.
//! Uploads and reads run on separate threads, so they do not wait for each other and no event loop waits for the store.

mod backoffs;
mod backup_requests;
mod backups;
mod deletions;
mod error;
mod forgotten_topics;
mod leader_tasks;
mod metadata_entries;
mod metadata_topic;
mod orphan_schedule;
mod pending_uploads;
mod reads;
mod resume;
mod state;
mod status;
mod store_check;
mod undelete;

use backups::BackupStatus;
use config::{NodeConfig, keys};
use network::Watched;
use parking_lot::Mutex;
use partition::ReplicaManager;
use partition::partition::Partition;
use quota::TokenBucket;
use remote_log::{RemoteLog, RemoteLogMetadataEvent, RemoteSegment, RemoteTopicPartition};
use remote_storage::{ObjectStore, RemoteSegmentReader, RemoteSegmentStore, StoreSettings};
use status::ReadFailure;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use store_check::StoreProblems;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore};
use types::{ConfigError, MonotonicTime, Offset, PartitionId, TopicIdPartition, Uuid};

pub use backups::start_backups;
pub use leader_tasks::{LocalClusterAccess, run};
pub use reads::{
    RemoteReadRequest, TieredRecords, delay_error_response, start_read, to_file_range, wait_max,
};
pub use remote_storage::RemoteSegmentRef;
pub use state::RemoteLogAuxState;

/// Followers may use one in this many of the permits for remote reads.
const READS_PER_STATE_DOWNLOAD: usize = 10;

/// Describes the state of [`RemoteLogManager::is_metadata_outdated`] to an operator.
pub const OUTDATED_METADATA: &str = "this node has outdated remote log metadata; restart it, after reading \
    any data that you still need from the segments that only it knows";

/// Tiered storage of a node.
pub struct RemoteLogManager {
    store: Arc<RemoteSegmentStore>,
    reader: Arc<RemoteSegmentReader>,
    metadata_cache: Mutex<RemoteMetadataCache>,
    /// The offset up to which each metadata partition has been read.
    consumed_offsets: Watched<BTreeMap<i32, Offset>>,
    /// The runtime that serves remote reads, once it is running.
    read_runtime: OnceLock<Handle>,
    /// `remote.log.reader.max.pending.tasks`.
    read_permits: Arc<Semaphore>,
    /// Limits the downloads of followers, so that they leave most of `read_permits` to consumers.
    state_download_permits: Arc<Semaphore>,
    /// Limits the number of threads that concurrently send remote records to clients. There is one permit per CPU core.
    send_permits: Arc<Semaphore>,
    /// The token bucket that enforces `remote.log.manager.fetch.max.bytes.per.second`.
    read_quota: Mutex<TokenBucket>,
    /// Whether this node's store check has shown that it can read from the store. Local retention requires it.
    is_store_readable: AtomicBool,
    /// See [`RemoteLogManager::is_metadata_outdated`].
    is_metadata_outdated: AtomicBool,
    store_problems: Mutex<StoreProblems>,
    read_failures: Mutex<BTreeMap<TopicIdPartition, ReadFailure>>,
    /// Requests a store check ahead of its schedule.
    check_requested: Notify,
    /// Requests a scan for segments to upload ahead of its schedule.
    upload_requested: Notify,
    backup_status: Mutex<BackupStatus>,
    /// Makes the backup coordinator check `backup_status` ahead of its schedule.
    backup_requested: Notify,
}

/// The remote log metadata read so far.
#[derive(Default)]
struct RemoteMetadataCache {
    logs: BTreeMap<TopicIdPartition, (Arc<RemoteTopicPartition>, RemoteLog)>,
    /// The offset up to which each partition's remote segments have been deleted ([`RemoteLog::deleted_end`]). It is
    /// kept even after the partition's entry in `logs` has been removed.
    deleted_end_offsets: BTreeMap<TopicIdPartition, Offset>,
    /// The topic definitions (partition count, replication factor and configs) read from the metadata records, as JSON.
    /// They are used to restore deleted topics.
    topic_definitions: BTreeMap<TopicIdPartition, Box<str>>,
    /// The followers that have yet to replicate a remote segment, each with the end offset of that segment.
    lagging_followers: BTreeMap<TopicIdPartition, Offset>,
    /// The metadata partitions that are fully loaded, meaning that they have been read up to the end offset they had
    /// when reading started.
    complete: BTreeSet<i32>,
    /// The partition count of the metadata topic; 0 until it is known.
    partitions: i32,
}

impl RemoteMetadataCache {
    /// Returns whether the partition's remote log metadata is fully loaded, that is, up to the end offset at the time
    /// this node started reading it.
    fn is_complete(&self, key: TopicIdPartition) -> bool {
        self.partitions > 0 && self.complete.contains(&self.metadata_partition(key))
    }

    /// Returns the partition of the metadata topic that has the events of `key`.
    fn metadata_partition(&self, key: TopicIdPartition) -> i32 {
        metadata_partition_of(key, self.partitions)
    }

    /// Returns a partition's remote log, or `None` if it has no remote segments.
    fn log(&self, key: TopicIdPartition) -> Option<&RemoteLog> {
        self.logs.get(&key).map(|(_, log)| log)
    }

    /// Returns a partition with its topic name, or `None` if it has no remote segments.
    fn topic_partition(&self, key: TopicIdPartition) -> Option<Arc<RemoteTopicPartition>> {
        self.logs.get(&key).map(|(tp, _)| Arc::clone(tp))
    }

    fn segment(&self, key: TopicIdPartition, id: Uuid) -> Option<&RemoteSegment> {
        self.log(key)?.get(id)
    }

    fn deleted_end(&self, key: TopicIdPartition) -> Offset {
        self.deleted_end_offsets
            .get(&key)
            .copied()
            .unwrap_or_default()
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
        let Some(tiering) = &config.tiered_storage else {
            return Ok(None);
        };
        if !config.roles.broker {
            return Ok(None);
        }

        let store = open_store(&tiering.store, objects)
            .map_err(|reason| format!("failed to initialize tiered storage: {reason}"))?;
        for warning in &store.settings().warnings {
            tracing::warn!("tiered storage config {warning}");
        }

        let store = Arc::new(store);
        let reads_max =
            usize::try_from(config.get(keys::REMOTE_LOG_READER_MAX_PENDING_TASKS)).unwrap_or(1);
        let state_downloads_max = reads_max.div_ceil(READS_PER_STATE_DOWNLOAD);
        let core_count = std::thread::available_parallelism().map_or(1, usize::from);

        Ok(Some(Arc::new(RemoteLogManager {
            reader: RemoteSegmentReader::new(Arc::clone(&store)),
            store,
            metadata_cache: Mutex::default(),
            consumed_offsets: Watched::default(),
            read_runtime: OnceLock::new(),
            read_permits: Arc::new(Semaphore::new(reads_max)),
            state_download_permits: Arc::new(Semaphore::new(state_downloads_max)),
            send_permits: Arc::new(Semaphore::new(core_count)),
            read_quota: Mutex::new(TokenBucket::new_full(MonotonicTime(0), Duration::ZERO, 0.0)),
            is_store_readable: AtomicBool::new(false),
            is_metadata_outdated: AtomicBool::new(false),
            store_problems: Mutex::default(),
            read_failures: Mutex::default(),
            check_requested: Notify::new(),
            upload_requested: Notify::new(),
            backup_status: Mutex::default(),
            backup_requested: Notify::new(),
        })))
    }

    /// Serves remote reads on the calling thread's runtime.
    pub fn serve_reads_on_current_runtime(&self) {
        self.read_runtime.get_or_init(Handle::current);
    }

    /// Returns the total size of a partition's remote segments in bytes.
    pub fn size_bytes(&self, key: TopicIdPartition) -> u64 {
        let cache = self.metadata_cache.lock();
        let Some(log) = cache.log(key) else {
            return 0;
        };

        log.segments().map(|segment| u64::from(segment.bytes)).sum()
    }

    /// Returns whether the metadata topic has lost records that this node has read, as in an unclean election. The node
    /// then misses the records that take their offsets, until it is restarted.
    ///
    /// It does not reload the metadata by itself, because it may be the last one that can find the forgotten segments.
    pub fn is_metadata_outdated(&self) -> bool {
        self.is_metadata_outdated.load(Ordering::Relaxed)
    }

    fn check_metadata_is_current(&self) -> Result<(), error::TieringError> {
        if self.is_metadata_outdated() {
            return Err(OUTDATED_METADATA.into());
        }

        Ok(())
    }

    fn mark_metadata_outdated(&self) {
        let was_outdated = self.is_metadata_outdated.swap(true, Ordering::Relaxed);
        if !was_outdated {
            tracing::error!(
                "{} has lost records that this node has read; it uploads and deletes no segments until it is restarted",
                remote_log::METADATA_TOPIC
            );
        }
    }

    /// Applies a metadata event to the cache. Of a log that it leaves empty, only the end of its deletions is kept.
    fn apply_event(&self, tp: RemoteTopicPartition, event: RemoteLogMetadataEvent) {
        let key = tp.key();
        let mut cache = self.metadata_cache.lock();

        let (_, log) = cache
            .logs
            .entry(key)
            .or_insert_with(|| (Arc::new(tp), RemoteLog::default()));
        log.apply(event);
        let is_empty = log.is_empty();
        let deleted_end = log.deleted_end();

        if deleted_end > cache.deleted_end(key) {
            cache.deleted_end_offsets.insert(key, deleted_end);
        }
        if is_empty {
            cache.logs.remove(&key);
            cache.topic_definitions.remove(&key);
        }
    }

    /// Returns all remote segments known to this node, with their partitions.
    pub fn all_segments(&self) -> Vec<(RemoteTopicPartition, RemoteSegment)> {
        let cache = self.metadata_cache.lock();

        let mut segments = Vec::new();
        for (tp, log) in cache.logs.values() {
            for segment in log.segments() {
                segments.push((RemoteTopicPartition::clone(tp), segment.clone()));
            }
        }
        segments
    }

    /// Tells a partition which remote segments it has. Does nothing if its remote log metadata has not been fully
    /// loaded yet.
    fn update_partition(&self, key: TopicIdPartition, partition: &Partition) {
        let mut cache = self.metadata_cache.lock();
        cache.lagging_followers.remove(&key);
        if !partition.is_tiered() || !cache.is_complete(key) {
            return;
        }

        let empty_log = RemoteLog::default();
        let log = cache.log(key).unwrap_or(&empty_log);
        let is_store_readable = self.is_store_readable.load(Ordering::Relaxed);
        let may_delete_local = is_store_readable && !self.is_metadata_outdated();
        let awaited_end =
            partition.on_remote_log_update(log, cache.deleted_end(key), may_delete_local);

        if let Some(end) = awaited_end {
            cache.lagging_followers.insert(key, end);
        }
    }

    /// Updates the followers that have meanwhile replicated the remote segment that they lacked. No event does that.
    fn update_lagging_followers(&self, manager: &ReplicaManager) {
        let lagging = self.metadata_cache.lock().lagging_followers.clone();

        for (key, awaited_end) in lagging {
            let Some(partition) = local_partition(manager, key) else {
                self.metadata_cache.lock().lagging_followers.remove(&key);
                continue;
            };

            if partition.replicated_end_offset() >= awaited_end {
                self.update_partition(key, &partition);
            }
        }
    }

    fn update_all_partitions(&self, manager: &ReplicaManager) {
        for (key, partition) in tiered_partitions(manager) {
            self.update_partition(key, &partition);
        }
    }

    /// Tells the partitions on this node which remote segments they have. Covers the partitions whose remote log
    /// metadata is stored in `metadata_partition`.
    fn update_partitions(&self, manager: &ReplicaManager, metadata_partition: i32) {
        let count = self.metadata_cache.lock().partitions;
        for (key, partition) in tiered_partitions(manager) {
            if metadata_partition_of(key, count) == metadata_partition {
                self.update_partition(key, &partition);
            }
        }
    }
}

/// Opens the object store that `configs` describe, unless `objects` provides one.
fn open_store(
    configs: &BTreeMap<String, String>,
    objects: Option<Arc<dyn ObjectStore>>,
) -> Result<RemoteSegmentStore, ConfigError> {
    let settings = StoreSettings::from_config(configs)?;
    match objects {
        Some(objects) => RemoteSegmentStore::with_object_store(objects, settings),
        None => RemoteSegmentStore::open(settings),
    }
}

fn partition_key(topic_id: Uuid, index: i32) -> TopicIdPartition {
    TopicIdPartition {
        topic_id,
        partition: PartitionId(index),
    }
}

/// Returns the partition that has the events of `key`, in a metadata topic with `partition_count` partitions.
fn metadata_partition_of(key: TopicIdPartition, partition_count: i32) -> i32 {
    remote_log::metadata_partition(key.topic_id, key.partition.0, partition_count)
}

/// Returns this node's replica of a partition.
fn local_partition(manager: &ReplicaManager, key: TopicIdPartition) -> Option<Arc<Partition>> {
    manager.partitions.get(key.topic_id, key.partition.0)
}

/// Returns this node's replicas that are tiered, or whose remote segments must be deleted.
fn tiered_partitions(manager: &ReplicaManager) -> Vec<(TopicIdPartition, Arc<Partition>)> {
    manager.partitions.tiered_with_keys()
}
