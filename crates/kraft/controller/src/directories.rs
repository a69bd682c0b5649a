//! Tracks the log directory of each replica (KIP-858).

use crate::load_report::LoadReport;
use crate::log_report::LogReport;
use crate::partition_change::PartitionChangeSpec;
use crate::{Controller, ControllerResult, VersionedRecord};
use metadata::{PartitionRegistration, TopicImage};
use protocol::custom_tagged_fields::{EXTENDED_LOG_REPORTS_TAG, LOAD_REPORT_TAG, LOG_REPORTS_TAG};
use protocol::messages::assign_replicas_to_dirs_request::{AssignReplicasToDirsRequest, TopicData};
use protocol::messages::assign_replicas_to_dirs_response::{
    self as response, AssignReplicasToDirsResponse,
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
        let epoch = BrokerEpoch(request.broker_epoch);
        self.check_broker(node, epoch)?;

        if request.directories.is_empty()
            && let Some(bytes) = request.unknown_tags.get(LOG_REPORTS_TAG)
        {
            let mut reports = LogReport::decode_all(bytes)?;
            // The extended reports go last, because the last report for a partition takes precedence.
            let extended = request.unknown_tags.get(EXTENDED_LOG_REPORTS_TAG);
            reports.extend(LogReport::decode_all(extended.unwrap_or_default())?);

            return Ok(ControllerResult {
                records: self.handle_log_reports(node, epoch, reports),
                response: AssignReplicasToDirsResponse::default(),
            });
        }

        if let Some(bytes) = request.unknown_tags.get(LOAD_REPORT_TAG) {
            self.load_reports.insert(node, LoadReport::decode(bytes)?);
        }

        Ok(self.assign_listed_replicas(node, request))
    }

    /// Assigns each replica that `request` lists to its directory. The response has the same layout as the request.
    fn assign_listed_replicas(
        &self,
        node: NodeId,
        request: &AssignReplicasToDirsRequest,
    ) -> ControllerResult<AssignReplicasToDirsResponse> {
        let mut records = Vec::new();
        let mut response = AssignReplicasToDirsResponse::default();

        for directory in &request.directories {
            let mut topics = Vec::new();
            for topic in &directory.topics {
                topics.push(self.assign_topic_replicas(node, directory.id, topic, &mut records));
            }

            response.directories.push(response::DirectoryData {
                id: directory.id,
                topics,
                ..Default::default()
            });
        }

        ControllerResult { records, response }
    }

    /// Adds the records that assign the listed replicas of `node` to `directory`. Returns the result of each partition.
    fn assign_topic_replicas(
        &self,
        node: NodeId,
        directory: Uuid,
        topic: &TopicData,
        records: &mut Vec<VersionedRecord>,
    ) -> response::TopicData {
        let mut partitions = Vec::new();

        for partition in &topic.partitions {
            let index = partition.partition_index;
            let mut result = response::PartitionData {
                partition_index: index,
                ..Default::default()
            };

            match self.directory_assignment_record(node, topic.topic_id, index, directory) {
                Ok(record) => records.extend(record),
                Err(code) => result.error_code = code.code(),
            }
            partitions.push(result);
        }

        response::TopicData {
            topic_id: topic.topic_id,
            partitions,
            ..Default::default()
        }
    }

    /// Returns the record that assigns a replica of `node` to `directory`, if one is needed.
    fn directory_assignment_record(
        &self,
        node: NodeId,
        topic_id: Uuid,
        index: i32,
        directory: Uuid,
    ) -> Result<Option<VersionedRecord>, ErrorCode> {
        let topic = self
            .image
            .topics()
            .by_id(topic_id)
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

        let change = if directory == Uuid::LOST_DIR {
            self.take_replica_offline(topic, partition, node)
        } else {
            None
        };

        // The record lists the directories of all replicas, in their order.
        let mut directories = Vec::new();
        for replica in &partition.replicas {
            if *replica == node {
                directories.push(directory);
            } else {
                directories.push(partition.directory_of(*replica));
            }
        }
        let record = PartitionChangeRecord {
            directories: Some(directories),
            ..change.unwrap_or_default()
        };

        Ok(Some(self.partition_record((topic.id(), index), record)))
    }

    /// Returns the change that takes ISR membership and leadership from the replica on `node`, if anything changes.
    fn take_replica_offline(
        &self,
        topic: &TopicImage,
        partition: &PartitionRegistration,
        node: NodeId,
    ) -> Option<PartitionChangeRecord> {
        let spec = PartitionChangeSpec {
            offline: vec![node],
            ..PartitionChangeSpec::default()
        };
        let can_lead = |other: NodeId| other != node && self.can_lead(partition, other);

        let (_, record) = self.build_partition_change(topic, partition, spec, can_lead)?;
        Some(record)
    }
}
