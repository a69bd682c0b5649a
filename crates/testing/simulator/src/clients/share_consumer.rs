//! A share group member that acquires records and accepts, releases or rejects them.

use super::{
    Client, InFlightRequests, STATIC_TOPICS, SimClientContext, decode_response,
    is_stale_metadata_error, parse_records_from, pick_random,
};
use crate::model::ShareFetchContext;
use crate::negative_controls::InjectedBug;
use crate::partition_keys::partition_key;
use protocol::messages::share_acknowledge_request::{self as acknowledge, ShareAcknowledgeRequest};
use protocol::messages::share_fetch_request::{FetchPartition, FetchTopic, ShareFetchRequest};
use protocol::messages::share_fetch_response::PartitionData;
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use protocol::wire::Records;
use std::borrow::Cow;
use types::{ErrorCode, MonotonicTime, SeededRng, TopicIdPartition, Uuid};

pub(crate) const SHARE_GROUP: &str = "shift";
const SHARE_TOPIC: &str = STATIC_TOPICS[1];
const HEARTBEAT_MS: i64 = 2_000;

/// The wire values of AcknowledgeTypes.
const ACK_TYPE_ACCEPT: i8 = 1;
const ACK_TYPE_RELEASE: i8 = 2;
const ACK_TYPE_REJECT: i8 = 3;

enum SentRequest {
    Heartbeat,
    Fetch(TopicIdPartition, ShareFetchContext),
    /// An offset range and its acknowledge type.
    Acknowledge(TopicIdPartition, (i64, i64), i8),
}

/// A share group member.
pub(crate) struct SimShareConsumer {
    client_index: usize,
    rng: SeededRng,
    in_flight: InFlightRequests<SentRequest>,
    id: String,
    epoch: i32,
    next_heartbeat: MonotonicTime,
    /// Whether the next heartbeat must include all fields, for example because a response was lost. The coordinator
    /// resends the assignment only in response to such a full heartbeat.
    needs_full_heartbeat: bool,
    assigned: Vec<TopicIdPartition>,
    /// The share session: its partition and the epoch of its next request.
    session: Option<(TopicIdPartition, i32)>,
    /// Acquired offset ranges that are not yet acknowledged.
    acquired: Vec<(i64, i64)>,
    /// The partition's leader epoch when the records were fetched.
    acquired_epoch: i32,
    idle_until: MonotonicTime,
    /// The partitions that are fully consumed. Used at the end of the run.
    empty: Vec<TopicIdPartition>,
    /// Describes a record that should have been delivered but was still undelivered when the last fetch came back
    /// empty. `None` if there is no such record.
    undelivered_record_description: Option<String>,
}

impl SimShareConsumer {
    pub(crate) fn new(client_index: usize, mut rng: SeededRng) -> SimShareConsumer {
        SimShareConsumer {
            client_index,
            id: Uuid::random(&mut rng).to_string(),
            rng,
            in_flight: InFlightRequests::new(format!("sharer-{client_index}")),
            epoch: 0,
            next_heartbeat: MonotonicTime(0),
            needs_full_heartbeat: true,
            assigned: Vec::new(),
            session: None,
            acquired: Vec::new(),
            acquired_epoch: -1,
            idle_until: MonotonicTime(0),
            empty: Vec::new(),
            undelivered_record_description: None,
        }
    }

    fn send_heartbeat(&mut self, cx: &mut SimClientContext<'_>) {
        self.next_heartbeat = cx.now.plus_millis(if self.assigned.is_empty() {
            100
        } else {
            HEARTBEAT_MS
        });
        let request = ShareGroupHeartbeatRequest {
            group_id: Cow::Borrowed(SHARE_GROUP),
            member_id: Cow::Owned(self.id.clone()),
            member_epoch: self.epoch,
            subscribed_topic_names: self
                .needs_full_heartbeat
                .then(|| vec![Cow::Borrowed(SHARE_TOPIC)]),
            ..ShareGroupHeartbeatRequest::default()
        };
        self.in_flight.send(cx, 1, &request, SentRequest::Heartbeat);
    }

    fn on_heartbeat_response(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8], version: i16) {
        let response = match decode_response::<ShareGroupHeartbeatRequest<'_>>(frame, version) {
            Ok(response) => response,
            Err(reason) => return cx.model.record_violation(reason),
        };
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch) => {
                (self.epoch, self.needs_full_heartbeat) = (0, true);
                return;
            }
            Some(
                ErrorCode::NotCoordinator
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::CoordinatorLoadInProgress,
            ) => {
                // The coordinator may have applied the heartbeat despite the error.
                (self.next_heartbeat, self.needs_full_heartbeat) = (cx.now.plus_millis(20), true);
                return;
            }
            other => {
                return cx
                    .model
                    .record_violation(format!("ShareGroupHeartbeat failed with {other:?}"));
            }
        }
        self.needs_full_heartbeat = false;
        self.epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.iter();
            let keys = topics.flat_map(|topic| {
                topic
                    .partitions
                    .iter()
                    .map(|index| partition_key(topic.topic_id, *index))
            });
            self.assigned = keys.collect();
        }
    }

    /// Sends a ShareFetch for the current partition, or starts a session for another one.
    fn fetch(&mut self, cx: &mut SimClientContext<'_>) {
        if self.session.is_none() || self.rng.below(10) == 0 {
            let open = self
                .assigned
                .iter()
                .filter(|key| !self.empty.contains(key))
                .copied()
                .collect::<Vec<_>>();
            let Some(key) = pick_random(&mut self.rng, &open) else {
                return;
            };
            self.session = Some((*key, 0));
            cx.model
                .share_group
                .release_member_records(self.client_index, false);
        }
        let Some((key, epoch)) = &mut self.session else {
            return;
        };
        let partition = FetchPartition {
            partition_index: key.partition.0,
            ..FetchPartition::default()
        };
        let max_records = 1 + self.rng.below(20) as i32;
        let request = ShareFetchRequest {
            group_id: Some(Cow::Borrowed(SHARE_GROUP)),
            member_id: Some(Cow::Owned(self.id.clone())),
            share_session_epoch: *epoch,
            // At the end of the run, wait long enough for the leader to load the share-partition state.
            max_wait_ms: if cx.is_run_ending {
                500
            } else {
                self.rng.below(300) as i32
            },
            min_bytes: 1,
            max_bytes: 60_000,
            max_records,
            batch_size: max_records,
            share_acquire_mode: self.rng.below(2) as i8,
            topics: vec![FetchTopic {
                topic_id: key.topic_id,
                partitions: vec![partition],
                ..FetchTopic::default()
            }],
            ..ShareFetchRequest::default()
        };
        *epoch += 1;
        let end = cx.model.log_model_mut(*key).max_seen_high_watermark();
        let epoch = cx.model.leader_epoch(*key);
        let context = ShareFetchContext {
            step: cx.step,
            sent_at: cx.now,
            epoch,
            response_epoch: epoch,
            may_reach_former_leader: cx.model.replicas.has_former_leader(*key),
            may_lose_session: cx.has_late_requests,
            end,
        };
        self.in_flight
            .send(cx, 2, &request, SentRequest::Fetch(*key, context));
    }

    fn on_share_fetch_response(
        &mut self,
        cx: &mut SimClientContext<'_>,
        key: TopicIdPartition,
        context: ShareFetchContext,
        frame: &[u8],
        version: i16,
    ) {
        let response = match decode_response::<ShareFetchRequest<'_>>(frame, version) {
            Ok(response) => response,
            Err(reason) => return cx.model.record_violation(reason),
        };
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::ShareSessionNotFound | ErrorCode::InvalidShareSessionEpoch) => {
                return self.reset_session(cx);
            }
            other => {
                return cx
                    .model
                    .record_violation(format!("ShareFetch failed with {other:?}"));
            }
        }
        let data = response
            .responses
            .first()
            .and_then(|topic| topic.partitions.first());
        // The response omits unchanged partitions.
        let data = data.cloned().unwrap_or_default();
        if is_retriable(cx, ErrorCode::from_code(data.error_code)) {
            return self.reset_session(cx);
        }
        if data.error_code != 0 {
            let (code, message) = (
                ErrorCode::from_code(data.error_code),
                data.error_message.as_deref(),
            );
            return cx.model.record_violation(format!(
                "ShareFetch of {key:?} failed with {code:?}: {message:?}"
            ));
        }
        self.on_partition_data(cx, key, context, &data);
    }

    fn on_partition_data(
        &mut self,
        cx: &mut SimClientContext<'_>,
        key: TopicIdPartition,
        context: ShareFetchContext,
        data: &PartitionData<'_>,
    ) {
        let first = data
            .acquired_records
            .first()
            .map_or(0, |acquired| acquired.first_offset);
        let records = match &data.records {
            Records::Bytes(bytes) => parse_records_from(bytes, first),
            Records::Null | Records::FileRegionLen(_) => Ok(Vec::new()),
        };
        let offsets: Vec<i64> = match records {
            Ok(records) => records.into_iter().map(|(offset, _)| offset).collect(),
            Err(reason) => {
                return cx
                    .model
                    .record_violation(format!("{} {key:?}: {reason}", self.in_flight.name));
            }
        };
        for acquired in &data.acquired_records {
            let (first, last) = (acquired.first_offset, acquired.last_offset);
            if let Some(missing) =
                (first..=last).find(|offset| offsets.binary_search(offset).is_err())
            {
                return cx.model.record_violation(format!(
                    "{key:?}: offset {missing} was acquired, but its record is not in the response"
                ));
            }

            // The request may have been delayed until after a leader change, which releases all locks.
            let fetch = ShareFetchContext {
                response_epoch: cx.model.leader_epoch(key),
                ..context
            };
            let moment = (cx.step, cx.now);
            let result = cx.model.share_group.on_acquired(
                key,
                (first, last, acquired.delivery_count),
                self.client_index,
                fetch,
                moment,
            );
            cx.model.record_if_violation(
                result.map_err(|reason| format!("share group, {key:?}: {reason}")),
            );
            cx.model.event_counts.share_acquired += (last - first + 1).unsigned_abs();
            self.acquired.push((first, last));
            self.acquired_epoch = context.epoch;
        }
        // Do not conclude from an empty response early in a share session that no records are left. The leader may not
        // have loaded the share-partition state yet.
        let is_sure = context.sent_at >= cx.model.share_group.all_records_deliverable_at()
            && self.session.is_some_and(|(_, epoch)| epoch > 3);
        if cx.is_run_ending && data.acquired_records.is_empty() && is_sure {
            // Keep fetching if a record is still undelivered, because the response may be empty only because the share
            // coordinator is slow. If the record is never delivered, the run fails.
            self.undelivered_record_description =
                cx.model.check_share_progress(key, context.end).err();
            if self.undelivered_record_description.is_none() {
                self.empty.push(key);
                self.session = None;
            }
        }
    }

    /// Acknowledges one range of acquired records.
    fn acknowledge(&mut self, cx: &mut SimClientContext<'_>) {
        let Some((key, epoch)) = &mut self.session else {
            return self.acquired.clear();
        };
        let Some((first, last)) = self.acquired.pop() else {
            return;
        };
        // Sometimes acknowledge only part of the acquired range.
        let middle = first
            + self
                .rng
                .below((last - first + 1).unsigned_abs())
                .cast_signed();
        if middle < last {
            self.acquired.push((middle + 1, last));
        }
        let ack_type = match self.rng.below(20) {
            0..=4 if !cx.is_run_ending => ACK_TYPE_RELEASE,
            5 => ACK_TYPE_REJECT,
            _ => ACK_TYPE_ACCEPT,
        };
        let batch = acknowledge::AcknowledgementBatch {
            first_offset: first,
            last_offset: middle,
            acknowledge_types: vec![
                if cx.control == Some(InjectedBug::AcceptedRecordsRedelivered) {
                    ACK_TYPE_RELEASE
                } else {
                    ack_type
                },
            ],
            ..Default::default()
        };
        let partition = acknowledge::AcknowledgePartition {
            partition_index: key.partition.0,
            acknowledgement_batches: vec![batch],
            ..Default::default()
        };
        let topic = acknowledge::AcknowledgeTopic {
            topic_id: key.topic_id,
            partitions: vec![partition],
            ..Default::default()
        };
        let request = ShareAcknowledgeRequest {
            group_id: Some(Cow::Borrowed(SHARE_GROUP)),
            member_id: Some(Cow::Owned(self.id.clone())),
            share_session_epoch: *epoch,
            topics: vec![topic],
            ..ShareAcknowledgeRequest::default()
        };
        *epoch += 1;
        cx.model
            .share_group
            .on_ack_sent(*key, first, middle, ack_type != ACK_TYPE_RELEASE);
        self.in_flight.send(
            cx,
            2,
            &request,
            SentRequest::Acknowledge(*key, (first, middle), ack_type),
        );
    }

    fn on_ack_response(
        &mut self,
        cx: &mut SimClientContext<'_>,
        key: TopicIdPartition,
        range: (i64, i64),
        ack_type: i8,
        frame: &[u8],
        version: i16,
    ) {
        let response = match decode_response::<ShareAcknowledgeRequest<'_>>(frame, version) {
            Ok(response) => response,
            Err(reason) => return cx.model.record_violation(reason),
        };
        let data = response
            .responses
            .first()
            .and_then(|topic| topic.partitions.first());
        let code = if response.error_code == 0 {
            data.map_or(0, |data| data.error_code)
        } else {
            response.error_code
        };
        match ErrorCode::from_code(code) {
            Some(ErrorCode::None) if ack_type == ACK_TYPE_RELEASE => {}
            Some(ErrorCode::None) => {
                cx.model.event_counts.accepted += 1;
                cx.model.share_group.on_ack_confirmed(key, range, cx.step);
            }
            // The acquisition lock has expired, or was lost when the partition leader failed.
            Some(
                ErrorCode::InvalidRecordState
                | ErrorCode::ShareSessionNotFound
                | ErrorCode::InvalidShareSessionEpoch,
            ) => self.reset_session(cx),
            // A leader drops its acquisition locks whenever the leader epoch changes. As in Kafka, it then returns
            // `INVALID_REQUEST` for an acknowledgement of offsets beyond the records acquired in the new epoch.
            Some(ErrorCode::InvalidRequest) if cx.model.leader_epoch(key) > self.acquired_epoch => {
                self.reset_session(cx)
            }
            code if is_retriable(cx, code) => self.reset_session(cx),
            other => cx
                .model
                .record_violation(format!("ShareAcknowledge of {key:?} failed with {other:?}")),
        }
    }

    fn reset_session(&mut self, cx: &mut SimClientContext<'_>) {
        cx.model
            .share_group
            .release_member_records(self.client_index, false);
        self.session = None;
        self.acquired.clear();
        self.idle_until = cx.now.plus_millis(self.rng.below(50).cast_signed());
        cx.model.share_group.on_records_abandoned(cx.now);
    }
}

/// Returns whether an error from the partition leader is retriable.
fn is_retriable(cx: &SimClientContext<'_>, code: Option<ErrorCode>) -> bool {
    let passes = matches!(
        code,
        Some(
            ErrorCode::CoordinatorNotAvailable
                | ErrorCode::CoordinatorLoadInProgress
                | ErrorCode::KafkaStorageError
                | ErrorCode::NotLeaderOrFollower
        )
    );
    passes || is_stale_metadata_error(cx, code)
}

impl Client for SimShareConsumer {
    fn maybe_send_requests(&mut self, cx: &mut SimClientContext<'_>) {
        self.in_flight.check_timeout(cx);
        if cx.should_disconnect || self.in_flight.len() > 0 || cx.now < self.idle_until {
            return;
        }
        self.idle_until = cx.now.plus_millis(self.rng.below(20).cast_signed());
        if cx.now >= self.next_heartbeat {
            self.send_heartbeat(cx);
        } else if self.acquired.is_empty() {
            self.fetch(cx);
        } else {
            self.acknowledge(cx);
        }
    }

    fn on_response(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8]) {
        let Some((version, sent)) = self.in_flight.pop_oldest() else {
            return;
        };
        match sent {
            SentRequest::Heartbeat => self.on_heartbeat_response(cx, frame, version),
            SentRequest::Fetch(key, context) => {
                self.on_share_fetch_response(cx, key, context, frame, version)
            }
            SentRequest::Acknowledge(key, range, ack_type) => {
                self.on_ack_response(cx, key, range, ack_type, frame, version)
            }
        }
    }

    fn on_disconnect(&mut self, cx: &mut SimClientContext<'_>) {
        let had_fetch_in_flight = self
            .in_flight
            .drain()
            .iter()
            .any(|sent| matches!(sent, SentRequest::Fetch(..)));
        self.needs_full_heartbeat = true;
        self.reset_session(cx);
        cx.model
            .share_group
            .release_member_records(self.client_index, had_fetch_in_flight);
    }

    fn pending_work(&self) -> Option<String> {
        let is_done =
            !self.assigned.is_empty() && self.assigned.iter().all(|key| self.empty.contains(key));
        (!is_done).then(|| {
            format!(
                "{} has not finished consuming its partitions: {:?}",
                self.in_flight.name, self.undelivered_record_description
            )
        })
    }
}
