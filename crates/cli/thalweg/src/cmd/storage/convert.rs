//! `thalweg storage convert`: rewrites the messages in format v0 or v1 of a log directory as v2 batches.
//!
//! Each segment is replaced atomically, so an interrupted conversion can be repeated. Everything that is not an intact
//! legacy message is copied unchanged.

use super::write_ahead::{lock_log_dir, warn_if_not_replayed};
use crate::cmd::storage::node_files::path_error;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_thousands};
use partition_log::{RealDisk, forget_segment_size, parse_file_name, parse_partition_dir};
use record::{BATCH_OVERHEAD, BatchHeader, LegacyMessage};
use serde_json::json;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

/// The largest segment whose positions fit in an offset index, in bytes.
const MAX_SEGMENT_BYTES: u64 = i32::MAX as u64;

/// Whether the command changes files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    DryRun,
    Convert,
}

/// The result of reading one segment.
#[derive(Debug, Default, PartialEq, Eq)]
struct SegmentSummary {
    legacy_records: u64,
    /// The size of the segment after its conversion, in bytes.
    converted_bytes: u64,
    /// The position from which the segment has neither a batch nor an intact legacy message.
    unreadable_from: Option<u64>,
}

/// Converts the legacy messages in all segments of a log directory, or only counts them in a dry run. Fails at the end
/// if a segment could not be converted.
pub(super) fn run(log_dir: &Path, mode: Mode, format: OutputFormat) -> Result<(), Failure> {
    let _lock = match mode {
        Mode::DryRun => {
            warn_if_not_replayed(&[log_dir]);
            None
        }
        Mode::Convert => Some(lock_log_dir(log_dir)?),
    };

    let totals = process_segments(list_segments(log_dir)?, mode);
    let ConversionTotals {
        segment_count,
        record_count,
        failure_count,
    } = totals;

    let verb = match mode {
        Mode::DryRun => "would convert",
        Mode::Convert => "converted",
    };
    let text = format!(
        "{verb} {} records in {} segments to message format v2",
        format_thousands(record_count),
        format_thousands(segment_count)
    );
    let result = json!({
        "dry_run": mode == Mode::DryRun, "records": record_count, "segments": segment_count,
    });
    output::print_result(format, result, &text)?;

    match failure_count {
        0 => Ok(()),
        _ => Err(Failure::msg(format!(
            "{failure_count} other segments cannot be converted"
        ))),
    }
}

#[derive(Default)]
struct ConversionTotals {
    /// The number of segments with legacy messages.
    segment_count: u64,
    record_count: u64,
    failure_count: usize,
}

/// Processes each segment, even after a failure, and prints the problems.
fn process_segments(segments: impl IntoIterator<Item = PathBuf>, mode: Mode) -> ConversionTotals {
    let mut totals = ConversionTotals::default();

    for segment in segments {
        let summary = match process_segment(&segment, mode) {
            Ok(summary) => summary,
            Err(error) => {
                eprintln!("thalweg: {}: {error}", segment.display());
                totals.failure_count += 1;
                continue;
            }
        };
        if let Some(position) = summary.unreadable_from {
            eprintln!(
                "thalweg: {} is incomplete or corrupt from byte {position}; that part stays unchanged",
                segment.display()
            );
        }

        if summary.legacy_records > 0 {
            totals.segment_count += 1;
        }
        totals.record_count += summary.legacy_records;
    }

    totals
}

fn list_segments(log_dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let partition_dirs = list_dir(log_dir, |name| parse_partition_dir(name).is_some())?;
    if partition_dirs.is_empty() {
        return Err(Failure::msg(format!(
            "{} has no partitions: specify a directory from log.dirs",
            log_dir.display()
        )));
    }

    let is_segment = |name: &str| matches!(parse_file_name(name), Some((_, "log")));
    let mut segments = Vec::new();
    for dir in partition_dirs.iter().filter(|dir| dir.is_dir()) {
        segments.extend(list_dir(dir, is_segment)?);
    }
    Ok(segments)
}

fn list_dir(dir: &Path, is_selected: fn(&str) -> bool) -> Result<Vec<PathBuf>, Failure> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).map_err(path_error(dir))? {
        let entry = entry.map_err(path_error(dir))?;
        if entry.file_name().to_str().is_some_and(is_selected) {
            paths.push(entry.path());
        }
    }

    paths.sort();
    Ok(paths)
}

/// Converts a segment without writing, to count its legacy records. Replaces it if it has any, unless in a dry run.
fn process_segment(segment: &Path, mode: Mode) -> io::Result<SegmentSummary> {
    let summary = match convert(segment, &mut io::sink()) {
        // A dry run takes no lock, so retention may have deleted the segment.
        Err(error) if error.kind() == io::ErrorKind::NotFound && mode == Mode::DryRun => {
            return Ok(SegmentSummary::default());
        }
        summary => summary?,
    };
    if summary.legacy_records == 0 {
        return Ok(summary);
    }

    if summary.converted_bytes > MAX_SEGMENT_BYTES {
        return Err(io::Error::other(
            "the segment would exceed 2 GiB in message format v2, and stays unchanged. Keep this topic on Apache \
             Kafka until retention has deleted the segment",
        ));
    }
    if mode == Mode::Convert {
        replace_segment(segment)?;
    }
    Ok(summary)
}

/// Writes the converted segment next to the original, and renames it over that. An interruption at any point leaves
/// either the old or the new segment.
fn replace_segment(segment: &Path) -> io::Result<()> {
    // After an interruption, Kafka and Thalweg both remove a file with this suffix at startup.
    let replacement = segment.with_extension("log.cleaned");
    let original = fs::metadata(segment)?;

    let mut writer = BufWriter::new(File::create(&replacement)?);
    convert(segment, &mut writer)?;
    let file = writer.into_inner()?;

    // Retention uses the modification time of a segment whose records have no timestamps.
    file.set_modified(original.modified()?)?;
    file.set_permissions(original.permissions())?;
    file.sync_all()?;

    // The old indexes must be gone before the positions change. The next start rebuilds them.
    for suffix in ["index", "timeindex"] {
        match fs::remove_file(segment.with_extension(suffix)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    let dir_path = segment.parent().expect("a segment is in a directory");
    let dir = File::open(dir_path)?;
    dir.sync_all()?;

    // The converted file may be shorter than the segment's recorded size, which would count as damage.
    let name = segment.file_name().and_then(|name| name.to_str());
    if let Some((base, _)) = name.and_then(parse_file_name) {
        forget_segment_size(&RealDisk::default(), dir_path, base).map_err(io::Error::other)?;
    }

    fs::rename(&replacement, segment)?;
    dir.sync_all()
}

/// Writes the converted contents of a segment to `out`.
fn convert(segment: &Path, out: &mut dyn Write) -> io::Result<SegmentSummary> {
    let file = File::open(segment)?;
    let size = file.metadata()?.len();
    let mut reader = BufReader::new(file);

    let mut summary = SegmentSummary::default();
    let mut position = 0;
    while position < size {
        let Some(entry) = read_entry(&mut reader, size - position)? else {
            // Keep the unreadable rest of the file unchanged. `read_entry` has consumed part of it, so seek back.
            reader.seek(SeekFrom::Start(position))?;
            summary.converted_bytes += io::copy(&mut reader, out)?;
            summary.unreadable_from = Some(position);
            break;
        };

        let entry_len = entry.len() as u64;
        let batch = match LegacyMessage::parse(&entry) {
            // The entry is a v2 batch already.
            None => entry,
            Some(message) => {
                let invalid =
                    |error| io::Error::other(format!("message at byte {position}: {error}"));
                let batch = message.to_batch().map_err(invalid)?;
                let header = BatchHeader::parse(&batch).map_err(invalid)?;
                summary.legacy_records += u64::from(header.record_count.unsigned_abs());
                batch
            }
        };

        out.write_all(&batch)?;
        summary.converted_bytes += batch.len() as u64;
        position += entry_len;
    }

    Ok(summary)
}

/// Reads the next v2 batch or intact legacy message. Returns `None` if the `remaining_bytes` start with neither.
fn read_entry(reader: &mut BufReader<File>, remaining_bytes: u64) -> io::Result<Option<Vec<u8>>> {
    let mut entry = Vec::new();
    let head_len = (&mut *reader)
        .take(BATCH_OVERHEAD as u64)
        .read_to_end(&mut entry)?;

    // The head has the size of either a v2 batch or a legacy message.
    let batch_size = BatchHeader::parse(&entry).ok().map(|header| header.size);
    let Some(size) = batch_size.or(LegacyMessage::declared_size(&entry)) else {
        return Ok(None);
    };
    if size as u64 > remaining_bytes {
        return Ok(None);
    }

    entry.resize(size, 0);
    if size <= head_len {
        // A legacy message can be shorter than a batch header, so the head may include part of the next entry.
        let excess = head_len - size;
        reader.seek_relative(-(excess as i64))?;
    } else {
        reader.read_exact(&mut entry[head_len..])?;
    }

    let is_readable = batch_size.is_some() || LegacyMessage::parse(&entry).is_some();
    Ok(is_readable.then_some(entry))
}

#[cfg(test)]
mod tests {
    use super::{Mode, process_segment};
    use record::{BatchBuilder, BatchOptions, Batches, NewRecord};
    use std::fs::{self, File};
    use std::time::SystemTime;
    use test_util::{TempDir, legacy_message};
    use types::Offset;

    #[test]
    fn conversion_keeps_offsets_other_bytes_and_the_modification_time() {
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset: Offset(8),
            ..BatchOptions::default()
        });
        builder.append(&NewRecord::default());
        let batch = builder.build();
        let torn_write = &legacy_message(9)[..20];
        let original = [&legacy_message(3), &legacy_message(7), &batch, torn_write].concat();

        let dir = TempDir::new("convert");
        let segment = dir.join("00000000000000000003.log");
        let index = segment.with_extension("index");
        fs::write(&segment, &original).unwrap();
        fs::write(&index, [0; 8]).unwrap();
        let file = File::options().write(true).open(&segment).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();

        let planned = process_segment(&segment, Mode::DryRun).unwrap();
        assert_eq!(planned.legacy_records, 2);
        assert_eq!(fs::read(&segment).unwrap(), original);

        assert_eq!(process_segment(&segment, Mode::Convert).unwrap(), planned);

        let converted = fs::read(&segment).unwrap();
        let batches = Batches::new(&converted).map_while(Result::ok);
        let offsets = Vec::from_iter(batches.map(|batch| batch.header.base_offset.0));
        assert_eq!(offsets, [3, 7, 8]);
        assert!(converted.ends_with(&[&batch, torn_write].concat()));
        assert!(!index.exists());
        let modified = fs::metadata(&segment).unwrap().modified().unwrap();
        assert_eq!(modified, SystemTime::UNIX_EPOCH);

        let repeated = process_segment(&segment, Mode::Convert).unwrap();
        assert_eq!(repeated.legacy_records, 0);
    }
}
