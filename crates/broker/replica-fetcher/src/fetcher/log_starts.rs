//! Checkpoints new log start offsets in the background, so that a slow flusher does not delay replication.

use super::Fetcher;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::TopicIdPartition;

impl Fetcher {
    /// Requests a checkpoint of new log start offsets, without waiting for it. The offsets take effect with the
    /// checkpoint, and the next fetch then reports them to the leader, where a DeleteRecords request may be waiting.
    pub(super) fn checkpoint_log_starts(&mut self, keys: Vec<TopicIdPartition>) {
        let mut keys_by_dir: BTreeMap<usize, Vec<TopicIdPartition>> = BTreeMap::new();
        for key in keys {
            let Some(followed) = self.partitions.get(&key) else {
                continue;
            };

            if let Some(needs_another) = self.awaited_checkpoints.get_mut(&key) {
                // The checkpoint that was already requested may not include the new offset.
                *needs_another = true;
                continue;
            }

            self.awaited_checkpoints.insert(key, false);
            let dir = followed.partition.log_dir_index();
            keys_by_dir.entry(dir).or_default().push(key);
        }

        for (dir, keys) in keys_by_dir {
            let written = self.deps.replica_manager.log_dirs[dir]
                .flusher
                .request_log_start_checkpoint();

            let mailbox = Arc::clone(&self.mailbox);
            tokio::task::spawn_local(async move {
                // A failed write takes the log directory offline, which the next fetch must notice too.
                let _is_written = written.await;
                mailbox.report_checkpointed(keys);
            });
        }
    }

    /// Makes the next fetch report the log start offsets that have been checkpointed.
    pub(super) fn apply_checkpoints(&mut self) {
        let mut still_pending = Vec::new();
        for key in self.mailbox.take_checkpointed() {
            self.changed_partitions.insert(key);

            let needs_another = self.awaited_checkpoints.remove(&key).unwrap_or(false);
            if needs_another
                && let Some(followed) = self.partitions.get(&key)
                && followed.partition.has_pending_log_start()
            {
                still_pending.push(key);
            }
        }

        self.checkpoint_log_starts(still_pending);
    }
}
