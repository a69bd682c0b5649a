//! Cluster health checks. Each problem is reported with its cause and a suggested fix.

use super::{Admin, QuorumDescription};
use crate::error::Error;
use crate::metadata::PartitionMetadata;
use std::collections::BTreeSet;
use std::time::Duration;

/// The timeout for DescribeQuorum. It is longer than a controller election takes, because a broker does not answer the
/// request until there is an active controller.
const QUORUM_WAIT: Duration = Duration::from_secs(5);
/// A controller is reported as lagging if it has not been caught up for this many milliseconds. A healthy controller
/// fetches twice a second.
const LAG_MAX_MS: i64 = 3_000;

/// A problem with a broker, controller or partition, with its cause and a suggested fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthProblem {
    /// The affected entity, such as `broker 3` or `rides-0`.
    pub subject: String,
    /// A description of the problem, such as "has no leader". Appending it to `subject` gives a complete sentence.
    pub reason: String,
    /// The suggested fix.
    pub fix: String,
}

impl HealthProblem {
    /// Returns the problem to report when there is no active controller. In that state, the cluster metadata cannot
    /// change.
    #[must_use]
    pub fn no_active_controller() -> HealthProblem {
        HealthProblem {
            subject: "controllers".to_owned(),
            reason:
                "no majority of the controllers is reachable, so the state of brokers and partitions may be out of date"
                    .to_owned(),
            fix: "start the controllers; each node's log lists the controllers it cannot reach".to_owned(),
        }
    }
}

/// The result of a health check: the problems found, and the numbers of brokers, topics and partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterHealth {
    /// The problems: brokers first, then controllers, then partitions.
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

impl Admin {
    /// Checks the health of brokers, controllers and partitions.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn check_health(&self) -> Result<ClusterHealth, Error> {
        let cluster = self.describe_cluster().await?;
        let topics = self.list_topics().await?;
        let serving: BTreeSet<i32> =
            cluster.brokers.iter().filter(|(_, is_fenced)| !is_fenced).map(|(node, _)| node.id).collect();
        let fenced = cluster.brokers.iter().filter(|(_, is_fenced)| *is_fenced).map(|(node, _)| HealthProblem {
            subject: format!("broker {}", node.id),
            reason: format!("{} is unresponsive or stopped", node.address()),
            fix: format!(
                "start the broker; if it is gone permanently, run `thalweg cluster drain {} --execute`",
                node.id
            ),
        });
        let mut problems: Vec<HealthProblem> = fenced.collect();
        let quorum = match tokio::time::timeout(QUORUM_WAIT, self.describe_quorum()).await {
            // DescribeQuorum is not available before Kafka 3.3.
            Ok(Err(error)) if error.is_unsupported() => None,
            Ok(Err(Error::Deadline { .. })) | Err(_) => {
                self.client.reset_shared_channels();
                problems.push(HealthProblem::no_active_controller());
                None
            }
            Ok(quorum) => Some(quorum?),
        };
        problems.extend(quorum.iter().flat_map(lagging_voter_problems));
        let mut partitions = 0;
        for topic in &topics {
            partitions += topic.partitions.len();
            let unhealthy = topic.partitions.iter().filter_map(|partition| {
                let subject = format!("{}-{}", topic.name, partition.partition);
                let (cause, fix) = diagnose_partition(&topic.name, partition, &serving)?;
                Some(HealthProblem { subject, reason: cause, fix })
            });
            problems.extend(unhealthy);
        }
        Ok(ClusterHealth { problems, brokers: serving.len(), topics: topics.len(), partitions, quorum })
    }
}

fn lagging_voter_problems(quorum: &QuorumDescription) -> Vec<HealthProblem> {
    let problem = |subject: String, reason: String| {
        let fix =
            "run `thalweg cluster quorum` for details, and check the controllers' logs and the network between them"
                .to_owned();
        HealthProblem { subject, reason, fix }
    };
    if quorum.leader_id < 0 {
        return vec![HealthProblem::no_active_controller()];
    }
    let newest = quorum.voters.iter().map(|voter| voter.last_caught_up_ms).max().unwrap_or(0);
    let behind = quorum.voters.iter().filter(|voter| newest - voter.last_caught_up_ms > LAG_MAX_MS);
    let problems = behind.map(|voter| {
        let reason = match voter.last_caught_up_ms {
            ..=0 => "has not yet caught up with the metadata log".to_owned(),
            at => format!("has lagged behind the metadata log for {} s", (newest - at) / 1_000),
        };
        problem(format!("controller {}", voter.node_id), reason)
    });
    problems.collect()
}

/// Returns the cause and fix for an offline or under-replicated partition, or `None` if it is healthy.
fn diagnose_partition(topic: &str, partition: &PartitionMetadata, serving: &BTreeSet<i32>) -> Option<(String, String)> {
    let missing: Vec<i32> =
        partition.replicas.iter().copied().filter(|replica| !partition.isr.contains(replica)).collect();
    if partition.leader < 0 {
        return Some(diagnose_leaderless(topic, partition, serving));
    }
    if missing.is_empty() {
        return None;
    }
    let (copying, offline): (Vec<i32>, Vec<i32>) = missing.into_iter().partition(|replica| serving.contains(replica));
    let (mut whys, mut cures) = (Vec::new(), Vec::new());
    if !offline.is_empty() {
        whys.push(format!("broker {} is offline", format_node_ids(&offline)));
        cures.push(format!("start broker {}", format_node_ids(&offline)));
    }
    if !copying.is_empty() {
        whys.push(format!("broker {} is still catching up", format_node_ids(&copying)));
        cures.push(format!("wait for broker {}", format_node_ids(&copying)));
    }
    Some((format!("is under-replicated: {}", whys.join(", ")), cures.join(", ")))
}

fn diagnose_leaderless(topic: &str, partition: &PartitionMetadata, serving: &BTreeSet<i32>) -> (String, String) {
    // When eligible leader replicas (ELR, KIP-966) are enabled, a leaderless partition has an empty ISR. Metadata
    // responses do not include the ELR, so we cannot tell which of the offline replicas has all records.
    let (reason, awaited) = if partition.isr.is_empty() {
        let offline = partition.replicas.iter().copied().filter(|replica| !serving.contains(replica));
        ("no online replica is known to have all records".to_owned(), offline.collect())
    } else {
        (
            format!("only broker {} has all records, and it is offline", format_node_ids(&partition.isr)),
            partition.isr.clone(),
        )
    };
    let elect = format!(
        "`thalweg cluster elect --topic {topic} --unclean` elects another replica as leader, which may lose records"
    );
    let fix = if awaited.is_empty() {
        elect
    } else {
        format!("start broker {}; if it is permanently lost, {elect}", format_node_ids(&awaited))
    };
    (format!("has no leader: {reason}"), fix)
}

fn format_node_ids(nodes: &[i32]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::{PartitionMetadata, diagnose_partition};
    use std::collections::BTreeSet;

    #[test]
    fn health_problem_for_a_partition_names_the_offline_broker() {
        let partition = |leader, isr: &[i32]| PartitionMetadata {
            partition: 0,
            leader,
            leader_epoch: 1,
            replicas: vec![1, 2, 3],
            isr: isr.to_vec(),
            offline: vec![],
        };
        let serving = BTreeSet::from([1, 2]);
        let diagnose = |partition| diagnose_partition("t", &partition, &serving);
        assert_eq!(diagnose(partition(1, &[1, 2, 3])), None);
        let (cause, fix) = diagnose(partition(1, &[1])).unwrap();
        assert_eq!(cause, "is under-replicated: broker 3 is offline, broker 2 is still catching up");
        assert_eq!(fix, "start broker 3, wait for broker 2");
        assert!(diagnose(partition(-1, &[3])).unwrap().0.starts_with("has no leader: only broker 3"));
        // With eligible leader replicas (KIP-966), even the last replica is removed from the ISR, so the ISR can be
        // empty.
        let (cause, fix) = diagnose(partition(-1, &[])).unwrap();
        assert_eq!(cause, "has no leader: no online replica is known to have all records");
        assert!(fix.starts_with("start broker 3; if it is permanently lost"), "{fix}");
    }
}
