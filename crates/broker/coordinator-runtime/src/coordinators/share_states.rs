//! The share coordinator: [`share_coordinator::ShareStates`] on `__share_group_state`.

use super::state_machine::CoordinatorStateMachine;
use super::{Coordinator, CoordinatorWaker};
use crate::error::InternalTopicError;
use config::{NodeConfig, keys};
use coordinator_core::{CurrentTime, Effects};
use metadata::MetadataImage;
use node_context::ClusterClock;
use partition::PartitionRegistry;
use share_coordinator::coordinator::Settings;
use share_coordinator::{Record, ShareStates};
use std::sync::Arc;
use telemetry::{CoordinatorMetrics, Metrics};
use types::Uuid;

impl CoordinatorStateMachine for ShareStates {
    const TOPIC: &'static str = "__share_group_state";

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
        topics: &[Uuid],
        effects: &mut Effects<Self>,
    ) {
        ShareStates::on_metadata(self, image.clone(), topics, effects);
    }

    fn coordinator_metrics(metrics: &Metrics) -> &CoordinatorMetrics {
        &metrics.share_groups.coordinator
    }

    /// Does nothing: the share coordinator has no counters.
    fn flush_metrics(&mut self, _: &Metrics) {}
}

/// The share coordinator of this node.
pub type ShareCoordinator = Coordinator<ShareStates>;

impl ShareCoordinator {
    /// Creates the share coordinator with the given settings.
    pub fn new_share_coordinator(
        clock: Arc<ClusterClock>,
        partitions: Arc<PartitionRegistry>,
        metrics: Arc<Metrics>,
        settings: Settings,
        waker: &Arc<CoordinatorWaker>,
    ) -> Arc<Self> {
        let factory = move |image: &MetadataImage| ShareStates::new(settings, image.clone());
        Coordinator::new(clock, partitions, metrics, Box::new(factory), waker)
    }

    /// Updates the shard metrics.
    pub fn update_share_metrics(&self) {
        self.collect_metrics(|_| {});
    }
}

/// Extracts the share coordinator settings from the node config.
pub fn share_settings(config: &NodeConfig) -> Settings {
    let updates = config.get(keys::SHARE_COORDINATOR_SNAPSHOT_UPDATE_RECORDS_PER_SNAPSHOT);
    Settings {
        updates_per_snapshot: u32::try_from(updates).unwrap_or(0),
    }
}
