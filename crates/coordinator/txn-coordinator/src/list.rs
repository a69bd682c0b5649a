//! DescribeTransactions, ListTransactions (KIP-664), and transactional ids that nobody uses any more.

use crate::entry::{Entry, State};
use crate::{Record, Reply, Timer, TransactionalId, Transactions};
use coordinator_core::{Effects, Now, Ticket};
use types::ProducerId;

/// Which transactional ids are listed; an empty list means all.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// States.
    pub states: Vec<State>,
    /// Producer ids.
    pub producers: Vec<ProducerId>,
    /// Only transactions that have been open for longer than this, ms.
    pub open_for_ms: Option<i64>,
}

impl Filter {
    fn admits(&self, now: Now, entry: &Entry) -> bool {
        let is_long = |ms| {
            let is_open = entry.state == State::Ongoing || entry.state.is_prepared();
            is_open && now.wall.millis_since(entry.started) > ms
        };
        (self.states.is_empty() || self.states.contains(&entry.state))
            && (self.producers.is_empty() || self.producers.contains(&entry.producer.0))
            && self.open_for_ms.is_none_or(is_long)
    }
}

impl Transactions {
    /// Tells of a transactional id; `None` when it is not known.
    pub fn describe(&self, ticket: Ticket, id: &str, effects: &mut Effects<Transactions>) {
        let entry = self.entries.get(id).cloned();
        effects.reply(ticket, Ok(Reply::Described(entry.map(Box::new))));
    }

    /// Lists this shard's transactional ids.
    pub fn list(&self, now: Now, ticket: Ticket, filter: &Filter, effects: &mut Effects<Transactions>) {
        let admitted = self.entries.iter().filter(|(_, entry)| filter.admits(now, entry));
        let listed = admitted.map(|(id, entry)| (TransactionalId::clone(id), entry.producer.0, entry.state));
        effects.reply(ticket, Ok(Reply::Listed(listed.collect())));
    }

    /// Forgets transactional ids of which nothing was heard for a long time.
    pub(crate) fn expire(&mut self, now: Now, effects: &mut Effects<Transactions>) {
        let is_idle = |entry: &Entry| {
            !matches!(entry.state, State::Ongoing | State::PrepareCommit | State::PrepareAbort)
                && now.wall.millis_since(entry.updated) >= self.settings.expiration_ms
        };
        for (id, _) in self.entries.iter().filter(|(_, entry)| is_idle(entry)) {
            effects.append(Record { id: TransactionalId::clone(id), value: None, version: 0 });
            effects.end_part();
        }
        self.schedule_expiry(now, effects);
    }

    pub(crate) fn schedule_expiry(&self, now: Now, effects: &mut Effects<Transactions>) {
        effects.wake(Timer::Expiry, now.mono.plus_millis(self.settings.expiry_check_ms));
    }
}
