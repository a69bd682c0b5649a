//! The replication of topics that are created without a factor, and the brokers that may hold them.

use super::{ControllerFixture, creatable_topic, registration_request};
use crate::configs::config_record;
use crate::resource_types::{ALL_BROKERS, BROKER_RESOURCE_TYPE, TOPIC_RESOURCE_TYPE};
use config::RestoreSource;
use metadata::{CORDON_CONFIG, ELIGIBLE_REPLICAS};
use protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use protocol::messages::feature_level_record::FeatureLevelRecord;
use protocol::messages::unregister_broker_request::UnregisterBrokerRequest;
use types::{ErrorCode, MonotonicTime, NodeId, Offset};

const MIN_ISR: &str = "min.insync.replicas";

/// Creates a topic, and returns its replication factor and its own `min.insync.replicas`.
fn create(
    rig: &mut ControllerFixture,
    factor: i16,
    configs: &[(&str, &str)],
) -> (usize, Option<u8>) {
    let name = format!("t{}", rig.log.len());
    let configs = configs.iter().map(|&(name, value)| CreatableTopicConfig {
        name: name.into(),
        value: Some(value.into()),
        ..CreatableTopicConfig::default()
    });
    let topic = CreatableTopic {
        configs: configs.collect(),
        ..creatable_topic(&name, 1, factor)
    };
    assert_eq!(rig.create(topic), (ErrorCode::None, String::new()));

    let image = rig.controller.image();
    let partition = image.topics().by_name(&name).unwrap().partition(0).unwrap();
    let min_isr = image.config(TOPIC_RESOURCE_TYPE, &name, MIN_ISR);
    (
        partition.replicas.len(),
        min_isr.map(|value| value.parse().unwrap()),
    )
}

fn set_broker_config(rig: &mut ControllerFixture, broker: &str, name: &str, value: &str) {
    rig.apply(vec![config_record(
        BROKER_RESOURCE_TYPE,
        broker,
        name,
        Some(value),
    )]);
}

/// Enables eligible leader replicas, which stores a cluster-wide `min.insync.replicas`.
fn enable_elr(rig: &mut ControllerFixture) {
    let level = FeatureLevelRecord {
        name: ELIGIBLE_REPLICAS.into(),
        feature_level: 1,
        ..FeatureLevelRecord::default()
    };

    let mut records = rig.controller.cluster_min_isr_records();
    records.push((level.into(), 0));
    rig.apply(records);
}

#[test]
fn factor_is_the_number_of_brokers_up_to_three() {
    for (brokers, expected) in [
        (1, (1, None)),
        (2, (2, None)),
        (3, (3, Some(2))),
        (5, (3, Some(2))),
    ] {
        let mut rig = ControllerFixture::new(brokers);
        enable_elr(&mut rig);

        assert_eq!(create(&mut rig, -1, &[]), expected, "{brokers} brokers");
        let cluster_wide =
            rig.controller
                .image()
                .config(BROKER_RESOURCE_TYPE, ALL_BROKERS, MIN_ISR);
        assert_eq!(cluster_wide, Some("1"));
    }
}

#[test]
fn fenced_brokers_count() {
    let mut rig = ControllerFixture::new(3);
    rig.apply(rig.controller.fence_broker(NodeId(3)));

    assert_eq!(create(&mut rig, -1, &[]), (3, Some(2)));
}

#[test]
fn requested_configured_and_restored_factors_are_kept() {
    let mut rig = ControllerFixture::new(3);
    assert_eq!(create(&mut rig, 1, &[]), (1, None));
    assert_eq!(create(&mut rig, 3, &[]), (3, None));

    let restored = [(
        RestoreSource::CONFIG_NAME,
        "backup:MkU3OEVBNTcwNTJENDM2Qg@1",
    )];
    assert_eq!(create(&mut rig, -1, &restored), (1, None));

    let mut rig = ControllerFixture::with_static_configs(3, &[("default.replication.factor", "1")]);
    assert_eq!(create(&mut rig, -1, &[]), (1, None));
}

#[test]
fn factor_stays_within_the_topic_policy() {
    let policy = [("thalweg.topic.policy.max.replication.factor", "2")];
    let mut rig = ControllerFixture::with_static_configs(3, &policy);

    assert_eq!(create(&mut rig, -1, &[]), (2, None));
}

#[test]
fn minimum_that_the_operator_has_set_is_kept() {
    let mut rig = ControllerFixture::new(3);
    assert_eq!(create(&mut rig, -1, &[(MIN_ISR, "1")]), (3, Some(1)));

    for broker in [ALL_BROKERS, "2"] {
        let mut rig = ControllerFixture::new(3);
        set_broker_config(&mut rig, broker, MIN_ISR, "1");
        assert_eq!(create(&mut rig, -1, &[]), (3, None));
    }

    for (in_file, cluster_wide, expected) in [
        (Some("1"), "1", None),
        (None, "3", None),
        // The file was changed after the cluster was created, so its value is not in effect.
        (Some("2"), "1", Some(2)),
    ] {
        let file = Vec::from_iter(in_file.map(|value| (MIN_ISR, value)));
        let mut rig = ControllerFixture::with_static_configs(3, &file);
        enable_elr(&mut rig);
        set_broker_config(&mut rig, ALL_BROKERS, MIN_ISR, cluster_wide);

        assert_eq!(
            create(&mut rig, -1, &[]),
            (3, expected),
            "{in_file:?}, {cluster_wide}"
        );
    }
}

#[test]
fn wildcard_cordon_needs_no_heartbeat_and_ends_with_the_registration() {
    let mut rig = ControllerFixture::new(3);
    rig.apply(rig.controller.fence_broker(NodeId(3)));
    set_broker_config(&mut rig, "3", CORDON_CONFIG, "*");

    assert_eq!(create(&mut rig, -1, &[]), (2, None));
    assert_eq!(
        rig.create(creatable_topic("three", 1, 3)).0,
        ErrorCode::InvalidReplicationFactor
    );

    let request = UnregisterBrokerRequest {
        broker_id: 3,
        ..UnregisterBrokerRequest::default()
    };
    rig.commit(rig.controller.unregister_broker(&request).unwrap());
    let registered =
        rig.controller
            .register_broker(MonotonicTime(0), &registration_request(3), Offset(50));
    rig.commit(registered.unwrap());

    assert_eq!(create(&mut rig, -1, &[]), (3, Some(2)));
}
