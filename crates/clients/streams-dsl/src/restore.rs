//! Restores a store from its changelog.
//!
//! The changelogs use the Kafka Streams formats, so a Java application's stores can be restored too. Changes are
//! applied in their original order, and applying one twice is harmless.

use crate::datum::DeserializationError;
use crate::operators::suppress;
use crate::runtime::changelog_format::{ChangelogFormat, WindowChangelogFormat};
use crate::runtime::graph::StoreSpec;
use crate::runtime::state::{SegmentedStore, encode_version, version_row_key};
use crate::store::TransactionalStore;
use crate::window::split_windowed_key;
use types::Timestamp;

/// Applies a changelog record.
pub(crate) fn restore_changelog_record(
    spec: &StoreSpec,
    rows: &mut TransactionalStore,
    clocks: &mut [i64],
    key: &[u8],
    value: Option<&[u8]>,
    timestamp: Timestamp,
) -> Result<(), DeserializationError> {
    match spec.changelog_format {
        ChangelogFormat::Timestamped => {
            put_with_value_prefix(rows, key, value, &timestamp.0.to_be_bytes())
        }
        ChangelogFormat::Plain => put_with_value_prefix(rows, key, value, &[]),
        ChangelogFormat::Versions {
            observed_time_clock_index,
        } => {
            let observed_time = &mut clocks[observed_time_clock_index];
            *observed_time = timestamp.0.max(*observed_time);

            let version = encode_version(value);
            rows.put(&version_row_key(key, timestamp), Some(&[&version]));
        }
        ChangelogFormat::Segments(segments, format) => {
            let (row, row_time) = restore_window_key(segments, format, clocks, key)?;
            if value.is_some() {
                segments.observe_timestamp(clocks, row_time);
            }

            // A window's row starts with its timestamp, which the changelog has as the record's timestamp.
            let prefix: &[u8] = match format {
                WindowChangelogFormat::Windows { .. } => &timestamp.0.to_be_bytes(),
                WindowChangelogFormat::Sessions | WindowChangelogFormat::Events { .. } => &[],
            };
            put_with_value_prefix(rows, &row, value, prefix);
        }
        ChangelogFormat::SuppressionBuffer => suppress::restore_buffered_change(rows, key, value)?,
    }

    Ok(())
}

/// Converts the changelog key of a windowed store to the row's key and the timestamp that it is stored under. For a
/// store of events, also restores the last sequence number.
fn restore_window_key(
    segments: SegmentedStore,
    format: WindowChangelogFormat,
    clocks: &mut [i64],
    changelog_key: &[u8],
) -> Result<(Vec<u8>, i64), DeserializationError> {
    if matches!(format, WindowChangelogFormat::Sessions) {
        let (key, [end, start]) = split_windowed_key(changelog_key)?;
        return Ok((segments.row_key(key, end, &start.to_be_bytes()), end));
    }

    let Some((windowed_key, sequence_number)) = changelog_key.split_last_chunk::<4>() else {
        let reason = "window key is too short: missing sequence number";
        return Err(DeserializationError(reason.to_owned()));
    };
    let (key, [start]) = split_windowed_key(windowed_key)?;

    if let WindowChangelogFormat::Events { sequence_clock } = format {
        clocks[sequence_clock] = i64::from(u32::from_be_bytes(*sequence_number));
    }

    Ok((segments.row_key(key, start, sequence_number), start))
}

fn put_with_value_prefix(
    rows: &mut TransactionalStore,
    key: &[u8],
    value: Option<&[u8]>,
    prefix: &[u8],
) {
    match value {
        Some(value) => rows.put(key, Some(&[prefix, value])),
        None => rows.put(key, None),
    }
}
