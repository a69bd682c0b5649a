//! The state of one partition that a consumer reads, and the rule for its next request.
//!
//! An offset means nothing without its log. A position therefore also has the ID of the topic, and the leader epoch of
//! the record before it. Before it is used with another topic ID, the consumer starts over or fails. Before it is used
//! with another leader, that leader must confirm that the epoch reaches the position in its log too (KIP-320).

use super::offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use super::options::OffsetResetPolicy;
use super::records::ReadEpoch;
use super::requests::{EpochEnd, EpochQuery, FetchTarget};
use crate::client::backoff_after;
use crate::error::Error;
use crate::fetch_types::Discontinuity;
use crate::metadata::{Refresh, TopicMetadata};
use tokio::time::{Duration, Instant};
use types::{ErrorCode, TopicPartition, Uuid};

/// How long a consumer reads from a follower before it asks the leader again (KIP-392).
const READ_REPLICA_LIFETIME: Duration = Duration::from_secs(300);
const UNKNOWN_EPOCH: i32 = -1;
const UNKNOWN_OFFSET: i64 = -1;

/// Identifies a request of one consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RequestId(pub(super) u64);

/// What a partition needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Nothing, until a response arrives or the application acts.
    Wait,
    WaitUntil(Instant),
    FindLeader,
    /// Look up the offset for this ListOffsets timestamp.
    Reset(i64),
    /// Send the query to the leader with this ID.
    Validate(i32, EpochQuery),
    /// Fetch from the broker with this ID.
    Fetch(i32, FetchTarget),
}

/// Where the metadata says that the partition is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Route {
    topic_id: Uuid,
    /// `None` if there is no leader, or a request to it has failed since the metadata was received.
    leader: Option<i32>,
    leader_epoch: i32,
}

/// The end offsets that the last fetch returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogEnds {
    pub(super) high_watermark: i64,
    pub(super) last_stable_offset: i64,
}

impl LogEnds {
    const UNKNOWN: LogEnds = LogEnds {
        high_watermark: UNKNOWN_OFFSET,
        last_stable_offset: UNKNOWN_OFFSET,
    };
}

/// A position, and what is known of the log that it belongs to.
#[derive(Clone, Copy, Debug)]
pub struct ReadPosition {
    /// The next offset to read.
    pub offset: i64,
    /// The leader epoch of the last batch that was read, or -1.
    pub leader_epoch: i32,
    /// The ID of the topic, if it is known.
    pub topic_id: Option<Uuid>,
}

pub(super) struct AssignedPartition {
    pub(super) key: TopicPartition,
    policy: OffsetResetPolicy,
    /// The next offset to read.
    pub(super) position: i64,
    position_epoch: Option<ReadEpoch>,
    /// The topic that `position` belongs to. Known after the first fetch, because cached metadata can be stale.
    position_topic_id: Option<Uuid>,
    /// The epoch of the latest leader that is known to have the log up to `position`.
    validated_leader_epoch: i32,
    /// Whether a fetch has reported the position as out of range since the last one that succeeded.
    was_out_of_range: bool,
    /// The ListOffsets timestamp of the next position, while the current one is being replaced.
    reset_timestamp: Option<i64>,
    route: Route,
    /// The number of the Metadata response that was last applied.
    refresh_number: u64,
    /// The follower to read from, and until when.
    read_replica: Option<(i32, Instant)>,
    pub(super) ends: LogEnds,
    pub(super) is_paused: bool,
    /// The only request whose response applies. Without this rule, two leaders could deliver the same records.
    pub(super) pending_request: Option<RequestId>,
    retry_at: Option<Instant>,
    failing_since: Option<Instant>,
    pub(super) leaderless_since: Option<Instant>,
    /// A move of the position that the application has yet to learn of.
    pub(super) discontinuity: Option<Discontinuity>,
    /// An error that the application has yet to learn of.
    pub(super) error: Option<Error>,
}

impl AssignedPartition {
    pub(super) fn new(key: TopicPartition, position: i64, policy: OffsetResetPolicy) -> Self {
        AssignedPartition {
            key,
            policy,
            position,
            position_epoch: None,
            position_topic_id: None,
            validated_leader_epoch: UNKNOWN_EPOCH,
            was_out_of_range: false,
            reset_timestamp: None,
            route: Route {
                topic_id: Uuid::ZERO,
                leader: None,
                leader_epoch: UNKNOWN_EPOCH,
            },
            refresh_number: 0,
            read_replica: None,
            ends: LogEnds::UNKNOWN,
            is_paused: false,
            pending_request: None,
            retry_at: None,
            failing_since: None,
            leaderless_since: None,
            discontinuity: None,
            error: None,
        }
    }

    /// Moves to an offset of whatever log the partition has now.
    pub(super) fn seek(&mut self, position: i64) {
        *self = AssignedPartition {
            route: self.route,
            ..AssignedPartition::new(self.key.clone(), position, self.policy)
        };
    }

    /// Moves to an offset of the log that was read so far.
    pub(super) fn rewind(&mut self, position: i64) {
        self.is_paused = false;
        self.error = None;

        // That log is gone, or no longer has the position.
        if self.reset_timestamp.is_some() {
            return;
        }

        // An earlier record has no later epoch, so the end of the known epoch still reveals a truncation before it.
        if position > self.position {
            self.position_epoch = None;
        }

        self.move_to(position);
    }

    fn move_to(&mut self, position: i64) {
        self.position = position;
        self.reset_timestamp = None;
        self.ends = LogEnds::UNKNOWN;
        self.pending_request = None;
    }

    /// Returns the position, or `None` while it is being replaced.
    pub(super) fn read_position(&self) -> Option<ReadPosition> {
        if self.reset_timestamp.is_some() {
            return None;
        }

        Some(ReadPosition {
            offset: self.position,
            leader_epoch: self.position_epoch.map_or(UNKNOWN_EPOCH, |read| read.epoch),
            topic_id: self.position_topic_id,
        })
    }

    /// Returns whether the next fetch must return the partition even if it has no new records.
    pub(super) fn needs_ends(&self) -> bool {
        self.ends == LogEnds::UNKNOWN
    }

    /// Applies the topic's metadata, if it comes from a later response than the last and is not stale.
    pub(super) fn update_route(&mut self, now: Instant, topic: &TopicMetadata, refresh: Refresh) {
        if refresh.number <= self.refresh_number {
            return;
        }
        self.refresh_number = refresh.number;

        // A broker that lags can still describe a predecessor of the topic. A real successor makes the fetches fail.
        let is_other_topic = topic.id != self.route.topic_id;
        let is_being_read = self.position_topic_id.is_some() && self.route.leader.is_some();
        if is_other_topic && is_being_read {
            return;
        }

        let index = usize::try_from(self.key.partition.0).ok();
        let Some(partition) = index.and_then(|index| topic.partitions.get(index)) else {
            if is_other_topic {
                self.on_partition_removed(now, topic);
            }
            return;
        };

        // A former leader lacks the newest records, and would report the position as out of range. A negative epoch is
        // unknown, and the epochs of different topics are unrelated.
        let has_older_epoch = (0..self.route.leader_epoch).contains(&partition.leader_epoch);
        if is_other_topic || !has_older_epoch {
            self.set_route(Route {
                topic_id: topic.id,
                leader: partition.known_leader(),
                leader_epoch: partition.leader_epoch,
            });
        }
    }

    fn set_route(&mut self, route: Route) {
        if route != self.route {
            self.route = route;
            self.read_replica = None;
            self.pending_request = None;
        }

        if route.leader.is_some() {
            self.leaderless_since = None;
        }
    }

    fn on_partition_removed(&mut self, now: Instant, topic: &TopicMetadata) {
        let error = Error::unknown_partition(topic, self.key.partition.0);

        self.on_error(now, error);
    }

    /// Returns what the partition needs next. The caller sets `pending_request` if it sends a request.
    pub(super) fn next_step(&mut self, now: Instant) -> Step {
        if self.is_paused || self.pending_request.is_some() || self.error.is_some() {
            return Step::Wait;
        }
        if let Some(retry_at) = self.retry_at
            && retry_at > now
        {
            return Step::WaitUntil(retry_at);
        }

        let Some(leader) = self.route.leader else {
            self.leaderless_since.get_or_insert(now);
            return Step::FindLeader;
        };

        let topic_id = self.route.topic_id;
        let is_recreated =
            topic_id != Uuid::ZERO && self.position_topic_id.is_some_and(|id| id != topic_id);
        if is_recreated {
            self.on_topic_recreated(now);
            return self.next_step(now);
        }
        if let Some(timestamp) = self.reset_timestamp {
            return Step::Reset(timestamp);
        }

        if let Some(query) = self.pending_validation() {
            return Step::Validate(leader, query);
        }

        let target = FetchTarget {
            key: self.key.clone(),
            topic_id,
            leader_epoch: self.route.leader_epoch,
            offset: self.position,
        };
        let broker = self.current_read_replica(now).unwrap_or(leader);
        Step::Fetch(broker, target)
    }

    /// Returns the query that must precede the next fetch, if the leader has changed. A new leader may lack records
    /// that were already read, so it must confirm the position (KIP-320).
    fn pending_validation(&self) -> Option<EpochQuery> {
        let read = self.position_epoch?;
        if self.route.leader_epoch <= self.validated_leader_epoch {
            return None;
        }

        Some(EpochQuery {
            key: self.key.clone(),
            leader_epoch: self.route.leader_epoch,
            epoch: read.epoch,
        })
    }

    /// Returns the follower to read from, and forgets it once it has expired.
    fn current_read_replica(&mut self, now: Instant) -> Option<i32> {
        let (follower, expires_at) = self.read_replica?;
        if expires_at <= now {
            self.read_replica = None;
            return None;
        }
        Some(follower)
    }

    fn on_topic_recreated(&mut self, now: Instant) {
        let cause = Discontinuity::TopicRecreated {
            position: self.position,
        };
        if !self.accept_discontinuity(now, cause) {
            return;
        }

        // Every record of the new topic is later than the position, so even `Latest` starts at the first.
        self.position_topic_id = None;
        self.start_reset(EARLIEST_TIMESTAMP);
    }

    fn start_reset(&mut self, timestamp: i64) {
        self.reset_timestamp = Some(timestamp);
        self.position_epoch = None;
    }

    /// Returns whether the policy lets the consumer move its position. Either way, the application will be told.
    fn accept_discontinuity(&mut self, now: Instant, cause: Discontinuity) -> bool {
        if self.policy == OffsetResetPolicy::Fail {
            let error = Error::PositionLost {
                topic: self.key.topic.to_string(),
                partition: self.key.partition.0,
                cause,
            };
            self.on_error(now, error);
            return false;
        }

        tracing::warn!("moving the position in {}: {cause}", self.key);
        self.discontinuity.get_or_insert(cause);
        true
    }

    /// Takes the offset that a [`Step::Reset`] has found.
    pub(super) fn on_reset(&mut self, offset: i64) {
        self.move_to(offset);
    }

    /// Takes the answer to a [`Step::Validate`]: where the position's epoch ends in the leader's log, or `None` if the
    /// leader cannot tell. If that is before the position, the log was truncated, and the position moves back to it,
    /// unless the offset reset policy forbids that. Only then does the position remain unvalidated.
    pub(super) fn on_epoch_end(&mut self, now: Instant, end: Option<EpochEnd>) {
        let (Some(read_epoch), Some(end)) = (self.position_epoch, end) else {
            tracing::warn!(
                "the leader of {} cannot tell whether its log was truncated",
                self.key
            );

            self.validated_leader_epoch = self.route.leader_epoch;
            return;
        };

        // A leader that lacks the whole epoch may have other records there, however far its earlier epoch reaches.
        let lacks_epoch = (0..read_epoch.epoch).contains(&end.epoch);
        let end_offset = if lacks_epoch {
            end.end_offset.min(read_epoch.since_offset)
        } else {
            end.end_offset
        };

        if end_offset < self.position {
            let cause = Discontinuity::Truncated {
                position: self.position,
                end_offset,
            };
            if !self.accept_discontinuity(now, cause) {
                return;
            }

            self.move_to(end_offset);
            self.set_position_epoch(ReadEpoch {
                epoch: end.epoch,
                since_offset: end_offset,
            });
        }

        self.validated_leader_epoch = self.route.leader_epoch;
    }

    /// Takes what is known of the log of a position that has just been assigned.
    pub(super) fn set_log(&mut self, position: ReadPosition) {
        self.position_topic_id = position.topic_id;
        self.set_position_epoch(ReadEpoch {
            epoch: position.leader_epoch,
            since_offset: position.offset,
        });
    }

    fn set_position_epoch(&mut self, read: ReadEpoch) {
        self.position_epoch = (read.epoch >= 0).then_some(read);
    }

    /// Takes a fetch that has read up to `next_offset`. `last_epoch` is `None` if it has returned no batch.
    pub(super) fn on_fetched(
        &mut self,
        next_offset: i64,
        last_epoch: Option<ReadEpoch>,
        ends: LogEnds,
    ) {
        assert!(
            next_offset >= self.position,
            "a fetch at {} ended at {next_offset}",
            self.position
        );

        match last_epoch {
            Some(last) => {
                let is_new_epoch = self
                    .position_epoch
                    .is_none_or(|known| known.epoch != last.epoch);
                if is_new_epoch {
                    self.set_position_epoch(last);
                }
            }
            None => self.assume_leader_epoch(next_offset, ends.high_watermark),
        }
        self.position = next_offset;

        if self.route.topic_id != Uuid::ZERO {
            self.position_topic_id = Some(self.route.topic_id);
        }
        self.validated_leader_epoch = self.route.leader_epoch;

        self.ends = ends;
        self.was_out_of_range = false;
        self.failing_since = None;
    }

    /// Lets the leader's epoch stand in for that of the record before `position`, until a batch is read. That record
    /// cannot have a later epoch, so the end of the leader's epoch still reveals a truncation.
    fn assume_leader_epoch(&mut self, position: i64, high_watermark: i64) {
        let follows_committed_record = (1..=high_watermark).contains(&position);
        if self.position_epoch.is_none() && follows_committed_record {
            self.set_position_epoch(ReadEpoch {
                epoch: self.route.leader_epoch,
                since_offset: position,
            });
        }
    }

    /// Takes the leader's advice to read from a follower.
    pub(super) fn on_read_replica(&mut self, now: Instant, follower: i32) {
        self.read_replica = Some((follower, now + READ_REPLICA_LIFETIME));
    }

    /// Takes the error code of a fetch for this partition. An offset that is out of range is first checked with the
    /// leader, then checked for a truncation, and only then reset by the policy.
    pub(super) fn on_fetch_error(&mut self, now: Instant, code: i16) {
        let position = self.position;
        let context = format!("cannot read {} at offset {position}", self.key);
        let error = Error::broker(context, code, None);

        if error.code() != Some(ErrorCode::OffsetOutOfRange) {
            return self.on_error(now, error);
        }

        // Only the leader knows the range of the log.
        if self.read_replica.is_some() {
            self.read_replica = None;
            return self.back_off(now);
        }

        // The leader of a mirrored partition can truncate its log within an epoch, so ask for a divergence first.
        let is_first_report = !self.was_out_of_range;
        self.was_out_of_range = true;
        if is_first_report && self.position_epoch.is_some() {
            self.validated_leader_epoch = UNKNOWN_EPOCH;
            return;
        }

        let timestamp = match self.policy {
            OffsetResetPolicy::Fail => return self.on_error(now, error),
            OffsetResetPolicy::Earliest => EARLIEST_TIMESTAMP,
            OffsetResetPolicy::Latest => LATEST_TIMESTAMP,
        };

        self.accept_discontinuity(now, Discontinuity::OutOfRange { position });
        self.start_reset(timestamp);
    }

    /// Takes an error of any request. The partition is tried again even after one that the application is told of.
    pub(super) fn on_error(&mut self, now: Instant, error: Error) {
        self.pending_request = None;
        self.read_replica = None;
        self.back_off(now);

        if error.is_retriable() {
            tracing::debug!(%error, "retrying {}", self.key);
            self.route.leader = None;
        } else {
            self.error = Some(error);
        }
    }

    /// Delays the next lookup if the last one has not found a leader.
    pub(super) fn on_lookup_finished(&mut self, now: Instant, error: Option<&Error>) {
        if self.leaderless_since.is_none() {
            return;
        }

        match error {
            Some(error) => self.on_error(now, error.clone()),
            None => self.back_off(now),
        }
    }

    fn back_off(&mut self, now: Instant) {
        let failing_since = *self.failing_since.get_or_insert(now);

        self.retry_at = Some(now + backoff_after(now - failing_since));
    }
}

#[cfg(test)]
mod tests;
