//! The records between the two stages of a view. Each holds many rows of one input, all of which are additions.
//!
//! The key is [`FORMAT_VERSION`]. The value is the position of the input in the plan and the number of rows, as two
//! big-endian `u32`, followed by the rows in the format of [`sql_batch::rows`].

use crate::dataflow::Delta;
use crate::error::{RunResult, ViewError};
use sql_batch::rows::RowWriter;

const FORMAT_VERSION: u8 = 1;

/// The size from which a record takes no further row. It is far below the default `max.message.bytes`.
const RECORD_BYTES_MAX: usize = 256 << 10;
/// The second stage applies the rows of a record in one batch.
const RECORD_ROWS_MAX: usize = 1_000;

const HEADER_BYTES: usize = 2 * size_of::<u32>();

pub(super) fn key() -> Vec<u8> {
    vec![FORMAT_VERSION]
}

/// Returns the values of the records for `rows` of `input`.
pub(super) fn encode(input: usize, rows: &Delta) -> RunResult<Vec<Vec<u8>>> {
    assert!(
        rows.weights.iter().all(|weight| *weight == 1),
        "each row of a source should be added once"
    );
    let writer = RowWriter::new(&rows.columns)?;

    let mut values = Vec::new();
    let mut first_row = 0;
    while first_row < rows.len() {
        let mut value = vec![0; HEADER_BYTES];
        let row_count = write_rows(&writer, first_row..rows.len(), &mut value);

        let header = [input as u32, row_count as u32].map(u32::to_be_bytes);
        value[..HEADER_BYTES].copy_from_slice(header.as_flattened());
        values.push(value);
        first_row += row_count;
    }
    Ok(values)
}

/// Appends as many of the first `rows` as fit in a record, but at least one. Returns their number.
fn write_rows(writer: &RowWriter, rows: std::ops::Range<usize>, value: &mut Vec<u8>) -> usize {
    let mut row_count = 0;
    for row in rows.take(RECORD_ROWS_MAX) {
        let length = value.len();
        writer.write_row(row, value);

        // A large row gets a record of its own.
        if value.len() > RECORD_BYTES_MAX && row_count > 0 {
            value.truncate(length);
            break;
        }
        row_count += 1;
    }
    row_count
}

/// A record whose rows have not been decoded yet.
pub(super) struct Changes<'a> {
    pub(super) input: usize,
    pub(super) row_count: usize,
    pub(super) rows: &'a [u8],
}

impl<'a> Changes<'a> {
    pub(super) fn parse(key: Option<&[u8]>, value: Option<&'a [u8]>) -> RunResult<Changes<'a>> {
        let (Some([FORMAT_VERSION]), Some(value)) = (key, value) else {
            return Err(ViewError::UnknownChange);
        };

        let (input, rest) = value.split_first_chunk().ok_or(ViewError::UnknownChange)?;
        let (row_count, rows) = rest.split_first_chunk().ok_or(ViewError::UnknownChange)?;

        Ok(Changes {
            input: u32::from_be_bytes(*input) as usize,
            row_count: u32::from_be_bytes(*row_count) as usize,
            rows,
        })
    }
}
