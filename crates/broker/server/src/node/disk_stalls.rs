//! Takes a node out of service while one of its disks has stalled, and puts it back when the disk recovers.
//!
//! Heartbeats do not wait for disks, so a node with a hung disk would otherwise keep its leaderships forever without
//! being able to commit a record. Instead, the broker asks to be fenced (KIP-631) and the controller resigns.
//!
//! The whole node is affected, even if it has other disks. Its threads are shared by all log directories, and a
//! directory that is reported as offline (KIP-858) could not come back without a restart.

use apis::Broker;
use log_dirs::{StallDetector, StallEvent};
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
        let timeout_ms = broker
            .context
            .config
            .get_i64("thalweg.disk.stall.timeout.ms");
        let (timeout, now) = (
            Duration::from_millis(timeout_ms.unsigned_abs()),
            broker.context.clock.monotonic(),
        );
        let watched = broker
            .replica_manager
            .log_dirs
            .iter()
            .filter(|_| !timeout.is_zero());
        let detectors = watched.map(|_| StallDetector::new(timeout)).collect();
        Self {
            timeout,
            detectors,
            last_check: now,
            next_resignation: now,
        }
    }

    /// Samples the disks, and updates whether the node takes part in the cluster.
    pub(super) fn check(&mut self, broker: &Broker, now: MonotonicTime) {
        let (context, elapsed) = (&broker.context, now.since(self.last_check));
        self.last_check = now;
        let mut stalled_dirs = 0;
        for (detector, handle) in self
            .detectors
            .iter_mut()
            .zip(broker.replica_manager.log_dirs.iter())
        {
            let (dir, timeout_ms) = (handle.dir.path().display(), self.timeout.as_millis());
            match detector.observe(elapsed, handle.operations_in_progress()) {
                Some(StallEvent::Slow) => {
                    tracing::warn!(%dir, waited_ms = timeout_ms / 4, "disk is slow; an operation has not completed yet");
                }
                Some(StallEvent::Stalled) => tracing::error!(
                    %dir,
                    waited_ms = timeout_ms,
                    "disk has stalled; other nodes, if any, take over until it responds. Check the device and the kernel log"
                ),
                Some(StallEvent::Recovered) => tracing::info!(%dir, "disk responds again"),
                None => {}
            }
            handle.set_stalled(detector.is_stalled());

            // The controller has already moved the partitions of an offline directory to other brokers.
            stalled_dirs += i64::from(detector.is_stalled() && !handle.is_offline());
        }
        context.metrics.stalled_log_dirs.set(stalled_dirs);
        // Fencing the only broker would also make its cached records and its other disks unavailable.
        let has_peers = || {
            context
                .quorum
                .borrow_image()
                .brokers()
                .any(|other| other.node() != context.node_id)
        };
        context
            .wants_fencing
            .store(stalled_dirs > 0 && has_peers(), Ordering::Relaxed);
        if stalled_dirs > 0 && now >= self.next_resignation && context.quorum.request_resignation()
        {
            tracing::warn!("resigning as the active controller because a disk has stalled");
            self.next_resignation = now.plus(self.timeout);
        }
    }
}
