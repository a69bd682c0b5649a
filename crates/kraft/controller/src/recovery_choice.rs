//! Chooses a leader from the replicas' log reports.
//!
//! A *witness* is a replica that had all committed records when the partition stopped committing, and that has not
//! reported a loss since. Electing a witness, or a log that extends a witness's log, loses nothing unless the witness
//! was damaged without noticing. A second witness covers that case.

use crate::log_report::{LogCondition, LogReport};
use crate::partition_change::LeaderElectionType;
use types::{NodeId, Offset};

/// The state of a replica's broker and log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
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
pub(crate) struct ReplicaState<'r> {
    pub(crate) node: NodeId,
    pub(crate) presence: Presence,
    pub(crate) is_witness: bool,
    /// Whether the replica has reported that it lost committed records.
    pub(crate) has_lost_records: bool,
    pub(crate) report: Option<&'r LogReport>,
}

impl<'r> ReplicaState<'r> {
    pub(crate) fn can_lead(&self) -> bool {
        matches!(
            self.presence,
            Presence::Online | Presence::OnlineWithoutReports
        )
    }

    /// Returns whether the replica can lead, and has reported neither damage nor a crash.
    pub(crate) fn is_intact(&self) -> bool {
        self.electable_log()
            .is_some_and(|report| report.condition == LogCondition::Intact)
    }

    /// Returns whether the replica has reported that its log directory is gone.
    pub(crate) fn has_no_log(&self) -> bool {
        self.report
            .is_some_and(|report| report.condition == LogCondition::Absent)
    }

    /// Returns whether the replica's log is unknown or unavailable, and may still be of use.
    fn is_unreported(&self) -> bool {
        self.electable_log().is_none() && !self.is_unreadable()
    }

    fn is_unreadable(&self) -> bool {
        self.report
            .is_some_and(|report| report.condition == LogCondition::Unreadable)
    }

    /// Returns the replica's log if the replica can be elected on the basis of its report.
    pub(crate) fn electable_log(&self) -> Option<&'r LogReport> {
        if !self.can_lead() || self.is_unreadable() || self.has_no_log() {
            return None;
        }
        self.report
    }
}

/// The best leader so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(crate) leader: NodeId,
    /// Whether the leader has reported its log, so that it was compared with the others.
    pub(crate) has_report: bool,
    /// The replicas that may have more records and are worth a bounded wait.
    pub(crate) awaited: Vec<NodeId>,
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
        match self {
            Self::KafkaReplicas(nodes) => {
                let nodes = comma_separated(nodes);
                write!(
                    out,
                    "the Apache Kafka brokers {nodes} cannot report their logs, so the most complete log is unknown; \
                     copy their partition directories first: `thalweg cluster elect --unclean` elects a leader, and \
                 destroys the records that only the other replicas have"
                )
            }
            Self::UnreportedReplicas(nodes) => {
                let nodes = comma_separated(nodes);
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

fn comma_separated(nodes: &[NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    ids.join(", ")
}

/// Chooses the replica with the most complete log. Ties go to the earlier entry of `replicas`. In an unclean election,
/// the operator has accepted data loss, so any replica that can lead is acceptable.
pub(crate) fn choose(
    replicas: &[ReplicaState<'_>],
    election: LeaderElectionType,
) -> Result<Choice, RecoveryBlocker> {
    let is_unclean = election == LeaderElectionType::Unclean;
    let witnesses = replicas
        .iter()
        .filter(|replica| replica.is_witness && replica.electable_log().is_some())
        .count();
    let has_second_witness = witnesses >= 2;

    // The most complete of the reported logs has all committed records if one of them is a witness's. If all
    // replicas have reported, there is no better log to wait for.
    let leader = if witnesses > 0 || !replicas.iter().any(ReplicaState::is_unreported) {
        most_complete(replicas)
    } else if is_unclean {
        best_unclean_leader(replicas)
    } else {
        unreported_witness(replicas).or_else(|| only_kafka_copy(replicas))
    };
    let Some(leader) = leader else {
        return Err(find_blocker(replicas));
    };

    // A single witness may have lost records without noticing. A second one covers that case.
    if !is_unclean
        && !has_second_witness
        && let Some(log) = leader.report
    {
        check_no_missing_records(replicas, log)?;
    }

    let mut awaited = awaited_replicas(replicas, election, witnesses);

    let online_count = replicas.iter().filter(|replica| replica.can_lead()).count();
    if is_unclean && awaited == [leader.node] && online_count == 1 {
        // There is no other log to compare with.
        awaited.clear();
    }

    Ok(Choice {
        leader: leader.node,
        has_report: leader.report.is_some(),
        awaited,
    })
}

/// Returns the replicas without a report that are worth waiting for, given the number of `witnesses` that have
/// reported.
fn awaited_replicas(
    replicas: &[ReplicaState<'_>],
    election: LeaderElectionType,
    witnesses: usize,
) -> Vec<NodeId> {
    let is_unclean = election == LeaderElectionType::Unclean;
    let has_second_witness = witnesses >= 2;

    let mut awaited = Vec::new();
    for replica in replicas.iter().filter(|replica| replica.is_unreported()) {
        // An online broker reports soon. The longer wait for any other broker is needed only without a second witness.
        let is_awaited = match replica.presence {
            Presence::Online => true,
            Presence::Starting => !has_second_witness,
            Presence::RecentlySeen => !has_second_witness && !is_unclean,
            Presence::OnlineWithoutReports | Presence::Offline => false,
        };
        if is_awaited {
            awaited.push(replica.node);
        }
    }
    awaited
}

/// Returns the best leader for an unclean election in which no witness has reported its log.
fn best_unclean_leader<'a, 'r>(replicas: &'a [ReplicaState<'r>]) -> Option<&'a ReplicaState<'r>> {
    if let Some(witness) = unreported_witness(replicas) {
        return Some(witness);
    }

    let best_reported = most_complete(replicas);
    if let Some(replica) = best_reported
        && !replica.has_lost_records
    {
        return Some(replica);
    }

    // An unknown log is preferred to one that is known to have lost records.
    let unreported = replicas
        .iter()
        .find(|replica| replica.is_unreported() && replica.can_lead());
    unreported.or(best_reported)
}

/// Returns the first witness that can lead but has not reported its log.
fn unreported_witness<'a, 'r>(replicas: &'a [ReplicaState<'r>]) -> Option<&'a ReplicaState<'r>> {
    replicas
        .iter()
        .find(|replica| replica.is_witness && replica.is_unreported() && replica.can_lead())
}

/// Returns the reason why none of `replicas` was chosen.
fn find_blocker(replicas: &[ReplicaState<'_>]) -> RecoveryBlocker {
    let mut unreported = replicas.iter().filter(|replica| replica.is_unreported());
    let nodes: Vec<NodeId> = unreported.clone().map(|replica| replica.node).collect();

    if nodes.is_empty() {
        RecoveryBlocker::NoReadableLog
    } else if unreported.all(|replica| replica.presence == Presence::OnlineWithoutReports) {
        RecoveryBlocker::KafkaReplicas(nodes)
    } else {
        RecoveryBlocker::UnreportedReplicas(nodes)
    }
}

/// Checks that no replica that cannot be elected has reported committed records beyond the end of `leader_log`.
fn check_no_missing_records(
    replicas: &[ReplicaState<'_>],
    leader_log: &LogReport,
) -> Result<(), RecoveryBlocker> {
    for replica in replicas {
        if replica.electable_log().is_none()
            && let Some(log) = replica.report
            && log.high_watermark > leader_log.log_end
        {
            return Err(RecoveryBlocker::MissingRecords(
                replica.node,
                log.high_watermark,
            ));
        }
    }

    Ok(())
}

/// Returns the replica on an Apache Kafka broker if all other replicas have reported that they have no records.
fn only_kafka_copy<'a, 'r>(replicas: &'a [ReplicaState<'r>]) -> Option<&'a ReplicaState<'r>> {
    let mut copies = replicas
        .iter()
        .filter(|replica| match replica.electable_log() {
            Some(log) => log.log_end > Offset::ZERO,
            None => true,
        });

    let first = copies.next()?;
    if first.presence != Presence::OnlineWithoutReports || copies.next().is_some() {
        return None;
    }
    Some(first)
}

/// Returns the electable replica with the most complete log.
///
/// The latest leader epoch alone does not identify that log. A leader can commit records of an earlier epoch without
/// writing in its own epoch, while a former leader holds uncommitted records of an epoch in between. A log therefore
/// wins against a witness only if it extends the witness's log.
fn most_complete<'a, 'r>(replicas: &'a [ReplicaState<'r>]) -> Option<&'a ReplicaState<'r>> {
    // Every witness has all committed records, so a corrupt epoch need not decide between them.
    let plausible = latest_log(replicas, |replica, log| {
        replica.is_witness && !log.ends_in_unknown_epoch()
    });
    let best_witness = plausible.or_else(|| latest_log(replicas, |replica, _| replica.is_witness));
    let Some((witness, witness_log)) = best_witness else {
        let (latest, _) = latest_log(replicas, |_, _| true)?;
        return Some(latest);
    };

    match latest_log(replicas, |_, log| may_replace_witness(log, witness_log)) {
        Some((longer, _)) => Some(longer),
        None => Some(witness),
    }
}

/// Returns the first of the included electable replicas whose log ends latest, and that log.
fn latest_log<'a, 'r>(
    replicas: &'a [ReplicaState<'r>],
    is_included: impl Fn(&ReplicaState<'r>, &LogReport) -> bool,
) -> Option<(&'a ReplicaState<'r>, &'r LogReport)> {
    let mut latest = None;

    for replica in replicas {
        if let Some(log) = replica.electable_log()
            && is_included(replica, log)
        {
            match latest {
                Some((_, latest_log)) if !log.is_ahead_of(latest_log) => {}
                _ => latest = Some((replica, log)),
            }
        }
    }

    latest
}

/// Returns whether `log` extends the log of a witness, and is safe to elect in its place.
fn may_replace_witness(log: &LogReport, witness_log: &LogReport) -> bool {
    if !log.extends(witness_log) {
        return false;
    }

    // A log with an earlier start offset would bring back deleted records. Accept that only if the witness has
    // demonstrably lost committed records.
    let restores_deleted_records = log.log_start < witness_log.log_start;
    let has_witness_lost_records = log.high_watermark > witness_log.log_end;
    if restores_deleted_records && !has_witness_lost_records {
        return false;
    }

    // A mirror truncates committed records, so a longer log that ends in mirrored ones may have missed a rollback.
    match log.epochs.last() {
        Some((last_epoch, _)) => !log.leader_epoch.is_past_cluster_gap(*last_epoch),
        None => true,
    }
}

#[cfg(test)]
mod tests {
    use super::{LogCondition, LogReport, NodeId, Offset, Presence, ReplicaState, choose};
    use crate::partition_change::LeaderElectionType;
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

        choose(&replicas, LeaderElectionType::Online)
            .unwrap()
            .leader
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
            assert_eq!(
                choose(&replicas, LeaderElectionType::Online)
                    .unwrap()
                    .leader,
                NodeId(leader)
            );
        }
    }
}
