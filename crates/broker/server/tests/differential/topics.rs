//! CreateTopics, DeleteTopics and CreatePartitions: accepted and rejected requests.

use crate::script::RequestScript;
use protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic,
};
use protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use types::Uuid;

fn creatable_topic(
    name: impl Into<String>,
    num_partitions: i32,
    replication_factor: i16,
) -> CreatableTopic<'static> {
    CreatableTopic {
        name: name.into().into(),
        num_partitions,
        replication_factor,
        ..CreatableTopic::default()
    }
}

fn create_topics_request(topics: Vec<CreatableTopic<'static>>) -> CreateTopicsRequest<'static> {
    CreateTopicsRequest {
        topics,
        timeout_ms: 30_000,
        ..CreateTopicsRequest::default()
    }
}

fn topic_with_assignments(
    name: impl Into<String>,
    replicas: &[(i32, &[i32])],
) -> CreatableTopic<'static> {
    let assignments =
        replicas
            .iter()
            .map(|(partition_index, broker_ids)| CreatableReplicaAssignment {
                partition_index: *partition_index,
                broker_ids: broker_ids.to_vec(),
                ..CreatableReplicaAssignment::default()
            });
    CreatableTopic {
        assignments: assignments.collect(),
        ..creatable_topic(name, -1, -1)
    }
}

fn topic_with_configs(
    name: impl Into<String>,
    configs: &[(&str, Option<&str>)],
) -> CreatableTopic<'static> {
    let configs = configs.iter().map(|(name, value)| CreatableTopicConfig {
        name: (*name).to_owned().into(),
        value: value.map(|value| value.to_owned().into()),
        ..CreatableTopicConfig::default()
    });
    CreatableTopic {
        configs: configs.collect(),
        ..creatable_topic(name, 1, 1)
    }
}

pub(crate) fn create_topics(script: &mut RequestScript) {
    script.step_all_versions("plain", |v| {
        create_topics_request(vec![creatable_topic(format!("plain-v{v}"), 2, 1)])
    });
    script.step_all_versions("again", |v| {
        create_topics_request(vec![creatable_topic(format!("plain-v{v}"), 2, 1)])
    });
    script.step_all_versions("validate-only", |v| CreateTopicsRequest {
        validate_only: true,
        ..create_topics_request(vec![
            creatable_topic(format!("never-v{v}"), 3, 1),
            creatable_topic(format!("plain-v{v}"), 2, 1),
        ])
    });
    script.step_all_versions("defaults", |v| {
        create_topics_request(vec![creatable_topic(format!("defaults-v{v}"), -1, -1)])
    });
    script.step_all_versions("none", |_| create_topics_request(vec![]));
    script.step_all_versions("twice-in-one-request", |v| {
        create_topics_request(vec![
            creatable_topic(format!("twice-v{v}"), 1, 1),
            creatable_topic(format!("once-v{v}"), 1, 1),
            creatable_topic(format!("twice-v{v}"), 2, 1),
        ])
    });
    for (label, partitions, factor) in [
        ("partitions-0", 0, 1),
        ("partitions-minus-2", -2, 1),
        ("partitions-10001", 10_001, 1),
        ("factor-0", 1, 0),
        ("factor-minus-2", 1, -2),
        ("factor-2", 1, 2),
        ("factor-max", 1, i16::MAX),
        ("factor-default", 1, -1),
    ] {
        script.step_all_versions(label, |v| {
            create_topics_request(vec![creatable_topic(
                format!("{label}-v{v}"),
                partitions,
                factor,
            )])
        });
    }
    for (label, name) in [
        ("name-empty", String::new()),
        ("name-dot", ".".into()),
        ("name-dots", "..".into()),
        ("name-space", "a b".into()),
        ("name-slash", "a/b".into()),
        ("name-umlaut", "grün".into()),
        ("name-249", "n".repeat(249)),
        ("name-250", "n".repeat(250)),
        ("name-metadata-log", "__cluster_metadata".into()),
        ("name-internal", "__transaction_state".into()),
    ] {
        script.step_all_versions(label, |_| CreateTopicsRequest {
            validate_only: true,
            ..create_topics_request(vec![creatable_topic(name.clone(), 1, 1)])
        });
    }
    script.create_topic("col.lide", 1, &[]);
    script.step_all_versions("name-collides", |_| {
        create_topics_request(vec![creatable_topic("col_lide", 1, 1)])
    });
    script.step_all_versions("names-collide-in-request", |v| {
        create_topics_request(vec![
            creatable_topic(format!("a.b-v{v}"), 1, 1),
            creatable_topic(format!("a_b-v{v}"), 1, 1),
        ])
    });
    for timeout_ms in [0, -1] {
        script.step_versions(&format!("timeout-{timeout_ms}"), 7..=7, |v| {
            CreateTopicsRequest {
                timeout_ms,
                validate_only: true,
                ..create_topics_request(vec![creatable_topic(format!("late-v{v}"), 1, 1)])
            }
        });
    }
    assignment_steps(script);
    create_configs(script);
}

fn assignment_steps(script: &mut RequestScript) {
    script.step_all_versions("assigned", |v| {
        create_topics_request(vec![topic_with_assignments(
            format!("assigned-v{v}"),
            &[(0, &[1]), (1, &[1])],
        )])
    });
    let invalid: [(&str, &[(i32, &[i32])]); 8] = [
        ("assigned-gap", &[(0, &[1]), (2, &[1])]),
        ("assigned-from-1", &[(1, &[1])]),
        ("assigned-negative", &[(-1, &[1])]),
        ("assigned-twice", &[(0, &[1]), (0, &[1])]),
        ("assigned-nobody", &[(0, &[])]),
        ("assigned-unknown-broker", &[(0, &[7])]),
        ("assigned-same-broker", &[(0, &[1, 1])]),
        ("assigned-uneven", &[(0, &[1]), (1, &[])]),
    ];
    for (label, replicas) in invalid {
        script.step_all_versions(label, |v| {
            create_topics_request(vec![topic_with_assignments(
                format!("{label}-v{v}"),
                replicas,
            )])
        });
    }
    script.step_all_versions("assigned-and-counted", |v| {
        create_topics_request(vec![CreatableTopic {
            num_partitions: 1,
            ..topic_with_assignments(format!("both-v{v}"), &[(0, &[1])])
        }])
    });
    script.step_all_versions("assigned-and-factor", |v| {
        create_topics_request(vec![CreatableTopic {
            replication_factor: 1,
            ..topic_with_assignments(format!("both-v{v}"), &[(0, &[1])])
        }])
    });
}

fn create_configs(script: &mut RequestScript) {
    script.step_all_versions("configs", |v| {
        create_topics_request(vec![topic_with_configs(
            format!("configs-v{v}"),
            &[
                ("retention.ms", Some("3600000")),
                ("cleanup.policy", Some("compact,delete")),
            ],
        )])
    });
    let invalid: [(&str, &[(&str, Option<&str>)]); 13] = [
        ("config-unknown", &[("no.such.config", Some("1"))]),
        ("config-no-number", &[("retention.ms", Some("soon"))]),
        ("config-too-small", &[("segment.bytes", Some("-5"))]),
        ("config-null", &[("retention.ms", None)]),
        ("config-empty", &[("retention.ms", Some(""))]),
        ("config-empty-list", &[("cleanup.policy", Some(""))]),
        ("config-bad-choice", &[("cleanup.policy", Some("shred"))]),
        (
            "config-twice",
            &[
                ("retention.ms", Some("1000")),
                ("retention.ms", Some("2000")),
            ],
        ),
        ("config-of-a-broker", &[("log.dirs", Some("/tmp"))]),
        ("config-empty-name", &[("", Some("x"))]),
        (
            "config-local-retention",
            &[
                ("local.retention.ms", Some("100")),
                ("retention.ms", Some("10")),
            ],
        ),
        (
            "config-remote-storage",
            &[("remote.storage.enable", Some("true"))],
        ),
        (
            "config-lag-above-max",
            &[
                ("min.compaction.lag.ms", Some("100")),
                ("max.compaction.lag.ms", Some("10")),
            ],
        ),
    ];
    for (label, configs) in invalid {
        script.step_all_versions(label, |v| {
            create_topics_request(vec![topic_with_configs(format!("{label}-v{v}"), configs)])
        });
    }
    script.step_all_versions("config-padded", |v| {
        create_topics_request(vec![topic_with_configs(
            format!("padded-v{v}"),
            &[("retention.ms", Some(" 77 "))],
        )])
    });
}

fn delete_topics_request(topic_names: Vec<String>) -> DeleteTopicsRequest<'static> {
    let topic_names = topic_names.into_iter().map(Into::into).collect();
    DeleteTopicsRequest {
        topic_names,
        timeout_ms: 30_000,
        ..DeleteTopicsRequest::default()
    }
}

fn delete_states(states: Vec<(Option<String>, Uuid)>) -> DeleteTopicsRequest<'static> {
    let topics = states.into_iter().map(|(name, topic_id)| DeleteTopicState {
        name: name.map(Into::into),
        topic_id,
        ..DeleteTopicState::default()
    });
    DeleteTopicsRequest {
        topics: topics.collect(),
        timeout_ms: 30_000,
        ..DeleteTopicsRequest::default()
    }
}

pub(crate) fn delete_topics(script: &mut RequestScript) {
    // Starting with version 6, DeleteTopics carries topic names in a different field, which older versions cannot
    // encode.
    let by_name = |v: i16, names: Vec<String>| {
        if v >= 6 {
            delete_states(
                names
                    .into_iter()
                    .map(|name| (Some(name), Uuid::ZERO))
                    .collect(),
            )
        } else {
            delete_topics_request(names)
        }
    };
    for v in 1..=6 {
        script.create_topic(&format!("gone-v{v}"), 2, &[]);
        script.create_topic(&format!("gone-too-v{v}"), 1, &[]);
    }
    script.step_all_versions("two", |v| {
        by_name(
            v,
            vec![
                format!("gone-v{v}"),
                format!("gone-too-v{v}"),
                "absent".into(),
            ],
        )
    });
    script.step_all_versions("again", |v| by_name(v, vec![format!("gone-v{v}")]));
    script.step_all_versions("none", |v| by_name(v, vec![]));
    script.step_all_versions("invalid-name", |v| by_name(v, vec!["a b".into()]));
    script.step_all_versions("empty-name", |v| by_name(v, vec![String::new()]));
    for v in 1..=6 {
        script.create_topic(&format!("doubled-v{v}"), 1, &[]);
    }
    script.step_all_versions("twice-in-one-request", |v| {
        by_name(v, vec![format!("doubled-v{v}"), format!("doubled-v{v}")])
    });
    let id = script.create_topic("by-id", 1, &[]);
    let unknown = Uuid(77);
    script.step("unknown-id", 6, &delete_states(vec![(None, unknown)]));
    script.step("zero-id", 6, &delete_states(vec![(None, Uuid::ZERO)]));
    script.step(
        "name-and-id",
        6,
        &delete_states(vec![(Some("by-id".into()), id)]),
    );
    script.step("id-twice", 6, &delete_states(vec![(None, id), (None, id)]));
    script.step(
        "id-and-its-name",
        6,
        &delete_states(vec![(None, id), (Some("by-id".into()), Uuid::ZERO)]),
    );
    let id = script.create_topic("by-id-2", 1, &[]);
    script.step("by-id", 6, &delete_states(vec![(None, id)]));
    script.step("by-id-again", 6, &delete_states(vec![(None, id)]));
}

fn partition_increase(
    name: impl Into<String>,
    count: i32,
    assignments: Option<&[&[i32]]>,
) -> CreatePartitionsTopic<'static> {
    let assigned = |ids: &&[i32]| CreatePartitionsAssignment {
        broker_ids: ids.to_vec(),
        ..CreatePartitionsAssignment::default()
    };
    CreatePartitionsTopic {
        name: name.into().into(),
        count,
        assignments: assignments.map(|all| all.iter().map(assigned).collect()),
        ..CreatePartitionsTopic::default()
    }
}

fn create_partitions_request(
    topics: Vec<CreatePartitionsTopic<'static>>,
) -> CreatePartitionsRequest<'static> {
    CreatePartitionsRequest {
        topics,
        timeout_ms: 30_000,
        ..CreatePartitionsRequest::default()
    }
}

pub(crate) fn create_partitions(script: &mut RequestScript) {
    for v in 0..=3 {
        script.create_topic(&format!("grow-v{v}"), 2, &[]);
    }
    script.step_all_versions("validate-only", |v| CreatePartitionsRequest {
        validate_only: true,
        ..create_partitions_request(vec![partition_increase(format!("grow-v{v}"), 3, None)])
    });
    script.step_all_versions("three", |v| {
        create_partitions_request(vec![partition_increase(format!("grow-v{v}"), 3, None)])
    });
    script.step_all_versions("three-again", |v| {
        create_partitions_request(vec![partition_increase(format!("grow-v{v}"), 3, None)])
    });
    script.step_all_versions("shrink", |v| {
        create_partitions_request(vec![partition_increase(format!("grow-v{v}"), 1, None)])
    });
    script.step_all_versions("zero", |v| {
        create_partitions_request(vec![partition_increase(format!("grow-v{v}"), 0, None)])
    });
    script.step_all_versions("negative", |v| {
        create_partitions_request(vec![partition_increase(format!("grow-v{v}"), -1, None)])
    });
    script.step_all_versions("too-many", |v| {
        create_partitions_request(vec![partition_increase(format!("grow-v{v}"), 20_000, None)])
    });
    script.step_all_versions("unknown", |_| {
        create_partitions_request(vec![partition_increase("absent", 3, None)])
    });
    script.step_all_versions("invalid-name", |_| {
        create_partitions_request(vec![partition_increase("a b", 3, None)])
    });
    script.step_all_versions("empty-name", |_| {
        create_partitions_request(vec![partition_increase("", 3, None)])
    });
    script.step_all_versions("none", |_| create_partitions_request(vec![]));
    script.step_all_versions("twice-in-one-request", |v| {
        create_partitions_request(vec![
            partition_increase(format!("grow-v{v}"), 4, None),
            partition_increase(format!("grow-v{v}"), 5, None),
        ])
    });
    let invalid: [(&str, &[&[i32]]); 6] = [
        ("assigned-too-few", &[]),
        ("assigned-too-many", &[&[1], &[1]]),
        ("assigned-unknown-broker", &[&[7]]),
        ("assigned-nobody", &[&[]]),
        ("assigned-same-broker", &[&[1, 1]]),
        ("assigned-other-factor", &[&[1, 2]]),
    ];
    for (label, replicas) in invalid {
        script.step_all_versions(label, |v| {
            create_partitions_request(vec![partition_increase(
                format!("grow-v{v}"),
                4,
                Some(replicas),
            )])
        });
    }
    script.step_all_versions("assigned", |v| {
        create_partitions_request(vec![partition_increase(
            format!("grow-v{v}"),
            4,
            Some(&[&[1]]),
        )])
    });
    script.step_all_versions("timeout-0", |v| CreatePartitionsRequest {
        timeout_ms: 0,
        validate_only: true,
        ..create_partitions_request(vec![partition_increase(format!("grow-v{v}"), 5, None)])
    });
}
