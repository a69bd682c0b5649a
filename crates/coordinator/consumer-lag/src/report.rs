//! JSON lag reports returned to clients. The fields are documented in `docs/internals/groups.md`.

use crate::count::{LogOffsets, PartitionLag};
use crate::history::{GroupLagHistory, GroupLagSample, LagSeries, MINUTE_MS, TotalLag};
use crate::trend::{LagTrend, TrendDirection};
use serde_json::{Map, Value, json};
use types::Timestamp;

/// A group's position and lag in one partition.
#[derive(Clone, Debug)]
pub struct PartitionLagEntry<'a> {
    /// The topic.
    pub topic: &'a str,
    /// The partition.
    pub partition: i32,
    /// The group's committed offset.
    pub committed: Option<i64>,
    /// The log's offsets, or `None` if the partition is unreachable.
    pub log: Option<LogOffsets>,
    /// The group's lag.
    pub count: PartitionLag,
    /// The member to which the partition is assigned.
    pub member: Option<&'a str>,
}

fn millis_to_json_seconds(waiting_ms: Option<u64>) -> Value {
    waiting_ms.map_or(Value::Null, |ms| json!(ms as f64 / 1e3))
}

fn total_to_json(sum: &TotalLag) -> Map<String, Value> {
    let value = json!({
        "records": sum.lag.records,
        "is_upper_bound": sum.is_upper_bound,
        "seconds": millis_to_json_seconds(sum.lag.time_lag_ms),
        "lost": sum.deleted_unread_offsets,
        "in_transactions": sum.unstable_offsets,
        "unreachable": sum.unreachable_partitions,
    });

    if let Value::Object(fields) = value {
        fields
    } else {
        Map::new()
    }
}

fn trend_to_json(trend: &LagTrend) -> Value {
    let caught_up_in = if let TrendDirection::CatchingUp { seconds } = trend.direction {
        Some(seconds.round())
    } else {
        None
    };

    // Round to two decimals; further digits are noise.
    let rounded = |number: f64| (number * 100.0).round() / 100.0;
    json!({
        "state": trend.direction.name(),
        "records_per_minute": rounded(trend.records_per_minute),
        "seconds_per_minute": rounded(trend.lag_seconds_per_minute),
        "caught_up_in_s": caught_up_in,
        "text": trend.describe(),
    })
}

/// Builds a JSON report of a group's latest lag sample, or returns `None` if there is no sample yet. A topic is
/// reported only if the authorization callback `may_know` returns `true` for it. The group's trend and its past hour of
/// total lag are included only if no topic was filtered out.
#[must_use]
pub fn summary_report(
    history: &GroupLagHistory,
    has_members: bool,
    may_know: &dyn Fn(&str) -> bool,
) -> Option<Value> {
    let GroupLagSample {
        sampled_at,
        topics,
        transaction_wait_ms,
    } = history.last_sample();
    let (last_minute, _) = history.recent_totals().last()?;

    let mut total = TotalLag::default();
    let mut topic_reports = Vec::new();
    for (topic, topic_total) in topics.iter().filter(|(topic, _)| may_know(topic)) {
        total.merge(topic_total);
        let mut fields = total_to_json(topic_total);
        fields.insert("topic".to_owned(), json!(&**topic));
        topic_reports.push(Value::Object(fields));
    }
    let has_all_topics = topic_reports.len() == topics.len();

    let mut report = total_to_json(&total);
    report.insert("at_ms".to_owned(), json!(sampled_at.0));
    report.insert("topics".to_owned(), Value::Array(topic_reports));
    if has_all_topics {
        let trend = history.trend(*sampled_at, &total, has_members, *transaction_wait_ms);
        report.insert("trend".to_owned(), trend_to_json(&trend));
        report.insert("recent".to_owned(), recent_to_json(history, *last_minute));
    }

    Some(Value::Object(report))
}

/// Reports the group's total lag for each minute through `last_minute`. A minute without a sample is null.
fn recent_to_json(history: &GroupLagHistory, last_minute: i64) -> Value {
    let first_minute = match history.recent_totals().next() {
        Some((minute, _)) => *minute,
        None => last_minute,
    };

    let mut records = Vec::new();
    let mut seconds = Vec::new();
    for minute in first_minute..=last_minute {
        let sample = history
            .recent_totals()
            .find(|(sampled_minute, _)| *sampled_minute == minute);
        let measure = sample.map(|(_, measure)| *measure).unwrap_or_default();
        records.push(measure.records);
        seconds.push(millis_to_json_seconds(measure.time_lag_ms));
    }

    json!({
        "from_ms": first_minute * MINUTE_MS,
        "step_ms": MINUTE_MS,
        "records": records,
        "seconds": seconds,
    })
}

/// Reports a group's current lag, with its partitions and `history`. The trend is derived from `recent`.
#[must_use]
pub fn detailed_report(
    now: Timestamp,
    partitions: &[PartitionLagEntry<'_>],
    recent: &GroupLagHistory,
    has_members: bool,
    history: &[LagSeries],
) -> Value {
    let mut total = TotalLag::default();
    for entry in partitions {
        total.add_partition(&entry.count, now);
    }

    let partition_reports = partitions
        .iter()
        .map(|entry| partition_to_json(entry, now))
        .collect();
    let transaction_wait_ms = longest_transaction_wait_ms(now, partitions, recent);
    let trend = recent.trend(now, &total, has_members, transaction_wait_ms);
    let most_lagging = most_lagging_to_json(partitions, now);
    let series_reports = history.iter().map(series_to_json).collect();

    let mut report = total_to_json(&total);
    report.insert("at_ms".to_owned(), json!(now.0));
    report.insert("partitions".to_owned(), Value::Array(partition_reports));
    report.insert("trend".to_owned(), trend_to_json(&trend));
    report.insert("most_lagging".to_owned(), most_lagging);
    report.insert("history".to_owned(), Value::Array(series_reports));
    Value::Object(report)
}

fn longest_transaction_wait_ms(
    now: Timestamp,
    partitions: &[PartitionLagEntry<'_>],
    recent: &GroupLagHistory,
) -> i64 {
    let waits = recent.transaction_waits();
    let starts = partitions.iter().filter_map(|entry| {
        let partition = usize::try_from(entry.partition).ok()?;
        waits.waiting_since(now, entry.topic, partition, &entry.count)
    });

    starts.min().map_or(0, |since| now.0 - since.0)
}

fn partition_to_json(entry: &PartitionLagEntry<'_>, now: Timestamp) -> Value {
    json!({
        "topic": entry.topic,
        "partition": entry.partition,
        "state": entry.count.state.name(),
        "committed": entry.committed,
        "log_start": entry.log.map(|log| log.start),
        "log_end": entry.log.map(|log| log.end),
        "records": entry.count.records,
        "is_upper_bound": entry.count.is_upper_bound,
        "seconds": millis_to_json_seconds(entry.count.time_lag_ms(now)),
        "lost": entry.count.deleted_unread_offsets,
        "in_transactions": entry.count.unstable_offsets,
        "member": entry.member,
    })
}

/// Reports the partition with the highest time lag, or null if no partition has unread records.
fn most_lagging_to_json(partitions: &[PartitionLagEntry<'_>], now: Timestamp) -> Value {
    let lagging = partitions
        .iter()
        .filter(|entry| entry.count.records.is_some_and(|records| records > 0));
    let most_lagging =
        lagging.max_by_key(|entry| (entry.count.time_lag_ms(now), entry.count.records));
    let Some(entry) = most_lagging else {
        return Value::Null;
    };

    json!({
        "topic": entry.topic,
        "partition": entry.partition,
        "member": entry.member,
        "records": entry.count.records,
        "seconds": millis_to_json_seconds(entry.count.time_lag_ms(now)),
    })
}

fn series_to_json(series: &LagSeries) -> Value {
    let mut records = Vec::new();
    let mut seconds = Vec::new();
    for measure in &series.samples {
        records.push(measure.records);
        seconds.push(millis_to_json_seconds(measure.time_lag_ms));
    }

    json!({
        "topic": &*series.topic,
        "partition": series.partition,
        "from_ms": series.start_ms,
        "step_ms": series.step_ms,
        "records": records,
        "seconds": seconds,
    })
}

#[cfg(test)]
mod tests {
    use super::{PartitionLagEntry, detailed_report, summary_report};
    use crate::count::{LogOffsets, PartitionLag, compute_partition_lag};
    use crate::history::GroupLagHistory;
    use crate::scan::ReadableRecords;
    use std::collections::BTreeMap;
    use types::Timestamp;

    const LOG_OFFSETS: LogOffsets = LogOffsets {
        start: 0,
        stable_end: 100,
        end: 100,
    };

    fn lag_for_committed_offset(committed: i64) -> PartitionLag {
        let records = u64::try_from(100 - committed)
            .expect("the committed offset should not be past the log end");
        compute_partition_lag(
            Some(committed),
            &LOG_OFFSETS,
            Some(&ReadableRecords {
                records,
                is_upper_bound: false,
                oldest_timestamp: Some(Timestamp(0)),
            }),
            0,
        )
    }

    #[test]
    fn report_names_the_most_lagging_partition() {
        let entry = |partition, committed, member| PartitionLagEntry {
            topic: "rides",
            partition,
            committed: Some(committed),
            log: Some(LOG_OFFSETS),
            count: lag_for_committed_offset(committed),
            member,
        };
        let partitions = [
            entry(0, 100, None),
            entry(1, 40, Some("b")),
            entry(2, 90, Some("c")),
        ];
        let report = detailed_report(
            Timestamp(2_500),
            &partitions,
            &GroupLagHistory::default(),
            true,
            &[],
        );
        assert_eq!(
            (report["records"].as_u64(), report["seconds"].as_f64()),
            (Some(70), Some(2.5))
        );
        assert_eq!(
            (
                report["most_lagging"]["partition"].as_i64(),
                report["most_lagging"]["member"].as_str()
            ),
            (Some(1), Some("b"))
        );
        assert_eq!(report["partitions"][0]["state"], "committed");
        assert!(
            detailed_report(
                Timestamp(0),
                &partitions[..1],
                &GroupLagHistory::default(),
                true,
                &[]
            )["most_lagging"]
                .is_null()
        );
    }

    #[test]
    fn commit_after_the_last_sample_ends_a_stall() {
        let mut history = GroupLagHistory::default();
        for minute in 0..3 {
            let topics = BTreeMap::from([("rides".into(), vec![lag_for_committed_offset(40)])]);
            history.record_sample(Timestamp(minute * 60_000), &topics, true);
        }
        let state_at = |committed| {
            let count = lag_for_committed_offset(committed);
            let entry = PartitionLagEntry {
                topic: "rides",
                partition: 0,
                committed: None,
                log: None,
                count,
                member: None,
            };
            detailed_report(Timestamp(130_000), &[entry], &history, true, &[])["trend"]["state"]
                .clone()
        };
        assert_eq!(
            [40, 41, 100].map(state_at),
            ["stalled", "falling_behind", "caught_up"]
        );
    }

    #[test]
    fn unauthorized_topic_is_omitted() {
        let mut history = GroupLagHistory::default();
        assert!(summary_report(&history, true, &|_| true).is_none());
        let topics = [("rides", 40), ("secret", 10)]
            .map(|(topic, committed)| (topic.into(), vec![lag_for_committed_offset(committed)]));
        history.record_sample(Timestamp(60_000), &BTreeMap::from(topics), true);
        let all =
            summary_report(&history, true, &|_| true).expect("the history should have a sample");
        assert_eq!(
            (
                all["records"].as_u64(),
                all["recent"]["records"][0].as_u64()
            ),
            (Some(150), Some(150))
        );
        let some = summary_report(&history, true, &|topic| topic == "rides")
            .expect("the history should have a sample");
        assert_eq!(
            (
                some["records"].as_u64(),
                some["topics"].as_array().map(Vec::len)
            ),
            (Some(60), Some(1))
        );
        assert!(some["recent"].is_null() && !some.to_string().contains("secret"));
    }
}
