//! Unclean elections that an operator requests, and their dry run.

use crate::Controller;
use crate::log_report::{LogCondition, LogReport};
use crate::partition_change::{LastResort, LeaderElectionType, PartitionChangeSpec};
use crate::recovery_choice::{Presence, choose};
use metadata::{PartitionRegistration, TopicImage};
use protocol::messages::partition_change_record::PartitionChangeRecord;
use std::fmt::Write;
use types::{ApiError, ErrorCode, NodeId, Uuid};

impl Controller {
    /// Returns the outcome of an unclean election that an operator has requested.
    ///
    /// # Errors
    ///
    /// Fails while the reports of running brokers are outstanding, which normally takes a fraction of a second.
    pub(crate) fn choose_unclean_leader(
        &self,
        key: (Uuid, i32),
        partition: &PartitionRegistration,
    ) -> Result<LastResort, ApiError> {
        if !self.compares_logs(partition) {
            return Ok(LastResort::ByMetadata);
        }

        let mut replicas = self.replica_states(key, partition);
        // The operator wants a leader now, so do not wait for brokers that are still starting.
        replicas.retain(|replica| replica.presence != Presence::Starting);
        let Ok(choice) = choose(&replicas, LeaderElectionType::Unclean) else {
            // `ByMetadata` would fall back on Kafka's rules, which elect a replica whatever its log contains.
            return Ok(LastResort::Deferred);
        };

        match choice.awaited.first() {
            None => Ok(LastResort::Elect(choice.leader)),
            Some(node) => {
                let reason = format!(
                    "Broker {node} has not reported its log yet, so the most complete log is unknown. Retry the \
                     election. Stopping that broker elects one of the others, and destroys the records that only it has."
                );
                Err(ApiError::new(
                    ErrorCode::EligibleLeadersNotAvailable,
                    reason,
                ))
            }
        }
    }

    /// Returns the change that restarts a partition with an empty log, on a running broker that has lost the log
    /// directory of its replica. Returns `None` if there is no such broker, or if a replica with a log can lead.
    ///
    /// The replica's directory assignment is cleared, which tells its broker to create the log.
    pub(crate) fn restart_without_log(
        &self,
        topic: &TopicImage,
        index: i32,
        partition: &PartitionRegistration,
    ) -> Option<PartitionChangeRecord> {
        let mut nodes = partition.replicas.iter();
        let has_log = nodes.any(|node| self.can_lead(partition, *node));
        if has_log || self.disabled_checks.skip_restart_without_log.is_active() {
            return None;
        }

        let replicas = self.replica_states((topic.id(), index), partition);
        let chosen = replicas.iter().find(|replica| {
            replica.has_no_log() && self.can_lead_from(replica.node, Uuid::UNASSIGNED_DIR)
        });
        let leader = chosen?.node;

        let mut directories = partition.directories.clone();
        let position = partition.replicas.iter().position(|node| *node == leader)?;
        *directories.get_mut(position)? = Uuid::UNASSIGNED_DIR;

        // The old log no longer counts, so the new one starts outside the ISR and the ELR.
        let spec = PartitionChangeSpec {
            elect: LeaderElectionType::Unclean,
            last_resort: LastResort::Elect(leader),
            damaged: Some(leader),
            ..PartitionChangeSpec::default()
        };
        let (_, record) =
            self.build_partition_change(topic, partition, spec, |node| node == leader)?;
        Some(PartitionChangeRecord {
            directories: Some(directories),
            ..record
        })
    }

    /// Tells the operator what electing `leader` would remove.
    pub(crate) fn describe_unclean_election(
        &self,
        key: (Uuid, i32),
        partition: &PartitionRegistration,
        leader: NodeId,
    ) -> String {
        let replicas = self.replica_states(key, partition);
        let elected = replicas.iter().find(|replica| replica.node == leader);
        let elected = elected.expect("the leader should be one of the replicas");

        let mut text = match elected.report {
            Some(LogReport {
                condition: LogCondition::Absent,
                ..
            }) => format!(
                "broker {leader} would lead with an empty log, so all records would be lost"
            ),
            Some(log) if elected.is_witness => format!(
                "broker {leader} would lead. Its log ends at offset {}, and is not known to lack a committed record",
                log.log_end
            ),
            Some(log) => format!(
                "broker {leader} would lead. Its log ends at offset {}, and any later records would be lost",
                log.log_end
            ),
            None => format!(
                "broker {leader} would lead. Its log is unknown, and the records that it lacks would be lost"
            ),
        };

        for replica in &replicas {
            if !self.can_lead(partition, replica.node) && !replica.has_no_log() {
                let node = replica.node;
                write!(
                    text,
                    ". If broker {node} returns, it deletes the records that only it has"
                )
                .expect("writing to a string cannot fail");
            }
        }
        text
    }
}
