//! How the entries of a store are laid out in its changelog.

use crate::runtime::graph::StoreSpec;
use crate::runtime::state::{SegmentedStore, split_row_key, without_timestamp};

/// How a store's rows are derived from its changelog records.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ChangelogFormat {
    /// The stored value is the changelog record's timestamp followed by the record's value.
    Timestamped,
    /// The stored value is the changelog record's value, unchanged.
    Plain,
    /// Each changelog record is stored as one version of its key, valid from the record's timestamp.
    Versions {
        observed_time_clock_index: usize,
    },
    Segments(SegmentedStore, WindowChangelogFormat),
    /// The changelog records are the entries of a suppression buffer.
    SuppressionBuffer,
}

/// The changelog formats of windowed stores. They differ in what follows the record key in the changelog key, and in
/// how the value is stored.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WindowChangelogFormat {
    /// The changelog key ends with the window start and a sequence number of 0. The stored value is prefixed with the
    /// record's timestamp.
    Windows { size_ms: i64 },
    /// The changelog key ends with the session's end time followed by its start time.
    Sessions,
    /// The changelog key ends with the event's timestamp and a sequence number. `sequence_clock` is the index of the
    /// entry in `TaskContext::operator_clocks` that holds the last sequence number used.
    Events { sequence_clock: usize },
}

/// Converts a table's stored row to its changelog key and value.
pub(crate) fn to_changelog_record<'r>(
    spec: &StoreSpec,
    row: &[u8],
    value: Option<&'r [u8]>,
) -> (Vec<u8>, Option<&'r [u8]>) {
    match spec.changelog_format {
        ChangelogFormat::Timestamped => (row.to_vec(), value.map(without_timestamp)),
        ChangelogFormat::Segments(_, window_format) => {
            let (key, time, suffix) = split_row_key(row);
            let changelog_key = [key, &time.to_be_bytes(), suffix].concat();

            let changelog_value = match window_format {
                WindowChangelogFormat::Windows { .. } => value.map(without_timestamp),
                WindowChangelogFormat::Sessions | WindowChangelogFormat::Events { .. } => value,
            };
            (changelog_key, changelog_value)
        }
        ChangelogFormat::Plain
        | ChangelogFormat::Versions { .. }
        | ChangelogFormat::SuppressionBuffer => (row.to_vec(), value),
    }
}
