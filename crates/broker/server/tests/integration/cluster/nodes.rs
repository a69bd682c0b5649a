//! Test cluster harness. Each node has its own directory and ports, which persist across restarts.

use client::{Admin, Client, ClientOptions, PartitionRecords};
use config::{NodeConfig, Properties};
use metadata::MetadataVersion;
use partition_log::RealDisk;
use raft_runtime::{BootstrapSnapshot, format_log_dirs, initial_voter};
use record::control::Voters;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use test_util::{ReservedPort, TempDir};
use thalweg_server::{Node, NodeEnvironment};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use types::{Clock, MonotonicTime, Timestamp, Uuid};

/// Configs that let a single node create its internal topics.
pub(crate) const SINGLE_NODE_CONFIGS: [(&str, &str); 8] = [
    ("offsets.topic.replication.factor", "1"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("transaction.state.log.num.partitions", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
    ("share.coordinator.state.topic.min.isr", "1"),
    ("share.coordinator.state.topic.num.partitions", "1"),
];

/// The IDs of a test's first and second cluster.
const CLUSTER_IDS: [&str; 3] = [
    "4L6g3nShT-eMCtK--X86sw",
    "c2Vjb25kLWNsdXN0ZXItaQ",
    "dGhpcmQtY2x1c3Rlci1pZA",
];
/// Timeout for waits. Generous because the machine may be very busy.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

struct ClusterNode {
    /// An index into [`CLUSTER_IDS`].
    cluster: usize,
    node: Option<Node>,
    dir: TempDir,
    client_port: ReservedPort,
    controller_port: ReservedPort,
    /// The port of the node's optional second listener, which some tests use as the inter-broker listener.
    inter_broker_port: ReservedPort,
    start_count: u64,
}

/// The initial layout of the metadata quorum.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum QuorumLayout {
    /// A static quorum with this many voters.
    Static(usize),
    /// Node 1 is the only voter, and the others are controllers that may join.
    Dynamic,
    /// Node 1 is controller-only, and the others are broker-only.
    DedicatedController,
    /// A single node without a controller listener.
    Standalone,
}

/// A real clock whose wall time can be moved ahead.
#[derive(Debug)]
struct AdvanceableClock(Arc<dyn Clock>, Arc<AtomicI64>);

impl Clock for AdvanceableClock {
    fn wall_time(&self) -> Timestamp {
        self.0
            .wall_time()
            .plus_millis(self.1.load(Ordering::Relaxed))
    }
    fn monotonic(&self) -> MonotonicTime {
        self.0.monotonic()
    }
}

/// A test cluster with nodes 1, 2 and so on.
pub(crate) struct Cluster {
    members: Vec<ClusterNode>,
    quorum: QuorumLayout,
    /// Extra configs for every node.
    configs: Vec<(&'static str, &'static str)>,
    /// Offset added to every node's wall clock, in milliseconds.
    clock_offset_ms: Arc<AtomicI64>,
    /// The feature levels that the nodes are formatted with.
    features: FeatureLevels,
    /// The name of a second listener for clients, if the nodes have one.
    second_listener: Option<&'static str>,
}

/// Feature levels by name.
pub(crate) type FeatureLevels = BTreeMap<&'static str, i16>;

/// Returns the feature levels of a new cluster at `version`.
pub(crate) fn features_at(version: MetadataVersion) -> FeatureLevels {
    version
        .initial_features()
        .chain([(metadata::METADATA_VERSION, version.level())])
        .collect()
}

impl Cluster {
    pub(crate) fn start(name: &str, nodes: i32) -> Cluster {
        Self::start_with(name, nodes, nodes, &[])
    }

    /// Starts a cluster of `nodes` nodes. The first `controllers` nodes are also controllers, and the rest are
    /// broker-only. `configs` is added to every node's configuration.
    pub(crate) fn start_with(
        name: &str,
        nodes: i32,
        controllers: i32,
        configs: &[(&'static str, &'static str)],
    ) -> Cluster {
        Self::start_with_quorum(
            name,
            nodes,
            QuorumLayout::Static(
                usize::try_from(controllers).expect("the controller count should not be negative"),
            ),
            configs,
        )
    }

    pub(crate) fn start_with_quorum(
        name: &str,
        nodes: i32,
        quorum: QuorumLayout,
        configs: &[(&'static str, &'static str)],
    ) -> Cluster {
        let mut cluster = Self::format(
            name,
            nodes,
            quorum,
            configs,
            features_at(MetadataVersion::LATEST),
        );
        (1..=nodes).for_each(|id| cluster.start_node(id));
        cluster
    }

    /// Starts a cluster with another cluster ID and other topic IDs. Node 1 is its only controller.
    pub(crate) fn start_second(
        name: &str,
        nodes: i32,
        configs: &[(&'static str, &'static str)],
    ) -> Cluster {
        let mut cluster = Self::format(
            name,
            nodes,
            QuorumLayout::Static(1),
            configs,
            features_at(MetadataVersion::LATEST),
        );
        for id in 1..=nodes {
            cluster.node_mut(id).cluster = 1;
            cluster.replace_disk(id);
            cluster.start_node(id);
        }
        cluster
    }

    /// Starts a single node with another cluster ID than those of [`Cluster::start`] and [`Cluster::start_second`].
    pub(crate) fn start_third(name: &str, configs: &[(&'static str, &'static str)]) -> Cluster {
        let features = features_at(MetadataVersion::LATEST);
        let mut cluster = Self::format(name, 1, QuorumLayout::Static(1), configs, features);

        cluster.node_mut(1).cluster = 2;
        cluster.replace_disk(1);
        cluster.start_node(1);
        cluster
    }

    /// Formats the nodes without starting them.
    pub(crate) fn format(
        name: &str,
        nodes: i32,
        quorum: QuorumLayout,
        configs: &[(&'static str, &'static str)],
        features: FeatureLevels,
    ) -> Cluster {
        let member = |id: i32| {
            let dir = TempDir::new_in(
                Path::new(env!("CARGO_TARGET_TMPDIR")),
                &format!("{name}-{id}"),
            );
            let (client_port, controller_port) = (ReservedPort::new(), ReservedPort::new());
            let inter_broker_port = ReservedPort::new();
            let member = ClusterNode {
                cluster: 0,
                node: None,
                dir,
                client_port,
                controller_port,
                inter_broker_port,
                start_count: 0,
            };
            member.format(id, initial_directory_id(id), quorum, &features);
            member
        };
        let members = (1..=nodes).map(member).collect();
        Cluster {
            members,
            quorum,
            configs: configs.to_vec(),
            clock_offset_ms: Arc::default(),
            features,
            second_listener: None,
        }
    }

    /// Adds configs for nodes started from now on.
    pub(crate) fn add_configs(&mut self, configs: &[(&'static str, &'static str)]) {
        self.configs.extend(configs);
    }

    /// Removes the configs whose names start with `prefix`, for nodes started from now on.
    pub(crate) fn remove_configs(&mut self, prefix: &str) {
        self.configs.retain(|(name, _)| !name.starts_with(prefix));
    }

    /// Gives the nodes other random seeds, so that clusters with different `number`s generate different IDs.
    pub(crate) fn vary_seeds(&mut self, number: u64) {
        self.members
            .iter_mut()
            .for_each(|member| member.start_count += number * 100);
    }

    /// Adds a second listener for nodes started from now on.
    pub(crate) fn add_listener(&mut self, name: &'static str) {
        self.second_listener = Some(name);
    }

    /// Replaces a stopped node's disk with an empty one.
    pub(crate) fn replace_disk(&mut self, id: i32) {
        let (quorum, features) = (self.quorum, self.features.clone());
        let member = self.node_mut(id);
        std::fs::remove_dir_all(&*member.dir).expect("the directory should be removed");
        std::fs::create_dir(&*member.dir).expect("the directory should be created");
        member.format(
            id,
            Uuid(initial_directory_id(id).0 + 1_000),
            quorum,
            &features,
        );
    }

    /// Assigns a new port to a stopped controller and returns it.
    pub(crate) fn change_controller_port(&mut self, id: i32) -> u16 {
        let member = self.node_mut(id);
        member.controller_port = ReservedPort::new();
        member.controller_port.address().port()
    }

    fn node_mut(&mut self, id: i32) -> &mut ClusterNode {
        &mut self.members[usize::try_from(id - 1).expect("node IDs should start at 1")]
    }

    /// Returns a running node.
    pub(crate) fn running_node(&self, id: usize) -> &Node {
        self.members[id - 1]
            .node
            .as_ref()
            .expect("the node should be running")
    }

    /// Starts a node.
    pub(crate) fn start_node(&mut self, id: i32) {
        self.start_node_in_env(id, NodeEnvironment::real());
    }

    /// Starts a node that accesses its files through `disk`.
    pub(crate) fn start_node_on_disk(&mut self, id: i32, disk: Arc<dyn partition_log::Disk>) {
        self.start_node_in_env(
            id,
            NodeEnvironment {
                disk,
                ..NodeEnvironment::real()
            },
        );
    }

    /// Starts a node with the given environment, replacing its random seed and clock with those of the test cluster.
    pub(crate) fn start_node_in_env(&mut self, id: i32, real: NodeEnvironment) {
        let properties = self.properties(id);
        let startup =
            NodeConfig::from_properties(&properties).expect("the configuration should be valid");
        let clock_offset = Arc::clone(&self.clock_offset_ms);
        let member = self.node_mut(id);
        member.start_count += 1;
        let seed = u64::try_from(id).expect("small") * 1_000
            + member.start_count
            + member.cluster as u64 * 1_000_000;
        let environment = NodeEnvironment {
            seed,
            clock: Arc::new(AdvanceableClock(Arc::clone(&real.clock), clock_offset)),
            ..real
        };
        member.node =
            Some(Node::start(startup.config, environment).expect("the node should start"));
    }

    pub(crate) fn properties(&self, id: i32) -> Properties {
        let member = &self.members[usize::try_from(id - 1).expect("node IDs should start at 1")];
        let (clients, controllers) = (
            member.client_port.address(),
            member.controller_port.address(),
        );
        let both = (
            "broker,controller",
            format!("PLAINTEXT://{clients},CONTROLLER://{controllers}"),
        );
        let (roles, mut listeners) = match self.quorum {
            QuorumLayout::Static(count) if usize::try_from(id).is_ok_and(|id| id <= count) => both,
            QuorumLayout::Dynamic => both,
            QuorumLayout::Standalone => ("broker,controller", format!("PLAINTEXT://{clients}")),
            QuorumLayout::DedicatedController if id == 1 => {
                ("controller", format!("CONTROLLER://{controllers}"))
            }
            QuorumLayout::Static(_) | QuorumLayout::DedicatedController => {
                ("broker", format!("PLAINTEXT://{clients}"))
            }
        };
        let inter_broker = self
            .configs
            .iter()
            .find(|(key, _)| *key == "inter.broker.listener.name");
        if let Some(name) = inter_broker.map(|(_, name)| *name).or(self.second_listener) {
            listeners = format!(
                "{listeners},{name}://{}",
                member.inter_broker_port.address()
            );
        }
        let mut properties = Properties::default();
        for (name, value) in [
            ("process.roles", roles.to_owned()),
            ("node.id", id.to_string()),
            self.quorum_config(),
            ("listeners", listeners),
            (
                "controller.listener.names",
                if self.quorum == QuorumLayout::Standalone {
                    ""
                } else {
                    "CONTROLLER"
                }
                .to_owned(),
            ),
            ("log.dirs", member.dir.display().to_string()),
            ("group.initial.rebalance.delay.ms", "0".to_owned()),
        ] {
            properties.set(name, value);
        }
        self.configs
            .iter()
            .for_each(|(name, value)| properties.set(*name, *value));
        properties
    }

    fn quorum_config(&self) -> (&'static str, String) {
        let addresses = self
            .members
            .iter()
            .map(|member| member.controller_port.address());
        let voters = |count: usize| {
            let voters = addresses
                .clone()
                .take(count)
                .zip(1..)
                .map(|(address, id)| format!("{id}@{address}"));
            voters.collect::<Vec<_>>().join(",")
        };
        match self.quorum {
            QuorumLayout::Static(count) => ("controller.quorum.voters", voters(count)),
            QuorumLayout::DedicatedController => ("controller.quorum.voters", voters(1)),
            QuorumLayout::Standalone => ("controller.quorum.voters", String::new()),
            QuorumLayout::Dynamic => {
                let all: Vec<String> = addresses
                    .clone()
                    .map(|address| address.to_string())
                    .collect();
                ("controller.quorum.bootstrap.servers", all.join(","))
            }
        }
    }

    /// Advances the wall clock of all nodes.
    pub(crate) fn advance_minutes(&self, minutes: i64) {
        self.clock_offset_ms
            .fetch_add(minutes * 60_000, Ordering::Relaxed);
    }

    /// Returns the concatenated `/metrics` output of all running nodes. Requires `thalweg.metrics.listen`.
    pub(crate) async fn scrape_all_metrics(&self) -> String {
        let nodes = self
            .members
            .iter()
            .filter_map(|member| member.node.as_ref());
        let mut all = String::new();
        for address in nodes.map(|node| {
            node.metrics_addr()
                .expect("the node should have a metrics listener")
        }) {
            let mut stream = tokio::net::TcpStream::connect(address)
                .await
                .expect("the metrics listener should accept connections");
            stream
                .write_all(b"GET /metrics HTTP/1.1\r\n\r\n")
                .await
                .expect("the request should be sent");
            stream
                .read_to_string(&mut all)
                .await
                .expect("the response should be read");
        }
        all
    }

    /// Returns the addresses of all brokers.
    pub(crate) fn bootstrap_servers(&self) -> String {
        let brokers = self.members.iter().skip(usize::from(
            self.quorum == QuorumLayout::DedicatedController,
        ));
        let addresses = brokers.map(|member| member.client_port.address().to_string());
        addresses.collect::<Vec<_>>().join(",")
    }

    /// Returns the address of a node's controller listener.
    pub(crate) fn controller_address(&self, id: usize) -> String {
        self.members[id - 1].controller_port.address().to_string()
    }

    /// Returns the addresses of the inter-broker listeners.
    pub(crate) fn inter_broker_addresses(&self) -> String {
        let addresses = self
            .members
            .iter()
            .map(|member| member.inter_broker_port.address().to_string());
        addresses.collect::<Vec<_>>().join(",")
    }

    /// Returns the extension and length of each file in a partition's directory on a node.
    fn partition_files(&self, id: usize, partition: &str) -> Vec<(String, u64)> {
        let entries = std::fs::read_dir(self.log_dir(id).join(partition))
            .into_iter()
            .flatten();
        let files = entries.flatten().filter_map(|entry| {
            let kind = entry.path().extension()?.to_str()?.to_owned();
            Some((kind, entry.metadata().ok()?.len()))
        });
        files.collect()
    }

    /// Flips all bits of one byte of a file in a node's log directory.
    pub(crate) fn corrupt_byte(&self, id: usize, file: &str, at: usize) {
        let path = self.log_dir(id).join(file);
        let flipped = !std::fs::read(&path).expect("the file should exist")[at];

        // Write only that byte, because a running node may be appending to the file.
        let writable = std::fs::OpenOptions::new().write(true).open(path);
        writable
            .and_then(|file| file.write_all_at(&[flipped], at as u64))
            .expect("the file should be writable");
    }

    /// Returns the path of a node's log directory. A running node first completes its segment files.
    pub(crate) fn log_dir(&self, id: usize) -> &Path {
        let member = &self.members[id - 1];

        if let Some(node) = &member.node {
            let manager = &node.broker().replica_manager;
            for handle in manager.log_dirs.iter().filter(|dir| !dir.is_offline()) {
                let written = handle.wal.tail_cache().write_all();
                written.expect("the segments should be writable");
            }
        }

        &member.dir
    }

    /// Removes a partition's directory from a stopped node.
    pub(crate) fn remove_partition_dir(&self, id: usize, partition: &str) {
        std::fs::remove_dir_all(self.members[id - 1].dir.join(partition))
            .expect("the partition directory should exist");
    }

    /// Returns the text of a file in a node's log directory, or an empty string if it does not exist.
    pub(crate) fn read_text(&self, id: usize, file: &str) -> String {
        std::fs::read_to_string(self.members[id - 1].dir.join(file)).unwrap_or_default()
    }

    /// Returns whether a node's log directory contains this file.
    pub(crate) fn log_dir_contains_file(&self, id: usize, file: &str) -> bool {
        self.members[id - 1].dir.join(file).exists()
    }

    /// Returns whether a node's log directory has an entry whose name starts with `prefix`.
    pub(crate) fn has_entry_with_prefix(&self, id: usize, prefix: &str) -> bool {
        let entries =
            std::fs::read_dir(&*self.members[id - 1].dir).expect("the log directory should exist");
        entries
            .flatten()
            .any(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
    }

    /// Returns the bytes of a file in a node's log directory.
    pub(crate) fn read_bytes(&self, id: usize, file: &str) -> Vec<u8> {
        std::fs::read(self.log_dir(id).join(file)).expect("the file should exist")
    }

    /// Returns the total size of a partition's segments on a node.
    pub(crate) fn log_bytes(&self, id: usize, partition: &str) -> u64 {
        self.partition_files(id, partition)
            .into_iter()
            .filter(|(kind, _)| kind == "log")
            .map(|(_, len)| len)
            .sum()
    }

    /// Returns whether a partition's directory on a node has a file with this extension.
    pub(crate) fn has_file(&self, id: usize, partition: &str, kind: &str) -> bool {
        self.partition_files(id, partition)
            .iter()
            .any(|(found, _)| found == kind)
    }

    /// Returns whether a node's log directory has the clean shutdown marker.
    pub(crate) fn is_marked_clean(&self, id: usize) -> bool {
        self.log_dir_contains_file(id, ".kafka_cleanshutdown")
    }

    /// Stops a node as if it were killed.
    pub(crate) async fn kill(&mut self, id: i32) {
        let node = self
            .node_mut(id)
            .node
            .take()
            .expect("the node should be running");
        run_on_thread(move || drop(node)).await;
    }

    /// Returns the address and credentials with which a running node's own clients connect.
    pub(crate) fn internal_client_config(
        &mut self,
        id: i32,
    ) -> (String, Option<Arc<network::ClientSecurity>>) {
        let node = self
            .node_mut(id)
            .node
            .as_ref()
            .expect("the node should be running");
        node.internal_client_config()
            .expect("the node should be able to connect to itself")
    }

    /// Stops a node cleanly.
    pub(crate) async fn stop(&mut self, id: i32) {
        let node = self
            .node_mut(id)
            .node
            .take()
            .expect("the node should be running");
        run_on_thread(move || node.shutdown())
            .await
            .expect("the node should stop cleanly");
    }

    /// Waits until every running node is ready.
    pub(crate) async fn wait_ready(&self) {
        for (member, id) in self.members.iter().zip(1..) {
            let Some(node) = &member.node else {
                continue;
            };

            let is_ready = async || {
                if node.is_ready() {
                    return true;
                }
                assert_eq!(node.failure_reason(), None, "node {id} failed to start");
                false
            };
            wait_until(&format!("node {id} is ready"), is_ready).await;
        }
    }

    /// Waits until every partition of a topic has `replicas` in-sync replicas.
    pub(crate) async fn wait_in_sync(&self, topic: &str, replicas: usize) {
        let client = Client::connect(&self.bootstrap_servers(), ClientOptions::default())
            .await
            .expect("the client should connect");
        let admin = Admin::new(client);
        let are_in_sync = async || {
            let described = admin.describe_topic(topic).await;
            described.is_ok_and(|topic| {
                topic
                    .partitions
                    .iter()
                    .all(|partition| partition.isr.len() == replicas)
            })
        };
        wait_until("all replicas are in sync", are_in_sync).await;
    }
}

/// Runs `work` on a new thread without blocking this one.
async fn run_on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (done, outcome) = tokio::sync::oneshot::channel();
    let thread = std::thread::Builder::new().spawn(move || drop(done.send(work())));
    thread.expect("the thread should spawn");
    outcome.await.expect("the thread should finish")
}

pub(crate) async fn wait_until(description: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let mut ticker = tokio::time::interval(POLL_INTERVAL);
    let ticker = async {
        while !is_so().await {
            ticker.tick().await;
        }
    };
    assert!(
        tokio::time::timeout(WAIT_TIMEOUT, ticker).await.is_ok(),
        "timed out after {WAIT_TIMEOUT:?} waiting until {description}"
    );
}

/// Returns the ID of a node's initial log directory.
fn initial_directory_id(id: i32) -> Uuid {
    Uuid(0x1234_5678_9abc_def0_1234_5678_9abc_0000 + u128::from(id.unsigned_abs()))
}

impl ClusterNode {
    /// Writes the same files as the `storage format` command. In a dynamic quorum, the first voter is formatted as with
    /// `--standalone`, and every other node as with `--no-initial-controllers`.
    fn format(
        &self,
        node_id: i32,
        directory_id: Uuid,
        quorum: QuorumLayout,
        features: &FeatureLevels,
    ) {
        let address = self.controller_port.address();
        let host = address.ip().to_string();
        let founder = initial_voter(node_id, directory_id, "CONTROLLER", &host, address.port());
        let is_founder =
            matches!(quorum, QuorumLayout::Dynamic | QuorumLayout::Standalone) && node_id == 1;
        let voters = is_founder.then(|| Voters {
            voters: vec![founder],
        });
        let mut levels: Vec<_> = features.iter().filter(|(_, level)| **level > 0).collect();
        levels.sort_by_key(|(name, _)| **name != metadata::METADATA_VERSION);
        let levels: Vec<_> = levels
            .into_iter()
            .map(|(name, level)| raft_runtime::feature_level(name, *level))
            .collect();
        let snapshot = BootstrapSnapshot {
            log_dir: &self.dir,
            timestamp: Timestamp(1_790_000_000_000),
            records: &levels,
            voters: voters.as_ref(),
        };
        let log_dirs = [(snapshot.log_dir, directory_id)];
        format_log_dirs(
            &RealDisk::new(),
            CLUSTER_IDS[self.cluster],
            node_id,
            &log_dirs,
            Some(snapshot),
        )
        .expect("formatting should succeed");
    }
}

/// Parses record values as numbers.
pub(crate) fn parse_record_values(records: &PartitionRecords) -> Vec<u32> {
    let mut values = Vec::new();
    let number = |value: Option<&[u8]>| std::str::from_utf8(value?).ok()?.parse().ok();
    let mut visit = |record: &record::RecordView<'_>| {
        values.push(number(record.value).expect("the value should be a number"));
        ControlFlow::Continue(())
    };
    records
        .for_each(&mut visit)
        .expect("the records should decode");
    values
}
