//! Estimates the size of a function's result from its arguments, before the function allocates it.

use super::sizes::{Strings, item_count, total_bytes};
use datafusion::arrow::array::{Array, ArrayRef, AsArray};
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::error::Result;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs};

/// Returns the size in bytes of a value for `rows` rows, counting a constant once for each row.
pub(super) fn value_bytes(value: &ColumnarValue, rows: usize) -> Result<usize> {
    Ok(match value {
        ColumnarValue::Array(array) => total_bytes(array, Strings::Included),
        ColumnarValue::Scalar(scalar) => {
            total_bytes(&scalar.to_array()?, Strings::Included).saturating_mul(rows)
        }
    })
}

pub(super) fn argument_bytes(call: &ScalarFunctionArgs) -> Result<usize> {
    call.args
        .iter()
        .map(|argument| value_bytes(argument, call.number_rows))
        .sum()
}

/// Estimates the size in bytes of the results of a call. Most functions return no more than they receive.
pub(super) fn result_bytes(function: &str, call: &ScalarFunctionArgs) -> Result<usize> {
    let bytes = argument_bytes(call)?;
    let Some(growth) = growth(function) else {
        return Ok(bytes);
    };

    let columns = call
        .args
        .iter()
        .map(|argument| argument.to_array(1))
        .collect::<Result<Vec<_>>>()?;

    let mut total_bytes = bytes;
    for index in 0..call.number_rows {
        let row = Row {
            columns: &columns,
            index,
        };
        total_bytes = total_bytes.saturating_add(growth(&row));
    }
    Ok(total_bytes)
}

/// Returns a bound on the number of bytes by which the result for one row can exceed its arguments.
fn growth(function: &str) -> Option<fn(&Row<'_>) -> usize> {
    Some(match function {
        "array_to_string" => |row| {
            let separator_bytes = row.bytes(1).len();
            let null_text_bytes = row.bytes(2).len();
            row.item_count(0)
                .saturating_mul(separator_bytes + null_text_bytes)
        },
        "concat_ws" => |row| row.bytes(0).len().saturating_mul(row.columns.len()),
        "encode" => |row| row.bytes(0).len(),
        "lpad" | "rpad" => |row| {
            let bytes_per_character = if row.bytes(2).is_ascii() { 1 } else { 4 };
            row.count(1).saturating_mul(bytes_per_character)
        },
        // Each group can capture the whole text.
        "regexp_match" => |row| {
            let group_count = row.text(1).matches('(').count();
            row.bytes(0).len().saturating_mul(group_count)
        },
        "regexp_replace" => regexp_replace_growth,
        "repeat" => |row| row.bytes(0).len().saturating_mul(row.count(1)),
        "replace" => replace_growth,
        // Each item needs a view of 16 bytes. An empty delimiter matches at every character.
        "string_to_array" => |row| 16 * row.text(0).matches(row.text(1)).count(),
        "translate" => translate_growth,
        _ => return None,
    })
}

/// Returns the [`growth`] of `regexp_replace(text, pattern, replacement, flags)`.
fn regexp_replace_growth(row: &Row<'_>) -> usize {
    // A global pattern can match at every position, and a group reference can repeat the whole text.
    let can_multiply = row.text(3).contains('g') || row.text(2).contains(['\\', '$']);
    if can_multiply {
        row.bytes(0).len().saturating_mul(row.bytes(2).len())
    } else {
        0
    }
}

/// Returns the [`growth`] of `replace(text, from, to)`.
fn replace_growth(row: &Row<'_>) -> usize {
    let text = row.text(0);
    let from = row.text(1);
    let to = row.text(2);

    if to.len() > from.len() {
        text.matches(from).count().saturating_mul(to.len())
    } else {
        0
    }
}

/// Returns the [`growth`] of `translate(text, from, to)`, in which a character of one byte can become one of four.
fn translate_growth(row: &Row<'_>) -> usize {
    if row.bytes(2).is_ascii() {
        0
    } else {
        3 * row.bytes(0).len()
    }
}

/// One row of arguments. A constant is an array of one value. A missing or `NULL` argument counts as empty.
struct Row<'a> {
    columns: &'a [ArrayRef],
    index: usize,
}

impl Row<'_> {
    fn value(&self, argument: usize) -> Option<(&ArrayRef, usize)> {
        let column = self.columns.get(argument)?;
        let index = self.index.min(column.len() - 1);
        column.is_valid(index).then_some((column, index))
    }

    fn text(&self, argument: usize) -> &str {
        self.value(argument)
            .map_or("", |(column, index)| match column.data_type() {
                DataType::Utf8View => column.as_string_view().value(index),
                DataType::Utf8 => column.as_string::<i32>().value(index),
                DataType::LargeUtf8 => column.as_string::<i64>().value(index),
                _ => "",
            })
    }

    fn bytes(&self, argument: usize) -> &[u8] {
        let binary = self
            .value(argument)
            .and_then(|(column, index)| Some(column.as_binary_opt::<i32>()?.value(index)));
        binary.unwrap_or_else(|| self.text(argument).as_bytes())
    }

    fn count(&self, argument: usize) -> usize {
        let integer = |(column, index): (&ArrayRef, usize)| {
            Some(column.as_primitive_opt::<Int64Type>()?.value(index))
        };
        self.value(argument)
            .and_then(integer)
            .and_then(|count| usize::try_from(count).ok())
            .unwrap_or(0)
    }

    fn item_count(&self, argument: usize) -> usize {
        self.value(argument).map_or(0, |(column, index)| {
            item_count(&column.slice(index, 1), usize::MAX)
        })
    }
}
