//! The log reports that this broker must send to the controller. See `docs/rfcs/0003-damaged-replicas.md`.
//!
//! Reports are created by threads that may wait for a partition's lock, and sent by the heartbeat thread, which may
//! not. A report of damage is delivered once. The report of a leaderless partition is delivered to each new controller,
//! because controllers keep reports only in memory.

use crate::keys::id_and_index;
use controller::{LogCondition, LogReport, MAX_REPORTS_PER_REQUEST};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use types::{BrokerEpoch, LeaderEpoch, TopicIdPartition, Uuid};

/// The reports of this broker's replicas.
#[derive(Default)]
pub struct PendingLogReports(Mutex<Reports>);

#[derive(Default)]
struct Reports {
    /// The reports of the leaderless partitions.
    leaderless: BTreeMap<(Uuid, i32), LogReport>,
    /// The reports that the controller has not acknowledged.
    unsent: BTreeMap<(Uuid, i32), LogReport>,
    /// The controller epoch and the broker epoch in which the other reports were sent.
    sent_in: Option<(LeaderEpoch, BrokerEpoch)>,
}

impl Reports {
    /// Queues a report. A loss of records that has not been acknowledged yet remains part of it.
    fn queue(&mut self, mut report: LogReport) {
        if self.unsent.get(&report.partition).is_some_and(is_loss) {
            report.condition = LogCondition::Incomplete;
        }
        self.unsent.insert(report.partition, report);
    }
}

fn is_loss(report: &LogReport) -> bool {
    report.condition == LogCondition::Incomplete
}

impl PendingLogReports {
    /// Queues a report to be delivered once.
    pub(crate) fn send_once(&self, report: LogReport) {
        self.0.lock().queue(report);
    }

    /// Sets the report of a leaderless partition.
    pub(crate) fn set_leaderless(&self, report: LogReport) {
        let mut reports = self.0.lock();

        let previous = reports.leaderless.insert(report.partition, report.clone());
        if previous.as_ref() != Some(&report) {
            reports.queue(report);
        }
    }

    /// Stops reporting a partition to new controllers, because it has a leader or has left this node.
    pub(crate) fn clear_leaderless(&self, partition: TopicIdPartition) {
        self.0.lock().leaderless.remove(&id_and_index(partition));
    }

    /// Forgets the partitions of a deleted topic.
    pub(crate) fn remove_topic(&self, id: Uuid) {
        self.0
            .lock()
            .leaderless
            .extract_if((id, 0)..=(id, i32::MAX), |_, _| true)
            .for_each(drop);
    }

    /// Returns whether any report has not been acknowledged.
    pub fn has_unsent(&self) -> bool {
        !self.0.lock().unsent.is_empty()
    }

    /// Returns whether the controller has yet to learn that `partition`, or any partition if `None`, lost records.
    pub(crate) fn has_unsent_loss(&self, partition: Option<TopicIdPartition>) -> bool {
        let unsent = &self.0.lock().unsent;
        match partition {
            Some(partition) => unsent.get(&id_and_index(partition)).is_some_and(is_loss),
            None => unsent.values().any(is_loss),
        }
    }

    /// Returns the reports for the next request to the controller of `controller_epoch`.
    pub fn next_batch(
        &self,
        controller_epoch: LeaderEpoch,
        broker_epoch: BrokerEpoch,
    ) -> Vec<LogReport> {
        let reports = &mut *self.0.lock();

        // Controllers keep reports only in memory, so a new one needs those of the leaderless partitions again.
        let epochs = (controller_epoch, broker_epoch);
        if reports.sent_in != Some(epochs) {
            reports.sent_in = Some(epochs);
            for (partition, report) in &reports.leaderless {
                reports
                    .unsent
                    .entry(*partition)
                    .or_insert_with(|| report.clone());
            }
        }

        reports
            .unsent
            .values()
            .take(MAX_REPORTS_PER_REQUEST)
            .cloned()
            .collect()
    }

    /// Removes the reports that the controller has processed. Reports that have changed in the meantime stay queued.
    pub fn mark_processed(&self, batch: &[LogReport]) {
        let unsent = &mut self.0.lock().unsent;
        for report in batch {
            if unsent.get(&report.partition) == Some(report) {
                unsent.remove(&report.partition);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BrokerEpoch, LeaderEpoch, LogCondition, LogReport, PendingLogReports, Uuid};
    use crate::keys::partition_key;
    use types::Offset;

    fn report(condition: LogCondition, leader_epoch: i32) -> LogReport {
        let [log_start, log_end, high_watermark] = [Offset::ZERO; 3];
        let (partition, leader_epoch) = ((Uuid(7), 0), LeaderEpoch(leader_epoch));
        LogReport {
            partition,
            leader_epoch,
            condition,
            log_start,
            log_end,
            high_watermark,
            epochs: Vec::new(),
        }
    }

    #[test]
    fn loss_is_reported_until_acknowledged_and_leaderless_log_to_every_controller() {
        let reports = PendingLogReports::default();
        let deliver = |controller_epoch| {
            let batch = reports.next_batch(LeaderEpoch(controller_epoch), BrokerEpoch(5));
            reports.mark_processed(&batch);
            batch
        };
        reports.send_once(report(LogCondition::Incomplete, 1));
        reports.set_leaderless(report(LogCondition::Intact, 2));
        assert!(reports.has_unsent_loss(None));
        assert_eq!(deliver(1), [report(LogCondition::Incomplete, 2)]);
        reports.set_leaderless(report(LogCondition::Intact, 2));
        assert_eq!(deliver(1), []);
        assert_eq!(deliver(2), [report(LogCondition::Intact, 2)]);
        reports.clear_leaderless(partition_key(Uuid(7), 0));
        assert_eq!(deliver(3), []);
    }
}
