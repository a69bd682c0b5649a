//! An operator who runs the real health check, and the command that it suggests.

use super::Simulation;
use crate::application::{SimProcess, retry_until_ok};
use crate::machine::Machine;
use crate::partition_keys::key_of;
use crate::swarm::Factor;
use admin_tools::{HealthProblem, HealthSeverity};
use client::{Admin, ClientOptions, ConfigResource, Isolation};
use metadata::{MetadataImage, is_online_dir};
use server::{PartitionView, SteppedNode};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use types::{Clock, NodeId, Offset, TopicIdPartition};

/// The number of the machine that runs the operator's commands. It is higher than that of any node.
const OPERATOR_MACHINE: usize = 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The time within which a command must succeed, and the cluster must react to it, in milliseconds.
const OPERATOR_LIMIT_MS: i64 = 30_000;
/// The longest time between two store checks of a node whose last check has failed, in milliseconds.
const STORE_CHECK_BACKOFF_MS: i64 = 60_000;
/// How long an empty leader may look for the end of its remote log before the operator intervenes, in milliseconds.
const RESUME_LIMIT_MS: i64 = 10_000;
/// The number of remedies for lost remote log metadata: a restart, disabling tiered storage, and trimming.
const REMEDY_COUNT: usize = 3;
/// The ListOffsets timestamp that asks for the first offset on the leader's disk (KIP-405).
const EARLIEST_LOCAL_TIMESTAMP: i64 = -4;
/// The number of steps between two polls of a command.
const STEPS_PER_POLL: u64 = 8;
/// The time between two health checks while the operator waits for the cluster to recover.
const HEALTH_INTERVAL: Duration = Duration::from_millis(500);

impl Simulation {
    /// Checks that the partitions without a leader get one through the suggested command, and that the health check
    /// then finds no problem. The clients no longer run, because that command may lose their records.
    pub(super) async fn check_recovery_by_operator(&mut self) {
        let leaderless = self.leaderless_partitions();
        self.recover_as_suggested(&leaderless).await;
    }

    /// Works like [`Simulation::check_recovery_by_operator`], for the given partitions without a leader.
    pub(super) async fn recover_as_suggested(&mut self, leaderless: &BTreeSet<TopicIdPartition>) {
        if self.model.first_violation().is_none() && !leaderless.is_empty() {
            self.elect_leaders_as_suggested(leaderless).await;
        }

        if self.model.first_violation().is_none() {
            self.wait_for_healthy_report().await;
        }
    }

    pub(super) async fn replace_all_broker_disks(&mut self) {
        self.trace.record("all disks lost", [0; 4]);
        self.observed.insert(Factor::AllDisksLost);

        for at in self.options.broker_indexes() {
            self.replace_disk(at);
        }
        for at in self.options.broker_indexes() {
            self.start_node(at);
        }

        self.expect_without_clients("after all disks were replaced", |world| {
            (0..world.machines.len()).find_map(|at| world.service_problem(at))
        })
        .await;

        self.check_recovery_by_operator().await;
    }

    /// Checks that the health report names each leaderless partition and suggests an election, and runs that election.
    async fn elect_leaders_as_suggested(&mut self, leaderless: &BTreeSet<TopicIdPartition>) {
        let Some(problems) = self.check_health().await else {
            return;
        };
        let Some(image) = self.newest_metadata() else {
            return;
        };

        let mut partitions = Vec::new();
        for key in leaderless {
            let Some(topic) = image.topics().by_id(key.topic_id) else {
                continue;
            };

            let index = key.partition.0;
            let subject = format!("{}-{index}", topic.name());
            if !problems
                .iter()
                .any(|problem| suggests_election(problem, &subject))
            {
                return self.model.record_violation(format!(
                    "{subject} has no leader, but the health check suggests no election: {problems:?}"
                ));
            }
            partitions.push((topic.name().to_string(), index));
        }

        self.episodes.has_lost_remote_metadata |= partitions
            .iter()
            .any(|(topic, _)| topic == remote_log::METADATA_TOPIC);

        self.trace
            .record("unclean election", [partitions.len() as i64, 0, 0, 0]);
        let committed = self.highest_high_watermarks();
        let elect = async move |admin: Admin| {
            retry_until_ok(async || admin.elect_leaders(Some(&partitions), true).await).await
        };
        let Some(failures) = self.run_command("an unclean election", elect).await else {
            return;
        };

        if self.episodes.has_lost_remote_metadata {
            self.unblock_tiered_replicas().await;
        }

        let when = format!("after an unclean election with failures {failures:?}");
        self.expect_without_clients(&when, Simulation::unconverged_reason)
            .await;

        let remaining = self.highest_high_watermarks();
        for (key, before) in committed {
            let after = remaining.get(&key).copied().unwrap_or(Offset::ZERO);
            if after < before {
                self.model.record_violation(format!(
                    "a running node had the committed records of {key:?} up to {before}, but the election kept only \
                     those up to {after}"
                ));
            }
        }
    }

    /// Follows the health check's advice for the replicas that cannot recover because remote log metadata is lost.
    async fn unblock_tiered_replicas(&mut self) {
        // Each remedy can reveal the need for the next one.
        for _ in 0..REMEDY_COUNT {
            let deadline = self.clock.monotonic().plus_millis(RESUME_LIMIT_MS);
            while self.clock.monotonic() < deadline {
                if self.unconverged_reason().is_none() {
                    return;
                }
                self.run_background_once().await;
            }

            let problems = self.check_health().await.unwrap_or_default();
            if has_outdated_metadata(&problems) {
                self.restart_brokers().await;
            } else {
                self.unblock_empty_leaders(&problems).await;
                self.trim_unreadable_records(&problems).await;
            }
        }
    }

    /// Restarts the running brokers one at a time.
    async fn restart_brokers(&mut self) {
        for at in self.options.broker_indexes() {
            if self.machines[at].node.is_none() {
                continue;
            }

            self.stop_node(at);
            self.start_node(at);
            self.expect_without_clients("after a restart", |world| world.service_problem(at))
                .await;
        }
    }

    /// Gives up the remote records of the topics whose empty leaders do not find their last segment.
    async fn unblock_empty_leaders(&mut self, problems: &[HealthProblem]) {
        for (topic, _) in partitions_with(problems, "is finding out where the remote log ends") {
            let resource = ConfigResource::Topic(topic);
            let changes = [
                ("remote.storage.enable", "false"),
                ("remote.log.delete.on.disable", "true"),
            ]
            .map(|(name, value)| (name.to_owned(), Some(value.to_owned())))
            .into();

            let disable = async move |admin: Admin| {
                retry_until_ok(async || admin.alter_configs(&resource, &changes).await).await;
            };
            self.run_command("disabling tiered storage", disable).await;
        }
    }

    /// Deletes the records whose remote log metadata is lost, as the health check suggests.
    async fn trim_unreadable_records(&mut self, problems: &[HealthProblem]) {
        for (topic, index) in
            partitions_with(problems, "lacks the remote log metadata of some records")
        {
            let trim = async move |admin: Admin| {
                retry_until_ok(async || {
                    let isolation = Isolation::ReadUncommitted;
                    let found = admin
                        .client()
                        .list_offset(&topic, index, EARLIEST_LOCAL_TIMESTAMP, isolation)
                        .await?;
                    admin.delete_records(&topic, index, found.0).await
                })
                .await;
            };
            self.run_command("trimming a partition", trim).await;
        }
    }

    /// Returns the highest high watermark of each partition's replicas on running nodes.
    pub(super) fn highest_high_watermarks(&self) -> BTreeMap<TopicIdPartition, Offset> {
        let mut highest = BTreeMap::new();
        for view in self.replica_views() {
            let key = key_of(&view);
            let offset = highest.entry(key).or_insert(Offset::ZERO);
            *offset = view.high_watermark.max(*offset);
        }
        highest
    }

    pub(super) async fn wait_for_healthy_report(&mut self) {
        let limit_ms = match self.store {
            Some(_) => OPERATOR_LIMIT_MS + STORE_CHECK_BACKOFF_MS,
            None => OPERATOR_LIMIT_MS,
        };
        let deadline = self.clock.monotonic().plus_millis(limit_ms);

        while let Some(problems) = self.check_health().await {
            if problems.is_empty() {
                return;
            }

            if self.clock.monotonic() >= deadline {
                return self.model.record_violation(format!(
                    "the cluster has recovered, but the health check still reports {problems:?}"
                ));
            }

            if self.episodes.has_lost_remote_metadata {
                if has_outdated_metadata(&problems) {
                    self.restart_brokers().await;
                    continue;
                }

                self.trim_unreadable_records(&problems).await;
            }

            self.run_command("a pause", async |_| {
                tokio::time::sleep(HEALTH_INTERVAL).await
            })
            .await;
        }
    }

    /// Returns the problems that `thalweg cluster health` reports, or `None` if the run has failed. The report must not
    /// suggest an unclean election for a partition that can do without.
    pub(super) async fn check_health(&mut self) -> Option<Vec<HealthProblem>> {
        let complete_before = self.leaderless_with_complete_replica();

        let check = async |admin: Admin| {
            retry_until_ok(async || admin_tools::check_health(&admin).await).await
        };
        let health = self.run_command("the health check", check).await?;

        let complete_after = self.leaderless_with_complete_replica();
        for subject in complete_before.intersection(&complete_after) {
            let mut problems = health.problems.iter();
            if let Some(problem) = problems.find(|problem| suggests_election(problem, subject)) {
                self.model.record_violation(format!(
                    "a running replica of {subject} is complete, but the health check reports {problem:?}"
                ));
            }
        }

        Some(health.problems)
    }

    /// Returns the names of the leaderless partitions in which every running broker sees an eligible leader replica
    /// that is online.
    fn leaderless_with_complete_replica(&self) -> BTreeSet<String> {
        let brokers = &self.machines[self.options.broker_indexes()];
        let nodes = brokers.iter().flat_map(|machine| &machine.node);

        nodes
            .map(|node| leaderless_with_eligible_replica(&node.metadata()))
            .reduce(|agreed, next| &agreed & &next)
            .unwrap_or_default()
    }

    /// Runs the simulation until `command` has finished. Returns `None` if the run fails first.
    async fn run_command<T: 'static>(
        &mut self,
        name: &str,
        command: impl AsyncFnOnce(Admin) -> T + 'static,
    ) -> Option<T> {
        let brokers = self.options.broker_indexes();
        let running = brokers.filter(|at| self.machines[*at].node.is_some());
        let addresses: Vec<String> = running
            .map(|at| format!("127.0.0.1:{}", Machine::client_port(at)))
            .collect();

        let mut options = ClientOptions::default();
        options.channel.request_timeout = REQUEST_TIMEOUT;
        let transport = self.peer_network.app_transport(OPERATOR_MACHINE);
        let mut process =
            SimProcess::connect(transport, addresses.join(","), options, |client, _| {
                command(Admin::new(client))
            });

        let deadline = self.clock.monotonic().plus_millis(OPERATOR_LIMIT_MS);
        let mut result = None;
        while result.is_none() && self.model.first_violation().is_none() {
            if self.clock.monotonic() >= deadline {
                self.model.record_violation(format!(
                    "{name} did not succeed within {OPERATOR_LIMIT_MS} ms"
                ));
            }

            if self.is_final_phase {
                self.run_background_once().await;
            } else {
                self.run_steps(STEPS_PER_POLL).await;
            }

            // The client's connections run as tasks on the runtime.
            tokio::task::yield_now().await;
            result = process.poll();
        }

        self.peer_network.on_process_exit(OPERATOR_MACHINE, false);
        result
    }

    /// Works like [`Simulation::expect`], but runs neither the clients nor the invariant checks.
    pub(super) async fn expect_without_clients(
        &mut self,
        when: &str,
        problem: impl Fn(&Simulation) -> Option<String>,
    ) {
        let deadline = self.clock.monotonic().plus_millis(OPERATOR_LIMIT_MS);
        while let Some(reason) = problem(self) {
            if self.clock.monotonic() >= deadline {
                return self
                    .model
                    .record_violation(format!("{OPERATOR_LIMIT_MS} ms {when}, {reason}"));
            }
            self.run_background_once().await;
        }
    }

    /// Returns the newest metadata that a running node has published.
    pub(super) fn newest_metadata(&self) -> Option<Arc<MetadataImage>> {
        let nodes = self.machines.iter().flat_map(|machine| &machine.node);
        nodes
            .map(SteppedNode::metadata)
            .max_by_key(|image| image.provenance().offset)
    }

    /// Returns the online replicas of all running nodes.
    pub(super) fn replica_views(&self) -> impl Iterator<Item = PartitionView> {
        let nodes = self.machines.iter().flat_map(|machine| &machine.node);
        nodes
            .flat_map(SteppedNode::partitions)
            .filter(|view| !view.is_offline)
    }
}

fn leaderless_with_eligible_replica(image: &MetadataImage) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for topic in image.topics().iter() {
        for (index, partition) in topic.partitions_from(0) {
            let is_online = |node: &NodeId| {
                image.broker(*node).is_some_and(|broker| {
                    let directory = partition.directory_of(*node);
                    !broker.is_fenced() && is_online_dir(directory, &broker.record.log_dirs)
                })
            };

            if partition.leader == NodeId::NONE && partition.elr.iter().any(is_online) {
                names.insert(format!("{}-{index}", topic.name()));
            }
        }
    }
    names
}

/// Returns the topic and index of the partitions whose problem ends with `reason`.
fn partitions_with(problems: &[HealthProblem], reason: &str) -> Vec<(String, i32)> {
    let mut partitions = Vec::new();
    for problem in problems
        .iter()
        .filter(|problem| problem.reason.ends_with(reason))
    {
        let (topic, index) = problem
            .subject
            .rsplit_once('-')
            .expect("the subject is a partition");
        partitions.push((
            topic.to_owned(),
            index.parse().expect("the subject is a partition"),
        ));
    }
    partitions
}

fn has_outdated_metadata(problems: &[HealthProblem]) -> bool {
    let reasons = problems.iter().map(|problem| &problem.reason);
    let details = problems.iter().flat_map(|problem| &problem.detail);

    reasons
        .chain(details)
        .any(|text| text.contains("has outdated remote log metadata"))
}

fn suggests_election(problem: &HealthProblem, subject: &str) -> bool {
    problem.subject == subject
        && problem.severity == HealthSeverity::Outage
        && problem.fix.contains("thalweg cluster elect")
}
