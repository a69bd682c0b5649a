//! Automatic balancing (`thalweg.balancer.enable`): the state machine that decides when to plan and what to move.
//!
//! It runs on the active controller but outside the quorum's lock, on a copy of the metadata image.
//! [`crate::Controller::apply_balancer_changes`] validates its output under the lock.
//!
//! - Waiting to planning: the wait has ended, and every online broker has reported its load or is overdue.
//! - Planning to waiting: nothing has changed since the last plan, or the new plan is empty.
//! - Planning to moving: the plan has the urgent moves, which replace dead brokers and relieve full disks. If none is
//!   possible and the brokers have been stable for a while, it balances the cluster.
//! - Moving to moving: the next batch starts when the previous one is complete.
//! - Moving, while a disk is full: moves that relieve it join a batch that has none, because that batch may take hours.
//! - Moving to waiting: the plan is complete or too old, a move was canceled, or a broker's status changed.
//! - Any state to paused: another reassignment is in progress. A batch in progress continues. The pause ends in a new
//!   wait.
//!
//! A broker that restarts or does not report pauses only the balancing. It neither stops nor postpones urgent moves.
//!
//! The balancer writes no state to the metadata, because brokers throttle added replicas by themselves while it is
//! enabled. A new controller treats the reassignments of its predecessor like an operator's.

mod broker_status;
mod changes;
mod planning;

use crate::auto_balancer::broker_status::BrokerStatus;
use crate::load_report::{LoadReport, LoadSummary};
use balancer::{PlannedReassignment, Reason, Schedule};
use changes::{can_start, find_partition, target_replicas};
use metadata::{MetadataImage, PartitionCondition, PartitionRegistration, Topics};
use planning::{PlanInput, Scope};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use types::{MonotonicTime, NodeId};

pub use changes::BalancerChange;

/// The number of intervals for which balancing waits after a broker's status has changed or a pause has ended. This
/// bridges the gaps within a rolling restart, and between an operator's reassignments.
const QUIET_INTERVALS: i64 = 4;
/// A broker's load report is overdue after this many intervals.
const OVERDUE_INTERVALS: i64 = 8;
/// The wait after a plan starts at one interval, and doubles up to this limit until a plan is empty.
const MAX_BACKOFF_INTERVALS: i64 = 16;
/// The rest of a plan is discarded after this time, because its sizes and disk space are out of date.
const PLAN_LIFETIME_MS: i64 = 600_000;
/// How long after its delay a replica's files may still exist, because deletions run periodically.
const DELETION_MARGIN_MS: i64 = 60_000;
/// The longest wait for a deletion. It delays all plans, also those that replace a dead broker.
const MAX_DELETION_WAIT_MS: i64 = 600_000;
/// A batch that takes longer than this is reported.
const SLOW_BATCH_MS: i64 = 3_600_000;

/// The current values of the balancer's configs.
#[derive(Clone, Copy, Debug)]
pub struct BalancerSettings {
    /// `thalweg.balancer.enable`. A step with `false` cancels the balancer's moves and does nothing else.
    pub is_enabled: bool,
    /// `thalweg.balancer.interval.ms`.
    pub interval_ms: i64,
    /// `thalweg.balancer.max.concurrent.moves`.
    pub max_concurrent_moves: usize,
    /// `thalweg.balancer.dead.broker.timeout.ms`.
    pub dead_broker_timeout_ms: i64,
    /// The `segment.bytes` of topics that do not set it.
    pub default_segment_bytes: u64,
    /// `log.segment.delete.delay.ms`.
    pub file_delete_delay_ms: i64,
}

impl BalancerSettings {
    /// Returns when to expect the space of a replica that is removed at `now`. A plan before that would move too much.
    #[must_use]
    pub fn space_freed_at(&self, now: MonotonicTime) -> MonotonicTime {
        let wait_ms = self.file_delete_delay_ms.saturating_add(DELETION_MARGIN_MS);
        now.plus_millis(wait_ms.min(MAX_DELETION_WAIT_MS))
    }

    /// Returns the time that is a number of intervals after `start`.
    fn after(&self, start: MonotonicTime, intervals: i64) -> MonotonicTime {
        start.plus_millis(self.interval_ms.saturating_mul(intervals))
    }
}

/// The result of [`AutoBalancer::step`].
#[derive(Debug, Default)]
pub struct BalancerOutput {
    /// The changes to apply before the next step.
    pub changes: Vec<BalancerChange>,
    /// The events to log.
    pub events: Vec<BalancerEvent>,
}

/// An event that the balancer reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BalancerEvent {
    /// The balancer has computed a plan with this many moves.
    Planned(usize),
    /// This many partitions have a replica on a dead broker that cannot be replaced.
    Irreplaceable(usize),
    /// This many moves of the plan are dropped, because their targets lack disk space.
    OutOfSpace(usize),
    /// A move is complete.
    Completed(PlannedReassignment),
    /// A move was rejected, or another client has canceled or replaced it.
    Abandoned(PlannedReassignment),
    /// A move has been in progress for an hour.
    Slow(PlannedReassignment),
    /// The balancer is paused for this reason.
    Paused(PauseReason),
    /// The pause has ended.
    Resumed,
}

/// The reason why the balancer does not balance. Only [`PauseReason::OtherReassignment`] also stops urgent moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseReason {
    /// This broker is fenced or shutting down, but does not count as dead yet.
    BrokerOffline(NodeId),
    /// A reassignment that this balancer did not start is in progress.
    OtherReassignment,
    /// This broker is online, but its load report is overdue.
    MissingReport(NodeId),
}

impl fmt::Display for PauseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BrokerOffline(node) => write!(f, "broker {node} is offline or shutting down"),
            Self::OtherReassignment => f.write_str("other reassignments are in progress"),
            Self::MissingReport(node) => write!(
                f,
                "broker {node} does not report its load; check that it runs Thalweg with the same thalweg.balancer \
                 configs as the controller"
            ),
        }
    }
}

/// The problems that have appeared since the previous step.
struct NewProblems {
    has_dead_broker: bool,
    /// The brokers on which a log directory has become full.
    full_brokers: BTreeSet<NodeId>,
}

impl NewProblems {
    /// Returns whether a move in progress must give way, because it would delay the urgent moves or cannot complete.
    fn interrupts(&self, planned: &PlannedReassignment) -> bool {
        if planned.reason.is_urgent() {
            planned
                .added_replicas()
                .any(|id| self.full_brokers.contains(&NodeId(id)))
        } else {
            self.has_dead_broker || !self.full_brokers.is_empty()
        }
    }
}

/// What has become of a move of the current batch.
enum MoveStatus {
    /// The topic was deleted, or the move was rejected, canceled or replaced.
    Abandoned,
    Completed {
        needs_election: bool,
    },
    /// The move is in progress, but cannot complete.
    Blocked,
    InProgress,
}

/// A summary of what a plan was based on.
#[derive(Debug)]
struct LastInput {
    scope: Scope,
    topics: Topics,
    loads: BTreeMap<NodeId, LoadSummary>,
}

impl LastInput {
    /// Returns whether a new plan would be almost the same.
    fn is_close_to(&self, input: &PlanInput<'_>, scope: Scope) -> bool {
        let is_close = |(node, report): (&NodeId, &LoadReport)| {
            self.loads
                .get(node)
                .is_some_and(|load| report.summary.is_close_to(load))
        };

        let covers_scope = self.scope == scope || self.scope == Scope::Full;
        covers_scope && input.reports.iter().all(is_close) && self.topics == *input.image.topics()
    }
}

/// The automatic balancer of one controller epoch.
#[derive(Debug, Default)]
pub struct AutoBalancer {
    /// The status of each registered broker.
    brokers: BTreeMap<NodeId, BrokerStatus>,
    /// The time at which the status of a broker last changed.
    brokers_changed_at: MonotonicTime,
    /// The latest report of each online broker, unless a move or a change of its status has made it obsolete.
    reports: BTreeMap<NodeId, LoadReport>,
    /// The time at which each registered broker last reported or changed its status.
    heard_at: BTreeMap<NodeId, MonotonicTime>,
    /// The brokers whose latest report has a full log directory.
    full_brokers: BTreeSet<NodeId>,
    last_input: Option<LastInput>,
    /// The rest of the current plan, and the time at which it expires.
    plan: Option<(Schedule, MonotonicTime)>,
    /// The moves in progress.
    batch: Vec<PlannedReassignment>,
    /// The time at which to report the batch as slow, unless that has happened.
    slow_at: Option<MonotonicTime>,
    wait_started_at: MonotonicTime,
    /// The length of the wait. It is stored in intervals, so that a new interval applies immediately.
    wait_intervals: i64,
    /// The wait after the previous plan, or 0 if that plan was empty.
    backoff_intervals: i64,
    /// The time by which the replicas that were moved to free disk space have been deleted.
    deletions_done_at: MonotonicTime,
    pause: Option<PauseReason>,
}

impl AutoBalancer {
    /// Advances the balancer. `image` must include the changes of the previous step, and `reports` are the load reports
    /// that have arrived since then. Only a step that computes a plan visits every partition.
    pub fn step(
        &mut self,
        now: MonotonicTime,
        image: &MetadataImage,
        settings: &BalancerSettings,
        reports: BTreeMap<NodeId, LoadReport>,
    ) -> BalancerOutput {
        let mut out = BalancerOutput::default();
        let problems = NewProblems {
            full_brokers: self.observe_reports(now, reports),
            has_dead_broker: self.observe_brokers(now, image, settings),
        };

        let is_wanted =
            |planned: &PlannedReassignment| settings.is_enabled && !problems.interrupts(planned);
        self.check_batch(now, image, settings, is_wanted, &mut out);
        // A new plan or batch must be based on an image that includes these changes, so it waits for a later step.
        if !settings.is_enabled || !out.changes.is_empty() {
            return out;
        }

        let pause = self.find_pause(now, image, settings);
        // The other pause reasons stop only the balancing, which `scope` takes care of. Urgent moves continue.
        if pause == Some(PauseReason::OtherReassignment) {
            self.drop_plan_and_wait(now, QUIET_INTERVALS);
        } else if self.batch.is_empty() {
            self.plan_and_start_batch(now, image, settings, &mut out);
        } else {
            self.add_full_disk_moves(now, image, settings, &mut out);
        }

        self.set_pause(pause, &mut out);
        out
    }

    /// Returns the number of moves that are planned or in progress.
    #[must_use]
    pub fn pending_moves(&self) -> usize {
        let planned = match &self.plan {
            Some((schedule, _)) => schedule.remaining(),
            None => 0,
        };
        self.batch.len() + planned
    }

    /// Returns the reason why the balancer is paused, if it is.
    #[must_use]
    pub fn pause_reason(&self) -> Option<PauseReason> {
        self.pause
    }

    /// Starts the next batch of the current plan. If there is no plan and one is due, computes it first.
    fn plan_and_start_batch(
        &mut self,
        now: MonotonicTime,
        image: &MetadataImage,
        settings: &BalancerSettings,
        out: &mut BalancerOutput,
    ) {
        if self.plan.is_none() && self.is_plan_due(now, settings) {
            let scope = self.scope(now, settings);
            self.compute_plan(now, image, settings, scope, out);
        }

        self.start_batch(now, image, settings, out);
    }

    /// Adds the moves that relieve a full disk to the current batch, which may take hours.
    fn add_full_disk_moves(
        &mut self,
        now: MonotonicTime,
        image: &MetadataImage,
        settings: &BalancerSettings,
        out: &mut BalancerOutput,
    ) {
        if !self.is_full_disk_waiting() || !self.is_plan_due(now, settings) {
            return;
        }

        self.compute_plan(now, image, settings, Scope::FullDisks, out);
        self.start_batch(now, image, settings, out);

        // This plan does not account for the older moves in the batch, so the rest of it is discarded.
        self.plan = None;
    }

    /// Stores the reason to pause, and reports it if it has changed.
    fn set_pause(&mut self, pause: Option<PauseReason>, out: &mut BalancerOutput) {
        if pause != self.pause {
            self.pause = pause;
            out.events.push(match pause {
                Some(reason) => BalancerEvent::Paused(reason),
                None => BalancerEvent::Resumed,
            });
        }
    }

    /// Stores new reports. Returns the brokers that have a full log directory and had none before.
    fn observe_reports(
        &mut self,
        now: MonotonicTime,
        reports: BTreeMap<NodeId, LoadReport>,
    ) -> BTreeSet<NodeId> {
        let mut newly_full = BTreeSet::new();
        for (node, report) in reports {
            if report.summary.has_full_dir() {
                let is_new = self.full_brokers.insert(node);
                if is_new {
                    newly_full.insert(node);
                }
            } else {
                self.full_brokers.remove(&node);
            }

            self.heard_at.insert(node, now);
            self.reports.insert(node, report);
        }
        newly_full
    }

    /// Updates the brokers' statuses, and drops the plan if any has changed. Returns whether a broker is newly dead.
    fn observe_brokers(
        &mut self,
        now: MonotonicTime,
        image: &MetadataImage,
        settings: &BalancerSettings,
    ) -> bool {
        let brokers = self.next_statuses(now, image, settings);

        // A report from before a change is obsolete. The broker gets the full time to send a new one.
        for (node, status) in &brokers {
            if self.brokers.get(node) != Some(status) {
                self.reports.remove(node);
                self.heard_at.insert(*node, now);
            }
        }

        // An unregistered broker counts as dead.
        let is_dead = |node: &NodeId| matches!(brokers.get(node), Some(BrokerStatus::Dead) | None);
        let has_new_dead_broker = self
            .brokers
            .iter()
            .any(|(node, previous)| *previous != BrokerStatus::Dead && is_dead(node));

        // Forget the reports of brokers that are not online, and everything about those that are gone.
        self.reports
            .retain(|node, _| matches!(brokers.get(node), Some(BrokerStatus::Online { .. })));
        self.heard_at.retain(|node, _| brokers.contains_key(node));
        self.full_brokers.retain(|node| !is_dead(node));

        if brokers != self.brokers {
            self.brokers = brokers;
            self.on_brokers_changed(now);
        }
        has_new_dead_broker
    }

    /// Returns the status of each registered broker at time `now`.
    fn next_statuses(
        &self,
        now: MonotonicTime,
        image: &MetadataImage,
        settings: &BalancerSettings,
    ) -> BTreeMap<NodeId, BrokerStatus> {
        let mut statuses = BTreeMap::new();
        for broker in image.brokers() {
            let previous = self.brokers.get(&broker.node()).copied();
            statuses.insert(
                broker.node(),
                BrokerStatus::next(previous, broker, now, settings.dead_broker_timeout_ms),
            );
        }
        statuses
    }

    /// Discards the plan, its input and the backoff, which were based on the brokers' previous statuses.
    fn on_brokers_changed(&mut self, now: MonotonicTime) {
        self.brokers_changed_at = now;
        self.last_input = None;
        self.backoff_intervals = 0;

        // The wait does not start again, or a broker that keeps restarting would postpone urgent moves forever.
        self.wait_intervals = self.wait_intervals.min(1);
        if self.plan.is_some() {
            self.drop_plan_and_wait(now, 1);
        }
    }

    /// Removes the moves that have ended from the batch, and cancels those that are blocked or no longer wanted. If a
    /// move ends without completing, the plan is dropped and the next one is delayed.
    fn check_batch(
        &mut self,
        now: MonotonicTime,
        image: &MetadataImage,
        settings: &BalancerSettings,
        is_wanted: impl Fn(&PlannedReassignment) -> bool,
        out: &mut BalancerOutput,
    ) {
        if self.batch.is_empty() {
            return;
        }

        let mut is_interrupted = false;
        for planned in std::mem::take(&mut self.batch) {
            match self.move_status(image, &planned) {
                MoveStatus::InProgress if is_wanted(&planned) => self.batch.push(planned),
                MoveStatus::InProgress | MoveStatus::Blocked => {
                    is_interrupted = true;
                    out.changes.push(BalancerChange::Cancel(planned));
                }
                MoveStatus::Abandoned => {
                    is_interrupted = true;
                    out.events.push(BalancerEvent::Abandoned(planned));
                }
                MoveStatus::Completed { needs_election } => {
                    if needs_election {
                        out.changes.push(BalancerChange::Elect(planned.clone()));
                    }
                    self.on_completed(now, settings, &planned);
                    out.events.push(BalancerEvent::Completed(planned));
                }
            }
        }
        self.report_slow_moves(now, out);

        if is_interrupted {
            let intervals = self.increase_backoff().max(QUIET_INTERVALS);
            self.drop_plan_and_wait(now, intervals);
        } else if self.batch.is_empty() && self.plan.is_none() {
            // The reports so far predate the end of this batch.
            self.drop_plan_and_wait(now, self.wait_intervals);
        }
    }

    fn move_status(&self, image: &MetadataImage, planned: &PlannedReassignment) -> MoveStatus {
        let Some(partition) = find_partition(image, planned) else {
            return MoveStatus::Abandoned;
        };

        if target_replicas(partition) != planned.target_replicas {
            MoveStatus::Abandoned
        } else if !PartitionCondition::Reassigning.applies_to(partition) {
            let needs_election = PartitionCondition::NotLedByPreferred.applies_to(partition);
            MoveStatus::Completed { needs_election }
        } else if self.is_blocked(image, partition) {
            MoveStatus::Blocked
        } else {
            MoveStatus::InProgress
        }
    }

    /// Reports the moves of a batch that takes too long, once per batch.
    fn report_slow_moves(&mut self, now: MonotonicTime, out: &mut BalancerOutput) {
        if self.slow_at.is_some_and(|slow_at| now >= slow_at) {
            self.slow_at = None;
            out.events
                .extend(self.batch.iter().cloned().map(BalancerEvent::Slow));
        }
    }

    fn on_completed(
        &mut self,
        now: MonotonicTime,
        settings: &BalancerSettings,
        planned: &PlannedReassignment,
    ) {
        if let Some((schedule, _)) = &mut self.plan {
            schedule.complete(planned);
        }
        if planned.reason == Reason::DiskSpace {
            self.deletions_done_at = settings.space_freed_at(now);
        }
    }

    /// Returns whether a reassignment cannot make progress: the partition has no leader, or a replica that must catch
    /// up is on a dead broker or in a failed log directory. A broker that may only be restarting blocks nothing.
    fn is_blocked(&self, image: &MetadataImage, partition: &PartitionRegistration) -> bool {
        let offline = image.offline_replicas(partition);
        let may_return =
            |node: &NodeId| matches!(self.brokers.get(node), Some(BrokerStatus::Offline { .. }));
        if partition.leader == NodeId::NONE {
            return !offline.iter().any(may_return);
        }

        let lowers_factor = partition.adding.len() < partition.removing.len();
        let must_catch_up = |node: &NodeId| {
            partition.adding.contains(node) || (lowers_factor && !partition.removing.contains(node))
        };
        offline
            .iter()
            .any(|node| must_catch_up(node) && !may_return(node))
    }

    /// Returns the strictest reason to pause, if there is one.
    fn find_pause(
        &self,
        now: MonotonicTime,
        image: &MetadataImage,
        settings: &BalancerSettings,
    ) -> Option<PauseReason> {
        // A batch in progress continues. Once it is empty, any reassignment was started by someone else.
        if self.batch.is_empty() && self.has_progressing_reassignment(image) {
            return Some(PauseReason::OtherReassignment);
        }

        if let Some(node) = self.offline_broker() {
            return Some(PauseReason::BrokerOffline(node));
        }

        let overdue = self
            .online_brokers()
            .find(|node| self.is_overdue(*node, now, settings));
        overdue.map(PauseReason::MissingReport)
    }

    /// Returns whether a reassignment is worth waiting for. It is not if it may need the replacement of a dead broker
    /// or the relief of a full one.
    fn has_progressing_reassignment(&self, image: &MetadataImage) -> bool {
        let mut reassigning = image
            .topics()
            .partitions_in(PartitionCondition::Reassigning);

        reassigning.any(|(_, _, partition)| {
            let awaits_full_broker = partition
                .adding
                .iter()
                .any(|node| self.full_brokers.contains(node) && !partition.isr.contains(node));
            !awaits_full_broker && !self.is_blocked(image, partition)
        })
    }

    /// Returns a broker that is offline but not yet dead.
    fn offline_broker(&self) -> Option<NodeId> {
        let mut brokers = self.brokers.iter();
        let offline = brokers.find(|(_, status)| matches!(status, BrokerStatus::Offline { .. }));
        offline.map(|(node, _)| *node)
    }

    fn online_brokers(&self) -> impl Iterator<Item = NodeId> {
        let online = self
            .brokers
            .iter()
            .filter(|(_, status)| matches!(status, BrokerStatus::Online { .. }));
        online.map(|(node, _)| *node)
    }

    fn is_overdue(&self, node: NodeId, now: MonotonicTime, settings: &BalancerSettings) -> bool {
        let heard_at = self.heard_at.get(&node);
        heard_at.is_some_and(|heard_at| now >= settings.after(*heard_at, OVERDUE_INTERVALS))
    }

    /// Returns whether a disk is full, and no move in progress frees disk space.
    fn is_full_disk_waiting(&self) -> bool {
        let frees_space = |planned: &PlannedReassignment| planned.reason == Reason::DiskSpace;
        !self.full_brokers.is_empty() && !self.batch.iter().any(frees_space)
    }

    fn is_plan_due(&self, now: MonotonicTime, settings: &BalancerSettings) -> bool {
        let is_awaited = |node: NodeId| {
            !self.reports.contains_key(&node) && !self.is_overdue(node, now, settings)
        };

        now >= settings.after(self.wait_started_at, self.wait_intervals)
            && now >= self.deletions_done_at
            && !self.online_brokers().any(is_awaited)
    }

    /// Returns the goals that a plan may serve now.
    fn scope(&self, now: MonotonicTime, settings: &BalancerSettings) -> Scope {
        let is_stable = self.offline_broker().is_none()
            && now >= settings.after(self.brokers_changed_at, QUIET_INTERVALS);
        let has_all_reports = self
            .online_brokers()
            .all(|node| self.reports.contains_key(&node));

        if is_stable && has_all_reports {
            Scope::Full
        } else {
            Scope::Urgent
        }
    }

    /// Computes a plan, unless its input would be almost the same as that of the last one.
    fn compute_plan(
        &mut self,
        now: MonotonicTime,
        image: &MetadataImage,
        settings: &BalancerSettings,
        scope: Scope,
        out: &mut BalancerOutput,
    ) {
        // Take the reports first, because starting the wait discards them.
        let reports = std::mem::take(&mut self.reports);
        self.drop_plan_and_wait(now, 1);

        let input = PlanInput {
            image,
            brokers: &self.brokers,
            reports: &reports,
            default_segment_bytes: settings.default_segment_bytes,
        };
        if let Some(last_input) = &self.last_input
            && last_input.is_close_to(&input, scope)
        {
            return;
        }

        let plan = planning::plan(&input, scope);
        let loads = reports
            .into_iter()
            .map(|(node, report)| (node, report.summary));
        self.last_input = Some(LastInput {
            scope,
            topics: image.topics().clone(),
            loads: loads.collect(),
        });

        self.adopt_plan(now, plan, scope, out);
    }

    /// Reports a new plan, and makes it the current one unless it is empty.
    fn adopt_plan(
        &mut self,
        now: MonotonicTime,
        plan: planning::Plan,
        scope: Scope,
        out: &mut BalancerOutput,
    ) {
        let moves = plan.schedule.remaining();
        if moves > 0 || scope == Scope::Full {
            out.events.push(BalancerEvent::Planned(moves));
        }
        if plan.irreplaceable > 0 {
            out.events
                .push(BalancerEvent::Irreplaceable(plan.irreplaceable));
        }

        if moves == 0 {
            self.backoff_intervals = 0;
        } else {
            self.plan = Some((plan.schedule, now.plus_millis(PLAN_LIFETIME_MS)));
        }
    }

    /// Starts the next batch of the plan, if there is a plan. Skips the moves that have become unsafe.
    fn start_batch(
        &mut self,
        now: MonotonicTime,
        image: &MetadataImage,
        settings: &BalancerSettings,
        out: &mut BalancerOutput,
    ) {
        let Some((schedule, expires_at)) = &mut self.plan else {
            return;
        };
        if now >= *expires_at {
            self.drop_plan_and_wait(now, 1);
            return;
        }

        let batch = schedule.next_batch(settings.max_concurrent_moves);
        if batch.is_empty() {
            if schedule.remaining() > 0 {
                out.events
                    .push(BalancerEvent::OutOfSpace(schedule.remaining()));
            }
            let intervals = self.increase_backoff();
            self.drop_plan_and_wait(now, intervals);
            return;
        }

        for planned in batch {
            if can_start(image, &planned) {
                out.changes.push(BalancerChange::Start(planned.clone()));
                self.batch.push(planned);
            }
        }
        self.slow_at = Some(now.plus_millis(SLOW_BATCH_MS));
    }

    /// Returns the number of intervals to wait after a plan that was not empty.
    fn increase_backoff(&mut self) -> i64 {
        self.backoff_intervals = (2 * self.backoff_intervals).clamp(1, MAX_BACKOFF_INTERVALS);
        self.backoff_intervals
    }

    /// Discards the rest of the plan and all reports, and starts a new wait.
    fn drop_plan_and_wait(&mut self, now: MonotonicTime, intervals: i64) {
        self.plan = None;
        self.reports.clear();
        self.wait_started_at = now;
        self.wait_intervals = intervals;
    }
}
