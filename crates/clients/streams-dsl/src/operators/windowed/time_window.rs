//! Tumbling and hopping windows, which start at fixed times.

use crate::datum::{Datum, Key, Value};
use crate::operators::windowed::{WindowAggregateCommon, WindowUpdate, ZERO_SEQUENCE_SUFFIX};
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
        let (parts, size_ms) = (&self.parts, self.windows.size_ms);
        let closed = context.advance_window_time(parts.stream_time_clock, record.timestamp)
            - self.windows.grace_ms;
        let row = parts.encode_key(key);
        for start in self.windows.window_starts(record.timestamp.0) {
            if start + size_ms <= closed {
                context.drop_record();
                context.report_skip(crate::SkipReason::Late);
                continue;
            }
            let previous = parts
                .rows
                .get(context, &row, start, ZERO_SEQUENCE_SUFFIX)
                .map(|row| decode_timestamped(&row))
                .transpose()?;
            let update = WindowUpdate {
                start,
                end: start + size_ms,
                previous,
            };
            parts.update_window(context, record, key, &row, &self.next, update)?;
        }
        self.close_windows(context, closed)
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
    fn close_windows(&self, context: &mut TaskContext<'_>, closed: i64) -> ProcessResult {
        let (parts, size_ms) = (&self.parts, self.windows.size_ms);
        if parts.emit == EmitStrategy::OnWindowUpdate {
            parts.rows.drop_expired_segments(context, i64::MAX);
            return Ok(());
        }
        let emitted = context.operator_clocks[parts.emitted_until_clock_index];
        let untold = |emitted: i64| {
            if emitted < 0 {
                0
            } else {
                (emitted - size_ms).max(0) + 1
            }
        };
        if emitted < closed && closed >= size_ms {
            parts.emit_closed_windows(
                context,
                &self.next,
                untold(emitted),
                closed - size_ms,
                size_ms,
            )?;
            context.advance_clock(parts.emitted_until_clock_index, Timestamp(closed));
        }
        parts.rows.drop_expired_segments(
            context,
            untold(context.operator_clocks[parts.emitted_until_clock_index]),
        );
        Ok(())
    }
}
