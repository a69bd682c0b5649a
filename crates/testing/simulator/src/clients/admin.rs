//! Simulated admin client: creates, expands, configures and deletes topics, and deletes records.
//!
//! The client has one operation in flight at a time. If it does not know whether a change was applied, it makes an
//! unrelated config change, called a barrier. Once the barrier succeeds, the earlier change can no longer be pending.
//! The client then describes the topics, which must be in the state from either before or after that change.

use super::{
    Client, InFlightRequests, STATIC_TOPICS, SimClientContext, decode_response,
    is_stale_metadata_error, pick_random,
};
use crate::model::{Topic, TopicChange};
use crate::partition_keys::partition_key;
use crate::topics::{TXN_OUTPUT_TOPIC, tiered_configs};
use protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use protocol::messages::metadata_request::MetadataRequest;
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::{ErrorCode, MonotonicTime, SeededRng, TopicIdPartition, Uuid};

/// Topics that are created and deleted during the run.
const DYNAMIC_TOPICS: [&str; 3] = ["north", "south", "east"];
const PARTITIONS_MAX: i32 = 3;
const TIMEOUT_MS: i32 = 30_000;
/// The config source for a topic-level override.
const SOURCE_TOPIC: i8 = 1;
const RESOURCE_TOPIC: i8 = 2;
const CONFIG_OPERATION_SET: i8 = 0;
/// The topic config that the client changes as a barrier: once that change succeeds, all earlier changes have finished.
/// This config is ignored when actual and expected configs are compared.
const BARRIER_CONFIG_NAME: &str = "file.delete.delay.ms";
/// How often the client reads another value of the barrier config before it repeats the barrier.
const BARRIER_READS_MAX: u32 = 20;

enum SentRequest {
    Change(TopicChange),
    Delete {
        key: TopicIdPartition,
        offset: i64,
    },
    /// A config change that serves only as a barrier: once it succeeds, all earlier changes have either completed or
    /// failed.
    BarrierConfigChange,
    /// A request that checks whether the connected node has applied the latest `BarrierConfigChange`, and therefore all
    /// earlier metadata changes.
    DescribeBarrierConfig,
    Topics,
    Configs(BTreeMap<String, Topic>),
}

/// The admin client.
pub(crate) struct Admin {
    rng: SeededRng,
    in_flight: InFlightRequests<SentRequest>,
    /// Whether the client does not know if its last topic change was applied.
    is_outcome_unknown: bool,
    /// Whether the barrier config change has completed, which means that no earlier change can still alter the topic
    /// metadata.
    is_barrier_change_acked: bool,
    /// Whether the connected node has applied the latest `BarrierConfigChange`, and therefore all earlier metadata
    /// changes. Only used in a cluster.
    is_barrier_applied_on_node: bool,
    barrier_count: u64,
    /// How often the client has read the barrier config since it last changed it.
    barrier_reads: u32,
    idle_until: MonotonicTime,
}

fn describe_configs_request(topics: &BTreeMap<String, Topic>) -> DescribeConfigsRequest<'static> {
    let resource = |name: &String| DescribeConfigsResource {
        resource_type: RESOURCE_TOPIC,
        resource_name: Cow::Owned(name.clone()),
        ..DescribeConfigsResource::default()
    };
    DescribeConfigsRequest {
        resources: topics.keys().map(resource).collect(),
        ..DescribeConfigsRequest::default()
    }
}

fn set_config_request(
    topic: &str,
    config: &str,
    value: &str,
) -> IncrementalAlterConfigsRequest<'static> {
    IncrementalAlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: RESOURCE_TOPIC,
            resource_name: Cow::Owned(topic.to_owned()),
            configs: vec![AlterableConfig {
                name: Cow::Owned(config.to_owned()),
                config_operation: CONFIG_OPERATION_SET,
                value: Some(Cow::Owned(value.to_owned())),
                ..AlterableConfig::default()
            }],
            ..AlterConfigsResource::default()
        }],
        ..IncrementalAlterConfigsRequest::default()
    }
}

impl Admin {
    pub(crate) fn new(rng: SeededRng) -> Admin {
        Admin {
            rng,
            in_flight: InFlightRequests::new("admin".to_owned()),
            is_outcome_unknown: false,
            is_barrier_change_acked: false,
            is_barrier_applied_on_node: false,
            barrier_count: 0,
            barrier_reads: 0,
            idle_until: MonotonicTime(0),
        }
    }

    fn random_change(&mut self, cx: &SimClientContext<'_>) -> Option<TopicChange> {
        let name = (*pick_random(&mut self.rng, &DYNAMIC_TOPICS)?).to_owned();
        let Some(topic) = cx.model.topics.get(&name) else {
            let mut configs = BTreeMap::new();
            if self.rng.below(3) == 0 {
                configs.insert("retention.bytes".to_owned(), "6000".to_owned());
            }
            if cx.is_tiered {
                configs.extend(tiered_configs());
            }
            return Some(TopicChange::Create {
                name,
                partitions: 1 + self.rng.below(2) as i32,
                configs,
            });
        };
        match self.rng.below(6) {
            0 | 1 => Some(TopicChange::Delete { name }),
            2 if topic.partitions < PARTITIONS_MAX => Some(TopicChange::AddPartitions {
                name,
                partitions: topic.partitions + 1,
            }),
            2 => None,
            _ => {
                let value = (1_000 + self.rng.below(1_000)).to_string();
                Some(TopicChange::Set {
                    name,
                    config: "segment.index.bytes".to_owned(),
                    value,
                })
            }
        }
    }

    fn send_change(&mut self, cx: &mut SimClientContext<'_>, change: TopicChange) {
        match &change {
            TopicChange::Create {
                name,
                partitions,
                configs,
            } => {
                let configs = configs.iter().map(|(name, value)| CreatableTopicConfig {
                    name: Cow::Borrowed(name.as_str()),
                    value: Some(Cow::Borrowed(value.as_str())),
                    ..CreatableTopicConfig::default()
                });
                let topic = CreatableTopic {
                    name: Cow::Borrowed(name.as_str()),
                    num_partitions: *partitions,
                    replication_factor: if cx.is_cluster { -1 } else { 1 },
                    configs: configs.collect(),
                    ..CreatableTopic::default()
                };
                let request = CreateTopicsRequest {
                    topics: vec![topic],
                    timeout_ms: TIMEOUT_MS,
                    ..CreateTopicsRequest::default()
                };
                self.in_flight
                    .send(cx, 7, &request, SentRequest::Change(change.clone()));
            }
            TopicChange::Delete { name } => {
                if let Some(topic) = cx.model.topics.get(name).cloned() {
                    for index in 0..PARTITIONS_MAX {
                        cx.model
                            .log_model_mut(partition_key(topic.id, index))
                            .is_being_deleted = true;
                    }
                }
                let state = DeleteTopicState {
                    name: Some(Cow::Borrowed(name.as_str())),
                    ..DeleteTopicState::default()
                };
                let request = DeleteTopicsRequest {
                    topics: vec![state],
                    timeout_ms: TIMEOUT_MS,
                    ..DeleteTopicsRequest::default()
                };
                self.in_flight
                    .send(cx, 6, &request, SentRequest::Change(change.clone()));
            }
            TopicChange::AddPartitions { name, partitions } => {
                let topic = CreatePartitionsTopic {
                    name: Cow::Borrowed(name.as_str()),
                    count: *partitions,
                    assignments: None,
                    ..CreatePartitionsTopic::default()
                };
                let request = CreatePartitionsRequest {
                    topics: vec![topic],
                    timeout_ms: TIMEOUT_MS,
                    ..CreatePartitionsRequest::default()
                };
                self.in_flight
                    .send(cx, 3, &request, SentRequest::Change(change.clone()));
            }
            TopicChange::Set {
                name,
                config,
                value,
            } => {
                self.in_flight.send(
                    cx,
                    1,
                    &set_config_request(name, config, value),
                    SentRequest::Change(change.clone()),
                );
            }
        }
        cx.model.topics.on_change_sent(change);
    }

    fn delete_records(&mut self, cx: &mut SimClientContext<'_>) {
        let topics = cx
            .model
            .topics
            .iter()
            .filter(|(name, _)| STATIC_TOPICS.contains(name));
        let all: Vec<(String, TopicIdPartition)> = topics
            .flat_map(|(name, topic)| {
                (0..topic.partitions)
                    .map(move |index| (name.to_owned(), partition_key(topic.id, index)))
            })
            .collect();
        let Some((name, key)) = pick_random(&mut self.rng, &all).cloned() else {
            return;
        };
        let log = cx.model.log_model_mut(key);
        let deletable = log.max_seen_high_watermark() - log.log_start();
        let offset = log.log_start() + self.rng.below(deletable.unsigned_abs() / 2 + 1) as i64;
        log.delete_records_offset = log.delete_records_offset.max(offset);
        let request = DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic {
                name: Cow::Borrowed(&name),
                partitions: vec![DeleteRecordsPartition {
                    partition_index: key.partition.0,
                    offset,
                    ..DeleteRecordsPartition::default()
                }],
                ..DeleteRecordsTopic::default()
            }],
            timeout_ms: TIMEOUT_MS,
            ..DeleteRecordsRequest::default()
        };
        self.in_flight
            .send(cx, 2, &request, SentRequest::Delete { key, offset });
    }

    /// Handles the response to a request that changes a topic. `code` is the response's error code.
    fn on_change_result(
        &mut self,
        cx: &mut SimClientContext<'_>,
        change: &TopicChange,
        code: i16,
        id: Option<Uuid>,
    ) {
        match ErrorCode::from_code(code) {
            Some(ErrorCode::None) => {
                cx.model.event_counts.metadata_changes += 1;
                if let (TopicChange::Create { configs, .. }, Some(id)) = (change, id)
                    && configs.contains_key("retention.bytes")
                {
                    for index in 0..PARTITIONS_MAX {
                        let key = partition_key(id, index);
                        cx.model.log_model_mut(key).has_retention = true;
                    }
                }
                cx.model.topics.on_change_acked(id);
            }
            Some(ErrorCode::RequestTimedOut | ErrorCode::KafkaStorageError) => self.mark_outcome_unknown(),
            // A deposed controller may return these errors based on its outdated metadata.
            Some(
                ErrorCode::NotController
                | ErrorCode::TopicAlreadyExists
                | ErrorCode::UnknownTopicOrPartition
                | ErrorCode::InvalidPartitions
                // This error means that too few brokers are currently available.
                | ErrorCode::InvalidReplicationFactor,
            ) if cx.is_cluster => self.mark_outcome_unknown(),
            other => cx.model.record_violation(format!("{change:?} failed with {other:?}")),
        }
    }

    fn mark_outcome_unknown(&mut self) {
        (
            self.is_outcome_unknown,
            self.is_barrier_change_acked,
            self.is_barrier_applied_on_node,
        ) = (true, false, false);
    }

    /// Finds out whether a topic change with an unknown outcome was applied. First makes an unrelated config change,
    /// whose success shows that no earlier change is still pending. Then lists all topics and describes their configs.
    fn resolve_unknown_outcome(&mut self, cx: &mut SimClientContext<'_>) {
        if self.is_barrier_change_acked && cx.is_cluster && !self.is_barrier_applied_on_node {
            let topics = BTreeMap::from([(STATIC_TOPICS[0].to_owned(), Topic::default())]);
            return self.in_flight.send(
                cx,
                4,
                &describe_configs_request(&topics),
                SentRequest::DescribeBarrierConfig,
            );
        }
        if self.is_barrier_change_acked {
            return self.request_metadata(cx);
        }
        self.barrier_count += 1;
        self.barrier_reads = 0;
        self.in_flight.send(
            cx,
            1,
            &set_config_request(
                STATIC_TOPICS[0],
                BARRIER_CONFIG_NAME,
                &self.barrier_config_value(),
            ),
            SentRequest::BarrierConfigChange,
        );
    }

    /// Returns the value that the latest `BarrierConfigChange` request set for `BARRIER_CONFIG_NAME`.
    fn barrier_config_value(&self) -> String {
        (60_000 + self.barrier_count).to_string()
    }

    fn on_describe_barrier_response(
        &mut self,
        cx: &mut SimClientContext<'_>,
        frame: &[u8],
        version: i16,
    ) {
        match decode_response::<DescribeConfigsRequest<'_>>(frame, version) {
            Ok(response) => {
                let mut configs = response.results.iter().flat_map(|result| &result.configs);
                let value = configs
                    .find(|config| config.name == BARRIER_CONFIG_NAME)
                    .and_then(|config| config.value.clone());
                self.is_barrier_applied_on_node =
                    value.as_deref() == Some(&*self.barrier_config_value());

                // A broker may have forwarded the barrier of an earlier connection so late that it overwrote this one.
                self.barrier_reads += 1;
                if !self.is_barrier_applied_on_node && self.barrier_reads >= BARRIER_READS_MAX {
                    self.is_barrier_change_acked = false;
                }
            }
            Err(reason) => cx.model.record_violation(reason),
        }
    }

    fn request_metadata(&mut self, cx: &mut SimClientContext<'_>) {
        self.in_flight.send(
            cx,
            12,
            &MetadataRequest {
                topics: None,
                ..MetadataRequest::default()
            },
            SentRequest::Topics,
        );
    }

    fn on_metadata_response(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8], version: i16) {
        let response = match decode_response::<MetadataRequest<'_>>(frame, version) {
            Ok(response) => response,
            Err(reason) => return cx.model.record_violation(reason),
        };
        let mut topics = BTreeMap::new();
        for topic in response.topics.iter().filter(|topic| !topic.is_internal) {
            let name = topic.name.as_deref().unwrap_or_default().to_owned();
            if name == TXN_OUTPUT_TOPIC || name == remote_log::METADATA_TOPIC {
                continue;
            }
            let partitions = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
            topics.insert(
                name,
                Topic {
                    id: topic.topic_id,
                    partitions,
                    configs: BTreeMap::new(),
                },
            );
        }
        let request = describe_configs_request(&topics);
        self.in_flight
            .send(cx, 4, &request, SentRequest::Configs(topics));
    }

    fn on_configs_response(
        &mut self,
        cx: &mut SimClientContext<'_>,
        mut topics: BTreeMap<String, Topic>,
        frame: &[u8],
        version: i16,
    ) {
        let response = match decode_response::<DescribeConfigsRequest<'_>>(frame, version) {
            Ok(response) => response,
            Err(reason) => return cx.model.record_violation(reason),
        };
        for result in &response.results {
            let Some(topic) = topics.get_mut(&*result.resource_name) else {
                continue;
            };
            let overrides = result
                .configs
                .iter()
                .filter(|config| config.config_source == SOURCE_TOPIC);
            for config in overrides.filter(|config| config.name != BARRIER_CONFIG_NAME) {
                let value = config.value.as_deref().unwrap_or_default().to_owned();
                topic.configs.insert(config.name.to_string(), value);
            }
        }
        let found = cx.model.topics.check_listing(&topics);
        cx.model.record_if_violation(found);
        for topic in topics
            .values()
            .filter(|topic| topic.configs.contains_key("retention.bytes"))
        {
            (0..PARTITIONS_MAX).for_each(|index| {
                cx.model
                    .log_model_mut(partition_key(topic.id, index))
                    .has_retention = true
            });
        }
        self.is_outcome_unknown = false;
    }

    fn on_change_response(
        &mut self,
        cx: &mut SimClientContext<'_>,
        change: &TopicChange,
        frame: &[u8],
        version: i16,
    ) {
        let result = match change {
            TopicChange::Create { .. } => {
                decode_response::<CreateTopicsRequest<'_>>(frame, version).map(|response| {
                    response
                        .topics
                        .first()
                        .map(|topic| (topic.error_code, Some(topic.topic_id)))
                })
            }
            TopicChange::Delete { .. } => {
                decode_response::<DeleteTopicsRequest<'_>>(frame, version).map(|response| {
                    response
                        .responses
                        .first()
                        .map(|topic| (topic.error_code, None))
                })
            }
            TopicChange::AddPartitions { .. } => {
                decode_response::<CreatePartitionsRequest<'_>>(frame, version).map(|response| {
                    response
                        .results
                        .first()
                        .map(|topic| (topic.error_code, None))
                })
            }
            TopicChange::Set { .. } => decode_response::<IncrementalAlterConfigsRequest<'_>>(
                frame, version,
            )
            .map(|response| {
                response
                    .responses
                    .first()
                    .map(|resource| (resource.error_code, None))
            }),
        };
        match result {
            Ok(Some((code, id))) => self.on_change_result(cx, change, code, id),
            Ok(None) => cx
                .model
                .record_violation(format!("the response to {change:?} is missing its topic")),
            Err(reason) => cx.model.record_violation(reason),
        }
    }

    fn on_delete_records(
        &mut self,
        cx: &mut SimClientContext<'_>,
        key: TopicIdPartition,
        offset: i64,
        frame: &[u8],
        version: i16,
    ) {
        let response = match decode_response::<DeleteRecordsRequest<'_>>(frame, version) {
            Ok(response) => response,
            Err(reason) => return cx.model.record_violation(reason),
        };
        let Some(partition) = response
            .topics
            .first()
            .and_then(|topic| topic.partitions.first())
        else {
            return cx.model.record_violation(
                "the DeleteRecords response is missing its partition".to_owned(),
            );
        };
        match ErrorCode::from_code(partition.error_code) {
            Some(ErrorCode::None) => {
                cx.model.event_counts.deletions += 1;
                if partition.low_watermark < offset {
                    let low = partition.low_watermark;
                    return cx.model.record_violation(format!(
                        "DeleteRecords before {offset} left the log start at {low}"
                    ));
                }
                cx.model
                    .log_model_mut(key)
                    .on_records_deleted(partition.low_watermark);
            }
            Some(ErrorCode::KafkaStorageError | ErrorCode::RequestTimedOut) => {}
            code if is_stale_metadata_error(cx, code) => {}
            // In a cluster, this error is valid because a new leader's high watermark may still be below the requested
            // offset.
            Some(ErrorCode::OffsetOutOfRange) if cx.is_cluster => {}
            other => cx.model.record_violation(format!(
                "DeleteRecords before {offset} failed with {other:?}"
            )),
        }
    }
}

impl Client for Admin {
    fn maybe_send_requests(&mut self, cx: &mut SimClientContext<'_>) {
        self.in_flight.check_timeout(cx);
        if cx.should_disconnect || self.in_flight.len() > 0 || cx.now < self.idle_until {
            return;
        }
        self.idle_until = cx.now.plus_millis(self.rng.below(400) as i64);
        if self.is_outcome_unknown {
            return self.resolve_unknown_outcome(cx);
        }
        if cx.is_run_ending {
            return;
        }
        match self.rng.below(8) {
            // In a cluster, the connected node may not have applied the latest change yet.
            0 if cx.is_cluster => self.mark_outcome_unknown(),
            0 => self.request_metadata(cx),
            1 | 2 => self.delete_records(cx),
            _ => {
                if let Some(change) = self.random_change(cx) {
                    self.send_change(cx, change);
                }
            }
        }
    }

    fn on_response(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8]) {
        let Some((version, sent)) = self.in_flight.pop_oldest() else {
            return;
        };
        match sent {
            SentRequest::Change(change) => self.on_change_response(cx, &change, frame, version),
            SentRequest::Delete { key, offset } => {
                self.on_delete_records(cx, key, offset, frame, version)
            }
            SentRequest::BarrierConfigChange => {
                match decode_response::<IncrementalAlterConfigsRequest<'_>>(frame, version) {
                    Ok(response) => {
                        self.is_barrier_change_acked = response
                            .responses
                            .iter()
                            .all(|resource| resource.error_code == 0)
                    }
                    Err(reason) => cx.model.record_violation(reason),
                }
            }
            SentRequest::DescribeBarrierConfig => {
                self.on_describe_barrier_response(cx, frame, version)
            }
            SentRequest::Topics => self.on_metadata_response(cx, frame, version),
            SentRequest::Configs(topics) => self.on_configs_response(cx, topics, frame, version),
        }
    }

    fn on_disconnect(&mut self, cx: &mut SimClientContext<'_>) {
        if self
            .in_flight
            .drain()
            .iter()
            .any(|sent| matches!(sent, SentRequest::Change(_)))
        {
            self.mark_outcome_unknown();
        }
        // Repeat the config change that is used to wait for earlier changes (the barrier). Its request may have been
        // lost with the connection, and the next connection may go to a node that has not applied it.
        (
            self.is_barrier_change_acked,
            self.is_barrier_applied_on_node,
        ) = (false, false);
        self.idle_until = cx.now.plus_millis(self.rng.below(300) as i64);
    }

    fn pending_work(&self) -> Option<String> {
        (self.in_flight.len() > 0 || self.is_outcome_unknown)
            .then(|| "the admin client is waiting for a response".to_owned())
    }

    fn tolerates_late_requests(&self) -> bool {
        // If a request could arrive after its connection closed, it might change a topic at any later time, and the
        // client could no longer determine the topic's state.
        false
    }
}
