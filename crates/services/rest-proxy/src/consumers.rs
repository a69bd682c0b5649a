//! v2 consumer instances, which the proxy keeps between requests.
//!
//! An instance that is idle for five minutes is dropped, along with its group membership. Every request runs to
//! completion even if its client disconnects, because a member that abandons a join would stall the group.

use crate::Proxy;
use crate::entity::{Format, UNREADABLE};
use crate::reply::{Failure, Reply};
use client::{
    CommittedOffset, Consumer, ConsumerOptions, GroupConsumer, GroupConsumerEvent, GroupOptions, Isolation, OutOfRange,
    PartitionRecords, Place, Start,
};
use schema_formats::wire;
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

/// Idle time after which a consumer instance is dropped.
const IDLE_MAX: Duration = Duration::from_secs(300);
const CONSUMERS_MAX: usize = 1000;
/// Default wait time of a request for records.
const WAIT: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(300);
/// Maximum record bytes in one response.
const BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum record bytes in one fetch. They are buffered until the client requests them.
const FETCH_BYTES_MAX: i32 = 4 * 1024 * 1024;
/// The accepted consumer settings.
const SETTINGS: [&str; 7] = [
    "name",
    "id",
    "format",
    "auto.offset.reset",
    "auto.commit.enable",
    "fetch.min.bytes",
    "consumer.request.timeout.ms",
];

/// A request to create a consumer instance.
pub(crate) struct CreateConsumerRequest {
    name: Option<String>,
    settings: Settings,
}

#[derive(Clone, Copy)]
struct Settings {
    format: Format,
    start: Start,
    /// Whether auto-commit is enabled: each request for records commits those returned before.
    commits: bool,
    min_bytes: i32,
    wait: Duration,
}

impl CreateConsumerRequest {
    pub(crate) fn read(body: &Value) -> Result<CreateConsumerRequest, Failure> {
        crate::reply::only(body, &SETTINGS)?;
        let text = |name: &str| body.get(name).and_then(Value::as_str);
        let invalid = |name: &str, value: &str, rule: &str| {
            let what = format!("Invalid value {value} for configuration {name}: {rule}");
            Failure::new(42204, format!("Invalid consumer configuration: {what}"))
        };
        // Numbers and booleans may be given as strings or as JSON values.
        let plain = |name: &str| body.get(name).and_then(crate::reply::text);
        let number = |name: &str, least: i32| match plain(name) {
            None => Ok(None),
            Some(value) => match value.parse::<i32>() {
                Ok(number) if number >= least => Ok(Some(number)),
                _ => Err(invalid(name, &value, &format!("must be a number, at least {least}"))),
            },
        };
        let format = text("format").map_or(Some(Format::Binary), Format::parse);
        let format = format.ok_or_else(|| Failure::new(400, "Invalid format type."))?;
        let start = match text("auto.offset.reset") {
            None | Some("latest") => Start::Latest,
            Some("earliest") => Start::Earliest,
            Some(other) => return Err(invalid("auto.offset.reset", other, "must be earliest or latest")),
        };
        let commits = match plain("auto.commit.enable").as_deref() {
            None | Some("false") => false,
            Some("true") => true,
            Some(other) => return Err(invalid("auto.commit.enable", other, "must be true or false")),
        };
        let min_bytes = number("fetch.min.bytes", -1)?.map_or(1, |bytes| bytes.clamp(1, FETCH_BYTES_MAX));
        let wait =
            number("consumer.request.timeout.ms", 0)?.map_or(WAIT, |millis| Duration::from_millis(millis as u64));
        let settings = Settings { format, start, commits, min_bytes, wait };
        Ok(CreateConsumerRequest { name: text("name").or(text("id")).map(str::to_owned), settings })
    }
}

/// A request to a consumer instance.
pub(crate) struct InstanceRequest<'a> {
    pub(crate) method: &'a str,
    pub(crate) path: &'a [&'a str],
    pub(crate) query: &'a str,
    pub(crate) body: &'a Value,
    pub(crate) wanted: Option<Format>,
}

#[derive(Default)]
pub(crate) struct Consumers {
    all: RefCell<BTreeMap<(String, String), InstanceEntry>>,
    /// Counter for generated instance names.
    named: Cell<u64>,
}

struct InstanceEntry {
    instance: Rc<Mutex<Instance>>,
    asked_at: Instant,
}

enum Reader {
    /// No subscription or assignment.
    Idle,
    /// Manually assigned partitions.
    Assigned(Box<Consumer>),
    /// Subscribed but not a group member. The next request for records joins the group.
    Outside(Box<GroupConsumer>, Vec<String>),
    /// A group member subscribed to these topics.
    Member(Box<GroupConsumer>, Vec<String>),
    /// Waiting for an assignment. The join can outlast a request's timeout and must not be canceled.
    Joining(JoinHandle<GroupPollResult>, Vec<String>),
}

type GroupPollResult = (Box<GroupConsumer>, Result<GroupConsumerEvent, client::Error>);

impl Reader {
    /// Starts joining the group if the consumer is subscribed but not a member.
    fn join(&mut self) {
        *self = match std::mem::replace(self, Reader::Idle) {
            Reader::Outside(mut member, topics) => {
                let joining = tokio::task::spawn_local(async move {
                    let polled = member.poll().await;
                    (member, polled)
                });
                Reader::Joining(joining, topics)
            }
            other => other,
        };
    }

    fn topics(&self) -> &[String] {
        match self {
            Reader::Outside(_, topics) | Reader::Member(_, topics) | Reader::Joining(_, topics) => topics,
            Reader::Idle | Reader::Assigned(_) => &[],
        }
    }

    /// Polls until `deadline`. Returns `None` on timeout.
    async fn poll(&mut self, deadline: Instant) -> Result<Option<GroupConsumerEvent>, Failure> {
        self.join();
        let (joined, topics) = match self {
            Reader::Idle | Reader::Outside(..) => {
                return Err(Failure::new(500, "the consumer has no subscription and no assignment"));
            }
            Reader::Assigned(consumer) => {
                let polled = timeout_at(deadline, consumer.poll()).await.ok().transpose()?;
                return Ok(polled.map(GroupConsumerEvent::Records));
            }
            Reader::Member(member, topics) => {
                let polled = timeout_at(deadline, member.poll()).await.ok().transpose()?;
                if let Some(GroupConsumerEvent::Revoked) = polled {
                    let topics = std::mem::take(topics);
                    if let Reader::Member(member, _) = std::mem::replace(self, Reader::Idle) {
                        *self = Reader::Outside(member, topics);
                    }
                }
                return Ok(polled);
            }
            Reader::Joining(joining, topics) => match timeout_at(deadline, joining).await {
                Err(_) => return Ok(None),
                Ok(joined) => (joined, std::mem::take(topics)),
            },
        };
        *self = Reader::Idle;
        let (member, polled) = joined.map_err(|error| Failure::new(500, format!("the consumer failed: {error}")))?;
        *self = if polled.is_ok() { Reader::Member(member, topics) } else { Reader::Outside(member, topics) };
        Ok(Some(polled?))
    }

    /// Stops consuming. A group member leaves its group.
    async fn stop(self) -> Result<(), Failure> {
        match self {
            Reader::Outside(member, _) | Reader::Member(member, _) => Ok(member.leave().await?),
            Reader::Joining(joining, _) => {
                tokio::task::spawn_local(async move {
                    let Ok((member, _)) = joining.await else { return };
                    if let Err(error) = member.leave().await {
                        tracing::debug!(%error, "consumer failed to leave its group");
                    }
                });
                Ok(())
            }
            Reader::Idle | Reader::Assigned(_) => Ok(()),
        }
    }
}

struct Instance {
    group: String,
    settings: Settings,
    reader: Reader,
    /// The assigned partitions.
    places: Vec<Place>,
    /// Records that were fetched but not yet returned to the client.
    held: VecDeque<Held>,
    /// The offset after the last returned record, by partition.
    read: BTreeMap<Place, i64>,
}

/// A buffered record. Its key and value are each paired with the header that may identify their schema.
struct Held {
    place: Place,
    offset: i64,
    key: (Option<Vec<u8>>, Option<Vec<u8>>),
    value: (Option<Vec<u8>>, Option<Vec<u8>>),
}

impl Consumers {
    /// Drops idle instances. A dropped member leaves its group when its session times out.
    fn forget_idle(&self) {
        self.all.borrow_mut().retain(|_, kept| kept.asked_at.elapsed() < IDLE_MAX);
    }

    pub(crate) fn make(&self, group: &str, new: &CreateConsumerRequest) -> Result<String, Failure> {
        self.forget_idle();
        let mut all = self.all.borrow_mut();
        let name = new.name.clone().unwrap_or_else(|| {
            self.named.set(self.named.get() + 1);
            format!("rest-consumer-{}-{}", crate::produce::now().seconds, self.named.get())
        });
        let key = (group.to_owned(), name.clone());
        if all.contains_key(&key) {
            let what = "Consumer with specified consumer ID already exists in the specified consumer group.";
            return Err(Failure::new(40902, what));
        }
        if all.len() >= CONSUMERS_MAX {
            return Err(Failure::new(
                429,
                format!("the proxy has reached its limit of {CONSUMERS_MAX} consumers: delete unused ones"),
            ));
        }
        let instance = Instance {
            group: group.to_owned(),
            settings: new.settings,
            reader: Reader::Idle,
            places: Vec::new(),
            held: VecDeque::new(),
            read: BTreeMap::new(),
        };
        all.insert(key, InstanceEntry { instance: Rc::new(Mutex::new(instance)), asked_at: Instant::now() });
        Ok(name)
    }

    pub(crate) async fn answer(
        &self,
        proxy: &Proxy,
        group: &str,
        name: &str,
        asked: &InstanceRequest<'_>,
    ) -> Result<Reply, Failure> {
        self.forget_idle();
        let key = (group.to_owned(), name.to_owned());
        let unknown = || Failure::new(40403, "Consumer instance not found.");
        let instance = {
            let mut all = self.all.borrow_mut();
            let kept = all.get_mut(&key).ok_or_else(unknown)?;
            kept.asked_at = Instant::now();
            Rc::clone(&kept.instance)
        };
        if asked.method == "DELETE" && asked.path.is_empty() {
            self.all.borrow_mut().remove(&key);
            let mut instance = instance.lock().await;
            instance.commit_by_itself(proxy).await?;
            return instance.stop().await.map(|()| Reply::done());
        }
        instance.lock().await.answer(proxy, asked).await
    }
}

impl Instance {
    async fn stop(&mut self) -> Result<(), Failure> {
        self.read.clear();
        self.held.clear();
        self.places.clear();
        std::mem::replace(&mut self.reader, Reader::Idle).stop().await
    }

    async fn answer(&mut self, proxy: &Proxy, asked: &InstanceRequest<'_>) -> Result<Reply, Failure> {
        match (asked.method, asked.path) {
            ("GET", ["records"]) => self.records(proxy, asked).await,
            ("POST", ["subscription"]) => self.subscribe(proxy, asked.body).await,
            ("GET", ["subscription"]) => Ok(Reply::ok(json!({"topics": self.reader.topics()}))),
            ("DELETE", ["subscription"]) => self.stop().await.map(|()| Reply::done()),
            ("POST", ["assignments"]) => self.assign(proxy, places(asked.body, "partitions")?).await,
            ("GET", ["assignments"]) => {
                let places =
                    self.places.iter().map(|(topic, partition)| json!({"topic": topic, "partition": partition}));
                Ok(Reply::ok(json!({"partitions": places.collect::<Vec<_>>()})))
            }
            ("POST", ["positions"]) => {
                for (place, offset) in offsets(asked.body)? {
                    self.seek(place, Start::Offset(offset)).await?;
                }
                Ok(Reply::done())
            }
            ("POST", ["positions", end @ ("beginning" | "end")]) => {
                let start = if *end == "end" { Start::Latest } else { Start::Earliest };
                for place in places(asked.body, "partitions")? {
                    self.seek(place, start).await?;
                }
                Ok(Reply::done())
            }
            ("POST", ["offsets"]) => self.commit(proxy, asked.body).await,
            ("GET", ["offsets"]) => self.committed(proxy, asked.body).await,
            (_, ["records" | "subscription" | "assignments" | "positions" | "offsets"]) => Err(Failure::wrong_method()),
            _ => Err(Failure::not_found()),
        }
    }

    async fn subscribe(&mut self, proxy: &Proxy, body: &Value) -> Result<Reply, Failure> {
        if let Reader::Assigned(..) = self.reader {
            return Err(exclusive());
        }
        let topics = match (body.get("topics"), body.get("topic_pattern")) {
            (Some(Value::Array(topics)), None) => {
                topics.iter().map(|topic| topic.as_str().map(str::to_owned)).collect()
            }
            (None, Some(_)) => {
                return Err(Failure::new(42204, "topic_pattern is not supported: list the topics to subscribe to"));
            }
            _ => None,
        };
        let topics: Vec<String> = topics.ok_or_else(|| Failure::new(422, "topics must be a list of names"))?;
        self.stop().await?;
        if !topics.is_empty() {
            let options = GroupOptions {
                group: self.group.clone(),
                topics: topics.clone(),
                start: self.settings.start,
                // The member only contacts the group when the client requests records.
                session_timeout: IDLE_MAX,
                rebalance_timeout: IDLE_MAX,
                consumer: self.settings.consumer(),
            };
            self.reader = Reader::Outside(Box::new(GroupConsumer::new(proxy.client.clone(), options)), topics);
        }
        Ok(Reply::done())
    }

    async fn assign(&mut self, proxy: &Proxy, places: Vec<Place>) -> Result<Reply, Failure> {
        if !self.reader.topics().is_empty() {
            return Err(exclusive());
        }
        let committed = proxy.admin.group_offsets(&self.group, Isolation::ReadUncommitted).await?;
        let mut consumer = Consumer::new(proxy.client.clone(), self.settings.consumer());
        for place in &places {
            let start = committed.get(place).map_or(self.settings.start, |committed| Start::Offset(committed.offset));
            consumer.assign(&place.0, place.1, start).await?;
        }
        self.stop().await?;
        if !places.is_empty() {
            (self.reader, self.places) = (Reader::Assigned(Box::new(consumer)), places);
        }
        Ok(Reply::done())
    }

    async fn seek(&mut self, place: Place, start: Start) -> Result<(), Failure> {
        let illegal = |why: String| Failure::new(40903, format!("Illegal state: {why}"));
        match &mut self.reader {
            Reader::Assigned(consumer) if self.places.contains(&place) => {
                consumer.assign(&place.0, place.1, start).await?;
                self.read.remove(&place);
                self.held.retain(|held| held.place != place);
                Ok(())
            }
            Reader::Idle | Reader::Assigned(_) => {
                Err(illegal(format!("No current assignment for partition {}-{}", place.0, place.1)))
            }
            Reader::Outside(..) | Reader::Member(..) | Reader::Joining(..) => {
                Err(illegal("seeking is supported only with a manual assignment, not with a subscription".to_owned()))
            }
        }
    }

    async fn records(&mut self, proxy: &Proxy, asked: &InstanceRequest<'_>) -> Result<Reply, Failure> {
        if asked.wanted.is_some_and(|wanted| wanted != self.settings.format) {
            let what = "The requested embedded data format does not match the deserializer for this consumer instance";
            return Err(Failure::new(40601, what));
        }
        // As in Confluent's REST Proxy, a negative value means unset.
        let number = |name: &str| -> Result<Option<u64>, Failure> {
            let value = asked.query.split('&').find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
            let number = value.map(str::parse::<i64>).transpose();
            let number = number.map_err(|_| Failure::new(400, format!("`{name}` is not a number")))?;
            Ok(number.and_then(|number| u64::try_from(number).ok()))
        };
        let wait = number("timeout")?.map_or(self.settings.wait, Duration::from_millis).min(WAIT_MAX);
        let bytes_max = number("max_bytes")?.and_then(|bytes| usize::try_from(bytes).ok());
        self.commit_by_itself(proxy).await?;
        let deadline = Instant::now() + wait;
        while self.held.is_empty() {
            match self.reader.poll(deadline).await? {
                None => break,
                Some(GroupConsumerEvent::Records(records)) => {
                    records.iter().try_for_each(|records| self.hold(records))?
                }
                Some(GroupConsumerEvent::Assigned(places)) => self.places = places.into_keys().collect(),
                Some(GroupConsumerEvent::Revoked) => {
                    self.read.clear();
                    self.places.clear();
                }
            }
        }
        self.hand_out(proxy, bytes_max.unwrap_or(BYTES_MAX).min(BYTES_MAX)).await
    }

    fn hold(&mut self, records: &PartitionRecords) -> Result<(), Failure> {
        let place = (records.topic.to_string(), records.partition);
        records.for_each(&mut |record| {
            let header = |name: &str| {
                let found = record.headers().find(|(key, _)| key == name);
                found.and_then(|(_, value)| value.map(<[u8]>::to_vec))
            };
            self.held.push_back(Held {
                place: place.clone(),
                offset: record.offset.0,
                key: (record.key.map(<[u8]>::to_vec), header(wire::KEY_HEADER)),
                value: (record.value.map(<[u8]>::to_vec), header(wire::VALUE_HEADER)),
            });
            ControlFlow::Continue(())
        })?;
        Ok(())
    }

    /// Responds with buffered records. An undecodable record ends the response, is reported as an error in the next
    /// one, and is then skipped.
    async fn hand_out(&mut self, proxy: &Proxy, bytes_max: usize) -> Result<Reply, Failure> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        while let Some(held) = self.held.pop_front() {
            let size = held.key.0.as_ref().map_or(0, Vec::len) + held.value.0.as_ref().map_or(0, Vec::len);
            if !found.is_empty() && bytes + size > bytes_max {
                self.held.push_front(held);
                break;
            }
            match self.decode(proxy, &held).await {
                Ok(decoded) => found.push(decoded),
                Err(_) if !found.is_empty() => {
                    self.held.push_front(held);
                    break;
                }
                Err(failure) => {
                    match failure.code() {
                        UNREADABLE => drop(self.read.insert(held.place, held.offset + 1)),
                        // The schemas are unavailable, so keep the record for a later request.
                        _ => self.held.push_front(held),
                    }
                    return Err(failure);
                }
            }
            self.read.insert(held.place, held.offset + 1);
            bytes += size;
        }
        Ok(Reply::ok(Value::Array(found)))
    }

    async fn decode(&self, proxy: &Proxy, held: &Held) -> Result<Value, Failure> {
        let key = proxy.decode(self.settings.format, held.key.0.as_deref(), held.key.1.as_deref()).await?;
        let value = proxy.decode(self.settings.format, held.value.0.as_deref(), held.value.1.as_deref()).await?;
        let (topic, partition) = &held.place;
        Ok(json!({"topic": topic, "key": key, "value": value, "partition": partition, "offset": held.offset}))
    }

    /// Commits the returned records if auto-commit is enabled.
    async fn commit_by_itself(&mut self, proxy: &Proxy) -> Result<(), Failure> {
        if self.settings.commits { self.commit(proxy, &Value::Null).await.map(drop) } else { Ok(()) }
    }

    /// Commits the returned records, or the offsets in `body`, which identify the last consumed records.
    async fn commit(&mut self, proxy: &Proxy, body: &Value) -> Result<Reply, Failure> {
        let read = match body {
            Value::Null => self.read.clone(),
            body => offsets(body)?.into_iter().map(|(place, offset)| (place, offset + 1)).collect(),
        };
        match &self.reader {
            _ if read.is_empty() => {}
            Reader::Member(member, _) => member.commit(&read).await?,
            _ => {
                let committed =
                    |(place, offset)| (place, CommittedOffset { offset, leader_epoch: -1, metadata: String::new() });
                proxy.admin.commit_group_offsets(&self.group, &read.into_iter().map(committed).collect()).await?;
            }
        }
        Ok(Reply::ok(json!([])))
    }

    async fn committed(&self, proxy: &Proxy, body: &Value) -> Result<Reply, Failure> {
        let committed = proxy.admin.group_offsets(&self.group, Isolation::ReadUncommitted).await?;
        let wanted = places(body, "partitions")?;
        let offsets = wanted.into_iter().filter_map(|place| {
            let known = committed.get(&place)?;
            Some(json!({"topic": place.0, "partition": place.1, "offset": known.offset, "metadata": known.metadata}))
        });
        Ok(Reply::ok(json!({"offsets": offsets.collect::<Vec<_>>()})))
    }
}

impl Settings {
    fn consumer(&self) -> ConsumerOptions {
        ConsumerOptions {
            out_of_range: if self.start == Start::Latest { OutOfRange::Latest } else { OutOfRange::Earliest },
            min_bytes: self.min_bytes,
            max_bytes: FETCH_BYTES_MAX,
            ..ConsumerOptions::default()
        }
    }
}

fn exclusive() -> Failure {
    Failure::new(40903, "Illegal state: Subscription to topics, partitions and pattern are mutually exclusive")
}

fn place(json: &Value) -> Result<Place, Failure> {
    let partition = json.get("partition").and_then(Value::as_i64).and_then(|number| i32::try_from(number).ok());
    let place = json.get("topic").and_then(Value::as_str).map(str::to_owned).zip(partition);
    place.ok_or_else(|| Failure::new(422, "a partition has a `topic` and a `partition`"))
}

fn places(body: &Value, name: &str) -> Result<Vec<Place>, Failure> {
    body.get(name).and_then(Value::as_array).into_iter().flatten().map(place).collect()
}

fn offsets(body: &Value) -> Result<Vec<(Place, i64)>, Failure> {
    let offset = |json: &Value| {
        let offset = json.get("offset").and_then(Value::as_i64);
        Ok((place(json)?, offset.ok_or_else(|| Failure::new(422, "an offset is missing"))?))
    };
    body.get("offsets").and_then(Value::as_array).into_iter().flatten().map(offset).collect()
}
