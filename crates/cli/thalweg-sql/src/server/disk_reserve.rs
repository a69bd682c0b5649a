//! Keeps the state and the spill files of SQL from filling a disk that they share with the node's logs.
//!
//! SQL stops writing at twice the node's reserve, so that it never is the reason why producers are rejected.

use cli_common::output::Failure;
use log_dirs::{DiskSpaceBudget, DiskWriter};
use partition_log::{Disk, RealDisk};
use sql_server::Engine;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::time::Duration;

const MEASUREMENT_INTERVAL: Duration = Duration::from_millis(100);

/// Limits an engine's disk usage until it is dropped.
pub(super) struct DiskReserveGuard {
    /// Dropping the sender ends the thread.
    _stop: SyncSender<()>,
}

impl DiskReserveGuard {
    /// Starts measuring the disk of `state_dir`. Returns `None` if `reserve_bytes` is 0.
    pub(super) fn start(
        engine: &Engine,
        state_dir: &Path,
        reserve_bytes: u64,
    ) -> Result<Option<Self>, Failure> {
        if reserve_bytes == 0 {
            return Ok(None);
        }

        // Stop at twice the node's reserve, so that SQL is never the reason why producers are rejected.
        let budget = DiskSpaceBudget::new(
            i64::try_from(reserve_bytes.saturating_mul(2)).unwrap_or(i64::MAX),
        );
        let set_limit = engine.disk_space_limiter();
        let state_dir = state_dir.to_owned();
        let (stop, stopped) = mpsc::sync_channel(0);

        let measure = move || {
            let disk = RealDisk::default();
            loop {
                match disk.disk_space(&state_dir) {
                    Ok(space) => {
                        budget.update_inodes(space.inodes);
                        budget.update(space.usable_bytes);
                        set_limit(budget.available_bytes(DiskWriter::Producer));
                    }
                    Err(error) => {
                        tracing::warn!(%error, dir = %state_dir.display(), "failed to measure free disk space")
                    }
                }

                // Nothing is ever sent. The channel disconnects when the guard is dropped.
                if stopped.recv_timeout(MEASUREMENT_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        };

        let thread = std::thread::Builder::new().name("disk-reserve".to_owned());
        thread.spawn(measure).map_err(|error| {
            Failure::msg(format!(
                "failed to start the thread that measures disk space: {error}"
            ))
        })?;
        Ok(Some(Self { _stop: stop }))
    }
}
