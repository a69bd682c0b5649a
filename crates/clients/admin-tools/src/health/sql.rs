//! The health problems of persistent SQL queries, which the SQL servers report in a topic.

use super::problem::{HealthProblem, HealthSeverity};
use super::queries::QUERY_TIMEOUT;
use client::{Client, PartitionRecords, read_state};
use serde_json::Value;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The compacted topic with a record for each server and query, under the key `SERVER/QUERY`.
const STATUS_TOPIC: &str = "_thalweg_sql_status";

/// The age from which an error is that of a server that is gone, because a running one writes it again.
const ERROR_EXPIRY_MS: i64 = 60_000;

/// Returns a problem for each failed query, or none if the status cannot be read. `now_ms` is the cluster's time.
///
/// The client's metadata must list all topics.
pub(super) async fn diagnose(client: &Client, now_ms: i64) -> Vec<HealthProblem> {
    if !client.metadata().topics.contains_key(STATUS_TOPIC) {
        return Vec::new();
    }

    let mut statuses = BTreeMap::new();
    let mut apply = |records: &PartitionRecords| {
        records.for_each(&mut |record| {
            let key = String::from_utf8_lossy(record.key.unwrap_or_default());
            let status = serde_json::from_slice(record.value.unwrap_or_default());

            statuses.insert(key.into_owned(), status.unwrap_or(Value::Null));
            ControlFlow::Continue(())
        })
    };

    // The user may not be allowed to read the topic. If it is offline, that is a problem of its own.
    let read = read_state(client, STATUS_TOPIC, &mut apply);
    match tokio::time::timeout(QUERY_TIMEOUT, read).await {
        Ok(Ok(())) => failed_queries(&statuses, now_ms),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

fn failed_queries(statuses: &BTreeMap<String, Value>, now_ms: i64) -> Vec<HealthProblem> {
    let mut errors = BTreeMap::new();

    for (key, status) in statuses {
        if let Some((_, query)) = key.split_once('/')
            && let Some(error) = status["error"].as_str()
            && let Some(written_ms) = status["written_ms"].as_i64()
            && now_ms.saturating_sub(written_ms) < ERROR_EXPIRY_MS
        {
            errors.insert(query, error);
        }
    }

    // Any user can make a query fail, which must not keep an operator from restarting the next broker.
    let problem = |(query, error): (&str, &str)| HealthProblem {
        detail: Some(error.to_owned()),
        ..HealthProblem::new(
            HealthSeverity::Advisory,
            format!("query {query}"),
            "has failed, so its result is out of date",
            "fix the cause; `thalweg sql -e 'SHOW QUERIES'` shows when the query runs again",
        )
    };
    errors.into_iter().map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, ERROR_EXPIRY_MS, failed_queries};
    use serde_json::json;

    #[test]
    fn query_is_named_once_while_a_server_repeats_its_error() {
        let now_ms = 2 * ERROR_EXPIRY_MS;
        let statuses = [
            ("a/FAILED", json!({"error": "broken", "written_ms": now_ms})),
            ("b/FAILED", json!({"error": "broken", "written_ms": now_ms})),
            ("a/RUNNING", json!({"error": null, "written_ms": now_ms})),
            ("gone/RUNNING", json!({"error": "old", "written_ms": 0})),
            ("a/DROPPED", json!(null)),
        ];
        let statuses = BTreeMap::from(statuses.map(|(key, status)| (key.to_owned(), status)));

        let problems = failed_queries(&statuses, now_ms);

        let subjects = Vec::from_iter(problems.iter().map(|problem| &*problem.subject));
        assert_eq!(subjects, ["query FAILED"]);
        assert_eq!(problems[0].detail.as_deref(), Some("broken"));
    }
}
