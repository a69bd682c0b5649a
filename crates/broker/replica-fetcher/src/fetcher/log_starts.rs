//! Checkpoints new log start offsets in the background, so that a slow flusher does not delay replication.

use super::Fetcher;
use crate::PartitionKey;
use std::collections::BTreeMap;
use std::sync::Arc;

impl Fetcher {
    /// Requests a checkpoint of new log start offsets, without waiting for it. The offsets take effect with the
    /// checkpoint, and the next fetch then reports them to the leader, where a DeleteRecords request may be waiting.
    pub(super) fn checkpoint_log_starts(&mut self, keys: Vec<PartitionKey>) {
        let mut keys_by_dir: BTreeMap<usize, Vec<PartitionKey>> = BTreeMap::new();
        for key in keys {
            let Some(followed) = self.partitions.get(&key) else {
                continue;
            };
            let needs_another = self
                .awaited_checkpoints
                .entry(key)
                .and_modify(|again| *again = true)
                .or_insert(false);
            if !*needs_another {
                keys_by_dir
                    .entry(followed.partition.log_dir_index())
                    .or_default()
                    .push(key);
            }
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
        let mut keys = self.mailbox.take_checkpointed();
        self.changed_partitions.extend(&keys);
        keys.retain(|key| {
            self.awaited_checkpoints.remove(key) == Some(true)
                && self
                    .partitions
                    .get(key)
                    .is_some_and(|followed| followed.partition.has_pending_log_start())
        });
        self.checkpoint_log_starts(keys);
    }
}
