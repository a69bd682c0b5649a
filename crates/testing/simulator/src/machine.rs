//! A simulated machine: its disk and configuration, and how its node is started, killed, powered off and stopped.

mod peer_connection;
pub(crate) mod peers;
pub(crate) mod slow_link;

use crate::clock::SimClock;
use crate::disk::FakeSyncDisk;
use crate::machine::peers::ProcessScopedTransport;
use crate::model::LOCK_MS;
use crate::negative_controls::InjectedBug;
use crate::options::{Degradation, Options, RngSubsystem, instance_rng};
use crate::swarm::Factor;
use config::{NodeConfig, Properties};
use metadata::MetadataVersion;
use network::PeerTransport;
use partition_log::{Disk, FaultyMemDisk};
use raft_runtime::{BootstrapSnapshot, format_log_dirs, initial_voter};
use record::control::Voters;
use server::{
    NetworkMode, NodeEnvironment, PeerConnections, SequentialExecutor, SteppedNode,
    TieredStorageDeps,
};
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use types::{Clock, MonotonicTime, Offset, SeededRng, Timestamp, Uuid};

const CLUSTER_IDS: [&str; 2] = ["4L6g3nShT-eMCtK--X86sw", "c2Vjb25kLWNsdXN0ZXItMg"];
const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
/// The size in bytes of each of the two regions of the write-ahead log file, in cluster runs. The size is small so that
/// a region occasionally fills up.
const WAL_REGION_BYTES: u64 = 1 << 20;
/// The client and controller ports of the first simulated machine. The ports of each further machine are
/// [`PORTS_PER_MACHINE`] higher than those of the previous one.
pub(crate) const CLIENT_PORT: u16 = 9092;
const CONTROLLER_PORT: u16 = 9093;
const PORTS_PER_MACHINE: u16 = 10;

/// How far a committer has progressed in its current group commit (one disk sync shared by many writes).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupCommitStage {
    Idle,
    Started,
    Synced,
}

/// A machine with one node.
pub(crate) struct Machine {
    pub(crate) disk: FaultyMemDisk,
    /// The ID of the metadata log directory.
    pub(crate) directory: Uuid,
    pub(crate) was_wiped: bool,
    pub(crate) node: Option<SteppedNode>,
    /// The number of log directories of the running node.
    pub(crate) log_dirs: usize,
    /// For each committer of the running node, how far its current group commit (shared disk sync) has progressed. Each
    /// log directory has several committers, so that commits overlap and finish out of order.
    pub(crate) commit_stages: Vec<GroupCommitStage>,
    /// For each committer, when its current group commit started.
    pub(crate) commit_start_times: BTreeMap<usize, MonotonicTime>,
    /// The number of disk faults that had occurred when the node started.
    pub(crate) disk_faults_at_start: u64,
    /// Whether the machine is powered off. It then sends nothing, not even a connection refusal.
    pub(crate) is_powered_off: bool,
    /// If a controlled shutdown is in progress, the time at which this node stops waiting for the other nodes.
    pub(crate) shutdown_deadline: Option<MonotonicTime>,
    pub(crate) clock: Arc<SimClock>,
    cluster_id: &'static str,
    is_standalone: bool,
    takes_backups: bool,
    partition_dirs_per_step: NonZeroUsize,
    partition_changes_per_batch: usize,
    properties: Properties,
    peer_connections: PeerConnections,
    seed_rng: SeededRng,
    control: Option<InjectedBug>,
    /// Whether one of the node's log directories was left out of `log.dirs` at startup. The data in that directory is
    /// still intact.
    pub(crate) is_missing_log_dir: bool,
    missing_dir_rng: SeededRng,
    /// The object store and connections for tiered storage.
    tiered_storage_deps: Option<TieredStorageDeps>,
    mirror_transport: Option<Arc<dyn PeerTransport>>,
    /// A token that is dropped when the node's simulated process exits, so that holders of a weak reference can detect
    /// the exit.
    process: Arc<()>,
}

impl Machine {
    /// Creates machine number `at` of the run, with a formatted disk. Does not start its node.
    pub(crate) fn new(
        options: &Options,
        at: usize,
        clock: Arc<SimClock>,
        peer_connections: PeerConnections,
        tiered_storage_deps: Option<TieredStorageDeps>,
        mirror_transport: Option<Arc<dyn PeerTransport>>,
    ) -> Result<Machine, String> {
        let generator = |subject| instance_rng(options.seed, subject, at as u64);
        let disk = FaultyMemDisk::new(generator(RngSubsystem::Disk).next_u64());
        let mut rng = generator(RngSubsystem::Configuration);
        let has_several_disks = match options.swarm {
            Some(factors) => factors.contains(Factor::SeveralDisks),
            None => rng.below(3) == 0,
        };
        let dirs: &[&str] = if has_several_disks {
            &["/d1", "/d2"]
        } else {
            &["/d1"]
        };
        let is_founder = options.nodes == 1
            || (options.has_dynamic_quorum() && at == options.controller_indexes().start);
        let cluster_id = CLUSTER_IDS[options.cluster_of(at)];
        let directory = format_storage(
            &disk,
            dirs,
            cluster_id,
            clock.wall_time(),
            at,
            is_founder,
            &mut rng,
        )?;
        let mut properties = node_properties(dirs, options, &mut rng);
        set_roles_and_listeners(&mut properties, at, options);
        set_degradation_properties(&mut properties, options);
        if options.mirror {
            properties.set("auto.create.topics.enable", "false");
            properties.set("thalweg.unclean.recovery.timeout.ms", "200");
        }
        if options.mirror && options.tiered_storage {
            properties.set("rsm.config.key.prefix", key_prefix(options.cluster_of(at)));
        }
        if options.has_factor(Factor::Acls) {
            properties.set("authorizer.class.name", STANDARD_AUTHORIZER);
            properties.set("super.users", "User:ANONYMOUS");
        }
        if options.real_clients {
            set_real_clients_properties(&mut properties);
        }
        if options.has_balancer() {
            properties.set("thalweg.balancer.enable", "true");
            properties.set("thalweg.balancer.interval.ms", "100");
            properties.set("thalweg.balancer.dead.broker.timeout.ms", "1000");
        }
        if options.has_factor(Factor::DeadNodes) {
            properties.set(
                "thalweg.unclean.recovery.timeout.ms",
                unclean_recovery_timeout_ms(options).to_string(),
            );
        }
        if options.has_factor(Factor::Backups) {
            properties.set("thalweg.backup.interval.ms", "2000");
        }
        Ok(Machine {
            disk,
            directory,
            was_wiped: false,
            node: None,
            log_dirs: 0,
            commit_stages: Vec::new(),
            commit_start_times: BTreeMap::new(),
            disk_faults_at_start: 0,
            is_powered_off: false,
            shutdown_deadline: None,
            cluster_id,
            is_standalone: options.nodes == 1,
            takes_backups: options.has_factor(Factor::Backups),
            // In every other cluster run, defer the creation and deletion of all topics with several partitions.
            partition_dirs_per_step: match options.nodes > 1 && options.seed % 2 == 1 {
                true => NonZeroUsize::MIN,
                false => NodeEnvironment::PARTITION_DIRS_PER_STEP,
            },
            partition_changes_per_batch: options.partition_changes_per_batch(),
            properties,
            peer_connections,
            clock,
            seed_rng: generator(RngSubsystem::Node),
            control: options.control,
            is_missing_log_dir: false,
            missing_dir_rng: generator(RngSubsystem::MissingLogDirs),
            tiered_storage_deps,
            mirror_transport,
            process: Arc::default(),
        })
    }

    /// Returns the client listener port of a machine.
    pub(crate) fn client_port(at: usize) -> u16 {
        Machine::controller_port(at) - CONTROLLER_PORT + CLIENT_PORT
    }

    /// Returns the controller listener port of a machine.
    pub(crate) fn controller_port(at: usize) -> u16 {
        CONTROLLER_PORT + PORTS_PER_MACHINE * u16::try_from(at).unwrap_or(0)
    }

    /// Returns the index of the machine that listens on `port`.
    pub(crate) fn index_for_port(port: u16) -> usize {
        usize::from((port - CLIENT_PORT) / PORTS_PER_MACHINE)
    }

    /// Starts the node. If `may_leave_out` is true, the last log directory is occasionally omitted from `log.dirs`.
    pub(crate) fn start(&mut self, may_leave_out: bool) -> Result<(), String> {
        let mut properties = self.properties.clone();
        let dirs = properties.get("log.dirs").unwrap_or_default().to_owned();
        self.is_missing_log_dir = false;
        if let Some((remaining_dirs, _)) = dirs
            .rsplit_once(',')
            .filter(|_| may_leave_out && self.missing_dir_rng.below(4) == 0)
        {
            properties.set("log.dirs", remaining_dirs);
            self.is_missing_log_dir = true;
        }
        let startup =
            NodeConfig::from_properties(&properties).map_err(|errors| errors.join("; "))?;
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let disk: Arc<dyn Disk> = match self.control.and_then(InjectedBug::fake_sync_mode) {
            Some(mode) => Arc::new(FakeSyncDisk { disk, mode }),
            None => disk,
        };
        if self.control == Some(InjectedBug::VoteNotPersisted) {
            erase_vote(&self.disk).map_err(|error| error.to_string())?;
        }
        self.process = Arc::default();
        let scoped = |inner| -> Arc<dyn PeerTransport> {
            Arc::new(ProcessScopedTransport {
                inner,
                process: Arc::downgrade(&self.process),
            })
        };
        let tiered_storage = self
            .tiered_storage_deps
            .clone()
            .map(|deps| TieredStorageDeps {
                transport: scoped(deps.transport),
                ..deps
            });
        let environment = NodeEnvironment {
            clock: Arc::clone(&self.clock) as Arc<dyn Clock>,
            disk,
            network: NetworkMode::Frames,
            mirror_transport: self.mirror_transport.clone().map(scoped),
            startup_runner: Arc::new(SequentialExecutor),
            partition_dirs_per_step: self.partition_dirs_per_step,
            peer_connections: Some(self.peer_connections.clone()),
            tiered_storage,
            seed: self.seed_rng.next_u64(),
            wal_half_bytes: if self.is_standalone {
                partition_log::WAL_REGION_BYTES
            } else {
                WAL_REGION_BYTES
            },
            partition_changes_per_batch: self.partition_changes_per_batch,
            disabled_checks: self
                .control
                .map(InjectedBug::disabled_checks)
                .unwrap_or_default(),
            release_memory: |_| {},
            memory_usage: || None,
        };
        let node =
            SteppedNode::start(startup.config, &environment).map_err(|error| error.to_string())?;
        if self.takes_backups {
            node.start_backups(&environment);
        }
        self.log_dirs = node.log_dirs();
        self.commit_stages = vec![GroupCommitStage::Idle; node.committers()];
        (self.is_powered_off, self.shutdown_deadline) = (false, None);
        self.node = Some(node);
        Ok(())
    }

    /// Returns the end offset of the newest metadata snapshot on disk, or 0. Listing a directory triggers no disk
    /// faults.
    pub(crate) fn snapshot_end(&self) -> Offset {
        let files = self
            .disk
            .list_entries(&Path::new("/d1").join(raft_runtime::METADATA_DIR))
            .expect("the metadata log directory should exist");
        let snapshots = files
            .iter()
            .filter_map(|file| raft::SnapshotId::parse(&file.name));
        snapshots
            .map(|snapshot| snapshot.end_offset)
            .max()
            .unwrap_or(Offset::ZERO)
    }

    /// Returns whether a disk fault has occurred since the node started.
    pub(crate) fn had_disk_fault(&self) -> bool {
        self.disk.faults_triggered() > self.disk_faults_at_start
    }

    /// Advances a committer's group commit (one disk sync shared by many writes) by one of its three stages.
    /// Returns the new stage, or `None` if there is nothing to sync.
    pub(crate) fn advance_group_commit(&mut self, committer: usize) -> Option<GroupCommitStage> {
        let node = self.node.as_mut()?;
        let stage = &mut self.commit_stages[committer];
        *stage = match *stage {
            GroupCommitStage::Idle if node.begin_commit(committer) => {
                self.commit_start_times
                    .insert(committer, self.clock.monotonic());
                GroupCommitStage::Started
            }
            GroupCommitStage::Idle => return None,
            GroupCommitStage::Started => {
                node.sync_commit(committer);
                GroupCommitStage::Synced
            }
            GroupCommitStage::Synced => {
                node.finish_commit(committer);
                GroupCommitStage::Idle
            }
        };
        Some(*stage)
    }

    /// Kills the process. Its writes remain in the page cache, but the batches in its tails are lost.
    pub(crate) fn kill(&mut self) {
        self.disk.kill_process(self.node.take());
        self.process = Arc::default();
        self.shutdown_deadline = None;
    }

    /// Simulates a power loss. `left` is the disk state that survives.
    pub(crate) fn lose_power(&mut self, left: FaultyMemDisk) {
        self.kill();
        self.is_powered_off = true;
        self.disk = left;
    }

    /// Kills the process and replaces the disk with an empty one, formatted to join the cluster.
    pub(crate) fn wipe_disk(&mut self, at: usize) -> Result<(), String> {
        self.kill();
        self.disk = FaultyMemDisk::new(self.seed_rng.next_u64());
        let dirs: Vec<&str> = self
            .properties
            .get("log.dirs")
            .unwrap_or_default()
            .split(',')
            .collect();
        self.directory = format_storage(
            &self.disk,
            &dirs,
            self.cluster_id,
            self.clock.wall_time(),
            at,
            false,
            &mut self.seed_rng,
        )?;
        self.was_wiped = true;
        Ok(())
    }

    /// Returns the configuration with which the node starts.
    pub(crate) fn config(&self) -> NodeConfig {
        NodeConfig::from_properties(&self.properties)
            .expect("the node has started with this configuration")
            .config
    }

    /// Makes the node look for the quorum's leader among all controllers, instead of taking them for the voters.
    pub(crate) fn configure_dynamic_quorum(&mut self, options: &Options) {
        self.properties.set("controller.quorum.voters", "");
        self.properties.set(
            "controller.quorum.bootstrap.servers",
            bootstrap_servers(options),
        );
    }

    /// Stops the node cleanly.
    pub(crate) fn stop(&mut self) -> Result<(), String> {
        self.process = Arc::default();
        match self.node.take() {
            Some(node) => node.stop().map_err(|error| error.to_string()),
            None => Ok(()),
        }
    }
}

/// Returns the key prefix of cluster number `cluster` in a run with a mirror.
pub(crate) fn key_prefix(cluster: usize) -> String {
    format!("cluster-{cluster}/")
}

/// Erases a node's vote and known leader for its current epoch.
fn erase_vote(disk: &FaultyMemDisk) -> std::io::Result<()> {
    let path = Path::new("/d1")
        .join(raft_runtime::METADATA_DIR)
        .join("quorum-state");
    let Some(text) = disk.read(&path)? else {
        return Ok(());
    };
    let state = raft::ElectionState::from_json(&String::from_utf8_lossy(&text))
        .map_err(std::io::Error::other)?;
    let forgetful = raft::ElectionState {
        voted: None,
        leader: None,
        ..state
    };
    let is_static = !forgetful.static_voters.is_empty();
    let layout = if is_static {
        raft::QuorumStateVersion::Static
    } else {
        raft::QuorumStateVersion::Dynamic
    };
    disk.replace_atomically(&path, forgetful.to_json(layout).as_bytes())
}

/// Returns a configuration with small limits, so that segment rolls, snapshots, retention and checkpoints occur in
/// every run.
fn node_properties(dirs: &[&str], options: &Options, rng: &mut SeededRng) -> Properties {
    let mut between = |low: u64, high: u64| (low + rng.below(high - low + 1)).to_string();
    let durability = if options.control == Some(InjectedBug::HighWatermarkFromPageCache) {
        "pagecache"
    } else {
        "fsync"
    };
    let mut properties = Properties::default();
    for (name, value) in [
        ("controller.listener.names", "CONTROLLER".to_owned()),
        ("log.dirs", dirs.join(",")),
        ("log.durability", durability.to_owned()),
        ("log.index.interval.bytes", between(50, 600)),
        ("log.index.size.max.bytes", between(32, 200)),
        (
            "log.flush.offset.checkpoint.interval.ms",
            between(300, 5_000),
        ),
        (
            "replica.high.watermark.checkpoint.interval.ms",
            between(300, 5_000),
        ),
        ("log.retention.check.interval.ms", between(300, 5_000)),
        ("log.segment.delete.delay.ms", between(100, 3_000)),
        ("offsets.topic.num.partitions", between(1, 3)),
        ("offsets.topic.replication.factor", "1".to_owned()),
        ("transaction.state.log.num.partitions", "2".to_owned()),
        ("transaction.state.log.replication.factor", "1".to_owned()),
        ("transaction.state.log.min.isr", "1".to_owned()),
        (
            "metadata.log.max.record.bytes.between.snapshots",
            between(500, 20_000),
        ),
        ("metadata.max.idle.interval.ms", between(500, 10_000)),
        ("group.share.record.lock.duration.ms", LOCK_MS.to_string()),
        (
            "group.share.min.record.lock.duration.ms",
            LOCK_MS.to_string(),
        ),
        (
            "share.coordinator.state.topic.num.partitions",
            "1".to_owned(),
        ),
        (
            "share.coordinator.state.topic.replication.factor",
            "1".to_owned(),
        ),
        ("share.coordinator.state.topic.min.isr", "1".to_owned()),
        ("group.initial.rebalance.delay.ms", between(0, 1_000)),
        ("broker.session.timeout.ms", "600000".to_owned()),
    ] {
        properties.set(name, value);
    }
    if options.has_factor(crate::swarm::Factor::WrongClocks) {
        properties.set("offsets.retention.check.interval.ms", "1000");
        properties.set(
            "transaction.remove.expired.transaction.cleanup.interval.ms",
            "1000",
        );
        // A leader with a slow clock would reject every record as being from the future.
        properties.set("log.message.timestamp.after.max.ms", i64::MAX.to_string());
    }
    if options.control == Some(InjectedBug::ElrIgnored) {
        properties.set("unclean.leader.election.enable", "true");
        // Do not wait for the log reports, from which the controller would choose a complete replica.
        properties.set("thalweg.unclean.recovery.timeout.ms", "0");
    }
    if options.tiered_storage {
        for (name, value) in [
            ("remote.log.storage.system.enable", "true".to_owned()),
            // These two values are never used to connect, because the simulator supplies its own object store.
            ("rsm.config.storage.backend.class", "S3Storage".to_owned()),
            ("rsm.config.storage.s3.bucket.name", "simulated".to_owned()),
            ("rsm.config.chunk.size", between(100, 2_000)),
            (
                "rlmm.config.remote.log.metadata.topic.num.partitions",
                between(1, 3),
            ),
            (
                "rlmm.config.remote.log.metadata.topic.replication.factor",
                options.max_replicas().to_string(),
            ),
            ("remote.log.manager.task.interval.ms", between(20, 500)),
            (
                "thalweg.remote.log.deleted.topic.retention.ms",
                between(0, 3_600_000),
            ),
        ] {
            properties.set(name, value);
        }
    }
    if options.has_factor(Factor::Deployments) {
        for name in [
            "group.min.session.timeout.ms",
            "group.consumer.min.session.timeout.ms",
            "group.consumer.session.timeout.ms",
        ] {
            properties.set(name, consumer_model::SESSION_TIMEOUT_MS.to_string());
        }
        properties.set("group.consumer.min.heartbeat.interval.ms", "400");
        properties.set("group.consumer.heartbeat.interval.ms", "400");
    }
    if options.streams {
        set_streams_properties(&mut properties, between);
    }
    // Enable metadata log retention only for even seeds. With odd seeds the log keeps growing, which gives a crash more
    // data to damage.
    if options.seed.is_multiple_of(2) {
        properties.set("metadata.log.segment.ms", "2000");
        properties.set("metadata.max.retention.ms", "5000");
    }
    properties
}

/// Returns `thalweg.unclean.recovery.timeout.ms` for a run in which a node stays dead.
pub(crate) fn unclean_recovery_timeout_ms(options: &Options) -> i64 {
    // A controller that stops waiting for the other replicas may elect one whose damage nobody has noticed.
    if options.has_factor(Factor::CorruptReplicas) {
        15_000
    } else {
        2_000
    }
}

/// Shortens the timeouts that the run's degradations are meant to exceed.
fn set_degradation_properties(properties: &mut Properties, options: &Options) {
    let degradations = options.faults.degradations;
    if degradations.contains(Degradation::SlowLinks) {
        properties.set("replica.socket.timeout.ms", "1500");
    }
    if degradations.contains(Degradation::SlowDisks) {
        let is_disabled = options.control == Some(InjectedBug::DiskStallIgnored);
        properties.set(
            "thalweg.disk.stall.timeout.ms",
            if is_disabled { "0" } else { "1000" },
        );
    }
    if options.has_factor(Factor::SlowDisks) {
        let is_disabled = options.control == Some(InjectedBug::SlowDiskIgnored);
        properties.set(
            "thalweg.disk.slow.threshold.ms",
            if is_disabled { "0" } else { "100" },
        );
    }
    if options.has_factor(Factor::LastingFaults) && options.control.is_none() {
        properties.set("thalweg.disk.stall.timeout.ms", "1000");
    }
    if degradations.contains(Degradation::CorruptReplicas) {
        let is_disabled = options.control == Some(InjectedBug::NoScrub);
        properties.set(
            "thalweg.log.scrub.interval.ms",
            if is_disabled { "0" } else { "2000" },
        );
        // A controller that stops waiting for the other replicas knowingly risks acknowledged records.
        properties.set("thalweg.unclean.recovery.timeout.ms", "3600000");
    }
    if options.control == Some(InjectedBug::NoDiskReserve) {
        properties.set("thalweg.disk.reserve.bytes", "0");
    }
}

/// Sets short timeouts for streams groups, using `between` to pick a random value from an inclusive range.
fn set_streams_properties(
    properties: &mut Properties,
    mut between: impl FnMut(u64, u64) -> String,
) {
    for (name, value) in [
        ("group.min.session.timeout.ms", "1000"),
        ("group.streams.min.heartbeat.interval.ms", "500"),
        ("group.streams.heartbeat.interval.ms", "500"),
        ("group.streams.min.session.timeout.ms", "3000"),
        ("group.streams.session.timeout.ms", "3000"),
        ("group.streams.num.standby.replicas", &between(0, 1)),
        (
            "group.streams.initial.rebalance.delay.ms",
            &between(0, 3_000),
        ),
    ] {
        properties.set(name, value);
    }
}

/// Sets short timeouts for consumer groups, and keeps the producer from creating its deleted topic.
fn set_real_clients_properties(properties: &mut Properties) {
    for (name, value) in [
        ("auto.create.topics.enable", "false"),
        ("group.min.session.timeout.ms", "1000"),
        ("group.consumer.assignment.interval.ms", "200"),
        ("group.consumer.min.heartbeat.interval.ms", "200"),
        ("group.consumer.heartbeat.interval.ms", "200"),
        ("group.consumer.min.session.timeout.ms", "2000"),
        ("group.consumer.session.timeout.ms", "2000"),
    ] {
        properties.set(name, value);
    }
}

/// Sets the node's roles and listeners and, in a cluster, the controller addresses. Clusters use short timeouts, so
/// that elections occur in every run.
fn set_roles_and_listeners(properties: &mut Properties, at: usize, options: &Options) {
    let controllers = Machine::controller_port(at);
    let clients = Machine::client_port(at);
    properties.set("node.id", (at + 1).to_string());
    let roles = [
        options
            .broker_indexes()
            .contains(&at)
            .then(|| ("broker", format!("PLAINTEXT://127.0.0.1:{clients}"))),
        options.controller_indexes().contains(&at).then(|| {
            (
                "controller",
                format!("CONTROLLER://127.0.0.1:{controllers}"),
            )
        }),
    ];
    let (roles, listeners): (Vec<&str>, Vec<String>) = roles.into_iter().flatten().unzip();
    properties.set("process.roles", roles.join(","));
    properties.set("listeners", listeners.join(","));
    if options.nodes == 1 {
        return properties.set(
            "controller.quorum.bootstrap.servers",
            format!("127.0.0.1:{controllers}"),
        );
    }
    if options.has_dynamic_quorum() {
        properties.set(
            "controller.quorum.bootstrap.servers",
            bootstrap_servers(options),
        );
        properties.set("controller.quorum.auto.join.enable", "true");
    } else {
        let voters = options
            .controller_indexes()
            .filter(|voter| options.cluster_of(*voter) == options.cluster_of(at));
        let voters: Vec<String> = voters
            .map(|at| format!("{}@{}", at + 1, controller_address(at)))
            .collect();
        properties.set("controller.quorum.voters", voters.join(","));
    }
    for (name, value) in [
        ("default.replication.factor", "3"),
        ("min.insync.replicas", "2"),
        ("offsets.topic.replication.factor", "3"),
        ("transaction.state.log.replication.factor", "3"),
        ("transaction.state.log.min.isr", "2"),
        ("share.coordinator.state.topic.replication.factor", "3"),
        ("share.coordinator.state.topic.min.isr", "2"),
        ("controller.quorum.election.timeout.ms", "200"),
        ("controller.quorum.fetch.timeout.ms", "400"),
        ("controller.quorum.request.timeout.ms", "400"),
        ("broker.heartbeat.interval.ms", "100"),
        ("broker.session.timeout.ms", "1000"),
        ("replica.lag.time.max.ms", "1500"),
        ("replica.fetch.wait.max.ms", "100"),
    ] {
        properties.set(name, value);
    }
    properties.set("num.replica.fetchers", (1 + options.seed % 3).to_string());
    if options.seed % 2 == 1 {
        // Small responses and ranges make a follower catch up in many steps. One batch per step is too slow to catch up
        // within the deadline that follows a degradation.
        let has_deadline = options.faults.degradations.iter().next().is_some()
            || options.swarm.is_some()
            || options.real_clients;
        properties.set(
            "replica.fetch.max.bytes",
            if has_deadline { "2000" } else { "200" },
        );
    }
}

fn controller_address(at: usize) -> String {
    format!("127.0.0.1:{}", Machine::controller_port(at))
}

fn bootstrap_servers(options: &Options) -> String {
    let addresses: Vec<String> = options
        .controller_indexes()
        .map(controller_address)
        .collect();
    addresses.join(",")
}

/// Writes and syncs the files that `thalweg storage format` writes. With `is_founder`, the node is the quorum's initial
/// voter. Returns the ID of the first directory.
fn format_storage(
    disk: &FaultyMemDisk,
    dirs: &[&str],
    cluster_id: &str,
    now: Timestamp,
    at: usize,
    is_founder: bool,
    rng: &mut SeededRng,
) -> Result<Uuid, String> {
    let log_dirs: Vec<_> = dirs
        .iter()
        .map(|dir| (Path::new(dir), Uuid::random(rng)))
        .collect();
    let (log_dir, directory_id) = log_dirs[0];
    let node_id = i32::try_from(at + 1).unwrap_or(i32::MAX);

    let port = Machine::controller_port(at);
    let voters = Voters {
        voters: vec![initial_voter(
            node_id,
            directory_id,
            "CONTROLLER",
            "127.0.0.1",
            port,
        )],
    };
    let snapshot = BootstrapSnapshot {
        log_dir,
        timestamp: now,
        records: &raft_runtime::initial_feature_records(MetadataVersion::LATEST),
        voters: is_founder.then_some(&voters),
    };

    format_log_dirs(disk, cluster_id, node_id, &log_dirs, Some(snapshot))
        .map_err(|error| error.to_string())?;
    Ok(directory_id)
}
