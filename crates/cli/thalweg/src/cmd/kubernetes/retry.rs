//! How the Kubernetes commands wait for the cluster.

use cli_common::output::{Failure, print_line};
use std::time::Duration;
use tokio::time::Instant;

/// The interval between checks while a command waits for other pods.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Repeats `attempt` until it succeeds or `timeout` has passed, and prints each new reason for waiting.
pub(super) async fn retry<T>(
    timeout: Duration,
    attempt: impl AsyncFn() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let deadline = Instant::now() + timeout;
    let mut reported = String::new();

    loop {
        match attempt().await {
            Err(Failure::Message(reason)) if Instant::now() < deadline => {
                if reason != reported {
                    print_line(format_args!("waiting: {reason}"))?;
                    reported = reason;
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            outcome => return outcome,
        }
    }
}
