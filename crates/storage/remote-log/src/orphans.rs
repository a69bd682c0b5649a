//! Detects orphaned objects: objects that remain in the object store although the metadata says that their segment was
//! deleted.
//!
//! A remote segment is recorded in the metadata before its first object is written, and its deletion is recorded after
//! its last object is deleted. An object can still exist after that, for two reasons. A slow former leader may keep
//! uploading a segment that the new leader has abandoned, or the store may keep an object that it reported as deleted.
//!
//! An object that the metadata never mentioned is not an orphan. It may belong to another cluster and is left alone.
//! The objects of a read-only segment are left alone for the same reason.

use crate::layout::{custom_metadata_of_transfer, is_read_only};
use crate::{RemoteLogMetadataEvent, RemoteTopicPartition, SegmentState};
use std::collections::BTreeSet;
use types::Uuid;

/// Tracks every remote segment that has appeared in the remote log metadata, in order to recognize objects of deleted
/// segments. When a deleted topic is restored, its segments keep their IDs under the new topic.
#[derive(Clone, Debug, Default)]
pub struct OrphanDetector {
    /// The segment ID, topic ID and partition index of each segment that has not been deleted.
    live_segments: BTreeSet<(Uuid, Uuid, i32)>,
    deleted_segments: BTreeSet<Uuid>,
}

impl OrphanDetector {
    /// Applies a metadata event.
    pub fn apply(&mut self, tp: &RemoteTopicPartition, event: &RemoteLogMetadataEvent) {
        match event {
            RemoteLogMetadataEvent::SegmentAdded(segment) if is_read_only(segment) => {}
            RemoteLogMetadataEvent::SegmentAdded(segment) => {
                self.live_segments
                    .insert((segment.id, tp.topic_id, tp.partition));
            }
            RemoteLogMetadataEvent::SegmentUpdated {
                id,
                state: SegmentState::DeleteFinished,
                custom_metadata,
                ..
            } => {
                let was_live = self.live_segments.remove(&(*id, tp.topic_id, tp.partition));
                let is_transfer = *custom_metadata == Some(custom_metadata_of_transfer());
                if was_live && !is_transfer {
                    self.deleted_segments.insert(*id);
                }
            }
            RemoteLogMetadataEvent::SegmentUpdated { .. }
            | RemoteLogMetadataEvent::Deleted { .. } => {}
        }
    }

    /// Returns whether an object belongs to a deleted remote segment.
    #[must_use]
    pub fn is_orphan(&self, name: &str) -> bool {
        let Some(id) = parse_segment_id(name) else {
            return false;
        };

        self.deleted_segments.contains(&id) && !self.is_live(id)
    }

    /// Returns whether any partition still has the segment `id`.
    fn is_live(&self, id: Uuid) -> bool {
        let mut segments = self.live_segments.range((id, Uuid::ZERO, i32::MIN)..);
        segments.next().is_some_and(|(next_id, ..)| *next_id == id)
    }
}

/// Extracts the remote segment ID from an object key, where it directly precedes the suffix.
fn parse_segment_id(name: &str) -> Option<Uuid> {
    const SEGMENT_ID_LEN: usize = 22;

    let file_name = name.rsplit('/').next()?;
    let (stem, _suffix) = file_name.rsplit_once('.')?;
    let id_start = stem.len().checked_sub(SEGMENT_ID_LEN)?;
    stem.get(id_start..)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::OrphanDetector;
    use crate::layout::{SegmentDirectory, custom_metadata_of_transfer, object_key};
    use crate::remote_log::tests::{segment, state_change_event};
    use crate::{RemoteLogMetadataEvent, RemoteTopicPartition, SegmentState};
    use types::Uuid;

    #[test]
    fn objects_of_a_deleted_read_only_segment_are_not_orphans() {
        let tp = RemoteTopicPartition {
            topic: "rides".to_owned(),
            topic_id: Uuid(1),
            partition: 0,
        };
        for is_read_only in [false, true] {
            let (mut restored, mut detector) =
                (segment(1, (0, 9), &[(0, 0)]), OrphanDetector::default());
            let directory = SegmentDirectory {
                is_read_only,
                ..SegmentDirectory::for_uploads(&tp)
            };
            restored.custom_metadata = Some(directory.custom_metadata(&restored));
            assert_eq!(SegmentDirectory::of_segment(&tp, &restored), directory);
            detector.apply(&tp, &RemoteLogMetadataEvent::SegmentAdded(restored.clone()));
            detector.apply(&tp, &state_change_event(1, SegmentState::DeleteFinished));
            assert_eq!(
                detector.is_orphan(&object_key("", &tp, &restored, "log")),
                !is_read_only
            );
        }
    }

    /// Regression test: if the restored topic's metadata was lost, the scan deleted all of its segments.
    #[test]
    fn transferred_segment_is_no_orphan_even_without_the_record_of_its_adoption() {
        let tp = RemoteTopicPartition {
            topic: "rides".to_owned(),
            topic_id: Uuid(1),
            partition: 0,
        };
        let uploaded = segment(1, (0, 9), &[(0, 0)]);
        let removal = RemoteLogMetadataEvent::SegmentUpdated {
            id: uploaded.id,
            broker: uploaded.broker,
            event_time: uploaded.updated_at,
            custom_metadata: Some(custom_metadata_of_transfer()),
            state: SegmentState::DeleteFinished,
        };

        let mut detector = OrphanDetector::default();
        detector.apply(&tp, &RemoteLogMetadataEvent::SegmentAdded(uploaded.clone()));
        detector.apply(&tp, &removal);

        assert!(!detector.is_orphan(&object_key("", &tp, &uploaded, "log")));
    }

    #[test]
    fn only_objects_of_deleted_segments_are_orphans() {
        let tp = |topic_id| RemoteTopicPartition {
            topic: "rides".to_owned(),
            topic_id: Uuid(topic_id),
            partition: 0,
        };
        let object = |id| object_key("tiers/", &tp(1), &segment(id, (0, 9), &[(0, 0)]), "log");
        let mut detector = OrphanDetector::default();
        for id in 1..4 {
            detector.apply(
                &tp(1),
                &RemoteLogMetadataEvent::SegmentAdded(segment(id, (0, 9), &[(0, 0)])),
            );
        }
        detector.apply(&tp(1), &state_change_event(2, SegmentState::DeleteStarted));
        assert!(
            !detector.is_orphan(&object(2)),
            "a segment that is still being deleted is not an orphan"
        );
        detector.apply(&tp(1), &state_change_event(2, SegmentState::DeleteFinished));
        assert!(detector.is_orphan(&object(2)) && !detector.is_orphan(&object(1)));
        assert!(
            !detector.is_orphan(&object(9)),
            "another cluster's object is not an orphan"
        );
        assert!(!detector.is_orphan("tiers/notes.txt") && !detector.is_orphan(""));
        // Add the same segment to another topic, as happens when a deleted topic is restored.
        detector.apply(
            &tp(5),
            &RemoteLogMetadataEvent::SegmentAdded(segment(3, (0, 9), &[(0, 0)])),
        );
        detector.apply(&tp(1), &state_change_event(3, SegmentState::DeleteFinished));
        assert!(!detector.is_orphan(&object(3)));
        detector.apply(&tp(5), &state_change_event(3, SegmentState::DeleteFinished));
        assert!(detector.is_orphan(&object(3)));
    }
}
