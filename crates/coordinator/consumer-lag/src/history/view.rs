//! Converts chunks into time series for lag history queries.

use super::{ChunkKind, LagHistoryChunk, MINUTE_MS};
use crate::total::LagMeasurement;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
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
    let mut series: BTreeMap<SeriesKey<'_>, SparseSeries> = BTreeMap::new();

    for chunk in chunks {
        let kind = chunk.kind();
        let requested_steps = steps_since(kind, now_ms, since_ms);

        for (row_topic, partition, measures) in chunk.rows() {
            let is_requested = partition.is_none() || topic == Some(row_topic);
            if !is_requested || kind != finest_kind(partition, since_ms) {
                continue;
            }

            let samples = measures.filter(|(step, measure)| {
                requested_steps.contains(step) && *measure != LagMeasurement::default()
            });
            for (step, measure) in samples {
                let row_series = series
                    .entry((row_topic, partition))
                    .or_insert_with(|| SparseSeries::new(kind));
                row_series.add_sample(step, measure);
            }
        }
    }

    series
        .into_iter()
        .filter_map(|(key, sparse)| sparse.fill_gaps(key))
        .collect()
}

/// Returns the sampling intervals that start within the past `since_ms` milliseconds, counted from the Unix epoch.
fn steps_since(kind: ChunkKind, now_ms: i64, since_ms: i64) -> RangeInclusive<i64> {
    let first_step = (now_ms - since_ms).div_euclid(kind.step_ms()) + 1;
    let last_step = now_ms.div_euclid(kind.step_ms());

    first_step..=last_step
}

/// Returns the finest kind of chunk that retains `since_ms` of history for a partition, or for a topic's total.
fn finest_kind(partition: Option<usize>, since_ms: i64) -> ChunkKind {
    match partition {
        Some(_) if since_ms <= HOUR_MS => ChunkKind::PerMinuteByPartition,
        None if since_ms <= DAY_MS => ChunkKind::PerMinuteByTopic,
        _ => ChunkKind::Hourly,
    }
}

/// The samples of one time series, by minute or hour since the Unix epoch.
struct SparseSeries {
    step_ms: i64,
    samples: BTreeMap<i64, LagMeasurement>,
}

impl SparseSeries {
    fn new(kind: ChunkKind) -> SparseSeries {
        SparseSeries {
            step_ms: kind.step_ms(),
            samples: BTreeMap::new(),
        }
    }

    fn add_sample(&mut self, step: i64, measure: LagMeasurement) {
        // The same sample may be seen twice, because `chunks` can contain both the copy of a chunk from the log
        // and the copy from memory.
        let stored = self.samples.entry(step).or_default();
        stored.records = stored.records.max(measure.records);
        stored.time_lag_ms = stored.time_lag_ms.max(measure.time_lag_ms);
    }

    /// Returns the series with an empty sample for each missing step, or `None` if it has no samples.
    fn fill_gaps(&self, (topic, partition): SeriesKey<'_>) -> Option<LagSeries> {
        let (&first_step, _) = self.samples.first_key_value()?;
        let (&last_step, _) = self.samples.last_key_value()?;
        let samples = (first_step..=last_step)
            .map(|step| self.samples.get(&step).copied().unwrap_or_default())
            .collect();

        Some(LagSeries {
            topic: Arc::clone(topic),
            partition,
            start_ms: first_step * self.step_ms,
            step_ms: self.step_ms,
            samples,
        })
    }
}
