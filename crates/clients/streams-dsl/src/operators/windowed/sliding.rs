//! Sliding windows. Each record defines a window that ends at its timestamp. It also defines a window that starts just
//! after its timestamp, if later records fall into that window.
//!
//! A new record therefore updates the existing windows that contain it, and creates up to three more:
//! - the window that ends at the new record;
//! - the window that starts just after the new record;
//! - the window that starts just after the preceding record, if it was empty until now.

use crate::datum::{Datum, Key, Value};
use crate::error::TaskError;
use crate::operators::windowed::aggregate::{WindowAggregateCommon, WindowUpdate, window_key};
use crate::record::{Change, Record};
use crate::runtime::context::{
    ChangeForwarder, ProcessResult, Punctuation, RecordOperator, TaskContext,
};
use crate::runtime::state::{decode_timestamped, row_time};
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

/// A window that is already in the store.
struct StoredWindow<A> {
    start: i64,
    aggregate: A,
    /// The timestamp of the window's latest record.
    latest_time: i64,
}

impl<A: Clone> StoredWindow<A> {
    fn to_timestamped(&self) -> Timestamped<A> {
        (self.aggregate.clone(), Timestamp(self.latest_time))
    }
}

fn contains_window<A>(windows: &[StoredWindow<A>], start: i64) -> bool {
    windows.iter().any(|window| window.start == start)
}

/// The stored windows that decide which new windows an event needs, and what they start with.
struct Neighbors<'w, A> {
    /// The latest window that ends before the event.
    earlier: Option<&'w StoredWindow<A>>,
    /// The window that ends at the event.
    left: Option<&'w StoredWindow<A>>,
    /// The latest window that contains the event and ends after it.
    later: Option<&'w StoredWindow<A>>,
}

impl<'w, A> Neighbors<'w, A> {
    /// Finds the neighbors of an event at `time` in `windows`, which are ordered by start.
    fn find(windows: &'w [StoredWindow<A>], time: i64, size_ms: i64) -> Self {
        let left_start = time - size_ms;

        Neighbors {
            earlier: windows.iter().rfind(|window| window.start < left_start),
            left: windows.iter().find(|window| window.start == left_start),
            later: windows
                .iter()
                .rfind(|window| left_start < window.start && window.start <= time),
        }
    }
}

/// An event being added to its windows.
struct Event<'a, K, V> {
    record: Record<'a, K, V>,
    key: &'a K,
    encoded_key: &'a [u8],
    /// Windows that end before this time are closed.
    close_time: i64,
}

impl<K: Key, V: Value, A: Datum> RecordOperator<K, V> for SlidingWindowAggregate<K, V, A> {
    /// Adds an event to its windows, unless all of them have closed.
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

        let time = record.timestamp.0;
        let now = context.advance_window_time(self.parts.stream_time_clock, record.timestamp);
        let close_time = now - self.windows.grace_ms;
        // The last window that can contain the event starts at its timestamp. Unlike the end of a time window, the
        // end of a sliding window is inclusive.
        if time + self.windows.difference_ms < close_time {
            context.drop_record();
            context.report_skip(crate::SkipReason::Late);
            return Ok(());
        }

        let event = Event {
            record,
            key,
            encoded_key: &self.parts.encode_key(key),
            close_time,
        };
        if time < self.windows.difference_ms {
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
    /// Returns the windows that an event can update or copy from, ordered by start. The last possible one is the
    /// event's right window, which starts 1 ms after it.
    fn fetch_windows(
        &self,
        context: &TaskContext<'_>,
        event: &Event<'_, K, V>,
    ) -> Result<Vec<StoredWindow<A>>, TaskError> {
        let time = event.record.timestamp.0;
        // The event's left window starts one window size before it, and copies from a window that ends inside it.
        // That window can start one more window size earlier.
        let from = (time - 2 * self.windows.difference_ms).max(0);
        let rows = self
            .parts
            .rows
            .fetch(context, event.encoded_key, from, time + 1);

        let mut windows = Vec::new();
        for (row, value) in rows {
            let (aggregate, Timestamp(latest_time)) = decode_timestamped(&value)?;
            windows.push(StoredWindow {
                start: row_time(&row),
                aggregate,
                latest_time,
            });
        }

        Ok(windows)
    }

    /// Adds an event to the windows that contain it, and creates the missing ones. A record's left window ends at its
    /// timestamp, and its right window starts 1 ms after it.
    fn process_in_order(
        &self,
        context: &mut TaskContext<'_>,
        event: &Event<'_, K, V>,
    ) -> ProcessResult {
        let time = event.record.timestamp.0;
        let size_ms = self.windows.difference_ms;
        let windows = self.fetch_windows(context, event)?;

        // The results are emitted from the latest window to the earliest.
        for window in windows.iter().rev() {
            let contains_event = window.start <= time && time <= window.start + size_ms;
            if contains_event {
                self.update_window(context, event, window.start, Some(window.to_timestamped()))?;
            }
        }

        let Neighbors {
            earlier,
            left,
            later,
        } = Neighbors::find(&windows, time, size_ms);
        if left.is_some_and(|left| left.latest_time >= time) {
            // Another event has the same timestamp, so all windows already exist.
            return Ok(());
        }

        if let Some(preceding) = earlier.or(left) {
            self.open_preceding_right_window(context, event, &windows, preceding.latest_time)?;
        }
        if left.is_none() {
            self.create_left_window(context, event, earlier)?;
        }
        if !contains_window(&windows, time + 1) {
            self.create_right_window(context, event, later)?;
        }
        Ok(())
    }

    /// Creates the right window of the record at `preceding_time`, if the event is the first to fall into it. That
    /// window is not stored while it is empty.
    fn open_preceding_right_window(
        &self,
        context: &mut TaskContext<'_>,
        event: &Event<'_, K, V>,
        windows: &[StoredWindow<A>],
        preceding_time: i64,
    ) -> ProcessResult {
        let start = preceding_time + 1;
        let contains_event = start + self.windows.difference_ms >= event.record.timestamp.0;
        if !contains_event || contains_window(windows, start) {
            return Ok(());
        }

        self.update_window(context, event, start, None)
    }

    /// Adds an event whose timestamp is less than the window size. All such events share the window that starts at 0
    /// as their left window.
    fn process_early_record(
        &self,
        context: &mut TaskContext<'_>,
        event: &Event<'_, K, V>,
    ) -> ProcessResult {
        let time = event.record.timestamp.0;
        let windows = self.fetch_windows(context, event)?;

        let first_window = windows.iter().find(|window| window.start == 0);

        let mut latest_window = first_window;
        for window in &windows {
            if (1..=time).contains(&window.start) {
                self.update_window(context, event, window.start, Some(window.to_timestamped()))?;
                latest_window = Some(window);
            }
        }

        if !contains_window(&windows, time + 1) {
            self.create_right_window(context, event, latest_window)?;
        }
        if let Some(first_window) = first_window
            && first_window.latest_time < time
        {
            self.open_preceding_right_window(context, event, &windows, first_window.latest_time)?;
        }

        let previous = first_window.map(StoredWindow::to_timestamped);
        self.update_window(context, event, 0, previous)
    }

    /// Creates the window that ends at the event. `earlier` is the latest window that ends before the event.
    fn create_left_window(
        &self,
        context: &mut TaskContext<'_>,
        event: &Event<'_, K, V>,
        earlier: Option<&StoredWindow<A>>,
    ) -> ProcessResult {
        let timestamp = event.record.timestamp;
        let start = timestamp.0 - self.windows.difference_ms;

        let previous = match earlier {
            Some(earlier) if earlier.latest_time >= start => {
                Some((earlier.aggregate.clone(), timestamp))
            }
            _ => None,
        };
        self.update_window(context, event, start, previous)
    }

    /// Creates the window that starts 1 ms after the event, if any later events fall into it. `later` is the aggregate
    /// of those events.
    fn create_right_window(
        &self,
        context: &mut TaskContext<'_>,
        event: &Event<'_, K, V>,
        later: Option<&StoredWindow<A>>,
    ) -> ProcessResult {
        let start = event.record.timestamp.0 + 1;
        let later = match later {
            Some(later) if later.latest_time >= start => later,
            _ => return Ok(()),
        };

        let row_key = window_key(event.encoded_key, start);
        let timestamp = Timestamp(later.latest_time);
        self.parts
            .put(context, row_key, Some(&later.aggregate), timestamp);

        let window = Windowed {
            key: event.key.clone(),
            start: Timestamp(start),
            end: Timestamp(start + self.windows.difference_ms),
        };
        let change = Change {
            key: &window,
            new: Some(&later.aggregate),
            old: None,
            is_latest: true,
            timestamp,
            headers: event.record.headers,
        };
        self.parts
            .emit_update(context, &self.next, row_key, timestamp, change)
    }

    /// Adds an event to the window that starts at `start`, or reports it as late if that window has closed.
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
            event.encoded_key,
            &self.next,
            update,
        )
    }

    /// Removes expired rows. If the emit strategy is `OnWindowClose`, first emits the windows that have closed.
    fn close_windows(&self, context: &mut TaskContext<'_>, close_time: i64) -> ProcessResult {
        let parts = &self.parts;
        if parts.emit == EmitStrategy::OnWindowUpdate {
            parts.rows.drop_expired_segments(context, i64::MAX);
            return Ok(());
        }

        let size_ms = self.windows.difference_ms;
        let emitted_clock = parts.emitted_until_clock_index;
        let has_new_closed_windows =
            context.operator_clocks[emitted_clock] < close_time && close_time > size_ms;
        if has_new_closed_windows {
            let first_start = self.first_unemitted_start(context);
            // A window's end is inclusive, so the last closed window ends 1 ms before `close_time`.
            let last_start = close_time - size_ms - 1;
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
        (emitted_until - self.windows.difference_ms).max(0)
    }
}
