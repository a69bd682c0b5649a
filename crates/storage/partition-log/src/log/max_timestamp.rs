//! Finds the record with the largest timestamp (KIP-734), ignoring deleted records.
//!
//! Each segment tracks the largest timestamp that was ever appended to it. If the log start offset is inside a segment,
//! the record with that timestamp may have been deleted, so the headers of the remaining batches are scanned instead.
//! The scan result is cached, so that repeated requests do not repeat the scan.

use super::{Log, TimestampLookupResult};
use crate::error::ReadError;
use crate::segment::LocatedBatch;
use std::ops::ControlFlow;
use std::sync::Arc;
use types::{Offset, Timestamp};

/// A batch's largest timestamp, and the batch's last offset.
type TimestampAndOffset = (Timestamp, Offset);

/// Cached progress of the scan through the segment that contains the log start offset.
#[derive(Debug)]
pub(super) struct MaxTimestampScan {
    log_start: Offset,
    /// Position of the next batch to scan.
    next_position: u64,
    max_timestamp: Option<TimestampAndOffset>,
}

impl Log {
    /// Returns the first record with the log's largest timestamp, or `None` if no record has a timestamp.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corrupt data.
    pub fn max_timestamp(&mut self) -> Result<Option<TimestampLookupResult>, ReadError> {
        let disk = Arc::clone(&self.disk);
        let first = self
            .segments
            .partition_point(|segment| segment.base <= self.log_start)
            .saturating_sub(1);
        let mut best: Option<(TimestampAndOffset, usize)> = None;
        for at in first..self.segments.len() {
            let newest = if self.segments[at].base < self.log_start {
                self.max_timestamp_after_log_start(at)?
            } else {
                Some(self.segments[at].max_timestamp(disk.as_ref(), &self.partition_dir)?)
            };
            let newer = newest.filter(|newest| {
                newest.0.0 >= 0 && best.is_none_or(|(known, _)| newest.0 > known.0)
            });
            best = newer.map(|newest| (newest, at)).or(best);
        }
        let Some(((timestamp, offset), at)) = best else {
            return Ok(None);
        };
        match self.segments[at].locate_by_offset(disk.as_ref(), &self.partition_dir, offset)? {
            Some(batch) => self.find_record_by_timestamp(at, &batch, timestamp),
            None => Ok(None),
        }
    }

    /// Finds the largest timestamp in the segment at index `at`, ignoring the records below the log start offset.
    fn max_timestamp_after_log_start(
        &mut self,
        at: usize,
    ) -> Result<Option<TimestampAndOffset>, ReadError> {
        let disk = Arc::clone(&self.disk);
        let segment = &mut self.segments[at];
        let newest = segment.max_timestamp(disk.as_ref(), &self.partition_dir)?;
        let batch = segment.locate_by_offset(disk.as_ref(), &self.partition_dir, newest.1)?;
        if batch.is_some_and(|batch| batch.header.base_offset >= self.log_start) {
            return Ok(Some(newest));
        }
        let mut walked = match self
            .max_timestamp_scan
            .take()
            .filter(|walked| walked.log_start == self.log_start)
        {
            Some(walked) => walked,
            None => Box::new(self.scan_from_log_start(at)?),
        };
        let segment = &mut self.segments[at];
        segment.scan_for_batch(
            disk.as_ref(),
            &self.partition_dir,
            walked.next_position,
            |header| {
                if walked
                    .max_timestamp
                    .is_none_or(|(known, _)| header.max_timestamp > known)
                {
                    walked.max_timestamp = Some((header.max_timestamp, header.last_offset()));
                }
                false
            },
        )?;
        walked.next_position = segment.size;
        Ok(self.max_timestamp_scan.insert(walked).max_timestamp)
    }

    /// Starts the scan at the batch that contains the log start offset, ignoring its deleted records.
    fn scan_from_log_start(&mut self, at: usize) -> Result<MaxTimestampScan, ReadError> {
        let log_start = self.log_start;
        let disk = Arc::clone(&self.disk);
        let Some(batch) =
            self.segments[at].locate_by_offset(disk.as_ref(), &self.partition_dir, log_start)?
        else {
            return Ok(MaxTimestampScan {
                log_start,
                next_position: self.segments[at].size,
                max_timestamp: None,
            });
        };
        if batch.header.base_offset >= log_start {
            return Ok(MaxTimestampScan {
                log_start,
                next_position: batch.position,
                max_timestamp: None,
            });
        }
        let max_timestamp = self
            .batch_max_timestamp(at, &batch)?
            .map(|max_timestamp| (max_timestamp, batch.header.last_offset()));
        Ok(MaxTimestampScan {
            log_start,
            next_position: batch.position + batch.header.size as u64,
            max_timestamp,
        })
    }

    /// Returns the largest timestamp among a batch's records at or after the log start offset.
    fn batch_max_timestamp(
        &mut self,
        at: usize,
        batch: &LocatedBatch,
    ) -> Result<Option<Timestamp>, ReadError> {
        let (log_start, mut newest) = (self.log_start, None);
        self.for_each_timestamp(at, batch, |timestamp, offset| {
            if offset >= log_start {
                newest = newest.max(Some(timestamp));
            }
            ControlFlow::Continue(())
        })?;
        Ok(newest)
    }
}
