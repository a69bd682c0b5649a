//! The state of connectors and their tasks.

use super::configs::ConnectorConfig;
use super::secrets::Config;
use crate::connect_workers::{ConnectWorkers, path_segment};
use crate::json_fields::array_items;
use crate::masking::MaskingRules;
use crate::response::HttpError;
use futures_util::{StreamExt, stream};
use serde::Serialize;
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

/// A connector's summary. The fields of type [`Value`] are as the worker reported them.
#[derive(Serialize)]
pub(super) struct ConnectorView {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    class: Value,
    state: String,
    worker: Value,
    tasks: Vec<TaskView>,
    topics: BTreeSet<String>,
    /// The consumer group of a sink connector.
    group: Option<String>,
}

#[derive(Serialize)]
struct TaskView {
    id: Value,
    state: Value,
    worker: Value,
    /// Absent in the list of connectors. In the details of a connector, null if the task has no trace.
    #[serde(skip_serializing_if = "Option::is_none")]
    trace: Option<Option<String>>,
}

#[derive(Serialize)]
pub(super) struct ConnectorDetails {
    #[serde(flatten)]
    summary: ConnectorView,
    trace: Option<String>,
    config: Config,
}

pub(super) async fn list_connectors(
    workers: &ConnectWorkers,
) -> Result<Vec<ConnectorView>, HttpError> {
    let Value::Object(all) = workers.get("/connectors?expand=status&expand=info").await? else {
        return Err(HttpError::new(
            502,
            "unexpected list of connectors; the console needs Kafka Connect 2.3 or later",
        ));
    };

    let deadline = Instant::now() + ACTIVE_TOPICS_TIMEOUT;
    let describe = async |(name, connector): (String, Value)| {
        let topics = active_topics_until(workers, &name, deadline).await;
        summarize(
            &name,
            &connector["status"],
            &connector["info"]["config"],
            topics,
        )
    };

    let summaries = stream::iter(all)
        .map(describe)
        .buffered(CONCURRENT_REQUESTS);
    Ok(summaries.collect().await)
}

/// Returns the summary of a connector, with its config and the traces of its failures.
pub(super) async fn describe_connector(
    workers: &ConnectWorkers,
    masks: &MaskingRules,
    name: &str,
) -> Result<ConnectorDetails, HttpError> {
    let config = ConnectorConfig::load(workers, name).await?;
    let path = format!("/connectors/{}", path_segment(name)?);
    let status = match workers.get(&format!("{path}/status")).await {
        // A new connector has no status until a worker has started it.
        Err(error) if error.status() == 404 => Value::Null,
        status => status?,
    };

    let topics = active_topics(workers, name).await;
    let mut summary = summarize(name, &status, &json!(config.values), topics);

    let task_configs = load_task_configs(workers, &path, &status).await?;

    let is_masked = may_read_masked_topic(&summary, &config.values, masks);
    let visible_trace = |status: &Value, task_config: &Value| match status["trace"].as_str() {
        None => None,
        Some(_) if is_masked => Some(MASKED_TRACE.to_owned()),
        Some(trace) => Some(config.redact_trace(task_config, trace)),
    };

    for (view, task) in summary.tasks.iter_mut().zip(array_items(&status["tasks"])) {
        let task_config = find_task_config(&task_configs, &task["id"]);
        view.trace = Some(visible_trace(task, task_config));
    }

    Ok(ConnectorDetails {
        summary,
        trace: visible_trace(&status["connector"], &Value::Null),
        config: config.redacted(),
    })
}

/// Returns the configs of the tasks of the connector at `path`, or null if `status` has no trace of a task.
///
/// A task keeps its earlier config until the changed connector has started, so its trace can contain secrets that are
/// no longer in the connector's config.
async fn load_task_configs(
    workers: &ConnectWorkers,
    path: &str,
    status: &Value,
) -> Result<Value, HttpError> {
    let has_task_trace = array_items(&status["tasks"]).any(|task| task["trace"].is_string());
    if !has_task_trace {
        return Ok(Value::Null);
    }
    workers.get(&format!("{path}/tasks")).await
}

fn may_read_masked_topic(connector: &ConnectorView, config: &Config, masks: &MaskingRules) -> bool {
    if masks.is_empty() {
        return false;
    }

    // A task may fail on a record before Connect has registered its topic as active.
    let has_unlisted_topics = connector.kind != "sink" || config.contains_key("topics.regex");
    has_unlisted_topics || connector.topics.iter().any(|topic| masks.applies_to(topic))
}

/// Returns the config of a task from a worker's list of tasks, or null if the task is not listed.
fn find_task_config<'a>(tasks: &'a Value, task_id: &Value) -> &'a Value {
    match array_items(tasks).find(|task| task["id"]["task"] == *task_id) {
        Some(task) => &task["config"],
        None => &Value::Null,
    }
}

/// Returns a connector's active topics, or none if they have not arrived by `deadline`.
async fn active_topics_until(
    workers: &ConnectWorkers,
    name: &str,
    deadline: Instant,
) -> BTreeSet<String> {
    if Instant::now() >= deadline {
        return BTreeSet::new();
    }

    timeout_at(deadline, active_topics(workers, name))
        .await
        .unwrap_or_default()
}

/// Returns the topics that a connector has used (KIP-558), or none if the worker does not track them.
async fn active_topics(workers: &ConnectWorkers, name: &str) -> BTreeSet<String> {
    let Ok(segment) = path_segment(name) else {
        return BTreeSet::new();
    };

    let response = match workers.get(&format!("/connectors/{segment}/topics")).await {
        Ok(response) => response,
        Err(error) => {
            tracing::debug!(
                connector = name,
                reason = error.message(),
                "failed to list a connector's active topics"
            );
            return BTreeSet::new();
        }
    };

    array_items(&response[name]["topics"])
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect()
}

/// Summarizes a connector from the worker's `status` and `config`. Adds the configured topics to the active `topics`.
fn summarize(
    name: &str,
    status: &Value,
    config: &Value,
    mut topics: BTreeSet<String>,
) -> ConnectorView {
    for key in ["topics", "topic", "kafka.topic"] {
        let list = config[key].as_str().unwrap_or_default();
        let names = list.split(',').map(str::trim);
        // Some connectors accept templates here, which are not topic names.
        topics.extend(names.filter(|name| is_topic_name(name)).map(str::to_owned));
    }

    let is_sink = status["type"] == "sink";
    let group = match config["consumer.override.group.id"].as_str() {
        Some(group) => group.to_owned(),
        // This is the group that Kafka Connect uses for a sink connector by default.
        None => format!("connect-{name}"),
    };

    let state = status["connector"]["state"].as_str();
    ConnectorView {
        name: name.to_owned(),
        kind: status["type"].as_str().unwrap_or("unknown").to_owned(),
        class: config["connector.class"].clone(),
        state: state.unwrap_or("UNASSIGNED").to_owned(),
        worker: status["connector"]["worker_id"].clone(),
        tasks: array_items(&status["tasks"]).map(task_view).collect(),
        topics,
        group: is_sink.then_some(group),
    }
}

fn is_topic_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

fn task_view(task: &Value) -> TaskView {
    TaskView {
        id: task["id"].clone(),
        state: task["state"].clone(),
        worker: task["worker_id"].clone(),
        trace: None,
    }
}
