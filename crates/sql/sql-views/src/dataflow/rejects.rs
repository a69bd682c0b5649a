//! The rows that a view leaves out, because an expression fails for them.

use super::Delta;
use crate::error::RunResult;
use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};
use sql_batch::BatchError;
use std::collections::BTreeMap;

/// The maximum length of a value or an error message in a dead letter, in characters.
const TEXT_CHARS_MAX: usize = 200;

/// The rejected rows of one batch.
#[derive(Default)]
pub(crate) struct Rejects(BTreeMap<Reject, i64>);

/// A rejected row.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reject {
    /// The position of the row's record in the batch that was read from a source, if it has only one.
    pub(crate) origin: Option<u32>,
    pub(crate) sqlstate: &'static str,
    /// A JSON object with the error message and the values of the row.
    pub(crate) details: String,
}

impl Rejects {
    /// Records that the row at position `row` of `delta` failed with `error`. The row's weight is added up, so a row
    /// that is added and then removed cancels.
    pub(crate) fn add(&mut self, delta: &Delta, row: usize, error: BatchError) -> RunResult<()> {
        let options = FormatOptions::default();

        let mut values = Vec::new();
        for column in &delta.columns {
            let is_null = column
                .logical_nulls()
                .is_some_and(|nulls| nulls.is_null(row));
            let text = ArrayFormatter::try_new(column, &options)?
                .value(row)
                .to_string();
            values.push((!is_null).then(|| shorten(&text)));
        }

        let details = serde_json::json!({ "error": shorten(&error.message), "row": values });
        let reject = Reject {
            origin: delta.origins.get(row).copied(),
            sqlstate: error.sqlstate,
            details: details.to_string(),
        };
        *self.0.entry(reject).or_default() += delta.weights[row];
        Ok(())
    }

    /// Returns the rows that the batch has added. A row that it removes was reported when it was added.
    pub(crate) fn into_added(self) -> impl Iterator<Item = Reject> {
        self.0
            .into_iter()
            .filter(|(_, weight)| *weight > 0)
            .map(|(reject, _)| reject)
    }
}

fn shorten(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}
