//! Tracks the expected state of a share group's records (KIP-932). A record is acquired by one member at a time, is
//! delivered a limited number of times, and is never redelivered after it is accepted or rejected. No record is
//! skipped.

use std::collections::BTreeMap;
use std::ops::Range;
use types::{MonotonicTime, TopicIdPartition};

/// The acquisition lock duration in milliseconds (`group.share.record.lock.duration.ms`).
pub(crate) const LOCK_MS: i64 = 1_000;
/// The number of deliveries after which a record is archived (`group.share.delivery.count.limit`).
const MAX_DELIVERIES: i16 = 5;

/// What the simulator knew about a partition at the time a ShareFetch request was sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShareFetchContext {
    pub(crate) step: u64,
    pub(crate) sent_at: MonotonicTime,
    /// The partition's latest leader epoch.
    pub(crate) epoch: i32,
    /// The partition's latest leader epoch when the response arrived. Equals `epoch` until then.
    pub(crate) response_epoch: i32,
    /// Whether a former leader, whose locks its successor does not know, may answer the request.
    pub(crate) may_reach_former_leader: bool,
    /// Whether a late request may move the member's session to a closed connection, which releases the member's locks.
    pub(crate) may_lose_session: bool,
    /// The end offset of the records known to be committed.
    pub(crate) end: i64,
}

#[derive(Clone, Copy, Debug)]
struct RecordAcquisition {
    member: usize,
    fetch: ShareFetchContext,
    response_step: u64,
}

#[derive(Debug, Default)]
struct ShareRecordState {
    acquisition: Option<RecordAcquisition>,
    delivery_count: i16,
    /// The simulation step in which the broker confirmed that the record was accepted or rejected.
    completed_step: Option<u64>,
    /// Whether a member has sent an accept or reject, possibly without getting a response.
    is_accept_or_reject_sent: bool,
}

/// The records of the group, by partition and offset.
#[derive(Debug, Default)]
pub(crate) struct ShareGroupModel {
    records: BTreeMap<(TopicIdPartition, i64), ShareRecordState>,
    /// The number of lost ShareFetch responses. Each may have used up a delivery attempt.
    lost_responses: i16,
    /// The time by which the broker should be able to deliver every remaining record. Until then, a record that a
    /// member acquired and then forgot may still be locked, and a slow object store may delay deliveries.
    all_records_deliverable_at: MonotonicTime,
}

impl ShareGroupModel {
    /// Checks and records that a member acquired offsets `first..=last` with delivery count `deliveries`.
    pub(crate) fn on_acquired(
        &mut self,
        key: TopicIdPartition,
        (first, last, deliveries): (i64, i64, i16),
        member: usize,
        fetch: ShareFetchContext,
        (step, now): (u64, MonotonicTime),
    ) -> Result<(), String> {
        if !(1..=MAX_DELIVERIES).contains(&deliveries) {
            return Err(format!(
                "offsets {first} to {last} were delivered with invalid delivery count {deliveries}"
            ));
        }
        for offset in first..=last {
            let record = self.records.entry((key, offset)).or_default();

            // A former leader does not know what its successor has confirmed.
            let is_completed = record.completed_step.is_some_and(|done| done < fetch.step);
            if is_completed && !fetch.may_reach_former_leader {
                return Err(format!(
                    "offset {offset} was redelivered after it was accepted or rejected"
                ));
            }
            let is_locked = |acquisition: &RecordAcquisition| {
                let has_same_leader = acquisition.fetch.epoch == fetch.response_epoch
                    && !acquisition.fetch.may_reach_former_leader
                    && !fetch.may_reach_former_leader;
                let lasts = has_same_leader
                    && !acquisition.fetch.may_lose_session
                    && now < acquisition.fetch.sent_at.plus_millis(LOCK_MS);

                acquisition.member != member && acquisition.response_step < fetch.step && lasts
            };
            if let Some(acquisition) = record.acquisition.filter(is_locked) {
                return Err(format!(
                    "offset {offset} is acquired by both members {} and {member}",
                    acquisition.member
                ));
            }
            record.acquisition = Some(RecordAcquisition {
                member,
                fetch,
                response_step: step,
            });
            record.delivery_count = record.delivery_count.max(deliveries);
        }
        Ok(())
    }

    /// Records that a member sent an acknowledgement. `is_done` is `false` for a release.
    pub(crate) fn on_ack_sent(
        &mut self,
        key: TopicIdPartition,
        first: i64,
        last: i64,
        is_done: bool,
    ) {
        for (_, record) in self.records.range_mut((key, first)..=(key, last)) {
            record.acquisition = None;
            record.is_accept_or_reject_sent |= is_done;
        }
    }

    /// Records that the broker confirmed an accept or reject.
    pub(crate) fn on_ack_confirmed(
        &mut self,
        key: TopicIdPartition,
        (first, last): (i64, i64),
        step: u64,
    ) {
        for (_, record) in self.records.range_mut((key, first)..=(key, last)) {
            record.completed_step.get_or_insert(step);
        }
    }

    /// Records that a member disconnected or reset its share session, which allows other members to acquire the records
    /// that it held.
    pub(crate) fn release_member_records(&mut self, member: usize, loses_response: bool) {
        self.lost_responses = self
            .lost_responses
            .saturating_add(i16::from(loses_response));
        for record in self.records.values_mut() {
            record.acquisition = record
                .acquisition
                .filter(|acquisition| acquisition.member != member);
        }
    }

    /// Notes that a share group member has forgotten the records that it acquired. Those records become available again
    /// when their acquisition locks expire.
    pub(crate) fn on_records_abandoned(&mut self, now: MonotonicTime) {
        self.allow_delivery_delays_until(now.plus_millis(LOCK_MS + 100));
    }

    /// Records that deliveries may be delayed until `until`. Before that time, an empty ShareFetch response does not
    /// prove that all records were consumed.
    pub(crate) fn allow_delivery_delays_until(&mut self, until: MonotonicTime) {
        self.all_records_deliverable_at = self.all_records_deliverable_at.max(until);
    }

    pub(crate) fn all_records_deliverable_at(&self) -> MonotonicTime {
        self.all_records_deliverable_at
    }

    /// Checks that each record in `offsets` was accepted or rejected, or reached the delivery limit.
    pub(super) fn check_completed(
        &self,
        key: TopicIdPartition,
        offsets: Range<i64>,
    ) -> Result<(), String> {
        for offset in offsets {
            let record = self.records.get(&(key, offset));
            let deliveries = record.map_or(0, |record| record.delivery_count);
            let is_done = record.is_some_and(|record| record.is_accept_or_reject_sent);
            if !is_done && deliveries.saturating_add(self.lost_responses) < MAX_DELIVERIES {
                return Err(format!(
                    "offset {offset} was delivered {deliveries} times, and never completed or redelivered"
                ));
            }
        }
        Ok(())
    }
}
