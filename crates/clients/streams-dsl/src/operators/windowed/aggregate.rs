//! The state and the steps that all windowed aggregations share.

use crate::datum::{Datum, Key, SharedKeyCodec, Value, encode_datum};
use crate::operators::grouped::AggregateFunctions;
use crate::operators::windowed::index::WindowSegments;
use crate::record::{Change, Headers, Record};
use crate::runtime::context::{ChangeForwarder, ProcessResult, TaskContext};
use crate::runtime::state::{
    SegmentedKey, SegmentedStore, SegmentedValue, decode_error, decode_timestamped, split_row_key,
};
use crate::window::{EmitStrategy, Windowed};
use std::sync::Arc;
use types::Timestamp;

/// The parts of an aggregation that all kinds of windows have in common.
pub(crate) struct WindowAggregateCommon<K, V, A> {
    pub(crate) rows: SegmentedStore,
    pub(crate) keys: SharedKeyCodec<K>,
    pub(crate) functions: AggregateFunctions<K, V, A>,
    pub(crate) emit: EmitStrategy,
    /// Index of the entry in `TaskContext::operator_clocks` that holds the highest event timestamp seen.
    pub(crate) stream_time_clock: usize,
    /// Index of the entry in `TaskContext::operator_clocks` that records how far in time the final window results have
    /// been emitted. Used only with `EmitStrategy::OnWindowClose`.
    pub(crate) emitted_until_clock_index: usize,
    pub(crate) sends_old_values: bool,
}

impl<K, V, A> Clone for WindowAggregateCommon<K, V, A> {
    fn clone(&self) -> Self {
        WindowAggregateCommon {
            keys: self.keys.clone(),
            functions: self.functions.clone(),
            ..*self
        }
    }
}

/// The four zero bytes that end the store key of a window. In the Kafka Streams key format, the window start is
/// followed by a sequence number, which is always 0 in stores that do not retain duplicates.
pub(crate) const ZERO_SEQUENCE_SUFFIX: &[u8] = &[0; 4];

/// Returns the store key of the window that starts at `start`, given the serialized record key.
pub(crate) fn window_key(key: &[u8], start: i64) -> SegmentedKey<'_> {
    SegmentedKey {
        key,
        time: start,
        suffix: ZERO_SEQUENCE_SUFFIX,
    }
}

/// A window being updated.
pub(crate) struct WindowUpdate<A> {
    pub(crate) start: i64,
    pub(crate) end: i64,
    /// The previous aggregate and its timestamp.
    pub(crate) previous: Option<(A, Timestamp)>,
}

impl<K: Key, V: Value, A: Datum> WindowAggregateCommon<K, V, A> {
    pub(crate) fn encode_key(&self, key: &K) -> Vec<u8> {
        self.keys.encode_to_vec(key)
    }

    /// Adds an event to a window's aggregate. Emits the new aggregate immediately, unless the emit strategy is
    /// `OnWindowClose`.
    pub(crate) fn update_window(
        &self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, V>,
        key: &K,
        encoded_key: &[u8],
        next: &Arc<ChangeForwarder<Windowed<K>, A>>,
        update: WindowUpdate<A>,
    ) -> ProcessResult {
        let (previous, timestamp) = match update.previous {
            Some((aggregate, stored_at)) => (Some(aggregate), stored_at.max(record.timestamp)),
            None => ((self.functions.start)(), record.timestamp),
        };
        let old = if self.sends_old_values {
            previous.clone()
        } else {
            None
        };

        let mut new = (self.functions.add)(key, record.value, previous);
        self.update_index(context, record, new.as_mut(), update.start)?;

        let row_key = window_key(encoded_key, update.start);
        self.put(context, row_key, new.as_ref(), timestamp);

        let window = Windowed {
            key: key.clone(),
            start: Timestamp(update.start),
            end: Timestamp(update.end),
        };
        let change = Change {
            key: &window,
            new: new.as_ref(),
            old: old.as_ref(),
            is_latest: true,
            timestamp,
            headers: record.headers,
        };
        self.emit_update(context, next, row_key, timestamp, change)
    }

    /// Applies the index, if there is one, to a window's new aggregate. `time` is the timestamp that the window is
    /// stored under.
    pub(crate) fn update_index(
        &self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, V>,
        aggregate: Option<&mut A>,
        time: i64,
    ) -> ProcessResult {
        let (Some(index), Some(aggregate)) = (&self.functions.index, aggregate) else {
            return Ok(());
        };

        let oldest_retained = self.rows.segment_of(self.rows.min_retained_time(context));
        let segments = WindowSegments {
            current: self.rows.segment_of(time),
            oldest_retained,
        };
        index.apply(context, record.value, record.timestamp, aggregate, segments)
    }

    /// Writes a window's aggregate and its timestamp to the store, or deletes it if `aggregate` is `None`.
    pub(crate) fn put(
        &self,
        context: &mut TaskContext<'_>,
        row_key: SegmentedKey<'_>,
        aggregate: Option<&A>,
        timestamp: Timestamp,
    ) {
        let prefix = &timestamp.0.to_be_bytes();
        let payload = aggregate.map(encode_datum);

        let value = payload
            .as_deref()
            .map(|payload| SegmentedValue { prefix, payload });
        self.put_cached(context, row_key, value, timestamp);
    }

    /// Writes a window's aggregate to the store, or deletes it if `value` is `None`. `logged_at` is the timestamp of
    /// the changelog record.
    pub(crate) fn put_cached(
        &self,
        context: &mut TaskContext<'_>,
        row_key: SegmentedKey<'_>,
        value: Option<SegmentedValue<'_>>,
        logged_at: Timestamp,
    ) {
        match self.emit {
            EmitStrategy::OnWindowUpdate => {
                self.rows.put_cached(context, row_key, value, logged_at)
            }
            EmitStrategy::OnWindowClose => {
                self.rows
                    .put(context, row_key, value, logged_at, Headers::NONE)
            }
        }
    }

    /// Emits a change to a window's aggregate. Emits nothing if the emit strategy is `OnWindowClose`.
    pub(crate) fn emit_update(
        &self,
        context: &mut TaskContext<'_>,
        next: &Arc<ChangeForwarder<Windowed<K>, A>>,
        row_key: SegmentedKey<'_>,
        logged_at: Timestamp,
        change: Change<'_, Windowed<K>, A>,
    ) -> ProcessResult {
        if self.emit == EmitStrategy::OnWindowClose {
            return Ok(());
        }

        let row = || self.rows.row_key(row_key.key, row_key.time, row_key.suffix);
        next.emit(context, self.rows.store, row, logged_at, change)
    }

    /// Emits the final results of the closed windows that start between `first` and `last`.
    ///
    /// The results have no headers. In particular, they do not inherit the headers of the event that caused the windows
    /// to close.
    pub(crate) fn emit_closed_windows(
        &self,
        context: &mut TaskContext<'_>,
        next: &Arc<ChangeForwarder<Windowed<K>, A>>,
        first: i64,
        last: i64,
        size_ms: i64,
    ) -> ProcessResult {
        for (row, value) in self.rows.fetch_all(context, first, last) {
            let (key, start, _) = split_row_key(&row);
            let (new, timestamp) = decode_timestamped::<A>(&value)?;

            let window = Windowed {
                key: self.keys.decode(key).map_err(decode_error)?,
                start: Timestamp(start),
                end: Timestamp(start + size_ms),
            };
            let change = Change {
                key: &window,
                new: Some(&new),
                old: None,
                is_latest: true,
                timestamp,
                headers: Headers::NONE,
            };
            next.forward(context, change)?;
        }

        Ok(())
    }
}
