//! Tumbling and hopping windows, which start at fixed times.

use crate::datum::{Datum, Key, Value};
use crate::operators::windowed::aggregate::{
    WindowAggregateCommon, WindowUpdate, ZERO_SEQUENCE_SUFFIX,
};
use crate::record::Record;
use crate::runtime::context::{
    ChangeForwarder, ProcessResult, Punctuation, RecordOperator, TaskContext,
};
use crate::runtime::state::decode_timestamped;
use crate::window::{EmitStrategy, TimeWindows, Windowed};
use std::sync::Arc;
use types::Timestamp;

pub(crate) struct TimeWindowAggregate<K, V, A> {
    pub(crate) windows: TimeWindows,
    pub(crate) parts: WindowAggregateCommon<K, V, A>,
    pub(crate) next: Arc<ChangeForwarder<Windowed<K>, A>>,
}

impl<K: Key, V: Value, A: Datum> RecordOperator<K, V> for TimeWindowAggregate<K, V, A> {
    /// Adds an event to each of its windows that is still open, and reports it as late for the others.
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, V>,
    ) -> ProcessResult {
        let Some(key) = record.key else {
            context.drop_record();
            context.report_null_key(record);
            return Ok(());
        };

        let parts = &self.parts;
        let now = context.advance_window_time(parts.stream_time_clock, record.timestamp);
        let close_time = now - self.windows.grace_ms;
        let encoded_key = parts.encode_key(key);

        for start in self.windows.window_starts(record.timestamp.0) {
            let end = start + self.windows.size_ms;
            // The end is exclusive, so a window is closed as soon as `close_time` reaches it.
            if end <= close_time {
                context.drop_record();
                context.report_skip(crate::SkipReason::Late);
                continue;
            }

            let row = parts
                .rows
                .get(context, &encoded_key, start, ZERO_SEQUENCE_SUFFIX);
            let previous = row.map(|row| decode_timestamped(&row)).transpose()?;
            let update = WindowUpdate {
                start,
                end,
                previous,
            };
            parts.update_window(context, record, key, &encoded_key, &self.next, update)?;
        }

        self.close_windows(context, close_time)
    }

    fn punctuate(
        &mut self,
        context: &mut TaskContext<'_>,
        watermark: Punctuation,
    ) -> ProcessResult {
        let now = context.advance_window_time(self.parts.stream_time_clock, watermark.time);
        self.close_windows(context, now - self.windows.grace_ms)
    }
}

impl<K: Key, V: Value, A: Datum> TimeWindowAggregate<K, V, A> {
    /// Removes expired rows. If the emit strategy is `OnWindowClose`, first emits the windows that have closed.
    fn close_windows(&self, context: &mut TaskContext<'_>, close_time: i64) -> ProcessResult {
        let parts = &self.parts;
        if parts.emit == EmitStrategy::OnWindowUpdate {
            parts.rows.drop_expired_segments(context, i64::MAX);
            return Ok(());
        }

        let size_ms = self.windows.size_ms;
        let emitted_clock = parts.emitted_until_clock_index;
        if context.operator_clocks[emitted_clock] < close_time && close_time >= size_ms {
            let first_start = self.first_unemitted_start(context);
            let last_start = close_time - size_ms;
            parts.emit_closed_windows(context, &self.next, first_start, last_start, size_ms)?;
            context.advance_clock(emitted_clock, Timestamp(close_time));
        }

        let needed_from = self.first_unemitted_start(context);
        parts.rows.drop_expired_segments(context, needed_from);
        Ok(())
    }

    /// Returns the earliest start of a window whose final result has not been emitted.
    fn first_unemitted_start(&self, context: &TaskContext<'_>) -> i64 {
        let emitted_until = context.operator_clocks[self.parts.emitted_until_clock_index];
        if emitted_until < 0 {
            return 0;
        }

        (emitted_until - self.windows.size_ms).max(0) + 1
    }
}
