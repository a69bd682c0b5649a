//! The intervals and timeouts that all mirroring tasks share.

use tokio::time::Duration;

/// How often the tasks check the metadata and their retry times.
pub(crate) const TICK: Duration = Duration::from_millis(50);

/// The timeout of requests to the nodes of this cluster.
pub(crate) const LOCAL_TIMEOUT: Duration = Duration::from_secs(5);
