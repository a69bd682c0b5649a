//! Handles disk reports: records which log directories are demoted, and moves leaders and ISRs away from them.
//!
//! A broker with a demoted directory reports every second, and each report produces the next batch of partition
//! changes from the current metadata. That also covers new partitions, ISRs that have grown, and the unfinished work
//! of a previous controller.

use crate::disk_report::DiskReport;
use crate::partition_change::PartitionChangeSpec;
use crate::{Controller, ControllerResult, VersionedRecord};
use metadata::{Demotion, DemotionReason, PartitionRegistration, TopicImage};
use protocol::messages::assign_replicas_to_dirs_request::AssignReplicasToDirsRequest;
use protocol::messages::assign_replicas_to_dirs_response::AssignReplicasToDirsResponse;
use protocol::messages::partition_change_record::PartitionChangeRecord;
use std::collections::{BTreeMap, BTreeSet};
use types::{ApiError, BrokerEpoch, MonotonicTime, NodeId};

impl Controller {
    /// Handles an AssignReplicasToDirs request that carries the encoded disk report `report` instead of assignments.
    pub(crate) fn report_disks(
        &mut self,
        now: MonotonicTime,
        request: &AssignReplicasToDirsRequest,
        report: &[u8],
    ) -> Result<ControllerResult<AssignReplicasToDirsResponse>, ApiError> {
        let node = NodeId(request.broker_id);
        self.check_broker(node, BrokerEpoch(request.broker_epoch))?;
        let report = DiskReport::decode(report)?;

        Ok(ControllerResult {
            records: self.demotion_records(now, node, &report),
            response: AssignReplicasToDirsResponse::default(),
        })
    }

    /// Returns the record that changes the demotions of `node`, or else the partition changes that they call for.
    fn demotion_records(
        &mut self,
        now: MonotonicTime,
        node: NodeId,
        report: &DiskReport,
    ) -> Vec<VersionedRecord> {
        let Some(broker) = self.image.broker(node) else {
            return Vec::new();
        };
        // A Kafka controller that became active could never end a demotion.
        if broker.is_fenced() || self.may_have_kafka_controller() {
            return Vec::new();
        }

        let current: BTreeSet<Demotion> = broker.demotions().collect();
        let next = self.disk_health.on_report(now, node, report, &current);

        // Partition changes are computed from the demotions in the image, so they follow with the next report.
        if next != current {
            let version = self.metadata_version().registration_change_version();
            return vec![(broker.demotion_record(&next).into(), version)];
        }
        if current.is_empty() {
            return Vec::new();
        }

        self.image
            .topics()
            .partitions_on(&[node])
            .filter_map(|(topic, index, partition)| {
                let record = self.demote_replica(now, topic, partition, node)?;
                Some(self.partition_record((topic.id(), index), record))
            })
            .take(self.settings.partition_changes_per_batch)
            .collect()
    }

    /// Returns the partition's demoted replicas, each with its greatest reason.
    pub(crate) fn demoted_replicas(
        &self,
        partition: &PartitionRegistration,
    ) -> BTreeMap<NodeId, DemotionReason> {
        let mut demoted = BTreeMap::new();
        for node in partition.replicas.iter().copied() {
            if let Some(reason) = self.image.replica_demotion(partition, node) {
                demoted.insert(node, reason);
            }
        }
        demoted
    }

    /// Returns the change that takes leadership or ISR membership from the replica on `node`, if one is due.
    fn demote_replica(
        &self,
        now: MonotonicTime,
        topic: &TopicImage,
        partition: &PartitionRegistration,
        node: NodeId,
    ) -> Option<PartitionChangeRecord> {
        let has_alternative = partition.isr.len() > 1 && partition.isr.contains(&node);
        if !has_alternative || self.image.replica_demotion(partition, node).is_none() {
            return None;
        }

        // The other members may have failed, and this replica would then be the only one that can serve.
        let is_other_silent = |other: &NodeId| *other != node && self.is_silent(*other, now);
        if partition.isr.iter().any(is_other_silent) {
            return None;
        }

        let must_leave_isr =
            self.image
                .is_excluded_from_isr(topic, partition, &partition.isr, node);
        let mut spec = PartitionChangeSpec::default();
        if must_leave_isr {
            spec.offline.push(node);
        } else if partition.leader != node {
            return None;
        }

        // Every partition change elects a better leader, if the ISR has one.
        let (_, record) = self.change_partition(topic, partition, spec)?;
        Some(record)
    }
}
