//! The state that a node's tiering tasks, remote reads and backups share.

use crate::backup_status::BackupStatus;
use crate::error::TieringError;
use crate::metadata_cache::RemoteMetadataCache;
use crate::partitions::{local_partition, metadata_partition_of, tiered_partitions};
use crate::problems::{ReadFailure, StoreProblems};
use config::{NodeConfig, keys};
use network::Watched;
use parking_lot::Mutex;
use partition::ReplicaManager;
use partition::partition::Partition;
use quota::TokenBucket;
use remote_log::{RemoteLog, RemoteLogMetadataEvent, RemoteSegment, RemoteTopicPartition};
use remote_storage::{ObjectStore, RemoteSegmentReader, RemoteSegmentStore, StoreSettings};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore};
use types::{ConfigError, MonotonicTime, Offset, TopicIdPartition};

/// Followers may use one in this many of the permits for remote reads.
const READS_PER_STATE_DOWNLOAD: usize = 10;

/// Describes the state of [`RemoteLogManager::is_metadata_outdated`] to an operator.
pub const OUTDATED_METADATA: &str = "this node has outdated remote log metadata; restart it, after reading \
    any data that you still need from the segments that only it knows";

/// Tiered storage of a node.
pub struct RemoteLogManager {
    pub(crate) store: Arc<RemoteSegmentStore>,
    pub(crate) reader: Arc<RemoteSegmentReader>,
    pub(crate) metadata_cache: Mutex<RemoteMetadataCache>,
    /// The offset up to which each metadata partition has been read.
    pub(crate) consumed_offsets: Watched<BTreeMap<i32, Offset>>,
    /// The runtime that serves remote reads, once it is running.
    pub(crate) read_runtime: OnceLock<Handle>,
    /// `remote.log.reader.max.pending.tasks`.
    pub(crate) read_permits: Arc<Semaphore>,
    /// Limits the downloads of followers, so that they leave most of `read_permits` to consumers.
    pub(crate) state_download_permits: Arc<Semaphore>,
    /// Limits the number of threads that concurrently send remote records to clients. There is one permit per CPU core.
    pub(crate) send_permits: Arc<Semaphore>,
    /// The token bucket that enforces `remote.log.manager.fetch.max.bytes.per.second`.
    pub(crate) read_quota: Mutex<TokenBucket>,
    /// Whether this node's store check has shown that it can read from the store. Local retention requires it.
    pub(crate) is_store_readable: AtomicBool,
    /// See [`RemoteLogManager::is_metadata_outdated`].
    pub(crate) is_metadata_outdated: AtomicBool,
    pub(crate) store_problems: Mutex<StoreProblems>,
    pub(crate) read_failures: Mutex<BTreeMap<TopicIdPartition, ReadFailure>>,
    /// Requests a store check ahead of its schedule.
    pub(crate) check_requested: Notify,
    /// Requests a scan for segments to upload ahead of its schedule.
    pub(crate) upload_requested: Notify,
    pub(crate) backup_status: Mutex<BackupStatus>,
    /// Makes the backup coordinator check `backup_status` ahead of its schedule.
    pub(crate) backup_requested: Notify,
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

    pub(crate) fn check_metadata_is_current(&self) -> Result<(), TieringError> {
        if self.is_metadata_outdated() {
            return Err(OUTDATED_METADATA.into());
        }

        Ok(())
    }

    pub(crate) fn mark_metadata_outdated(&self) {
        let was_outdated = self.is_metadata_outdated.swap(true, Ordering::Relaxed);
        if !was_outdated {
            tracing::error!(
                "{} has lost records that this node has read; it uploads and deletes no segments until it is restarted",
                remote_log::METADATA_TOPIC
            );
        }
    }

    /// Applies a metadata event to the cache. Of a log that it leaves empty, only the end of its deletions is kept.
    pub(crate) fn apply_event(&self, tp: RemoteTopicPartition, event: RemoteLogMetadataEvent) {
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
    pub(crate) fn update_partition(&self, key: TopicIdPartition, partition: &Partition) {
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
    pub(crate) fn update_lagging_followers(&self, manager: &ReplicaManager) {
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

    pub(crate) fn update_all_partitions(&self, manager: &ReplicaManager) {
        for (key, partition) in tiered_partitions(manager) {
            self.update_partition(key, &partition);
        }
    }

    /// Tells the partitions on this node which remote segments they have. Covers the partitions whose remote log
    /// metadata is stored in `metadata_partition`.
    pub(crate) fn update_partitions(&self, manager: &ReplicaManager, metadata_partition: i32) {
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
