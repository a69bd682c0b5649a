//! Converts a value from its writer schema to a reader schema, following "Schema Resolution" in the Avro specification.
//!
//! Avro's Java library keeps the raw number of a time or decimal, regardless of the reader's unit or scale. This module
//! converts the value instead, and fails if the reader's type cannot represent it.

use super::compatibility::names_match;
use super::logical_type::LogicalType;
use super::{Field, NamedTypeBody, Schema, TypeKind, TypeNode, Value};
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

struct Resolver<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    steps_left: Cell<usize>,
}

impl Resolver<'_> {
    fn resolve_value(
        &self,
        reader: &TypeNode,
        writer: &TypeNode,
        value: Value,
    ) -> Result<Value, ValidationError> {
        let left = self.steps_left.get().checked_sub(1);
        self.steps_left.set(left.ok_or_else(|| {
            ValidationError("schema resolution has too many union branches to try".to_owned())
        })?);
        if let (Value::Union(branch, inner), TypeKind::Union(branches)) = (&value, &writer.kind) {
            return self.resolve_value(reader, &branches[*branch], Value::clone(inner));
        }
        if let TypeKind::Union(branches) = &reader.kind {
            return self.resolve_union_branch(branches, writer, value);
        }
        let value = LogicalType::from_node(self.writer, writer)
            .convert(value, LogicalType::from_node(self.reader, reader))?;
        let misfit = || {
            let (reader, writer) = (reader.name(self.reader), writer.name(self.writer));
            ValidationError(format!("{writer} cannot be read as {reader}"))
        };
        Ok(match (value, &reader.kind, &writer.kind) {
            (value @ Value::Null, TypeKind::Null, _)
            | (value @ Value::Boolean(_), TypeKind::Boolean, _) => value,
            (value @ Value::Int(_), TypeKind::Int, _)
            | (value @ Value::Long(_), TypeKind::Long, _) => value,
            (Value::Int(value), TypeKind::Long, _) => Value::Long(i64::from(value)),
            (Value::Int(value), TypeKind::Float, _) => Value::Float(value as f32),
            (Value::Int(value), TypeKind::Double, _) => Value::Double(f64::from(value)),
            (Value::Long(value), TypeKind::Float, _) => Value::Float(value as f32),
            (Value::Long(value), TypeKind::Double, _) => Value::Double(value as f64),
            (value @ Value::Float(_), TypeKind::Float, _)
            | (value @ Value::Double(_), TypeKind::Double, _) => value,
            (Value::Float(value), TypeKind::Double, _) => Value::Double(f64::from(value)),
            (value @ Value::String(_), TypeKind::String, _) => value,
            (value @ Value::Bytes(_), TypeKind::Bytes, TypeKind::Bytes) => value,
            (Value::String(value), TypeKind::Bytes, _) => Value::Bytes(value.into_bytes()),
            (Value::Bytes(value), TypeKind::String, TypeKind::Bytes) => Value::String(
                String::from_utf8(value)
                    .map_err(|_| ValidationError("the bytes are not valid UTF-8".to_owned()))?,
            ),
            (Value::Array(items), TypeKind::Array(reader), TypeKind::Array(writer)) => {
                let items = items
                    .into_iter()
                    .map(|item| self.resolve_value(reader, writer, item));
                Value::Array(items.collect::<Result<_, _>>()?)
            }
            (Value::Map(entries), TypeKind::Map(reader), TypeKind::Map(writer)) => {
                let entries = entries
                    .into_iter()
                    .map(|(key, value)| Ok((key, self.resolve_value(reader, writer, value)?)));
                Value::Map(entries.collect::<Result<_, _>>()?)
            }
            (value, TypeKind::Named(reader), TypeKind::Named(writer)) => {
                self.resolve_named(*reader, *writer, value)?
            }
            _ => return Err(misfit()),
        })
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
        let is_match = |branch: &TypeNode| match (&branch.kind, &writer.kind) {
            (TypeKind::Named(reader), TypeKind::Named(writer)) => names_match(
                &self.reader.names[*reader],
                &self.writer.names[*writer].name,
            ),
            _ => false,
        };
        let rank = |branch: &TypeNode| match branch.name(self.reader) == name {
            true => 0,
            false if is_match(branch) => 1,
            false => 2,
        };
        let mut order: Vec<usize> = (0..branches.len()).collect();
        order.sort_by_key(|index| rank(&branches[*index]));
        for index in order {
            if let Ok(value) = self.resolve_value(&branches[index], writer, value.clone()) {
                return Ok(Value::Union(index, Box::new(value)));
            }
        }
        Err(ValidationError(format!(
            "no branch of the reader's union matches {name}"
        )))
    }

    fn resolve_named(
        &self,
        reader: usize,
        writer: usize,
        value: Value,
    ) -> Result<Value, ValidationError> {
        let (reader, writer) = (&self.reader.names[reader], &self.writer.names[writer]);
        let same_name = || match names_match(reader, &writer.name) {
            true => Ok(()),
            false => Err(ValidationError(format!(
                "{} cannot be read as {}",
                writer.name.full_name(),
                reader.name.full_name()
            ))),
        };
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
            ) => {
                same_name()?;
                let known = Some(&symbol)
                    .filter(|symbol| symbols.contains(symbol))
                    .or(default.as_ref());
                let known = known.ok_or_else(|| {
                    ValidationError(format!(
                        "{} has no symbol {symbol}",
                        reader.name.full_name()
                    ))
                })?;
                Ok(Value::Enum(known.clone()))
            }
            (Value::Bytes(bytes), NamedTypeBody::Fixed { size }, NamedTypeBody::Fixed { .. })
                if bytes.len() == *size =>
            {
                same_name()?;
                Ok(Value::Bytes(bytes))
            }
            _ => Err(ValidationError(format!(
                "{} cannot be read as {}",
                writer.name.full_name(),
                reader.name.full_name()
            ))),
        }
    }

    fn resolve_record(
        &self,
        fields: &[Field],
        written: &[Field],
        values: Vec<Value>,
    ) -> Result<Value, ValidationError> {
        let mut values: Vec<Option<Value>> = values.into_iter().map(Some).collect();
        let sources = match_writer_fields(fields, written)?;
        let mut read = Vec::with_capacity(fields.len());
        for (field, source) in fields.iter().zip(sources) {
            let at = |ValidationError(reason): ValidationError| {
                ValidationError(format!("field {}: {reason}", field.name))
            };
            let value = match source {
                Some(index) => {
                    let value = values[index]
                        .take()
                        .expect("each writer field should map to only one reader field");
                    self.resolve_value(&field.node, &written[index].node, value)
                        .map_err(at)?
                }
                None => self.default_value(field).map_err(at)?,
            };
            read.push(value);
        }
        Ok(Value::Record(read))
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

/// Returns, for each reader field, the index of the writer field that it is read from. A reader field is matched by its
/// own name if the writer has a field with that name, and by its aliases otherwise.
fn match_writer_fields(
    fields: &[Field],
    written: &[Field],
) -> Result<Vec<Option<usize>>, ValidationError> {
    let index_of = |name: &String| written.iter().position(|field| field.name == *name);
    let mut sources: Vec<Option<usize>> = fields
        .iter()
        .map(|field| {
            if index_of(&field.name).is_none() {
                field.aliases.iter().find_map(index_of)
            } else {
                None
            }
        })
        .collect();
    let claimed: Vec<usize> = sources.iter().flatten().copied().collect();
    for (field, source) in fields.iter().zip(&mut sources) {
        if source.is_some() {
            continue;
        }
        *source = index_of(&field.name).filter(|index| !claimed.contains(index));
        let is_of_another = |name: &String| fields.iter().any(|field| field.name == *name);
        let rival = field
            .aliases
            .iter()
            .find(|alias| index_of(alias).is_some() && !is_of_another(alias));
        if let (Some(_), Some(rival)) = (&source, rival) {
            return Err(ValidationError(format!(
                "writer fields {rival} and {} both map to the same reader field",
                field.name
            )));
        }
    }
    Ok(sources)
}
