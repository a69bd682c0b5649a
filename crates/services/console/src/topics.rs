//! Lists all topics, creates topics, and defines which topics are internal.

use crate::caller::Caller;
use crate::masking::has_sql_application_id;
use crate::query::JsonBody;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use client::{NewTopic, TopicMetadata};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Returns whether a topic belongs to Kafka, to a service, or to the state of a SQL query or streams application.
///
/// A suffix such as `-changelog` is not sufficient, because users also give their own topics such names.
pub(crate) fn is_internal_topic(name: &str) -> bool {
    let is_generated =
        has_sql_application_id(name) || name.contains("KSTREAM-") || name.contains("KTABLE-");
    name == "_schemas"
        || ["__", "_thalweg", "_confluent"]
            .iter()
            .any(|prefix| name.starts_with(prefix))
        || (is_generated
            && client::INTERNAL_TOPIC_SUFFIXES
                .iter()
                .any(|suffix| name.ends_with(suffix)))
}

/// Lists all topics. To keep the response small for clusters with thousands of topics, each topic is a JSON array
/// without field names.
pub(crate) async fn list_topics(Caller { ctx, .. }: Caller) -> HandlerResult {
    let row = |topic: &TopicMetadata| {
        let under_replicated = topic
            .partitions
            .iter()
            .filter(|one| one.isr.len() < one.replicas.len())
            .count();
        let leaderless = topic.partitions.iter().filter(|one| one.leader < 0).count();
        let replicas = topic
            .partitions
            .iter()
            .map(|one| one.replicas.len())
            .min()
            .unwrap_or(0);
        json!([
            topic.name,
            topic.partitions.len(),
            replicas,
            is_internal_topic(&topic.name),
            under_replicated,
            leaderless
        ])
    };
    let topics: Vec<Value> = ctx.admin.list_topics().await?.iter().map(row).collect();
    let columns = [
        "name",
        "partitions",
        "replicas",
        "is_internal",
        "under_replicated",
        "offline",
    ];
    Ok(ok_json_response(
        &json!({"columns": columns, "topics": topics}),
    ))
}

pub(crate) async fn create_topic(
    Caller { ctx, .. }: Caller,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let name = body["name"].as_str().filter(|name| !name.is_empty());
    let name = name.ok_or_else(|| HttpError::bad_request("the topic `name` is required"))?;
    let number = |field: &str| match &body[field] {
        Value::Null => Ok(None),
        value => value.as_i64().map(Some).ok_or_else(|| {
            HttpError::bad_request(format!("`{field}` must be a number, not {value}"))
        }),
    };
    let too_many =
        |_| HttpError::bad_request("the partition count or replication factor is out of range");
    let config = |(name, value): (&String, &Value)| match value {
        Value::String(text) => Ok((name.clone(), text.clone())),
        _ => Err(HttpError::bad_request(format!(
            "the value of config `{name}` must be a string, not {value}"
        ))),
    };
    let configs = body["configs"]
        .as_object()
        .into_iter()
        .flatten()
        .map(config);
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: number("partitions")?
            .map(i32::try_from)
            .transpose()
            .map_err(too_many)?,
        replication_factor: number("replicas")?
            .map(i16::try_from)
            .transpose()
            .map_err(too_many)?,
        assignments: BTreeMap::new(),
        configs: configs.collect::<Result<_, _>>()?,
    };
    let created = ctx.admin.create_topic(&topic, false).await?;
    Ok(ok_json_response(
        &json!({"name": name, "id": created.id.to_string()}),
    ))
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
