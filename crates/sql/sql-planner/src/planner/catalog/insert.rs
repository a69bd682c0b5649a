//! Builds the records for `INSERT INTO .. VALUES`.

use super::{Catalog, InsertedRecord};
use crate::ast::{Expression, Kind as Written, Role};
use crate::compile::Compiler;
use crate::error::{Result, refuse};
use crate::formats::Layout;
use crate::limits::{VALUE_BYTES_MAX, size};
use crate::names::Name;
use crate::source::{PSEUDO, Source};
use crate::types::Type;
use crate::value::Value;
use std::sync::Arc;

impl Catalog {
    pub(super) fn writable(&self, name: &Name) -> Result<Arc<Source>> {
        let source = self.known(name)?;
        if source.is_read_only {
            return refuse(name.at, format!("cannot write to {}: a SOURCE is read-only", name.text));
        }
        source.key.check_written(name.at)?;
        source.value.check_written(name.at)?;
        Ok(source.clone())
    }

    /// Builds a record from the given values. Columns that are not listed are `NULL`.
    pub(super) fn insert(&self, name: &Name, columns: &[Name], values: &[Expression]) -> Result<InsertedRecord> {
        let into = self.writable(name)?;
        let all: Vec<Name> =
            into.columns.iter().map(|column| Name { text: column.name.clone(), at: name.at }).collect();
        let columns = if columns.is_empty() { &all } else { columns };
        if columns.len() != values.len() {
            return refuse(name.at, format!("INSERT has {} columns but {} values", columns.len(), values.len()));
        }
        if let Some(column) = into.columns.iter().find(|column| matches!(column.role, Role::Headers | Role::Header(_)))
        {
            return refuse(name.at, format!("{} is a header column, which INSERT cannot write", column.name));
        }
        let (mut row, mut timestamp) = (vec![Value::Null; into.columns.len()], None);
        for (column, value) in columns.iter().zip(values) {
            let place = into.columns.iter().position(|known| known.name == column.text);
            match place {
                Some(at) => row[at] = self.constant(value, &into.columns[at].of)?,
                None if column.text == PSEUDO[0] => timestamp = self.constant(value, &Type::BigInt)?.as_i64(),
                None => return refuse(column.at, format!("{} has no column {}", name.text, column.text)),
            }
        }
        let (keys, values) = row.split_at(into.keys());
        if into.is_table && keys.iter().any(Value::is_null) {
            return refuse(name.at, format!("cannot insert into table {}: the key is missing or NULL", name.text));
        }
        // A source lives as long as the node, so its subjects may have gained new schemas since the last insert.
        let write = |layout: &Layout, values| layout.with_columns(layout.columns.clone()).write(values);
        let key = if keys.iter().all(Value::is_null) { Ok(None) } else { write(&into.key, keys) };
        let key = key.or_else(|why| refuse(name.at, why))?;
        let value = write(&into.value, values).or_else(|why| refuse(name.at, why))?;
        Ok(InsertedRecord { topic: into.topic.clone(), key, value, timestamp })
    }

    fn constant(&self, written: &Expression, to: &Type) -> Result<Value> {
        if let Written::Null = written.kind {
            return Ok(Value::Null);
        }
        let mut compiler = Compiler::new(&[], &self.types, self.clock);
        let value = match compiler.compile(written) {
            Ok(found) if found.of != Type::String && crate::cast::is_castable(&found.of, to) => {
                let made = found.constant(written.at)?;
                let fits = size(&made, to, VALUE_BYTES_MAX) <= VALUE_BYTES_MAX;
                let cast = fits.then(|| crate::cast::cast(&made, &found.of, to)).flatten();
                match cast {
                    Some(cast) => cast,
                    None => return refuse(written.at, format!("this value cannot be converted to {to}")),
                }
            }
            _ => compiler.of_type(written, to)?.constant(written.at)?,
        };
        Ok(value)
    }
}
