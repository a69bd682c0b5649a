//! Finds the partitions whose transactions a restore may show in part.
//!
//! Each partition has its own recovery point, and a log does not say which other partitions a transaction had. A
//! transaction is certainly complete only if it ended at a time up to which all partitions are restored.

use crate::capture::SCHEMAS_TOPIC;
use crate::format::Backup;
use crate::recovery::{LastTransaction, RecoveredLog};
use std::collections::BTreeMap;
use types::Uuid;

impl Backup {
    /// Returns the names of the partitions that have a transaction which may be incomplete in the recovered `logs`.
    #[must_use]
    pub fn partitions_with_partial_transactions(
        &self,
        logs: &BTreeMap<(Uuid, i32), RecoveredLog>,
    ) -> Vec<String> {
        let mut complete_at_ms = self.complete_at_ms();
        let mut partitions = Vec::new();

        // The transactions of the schema registry have no other partition.
        let topics = self.topics.iter();
        for topic in topics.filter(|topic| topic.name != SCHEMAS_TOPIC) {
            for (index, partition) in (0..).zip(&topic.partitions) {
                let log = &logs[&(topic.id, index)];
                if log.end < partition.high_watermark {
                    complete_at_ms = complete_at_ms.min(log.last_timestamp_ms().unwrap_or(0));
                }
                partitions.push((&topic.name, index, log.last_transaction));
            }
        }
        if partitions.len() < 2 {
            return Vec::new();
        }

        partitions
            .into_iter()
            .filter(|(_, _, last)| *last >= LastTransaction::EndedAt(complete_at_ms))
            .map(|(topic, index, _)| format!("{topic}-{index}"))
            .collect()
    }
}
