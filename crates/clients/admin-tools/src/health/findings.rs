//! Groups health problems by cause, so that a report stays short however many partitions are affected.

use super::problem::{HealthProblem, HealthSeverity};
use protocol::replica_status::ReplicaProgress;
use std::collections::BTreeMap;

/// The maximum number of topics that a finding names.
const MAX_LISTED_TOPICS: usize = 8;
/// The maximum number of topics that a finding names if their partitions are offline.
const MAX_LISTED_OFFLINE_TOPICS: usize = 50;
/// A topic with more affected partitions than this is listed with their number only.
const MAX_LISTED_PARTITIONS_PER_TOPIC: usize = 3;
/// The time without progress, in milliseconds, from which a finding mentions it.
const MIN_REPORTED_IDLE_MS: i64 = 5_000;

/// One problem of a node, or the problems of all partitions that have the same cause.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct HealthFinding {
    /// How serious the problems are.
    pub severity: HealthSeverity,
    /// The affected resource, such as `broker 3`, `rides-0` or `12 partitions`.
    pub subject: String,
    /// A description of the problem. Appending it to `subject` gives a complete sentence.
    pub reason: String,
    /// Further facts of the form `label: text`: the affected partitions, the progress, and an error or setting.
    pub details: Vec<String>,
    /// The suggested fix.
    pub fix: String,
}

impl HealthFinding {
    /// Groups `problems` by cause. The most serious finding comes first.
    #[must_use]
    pub fn group(problems: &[HealthProblem]) -> Vec<HealthFinding> {
        let mut groups: BTreeMap<_, Vec<&HealthProblem>> = BTreeMap::new();

        for problem in problems {
            // Nodes are not grouped, and they precede partitions, because their problems cause those of partitions.
            let node = problem.topic.is_none().then_some(&problem.subject);
            let key = (
                problem.severity,
                node.is_none(),
                node,
                &problem.reason,
                &problem.fix,
            );
            groups.entry(key).or_default().push(problem);
        }

        groups.values().map(|group| summarize(group)).collect()
    }

    /// Returns the reason and the details as one line.
    #[must_use]
    pub fn text(&self) -> String {
        if self.details.is_empty() {
            return self.reason.clone();
        }

        format!("{} ({})", self.reason, self.details.join("; "))
    }
}

/// Combines problems that have the same severity, reason and fix. `group` must not be empty.
fn summarize(group: &[&HealthProblem]) -> HealthFinding {
    let first = group[0];
    let mut finding = HealthFinding {
        severity: first.severity,
        subject: first.subject.clone(),
        reason: first.reason.clone(),
        details: Vec::new(),
        fix: first.fix.clone(),
    };

    // Only the problems of partitions are grouped, never those of nodes.
    if group.len() > 1 {
        finding.subject = format!("{} partitions", group.len());
        finding.reason = plural_reason(&first.reason);
        finding
            .details
            .push(format!("partitions: {}", list_partitions(group)));
    }

    let progresses = group.iter().filter_map(|problem| problem.progress);
    if let Some(total) = progresses.reduce(add_progress)
        && let Some(progress) = describe_progress(total)
    {
        finding.details.push(format!("progress: {progress}"));
    }

    finding.details.extend(describe_cause(group));
    finding
}

/// Changes the leading "has" or "is" of a partition's reason to the plural.
fn plural_reason(reason: &str) -> String {
    match reason.split_once(' ') {
        Some(("has", rest)) => format!("have {rest}"),
        Some((_, rest)) => format!("are {rest}"),
        None => reason.to_owned(),
    }
}

/// Returns the first detail in `group`. Names its subject unless all problems have that detail.
fn describe_cause(group: &[&HealthProblem]) -> Option<String> {
    let first = group.iter().find(|problem| problem.detail.is_some())?;
    let detail = first.detail.as_ref()?;

    if group.iter().all(|problem| problem.detail == first.detail) {
        Some(format!("cause: {detail}"))
    } else {
        Some(format!("cause for {}: {detail}", first.subject))
    }
}

/// Lists partitions by topic. Internal topics come last.
fn list_partitions(group: &[&HealthProblem]) -> String {
    let mut by_topic: BTreeMap<(bool, &str), Vec<&str>> = BTreeMap::new();
    for problem in group {
        let topic = problem.topic.as_deref().unwrap_or_default();
        let is_internal = topic.starts_with('_');
        by_topic
            .entry((is_internal, topic))
            .or_default()
            .push(&problem.subject);
    }

    let limit = if group[0].severity == HealthSeverity::Outage {
        MAX_LISTED_OFFLINE_TOPICS
    } else {
        MAX_LISTED_TOPICS
    };

    let mut listed = Vec::new();
    for ((_, topic), partitions) in by_topic.iter().take(limit) {
        if partitions.len() <= MAX_LISTED_PARTITIONS_PER_TOPIC {
            listed.push(partitions.join(", "));
        } else {
            listed.push(format!("{} of {topic}", partitions.len()));
        }
    }

    let unlisted: usize = by_topic.values().skip(limit).map(Vec::len).sum();
    if unlisted > 0 {
        listed.push(format!("and {unlisted} of other topics"));
    }

    listed.join(", ")
}

/// Returns the combined progress of two replicas.
pub(super) fn add_progress(a: ReplicaProgress, b: ReplicaProgress) -> ReplicaProgress {
    ReplicaProgress {
        lag_records: a.lag_records.saturating_add(b.lag_records),
        bytes_per_second: a.bytes_per_second.saturating_add(b.bytes_per_second),
        lag_decrease_per_minute: a
            .lag_decrease_per_minute
            .saturating_add(b.lag_decrease_per_minute),
        idle_ms: a.idle_ms.min(b.idle_ms),
    }
}

/// Describes how far replicas are behind and how fast they catch up. Returns `None` if there is nothing to report.
fn describe_progress(progress: ReplicaProgress) -> Option<String> {
    let ReplicaProgress {
        lag_records,
        bytes_per_second,
        lag_decrease_per_minute,
        idle_ms,
    } = progress;
    let mut parts = Vec::new();

    if lag_records > 0 {
        parts.push(format!("{lag_records} records behind"));
    }

    if lag_records > 0 && bytes_per_second > 0 {
        parts.push(format!("fetching {}", format_rate(bytes_per_second)));

        if lag_decrease_per_minute > 0 {
            let seconds_left = lag_records.saturating_mul(60) / lag_decrease_per_minute;
            parts.push(format!("about {} left", format_seconds(seconds_left)));
        } else {
            parts.push("not gaining on the leader".to_owned());
        }
    }

    if idle_ms >= MIN_REPORTED_IDLE_MS {
        let idle_time = format_seconds(idle_ms / 1_000);
        parts.push(format!("nothing stored for {idle_time}"));
    }

    if parts.is_empty() {
        return None;
    }
    Some(parts.join(", "))
}

fn format_rate(bytes_per_second: i64) -> String {
    match bytes_per_second {
        ..1_000 => format!("{bytes_per_second} B/s"),
        1_000..1_000_000 => format!("{:.1} kB/s", bytes_per_second as f64 / 1e3),
        _ => format!("{:.1} MB/s", bytes_per_second as f64 / 1e6),
    }
}

fn format_seconds(seconds: i64) -> String {
    match seconds {
        ..120 => format!("{} s", seconds.max(1)),
        120..7_200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3_600),
    }
}
