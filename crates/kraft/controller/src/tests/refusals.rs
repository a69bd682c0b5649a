//! Decisions that once differed from Kafka's, as the differential steps found
//! (`crates/broker/server/tests/differential`).

use super::{Rig, registration, topic};
use config::Kind;
use protocol::messages::alter_configs_request::{self, AlterConfigsRequest};
use protocol::messages::create_partitions_request::{CreatePartitionsRequest, CreatePartitionsTopic};
use protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use protocol::messages::feature_level_record::FeatureLevelRecord;
use protocol::messages::incremental_alter_configs_request::{self, IncrementalAlterConfigsRequest};
use protocol::messages::register_controller_record::RegisterControllerRecord;
use protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::{ErrorCode, Monotonic, Offset, Uuid};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;

fn set(
    kind: i8,
    name: &'static str,
    key: &'static str,
    value: &'static str,
) -> IncrementalAlterConfigsRequest<'static> {
    let config = incremental_alter_configs_request::AlterableConfig {
        name: key.into(),
        value: Some(value.into()),
        ..Default::default()
    };
    let resource = incremental_alter_configs_request::AlterConfigsResource {
        resource_type: kind,
        resource_name: name.into(),
        configs: vec![config],
        ..Default::default()
    };
    IncrementalAlterConfigsRequest { resources: vec![resource], ..IncrementalAlterConfigsRequest::default() }
}

#[test]
fn configs_that_no_running_node_can_follow_are_refused() {
    let rig = Rig::new(1);
    let code = |kind, name, key, value| {
        let decision = rig.controller.incremental_alter_configs(&set(kind, name, key, value), None);
        ErrorCode::from_code(decision.reply.responses[0].error_code).unwrap()
    };
    assert_eq!(code(BROKER, "1", "max.connections", "10"), ErrorCode::None);
    assert_eq!(code(BROKER, "", "log.retention.ms", "10"), ErrorCode::None);
    for (name, key, value) in [
        ("1", "listeners", "PLAINTEXT://:1"),
        ("", "listeners", "PLAINTEXT://:1"),
        ("1", "ssl.key.password", "secret"),
        ("1", "log.dirs", "/x"),
        ("1", "no.such.config", "1"),
        ("1", "max.connections", "many"),
        ("9", "max.connections", "10"),
    ] {
        assert_eq!(code(BROKER, name, key, value), ErrorCode::InvalidRequest, "{name} {key}");
    }
}

/// `testdata/updatable.txt` has the configs that Apache Kafka 4.4.0 lets change while it runs: of `each` broker for
/// itself, for `all`, or both. It was asked for every config that it has, with the default or a value of its type.
#[test]
fn kafka_4_4_0_configs_change_where_kafkas_do() {
    let mut rig = Rig::new(1);
    let elr = FeatureLevelRecord {
        name: "eligible.leader.replicas.version".into(),
        feature_level: 1,
        ..FeatureLevelRecord::default()
    };
    rig.controller.apply(&elr.into());
    let kafkas: BTreeMap<&str, &str> =
        include_str!("../../testdata/updatable.txt").lines().filter_map(|line| line.split_once(' ')).collect();
    assert_eq!(kafkas.len(), 88);
    // These configs can change, but the node has no such provider, log dir or class.
    let by_value =
        ["config.providers", "cordoned.log.dirs", "max.connections.per.ip.overrides", "principal.builder.class"];
    for row in
        config::node_rows().iter().filter(|row| !row.name.starts_with("thalweg.") && !by_value.contains(&row.name))
    {
        let value = row.default.filter(|value| !value.is_empty()).unwrap_or(match row.kind {
            Kind::Boolean => "true",
            Kind::Int | Kind::Long | Kind::Short => "1",
            Kind::Double => "0.5",
            Kind::String | Kind::List | Kind::Class | Kind::Password => "a",
        });
        let takes = |broker| {
            let decision = rig.controller.incremental_alter_configs(&set(BROKER, broker, row.name, value), None);
            decision.reply.responses[0].error_code == 0
        };
        let modes = kafkas.get(row.name).copied().unwrap_or_default();
        let kafkas = (modes.contains("all"), modes.contains("each"));
        assert_eq!((takes(""), takes("1")), kafkas, "{} = {value}", row.name);
    }
}

/// Seen in Kafka 4.4.0, and asked for by its own `ClientTelemetryTest`: a value of another type is INVALID_CONFIG, one
/// that is too small INVALID_REQUEST.
#[test]
fn kafka_4_4_0_a_client_metrics_interval_that_is_no_number() {
    let rig = Rig::new(1);
    let cases = [("bbb", ErrorCode::InvalidConfig), ("5", ErrorCode::InvalidRequest), ("1000", ErrorCode::None)];
    for (value, expected) in cases {
        let decision =
            rig.controller.incremental_alter_configs(&set(CLIENT_METRICS, "test", "interval.ms", value), None);
        assert_eq!(decision.reply.responses[0].error_code, expected.code(), "{value}");
    }
}

/// One feature was named at a time, and each cost another start of Kafka.
#[test]
fn every_feature_that_a_broker_lacks_is_named_with_the_command_that_lowers_it() {
    let mut rig = Rig::new(0);
    for (name, feature_level) in [("transaction.version", 2), ("share.version", 1), ("streams.version", 0)] {
        let level = FeatureLevelRecord { name: name.into(), feature_level, ..FeatureLevelRecord::default() };
        rig.controller.apply(&level.into());
    }
    let mut older = registration(1);
    older.features.retain(|feature| feature.name == "metadata.version");
    let refused = rig.controller.register_broker(Monotonic(0), &older, Offset(1)).unwrap_err();
    assert_eq!(refused.code, ErrorCode::UnsupportedVersion);
    for part in [
        "broker 1 does not support what the cluster has finalized: share.version 1, transaction.version 2",
        "downgrade --feature share.version=0 --feature transaction.version=0",
    ] {
        assert!(refused.message.contains(part), "{}", refused.message);
    }
}

#[test]
fn a_groups_timeouts_stay_between_the_brokers_bounds() {
    let rig = Rig::new(1);
    let code = |name, key, value| {
        let decision = rig.controller.incremental_alter_configs(&set(GROUP, name, key, value), None);
        ErrorCode::from_code(decision.reply.responses[0].error_code).unwrap()
    };
    assert_eq!(code("g", "consumer.session.timeout.ms", "50000"), ErrorCode::None);
    assert_eq!(code("g", "consumer.session.timeout.ms", "44999"), ErrorCode::InvalidConfig);
    assert_eq!(code("g", "consumer.session.timeout.ms", "60001"), ErrorCode::InvalidConfig);
    assert_eq!(code("g", "share.delivery.count.limit", "11"), ErrorCode::InvalidConfig);
    assert_eq!(code("g", "share.isolation.level", "read_committed"), ErrorCode::None);
    assert_eq!(code("", "consumer.session.timeout.ms", "50000"), ErrorCode::InvalidRequest);
}

#[test]
fn a_groups_session_outlasts_its_heartbeats() {
    let mut rig = Rig::with_file(
        1,
        &[("group.consumer.min.session.timeout.ms", "1"), ("group.consumer.max.heartbeat.interval.ms", "60000")],
    );
    let mut code = |key, value| {
        let decision = rig.controller.incremental_alter_configs(&set(GROUP, "g", key, value), None);
        let response = rig.commit(decision);
        ErrorCode::from_code(response.responses[0].error_code).unwrap()
    };
    // The brokers' heartbeat is 5 s, and their session 45 s.
    assert_eq!(code("consumer.session.timeout.ms", "5000"), ErrorCode::InvalidConfig);
    assert_eq!(code("consumer.heartbeat.interval.ms", "45000"), ErrorCode::InvalidConfig);
    assert_eq!(code("consumer.session.timeout.ms", "60000"), ErrorCode::None);
    assert_eq!(code("consumer.heartbeat.interval.ms", "59999"), ErrorCode::None, "beside the group's own session");
    assert_eq!(code("consumer.heartbeat.interval.ms", "60000"), ErrorCode::InvalidConfig);
}

#[test]
fn a_resource_or_key_that_is_named_twice_is_refused_everywhere() {
    let mut rig = Rig::new(1);
    rig.create(topic("t", 1, 1));
    let one = set(TOPIC, "t", "retention.ms", "7").resources;
    let twice = IncrementalAlterConfigsRequest {
        resources: [one.clone(), one].concat(),
        ..IncrementalAlterConfigsRequest::default()
    };
    let decision = rig.controller.incremental_alter_configs(&twice, None);
    let invalid = ErrorCode::InvalidRequest.code();
    assert!(decision.records.is_empty() && decision.reply.responses.iter().all(|one| one.error_code == invalid));
    let config = |value: &'static str| alter_configs_request::AlterableConfig {
        name: "retention.ms".into(),
        value: Some(value.into()),
        ..Default::default()
    };
    let resource = alter_configs_request::AlterConfigsResource {
        resource_type: TOPIC,
        resource_name: "t".into(),
        configs: vec![config("1"), config("2")],
        ..Default::default()
    };
    let request = AlterConfigsRequest { resources: vec![resource], ..AlterConfigsRequest::default() };
    let decision = rig.controller.alter_configs(&request, None);
    assert!(decision.records.is_empty() && decision.reply.responses[0].error_code == invalid);
}

#[test]
fn a_topic_that_is_named_twice_is_neither_deleted_nor_grown_and_answered_once() {
    let mut rig = Rig::new(1);
    rig.create(topic("t", 1, 1));
    let id = rig.controller.image().topics().by_name("t").unwrap().id();
    let named = |name: Option<&'static str>, topic_id| DeleteTopicState {
        name: name.map(Into::into),
        topic_id,
        ..DeleteTopicState::default()
    };
    let (by_name, by_id) = (named(Some("t"), Uuid::ZERO), named(None, id));
    for topics in [vec![by_name.clone(); 2], vec![by_id.clone(); 2], vec![by_id, by_name]] {
        let request = DeleteTopicsRequest { topics, ..DeleteTopicsRequest::default() };
        let decision = rig.controller.delete_topics(&request, 6, crate::FREE);
        let codes: Vec<_> = decision.reply.responses.iter().map(|one| one.error_code).collect();
        assert_eq!((codes, decision.records.len()), (vec![ErrorCode::InvalidRequest.code()], 0));
    }
    let grow =
        CreatePartitionsTopic { name: "t".into(), count: 2, assignments: None, ..CreatePartitionsTopic::default() };
    let request = CreatePartitionsRequest { topics: vec![grow; 2], ..CreatePartitionsRequest::default() };
    let decision = rig.controller.create_partitions(&request, crate::FREE);
    assert_eq!((decision.reply.results.len(), decision.records.len()), (1, 0));
}

#[test]
fn the_metadata_version_goes_down_only_where_no_record_is_lost() {
    let mut rig = Rig::new(1);
    let level =
        FeatureLevelRecord { name: "metadata.version".into(), feature_level: 31, ..FeatureLevelRecord::default() };
    rig.controller.apply(&level.into());
    let mut update = |level: i16, upgrade_type: i8| {
        let key = FeatureUpdateKey {
            feature: "metadata.version".into(),
            max_version_level: level,
            upgrade_type,
            ..FeatureUpdateKey::default()
        };
        let request = UpdateFeaturesRequest { feature_updates: vec![key], ..UpdateFeaturesRequest::default() };
        let decision = rig.controller.update_features(&request, 2, 1);
        let records = decision.records.len();
        (rig.commit(decision).error_code, records)
    };
    let (upgrade, safe, not_safe) = (1, 2, 3);
    let invalid = ErrorCode::InvalidUpdateVersion.code();
    assert_eq!(update(29, safe), (invalid, 0));
    assert_eq!(update(29, not_safe), (invalid, 0));
    assert_eq!(update(30, upgrade), (invalid, 0));
    assert_eq!(update(30, safe), (0, 1));
    assert_eq!(update(30, safe), (0, 0));
    assert_eq!(update(33, upgrade), (0, 1));
}

/// The text of the refusal to raise these features together.
fn refusal_to_raise(rig: &Rig, levels: &[(&'static str, i16)]) -> Option<String> {
    let key = |(name, level): &(&'static str, i16)| FeatureUpdateKey {
        feature: Cow::Borrowed(name),
        max_version_level: *level,
        upgrade_type: 1,
        ..FeatureUpdateKey::default()
    };
    let request = UpdateFeaturesRequest { feature_updates: levels.iter().map(key).collect(), ..Default::default() };
    rig.controller.update_features(&request, 2, 1).reply.error_message.map(Cow::into_owned)
}

/// It used to be raised, and the next fencing made a record that no controller could write.
#[test]
fn eligible_replicas_need_a_metadata_version_that_can_write_them() {
    let mut rig = Rig::new(1);
    let level =
        FeatureLevelRecord { name: "metadata.version".into(), feature_level: 21, ..FeatureLevelRecord::default() };
    rig.controller.apply(&level.into());
    let eligible = (metadata::ELIGIBLE_REPLICAS, 1);
    assert!(refusal_to_raise(&rig, &[eligible]).is_some_and(|why| why.contains("4.0-IV1")));
    assert_eq!(refusal_to_raise(&rig, &[eligible, ("metadata.version", 23)]), None);
}

/// Such a node could not have registered again.
#[test]
fn r48_no_feature_is_raised_beyond_a_registered_broker_or_controller() {
    let mut rig = Rig::new(1);
    let mut older = registration(2);
    older.features.retain(|feature| feature.name != "share.version");
    let decision = rig.controller.register_broker(Monotonic(0), &older, Offset(2)).unwrap();
    rig.commit(decision);
    let refusal = |rig: &Rig, name| refusal_to_raise(rig, &[(name, 1)]).unwrap_or_default();
    assert!(refusal(&rig, "share.version").contains("Broker 2 only supports versions 0-0"));
    assert_eq!(refusal(&rig, "group.version"), "");
    rig.controller.apply(&RegisterControllerRecord { controller_id: 3, ..Default::default() }.into());
    assert!(refusal(&rig, "group.version").contains("Controller 3 only supports versions 0-0"));
}
