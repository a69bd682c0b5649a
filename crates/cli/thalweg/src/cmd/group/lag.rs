//! `thalweg group lag`: shows the lag history and trend that the group coordinator keeps.

use crate::cmd::group::messages::explain_group_error;
use crate::invalid_value::InvalidValue;
use clap::Args;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use cli_common::shell_command::shell_quote;
use cli_common::time::{format_millis, parse_duration_millis};
use client::{Admin, DescribeGroupOptions, GroupDescription, TopicPartition};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Number of history rows in text output.
const HISTORY_ROW_COUNT: i64 = 24;
/// Width of the longest bar in characters.
const MAX_BAR_WIDTH: f64 = 40.0;
/// The history's sampling interval if the report does not specify one.
const DEFAULT_STEP_MS: i64 = 60_000;

#[derive(Args)]
pub(crate) struct LagArgs {
    /// The group
    group: String,
    /// How much history to show, up to 31d; the resolution is one minute for up to a day, and one hour beyond that
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_since)]
    since: i64,
    /// Show only this topic; with --output json, also show the lag of each of its partitions
    #[arg(long, short)]
    topic: Option<String>,
    #[command(flatten)]
    pub(super) connection: ConnectionArgs,
}

fn parse_since(text: &str) -> Result<i64, InvalidValue> {
    parse_duration_millis(text)
        .filter(|millis| *millis > 0)
        .ok_or(InvalidValue::Duration {
            examples: "90m, 24h or 7d",
        })
}

/// Parses the coordinator's lag report in a group description. Returns `None` if the coordinator does not track lag, as
/// in Apache Kafka.
pub(super) fn parse_lag_report(group: &GroupDescription) -> Result<Option<Value>, Failure> {
    let Some(json) = &group.lag else {
        return Ok(None);
    };

    let unreadable = |reason: &dyn std::fmt::Display| {
        Failure::msg(format_args!(
            "the lag report from broker {} cannot be read: {reason}",
            group.coordinator
        ))
    };

    let report: Value = serde_json::from_str(json).map_err(|error| unreadable(&error))?;
    match report["error"].as_str() {
        Some(error) => Err(unreadable(&error)),
        None => Ok(Some(report)),
    }
}

/// Returns a note for the user if the group's lag report omits topics that the user is not authorized to describe.
pub(super) fn hidden_topics_note(group: &GroupDescription) -> Result<Option<String>, Failure> {
    let Some(report) = parse_lag_report(group)? else {
        return Ok(None);
    };
    let Some(count) = report["hidden_topics"].as_u64() else {
        return Ok(None);
    };

    Ok(Some(format!(
        "{count} more topics of group {} are hidden: you need Describe permission on them",
        group.id
    )))
}

/// Returns the topic and partition of an entry in the coordinator's JSON lag report.
pub(super) fn topic_partition(entry: &Value) -> TopicPartition {
    let topic = entry["topic"].as_str().unwrap_or_default();
    let partition = entry["partition"]
        .as_i64()
        .and_then(|partition| i32::try_from(partition).ok());
    (topic.to_owned(), partition.unwrap_or(-1))
}

/// Prints a group's lag and its history. Fails if the coordinator keeps no history.
pub(super) async fn run(
    admin: &Admin,
    args: &LagArgs,
    format: OutputFormat,
) -> Result<(), Failure> {
    let options = json!({"since_ms": args.since, "topic": args.topic}).to_string();
    let extras = DescribeGroupOptions {
        rebalance_history: false,
        lag: Some(options),
    };
    let group = admin.describe_group_with(&args.group, &extras).await;
    let group = group.map_err(|error| explain_group_error(&args.group, error))?;

    let Some(mut report) = parse_lag_report(&group)? else {
        return Err(Failure::msg(format_args!(
            "the group coordinator (broker {}) keeps no lag history; Apache Kafka brokers do not have this feature. \
             Use `thalweg group describe {}` for the current lag",
            group.coordinator,
            shell_quote(&args.group)
        )));
    };
    if let Some(topic) = &args.topic {
        filter_by_topic(&mut report, topic);
    }

    if format == OutputFormat::Json {
        report["group"] = json!(group.id);
        return output::print_json_line(&report);
    }
    print_report(&group.id, &report, args.since)
}

/// Prints the summary, the current lag of each topic, and the history of the last `since_ms` as text.
fn print_report(group: &str, report: &Value, since_ms: i64) -> Result<(), Failure> {
    for line in summary_lines(group, report) {
        output::print_line(line)?;
    }

    let rows = topic_rows(report);
    if !rows.is_empty() {
        output::print_line("")?;
        output::print_table(
            &["TOPIC", "RECORDS", "SECONDS", "LOST", "IN TRANSACTIONS"],
            &rows,
        )?;
    }

    let rows = history_rows(report, since_ms);
    if rows.is_empty() {
        return output::print_line("\nno history yet: the coordinator samples lag once a minute");
    }
    output::print_line("")?;
    output::print_table(&["SINCE", "RECORDS", "SECONDS", ""], &rows)
}

fn filter_by_topic(report: &mut Value, topic: &str) {
    for section in ["partitions", "history"] {
        if let Some(entries) = report[section].as_array_mut() {
            entries.retain(|entry| entry["topic"] == topic);
        }
    }
}

/// Formats the summary lines for a group.
fn summary_lines(group: &str, report: &Value) -> Vec<String> {
    let at_most = if report["is_upper_bound"] == true {
        "at most "
    } else {
        ""
    };
    let trend = report["trend"]["text"].as_str().unwrap_or_default();
    let mut lines = vec![format!(
        "group {}: {at_most}{}; the group {trend}",
        output::sanitize_for_terminal(group),
        format_lag(report)
    )];

    let most_lagging = &report["most_lagging"];
    if let Some(topic) = most_lagging["topic"].as_str() {
        let owner = match most_lagging["member"].as_str() {
            Some(member) => format!("consumer {member}"),
            None => "unassigned".to_owned(),
        };
        let line = format!(
            "most lag in partition {topic}-{} ({owner}): {}",
            most_lagging["partition"],
            format_lag(most_lagging)
        );
        lines.push(output::sanitize_for_terminal(&line).into_owned());
    }

    lines
}

/// Formats the lag of a group or a partition in records, and in seconds if there is any.
fn format_lag(lag: &Value) -> String {
    let records = lag["records"].as_u64().unwrap_or(0);
    let count = output::format_thousands(records);
    match lag["seconds"].as_f64() {
        Some(seconds) if records > 0 => format!("{count} records behind, time lag {seconds:.1} s"),
        _ => format!("{count} records behind"),
    }
}

/// The current lag of all partitions of a topic.
#[derive(Default)]
struct TopicLag {
    records: u64,
    is_upper_bound: bool,
    /// The highest time lag of a partition.
    seconds: Option<f64>,
    lost: u64,
    in_transactions: u64,
}

/// Returns one row per topic with its current lag.
fn topic_rows(report: &Value) -> Vec<Vec<String>> {
    let mut lags: BTreeMap<&str, TopicLag> = BTreeMap::new();
    for partition in report["partitions"].as_array().into_iter().flatten() {
        let topic = partition["topic"].as_str().unwrap_or_default();
        let lag = lags.entry(topic).or_default();
        lag.records += partition["records"].as_u64().unwrap_or(0);
        lag.is_upper_bound |= partition["is_upper_bound"] == true;
        lag.seconds = max_seconds(partition["seconds"].as_f64(), lag.seconds);
        lag.lost += partition["lost"].as_u64().unwrap_or(0);
        lag.in_transactions += partition["in_transactions"].as_u64().unwrap_or(0);
    }

    let mut rows = Vec::new();
    for (topic, lag) in lags {
        let bound = if lag.is_upper_bound { "<=" } else { "" };
        rows.push(vec![
            topic.to_owned(),
            format!("{bound}{}", output::format_thousands(lag.records)),
            format_seconds(lag.seconds),
            format_nonzero(lag.lost),
            format_nonzero(lag.in_transactions),
        ]);
    }
    rows
}

/// Returns the higher of two time lags, ignoring one that is unknown.
fn max_seconds(left: Option<f64>, right: Option<f64>) -> Option<f64> {
    match (left, right) {
        (Some(left), Some(right)) => Some(left.max(right)),
        (seconds, None) | (None, seconds) => seconds,
    }
}

fn format_nonzero(count: u64) -> String {
    if count == 0 {
        "-".to_owned()
    } else {
        output::format_thousands(count)
    }
}

fn format_seconds(seconds: Option<f64>) -> String {
    seconds.map_or("-".to_owned(), |seconds| format!("{seconds:.1}"))
}

#[derive(Default)]
struct LagSample {
    records: u64,
    seconds: Option<f64>,
}

/// The lag history of a group, summed over its topics.
struct LagHistory {
    /// The sampling interval, at least 1.
    step_ms: i64,
    /// The samples by time, in milliseconds since the Unix epoch.
    samples: BTreeMap<i64, LagSample>,
}

/// Returns the lag history summed over all topics: one row per time bucket, with the peak lag in that bucket.
fn history_rows(report: &Value, since_ms: i64) -> Vec<Vec<String>> {
    let peaks = peaks_by_bucket(sum_topic_histories(report), since_ms);
    let highest_records = peaks.values().map(|peak| peak.records).max().unwrap_or(0);
    let full_bar_records = highest_records.max(1) as f64;

    let mut rows = Vec::new();
    for (bucket_start_ms, peak) in peaks {
        // Drop the seconds from the time, because the history has a resolution of one minute.
        let minute = format_millis(bucket_start_ms)[.."YYYY-MM-DDTHH:MM".len()].to_owned() + "Z";
        let bar_width = (peak.records as f64 / full_bar_records * MAX_BAR_WIDTH).ceil() as usize;
        rows.push(vec![
            minute,
            output::format_thousands(peak.records),
            format_seconds(peak.seconds),
            "#".repeat(bar_width),
        ]);
    }
    rows
}

/// Divides `history` into about [`HISTORY_ROW_COUNT`] buckets per `since_ms`. Returns the peak lag of each, by the time
/// at which it starts.
fn peaks_by_bucket(history: LagHistory, since_ms: i64) -> BTreeMap<i64, LagSample> {
    let LagHistory { step_ms, samples } = history;
    // A bucket is a whole number of sampling intervals, and at least one.
    let steps_per_bucket = (since_ms / HISTORY_ROW_COUNT / step_ms).max(1);
    let bucket_ms = steps_per_bucket * step_ms;

    let mut peaks: BTreeMap<i64, LagSample> = BTreeMap::new();
    for (time_ms, sample) in samples {
        let bucket_start_ms = time_ms.div_euclid(bucket_ms) * bucket_ms;
        let peak = peaks.entry(bucket_start_ms).or_default();
        peak.records = peak.records.max(sample.records);
        peak.seconds = max_seconds(sample.seconds, peak.seconds);
    }
    peaks
}

/// Merges the histories of all topics in a lag report. Each sample has their total records and their highest time lag.
fn sum_topic_histories(report: &Value) -> LagHistory {
    let mut samples: BTreeMap<i64, LagSample> = BTreeMap::new();
    let mut step_ms = DEFAULT_STEP_MS;

    for series in report["history"].as_array().into_iter().flatten() {
        // A partition's series is already part of its topic's total, and would be counted twice.
        let is_topic_total = series["partition"].is_null();
        if !is_topic_total {
            continue;
        }

        step_ms = series["step_ms"].as_i64().unwrap_or(step_ms).max(1);
        let from_ms = series["from_ms"].as_i64().unwrap_or(0);
        let record_lags = series["records"].as_array().into_iter().flatten();
        let time_lags = series["seconds"].as_array().into_iter().flatten();

        for (step, (records, seconds)) in (0..).zip(record_lags.zip(time_lags)) {
            let Some(records) = records.as_u64() else {
                continue;
            };
            let sample = samples.entry(from_ms + step * step_ms).or_default();
            sample.records += records;
            sample.seconds = max_seconds(seconds.as_f64(), sample.seconds);
        }
    }

    LagHistory { step_ms, samples }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_lag_report() -> Value {
        json!({
            "records": 1_500, "is_upper_bound": false, "seconds": 12.5,
            "trend": {"text": "will catch up in about 12 minutes"},
            "most_lagging": {"topic": "rides", "partition": 1, "member": "m-1", "records": 1_400, "seconds": 12.5},
            "partitions": [
                {"topic": "rides", "partition": 0, "records": 100, "seconds": 2.0, "lost": 30, "in_transactions": 0},
                {"topic": "rides", "partition": 1, "records": 1_400, "seconds": 12.5, "lost": 0, "in_transactions": 0},
            ],
            "history": [
                {"topic": "a", "partition": null, "from_ms": 0, "step_ms": 60_000, "records": [5, null, 10], "seconds": [1.0, null, 4.0]},
                {"topic": "b", "partition": null, "from_ms": 60_000, "step_ms": 60_000, "records": [7, 10], "seconds": [2.0, 3.0]},
                {"topic": "b", "partition": 0, "from_ms": 0, "step_ms": 60_000, "records": [99], "seconds": [9.0]},
            ],
        })
    }

    #[test]
    fn summary_shows_lag_trend_and_most_lagging_partition() {
        let actual = summary_lines("billing", &sample_lag_report());
        assert_eq!(
            actual,
            [
                "group billing: 1,500 records behind, time lag 12.5 s; the group will catch up in about 12 minutes",
                "most lag in partition rides-1 (consumer m-1): 1,400 records behind, time lag 12.5 s",
            ]
        );
        assert_eq!(
            topic_rows(&sample_lag_report()),
            [["rides", "1,500", "12.5", "30", "-"]]
        );
    }

    #[test]
    fn history_has_one_row_per_time_bucket() {
        let rows = |since_ms| -> Vec<[String; 3]> {
            history_rows(&sample_lag_report(), since_ms)
                .into_iter()
                .map(|row| [row[0].clone(), row[1].clone(), row[2].clone()])
                .collect()
        };
        let minutes = [
            ["1970-01-01T00:00Z", "5", "1.0"],
            ["1970-01-01T00:01Z", "7", "2.0"],
            ["1970-01-01T00:02Z", "20", "4.0"],
        ];
        assert_eq!(rows(24 * 60_000), minutes);
        assert_eq!(
            rows(86_400_000),
            [["1970-01-01T00:00Z", "20", "4.0"]],
            "a row should show the peak lag of its hour"
        );
        assert_eq!(
            history_rows(&sample_lag_report(), 24 * 60_000)[0][3].len(),
            10,
            "a quarter of the longest bar"
        );
        assert!(history_rows(&json!({}), 1).is_empty());
    }
}
