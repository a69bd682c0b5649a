//! Session windows. A new record joins together all sessions of its key that are within the inactivity gap of its
//! timestamp. Those sessions are deleted and replaced by one merged session.

use crate::datum::{Datum, Key, Value};
use crate::operators::windowed::WindowAggregateCommon;
use crate::record::{Change, Headers, Record};
use crate::runtime::context::{
    ChangeForwarder, ProcessResult, Punctuation, RecordOperator, TaskContext,
};
use crate::runtime::state::{decode_error, split_row_key};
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
    start: i64,
    end: i64,
    value: A,
}

impl<K: Key, V: Value, A: Datum> RecordOperator<K, V> for SessionWindowAggregate<K, V, A> {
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
        let at = record.timestamp;
        let closed = context.advance_window_time(self.parts.stream_time_clock, at)
            - self.windows.grace_ms
            - self.windows.gap_ms;
        let row = self.parts.encode_key(key);
        let found = self.find_sessions(context, &row, at.0)?;
        let start = found
            .iter()
            .map(|session| session.start)
            .fold(at.0, i64::min);
        let end = found.iter().map(|session| session.end).fold(at.0, i64::max);
        if end < closed {
            context.drop_record();
            context.report_skip(crate::SkipReason::Late);
            return self.close_sessions(context, closed);
        }
        let is_new = (start, end) == (at.0, at.0);
        let mut value = None;
        for ExistingSession {
            start,
            end,
            value: session,
        } in found
        {
            if !is_new {
                self.parts
                    .put_cached(context, (&row, end, &start.to_be_bytes()), None, at);
                self.emit_update(
                    context,
                    (key, &row),
                    (start, end),
                    (None, Some(&session)),
                    at,
                )?;
            }
            value = (self.merger)(key, value, session);
        }
        let mut value = (self.parts.functions.add)(
            key,
            record.value,
            value.or_else(|| (self.parts.functions.start)()),
        );
        self.parts
            .update_index(context, record, value.as_mut(), end)?;
        let mut bytes = Vec::new();
        let logged = value.as_ref().map(|value| {
            value.encode(&mut bytes);
            (&[][..], &bytes[..])
        });
        self.parts
            .put_cached(context, (&row, end, &start.to_be_bytes()), logged, at);
        self.emit_update(
            context,
            (key, &row),
            (start, end),
            (value.as_ref(), None),
            at,
        )?;
        self.close_sessions(context, closed)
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
    /// Returns the sessions of `key` that are within the inactivity gap of timestamp `at`, ordered by end time.
    fn find_sessions(
        &self,
        context: &TaskContext<'_>,
        key: &[u8],
        at: i64,
    ) -> Result<Vec<ExistingSession<A>>, crate::TaskError> {
        let rows = self
            .parts
            .rows
            .fetch(context, key, at - self.windows.gap_ms, i64::MAX);
        let sessions = rows.iter().map(|(row, value)| {
            let (_, end, start) = split_row_key(row);
            (
                i64::from_be_bytes(
                    start
                        .try_into()
                        .expect("a session row ends with its start time"),
                ),
                end,
                value,
            )
        });
        let within = sessions.filter(|(start, ..)| *start <= at + self.windows.gap_ms);
        within
            .map(|(start, end, value)| {
                Ok(ExistingSession {
                    start,
                    end,
                    value: A::decode(value).map_err(decode_error)?,
                })
            })
            .collect()
    }

    /// Emits a session change, with the session's end as its timestamp and no headers.
    fn emit_update(
        &self,
        context: &mut TaskContext<'_>,
        (key, row): (&K, &[u8]),
        (start, end): (i64, i64),
        (new, old): (Option<&A>, Option<&A>),
        logged_at: Timestamp,
    ) -> ProcessResult {
        let old = old.filter(|_| self.parts.sends_old_values);
        let key = Windowed {
            key: key.clone(),
            start: Timestamp(start),
            end: Timestamp(end),
        };
        let (timestamp, headers) = (key.end, Headers::NONE);
        let change = Change {
            key: &key,
            new,
            old,
            is_latest: true,
            timestamp,
            headers,
        };
        self.parts.emit_update(
            context,
            &self.next,
            (row, end, &start.to_be_bytes()),
            logged_at,
            change,
        )
    }

    /// Removes the sessions that are past retention from the store. If the emit strategy is `OnWindowClose`, first
    /// emits the final results of the sessions that have closed.
    fn close_sessions(&self, context: &mut TaskContext<'_>, closed: i64) -> ProcessResult {
        let WindowAggregateCommon {
            rows,
            emit,
            emitted_until_clock_index,
            ..
        } = &self.parts;
        if *emit == EmitStrategy::OnWindowUpdate {
            rows.drop_expired_segments(context, i64::MAX);
            return Ok(());
        }
        let first = context.operator_clocks[*emitted_until_clock_index].max(0);
        if context.operator_clocks[*emitted_until_clock_index] < closed && first < closed {
            for (row, value) in rows.fetch_all(context, first, closed - 1) {
                let (key, end, start) = split_row_key(&row);
                let start = Timestamp(i64::from_be_bytes(
                    start
                        .try_into()
                        .expect("a session row ends with its start time"),
                ));
                let new = A::decode(&value).map_err(decode_error)?;
                let key = Windowed {
                    key: self.parts.keys.decode(key).map_err(decode_error)?,
                    start,
                    end: Timestamp(end),
                };
                let (timestamp, headers) = (key.end, Headers::NONE);
                let change = Change {
                    key: &key,
                    new: Some(&new),
                    old: None,
                    is_latest: true,
                    timestamp,
                    headers,
                };
                self.next.forward(context, change)?;
            }
            context.advance_clock(*emitted_until_clock_index, Timestamp(closed));
        }
        rows.drop_expired_segments(
            context,
            context.operator_clocks[*emitted_until_clock_index].max(0),
        );
        Ok(())
    }
}
