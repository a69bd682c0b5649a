//! Tracks the log directory of each replica (KIP-858).

use crate::load_report::LoadReport;
use crate::log_report::LogReport;
use crate::partition_change::PartitionChangeSpec;
use crate::{Controller, ControllerResult, VersionedRecord};
use protocol::custom_tagged_fields::{EXTENDED_LOG_REPORTS_TAG, LOAD_REPORT_TAG, LOG_REPORTS_TAG};
use protocol::messages::assign_replicas_to_dirs_request::AssignReplicasToDirsRequest;
use protocol::messages::assign_replicas_to_dirs_response::{
    self as answer, AssignReplicasToDirsResponse,
};
use protocol::messages::partition_change_record::PartitionChangeRecord;
use protocol::metadata_record::MetadataRecord;
use types::{ApiError, BrokerEpoch, ErrorCode, NodeId, Uuid};

/// For each new partition in `records`, assigns a log directory to the replica on `node` if that replica has none yet.
/// `choose` supplies the directory.
///
/// In KIP-858, a broker reports a replica's directory only after creating the replica. A broker that runs in the
/// controller's process instead chooses the directory in advance, so the metadata always says where its replicas are
/// stored, even right after a restart.
pub fn assign_replica_dirs(
    records: &mut [VersionedRecord],
    node: NodeId,
    mut choose: impl FnMut() -> Option<Uuid>,
) {
    for (record, _) in records {
        let MetadataRecord::Partition(partition) = record else {
            continue;
        };
        // Mirroring restates existing partitions, whose logs already have a directory.
        if partition.partition_epoch > 0 {
            continue;
        }
        // Before `metadata.version` 3.7-IV2 the directory list is empty.
        for (replica, directory) in partition.replicas.iter().zip(&mut partition.directories) {
            if *replica == node.0 && directory.is_open_dir() {
                *directory = choose().unwrap_or(*directory);
            }
        }
    }
}

impl Controller {
    /// Handles AssignReplicasToDirs, which records the log directories of a broker's replicas. No record is written if
    /// the assignment is unchanged or the `metadata.version` does not support directories. As in Kafka, a replica in
    /// the lost directory goes offline. A request without assignments may carry log reports or a load report instead.
    ///
    /// # Errors
    ///
    /// Fails if the broker is not registered, its epoch is stale, or a report is malformed.
    pub fn assign_directories(
        &mut self,
        request: &AssignReplicasToDirsRequest,
    ) -> Result<ControllerResult<AssignReplicasToDirsResponse>, ApiError> {
        let node = NodeId(request.broker_id);
        self.check_broker(node, BrokerEpoch(request.broker_epoch))?;
        if let Some(bytes) = request
            .unknown_tags
            .get(LOG_REPORTS_TAG)
            .filter(|_| request.directories.is_empty())
        {
            let mut reports = LogReport::decode_all(bytes)?;
            let extended = request.unknown_tags.get(EXTENDED_LOG_REPORTS_TAG);
            reports.extend(LogReport::decode_all(extended.unwrap_or_default())?);

            let records =
                self.handle_log_reports((node, BrokerEpoch(request.broker_epoch)), reports);
            return Ok(ControllerResult {
                records,
                response: AssignReplicasToDirsResponse::default(),
            });
        }
        if let Some(bytes) = request.unknown_tags.get(LOAD_REPORT_TAG) {
            self.load_reports.insert(node, LoadReport::decode(bytes)?);
        }
        let mut records = Vec::new();
        let directories = request.directories.iter().map(|directory| {
            let topics = directory.topics.iter().map(|topic| {
                let partitions = topic.partitions.iter().map(|partition| {
                    let index = partition.partition_index;
                    let error_code = match self.directory_assignment_record(
                        node,
                        topic.topic_id,
                        index,
                        directory.id,
                    ) {
                        Ok(record) => {
                            records.extend(record);
                            ErrorCode::None
                        }
                        Err(code) => code,
                    };
                    let error_code = error_code.code();
                    answer::PartitionData {
                        partition_index: index,
                        error_code,
                        ..Default::default()
                    }
                });
                answer::TopicData {
                    topic_id: topic.topic_id,
                    partitions: partitions.collect(),
                    ..Default::default()
                }
            });
            answer::DirectoryData {
                id: directory.id,
                topics: topics.collect(),
                ..Default::default()
            }
        });
        let directories = directories.collect();
        Ok(ControllerResult {
            records,
            response: AssignReplicasToDirsResponse {
                directories,
                ..Default::default()
            },
        })
    }

    /// Returns the record that assigns a replica of `node` to `directory`, if one is needed.
    fn directory_assignment_record(
        &self,
        node: NodeId,
        topic: Uuid,
        index: i32,
        directory: Uuid,
    ) -> Result<Option<VersionedRecord>, ErrorCode> {
        let topic = self
            .image
            .topics()
            .by_id(topic)
            .ok_or(ErrorCode::UnknownTopicId)?;
        let partition = topic
            .partition(index)
            .ok_or(ErrorCode::UnknownTopicOrPartition)?;
        if !partition.replicas.contains(&node) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        if !self.metadata_version().has_directories() || partition.directory_of(node) == directory {
            return Ok(None);
        }
        let directories: Vec<Uuid> = partition
            .replicas
            .iter()
            .map(|replica| {
                if *replica == node {
                    directory
                } else {
                    partition.directory_of(*replica)
                }
            })
            .collect();
        let take_offline = || {
            let spec = PartitionChangeSpec {
                offline: vec![node],
                ..PartitionChangeSpec::default()
            };
            self.build_partition_change(topic, partition, spec, |other| {
                other != node && self.can_lead(partition, other)
            })
        };
        let offline = (directory == Uuid::LOST_DIR).then(take_offline).flatten();
        let record = PartitionChangeRecord {
            partition_id: index,
            topic_id: topic.id(),
            directories: Some(directories),
            ..offline.map(|(_, record)| record).unwrap_or_default()
        };
        Ok(Some((
            record.into(),
            self.metadata_version().partition_version(),
        )))
    }
}
