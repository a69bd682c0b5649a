//! Tracks the recent transactions of a mirrored partition on its leader, until the coordinator has used them.

use protocol::messages::sync_mirror_replicas_response::TransactionFragment;
use record::BatchView;
use std::collections::{BTreeMap, VecDeque};
use types::CollectMap;

/// The number of completed transactions that are retained between two requests of the coordinator.
const MAX_COMPLETED: usize = 4_096;

/// The transactions of one partition that are open, or whose marker is at or after [`TransactionTracker::start`].
#[derive(Debug, Default)]
pub struct TransactionTracker {
    open: BTreeMap<i64, TransactionFragment>,
    completed: VecDeque<TransactionFragment>,
    start: i64,
}

impl TransactionTracker {
    /// Starts tracking a log that ends at `log_end` and has these open transactions.
    #[must_use]
    pub fn new(log_end: i64, open: Vec<TransactionFragment>) -> Self {
        let open = open
            .into_iter()
            .map(|fragment| (fragment.producer_id, fragment))
            .collect_map();
        Self {
            open,
            completed: VecDeque::new(),
            start: log_end,
        }
    }

    /// Applies a batch that has been appended.
    pub fn on_batch(&mut self, batch: &BatchView<'_>) {
        let header = &batch.header;
        let producer_id = header.producer_id.0;

        let has_transactional_records =
            header.is_transactional() && !header.is_control() && header.has_producer_id();
        if has_transactional_records {
            let fragment = self
                .open
                .entry(producer_id)
                .or_insert_with(|| TransactionFragment {
                    producer_id,
                    producer_epoch: header.producer_epoch.0,
                    first_offset: header.base_offset.0,
                    ..Default::default()
                });
            fragment.last_offset = header.last_offset().0;
            return;
        }

        let Some((_, commits)) = batch.transaction_marker() else {
            return;
        };
        let Some(fragment) = self.open.remove(&producer_id) else {
            return;
        };

        if self.completed.len() == MAX_COMPLETED {
            self.forget_before(self.completed[0].marker_offset + 1);
        }
        self.completed.push_back(TransactionFragment {
            marker_offset: header.base_offset.0,
            marker_epoch: header.producer_epoch.0,
            is_aborted: !commits,
            ..fragment
        });
    }

    /// Forgets the transactions whose marker is below `offset`.
    pub fn forget_before(&mut self, offset: i64) {
        while let Some(forgotten) = self
            .completed
            .pop_front_if(|oldest| oldest.marker_offset < offset)
        {
            self.start = forgotten.marker_offset + 1;
        }

        if self.completed.is_empty() {
            self.completed.shrink_to_fit();
        }
    }

    /// Returns the offset from which all markers are known.
    #[must_use]
    pub fn start(&self) -> i64 {
        self.start
    }

    /// Returns the tracked transactions.
    pub fn fragments(&self) -> impl Iterator<Item = &TransactionFragment> {
        self.completed.iter().chain(self.open.values())
    }
}
