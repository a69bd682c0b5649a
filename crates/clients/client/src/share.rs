//! Share consumer (KIP-932): acquires records as a member of a share group and acknowledges each one.
//!
//! Share session epochs allow only one in-flight request per broker. [`ShareConsumer::poll`] sends the heartbeats: if
//! it is not called within the session timeout, the acquired records go to other members.

mod records;

use crate::client::{BACKOFF, Client, Lane, OwnedConnectionPool};
use crate::coordinator::CoordinatorKind;
use crate::error::Error;
use network::ResponseFrame;
use protocol::messages::share_acknowledge_request::{self, ShareAcknowledgeRequest};
use protocol::messages::share_fetch_request::{
    AcknowledgementBatch, FetchPartition, FetchTopic, ForgottenTopic, ShareFetchRequest,
};
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
pub use records::ShareRecords;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant};
use types::{ErrorCode, SeededRng, Uuid};

/// The share session epochs that open and close a session.
const FIRST: i32 = 0;
const FINAL: i32 = -1;
/// First ShareFetch version with the record-limit acquire mode, in which a broker returns no more records than
/// requested (KIP-1206).
const RECORD_LIMIT_FROM: i16 = 2;
const RECORD_LIMIT: i8 = 1;

/// The acknowledge type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The records were processed successfully.
    Accepted,
    /// The records should be redelivered.
    Released,
    /// The records cannot be processed and should not be redelivered.
    Rejected,
}

impl Fate {
    fn code(self) -> i8 {
        match self {
            Fate::Accepted => 1,
            Fate::Released => 2,
            Fate::Rejected => 3,
        }
    }
}

/// Configuration of a share consumer.
#[derive(Clone, Debug)]
pub struct ShareOptions {
    /// `group.id`.
    pub group: String,
    /// The subscribed topics.
    pub topics: Vec<String>,
    /// `fetch.max.wait.ms`.
    pub max_wait: Duration,
    /// `max.poll.records`.
    pub max_records: i32,
    /// Maximum decompressed size of a batch in bytes. Larger batches cause an error.
    pub decompressed_bytes_max: usize,
}

impl Default for ShareOptions {
    fn default() -> Self {
        Self {
            group: String::new(),
            topics: Vec::new(),
            max_wait: Duration::from_millis(500),
            max_records: 500,
            decompressed_bytes_max: 256 * 1024 * 1024,
        }
    }
}

/// A topic ID and a partition number.
type Place = (Uuid, i32);
/// Acknowledgments: maps the first offset of a range to its last offset and acknowledge type.
type AcknowledgedRanges = BTreeMap<i64, (i64, Fate)>;

/// The share session with one broker.
#[derive(Debug, Default)]
struct Session {
    /// Epoch of the next request.
    epoch: i32,
    partitions: BTreeSet<Place>,
    /// Acknowledgments not yet sent to the broker.
    said: BTreeMap<Place, AcknowledgedRanges>,
    is_busy: bool,
    /// Whether the last response contained no records.
    is_silent: bool,
    retry_at: Option<Instant>,
}

/// A completed fetch.
struct Fetched {
    node: i32,
    partitions: BTreeSet<Place>,
    response: Result<ResponseFrame<ShareFetchRequest<'static>>, Error>,
}

/// A consumer that reads as a member of a share group.
pub struct ShareConsumer {
    client: Client,
    lane: OwnedConnectionPool,
    options: ShareOptions,
    member: String,
    epoch: i32,
    heartbeat_at: Instant,
    /// Whether the last heartbeat succeeded. If not, the next must be a full heartbeat, because only that makes the
    /// coordinator resend the assignment.
    is_told: bool,
    assigned: BTreeSet<Place>,
    sessions: BTreeMap<i32, Session>,
    in_flight: JoinSet<Fetched>,
    ready: Vec<ShareRecords>,
}

impl ShareConsumer {
    /// Creates a consumer with dedicated connections on `client`. The first poll joins the group.
    #[must_use]
    pub fn new(client: Client, options: ShareOptions) -> ShareConsumer {
        // Member IDs only need to be unique. The hasher's keys are random values from the OS.
        let seed = RandomState::new().build_hasher().finish();
        ShareConsumer {
            lane: client.new_lane(),
            client,
            options,
            member: Uuid::random(&mut SeededRng::new(seed)).to_string(),
            epoch: 0,
            heartbeat_at: Instant::now(),
            is_told: false,
            assigned: BTreeSet::new(),
            sessions: BTreeMap::new(),
            in_flight: JoinSet::new(),
            ready: Vec::new(),
        }
    }

    /// Sets the maximum number of records for subsequent fetches.
    pub fn set_max_records(&mut self, records: i32) {
        self.options.max_records = records;
    }

    fn what(&self, what: &str) -> String {
        format!("cannot {what} share group {}", self.options.group)
    }

    /// Waits for records. An empty result means that no broker currently has any for this member. Acknowledge all
    /// returned records, or they are redelivered when their acquisition lock expires.
    ///
    /// # Errors
    ///
    /// Fails if the coordinator rejects the member or a partition cannot be read.
    pub async fn poll(&mut self) -> Result<Vec<ShareRecords>, Error> {
        self.sessions.values_mut().for_each(|session| session.is_silent = false);
        loop {
            if Instant::now() >= self.heartbeat_at {
                self.heartbeat().await?;
            }
            if !self.ready.is_empty() {
                return Ok(std::mem::take(&mut self.ready));
            }
            let asked = self.sessions.values().filter(|session| !session.partitions.is_empty());
            if !self.assigned.is_empty() && asked.clone().count() > 0 && asked.into_iter().all(|one| one.is_silent) {
                return Ok(Vec::new());
            }
            self.start_fetches().await?;
            let rests = self.sessions.values().filter_map(|session| session.retry_at).min();
            let wake = self.heartbeat_at.min(rests.unwrap_or(self.heartbeat_at));
            tokio::select! {
                Some(fetched) = self.in_flight.join_next(), if !self.in_flight.is_empty() => {
                    self.take(joined(fetched)?)?;
                }
                () = tokio::time::sleep_until(wake) => {}
            }
        }
    }

    /// Acknowledges records. The acknowledgments are sent with the next poll or [`ShareConsumer::commit`].
    pub fn acknowledge(&mut self, records: &ShareRecords, fate: Fate) {
        for taken in &records.acquired {
            self.say(records, taken.first, taken.last, fate);
        }
    }

    /// Acknowledges a single record. See [`ShareConsumer::acknowledge`].
    pub fn acknowledge_one(&mut self, records: &ShareRecords, offset: i64, fate: Fate) {
        self.say(records, offset, offset, fate);
    }

    fn say(&mut self, records: &ShareRecords, first: i64, last: i64, fate: Fate) {
        let session = self.sessions.entry(records.node).or_default();
        session.said.entry(records.place).or_default().insert(first, (last, fate));
    }

    /// Sends the pending acknowledgments and waits until they are persisted.
    ///
    /// # Errors
    ///
    /// Fails if a broker rejects them. The records are then redelivered.
    pub async fn commit(&mut self) -> Result<(), Error> {
        self.settle().await?;
        let nodes: Vec<i32> = self.sessions.keys().copied().collect();
        for node in nodes {
            let Some(session) = self.sessions.get_mut(&node).filter(|session| !session.said.is_empty()) else {
                continue;
            };
            let (epoch, said) = (session.epoch, std::mem::take(&mut session.said));
            session.epoch = next(epoch);
            self.tell(node, epoch, said).await?;
        }
        Ok(())
    }

    /// Leaves the group, which immediately releases the acquired records to other members.
    ///
    /// # Errors
    ///
    /// Fails if a broker cannot be reached or rejects the final acknowledgments.
    pub async fn leave(mut self) -> Result<(), Error> {
        self.settle().await?;
        let sessions = std::mem::take(&mut self.sessions);
        let mut told = Ok(());
        for (node, session) in sessions.into_iter().filter(|(_, session)| session.epoch != FIRST) {
            let outcome = self.tell(node, FINAL, session.said).await;
            told = told.and(outcome);
        }
        if self.epoch > 0 {
            let request = ShareGroupHeartbeatRequest { member_epoch: -1, ..self.heartbeat_request() };
            self.beat(&request).await?;
        }
        told
    }

    /// Waits for in-flight fetches, since a session allows only one request at a time.
    async fn settle(&mut self) -> Result<(), Error> {
        while let Some(fetched) = self.in_flight.join_next().await {
            self.take(joined(fetched)?)?;
        }
        Ok(())
    }

    async fn tell(&self, node: i32, epoch: i32, said: BTreeMap<Place, AcknowledgedRanges>) -> Result<(), Error> {
        let mut topics: Vec<share_acknowledge_request::AcknowledgeTopic> = Vec::new();
        for ((topic_id, partition_index), said) in said {
            let batches =
                said.into_iter().map(|(first, (last, fate))| share_acknowledge_request::AcknowledgementBatch {
                    first_offset: first,
                    last_offset: last,
                    acknowledge_types: vec![fate.code()],
                    ..share_acknowledge_request::AcknowledgementBatch::default()
                });
            let partition = share_acknowledge_request::AcknowledgePartition {
                partition_index,
                acknowledgement_batches: batches.collect(),
                ..share_acknowledge_request::AcknowledgePartition::default()
            };
            match topics.last_mut().filter(|topic| topic.topic_id == topic_id) {
                Some(topic) => topic.partitions.push(partition),
                None => topics.push(share_acknowledge_request::AcknowledgeTopic {
                    topic_id,
                    partitions: vec![partition],
                    ..share_acknowledge_request::AcknowledgeTopic::default()
                }),
            }
        }
        let request = ShareAcknowledgeRequest {
            group_id: Some(Cow::Borrowed(&self.options.group)),
            member_id: Some(Cow::Borrowed(&self.member)),
            share_session_epoch: epoch,
            topics,
            ..ShareAcknowledgeRequest::default()
        };
        let what = self.what("acknowledge records of");
        let channel = self.client.channel(*self.lane, node).await?;
        let frame = self.client.send(&channel, &request).await?;
        let response = frame.decode()?;
        Error::check(&*what, response.error_code, response.error_message.as_deref())?;
        for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
            Error::check(&*what, partition.error_code, partition.error_message.as_deref())?;
        }
        Ok(())
    }

    fn heartbeat_request(&self) -> ShareGroupHeartbeatRequest<'static> {
        let topics = self.options.topics.iter().map(|topic| Cow::Owned(topic.clone())).collect();
        ShareGroupHeartbeatRequest {
            group_id: Cow::Owned(self.options.group.clone()),
            member_id: Cow::Owned(self.member.clone()),
            member_epoch: self.epoch,
            subscribed_topic_names: (!self.is_told).then_some(topics),
            ..ShareGroupHeartbeatRequest::default()
        }
    }

    async fn beat(&mut self, request: &ShareGroupHeartbeatRequest<'static>) -> Result<(), Error> {
        let node = self.client.coordinator(CoordinatorKind::Group, &self.options.group).await?;
        let channel = self.client.channel(Lane::COMMON, node).await?;
        self.is_told = false;
        let frame = self.client.send(&channel, request).await?;
        let response = frame.decode()?;
        Error::check(self.what("join"), response.error_code, response.error_message.as_deref())?;
        (self.epoch, self.is_told) = (response.member_epoch, true);
        let interval = Duration::from_millis(u64::try_from(response.heartbeat_interval_ms).unwrap_or(0));
        self.heartbeat_at = Instant::now() + interval.max(BACKOFF);
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.into_iter();
            let places =
                topics.flat_map(|topic| topic.partitions.into_iter().map(move |index| (topic.topic_id, index)));
            self.assigned = places.collect();
        }
        // The group's first member gets no assignment until the share coordinator has initialized the partitions.
        if self.assigned.is_empty() {
            self.heartbeat_at = Instant::now() + BACKOFF;
        }
        Ok(())
    }

    /// Sends a heartbeat and updates the assignment.
    async fn heartbeat(&mut self) -> Result<(), Error> {
        let request = self.heartbeat_request();
        match self.beat(&request).await {
            Ok(()) => Ok(()),
            Err(error) => match error.code() {
                Some(ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch) if self.epoch > 0 => {
                    self.epoch = 0;
                    Ok(())
                }
                _ if error.is_retriable() => {
                    tracing::debug!(%error, "heartbeat failed; retrying");
                    self.heartbeat_at = Instant::now() + BACKOFF;
                    Ok(())
                }
                _ => Err(error),
            },
        }
    }

    /// Sends a fetch to every leader that has none in flight.
    async fn start_fetches(&mut self) -> Result<(), Error> {
        let mut by_node: BTreeMap<i32, BTreeSet<Place>> = BTreeMap::new();
        for (id, index) in self.assigned.clone() {
            let known = self.client.metadata().topic_name(id).map(str::to_owned);
            let name = match known {
                Some(name) => name,
                None => {
                    for topic in self.options.topics.clone() {
                        self.client.refresh_topic(&topic, false).await?;
                    }
                    let found = self.client.metadata().topic_name(id).map(str::to_owned);
                    // The topic was just deleted. The next heartbeat removes it from the assignment.
                    let Some(found) = found else { continue };
                    found
                }
            };
            let leader = self.client.leader(&name, index).await?;
            by_node.entry(leader).or_default().insert((id, index));
        }
        let now = Instant::now();
        let nodes: BTreeSet<i32> = by_node.keys().chain(self.sessions.keys()).copied().collect();
        for node in nodes {
            let partitions = by_node.remove(&node).unwrap_or_default();
            let session = self.sessions.entry(node).or_default();
            let rests = session.retry_at.is_some_and(|at| at > now);
            let is_over = partitions.is_empty() && session.partitions.is_empty() && session.said.is_empty();
            if !session.is_busy && !session.is_silent && !rests && !is_over {
                self.start_fetch(node, partitions);
            }
        }
        Ok(())
    }

    fn start_fetch(&mut self, node: i32, partitions: BTreeSet<Place>) {
        let Some(session) = self.sessions.get_mut(&node) else { return };
        let is_first = session.epoch == FIRST;
        let mut named: BTreeMap<Place, Vec<AcknowledgementBatch>> = BTreeMap::new();
        for place in partitions.iter().filter(|place| is_first || !session.partitions.contains(place)) {
            named.insert(*place, Vec::new());
        }
        // The request that opens a session cannot carry acknowledgments.
        for (place, said) in std::mem::take(&mut session.said).into_iter().filter(|_| !is_first) {
            let batches = said.into_iter().map(|(first, (last, fate))| AcknowledgementBatch {
                first_offset: first,
                last_offset: last,
                acknowledge_types: vec![fate.code()],
                ..AcknowledgementBatch::default()
            });
            named.insert(place, batches.collect());
        }
        let forgotten = session.partitions.difference(&partitions).filter(|_| !is_first);
        let forgotten: Vec<ForgottenTopic> = forgotten
            .map(|(topic_id, index)| ForgottenTopic {
                topic_id: *topic_id,
                partitions: vec![*index],
                ..ForgottenTopic::default()
            })
            .collect();
        let mut topics: Vec<FetchTopic> = Vec::new();
        for ((topic_id, partition_index), acknowledgement_batches) in named {
            let partition = FetchPartition { partition_index, acknowledgement_batches, ..FetchPartition::default() };
            match topics.last_mut().filter(|topic| topic.topic_id == topic_id) {
                Some(topic) => topic.partitions.push(partition),
                None => topics.push(FetchTopic { topic_id, partitions: vec![partition], ..FetchTopic::default() }),
            }
        }
        let request = ShareFetchRequest {
            group_id: Some(Cow::Owned(self.options.group.clone())),
            member_id: Some(Cow::Owned(self.member.clone())),
            share_session_epoch: session.epoch,
            max_wait_ms: i32::try_from(self.options.max_wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: 1,
            max_bytes: 50 * 1024 * 1024,
            max_records: self.options.max_records,
            batch_size: self.options.max_records,
            topics,
            forgotten_topics_data: forgotten,
            ..ShareFetchRequest::default()
        };
        (session.is_busy, session.retry_at, session.partitions) = (true, None, partitions.clone());
        session.epoch = next(session.epoch);
        let (client, lane, wait) = (self.client.clone(), *self.lane, self.options.max_wait);
        self.in_flight.spawn(async move {
            let response = fetch(&client, lane, node, request, wait).await;
            Fetched { node, partitions, response }
        });
    }

    /// Processes a ShareFetch response.
    fn take(&mut self, fetched: Fetched) -> Result<(), Error> {
        let what = self.what("fetch as a member of");
        let Some(session) = self.sessions.get_mut(&fetched.node) else { return Ok(()) };
        session.is_busy = false;
        let begin_again = |session: &mut Session, error: &Error| {
            tracing::debug!(%error, "resetting the share session with node {}", fetched.node);
            // Unacknowledged records will be redelivered.
            *session = Session { retry_at: Some(Instant::now() + BACKOFF), ..Session::default() };
        };
        let frame = match fetched.response {
            Ok(frame) => Arc::new(frame),
            Err(error) if error.is_retriable() => {
                begin_again(session, &error);
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let response = frame.decode()?;
        if let Err(error) = Error::check(&*what, response.error_code, response.error_message.as_deref()) {
            let is_lost = matches!(
                error.code(),
                Some(
                    ErrorCode::ShareSessionNotFound
                        | ErrorCode::InvalidShareSessionEpoch
                        | ErrorCode::ShareSessionLimitReached
                )
            );
            if !is_lost && !error.is_retriable() {
                return Err(error);
            }
            begin_again(session, &error);
            return Ok(());
        }
        session.is_silent = true;
        for topic in &response.responses {
            let metadata = self.client.metadata();
            let Some(name) = metadata.topic_name(topic.topic_id) else { continue };
            for data in &topic.partitions {
                let place = (topic.topic_id, data.partition_index);
                let shown = format!("{name}-{}", data.partition_index);
                let acknowledged = data.acknowledge_error_message.as_deref();
                if let Err(error) = Error::check(&*what, data.acknowledge_error_code, acknowledged) {
                    tracing::warn!(%error, partition = shown, "records were acknowledged too late and will be redelivered");
                }
                if let Err(error) = Error::check(format!("{what}, {shown}"), data.error_code, None) {
                    let is_moving =
                        matches!(error.code(), Some(ErrorCode::UnknownTopicId | ErrorCode::UnknownTopicOrPartition));
                    if !is_moving && !error.is_retriable() {
                        return Err(error);
                    }
                    self.client.forget_topic(name);
                    (session.is_silent, session.retry_at) = (false, Some(Instant::now() + BACKOFF));
                } else if !data.acquired_records.is_empty() {
                    session.is_silent = false;
                    let records =
                        ShareRecords::new(&frame, fetched.node, place, name, data, self.options.decompressed_bytes_max);
                    self.ready.push(records);
                }
            }
        }
        // A fetch without partitions does not show that the broker has no records.
        session.is_silent &= !fetched.partitions.is_empty();
        Ok(())
    }
}

fn next(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

fn joined(fetched: Result<Fetched, tokio::task::JoinError>) -> Result<Fetched, Error> {
    fetched.map_err(|error| Error::Invalid(format!("a fetch broke an invariant: {error}")))
}

async fn fetch(
    client: &Client,
    lane: Lane,
    node: i32,
    mut request: ShareFetchRequest<'static>,
    wait: Duration,
) -> Result<ResponseFrame<ShareFetchRequest<'static>>, Error> {
    let channel = client.channel(lane, node).await?;
    let version = channel.negotiate::<ShareFetchRequest<'_>>(1..=i16::MAX)?;
    if version >= RECORD_LIMIT_FROM {
        request.share_acquire_mode = RECORD_LIMIT;
    }
    let timeout = client.options().channel.request_timeout + wait;
    Ok(channel.send_within(&request, version, timeout).await?)
}

#[cfg(test)]
mod tests {
    use super::{ShareConsumer, ShareOptions};
    use crate::testing::{Fault, TOPIC, with_broker};
    use std::collections::VecDeque;
    use types::ErrorCode;

    /// The coordinator sends an assignment only once, unless it receives a full heartbeat. The simulator found that a
    /// member that lost this response never read anything again.
    #[tokio::test]
    async fn sends_full_heartbeat_after_lost_response() {
        let faults = [Fault::None, Fault::None, Fault::CloseAfter, Fault::Code(ErrorCode::GroupAuthorizationFailed)];
        with_broker(
            1,
            |state| state.faults = VecDeque::from(faults),
            async |client, broker| {
                let options = ShareOptions { group: "g".into(), topics: vec![TOPIC.into()], ..ShareOptions::default() };
                assert!(ShareConsumer::new(client, options).poll().await.is_err(), "the last answer refuses");
                let all = "all of itself";
                assert_eq!(broker.state.borrow().asked, [all, "nothing new", "nothing new", all]);
            },
        )
        .await;
    }
}
