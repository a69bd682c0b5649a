//! Cluster health checks. Each problem is reported with its cause and a suggested fix.

mod certificates;
mod clocks;
mod findings;
mod mirrors;
mod missing_brokers;
mod partitions;
mod problem;
mod queries;
mod sql;

use client::{Admin, BrokerNode, ChannelError, Error, QuorumDescription, QuorumReplica};
use partitions::ClusterFacts;
use queries::{collect_facts, probe_fenced_brokers};
use std::time::Duration;

pub use findings::HealthFinding;
pub use problem::{HealthProblem, HealthSeverity};

/// The timeout for DescribeQuorum. It is longer than a controller election takes, because a broker does not answer the
/// request until there is an active controller.
const QUORUM_WAIT: Duration = Duration::from_secs(5);
/// A controller is reported as lagging if it has not been caught up for this many milliseconds. A healthy controller
/// fetches twice a second.
const LAG_MAX_MS: i64 = 3_000;
/// The time between two descriptions of the quorum while a broker has not reached a new controller yet.
const QUORUM_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The result of a health check: the problems found, and the numbers of brokers, topics and partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterHealth {
    /// The problems, the most serious first. [`HealthFinding::group`] summarizes them.
    pub problems: Vec<HealthProblem>,
    /// Number of unfenced brokers.
    pub brokers: usize,
    /// Number of topics.
    pub topics: usize,
    /// Total number of partitions.
    pub partitions: usize,
    /// The metadata quorum. `None` if there is no active controller or the cluster is older than Kafka 3.3.
    pub quorum: Option<QuorumDescription>,
}

impl ClusterHealth {
    /// Returns whether all problems are [advisory](HealthSeverity::Advisory).
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.problems
            .iter()
            .all(|problem| problem.severity == HealthSeverity::Advisory)
    }
}

/// Checks the health of brokers, controllers and partitions. Leaves out what should not block an operation: advisory
/// problems, wrong clocks, and a lack of brokers or voters, which only a restart or a resize can fix.
///
/// # Errors
/// Fails if no broker responds.
pub async fn check_health(admin: &Admin) -> Result<ClusterHealth, Error> {
    let mut health = check_cluster(admin, Purpose::Precondition).await?;
    health
        .problems
        .retain(|problem| problem.severity != HealthSeverity::Advisory);

    Ok(health)
}

/// What the result of a health check is used for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// Deciding whether an operation, such as a restart, is safe.
    Precondition,
    /// Telling a user whether clients can use the cluster.
    Report,
}

/// Checks the controllers, brokers and partitions. The problems are sorted by severity, and within one severity, those
/// of nodes come first.
async fn check_cluster(admin: &Admin, purpose: Purpose) -> Result<ClusterHealth, Error> {
    let cluster = admin.describe_cluster().await?;
    let topics = admin.list_topics().await?;

    let mut problems = Vec::new();
    let quorum = match query_quorum(admin).await? {
        QuorumStatus::Described(quorum) => Some(quorum),
        QuorumStatus::Unsupported => None,
        QuorumStatus::NoActiveController => {
            problems.push(HealthProblem::no_active_controller());
            None
        }
    };
    if let Some(quorum) = &quorum {
        problems.extend(lagging_voter_problems(quorum));
        problems.extend(stale_broker_problems(admin, quorum, &cluster.brokers).await);
    }

    let (fenced, facts) = tokio::join!(
        probe_fenced_brokers(admin, &cluster.brokers),
        collect_facts(admin, &cluster.brokers, &topics)
    );
    for (node, probe) in fenced {
        problems.push(fenced_broker_problem(&node, probe));
    }
    problems.extend(unfenced_broker_problems(&facts));

    if purpose == Purpose::Report {
        problems.extend(facts.clock_problems.iter().cloned());

        let quorum = quorum.as_ref();
        problems.extend(quorum.and_then(two_voters_problem));
        problems.extend(
            missing_brokers::diagnose(admin, &cluster.brokers, quorum, &facts, &topics).await,
        );
    }
    problems.sort_by(|a, b| a.subject.cmp(&b.subject));

    for topic in &topics {
        for partition in &topic.partitions {
            problems.extend(facts.diagnose(&topic.name, partition));
        }
    }

    // The sort is stable, so within a severity, the problems of nodes stay ahead of those of partitions.
    problems.sort_by_key(|problem| problem.severity);

    let partitions = topics.iter().map(|topic| topic.partitions.len()).sum();
    Ok(ClusterHealth {
        problems,
        brokers: facts.serving.len(),
        topics: topics.len(),
        partitions,
        quorum,
    })
}

/// The outcome of a request to describe the metadata quorum.
enum QuorumStatus {
    Described(QuorumDescription),
    /// DescribeQuorum is not available before Kafka 3.3.
    Unsupported,
    NoActiveController,
}

/// Describes the quorum. No response within [`QUORUM_WAIT`] means that there is no active controller.
async fn query_quorum(admin: &Admin) -> Result<QuorumStatus, Error> {
    match tokio::time::timeout(QUORUM_WAIT, admin.describe_quorum()).await {
        Ok(Ok(quorum)) => Ok(QuorumStatus::Described(quorum)),
        Ok(Err(error)) if error.is_unsupported() => Ok(QuorumStatus::Unsupported),
        Ok(Err(Error::Deadline { .. })) | Err(_) => {
            // A broker responds in order, so the abandoned request would block the later ones on its connection.
            admin.client().reset_shared_channels();
            Ok(QuorumStatus::NoActiveController)
        }
        Ok(Err(error)) => Err(error),
    }
}

/// Returns the problems with the disks, the reachability and the certificates of the unfenced brokers.
fn unfenced_broker_problems(facts: &ClusterFacts) -> Vec<HealthProblem> {
    let mut problems = Vec::new();

    for (broker, path) in &facts.full_dirs {
        problems.push(full_disk_problem(*broker, path));
    }
    for (broker, error) in &facts.unreachable {
        problems.push(unreachable_broker_problem(*broker, error));
    }
    for (broker, path) in &facts.stalled_dirs {
        problems.push(stalled_disk_problem(*broker, path));
    }
    for (broker, path) in &facts.slow_dirs {
        problems.push(slow_disk_problem(*broker, path));
    }
    problems.extend(facts.certificate_problems.iter().cloned());

    problems
}

/// Reports the unfenced `brokers` that do not keep up with the metadata log. After an election, a broker has
/// [`LAG_MAX_MS`] to find the new controller, so this may wait that long.
async fn stale_broker_problems(
    admin: &Admin,
    quorum: &QuorumDescription,
    brokers: &[(BrokerNode, bool)],
) -> Vec<HealthProblem> {
    let unfenced = brokers.iter().filter(|(_, is_fenced)| !is_fenced);
    let ids: Vec<i32> = unfenced.map(|(node, _)| node.id).collect();

    let mut latest = quorum.clone();
    let wait_for_brokers = async {
        while !ids.iter().all(|id| is_replica(&latest, *id)) {
            tokio::time::sleep(QUORUM_POLL_INTERVAL).await;

            // After an error, the previous description is still the best evidence.
            if let Ok(described) = admin.describe_quorum().await {
                latest = described;
            }
        }
    };
    let max_wait = Duration::from_millis(LAG_MAX_MS.unsigned_abs());
    let _timed_out = tokio::time::timeout(max_wait, wait_for_brokers).await;

    ids.iter()
        .filter_map(|id| stale_broker_problem(&latest, *id))
        .collect()
}

/// Like [`check_health`], with advisory problems, a lack of brokers, failed SQL queries, and the problems of
/// mirrors. The latter often originate in another cluster, so they belong in a report, but should not block an
/// operation such as a resize.
///
/// # Errors
/// Fails if no broker responds.
pub async fn check_health_with_mirrors(admin: &Admin) -> Result<ClusterHealth, Error> {
    let (health, mirrors) = tokio::join!(
        check_cluster(admin, Purpose::Report),
        admin.describe_mirrors(None)
    );
    let mut health = health?;

    let mirrors = match mirrors {
        Ok(mirrors) => mirrors,
        // Apache Kafka has no mirrors.
        Err(error) if error.is_unsupported() => Vec::new(),
        Err(error) => return Err(error),
    };

    health
        .problems
        .extend(mirrors.iter().flat_map(mirrors::diagnose));

    // The leader of the quorum is always caught up, so its timestamp is the cluster's time.
    let voters = health.quorum.iter().flat_map(|quorum| &quorum.voters);
    if let Some(now_ms) = voters.map(|voter| voter.last_caught_up_ms).max() {
        let failed_queries = sql::diagnose(admin.client(), now_ms).await;
        health.problems.extend(failed_queries);
    }

    health.problems.sort_by_key(|problem| problem.severity);
    Ok(health)
}

/// Describes a fenced broker. `probe` is the result of connecting to it.
fn fenced_broker_problem(node: &BrokerNode, probe: Result<(), ChannelError>) -> HealthProblem {
    let (reason, fix) = match &probe {
        Ok(()) => (
            "is running but fenced",
            "check its log, and its connection to the active controller",
        ),
        Err(ChannelError::Connect {
            is_connection_refused: true,
            ..
        }) => ("is stopped or still starting", "start the broker"),
        Err(ChannelError::Closed { .. }) => (
            "is fenced and closes connections: one of its disks has stalled, or it is still starting",
            "check its log and its disks",
        ),
        Err(_) => (
            "is fenced and does not respond",
            "check its machine and the network",
        ),
    };
    let fix = format!(
        "{fix}; if it is gone permanently, run `thalweg cluster drain {} --execute`",
        node.id
    );

    let problem = HealthProblem::new(
        HealthSeverity::Degraded,
        format!("broker {}", node.id),
        reason,
        fix,
    );
    HealthProblem {
        detail: probe.err().map(|error| error.to_string()),
        ..problem
    }
}

/// Describes a broker that the controller considers alive, but that this client cannot use.
fn unreachable_broker_problem(broker: i32, error: &str) -> HealthProblem {
    HealthProblem {
        detail: Some(error.to_owned()),
        ..HealthProblem::new(
            HealthSeverity::Outage,
            format!("broker {broker}"),
            "is not fenced, but does not respond",
            "check that it is running, and that clients can reach the address in its advertised.listeners",
        )
    }
}

fn stalled_disk_problem(broker: i32, path: &str) -> HealthProblem {
    HealthProblem::new(
        HealthSeverity::Outage,
        format!("broker {broker}"),
        format!("has a stalled disk: an operation in {path} does not complete"),
        "check the device and the kernel log",
    )
}

fn full_disk_problem(broker: i32, path: &str) -> HealthProblem {
    HealthProblem::new(
        HealthSeverity::Outage,
        format!("broker {broker}"),
        format!("rejects writes to {path}: its free space is below the disk reserve"),
        "delete topics or records, lower the retention, or add disk space; writes then resume",
    )
}

fn slow_disk_problem(broker: i32, path: &str) -> HealthProblem {
    HealthProblem::new(
        HealthSeverity::Degraded,
        format!("broker {broker}"),
        format!("has a slow disk: syncs in {path} take much longer than on other brokers"),
        "check the device, its I/O limits and the kernel log; other replicas take over where they can until it is fast",
    )
}

/// Returns whether `node` is a voter, or has fetched the metadata log from the current leader.
fn is_replica(quorum: &QuorumDescription, node: i32) -> bool {
    let mut replicas = quorum.voters.iter().chain(&quorum.observers);

    replicas.any(|replica| replica.node_id == node)
}

/// Reports an unfenced broker that no longer keeps up with the metadata log. Its heartbeats may still succeed, for
/// example while the only controller's disk hangs, and its view of the partitions may then be out of date.
fn stale_broker_problem(quorum: &QuorumDescription, broker: i32) -> Option<HealthProblem> {
    // `lagging_voter_problems` reports the voters.
    if quorum.voters.iter().any(|voter| voter.node_id == broker) {
        return None;
    }
    let leader = quorum
        .voters
        .iter()
        .find(|voter| voter.node_id == quorum.leader_id)?;

    let (severity, reason) = diagnose_observer(quorum, leader, broker)?;
    let fix = format!(
        "check the logs and disks of broker {broker} and controller {}, and the network between them",
        quorum.leader_id
    );
    Some(HealthProblem::new(
        severity,
        format!("broker {broker}"),
        reason,
        fix,
    ))
}

/// Returns how a `broker` that is not a voter fails to follow the quorum's `leader`, or `None` if it keeps up.
fn diagnose_observer(
    quorum: &QuorumDescription,
    leader: &QuorumReplica,
    broker: i32,
) -> Option<(HealthSeverity, String)> {
    // A leader does not list a broker whose fetches still have the epoch of its predecessor.
    if !is_replica(quorum, broker) {
        let reason = "has not fetched the metadata log from the active controller".to_owned();
        return Some((HealthSeverity::Degraded, reason));
    }

    // A broker whose disk was replaced is listed with both directories for a while.
    let observer = quorum
        .observers
        .iter()
        .filter(|observer| observer.node_id == broker && observer.last_fetch_ms > 0)
        .max_by_key(|observer| observer.last_fetch_ms)?;

    // A leader is always caught up, so its timestamp is the current time on the clock that the others come from.
    let silence_ms = leader.last_caught_up_ms - observer.last_fetch_ms;
    let lag_ms = leader.last_caught_up_ms - observer.last_caught_up_ms;

    if silence_ms > LAG_MAX_MS {
        let seconds = silence_ms / 1_000;
        let reason = format!("has not fetched the metadata log for {seconds} s");
        Some((HealthSeverity::Degraded, reason))
    } else if lag_ms > LAG_MAX_MS {
        // Its requests arrive, but the responses may not.
        let reason = "is behind the metadata log".to_owned();
        Some((HealthSeverity::Recovering, reason))
    } else {
        None
    }
}

/// Reports a quorum of two voters. It looks redundant, but is less available than a single voter, because its majority
/// is both.
fn two_voters_problem(quorum: &QuorumDescription) -> Option<HealthProblem> {
    let [first, second] = &quorum.voters[..] else {
        return None;
    };

    Some(HealthProblem::new(
        HealthSeverity::Degraded,
        "the metadata quorum",
        format!(
            "has two voters: if controller {} or {} stops, no partition can get a new leader",
            first.node_id, second.node_id
        ),
        "start a third controller, and add it with `thalweg cluster add-controller`",
    ))
}

fn lagging_voter_problems(quorum: &QuorumDescription) -> Vec<HealthProblem> {
    if quorum.leader_id < 0 {
        return vec![HealthProblem::no_active_controller()];
    }

    let caught_up_times = quorum.voters.iter().map(|voter| voter.last_caught_up_ms);
    let newest_ms = caught_up_times.max().unwrap_or(0);

    let mut problems = Vec::new();
    for voter in &quorum.voters {
        if newest_ms - voter.last_caught_up_ms > LAG_MAX_MS {
            problems.push(lagging_voter_problem(voter, newest_ms));
        }
    }
    problems
}

/// Describes a lagging voter. `newest_ms` is the latest time at which any voter was caught up.
fn lagging_voter_problem(voter: &QuorumReplica, newest_ms: i64) -> HealthProblem {
    let subject = format!("controller {}", voter.node_id);
    let fix = "run `thalweg cluster quorum` for details, and check the controllers' logs and the network between them";

    if voter.last_fetch_ms <= 0 {
        let reason = "has not fetched from the active controller";
        return HealthProblem::new(HealthSeverity::Degraded, subject, reason, fix);
    }

    let silence_ms = newest_ms - voter.last_fetch_ms;
    if silence_ms > LAG_MAX_MS {
        let seconds = silence_ms / 1_000;
        let reason = format!("has not fetched the metadata log for {seconds} s");
        return HealthProblem::new(HealthSeverity::Degraded, subject, reason, fix);
    }

    let reason = "is catching up with the metadata log";
    HealthProblem::new(HealthSeverity::Recovering, subject, reason, fix)
}

#[cfg(test)]
mod tests;
