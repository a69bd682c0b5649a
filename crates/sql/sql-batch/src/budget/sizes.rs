//! Measures the rows of an array. Arrow's own sizes include the buffers that a slice shares with other rows, and count
//! a string that many rows share only once.

use datafusion::arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use datafusion::arrow::datatypes::DataType;

/// The size of a string view. Repeating a row copies the view, but not the string.
const VIEW_BYTES: usize = 16;

const OFFSET_BYTES: usize = 4;

/// Selects whether a size includes the strings that views refer to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Strings {
    /// Counts a string once for each row that refers to it.
    Included,
    Excluded,
}

enum Layout<'a> {
    Views(&'a [u128]),
    Bytes(&'a [i32]),
    List(&'a [i32], &'a dyn Array),
    Struct(&'a [ArrayRef]),
    /// The size of each row.
    Fixed(usize),
}

fn layout(array: &dyn Array) -> Layout<'_> {
    match array.data_type() {
        DataType::Utf8View => Layout::Views(array.as_string_view().views()),
        DataType::BinaryView => Layout::Views(array.as_binary_view().views()),
        DataType::Utf8 => Layout::Bytes(array.as_string::<i32>().value_offsets()),
        DataType::Binary => Layout::Bytes(array.as_binary::<i32>().value_offsets()),
        DataType::List(_) => Layout::List(
            array.as_list::<i32>().value_offsets(),
            array.as_list::<i32>().values(),
        ),
        DataType::Map(..) => Layout::List(array.as_map().value_offsets(), array.as_map().entries()),
        DataType::Struct(_) => Layout::Struct(array.as_struct().columns()),
        ty => Layout::Fixed(
            fixed_width(ty).unwrap_or_else(|| array.get_buffer_memory_size() / array.len().max(1)),
        ),
    }
}

/// Returns the size in bytes of each value of a type, or `None` if the size depends on the value.
pub(super) fn fixed_width(ty: &DataType) -> Option<usize> {
    if matches!(ty, DataType::Null | DataType::Boolean) {
        Some(1)
    } else {
        ty.primitive_width()
    }
}

fn view_length(view: &u128) -> usize {
    // The low 32 bits of a view are its length.
    *view as u32 as usize
}

fn total_length(offsets: &[i32]) -> usize {
    (offsets[offsets.len() - 1] - offsets[0]) as usize
}

fn max_length(offsets: &[i32]) -> usize {
    offsets
        .iter()
        .zip(&offsets[1..])
        .map(|(start, end)| end - start)
        .max()
        .unwrap_or(0) as usize
}

fn used_items(offsets: &[i32], items: &dyn Array) -> ArrayRef {
    items.slice(offsets[0] as usize, total_length(offsets))
}

/// Returns the size in bytes of all rows.
pub(super) fn total_bytes(array: &dyn Array, strings: Strings) -> usize {
    match layout(array) {
        Layout::Views(views) if strings == Strings::Excluded => views.len() * VIEW_BYTES,
        Layout::Views(views) => {
            views.len() * VIEW_BYTES + views.iter().map(view_length).sum::<usize>()
        }
        Layout::Bytes(offsets) => array.len() * OFFSET_BYTES + total_length(offsets),
        Layout::List(offsets, items) => {
            array.len() * OFFSET_BYTES + total_bytes(&used_items(offsets, items), strings)
        }
        Layout::Struct(fields) => fields.iter().map(|field| total_bytes(field, strings)).sum(),
        Layout::Fixed(width) => array.len() * width,
    }
}

/// Returns the size in bytes of a copy of `batch` in which no rows share a string.
pub(crate) fn batch_bytes(batch: &RecordBatch) -> usize {
    columns_bytes(batch.columns())
}

/// Returns the size in bytes of a copy of `columns` in which no rows share a string.
#[must_use]
pub fn columns_bytes(columns: &[ArrayRef]) -> usize {
    columns
        .iter()
        .map(|column| total_bytes(column, Strings::Included))
        .sum()
}

/// Estimates the size in bytes of a row that has the largest value of each of `columns`.
#[must_use]
pub fn widest_row_bytes(columns: &[ArrayRef]) -> usize {
    columns
        .iter()
        .map(|column| max_row_bytes(column, Strings::Included))
        .sum()
}

/// Estimates the size in bytes of the largest row, assuming that the items of a list have the average size.
pub(super) fn max_row_bytes(array: &dyn Array, strings: Strings) -> usize {
    match layout(array) {
        Layout::Views(_) if strings == Strings::Excluded => VIEW_BYTES,
        Layout::Views(views) => VIEW_BYTES + views.iter().map(view_length).max().unwrap_or(0),
        Layout::Bytes(offsets) => OFFSET_BYTES + max_length(offsets),
        Layout::List(offsets, items) => {
            let item_bytes = total_bytes(&used_items(offsets, items), strings)
                .div_ceil(total_length(offsets).max(1));
            OFFSET_BYTES + max_length(offsets) * item_bytes
        }
        Layout::Struct(fields) => fields
            .iter()
            .map(|field| max_row_bytes(field, strings))
            .sum(),
        Layout::Fixed(width) => width,
    }
}

/// Returns the number of values that remain after flattening up to `depth` levels of lists.
pub(super) fn item_count(array: &dyn Array, depth: usize) -> usize {
    match layout(array) {
        Layout::List(offsets, items) if depth > 0 => {
            item_count(&used_items(offsets, items), depth - 1)
        }
        _ => array.len(),
    }
}

/// Halves `batch` until each part has one row or `fits`. Returns the parts in order.
pub(crate) fn split_batch<E>(
    batch: RecordBatch,
    fits: impl Fn(&RecordBatch) -> Result<bool, E>,
) -> Result<Vec<RecordBatch>, E> {
    let mut parts = Vec::new();
    let mut pending = vec![batch];

    while let Some(part) = pending.pop() {
        let rows = part.num_rows();
        if rows <= 1 || fits(&part)? {
            parts.push(part);
        } else {
            // The stack returns the first half first.
            pending.push(part.slice(rows / 2, rows - rows / 2));
            pending.push(part.slice(0, rows / 2));
        }
    }

    Ok(parts)
}
