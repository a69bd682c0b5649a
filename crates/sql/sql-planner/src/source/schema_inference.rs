//! Infers columns from registered schemas, and parses the options that select a schema.

use super::{DeclaredColumn, PSEUDO_COLUMNS, WithClauseOptions};
use crate::ast::DeclaredColumnRole;
use crate::error::{Result, SqlError, error_at};
use crate::formats::{
    Field, Format, KeyOrValue, NameCase, PROTOBUF, PROTOBUF_NOSR, Registry, SchemaCodec,
    SchemaOptions, SchemaShape, SerdeLayout, field_index, is_name,
};
use crate::types::Type;
use std::sync::Arc;

impl WithClauseOptions {
    /// Parses the schema options for keys or values, rejecting those that do not apply to the format.
    pub(crate) fn parse_schema_options(
        &self,
        side: KeyOrValue,
        format: Format,
    ) -> Result<SchemaOptions> {
        let [id, full_name, nulls] = side.schema_option_names();
        let name = format.name();
        let is_protobuf = [PROTOBUF, PROTOBUF_NOSR].contains(&name);
        for (option, applies) in [
            (id, format.needs_registry()),
            (full_name, is_protobuf || name == "AVRO"),
            (nulls, is_protobuf),
        ] {
            if !applies && self.string_option(option).is_some() {
                return error_at(
                    self.position_of(option),
                    format!("{option} does not apply to format {name}; remove it"),
                );
            }
        }
        if self.string_option(full_name).is_some_and(|name| {
            !name
                .split('.')
                .all(|part| !part.is_empty() && is_name(part))
        }) {
            return error_at(
                self.position_of(full_name),
                format!("{full_name} must be a name such as 'com.example.Order'"),
            );
        }
        let uses_wrapper_types = match self.string_option(nulls).map(str::to_uppercase).as_deref() {
            None | Some("OPTIONAL") => false,
            Some("WRAPPER") => true,
            Some(_) => {
                return error_at(
                    self.position_of(nulls),
                    format!("{nulls} must be 'OPTIONAL' or 'WRAPPER'"),
                );
            }
        };
        Ok(SchemaOptions {
            id: self.int_option(id)?,
            full_name: self.string_option(full_name).map(str::to_owned),
            uses_wrapper_types,
        })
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
        let role = if self.side == KeyOrValue::Key {
            DeclaredColumnRole::Key
        } else {
            DeclaredColumnRole::Value
        };
        let (option, has_id) = (
            self.id_option(),
            self.options.string_option(self.id_option()).is_some(),
        );
        if columns.iter().any(|column| column.role == role) {
            let reason = format!(
                "the schema selected by {option} already defines these columns; remove either {option} or the column definitions"
            );
            return if has_id {
                error_at(self.schema_id_option_pos(), reason)
            } else {
                Ok(())
            };
        }
        let Some(codec) = self.codec()? else {
            return Ok(());
        };
        // ksqlDB preserves the case of field names if the schema is selected by ID.
        let data_type = codec.shape.to_type(if has_id {
            NameCase::Exact
        } else {
            NameCase::Upper
        });
        for (name, data_type) in self.type_to_columns(data_type)? {
            let is_free = !PSEUDO_COLUMNS.contains(&name.as_str())
                && !columns.iter().any(|known| known.name == name);
            match (is_free, self.side) {
                (true, _) => columns.push(DeclaredColumn {
                    name,
                    data_type,
                    role: role.clone(),
                }),
                (false, KeyOrValue::Key) => {
                    let fix = "declare the key columns with KEY or PRIMARY KEY";
                    return error_at(
                        self.schema_id_option_pos(),
                        format!(
                            "column {name} of the key schema conflicts with an existing column; {fix}"
                        ),
                    );
                }
                // Skip a field of the value schema if a column with that name already exists. Record values often
                // repeat a key field, and in that case the column is read from the key.
                (false, KeyOrValue::Value) => {}
            }
        }
        columns.sort_by_key(|column| column.role != DeclaredColumnRole::Key);
        Ok(())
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
        let Some(codec) = self
            .options
            .string_option(option)
            .map(|_| self.codec())
            .transpose()?
            .flatten()
        else {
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

    fn codec(&self) -> Result<Option<Arc<SchemaCodec>>> {
        if !self.format.needs_registry() {
            return Ok(None);
        }
        let (subject, options) = (
            self.side.subject(self.topic),
            self.options.parse_schema_options(self.side, self.format)?,
        );
        let found = self
            .registry
            .declared_codec(&subject, &options)
            .map_err(|reason| SqlError::new(self.schema_id_option_pos(), reason))?;
        match found
            .as_ref()
            .map(|codec| codec.format_name())
            .filter(|found| *found != self.format.name())
        {
            Some(found) => {
                let option = format!("{}_FORMAT", self.side.name().to_uppercase());
                error_at(
                    self.schema_id_option_pos(),
                    format!("the schema of {subject} has format {found}; set {option} = '{found}'"),
                )
            }
            None => Ok(found),
        }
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
            let indexes: Vec<Option<usize>> = columns
                .iter()
                .map(|(name, _)| field_index(fields, name))
                .collect();
            let has_field = |((_, ty), at): (&(String, Type), &Option<usize>)| {
                at.is_some_and(|at| is_writable_as(ty, &fields[at].shape))
            };
            let has_value = |(at, field): (usize, &Field)| {
                field.is_nullable || field.has_default || indexes.contains(&Some(at))
            };
            columns.iter().zip(&indexes).all(has_field) && fields.iter().enumerate().all(has_value)
        }
        (_, SchemaShape::Scalar(field)) => {
            ty == field || ty.is_number() && crate::cast::is_implicit_cast(ty, field)
        }
        (_, SchemaShape::Array(_) | SchemaShape::Map(..) | SchemaShape::Record(_)) => false,
    }
}
