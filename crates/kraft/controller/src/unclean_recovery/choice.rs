//! Chooses a leader from the replicas' log reports.
//!
//! A *witness* is a replica that had all committed records when the partition stopped committing, and that has not
//! reported a loss since. Electing a witness, or a log that extends a witness's log, loses nothing unless the witness
//! was damaged without noticing. A second witness covers that case.

use crate::log_report::{LogCondition, LogReport};
use types::{NodeId, Offset};

/// The state of a replica's broker and log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// The replica can lead, and its broker sends log reports.
    Online,
    /// The replica can lead, but its broker is an Apache Kafka broker, which sends no log reports.
    OnlineWithoutReports,
    /// The broker has registered, and has not been unfenced yet.
    Starting,
    /// The broker is fenced, but the controller heard from it recently or became active recently.
    RecentlySeen,
    /// The broker has been absent for a long time, or the log directory is offline.
    Offline,
}

/// The controller's view of one replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplicaState<'r> {
    pub(super) node: NodeId,
    pub(super) presence: Presence,
    pub(super) is_witness: bool,
    /// Whether the replica has reported that it lost committed records.
    pub(super) has_lost_records: bool,
    pub(super) report: Option<&'r LogReport>,
}

impl<'r> ReplicaState<'r> {
    pub(super) fn can_lead(&self) -> bool {
        matches!(
            self.presence,
            Presence::Online | Presence::OnlineWithoutReports
        )
    }

    /// Returns whether the replica can lead, and has reported neither damage nor a crash.
    pub(super) fn is_intact(&self) -> bool {
        self.electable_log()
            .is_some_and(|report| report.condition == LogCondition::Intact)
    }

    fn is_unreadable(&self) -> bool {
        self.report
            .is_some_and(|report| report.condition == LogCondition::Unreadable)
    }

    /// Returns the replica's log if the replica can be elected on the basis of its report.
    pub(super) fn electable_log(&self) -> Option<&'r LogReport> {
        self.report.filter(|report| {
            self.can_lead() && !self.is_unreadable() && report.condition != LogCondition::Absent
        })
    }
}

/// The best leader so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Choice {
    pub(super) leader: NodeId,
    /// The replicas that may have more records and are worth a bounded wait.
    pub(super) awaited: Vec<NodeId>,
}

/// The reason why no replica can be elected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryBlocker {
    /// No available replica is known to have all committed records, and these replicas have not reported their logs.
    UnreportedReplicas(Vec<NodeId>),
    /// No replica is known to have all committed records, and these run on Apache Kafka brokers, which never report.
    KafkaReplicas(Vec<NodeId>),
    /// This replica cannot lead, and it had committed records up to this offset, which the available replicas lack.
    MissingRecords(NodeId, Offset),
    /// Every replica's log is too damaged to open.
    NoReadableLog,
}

impl std::fmt::Display for RecoveryBlocker {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let list = |nodes: &[NodeId]| {
            nodes
                .iter()
                .map(NodeId::to_string)
                .collect::<Vec<_>>()
                .join(", ")
        };
        match self {
            Self::KafkaReplicas(nodes) => {
                let nodes = list(nodes);
                write!(
                    out,
                    "the Apache Kafka brokers {nodes} cannot report their logs, so the most complete log is unknown; \
                     copy their partition directories first: `thalweg cluster elect --unclean` elects a leader, and \
                 destroys the records that only the other replicas have"
                )
            }
            Self::UnreportedReplicas(nodes) => {
                let nodes = list(nodes);
                write!(
                    out,
                    "waiting for the replicas on brokers {nodes}, which may have the most complete log"
                )
            }
            Self::MissingRecords(node, end) => {
                write!(
                    out,
                    "only the unavailable replica on broker {node} has the committed records up to offset {end}"
                )
            }
            Self::NoReadableLog => write!(out, "every replica's log is too damaged to open"),
        }
    }
}

/// Chooses the replica with the most complete log. Ties go to the earlier entry of `replicas`. If `is_unclean` is set,
/// the operator has accepted data loss, so any replica that can lead is acceptable.
pub(super) fn choose(
    replicas: &[ReplicaState<'_>],
    is_unclean: bool,
) -> Result<Choice, RecoveryBlocker> {
    let witnesses = replicas
        .iter()
        .filter(|replica| replica.is_witness && replica.electable_log().is_some())
        .count();
    let unreported = || {
        replicas
            .iter()
            .filter(|replica| replica.electable_log().is_none() && !replica.is_unreadable())
    };
    let mut unreported_online = unreported().filter(|replica| replica.can_lead());
    let unreported_witness = unreported_online.clone().find(|replica| replica.is_witness);
    let best = most_complete(replicas);
    let leader = if witnesses > 0 || unreported().next().is_none() {
        best
    } else if is_unclean {
        let undamaged = best.filter(|best| !best.has_lost_records);
        unreported_witness
            .or(undamaged)
            .or_else(|| unreported_online.next())
            .or(best)
    } else {
        unreported_witness.or_else(|| only_kafka_copy(replicas))
    };
    let Some(leader) = leader else {
        let nodes: Vec<NodeId> = unreported().map(|replica| replica.node).collect();
        return Err(if nodes.is_empty() {
            RecoveryBlocker::NoReadableLog
        } else if unreported().all(|replica| replica.presence == Presence::OnlineWithoutReports) {
            RecoveryBlocker::KafkaReplicas(nodes)
        } else {
            RecoveryBlocker::UnreportedReplicas(nodes)
        });
    };
    if let Some(log) = leader.report.filter(|_| !is_unclean && witnesses < 2) {
        let unavailable = replicas
            .iter()
            .filter(|replica| replica.electable_log().is_none());
        let mut committed =
            unavailable.filter_map(|replica| Some((replica.node, replica.report?.high_watermark)));
        if let Some((node, end)) = committed.find(|(_, end)| *end > log.log_end) {
            return Err(RecoveryBlocker::MissingRecords(node, end));
        }
    }
    let is_awaited = |replica: &&ReplicaState<'_>| match replica.presence {
        Presence::Online => true,
        Presence::Starting => witnesses < 2,
        Presence::RecentlySeen => witnesses < 2 && !is_unclean,
        Presence::OnlineWithoutReports | Presence::Offline => false,
    };
    let mut awaited: Vec<NodeId> = unreported()
        .filter(is_awaited)
        .map(|replica| replica.node)
        .collect();
    if is_unclean
        && awaited == [leader.node]
        && replicas.iter().filter(|replica| replica.can_lead()).count() == 1
    {
        // There is no other log to compare with.
        awaited.clear();
    }
    Ok(Choice {
        leader: leader.node,
        awaited,
    })
}

/// Returns the replica on an Apache Kafka broker if all other replicas have reported that they have no records.
fn only_kafka_copy<'a, 'r>(replicas: &'a [ReplicaState<'r>]) -> Option<&'a ReplicaState<'r>> {
    let mut copies = replicas.iter().filter(|one| {
        one.electable_log()
            .is_none_or(|log| log.log_end > Offset::ZERO)
    });
    let first = copies.next()?;
    (first.presence == Presence::OnlineWithoutReports && copies.next().is_none()).then_some(first)
}

/// Returns the electable replica with the most complete log.
///
/// The latest leader epoch alone does not identify that log. A leader can commit records of an earlier epoch without
/// writing in its own epoch, while a former leader holds uncommitted records of an epoch in between. A log therefore
/// wins against a witness only if it extends the witness's log.
fn most_complete<'a, 'r>(replicas: &'a [ReplicaState<'r>]) -> Option<&'a ReplicaState<'r>> {
    let latest = |is_included: &dyn Fn(&ReplicaState<'r>, &LogReport) -> bool| {
        let logs = replicas
            .iter()
            .filter_map(|replica| Some((replica, replica.electable_log()?)));
        let included = logs.filter(|(replica, log)| is_included(replica, log));
        included.reduce(|best, next| {
            if next.1.is_ahead_of(best.1) {
                next
            } else {
                best
            }
        })
    };

    // Every witness has all committed records, so a corrupt epoch need not decide between them.
    let plausible = latest(&|replica, log| replica.is_witness && !log.ends_in_unknown_epoch());
    let best_witness = plausible.or_else(|| latest(&|replica, _| replica.is_witness));
    let Some((witness, base)) = best_witness else {
        return latest(&|_, _| true).map(|(replica, _)| replica);
    };

    // A log with an earlier start offset would bring back deleted records. Accept that only if the witness has
    // demonstrably lost committed records.
    let is_acceptable =
        |log: &LogReport| log.log_start >= base.log_start || log.high_watermark > base.log_end;
    // A mirror truncates committed records, so a longer log that ends in mirrored ones may have missed a rollback.
    let is_mirrored = |log: &LogReport| {
        log.epochs
            .last()
            .is_some_and(|(last, _)| log.leader_epoch.is_past_cluster_gap(*last))
    };
    let longer = latest(&|_, log| log.extends(base) && is_acceptable(log) && !is_mirrored(log));
    Some(longer.map_or(witness, |(replica, _)| replica))
}

#[cfg(test)]
mod tests {
    use super::{LogCondition, LogReport, NodeId, Offset, Presence, ReplicaState, choose};
    use types::{LeaderEpoch, Uuid};

    /// Chooses between two logs. The first ends in an epoch that the partition has not had, and is no longer than the
    /// second.
    fn choose_with_unknown_epoch(are_witnesses: bool) -> NodeId {
        let report = |last_epoch| LogReport {
            partition: (Uuid(7), 0),
            leader_epoch: LeaderEpoch(12),
            condition: LogCondition::Recovered,
            log_start: Offset::ZERO,
            log_end: Offset(20),
            high_watermark: Offset::ZERO,
            epochs: vec![
                (LeaderEpoch(6), Offset::ZERO),
                (LeaderEpoch(last_epoch), Offset(10)),
            ],
        };
        let reports = [report(8 + LeaderEpoch::CLUSTER_GAP), report(8)];

        let replicas = [(1, &reports[0]), (2, &reports[1])].map(|(node, report)| ReplicaState {
            node: NodeId(node),
            presence: Presence::Online,
            is_witness: are_witnesses,
            has_lost_records: false,
            report: Some(report),
        });

        choose(&replicas, false).unwrap().leader
    }

    /// Regression test, found by the simulator: the log with the corrupt epoch won, and the other was truncated.
    #[test]
    fn corrupt_leader_epoch_does_not_win_against_a_witness() {
        assert_eq!(choose_with_unknown_epoch(true), NodeId(2));
    }

    /// A recovery of the metadata leaves no witnesses.
    #[test]
    fn records_of_a_forgotten_cutover_win_the_election() {
        assert_eq!(choose_with_unknown_epoch(false), NodeId(1));
    }

    #[test]
    fn replica_that_missed_the_rollback_of_a_mirror_is_not_elected() {
        for (epoch, leader) in [(1, 2), (2 * LeaderEpoch::CLUSTER_GAP, 1)] {
            let reports = [10, 40].map(|end| LogReport {
                partition: (Uuid(7), 0),
                leader_epoch: LeaderEpoch(epoch),
                condition: LogCondition::Intact,
                log_start: Offset::ZERO,
                log_end: Offset(end),
                high_watermark: Offset(end),
                epochs: vec![(LeaderEpoch(0), Offset::ZERO)],
            });
            let replicas =
                [(1, &reports[0]), (2, &reports[1])].map(|(node, report)| ReplicaState {
                    node: NodeId(node),
                    presence: Presence::Online,
                    is_witness: node == 1,
                    has_lost_records: false,
                    report: Some(report),
                });
            assert_eq!(choose(&replicas, false).unwrap().leader, NodeId(leader));
        }
    }
}
