//! Opens the logs found at startup ahead of time, before their partitions are brought online.
//! Each log directory opens `num.recovery.threads.per.data.dir` logs concurrently. Logs that need recovery are opened
//! first, but the order does not affect the result.

use super::{FoundPartitionDir, PartitionRegistry};
use config::NodeConfig;
use log_dirs::RecoveryProgress;
use metadata::MetadataImage;
use node_context::DynamicConfig;
use parking_lot::Mutex;
use partition_log::{
    Log, LogConfig, LogError, LogOptions, PartitionDirOwner, RecoveryStats, read_dir_owner,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use telemetry::Metrics;
use types::{TopicPartition, Uuid};

pub use partition_log::ParallelRunner;

/// The result of opening a log: the log, and whether its directory records a topic ID. Holds `None` if the directory
/// belongs to another topic with the same name.
type OpenLogResult = Result<Option<(Log, bool)>, LogError>;

/// The threads that preload logs, and the logs they have opened.
pub struct Preloader {
    runner: Arc<dyn ParallelRunner>,
    progress: Arc<RecoveryProgress>,
    opened_logs: Mutex<BTreeMap<TopicPartition, OpenLogResult>>,
}

impl Preloader {
    /// Creates a preloader that opens logs on `runner` and reports to `progress`.
    pub fn new(runner: Arc<dyn ParallelRunner>, progress: Arc<RecoveryProgress>) -> Self {
        Self {
            runner,
            progress,
            opened_logs: Mutex::default(),
        }
    }

    /// Returns the node's metrics.
    pub(super) fn metrics(&self) -> &Metrics {
        self.progress.metrics()
    }
}

/// A log to be opened.
struct LogToOpen {
    tp: TopicPartition,
    id: Uuid,
    found_dir: FoundPartitionDir,
    config: Arc<LogConfig>,
}

impl PartitionRegistry {
    /// Opens the existing logs of the partitions that the metadata assigns to this node.
    pub(super) fn preload_logs(&self, config: &NodeConfig, image: &MetadataImage) {
        let queues = self.logs_to_preload(config, image);
        if queues.iter().all(Vec::is_empty) {
            return;
        }
        let threads = DynamicConfig::new(config, image).recovery_threads_per_dir();
        let unclean = queues
            .iter()
            .flatten()
            .filter(|left| !left.found_dir.is_clean_shutdown)
            .count();
        if unclean > 0 {
            tracing::info!(
                logs = unclean,
                threads,
                "recovering logs after an unclean shutdown"
            );
            self.preloader.progress.add_logs(unclean);
        }
        let next: Vec<AtomicUsize> = queues.iter().map(|_| AtomicUsize::new(0)).collect();
        let dir_of: Vec<usize> = (0..queues.len())
            .flat_map(|dir| std::iter::repeat_n(dir, threads.min(queues[dir].len())))
            .collect();
        self.preloader.runner.run(dir_of.len(), &|worker| {
            let dir = dir_of[worker];
            while let Some(left) = queues[dir].get(next[dir].fetch_add(1, Ordering::Relaxed)) {
                self.preload_log(left);
            }
        });
    }

    fn preload_log(&self, left: &LogToOpen) {
        let opened = self.open_log(&left.tp, left.id, &left.found_dir, &left.config);
        let recovery = match &opened {
            Ok(Some((_, _, recovery))) => *recovery,
            Ok(None) | Err(_) => RecoveryStats::default(),
        };
        let opened = opened.map(|found| found.map(|(log, has_id, _)| (log, has_id)));
        self.preloader
            .opened_logs
            .lock()
            .insert(left.tp.clone(), opened);
        if !left.found_dir.is_clean_shutdown {
            self.preloader.progress.record_log_done(&recovery);
        }
    }

    /// Returns the logs to open, grouped by log directory. Within each directory, logs that need recovery come first.
    fn logs_to_preload(&self, config: &NodeConfig, image: &MetadataImage) -> Vec<Vec<LogToOpen>> {
        let mut queues: Vec<Vec<LogToOpen>> = self.dirs.iter().map(|_| Vec::new()).collect();
        let mut settings: BTreeMap<Uuid, Arc<LogConfig>> = BTreeMap::new();
        for (tp, found) in self.lifecycle.lock().found() {
            let Some(topic) = image.topics().by_name(&tp.topic) else {
                continue;
            };
            let registration = topic.partition(tp.partition.0);
            if registration.is_none_or(|registration| !registration.replicas.contains(&self.node)) {
                continue;
            }
            let resolved = || self.resolve_config(config, image, &tp.topic).1;
            let config = settings.entry(topic.id()).or_insert_with(resolved).clone();
            queues[found.dir].push(LogToOpen {
                tp: tp.clone(),
                id: topic.id(),
                found_dir: found.clone(),
                config,
            });
        }
        queues
            .iter_mut()
            .for_each(|queue| queue.sort_by_key(|left| left.found_dir.is_clean_shutdown));
        queues
    }

    /// Returns the log of a directory found at startup, opening it unless it was preloaded. Returns `None` if the
    /// directory belongs to another topic with the same name.
    pub(super) fn take_or_open_log(
        &self,
        tp: &TopicPartition,
        id: Uuid,
        found: &FoundPartitionDir,
        config: &Arc<LogConfig>,
    ) -> OpenLogResult {
        let preloaded = self.preloader.opened_logs.lock().remove(tp);
        match preloaded {
            Some(opened) => opened,
            None => Ok(self
                .open_log(tp, id, found, config)?
                .map(|(log, has_id, _)| (log, has_id))),
        }
    }

    fn open_log(
        &self,
        tp: &TopicPartition,
        id: Uuid,
        found: &FoundPartitionDir,
        config: &Arc<LogConfig>,
    ) -> Result<Option<(Log, bool, RecoveryStats)>, LogError> {
        let handle = &self.dirs[found.dir];
        let (disk, partition_dir) = (Arc::clone(handle.dir.disk()), handle.dir.partition_dir(tp));
        let has_id = match read_dir_owner(disk.as_ref(), &partition_dir.path(), id)? {
            PartitionDirOwner::Expected => true,
            PartitionDirOwner::Unassigned => false,
            PartitionDirOwner::OtherTopic(_) => return Ok(None),
        };
        let FoundPartitionDir {
            recovery_point,
            synced_offset,
            log_start,
            cleaner_offset: first_dirty_offset,
            is_clean_shutdown: had_clean_shutdown,
            ..
        } = *found;
        let options = LogOptions {
            partition_dir,
            config: Arc::clone(config),
            recovery_point,
            synced_offset,
            log_start,
            first_dirty_offset,
            had_clean_shutdown,
        };
        let (mut log, recovery) =
            Log::open_with_progress(disk, options, self.preloader.progress.as_ref())?;
        if recovery.truncated_bytes > 0 {
            tracing::warn!(partition = %tp, bytes = recovery.truncated_bytes, "truncated an incomplete, unsynced write at the end of the log");
        }
        if recovery.has_rebuilt_epochs {
            tracing::warn!(partition = %tp, "leader-epoch-checkpoint was missing or malformed; rebuilt it from the log");
        }
        log.release_files();
        Ok(Some((log, has_id, recovery)))
    }
}
