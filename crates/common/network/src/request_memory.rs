//! Memory for partially received requests, shared by all connections of a node (`queued.max.request.bytes`, S03 in
//! docs/internals/attacks.md).
//!
//! Every connection may use [`BUFFER_BYTES`](crate::buffer_pool::BUFFER_BYTES) without a reservation, so small requests
//! never wait for memory. Buffer capacity beyond that counts against this budget. When the budget is exhausted, a
//! connection that needs more stops reading and waits. Released memory goes first to waiting connections whose frames
//! are at most [`SMALL_FRAME_BYTES`], and otherwise in arrival order.
//!
//! Waiting cannot deadlock. While any connection waits, the connections that hold memory must keep receiving at a
//! minimum rate or be closed (see `ReceiveBuffer::slow_peer_deadline`). If all connections that hold memory are
//! themselves waiting, the first one in the queue may exceed the limit until its frame is complete. Only one connection
//! may do so at a time. Total usage is therefore at most the limit, plus one frame, plus `BUFFER_BYTES` per connection.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Waker};

/// The largest request that producers send by default (`max.request.size` is 1 MiB), plus room for overhead.
const SMALL_FRAME_BYTES: usize = (1 << 20) + (64 << 10);

/// The sort key of the queue of connections waiting for memory: whether the frame is large, and then the arrival
/// sequence number. Small frames therefore come first.
type WaitQueuePosition = (bool, u64);

/// The request memory budget of one node.
#[derive(Debug)]
pub struct RequestMemory {
    limit: usize,
    state: Mutex<RequestMemoryState>,
    /// The length of the wait queue, duplicated here so that it can be read without the lock.
    waiter_count: AtomicUsize,
}

#[derive(Debug, Default)]
struct RequestMemoryState {
    used_bytes: usize,
    /// Number of connections that hold memory and are not waiting for more.
    active: usize,
    waiters: BTreeMap<WaitQueuePosition, Waker>,
    next_waiter_seq: u64,
}

impl RequestMemoryState {
    fn first_waiter(&self) -> Option<WaitQueuePosition> {
        self.waiters.keys().next().copied()
    }
}

impl RequestMemory {
    /// Creates a budget of `limit` bytes.
    #[must_use]
    pub fn new(limit: usize) -> Arc<RequestMemory> {
        Arc::new(RequestMemory {
            limit,
            state: Mutex::default(),
            waiter_count: AtomicUsize::new(0),
        })
    }

    /// Returns the bytes currently held by partially received requests.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.state.lock().used_bytes
    }

    /// Returns the number of connections that have stopped reading until memory is released.
    #[must_use]
    pub fn waiter_count(&self) -> usize {
        self.waiter_count.load(Ordering::Relaxed)
    }

    fn wake_first_waiter(&self, state: &RequestMemoryState) {
        self.waiter_count
            .store(state.waiters.len(), Ordering::Relaxed);
        if let Some(first) = state.waiters.values().next() {
            first.wake_by_ref();
        }
    }
}

/// The result of a request for more memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReserveOutcome {
    /// The memory may be allocated.
    Granted,
    /// The memory is not available now. A connection that chose to wait is woken when it should retry.
    Unavailable,
}

/// One connection's share of the request memory. Dropping it releases the memory.
#[derive(Debug, Default)]
pub(crate) struct RequestReservation {
    /// The budget, or `None` for client connections, which are not charged.
    memory: Option<Arc<RequestMemory>>,
    bytes: usize,
    /// The position in the wait queue, while waiting.
    queue_position: Option<WaitQueuePosition>,
    /// Whether this connection may exceed the limit until its frame is complete.
    may_exceed_limit: bool,
}

impl RequestReservation {
    pub(crate) fn new(memory: &Arc<RequestMemory>) -> RequestReservation {
        RequestReservation {
            memory: Some(Arc::clone(memory)),
            ..RequestReservation::default()
        }
    }

    /// Returns the number of bytes held.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether this connection is in the wait queue.
    pub(crate) fn is_waiting(&self) -> bool {
        self.queue_position.is_some()
    }

    /// Returns whether any connection is in the wait queue.
    pub(crate) fn has_waiters(&self) -> bool {
        self.memory
            .as_ref()
            .is_some_and(|memory| memory.waiter_count() > 0)
    }

    /// Tries to grow this reservation to `bytes` in total, for a frame whose size is `frame` bytes. If the memory is
    /// not available and `wait` is given, the connection joins the wait queue.
    pub(crate) fn grow(
        &mut self,
        bytes: usize,
        frame: usize,
        wait: Option<&Context<'_>>,
    ) -> ReserveOutcome {
        let Some(memory) = self.memory.clone() else {
            return ReserveOutcome::Granted;
        };
        if bytes <= self.bytes {
            return ReserveOutcome::Granted;
        }

        let extra_bytes = bytes - self.bytes;
        let state = &mut *memory.state.lock();
        let is_large_frame = frame > SMALL_FRAME_BYTES;
        let position = self
            .queue_position
            .unwrap_or((is_large_frame, state.next_waiter_seq));

        // Even a request that fits must not overtake a waiter that is ahead of it, or that one could starve.
        let is_first = state.first_waiter().is_none_or(|first| position <= first);
        let fits = state.used_bytes.saturating_add(extra_bytes) <= memory.limit;
        if self.may_exceed_limit || (is_first && fits) {
            self.acquire(&memory, state, extra_bytes);
            return ReserveOutcome::Granted;
        }

        let Some(cx) = wait else {
            return ReserveOutcome::Unavailable;
        };
        self.join_wait_queue(state, position, cx);
        self.grant_if_deadlocked(&memory, state, extra_bytes)
    }

    /// Lets this waiting connection exceed the limit, if it is the first waiter and every connection that holds memory
    /// is waiting for more. None of them would ever release any otherwise.
    fn grant_if_deadlocked(
        &mut self,
        memory: &RequestMemory,
        state: &mut RequestMemoryState,
        extra_bytes: usize,
    ) -> ReserveOutcome {
        let is_deadlocked = state.active == 0;
        if !is_deadlocked {
            memory
                .waiter_count
                .store(state.waiters.len(), Ordering::Relaxed);
            return ReserveOutcome::Unavailable;
        }

        if state.first_waiter() != self.queue_position {
            // The first waiter breaks the deadlock when it tries again.
            memory.wake_first_waiter(state);
            return ReserveOutcome::Unavailable;
        }

        self.may_exceed_limit = true;
        self.acquire(memory, state, extra_bytes);
        ReserveOutcome::Granted
    }

    /// Adds this connection to the wait queue, or updates its waker if it is already there.
    fn join_wait_queue(
        &mut self,
        state: &mut RequestMemoryState,
        position: WaitQueuePosition,
        cx: &Context<'_>,
    ) {
        if self.queue_position.is_none() {
            state.next_waiter_seq += 1;
            if self.bytes > 0 {
                state.active -= 1;
            }
            self.queue_position = Some(position);
        }

        state.waiters.insert(position, cx.waker().clone());
    }

    fn acquire(
        &mut self,
        memory: &RequestMemory,
        state: &mut RequestMemoryState,
        extra_bytes: usize,
    ) {
        if let Some(position) = self.queue_position.take() {
            state.waiters.remove(&position);
            state.active += 1;
        } else if self.bytes == 0 {
            state.active += 1;
        }

        self.bytes += extra_bytes;
        state.used_bytes += extra_bytes;
        memory.wake_first_waiter(state);
    }

    /// Revokes this connection's permission to exceed the memory limit, which was granted only for the frame that has
    /// just completed.
    pub(crate) fn on_frame_complete(&mut self) {
        self.may_exceed_limit = false;
    }

    /// Releases the memory held beyond `bytes`.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        let Some(memory) = &self.memory else {
            return;
        };
        if bytes >= self.bytes {
            return;
        }

        let state = &mut *memory.state.lock();
        state.used_bytes -= self.bytes - bytes;
        if bytes == 0 && !self.is_waiting() {
            state.active -= 1;
        }
        self.bytes = bytes;

        memory.wake_first_waiter(state);
    }
}

impl Drop for RequestReservation {
    fn drop(&mut self) {
        if let (Some(memory), Some(position)) = (&self.memory, self.queue_position) {
            let state = &mut *memory.state.lock();
            state.waiters.remove(&position);
            // Count the connection as active again, since it has left the wait queue. This keeps `active` correct,
            // because the `shrink` call below decrements it when it releases the memory.
            if self.bytes > 0 {
                state.active += 1;
            }
            self.queue_position = None;
            memory.wake_first_waiter(state);
        }

        self.shrink(0);
    }
}

#[cfg(test)]
mod tests;
