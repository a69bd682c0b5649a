//! Checks the object store at startup and periodically, in the background, so that the node serves its local records
//! whatever the state of the store.
//!
//! The result decides whether local retention may delete uploaded segments:
//!
//! | result of a check | local retention |
//! |---|---|
//! | none yet | paused |
//! | the object was read back | runs, even if listing or deleting failed |
//! | the object was uploaded but not read back | paused |
//! | the upload failed | unchanged, because the check says nothing about reads |

use crate::manager::RemoteLogManager;
use partition::ReplicaManager;
use remote_storage::{CheckStep, StoreCheckError};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// The interval between checks while they pass.
const CHECK_INTERVAL: Duration = Duration::from_mins(5);
/// The minimum interval between a check that passed and one that a failed upload, read or deletion requests.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The delay after a failed check. It doubles with each failure.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

impl RemoteLogManager {
    /// Describes the most serious current problem with the object store: a failed check, or uploads or deletions that
    /// keep failing.
    pub fn store_error(&self) -> Option<String> {
        if let Some(error) = self.store_access_error() {
            return Some(error);
        }

        let problems = self.store_problems.lock();
        let task_error = problems.uploads.as_ref().or(problems.deletions.as_ref());
        match task_error {
            Some(error) => Some(error.clone()),
            None => problems.check.as_ref().map(ToString::to_string),
        }
    }

    /// Describes the failure of the last check, if it could not even upload an object and read it back.
    pub(super) fn store_access_error(&self) -> Option<String> {
        let problems = self.store_problems.lock();
        let error = problems.check.as_ref()?;

        match error.step {
            CheckStep::Upload | CheckStep::Read => Some(error.to_string()),
            CheckStep::List | CheckStep::Delete => None,
        }
    }

    /// Publishes the result of a check, and pauses or resumes local retention as the module's table describes.
    fn record_store_check(&self, manager: &ReplicaManager, failure: Option<&StoreCheckError>) {
        match failure.map(|error| error.step) {
            Some(CheckStep::Upload) => {}
            Some(CheckStep::Read) => self.set_store_readable(manager, false),
            Some(CheckStep::List | CheckStep::Delete) | None => {
                self.set_store_readable(manager, true)
            }
        }

        let metrics = &manager.context.metrics.tiered_storage;
        metrics.store_check_failed.set(i64::from(failure.is_some()));
        self.store_problems.lock().check = failure.cloned();
    }

    fn set_store_readable(&self, manager: &ReplicaManager, is_readable: bool) {
        let was_readable = self.is_store_readable.swap(is_readable, Ordering::Relaxed);
        if was_readable != is_readable {
            self.update_all_partitions(manager);
        }
    }
}

/// Runs the checks until the future is dropped.
pub(super) async fn run_store_checks(
    manager: Arc<ReplicaManager>,
    remote_logs: Arc<RemoteLogManager>,
) {
    let context = &manager.context;
    let owner = format!("{}-{}", context.cluster_id, context.node_id);
    let mut retry_delay = MIN_RETRY_DELAY;
    let mut has_passed = false;

    loop {
        let seed = context.clock.wall_time().0.cast_unsigned();
        let failure = remote_logs.store.check(&owner, seed).await.err();
        remote_logs.record_store_check(&manager, failure.as_ref());

        if let Some(reason) = failure {
            tracing::error!(%reason, "object store check failed; retrying. Check the store, its permissions and the rsm.config.* settings");
            tokio::time::sleep(retry_delay).await;
            retry_delay = (2 * retry_delay).min(MAX_RETRY_DELAY);
            has_passed = false;
            continue;
        }

        if !has_passed {
            tracing::info!("object store check passed");
        }
        retry_delay = MIN_RETRY_DELAY;
        has_passed = true;

        wait_for_next_check(&remote_logs).await;
    }
}

/// Waits after a check that has passed, until the next one is due or requested.
async fn wait_for_next_check(remote_logs: &RemoteLogManager) {
    let next_check = Instant::now() + CHECK_INTERVAL;

    // Every failed upload, read or deletion requests a check, so limit how often they run.
    tokio::time::sleep(MIN_CHECK_INTERVAL).await;
    // A request and the timeout both lead to the next check.
    let _timed_out =
        tokio::time::timeout_at(next_check, remote_logs.check_requested.notified()).await;
}
