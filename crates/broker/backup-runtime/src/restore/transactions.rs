//! Finds the last transaction of a log in its stored objects.

use backup::LastTransaction;
use partition_log::ProducerStates;
use record::Batches;
use std::collections::BTreeSet;
use types::ProducerId;

/// Follows the transactions through the chunks of a log copy.
#[derive(Default)]
pub(super) struct TransactionScan {
    open: BTreeSet<ProducerId>,
    last_ended: LastTransaction,
}

impl TransactionScan {
    pub(super) fn add_chunk(&mut self, batches: &[u8]) {
        for batch in Batches::new(batches).map_while(Result::ok) {
            let header = batch.header;

            if header.is_control() {
                self.open.remove(&header.producer_id);
                let ended = LastTransaction::EndedAt(header.max_timestamp.0);
                self.last_ended = self.last_ended.max(ended);
            } else if header.is_transactional() {
                self.open.insert(header.producer_id);
            }
        }
    }

    pub(super) fn last_transaction(&self) -> LastTransaction {
        if self.open.is_empty() {
            self.last_ended
        } else {
            LastTransaction::Open
        }
    }
}

/// Returns the last transaction in the producer snapshot of a segment. A corrupt snapshot may hide an open one.
pub(super) fn last_transaction_in_snapshot(snapshot: &[u8]) -> LastTransaction {
    let Some(producers) = ProducerStates::from_snapshot(snapshot) else {
        return LastTransaction::Open;
    };

    let transactions = producers.iter().map(|(_, producer)| {
        if producer.txn_first_offset.is_some() {
            LastTransaction::Open
        } else if producer.coordinator_epoch >= 0 {
            LastTransaction::EndedAt(producer.last_timestamp.0)
        } else {
            LastTransaction::None
        }
    });
    transactions.max().unwrap_or_default()
}
