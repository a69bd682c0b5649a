//! JSON lag reports returned to clients. The fields are documented in `docs/internals/groups.md`.

use crate::count::{Count, Log};
use crate::history::{GroupHistory, MINUTE_MS, Sample, Series, Sum};
use crate::trend::{Measure, Trend, TrendDirection};
use serde_json::{Map, Value, json};
use types::Timestamp;

/// A group's position and lag in one partition.
#[derive(Clone, Debug)]
pub struct Place<'a> {
    /// The topic.
    pub topic: &'a str,
    /// The partition.
    pub partition: i32,
    /// The group's committed offset.
    pub committed: Option<i64>,
    /// The log's offsets, or `None` if the partition is unreachable.
    pub log: Option<Log>,
    /// The group's lag.
    pub count: Count,
    /// The member to which the partition is assigned.
    pub member: Option<&'a str>,
}

fn seconds(waiting_ms: Option<u64>) -> Value {
    waiting_ms.map_or(Value::Null, |ms| json!(ms as f64 / 1e3))
}

fn sum(sum: &Sum) -> Map<String, Value> {
    let Sum { measure: Measure { records, waiting_ms }, at_most, lost, in_transactions, unreachable } = sum;
    let value = json!({
        "records": records, "at_most": at_most, "seconds": seconds(*waiting_ms), "lost": lost,
        "in_transactions": in_transactions, "unreachable": unreachable,
    });
    if let Value::Object(fields) = value { fields } else { Map::new() }
}

fn trend(trend: &Trend) -> Value {
    let caught_up_in =
        if let TrendDirection::CatchingUp { seconds } = trend.course { Some(seconds.round()) } else { None };
    // Round to two decimals; further digits are noise.
    let rounded = |number: f64| (number * 100.0).round() / 100.0;
    json!({
        "state": trend.course.name(), "records_per_minute": rounded(trend.records_per_minute),
        "seconds_per_minute": rounded(trend.seconds_per_minute), "caught_up_in_s": caught_up_in, "text": trend.text(),
    })
}

/// Reports a group's latest sample for the topics that `may_know` allows, or `None` if there is no sample yet. The
/// trend and the last hour are included only if all topics are allowed.
#[must_use]
pub fn listed(history: &GroupHistory, may_know: &dyn Fn(&str) -> bool) -> Option<Value> {
    let Sample { at, topics } = history.last();
    let (minute, _) = history.recent().last()?;
    let (mut whole, mut told) = (Sum::default(), Vec::new());
    for (topic, of_topic) in topics.iter().filter(|(topic, _)| may_know(topic)) {
        whole.include(of_topic);
        let mut fields = sum(of_topic);
        fields.insert("topic".to_owned(), json!(&**topic));
        told.push(Value::Object(fields));
    }
    let knows_all = told.len() == topics.len();
    let mut report = sum(&whole);
    report.insert("at_ms".to_owned(), json!(at.0));
    report.insert("topics".to_owned(), Value::Array(told));
    if knows_all {
        let first = history.recent().next().map_or(*minute, |(first, _)| *first);
        let measure = |at: i64| {
            let mut found = history.recent().filter(|(minute, _)| *minute == at);
            found.next().map(|(_, measure)| *measure).unwrap_or_default()
        };
        let measures: Vec<Measure> = (first..=*minute).map(measure).collect();
        report.insert("trend".to_owned(), trend(&history.trend()));
        report.insert(
            "recent".to_owned(),
            json!({
                "from_ms": first * MINUTE_MS, "step_ms": MINUTE_MS,
                "records": measures.iter().map(|measure| measure.records).collect::<Vec<_>>(),
                "seconds": measures.iter().map(|measure| seconds(measure.waiting_ms)).collect::<Vec<_>>(),
            }),
        );
    }
    Some(Value::Object(report))
}

/// Reports a group's current lag, with its partitions and history.
#[must_use]
pub fn described(now: Timestamp, places: &[Place<'_>], course: &Trend, history: &[Series]) -> Value {
    let mut whole = Sum::default();
    places.iter().for_each(|place| whole.add(&place.count, now));
    let of_place = |place: &Place<'_>| {
        let (count, log) = (&place.count, place.log);
        json!({
            "topic": place.topic, "partition": place.partition, "state": count.state.name(),
            "committed": place.committed, "log_start": log.map(|log| log.start), "log_end": log.map(|log| log.end),
            "records": count.records, "at_most": count.at_most, "seconds": seconds(count.waiting_ms(now)),
            "lost": count.lost, "in_transactions": count.in_transactions, "member": place.member,
        })
    };
    let furthest = places.iter().filter(|place| place.count.records.is_some_and(|records| records > 0));
    let furthest = furthest.max_by_key(|place| (place.count.waiting_ms(now), place.count.records));
    let held_up_by = furthest.map(|place| {
        json!({
            "topic": place.topic, "partition": place.partition, "member": place.member, "records": place.count.records,
            "seconds": seconds(place.count.waiting_ms(now)),
        })
    });
    let of_series = |series: &Series| {
        json!({
            "topic": &*series.topic, "partition": series.partition, "from_ms": series.from_ms, "step_ms": series.step_ms,
            "records": series.measures.iter().map(|measure| measure.records).collect::<Vec<_>>(),
            "seconds": series.measures.iter().map(|measure| seconds(measure.waiting_ms)).collect::<Vec<_>>(),
        })
    };
    let mut report = sum(&whole);
    report.insert("at_ms".to_owned(), json!(now.0));
    report.insert("partitions".to_owned(), Value::Array(places.iter().map(of_place).collect()));
    report.insert("trend".to_owned(), trend(course));
    report.insert("held_up_by".to_owned(), json!(held_up_by));
    report.insert("history".to_owned(), Value::Array(history.iter().map(of_series).collect()));
    Value::Object(report)
}

#[cfg(test)]
mod tests {
    use super::{Place, described, listed};
    use crate::count::{Count, Log, count};
    use crate::history::GroupHistory;
    use crate::trend::Trend;
    use crate::walk::ReadableRecords;
    use std::collections::BTreeMap;
    use types::Timestamp;

    const LOG: Log = Log { start: 0, stable_end: 100, end: 100 };

    fn left(committed: i64) -> Count {
        let records = u64::try_from(100 - committed).expect("before the end");
        count(Some(committed), &LOG, Some(&ReadableRecords { records, at_most: false, oldest: Some(Timestamp(0)) }), 0)
    }

    #[test]
    fn report_names_the_most_lagging_partition() {
        let place = |partition, committed, member| Place {
            topic: "rides",
            partition,
            committed: Some(committed),
            log: Some(LOG),
            count: left(committed),
            member,
        };
        let places = [place(0, 100, None), place(1, 40, Some("b")), place(2, 90, Some("c"))];
        let report = described(Timestamp(2_500), &places, &Trend::of(std::iter::empty()), &[]);
        assert_eq!((report["records"].as_u64(), report["seconds"].as_f64()), (Some(70), Some(2.5)));
        assert_eq!(
            (report["held_up_by"]["partition"].as_i64(), report["held_up_by"]["member"].as_str()),
            (Some(1), Some("b"))
        );
        assert_eq!(report["partitions"][0]["state"], "committed");
        assert!(described(Timestamp(0), &places[..1], &Trend::of(std::iter::empty()), &[])["held_up_by"].is_null());
    }

    #[test]
    fn unauthorized_topic_is_omitted() {
        let mut history = GroupHistory::default();
        assert!(listed(&history, &|_| true).is_none());
        let topics = [("rides", 40), ("secret", 10)].map(|(topic, committed)| (topic.into(), vec![left(committed)]));
        history.sample(Timestamp(60_000), &BTreeMap::from(topics));
        let all = listed(&history, &|_| true).expect("a sample");
        assert_eq!((all["records"].as_u64(), all["recent"]["records"][0].as_u64()), (Some(150), Some(150)));
        let some = listed(&history, &|topic| topic == "rides").expect("a sample");
        assert_eq!((some["records"].as_u64(), some["topics"].as_array().map(Vec::len)), (Some(60), Some(1)));
        assert!(some["recent"].is_null() && !some.to_string().contains("secret"));
    }
}
