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
        let is_long = |ms| {
            entry.started_at != Timestamp::NONE && now.wall.millis_since(entry.started_at) > ms
        };
        (self.states.is_empty() || self.states.contains(&entry.state))
            && (self.producers.is_empty() || self.producers.contains(&entry.producer.0))
            && self.min_duration_ms.is_none_or(is_long)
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
        let admitted = self
            .entries
            .iter()
            .filter(|(_, entry)| filter.matches(now, entry));
        let listed =
            admitted.map(|(id, entry)| (TransactionalId::clone(id), entry.producer.0, entry.state));
        effects.reply(ticket, Ok(TxnReply::Listed(listed.collect())));
    }

    /// Deletes transactional IDs that have been idle for `transactional.id.expiration.ms`.
    pub(crate) fn expire_idle_ids(
        &mut self,
        now: CurrentTime,
        effects: &mut Effects<TransactionShardState>,
    ) {
        let is_idle = |entry: &TransactionMetadata| {
            !matches!(
                entry.state,
                State::Ongoing | State::PrepareCommit | State::PrepareAbort
            ) && now.wall.millis_since(entry.updated_at) >= self.settings.expiration_ms
        };
        for (id, _) in self.entries.iter().filter(|(_, entry)| is_idle(entry)) {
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
