//! The follower's side of a replication stream (`docs/rfcs/0011-rounds.md`). Each fetcher has one, on a connection of
//! its own, and hands it the partitions that only need appends.
//!
//! Two loops share the stream. One appends each frame as it arrives. The other waits until the frames so far are on
//! disk, and acknowledges them. A partition with any problem returns to the fetcher, which meets that problem too.

mod requests;
mod unstored;

use crate::context::ReplicationContext;
use crate::disk_sync::FetcherCommitState;
use crate::mailbox::FetcherMailbox;
use network::{PeerError, PeerTransport, PendingResponse};
use partition::partition::{FetchPosition, Partition, StreamedAppend};
use protocol::messages::replicate_request::ReplicateRequest;
use protocol::messages::replicate_response::ReplicateResponse;
use protocol::wire::Records;
use replication::{
    Entries, Entry, MalformedFrame, ResponseLimit, STREAM_DEPTH, Slot, StreamReceiver,
};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::{Duration, Instant};
use types::{ErrorCode, NodeId, Offset, TopicIdPartition};
use unstored::UnstoredFrames;

/// The settings that a stream shares with its fetcher.
pub(crate) struct StreamSettings {
    /// `replica.fetch.max.bytes`.
    pub(crate) partition_bytes_max: usize,
    /// `replica.fetch.wait.max.ms`.
    pub(crate) max_wait: Duration,
    /// `replica.socket.timeout.ms`.
    pub(crate) request_timeout: Duration,
}

/// A partition on the stream.
pub(crate) struct StreamedPartition {
    pub(crate) id: TopicIdPartition,
    pub(crate) partition: Arc<Partition>,
    /// The position at which it joins.
    pub(crate) position: FetchPosition,
    /// The tombstone removal offset that the leader has last reported.
    pub(crate) tombstone_removal: Option<Offset>,
}

/// Why a stream has ended.
#[derive(Debug)]
enum StreamEnd {
    NoListener,
    /// This node has registered again, so its acknowledgements would not count.
    NewBrokerEpoch,
    NoResponse(PeerError),
    Rejected(Option<ErrorCode>),
    Malformed,
}

impl From<MalformedFrame> for StreamEnd {
    fn from(_: MalformedFrame) -> Self {
        Self::Malformed
    }
}

/// The state of one stream, from its first request until it ends.
#[derive(Default)]
struct StreamState {
    receiver: StreamReceiver<StreamedPartition>,
    slots: BTreeMap<TopicIdPartition, Slot>,
    /// The broker epoch of the first request.
    broker_epoch: Option<i64>,
    in_flight: VecDeque<PendingResponse<ReplicateRequest>>,
    unstored: UnstoredFrames,
}

/// The streams from one leader to one fetcher, of which one is open at a time.
pub(crate) struct Stream {
    deps: Arc<ReplicationContext>,
    leader: NodeId,
    peers: Arc<dyn PeerTransport>,
    /// Receives the partitions that return to the fetcher.
    mailbox: Arc<FetcherMailbox>,
    commit_state: Rc<FetcherCommitState>,
    settings: StreamSettings,
    /// The limit of all frames in flight together.
    response_limit: RefCell<ResponseLimit>,
    state: RefCell<StreamState>,
    /// The bytes that partitions have appended while catching up, since they last waited for their disk.
    unsynced_bytes: Cell<usize>,
    /// See [`Stream::take_catch_up_bytes`].
    catch_up_bytes: Cell<usize>,
    /// Notified when a frame has been applied, or a partition has joined or left.
    has_work: Notify,
    has_request: Notify,
}

impl Stream {
    pub(crate) fn new(
        (deps, leader): (&Arc<ReplicationContext>, NodeId),
        peers: Arc<dyn PeerTransport>,
        (mailbox, commit_state): (&Arc<FetcherMailbox>, &Rc<FetcherCommitState>),
        settings: StreamSettings,
        response_limit: ResponseLimit,
    ) -> Self {
        Self {
            deps: Arc::clone(deps),
            leader,
            peers,
            mailbox: Arc::clone(mailbox),
            commit_state: Rc::clone(commit_state),
            settings,
            response_limit: RefCell::new(response_limit),
            state: RefCell::default(),
            unsynced_bytes: Cell::new(0),
            catch_up_bytes: Cell::new(0),
            has_work: Notify::new(),
            has_request: Notify::new(),
        }
    }

    /// Takes over a partition, which the fetcher must not touch until it is returned or has left. Returns false if the
    /// stream has no room.
    pub(crate) fn join(&self, streamed: StreamedPartition) -> bool {
        let mut state = self.state.borrow_mut();
        let id = streamed.id;
        let Some(slot) = state.receiver.join(streamed) else {
            return false;
        };

        let previous = state.slots.insert(id, slot);
        assert_eq!(previous, None, "{id:?} is on the stream already");
        self.has_work.notify_one();
        true
    }

    /// Returns the bytes that partitions have received while catching up, since the previous call. One that returns to
    /// the fetcher is at most that far ahead of its disk.
    pub(crate) fn take_catch_up_bytes(&self) -> usize {
        self.catch_up_bytes.take()
    }

    /// Returns whether a partition is on the stream.
    pub(crate) fn contains(&self, id: TopicIdPartition) -> bool {
        self.state.borrow().slots.contains_key(&id)
    }

    /// Takes a partition off the stream, unless `current` is the same replica in the same leader epoch.
    pub(crate) fn leave_unless_unchanged(
        &self,
        id: TopicIdPartition,
        current: Option<&Arc<Partition>>,
    ) {
        let mut state = self.state.borrow_mut();
        let Some(&slot) = state.slots.get(&id) else {
            return;
        };

        let is_unchanged =
            current
                .zip(state.receiver.partition(slot))
                .is_some_and(|(current, streamed)| {
                    Arc::ptr_eq(current, &streamed.partition)
                        && current.leader_and_epoch()
                            == (self.leader, streamed.position.leader_epoch)
                });
        if !is_unchanged {
            state.slots.remove(&id);
            state.receiver.leave(slot);
            self.has_work.notify_one();
        }
    }

    /// Replicates the partitions on the stream. Whenever a stream ends, returns all of them to the fetcher.
    pub(crate) async fn run(&self) {
        loop {
            let end = tokio::select! {
                biased;
                end = self.receive_frames() => end,
                end = self.acknowledge_frames() => end,
            };
            tracing::debug!(leader = %self.leader, ?end, "the replication stream has ended");

            match end {
                StreamEnd::NoResponse(PeerError::TimedOut) => {
                    self.response_limit.borrow_mut().on_timeout()
                }
                StreamEnd::Rejected(code) if code != Some(ErrorCode::InvalidRequest) => {
                    tracing::warn!(leader = %self.leader, ?code, "the leader has rejected the replication stream");
                }
                _ => {}
            }

            self.mailbox
                .report_returned(self.state.take().slots.into_keys());
        }
    }

    /// Applies each frame as it arrives.
    async fn receive_frames(&self) -> StreamEnd {
        loop {
            let next = self.state.borrow_mut().in_flight.pop_front();
            let Some(pending) = next else {
                self.has_request.notified().await;
                continue;
            };

            let started_at = Instant::now();
            match pending
                .response(|frame| self.apply_frame(&frame, started_at.elapsed()))
                .await
            {
                Ok(Ok(())) => self.has_work.notify_one(),
                Ok(Err(end)) => return end,
                Err(error) => return StreamEnd::NoResponse(error),
            }
        }
    }

    /// Appends the batches of a frame, for which the stream has waited `elapsed`, directly from its buffer.
    fn apply_frame(
        &self,
        frame: &ReplicateResponse<'_>,
        elapsed: Duration,
    ) -> Result<(), StreamEnd> {
        if frame.error_code != ErrorCode::None.code() {
            return Err(StreamEnd::Rejected(ErrorCode::from_code(frame.error_code)));
        }

        let clock = &self.deps.context.clock;
        let wall_time = clock.wall_time();
        let now = clock.monotonic();
        let state = &mut *self.state.borrow_mut();

        let ranges = frame.ranges.iter().map(|range| {
            let batches: &[u8] = match &range.records {
                Records::Bytes(bytes) => bytes,
                Records::Null | Records::FileRegionLen(_) => &[],
            };
            Ok(Entry {
                slot: Slot(range.slot),
                high_watermark: Offset(range.high_watermark),
                offsets: Offset(range.start_offset)..Offset(range.end_offset),
                batches,
            })
        });

        let mut bytes = 0;
        let mut entries = Entries(&frame.entries).chain(ranges).peekable();
        while let Some(entry) = entries.next() {
            let entry = entry?;
            bytes += entry.batches.len();
            if entry.offsets.end < entry.high_watermark {
                self.catch_up_bytes
                    .update(|total| total + entry.batches.len());
            }

            if let Some(Ok(next)) = entries.peek()
                && let Some(streamed) = state.receiver.partition(next.slot)
            {
                streamed.partition.prefetch();
            }

            let Some(streamed) = state.receiver.partition(entry.slot) else {
                continue;
            };
            let context = StreamedAppend {
                leader_epoch: streamed.position.leader_epoch,
                log_start: streamed.position.log_start,
                wall_time,
                now,
            };

            let is_appended = self.deps.throttle_delay(&streamed.partition).is_none()
                && state.unstored.append(&streamed.partition, &entry, &context);
            if !is_appended {
                let left = state.receiver.leave(entry.slot);
                self.return_to_fetcher(state, left);
            }
        }

        for &slot in &frame.released_slots {
            let released = state.receiver.on_released(Slot(slot));
            self.return_to_fetcher(state, released);
        }

        state
            .receiver
            .on_frame(frame.entries.is_empty() && frame.ranges.is_empty());
        let in_flight_bytes = bytes * STREAM_DEPTH as usize;
        self.response_limit.borrow_mut().on_response(
            in_flight_bytes,
            elapsed,
            self.settings.max_wait,
        );
        Ok(())
    }

    fn return_to_fetcher(&self, state: &mut StreamState, streamed: Option<StreamedPartition>) {
        if let Some(StreamedPartition { id, .. }) = streamed {
            state.slots.remove(&id);
            self.mailbox.report_returned([id]);
        }
    }

    /// Acknowledges the frames once they are on disk, and sends the other requests that are due.
    async fn acknowledge_frames(&self) -> StreamEnd {
        let mut frames = UnstoredFrames::default();

        loop {
            self.has_work.notified().await;

            let count = {
                let mut state = self.state.borrow_mut();
                std::mem::swap(&mut frames, &mut state.unstored);
                state.receiver.received_count()
            };
            let lost = frames.store(self).await;

            let state = &mut *self.state.borrow_mut();
            for (slot, partition) in lost {
                let is_same =
                    |streamed: &StreamedPartition| Arc::ptr_eq(&streamed.partition, &partition);
                if state.receiver.partition(slot).is_some_and(is_same) {
                    let left = state.receiver.leave(slot);
                    self.return_to_fetcher(state, left);
                }
            }

            state.receiver.on_stored(count);
            if let Err(end) = self.send_requests(state) {
                return end;
            }
        }
    }
}
