//! An episode in which a thread panics while it holds a replica's lock. The replica must be reopened from disk, with
//! all of its records.

use crate::model::ReplicaDamage;
use crate::partition_keys::key_of;
use crate::swarm::Factor;
use crate::world::Simulation;
use partition::partition::Partition;
use server::PartitionView;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

/// The longest time for which the ordinary faults continue after the panic, in milliseconds.
const MAX_FAULTY_MS: u64 = 500;

impl Simulation {
    pub(in crate::world) async fn run_panic_episode(&mut self) {
        let faults = self.options.faults;
        self.options.faults.disk_errors = false;
        let at = self.episodes.pick(self.options.broker_indexes());

        self.prepare_for_damage().await;
        let views = self.eligible_replicas(at);
        if !views.is_empty() {
            let view = &views[self.episodes.pick(0..views.len())];
            self.panic_in_replica(at, view).await;
        }

        self.model.pauses_replica_moves = false;
        self.options.faults = faults;
        self.episodes.is_isolated = false;
    }

    async fn panic_in_replica(&mut self, at: usize, view: &PartitionView) {
        let replica = self.replica(at, view).expect("the replica was just listed");
        self.trace.record("panic", [at as i64, 0, 0, 0]);
        catch_unwind(AssertUnwindSafe(move || replica.inject_panic()))
            .expect_err("the replica should panic");

        self.observed.insert(Factor::Panics);
        self.model.damage = Some(ReplicaDamage {
            machine: at,
            key: key_of(view),
            // The replica may be offline, but it must not lack a record.
            is_undetected: false,
            evades_crc: false,
            harmless_at: None,
        });

        self.episodes.is_isolated = false;
        let millis = self.episodes.millis_below(MAX_FAULTY_MS);
        self.run_for(millis).await;
        self.isolate().await;

        let suspension = |world: &mut Simulation| {
            let is_suspended = world.replica(at, view)?.is_suspended();
            is_suspended
                .then(|| format!("{} on node {} is still suspended", view.partition, at + 1))
        };
        self.expect(suspension, "after a panic").await;
        self.expect_repair(at, view).await;
    }

    fn replica(&self, at: usize, view: &PartitionView) -> Option<Arc<Partition>> {
        let key = key_of(view);
        self.machines[at]
            .node
            .as_ref()?
            .partition(key.topic_id, key.partition.0)
    }
}
