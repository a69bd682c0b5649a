//! The group coordinator: [`group_coordinator::GroupShardState`] on `__consumer_offsets`.

use super::{Coordinator, CoordinatorStateMachine, CoordinatorWaker};
use crate::error::InternalTopicError;
use config::NodeConfig;
use coordinator_core::{CurrentTime, Effects};
use group_coordinator::settings::{
    BoundedConfig, ConsumerSettings, MigrationPolicy, ShareSettings, StreamsSettings,
};
use group_coordinator::{GroupCounts, GroupShardState, Record, Settings};
use metadata::MetadataImage;
use parking_lot::Mutex;
use std::sync::Arc;
use telemetry::{CoordinatorMetrics, HardLimit, Metrics};
use types::{Clock, SeededRng, Uuid};

use partition::PartitionRegistry;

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
        clock: Arc<dyn Clock>,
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

/// Extracts the group coordinator settings from the node config.
pub fn group_settings(config: &NodeConfig) -> Settings {
    let retention_minutes = config.get_i64("offsets.retention.minutes");

    Settings {
        node_id: config.node_id,
        classic_session_timeout_min_ms: get_i32(config, "group.min.session.timeout.ms"),
        classic_session_timeout_max_ms: get_i32(config, "group.max.session.timeout.ms"),
        classic_initial_rebalance_delay_ms: get_i32(config, "group.initial.rebalance.delay.ms"),
        classic_size_max: get_usize(config, "group.max.size"),
        offset_metadata_max: get_usize(config, "offset.metadata.max.bytes"),
        offsets_retention_ms: retention_minutes.saturating_mul(60_000),
        offsets_retention_check_ms: config.get_i64("offsets.retention.check.interval.ms"),
        consumer: consumer_settings(config),
        streams: streams_settings(config),
        share: share_group_settings(config),
    }
}

fn consumer_settings(config: &NodeConfig) -> ConsumerSettings {
    let assignors = config.value("group.consumer.assignors").unwrap_or_default();
    let migration = config
        .value("group.consumer.migration.policy")
        .unwrap_or_default();

    ConsumerSettings {
        session_timeout: get_bounded(config, "consumer", "session.timeout"),
        heartbeat_interval: get_bounded(config, "consumer", "heartbeat.interval"),
        assignment_interval: get_bounded(config, "consumer", "assignment.interval"),
        size_max: get_usize(config, "group.consumer.max.size"),
        assignors: config::consumer_assignor_names(assignors)
            .map(str::to_owned)
            .collect(),
        migration: MigrationPolicy::from_name(migration).unwrap_or(MigrationPolicy::Bidirectional),
        ..ConsumerSettings::default()
    }
}

fn streams_settings(config: &NodeConfig) -> StreamsSettings {
    let rack_tags = config
        .value("group.streams.rack.aware.assignment.tags")
        .unwrap_or_default();

    StreamsSettings {
        session_timeout: get_bounded(config, "streams", "session.timeout"),
        heartbeat_interval: get_bounded(config, "streams", "heartbeat.interval"),
        assignment_interval: get_bounded(config, "streams", "assignment.interval"),
        initial_rebalance_delay_ms: get_i32(config, "group.streams.initial.rebalance.delay.ms"),
        size_max: get_usize(config, "group.streams.max.size"),
        standby_replicas: get_i32(config, "group.streams.num.standby.replicas"),
        standby_replicas_max: get_i32(config, "group.streams.max.standby.replicas"),
        rack_tags: config::list_items(rack_tags).map(str::to_owned).collect(),
    }
}

fn share_group_settings(config: &NodeConfig) -> ShareSettings {
    ShareSettings {
        session_timeout: get_bounded(config, "share", "session.timeout"),
        heartbeat_interval: get_bounded(config, "share", "heartbeat.interval"),
        assignment_interval: get_bounded(config, "share", "assignment.interval"),
        size_max: get_usize(config, "group.share.max.size"),
        ..ShareSettings::default()
    }
}

/// Reads the default, the minimum and the maximum of a time setting for one `kind` of group.
fn get_bounded(config: &NodeConfig, kind: &str, setting: &str) -> BoundedConfig {
    BoundedConfig {
        default_ms: get_i32(config, &format!("group.{kind}.{setting}.ms")),
        min_ms: get_i32(config, &format!("group.{kind}.min.{setting}.ms")),
        max_ms: get_i32(config, &format!("group.{kind}.max.{setting}.ms")),
    }
}

fn get_i32(config: &NodeConfig, name: &str) -> i32 {
    i32::try_from(config.get_i64(name)).unwrap_or(i32::MAX)
}

fn get_usize(config: &NodeConfig, name: &str) -> usize {
    usize::try_from(config.get_i64(name)).unwrap_or(usize::MAX)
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
