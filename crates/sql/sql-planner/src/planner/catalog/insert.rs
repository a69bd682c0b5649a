//! Builds the records for `INSERT INTO .. VALUES`.

use super::{Catalog, InsertedRecord};
use crate::ast::{Expression, ExpressionKind as Written, WithOption};
use crate::compile::Compiler;
use crate::error::{Result, SqlError, error_at};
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
    /// Fails if an `INSERT` has options in a `WITH` clause, none of which would have an effect.
    pub(super) fn reject_insert_options(&self, options: &[WithOption]) -> Result<()> {
        // Earlier versions ignored the options, and their stored queries must keep running.
        if self.is_restoring {
            return Ok(());
        }
        let Some(WithOption { name, .. }) = options.first() else {
            return Ok(());
        };

        let message = format!(
            "INSERT does not support the option {}; remove the WITH clause",
            name.text
        );
        Err(SqlError::unsupported(name.position, message))
    }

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

        let all_columns: Vec<Identifier> = into
            .columns
            .iter()
            .map(|column| Identifier {
                text: column.name.clone(),
                position: name.position,
            })
            .collect();
        let columns = if columns.is_empty() {
            &all_columns
        } else {
            columns
        };
        check_insert_columns(name.position, &into, columns.len(), values.len())?;

        let mut row = vec![Value::Null; into.columns.len()];
        let mut timestamp = None;
        for (column, value) in columns.iter().zip(values) {
            let index = into
                .columns
                .iter()
                .position(|declared| declared.name == column.text);
            match index {
                Some(index) => {
                    row[index] = self.eval_constant_as(value, &into.columns[index].data_type)?
                }
                // `ROWTIME` sets the timestamp of the record.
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

        encode_row(name, &into, &row, timestamp)
    }

    /// Evaluates a constant expression, and converts its value to the type `to`.
    fn eval_constant_as(&self, written: &Expression, to: &Type) -> Result<Value> {
        if let Written::Null = written.kind {
            return Ok(Value::Null);
        }

        // A string, or an expression that is not valid on its own, is compiled for the target type instead of cast.
        let mut compiler = Compiler::new(&[], &self.types, self.clock);
        let expr = match compiler.compile(written) {
            Ok(expr) if expr.ty != Type::String && crate::cast::is_castable(&expr.ty, to) => expr,
            _ => {
                let expr = compiler.compile_as_type(written, to)?;
                return expr.eval_constant(written.pos);
            }
        };

        let value = expr.eval_constant(written.pos)?;
        let fits = value_size_bytes(&value, to, VALUE_BYTES_MAX) <= VALUE_BYTES_MAX;
        let loses_fraction = matches!(to, Type::Int | Type::BigInt)
            && crate::cast::to_decimal(&value).is_some_and(|number| number.has_fraction());
        if fits
            && !loses_fraction
            && let Some(converted) = crate::cast::cast(&value, &expr.ty, to)
        {
            return Ok(converted);
        }

        error_at(
            written.pos,
            format!("this value cannot be converted to {to}"),
        )
    }
}

/// Checks that there is one value for each listed column, and that `into` has no header columns.
fn check_insert_columns(
    pos: usize,
    into: &Source,
    column_count: usize,
    value_count: usize,
) -> Result<()> {
    if column_count != value_count {
        let message = format!("INSERT has {column_count} columns but {value_count} values");
        return error_at(pos, message);
    }

    if let Some(index) = (0..into.columns.len()).find(|index| into.is_header_column(*index)) {
        let name = &into.columns[index].name;
        return error_at(
            pos,
            format!("{name} is a header column, which INSERT cannot write"),
        );
    }

    Ok(())
}

/// Serializes a row of `into`, which the statement refers to as `name`.
fn encode_row(
    name: &Identifier,
    into: &Source,
    row: &[Value],
    timestamp: Option<i64>,
) -> Result<InsertedRecord> {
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

    let key = if keys.iter().all(Value::is_null) {
        None
    } else {
        encode_with_current_schema(name.position, &into.key, keys)?
    };
    let value = encode_with_current_schema(name.position, &into.value, values)?;

    Ok(InsertedRecord {
        topic: into.topic.clone(),
        key,
        value,
        timestamp,
    })
}

/// Serializes with a fresh copy of `layout`, which looks up its schema again. The original lives as long as the node,
/// so it may not know about schemas registered since the last insert.
fn encode_with_current_schema(
    pos: usize,
    layout: &SerdeLayout,
    values: &[Value],
) -> Result<Option<Vec<u8>>> {
    let fresh = layout.with_columns(layout.columns.clone());
    fresh
        .encode_for_topic(values)
        .or_else(|reason| error_at(pos, reason))
}
