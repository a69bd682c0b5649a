//! All client-modifiable metadata survives a clean shutdown and a kill: topics, partitions, topic, broker and group
//! configs, feature levels and producer IDs. Dynamic broker configs take effect without a restart.

use crate::canonicalize::canonical_line;
use crate::configs::{
    BROKER_RESOURCE, GROUP_RESOURCE, OP_DELETE, OP_SET, TOPIC_RESOURCE, describe_configs_request,
    incremental_alter_request,
};
use crate::connection::ReconnectingConnection;
use crate::node::ThalwegTestNode;
use crate::script::RequestScript;
use protocol::messages::api_versions_request::ApiVersionsRequest;
use protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use protocol::messages::delete_topics_request::DeleteTopicsRequest;
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use protocol::messages::list_config_resources_request::ListConfigResourcesRequest;
use protocol::messages::metadata_request::MetadataRequest;

fn alter_configs(
    script: &mut RequestScript,
    kind: i8,
    name: &str,
    changes: &[(&str, i8, Option<&str>)],
) {
    let request = incremental_alter_request(kind, name, changes);
    script.send_unrecorded(1, &request, |response| {
        assert_eq!(
            response.responses[0].error_code, 0,
            "{:?}",
            response.responses[0]
        )
    });
}

fn new_producer_id(script: &mut RequestScript) -> i64 {
    let request = InitProducerIdRequest {
        transactional_id: None,
        transaction_timeout_ms: 60_000,
        ..InitProducerIdRequest::default()
    };
    script.send_unrecorded(4, &request, |response| {
        assert_eq!(response.error_code, 0);
        response.producer_id
    })
}

/// Returns all metadata that a client can see, including IDs.
fn visible_metadata(address: &str) -> Vec<String> {
    let mut script = RequestScript::new(address);
    let mut seen = Vec::new();
    let all = MetadataRequest {
        topics: None,
        ..MetadataRequest::default()
    };
    seen.push(script.send_unrecorded(13, &all, |response| {
        let mut topics = response.topics.clone();
        // A restart causes an election, so leader epochs increase.
        topics
            .iter_mut()
            .flat_map(|topic| &mut topic.partitions)
            .for_each(|partition| partition.leader_epoch = 0);
        format!("{topics:?}")
    }));
    for (kind, name) in [
        (TOPIC_RESOURCE, "kept"),
        (TOPIC_RESOURCE, "grown"),
        (BROKER_RESOURCE, ""),
        (GROUP_RESOURCE, "g"),
    ] {
        let request = describe_configs_request(kind, name, None);
        seen.push(script.send_unrecorded(4, &request, |response| {
            canonical_line(&format!("{:?}", response.results), 4)
        }));
    }
    let dynamic = describe_configs_request(
        BROKER_RESOURCE,
        "1",
        Some(&["log.retention.ms", "max.connections.per.ip"]),
    );
    seen.push(script.send_unrecorded(4, &dynamic, |response| {
        canonical_line(&format!("{:?}", response.results), 4)
    }));
    let resources = ListConfigResourcesRequest::default();
    seen.push(script.send_unrecorded(1, &resources, |response| {
        format!("{:?}", response.config_resources)
    }));
    let features = ApiVersionsRequest {
        client_software_name: "rig".into(),
        client_software_version: "1".into(),
        ..ApiVersionsRequest::default()
    };
    seen.push(script.send_unrecorded(4, &features, |response| {
        format!("{:?}", response.finalized_features)
    }));
    seen
}

fn populate_metadata(script: &mut RequestScript) {
    script.create_topic(
        "kept",
        3,
        &[
            ("retention.ms", "1234567"),
            ("cleanup.policy", "compact,delete"),
        ],
    );
    script.create_topic("grown", 1, &[]);
    script.create_topic("gone", 1, &[("retention.ms", "1")]);
    let topic = CreatePartitionsTopic {
        name: "grown".into(),
        count: 4,
        assignments: None,
        ..CreatePartitionsTopic::default()
    };
    let grow = CreatePartitionsRequest {
        topics: vec![topic],
        timeout_ms: 30_000,
        ..CreatePartitionsRequest::default()
    };
    script.send_unrecorded(3, &grow, |response| {
        assert_eq!(response.results[0].error_code, 0)
    });
    let delete = DeleteTopicsRequest {
        topic_names: vec!["gone".into()],
        timeout_ms: 30_000,
        ..DeleteTopicsRequest::default()
    };
    script.send_unrecorded(5, &delete, |response| {
        assert_eq!(response.responses[0].error_code, 0)
    });
    alter_configs(
        script,
        TOPIC_RESOURCE,
        "grown",
        &[("segment.bytes", OP_SET, Some("2000000"))],
    );
    alter_configs(
        script,
        TOPIC_RESOURCE,
        "kept",
        &[("retention.ms", OP_DELETE, None)],
    );
    alter_configs(
        script,
        BROKER_RESOURCE,
        "",
        &[("log.retention.ms", OP_SET, Some("70000"))],
    );
    alter_configs(
        script,
        BROKER_RESOURCE,
        "1",
        &[("max.connections.per.ip", OP_SET, Some("1000"))],
    );
    alter_configs(
        script,
        GROUP_RESOURCE,
        "g",
        &[("consumer.session.timeout.ms", OP_SET, Some("50000"))],
    );
}

#[test]
fn metadata_survives_clean_shutdown_and_kill() {
    let mut node = ThalwegTestNode::start("restart");
    let mut script = RequestScript::new(&node.address());
    populate_metadata(&mut script);
    let first = new_producer_id(&mut script);
    let before = visible_metadata(&node.address());
    assert!(
        before[0].contains("kept") && !before[0].contains("gone"),
        "{}",
        before[0]
    );
    node.restart();
    assert_eq!(
        visible_metadata(&node.address()),
        before,
        "after a clean shutdown"
    );
    let second = new_producer_id(&mut RequestScript::new(&node.address()));
    node.kill_and_restart();
    assert_eq!(visible_metadata(&node.address()), before, "after a kill");
    let third = new_producer_id(&mut RequestScript::new(&node.address()));
    assert!(
        first < second && second < third,
        "producer IDs should never be reused: {first}, {second}, {third}"
    );
}

#[test]
fn connection_limit_takes_effect_without_restart() {
    let mut node = ThalwegTestNode::start("limits");
    let mut script = RequestScript::new(&node.address());
    alter_configs(
        &mut script,
        BROKER_RESOURCE,
        "",
        &[("max.connections.per.ip", OP_SET, Some("1"))],
    );
    assert!(
        !ReconnectingConnection::new(&node.address()).is_responsive(),
        "the script's connection should use up the limit of one"
    );
    alter_configs(
        &mut script,
        BROKER_RESOURCE,
        "1",
        &[("max.connections.per.ip", OP_SET, Some("2"))],
    );
    assert!(
        ReconnectingConnection::new(&node.address()).is_responsive(),
        "a per-broker config should override the cluster-wide default"
    );
    drop(script);
    node.restart();
    let mut open = [
        ReconnectingConnection::new(&node.address()),
        ReconnectingConnection::new(&node.address()),
        ReconnectingConnection::new(&node.address()),
    ];
    assert_eq!(
        open.each_mut().map(ReconnectingConnection::is_responsive),
        [true, true, false],
        "the limit should still apply after a restart"
    );
}

#[test]
fn topic_defaults_take_effect_without_restart() {
    let node = ThalwegTestNode::start("defaults");
    let mut script = RequestScript::new(&node.address());
    script.create_topic("t", 1, &[]);
    alter_configs(
        &mut script,
        BROKER_RESOURCE,
        "",
        &[("message.max.bytes", OP_SET, Some("100"))],
    );
    assert_eq!(
        produce_error_code(&mut script),
        types::ErrorCode::MessageTooLarge.code()
    );
    alter_configs(
        &mut script,
        BROKER_RESOURCE,
        "1",
        &[("message.max.bytes", OP_SET, Some("1000"))],
    );
    assert_eq!(produce_error_code(&mut script), 0);
    alter_configs(
        &mut script,
        TOPIC_RESOURCE,
        "t",
        &[("max.message.bytes", OP_SET, Some("100"))],
    );
    assert_eq!(
        produce_error_code(&mut script),
        types::ErrorCode::MessageTooLarge.code()
    );
}

fn produce_error_code(script: &mut RequestScript) -> i16 {
    let request = crate::produce::produce_request(
        script,
        9,
        "t",
        vec![(0, Some(crate::batches::plain_batch(5)))],
    );
    script.send_unrecorded(9, &request, |response| {
        response.responses[0].partition_responses[0].error_code
    })
}
