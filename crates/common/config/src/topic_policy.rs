//! The topic policy: declarative limits on the names, partitions, replicas and retention of topics.
//!
//! The limits replace Kafka's `CreateTopicPolicy` and `AlterConfigPolicy` plugins (KIP-108, KIP-133).

use crate::topic_config::TopicConfig;
use crate::validators::compile_full_match;
use regex::Regex;
use types::ConfigError;

/// The prefix of the configs that define the topic policy.
pub const TOPIC_POLICY_PREFIX: &str = "thalweg.topic.policy.";

/// The value of a limit or a retention config that means unlimited.
const UNLIMITED: i64 = -1;

/// The limits that new topics and changes to topics must satisfy.
#[derive(Clone, Debug)]
pub struct TopicPolicy {
    name_pattern: Option<Pattern>,
    exempt_pattern: Option<Pattern>,
    partitions: Range,
    replication_factor: Range,
    insync_replicas: Range,
    retention_ms: Range,
    retention_bytes: Range,
}

/// A regular expression that must match a whole topic name.
#[derive(Clone, Debug)]
struct Pattern {
    text: String,
    regex: Regex,
}

/// The inclusive limits of one property, from the configs `min.<suffix>` and `max.<suffix>`.
#[derive(Clone, Copy, Debug)]
struct Range {
    suffix: &'static str,
    min: Option<i64>,
    max: Option<i64>,
}

impl TopicPolicy {
    /// Builds the policy from node configs. `node` returns the value of a config, or `None` if it is not set.
    ///
    /// # Errors
    ///
    /// Fails if a value is invalid, or if a minimum is greater than its maximum.
    pub fn resolve(node: &dyn Fn(&str) -> Option<String>) -> Result<TopicPolicy, ConfigError> {
        Ok(TopicPolicy {
            name_pattern: Pattern::resolve(node, "name.pattern")?,
            exempt_pattern: Pattern::resolve(node, "exempt.pattern")?,
            partitions: Range::resolve(node, "partitions")?,
            replication_factor: Range::resolve(node, "replication.factor")?,
            insync_replicas: Range::resolve(node, "insync.replicas")?,
            retention_ms: Range::resolve(node, "retention.ms")?,
            retention_bytes: Range::resolve(node, "retention.bytes")?,
        })
    }

    /// Returns whether the policy exempts `topic` from all limits.
    #[must_use]
    pub fn is_exempt(&self, topic: &str) -> bool {
        self.exempt_pattern
            .as_ref()
            .is_some_and(|pattern| pattern.regex.is_match(topic))
    }

    /// Checks the name of a new topic.
    ///
    /// # Errors
    ///
    /// Returns the violated limit.
    pub fn check_name(&self, topic: &str) -> Result<(), ConfigError> {
        match &self.name_pattern {
            Some(Pattern { text, regex }) if !regex.is_match(topic) => Err(format!(
                "the name must match {text} ({TOPIC_POLICY_PREFIX}name.pattern)"
            )
            .into()),
            _ => Ok(()),
        }
    }

    /// Checks the total partition count of a topic.
    ///
    /// # Errors
    ///
    /// Returns the violated limit.
    pub fn check_partitions(&self, count: usize) -> Result<(), ConfigError> {
        self.partitions.check(
            "the partition count",
            i64::try_from(count).unwrap_or(i64::MAX),
        )
    }

    /// Checks the replica count of a partition.
    ///
    /// # Errors
    ///
    /// Returns the violated limit.
    pub fn check_replication_factor(&self, replicas: usize) -> Result<(), ConfigError> {
        self.replication_factor.check(
            "the replication factor",
            i64::try_from(replicas).unwrap_or(i64::MAX),
        )
    }

    /// Checks a topic's effective configuration, including the values that it inherits from the node.
    ///
    /// `before` is `None` for a new topic. Otherwise only the values that differ from `before` are checked, so that a
    /// topic that is older than a limit can still be changed in other ways.
    ///
    /// # Errors
    ///
    /// Returns the violated limit.
    pub fn check_configs(
        &self,
        before: Option<&TopicConfig>,
        after: &TopicConfig,
    ) -> Result<(), ConfigError> {
        let insync_replicas = i64::from(after.min_insync_replicas);
        if before.map(|topic| topic.min_insync_replicas) != Some(after.min_insync_replicas) {
            self.insync_replicas
                .check("min.insync.replicas", insync_replicas)?;
        }

        let old_ms = before.and_then(|topic| effective_retention(topic, topic.retention_ms));
        if let Some(new_ms) = effective_retention(after, after.retention_ms)
            && old_ms != Some(new_ms)
        {
            self.retention_ms.check("retention.ms", new_ms)?;
        }

        let old_bytes = before.and_then(|topic| effective_retention(topic, topic.retention_bytes));
        if let Some(new_bytes) = effective_retention(after, after.retention_bytes)
            && old_bytes != Some(new_bytes)
        {
            self.retention_bytes.check("retention.bytes", new_bytes)?;
        }

        Ok(())
    }
}

/// Returns the retention that applies to a topic, given the value of a retention config. Returns `None` for a topic
/// that is only compacted. A topic with an empty `cleanup.policy` retains everything.
fn effective_retention(topic: &TopicConfig, configured: i64) -> Option<i64> {
    if topic.delete {
        Some(configured.max(UNLIMITED))
    } else if topic.is_compacted {
        None
    } else {
        Some(UNLIMITED)
    }
}

impl Pattern {
    fn resolve(
        node: &dyn Fn(&str) -> Option<String>,
        suffix: &str,
    ) -> Result<Option<Pattern>, ConfigError> {
        let name = format!("{TOPIC_POLICY_PREFIX}{suffix}");
        let text = node(&name).unwrap_or_default().trim().to_owned();
        if text.is_empty() {
            return Ok(None);
        }

        let regex = compile_full_match(&text)
            .map_err(|error| format!("{name} is not a valid pattern: {error}"))?;
        Ok(Some(Pattern { text, regex }))
    }
}

impl Range {
    fn resolve(
        node: &dyn Fn(&str) -> Option<String>,
        suffix: &'static str,
    ) -> Result<Range, ConfigError> {
        let min_name = format!("{TOPIC_POLICY_PREFIX}min.{suffix}");
        let max_name = format!("{TOPIC_POLICY_PREFIX}max.{suffix}");
        let min = Self::resolve_limit(node, &min_name)?;
        let max = Self::resolve_limit(node, &max_name)?;

        if let (Some(min), Some(max)) = (min, max)
            && min > max
        {
            return Err(format!("{min_name} ({min}) is greater than {max_name} ({max})").into());
        }

        Ok(Range { suffix, min, max })
    }

    /// Returns the limit in the config `name`, or `None` if that config does not exist, is not set or is unlimited.
    fn resolve_limit(
        node: &dyn Fn(&str) -> Option<String>,
        name: &str,
    ) -> Result<Option<i64>, ConfigError> {
        if crate::node_row(name).is_none() {
            return Ok(None);
        }
        let Some(text) = node(name) else {
            return Ok(None);
        };

        match text.trim().parse() {
            Ok(UNLIMITED) => Ok(None),
            Ok(limit) => Ok(Some(limit)),
            Err(_) => Err(format!("{name} is `{text}`, which is not a number").into()),
        }
    }

    /// Checks `value`, which is greater than every limit if it is [`UNLIMITED`].
    fn check(self, property: &str, value: i64) -> Result<(), ConfigError> {
        let (relation, bound, limit) = match (self.min, self.max) {
            (Some(min), _) if value != UNLIMITED && value < min => ("at least", "min", min),
            (_, Some(max)) if value == UNLIMITED || value > max => ("at most", "max", max),
            _ => return Ok(()),
        };

        let value = if value == UNLIMITED {
            "unlimited".to_owned()
        } else {
            value.to_string()
        };
        let config = format!("{TOPIC_POLICY_PREFIX}{bound}.{}", self.suffix);
        Err(
            format!("{property} would be {value}, but must be {relation} {limit} ({config})")
                .into(),
        )
    }
}
