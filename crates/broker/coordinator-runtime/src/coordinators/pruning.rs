//! Cuts the logs of the share coordinator, which are not compacted: now and then a shard writes all that it knows anew,
//! and once that is committed, what stands before it is deleted.

use super::{Answer, Hosted};
use crate::Coordinators;
use parking_lot::Mutex;
use share_coordinator::ShareStates;
use share_coordinator::coordinator::Reply;
use tokio::sync::oneshot::error::TryRecvError;
use types::{Monotonic, Offset};

/// Between two looks at the length of the logs (`share.coordinator.state.topic.prune.interval.ms` in Kafka).
const LOOK_EVERY_MS: i64 = 5 * 60 * 1000;
/// Between two looks whether a shard's records are committed.
const COMMITTED_EVERY_MS: i64 = 1000;

/// A shard that has written all anew.
struct Cut {
    index: i32,
    /// Where it began to.
    end: Offset,
    written: Answer<ShareStates>,
}

#[derive(Default)]
struct State {
    due: Option<Monotonic>,
    waiting: Vec<Cut>,
}

/// The cuts of all shards of this node.
#[derive(Default)]
pub struct StatePruning(Mutex<State>);

impl StatePruning {
    /// Looks which logs can be cut. The coordinators' thread calls this again at the time that it returns.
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
            // The shard has moved: its next leader cuts.
            Ok(Err(_)) | Err(TryRecvError::Closed) => false,
        });
        let due = state.due.unwrap_or_else(|| now.plus_millis(LOOK_EVERY_MS));
        state.due = Some(due);
        if due <= now {
            state.due = Some(now.plus_millis(LOOK_EVERY_MS));
            let begun: Vec<Cut> = indexes.into_iter().filter_map(|index| begin(coordinators, index)).collect();
            state.waiting.extend(begun);
        }
        let committed = (!state.waiting.is_empty()).then(|| now.plus_millis(COMMITTED_EVERY_MS));
        state.due.into_iter().chain(committed).min()
    }
}

/// Lets a shard write all anew, if its log is long enough for that.
fn begin(coordinators: &Coordinators, index: i32) -> Option<Cut> {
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
    Some(Cut { index, end: begun?, written })
}

fn delete(coordinators: &Coordinators, cut: &Cut) {
    let deleted = coordinators.manager.partition_by_name(ShareStates::TOPIC, cut.index).and_then(|partition| {
        partition.delete_records(Some(cut.end))?;
        Ok(partition.dir())
    });
    match deleted {
        // There is no need to wait: records that stay are deleted with the next cut.
        Ok(dir) => drop(coordinators.manager.log_dirs[dir].flusher.want_log_starts()),
        Err(refusal) => tracing::warn!(%refusal, "failed to prune {}-{}", ShareStates::TOPIC, cut.index),
    }
}
