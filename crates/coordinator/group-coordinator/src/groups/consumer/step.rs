//! The settings that a step of a consumer group needs, and the parts that steps have in common, such as a group epoch
//! that goes up.

use super::{ConsumerGroup, Sessions, State, records};
use crate::Settings;
use metadata::MetadataImage;
use std::collections::BTreeMap;

/// Types of configs in the metadata.
const BROKER_RESOURCE: i8 = 4;
const GROUP_RESOURCE: i8 = 32;

/// The timeouts and intervals that are set for a group, ms.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OwnConfig {
    session_timeout_ms: Option<i32>,
    heartbeat_interval_ms: Option<i32>,
    assignment_interval_ms: Option<i32>,
}

/// The configs of all groups that have some, and what is set for all of them: taken out of the metadata when it
/// changes, since every heartbeat asks for them.
#[derive(Debug, Default)]
pub(crate) struct OwnConfigs {
    by_group: BTreeMap<Box<str>, OwnConfig>,
    /// Of the broker's configs only the interval is dynamic.
    of_all: OwnConfig,
}

impl OwnConfigs {
    pub(crate) fn of_image(image: &MetadataImage, node_id: i32) -> Self {
        let interval = |broker: &str| {
            let mut set = image.configs(BROKER_RESOURCE, broker);
            let (_, value) = set.find(|(name, _)| *name == "group.consumer.assignment.interval.ms")?;
            value.trim().parse().ok()
        };
        // A config of this broker goes before the one of all brokers.
        let assignment_interval_ms = interval(&node_id.to_string()).or_else(|| interval(""));
        let of_all = OwnConfig { assignment_interval_ms, ..OwnConfig::default() };
        let by_group = image.config_resources(GROUP_RESOURCE).map(|group| {
            let mut own = of_all;
            for (name, value) in image.configs(GROUP_RESOURCE, group) {
                match name {
                    "consumer.session.timeout.ms" => own.session_timeout_ms = value.parse().ok(),
                    "consumer.heartbeat.interval.ms" => own.heartbeat_interval_ms = value.parse().ok(),
                    "consumer.assignment.interval.ms" => own.assignment_interval_ms = value.parse().ok(),
                    _ => {}
                }
            }
            (group.into(), own)
        });
        Self { by_group: by_group.collect(), of_all }
    }

    pub(crate) fn of(&self, group: &str) -> OwnConfig {
        self.by_group.get(group).copied().unwrap_or(self.of_all)
    }
}

/// The settings of one consumer group.
#[derive(Clone, Copy)]
pub(crate) struct Config<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) own: OwnConfig,
    /// The metadata offset at which topics were made last.
    pub(crate) new_topics_at: i64,
}

/// A step of a consumer group.
pub(crate) type Step<'a> = crate::groups::step::Step<'a, Config<'a>>;

impl Step<'_> {
    pub(super) fn session_timeout_ms(&self) -> i32 {
        self.config.settings.consumer.session_timeout.effective(self.config.own.session_timeout_ms)
    }

    pub(super) fn heartbeat_interval_ms(&self) -> i32 {
        self.config.settings.consumer.heartbeat_interval.effective(self.config.own.heartbeat_interval_ms)
    }

    pub(super) fn assignment_interval_ms(&self) -> i32 {
        self.config.settings.consumer.assignment_interval.effective(self.config.own.assignment_interval_ms)
    }

    pub(super) fn metadata_hash(&mut self, group: &ConsumerGroup) -> i64 {
        self.hashes.of_topics(self.image, &group.subscribed_topics())
    }

    /// Begins the next epoch.
    pub(super) fn bump(&mut self, group: &mut ConsumerGroup, metadata_hash: i64) {
        let epoch = group.epoch().saturating_add(1);
        let record = records::epoch(&self.id, epoch, metadata_hash);
        self.record(group, record);
        self.activity.consumer_rebalances += 1;
    }

    /// Begins the next epoch when it `must`, or when the topics are others than before. They are looked at in both
    /// cases.
    pub(super) fn refresh_metadata(&mut self, group: &mut ConsumerGroup, sessions: &mut Sessions, must: bool) {
        let hash = self.metadata_hash(group);
        let has_changed = hash != group.metadata_hash;
        if has_changed && !must {
            self.journal("the subscribed topics changed".to_owned());
        }
        if has_changed || must {
            self.bump(group, hash);
        }
        sessions.knows_topics = true;
        if group.has_partition_metadata {
            // Kafka before 4.1 kept the topics here; the hash takes their place.
            let record = records::no_partition_metadata(&self.id);
            self.record(group, record);
        }
    }

    /// Ends the journal's entry when everybody has arrived.
    pub(super) fn settle(&mut self, group: &ConsumerGroup) {
        if self.journal.is_running(&self.id) && matches!(group.state(), State::Stable | State::Empty) {
            self.journal.assigned(&self.id, group.owned(self.image));
            self.journal.ended(&self.id, self.now, group.epoch(), group.members().len());
        }
    }
}
