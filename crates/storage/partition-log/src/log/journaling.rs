//! A log's side of the [journal](crate::Journal): which of its batches go there, and which have become durable.
//!
//! Journaled bytes stay dirty until they are known to be durable. A ticket therefore covers whatever the journal has
//! not, at any time.

use super::Log;
use crate::journal::{Journal, JournalTag, JournaledSegment, RoundNumber};
use crate::pending_sync::SMALL_COMMIT_BYTES;
use std::sync::Arc;
use types::Offset;

/// What a log has added to the journal.
#[derive(Debug)]
pub(super) struct Journaled {
    segment: Arc<JournaledSegment>,
    /// The log's truncation count when `segment` was started. After a truncation, none of this applies.
    truncation_count: u64,
    /// The end of the last entry.
    end_offset: Offset,
    end_position: u64,
    /// The round of the last entry, and the position of the log's first entry in it.
    round: RoundNumber,
    round_start: u64,
}

impl Log {
    /// Adds the batches that are not durable yet to the open round of the log directory's journal, unless they are
    /// there already. Returns the round that makes the whole log durable, or `None` if that takes a ticket.
    ///
    /// The log must be durable below `durable_end`. `tag` is called when a series of entries starts, and applies until
    /// [`Log::stop_journaling`].
    pub fn journal(
        &mut self,
        durable_end: Offset,
        tag: impl FnOnce() -> Option<JournalTag>,
    ) -> Option<RoundNumber> {
        if let Some(round) = self.journaled_round() {
            return Some(round);
        }

        let (write_ahead, _) = self.wal.as_ref()?;
        if !write_ahead.journal().is_enabled() || self.is_bulk_writer || self.offline.is_some() {
            return None;
        }

        self.continue_entries(durable_end)
            .or_else(|| self.start_entries(durable_end, tag))
    }

    /// Returns the round that makes the whole log durable, if the journal has all of its unsynced batches.
    #[must_use]
    pub fn journaled_round(&self) -> Option<RoundNumber> {
        let journaled = self.journaled()?;
        let is_complete = journaled.end_offset == self.log_end
            && self.shared_journal()?.is_current(&journaled.segment);

        is_complete.then_some(journaled.round)
    }

    /// Returns the offset below which the journal has made the log durable, if the log has used it.
    #[must_use]
    pub fn journaled_durable_end(&self) -> Option<Offset> {
        // The error that took the log offline may have been one that a commit should have seen.
        if self.offline.is_some() {
            return None;
        }

        Some(self.journaled()?.segment.durable_end())
    }

    /// Forgets the log's entries, so that it takes a ticket or new entries to make the rest durable. Returns the final
    /// value of [`Log::journaled_durable_end`], which the caller must record: no ticket will report those records.
    #[must_use]
    pub fn stop_journaling(&mut self) -> Option<Offset> {
        self.skip_journaled_bytes();
        let durable_end = self.journaled_durable_end();

        self.journaled = None;
        durable_end
    }

    /// Keeps the bytes that the journal has made durable out of later tickets. Returns whether the log uses the
    /// journal.
    pub(super) fn skip_journaled_bytes(&mut self) -> bool {
        let Some(journaled) = self.journaled() else {
            return false;
        };
        let base = journaled.segment.base();
        let durable_bytes = journaled.segment.durable_bytes();

        // Retention or compaction may have removed the segment.
        if let Ok(index) = self
            .segments
            .binary_search_by_key(&base, |segment| segment.base)
        {
            self.segments[index].on_durable_up_to(durable_bytes);
        }
        true
    }

    fn journaled(&self) -> Option<&Journaled> {
        self.journaled
            .as_deref()
            .filter(|journaled| journaled.truncation_count == self.truncation_count)
    }

    fn shared_journal(&self) -> Option<&Journal> {
        Some(self.wal.as_ref()?.0.journal())
    }

    /// Adds the batches after the log's last entry.
    fn continue_entries(&mut self, durable_end: Offset) -> Option<RoundNumber> {
        let journal = self.wal.as_ref()?.0.journal();
        let active = self.segments.last()?;
        let file = active.open_file()?;

        let journaled = self.journaled.as_deref_mut()?;
        // A ticket that has overtaken the entries leaves less to add.
        let can_continue = journaled.truncation_count == self.truncation_count
            && journaled.segment.is_for(file)
            && journaled.end_offset >= durable_end;
        if !can_continue {
            return None;
        }

        let start = journaled.end_position;
        let start_in = |round| {
            if round == journaled.round {
                journaled.round_start
            } else {
                start
            }
        };
        let is_small = |round| active.size - start_in(round) <= SMALL_COMMIT_BYTES;
        let round = active.with_bytes_from(start, |bytes| {
            journal.push(&journaled.segment, (start, bytes), self.log_end, is_small)
        })??;

        journaled.round_start = start_in(round);
        journaled.round = round;
        journaled.end_offset = self.log_end;
        journaled.end_position = active.size;
        Some(round)
    }

    /// Adds all batches from `durable_end` on, including those that a ticket in progress covers too. A log that is
    /// never entirely durable can thus return to the journal.
    fn start_entries(
        &mut self,
        durable_end: Offset,
        tag: impl FnOnce() -> Option<JournalTag>,
    ) -> Option<RoundNumber> {
        let (write_ahead, topic_id) = self.wal.as_ref()?;
        let journal = write_ahead.journal();
        let active = self.segments.last()?;
        let file = active.open_file()?;

        // Replay skips a segment that has no file. The ticket of its first records has synced its name.
        let is_name_durable =
            durable_end > active.base && !self.dir_entries_dirty && !self.dir_is_new;
        if !is_name_durable {
            return None;
        }

        let start = file.tail_position_of(durable_end)?;
        if active.size - start > SMALL_COMMIT_BYTES {
            return None;
        }

        let key = self.wal_key(*topic_id);
        let segment = journal.start_segment(key, (active.base, file), durable_end, tag());
        let round = active.with_bytes_from(start, |bytes| {
            journal.push(&segment, (start, bytes), self.log_end, |_| true)
        })??;

        let journaled = Journaled {
            segment,
            truncation_count: self.truncation_count,
            end_offset: self.log_end,
            end_position: active.size,
            round,
            round_start: start,
        };
        self.skip_journaled_bytes();
        self.journaled = Some(Box::new(journaled));
        Some(round)
    }
}
