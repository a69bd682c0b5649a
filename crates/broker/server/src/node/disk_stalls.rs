//! Takes a node out of service while one of its disks has stalled, and puts it back when the disk recovers.
//!
//! Heartbeats do not wait for disks, so a node with a hung disk would otherwise keep its leaderships forever without
//! being able to commit a record. Instead, the broker asks to be fenced (KIP-631) and the controller resigns.
//!
//! The whole node is affected, even if it has other disks. Its threads are shared by all log directories, and a
//! directory that is reported as offline (KIP-858) could not come back without a restart.

use apis::Broker;
use config::keys;
use log_dirs::{LogDirHandle, StallDetector, StallEvent};
use std::sync::atomic::Ordering;
use std::time::Duration;
use types::MonotonicTime;

/// Watches the node's disks. Runs on the heartbeat thread, so it must never block.
pub(super) struct DiskStallMonitor {
    timeout: Duration,
    /// One detector for each log directory. Empty if stall detection is disabled.
    detectors: Vec<StallDetector>,
    last_check: MonotonicTime,
    /// The earliest time at which the controller resigns again. If every controller has a stalled data disk, one of
    /// them must still lead most of the time.
    next_resignation: MonotonicTime,
}

impl DiskStallMonitor {
    pub(super) fn new(broker: &Broker) -> Self {
        let context = &broker.context;
        let timeout_ms = context.config.get(keys::THALWEG_DISK_STALL_TIMEOUT_MS);
        let timeout = Duration::from_millis(timeout_ms.unsigned_abs());

        let detectors = if timeout.is_zero() {
            Vec::new()
        } else {
            let log_dirs = &broker.replica_manager.log_dirs;
            log_dirs
                .iter()
                .map(|_| StallDetector::new(timeout))
                .collect()
        };

        let now = context.clock.monotonic();
        Self {
            timeout,
            detectors,
            last_check: now,
            next_resignation: now,
        }
    }

    /// Samples the disks, and updates whether the node takes part in the cluster.
    pub(super) fn check(&mut self, broker: &Broker, now: MonotonicTime) {
        let context = &broker.context;
        let stalled_dirs = self.sample_disks(broker, now);
        context.metrics.stalled_log_dirs.set(stalled_dirs);

        // Fencing the only broker would also make its cached records and its other disks unavailable.
        let wants_fencing = stalled_dirs > 0 && has_other_brokers(broker);
        context
            .wants_fencing
            .store(wants_fencing, Ordering::Relaxed);

        if stalled_dirs > 0 && now >= self.next_resignation {
            let is_resigning = context.quorum.request_resignation();
            if is_resigning {
                tracing::warn!("resigning as the active controller because a disk has stalled");
                self.next_resignation = now.plus(self.timeout);
            }
        }
    }

    /// Updates whether each log directory has stalled. Returns the number of online ones that have.
    fn sample_disks(&mut self, broker: &Broker, now: MonotonicTime) -> i64 {
        let elapsed = now.since(self.last_check);
        self.last_check = now;

        let log_dirs = &broker.replica_manager.log_dirs;
        let mut stalled_dirs = 0;
        for (detector, handle) in self.detectors.iter_mut().zip(log_dirs.iter()) {
            if let Some(event) = detector.observe(elapsed, handle.operations_in_progress()) {
                log_event(handle, event, self.timeout);
            }
            handle.set_stalled(detector.is_stalled());

            // The controller has already moved the partitions of an offline directory to other brokers.
            if detector.is_stalled() && !handle.is_offline() {
                stalled_dirs += 1;
            }
        }
        stalled_dirs
    }
}

fn has_other_brokers(broker: &Broker) -> bool {
    let image = broker.context.quorum.borrow_image();
    image
        .brokers()
        .any(|other| other.node() != broker.context.node_id)
}

fn log_event(handle: &LogDirHandle, event: StallEvent, timeout: Duration) {
    let dir = handle.dir.path().display();
    let timeout_ms = timeout.as_millis();

    match event {
        StallEvent::Slow => {
            tracing::warn!(%dir, waited_ms = timeout_ms / 4, "disk is slow; an operation has not completed yet");
        }
        StallEvent::Stalled => tracing::error!(
            %dir,
            waited_ms = timeout_ms,
            "disk has stalled; other nodes, if any, take over until it responds. Check the device and the kernel log"
        ),
        StallEvent::Recovered => tracing::info!(%dir, "disk responds again"),
    }
}
