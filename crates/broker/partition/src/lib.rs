//! The partitions of this node, and how they follow the metadata: made, elected, reconfigured, removed.

mod assignments;
pub mod cleaner;
pub mod flush;
mod manager;
mod moves;
mod opening;
pub mod partition;
mod placement;
mod preload;
mod removal;

use crate::partition::{Checkpoints, Home, Partition, log_config};
use assignments::Assignments;
use config::{Durability, NodeConfig, TopicConfig};
use log_dirs::LogDirHandle;
use metadata::{Changes, MetadataImage, PartitionRegistration, TopicImage};
use moves::Moves;
use parking_lot::{Mutex, RwLock};
use partition_log::LogConfig;
use placement::Missing;
use removal::Renamed;
use replication::Decision;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use telemetry::TopicTraffic;
use types::{Clock, NodeId, Offset, SeededRng, TopicPartition, Uuid};

pub use moves::{Left, REST, has_short_name};
pub use partition::PartitionView;
pub use placement::Folders;
pub use preload::{Preloader, Workers};

/// The replicas on this node and the disks that they are on, as Kafka's `ReplicaManager`.
pub struct ReplicaManager {
    /// The node.
    pub context: Arc<node_context::NodeContext>,
    /// All partitions with a replica on this node.
    pub partitions: Arc<Partitions>,
    /// The log directories, including the metadata log directory.
    pub log_dirs: Arc<Vec<LogDirHandle>>,
    /// Reads segments that are not in the page cache, off the event loops.
    pub cold_reads: log_dirs::ColdReads,
}

/// Measures that a node leaves out, so that a test can show that it would notice.
#[derive(Clone, Copy, Debug, Default)]
pub struct DisabledSafetyChecks {
    /// Of its logs.
    pub logs: partition_log::DisabledSafetyChecks,
    /// Of its replicas.
    pub replicas: replication::DisabledSafetyChecks,
    /// A replica whose log dir is gone is not made anew while the partition counts on it (R47).
    pub skip_lost_replica_wait: types::NegativeControl,
}

/// A partition's folder that was found at start.
#[derive(Clone, Debug)]
pub struct Found {
    /// The index of the log directory.
    pub dir: usize,
    /// The offset below which the log is known to be on disk.
    pub recovery_point: Offset,
    /// The offset below which records are committed.
    pub high_watermark: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The offset up to which the log has been compacted.
    pub compacted_to: Offset,
    /// Whether the log directory was shut down cleanly.
    pub clean: bool,
}

/// A topic's effective settings, and its logs'.
type Settings = (Arc<TopicConfig>, Arc<LogConfig>);

/// All partitions of this node.
pub struct Partitions {
    node: NodeId,
    clock: Arc<dyn Clock>,
    /// This start of the node, in a cluster: it leads nothing before the metadata knows of it. `None` for a node that
    /// nobody could take over from.
    incarnation: OnceLock<Uuid>,
    /// Whether the metadata knows of this start.
    is_registered: AtomicBool,
    /// Measures that logs and replicas leave out, in negative controls.
    disabled_checks: DisabledSafetyChecks,
    dirs: Arc<Vec<LogDirHandle>>,
    /// One for each dir, which its partitions share.
    homes: Vec<Arc<Home>>,
    /// Whether each dir is one of log.dirs: new partitions are made in no other, as in Kafka, which looks for them in
    /// no other.
    for_logs: Vec<bool>,
    by_id: RwLock<BTreeMap<(Uuid, i32), Arc<Partition>>>,
    /// Counts of each topic's records that clients write and read here, also of partitions that have left: a count that
    /// went down when a partition leaves would look like a restart.
    traffic: Mutex<BTreeMap<Uuid, Arc<TopicTraffic>>>,
    /// Folders that no partition has been opened from yet.
    found: Mutex<BTreeMap<TopicPartition, Found>>,
    /// Of folders of one name in several log dirs, those that are not in `found`.
    twins: Mutex<Vec<(TopicPartition, Found)>>,
    /// While a start opens what it finds: whether a log dir of the last start is not here, or has failed.
    dirs_gone: AtomicBool,
    /// Partitions in log dirs that are not here, with their topics.
    away: Mutex<BTreeMap<TopicPartition, Uuid>>,
    /// The log dirs that get no new replicas, as the metadata has them.
    cordoned: Mutex<Vec<Uuid>>,
    /// Whether tiered storage is on.
    has_tiers: bool,
    /// Where partitions are that the metadata does not have there, for the controller.
    pub assignments: Assignments,
    /// Whether the records of any topic have had to name schemas since the start: most nodes need not look.
    want_schemas: AtomicBool,
    /// Whether any topic has been a compacted one since the start.
    may_be_compacted: AtomicBool,
    /// Logs that were opened ahead of their partitions.
    ahead: Preloader,
    /// Folders whose logs could not be opened, with their topic and what the checkpoints say of them. They are not
    /// touched again.
    unopened: Mutex<BTreeMap<TopicPartition, (Uuid, Found)>>,
    moves: Moves,
    rng: Mutex<SeededRng>,
}

impl Partitions {
    /// Creates an empty set. Partitions are opened when the metadata assigns them to this node.
    pub fn new(
        config: &NodeConfig,
        dirs: Arc<Vec<LogDirHandle>>,
        found: Folders,
        ahead: Preloader,
        disabled_checks: DisabledSafetyChecks,
        clock: Arc<dyn Clock>,
        rng: SeededRng,
    ) -> Self {
        let moves = Moves::new(found.futures);
        Self {
            node: NodeId(config.node_id),
            clock,
            incarnation: OnceLock::new(),
            is_registered: AtomicBool::new(false),
            for_logs: dirs.iter().map(|dir| config.log_dirs.iter().any(|path| path == dir.dir.path())).collect(),
            disabled_checks,
            has_tiers: config.tiering.is_some(),
            homes: dirs.iter().enumerate().map(|(dir, handle)| Arc::new(Home::new(dir, handle))).collect(),
            dirs,
            by_id: RwLock::new(BTreeMap::new()),
            traffic: Mutex::default(),
            found: Mutex::new(found.first),
            twins: Mutex::new(found.more),
            dirs_gone: AtomicBool::new(false),
            away: Mutex::default(),
            cordoned: Mutex::default(),
            assignments: Assignments::default(),
            want_schemas: AtomicBool::new(false),
            may_be_compacted: AtomicBool::new(false),
            ahead,
            unopened: Mutex::default(),
            moves,
            rng: Mutex::new(rng),
        }
    }

    /// One partition.
    pub fn get(&self, topic: Uuid, index: i32) -> Option<Arc<Partition>> {
        self.by_id.read().get(&(topic, index)).cloned()
    }

    /// Whether there may be topics whose records have to name schemas.
    pub fn want_schemas(&self) -> bool {
        self.want_schemas.load(Ordering::Relaxed)
    }

    /// Whether there may be logs to compact.
    pub fn may_be_compacted(&self) -> bool {
        self.may_be_compacted.load(Ordering::Relaxed)
    }

    /// Counts of a topic's records that clients have written and read here.
    pub fn traffic(&self, topic: Uuid) -> Option<Arc<TopicTraffic>> {
        self.traffic.lock().get(&topic).cloned()
    }

    /// All partitions.
    pub fn all(&self) -> Vec<Arc<Partition>> {
        self.by_id.read().values().cloned().collect()
    }

    /// All partitions, each with its topic's id and its index.
    pub fn with_keys(&self) -> Vec<((Uuid, i32), Arc<Partition>)> {
        self.by_id.read().iter().map(|(key, partition)| (*key, Arc::clone(partition))).collect()
    }

    /// The partitions of a log dir.
    pub fn in_dir(&self, dir: usize) -> Vec<Arc<Partition>> {
        self.by_id.read().values().filter(|partition| partition.dir() == dir).cloned().collect()
    }

    /// All partitions as an onlooker sees them, in order of topic id and index.
    pub fn views(&self) -> Vec<PartitionView> {
        let by_id = self.by_id.read();
        by_id.iter().map(|((topic, _), partition)| partition.view(*topic)).collect()
    }

    /// The log dir of a path that `log.dirs` names.
    pub fn dir_at(&self, path: &str) -> Option<usize> {
        let is_named = |at: &usize| self.for_logs[*at] && self.dirs[*at].dir.path() == std::path::Path::new(path);
        (0..self.dirs.len()).find(is_named)
    }

    /// Partitions of a log dir whose logs are not open, with what the checkpoints say of them, which stays: those that
    /// could not be opened, and those that the metadata has not named since the start. A node of a cluster hears of the
    /// metadata only when it has found the others.
    pub(crate) fn unopened_in(&self, dir: usize) -> Vec<(TopicPartition, Checkpoints)> {
        let told = |(tp, found): (&TopicPartition, &Found)| {
            let checkpoints = Checkpoints {
                recovery_point: found.recovery_point,
                high_watermark: found.high_watermark,
                log_start: found.log_start,
                compacted_to: found.compacted_to,
            };
            (found.dir == dir).then(|| (tp.clone(), checkpoints))
        };
        let mut all: Vec<_> = self.found.lock().iter().filter_map(told).collect();
        let arriving = self.moves.arriving.lock();
        all.extend(arriving.iter().filter(|(_, (to, _))| *to == dir).map(|(tp, (_, known))| (tp.clone(), *known)));
        all.extend(self.unopened.lock().iter().filter_map(|(tp, (_, found))| told((tp, found))));
        all
    }

    /// Whether a partition that could not be opened before is left as it is. Made anew, it would lose what is there.
    fn stays_unopened(&self, tp: &TopicPartition, registration: &PartitionRegistration) -> bool {
        let mut away = self.away.lock();
        if away.contains_key(tp) && self.may_copy_anew(registration) {
            away.remove(tp);
        }
        away.contains_key(tp) || self.unopened.lock().contains_key(tp)
    }

    /// Whether a log dir has a log that a crash left and that was not opened since.
    pub fn has_unrecovered(&self, dir: usize) -> bool {
        let is_here = |found: &Found| found.dir == dir && !found.clean;
        self.found.lock().values().any(is_here) || self.unopened.lock().values().any(|(_, found)| is_here(found))
    }

    /// The changes that partitions and their copiers are to follow. These are all topics when the metadata come to know
    /// of this start of the node: before, it has led nothing and made no lost replica anew.
    pub fn to_follow<'c>(&self, image: &MetadataImage, changes: &'c Changes) -> Cow<'c, Changes> {
        if self.becomes_registered(image) { Cow::Owned(changes.with_all_topics(image)) } else { Cow::Borrowed(changes) }
    }

    /// Follows a change of the metadata; says how many partitions were to be opened.
    pub fn publish(&self, config: &NodeConfig, image: &MetadataImage, changes: &Changes) -> usize {
        self.open_ahead(config, image);
        if let Some(own) = image.broker(self.node) {
            *self.cordoned.lock() = own.record.cordoned_log_dirs.clone().unwrap_or_default();
        }
        let (mut missing, mut renamed) = (Vec::new(), Renamed::default());
        for id in &changes.topics {
            match image.topics().by_id(*id) {
                Some(topic) => self.follow(config, image, topic, &mut missing, &mut renamed),
                None => self.remove_topic(*id, config, image, &mut renamed),
            }
        }
        // Before a new topic of an old one's name gets its folders.
        self.sync_renamed(renamed);
        let count = missing.len();
        self.open_all(missing);
        if !changes.configs.is_empty() {
            self.reconfigure(config, image, changes);
        }
        count
    }

    fn reconfigure(&self, config: &NodeConfig, image: &MetadataImage, changes: &Changes) {
        let all_brokers = changes.configs.iter().any(|(kind, _)| *kind == 4);
        let named: BTreeSet<&str> =
            changes.configs.iter().filter(|(kind, _)| *kind == 2).map(|(_, name)| name.as_str()).collect();
        let mut settings: BTreeMap<Arc<str>, Settings> = BTreeMap::new();
        for partition in self.all() {
            let name = &partition.tp.topic;
            if all_brokers || named.contains(&**name) {
                let of_topic = settings.entry(Arc::clone(name)).or_insert_with(|| self.resolve(config, image, name));
                partition.reconfigure(Arc::clone(&of_topic.0), Arc::clone(&of_topic.1));
            }
        }
    }

    /// Elects the leaders of a topic's partitions that are open, and adds those that are not to `missing`.
    fn follow<'i>(
        &self,
        config: &NodeConfig,
        image: &MetadataImage,
        topic: &'i TopicImage,
        missing: &mut Vec<Missing<'i>>,
        renamed: &mut Renamed,
    ) {
        let mut settings = None;
        for (index, registration) in topic.partitions_from(0) {
            let open = self.get(topic.id(), index);
            if !registration.replicas.contains(&self.node) {
                // Reassigned: others have it now.
                if open.is_some() {
                    self.remove_partition(topic.id(), index, renamed);
                }
                continue;
            }
            if let Some(partition) = open {
                self.elect(&partition, registration);
                continue;
            }
            let tp = TopicPartition::new(Arc::clone(topic.name()), index);
            if self.stays_unopened(&tp, registration) {
                continue;
            }
            let settings = settings.get_or_insert_with(|| self.resolve(config, image, topic.name())).clone();
            missing.push(Missing { tp, id: topic.id(), registration, settings });
        }
    }

    /// From now on this is a node of a cluster, in this start of it.
    pub fn join_cluster(&self, incarnation: Uuid) {
        self.incarnation.get_or_init(|| incarnation);
    }

    /// Whether the metadata has come to know of this start of the node.
    fn becomes_registered(&self, image: &MetadataImage) -> bool {
        let Some(incarnation) = self.incarnation.get() else { return false };
        let is_known = image.broker(self.node).is_some_and(|broker| broker.record.incarnation_id == *incarnation);
        is_known && !self.is_registered.swap(true, Ordering::AcqRel)
    }

    /// Takes over what the controller has decided about a partition. One that an earlier start of this node led is not
    /// led before the controller knows of this one: another node may lead it by now.
    fn elect(&self, partition: &Arc<Partition>, registration: &PartitionRegistration) {
        let is_known = self.incarnation.get().is_none() || self.is_registered.load(Ordering::Acquire);
        if registration.leader == self.node && !is_known {
            return;
        }
        let PartitionRegistration { replicas, isr, leader, leader_epoch, partition_epoch, .. } = registration.clone();
        let decision = Decision { leader, leader_epoch, partition_epoch, replicas, isr };
        partition.follow(self.clock.monotonic(), &decision, &self.ahead.metrics().replicas);
    }

    /// A topic's effective settings, which all of its partitions share.
    fn resolve(&self, config: &NodeConfig, image: &MetadataImage, topic: &str) -> Settings {
        let (of_topic, log) = resolve(config, image, topic);
        if of_topic.keys_have_schemas || of_topic.values_have_schemas {
            self.want_schemas.store(true, Ordering::Relaxed);
        }
        self.may_be_compacted.fetch_or(of_topic.compact, Ordering::Relaxed);
        (Arc::new(of_topic), Arc::new(LogConfig { disabled_checks: self.disabled_checks.logs, ..log }))
    }
}

/// A topic's effective settings, and what follows for its logs.
fn resolve(config: &NodeConfig, image: &MetadataImage, topic: &str) -> (TopicConfig, LogConfig) {
    let set = |kind: i8, name: &str| -> BTreeMap<String, String> {
        image.configs(kind, name).map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    };
    let (own, manager, all) = (set(2, topic), set(4, &config.node_id.to_string()), set(4, ""));
    let node = |name: &str| manager.get(name).or_else(|| all.get(name)).or_else(|| config.set.get(name)).cloned();
    let mut resolved = TopicConfig::resolve(&node, &own).unwrap_or_else(|why| {
        // Values are checked before they are accepted, so this can only be a value of another version of Kafka.
        tracing::error!(topic, %why, "topic configs cannot be read: using the defaults");
        TopicConfig::resolve(&|_| None, &BTreeMap::new()).expect("the default configs are valid")
    });
    if metadata::is_internal_topic(topic) || topic == remote_log::METADATA_TOPIC {
        // Clients build on the offsets that a group has committed, so a crash must not take them back. Segments are
        // removed from the disk once the metadata of tiered storage say that they are copied.
        (resolved.durability, resolved.tiers) = (Durability::Fsync, None);
    }
    let expiration_ms = node("producer.id.expiration.ms").and_then(|value| value.parse().ok()).unwrap_or(86_400_000);
    let log = log_config(&resolved, expiration_ms);
    (resolved, log)
}
