//! The backup coordinator (`docs/rfcs/0005-cluster-restore.md`): schedules cluster backups, writes the cluster's
//! heartbeat to the object store, and reports on both. Every broker runs it, and the one with the lowest ID acts.

use super::RemoteLogManager;
use crate::error::TieringError;
use crate::leader_tasks::{LocalClusterAccess, client_options};
use backup::{Backup, BackupName, DataLoss, Heartbeat, InstanceId};
use backup_runtime::{BackupError, BackupJob, BackupStore, create_metadata_topic};
use client::{Admin, Client};
use node_context::{DynamicConfig, NodeContext, broker_config};
use protocol::messages::cluster_backup_response::{
    BackupSummary, ClusterBackupResponse, ExcludedTopic,
};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::{ApiError, ErrorCode, NodeId, Uuid};

/// How often a broker checks whether it is the coordinator, and whether a backup or a heartbeat is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The longest delay before a cluster's first backup, and after a backup that failed.
const MAX_RETRY_DELAY: Duration = Duration::from_mins(5);
/// The bounds on how long a backup waits for uploads. Between them, it waits for one backup interval.
const MIN_UPLOAD_TIMEOUT: Duration = Duration::from_mins(1);
const MAX_UPLOAD_TIMEOUT: Duration = Duration::from_mins(10);
/// The least time that a backup has for reading groups and for copying compacted partitions, however short its
/// interval.
const MIN_COPY_TIMEOUT: Duration = Duration::from_hours(1);

/// The coordinator's state. It is reset when another broker becomes the coordinator.
#[derive(Default)]
pub(super) struct BackupStatus {
    /// When this broker became the coordinator, in milliseconds since the Unix epoch. It is set once the broker has
    /// tried to read the latest backup.
    active_since_ms: Option<i64>,
    is_requested: bool,
    is_running: bool,
    latest: Option<BackupSummary<'static>>,
    failure: Option<String>,
}

/// Starts the backup coordinator. Must be called in a runtime context that can spawn local (non-`Send`) tasks.
pub fn start_backups(
    context: Arc<NodeContext>,
    remote_logs: Arc<RemoteLogManager>,
    cluster: LocalClusterAccess,
) {
    let coordinator = Rc::new(Coordinator {
        store: remote_logs.backup_store(),
        context,
        remote_logs,
        cluster,
    });
    tokio::task::spawn_local(Rc::clone(&coordinator).run_schedule());
    tokio::task::spawn_local(Rc::clone(&coordinator).run_heartbeats());
    tokio::task::spawn_local(coordinator.run_metrics());
}

impl RemoteLogManager {
    /// Handles ClusterBackup. With `start`, the coordinator starts a backup as soon as none is running.
    ///
    /// # Errors
    /// Returns a retriable error until the coordinator has looked for the latest backup.
    pub fn describe_or_start_backup(
        &self,
        context: &NodeContext,
        start: bool,
    ) -> Result<ClusterBackupResponse<'static>, ApiError> {
        let loading = || {
            ApiError::new(
                ErrorCode::CoordinatorLoadInProgress,
                "the latest backup is still being read",
            )
        };
        let (coordinator, mut status) = (
            coordinator_id(context).ok_or_else(loading)?,
            self.backup_status.lock(),
        );
        if coordinator == context.node_id {
            // A caller waits until no backup runs. If its polls woke the schedule, backups that take longer than their
            // interval would follow each other without a pause.
            if start || status.active_since_ms.is_none() {
                self.backup_requested.notify_one();
            }

            status.active_since_ms.ok_or_else(loading)?;
            status.is_requested |= start;
        }
        Ok(ClusterBackupResponse {
            coordinator_id: coordinator.0,
            store_location: self.store.location().into(),
            key_prefix: self.store.settings().prefix.clone().into(),
            interval_ms: interval_ms(context).cast_signed(),
            is_running: status.is_requested || status.is_running,
            failure: status.failure.clone().map(Into::into),
            latest: status.latest.clone(),
            ..ClusterBackupResponse::default()
        })
    }

    /// Fails if another cluster may be using this cluster's remote segments, or if the store cannot rule that out.
    /// Also fails if this node's remote log metadata is outdated.
    pub(super) async fn check_may_delete(&self, context: &NodeContext) -> Result<(), TieringError> {
        self.check_metadata_is_current()?;

        let instance =
            instance_id(context).ok_or("the remote log metadata topic is not known yet")?;
        let status = self
            .backup_store()
            .ownership_status(instance, context.clock.wall_time().0)
            .await;
        status
            .map_err(|error| error.to_string())?
            .problem()
            .map_or(Ok(()), |problem| Err(problem.into()))
    }

    fn backup_store(&self) -> BackupStore {
        BackupStore::new(Arc::clone(&self.store))
    }
}

struct Coordinator {
    context: Arc<NodeContext>,
    remote_logs: Arc<RemoteLogManager>,
    store: BackupStore,
    cluster: LocalClusterAccess,
}

impl Coordinator {
    fn is_active(&self) -> bool {
        self.context.is_ready() && coordinator_id(&self.context) == Some(self.context.node_id)
    }

    fn now_ms(&self) -> i64 {
        self.context.clock.wall_time().0
    }

    async fn run_schedule(self: Rc<Self>) {
        let mut last_attempt = Instant::now();
        loop {
            // A request and the timeout both lead to the next check.
            let _timed_out =
                tokio::time::timeout(POLL_INTERVAL, self.remote_logs.backup_requested.notified())
                    .await;
            if !self.is_active() {
                *self.remote_logs.backup_status.lock() = BackupStatus::default();
            } else if self
                .remote_logs
                .backup_status
                .lock()
                .active_since_ms
                .is_none()
            {
                self.record(self.read_latest().await);
            } else if self.start_if_due(last_attempt.elapsed()) {
                last_attempt = Instant::now();
                self.record(self.take_backup().await.map(Some));
            }
        }
    }

    fn start_if_due(&self, since_last_attempt: Duration) -> bool {
        let (interval_ms, mut status) = (
            interval_ms(&self.context),
            self.remote_logs.backup_status.lock(),
        );
        // A backup from the future counts as old too, so that a wrong clock does not stop the backups.
        let is_old = status
            .latest
            .as_ref()
            .is_none_or(|latest| self.now_ms().abs_diff(latest.time) >= interval_ms);
        let is_needed = is_old || status.failure.is_some();
        let may_retry =
            since_last_attempt >= Duration::from_millis(interval_ms).min(MAX_RETRY_DELAY);
        status.is_running =
            std::mem::take(&mut status.is_requested) || (interval_ms > 0 && is_needed && may_retry);
        status.is_running
    }

    fn record(&self, result: Result<Option<BackupSummary<'static>>, BackupError>) {
        let mut status = self.remote_logs.backup_status.lock();
        status.active_since_ms.get_or_insert(self.now_ms());
        status.is_running = false;
        match result {
            Ok(latest) => (status.latest, status.failure) = (latest, None),
            Err(reason) => {
                tracing::warn!(%reason, "cluster backup failed");
                status.failure = Some(reason.to_string());
            }
        }
    }

    async fn read_latest(&self) -> Result<Option<BackupSummary<'static>>, BackupError> {
        let Some(instance) = instance_id(&self.context) else {
            return Ok(None);
        };
        let (names, mut skipped) = (self.store.list_backups(Some(instance)).await?, Vec::new());
        let latest = self.store.read_latest(&names, &mut skipped).await?;
        skipped
            .iter()
            .for_each(|warning| tracing::warn!("{warning}"));
        Ok(latest.map(|(name, backup)| summarize(name, &backup)))
    }

    async fn take_backup(&self) -> Result<BackupSummary<'static>, BackupError> {
        if backup::is_restore_in_progress(&self.context.image()) {
            // A restore requests a backup right after its last change, which may not have reached this broker yet.
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let (context, image) = (&self.context, self.context.image());
        let admin = Admin::new(
            Client::connect(
                &self.cluster.bootstrap,
                client_options(context, &self.cluster),
            )
            .await?,
        );
        let tiering = context
            .config
            .tiered_storage
            .as_ref()
            .expect("a node with a store should have its config");
        let instance = InstanceId(create_metadata_topic(admin.client(), tiering).await?.id);
        let config = DynamicConfig::new(&context.config, &image);
        self.store
            .write_heartbeat(
                instance,
                Heartbeat::new(self.now_ms(), config.backup_interval_ms()),
            )
            .await?;
        let id = Uuid::random(&mut context.secret_rng.lock());
        let job = BackupJob {
            admin: &admin,
            store: &self.store,
            image: &|| context.image(),
            node_config: &|name| broker_config(&context.config, &image, name),
            time_ms: self.now_ms(),
            upload_timeout: match config.backup_interval_ms() {
                0 => MAX_UPLOAD_TIMEOUT,
                interval_ms => {
                    Duration::from_millis(interval_ms).clamp(MIN_UPLOAD_TIMEOUT, MAX_UPLOAD_TIMEOUT)
                }
            },
            copy_timeout: Duration::from_millis(config.backup_interval_ms()).max(MIN_COPY_TIMEOUT),
            compacted_max_bytes: config.backup_compacted_max_bytes(),
            bytes_per_second: config.remote_copy_bytes_per_second(),
        };
        let (name, backup) = job.run(instance, id).await?;
        let summary = summarize(name, &backup);
        let losses = backup.losses.clone();
        let mut pinned = backup.pinned_backups();
        pinned.extend(backup::backups_being_restored(&context.image()));
        drop(backup);
        for DataLoss {
            partition,
            backup_id,
            ..
        } in &losses
        {
            tracing::warn!(%partition, %backup_id, "a partition has lost records; retaining the last backup that has them");
        }
        let (topics, excluded_topics) = (summary.topic_count, summary.excluded_topics.len());
        match summary.problems.first() {
            None => tracing::info!(%id, topics, excluded_topics, "backed up the cluster"),
            Some(problem) => {
                tracing::warn!(%id, %problem, "cluster backup is incomplete; run `thalweg cluster backup`")
            }
        }
        if let Err(reason) = self.store.delete_old_backups(instance, &pinned).await {
            context
                .metrics
                .tiered_storage
                .upload_or_delete_failures
                .add(1);
            tracing::warn!(%reason, "failed to delete old cluster backups; retrying after the next backup");
        }
        Ok(summary)
    }

    /// Writes heartbeats once the cluster has a backup or has taken over a prefix, even if backups are disabled.
    async fn run_heartbeats(self: Rc<Self>) {
        let (mut is_registered, mut next_at) = (false, Instant::now());
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let Some(instance) = instance_id(&self.context).filter(|_| self.is_active()) else {
                continue;
            };
            let heartbeat = Heartbeat::new(self.now_ms(), interval_ms(&self.context));
            let (now, period) = (Instant::now(), Duration::from_millis(heartbeat.period_ms));
            if (now..now + period).contains(&next_at) {
                continue;
            }
            next_at = now + period;
            let written = async {
                is_registered = is_registered || self.store.has_objects(instance).await?;
                if is_registered {
                    self.store.write_heartbeat(instance, heartbeat).await
                } else {
                    Ok(())
                }
            };
            if let Err(reason) = written.await {
                tracing::warn!(%reason, "failed to write the cluster's heartbeat to the object store");
            }
        }
    }

    /// Updates the metrics in a task of its own, so that the backup's age keeps growing if backups hang or panic.
    async fn run_metrics(self: Rc<Self>) {
        let metrics = &self.context.metrics.tiered_storage;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let status = self.remote_logs.backup_status.lock();
            let complete_at = status
                .latest
                .as_ref()
                .map(|latest| latest.complete_time)
                .or(status.active_since_ms);
            let excluded = status
                .latest
                .as_ref()
                .map_or(0, |latest| latest.excluded_topics.len());
            metrics.backup_age_seconds.set(
                complete_at.map_or(0, |time| self.now_ms().saturating_sub(time).max(0) / 1_000),
            );
            metrics
                .backup_interval_seconds
                .set(interval_ms(&self.context).div_ceil(1_000).cast_signed());
            metrics
                .backup_excluded_topics
                .set(i64::try_from(excluded).unwrap_or(i64::MAX));
        }
    }
}

fn coordinator_id(context: &NodeContext) -> Option<NodeId> {
    context
        .image()
        .brokers()
        .find(|broker| !broker.is_fenced())
        .map(|broker| broker.node())
}

fn instance_id(context: &NodeContext) -> Option<InstanceId> {
    context
        .image()
        .topics()
        .by_name(remote_log::METADATA_TOPIC)
        .map(|topic| InstanceId(topic.id()))
}

fn interval_ms(context: &NodeContext) -> u64 {
    DynamicConfig::new(&context.config, &context.image()).backup_interval_ms()
}

fn summarize(name: BackupName, backup: &Backup) -> BackupSummary<'static> {
    let excluded = backup.topics.iter().filter_map(|topic| {
        let reason = topic.coverage.exclusion_reason()?.into();
        Some(ExcludedTopic {
            name: topic.name.clone().into(),
            reason,
            ..ExcludedTopic::default()
        })
    });
    BackupSummary {
        backup_id: name.id,
        time: backup.time_ms,
        complete_time: backup.complete_at_ms(),
        topic_count: i32::try_from(backup.topics.len()).unwrap_or(i32::MAX),
        group_count: i32::try_from(backup.groups.len()).unwrap_or(i32::MAX),
        problems: backup.problems().into_iter().map(Into::into).collect(),
        excluded_topics: excluded.collect(),
        ..BackupSummary::default()
    }
}
