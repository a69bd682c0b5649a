//! Groups health problems by cause, so that a report stays short however many partitions are affected.

use super::{HealthProblem, HealthSeverity};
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
#[derive(Clone, Debug, PartialEq, Eq)]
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
        match self.details.is_empty() {
            true => self.reason.clone(),
            false => format!("{} ({})", self.reason, self.details.join("; ")),
        }
    }
}

fn summarize(group: &[&HealthProblem]) -> HealthFinding {
    let HealthProblem {
        severity,
        subject,
        reason,
        fix,
        ..
    } = group[0].clone();
    let mut finding = HealthFinding {
        severity,
        subject,
        reason,
        details: Vec::new(),
        fix,
    };
    if group.len() > 1 {
        finding.subject = format!("{} partitions", group.len());
        if let Some((verb, rest)) = finding.reason.split_once(' ') {
            finding.reason = format!("{} {rest}", if verb == "has" { "have" } else { "are" });
        }
        finding
            .details
            .push(format!("partitions: {}", list_partitions(group)));
    }
    let total = group
        .iter()
        .filter_map(|problem| problem.progress)
        .reduce(add_progress);
    finding.details.extend(
        total
            .and_then(describe_progress)
            .map(|progress| format!("progress: {progress}")),
    );
    if let Some((subject, detail)) = group
        .iter()
        .find_map(|one| Some((&one.subject, one.detail.as_ref()?)))
    {
        finding.details.push(
            match group.iter().all(|one| one.detail.as_ref() == Some(detail)) {
                true => format!("cause: {detail}"),
                false => format!("cause for {subject}: {detail}"),
            },
        );
    }
    finding
}

/// Lists partitions by topic. Internal topics come last.
fn list_partitions(group: &[&HealthProblem]) -> String {
    let mut by_topic: BTreeMap<(bool, &str), Vec<&str>> = BTreeMap::new();
    for problem in group {
        let topic = problem.topic.as_deref().unwrap_or_default();
        by_topic
            .entry((topic.starts_with('_'), topic))
            .or_default()
            .push(&problem.subject);
    }
    let limit = if group[0].severity == HealthSeverity::Outage {
        MAX_LISTED_OFFLINE_TOPICS
    } else {
        MAX_LISTED_TOPICS
    };
    let describe = |((_, topic), partitions): (&(bool, &str), &Vec<&str>)| match partitions.len() {
        ..=MAX_LISTED_PARTITIONS_PER_TOPIC => partitions.join(", "),
        count => format!("{count} of {topic}"),
    };
    let mut listed: Vec<String> = by_topic.iter().take(limit).map(describe).collect();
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
        parts.push(match lag_decrease_per_minute {
            ..=0 => "not gaining on the leader".to_owned(),
            decrease => format!(
                "about {} left",
                format_seconds(lag_records.saturating_mul(60) / decrease)
            ),
        });
    }
    if idle_ms >= MIN_REPORTED_IDLE_MS {
        parts.push(format!(
            "nothing stored for {}",
            format_seconds(idle_ms / 1_000)
        ));
    }
    (!parts.is_empty()).then(|| parts.join(", "))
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
