//! ElectLeaders, AlterPartitionReassignments, ListPartitionReassignments and UnregisterBroker, to the extent that a
//! single node can exercise them.

use crate::script::Script;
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

fn elect(election_type: i8, topic: &str, partitions: &[i32]) -> ElectLeadersRequest<'static> {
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

fn reassign(topic: &str, replicas: Option<Vec<i32>>) -> AlterPartitionReassignmentsRequest<'static> {
    let partitions = vec![ReassignablePartition { partition_index: 0, replicas, ..ReassignablePartition::default() }];
    AlterPartitionReassignmentsRequest {
        timeout_ms: TIMEOUT_MS,
        topics: vec![ReassignableTopic { name: topic.to_owned().into(), partitions, ..ReassignableTopic::default() }],
        ..AlterPartitionReassignmentsRequest::default()
    }
}

pub(crate) fn moves(script: &mut Script) {
    script.topic("moves", 2, &[]);
    script.all("preferred", |_| elect(0, "moves", &[0, 1]));
    script.all("unknown-partition", |_| elect(0, "moves", &[7]));
    script.all("unknown-topic", |_| elect(0, "absent", &[0]));
    script.within("unclean", 1..=2, |_| elect(1, "moves", &[0]));
    script.within("unknown-type", 1..=2, |_| elect(7, "moves", &[0]));
    script.all("same", |_| reassign("moves", Some(vec![1])));
    script.all("cancel-nothing", |_| reassign("moves", None));
    script.all("unknown-broker", |_| reassign("moves", Some(vec![9])));
    script.all("twice", |_| reassign("moves", Some(vec![1, 1])));
    script.all("no-replicas", |_| reassign("moves", Some(vec![])));
    script.all("unknown-topic", |_| reassign("absent", Some(vec![1])));
    script.all("all", |_| ListPartitionReassignmentsRequest {
        topics: None,
        timeout_ms: TIMEOUT_MS,
        ..ListPartitionReassignmentsRequest::default()
    });
    script.all("named", |_| {
        let named = |name: &str| ListPartitionReassignmentsTopics {
            name: name.to_owned().into(),
            partition_indexes: vec![0, 7],
            ..ListPartitionReassignmentsTopics::default()
        };
        let topics = Some(vec![named("moves"), named("absent")]);
        ListPartitionReassignmentsRequest { topics, timeout_ms: TIMEOUT_MS, ..Default::default() }
    });
    script.all("unknown", |_| UnregisterBrokerRequest { broker_id: 9, ..UnregisterBrokerRequest::default() });
    script.all("unknown", |_| UnregisterControllerRequest { controller_id: 9, ..Default::default() });
    let cluster_id = Some("another".into());
    script.all("another-cluster", |_| AddRaftVoterRequest { cluster_id: cluster_id.clone(), ..Default::default() });
    script.all("another-cluster", |_| RemoveRaftVoterRequest { cluster_id: cluster_id.clone(), ..Default::default() });
}
