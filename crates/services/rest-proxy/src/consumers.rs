//! Consumer instances of the v2 API, which the proxy keeps between HTTP requests.
//!
//! An instance that is idle for five minutes is dropped, along with its group membership. Every request runs to
//! completion even if its HTTP client disconnects.

pub(crate) mod handlers;

use crate::UserProxy;
use crate::entity::{Format, KeyOrValue, UNREADABLE_RECORD_CODE};
use crate::reply::{
    ProxyError, Reply, array_field, as_i32, check_known_fields, query_param, scalar_to_string,
};
use client::{
    CommittedOffset, Consumer, ConsumerOptions, GroupConsumer, GroupConsumerEvent,
    GroupConsumerOptions, GroupProtocol, Isolation, OffsetResetPolicy, PartitionRecords, Start,
    TopicPartition,
};
use fair_share::{Account, Budget, Exhausted, Limits, Reservation};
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
        check_known_fields(body, &CONSUMER_SETTING_NAMES)?;

        let text = |name: &str| body.get(name).and_then(Value::as_str);
        Ok(CreateConsumerRequest {
            name: text("name").or(text("id")).map(str::to_owned),
            settings: ConsumerSettings::from_json(body)?,
        })
    }
}

impl ConsumerSettings {
    /// Parses the settings in a request body. Numbers and booleans may be given as strings or as JSON values.
    fn from_json(body: &Value) -> Result<ConsumerSettings, ProxyError> {
        let format = match body["format"].as_str() {
            None => Format::Binary,
            Some(name) => {
                Format::parse(name).ok_or_else(|| ProxyError::new(400, "Invalid format type."))?
            }
        };

        let start = match body["auto.offset.reset"].as_str() {
            None | Some("latest") => Start::Latest,
            Some("earliest") => Start::Earliest,
            Some(other) => {
                return Err(invalid_setting(
                    "auto.offset.reset",
                    other,
                    "must be earliest or latest",
                ));
            }
        };

        let auto_commit = match scalar_to_string(&body["auto.commit.enable"]).as_deref() {
            None | Some("false") => false,
            Some("true") => true,
            Some(other) => {
                return Err(invalid_setting(
                    "auto.commit.enable",
                    other,
                    "must be true or false",
                ));
            }
        };

        let min_bytes = number_setting(body, "fetch.min.bytes", -1)?.unwrap_or(1);
        let wait = match number_setting(body, "consumer.request.timeout.ms", 0)? {
            Some(millis) => Duration::from_millis(millis as u64),
            None => DEFAULT_POLL_TIMEOUT,
        };

        Ok(ConsumerSettings {
            format,
            start,
            auto_commit,
            min_bytes: min_bytes.clamp(1, FETCH_BYTES_MAX),
            wait,
        })
    }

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

fn number_setting(body: &Value, name: &str, minimum: i32) -> Result<Option<i32>, ProxyError> {
    let Some(value) = scalar_to_string(&body[name]) else {
        return Ok(None);
    };

    match value.parse::<i32>() {
        Ok(number) if number >= minimum => Ok(Some(number)),
        _ => Err(invalid_setting(
            name,
            &value,
            &format!("must be a number, at least {minimum}"),
        )),
    }
}

fn invalid_setting(name: &str, value: &str, rule: &str) -> ProxyError {
    let message = format!("Invalid value {value} for configuration {name}: {rule}");
    ProxyError::new(42204, format!("Invalid consumer configuration: {message}"))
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

/// A record that was fetched but not yet returned to the client.
struct BufferedRecord {
    topic_partition: TopicPartition,
    offset: i64,
    key: KeyOrValue,
    value: KeyOrValue,
}

impl BufferedRecord {
    fn memory_bytes(&self) -> usize {
        let (topic, _) = &self.topic_partition;

        size_of::<BufferedRecord>()
            + topic.len()
            + self.key.memory_bytes()
            + self.value.memory_bytes()
    }
}

impl ConsumerInstances {
    /// Drops idle instances.
    pub(crate) fn evict_idle(&self) {
        self.instances
            .lock()
            .retain(|_, entry| entry.last_used.elapsed() < IDLE_MAX);
    }

    /// Creates an instance that counts against `account`, and returns its name.
    fn create(
        &self,
        budgets: &ConsumerBudgets,
        account: &Account,
        group: &str,
        new: &CreateConsumerRequest,
    ) -> Result<String, ProxyError> {
        self.evict_idle();

        let mut instances = self.instances.lock();
        let name = new.name.clone().unwrap_or_else(|| self.generate_name());
        let key = (group.to_owned(), name.clone());
        if instances.contains_key(&key) {
            let message = "Consumer with specified consumer ID already exists in the specified consumer group.";
            return Err(ProxyError::new(40902, message));
        }

        let admission = budgets
            .instances
            .try_reserve(account, 1)
            .map_err(too_many_consumers)?;

        let instance = ConsumerInstance {
            group: group.to_owned(),
            settings: new.settings,
            reader: ConsumerState::Idle,
            partitions: Vec::new(),
            buffered: VecDeque::new(),
            read: BTreeMap::new(),
            buffer_memory: budgets.buffered_bytes.reservation(account),
            _admission: admission,
        };
        let entry = InstanceEntry {
            instance: Arc::new(Mutex::new(instance)),
            last_used: Instant::now(),
        };
        instances.insert(key, entry);

        Ok(name)
    }

    fn generate_name(&self) -> String {
        let number = self.name_counter.fetch_add(1, Ordering::Relaxed) + 1;
        format!("rest-consumer-{}-{}", crate::produce::now().seconds, number)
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
        let topics = parse_subscription(body)?;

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
            let member = GroupConsumer::new(proxy.client.clone(), options);
            self.reader = ConsumerState::Subscribed(Box::new(member), topics);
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
        for tp @ (topic, partition) in &partitions {
            let start = match committed.get(tp) {
                Some(committed) => Start::Offset(committed.offset),
                None => self.settings.start,
            };
            consumer.assign(topic, *partition, start).await?;
        }

        self.stop().await?;
        if !partitions.is_empty() {
            self.reader = ConsumerState::Assigned(Box::new(consumer));
            self.partitions = partitions;
        }

        Ok(Reply::no_content())
    }

    async fn seek(&mut self, tp: TopicPartition, start: Start) -> Result<(), ProxyError> {
        let illegal = |reason: String| ProxyError::new(40903, format!("Illegal state: {reason}"));
        let (topic, partition) = &tp;

        match &mut self.reader {
            ConsumerState::Assigned(consumer) if self.partitions.contains(&tp) => {
                consumer.assign(topic, *partition, start).await?;
                self.read.remove(&tp);
                self.buffered.retain(|record| record.topic_partition != tp);
                Ok(())
            }
            ConsumerState::Idle | ConsumerState::Assigned(_) => Err(illegal(format!(
                "No current assignment for partition {topic}-{partition}"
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

        let wait = match unsigned_param(query, "timeout")? {
            Some(millis) => Duration::from_millis(millis),
            None => self.settings.wait,
        };
        let bytes_max = match unsigned_param(query, "max_bytes")? {
            Some(bytes) => usize::try_from(bytes).unwrap_or(BYTES_MAX),
            None => BYTES_MAX,
        };

        self.maybe_auto_commit(proxy).await?;
        self.fill_buffer(wait.min(WAIT_MAX)).await?;

        let reply = self
            .respond_with_records(proxy, bytes_max.min(BYTES_MAX))
            .await;
        self.buffer_memory.force_resize(self.buffered_bytes());
        reply
    }

    /// Polls for up to `wait` if no records are buffered, and charges the buffer to the user's memory budget.
    async fn fill_buffer(&mut self, wait: Duration) -> Result<(), ProxyError> {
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
                Some(GroupConsumerEvent::Records(fetched)) => {
                    for records in &fetched {
                        self.buffer_records(records)?;
                    }
                }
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

        Ok(())
    }

    fn buffered_bytes(&self) -> usize {
        self.buffered.iter().map(BufferedRecord::memory_bytes).sum()
    }

    fn buffer_records(&mut self, records: &PartitionRecords) -> Result<(), ProxyError> {
        let tp = (records.topic.to_string(), records.partition);

        records.for_each(&mut |record| {
            self.buffered.push_back(BufferedRecord {
                topic_partition: tp.clone(),
                offset: record.offset.0,
                key: KeyOrValue::key_of(record),
                value: KeyOrValue::value_of(record),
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
        let mut response = Vec::new();
        let mut response_bytes = 0;

        while let Some(record) = self.buffered.pop_front() {
            let record_bytes = record.key.data_bytes() + record.value.data_bytes();
            if !response.is_empty() && response_bytes + record_bytes > bytes_max {
                self.buffered.push_front(record);
                break;
            }

            match self.decode(proxy, &record).await {
                Ok(decoded) => response.push(decoded),
                Err(_) if !response.is_empty() => {
                    self.buffered.push_front(record);
                    break;
                }
                Err(failure) if failure.code() == UNREADABLE_RECORD_CODE => {
                    self.read.insert(record.topic_partition, record.offset + 1);
                    return Err(failure);
                }
                Err(failure) => {
                    // The schemas are unavailable, so keep the record for a later request.
                    self.buffered.push_front(record);
                    return Err(failure);
                }
            }

            self.read.insert(record.topic_partition, record.offset + 1);
            response_bytes += record_bytes;
        }

        Ok(Reply::v2(Value::Array(response)))
    }

    async fn decode(
        &self,
        proxy: &UserProxy,
        record: &BufferedRecord,
    ) -> Result<Value, ProxyError> {
        let decode = |entity| decode_entity(proxy, self.settings.format, entity);
        let key = decode(&record.key).await?;
        let value = decode(&record.value).await?;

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

        let mut commits = BTreeMap::new();
        for (tp, &offset) in offsets {
            let commit = CommittedOffset {
                offset,
                leader_epoch: -1,
                metadata: String::new(),
            };
            commits.insert(tp.clone(), commit);
        }

        proxy
            .admin
            .commit_group_offsets(&self.group, &commits)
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

        let mut offsets = Vec::new();
        for tp in parse_partitions(body, "partitions")? {
            if let Some(CommittedOffset {
                offset, metadata, ..
            }) = committed.get(&tp)
            {
                let (topic, partition) = tp;
                offsets.push(json!({"topic": topic, "partition": partition, "offset": offset, "metadata": metadata}));
            }
        }

        Ok(Reply::v2(json!({"offsets": offsets})))
    }
}

async fn decode_entity(
    proxy: &UserProxy,
    format: Format,
    entity: &KeyOrValue,
) -> Result<Value, ProxyError> {
    proxy
        .decode_in_format(
            format,
            entity.data.as_deref(),
            entity.schema_header.as_deref(),
        )
        .await
}

/// Parses a numeric query parameter. As in Confluent's REST Proxy, a negative value means unset.
fn unsigned_param(query: &str, name: &str) -> Result<Option<u64>, ProxyError> {
    let Some(value) = query_param(query, name) else {
        return Ok(None);
    };

    match value.parse::<i64>() {
        Ok(number) => Ok(u64::try_from(number).ok()),
        Err(_) => Err(ProxyError::new(400, format!("`{name}` is not a number"))),
    }
}

/// Returns the topics that a subscription request lists.
fn parse_subscription(body: &Value) -> Result<Vec<String>, ProxyError> {
    let topics: Option<Vec<String>> = match (body.get("topics"), body.get("topic_pattern")) {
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

    topics.ok_or_else(|| ProxyError::new(422, "topics must be a list of names"))
}

fn subscription_conflict_error() -> ProxyError {
    ProxyError::new(
        40903,
        "Illegal state: Subscription to topics, partitions and pattern are mutually exclusive",
    )
}

fn parse_topic_partition(json: &Value) -> Result<TopicPartition, ProxyError> {
    match (json["topic"].as_str(), as_i32(&json["partition"])) {
        (Some(topic), Some(partition)) => Ok((topic.to_owned(), partition)),
        _ => Err(ProxyError::new(
            422,
            "each partition must have `topic` and `partition` fields",
        )),
    }
}

fn parse_partitions(body: &Value, name: &str) -> Result<Vec<TopicPartition>, ProxyError> {
    array_field(body, name)
        .iter()
        .map(parse_topic_partition)
        .collect()
}

fn parse_offsets(body: &Value) -> Result<Vec<(TopicPartition, i64)>, ProxyError> {
    let mut offsets = Vec::new();
    for entry in array_field(body, "offsets") {
        let tp = parse_topic_partition(entry)?;
        let Some(offset) = entry["offset"].as_i64() else {
            return Err(ProxyError::new(422, "`offset` is missing"));
        };
        offsets.push((tp, offset));
    }

    Ok(offsets)
}
