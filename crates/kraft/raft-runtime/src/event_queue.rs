//! The events that wait for the quorum thread.

use crate::wire;
use network::PeerAddress;
use parking_lot::{Condvar, Mutex};
use protocol::messages::fetch_snapshot_request::FetchSnapshotRequest;
use protocol::messages::fetch_snapshot_response::FetchSnapshotResponse;
use raft::{RaftInput, Request, Response, SnapshotId};
use std::collections::VecDeque;
use std::sync::Arc;
use telemetry::{HardLimit, Metrics};
use tokio::sync::oneshot;
use types::{Clock, MonotonicTime, NodeId};

/// Maximum number of queued events. Further events are dropped, and their senders retry.
const MAX_QUEUED_EVENTS: usize = 10_000;

/// Batches of the metadata log, shared by all fetches that one append has completed.
pub(crate) type SharedRecords = Arc<Vec<u8>>;

/// Callback that sends the response to another node's request. The records of a fetch response are passed separately.
pub(crate) type ResponseCallback = Box<dyn FnOnce(Response, Option<SharedRecords>) + Send>;

/// An event for the quorum thread.
pub(crate) enum QuorumEvent {
    /// An input that is passed unchanged to the Raft core.
    Input(RaftInput),
    /// Another node has reported the address of the quorum leader.
    LeaderDiscovered { node: NodeId, address: PeerAddress },
    /// A request from another node.
    Request {
        from: NodeId,
        request: Request,
        respond: ResponseCallback,
    },
    /// A snapshot chunk from the leader; `chunk` is `None` if the fetch failed.
    SnapshotChunk {
        from: NodeId,
        snapshot: SnapshotId,
        chunk: Option<wire::SnapshotChunk>,
    },
    /// This node must resign if it is the leader.
    Resign,
    /// A FetchSnapshot request. The quorum thread reads the file, so that a network event loop does not block on it.
    ReadSnapshot {
        request: Box<FetchSnapshotRequest<'static>>,
        respond: oneshot::Sender<FetchSnapshotResponse<'static>>,
    },
}

/// The event queue of the quorum thread.
pub(crate) struct EventQueue {
    state: Mutex<EventQueueState>,
    wakeup: Condvar,
    metrics: Arc<Metrics>,
}

#[derive(Default)]
struct EventQueueState {
    events: VecDeque<QuorumEvent>,
    /// Whether the controller has records that still have to be written to the log file.
    has_deferred_writes: bool,
    is_closing: bool,
}

impl EventQueue {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Self {
        Self {
            state: Mutex::default(),
            wakeup: Condvar::new(),
            metrics,
        }
    }

    pub(crate) fn push(&self, event: QuorumEvent) {
        let mut state = self.state.lock();
        let is_full = state.events.len() >= MAX_QUEUED_EVENTS;
        if !is_full {
            state.events.push_back(event);
        }
        drop(state);

        self.metrics
            .limits
            .record(HardLimit::QuorumEvents, u64::from(is_full));
        self.wakeup.notify_one();
    }

    pub(crate) fn push_input(&self, input: RaftInput) {
        self.push(QuorumEvent::Input(input));
    }

    /// Waits until there is work or `deadline` has passed. Returns false instead if the queue has been closed.
    pub(crate) fn wait(&self, deadline: Option<MonotonicTime>, clock: &dyn Clock) -> bool {
        let mut state = self.state.lock();
        if state.is_closing {
            return false;
        }
        let has_deferred_writes = std::mem::take(&mut state.has_deferred_writes);
        if has_deferred_writes || !state.events.is_empty() {
            return true;
        }

        match deadline {
            Some(deadline) => {
                let timeout = deadline.since(clock.monotonic());
                let _timed_out = self.wakeup.wait_for(&mut state, timeout);
            }
            None => self.wakeup.wait(&mut state),
        }
        true
    }

    pub(crate) fn close(&self) {
        self.state.lock().is_closing = true;
        self.wakeup.notify_one();
    }

    pub(crate) fn take_all(&self) -> VecDeque<QuorumEvent> {
        std::mem::take(&mut self.state.lock().events)
    }

    /// Wakes the quorum thread, so that it writes the records that the controller has appended in memory to the log
    /// file, and continues a partition sweep.
    pub(crate) fn wake(&self) {
        self.state.lock().has_deferred_writes = true;
        self.wakeup.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::{EventQueue, MAX_QUEUED_EVENTS, QuorumEvent};
    use std::sync::Arc;

    #[test]
    fn dropped_events_are_counted() {
        let queue = EventQueue::new(Arc::default());
        (0..MAX_QUEUED_EVENTS + 2).for_each(|_| queue.push(QuorumEvent::Resign));
        assert_eq!(queue.state.lock().events.len(), MAX_QUEUED_EVENTS);
        assert!(
            queue
                .metrics
                .render(&|_| None)
                .contains("{limit=\"quorum_events\"} 2\n")
        );
    }
}
