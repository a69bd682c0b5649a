//! ElectLeaders, AlterPartitionReassignments, ListPartitionReassignments and UnregisterBroker, to the extent that a
//! single node can exercise them.

use crate::script::RequestScript;
use protocol::messages::add_raft_voter_request::AddRaftVoterRequest;
use protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};
use protocol::messages::list_partition_reassignments_request::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsTopics,
};
use protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use protocol::messages::unregister_broker_request::UnregisterBrokerRequest;
use protocol::messages::unregister_controller_request::UnregisterControllerRequest;

const TIMEOUT_MS: i32 = 30_000;

fn elect_leaders_request(
    election_type: i8,
    topic: &str,
    partitions: &[i32],
) -> ElectLeadersRequest<'static> {
    let named = TopicPartitions {
        topic: topic.to_owned().into(),
        partitions: partitions.to_vec(),
        ..TopicPartitions::default()
    };
    ElectLeadersRequest {
        election_type,
        topic_partitions: Some(vec![named]),
        timeout_ms: TIMEOUT_MS,
        ..ElectLeadersRequest::default()
    }
}

fn reassign_request(
    topic: &str,
    replicas: Option<Vec<i32>>,
) -> AlterPartitionReassignmentsRequest<'static> {
    let partitions = vec![ReassignablePartition {
        partition_index: 0,
        replicas,
        ..ReassignablePartition::default()
    }];
    AlterPartitionReassignmentsRequest {
        timeout_ms: TIMEOUT_MS,
        topics: vec![ReassignableTopic {
            name: topic.to_owned().into(),
            partitions,
            ..ReassignableTopic::default()
        }],
        ..AlterPartitionReassignmentsRequest::default()
    }
}

pub(crate) fn reassignment_steps(script: &mut RequestScript) {
    script.create_topic("moves", 2, &[]);
    script.step_all_versions("preferred", |_| elect_leaders_request(0, "moves", &[0, 1]));
    script.step_all_versions("unknown-partition", |_| {
        elect_leaders_request(0, "moves", &[7])
    });
    script.step_all_versions("unknown-topic", |_| {
        elect_leaders_request(0, "absent", &[0])
    });
    script.step_versions("unclean", 1..=2, |_| {
        elect_leaders_request(1, "moves", &[0])
    });
    script.step_versions("unknown-type", 1..=2, |_| {
        elect_leaders_request(7, "moves", &[0])
    });
    script.step_all_versions("same", |_| reassign_request("moves", Some(vec![1])));
    script.step_all_versions("cancel-nothing", |_| reassign_request("moves", None));
    script.step_all_versions("unknown-broker", |_| {
        reassign_request("moves", Some(vec![9]))
    });
    script.step_all_versions("twice", |_| reassign_request("moves", Some(vec![1, 1])));
    script.step_all_versions("no-replicas", |_| reassign_request("moves", Some(vec![])));
    script.step_all_versions("unknown-topic", |_| {
        reassign_request("absent", Some(vec![1]))
    });
    script.step_all_versions("all", |_| ListPartitionReassignmentsRequest {
        topics: None,
        timeout_ms: TIMEOUT_MS,
        ..ListPartitionReassignmentsRequest::default()
    });
    script.step_all_versions("named", |_| {
        let named = |name: &str| ListPartitionReassignmentsTopics {
            name: name.to_owned().into(),
            partition_indexes: vec![0, 7],
            ..ListPartitionReassignmentsTopics::default()
        };
        let topics = Some(vec![named("moves"), named("absent")]);
        ListPartitionReassignmentsRequest {
            topics,
            timeout_ms: TIMEOUT_MS,
            ..Default::default()
        }
    });
    script.step_all_versions("unknown", |_| UnregisterBrokerRequest {
        broker_id: 9,
        ..UnregisterBrokerRequest::default()
    });
    script.step_all_versions("unknown", |_| UnregisterControllerRequest {
        controller_id: 9,
        ..Default::default()
    });
    let cluster_id = Some("another".into());
    script.step_all_versions("another-cluster", |_| AddRaftVoterRequest {
        cluster_id: cluster_id.clone(),
        ..Default::default()
    });
    script.step_all_versions("another-cluster", |_| RemoveRaftVoterRequest {
        cluster_id: cluster_id.clone(),
        ..Default::default()
    });
}
