//! The requests of the recorded table, and the topics, groups and transactions that they refer to.

// tidy: table, because every API has its request here.

use super::{seen, shares, streams};
use crate::batches;
use crate::canon::tree;
use crate::script::Script;
use crate::wire::{Answer, ReconnectingConnection, body};
use protocol::messages::add_partitions_to_txn_request as adding;
use protocol::messages::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion,
};
use protocol::messages::describe_user_scram_credentials_request::{DescribeUserScramCredentialsRequest, UserName};
use protocol::messages::sasl_authenticate_request::SaslAuthenticateRequest;
use protocol::messages::sasl_handshake_request::SaslHandshakeRequest;
use protocol::messages::{
    add_offsets_to_txn_request::*, add_raft_voter_request as voters, alter_client_quotas_request as quotas,
    alter_configs_request as alter, alter_partition_reassignments_request as moves,
    alter_replica_log_dirs_request as dirs, api_versions_request::*, consumer_group_describe_request::*,
    consumer_group_heartbeat_request::*, create_acls_request::*, create_partitions_request::*,
    create_topics_request as create, delete_acls_request::*, delete_groups_request::*,
    delete_records_request as records, delete_topics_request::*, describe_acls_request::*,
    describe_client_quotas_request::*, describe_cluster_request::*, describe_configs_request::*,
    describe_groups_request::*, describe_log_dirs_request::*, describe_producers_request as producers,
    describe_quorum_request as quorum, describe_topic_partitions_request as pages, describe_transactions_request::*,
    elect_leaders_request as elect, end_txn_request::*, fetch_request::*, find_coordinator_request::*,
    get_telemetry_subscriptions_request::*, heartbeat_request::*, incremental_alter_configs_request as incremental,
    init_producer_id_request::*, join_group_request::*, leave_group_request::*, list_config_resources_request::*,
    list_groups_request::*, list_offsets_request::*, list_partition_reassignments_request::*,
    list_transactions_request::*, metadata_request::*, offset_commit_request::*, offset_delete_request as unset,
    offset_fetch_request::*, offset_for_leader_epoch_request as epochs, produce_request::*, push_telemetry_request::*,
    remove_raft_voter_request::*, sync_group_request::*, txn_offset_commit_request::*, unregister_broker_request::*,
    unregister_controller_request::*, update_features_request::*, write_txn_markers_request::*,
};
use protocol::wire::{Encode, Records, Request};
use record::BatchOptions;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Debug;
use types::{ProducerEpoch, ProducerId, Uuid};

/// Sends a request and returns the response in the table's notation.
pub(super) type AuthorizationProbe = fn(&mut ReconnectingConnection, &World) -> String;

/// Supported APIs that are not tested here. Delegation tokens need authenticated users (`tests/cluster/tokens.rs`).
pub(super) const ELSEWHERE: [&str; 4] =
    ["CreateDelegationToken", "RenewDelegationToken", "ExpireDelegationToken", "DescribeDelegationToken"];

const TOPICS: [&str; 4] = ["own", "own.missing", "other", "other.missing"];
const IDS: [&str; 3] = ["own", "other", "unknown"];
const BOTH: [&str; 2] = ["own", "other"];
const UNKNOWN: Uuid = Uuid(77 << 64 | 77);

/// Shorthand for `Default::default`.
fn d<T: Default>() -> T {
    T::default()
}

/// The resources that requests refer to.
pub(super) struct World {
    ids: BTreeMap<&'static str, Uuid>,
    /// The producer of the transactional id `own`.
    producer: (i64, i16),
    /// The producer ID of the transactional ID `own.ended`.
    ended: i64,
    member: Uuid,
    /// Overrides the version of every request.
    pub(super) version: Option<i16>,
}

impl World {
    /// Creates the topics, groups with offsets, transactions, and a permanent group member.
    pub(super) fn made(admin: &mut Script) -> World {
        let ids = ["own", "other", "own.log"].map(|name| (name, admin.topic(name, 1, &[]))).into_iter().collect();
        let mut world = World { ids, producer: (0, 0), ended: 0, member: Uuid(9), version: None };
        for group in ["own", "other", "own.classic"] {
            world.commit(admin, group);
        }
        for id in ["own", "own.ended", "other"] {
            begin(admin, id);
            let producer = begin(admin, id);
            match id {
                "own" => world.producer = producer,
                "own.ended" => world.ended = producer.0,
                _ => {}
            }
        }
        let request = world.add(&BOTH);
        assert!(admin.look(3, &request, |response| response.results_by_topic_v3_and_below.len() == 2));
        let (producer_id, producer_epoch) = world.producer;
        let request = AddOffsetsToTxnRequest {
            transactional_id: "own".into(),
            producer_id,
            producer_epoch,
            group_id: "own.txn".into(),
            ..d()
        };
        assert_eq!(admin.look(4, &request, |response| response.error_code), 0);
        assert_eq!(admin.look(6, &world.offsets_in_transaction(&["own"]), |response| response.topics.len()), 1);
        for (group, member) in [("own.consumer", "stay".to_owned()), ("own.consumer2", world.member())] {
            let joins = world.joining(group, Some(&BOTH), None, &member);
            assert_eq!(admin.look(1, &joins, |response| response.error_code), 0);
        }
        world.clean_up(admin, &("ConsumerGroupHeartbeat".to_owned(), 1, String::new()));
        shares::made(admin);
        streams::made(admin);
        world
    }

    pub(super) fn name_of(&self, id: &str) -> Option<&'static str> {
        let is_it = |known: &Uuid| known.to_string() == id;
        match self.ids.iter().find(|(_, known)| is_it(known)) {
            Some((name, _)) => Some(*name),
            None if is_it(&UNKNOWN) => Some("unknown"),
            None => (!is_it(&Uuid::ZERO)).then_some("new"),
        }
    }

    pub(super) fn id(&self, name: &str) -> Uuid {
        self.ids.get(name).copied().unwrap_or(UNKNOWN)
    }

    /// Returns the ID of a temporary group member.
    pub(super) fn member(&self) -> String {
        self.member.to_string()
    }

    /// Sends a request and returns the response in the table's notation, or `Unwritable` if this version cannot encode
    /// it.
    pub(super) fn ask<R>(&self, wire: &mut ReconnectingConnection, version: i16, request: &R) -> String
    where
        R: Request + Encode,
        for<'r> R::Response<'r>: Debug,
    {
        let version = self.version.unwrap_or(version);
        match wire.ask(version, request) {
            Answer::Frame(frame) => seen::text(&tree(&format!("{:?}", body::<R>(version, &frame))), self),
            Answer::Closed => "connection closed".to_owned(),
            other => format!("{other:?}"),
        }
    }

    fn commit(&self, admin: &mut Script, group: &'static str) {
        let request = self.committing(group, &BOTH);
        while admin.look(9, &request, |response| response.topics[0].partitions[0].error_code) != 0 {
            // The first FindCoordinator creates the offsets topic.
            let request = FindCoordinatorRequest { coordinator_keys: vec![group.into()], ..d() };
            admin.look(6, &request, |_| ());
        }
    }

    /// Creates the resources that a request will delete.
    pub(super) fn prepare(&mut self, admin: &mut Script, (api, _, _): &(String, i16, String)) {
        match api.as_str() {
            "DeleteTopics" => {
                for name in ["own.old", "other.old"] {
                    self.ids.insert(name, admin.topic(name, 1, &[]));
                }
            }
            "DeleteShareGroupOffsets" | "DescribeShareGroupOffsets" => shares::begin_anew(admin),
            "DeleteGroups" => ["own.old", "other.old"].iter().for_each(|group| self.commit(admin, group)),
            _ => {}
        }
    }

    /// Deletes the resources that a request has created.
    pub(super) fn clean_up(&self, admin: &mut Script, (api, _, _): &(String, i16, String)) {
        let topics: &[&str] = match api.as_str() {
            "CreateTopics" | "Metadata" | "StreamsGroupHeartbeat" => &["own.new", "other.new"],
            "DeleteTopics" => &["own.old", "other.old"],
            _ => &[],
        };
        if !topics.is_empty() {
            let state = |name: &&'static str| DeleteTopicState { name: Some((*name).into()), ..d() };
            let request = DeleteTopicsRequest { topics: topics.iter().map(state).collect(), timeout_ms: 5_000, ..d() };
            admin.look(6, &request, |_| ());
        }
        if api == "StreamsGroupHeartbeat" {
            streams::left(admin, self.member());
        }
        if api == "DeleteGroups" {
            admin.look(2, &DeleteGroupsRequest { groups_names: words(&["own.old", "other.old"]), ..d() }, |_| ());
        }
        if api == "ConsumerGroupHeartbeat" {
            let leaving = ConsumerGroupHeartbeatRequest {
                group_id: "own.consumer2".into(),
                member_id: self.member().into(),
                member_epoch: -1,
                ..d()
            };
            admin.look(1, &leaving, |_| ());
        }
    }

    fn committing(&self, group: &'static str, topics: &[&'static str]) -> OffsetCommitRequest<'static> {
        let partitions = vec![OffsetCommitRequestPartition { committed_offset: 0, ..d() }];
        let topic = |name: &&'static str| OffsetCommitRequestTopic {
            name: (*name).into(),
            topic_id: self.id(name),
            partitions: partitions.clone(),
            ..d()
        };
        OffsetCommitRequest { group_id: group.into(), topics: topics.iter().map(topic).collect(), ..d() }
    }

    fn add(&self, topics: &[&'static str]) -> adding::AddPartitionsToTxnRequest<'static> {
        adding::AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: "own".into(),
            v3_and_below_producer_id: self.producer.0,
            v3_and_below_producer_epoch: self.producer.1,
            v3_and_below_topics: added(topics),
            ..d()
        }
    }

    fn joining(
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
            subscribed_topic_names: topics.map(|topics| topics.iter().map(|name| (*name).into()).collect()),
            subscribed_topic_regex: regex.map(Into::into),
            ..d()
        }
    }

    fn produce(&self, topics: &[&'static str], transactional: bool) -> ProduceRequest<'static> {
        let options = BatchOptions {
            producer_id: ProducerId(self.producer.0),
            producer_epoch: ProducerEpoch(self.producer.1),
            base_sequence: 0,
            transactional: true,
            ..BatchOptions::default()
        };
        let batch = if transactional { batches::batch(options, 1) } else { batches::plain(1) };
        let data = PartitionProduceData { records: Records::Bytes(batch.into()), ..d() };
        let topic = |name: &&'static str| TopicProduceData {
            name: (*name).into(),
            topic_id: self.id(name),
            partition_data: vec![data.clone()],
            ..d()
        };
        ProduceRequest {
            transactional_id: transactional.then_some("own".into()),
            acks: -1,
            timeout_ms: 5_000,
            topic_data: topics.iter().map(topic).collect(),
            ..d()
        }
    }

    fn fetch(&self, topics: &[&'static str], replica_id: i32) -> FetchRequest<'static> {
        let partitions = vec![FetchPartition { partition_max_bytes: 1_000, ..d() }];
        let topic = |name: &&'static str| FetchTopic {
            topic: (*name).into(),
            topic_id: self.id(name),
            partitions: partitions.clone(),
            ..d()
        };
        FetchRequest {
            max_wait_ms: 0,
            replica_state: ReplicaState { replica_id, ..d() },
            topics: topics.iter().map(topic).collect(),
            ..d()
        }
    }

    fn metadata(&self, topics: Option<Vec<MetadataRequestTopic<'static>>>) -> MetadataRequest<'static> {
        // The earliest versions cannot disable auto-creation.
        let allow_auto_topic_creation = self.version.is_some_and(|version| version < 4);
        MetadataRequest { topics, allow_auto_topic_creation, ..d() }
    }

    fn offsets(&self, group: &'static str, topics: Option<&[&'static str]>) -> OffsetFetchRequestGroup<'static> {
        let topic = |name: &&'static str| OffsetFetchRequestTopics {
            name: (*name).into(),
            topic_id: self.id(name),
            partition_indexes: vec![0],
            ..d()
        };
        OffsetFetchRequestGroup {
            group_id: group.into(),
            topics: topics.map(|topics| topics.iter().map(topic).collect()),
            ..d()
        }
    }

    fn offsets_in_transaction(&self, topics: &[&'static str]) -> TxnOffsetCommitRequest<'static> {
        let partitions = vec![TxnOffsetCommitRequestPartition { committed_offset: 0, ..d() }];
        let topic = |name: &&'static str| TxnOffsetCommitRequestTopic {
            name: (*name).into(),
            topic_id: self.id(name),
            partitions: partitions.clone(),
            ..d()
        };
        TxnOffsetCommitRequest {
            transactional_id: "own".into(),
            group_id: "own.txn".into(),
            producer_id: self.producer.0,
            producer_epoch: self.producer.1,
            topics: topics.iter().map(topic).collect(),
            ..d()
        }
    }
}

pub(crate) fn begin(admin: &mut Script, id: &'static str) -> (i64, i16) {
    let request = InitProducerIdRequest { transactional_id: Some(id.into()), transaction_timeout_ms: 900_000, ..d() };
    loop {
        let said = |response: &protocol::messages::init_producer_id_response::InitProducerIdResponse| {
            (response.error_code, (response.producer_id, response.producer_epoch))
        };
        match admin.look(5, &request, said) {
            (0, producer) => return producer,
            _ => {
                let request = FindCoordinatorRequest { key_type: 1, coordinator_keys: vec![id.into()], ..d() };
                admin.look(6, &request, |_| ());
            }
        }
    }
}

fn added(topics: &[&'static str]) -> Vec<adding::AddPartitionsToTxnTopic<'static>> {
    let topic =
        |name: &&'static str| adding::AddPartitionsToTxnTopic { name: (*name).into(), partitions: vec![0], ..d() };
    topics.iter().map(topic).collect()
}

fn by_name(name: &&'static str) -> MetadataRequestTopic<'static> {
    MetadataRequestTopic { name: Some((*name).into()), ..d() }
}

/// Converts names to the string type used in messages.
fn words<'a>(names: &[&'static str]) -> Vec<Cow<'a, str>> {
    names.iter().map(|name| (*name).into()).collect()
}

const CONFIGS: [(i8, &str, &str); 2] = [(2, "retention.ms", "1000000"), (32, "consumer.session.timeout.ms", "50000")];

fn described(resources: &[(i8, &'static str)]) -> DescribeConfigsRequest<'static> {
    let resource = |(kind, name): &(i8, &'static str)| DescribeConfigsResource {
        resource_type: *kind,
        resource_name: (*name).into(),
        configuration_keys: None,
        ..d()
    };
    DescribeConfigsRequest { resources: resources.iter().map(resource).collect(), ..d() }
}

/// A resource with one config: resource type, resource name, config name and value.
type Set = (i8, &'static str, &'static str, &'static str);

fn replaced(resources: &[Set]) -> alter::AlterConfigsRequest<'static> {
    let resource = |(kind, name, config, value): &Set| alter::AlterConfigsResource {
        resource_type: *kind,
        resource_name: (*name).into(),
        configs: vec![alter::AlterableConfig { name: (*config).into(), value: Some((*value).into()), ..d() }],
        ..d()
    };
    alter::AlterConfigsRequest { resources: resources.iter().map(resource).collect(), validate_only: true, ..d() }
}

fn altered(resources: &[Set]) -> incremental::IncrementalAlterConfigsRequest<'static> {
    let resource = |(kind, name, config, value): &Set| incremental::AlterConfigsResource {
        resource_type: *kind,
        resource_name: (*name).into(),
        configs: vec![incremental::AlterableConfig { name: (*config).into(), value: Some((*value).into()), ..d() }],
        ..d()
    };
    let resources = resources.iter().map(resource).collect();
    incremental::IncrementalAlterConfigsRequest { resources, validate_only: true, ..d() }
}

fn of_topics(at: usize) -> Vec<Set> {
    let (kind, config, value) = CONFIGS[at];
    TOPICS.iter().map(|name| (kind, *name, config, value)).collect()
}

const OF_NODE: [Set; 3] =
    [(4, "1", "log.cleaner.threads", "1"), (8, "1", "kafka.x", "WARN"), (16, "own", "interval.ms", "1000")];

fn created(names: [&'static str; 4]) -> create::CreateTopicsRequest<'static> {
    let topic = |name: &'static str| create::CreatableTopic {
        name: name.into(),
        num_partitions: 1,
        replication_factor: 1,
        ..d()
    };
    create::CreateTopicsRequest { topics: names.map(topic).into(), timeout_ms: 5_000, ..d() }
}

/// Returns the request for a table line, or `None` if the API is not supported yet.
#[rustfmt::skip] // a table reads better with one line a request
pub(super) fn of((api, version, request): &(String, i16, String)) -> Option<AuthorizationProbe> {
    let question: AuthorizationProbe = match (api.as_str(), version, request.as_str()) {
        ("Produce", _, "by id") => |w, o| o.ask(w, 13, &o.produce(&IDS, false)),
        ("Produce", _, "by name") => |w, o| o.ask(w, 12, &o.produce(&TOPICS, false)),
        ("Fetch", _, "by id") => |w, o| o.ask(w, 18, &o.fetch(&IDS, -1)),
        ("Fetch", _, "by name") => |w, o| o.ask(w, 12, &o.fetch(&TOPICS, -1)),
        ("Fetch", _, "as a follower") => |w, o| o.ask(w, 18, &o.fetch(&IDS, 1)),
        ("ListOffsets", _, _) => |w, o| {
            let partitions = vec![ListOffsetsPartition { timestamp: -1, ..d() }];
            let topic = |name: &&'static str| ListOffsetsTopic { name: (*name).into(), partitions: partitions.clone(), ..d() };
            o.ask(w, 11, &ListOffsetsRequest { topics: TOPICS.iter().map(topic).collect(), ..d() })
        },
        ("Metadata", _, "by name") => |w, o| {
            let request = MetadataRequest { include_topic_authorized_operations: true, ..o.metadata(Some(TOPICS.iter().map(by_name).collect())) };
            o.ask(w, 13, &request)
        },
        ("Metadata", _, "by id") => |w, o| {
            let topic = |name: &&'static str| MetadataRequestTopic { topic_id: o.id(name), name: None, ..d() };
            o.ask(w, 13, &o.metadata(Some(IDS.iter().map(topic).collect())))
        },
        ("Metadata", _, "all") => |w, o| o.ask(w, 13, &o.metadata(None)),
        ("Metadata", _, "new topic, may be made") => |w, o| {
            let topics = ["own.new", "other.new"].iter().map(by_name).collect();
            let said = o.ask(w, 13, &MetadataRequest { allow_auto_topic_creation: true, ..o.metadata(Some(topics)) });
            // Thalweg's response already includes the new topics, which saves the client a second lookup.
            said.replace("#=ok[ok]", "=ok[ok]").replace("=ok[ok]", "=UNKNOWN_TOPIC_OR_PARTITION").replace(".new#", ".new")
        },
        ("Metadata", _, "cluster operations") => |w, o| {
            o.ask(w, 10, &MetadataRequest { include_cluster_authorized_operations: true, ..o.metadata(Some(Vec::new())) })
        },
        ("DescribeTopicPartitions", _, "by name") => |w, o| {
            let topics = TOPICS.iter().map(|name| pages::TopicRequest { name: (*name).into(), ..d() }).collect();
            o.ask(w, 0, &pages::DescribeTopicPartitionsRequest { topics, ..d() })
        },
        ("DescribeTopicPartitions", _, "all") => |w, o| o.ask(w, 0, &pages::DescribeTopicPartitionsRequest::default()),
        ("OffsetForLeaderEpoch", _, _) => |w, o| {
            let partitions = vec![epochs::OffsetForLeaderPartition::default()];
            let topic = |name: &&'static str| epochs::OffsetForLeaderTopic { topic: (*name).into(), partitions: partitions.clone(), ..d() };
            o.ask(w, 4, &epochs::OffsetForLeaderEpochRequest { replica_id: -1, topics: TOPICS.iter().map(topic).collect(), ..d() })
        },
        ("DeleteRecords", _, _) => |w, o| {
            let partitions = vec![records::DeleteRecordsPartition::default()];
            let topic = |name: &&'static str| records::DeleteRecordsTopic { name: (*name).into(), partitions: partitions.clone(), ..d() };
            o.ask(w, 2, &records::DeleteRecordsRequest { topics: TOPICS.iter().map(topic).collect(), timeout_ms: 5_000, ..d() })
        },
        ("DescribeProducers", _, _) => |w, o| {
            let topic = |name: &&'static str| producers::TopicRequest { name: (*name).into(), partition_indexes: vec![0], ..d() };
            o.ask(w, 0, &producers::DescribeProducersRequest { topics: TOPICS.iter().map(topic).collect(), ..d() })
        },
        ("CreateTopics", 7, _) => |w, o| o.ask(w, 7, &created(["own", "own.new", "other", "other.new"])),
        ("CreateTopics", _, _) => |w, o| o.ask(w, 4, &created(["own", "own.new", "other", "other.new"])),
        ("DeleteTopics", 6, "by name") => |w, o| {
            let topics = ["own.old", "own.missing", "other.old", "other.missing"].map(|name| DeleteTopicState { name: Some(name.into()), ..d() });
            o.ask(w, 6, &DeleteTopicsRequest { topics: topics.into(), timeout_ms: 5_000, ..d() })
        },
        ("DeleteTopics", 6, _) => |w, o| {
            let topics = ["own.old", "other.old", "unknown"].map(|name| DeleteTopicState { name: None, topic_id: o.id(name), ..d() });
            o.ask(w, 6, &DeleteTopicsRequest { topics: topics.into(), timeout_ms: 5_000, ..d() })
        },
        ("DeleteTopics", _, _) => |w, o| {
            let topic_names = words(&["own.old", "own.missing", "other.old", "other.missing"]);
            o.ask(w, 5, &DeleteTopicsRequest { topic_names, timeout_ms: 5_000, ..d() })
        },
        ("CreatePartitions", _, _) => |w, o| {
            let topic = |name: &&'static str| CreatePartitionsTopic { name: (*name).into(), count: 2, assignments: None, ..d() };
            o.ask(w, 3, &CreatePartitionsRequest { topics: TOPICS.iter().map(topic).collect(), timeout_ms: 5_000, validate_only: true, ..d() })
        },
        ("DescribeConfigs", _, "topics") => |w, o| o.ask(w, 4, &described(&TOPICS.map(|name| (2, name)))),
        ("DescribeConfigs", _, "groups") => |w, o| o.ask(w, 4, &described(&TOPICS.map(|name| (32, name)))),
        ("DescribeConfigs", _, _) => |w, o| o.ask(w, 4, &described(&[(4, "1"), (8, "1"), (16, "own")])),
        ("AlterConfigs", _, "topics") => |w, o| o.ask(w, 2, &replaced(&of_topics(0))),
        ("AlterConfigs", _, "groups") => |w, o| o.ask(w, 2, &replaced(&of_topics(1))),
        ("AlterConfigs", _, _) => |w, o| o.ask(w, 2, &replaced(&[OF_NODE[0], OF_NODE[2]])),
        ("IncrementalAlterConfigs", _, "topics") => |w, o| o.ask(w, 1, &altered(&of_topics(0))),
        ("IncrementalAlterConfigs", _, "groups") => |w, o| o.ask(w, 1, &altered(&of_topics(1))),
        ("IncrementalAlterConfigs", _, _) => |w, o| o.ask(w, 1, &altered(&OF_NODE)),
        ("ListConfigResources", _, _) => |w, o| o.ask(w, 1, &ListConfigResourcesRequest::default()),
        ("FindCoordinator", 6, "groups") => |w, o| o.ask(w, 6, &FindCoordinatorRequest { coordinator_keys: words(&BOTH), ..d() }),
        ("FindCoordinator", 6, "transactions") => |w, o| o.ask(w, 6, &FindCoordinatorRequest { key_type: 1, coordinator_keys: words(&BOTH), ..d() }),
        ("FindCoordinator", 6, "share partitions") => |w, o| {
            let key = format!("own:{}:0", o.id("own"));
            let said = o.ask(w, 6, &FindCoordinatorRequest { key_type: 2, coordinator_keys: vec![key.clone().into()], ..d() });
            said.replace(&key, "own:ID:0")
        },
        ("FindCoordinator", 3, _) => |w, o| o.ask(w, 3, &FindCoordinatorRequest { key: "own".into(), ..d() }),
        ("OffsetCommit", 10, _) => |w, o| o.ask(w, 10, &o.committing("own", &IDS)),
        ("OffsetCommit", _, _) => |w, o| o.ask(w, 9, &o.committing("own", &TOPICS)),
        ("OffsetFetch", 10, "by id") => |w, o| {
            let groups = vec![o.offsets("own", Some(&IDS)), o.offsets("other", Some(&["own"]))];
            o.ask(w, 10, &OffsetFetchRequest { groups, ..d() })
        },
        ("OffsetFetch", 9, _) => |w, o| {
            let groups = vec![o.offsets("own", Some(&TOPICS)), o.offsets("other", Some(&["own"]))];
            o.ask(w, 9, &OffsetFetchRequest { groups, ..d() })
        },
        ("OffsetFetch", 10, _) => |w, o| o.ask(w, 10, &OffsetFetchRequest { groups: vec![o.offsets("own", None)], ..d() }),
        ("OffsetFetch", 7, _) => |w, o| o.ask(w, 7, &one_group()),
        ("OffsetFetch", _, _) => |w, o| o.ask(w, 1, &one_group()),
        ("OffsetDelete", _, _) => |w, o| {
            let partitions = vec![unset::OffsetDeleteRequestPartition { partition_index: 5 }];
            let topic = |name: &&'static str| unset::OffsetDeleteRequestTopic { name: (*name).into(), partitions: partitions.clone() };
            o.ask(w, 0, &unset::OffsetDeleteRequest { group_id: "own".into(), topics: TOPICS.iter().map(topic).collect() })
        },
        ("JoinGroup", _, _) => |w, o| {
            let protocols = vec![JoinGroupRequestProtocol { name: "range".into(), metadata: Cow::Borrowed(b"x"), ..d() }];
            // Before version 4, a client without a member ID joins immediately, and the next one would wait for it.
            let member_id = if o.version.is_some_and(|version| version < 4) { "nobody" } else { "" }.into();
            o.ask(w, 9, &JoinGroupRequest { group_id: "own.classic".into(), member_id, session_timeout_ms: 10_000, rebalance_timeout_ms: 10_000, protocol_type: "consumer".into(), protocols, ..d() })
        },
        ("SyncGroup", _, _) => |w, o| o.ask(w, 5, &SyncGroupRequest {
            group_id: "own.classic".into(), generation_id: 1, member_id: "nobody".into(), protocol_type: Some("consumer".into()), protocol_name: Some("range".into()), ..d()
        }),
        ("Heartbeat", _, _) => |w, o| o.ask(w, 4, &HeartbeatRequest { group_id: "own.classic".into(), generation_id: 1, member_id: "nobody".into(), ..d() }),
        ("LeaveGroup", _, "one member") => |w, o| o.ask(w, 2, &LeaveGroupRequest { group_id: "own.classic".into(), member_id: "nobody".into(), ..d() }),
        ("LeaveGroup", _, _) => |w, o| o.ask(w, 5, &LeaveGroupRequest { group_id: "own.classic".into(), members: vec![MemberIdentity { member_id: "nobody".into(), ..d() }], ..d() }),
        ("DescribeGroups", _, "without operations") => |w, o| o.ask(w, 2, &DescribeGroupsRequest { groups: words(&TOPICS), ..d() }),
        ("DescribeGroups", 6, _) => |w, o| o.ask(w, 6, &DescribeGroupsRequest { groups: words(&TOPICS), include_authorized_operations: true, ..d() }),
        ("DescribeGroups", _, _) => |w, o| o.ask(w, 5, &DescribeGroupsRequest { groups: words(&TOPICS), include_authorized_operations: true, ..d() }),
        ("ListGroups", _, _) => |w, o| o.ask(w, 5, &ListGroupsRequest::default()),
        ("DeleteGroups", _, _) => |w, o| o.ask(w, 3, &DeleteGroupsRequest { groups_names: words(&["own.old", "own.missing", "other.old", "other.missing"]), ..d() }),
        ("ConsumerGroupHeartbeat", _, "join, reads own") => |w, o| o.ask(w, 1, &o.joining("own.consumer2", Some(&["own"]), None, &o.member())),
        ("ConsumerGroupHeartbeat", _, "join, reads own, other") => |w, o| o.ask(w, 1, &o.joining("own.consumer2", Some(&BOTH), None, &o.member())),
        ("ConsumerGroupHeartbeat", _, _) => |w, o| o.ask(w, 1, &o.joining("own.consumer2", None, Some("o.*"), &o.member())),
        ("ConsumerGroupDescribe", _, _) => |w, o| o.ask(w, 1, &ConsumerGroupDescribeRequest { group_ids: words(&["own.consumer", "own.missing", "other"]), include_authorized_operations: true, ..d() }),
        ("InitProducerId", _, "no transaction") => |w, o| o.ask(w, 5, &InitProducerIdRequest { transactional_id: None, transaction_timeout_ms: 60_000, ..d() }),
        ("InitProducerId", _, _) => |w, o| o.ask(w, 5, &InitProducerIdRequest { transactional_id: Some("own.init".into()), transaction_timeout_ms: 60_000, ..d() }),
        ("AddPartitionsToTxn", 3, "") => |w, o| o.ask(w, 3, &o.add(&TOPICS)),
        ("AddPartitionsToTxn", 3, _) => |w, o| o.ask(w, 3, &o.add(&BOTH)),
        ("AddPartitionsToTxn", _, _) => |w, o| {
            let transaction = adding::AddPartitionsToTxnTransaction { transactional_id: "own".into(), producer_id: o.producer.0, producer_epoch: o.producer.1, topics: added(&BOTH), ..d() };
            o.ask(w, 5, &adding::AddPartitionsToTxnRequest { transactions: vec![transaction], ..d() })
        },
        ("AddOffsetsToTxn", _, _) => |w, o| o.ask(w, 4, &AddOffsetsToTxnRequest {
            transactional_id: "own".into(), producer_id: o.producer.0, producer_epoch: o.producer.1, group_id: "own.txn".into(), ..d()
        }),
        ("TxnOffsetCommit", 6, _) => |w, o| o.ask(w, 6, &o.offsets_in_transaction(&IDS)),
        ("TxnOffsetCommit", _, _) => |w, o| o.ask(w, 5, &o.offsets_in_transaction(&TOPICS)),
        ("EndTxn", _, _) => |w, o| o.ask(w, 5, &EndTxnRequest { transactional_id: "own.ended".into(), producer_id: o.ended, producer_epoch: 0, committed: true, ..d() }),
        ("DescribeTransactions", _, _) => |w, o| o.ask(w, 0, &DescribeTransactionsRequest { transactional_ids: words(&["own", "own.missing", "other"]), ..d() }),
        ("ListTransactions", _, _) => |w, o| o.ask(w, 2, &ListTransactionsRequest::default()),
        ("WriteTxnMarkers", _, _) => |w, o| {
            let topics = vec![WritableTxnMarkerTopic { name: "own.missing".into(), partition_indexes: vec![0], ..d() }];
            o.ask(w, 2, &WriteTxnMarkersRequest { markers: vec![WritableTxnMarker { producer_id: 1, topics, ..d() }], ..d() })
        },
        ("DescribeAcls", _, _) => |w, o| o.ask(w, 3, &DescribeAclsRequest {
            resource_type_filter: 1, pattern_type_filter: 1, principal_filter: Some("User:carol".into()), operation: 1, permission_type: 1, ..d()
        }),
        ("CreateAcls", _, _) => |w, o| {
            let creation = AclCreation { resource_type: 2, resource_name: "own".into(), principal: "User:dave".into(), host: "*".into(), operation: 3, permission_type: 3, ..d() };
            o.ask(w, 3, &CreateAclsRequest { creations: vec![creation], ..d() })
        },
        ("DeleteAcls", _, _) => |w, o| {
            let filter = DeleteAclsFilter { resource_type_filter: 1, pattern_type_filter: 1, principal_filter: Some("User:nobody".into()), operation: 1, permission_type: 1, ..d() };
            o.ask(w, 3, &DeleteAclsRequest { filters: vec![filter], ..d() })
        },
        ("DescribeCluster", _, _) => |w, o| o.ask(w, 2, &DescribeClusterRequest { include_cluster_authorized_operations: true, ..d() }),
        ("DescribeClientQuotas", _, _) => |w, o| o.ask(w, 1, &DescribeClientQuotasRequest::default()),
        ("AlterClientQuotas", _, _) => |w, o| {
            let entity = vec![quotas::EntityData { entity_type: "user".into(), entity_name: Some("carol".into()), ..d() }];
            let ops = vec![quotas::OpData { key: "producer_byte_rate".into(), value: 1_000.0, ..d() }];
            o.ask(w, 1, &quotas::AlterClientQuotasRequest { entries: vec![quotas::EntryData { entity, ops, ..d() }], validate_only: true, ..d() })
        },
        ("SaslHandshake", _, _) => |w, o| o.ask(w, 1, &SaslHandshakeRequest { mechanism: "PLAIN".into() }),
        ("SaslAuthenticate", _, _) => |w, o| o.ask(w, 2, &SaslAuthenticateRequest::default()),
        ("DescribeUserScramCredentials", _, _) => |w, o| {
            o.ask(w, 0, &DescribeUserScramCredentialsRequest { users: Some(vec![UserName { name: "nobody".into(), ..d() }]), ..d() })
        },
        ("AlterUserScramCredentials", _, _) => |w, o| {
            let deletion = ScramCredentialDeletion { name: "nobody".into(), mechanism: 1, ..d() };
            o.ask(w, 0, &AlterUserScramCredentialsRequest { deletions: vec![deletion], ..d() })
        },
        ("DescribeLogDirs", 5, _) => |w, o| o.ask(w, 5, &log_dirs()),
        ("DescribeLogDirs", _, _) => |w, o| o.ask(w, 2, &log_dirs()),
        ("ElectLeaders", _, _) => |w, o| {
            let topic = |name: &&'static str| elect::TopicPartitions { topic: (*name).into(), partitions: vec![0], ..d() };
            o.ask(w, 2, &elect::ElectLeadersRequest { topic_partitions: Some(TOPICS.iter().map(topic).collect()), timeout_ms: 5_000, ..d() })
        },
        ("AlterPartitionReassignments", _, _) => |w, o| {
            let partitions = vec![moves::ReassignablePartition { partition_index: 0, replicas: None, ..d() }];
            let topic = |name: &&'static str| moves::ReassignableTopic { name: (*name).into(), partitions: partitions.clone(), ..d() };
            o.ask(w, 1, &moves::AlterPartitionReassignmentsRequest { topics: TOPICS.iter().map(topic).collect(), timeout_ms: 5_000, ..d() })
        },
        ("ListPartitionReassignments", _, _) => |w, o| o.ask(w, 0, &ListPartitionReassignmentsRequest { topics: None, timeout_ms: 5_000, ..d() }),
        ("DescribeQuorum", _, _) => |w, o| {
            let partitions = vec![quorum::PartitionData::default()];
            o.ask(w, 2, &quorum::DescribeQuorumRequest { topics: vec![quorum::TopicData { topic_name: "__cluster_metadata".into(), partitions, ..d() }], ..d() })
        },
        ("UpdateFeatures", _, "without a trial") => |w, o| {
            let update = FeatureUpdateKey { feature: "no.such.feature".into(), max_version_level: 1, ..d() };
            o.ask(w, 0, &UpdateFeaturesRequest { feature_updates: vec![update], timeout_ms: 5_000, ..d() })
        },
        ("UpdateFeatures", _, _) => |w, o| {
            let update = FeatureUpdateKey { feature: "no.such.feature".into(), max_version_level: 1, upgrade_type: 1, ..d() };
            o.ask(w, 2, &UpdateFeaturesRequest { feature_updates: vec![update], timeout_ms: 5_000, validate_only: true, ..d() })
        },
        ("UnregisterBroker", _, _) => |w, o| o.ask(w, 0, &UnregisterBrokerRequest { broker_id: 99, ..d() }),
        ("UnregisterController", _, _) => |w, o| o.ask(w, 0, &UnregisterControllerRequest { controller_id: 99, ..d() }),
        ("AddRaftVoter", _, _) => |w, o| {
            let listener = voters::Listener { name: "CONTROLLER".into(), host: "localhost".into(), port: 9, ..d() };
            let request = voters::AddRaftVoterRequest { cluster_id: Some("nocluster".into()), timeout_ms: 5_000, voter_id: 99, voter_directory_id: UNKNOWN, listeners: vec![listener], ..d() };
            o.ask(w, 1, &request)
        },
        ("RemoveRaftVoter", _, _) => |w, o| o.ask(w, 0, &RemoveRaftVoterRequest { cluster_id: Some("nocluster".into()), voter_id: 99, voter_directory_id: UNKNOWN, ..d() }),
        ("GetTelemetrySubscriptions", _, _) => |w, o| o.ask(w, 0, &GetTelemetrySubscriptionsRequest::default()),
        ("PushTelemetry", _, _) => |w, o| o.ask(w, 0, &PushTelemetryRequest { client_instance_id: o.member, metrics: Cow::Borrowed(b"x"), ..d() }),
        ("ApiVersions", _, _) => |w, o| {
            let said = o.ask(w, 5, &ApiVersionsRequest { client_software_name: "recorder".into(), client_software_version: "1".into(), ..d() });
            if said.contains("api_keys+") { "apiKeys+".to_owned() } else { said }
        },
        ("AlterReplicaLogDirs", _, _) => |w, o| {
            let topic = |name: &&'static str| dirs::AlterReplicaLogDirTopic { name: (*name).into(), partitions: vec![0], ..d() };
            let dir = dirs::AlterReplicaLogDir { path: "/nowhere".into(), topics: TOPICS.iter().map(topic).collect(), ..d() };
            o.ask(w, 2, &dirs::AlterReplicaLogDirsRequest { dirs: vec![dir], ..d() })
        },
        _ => return shares::of(api, request).or_else(|| streams::of(api, request)),
    };
    Some(question)
}

fn one_group() -> OffsetFetchRequest<'static> {
    let topic =
        |name: &&'static str| OffsetFetchRequestTopic { name: (*name).into(), partition_indexes: vec![0], ..d() };
    OffsetFetchRequest { group_id: "own".into(), topics: Some(TOPICS.iter().map(topic).collect()), ..d() }
}

fn log_dirs() -> DescribeLogDirsRequest<'static> {
    let topic = |name: &&'static str| DescribableLogDirTopic { topic: (*name).into(), partitions: vec![0], ..d() };
    DescribeLogDirsRequest { topics: Some(BOTH.iter().map(topic).collect()), ..d() }
}
