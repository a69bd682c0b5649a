//! Builds and sends the requests of a stream.

use super::{Stream, StreamEnd, StreamState, StreamedPartition};
use protocol::messages::replicate_request::{JoinedSlot, ReplicateRequest};
use replication::{STREAM_DEPTH, Slot, StreamRequest};
use std::sync::atomic::Ordering;

const REPLICATE_VERSION: i16 = 0;
/// The shortest time for which an idle stream waits for a frame, in milliseconds. A frame is sent as soon as it has
/// anything, so a shorter wait would only make the stream spin.
const MIN_WAIT_MS: i32 = 10;

impl Stream {
    /// Returns the size limit of one frame in bytes.
    fn frame_bytes_max(&self) -> usize {
        self.response_limit
            .borrow()
            .bytes()
            .div_ceil(STREAM_DEPTH as usize)
    }

    /// Sends the requests that are due.
    pub(super) fn send_requests(&self, state: &mut StreamState) -> Result<(), StreamEnd> {
        let context = &self.deps.context;
        let mut address = None;

        while let Some(due) = state.receiver.next_request() {
            let broker_epoch = context.epoch.load(Ordering::Acquire);
            if *state.broker_epoch.get_or_insert(broker_epoch) != broker_epoch {
                return Err(StreamEnd::NewBrokerEpoch);
            }

            if address.is_none() {
                address = context.broker_address(self.leader);
            }
            let address = address.as_ref().ok_or(StreamEnd::NoListener)?;

            let request = self.build_request(state, &due, broker_epoch);
            let timeout = self.settings.max_wait + self.settings.request_timeout;
            let pending = self
                .peers
                .start_request(address, &request, REPLICATE_VERSION, timeout);

            state
                .in_flight
                .push_back(pending.map_err(StreamEnd::NoResponse)?);
            self.has_request.notify_one();
        }

        Ok(())
    }

    fn build_request(
        &self,
        state: &StreamState,
        due: &StreamRequest,
        broker_epoch: i64,
    ) -> ReplicateRequest {
        let to_i32 = |bytes: usize| i32::try_from(bytes).unwrap_or(i32::MAX);
        let max_wait_ms = i32::try_from(self.settings.max_wait.as_millis()).unwrap_or(i32::MAX);

        let joined = due.joined.iter().map(|&slot| {
            let streamed = state
                .receiver
                .partition(slot)
                .expect("the slot has just joined");
            joined_slot(slot, streamed)
        });

        ReplicateRequest {
            replica_id: self.deps.context.node_id.0,
            replica_epoch: broker_epoch,
            sequence: due.sequence.cast_signed(),
            stored_frames: due.stored_count.cast_signed(),
            max_wait_ms: max_wait_ms.max(MIN_WAIT_MS),
            max_bytes: to_i32(self.frame_bytes_max()),
            partition_max_bytes: to_i32(self.settings.partition_bytes_max),
            left_slots: due.left.iter().map(|slot| slot.0).collect(),
            joined_slots: joined.collect(),
            ..ReplicateRequest::default()
        }
    }
}

fn joined_slot(slot: Slot, streamed: &StreamedPartition) -> JoinedSlot {
    let position = &streamed.position;

    JoinedSlot {
        slot: slot.0,
        topic_id: streamed.id.topic_id,
        partition_index: streamed.id.partition.0,
        leader_epoch: position.leader_epoch.0,
        log_end_offset: position.log_end.0,
        last_epoch: position.last_epoch.0,
        log_start_offset: position.log_start.0,
        tombstone_removal_offset: streamed.tombstone_removal.map_or(-1, |offset| offset.0),
        ..JoinedSlot::default()
    }
}
