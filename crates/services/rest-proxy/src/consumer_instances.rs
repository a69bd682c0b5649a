//! The settings and state of consumer instances, and the limits on them.

use crate::format::{Format, KeyOrValue};
use crate::reply::{ProxyError, check_known_fields, scalar_to_string};
use client::{
    Consumer, ConsumerOptions, GroupConsumer, GroupConsumerEvent, OffsetResetPolicy, Start,
    TopicPartition,
};
use fair_share::{Account, Budget, Exhausted, Limits, Reservation};
use serde_json::Value;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

/// Idle time after which a consumer instance is dropped.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(300);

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

/// Maximum bytes of records in one fetch from the brokers. Fetched records are buffered until the HTTP client requests
/// them.
pub(crate) const FETCH_BYTES_MAX: i32 = 4 * 1024 * 1024;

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
pub(crate) struct CreateConsumerRequest {
    name: Option<String>,
    pub(crate) settings: ConsumerSettings,
}

#[derive(Clone, Copy)]
pub(crate) struct ConsumerSettings {
    pub(crate) format: Format,
    pub(crate) start: Start,
    /// Whether auto-commit is enabled. If so, each request for records first commits the offsets of the records
    /// returned by earlier requests.
    pub(crate) auto_commit: bool,
    min_bytes: i32,
    pub(crate) wait: Duration,
}

impl CreateConsumerRequest {
    pub(crate) fn from_json(body: &Value) -> Result<CreateConsumerRequest, ProxyError> {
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
    pub(crate) fn from_json(body: &Value) -> Result<ConsumerSettings, ProxyError> {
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

    pub(crate) fn to_consumer_options(self) -> ConsumerOptions {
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
pub(crate) type InstanceKey = (String, String);

/// What the consumer instances of all users share.
pub(crate) struct ConsumerBudgets {
    pub(crate) instances: Budget,
    pub(crate) buffered_bytes: Budget,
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

pub(crate) enum ConsumerState {
    /// The consumer has no subscription and no assigned partitions.
    Idle,
    /// Manually assigned partitions.
    Assigned(Box<Consumer>),
    /// Subscribed to these topics. The first request for records joins the group.
    Subscribed(Box<GroupConsumer>, Vec<String>),
}

impl ConsumerState {
    pub(crate) fn topics(&self) -> &[String] {
        match self {
            ConsumerState::Subscribed(_, topics) => topics,
            ConsumerState::Idle | ConsumerState::Assigned(_) => &[],
        }
    }

    /// Polls until `deadline`. Returns `None` on timeout.
    pub(crate) async fn poll(
        &mut self,
        deadline: Instant,
    ) -> Result<Option<GroupConsumerEvent>, ProxyError> {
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
    pub(crate) async fn stop(self) -> Result<(), ProxyError> {
        match self {
            ConsumerState::Subscribed(member, _) => Ok(member.leave().await?),
            ConsumerState::Idle | ConsumerState::Assigned(_) => Ok(()),
        }
    }
}

pub(crate) struct ConsumerInstance {
    pub(crate) group: String,
    pub(crate) settings: ConsumerSettings,
    pub(crate) reader: ConsumerState,
    /// The assigned partitions.
    pub(crate) partitions: Vec<TopicPartition>,
    /// Records that were fetched but not yet returned to the client.
    pub(crate) buffered: VecDeque<BufferedRecord>,
    /// The offset after the last returned record, by partition.
    pub(crate) read: BTreeMap<TopicPartition, i64>,
    /// Charges `buffered` to the user. It is updated by each request for records.
    pub(crate) buffer_memory: Reservation,
    /// Counts the instance against its user's limit.
    _admission: Reservation,
}

/// A record that was fetched but not yet returned to the client.
pub(crate) struct BufferedRecord {
    pub(crate) topic_partition: TopicPartition,
    pub(crate) offset: i64,
    pub(crate) key: KeyOrValue,
    pub(crate) value: KeyOrValue,
}

impl BufferedRecord {
    pub(crate) fn memory_bytes(&self) -> usize {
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
    pub(crate) fn create(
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
        format!("rest-consumer-{}-{}", crate::clock::now().seconds, number)
    }

    /// Returns an instance, and restarts its idle time.
    pub(crate) fn get(
        &self,
        key: &InstanceKey,
    ) -> Result<Arc<Mutex<ConsumerInstance>>, ProxyError> {
        self.evict_idle();

        let mut instances = self.instances.lock();
        let entry = instances
            .get_mut(key)
            .ok_or_else(|| ProxyError::new(40403, "Consumer instance not found."))?;

        entry.last_used = Instant::now();
        Ok(Arc::clone(&entry.instance))
    }

    pub(crate) fn remove(&self, key: &InstanceKey) {
        self.instances.lock().remove(key);
    }
}
