//! The partitions on this node, and how they are created, assigned leaders, reconfigured and deleted as the metadata
//! changes.

mod assignments;
pub mod cleaner;
mod damage_reports;
mod deferred;
pub mod flush;
mod found_dir;
mod isr_check;
pub mod keys;
mod lifecycle;
mod log_dir_moves;
mod log_reports;
mod manager;
mod open_logs;
pub mod partition;
mod placement;
mod postponed;
mod preload;
mod rebuild;
mod removal;
mod reopen;
mod scrub;
pub mod set_aside;
mod strays;
mod topic_configs;
pub mod truncation;
pub mod unreported_losses;
mod unsynced_renames;

use crate::partition::{CheckpointOffsets, LogDirContext, Partition};
use crate::unsynced_renames::UnsyncedRenames;
use assignments::PendingDirAssignments;
use config::NodeConfig;
use damage_reports::RepairQueue;
use keys::{partition_key, topic_range};
use lifecycle::{Released, ReplicaEvent, ReplicaLifecycle, ReplicaState};
use log_dir_moves::LogDirMoves;
use log_dirs::LogDirHandle;
use log_reports::PendingLogReports;
use metadata::{MetadataChanges, MetadataImage, PartitionRegistration, TopicImage};
use node_context::{BROKER_CONFIGS, ShardedRwLock, TOPIC_CONFIGS};
use parking_lot::Mutex;
use placement::UnopenedPartition;
use replication::LeaderAndIsr;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicIsize, Ordering};
use std::sync::{Arc, OnceLock};
use telemetry::TopicTraffic;
use topic_configs::{TopicAndLogConfig, resolve_config};
use types::{Clock, NodeId, Offset, SeededRng, TopicIdPartition, TopicPartition, Uuid};

pub use found_dir::FoundPartitionDir;
pub use isr_check::IsrChecker;
pub use log_dir_moves::{IDLE_SLEEP, LeftoverFutureLog, future_dir_name_fits};
pub use open_logs::OPEN_BATCH_SIZE;
pub use partition::PartitionView;
pub use placement::FoundPartitionDirs;
pub use preload::{ParallelRunner, Preloader};
pub use scrub::Scrubber;

/// The replicas on this node and the disks that they are on. Corresponds to Kafka's `ReplicaManager`.
pub struct ReplicaManager {
    /// The node's identity and its view of the cluster.
    pub context: Arc<node_context::NodeContext>,
    /// All partitions with a replica on this node.
    pub partitions: Arc<PartitionRegistry>,
    /// The log directories, including the metadata log directory.
    pub log_dirs: Arc<Vec<LogDirHandle>>,
    /// Reads segments that are not in the page cache, off the event loops.
    pub prefetcher: log_dirs::ColdReadPrefetcher,
}

/// Safety checks that a test can disable, to prove that the test detects the failure that the check prevents.
#[derive(Clone, Copy, Debug, Default)]
pub struct DisabledSafetyChecks {
    /// The safety checks that are disabled in the partition logs.
    pub logs: partition_log::DisabledSafetyChecks,
    /// The safety checks that are disabled in the replication state machine.
    pub replicas: replication::DisabledSafetyChecks,
    /// The recovery mechanisms that are disabled in the controller.
    pub controller: controller::DisabledSafetyChecks,
    /// Allows a replica whose log directory is missing to be re-created empty, even though the partition still depends
    /// on that replica's data.
    pub allow_unsafe_replica_recreate: types::NegativeControl,
    /// Lets a voter with an empty or incomplete metadata log vote like any other.
    pub skip_voter_catch_up: types::NegativeControl,
    /// Ages stored data by the node's own clock, as Kafka does.
    pub trust_own_clock: types::NegativeControl,
}

/// All partitions of this node.
pub struct PartitionRegistry {
    node: NodeId,
    clock: Arc<dyn Clock>,
    /// The incarnation ID of this process. The node does not act as leader of any partition until the metadata contains
    /// this ID. Not set on a standalone node, because no other node can have become leader in its place.
    incarnation: OnceLock<Uuid>,
    /// Whether the metadata contains a broker registration with this process's incarnation ID.
    is_broker_registered: AtomicBool,
    /// The safety checks that a test has disabled, to prove that it detects the failures that those checks prevent.
    disabled_checks: DisabledSafetyChecks,
    dirs: Arc<Vec<LogDirHandle>>,
    /// One handle per log directory, shared by its partitions.
    dir_contexts: Vec<Arc<LogDirContext>>,
    /// Whether each directory is listed in `log.dirs`. New partitions are created only in listed directories, because
    /// Kafka would not find them anywhere else.
    is_data_dir: Vec<bool>,
    /// The number of partitions in each log directory. Signed, because a partition's removal can be counted before its
    /// move into the directory.
    counts_by_dir: Vec<AtomicIsize>,
    by_id: ShardedRwLock<BTreeMap<TopicIdPartition, Arc<Partition>>>,
    /// Per-topic produce and fetch counters. They keep the traffic of partitions that have since left this node,
    /// because a counter that decreased would look like a restart to monitoring tools.
    traffic_stats_by_topic: Mutex<BTreeMap<Uuid, Arc<TopicTraffic>>>,
    /// The state of every replica. No I/O other than reading topic IDs at startup happens under this lock.
    lifecycle: Mutex<ReplicaLifecycle>,
    /// The losses of records that an earlier process could not report, until the logs that they concern are opened.
    inherited_losses: Mutex<BTreeMap<TopicPartition, Offset>>,
    /// Duplicate partition directories in other log directories, in addition to the one that `lifecycle` has.
    duplicate_dirs: Mutex<Vec<(TopicPartition, FoundPartitionDir)>>,
    /// Whether a log directory from the previous run is missing or has failed. Set only while partitions are being
    /// opened at startup.
    has_missing_dirs: AtomicBool,
    /// The partitions in missing log directories for which no error has been logged yet.
    unreported_offline: Mutex<Vec<(TopicPartition, placement::OfflineLogDirId)>>,
    /// The log directories that get no new replicas, according to the metadata.
    cordoned: Mutex<Vec<Uuid>>,
    /// Whether tiered storage is enabled.
    is_tiering_enabled: bool,
    /// The topics that have been tiered, or have had remote segments to delete, at any time since startup.
    tiered_topics: Mutex<BTreeSet<Uuid>>,
    /// Replica locations that differ from the metadata and must be sent to the controller.
    pub assignments: PendingDirAssignments,
    /// Descriptions of damaged and leaderless replicas that must be sent to the controller.
    pub log_reports: PendingLogReports,
    repair_queue: RepairQueue,
    /// Whether schema validation has been enabled on any topic since startup. If not, the produce path skips schema
    /// checks entirely.
    may_need_schema_validation: AtomicBool,
    cleaner_queues: cleaner::CleanerQueues,
    /// Opens logs ahead of time at startup, and holds them until their partitions are brought online.
    preloader: Preloader,
    log_dir_moves: LogDirMoves,
    paused_compactions: cleaner::PausedCompactions,
    postponed: postponed::PostponedPartitions,
    deferred: Mutex<deferred::DeferredReplicas>,
    strays: strays::StrayReplicas,
    rng: Mutex<SeededRng>,
}

impl PartitionRegistry {
    /// Creates an empty registry. Partitions are opened when the metadata assigns them to this node.
    pub fn new(
        config: &NodeConfig,
        dirs: Arc<Vec<LogDirHandle>>,
        found: FoundPartitionDirs,
        preloader: Preloader,
        disabled_checks: DisabledSafetyChecks,
        clock: Arc<dyn Clock>,
        rng: SeededRng,
    ) -> Self {
        let mut missing = found.missing;
        let mut inherited_losses = BTreeMap::new();
        for (tp, end) in found.unreported_losses {
            if found.primary_dirs.contains_key(&tp) {
                inherited_losses.insert(tp, end);
            } else {
                missing.insert(tp, end);
            }
        }

        let mut is_data_dir = Vec::new();
        let mut dir_contexts = Vec::new();
        for (dir, handle) in dirs.iter().enumerate() {
            is_data_dir.push(config.log_dirs.iter().any(|path| path == handle.dir.path()));
            dir_contexts.push(Arc::new(LogDirContext::new(dir, handle)));
        }

        let log_dir_moves = LogDirMoves::new(found.future_logs);
        let cleaner_queues = cleaner::CleanerQueues::new(dirs.len());
        Self {
            node: NodeId(config.node_id),
            clock,
            incarnation: OnceLock::new(),
            is_broker_registered: AtomicBool::new(false),
            is_data_dir,
            disabled_checks,
            is_tiering_enabled: config.tiered_storage.is_some(),
            tiered_topics: Mutex::default(),
            dir_contexts,
            counts_by_dir: dirs.iter().map(|_| AtomicIsize::new(0)).collect(),
            dirs,
            by_id: ShardedRwLock::new(BTreeMap::new()),
            traffic_stats_by_topic: Mutex::default(),
            lifecycle: Mutex::new(ReplicaLifecycle::new(found.primary_dirs, missing)),
            inherited_losses: Mutex::new(inherited_losses),
            duplicate_dirs: Mutex::new(found.duplicates),
            has_missing_dirs: AtomicBool::new(false),
            unreported_offline: Mutex::default(),
            cordoned: Mutex::default(),
            assignments: PendingDirAssignments::default(),
            log_reports: PendingLogReports::default(),
            repair_queue: RepairQueue::default(),
            may_need_schema_validation: AtomicBool::new(false),
            cleaner_queues,
            preloader,
            log_dir_moves,
            paused_compactions: cleaner::PausedCompactions::default(),
            postponed: postponed::PostponedPartitions::default(),
            deferred: Mutex::default(),
            strays: strays::StrayReplicas::new(found.strays),
            rng: Mutex::new(rng),
        }
    }

    /// Returns a partition by topic ID and index.
    pub fn get(&self, topic: Uuid, index: i32) -> Option<Arc<Partition>> {
        self.get_by_key(partition_key(topic, index))
    }

    fn get_by_key(&self, key: TopicIdPartition) -> Option<Arc<Partition>> {
        self.by_id.read().get(&key).cloned()
    }

    /// Returns whether any topic may require schema validation.
    pub fn may_need_schema_validation(&self) -> bool {
        self.may_need_schema_validation.load(Ordering::Relaxed)
    }

    /// Returns whether any log may need compaction.
    pub fn may_have_compacted_topics(&self) -> bool {
        !self.cleaner_queues.topics.lock().is_empty()
    }

    /// Returns a topic's produce and fetch counters on this node.
    pub fn topic_traffic_stats(&self, topic: Uuid) -> Option<Arc<TopicTraffic>> {
        self.traffic_stats_by_topic.lock().get(&topic).cloned()
    }

    /// Returns all partitions.
    pub fn all(&self) -> Vec<Arc<Partition>> {
        self.by_id.read().values().cloned().collect()
    }

    /// Returns the number of replicas on this node.
    pub fn replica_count(&self) -> usize {
        self.by_id.read().len()
    }

    /// Returns all partitions, each with its topic ID and index.
    pub fn all_with_keys(&self) -> Vec<(TopicIdPartition, Arc<Partition>)> {
        self.by_id
            .read()
            .iter()
            .map(|(key, partition)| (*key, Arc::clone(partition)))
            .collect()
    }

    /// Returns the partitions of a topic, each with its topic ID and index.
    pub fn in_topic(&self, id: Uuid) -> Vec<(TopicIdPartition, Arc<Partition>)> {
        let by_id = self.by_id.read();
        by_id
            .range(topic_range(id))
            .map(|(key, partition)| (*key, Arc::clone(partition)))
            .collect()
    }

    /// Returns the partitions that are tiered or whose remote segments must be deleted, each with its topic ID and
    /// index. Visits no topic that has never been in either state.
    pub fn tiered_with_keys(&self) -> Vec<(TopicIdPartition, Arc<Partition>)> {
        let topics = self.tiered_topics.lock().clone();
        topics
            .into_iter()
            .flat_map(|id| self.in_topic(id))
            .filter(|(_, partition)| uses_tiering(partition))
            .collect()
    }

    /// Adds topic `id` to the tiered topics if the config of its `partition` requires that.
    fn index_if_tiered(&self, id: Uuid, partition: &Partition) {
        if uses_tiering(partition) {
            self.tiered_topics.lock().insert(id);
        }
    }

    /// Returns the partitions in a log directory.
    pub fn in_dir(&self, dir: usize) -> Vec<Arc<Partition>> {
        self.by_id
            .read()
            .values()
            .filter(|partition| partition.log_dir_index() == dir)
            .cloned()
            .collect()
    }

    /// Returns a snapshot of every partition, ordered by topic ID and index.
    pub fn snapshots(&self) -> Vec<PartitionView> {
        let by_id = self.by_id.read();
        by_id
            .iter()
            .map(|(key, partition)| partition.view(key.topic_id))
            .collect()
    }

    /// Returns whether the log directory with this index is in `log.dirs`, and so not only for the metadata log.
    pub fn is_data_dir(&self, dir: usize) -> bool {
        self.is_data_dir[dir]
    }

    /// Returns the index of the log directory at `path`, if `log.dirs` lists it. Relative paths, here and in `log.dirs`,
    /// start at the working directory.
    pub fn dir_index_by_path(&self, path: &str) -> Option<usize> {
        let wanted = std::path::absolute(path).ok()?;

        (0..self.dirs.len()).find(|&dir| {
            let listed = std::path::absolute(self.dirs[dir].dir.path());
            self.is_data_dir[dir] && listed.is_ok_and(|listed| listed == wanted)
        })
    }

    /// Returns the partitions in a log directory whose logs are not open, with their checkpointed offsets. New
    /// checkpoint files must preserve these offsets.
    ///
    /// A log is not open if opening it failed, or if the metadata has not listed its partition since startup. Metadata
    /// can take a while to arrive, because a node in a cluster must first reach the other nodes.
    pub(crate) fn unopened_partitions_in(
        &self,
        dir: usize,
    ) -> Vec<(TopicPartition, CheckpointOffsets)> {
        let mut unopened = Vec::new();

        for (tp, (target_dir, checkpoints)) in self.log_dir_moves.incoming_partitions.lock().iter()
        {
            if *target_dir == dir {
                unopened.push((tp.clone(), *checkpoints));
            }
        }

        for (tp, state) in self.lifecycle.lock().unsettled() {
            if let Some(found) = state.unopened_log()
                && found.dir == dir
            {
                let checkpoints = CheckpointOffsets {
                    recovery_point: found.recovery_point,
                    synced_offset: found.synced_offset,
                    high_watermark: found.high_watermark,
                    log_start: found.log_start,
                    cleaner_offset: found.cleaner_offset,
                };
                unopened.push((tp.clone(), checkpoints));
            }
        }

        unopened
    }

    /// Applies an event to a replica. If that abandons a rebuild, its quarantined files are kept as strays.
    fn on_replica_event(&self, tp: &TopicPartition, event: ReplicaEvent) {
        let released = self.lifecycle.lock().apply(tp, event);

        match released {
            Released::Nothing => {}
            Released::Quarantines(quarantines) => {
                for quarantine in quarantines {
                    self.keep_damaged_dir(tp, quarantine.path, quarantine.dir);
                }
            }
            Released::DeletedDir(_) => {
                unreachable!("only the deferred rename releases the directory of {tp}")
            }
        }
    }

    /// Returns whether a partition that is not open may be opened or created. It may not if its log is damaged or in a
    /// missing log directory, because creating it again would lose its records.
    fn prepare_to_open(
        &self,
        id: Uuid,
        tp: &TopicPartition,
        registration: &PartitionRegistration,
    ) -> bool {
        let lifecycle = self.lifecycle.lock();
        let state = lifecycle.state(tp);
        let belongs_to_earlier_topic = state.topic_id().is_some_and(|owner| owner != id);
        let is_damaged = matches!(state, ReplicaState::Unopenable(_));
        let missing_log_dir = match state {
            ReplicaState::LogDirMissing { assigned, .. } => Some(*assigned),
            _ => None,
        };
        drop(lifecycle);

        // The state describes a deleted topic of the same name, which is removed before any log is opened.
        if belongs_to_earlier_topic {
            return true;
        }
        match missing_log_dir {
            Some(previously_assigned) => {
                self.try_allow_recreation(id, tp, registration, previously_assigned)
            }
            None => !is_damaged,
        }
    }

    /// Returns whether a replica whose log directory is missing may be created again, and records that decision. The
    /// replica was in the log directory `previously_assigned`.
    fn try_allow_recreation(
        &self,
        id: Uuid,
        tp: &TopicPartition,
        registration: &PartitionRegistration,
        previously_assigned: Uuid,
    ) -> bool {
        let restarts_empty = self.is_elected_without_log(previously_assigned, registration);
        if restarts_empty {
            self.keep_future_logs(tp);
        }

        let is_allowed = restarts_empty || self.can_recreate_replica(registration);
        if is_allowed {
            self.on_replica_event(tp, ReplicaEvent::RecreationAllowed);
        } else {
            self.on_log_dir_lost(id, tp, registration);
        }
        is_allowed
    }

    /// Returns whether a log directory contains a log that must be recovered at the next startup. A loss of records
    /// that the controller does not know of counts too, because the next startup may not detect it again.
    pub fn has_unrecovered_log(&self, dir: usize) -> bool {
        let is_unrecovered =
            |found: &FoundPartitionDir| found.dir == dir && !found.is_clean_shutdown;
        let has_unopened = self
            .lifecycle
            .lock()
            .unsettled()
            .any(|(_, state)| state.unopened_log().is_some_and(is_unrecovered));
        let has_untrusted = self
            .in_dir(dir)
            .iter()
            .any(|partition| partition.prevents_clean_shutdown());

        has_unopened || has_untrusted || self.log_reports.has_unsent_loss(None)
    }

    /// Returns the metadata changes that partitions and replica fetchers must apply.
    /// When this process's broker registration first appears in the metadata, all topics are reported as changed. This
    /// is needed because the node does not become leader or re-create lost replicas until it is registered.
    pub fn changes_to_apply<'c>(
        &self,
        image: &MetadataImage,
        changes: &'c MetadataChanges,
    ) -> Cow<'c, MetadataChanges> {
        if self.detect_broker_registration(image) {
            Cow::Owned(changes.with_all_topics(image))
        } else {
            Cow::Borrowed(changes)
        }
    }

    /// Applies a metadata change and returns the number of partitions that had to be opened. Once startup is complete,
    /// creates or deletes at most `dirs_per_step` replicas on disk, and leaves the other new and deleted topics to
    /// [`PartitionRegistry::run_deferred_step`].
    pub fn on_metadata_update(
        &self,
        config: &NodeConfig,
        image: &MetadataImage,
        changes: &MetadataChanges,
        dirs_per_step: usize,
    ) -> usize {
        let _applying = self.strays.metadata_lock.lock();
        self.record_stray_evidence(image, changes);
        self.preload_logs(config, image);

        if let Some(local) = image.broker(self.node) {
            *self.cordoned.lock() = local.record.cordoned_log_dirs.clone().unwrap_or_default();
        }

        let to_open = self.apply_topic_changes(config, image, changes, dirs_per_step);
        let open_count = to_open.len();
        self.open_all(to_open);

        // The second pass replaces the logs whose remaining segments turn out to be damaged too.
        for _ in 0..2 {
            self.open_all(self.review_unopened_logs(config, image, changes));
        }
        self.report_missing_dirs(Vec::new());

        if !changes.configs.is_empty() {
            self.reconfigure(config, image, changes);
        }

        open_count
    }

    /// Removes the deleted topics, and updates the open partitions of the others. Returns the partitions to open now,
    /// whose directory names are then free.
    fn apply_topic_changes<'i>(
        &self,
        config: &NodeConfig,
        image: &'i MetadataImage,
        changes: &MetadataChanges,
        dirs_per_step: usize,
    ) -> Vec<UnopenedPartition<'i>> {
        let mut renamed = UnsyncedRenames::default();
        // Defer nothing during startup, which ends by retiring every directory that no partition has opened.
        let mut allowance = if self.strays.is_startup_complete() {
            dirs_per_step
        } else {
            usize::MAX
        };

        self.remove_topics(config, image, changes, &mut allowance, &mut renamed);

        let mut to_open = Vec::new();
        for id in &changes.topics {
            if let Some(topic) = image.topics().by_id(*id) {
                let unopened = self.apply_leadership(config, image, topic, changes, &mut renamed);
                to_open.extend(self.admit_or_defer(unopened, &mut allowance, dirs_per_step));
            }
        }

        // A new partition may need the name of a deleted one whose rename was deferred.
        for partition in &to_open {
            self.rename_deleted_dir(&partition.tp, &mut renamed);
        }
        // Sync the renames of deleted partition directories before a re-created topic creates directories with the same
        // names.
        self.finish_removals(&renamed);

        to_open
    }

    /// Applies the current configs to the partitions that the changed configs affect.
    fn reconfigure(&self, config: &NodeConfig, image: &MetadataImage, changes: &MetadataChanges) {
        let partitions = if has_broker_config_change(config, changes) {
            self.all_with_keys()
        } else {
            reconfigured_topics(image, changes)
                .into_iter()
                .flat_map(|id| self.in_topic(id))
                .collect()
        };

        let mut settings_by_topic = BTreeMap::new();
        for (key, partition) in partitions {
            let settings = settings_by_topic
                .entry(key.topic_id)
                .or_insert_with(|| self.resolve_config(config, image, &partition.tp.topic));

            partition.reconfigure(Arc::clone(&settings.topic), Arc::clone(&settings.log));
            self.index_if_tiered(key.topic_id, &partition);
        }
    }

    /// Applies the state of a topic's changed partitions to the open ones, and returns those that must be opened.
    fn apply_leadership<'i>(
        &self,
        config: &NodeConfig,
        image: &MetadataImage,
        topic: &'i TopicImage,
        changes: &MetadataChanges,
        renamed: &mut UnsyncedRenames,
    ) -> Vec<UnopenedPartition<'i>> {
        let mut to_open = Vec::new();
        let mut topic_settings = None;

        for (index, registration) in changes.partitions_of(topic) {
            let needs_opening = self.apply_registration(topic, index, registration, renamed);
            if !needs_opening {
                continue;
            }

            let tp = TopicPartition::new(Arc::clone(topic.name()), index);
            let may_open = self.prepare_to_open(topic.id(), &tp, registration);
            if !may_open {
                continue;
            }

            let settings = topic_settings
                .get_or_insert_with(|| self.resolve_config(config, image, topic.name()));
            to_open.push(UnopenedPartition {
                tp,
                id: topic.id(),
                registration,
                settings: settings.clone(),
            });
        }

        to_open
    }

    /// Applies a partition's registration to its replica on this node, or removes a replica that was reassigned to
    /// another node. Returns true if the replica is assigned to this node and is not open.
    fn apply_registration(
        &self,
        topic: &TopicImage,
        index: i32,
        registration: &PartitionRegistration,
        renamed: &mut UnsyncedRenames,
    ) -> bool {
        let key = partition_key(topic.id(), index);
        let open_partition = self.get_by_key(key);

        if !registration.replicas.contains(&self.node) {
            if open_partition.is_some() {
                self.remove_partition(key, renamed);
            } else {
                let tp = TopicPartition::new(Arc::clone(topic.name()), index);
                self.remove_unopened_replica(topic.id(), &tp, registration, renamed);
            }
            return false;
        }

        let Some(partition) = open_partition else {
            return true;
        };
        let is_closed = self.close_if_rebuild_is_approved(key, &partition, registration);
        if is_closed {
            return true;
        }

        self.apply_partition_state(&partition, registration);
        self.report_and_finish_rebuild(key, &partition, registration);
        self.correct_lost_assignment(key, &partition, registration);
        false
    }

    /// Marks this node as a cluster member with the given incarnation ID.
    pub fn join_cluster(&self, incarnation: Uuid) {
        self.incarnation.get_or_init(|| incarnation);
    }

    /// Records that the broker of a quorum's only voter has registered. Other brokers learn that from the metadata.
    pub fn on_registered_locally(&self) {
        self.is_broker_registered.store(true, Ordering::Release);
    }

    /// Returns true exactly once: the first time that the metadata contains a registration with this process's
    /// incarnation ID.
    fn detect_broker_registration(&self, image: &MetadataImage) -> bool {
        let Some(incarnation) = self.incarnation.get() else {
            return false;
        };

        let is_registered = image
            .broker(self.node)
            .is_some_and(|broker| broker.record.incarnation_id == *incarnation);
        if !is_registered {
            return false;
        }

        let was_registered = self.is_broker_registered.swap(true, Ordering::AcqRel);
        !was_registered
    }

    /// Applies the controller's leader and ISR state to a partition.
    ///
    /// Does nothing if the metadata names this node as leader but does not contain this process's registration yet.
    /// Such metadata predates the restart, and another node may have become the leader since.
    fn apply_partition_state(
        &self,
        partition: &Arc<Partition>,
        registration: &PartitionRegistration,
    ) {
        if registration.leader == self.node && !self.is_metadata_current() {
            return;
        }

        // A crashed replica leaves the ISR when its broker registers. Only as a member of the ELR can it be elected
        // without rejoining the ISR first.
        let is_registered = self.is_broker_registered.load(Ordering::Acquire);
        let has_leader = registration.leader != NodeId::NONE;
        if is_registered && has_leader && !registration.elr.contains(&self.node) {
            partition.mark_confirmed();
        }

        let decision = LeaderAndIsr {
            leader: registration.leader,
            leader_epoch: registration.leader_epoch,
            partition_epoch: registration.partition_epoch,
            replicas: registration.replicas.clone(),
            isr: registration.isr.clone(),
            min_isr_cap: registration.min_isr_cap(),
        };
        partition.apply_leader_and_isr(
            self.clock.monotonic(),
            &decision,
            &self.preloader.metrics().replicas,
        );
    }

    /// Returns a topic's effective settings, which all of its partitions share.
    fn resolve_config(
        &self,
        config: &NodeConfig,
        image: &MetadataImage,
        topic: &str,
    ) -> TopicAndLogConfig {
        let (topic_config, mut log_config) = resolve_config(config, image, topic);
        log_config.disabled_checks = self.disabled_checks.logs;

        if topic_config.key_schema_validation || topic_config.value_schema_validation {
            self.may_need_schema_validation
                .store(true, Ordering::Relaxed);
        }

        if topic_config.is_compacted
            && let Some(topic) = image.topics().by_name(topic)
        {
            self.cleaner_queues.topics.lock().insert(topic.id());
        }

        TopicAndLogConfig {
            topic: Arc::new(topic_config),
            log: Arc::new(log_config),
        }
    }
}

/// Returns whether a config of this broker or a cluster-wide default has changed. Either can affect every topic.
fn has_broker_config_change(config: &NodeConfig, changes: &MetadataChanges) -> bool {
    let local_broker = config.node_id.to_string();
    changes
        .configs
        .iter()
        .any(|(kind, name)| *kind == BROKER_CONFIGS && (name.is_empty() || *name == local_broker))
}

/// Returns the IDs of the topics whose own configs, mirror link or mirror have changed.
fn reconfigured_topics(image: &MetadataImage, changes: &MetadataChanges) -> Vec<Uuid> {
    let mut topics = Vec::new();

    for name in changed_resources(changes, TOPIC_CONFIGS) {
        topics.extend(image.topics().by_name(name).map(TopicImage::id));
    }

    for link in changed_resources(changes, metadata::MIRROR_LINK_RESOURCE_TYPE) {
        if let Ok(id) = link.parse() {
            topics.extend(image.topics().by_id(id).map(TopicImage::id));
        }
    }

    for mirror in changed_resources(changes, metadata::MIRROR_RESOURCE_TYPE) {
        for (topic, _) in image.mirrored_topics(mirror) {
            topics.push(topic.id());
        }
    }

    topics
}

/// Returns the names of the resources of one type whose configs have changed.
fn changed_resources(changes: &MetadataChanges, resource_type: i8) -> impl Iterator<Item = &str> {
    changes
        .configs
        .iter()
        .filter(move |(kind, _)| *kind == resource_type)
        .map(|(_, name)| &**name)
}

fn uses_tiering(partition: &Partition) -> bool {
    partition.is_tiered() || partition.should_delete_remote()
}
