//! Lets a windowed aggregation keep part of each window's state in a key-value store.

use crate::error::TaskError;
use crate::operators::processor::{KeyValueStore, ProcessorContext};
use crate::record::Headers;
use crate::runtime::context::{ProcessResult, RecordForwarder, TaskContext};
use std::convert::Infallible;
use std::sync::Arc;
use types::Timestamp;

/// Gives a [`WindowIndex`] access to its store. It cannot forward events.
pub type WindowIndexContext<'c, 't> = ProcessorContext<'c, 't, Vec<u8>, Infallible>;

/// Reports when the entries of a window can be deleted. Windows expire in segments, which are consecutively numbered
/// ranges of time. Each segment covers half of the default retention period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WindowSegments {
    /// The segment of the window that is being updated. A session moves to later segments as it grows.
    pub current: i64,
    /// The oldest retained segment. The windows in earlier segments are never updated or merged again.
    pub oldest_retained: i64,
}

type Update<V, A> = dyn Fn(&mut WindowIndexContext<'_, '_>, &V, &mut A, WindowSegments) -> ProcessResult
    + Send
    + Sync;

/// A step of a windowed aggregation that has access to a key-value store.
///
/// An aggregate is rewritten for each event, so it must stay small. Use an index for state that grows with the number
/// of events in a window, such as a set of distinct values.
pub struct WindowIndex<V, A> {
    pub(crate) store: usize,
    update: Arc<Update<V, A>>,
}

impl<V, A> Clone for WindowIndex<V, A> {
    fn clone(&self) -> Self {
        WindowIndex {
            store: self.store,
            update: self.update.clone(),
        }
    }
}

impl<V, A> WindowIndex<V, A> {
    /// Creates an index that calls `update` for each event and each window that accepts it.
    ///
    /// `update` receives the event's value and the window's aggregate, after sessions have been merged and the event
    /// has been added, and before the aggregate is stored. It must delete the entries of expired windows from `store`.
    /// If it returns an error, the task fails.
    pub fn new<SK, SV>(
        store: &KeyValueStore<SK, SV>,
        update: impl Fn(
            &mut WindowIndexContext<'_, '_>,
            &V,
            &mut A,
            WindowSegments,
        ) -> Result<(), TaskError>
        + Send
        + Sync
        + 'static,
    ) -> WindowIndex<V, A> {
        WindowIndex {
            store: store.0.store,
            update: Arc::new(update),
        }
    }

    pub(crate) fn apply(
        &self,
        context: &mut TaskContext<'_>,
        value: &V,
        now: Timestamp,
        aggregate: &mut A,
        segments: WindowSegments,
    ) -> ProcessResult {
        let next = RecordForwarder::new(&[]);
        let mut context = ProcessorContext {
            context,
            next: &next,
            now,
            headers: Headers::NONE,
        };

        (self.update)(&mut context, value, aggregate, segments)
    }
}
