//! The topic policy, on every request that can change a limited property.

use super::{ControllerFixture, creatable_topic};
use protocol::messages::alter_configs_request::{self, AlterConfigsRequest};
use protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic,
};
use protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use std::borrow::Cow;
use types::ErrorCode;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;

const POLICY: &[(&str, &str)] = &[
    ("thalweg.topic.policy.name.pattern", "shop\\..+|t"),
    ("thalweg.topic.policy.exempt.pattern", ".*-changelog"),
    ("thalweg.topic.policy.max.partitions", "4"),
    ("thalweg.topic.policy.min.replication.factor", "2"),
    ("thalweg.topic.policy.max.replication.factor", "3"),
    ("thalweg.topic.policy.min.retention.ms", "1000"),
    ("thalweg.topic.policy.max.retention.ms", "604800000"),
];

type Outcome = (ErrorCode, String);

fn outcome(code: i16, message: Option<&Cow<'_, str>>) -> Outcome {
    (
        ErrorCode::from_code(code).unwrap(),
        message.map(ToString::to_string).unwrap_or_default(),
    )
}

#[track_caller]
fn assert_violates((code, message): Outcome, expected: &str) {
    assert!(
        code == ErrorCode::PolicyViolation && message.contains(expected),
        "{code:?}: {message}"
    );
}

#[track_caller]
fn assert_accepted((code, message): Outcome) {
    assert_eq!(code, ErrorCode::None, "{message}");
}

fn topic_with<'a>(name: &'a str, configs: &[(&'a str, &'a str)]) -> CreatableTopic<'a> {
    let config = |&(name, value): &(&'a str, &'a str)| CreatableTopicConfig {
        name: name.into(),
        value: Some(value.into()),
        ..Default::default()
    };
    CreatableTopic {
        configs: configs.iter().map(config).collect(),
        ..creatable_topic(name, 1, 2)
    }
}

impl ControllerFixture {
    /// Sets a config, or deletes it if `value` is `None`.
    fn alter(&mut self, resource_type: i8, name: &str, key: &str, value: Option<&str>) -> Outcome {
        let config = AlterableConfig {
            name: key.into(),
            config_operation: value.is_none().into(),
            value: value.map(Into::into),
            ..Default::default()
        };
        let resource = AlterConfigsResource {
            resource_type,
            resource_name: name.into(),
            configs: vec![config],
            ..Default::default()
        };
        let request = IncrementalAlterConfigsRequest {
            resources: vec![resource],
            ..Default::default()
        };
        let response = self.commit(self.controller.incremental_alter_configs(&request, None));
        outcome(
            response.responses[0].error_code,
            response.responses[0].error_message.as_ref(),
        )
    }

    fn grow(&mut self, count: i32, replicas: Option<&[i32]>) -> Outcome {
        let assignments = replicas.map(|ids| {
            vec![CreatePartitionsAssignment {
                broker_ids: ids.to_vec(),
                ..Default::default()
            }]
        });
        let topic = CreatePartitionsTopic {
            name: "t".into(),
            count,
            assignments,
            ..Default::default()
        };
        let request = CreatePartitionsRequest {
            topics: vec![topic],
            ..Default::default()
        };
        let result = self
            .controller
            .create_partitions(&request, crate::UNLIMITED_QUOTA);
        let response = self.commit(result);
        outcome(
            response.results[0].error_code,
            response.results[0].error_message.as_ref(),
        )
    }

    fn reassign_first_partition(&mut self, replicas: &[i32]) -> Outcome {
        let partition = ReassignablePartition {
            replicas: Some(replicas.to_vec()),
            ..Default::default()
        };
        let topic = ReassignableTopic {
            name: "t".into(),
            partitions: vec![partition],
            ..Default::default()
        };
        let request = AlterPartitionReassignmentsRequest {
            topics: vec![topic],
            ..Default::default()
        };
        let response = self.commit(self.controller.alter_reassignments(&request));
        let result = &response.responses[0].partitions[0];
        outcome(result.error_code, result.error_message.as_ref())
    }
}

#[test]
fn new_topics_must_satisfy_every_limit() {
    let file = [POLICY, &[("default.replication.factor", "1")]].concat();
    let mut rig = ControllerFixture::with_static_configs(4, &file);
    let assignment = |partition_index, ids: &[i32]| CreatableReplicaAssignment {
        partition_index,
        broker_ids: ids.to_vec(),
        ..Default::default()
    };
    let uneven = vec![assignment(0, &[1, 2]), assignment(1, &[1])];
    for (topic, expected) in [
        (
            creatable_topic("my.shop.orders", 1, 2),
            "the name must match shop\\..+|t",
        ),
        (creatable_topic("tt", 1, 2), "name.pattern"),
        (
            creatable_topic("t", 5, 2),
            "the partition count would be 5, but must be at most 4",
        ),
        (
            creatable_topic("t", 1, -1),
            "the replication factor would be 1, but must be at least 2",
        ),
        (creatable_topic("t", 1, 4), "max.replication.factor"),
        (
            CreatableTopic {
                assignments: uneven,
                ..creatable_topic("t", -1, -1)
            },
            "min.replication.factor",
        ),
        (
            topic_with("t", &[("retention.ms", "999")]),
            "min.retention.ms",
        ),
        (
            topic_with("t", &[("retention.ms", "604800001")]),
            "max.retention.ms",
        ),
        (
            topic_with("t", &[("retention.ms", "-1")]),
            "retention.ms would be unlimited",
        ),
        (
            topic_with("t", &[("cleanup.policy", "")]),
            "retention.ms would be unlimited",
        ),
    ] {
        assert_violates(
            rig.create_topics(vec![topic.clone()], true).remove(0),
            expected,
        );
        assert_violates(rig.create(topic), expected);
    }
    assert_eq!(rig.controller.image().topics().iter().count(), 0);
    assert_accepted(rig.create(creatable_topic("shop.orders", 4, 3)));
    assert_accepted(rig.create(topic_with(
        "shop.users",
        &[("cleanup.policy", "compact"), ("retention.ms", "-1")],
    )));
}

#[test]
fn internal_and_exempt_topics_have_no_limits() {
    let mut rig = ControllerFixture::with_static_configs(1, POLICY);
    for (name, partitions) in [
        ("__consumer_offsets", 50),
        ("_schemas", 1),
        ("_thalweg_sql_status", 1),
        ("a-changelog", 9),
    ] {
        assert_accepted(rig.create(creatable_topic(name, partitions, 1)));
    }
    assert_accepted(rig.alter(TOPIC, "a-changelog", "retention.ms", Some("-1")));
    assert_violates(rig.create(creatable_topic("__other", 1, 1)), "name.pattern");
}

#[test]
fn changes_cannot_take_a_topic_outside_the_limits() {
    let mut rig = ControllerFixture::with_static_configs(4, POLICY);
    assert_accepted(rig.create(topic_with(
        "t",
        &[("cleanup.policy", "compact"), ("retention.ms", "-1")],
    )));
    assert_violates(rig.grow(5, None), "max.partitions");
    assert_violates(rig.grow(2, Some(&[1])), "min.replication.factor");
    assert_accepted(rig.grow(4, None));
    assert_violates(rig.reassign_first_partition(&[1]), "min.replication.factor");
    assert_violates(
        rig.reassign_first_partition(&[1, 2, 3, 4]),
        "max.replication.factor",
    );
    assert_accepted(rig.reassign_first_partition(&[1, 2, 3]));
    assert_violates(
        rig.alter(TOPIC, "t", "cleanup.policy", None),
        "max.retention.ms",
    );
    assert_accepted(rig.alter(TOPIC, "t", "retention.ms", Some("5000")));
    assert_accepted(rig.alter(TOPIC, "t", "cleanup.policy", None));
    assert_violates(
        rig.alter(TOPIC, "t", "retention.ms", Some("-1")),
        "max.retention.ms",
    );

    // Removing the override would expose the topic to a default that is outside the limits.
    assert_accepted(rig.alter(BROKER, "", "log.retention.ms", Some("-1")));
    assert_violates(
        rig.alter(TOPIC, "t", "retention.ms", None),
        "max.retention.ms",
    );
    let resource = alter_configs_request::AlterConfigsResource {
        resource_type: TOPIC,
        resource_name: "t".into(),
        ..Default::default()
    };
    let request = AlterConfigsRequest {
        resources: vec![resource],
        ..Default::default()
    };
    let response = rig.commit(rig.controller.alter_configs(&request, None));
    let result = &response.responses[0];
    assert_violates(
        outcome(result.error_code, result.error_message.as_ref()),
        "max.retention.ms",
    );
}

#[test]
fn topic_that_is_older_than_a_limit_can_still_be_changed_and_moved() {
    let mut rig = ControllerFixture::new(3);
    assert_accepted(rig.create(creatable_topic("t", 1, 1)));
    for (key, value) in [
        ("min.replication.factor", "3"),
        ("min.insync.replicas", "2"),
        ("max.retention.bytes", "100"),
    ] {
        assert_accepted(rig.alter(
            BROKER,
            "",
            &format!("thalweg.topic.policy.{key}"),
            Some(value),
        ));
    }
    assert_accepted(rig.alter(TOPIC, "t", "segment.ms", Some("60000")));
    assert_accepted(rig.reassign_first_partition(&[2]));
    assert_accepted(rig.grow(2, None));
    assert_violates(
        rig.alter(TOPIC, "t", "retention.bytes", Some("101")),
        "max.retention.bytes",
    );
    assert_violates(
        rig.create(creatable_topic("u", 1, 3)),
        "min.insync.replicas would be 1",
    );
}

#[test]
fn extra_replicas_of_a_reassignment_do_not_raise_the_limit_for_new_partitions() {
    let mut rig = ControllerFixture::with_static_configs(4, POLICY);
    let assignments = vec![CreatableReplicaAssignment {
        broker_ids: vec![1, 2, 3],
        ..Default::default()
    }];
    assert_accepted(rig.create(CreatableTopic {
        assignments,
        ..creatable_topic("t", -1, -1)
    }));
    assert_accepted(rig.reassign_first_partition(&[2, 3, 4]));
    assert_violates(
        rig.grow(2, Some(&[1, 2, 3, 4])),
        "the replication factor would be 4",
    );
    assert_accepted(rig.grow(2, Some(&[1, 2, 3])));

    assert_accepted(rig.grow(3, None));
    let topic = rig.controller.image().topics().by_name("t").unwrap();
    assert_eq!(topic.partition(2).unwrap().replicas.len(), 3);
}

#[test]
fn invalid_policy_is_rejected() {
    let mut rig = ControllerFixture::with_static_configs(1, POLICY);
    for (broker, key, value, expected) in [
        ("", "name.pattern", "(", "not a valid pattern"),
        ("", "name.pattern", "a)|(b", "not a valid pattern"),
        ("", "max.replication.factor", "1", "is greater than"),
        ("", "max.partitions", "0", "at least 1"),
        ("1", "max.partitions", "8", "applies to the whole cluster"),
    ] {
        let (code, message) = rig.alter(
            BROKER,
            broker,
            &format!("thalweg.topic.policy.{key}"),
            Some(value),
        );
        assert!(
            code == ErrorCode::InvalidRequest && message.contains(expected),
            "{key}: {code:?}: {message}"
        );
    }
    let mut rig =
        ControllerFixture::with_static_configs(1, &[("thalweg.topic.policy.name.pattern", "(")]);
    assert_violates(
        rig.create(creatable_topic("t", 1, 1)),
        "The topic policy is invalid",
    );
}

#[test]
fn topic_is_exempt_only_while_it_is_restored_from_a_backup() {
    const SOURCE: &str = config::RestoreSource::CONFIG_NAME;

    for origin in ["backup", "part-of-backup"] {
        let mut rig = ControllerFixture::with_static_configs(4, POLICY);
        let source = format!("{origin}:MkU3OEVBNTcwNTJENDM2Qg@1");
        let configs = [(SOURCE, &*source), ("retention.ms", "-1")];

        assert_accepted(rig.create(topic_with("t", &configs)));
        assert_accepted(rig.grow(5, None));
        assert_accepted(rig.alter(TOPIC, "t", "retention.ms", Some("1")));
        assert_accepted(rig.alter(TOPIC, "t", SOURCE, None));

        assert_violates(rig.grow(6, None), "max.partitions");
        assert_violates(
            rig.alter(TOPIC, "t", "retention.ms", Some("2")),
            "min.retention.ms",
        );
    }
}
