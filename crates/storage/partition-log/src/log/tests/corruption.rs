//! Truncates every file of a small log at every byte and flips every bit. A log that opens must return exactly what was
//! written, or fail the read.
//!
//! As in Kafka, a batch's CRC does not cover its base offset and leader epoch, so those bits are not flipped in
//! segments.

use super::{PARTITION_DIR, append_batch, log_options};
use crate::{Disk, FaultyMemDisk, Log, LogOptions, OpenMode, ReadError};
use record::Batches;
use std::path::Path;
use std::sync::Arc;
use types::{Offset, Timestamp};

/// Number of records in the log.
const RECORD_COUNT: i64 = 18;

/// The last segment's name.
const LAST_SEGMENT_NAME: &str = "00000000000000000012";

/// Names and contents of the files of a three-segment log.
type LogFileContents = Vec<(String, Vec<u8>)>;

fn sample_log_files(closed: bool) -> LogFileContents {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new("/d")).unwrap();
    let small = |log: &mut Log| {
        log.reconfigure(crate::LogConfig {
            index_interval_bytes: 100,
            ..log.config().clone()
        })
    };
    let mut log = Log::create(Arc::new(disk.clone()), log_options(false)).unwrap();
    small(&mut log);
    for segment in 0..3 {
        for _ in 0..3 {
            append_batch(&mut log, 2, 10);
        }
        if segment < 2 {
            log.roll().unwrap();
        }
    }
    if closed {
        log.close().unwrap();
    }
    drop(log);
    let files = disk.list_entries(Path::new(PARTITION_DIR)).unwrap();
    files
        .into_iter()
        .map(|e| {
            (
                e.name.clone(),
                disk.read(&Path::new(PARTITION_DIR).join(&e.name))
                    .unwrap()
                    .unwrap(),
            )
        })
        .collect()
}

/// Opens a log from `files`, with one file's contents replaced.
fn open_with_changed_file(
    files: &LogFileContents,
    changed: (usize, &[u8]),
    clean: bool,
    recovery_point: i64,
) -> Result<Log, crate::LogError> {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(Path::new(PARTITION_DIR)).unwrap();
    for (at, (name, bytes)) in files.iter().enumerate() {
        let bytes = if at == changed.0 { changed.1 } else { bytes };
        disk.open(&Path::new(PARTITION_DIR).join(name), OpenMode::Truncate)
            .unwrap()
            .write_all_at(&[bytes], 0)
            .unwrap();
    }
    let options = LogOptions {
        recovery_point: Offset(recovery_point),
        ..log_options(clean)
    };
    Log::open(Arc::new(disk), options).map(|(log, _)| log)
}

/// Reads values from `from` onward like a consumer that verifies CRCs. Returns `None` if it finds corruption.
fn read_from(log: &mut Log, from: Offset) -> Option<Vec<i64>> {
    let (mut at, mut values) = (from, Vec::new());
    while at < log.log_end() {
        let slice = log.read(at, log.log_end(), 1 << 20, true).ok()?;
        let bytes = log.read_slice(&slice).ok()?;
        let before = at;
        for batch in Batches::new(&bytes) {
            let batch = batch.ok()?;
            batch.verify_crc().ok()?;
            let mut scratch = Vec::new();
            for record in batch.records(&mut scratch, 1 << 20).ok()? {
                let record = record.ok()?;
                if record.offset >= at {
                    values.push(std::str::from_utf8(record.value?).ok()?.parse().ok()?);
                }
            }
            at = batch.header.next_offset();
        }
        if at == before {
            return None;
        }
    }
    Some(values)
}

/// Counts the outcomes of the injected corruptions: reported when the log was opened, detected by a read, truncated by
/// recovery, or harmless.
#[derive(Debug, Default, PartialEq, Eq)]
struct CorruptionCounts {
    reported_on_open: u32,
    found_on_read: u32,
    truncated: u32,
    harmless: u32,
}

impl CorruptionCounts {
    /// If the log opened successfully, checks that it extends at least to offset `least` and returns only the values
    /// that were written. Also counts the outcome.
    fn check_and_count_outcome(
        &mut self,
        opened: Result<Log, crate::LogError>,
        least: i64,
        context: &str,
    ) {
        let Ok(mut log) = opened else {
            self.reported_on_open += 1;
            return;
        };
        let (start, end) = (log.log_start().0, log.log_end().0);
        assert!(
            start == 0 && (least..=RECORD_COUNT).contains(&end),
            "{context}: the log spans offsets {start} to {end}"
        );
        let mut is_found = false;
        for from in 0..end {
            match read_from(&mut log, Offset(from)) {
                None => is_found = true,
                Some(values) => assert_eq!(
                    values,
                    (from..end).collect::<Vec<_>>(),
                    "{context}: from {from}"
                ),
            }
        }
        for value in 0..end {
            // A timestamp lookup must return the first matching record or fail.
            if let Ok(at) = log.offset_for_timestamp(Timestamp(1_000 + value)) {
                let at = at.map(|at| at.offset.0);
                assert!(
                    at == Some(value) || is_found,
                    "{context}: the timestamp lookup for {value} returned {at:?}"
                );
            }
        }
        match (is_found, end == RECORD_COUNT) {
            (true, _) => self.found_on_read += 1,
            (false, false) => self.truncated += 1,
            (false, true) => self.harmless += 1,
        }
    }
}

/// Returns whether corruption of this byte can be detected by a checksum or an ordering check.
fn is_detectable(name: &str, bytes: &[u8], at: usize) -> bool {
    if !name.ends_with(".log") {
        return true;
    }
    let mut batch = 0;
    loop {
        let len =
            12 + u32::from_be_bytes(bytes[batch + 8..batch + 12].try_into().unwrap()) as usize;
        if at < batch + len {
            // Corruption of the last offset delta in the log's final batch is undetectable here. Opening the log uses
            // that field without verifying the batch's CRC, which is checked only on read.
            let is_last = name.starts_with(LAST_SEGMENT_NAME) && batch + len == bytes.len();
            let at = at - batch;
            return !((0..8).contains(&at)
                || (12..16).contains(&at)
                || is_last && (23..27).contains(&at));
        }
        batch += len;
    }
}

fn try_all_corruptions(
    clean: bool,
    recovery_point: i64,
    least: impl Fn(&str) -> i64,
) -> CorruptionCounts {
    let files = sample_log_files(clean);
    let mut seen = CorruptionCounts::default();
    for (number, (name, bytes)) in files.iter().enumerate() {
        for at in 0..bytes.len() {
            let context = format!("{name} truncated at {at}");
            seen.check_and_count_outcome(
                open_with_changed_file(&files, (number, &bytes[..at]), clean, recovery_point),
                least(name),
                &context,
            );
            if !is_detectable(name, bytes, at) {
                continue;
            }
            for bit in 0..8 {
                let mut turned = bytes.clone();
                turned[at] ^= 1 << bit;
                let context = format!("{name} byte {at} bit {bit}");
                seen.check_and_count_outcome(
                    open_with_changed_file(&files, (number, &turned), clean, recovery_point),
                    least(name),
                    &context,
                );
            }
        }
    }
    seen
}

#[test]
fn corruption_above_recovery_point_is_truncated_or_reported() {
    let seen = try_all_corruptions(false, 0, |name| {
        if name.ends_with(".log") {
            0
        } else {
            RECORD_COUNT
        }
    });
    assert!(
        seen.truncated > 1_000 && seen.harmless > 100 && seen.found_on_read == 0,
        "{seen:?}"
    );
}

#[test]
fn corruption_below_recovery_point_is_reported_or_harmless() {
    let seen = try_all_corruptions(false, RECORD_COUNT, |_| RECORD_COUNT);
    assert!(
        seen.truncated == 0 && seen.reported_on_open > 500,
        "{seen:?}"
    );
}

#[test]
fn corruption_is_never_read_as_valid_after_clean_shutdown() {
    let seen = try_all_corruptions(true, RECORD_COUNT, |_| RECORD_COUNT);
    assert!(
        seen.truncated == 0
            && seen.found_on_read + seen.reported_on_open > 1_000
            && seen.harmless > 100,
        "{seen:?}"
    );
}

/// Regression test: the read skipped the batch, or the rest of its segment, like a gap that compaction had left.
#[test]
fn read_at_a_batch_with_a_corrupt_base_offset_fails() {
    let files = sample_log_files(true);
    let name = "00000000000000000006.log";
    let at = files.iter().position(|(found, _)| found == name).unwrap();
    let batch_len = files[at].1.len() / 3;

    for (batch, offset) in [(0, 6_i64), (1, 8), (2, 10)] {
        for wrong_offset in [offset - 4, offset + 1, offset + 4, offset + (1 << 20)] {
            let mut bytes = files[at].1.clone();
            bytes[batch * batch_len..][..8].copy_from_slice(&wrong_offset.to_be_bytes());

            let mut log = open_with_changed_file(&files, (at, &bytes), true, RECORD_COUNT).unwrap();
            let read = log.read(Offset(offset), log.log_end(), 1 << 20, true);
            assert!(
                matches!(read, Err(ReadError::Corrupt(_))),
                "{offset} became {wrong_offset}"
            );
        }
    }
}
