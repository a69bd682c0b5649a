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

/// The result of opening a log. Holds `None` if the directory belongs to another topic with the same name.
type OpenLogResult = Result<Option<ExistingLog>, LogError>;

/// A log that was found on disk and has been opened.
pub(super) struct ExistingLog {
    pub(super) log: Log,
    /// Whether the log's directory records a topic ID.
    pub(super) has_topic_id: bool,
    recovery: RecoveryStats,
}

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
        let unclean_logs = queues
            .iter()
            .flatten()
            .filter(|log| !log.found_dir.is_clean_shutdown)
            .count();
        if unclean_logs > 0 {
            tracing::info!(
                logs = unclean_logs,
                threads,
                "recovering logs after an unclean shutdown"
            );
            self.preloader.progress.add_logs(unclean_logs);
        }

        self.preload_in_parallel(&queues, threads);
    }

    /// Opens the logs in `queues`, which has one queue per log directory, with up to `threads_per_dir` workers each.
    fn preload_in_parallel(&self, queues: &[Vec<LogToOpen>], threads_per_dir: usize) {
        let mut dir_by_worker = Vec::new();
        for (dir, queue) in queues.iter().enumerate() {
            let workers = threads_per_dir.min(queue.len());
            dir_by_worker.extend(std::iter::repeat_n(dir, workers));
        }

        let next_positions: Vec<AtomicUsize> = queues.iter().map(|_| AtomicUsize::new(0)).collect();
        self.preloader.runner.run(dir_by_worker.len(), &|worker| {
            let dir = dir_by_worker[worker];
            loop {
                let position = next_positions[dir].fetch_add(1, Ordering::Relaxed);
                let Some(log) = queues[dir].get(position) else {
                    break;
                };
                self.preload_log(log);
            }
        });
    }

    fn preload_log(&self, log: &LogToOpen) {
        let opened = self.open_log(&log.tp, log.id, &log.found_dir, &log.config);
        let recovery = match &opened {
            Ok(Some(existing)) => existing.recovery,
            Ok(None) | Err(_) => RecoveryStats::default(),
        };

        self.preloader
            .opened_logs
            .lock()
            .insert(log.tp.clone(), opened);
        if !log.found_dir.is_clean_shutdown {
            self.preloader.progress.record_log_done(&recovery);
        }
    }

    /// Returns the logs to open, grouped by log directory. Within each directory, logs that need recovery come first.
    fn logs_to_preload(&self, config: &NodeConfig, image: &MetadataImage) -> Vec<Vec<LogToOpen>> {
        let mut queues: Vec<Vec<LogToOpen>> = self.dirs.iter().map(|_| Vec::new()).collect();
        let mut config_by_topic: BTreeMap<Uuid, Arc<LogConfig>> = BTreeMap::new();

        for (tp, found) in self.lifecycle.lock().found() {
            let Some(topic) = image.topics().by_name(&tp.topic) else {
                continue;
            };
            let Some(registration) = topic.partition(tp.partition.0) else {
                continue;
            };
            if !registration.replicas.contains(&self.node) {
                continue;
            }

            let log_config = config_by_topic
                .entry(topic.id())
                .or_insert_with(|| self.resolve_config(config, image, &tp.topic).log);
            queues[found.dir].push(LogToOpen {
                tp: tp.clone(),
                id: topic.id(),
                found_dir: found.clone(),
                config: Arc::clone(log_config),
            });
        }

        for queue in &mut queues {
            queue.sort_by_key(|log| log.found_dir.is_clean_shutdown);
        }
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
            None => self.open_log(tp, id, found, config),
        }
    }

    /// Opens and recovers the log in a directory found at startup, unless it belongs to a topic other than `id`.
    fn open_log(
        &self,
        tp: &TopicPartition,
        id: Uuid,
        found: &FoundPartitionDir,
        config: &Arc<LogConfig>,
    ) -> OpenLogResult {
        let handle = &self.dirs[found.dir];
        let disk = Arc::clone(handle.dir.disk());
        let partition_dir = handle.dir.partition_dir(tp);

        let has_topic_id = match read_dir_owner(disk.as_ref(), &partition_dir.path(), id)? {
            PartitionDirOwner::Expected => true,
            PartitionDirOwner::Unassigned => false,
            PartitionDirOwner::OtherTopic(_) => return Ok(None),
        };

        let options = LogOptions {
            partition_dir,
            config: Arc::clone(config),
            recovery_point: found.recovery_point,
            synced_offset: found.synced_offset,
            log_start: found.log_start,
            first_dirty_offset: found.cleaner_offset,
            had_clean_shutdown: found.is_clean_shutdown,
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
        Ok(Some(ExistingLog {
            log,
            has_topic_id,
            recovery,
        }))
    }
}
