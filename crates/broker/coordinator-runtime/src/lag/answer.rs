//! Reports for clients: a tagged field of ours in the answers of ListGroups and of the describe requests.

use super::{count, log};
use crate::Coordinators;
use crate::coordinators::GroupCoordinator;
use consumer_lag::report::{self, Place};
use consumer_lag::{Chunk, Trend};
use protocol::extension::GROUP_LAG;
use protocol::wire::UnknownTags;
use serde_json::{Value, json};
use std::sync::Arc;

/// Whether a request asks for reports.
pub fn is_wanted(tags: &UnknownTags) -> bool {
    tags.get(GROUP_LAG).is_some()
}

/// Returns whether the caller may describe a topic.
pub type MayDescribe<'a> = &'a dyn Fn(&str) -> bool;

/// The part of a group's report that the caller wants.
#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    /// How far back its history shall go, ms; 0 for none.
    since_ms: i64,
    /// The topic whose partitions have a history of their own in the report.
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

/// The last sample of a group, as much as the caller may know; `None` before there is one.
pub fn listed(coordinators: &Coordinators, may_know: MayDescribe<'_>, group: &str) -> Option<Vec<u8>> {
    let report = coordinators.histories.see(group, |history| report::listed(history, &may_know)).flatten();
    report.map(|report| report.to_string().into_bytes())
}

/// A group counted now, with its history if `options` want one; `None` when it is not here any more. Topics that the
/// caller may not know of are left out.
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
        // Kafka leaves them out in silence, so that a reset of "all" offsets forgets some.
        report["hidden_topics"] = json!(hidden);
    }
    Some(report)
}

/// The chunks that the log has of a group.
async fn written(coordinators: &Coordinators, group: &str) -> Vec<Chunk> {
    let image = coordinators.context.image();
    let Ok(shard) = GroupCoordinator::shard_of(&image, group) else { return Vec::new() };
    if !log::exists(&image) {
        return Vec::new();
    }
    let mut found = std::collections::BTreeMap::new();
    let mut see = |key: &[u8], value: Option<&[u8]>| {
        // Most records are of other groups.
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
    fn options_that_are_none_are_refused_in_words() {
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
