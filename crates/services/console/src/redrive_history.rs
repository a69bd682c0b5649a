//! Remembers which dead letters were redriven, so that a repeated request does not send them again.
//!
//! The history is in memory and bounded. A redriven record carries no mark, because it must equal its original.

use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};

/// The number of dead letters that are remembered. The first to be redriven is the first to be forgotten.
const MAX_ENTRIES: usize = 100_000;

/// Identifies a dead letter. The timestamp tells it from a record at the same offset of a re-created topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeadLetterId {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) timestamp: i64,
}

/// How often each dead letter was redriven through this console, by any user.
#[derive(Default)]
pub(crate) struct RedriveHistory(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    counts: BTreeMap<DeadLetterId, u32>,
    /// The keys of `counts`, oldest first.
    order: VecDeque<DeadLetterId>,
}

impl RedriveHistory {
    pub(crate) fn times_redriven(&self, id: &DeadLetterId) -> u32 {
        self.0.lock().counts.get(id).copied().unwrap_or(0)
    }

    /// Counts a redrive that is about to be sent. Returns false, and counts nothing, if there were more earlier
    /// redrives than the `known_times` that the user has accepted.
    #[must_use]
    pub(crate) fn try_begin(&self, id: &DeadLetterId, known_times: u32) -> bool {
        let mut entries = self.0.lock();
        let times = entries.counts.get(id).copied().unwrap_or(0);
        if times > known_times {
            return false;
        }

        let is_new = entries
            .counts
            .insert(id.clone(), times.saturating_add(1))
            .is_none();
        if is_new {
            entries.order.push_back(id.clone());
        }
        if entries.order.len() > MAX_ENTRIES
            && let Some(oldest) = entries.order.pop_front()
        {
            entries.counts.remove(&oldest);
        }

        assert_eq!(entries.counts.len(), entries.order.len());
        true
    }

    /// Takes back [`RedriveHistory::try_begin`] for a record that certainly was not written.
    pub(crate) fn on_rejected(&self, id: &DeadLetterId) {
        if let Some(times) = self.0.lock().counts.get_mut(id) {
            *times = times.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{DeadLetterId, MAX_ENTRIES, RedriveHistory};

    fn id(offset: i64) -> DeadLetterId {
        DeadLetterId {
            topic: "failed".to_owned(),
            partition: 0,
            offset,
            timestamp: 7,
        }
    }

    #[test]
    fn repeated_request_is_refused_even_if_it_asks_to_send_again() {
        let history = RedriveHistory::default();

        for known_times in [0, 1] {
            assert!(history.try_begin(&id(0), known_times));
            assert!(!history.try_begin(&id(0), known_times));
        }
        assert_eq!(history.times_redriven(&id(0)), 2);
    }

    #[test]
    fn rejected_record_can_be_retried() {
        let history = RedriveHistory::default();
        assert!(history.try_begin(&id(0), 0));

        history.on_rejected(&id(0));
        assert!(history.try_begin(&id(0), 0));
    }

    #[test]
    fn oldest_entry_is_forgotten_at_the_limit() {
        let history = RedriveHistory::default();
        assert!((0..=MAX_ENTRIES as i64).all(|offset| history.try_begin(&id(offset), 0)));

        assert_eq!(history.times_redriven(&id(0)), 0);
        assert_eq!(history.times_redriven(&id(1)), 1);
    }
}
