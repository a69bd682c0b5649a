//! Overview page: problems that need attention, each with its next step, and the size of the cluster.

use crate::reply::{HandlerResult, ok};
use crate::{UserContext, cluster, lags};
use client::{Error, Fault, Health};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// A disk is reported when its free fraction drops below this.
const FREE_SHARE_MIN: f64 = 0.1;
/// Maximum number of partitions with the same problem to list individually. More are grouped.
const TOLD_ALONE_MAX: usize = 3;

pub(crate) async fn show(desk: &UserContext) -> HandlerResult {
    let health = desk.admin.health().await;
    if let Err(error) = &health
        && error.is_retriable()
    {
        // Fail immediately if the cluster is unreachable, because every further request would wait just as long.
        return Err(error.clone().into());
    }
    let mut notes = match &health {
        Ok(health) => faults(health),
        Err(_) => Vec::new(),
    };
    let (of_disks, disk_used) = disks(desk).await?;
    notes.extend(of_disks);
    let groups = lags::groups(desk).await?;
    notes.extend(groups.iter().filter_map(|(group, lag)| reader(&group.id, &group.state, lag.as_ref()?)));
    let sizes =
        health.map(|found| json!({"brokers": found.brokers, "topics": found.topics, "partitions": found.partitions}));
    Ok(ok(
        &json!({"notes": notes, "sizes": cluster::or_why_not(sizes), "groups": groups.len(), "disk_used": disk_used}),
    ))
}

fn note(weight: &str, about: &str, text: String, next: String, page: String) -> Value {
    json!({"weight": weight, "about": about, "text": text, "next": next, "page": page})
}

/// Returns the cluster's health problems. Many partitions with the same cause become one note.
fn faults(health: &Health) -> Vec<Value> {
    let mut by_cause: BTreeMap<(&str, &str), Vec<&Fault>> = BTreeMap::new();
    health.faults.iter().for_each(|fault| by_cause.entry((&fault.why, &fault.cure)).or_default().push(fault));
    let mut notes = Vec::new();
    for ((why, cure), faults) in by_cause {
        let page = || "/cluster".to_owned();
        if faults.len() <= TOLD_ALONE_MAX {
            notes.extend(
                faults.iter().map(|fault| note("error", &fault.about, why.to_owned(), cure.to_owned(), page())),
            );
        } else {
            let about = format!("{} and {} more", faults[0].about, faults.len() - 1);
            notes.push(note("error", &about, why.to_owned(), cure.to_owned(), page()));
        }
    }
    notes
}

/// Returns notes on disks that need attention, and the used fraction of the fullest disk, from 0 to 1.
async fn disks(desk: &UserContext) -> Result<(Vec<Value>, Option<f64>), Error> {
    let (mut notes, mut fullest) = (Vec::new(), None);
    let brokers: Vec<i32> = desk.client.metadata().brokers.keys().copied().collect();
    for broker in brokers {
        // The health check already reports unreachable brokers.
        for dir in desk.admin.describe_log_dirs(broker).await.unwrap_or_default() {
            let about = format!("broker {broker}");
            let page = "/cluster".to_owned();
            if dir.total_bytes > 0 {
                let used = 1.0 - dir.usable_bytes.max(0) as f64 / dir.total_bytes as f64;
                fullest = Some(fullest.map_or(used, |fullest: f64| fullest.max(used)));
            }
            if let Some(error) = &dir.error {
                let text = format!("has an offline log dir {}: {error}", dir.path);
                notes.push(note("error", &about, text, "check the disk, then restart the broker".to_owned(), page));
            } else if dir.total_bytes > 0 && (dir.usable_bytes as f64) < dir.total_bytes as f64 * FREE_SHARE_MIN {
                let percent = dir.usable_bytes.max(0).saturating_mul(100) / dir.total_bytes;
                let text = format!("has {percent}% free disk space for {}", dir.path);
                let next = "delete topics, shorten their retention, or add a disk".to_owned();
                notes.push(note("warning", &about, text, next, page));
            }
        }
    }
    Ok((notes, fullest))
}

/// Returns a note if a group needs attention: it has lag and no members, or its lag is growing.
fn reader(group: &str, state: &str, lag: &Value) -> Option<Value> {
    let records = lag["records"].as_i64().filter(|records| *records > 0)?;
    let page = format!("/groups/{group}");
    let how_many = if lag["at_most"] == true { format!("up to {}", grouped(records)) } else { grouped(records) };
    if state.eq_ignore_ascii_case("empty") {
        let text = format!("has {how_many} records to read, and no member that reads them");
        return Some(note(
            "warning",
            group,
            text,
            "start its application, or delete the group if it is no longer needed".to_owned(),
            page,
        ));
    }
    (lag["trend"]["state"] == "falling_behind").then(|| {
        let text =
            format!("has {how_many} records to read, and {}", lag["trend"]["text"].as_str().unwrap_or("falls behind"));
        note("warning", group, text, "check which partition and member have the most lag".to_owned(), page)
    })
}

/// Formats a number with thousands separators, as in `1,234,567`.
fn grouped(number: i64) -> String {
    let digits = number.to_string();
    let first = digits.len() % 3;
    let (first, rest) = digits.split_at(first);
    let groups = rest.as_bytes().chunks(3).filter_map(|group| std::str::from_utf8(group).ok());
    std::iter::once(first).filter(|first| !first.is_empty()).chain(groups).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::{faults, grouped, reader};
    use client::{Fault, Health};
    use serde_json::json;

    #[test]
    fn partitions_with_the_same_cause_share_one_note() {
        let fault = |number: usize| Fault {
            about: format!("rides-{number}"),
            why: "lacks a replica in sync: broker 3 does not serve".to_owned(),
            cure: "start broker 3".to_owned(),
        };
        let health = |count| Health {
            faults: (0..count).map(fault).collect(),
            brokers: 2,
            topics: 1,
            partitions: count,
            quorum: None,
        };
        assert_eq!(faults(&health(3)).len(), 3);
        let told = faults(&health(100));
        assert_eq!((told.len(), told[0]["about"].as_str()), (1, Some("rides-0 and 99 more")));
    }

    #[test]
    fn numbers_have_thousands_separators() {
        assert_eq!([7, 123, 1_234, 123_456, 1_234_567].map(grouped), ["7", "123", "1,234", "123,456", "1,234,567"]);
    }

    #[test]
    fn lagging_group_is_reported_if_empty_or_falling_behind() {
        let lag = |records, trend| json!({"records": records, "at_most": false, "trend": {"state": trend, "text": "falls behind by 3 s a minute"}});
        assert_eq!(reader("g", "Empty", &lag(0, "caught_up")), None);
        assert_eq!(reader("g", "Stable", &lag(5, "keeps_up")), None);
        assert!(
            reader("g", "Empty", &lag(5, "steady")).expect("told")["text"]
                .as_str()
                .expect("text")
                .contains("no member")
        );
        let told = reader("g", "Stable", &lag(5, "falling_behind")).expect("told");
        assert_eq!(told["text"], "has 5 records to read, and falls behind by 3 s a minute");
    }
}
