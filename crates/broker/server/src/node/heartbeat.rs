//! The work of the heartbeat thread. It registers this broker and sends its heartbeats. On the active controller, it
//! also fences brokers and runs the controller's other periodic tasks.
//! Code on this thread must never block: it must do no disk or network I/O, and take no lock that another thread holds
//! during I/O. A late tick can get a healthy broker fenced, or leave a dead broker as partition leader. Work that may
//! block belongs in [`super::housekeeping`].

use super::background_requests::BackgroundRequests;
use super::broker_liveness::BrokerLivenessWatches;
use super::clock_checks::ClockChecks;
use super::disk_reports::DiskReporter;
use super::disk_stalls::DiskStallMonitor;
use super::interval::IntervalTimer;
use super::lifecycle::{BrokerLifecycle, RegistrationRequests};
use super::pending_listeners::PendingListeners;
use super::unclean_recovery::{LogReportSender, recover_partitions};
use apis::Broker;
use config::{Key, keys};
use controller::{Controller, MAX_ELECTIONS_PER_PASS, VersionedRecord};
use protocol::messages::assign_replicas_to_dirs_request::AssignReplicasToDirsRequest;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use types::{ApiError, ErrorCode, MonotonicTime, Timestamp};

/// The timeout of an AssignReplicasToDirs request.
const ASSIGN_TIMEOUT: Duration = Duration::from_secs(10);

/// A periodic task of the active controller. Returns the records to append.
type ControllerTask = fn(&Controller, Timestamp) -> Vec<VersionedRecord>;

/// The state of the heartbeat thread.
pub(super) struct HeartbeatThreadState {
    broker: Arc<Broker>,
    lifecycle: BrokerLifecycle,
    requests: BackgroundRequests,
    /// Tracks whether AssignReplicasToDirs requests are in flight. They hold a clone of this `Arc`, so its strong count
    /// is greater than 1 until they finish.
    dir_assignment_token: Arc<()>,
    log_reports: LogReportSender,
    liveness_watches: BrokerLivenessWatches,
    disk_stalls: DiskStallMonitor,
    disk_reports: DiskReporter,
    clock_checks: ClockChecks,
    controller_tasks: [(IntervalTimer, ControllerTask); 2],
    leader_rebalance: IntervalTimer,
}

impl HeartbeatThreadState {
    pub(super) fn new(
        broker: Arc<Broker>,
        registration: RegistrationRequests,
        listeners: PendingListeners,
    ) -> Self {
        let now = broker.context.clock.monotonic();
        let config = &broker.context.config;
        let every = |key: Key<i64>| IntervalTimer::new(now, config.get(key));

        let controller_tasks: [(IntervalTimer, ControllerTask); 2] = [
            (
                every(keys::METADATA_MAX_IDLE_INTERVAL_MS),
                |controller, _| vec![controller.no_op_record()],
            ),
            (
                every(keys::DELEGATION_TOKEN_EXPIRY_CHECK_INTERVAL_MS),
                Controller::remove_expired_tokens,
            ),
        ];

        // An interval of zero disables the timer.
        let rebalance_interval_ms = if config.get(keys::AUTO_LEADER_REBALANCE_ENABLE) {
            let seconds = config.get(keys::LEADER_IMBALANCE_CHECK_INTERVAL_SECONDS);
            seconds.saturating_mul(1_000)
        } else {
            0
        };

        let mut requests = BackgroundRequests::default();
        let mut clock_checks = ClockChecks::default();
        clock_checks.tick(&broker.context, now, &mut requests);

        Self {
            controller_tasks,
            clock_checks,
            leader_rebalance: IntervalTimer::new(now, rebalance_interval_ms),
            lifecycle: BrokerLifecycle::new(Arc::clone(&broker), registration, listeners),
            requests,
            dir_assignment_token: Arc::default(),
            log_reports: LogReportSender::default(),
            liveness_watches: BrokerLivenessWatches::default(),
            disk_stalls: DiskStallMonitor::new(&broker),
            disk_reports: DiskReporter::new(&broker.context),
            broker,
        }
    }

    /// Runs the tasks that are due.
    pub(super) fn tick(&mut self, now: MonotonicTime) {
        self.disk_stalls.check(&self.broker, now);

        // Send the log directory assignments before the heartbeat. The heartbeat may report a failed log directory, and
        // the controller needs to know which new replicas are in it.
        self.assign_replicas();
        self.log_reports.send(&self.broker, &mut self.requests);
        self.disk_reports
            .tick(&self.broker, now, &mut self.requests);
        self.requests.poll_all();
        self.clock_checks
            .tick(&self.broker.context, now, &mut self.requests);

        self.lifecycle.step(
            now,
            &self.broker.replica_manager.offline_dirs(),
            &mut self.requests,
        );

        self.liveness_watches.update(&self.broker);
        if let Err(error) = self.run_controller_tasks(now) {
            tracing::error!(%error, "the controller failed to append to the metadata log");
        }
    }

    /// Runs the active controller's periodic tasks. A task that finds the quorum busy is retried on the next tick.
    fn run_controller_tasks(&mut self, now: MonotonicTime) -> Result<(), ApiError> {
        let quorum = &self.broker.context.quorum;
        let expiry_time = self.broker.context.cluster_time().expiry;

        quorum.fence_brokers()?;
        recover_partitions(&self.broker, now)?;

        for (timer, task) in &mut self.controller_tasks {
            if !timer.is_due(now) {
                continue;
            }

            let has_run = quorum.try_append(|controller| task(controller, expiry_time))?;
            if !has_run {
                timer.retry_on_next_tick(now);
            }
        }

        rebalance_leaders_if_due(&mut self.leader_rebalance, now, || {
            let mut elected = 0;
            let has_run = quorum.try_append(|controller| {
                let records = controller.rebalance_leaders();
                elected = records.len();
                records
            })?;
            Ok(has_run.then_some(elected))
        })
    }

    /// Reports the log directory of each new replica to the controller (KIP-858). If that directory is missing at a
    /// later startup, the recorded assignment prevents the replica from being re-created empty.
    fn assign_replicas(&mut self) {
        let epoch = self.broker.context.epoch.load(Ordering::Acquire);
        // One request at a time, so that an older assignment cannot overtake a newer one.
        let is_in_flight = Arc::strong_count(&self.dir_assignment_token) > 1;
        if epoch < 0 || is_in_flight {
            return;
        }

        let assignments = &self.broker.replica_manager.partitions.assignments;
        let requests = assignments.build_requests(self.broker.context.node_id, epoch);
        if requests.is_empty() {
            return;
        }

        let broker = Arc::clone(&self.broker);
        let in_flight = Arc::clone(&self.dir_assignment_token);
        self.requests.add(async move {
            for request in &requests {
                send_assignments(&broker, request).await;
            }
            drop(in_flight);
        });
    }
}

/// Runs a pass of preferred leader elections if one is due. `run_pass` returns the number of elections, or `None` if
/// the quorum was busy. As in Kafka, the pass after a full one does not wait for the interval.
fn rebalance_leaders_if_due(
    timer: &mut IntervalTimer,
    now: MonotonicTime,
    run_pass: impl FnOnce() -> Result<Option<usize>, ApiError>,
) -> Result<(), ApiError> {
    if !timer.is_due(now) {
        return Ok(());
    }

    let needs_another_pass = match run_pass()? {
        Some(elected) => elected >= MAX_ELECTIONS_PER_PASS,
        None => true,
    };
    if needs_another_pass {
        timer.retry_on_next_tick(now);
    }
    Ok(())
}

/// Sends one AssignReplicasToDirs request. If the controller does not process it, the assignments stay pending and are
/// sent again on a later tick.
async fn send_assignments(broker: &Broker, request: &AssignReplicasToDirsRequest) {
    use ErrorCode::{BrokerIdNotRegistered, NotController, RequestTimedOut, StaleBrokerEpoch};

    let controller = &broker.context.controller;
    let code = match controller.send_request(0, request, ASSIGN_TIMEOUT).await {
        Ok(response) => {
            ErrorCode::from_code(response.error_code).unwrap_or(ErrorCode::UnknownServerError)
        }
        Err(error) => error.code,
    };

    match code {
        NotController | RequestTimedOut | StaleBrokerEpoch | BrokerIdNotRegistered => {}
        // Treat UNSUPPORTED_VERSION as success. It means that the cluster's `metadata.version` does not record log
        // directories.
        ErrorCode::None | ErrorCode::UnsupportedVersion => {
            let assignments = &broker.replica_manager.partitions.assignments;
            assignments.mark_processed(request);
        }
        _ => tracing::error!(
            ?code,
            "the controller rejected the assignment of replicas to log dirs"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::{IntervalTimer, MAX_ELECTIONS_PER_PASS, rebalance_leaders_if_due};
    use types::MonotonicTime;

    #[test]
    fn full_pass_of_leader_elections_is_followed_by_another_on_the_next_tick() {
        let start = MonotonicTime(0);
        let mut timer = IntervalTimer::new(start, 1_000);
        let mut results = [
            Some(MAX_ELECTIONS_PER_PASS),
            None,
            Some(MAX_ELECTIONS_PER_PASS - 1),
            Some(0),
        ]
        .into_iter();
        let mut passes_ms = Vec::new();
        for now_ms in (0..3_000_i64).step_by(100) {
            let run_pass = || {
                passes_ms.push(now_ms);
                Ok(results.next().expect("there should be only four passes"))
            };
            rebalance_leaders_if_due(&mut timer, start.plus_millis(now_ms), run_pass).unwrap();
        }
        assert_eq!(passes_ms, [1_000, 1_100, 1_200, 2_200]);
    }
}
