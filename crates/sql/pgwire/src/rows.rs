//! Encodes column descriptions and rows, as individual messages or as `COPY` output.

use crate::connection::{Column, Connection, CopyFormat};
use crate::datum::{Datum, format_vector};
use crate::messages::Writer;
use crate::types::PgType;

const TEXT_FORMAT_CODE: i16 = 0;
pub(crate) const BINARY_FORMAT_CODE: i16 = 1;

impl Connection {
    /// Sends the column description (RowDescription).
    pub fn send_row_description(&mut self, columns: &[Column]) {
        let portal = self
            .running_portal
            .as_ref()
            .and_then(|(name, _)| self.portals.get(name));
        let formats = portal
            .map(|portal| portal.result_formats.as_slice())
            .unwrap_or_default();

        Writer::write_message(&mut self.output, b'T', |to| {
            to.write_i16(columns.len() as i16);
            for (index, Column { name, ty }) in columns.iter().enumerate() {
                to.write_cstring(name);
                to.write_i32(0); // The OID of the source table: none.
                to.write_i16(0); // The column's number in that table.
                to.write_i32(ty.0 as i32);
                to.write_i16(ty.size());
                to.write_i32(-1); // The type modifier: none.
                to.write_i16(format_code(formats, index));
            }
        });
    }

    /// Reports that a statement returns no rows (NoData).
    pub fn send_no_data(&mut self) {
        Writer::write_message(&mut self.output, b'n', |_| {});
    }

    /// Buffers a row, and returns the bytes that it occupies in its portal. That is 0 if the row went straight to the
    /// output, as it does unless the client asked for a limited number of rows.
    pub fn buffer_row(&mut self, row: &[Datum], columns: &[Column]) -> usize {
        let Some((name, rows_max)) = &self.running_portal else {
            write_row(row, columns, &[], &mut self.output);
            return 0;
        };
        let Some(portal) = self.portals.get_mut(name) else {
            return 0;
        };

        if *rows_max == usize::MAX {
            write_row(row, columns, &portal.result_formats, &mut self.output);
            return 0;
        }

        let mut message = Vec::new();
        write_row(row, columns, &portal.result_formats, &mut message);
        let length = size_of::<Vec<u8>>() + message.capacity();

        portal.bytes += length;
        portal.rows.push_back(message);
        length
    }

    /// Starts the output of `COPY .. TO STDOUT` (CopyOutResponse).
    pub fn begin_copy_out(&mut self, column_count: usize, is_binary: bool) {
        Writer::write_message(&mut self.output, b'H', |to| {
            to.write_byte(u8::from(is_binary));
            to.write_i16(column_count as i16);
            for _ in 0..column_count {
                to.write_i16(i16::from(is_binary));
            }
        });
    }

    /// Sends the next bytes of a `COPY` (CopyData).
    pub fn send_copy_data(&mut self, bytes: &[u8]) {
        Writer::write_message(&mut self.output, b'd', |to| to.write_raw(bytes));
    }

    /// Ends the output of a `COPY` (CopyDone). Complete the statement next.
    pub fn end_copy_out(&mut self) {
        Writer::write_message(&mut self.output, b'c', |_| {});
    }

    /// Starts the output of a `COPY` in one of PostgreSQL's own formats.
    pub fn begin_copy_rows(&mut self, column_count: usize, format: CopyFormat) {
        self.begin_copy_out(column_count, format == CopyFormat::Binary);
        if format == CopyFormat::Binary {
            // The header: the signature, no flags, and no header extension.
            self.send_copy_data(&[&b"PGCOPY\n\xff\r\n\0"[..], &[0; 8]].concat());
        }
    }

    /// Sends one row of a `COPY` that [`Connection::begin_copy_rows`] started.
    pub fn send_copy_row(&mut self, row: &[Datum], columns: &[Column], format: CopyFormat) {
        Writer::write_message(&mut self.output, b'd', |to| match format {
            CopyFormat::Binary => {
                to.write_i16(row.len() as i16);
                for (value, column) in row.iter().zip(columns) {
                    write_value(value, column.ty, BINARY_FORMAT_CODE, to);
                }
            }
            CopyFormat::Text | CopyFormat::Csv(_) => {
                to.write_raw(format_copy_line(row, format).as_bytes())
            }
        });
    }

    /// Ends a `COPY` that [`Connection::begin_copy_rows`] started. Complete the statement next.
    pub fn end_copy_rows(&mut self, format: CopyFormat) {
        if format == CopyFormat::Binary {
            self.send_copy_data(&(-1_i16).to_be_bytes());
        }
        self.end_copy_out();
    }
}

fn write_row(row: &[Datum], columns: &[Column], formats: &[i16], to: &mut Vec<u8>) {
    Writer::write_message(to, b'D', |to| {
        to.write_i16(row.len() as i16);
        for (index, (value, column)) in row.iter().zip(columns).enumerate() {
            write_value(value, column.ty, format_code(formats, index), to);
        }
    });
}

/// Formats a `COPY` row as text or CSV.
fn format_copy_line(row: &[Datum], format: CopyFormat) -> String {
    if let CopyFormat::Csv(delimiter) = format {
        let fields: Vec<String> = row
            .iter()
            .map(|value| format_csv_field(value, delimiter))
            .collect();
        return fields.join(&delimiter.to_string()) + "\n";
    }

    let fields: Vec<String> = row.iter().map(format_tab_separated_field).collect();
    fields.join("\t") + "\n"
}

fn format_csv_field(value: &Datum, delimiter: char) -> String {
    if value.is_null() {
        return String::new();
    }

    let text = value.to_text();
    let is_plain = !text.is_empty() && !text.contains([delimiter, '"', '\n', '\r']);
    if is_plain {
        text
    } else {
        format!("\"{}\"", text.replace('"', "\"\""))
    }
}

fn format_tab_separated_field(value: &Datum) -> String {
    if value.is_null() {
        return "\\N".to_owned();
    }

    value
        .to_text()
        .replace('\\', "\\\\")
        .replace('\t', "\\t")
        .replace('\n', "\\n")
        .replace('\r', "\\r")
}

fn write_value(value: &Datum, ty: PgType, format_code: i16, to: &mut Writer<'_>) {
    match value {
        Datum::Null => to.write_i32(-1),
        _ if format_code == BINARY_FORMAT_CODE => to.write_length_prefixed(&value.to_binary(ty)),
        Datum::Array(items) if ty.is_vector() => {
            to.write_length_prefixed(format_vector(items).as_bytes())
        }
        Datum::Timestamp(_) if ty == PgType::TIMESTAMP => {
            to.write_length_prefixed(value.to_text().trim_end_matches("+00").as_bytes())
        }
        _ => to.write_length_prefixed(value.to_text().as_bytes()),
    }
}

/// Returns the format of the column or parameter at `index`. A single code applies to all of them.
pub(crate) fn format_code(formats: &[i16], index: usize) -> i16 {
    match formats {
        [code] => *code,
        codes => codes.get(index).copied().unwrap_or(TEXT_FORMAT_CODE),
    }
}
