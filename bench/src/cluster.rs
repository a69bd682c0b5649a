//! A three-node cluster to run benchmarks against. The nodes have IDs 1 to 3, and each node is both a broker and a
//! controller.

use crate::resource_usage;
use crate::rounds::SystemUnderTest;
use conformance::error::{TestError, fail};
use conformance::harness::ScenarioContext;
use conformance::network::{Network, NetworkPartitionDirection};
use conformance::node::LaunchConfig;
use conformance::process::{CLIENT_DEADLINE, ChildProcess};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The ids of the nodes.
pub const NODE_IDS: [i32; 3] = [1, 2, 3];

/// A running cluster. Its processes are killed when it is dropped.
pub struct Cluster {
    /// The name under which the cluster appears in reports: one of the name constants in [`crate::context`].
    pub name: &'static str,
    launch_configs: BTreeMap<i32, LaunchConfig>,
    running_nodes: RefCell<BTreeMap<i32, ChildProcess>>,
    /// The nodes' network namespaces, if each node has its own. This field is dropped after the processes that run in
    /// the namespaces.
    network: Option<Network>,
}

impl SystemUnderTest for Cluster {
    fn name(&self) -> &'static str {
        self.name
    }
}

impl Cluster {
    /// Formats and starts the nodes, each in its own namespace of `network` if one is given.
    pub fn start(
        context: &ScenarioContext<'_>,
        name: &'static str,
        mut launch_configs: Vec<LaunchConfig>,
        network: Option<Network>,
    ) -> Result<Cluster, TestError> {
        if let Some(network) = &network {
            let moved =
                |(at, plan): (usize, LaunchConfig)| plan.on_machine(&network.host(at), &network.command_prefix(at));
            launch_configs = (1..).zip(launch_configs).map(moved).collect();
        }
        let launch_configs: BTreeMap<i32, LaunchConfig> =
            NODE_IDS.into_iter().zip(LaunchConfig::static_cluster(launch_configs)).collect();
        launch_configs.values().try_for_each(|plan| plan.format_storage(context, &[]))?;
        // Launch all nodes before waiting for any of them, because no node becomes ready until a second one is running.
        let running = launch_configs.iter().map(|(id, plan)| Ok((*id, plan.launch(context)?)));
        let running: BTreeMap<i32, ChildProcess> = running.collect::<Result<_, TestError>>()?;
        launch_configs.iter().try_for_each(|(id, plan)| plan.await_ready(&running[id]).map(drop))?;
        Ok(Cluster { name, launch_configs, running_nodes: RefCell::new(running), network })
    }

    /// Returns a node's `HOST:PORT`.
    pub fn address(&self, id: i32) -> String {
        self.launch_configs[&id].address()
    }

    /// Returns the addresses of all nodes, in `bootstrap.servers` format.
    pub fn bootstrap_servers(&self) -> String {
        NODE_IDS.map(|id| self.address(id)).join(",")
    }

    /// Returns the log directories of all nodes.
    pub fn log_dirs(&self) -> Vec<PathBuf> {
        self.launch_configs.values().map(|plan| plan.data.clone()).collect()
    }

    /// Returns the total user and system time of the running nodes, in seconds.
    pub fn cpu_seconds(&self) -> Result<f64, TestError> {
        self.running_nodes.borrow().values().map(|node| resource_usage::cpu_seconds(node.pid())).sum()
    }

    /// Returns the total resident memory of the running nodes, in MiB.
    pub fn memory_mib(&self) -> Result<f64, TestError> {
        self.running_nodes.borrow().values().map(|node| resource_usage::memory_mib(node.pid())).sum()
    }

    /// Sends SIGKILL to a node.
    pub fn kill(&self, id: i32) -> Result<(), TestError> {
        self.remove_running(id)?.kill()
    }

    /// Sends SIGTERM to a node and waits for it to exit.
    pub fn stop(&self, id: i32) -> Result<(), TestError> {
        self.remove_running(id)?.terminate(CLIENT_DEADLINE).map(drop)
    }

    /// Restarts a stopped node and waits until it is ready.
    pub fn restart(&self, context: &ScenarioContext<'_>, id: i32) -> Result<(), TestError> {
        let node = self.launch_configs[&id].launch(context)?;
        self.launch_configs[&id].await_ready(&node)?;
        self.running_nodes.borrow_mut().insert(id, node);
        Ok(())
    }

    /// Partitions a node from the network, so that it can neither send nor receive.
    pub fn isolate(&self, id: i32) -> Result<(), TestError> {
        self.network()?.isolate(id.unsigned_abs() as usize, NetworkPartitionDirection::Both)
    }

    /// Reconnects a partitioned node.
    pub fn reconnect(&self, id: i32) -> Result<(), TestError> {
        self.network()?.heal(id.unsigned_abs() as usize)
    }

    fn network(&self) -> Result<&Network, TestError> {
        self.network.as_ref().map_or_else(|| fail("the nodes do not have their own network namespaces"), Ok)
    }

    fn remove_running(&self, id: i32) -> Result<ChildProcess, TestError> {
        self.running_nodes.borrow_mut().remove(&id).map_or_else(|| fail(format!("node {id} is not running")), Ok)
    }
}
