//! Lag reports for clients, sent in a Thalweg-specific tagged field of the ListGroups and group describe responses.

use super::{count, log};
use crate::Coordinators;
use crate::coordinators::GroupCoordinator;
use consumer_lag::report::{self, Place};
use consumer_lag::{Chunk, Trend};
use protocol::extension::GROUP_LAG;
use protocol::wire::UnknownTags;
use serde_json::{Value, json};
use std::sync::Arc;

/// Returns whether a request asks for lag reports.
pub fn is_wanted(tags: &UnknownTags) -> bool {
    tags.get(GROUP_LAG).is_some()
}

/// Returns whether the caller may describe a topic.
pub type MayDescribe<'a> = &'a dyn Fn(&str) -> bool;

/// The options of a lag report request.
#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    /// How much history to include, in ms; 0 for none.
    since_ms: i64,
    /// The topic for which the report includes per-partition history.
    topic: Option<String>,
}

impl Options {
    fn parse(bytes: &[u8]) -> Result<Options, String> {
        if bytes.is_empty() {
            return Ok(Options::default());
        }
        let wanted: Value =
            serde_json::from_slice(bytes).map_err(|error| format!("the options are not JSON: {error}"))?;
        let since_ms = match &wanted["since_ms"] {
            Value::Null => 0,
            since => since.as_i64().filter(|since| *since >= 0).ok_or("since_ms is not a number of milliseconds")?,
        };
        let topic = match &wanted["topic"] {
            Value::Null => None,
            topic => Some(topic.as_str().ok_or("topic is not a name")?.to_owned()),
        };
        Ok(Options { since_ms, topic })
    }
}

/// Returns a group's latest sample, limited to the topics the caller may describe, or `None` if there is no sample yet.
pub fn listed(coordinators: &Coordinators, may_know: MayDescribe<'_>, group: &str) -> Option<Vec<u8>> {
    let report = coordinators.histories.see(group, |history| report::listed(history, &may_know)).flatten();
    report.map(|report| report.to_string().into_bytes())
}

/// Returns a group's current lag, with its history if `options` requests it, or `None` if this node no longer
/// coordinates the group. Topics that the caller may not describe are omitted.
pub async fn described(
    coordinators: &Arc<Coordinators>,
    may_know: MayDescribe<'_>,
    group: &str,
    options: &[u8],
) -> Option<Vec<u8>> {
    let report = match Options::parse(options) {
        Ok(options) => describe(coordinators, may_know, group, &options).await?,
        Err(why) => json!({"error": why}),
    };
    Some(report.to_string().into_bytes())
}

async fn describe(
    coordinators: &Arc<Coordinators>,
    may_know: MayDescribe<'_>,
    group: &str,
    options: &Options,
) -> Option<Value> {
    let (mut reading, owners) = count::group(coordinators, group)?;
    let all = reading.topics.len();
    reading.topics.retain(|topic| may_know(&topic.name));
    let hidden = all - reading.topics.len();
    let id: Arc<str> = group.into();
    let mut counted: Vec<count::Place> = count::places(&id, &reading).collect();
    count::count(coordinators, &mut counted, true).await;
    let places: Vec<Place<'_>> = counted
        .iter()
        .map(|place| Place {
            topic: &place.topic,
            partition: place.partition,
            committed: place.committed,
            log: place.log,
            count: place.count,
            member: owners.get(&(Arc::clone(&place.topic), place.partition)).map(|member| &**member),
        })
        .collect();
    let now = coordinators.context.clock.wall();
    let kept = coordinators.histories.see(group, |history| (history.trend(), history.open().to_vec()));
    let (trend, mut chunks) = kept.unwrap_or_else(|| (Trend::of(std::iter::empty()), Vec::new()));
    let mut history = Vec::new();
    if options.since_ms > 0 {
        chunks.extend(written(coordinators, group).await);
        history = consumer_lag::history::series(&chunks, now.0, options.since_ms, options.topic.as_deref());
        history.retain(|series| may_know(&series.topic));
    }
    let trend = if hidden == 0 { trend } else { Trend::of(std::iter::empty()) };
    let mut report = report::described(now, &places, &trend, &history);
    if hidden > 0 {
        // Kafka omits these topics silently, so a reset of "all" offsets misses some.
        report["hidden_topics"] = json!(hidden);
    }
    Some(report)
}

/// Reads a group's chunks from the history topic.
async fn written(coordinators: &Coordinators, group: &str) -> Vec<Chunk> {
    let image = coordinators.context.image();
    let Ok(shard) = GroupCoordinator::shard_of(&image, group) else { return Vec::new() };
    if !log::exists(&image) {
        return Vec::new();
    }
    let mut found = std::collections::BTreeMap::new();
    let mut see = |key: &[u8], value: Option<&[u8]>| {
        // Most records belong to other groups.
        if key.ends_with(group.as_bytes())
            && let Some((_, chunk)) = Chunk::read(key, value).filter(|(of, _)| *of == group)
        {
            found.insert(key.to_vec(), chunk);
        }
    };
    if let Err(why) = log::read(coordinators, shard, &mut see).await {
        tracing::warn!(group = %telemetry::shown(group), %why, "a part of a group's history cannot be read");
    }
    found.into_values().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::Options;

    #[test]
    fn invalid_options_are_rejected_with_a_message() {
        let parsed = |text: &str| Options::parse(text.as_bytes());
        assert_eq!(parsed(""), Ok(Options::default()));
        let topic = Some("rides".to_owned());
        assert_eq!(parsed(r#"{"since_ms": 5, "topic": "rides"}"#), Ok(Options { since_ms: 5, topic }));
        for (text, why) in [
            ("{", "not JSON"),
            (r#"{"since_ms": "1h"}"#, "since_ms"),
            (r#"{"since_ms": -1}"#, "since_ms"),
            (r#"{"topic": 3}"#, "topic"),
        ] {
            assert!(parsed(text).is_err_and(|said| said.contains(why)), "{text}");
        }
    }
}
