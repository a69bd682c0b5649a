//! Lists all topics, creates topics, and defines which topics are internal.

use crate::caller::Caller;
use crate::json_fields::{non_empty_text, optional_integer};
use crate::masking::has_sql_application_id;
use crate::query::JsonBody;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use client::{NewTopic, TopicMetadata};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use user_input::config_value::convert_config_value;

/// The fields of a [`TopicRow`].
const COLUMNS: [&str; 6] = [
    "name",
    "partitions",
    "replicas",
    "is_internal",
    "under_replicated",
    "offline",
];

/// The values of [`COLUMNS`] for one topic.
type TopicRow<'a> = (&'a str, usize, usize, bool, usize, usize);

#[derive(Serialize)]
struct TopicTable<'a> {
    columns: [&'static str; 6],
    topics: Vec<TopicRow<'a>>,
}

#[derive(Serialize)]
struct TopicCreated<'a> {
    name: &'a str,
    id: String,
}

/// The replication state of a topic's partitions.
pub(crate) struct ReplicationSummary {
    /// The lowest replication factor of any partition.
    pub(crate) min_replicas: usize,
    pub(crate) under_replicated: usize,
    pub(crate) offline: usize,
}

impl ReplicationSummary {
    pub(crate) fn new(topic: &TopicMetadata) -> ReplicationSummary {
        let partitions = || topic.partitions.iter();
        let under_replicated =
            partitions().filter(|partition| partition.isr.len() < partition.replicas.len());
        let offline = partitions().filter(|partition| partition.leader < 0);

        ReplicationSummary {
            min_replicas: admin_tools::replication_factor(topic),
            under_replicated: under_replicated.count(),
            offline: offline.count(),
        }
    }
}

/// Returns whether a topic belongs to Kafka, to a service, or to the state of a SQL query or streams application.
///
/// A suffix such as `-changelog` is not sufficient, because users also give their own topics such names.
pub(crate) fn is_internal_topic(name: &str) -> bool {
    let has_reserved_prefix = ["__", "_thalweg", "_confluent"]
        .iter()
        .any(|prefix| name.starts_with(prefix));
    let is_generated =
        has_sql_application_id(name) || name.contains("KSTREAM-") || name.contains("KTABLE-");
    let has_state_suffix = client::INTERNAL_TOPIC_SUFFIXES
        .iter()
        .any(|suffix| name.ends_with(suffix));

    name == "_schemas" || has_reserved_prefix || (is_generated && has_state_suffix)
}

/// Lists all topics. To keep the response small for clusters with thousands of topics, each topic is a JSON array
/// without field names.
pub(crate) async fn list_topics(Caller { ctx, .. }: Caller) -> HandlerResult {
    let topics = ctx.admin.list_topics().await?;

    Ok(ok_json_response(&TopicTable {
        columns: COLUMNS,
        topics: topics.iter().map(topic_row).collect(),
    }))
}

fn topic_row(topic: &TopicMetadata) -> TopicRow<'_> {
    let replication = ReplicationSummary::new(topic);
    (
        &topic.name,
        topic.partitions.len(),
        replication.min_replicas,
        is_internal_topic(&topic.name),
        replication.under_replicated,
        replication.offline,
    )
}

pub(crate) async fn create_topic(
    Caller { ctx, .. }: Caller,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let name = non_empty_text(&body["name"])
        .ok_or_else(|| HttpError::bad_request("the topic `name` is required"))?;
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: optional_count(&body, "partitions")?,
        replication_factor: optional_count(&body, "replicas")?,
        assignments: BTreeMap::new(),
        configs: parse_configs(&body["configs"])?,
    };

    let created = ctx.admin.create_topic(&topic, false).await?;
    Ok(ok_json_response(&TopicCreated {
        name,
        id: created.id.to_string(),
    }))
}

/// Reads the partition count or the replication factor of a new topic.
fn optional_count<T: TryFrom<i64>>(body: &Value, field: &str) -> Result<Option<T>, HttpError> {
    let Some(number) = optional_integer(body, field)? else {
        return Ok(None);
    };

    let out_of_range =
        |_| HttpError::bad_request("the partition count or replication factor is out of range");
    T::try_from(number).map(Some).map_err(out_of_range)
}

fn parse_configs(configs: &Value) -> Result<BTreeMap<String, String>, HttpError> {
    let mut parsed = BTreeMap::new();
    for (name, value) in configs.as_object().into_iter().flatten() {
        let Value::String(text) = value else {
            let message = format!("the value of config `{name}` must be a string, not {value}");
            return Err(HttpError::bad_request(message));
        };

        let invalid = |error| HttpError::bad_request(format!("{name}: {error}"));
        parsed.insert(
            name.clone(),
            convert_config_value(name, text).map_err(invalid)?,
        );
    }
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use super::is_internal_topic;

    #[test]
    fn only_topics_of_services_and_generated_state_topics_are_internal() {
        for name in [
            "__consumer_offsets",
            "_schemas",
            "_thalweg_sql_status",
            "sql-CTAS_BUSY_1-counts-changelog",
            "hr-busy-sql-1-counts-changelog",
            "hr-sql-sql-1-counts-changelog",
        ] {
            assert!(is_internal_topic(name), "{name}");
        }
        for name in [
            "orders",
            "_drafts",
            "orders-changelog",
            "sql-audit",
            "sql-CTAS_BUSY_1-dead",
        ] {
            assert!(!is_internal_topic(name), "{name}");
        }
    }
}
