//! The copied segments of one partition, as a fold over the records that tell of it.

use crate::{DeletionState, Event, Lineage, RemoteSegment, SegmentState};
use std::collections::BTreeMap;
use types::{Offset, Timestamp, Uuid};

/// All copies of a partition's segments. Copies may overlap: a leader that was replaced may have copied the same
/// records.
#[derive(Clone, Debug, Default)]
pub struct RemoteLog {
    by_first: BTreeMap<(Offset, Uuid), RemoteSegment>,
    firsts: BTreeMap<Uuid, Offset>,
    deleted: Option<Timestamp>,
    deleted_end: Offset,
}

impl RemoteLog {
    /// Takes an event in. One that leads nowhere changes nothing: a node that was slow may tell of a copy that others
    /// have deleted meanwhile.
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
            // The first mark counts: after a change of leaders another one may say it again.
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

    /// Whether nothing is in the store.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_first.is_empty()
    }

    /// When it was noticed that the partition's topic is deleted. Its copies stay for a while.
    #[must_use]
    pub fn deleted(&self) -> Option<Timestamp> {
        self.deleted
    }

    /// All copies, in the order of their first offsets.
    pub fn segments(&self) -> impl Iterator<Item = &RemoteSegment> {
        self.by_first.values()
    }

    /// One copy.
    #[must_use]
    pub fn get(&self, id: Uuid) -> Option<&RemoteSegment> {
        self.by_first.get(&(*self.firsts.get(&id)?, id))
    }

    /// Finished copies of the log's own records.
    fn readable<'a>(&'a self, lineage: &'a Lineage) -> impl Iterator<Item = &'a RemoteSegment> {
        self.segments().filter(|segment| segment.state == SegmentState::CopyFinished && lineage.has(segment))
    }

    /// The finished copy that reaches furthest in the newest leader epoch: a log that was lost ended there, or later.
    #[must_use]
    pub fn newest(&self) -> Option<&RemoteSegment> {
        let finished = self.segments().filter(|segment| segment.state == SegmentState::CopyFinished);
        finished.max_by_key(|segment| (segment.epochs.last().map(|(epoch, _)| *epoch), segment.last))
    }

    /// The finished copies that hold an offset, whichever log it is of.
    pub fn holding(&self, offset: Offset) -> impl Iterator<Item = &RemoteSegment> {
        self.segments().filter(move |segment| segment.state == SegmentState::CopyFinished && segment.contains(offset))
    }

    /// The copy to read the record at `offset` from: of several the one that reaches furthest.
    #[must_use]
    pub fn find(&self, offset: Offset, lineage: &Lineage) -> Option<&RemoteSegment> {
        let before = self.by_first.range(..=(offset, Uuid(u128::MAX))).map(|(_, segment)| segment);
        let holding = before.filter(|segment| {
            segment.contains(offset) && segment.state == SegmentState::CopyFinished && lineage.has(segment)
        });
        holding.max_by_key(|segment| segment.last)
    }

    /// The copies that hold the log from `from` on without a gap, each the one that reaches furthest. All nodes choose
    /// the same.
    #[must_use]
    pub fn cover<'a>(&'a self, from: Offset, lineage: &'a Lineage) -> Vec<&'a RemoteSegment> {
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

    /// Up to where the store holds the log from `from` on: the first offset that it lacks.
    #[must_use]
    pub fn covered_to(&self, from: Offset, lineage: &Lineage) -> Offset {
        self.cover(from, lineage).last().map_or(from, |last| last.end())
    }

    /// The lowest offset, not below `from`, from which on the store holds all before `to`; `to` itself when it lacks
    /// the record before that.
    #[must_use]
    pub fn covered_from(&self, from: Offset, to: Offset, lineage: &Lineage) -> Offset {
        let mut start = from;
        while start < to {
            let end = self.covered_to(start, lineage);
            if end >= to {
                return start;
            }
            // After a gap. Its first offset is above `end`, since the copies before it reach no further.
            let next = self.readable(lineage).map(|segment| segment.first).find(|first| *first > end);
            start = next.unwrap_or(to);
        }
        to
    }
}

#[cfg(test)]
pub(crate) mod tests;
