//! The overview page: problems that need attention, each with a suggested action, the brokers, the groups with the most
//! lag, and the history of the cluster's traffic.

mod groups;
mod history;
mod metadata_checks;
mod notice;

use crate::caller::Caller;
use crate::query::Query;
use crate::response::{HandlerResult, HttpError, Section, ok_json_response};
use crate::{LATEST_TIMESTAMP, UserContext, cluster, timestamps};
use admin_tools::{BrokerReport, ClusterHealth, HealthFinding};
use client::{Error, ErrorCode, Isolation, LogDirDescription};
use groups::GroupsSummary;
use history::ClusterHistory;
use notice::{Notice, Severity};
use serde::Serialize;

/// The overview reports a disk when the fraction of its space that is used exceeds this ratio.
const MAX_USED_DISK_RATIO: f64 = 0.9;
const DEFAULT_PERIOD_MS: i64 = 900_000;
const MAX_PERIOD_MS: i64 = 86_400_000;

#[derive(Serialize)]
struct Overview<'a> {
    notes: Vec<Notice>,
    /// Why the full health check did not run. `notes` then has only the problems that the user's metadata shows.
    health_failure: Option<HealthFailure>,
    sizes: ClusterSizes,
    groups: Section<GroupsSummary>,
    brokers: Vec<BrokerSummary<'a>>,
    history: Option<ClusterHistory>,
    /// Loaded only if the brokers keep no history.
    end_offsets: Option<Section<EndOffsets>>,
    at_ms: i64,
}

#[derive(Serialize)]
struct HealthFailure {
    error_message: String,
    is_denied: bool,
}

/// The outcome of the health check, or of the checks that replace it.
struct HealthReport {
    notices: Vec<Notice>,
    sizes: ClusterSizes,
    failure: Option<HealthFailure>,
}

#[derive(Serialize)]
struct ClusterSizes {
    topics: usize,
    partitions: usize,
}

#[derive(Serialize)]
struct BrokerSummary<'a> {
    id: i32,
    address: String,
    rack: Option<&'a str>,
    is_online: bool,
    version: Option<&'a str>,
    has_history: bool,
    replicas: Option<usize>,
    bytes: Option<i64>,
    /// The used fraction of the fullest disk.
    disk_used: Option<f64>,
}

#[derive(Serialize)]
struct EndOffsets {
    sum: f64,
    partitions: usize,
}

/// Responds with the cluster's problems, brokers and groups, and with its history of the last `since` ms.
pub(crate) async fn get_overview(Caller { ctx, .. }: Caller, query: Query) -> HandlerResult {
    crate::topic_list::prefetch(&ctx);

    let period_ms = requested_period_ms(&query)?;

    let health = admin_tools::check_health_with_mirrors(&ctx.admin).await;
    if let Err(error) = &health
        && error.is_retriable()
    {
        // Fail immediately if the cluster is unreachable, because each remaining request for this page would also wait
        // for its timeout.
        return Err(error.clone().into());
    }

    let described = ctx.admin.describe_cluster().await?;
    let brokers = admin_tools::query_brokers(&ctx.admin, &described, period_ms).await;

    let health = report_health(&ctx, health, &brokers).await?;
    let mut notices = health.notices;
    notices.extend(brokers.iter().flat_map(disk_notices));
    let groups = match groups::notices_and_summary(&ctx).await {
        Ok((group_notices, summary)) => {
            notices.extend(group_notices);
            Section::Loaded(summary)
        }
        // A failed coordinator must not hide the cluster's other problems.
        Err(error) => Section::failed(error.message()),
    };
    notices.sort_by_key(|notice| notice.severity);

    let histories: Vec<_> = brokers
        .iter()
        .filter_map(|broker| broker.status.as_ref().ok()?.history.as_ref())
        .collect();
    let history = history::merge(&histories, period_ms);
    // Without a history, the page derives the rate of incoming records from the end offsets.
    let end_offsets = match history {
        Some(_) => None,
        None => Some(sum_end_offsets(&ctx).await.into()),
    };

    Ok(ok_json_response(&Overview {
        notes: notices,
        health_failure: health.failure,
        sizes: health.sizes,
        groups,
        brokers: brokers.iter().map(broker_summary).collect(),
        history,
        end_offsets,
        at_ms: timestamps::now_ms(),
    }))
}

/// Returns the query's `since` parameter, or its default.
fn requested_period_ms(query: &Query) -> Result<i64, HttpError> {
    let period_ms = query.get_parsed("since")?.unwrap_or(DEFAULT_PERIOD_MS);
    if !(0..=MAX_PERIOD_MS).contains(&period_ms) {
        return Err(HttpError::bad_request(format!(
            "`since` must be between 0 and {MAX_PERIOD_MS} ms"
        )));
    }
    Ok(period_ms)
}

/// Summarizes the health check. If it has failed, as it does for a user who may not describe the cluster, reports the
/// offline `brokers` and the state of the user's topics instead.
async fn report_health(
    ctx: &UserContext,
    health: Result<ClusterHealth, Error>,
    brokers: &[BrokerReport],
) -> Result<HealthReport, Error> {
    let error = match health {
        Ok(health) => {
            return Ok(HealthReport {
                notices: health_notices(&health),
                sizes: ClusterSizes {
                    topics: health.topics,
                    partitions: health.partitions,
                },
                failure: None,
            });
        }
        Err(error) => error,
    };

    let topics = ctx.admin.list_topics().await?;
    let offline = brokers.iter().filter(|broker| !broker.is_online());
    let offline_ids: Vec<i32> = offline.map(|broker| broker.node.id).collect();

    Ok(HealthReport {
        notices: metadata_checks::notices(&offline_ids, &topics),
        sizes: ClusterSizes {
            topics: topics.len(),
            partitions: topics.iter().map(|topic| topic.partitions.len()).sum(),
        },
        failure: Some(HealthFailure {
            error_message: error.to_string(),
            is_denied: error.code() == Some(ErrorCode::ClusterAuthorizationFailed),
        }),
    })
}

fn broker_summary(report: &BrokerReport) -> BrokerSummary<'_> {
    let BrokerReport {
        node,
        status,
        log_dirs,
    } = report;
    let dirs = || log_dirs.iter().flatten();
    let replicas = || dirs().flat_map(|dir| &dir.replicas);

    let has_log_dirs = log_dirs.is_ok();
    BrokerSummary {
        id: node.id,
        address: node.address(),
        rack: node.rack.as_deref(),
        is_online: report.is_online(),
        version: report.version(),
        has_history: status.as_ref().is_ok_and(|status| status.history.is_some()),
        replicas: has_log_dirs.then(|| replicas().count()),
        bytes: has_log_dirs.then(|| replicas().map(|replica| replica.size_bytes).sum()),
        disk_used: dirs().filter_map(used_ratio).reduce(f64::max),
    }
}

/// Returns the sum of the end offsets of the online partitions, and their number. The page derives the rate of incoming
/// records from successive sums if the brokers keep no history.
async fn sum_end_offsets(ctx: &UserContext) -> Result<EndOffsets, Error> {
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
    Ok(EndOffsets {
        sum: ends.values().map(|end| *end as f64).sum(),
        partitions: ends.len(),
    })
}

/// Returns a notice for each cause of the cluster's health problems, the most serious first.
fn health_notices(health: &ClusterHealth) -> Vec<Notice> {
    HealthFinding::group(&health.problems)
        .iter()
        .take(cluster::MAX_LISTED_FINDINGS)
        .map(health_notice)
        .collect()
}

fn health_notice(finding: &HealthFinding) -> Notice {
    let severity = if finding.severity.is_warning() {
        Severity::Warning
    } else {
        Severity::Error
    };
    let page = match finding.subject.strip_prefix("mirror ") {
        Some(mirror) => format!("/mirrors/{mirror}"),
        None => "/cluster".to_owned(),
    };

    Notice {
        severity,
        subject: finding.subject.clone(),
        text: finding.text(),
        next: finding.fix.clone(),
        page,
    }
}

/// Returns the used fraction of a log directory's disk, from 0 to 1, if the broker reports it.
fn used_ratio(dir: &LogDirDescription) -> Option<f64> {
    (dir.total_bytes > 0).then(|| 1.0 - dir.usable_bytes.max(0) as f64 / dir.total_bytes as f64)
}

/// Returns notices for a broker's disks that are offline or nearly full.
fn disk_notices(broker: &BrokerReport) -> impl Iterator<Item = Notice> {
    let dirs = broker.log_dirs.iter().flatten();
    dirs.filter_map(|dir| disk_notice(broker.node.id, dir))
}

/// Returns a notice if a log directory is offline or its disk is nearly full.
fn disk_notice(broker_id: i32, dir: &LogDirDescription) -> Option<Notice> {
    let notice = |severity, text, next: &str| Notice {
        severity,
        subject: format!("broker {broker_id}"),
        text,
        next: next.to_owned(),
        page: "/cluster".to_owned(),
    };

    if let Some(error) = &dir.error {
        let text = format!("has an offline log dir {}: {error}", dir.path);
        let next = "check the disk, then restart the broker";
        return Some(notice(Severity::Error, text, next));
    }

    let used = used_ratio(dir)?;
    if used <= MAX_USED_DISK_RATIO {
        return None;
    }

    let free_percent = ((1.0 - used) * 100.0).floor();
    let text = format!("has {free_percent}% free disk space for {}", dir.path);
    let next = "delete topics, shorten their retention, or add a disk";
    Some(notice(Severity::Warning, text, next))
}

#[cfg(test)]
mod tests {
    use super::health_notices;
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
            (notices.len(), notices[0].subject.as_str()),
            (1, "100 partitions")
        );
    }
}
