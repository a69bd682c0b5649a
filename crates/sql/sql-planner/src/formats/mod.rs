//! Serialization formats for record keys and values.

mod codec;
mod delimited;
mod kafka;
mod registry;
mod schema;
mod shape;
mod test_registry;
#[cfg(test)]
mod tests;

use crate::error::{FormatError, Result, refuse};
use crate::json::{self, Reader, TimeFormat};
use crate::types::Type;
use crate::value::Value;
pub(crate) use codec::{Codec, field_of};
pub use registry::Schemas;
use registry::TopicSchemas;
pub(crate) use registry::{Registry, SchemaOptions};
pub use schema::SchemaToRegister;
pub(crate) use schema::is_name;
pub(crate) use shape::{Case, Field, Shape};
use std::sync::{Arc, Mutex};
pub use test_registry::TestRegistry;

/// Serialization format of record keys or values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A JSON object, or a single value if [`Layout::is_wrapped`] is false.
    Json,
    /// Values separated by the given character.
    Delimited(char),
    /// A single value encoded as by Kafka's built-in serializers.
    Kafka,
    /// A schema-based format: `AVRO`, `JSON_SR`, `PROTOBUF` or `PROTOBUF_NOSR`.
    WithSchema(&'static str),
    /// No value.
    None,
}

pub(crate) const PROTOBUF: &str = "PROTOBUF";
/// Protobuf without a schema registry. Fields are numbered in column order.
pub(crate) const PROTOBUF_NOSR: &str = "PROTOBUF_NOSR";
const WITH_SCHEMA: [&str; 4] = ["AVRO", "JSON_SR", PROTOBUF, PROTOBUF_NOSR];

/// Selects the key or the value of a topic's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Key,
    Value,
}

impl Side {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Side::Key => "key",
            Side::Value => "value",
        }
    }

    /// Returns the schema registry subject for this side of `topic`.
    pub(crate) fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", self.name())
    }

    /// Returns the SQL option names for [`SchemaOptions`], in field order.
    pub(crate) fn schema_options(self) -> [&'static str; 3] {
        match self {
            Side::Key => ["KEY_SCHEMA_ID", "KEY_SCHEMA_FULL_NAME", "KEY_PROTOBUF_NULLABLE_REPRESENTATION"],
            Side::Value => ["VALUE_SCHEMA_ID", "VALUE_SCHEMA_FULL_NAME", "VALUE_PROTOBUF_NULLABLE_REPRESENTATION"],
        }
    }
}

/// The columns of a key or value, together with their serialization format.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Layout {
    pub(crate) format: Format,
    pub(crate) columns: Vec<(String, Type)>,
    /// Whether a single column is wrapped in an object.
    pub(crate) is_wrapped: bool,
    /// Schemas of the topic's keys or values. Set only for schema-based formats.
    pub(crate) schemas: Option<Arc<TopicSchemas>>,
}

impl Format {
    /// Parses a format name, ignoring case.
    pub(crate) fn named(at: usize, name: &str) -> Result<Format> {
        Ok(match name.to_uppercase().as_str() {
            "JSON" => Format::Json,
            "DELIMITED" => Format::Delimited(','),
            "KAFKA" => Format::Kafka,
            "NONE" => Format::None,
            other => match WITH_SCHEMA.into_iter().find(|known| *known == other) {
                Some(known) => Format::WithSchema(known),
                None => {
                    let known = format!("JSON, DELIMITED, KAFKA, {} or NONE", WITH_SCHEMA.join(", "));
                    return refuse(at, format!("there is no format {other}; use {known}"));
                }
            },
        })
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Format::Json => "JSON",
            Format::Delimited(_) => "DELIMITED",
            Format::Kafka => "KAFKA",
            Format::WithSchema(name) => name,
            Format::None => "NONE",
        }
    }

    /// Returns whether records in this format carry a schema registry ID.
    pub(crate) fn needs_registry(self) -> bool {
        matches!(self, Format::WithSchema(name) if name != PROTOBUF_NOSR)
    }

    /// Returns whether even a single column is wrapped. True for Protobuf, which can only encode messages.
    pub(crate) fn always_wraps(self) -> bool {
        matches!(self, Format::WithSchema(PROTOBUF | PROTOBUF_NOSR))
    }

    /// Rejects a format that needs a schema registry if none is configured.
    pub(crate) fn served(self, at: usize, has_registry: bool) -> Result<Format> {
        match self {
            Format::WithSchema(name) if self.needs_registry() && !has_registry => {
                let message = format!("{name} requires a schema registry; use JSON, DELIMITED or KAFKA");
                Err(crate::Refused::unsupported(at, message))
            }
            other => Ok(other),
        }
    }
}

impl Layout {
    /// Creates a key layout, in which a single column is unwrapped if the format allows it.
    pub(crate) fn of_keys(format: Format, columns: Vec<(String, Type)>) -> Layout {
        Layout::new(format, columns, false)
    }

    /// Creates a layout. `wraps_one` selects whether a single column is wrapped, if the format allows both.
    pub(crate) fn new(format: Format, columns: Vec<(String, Type)>, wraps_one: bool) -> Layout {
        let is_wrapped = wraps_one || columns.len() != 1 || format.always_wraps();
        Layout { format, columns, is_wrapped, schemas: None }
    }

    /// Attaches the schemas of `subject` if the format is schema-based.
    pub(crate) fn with_schemas(self, registry: Option<&Registry>, subject: String, options: SchemaOptions) -> Layout {
        let Format::WithSchema(format) = self.format else { return self };
        let own = schema::of(format, &self, &subject, &options);
        let registry = registry.filter(|_| self.format.needs_registry()).cloned();
        let schemas = TopicSchemas { registry, subject, options, own, target: Mutex::default() };
        Layout { schemas: Some(Arc::new(schemas)), ..self }
    }

    /// Returns a layout with the same format and options but different columns. The schema is looked up again on the
    /// first write.
    pub(crate) fn with_columns(&self, columns: Vec<(String, Type)>) -> Layout {
        let layout = Layout::new(self.format, columns, self.is_wrapped);
        match self.schemas.as_deref() {
            Some(old) => layout.with_schemas(old.registry.as_ref(), old.subject.clone(), old.options.clone()),
            None => layout,
        }
    }

    /// Returns the layout in which the engine compares keys. Schema-based formats use JSON, because equal keys written
    /// with different schemas can have different bytes.
    pub(crate) fn own(&self) -> Layout {
        match self.format {
            Format::WithSchema(_) => Layout::of_keys(Format::Json, self.columns.clone()),
            _ => self.clone(),
        }
    }

    /// Returns the schema that must be registered before records are written.
    pub(crate) fn schema(&self) -> Option<&SchemaToRegister> {
        let schemas = self.schemas.as_ref().filter(|schemas| schemas.registry.is_some())?;
        schemas.own.as_ref().filter(|_| schemas.options.id.is_none())
    }

    /// Rejects columns from which no schema can be derived, unless the statement specifies a schema ID.
    pub(crate) fn check_written(&self, at: usize) -> Result<()> {
        let lacks_schema = |schemas: &TopicSchemas| schemas.own.is_none() && schemas.options.id.is_none();
        if self.columns.is_empty() || !self.schemas.as_deref().is_some_and(lacks_schema) {
            return Ok(());
        }
        let columns: Vec<String> = self.columns.iter().map(|(name, of)| format!("{name} {of}")).collect();
        let (name, columns) = (self.format.name(), columns.join(", "));
        refuse(at, format!("{name} has no place for a name or type in ({columns}); rename or CAST it, or write JSON"))
    }

    /// Checks that the format can represent the columns.
    pub(crate) fn check(&self, at: usize, is_key: bool) -> Result<()> {
        let what = if is_key { "key" } else { "value" };
        let Layout { format, columns, .. } = self;
        if is_key && let Some((name, of)) = columns.iter().find(|(_, of)| has_map(of)) {
            return refuse(at, format!("{name} is {of}, but a MAP cannot be a key: its serialized order is undefined"));
        }
        match format {
            Format::None if !columns.is_empty() => refuse(
                at,
                format!("format NONE does not allow {what} columns; use {}_FORMAT = 'JSON'", what.to_uppercase()),
            ),
            Format::Kafka => match &columns[..] {
                [] => Ok(()),
                [(name, of)] => match kafka::has(of) {
                    true => Ok(()),
                    false => refuse(
                        at,
                        format!("{name} is {of}, which the KAFKA format does not support; use FORMAT = 'JSON'"),
                    ),
                },
                _ => {
                    let count = columns.len();
                    refuse(at, format!("the KAFKA format supports one {what} column, not {count}; use FORMAT = 'JSON'"))
                }
            },
            Format::Delimited(_) => match columns.iter().find(|(_, of)| !delimited::has(of)) {
                Some((name, of)) => {
                    refuse(at, format!("{name} is {of}, which the DELIMITED format does not support; use JSON"))
                }
                None => Ok(()),
            },
            Format::Json => match columns.iter().find(|(_, of)| has_odd_map(of)) {
                Some((name, of)) => {
                    refuse(at, format!("{name} is {of}, but the JSON format requires MAP keys to be STRING"))
                }
                None => Ok(()),
            },
            Format::WithSchema(PROTOBUF_NOSR) => self.check_written(at),
            Format::WithSchema(_) | Format::None => Ok(()),
        }
    }

    /// Fetches the schema that `bytes` refers to, if any, so that [`Layout::decode`] finds it in the cache.
    pub(crate) fn fetch_schema(&self, bytes: Option<&[u8]>) -> std::result::Result<(), FormatError> {
        let registry = self.schemas.as_ref().and_then(|schemas| schemas.registry.as_ref());
        registry.zip(bytes).map_or(Ok(()), |(registry, bytes)| registry.fetch(bytes))
    }

    /// Decodes the columns selected by `wants`. Returns `None` if the bytes do not match the layout.
    pub(crate) fn decode(
        &self,
        bytes: &[u8],
        wants: impl Fn(usize) -> bool,
        mut found: impl FnMut(usize, Value),
    ) -> Option<()> {
        match self.format {
            Format::None => Some(()),
            Format::Kafka => match &self.columns[..] {
                [(_, of)] if wants(0) => {
                    found(0, kafka::read(bytes, of)?);
                    Some(())
                }
                _ => Some(()),
            },
            Format::Delimited(delimiter) => delimited::read(bytes, delimiter, &self.columns, wants, found),
            Format::Json => self.decode_json(Reader::new(std::str::from_utf8(bytes).ok()?), wants, found),
            Format::WithSchema(_) => self.decode_json(Reader::new(&self.schemas.as_ref()?.read(bytes)?), wants, found),
        }
    }

    fn decode_json(
        &self,
        mut reader: Reader<'_>,
        wants: impl Fn(usize) -> bool,
        mut found: impl FnMut(usize, Value),
    ) -> Option<()> {
        match &self.columns[..] {
            [(_, of)] if !self.is_wrapped => found(0, reader.value(of).ok()?),
            columns if reader.peek() == b'{' => {
                let fields = columns.iter().map(|(name, of)| (name.as_str(), of));
                reader.fields(fields, wants, found).ok()?;
            }
            _ => return None,
        }
        Some(())
    }

    /// Serializes column values for the topic, using its schema if it has one.
    ///
    /// # Errors
    ///
    /// Fails if the schema cannot be found or the values do not match it.
    pub(crate) fn write(&self, values: &[Value]) -> std::result::Result<Option<Vec<u8>>, FormatError> {
        let Some(schemas) = self.schemas.as_ref().filter(|_| !self.columns.is_empty()) else {
            return Ok(self.encode(values));
        };
        let in_subject =
            |why: String| format!("a record cannot be written with the schema of subject {}: {why}", schemas.subject);
        let target = schemas.target().map_err(|error| in_subject(error.into()))?;
        let data = match &self.columns[..] {
            // Serializers encode an unwrapped `NULL` as a null key or value.
            [_] if !self.is_wrapped && values[0].is_null() => return Ok(None),
            [(_, of)] if !self.is_wrapped => target.codec.write_value(&values[0], of),
            columns => target.codec.write_columns(columns, values),
        };
        Ok(Some([&target.prefix[..], &data.map_err(|error| in_subject(error.into()))?].concat()))
    }

    /// Serializes column values in a format that needs no schema. Returns `None` for a null key.
    pub(crate) fn encode(&self, values: &[Value]) -> Option<Vec<u8>> {
        match self.format {
            Format::None => None,
            // Without declared key columns, the key is null.
            Format::WithSchema(_) if self.columns.is_empty() => None,
            Format::Kafka => kafka::write(values.first()?),
            Format::Delimited(delimiter) => Some(delimited::write(values, delimiter, &self.columns)),
            Format::WithSchema(name) => unreachable!("{name} needs a schema"),
            Format::Json => {
                let mut text = String::with_capacity(16 * values.len());
                match &self.columns[..] {
                    [(_, of)] if !self.is_wrapped => json::write(&values[0], of, TimeFormat::Numbers, &mut text),
                    columns => {
                        let fields = columns.iter().map(|(name, of)| (name.as_str(), of)).zip(values);
                        json::write_object(fields, TimeFormat::Numbers, &mut text);
                    }
                }
                Some(text.into_bytes())
            }
        }
    }

    /// Serializes a value given as JSON. For `DELIMITED`, a JSON string is used as the line itself.
    pub(crate) fn bytes_of_json(&self, text: &str) -> Option<Vec<u8>> {
        let mut reader = Reader::new(text);
        match self.format {
            Format::None => None,
            Format::WithSchema(_) => {
                let mut values = vec![Value::Null; self.columns.len()];
                self.decode_json(reader, |_| true, |at, value| values[at] = value)?;
                self.write(&values).ok().flatten()
            }
            Format::Json => Some(text.as_bytes().to_vec()),
            Format::Delimited(_) if reader.peek() == b'"' => Some(reader.string().ok()?.as_bytes().to_vec()),
            Format::Delimited(_) => Some(text.as_bytes().to_vec()),
            Format::Kafka => kafka::write(&reader.value(&self.columns.first()?.1).ok()?),
        }
    }

    /// Converts bytes to JSON. The inverse of [`Layout::bytes_of_json`].
    pub(crate) fn json_of_bytes(&self, bytes: &[u8]) -> Option<String> {
        let mut text = String::new();
        match self.format {
            Format::None => return None,
            Format::WithSchema(_) => return self.schemas.as_ref()?.read(bytes),
            Format::Json => text.push_str(std::str::from_utf8(bytes).ok()?),
            Format::Delimited(_) => json::write_text(std::str::from_utf8(bytes).ok()?, &mut text),
            Format::Kafka => {
                let of = &self.columns.first()?.1;
                json::write(&kafka::read(bytes, of)?, of, TimeFormat::Numbers, &mut text);
            }
        }
        Some(text)
    }
}

fn has_map(of: &Type) -> bool {
    match of {
        Type::Map(..) => true,
        Type::Array(of) => has_map(of),
        Type::Struct(fields) => fields.iter().any(|(_, of)| has_map(of)),
        _ => false,
    }
}

/// Returns whether the type contains a map with non-string keys.
fn has_odd_map(of: &Type) -> bool {
    match of {
        Type::Map(key, value) => **key != Type::String || has_odd_map(value),
        Type::Array(of) => has_odd_map(of),
        Type::Struct(fields) => fields.iter().any(|(_, of)| has_odd_map(of)),
        _ => false,
    }
}
