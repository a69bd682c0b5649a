//! Consumer instances of the v2 API, which the proxy keeps between HTTP requests.
//!
//! An instance that is idle for five minutes is dropped, along with its group membership. Every request runs to
//! completion even if its HTTP client disconnects.

pub(crate) mod handlers;

use crate::consumer_instances::{
    BufferedRecord, ConsumerInstance, ConsumerState, FETCH_BYTES_MAX, IDLE_MAX,
};
use crate::entity::UNREADABLE_RECORD_CODE;
use crate::format::{Format, KeyOrValue};
use crate::reply::{ProxyError, Reply, array_field, as_i32, query_param};
use crate::user_proxy::UserProxy;
use client::{
    CommittedOffset, Consumer, GroupConsumer, GroupConsumerEvent, GroupConsumerOptions,
    GroupProtocol, Isolation, PartitionRecords, Start, TopicPartition,
};
use fair_share::Exhausted;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::time::Instant;
use types::CollectMap;

const WAIT_MAX: Duration = Duration::from_secs(300);
/// Maximum record bytes in one response.
const BYTES_MAX: usize = 64 * 1024 * 1024;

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

        // Stop the old consumer only now, so that a failed request leaves its assignment in place.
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

    /// Responds with the next records, after waiting for some up to the query's `timeout`. With automatic commits,
    /// first commits the records of earlier responses.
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

        // Commit before polling. Only the records of earlier responses have reached the client, and a
        // rebalance during the poll clears their offsets.
        self.maybe_auto_commit(proxy).await?;
        self.fill_buffer(wait.min(WAIT_MAX)).await?;

        let reply = self
            .respond_with_records(proxy, bytes_max.min(BYTES_MAX))
            .await;
        if self.buffered.len() <= self.buffered.capacity() / 2 {
            self.buffered.shrink_to_fit();
        }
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

        self.poll_until_buffered(Instant::now() + wait).await?;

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

    /// Polls until a record is buffered or `deadline` has passed, and follows any rebalance on the way.
    async fn poll_until_buffered(&mut self, deadline: Instant) -> Result<(), ProxyError> {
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
            // The first record is returned even if it is too large, or the consumer could never get past it.
            if !response.is_empty() && response_bytes + record_bytes > bytes_max {
                self.buffered.push_front(record);
                break;
            }

            let next_offset = record.offset + 1;
            match self.decode(proxy, &record).await {
                Ok(decoded) => response.push(decoded),
                // Return the records before this one first.
                Err(_) if !response.is_empty() => {
                    self.buffered.push_front(record);
                    break;
                }
                // The record can never be decoded, so it counts as read.
                Err(failure) if failure.code() == UNREADABLE_RECORD_CODE => {
                    self.read.insert(record.topic_partition, next_offset);
                    return Err(failure);
                }
                Err(failure) => {
                    // The schemas are unavailable, so keep the record for a later request.
                    self.buffered.push_front(record);
                    return Err(failure);
                }
            }

            self.read.insert(record.topic_partition, next_offset);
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

    /// Commits `offsets` as a member of the group if this consumer has joined it, and otherwise from outside.
    async fn commit_offsets(
        &self,
        proxy: &UserProxy,
        offsets: &BTreeMap<TopicPartition, i64>,
    ) -> Result<(), client::Error> {
        if offsets.is_empty() {
            return Ok(());
        }

        // The coordinator accepts a commit from outside a group only while the group is empty, so a member
        // must commit with its own identity.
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
