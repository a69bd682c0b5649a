//! Replicate: the leader's side of a follower's stream (`docs/rfcs/0011-rounds.md`).
//!
//! A stream belongs to its connection. A request's acknowledgement is applied when it arrives, and its response is the
//! next frame after those of the earlier requests.

use super::record_sets::RecordSets;
use crate::Broker;
use crate::request::caller::Caller;
use crate::request::response_room::Copying;
use crate::request::session::Session;
use config::keys;
use network::{ConnectionContext, OutgoingResponse, ProtocolError, Reply};
use partition::keys::partition_key;
use partition::partition::{Frame, FrameLimits, KnownOffsets, Partition, StreamJoin, StreamSource};
use protocol::messages::replicate_request::{JoinedSlot, ReplicateRequest};
use protocol::messages::replicate_response::{ReplicateResponse, ReplicatedRange};
use replica_fetcher::ReplicationRole;
use replication::{FollowerIdentity, Slot, StreamError};
use std::borrow::Cow;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use telemetry::{RequestKind, RequestPhase};
use types::{ApiError, BrokerEpoch, ErrorCode, LeaderEpoch, MonotonicTime, NodeId, Offset};

/// A request that waits for its frame.
struct FrameRequest {
    broker: Arc<Broker>,
    caller: Caller,
    source: Rc<RefCell<StreamSource>>,
    sequence: u64,
    limits: FrameLimits,
    /// Counts from the request's arrival, so that the waits of the requests in flight do not add up.
    deadline: MonotonicTime,
}

/// Applies a follower's acknowledgement and its changes of slots, and responds with a frame.
pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    connection: &mut ConnectionContext<Session>,
    request: &ReplicateRequest,
) -> Reply {
    // Operators see a follower's traffic in one place, whichever way it replicates.
    caller.trace(|trace| trace.set_kind(RequestKind::FollowerFetch));
    connection.session.on_node_request(caller);

    match accept(broker, caller, &mut connection.session, request) {
        Ok(accepted) => Reply::Deferred(Box::pin(accepted.respond())),
        Err(error) => {
            connection.session.replace_stream(None);

            let reason = format!("the replication stream has ended: {error:?}");
            caller.reply_error(request, &ApiError::new(ErrorCode::InvalidRequest, reason))
        }
    }
}

/// Applies a request to the connection's stream, or to a new one.
fn accept(
    broker: &Arc<Broker>,
    caller: &Caller,
    session: &mut Session,
    request: &ReplicateRequest,
) -> Result<FrameRequest, StreamError> {
    let context = &broker.context;
    let follower = FollowerIdentity {
        node: NodeId(request.replica_id),
        broker_epoch: BrokerEpoch(request.replica_epoch),
    };
    let count = |number: i64| u64::try_from(number).map_err(|_| StreamError::OutOfSequence);
    let bytes = |number: i32| {
        usize::try_from(number)
            .unwrap_or(0)
            .min(context.config.fetch_bytes_max)
    };

    let sequence = count(request.sequence)?;
    let limits = FrameLimits {
        frame_bytes: bytes(request.max_bytes),
        range_bytes: bytes(request.partition_max_bytes),
        range_count: usize::MAX,
    };

    if sequence == 0 {
        let source = StreamSource::new(follower, context.config.rack_aware_fetch);
        session.replace_stream(Some(source));
    }
    let source = session
        .stream()
        .filter(|source| source.borrow().follower() == follower)
        .ok_or(StreamError::OutOfSequence)?;

    let propose = |id, partition: &Arc<Partition>| {
        let lag_max_ms = context.config.get(keys::REPLICA_LAG_TIME_MAX_MS);
        let image = context.quorum.borrow_image();
        let queue = &broker.replicas.alter_partition_queue;
        queue.maybe_propose(id, partition, &image, context.clock.monotonic(), lag_max_ms);
    };
    let left = request.left_slots.iter().copied().map(Slot);
    let counts = (sequence, count(request.stored_frames)?);
    source
        .borrow_mut()
        .on_request(counts, limits, left, propose)?;

    for joined in &request.joined_slots {
        let partition = broker
            .replica_manager
            .partitions
            .get(joined.topic_id, joined.partition_index);
        source
            .borrow_mut()
            .join(&to_join(joined), partition.as_ref())?;
    }

    Ok(FrameRequest {
        broker: Arc::clone(broker),
        caller: caller.clone(),
        source,
        sequence,
        limits,
        deadline: context
            .clock
            .monotonic()
            .plus_millis(request.max_wait_ms.into()),
    })
}

fn to_join(joined: &JoinedSlot) -> StreamJoin {
    let removal_offset = joined.tombstone_removal_offset;

    StreamJoin {
        slot: Slot(joined.slot),
        id: partition_key(joined.topic_id, joined.partition_index),
        leader_epoch: LeaderEpoch(joined.leader_epoch),
        log_end: Offset(joined.log_end_offset),
        last_epoch: LeaderEpoch(joined.last_epoch),
        known: KnownOffsets {
            log_start: Offset(joined.log_start_offset),
            tombstone_removal: (removal_offset >= 0).then_some(Offset(removal_offset)),
        },
    }
}

impl FrameRequest {
    /// Waits for the earlier requests, and then for something to send or until the follower's deadline.
    async fn respond(self) -> Option<OutgoingResponse> {
        self.caller.trace(|trace| trace.enter(RequestPhase::Wait));
        self.wait_for_turn().await;

        let manager = &self.broker.replica_manager;
        let clock = &manager.context.clock;
        let signal = Arc::clone(self.source.borrow().signal());

        let mut now = clock.monotonic();
        let deadline = self.deadline;
        loop {
            if let Some(response) = self.try_respond(now, now >= deadline) {
                return response
                    .inspect_err(|reason| tracing::error!(%reason, "failed to encode the Replicate response"))
                    .ok();
            }

            let next_report = self.source.borrow().next_deadline();
            let until = next_report.map_or(deadline, |time| time.min(deadline));
            manager
                .wait_for_signal(self.caller.timers(), &signal, until)
                .await;
            now = clock.monotonic();
        }
    }

    /// Returns once the earlier requests have their frames. A connection polls a deferred response once at the start,
    /// and again when all earlier ones are ready.
    async fn wait_for_turn(&self) {
        std::future::poll_fn(|cx| {
            if self.source.borrow().is_turn_of(self.sequence) {
                return Poll::Ready(());
            }

            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }

    /// Returns the response, unless the frame would be empty and is not `is_due`.
    fn try_respond(
        &self,
        now: MonotonicTime,
        is_due: bool,
    ) -> Option<Result<OutgoingResponse, ProtocolError>> {
        let mut source = self.source.borrow_mut();
        let follower = source.follower().node;
        let is_throttled = |partition: &Partition| self.is_throttled(partition, follower, now);

        let room = self.broker.response_resources.follower_room();
        let limits = FrameLimits {
            frame_bytes: self.limits.frame_bytes.min(room.read_bytes_max()),
            range_count: room.segments_left(),
            ..self.limits
        };

        match source.next_frame(now, limits, is_due, is_throttled) {
            Ok(frame) => {
                let frame = frame?;
                self.caller
                    .trace(|trace| trace.enter_at(RequestPhase::Process, now));
                Some(self.encode(frame, room.copying()))
            }
            Err(_) => {
                let response = ReplicateResponse {
                    error_code: ErrorCode::InvalidRequest.code(),
                    ..ReplicateResponse::default()
                };
                Some(self.caller.encode(&response, Vec::new()))
            }
        }
    }

    fn is_throttled(&self, partition: &Partition, follower: NodeId, now: MonotonicTime) -> bool {
        let throttle = &self.broker.replicas.throttle;
        if !throttle.is_enabled() {
            return false;
        }

        let image = self.broker.context.quorum.borrow_image();
        throttle
            .required_delay(
                ReplicationRole::Leader,
                &image,
                &partition.tp,
                follower,
                now,
            )
            .is_some()
    }

    fn encode(
        &self,
        frame: Frame<'_>,
        copying: Copying,
    ) -> Result<OutgoingResponse, ProtocolError> {
        let slices = frame.ranges.iter().map(|range| &range.slice);
        let mut copies = RecordSets::buffer_for(slices, copying);
        let mut record_sets = RecordSets::new(&mut copies, copying);

        let mut ranges = Vec::with_capacity(frame.ranges.len());
        for range in frame.ranges {
            ranges.push(ReplicatedRange {
                slot: range.slot.0,
                high_watermark: range.high_watermark.0,
                start_offset: range.offsets.start.0,
                end_offset: range.offsets.end.0,
                records: record_sets.add_slice(range.slice)?,
                ..ReplicatedRange::default()
            });
        }

        let response = ReplicateResponse {
            entries: Cow::Borrowed(frame.entries),
            ranges,
            released_slots: frame.released.iter().map(|slot| slot.0).collect(),
            ..ReplicateResponse::default()
        };
        Ok(OutgoingResponse {
            is_inter_broker: true,
            ..self.caller.encode(&response, record_sets.into_files())?
        })
    }
}
