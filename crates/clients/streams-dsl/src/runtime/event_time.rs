//! The time that closes windows, and the task state that is needed to track it for each input partition.
//!
//! See [`StreamsBuilder::track_event_time`](crate::StreamsBuilder::track_event_time).

use crate::datum::DeserializationError;
use types::Timestamp;

/// A timestamp that is further ahead of the wall clock than this does not advance time. Allows for clock skew between a
/// producer and the application.
const MAX_CLOCK_SKEW_MS: i64 = 60_000;

/// Returns whether a record's timestamp is too far ahead of the wall clock `now` to advance time.
pub(crate) fn is_future(timestamp: Timestamp, now: Timestamp) -> bool {
    timestamp.0 > now.0.saturating_add(MAX_CLOCK_SKEW_MS)
}

/// The source of the time by which a task's operators close windows and expire state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OperatorTime {
    /// The highest timestamp that the operator has seen, as in Kafka Streams.
    Highest,
    /// The highest timestamp that the operator has seen, except for timestamps in the future. Used if all events come
    /// from one partition, so that no partition can overtake another.
    SinglePartition(EventTimeClocks),
    /// The task's watermark.
    Watermark(EventTimeClocks),
}

impl OperatorTime {
    /// Returns the clocks, or `None` if the task does not track event time.
    pub(crate) fn clocks(self) -> Option<EventTimeClocks> {
        match self {
            OperatorTime::Highest => None,
            OperatorTime::SinglePartition(clocks) | OperatorTime::Watermark(clocks) => Some(clocks),
        }
    }
}

/// Indexes of the entries in `TaskContext::operator_clocks` that track event time. They follow the operators' entries,
/// and are committed with the task's offsets, where other tasks read them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EventTimeClocks {
    pub(crate) first: usize,
}

impl EventTimeClocks {
    /// Returns the index of the watermark: the event time that all of the task's upstream partitions have reached.
    pub(crate) fn watermark(self) -> usize {
        self.first
    }

    /// Returns the index of the highest order time in the task's reorder buffers. The entry is -1 while they are empty.
    pub(crate) fn newest_buffered(self) -> usize {
        self.first + 1
    }

    /// Returns the index of the highest event time that the task has read from a source topic.
    pub(crate) fn source(self, topic: usize) -> usize {
        self.first + 2 + topic
    }
}

/// The store in which the records of an ordered repartition topic wait for the other upstream partitions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReorderBuffer {
    pub(crate) topic: usize,
    pub(crate) store: usize,
    pub(crate) precedence: Precedence,
}

/// Splits the value of a record in an ordered repartition topic into the event's time and its serialized value.
pub(crate) fn split_timed_value(
    bytes: &[u8],
) -> Result<(Timestamp, Option<&[u8]>), DeserializationError> {
    let truncated =
        || DeserializationError("a record of an ordered repartition topic is truncated".to_owned());
    let (time, rest) = bytes.split_first_chunk::<8>().ok_or_else(truncated)?;
    let (has_value, rest) = rest.split_first().ok_or_else(truncated)?;

    let event_time = Timestamp(i64::from_be_bytes(*time));
    let value = if *has_value == 0 { None } else { Some(rest) };
    Ok((event_time, value))
}

/// Decides between records with equal times in the inputs of a join. See
/// [`KStream::repartition_in_order`](crate::KStream::repartition_in_order).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Precedence {
    /// Table updates are processed first, so that an event sees the updates that have its own timestamp.
    Table,
    /// Events are processed last.
    Stream,
}
