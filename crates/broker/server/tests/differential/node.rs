//! An in-process Thalweg node, configured like the Kafka broker whose responses were recorded.

use config::{NodeConfig, Properties};
use controller::VersionedRecord;
use partition_log::RealDisk;
use raft_runtime::{BootstrapSnapshot, format_log_dirs, initial_voter};
use record::control::Voters;
use std::path::Path;
use std::sync::Arc;
use test_util::TempDir;
use thalweg_server::{Node, NodeEnvironment};
use types::{Clock, MonotonicTime, Timestamp, Uuid};

const CLUSTER_ID: &str = "4L6g3nShT-eMCtK--X86sw";

/// The wall clock time at which every test node is created.
pub(crate) const START_TIME: Timestamp = Timestamp(1_790_000_000_000);

/// A real clock with a fixed start date, so that responses do not depend on when the test runs.
#[derive(Debug)]
struct FixedDateClock(Arc<dyn Clock>);

impl Clock for FixedDateClock {
    fn wall_time(&self) -> Timestamp {
        let since = self.monotonic().since(MonotonicTime(0)).as_millis();
        START_TIME.plus_millis(i64::try_from(since).unwrap_or(i64::MAX))
    }
    fn monotonic(&self) -> MonotonicTime {
        self.0.monotonic()
    }
}

/// A running node. Its directory is deleted on drop.
pub(crate) struct ThalwegTestNode {
    /// The running node. It is dropped before its directory is deleted, because it writes to that directory until it
    /// stops.
    node: Option<Node>,
    dir: TempDir,
    clock: Arc<dyn Clock>,
    start_count: u64,
    settings: &'static [(&'static str, &'static str)],
}

impl ThalwegTestNode {
    pub(crate) fn start(name: &str) -> ThalwegTestNode {
        Self::start_with(name, &[], &[])
    }

    /// Starts a node with extra configs and extra bootstrap metadata records.
    pub(crate) fn start_with(
        name: &str,
        settings: &'static [(&'static str, &'static str)],
        records: &[VersionedRecord],
    ) -> ThalwegTestNode {
        let clock = Arc::new(FixedDateClock(NodeEnvironment::real().clock));
        let dir = TempDir::new_in(Path::new(env!("CARGO_TARGET_TMPDIR")), name);
        format_storage(&dir, records);
        let mut test_node = ThalwegTestNode {
            node: None,
            dir,
            clock,
            start_count: 0,
            settings,
        };
        test_node.start_node();
        test_node
    }

    fn start_node(&mut self) {
        let mut properties = node_properties(&self.dir);
        // Disable consumer lag history. Its internal topic is created at a time that depends on the wall clock, so the
        // topic would appear in the responses of some test runs but not others.
        properties.set("thalweg.group.lag.history", "false");
        self.settings
            .iter()
            .for_each(|(name, value)| properties.set(*name, *value));
        let startup =
            NodeConfig::from_properties(&properties).expect("the configuration should be valid");
        self.start_count += 1;
        let environment = NodeEnvironment {
            clock: Arc::clone(&self.clock),
            seed: self.start_count,
            ..NodeEnvironment::real()
        };
        self.node = Some(Node::start(startup.config, environment).expect("the node should start"));
    }

    pub(crate) fn address(&self) -> String {
        self.node
            .as_ref()
            .expect("the node should be running")
            .bound_addr()
            .to_string()
    }

    /// Stops the node cleanly and restarts it.
    pub(crate) fn restart(&mut self) {
        self.node
            .take()
            .expect("the node should be running")
            .shutdown()
            .expect("the node should stop cleanly");
        self.start_node();
    }

    /// Stops the node as if it were killed, and restarts it.
    pub(crate) fn kill_and_restart(&mut self) {
        drop(self.node.take());
        self.start_node();
    }
}

/// Returns the node configuration. It matches the one that `tests/conformance/src/node.rs` uses for both Thalweg and
/// Kafka.
pub(crate) fn node_properties(dir: &Path) -> Properties {
    let mut properties = Properties::default();
    for (name, value) in [
        ("process.roles", "broker,controller"),
        ("node.id", "1"),
        ("controller.quorum.bootstrap.servers", "127.0.0.1:0"),
        (
            "listeners",
            "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
        ),
        ("advertised.listeners", "PLAINTEXT://127.0.0.1:0"),
        ("controller.listener.names", "CONTROLLER"),
        ("log.dirs", &dir.display().to_string()),
        ("offsets.topic.replication.factor", "1"),
        ("offsets.topic.num.partitions", "1"),
        ("transaction.state.log.replication.factor", "1"),
        ("transaction.state.log.min.isr", "1"),
        ("transaction.state.log.num.partitions", "1"),
        ("share.coordinator.state.topic.replication.factor", "1"),
        ("share.coordinator.state.topic.min.isr", "1"),
        ("group.initial.rebalance.delay.ms", "0"),
    ] {
        properties.set(name, value);
    }
    properties
}

/// Writes the files that `storage format --standalone` writes.
pub(crate) fn format_storage(dir: &Path, further: &[VersionedRecord]) {
    let directory_id = Uuid(0x1234_5678_9abc_def0_1234_5678_9abc_def0);
    let voters = Voters {
        voters: vec![initial_voter(
            1,
            directory_id,
            "CONTROLLER",
            "127.0.0.1",
            9093,
        )],
    };
    // The responses were recorded from a Kafka cluster formatted without eligible leader replicas.
    let levels = [
        ("metadata.version", 33),
        ("group.version", 1),
        ("share.version", 2),
        ("streams.version", 1),
        ("transaction.version", 2),
    ];
    let mut records = levels
        .map(|(name, level)| raft_runtime::feature_level(name, level))
        .to_vec();
    records.extend_from_slice(further);
    let snapshot = BootstrapSnapshot {
        log_dir: dir,
        timestamp: START_TIME,
        records: &records,
        voters: Some(&voters),
    };
    format_log_dirs(
        &RealDisk::new(),
        CLUSTER_ID,
        1,
        &[(dir, directory_id)],
        Some(snapshot),
    )
    .expect("formatting should succeed");
}
