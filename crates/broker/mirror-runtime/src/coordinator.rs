//! The I/O of the mirror coordinator. For each mirror it repeats this cycle:
//!
//! 1. Sample the source's offsets, and then copy its topics, configs, ACLs and quotas.
//! 2. Send directives to the local replicas, and collect their leaders' reports.
//! 3. Store the progress, and then commit group offsets.
//! 4. Advance a cutover, and publish the progress.
//!
//! A change to the mirror interrupts step 1, so an unreachable source never delays a failover.

mod acls;
mod groups;
pub(crate) mod preview;
mod promotion_check;
mod sampling;
mod schemas;
mod settings;
mod state_topic;
mod topics;
mod users;

use crate::cluster::{Cluster, MirrorError, check_code};
use crate::manager::{MirrorManager, parse_settings};
use crate::published_progress::PublishedProgress;
use crate::task_guard::TaskGuard;
use crate::timing::{LOCAL_TIMEOUT, TICK};
use crate::verification::LocalAccess;
use config::MirrorConfig;
use futures_util::future::join_all;
use metadata::{MetadataImage, Mirror, PartitionRegistration};
use mirror_coordinator::{MirrorCoordinator, SourceSample, StoredMirror};
use protocol::messages::alter_mirror_topics_request::{
    AlterMirrorTopicsRequest, MirrorTopicChange,
};
use protocol::messages::describe_mirrors_response::MirrorProgress;
use protocol::messages::sync_mirror_replicas_request::SyncMirrorReplicasRequest;
use protocol::messages::sync_mirror_replicas_response::MirrorLeaderStatus;
use protocol::mirror::MirrorState;
use state_topic::{StateTopic, mirrors_by_id};
use std::borrow::Cow;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::{Offset, TopicPartition, Uuid};

/// How long a failover waits for one last sample of a source that may still be running.
const LAST_SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the cutover of some topics goes before further attempts to reach a source that has failed.
const DEPARTURE_PRIORITY: Duration = Duration::from_secs(10);
/// How often the progress is stored while only its times change.
const IDLE_STORE_INTERVAL: Duration = Duration::from_secs(10);
/// How often the records of deleted mirrors are compared with the metadata.
const PRUNE_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// The number of messages of each kind that are shown, and the number of characters in each.
const MAX_MESSAGES: usize = 100;
const MAX_MESSAGE_CHARS: usize = 1_000;
/// The number of partitions in one request to the controller, whose records must fit in one metadata batch.
const MAX_CHANGED_PARTITIONS: usize = 2_000;
/// Configs and ACLs are read once in this many sync intervals.
const CONFIG_SYNC_INTERVALS: u32 = 5;

pub(crate) async fn run(manager: Arc<MirrorManager>, access: &LocalAccess) {
    loop {
        let result = coordinate(&manager, access).await;
        manager.progress.lock().clear();

        let pause = match result {
            Ok(()) => TICK,
            Err(error) => {
                tracing::warn!(%error, "the mirror coordinator is unavailable; retrying");
                RETRY_BACKOFF
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Runs a task for each mirror, for as long as this node is the coordinator in one epoch.
async fn coordinate(manager: &Arc<MirrorManager>, access: &LocalAccess) -> Result<(), MirrorError> {
    let Some(state_topic) = StateTopic::open(manager).await? else {
        return Ok(());
    };
    let state_topic = Rc::new(state_topic);
    let local = Rc::new(Cluster::connect(&access.bootstrap, access.options.clone(), None).await?);

    // The stored progress of each mirror stays here until the mirror's task takes it.
    let mut stored = state_topic.load().await?;
    let mut tasks = BTreeMap::new();
    let mut prune_at = Instant::now();

    while state_topic.is_leader() {
        let mirrors = mirrors_by_id(&manager.replicas.context.image())?;

        let tracked = stored.keys().chain(tasks.keys()).copied();
        let deleted: Vec<Uuid> = tracked.filter(|id| !mirrors.contains_key(id)).collect();
        for id in deleted {
            stored.remove(&id);
            tasks.remove(&id);
            manager.progress.lock().remove(&id);
            prune_at = Instant::now();
        }

        if Instant::now() >= prune_at {
            state_topic.prune_deleted_mirrors().await?;
            prune_at = Instant::now() + PRUNE_INTERVAL;
        }

        for (id, mirror) in mirrors {
            if let Entry::Vacant(entry) = tasks.entry(id) {
                let progress = stored.remove(&id).unwrap_or_default();
                let task =
                    MirrorTask::new(manager, &state_topic, &local, access, mirror, progress)?;
                entry.insert(TaskGuard(manager.spawn(task.run())));
            }
        }

        tokio::time::sleep(TICK).await;
    }
    Ok(())
}

/// The messages of one cycle. See `MirrorProgress`.
#[derive(Default)]
struct Messages {
    problems: Vec<String>,
    /// Those of `problems` that concern only topics outside the mirror's selection.
    unselected_problems: BTreeSet<String>,
    notes: Vec<String>,
    waiting_for: Vec<String>,
}

struct MirrorTask {
    manager: Arc<MirrorManager>,
    state_topic: Rc<StateTopic>,
    local: Rc<Cluster>,
    local_access: LocalAccess,
    source: Option<Rc<Cluster>>,
    mirror: Mirror,
    config: MirrorConfig,
    core: MirrorCoordinator,
    /// The progress that is known to be committed to the state topic, without its times, and when it was written.
    last_stored: Option<(StoredMirror, Instant)>,
    sampler: sampling::Sampler,
    topics: topics::TopicSync,
    groups: groups::GroupSync,
    acls: acls::AclSync,
    settings: settings::SettingsSync,
    configs_due_at: Instant,
    /// When this task started, or last found the mirror changed.
    changed_at: Instant,
    schemas: Option<schemas::SchemaSync>,
    promotion_check: promotion_check::PromotionCheck,
    cycles: usize,
    messages: Messages,
    logged_problems: Vec<Cow<'static, str>>,
}

impl MirrorTask {
    fn new(
        manager: &Arc<MirrorManager>,
        state_topic: &Rc<StateTopic>,
        local: &Rc<Cluster>,
        local_access: &LocalAccess,
        mirror: Mirror,
        mut stored: StoredMirror,
    ) -> Result<Self, MirrorError> {
        stored.copied.source_cluster_id = Some(mirror.source_cluster_id.clone());

        // After a drill, the source has been in charge all along, and this cluster knows which ACLs came from it.
        let config = parse_settings(&mirror)?;
        if config.is_failback && !config.discards_cutover && !stored.has_attached_topics {
            stored.copied.is_failing_back = true;
        }

        Ok(Self {
            manager: Arc::clone(manager),
            state_topic: Rc::clone(state_topic),
            local: Rc::clone(local),
            local_access: local_access.clone(),
            source: None,
            config,
            mirror,
            core: MirrorCoordinator::new(stored),
            last_stored: None,
            sampler: sampling::Sampler::default(),
            topics: topics::TopicSync::default(),
            groups: groups::GroupSync::default(),
            acls: acls::AclSync::default(),
            settings: settings::SettingsSync::default(),
            configs_due_at: Instant::now(),
            changed_at: Instant::now(),
            schemas: None,
            promotion_check: promotion_check::PromotionCheck::default(),
            cycles: 0,
            messages: Messages::default(),
            logged_problems: Vec::new(),
        })
    }

    /// Runs cycles and publishes their progress until the mirror is finished. A change to it ends a pause early.
    async fn run(mut self) {
        // Publish the stored progress first, because the source may take long to time out.
        if !self.mirror.state.is_finished() {
            let image = self.manager.replicas.context.image();
            self.set_topics(&image);

            if self.store().await.is_ok() {
                self.sync_replicas(&image).await;
            }
        }
        self.publish(Duration::ZERO);

        while !self.mirror.state.is_finished() {
            let started_at = Instant::now();
            if let Err(error) = self.cycle().await {
                self.messages.problems.push(error.to_string());
            }

            let pause = self.pause_after(started_at.elapsed());
            tracing::debug!(
                mirror = self.mirror.name,
                duration = ?started_at.elapsed(),
                ?pause,
                recovery_point_stall = self.core.stall_reason(),
                "finished a cycle"
            );
            self.publish(pause + started_at.elapsed());

            let _timed_out =
                tokio::time::timeout(pause, changed(&self.manager, &self.mirror)).await;
        }
    }

    /// Returns the time until the next cycle. A large mirror spends at most half its time in cycles.
    fn pause_after(&self, cycle_duration: Duration) -> Duration {
        let state = self.mirror.state;
        // Each step of a cutover takes a cycle.
        if matches!(state, MirrorState::FailingOver | MirrorState::Stopping) {
            return TICK;
        }
        // The change is not in the metadata that this cycle has used, so only the next one can act on it.
        if self.topics.has_changed {
            return TICK * 2;
        }

        let interval = self.config.sync_interval;
        if state == MirrorState::Promoting || self.core.has_departing_topics() {
            return interval.min(RETRY_BACKOFF) / 4;
        }

        let load_limit = cycle_duration.min(LOCAL_TIMEOUT);
        if state == MirrorState::Mirroring && self.core.has_transactions() {
            // A failover loses the transactions since the last cycle, so cycles are more frequent. The time spent
            // waiting for a distant source counts toward the pause.
            let short_interval = interval / 4;
            let waited = self.sampler.distant_duration.unwrap_or_default();
            let pause = short_interval.max(load_limit).saturating_sub(waited);
            return pause.max(TICK.min(short_interval));
        }

        interval.max(load_limit)
    }

    fn should_read_source(&self) -> bool {
        // Each step of a cutover takes a cycle, which a source that does not respond would stretch to its timeout.
        let is_departure_urgent =
            self.core.has_departing_topics() && self.changed_at.elapsed() < DEPARTURE_PRIORITY;
        let has_source_failed = self.source.is_none();

        match self.mirror.state {
            MirrorState::Stopping => false,
            MirrorState::Mirroring | MirrorState::Paused => {
                !(is_departure_urgent && has_source_failed)
            }
            _ => true,
        }
    }

    fn set_topics(&mut self, image: &MetadataImage) {
        let topics = image
            .mirrored_topics(&self.mirror.name)
            .map(|(topic, _)| topic);

        self.core
            .set_topics(self.manager.now(), &self.mirror, topics);
    }

    /// Returns whether the cutover of some topics can no longer be canceled, but is not complete.
    fn has_stopping_topics(&self) -> bool {
        self.mirror.state == MirrorState::Stopping || self.core.has_departing_topics()
    }

    /// Runs one cycle: reads the source, directs the replicas, commits group offsets and advances a cutover.
    async fn cycle(&mut self) -> Result<(), MirrorError> {
        let image = self.manager.replicas.context.image();
        self.reload_mirror(&image)?;
        self.cycles = self.cycles.wrapping_add(1);
        if self.mirror.state.is_finished() {
            return Ok(());
        }

        // Directives must depend only on stored progress, and the last cycle may have failed to store it.
        self.store().await?;
        self.set_topics(&image);

        if self.should_read_source() {
            let flow = self.read_source(&image).await;
            if flow.is_break() {
                return Ok(());
            }
        }

        self.sync_replicas(&image).await;
        let has_synced_groups = self.sync_groups().await?;
        self.store().await?;

        self.advance_cutover(&image, has_synced_groups).await
    }

    /// Adopts the mirror's definition in `image`, if it has changed.
    fn reload_mirror(&mut self, image: &MetadataImage) -> Result<(), MirrorError> {
        let mirror = match image.mirror(&self.mirror.name) {
            // A mirror that was created again under the same name has another ID, and a task of its own.
            Some(mirror) if mirror.id == self.mirror.id => mirror,
            _ => return Err("the mirror was deleted".into()),
        };
        if mirror.version == self.mirror.version {
            return Ok(());
        }

        tracing::info!(
            mirror = mirror.name,
            state = mirror.state.name(),
            "mirror changed"
        );
        self.last_stored = None;
        self.changed_at = Instant::now();
        if mirror.settings != self.mirror.settings {
            self.source = None;
        }

        self.config = parse_settings(&mirror)?;
        self.mirror = mirror;
        self.configs_due_at = Instant::now();
        Ok(())
    }

    /// Samples the source and copies its metadata. Returns `Break` if a change to the mirror has interrupted that.
    async fn read_source(&mut self, image: &MetadataImage) -> ControlFlow<()> {
        if let Err(error) = self.revoke_acls_of_local_topics(image).await {
            self.messages
                .problems
                .push(format!("cannot revoke copied ACLs: {error}"));
        }

        let manager = Arc::clone(&self.manager);
        let mirror = self.mirror.clone();
        let is_failing_over = mirror.state == MirrorState::FailingOver;
        let sample = tokio::select! {
            biased;
            sample = self.sync_with_source(image) => sample,
            () = changed(&manager, &mirror) => return ControlFlow::Break(()),
            // A failover takes one last sample in case the source is still running, but does not wait for it.
            () = tokio::time::sleep(LAST_SAMPLE_TIMEOUT), if is_failing_over => {
                Err("it did not respond in time".into())
            }
        };

        let problems = &mut self.messages.problems;
        if let Err(error) = &sample {
            self.source = None;
            // The source may be restarting with an authorizer.
            self.configs_due_at = Instant::now();
            problems.insert(0, format!("cannot read the source: {error}"));
        } else {
            // The report of a failover includes the problems at the last contact with the source.
            self.core.stored.last_problems = problems.iter().take(MAX_MESSAGES).cloned().collect();
        }

        self.core.on_sample(mirror.state, sample.ok());
        ControlFlow::Continue(())
    }

    /// Takes a sample of the source, and then copies its topics and, if they are due, its configs, ACLs and quotas.
    async fn sync_with_source(
        &mut self,
        image: &MetadataImage,
    ) -> Result<SourceSample, MirrorError> {
        self.topics.has_changed = false;
        let source = self.source_connection().await?;
        let mut sample = self.sample(&source).await;

        let state = self.mirror.state;
        let are_configs_due = state == MirrorState::Promoting
            || (state.is_fetching() && Instant::now() >= self.configs_due_at);
        self.sync_topics(&source, image, are_configs_due, &mut sample)
            .await?;

        if are_configs_due {
            self.sync_settings(&source).await;
            self.schedule_config_sync();
        } else if state == MirrorState::Paused && Instant::now() >= self.configs_due_at {
            // A paused mirror still serves its records, so revocations must reach them.
            let mut no_topic_changes = Vec::new();
            self.sync_acls(&source, &mut no_topic_changes).await;
            self.schedule_config_sync();
        }

        self.repeat_config_messages();
        Ok(sample)
    }

    fn schedule_config_sync(&mut self) {
        self.configs_due_at = Instant::now() + self.config.sync_interval * CONFIG_SYNC_INTERVALS;
    }

    /// Adds the messages from the last copy of the ACLs and settings, which may have been in an earlier cycle.
    fn repeat_config_messages(&mut self) {
        self.messages
            .problems
            .extend_from_slice(&self.acls.problems);
        self.messages
            .problems
            .extend_from_slice(&self.settings.problems);
        self.messages.notes.extend_from_slice(&self.acls.notes);
        self.messages.notes.extend_from_slice(&self.settings.notes);
    }

    /// Returns the connection to the source, and opens it first if there is none.
    async fn source_connection(&mut self) -> Result<Rc<Cluster>, MirrorError> {
        if let Some(source) = &self.source {
            return Ok(Rc::clone(source));
        }

        self.sampler.disconnect();
        let source = self
            .manager
            .connect_to_source(&self.config, Some(&self.mirror.source_cluster_id))
            .await?;
        source.refresh(None).await?;

        let source = Rc::new(source);
        self.source = Some(Rc::clone(&source));
        Ok(source)
    }

    /// Sends the directives to the local replicas, and passes their leaders' reports to the coordinator.
    async fn sync_replicas(&mut self, image: &MetadataImage) {
        let requests = self.replica_requests(image);
        let sends = requests
            .iter()
            .map(|(node, request)| self.send_directives(*node, request));
        let results = join_all(sends).await;

        let mut leaders = Vec::new();
        for (node, result) in requests.keys().zip(results) {
            match result {
                Ok(reported) => leaders.extend(reported),
                Err(error) => self.messages.notes.push(format!(
                    "broker {node} has not reported its partitions: {error}"
                )),
            }
        }

        // Ignore the reports of deposed leaders. If a partition still has several, the newest comes last.
        leaders.retain(|leader| {
            registration(image, leader.topic_id, leader.partition_index)
                .is_some_and(|partition| leader.leader_epoch >= partition.leader_epoch.0)
        });
        leaders.sort_by_key(|leader| leader.leader_epoch);
        self.core.on_leaders(self.mirror.state, leaders);
    }

    /// Returns a request for each live broker, with the directives for the partitions that it replicates.
    fn replica_requests(&self, image: &MetadataImage) -> BTreeMap<i32, SyncMirrorReplicasRequest> {
        let mut requests = BTreeMap::new();

        for mut directive in self.core.directives(&self.mirror) {
            let Some(partition) =
                registration(image, directive.topic_id, directive.partition_index)
            else {
                continue;
            };

            let link = image.mirror_link(directive.topic_id);
            if link.as_ref().is_some_and(|link| link.has_unknown_configs) {
                // Only the operator's configs delete records of this topic.
                directive.log_start_offset = Offset::NONE.0;
            }
            if directive.caught_up_time < 0
                && link.is_some_and(|link| !link.is_failback)
                && let Some(topic) = image.topics().by_id(directive.topic_id)
            {
                // A new leader must know for how long the first copy may have run, because tombstones expire.
                let name = TopicPartition::new(&**topic.name(), directive.partition_index);
                directive.caught_up_time = self.core.attach_time(&name).unwrap_or(-1);
            }

            for node in partition
                .replicas
                .iter()
                .filter(|node| image.is_alive(**node))
            {
                let request = requests
                    .entry(node.0)
                    .or_insert_with(|| SyncMirrorReplicasRequest {
                        mirror_id: self.mirror.id,
                        ..Default::default()
                    });
                request.replicas.push(directive.clone());
            }
        }
        requests
    }

    /// Sends directives to a broker, and returns the status of the partitions that it leads.
    async fn send_directives(
        &self,
        node: i32,
        request: &SyncMirrorReplicasRequest,
    ) -> Result<Vec<MirrorLeaderStatus<'static>>, MirrorError> {
        // The connection's list of brokers may be out of date.
        if self.local.channel(node).await.is_err() {
            self.local.refresh(Some(&[])).await?;
        }

        let frame = self.local.send(node, request).await?;
        let response = frame.decode()?.into_owned();
        check_code("SyncMirrorReplicas", response.error_code)?;
        Ok(response.leaders)
    }

    /// Writes the progress to the state topic, unless only its times have changed since a recent write.
    async fn store(&mut self) -> Result<(), MirrorError> {
        let current = self.core.stored.without_times();
        if let Some((stored, stored_at)) = &self.last_stored
            && *stored == current
            && stored_at.elapsed() < IDLE_STORE_INTERVAL
        {
            return Ok(());
        }

        // If the write fails or is canceled, it is unknown what the topic holds.
        self.last_stored = None;
        let written = self
            .state_topic
            .write(self.mirror.id, Some(&self.core.stored))
            .await;
        written.map_err(|error| format!("cannot store the mirror's progress: {error}"))?;
        self.last_stored = Some((current, Instant::now()));
        Ok(())
    }

    /// Moves a cutover to its next state if nothing blocks it, and otherwise reports what it is waiting for.
    async fn advance_cutover(
        &mut self,
        image: &MetadataImage,
        has_synced_groups: bool,
    ) -> Result<(), MirrorError> {
        let stopping_blockers = self
            .release_stopping_topics(image, has_synced_groups)
            .await?;

        let blockers = match self.mirror.state {
            MirrorState::Promoting => {
                let mut blockers = self.promotion_problems();
                blockers.extend(self.core.promotion_blockers(&self.mirror));
                if blockers.is_empty() {
                    blockers = self.failback_group_blockers().await;
                }
                self.verify_promotion(blockers)
            }
            MirrorState::FailingOver => {
                let mut blockers = self.core.failover_blockers(&self.mirror);
                blockers.extend(self.closed_topic_blocker(image));
                blockers
            }
            MirrorState::Stopping => stopping_blockers,
            MirrorState::Mirroring
            | MirrorState::Paused
            | MirrorState::Promoted
            | MirrorState::FailedOver => {
                self.messages.waiting_for = stopping_blockers;
                return Ok(());
            }
        };

        if blockers.is_empty() {
            self.enter_next_state().await
        } else {
            self.messages.waiting_for = blockers;
            Ok(())
        }
    }

    /// Makes the stopping topics writable that are ready, and returns what the others are waiting for.
    async fn release_stopping_topics(
        &self,
        image: &MetadataImage,
        has_synced_groups: bool,
    ) -> Result<Vec<String>, MirrorError> {
        if !self.has_stopping_topics() {
            return Ok(Vec::new());
        }
        // A topic becomes writable only after its groups' offsets are committed, because applications start from them.
        if !has_synced_groups {
            return Ok(self.messages.problems.clone());
        }

        self.release_topics(image).await
    }

    /// Asks the controller to advance the cutover, and waits briefly until the metadata shows that.
    async fn enter_next_state(&mut self) -> Result<(), MirrorError> {
        // Store where each partition ends before the state advances, so that a new coordinator uses the same offsets.
        if self.mirror.state != MirrorState::Stopping {
            self.core.plan_cutover(&self.mirror);
            self.note_verification_warnings();
            self.store().await?;
        }

        // A request without topics advances the cutover.
        self.send_to_controller(Vec::new()).await?;
        let _timed_out =
            tokio::time::timeout(LOCAL_TIMEOUT, changed(&self.manager, &self.mirror)).await;
        Ok(())
    }

    /// Returns the problems of this cycle that may concern a topic of the promotion.
    fn promotion_problems(&self) -> Vec<String> {
        let problems = self.messages.problems.iter();

        problems
            .filter(|problem| !self.messages.unselected_problems.contains(*problem))
            .cloned()
            .collect()
    }

    /// Reports a problem that concerns only one topic, which need not be mirrored.
    fn report_topic_problem(&mut self, topic: &str, problem: String) {
        let selection = &self.mirror.selection;

        if !selection.is_empty() && !selection.contains(topic) {
            self.messages.unselected_problems.insert(problem.clone());
        }
        self.messages.problems.push(problem);
    }

    /// Sends changes to the controller, and returns the reason for each topic that it rejects.
    async fn change_topics(
        &self,
        changes: Vec<MirrorTopicChange<'static>>,
    ) -> Result<BTreeMap<String, String>, MirrorError> {
        let mut failures = BTreeMap::new();
        for batch in batch_topic_changes(changes) {
            let rejected = self.send_to_controller(batch).await?;
            failures.extend(rejected);
        }
        Ok(failures)
    }

    /// Sends one AlterMirrorTopics request. Without topics, it advances the cutover.
    async fn send_to_controller(
        &self,
        topics: Vec<MirrorTopicChange<'static>>,
    ) -> Result<Vec<(String, String)>, MirrorError> {
        let request = AlterMirrorTopicsRequest {
            mirror: self.mirror.name.clone().into(),
            mirror_id: self.mirror.id,
            mirror_version: self.mirror.version,
            coordinator_epoch: self.state_topic.epoch.0,
            advance_cutover: topics.is_empty(),
            topics,
            ..AlterMirrorTopicsRequest::default()
        };

        let controller = &self.manager.replicas.context.controller;
        let response = controller.send_request(0, &request, LOCAL_TIMEOUT).await?;
        check_code("AlterMirrorTopics", response.error_code)?;

        let failures = response.failures.into_iter();
        Ok(failures
            .map(|failure| (failure.topic.into_owned(), failure.reason.into_owned()))
            .collect())
    }

    /// Publishes the progress, whose next update is expected after `period`.
    fn publish(&mut self, period: Duration) {
        let image = self.manager.replicas.context.image();
        let now = self.manager.now();

        // The image may show a cutover that a successor has completed, at other offsets than this task has seen.
        if self.state_topic.has_successor_in(&image) {
            self.manager.progress.lock().remove(&self.mirror.id);
            self.messages = Messages::default();
            return;
        }

        let mut progress = self.current_progress(now, &image);
        self.move_messages_to(&mut progress);
        self.log_new_problems(&progress.problems);

        let valid_until = if self.mirror.state.is_finished() {
            i64::MAX
        } else {
            now + (period * 2 + RETRY_BACKOFF).as_millis() as i64
        };
        let published = Arc::new(PublishedProgress {
            progress,
            valid_until,
        });
        self.manager
            .progress
            .lock()
            .insert(self.mirror.id, published);
    }

    /// Returns the progress of the topics and partitions, without the messages of this cycle.
    fn current_progress(&self, now: i64, image: &MetadataImage) -> MirrorProgress<'static> {
        let read_only = image
            .mirrored_topics(&self.mirror.name)
            .map(|(topic, _)| &**topic.name())
            .collect();
        let mut progress = self.core.progress(now, &self.mirror, &read_only);

        // The operator revokes access at the source on seeing a fence, so report only one that has been stored.
        if let Some((stored, _)) = &self.last_stored {
            progress.acl_fence = stored.acl_fence.clone().into();
        }
        progress.has_synced_topics =
            self.source.is_some() && !self.topics.has_changed && !self.topics.awaits_schemas;
        progress
    }

    /// Moves the messages of this cycle into `progress`.
    fn move_messages_to(&mut self, progress: &mut MirrorProgress<'static>) {
        let Messages {
            mut problems,
            notes,
            waiting_for,
            ..
        } = std::mem::take(&mut self.messages);

        // Without the source, this cycle could not find the problems of the last successful one again.
        if self.source.is_none() || self.mirror.state.is_finished() {
            let last_problems = self.core.stored.last_problems.iter();
            let earlier: Vec<String> = last_problems
                .filter(|problem| !problems.contains(problem))
                .cloned()
                .collect();
            problems.extend(earlier);
        }

        let core_notes = progress.notes.drain(..).map(Cow::into_owned);
        let all_notes = core_notes.chain(notes).collect();

        progress.notes = limit(all_notes);
        progress.problems = limit(problems);
        progress.waiting_for = limit(waiting_for);
    }

    fn log_new_problems(&mut self, problems: &[Cow<'static, str>]) {
        for problem in problems {
            if !self.logged_problems.contains(problem) {
                tracing::warn!(mirror = self.mirror.name, %problem, "mirroring is incomplete");
            }
        }
        self.logged_problems = problems.to_vec();
    }
}

fn registration(
    image: &MetadataImage,
    topic_id: Uuid,
    index: i32,
) -> Option<&PartitionRegistration> {
    image.topics().by_id(topic_id)?.partition(index)
}

/// Divides changes into batches of at most [`MAX_CHANGED_PARTITIONS`] partitions. A larger change gets its own batch.
fn batch_topic_changes(
    changes: Vec<MirrorTopicChange<'static>>,
) -> Vec<Vec<MirrorTopicChange<'static>>> {
    let mut batches = Vec::new();
    let mut batch = Vec::new();
    let mut batch_partitions = 0;

    for change in changes {
        let partitions = change.partitions.len() + change.partition_count.max(1) as usize;
        if !batch.is_empty() && batch_partitions + partitions > MAX_CHANGED_PARTITIONS {
            batches.push(std::mem::take(&mut batch));
            batch_partitions = 0;
        }

        batch.push(change);
        batch_partitions += partitions;
    }

    if !batch.is_empty() {
        batches.push(batch);
    }
    batches
}

/// Waits until the definition of a mirror changes.
async fn changed(manager: &MirrorManager, mirror: &Mirror) {
    loop {
        tokio::time::sleep(TICK).await;

        let current = manager.replicas.context.image().mirror(&mirror.name);
        if current.as_ref() != Some(mirror) {
            return;
        }
    }
}

/// Bounds messages, and removes the control characters that the source's names and errors could contain.
fn limit(mut messages: Vec<String>) -> Vec<Cow<'static, str>> {
    if messages.len() > MAX_MESSAGES {
        let omitted = messages.split_off(MAX_MESSAGES).len();
        messages.push(format!("and {omitted} more"));
    }

    messages.iter().map(|message| sanitize(message)).collect()
}

fn sanitize(message: &str) -> Cow<'static, str> {
    let printable = message.chars().filter(|character| !character.is_control());
    printable.take(MAX_MESSAGE_CHARS).collect()
}
