//! The remote segments of one partition, built by replaying its metadata records.

use crate::{DeletionState, Event, LeaderEpochHistory, RemoteSegment, SegmentState};
use std::collections::BTreeMap;
use types::{Offset, Timestamp, Uuid};

/// All remote segments of a partition. They can overlap, because a deposed leader may have uploaded the same records.
#[derive(Clone, Debug, Default)]
pub struct RemoteLog {
    by_first: BTreeMap<(Offset, Uuid), RemoteSegment>,
    firsts: BTreeMap<Uuid, Offset>,
    deleted: Option<Timestamp>,
    deleted_end: Offset,
}

impl RemoteLog {
    /// Applies an event. Invalid transitions are ignored, because a slow node may report on a segment that others have
    /// already deleted.
    pub fn apply(&mut self, event: Event) {
        match event {
            Event::Begun(segment) => {
                if segment.first.0 < 0 || segment.last < segment.first || self.firsts.contains_key(&segment.id) {
                    return;
                }
                self.firsts.insert(segment.id, segment.first);
                self.by_first.insert((segment.first, segment.id), segment);
            }
            Event::Changed { id, broker, at, custom_metadata, state } => {
                let Some(first) = self.firsts.get(&id).copied() else { return };
                let uploaded = self.by_first.get(&(first, id)).filter(|one| one.state == SegmentState::CopyFinished);
                if let Some(segment) = uploaded.filter(|_| state >= SegmentState::DeleteStarted) {
                    self.deleted_end = self.deleted_end.max(segment.end());
                }
                if state == SegmentState::DeleteFinished {
                    self.firsts.remove(&id);
                    self.by_first.remove(&(first, id));
                } else if let Some(segment) =
                    self.by_first.get_mut(&(first, id)).filter(|segment| segment.state < state)
                {
                    (segment.state, segment.broker, segment.changed) = (state, broker, at);
                    segment.custom_metadata = custom_metadata.or_else(|| segment.custom_metadata.take());
                }
            }
            // The first mark wins, because a new leader may repeat it.
            Event::Deleted { at, state: DeletionState::Marked, .. } => self.deleted = self.deleted.or(Some(at)),
            Event::Deleted { state: DeletionState::Started, .. } => {}
            Event::Deleted { state: DeletionState::Finished, .. } => self.deleted = None,
        }
    }

    /// Returns the highest end offset of an uploaded segment whose deletion is recorded, or 0.
    ///
    /// Only this is evidence that records are gone. A segment that is merely not listed may still be in the store.
    #[must_use]
    pub fn deleted_end(&self) -> Offset {
        self.deleted_end
    }

    /// Returns whether the partition has no remote segments.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_first.is_empty()
    }

    /// Returns when the deletion of the partition's topic was noticed. Its remote segments are retained for a while
    /// afterward.
    #[must_use]
    pub fn deleted(&self) -> Option<Timestamp> {
        self.deleted
    }

    /// Returns all remote segments, ordered by first offset.
    pub fn segments(&self) -> impl Iterator<Item = &RemoteSegment> {
        self.by_first.values()
    }

    /// Returns the remote segment with this ID.
    #[must_use]
    pub fn get(&self, id: Uuid) -> Option<&RemoteSegment> {
        self.by_first.get(&(*self.firsts.get(&id)?, id))
    }

    /// Returns the fully uploaded segments that match the log's leader epoch history.
    fn readable<'a>(&'a self, lineage: &'a LeaderEpochHistory) -> impl Iterator<Item = &'a RemoteSegment> {
        self.segments().filter(|segment| segment.state == SegmentState::CopyFinished && lineage.has(segment))
    }

    /// Returns the fully uploaded segment with the highest last offset in the latest leader epoch. A lost local log
    /// ended there or later.
    #[must_use]
    pub fn newest(&self) -> Option<&RemoteSegment> {
        let finished = self.segments().filter(|segment| segment.state == SegmentState::CopyFinished);
        finished.max_by_key(|segment| (segment.epochs.last().map(|(epoch, _)| *epoch), segment.last))
    }

    /// Returns the fully uploaded segments that contain `offset`, regardless of leader epoch history.
    pub fn holding(&self, offset: Offset) -> impl Iterator<Item = &RemoteSegment> {
        self.segments().filter(move |segment| segment.state == SegmentState::CopyFinished && segment.contains(offset))
    }

    /// Returns the remote segment from which to read `offset`. If several qualify, returns the one with the highest
    /// last offset.
    #[must_use]
    pub fn find(&self, offset: Offset, lineage: &LeaderEpochHistory) -> Option<&RemoteSegment> {
        let before = self.by_first.range(..=(offset, Uuid(u128::MAX))).map(|(_, segment)| segment);
        let holding = before.filter(|segment| {
            segment.contains(offset) && segment.state == SegmentState::CopyFinished && lineage.has(segment)
        });
        holding.max_by_key(|segment| segment.last)
    }

    /// Returns the segments that cover the log contiguously from `from`, at each step choosing the one that extends
    /// furthest. All nodes make the same choice.
    #[must_use]
    pub fn cover<'a>(&'a self, from: Offset, lineage: &'a LeaderEpochHistory) -> Vec<&'a RemoteSegment> {
        let (mut cover, mut end) = (Vec::new(), from);
        let mut next: Option<&RemoteSegment> = None;
        for segment in self.readable(lineage) {
            if segment.first > end {
                let Some(reached) = next.take() else { break };
                end = reached.end();
                cover.push(reached);
                if segment.first > end {
                    break;
                }
            }
            if segment.end() > next.map_or(end, RemoteSegment::end) {
                next = Some(segment);
            }
        }
        cover.extend(next);
        cover
    }

    /// Returns the first offset at or after `from` that remote storage does not hold.
    #[must_use]
    pub fn covered_to(&self, from: Offset, lineage: &LeaderEpochHistory) -> Offset {
        self.cover(from, lineage).last().map_or(from, |last| last.end())
    }

    /// Returns the lowest offset, not below `from`, from which remote storage holds everything before `to`. Returns
    /// `to` if it lacks the record just before `to`.
    #[must_use]
    pub fn covered_from(&self, from: Offset, to: Offset, lineage: &LeaderEpochHistory) -> Offset {
        let mut start = from;
        while start < to {
            let end = self.covered_to(start, lineage);
            if end >= to {
                return start;
            }
            // Skip the gap. The next segment starts above `end`, since the earlier ones extend no further.
            let next = self.readable(lineage).map(|segment| segment.first).find(|first| *first > end);
            start = next.unwrap_or(to);
        }
        to
    }
}

#[cfg(test)]
pub(crate) mod tests;
