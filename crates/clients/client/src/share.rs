//! A member of a share group (KIP-932): takes records, and says what became of each.
//!
//! Brokers count its requests, so one at a time is on its way to each. [`ShareConsumer::poll`] sends the heartbeats:
//! without a call for a session's time others get what it holds.

mod records;

use crate::client::{BACKOFF, Client, Lane, OwnLane};
use crate::coordinator::Coordinated;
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

/// The epoch that begins a session, and the one that ends it.
const FIRST: i32 = 0;
const FINAL: i32 = -1;
/// From this version on a broker gives no more records than were asked for, where it is told to (KIP-1206).
const RECORD_LIMIT_FROM: i16 = 2;
const RECORD_LIMIT: i8 = 1;

/// The outcome of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// They are done with.
    Accepted,
    /// Somebody is to get them again.
    Released,
    /// No member can deal with them.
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

/// How a member behaves.
#[derive(Clone, Debug)]
pub struct ShareOptions {
    /// `group.id`.
    pub group: String,
    /// The topics that it reads.
    pub topics: Vec<String>,
    /// `fetch.max.wait.ms`.
    pub max_wait: Duration,
    /// `max.poll.records`.
    pub max_records: i32,
    /// A batch that unpacks to more is refused.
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

/// A topic's id, and a partition's number.
type Place = (Uuid, i32);
/// Records from one offset to another, and what became of them.
type Said = BTreeMap<i64, (i64, Fate)>;

/// The session with one broker.
#[derive(Debug, Default)]
struct Session {
    /// Of the next request.
    epoch: i32,
    partitions: BTreeSet<Place>,
    /// The outcomes that it has not been told yet.
    said: BTreeMap<Place, Said>,
    is_busy: bool,
    /// Its last answer had no records.
    is_silent: bool,
    retry_at: Option<Instant>,
}

/// A fetch that came back.
struct Fetched {
    node: i32,
    partitions: BTreeSet<Place>,
    response: Result<ResponseFrame<ShareFetchRequest<'static>>, Error>,
}

/// Reads as a member of a share group.
pub struct ShareConsumer {
    client: Client,
    lane: OwnLane,
    options: ShareOptions,
    member: String,
    epoch: i32,
    heartbeat_at: Instant,
    /// Whether the last answer has come. A group tells a member its partitions again only when it says all of itself.
    is_told: bool,
    assigned: BTreeSet<Place>,
    sessions: BTreeMap<i32, Session>,
    in_flight: JoinSet<Fetched>,
    ready: Vec<ShareRecords>,
}

impl ShareConsumer {
    /// Over this client, with connections of its own. The first poll joins the group.
    #[must_use]
    pub fn new(client: Client, options: ShareOptions) -> ShareConsumer {
        // Ids only have to differ from each other; the hasher's keys come from the system.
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

    /// Takes no more records than this at once from now on.
    pub fn set_max_records(&mut self, records: i32) {
        self.options.max_records = records;
    }

    fn what(&self, what: &str) -> String {
        format!("cannot {what} share group {}", self.options.group)
    }

    /// Waits for records. None at all means that no broker has any for it just now. Say of all of them what became of
    /// them, or others get them when their lock has run out.
    ///
    /// # Errors
    /// When the group refuses it, or a partition cannot be read.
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

    /// Says what became of records. The broker hears of it with the next poll, or with [`ShareConsumer::commit`].
    pub fn acknowledge(&mut self, records: &ShareRecords, fate: Fate) {
        for taken in &records.acquired {
            self.say(records, taken.first, taken.last, fate);
        }
    }

    /// As [`ShareConsumer::acknowledge`], of one record.
    pub fn acknowledge_one(&mut self, records: &ShareRecords, offset: i64, fate: Fate) {
        self.say(records, offset, offset, fate);
    }

    fn say(&mut self, records: &ShareRecords, first: i64, last: i64, fate: Fate) {
        let session = self.sessions.entry(records.node).or_default();
        session.said.entry(records.place).or_default().insert(first, (last, fate));
    }

    /// Tells the brokers what became of records, and waits until it is written.
    ///
    /// # Errors
    /// When a broker does not take it: others get the records again.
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

    /// Leaves the group: others may have at once what it holds.
    ///
    /// # Errors
    /// When a broker cannot be reached, or does not take what was said last.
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

    /// Waits for the fetches on their way: a session has one request at a time.
    async fn settle(&mut self) -> Result<(), Error> {
        while let Some(fetched) = self.in_flight.join_next().await {
            self.take(joined(fetched)?)?;
        }
        Ok(())
    }

    async fn tell(&self, node: i32, epoch: i32, said: BTreeMap<Place, Said>) -> Result<(), Error> {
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
        let node = self.client.coordinator(Coordinated::Group, &self.options.group).await?;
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
        // The group's first member waits until the share coordinator knows of its partitions.
        if self.assigned.is_empty() {
            self.heartbeat_at = Instant::now() + BACKOFF;
        }
        Ok(())
    }

    /// Tells the coordinator that it lives, and learns its partitions.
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

    /// Asks every leader that is not asked already.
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
                    // It was deleted a moment ago, and goes with the next heartbeat.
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
        // Nothing can be said before a session begins.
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

    /// Takes a response in.
    fn take(&mut self, fetched: Fetched) -> Result<(), Error> {
        let what = self.what("fetch as a member of");
        let Some(session) = self.sessions.get_mut(&fetched.node) else { return Ok(()) };
        session.is_busy = false;
        let begin_again = |session: &mut Session, error: &Error| {
            tracing::debug!(%error, "resetting the share session with node {}", fetched.node);
            // Others get what was not acknowledged.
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
        // An answer about nothing says nothing.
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

    /// A group tells a member its partitions once, unless it says all of itself again. Found by the simulator: where
    /// that one answer was lost, the member read nothing from then on.
    #[tokio::test]
    async fn after_a_lost_answer_a_member_asks_for_its_partitions_again() {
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
