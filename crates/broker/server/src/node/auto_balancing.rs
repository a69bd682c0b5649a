//! The I/O layer of automatic balancing: brokers send load reports and move replicas between their own disks, and the
//! active controller runs the balancer.
//!
//! Each task has its own thread, because a load report may wait for a disk and a plan may take seconds.

use super::background_requests::BackgroundRequests;
use apis::Broker;
use balancer::{DiskUsage, MovableReplica, OnlineLogDir, PlannedReassignment, plan_log_dir_move};
use controller::{
    AutoBalancer, BalancerChange, BalancerEvent, BalancerSettings, LoadReport, PauseReason,
    ReplicaLoad,
};
use log_dirs::LogDirHandle;
use node_context::{DynamicConfig, NodeContext};
use partition::future_dir_name_fits;
use partition::partition::Partition;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use telemetry::ReplicaMetrics;
use types::{ApiError, BrokerEpoch, ErrorCode, LeaderEpoch, MonotonicTime};

const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The tick interval of a task that has work.
const BUSY_TICK_INTERVAL: Duration = Duration::from_millis(100);
/// The tick interval of a task that only checks whether it is needed again.
const IDLE_TICK_INTERVAL: Duration = Duration::from_secs(1);

fn is_enabled(context: &NodeContext) -> bool {
    DynamicConfig::new(&context.config, &context.quorum.borrow_image()).is_balancer_enabled()
}

fn current_settings(context: &NodeContext) -> BalancerSettings {
    let image = context.image();
    let config = DynamicConfig::new(&context.config, &image);
    BalancerSettings {
        is_enabled: config.is_balancer_enabled(),
        interval_ms: config.balancer_interval_ms(),
        max_concurrent_moves: config.balancer_max_concurrent_moves(),
        dead_broker_timeout_ms: config.balancer_dead_broker_timeout_ms(),
        default_segment_bytes: config.default_segment_bytes(),
        file_delete_delay_ms: config.default_file_delete_delay_ms(),
    }
}

/// Sends this broker's load to the active controller once per interval.
#[derive(Default)]
pub(super) struct LoadReporter {
    requests: BackgroundRequests,
    /// The request in flight holds a clone of this `Arc`.
    in_flight: Arc<()>,
    last_sent_at: Option<MonotonicTime>,
    /// The time before which no move between log directories starts.
    next_move_at: MonotonicTime,
}

impl LoadReporter {
    /// Returns whether the node has to report its load.
    pub(super) fn is_needed(broker: &Broker) -> bool {
        broker.context.config.roles.broker
            && broker.context.is_ready()
            && is_enabled(&broker.context)
    }

    /// If a report is due, relieves a nearly full disk and sends the report. Returns the delay until the next call.
    pub(super) fn tick(&mut self, broker: &Arc<Broker>) -> Duration {
        self.requests.poll_all();
        if !Self::is_needed(broker) {
            return IDLE_TICK_INTERVAL;
        }

        let now = broker.context.clock.monotonic();
        let settings = current_settings(&broker.context);
        let is_due = self
            .last_sent_at
            .is_none_or(|sent_at| now >= sent_at.plus_millis(settings.interval_ms));
        let is_in_flight = Arc::strong_count(&self.in_flight) > 1;
        if !is_due || is_in_flight {
            return BUSY_TICK_INTERVAL;
        }
        self.last_sent_at = Some(now);

        let dirs = MeasuredDirs::measure(broker);
        self.relieve_disks(broker, &dirs, now, &settings);
        self.send_in_background(broker, &dirs);
        BUSY_TICK_INTERVAL
    }

    /// Starts a move between this broker's disks if one is needed, and the previous one has freed its space.
    fn relieve_disks(
        &mut self,
        broker: &Broker,
        dirs: &MeasuredDirs,
        now: MonotonicTime,
        settings: &BalancerSettings,
    ) {
        let partitions = &broker.replica_manager.partitions;
        if now >= self.next_move_at && !partitions.has_pending_moves() {
            dirs.start_relieving_move(broker);
        }

        // A move frees its space only after the deletion delay. A plan before that would move too much.
        if partitions.has_pending_moves() {
            self.next_move_at = settings.space_freed_at(now);
        }
    }

    fn send_in_background(&mut self, broker: &Arc<Broker>, dirs: &MeasuredDirs) {
        let epoch = BrokerEpoch(broker.context.epoch.load(Ordering::Acquire));
        let report = dirs.load_report(broker);

        let broker = Arc::clone(broker);
        let in_flight = Arc::clone(&self.in_flight);
        self.requests.add(async move {
            send_report(&broker.context, epoch, report).await;
            drop(in_flight);
        });
    }
}

async fn send_report(context: &NodeContext, epoch: BrokerEpoch, report: LoadReport) {
    let request = report.build_request(context.node_id, epoch);
    let controller = &context.controller;
    let code = match controller.send_request(0, &request, REPORT_TIMEOUT).await {
        Ok(response) => {
            ErrorCode::from_code(response.error_code).unwrap_or(ErrorCode::UnknownServerError)
        }
        Err(error) => error.code,
    };

    match code {
        // The next report replaces a lost one.
        ErrorCode::None
        | ErrorCode::NotController
        | ErrorCode::RequestTimedOut
        | ErrorCode::StaleBrokerEpoch
        | ErrorCode::BrokerIdNotRegistered => {}
        _ => tracing::warn!(?code, "the controller rejected this broker's load report"),
    }
}

/// The online log directories that hold replicas.
#[derive(Default)]
struct MeasuredDirs {
    usage: Vec<OnlineLogDir>,
    /// The index of each among all of the node's log directories.
    indexes: Vec<usize>,
}

impl MeasuredDirs {
    fn measure(broker: &Broker) -> Self {
        let manager = &broker.replica_manager;
        let cordoned = manager.cordoned_dirs();

        let mut dirs = Self::default();
        for (index, handle) in manager.log_dirs.iter().enumerate() {
            if !manager.partitions.is_data_dir(index) || handle.is_offline() {
                continue;
            }

            let id = handle.dir.meta().directory_id;
            dirs.indexes.push(index);
            dirs.usage.push(OnlineLogDir {
                disk: measure_disk(handle),
                is_cordoned: id.is_some_and(|id| cordoned.contains(&id)),
            });
        }
        dirs
    }

    /// Returns the position in `usage` of a partition's log directory.
    fn position_of(&self, partition: &Partition) -> Option<usize> {
        self.indexes.binary_search(&partition.log_dir_index()).ok()
    }

    fn load_report(&self, broker: &Broker) -> LoadReport {
        let mut replicas = Vec::new();
        for (key, partition) in broker.replica_manager.partitions.all_with_keys() {
            if let Some(dir) = self.position_of(&partition) {
                replicas.push(ReplicaLoad {
                    topic: key.topic_id,
                    partition: key.partition.0,
                    dir: u16::try_from(dir).unwrap_or(u16::MAX),
                    size_bytes: partition.size_bytes(),
                });
            }
        }

        LoadReport::new(&self.usage, replicas)
    }

    /// Starts moving a replica off a nearly full disk, to another disk of this broker.
    fn start_relieving_move(&self, broker: &Broker) {
        let is_above_ceiling =
            |dir: &OnlineLogDir| dir.disk.is_some_and(|disk| disk.bytes_below_ceiling() < 0);
        if self.usage.len() < 2 || !self.usage.iter().any(is_above_ceiling) {
            return;
        }

        let manager = &broker.replica_manager;
        let mut partitions = Vec::new();
        let mut replicas = Vec::new();
        for (key, partition) in manager.partitions.all_with_keys() {
            let can_move = !partition.is_tiered()
                && partition.corruptions().is_empty()
                && future_dir_name_fits(&partition.tp);
            if can_move && let Some(dir) = self.position_of(&partition) {
                let size_bytes = partition.size_bytes();
                replicas.push(MovableReplica { dir, size_bytes });
                partitions.push((key, partition));
            }
        }

        let Some(planned) = plan_log_dir_move(&self.usage, &replicas) else {
            return;
        };
        let (key, partition) = &partitions[planned.replica];
        let target_dir = self.indexes[planned.target_dir];

        let to = manager.log_dirs[target_dir].dir.path().display();
        tracing::info!(partition = %partition.tp, %to, "balancer started a move off a nearly full log dir");
        manager.partitions.request_move(*key, partition, target_dir);
    }
}

/// Measures a disk as a replica sees it: the reserve is not free, and nothing is free while writes are paused.
fn measure_disk(handle: &LogDirHandle) -> Option<DiskUsage> {
    let space = handle.disk_space()?;
    let budget = &handle.space_budget;
    let free_bytes = if budget.is_full() {
        0
    } else {
        space.usable_bytes.saturating_sub(budget.reserve_bytes())
    };

    Some(DiskUsage::from_free_space(space.total_bytes, free_bytes))
}

/// Runs the balancer while it is enabled and this node is the active controller.
#[derive(Default)]
pub(super) struct BalancerTask {
    /// The controller epoch to which the other fields belong.
    epoch: Option<LeaderEpoch>,
    balancer: Option<AutoBalancer>,
    /// The changes of the last step, if the quorum was too busy to take them.
    unapplied: Vec<BalancerChange>,
}

impl BalancerTask {
    /// Returns whether the node has to run the balancer.
    pub(super) fn is_needed(broker: &Broker) -> bool {
        broker.context.quorum.is_active() && is_enabled(&broker.context)
    }

    /// Runs one step of the balancer. Returns the delay until the next call.
    pub(super) fn tick(&mut self, broker: &Broker) -> Duration {
        let context: &NodeContext = &broker.context;

        let epoch = if context.quorum.is_active() {
            Some(context.quorum.epoch())
        } else {
            None
        };
        // A balancer's state is valid for one term as the active controller.
        if epoch != self.epoch {
            *self = Self {
                epoch,
                ..Self::default()
            };
        }

        if self.balancer.is_none() && Self::is_needed(broker) {
            self.balancer = Some(AutoBalancer::default());
        }
        if let Err(error) = self.step(context) {
            tracing::error!(%error, "the balancer failed to append to the metadata log");
        }
        self.update_gauges(&context.metrics.replicas);

        if self.balancer.is_some() {
            BUSY_TICK_INTERVAL
        } else {
            IDLE_TICK_INTERVAL
        }
    }

    fn update_gauges(&self, metrics: &ReplicaMetrics) {
        let balancer = self.balancer.as_ref();

        let pending_moves = balancer.map_or(0, AutoBalancer::pending_moves);
        metrics
            .balancer_pending_moves
            .set(i64::try_from(pending_moves).unwrap_or(i64::MAX));

        let is_paused = balancer.and_then(AutoBalancer::pause_reason).is_some();
        metrics.balancer_paused.set(i64::from(is_paused));
    }

    /// Computes the balancer's next changes and passes them to the controller, once it has taken the previous ones.
    fn step(&mut self, context: &NodeContext) -> Result<(), ApiError> {
        self.apply_changes(context)?;
        if !self.unapplied.is_empty() {
            return Ok(());
        }
        let Some(balancer) = &mut self.balancer else {
            return Ok(());
        };

        // `try_append` only lends the controller here, and does not run the closure if the quorum is busy or not led by
        // this node. The controller's image includes the uncommitted changes of the last step. Cloning it copies no
        // partition.
        let mut input = None;
        context.quorum.try_append(|controller| {
            input = Some((controller.image().clone(), controller.take_load_reports()));
            Vec::new()
        })?;
        let Some((image, reports)) = input else {
            return Ok(());
        };

        let settings = current_settings(context);
        let output = balancer.step(context.clock.monotonic(), &image, &settings, reports);
        // A disabled balancer is dropped only now, because its last step cancels its moves.
        if !settings.is_enabled {
            self.balancer = None;
        }

        for event in &output.events {
            log_event(&context.metrics.replicas, event);
        }
        self.unapplied = output.changes;
        self.apply_changes(context)
    }

    /// Passes the changes to the controller, or keeps them if the quorum is busy.
    fn apply_changes(&mut self, context: &NodeContext) -> Result<(), ApiError> {
        if self.unapplied.is_empty() {
            return Ok(());
        }

        let mut results = Vec::new();
        let has_run = context.quorum.try_append(|controller| {
            let decision = controller.apply_balancer_changes(&self.unapplied);
            results = decision.response;
            decision.records
        })?;
        if !has_run {
            return Ok(());
        }

        let applied = std::mem::take(&mut self.unapplied);
        for (change, result) in applied.iter().zip(results) {
            log_change(&context.metrics.replicas, change, result);
        }
        Ok(())
    }
}

fn partition_name(planned: &PlannedReassignment) -> String {
    format!("{}-{}", planned.current.topic, planned.current.partition)
}

/// Logs the controller's result for one change of the balancer, and counts the moves that started.
fn log_change(metrics: &ReplicaMetrics, change: &BalancerChange, result: Result<(), ApiError>) {
    let PlannedReassignment {
        current,
        target_replicas: to,
        reason,
    } = change.planned();
    let partition = partition_name(change.planned());
    let from = &current.replicas;
    let bytes = current.size_bytes;

    match (change, result) {
        (BalancerChange::Start(_), Ok(())) => {
            metrics.balancer_moves_started.add(1);
            tracing::info!(%partition, ?from, ?to, bytes, %reason, "balancer started a move");
        }
        (BalancerChange::Cancel(_), Ok(())) => {
            tracing::info!(%partition, ?from, ?to, "balancer canceled a move")
        }
        (BalancerChange::Elect(_), Ok(())) => {}
        (BalancerChange::Start(_), Err(error)) => {
            tracing::info!(%partition, %error, "balancer skipped a move")
        }
        (BalancerChange::Cancel(_), Err(error)) => {
            tracing::warn!(%partition, %error, "balancer failed to cancel a move; see `thalweg cluster moves`");
        }
        (BalancerChange::Elect(_), Err(error)) => {
            tracing::info!(%partition, %error, "balancer failed to elect the preferred leader");
        }
    }
}

/// Logs an event of the balancer, and counts plans and completed moves.
fn log_event(metrics: &ReplicaMetrics, event: &BalancerEvent) {
    match event {
        BalancerEvent::Planned(moves) => {
            metrics.balancer_plans.add(1);
            if *moves > 0 {
                tracing::info!(moves, "balancer computed a plan");
            }
        }
        BalancerEvent::Irreplaceable(partitions) => tracing::warn!(
            partitions,
            "balancer cannot replace replicas on a dead broker: their partitions have no leader, or no other broker \
             can take them; start the broker or add one"
        ),
        BalancerEvent::OutOfSpace(moves) => {
            tracing::warn!(
                moves,
                "balancer dropped moves whose targets lack disk space; add a broker or free space"
            );
        }
        BalancerEvent::Completed(planned) => {
            metrics.balancer_moves_completed.add(1);
            tracing::debug!(partition = %partition_name(planned), "balancer completed a move");
        }
        BalancerEvent::Abandoned(planned) => {
            tracing::info!(partition = %partition_name(planned), "balancer dropped its plan: a partition changed");
        }
        BalancerEvent::Slow(planned) => tracing::warn!(
            partition = %partition_name(planned),
            "a move of the balancer has run for an hour; check that thalweg.balancer.throttle.bytes.per.second is \
             above the produce rate, and that the target broker has disk space"
        ),
        BalancerEvent::Paused(reason @ PauseReason::MissingReport(_)) => {
            tracing::warn!(%reason, "balancer paused")
        }
        BalancerEvent::Paused(reason) => tracing::info!(%reason, "balancer paused"),
        BalancerEvent::Resumed => tracing::info!("balancer resumed"),
    }
}
