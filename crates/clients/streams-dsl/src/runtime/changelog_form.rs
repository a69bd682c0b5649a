//! How the entries of a store are laid out in its changelog.

use crate::runtime::graph::StoreSpec;
use crate::runtime::state::{Segments, parts};

/// How a store's rows follow from its changelog.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Form {
    /// The value after the record's time.
    Timed,
    /// As it stands there.
    Plain,
    /// A version at the record's time.
    Versions {
        seen: usize,
    },
    Segments(Segments, InChangelog),
    /// Changes that are held back.
    HeldBack,
}

/// The numbers after a key in a changelog, and how the value is kept.
#[derive(Clone, Copy, Debug)]
pub(crate) enum InChangelog {
    /// Start and a number that is 0. The value is kept after the record's time.
    Windows,
    /// End and start.
    Sessions,
    /// Time and number; the clock has the last number.
    Events { number: usize },
}

/// A row as it stands in the changelog, where it is that of a table.
pub(crate) fn logged<'r>(spec: &StoreSpec, row: &[u8], value: Option<&'r [u8]>) -> (Vec<u8>, Option<&'r [u8]>) {
    let after_time = |value: &'r [u8]| &value[8..];
    match spec.form {
        Form::Timed => (row.to_vec(), value.map(after_time)),
        Form::Segments(_, form) => {
            let (key, time, rest) = parts(row);
            let key = [key, &time.to_be_bytes(), rest].concat();
            (key, if matches!(form, InChangelog::Windows) { value.map(after_time) } else { value })
        }
        Form::Plain | Form::Versions { .. } | Form::HeldBack => (row.to_vec(), value),
    }
}
