//! A chunk of a group's lag history: the samples for one time period, stored as one record.
//!
//! The record key is `KIND/SLOT/GROUP`. The value holds a format version and the chunk's start time (as a minute or
//! hour), followed by each topic's name and quantized samples. A topic's samples are arranged in rows, and each row is
//! the time series of either the topic total or one partition. Record lag is stored before time lag. Consecutive equal
//! samples, such as those of fully consumed partitions, take almost no space.

use super::{LagHistoryRecord, MINUTE_MS};
use crate::level;
use crate::trend::LagMeasurement;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::Timestamp;

/// Format version, the first byte of a value. Chunks with another version are skipped.
const FORMAT_VERSION: u8 = 0;
/// Maximum number of samples that an encoded chunk may declare. The limit exists because chunks read from the log are
/// untrusted input.
const MAX_SAMPLES_PER_CHUNK: usize = 1 << 20;
/// The unit in which time lag is stored, in milliseconds. It is coarse enough that a sample fits in two bytes.
const TIME_LAG_UNIT_MS: u64 = 100;

/// The resolution and period of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChunkKind {
    /// Ten minutes of per-minute samples by partition.
    PerMinuteByPartition,
    /// One hour of per-minute samples by topic.
    PerMinuteByTopic,
    /// One day of hourly samples by topic and by partition. Each hourly sample is the maximum of that hour's per-minute
    /// samples.
    Hourly,
}

impl ChunkKind {
    /// All chunk kinds, ordered from the shortest period to the longest.
    pub const ALL: [ChunkKind; 3] = [
        ChunkKind::PerMinuteByPartition,
        ChunkKind::PerMinuteByTopic,
        ChunkKind::Hourly,
    ];

    fn name(self) -> &'static str {
        match self {
            ChunkKind::PerMinuteByPartition => "partition-minutes",
            ChunkKind::PerMinuteByTopic => "topic-minutes",
            ChunkKind::Hourly => "hours",
        }
    }

    /// Returns the interval between two samples, in minutes.
    fn step_minutes(self) -> i64 {
        if self == ChunkKind::Hourly { 60 } else { 1 }
    }

    /// Returns the interval between two samples, in milliseconds.
    #[must_use]
    pub fn step_ms(self) -> i64 {
        self.step_minutes() * MINUTE_MS
    }

    /// Returns the number of samples that a chunk of this kind holds for each partition or topic total.
    fn samples_per_row(self) -> usize {
        match self {
            ChunkKind::PerMinuteByPartition => 10,
            ChunkKind::PerMinuteByTopic => 60,
            ChunkKind::Hourly => 24,
        }
    }

    /// Returns how many chunks of this kind the log retains per group: enough to cover the retention period (an hour, a
    /// day or 31 days), plus one for the time period that is still in progress.
    pub(super) fn retained_chunks(self) -> i64 {
        match self {
            ChunkKind::PerMinuteByPartition => 7,
            ChunkKind::PerMinuteByTopic => 25,
            ChunkKind::Hourly => 32,
        }
    }

    pub(super) fn record_key(self, slot: i64, group: &str) -> Vec<u8> {
        format!("{}/{slot}/{group}", self.name()).into_bytes()
    }
}

/// The quantized lag samples of one topic, stored row by row. A row holds the samples of one partition, or of the topic
/// total, for the chunk's whole period.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct TopicSamples {
    records: Vec<u16>,
    time_lags: Vec<u16>,
}

/// A group's lag samples for one time period (ten minutes, an hour or a day), stored as one record of the lag history
/// topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LagHistoryChunk {
    kind: ChunkKind,
    /// The index of this chunk's time period, counted from the Unix epoch. The length of a period depends on the
    /// chunk's kind.
    sequence: i64,
    topics: BTreeMap<Arc<str>, TopicSamples>,
}

impl LagHistoryChunk {
    /// Creates the empty chunk that contains `minute`.
    pub(super) fn for_minute(kind: ChunkKind, minute: i64) -> LagHistoryChunk {
        let sequence = minute.div_euclid(kind.step_minutes() * kind.samples_per_row() as i64);
        LagHistoryChunk {
            kind,
            sequence,
            topics: BTreeMap::new(),
        }
    }

    /// Returns the chunk's kind.
    #[must_use]
    pub fn kind(&self) -> ChunkKind {
        self.kind
    }

    /// Returns the time of the chunk's first sample, measured from the Unix epoch in minutes or hours, depending on the
    /// chunk's sampling interval.
    pub(super) fn first_sample_interval(&self) -> i64 {
        self.sequence * self.kind.samples_per_row() as i64
    }

    pub(super) fn contains_minute(&self, minute: i64) -> bool {
        LagHistoryChunk::for_minute(self.kind, minute).sequence == self.sequence
    }

    /// Returns whether this chunk covers the current period or the one just before it. A new coordinator restores its
    /// in-memory history from such chunks.
    #[must_use]
    pub fn is_current_or_previous(&self, now: Timestamp) -> bool {
        self.sequence
            >= LagHistoryChunk::for_minute(self.kind, now.0.div_euclid(MINUTE_MS)).sequence - 1
    }

    pub(super) fn has_same_period(&self, other: &LagHistoryChunk) -> bool {
        (self.kind, self.sequence) == (other.kind, other.sequence)
    }

    /// Returns the index of the row that holds the topic's total lag, or `None` if this kind of chunk stores no topic
    /// totals.
    fn topic_row(&self) -> Option<usize> {
        (self.kind != ChunkKind::PerMinuteByPartition).then_some(0)
    }

    fn partition_row(&self, partition: usize) -> Option<usize> {
        match self.kind {
            ChunkKind::PerMinuteByPartition => Some(partition),
            ChunkKind::PerMinuteByTopic => None,
            ChunkKind::Hourly => Some(partition + 1),
        }
    }

    pub(super) fn put_topic(&mut self, minute: i64, topic: &Arc<str>, measure: LagMeasurement) {
        self.put_sample(minute, topic, self.topic_row(), measure);
    }

    pub(super) fn put_partition(
        &mut self,
        minute: i64,
        topic: &Arc<str>,
        partition: usize,
        measure: LagMeasurement,
    ) {
        self.put_sample(minute, topic, self.partition_row(partition), measure);
    }

    /// Stores a lag sample. If several samples fall into the same sampling interval (a minute or an hour), the maximum
    /// is kept.
    fn put_sample(
        &mut self,
        minute: i64,
        topic: &Arc<str>,
        row: Option<usize>,
        measure: LagMeasurement,
    ) {
        let Some(row) = row else { return };
        let length = self.kind.samples_per_row();
        let Some(step) = usize::try_from(
            minute.div_euclid(self.kind.step_minutes()) - self.first_sample_interval(),
        )
        .ok()
        .filter(|at| *at < length) else {
            return;
        };
        if !self.topics.contains_key(topic) {
            self.topics
                .insert(Arc::clone(topic), TopicSamples::default());
        }
        let cells = self
            .topics
            .get_mut(topic)
            .expect("the topic was just inserted");
        let waiting = measure.time_lag_ms.map(|ms| ms / TIME_LAG_UNIT_MS);
        for (levels, number) in [
            (&mut cells.records, measure.records),
            (&mut cells.time_lags, waiting),
        ] {
            if levels.len() < (row + 1) * length {
                levels.resize((row + 1) * length, 0);
            }
            let cell = &mut levels[row * length + step];
            *cell = level::quantize(number).max(*cell);
        }
    }

    /// Merges the samples of another chunk for the same period.
    pub(super) fn merge(&mut self, other: &LagHistoryChunk) {
        for (topic, from) in &other.topics {
            let to = self.topics.entry(Arc::clone(topic)).or_default();
            for (to, from) in [
                (&mut to.records, &from.records),
                (&mut to.time_lags, &from.time_lags),
            ] {
                to.resize(to.len().max(from.len()), 0);
                to.iter_mut()
                    .zip(from)
                    .for_each(|(to, from)| *to = *from.max(to));
            }
        }
    }

    /// Returns the samples of each topic's total as (minute, lag) pairs.
    pub(super) fn topic_samples(&self) -> impl Iterator<Item = (i64, LagMeasurement)> {
        let (first, length) = (self.first_sample_interval(), self.kind.samples_per_row());
        self.topics.values().flat_map(move |cells| {
            (0..length)
                .zip(first..)
                .map(|(at, minute)| (minute, cells.lag_at(at)))
                .filter(|(_, measure)| *measure != LagMeasurement::default())
        })
    }

    /// Returns each time series in the chunk as a `(topic, partition, samples)` tuple. The partition is `None` for a
    /// topic's total. Each sample is paired with its time, measured from the Unix epoch in minutes or hours, depending
    /// on the chunk's sampling interval.
    pub(super) fn rows(
        &self,
    ) -> impl Iterator<
        Item = (
            &Arc<str>,
            Option<usize>,
            impl Iterator<Item = (i64, LagMeasurement)>,
        ),
    > {
        let (first, length) = (self.first_sample_interval(), self.kind.samples_per_row());
        let before = self.partition_row(0);
        self.topics.iter().flat_map(move |(topic, cells)| {
            (0..cells.records.len() / length).map(move |row| {
                let partition = before.and_then(|before| row.checked_sub(before));
                let measures = (0..length)
                    .zip(first..)
                    .map(move |(at, step)| (step, cells.lag_at(row * length + at)));
                (topic, partition, measures)
            })
        })
    }

    /// Encodes the chunk as a record.
    #[must_use]
    pub fn to_record(&self, group: &str) -> LagHistoryRecord {
        let mut value = vec![FORMAT_VERSION];
        level::write_varint(u64::try_from(self.sequence).unwrap_or(0), &mut value);
        for (topic, cells) in &self.topics {
            level::write_varint(topic.len() as u64, &mut value);
            value.extend(topic.as_bytes());
            level::write_varint(
                (cells.records.len() / self.kind.samples_per_row()) as u64,
                &mut value,
            );
            level::encode_levels(
                cells.records.iter().chain(&cells.time_lags).copied(),
                &mut value,
            );
        }
        LagHistoryRecord {
            key: self
                .kind
                .record_key(self.sequence.rem_euclid(self.kind.retained_chunks()), group),
            value: Some(value),
        }
    }

    /// Decodes a record of the lag history topic into a group ID and a chunk. For a tombstone, the returned chunk is
    /// `None`. The whole result is `None` if the record is corrupt, has a different format version, or does not hold a
    /// chunk.
    #[must_use]
    pub fn decode_record<'k>(
        key: &'k [u8],
        value: Option<&[u8]>,
    ) -> Option<(&'k str, Option<LagHistoryChunk>)> {
        let mut parts = std::str::from_utf8(key).ok()?.splitn(3, '/');
        let name = parts.next()?;
        let kind = ChunkKind::ALL
            .into_iter()
            .find(|kind| kind.name() == name)?;
        let _slot: i64 = parts.next()?.parse().ok()?;
        let group = parts.next()?;
        let Some(value) = value else {
            return Some((group, None));
        };
        let (version, mut rest) = value.split_first()?;
        if *version != FORMAT_VERSION {
            return None;
        }
        let sequence = i64::try_from(level::read_varint(&mut rest)?).ok()?;
        let (mut topics, mut cells_left) = (BTreeMap::new(), MAX_SAMPLES_PER_CHUNK);
        while !rest.is_empty() {
            let length = usize::try_from(level::read_varint(&mut rest)?).ok()?;
            let (topic, after) = rest.split_at_checked(length)?;
            rest = after;
            let rows = usize::try_from(level::read_varint(&mut rest)?).ok()?;
            let cells = rows.checked_mul(kind.samples_per_row())?;
            cells_left = cells_left.checked_sub(cells)?;
            let mut levels = vec![0; 2 * cells];
            level::decode_levels(&mut rest, &mut levels)?;
            let time_lags = levels.split_off(cells);
            topics.insert(
                std::str::from_utf8(topic).ok()?.into(),
                TopicSamples {
                    records: levels,
                    time_lags,
                },
            );
        }
        // Reject a sequence number so large that multiplying it by the period length could overflow.
        (sequence < i64::from(u32::MAX)).then_some((
            group,
            Some(LagHistoryChunk {
                kind,
                sequence,
                topics,
            }),
        ))
    }
}

impl TopicSamples {
    fn lag_at(&self, at: usize) -> LagMeasurement {
        let waiting = self
            .time_lags
            .get(at)
            .and_then(|level| level::dequantize(*level));
        LagMeasurement {
            records: self
                .records
                .get(at)
                .and_then(|level| level::dequantize(*level)),
            time_lag_ms: waiting.map(|units| units.saturating_mul(TIME_LAG_UNIT_MS)),
        }
    }
}
