//! The entries that a stream has appended, until they may be acknowledged.

use super::Stream;
use crate::disk_sync::{self, FollowerSyncMode};
use partition::partition::{AwaitedRounds, Partition, StreamedAppend, StreamedDurability};
use replication::{Entry, Slot};
use std::sync::Arc;
use types::{LeaderEpoch, Offset};

/// After frames of this many bytes, the next ones are probably arriving. The stream's thread must then stay free to
/// receive them while these are synced.
const MAX_INLINE_COMMIT_BYTES: usize = 256 << 10;

struct UnstoredEntry {
    slot: Slot,
    partition: Arc<Partition>,
    leader_epoch: LeaderEpoch,
    end: Offset,
    durability: StreamedDurability,
}

/// What consecutive frames wait for.
#[derive(Default)]
pub(super) struct UnstoredFrames {
    rounds: AwaitedRounds,
    entries: Vec<UnstoredEntry>,
    bytes: usize,
    catch_up_bytes: usize,
}

impl UnstoredFrames {
    /// Appends an entry to its partition. Returns false if the partition must leave the stream.
    pub(super) fn append(
        &mut self,
        partition: &Arc<Partition>,
        entry: &Entry<'_>,
        context: &StreamedAppend,
    ) -> bool {
        let Some(durability) = partition.append_streamed(entry, context, &mut self.rounds) else {
            return false;
        };

        self.bytes += entry.batches.len();
        if durability == StreamedDurability::CatchingUp {
            self.catch_up_bytes += entry.batches.len();
        }

        if durability != StreamedDurability::Stored {
            self.entries.push(UnstoredEntry {
                slot: entry.slot,
                partition: Arc::clone(partition),
                leader_epoch: context.leader_epoch,
                end: entry.offsets.end,
                durability,
            });
        }
        true
    }

    /// Waits until the frames may be acknowledged, and forgets them. Returns the partitions that must leave first,
    /// because their entries could not be made durable.
    pub(super) async fn store(&mut self, stream: &Stream) -> Vec<(Slot, Arc<Partition>)> {
        let rounds = std::mem::take(&mut self.rounds);
        let bytes = std::mem::take(&mut self.bytes);
        if self.entries.is_empty() {
            return Vec::new();
        }

        let deps = &stream.deps;
        let mut mode = stream
            .commit_state
            .start_wait(stream.leader, deps.context.clock.monotonic());
        if bytes > MAX_INLINE_COMMIT_BYTES {
            mode = FollowerSyncMode::CommittersOnly;
        }

        let waits_for_catch_up = self.has_reached_unsynced_limit(stream);
        let needs_own_commit = |entry: &UnstoredEntry| match entry.durability {
            StreamedDurability::Unsynced => true,
            StreamedDurability::CatchingUp => waits_for_catch_up,
            StreamedDurability::Stored | StreamedDurability::Journaled => false,
        };
        let mut lost = self
            .sync_entries(stream, &rounds, mode, needs_own_commit)
            .await;

        let are_rounds_durable = rounds.wait().await;
        if !are_rounds_durable {
            let is_journaled =
                |entry: &UnstoredEntry| entry.durability == StreamedDurability::Journaled;
            lost.extend(
                self.sync_entries(stream, &AwaitedRounds::default(), mode, is_journaled)
                    .await,
            );
        }

        self.entries.clear();
        lost
    }

    /// Returns whether the partitions that are catching up must wait for their disk, so that they stay close to it.
    fn has_reached_unsynced_limit(&mut self, stream: &Stream) -> bool {
        let bytes = std::mem::take(&mut self.catch_up_bytes);
        if bytes == 0 {
            return false;
        }

        let unsynced_bytes = stream.unsynced_bytes.get() + bytes;
        let committers = stream
            .deps
            .replica_manager
            .log_dirs
            .iter()
            .map(|dir| &*dir.committer);
        let in_flight_bytes = stream.response_limit.borrow().bytes();
        let has_reached =
            disk_sync::exceeds_unsynced_limit(unsynced_bytes, in_flight_bytes, committers);

        stream
            .unsynced_bytes
            .set(if has_reached { 0 } else { unsynced_bytes });
        has_reached
    }

    /// Requests the commit of `rounds`, and syncs the entries that are `is_selected` together with them. Returns the
    /// partitions for which that has failed.
    async fn sync_entries(
        &self,
        stream: &Stream,
        rounds: &AwaitedRounds,
        mode: FollowerSyncMode,
        is_selected: impl Fn(&UnstoredEntry) -> bool,
    ) -> Vec<(Slot, Arc<Partition>)> {
        let selected = || self.entries.iter().filter(|entry| is_selected(entry));

        let ends =
            Vec::from_iter(selected().map(|entry| (Arc::clone(&entry.partition), entry.end)));
        disk_sync::wait_until_synced(&stream.deps, &ends, rounds, mode).await;

        selected()
            .filter(|entry| !entry.partition.has_stored(entry.leader_epoch, entry.end))
            .map(|entry| (entry.slot, Arc::clone(&entry.partition)))
            .collect()
    }
}
