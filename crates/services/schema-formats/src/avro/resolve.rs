//! Converts a value from its writer schema to a reader schema, following "Schema Resolution" in the Avro specification.
//!
//! Avro's Java library keeps the raw number of a time or decimal, regardless of the reader's unit or scale. This module
//! converts the value instead, and fails if the reader's type cannot represent it.

use super::compatibility::names_match;
use super::logical_type::LogicalType;
use super::schema::{Field, Name, NamedTypeBody, Schema, TypeKind, TypeNode};
use super::value::Value;
use crate::parsing::ValidationError;
use std::cell::Cell;

/// Maximum number of steps to resolve one value. The limit is needed because, with nested unions, a value may be tried
/// against every branch at every level.
const MAX_RESOLUTION_STEPS: usize = 10_000_000;

pub(super) fn resolve(
    reader: &Schema,
    writer: &Schema,
    value: Value,
) -> Result<Value, ValidationError> {
    Resolver {
        reader,
        writer,
        steps_left: Cell::new(MAX_RESOLUTION_STEPS),
    }
    .resolve_value(&reader.root, &writer.root, value)
}

/// How a branch of the reader's union matches the writer's type, best first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum BranchMatch {
    FullName,
    UnqualifiedNameOrAlias,
    Other,
}

struct Resolver<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    steps_left: Cell<usize>,
}

impl Resolver<'_> {
    /// Converts a value of the type `writer` to the type `reader`.
    fn resolve_value(
        &self,
        reader: &TypeNode,
        writer: &TypeNode,
        value: Value,
    ) -> Result<Value, ValidationError> {
        self.charge_step()?;

        if let (Value::Union(branch, inner), TypeKind::Union(branches)) = (&value, &writer.kind) {
            return self.resolve_value(reader, &branches[*branch], Value::clone(inner));
        }
        if let TypeKind::Union(branches) = &reader.kind {
            return self.resolve_union_branch(branches, writer, value);
        }

        let written_as = LogicalType::from_node(self.writer, writer);
        let value = written_as.convert(value, LogicalType::from_node(self.reader, reader))?;

        match (value, &reader.kind, &writer.kind) {
            (Value::Array(items), TypeKind::Array(reader), TypeKind::Array(writer)) => {
                let items = items
                    .into_iter()
                    .map(|item| self.resolve_value(reader, writer, item));
                items.collect::<Result<_, _>>().map(Value::Array)
            }
            (Value::Map(entries), TypeKind::Map(reader), TypeKind::Map(writer)) => {
                let entries = entries
                    .into_iter()
                    .map(|(key, value)| Ok((key, self.resolve_value(reader, writer, value)?)));
                entries.collect::<Result<_, _>>().map(Value::Map)
            }
            (value, TypeKind::Named(reader), TypeKind::Named(writer)) => {
                self.resolve_named(*reader, *writer, value)
            }
            (value, _, _) => self.resolve_primitive(reader, writer, value),
        }
    }

    fn charge_step(&self) -> Result<(), ValidationError> {
        let Some(steps_left) = self.steps_left.get().checked_sub(1) else {
            return Err(ValidationError(
                "schema resolution has too many union branches to try".to_owned(),
            ));
        };

        self.steps_left.set(steps_left);
        Ok(())
    }

    /// Returns a primitive value unchanged if the reader has its type, and otherwise promotes it to the reader's type.
    fn resolve_primitive(
        &self,
        reader: &TypeNode,
        writer: &TypeNode,
        value: Value,
    ) -> Result<Value, ValidationError> {
        let was_bytes = matches!(writer.kind, TypeKind::Bytes);

        match (value, &reader.kind) {
            (value @ Value::Null, TypeKind::Null)
            | (value @ Value::Boolean(_), TypeKind::Boolean)
            | (value @ Value::Int(_), TypeKind::Int)
            | (value @ Value::Long(_), TypeKind::Long)
            | (value @ Value::Float(_), TypeKind::Float)
            | (value @ Value::Double(_), TypeKind::Double)
            | (value @ Value::String(_), TypeKind::String) => Ok(value),

            (Value::Int(value), TypeKind::Long) => Ok(Value::Long(i64::from(value))),
            (Value::Int(value), TypeKind::Float) => Ok(Value::Float(value as f32)),
            (Value::Int(value), TypeKind::Double) => Ok(Value::Double(f64::from(value))),
            (Value::Long(value), TypeKind::Float) => Ok(Value::Float(value as f32)),
            (Value::Long(value), TypeKind::Double) => Ok(Value::Double(value as f64)),
            (Value::Float(value), TypeKind::Double) => Ok(Value::Double(f64::from(value))),
            (Value::String(text), TypeKind::Bytes) => Ok(Value::Bytes(text.into_bytes())),

            // A `fixed` value is also held as bytes, but cannot be read as `bytes` or `string`.
            (Value::Bytes(bytes), TypeKind::Bytes) if was_bytes => Ok(Value::Bytes(bytes)),
            (Value::Bytes(bytes), TypeKind::String) if was_bytes => String::from_utf8(bytes)
                .map(Value::String)
                .map_err(|_| ValidationError("the bytes are not valid UTF-8".to_owned())),

            _ => Err(cannot_read(
                &writer.name(self.writer),
                &reader.name(self.reader),
            )),
        }
    }

    /// Resolves a value to one branch of the reader's union. Prefers a branch with the same type and full name, then a
    /// branch that matches by unqualified name or alias, and then the first branch that can read the value.
    fn resolve_union_branch(
        &self,
        branches: &[TypeNode],
        writer: &TypeNode,
        value: Value,
    ) -> Result<Value, ValidationError> {
        let name = writer.name(self.writer);
        let mut order: Vec<usize> = (0..branches.len()).collect();
        order.sort_by_key(|index| self.match_branch(&branches[*index], writer, &name));

        for index in order {
            if let Ok(value) = self.resolve_value(&branches[index], writer, value.clone()) {
                return Ok(Value::Union(index, Box::new(value)));
            }
        }

        Err(ValidationError(format!(
            "no branch of the reader's union matches {name}"
        )))
    }

    /// Returns how closely a branch of the reader's union matches the writer's type.
    fn match_branch(&self, branch: &TypeNode, writer: &TypeNode, writer_name: &str) -> BranchMatch {
        if branch.name(self.reader) == writer_name {
            return BranchMatch::FullName;
        }

        if let (TypeKind::Named(reader), TypeKind::Named(writer)) = (&branch.kind, &writer.kind)
            && names_match(
                &self.reader.names[*reader],
                &self.writer.names[*writer].name,
            )
        {
            return BranchMatch::UnqualifiedNameOrAlias;
        }

        BranchMatch::Other
    }

    /// Converts a value between two named types, given by their indexes. Records may have different names.
    fn resolve_named(
        &self,
        reader: usize,
        writer: usize,
        value: Value,
    ) -> Result<Value, ValidationError> {
        let reader = &self.reader.names[reader];
        let writer = &self.writer.names[writer];
        let has_same_name = names_match(reader, &writer.name);

        match (value, &reader.body, &writer.body) {
            (
                Value::Record(values),
                NamedTypeBody::Record { fields, .. },
                NamedTypeBody::Record {
                    fields: written, ..
                },
            ) => self.resolve_record(fields, written, values),
            (
                Value::Enum(symbol),
                NamedTypeBody::Enum { symbols, default },
                NamedTypeBody::Enum { .. },
            ) if has_same_name => resolve_symbol(&reader.name, symbols, default.as_deref(), symbol),
            (Value::Bytes(bytes), NamedTypeBody::Fixed { size }, NamedTypeBody::Fixed { .. })
                if has_same_name && bytes.len() == *size =>
            {
                Ok(Value::Bytes(bytes))
            }
            _ => Err(cannot_read(
                &writer.name.full_name(),
                &reader.name.full_name(),
            )),
        }
    }

    /// Converts the `values` of the `written` fields to the reader's `fields`, using defaults for the missing ones.
    fn resolve_record(
        &self,
        fields: &[Field],
        written: &[Field],
        values: Vec<Value>,
    ) -> Result<Value, ValidationError> {
        let mut values: Vec<Option<Value>> = values.into_iter().map(Some).collect();
        let sources = match_writer_fields(fields, written)?;

        let mut resolved = Vec::with_capacity(fields.len());
        for (field, source) in fields.iter().zip(sources) {
            let result = match source {
                Some(index) => {
                    let value = values[index]
                        .take()
                        .expect("each writer field should map to only one reader field");
                    self.resolve_value(&field.node, &written[index].node, value)
                }
                None => self.default_value(field),
            };

            resolved.push(result.map_err(|ValidationError(reason)| {
                ValidationError(format!("field {}: {reason}", field.name))
            })?);
        }

        Ok(Value::Record(resolved))
    }

    fn default_value(&self, field: &Field) -> Result<Value, ValidationError> {
        let json = field.default.as_ref().ok_or_else(|| {
            ValidationError(
                "the field is missing from the writer's schema and has no default".to_owned(),
            )
        })?;
        let bytes = super::encode::encode_default(self.reader, &field.node, json)?;
        super::decode::decode_node(self.reader, &field.node, &bytes)
    }
}

/// Returns `symbol` if the reader's enum has it, and otherwise the enum's default.
fn resolve_symbol(
    name: &Name,
    symbols: &[String],
    default: Option<&str>,
    symbol: String,
) -> Result<Value, ValidationError> {
    if symbols.contains(&symbol) {
        return Ok(Value::Enum(symbol));
    }

    match default {
        Some(default) => Ok(Value::Enum(default.to_owned())),
        None => Err(ValidationError(format!(
            "{} has no symbol {symbol}",
            name.full_name()
        ))),
    }
}

fn cannot_read(writer: &str, reader: &str) -> ValidationError {
    ValidationError(format!("{writer} cannot be read as {reader}"))
}

/// Returns, for each reader field, the index of the writer field that it is read from. A reader field is matched by its
/// own name if the writer has a field with that name, and by its aliases otherwise.
fn match_writer_fields(
    fields: &[Field],
    written: &[Field],
) -> Result<Vec<Option<usize>>, ValidationError> {
    let mut sources = match_aliases(fields, written);
    let claimed_by_alias: Vec<usize> = sources.iter().flatten().copied().collect();

    for (field, source) in fields.iter().zip(&mut sources) {
        let Some(index) = field_index(written, &field.name) else {
            continue;
        };
        // An alias renames the writer's field, so the field no longer matches by its original name.
        if claimed_by_alias.contains(&index) {
            continue;
        }

        // An alias that names another writer field competes for this field, unless the reader has that name too.
        let rival = field.aliases.iter().find(|alias| {
            field_index(written, alias).is_some() && field_index(fields, alias).is_none()
        });
        if let Some(rival) = rival {
            return Err(ValidationError(format!(
                "writer fields {rival} and {} both map to the same reader field",
                field.name
            )));
        }

        *source = Some(index);
    }

    Ok(sources)
}

/// Returns, for each reader field, the index of the writer field that it claims by an alias. An alias renames the
/// writer's field, so if several reader fields claim the same one, only the last gets it.
fn match_aliases(fields: &[Field], written: &[Field]) -> Vec<Option<usize>> {
    let mut sources = Vec::with_capacity(fields.len());
    for field in fields {
        let source = match_by_alias(field, written);
        if source.is_some()
            && let Some(earlier) = sources.iter().position(|claimed| *claimed == source)
        {
            sources[earlier] = None;
        }
        sources.push(source);
    }

    sources
}

/// Returns the writer field that an alias of `field` names, unless the writer has a field with `field`'s own name.
fn match_by_alias(field: &Field, written: &[Field]) -> Option<usize> {
    if field_index(written, &field.name).is_some() {
        return None;
    }

    field
        .aliases
        .iter()
        .find_map(|alias| field_index(written, alias))
}

fn field_index(fields: &[Field], name: &str) -> Option<usize> {
    fields.iter().position(|field| field.name == name)
}
