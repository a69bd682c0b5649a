//! The overview page, which shows the size of the cluster and any problems that need attention, each with a suggested
//! action.

use crate::response::{HandlerResult, ok_json_response};
use crate::{UserContext, cluster, consumer_lag};
use client::{ClusterHealth, Error, HealthFinding, HealthSeverity};
use serde_json::{Value, json};

/// The overview reports a disk when the fraction of its space that is free drops below this ratio.
const MIN_FREE_DISK_RATIO: f64 = 0.1;

pub(crate) async fn get_overview(ctx: &UserContext) -> HandlerResult {
    let health = ctx.admin.check_health().await;
    if let Err(error) = &health
        && error.is_retriable()
    {
        // Fail immediately if the cluster is unreachable, because each remaining request for this page would also wait
        // for its timeout.
        return Err(error.clone().into());
    }
    let mut notices = match &health {
        Ok(health) => health_notices(health),
        Err(_) => Vec::new(),
    };
    let (of_disks, disk_used) = disk_notices(ctx).await?;
    notices.extend(of_disks);
    let groups = consumer_lag::list_groups_with_lag(ctx).await?;
    notices
        .extend(groups.iter().filter_map(|(group, lag)| consumer_group_notice(&group.id, &group.state, lag.as_ref()?)));
    let sizes =
        health.map(|found| json!({"brokers": found.brokers, "topics": found.topics, "partitions": found.partitions}));
    Ok(ok_json_response(
        &json!({"notes": notices, "sizes": cluster::value_or_error_json(sizes), "groups": groups.len(), "disk_used": disk_used}),
    ))
}

fn notice_json(weight: &str, subject: &str, text: String, next: String, page: String) -> Value {
    json!({"severity": weight, "subject": subject, "text": text, "next": next, "page": page})
}

/// Returns a notice for each cause of the cluster's health problems, the most serious first.
fn health_notices(health: &ClusterHealth) -> Vec<Value> {
    let notice = |finding: &HealthFinding| {
        let severity = if finding.severity == HealthSeverity::Recovering { "warning" } else { "error" };
        notice_json(severity, &finding.subject, finding.text(), finding.fix.clone(), "/cluster".to_owned())
    };
    HealthFinding::group(&health.problems).iter().take(cluster::MAX_LISTED_FINDINGS).map(notice).collect()
}

/// Returns notices for disks that need attention, and the used fraction of the fullest disk, from 0 to 1.
async fn disk_notices(ctx: &UserContext) -> Result<(Vec<Value>, Option<f64>), Error> {
    let (mut notices, mut fullest) = (Vec::new(), None);
    let brokers: Vec<i32> = ctx.client.metadata().brokers.keys().copied().collect();
    for broker in brokers {
        // Ignore errors here, because the health check already reports unreachable brokers.
        for dir in ctx.admin.describe_log_dirs(broker).await.unwrap_or_default() {
            let subject = format!("broker {broker}");
            let page = "/cluster".to_owned();
            if dir.total_bytes > 0 {
                let used = 1.0 - dir.usable_bytes.max(0) as f64 / dir.total_bytes as f64;
                fullest = Some(fullest.map_or(used, |fullest: f64| fullest.max(used)));
            }
            if let Some(error) = &dir.error {
                let text = format!("has an offline log dir {}: {error}", dir.path);
                notices.push(notice_json(
                    "error",
                    &subject,
                    text,
                    "check the disk, then restart the broker".to_owned(),
                    page,
                ));
            } else if dir.total_bytes > 0 && (dir.usable_bytes as f64) < dir.total_bytes as f64 * MIN_FREE_DISK_RATIO {
                let percent = dir.usable_bytes.max(0).saturating_mul(100) / dir.total_bytes;
                let text = format!("has {percent}% free disk space for {}", dir.path);
                let next = "delete topics, shorten their retention, or add a disk".to_owned();
                notices.push(notice_json("warning", &subject, text, next, page));
            }
        }
    }
    Ok((notices, fullest))
}

/// Returns a notice if a group needs attention: it has lag and no members, or its lag is growing.
fn consumer_group_notice(group: &str, state: &str, lag: &Value) -> Option<Value> {
    let records = lag["records"].as_i64().filter(|records| *records > 0)?;
    let page = format!("/groups/{group}");
    let count_text = if lag["is_upper_bound"] == true {
        format!("up to {}", format_thousands(records))
    } else {
        format_thousands(records)
    };
    if state.eq_ignore_ascii_case("empty") {
        let text = format!("has a lag of {count_text} records and no members");
        return Some(notice_json(
            "warning",
            group,
            text,
            "start its application, or delete the group if it is no longer needed".to_owned(),
            page,
        ));
    }
    (lag["trend"]["state"] == "falling_behind").then(|| {
        let text = format!(
            "has a lag of {count_text} records and {}",
            lag["trend"]["text"].as_str().unwrap_or("is falling behind")
        );
        notice_json("warning", group, text, "check which partition and member have the most lag".to_owned(), page)
    })
}

/// Formats a number with thousands separators, as in `1,234,567`.
fn format_thousands(number: i64) -> String {
    let digits = number.to_string();
    let first = digits.len() % 3;
    let (first, rest) = digits.split_at(first);
    let groups = rest.as_bytes().chunks(3).filter_map(|group| std::str::from_utf8(group).ok());
    std::iter::once(first).filter(|first| !first.is_empty()).chain(groups).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::{consumer_group_notice, format_thousands, health_notices};
    use client::{ClusterHealth, HealthProblem, HealthSeverity};
    use serde_json::json;

    #[test]
    fn partitions_with_the_same_cause_share_one_notice() {
        let problem = |number: usize| HealthProblem {
            topic: Some("rides".to_owned()),
            ..HealthProblem::new(HealthSeverity::Degraded, format!("rides-{number}"), "is under-replicated", "wait")
        };
        let health = |count| ClusterHealth {
            problems: (0..count).map(problem).collect(),
            brokers: 2,
            topics: 1,
            partitions: count,
            quorum: None,
        };
        let notices = health_notices(&health(100));
        assert_eq!((notices.len(), notices[0]["subject"].as_str()), (1, Some("100 partitions")));
    }

    #[test]
    fn numbers_have_thousands_separators() {
        assert_eq!(
            [7, 123, 1_234, 123_456, 1_234_567].map(format_thousands),
            ["7", "123", "1,234", "123,456", "1,234,567"]
        );
    }

    #[test]
    fn lagging_group_is_reported_if_empty_or_falling_behind() {
        let lag = |records, trend| json!({"records": records, "is_upper_bound": false, "trend": {"state": trend, "text": "is falling behind by 3 s per minute"}});
        assert_eq!(consumer_group_notice("g", "Empty", &lag(0, "caught_up")), None);
        assert_eq!(consumer_group_notice("g", "Stable", &lag(5, "keeping_up")), None);
        assert!(
            consumer_group_notice("g", "Empty", &lag(5, "steady")).expect("should report")["text"]
                .as_str()
                .expect("text")
                .contains("no member")
        );
        let notice = consumer_group_notice("g", "Stable", &lag(5, "falling_behind")).expect("should report");
        assert_eq!(notice["text"], "has a lag of 5 records and is falling behind by 3 s per minute");
    }
}
