//! The record with the largest timestamp (KIP-734), of those that were not deleted.
//!
//! A segment knows the largest timestamp that was ever in it. When the log start lies within the segment, the record
//! that has it may be deleted: then the rest of the segment is walked, header by header. The walk is remembered, so
//! that a client that asks again and again does not keep the partition busy.

use super::{FoundTimestamp, Log};
use crate::error::ReadError;
use crate::segment::Located;
use std::ops::ControlFlow;
use std::sync::Arc;
use types::{Offset, Timestamp};

/// A batch's largest timestamp, and the batch's last offset.
type Newest = (Timestamp, Offset);

/// How far the segment that holds the log start was walked.
#[derive(Debug)]
pub(super) struct Walked {
    log_start: Offset,
    /// Where the next batch begins.
    to: u64,
    newest: Option<Newest>,
}

impl Log {
    /// The record with the largest timestamp of the log, the first of them; `None` when no record has one.
    ///
    /// # Errors
    /// Disk errors; damage.
    pub fn max_timestamp(&mut self) -> Result<Option<FoundTimestamp>, ReadError> {
        let disk = Arc::clone(&self.disk);
        let first = self.segments.partition_point(|segment| segment.base <= self.log_start).saturating_sub(1);
        let mut best: Option<(Newest, usize)> = None;
        for at in first..self.segments.len() {
            let newest = if self.segments[at].base < self.log_start {
                self.newest_left(at)?
            } else {
                Some(self.segments[at].max_timestamp(disk.as_ref(), &self.folder)?)
            };
            let newer = newest.filter(|newest| newest.0.0 >= 0 && best.is_none_or(|(known, _)| newest.0 > known.0));
            best = newer.map(|newest| (newest, at)).or(best);
        }
        let Some(((timestamp, offset), at)) = best else { return Ok(None) };
        match self.segments[at].locate(disk.as_ref(), &self.folder, offset)? {
            Some(batch) => self.record_at_time(at, &batch, timestamp),
            None => Ok(None),
        }
    }

    /// The newest batch of the segment at `at`, of which the first records were deleted.
    fn newest_left(&mut self, at: usize) -> Result<Option<Newest>, ReadError> {
        let disk = Arc::clone(&self.disk);
        let segment = &mut self.segments[at];
        let newest = segment.max_timestamp(disk.as_ref(), &self.folder)?;
        let batch = segment.locate(disk.as_ref(), &self.folder, newest.1)?;
        if batch.is_some_and(|batch| batch.header.base_offset >= self.log_start) {
            return Ok(Some(newest));
        }
        let mut walked = match self.walked.take().filter(|walked| walked.log_start == self.log_start) {
            Some(walked) => walked,
            None => Box::new(self.begin_walk_at_start(at)?),
        };
        let segment = &mut self.segments[at];
        segment.scan(disk.as_ref(), &self.folder, walked.to, |header| {
            if walked.newest.is_none_or(|(known, _)| header.max_timestamp > known) {
                walked.newest = Some((header.max_timestamp, header.last_offset()));
            }
            false
        })?;
        walked.to = segment.size;
        Ok(self.walked.insert(walked).newest)
    }

    /// Looks at the batch that holds the log start: of its records only those count that are left.
    fn begin_walk_at_start(&mut self, at: usize) -> Result<Walked, ReadError> {
        let log_start = self.log_start;
        let disk = Arc::clone(&self.disk);
        let Some(batch) = self.segments[at].locate(disk.as_ref(), &self.folder, log_start)? else {
            return Ok(Walked { log_start, to: self.segments[at].size, newest: None });
        };
        if batch.header.base_offset >= log_start {
            return Ok(Walked { log_start, to: batch.position, newest: None });
        }
        let newest = self.newest_of_batch(at, &batch)?.map(|newest| (newest, batch.header.last_offset()));
        Ok(Walked { log_start, to: batch.position + batch.header.size as u64, newest })
    }

    /// The largest timestamp of the records of a batch that were not deleted.
    fn newest_of_batch(&mut self, at: usize, batch: &Located) -> Result<Option<Timestamp>, ReadError> {
        let (log_start, mut newest) = (self.log_start, None);
        self.for_each_time(at, batch, |timestamp, offset| {
            if offset >= log_start {
                newest = newest.max(Some(timestamp));
            }
            ControlFlow::Continue(())
        })?;
        Ok(newest)
    }
}
