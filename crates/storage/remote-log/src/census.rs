//! Objects that nobody needs: the search of the store itself for what a copy has left there.
//!
//! A copy is on record before its first object is written, and its end after its last one was deleted. Still an object
//! can outlive that record: a slow leader goes on writing it while another has given the copy up, or a store has kept
//! it though it said otherwise. Only such are found here. An object of which the metadata never told may belong to
//! another cluster, and is left alone.

use crate::{Event, Place, SegmentState};
use std::collections::BTreeSet;
use types::Uuid;

/// All copies that the metadata tell of. A copy that moved to a topic that was brought back has the same id there.
#[derive(Clone, Debug, Default)]
pub struct Census {
    there: BTreeSet<(Uuid, Uuid, i32)>,
    ended: BTreeSet<Uuid>,
}

impl Census {
    /// Takes an event in.
    pub fn apply(&mut self, place: &Place, event: &Event) {
        let key = |id| (id, place.topic_id, place.partition);
        match event {
            Event::Begun(segment) => drop(self.there.insert(key(segment.id))),
            Event::Changed { id, state: SegmentState::DeleteFinished, .. } if self.there.remove(&key(*id)) => {
                self.ended.insert(*id);
            }
            Event::Changed { .. } | Event::Deleted { .. } => {}
        }
    }

    /// Whether an object belongs to a copy that was deleted.
    #[must_use]
    pub fn is_orphan(&self, name: &str) -> bool {
        let Some(id) = copy_of(name) else { return false };
        let is_there = self.there.range((id, Uuid::ZERO, i32::MIN)..).next().is_some_and(|(first, ..)| *first == id);
        self.ended.contains(&id) && !is_there
    }
}

/// The id of the copy that an object belongs to: its name ends in it, before a full stop.
fn copy_of(name: &str) -> Option<Uuid> {
    const ID_CHARACTERS: usize = 22;
    let (stem, _) = name.rsplit('/').next()?.rsplit_once('.')?;
    stem.get(stem.len().checked_sub(ID_CHARACTERS)?..)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::Census;
    use crate::layout::object_key;
    use crate::remote_log::tests::{change, segment};
    use crate::{Event, Place, SegmentState};
    use types::Uuid;

    #[test]
    fn only_what_a_deleted_copy_has_left_is_an_orphan() {
        let place = |topic_id| Place { topic: "rides".to_owned(), topic_id: Uuid(topic_id), partition: 0 };
        let object = |id| object_key("tiers/", &place(1), &segment(id, (0, 9), &[(0, 0)]), "log");
        let mut census = Census::default();
        for id in 1..4 {
            census.apply(&place(1), &Event::Begun(segment(id, (0, 9), &[(0, 0)])));
        }
        census.apply(&place(1), &change(2, SegmentState::DeleteStarted));
        assert!(!census.is_orphan(&object(2)), "its deletion goes on");
        census.apply(&place(1), &change(2, SegmentState::DeleteFinished));
        assert!(census.is_orphan(&object(2)) && !census.is_orphan(&object(1)));
        assert!(!census.is_orphan(&object(9)), "another cluster's");
        assert!(!census.is_orphan("tiers/notes.txt") && !census.is_orphan(""));
        // A topic that was brought back has the copy now.
        census.apply(&place(5), &Event::Begun(segment(3, (0, 9), &[(0, 0)])));
        census.apply(&place(1), &change(3, SegmentState::DeleteFinished));
        assert!(!census.is_orphan(&object(3)));
        census.apply(&place(5), &change(3, SegmentState::DeleteFinished));
        assert!(census.is_orphan(&object(3)));
    }
}
