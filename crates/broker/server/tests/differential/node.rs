//! Our node in this process, with the configuration that the recorded Kafka had.

use config::{NodeConfig, Properties};
use controller::VersionedRecord;
use partition_log::{MetaProperties, RealDisk};
use record::control::{Voter, VoterEndpoint, Voters};
use std::path::Path;
use std::sync::Arc;
use test_util::Scratch;
use thalweg_server::{Environment, Node};
use types::{Clock, Monotonic, Timestamp, Uuid};

const CLUSTER_ID: &str = "4L6g3nShT-eMCtK--X86sw";

/// The day on which every test's node is made.
pub(crate) const BIRTHDAY: Timestamp = Timestamp(1_790_000_000_000);

/// A real clock, but for the date: what a node answers must not depend on when the test is run.
#[derive(Debug)]
struct SameDay(Arc<dyn Clock>);

impl Clock for SameDay {
    fn wall(&self) -> Timestamp {
        let since = self.monotonic().since(Monotonic(0)).as_millis();
        BIRTHDAY.plus_millis(i64::try_from(since).unwrap_or(i64::MAX))
    }
    fn monotonic(&self) -> Monotonic {
        self.0.monotonic()
    }
}

/// A running node; its folder goes with it.
pub(crate) struct OwnNode {
    /// Dropped first: it writes to the folder until its end.
    node: Option<Node>,
    folder: Scratch,
    clock: Arc<dyn Clock>,
    starts: u64,
    settings: &'static [(&'static str, &'static str)],
}

impl OwnNode {
    pub(crate) fn start(name: &str) -> OwnNode {
        Self::start_with(name, &[], &[])
    }

    /// With more settings, and more in the cluster's first records.
    pub(crate) fn start_with(
        name: &str,
        settings: &'static [(&'static str, &'static str)],
        records: &[VersionedRecord],
    ) -> OwnNode {
        let clock = Arc::new(SameDay(Environment::real().clock));
        let folder = Scratch::within(Path::new(env!("CARGO_TARGET_TMPDIR")), name);
        format(&folder, records);
        let mut own = OwnNode { node: None, folder, clock, starts: 0, settings };
        own.run();
        own
    }

    fn run(&mut self) {
        let mut properties = properties(&self.folder);
        // Its topic would be there at some times of the day only.
        properties.set("thalweg.group.lag.history", "false");
        self.settings.iter().for_each(|(name, value)| properties.set(*name, *value));
        let startup = NodeConfig::from_properties(&properties).expect("a sound configuration");
        self.starts += 1;
        let environment = Environment { clock: Arc::clone(&self.clock), seed: self.starts, ..Environment::real() };
        self.node = Some(Node::start(startup.config, environment).expect("the node starts"));
    }

    pub(crate) fn address(&self) -> String {
        self.node.as_ref().expect("a running node").bound().to_string()
    }

    /// Stops it cleanly and starts it again.
    pub(crate) fn restart(&mut self) {
        self.node.take().expect("a running node").shutdown().expect("a clean stop");
        self.run();
    }

    /// Leaves it as after a kill and starts it again.
    pub(crate) fn kill(&mut self) {
        drop(self.node.take());
        self.run();
    }
}

/// As `tests/conformance/src/node.rs` configures both kinds of broker.
pub(crate) fn properties(folder: &Path) -> Properties {
    let mut properties = Properties::default();
    for (name, value) in [
        ("process.roles", "broker,controller"),
        ("node.id", "1"),
        ("controller.quorum.bootstrap.servers", "127.0.0.1:0"),
        ("listeners", "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0"),
        ("advertised.listeners", "PLAINTEXT://127.0.0.1:0"),
        ("controller.listener.names", "CONTROLLER"),
        ("log.dirs", &folder.display().to_string()),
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
pub(crate) fn format(folder: &Path, further: &[VersionedRecord]) {
    let directory_id = Uuid(0x1234_5678_9abc_def0_1234_5678_9abc_def0);
    let endpoint = VoterEndpoint { name: "CONTROLLER".into(), host: "127.0.0.1".into(), port: 9093 };
    let voter = Voter {
        node: types::NodeId(1),
        directory_id,
        endpoints: vec![endpoint],
        kraft_version_min: 0,
        kraft_version_max: 1,
    };
    // The recorded answers are of a Kafka cluster that was formatted without eligible leader replicas.
    let levels = [
        ("metadata.version", 33),
        ("group.version", 1),
        ("share.version", 2),
        ("streams.version", 1),
        ("transaction.version", 2),
    ];
    let mut records = levels.map(|(name, level)| raft_runtime::feature_level(name, level)).to_vec();
    records.extend_from_slice(further);
    let voters = Voters { voters: vec![voter] };
    let written = raft_runtime::write_bootstrap(&RealDisk::new(), folder, BIRTHDAY, &records, Some(&voters));
    written.expect("the bootstrap snapshot");
    let meta = MetaProperties { cluster_id: CLUSTER_ID.into(), node_id: 1, directory_id: Some(directory_id) };
    meta.store(&RealDisk::new(), folder).expect("meta.properties");
}
