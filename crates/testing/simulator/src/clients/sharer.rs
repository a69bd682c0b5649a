//! A share group member that acquires records and accepts, releases or rejects them.

use super::{Client, InFlightRequests, STATIC_TOPICS, SimClientContext, decode, is_elsewhere, pick, read};
use crate::controls::Control;
use crate::model::{Asked, Key};
use protocol::messages::share_acknowledge_request::{self as acknowledge, ShareAcknowledgeRequest};
use protocol::messages::share_fetch_request::{FetchPartition, FetchTopic, ShareFetchRequest};
use protocol::messages::share_fetch_response::PartitionData;
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use protocol::wire::Records;
use std::borrow::Cow;
use types::{ErrorCode, Monotonic, SeededRng, Uuid};

pub(crate) const SHARE_GROUP: &str = "shift";
const SHARED: &str = STATIC_TOPICS[1];
const HEARTBEAT_MS: i64 = 2_000;

/// The wire values of AcknowledgeTypes.
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;

enum Sent {
    Heartbeat,
    Fetch(Key, Asked),
    /// An offset range and its acknowledge type.
    Acknowledge(Key, (i64, i64), i8),
}

/// A share group member.
pub(crate) struct SimShareConsumer {
    number: usize,
    rng: SeededRng,
    wire: InFlightRequests<Sent>,
    id: String,
    epoch: i32,
    heartbeat_at: Monotonic,
    /// Whether the next heartbeat is a full one, as after a lost response. The coordinator resends the assignment only
    /// for a full heartbeat.
    tells_all: bool,
    assigned: Vec<Key>,
    /// The share session: its partition and the epoch of its next request.
    session: Option<(Key, i32)>,
    /// Acquired offset ranges that are not yet acknowledged.
    holds: Vec<(i64, i64)>,
    /// The partition's leader epoch when the records were fetched.
    held_in: i32,
    rests_until: Monotonic,
    /// The partitions that are fully consumed. Used at the end of the run.
    empty: Vec<Key>,
    /// Describes the record that was still undelivered when a fetch last returned nothing.
    lacks: Option<String>,
}

impl SimShareConsumer {
    pub(crate) fn new(number: usize, mut rng: SeededRng) -> SimShareConsumer {
        SimShareConsumer {
            number,
            id: Uuid::random(&mut rng).to_string(),
            rng,
            wire: InFlightRequests::new(format!("sharer-{number}")),
            epoch: 0,
            heartbeat_at: Monotonic(0),
            tells_all: true,
            assigned: Vec::new(),
            session: None,
            holds: Vec::new(),
            held_in: -1,
            rests_until: Monotonic(0),
            empty: Vec::new(),
            lacks: None,
        }
    }

    fn heartbeat(&mut self, cx: &mut SimClientContext<'_>) {
        self.heartbeat_at = cx.now.plus_millis(if self.assigned.is_empty() { 100 } else { HEARTBEAT_MS });
        let request = ShareGroupHeartbeatRequest {
            group_id: Cow::Borrowed(SHARE_GROUP),
            member_id: Cow::Owned(self.id.clone()),
            member_epoch: self.epoch,
            subscribed_topic_names: self.tells_all.then(|| vec![Cow::Borrowed(SHARED)]),
            ..ShareGroupHeartbeatRequest::default()
        };
        self.wire.send(cx, 1, &request, Sent::Heartbeat);
    }

    fn beaten(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8], version: i16) {
        let answer = match decode::<ShareGroupHeartbeatRequest<'_>>(frame, version) {
            Ok(answer) => answer,
            Err(what) => return cx.model.breach(what),
        };
        match ErrorCode::from_code(answer.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch) => {
                (self.epoch, self.tells_all) = (0, true);
                return;
            }
            Some(
                ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable | ErrorCode::CoordinatorLoadInProgress,
            ) => {
                // The coordinator may have applied the heartbeat despite the error.
                (self.heartbeat_at, self.tells_all) = (cx.now.plus_millis(20), true);
                return;
            }
            other => return cx.model.breach(format!("ShareGroupHeartbeat was refused with {other:?}")),
        }
        self.tells_all = false;
        self.epoch = answer.member_epoch;
        if let Some(assignment) = answer.assignment {
            let topics = assignment.topic_partitions.iter();
            let keys = topics.flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_id, *index)));
            self.assigned = keys.collect();
        }
    }

    /// Sends a ShareFetch for the current partition, or starts a session for another one.
    fn fetch(&mut self, cx: &mut SimClientContext<'_>) {
        if self.session.is_none() || self.rng.below(10) == 0 {
            let open = self.assigned.iter().filter(|key| !self.empty.contains(key)).copied().collect::<Vec<_>>();
            let Some(key) = pick(&mut self.rng, &open) else { return };
            self.session = Some((*key, 0));
            cx.model.shares.leave(self.number, false);
        }
        let Some((key, epoch)) = &mut self.session else { return };
        let partition = FetchPartition { partition_index: key.1, ..FetchPartition::default() };
        let max_records = 1 + self.rng.below(20) as i32;
        let request = ShareFetchRequest {
            group_id: Some(Cow::Borrowed(SHARE_GROUP)),
            member_id: Some(Cow::Owned(self.id.clone())),
            share_session_epoch: *epoch,
            // Long enough for the leader to load the share-partition state.
            max_wait_ms: if cx.is_ending { 500 } else { self.rng.below(300) as i32 },
            min_bytes: 1,
            max_bytes: 60_000,
            max_records,
            batch_size: max_records,
            share_acquire_mode: self.rng.below(2) as i8,
            topics: vec![FetchTopic { topic_id: key.0, partitions: vec![partition], ..FetchTopic::default() }],
            ..ShareFetchRequest::default()
        };
        *epoch += 1;
        let end = cx.model.log(*key).seen_end();
        let asked = Asked { step: cx.step, at: cx.now, epoch: cx.model.leader_epoch(*key), end };
        self.wire.send(cx, 2, &request, Sent::Fetch(*key, asked));
    }

    fn fetched(&mut self, cx: &mut SimClientContext<'_>, key: Key, asked: Asked, frame: &[u8], version: i16) {
        let answer = match decode::<ShareFetchRequest<'_>>(frame, version) {
            Ok(answer) => answer,
            Err(what) => return cx.model.breach(what),
        };
        match ErrorCode::from_code(answer.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::ShareSessionNotFound | ErrorCode::InvalidShareSessionEpoch) => return self.begin_anew(cx),
            other => return cx.model.breach(format!("a ShareFetch was refused with {other:?}")),
        }
        let data = answer.responses.first().and_then(|topic| topic.partitions.first());
        // The response omits unchanged partitions.
        let data = data.cloned().unwrap_or_default();
        if is_passing(cx, ErrorCode::from_code(data.error_code)) {
            return self.begin_anew(cx);
        }
        if data.error_code != 0 {
            let (code, why) = (ErrorCode::from_code(data.error_code), data.error_message.as_deref());
            return cx.model.breach(format!("a ShareFetch of {key:?} was refused with {code:?}: {why:?}"));
        }
        self.took(cx, key, asked, &data);
    }

    fn took(&mut self, cx: &mut SimClientContext<'_>, key: Key, asked: Asked, data: &PartitionData<'_>) {
        let first = data.acquired_records.first().map_or(0, |acquired| acquired.first_offset);
        let records = match &data.records {
            Records::Bytes(bytes) => read(bytes, first),
            Records::Null | Records::Spliced(_) => Ok(Vec::new()),
        };
        let offsets: Vec<i64> = match records {
            Ok(records) => records.into_iter().map(|(offset, _)| offset).collect(),
            Err(what) => return cx.model.breach(format!("{} {key:?}: {what}", self.wire.name)),
        };
        for acquired in &data.acquired_records {
            let (first, last) = (acquired.first_offset, acquired.last_offset);
            if let Some(missing) = (first..=last).find(|offset| offsets.binary_search(offset).is_err()) {
                return cx.model.breach(format!("{key:?}: {missing} is given, and not in the answer"));
            }
            let moment = (cx.step, cx.now);
            let given = cx.model.shares.give(key, (first, last, acquired.delivery_count), self.number, asked, moment);
            cx.model.check(given.map_err(|what| format!("share group, {key:?}: {what}")));
            cx.model.seen.shared += (last - first + 1).unsigned_abs();
            self.holds.push((first, last));
            self.held_in = asked.epoch;
        }
        // The first responses of a session may be sent before the leader has loaded the share-partition state.
        let is_sure = asked.at >= cx.model.shares.quiet_from() && self.session.is_some_and(|(_, epoch)| epoch > 3);
        if cx.is_ending && data.acquired_records.is_empty() && is_sure {
            // A slow share coordinator also causes empty responses, so keep fetching. A record that is never delivered
            // fails the run.
            self.lacks = cx.model.check_shared(key, asked.end).err();
            if self.lacks.is_none() {
                self.empty.push(key);
                self.session = None;
            }
        }
    }

    /// Acknowledges one range of acquired records.
    fn acknowledge(&mut self, cx: &mut SimClientContext<'_>) {
        let Some((key, epoch)) = &mut self.session else { return self.holds.clear() };
        let Some((first, last)) = self.holds.pop() else { return };
        // Split some of the ranges.
        let middle = first + self.rng.below((last - first + 1).unsigned_abs()).cast_signed();
        if middle < last {
            self.holds.push((middle + 1, last));
        }
        let said = match self.rng.below(20) {
            0..=4 if !cx.is_ending => RELEASE,
            5 => REJECT,
            _ => ACCEPT,
        };
        let batch = acknowledge::AcknowledgementBatch {
            first_offset: first,
            last_offset: middle,
            acknowledge_types: vec![if cx.control == Some(Control::AcceptedGivenAgain) { RELEASE } else { said }],
            ..Default::default()
        };
        let partition = acknowledge::AcknowledgePartition {
            partition_index: key.1,
            acknowledgement_batches: vec![batch],
            ..Default::default()
        };
        let topic =
            acknowledge::AcknowledgeTopic { topic_id: key.0, partitions: vec![partition], ..Default::default() };
        let request = ShareAcknowledgeRequest {
            group_id: Some(Cow::Borrowed(SHARE_GROUP)),
            member_id: Some(Cow::Owned(self.id.clone())),
            share_session_epoch: *epoch,
            topics: vec![topic],
            ..ShareAcknowledgeRequest::default()
        };
        *epoch += 1;
        cx.model.shares.say(*key, first, middle, said != RELEASE);
        self.wire.send(cx, 2, &request, Sent::Acknowledge(*key, (first, middle), said));
    }

    fn acknowledged(
        &mut self,
        cx: &mut SimClientContext<'_>,
        key: Key,
        range: (i64, i64),
        said: i8,
        frame: &[u8],
        version: i16,
    ) {
        let answer = match decode::<ShareAcknowledgeRequest<'_>>(frame, version) {
            Ok(answer) => answer,
            Err(what) => return cx.model.breach(what),
        };
        let data = answer.responses.first().and_then(|topic| topic.partitions.first());
        let code = if answer.error_code == 0 { data.map_or(0, |data| data.error_code) } else { answer.error_code };
        match ErrorCode::from_code(code) {
            Some(ErrorCode::None) if said == RELEASE => {}
            Some(ErrorCode::None) => {
                cx.model.seen.accepted += 1;
                cx.model.shares.confirm(key, range, cx.step);
            }
            // The acquisition lock has expired, or was lost with the leader.
            Some(
                ErrorCode::InvalidRecordState | ErrorCode::ShareSessionNotFound | ErrorCode::InvalidShareSessionEpoch,
            ) => self.begin_anew(cx),
            // A leader drops its acquisition locks on each epoch change. As in Kafka, acknowledging records beyond
            // those acquired since then is an invalid request.
            Some(ErrorCode::InvalidRequest) if cx.model.leader_epoch(key) > self.held_in => self.begin_anew(cx),
            code if is_passing(cx, code) => self.begin_anew(cx),
            other => cx.model.breach(format!("a ShareAcknowledge of {key:?} was refused with {other:?}")),
        }
    }

    fn begin_anew(&mut self, cx: &mut SimClientContext<'_>) {
        cx.model.shares.leave(self.number, false);
        self.session = None;
        self.holds.clear();
        self.rests_until = cx.now.plus_millis(self.rng.below(50).cast_signed());
        cx.model.shares.lose(cx.now);
    }
}

/// Returns whether an error from the partition leader is retriable.
fn is_passing(cx: &SimClientContext<'_>, code: Option<ErrorCode>) -> bool {
    let passes = matches!(
        code,
        Some(
            ErrorCode::CoordinatorNotAvailable
                | ErrorCode::CoordinatorLoadInProgress
                | ErrorCode::KafkaStorageError
                | ErrorCode::NotLeaderOrFollower
        )
    );
    passes || is_elsewhere(cx, code)
}

impl Client for SimShareConsumer {
    fn act(&mut self, cx: &mut SimClientContext<'_>) {
        self.wire.check_patience(cx);
        if cx.disconnect || self.wire.len() > 0 || cx.now < self.rests_until {
            return;
        }
        self.rests_until = cx.now.plus_millis(self.rng.below(20).cast_signed());
        if cx.now >= self.heartbeat_at {
            self.heartbeat(cx);
        } else if self.holds.is_empty() {
            self.fetch(cx);
        } else {
            self.acknowledge(cx);
        }
    }

    fn answered(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8]) {
        let Some((version, sent)) = self.wire.next() else { return };
        match sent {
            Sent::Heartbeat => self.beaten(cx, frame, version),
            Sent::Fetch(key, asked) => self.fetched(cx, key, asked, frame, version),
            Sent::Acknowledge(key, range, said) => self.acknowledged(cx, key, range, said, frame, version),
        }
    }

    fn disconnected(&mut self, cx: &mut SimClientContext<'_>) {
        let loses_answer = self.wire.drain().iter().any(|sent| matches!(sent, Sent::Fetch(..)));
        self.tells_all = true;
        self.begin_anew(cx);
        cx.model.shares.leave(self.number, loses_answer);
    }

    fn waits_for(&self) -> Option<String> {
        let is_done = !self.assigned.is_empty() && self.assigned.iter().all(|key| self.empty.contains(key));
        (!is_done).then(|| format!("{} has not come to the end of its share: {:?}", self.wire.name, self.lacks))
    }
}
