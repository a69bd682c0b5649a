//! Prints query results as a streaming table or as one JSON object per line.

use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, sanitize_for_terminal};
use cli_common::sql_client::JsonRowEncoder;
use serde_json::json;
use std::io::{self, IsTerminal, Write};

/// Number of rows sampled to determine column widths.
const WIDTH_SAMPLE_ROWS: usize = 1000;
/// The amount of output that is collected before it is written, in bytes.
const OUTPUT_BUFFER_BYTES: usize = 64 << 10;
/// The number of spaces between columns.
const COLUMN_GAP: usize = 2;

pub(super) struct RowPrinter {
    names: Vec<String>,
    encoder: JsonRowEncoder,
    format: OutputFormat,
    is_continuous: bool,
    /// Rows buffered until the column widths are known.
    buffered_rows: Vec<Vec<String>>,
    widths: Option<Vec<usize>>,
    out: String,
    count: usize,
}

impl RowPrinter {
    pub(super) fn new(names: Vec<String>, format: OutputFormat, is_continuous: bool) -> RowPrinter {
        RowPrinter {
            encoder: JsonRowEncoder::new(&names),
            names,
            format,
            is_continuous,
            buffered_rows: Vec::new(),
            widths: None,
            out: String::new(),
            count: 0,
        }
    }

    /// Adds a row. Each cell is a JSON value if the output format is JSON, and plain text otherwise.
    pub(super) fn push(&mut self, cells: &[impl AsRef<str>]) -> io::Result<()> {
        self.count += 1;

        match self.format {
            OutputFormat::Json => self.push_json_object(cells),
            OutputFormat::Text if self.widths.is_some() => self.push_line(&sanitize_all(cells)),
            OutputFormat::Text => self.buffered_rows.push(sanitize_all(cells)),
        }

        let is_full =
            self.buffered_rows.len() >= WIDTH_SAMPLE_ROWS || self.out.len() > OUTPUT_BUFFER_BYTES;
        if is_full {
            self.write_buffered()
        } else {
            Ok(())
        }
    }

    /// Shows the rows of a continuous query while it waits for more. Does nothing for a bounded query, so that its
    /// column widths do not depend on how its rows arrive.
    pub(super) fn pause(&mut self) -> io::Result<()> {
        if self.is_continuous {
            self.write_buffered()
        } else {
            Ok(())
        }
    }

    pub(super) fn finish(&mut self) -> Result<(), Failure> {
        if self.count == 0 {
            output::print_empty_notice(self.format, "no rows");
        }
        Ok(self.write_buffered()?)
    }

    pub(super) fn row_count(&self) -> usize {
        self.count
    }

    fn push_json_object(&mut self, cells: &[impl AsRef<str>]) {
        self.out.push_str(&self.encoder.encode(cells));
        self.out.push('\n');
    }

    fn push_line(&mut self, cells: &[String]) {
        let widths = self.widths.as_deref().unwrap_or_default();
        let mut line = String::new();
        for (cell, width) in cells.iter().zip(widths) {
            line.push_str(cell);
            let padding = width.saturating_sub(cell.chars().count());
            line.extend(std::iter::repeat_n(' ', padding + COLUMN_GAP));
        }

        self.out.push_str(line.trim_end());
        self.out.push('\n');
    }

    /// Writes the buffered rows to stdout.
    fn write_buffered(&mut self) -> io::Result<()> {
        if self.widths.is_none() && !self.buffered_rows.is_empty() {
            let headings = sanitize_all(self.names.as_slice());
            let rows = std::mem::take(&mut self.buffered_rows);
            self.widths = Some(column_widths(&headings, &rows));

            self.push_line(&headings);
            for row in &rows {
                self.push_line(row);
            }
        }

        write_stdout(self.out.as_bytes())?;
        self.out.clear();
        io::stdout().flush()
    }
}

/// Writes data to stdout: exactly to a file or a pipe, and with its control characters escaped to a terminal.
pub(super) fn write_stdout(bytes: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();

    if out.is_terminal() {
        out.write_all(output::escape_for_terminal(bytes).as_bytes())
    } else {
        out.write_all(bytes)
    }
}

/// Returns the number of characters in each column's longest cell or heading.
fn column_widths(headings: &[String], rows: &[Vec<String>]) -> Vec<usize> {
    let mut widths: Vec<usize> = headings
        .iter()
        .map(|heading| heading.chars().count())
        .collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().max(*width);
        }
    }
    widths
}

fn sanitize_all(cells: &[impl AsRef<str>]) -> Vec<String> {
    cells
        .iter()
        .map(|cell| sanitize_for_terminal(cell.as_ref()).into_owned())
        .collect()
}

/// Prints the result of a statement such as `SHOW` or `DESCRIBE`.
pub(super) fn print_listing(
    format: OutputFormat,
    columns: &[String],
    rows: &[Vec<String>],
) -> Result<(), Failure> {
    if format == OutputFormat::Text {
        let headings: Vec<&str> = columns.iter().map(String::as_str).collect();
        return output::print_table(&headings, rows);
    }

    for row in rows {
        let fields = columns
            .iter()
            .zip(row)
            .map(|(column, cell)| (column.clone(), json!(cell)));
        output::print_json_line(&serde_json::Value::Object(fields.collect()))?;
    }
    Ok(())
}

/// Prints the message of a statement that returns no rows, unless it is empty.
pub(super) fn print_message(format: OutputFormat, message: &str) {
    if !message.is_empty() {
        output::print_empty_notice(format, &sanitize_for_terminal(message));
    }
}

/// Prints warnings to standard error, in every output format.
pub(super) fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        eprintln!("thalweg: warning: {}", sanitize_for_terminal(warning));
    }
}
