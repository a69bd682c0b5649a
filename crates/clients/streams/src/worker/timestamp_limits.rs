//! Keeps the timestamps of output records within the `message.timestamp.after.max.ms` of their topics. A broker would
//! reject such a record every time that the application retries it.

use crate::topics::TIMESTAMP_LIMIT_CONFIG;
use client::{Admin, Client, ConfigResource};
use std::collections::BTreeMap;
use types::Timestamp;

/// Kafka's default limit, which is assumed if a topic's configs cannot be read.
const DEFAULT_LIMIT_MS: i64 = 60 * 60 * 1000;
/// How far the broker's clock may be behind the application's.
const CLOCK_SKEW_MS: i64 = 60_000;

/// The limit of each topic that has received a record with a future timestamp.
#[derive(Default)]
pub(super) struct TimestampLimits {
    topics: BTreeMap<String, TopicLimit>,
}

struct TopicLimit {
    limit_ms: i64,
    /// Whether a record that exceeds the limit has been logged.
    is_logged: bool,
}

impl TimestampLimits {
    /// Returns `timestamp`, or `now` if `topic` would reject it.
    pub(super) async fn apply(
        &mut self,
        client: &Client,
        topic: &str,
        timestamp: Timestamp,
        now: Timestamp,
    ) -> Timestamp {
        if !self.topics.contains_key(topic) {
            let limit = TopicLimit {
                limit_ms: describe_limit(client, topic).await,
                is_logged: false,
            };
            self.topics.insert(topic.to_owned(), limit);
        }
        let limit = self
            .topics
            .get_mut(topic)
            .expect("the topic's limit was just stored");

        let ahead_ms = timestamp.0 - now.0;
        if ahead_ms <= limit.limit_ms.saturating_sub(CLOCK_SKEW_MS) {
            return timestamp;
        }

        if !limit.is_logged {
            limit.is_logged = true;
            tracing::warn!(
                topic,
                timestamp_ms = timestamp.0,
                "writing records with the current time, because their timestamps are too far in the future for the \
                 topic; raise its {TIMESTAMP_LIMIT_CONFIG} to keep them"
            );
        }
        now
    }
}

async fn describe_limit(client: &Client, topic: &str) -> i64 {
    let admin = Admin::new(client.clone());
    let resource = ConfigResource::Topic(topic.to_owned());
    let configs = match admin.describe_configs(&resource).await {
        Ok(configs) => configs,
        Err(error) => {
            tracing::warn!(topic, %error, "failed to read {TIMESTAMP_LIMIT_CONFIG}; assuming the default");
            return DEFAULT_LIMIT_MS;
        }
    };

    let limit = configs
        .into_iter()
        .find(|config| config.name == TIMESTAMP_LIMIT_CONFIG);
    // Brokers before Kafka 3.6 do not have this limit.
    limit
        .and_then(|config| config.value?.parse().ok())
        .unwrap_or(i64::MAX)
}
