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
use crate::task::event_time_state::{BufferKey, HeldWatermark, TaskBuffer};
use std::ops::Bound;
use types::Timestamp;

/// The value of the clock [`EventTimeClocks::newest_buffered`] while the buffers are empty.
const NOTHING_BUFFERED: i64 = -1;

fn buffer_key(incoming: InputRecord<'_>) -> BufferKey {
    let mut key = BufferKey::default();
    let (order_time, offset) = key.split_at_mut(size_of::<i64>());
    order_time.copy_from_slice(&incoming.timestamp.0.to_be_bytes());
    offset.copy_from_slice(&incoming.offset.0.to_be_bytes());
    key
}

/// Converts a record to the format of a buffer's rows. That has no field for the record's key, so the key takes the
/// place of the old value.
fn to_buffered(incoming: InputRecord<'_>) -> BufferedChange {
    BufferedChange {
        timestamp: incoming.timestamp,
        topic: String::new(),
        offset: incoming.offset,
        headers: incoming.headers.clone(),
        last_emitted_value: None,
        old_value: incoming.key.map(<[u8]>::to_vec),
        new: incoming.value.map(<[u8]>::to_vec),
    }
}

/// Reverses [`to_buffered`].
fn from_buffered(buffered: &BufferedChange) -> InputRecord<'_> {
    InputRecord {
        offset: buffered.offset,
        timestamp: buffered.timestamp,
        key: buffered.old_value.as_deref(),
        value: buffered.new.as_deref(),
        headers: &buffered.headers,
    }
}

/// Returns a record as it was before the repartitioning replaced its timestamp and moved the original into its value.
fn original_record(repartitioned: InputRecord<'_>) -> Result<InputRecord<'_>, TaskError> {
    let timed_value = repartitioned.value.unwrap_or_default();
    let (timestamp, value) = split_timed_value(timed_value).map_err(decode_error)?;

    Ok(InputRecord {
        timestamp,
        value,
        ..repartitioned
    })
}

fn order_time(key: &[u8]) -> i64 {
    i64::from_be_bytes(
        *key.first_chunk::<8>()
            .expect("a buffered record's key starts with its order time"),
    )
}

/// Returns the index of the row with the lowest order time, unless that time is after `until`. The first row wins a
/// tie.
fn next_to_release(oldest_rows: &[Option<Row>], until: Timestamp) -> Option<usize> {
    let mut earliest: Option<(i64, usize)> = None;
    for (index, row) in oldest_rows.iter().enumerate() {
        let Some((key, _)) = row else { continue };

        let time = order_time(key);
        let is_earliest = earliest.is_none_or(|(earliest_time, _)| time < earliest_time);
        if time <= until.0 && is_earliest {
            earliest = Some((time, index));
        }
    }

    earliest.map(|(_, index)| index)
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

        let mut buffers = Vec::new();
        for buffer in &self.topology.reorder_buffers {
            if self.stores[buffer.store].is_some() {
                buffers.push(TaskBuffer {
                    spec: *buffer,
                    scan_start: BufferKey::default(),
                });
            }
        }
        buffers.sort_by_key(|buffer| buffer.spec.precedence);
        self.event_time.buffers = buffers;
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
        let Some(clocks) = self.operator_time.clocks() else {
            return Ok(0);
        };
        if self.newest_buffered().is_none() {
            return Ok(0);
        }

        let mut oldest_rows: Vec<Option<Row>> = (0..self.event_time.buffers.len())
            .map(|index| self.oldest_row(index))
            .collect();

        let mut released_count = 0;
        while released_count < limit {
            let Some(index) = next_to_release(&oldest_rows, until) else {
                break;
            };

            let row = oldest_rows[index]
                .take()
                .expect("the oldest head should exist");
            self.release_row(globals, index, row, now, on_skip)?;

            oldest_rows[index] = self.oldest_row(index);
            released_count += 1;
        }

        if oldest_rows.iter().all(Option::is_none) {
            self.operator_clocks[clocks.newest_buffered()] = NOTHING_BUFFERED;
        }
        Ok(released_count)
    }

    /// Removes the oldest row of a reorder buffer, and processes its record. Calls `on_skip` if an operator skips it.
    fn release_row(
        &mut self,
        globals: &GlobalStores,
        buffer_index: usize,
        (row_key, bytes): Row,
        now: Timestamp,
        on_skip: &mut dyn FnMut(usize, InputRecord<'_>, Skipped),
    ) -> Result<(), TaskError> {
        // The row is the oldest, so none is left below its key.
        let buffer = &mut self.event_time.buffers[buffer_index];
        buffer.scan_start.copy_from_slice(&row_key);
        let spec = buffer.spec;
        self.write_buffer(spec, &row_key, None);

        let buffered = BufferedChange::decode(&bytes).map_err(decode_error)?;
        let incoming = from_buffered(&buffered);
        self.run_operators(globals, spec.topic, incoming, now)?;

        if let Some(skipped) = self.output.take_skipped() {
            on_skip(spec.topic, original_record(incoming)?, skipped);
        }

        Ok(())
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
            self.punctuate_watermark(globals, Timestamp(watermark), now)?;
        }
        Ok(true)
    }

    /// Punctuates each node that follows the watermark.
    fn punctuate_watermark(
        &mut self,
        globals: &GlobalStores,
        watermark: Timestamp,
        now: Timestamp,
    ) -> Result<(), TaskError> {
        let topology = self.topology.clone();
        let punctuation = Punctuation {
            time_type: PunctuationType::StreamTime,
            time: watermark,
        };

        for node in topology.nodes_of(self.subtopology) {
            if topology.nodes[node].watermark_delay_ms.is_some() {
                self.processing_context(globals, RecordOrigin::NONE, now)
                    .punctuate(node, punctuation)?;
            }
        }
        Ok(())
    }

    /// Returns the newest watermark that no buffered record precedes, if there is one.
    ///
    /// While records are buffered, one watermark is held until all records that were buffered at its arrival have been
    /// released. It is then returned, and `watermark` is held in its place.
    fn hold_for_buffers(&mut self, watermark: i64) -> Option<i64> {
        let held = self.event_time.held_watermark.take();
        let Some(newest) = self.newest_buffered() else {
            return Some(watermark);
        };

        let incoming = HeldWatermark {
            watermark,
            buffered_until: newest.0,
        };
        let held = held.unwrap_or(incoming);

        if self.has_buffered_until(held.buffered_until) {
            self.event_time.held_watermark = Some(held);
            return None;
        }

        self.event_time.held_watermark = Some(incoming);
        Some(held.watermark)
    }

    /// Returns whether any buffered record has an order time of at most `until`.
    fn has_buffered_until(&self, until: i64) -> bool {
        (0..self.event_time.buffers.len())
            .filter_map(|index| self.oldest_row(index))
            .any(|(row, _)| order_time(&row) <= until)
    }

    /// Stores a record if its topic has a reorder buffer. Returns whether it did.
    pub(super) fn buffer_if_ordered(&mut self, topic: usize, incoming: InputRecord<'_>) -> bool {
        let Some(clocks) = self.operator_time.clocks() else {
            return false;
        };
        let mut buffers = self.event_time.buffers.iter_mut();
        let Some(buffer) = buffers.find(|buffer| buffer.spec.topic == topic) else {
            return false;
        };

        let row = buffer_key(incoming);
        buffer.scan_start = row.min(buffer.scan_start);
        let spec = buffer.spec;
        let bytes = to_buffered(incoming).encode(self.partition, incoming.timestamp);
        self.write_buffer(spec, &row, Some(&bytes));

        let newest = &mut self.operator_clocks[clocks.newest_buffered()];
        *newest = incoming.timestamp.0.max(*newest);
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

    fn oldest_row(&self, buffer_index: usize) -> Option<Row> {
        let buffer = &self.event_time.buffers[buffer_index];
        self.stores[buffer.spec.store]
            .as_ref()?
            .first_row_from(Bound::Included(&buffer.scan_start[..]))
    }

    /// Sets or deletes a row of a reorder buffer, and writes the change to its changelog.
    fn write_buffer(&mut self, buffer: ReorderBuffer, row: &[u8], value: Option<&[u8]>) {
        let topic = self.topology.stores[buffer.store].changelog;
        let envelope = RecordEnvelope {
            topic,
            partition: Some(self.partition),
            timestamp: Timestamp::NONE,
            headers: Headers::NONE,
        };
        let write_key = |bytes: &mut Vec<u8>| bytes.extend_from_slice(row);
        let write_value = value.map(|value| |bytes: &mut Vec<u8>| bytes.extend_from_slice(value));
        self.output.push(envelope, Some(write_key), write_value);

        let rows = self.stores[buffer.store]
            .as_mut()
            .expect("a task has the stores of its reorder buffers");
        match value {
            Some(value) => rows.put(row, Some(&[value])),
            None => rows.put(row, None),
        }
    }
}
