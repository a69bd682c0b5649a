//! Finds the intact batches of a damaged segment, and puts empty batches where records were lost. Does no I/O.
//!
//! Compaction leaves empty batches too, so all brokers and clients accept them.

use partition_log::LeaderEpochs;
use record::{BATCH_OVERHEAD, BatchHeader, BatchView, LegacyMessage};
use std::fmt;
use std::ops::Range;
use types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

/// The position in a batch at which the bytes that its CRC covers start.
const CRC_COVERS_FROM: usize = 21;

/// The offsets that a segment holds, and the leader epochs of its log.
pub(super) struct SegmentBounds<'a> {
    pub(super) base: Offset,
    pub(super) end: SegmentEnd,
    pub(super) epochs: &'a LeaderEpochs,
    /// The offset below which `epochs` is known to be complete.
    pub(super) synced_end: Offset,
}

/// Where the records of a segment end.
#[derive(Clone, Copy)]
pub(super) enum SegmentEnd {
    /// The next segment starts at this offset.
    Exactly(Offset),
    /// The next segment starts at this offset, and compaction may have removed the records before it.
    AtMost(Offset),
    /// This is the active segment, which had records up to this offset.
    AtLeast(Offset),
}

/// The new contents of a damaged segment.
#[derive(Debug, Default)]
pub(super) struct SalvagedSegment {
    pub(super) bytes: Vec<u8>,
    /// The offsets that empty batches stand in for.
    pub(super) lost: Vec<Range<Offset>>,
}

/// The segment has a message in format v0 or v1, which must not be mistaken for damage.
#[derive(Debug)]
pub(super) struct LegacyFormatError;

impl fmt::Display for LegacyFormatError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("has records from before Kafka 0.11; run `thalweg storage convert` first")
    }
}

/// Returns the replacement of a segment whose file holds `bytes`, or `None` if the segment is intact. The replacement
/// has the intact batches, and empty batches for the offsets that damage has destroyed.
pub(super) fn salvage(
    bytes: &[u8],
    bounds: &SegmentBounds<'_>,
) -> Result<Option<SalvagedSegment>, LegacyFormatError> {
    let mut salvaged = SalvagedSegment::default();
    let mut next_offset = bounds.base;
    let mut last_epoch = LeaderEpoch(0);

    let mut rest = bytes;
    let ends_in_damage = loop {
        if rest.is_empty() {
            break false;
        }
        let Some((damaged_len, batch)) = next_intact_batch(rest, next_offset, bounds)? else {
            break true;
        };

        // A gap between two intact batches is not a loss, because compaction leaves such gaps.
        if damaged_len > 0 {
            salvaged.fill(
                next_offset..batch.header.base_offset,
                bounds.epochs,
                last_epoch,
            );
        }

        // The CRC does not cover the leader epoch, so it can be corrupt in an intact batch.
        let header = BatchHeader {
            leader_epoch: leader_epoch_of(&batch.header, bounds),
            ..batch.header
        };
        salvaged.bytes.extend(header.to_bytes());
        salvaged.bytes.extend_from_slice(batch.payload());

        next_offset = batch.header.next_offset();
        last_epoch = header.leader_epoch;
        rest = &rest[damaged_len + batch.header.size..];
    };

    let end = match bounds.end {
        // The file ends cleanly, and compaction may have removed the records after its last batch.
        SegmentEnd::AtMost(_) if !ends_in_damage => next_offset,
        SegmentEnd::Exactly(end) | SegmentEnd::AtMost(end) | SegmentEnd::AtLeast(end) => end,
    };
    salvaged.fill(next_offset..end, bounds.epochs, last_epoch);

    Ok((salvaged.bytes != bytes).then_some(salvaged))
}

/// Returns the first intact batch in `bytes`, and the number of damaged bytes before it. `bytes` must start at a batch
/// boundary. Fails if it starts with a v0 or v1 message, which is not damage and must not be replaced.
fn next_intact_batch<'b>(
    bytes: &'b [u8],
    next_offset: Offset,
    bounds: &SegmentBounds<'_>,
) -> Result<Option<(usize, BatchView<'b>)>, LegacyFormatError> {
    if let Some(batch) = intact_batch(bytes, next_offset, bounds) {
        return Ok(Some((0, batch)));
    }
    if starts_with_legacy_message(bytes) {
        return Err(LegacyFormatError);
    }

    // The batch's length may be what is corrupt, so the next one can start at any byte.
    for damaged_len in 1..bytes.len() {
        if let Some(batch) = intact_batch(&bytes[damaged_len..], next_offset, bounds) {
            return Ok(Some((damaged_len, batch)));
        }
    }
    Ok(None)
}

/// Returns the batch at the start of `bytes`, if it is intact and can follow the records that end at `next_offset`.
fn intact_batch<'b>(
    bytes: &'b [u8],
    next_offset: Offset,
    bounds: &SegmentBounds<'_>,
) -> Option<BatchView<'b>> {
    let (batch, rest) = BatchView::parse(bytes).ok()?;
    let header = &batch.header;

    let max_end = match bounds.end {
        SegmentEnd::Exactly(end) | SegmentEnd::AtMost(end) => end,
        // The active segment has no known end, but its offsets relative to the base must fit in 32 bits.
        SegmentEnd::AtLeast(_) => bounds.base.plus(i32::MAX.into()),
    };
    let is_in_bounds = (next_offset..max_end).contains(&header.base_offset)
        && header.last_offset_delta >= 0
        && header.next_offset() <= max_end;
    if !is_in_bounds || batch.verify_crc().is_err() {
        return None;
    }

    if has_corrupt_base_offset(header, rest, next_offset, bounds.end) {
        return None;
    }
    Some(batch)
}

/// Returns whether the gap between `next_offset` and a batch comes from a corrupt base offset, which the CRC does not
/// cover. That is so if the batch overlaps the next one in `rest`, or if the log would have its known end without the
/// gap.
fn has_corrupt_base_offset(
    header: &BatchHeader,
    rest: &[u8],
    next_offset: Offset,
    segment_end: SegmentEnd,
) -> bool {
    let follows_gap = header.base_offset > next_offset;
    let overlaps_next =
        BatchHeader::parse(rest).is_ok_and(|next| next.base_offset < header.next_offset());

    let belongs_before_gap = match segment_end {
        SegmentEnd::AtLeast(known_end) => {
            let end_without_gap = next_offset.plus(header.last_offset_delta.into()).plus(1);
            rest.is_empty() && end_without_gap == known_end
        }
        SegmentEnd::Exactly(_) | SegmentEnd::AtMost(_) => false,
    };
    follows_gap && (overlaps_next || belongs_before_gap)
}

/// Returns the leader epoch that a batch should have. The CRC does not cover that field.
fn leader_epoch_of(header: &BatchHeader, bounds: &SegmentBounds<'_>) -> LeaderEpoch {
    if header.leader_epoch == LeaderEpoch::NONE || header.base_offset >= bounds.synced_end {
        return header.leader_epoch;
    }

    let checkpointed = bounds.epochs.epoch_for_offset(header.base_offset);
    checkpointed.unwrap_or(header.leader_epoch)
}

fn starts_with_legacy_message(bytes: &[u8]) -> bool {
    let message = LegacyMessage::declared_size(bytes).and_then(|size| bytes.get(..size));
    message.and_then(LegacyMessage::parse).is_some()
}

impl SalvagedSegment {
    /// Appends one empty batch for each leader epoch of `offsets`. Uses `default_epoch` where `epochs` has none.
    fn fill(&mut self, offsets: Range<Offset>, epochs: &LeaderEpochs, default_epoch: LeaderEpoch) {
        if offsets.is_empty() {
            return;
        }

        let mut start = offsets.start;
        while start < offsets.end {
            let mut epoch_starts = epochs.entries().iter().map(|entry| entry.start);
            let epoch_end = epoch_starts
                .find(|next| *next > start)
                .unwrap_or(offsets.end);
            let end = epoch_end.min(offsets.end).min(start.plus(i32::MAX.into()));

            let epoch = epochs.epoch_for_offset(start).unwrap_or(default_epoch);
            self.bytes.extend(empty_batch(start..end, epoch));
            start = end;
        }

        self.lost.push(offsets);
    }
}

fn empty_batch(offsets: Range<Offset>, leader_epoch: LeaderEpoch) -> [u8; BATCH_OVERHEAD] {
    let last_offset_delta = offsets.end.0 - offsets.start.0 - 1;
    let mut header = BatchHeader {
        base_offset: offsets.start,
        size: BATCH_OVERHEAD,
        leader_epoch,
        crc: 0,
        attributes: 0,
        last_offset_delta: i32::try_from(last_offset_delta).expect("the caller limits the range"),
        base_timestamp: Timestamp::NONE,
        max_timestamp: Timestamp::NONE,
        producer_id: ProducerId(-1),
        producer_epoch: ProducerEpoch(-1),
        base_sequence: -1,
        record_count: 0,
    };

    header.crc = record::crc32c(&header.to_bytes()[CRC_COVERS_FROM..]);
    header.to_bytes()
}

#[cfg(test)]
mod tests {
    use super::{LeaderEpochs, Offset, SegmentBounds, SegmentEnd, salvage};
    use record::{BatchBuilder, BatchOptions, Batches, NewRecord};
    use types::LeaderEpoch;

    /// Returns a segment with one record at each of `offsets`.
    fn segment(offsets: &[i64]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for offset in offsets {
            let mut builder = BatchBuilder::new(BatchOptions {
                base_offset: Offset(*offset),
                ..BatchOptions::default()
            });
            builder.append(&NewRecord::default());
            bytes.extend(builder.build());
        }
        bytes
    }

    /// Returns the first offset, the end offset and the record count of each batch after a salvage.
    fn salvaged_batches(bytes: &[u8], end: SegmentEnd) -> Option<Vec<(i64, i64, i32)>> {
        let mut epochs = LeaderEpochs::default();
        epochs.assign(LeaderEpoch(0), Offset(10));
        epochs.assign(LeaderEpoch(3), Offset(15));
        let bounds = SegmentBounds {
            base: Offset(10),
            end,
            epochs: &epochs,
            synced_end: Offset(13),
        };

        let salvaged = salvage(bytes, &bounds).unwrap()?;
        assert!(salvage(&salvaged.bytes, &bounds).unwrap().is_none());

        let headers = Batches::new(&salvaged.bytes).map(|batch| batch.unwrap().header);
        Some(
            headers
                .map(|one| (one.base_offset.0, one.next_offset().0, one.record_count))
                .collect(),
        )
    }

    #[test]
    fn any_corrupt_byte_costs_only_its_own_batch() {
        let intact = segment(&[10, 11, 12]);
        let batch_len = intact.len() / 3;
        let leader_epoch_field = 12..16;

        for at in (0..batch_len).filter(|at| !leader_epoch_field.contains(at)) {
            for end in [
                SegmentEnd::Exactly(Offset(13)),
                SegmentEnd::AtLeast(Offset(13)),
            ] {
                let mut bytes = intact.clone();
                bytes[batch_len + at] ^= 4;

                let expected = vec![(10, 11, 1), (11, 12, 0), (12, 13, 1)];
                assert_eq!(salvaged_batches(&bytes, end), Some(expected), "byte {at}");
            }
        }
    }

    #[test]
    fn fields_outside_the_crc_are_checked_in_the_last_batch() {
        let intact = segment(&[10, 11]);
        let last = intact.len() / 2;
        let with_flipped_byte = |at: usize| {
            let mut bytes = intact.clone();
            bytes[last + at] ^= 1;
            salvaged_batches(&bytes, SegmentEnd::AtLeast(Offset(12)))
        };

        let base_offset = 6;
        let leader_epoch = 14;
        assert_eq!(
            with_flipped_byte(base_offset),
            Some(vec![(10, 11, 1), (11, 12, 0)])
        );
        assert_eq!(
            with_flipped_byte(leader_epoch),
            Some(vec![(10, 11, 1), (11, 12, 1)])
        );
    }

    #[test]
    fn lost_end_is_filled_for_each_leader_epoch() {
        let batches = salvaged_batches(&segment(&[10]), SegmentEnd::AtLeast(Offset(20)));
        assert_eq!(batches, Some(vec![(10, 11, 1), (11, 15, 0), (15, 20, 0)]));
    }

    #[test]
    fn gaps_of_a_compacted_segment_are_no_damage() {
        let end = SegmentEnd::AtMost(Offset(20));
        assert_eq!(salvaged_batches(&segment(&[12, 17]), end), None);
    }

    #[test]
    fn legacy_messages_are_refused() {
        let epochs = LeaderEpochs::default();
        let bounds = SegmentBounds {
            base: Offset(10),
            end: SegmentEnd::AtLeast(Offset(11)),
            epochs: &epochs,
            synced_end: Offset(13),
        };
        assert!(salvage(&test_util::legacy_message(10), &bounds).is_err());
    }
}
