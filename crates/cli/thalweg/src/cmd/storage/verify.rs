//! `thalweg storage verify`: checks every batch, record and index entry in a log directory. Read-only.

use super::batch_scan;
use super::files::{RecordKind, base_offset, infer_content};
use crate::cmd::storage::node_files::path_error;
use cli_common::options::OutputFormat;
use cli_common::output::{Failure, format_bytes, format_thousands, print_line};
use cli_common::progress::Progress;
use partition_log::{OffsetEntry, ProducerStates, TimeEntry, TxnEntry};
use protocol::metadata_record::MetadataRecord;
use protocol::wire::DecodeError;
use record::{BatchError, BatchView};
use serde_json::json;
use std::collections::BTreeSet;
use std::fmt;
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

/// The reason why a complete batch is invalid.
enum BatchDefect {
    Corrupt(BatchError),
    MisplacedRecord { offset: i64 },
    UnreadableMetadata { offset: i64, error: DecodeError },
}

impl From<BatchError> for BatchDefect {
    fn from(error: BatchError) -> BatchDefect {
        BatchDefect::Corrupt(error)
    }
}

impl fmt::Display for BatchDefect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BatchDefect::Corrupt(error) => write!(f, "{error}"),
            BatchDefect::MisplacedRecord { offset } => write!(
                f,
                "record offset {offset} is out of order or outside its batch"
            ),
            BatchDefect::UnreadableMetadata { offset, error } => write!(
                f,
                "the metadata record at offset {offset} cannot be read: {error}"
            ),
        }
    }
}

/// Where a batch is in its segment. Ordered by position.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct BatchLocation {
    position: u64,
    last_offset: i64,
}

/// The contents of one index of a segment.
struct IndexFile {
    path: PathBuf,
    bytes: Vec<u8>,
}

/// Verifies a log directory, a partition directory or a segment, and prints a report. Fails if it finds an error or no
/// segment.
pub(super) fn run(path: &Path, format: OutputFormat) -> Result<(), Failure> {
    super::write_ahead::warn_if_not_replayed(&[path]);

    let dirs = dirs_to_verify(path)?;
    let progress = Some(Progress::bytes("verifying", estimate_bytes(path, &dirs)));
    let mut report = VerifyReport {
        progress,
        ..VerifyReport::default()
    };

    for dir in dirs {
        verify_dir(&dir, &mut report)?;
    }
    if path.is_file() {
        verify_segment(path, None, &mut report)?;
    }
    report.progress = None;

    if report.segments == 0 {
        let message = "has no segments to verify: specify a log directory, a partition directory or a segment";
        return Err(Failure::msg(format!("{} {message}", path.display())));
    }

    print_report(&report, format)?;
    match report.errors.len() {
        0 => Ok(()),
        count => Err(Failure::msg(format!(
            "{} has {count} errors",
            path.display()
        ))),
    }
}

fn print_report(report: &VerifyReport, format: OutputFormat) -> Result<(), Failure> {
    if format == OutputFormat::Json {
        return print_line(json!({
            "segments": report.segments, "batches": report.batches, "records": report.records, "bytes": report.bytes,
            "errors": report.errors,
        }));
    }

    report.errors.iter().try_for_each(print_line)?;
    print_line(format_args!(
        "{} segments, {} batches, {} records, {}",
        format_thousands(report.segments),
        format_thousands(report.batches),
        format_thousands(report.records),
        format_bytes(report.bytes)
    ))
}

/// Returns the size of the segments to verify. Unreadable files are skipped, because the verification reports them.
fn estimate_bytes(path: &Path, dirs: &[PathBuf]) -> u64 {
    let mut files = Vec::new();
    for dir in dirs {
        if let Ok(entries) = std::fs::read_dir(dir) {
            files.extend(entries.flatten().map(|entry| entry.path()));
        }
    }
    if path.is_file() {
        files.push(path.to_owned());
    }

    let mut bytes = 0;
    for file in files {
        let has_batches = has_extension(&file, "log") || has_extension(&file, "checkpoint");
        if has_batches && let Ok(metadata) = file.metadata() {
            bytes += metadata.len();
        }
    }
    bytes
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension() == Some(extension.as_ref())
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
        } else if has_extension(&entry, "log") && !dirs.contains(&path.to_owned()) {
            dirs.push(path.to_owned());
        }
    }

    dirs.sort();
    Ok(dirs)
}

/// Verifies the segments, metadata snapshots and producer snapshots of one partition directory.
fn verify_dir(dir: &Path, report: &mut VerifyReport) -> Result<(), Failure> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(path_error(dir))? {
        files.push(entry.map_err(path_error(dir))?.path());
    }
    files.sort();

    let mut next_offset = None;
    for file in &files {
        match file.extension().and_then(|extension| extension.to_str()) {
            Some("log") => next_offset = Some(verify_segment(file, next_offset, report)?),
            Some("checkpoint") => {
                verify_segment(file, None, report)?;
            }
            Some("snapshot") => verify_producer_snapshot(file, report)?,
            _ => {}
        }
    }

    Ok(())
}

fn verify_producer_snapshot(file: &Path, report: &mut VerifyReport) -> Result<(), Failure> {
    let bytes = std::fs::read(file).map_err(path_error(file))?;
    if ProducerStates::from_snapshot(&bytes).is_none() {
        report
            .errors
            .push(format!("{}: invalid checksum or length", file.display()));
    }
    Ok(())
}

/// Verifies a segment and its indexes, and adds any problems to `report`. Returns the offset that follows the segment's
/// last record.
fn verify_segment(
    path: &Path,
    previous_end: Option<i64>,
    report: &mut VerifyReport,
) -> Result<i64, Failure> {
    report.segments += 1;

    // A metadata snapshot numbers its batches from 0, and has no indexes.
    if has_extension(path, "checkpoint") {
        let (next_offset, _) = verify_batches(path, 0, report)?;
        return Ok(next_offset);
    }

    let base = base_offset(path);
    if previous_end.is_some_and(|end| end > base) {
        report.errors.push(format!(
            "{}: base offset overlaps the previous segment",
            path.display()
        ));
    }

    let first_offset = base.max(previous_end.unwrap_or(0));
    let (next_offset, batches) = verify_batches(path, first_offset, report)?;
    verify_indexes(path, &batches, report)?;
    Ok(next_offset)
}

/// Verifies the batches of a file, which must not start before `first_offset`. Returns the offset that follows the last
/// record, and the location of each batch.
fn verify_batches(
    path: &Path,
    first_offset: i64,
    report: &mut VerifyReport,
) -> Result<(i64, BTreeSet<BatchLocation>), Failure> {
    let record_kind = infer_content(path);
    let mut next_offset = first_offset;
    let mut batches = BTreeSet::new();
    let mut scratch = Vec::new();

    let scan = batch_scan::for_each_batch(path, |position, batch| {
        let last_offset = batch.header.last_offset().0;
        batches.insert(BatchLocation {
            position,
            last_offset,
        });
        report.count_batch(batch);

        let offset = batch.header.base_offset;
        if offset.0 < next_offset {
            let reason = format!("offset {offset} is out of order after {}", next_offset - 1);
            report.add_error_at(path, position, reason);
        }
        next_offset = next_offset.max(batch.header.next_offset().0);

        match verify_batch(batch, record_kind, &mut scratch) {
            Ok(records) => report.records += records,
            Err(defect) => report.add_error_at(path, position, defect),
        }
        Ok::<(), Failure>(())
    });

    if let Some(broken) = scan.map_err(path_error(path))?? {
        report.add_error_at(path, broken.position, broken.reason);
    }
    Ok((next_offset, batches))
}

impl VerifyReport {
    fn count_batch(&mut self, batch: &BatchView<'_>) {
        self.batches += 1;
        self.bytes += batch.header.size as u64;

        if let Some(progress) = &self.progress {
            progress.set(self.bytes);
        }
    }

    fn add_error_at(&mut self, path: &Path, position: u64, reason: impl fmt::Display) {
        let error = format!("{} at position {position}: {reason}", path.display());
        self.errors.push(error);
    }
}

/// Verifies a batch's CRC and records. Returns the number of records.
fn verify_batch(
    batch: &BatchView<'_>,
    record_kind: RecordKind,
    scratch: &mut Vec<u8>,
) -> Result<u64, BatchDefect> {
    batch.verify_crc()?;

    let has_metadata_records = record_kind == RecordKind::Metadata && !batch.header.is_control();
    let mut record_count = 0;
    let mut previous_offset = batch.header.base_offset.0 - 1;

    for record in batch.records(scratch, MAX_DECOMPRESSED_BYTES)? {
        let record = record?;
        let offset = record.offset.0;
        if offset <= previous_offset || offset > batch.header.last_offset().0 {
            return Err(BatchDefect::MisplacedRecord { offset });
        }

        if has_metadata_records {
            MetadataRecord::decode_frame(record.value.unwrap_or_default())
                .map_err(|error| BatchDefect::UnreadableMetadata { offset, error })?;
        }

        previous_offset = offset;
        record_count += 1;
    }

    Ok(record_count)
}

/// Verifies the indexes of the segment `log` against its `batches`. A missing index is not an error.
fn verify_indexes(
    log: &Path,
    batches: &BTreeSet<BatchLocation>,
    report: &mut VerifyReport,
) -> Result<(), Failure> {
    if let Some(index) = IndexFile::read(log, "txnindex")? {
        index.check_last_entry(TxnEntry::SIZE, report);
    }

    let offset_index = IndexFile::read(log, "index")?;
    let time_index = IndexFile::read(log, "timeindex")?;
    if let Some(index) = &offset_index {
        index.check_last_entry(OffsetEntry::SIZE_BYTES, report);
    }
    if let Some(index) = &time_index {
        index.check_last_entry(TimeEntry::SIZE_BYTES, report);
    }

    let base = base_offset(log);
    if let Some(index) = &offset_index {
        index.check_offset_entries(base, batches, report);
    }
    if let Some(index) = &time_index {
        index.check_time_entries(base, batches, report);
    }

    Ok(())
}

impl IndexFile {
    /// Reads the index of the segment `log` that has this extension. Returns `None` if it does not exist.
    fn read(log: &Path, extension: &str) -> Result<Option<IndexFile>, Failure> {
        let path = log.with_extension(extension);
        match std::fs::read(&path) {
            Ok(bytes) => Ok(Some(IndexFile { path, bytes })),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(path_error(&path)(error)),
        }
    }

    /// Reports an index that ends with a partial entry.
    fn check_last_entry(&self, entry_bytes: usize, report: &mut VerifyReport) {
        let left = self.bytes.len() % entry_bytes;
        if left > 0 {
            report.errors.push(format!(
                "{}: truncated last entry ({left} of {entry_bytes} bytes)",
                self.path.display()
            ));
        }
    }

    /// Reports each entry of an offset index that does not point to a batch which reaches the entry's offset.
    fn check_offset_entries(
        &self,
        base: i64,
        batches: &BTreeSet<BatchLocation>,
        report: &mut VerifyReport,
    ) {
        for entry in OffsetEntry::parse_all(&self.bytes) {
            // An all-zero entry is not corruption: it is unused space in a preallocated index.
            if entry.relative_offset == 0 && entry.position == 0 {
                continue;
            }

            let position = u64::try_from(entry.position).unwrap_or(u64::MAX);
            let offset = base + i64::from(entry.relative_offset);
            if !has_batch_reaching(batches, position, offset) {
                report.errors.push(format!(
                    "{}: the index maps offset {offset} to position {position}, but no batch at that position \
                     contains it",
                    self.path.display()
                ));
            }
        }
    }

    /// Reports each entry of a time index that points past the last batch.
    fn check_time_entries(
        &self,
        base: i64,
        batches: &BTreeSet<BatchLocation>,
        report: &mut VerifyReport,
    ) {
        let last_offset = batches.last().map_or(base - 1, |batch| batch.last_offset);

        for entry in TimeEntry::parse_all(&self.bytes) {
            let offset = base + i64::from(entry.relative_offset);
            if entry.timestamp.0 > 0 && offset > last_offset {
                report.errors.push(format!(
                    "{}: offset {offset} is after the end of its segment",
                    self.path.display()
                ));
            }
        }
    }
}

/// Returns whether a batch starts at `position` and ends at or after `offset`.
fn has_batch_reaching(batches: &BTreeSet<BatchLocation>, position: u64, offset: i64) -> bool {
    let lowest_match = BatchLocation {
        position,
        last_offset: offset,
    };
    let candidate = batches.range(lowest_match..).next();

    candidate.is_some_and(|batch| batch.position == position)
}

#[cfg(test)]
mod tests;
