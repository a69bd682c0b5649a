//! Regression tests for differences from Kafka found by the differential tests
//! (`crates/broker/server/tests/differential`).

use super::{ControllerFixture, creatable_topic, registration_request};
use config::ConfigType;
use protocol::messages::alter_configs_request::{self, AlterConfigsRequest};
use protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use protocol::messages::feature_level_record::FeatureLevelRecord;
use protocol::messages::incremental_alter_configs_request::{self, IncrementalAlterConfigsRequest};
use protocol::messages::register_controller_record::RegisterControllerRecord;
use protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::{ErrorCode, MonotonicTime, Offset, Uuid};

const TOPIC_RESOURCE_TYPE: i8 = 2;
const BROKER_RESOURCE_TYPE: i8 = 4;
const CLIENT_METRICS: i8 = 16;
const GROUP_RESOURCE_TYPE: i8 = 32;

fn set_config(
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
    IncrementalAlterConfigsRequest {
        resources: vec![resource],
        ..IncrementalAlterConfigsRequest::default()
    }
}

/// Returns the result of setting a config of the node with the ID `node`.
fn set_node_config(
    rig: &ControllerFixture,
    node: &'static str,
    key: &'static str,
    value: &'static str,
) -> ErrorCode {
    let request = set_config(BROKER_RESOURCE_TYPE, node, key, value);
    let decision = rig.controller.incremental_alter_configs(&request, None);

    ErrorCode::from_code(decision.response.responses[0].error_code).unwrap()
}

#[test]
fn dedicated_controller_has_configs_of_its_own_except_for_security() {
    let listeners = [("controller.listener.names", "CONTROLLER")];
    let mut rig = ControllerFixture::with_static_configs(1, &listeners);
    let registration = RegisterControllerRecord {
        controller_id: 9,
        ..RegisterControllerRecord::default()
    };
    rig.controller.apply(&registration.into());

    let keystore = "listener.name.controller.ssl.keystore.location";

    for (node, key, expected) in [
        ("9", "max.connections", ErrorCode::None),
        ("8", "max.connections", ErrorCode::InvalidRequest),
        ("1", keystore, ErrorCode::None),
        ("9", keystore, ErrorCode::InvalidRequest),
    ] {
        let code = set_node_config(&rig, node, key, "10");
        assert_eq!(code, expected, "{key} of node {node}");
    }
}

#[test]
fn cordoning_requires_its_metadata_version() {
    let mut rig = ControllerFixture::new(1);

    for (feature_level, expected) in [(30, ErrorCode::None), (29, ErrorCode::InvalidConfig)] {
        let level = FeatureLevelRecord {
            name: "metadata.version".into(),
            feature_level,
            ..FeatureLevelRecord::default()
        };
        rig.controller.apply(&level.into());

        let code = set_node_config(&rig, "1", "cordoned.log.dirs", "*");
        assert_eq!(code, expected, "at level {feature_level}");
    }
}

#[test]
fn disabled_deletion_is_reported_for_unknown_topics_too() {
    let mut rig = ControllerFixture::new(1);
    rig.create(creatable_topic("t", 1, 1));
    rig.controller.settings.delete_topic_enable = false;
    let request = DeleteTopicsRequest {
        topic_names: vec!["t".into(), "unknown".into()],
        ..DeleteTopicsRequest::default()
    };

    for (version, expected) in [
        (2, ErrorCode::InvalidRequest),
        (3, ErrorCode::TopicDeletionDisabled),
    ] {
        let decision = rig
            .controller
            .delete_topics(&request, version, crate::UNLIMITED_QUOTA);
        let results = decision.response.responses.iter();
        let codes: Vec<i16> = results.map(|result| result.error_code).collect();

        assert_eq!(codes, [expected.code(); 2]);
        assert!(decision.records.is_empty());
    }
}

#[test]
fn non_dynamic_or_invalid_broker_configs_are_rejected() {
    let rig = ControllerFixture::new(1);
    let code = |kind, name, key, value| {
        let decision = rig
            .controller
            .incremental_alter_configs(&set_config(kind, name, key, value), None);
        ErrorCode::from_code(decision.response.responses[0].error_code).unwrap()
    };
    assert_eq!(
        code(BROKER_RESOURCE_TYPE, "1", "max.connections", "10"),
        ErrorCode::None
    );
    assert_eq!(
        code(BROKER_RESOURCE_TYPE, "", "log.retention.ms", "10"),
        ErrorCode::None
    );
    for (name, key, value) in [
        ("1", "listeners", "PLAINTEXT://:1"),
        ("", "listeners", "PLAINTEXT://:1"),
        ("1", "ssl.key.password", "secret"),
        ("1", "log.dirs", "/x"),
        ("1", "no.such.config", "1"),
        ("1", "max.connections", "many"),
        ("9", "max.connections", "10"),
    ] {
        assert_eq!(
            code(BROKER_RESOURCE_TYPE, name, key, value),
            ErrorCode::InvalidRequest,
            "{name} {key}"
        );
    }
}

/// `testdata/updatable.txt` lists the configs that Apache Kafka 4.4.0 can update dynamically, and whether each can be
/// set per broker (`each`), cluster-wide (`all`) or both. The file was generated by trying to set every Kafka config,
/// either to its default or to some value of the right type.
#[test]
fn dynamic_config_update_modes_match_kafka_4_4_0() {
    let mut rig = ControllerFixture::new(1);
    let elr = FeatureLevelRecord {
        name: "eligible.leader.replicas.version".into(),
        feature_level: 1,
        ..FeatureLevelRecord::default()
    };
    rig.controller.apply(&elr.into());
    let kafkas: BTreeMap<&str, &str> = include_str!("../../testdata/updatable.txt")
        .lines()
        .filter_map(|line| line.split_once(' '))
        .collect();
    assert_eq!(kafkas.len(), 88);
    // Skip the following configs. They can be updated dynamically, but the generic value that this test sets would be
    // rejected, because it names no existing config provider, log directory or class.
    let by_value = [
        "config.providers",
        "cordoned.log.dirs",
        "max.connections.per.ip.overrides",
        "principal.builder.class",
    ];
    for row in config::node_rows()
        .iter()
        .filter(|row| !row.name.starts_with("thalweg.") && !by_value.contains(&row.name))
    {
        let value =
            row.default
                .filter(|value| !value.is_empty())
                .unwrap_or(match row.config_type {
                    ConfigType::Boolean => "true",
                    ConfigType::Int | ConfigType::Long | ConfigType::Short => "1",
                    ConfigType::Double => "0.5",
                    ConfigType::String
                    | ConfigType::List
                    | ConfigType::Class
                    | ConfigType::Password => "a",
                });
        let takes = |broker| {
            let decision = rig.controller.incremental_alter_configs(
                &set_config(BROKER_RESOURCE_TYPE, broker, row.name, value),
                None,
            );
            decision.response.responses[0].error_code == 0
        };
        let modes = kafkas.get(row.name).copied().unwrap_or_default();
        let kafkas = (modes.contains("all"), modes.contains("each"));
        assert_eq!((takes(""), takes("1")), kafkas, "{} = {value}", row.name);
    }
}

/// A client metrics interval of the wrong type returns INVALID_CONFIG, and one that is too small returns
/// INVALID_REQUEST. This was observed in Kafka 4.4.0 and is required by Kafka's `ClientTelemetryTest`.
#[test]
fn invalid_client_metrics_interval_returns_same_error_codes_as_kafka() {
    let rig = ControllerFixture::new(1);
    let cases = [
        ("bbb", ErrorCode::InvalidConfig),
        ("5", ErrorCode::InvalidRequest),
        ("1000", ErrorCode::None),
    ];
    for (value, expected) in cases {
        let decision = rig.controller.incremental_alter_configs(
            &set_config(CLIENT_METRICS, "test", "interval.ms", value),
            None,
        );
        assert_eq!(
            decision.response.responses[0].error_code,
            expected.code(),
            "{value}"
        );
    }
}

/// Regression test: the registration error named only one unsupported feature, so an operator had to restart the Kafka
/// broker once per feature to discover them all.
#[test]
fn registration_error_lists_all_unsupported_features_and_how_to_downgrade_them() {
    let mut rig = ControllerFixture::new(0);
    for (name, feature_level) in [
        ("transaction.version", 2),
        ("share.version", 1),
        ("streams.version", 0),
    ] {
        let level = FeatureLevelRecord {
            name: name.into(),
            feature_level,
            ..FeatureLevelRecord::default()
        };
        rig.controller.apply(&level.into());
    }
    let mut older = registration_request(1);
    older
        .features
        .retain(|feature| feature.name == "metadata.version");
    let rejected = rig
        .controller
        .register_broker(MonotonicTime(0), &older, Offset(1))
        .unwrap_err();
    assert_eq!(rejected.code, ErrorCode::UnsupportedVersion);
    for part in [
        "broker 1 does not support the cluster's finalized feature levels: share.version 1, transaction.version 2",
        "downgrade --feature share.version=0 --feature transaction.version=0",
    ] {
        assert!(rejected.message.contains(part), "{}", rejected.message);
    }
}

#[test]
fn group_configs_must_be_within_broker_bounds() {
    let rig = ControllerFixture::new(1);
    let code = |name, key, value| {
        let decision = rig
            .controller
            .incremental_alter_configs(&set_config(GROUP_RESOURCE_TYPE, name, key, value), None);
        ErrorCode::from_code(decision.response.responses[0].error_code).unwrap()
    };
    assert_eq!(
        code("g", "consumer.session.timeout.ms", "50000"),
        ErrorCode::None
    );
    assert_eq!(
        code("g", "consumer.session.timeout.ms", "44999"),
        ErrorCode::InvalidConfig
    );
    assert_eq!(
        code("g", "consumer.session.timeout.ms", "60001"),
        ErrorCode::InvalidConfig
    );
    assert_eq!(
        code("g", "share.delivery.count.limit", "11"),
        ErrorCode::InvalidConfig
    );
    assert_eq!(
        code("g", "share.isolation.level", "read_committed"),
        ErrorCode::None
    );
    assert_eq!(
        code("", "consumer.session.timeout.ms", "50000"),
        ErrorCode::InvalidRequest
    );
}

#[test]
fn dead_letter_topic_must_be_a_valid_name() {
    let rig = ControllerFixture::new(1);
    for (topic, expected) in [
        ("dlq.jobs", ErrorCode::None),
        ("", ErrorCode::None),
        ("dlq.two words", ErrorCode::InvalidConfig),
        ("__consumer_offsets", ErrorCode::InvalidConfig),
    ] {
        let request = set_config(
            GROUP_RESOURCE_TYPE,
            "g",
            "errors.deadletterqueue.topic.name",
            topic,
        );
        let decision = rig.controller.incremental_alter_configs(&request, None);
        assert_eq!(
            decision.response.responses[0].error_code,
            expected.code(),
            "{topic}"
        );
    }
}

#[test]
fn unknown_config_operation_is_rejected() {
    let mut request = set_config(
        GROUP_RESOURCE_TYPE,
        "g",
        "share.isolation.level",
        "read_committed",
    );
    request.resources[0].configs[0].config_operation = 4;

    let decision = ControllerFixture::new(1)
        .controller
        .incremental_alter_configs(&request, None);
    assert_eq!(
        decision.response.responses[0].error_code,
        ErrorCode::InvalidRequest.code()
    );
}

#[test]
fn group_session_timeout_must_exceed_heartbeat_interval() {
    let mut rig = ControllerFixture::with_static_configs(
        1,
        &[
            ("group.consumer.min.session.timeout.ms", "1"),
            ("group.consumer.max.heartbeat.interval.ms", "60000"),
        ],
    );
    let mut code = |key, value| {
        let decision = rig
            .controller
            .incremental_alter_configs(&set_config(GROUP_RESOURCE_TYPE, "g", key, value), None);
        let response = rig.commit(decision);
        ErrorCode::from_code(response.responses[0].error_code).unwrap()
    };
    // The broker defaults are a 5 s heartbeat interval and a 45 s session timeout.
    assert_eq!(
        code("consumer.session.timeout.ms", "5000"),
        ErrorCode::InvalidConfig
    );
    assert_eq!(
        code("consumer.heartbeat.interval.ms", "45000"),
        ErrorCode::InvalidConfig
    );
    assert_eq!(
        code("consumer.session.timeout.ms", "60000"),
        ErrorCode::None
    );
    assert_eq!(
        code("consumer.heartbeat.interval.ms", "59999"),
        ErrorCode::None,
        "the interval should be checked against the group's own session timeout"
    );
    assert_eq!(
        code("consumer.heartbeat.interval.ms", "60000"),
        ErrorCode::InvalidConfig
    );
}

#[test]
fn duplicate_config_resource_or_key_is_rejected() {
    let mut rig = ControllerFixture::new(1);
    rig.create(creatable_topic("t", 1, 1));
    let one = set_config(TOPIC_RESOURCE_TYPE, "t", "retention.ms", "7").resources;
    let twice = IncrementalAlterConfigsRequest {
        resources: [one.clone(), one].concat(),
        ..IncrementalAlterConfigsRequest::default()
    };
    let decision = rig.controller.incremental_alter_configs(&twice, None);
    let invalid = ErrorCode::InvalidRequest.code();
    assert!(
        decision.records.is_empty()
            && decision
                .response
                .responses
                .iter()
                .all(|one| one.error_code == invalid)
    );
    let config = |value: &'static str| alter_configs_request::AlterableConfig {
        name: "retention.ms".into(),
        value: Some(value.into()),
        ..Default::default()
    };
    let resource = alter_configs_request::AlterConfigsResource {
        resource_type: TOPIC_RESOURCE_TYPE,
        resource_name: "t".into(),
        configs: vec![config("1"), config("2")],
        ..Default::default()
    };
    let request = AlterConfigsRequest {
        resources: vec![resource],
        ..AlterConfigsRequest::default()
    };
    let decision = rig.controller.alter_configs(&request, None);
    assert!(decision.records.is_empty() && decision.response.responses[0].error_code == invalid);
}

#[test]
fn topic_listed_twice_in_a_request_gets_a_single_error() {
    let mut rig = ControllerFixture::new(1);
    rig.create(creatable_topic("t", 1, 1));
    let id = rig.controller.image().topics().by_name("t").unwrap().id();
    let named = |name: Option<&'static str>, topic_id| DeleteTopicState {
        name: name.map(Into::into),
        topic_id,
        ..DeleteTopicState::default()
    };
    let (by_name, by_id) = (named(Some("t"), Uuid::ZERO), named(None, id));
    for topics in [
        vec![by_name.clone(); 2],
        vec![by_id.clone(); 2],
        vec![by_id, by_name],
    ] {
        let request = DeleteTopicsRequest {
            topics,
            ..DeleteTopicsRequest::default()
        };
        let decision = rig
            .controller
            .delete_topics(&request, 6, crate::UNLIMITED_QUOTA);
        let codes: Vec<_> = decision
            .response
            .responses
            .iter()
            .map(|one| one.error_code)
            .collect();
        assert_eq!(
            (codes, decision.records.len()),
            (vec![ErrorCode::InvalidRequest.code()], 0)
        );
    }
    let grow = CreatePartitionsTopic {
        name: "t".into(),
        count: 2,
        assignments: None,
        ..CreatePartitionsTopic::default()
    };
    let request = CreatePartitionsRequest {
        topics: vec![grow; 2],
        ..CreatePartitionsRequest::default()
    };
    let decision = rig
        .controller
        .create_partitions(&request, crate::UNLIMITED_QUOTA);
    assert_eq!(
        (decision.response.results.len(), decision.records.len()),
        (1, 0)
    );
}

#[test]
fn metadata_version_downgrade_must_be_lossless() {
    let mut rig = ControllerFixture::new(1);
    let level = FeatureLevelRecord {
        name: "metadata.version".into(),
        feature_level: 31,
        ..FeatureLevelRecord::default()
    };
    rig.controller.apply(&level.into());
    let mut update = |level: i16, upgrade_type: i8| {
        let key = FeatureUpdateKey {
            feature: "metadata.version".into(),
            max_version_level: level,
            upgrade_type,
            ..FeatureUpdateKey::default()
        };
        let request = UpdateFeaturesRequest {
            feature_updates: vec![key],
            ..UpdateFeaturesRequest::default()
        };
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

/// Tries to upgrade these features together and returns the error message, if any.
fn upgrade_error(rig: &ControllerFixture, levels: &[(&'static str, i16)]) -> Option<String> {
    let key = |(name, level): &(&'static str, i16)| FeatureUpdateKey {
        feature: Cow::Borrowed(name),
        max_version_level: *level,
        upgrade_type: 1,
        ..FeatureUpdateKey::default()
    };
    let request = UpdateFeaturesRequest {
        feature_updates: levels.iter().map(key).collect(),
        ..Default::default()
    };
    rig.controller
        .update_features(&request, 2, 1)
        .response
        .error_message
        .map(Cow::into_owned)
}

/// Regression test: eligible leader replicas could be enabled at a `metadata.version` that does not support them. The
/// next time a broker was fenced, the controller produced a record that it could not write.
#[test]
fn elr_feature_requires_supporting_metadata_version() {
    let mut rig = ControllerFixture::new(1);
    let level = FeatureLevelRecord {
        name: "metadata.version".into(),
        feature_level: 21,
        ..FeatureLevelRecord::default()
    };
    rig.controller.apply(&level.into());
    let eligible = (metadata::ELIGIBLE_REPLICAS, 1);
    assert!(upgrade_error(&rig, &[eligible]).is_some_and(|reason| reason.contains("4.0-IV1")));
    assert_eq!(
        upgrade_error(&rig, &[eligible, ("metadata.version", 23)]),
        None
    );
}

/// A feature upgrade must be rejected if any node lacks support for the new level, because that node would be unable to
/// register again.
#[test]
fn feature_upgrade_requires_support_from_all_nodes() {
    let mut rig = ControllerFixture::new(1);
    let mut older = registration_request(2);
    older
        .features
        .retain(|feature| feature.name != "share.version");
    let decision = rig
        .controller
        .register_broker(MonotonicTime(0), &older, Offset(2))
        .unwrap();
    rig.commit(decision);
    let error_for =
        |rig: &ControllerFixture, name| upgrade_error(rig, &[(name, 1)]).unwrap_or_default();
    assert!(error_for(&rig, "share.version").contains("Broker 2 only supports versions 0-0"));
    assert_eq!(error_for(&rig, "group.version"), "");
    rig.controller.apply(
        &RegisterControllerRecord {
            controller_id: 3,
            ..Default::default()
        }
        .into(),
    );
    assert!(error_for(&rig, "group.version").contains("Controller 3 only supports versions 0-0"));
}
