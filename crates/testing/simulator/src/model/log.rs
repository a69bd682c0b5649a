//! The expected contents of one partition's log, derived from what the simulated clients have sent and observed.

use super::history::{HistoryRecorder, RecordSource};
use history_checker::Tick;
use std::collections::{BTreeMap, BTreeSet};

/// A record that was sent.
#[derive(Clone, Debug)]
struct SentRecord {
    /// Identifies the record's producer (by client index and by its producer ID when it sent the record), and gives the
    /// record's position in that producer's send order.
    send_order: ((usize, i64), u64),
    /// Whether the producer was idempotent.
    idempotent: bool,
}

/// The high watermark and log start offset that were known when a request was sent. The response must not report lower
/// ones.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OffsetLowerBounds {
    high_watermark: i64,
    log_start: i64,
    sent_at: Tick,
}

impl OffsetLowerBounds {
    /// Returns these bounds without the one for the log start offset.
    pub(crate) fn with_any_log_start(self) -> Self {
        Self {
            log_start: 0,
            ..self
        }
    }
}

/// A partition's log as its clients know it.
#[derive(Debug, Default)]
pub(crate) struct LogModel {
    sent_records: BTreeMap<u64, SentRecord>,
    /// Records that were read or durably acknowledged, by offset. They must never change.
    stable_records: BTreeMap<i64, u64>,
    offsets: BTreeMap<u64, i64>,
    /// Records acknowledged with acks=all. They must not be lost.
    acks_all_records: BTreeMap<i64, u64>,
    /// Records acknowledged with acks=1 since the last power loss.
    acks_leader_records: BTreeMap<i64, u64>,
    /// Records that are known to have been written since the last power loss, but whose offsets no client has learned.
    /// The log must contain these records, unless records have been deleted from it.
    assumed_written_records: BTreeSet<u64>,
    high_watermark: i64,
    log_start: i64,
    /// The high watermark and log start offset last seen in the node's internal state.
    inner_high_watermark: i64,
    inner_log_start: i64,
    /// The highest offset requested by DeleteRecords.
    pub(crate) delete_records_offset: i64,
    /// The highest offset at which a replica has started a new log after discarding its entire old one. Such a replica
    /// has no batches and no producer state from below this offset.
    pub(crate) full_truncation_offset: i64,
    /// Whether a producer retried an already deleted record, and a replica that had discarded its entire log appended
    /// the retry as a new record.
    pub(crate) has_reappended_deleted_record: bool,
    /// Whether a retention config can delete segments.
    pub(crate) has_retention: bool,
    /// Whether the topic's deletion was requested.
    pub(crate) is_being_deleted: bool,
    /// Whether a bit has flipped anywhere on the disk.
    pub(crate) is_corrupt: bool,
    /// Whether the partition is replicated, so that its leader can change.
    is_replicated: bool,
    /// The history for the history checker. Only kept in a cluster, where all producers use acks=all.
    history: Option<HistoryRecorder>,
}

impl LogModel {
    pub(crate) fn new(is_corrupt: bool, is_replicated: bool) -> LogModel {
        LogModel {
            is_corrupt,
            is_replicated,
            history: is_replicated.then(HistoryRecorder::default),
            ..LogModel::default()
        }
    }

    /// Registers a record that is about to be sent.
    pub(crate) fn on_record_sent(
        &mut self,
        value: u64,
        producer: (usize, i64),
        order: u64,
        idempotent: bool,
    ) {
        self.sent_records.insert(
            value,
            SentRecord {
                send_order: (producer, order),
                idempotent,
            },
        );
        if let Some(transcript) = &mut self.history {
            let source = if idempotent {
                RecordSource::Producer(producer.0, producer.1)
            } else {
                RecordSource::Record(value)
            };
            transcript.on_record_sent(value, source);
        }
    }

    pub(crate) fn lower_bounds(&self) -> OffsetLowerBounds {
        let sent_at = self.history.as_ref().map_or(0, HistoryRecorder::now);
        OffsetLowerBounds {
            high_watermark: self.high_watermark,
            log_start: self.log_start,
            sent_at,
        }
    }

    /// Returns the highest high watermark that clients have observed.
    pub(crate) fn max_seen_high_watermark(&self) -> i64 {
        self.high_watermark
    }

    pub(crate) fn log_start(&self) -> i64 {
        self.log_start
    }

    /// Returns the end offset of the records acknowledged with acks=all.
    pub(crate) fn acked_end_offset(&self) -> i64 {
        self.acks_all_records
            .last_key_value()
            .map_or(0, |(offset, _)| offset + 1)
    }

    /// Records that `value` is permanently stored at `offset`. Fails if this contradicts earlier observations.
    fn record_offset(&mut self, offset: i64, value: u64) -> Result<(), String> {
        if !self.sent_records.contains_key(&value) {
            return Err(format!(
                "offset {offset} holds {value}, which was never produced to this partition"
            ));
        }
        if self.is_corrupt {
            return Ok(());
        }
        if let Some(known) = self
            .stable_records
            .insert(offset, value)
            .filter(|known| *known != value)
        {
            return Err(format!(
                "offset {offset} held {known} and holds {value} now"
            ));
        }
        match self
            .offsets
            .insert(value, offset)
            .filter(|known| *known != offset)
        {
            // A replica that discards its entire log also loses its producer state, as in Kafka, so it can append a
            // retried record again. The history checker would report that as an anomaly, so discard this partition's
            // history.
            Some(known) if known.min(offset) < self.full_truncation_offset => {
                (self.has_reappended_deleted_record, self.history) = (true, None);
                Ok(())
            }
            Some(known) => Err(format!("{value} is at offset {known} and at {offset}")),
            None => Ok(()),
        }
    }

    /// Records a batch acknowledged with acks=all, which is on disk.
    pub(crate) fn on_acked_all(&mut self, base_offset: i64, values: &[u64]) -> Result<(), String> {
        for (offset, value) in (base_offset..).zip(values) {
            self.record_offset(offset, *value)?;
            self.acks_all_records.insert(offset, *value);
            if let Some(transcript) = &mut self.history {
                transcript.record_ack(offset, *value);
            }
        }
        self.high_watermark = self.high_watermark.max(base_offset + values.len() as i64);
        Ok(())
    }

    /// Records a batch acknowledged with acks=1, which is in the page cache.
    pub(crate) fn on_acked_by_leader(
        &mut self,
        base_offset: i64,
        values: &[u64],
    ) -> Result<(), String> {
        if self.is_corrupt {
            return Ok(());
        }
        for (offset, value) in (base_offset..).zip(values) {
            if let Some(known) = self
                .stable_records
                .get(&offset)
                .filter(|known| *known != value)
            {
                return Err(format!(
                    "{value} was acknowledged at offset {offset}, which holds {known}"
                ));
            }
            self.acks_leader_records.insert(offset, *value);
        }
        Ok(())
    }

    /// Checks the `records` fetched at `position`. `bounds` is the response's high watermark and log start offset.
    pub(crate) fn check_fetched_records(
        &mut self,
        floor: OffsetLowerBounds,
        position: i64,
        bounds: (i64, i64),
        records: &[(i64, u64)],
    ) -> Result<(), String> {
        let (high_watermark, log_start) = bounds;
        if let Some(transcript) = &mut self.history {
            transcript.on_records_read(floor.sent_at, high_watermark, records);
        }
        // In a cluster, do not check the high watermark, because a new leader may report a lower one until it has
        // caught up.
        self.check_bounds(
            floor,
            (!self.is_replicated).then_some(high_watermark),
            Some(log_start),
        )?;
        for (expected, (offset, value)) in (position..).zip(records) {
            if *offset != expected && !self.is_corrupt {
                return Err(format!(
                    "a consumer at offset {expected} received offset {offset}"
                ));
            }
            if *offset >= high_watermark && !self.is_corrupt {
                return Err(format!(
                    "offset {offset} was returned above the high watermark {high_watermark}"
                ));
            }
            self.record_offset(*offset, *value)?;
        }
        Ok(())
    }

    /// Checks the offsets in a response against `floor`, the offsets known when the request was sent.
    pub(crate) fn check_bounds(
        &mut self,
        floor: OffsetLowerBounds,
        high_watermark: Option<i64>,
        log_start: Option<i64>,
    ) -> Result<(), String> {
        if self.is_corrupt {
            return Ok(());
        }
        if let Some(reported) = high_watermark {
            if reported < floor.high_watermark {
                return Err(format!(
                    "the high watermark went back from {} to {reported}",
                    floor.high_watermark
                ));
            }
            self.high_watermark = self.high_watermark.max(reported);
        }
        if let Some(reported) = log_start {
            // A crash may temporarily bring back segments that retention deleted.
            if reported < floor.log_start && !self.has_retention {
                return Err(format!(
                    "the log start offset went back from {} to {reported}",
                    floor.log_start
                ));
            }
            self.check_log_start(reported)?;
            // In a cluster, a reported log start offset is not final: a leader reports its own value before the whole
            // ISR has reached it. Only the DeleteRecords response waits for the whole ISR.
            if !self.is_replicated {
                self.log_start = self.log_start.max(reported);
            }
        }
        Ok(())
    }

    /// Records an acknowledged DeleteRecords.
    pub(crate) fn on_records_deleted(&mut self, low_watermark: i64) {
        self.log_start = self.log_start.max(low_watermark);
    }

    /// Checks that no records were deleted without DeleteRecords or retention.
    pub(crate) fn check_log_start(&self, start: i64) -> Result<(), String> {
        if start > self.delete_records_offset && !self.has_retention {
            return Err(format!(
                "the log starts at {start}, but only records before {} were to be deleted",
                self.delete_records_offset
            ));
        }
        Ok(())
    }

    /// Records that a batch is assumed to be in the log, because its retry was rejected as out of order after a broker
    /// restart. That rejection is only correct if the batch was already written.
    pub(crate) fn assume_written(&mut self, values: &[u64]) {
        self.assumed_written_records.extend(values);
    }

    /// Checks the log start offset and high watermark that the node holds internally against those observed earlier.
    pub(crate) fn check_node_offsets(
        &mut self,
        log_start: i64,
        high_watermark: i64,
    ) -> Result<(), String> {
        if high_watermark < self.inner_high_watermark {
            return Err(format!(
                "the node's high watermark went back from {} to {high_watermark}",
                self.inner_high_watermark
            ));
        }
        if log_start < self.log_start && !self.has_retention {
            return Err(format!(
                "clients have seen log start offset {}, but the node's is {log_start}",
                self.log_start
            ));
        }
        self.check_log_start(log_start)?;
        self.inner_high_watermark = high_watermark;
        self.inner_log_start = log_start;
        Ok(())
    }

    /// Records a power loss, in which `acks=1` records at or above the high watermark may be lost.
    pub(crate) fn on_power_loss(&mut self) {
        let committed = self.inner_high_watermark;
        self.acks_leader_records
            .retain(|offset, _| *offset < committed);
        self.assumed_written_records.clear();
    }

    /// Runs the history checker against a complete read of the log. Returns the number of acknowledged records in the
    /// history.
    pub(crate) fn check_history(
        &mut self,
        log_start: i64,
        records: &[(i64, u64)],
    ) -> Result<u64, String> {
        self.history.take().map_or(Ok(0), |transcript| {
            transcript.check_history(log_start, records)
        })
    }

    /// Checks that a complete read of the log contains every required record, once and in order.
    pub(crate) fn check_full_read(
        &mut self,
        log_start: i64,
        records: &[(i64, u64)],
    ) -> Result<(), String> {
        let found: BTreeMap<i64, u64> = records.iter().copied().collect();
        let must = self
            .acks_all_records
            .iter()
            .map(|entry| (entry, "all"))
            .chain(self.acks_leader_records.iter().map(|entry| (entry, "1")));
        for ((offset, value), acks) in must.filter(|((offset, _), _)| **offset >= log_start) {
            match found.get(offset) {
                Some(actual) if actual == value => {}
                Some(actual) => {
                    return Err(format!(
                        "{value} was acknowledged with acks={acks} at offset {offset}, which holds {actual}"
                    ));
                }
                None => {
                    return Err(format!(
                        "{value} was acknowledged with acks={acks} at offset {offset} and is lost"
                    ));
                }
            }
        }
        let actual: BTreeSet<u64> = found.values().copied().collect();
        if let Some(value) = self
            .assumed_written_records
            .difference(&actual)
            .next()
            .filter(|_| log_start == 0)
        {
            return Err(format!(
                "{value} was rejected as out of order, but is not in the log"
            ));
        }
        let mut last: BTreeMap<(usize, i64), u64> = BTreeMap::new();
        for (offset, value) in &found {
            let Some(written) = self.sent_records.get(value) else {
                return Err(format!(
                    "offset {offset} holds {value}, which was never produced to this partition"
                ));
            };
            let (producer, order) = written.send_order;
            let before = last.insert(producer, order);
            if written.idempotent && before.is_some_and(|before| before >= order) {
                return Err(format!(
                    "{value} at offset {offset} comes after a later record of its producer, or twice"
                ));
            }
        }
        Ok(())
    }
}
