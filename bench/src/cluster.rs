//! A three-node cluster as a benchmark contestant. Each node is a broker and a controller, with IDs 1 to 3.

use crate::rounds::Named;
use crate::usage;
use conformance::fault::{Fault, fail};
use conformance::network::{Cut, Network};
use conformance::node::Plan;
use conformance::process::{CLIENT_DEADLINE, Running};
use conformance::rig::ScenarioContext;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The ids of the nodes.
pub const NODES: [i32; 3] = [1, 2, 3];

/// A running cluster. Its processes are killed when it is dropped.
pub struct Cluster {
    /// The contestant's name, a constant of [`crate::lab`].
    pub name: &'static str,
    plans: BTreeMap<i32, Plan>,
    running: RefCell<BTreeMap<i32, Running>>,
    /// The nodes' network namespaces, if they have their own. Dropped after the processes in them.
    network: Option<Network>,
}

impl Named for Cluster {
    fn name(&self) -> &'static str {
        self.name
    }
}

impl Cluster {
    /// Formats and starts the nodes, each in its own namespace of `network` if one is given.
    pub fn start(
        scene: &ScenarioContext<'_>,
        name: &'static str,
        mut plans: Vec<Plan>,
        network: Option<Network>,
    ) -> Result<Cluster, Fault> {
        if let Some(network) = &network {
            let moved = |(at, plan): (usize, Plan)| plan.on_machine(&network.host(at), &network.through(at));
            plans = (1..).zip(plans).map(moved).collect();
        }
        let plans: BTreeMap<i32, Plan> = NODES.into_iter().zip(Plan::together(plans)).collect();
        plans.values().try_for_each(|plan| plan.format(scene, &[]))?;
        // No node becomes ready until a second one is running.
        let running = plans.iter().map(|(id, plan)| Ok((*id, plan.launch(scene)?)));
        let running: BTreeMap<i32, Running> = running.collect::<Result<_, Fault>>()?;
        plans.iter().try_for_each(|(id, plan)| plan.await_ready(&running[id]).map(drop))?;
        Ok(Cluster { name, plans, running: RefCell::new(running), network })
    }

    /// Returns a node's `HOST:PORT`.
    pub fn address(&self, id: i32) -> String {
        self.plans[&id].address()
    }

    /// Returns the addresses of all nodes, in `bootstrap.servers` format.
    pub fn bootstrap(&self) -> String {
        NODES.map(|id| self.address(id)).join(",")
    }

    /// Returns the log directories of all nodes.
    pub fn log_dirs(&self) -> Vec<PathBuf> {
        self.plans.values().map(|plan| plan.data.clone()).collect()
    }

    /// Returns the total user and system time of the running nodes, in seconds.
    pub fn cpu_seconds(&self) -> Result<f64, Fault> {
        self.running.borrow().values().map(|node| usage::cpu_seconds(node.pid())).sum()
    }

    /// Returns the total resident memory of the running nodes, in MiB.
    pub fn memory_mib(&self) -> Result<f64, Fault> {
        self.running.borrow().values().map(|node| usage::memory_mib(node.pid())).sum()
    }

    /// Sends SIGKILL to a node.
    pub fn kill(&self, id: i32) -> Result<(), Fault> {
        self.take(id)?.kill()
    }

    /// Sends SIGTERM to a node and waits for it to exit.
    pub fn stop(&self, id: i32) -> Result<(), Fault> {
        self.take(id)?.terminate(CLIENT_DEADLINE).map(drop)
    }

    /// Restarts a stopped node and waits until it is ready.
    pub fn start_again(&self, scene: &ScenarioContext<'_>, id: i32) -> Result<(), Fault> {
        let node = self.plans[&id].launch(scene)?;
        self.plans[&id].await_ready(&node)?;
        self.running.borrow_mut().insert(id, node);
        Ok(())
    }

    /// Partitions a node from the network, so that it can neither send nor receive.
    pub fn cut(&self, id: i32) -> Result<(), Fault> {
        self.network()?.cut(id.unsigned_abs() as usize, Cut::Whole)
    }

    /// Reconnects a partitioned node.
    pub fn heal(&self, id: i32) -> Result<(), Fault> {
        self.network()?.heal(id.unsigned_abs() as usize)
    }

    fn network(&self) -> Result<&Network, Fault> {
        self.network.as_ref().map_or_else(|| fail("the nodes have no machines of their own"), Ok)
    }

    fn take(&self, id: i32) -> Result<Running, Fault> {
        self.running.borrow_mut().remove(&id).map_or_else(|| fail(format!("node {id} does not run")), Ok)
    }
}
