//! The events that `thalweg consume` waits for besides records: deadlines, signals and a closed output.

use cli_common::output::Failure;
use cli_common::time::now_ms;
use std::io;
use std::os::fd::AsFd;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Duration, Instant};

/// Converts milliseconds since the Unix epoch to an instant. Returns `None` if the time is too far in the future.
pub(super) fn to_instant(millis: i64) -> Option<Instant> {
    let wait_ms = millis.saturating_sub(now_ms()).max(0);
    Instant::now().checked_add(Duration::from_millis(wait_ms.unsigned_abs()))
}

/// Waits until `moment`, or forever if it is `None`.
pub(super) async fn sleep_until_or_forever(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

/// Waits for `future` if `is_enabled`. Otherwise waits forever, and never polls it.
pub(super) async fn wait_if<T>(is_enabled: bool, future: impl Future<Output = T>) -> T {
    if is_enabled {
        future.await
    } else {
        std::future::pending().await
    }
}

/// Waits for SIGINT or SIGTERM, so that a group member can commit and leave before exiting.
pub(super) async fn shutdown_signal() -> Result<(), Failure> {
    let to_failure =
        |error: io::Error| Failure::msg(format!("failed to install signal handlers: {error}"));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(to_failure)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(to_failure)?;

    tokio::select! {
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

/// Waits until the process that reads stdout has closed the pipe. Without this check, `--follow` would notice the
/// closed pipe only when it prints the next record, which may never arrive.
pub(super) async fn wait_until_stdout_closed() {
    // Duplicate the stdout descriptor only to poll it, never to write to it. The descriptor's flags are left unchanged,
    // so writes to stdout still block.
    let watched = io::stdout()
        .as_fd()
        .try_clone_to_owned()
        .and_then(Sender::from_owned_fd_unchecked);
    let Ok(watched) = watched else {
        // A regular file cannot be polled, and has no reader that could close it.
        return std::future::pending().await;
    };

    if let Err(error) = watched.ready(Interest::ERROR).await {
        tracing::debug!(%error, "failed to watch standard output");
        std::future::pending().await
    }
}
