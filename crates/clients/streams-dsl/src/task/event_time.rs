//! Event time in a task: the time of its source partitions, its watermark and its reorder buffers.

use super::{GlobalStores, Task};
use crate::buffered_change::BufferedChange;
use crate::error::TaskError;
use crate::output::RecordEnvelope;
use crate::record::Headers;
use crate::runtime::context::{Punctuation, PunctuationType, RecordOrigin};
use crate::runtime::event_time::{
    EventTimeClocks, OperatorTime, ReorderBuffer, is_future, split_timed_value,
};
use crate::runtime::source::InputRecord;
use crate::runtime::state::decode_error;
use crate::skipped::Skipped;
use crate::store::Row;
use std::ops::Bound;
use types::{Offset, Timestamp};

/// The key of a buffered record: its order time and its offset, both big-endian.
type BufferKey = [u8; 16];

/// The event-time state of a task that is not committed, because it can be derived again.
#[derive(Default)]
pub(super) struct EventTimeState {
    /// The task's reorder buffers in order of precedence. No buffer has a key below the one that it is paired with, so
    /// that scans need not step over the rows that were deleted earlier.
    buffers: Vec<(ReorderBuffer, BufferKey)>,
    /// A watermark, and the order time up to which the buffers must be emptied before it applies.
    held_watermark: Option<(i64, i64)>,
    last_event_time: Option<Timestamp>,
}

impl EventTimeState {
    pub(super) fn abort(&mut self) {
        self.buffers
            .iter_mut()
            .for_each(|(_, lowest)| *lowest = BufferKey::default());
        self.held_watermark = None;
    }
}

fn order_time(key: &[u8]) -> i64 {
    i64::from_be_bytes(
        *key.first_chunk::<8>()
            .expect("a buffered record's key starts with its order time"),
    )
}

impl Task {
    /// Starts tracking event time, if the topology [enables it](crate::StreamsBuilder::track_event_time). The caller
    /// must then drive the task with [`Task::release_buffered`] and [`Task::advance_watermark`].
    ///
    /// If `is_single_partition` is set, all of the task's events come from one source partition. Windows then close as
    /// in Kafka Streams, without waiting for a watermark, except that future timestamps are ignored.
    pub fn track_event_time(&mut self, is_single_partition: bool) {
        let Some(clocks) = self.topology.event_time_clocks else {
            return;
        };
        self.operator_time = if is_single_partition {
            OperatorTime::SinglePartition(clocks)
        } else {
            OperatorTime::Watermark(clocks)
        };
        let own = self
            .topology
            .reorder_buffers
            .iter()
            .filter(|buffer| self.stores[buffer.store].is_some());
        self.event_time.buffers = own.map(|buffer| (*buffer, BufferKey::default())).collect();
        self.event_time
            .buffers
            .sort_by_key(|(buffer, _)| buffer.precedence);
    }

    /// Returns and clears the event time of the last source record that advances time. Records that were skipped or
    /// have a future timestamp do not.
    pub fn take_event_time(&mut self) -> Option<Timestamp> {
        self.event_time.last_event_time.take()
    }

    /// Returns the highest order time of the records that wait in the reorder buffers, or `None` if there are none.
    #[must_use]
    pub fn newest_buffered(&self) -> Option<Timestamp> {
        let newest = self.operator_clocks[self.operator_time.clocks()?.newest_buffered()];
        (newest >= 0).then_some(Timestamp(newest))
    }

    /// Processes the buffered records with order times up to and including `until`, but at most `limit` of them.
    /// Returns the number of records processed.
    ///
    /// `on_skip` is called for each record that an operator skips. It receives the index of the repartition topic, the
    /// record with its original timestamp and value, and the reasons.
    ///
    /// # Errors
    ///
    /// Fails like [`Task::process`]. The caller must abort the task after any error.
    pub fn release_buffered(
        &mut self,
        globals: &GlobalStores,
        until: Timestamp,
        limit: usize,
        now: Timestamp,
        on_skip: &mut dyn FnMut(usize, InputRecord<'_>, Skipped),
    ) -> Result<usize, TaskError> {
        let (Some(clocks), Some(_)) = (self.operator_time.clocks(), self.newest_buffered()) else {
            return Ok(0);
        };
        let mut heads: Vec<Option<Row>> = (0..self.event_time.buffers.len())
            .map(|at| self.oldest_row(at))
            .collect();
        let mut count = 0;
        while count < limit {
            let times = heads
                .iter()
                .enumerate()
                .filter_map(|(at, head)| Some((order_time(&head.as_ref()?.0), at)));
            let Some((_, at)) = times.min().filter(|(time, _)| *time <= until.0) else {
                break;
            };
            let (row, bytes) = heads[at].take().expect("the oldest head should exist");
            let (buffer, lowest) = &mut self.event_time.buffers[at];
            lowest.copy_from_slice(&row);
            let buffer = *buffer;
            self.write_buffer(buffer, &row, None);
            let BufferedChange {
                timestamp,
                offset,
                headers,
                old_value: key,
                new: value,
                ..
            } = BufferedChange::decode(&bytes).map_err(decode_error)?;
            let (key, value) = (key.as_deref(), value.as_deref());
            let incoming = InputRecord {
                offset,
                timestamp,
                key,
                value,
                headers: &headers,
            };
            self.run_operators(globals, buffer.topic, incoming, now)?;
            if let Some(skipped) = self.output.take_skipped() {
                let (timestamp, value) =
                    split_timed_value(value.unwrap_or_default()).map_err(decode_error)?;
                on_skip(
                    buffer.topic,
                    InputRecord {
                        timestamp,
                        value,
                        ..incoming
                    },
                    skipped,
                );
            }
            heads[at] = self.oldest_row(at);
            count += 1;
        }
        if heads.iter().all(Option::is_none) {
            self.operator_clocks[clocks.newest_buffered()] = -1;
        }
        Ok(count)
    }

    /// Advances the watermark, which closes windows and expires state. Returns whether it advanced.
    ///
    /// Call this only after the task has received every record that its upstream partitions wrote before they reached
    /// `watermark`. If some of those records are still buffered, a later call applies the watermark.
    ///
    /// # Errors
    ///
    /// Fails if a stored row cannot be decoded or a result cannot be written.
    pub fn advance_watermark(
        &mut self,
        globals: &GlobalStores,
        watermark: Timestamp,
        now: Timestamp,
    ) -> Result<bool, TaskError> {
        let Some(clocks) = self.operator_time.clocks() else {
            return Ok(false);
        };
        let Some(watermark) = self.hold_for_buffers(watermark.0) else {
            return Ok(false);
        };
        if watermark <= self.operator_clocks[clocks.watermark()] {
            return Ok(false);
        }
        self.operator_clocks[clocks.watermark()] = watermark;
        if self.operator_time == OperatorTime::Watermark(clocks) {
            let topology = self.topology.clone();
            let origin = RecordOrigin {
                topic: None,
                offset: Offset::NONE,
            };
            let punctuation = Punctuation {
                time_type: PunctuationType::StreamTime,
                time: Timestamp(watermark),
            };
            for node in topology.nodes_of(self.subtopology) {
                if topology.nodes[node].watermark_delay_ms.is_some() {
                    self.processing_context(globals, origin, now)
                        .punctuate(node, punctuation)?;
                }
            }
        }
        Ok(true)
    }

    /// Returns the newest watermark that no buffered record precedes.
    fn hold_for_buffers(&mut self, watermark: i64) -> Option<i64> {
        let held = self.event_time.held_watermark.take();
        let Some(newest) = self.newest_buffered() else {
            return Some(watermark);
        };
        let (held, until) = held.unwrap_or((watermark, newest.0));
        let mut oldest = (0..self.event_time.buffers.len()).filter_map(|at| self.oldest_row(at));
        let is_released = oldest.all(|(row, _)| order_time(&row) > until);
        self.event_time.held_watermark = Some(if is_released {
            (watermark, newest.0)
        } else {
            (held, until)
        });
        is_released.then_some(held)
    }

    /// Stores a record if its topic has a reorder buffer. Returns whether it did.
    pub(super) fn buffer_if_ordered(&mut self, topic: usize, incoming: InputRecord<'_>) -> bool {
        let found = self
            .event_time
            .buffers
            .iter_mut()
            .find(|(buffer, _)| buffer.topic == topic);
        let (Some((buffer, lowest)), Some(clocks)) = (found, self.operator_time.clocks()) else {
            return false;
        };
        let InputRecord {
            offset,
            timestamp,
            key,
            value,
            headers,
        } = incoming;
        let mut row = BufferKey::default();
        row[..8].copy_from_slice(&timestamp.0.to_be_bytes());
        row[8..].copy_from_slice(&offset.0.to_be_bytes());
        *lowest = row.min(*lowest);
        let buffer = *buffer;
        // The format has no field for the record's key, so the key takes the place of the old value.
        let buffered = BufferedChange {
            timestamp,
            topic: String::new(),
            offset,
            headers: headers.clone(),
            last_emitted_value: None,
            old_value: key.map(<[u8]>::to_vec),
            new: value.map(<[u8]>::to_vec),
        };
        let bytes = buffered.encode(self.partition, timestamp);
        self.write_buffer(buffer, &row, Some(&bytes));
        let newest = &mut self.operator_clocks[clocks.newest_buffered()];
        *newest = timestamp.0.max(*newest);
        true
    }

    /// Advances the event time of the task's partition of a source topic.
    pub(super) fn observe_event_time(
        &mut self,
        clocks: EventTimeClocks,
        topic: usize,
        time: Timestamp,
        now: Timestamp,
    ) {
        if time.0 < 0 || is_future(time, now) || self.topology.is_internal(topic) {
            return;
        }
        let highest = &mut self.operator_clocks[clocks.source(topic)];
        *highest = time.0.max(*highest);
        self.event_time.last_event_time = Some(time);
    }

    fn oldest_row(&self, at: usize) -> Option<Row> {
        let (buffer, lowest) = &self.event_time.buffers[at];
        self.stores[buffer.store]
            .as_ref()?
            .first_row_from(Bound::Included(&lowest[..]))
    }

    fn write_buffer(&mut self, buffer: ReorderBuffer, row: &[u8], value: Option<&[u8]>) {
        let topic = self.topology.stores[buffer.store].changelog;
        let envelope = RecordEnvelope {
            topic,
            partition: Some(self.partition),
            timestamp: Timestamp::NONE,
            headers: Headers::NONE,
        };
        let key = |bytes: &mut Vec<u8>| bytes.extend_from_slice(row);
        self.output.push(
            envelope,
            Some(key),
            value.map(|value| |bytes: &mut Vec<u8>| bytes.extend_from_slice(value)),
        );
        let rows = self.stores[buffer.store]
            .as_mut()
            .expect("a task has the stores of its reorder buffers");
        match value {
            Some(value) => rows.put(row, Some(&[value])),
            None => rows.put(row, None),
        }
    }
}
