//! Tells a deleted topic from one that recovered metadata has forgotten (RFC 0007). Does no I/O.
//!
//! Both are absent from the metadata. Once that has been recovered, a topic counts as deleted only if this process has
//! seen it since the last recovery. The remote segments of any other topic are kept.

use std::collections::{BTreeMap, BTreeSet};
use types::Uuid;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sighting {
    /// The metadata has had the topic since the last recovery.
    Seen,
    NeverSeen,
}

/// What this process knows about the topics that have remote segments.
#[derive(Default)]
pub(crate) struct ForgottenTopics {
    /// The number of metadata recoveries to which `topics` belongs.
    recoveries: i64,
    topics: BTreeMap<Uuid, Sighting>,
}

impl ForgottenTopics {
    /// Records which of the topics with remote segments, `stored`, exist in metadata that has been recovered
    /// `recoveries` times. Returns the topics that this call is the first to find absent without having seen them.
    pub(crate) fn observe(
        &mut self,
        recoveries: i64,
        stored: &BTreeSet<Uuid>,
        exists: impl Fn(Uuid) -> bool,
    ) -> Vec<Uuid> {
        // A topic that was seen before the latest recovery may have been forgotten by it.
        if recoveries != self.recoveries {
            self.recoveries = recoveries;
            self.topics.clear();
        }
        // Metadata that was never recovered has forgotten nothing.
        if recoveries == 0 {
            return Vec::new();
        }

        self.topics.retain(|id, _| stored.contains(id));

        let mut newly_absent = Vec::new();
        for id in stored {
            if exists(*id) {
                self.topics.insert(*id, Sighting::Seen);
            } else if !self.topics.contains_key(id) {
                self.topics.insert(*id, Sighting::NeverSeen);
                newly_absent.push(*id);
            }
        }
        newly_absent
    }

    /// Returns whether a topic that is absent from the metadata may never have been deleted.
    pub(crate) fn may_be_forgotten(&self, id: Uuid) -> bool {
        self.recoveries > 0 && self.topics.get(&id) != Some(&Sighting::Seen)
    }
}

#[cfg(test)]
mod tests {
    use super::{BTreeSet, ForgottenTopics, Uuid};

    #[test]
    fn only_a_topic_that_was_seen_since_the_last_recovery_counts_as_deleted() {
        let deleted = Uuid(1);
        let forgotten = Uuid(2);
        let stored = BTreeSet::from([deleted, forgotten]);
        let mut topics = ForgottenTopics::default();

        assert_eq!(topics.observe(0, &stored, |_| true), []);
        assert!(!topics.may_be_forgotten(forgotten));

        assert_eq!(topics.observe(1, &stored, |id| id == deleted), [forgotten]);
        assert_eq!(topics.observe(1, &stored, |_| false), []);
        assert!(topics.may_be_forgotten(forgotten));
        assert!(!topics.may_be_forgotten(deleted));

        assert_eq!(topics.observe(2, &stored, |_| false), [deleted, forgotten]);
    }
}
