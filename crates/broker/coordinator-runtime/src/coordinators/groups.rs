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
        let (done, metrics) = (self.take_counters(), &metrics.groups);
        metrics.classic_rebalances.add(done.classic_rebalances);
        metrics.consumer_rebalances.add(done.consumer_rebalances);
        metrics.streams_rebalances.add(done.streams_rebalances);
        metrics.share_rebalances.add(done.share_rebalances);
        metrics.offset_commits.add(done.offset_commits);
        metrics.offset_expirations.add(done.offset_expirations);
        metrics.offset_deletions.add(done.offset_deletions);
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
        driver: &Arc<CoordinatorWaker>,
    ) -> Arc<Self> {
        let (settings, rng) = (Arc::new(settings), Mutex::new(rng));
        let factory = move |image: &MetadataImage| {
            let seed = rng.lock().next_u64();
            GroupShardState::new(Arc::clone(&settings), image.clone(), SeededRng::new(seed))
        };
        Coordinator::new(clock, partitions, metrics, Box::new(factory), driver)
    }

    /// Updates the group metrics. Scans every group.
    pub fn update_metrics(&self) {
        let counts = self.count_by_state();
        let metrics = &self.metrics.groups;
        counts
            .classic
            .into_iter()
            .for_each(|(state, count)| metrics.classic_groups.set(state, count));
        counts
            .consumer
            .into_iter()
            .for_each(|(state, count)| metrics.consumer_groups.set(state, count));
        counts
            .streams
            .into_iter()
            .for_each(|(state, count)| metrics.streams_groups.set(state, count));
        counts
            .share
            .into_iter()
            .for_each(|(state, count)| metrics.share_groups.set(state, count));
        metrics
            .offsets
            .set(i64::try_from(counts.offsets).unwrap_or(i64::MAX));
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
    let ms = |name: &str| i32::try_from(config.get_i64(name)).unwrap_or(i32::MAX);
    let count = |name: &str| usize::try_from(config.get_i64(name)).unwrap_or(usize::MAX);
    let bounded = |kind: &str, setting: &str| BoundedConfig {
        default_ms: ms(&format!("group.{kind}.{setting}.ms")),
        min_ms: ms(&format!("group.{kind}.min.{setting}.ms")),
        max_ms: ms(&format!("group.{kind}.max.{setting}.ms")),
    };
    let text = |name: &str| config.value(name).unwrap_or_default().to_owned();
    Settings {
        node_id: config.node_id,
        classic_session_timeout_min_ms: ms("group.min.session.timeout.ms"),
        classic_session_timeout_max_ms: ms("group.max.session.timeout.ms"),
        classic_initial_rebalance_delay_ms: ms("group.initial.rebalance.delay.ms"),
        classic_size_max: count("group.max.size"),
        offset_metadata_max: count("offset.metadata.max.bytes"),
        offsets_retention_ms: config
            .get_i64("offsets.retention.minutes")
            .saturating_mul(60_000),
        offsets_retention_check_ms: config.get_i64("offsets.retention.check.interval.ms"),
        consumer: ConsumerSettings {
            session_timeout: bounded("consumer", "session.timeout"),
            heartbeat_interval: bounded("consumer", "heartbeat.interval"),
            assignment_interval: bounded("consumer", "assignment.interval"),
            size_max: count("group.consumer.max.size"),
            assignors: config::consumer_assignor_names(&text("group.consumer.assignors"))
                .map(str::to_owned)
                .collect(),
            migration: MigrationPolicy::from_name(&text("group.consumer.migration.policy"))
                .unwrap_or(MigrationPolicy::Bidirectional),
            ..ConsumerSettings::default()
        },
        streams: StreamsSettings {
            session_timeout: bounded("streams", "session.timeout"),
            heartbeat_interval: bounded("streams", "heartbeat.interval"),
            assignment_interval: bounded("streams", "assignment.interval"),
            initial_rebalance_delay_ms: ms("group.streams.initial.rebalance.delay.ms"),
            size_max: count("group.streams.max.size"),
            standby_replicas: ms("group.streams.num.standby.replicas"),
            standby_replicas_max: ms("group.streams.max.standby.replicas"),
            rack_tags: config::list_items(&text("group.streams.rack.aware.assignment.tags"))
                .map(str::to_owned)
                .collect(),
        },
        share: ShareSettings {
            session_timeout: bounded("share", "session.timeout"),
            heartbeat_interval: bounded("share", "heartbeat.interval"),
            assignment_interval: bounded("share", "assignment.interval"),
            size_max: count("group.share.max.size"),
            ..ShareSettings::default()
        },
    }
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
