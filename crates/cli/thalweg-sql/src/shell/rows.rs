//! Prints query results as a streaming table or as one JSON object per line.

use cli_common::options::OutputFormat;
use cli_common::output::{Failure, sanitize_for_terminal};
use sql_planner::{Type, Value};
use sql_server::{Error, RowSink};
use std::io::{self, Write};

/// Number of rows sampled to determine column widths.
const WIDTH_SAMPLE_ROWS: usize = 1000;

pub(super) struct RowPrinter<'a> {
    columns: &'a [(String, Type)],
    format: OutputFormat,
    /// Rows buffered until the column widths are known.
    buffered_rows: Vec<Vec<String>>,
    widths: Option<Vec<usize>>,
    out: String,
    count: usize,
}

impl<'a> RowPrinter<'a> {
    pub(super) fn new(columns: &'a [(String, Type)], format: OutputFormat) -> RowPrinter<'a> {
        RowPrinter { columns, format, buffered_rows: Vec::new(), widths: None, out: String::new(), count: 0 }
    }

    fn push_line(&mut self, cells: &[String]) {
        let widths = self.widths.as_deref().unwrap_or_default();
        let mut line = String::new();
        for (cell, width) in cells.iter().zip(widths) {
            line.push_str(cell);
            line.extend(std::iter::repeat_n(' ', width.saturating_sub(cell.chars().count()) + 2));
        }
        self.out.push_str(line.trim_end());
        self.out.push('\n');
    }

    pub(super) fn finish(&mut self) -> Result<(), Failure> {
        if self.count == 0 {
            cli_common::output::print_empty_notice(self.format, "no rows");
        }
        Ok(self.write_buffered()?)
    }

    /// Writes the buffered rows to stdout.
    fn write_buffered(&mut self) -> io::Result<()> {
        if self.widths.is_none() && !self.buffered_rows.is_empty() {
            let heads: Vec<String> = self.columns.iter().map(|(name, _)| name.clone()).collect();
            let rows = std::mem::take(&mut self.buffered_rows);
            let width = |at: usize| rows.iter().chain([&heads]).map(|row| row[at].chars().count()).max();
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

impl RowSink for RowPrinter<'_> {
    fn push(&mut self, row: &[Value]) -> Result<(), Error> {
        self.count += 1;
        let cells = self.columns.iter().zip(row);
        if self.format == OutputFormat::Json {
            let fields: Vec<String> = cells
                .map(|((name, data_type), value)| {
                    format!("{}:{}", serde_json::Value::from(name.as_str()), sql_planner::to_json(value, data_type))
                })
                .collect();
            self.out.push_str(&format!("{{{}}}\n", fields.join(",")));
        } else {
            let cells: Vec<String> = cells
                .map(|((_, data_type), value)| {
                    sanitize_for_terminal(&sql_planner::to_text(value, data_type)).into_owned()
                })
                .collect();
            match self.widths {
                Some(_) => self.push_line(&cells),
                None => self.buffered_rows.push(cells),
            }
        }
        if self.buffered_rows.len() >= WIDTH_SAMPLE_ROWS || self.out.len() > 64 * 1024 {
            self.write_buffered().map_err(output_error)
        } else {
            Ok(())
        }
    }

    async fn flush(&mut self) -> Result<(), Error> {
        self.write_buffered().map_err(output_error)
    }

    fn row_count(&self) -> usize {
        self.count
    }
}

fn output_error(error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Error::Disconnected,
        _ => Error::Other(format!("cannot write the output: {error}")),
    }
}

/// Converts the error of a query whose results go to [`RowPrinter`] into a command failure. `Error::Disconnected` means
/// that the output was closed, so it becomes a broken pipe.
pub(super) fn to_failure(error: Error) -> Failure {
    if matches!(error, Error::Disconnected) { Failure::BrokenPipe } else { error.into() }
}
