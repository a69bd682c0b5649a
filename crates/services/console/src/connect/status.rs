//! The state of connectors and their tasks.

use super::configs::ConnectorConfig;
use super::workers::{ConnectWorkers, path_segment};
use crate::masking::MaskingRules;
use crate::response::HttpError;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const CONCURRENT_REQUESTS: usize = 8;
/// How long the list waits for active topics, which take one request per connector. Any remaining connectors show the
/// topics in their configs.
const ACTIVE_TOPICS_TIMEOUT: Duration = Duration::from_secs(5);
const MASKED_TRACE: &str =
    "This trace is hidden, because it could contain a record field that the console masks.";

pub(super) async fn list_connectors(workers: &ConnectWorkers) -> Result<Vec<Value>, HttpError> {
    let Value::Object(all) = workers.get("/connectors?expand=status&expand=info").await? else {
        return Err(HttpError::new(
            502,
            "unexpected list of connectors; the console needs Kafka Connect 2.3 or later",
        ));
    };
    let deadline = Instant::now() + ACTIVE_TOPICS_TIMEOUT;
    let describe = async |(name, connector): (String, Value)| {
        let active = match Instant::now() < deadline {
            true => timeout_at(deadline, active_topics(workers, &name))
                .await
                .unwrap_or_default(),
            false => BTreeSet::new(),
        };
        summarize(
            &name,
            &connector["status"],
            &connector["info"]["config"],
            active,
        )
    };
    Ok(stream::iter(all)
        .map(describe)
        .buffered(CONCURRENT_REQUESTS)
        .collect()
        .await)
}

/// Returns the summary of a connector, with its config and the traces of its failures.
pub(super) async fn describe_connector(
    workers: &ConnectWorkers,
    masks: &MaskingRules,
    name: &str,
) -> Result<Value, HttpError> {
    let config = ConnectorConfig::load(workers, name).await?;
    let status = match workers
        .get(&format!("/connectors/{}/status", path_segment(name)?))
        .await
    {
        // A new connector has no status until a worker has started it.
        Err(error) if error.status() == 404 => Value::Null,
        status => status?,
    };
    let mut connector = summarize(
        name,
        &status,
        &json!(config.values),
        active_topics(workers, name).await,
    );
    let mut topics = connector["topics"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    // A task may fail on a record before Connect has registered its topic as active.
    let has_unlisted_topics =
        connector["type"] != "sink" || config.values.contains_key("topics.regex");
    let is_masked =
        !masks.is_empty() && (has_unlisted_topics || topics.any(|topic| masks.applies_to(topic)));

    let tasks = status["tasks"].as_array().map_or(&[][..], Vec::as_slice);
    let task_configs = if tasks.iter().any(|task| task["trace"].is_string()) {
        workers
            .get(&format!("/connectors/{}/tasks", path_segment(name)?))
            .await?
    } else {
        Value::Null
    };

    let trace = |status: &Value, task_config: &Value| match status["trace"].as_str() {
        None => Value::Null,
        Some(_) if is_masked => json!(MASKED_TRACE),
        Some(text) => json!(config.redact_trace(task_config, text)),
    };
    connector["trace"] = trace(&status["connector"], &Value::Null);
    for (index, task) in tasks.iter().enumerate() {
        let mut configs = task_configs.as_array().into_iter().flatten();
        let own = configs.find(|one| one["id"]["task"] == task["id"]);

        connector["tasks"][index]["trace"] =
            trace(task, own.map_or(&Value::Null, |own| &own["config"]));
    }

    connector["config"] = config.redacted();
    Ok(connector)
}

/// Returns the topics that a connector has used (KIP-558), or none if the worker does not track them.
async fn active_topics(workers: &ConnectWorkers, name: &str) -> BTreeSet<String> {
    let Ok(segment) = path_segment(name) else {
        return BTreeSet::new();
    };
    let response = workers
        .get(&format!("/connectors/{segment}/topics"))
        .await
        .unwrap_or_else(|error| {
            tracing::debug!(
                connector = name,
                reason = error.message(),
                "failed to list a connector's active topics"
            );
            Value::Null
        });
    response[name]["topics"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect()
}

fn summarize(name: &str, status: &Value, config: &Value, mut topics: BTreeSet<String>) -> Value {
    let configured = ["topics", "topic", "kafka.topic"]
        .into_iter()
        .filter_map(|name| config[name].as_str());
    // Some connectors accept templates here, which are not topic names.
    let is_topic = |name: &&str| {
        !name.is_empty()
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
    };
    topics.extend(
        configured
            .flat_map(|list| list.split(','))
            .map(str::trim)
            .filter(is_topic)
            .map(str::to_owned),
    );
    let task = |task: &Value| json!({"id": task["id"], "state": task["state"], "worker": task["worker_id"]});
    let group = config["consumer.override.group.id"]
        .as_str()
        .map_or_else(|| format!("connect-{name}"), str::to_owned);
    json!({
        "name": name,
        "type": status["type"].as_str().unwrap_or("unknown"),
        "class": config["connector.class"],
        "state": status["connector"]["state"].as_str().unwrap_or("UNASSIGNED"),
        "worker": status["connector"]["worker_id"],
        "tasks": status["tasks"].as_array().into_iter().flatten().map(task).collect::<Value>(),
        "topics": topics,
        "group": (status["type"] == "sink").then_some(group),
    })
}
