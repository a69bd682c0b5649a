//! Converts chunks into time series for lag history queries.

use super::{ChunkKind, LagHistoryChunk, MINUTE_MS};
use crate::trend::LagMeasurement;
use std::collections::BTreeMap;
use std::sync::Arc;

const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;
/// The retention period of the history.
const MONTH_MS: i64 = 31 * DAY_MS;

/// The lag of a topic or a partition over time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LagSeries {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition, or `None` for the topic total.
    pub partition: Option<usize>,
    /// Start time of the first sample, in ms since the Unix epoch.
    pub start_ms: i64,
    /// Milliseconds from one sample to the next.
    pub step_ms: i64,
    /// The samples, oldest first.
    pub samples: Vec<LagMeasurement>,
}

/// A topic, or one of its partitions.
type SeriesKey<'a> = (&'a Arc<str>, Option<usize>);

/// Returns a lag time series for the total of every topic, plus one for each partition of `topic`. The series cover the
/// past `since_ms` milliseconds. They have one sample per minute if per-minute samples are retained for that long, and
/// one per hour otherwise.
#[must_use]
pub fn build_series(
    chunks: &[LagHistoryChunk],
    now_ms: i64,
    since_ms: i64,
    topic: Option<&str>,
) -> Vec<LagSeries> {
    let since_ms = since_ms.clamp(0, MONTH_MS);
    let topics = if since_ms <= DAY_MS {
        ChunkKind::PerMinuteByTopic
    } else {
        ChunkKind::Hourly
    };
    let partitions = if since_ms <= HOUR_MS {
        ChunkKind::PerMinuteByPartition
    } else {
        ChunkKind::Hourly
    };
    let mut found: BTreeMap<SeriesKey<'_>, (ChunkKind, BTreeMap<i64, LagMeasurement>)> =
        BTreeMap::new();
    for chunk in chunks {
        for (row_topic, partition, measures) in chunk.rows() {
            let kind = if partition.is_some() {
                partitions
            } else {
                topics
            };
            if chunk.kind() != kind || (partition.is_some() && topic != Some(row_topic)) {
                continue;
            }
            let range = (now_ms - since_ms).div_euclid(kind.step_ms()) + 1
                ..=now_ms.div_euclid(kind.step_ms());
            let known = measures.filter(|(step, measure)| {
                range.contains(step) && *measure != LagMeasurement::default()
            });
            for (step, measure) in known {
                let (_, steps) = found
                    .entry((row_topic, partition))
                    .or_insert_with(|| (kind, BTreeMap::new()));
                // The same sample may be seen twice, because `chunks` can contain both the copy of a chunk from the log
                // and the copy from memory.
                let before = steps.entry(step).or_default();
                before.records = before.records.max(measure.records);
                before.time_lag_ms = before.time_lag_ms.max(measure.time_lag_ms);
            }
        }
    }
    let series = found
        .into_iter()
        .filter_map(|((topic, partition), (kind, steps))| {
            let (first, last) = (*steps.keys().next()?, *steps.keys().next_back()?);
            Some(LagSeries {
                topic: Arc::clone(topic),
                partition,
                start_ms: first * kind.step_ms(),
                step_ms: kind.step_ms(),
                samples: (first..=last)
                    .map(|step| steps.get(&step).copied().unwrap_or_default())
                    .collect(),
            })
        });
    series.collect()
}
