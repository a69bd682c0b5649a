//! Converts between schema-encoded data and SQL values.
//!
//! The `schema-formats` crate converts data to JSON and back, but each format represents bytes, decimals and times
//! differently in JSON. This module translates them to the representation of the `JSON` format, from which columns are
//! then read.

mod scalar;

use super::shape::{Field, Shape};
use crate::cast::text_of;
use crate::error::FormatError;
use crate::json::{self, TimeFormat};
use crate::types::Type;
use crate::value::Value;
use schema_formats::avro::Form;
use schema_formats::{Schema, SchemaType, wire};
use serde_json::Value as Json;
use std::sync::Arc;

/// A schema and, for Protobuf, one of its messages.
pub(crate) struct Codec {
    schema: Arc<Schema>,
    /// The Protobuf message indexes.
    message: Vec<usize>,
    pub(crate) shape: Shape,
}

/// A named value with its type.
pub(super) type Cell<'a> = (&'a (String, Type), &'a Value);

impl Codec {
    pub(super) fn new(schema: Arc<Schema>, message: Vec<usize>) -> Result<Codec, FormatError> {
        Ok(Codec { shape: Shape::of(&schema, &message)?, schema, message })
    }

    /// Returns the format name used in statements.
    pub(crate) fn format(&self) -> &'static str {
        match self.schema.kind() {
            SchemaType::Avro => "AVRO",
            SchemaType::Protobuf => "PROTOBUF",
            SchemaType::Json => "JSON_SR",
        }
    }

    /// Returns the bytes that precede the data in a record: the schema ID and, for Protobuf, the message indexes.
    pub(super) fn prefix(&self, id: i32) -> Vec<u8> {
        match self.schema.kind() {
            SchemaType::Protobuf => wire::frame(id, &wire::indexes(&self.message)),
            SchemaType::Avro | SchemaType::Json => wire::frame(id, &[]),
        }
    }

    /// Decodes unprefixed data to JSON. Returns `None` if it was not written with this schema.
    pub(super) fn read(&self, data: &[u8]) -> Option<String> {
        let decoded = match &*self.schema {
            // Parsing and printing it again would round long decimals.
            Schema::Json(_) => return String::from_utf8(data.to_vec()).ok(),
            Schema::Avro(_) => self.schema.decode(data, Form::Plain),
            Schema::Protobuf(schema) => schema.decode(&self.message, data),
        };
        let mut text = String::with_capacity(2 * data.len());
        self.read_part(&decoded.ok()?, &self.shape, &mut text)?;
        Some(text)
    }

    fn read_part(&self, json: &Json, shape: &Shape, to: &mut String) -> Option<()> {
        match (shape, json) {
            (Shape::Array(item), Json::Array(items)) => {
                to.push('[');
                for json in items {
                    separate(to);
                    self.read_part(json, item, to)?;
                }
                to.push(']');
            }
            (Shape::Map(_, value), Json::Object(entries)) => {
                self.read_object(entries.iter().map(|(key, json)| (key, json, &**value)), to)?;
            }
            (Shape::Record(fields), _) if !json.is_null() => {
                self.read_object(fields.iter().map(|field| (&field.name, &json[&field.name], &field.shape)), to)?;
            }
            (Shape::Scalar(of), _) if !json.is_null() => scalar::read(self.schema.kind(), json, of, to)?,
            _ => to.push_str(&json.to_string()),
        }
        Some(())
    }

    fn read_object<'a>(
        &self,
        entries: impl Iterator<Item = (&'a String, &'a Json, &'a Shape)>,
        to: &mut String,
    ) -> Option<()> {
        to.push('{');
        for (name, json, shape) in entries {
            begin_entry(name, to);
            self.read_part(json, shape, to)?;
        }
        to.push('}');
        Some(())
    }

    /// Encodes one value, without a prefix. The error describes what does not fit the schema.
    pub(super) fn write_value(&self, value: &Value, of: &Type) -> Result<Vec<u8>, FormatError> {
        let mut text = String::new();
        self.write_part(value, of, &self.shape, &mut text)?;
        self.encode(text)
    }

    /// Encodes columns as the fields of a record, without a prefix.
    pub(super) fn write_columns(&self, columns: &[(String, Type)], values: &[Value]) -> Result<Vec<u8>, FormatError> {
        let mut text = String::with_capacity(16 * values.len());
        let cells: Vec<Cell<'_>> = columns.iter().zip(values).collect();
        self.write_struct(&cells, &self.shape, &mut text)?;
        self.encode(text)
    }

    fn encode(&self, text: String) -> Result<Vec<u8>, FormatError> {
        let json = serde_json::from_str(&text).map_err(|error| error.to_string())?;
        let data = match &*self.schema {
            Schema::Avro(_) => self.schema.encode(&json, Form::People),
            Schema::Protobuf(schema) => schema.encode(&self.message, &json),
            Schema::Json(schema) => schema.validate(&json).map(|()| text.into_bytes()),
        };
        Ok(data.map_err(|invalid| invalid.to_string())?)
    }

    fn write_part(&self, value: &Value, of: &Type, shape: &Shape, to: &mut String) -> Result<(), FormatError> {
        match (value, of, shape) {
            (Value::Array(items), Type::Array(of), Shape::Array(shape)) => {
                to.push('[');
                for item in items.iter() {
                    separate(to);
                    self.write_part(item, of, shape, to)?;
                }
                to.push(']');
            }
            (Value::Map(pairs), Type::Map(key_of, of), Shape::Map(_, shape)) => {
                to.push('{');
                for (key, value) in pairs.iter() {
                    begin_entry(&text_of(key, key_of), to);
                    self.write_part(value, of, shape, to)?;
                }
                to.push('}');
            }
            // Kafka Connect and ksqlDB write a map in Avro as an array of its entries.
            (Value::Map(pairs), Type::Map(key_of, of), Shape::Array(_)) => {
                let entries = pairs.iter().map(|(key, value)| Value::Struct([key.clone(), value.clone()].into()));
                let entries = Value::Array(entries.collect());
                self.write_part(&entries, &Type::array(Type::map_entry(key_of, of)), shape, to)?;
            }
            (Value::Struct(values), Type::Struct(fields), _) => {
                self.write_struct(&fields.iter().zip(values.iter()).collect::<Vec<_>>(), shape, to)?;
            }
            // Protobuf has no null among the items of a list or the values of a map.
            (Value::Null, ..) if self.schema.kind() == SchemaType::Protobuf => to.push_str(scalar::zero(shape)),
            (_, _, Shape::Scalar(field)) => scalar::write(self.schema.kind(), value, of, field, to)?,
            _ => json::write(value, of, TimeFormat::Numbers, to),
        }
        Ok(())
    }

    fn write_struct(&self, cells: &[Cell<'_>], shape: &Shape, to: &mut String) -> Result<(), FormatError> {
        let Shape::Record(fields) = shape else {
            let cells = cells.iter().map(|((name, of), value)| ((name.as_str(), of), *value));
            json::write_object(cells, TimeFormat::Numbers, to);
            return Ok(());
        };
        to.push('{');
        for (field, cell) in fields.iter().zip(cells_by_field(cells, fields)?) {
            match cell {
                Some(((_, of), value)) if !value.is_null() => {
                    begin_entry(&field.name, to);
                    self.write_part(value, of, &field.shape, to).map_err(|why| format!("{}: {why}", field.name))?;
                }
                _ if field.is_nullable && (cell.is_some() || !field.has_default) => {
                    begin_entry(&field.name, to);
                    to.push_str("null");
                }
                _ => {}
            }
        }
        to.push('}');
        Ok(())
    }
}

/// Returns the index of the field that a column is written to. Prefers an exact name match, then a case-insensitive
/// one.
pub(crate) fn field_of(fields: &[Field], column: &str) -> Option<usize> {
    let exact = fields.iter().position(|field| field.name == column);
    exact.or_else(|| fields.iter().position(|field| field.name.eq_ignore_ascii_case(column)))
}

/// Matches values to fields. A non-null value without a field is an error, because it would be lost.
fn cells_by_field<'a>(cells: &[Cell<'a>], fields: &[Field]) -> Result<Vec<Option<Cell<'a>>>, FormatError> {
    let mut found = vec![None; fields.len()];
    for cell @ ((name, _), value) in cells {
        match field_of(fields, name) {
            Some(at) => found[at] = Some(*cell),
            None if value.is_null() => {}
            None => {
                return Err(format!("there is no field {name}; register a version of the schema that has it").into());
            }
        }
    }
    Ok(found)
}

/// Writes the comma before an item, unless it is the first of its array or object.
fn separate(to: &mut String) {
    if !to.ends_with(['[', '{']) {
        to.push(',');
    }
}

fn begin_entry(name: &str, to: &mut String) {
    separate(to);
    json::write_text(name, to);
    to.push(':');
}
