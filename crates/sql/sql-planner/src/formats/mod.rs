//! How keys and values stand in topics.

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
use crate::json::{self, Reader, Times};
use crate::types::Type;
use crate::value::Value;
pub(crate) use codec::{Codec, field_of};
pub use registry::Schemas;
use registry::TopicSchemas;
pub(crate) use registry::{Registry, SchemaOptions};
pub use schema::WrittenSchema;
pub(crate) use schema::is_name;
pub(crate) use shape::{Case, Field, Shape};
use std::sync::{Arc, Mutex};
pub use test_registry::TestRegistry;

/// A format of keys or values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// An object, or one value where [`Layout::is_wrapped`] is false.
    Json,
    /// Values with this character between them.
    Delimited(char),
    /// One value, as Kafka's own serializers write it.
    Kafka,
    /// Data that is read and written by a schema: AVRO, JSON_SR, PROTOBUF or PROTOBUF_NOSR.
    WithSchema(&'static str),
    /// No value.
    None,
}

pub(crate) const PROTOBUF: &str = "PROTOBUF";
/// Protobuf without a registry: the fields are numbered in the order of the columns.
pub(crate) const PROTOBUF_NOSR: &str = "PROTOBUF_NOSR";
const WITH_SCHEMA: [&str; 4] = ["AVRO", "JSON_SR", PROTOBUF, PROTOBUF_NOSR];

/// The keys or the values of a topic.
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

    /// The subject of its schemas in a registry.
    pub(crate) fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", self.name())
    }

    /// The names of the options in [`SchemaOptions`], in the order of its fields.
    pub(crate) fn schema_options(self) -> [&'static str; 3] {
        match self {
            Side::Key => ["KEY_SCHEMA_ID", "KEY_SCHEMA_FULL_NAME", "KEY_PROTOBUF_NULLABLE_REPRESENTATION"],
            Side::Value => ["VALUE_SCHEMA_ID", "VALUE_SCHEMA_FULL_NAME", "VALUE_PROTOBUF_NULLABLE_REPRESENTATION"],
        }
    }
}

/// Named columns in a format.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Layout {
    pub(crate) format: Format,
    pub(crate) columns: Vec<(String, Type)>,
    /// A single column of JSON stands in an object.
    pub(crate) is_wrapped: bool,
    /// Set for the keys or values of a topic whose format has schemas.
    pub(crate) schemas: Option<Arc<TopicSchemas>>,
}

impl Format {
    /// A format by its name.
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

    /// Whether its records carry the id of a schema in a registry.
    pub(crate) fn needs_registry(self) -> bool {
        matches!(self, Format::WithSchema(name) if name != PROTOBUF_NOSR)
    }

    /// Protobuf has nothing but messages, so even a single column is wrapped.
    pub(crate) fn always_wraps(self) -> bool {
        matches!(self, Format::WithSchema(PROTOBUF | PROTOBUF_NOSR))
    }

    /// Refuses a format whose schemas nobody has.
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
    /// Keys: a single column is not wrapped.
    pub(crate) fn of_keys(format: Format, columns: Vec<(String, Type)>) -> Layout {
        Layout::new(format, columns, false)
    }

    /// `wraps_one` says whether a single column is wrapped, where the format leaves the choice.
    pub(crate) fn new(format: Format, columns: Vec<(String, Type)>, wraps_one: bool) -> Layout {
        let is_wrapped = wraps_one || columns.len() != 1 || format.always_wraps();
        Layout { format, columns, is_wrapped, schemas: None }
    }

    /// The same with the schemas of a subject, if the format has schemas.
    pub(crate) fn with_schemas(self, registry: Option<&Registry>, subject: String, options: SchemaOptions) -> Layout {
        let Format::WithSchema(format) = self.format else { return self };
        let own = schema::of(format, &self, &subject, &options);
        let registry = registry.filter(|_| self.format.needs_registry()).cloned();
        let schemas = TopicSchemas { registry, subject, options, own, target: Mutex::default() };
        Layout { schemas: Some(Arc::new(schemas)), ..self }
    }

    /// The same format and options with other columns. Its schema is looked up again when it is first written.
    pub(crate) fn with_columns(&self, columns: Vec<(String, Type)>) -> Layout {
        let layout = Layout::new(self.format, columns, self.is_wrapped);
        match self.schemas.as_deref() {
            Some(old) => layout.with_schemas(old.registry.as_ref(), old.subject.clone(), old.options.clone()),
            None => layout,
        }
    }

    /// The form in which the engine compares keys: data that names a schema may be equal in different bytes.
    pub(crate) fn own(&self) -> Layout {
        match self.format {
            Format::WithSchema(_) => Layout::of_keys(Format::Json, self.columns.clone()),
            _ => self.clone(),
        }
    }

    /// The schema that has to be registered before records are written.
    pub(crate) fn schema(&self) -> Option<&WrittenSchema> {
        let schemas = self.schemas.as_ref().filter(|schemas| schemas.registry.is_some())?;
        schemas.own.as_ref().filter(|_| schemas.options.id.is_none())
    }

    /// Refuses columns from which no schema can be made, unless the statement names a schema.
    pub(crate) fn check_written(&self, at: usize) -> Result<()> {
        let lacks_schema = |schemas: &TopicSchemas| schemas.own.is_none() && schemas.options.id.is_none();
        if self.columns.is_empty() || !self.schemas.as_deref().is_some_and(lacks_schema) {
            return Ok(());
        }
        let columns: Vec<String> = self.columns.iter().map(|(name, of)| format!("{name} {of}")).collect();
        let (name, columns) = (self.format.name(), columns.join(", "));
        refuse(at, format!("{name} has no place for a name or type in ({columns}); rename or CAST it, or write JSON"))
    }

    /// Says why columns have no place in their format.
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

    /// Fetches the schema that these bytes name, if they name one. [`Layout::decode`] finds it in the cache then.
    pub(crate) fn fetch_schema(&self, bytes: Option<&[u8]>) -> std::result::Result<(), FormatError> {
        let registry = self.schemas.as_ref().and_then(|schemas| schemas.registry.as_ref());
        registry.zip(bytes).map_or(Ok(()), |(registry, bytes)| registry.fetch(bytes))
    }

    /// Reads those columns that `wants` asks for; `None` when the bytes are something else.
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

    /// Writes the columns' values as they stand in their topic, by its schema.
    ///
    /// # Errors
    /// Says why it cannot be done.
    pub(crate) fn write(&self, values: &[Value]) -> std::result::Result<Option<Vec<u8>>, FormatError> {
        let Some(schemas) = self.schemas.as_ref().filter(|_| !self.columns.is_empty()) else {
            return Ok(self.encode(values));
        };
        let in_subject =
            |why: String| format!("a record cannot be written with the schema of subject {}: {why}", schemas.subject);
        let target = schemas.target().map_err(|error| in_subject(error.into()))?;
        let data = match &self.columns[..] {
            // Serializers write a single null as no bytes at all.
            [_] if !self.is_wrapped && values[0].is_null() => return Ok(None),
            [(_, of)] if !self.is_wrapped => target.codec.write_value(&values[0], of),
            columns => target.codec.write_columns(columns, values),
        };
        Ok(Some([&target.prefix[..], &data.map_err(|error| in_subject(error.into()))?].concat()))
    }

    /// Writes the columns' values in a format that needs no schema; `None` for a key that is no key at all.
    pub(crate) fn encode(&self, values: &[Value]) -> Option<Vec<u8>> {
        match self.format {
            Format::None => None,
            // A topic whose keys nobody has named has none.
            Format::WithSchema(_) if self.columns.is_empty() => None,
            Format::Kafka => kafka::write(values.first()?),
            Format::Delimited(delimiter) => Some(delimited::write(values, delimiter, &self.columns)),
            Format::WithSchema(name) => unreachable!("{name} needs a schema"),
            Format::Json => {
                let mut text = String::with_capacity(16 * values.len());
                match &self.columns[..] {
                    [(_, of)] if !self.is_wrapped => json::write(&values[0], of, Times::Numbers, &mut text),
                    columns => {
                        let fields = columns.iter().map(|(name, of)| (name.as_str(), of)).zip(values);
                        json::write_object(fields, Times::Numbers, &mut text);
                    }
                }
                Some(text.into_bytes())
            }
        }
    }

    /// The bytes of a value that is given as JSON; a text in DELIMITED is the line itself.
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

    /// The JSON for which [`Layout::bytes_of_json`] gives these bytes.
    pub(crate) fn json_of_bytes(&self, bytes: &[u8]) -> Option<String> {
        let mut text = String::new();
        match self.format {
            Format::None => return None,
            Format::WithSchema(_) => return self.schemas.as_ref()?.read(bytes),
            Format::Json => text.push_str(std::str::from_utf8(bytes).ok()?),
            Format::Delimited(_) => json::write_text(std::str::from_utf8(bytes).ok()?, &mut text),
            Format::Kafka => {
                let of = &self.columns.first()?.1;
                json::write(&kafka::read(bytes, of)?, of, Times::Numbers, &mut text);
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

/// A map whose keys are no texts.
fn has_odd_map(of: &Type) -> bool {
    match of {
        Type::Map(key, value) => **key != Type::String || has_odd_map(value),
        Type::Array(of) => has_odd_map(of),
        Type::Struct(fields) => fields.iter().any(|(_, of)| has_odd_map(of)),
        _ => false,
    }
}
