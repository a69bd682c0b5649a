//! The node's worker pools: cold reads, log cleaning and the loading of coordinator shards. A pool has threads only
//! while it has work.

use super::{Node, thread_priority};
use apis::Broker;
use coordinator_runtime::coordinators::{Coordinator, CoordinatorStateMachine};
use node_context::DynamicConfig;
use partition::cleaner;
use std::sync::Arc;
use std::time::Duration;
use types::MonotonicTime;

impl Node {
    /// Gives each pool its job.
    pub(super) fn start_worker_pools(&self) {
        let (context, manager) = (
            &self.broker.context,
            Arc::clone(&self.broker.replica_manager),
        );
        let threads = DynamicConfig::new(&context.config, &context.image()).cold_read_threads();
        self.broker.replica_manager.prefetcher.workers.start(
            "cold-reads".to_owned(),
            threads,
            move || {
                let _panic_guard = manager.context.halt.panic_guard("a cold read thread");
                manager.prefetcher.read_next_range();
            },
        );
        (0..self.broker.replica_manager.log_dirs.len()).for_each(|at| self.start_cleaners(at));
        let coordinators = &self.broker.coordinators;
        self.start_loaders(
            "group-loader",
            "group.coordinator.threads",
            &coordinators.groups,
        );
        self.start_loaders(
            "txn-loader",
            "group.coordinator.threads",
            &coordinators.transactions,
        );
        self.start_loaders(
            "share-loader",
            "share.coordinator.threads",
            &coordinators.share_states,
        );
    }

    fn start_cleaners(&self, at: usize) {
        let (manager, stop) = (
            Arc::clone(&self.broker.replica_manager),
            Arc::clone(&self.stop_signal),
        );
        let threads = cleaner::threads_per_dir(&manager);
        cleaner::workers(&self.broker.replica_manager, at).start(
            format!("cleaner-{at}"),
            threads,
            move || {
                let sleep = |time: Duration| {
                    let mut is_stopping = stop.0.lock();
                    if !*is_stopping && !time.is_zero() {
                        let _timed_out = stop.1.wait_for(&mut is_stopping, time);
                    }
                    !*is_stopping
                };
                if sleep(Duration::ZERO) {
                    thread_priority::lower_priority();
                    let set_idle_priority = &thread_priority::set_idle_priority;
                    let thread = cleaner::CleanerThreadControl {
                        sleep: &sleep,
                        set_idle_priority,
                    };
                    cleaner::clean_dirtiest_log(&manager, at, thread);
                }
            },
        );
    }

    fn start_loaders<M: CoordinatorStateMachine>(
        &self,
        name: &str,
        size_config: &str,
        shards: &Arc<Coordinator<M>>,
    ) {
        let (context, coordinator) = (Arc::clone(&self.broker.context), Arc::clone(shards));
        let threads = usize::try_from(context.config.get_i64(size_config)).unwrap_or(1);
        shards.loaders.start(name.to_owned(), threads, move || {
            let _panic_guard = context.halt.panic_guard("a coordinator's loader thread");
            coordinator.load_next_shard();
        });
    }

    /// Waits for the loads that are in progress.
    pub(super) fn stop_loaders(&self) {
        let coordinators = &self.broker.coordinators;
        coordinators.groups.loaders.close();
        coordinators.transactions.loaders.close();
        coordinators.share_states.loaders.close();
    }

    /// Waits for the cleaner threads. The stop signal must be set, so that they abandon their compactions.
    pub(super) fn stop_cleaners(&self) {
        let manager = &self.broker.replica_manager;
        (0..manager.log_dirs.len()).for_each(|at| cleaner::workers(manager, at).close());
    }
}

/// The periodic work that the housekeeping thread does for the pools.
#[derive(Default)]
pub(super) struct PoolSchedule {
    cleaners_woken_at: Option<MonotonicTime>,
}

impl PoolSchedule {
    /// Applies the configured pool sizes, and wakes the cleaners once per `log.cleaner.backoff.ms`.
    pub(super) fn tick(&mut self, broker: &Broker) {
        let (manager, image) = (&broker.replica_manager, broker.context.image());
        let config = DynamicConfig::new(&broker.context.config, &image);
        manager
            .prefetcher
            .workers
            .set_max_threads(config.cold_read_threads());
        let now = broker.context.clock.monotonic();
        let is_due = self
            .cleaners_woken_at
            .is_none_or(|last| now.since(last) >= config.cleaner_backoff());
        if is_due {
            self.cleaners_woken_at = Some(now);
        }
        if manager.partitions.may_have_compacted_topics() {
            let threads = cleaner::threads_per_dir(manager);
            for workers in (0..manager.log_dirs.len()).map(|at| cleaner::workers(manager, at)) {
                workers.set_max_threads(threads);
                if is_due {
                    workers.wake();
                }
            }
        }
    }
}
