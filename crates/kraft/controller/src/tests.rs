mod auto_balancer;
mod default_replication;
mod isr;
mod kafka_errors;
mod log_dirs;
mod topic_policy;

use crate::{Controller, ControllerResult, Settings};
use protocol::messages::allocate_producer_ids_request::AllocateProducerIdsRequest;
use protocol::messages::assign_replicas_to_dirs_request::{
    self as assign, AssignReplicasToDirsRequest,
};
use protocol::messages::begin_transaction_record::BeginTransactionRecord;
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::messages::broker_registration_request::{
    BrokerRegistrationRequest, Feature, Listener,
};
use protocol::messages::controller_registration_request::ControllerRegistrationRequest;
use protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use protocol::messages::delete_topics_request::DeleteTopicsRequest;
use protocol::messages::feature_level_record::FeatureLevelRecord;
use protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use protocol::messages::register_controller_record::RegisterControllerRecord;
use protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::{ErrorCode, LeaderEpoch, MonotonicTime, NodeId, Offset, SeededRng, Uuid};

/// The offset at which the fixture pretends to append the records of a request.
const LOG_END: Offset = Offset(100);

/// Test fixture: a controller whose records are applied as soon as a request produces them.
struct ControllerFixture {
    controller: Controller,
    log: Vec<crate::VersionedRecord>,
}

impl ControllerFixture {
    fn new(brokers: i32) -> ControllerFixture {
        Self::with_static_configs(brokers, &[])
    }

    /// Creates the fixture with the given static node configs.
    fn with_static_configs(brokers: i32, file: &[(&str, &str)]) -> ControllerFixture {
        let settings = Settings {
            node_id: types::NodeId(1),
            cluster_id: "c".into(),
            num_partitions: 2,
            default_replication_factor: 1,
            delete_topic_enable: true,
            session_timeout_ms: 9_000,
            unclean_recovery_timeout_ms: 15_000,
            partition_changes_per_batch: crate::PARTITION_CHANGES_PER_BATCH,
            node_configs: file
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect(),
            tokens: None,
        };
        let mut rig = ControllerFixture {
            controller: Controller::new(settings, SeededRng::new(1)),
            log: Vec::new(),
        };
        let level = FeatureLevelRecord {
            name: Cow::Borrowed("metadata.version"),
            feature_level: 33,
            ..FeatureLevelRecord::default()
        };
        let records = rig.controller.activation_records(&[(level.into(), 0)]);
        rig.commit(ControllerResult {
            records,
            response: (),
        });
        for id in 1..=brokers {
            let request = registration_request(id);
            let decision = rig
                .controller
                .register_broker(MonotonicTime(0), &request, Offset(i64::from(id)))
                .unwrap();
            let epoch = rig.commit(decision).broker_epoch;
            let decision = rig
                .controller
                .heartbeat(MonotonicTime(0), &heartbeat_request(id, epoch, &[]))
                .unwrap();
            rig.commit(decision);
        }
        rig
    }

    /// Applies the records of a request, and completes the partition sweep.
    fn commit<R>(&mut self, decision: ControllerResult<R>) -> R {
        let first = self.log.len();
        self.apply(decision.records);
        while self.controller.is_sweep_due(0) {
            let records = self
                .controller
                .continue_sweep(LOG_END.plus((self.log.len() - first) as i64));
            self.apply(records);
        }
        decision.response
    }

    fn apply(&mut self, records: Vec<crate::VersionedRecord>) {
        for (record, version) in &records {
            record
                .encode_frame(*version)
                .expect("records should encode in their version");
            self.controller.apply(record);
        }
        self.log.extend(records);
    }

    fn create(&mut self, topic: CreatableTopic<'_>) -> (ErrorCode, String) {
        self.create_topics(vec![topic], false).remove(0)
    }

    fn create_topics(
        &mut self,
        topics: Vec<CreatableTopic<'_>>,
        validate_only: bool,
    ) -> Vec<(ErrorCode, String)> {
        let request = CreateTopicsRequest {
            topics,
            validate_only,
            ..CreateTopicsRequest::default()
        };
        let decision = self
            .controller
            .create_topics(&request, crate::UNLIMITED_QUOTA);
        let reply = self.commit(decision);
        reply
            .topics
            .iter()
            .map(|t| {
                (
                    ErrorCode::from_code(t.error_code).unwrap(),
                    t.error_message.clone().unwrap_or_default().into_owned(),
                )
            })
            .collect()
    }
}

#[test]
fn new_controller_aborts_open_metadata_transaction() {
    let mut rig = ControllerFixture::new(1);
    rig.commit(ControllerResult {
        records: vec![(BeginTransactionRecord::default().into(), 0)],
        response: (),
    });
    let topic = CreatableTopic {
        name: "t".into(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    assert_eq!(rig.create(topic).0, ErrorCode::None);
    let records = rig.controller.activation_records(&[]);
    assert_eq!(records.len(), 1);
    rig.commit(ControllerResult {
        records,
        response: (),
    });
    assert!(rig.controller.image().topics().by_name("t").is_none());
    assert!(rig.controller.activation_records(&[]).is_empty());
}

#[test]
fn reelected_controller_does_not_write_stale_controller_registrations() {
    let request = |controller_id| ControllerRegistrationRequest {
        controller_id,
        ..Default::default()
    };
    let mut rig = ControllerFixture::new(1);
    let image_before = rig.controller.image().clone();
    assert_eq!(
        rig.controller
            .register_controller(&request(2))
            .records
            .len(),
        1
    );
    rig.controller.load(image_before);
    assert_eq!(
        rig.controller
            .register_controller(&request(3))
            .records
            .len(),
        1
    );
}

fn registration_request(id: i32) -> BrokerRegistrationRequest<'static> {
    let feature = |feature: &metadata::Feature| Feature {
        name: Cow::Borrowed(feature.name),
        min_supported_version: feature.min,
        max_supported_version: feature.max,
        ..Feature::default()
    };
    BrokerRegistrationRequest {
        broker_id: id,
        cluster_id: Cow::Borrowed("c"),
        incarnation_id: Uuid(1_000 + id as u128),
        listeners: vec![Listener {
            name: Cow::Borrowed("PLAINTEXT"),
            host: Cow::Borrowed("h"),
            port: 1,
            ..Listener::default()
        }],
        features: metadata::SUPPORTED_FEATURES.iter().map(feature).collect(),
        log_dirs: vec![Uuid(5_000 + id as u128)],
        ..BrokerRegistrationRequest::default()
    }
}

/// Builds the heartbeat of a broker that has replayed all metadata.
fn heartbeat_request(id: i32, epoch: i64, offline: &[Uuid]) -> BrokerHeartbeatRequest {
    BrokerHeartbeatRequest {
        broker_id: id,
        broker_epoch: epoch,
        current_metadata_offset: i64::MAX,
        offline_log_dirs: offline.to_vec(),
        ..BrokerHeartbeatRequest::default()
    }
}

fn creatable_topic(name: &str, partitions: i32, factor: i16) -> CreatableTopic<'_> {
    CreatableTopic {
        name: Cow::Borrowed(name),
        num_partitions: partitions,
        replication_factor: factor,
        ..CreatableTopic::default()
    }
}

#[test]
fn topics_are_created_with_defaults_and_directories() {
    let mut rig = ControllerFixture::new(1);
    assert_eq!(rig.create(creatable_topic("t", -1, -1)).0, ErrorCode::None);
    let created = rig.controller.image().topics().by_name("t").unwrap();
    assert_eq!(created.partition_count(), 2);
    let partition = created.partition(1).unwrap();
    assert_eq!(
        (partition.leader, partition.leader_epoch),
        (NodeId(1), LeaderEpoch(0))
    );
    assert_eq!(partition.directories, [Uuid(5_001)]);
}

#[test]
fn invalid_topics_are_rejected_with_kafka_error_codes() {
    let mut rig = ControllerFixture::new(1);
    assert_eq!(rig.create(creatable_topic("a.b", 1, 1)).0, ErrorCode::None);
    for (bad, code, word) in [
        (
            creatable_topic("a.b", 1, 1),
            ErrorCode::TopicAlreadyExists,
            "already exists",
        ),
        (
            creatable_topic("a_b", 1, 1),
            ErrorCode::InvalidTopicException,
            "collides",
        ),
        (
            creatable_topic("no/slash", 1, 1),
            ErrorCode::InvalidTopicException,
            "alphanumerics",
        ),
        (
            creatable_topic("x", 0, 1),
            ErrorCode::InvalidPartitions,
            "non-positive",
        ),
        (
            creatable_topic("x", 1, 0),
            ErrorCode::InvalidReplicationFactor,
            "larger than 0",
        ),
        (
            creatable_topic("x", 1, 2),
            ErrorCode::InvalidReplicationFactor,
            "only 1 broker",
        ),
        (
            creatable_topic("x", 20_000, 1),
            ErrorCode::PolicyViolation,
            "at most",
        ),
    ] {
        let (got, message) = rig.create(bad);
        assert_eq!(got, code, "{message}");
        assert!(message.contains(word), "{message}");
    }
    let config = |name, value| CreatableTopicConfig {
        name: Cow::Borrowed(name),
        value,
        ..CreatableTopicConfig::default()
    };
    for bad in [
        config("no.such", Some(Cow::Borrowed("1"))),
        config("retention.ms", Some(Cow::Borrowed("x"))),
        config("retention.ms", None),
    ] {
        assert_eq!(
            rig.create(CreatableTopic {
                configs: vec![bad],
                ..creatable_topic("x", 1, 1)
            })
            .0,
            ErrorCode::InvalidConfig
        );
    }
    let twice = rig.create_topics(
        vec![creatable_topic("d", 1, 1), creatable_topic("d", 1, 1)],
        false,
    );
    assert_eq!(
        twice.iter().map(|(code, _)| *code).collect::<Vec<_>>(),
        [ErrorCode::InvalidRequest]
    );
    let before = rig.log.len();
    assert_eq!(
        rig.create_topics(vec![creatable_topic("v", 1, 1)], true)[0].0,
        ErrorCode::None
    );
    assert_eq!(
        rig.log.len(),
        before,
        "validate-only should write no records"
    );
}

#[test]
fn manual_assignments_are_checked() {
    let mut rig = ControllerFixture::new(2);
    let manual = |pairs: &[(i32, &[i32])]| CreatableTopic {
        assignments: pairs
            .iter()
            .map(|(index, ids)| CreatableReplicaAssignment {
                partition_index: *index,
                broker_ids: ids.to_vec(),
                ..CreatableReplicaAssignment::default()
            })
            .collect(),
        ..creatable_topic("m", -1, -1)
    };
    for bad in [
        &[(1, &[1][..])][..],
        &[(0, &[9][..])],
        &[(0, &[1, 1][..])],
        &[(0, &[][..])],
        &[(0, &[1][..]), (0, &[2][..])],
    ] {
        assert_eq!(
            rig.create(manual(bad)).0,
            ErrorCode::InvalidReplicaAssignment,
            "{bad:?}"
        );
    }
    assert_eq!(
        rig.create(manual(&[(0, &[2, 1]), (1, &[1, 2])])).0,
        ErrorCode::None
    );
    assert_eq!(
        rig.controller
            .image()
            .topics()
            .by_name("m")
            .unwrap()
            .partition(0)
            .unwrap()
            .leader,
        NodeId(2)
    );
}

#[test]
fn partition_count_can_only_increase() {
    let mut rig = ControllerFixture::new(1);
    rig.create(creatable_topic("t", 3, 1));
    for (count, code) in [
        (3, ErrorCode::InvalidPartitions),
        (2, ErrorCode::InvalidPartitions),
        (5, ErrorCode::None),
    ] {
        let topics = vec![CreatePartitionsTopic {
            name: Cow::Borrowed("t"),
            count,
            assignments: None,
            ..CreatePartitionsTopic::default()
        }];
        let decision = rig.controller.create_partitions(
            &CreatePartitionsRequest {
                topics,
                ..CreatePartitionsRequest::default()
            },
            crate::UNLIMITED_QUOTA,
        );
        assert_eq!(rig.commit(decision).results[0].error_code, code.code());
    }
    assert_eq!(
        rig.controller
            .image()
            .topics()
            .by_name("t")
            .unwrap()
            .partition_count(),
        5
    );
}

#[test]
fn recreated_topic_gets_a_new_id() {
    let mut rig = ControllerFixture::new(1);
    rig.create(creatable_topic("t", 1, 1));
    let id = rig.controller.image().topics().by_name("t").unwrap().id();
    let request = DeleteTopicsRequest {
        topic_names: vec![Cow::Borrowed("t"), Cow::Borrowed("gone")],
        ..DeleteTopicsRequest::default()
    };
    let decision = rig
        .controller
        .delete_topics(&request, 5, crate::UNLIMITED_QUOTA);
    let codes: Vec<_> = rig
        .commit(decision)
        .responses
        .iter()
        .map(|r| r.error_code)
        .collect();
    assert_eq!(codes, [0, ErrorCode::UnknownTopicOrPartition.code()]);
    rig.create(creatable_topic("t", 1, 1));
    assert_ne!(
        rig.controller.image().topics().by_name("t").unwrap().id(),
        id
    );
}

#[test]
fn configs_are_altered_incrementally() {
    let mut rig = ControllerFixture::new(1);
    rig.create(creatable_topic("t", 1, 1));
    let mut alter =
        |kind: i8, name: &'static str, key: &'static str, op: i8, value: Option<&'static str>| {
            let config = AlterableConfig {
                name: Cow::Borrowed(key),
                config_operation: op,
                value: value.map(Cow::Borrowed),
                ..AlterableConfig::default()
            };
            let resource = AlterConfigsResource {
                resource_type: kind,
                resource_name: Cow::Borrowed(name),
                configs: vec![config],
                ..AlterConfigsResource::default()
            };
            let request = IncrementalAlterConfigsRequest {
                resources: vec![resource],
                ..IncrementalAlterConfigsRequest::default()
            };
            let decision = rig.controller.incremental_alter_configs(&request, None);
            let code = rig.commit(decision).responses[0].error_code;
            let value = rig
                .controller
                .image()
                .configs(kind, name)
                .find(|(k, _)| *k == key)
                .map(|(_, v)| v.to_owned());
            (ErrorCode::from_code(code).unwrap(), value)
        };
    assert_eq!(
        alter(2, "t", "retention.ms", 0, Some("5")),
        (ErrorCode::None, Some("5".into()))
    );
    assert_eq!(
        alter(2, "t", "retention.ms", 0, Some("x")).0,
        ErrorCode::InvalidConfig
    );
    assert_eq!(
        alter(2, "t", "cleanup.policy", 2, Some("compact")),
        (ErrorCode::None, Some("delete,compact".into()))
    );
    assert_eq!(
        alter(2, "t", "cleanup.policy", 3, Some("delete")),
        (ErrorCode::None, Some("compact".into()))
    );
    assert_eq!(
        alter(2, "t", "retention.ms", 2, Some("1")).0,
        ErrorCode::InvalidConfig
    );
    assert_eq!(
        alter(2, "t", "retention.ms", 1, None),
        (ErrorCode::None, None)
    );
    assert_eq!(
        alter(2, "gone", "retention.ms", 0, Some("5")).0,
        ErrorCode::UnknownTopicOrPartition
    );
    assert_eq!(
        alter(4, "", "log.retention.ms", 0, Some("7")),
        (ErrorCode::None, Some("7".into()))
    );
    assert_eq!(
        alter(4, "1", "node.id", 0, Some("7")).0,
        ErrorCode::InvalidRequest
    );
    assert_eq!(
        alter(4, "9", "log.retention.ms", 0, Some("7")).0,
        ErrorCode::InvalidRequest
    );
}

#[test]
fn fenced_broker_loses_and_regains_leadership() {
    let mut rig = ControllerFixture::new(1);
    rig.create(creatable_topic("t", 1, 1));
    let leader = |rig: &ControllerFixture| {
        rig.controller
            .image()
            .topics()
            .by_name("t")
            .unwrap()
            .partition(0)
            .unwrap()
            .clone()
    };
    assert!(
        rig.controller
            .fence_expired_brokers(
                MonotonicTime(0).plus_millis(8_999),
                NodeId::NONE,
                &BTreeMap::new()
            )
            .is_empty()
    );
    let records = rig.controller.fence_expired_brokers(
        MonotonicTime(0).plus_millis(9_000),
        NodeId::NONE,
        &BTreeMap::new(),
    );
    rig.commit(ControllerResult {
        records,
        response: (),
    });
    assert_eq!(
        (
            leader(&rig).leader,
            leader(&rig).leader_epoch,
            leader(&rig).isr.clone()
        ),
        (NodeId::NONE, LeaderEpoch(1), vec![NodeId(1)])
    );
    assert_eq!(
        rig.create(creatable_topic("u", 1, 1)).0,
        ErrorCode::InvalidReplicationFactor,
        "creation should fail when no broker can lead"
    );
    let decision = rig
        .controller
        .heartbeat(
            MonotonicTime(0).plus_millis(9_500),
            &heartbeat_request(1, 1, &[]),
        )
        .unwrap();
    rig.commit(decision);
    assert_eq!(
        (leader(&rig).leader, leader(&rig).leader_epoch),
        (NodeId(1), LeaderEpoch(2))
    );
}

#[test]
fn broker_is_unfenced_after_catching_up_and_fenced_after_shutdown() {
    let mut rig = ControllerFixture::new(1);
    let decision = rig
        .controller
        .register_broker(MonotonicTime(0), &registration_request(2), Offset(70))
        .unwrap();
    rig.commit(decision);
    let mut send_heartbeat =
        |current_metadata_offset: i64, want_fence: bool, want_shut_down: bool| {
            let request = BrokerHeartbeatRequest {
                current_metadata_offset,
                want_fence,
                want_shut_down,
                ..heartbeat_request(2, 70, &[])
            };
            let decision = rig
                .controller
                .heartbeat(MonotonicTime(0), &request)
                .unwrap();
            let reply = rig.commit(decision);
            assert_eq!(
                reply.is_fenced,
                rig.controller
                    .image()
                    .broker(NodeId(2))
                    .unwrap()
                    .is_fenced()
            );
            (reply.is_caught_up, reply.is_fenced, reply.should_shut_down)
        };
    assert_eq!(send_heartbeat(69, false, false), (false, true, false));
    assert_eq!(send_heartbeat(70, true, false), (true, true, false));
    assert_eq!(send_heartbeat(70, false, false), (true, false, false));
    assert_eq!(
        send_heartbeat(71, false, true),
        (true, false, false),
        "shutdown should wait until the partitions have new leaders"
    );
    assert_eq!(send_heartbeat(71, false, true), (true, true, true));
    assert_eq!(
        send_heartbeat(70, false, false),
        (true, true, false),
        "a late heartbeat should not unfence a broker that has shut down"
    );
}

#[test]
fn invalid_heartbeats_and_registrations_are_rejected() {
    let mut rig = ControllerFixture::new(1);
    for (id, epoch, code) in [
        (1, 99, ErrorCode::StaleBrokerEpoch),
        (7, 1, ErrorCode::BrokerIdNotRegistered),
    ] {
        let rejected = rig
            .controller
            .heartbeat(MonotonicTime(0), &heartbeat_request(id, epoch, &[]));
        assert_eq!(rejected.unwrap_err().code, code);
    }
    let foreign = BrokerRegistrationRequest {
        cluster_id: Cow::Borrowed("other"),
        ..registration_request(2)
    };
    assert_eq!(
        rig.controller
            .register_broker(MonotonicTime(0), &foreign, Offset(9))
            .unwrap_err()
            .code,
        ErrorCode::InconsistentClusterId
    );
    let usurper = BrokerRegistrationRequest {
        incarnation_id: Uuid(1),
        ..registration_request(1)
    };
    assert_eq!(
        rig.controller
            .register_broker(MonotonicTime(0), &usurper, Offset(9))
            .unwrap_err()
            .code,
        ErrorCode::DuplicateBrokerRegistration
    );
    assert!(
        rig.controller
            .register_broker(MonotonicTime(0).plus_millis(9_000), &usurper, Offset(9))
            .is_ok()
    );
    let old = BrokerRegistrationRequest {
        features: vec![],
        ..registration_request(3)
    };
    assert_eq!(
        rig.controller
            .register_broker(MonotonicTime(0), &old, Offset(9))
            .unwrap_err()
            .code,
        ErrorCode::UnsupportedVersion
    );
}

#[test]
fn producer_ids_never_repeat() {
    let mut rig = ControllerFixture::new(1);
    let request = AllocateProducerIdsRequest {
        broker_id: 1,
        broker_epoch: 1,
        ..AllocateProducerIdsRequest::default()
    };
    for first in [0, 1_000, 2_000] {
        let decision = rig.controller.allocate_producer_ids(&request).unwrap();
        let block = rig.commit(decision);
        assert_eq!(
            (block.producer_id_start, block.producer_id_len),
            (first, 1_000)
        );
    }
}

#[test]
fn feature_level_updates_are_validated() {
    let mut rig = ControllerFixture::new(1);
    let mut update = |name: &'static str, level: i16, upgrade_type: i8| {
        let key = FeatureUpdateKey {
            feature: Cow::Borrowed(name),
            max_version_level: level,
            upgrade_type,
            ..FeatureUpdateKey::default()
        };
        let request = UpdateFeaturesRequest {
            feature_updates: vec![key],
            ..UpdateFeaturesRequest::default()
        };
        let decision = rig.controller.update_features(&request, 2, 1);
        rig.commit(decision).error_code
    };
    let invalid = ErrorCode::InvalidUpdateVersion.code();
    assert_eq!(update("metadata.version", 33, 1), 0);
    assert_eq!(update("metadata.version", 34, 1), invalid);
    assert_eq!(update("metadata.version", 30, 1), invalid);
    assert_eq!(update("metadata.version", 30, 2), invalid);
    assert_eq!(update("transaction.version", 2, 1), 0);
    assert_eq!(update("transaction.version", 3, 1), invalid);
    assert_eq!(update("share.version", 2, 1), 0);
    assert_eq!(update("share.version", 3, 1), invalid);
    assert_eq!(update("group.version", 1, 1), 0);
    assert_eq!(update("group.version", 2, 1), invalid);
    assert_eq!(
        update("group.version", 0, 1),
        invalid,
        "lowering the level should require a downgrade type"
    );
    assert_eq!(update("group.version", 0, 2), 0);
}

#[test]
fn controller_registration_is_written_to_log_from_metadata_version_3_7_iv0() {
    let registration = |incarnation: u128| RegisterControllerRecord {
        controller_id: 1,
        incarnation_id: Uuid(incarnation),
        ..RegisterControllerRecord::default()
    };
    let level = |level: i16| {
        let name = Cow::Borrowed("metadata.version");
        (
            FeatureLevelRecord {
                name,
                feature_level: level,
                ..FeatureLevelRecord::default()
            }
            .into(),
            0,
        )
    };
    let mut rig = ControllerFixture::new(1);
    let register = |rig: &mut ControllerFixture, incarnation: u128| {
        let incarnation_id = Uuid(incarnation);
        let request = ControllerRegistrationRequest {
            controller_id: 1,
            incarnation_id,
            ..Default::default()
        };
        rig.controller.register_controller(&request).records
    };
    rig.commit(ControllerResult {
        records: vec![level(14)],
        response: (),
    });
    assert_eq!(register(&mut rig, 7), []);
    let raise = |to: i16, validate_only: bool| UpdateFeaturesRequest {
        feature_updates: vec![FeatureUpdateKey {
            feature: "metadata.version".into(),
            max_version_level: to,
            upgrade_type: 1,
            ..FeatureUpdateKey::default()
        }],
        validate_only,
        ..UpdateFeaturesRequest::default()
    };
    assert_eq!(
        rig.controller
            .update_features(&raise(15, true), 2, 1)
            .records,
        []
    );
    let raised = rig.controller.update_features(&raise(15, false), 2, 1);
    assert_eq!(raised.records, [level(15), (registration(7).into(), 0)]);
    rig.commit(raised);
    assert_eq!(
        rig.controller
            .update_features(&raise(16, false), 2, 1)
            .records,
        [level(16)],
        "the registration should not be written again"
    );
    assert_eq!(register(&mut rig, 7), []);
    assert_eq!(
        register(&mut rig, 8),
        [(registration(8).into(), 0)],
        "a new incarnation should be registered"
    );
}

#[test]
fn replaying_the_log_gives_the_same_state() {
    let mut rig = ControllerFixture::new(2);
    rig.create(creatable_topic("a", 4, 2));
    rig.create(creatable_topic("b", 1, 1));
    let records = rig.controller.fence_expired_brokers(
        MonotonicTime(u64::MAX),
        NodeId::NONE,
        &BTreeMap::new(),
    );
    rig.commit(ControllerResult {
        records,
        response: (),
    });
    let settings = rig.controller.settings.clone();
    let mut fresh = Controller::new(settings, SeededRng::new(9));
    rig.log.iter().for_each(|(record, _)| fresh.apply(record));
    assert_eq!(fresh.image(), rig.controller.image());
}

#[test]
fn replica_log_dirs_are_recorded_as_in_kafka() {
    let mut rig = ControllerFixture::new(1);
    let mut request = registration_request(2);
    request.log_dirs = vec![Uuid(6_001), Uuid(6_002)];
    let decision = rig
        .controller
        .register_broker(MonotonicTime(0), &request, Offset(50))
        .unwrap();
    rig.commit(decision);
    let decision = rig
        .controller
        .heartbeat(MonotonicTime(0), &heartbeat_request(2, 50, &[]))
        .unwrap();
    rig.commit(decision);
    assert_eq!(rig.create(creatable_topic("t", 1, 2)).0, ErrorCode::None);
    let created = rig.controller.image().topics().by_name("t").unwrap();
    let (id, partition) = (created.id(), created.partition(0).unwrap());
    // The expected directory ID is the one that an Apache Kafka 4.4.0 controller wrote for a replica that has no log
    // directory assigned yet.
    let open = partition.directory_of(NodeId(2)).to_string();
    assert_eq!(
        open, "AAAAAAAAAAAAAAAAAAAAAQ",
        "a broker with several log directories should choose one itself"
    );
    let (leader, leader_epoch) = (partition.leader, partition.leader_epoch);
    let assign = |rig: &mut ControllerFixture, broker_id, broker_epoch| {
        let partitions = |all: &[i32]| {
            all.iter()
                .map(|index| assign::PartitionData {
                    partition_index: *index,
                    ..Default::default()
                })
                .collect()
        };
        let topics =
            [(id, &[0, 1][..]), (Uuid(77), &[0])].map(|(topic_id, all)| assign::TopicData {
                topic_id,
                partitions: partitions(all),
                ..Default::default()
            });
        let directory = assign::DirectoryData {
            id: Uuid(6_002),
            topics: topics.to_vec(),
            ..Default::default()
        };
        let request = AssignReplicasToDirsRequest {
            broker_id,
            broker_epoch,
            directories: vec![directory],
            ..Default::default()
        };
        let decision = rig.controller.assign_directories(&request).unwrap();
        let topics = decision.response.directories[0].topics.iter();
        let codes: Vec<i16> = topics
            .flat_map(|topic| &topic.partitions)
            .map(|partition| partition.error_code)
            .collect();
        (decision, codes)
    };
    let (decision, codes) = assign(&mut rig, 2, 50);
    assert_eq!(
        codes,
        [
            0,
            ErrorCode::UnknownTopicOrPartition.code(),
            ErrorCode::UnknownTopicId.code()
        ]
    );
    assert_eq!(decision.records.len(), 1);
    assert_eq!(
        decision.records[0].1, 2,
        "PartitionChangeRecord should have version 2 at metadata.version 4.4"
    );
    rig.commit(decision);
    let partition = rig
        .controller
        .image()
        .topics()
        .by_id(id)
        .unwrap()
        .partition(0)
        .unwrap()
        .clone();
    assert_eq!(partition.directory_of(NodeId(1)), Uuid(5_001));
    assert_eq!(partition.directory_of(NodeId(2)), Uuid(6_002));
    assert_eq!(
        (partition.leader, partition.leader_epoch),
        (leader, leader_epoch)
    );
    assert!(
        rig.controller
            .image()
            .offline_replicas(&partition)
            .is_empty()
    );
    assert!(
        assign(&mut rig, 2, 50).0.records.is_empty(),
        "an unchanged assignment should write no records"
    );
    // The broker restarts without the log directory that holds the replica.
    request.log_dirs = vec![Uuid(6_001)];
    request.incarnation_id = Uuid(2);
    let decision = rig
        .controller
        .register_broker(MonotonicTime(i64::MAX as u64), &request, Offset(60))
        .unwrap();
    let epoch = rig.commit(decision).broker_epoch;
    let decision = rig
        .controller
        .heartbeat(MonotonicTime(0), &heartbeat_request(2, epoch, &[]))
        .unwrap();
    rig.commit(decision);
    assert_eq!(
        rig.controller.image().offline_replicas(&partition),
        [NodeId(2)]
    );
}
