//! A chunk of a group's lag history: the samples for one time period, stored as one record.
//!
//! The record key is `KIND/SLOT/GROUP`. The value holds a format version and the chunk's start time (as a minute or
//! hour), followed by each topic's name and quantized samples. A topic's samples are arranged in rows, and each row is
//! the time series of either the topic total or one partition. Record lag is stored before time lag. Consecutive equal
//! samples, such as those of fully consumed partitions, take almost no space.

use crate::level;
use crate::total::LagMeasurement;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::Timestamp;

/// Milliseconds per minute.
pub const MINUTE_MS: i64 = 60_000;
/// Format version, the first byte of a value. Chunks with another version are skipped.
const FORMAT_VERSION: u8 = 0;
/// Maximum number of samples that an encoded chunk may declare. The limit exists because chunks read from the log are
/// untrusted input.
const MAX_SAMPLES_PER_CHUNK: usize = 1 << 20;
/// The unit in which time lag is stored, in milliseconds. It is coarse enough that a sample fits in two bytes.
const TIME_LAG_UNIT_MS: u64 = 100;

/// A record of the lag history topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LagHistoryRecord {
    /// The record key, which identifies the group and the slot (the chunk's position in the group's circular history).
    pub key: Vec<u8>,
    /// The encoded chunk, or `None` (a tombstone) if the group was deleted.
    pub value: Option<Vec<u8>>,
}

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

    /// Stores a lag sample in `row` of the topic. If several samples fall into the same sampling interval (a minute or
    /// an hour), the maximum is kept. Does nothing if there is no such row, or `minute` is outside the chunk's period.
    fn put_sample(
        &mut self,
        minute: i64,
        topic: &Arc<str>,
        row: Option<usize>,
        measure: LagMeasurement,
    ) {
        let Some(row) = row else { return };
        let Some(column) = self.column_of(minute) else {
            return;
        };

        if !self.topics.contains_key(topic) {
            self.topics
                .insert(Arc::clone(topic), TopicSamples::default());
        }
        let samples = self
            .topics
            .get_mut(topic)
            .expect("the topic was just inserted");

        // The rows are stored one after another.
        let row_length = self.kind.samples_per_row();
        let row_start = row * row_length;
        samples.grow_to(row_start + row_length);
        samples.keep_maximum(row_start + column, measure);
    }

    /// Returns the position of `minute`'s sample within a row, or `None` if it is outside the chunk's period.
    fn column_of(&self, minute: i64) -> Option<usize> {
        let interval = minute.div_euclid(self.kind.step_minutes());
        let column = usize::try_from(interval - self.first_sample_interval()).ok()?;

        (column < self.kind.samples_per_row()).then_some(column)
    }

    /// Merges the samples of another chunk for the same period.
    pub(super) fn merge(&mut self, other: &LagHistoryChunk) {
        for (topic, other_samples) in &other.topics {
            let samples = self.topics.entry(Arc::clone(topic)).or_default();
            merge_levels(&mut samples.records, &other_samples.records);
            merge_levels(&mut samples.time_lags, &other_samples.time_lags);
        }
    }

    /// Returns the samples of each topic's total as (minute, lag) pairs.
    pub(super) fn topic_samples(&self) -> impl Iterator<Item = (i64, LagMeasurement)> {
        self.topics
            .values()
            .flat_map(|samples| self.row_samples(samples, 0))
            .filter(|(_, measure)| *measure != LagMeasurement::default())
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
        self.topics.iter().flat_map(move |(topic, samples)| {
            let row_count = samples.records.len() / self.kind.samples_per_row();
            (0..row_count).map(move |row| {
                (
                    topic,
                    self.partition_of_row(row),
                    self.row_samples(samples, row),
                )
            })
        })
    }

    /// Returns the partition whose samples are in `row`, or `None` if the row holds the topic's total.
    fn partition_of_row(&self, row: usize) -> Option<usize> {
        row.checked_sub(self.partition_row(0)?)
    }

    /// Returns the samples of one row, each with its minute or hour since the Unix epoch.
    fn row_samples(
        &self,
        samples: &TopicSamples,
        row: usize,
    ) -> impl Iterator<Item = (i64, LagMeasurement)> {
        let row_length = self.kind.samples_per_row();
        let intervals = self.first_sample_interval()..;

        (0..row_length)
            .zip(intervals)
            .map(move |(column, interval)| (interval, samples.lag_at(row * row_length + column)))
    }

    /// Encodes the chunk as a record.
    #[must_use]
    pub fn to_record(&self, group: &str) -> LagHistoryRecord {
        let mut value = vec![FORMAT_VERSION];
        level::write_varint(u64::try_from(self.sequence).unwrap_or(0), &mut value);

        for (topic, samples) in &self.topics {
            level::write_varint(topic.len() as u64, &mut value);
            value.extend(topic.as_bytes());

            let row_count = samples.records.len() / self.kind.samples_per_row();
            level::write_varint(row_count as u64, &mut value);

            let levels = samples.records.iter().chain(&samples.time_lags);
            level::encode_levels(levels.copied(), &mut value);
        }

        let slot = self.sequence.rem_euclid(self.kind.retained_chunks());
        LagHistoryRecord {
            key: self.kind.record_key(slot, group),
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
        let chunk = Self::decode_value(kind, value)?;
        Some((group, Some(chunk)))
    }

    /// Decodes a record value. Returns `None` if it is corrupt or has a different format version.
    fn decode_value(kind: ChunkKind, value: &[u8]) -> Option<LagHistoryChunk> {
        let (version, mut rest) = value.split_first()?;
        if *version != FORMAT_VERSION {
            return None;
        }

        let sequence = i64::try_from(level::read_varint(&mut rest)?).ok()?;
        // Reject a sequence number so large that multiplying it by the period length could overflow.
        if sequence >= i64::from(u32::MAX) {
            return None;
        }

        let mut topics = BTreeMap::new();
        let mut sample_budget = MAX_SAMPLES_PER_CHUNK;
        while !rest.is_empty() {
            let name_length = usize::try_from(level::read_varint(&mut rest)?).ok()?;
            let name = rest.split_off(..name_length)?;
            let topic = std::str::from_utf8(name).ok()?;

            let row_count = usize::try_from(level::read_varint(&mut rest)?).ok()?;
            let sample_count = row_count.checked_mul(kind.samples_per_row())?;
            // The row count is untrusted, and decoding allocates for it. Bound the total first.
            sample_budget = sample_budget.checked_sub(sample_count)?;

            topics.insert(topic.into(), TopicSamples::decode(&mut rest, sample_count)?);
        }

        Some(LagHistoryChunk {
            kind,
            sequence,
            topics,
        })
    }
}

/// Raises each of `levels` to the corresponding level of `other`, growing `levels` if it is shorter.
fn merge_levels(levels: &mut Vec<u16>, other: &[u16]) {
    levels.resize(levels.len().max(other.len()), 0);
    for (level, other_level) in levels.iter_mut().zip(other) {
        *level = (*level).max(*other_level);
    }
}

impl TopicSamples {
    /// Appends empty samples until there are at least `sample_count`.
    fn grow_to(&mut self, sample_count: usize) {
        for levels in [&mut self.records, &mut self.time_lags] {
            if levels.len() < sample_count {
                levels.resize(sample_count, 0);
            }
        }
    }

    /// Raises the record lag and the time lag of the sample at `index` to those of `measure`.
    fn keep_maximum(&mut self, index: usize, measure: LagMeasurement) {
        let time_lag = measure.time_lag_ms.map(|ms| ms / TIME_LAG_UNIT_MS);

        self.records[index] = self.records[index].max(level::quantize(measure.records));
        self.time_lags[index] = self.time_lags[index].max(level::quantize(time_lag));
    }

    /// Decodes `sample_count` record lags, followed by as many time lags.
    fn decode(bytes: &mut &[u8], sample_count: usize) -> Option<TopicSamples> {
        let mut records = vec![0; 2 * sample_count];
        level::decode_levels(bytes, &mut records)?;
        let time_lags = records.split_off(sample_count);
        Some(TopicSamples { records, time_lags })
    }

    fn lag_at(&self, index: usize) -> LagMeasurement {
        let records = self.records.get(index).copied();
        let time_lag = self.time_lags.get(index).copied();

        let time_lag_units = time_lag.and_then(level::dequantize);
        LagMeasurement {
            records: records.and_then(level::dequantize),
            time_lag_ms: time_lag_units.map(|units| units.saturating_mul(TIME_LAG_UNIT_MS)),
        }
    }
}
