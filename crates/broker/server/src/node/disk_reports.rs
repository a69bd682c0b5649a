//! A broker's part in demoting slow and full disks (docs/rfcs/0008-slow-replicas.md). It sends disk reports, and acts
//! on the demotions that the controller records. Runs on the heartbeat thread, so it must never block.

use super::background_requests::BackgroundRequests;
use super::interval::IntervalTimer;
use apis::Broker;
use config::keys;
use controller::{DiskReport, LogDirReport};
use log_dirs::{LogDirHandle, SyncTotals};
use metadata::{Demotion, DemotionReason, MetadataImage};
use node_context::NodeContext;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use types::{BrokerEpoch, ErrorCode, MonotonicTime, NodeId, Uuid};

/// The interval between reports while a disk is slow, full or demoted.
const URGENT_INTERVAL_MS: i64 = 1_000;
/// The interval between other reports, which only give the controller a reference.
const ROUTINE_INTERVAL_MS: i64 = 5_000;
/// The minimum interval between two resignations, in case the same controller is elected again.
const RESIGNATION_INTERVAL_MS: i64 = 60_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Reports the state of this broker's disks, one request at a time.
pub(super) struct DiskReporter {
    slow_threshold: Duration,
    check_interval: IntervalTimer,
    next_routine_report: MonotonicTime,
    next_resignation: MonotonicTime,
    /// The totals of each log directory at the time of the last report.
    reported_totals: BTreeMap<Uuid, SyncTotals>,
    /// This broker's demotions at the last check.
    demotions: BTreeSet<Demotion>,
    /// The request in flight holds a clone of this `Arc`.
    in_flight: Arc<()>,
}

impl DiskReporter {
    pub(super) fn new(context: &NodeContext) -> Self {
        let now = context.clock.monotonic();
        let threshold_ms = context.config.get(keys::THALWEG_DISK_SLOW_THRESHOLD_MS);

        Self {
            slow_threshold: Duration::from_millis(threshold_ms.unsigned_abs()),
            check_interval: IntervalTimer::new(now, URGENT_INTERVAL_MS),
            next_routine_report: now.plus_millis(ROUTINE_INTERVAL_MS),
            next_resignation: now,
            reported_totals: BTreeMap::new(),
            demotions: BTreeSet::new(),
            in_flight: Arc::default(),
        }
    }

    /// Once per check interval, acts on this broker's demotions and sends a disk report if one is due.
    pub(super) fn tick(
        &mut self,
        broker: &Arc<Broker>,
        now: MonotonicTime,
        requests: &mut BackgroundRequests,
    ) {
        if !self.check_interval.is_due(now) || !broker.context.is_ready() {
            return;
        }

        let image = broker.context.image();
        let Some(registration) = image.broker(broker.context.node_id) else {
            return;
        };

        // The only broker has no other to be compared with, or to hand over to.
        let is_only_broker = image.brokers().nth(1).is_none();
        if is_only_broker && registration.demotions().next().is_none() {
            self.demotions.clear();
            return;
        }

        self.follow_demotions(broker, &image, registration, now);

        if let Some(report) = self.take_due_report(broker, now) {
            let epoch = registration.epoch();
            let broker = Arc::clone(broker);
            let in_flight = Arc::clone(&self.in_flight);
            requests.add(async move {
                send_report(&broker.context, epoch, &report).await;
                drop(in_flight);
            });
        }
    }

    /// Logs the demotions that have changed, and relieves the log directories that are demoted as slow.
    fn follow_demotions(
        &mut self,
        broker: &Broker,
        image: &metadata::MetadataImage,
        registration: &metadata::BrokerRegistration,
        now: MonotonicTime,
    ) {
        let demotions = registration.demotions().collect();
        let previous = std::mem::replace(&mut self.demotions, demotions);

        for (directory, handle) in online_dirs(broker) {
            self.log_changes(&previous, directory, handle);

            if registration.is_demoted(directory, DemotionReason::SlowDisk) {
                // Only a measured sync ends the demotion, and the directory may have no traffic.
                handle.flusher.request_probe();
                self.maybe_resign(&broker.context, image, handle, now);
            }
        }
    }

    /// Returns a report of the syncs since the previous one, if it is urgent or the routine interval has passed.
    fn take_due_report(&mut self, broker: &Broker, now: MonotonicTime) -> Option<DiskReport> {
        // The task that sends a report holds the other reference until it has a response.
        if Arc::strong_count(&self.in_flight) > 1 {
            return None;
        }

        let mut totals = BTreeMap::new();
        let mut dirs = Vec::new();
        for (directory, handle) in online_dirs(broker) {
            let current = handle.committer.sync_totals();
            let reported = self.reported_totals.get(&directory).copied();

            totals.insert(directory, current);
            dirs.push(LogDirReport {
                directory,
                is_full: handle.space_budget.is_full(),
                sync_latency: current.mean_since(reported.unwrap_or_default()),
            });
        }
        let report = DiskReport {
            slow_threshold: self.slow_threshold,
            dirs,
        };

        let is_urgent = report.is_urgent() || !self.demotions.is_empty();
        if !is_urgent && now < self.next_routine_report {
            return None;
        }

        self.reported_totals = totals;
        self.next_routine_report = now.plus_millis(ROUTINE_INTERVAL_MS);
        Some(report)
    }

    /// Resigns as the active controller if the slow directory `handle` holds the metadata log.
    fn maybe_resign(
        &mut self,
        context: &NodeContext,
        image: &MetadataImage,
        handle: &LogDirHandle,
        now: MonotonicTime,
    ) {
        if now < self.next_resignation || handle.dir.path() != context.config.metadata_log_dir {
            return;
        }

        let voters = context.quorum.status().voters;
        let has_successor = voters.iter().any(|voter| may_be_fast(image, voter.node));
        if has_successor && context.quorum.request_resignation() {
            tracing::warn!("resigning as the active controller because its disk is slow");
            self.next_resignation = now.plus_millis(RESIGNATION_INTERVAL_MS);
        }
    }

    /// Logs each demotion of `directory` that has begun or ended since `previous`.
    fn log_changes(&self, previous: &BTreeSet<Demotion>, directory: Uuid, handle: &LogDirHandle) {
        let dir = handle.dir.path().display();

        for demotion in previous.symmetric_difference(&self.demotions) {
            if demotion.directory != directory {
                continue;
            }

            match demotion.reason {
                reason if previous.contains(demotion) => {
                    tracing::info!(%dir, ?reason, "log dir is no longer demoted");
                }
                DemotionReason::SlowDisk => tracing::warn!(
                    %dir,
                    "log dir demoted: its disk is much slower than those of other brokers, which take over where they can"
                ),
                DemotionReason::FullDisk => tracing::warn!(
                    %dir,
                    "log dir demoted: its disk is full; in-sync replicas with free space take over as leaders"
                ),
            }
        }
    }
}

/// Returns the online log directories with their IDs.
fn online_dirs(broker: &Broker) -> Vec<(Uuid, &LogDirHandle)> {
    let mut dirs: Vec<(Uuid, &LogDirHandle)> = Vec::new();
    for handle in broker.replica_manager.log_dirs.iter() {
        if let Some(directory) = handle.dir.meta().directory_id
            && !handle.is_offline()
        {
            dirs.push((directory, handle));
        }
    }
    dirs
}

/// Returns whether a voter is neither fenced nor known to have a slow disk.
fn may_be_fast(image: &MetadataImage, voter: NodeId) -> bool {
    let Some(broker) = image.broker(voter) else {
        return true;
    };

    let mut demotions = broker.demotions();
    !broker.is_fenced() && demotions.all(|demotion| demotion.reason != DemotionReason::SlowDisk)
}

async fn send_report(context: &NodeContext, epoch: BrokerEpoch, report: &DiskReport) {
    let request = report.build_request(context.node_id, epoch);
    let result = context
        .controller
        .send_request(0, &request, REQUEST_TIMEOUT)
        .await;
    let code = match result {
        Ok(response) => {
            ErrorCode::from_code(response.error_code).unwrap_or(ErrorCode::UnknownServerError)
        }
        Err(error) => error.code,
    };

    match code {
        // The next report replaces a lost one. A Kafka controller returns UNSUPPORTED_VERSION if the metadata does not
        // record log directories.
        ErrorCode::None
        | ErrorCode::NotController
        | ErrorCode::RequestTimedOut
        | ErrorCode::StaleBrokerEpoch
        | ErrorCode::BrokerIdNotRegistered
        | ErrorCode::KafkaStorageError
        | ErrorCode::UnsupportedVersion => {}
        _ => tracing::warn!(?code, "the controller rejected this broker's disk report"),
    }
}
