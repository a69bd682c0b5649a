//! Manages the brokers that the benchmarks compare: Thalweg (with its default durability and with Kafka's), Apache
//! Kafka, and the minimal reference broker.
//!
//! A node is started when a workload first needs it and reused by later workloads, so that a JVM is measured warm. Only
//! one broker is under load at a time; the others are idle.

use crate::cluster::{Cluster, NODE_IDS};
use crate::load::produce::{self, ProduceLoadPlan};
use crate::load::stats::StopCondition;
use crate::options::Options;
use crate::reference_broker::{IoModel, ReferenceBroker};
use crate::resource_usage;
use crate::rounds::SystemUnderTest;
use crate::tls;
use crate::wire::batch;
use crate::{admin, load, reference_broker};
use conformance::error::{ErrorContext, TestError};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::network::Network;
use conformance::node::{BrokerKind, Node};
use conformance::process::{CLIENT_DEADLINE, poll_until, run};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

/// The name used in reports for the [minimal reference broker](crate::reference_broker). The broker name constants in
/// this module are declared in the order in which reports list them.
pub const REFERENCE_BROKER: &str = "ceiling";
/// Thalweg with default settings: records acknowledged with acks=all are on disk.
pub const THALWEG: &str = "thalweg";
/// Thalweg with `log.durability=pagecache`.
pub const THALWEG_PAGECACHE: &str = "thalweg pagecache";
/// The name used in reports for the `--compare-with` build of Thalweg, running with default settings.
pub const COMPARISON_BUILD: &str = "other build";
/// The name used in reports for the `--compare-with` build of Thalweg, running with `log.durability=pagecache`.
pub const COMPARISON_BUILD_PAGECACHE: &str = "other build pagecache";
/// Apache Kafka 4.4.0.
pub const KAFKA: &str = "kafka";

/// Settings for every node: deleted topics are removed from disk immediately, and a new group does not wait for more
/// members.
const COMMON_CONFIGS: &[(&str, &str)] =
    &[("log.segment.delete.delay.ms", "0"), ("group.initial.rebalance.delay.ms", "0")];
/// The topic config that makes Kafka fsync before acknowledging acks=all.
pub const FSYNC_CONFIGS: &[(&str, &str)] = &[("flush.messages", "1")];
/// The duration of each kind of warm-up load that a JVM gets before it is measured.
const JVM_WARM_UP_DURATION: Duration = Duration::from_secs(4);

/// Selects the Thalweg configurations that a workload is run against.
#[derive(Clone, Copy)]
pub enum DurabilityModes {
    /// Thalweg with default settings.
    Default,
    /// Thalweg with `log.durability=pagecache`, which acknowledges writes without fsync, as Kafka does by default.
    PageCache,
    /// Thalweg with default settings, followed by Thalweg with `log.durability=pagecache`.
    Both,
    /// Thalweg with default settings on a TLS listener. Kafka then uses TLS too.
    Tls,
}

/// A broker under test.
pub struct BrokerUnderTest {
    /// The name under which the broker appears in reports: one of the name constants in this module, such as `KAFKA`.
    pub name: &'static str,
    /// `HOST:PORT`.
    pub address: String,
    /// The topic configs that make this broker fsync, for workloads that require it. Empty if none are needed.
    pub fsync_configs: &'static [(&'static str, &'static str)],
    data: PathBuf,
    process: BrokerProcess,
}

enum BrokerProcess {
    Node(Node),
    Reference(ReferenceBroker),
}

impl SystemUnderTest for BrokerUnderTest {
    fn name(&self) -> &'static str {
        self.name
    }
}

impl BrokerUnderTest {
    /// Returns the broker's process ID.
    pub fn pid(&self) -> u32 {
        match &self.process {
            BrokerProcess::Node(node) => node.child.pid(),
            BrokerProcess::Reference(ceiling) => ceiling.pid(),
        }
    }

    /// Returns the broker's user and system time so far.
    pub fn cpu_seconds(&self) -> Result<f64, TestError> {
        resource_usage::cpu_seconds(self.pid())
    }

    /// Returns a partition's directory.
    pub fn partition_dir(&self, topic: &str, partition: i32) -> PathBuf {
        self.data.join(format!("{topic}-{partition}"))
    }

    /// Calls [`await_partition_dirs`] on this broker's log directory.
    pub fn await_partition_dirs(&self, topic: &str, is_enough: impl Fn(usize) -> bool) -> Result<(), TestError> {
        await_partition_dirs(&self.data, topic, is_enough)
    }

    /// Deletes a topic and waits until its files are gone. Otherwise the next broker would be measured while the files
    /// are still being removed and still occupy memory.
    pub fn remove_topic(&self, topic: &str) -> Result<(), TestError> {
        admin::delete_topic(&self.address, topic)?;
        match self.process {
            BrokerProcess::Node(_) => self.await_partition_dirs(&format!("{topic}-"), |count| count == 0),
            BrokerProcess::Reference(_) => Ok(()),
        }
    }

    /// Stops the broker. Thalweg and Kafka nodes are shut down cleanly.
    pub fn stop(self) -> Result<(), TestError> {
        match self.process {
            BrokerProcess::Node(node) => node.stop(),
            BrokerProcess::Reference(_) => Ok(()),
        }
    }

    /// Kills the broker with SIGKILL.
    pub fn kill(self) -> Result<(), TestError> {
        match self.process {
            BrokerProcess::Node(node) => node.kill(),
            BrokerProcess::Reference(_) => Ok(()),
        }
    }

    /// Suspends the broker with SIGSTOP. Does nothing for the ceiling (the minimal reference broker), which uses no CPU
    /// when it has no load.
    fn pause(&self) -> Result<(), TestError> {
        match &self.process {
            BrokerProcess::Node(node) => node.child.pause(),
            BrokerProcess::Reference(_) => Ok(()),
        }
    }

    /// Sends SIGCONT to a node.
    fn resume(&self) -> Result<(), TestError> {
        match &self.process {
            BrokerProcess::Node(node) => node.child.resume(),
            BrokerProcess::Reference(_) => Ok(()),
        }
    }

    /// Returns the time from process start to the broker's first response, or zero for the minimal reference broker.
    pub fn time_to_first_response(&self) -> Duration {
        match &self.process {
            BrokerProcess::Node(node) => node.time_to_first_response,
            BrokerProcess::Reference(_) => Duration::ZERO,
        }
    }

    fn from_node(name: &'static str, node: Node, data: &Path) -> BrokerUnderTest {
        let fsync_configs = if node.kind == BrokerKind::Kafka { FSYNC_CONFIGS } else { &[] };
        BrokerUnderTest {
            name,
            address: node.address.clone(),
            fsync_configs,
            data: data.to_owned(),
            process: BrokerProcess::Node(node),
        }
    }
}

/// Waits until the number of directories in `log_dir` whose names start with `topic` satisfies `is_enough`. Directories
/// renamed for deletion are counted.
pub fn await_partition_dirs(log_dir: &Path, topic: &str, is_enough: impl Fn(usize) -> bool) -> Result<(), TestError> {
    let count = || {
        let entries = std::fs::read_dir(log_dir).context(log_dir.display())?;
        let names = entries.filter_map(|entry| Some(entry.ok()?.file_name().to_string_lossy().into_owned()));
        Ok(is_enough(names.filter(|name| name.starts_with(topic)).count()).then_some(()))
    };
    poll_until(CLIENT_DEADLINE, || format!("unexpected number of partition directories for {topic}"), count)
}

/// State that all workloads share.
pub struct BenchContext<'a> {
    /// The test harness context, which provides the working directory for files.
    pub scenario_context: &'a ScenarioContext<'a>,
    /// The command line's options.
    pub options: &'a Options,
    nodes: RefCell<BTreeMap<&'static str, Rc<BrokerUnderTest>>>,
    clusters: RefCell<BTreeMap<&'static str, Rc<Cluster>>>,
}

impl<'a> BenchContext<'a> {
    /// Creates a context with no running nodes.
    pub fn new(scenario_context: &'a ScenarioContext<'a>, options: &'a Options) -> BenchContext<'a> {
        BenchContext { scenario_context, options, nodes: RefCell::default(), clusters: RefCell::default() }
    }

    /// Returns the brokers to compare: the minimal reference broker, the Thalweg nodes and, if requested, Kafka.
    pub fn brokers_with_reference(
        &self,
        work: reference_broker::ReferenceBrokerConfig,
        ours: DurabilityModes,
    ) -> Result<Vec<Rc<BrokerUnderTest>>, TestError> {
        let mut found = vec![Rc::new(self.start_reference_broker(work)?)];
        found.extend(self.brokers_under_test(ours)?);
        Ok(found)
    }

    /// Like [`BenchContext::brokers_with_reference`], but omits the minimal reference broker. Used by workloads that
    /// the reference broker does not support.
    pub fn brokers_under_test(&self, ours: DurabilityModes) -> Result<Vec<Rc<BrokerUnderTest>>, TestError> {
        let node = |name| match (ours, name) {
            (DurabilityModes::Tls, KAFKA) => self.shared_tls_node(name, "kafka tls"),
            (DurabilityModes::Tls, COMPARISON_BUILD) => self.shared_tls_node(name, "other build tls"),
            (DurabilityModes::Tls, _) => self.shared_tls_node(name, "thalweg tls"),
            _ => self.shared_node(name),
        };
        self.broker_names(ours).into_iter().map(node).collect()
    }

    /// Returns the Thalweg clusters and, if requested, a Kafka cluster.
    pub fn clusters(&self, ours: DurabilityModes) -> Result<Vec<Rc<Cluster>>, TestError> {
        let cluster = |name| {
            if let Some(found) = self.clusters.borrow().get(name) {
                return Ok(Rc::clone(found));
            }
            let started = self.start_cluster(name, None)?;
            self.clusters.borrow_mut().insert(name, Rc::clone(&started));
            Ok(started)
        };
        self.broker_names(ours).into_iter().map(cluster).collect()
    }

    /// Stops all running clusters, and starts new ones in which each node has its own network namespace. The new
    /// clusters are meant for a single benchmark case.
    pub fn clusters_in_namespaces(&self) -> Result<Vec<Rc<Cluster>>, TestError> {
        self.clusters.borrow_mut().clear();
        self.broker_names(DurabilityModes::Default)
            .into_iter()
            .map(|name| self.start_cluster(name, Some(Network::new(NODE_IDS.len())?)))
            .collect()
    }

    fn start_cluster(&self, name: &'static str, network: Option<Network>) -> Result<Rc<Cluster>, TestError> {
        let plans = NODE_IDS.iter().map(|_| self.launch_config(name)).collect::<Result<_, _>>()?;
        Cluster::start(self.scenario_context, name, plans, network)
            .map(Rc::new)
            .context(format!("starting a three-node {name} cluster"))
    }

    /// Returns the names of the brokers that take part in a benchmark with the given Thalweg configurations.
    pub fn broker_names(&self, ours: DurabilityModes) -> Vec<&'static str> {
        let ours = match ours {
            DurabilityModes::Default | DurabilityModes::Tls => &[THALWEG][..],
            DurabilityModes::PageCache => &[THALWEG_PAGECACHE],
            DurabilityModes::Both => &[THALWEG, THALWEG_PAGECACHE],
        };
        let others = ours.iter().filter(|_| self.options.comparison_build.is_some());
        let others = others.map(|name| if *name == THALWEG { COMPARISON_BUILD } else { COMPARISON_BUILD_PAGECACHE });
        ours.iter().copied().chain(others).chain(self.options.include_kafka.then_some(KAFKA)).collect()
    }

    /// Starts the minimal reference broker in its own process.
    pub fn start_reference_broker(
        &self,
        work: reference_broker::ReferenceBrokerConfig,
    ) -> Result<BrokerUnderTest, TestError> {
        let data = self.scenario_context.path("ceiling");
        let pem = if work.io_model == IoModel::Tls { self.certificate_path()? } else { PathBuf::new() };
        let ceiling = ReferenceBroker::start(work, &data, &self.scenario_context.path("ceiling.log"), &pem)?;
        let address = ceiling.address.clone();
        Ok(BrokerUnderTest {
            name: REFERENCE_BROKER,
            address,
            fsync_configs: &[],
            data,
            process: BrokerProcess::Reference(ceiling),
        })
    }

    /// Returns the configuration for launching the broker called `name`.
    pub fn launch_config(&self, name: &str) -> Result<conformance::node::LaunchConfig, TestError> {
        let kind = if name == KAFKA { BrokerKind::Kafka } else { BrokerKind::Thalweg };
        let mut plan = self.scenario_context.launch_config_for(kind)?.with_config_file().with_benchmark_flags();
        for (key, value) in COMMON_CONFIGS {
            plan = plan.with_config(key, value);
        }
        plan.binary = self
            .options
            .comparison_build
            .clone()
            .filter(|_| [COMPARISON_BUILD, COMPARISON_BUILD_PAGECACHE].contains(&name));
        let is_pagecache = [THALWEG_PAGECACHE, COMPARISON_BUILD_PAGECACHE].contains(&name);
        Ok(if is_pagecache { plan.with_config("log.durability", "pagecache") } else { plan })
    }

    /// Starts a dedicated node for one workload.
    pub fn start_dedicated_node(
        &self,
        name: &'static str,
        plan: &conformance::node::LaunchConfig,
    ) -> Result<BrokerUnderTest, TestError> {
        if !plan.data.join("meta.properties").exists() {
            plan.format_storage(self.scenario_context, &[]).context(format!("formatting storage for {name}"))?;
        }
        let node = plan.start(self.scenario_context).context(format!("starting {name}"))?;
        Ok(BrokerUnderTest::from_node(name, node, &plan.data))
    }

    /// Runs `work`, which starts or stops a node, while all idle Kafka nodes are suspended.
    /// On a machine with few cores, the background work of a JVM with 10,000 partitions would distort the measurement.
    /// The sessions of the suspended nodes may expire, which is harmless because no load is sent to those nodes
    /// afterward.
    pub fn with_jvms_paused<T>(
        &self,
        others: &[Rc<BrokerUnderTest>],
        work: impl FnOnce() -> Result<T, TestError>,
    ) -> Result<T, TestError> {
        let shared: Vec<Rc<BrokerUnderTest>> = self.nodes.borrow().values().map(Rc::clone).collect();
        let idle = || shared.iter().chain(others).filter(|node| node.name == KAFKA);
        idle().try_for_each(|node| node.pause())?;
        let done = work();
        idle().try_for_each(|node| node.resume())?;
        done
    }

    /// Flushes all dirty pages of the file system that holds the brokers' data.
    pub fn sync_disk(&self) -> Result<(), TestError> {
        rustix::fs::syncfs(std::fs::File::open(&self.scenario_context.dir)?).context("syncfs")
    }

    /// Returns the file with a node's key and certificate, creating it on first use.
    fn certificate_path(&self) -> Result<PathBuf, TestError> {
        let dir = self.scenario_context.path("security");
        let pem = dir.join("node-1.pem");
        if !pem.exists() {
            let mut command = Command::new(external_tools::thalweg_binary()?);
            command.args(["security", "init", "--host", "localhost", "--dir"]).arg(&dir);
            run(&mut command, CLIENT_DEADLINE)?;
        }
        Ok(pem)
    }

    /// Returns a node like [`BenchContext::shared_node`], but with a TLS client listener. The node is cached under
    /// `cache_key`.
    fn shared_tls_node(&self, name: &'static str, cache_key: &'static str) -> Result<Rc<BrokerUnderTest>, TestError> {
        if let Some(found) = self.nodes.borrow().get(cache_key) {
            return Ok(Rc::clone(found));
        }
        let (pem, plan, [tls, controller]) = (
            self.certificate_path()?,
            self.launch_config(name)?,
            [(); 2].map(|()| self.scenario_context.reserve_port()),
        );
        let listeners = format!("PLAINTEXT://127.0.0.1:{},TLS://127.0.0.1:{tls}", plan.port);
        let plan = plan
            .with_config("controller.quorum.bootstrap.servers", &format!("127.0.0.1:{controller}"))
            .with_config("listeners", &format!("{listeners},CONTROLLER://127.0.0.1:{controller}"))
            .with_config("advertised.listeners", &listeners)
            .with_config("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,TLS:SSL,CONTROLLER:PLAINTEXT")
            .with_config("ssl.keystore.type", "PEM")
            .with_config("ssl.keystore.location", &pem.display().to_string());
        let mut started = self.start_dedicated_node(name, &plan)?;
        started.address = format!("{}127.0.0.1:{tls}", tls::TLS_SCHEME);
        if name == KAFKA {
            warm_up_jvm(&started).context("warming up")?;
        }
        let started = Rc::new(started);
        self.nodes.borrow_mut().insert(cache_key, Rc::clone(&started));
        Ok(started)
    }

    fn shared_node(&self, name: &'static str) -> Result<Rc<BrokerUnderTest>, TestError> {
        if let Some(found) = self.nodes.borrow().get(name) {
            return Ok(Rc::clone(found));
        }
        let started = Rc::new(self.start_dedicated_node(name, &self.launch_config(name)?)?);
        if name == KAFKA {
            warm_up_jvm(&started).context("warming up")?;
        }
        self.nodes.borrow_mut().insert(name, Rc::clone(&started));
        Ok(started)
    }

    /// Kills all nodes after a benchmark case has failed, so that later cases do not measure a node that misbehaved.
    pub fn kill_all(&self) {
        self.nodes.borrow_mut().clear();
        self.clusters.borrow_mut().clear();
    }

    /// Stops every node that still runs.
    pub fn close(self) -> Result<(), TestError> {
        for (name, node) in self.nodes.into_inner() {
            let node = Rc::try_unwrap(node).map_err(|_| TestError::Failed(format!("{name} is still in use")))?;
            node.stop().context(format!("stopping {name}"))?;
        }
        Ok(())
    }
}

/// Produces and consumes small and large batches, so that a JVM has compiled those paths before it is measured.
pub fn warm_up_jvm(on: &BrokerUnderTest) -> Result<(), TestError> {
    let topic = "warm-up";
    admin::create_topic(&on.address, topic, 2, &[])?;
    for (partition, size) in [(0, 1 << 10), (1, 64 << 10)] {
        let batch = batch::batch_of_size(size, 100);
        let plan =
            ProduceLoadPlan { topic, acks: 1, max_in_flight: 5, partitions: partition..partition + 1, batch: &batch };
        produce::run_pipelined(&on.address, &plan, &StopCondition::new(JVM_WARM_UP_DURATION, 2 << 30))?;
        load::consume::consume_repeatedly(
            &on.address,
            topic,
            partition,
            1 << 20,
            &StopCondition::new(JVM_WARM_UP_DURATION / 4, u64::MAX),
        )?;
    }
    on.remove_topic(topic)
}
