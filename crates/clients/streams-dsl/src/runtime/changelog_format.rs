//! How the entries of a store are laid out in its changelog.

use crate::runtime::graph::StoreSpec;
use crate::runtime::state::{Segments, split_row_key};

/// How a store's rows are derived from its changelog records.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ChangelogFormat {
    /// The row is the record's timestamp followed by its value.
    Timestamped,
    /// The row is the record's value.
    Plain,
    /// The row is a version at the record's timestamp.
    Versions {
        observed_time_clock: usize,
    },
    Segments(Segments, WindowChangelogFormat),
    /// The rows are a suppression buffer.
    SuppressionBuffer,
}

/// The suffix of a windowed changelog key, and how the value is stored.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WindowChangelogFormat {
    /// Window start and a sequence number of 0. The stored value is prefixed with the record's timestamp.
    Windows,
    /// Session end and start.
    Sessions,
    /// Timestamp and sequence number. The `sequence_clock` clock holds the last sequence number.
    Events { sequence_clock: usize },
}

/// Converts a table's stored row to its changelog key and value.
pub(crate) fn to_changelog_record<'r>(
    spec: &StoreSpec,
    row: &[u8],
    value: Option<&'r [u8]>,
) -> (Vec<u8>, Option<&'r [u8]>) {
    let after_time = |value: &'r [u8]| &value[8..];
    match spec.changelog_format {
        ChangelogFormat::Timestamped => (row.to_vec(), value.map(after_time)),
        ChangelogFormat::Segments(_, form) => {
            let (key, time, rest) = split_row_key(row);
            let key = [key, &time.to_be_bytes(), rest].concat();
            (key, if matches!(form, WindowChangelogFormat::Windows) { value.map(after_time) } else { value })
        }
        ChangelogFormat::Plain | ChangelogFormat::Versions { .. } | ChangelogFormat::SuppressionBuffer => {
            (row.to_vec(), value)
        }
    }
}
