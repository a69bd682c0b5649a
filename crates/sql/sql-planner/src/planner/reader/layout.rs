//! Decodes the keys or the values of a source into a [`ColumnSink`].

use crate::formats::{Format, SerdeLayout};
use crate::json::{ColumnSink, FieldPrefix, Reader};
use crate::types::Type;
use crate::value::Value;
use std::collections::BTreeSet;

pub(super) struct LayoutDecoder {
    layout: SerdeLayout,
    /// For each column of the layout, its position in the decoded row, or `None` if it is only validated.
    targets: Vec<Option<usize>>,
    /// The start of each column's JSON field. Empty if two column names differ only in case.
    prefixes: Vec<Option<FieldPrefix>>,
}

impl LayoutDecoder {
    /// Creates a decoder. `target` returns the position in the row of each column that must be materialized.
    pub(super) fn new(
        layout: &SerdeLayout,
        target: impl Fn(&str) -> Option<usize>,
    ) -> LayoutDecoder {
        let targets = layout
            .columns
            .iter()
            .map(|(name, _)| target(name))
            .collect();

        // JSON fields match in any case, so the expected column is the right one only if no other name
        // differs from it just in case.
        let folded_names: BTreeSet<String> = layout
            .columns
            .iter()
            .map(|(name, _)| name.to_ascii_uppercase())
            .collect();
        let has_distinct_names = folded_names.len() == layout.columns.len();
        let prefixes = if layout.format == Format::Json && has_distinct_names {
            layout
                .columns
                .iter()
                .map(|(name, _)| FieldPrefix::new(name))
                .collect()
        } else {
            Vec::new()
        };

        LayoutDecoder {
            layout: layout.clone(),
            targets,
            prefixes,
        }
    }

    /// Makes the decoder accept any value in the columns that it does not materialize.
    pub(super) fn ignore_unused_columns(&mut self) {
        let is_used = self.targets.iter().any(Option::is_some);

        match self.layout.format {
            Format::Kafka if !is_used => self.layout.columns.clear(),
            Format::Json | Format::SchemaBased(_) => {
                for ((_, ty), target) in self.layout.columns.iter_mut().zip(&self.targets) {
                    if target.is_none() {
                        *ty = Type::Null;
                    }
                }
            }
            Format::Kafka | Format::Delimited(_) | Format::None => {}
        }
    }

    /// Validates all columns and passes those with a target to `sink`. Returns `None` if the bytes are unreadable, or
    /// if the nested values of a JSON record use up `nested_values_left`.
    pub(super) fn decode(
        &self,
        bytes: &[u8],
        sink: &mut impl ColumnSink,
        nested_values_left: &mut usize,
    ) -> Option<()> {
        match (self.layout.format, &self.layout.columns[..]) {
            (_, []) => Some(()),
            (Format::Json, _) => self.decode_json(bytes, sink, nested_values_left),

            (Format::Kafka, [(_, Type::String)]) => {
                let text = std::str::from_utf8(bytes).ok()?;
                if let Some(target) = self.targets[0] {
                    sink.put_text(target, text);
                }
                Some(())
            }

            _ => {
                let put_column = |column: usize, value: Value| {
                    if let Some(target) = self.targets[column] {
                        sink.put_value(target, value);
                    }
                };
                self.layout.decode(bytes, |_| true, put_column)
            }
        }
    }

    /// Implements [`LayoutDecoder::decode`] for JSON.
    #[inline]
    fn decode_json(
        &self,
        bytes: &[u8],
        sink: &mut impl ColumnSink,
        nested_values_left: &mut usize,
    ) -> Option<()> {
        let mut reader = Reader::new(std::str::from_utf8(bytes).ok()?);
        reader.nested_values_left = *nested_values_left;
        reader.rejects_fractions = self.layout.rejects_fractions();

        let read = match &self.layout.columns[..] {
            [(_, ty)] if !self.layout.wraps_single_value => {
                reader.read_column(ty, self.targets[0], sink)
            }
            columns => reader.read_columns(columns, &self.prefixes, &self.targets, sink),
        };

        *nested_values_left = reader.nested_values_left;
        read.ok()
    }

    /// Returns the reason why the bytes are unreadable, or `None` if they are readable. `part` is `key` or `value`.
    pub(super) fn diagnose(&self, bytes: &[u8], part: &str) -> Option<String> {
        let SerdeLayout {
            format, columns, ..
        } = &self.layout;
        let first_are_valid = |count: usize| self.validate_first(bytes, count).is_some();
        if columns.is_empty() || first_are_valid(columns.len()) {
            return None;
        }

        let format_name = format.name();
        // If the bytes are invalid even when no column is checked, no column is to blame.
        if !first_are_valid(0) {
            let detail = self.expected_form();
            return Some(format!("the {part} is not valid {format_name}{detail}"));
        }

        // Search by bisection, because each step decodes the record again.
        let counts: Vec<usize> = (1..columns.len()).collect();
        let first_invalid = counts.partition_point(|count| first_are_valid(*count));
        let (name, ty) = &columns[first_invalid];
        Some(format!(
            "column {name} in the {format_name} {part} is not a valid {ty}"
        ))
    }

    /// Returns the end of the message for bytes that are not valid in this format, whatever the types of the columns.
    fn expected_form(&self) -> String {
        let SerdeLayout {
            format,
            columns,
            wraps_single_value,
            ..
        } = &self.layout;

        match (format, &columns[..]) {
            (Format::SchemaBased(_), _) if format.needs_registry() => {
                ", or its schema is unknown".to_owned()
            }
            (Format::Delimited(_), _) => format!(" with {} fields", columns.len()),
            (_, [(name, ty)]) if !wraps_single_value => {
                format!(" for column {name} of type {ty}")
            }
            _ => String::new(),
        }
    }

    /// Returns whether the bytes are valid in their format, whatever the types of the columns are.
    pub(super) fn is_well_formed(&self, bytes: &[u8]) -> bool {
        match self.layout.format {
            Format::Kafka | Format::None => true,
            Format::SchemaBased(_) => self.layout.bytes_to_json(bytes).is_some(),
            Format::Json if !self.layout.wraps_single_value => {
                std::str::from_utf8(bytes).is_ok_and(|text| Reader::new(text).skip().is_ok())
            }
            Format::Json | Format::Delimited(_) => self.validate_first(bytes, 0).is_some(),
        }
    }

    /// Validates the structure of the bytes and the first `count` columns.
    fn validate_first(&self, bytes: &[u8], count: usize) -> Option<()> {
        if self.layout.format != Format::Json {
            return self.layout.decode(bytes, |at| at < count, |_, _| ());
        }

        let mut reader = Reader::new(std::str::from_utf8(bytes).ok()?);
        reader.rejects_fractions = self.layout.rejects_fractions();

        let mut no_row = Vec::<Value>::new();
        match &self.layout.columns[..] {
            [(_, ty)] if !self.layout.wraps_single_value => {
                reader.read_column(ty, None, &mut no_row).ok()
            }
            columns => reader
                .read_columns(&columns[..count], &[], &vec![None; count], &mut no_row)
                .ok(),
        }
    }
}
