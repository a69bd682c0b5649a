//! The remote segments of one partition, built by replaying its metadata records.

use crate::{
    DeletionState, LeaderEpochHistory, RemoteLogMetadataEvent, RemoteSegment, SegmentState,
};
use std::collections::BTreeMap;
use types::{NodeId, Offset, Timestamp, Uuid};

/// All remote segments of a partition. They can overlap, because a deposed leader may have uploaded the same records.
#[derive(Clone, Debug, Default)]
pub struct RemoteLog {
    by_first_offset: BTreeMap<(Offset, Uuid), RemoteSegment>,
    first_offsets: BTreeMap<Uuid, Offset>,
    deleted: Option<Timestamp>,
    deleted_end: Offset,
}

/// The result of [`RemoteLog::coverage_below`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteCoverage {
    /// The end offset of the segments within the limit.
    pub end: Offset,
    /// The end offset of the first segment that exceeds the limit, if there is one.
    pub next_end: Option<Offset>,
}

/// The beginning of a remote segment, up to where it diverges from the log. That is normally the whole segment.
///
/// A mirror can truncate committed records. The segment that contained the truncation offset is then uploaded again,
/// unless a replica without its beginning becomes the leader first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentPrefix<'a> {
    /// A fully uploaded segment.
    pub segment: &'a RemoteSegment,
    /// The offset after the segment's last record that belongs to the log.
    pub end: Offset,
}

impl<'a> SegmentPrefix<'a> {
    fn of(segment: &'a RemoteSegment, epoch_history: &LeaderEpochHistory) -> Option<Self> {
        if segment.state != SegmentState::CopyFinished {
            return None;
        }

        let end = epoch_history.matching_end(segment)?;
        Some(SegmentPrefix { segment, end })
    }

    /// Returns whether all of the segment belongs to the log.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.end == self.segment.end_offset()
    }
}

impl RemoteLog {
    /// Applies an event. Invalid transitions are ignored, because a slow node may report on a segment that others have
    /// already deleted.
    pub fn apply(&mut self, event: RemoteLogMetadataEvent) {
        match event {
            RemoteLogMetadataEvent::SegmentAdded(segment) => self.add_segment(segment),
            RemoteLogMetadataEvent::SegmentUpdated {
                id,
                broker,
                event_time,
                custom_metadata,
                state,
            } => self.update_segment(id, state, broker, event_time, custom_metadata),
            RemoteLogMetadataEvent::Deleted {
                event_time, state, ..
            } => match state {
                // Keep the time of the first `Marked` event, because a new leader may report the same deletion again.
                DeletionState::Marked => {
                    self.deleted.get_or_insert(event_time);
                }
                DeletionState::Started => {}
                DeletionState::Finished => self.deleted = None,
            },
        }
    }

    /// Adds a segment, unless its offsets are invalid or its ID is already known.
    fn add_segment(&mut self, segment: RemoteSegment) {
        let has_invalid_offsets =
            segment.first_offset.0 < 0 || segment.last_offset < segment.first_offset;
        if has_invalid_offsets || self.first_offsets.contains_key(&segment.id) {
            return;
        }

        self.first_offsets.insert(segment.id, segment.first_offset);
        self.by_first_offset
            .insert((segment.first_offset, segment.id), segment);
    }

    /// Advances the segment `id` to `state`. Does nothing if the segment is unknown or has already reached that state.
    fn update_segment(
        &mut self,
        id: Uuid,
        state: SegmentState,
        broker: NodeId,
        event_time: Timestamp,
        custom_metadata: Option<Box<[u8]>>,
    ) {
        let Some(&first_offset) = self.first_offsets.get(&id) else {
            return;
        };
        let key = (first_offset, id);
        let segment = self
            .by_first_offset
            .get_mut(&key)
            .expect("both maps should have the same segments");

        let is_deletion = state >= SegmentState::DeleteStarted;
        // An unfinished upload was never readable, so its deletion does not prove that records are gone.
        if is_deletion && segment.state == SegmentState::CopyFinished {
            self.deleted_end = self.deleted_end.max(segment.end_offset());
        }

        if state == SegmentState::DeleteFinished {
            self.first_offsets.remove(&id);
            self.by_first_offset.remove(&key);
        } else if state > segment.state {
            segment.state = state;
            segment.broker = broker;
            segment.updated_at = event_time;
            if custom_metadata.is_some() {
                segment.custom_metadata = custom_metadata;
            }
        }
    }

    /// Returns the highest end offset among the fully uploaded segments whose deletion is recorded in the metadata, or
    /// 0 if there are none.
    ///
    /// Only a recorded deletion proves that records are gone. A segment that is simply absent from the metadata may
    /// still be in the object store.
    #[must_use]
    pub fn deleted_end(&self) -> Offset {
        self.deleted_end
    }

    /// Returns whether the partition has no remote segments.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_first_offset.is_empty()
    }

    /// Returns the time at which a broker noticed that the partition's topic had been deleted, or `None` if it has not
    /// been. The remote segments are retained for a while after that time.
    #[must_use]
    pub fn topic_deleted_at(&self) -> Option<Timestamp> {
        self.deleted
    }

    /// Returns all remote segments, ordered by first offset.
    pub fn segments(&self) -> impl Iterator<Item = &RemoteSegment> {
        self.by_first_offset.values()
    }

    /// Returns the remote segment with this ID.
    #[must_use]
    pub fn get(&self, id: Uuid) -> Option<&RemoteSegment> {
        let first_offset = *self.first_offsets.get(&id)?;
        self.by_first_offset.get(&(first_offset, id))
    }

    /// Returns the fully uploaded segments that match the log's leader epoch history.
    fn readable_segments<'a>(
        &'a self,
        epoch_history: &'a LeaderEpochHistory,
    ) -> impl Iterator<Item = &'a RemoteSegment> {
        self.segments().filter(|segment| {
            segment.state == SegmentState::CopyFinished && epoch_history.matches_segment(segment)
        })
    }

    /// Returns the newest fully uploaded segment, comparing by leader epoch and then by last offset. If the local log
    /// is lost, this segment gives a lower bound on the log's former end offset.
    #[must_use]
    pub fn latest_segment(&self) -> Option<&RemoteSegment> {
        self.finished_newest_first().first().copied()
    }

    /// Returns the fully uploaded segments, in descending order of leader epoch and then of last offset.
    #[must_use]
    pub fn finished_newest_first(&self) -> Vec<&RemoteSegment> {
        let mut finished: Vec<&RemoteSegment> = self
            .segments()
            .filter(|segment| segment.state == SegmentState::CopyFinished)
            .collect();

        finished.sort_by_key(|segment| {
            let last_epoch = segment.epochs.last().map(|(epoch, _)| *epoch);
            (last_epoch, segment.last_offset)
        });
        finished.reverse();
        finished
    }

    /// Returns the fully uploaded segments that contain `offset`, regardless of leader epoch history.
    pub fn segments_containing(&self, offset: Offset) -> impl Iterator<Item = &RemoteSegment> {
        self.segments().filter(move |segment| {
            segment.state == SegmentState::CopyFinished && segment.contains(offset)
        })
    }

    /// Returns the remote segment from which to read `offset`. If several qualify, returns the one that has the most
    /// later records.
    #[must_use]
    pub fn find_segment_for_offset(
        &self,
        offset: Offset,
        epoch_history: &LeaderEpochHistory,
    ) -> Option<SegmentPrefix<'_>> {
        let earlier = self.by_first_offset.range(..=(offset, Uuid(u128::MAX)));
        let containing = earlier
            .map(|(_, segment)| segment)
            .filter(|segment| segment.contains(offset));

        // A divergent segment is deleted once others cover its records, so prefer a complete one.
        containing
            .filter_map(|segment| SegmentPrefix::of(segment, epoch_history))
            .filter(|prefix| prefix.end > offset)
            .max_by_key(|prefix| (prefix.is_complete(), prefix.end))
    }

    /// Returns the first segment that has aborted transactions, and records of the log at or after `offset`.
    #[must_use]
    pub fn next_segment_with_aborts(
        &self,
        offset: Offset,
        epoch_history: &LeaderEpochHistory,
    ) -> Option<SegmentPrefix<'_>> {
        let later = self
            .segments()
            .filter(|segment| segment.has_aborted && segment.last_offset >= offset);

        later
            .filter_map(|segment| SegmentPrefix::of(segment, epoch_history))
            .find(|prefix| prefix.end > offset)
    }

    /// Returns the segments from which consumers can read the log without gaps, starting at `from`.
    #[must_use]
    pub fn readable_prefixes<'a>(
        &'a self,
        from: Offset,
        epoch_history: &'a LeaderEpochHistory,
    ) -> Vec<SegmentPrefix<'a>> {
        let mut prefixes = Vec::new();
        let mut end = from;

        loop {
            // Take whole segments for as long as they belong to this log.
            for segment in self.covering_segments(end, epoch_history) {
                end = segment.end_offset();
                prefixes.push(SegmentPrefix { segment, end });
            }

            // A segment that diverges from this log can still continue it, up to the offset at which they differ.
            let Some(divergent) = self.find_segment_for_offset(end, epoch_history) else {
                return prefixes;
            };
            end = divergent.end;
            prefixes.push(divergent);
        }
    }

    /// Works like [`RemoteLog::contiguous_start_offset`], but also counts the beginnings of divergent segments.
    #[must_use]
    pub fn readable_start_offset(
        &self,
        from: Offset,
        to: Offset,
        epoch_history: &LeaderEpochHistory,
    ) -> Offset {
        let mut start = self.contiguous_start_offset(from, to, epoch_history);

        while start > from
            && let Some(divergent) = self.find_segment_for_offset(start.plus(-1), epoch_history)
        {
            let first = divergent.segment.first_offset.max(from);
            start = self.contiguous_start_offset(from, first, epoch_history);
        }
        start
    }

    /// Returns a sequence of remote segments that covers the log without gaps, starting at `from`. Where segments
    /// overlap, the one that extends furthest is chosen. The choice is deterministic, so all nodes get the same result.
    #[must_use]
    pub fn covering_segments<'a>(
        &'a self,
        from: Offset,
        epoch_history: &'a LeaderEpochHistory,
    ) -> Vec<&'a RemoteSegment> {
        shortest_cover(from, self.readable_segments(epoch_history))
    }

    /// Returns the first offset at or after `from` that remote storage does not hold.
    #[must_use]
    pub fn contiguous_end_offset(
        &self,
        from: Offset,
        epoch_history: &LeaderEpochHistory,
    ) -> Offset {
        self.covering_segments(from, epoch_history)
            .last()
            .map_or(from, |last| last.end_offset())
    }

    /// Works like [`RemoteLog::contiguous_end_offset`], but counts only the segments that end at or before `limit`.
    ///
    /// A replica whose log ends at `limit` must not rely on a longer segment. If it were elected, its epoch would start
    /// inside that segment, and make all of it unreadable.
    #[must_use]
    pub fn coverage_below(
        &self,
        from: Offset,
        limit: Offset,
        epoch_history: &LeaderEpochHistory,
    ) -> RemoteCoverage {
        // A longer segment must not hide a shorter one, such as its replacement after a truncation.
        let within_limit = self
            .readable_segments(epoch_history)
            .filter(|segment| segment.end_offset() <= limit);
        let cover = shortest_cover(from, within_limit);
        let end = cover.last().map_or(from, |last| last.end_offset());

        let continuations = self
            .readable_segments(epoch_history)
            .filter(|segment| segment.contains(end));
        let next_end = continuations.map(RemoteSegment::end_offset).min();

        RemoteCoverage { end, next_end }
    }

    /// Returns the start of the gap-free range of offsets in remote storage that ends just before `to`. The result is
    /// never below `from`. Returns `to` if remote storage does not hold the record at `to - 1`.
    #[must_use]
    pub fn contiguous_start_offset(
        &self,
        from: Offset,
        to: Offset,
        epoch_history: &LeaderEpochHistory,
    ) -> Offset {
        let mut start = from;
        while start < to {
            let end = self.contiguous_end_offset(start, epoch_history);
            if end >= to {
                return start;
            }

            // Remote storage has a gap at `end`, so continue at the next segment. That segment starts above `end`,
            // because no earlier segment extends past `end`.
            let next = self
                .readable_segments(epoch_history)
                .map(|segment| segment.first_offset)
                .find(|first| *first > end);
            start = next.unwrap_or(to);
        }
        to
    }
}

/// Returns the fewest `segments` that cover the log from `from` without gaps. They must be ordered by first offset.
fn shortest_cover<'a>(
    from: Offset,
    segments: impl Iterator<Item = &'a RemoteSegment>,
) -> Vec<&'a RemoteSegment> {
    let mut cover = Vec::new();
    let mut end = from;
    // Of the segments that start at or before `end`, the one that extends furthest past it.
    let mut candidate: Option<&RemoteSegment> = None;

    for segment in segments {
        // No later segment starts early enough to compete with the candidate, so it joins the cover.
        if segment.first_offset > end
            && let Some(chosen) = candidate.take()
        {
            end = chosen.end_offset();
            cover.push(chosen);
        }

        let is_after_gap = segment.first_offset > end;
        if is_after_gap {
            break;
        }

        let best_end = candidate.map_or(end, RemoteSegment::end_offset);
        if segment.end_offset() > best_end {
            candidate = Some(segment);
        }
    }

    cover.extend(candidate);
    cover
}

#[cfg(test)]
pub(crate) mod tests;
