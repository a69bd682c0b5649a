//! How often the Kubernetes commands retry while they wait for the cluster.

use std::time::Duration;

/// The interval between checks while a command waits for other pods.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);
