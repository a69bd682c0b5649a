//! Memory for partially received requests, shared by all connections of a node (`queued.max.request.bytes`, S03).
//!
//! Every connection has a free allowance of [`BUFFER_BYTES`](crate::pool::BUFFER_BYTES), so small requests never wait
//! for others. Buffer capacity beyond that is charged here. When the budget is exhausted, a connection that needs more
//! stops reading and waits. Released memory goes to the waiting connections: first those with frames of up to
//! [`SMALL_FRAME_BYTES`], and otherwise in arrival order.
//!
//! This cannot deadlock. While any connection waits, those that hold memory must keep receiving at a minimum rate or be
//! closed (see `ReceiveBuffer::held_until`). If all holders are themselves waiting, the first may exceed the limit
//! until its frame is complete, one connection at a time. Total usage is therefore at most the limit, plus one frame,
//! plus each connection's allowance.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Waker};

/// The largest request that producers send by default (`max.request.size` is 1 MiB), plus room for overhead.
const SMALL_FRAME_BYTES: usize = (1 << 20) + (64 << 10);

/// A position in the wait queue: whether the frame is large, and its arrival number.
type WaitQueuePosition = (bool, u64);

/// The request memory budget of one node.
#[derive(Debug)]
pub struct RequestMemory {
    limit: usize,
    state: Mutex<State>,
    /// A copy of `state.waiting.len()` that can be read without the lock.
    waiting: AtomicUsize,
}

#[derive(Debug, Default)]
struct State {
    used: usize,
    /// Number of connections that hold memory and are not waiting for more.
    active: usize,
    waiting: BTreeMap<WaitQueuePosition, Waker>,
    arrivals: u64,
}

impl RequestMemory {
    /// Creates a budget of `limit` bytes.
    #[must_use]
    pub fn new(limit: usize) -> Arc<RequestMemory> {
        Arc::new(RequestMemory { limit, state: Mutex::default(), waiting: AtomicUsize::new(0) })
    }

    /// Returns the bytes currently held by partially received requests.
    #[must_use]
    pub fn used(&self) -> usize {
        self.state.lock().used
    }

    /// Returns the number of connections that have stopped reading until memory is released.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    fn wake_first(&self, state: &State) {
        self.waiting.store(state.waiting.len(), Ordering::Relaxed);
        if let Some(first) = state.waiting.values().next() {
            first.wake_by_ref();
        }
    }
}

/// The result of a request for more memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Grant {
    /// The memory may be allocated.
    Given,
    /// The memory is not available now. A connection that chose to wait is woken when it should retry.
    Refused,
}

/// One connection's share of the request memory. Dropping it releases the memory.
#[derive(Debug, Default)]
pub(crate) struct RequestReservation {
    /// The budget, or `None` for client connections, which are not charged.
    memory: Option<Arc<RequestMemory>>,
    bytes: usize,
    /// The position in the wait queue, while waiting.
    place: Option<WaitQueuePosition>,
    /// Whether this connection may exceed the limit until its frame is complete.
    finishing: bool,
}

impl RequestReservation {
    pub(crate) fn of(memory: &Arc<RequestMemory>) -> RequestReservation {
        RequestReservation { memory: Some(Arc::clone(memory)), ..RequestReservation::default() }
    }

    /// Returns the number of bytes held.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether this connection is in the wait queue.
    pub(crate) fn is_waiting(&self) -> bool {
        self.place.is_some()
    }

    /// Returns whether any connection is in the wait queue.
    pub(crate) fn is_wanted(&self) -> bool {
        self.memory.as_ref().is_some_and(|memory| memory.waiting() > 0)
    }

    /// Requests a total of `bytes` for a frame of `frame` bytes. With `wait`, joins the wait queue if the memory is not
    /// available.
    pub(crate) fn grow(&mut self, bytes: usize, frame: usize, wait: Option<&Context<'_>>) -> Grant {
        let Some(memory) = self.memory.clone() else { return Grant::Given };
        if bytes <= self.bytes {
            return Grant::Given;
        }
        let more = bytes - self.bytes;
        let state = &mut *memory.state.lock();
        let place = self.place.unwrap_or((frame > SMALL_FRAME_BYTES, state.arrivals));
        let is_first = state.waiting.keys().next().is_none_or(|first| place <= *first);
        if self.finishing || (is_first && state.used.saturating_add(more) <= memory.limit) {
            self.take(&memory, state, more);
            return Grant::Given;
        }
        let Some(cx) = wait else { return Grant::Refused };
        if self.place.is_none() {
            state.arrivals += 1;
            state.active -= usize::from(self.bytes > 0);
            self.place = Some(place);
        }
        state.waiting.insert(place, cx.waker().clone());
        if state.active > 0 {
            memory.waiting.store(state.waiting.len(), Ordering::Relaxed);
            return Grant::Refused;
        }
        // All connections that hold memory wait, so none would ever release any.
        if state.waiting.keys().next() == Some(&place) {
            self.finishing = true;
            self.take(&memory, state, more);
            return Grant::Given;
        }
        memory.wake_first(state);
        Grant::Refused
    }

    fn take(&mut self, memory: &RequestMemory, state: &mut State, more: usize) {
        if let Some(place) = self.place.take() {
            state.waiting.remove(&place);
            state.active += 1;
        } else {
            state.active += usize::from(self.bytes == 0);
        }
        self.bytes += more;
        state.used += more;
        memory.wake_first(state);
    }

    /// Ends the permission to exceed the limit, which applied only to the completed frame.
    pub(crate) fn frame_is_whole(&mut self) {
        self.finishing = false;
    }

    /// Releases the memory held beyond `bytes`.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        let Some(memory) = self.memory.as_ref().filter(|_| bytes < self.bytes) else { return };
        let state = &mut *memory.state.lock();
        state.used -= self.bytes - bytes;
        state.active -= usize::from(bytes == 0 && self.place.is_none());
        self.bytes = bytes;
        memory.wake_first(state);
    }
}

impl Drop for RequestReservation {
    fn drop(&mut self) {
        if let (Some(memory), Some(place)) = (&self.memory, self.place) {
            let state = &mut *memory.state.lock();
            state.waiting.remove(&place);
            // Count it as active again, since `shrink` below releases its memory.
            state.active += usize::from(self.bytes > 0);
            self.place = None;
            memory.wake_first(state);
        }
        self.shrink(0);
    }
}

#[cfg(test)]
mod tests;
