//! Prunes the share coordinator's logs, which are not compacted. Each coordinator shard periodically appends a full
//! copy of its state to its log. Once that copy is committed, the records before it are deleted.

use super::state_machine::{CoordinatorStateMachine, ReplyReceiver};
use crate::Coordinators;
use parking_lot::Mutex;
use share_coordinator::ShareStates;
use share_coordinator::coordinator::Reply;
use tokio::sync::oneshot::error::TryRecvError;
use types::{ApiError, MonotonicTime, Offset};

/// The interval between checks of the log length (`share.coordinator.state.topic.prune.interval.ms` in Kafka).
const PRUNE_INTERVAL_MS: i64 = 5 * 60 * 1000;
/// The interval between checks of whether a shard's rewritten state has been committed.
const COMMIT_POLL_INTERVAL_MS: i64 = 1000;

/// A shard that has rewritten its state and whose older records have not been deleted yet.
struct PendingPrune {
    index: i32,
    /// The offset at which the rewritten copy of the state starts. The records before it can be deleted.
    end: Offset,
    write_result: ReplyReceiver<ShareStates>,
}

#[derive(Default)]
struct PruneSchedule {
    next_check: Option<MonotonicTime>,
    pending: Vec<PendingPrune>,
}

/// The pruning state of all shards on this node.
#[derive(Default)]
pub struct ShareStatePruner(Mutex<PruneSchedule>);

impl ShareStatePruner {
    /// Prunes the logs that are ready. Returns when the coordinator thread should call this again.
    pub fn run_once(&self, coordinators: &Coordinators) -> Option<MonotonicTime> {
        let indexes = coordinators.share_states.shard_indexes();
        if indexes.is_empty() {
            return None;
        }

        let now = coordinators.context.clock.monotonic();
        let next_interval = now.plus_millis(PRUNE_INTERVAL_MS);
        let mut schedule = self.0.lock();
        schedule.finish_committed_prunes(coordinators);

        let mut next_check = schedule.next_check.unwrap_or(next_interval);
        if next_check <= now {
            next_check = next_interval;
            for index in indexes {
                if let Some(prune) = start_prune(coordinators, index) {
                    schedule.pending.push(prune);
                }
            }
        }
        schedule.next_check = Some(next_check);

        if schedule.pending.is_empty() {
            Some(next_check)
        } else {
            // Nothing wakes this thread when a snapshot is committed, so poll for it.
            Some(next_check.min(now.plus_millis(COMMIT_POLL_INTERVAL_MS)))
        }
    }
}

impl PruneSchedule {
    /// Deletes the old records of each shard whose rewritten state has been committed.
    fn finish_committed_prunes(&mut self, coordinators: &Coordinators) {
        self.pending
            .retain_mut(|prune| match prune.write_result.try_recv() {
                Err(TryRecvError::Empty) => true,
                Ok(Ok(_)) => {
                    if let Err(error) = delete_pruned_records(coordinators, prune) {
                        let topic = ShareStates::TOPIC;
                        tracing::warn!(%error, "failed to prune {topic}-{}", prune.index);
                    }
                    false
                }
                // The shard has moved to another node, and the new leader will prune the log.
                Ok(Err(_)) | Err(TryRecvError::Closed) => false,
            });
    }
}

/// Starts pruning a share coordinator log, if it is long enough, by making its shard append a full copy of its state.
fn start_prune(coordinators: &Coordinators, index: i32) -> Option<PendingPrune> {
    let mut prune_offset = None;
    let submitted = coordinators.share_states.check_and_submit(
        index,
        |partition| Ok(partition.log_end()),
        |states, now, request_id, effects, log_end| {
            let has_snapshot = states.snapshot_all(now, effects);
            if has_snapshot {
                prune_offset = Some(log_end);
            }
            effects.reply(request_id, Ok(Reply::Done));
        },
        None,
    );

    let write_result = submitted.ok()?;
    Some(PendingPrune {
        index,
        end: prune_offset?,
        write_result,
    })
}

fn delete_pruned_records(
    coordinators: &Coordinators,
    prune: &PendingPrune,
) -> Result<(), ApiError> {
    let manager = &coordinators.replica_manager;
    let partition = manager.partition_by_name(ShareStates::TOPIC, prune.index)?;
    partition.delete_records(Some(prune.end))?;

    // Do not wait for the new log start offset to be persisted. If any old records remain, the next prune deletes them.
    let flusher = &manager.log_dirs[partition.log_dir_index()].flusher;
    drop(flusher.request_log_start_checkpoint());
    Ok(())
}
