//! The follower's end of a stream. `P` is the caller's handle of a partition.
//!
//! Invariants:
//!
//! - A request that acknowledges a frame, or an earlier request, names every slot of which that frame was not stored.
//! - A slot is reused only after the leader has released it, so an entry is never applied to another partition.

use super::{MAX_SLOTS, STREAM_DEPTH, Slot};
use std::collections::VecDeque;

/// The number of partitions that join with one request. The leader locks them all without yielding.
const MAX_JOINS_PER_REQUEST: usize = 10_000;

enum SlotState<P> {
    Free,
    /// The leader has not been told yet.
    Joining(P),
    Joined(P),
    /// Frames in flight may still have entries, which are ignored.
    Left,
}

/// What the next request must say.
#[derive(Debug, PartialEq, Eq)]
pub struct StreamRequest {
    /// The number of earlier requests.
    pub sequence: u64,
    /// The number of frames that are acknowledged.
    pub stored_count: u64,
    /// The slots that the follower has left.
    pub left: Vec<Slot>,
    /// The slots of the partitions that join.
    pub joined: Vec<Slot>,
}

/// The follower's end of a stream.
pub struct StreamReceiver<P> {
    slots: Vec<SlotState<P>>,
    free: Vec<Slot>,
    /// May list a slot that has been left, or even reused, before it was sent.
    joining: VecDeque<Slot>,
    left: Vec<Slot>,
    partition_count: usize,
    requested_count: u64,
    received_count: u64,
    stored_count: u64,
    /// The number of frames up to the last one that was not empty.
    awaited_count: u64,
    acknowledged_count: u64,
}

impl<P> Default for StreamReceiver<P> {
    fn default() -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
            joining: VecDeque::new(),
            left: Vec::new(),
            partition_count: 0,
            requested_count: 0,
            received_count: 0,
            stored_count: 0,
            awaited_count: 0,
            acknowledged_count: 0,
        }
    }
}

impl<P> StreamReceiver<P> {
    /// Gives a partition a slot, with which it joins in one of the next requests. Returns `None` if there is none.
    pub fn join(&mut self, partition: P) -> Option<Slot> {
        let slot = match self.free.pop() {
            Some(slot) => slot,
            None if self.slots.len() < MAX_SLOTS => {
                self.slots.push(SlotState::Free);
                Slot(i32::try_from(self.slots.len() - 1).expect("the number of slots is limited"))
            }
            None => return None,
        };

        self.slots[slot.index()] = SlotState::Joining(partition);
        self.joining.push_back(slot);
        self.partition_count += 1;
        Some(slot)
    }

    /// Returns the partition to which the entries of `slot` apply, or `None` if they must be ignored.
    #[must_use]
    pub fn partition(&self, slot: Slot) -> Option<&P> {
        match self.slots.get(slot.index())? {
            SlotState::Joined(partition) => Some(partition),
            SlotState::Free | SlotState::Joining(_) | SlotState::Left => None,
        }
    }

    /// Takes a partition off the stream, and returns it. Nothing that has not been acknowledged yet will be, for it.
    pub fn leave(&mut self, slot: Slot) -> Option<P> {
        let state = self.slots.get_mut(slot.index())?;

        let partition = match std::mem::replace(state, SlotState::Left) {
            SlotState::Joined(partition) => {
                self.left.push(slot);
                partition
            }
            SlotState::Joining(partition) => {
                *state = SlotState::Free;
                self.free.push(slot);
                partition
            }
            unused @ (SlotState::Free | SlotState::Left) => {
                *state = unused;
                return None;
            }
        };

        self.partition_count -= 1;
        Some(partition)
    }

    /// Records that the leader has released `slot`. Returns its partition, unless that had left already.
    pub fn on_released(&mut self, slot: Slot) -> Option<P> {
        let state = self.slots.get_mut(slot.index())?;

        match std::mem::replace(state, SlotState::Free) {
            SlotState::Joined(partition) => {
                self.free.push(slot);
                self.partition_count -= 1;
                Some(partition)
            }
            SlotState::Left => {
                self.free.push(slot);
                None
            }
            unknown_to_leader @ (SlotState::Free | SlotState::Joining(_)) => {
                *state = unknown_to_leader;
                None
            }
        }
    }

    /// Records that the next frame has been applied.
    pub fn on_frame(&mut self, is_empty: bool) {
        assert!(
            self.received_count < self.requested_count,
            "no frame is requested"
        );

        self.received_count += 1;
        if !is_empty {
            self.awaited_count = self.received_count;
        }
    }

    /// Returns the number of frames that have been applied.
    #[must_use]
    pub fn received_count(&self) -> u64 {
        self.received_count
    }

    /// Records that the first `count` frames are stored, for all partitions that have not left.
    pub fn on_stored(&mut self, count: u64) {
        assert!(
            (self.stored_count..=self.received_count).contains(&count),
            "{count} of {} frames are stored, after {}",
            self.received_count,
            self.stored_count
        );
        self.stored_count = count;
    }

    /// Returns the next request to send, if one is due. Call this until it returns `None`.
    pub fn next_request(&mut self) -> Option<StreamRequest> {
        let window = self.requested_count - self.stored_count;
        let has_room = self.partition_count > 0 && window < STREAM_DEPTH;
        // The leader responds to a surplus request with an empty frame, which brings the window back to its depth.
        let must_join = !self.joining.is_empty() && window < 2 * STREAM_DEPTH;
        let must_acknowledge = self.acknowledged_count < self.stored_count.min(self.awaited_count);
        let must_leave = !self.left.is_empty() && window < STREAM_DEPTH;
        if !has_room && !must_join && !must_acknowledge && !must_leave {
            return None;
        }

        let request = StreamRequest {
            sequence: self.requested_count,
            stored_count: self.stored_count,
            left: std::mem::take(&mut self.left),
            joined: self.take_joins(),
        };
        self.requested_count += 1;
        self.acknowledged_count = self.stored_count;
        Some(request)
    }

    fn take_joins(&mut self) -> Vec<Slot> {
        let mut joined = Vec::new();

        while joined.len() < MAX_JOINS_PER_REQUEST
            && let Some(slot) = self.joining.pop_front()
        {
            let state = &mut self.slots[slot.index()];
            *state = match std::mem::replace(state, SlotState::Free) {
                SlotState::Joining(partition) => {
                    joined.push(slot);
                    SlotState::Joined(partition)
                }
                other => other,
            };
        }

        joined
    }
}
