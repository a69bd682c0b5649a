//! The node's worker pools: cold reads, log cleaning and the loading of coordinator shards. A pool has threads only
//! while it has work.

use super::Node;
use apis::Broker;
use config::{Key, keys};
use coordinator_runtime::coordinators::{Coordinator, CoordinatorStateMachine};
use node_context::DynamicConfig;
use partition::cleaner;
use std::sync::Arc;
use std::time::Duration;
use types::MonotonicTime;

impl Node {
    /// Gives each pool its job.
    pub(super) fn start_worker_pools(&self) {
        self.start_cold_readers();

        for dir_index in 0..self.broker.replica_manager.log_dirs.len() {
            self.start_cleaners(dir_index);
        }

        let coordinators = &self.broker.coordinators;
        self.start_loaders(
            "group-loader",
            keys::GROUP_COORDINATOR_THREADS,
            &coordinators.groups,
        );
        // The transaction coordinator has no config of its own for this.
        self.start_loaders(
            "txn-loader",
            keys::GROUP_COORDINATOR_THREADS,
            &coordinators.transactions,
        );
        self.start_loaders(
            "share-loader",
            keys::SHARE_COORDINATOR_THREADS,
            &coordinators.share_states,
        );
    }

    fn start_cold_readers(&self) {
        let context = &self.broker.context;
        let threads = DynamicConfig::new(&context.config, &context.image()).cold_read_threads();

        let manager = Arc::clone(&self.broker.replica_manager);
        let job = move || {
            let _panic_guard = manager.context.halt.panic_guard("a cold read thread");
            manager.prefetcher.read_next_range();
        };

        let workers = &self.broker.replica_manager.prefetcher.workers;
        workers.start("cold-reads".to_owned(), threads, job);
    }

    /// Starts the cleaner pool of a log directory. Each run of its job compacts one log.
    fn start_cleaners(&self, dir_index: usize) {
        let manager = Arc::clone(&self.broker.replica_manager);
        let stop_signal = Arc::clone(&self.stop_signal);
        let threads = cleaner::threads_per_dir(&manager);

        let job = move || {
            if stop_signal.is_stopping() {
                return;
            }

            platform::lower_thread_priority();
            let control = cleaner::CleanerThreadControl {
                sleep: &|duration: Duration| stop_signal.sleep(duration),
                set_idle_priority: &platform::set_idle_priority,
            };
            cleaner::clean_dirtiest_log(&manager, dir_index, control);
        };

        let workers = cleaner::workers(&self.broker.replica_manager, dir_index);
        workers.start(format!("cleaner-{dir_index}"), threads, job);
    }

    fn start_loaders<M: CoordinatorStateMachine>(
        &self,
        name: &str,
        size_config: Key<i64>,
        shards: &Arc<Coordinator<M>>,
    ) {
        let context = Arc::clone(&self.broker.context);
        let coordinator = Arc::clone(shards);
        let threads = usize::try_from(context.config.get(size_config)).unwrap_or(1);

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
        for dir_index in 0..manager.log_dirs.len() {
            cleaner::workers(manager, dir_index).close();
        }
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
        let manager = &broker.replica_manager;
        let image = broker.context.image();
        let config = DynamicConfig::new(&broker.context.config, &image);
        let cold_readers = &manager.prefetcher.workers;
        cold_readers.set_max_threads(config.cold_read_threads());

        let now = broker.context.clock.monotonic();
        let is_due = self
            .cleaners_woken_at
            .is_none_or(|last| now.since(last) >= config.cleaner_backoff());
        if is_due {
            self.cleaners_woken_at = Some(now);
        }

        if !manager.partitions.may_have_compacted_topics() {
            return;
        }

        let threads = cleaner::threads_per_dir(manager);
        for dir_index in 0..manager.log_dirs.len() {
            let workers = cleaner::workers(manager, dir_index);
            workers.set_max_threads(threads);
            if is_due {
                workers.wake();
            }
        }
    }
}
