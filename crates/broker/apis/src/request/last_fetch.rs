//! The last Fetch without a session on each connection. See [`SessionlessFetch`].

use partition::partition::WakeupSignal;
use replication::{FetchContext, PartitionKey, PartitionRequest, SessionlessFetch};
use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

/// The number of partitions that the connections of one event loop may remember, at about 160 bytes each plus their
/// topics' names. Fetches that do not fit read all of their partitions.
const REMEMBERED_PARTITIONS_MAX: usize = 20_000;

/// A signal that is closed when its owner is dropped.
#[derive(Default)]
pub(crate) struct OwnedSignal(pub(crate) Arc<WakeupSignal>);

impl Drop for OwnedSignal {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Counts the partitions that the connections of one event loop remember.
#[derive(Clone, Default)]
pub(crate) struct RememberedPartitions(Rc<Cell<usize>>);

impl RememberedPartitions {
    fn reserve(&self, partitions: usize) -> Option<Reservation> {
        let total = self.0.get() + partitions;
        if total > REMEMBERED_PARTITIONS_MAX {
            return None;
        }

        self.0.set(total);
        Some(Reservation {
            total: self.clone(),
            partitions,
        })
    }
}

struct Reservation {
    total: RememberedPartitions,
    partitions: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.total.0.set(self.total.0.get() - self.partitions);
    }
}

/// A consumer's last Fetch, and the signal that its partitions notify.
pub(crate) struct LastFetch {
    pub(crate) partitions: RefCell<SessionlessFetch>,
    pub(crate) signal: OwnedSignal,
    /// The version of the request, which decides whether a follower may serve it.
    version: i16,
    _reservation: Reservation,
}

/// Holds the [`LastFetch`] of one connection.
#[derive(Default)]
pub(crate) struct LastFetchSlot(Option<Rc<LastFetch>>);

impl LastFetchSlot {
    /// Applies a request to the last one if it repeats it, and replaces the last one otherwise. Returns `None` if the
    /// request cannot be remembered.
    pub(crate) fn remember(
        &mut self,
        total: &RememberedPartitions,
        version: i16,
        context: FetchContext,
        requested: &[(PartitionKey, PartitionRequest)],
    ) -> Option<Rc<LastFetch>> {
        // The last request holds a second reference until it has its response.
        if let Some(last) = self.0.as_mut().and_then(Rc::get_mut)
            && last.version == version
        {
            let is_repeat = last.partitions.get_mut().repeat(context, requested);
            if is_repeat {
                return self.0.clone();
            }
        }

        self.clear();

        let reservation = total.reserve(requested.len())?;
        let partitions = SessionlessFetch::new(context, requested)?;
        self.0 = Some(Rc::new(LastFetch {
            partitions: RefCell::new(partitions),
            signal: OwnedSignal::default(),
            version,
            _reservation: reservation,
        }));

        self.0.clone()
    }

    /// Forgets the last request.
    pub(crate) fn clear(&mut self) {
        self.0 = None;
    }
}

impl fmt::Debug for LastFetchSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LastFetchSlot").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use replication::{Isolation, SessionTopic};
    use types::Uuid;

    fn remember(
        slot: &mut LastFetchSlot,
        total: &RememberedPartitions,
        partitions: usize,
    ) -> Option<Rc<LastFetch>> {
        let context = FetchContext {
            follower: None,
            isolation: Isolation::ReadUncommitted,
            acl_version: 0,
        };
        let request = PartitionRequest {
            fetch_offset: 0,
            current_leader_epoch: -1,
            last_fetched_epoch: -1,
            bytes_max: 100,
            log_start: -1,
        };

        let keys = (0..).map(|index| PartitionKey {
            topic: SessionTopic::Id(Uuid(9)),
            index,
        });
        let requested = Vec::from_iter(keys.take(partitions).map(|key| (key, request)));
        slot.remember(total, 16, context, &requested)
    }

    #[test]
    fn connections_share_a_limit_until_they_close() {
        let total = RememberedPartitions::default();
        let mut first = LastFetchSlot::default();
        let mut second = LastFetchSlot::default();

        assert!(remember(&mut first, &total, REMEMBERED_PARTITIONS_MAX - 1).is_some());
        assert!(remember(&mut second, &total, 2).is_none());

        drop(first);
        assert!(remember(&mut second, &total, 2).is_some());
    }

    #[test]
    fn concurrent_requests_do_not_share_their_state() {
        let total = RememberedPartitions::default();
        let mut slot = LastFetchSlot::default();

        let waiting = remember(&mut slot, &total, 2).unwrap();
        let concurrent = remember(&mut slot, &total, 2).unwrap();
        assert!(!Rc::ptr_eq(&waiting, &concurrent));

        let completed = Arc::clone(&concurrent.signal.0);
        drop(concurrent);
        let next = remember(&mut slot, &total, 2).unwrap();
        assert!(Arc::ptr_eq(&next.signal.0, &completed));
    }
}
