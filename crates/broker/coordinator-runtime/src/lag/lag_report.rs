//! Lag reports for clients, sent in a Thalweg-specific tagged field of the ListGroups and group describe responses.

use super::{count, log};
use crate::Coordinators;
use crate::coordinators::GroupCoordinator;
use consumer_lag::history::{LagSeries, build_series};
use consumer_lag::report::{self, PartitionLagEntry};
use consumer_lag::{GroupLagHistory, LagHistoryChunk};
use group_coordinator::rebalance_history::PartitionOwners;
use protocol::custom_tagged_fields::GROUP_LAG;
use protocol::wire::UnknownTags;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::Timestamp;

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

types::message_error! {
    /// The options of a lag report request are malformed.
    struct InvalidOptions
}

impl LagReportOptions {
    /// Parses the options from JSON. Empty input gives the defaults.
    fn parse(bytes: &[u8]) -> Result<LagReportOptions, InvalidOptions> {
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
    may_describe: DescribeFilter<'_>,
    group: &str,
    has_members: bool,
) -> Option<Vec<u8>> {
    let summarize =
        |history: &GroupLagHistory| report::summary_report(history, has_members, &may_describe);
    let report = coordinators
        .lag_histories
        .with_history(group, summarize)
        .flatten()?;

    Some(report.to_string().into_bytes())
}

/// Returns a group's current lag, with its history if `options` requests it, or `None` if this node no longer
/// coordinates the group. Topics that the caller may not describe are omitted.
pub async fn encode_current_lag(
    coordinators: &Arc<Coordinators>,
    may_describe: DescribeFilter<'_>,
    group: &str,
    options: &[u8],
) -> Option<Vec<u8>> {
    let report = match LagReportOptions::parse(options) {
        Ok(options) => build_lag_report(coordinators, may_describe, group, &options).await?,
        Err(reason) => json!({"error": reason.to_string()}),
    };
    Some(report.to_string().into_bytes())
}

/// Builds the JSON report of [`encode_current_lag`]: the group's current lag and its history, in the topics that the
/// caller may describe. Returns `None` if this node does not know the group.
async fn build_lag_report(
    coordinators: &Arc<Coordinators>,
    may_describe: DescribeFilter<'_>,
    group: &str,
    options: &LagReportOptions,
) -> Option<Value> {
    let (mut view, owners) = count::group_and_partition_owners(coordinators, group)?;
    let topic_count = view.topics.len();
    view.topics.retain(|topic| may_describe(&topic.name));
    let hidden_topics = topic_count - view.topics.len();

    let id: Arc<str> = group.into();
    let mut lags: Vec<count::GroupPartitionLag> = count::consumed_partitions(&id, &view).collect();
    let needs_exact_timestamp = true;
    count::compute_lag(coordinators, &mut lags, needs_exact_timestamp).await;
    let partitions: Vec<_> = lags.iter().map(|lag| report_entry(lag, &owners)).collect();

    let now = coordinators.context.cluster_time().stamp;
    let recent = if hidden_topics > 0 {
        // The recent totals include the hidden topics.
        GroupLagHistory::default()
    } else {
        let histories = &coordinators.lag_histories;
        histories
            .with_history(group, GroupLagHistory::clone)
            .unwrap_or_default()
    };

    let mut history = read_history(coordinators, group, options, now).await;
    history.retain(|series| may_describe(&series.topic));

    let has_members = view.members > 0;
    let mut report = report::detailed_report(now, &partitions, &recent, has_members, &history);
    if hidden_topics > 0 {
        // Report how many topics were hidden because the caller may not describe them. Kafka omits such topics
        // silently, so a user who resets "all" offsets misses some without knowing.
        report["hidden_topics"] = json!(hidden_topics);
    }
    Some(report)
}

fn report_entry<'a>(
    lag: &'a count::GroupPartitionLag,
    owners: &'a PartitionOwners,
) -> PartitionLagEntry<'a> {
    let owner = owners.get(&(Arc::clone(&lag.topic), lag.partition));

    PartitionLagEntry {
        topic: &lag.topic,
        partition: lag.partition,
        committed: lag.committed,
        log: lag.log,
        count: lag.count,
        member: owner.map(|member| &**member),
    }
}

/// Returns the history that `options` requests, from memory and from the history topic.
async fn read_history(
    coordinators: &Coordinators,
    group: &str,
    options: &LagReportOptions,
    now: Timestamp,
) -> Vec<LagSeries> {
    if options.history_ms <= 0 {
        return Vec::new();
    }

    let mut chunks = coordinators.lag_histories.unstored_chunks(group);
    chunks.extend(read_stored_chunks(coordinators, group).await);

    build_series(&chunks, now.0, options.history_ms, options.topic.as_deref())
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

    let mut chunks_by_key = BTreeMap::new();
    let mut keep_latest = |key: &[u8], value: Option<&[u8]>| {
        if let Some(chunk) = log::decode_if_of_group(group, key, value) {
            chunks_by_key.insert(key.to_vec(), chunk);
        }
    };
    if let Err(reason) = log::read(coordinators, shard, &mut keep_latest).await {
        tracing::warn!(group = %telemetry::truncate_and_escape(group), %reason, "failed to read part of a group's lag history");
    }

    // A key whose latest record is a tombstone has no chunk.
    chunks_by_key.into_values().flatten().collect()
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
