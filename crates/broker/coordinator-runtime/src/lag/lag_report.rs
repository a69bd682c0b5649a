//! Lag reports for clients, sent in a Thalweg-specific tagged field of the ListGroups and group describe responses.

use super::{count, log};
use crate::Coordinators;
use crate::coordinators::GroupCoordinator;
use consumer_lag::report::{self, PartitionLagEntry};
use consumer_lag::{GroupLagHistory, LagHistoryChunk};
use protocol::custom_tagged_fields::GROUP_LAG;
use protocol::wire::UnknownTags;
use serde_json::{Value, json};
use std::sync::Arc;

/// Returns whether a request asks for lag reports.
pub fn is_requested(tags: &UnknownTags) -> bool {
    tags.get(GROUP_LAG).is_some()
}

/// A predicate that returns whether the caller may describe a topic.
pub type DescribeFilter<'a> = &'a dyn Fn(&str) -> bool;

/// The options of a lag report request.
#[derive(Debug, Default, PartialEq, Eq)]
struct LagReportOptions {
    /// How much history to include, in ms; 0 for none.
    history_ms: i64,
    /// The topic for which the report includes per-partition history.
    topic: Option<String>,
}

impl LagReportOptions {
    fn parse(bytes: &[u8]) -> Result<LagReportOptions, String> {
        if bytes.is_empty() {
            return Ok(LagReportOptions::default());
        }
        let json: Value = serde_json::from_slice(bytes)
            .map_err(|error| format!("the lag report options are not valid JSON: {error}"))?;
        let history_ms = match &json["since_ms"] {
            Value::Null => 0,
            since => since
                .as_i64()
                .filter(|since| *since >= 0)
                .ok_or("since_ms must be a non-negative number of milliseconds")?,
        };
        let topic = match &json["topic"] {
            Value::Null => None,
            topic => Some(topic.as_str().ok_or("topic must be a string")?.to_owned()),
        };
        Ok(LagReportOptions { history_ms, topic })
    }
}

/// Returns a group's latest lag sample as JSON, or `None` if there is no sample yet. Topics that the caller may not
/// describe are omitted.
pub fn encode_latest_sample(
    coordinators: &Coordinators,
    may_know: DescribeFilter<'_>,
    group: &str,
    has_members: bool,
) -> Option<Vec<u8>> {
    let report = coordinators
        .lag_histories
        .with_history(group, |history| {
            report::summary_report(history, has_members, &may_know)
        })
        .flatten();
    report.map(|report| report.to_string().into_bytes())
}

/// Returns a group's current lag, with its history if `options` requests it, or `None` if this node no longer
/// coordinates the group. Topics that the caller may not describe are omitted.
pub async fn encode_current_lag(
    coordinators: &Arc<Coordinators>,
    may_know: DescribeFilter<'_>,
    group: &str,
    options: &[u8],
) -> Option<Vec<u8>> {
    let report = match LagReportOptions::parse(options) {
        Ok(options) => build_lag_report(coordinators, may_know, group, &options).await?,
        Err(reason) => json!({"error": reason}),
    };
    Some(report.to_string().into_bytes())
}

async fn build_lag_report(
    coordinators: &Arc<Coordinators>,
    may_know: DescribeFilter<'_>,
    group: &str,
    options: &LagReportOptions,
) -> Option<Value> {
    let (mut reading, owners) = count::group_and_partition_owners(coordinators, group)?;
    let all = reading.topics.len();
    reading.topics.retain(|topic| may_know(&topic.name));
    let hidden = all - reading.topics.len();
    let id: Arc<str> = group.into();
    let mut counted: Vec<count::GroupPartitionLag> =
        count::consumed_partitions(&id, &reading).collect();
    count::compute_lag(coordinators, &mut counted, true).await;
    let partitions: Vec<PartitionLagEntry<'_>> = counted
        .iter()
        .map(|lag| PartitionLagEntry {
            topic: &lag.topic,
            partition: lag.partition,
            committed: lag.committed,
            log: lag.log,
            count: lag.count,
            member: owners
                .get(&(Arc::clone(&lag.topic), lag.partition))
                .map(|member| &**member),
        })
        .collect();
    let now = coordinators.context.clock.wall_time();
    let mut recent = coordinators
        .lag_histories
        .with_history(group, GroupLagHistory::clone)
        .unwrap_or_default();
    let mut history = Vec::new();
    if options.history_ms > 0 {
        let mut chunks = coordinators.lag_histories.unstored_chunks(group);
        chunks.extend(read_stored_chunks(coordinators, group).await);
        history = consumer_lag::history::build_series(
            &chunks,
            now.0,
            options.history_ms,
            options.topic.as_deref(),
        );
        history.retain(|series| may_know(&series.topic));
    }
    if hidden > 0 {
        // The recent totals include the hidden topics.
        recent = GroupLagHistory::default();
    }
    let mut report =
        report::detailed_report(now, &partitions, &recent, reading.members > 0, &history);
    if hidden > 0 {
        // Report how many topics were hidden because the caller may not describe them. Kafka omits such topics
        // silently, so a user who resets "all" offsets misses some without knowing.
        report["hidden_topics"] = json!(hidden);
    }
    Some(report)
}

/// Reads a group's stored lag history from the history topic.
async fn read_stored_chunks(coordinators: &Coordinators, group: &str) -> Vec<LagHistoryChunk> {
    let image = coordinators.context.image();
    let Ok(shard) = GroupCoordinator::partition_for(&image, group) else {
        return Vec::new();
    };
    if !log::topic_exists(&image) {
        return Vec::new();
    }
    let mut found = std::collections::BTreeMap::new();
    let mut see = |key: &[u8], value: Option<&[u8]>| {
        if let Some(chunk) = log::decode_if_of_group(group, key, value) {
            found.insert(key.to_vec(), chunk);
        }
    };
    if let Err(reason) = log::read(coordinators, shard, &mut see).await {
        tracing::warn!(group = %telemetry::truncate_and_escape(group), %reason, "failed to read part of a group's lag history");
    }
    found.into_values().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::LagReportOptions;

    #[test]
    fn invalid_lag_report_options_are_rejected_with_the_reason() {
        let parsed = |text: &str| LagReportOptions::parse(text.as_bytes());
        assert_eq!(parsed(""), Ok(LagReportOptions::default()));
        let topic = Some("rides".to_owned());
        assert_eq!(
            parsed(r#"{"since_ms": 5, "topic": "rides"}"#),
            Ok(LagReportOptions {
                history_ms: 5,
                topic
            })
        );
        for (text, reason) in [
            ("{", "not valid JSON"),
            (r#"{"since_ms": "1h"}"#, "since_ms"),
            (r#"{"since_ms": -1}"#, "since_ms"),
            (r#"{"topic": 3}"#, "topic"),
        ] {
            assert!(
                parsed(text).is_err_and(|message| message.contains(reason)),
                "{text}"
            );
        }
    }
}
