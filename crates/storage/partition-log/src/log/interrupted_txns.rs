//! The transactions that a missing segment interrupts. That segment may have had their markers, so their outcomes are
//! unknown. See "Missing segments" in `docs/rfcs/0006-recovery.md`.

use super::Log;
use super::producer_recovery::NO_END;
use super::txns_at_gaps::{InterruptedTxn, TxnsAtGap, TxnsAtGaps};
use crate::error::{LogError, ReadError};
use crate::producers::ProducerStates;
use std::ops::Range;
use types::Offset;

impl Log {
    /// Returns the transactions that overlap `offsets` and are open at the start of the next missing segment.
    ///
    /// # Errors
    ///
    /// Returns [`ReadError::MissingSegment`] if it is unknown which transactions are open there.
    pub fn interrupted_transactions(
        &self,
        offsets: Range<Offset>,
    ) -> Result<Vec<InterruptedTxn>, ReadError> {
        let Some(TxnsAtGaps(gaps)) = self.txns_at_gaps.as_deref() else {
            return Ok(Vec::new());
        };
        if offsets.start < self.log_start() {
            return Ok(Vec::new());
        }

        let next_gap = self
            .missing_segments()
            .find(|gap| gap.start > offsets.start);
        let Some(gap) = next_gap else {
            return Ok(Vec::new());
        };

        let at_gap = gaps.iter().find(|at_gap| at_gap.gap_start == gap.start);
        let Some(mut txns) = at_gap.and_then(|at_gap| at_gap.txns.clone()) else {
            return Err(ReadError::MissingSegment {
                base: gap.start,
                end: gap.end,
            });
        };

        txns.retain(|txn| txn.first_offset < offsets.end);
        Ok(txns)
    }

    /// Finds the transactions that are open at the start of each missing segment. Call this after
    /// [`Log::load_producers`] has removed the snapshots that cannot be trusted.
    pub(super) fn find_interrupted_txns(&mut self) -> Result<(), LogError> {
        let mut gaps = Vec::new();

        for segment_index in 0..self.segments.len() {
            if !self.segments[segment_index].is_missing {
                continue;
            }

            // A replay works on the log's own producer state.
            let at_log_end = std::mem::take(&mut self.producers);
            let replayed = self.replay_to_segment(segment_index);
            let at_gap = std::mem::replace(&mut self.producers, at_log_end);

            let is_known = match replayed {
                Ok(is_complete) => is_complete,
                // The rest of the log stays readable, and the scrubber reports the batch.
                Err(LogError::Corrupt { .. }) => false,
                Err(error) => return Err(error),
            };

            let gap_start = self.segments[segment_index].base;
            let txns = if is_known {
                Some(open_transactions(&at_gap, gap_start))
            } else {
                None
            };
            gaps.push(TxnsAtGap { gap_start, txns });
        }

        self.txns_at_gaps = if gaps.is_empty() {
            None
        } else {
            Some(Box::new(TxnsAtGaps(gaps)))
        };
        Ok(())
    }

    /// Loads the producer state at the start of a segment, from the latest snapshot and the batches after it.
    /// Returns whether that state covers the whole log, including the records that only tiered storage has.
    fn replay_to_segment(&mut self, segment_index: usize) -> Result<bool, LogError> {
        let with_snapshot = self.load_latest_snapshot_among(0..=segment_index)?;

        for earlier in with_snapshot.unwrap_or(0)..segment_index {
            self.replay_segment(earlier, Offset::ZERO..NO_END)?;
        }

        Ok(with_snapshot.is_some() || self.log_start() == self.local_start())
    }
}

fn open_transactions(producers: &ProducerStates, gap_start: Offset) -> Vec<InterruptedTxn> {
    let mut txns = Vec::new();

    for (producer_id, entry) in producers.iter() {
        if let Some(first_offset) = entry.txn_first_offset {
            txns.push(InterruptedTxn {
                producer_id,
                first_offset,
                gap_start,
            });
        }
    }

    txns
}
