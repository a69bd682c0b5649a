//! How a topic removes records, for tools that write records with old timestamps, or tombstones.

use client::{Admin, ConfigEntry, ConfigResource, Error};

/// The configs that decide when a topic's records are removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicCleanup {
    /// Whether the cleanup policy includes `compact`.
    pub is_compacted: bool,
    /// How long after the producer's timestamp a record expires. `None` if that timestamp does not matter.
    pub retention_ms: Option<u64>,
}

impl TopicCleanup {
    /// Reads the configs of `topic`.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or the user may not describe its configs.
    pub async fn of_topic(admin: &Admin, topic: &str) -> Result<TopicCleanup, Error> {
        let resource = ConfigResource::Topic(topic.to_owned());
        let entries = admin.describe_configs(&resource).await?;

        Ok(TopicCleanup::from_configs(|name| value_of(&entries, name)))
    }

    fn from_configs<'a>(value: impl Fn(&str) -> &'a str) -> TopicCleanup {
        let policies = value("cleanup.policy");
        let has_policy = |name: &str| policies.split(',').any(|policy| policy.trim() == name);
        let keeps_timestamps = value("message.timestamp.type") != "LogAppendTime";
        // A negative retention is unlimited, and does not parse.
        let retention_ms = value("retention.ms").parse().ok();

        TopicCleanup {
            is_compacted: has_policy("compact"),
            retention_ms: retention_ms.filter(|_| has_policy("delete") && keeps_timestamps),
        }
    }

    /// Returns whether retention may delete a record with `timestamp_ms` as soon as it is written, at `now_ms`.
    #[must_use]
    pub fn has_expired(&self, timestamp_ms: i64, now_ms: i64) -> bool {
        // For a record without a timestamp, brokers go by the time of the write.
        let has_timestamp = timestamp_ms >= 0;
        let is_older = |retention_ms| timestamp_ms < now_ms.saturating_sub_unsigned(retention_ms);

        has_timestamp && self.retention_ms.is_some_and(is_older)
    }
}

fn value_of<'a>(entries: &'a [ConfigEntry], name: &str) -> &'a str {
    let entry = entries.iter().find(|entry| entry.name == name);
    entry
        .and_then(|entry| entry.value.as_deref())
        .unwrap_or_default()
        .trim()
}

#[cfg(test)]
mod tests {
    use super::TopicCleanup;

    fn cleanup(
        policy: &'static str,
        retention_ms: &'static str,
        timestamp_type: &'static str,
    ) -> TopicCleanup {
        TopicCleanup::from_configs(|name| match name {
            "cleanup.policy" => policy,
            "retention.ms" => retention_ms,
            _ => timestamp_type,
        })
    }

    #[test]
    fn record_expires_only_if_retention_applies_to_its_timestamp() {
        let limited = cleanup("compact, delete", "100", "CreateTime");
        assert!(limited.is_compacted && limited.has_expired(899, 1_000));
        assert!(!limited.has_expired(900, 1_000) && !limited.has_expired(-1, 1_000));

        for keeps in [
            cleanup("compact", "100", "CreateTime"),
            cleanup("delete", "-1", "CreateTime"),
            cleanup("delete", "100", "LogAppendTime"),
        ] {
            assert!(!keeps.has_expired(0, 1_000), "{keeps:?}");
        }
    }
}
