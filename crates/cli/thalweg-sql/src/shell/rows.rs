//! Prints query results as a streaming table or as one JSON object per line.

use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, sanitize_for_terminal};
use serde_json::json;
use std::io::{self, Write};

/// Number of rows sampled to determine column widths.
const WIDTH_SAMPLE_ROWS: usize = 1000;
/// The amount of output that is collected before it is written, in bytes.
const OUTPUT_BUFFER_BYTES: usize = 64 << 10;

pub(super) struct RowPrinter {
    names: Vec<String>,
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
        let (buffered_rows, out) = (Vec::new(), String::new());
        RowPrinter {
            names,
            format,
            is_continuous,
            buffered_rows,
            widths: None,
            out,
            count: 0,
        }
    }

    /// Adds a row. Each cell is a JSON value if the output format is JSON, and plain text otherwise.
    pub(super) fn push(&mut self, cells: &[impl AsRef<str>]) -> io::Result<()> {
        self.count += 1;
        if self.format == OutputFormat::Json {
            let fields = self
                .names
                .iter()
                .zip(cells)
                .map(|(name, cell)| format!("{}:{}", json!(name), cell.as_ref()));
            let line = format!("{{{}}}\n", fields.collect::<Vec<_>>().join(","));
            self.out.push_str(&line);
        } else {
            let cells = sanitize_all(cells);
            match self.widths {
                Some(_) => self.push_line(&cells),
                None => self.buffered_rows.push(cells),
            }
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

    fn push_line(&mut self, cells: &[String]) {
        let widths = self.widths.as_deref().unwrap_or_default();
        let mut line = String::new();
        for (cell, width) in cells.iter().zip(widths) {
            line.push_str(cell);
            line.extend(std::iter::repeat_n(
                ' ',
                width.saturating_sub(cell.chars().count()) + 2,
            ));
        }
        self.out.push_str(line.trim_end());
        self.out.push('\n');
    }

    /// Writes the buffered rows to stdout.
    fn write_buffered(&mut self) -> io::Result<()> {
        if self.widths.is_none() && !self.buffered_rows.is_empty() {
            let heads = sanitize_all(self.names.as_slice());
            let rows = std::mem::take(&mut self.buffered_rows);
            let width = |at: usize| {
                rows.iter()
                    .chain([&heads])
                    .filter_map(|row| row.get(at))
                    .map(|cell| cell.chars().count())
                    .max()
            };
            self.widths = Some((0..heads.len()).map(|at| width(at).unwrap_or(0)).collect());
            self.push_line(&heads);
            rows.iter().for_each(|row| self.push_line(row));
        }
        let mut out = io::stdout().lock();
        out.write_all(self.out.as_bytes())?;
        self.out.clear();
        out.flush()
    }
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
        return output::print_table(
            &columns.iter().map(String::as_str).collect::<Vec<_>>(),
            rows,
        );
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
