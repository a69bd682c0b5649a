//! Builds the requests of the authorization test, and creates the topics, groups and transactions that they refer to.

// tidy: table, because every API has its request here.

use super::{response_notation, share_groups, streams};
use crate::batches;
use crate::canonicalize::parse_debug;
use crate::connection::{ReconnectingConnection, RequestOutcome, decode_response_body};
use crate::script::RequestScript;
use protocol::messages::add_partitions_to_txn_request as adding;
use protocol::messages::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion,
};
use protocol::messages::describe_user_scram_credentials_request::{
    DescribeUserScramCredentialsRequest, UserName,
};
use protocol::messages::sasl_authenticate_request::SaslAuthenticateRequest;
use protocol::messages::sasl_handshake_request::SaslHandshakeRequest;
use protocol::messages::{
    add_offsets_to_txn_request::*, add_raft_voter_request as voters,
    alter_client_quotas_request as quotas, alter_configs_request as alter,
    alter_partition_reassignments_request as moves, alter_replica_log_dirs_request as dirs,
    api_versions_request::*, consumer_group_describe_request::*,
    consumer_group_heartbeat_request::*, create_acls_request::*, create_partitions_request::*,
    create_topics_request as create, delete_acls_request::*, delete_groups_request::*,
    delete_records_request as records, delete_topics_request::*, describe_acls_request::*,
    describe_client_quotas_request::*, describe_cluster_request::*, describe_configs_request::*,
    describe_groups_request::*, describe_log_dirs_request::*,
    describe_producers_request as producers, describe_quorum_request as quorum,
    describe_topic_partitions_request as pages, describe_transactions_request::*,
    elect_leaders_request as elect, end_txn_request::*, fetch_request::*,
    find_coordinator_request::*, get_telemetry_subscriptions_request::*, heartbeat_request::*,
    incremental_alter_configs_request as incremental, init_producer_id_request::*,
    join_group_request::*, leave_group_request::*, list_config_resources_request::*,
    list_groups_request::*, list_offsets_request::*, list_partition_reassignments_request::*,
    list_transactions_request::*, metadata_request::*, offset_commit_request::*,
    offset_delete_request as unset, offset_fetch_request::*,
    offset_for_leader_epoch_request as epochs, produce_request::*, push_telemetry_request::*,
    remove_raft_voter_request::*, sync_group_request::*, txn_offset_commit_request::*,
    unregister_broker_request::*, unregister_controller_request::*, update_features_request::*,
    write_txn_markers_request::*,
};
use protocol::wire::{Encode, Records, Request};
use record::BatchOptions;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Debug;
use types::{ProducerEpoch, ProducerId, Uuid};

/// A function that sends one request and formats its response for comparison with Kafka's recorded response.
pub(super) type AuthorizationProbe = fn(&mut ReconnectingConnection, &TestResources) -> String;

/// Supported APIs that are not tested here. Delegation tokens need authenticated users (`tests/cluster/tokens.rs`).
pub(super) const APIS_TESTED_ELSEWHERE: [&str; 4] = [
    "CreateDelegationToken",
    "RenewDelegationToken",
    "ExpireDelegationToken",
    "DescribeDelegationToken",
];

const TOPICS: [&str; 4] = ["own", "own.missing", "other", "other.missing"];
const TOPICS_REQUESTED_BY_ID: [&str; 3] = ["own", "other", "unknown"];
const OWN_AND_OTHER: [&str; 2] = ["own", "other"];
const UNKNOWN_TOPIC_ID: Uuid = Uuid(77 << 64 | 77);

/// Shorthand for `Default::default`.
fn default<T: Default>() -> T {
    T::default()
}

/// The resources that requests refer to.
pub(super) struct TestResources {
    ids: BTreeMap<&'static str, Uuid>,
    /// The producer ID and epoch of the transactional ID `own`.
    producer: (i64, i16),
    /// The producer ID of the transactional ID `own.ended`.
    ended_producer_id: i64,
    member: Uuid,
    /// If set, every request is sent at this API version instead of its usual one.
    pub(super) version: Option<i16>,
}

impl TestResources {
    /// Creates the topics, groups with offsets, transactions, and a permanent group member.
    pub(super) fn create(admin: &mut RequestScript) -> TestResources {
        let ids = ["own", "other", "own.log"]
            .map(|name| (name, admin.create_topic(name, 1, &[])))
            .into_iter()
            .collect();
        let mut world = TestResources {
            ids,
            producer: (0, 0),
            ended_producer_id: 0,
            member: Uuid(9),
            version: None,
        };
        for group in ["own", "other", "own.classic"] {
            world.commit(admin, group);
        }
        for id in ["own", "own.ended", "other"] {
            init_producer(admin, id);
            let producer = init_producer(admin, id);
            match id {
                "own" => world.producer = producer,
                "own.ended" => world.ended_producer_id = producer.0,
                _ => {}
            }
        }
        let request = world.add_partitions_to_txn_request(&OWN_AND_OTHER);
        assert!(admin.send_unrecorded(3, &request, |response| {
            response.results_by_topic_v3_and_below.len() == 2
        }));
        let (producer_id, producer_epoch) = world.producer;
        let request = AddOffsetsToTxnRequest {
            transactional_id: "own".into(),
            producer_id,
            producer_epoch,
            group_id: "own.txn".into(),
            ..default()
        };
        assert_eq!(
            admin.send_unrecorded(4, &request, |response| response.error_code),
            0
        );
        assert_eq!(
            admin.send_unrecorded(6, &world.txn_offset_commit_request(&["own"]), |response| {
                response.topics.len()
            }),
            1
        );
        for (group, member) in [
            ("own.consumer", "stay".to_owned()),
            ("own.consumer2", world.temporary_member_id()),
        ] {
            let joins = world.join_request(group, Some(&OWN_AND_OTHER), None, &member);
            assert_eq!(
                admin.send_unrecorded(1, &joins, |response| response.error_code),
                0
            );
        }
        world.delete_created_resources(
            admin,
            &("ConsumerGroupHeartbeat".to_owned(), 1, String::new()),
        );
        share_groups::create_groups(admin);
        streams::create_group(admin);
        world
    }

    pub(super) fn topic_name(&self, id: &str) -> Option<&'static str> {
        let matches_id = |known: &Uuid| known.to_string() == id;
        match self.ids.iter().find(|(_, known)| matches_id(known)) {
            Some((name, _)) => Some(*name),
            None if matches_id(&UNKNOWN_TOPIC_ID) => Some("unknown"),
            None => (!matches_id(&Uuid::ZERO)).then_some("new"),
        }
    }

    pub(super) fn topic_id(&self, name: &str) -> Uuid {
        self.ids.get(name).copied().unwrap_or(UNKNOWN_TOPIC_ID)
    }

    /// Returns the ID of a temporary group member.
    pub(super) fn temporary_member_id(&self) -> String {
        self.member.to_string()
    }

    /// Sends a request and formats its response for comparison with Kafka's recorded response. Returns `Unencodable` if
    /// the request cannot be encoded at this version.
    pub(super) fn send<R>(
        &self,
        wire: &mut ReconnectingConnection,
        version: i16,
        request: &R,
    ) -> String
    where
        R: Request + Encode,
        for<'r> R::Response<'r>: Debug,
    {
        let version = self.version.unwrap_or(version);
        match wire.send_and_receive(version, request) {
            RequestOutcome::Frame(frame) => response_notation::format_response(
                &parse_debug(&format!("{:?}", decode_response_body::<R>(version, &frame))),
                self,
            ),
            RequestOutcome::Closed => "connection closed".to_owned(),
            other => format!("{other:?}"),
        }
    }

    fn commit(&self, admin: &mut RequestScript, group: &'static str) {
        let request = self.offset_commit_request(group, &OWN_AND_OTHER);
        while admin.send_unrecorded(9, &request, |response| {
            response.topics[0].partitions[0].error_code
        }) != 0
        {
            // The first FindCoordinator creates the offsets topic.
            let request = FindCoordinatorRequest {
                coordinator_keys: vec![group.into()],
                ..default()
            };
            admin.send_unrecorded(6, &request, |_| ());
        }
    }

    /// Creates the resources that the given request is going to delete, so that it has something to act on.
    pub(super) fn create_resources_to_delete(
        &mut self,
        admin: &mut RequestScript,
        (api, _, _): &(String, i16, String),
    ) {
        match api.as_str() {
            "DeleteTopics" => {
                for name in ["own.old", "other.old"] {
                    self.ids.insert(name, admin.create_topic(name, 1, &[]));
                }
            }
            "DeleteShareGroupOffsets" | "DescribeShareGroupOffsets" => {
                share_groups::reset_offsets(admin)
            }
            "DeleteGroups" => ["own.old", "other.old"]
                .iter()
                .for_each(|group| self.commit(admin, group)),
            _ => {}
        }
    }

    /// Deletes the resources that a request has created.
    pub(super) fn delete_created_resources(
        &self,
        admin: &mut RequestScript,
        (api, _, _): &(String, i16, String),
    ) {
        let topics: &[&str] = match api.as_str() {
            "CreateTopics" | "Metadata" | "StreamsGroupHeartbeat" => &["own.new", "other.new"],
            "DeleteTopics" => &["own.old", "other.old"],
            _ => &[],
        };
        if !topics.is_empty() {
            let state = |name: &&'static str| DeleteTopicState {
                name: Some((*name).into()),
                ..default()
            };
            let request = DeleteTopicsRequest {
                topics: topics.iter().map(state).collect(),
                timeout_ms: 5_000,
                ..default()
            };
            admin.send_unrecorded(6, &request, |_| ());
        }
        if api == "StreamsGroupHeartbeat" {
            streams::remove_members(admin, self.temporary_member_id());
        }
        if api == "DeleteGroups" {
            admin.send_unrecorded(
                2,
                &DeleteGroupsRequest {
                    groups_names: to_cows(&["own.old", "other.old"]),
                    ..default()
                },
                |_| (),
            );
        }
        if api == "ConsumerGroupHeartbeat" {
            let leaving = ConsumerGroupHeartbeatRequest {
                group_id: "own.consumer2".into(),
                member_id: self.temporary_member_id().into(),
                member_epoch: -1,
                ..default()
            };
            admin.send_unrecorded(1, &leaving, |_| ());
        }
    }

    fn offset_commit_request(
        &self,
        group: &'static str,
        topics: &[&'static str],
    ) -> OffsetCommitRequest<'static> {
        let partitions = vec![OffsetCommitRequestPartition {
            committed_offset: 0,
            ..default()
        }];
        let topic = |name: &&'static str| OffsetCommitRequestTopic {
            name: (*name).into(),
            topic_id: self.topic_id(name),
            partitions: partitions.clone(),
            ..default()
        };
        OffsetCommitRequest {
            group_id: group.into(),
            topics: topics.iter().map(topic).collect(),
            ..default()
        }
    }

    fn add_partitions_to_txn_request(
        &self,
        topics: &[&'static str],
    ) -> adding::AddPartitionsToTxnRequest<'static> {
        adding::AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: "own".into(),
            v3_and_below_producer_id: self.producer.0,
            v3_and_below_producer_epoch: self.producer.1,
            v3_and_below_topics: add_partitions_topics(topics),
            ..default()
        }
    }

    fn join_request(
        &self,
        group: &'static str,
        topics: Option<&[&'static str]>,
        regex: Option<&'static str>,
        member: &str,
    ) -> ConsumerGroupHeartbeatRequest<'static> {
        ConsumerGroupHeartbeatRequest {
            group_id: group.into(),
            member_id: member.to_owned().into(),
            rebalance_timeout_ms: 10_000,
            topic_partitions: Some(Vec::new()),
            subscribed_topic_names: topics
                .map(|topics| topics.iter().map(|name| (*name).into()).collect()),
            subscribed_topic_regex: regex.map(Into::into),
            ..default()
        }
    }

    fn produce_request(
        &self,
        topics: &[&'static str],
        transactional: bool,
    ) -> ProduceRequest<'static> {
        let options = BatchOptions {
            producer_id: ProducerId(self.producer.0),
            producer_epoch: ProducerEpoch(self.producer.1),
            base_sequence: 0,
            transactional: true,
            ..BatchOptions::default()
        };
        let batch = if transactional {
            batches::build_batch(options, 1)
        } else {
            batches::plain_batch(1)
        };
        let data = PartitionProduceData {
            records: Records::Bytes(batch.into()),
            ..default()
        };
        let topic = |name: &&'static str| TopicProduceData {
            name: (*name).into(),
            topic_id: self.topic_id(name),
            partition_data: vec![data.clone()],
            ..default()
        };
        ProduceRequest {
            transactional_id: transactional.then_some("own".into()),
            acks: -1,
            timeout_ms: 5_000,
            topic_data: topics.iter().map(topic).collect(),
            ..default()
        }
    }

    fn fetch_request(&self, topics: &[&'static str], replica_id: i32) -> FetchRequest<'static> {
        let partitions = vec![FetchPartition {
            partition_max_bytes: 1_000,
            ..default()
        }];
        let topic = |name: &&'static str| FetchTopic {
            topic: (*name).into(),
            topic_id: self.topic_id(name),
            partitions: partitions.clone(),
            ..default()
        };
        FetchRequest {
            max_wait_ms: 0,
            replica_state: ReplicaState {
                replica_id,
                ..default()
            },
            topics: topics.iter().map(topic).collect(),
            ..default()
        }
    }

    fn metadata_request(
        &self,
        topics: Option<Vec<MetadataRequestTopic<'static>>>,
    ) -> MetadataRequest<'static> {
        // The earliest versions cannot disable auto-creation.
        let allow_auto_topic_creation = self.version.is_some_and(|version| version < 4);
        MetadataRequest {
            topics,
            allow_auto_topic_creation,
            ..default()
        }
    }

    fn offset_fetch_group(
        &self,
        group: &'static str,
        topics: Option<&[&'static str]>,
    ) -> OffsetFetchRequestGroup<'static> {
        let topic = |name: &&'static str| OffsetFetchRequestTopics {
            name: (*name).into(),
            topic_id: self.topic_id(name),
            partition_indexes: vec![0],
            ..default()
        };
        OffsetFetchRequestGroup {
            group_id: group.into(),
            topics: topics.map(|topics| topics.iter().map(topic).collect()),
            ..default()
        }
    }

    fn txn_offset_commit_request(
        &self,
        topics: &[&'static str],
    ) -> TxnOffsetCommitRequest<'static> {
        let partitions = vec![TxnOffsetCommitRequestPartition {
            committed_offset: 0,
            ..default()
        }];
        let topic = |name: &&'static str| TxnOffsetCommitRequestTopic {
            name: (*name).into(),
            topic_id: self.topic_id(name),
            partitions: partitions.clone(),
            ..default()
        };
        TxnOffsetCommitRequest {
            transactional_id: "own".into(),
            group_id: "own.txn".into(),
            producer_id: self.producer.0,
            producer_epoch: self.producer.1,
            topics: topics.iter().map(topic).collect(),
            ..default()
        }
    }
}

pub(crate) fn init_producer(admin: &mut RequestScript, id: &'static str) -> (i64, i16) {
    let request = InitProducerIdRequest {
        transactional_id: Some(id.into()),
        transaction_timeout_ms: 900_000,
        ..default()
    };
    loop {
        let result =
            |response: &protocol::messages::init_producer_id_response::InitProducerIdResponse| {
                (
                    response.error_code,
                    (response.producer_id, response.producer_epoch),
                )
            };
        match admin.send_unrecorded(5, &request, result) {
            (0, producer) => return producer,
            _ => {
                let request = FindCoordinatorRequest {
                    key_type: 1,
                    coordinator_keys: vec![id.into()],
                    ..default()
                };
                admin.send_unrecorded(6, &request, |_| ());
            }
        }
    }
}

fn add_partitions_topics(topics: &[&'static str]) -> Vec<adding::AddPartitionsToTxnTopic<'static>> {
    let topic = |name: &&'static str| adding::AddPartitionsToTxnTopic {
        name: (*name).into(),
        partitions: vec![0],
        ..default()
    };
    topics.iter().map(topic).collect()
}

fn topic_by_name(name: &&'static str) -> MetadataRequestTopic<'static> {
    MetadataRequestTopic {
        name: Some((*name).into()),
        ..default()
    }
}

/// Converts names to the string type used in messages.
fn to_cows<'a>(names: &[&'static str]) -> Vec<Cow<'a, str>> {
    names.iter().map(|name| (*name).into()).collect()
}

const TOPIC_AND_GROUP_CONFIGS: [(i8, &str, &str); 2] = [
    (2, "retention.ms", "1000000"),
    (32, "consumer.session.timeout.ms", "50000"),
];

fn describe_configs_request(resources: &[(i8, &'static str)]) -> DescribeConfigsRequest<'static> {
    let resource = |(kind, name): &(i8, &'static str)| DescribeConfigsResource {
        resource_type: *kind,
        resource_name: (*name).into(),
        configuration_keys: None,
        ..default()
    };
    DescribeConfigsRequest {
        resources: resources.iter().map(resource).collect(),
        ..default()
    }
}

/// A resource with one config: resource type, resource name, config name and value.
type ResourceConfigEntry = (i8, &'static str, &'static str, &'static str);

fn alter_configs_request(resources: &[ResourceConfigEntry]) -> alter::AlterConfigsRequest<'static> {
    let resource =
        |(kind, name, config, value): &ResourceConfigEntry| alter::AlterConfigsResource {
            resource_type: *kind,
            resource_name: (*name).into(),
            configs: vec![alter::AlterableConfig {
                name: (*config).into(),
                value: Some((*value).into()),
                ..default()
            }],
            ..default()
        };
    alter::AlterConfigsRequest {
        resources: resources.iter().map(resource).collect(),
        validate_only: true,
        ..default()
    }
}

fn incremental_alter_request(
    resources: &[ResourceConfigEntry],
) -> incremental::IncrementalAlterConfigsRequest<'static> {
    let resource =
        |(kind, name, config, value): &ResourceConfigEntry| incremental::AlterConfigsResource {
            resource_type: *kind,
            resource_name: (*name).into(),
            configs: vec![incremental::AlterableConfig {
                name: (*config).into(),
                value: Some((*value).into()),
                ..default()
            }],
            ..default()
        };
    let resources = resources.iter().map(resource).collect();
    incremental::IncrementalAlterConfigsRequest {
        resources,
        validate_only: true,
        ..default()
    }
}

fn topic_config_changes(at: usize) -> Vec<ResourceConfigEntry> {
    let (kind, config, value) = TOPIC_AND_GROUP_CONFIGS[at];
    TOPICS
        .iter()
        .map(|name| (kind, *name, config, value))
        .collect()
}

const NODE_CONFIG_CHANGES: [ResourceConfigEntry; 3] = [
    (4, "1", "log.cleaner.threads", "1"),
    (8, "1", "kafka.x", "WARN"),
    (16, "own", "interval.ms", "1000"),
];

fn create_topics_request(names: [&'static str; 4]) -> create::CreateTopicsRequest<'static> {
    let topic = |name: &'static str| create::CreatableTopic {
        name: name.into(),
        num_partitions: 1,
        replication_factor: 1,
        ..default()
    };
    create::CreateTopicsRequest {
        topics: names.map(topic).into(),
        timeout_ms: 5_000,
        ..default()
    }
}

/// Returns the function that sends the request of a test case, or `None` if the API is not supported yet.
#[rustfmt::skip] // One line per request is easier to read.
pub(super) fn probe_for((api, version, request): &(String, i16, String)) -> Option<AuthorizationProbe> {
    let question: AuthorizationProbe = match (api.as_str(), version, request.as_str()) {
        ("Produce", _, "by id") => |w, o| o.send(w, 13, &o.produce_request(&TOPICS_REQUESTED_BY_ID, false)),
        ("Produce", _, "by name") => |w, o| o.send(w, 12, &o.produce_request(&TOPICS, false)),
        ("Fetch", _, "by id") => |w, o| o.send(w, 18, &o.fetch_request(&TOPICS_REQUESTED_BY_ID, -1)),
        ("Fetch", _, "by name") => |w, o| o.send(w, 12, &o.fetch_request(&TOPICS, -1)),
        ("Fetch", _, "as a follower") => |w, o| o.send(w, 18, &o.fetch_request(&TOPICS_REQUESTED_BY_ID, 1)),
        ("ListOffsets", _, _) => |w, o| {
            let partitions = vec![ListOffsetsPartition { timestamp: -1, ..default() }];
            let topic = |name: &&'static str| ListOffsetsTopic { name: (*name).into(), partitions: partitions.clone(), ..default() };
            o.send(w, 11, &ListOffsetsRequest { topics: TOPICS.iter().map(topic).collect(), ..default() })
        },
        ("Metadata", _, "by name") => |w, o| {
            let request = MetadataRequest { include_topic_authorized_operations: true, ..o.metadata_request(Some(TOPICS.iter().map(topic_by_name).collect())) };
            o.send(w, 13, &request)
        },
        ("Metadata", _, "by id") => |w, o| {
            let topic = |name: &&'static str| MetadataRequestTopic { topic_id: o.topic_id(name), name: None, ..default() };
            o.send(w, 13, &o.metadata_request(Some(TOPICS_REQUESTED_BY_ID.iter().map(topic).collect())))
        },
        ("Metadata", _, "all") => |w, o| o.send(w, 13, &o.metadata_request(None)),
        ("Metadata", _, "new topic, may be made") => |w, o| {
            let topics = ["own.new", "other.new"].iter().map(topic_by_name).collect();
            let result = o.send(w, 13, &MetadataRequest { allow_auto_topic_creation: true, ..o.metadata_request(Some(topics)) });
            // Kafka reports an auto-created topic as unknown in the first response, whereas Thalweg already includes
            // the topic to save the client a second lookup. Rewrite Thalweg's response to match Kafka's.
            result.replace("#=ok[ok]", "=ok[ok]").replace("=ok[ok]", "=UNKNOWN_TOPIC_OR_PARTITION").replace(".new#", ".new")
        },
        ("Metadata", _, "cluster operations") => |w, o| {
            o.send(w, 10, &MetadataRequest { include_cluster_authorized_operations: true, ..o.metadata_request(Some(Vec::new())) })
        },
        ("DescribeTopicPartitions", _, "by name") => |w, o| {
            let topics = TOPICS.iter().map(|name| pages::TopicRequest { name: (*name).into(), ..default() }).collect();
            o.send(w, 0, &pages::DescribeTopicPartitionsRequest { topics, ..default() })
        },
        ("DescribeTopicPartitions", _, "all") => |w, o| o.send(w, 0, &pages::DescribeTopicPartitionsRequest::default()),
        ("OffsetForLeaderEpoch", _, _) => |w, o| {
            let partitions = vec![epochs::OffsetForLeaderPartition::default()];
            let topic = |name: &&'static str| epochs::OffsetForLeaderTopic { topic: (*name).into(), partitions: partitions.clone(), ..default() };
            o.send(w, 4, &epochs::OffsetForLeaderEpochRequest { replica_id: -1, topics: TOPICS.iter().map(topic).collect(), ..default() })
        },
        ("DeleteRecords", _, _) => |w, o| {
            let partitions = vec![records::DeleteRecordsPartition::default()];
            let topic = |name: &&'static str| records::DeleteRecordsTopic { name: (*name).into(), partitions: partitions.clone(), ..default() };
            o.send(w, 2, &records::DeleteRecordsRequest { topics: TOPICS.iter().map(topic).collect(), timeout_ms: 5_000, ..default() })
        },
        ("DescribeProducers", _, _) => |w, o| {
            let topic = |name: &&'static str| producers::TopicRequest { name: (*name).into(), partition_indexes: vec![0], ..default() };
            o.send(w, 0, &producers::DescribeProducersRequest { topics: TOPICS.iter().map(topic).collect(), ..default() })
        },
        ("CreateTopics", 7, _) => |w, o| o.send(w, 7, &create_topics_request(["own", "own.new", "other", "other.new"])),
        ("CreateTopics", _, _) => |w, o| o.send(w, 4, &create_topics_request(["own", "own.new", "other", "other.new"])),
        ("DeleteTopics", 6, "by name") => |w, o| {
            let topics = ["own.old", "own.missing", "other.old", "other.missing"].map(|name| DeleteTopicState { name: Some(name.into()), ..default() });
            o.send(w, 6, &DeleteTopicsRequest { topics: topics.into(), timeout_ms: 5_000, ..default() })
        },
        ("DeleteTopics", 6, _) => |w, o| {
            let topics = ["own.old", "other.old", "unknown"].map(|name| DeleteTopicState { name: None, topic_id: o.topic_id(name), ..default() });
            o.send(w, 6, &DeleteTopicsRequest { topics: topics.into(), timeout_ms: 5_000, ..default() })
        },
        ("DeleteTopics", _, _) => |w, o| {
            let topic_names = to_cows(&["own.old", "own.missing", "other.old", "other.missing"]);
            o.send(w, 5, &DeleteTopicsRequest { topic_names, timeout_ms: 5_000, ..default() })
        },
        ("CreatePartitions", _, _) => |w, o| {
            let topic = |name: &&'static str| CreatePartitionsTopic { name: (*name).into(), count: 2, assignments: None, ..default() };
            o.send(w, 3, &CreatePartitionsRequest { topics: TOPICS.iter().map(topic).collect(), timeout_ms: 5_000, validate_only: true, ..default() })
        },
        ("DescribeConfigs", _, "topics") => |w, o| o.send(w, 4, &describe_configs_request(&TOPICS.map(|name| (2, name)))),
        ("DescribeConfigs", _, "groups") => |w, o| o.send(w, 4, &describe_configs_request(&TOPICS.map(|name| (32, name)))),
        ("DescribeConfigs", _, _) => |w, o| o.send(w, 4, &describe_configs_request(&[(4, "1"), (8, "1"), (16, "own")])),
        ("AlterConfigs", _, "topics") => |w, o| o.send(w, 2, &alter_configs_request(&topic_config_changes(0))),
        ("AlterConfigs", _, "groups") => |w, o| o.send(w, 2, &alter_configs_request(&topic_config_changes(1))),
        ("AlterConfigs", _, _) => |w, o| o.send(w, 2, &alter_configs_request(&[NODE_CONFIG_CHANGES[0], NODE_CONFIG_CHANGES[2]])),
        ("IncrementalAlterConfigs", _, "topics") => |w, o| o.send(w, 1, &incremental_alter_request(&topic_config_changes(0))),
        ("IncrementalAlterConfigs", _, "groups") => |w, o| o.send(w, 1, &incremental_alter_request(&topic_config_changes(1))),
        ("IncrementalAlterConfigs", _, _) => |w, o| o.send(w, 1, &incremental_alter_request(&NODE_CONFIG_CHANGES)),
        ("ListConfigResources", _, _) => |w, o| o.send(w, 1, &ListConfigResourcesRequest::default()),
        ("FindCoordinator", 6, "groups") => |w, o| o.send(w, 6, &FindCoordinatorRequest { coordinator_keys: to_cows(&OWN_AND_OTHER), ..default() }),
        ("FindCoordinator", 6, "transactions") => |w, o| o.send(w, 6, &FindCoordinatorRequest { key_type: 1, coordinator_keys: to_cows(&OWN_AND_OTHER), ..default() }),
        ("FindCoordinator", 6, "share partitions") => |w, o| {
            let key = format!("own:{}:0", o.topic_id("own"));
            let result = o.send(w, 6, &FindCoordinatorRequest { key_type: 2, coordinator_keys: vec![key.clone().into()], ..default() });
            result.replace(&key, "own:ID:0")
        },
        ("FindCoordinator", 3, _) => |w, o| o.send(w, 3, &FindCoordinatorRequest { key: "own".into(), ..default() }),
        ("OffsetCommit", 10, _) => |w, o| o.send(w, 10, &o.offset_commit_request("own", &TOPICS_REQUESTED_BY_ID)),
        ("OffsetCommit", _, _) => |w, o| o.send(w, 9, &o.offset_commit_request("own", &TOPICS)),
        ("OffsetFetch", 10, "by id") => |w, o| {
            let groups = vec![o.offset_fetch_group("own", Some(&TOPICS_REQUESTED_BY_ID)), o.offset_fetch_group("other", Some(&["own"]))];
            o.send(w, 10, &OffsetFetchRequest { groups, ..default() })
        },
        ("OffsetFetch", 9, _) => |w, o| {
            let groups = vec![o.offset_fetch_group("own", Some(&TOPICS)), o.offset_fetch_group("other", Some(&["own"]))];
            o.send(w, 9, &OffsetFetchRequest { groups, ..default() })
        },
        ("OffsetFetch", 10, _) => |w, o| o.send(w, 10, &OffsetFetchRequest { groups: vec![o.offset_fetch_group("own", None)], ..default() }),
        ("OffsetFetch", 7, _) => |w, o| o.send(w, 7, &single_group_offset_fetch()),
        ("OffsetFetch", _, _) => |w, o| o.send(w, 1, &single_group_offset_fetch()),
        ("OffsetDelete", _, _) => |w, o| {
            let partitions = vec![unset::OffsetDeleteRequestPartition { partition_index: 5 }];
            let topic = |name: &&'static str| unset::OffsetDeleteRequestTopic { name: (*name).into(), partitions: partitions.clone() };
            o.send(w, 0, &unset::OffsetDeleteRequest { group_id: "own".into(), topics: TOPICS.iter().map(topic).collect() })
        },
        ("JoinGroup", _, _) => |w, o| {
            let protocols = vec![JoinGroupRequestProtocol { name: "range".into(), metadata: Cow::Borrowed(b"x"), ..default() }];
            // Use an unknown member ID before version 4. In those versions a client with an empty member ID joins the
            // group immediately, and the next JoinGroup would then wait for that member.
            let member_id = if o.version.is_some_and(|version| version < 4) { "nobody" } else { "" }.into();
            o.send(w, 9, &JoinGroupRequest { group_id: "own.classic".into(), member_id, session_timeout_ms: 10_000, rebalance_timeout_ms: 10_000, protocol_type: "consumer".into(), protocols, ..default() })
        },
        ("SyncGroup", _, _) => |w, o| o.send(w, 5, &SyncGroupRequest {
            group_id: "own.classic".into(), generation_id: 1, member_id: "nobody".into(), protocol_type: Some("consumer".into()), protocol_name: Some("range".into()), ..default()
        }),
        ("Heartbeat", _, _) => |w, o| o.send(w, 4, &HeartbeatRequest { group_id: "own.classic".into(), generation_id: 1, member_id: "nobody".into(), ..default() }),
        ("LeaveGroup", _, "one member") => |w, o| o.send(w, 2, &LeaveGroupRequest { group_id: "own.classic".into(), member_id: "nobody".into(), ..default() }),
        ("LeaveGroup", _, _) => |w, o| o.send(w, 5, &LeaveGroupRequest { group_id: "own.classic".into(), members: vec![MemberIdentity { member_id: "nobody".into(), ..default() }], ..default() }),
        ("DescribeGroups", _, "without operations") => |w, o| o.send(w, 2, &DescribeGroupsRequest { groups: to_cows(&TOPICS), ..default() }),
        ("DescribeGroups", 6, _) => |w, o| o.send(w, 6, &DescribeGroupsRequest { groups: to_cows(&TOPICS), include_authorized_operations: true, ..default() }),
        ("DescribeGroups", _, _) => |w, o| o.send(w, 5, &DescribeGroupsRequest { groups: to_cows(&TOPICS), include_authorized_operations: true, ..default() }),
        ("ListGroups", _, _) => |w, o| o.send(w, 5, &ListGroupsRequest::default()),
        ("DeleteGroups", _, _) => |w, o| o.send(w, 3, &DeleteGroupsRequest { groups_names: to_cows(&["own.old", "own.missing", "other.old", "other.missing"]), ..default() }),
        ("ConsumerGroupHeartbeat", _, "join, reads own") => |w, o| o.send(w, 1, &o.join_request("own.consumer2", Some(&["own"]), None, &o.temporary_member_id())),
        ("ConsumerGroupHeartbeat", _, "join, reads own, other") => |w, o| o.send(w, 1, &o.join_request("own.consumer2", Some(&OWN_AND_OTHER), None, &o.temporary_member_id())),
        ("ConsumerGroupHeartbeat", _, _) => |w, o| o.send(w, 1, &o.join_request("own.consumer2", None, Some("o.*"), &o.temporary_member_id())),
        ("ConsumerGroupDescribe", _, _) => |w, o| o.send(w, 1, &ConsumerGroupDescribeRequest { group_ids: to_cows(&["own.consumer", "own.missing", "other"]), include_authorized_operations: true, ..default() }),
        ("InitProducerId", _, "no transaction") => |w, o| o.send(w, 5, &InitProducerIdRequest { transactional_id: None, transaction_timeout_ms: 60_000, ..default() }),
        ("InitProducerId", _, _) => |w, o| o.send(w, 5, &InitProducerIdRequest { transactional_id: Some("own.init".into()), transaction_timeout_ms: 60_000, ..default() }),
        ("AddPartitionsToTxn", 3, "") => |w, o| o.send(w, 3, &o.add_partitions_to_txn_request(&TOPICS)),
        ("AddPartitionsToTxn", 3, _) => |w, o| o.send(w, 3, &o.add_partitions_to_txn_request(&OWN_AND_OTHER)),
        ("AddPartitionsToTxn", _, _) => |w, o| {
            let transaction = adding::AddPartitionsToTxnTransaction { transactional_id: "own".into(), producer_id: o.producer.0, producer_epoch: o.producer.1, topics: add_partitions_topics(&OWN_AND_OTHER), ..default() };
            o.send(w, 5, &adding::AddPartitionsToTxnRequest { transactions: vec![transaction], ..default() })
        },
        ("AddOffsetsToTxn", _, _) => |w, o| o.send(w, 4, &AddOffsetsToTxnRequest {
            transactional_id: "own".into(), producer_id: o.producer.0, producer_epoch: o.producer.1, group_id: "own.txn".into(), ..default()
        }),
        ("TxnOffsetCommit", 6, _) => |w, o| o.send(w, 6, &o.txn_offset_commit_request(&TOPICS_REQUESTED_BY_ID)),
        ("TxnOffsetCommit", _, _) => |w, o| o.send(w, 5, &o.txn_offset_commit_request(&TOPICS)),
        ("EndTxn", _, _) => |w, o| o.send(w, 5, &EndTxnRequest { transactional_id: "own.ended".into(), producer_id: o.ended_producer_id, producer_epoch: 0, committed: true, ..default() }),
        ("DescribeTransactions", _, _) => |w, o| o.send(w, 0, &DescribeTransactionsRequest { transactional_ids: to_cows(&["own", "own.missing", "other"]), ..default() }),
        ("ListTransactions", _, _) => |w, o| o.send(w, 2, &ListTransactionsRequest::default()),
        ("WriteTxnMarkers", _, _) => |w, o| {
            let topics = vec![WritableTxnMarkerTopic { name: "own.missing".into(), partition_indexes: vec![0], ..default() }];
            o.send(w, 2, &WriteTxnMarkersRequest { markers: vec![WritableTxnMarker { producer_id: 1, topics, ..default() }], ..default() })
        },
        ("DescribeAcls", _, _) => |w, o| o.send(w, 3, &DescribeAclsRequest {
            resource_type_filter: 1, pattern_type_filter: 1, principal_filter: Some("User:carol".into()), operation: 1, permission_type: 1, ..default()
        }),
        ("CreateAcls", _, _) => |w, o| {
            let creation = AclCreation { resource_type: 2, resource_name: "own".into(), principal: "User:dave".into(), host: "*".into(), operation: 3, permission_type: 3, ..default() };
            o.send(w, 3, &CreateAclsRequest { creations: vec![creation], ..default() })
        },
        ("DeleteAcls", _, _) => |w, o| {
            let filter = DeleteAclsFilter { resource_type_filter: 1, pattern_type_filter: 1, principal_filter: Some("User:nobody".into()), operation: 1, permission_type: 1, ..default() };
            o.send(w, 3, &DeleteAclsRequest { filters: vec![filter], ..default() })
        },
        ("DescribeCluster", _, _) => |w, o| o.send(w, 2, &DescribeClusterRequest { include_cluster_authorized_operations: true, ..default() }),
        ("DescribeClientQuotas", _, _) => |w, o| o.send(w, 1, &DescribeClientQuotasRequest::default()),
        ("AlterClientQuotas", _, _) => |w, o| {
            let entity = vec![quotas::EntityData { entity_type: "user".into(), entity_name: Some("carol".into()), ..default() }];
            let ops = vec![quotas::OpData { key: "producer_byte_rate".into(), value: 1_000.0, ..default() }];
            o.send(w, 1, &quotas::AlterClientQuotasRequest { entries: vec![quotas::EntryData { entity, ops, ..default() }], validate_only: true, ..default() })
        },
        ("SaslHandshake", _, _) => |w, o| o.send(w, 1, &SaslHandshakeRequest { mechanism: "PLAIN".into() }),
        ("SaslAuthenticate", _, _) => |w, o| o.send(w, 2, &SaslAuthenticateRequest::default()),
        ("DescribeUserScramCredentials", _, _) => |w, o| {
            o.send(w, 0, &DescribeUserScramCredentialsRequest { users: Some(vec![UserName { name: "nobody".into(), ..default() }]), ..default() })
        },
        ("AlterUserScramCredentials", _, _) => |w, o| {
            let deletion = ScramCredentialDeletion { name: "nobody".into(), mechanism: 1, ..default() };
            o.send(w, 0, &AlterUserScramCredentialsRequest { deletions: vec![deletion], ..default() })
        },
        ("DescribeLogDirs", 5, _) => |w, o| o.send(w, 5, &log_dirs()),
        ("DescribeLogDirs", _, _) => |w, o| o.send(w, 2, &log_dirs()),
        ("ElectLeaders", _, _) => |w, o| {
            let topic = |name: &&'static str| elect::TopicPartitions { topic: (*name).into(), partitions: vec![0], ..default() };
            o.send(w, 2, &elect::ElectLeadersRequest { topic_partitions: Some(TOPICS.iter().map(topic).collect()), timeout_ms: 5_000, ..default() })
        },
        ("AlterPartitionReassignments", _, _) => |w, o| {
            let partitions = vec![moves::ReassignablePartition { partition_index: 0, replicas: None, ..default() }];
            let topic = |name: &&'static str| moves::ReassignableTopic { name: (*name).into(), partitions: partitions.clone(), ..default() };
            o.send(w, 1, &moves::AlterPartitionReassignmentsRequest { topics: TOPICS.iter().map(topic).collect(), timeout_ms: 5_000, ..default() })
        },
        ("ListPartitionReassignments", _, _) => |w, o| o.send(w, 0, &ListPartitionReassignmentsRequest { topics: None, timeout_ms: 5_000, ..default() }),
        ("DescribeQuorum", _, _) => |w, o| {
            let partitions = vec![quorum::PartitionData::default()];
            o.send(w, 2, &quorum::DescribeQuorumRequest { topics: vec![quorum::TopicData { topic_name: "__cluster_metadata".into(), partitions, ..default() }], ..default() })
        },
        ("UpdateFeatures", _, "without a trial") => |w, o| {
            let update = FeatureUpdateKey { feature: "no.such.feature".into(), max_version_level: 1, ..default() };
            o.send(w, 0, &UpdateFeaturesRequest { feature_updates: vec![update], timeout_ms: 5_000, ..default() })
        },
        ("UpdateFeatures", _, _) => |w, o| {
            let update = FeatureUpdateKey { feature: "no.such.feature".into(), max_version_level: 1, upgrade_type: 1, ..default() };
            o.send(w, 2, &UpdateFeaturesRequest { feature_updates: vec![update], timeout_ms: 5_000, validate_only: true, ..default() })
        },
        ("UnregisterBroker", _, _) => |w, o| o.send(w, 0, &UnregisterBrokerRequest { broker_id: 99, ..default() }),
        ("UnregisterController", _, _) => |w, o| o.send(w, 0, &UnregisterControllerRequest { controller_id: 99, ..default() }),
        ("AddRaftVoter", _, _) => |w, o| {
            let listener = voters::Listener { name: "CONTROLLER".into(), host: "localhost".into(), port: 9, ..default() };
            let request = voters::AddRaftVoterRequest { cluster_id: Some("nocluster".into()), timeout_ms: 5_000, voter_id: 99, voter_directory_id: UNKNOWN_TOPIC_ID, listeners: vec![listener], ..default() };
            o.send(w, 1, &request)
        },
        ("RemoveRaftVoter", _, _) => |w, o| o.send(w, 0, &RemoveRaftVoterRequest { cluster_id: Some("nocluster".into()), voter_id: 99, voter_directory_id: UNKNOWN_TOPIC_ID, ..default() }),
        ("GetTelemetrySubscriptions", _, _) => |w, o| o.send(w, 0, &GetTelemetrySubscriptionsRequest::default()),
        ("PushTelemetry", _, _) => |w, o| o.send(w, 0, &PushTelemetryRequest { client_instance_id: o.member, metrics: Cow::Borrowed(b"x"), ..default() }),
        ("ApiVersions", _, _) => |w, o| {
            let result = o.send(w, 5, &ApiVersionsRequest { client_software_name: "recorder".into(), client_software_version: "1".into(), ..default() });
            if result.contains("api_keys+") { "apiKeys+".to_owned() } else { result }
        },
        ("AlterReplicaLogDirs", _, _) => |w, o| {
            let topic = |name: &&'static str| dirs::AlterReplicaLogDirTopic { name: (*name).into(), partitions: vec![0], ..default() };
            let dir = dirs::AlterReplicaLogDir { path: "/nowhere".into(), topics: TOPICS.iter().map(topic).collect(), ..default() };
            o.send(w, 2, &dirs::AlterReplicaLogDirsRequest { dirs: vec![dir], ..default() })
        },
        _ => return share_groups::probe_for(api, request).or_else(|| streams::probe_for(api, request)),
    };
    Some(question)
}

fn single_group_offset_fetch() -> OffsetFetchRequest<'static> {
    let topic = |name: &&'static str| OffsetFetchRequestTopic {
        name: (*name).into(),
        partition_indexes: vec![0],
        ..default()
    };
    OffsetFetchRequest {
        group_id: "own".into(),
        topics: Some(TOPICS.iter().map(topic).collect()),
        ..default()
    }
}

fn log_dirs() -> DescribeLogDirsRequest<'static> {
    let topic = |name: &&'static str| DescribableLogDirTopic {
        topic: (*name).into(),
        partitions: vec![0],
        ..default()
    };
    DescribeLogDirsRequest {
        topics: Some(OWN_AND_OTHER.iter().map(topic).collect()),
        ..default()
    }
}
