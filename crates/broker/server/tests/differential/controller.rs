//! The controller listener (KIP-919): the same admin requests sent directly to it, and the requests it rejects.

use crate::configs::{
    BROKER_RESOURCE, GROUP_RESOURCE, OP_SET, TOPIC_RESOURCE, describe_configs_request,
    incremental_alter_request, wait_for_config_changes,
};
use crate::script::RequestScript;
use protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use protocol::messages::describe_cluster_request::DescribeClusterRequest;
use protocol::messages::describe_quorum_request::{
    DescribeQuorumRequest, PartitionData, TopicData,
};
use protocol::messages::list_offsets_request::ListOffsetsRequest;
use protocol::messages::metadata_request::MetadataRequest;
use protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};

fn describe_quorum_request() -> DescribeQuorumRequest<'static> {
    let topic = TopicData {
        topic_name: "__cluster_metadata".into(),
        partitions: vec![PartitionData::default()],
        ..TopicData::default()
    };
    DescribeQuorumRequest {
        topics: vec![topic],
        ..DescribeQuorumRequest::default()
    }
}

/// Sends the test requests to the controller listener and records the responses in `script`. The controller's address
/// is looked up through the broker that `script` is connected to.
pub(crate) fn controller_steps(script: &mut RequestScript) {
    let address = script.send_unrecorded(2, &describe_quorum_request(), |response| {
        let listener = &response.nodes[0].listeners[0];
        format!("{}:{}", listener.host, listener.port)
    });
    let mut controller = RequestScript::new(&address);
    topic_steps(&mut controller);
    config_steps(&mut controller);
    crate::acls::acl_steps(&mut controller);
    for endpoint_type in [1, 2, 3] {
        controller.step_versions(&format!("endpoint-{endpoint_type}"), 1..=2, |_| {
            DescribeClusterRequest {
                endpoint_type,
                include_cluster_authorized_operations: true,
                ..DescribeClusterRequest::default()
            }
        });
    }
    controller.step_versions("endpoint-1", 0..=0, |_| DescribeClusterRequest::default());
    let partition = controller.send_unrecorded(2, &describe_quorum_request(), |response| {
        response.topics[0].partitions[0].leader_id
    });
    assert_eq!(partition, 1);
    controller.step_all_versions("same", |_| UpdateFeaturesRequest {
        feature_updates: vec![FeatureUpdateKey {
            feature: "metadata.version".into(),
            max_version_level: 33,
            ..FeatureUpdateKey::default()
        }],
        timeout_ms: 30_000,
        ..UpdateFeaturesRequest::default()
    });
    controller.step_all_versions("not-here", |_| MetadataRequest::default());
    controller.step_all_versions("not-here", |_| ListOffsetsRequest::default());
    let lines = controller.lines.into_iter();
    script
        .lines
        .extend(lines.map(|(label, version, line)| (format!("Controller.{label}"), version, line)));
}

fn topic_steps(controller: &mut RequestScript) {
    controller.step_all_versions("plain", |v| {
        let topic = CreatableTopic {
            name: format!("from-controller-v{v}").into(),
            num_partitions: 2,
            replication_factor: 1,
            ..CreatableTopic::default()
        };
        CreateTopicsRequest {
            topics: vec![topic],
            timeout_ms: 30_000,
            ..CreateTopicsRequest::default()
        }
    });
    controller.step_all_versions("more", |v| {
        let topic = CreatePartitionsTopic {
            name: format!("from-controller-v{}", v + 2).into(),
            count: 3,
            assignments: None,
            ..CreatePartitionsTopic::default()
        };
        CreatePartitionsRequest {
            topics: vec![topic],
            timeout_ms: 30_000,
            ..CreatePartitionsRequest::default()
        }
    });
    controller.step_versions("gone", 6..=6, |v| {
        let topic = DeleteTopicState {
            name: Some(format!("from-controller-v{v}").into()),
            ..DeleteTopicState::default()
        };
        DeleteTopicsRequest {
            topics: vec![topic],
            timeout_ms: 30_000,
            ..DeleteTopicsRequest::default()
        }
    });
}

fn config_steps(controller: &mut RequestScript) {
    controller.step_all_versions("topic", |_| {
        incremental_alter_request(
            TOPIC_RESOURCE,
            "from-controller-v7",
            &[("retention.ms", OP_SET, Some("5000"))],
        )
    });
    controller.step_all_versions("broker", |_| {
        incremental_alter_request(
            BROKER_RESOURCE,
            "1",
            &[("log.cleaner.backoff.ms", OP_SET, Some("15003"))],
        )
    });
    controller.step_all_versions("unknown-topic", |_| {
        incremental_alter_request(
            TOPIC_RESOURCE,
            "absent",
            &[("retention.ms", OP_SET, Some("5000"))],
        )
    });
    wait_for_config_changes(controller, "from-controller-v7");
    controller.step_all_versions("topic", |_| {
        describe_configs_request(
            TOPIC_RESOURCE,
            "from-controller-v7",
            Some(&["retention.ms"]),
        )
    });
    controller.step_all_versions("another-broker", |_| {
        describe_configs_request(BROKER_RESOURCE, "9", None)
    });
    controller.step_all_versions("group", |_| {
        describe_configs_request(GROUP_RESOURCE, "g", Some(&["consumer.session.timeout.ms"]))
    });
}
