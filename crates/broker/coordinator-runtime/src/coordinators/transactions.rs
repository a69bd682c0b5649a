//! The transaction coordinator: [`txn_coordinator::TransactionShardState`] on `__transaction_state`.

use super::state_machine::CoordinatorStateMachine;
use super::{Coordinator, CoordinatorWaker};
use crate::error::InternalTopicError;
use config::{NodeConfig, keys};
use coordinator_core::{CurrentTime, Effects};
use metadata::{MetadataImage, TRANSACTION_VERSION};
use node_context::ClusterClock;
use partition::PartitionRegistry;
use std::collections::BTreeMap;
use std::sync::Arc;
use telemetry::{CoordinatorMetrics, Metrics};
use txn_coordinator::{Record, Settings, State, TimedOutTransaction, TransactionShardState};
use types::Uuid;

impl CoordinatorStateMachine for TransactionShardState {
    const TOPIC: &'static str = "__transaction_state";

    fn encode(record: &Record) -> (Vec<u8>, Option<Vec<u8>>) {
        record.encode()
    }

    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Record>, InternalTopicError> {
        Record::decode(key, value)
            .map_err(|error| format!("failed to decode the record: {error}").into())
    }

    fn on_metadata_update(
        &mut self,
        _: CurrentTime,
        image: &MetadataImage,
        _: &[Uuid],
        _: &mut Effects<Self>,
    ) {
        self.set_version(image.feature_level(TRANSACTION_VERSION));
    }

    fn coordinator_metrics(metrics: &Metrics) -> &CoordinatorMetrics {
        &metrics.transactions.coordinator
    }

    fn flush_metrics(&mut self, metrics: &Metrics) {
        let counters = self.take_counters();
        let metrics = &metrics.transactions;

        metrics.commits.add(counters.commits);
        metrics.aborts.add(counters.aborts);
        metrics.timeouts.add(counters.timeouts);
    }

    fn log_timer_events(&mut self) {
        for TimedOutTransaction {
            id,
            producer: (producer_id, epoch),
            timeout_ms,
        } in self.take_timed_out()
        {
            let id = telemetry::truncate_and_escape(&id);
            tracing::warn!(transactional_id = %id, %producer_id, %epoch, timeout_ms, "aborting a transaction that exceeded transaction.timeout.ms");
        }
    }
}

/// The transaction coordinator of this node.
pub type TransactionCoordinator = Coordinator<TransactionShardState>;

impl TransactionCoordinator {
    /// Creates the transaction coordinator with the given settings.
    pub fn new_txn_coordinator(
        clock: Arc<ClusterClock>,
        partitions: Arc<PartitionRegistry>,
        metrics: Arc<Metrics>,
        settings: Settings,
        waker: &Arc<CoordinatorWaker>,
    ) -> Arc<Self> {
        let factory = move |image: &MetadataImage| {
            TransactionShardState::new(settings, image.feature_level(TRANSACTION_VERSION))
        };
        Coordinator::new(clock, partitions, metrics, Box::new(factory), waker)
    }

    /// Returns the number of transactional IDs in each state. Scans all of them.
    pub fn count_txns_by_state(&self) -> BTreeMap<&'static str, u64> {
        let mut counts: BTreeMap<&'static str, u64> =
            State::ALL.map(|state| (state.name(), 0)).into();
        self.collect_metrics(|transactions| {
            for (_, entry) in transactions.entries() {
                *counts.entry(entry.state.name()).or_default() += 1;
            }
        });
        counts
    }

    /// Updates the transaction metrics.
    pub fn update_txn_metrics(&self) {
        let metrics = &self.metrics.transactions;
        for (state, count) in self.count_txns_by_state() {
            metrics.ids.set(state, count);
        }

        let wall = self.clock.own_wall_time();
        let now = self.clock.time_at(self.clock.monotonic(), wall).stamp;
        let mut oldest_start = now;
        self.collect_metrics(|transactions| {
            let starts = transactions
                .entries()
                .filter_map(|(_, entry)| entry.incomplete_since());
            oldest_start = starts.fold(oldest_start, Ord::min);
        });
        metrics.oldest_age_ms.set(now.millis_since(oldest_start));
    }
}

/// Extracts the transaction coordinator settings from the node config.
pub fn transaction_settings(config: &NodeConfig) -> Settings {
    Settings {
        timeout_ms_max: i32::try_from(config.get(keys::TRANSACTION_MAX_TIMEOUT_MS))
            .unwrap_or(i32::MAX),
        expiration_ms: config.get(keys::TRANSACTIONAL_ID_EXPIRATION_MS),
        expiry_check_ms: config
            .get(keys::TRANSACTION_REMOVE_EXPIRED_TRANSACTION_CLEANUP_INTERVAL_MS),
    }
}
