//! A run with two clusters and a mirror between them. Its phases are:
//!
//! 1. Applications use the first cluster, which the second one mirrors.
//! 2. The mirror is promoted, or fails over.
//! 3. Applications use the second cluster.
//! 4. In some runs, either cluster then mirrors the other as a failback, and is promoted.
//!
//! Faults occur in every phase, and pause while the clusters are compared.

mod acls;
mod backups;
mod checks;
mod faults;
mod history;
mod operator;
mod share_group;
mod workload;

use super::actions::{Action, Activity, NodeTask, PossibleActions};
use super::{AffectedNodes, Simulation};
use crate::application::{SimProcess, retry_until_ok};
use crate::machine::Machine;
use crate::negative_controls::InjectedBug;
use crate::options::{MIRROR_CLUSTER_NODES, Options, RngSubsystem, subsystem_rng};
use client::{Admin, ClientOptions};
use history::History;
use operator::MIRROR_NAME;
use protocol::messages::describe_mirrors_response::MirrorProgress;
use protocol::mirror::{CutoverKind, MirrorState};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use types::{MonotonicTime, NodeId, SeededRng};
use workload::{GroupOffsets, Journal, Worker, WorkerKind};

/// How long faults continue while a cutover is not complete, in milliseconds.
const FAULTY_CUTOVER_MS: i64 = 8_000;
/// The number of steps between two observations of the nodes. Observing them after each step would dominate the run.
const STEPS_PER_OBSERVATION: u64 = 128;
/// The typical pauses of the applications, of which the seed selects one. Group offsets are exact only with long ones.
const PAUSES_MS: [u64; 7] = [5, 300, 20, 150, 50, 300, 100];
/// How long a run waits for its first recovery point if short transactions from before KIP-890 may prevent one.
const FIRST_RECOVERY_POINT_MS: i64 = 5_000;
/// The additional time that each step gets if the standby is distant. The scheduler delays every message, so one cycle
/// of such a mirror takes up to 4 s, and a first recovery point or a promotion can need several.
const DISTANT_LIVENESS_MS: i64 = 20_000;
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);

/// One of the two clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cluster {
    Primary,
    Standby,
}

impl Cluster {
    fn of(machine: usize) -> Cluster {
        if machine < MIRROR_CLUSTER_NODES {
            Cluster::Primary
        } else {
            Cluster::Standby
        }
    }

    fn other(self) -> Cluster {
        if self == Cluster::Primary {
            Cluster::Standby
        } else {
            Cluster::Primary
        }
    }

    fn machines(self) -> Range<usize> {
        let first = self as usize * MIRROR_CLUSTER_NODES;
        first..first + MIRROR_CLUSTER_NODES
    }

    fn bootstrap(self) -> String {
        self.machines()
            .map(|at| format!("127.0.0.1:{}", Machine::client_port(at)))
            .collect::<Vec<_>>()
            .join(",")
    }
}

/// A completed cutover.
struct Cutover {
    destination: Cluster,
    report: MirrorProgress<'static>,
    /// The number of writes that the applications had started before the cutover.
    write_count: usize,
    /// For a promotion, the source's group offsets before it was requested.
    promoted_offsets: Option<GroupOffsets>,
}

/// The state of a run with a mirror.
pub(super) struct MirrorRun {
    rng: SeededRng,
    /// The client processes, by machine number. A process fails only if it detects a violation.
    processes: BTreeMap<usize, SimProcess<Result<(), String>>>,
    next_machine: usize,
    journal: Rc<RefCell<Journal>>,
    /// The progress that the operator saw last.
    progress: Rc<RefCell<MirrorProgress<'static>>>,
    /// The history of each cluster, unless its topics are read-only.
    histories: [Option<History>; 2],
    /// Whether the first cluster uses the transaction protocol from before KIP-890.
    has_old_transactions: bool,
    /// Whether the clusters cannot reach each other, whatever other faults are lifted.
    is_source_cut_off: bool,
    /// The cluster whose mirror is in state `stopping`.
    stopping: Option<Cluster>,
    /// The source's ACLs before the latest promotion, until they are checked.
    promoted_acls: Option<acls::AclSet>,
    /// The start offset of the source's share group before the latest promotion, until it is checked.
    promoted_share_offset: Option<i64>,
    network_heals_at: Option<MonotonicTime>,
    absence_ends_at: Option<MonotonicTime>,
}

impl MirrorRun {
    pub(super) fn new(options: &Options) -> MirrorRun {
        MirrorRun {
            rng: subsystem_rng(options.seed, RngSubsystem::Mirror),
            processes: BTreeMap::new(),
            next_machine: options.nodes,
            journal: Rc::default(),
            progress: Rc::default(),
            histories: [Some(History::default()), None],
            has_old_transactions: false,
            is_source_cut_off: false,
            stopping: None,
            promoted_acls: None,
            promoted_share_offset: None,
            network_heals_at: None,
            absence_ends_at: None,
        }
    }
}

impl Simulation {
    /// Runs all phases. Returns the violation, unless an earlier one has been recorded.
    pub(super) async fn run_mirror(&mut self) -> Result<(), String> {
        let (seed, steps) = (self.options.seed, self.options.step_count);
        self.quiesce().await?;
        self.mirror.has_old_transactions = self.mirror.rng.below(2) == 0;
        if self.mirror.has_old_transactions {
            self.call(
                Cluster::Primary,
                "the downgrade",
                workload::use_old_transactions,
            )
            .await?;
        }
        self.call(Cluster::Primary, "topic creation", async |admin| {
            workload::create_topics(admin, true).await
        })
        .await?;
        self.create_permanent_acl().await?;
        // A mirror stops a partition whose source has lost all its records.
        let worker = self.new_worker();
        self.call(Cluster::Primary, "the first write", async move |admin| {
            worker.write_durably(admin).await
        })
        .await?;
        self.start_workload(Cluster::Primary);
        self.run_with_faults(0..steps / 4).await;

        let is_promoted = seed.is_multiple_of(4);
        self.mirror.journal.borrow_mut().delays_tiering =
            self.options.tiered_storage && !is_promoted;
        self.run_mirroring(Cluster::Standby, false, steps).await;
        let cutover = if is_promoted {
            self.promote(Cluster::Standby).await?
        } else {
            self.fail_over().await?
        };
        if cutover.report.state == MirrorState::FailingOver.name() {
            // The failover was refused. Only `keep-all` is left, which promises nothing about transactions.
            return Ok(());
        }

        // New writes can hide a violation, but they can also cause one while some replica is still behind.
        if self.mirror.rng.below(4) > 0 {
            self.check_cutover(&cutover).await?;
        }
        self.continue_on_destination(&cutover).await?;
        if seed.is_multiple_of(3) {
            self.fail_back(&cutover).await?;
        }
        Ok(())
    }

    /// Executes one action or fault.
    pub(super) async fn step_with_mirror(&mut self, possible: &mut PossibleActions) -> Activity {
        // Faults expire only when the time advances, after which `possible` is computed again.
        let is_fault = self.may_inject_faults() && self.step_mirror_faults().await;
        let activity = if is_fault {
            Activity::Active
        } else {
            let action = self.choose_action(possible);
            self.execute_with_history(action).await
        };

        if activity == Activity::Active {
            self.apply_power_losses();
            self.poll_peer_network();
        }

        let step = self.trace.step_count();
        if step.is_multiple_of(STEPS_PER_OBSERVATION) {
            self.check_invariants(AffectedNodes::All);
        }

        activity
    }

    /// Executes `action`, after it has recorded the batches that the action may remove.
    async fn execute_with_history(&mut self, action: Action) -> Activity {
        if let Action::NodeTask {
            node_index,
            task: NodeTask::Cleaner(_) | NodeTask::Housekeeping,
        } = action
        {
            self.record_history(node_index, false);
        }

        self.execute_action(action).await
    }

    /// Creates the mirror on `destination`, and runs it for up to `steps`.
    async fn run_mirroring(&mut self, destination: Cluster, is_failback: bool, steps: u64) {
        let (rng, progress) = (
            SeededRng::new(self.mirror.rng.next_u64()),
            Rc::clone(&self.mirror.progress),
        );
        progress.take();
        let journal = Rc::clone(&self.mirror.journal);
        let operator = self.spawn(destination, async move |admin| {
            operator::supervise(&admin, destination, is_failback, rng, &progress, &journal).await
        });
        self.start_tiering_of_mirror(destination);
        if !is_failback && self.mirror.rng.below(4) > 0 {
            self.await_first_recovery_point().await;
        }
        self.run_with_faults(steps / 8..steps).await;
        let problem = |world: &mut Simulation| {
            world
                .mirror
                .progress
                .borrow()
                .topics
                .is_empty()
                .then(|| "the mirror has no topics".to_owned())
        };
        if problem(self).is_some() {
            self.pause_faults();
            self.expect(problem, "without faults").await;
        }
        self.kill_process(operator);
    }

    /// Pauses the faults until the mirror has a recovery point. With KIP-890, it is a violation if it gets none.
    async fn await_first_recovery_point(&mut self) {
        self.pause_faults();

        let has_recovery_point =
            |world: &mut Simulation| world.mirror.progress.borrow().recovery_point_time >= 0;
        let has_found_one = self
            .run_until(FIRST_RECOVERY_POINT_MS, has_recovery_point)
            .await;
        if has_found_one || self.mirror.has_old_transactions {
            return;
        }

        // A paused mirror takes no recovery points, and the source deletes records in the meantime.
        self.mirror.journal.borrow_mut().forbids_pauses = true;

        let problem = |world: &mut Simulation| {
            if has_recovery_point(world) {
                return None;
            }

            let progress = world.mirror.progress.borrow();
            Some(format!(
                "the mirror has no recovery point, and reports {:?} and {:?}, with {:?}",
                progress.problems,
                progress.notes,
                progress.lag()
            ))
        };
        self.expect_without_faults(problem).await;

        self.mirror.journal.borrow_mut().forbids_pauses = false;
    }

    async fn promote(&mut self, destination: Cluster) -> Result<Cutover, String> {
        self.kill_processes();
        let worker = self.new_worker();
        let prepare = async move |admin: &Admin| {
            workload::disable_unclean_elections(admin).await?;
            worker.write_durably(admin).await?;
            workload::group_offsets(admin).await
        };
        let offsets = self
            .call(destination.other(), "the last write", prepare)
            .await?;
        self.mirror.promoted_acls = Some(self.acls_of(destination.other()));
        self.mirror.promoted_share_offset = self.share_start_offset(destination.other()).await?;
        self.check_backup_of_mirror(destination).await?;

        let cutover = self.cut_over(destination, CutoverKind::Promotion).await?;
        self.model.event_counts.promotions += 1;
        Ok(Cutover {
            promoted_offsets: Some(offsets),
            ..cutover
        })
    }

    /// Fails over while the applications still use the source.
    async fn fail_over(&mut self) -> Result<Cutover, String> {
        if self.mirror.rng.below(6) > 0 {
            self.cut_off_source().await;
        }
        let keeps_all = self.options.control == Some(InjectedBug::FailoverKeepsAll);
        let kind = if keeps_all {
            CutoverKind::KeepAll
        } else {
            CutoverKind::RecoveryPoint
        };
        let cutover = self.cut_over(Cluster::Standby, kind).await?;
        let counts = &mut self.model.event_counts;
        counts.failovers += 1;
        counts.exact_failovers += u64::from(cutover.report.has_exact_group_offsets);
        counts.failovers_without_recovery_point +=
            u64::from(cutover.report.recovery_point_time < 0);
        Ok(cutover)
    }

    async fn cut_over(
        &mut self,
        destination: Cluster,
        kind: CutoverKind,
    ) -> Result<Cutover, String> {
        self.trace
            .record("cutover", [destination as i64, kind as i64, 0, 0]);
        let is_failback =
            self.model.event_counts.promotions + self.model.event_counts.failovers > 0;

        // The source's applications must not continue in a topic that is added after the others have failed over.
        let is_source_silent = kind == CutoverKind::Promotion || self.mirror.is_source_cut_off;
        let starts_by_topic = is_source_silent && self.options.seed % 5 < 2;
        let choice = (self.options.seed / 5 % 64) as usize;

        let progress = Rc::clone(&self.mirror.progress);
        let operator = self.spawn(destination, async move |admin| {
            if starts_by_topic {
                operator::cut_over_by_topic(&admin, kind, choice, is_failback, &progress).await?;
            }
            operator::cut_over(&admin, kind, is_failback, &progress).await
        });
        let mut leaders = Vec::new();
        let mut is_complete = |world: &mut Simulation| {
            world.observe_cutover(destination, &mut leaders);
            !world.mirror.processes.contains_key(&operator) || world.is_atomic_failover_impossible()
        };
        self.episodes.is_isolated = false;
        if !self.run_until(FAULTY_CUTOVER_MS, &mut is_complete).await {
            self.pause_faults();
            let describe = |world: &Simulation| {
                let MirrorProgress {
                    state,
                    waiting_for,
                    problems,
                    notes,
                    ..
                } = &*world.mirror.progress.borrow();
                format!("the mirror is still {state}: {waiting_for:?}, {problems:?}, {notes:?}")
            };
            self.require(|world| (!is_complete(world)).then(|| describe(world)))
                .await?;
        }
        self.kill_processes();
        (self.mirror.is_source_cut_off, self.mirror.stopping) = (false, None);

        // The checks treat the topics that went first like all others.
        let mut report = self.mirror.progress.take();
        for topic in &mut report.topics {
            topic.earlier_cutover = "".into();
        }

        let journal = self.mirror.journal.borrow();
        let incidents = |start| {
            report
                .partitions()
                .filter(|(_, one)| one.last_incident.starts_with(start))
                .count()
        };
        let counts = &mut self.model.event_counts;
        counts.rollbacks += incidents("rolled back") as u64;
        counts.overtaken_partitions += incidents("skipped") as u64;
        match counts.promotions + counts.failovers {
            0 => counts.unclean_truncations += incidents("removed") as u64,
            _ => counts.failback_truncations += incidents("removed") as u64,
        }
        counts.rejected_writes = journal.rejected_writes;
        self.mirror.histories[destination as usize] = Some(History::after_cutover(&report));
        Ok(Cutover {
            destination,
            report,
            write_count: journal.writes.len(),
            promoted_offsets: None,
        })
    }

    /// Counts the leaders that have changed since the last call, while the mirror is stopping.
    fn observe_cutover(&mut self, destination: Cluster, leaders: &mut Vec<NodeId>) {
        let images = destination
            .machines()
            .filter_map(|at| Some(self.machines[at].node.as_ref()?.metadata()));
        let is_stopping = |mirror: metadata::Mirror| mirror.state == MirrorState::Stopping;
        let newest = images.max_by_key(|image| image.provenance().offset);
        let image = newest.filter(|image| image.mirror(MIRROR_NAME).is_some_and(is_stopping));
        self.mirror.stopping = image.is_some().then_some(destination);
        let Some(image) = image else { return };
        let topics = image.topics().iter();
        let partitions =
            topics.flat_map(|topic| std::iter::repeat(topic.name()).zip(topic.partitions_from(0)));
        let mut before = std::mem::take(leaders).into_iter();
        for (topic, (_, partition)) in partitions {
            if before
                .next()
                .is_some_and(|leader| leader != partition.leader)
                && partition.leader != NodeId::NONE
            {
                let counts = &mut self.model.event_counts;
                counts.cutover_leader_changes += u64::from(image.mirror_of_topic(topic).is_some());
                counts.cutover_coordinator_changes +=
                    u64::from(&**topic == metadata::MIRROR_STATE_TOPIC);
            }
            leaders.push(partition.leader);
        }
    }

    async fn continue_on_destination(&mut self, cutover: &Cutover) -> Result<(), String> {
        let create = async |admin: &Admin| workload::create_topics(admin, false).await;
        self.call(cutover.destination, "topic creation", create)
            .await?;
        self.start_workload(cutover.destination);
        self.run_with_faults(self.options.step_count / 12..self.options.step_count / 6)
            .await;
        self.kill_processes();
        self.check_logs(cutover).await?;
        self.history(cutover.destination)
            .count_events(&mut self.model.event_counts);
        self.observe_cluster_state();
        self.check_backup(cutover.destination).await
    }

    async fn fail_back(&mut self, first: &Cutover) -> Result<(), String> {
        // After a drill, it is the standby that discards its own records.
        let destination = if self.mirror.rng.below(3) == 0 {
            Cluster::Standby
        } else {
            Cluster::Primary
        };
        if destination == Cluster::Standby {
            self.mirror
                .journal
                .borrow_mut()
                .writes
                .iter_mut()
                .for_each(|write| write.acknowledged.clear());
        }
        self.call(
            Cluster::Primary,
            "the config change",
            workload::disable_unclean_elections,
        )
        .await?;
        let report = first.report.clone();
        let prepare = async move |admin: &Admin| operator::prepare_failback(admin, &report).await;
        self.call(destination, "the preparation of the failback", prepare)
            .await?;
        self.mirror.histories[destination as usize] = None;
        self.start_workload(destination.other());
        self.run_mirroring(destination, true, self.options.step_count / 3)
            .await;
        let cutover = self.promote(destination).await?;
        self.check_cutover(&cutover).await?;
        self.model.event_counts.failbacks += 1;
        self.continue_on_destination(&cutover).await
    }

    /// Runs a random number of steps from the range.
    async fn run_with_faults(&mut self, steps: Range<u64>) {
        self.episodes.is_isolated = false;
        self.start_store_faults();

        let count = steps.start + self.mirror.rng.below(steps.end - steps.start + 1);
        if !self.is_finished() {
            self.run_steps(count).await;
        }
    }

    /// Runs until `problem` returns `None`. Faults must be paused.
    async fn require(
        &mut self,
        problem: impl FnMut(&mut Simulation) -> Option<String>,
    ) -> Result<(), String> {
        self.expect_without_faults(problem).await;

        self.model
            .first_violation()
            .map_or(Ok(()), |violation| Err(violation.to_owned()))
    }

    /// Runs until `problem` returns `None`, and records a violation if that takes too long.
    async fn expect_without_faults(
        &mut self,
        mut problem: impl FnMut(&mut Simulation) -> Option<String>,
    ) {
        if self.distant_link().is_some() {
            self.run_until(DISTANT_LIVENESS_MS, |world| problem(world).is_none())
                .await;
        }

        self.expect(problem, "without faults").await;
    }

    /// Repeats `request` in a new client of `cluster` until it succeeds. Pauses the faults if that takes long.
    async fn call<T: 'static>(
        &mut self,
        cluster: Cluster,
        name: &str,
        request: impl AsyncFn(&Admin) -> Result<T, client::Error> + 'static,
    ) -> Result<T, String> {
        let result = Rc::new(RefCell::new(Err("no response".to_owned())));
        let shared = Rc::clone(&result);
        self.spawn(cluster, async move |admin| {
            let report = |error: &client::Error| *shared.borrow_mut() = Err(error.to_string());
            let response = retry_until_ok(async || request(&admin).await.inspect_err(report)).await;
            *shared.borrow_mut() = Ok(response);
            Ok(())
        });
        if !self
            .run_until(FAULTY_CUTOVER_MS, |_| result.borrow().is_ok())
            .await
        {
            self.pause_faults();
            self.require(|_| {
                result
                    .borrow()
                    .as_ref()
                    .err()
                    .map(|error| format!("{name} fails: {error}"))
            })
            .await?;
        }
        result.replace(Err(String::new()))
    }

    fn pause_ms(&self) -> u64 {
        PAUSES_MS[self.options.seed as usize % PAUSES_MS.len()]
    }

    fn new_worker(&mut self) -> Worker {
        Worker::new(
            self.mirror.rng.next_u64(),
            self.pause_ms(),
            Rc::clone(&self.mirror.journal),
        )
    }

    fn start_workload(&mut self, cluster: Cluster) {
        // A cutover needs to add a commit marker only if the commits of several producers overlap.
        let is_busy = self.pause_ms() < 100;
        let more = ["third", "fourth", "fifth"]
            .map(WorkerKind::Transactional)
            .into_iter()
            .filter(|_| is_busy);
        for kind in WorkerKind::ALL.into_iter().chain(more) {
            let worker = self.new_worker();
            self.spawn(cluster, async move |admin| worker.run(&admin, kind).await);
        }

        self.start_tiering(cluster);
        self.start_acl_changes(cluster);
        self.start_share_group(cluster);
    }

    /// Starts a client of `cluster` on a new machine, and returns that machine's number.
    fn spawn(
        &mut self,
        cluster: Cluster,
        main_fn: impl AsyncFnOnce(Admin) -> Result<(), String> + 'static,
    ) -> usize {
        let machine = self.mirror.next_machine;
        self.mirror.next_machine += 1;
        let mut options = ClientOptions {
            api_timeout: CLIENT_TIMEOUT,
            ..ClientOptions::default()
        };
        options.channel.request_timeout = CLIENT_TIMEOUT;
        let transport = self.peer_network.mirror_transport(machine);
        let process = SimProcess::connect(transport, cluster.bootstrap(), options, |client, _| {
            main_fn(Admin::new(client))
        });
        self.mirror.processes.insert(machine, process);
        machine
    }

    /// Kills a client. Its open transaction is left to time out.
    fn kill_process(&mut self, machine: usize) {
        self.mirror.processes.remove(&machine);
        self.peer_network.on_process_exit(machine, false);
    }

    fn kill_processes(&mut self) {
        while let Some((&machine, _)) = self.mirror.processes.first_key_value() {
            self.kill_process(machine);
        }
    }

    pub(super) async fn poll_mirror_clients(&mut self) {
        let processes = self.mirror.processes.iter_mut();
        let ended: Vec<_> = processes
            .filter_map(|(machine, process)| Some((*machine, process.poll()?)))
            .collect();
        for (machine, result) in ended {
            self.kill_process(machine);
            self.model.record_if_violation(result);
        }
        // The connections of the clients and of the mirror run as tasks on the runtime.
        tokio::task::yield_now().await;
    }
}
