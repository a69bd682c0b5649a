//! Writes the rows of a view to its topic.

use crate::dataflow::{Delta, EncodedRows, Groups, Rejects, append_digest};
use crate::error::{RunResult, ViewError};
use crate::plan::{Plan, ResultKey};
use crate::topology::stage_context::StageContext;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use datafusion::arrow::array::ArrayRef;
use sql_batch::{BatchError, EXACT_ROW_HEADER, ExactRowWriter, array_to_values};
use sql_planner::{Source, Value};
use streams_dsl::{Headers, Timestamp};

/// The maximum size of a row's key, value and header. With it, a record fits the default `max.message.bytes`.
const RECORD_BYTES_MAX: usize = 1_000_000;

pub(super) struct ResultWriter<'a> {
    plan: &'a Plan,
    view: &'a Source,
}

/// Serializes the values of the rows of one delta.
struct ValueEncoder<'a> {
    view: &'a Source,
    columns: Vec<Vec<Value>>,
    exact_rows: ExactRowWriter,
    /// The values of the current row.
    buffer: Vec<Value>,
}

impl<'a> ResultWriter<'a> {
    pub(super) fn new(plan: &'a Plan, view: &'a Source) -> ResultWriter<'a> {
        ResultWriter { plan, view }
    }

    /// Writes the net effect of all changes of a batch.
    pub(super) fn write_changes(
        &self,
        changes: Delta,
        rejects: &mut Rejects,
        context: &mut StageContext<'_, '_>,
    ) -> RunResult<()> {
        let now = context.wall_clock_time();

        match &self.plan.key {
            ResultKey::None => self.append(&changes, &|_| now, rejects, context),
            ResultKey::Columns(key) | ResultKey::Generated(key) => {
                let (net_changes, _) = changes.consolidate()?;
                self.upsert(&net_changes, key, rejects, context)
            }
        }
    }

    /// Writes a record without a key for each copy of each row.
    pub(super) fn append(
        &self,
        rows: &Delta,
        timestamp_of: &dyn Fn(usize) -> Timestamp,
        rejects: &mut Rejects,
        context: &mut StageContext<'_, '_>,
    ) -> RunResult<()> {
        let mut values = self.value_encoder(rows)?;

        for (row, copies) in rows.weights.iter().enumerate() {
            assert!(*copies > 0, "a view without a key should only add rows");

            let Some(content) = values.encode(row, 0)? else {
                rejects.add(rows, row, too_large())?;
                continue;
            };
            for _ in 0..*copies {
                context.forward_borrowed(
                    None,
                    &content.value,
                    timestamp_of(row),
                    &content.headers,
                )?;
            }
        }
        Ok(())
    }

    /// Writes one record for each key that has changed: its new row, or a tombstone if it has none.
    fn upsert(
        &self,
        changes: &Delta,
        key_columns: &[usize],
        rejects: &mut Rejects,
        context: &mut StageContext<'_, '_>,
    ) -> RunResult<()> {
        let key_writer = changes.writer(key_columns)?;
        let keys = EncodedRows::build(changes.len(), |row, bytes| key_writer.write_row(row, bytes));

        let rejects_null_keys =
            matches!(self.plan.key, ResultKey::Columns(_)) && !self.view.has_nullable_key();
        let mut written = Vec::new();
        for rows in Groups::of(&keys).members().iter() {
            let row = final_row(rows, &changes.weights);

            if rejects_null_keys && key_writer.has_null(row) {
                let error = BatchError::new(
                    "23502",
                    "the view's key format cannot represent NULL; use JSON",
                );
                rejects.add(changes, row, error)?;
                continue;
            }
            written.push(row as u32);
        }

        let rows = changes.take(&written)?;
        let key_values = if let ResultKey::Columns(_) = self.plan.key {
            to_values(key_columns.iter().map(|column| &rows.columns[*column]))?
        } else {
            let generated = written
                .iter()
                .map(|row| generated_key(keys.get(*row as usize)));
            vec![generated.collect()]
        };
        self.write_keyed(&rows, key_values, rejects, context)
    }

    /// Writes a record for each added row, and a tombstone for each removed one. `key_values` has the key's columns.
    fn write_keyed(
        &self,
        rows: &Delta,
        mut key_values: Vec<Vec<Value>>,
        rejects: &mut Rejects,
        context: &mut StageContext<'_, '_>,
    ) -> RunResult<()> {
        let mut values = self.value_encoder(rows)?;

        let now = context.wall_clock_time();
        let mut key_parts = Vec::new();
        for (row, weight) in rows.weights.iter().enumerate() {
            take_row(&mut key_values, row, &mut key_parts);
            let key = self.view.encode_key(&key_parts)?;
            let key_bytes = key.as_ref().map_or(0, Vec::len);

            let mut content = None;
            if *weight > 0 {
                content = values.encode(row, key_bytes)?;
                if content.is_none() {
                    rejects.add(rows, row, too_large())?;
                }
            }

            // A row that is rejected must still replace the previous row of its key.
            if key_bytes <= RECORD_BYTES_MAX {
                let content = content.unwrap_or_default();
                context.forward_borrowed(key.as_ref(), &content.value, now, &content.headers)?;
            }
        }
        Ok(())
    }

    fn value_encoder(&self, rows: &Delta) -> RunResult<ValueEncoder<'a>> {
        let visible = &rows.columns[..self.plan.columns.len()];

        let is_value = |position: &usize| !matches!(&self.plan.key, ResultKey::Columns(key) if key.contains(position));
        let value_columns = (0..visible.len())
            .filter(is_value)
            .map(|position| &visible[position]);

        Ok(ValueEncoder {
            view: self.view,
            columns: to_values(value_columns)?,
            exact_rows: ExactRowWriter::new(self.view, visible, rows.len())?,
            buffer: Vec::new(),
        })
    }
}

/// A record without its key. The default is a tombstone.
#[derive(Default)]
struct Content {
    value: Option<Vec<u8>>,
    headers: Headers,
}

impl ValueEncoder<'_> {
    /// Serializes a row, which can be done only once. Returns `None` if it is too large for a record with its key.
    fn encode(&mut self, row: usize, key_bytes: usize) -> RunResult<Option<Content>> {
        take_row(&mut self.columns, row, &mut self.buffer);
        let value = self.view.encode_value(&self.buffer)?;
        let exact_row = self.exact_rows.header(row);

        let content_bytes: usize = value.iter().chain(&exact_row).map(Vec::len).sum();
        if key_bytes + content_bytes > RECORD_BYTES_MAX {
            return Ok(None);
        }

        let header = exact_row.map(|exact_row| (EXACT_ROW_HEADER.to_owned(), Some(exact_row)));
        Ok(Some(Content {
            value,
            headers: Headers(Vec::from_iter(header)),
        }))
    }
}

/// Returns the change that decides a key's record, among the `rows` of that key: the added row, or else the removed
/// one.
fn final_row(rows: &[usize], weights: &[i64]) -> usize {
    let mut added = rows.iter().filter(|row| weights[**row] > 0);
    let row = *added.next().unwrap_or(&rows[0]);

    let is_unique = added.next().is_none() && weights[row] <= 1;
    assert!(is_unique, "the view's key should be unique");
    row
}

fn too_large() -> BatchError {
    BatchError::new(
        "54000",
        format!("the row's record would have more than {RECORD_BYTES_MAX} bytes"),
    )
}

fn to_values<'a>(columns: impl Iterator<Item = &'a ArrayRef>) -> RunResult<Vec<Vec<Value>>> {
    columns
        .map(|column| array_to_values(column).map_err(ViewError::from))
        .collect()
}

/// Moves the values of one row from `columns` to `buffer`.
fn take_row(columns: &mut [Vec<Value>], row: usize, buffer: &mut Vec<Value>) {
    buffer.clear();
    buffer.extend(
        columns
            .iter_mut()
            .map(|column| std::mem::take(&mut column[row])),
    );
}

/// Returns the opaque string that stands for an encoded key. It is never empty.
fn generated_key(key: &[u8]) -> Value {
    let mut digest = Vec::new();
    append_digest(key, &mut digest);

    let mut text = String::from("#");
    STANDARD_NO_PAD.encode_string(digest, &mut text);
    Value::from(text)
}
