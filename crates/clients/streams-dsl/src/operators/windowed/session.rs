//! Session windows. A new record joins together all sessions of its key that are within the inactivity gap of its
//! timestamp. Those sessions are deleted and replaced by one merged session.

use crate::datum::{Datum, Key, Value, encode_datum};
use crate::operators::windowed::aggregate::WindowAggregateCommon;
use crate::record::{Change, Headers, Record};
use crate::runtime::context::{
    ChangeForwarder, ProcessResult, Punctuation, RecordOperator, TaskContext,
};
use crate::runtime::state::{SegmentedKey, SegmentedValue, decode_error, split_row_key};
use crate::window::{EmitStrategy, SessionWindows, Windowed};
use std::sync::Arc;
use types::Timestamp;

/// Merges a session's aggregate into the result so far.
pub(crate) type SessionMerger<K, A> = Arc<dyn Fn(&K, Option<A>, A) -> Option<A> + Send + Sync>;

pub(crate) fn session_merger<K, A: Datum, R: Value<NonNull = A>>(
    start: Arc<dyn Fn() -> Option<A> + Send + Sync>,
    join: impl Fn(&K, A, A) -> R + Send + Sync + 'static,
) -> SessionMerger<K, A> {
    Arc::new(move |key: &K, so_far: Option<A>, session: A| {
        join(key, so_far.or_else(|| start())?, session).into_non_null()
    })
}

pub(crate) struct SessionWindowAggregate<K, V, A> {
    pub(crate) windows: SessionWindows,
    pub(crate) merger: SessionMerger<K, A>,
    pub(crate) parts: WindowAggregateCommon<K, V, A>,
    pub(crate) next: Arc<ChangeForwarder<Windowed<K>, A>>,
}

/// An existing session that a record falls into or extends.
struct ExistingSession<A> {
    span: SessionSpan,
    value: A,
}

/// The timestamps of a session's first and last record.
#[derive(Clone, Copy, PartialEq, Eq)]
struct SessionSpan {
    start: i64,
    end: i64,
}

impl SessionSpan {
    fn at(Timestamp(time): Timestamp) -> SessionSpan {
        SessionSpan {
            start: time,
            end: time,
        }
    }

    /// Returns the shortest span that covers this one and all `sessions`.
    fn extend_over<A>(mut self, sessions: &[ExistingSession<A>]) -> SessionSpan {
        for session in sessions {
            self.start = self.start.min(session.span.start);
            self.end = self.end.max(session.span.end);
        }
        self
    }

    /// Splits the key of a session's row into the serialized record key and the span.
    fn from_row_key(row: &[u8]) -> (&[u8], SessionSpan) {
        let (key, end, suffix) = split_row_key(row);
        let start_bytes = suffix
            .try_into()
            .expect("a session row ends with its start time");
        let start = i64::from_be_bytes(start_bytes);

        (key, SessionSpan { start, end })
    }

    fn to_windowed<K>(self, key: K) -> Windowed<K> {
        Windowed {
            key,
            start: Timestamp(self.start),
            end: Timestamp(self.end),
        }
    }
}

/// An event being added to its session.
struct Event<'a, K> {
    key: &'a K,
    encoded_key: &'a [u8],
    timestamp: Timestamp,
}

impl<K: Key, V: Value, A: Datum> RecordOperator<K, V> for SessionWindowAggregate<K, V, A> {
    /// Merges an event and the sessions within its inactivity gap into one session, unless that session has closed.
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

        let timestamp = record.timestamp;
        let now = context.advance_window_time(self.parts.stream_time_clock, timestamp);
        // An event up to `gap_ms` after a session's end still extends it, so the grace period starts then.
        let close_time = now - self.windows.grace_ms - self.windows.gap_ms;

        let event = Event {
            key,
            encoded_key: &self.parts.encode_key(key),
            timestamp,
        };
        let sessions = self.find_sessions(context, event.encoded_key, timestamp.0)?;

        // Lateness depends on the merged session: an old event is accepted if it joins one that is open.
        let event_span = SessionSpan::at(timestamp);
        let merged_span = event_span.extend_over(&sessions);
        if merged_span.end < close_time {
            context.drop_record();
            context.report_skip(crate::SkipReason::Late);
            return self.close_sessions(context, close_time);
        }

        // If the spans are equal, the only session has the same row as the merged one, which overwrites it below.
        let keeps_row = merged_span == event_span;
        let mut merged = None;
        for session in sessions {
            if !keeps_row {
                self.delete_session(context, &event, &session)?;
            }
            merged = (self.merger)(key, merged, session.value);
        }

        let previous = merged.or_else(|| (self.parts.functions.start)());
        let mut aggregate = (self.parts.functions.add)(key, record.value, previous);
        self.parts
            .update_index(context, record, aggregate.as_mut(), merged_span.end)?;
        self.write_session(context, &event, merged_span, aggregate.as_ref(), None)?;

        self.close_sessions(context, close_time)
    }

    fn punctuate(
        &mut self,
        context: &mut TaskContext<'_>,
        watermark: Punctuation,
    ) -> ProcessResult {
        let now = context.advance_window_time(self.parts.stream_time_clock, watermark.time);
        self.close_sessions(context, now - self.windows.grace_ms - self.windows.gap_ms)
    }
}

impl<K: Key, V: Value, A: Datum> SessionWindowAggregate<K, V, A> {
    /// Returns the sessions of `key` that are within the inactivity gap of `time`, ordered by end time.
    fn find_sessions(
        &self,
        context: &TaskContext<'_>,
        key: &[u8],
        time: i64,
    ) -> Result<Vec<ExistingSession<A>>, crate::TaskError> {
        let earliest_end = time - self.windows.gap_ms;
        let latest_start = time + self.windows.gap_ms;

        let mut sessions = Vec::new();
        for (row, bytes) in self.parts.rows.fetch(context, key, earliest_end, i64::MAX) {
            let (_, span) = SessionSpan::from_row_key(&row);
            if span.start <= latest_start {
                let value = A::decode(&bytes).map_err(decode_error)?;
                sessions.push(ExistingSession { span, value });
            }
        }

        Ok(sessions)
    }

    /// Deletes a session that is merged into another, and emits its removal.
    fn delete_session(
        &self,
        context: &mut TaskContext<'_>,
        event: &Event<'_, K>,
        session: &ExistingSession<A>,
    ) -> ProcessResult {
        self.write_session(context, event, session.span, None, Some(&session.value))
    }

    /// Stores a session, or deletes it if `new` is `None`. Emits the change with the session's end as its timestamp and
    /// no headers.
    fn write_session(
        &self,
        context: &mut TaskContext<'_>,
        event: &Event<'_, K>,
        span: SessionSpan,
        new: Option<&A>,
        old: Option<&A>,
    ) -> ProcessResult {
        let row_key = SegmentedKey {
            key: event.encoded_key,
            time: span.end,
            suffix: &span.start.to_be_bytes(),
        };
        let payload = new.map(encode_datum);
        let value = payload.as_deref().map(SegmentedValue::without_prefix);
        self.parts
            .put_cached(context, row_key, value, event.timestamp);

        let window = span.to_windowed(event.key.clone());
        let old = if self.parts.sends_old_values {
            old
        } else {
            None
        };
        let change = Change {
            key: &window,
            new,
            old,
            is_latest: true,
            timestamp: window.end,
            headers: Headers::NONE,
        };
        self.parts
            .emit_update(context, &self.next, row_key, event.timestamp, change)
    }

    /// Removes the sessions that are past retention from the store. If the emit strategy is `OnWindowClose`, first
    /// emits the final results of the sessions that have closed.
    fn close_sessions(&self, context: &mut TaskContext<'_>, close_time: i64) -> ProcessResult {
        let rows = self.parts.rows;
        if self.parts.emit == EmitStrategy::OnWindowUpdate {
            rows.drop_expired_segments(context, i64::MAX);
            return Ok(());
        }

        let emitted_clock = self.parts.emitted_until_clock_index;
        let first_unemitted_end = context.operator_clocks[emitted_clock].max(0);
        if first_unemitted_end < close_time {
            for (row, value) in rows.fetch_all(context, first_unemitted_end, close_time - 1) {
                self.emit_final_result(context, &row, &value)?;
            }
            context.advance_clock(emitted_clock, Timestamp(close_time));
        }

        let needed_from = context.operator_clocks[emitted_clock].max(0);
        rows.drop_expired_segments(context, needed_from);
        Ok(())
    }

    /// Emits the stored row of a session that has closed.
    fn emit_final_result(
        &self,
        context: &mut TaskContext<'_>,
        row: &[u8],
        value: &[u8],
    ) -> ProcessResult {
        let (encoded_key, span) = SessionSpan::from_row_key(row);
        let aggregate = A::decode(value).map_err(decode_error)?;
        let key = self.parts.keys.decode(encoded_key).map_err(decode_error)?;

        let window = span.to_windowed(key);
        let change = Change {
            key: &window,
            new: Some(&aggregate),
            old: None,
            is_latest: true,
            timestamp: window.end,
            headers: Headers::NONE,
        };
        self.next.forward(context, change)
    }
}
