//! The group coordinator: [`group_coordinator::GroupShardState`] on `__consumer_offsets`.

use super::state_machine::CoordinatorStateMachine;
use super::{Coordinator, CoordinatorWaker};
use crate::error::InternalTopicError;
use config::{Key, NodeConfig, keys};
use coordinator_core::{CurrentTime, Effects};
use group_coordinator::settings::{
    BoundedConfig, ConsumerSettings, MigrationPolicy, ShareSettings, StreamsSettings,
};
use group_coordinator::{GroupCounts, GroupShardState, Record, Settings};
use metadata::MetadataImage;
use node_context::ClusterClock;
use parking_lot::Mutex;
use partition::PartitionRegistry;
use std::sync::Arc;
use telemetry::{CoordinatorMetrics, HardLimit, Metrics};
use types::{SeededRng, Uuid};

impl CoordinatorStateMachine for GroupShardState {
    const TOPIC: &'static str = "__consumer_offsets";

    fn encode(record: &Record) -> (Vec<u8>, Option<Vec<u8>>) {
        record.encode()
    }

    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Record>, InternalTopicError> {
        match Record::decode(key, value) {
            Ok(record) => Ok(Some(record)),
            // Skip unknown record types, which a later Kafka version may have written.
            Err(group_coordinator::record::RecordError::UnknownType(_)) => Ok(None),
            Err(error) => Err(error.to_string().into()),
        }
    }

    fn on_metadata_update(
        &mut self,
        now: CurrentTime,
        image: &MetadataImage,
        topics: &[Uuid],
        effects: &mut Effects<Self>,
    ) {
        GroupShardState::on_metadata(self, now, image.clone(), topics, effects);
    }

    fn coordinator_metrics(metrics: &Metrics) -> &CoordinatorMetrics {
        &metrics.groups.coordinator
    }

    fn flush_metrics(&mut self, metrics: &Metrics) {
        let counters = self.take_counters();
        let metrics = &metrics.groups;

        metrics.classic_rebalances.add(counters.classic_rebalances);
        metrics
            .consumer_rebalances
            .add(counters.consumer_rebalances);
        metrics.streams_rebalances.add(counters.streams_rebalances);
        metrics.share_rebalances.add(counters.share_rebalances);

        metrics.offset_commits.add(counters.offset_commits);
        metrics.offset_expirations.add(counters.offset_expirations);
        metrics.offset_deletions.add(counters.offset_deletions);
    }

    fn report_limits(&mut self, metrics: &Metrics) {
        metrics.limits.record(
            HardLimit::ClassicGroupRecord,
            self.take_oversized_assignments(),
        );
    }
}

/// The group coordinator of this node.
pub type GroupCoordinator = Coordinator<GroupShardState>;

impl GroupCoordinator {
    /// Creates the group coordinator with the given settings.
    pub fn new_group_coordinator(
        clock: Arc<ClusterClock>,
        partitions: Arc<PartitionRegistry>,
        metrics: Arc<Metrics>,
        settings: Settings,
        rng: SeededRng,
        waker: &Arc<CoordinatorWaker>,
    ) -> Arc<Self> {
        let settings = Arc::new(settings);
        let rng = Mutex::new(rng);
        let factory = move |image: &MetadataImage| {
            let seed = rng.lock().next_u64();
            GroupShardState::new(Arc::clone(&settings), image.clone(), SeededRng::new(seed))
        };

        Coordinator::new(clock, partitions, metrics, Box::new(factory), waker)
    }

    /// Updates the group metrics. Scans every group.
    pub fn update_metrics(&self) {
        let counts = self.count_by_state();
        let metrics = &self.metrics.groups;

        for (state, count) in counts.classic {
            metrics.classic_groups.set(state, count);
        }
        for (state, count) in counts.consumer {
            metrics.consumer_groups.set(state, count);
        }
        for (state, count) in counts.streams {
            metrics.streams_groups.set(state, count);
        }
        for (state, count) in counts.share {
            metrics.share_groups.set(state, count);
        }

        let offsets = i64::try_from(counts.offsets).unwrap_or(i64::MAX);
        metrics.offsets.set(offsets);
    }

    /// Returns the number of groups in each state. Scans every group.
    pub fn count_by_state(&self) -> GroupCounts {
        let mut counts = GroupCounts::default();
        self.collect_metrics(|groups| groups.add_to_counts(&mut counts));
        counts
    }
}

/// Extracts the group coordinator settings from the node config. The coordinator itself applies the dynamic overrides
/// of the assignment intervals.
pub fn group_settings(config: &NodeConfig) -> Settings {
    let retention_minutes = config.get(keys::OFFSETS_RETENTION_MINUTES);

    Settings {
        node_id: config.node_id,
        classic_session_timeout_min_ms: get_i32(config, keys::GROUP_MIN_SESSION_TIMEOUT_MS),
        classic_session_timeout_max_ms: get_i32(config, keys::GROUP_MAX_SESSION_TIMEOUT_MS),
        classic_initial_rebalance_delay_ms: get_i32(config, keys::GROUP_INITIAL_REBALANCE_DELAY_MS),
        classic_size_max: get_usize(config, keys::GROUP_MAX_SIZE),
        offset_metadata_max: get_usize(config, keys::OFFSET_METADATA_MAX_BYTES),
        offsets_retention_ms: retention_minutes.saturating_mul(60_000),
        offsets_retention_check_ms: config.get(keys::OFFSETS_RETENTION_CHECK_INTERVAL_MS),
        consumer: consumer_settings(config),
        streams: streams_settings(config),
        share: share_group_settings(config),
    }
}

/// Reads the settings of consumer groups (KIP-848).
fn consumer_settings(config: &NodeConfig) -> ConsumerSettings {
    let assignors = config
        .text(keys::GROUP_CONSUMER_ASSIGNORS)
        .unwrap_or_default();
    let migration = config
        .text(keys::GROUP_CONSUMER_MIGRATION_POLICY)
        .unwrap_or_default();

    ConsumerSettings {
        session_timeout: bounded(
            config,
            config.get(keys::GROUP_CONSUMER_SESSION_TIMEOUT_MS),
            keys::GROUP_CONSUMER_MIN_SESSION_TIMEOUT_MS,
            keys::GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS,
        ),
        heartbeat_interval: bounded(
            config,
            config.get(keys::GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS),
            keys::GROUP_CONSUMER_MIN_HEARTBEAT_INTERVAL_MS,
            keys::GROUP_CONSUMER_MAX_HEARTBEAT_INTERVAL_MS,
        ),
        assignment_interval: bounded(
            config,
            // This config is dynamic, and the coordinator applies the override itself.
            config.file_value(keys::GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS),
            keys::GROUP_CONSUMER_MIN_ASSIGNMENT_INTERVAL_MS,
            keys::GROUP_CONSUMER_MAX_ASSIGNMENT_INTERVAL_MS,
        ),
        size_max: get_usize(config, keys::GROUP_CONSUMER_MAX_SIZE),
        assignors: config::consumer_assignor_names(assignors)
            .map(str::to_owned)
            .collect(),
        migration: MigrationPolicy::from_name(migration).unwrap_or(MigrationPolicy::Bidirectional),
        ..ConsumerSettings::default()
    }
}

/// Reads the settings of streams groups (KIP-1071).
fn streams_settings(config: &NodeConfig) -> StreamsSettings {
    let rack_tags = config
        .text(keys::GROUP_STREAMS_RACK_AWARE_ASSIGNMENT_TAGS)
        .unwrap_or_default();

    StreamsSettings {
        session_timeout: bounded(
            config,
            config.get(keys::GROUP_STREAMS_SESSION_TIMEOUT_MS),
            keys::GROUP_STREAMS_MIN_SESSION_TIMEOUT_MS,
            keys::GROUP_STREAMS_MAX_SESSION_TIMEOUT_MS,
        ),
        heartbeat_interval: bounded(
            config,
            config.get(keys::GROUP_STREAMS_HEARTBEAT_INTERVAL_MS),
            keys::GROUP_STREAMS_MIN_HEARTBEAT_INTERVAL_MS,
            keys::GROUP_STREAMS_MAX_HEARTBEAT_INTERVAL_MS,
        ),
        assignment_interval: bounded(
            config,
            // This config is dynamic, and the coordinator applies the override itself.
            config.file_value(keys::GROUP_STREAMS_ASSIGNMENT_INTERVAL_MS),
            keys::GROUP_STREAMS_MIN_ASSIGNMENT_INTERVAL_MS,
            keys::GROUP_STREAMS_MAX_ASSIGNMENT_INTERVAL_MS,
        ),
        initial_rebalance_delay_ms: get_i32(config, keys::GROUP_STREAMS_INITIAL_REBALANCE_DELAY_MS),
        size_max: get_usize(config, keys::GROUP_STREAMS_MAX_SIZE),
        standby_replicas: get_i32(config, keys::GROUP_STREAMS_NUM_STANDBY_REPLICAS),
        standby_replicas_max: get_i32(config, keys::GROUP_STREAMS_MAX_STANDBY_REPLICAS),
        rack_tags: config::list_items(rack_tags).map(str::to_owned).collect(),
    }
}

/// Reads the settings of share groups (KIP-932).
fn share_group_settings(config: &NodeConfig) -> ShareSettings {
    ShareSettings {
        session_timeout: bounded(
            config,
            config.get(keys::GROUP_SHARE_SESSION_TIMEOUT_MS),
            keys::GROUP_SHARE_MIN_SESSION_TIMEOUT_MS,
            keys::GROUP_SHARE_MAX_SESSION_TIMEOUT_MS,
        ),
        heartbeat_interval: bounded(
            config,
            config.get(keys::GROUP_SHARE_HEARTBEAT_INTERVAL_MS),
            keys::GROUP_SHARE_MIN_HEARTBEAT_INTERVAL_MS,
            keys::GROUP_SHARE_MAX_HEARTBEAT_INTERVAL_MS,
        ),
        assignment_interval: bounded(
            config,
            // This config is dynamic, and the coordinator applies the override itself.
            config.file_value(keys::GROUP_SHARE_ASSIGNMENT_INTERVAL_MS),
            keys::GROUP_SHARE_MIN_ASSIGNMENT_INTERVAL_MS,
            keys::GROUP_SHARE_MAX_ASSIGNMENT_INTERVAL_MS,
        ),
        size_max: get_usize(config, keys::GROUP_SHARE_MAX_SIZE),
        ..ShareSettings::default()
    }
}

/// Returns a time setting's default, with the bounds of the value that a group may set.
fn bounded(config: &NodeConfig, default_ms: i64, min: Key<i64>, max: Key<i64>) -> BoundedConfig {
    BoundedConfig {
        default_ms: i32::try_from(default_ms).unwrap_or(i32::MAX),
        min_ms: get_i32(config, min),
        max_ms: get_i32(config, max),
    }
}

fn get_i32(config: &NodeConfig, key: Key<i64>) -> i32 {
    i32::try_from(config.get(key)).unwrap_or(i32::MAX)
}

fn get_usize(config: &NodeConfig, key: Key<i64>) -> usize {
    usize::try_from(config.get(key)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    #[test]
    fn assignor_can_be_configured_by_class_name() {
        let class = "org.apache.kafka.coordinator.group.assignor.RangeAssignor";
        let lines = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=CONTROLLER\nlog.dirs=/d\n\
             controller.quorum.bootstrap.servers=localhost:9093\nlisteners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093\n\
             group.consumer.assignors={class}\n"
        );
        let config = config::NodeConfig::from_properties(&config::Properties::parse(&lines))
            .unwrap()
            .config;
        assert_eq!(super::group_settings(&config).consumer.assignors, ["range"]);
    }
}
