//! The backup coordinator (`docs/rfcs/0005-cluster-restore.md`): schedules cluster backups and reports on them, and
//! writes the cluster's heartbeat, users and ACLs to the object store. Every broker runs it, and the one with the
//! lowest ID acts.

use crate::backup_status::BackupStatus;
use crate::error::TieringError;
use crate::leader_tasks::{LocalClusterAccess, client_options};
use crate::manager::RemoteLogManager;
use backup::{Access, Backup, BackupName, DataLoss, Heartbeat, InstanceId, UnreadPredecessors};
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
/// The delay after a failure to store the users and ACLs.
const ACCESS_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The longest delay before a cluster's first backup, and after a backup that failed.
const MAX_RETRY_DELAY: Duration = Duration::from_mins(5);
/// The bounds on how long a backup waits for uploads. Between them, it waits for one backup interval.
const MIN_UPLOAD_TIMEOUT: Duration = Duration::from_mins(1);
const MAX_UPLOAD_TIMEOUT: Duration = Duration::from_mins(10);
/// The least time that a backup has for reading groups and for copying compacted partitions, however short its
/// interval.
const MIN_COPY_TIMEOUT: Duration = Duration::from_hours(1);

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
    tokio::task::spawn_local(Rc::clone(&coordinator).run_access_updates());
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
        let Some(coordinator) = coordinator_id(context) else {
            return Err(loading_error());
        };

        let mut status = self.backup_status.lock();
        if coordinator == context.node_id {
            let is_loading = status.active_since_ms.is_none();

            // A caller waits until no backup runs. If its polls woke the schedule, backups that take longer than their
            // interval would follow each other without a pause.
            if start || is_loading {
                self.backup_requested.notify_one();
            }

            if is_loading {
                return Err(loading_error());
            }
            if start {
                status.is_requested = true;
            }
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
        let now_ms = context.cluster_time().expiry.0;
        let status = self
            .backup_store()
            .ownership_status(instance, now_ms)
            .await
            .map_err(|error| error.to_string())?;

        match status.problem() {
            Some(problem) => Err(problem.into()),
            None => Ok(()),
        }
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
        self.context.cluster_time().stamp.0
    }

    /// Reads the latest backup when this broker becomes the coordinator, and then takes each backup that is due.
    async fn run_schedule(self: Rc<Self>) {
        let mut last_attempt = Instant::now();

        loop {
            // A request and the timeout both lead to the next check.
            let _timed_out =
                tokio::time::timeout(POLL_INTERVAL, self.remote_logs.backup_requested.notified())
                    .await;

            if !self.is_active() {
                *self.remote_logs.backup_status.lock() = BackupStatus::default();
                continue;
            }

            let has_read_latest = self
                .remote_logs
                .backup_status
                .lock()
                .active_since_ms
                .is_some();
            if !has_read_latest {
                self.record(self.read_latest().await);
                continue;
            }

            let has_started = self.start_if_due(last_attempt.elapsed());
            if has_started {
                last_attempt = Instant::now();
                self.record(self.take_backup().await.map(Some));
            }
        }
    }

    /// Marks a backup as running if one is requested or scheduled, and returns whether it did.
    fn start_if_due(&self, since_last_attempt: Duration) -> bool {
        let interval_ms = interval_ms(&self.context);
        let mut status = self.remote_logs.backup_status.lock();

        // A backup from the future counts as old too, so that a wrong clock does not stop the backups.
        let is_old = status
            .latest
            .as_ref()
            .is_none_or(|latest| self.now_ms().abs_diff(latest.time) >= interval_ms);
        let is_needed = is_old || status.failure.is_some();
        let may_retry =
            since_last_attempt >= Duration::from_millis(interval_ms).min(MAX_RETRY_DELAY);
        let is_scheduled = interval_ms > 0 && is_needed && may_retry;

        status.is_running = status.is_requested || is_scheduled;
        status.is_requested = false;
        status.is_running
    }

    fn record(&self, result: Result<Option<BackupSummary<'static>>, BackupError>) {
        let mut status = self.remote_logs.backup_status.lock();
        status.active_since_ms.get_or_insert(self.now_ms());
        status.is_running = false;

        match result {
            Ok(latest) => {
                status.latest = latest;
                status.failure = None;
            }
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
        let names = self.store.list_backups(Some(instance)).await?;

        let mut skipped = Vec::new();
        let latest = self.store.read_latest(&names, &mut skipped).await?;
        for warning in skipped {
            tracing::warn!("{warning}");
        }

        Ok(latest.map(|(name, backup)| summarize(name, &backup)))
    }

    /// Takes a backup, and then deletes the old ones that are no longer needed.
    async fn take_backup(&self) -> Result<BackupSummary<'static>, BackupError> {
        if backup::is_restore_in_progress(&self.context.image()) {
            // A restore requests a backup right after its last change, which may not have reached this broker yet.
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        let context = &self.context;
        let options = client_options(context, &self.cluster);
        let image = context.image();
        let admin = Admin::new(Client::connect(&self.cluster.bootstrap, options).await?);
        let instance = self.create_instance(&admin).await?;

        let config = DynamicConfig::new(&context.config, &image);
        let interval_ms = config.backup_interval_ms();
        let heartbeat = Heartbeat::new(self.now_ms(), interval_ms);
        self.store.write_heartbeat(instance, heartbeat).await?;

        let id = Uuid::random(&mut context.secret_rng.lock());
        let job = BackupJob {
            admin: &admin,
            store: &self.store,
            image: &|| context.image(),
            node_config: &|name| broker_config(&context.config, &image, name),
            time_ms: self.now_ms(),
            expiry_time_ms: context.cluster_time().expiry.0,
            upload_timeout: upload_timeout(interval_ms),
            copy_timeout: Duration::from_millis(interval_ms).max(MIN_COPY_TIMEOUT),
            compacted_max_bytes: config.backup_compacted_max_bytes(),
            bytes_per_second: config.remote_copy_bytes_per_second(),
        };
        let (name, backup) = job.run(instance, id).await?;

        let summary = summarize(name, &backup);
        log_backup(&summary, &backup.losses);

        // Keep the backups that have data which the new one lacks, and those that a restore is reading.
        let mut pinned = backup.pinned_backups();
        pinned.extend(backup::backups_being_restored(&context.image()));
        let unread = backup.unread_predecessors;
        drop(backup);
        self.delete_old_backups(instance, &pinned, unread).await;
        Ok(summary)
    }

    /// Returns the cluster's instance ID. Creates the metadata topic, whose ID that is, unless it exists.
    async fn create_instance(&self, admin: &Admin) -> Result<InstanceId, BackupError> {
        let tiering = self
            .context
            .config
            .tiered_storage
            .as_ref()
            .expect("a node with a store should have its config");

        let topic = create_metadata_topic(admin.client(), tiering).await?;
        Ok(InstanceId(topic.id))
    }

    /// Deletes the old backups other than the `pinned` and the `unread` ones. A failure is only reported.
    async fn delete_old_backups(
        &self,
        instance: InstanceId,
        pinned: &[Uuid],
        unread: Option<UnreadPredecessors>,
    ) {
        if let Err(reason) = self
            .store
            .delete_old_backups(instance, pinned, unread)
            .await
        {
            let metrics = &self.context.metrics.tiered_storage;
            metrics.upload_or_delete_failures.add(1);
            tracing::warn!(%reason, "failed to delete old cluster backups; retrying after the next backup");
        }
    }

    /// Writes heartbeats once the cluster has a backup or has taken over a prefix, even if backups are disabled.
    async fn run_heartbeats(self: Rc<Self>) {
        let mut is_registered = false;
        let mut next_at = Instant::now();

        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let Some(instance) = instance_id(&self.context) else {
                continue;
            };
            if !self.is_active() {
                continue;
            }

            let heartbeat = Heartbeat::new(self.now_ms(), interval_ms(&self.context));
            let now = Instant::now();
            let period = Duration::from_millis(heartbeat.period_ms);

            // The next heartbeat is more than a period away if the period has been shortened.
            let is_due = next_at < now || next_at >= now + period;
            if !is_due {
                continue;
            }
            next_at = now + period;

            let result = self
                .write_heartbeat(instance, heartbeat, &mut is_registered)
                .await;
            if let Err(reason) = result {
                tracing::warn!(%reason, "failed to write the cluster's heartbeat to the object store");
            }
        }
    }

    /// Writes a heartbeat if the cluster has objects in the store. `is_registered` remembers that it has.
    async fn write_heartbeat(
        &self,
        instance: InstanceId,
        heartbeat: Heartbeat,
        is_registered: &mut bool,
    ) -> Result<(), BackupError> {
        if !*is_registered {
            *is_registered = self.store.has_objects(instance).await?;
        }

        if *is_registered {
            self.store.write_heartbeat(instance, heartbeat).await?;
        }
        Ok(())
    }

    /// Stores the users and ACLs after each change once the cluster has a backup, however long the next backup takes.
    async fn run_access_updates(self: Rc<Self>) {
        let mut stored_image: Option<Arc<_>> = None;

        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let has_backup = self.remote_logs.backup_status.lock().latest.is_some();
            let instance = instance_id(&self.context).filter(|_| has_backup && self.is_active());
            let Some(instance) = instance else {
                stored_image = None;
                continue;
            };

            let image = self.context.image();
            let previous = stored_image.replace(Arc::clone(&image));
            if previous
                .as_deref()
                .is_some_and(|previous| Access::is_same_in(previous, &image))
            {
                continue;
            }

            let access = Access::from_image(&image);
            let rate =
                DynamicConfig::new(&self.context.config, &image).remote_copy_bytes_per_second();
            if let Err(reason) = self.store.write_access(instance, &access, rate).await {
                stored_image = None;
                let metrics = &self.context.metrics.tiered_storage;
                metrics.upload_or_delete_failures.add(1);
                tracing::warn!(%reason, "failed to write the users and ACLs to the object store; retrying");
                tokio::time::sleep(ACCESS_RETRY_DELAY).await;
            }
        }
    }

    /// Updates the metrics in a task of its own, so that the backup's age keeps growing if backups hang or panic.
    async fn run_metrics(self: Rc<Self>) {
        let metrics = &self.context.metrics.tiered_storage;

        loop {
            tokio::time::sleep(POLL_INTERVAL).await;

            let status = self.remote_logs.backup_status.lock();
            let (complete_at_ms, excluded_count) = match &status.latest {
                Some(latest) => (Some(latest.complete_time), latest.excluded_topics.len()),
                None => (status.active_since_ms, 0),
            };
            let age_ms = match complete_at_ms {
                Some(time_ms) => self.now_ms().saturating_sub(time_ms).max(0),
                None => 0,
            };
            let interval_seconds = interval_ms(&self.context).div_ceil(1_000);

            metrics.backup_age_seconds.set(age_ms / 1_000);
            metrics
                .backup_interval_seconds
                .set(interval_seconds.cast_signed());
            metrics
                .backup_excluded_topics
                .set(i64::try_from(excluded_count).unwrap_or(i64::MAX));
        }
    }
}

fn loading_error() -> ApiError {
    ApiError::new(
        ErrorCode::CoordinatorLoadInProgress,
        "the latest backup is still being read",
    )
}

/// Returns how long a backup waits for uploads. An `interval_ms` of 0 means that backups are not scheduled.
fn upload_timeout(interval_ms: u64) -> Duration {
    if interval_ms == 0 {
        return MAX_UPLOAD_TIMEOUT;
    }
    Duration::from_millis(interval_ms).clamp(MIN_UPLOAD_TIMEOUT, MAX_UPLOAD_TIMEOUT)
}

/// Logs the result of a backup, and the partitions that it has found to have lost records.
fn log_backup(summary: &BackupSummary<'_>, losses: &[DataLoss]) {
    for DataLoss {
        partition,
        backup_id,
        ..
    } in losses
    {
        tracing::warn!(%partition, %backup_id, "a partition has lost records; retaining the last backup that has them");
    }

    let id = summary.backup_id;
    let topics = summary.topic_count;
    let excluded_topics = summary.excluded_topics.len();
    match summary.problems.first() {
        None => tracing::info!(%id, topics, excluded_topics, "backed up the cluster"),
        Some(problem) => {
            tracing::warn!(%id, %problem, "cluster backup is incomplete; run `thalweg cluster backup`")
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
    let mut excluded_topics = Vec::new();
    for topic in &backup.topics {
        if let Some(reason) = topic.coverage.exclusion_reason() {
            excluded_topics.push(ExcludedTopic {
                name: topic.name.clone().into(),
                reason: reason.into(),
                ..ExcludedTopic::default()
            });
        }
    }

    BackupSummary {
        backup_id: name.id,
        time: backup.time_ms,
        complete_time: backup.complete_at_ms(),
        topic_count: i32::try_from(backup.topics.len()).unwrap_or(i32::MAX),
        group_count: i32::try_from(backup.groups.len()).unwrap_or(i32::MAX),
        problems: backup.problems().into_iter().map(Into::into).collect(),
        excluded_topics,
        ..BackupSummary::default()
    }
}
