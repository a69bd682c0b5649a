//! A node's recent problems with its object store.

use remote_storage::StoreCheckError;
use std::time::Duration;
use tokio::time::Instant;
use types::Uuid;

/// How long a failed read is reported. A consumer that is still blocked fails again sooner.
const READ_FAILURE_LIFETIME: Duration = Duration::from_secs(15);

/// The last failed read of a partition's remote segments.
pub(crate) struct ReadFailure {
    pub(crate) segment_id: Uuid,
    pub(crate) time: Instant,
    pub(crate) error: String,
}

impl ReadFailure {
    pub(crate) fn is_recent(&self) -> bool {
        self.time.elapsed() < READ_FAILURE_LIFETIME
    }
}

/// A node's current problems with its object store.
#[derive(Default)]
pub(crate) struct StoreProblems {
    pub(crate) check: Option<StoreCheckError>,
    pub(crate) uploads: Option<String>,
    pub(crate) deletions: Option<String>,
}
