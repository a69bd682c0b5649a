//! Consumer instances of the v2 API, which the proxy keeps between HTTP requests.
//!
//! An instance that is idle for five minutes is dropped, along with its group membership. Every request runs to
//! completion even if its HTTP client disconnects.

pub(crate) mod handlers;

use crate::UserProxy;
use crate::entity::{Format, UNREADABLE_RECORD_CODE};
use crate::reply::{ProxyError, Reply};
use client::{
    CommittedOffset, Consumer, ConsumerOptions, GroupConsumer, GroupConsumerEvent,
    GroupConsumerOptions, GroupProtocol, Isolation, OffsetResetPolicy, PartitionRecords, Start,
    TopicPartition,
};
use fair_share::{Budget, Exhausted, Limits, Reservation};
use schema_formats::wire_format;
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};
use types::CollectMap;

/// Idle time after which a consumer instance is dropped.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// The limits on the number of consumer instances.
const CONSUMER_LIMITS: Limits = Limits {
    total: 1000,
    per_user: 250,
};
/// The limits on the memory that consumer instances hold between requests, in bytes.
const BUFFER_LIMITS: Limits = Limits {
    total: 512 << 20,
    per_user: 128 << 20,
};
/// Default wait time of a request for records.
const DEFAULT_POLL_TIMEOUT: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(300);
/// Maximum record bytes in one response.
const BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum bytes of records in one fetch from the brokers. Fetched records are buffered until the HTTP client requests
/// them.
const FETCH_BYTES_MAX: i32 = 4 * 1024 * 1024;
/// The accepted consumer settings.
const CONSUMER_SETTING_NAMES: [&str; 7] = [
    "name",
    "id",
    "format",
    "auto.offset.reset",
    "auto.commit.enable",
    "fetch.min.bytes",
    "consumer.request.timeout.ms",
];

/// A request to create a consumer instance.
struct CreateConsumerRequest {
    name: Option<String>,
    settings: ConsumerSettings,
}

#[derive(Clone, Copy)]
struct ConsumerSettings {
    format: Format,
    start: Start,
    /// Whether auto-commit is enabled. If so, each request for records first commits the offsets of the records
    /// returned by earlier requests.
    auto_commit: bool,
    min_bytes: i32,
    wait: Duration,
}

impl CreateConsumerRequest {
    fn from_json(body: &Value) -> Result<CreateConsumerRequest, ProxyError> {
        crate::reply::check_known_fields(body, &CONSUMER_SETTING_NAMES)?;
        let text = |name: &str| body.get(name).and_then(Value::as_str);
        let invalid = |name: &str, value: &str, rule: &str| {
            let message = format!("Invalid value {value} for configuration {name}: {rule}");
            ProxyError::new(42204, format!("Invalid consumer configuration: {message}"))
        };
        // Numbers and booleans may be given as strings or as JSON values.
        let plain = |name: &str| body.get(name).and_then(crate::reply::scalar_to_string);
        let number = |name: &str, least: i32| match plain(name) {
            None => Ok(None),
            Some(value) => match value.parse::<i32>() {
                Ok(number) if number >= least => Ok(Some(number)),
                _ => Err(invalid(
                    name,
                    &value,
                    &format!("must be a number, at least {least}"),
                )),
            },
        };
        let format = text("format").map_or(Some(Format::Binary), Format::parse);
        let format = format.ok_or_else(|| ProxyError::new(400, "Invalid format type."))?;
        let start = match text("auto.offset.reset") {
            None | Some("latest") => Start::Latest,
            Some("earliest") => Start::Earliest,
            Some(other) => {
                return Err(invalid(
                    "auto.offset.reset",
                    other,
                    "must be earliest or latest",
                ));
            }
        };
        let auto_commit = match plain("auto.commit.enable").as_deref() {
            None | Some("false") => false,
            Some("true") => true,
            Some(other) => {
                return Err(invalid(
                    "auto.commit.enable",
                    other,
                    "must be true or false",
                ));
            }
        };
        let min_bytes =
            number("fetch.min.bytes", -1)?.map_or(1, |bytes| bytes.clamp(1, FETCH_BYTES_MAX));
        let wait = number("consumer.request.timeout.ms", 0)?
            .map_or(DEFAULT_POLL_TIMEOUT, |millis| {
                Duration::from_millis(millis as u64)
            });
        let settings = ConsumerSettings {
            format,
            start,
            auto_commit,
            min_bytes,
            wait,
        };
        Ok(CreateConsumerRequest {
            name: text("name").or(text("id")).map(str::to_owned),
            settings,
        })
    }
}

/// The group and the name of a consumer instance.
type InstanceKey = (String, String);

/// What the consumer instances of all users share.
pub(crate) struct ConsumerBudgets {
    instances: Budget,
    buffered_bytes: Budget,
}

impl ConsumerBudgets {
    pub(crate) fn new() -> ConsumerBudgets {
        ConsumerBudgets {
            instances: Budget::new(CONSUMER_LIMITS),
            buffered_bytes: Budget::new(BUFFER_LIMITS),
        }
    }
}

fn too_many_consumers(exhausted: Exhausted) -> ProxyError {
    let problem = match exhausted {
        Exhausted::User(count) => {
            format!("you have reached the limit of {count} consumers for one user")
        }
        Exhausted::Total(count) => format!("the proxy has reached its limit of {count} consumers"),
    };

    ProxyError::new(429, format!("{problem}: delete unused ones"))
}

fn buffer_error(exhausted: Exhausted, advice: &str) -> ProxyError {
    let limit = match exhausted {
        Exhausted::User(bytes) => format!("{} MiB for one user", bytes >> 20),
        Exhausted::Total(bytes) => format!("{} MiB for all users", bytes >> 20),
    };

    ProxyError::new(
        429,
        format!("the unread records of consumers have reached the limit of {limit}: {advice}"),
    )
}

#[derive(Default)]
pub(crate) struct ConsumerInstances {
    instances: parking_lot::Mutex<BTreeMap<InstanceKey, InstanceEntry>>,
    /// Counter for generated instance names.
    name_counter: AtomicU64,
}

struct InstanceEntry {
    instance: Arc<Mutex<ConsumerInstance>>,
    last_used: Instant,
}

enum ConsumerState {
    /// The consumer has no subscription and no assigned partitions.
    Idle,
    /// Manually assigned partitions.
    Assigned(Box<Consumer>),
    /// Subscribed to these topics. The first request for records joins the group.
    Subscribed(Box<GroupConsumer>, Vec<String>),
}

impl ConsumerState {
    fn topics(&self) -> &[String] {
        match self {
            ConsumerState::Subscribed(_, topics) => topics,
            ConsumerState::Idle | ConsumerState::Assigned(_) => &[],
        }
    }

    /// Polls until `deadline`. Returns `None` on timeout.
    async fn poll(&mut self, deadline: Instant) -> Result<Option<GroupConsumerEvent>, ProxyError> {
        match self {
            ConsumerState::Idle => Err(ProxyError::new(
                500,
                "the consumer has no subscription and no assignment",
            )),
            ConsumerState::Assigned(consumer) => {
                let polled = timeout_at(deadline, consumer.poll())
                    .await
                    .ok()
                    .transpose()?;
                Ok(polled.map(GroupConsumerEvent::Records))
            }
            ConsumerState::Subscribed(member, _) => {
                Ok(timeout_at(deadline, member.poll()).await.ok().transpose()?)
            }
        }
    }

    /// Stops consuming. A group member leaves its group.
    async fn stop(self) -> Result<(), ProxyError> {
        match self {
            ConsumerState::Subscribed(member, _) => Ok(member.leave().await?),
            ConsumerState::Idle | ConsumerState::Assigned(_) => Ok(()),
        }
    }
}

struct ConsumerInstance {
    group: String,
    settings: ConsumerSettings,
    reader: ConsumerState,
    /// The assigned partitions.
    partitions: Vec<TopicPartition>,
    /// Records that were fetched but not yet returned to the client.
    buffered: VecDeque<BufferedRecord>,
    /// The offset after the last returned record, by partition.
    read: BTreeMap<TopicPartition, i64>,
    /// Charges `buffered` to the user. It is updated by each request for records.
    buffer_memory: Reservation,
    /// Counts the instance against its user's limit.
    _admission: Reservation,
}

/// A record that was fetched but not yet returned to the client. `key` and `value` each hold the data and the record
/// header that may identify the data's schema.
struct BufferedRecord {
    topic_partition: TopicPartition,
    offset: i64,
    key: (Option<Vec<u8>>, Option<Vec<u8>>),
    value: (Option<Vec<u8>>, Option<Vec<u8>>),
}

impl BufferedRecord {
    fn memory_bytes(&self) -> usize {
        let parts = [&self.key.0, &self.key.1, &self.value.0, &self.value.1];
        let data_bytes: usize = parts.into_iter().flatten().map(Vec::len).sum();

        size_of::<BufferedRecord>() + self.topic_partition.0.len() + data_bytes
    }
}

impl ConsumerInstances {
    /// Drops idle instances.
    pub(crate) fn evict_idle(&self) {
        self.instances
            .lock()
            .retain(|_, entry| entry.last_used.elapsed() < IDLE_MAX);
    }

    fn create(
        &self,
        proxy: &UserProxy,
        group: &str,
        new: &CreateConsumerRequest,
    ) -> Result<String, ProxyError> {
        self.evict_idle();
        let mut all = self.instances.lock();
        let name = new.name.clone().unwrap_or_else(|| {
            let number = self.name_counter.fetch_add(1, Ordering::Relaxed) + 1;
            format!("rest-consumer-{}-{}", crate::produce::now().seconds, number)
        });
        let key = (group.to_owned(), name.clone());
        if all.contains_key(&key) {
            let message = "Consumer with specified consumer ID already exists in the specified consumer group.";
            return Err(ProxyError::new(40902, message));
        }

        let budgets = &proxy.shared.consumer_budgets;
        let account = proxy.user.account();
        let admission = budgets
            .instances
            .try_reserve(&account, 1)
            .map_err(too_many_consumers)?;

        let instance = ConsumerInstance {
            group: group.to_owned(),
            settings: new.settings,
            reader: ConsumerState::Idle,
            partitions: Vec::new(),
            buffered: VecDeque::new(),
            read: BTreeMap::new(),
            buffer_memory: budgets.buffered_bytes.reservation(&account),
            _admission: admission,
        };
        all.insert(
            key,
            InstanceEntry {
                instance: Arc::new(Mutex::new(instance)),
                last_used: Instant::now(),
            },
        );
        Ok(name)
    }

    /// Returns an instance, and restarts its idle time.
    fn get(&self, key: &InstanceKey) -> Result<Arc<Mutex<ConsumerInstance>>, ProxyError> {
        self.evict_idle();

        let mut instances = self.instances.lock();
        let entry = instances
            .get_mut(key)
            .ok_or_else(|| ProxyError::new(40403, "Consumer instance not found."))?;

        entry.last_used = Instant::now();
        Ok(Arc::clone(&entry.instance))
    }

    fn remove(&self, key: &InstanceKey) {
        self.instances.lock().remove(key);
    }
}

impl ConsumerInstance {
    async fn stop(&mut self) -> Result<(), ProxyError> {
        self.read.clear();
        self.buffered.clear();
        self.buffer_memory.force_resize(0);
        self.partitions.clear();
        std::mem::replace(&mut self.reader, ConsumerState::Idle)
            .stop()
            .await
    }

    async fn subscribe(&mut self, proxy: &UserProxy, body: &Value) -> Result<Reply, ProxyError> {
        if let ConsumerState::Assigned(..) = self.reader {
            return Err(subscription_conflict_error());
        }
        let topics = match (body.get("topics"), body.get("topic_pattern")) {
            (Some(Value::Array(topics)), None) => topics
                .iter()
                .map(|topic| topic.as_str().map(str::to_owned))
                .collect(),
            (None, Some(_)) => {
                return Err(ProxyError::new(
                    42204,
                    "topic_pattern is not supported: list the topics to subscribe to",
                ));
            }
            _ => None,
        };
        let topics: Vec<String> =
            topics.ok_or_else(|| ProxyError::new(422, "topics must be a list of names"))?;
        self.stop().await?;
        if !topics.is_empty() {
            let options = GroupConsumerOptions {
                group: self.group.clone(),
                topics: topics.clone(),
                start: self.settings.start,
                protocol: GroupProtocol::ClassicEager,
                max_poll_interval: IDLE_MAX,
                consumer: self.settings.to_consumer_options(),
                ..GroupConsumerOptions::default()
            };
            self.reader = ConsumerState::Subscribed(
                Box::new(GroupConsumer::new(proxy.client.clone(), options)),
                topics,
            );
        }
        Ok(Reply::no_content())
    }

    async fn assign(
        &mut self,
        proxy: &UserProxy,
        partitions: Vec<TopicPartition>,
    ) -> Result<Reply, ProxyError> {
        if !self.reader.topics().is_empty() {
            return Err(subscription_conflict_error());
        }
        let committed = proxy
            .admin
            .group_offsets(&self.group, Isolation::ReadUncommitted)
            .await?;
        let mut consumer = Consumer::new(proxy.client.clone(), self.settings.to_consumer_options());
        for tp in &partitions {
            let start = committed.get(tp).map_or(self.settings.start, |committed| {
                Start::Offset(committed.offset)
            });
            consumer.assign(&tp.0, tp.1, start).await?;
        }
        self.stop().await?;
        if !partitions.is_empty() {
            (self.reader, self.partitions) =
                (ConsumerState::Assigned(Box::new(consumer)), partitions);
        }
        Ok(Reply::no_content())
    }

    async fn seek(&mut self, tp: TopicPartition, start: Start) -> Result<(), ProxyError> {
        let illegal = |reason: String| ProxyError::new(40903, format!("Illegal state: {reason}"));
        match &mut self.reader {
            ConsumerState::Assigned(consumer) if self.partitions.contains(&tp) => {
                consumer.assign(&tp.0, tp.1, start).await?;
                self.read.remove(&tp);
                self.buffered.retain(|record| record.topic_partition != tp);
                Ok(())
            }
            ConsumerState::Idle | ConsumerState::Assigned(_) => Err(illegal(format!(
                "No current assignment for partition {}-{}",
                tp.0, tp.1
            ))),
            ConsumerState::Subscribed(..) => Err(illegal(
                "seeking is supported only with a manual assignment, not with a subscription"
                    .to_owned(),
            )),
        }
    }

    async fn handle_get_records(
        &mut self,
        proxy: &UserProxy,
        query: &str,
        accepted_format: Option<Format>,
    ) -> Result<Reply, ProxyError> {
        if accepted_format.is_some_and(|requested| requested != self.settings.format) {
            let message = "The requested embedded data format does not match the deserializer for this consumer instance";
            return Err(ProxyError::new(40601, message));
        }
        // As in Confluent's REST Proxy, a negative value means unset.
        let number = |name: &str| -> Result<Option<u64>, ProxyError> {
            let value = query
                .split('&')
                .find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
            let number = value.map(str::parse::<i64>).transpose();
            let number =
                number.map_err(|_| ProxyError::new(400, format!("`{name}` is not a number")))?;
            Ok(number.and_then(|number| u64::try_from(number).ok()))
        };
        let wait = number("timeout")?
            .map_or(self.settings.wait, Duration::from_millis)
            .min(WAIT_MAX);
        let bytes_max = number("max_bytes")?.and_then(|bytes| usize::try_from(bytes).ok());
        self.maybe_auto_commit(proxy).await?;

        // The buffered records are for the next owner of their partitions.
        if let ConsumerState::Subscribed(member, _) = &self.reader
            && member.check_in()
        {
            self.buffered.clear();
        }

        if self.buffered.is_empty() {
            // A long poll must not hold the budget, so only check that a fetch would fit now.
            let fits = self.buffer_memory.try_resize(FETCH_BYTES_MAX as usize);
            self.buffer_memory.force_resize(0);
            fits.map_err(|exhausted| {
                buffer_error(exhausted, "read them, or delete unused consumers")
            })?;
        }

        let deadline = Instant::now() + wait;
        while self.buffered.is_empty() {
            match self.reader.poll(deadline).await? {
                None => break,
                Some(GroupConsumerEvent::Records(records)) => records
                    .iter()
                    .try_for_each(|records| self.buffer_records(records))?,
                Some(GroupConsumerEvent::Assigned(partitions)) => {
                    self.partitions = partitions.into_keys().collect()
                }
                Some(GroupConsumerEvent::Revoked(_) | GroupConsumerEvent::Lost(_)) => {
                    self.read.clear();
                    self.partitions.clear();
                }
            }
        }

        // Concurrent or highly compressed fetches can exceed the budget despite that check. The records cannot be put
        // back, so the consumer must start again from its committed offsets.
        if let Err(exhausted) = self.buffer_memory.try_resize(self.buffered_bytes()) {
            self.stop().await?;
            return Err(buffer_error(
                exhausted,
                "this consumer was stopped; subscribe or assign partitions again",
            ));
        }

        let reply = self
            .respond_with_records(proxy, bytes_max.unwrap_or(BYTES_MAX).min(BYTES_MAX))
            .await;

        self.buffer_memory.force_resize(self.buffered_bytes());
        reply
    }

    fn buffered_bytes(&self) -> usize {
        self.buffered.iter().map(BufferedRecord::memory_bytes).sum()
    }

    fn buffer_records(&mut self, records: &PartitionRecords) -> Result<(), ProxyError> {
        let tp = (records.topic.to_string(), records.partition);
        records.for_each(&mut |record| {
            let header = |name: &str| {
                let found = record.headers().find(|(key, _)| key == name);
                found.and_then(|(_, value)| value.map(<[u8]>::to_vec))
            };
            self.buffered.push_back(BufferedRecord {
                topic_partition: tp.clone(),
                offset: record.offset.0,
                key: (
                    record.key.map(<[u8]>::to_vec),
                    header(wire_format::KEY_HEADER),
                ),
                value: (
                    record.value.map(<[u8]>::to_vec),
                    header(wire_format::VALUE_HEADER),
                ),
            });
            ControlFlow::Continue(())
        })?;
        Ok(())
    }

    /// Responds with buffered records. If a record cannot be decoded, the response ends before that record. The next
    /// request gets an error for the record, and later requests skip it.
    async fn respond_with_records(
        &mut self,
        proxy: &UserProxy,
        bytes_max: usize,
    ) -> Result<Reply, ProxyError> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        while let Some(record) = self.buffered.pop_front() {
            let size = record.key.0.as_ref().map_or(0, Vec::len)
                + record.value.0.as_ref().map_or(0, Vec::len);
            if !found.is_empty() && bytes + size > bytes_max {
                self.buffered.push_front(record);
                break;
            }
            match self.decode(proxy, &record).await {
                Ok(decoded) => found.push(decoded),
                Err(_) if !found.is_empty() => {
                    self.buffered.push_front(record);
                    break;
                }
                Err(failure) => {
                    match failure.code() {
                        UNREADABLE_RECORD_CODE => {
                            self.read.insert(record.topic_partition, record.offset + 1);
                        }
                        // The schemas are unavailable, so keep the record for a later request.
                        _ => self.buffered.push_front(record),
                    }
                    return Err(failure);
                }
            }
            self.read.insert(record.topic_partition, record.offset + 1);
            bytes += size;
        }
        Ok(Reply::v2(Value::Array(found)))
    }

    async fn decode(
        &self,
        proxy: &UserProxy,
        record: &BufferedRecord,
    ) -> Result<Value, ProxyError> {
        let key = proxy
            .decode_in_format(
                self.settings.format,
                record.key.0.as_deref(),
                record.key.1.as_deref(),
            )
            .await?;
        let value = proxy
            .decode_in_format(
                self.settings.format,
                record.value.0.as_deref(),
                record.value.1.as_deref(),
            )
            .await?;
        let (topic, partition) = &record.topic_partition;
        Ok(
            json!({"topic": topic, "key": key, "value": value, "partition": partition, "offset": record.offset}),
        )
    }

    /// If auto-commit is enabled, commits the offsets of the records returned to the client so far.
    async fn maybe_auto_commit(&mut self, proxy: &UserProxy) -> Result<(), ProxyError> {
        if !self.settings.auto_commit {
            return Ok(());
        }

        match self.commit_offsets(proxy, &self.read).await {
            // Failing would prevent the poll through which the consumer rejoins.
            Err(error) if error.is_assignment_lost() => {
                tracing::warn!(%error, "an automatic commit failed, so some records may be read again");
                Ok(())
            }
            committed => Ok(committed?),
        }
    }

    /// Commits offsets for the consumer's group. If `body` is null, commits the offsets that follow the records
    /// returned to the client so far. Otherwise, `body` gives the offset of the last consumed record in each partition,
    /// and that offset plus one is committed.
    async fn commit(&mut self, proxy: &UserProxy, body: &Value) -> Result<Reply, ProxyError> {
        let read = match body {
            Value::Null => self.read.clone(),
            body => parse_offsets(body)?
                .into_iter()
                .map(|(tp, offset)| (tp, offset + 1))
                .collect_map(),
        };

        self.commit_offsets(proxy, &read).await?;
        Ok(Reply::v2(json!([])))
    }

    async fn commit_offsets(
        &self,
        proxy: &UserProxy,
        offsets: &BTreeMap<TopicPartition, i64>,
    ) -> Result<(), client::Error> {
        if offsets.is_empty() {
            return Ok(());
        }

        if let ConsumerState::Subscribed(member, _) = &self.reader
            && (member.metadata().is_some() || !self.partitions.is_empty())
        {
            return member.commit(offsets).await;
        }

        let committed = |(tp, &offset): (&TopicPartition, &i64)| {
            (
                tp.clone(),
                CommittedOffset {
                    offset,
                    leader_epoch: -1,
                    metadata: String::new(),
                },
            )
        };
        proxy
            .admin
            .commit_group_offsets(&self.group, &offsets.iter().map(committed).collect())
            .await
    }

    async fn get_committed_offsets(
        &self,
        proxy: &UserProxy,
        body: &Value,
    ) -> Result<Reply, ProxyError> {
        let committed = proxy
            .admin
            .group_offsets(&self.group, Isolation::ReadUncommitted)
            .await?;
        let requested = parse_partitions(body, "partitions")?;
        let offsets = requested.into_iter().filter_map(|tp| {
            let known = committed.get(&tp)?;
            Some(json!({"topic": tp.0, "partition": tp.1, "offset": known.offset, "metadata": known.metadata}))
        });
        Ok(Reply::v2(json!({"offsets": offsets.collect::<Vec<_>>()})))
    }
}

impl ConsumerSettings {
    fn to_consumer_options(self) -> ConsumerOptions {
        ConsumerOptions {
            offset_reset: if self.start == Start::Latest {
                OffsetResetPolicy::Latest
            } else {
                OffsetResetPolicy::Earliest
            },
            min_bytes: self.min_bytes,
            max_bytes: FETCH_BYTES_MAX,
            ..ConsumerOptions::default()
        }
    }
}

fn subscription_conflict_error() -> ProxyError {
    ProxyError::new(
        40903,
        "Illegal state: Subscription to topics, partitions and pattern are mutually exclusive",
    )
}

fn parse_topic_partition(json: &Value) -> Result<TopicPartition, ProxyError> {
    let partition = json
        .get("partition")
        .and_then(Value::as_i64)
        .and_then(|number| i32::try_from(number).ok());
    let tp = json
        .get("topic")
        .and_then(Value::as_str)
        .map(str::to_owned)
        .zip(partition);
    tp.ok_or_else(|| {
        ProxyError::new(
            422,
            "each partition must have `topic` and `partition` fields",
        )
    })
}

fn parse_partitions(body: &Value, name: &str) -> Result<Vec<TopicPartition>, ProxyError> {
    body.get(name)
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .map(parse_topic_partition)
        .collect()
}

fn parse_offsets(body: &Value) -> Result<Vec<(TopicPartition, i64)>, ProxyError> {
    let offset = |json: &Value| {
        let offset = json.get("offset").and_then(Value::as_i64);
        Ok((
            parse_topic_partition(json)?,
            offset.ok_or_else(|| ProxyError::new(422, "`offset` is missing"))?,
        ))
    };
    body.get("offsets")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .map(offset)
        .collect()
}
