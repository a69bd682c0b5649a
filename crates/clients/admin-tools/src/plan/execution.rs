//! Executes a balance or drain plan in batches, with a replication throttle (KIP-73).
//!
//! An execution repeats:
//!
//! 1. Wait until every broker is online, except the one being drained, and no other reassignment is in progress.
//! 2. Throttle the replicas of the next batch, and start their reassignments.
//! 3. Wait until they complete, elect the new preferred leaders, and remove the topics' throttles.
//!
//! A partition whose topic is deleted needs no reassignment any more, and counts as done.
//!
//! After an error or a request to stop, it cancels the current batch and removes its throttles. A request to stop is
//! handled only between requests to the cluster, so that none of them can take effect after this cleanup.

use super::throttle::Throttle;
use balancer::{PlannedReassignment, ReplicaAssignment, Schedule};
use client::{Admin, Error, PartitionFailure, PartitionMetadata};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::pin::{Pin, pin};
use std::time::Duration;
use types::ErrorCode;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The number of polls for which a broker's metadata may lag behind a completed reassignment.
const MAX_METADATA_POLLS: usize = 120;
/// The number of polls after which the throttle is applied again, in case another execution has removed it.
const POLLS_PER_THROTTLE_CHECK: usize = 20;
const DEFAULT_BATCH_SIZE: NonZeroUsize = NonZeroUsize::new(10).expect("10 is not zero");

/// The options of [`execute_plan`].
#[derive(Clone, Debug)]
pub struct ExecutionOptions {
    /// The bytes per second that each broker may send, and receive, for new replicas. The default is 50 MiB/s. A broker
    /// that already has a replication throttle rate keeps that rate.
    pub throttle_bytes_per_second: i64,
    /// The number of partitions to copy at a time. The default is 10.
    pub batch_size: NonZeroUsize,
    /// The broker that the plan drains. This broker may be offline.
    pub drained: Option<i32>,
}

impl Default for ExecutionOptions {
    fn default() -> Self {
        Self {
            throttle_bytes_per_second: 50 << 20,
            batch_size: DEFAULT_BATCH_SIZE,
            drained: None,
        }
    }
}

/// Checks that a plan, which drains broker `drained` if that is set, can be executed now.
///
/// # Errors
/// Fails if another broker is offline, or if reassignments are in progress.
pub async fn check_plan_can_start(admin: &Admin, drained: Option<i32>) -> Result<(), Error> {
    if let Some(broker) = first_offline_broker(admin, drained).await? {
        return Err(Error::Invalid(format!(
            "cannot execute the plan while broker {broker} is offline: start it; if it is gone permanently, run \
             `thalweg cluster unregister {broker}` and `thalweg cluster drain {broker} --execute`"
        )));
    }

    if !admin.reassignments().await?.is_empty() {
        return Err(Error::Invalid(
            "cannot execute the plan while other reassignments are in progress: wait for them, or run \
             `thalweg cluster moves --cancel`"
                .to_owned(),
        ));
    }

    Ok(())
}

/// Executes a plan in throttled batches, and returns when it is complete. Calls `report` with a line of text after
/// each batch and whenever the execution has to wait.
///
/// To end the execution early, let `stop` resolve. If you drop the returned future instead, the current batch
/// continues and the throttle configs stay set.
///
/// # Errors
/// Fails if a request fails, another client changes a partition of the plan, or `stop` resolves. The current batch
/// is then canceled. Also fails at the end if partitions were skipped for lack of a leader or of disk space.
pub async fn execute_plan(
    admin: &Admin,
    schedule: Schedule,
    options: &ExecutionOptions,
    stop: impl Future<Output = ()>,
    report: &dyn Fn(&str),
) -> Result<(), Error> {
    let stop: Pin<&mut dyn Future<Output = ()>> = pin!(stop);
    let throttle = Throttle::new(admin, options.throttle_bytes_per_second, report);
    let mut execution = Execution {
        admin,
        options,
        stop,
        report,
        throttle,
        started: Vec::new(),
    };

    let mut failures = Vec::new();
    if let Err(error) = execution.run(schedule).await {
        failures.push(error.to_string());
    }

    // Every step of the cleanup runs, whatever has failed before it.
    if let Err(error) = execution.cancel_batch().await {
        failures.push(error.to_string());
    }
    failures.extend(execution.throttle.remove_from_topics().await);
    failures.extend(execution.throttle.remove_from_brokers().await);

    if failures.is_empty() {
        Ok(())
    } else {
        Err(Error::Invalid(failures.join("; ")))
    }
}

struct Execution<'a> {
    admin: &'a Admin,
    options: &'a ExecutionOptions,
    stop: Pin<&'a mut dyn Future<Output = ()>>,
    report: &'a dyn Fn(&str),
    throttle: Throttle<'a>,
    /// The partitions of the batch in progress, with the replicas that they had before it.
    started: Vec<ReplicaAssignment>,
}

#[derive(Default)]
struct CheckedBatch {
    /// The partitions that have a leader. The reassignment of any other would never complete.
    movable: Vec<PlannedReassignment>,
    /// The number of partitions whose topic has been deleted.
    deleted: usize,
}

impl Execution<'_> {
    /// Executes the schedule batch by batch. Fails at the end if it had to skip partitions.
    async fn run(&mut self, mut schedule: Schedule) -> Result<(), Error> {
        let total = schedule.remaining();
        let mut completed = 0;

        loop {
            let batch = schedule.next_batch(self.options.batch_size.get());
            if batch.is_empty() {
                break;
            }

            self.wait_for_stable_cluster().await?;
            let CheckedBatch { movable, deleted } = self.check_batch(batch).await?;
            completed += deleted;
            if movable.is_empty() {
                continue;
            }

            self.throttle.apply(&movable).await?;
            self.run_batch(&movable).await?;
            for planned in &movable {
                schedule.complete(planned);
            }

            completed += movable.len();
            (self.report)(&format!(
                "reassigned {completed} of {}",
                format_partitions(total)
            ));
        }

        if completed == total {
            return Ok(());
        }

        // A partition that has no leader is dropped from its batch. One that fits on no disk stays in the schedule.
        let skipped = total - completed;
        let without_space = schedule.remaining();
        let without_leader = skipped - without_space;
        Err(Error::Invalid(format!(
            "skipped {} ({without_leader} without a leader, {without_space} for lack of disk space): check \
             `thalweg cluster health`, then execute a new plan",
            format_partitions(skipped),
        )))
    }

    /// Waits until the next batch may start.
    async fn wait_for_stable_cluster(&mut self) -> Result<(), Error> {
        self.pause(Duration::ZERO).await?;

        let mut reported = String::new();
        loop {
            let offline = first_offline_broker(self.admin, self.options.drained).await?;
            let status = if let Some(broker) = offline {
                format!("paused until broker {broker} is online")
            } else if self.admin.reassignments().await?.is_empty() {
                return Ok(());
            } else {
                "paused until other reassignments complete".to_owned()
            };

            if status != reported {
                (self.report)(&status);
                reported = status;
            }
            self.pause(POLL_INTERVAL).await?;
        }
    }

    /// Compares `batch` with the cluster's current partitions.
    async fn check_batch(&self, batch: Vec<PlannedReassignment>) -> Result<CheckedBatch, Error> {
        let described = describe_partitions(self.admin, &batch).await?;

        let mut checked = CheckedBatch::default();
        for (planned, metadata) in batch.into_iter().zip(described) {
            let Some(metadata) = metadata else {
                checked.deleted += 1;
                continue;
            };

            if metadata.replicas != planned.current.replicas {
                return Err(changed_elsewhere(&planned.current));
            }
            if metadata.leader >= 0 {
                checked.movable.push(planned);
            }
        }
        Ok(checked)
    }

    /// Reassigns a batch and waits for it. Then elects its new preferred leaders and removes the topics' throttles.
    async fn run_batch(&mut self, batch: &[PlannedReassignment]) -> Result<(), Error> {
        let mut targets = Vec::new();
        for planned in batch {
            let topic = &planned.current.topic;
            let partition = planned.current.partition;

            // A request that fails may still take effect, so record the partition for the cleanup first.
            self.started.push(planned.current.clone());
            targets.push((
                topic.clone(),
                partition,
                Some(planned.target_replicas.clone()),
            ));
        }

        check_unless_deleted(self.admin.reassign(&targets).await?)?;
        self.wait_for_copies(batch).await?;
        self.started.clear();

        // A reassignment also ends when it is canceled, and a broker's metadata may lag behind the controller's.
        self.wait_for_metadata(batch).await?;
        self.elect_new_leaders(batch).await?;

        let failures = self.throttle.remove_from_topics().await;
        if failures.is_empty() {
            Ok(())
        } else {
            Err(Error::Invalid(failures.join("; ")))
        }
    }

    /// Elects the preferred leader of each partition in which the batch has changed it.
    async fn elect_new_leaders(&self, batch: &[PlannedReassignment]) -> Result<(), Error> {
        let mut partitions = Vec::new();
        for planned in batch {
            let before = &planned.current;
            if before.replicas.first() != planned.target_replicas.first() {
                partitions.push((before.topic.clone(), before.partition));
            }
        }
        if partitions.is_empty() {
            return Ok(());
        }

        // A new preferred leader that is out of sync is no reason to stop. The controller elects it later.
        for failure in self.admin.elect_leaders(Some(&partitions), false).await? {
            (self.report)(&failure.error.to_string());
        }
        Ok(())
    }

    /// Waits until no partition of the batch is being reassigned, and reports each target broker that goes offline.
    async fn wait_for_copies(&mut self, batch: &[PlannedReassignment]) -> Result<(), Error> {
        let mut polls = 0_usize;
        let mut reported = None;

        loop {
            self.pause(POLL_INTERVAL).await?;

            let mut in_progress = self.admin.reassignments().await?;
            in_progress.retain(|reassignment| {
                self.started.iter().any(|started| {
                    started.topic == reassignment.topic
                        && started.partition == reassignment.partition
                })
            });
            if in_progress.is_empty() {
                return Ok(());
            }

            let awaited = first_offline_target(self.admin, &in_progress).await?;
            if let Some(broker) = awaited
                && awaited != reported
            {
                (self.report)(&format!(
                    "broker {broker} is offline, so the batch cannot complete: start that broker, or run \
                     `thalweg cluster moves --cancel`"
                ));
            }
            reported = awaited;

            polls += 1;
            if polls.is_multiple_of(POLLS_PER_THROTTLE_CHECK) {
                // A broker that fails during this check is no reason to cancel the batch.
                let result = self.throttle.apply(batch).await;
                if let Err(error) = result {
                    (self.report)(&error.to_string());
                }
            }
        }
    }

    /// Waits until the partitions have their target replicas. Fails if a reassignment has ended in any other way.
    async fn wait_for_metadata(&mut self, batch: &[PlannedReassignment]) -> Result<(), Error> {
        let mut polls = 0;

        loop {
            let described = describe_partitions(self.admin, batch).await?;
            let mut pairs = batch.iter().zip(described);
            let Some((pending, _)) = pairs.find(|(planned, metadata)| {
                metadata
                    .as_ref()
                    .is_some_and(|metadata| metadata.replicas != planned.target_replicas)
            }) else {
                return Ok(());
            };

            polls += 1;
            if polls == MAX_METADATA_POLLS {
                return Err(changed_elsewhere(&pending.current));
            }
            self.pause(POLL_INTERVAL).await?;
        }
    }

    /// Sleeps, and fails if the caller has asked to stop.
    async fn pause(&mut self, duration: Duration) -> Result<(), Error> {
        tokio::select! {
            biased;
            () = self.stop.as_mut() => Err(Error::Invalid("interrupted: execute a new plan to continue".to_owned())),
            () = tokio::time::sleep(duration) => Ok(()),
        }
    }

    /// Cancels the reassignments of the batch in progress, and gives their replicas their previous order.
    async fn cancel_batch(&self) -> Result<(), Error> {
        if self.started.is_empty() {
            return Ok(());
        }

        let cancellations: Vec<_> = self
            .started
            .iter()
            .map(|started| (started.topic.clone(), started.partition, None))
            .collect();
        let mut failures = self.admin.reassign(&cancellations).await?;

        // KIP-455: a cancellation keeps the order of the target replicas, which can change the preferred leader.
        let mut restorations = Vec::new();
        for started in &self.started {
            let is_canceled = !failures.iter().any(|failure| {
                failure.topic == started.topic && failure.partition == started.partition
            });
            if is_canceled && started.replicas.len() > 1 {
                restorations.push((
                    started.topic.clone(),
                    started.partition,
                    Some(started.replicas.clone()),
                ));
            }
        }
        if !restorations.is_empty() {
            failures.extend(self.admin.reassign(&restorations).await?);
        }

        failures
            .retain(|failure| failure.error.code() != Some(ErrorCode::NoReassignmentInProgress));
        check_unless_deleted(failures)
    }
}

/// Fails if any of `failures` concerns a partition that still exists.
fn check_unless_deleted(mut failures: Vec<PartitionFailure>) -> Result<(), Error> {
    failures.retain(|failure| failure.error.code() != Some(ErrorCode::UnknownTopicOrPartition));
    PartitionFailure::check(failures)
}

/// Returns a fenced broker other than the one that is being drained.
async fn first_offline_broker(admin: &Admin, drained: Option<i32>) -> Result<Option<i32>, Error> {
    let offline = offline_brokers(admin).await?;
    Ok(offline.into_iter().find(|broker| drained != Some(*broker)))
}

/// Returns the IDs of the fenced brokers.
async fn offline_brokers(admin: &Admin) -> Result<Vec<i32>, Error> {
    let cluster = admin.describe_cluster().await?;
    Ok(cluster
        .brokers
        .iter()
        .filter(|(_, is_fenced)| *is_fenced)
        .map(|(node, _)| node.id)
        .collect())
}

/// Returns an offline broker to which one of `reassignments` adds a replica.
async fn first_offline_target(
    admin: &Admin,
    reassignments: &[client::Reassignment],
) -> Result<Option<i32>, Error> {
    let is_target = |broker: &i32| {
        reassignments
            .iter()
            .any(|reassignment| reassignment.adding.contains(broker))
    };
    Ok(offline_brokers(admin).await?.into_iter().find(is_target))
}

/// Returns the current metadata of each partition of `batch`, in the same order. It is `None` if the partition has
/// been deleted.
async fn describe_partitions(
    admin: &Admin,
    batch: &[PlannedReassignment],
) -> Result<Vec<Option<PartitionMetadata>>, Error> {
    let names: BTreeSet<String> = batch
        .iter()
        .map(|planned| planned.current.topic.clone())
        .collect();

    let mut topics = BTreeMap::new();
    for name in names {
        let partitions = match admin.describe_topic(&name).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => Vec::new(),
            topic => topic?.partitions,
        };
        topics.insert(name, partitions);
    }

    let mut described = Vec::new();
    for PlannedReassignment { current, .. } in batch {
        let mut partitions = topics[&current.topic].iter();
        let metadata = partitions.find(|metadata| metadata.partition == current.partition);
        described.push(metadata.cloned());
    }
    Ok(described)
}

fn changed_elsewhere(assignment: &ReplicaAssignment) -> Error {
    Error::Invalid(format!(
        "stopped because another client changed the replicas of {}-{} or canceled its reassignment: execute a new plan \
         to continue",
        assignment.topic, assignment.partition
    ))
}

fn format_partitions(count: usize) -> String {
    format!("{count} partition{}", if count == 1 { "" } else { "s" })
}
