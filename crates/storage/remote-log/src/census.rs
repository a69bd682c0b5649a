//! Detects orphaned objects in the object store.
//!
//! A remote segment is recorded in the metadata before its first object is written, and its deletion is recorded after
//! its last object is deleted. An object can still outlive that record: a slow leader may keep uploading after another
//! has abandoned the segment, or the store may keep an object that it reported as deleted. Only such objects count as
//! orphans. An object that the metadata never mentioned may belong to another cluster and is left alone.

use crate::{Event, Place, SegmentState};
use std::collections::BTreeSet;
use types::Uuid;

/// All remote segments that the metadata mentions. A segment that moved to a restored topic keeps its ID.
#[derive(Clone, Debug, Default)]
pub struct Census {
    there: BTreeSet<(Uuid, Uuid, i32)>,
    ended: BTreeSet<Uuid>,
}

impl Census {
    /// Applies a metadata event.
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

    /// Returns whether an object belongs to a deleted remote segment.
    #[must_use]
    pub fn is_orphan(&self, name: &str) -> bool {
        let Some(id) = copy_of(name) else { return false };
        let is_there = self.there.range((id, Uuid::ZERO, i32::MIN)..).next().is_some_and(|(first, ..)| *first == id);
        self.ended.contains(&id) && !is_there
    }
}

/// Extracts the remote segment ID from an object key, where it directly precedes the suffix.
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
    fn only_objects_of_deleted_segments_are_orphans() {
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
        // The segment now belongs to a restored topic.
        census.apply(&place(5), &Event::Begun(segment(3, (0, 9), &[(0, 0)])));
        census.apply(&place(1), &change(3, SegmentState::DeleteFinished));
        assert!(!census.is_orphan(&object(3)));
        census.apply(&place(5), &change(3, SegmentState::DeleteFinished));
        assert!(census.is_orphan(&object(3)));
    }
}
