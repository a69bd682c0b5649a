//! Which log dir each replica is in (KIP-858).

use crate::{Controller, Decision, VersionedRecord};
use protocol::messages::assign_replicas_to_dirs_request::AssignReplicasToDirsRequest;
use protocol::messages::assign_replicas_to_dirs_response::{self as answer, AssignReplicasToDirsResponse};
use protocol::messages::partition_change_record::PartitionChangeRecord;
use protocol::metadata_record::MetadataRecord;
use types::{BrokerEpoch, ErrorCode, NodeId, Refusal, Uuid};

/// Puts the replicas of `node` that `records` make, and that are in no log dir yet, where `choose` says. In KIP-858 the
/// broker says so when it has made them. One that shares its process with the controller can say it at once, and then
/// no start has to guess where a replica may be that the broker had not come to speak of.
pub fn place_replicas(records: &mut [VersionedRecord], node: NodeId, mut choose: impl FnMut() -> Option<Uuid>) {
    for (record, _) in records {
        let MetadataRecord::Partition(partition) = record else { continue };
        // Of a metadata.version below 3.7-IV2 there are none.
        for (replica, directory) in partition.replicas.iter().zip(&mut partition.directories) {
            if *replica == node.0 && directory.is_open_dir() {
                *directory = choose().unwrap_or(*directory);
            }
        }
    }
}

impl Controller {
    /// AssignReplicasToDirs: notes in which log dirs a broker has its replicas. A replica that is noted there already
    /// needs no record, and a metadata.version without log dirs has none.
    ///
    /// # Errors
    /// When the broker's epoch is not its current one.
    pub fn assign_directories(
        &self,
        request: &AssignReplicasToDirsRequest,
    ) -> Result<Decision<AssignReplicasToDirsResponse>, Refusal> {
        let node = NodeId(request.broker_id);
        self.check_broker(node, BrokerEpoch(request.broker_epoch))?;
        let mut records = Vec::new();
        let directories = request.directories.iter().map(|directory| {
            let topics = directory.topics.iter().map(|topic| {
                let partitions = topic.partitions.iter().map(|partition| {
                    let index = partition.partition_index;
                    let error_code = match self.assigned(node, topic.topic_id, index, directory.id) {
                        Ok(record) => {
                            records.extend(record);
                            ErrorCode::None
                        }
                        Err(code) => code,
                    };
                    let error_code = error_code.code();
                    answer::PartitionData { partition_index: index, error_code, ..Default::default() }
                });
                answer::TopicData { topic_id: topic.topic_id, partitions: partitions.collect(), ..Default::default() }
            });
            answer::DirectoryData { id: directory.id, topics: topics.collect(), ..Default::default() }
        });
        let directories = directories.collect();
        Ok(Decision { records, reply: AssignReplicasToDirsResponse { directories, ..Default::default() } })
    }

    /// The record that puts a replica of `node` into `directory`, if one is needed.
    fn assigned(
        &self,
        node: NodeId,
        topic: Uuid,
        index: i32,
        directory: Uuid,
    ) -> Result<Option<VersionedRecord>, ErrorCode> {
        let topic = self.image.topics().by_id(topic).ok_or(ErrorCode::UnknownTopicId)?;
        let partition = topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        if !partition.replicas.contains(&node) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        if !self.version().has_directories() || partition.directory_of(node) == directory {
            return Ok(None);
        }
        let directories: Vec<Uuid> = partition
            .replicas
            .iter()
            .map(|replica| if *replica == node { directory } else { partition.directory_of(*replica) })
            .collect();
        let record = PartitionChangeRecord {
            partition_id: index,
            topic_id: topic.id(),
            directories: Some(directories),
            ..PartitionChangeRecord::default()
        };
        Ok(Some((record.into(), self.version().partition_version())))
    }
}
