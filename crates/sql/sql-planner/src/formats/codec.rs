//! Converts between schema-encoded data and SQL values.
//!
//! The `schema-formats` crate converts data to JSON and back, but each schema format represents bytes, decimals and
//! times differently in JSON. This module translates those values to the representation that the SQL `JSON` format
//! uses, so that the JSON reader can then extract the columns.

mod scalar;

use crate::cast::format_value;
use crate::error::FormatError;
use crate::formats::shape::{Field, SchemaShape};
use crate::json::{self, TimeFormat};
use crate::types::Type;
use crate::value::Value;
use schema_formats::avro::JsonForm;
use schema_formats::{Schema, SchemaType, wire_format};
use serde_json::Value as Json;
use std::sync::Arc;

/// Encodes and decodes data with one schema. For Protobuf, the codec also selects one message type of that schema.
pub(crate) struct SchemaCodec {
    schema: Arc<Schema>,
    /// For Protobuf, the path of indexes that identifies the message type within the schema.
    message: Vec<usize>,
    pub(crate) shape: SchemaShape,
}

/// A named value with its type.
pub(super) type NamedValue<'a> = (&'a (String, Type), &'a Value);

impl SchemaCodec {
    pub(super) fn new(
        schema: Arc<Schema>,
        message: Vec<usize>,
    ) -> Result<SchemaCodec, FormatError> {
        Ok(SchemaCodec {
            shape: SchemaShape::from_schema(&schema, &message)?,
            schema,
            message,
        })
    }

    /// Returns the format name used in statements.
    pub(crate) fn format_name(&self) -> &'static str {
        match self.schema.kind() {
            SchemaType::Avro => "AVRO",
            SchemaType::Protobuf => "PROTOBUF",
            SchemaType::Json => "JSON_SR",
        }
    }

    /// Returns the bytes that precede the data in a record: the schema ID and, for Protobuf, the message indexes.
    pub(super) fn wire_format_prefix(&self, id: i32) -> Vec<u8> {
        match self.schema.kind() {
            SchemaType::Protobuf => wire_format::prefix_with_schema_id(
                id,
                &wire_format::encode_message_indexes(&self.message),
            ),
            SchemaType::Avro | SchemaType::Json => wire_format::prefix_with_schema_id(id, &[]),
        }
    }

    /// Decodes a key or value, without its schema ID prefix, to JSON. Returns `None` if the data was not written with
    /// this schema. `target` is the SQL type that the JSON will be read as, if it is known.
    pub(super) fn decode_to_json(&self, data: &[u8], target: Option<&Type>) -> Option<String> {
        let decoded = match &*self.schema {
            // Return JSON Schema data unchanged, because parsing and reprinting it would round long decimals.
            Schema::Json(_) => return String::from_utf8(data.to_vec()).ok(),
            Schema::Avro(_) => self.schema.decode(data, JsonForm::Plain),
            Schema::Protobuf(schema) => schema.decode(&self.message, data),
        };

        let mut text = String::with_capacity(2 * data.len());
        // Only Avro's promotions depend on the target type.
        let target = target.filter(|_| self.schema.kind() == SchemaType::Avro);
        self.read_node(&decoded.ok()?, &self.shape, target, &mut text)?;
        Some(text)
    }

    /// Appends a decoded node to `to` in the representation of SQL's `JSON` format. `target` is the SQL type that it
    /// will be read as, if that is known and matters.
    fn read_node(
        &self,
        json: &Json,
        shape: &SchemaShape,
        target: Option<&Type>,
        to: &mut String,
    ) -> Option<()> {
        match (shape, json) {
            (SchemaShape::Array(item), Json::Array(items)) => {
                to.push('[');
                for json in items {
                    write_separator(to);
                    self.read_node(json, item, target.and_then(element_type), to)?;
                }
                to.push(']');
            }
            (SchemaShape::Map(_, value), Json::Object(entries)) => {
                to.push('{');
                for (key, json) in entries {
                    start_entry(key, to);
                    self.read_node(json, value, target.and_then(element_type), to)?;
                }
                to.push('}');
            }
            (SchemaShape::Record(fields), _) if !json.is_null() => {
                self.read_record(json, fields, target, to)?
            }
            (SchemaShape::Scalar(ty), _) if !json.is_null() => {
                match scalar::promote_avro(json, ty, target) {
                    Some(text) => json::write_string(&text, to),
                    None => scalar::decode_scalar(self.schema.kind(), json, ty, to)?,
                }
            }
            _ => to.push_str(&json.to_string()),
        }

        Some(())
    }

    /// Appends a decoded record to `to` as an object with the schema's `fields`.
    fn read_record(
        &self,
        json: &Json,
        fields: &[Field],
        target: Option<&Type>,
        to: &mut String,
    ) -> Option<()> {
        to.push('{');
        for (index, field) in fields.iter().enumerate() {
            // Only strings and bytes are promoted, so other fields need no target type.
            let field_target = match target {
                Some(record) if field.shape.may_contain_text_or_bytes() => {
                    field_type(record, index, &field.name)
                }
                _ => None,
            };

            start_entry(&field.name, to);
            self.read_node(&json[&field.name], &field.shape, field_target, to)?;
        }
        to.push('}');

        Some(())
    }

    /// Encodes one value, without the schema ID prefix. If the value does not match the schema, the error describes the
    /// mismatch.
    pub(super) fn write_value(&self, value: &Value, ty: &Type) -> Result<Vec<u8>, FormatError> {
        let mut text = String::new();
        self.write_node(value, ty, &self.shape, &mut text)?;
        self.encode(text)
    }

    /// Encodes column values as the fields of a record, without the schema ID prefix.
    pub(super) fn write_columns(
        &self,
        columns: &[(String, Type)],
        values: &[Value],
    ) -> Result<Vec<u8>, FormatError> {
        let mut text = String::with_capacity(16 * values.len());
        let cells: Vec<NamedValue<'_>> = columns.iter().zip(values).collect();
        self.write_struct(&cells, &self.shape, &mut text)?;
        self.encode(text)
    }

    fn encode(&self, text: String) -> Result<Vec<u8>, FormatError> {
        self.schema
            .check_writable()
            .map_err(|rule| rule.to_string())?;

        let json = serde_json::from_str(&text).map_err(|error| error.to_string())?;
        let data = match &*self.schema {
            Schema::Avro(_) => self.schema.encode(&json, JsonForm::HumanReadable),
            Schema::Protobuf(schema) => schema.encode(&self.message, &json),
            Schema::Json(schema) => schema.validate(&json).map(|()| text.into_bytes()),
        };
        Ok(data.map_err(|invalid| invalid.to_string())?)
    }

    /// Appends a SQL value to `to` as the JSON that the schema's encoder expects for `shape`.
    fn write_node(
        &self,
        value: &Value,
        ty: &Type,
        shape: &SchemaShape,
        to: &mut String,
    ) -> Result<(), FormatError> {
        match (value, ty, shape) {
            (Value::Array(items), Type::Array(ty), SchemaShape::Array(shape)) => {
                to.push('[');
                for item in items.iter() {
                    write_separator(to);
                    self.write_node(item, ty, shape, to)?;
                }
                to.push(']');
            }
            (Value::Map(pairs), Type::Map(key_type, ty), SchemaShape::Map(_, shape)) => {
                to.push('{');
                for (key, value) in pairs.iter() {
                    start_entry(&format_value(key, key_type), to);
                    self.write_node(value, ty, shape, to)?;
                }
                to.push('}');
            }
            // Kafka Connect and ksqlDB write a map in Avro as an array of its entries.
            (Value::Map(pairs), Type::Map(key_type, ty), SchemaShape::Array(_)) => {
                let entries_type = Type::array(Type::map_entry(key_type, ty));
                self.write_node(&to_entry_array(pairs), &entries_type, shape, to)?;
            }
            (Value::Struct(values), Type::Struct(fields), _) => {
                let cells: Vec<NamedValue<'_>> = fields.iter().zip(values.iter()).collect();
                self.write_struct(&cells, shape, to)?;
            }
            // Protobuf does not allow null list items or map values, so write the type's default value instead.
            (Value::Null, ..) if self.schema.kind() == SchemaType::Protobuf => {
                to.push_str(scalar::protobuf_default(shape))
            }
            (_, _, SchemaShape::Scalar(field)) => {
                scalar::encode_scalar(self.schema.kind(), value, ty, field, to)?
            }
            _ => json::write_value(value, ty, TimeFormat::Numeric, to),
        }

        Ok(())
    }

    /// Appends named values as an object. A field without a non-null value is written as null, or omitted.
    fn write_struct(
        &self,
        cells: &[NamedValue<'_>],
        shape: &SchemaShape,
        to: &mut String,
    ) -> Result<(), FormatError> {
        let SchemaShape::Record(fields) = shape else {
            let cells = cells
                .iter()
                .map(|((name, ty), value)| ((name.as_str(), ty), *value));
            json::write_object(cells, TimeFormat::Numeric, to);
            return Ok(());
        };

        let cells_by_field = match_values_to_fields(cells, fields)?;

        to.push('{');
        for (field, cell) in fields.iter().zip(cells_by_field) {
            if let Some(((_, ty), value)) = cell
                && !value.is_null()
            {
                start_entry(&field.name, to);
                self.write_node(value, ty, &field.shape, to)
                    .map_err(|reason| format!("{}: {reason}", field.name))?;
                continue;
            }

            // A default applies only if no value was given for the field. An explicit NULL is written as null.
            let takes_default = cell.is_none() && field.has_default;
            if field.is_nullable && !takes_default {
                start_entry(&field.name, to);
                to.push_str("null");
            }
        }
        to.push('}');

        Ok(())
    }
}

fn to_entry_array(pairs: &[(Value, Value)]) -> Value {
    let entries = pairs
        .iter()
        .map(|(key, value)| Value::Struct([key.clone(), value.clone()].into()));
    Value::Array(entries.collect())
}

fn element_type(collection: &Type) -> Option<&Type> {
    match collection {
        Type::Array(ty) | Type::Map(_, ty) => Some(&**ty),
        _ => None,
    }
}

/// Returns the type of the struct field that the schema's field `name` is read into. `at` is the field's position in
/// the schema, which is usually also its position in the struct.
fn field_type<'a>(record: &'a Type, at: usize, name: &str) -> Option<&'a Type> {
    let Type::Struct(fields) = record else {
        return None;
    };

    if let Some((field, ty)) = fields.get(at)
        && field.eq_ignore_ascii_case(name)
    {
        return Some(ty);
    }

    let (_, ty) = fields
        .iter()
        .find(|(field, _)| field.eq_ignore_ascii_case(name))?;
    Some(ty)
}

/// Returns the index of the field that a column is written to. Prefers an exact name match, then a case-insensitive
/// one.
pub(crate) fn field_index(fields: &[Field], column: &str) -> Option<usize> {
    let exact = fields.iter().position(|field| field.name == column);
    exact.or_else(|| {
        fields
            .iter()
            .position(|field| field.name.eq_ignore_ascii_case(column))
    })
}

/// Matches column values to the schema fields that they are written to. Fails if a non-null value has no matching
/// field, because the value would be lost.
fn match_values_to_fields<'a>(
    cells: &[NamedValue<'a>],
    fields: &[Field],
) -> Result<Vec<Option<NamedValue<'a>>>, FormatError> {
    let mut cells_by_field = vec![None; fields.len()];
    for cell @ ((name, _), value) in cells {
        match field_index(fields, name) {
            Some(index) => cells_by_field[index] = Some(*cell),
            None if value.is_null() => {}
            None => {
                return Err(format!(
                    "the schema has no field {name}; register a version that has it"
                )
                .into());
            }
        }
    }

    Ok(cells_by_field)
}

/// Writes the comma before an item, unless it is the first of its array or object.
fn write_separator(to: &mut String) {
    if !to.ends_with(['[', '{']) {
        to.push(',');
    }
}

fn start_entry(name: &str, to: &mut String) {
    write_separator(to);
    json::write_string(name, to);
    to.push(':');
}
