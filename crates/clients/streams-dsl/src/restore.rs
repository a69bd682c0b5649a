//! Restores a store from its changelog.
//!
//! The changelogs use the Kafka Streams formats, so a Java application's stores can be restored too. Changes are
//! applied in their original order, and applying one twice is harmless.

use crate::datum::DeserializationError;
use crate::operators::suppress;
use crate::runtime::changelog_form::{ChangelogFormat, WindowChangelogFormat};
use crate::runtime::graph::StoreSpec;
use crate::runtime::state::{version, version_of};
use crate::store::Rows;
use crate::window::split;
use types::Timestamp;

/// Applies a changelog record.
pub(crate) fn restore(
    spec: &StoreSpec,
    rows: &mut Rows,
    clocks: &mut [i64],
    key: &[u8],
    value: Option<&[u8]>,
    at: Timestamp,
) -> Result<(), DeserializationError> {
    let time = at.0.to_be_bytes();
    match spec.form {
        ChangelogFormat::Timed => put(rows, key, value, &time),
        ChangelogFormat::Plain => put(rows, key, value, &[]),
        ChangelogFormat::Versions { seen } => {
            clocks[seen] = clocks[seen].max(at.0);
            put(rows, &version(key, at), Some(&version_of(value)), &[]);
        }
        ChangelogFormat::Segments(segments, form) => {
            let (key, time_of_row, rest) = match form {
                WindowChangelogFormat::Sessions => {
                    let (before, [end, start]) = split(key)?;
                    (before, end, start.to_be_bytes().to_vec())
                }
                WindowChangelogFormat::Windows | WindowChangelogFormat::Events { .. } => {
                    let short = || DeserializationError("window key is too short: missing sequence number".to_owned());
                    let (windowed, number) = key.split_last_chunk::<4>().ok_or_else(short)?;
                    let (before, [start]) = split(windowed)?;
                    (before, start, number.to_vec())
                }
            };
            if let WindowChangelogFormat::Events { number } = form {
                let last = u32::from_be_bytes(rest[..].try_into().expect("a sequence number is 4 bytes"));
                clocks[number] = i64::from(last);
            }
            if value.is_some() {
                segments.see(clocks, time_of_row);
            }
            let before = if matches!(form, WindowChangelogFormat::Windows) { &time[..] } else { &[] };
            put(rows, &segments.row(key, time_of_row, &rest), value, before);
        }
        ChangelogFormat::HeldBack => suppress::restore(rows, key, value)?,
    }
    Ok(())
}

fn put(rows: &mut Rows, key: &[u8], value: Option<&[u8]>, before: &[u8]) {
    match value {
        Some(value) => rows.put(key, Some(&[before, value])),
        None => rows.put(key, None),
    }
}
