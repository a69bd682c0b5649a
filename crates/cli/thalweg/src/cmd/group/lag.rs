//! `thalweg group lag`: shows the lag history and trend that the group coordinator keeps.

use super::explain_group_error;
use clap::Args;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use cli_common::time::{format_millis, parse_duration_millis};
use client::{Admin, DescribeGroupOptions, GroupDescription, TopicPartition};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Number of history rows in text output.
const HISTORY_ROW_COUNT: i64 = 24;
/// Width of the longest bar in characters.
const MAX_BAR_WIDTH: f64 = 40.0;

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

fn parse_since(text: &str) -> Result<i64, String> {
    parse_duration_millis(text)
        .filter(|millis| *millis > 0)
        .ok_or_else(|| "expected a duration such as 90m, 24h or 7d".to_owned())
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
    let count = parse_lag_report(group)?.and_then(|report| report["hidden_topics"].as_u64());
    Ok(count.map(|count| {
        format!(
            "{count} more topics of group {} are hidden: you need Describe permission on them",
            group.id
        )
    }))
}

/// Returns the topic and partition of an entry in the coordinator's JSON lag report.
pub(super) fn topic_partition(part: &Value) -> TopicPartition {
    let partition = part["partition"]
        .as_i64()
        .and_then(|partition| i32::try_from(partition).ok());
    (
        part["topic"].as_str().unwrap_or_default().to_owned(),
        partition.unwrap_or(-1),
    )
}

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
            group.coordinator, args.group
        )));
    };
    if let Some(topic) = &args.topic {
        filter_by_topic(&mut report, topic);
    }
    if format == OutputFormat::Json {
        report["group"] = json!(group.id);
        return output::print_json_line(&report);
    }
    summary_lines(&group.id, &report)
        .into_iter()
        .try_for_each(output::print_line)?;
    let rows = topic_rows(&report);
    if !rows.is_empty() {
        output::print_line("")?;
        output::print_table(
            &["TOPIC", "RECORDS", "SECONDS", "LOST", "IN TRANSACTIONS"],
            &rows,
        )?;
    }
    let rows = history_rows(&report, args.since);
    if rows.is_empty() {
        return output::print_line("\nno history yet: the coordinator samples lag once a minute");
    }
    output::print_line("")?;
    output::print_table(&["SINCE", "RECORDS", "SECONDS", ""], &rows)
}

fn filter_by_topic(report: &mut Value, topic: &str) {
    for part in ["partitions", "history"] {
        if let Some(all) = report[part].as_array_mut() {
            all.retain(|one| one["topic"] == topic);
        }
    }
}

/// Formats the summary lines for a group.
fn summary_lines(group: &str, report: &Value) -> Vec<String> {
    let format_lag = |value: &Value| {
        let records = value["records"].as_u64().unwrap_or(0);
        let waits = value["seconds"].as_f64().filter(|_| records > 0);
        let waits = waits
            .map(|seconds| format!(", time lag {seconds:.1} s"))
            .unwrap_or_default();
        format!(
            "{} records behind{waits}",
            output::format_thousands(records)
        )
    };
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
        let by = most_lagging["member"]
            .as_str()
            .map_or("unassigned".to_owned(), |member| {
                format!("consumer {member}")
            });
        lines.push(
            output::sanitize_for_terminal(&format!(
                "most lag in partition {topic}-{} ({by}): {}",
                most_lagging["partition"],
                format_lag(most_lagging)
            ))
            .into_owned(),
        );
    }
    lines
}

/// Returns one row per topic with its current lag.
fn topic_rows(report: &Value) -> Vec<Vec<String>> {
    #[derive(Default)]
    struct LagTotals {
        records: u64,
        is_upper_bound: bool,
        seconds: Option<f64>,
        lost_and_in_txn_counts: [u64; 2],
    }
    let mut topics: BTreeMap<&str, LagTotals> = BTreeMap::new();
    for one in report["partitions"].as_array().into_iter().flatten() {
        let sum = topics
            .entry(one["topic"].as_str().unwrap_or_default())
            .or_default();
        sum.records += one["records"].as_u64().unwrap_or(0);
        sum.is_upper_bound |= one["is_upper_bound"] == true;
        sum.seconds = one["seconds"]
            .as_f64()
            .into_iter()
            .chain(sum.seconds)
            .reduce(f64::max);
        for (sum, name) in sum
            .lost_and_in_txn_counts
            .iter_mut()
            .zip(["lost", "in_transactions"])
        {
            *sum += one[name].as_u64().unwrap_or(0);
        }
    }
    let row = |(topic, sum): (&str, LagTotals)| {
        let [lost, in_transactions] = sum.lost_and_in_txn_counts.map(|count| {
            if count == 0 {
                "-".to_owned()
            } else {
                output::format_thousands(count)
            }
        });
        let records = format!(
            "{}{}",
            if sum.is_upper_bound { "<=" } else { "" },
            output::format_thousands(sum.records)
        );
        vec![
            topic.to_owned(),
            records,
            format_seconds(sum.seconds),
            lost,
            in_transactions,
        ]
    };
    topics.into_iter().map(row).collect()
}

fn format_seconds(seconds: Option<f64>) -> String {
    seconds.map_or("-".to_owned(), |seconds| format!("{seconds:.1}"))
}

/// Returns the lag history summed over all topics: one row per time bucket, with the peak lag in that bucket.
fn history_rows(report: &Value, since_ms: i64) -> Vec<Vec<String>> {
    let topic_totals = report["history"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|one| one["partition"].is_null());
    let mut steps: BTreeMap<i64, (u64, Option<f64>)> = BTreeMap::new();
    let mut step_ms = 60_000;
    for series in topic_totals {
        step_ms = series["step_ms"].as_i64().unwrap_or(step_ms).max(1);
        let numbers = |name: &str| series[name].as_array().cloned().unwrap_or_default();
        for (at, (records, seconds)) in
            (0..).zip(numbers("records").iter().zip(numbers("seconds").iter()))
        {
            let Some(records) = records.as_u64() else {
                continue;
            };
            let step = steps
                .entry(series["from_ms"].as_i64().unwrap_or(0) + at * step_ms)
                .or_default();
            step.0 += records;
            step.1 = seconds.as_f64().into_iter().chain(step.1).reduce(f64::max);
        }
    }
    // Each output row covers one time bucket. Round the bucket length down to a multiple of the history's sampling
    // interval.
    let part_ms = (since_ms / HISTORY_ROW_COUNT / step_ms).max(1) * step_ms;
    let mut parts: BTreeMap<i64, (u64, Option<f64>)> = BTreeMap::new();
    for (at, (records, seconds)) in steps {
        let part = parts.entry(at.div_euclid(part_ms) * part_ms).or_default();
        part.0 = part.0.max(records);
        part.1 = seconds.into_iter().chain(part.1).reduce(f64::max);
    }
    let highest = parts
        .values()
        .map(|(records, _)| *records)
        .max()
        .unwrap_or(0)
        .max(1);
    let row = |(at, (records, seconds)): (i64, (u64, Option<f64>))| {
        let bar = "#".repeat((records as f64 / highest as f64 * MAX_BAR_WIDTH).ceil() as usize);
        // Drop the seconds from the time, because the history has a resolution of one minute.
        let time = format_millis(at)[..16].to_owned() + "Z";
        vec![
            time,
            output::format_thousands(records),
            format_seconds(seconds),
            bar,
        ]
    };
    parts.into_iter().map(row).collect()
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
