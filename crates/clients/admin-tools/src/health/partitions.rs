//! Explains why a partition is offline, under-replicated or damaged. Does no I/O.

use super::findings::add_progress;
use super::problem::{HealthProblem, HealthSeverity};
use client::PartitionMetadata;
use protocol::replica_status::{ReplicaCondition, ReplicaStatus};
use std::collections::{BTreeMap, BTreeSet};

const NO_REPORTED_CAUSE: &str = "is out of sync and reports no cause";

/// The replicas that one broker has, by topic and partition. A status is `None` if the broker does not report it.
pub(super) type ReplicaStatuses = BTreeMap<String, BTreeMap<i32, Option<ReplicaStatus>>>;

/// The cluster state that a diagnosis needs in addition to the partition metadata.
#[derive(Default)]
pub(super) struct ClusterFacts {
    /// The unfenced brokers.
    pub(super) serving: BTreeSet<i32>,
    /// The unfenced brokers whose log directories are all cordoned.
    pub(super) cordoned: BTreeSet<i32>,
    /// For each unfenced broker that has responded, the statuses of its out-of-sync and damaged replicas.
    pub(super) statuses: BTreeMap<i32, ReplicaStatuses>,
    /// The unfenced brokers whose status request has failed, each with the error.
    pub(super) status_errors: BTreeMap<i32, String>,
    /// The unfenced brokers that do not respond, each with the error.
    pub(super) unreachable: BTreeMap<i32, String>,
    /// `min.insync.replicas` of the topics for which it is known.
    pub(super) min_isr: BTreeMap<String, usize>,
    /// The number of replicas that do not count toward the cap of `min.insync.replicas` because a reassignment is
    /// adding them, by topic and partition. Omits partitions with an Apache Kafka leader, which counts them.
    pub(super) uncounted_replicas: BTreeMap<(String, i32), usize>,
    /// The eligible leader replicas (KIP-966) of the leaderless partitions, by topic and partition.
    pub(super) eligible_replicas: BTreeMap<(String, i32), Vec<i32>>,
    /// The expiring and refused certificates of the unfenced brokers.
    pub(super) certificate_problems: Vec<HealthProblem>,
    /// The unfenced brokers that do not age data by their own clocks.
    pub(super) clock_problems: Vec<HealthProblem>,
    /// The broker and path of each log directory whose free space is below the disk reserve.
    pub(super) full_dirs: BTreeSet<(i32, String)>,
    /// The broker and path of each log directory whose disk has stopped responding.
    pub(super) stalled_dirs: BTreeSet<(i32, String)>,
    /// The broker and path of each log directory that the controller has demoted as slow.
    pub(super) slow_dirs: BTreeSet<(i32, String)>,
    /// For each broker, the topic and partition of its out-of-sync replicas in those directories.
    pub(super) slow_replicas: BTreeMap<i32, BTreeSet<(String, i32)>>,
}

/// Why one replica is unavailable or out of sync.
struct ReplicaCause<'a> {
    reason: String,
    fix: String,
    is_recovering: bool,
    status: Option<&'a ReplicaStatus>,
    detail: Option<&'a str>,
}

impl ReplicaCause<'_> {
    fn new(reason: String, fix: String) -> Self {
        ReplicaCause {
            reason,
            fix,
            is_recovering: false,
            status: None,
            detail: None,
        }
    }

    /// Creates a cause that only the broker's log can explain further.
    fn unexplained(broker: i32, reason: &str) -> Self {
        ReplicaCause::new(
            format!("broker {broker} {reason}"),
            format!("check the log of broker {broker}"),
        )
    }
}

/// Returns the partition's replicas that are not in its ISR.
pub(super) fn out_of_sync(partition: &PartitionMetadata) -> impl Iterator<Item = i32> {
    partition
        .replicas
        .iter()
        .copied()
        .filter(|replica| !partition.isr.contains(replica))
}

impl ClusterFacts {
    /// Returns the problem of an unavailable, under-replicated or damaged partition, or `None` if it is healthy.
    pub(super) fn diagnose(
        &self,
        topic: &str,
        partition: &PartitionMetadata,
    ) -> Option<HealthProblem> {
        let problem = if partition.leader < 0 {
            self.diagnose_leaderless(topic, partition)
        } else {
            let of_leader = self.diagnose_leader(topic, partition);
            let of_replicas = self.diagnose_replicas(topic, partition);

            // The most serious severity sorts first.
            let problems = of_leader.into_iter().chain(of_replicas);
            problems.min_by_key(|problem| problem.severity)?
        };

        let subject = format!("{topic}-{}", partition.partition);
        Some(HealthProblem {
            subject,
            topic: Some(topic.to_owned()),
            ..problem
        })
    }

    /// Explains why a partition has no leader: the replicas that are offline, and whether another one can take over.
    fn diagnose_leaderless(&self, topic: &str, partition: &PartitionMetadata) -> HealthProblem {
        // When eligible leader replicas (KIP-966) are enabled, a leaderless partition has an empty ISR. The controller
        // may then wait for any of the replicas, to compare their logs.
        let candidates = if partition.isr.is_empty() {
            &partition.replicas
        } else {
            &partition.isr
        };
        let candidates: BTreeSet<i32> = candidates.iter().copied().collect();
        let causes: Vec<_> = candidates
            .iter()
            .filter_map(|broker| self.offline_cause(topic, partition, *broker))
            .collect();
        let (reason, fix) = match self.leaderless_remedy(topic, partition) {
            None => join_causes(&causes),
            Some(remedy) if causes.is_empty() => (remedy.reason.to_owned(), remedy.fix),
            Some(remedy) => {
                let (reason, first_fix) = join_causes(&causes);
                (
                    reason,
                    format!("{first_fix}{}{}", remedy.conjunction, remedy.fix),
                )
            }
        };

        HealthProblem {
            detail: first_detail(&causes),
            ..HealthProblem::new(
                HealthSeverity::Outage,
                "",
                format!("has no leader: {reason}"),
                fix,
            )
        }
    }

    /// Returns how a leaderless partition can get a leader without its offline replicas, if it can.
    fn leaderless_remedy(
        &self,
        topic: &str,
        partition: &PartitionMetadata,
    ) -> Option<LeaderlessRemedy> {
        if let Some(broker) = self.running_eligible_replica(topic, partition) {
            let fix = format!(
                "wait: broker {broker} was in sync at the last commit, and leads after \
                 thalweg.unclean.recovery.timeout.ms at the latest, unless the active controller logs a reason why not"
            );
            return Some(LeaderlessRemedy {
                reason: "the controller is comparing the logs",
                conjunction: ", or ",
                fix,
            });
        }

        if !self.may_elect_uncleanly(topic, partition) {
            return None;
        }
        let fix = "`thalweg cluster elect --topic TOPIC --unclean --dry-run` shows which replica can lead instead, and \
                   which records would be lost";
        Some(LeaderlessRemedy {
            reason: "no replica is known to have all records",
            conjunction: "; if that is impossible, ",
            fix: fix.to_owned(),
        })
    }

    /// Returns a broker whose replica is online and known to have all committed records.
    fn running_eligible_replica(&self, topic: &str, partition: &PartitionMetadata) -> Option<i32> {
        let key = (topic.to_owned(), partition.partition);
        let mut brokers = self.eligible_replicas.get(&key)?.iter().copied();

        brokers.find(|broker| self.offline_cause(topic, partition, *broker).is_none())
    }

    /// Returns whether an unclean election has a candidate: an online replica, or a broker that may have a new disk.
    fn may_elect_uncleanly(&self, topic: &str, partition: &PartitionMetadata) -> bool {
        let is_online = |broker: &i32| self.offline_cause(topic, partition, *broker).is_none();
        let is_serving = |broker: &i32| self.serving.contains(broker);

        partition.replicas.iter().any(is_online) || partition.offline.iter().any(is_serving)
    }

    /// Returns the problem of a partition whose leader cannot serve all clients.
    fn diagnose_leader(&self, topic: &str, partition: &PartitionMetadata) -> Option<HealthProblem> {
        let status = self.status(topic, partition, partition.leader)?;
        if !status.state.is_leader_problem() {
            return None;
        }

        // A store that rejects the check's upload may still serve reads.
        let (severity, condition) = match status.state {
            ReplicaCondition::StoreFailing => (
                HealthSeverity::Degraded,
                "has tiered records that may be unreadable",
            ),
            ReplicaCondition::OutdatedRemoteMetadata => {
                (HealthSeverity::Degraded, "uploads no segments")
            }
            _ => (HealthSeverity::Outage, "is failing requests"),
        };

        let cause = self.reported_cause(topic, partition, partition.leader);
        let reason = format!("{condition}: {}", cause.reason);
        Some(HealthProblem {
            detail: cause.detail.map(str::to_owned),
            ..HealthProblem::new(severity, "", reason, cause.fix)
        })
    }

    /// Returns the problem of a partition that has out-of-sync or damaged replicas, or `None` if it has neither.
    fn diagnose_replicas(
        &self,
        topic: &str,
        partition: &PartitionMetadata,
    ) -> Option<HealthProblem> {
        let causes = self.replica_causes(topic, partition);
        if causes.is_empty() {
            return None;
        }

        let (severity, condition) = if self.is_below_min_isr(topic, partition) {
            (
                HealthSeverity::UnderMinIsr,
                "is below min.insync.replicas, so acks=all writes fail",
            )
        } else if out_of_sync(partition).next().is_none() {
            (HealthSeverity::Degraded, "has a damaged replica")
        } else if causes.iter().all(|cause| cause.is_recovering) {
            (HealthSeverity::Recovering, "is under-replicated")
        } else {
            (HealthSeverity::Degraded, "is under-replicated")
        };

        let (reason, fix) = join_causes(&causes);
        let statuses = causes.iter().filter_map(|cause| cause.status);
        let progress = statuses.map(|status| status.progress).reduce(add_progress);

        Some(HealthProblem {
            detail: first_detail(&causes),
            progress,
            ..HealthProblem::new(severity, "", format!("{condition}: {reason}"), fix)
        })
    }

    /// Returns the cause for each replica that is out of sync or damaged, in the order of their broker IDs.
    fn replica_causes(&self, topic: &str, partition: &PartitionMetadata) -> Vec<ReplicaCause<'_>> {
        let mut brokers: BTreeSet<i32> = out_of_sync(partition).collect();
        for &broker in &partition.isr {
            if let Some(status) = self.status(topic, partition, broker)
                && status.state.is_damaged()
            {
                brokers.insert(broker);
            }
        }

        let mut causes = Vec::new();
        for broker in brokers {
            match self.offline_cause(topic, partition, broker) {
                Some(cause) => causes.push(cause),
                None => causes.push(self.reported_cause(topic, partition, broker)),
            }
        }
        causes
    }

    /// Returns whether the partition's leader rejects `acks=all` writes because the ISR is too small.
    pub(super) fn is_below_min_isr(&self, topic: &str, partition: &PartitionMetadata) -> bool {
        let configured = self.min_isr.get(topic).copied().unwrap_or(1);
        let key = (topic.to_owned(), partition.partition);
        let uncounted = self.uncounted_replicas.get(&key).copied().unwrap_or(0);
        let cap = partition.replicas.len().saturating_sub(uncounted);

        partition.isr.len() < configured.min(cap)
    }

    fn status(
        &self,
        topic: &str,
        partition: &PartitionMetadata,
        broker: i32,
    ) -> Option<&ReplicaStatus> {
        let replicas = self.statuses.get(&broker)?;
        replicas.get(topic)?.get(&partition.partition)?.as_ref()
    }

    fn is_slow(&self, topic: &str, partition: &PartitionMetadata, broker: i32) -> bool {
        let replicas = self.slow_replicas.get(&broker);
        replicas.is_some_and(|all| all.contains(&(topic.to_owned(), partition.partition)))
    }

    /// Returns why the replica on `broker` is offline, or `None` if it is online.
    fn offline_cause(
        &self,
        topic: &str,
        partition: &PartitionMetadata,
        broker: i32,
    ) -> Option<ReplicaCause<'_>> {
        if !self.serving.contains(&broker) {
            return Some(ReplicaCause::new(
                format!("broker {broker} is offline"),
                format!("bring broker {broker} back"),
            ));
        }

        // The metadata shows a log that failed to open in the same way as one on a failed disk.
        if let Some(status) = self.status(topic, partition, broker)
            && status.state == ReplicaCondition::UnreadableLog
        {
            return Some(self.reported_cause(topic, partition, broker));
        }

        if partition.offline.contains(&broker) {
            let reason = format!("the log dir on broker {broker} is offline");
            let fix = format!(
                "repair or replace the disk that `thalweg cluster log-dirs {broker}` shows, and restart"
            );
            return Some(ReplicaCause::new(reason, fix));
        }

        None
    }

    /// Returns what `broker` reports about its out-of-sync or damaged replica.
    fn reported_cause(
        &self,
        topic: &str,
        partition: &PartitionMetadata,
        broker: i32,
    ) -> ReplicaCause<'_> {
        if let Some(error) = self.status_errors.get(&broker) {
            return ReplicaCause {
                detail: Some(error),
                ..ReplicaCause::unexplained(broker, "is out of sync and its status request failed")
            };
        }
        let Some(replicas) = self.statuses.get(&broker) else {
            return ReplicaCause::unexplained(broker, NO_REPORTED_CAUSE);
        };

        let partitions = replicas.get(topic);
        let status = match partitions.and_then(|statuses| statuses.get(&partition.partition)) {
            Some(Some(status)) => status,
            Some(None) => return ReplicaCause::unexplained(broker, NO_REPORTED_CAUSE),
            None => return ReplicaCause::unexplained(broker, "has not opened its log"),
        };

        if status.state.is_progressing() && self.is_slow(topic, partition, broker) {
            return ReplicaCause::new(
                format!("broker {broker} has a slow disk"),
                format!("check the disk of broker {broker}; it rejoins once the disk is fast"),
            );
        }

        let (reason, fix) = explain_state(status.state, broker, partition.leader);
        ReplicaCause {
            reason: format!("broker {broker} {reason}"),
            fix,
            is_recovering: status.state.is_progressing(),
            status: Some(status),
            detail: Some(status.detail.as_str()).filter(|detail| !detail.is_empty()),
        }
    }
}

/// A way to give a partition a leader, other than bringing its offline replicas back.
struct LeaderlessRemedy {
    /// Why the partition has no leader, if no replica is offline.
    reason: &'static str,
    /// The words that join `fix` to the fixes for offline replicas.
    conjunction: &'static str,
    fix: String,
}
/// Returns what a replica in `state` is doing, and the suggested fix.
fn explain_state(state: ReplicaCondition, broker: i32, leader: i32) -> (String, String) {
    let wait = format!("wait for broker {broker}");
    let check_logs = format!("check the logs of brokers {broker} and {leader}");

    match state {
        ReplicaCondition::CaughtUp | ReplicaCondition::CatchingUp => {
            ("is catching up".into(), wait)
        }
        ReplicaCondition::Throttled => (
            "is catching up under a throttle".into(),
            wait + ", or raise the throttle",
        ),
        ReplicaCondition::Repairing => (
            "is replacing its damaged log".into(),
            wait + ", and check its disk",
        ),
        ReplicaCondition::Stalled => (
            format!("is making no progress with leader {leader}"),
            check_logs + ", and their disks",
        ),
        ReplicaCondition::LeaderUnreachable => (
            format!("cannot reach leader {leader}"),
            format!(
                "check the network, DNS and inter-broker credentials from broker {broker} to broker {leader}"
            ),
        ),
        ReplicaCondition::FetchFailed => {
            (format!("fails to fetch from leader {leader}"), check_logs)
        }
        ReplicaCondition::DiskFull => (
            "has paused replication because its disk is full".into(),
            format!("free disk space on broker {broker}; replication then resumes"),
        ),
        ReplicaCondition::CorruptBatch => (
            format!("is blocked by a corrupt batch from leader {leader}"),
            format!("check the log and the disk of broker {leader}"),
        ),
        ReplicaCondition::CorruptLog => (
            "has a corrupt batch in its log".into(),
            format!(
                "check the disk of broker {broker}; if no running replica has an intact copy, restore the segment from \
                 a backup. As a last resort, `thalweg storage salvage --dry-run` shows which records you would give up"
            ),
        ),
        ReplicaCondition::UnreadableLog => (
            "cannot open its log".into(),
            format!(
                "see the `failed to open the log` error of broker {broker}, and restore the file that it names. As a \
                 last resort, `thalweg storage salvage --dry-run` shows which records you would give up"
            ),
        ),
        ReplicaCondition::AwaitingRemoteLog => (
            "has an empty log, and is finding out where the remote log ends".into(),
            format!(
                "wait; if it lasts, check the object store, __remote_log_metadata and the log of broker {broker}"
            ),
        ),
        ReplicaCondition::MissingRemoteMetadata => (
            "lacks the remote log metadata of some records".into(),
            format!(
                "restore __remote_log_metadata. As a last resort, `thalweg topic trim` gives up the missing offsets, \
                 which the log of broker {broker} names"
            ),
        ),
        ReplicaCondition::OutdatedRemoteMetadata => (
            "has outdated remote log metadata".into(),
            "restart the brokers one at a time, because __remote_log_metadata has lost records. They then forget the \
             segments that those records described, so first read any data that you still need from them"
                .into(),
        ),
        ReplicaCondition::StoreFailing => (
            "fails its object store check".into(),
            "check the object store, its permissions and the rsm.config.* settings".into(),
        ),
        ReplicaCondition::LoadingRemoteMetadata => (
            "is loading the remote log metadata".into(),
            format!(
                "wait; if it lasts, check __remote_log_metadata and the log of broker {broker}"
            ),
        ),
        ReplicaCondition::RemoteReadFailed => (
            "cannot read a remote segment".into(),
            "check the object store, and restore the object if it is missing or corrupt".into(),
        ),
        ReplicaCondition::Restoring => (
            "is restoring the topic from a backup".into(),
            "wait; if `thalweg cluster restore` was interrupted, run it again".into(),
        ),
        ReplicaCondition::CoordinatorLoading => (
            "is loading the coordinator's state".into(),
            format!("wait; if it lasts, check the log of broker {broker}"),
        ),
        ReplicaCondition::CoordinatorFailed => (
            "cannot run the coordinator".into(),
            format!("see the `failed to load coordinator state` error of broker {broker}"),
        ),
    }
}

fn first_detail(causes: &[ReplicaCause<'_>]) -> Option<String> {
    let detail = causes.iter().find_map(|cause| cause.detail);
    detail.map(str::to_owned)
}

fn join_causes(causes: &[ReplicaCause<'_>]) -> (String, String) {
    let (reasons, fixes): (Vec<&str>, Vec<&str>) = causes
        .iter()
        .map(|cause| (&*cause.reason, &*cause.fix))
        .unzip();
    (reasons.join(", "), fixes.join("; "))
}
