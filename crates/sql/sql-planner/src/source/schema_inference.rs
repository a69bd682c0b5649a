//! Infers columns from registered schemas, and parses the options that select a schema.

use crate::ast::DeclaredColumnRole;
use crate::error::{Result, SqlError, error_at};
use crate::formats::{
    Field, Format, KeyOrValue, NameCase, PROTOBUF, PROTOBUF_NOSR, Registry, SchemaCodec,
    SchemaOptions, SchemaShape, SerdeLayout, field_index, is_name,
};
use crate::source::columns::{DeclaredColumn, PSEUDO_COLUMNS};
use crate::source::with_clause::WithClauseOptions;
use crate::types::Type;
use std::sync::Arc;

impl WithClauseOptions {
    /// Parses the schema options for keys or values, rejecting those that do not apply to the format.
    pub(crate) fn parse_schema_options(
        &self,
        side: KeyOrValue,
        format: Format,
    ) -> Result<SchemaOptions> {
        let [id_option, full_name_option, nulls_option] = side.schema_option_names();
        let name = format.name();
        let is_protobuf = [PROTOBUF, PROTOBUF_NOSR].contains(&name);

        for (option, applies) in [
            (id_option, format.needs_registry()),
            (full_name_option, is_protobuf || name == "AVRO"),
            (nulls_option, is_protobuf),
        ] {
            if !applies && self.string_option(option).is_some() {
                return error_at(
                    self.position_of(option),
                    format!("{option} does not apply to format {name}; remove it"),
                );
            }
        }

        let full_name = self.parse_full_name(full_name_option)?;
        let uses_wrapper_types = self.parse_uses_wrapper_types(nulls_option)?;
        let id = self.int_option(id_option)?;
        Ok(SchemaOptions {
            id,
            full_name,
            uses_wrapper_types,
        })
    }

    fn parse_full_name(&self, option: &str) -> Result<Option<String>> {
        let Some(full_name) = self.string_option(option) else {
            return Ok(None);
        };

        let is_valid = full_name
            .split('.')
            .all(|part| !part.is_empty() && is_name(part));
        if !is_valid {
            let message = format!("{option} must be a name such as 'com.example.Order'");
            return error_at(self.position_of(option), message);
        }
        Ok(Some(full_name.to_owned()))
    }

    fn parse_uses_wrapper_types(&self, option: &str) -> Result<bool> {
        let Some(representation) = self.string_option(option) else {
            return Ok(false);
        };

        match representation.to_uppercase().as_str() {
            "OPTIONAL" => Ok(false),
            "WRAPPER" => Ok(true),
            _ => error_at(
                self.position_of(option),
                format!("{option} must be 'OPTIONAL' or 'WRAPPER'"),
            ),
        }
    }
}

/// Identifies the schema registry subject for a topic's keys or values, and holds the `WITH` options of the statement
/// being planned.
pub(crate) struct SchemaSubject<'a> {
    pub(crate) registry: &'a Registry,
    pub(crate) options: &'a WithClauseOptions,
    pub(crate) topic: &'a str,
    pub(crate) side: KeyOrValue,
    pub(crate) format: Format,
}

impl SchemaSubject<'_> {
    /// Appends the columns that the subject's schema defines. Adds nothing if there is no schema, or if the statement
    /// already declares columns for this part of the record (key or value).
    pub(super) fn infer_columns(&self, columns: &mut Vec<DeclaredColumn>) -> Result<()> {
        let role = match self.side {
            KeyOrValue::Key => DeclaredColumnRole::Key,
            KeyOrValue::Value => DeclaredColumnRole::Value,
        };
        let option = self.id_option();
        let has_id = self.options.string_option(option).is_some();

        if columns.iter().any(|column| column.role == role) {
            if !has_id {
                return Ok(());
            }
            let reason = format!(
                "the schema selected by {option} already defines these columns; remove either {option} or the column definitions"
            );
            return error_at(self.schema_id_option_pos(), reason);
        }

        let Some(codec) = self.codec()? else {
            return Ok(());
        };
        // ksqlDB preserves the case of field names if the schema is selected by ID.
        let case = if has_id {
            NameCase::Exact
        } else {
            NameCase::Upper
        };
        let schema_columns = self.type_to_columns(codec.shape.to_type(case))?;
        self.append_columns(columns, schema_columns, &role)?;

        columns.sort_by_key(|column| column.role != DeclaredColumnRole::Key);
        Ok(())
    }

    /// Appends `schema_columns` with the given role. A name that is taken is an error in a key, and is skipped in a
    /// value.
    fn append_columns(
        &self,
        columns: &mut Vec<DeclaredColumn>,
        schema_columns: Vec<(String, Type)>,
        role: &DeclaredColumnRole,
    ) -> Result<()> {
        for (name, data_type) in schema_columns {
            let is_taken = PSEUDO_COLUMNS.contains(&name.as_str())
                || columns.iter().any(|column| column.name == name);
            if is_taken {
                match self.side {
                    KeyOrValue::Key => return Err(self.key_conflict_error(&name)),
                    // Record values often repeat a key field, and in that case the column is read from the key.
                    KeyOrValue::Value => continue,
                }
            }

            columns.push(DeclaredColumn {
                name,
                data_type,
                role: role.clone(),
            });
        }

        Ok(())
    }

    fn key_conflict_error(&self, name: &str) -> SqlError {
        let fix = "declare the key columns with KEY or PRIMARY KEY";
        let message =
            format!("column {name} of the key schema conflicts with an existing column; {fix}");
        SqlError::new(self.schema_id_option_pos(), message)
    }

    /// Converts a schema's type to columns. A key schema becomes a single `ROWKEY` column, unless the format is
    /// Protobuf. A value schema becomes one column per field, or a single `ROWVAL` column if `WRAP_SINGLE_VALUE` is
    /// false.
    fn type_to_columns(&self, ty: Type) -> Result<Vec<(String, Type)>> {
        let is_unwrapped = self
            .options
            .string_option("WRAP_SINGLE_VALUE")
            .is_some_and(|text| text.eq_ignore_ascii_case("false"));

        match (self.side, ty) {
            (KeyOrValue::Key, ty) if self.format.name() != PROTOBUF => {
                Ok(vec![("ROWKEY".to_owned(), ty)])
            }
            (KeyOrValue::Value, ty) if is_unwrapped => Ok(vec![("ROWVAL".to_owned(), ty)]),
            (_, Type::Struct(fields)) => Ok(fields.to_vec()),
            (_, ty) => {
                let fix = "set WRAP_SINGLE_VALUE = false to read each value as a single column named ROWVAL";
                error_at(
                    self.schema_id_option_pos(),
                    format!(
                        "the values in topic {} have type {ty}, which has no fields to use as columns; {fix}",
                        self.topic
                    ),
                )
            }
        }
    }

    /// Fails if the statement specifies a schema ID and the query's result columns do not match that schema.
    pub(crate) fn check_matches_schema(&self, layout: &SerdeLayout) -> Result<()> {
        let option = self.id_option();
        if self.options.string_option(option).is_none() {
            return Ok(());
        }
        let Some(codec) = self.codec()? else {
            return Ok(());
        };

        let written = match &layout.columns[..] {
            [(_, ty)] if !layout.wraps_single_value => ty.clone(),
            columns => Type::Struct(columns.into()),
        };
        if is_writable_as(&written, &codec.shape) {
            return Ok(());
        }

        let expected = codec.shape.to_type(NameCase::Exact);
        let fix = "select the fields of the schema, with its names and types";
        error_at(
            self.schema_id_option_pos(),
            format!(
                "the schema of {option} has {expected}, but the query produces {written}; {fix}"
            ),
        )
    }

    /// Returns the codec of the schema that the statement selects, or else of the subject's latest schema. Fails if
    /// that schema has another format than the statement.
    fn codec(&self) -> Result<Option<Arc<SchemaCodec>>> {
        if !self.format.needs_registry() {
            return Ok(None);
        }

        let subject = self.side.subject(self.topic);
        let options = self.options.parse_schema_options(self.side, self.format)?;
        let codec = self
            .registry
            .declared_codec(&subject, &options)
            .map_err(|reason| SqlError::new(self.schema_id_option_pos(), reason))?;
        let Some(codec) = codec else {
            return Ok(None);
        };

        let format = codec.format_name();
        if format != self.format.name() {
            let option = format!("{}_FORMAT", self.side.name().to_uppercase());
            let message =
                format!("the schema of {subject} has format {format}; set {option} = '{format}'");
            return error_at(self.schema_id_option_pos(), message);
        }

        Ok(Some(codec))
    }

    fn id_option(&self) -> &'static str {
        self.side.schema_option_names()[0]
    }

    fn schema_id_option_pos(&self) -> usize {
        self.options.position_of(self.id_option())
    }
}

/// Returns whether every value of the SQL type `ty` can be written with the schema that `shape` describes.
fn is_writable_as(ty: &Type, shape: &SchemaShape) -> bool {
    match (ty, shape) {
        (_, SchemaShape::Json) => true,
        (Type::Array(ty), SchemaShape::Array(item))
        | (Type::Map(_, ty), SchemaShape::Map(_, item)) => is_writable_as(ty, item),
        (Type::Map(key, value), SchemaShape::Array(entry)) => {
            is_writable_as(&Type::map_entry(key, value), entry)
        }
        (Type::Struct(columns), SchemaShape::Record(fields)) => {
            is_writable_as_record(columns, fields)
        }
        (_, SchemaShape::Scalar(field)) => {
            ty == field || (ty.is_number() && crate::cast::is_implicit_cast(ty, field))
        }
        (_, SchemaShape::Array(_) | SchemaShape::Map(..) | SchemaShape::Record(_)) => false,
    }
}

/// Returns whether each column can be written to a field, and each field without a column can be left out.
fn is_writable_as_record(columns: &[(String, Type)], fields: &[Field]) -> bool {
    let mut has_column = vec![false; fields.len()];
    for (name, ty) in columns {
        let Some(index) = field_index(fields, name) else {
            return false;
        };
        if !is_writable_as(ty, &fields[index].shape) {
            return false;
        }
        has_column[index] = true;
    }

    fields
        .iter()
        .zip(has_column)
        .all(|(field, has_column)| has_column || field.is_nullable || field.has_default)
}
