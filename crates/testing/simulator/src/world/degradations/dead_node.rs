//! An episode in which all machines lose power and one broker stays dead. The others must serve without it.
//!
//! The node returns once they do, which they cannot foresee, because the final checks of a run need all nodes.

use super::{LIVENESS_LIMIT_MS, node_id};
use crate::machine::unclean_recovery_timeout_ms;
use crate::partition_keys::{key_of, partition_key};
use crate::swarm::Factor;
use crate::world::Simulation;
use metadata::PartitionRegistration;
use std::collections::{BTreeMap, BTreeSet};
use types::{NodeId, TopicIdPartition};

/// For each partition, the members of its ISR that have survived the outage.
type Survivors = BTreeMap<TopicIdPartition, Vec<Survivor>>;

/// A replica that was in the ISR just before the outage.
struct Survivor {
    node: NodeId,
    /// Whether a reassignment was still adding the replica at that time.
    was_being_added: bool,
}

impl Survivor {
    /// Returns whether the replica still exists. A reassignment that was committed around the outage may have
    /// removed it, and a later one may be adding a new, empty replica on the same node.
    fn remains_in(&self, partition: &PartitionRegistration) -> bool {
        let is_replaced = !self.was_being_added && partition.adding.contains(&self.node);

        partition.replicas.contains(&self.node) && !is_replaced
    }
}

impl Simulation {
    pub(in crate::world) async fn run_dead_node_episode(&mut self) {
        let at = self.episodes.pick(self.options.broker_indexes());

        self.isolate().await;
        if self.quorum_survives_without(at).await && !self.is_finished() {
            self.outlive_node(at).await;
        }

        self.episodes.absent.clear();
        self.episodes.is_isolated = false;
    }

    async fn outlive_node(&mut self, at: usize) {
        let survivors = self.surviving_isr_members(node_id(at));

        self.trace.record("dead node", [at as i64, 0, 0, 0]);
        self.observed.insert(Factor::DeadNodes);
        self.episodes.absent = vec![at];
        self.inject_cluster_power_loss();

        // The survivors may have to wait for the dead node, which is no reason for an unclean election.
        let are_survivors_up =
            |world: &mut Simulation| world.startup_problem(node_id(at)).is_none();
        if self.run_until(LIVENESS_LIMIT_MS, are_survivors_up).await {
            self.check_health().await;
        }

        let problem = |world: &mut Simulation| world.takeover_problem(node_id(at), &survivors);

        let timeout_ms = unclean_recovery_timeout_ms(&self.options);
        self.run_until(timeout_ms, |world| problem(world).is_none())
            .await;

        let when = format!(
            "after the unclean recovery timeout, without node {}",
            at + 1
        );
        if !self.expect(problem, &when).await {
            return;
        }

        if self
            .check_health()
            .await
            .is_some_and(|problems| problems.is_empty())
        {
            self.model.record_violation(format!(
                "node {} is dead, but the cluster is reported as healthy",
                at + 1
            ));
        }
    }

    fn surviving_isr_members(&self, dead: NodeId) -> Survivors {
        let mut survivors = Survivors::new();
        let Some(image) = self.newest_metadata() else {
            return survivors;
        };

        for topic in image.topics().iter() {
            for (index, partition) in topic.partitions_from(0) {
                let others = partition.isr.iter().copied().filter(|node| *node != dead);
                let members = others.map(|node| Survivor {
                    node,
                    was_being_added: partition.adding.contains(&node),
                });

                survivors.insert(partition_key(topic.id(), index), members.collect());
            }
        }
        survivors
    }

    /// Returns why the other nodes have not started without the `dead` one.
    fn startup_problem(&self, dead: NodeId) -> Option<String> {
        for at in (0..self.machines.len()).filter(|at| node_id(*at) != dead) {
            let node = self.machines[at].node.as_ref();
            let Some(node) = node.filter(|node| node.is_ready() && node.is_registered()) else {
                return Some(format!("node {} does not serve", at + 1));
            };

            if node
                .metadata()
                .broker(dead)
                .is_some_and(|broker| !broker.is_fenced())
            {
                return Some(format!("node {} does not see it as fenced", at + 1));
            }
        }
        None
    }

    /// Returns why the running nodes have not taken over from the `dead` one.
    fn takeover_problem(&self, dead: NodeId, survivors: &Survivors) -> Option<String> {
        if let Some(reason) = self.startup_problem(dead) {
            return Some(reason);
        }

        let leaders = self.replica_views().filter(|view| view.is_local_leader);
        let served: BTreeSet<TopicIdPartition> = leaders.map(|view| key_of(&view)).collect();

        let image = self.newest_metadata()?;
        for topic in image.topics().iter() {
            for (index, partition) in topic.partitions_from(0) {
                let key = partition_key(topic.id(), index);

                let mut members = survivors.get(&key).into_iter().flatten();
                let has_survivor = members.any(|member| member.remains_in(partition));
                if has_survivor && !served.contains(&key) {
                    return Some(format!(
                        "{}-{index} has no leader: {partition:?}",
                        topic.name()
                    ));
                }
            }
        }
        None
    }
}
