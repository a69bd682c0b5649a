//! Builds the records for `INSERT INTO .. VALUES`.

use super::{Catalog, InsertedRecord};
use crate::ast::{DeclaredColumnRole, Expression, ExpressionKind as Written};
use crate::compile::Compiler;
use crate::error::{Result, error_at};
use crate::formats::SerdeLayout;
use crate::limits::{VALUE_BYTES_MAX, value_size_bytes};
use crate::names::Identifier;
use crate::source::{PSEUDO_COLUMNS, Source};
use crate::types::Type;
use crate::value::Value;
use std::sync::Arc;

/// Maximum size in bytes of the records of one statement, not counting the last one.
const INSERT_BYTES_MAX: usize = 16 << 20;

impl Catalog {
    pub(super) fn lookup_writable_source(&self, name: &Identifier) -> Result<Arc<Source>> {
        let source = self.lookup_source(name)?;
        if source.is_read_only {
            return error_at(
                name.position,
                format!("cannot write to {}: a SOURCE is read-only", name.text),
            );
        }
        if source.is_view {
            let message = format!(
                "cannot write to {}: only its query changes a materialized view",
                name.text
            );
            return error_at(name.position, message);
        }
        source.key.check_writable(name.position)?;
        source.value.check_writable(name.position)?;
        Ok(source.clone())
    }

    /// Builds the records of all rows, so that none is written if one is invalid.
    pub(super) fn build_insert_records(
        &self,
        name: &Identifier,
        columns: &[Identifier],
        rows: &[Vec<Expression>],
    ) -> Result<Vec<InsertedRecord>> {
        let mut records = Vec::new();
        let mut total_bytes = 0;

        for values in rows {
            if crate::is_interrupted() {
                return error_at(name.position, "the statement was canceled");
            }
            if total_bytes > INSERT_BYTES_MAX {
                let message = format!(
                    "the rows exceed {INSERT_BYTES_MAX} bytes; split them into several statements"
                );
                return error_at(name.position, message);
            }

            let record = self.build_insert_record(name, columns, values)?;
            total_bytes += record.key.as_ref().map_or(0, Vec::len);
            total_bytes += record.value.as_ref().map_or(0, Vec::len);
            records.push(record);
        }

        Ok(records)
    }

    /// Builds a record from the given values. Columns that are not listed are `NULL`.
    pub(super) fn build_insert_record(
        &self,
        name: &Identifier,
        columns: &[Identifier],
        values: &[Expression],
    ) -> Result<InsertedRecord> {
        let into = self.lookup_writable_source(name)?;
        let all: Vec<Identifier> = into
            .columns
            .iter()
            .map(|column| Identifier {
                text: column.name.clone(),
                position: name.position,
            })
            .collect();
        let columns = if columns.is_empty() { &all } else { columns };
        if columns.len() != values.len() {
            return error_at(
                name.position,
                format!(
                    "INSERT has {} columns but {} values",
                    columns.len(),
                    values.len()
                ),
            );
        }
        if let Some(column) = into.columns.iter().find(|column| {
            matches!(
                column.role,
                DeclaredColumnRole::Headers | DeclaredColumnRole::Header(_)
            )
        }) {
            return error_at(
                name.position,
                format!(
                    "{} is a header column, which INSERT cannot write",
                    column.name
                ),
            );
        }
        let (mut row, mut timestamp) = (vec![Value::Null; into.columns.len()], None);
        for (column, value) in columns.iter().zip(values) {
            let index = into
                .columns
                .iter()
                .position(|known| known.name == column.text);
            match index {
                Some(at) => row[at] = self.eval_constant_as(value, &into.columns[at].data_type)?,
                None if column.text == PSEUDO_COLUMNS[0] => {
                    timestamp = self.eval_constant_as(value, &Type::BigInt)?.as_i64()
                }
                None => {
                    return error_at(
                        column.position,
                        format!("{} has no column {}", name.text, column.text),
                    );
                }
            }
        }
        let (keys, values) = row.split_at(into.key_column_count());
        if into.is_table && keys.iter().any(Value::is_null) {
            return error_at(
                name.position,
                format!(
                    "cannot insert into table {}: the key is missing or NULL",
                    name.text
                ),
            );
        }
        // Serialize with a fresh copy of the `SerdeLayout`, which looks up its schema again. The original lives as long
        // as the node, so it may not know about schemas registered since the last insert.
        let write = |layout: &SerdeLayout, values| {
            layout
                .with_columns(layout.columns.clone())
                .encode_for_topic(values)
        };
        let key = if keys.iter().all(Value::is_null) {
            Ok(None)
        } else {
            write(&into.key, keys)
        };
        let key = key.or_else(|reason| error_at(name.position, reason))?;
        let value = write(&into.value, values).or_else(|reason| error_at(name.position, reason))?;
        Ok(InsertedRecord {
            topic: into.topic.clone(),
            key,
            value,
            timestamp,
        })
    }

    fn eval_constant_as(&self, written: &Expression, to: &Type) -> Result<Value> {
        if let Written::Null = written.kind {
            return Ok(Value::Null);
        }
        let mut compiler = Compiler::new(&[], &self.types, self.clock);
        let value = match compiler.compile(written) {
            Ok(found) if found.ty != Type::String && crate::cast::is_castable(&found.ty, to) => {
                let evaluated = found.eval_constant(written.pos)?;
                let fits = value_size_bytes(&evaluated, to, VALUE_BYTES_MAX) <= VALUE_BYTES_MAX;
                let cast = fits
                    .then(|| crate::cast::cast(&evaluated, &found.ty, to))
                    .flatten();
                match cast {
                    Some(cast) => cast,
                    None => {
                        return error_at(
                            written.pos,
                            format!("this value cannot be converted to {to}"),
                        );
                    }
                }
            }
            _ => compiler
                .compile_as_type(written, to)?
                .eval_constant(written.pos)?,
        };
        Ok(value)
    }
}
