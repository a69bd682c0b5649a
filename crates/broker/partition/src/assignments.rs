//! Tracks the replica-to-directory assignments that the controller has not recorded yet (KIP-858). Each assignment is
//! resent until it is recorded, because a replica cannot become leader while the metadata lists the wrong log directory
//! for it.

use crate::keys::partition_key;
use parking_lot::Mutex;
use protocol::messages::assign_replicas_to_dirs_request::{
    AssignReplicasToDirsRequest, DirectoryData, PartitionData, TopicData,
};
use std::collections::BTreeMap;
use types::{NodeId, TopicIdPartition, Uuid};

/// The maximum number of replicas per AssignReplicasToDirs request. The limit is needed because the controller writes
/// all of a request's metadata records in one batch.
const MAX_REPLICAS_PER_REQUEST: usize = 4_096;

/// A replica and its log directory. Ordered by directory, topic and partition, which is how a request groups them.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ReplicaDirAssignment {
    directory: Uuid,
    replica: TopicIdPartition,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PendingAssignment {
    directory: Uuid,
    /// Whether a request has been built since the assignment was queued. An older request does not settle it, even with
    /// the same directory: a reassignment may have removed the replica and added it again after the controller handled
    /// that request.
    is_sent: bool,
}

/// The latest log directory of each pending replica, by topic ID and partition index.
#[derive(Default)]
pub struct PendingDirAssignments(Mutex<BTreeMap<TopicIdPartition, PendingAssignment>>);

impl PendingDirAssignments {
    /// Queues the assignment of `replica` to `directory`. Pass [`Uuid::LOST_DIR`] if the replica was in a missing log
    /// directory whose ID is unknown.
    pub(super) fn add(&self, replica: TopicIdPartition, directory: Uuid) {
        let assignment = PendingAssignment {
            directory,
            is_sent: false,
        };
        self.0.lock().insert(replica, assignment);
    }

    /// Builds the requests for all pending assignments. Do not call this while earlier requests are in flight.
    pub fn build_requests(
        &self,
        node: NodeId,
        broker_epoch: i64,
    ) -> Vec<AssignReplicasToDirsRequest> {
        let mut assignments = Vec::new();
        for (replica, pending) in self.0.lock().iter_mut() {
            pending.is_sent = true;
            assignments.push(ReplicaDirAssignment {
                directory: pending.directory,
                replica: *replica,
            });
        }
        assignments.sort_unstable();

        let mut requests = Vec::new();
        for batch in assignments.chunks(MAX_REPLICAS_PER_REQUEST) {
            let by_directory = batch.chunk_by(|a, b| a.directory == b.directory);
            requests.push(AssignReplicasToDirsRequest {
                broker_id: node.0,
                broker_epoch,
                directories: by_directory.map(to_directory_data).collect(),
                ..AssignReplicasToDirsRequest::default()
            });
        }

        requests
    }

    /// Removes the assignments of a request that the controller has processed. Those that were queued again in the
    /// meantime stay pending.
    pub fn mark_processed(&self, request: &AssignReplicasToDirsRequest) {
        let mut pending = self.0.lock();

        for directory in &request.directories {
            let settled = PendingAssignment {
                directory: directory.id,
                is_sent: true,
            };

            for topic in &directory.topics {
                for partition in &topic.partitions {
                    let replica = partition_key(topic.topic_id, partition.partition_index);
                    if pending.get(&replica) == Some(&settled) {
                        pending.remove(&replica);
                    }
                }
            }
        }
    }
}

/// Converts the sorted assignments of one directory. There must be at least one.
fn to_directory_data(assignments: &[ReplicaDirAssignment]) -> DirectoryData {
    let by_topic = assignments.chunk_by(|a, b| a.replica.topic_id == b.replica.topic_id);

    DirectoryData {
        id: assignments[0].directory,
        topics: by_topic.map(to_topic_data).collect(),
        ..DirectoryData::default()
    }
}

/// Converts the assignments of one topic in one directory. There must be at least one.
fn to_topic_data(assignments: &[ReplicaDirAssignment]) -> TopicData {
    let partitions = assignments.iter().map(|assignment| PartitionData {
        partition_index: assignment.replica.partition.0,
        ..PartitionData::default()
    });

    TopicData {
        topic_id: assignments[0].replica.topic_id,
        partitions: partitions.collect(),
        ..TopicData::default()
    }
}

#[cfg(test)]
mod tests {
    use super::NodeId;
    use super::PendingDirAssignments;
    use super::{Uuid, partition_key};

    #[test]
    fn log_dir_assignment_is_resent_until_controller_processes_it() {
        let (assignments, topic) = (PendingDirAssignments::default(), Uuid(7));
        let requests = || assignments.build_requests(NodeId(1), 5);
        assignments.add(partition_key(topic, 0), Uuid(1_000));
        assignments.add(partition_key(topic, 1), Uuid::LOST_DIR);
        let first = requests();
        assert_eq!(
            requests(),
            first,
            "an unacknowledged assignment should be resent"
        );
        assignments.add(partition_key(topic, 1), Uuid(2_000));
        assignments.mark_processed(&first[0]);
        let second = requests();
        assert_eq!(
            second[0]
                .directories
                .iter()
                .map(|dir| dir.id)
                .collect::<Vec<_>>(),
            [Uuid(2_000)]
        );
        assignments.mark_processed(&second[0]);
        assert_eq!(requests(), []);
    }

    #[test]
    fn assignment_that_is_queued_again_is_not_settled_by_the_request_in_flight() {
        let assignments = PendingDirAssignments::default();
        let replica = partition_key(Uuid(7), 0);
        assignments.add(replica, Uuid::LOST_DIR);
        let in_flight = assignments.build_requests(NodeId(1), 5);

        assignments.add(replica, Uuid::LOST_DIR);
        assignments.mark_processed(&in_flight[0]);

        assert_eq!(assignments.build_requests(NodeId(1), 5), in_flight);
    }
}
