//! `thalweg group lag`: shows the lag history and trend that the group coordinator keeps.

use crate::cmd::group::messages::explain_group_error;
use crate::invalid_value::InvalidValue;
use crate::json::print_json;
use admin_tools::Count;
use admin_tools::lag::{Lag, LagReport, LagSeries, TopicLag};
use clap::Args;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use cli_common::shell_command::shell_quote;
use cli_common::time::{format_millis, parse_duration_millis};
use client::{Admin, DescribeGroupOptions};
use serde::Serialize;
use serde_json::json;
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

fn parse_since(text: &str) -> Result<i64, InvalidValue> {
    parse_duration_millis(text)
        .filter(|millis| *millis > 0)
        .ok_or(InvalidValue::Duration {
            examples: "90m, 24h or 7d",
        })
}

#[derive(Serialize)]
struct LagJson<'a> {
    #[serde(flatten)]
    report: &'a LagReport,
    group: &'a str,
}

/// Returns a note for the user if a group's lag report omits topics that the user is not authorized to describe.
pub(super) fn hidden_topics_note(group: &str, report: &LagReport) -> Option<String> {
    let count = report.hidden_topics;
    (count > 0).then(|| {
        format!(
            "{count} more topics of group {group} are hidden: you need Describe permission on them"
        )
    })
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

    let Some(mut report) = LagReport::of_coordinator(&group)? else {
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
        return print_json(&LagJson {
            report: &report,
            group: &group.id,
        });
    }
    print_report(&group.id, &report, args.since)
}

/// Prints the summary, the current lag of each topic, and the history of the last `since_ms` as text.
fn print_report(group: &str, report: &LagReport, since_ms: i64) -> Result<(), Failure> {
    for line in summary_lines(group, report) {
        output::print_line(line)?;
    }

    let rows: Vec<_> = report.topics.iter().map(topic_row).collect();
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

fn filter_by_topic(report: &mut LagReport, topic: &str) {
    report.topics.retain(|entry| entry.topic == topic);
    report.partitions.retain(|entry| entry.topic == topic);
    report
        .history
        .retain(|series| series.topic.as_deref() == Some(topic));
}

/// Formats the summary lines for a group.
fn summary_lines(group: &str, report: &LagReport) -> Vec<String> {
    let trend = report
        .trend
        .as_ref()
        .map_or("has no trend yet", |trend| &trend.text);
    let mut lines = vec![format!(
        "group {}: {}; the group {trend}",
        output::sanitize_for_terminal(group),
        format_lag(report.count(), &report.total)
    )];

    if let Some(entry) = &report.most_lagging {
        let owner = match &entry.member {
            Some(member) => format!("consumer {member}"),
            None => "unassigned".to_owned(),
        };
        let line = format!(
            "most lag in partition {}-{} ({owner}): {}",
            entry.topic,
            entry.partition,
            format_lag(entry.lag.count(), &entry.lag)
        );
        lines.push(output::sanitize_for_terminal(&line).into_owned());
    }

    lines
}

/// Formats the lag of a group or a partition as `count` records, and in seconds if there is any.
fn format_lag(count: Count, lag: &Lag) -> String {
    let (bound, records) = match count {
        Count::Unknown => return "no known lag".to_owned(),
        Count::Exact(records) => ("", records),
        Count::AtMost(records) => ("at most ", records),
        Count::AtLeast(records) => ("at least ", records),
        Count::About(records) => ("about ", records),
    };

    let behind = format!(
        "{bound}{} records behind",
        output::format_thousands(records)
    );
    match lag.seconds {
        Some(seconds) if records > 0 => format!("{behind}, time lag {seconds:.1} s"),
        _ => behind,
    }
}

fn topic_row(TopicLag { topic, lag }: &TopicLag) -> Vec<String> {
    // The time lag of the partitions that are caught up says nothing about those that are unreachable.
    let seconds = lag
        .seconds
        .filter(|_| lag.unreachable == 0 || lag.has_records());

    vec![
        topic.clone(),
        lag.count().cell(output::format_thousands),
        format_seconds(seconds),
        format_nonzero(lag.lost),
        format_nonzero(lag.in_transactions.unwrap_or(0)),
    ]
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
    /// Whether the lag in some topic was unknown.
    is_incomplete: bool,
}

/// The lag history of a group, summed over its topics.
struct LagHistory {
    /// The sampling interval, at least 1.
    step_ms: i64,
    /// The samples by time, in milliseconds since the Unix epoch.
    samples: BTreeMap<i64, LagSample>,
}

/// Returns the lag history summed over all topics: one row per time bucket, with the peak lag in that bucket.
fn history_rows(report: &LagReport, since_ms: i64) -> Vec<Vec<String>> {
    let peaks = peaks_by_bucket(sum_topic_histories(report), since_ms);
    let highest_records = peaks.values().map(|peak| peak.records).max().unwrap_or(0);
    let full_bar_records = highest_records.max(1) as f64;

    let mut rows = Vec::new();
    for (bucket_start_ms, peak) in peaks {
        // Drop the seconds from the time, because the history has a resolution of one minute.
        let minute = format_millis(bucket_start_ms)[.."YYYY-MM-DDTHH:MM".len()].to_owned() + "Z";
        let bar_width = (peak.records as f64 / full_bar_records * MAX_BAR_WIDTH).ceil() as usize;
        let count = if peak.is_incomplete {
            Count::AtLeast(peak.records)
        } else {
            Count::Exact(peak.records)
        };
        rows.push(vec![
            minute,
            count.cell(output::format_thousands),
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
        peak.is_incomplete |= sample.is_incomplete;
    }
    peaks
}

/// Merges the histories of all topics in a lag report. Each sample has their total records and their highest time lag.
fn sum_topic_histories(report: &LagReport) -> LagHistory {
    // A partition's series is already part of its topic's total, and would be counted twice.
    let totals: Vec<&LagSeries> = report
        .history
        .iter()
        .filter(|series| series.partition.is_none())
        .collect();
    // The totals of all topics have the same sampling interval.
    let step_ms = totals.first().map_or(1, |series| series.step_ms.max(1));

    let mut samples: BTreeMap<i64, LagSample> = BTreeMap::new();
    for series in &totals {
        for (step, (records, seconds)) in (0..).zip(series.records.iter().zip(&series.seconds)) {
            let Some(records) = records else {
                continue;
            };
            let sample = samples.entry(series.from_ms + step * step_ms).or_default();
            sample.records += records;
            sample.seconds = max_seconds(*seconds, sample.seconds);
        }
    }

    // A series also ends when the group stops consuming its topic, and that leaves nothing unknown.
    for series in totals {
        let is_consumed = report
            .topics
            .iter()
            .any(|entry| series.topic.as_ref() == Some(&entry.topic));
        for (time_ms, sample) in samples.range_mut(series.from_ms..) {
            let step = usize::try_from((time_ms - series.from_ms) / step_ms).unwrap_or(usize::MAX);
            sample.is_incomplete |= series
                .records
                .get(step)
                .map_or(is_consumed, Option::is_none);
        }
    }

    LagHistory { step_ms, samples }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(report: &serde_json::Value) -> LagReport {
        LagReport::parse(report.to_string().as_bytes(), "Stable").unwrap()
    }

    fn sample_lag_report() -> LagReport {
        parse(&json!({
            "trend": {"text": "will catch up in about 12 minutes"},
            "partitions": [
                {"topic": "rides", "partition": 0, "state": "committed", "records": 100, "seconds": 2.0, "lost": 30},
                {"topic": "rides", "partition": 1, "state": "committed", "member": "m-1", "records": 1_400,
                 "seconds": 12.5},
            ],
            "history": [
                {"topic": "a", "partition": null, "from_ms": 0, "step_ms": 60_000, "records": [5, null, 10], "seconds": [1.0, null, 4.0]},
                {"topic": "b", "partition": null, "from_ms": 60_000, "step_ms": 60_000, "records": [7, 10], "seconds": [2.0, 3.0]},
                {"topic": "b", "partition": 0, "from_ms": 0, "step_ms": 60_000, "records": [99], "seconds": [9.0]},
            ],
        }))
    }

    #[test]
    fn unreachable_partition_is_not_counted_as_zero() {
        let report = parse(&json!({"partitions": [
            {"topic": "a", "partition": 0, "state": "committed", "records": 0, "seconds": 0.0},
            {"topic": "a", "partition": 1, "state": "unreachable"},
            {"topic": "b", "partition": 0, "state": "unreachable"},
        ]}));

        assert!(summary_lines("g", &report)[0].starts_with("group g: at least 0 records behind"));
        assert_eq!(topic_row(&report.topics[0])[..3], ["a", ">=0", "-"]);
        assert_eq!(topic_row(&report.topics[1])[..3], ["b", "-", "-"]);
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
            topic_row(&sample_lag_report().topics[0]),
            ["rides", "1,500", "12.5", "30", "-"]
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
            ["1970-01-01T00:01Z", ">=7", "2.0"],
            ["1970-01-01T00:02Z", "20", "4.0"],
        ];
        assert_eq!(rows(24 * 60_000), minutes);
        assert_eq!(
            rows(86_400_000),
            [["1970-01-01T00:00Z", ">=20", "4.0"]],
            "a row should show the peak lag of its hour"
        );
        assert_eq!(
            history_rows(&sample_lag_report(), 24 * 60_000)[0][3].len(),
            10,
            "a quarter of the longest bar"
        );
        assert!(history_rows(&LagReport::default(), 1).is_empty());
    }
}
