//! A few minutes or hours of a group's lag, as one record.
//!
//! Key: `KIND/SLOT/GROUP`. Value: a version, the first minute or hour, and for each topic its name and the levels of
//! its rows, records first. Equal levels take next to nothing, as those of partitions that are read to their end.

use super::{MINUTE_MS, Record};
use crate::level;
use crate::trend::Measure;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::Timestamp;

/// The first byte of a value. A chunk of another version is passed over.
const VERSION: u8 = 0;
/// Samples that a chunk may claim to have: its bytes may be anybody's.
const CELLS_MAX: usize = 1 << 20;
/// The clock's unit, in ms: long enough for two bytes to be enough.
const WAITING_UNIT_MS: u64 = 100;

/// The samples that a chunk holds, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Ten minutes by partition.
    PartitionMinutes,
    /// An hour of minutes by topic.
    TopicMinutes,
    /// A day of hours by topic and by partition. An hour has its highest minute.
    Hours,
}

impl Kind {
    /// All kinds, the shortest first.
    pub const ALL: [Kind; 3] = [Kind::PartitionMinutes, Kind::TopicMinutes, Kind::Hours];

    fn name(self) -> &'static str {
        match self {
            Kind::PartitionMinutes => "partition-minutes",
            Kind::TopicMinutes => "topic-minutes",
            Kind::Hours => "hours",
        }
    }

    /// Minutes of one sample.
    fn step(self) -> i64 {
        if self == Kind::Hours { 60 } else { 1 }
    }

    /// Milliseconds of one sample.
    #[must_use]
    pub fn step_ms(self) -> i64 {
        self.step() * MINUTE_MS
    }

    /// Samples of a chunk.
    fn length(self) -> usize {
        match self {
            Kind::PartitionMinutes => 10,
            Kind::TopicMinutes => 60,
            Kind::Hours => 24,
        }
    }

    /// How many chunks the log keeps: an hour, a day, and 31 days, each beside the one that is being filled.
    pub(super) fn slots(self) -> i64 {
        match self {
            Kind::PartitionMinutes => 7,
            Kind::TopicMinutes => 25,
            Kind::Hours => 32,
        }
    }

    pub(super) fn key(self, slot: i64, group: &str) -> Vec<u8> {
        format!("{}/{slot}/{group}", self.name()).into_bytes()
    }
}

/// Levels of the rows of a topic, each row as long as its chunk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Cells {
    records: Vec<u16>,
    waiting: Vec<u16>,
}

/// A few minutes or hours of a group's lag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    kind: Kind,
    /// In chunks of this kind since 1970.
    number: i64,
    topics: BTreeMap<Arc<str>, Cells>,
}

impl Chunk {
    /// The chunk that a minute is in, without samples.
    pub(super) fn begin(kind: Kind, minute: i64) -> Chunk {
        let number = minute.div_euclid(kind.step() * kind.length() as i64);
        Chunk { kind, number, topics: BTreeMap::new() }
    }

    /// Its kind.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Its first sample, in steps since 1970.
    pub(super) fn first(&self) -> i64 {
        self.number * self.kind.length() as i64
    }

    pub(super) fn holds(&self, minute: i64) -> bool {
        Chunk::begin(self.kind, minute).number == self.number
    }

    /// Whether its time is not over, or was in the last hours: what a coordinator goes on with.
    #[must_use]
    pub fn is_recent(&self, now: Timestamp) -> bool {
        self.number >= Chunk::begin(self.kind, now.0.div_euclid(MINUTE_MS)).number - 1
    }

    pub(super) fn is_of_time_of(&self, other: &Chunk) -> bool {
        (self.kind, self.number) == (other.kind, other.number)
    }

    /// The row of a topic as a whole.
    fn topic_row(&self) -> Option<usize> {
        (self.kind != Kind::PartitionMinutes).then_some(0)
    }

    fn partition_row(&self, partition: usize) -> Option<usize> {
        match self.kind {
            Kind::PartitionMinutes => Some(partition),
            Kind::TopicMinutes => None,
            Kind::Hours => Some(partition + 1),
        }
    }

    pub(super) fn put_topic(&mut self, minute: i64, topic: &Arc<str>, measure: Measure) {
        self.put(minute, topic, self.topic_row(), measure);
    }

    pub(super) fn put_partition(&mut self, minute: i64, topic: &Arc<str>, partition: usize, measure: Measure) {
        self.put(minute, topic, self.partition_row(partition), measure);
    }

    /// Of several measures of one step the highest numbers stay.
    fn put(&mut self, minute: i64, topic: &Arc<str>, row: Option<usize>, measure: Measure) {
        let Some(row) = row else { return };
        let length = self.kind.length();
        let Some(step) =
            usize::try_from(minute.div_euclid(self.kind.step()) - self.first()).ok().filter(|at| *at < length)
        else {
            return;
        };
        if !self.topics.contains_key(topic) {
            self.topics.insert(Arc::clone(topic), Cells::default());
        }
        let cells = self.topics.get_mut(topic).expect("it was just made");
        let waiting = measure.waiting_ms.map(|ms| ms / WAITING_UNIT_MS);
        for (levels, number) in [(&mut cells.records, measure.records), (&mut cells.waiting, waiting)] {
            if levels.len() < (row + 1) * length {
                levels.resize((row + 1) * length, 0);
            }
            let cell = &mut levels[row * length + step];
            *cell = level::of(number).max(*cell);
        }
    }

    /// Takes the samples of another chunk of the same time in.
    pub(super) fn merge(&mut self, other: &Chunk) {
        for (topic, from) in &other.topics {
            let to = self.topics.entry(Arc::clone(topic)).or_default();
            for (to, from) in [(&mut to.records, &from.records), (&mut to.waiting, &from.waiting)] {
                to.resize(to.len().max(from.len()), 0);
                to.iter_mut().zip(from).for_each(|(to, from)| *to = *from.max(to));
            }
        }
    }

    /// Each topic's samples as a whole: minute and measure.
    pub(super) fn topic_minutes(&self) -> impl Iterator<Item = (i64, Measure)> {
        let (first, length) = (self.first(), self.kind.length());
        self.topics.values().flat_map(move |cells| {
            (0..length)
                .zip(first..)
                .map(|(at, minute)| (minute, cells.measure(at)))
                .filter(|(_, measure)| *measure != Measure::default())
        })
    }

    /// Each row: its topic, its partition or `None` for the topic as a whole, and its measures with their places.
    pub(super) fn rows(
        &self,
    ) -> impl Iterator<Item = (&Arc<str>, Option<usize>, impl Iterator<Item = (i64, Measure)>)> {
        let (first, length) = (self.first(), self.kind.length());
        let before = self.partition_row(0);
        self.topics.iter().flat_map(move |(topic, cells)| {
            (0..cells.records.len() / length).map(move |row| {
                let partition = before.and_then(|before| row.checked_sub(before));
                let measures = (0..length).zip(first..).map(move |(at, step)| (step, cells.measure(row * length + at)));
                (topic, partition, measures)
            })
        })
    }

    /// The record that keeps it.
    #[must_use]
    pub fn record(&self, group: &str) -> Record {
        let mut value = vec![VERSION];
        level::write_number(u64::try_from(self.number).unwrap_or(0), &mut value);
        for (topic, cells) in &self.topics {
            level::write_number(topic.len() as u64, &mut value);
            value.extend(topic.as_bytes());
            level::write_number((cells.records.len() / self.kind.length()) as u64, &mut value);
            level::write(cells.records.iter().chain(&cells.waiting).copied(), &mut value);
        }
        Record { key: self.kind.key(self.number.rem_euclid(self.kind.slots()), group), value: Some(value) }
    }

    /// The group and the chunk of a record. `None` for one that is of another version, damaged, or not a chunk's; a
    /// chunk is `None` when the group is forgotten.
    #[must_use]
    pub fn read<'k>(key: &'k [u8], value: Option<&[u8]>) -> Option<(&'k str, Option<Chunk>)> {
        let mut parts = std::str::from_utf8(key).ok()?.splitn(3, '/');
        let name = parts.next()?;
        let kind = Kind::ALL.into_iter().find(|kind| kind.name() == name)?;
        let _slot: i64 = parts.next()?.parse().ok()?;
        let group = parts.next()?;
        let Some(value) = value else { return Some((group, None)) };
        let (version, mut rest) = value.split_first()?;
        if *version != VERSION {
            return None;
        }
        let number = i64::try_from(level::read_number(&mut rest)?).ok()?;
        let (mut topics, mut cells_left) = (BTreeMap::new(), CELLS_MAX);
        while !rest.is_empty() {
            let length = usize::try_from(level::read_number(&mut rest)?).ok()?;
            let (topic, after) = rest.split_at_checked(length)?;
            rest = after;
            let rows = usize::try_from(level::read_number(&mut rest)?).ok()?;
            let cells = rows.checked_mul(kind.length())?;
            cells_left = cells_left.checked_sub(cells)?;
            let mut levels = vec![0; 2 * cells];
            level::read(&mut rest, &mut levels)?;
            let waiting = levels.split_off(cells);
            topics.insert(std::str::from_utf8(topic).ok()?.into(), Cells { records: levels, waiting });
        }
        // A step times its length must stay a number.
        (number < i64::from(u32::MAX)).then_some((group, Some(Chunk { kind, number, topics })))
    }
}

impl Cells {
    fn measure(&self, at: usize) -> Measure {
        let waiting = self.waiting.get(at).and_then(|level| level::number(*level));
        Measure {
            records: self.records.get(at).and_then(|level| level::number(*level)),
            waiting_ms: waiting.map(|units| units.saturating_mul(WAITING_UNIT_MS)),
        }
    }
}
