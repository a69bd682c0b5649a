//! Handles DescribeTransactions, ListTransactions (KIP-664) and the expiration of unused transactional IDs.

use crate::entry::{State, TransactionMetadata};
use crate::{Record, Timer, TransactionShardState, TransactionalId, TxnReply};
use coordinator_core::{CurrentTime, Effects, PendingRequestId};
use types::{ProducerId, Timestamp};

/// The ListTransactions filter. An empty list matches all transactional IDs.
#[derive(Clone, Debug, Default)]
pub struct ListTransactionsFilter {
    /// The states to match.
    pub states: Vec<State>,
    /// The producer IDs to match.
    pub producers: Vec<ProducerId>,
    /// Matches only transactions that started more than this many ms ago (KIP-994). As in Kafka, that includes
    /// transactions that have since completed.
    pub min_duration_ms: Option<i64>,
}

impl ListTransactionsFilter {
    fn matches(&self, now: CurrentTime, entry: &TransactionMetadata) -> bool {
        let (producer_id, _) = entry.producer;
        let matches_state = self.states.is_empty() || self.states.contains(&entry.state);
        let matches_producer = self.producers.is_empty() || self.producers.contains(&producer_id);
        if !matches_state || !matches_producer {
            return false;
        }

        let Some(min_duration_ms) = self.min_duration_ms else {
            return true;
        };
        entry.started_at != Timestamp::NONE
            && now.cluster().stamp.millis_since(entry.started_at) > min_duration_ms
    }
}

impl TransactionShardState {
    /// Responds with a transactional ID's metadata, or `None` if it is unknown.
    pub fn describe(
        &self,
        ticket: PendingRequestId,
        id: &str,
        effects: &mut Effects<TransactionShardState>,
    ) {
        let entry = self.entries.get(id).cloned();
        effects.reply(ticket, Ok(TxnReply::Described(entry.map(Box::new))));
    }

    /// Handles ListTransactions for the transactional IDs of this `__transaction_state` partition.
    pub fn list(
        &self,
        now: CurrentTime,
        ticket: PendingRequestId,
        filter: &ListTransactionsFilter,
        effects: &mut Effects<TransactionShardState>,
    ) {
        let mut listed = Vec::new();
        for (id, entry) in &self.entries {
            if filter.matches(now, entry) {
                let (producer_id, _) = entry.producer;
                listed.push((TransactionalId::clone(id), producer_id, entry.state));
            }
        }

        effects.reply(ticket, Ok(TxnReply::Listed(listed)));
    }

    /// Deletes transactional IDs that have been idle for `transactional.id.expiration.ms`.
    pub(crate) fn expire_idle_ids(
        &mut self,
        now: CurrentTime,
        effects: &mut Effects<TransactionShardState>,
    ) {
        for (id, entry) in &self.entries {
            let has_transaction = entry.state == State::Ongoing || entry.state.is_prepared();
            if has_transaction
                || now.cluster().expiry.millis_since(entry.updated_at) < self.settings.expiration_ms
            {
                continue;
            }

            effects.append(Record {
                id: TransactionalId::clone(id),
                value: None,
                version: 0,
            });
            effects.allow_batch_split();
        }

        self.schedule_id_expiration_check(now, effects);
    }

    pub(crate) fn schedule_id_expiration_check(
        &self,
        now: CurrentTime,
        effects: &mut Effects<TransactionShardState>,
    ) {
        effects.schedule_timer(
            Timer::Expiry,
            now.monotonic.plus_millis(self.settings.expiry_check_ms),
        );
    }
}
