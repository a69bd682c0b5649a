//! `thalweg storage verify`: checks every batch, record and index entry in a log directory. Read-only.

use super::files::{RecordKind, base_offset, infer_content};
use super::{batch_scan, path_error};
use cli_common::options::OutputFormat;
use cli_common::output::{Failure, format_bytes, format_thousands, print_line};
use cli_common::progress::Progress;
use partition_log::{OffsetEntry, ProducerStates, TimeEntry, TxnEntry};
use protocol::metadata_record::MetadataRecord;
use record::BatchView;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Batches that decompress to more than this are rejected.
const MAX_DECOMPRESSED_BYTES: usize = 1 << 30;

#[derive(Default)]
struct VerifyReport {
    segments: u64,
    batches: u64,
    records: u64,
    bytes: u64,
    errors: Vec<String>,
    progress: Option<Progress>,
}

pub(super) fn run(path: &Path, format: OutputFormat) -> Result<(), Failure> {
    super::write_ahead::warn_if_not_replayed(&[path]);

    let dirs = dirs_to_verify(path)?;
    let progress = Some(Progress::bytes("verifying", estimate_bytes(path, &dirs)));
    let mut found = VerifyReport {
        progress,
        ..VerifyReport::default()
    };
    for dir in dirs {
        verify_dir(&dir, &mut found)?;
    }
    if path.is_file() {
        verify_segment(path, None, &mut found)?;
    }
    found.progress = None;
    if found.segments == 0 {
        let message = "has no segments to verify: specify a log directory, a partition directory or a segment";
        return Err(Failure::msg(format!("{} {message}", path.display())));
    }
    match format {
        OutputFormat::Json => print_line(json!({
            "segments": found.segments, "batches": found.batches, "records": found.records, "bytes": found.bytes,
            "errors": found.errors,
        }))?,
        OutputFormat::Text => {
            found.errors.iter().try_for_each(print_line)?;
            print_line(format_args!(
                "{} segments, {} batches, {} records, {}",
                format_thousands(found.segments),
                format_thousands(found.batches),
                format_thousands(found.records),
                format_bytes(found.bytes)
            ))?;
        }
    }
    match found.errors.len() {
        0 => Ok(()),
        count => Err(Failure::msg(format!(
            "{} has {count} errors",
            path.display()
        ))),
    }
}

/// Returns the size of the segments to verify. Unreadable files are skipped, because the verification reports them.
fn estimate_bytes(path: &Path, dirs: &[PathBuf]) -> u64 {
    let entries = dirs
        .iter()
        .filter_map(|dir| std::fs::read_dir(dir).ok())
        .flatten()
        .flatten();
    let files = entries
        .map(|entry| entry.path())
        .chain(path.is_file().then(|| path.to_owned()));
    let segments = files.filter(|file| {
        file.extension()
            .is_some_and(|kind| kind == "log" || kind == "checkpoint")
    });
    segments
        .filter_map(|file| file.metadata().ok())
        .map(|metadata| metadata.len())
        .sum()
}

/// Returns the directories to check: the subdirectories of `path`, and `path` itself if it contains segments.
fn dirs_to_verify(path: &Path) -> Result<Vec<PathBuf>, Failure> {
    if path.is_file() {
        return Ok(Vec::new());
    }
    let mut dirs = Vec::new();
    for entry in std::fs::read_dir(path).map_err(path_error(path))? {
        let entry = entry.map_err(path_error(path))?.path();
        if entry.is_dir() {
            dirs.push(entry);
        } else if entry
            .extension()
            .is_some_and(|extension| extension == "log")
            && !dirs.contains(&path.to_owned())
        {
            dirs.push(path.to_owned());
        }
    }
    dirs.sort();
    Ok(dirs)
}

fn verify_dir(dir: &Path, found: &mut VerifyReport) -> Result<(), Failure> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(path_error(dir))? {
        files.push(entry.map_err(path_error(dir))?.path());
    }
    files.sort();
    let mut next_offset = None;
    for file in &files {
        match file.extension().and_then(|extension| extension.to_str()) {
            Some("log") => next_offset = verify_segment(file, next_offset, found)?,
            Some("checkpoint") => {
                verify_segment(file, None, found)?;
            }
            Some("snapshot") => {
                let bytes = std::fs::read(file).map_err(path_error(file))?;
                if ProducerStates::from_snapshot(&bytes).is_none() {
                    found
                        .errors
                        .push(format!("{}: invalid checksum or length", file.display()));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Verifies a segment and its indexes, and adds any problems to `found`. Returns the offset that follows the segment's
/// last record.
fn verify_segment(
    path: &Path,
    previous_end: Option<i64>,
    found: &mut VerifyReport,
) -> Result<Option<i64>, Failure> {
    let metadata = infer_content(path) == RecordKind::Metadata;
    let snapshot = path
        .extension()
        .is_some_and(|extension| extension == "checkpoint");
    let mut next = if snapshot {
        0
    } else {
        base_offset(path).max(previous_end.unwrap_or(0))
    };
    let mut positions = BTreeSet::new();
    let mut scratch = Vec::new();
    found.segments += 1;
    if !snapshot && previous_end.is_some_and(|end| end > base_offset(path)) {
        found.errors.push(format!(
            "{}: base offset overlaps the previous segment",
            path.display()
        ));
    }
    let walked = batch_scan::for_each_batch(path, |position, batch| {
        positions.insert((position, batch.header.last_offset().0));
        found.batches += 1;
        found.bytes += batch.header.size as u64;
        if let Some(progress) = &found.progress {
            progress.set(found.bytes);
        }
        if batch.header.base_offset.0 < next {
            let offset = batch.header.base_offset;
            found.errors.push(format!(
                "{} at position {position}: offset {offset} is out of order after {}",
                path.display(),
                next - 1
            ));
        }
        next = next.max(batch.header.next_offset().0);
        match verify_batch(batch, metadata, &mut scratch) {
            Ok(records) => found.records += records,
            Err(error) => found.errors.push(format!(
                "{} at position {position}: {error}",
                path.display()
            )),
        }
        Ok::<(), Failure>(())
    });
    if let Some(broken) = walked.map_err(path_error(path))?? {
        found.errors.push(format!(
            "{} at position {}: {}",
            path.display(),
            broken.position,
            broken.reason
        ));
    }
    if !snapshot {
        verify_indexes(path, &positions, found)?;
    }
    Ok(Some(next))
}

fn verify_batch(
    batch: &BatchView<'_>,
    metadata: bool,
    scratch: &mut Vec<u8>,
) -> Result<u64, String> {
    batch.verify_crc().map_err(|error| error.to_string())?;
    let mut records = 0;
    let mut previous = batch.header.base_offset.0 - 1;
    for record in batch
        .records(scratch, MAX_DECOMPRESSED_BYTES)
        .map_err(|error| error.to_string())?
    {
        let record = record.map_err(|error| error.to_string())?;
        if record.offset.0 <= previous || record.offset.0 > batch.header.last_offset().0 {
            return Err(format!(
                "record offset {} is out of order or outside its batch",
                record.offset
            ));
        }
        previous = record.offset.0;
        records += 1;
        if metadata && !batch.header.is_control() {
            MetadataRecord::decode_frame(record.value.unwrap_or_default()).map_err(|error| {
                format!(
                    "the metadata record at offset {} cannot be read: {error}",
                    record.offset
                )
            })?;
        }
    }
    Ok(records)
}

fn verify_indexes(
    log: &Path,
    positions: &BTreeSet<(u64, i64)>,
    found: &mut VerifyReport,
) -> Result<(), Failure> {
    let base = base_offset(log);
    let read = |extension: &str| {
        let path = log.with_extension(extension);
        match std::fs::read(&path) {
            Ok(bytes) => Ok(Some((path, bytes))),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(path_error(&path)(error)),
        }
    };
    let mut check_truncated = |path: &Path, bytes: &[u8], entry_bytes: usize| {
        let left = bytes.len() % entry_bytes;
        if left > 0 {
            found.errors.push(format!(
                "{}: truncated last entry ({left} of {entry_bytes} bytes)",
                path.display()
            ));
        }
    };
    if let Some((path, bytes)) = read("txnindex")? {
        check_truncated(&path, &bytes, TxnEntry::SIZE);
    }
    let (offsets, times) = (read("index")?, read("timeindex")?);
    offsets
        .iter()
        .for_each(|(path, bytes)| check_truncated(path, bytes, OffsetEntry::SIZE_BYTES));
    times
        .iter()
        .for_each(|(path, bytes)| check_truncated(path, bytes, TimeEntry::SIZE_BYTES));
    if let Some((path, bytes)) = offsets {
        for entry in OffsetEntry::parse_all(&bytes) {
            // An all-zero entry is not corruption: it is unused space in a preallocated index.
            let empty = entry.relative_offset == 0 && entry.position == 0;
            let at = u64::try_from(entry.position).unwrap_or(u64::MAX);
            let offset = base + i64::from(entry.relative_offset);
            let batch = positions
                .range((at, i64::MIN)..)
                .next()
                .filter(|(position, _)| *position == at);
            if !empty && batch.is_none_or(|(_, last)| *last < offset) {
                found.errors.push(format!(
                    "{}: the index maps offset {offset} to position {at}, but no batch at that position contains it",
                    path.display()
                ));
            }
        }
    }
    if let Some((path, bytes)) = times {
        let end = positions.last().map_or(base - 1, |(_, last)| *last);
        for entry in TimeEntry::parse_all(&bytes) {
            let offset = base + i64::from(entry.relative_offset);
            if entry.timestamp.0 > 0 && offset > end {
                found.errors.push(format!(
                    "{}: offset {offset} is after the end of its segment",
                    path.display()
                ));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
