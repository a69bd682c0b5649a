//! The overview page: problems that need attention, each with a suggested action, the brokers, the groups with the most
//! lag, and the history of the cluster's traffic.

mod groups;
mod history;

use crate::caller::Caller;
use crate::query::Query;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use crate::{LATEST_TIMESTAMP, UserContext, cluster, produce};
use admin_tools::{ClusterHealth, HealthFinding};
use client::{BrokerNode, BrokerStatus, Error, Isolation, LogDirDescription};
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::time::Duration;

/// The overview reports a disk when the fraction of its space that is used exceeds this ratio.
const MAX_USED_DISK_RATIO: f64 = 0.9;
const DEFAULT_PERIOD_MS: i64 = 900_000;
const MAX_PERIOD_MS: i64 = 86_400_000;
/// How long to wait for one broker, so that an unresponsive broker does not hold up the page.
const BROKER_TIMEOUT: Duration = Duration::from_secs(4);

/// One broker's responses to the overview's requests.
struct BrokerReport {
    node: BrokerNode,
    /// `None` if the broker is fenced or did not respond.
    status: Option<BrokerStatus>,
    /// `None` also if the user may not describe the cluster.
    log_dirs: Option<Vec<LogDirDescription>>,
}

pub(crate) async fn get_overview(Caller { ctx, .. }: Caller, query: Query) -> HandlerResult {
    crate::topic_list::prefetch(&ctx);

    let period_ms = query.get_parsed("since")?.unwrap_or(DEFAULT_PERIOD_MS);
    if !(0..=MAX_PERIOD_MS).contains(&period_ms) {
        return Err(HttpError::bad_request(format!(
            "`since` must be between 0 and {MAX_PERIOD_MS} ms"
        )));
    }
    let health = admin_tools::check_health_with_mirrors(&ctx.admin).await;
    if let Err(error) = &health
        && error.is_retriable()
    {
        // Fail immediately if the cluster is unreachable, because each remaining request for this page would also wait
        // for its timeout.
        return Err(error.clone().into());
    }
    let nodes = ctx.admin.describe_cluster().await?.brokers.into_iter();
    let brokers =
        join_all(nodes.map(|(node, is_fenced)| query_broker(&ctx, node, is_fenced, period_ms)))
            .await;
    let mut notices = health.as_ref().map(health_notices).unwrap_or_default();
    notices.extend(brokers.iter().flat_map(disk_notices));
    // A failed coordinator must not hide the cluster's other problems.
    let (group_notices, groups) = groups::notices_and_summary(&ctx)
        .await
        .unwrap_or_else(|error| (Vec::new(), json!({"error_message": error.message()})));
    notices.extend(group_notices);
    notices.sort_by_key(|notice| notice["severity"] != "error");
    let histories: Vec<_> = brokers
        .iter()
        .filter_map(|broker| broker.status.as_ref()?.history.as_ref())
        .collect();
    let history = history::merge(&histories, period_ms);
    let end_offsets = match history {
        Some(_) => Value::Null,
        None => cluster::value_or_error_json(sum_end_offsets(&ctx).await),
    };
    let sizes = health.map(|found| json!({"topics": found.topics, "partitions": found.partitions}));
    Ok(ok_json_response(&json!({
        "notes": notices, "sizes": cluster::value_or_error_json(sizes), "groups": groups,
        "brokers": brokers.iter().map(broker_json).collect::<Value>(), "history": history, "end_offsets": end_offsets,
        "at_ms": produce::now_ms(),
    })))
}

async fn query_broker(
    ctx: &UserContext,
    node: BrokerNode,
    is_fenced: bool,
    period_ms: i64,
) -> BrokerReport {
    let mut report = BrokerReport {
        node,
        status: None,
        log_dirs: None,
    };
    if !is_fenced {
        // The page shows what is missing, and the health check reports why a broker is unreachable.
        let query = async {
            report.status = ctx
                .admin
                .broker_status(report.node.id, period_ms)
                .await
                .ok();
            if report.status.is_some() {
                report.log_dirs = ctx.admin.describe_log_dirs(report.node.id).await.ok();
            }
        };
        tokio::time::timeout(BROKER_TIMEOUT, query).await.ok();
    }
    report
}

fn broker_json(
    BrokerReport {
        node,
        status,
        log_dirs,
    }: &BrokerReport,
) -> Value {
    let replicas = || {
        log_dirs
            .as_ref()
            .map(|dirs| dirs.iter().flat_map(|dir| &dir.replicas))
    };
    json!({
        "id": node.id, "address": node.address(), "rack": node.rack, "is_online": status.is_some(),
        "version": status.as_ref().and_then(|status| status.version.as_ref()),
        "has_history": status.as_ref().is_some_and(|status| status.history.is_some()),
        "replicas": replicas().map(Iterator::count),
        "bytes": replicas().map(|replicas| replicas.map(|replica| replica.size_bytes).sum::<i64>()),
        "disk_used": log_dirs.iter().flatten().filter_map(used_ratio).reduce(f64::max),
    })
}

/// Returns the sum of the end offsets of the online partitions, and their number. The page derives the rate of incoming
/// records from successive sums if the brokers keep no history.
async fn sum_end_offsets(ctx: &UserContext) -> Result<Value, Error> {
    let topics = ctx.admin.list_topics().await?;
    let mut online = Vec::new();
    for topic in topics.iter().filter(|topic| !topic.name.starts_with("__")) {
        let led = topic
            .partitions
            .iter()
            .filter(|partition| partition.leader >= 0);
        online.extend(led.map(|partition| (topic.name.as_str(), partition.partition)));
    }
    let ends = ctx
        .client
        .list_offsets(&online, LATEST_TIMESTAMP, Isolation::ReadUncommitted)
        .await?;
    Ok(json!({"sum": ends.values().map(|end| *end as f64).sum::<f64>(), "partitions": ends.len()}))
}

fn notice_json(weight: &str, subject: &str, text: String, next: String, page: String) -> Value {
    json!({"severity": weight, "subject": subject, "text": text, "next": next, "page": page})
}

/// Returns a notice for each cause of the cluster's health problems, the most serious first.
fn health_notices(health: &ClusterHealth) -> Vec<Value> {
    let notice = |finding: &HealthFinding| {
        let severity = if finding.severity.is_warning() {
            "warning"
        } else {
            "error"
        };
        let mirror = finding.subject.strip_prefix("mirror ");
        let page = mirror.map_or_else(|| "/cluster".to_owned(), |name| format!("/mirrors/{name}"));
        notice_json(
            severity,
            &finding.subject,
            finding.text(),
            finding.fix.clone(),
            page,
        )
    };
    HealthFinding::group(&health.problems)
        .iter()
        .take(cluster::MAX_LISTED_FINDINGS)
        .map(notice)
        .collect()
}

/// Returns the used fraction of a log directory's disk, from 0 to 1, if the broker reports it.
fn used_ratio(dir: &LogDirDescription) -> Option<f64> {
    (dir.total_bytes > 0).then(|| 1.0 - dir.usable_bytes.max(0) as f64 / dir.total_bytes as f64)
}

/// Returns notices for a broker's disks that are offline or nearly full.
fn disk_notices(broker: &BrokerReport) -> impl Iterator<Item = Value> {
    broker.log_dirs.iter().flatten().filter_map(|dir| {
        let (severity, text, next) = if let Some(error) = &dir.error {
            let text = format!("has an offline log dir {}: {error}", dir.path);
            ("error", text, "check the disk, then restart the broker")
        } else {
            let used = used_ratio(dir).filter(|used| *used > MAX_USED_DISK_RATIO)?;
            let text = format!(
                "has {}% free disk space for {}",
                ((1.0 - used) * 100.0).floor(),
                dir.path
            );
            (
                "warning",
                text,
                "delete topics, shorten their retention, or add a disk",
            )
        };
        Some(notice_json(
            severity,
            &format!("broker {}", broker.node.id),
            text,
            next.to_owned(),
            "/cluster".to_owned(),
        ))
    })
}

/// Formats a number with thousands separators, as in `1,234,567`.
fn format_thousands(number: i64) -> String {
    let digits = number.to_string();
    let first = digits.len() % 3;
    let (first, rest) = digits.split_at(first);
    let groups = rest
        .as_bytes()
        .chunks(3)
        .filter_map(|group| std::str::from_utf8(group).ok());
    std::iter::once(first)
        .filter(|first| !first.is_empty())
        .chain(groups)
        .collect::<Vec<_>>()
        .join(",")
}

#[cfg(test)]
mod tests {
    use super::{format_thousands, health_notices};
    use admin_tools::{ClusterHealth, HealthProblem, HealthSeverity};

    #[test]
    fn partitions_with_the_same_cause_share_one_notice() {
        let problem = |number: usize| HealthProblem {
            topic: Some("rides".to_owned()),
            ..HealthProblem::new(
                HealthSeverity::Degraded,
                format!("rides-{number}"),
                "is under-replicated",
                "wait",
            )
        };
        let health = |count| ClusterHealth {
            problems: (0..count).map(problem).collect(),
            brokers: 2,
            topics: 1,
            partitions: count,
            quorum: None,
        };
        let notices = health_notices(&health(100));
        assert_eq!(
            (notices.len(), notices[0]["subject"].as_str()),
            (1, Some("100 partitions"))
        );
    }

    #[test]
    fn numbers_have_thousands_separators() {
        assert_eq!(
            [7, 123, 1_234, 123_456, 1_234_567].map(format_thousands),
            ["7", "123", "1,234", "123,456", "1,234,567"]
        );
    }
}
