//! Tumbling and hopping windows, which start at fixed times.

use crate::datum::{Datum, Key, Value};
use crate::operators::windowed::{NUMBER, WindowAggregateParts, WindowUpdate};
use crate::record::Record;
use crate::runtime::context::{ChangeForwarder, Context, OnRecord, ProcessResult};
use crate::runtime::state::timed;
use crate::window::{EmitStrategy, TimeWindows, Windowed};
use std::sync::Arc;
use types::Timestamp;

pub(crate) struct TimeWindowAggregate<K, V, A> {
    pub(crate) windows: TimeWindows,
    pub(crate) parts: WindowAggregateParts<K, V, A>,
    pub(crate) next: Arc<ChangeForwarder<Windowed<K>, A>>,
}

impl<K: Key, V: Value, A: Datum> OnRecord<K, V> for TimeWindowAggregate<K, V, A> {
    fn take(&mut self, context: &mut Context<'_>, record: Record<'_, K, V>) -> ProcessResult {
        let Some(key) = record.key else {
            context.drop_record();
            return Ok(());
        };
        let (parts, size_ms) = (&self.parts, self.windows.size_ms);
        let closed = context.advance(parts.now, record.timestamp) - self.windows.grace_ms;
        let row = parts.key(key);
        for start in self.windows.starts(record.timestamp.0) {
            if start + size_ms <= closed {
                context.drop_record();
                continue;
            }
            let was = parts.rows.get(context, &row, start, NUMBER).map(|row| timed(&row)).transpose()?;
            let update = WindowUpdate { start, end: start + size_ms, was };
            parts.update(context, record, key, &row, &self.next, update)?;
        }
        self.close(context, closed)
    }
}

impl<K: Key, V: Value, A: Datum> TimeWindowAggregate<K, V, A> {
    /// Emits the closed windows if results are emitted on close, and removes expired rows.
    fn close(&self, context: &mut Context<'_>, closed: i64) -> ProcessResult {
        let (parts, size_ms) = (&self.parts, self.windows.size_ms);
        if parts.emit == EmitStrategy::OnWindowUpdate {
            parts.rows.forget(context, i64::MAX);
            return Ok(());
        }
        let told = context.clocks[parts.told];
        let untold = |told: i64| if told < 0 { 0 } else { (told - size_ms).max(0) + 1 };
        if told < closed && closed >= size_ms {
            parts.tell_closed(context, &self.next, untold(told), closed - size_ms, size_ms)?;
            context.advance(parts.told, Timestamp(closed));
        }
        parts.rows.forget(context, untold(context.clocks[parts.told]));
        Ok(())
    }
}
