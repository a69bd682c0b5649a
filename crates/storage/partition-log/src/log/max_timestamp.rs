//! Finds the record with the largest timestamp (KIP-734), ignoring deleted records.
//!
//! Each segment tracks the largest timestamp that was ever appended to it. If the log start offset is inside a segment,
//! the record with that timestamp may have been deleted, so the headers of the remaining batches are scanned instead.
//! The scan result is cached, so that repeated requests do not repeat the scan.

use super::max_timestamp_scan::MaxTimestampScan;
use super::{Log, TimestampLookupResult};
use crate::error::ReadError;
use crate::segment::{LocatedBatch, MaxTimestamp};
use std::ops::ControlFlow;
use types::Timestamp;

impl Log {
    /// Returns the first record with the log's largest timestamp, or `None` if no record has a timestamp.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or corrupt data.
    pub fn max_timestamp(&mut self) -> Result<Option<TimestampLookupResult>, ReadError> {
        let Some((segment_index, max)) = self.segment_with_max_timestamp()? else {
            return Ok(None);
        };

        let segment = &mut self.segments[segment_index];
        match segment.locate_by_offset(self.disk.as_ref(), &self.partition_dir, max.offset)? {
            Some(batch) => self.find_record_by_timestamp(segment_index, &batch, max.timestamp),
            None => Ok(None),
        }
    }

    /// Returns the index of the first segment that has the log's largest timestamp, and that timestamp.
    fn segment_with_max_timestamp(&mut self) -> Result<Option<(usize, MaxTimestamp)>, ReadError> {
        let mut newest = None;
        let mut largest_so_far = Timestamp::NONE;

        for segment_index in self.segment_index_for(self.log_start)..self.segments.len() {
            let segment_max = if self.segments[segment_index].base < self.log_start {
                self.max_timestamp_after_log_start(segment_index)?
            } else {
                Some(
                    self.segments[segment_index]
                        .max_timestamp(self.disk.as_ref(), &self.partition_dir)?,
                )
            };

            if let Some(max) = segment_max
                && max.timestamp > largest_so_far
            {
                largest_so_far = max.timestamp;
                newest = Some((segment_index, max));
            }
        }

        Ok(newest)
    }

    /// Finds the largest timestamp in a segment, ignoring the records below the log start offset.
    fn max_timestamp_after_log_start(
        &mut self,
        segment_index: usize,
    ) -> Result<Option<MaxTimestamp>, ReadError> {
        let disk = self.disk.as_ref();
        let segment = &mut self.segments[segment_index];

        let segment_max = segment.max_timestamp(disk, &self.partition_dir)?;
        let batch = segment.locate_by_offset(disk, &self.partition_dir, segment_max.offset)?;
        if let Some(batch) = batch
            && batch.header.base_offset >= self.log_start
        {
            return Ok(Some(segment_max));
        }

        // The record with the segment's largest timestamp may have been deleted.
        let mut scan = match self.rare.take_max_timestamp_scan() {
            Some(cached) if cached.log_start == self.log_start => cached,
            _ => Box::new(self.scan_from_log_start(segment_index)?),
        };
        self.scan_to_segment_end(segment_index, &mut scan)?;

        let max_timestamp = scan.max_timestamp;
        self.rare.keep_max_timestamp_scan(scan);
        Ok(max_timestamp)
    }

    /// Updates `scan` with the headers of the batches that it has not seen yet.
    fn scan_to_segment_end(
        &mut self,
        segment_index: usize,
        scan: &mut MaxTimestampScan,
    ) -> Result<(), ReadError> {
        let disk = self.disk.as_ref();
        let segment = &mut self.segments[segment_index];

        segment.scan_for_batch(disk, &self.partition_dir, scan.next_position, |header| {
            let is_newer = scan
                .max_timestamp
                .is_none_or(|max| header.max_timestamp > max.timestamp);
            if is_newer {
                scan.max_timestamp = Some(MaxTimestamp::of_batch(header));
            }
            false
        })?;

        scan.next_position = segment.size;
        Ok(())
    }

    /// Starts the scan at the batch that contains the log start offset, ignoring its deleted records.
    fn scan_from_log_start(&mut self, segment_index: usize) -> Result<MaxTimestampScan, ReadError> {
        let log_start = self.log_start;
        let segment = &mut self.segments[segment_index];
        let mut scan = MaxTimestampScan {
            log_start,
            next_position: segment.size,
            max_timestamp: None,
        };

        let first_batch =
            segment.locate_by_offset(self.disk.as_ref(), &self.partition_dir, log_start)?;
        let Some(batch) = first_batch else {
            return Ok(scan);
        };

        let is_partly_deleted = batch.header.base_offset < log_start;
        if !is_partly_deleted {
            scan.next_position = batch.position;
            return Ok(scan);
        }

        if let Some(timestamp) = self.batch_max_timestamp(segment_index, &batch)? {
            let offset = batch.header.last_offset();
            scan.max_timestamp = Some(MaxTimestamp { timestamp, offset });
        }
        scan.next_position = batch.end_position();
        Ok(scan)
    }

    /// Returns the largest timestamp among a batch's records at or after the log start offset.
    fn batch_max_timestamp(
        &mut self,
        segment_index: usize,
        batch: &LocatedBatch,
    ) -> Result<Option<Timestamp>, ReadError> {
        let log_start = self.log_start;
        let mut newest = None;

        self.for_each_timestamp(segment_index, batch, |timestamp, offset| {
            if offset >= log_start {
                newest = newest.max(Some(timestamp));
            }
            ControlFlow::Continue(())
        })?;

        Ok(newest)
    }
}
