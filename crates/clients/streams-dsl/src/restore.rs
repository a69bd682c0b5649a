//! Restores a store from its changelog.
//!
//! The changelogs use the Kafka Streams formats, so a Java application's stores can be restored too. Changes are
//! applied in their original order, and applying one twice is harmless.

use crate::datum::DeserializationError;
use crate::operators::suppress;
use crate::runtime::changelog_format::{ChangelogFormat, WindowChangelogFormat};
use crate::runtime::graph::StoreSpec;
use crate::runtime::state::{encode_version, version_row_key};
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
    at: Timestamp,
) -> Result<(), DeserializationError> {
    let time = at.0.to_be_bytes();
    match spec.changelog_format {
        ChangelogFormat::Timestamped => put_with_value_prefix(rows, key, value, &time),
        ChangelogFormat::Plain => put_with_value_prefix(rows, key, value, &[]),
        ChangelogFormat::Versions {
            observed_time_clock_index,
        } => {
            clocks[observed_time_clock_index] = clocks[observed_time_clock_index].max(at.0);
            put_with_value_prefix(
                rows,
                &version_row_key(key, at),
                Some(&encode_version(value)),
                &[],
            );
        }
        ChangelogFormat::Segments(segments, form) => {
            let (key, time_of_row, rest) = match form {
                WindowChangelogFormat::Sessions => {
                    let (before, [end, start]) = split_windowed_key(key)?;
                    (before, end, start.to_be_bytes().to_vec())
                }
                WindowChangelogFormat::Windows { .. } | WindowChangelogFormat::Events { .. } => {
                    let short = || {
                        DeserializationError(
                            "window key is too short: missing sequence number".to_owned(),
                        )
                    };
                    let (windowed, sequence_clock) =
                        key.split_last_chunk::<4>().ok_or_else(short)?;
                    let (before, [start]) = split_windowed_key(windowed)?;
                    (before, start, sequence_clock.to_vec())
                }
            };
            if let WindowChangelogFormat::Events { sequence_clock } = form {
                let last =
                    u32::from_be_bytes(rest[..].try_into().expect("a sequence number is 4 bytes"));
                clocks[sequence_clock] = i64::from(last);
            }
            if value.is_some() {
                segments.observe_timestamp(clocks, time_of_row);
            }
            let before = if matches!(form, WindowChangelogFormat::Windows { .. }) {
                &time[..]
            } else {
                &[]
            };
            put_with_value_prefix(
                rows,
                &segments.row_key(key, time_of_row, &rest),
                value,
                before,
            );
        }
        ChangelogFormat::SuppressionBuffer => suppress::restore_buffered_change(rows, key, value)?,
    }
    Ok(())
}

fn put_with_value_prefix(
    rows: &mut TransactionalStore,
    key: &[u8],
    value: Option<&[u8]>,
    before: &[u8],
) {
    match value {
        Some(value) => rows.put(key, Some(&[before, value])),
        None => rows.put(key, None),
    }
}
