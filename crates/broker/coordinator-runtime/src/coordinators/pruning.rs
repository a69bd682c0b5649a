//! Prunes the share coordinator's logs, which are not compacted. A shard periodically rewrites its entire state, and
//! once that is committed, the earlier records are deleted.

use super::{Answer, HostedStateMachine};
use crate::Coordinators;
use parking_lot::Mutex;
use share_coordinator::ShareStates;
use share_coordinator::coordinator::Reply;
use tokio::sync::oneshot::error::TryRecvError;
use types::{Monotonic, Offset};

/// The interval between checks of the log length (`share.coordinator.state.topic.prune.interval.ms` in Kafka).
const LOOK_EVERY_MS: i64 = 5 * 60 * 1000;
/// The interval between checks of whether a shard's records are committed.
const COMMITTED_EVERY_MS: i64 = 1000;

/// A pending prune of a shard that has rewritten its state.
struct PendingPrune {
    index: i32,
    /// The offset at which the rewrite started.
    end: Offset,
    written: Answer<ShareStates>,
}

#[derive(Default)]
struct State {
    due: Option<Monotonic>,
    waiting: Vec<PendingPrune>,
}

/// The pruning state of all shards on this node.
#[derive(Default)]
pub struct StatePruning(Mutex<State>);

impl StatePruning {
    /// Prunes the logs that are ready. Returns when the coordinator thread should call this again.
    pub fn drive(&self, coordinators: &Coordinators) -> Option<Monotonic> {
        let indexes = coordinators.share_states.indexes();
        if indexes.is_empty() {
            return None;
        }
        let now = coordinators.context.clock.monotonic();
        let mut state = self.0.lock();
        state.waiting.retain_mut(|cut| match cut.written.try_recv() {
            Err(TryRecvError::Empty) => true,
            Ok(Ok(_)) => {
                delete(coordinators, cut);
                false
            }
            // The shard has moved; its next leader prunes the log.
            Ok(Err(_)) | Err(TryRecvError::Closed) => false,
        });
        let due = state.due.unwrap_or_else(|| now.plus_millis(LOOK_EVERY_MS));
        state.due = Some(due);
        if due <= now {
            state.due = Some(now.plus_millis(LOOK_EVERY_MS));
            let begun: Vec<PendingPrune> = indexes.into_iter().filter_map(|index| begin(coordinators, index)).collect();
            state.waiting.extend(begun);
        }
        let committed = (!state.waiting.is_empty()).then(|| now.plus_millis(COMMITTED_EVERY_MS));
        state.due.into_iter().chain(committed).min()
    }
}

/// Makes a shard rewrite its state, if its log is long enough.
fn begin(coordinators: &Coordinators, index: i32) -> Option<PendingPrune> {
    let mut begun = None;
    let asked = coordinators.share_states.ask_if(
        index,
        |partition| Ok(partition.log_end()),
        |states, now, ticket, effects, end| {
            begun = states.rewrite(now, effects).then_some(end);
            effects.reply(ticket, Ok(Reply::Done));
        },
        None,
    );
    let written = asked.ok()?;
    Some(PendingPrune { index, end: begun?, written })
}

fn delete(coordinators: &Coordinators, cut: &PendingPrune) {
    let deleted = coordinators.manager.partition_by_name(ShareStates::TOPIC, cut.index).and_then(|partition| {
        partition.delete_records(Some(cut.end))?;
        Ok(partition.dir())
    });
    match deleted {
        // No need to wait: any remaining records are deleted by the next prune.
        Ok(dir) => drop(coordinators.manager.log_dirs[dir].flusher.want_log_starts()),
        Err(refusal) => tracing::warn!(%refusal, "failed to prune {}-{}", ShareStates::TOPIC, cut.index),
    }
}
