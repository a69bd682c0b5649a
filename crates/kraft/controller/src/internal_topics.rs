//! Protects internal topics, in which brokers and services store their state, from admin operations that would lose
//! that state.
//!
//! Adding partitions would map keys to partitions that do not hold their state. A retention limit or a wrong cleanup
//! policy would delete state that is still in use. Apache Kafka accepts these changes, but Thalweg rejects them.

use config::topic_keys;
use std::collections::BTreeMap;
use types::{ApiError, ErrorCode};

type Configs = BTreeMap<String, String>;

const COMPACTED_CONFIGS: &[(&str, &str)] = &[(topic_keys::CLEANUP_POLICY.name(), "compact")];
const RETAIN_FOREVER_CONFIGS: &[(&str, &str)] = &[
    (topic_keys::CLEANUP_POLICY.name(), "delete"),
    (topic_keys::RETENTION_MS.name(), "-1"),
    (topic_keys::RETENTION_BYTES.name(), "-1"),
];
/// Configs that an internal topic must either leave unset or set to the listed value.
const SINGLE_VALUE_CONFIGS: [(&str, &str); 5] = [
    (topic_keys::DURABILITY.name(), "fsync"),
    (topic_keys::REMOTE_STORAGE_ENABLE.name(), "false"),
    (topic_keys::UNCLEAN_LEADER_ELECTION_ENABLE.name(), "false"),
    (topic_keys::CONFLUENT_KEY_SCHEMA_VALIDATION.name(), "false"),
    (
        topic_keys::CONFLUENT_VALUE_SCHEMA_VALIDATION.name(),
        "false",
    ),
];
/// Minimum values of configs on internal topics. `max.message.bytes` must let writers append batches of the default
/// size. `delete.retention.ms` must give readers time to see a tombstone before compaction removes it.
const CONFIG_LOWER_BOUNDS: [(&str, i64); 2] = [
    (topic_keys::MAX_MESSAGE_BYTES.name(), 1 << 20),
    (topic_keys::DELETE_RETENTION_MS.name(), 3_600_000),
];

/// The rules for one internal topic.
pub(crate) struct InternalTopic {
    name: &'static str,
    /// Configs that the topic must have.
    required: &'static [(&'static str, &'static str)],
    owner: InternalTopicOwner,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum InternalTopicOwner {
    /// The topic belongs to the brokers, which distribute its keys over its partitions.
    Brokers,
    /// The topic belongs to a service and must have exactly one partition. Deleting the topic resets the service's
    /// state.
    Service,
}

const INTERNAL_TOPICS: [InternalTopic; 7] = [
    InternalTopic {
        name: "__consumer_offsets",
        required: COMPACTED_CONFIGS,
        owner: InternalTopicOwner::Brokers,
    },
    InternalTopic {
        name: "__transaction_state",
        required: COMPACTED_CONFIGS,
        owner: InternalTopicOwner::Brokers,
    },
    InternalTopic {
        name: "__share_group_state",
        required: RETAIN_FOREVER_CONFIGS,
        owner: InternalTopicOwner::Brokers,
    },
    InternalTopic {
        name: "__remote_log_metadata",
        required: RETAIN_FOREVER_CONFIGS,
        owner: InternalTopicOwner::Brokers,
    },
    InternalTopic {
        name: metadata::MIRROR_STATE_TOPIC,
        required: COMPACTED_CONFIGS,
        owner: InternalTopicOwner::Brokers,
    },
    InternalTopic {
        name: "_schemas",
        required: COMPACTED_CONFIGS,
        owner: InternalTopicOwner::Service,
    },
    InternalTopic {
        name: "_thalweg_sql",
        required: COMPACTED_CONFIGS,
        owner: InternalTopicOwner::Service,
    },
];

/// Returns whether brokers or services store their state in the topic `name`.
#[must_use]
pub fn is_internal_topic(name: &str) -> bool {
    InternalTopic::by_name(name).is_some()
}

impl InternalTopic {
    /// Returns the rules for a topic, or `None` if it is an ordinary one.
    pub(crate) fn by_name(name: &str) -> Option<&'static InternalTopic> {
        INTERNAL_TOPICS.iter().find(|topic| topic.name == name)
    }

    /// Returns the names of all internal topics.
    pub(crate) fn names() -> impl Iterator<Item = &'static str> {
        INTERNAL_TOPICS.iter().map(|topic| topic.name)
    }

    /// Completes the configs of a new internal topic. Adds each required config that is missing, then validates all of
    /// the configs.
    pub(crate) fn add_required_configs(&self, configs: &mut Configs) -> Result<(), ApiError> {
        for (key, value) in self.required {
            configs
                .entry((*key).to_owned())
                .or_insert_with(|| (*value).to_owned());
        }
        self.check_configs(&Configs::new(), configs)
    }

    /// Validates a config change on an internal topic. Only configs that differ between `before` and `after` are
    /// checked, because a topic that was created by Kafka may already lack required configs.
    pub(crate) fn check_configs(&self, before: &Configs, after: &Configs) -> Result<(), ApiError> {
        let is_changed = |key: &str| before.get(key) != after.get(key);

        for (key, value) in self.required {
            if is_changed(key) {
                self.check_fixed_config(after, key, value)?;
            }
        }

        for (key, value) in SINGLE_VALUE_CONFIGS {
            if is_changed(key) && after.contains_key(key) {
                self.check_fixed_config(after, key, value)?;
            }
        }

        for (key, min) in CONFIG_LOWER_BOUNDS {
            if is_changed(key) {
                self.check_lower_bound(after, key, min)?;
            }
        }

        Ok(())
    }

    /// Checks that `configs` set `key` to `value`.
    fn check_fixed_config(
        &self,
        configs: &Configs,
        key: &str,
        value: &str,
    ) -> Result<(), ApiError> {
        if let Some(configured) = configs.get(key)
            && configured.trim().eq_ignore_ascii_case(value)
        {
            return Ok(());
        }

        let reason = format!(
            "Internal topic {} must have {key}={value}, or it could lose state.",
            self.name
        );
        Err(ApiError::new(ErrorCode::InvalidConfig, reason))
    }

    /// Checks that `configs` do not set `key` to a number below `min`.
    fn check_lower_bound(&self, configs: &Configs, key: &str, min: i64) -> Result<(), ApiError> {
        if let Some(text) = configs.get(key)
            && let Ok(number) = text.trim().parse::<i64>()
            && number < min
        {
            let reason = format!(
                "Internal topic {} must have {key} of at least {min}.",
                self.name
            );
            return Err(ApiError::new(ErrorCode::InvalidConfig, reason));
        }

        Ok(())
    }

    /// Returns the partition count that this internal topic must have, or `None` if any count is allowed.
    pub(crate) fn partition_count(&self) -> Option<i32> {
        (self.owner == InternalTopicOwner::Service).then_some(1)
    }

    /// Returns the error for a request that would set a partition count that this internal topic does not allow.
    pub(crate) fn partition_count_error(&self) -> ApiError {
        let reason = match self.owner {
            InternalTopicOwner::Brokers => {
                "cannot be given more partitions, because keys would then map to partitions that do not hold their state"
            }
            InternalTopicOwner::Service => "must have exactly one partition",
        };
        ApiError::new(
            ErrorCode::InvalidPartitions,
            format!("Internal topic {} {reason}.", self.name),
        )
    }

    /// Rejects the deletion of a topic that the brokers depend on.
    pub(crate) fn check_deletion(&self) -> Result<(), ApiError> {
        if self.owner == InternalTopicOwner::Service {
            return Ok(());
        }
        let reason = format!(
            "Internal topic {} cannot be deleted: the brokers store their state in it.",
            self.name
        );
        Err(ApiError::new(ErrorCode::InvalidRequest, reason))
    }
}
