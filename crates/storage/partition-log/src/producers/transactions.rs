//! The checks of a transaction's first batch in a log, and of the marker that ends it (KIP-890).
//!
//! The coordinator has to know every partition that a transaction writes to, or no marker would ever come, and readers
//! of committed records would wait for ever. So it is asked before the first batch of a transaction. The log is not
//! locked meanwhile; should the transaction end before its batch is appended, the answer is worth nothing.

use super::{ProducerRefusal, ProducerStates};
use record::BatchHeader;
use types::{Offset, ProducerEpoch, ProducerId};

/// A transaction that has written nothing here yet, as it was when its coordinator was asked about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewTransaction {
    last_marker: Option<Offset>,
    /// Each transaction of its producer has another epoch, and begins with sequence 0 (KIP-890).
    pub has_own_epoch: bool,
}

/// The last marker of a producer, as long as the log is open. It tells two transactions apart, and nothing of the log.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastMarker(pub(super) Option<Offset>);

impl PartialEq for LastMarker {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for LastMarker {}

impl ProducerStates {
    /// Whether the coordinator has to be asked about a producer's transaction; `None` when it has written here before.
    /// `has_own_epoch` is kept with the answer.
    ///
    /// # Errors
    /// [`ProducerRefusal::Fenced`] when a later epoch has been seen.
    pub fn new_transaction(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        has_own_epoch: bool,
    ) -> Result<Option<NewTransaction>, ProducerRefusal> {
        let Some(entry) = self.producers.get(&id) else {
            return Ok(Some(NewTransaction { last_marker: None, has_own_epoch }));
        };
        if epoch < entry.epoch {
            return Err(ProducerRefusal::Fenced { id, current: entry.epoch, got: epoch });
        }
        let is_known = entry.epoch == epoch && entry.txn_first_offset.is_some();
        let last_marker = entry.last_marker.0;
        Ok((!is_known).then_some(NewTransaction { last_marker, has_own_epoch }))
    }

    /// Checks a transactional batch: its transaction is open here, or is `new` and has not ended since.
    ///
    /// # Errors
    /// See [`ProducerRefusal`].
    pub fn check_transaction(&self, header: &BatchHeader, new: Option<NewTransaction>) -> Result<(), ProducerRefusal> {
        if self.check(header)?.is_some() {
            return Ok(());
        }
        let id = header.producer_id;
        self.admit(id, header.producer_epoch, new)?;
        let begins_late = new.is_some_and(|new| new.has_own_epoch) && header.base_sequence != 0;
        if begins_late && !self.producers.contains_key(&id) {
            return Err(ProducerRefusal::OutOfOrder { id, last: -1, got: header.base_sequence });
        }
        Ok(())
    }

    /// Whether a producer's transaction may write here: it has before, or is `new` and has not ended since.
    ///
    /// # Errors
    /// See [`ProducerRefusal`].
    pub fn admit(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        new: Option<NewTransaction>,
    ) -> Result<(), ProducerRefusal> {
        let Some(now) = self.new_transaction(id, epoch, false)? else { return Ok(()) };
        // With an epoch of its own it has not ended, or that would be an old one by now. The marker of the transaction
        // before may have come meanwhile: the coordinator waits for it before it admits the next.
        let is_it = new.is_some_and(|then| then.has_own_epoch || then.last_marker == now.last_marker);
        if is_it { Ok(()) } else { Err(ProducerRefusal::NoTransaction { id }) }
    }

    /// Whether a marker that ends a transaction has to be written; not when it repeats one. With `raised` its epoch is
    /// higher than that of the transaction.
    ///
    /// # Errors
    /// [`ProducerRefusal::Fenced`], and [`ProducerRefusal::CoordinatorFenced`] when another coordinator has taken over.
    pub fn check_marker(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        coordinator_epoch: i32,
        raised: bool,
    ) -> Result<bool, ProducerRefusal> {
        let Some(entry) = self.producers.get(&id) else { return Ok(true) };
        if epoch < entry.epoch {
            return Err(ProducerRefusal::Fenced { id, current: entry.epoch, got: epoch });
        }
        if coordinator_epoch < entry.coordinator_epoch {
            let current = entry.coordinator_epoch;
            return Err(ProducerRefusal::CoordinatorFenced { id, current, got: coordinator_epoch });
        }
        // R34: what has this epoch already is the marker itself, and maybe the next transaction.
        Ok(!(raised && epoch == entry.epoch))
    }
}
