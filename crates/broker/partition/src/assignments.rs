//! The log dirs of replicas that the controller has yet to note (KIP-858). Each is told again until it has: a replica
//! whose dir is wrong in the metadata may not lead.

use parking_lot::Mutex;
use protocol::messages::assign_replicas_to_dirs_request::{
    AssignReplicasToDirsRequest, DirectoryData, PartitionData, TopicData,
};
use std::collections::BTreeMap;
use types::{NodeId, Uuid};

/// Replicas that the controller is told the log dirs of at once: their records share a batch.
const ASSIGNED_AT_ONCE: usize = 4_096;

/// A log dir, with the topic and the index of a replica in it.
type Assignment = (Uuid, Uuid, i32);

/// The newest log dir of each such replica, by its topic and index.
#[derive(Default)]
pub struct Assignments(Mutex<BTreeMap<(Uuid, i32), Uuid>>);

impl Assignments {
    /// `directory` is [`Uuid::LOST_DIR`] when it is not known, and not here.
    pub(super) fn add(&self, replica: (Uuid, i32), directory: Uuid) {
        self.0.lock().insert(replica, directory);
    }

    /// Requests that tell of all of them.
    pub fn requests(&self, node: NodeId, broker_epoch: i64) -> Vec<AssignReplicasToDirsRequest> {
        let mut all: Vec<Assignment> = self.0.lock().iter().map(|(key, dir)| (*dir, key.0, key.1)).collect();
        all.sort_unstable();
        let requests = all.chunks(ASSIGNED_AT_ONCE).map(|some| AssignReplicasToDirsRequest {
            broker_id: node.0,
            broker_epoch,
            directories: some.chunk_by(|one, next| one.0 == next.0).map(in_directory).collect(),
            ..AssignReplicasToDirsRequest::default()
        });
        requests.collect()
    }

    /// The controller has decided on a request. Replicas that have moved on meanwhile are told of again.
    pub fn settle(&self, request: &AssignReplicasToDirsRequest) {
        let mut open = self.0.lock();
        for (directory, topic) in request.directories.iter().flat_map(|dir| dir.topics.iter().map(|of| (dir.id, of))) {
            for replica in topic.partitions.iter().map(|partition| (topic.topic_id, partition.partition_index)) {
                if open.get(&replica) == Some(&directory) {
                    open.remove(&replica);
                }
            }
        }
    }
}

fn in_directory(some: &[Assignment]) -> DirectoryData {
    let partition = |(_, _, index): &Assignment| PartitionData { partition_index: *index, ..PartitionData::default() };
    let topics = some.chunk_by(|one, next| one.1 == next.1).map(|of_topic| TopicData {
        topic_id: of_topic[0].1,
        partitions: of_topic.iter().map(partition).collect(),
        ..TopicData::default()
    });
    DirectoryData { id: some[0].0, topics: topics.collect(), ..DirectoryData::default() }
}

#[cfg(test)]
mod tests {
    use super::Assignments;
    use super::NodeId;
    use super::Uuid;

    #[test]
    fn the_newest_log_dir_of_a_replica_is_told_until_the_controller_has_decided_on_it() {
        let (assignments, topic) = (Assignments::default(), Uuid(7));
        let told = || assignments.requests(NodeId(1), 5);
        assignments.add((topic, 0), Uuid(1_000));
        assignments.add((topic, 1), Uuid::LOST_DIR);
        let first = told();
        assert_eq!(told(), first, "its answer was lost");
        assignments.add((topic, 1), Uuid(2_000));
        assignments.settle(&first[0]);
        let second = told();
        assert_eq!(second[0].directories.iter().map(|dir| dir.id).collect::<Vec<_>>(), [Uuid(2_000)]);
        assignments.settle(&second[0]);
        assert_eq!(told(), []);
    }
}
