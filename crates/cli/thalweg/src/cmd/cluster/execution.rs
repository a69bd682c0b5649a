//! Executes a balance or drain plan in batches, with a replication throttle (KIP-73).
//!
//! The command stays in the foreground and repeats:
//!
//! 1. Wait until every broker is online, except the one being drained.
//! 2. Throttle the replicas of the next batch, and start their reassignments.
//! 3. Wait until they complete, elect the new preferred leaders, and restore the topics' configs.
//!
//! After an error or a shutdown signal, the command cancels the current batch and restores all configs. Signals are
//! handled only between requests, so that no request can take effect after this cleanup.

use clap::Args;
use cli_common::output::{self, Failure};
use cli_common::signals::ShutdownSignals;
use client::plan::{PlannedReassignment, ReplicaAssignment};
use client::{Admin, ConfigResource, ErrorCode, PartitionFailure, PartitionMetadata};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::num::NonZeroUsize;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The number of polls for which a broker's metadata may lag behind a completed reassignment.
const MAX_METADATA_POLLS: usize = 120;
/// The batch size for reassignments that copy no data.
const MAX_LEADER_CHANGES_PER_BATCH: usize = 1_000;
const RATE_CONFIGS: [&str; 2] = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
const REPLICA_CONFIGS: [&str; 2] = ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];

/// Config values by name. `None` means that the config is not set.
type Configs = BTreeMap<String, Option<String>>;

#[derive(Args)]
pub(crate) struct ExecutionArgs {
    /// Execute the plan and wait for it to complete, instead of only showing it
    #[arg(long)]
    pub(super) execute: bool,
    /// Bytes per second that each broker may send, and receive, for new replicas
    #[arg(long, value_name = "BYTES", default_value_t = 50 << 20, requires = "execute")]
    #[arg(value_parser = clap::value_parser!(i64).range(1..))]
    throttle: i64,
    /// Number of partitions to copy at a time
    #[arg(long, value_name = "PARTITIONS", default_value = "10", requires = "execute")]
    batch_size: NonZeroUsize,
}

/// Fails if a broker other than `drained` is offline, or if reassignments are in progress.
pub(super) async fn check_cluster_is_stable(admin: &Admin, drained: Option<i32>) -> Result<(), Failure> {
    if let Some(broker) = offline_broker(admin, drained).await? {
        return Err(Failure::msg(format!(
            "cannot execute the plan while broker {broker} is offline: start it; if it is gone permanently, run \
             `thalweg cluster unregister {broker}` and `thalweg cluster drain {broker} --execute`"
        )));
    }
    if !admin.reassignments().await?.is_empty() {
        return Err(Failure::msg(
            "cannot execute the plan while other reassignments are in progress: wait for them, or run \
             `thalweg cluster moves --cancel`",
        ));
    }
    Ok(())
}

/// Executes `plan`, and returns when it is complete.
pub(super) async fn execute(
    admin: &Admin,
    plan: &[PlannedReassignment],
    drained: Option<i32>,
    args: &ExecutionArgs,
) -> Result<(), Failure> {
    let signals = ShutdownSignals::new()?;
    let mut execution =
        Execution { admin, drained, signals, started: Vec::new(), original: BTreeMap::new(), throttled: Vec::new() };
    let result = execution.run(plan, args).await;
    let canceled = execution.cancel_batch().await;
    let restored = execution.restore_configs(|_| true).await;
    let failures = [result, canceled, restored].into_iter().filter_map(|result| match result {
        Err(Failure::Message(message)) => Some(message),
        // An execution writes nothing to standard output.
        Ok(()) | Err(Failure::BrokenPipe) => None,
    });
    let failures: Vec<String> = failures.collect();
    if failures.is_empty() { Ok(()) } else { Err(Failure::msg(failures.join("; "))) }
}

/// Fails with the first of `errors`, if there are any.
pub(super) fn report_errors(errors: Vec<PartitionFailure>) -> Result<(), Failure> {
    let Some(first) = errors.first() else { return Ok(()) };
    let others = if errors.len() > 1 { format!(", and {} others", errors.len() - 1) } else { String::new() };
    Err(Failure::msg(format!("{}{others}", first.error)))
}

struct Execution<'a> {
    admin: &'a Admin,
    drained: Option<i32>,
    signals: ShutdownSignals,
    /// The partitions of the batch in progress.
    started: Vec<(String, i32)>,
    /// The throttle configs of each resource before this command, by the resource's display name. They are read only
    /// once, because a broker with lagging metadata could later report the values of an earlier batch.
    original: BTreeMap<String, Configs>,
    /// The resources whose configs must be restored.
    throttled: Vec<ConfigResource>,
}

impl Execution<'_> {
    async fn run(&mut self, plan: &[PlannedReassignment], args: &ExecutionArgs) -> Result<(), Failure> {
        let (copies, reorders): (Vec<&PlannedReassignment>, Vec<&PlannedReassignment>) =
            plan.iter().partition(|one| one.added_replicas().next().is_some());
        if !copies.is_empty() {
            let cluster = self.admin.describe_cluster().await?;
            let rate = args.throttle.to_string();
            for (node, _) in cluster.brokers.iter().filter(|(_, is_fenced)| !is_fenced) {
                let resource = ConfigResource::Broker(Some(node.id));
                self.throttle(resource, RATE_CONFIGS, [rate.clone(), rate.clone()]).await?;
            }
        }
        let mut batches: Vec<&[&PlannedReassignment]> = reorders.chunks(MAX_LEADER_CHANGES_PER_BATCH).collect();
        batches.extend(copies.chunks(args.batch_size.get()));
        let mut completed = 0;
        for batch in batches {
            self.wait_for_brokers().await?;
            let batch = self.movable_partitions(batch).await?;
            if !batch.is_empty() {
                self.run_batch(&batch).await?;
                completed += batch.len();
                print_status(&format!("reassigned {completed} of {}", output::format_count(plan.len(), "partition")));
            }
        }
        if completed < plan.len() {
            return Err(Failure::msg(format!(
                "skipped {} without a leader: check `thalweg cluster health`, then run the command again",
                output::format_count(plan.len() - completed, "partition")
            )));
        }
        Ok(())
    }

    async fn wait_for_brokers(&mut self) -> Result<(), Failure> {
        self.pause(Duration::ZERO).await?;
        let mut reported = None;
        while let Some(broker) = offline_broker(self.admin, self.drained).await? {
            if reported.replace(broker) != Some(broker) {
                print_status(&format!("paused until broker {broker} is online"));
            }
            self.pause(POLL_INTERVAL).await?;
        }
        Ok(())
    }

    /// Returns the partitions of `batch` that have a leader. The reassignment of any other would never complete.
    async fn movable_partitions<'p>(
        &self,
        batch: &[&'p PlannedReassignment],
    ) -> Result<Vec<&'p PlannedReassignment>, Failure> {
        let described = describe_partitions(self.admin, batch).await?;
        let mut movable = Vec::new();
        for (one, now) in batch.iter().zip(described) {
            if now.replicas != one.current.replicas {
                return Err(changed_elsewhere(&one.current));
            }
            if now.leader >= 0 {
                movable.push(*one);
            }
        }
        Ok(movable)
    }

    async fn run_batch(&mut self, batch: &[&PlannedReassignment]) -> Result<(), Failure> {
        for (topic, replicas) in throttled_replicas(batch) {
            self.throttle(ConfigResource::Topic(topic), REPLICA_CONFIGS, replicas).await?;
        }
        let (mut targets, mut new_leaders) = (Vec::new(), Vec::new());
        for one in batch {
            let ReplicaAssignment { topic, partition, replicas, .. } = &one.current;
            self.started.push((topic.clone(), *partition));
            targets.push((topic.clone(), *partition, Some(one.target_replicas.clone())));
            if replicas.first() != one.target_replicas.first() {
                new_leaders.push((topic.clone(), *partition));
            }
        }
        report_errors(self.admin.reassign(&targets).await?)?;
        self.wait_for_batch(batch).await?;
        self.started.clear();
        if !new_leaders.is_empty() {
            // A new preferred leader that is out of sync is no reason to stop. The controller elects it later.
            let failures = self.admin.elect_leaders(Some(new_leaders.as_slice()), false).await?;
            for failure in failures {
                print_status(&failure.error.to_string());
            }
        }
        self.restore_configs(|resource| matches!(resource, ConfigResource::Topic(_))).await
    }

    /// Waits until the partitions have their target replicas. Fails if a reassignment ends in any other way.
    async fn wait_for_batch(&mut self, batch: &[&PlannedReassignment]) -> Result<(), Failure> {
        let mut metadata_polls = 0;
        loop {
            self.pause(POLL_INTERVAL).await?;
            let in_progress = self.admin.reassignments().await?;
            if in_progress.into_iter().any(|one| self.started.contains(&(one.topic, one.partition))) {
                continue;
            }
            let described = describe_partitions(self.admin, batch).await?;
            let different = batch.iter().zip(described).position(|(one, now)| now.replicas != one.target_replicas);
            let Some(at) = different else { return Ok(()) };
            metadata_polls += 1;
            if metadata_polls == MAX_METADATA_POLLS {
                return Err(changed_elsewhere(&batch[at].current));
            }
        }
    }

    /// Sleeps, and fails if a shutdown signal has arrived.
    async fn pause(&mut self, duration: Duration) -> Result<(), Failure> {
        tokio::select! {
            biased;
            () = self.signals.next() => Err(Failure::msg("interrupted: run the command again to continue")),
            () = tokio::time::sleep(duration) => Ok(()),
        }
    }

    async fn cancel_batch(&self) -> Result<(), Failure> {
        if self.started.is_empty() {
            return Ok(());
        }
        let all: Vec<_> = self.started.iter().map(|(topic, partition)| (topic.clone(), *partition, None)).collect();
        let mut errors = self.admin.reassign(&all).await?;
        errors.retain(|one| one.error.code() != Some(ErrorCode::NoReassignmentInProgress));
        report_errors(errors)
    }

    /// Sets the leader and follower throttle configs of a resource, and remembers their original values.
    async fn throttle(
        &mut self,
        resource: ConfigResource,
        names: [&str; 2],
        values: [String; 2],
    ) -> Result<(), Failure> {
        let key = resource.to_string();
        if !self.original.contains_key(&key) {
            let entries = self.admin.describe_configs(&resource).await?;
            let mut original = Configs::new();
            for name in names {
                let entry = entries.iter().find(|entry| entry.name == name && entry.source.is_set_on(&resource));
                if entry.is_some_and(|entry| entry.value.is_none()) {
                    return Err(Failure::msg(format!(
                        "cannot throttle {resource}: it hides the value of {name}, which therefore could not be \
                         restored; unset that config first"
                    )));
                }
                original.insert(name.to_owned(), entry.and_then(|entry| entry.value.clone()));
            }
            self.original.insert(key, original);
        }
        let changes: Configs = names.map(str::to_owned).into_iter().zip(values.map(Some)).collect();
        // A request that fails may still take effect.
        self.throttled.push(resource.clone());
        self.admin.alter_configs(&resource, &changes).await?;
        Ok(())
    }

    /// Restores the original configs of the selected resources. One failure does not stop the others.
    async fn restore_configs(&mut self, is_selected: fn(&ConfigResource) -> bool) -> Result<(), Failure> {
        let mut failures = Vec::new();
        for resource in std::mem::take(&mut self.throttled) {
            if !is_selected(&resource) {
                self.throttled.push(resource);
                continue;
            }
            let original = &self.original[&resource.to_string()];
            if let Err(error) = self.admin.alter_configs(&resource, original).await
                && error.code() != Some(ErrorCode::UnknownTopicOrPartition)
            {
                let names: Vec<&str> = original.keys().map(String::as_str).collect();
                failures.push(format!("{error}; reset {} with `thalweg config set`", names.join(" and ")));
            }
        }
        if failures.is_empty() { Ok(()) } else { Err(Failure::msg(failures.join("; "))) }
    }
}

/// Returns a fenced broker other than `drained`, if there is one.
async fn offline_broker(admin: &Admin, drained: Option<i32>) -> Result<Option<i32>, Failure> {
    let cluster = admin.describe_cluster().await?;
    Ok(cluster.brokers.iter().find(|(node, is_fenced)| *is_fenced && drained != Some(node.id)).map(|(node, _)| node.id))
}

/// Returns the current metadata of each partition of `batch`, in the same order.
async fn describe_partitions(admin: &Admin, batch: &[&PlannedReassignment]) -> Result<Vec<PartitionMetadata>, Failure> {
    let names: BTreeSet<String> = batch.iter().map(|one| one.current.topic.clone()).collect();
    let mut topics = BTreeMap::new();
    for name in names {
        let topic = admin.describe_topic(&name).await?;
        topics.insert(name, topic.partitions);
    }
    let mut described = Vec::new();
    for one in batch {
        let found = topics[&one.current.topic].iter().find(|now| now.partition == one.current.partition);
        described.push(found.cloned().ok_or_else(|| changed_elsewhere(&one.current))?);
    }
    Ok(described)
}

fn changed_elsewhere(assignment: &ReplicaAssignment) -> Failure {
    Failure::msg(format!(
        "stopped because another client changed the replicas of {}-{} or canceled its reassignment: run the command \
         again for a new plan",
        assignment.topic, assignment.partition
    ))
}

/// Returns the values of [`REPLICA_CONFIGS`] for each topic of which `batch` copies a partition. Any current replica
/// may become the leader during the copy, so all of them are listed.
fn throttled_replicas(batch: &[&PlannedReassignment]) -> BTreeMap<String, [String; 2]> {
    let mut topics: BTreeMap<String, [Vec<String>; 2]> = BTreeMap::new();
    for one in batch.iter().filter(|one| one.added_replicas().next().is_some()) {
        let entry = |broker: i32| format!("{}:{broker}", one.current.partition);
        let [leaders, followers] = topics.entry(one.current.topic.clone()).or_default();
        leaders.extend(one.current.replicas.iter().copied().map(entry));
        followers.extend(one.added_replicas().map(entry));
    }
    topics.into_iter().map(|(topic, lists)| (topic, lists.map(|list| list.join(",")))).collect()
}

/// Prints a line to standard error. A failure is ignored, because a closed terminal must not prevent the cleanup.
fn print_status(text: &str) {
    drop(writeln!(std::io::stderr(), "thalweg: {text}"));
}

#[cfg(test)]
mod tests {
    use super::throttled_replicas;
    use client::plan::{PlannedReassignment, Reason, ReplicaAssignment};

    fn planned(topic: &str, partition: i32, target: [i32; 2]) -> PlannedReassignment {
        let current = ReplicaAssignment { topic: topic.to_owned(), partition, replicas: vec![1, 2], size_bytes: 0 };
        PlannedReassignment { current, target_replicas: target.to_vec(), reason: Reason::Requested }
    }

    #[test]
    fn only_partitions_that_are_copied_are_throttled() {
        let batch =
            [planned("a", 0, [1, 3]), planned("a", 1, [2, 1]), planned("a", 2, [4, 3]), planned("b", 0, [2, 1])];
        let throttled = throttled_replicas(&batch.each_ref());
        assert_eq!(throttled.len(), 1);
        assert_eq!(throttled["a"], ["0:1,0:2,2:1,2:2", "0:3,2:4,2:3"]);
    }
}
