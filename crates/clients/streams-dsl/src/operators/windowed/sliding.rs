//! Sliding windows. Each record defines a window that ends at its timestamp. It also defines a window that starts just
//! after its timestamp, if later records fall into that window.
//!
//! A new record therefore updates the existing windows that contain it, and creates up to three more:
//! - the window that ends at the new record;
//! - the window that starts just after the new record;
//! - the window that starts just after the preceding record, if it was empty until now.

use crate::datum::{Datum, Key, Value};
use crate::error::TaskError;
use crate::operators::windowed::{WindowAggregateCommon, WindowUpdate, ZERO_SEQUENCE_SUFFIX};
use crate::record::{Change, Record};
use crate::runtime::context::{
    ChangeForwarder, ProcessResult, Punctuation, RecordOperator, TaskContext,
};
use crate::runtime::state::{decode_timestamped, split_row_key};
use crate::window::{EmitStrategy, SlidingWindows, Windowed};
use std::sync::Arc;
use types::Timestamp;

pub(crate) struct SlidingWindowAggregate<K, V, A> {
    pub(crate) windows: SlidingWindows,
    pub(crate) parts: WindowAggregateCommon<K, V, A>,
    pub(crate) next: Arc<ChangeForwarder<Windowed<K>, A>>,
}

/// An aggregate and the timestamp of its latest record.
type Timestamped<A> = (A, Timestamp);

/// An event being added to its windows.
struct Event<'a, K, V> {
    record: Record<'a, K, V>,
    key: &'a K,
    row: &'a [u8],
    /// Windows that end before this time are closed.
    close_time: i64,
}

impl<K: Key, V: Value, A: Datum> RecordOperator<K, V> for SlidingWindowAggregate<K, V, A> {
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, V>,
    ) -> ProcessResult {
        let (Some(key), Some(_)) = (record.key, record.value.as_non_null()) else {
            context.drop_record();
            context.report_null_key(record);
            return Ok(());
        };
        let SlidingWindows {
            difference_ms,
            grace_ms,
        } = self.windows;
        let close_time =
            context.advance_window_time(self.parts.stream_time_clock, record.timestamp) - grace_ms;
        let at = record.timestamp.0;
        if at + difference_ms < close_time {
            context.drop_record();
            context.report_skip(crate::SkipReason::Late);
            return Ok(());
        }
        let event = Event {
            record,
            key,
            row: &self.parts.encode_key(key),
            close_time,
        };
        if at < difference_ms {
            // The event's timestamp is less than the window size, so a window that ended at the event would start
            // before time 0. That is not allowed, so such early events are handled separately. They never close a
            // window.
            return self.process_early_record(context, &event);
        }
        self.process_in_order(context, &event)?;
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

impl<K: Key, V: Value, A: Datum> SlidingWindowAggregate<K, V, A> {
    fn fetch_windows(
        &self,
        context: &TaskContext<'_>,
        key: &[u8],
        to: i64,
    ) -> Result<Vec<(i64, Timestamped<A>)>, TaskError> {
        let from = (to - 1 - 2 * self.windows.difference_ms).max(0);
        let rows = self.parts.rows.fetch(context, key, from, to);
        rows.iter()
            .map(|(row, value)| Ok((split_row_key(row).1, decode_timestamped(value)?)))
            .collect()
    }

    fn process_in_order(
        &self,
        context: &mut TaskContext<'_>,
        event: &Event<'_, K, V>,
    ) -> ProcessResult {
        let (at, size) = (event.record.timestamp.0, self.windows.difference_ms);
        let windows = self.fetch_windows(context, event.row, at + 1)?;
        let (mut before, mut after, mut previous) = (None, None, None);
        let (mut has_own, mut has_after) = (false, false);
        for (start, window) in windows.iter().rev() {
            if *start == at + 1 {
                has_after = true;
                continue;
            }
            if start + size < at {
                (before, previous) = (Some(window), Some(window.1.0));
                break;
            }
            self.update_window(context, event, *start, Some(window.clone()))?;
            if start + size > at {
                after = after.or(Some(window));
                continue;
            }
            has_own = true;
            if window.1.0 >= at {
                // Another event has the same timestamp, so all windows already exist.
                return Ok(());
            }
            previous = Some(window.1.0);
        }
        let is_missing = |start: &i64| !windows.iter().any(|(known, _)| known == start);
        if let Some(start) = previous
            .map(|previous| previous + 1)
            .filter(is_missing)
            .filter(|start| start + size >= at)
        {
            self.update_window(context, event, start, None)?;
        }
        if !has_own {
            let overlapping =
                before.filter(|_| previous.is_some_and(|previous| at - size <= previous));
            let value = overlapping.map(|(value, _)| (value.clone(), event.record.timestamp));
            self.update_window(context, event, at - size, value)?;
        }
        self.create_right_window(context, event, after.filter(|_| !has_after))
    }

    fn process_early_record(
        &self,
        context: &mut TaskContext<'_>,
        event: &Event<'_, K, V>,
    ) -> ProcessResult {
        let at = event.record.timestamp.0;
        let windows = self.fetch_windows(context, event.row, at + 1)?;
        let (mut first, mut after, mut previous) = (None, None, None);
        let mut has_after = false;
        for (start, window) in &windows {
            if *start == 0 {
                first = Some(window);
                previous = Some(window.1.0).filter(|last| *last < at);
            } else if *start <= at {
                after = Some(window);
                self.update_window(context, event, *start, Some(window.clone()))?;
            } else {
                has_after = true;
            }
        }
        let after = after.or(first.filter(|(_, last)| last.0 > at));
        self.create_right_window(context, event, after.filter(|_| !has_after))?;
        let is_missing = |start: &i64| !windows.iter().any(|(known, _)| known == start);
        if let Some(start) = previous.map(|previous| previous + 1).filter(is_missing) {
            self.update_window(context, event, start, None)?;
        }
        self.update_window(context, event, 0, first.cloned())
    }

    /// Creates the window that starts 1 ms after the event, if any later events fall into it. `later` is the aggregate
    /// of those events.
    fn create_right_window(
        &self,
        context: &mut TaskContext<'_>,
        event: &Event<'_, K, V>,
        later: Option<&Timestamped<A>>,
    ) -> ProcessResult {
        let start = event.record.timestamp.0 + 1;
        let Some((value, last)) = later.filter(|(_, last)| last.0 >= start) else {
            return Ok(());
        };
        self.parts
            .put(context, event.row, start, Some(value), *last);
        let end = Timestamp(start + self.windows.difference_ms);
        let key = Windowed {
            key: event.key.clone(),
            start: Timestamp(start),
            end,
        };
        let (timestamp, headers) = (*last, event.record.headers);
        let change = Change {
            key: &key,
            new: Some(value),
            old: None,
            is_latest: true,
            timestamp,
            headers,
        };
        self.parts.emit_update(
            context,
            &self.next,
            (event.row, start, ZERO_SEQUENCE_SUFFIX),
            timestamp,
            change,
        )
    }

    fn update_window(
        &self,
        context: &mut TaskContext<'_>,
        event: &Event<'_, K, V>,
        start: i64,
        previous: Option<Timestamped<A>>,
    ) -> ProcessResult {
        let end = start + self.windows.difference_ms;
        if end < event.close_time {
            context.drop_record();
            context.report_skip(crate::SkipReason::Late);
            return Ok(());
        }
        let update = WindowUpdate {
            start,
            end,
            previous,
        };
        self.parts.update_window(
            context,
            event.record,
            event.key,
            event.row,
            &self.next,
            update,
        )
    }

    /// Removes expired rows. If the emit strategy is `OnWindowClose`, first emits the windows that have closed.
    fn close_windows(&self, context: &mut TaskContext<'_>, closed: i64) -> ProcessResult {
        let (parts, size) = (&self.parts, self.windows.difference_ms);
        if parts.emit == EmitStrategy::OnWindowUpdate {
            parts.rows.drop_expired_segments(context, i64::MAX);
            return Ok(());
        }
        let untold = |emitted: i64| (emitted - size).max(0);
        let emitted = context.operator_clocks[parts.emitted_until_clock_index];
        if emitted < closed && closed > size {
            parts.emit_closed_windows(
                context,
                &self.next,
                untold(emitted),
                closed - size - 1,
                size,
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
