//! Serialization formats for record keys and values.

mod codec;
mod delimited;
mod framing;
mod kafka;
mod registry;
mod schema;
mod shape;
mod test_registry;
#[cfg(test)]
mod tests;

use crate::error::{FormatError, Result, error_at};
use crate::json::{self, Reader, TimeFormat};
use crate::types::Type;
use crate::value::Value;
pub(crate) use codec::{SchemaCodec, field_index};
pub(crate) use framing::{SchemaReference, frame, last_header};
pub use registry::SchemaLookup;
use registry::TopicSchemas;
pub(crate) use registry::{Registry, SchemaOptions};
pub use schema::SchemaToRegister;
pub(crate) use schema::is_name;
pub(crate) use shape::{Field, NameCase, SchemaShape};
use std::sync::{Arc, Mutex};
pub use test_registry::TestRegistry;

/// Serialization format of record keys or values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A JSON object, or a single value if `SerdeLayout::wraps_single_value` is false.
    Json,
    /// Values separated by the given character.
    Delimited(char),
    /// A single value encoded as by Kafka's built-in serializers.
    Kafka,
    /// A schema-based format: `AVRO`, `JSON_SR`, `PROTOBUF` or `PROTOBUF_NOSR`.
    SchemaBased(&'static str),
    /// No value.
    None,
}

pub(crate) const PROTOBUF: &str = "PROTOBUF";
/// Protobuf without a schema registry. Fields are numbered in column order.
pub(crate) const PROTOBUF_NOSR: &str = "PROTOBUF_NOSR";
const SCHEMA_FORMATS: [&str; 4] = ["AVRO", "JSON_SR", PROTOBUF, PROTOBUF_NOSR];

/// The typical size of a JSON field's name, punctuation and numeric value.
const JSON_FIELD_BYTES: usize = 32;

/// Selects the key or the value of a topic's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyOrValue {
    Key,
    Value,
}

impl KeyOrValue {
    pub(crate) fn name(self) -> &'static str {
        match self {
            KeyOrValue::Key => "key",
            KeyOrValue::Value => "value",
        }
    }

    /// Returns the schema registry subject for the keys or values of `topic`.
    pub(crate) fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", self.name())
    }

    /// Returns the name of the record header that can hold the GUID of the key's or the value's schema.
    pub(crate) fn schema_header(self) -> &'static str {
        match self {
            KeyOrValue::Key => schema_formats::wire_format::KEY_HEADER,
            KeyOrValue::Value => schema_formats::wire_format::VALUE_HEADER,
        }
    }

    /// Returns the names of the SQL options that set the fields of [`SchemaOptions`], in the order of those fields.
    pub(crate) fn schema_option_names(self) -> [&'static str; 3] {
        match self {
            KeyOrValue::Key => [
                "KEY_SCHEMA_ID",
                "KEY_SCHEMA_FULL_NAME",
                "KEY_PROTOBUF_NULLABLE_REPRESENTATION",
            ],
            KeyOrValue::Value => [
                "VALUE_SCHEMA_ID",
                "VALUE_SCHEMA_FULL_NAME",
                "VALUE_PROTOBUF_NULLABLE_REPRESENTATION",
            ],
        }
    }
}

/// The columns of a key or value, together with their serialization format.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SerdeLayout {
    pub(crate) format: Format,
    pub(crate) columns: Vec<(String, Type)>,
    /// Whether a single column is wrapped in an object.
    pub(crate) wraps_single_value: bool,
    /// The option `TRUNCATE_FRACTIONS`, if the declaration has it. See [`SerdeLayout::rejects_fractions`].
    pub(crate) truncates_fractions: Option<bool>,
    /// Whether a well-formed record fails a query if a column that the query uses does not fit its type. If false, the
    /// record is unreadable. Set only in the layout of values, and applies to their keys too.
    pub(crate) fails_on_type_mismatch: bool,
    /// Schemas of the topic's keys or values. Set only for schema-based formats.
    pub(crate) schemas: Option<Arc<TopicSchemas>>,
}

impl Format {
    /// Parses a format name, ignoring case.
    pub(crate) fn from_name(at: usize, name: &str) -> Result<Format> {
        Ok(match name.to_uppercase().as_str() {
            "JSON" => Format::Json,
            "DELIMITED" => Format::Delimited(','),
            "KAFKA" => Format::Kafka,
            "NONE" => Format::None,
            other => match SCHEMA_FORMATS.into_iter().find(|known| *known == other) {
                Some(known) => Format::SchemaBased(known),
                None => {
                    let known = format!(
                        "JSON, DELIMITED, KAFKA, {} or NONE",
                        SCHEMA_FORMATS.join(", ")
                    );
                    return error_at(at, format!("unknown format {other}; use {known}"));
                }
            },
        })
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Format::Json => "JSON",
            Format::Delimited(_) => "DELIMITED",
            Format::Kafka => "KAFKA",
            Format::SchemaBased(name) => name,
            Format::None => "NONE",
        }
    }

    /// Returns whether records in this format carry a schema registry ID.
    #[inline]
    pub(crate) fn needs_registry(self) -> bool {
        matches!(self, Format::SchemaBased(name) if name != PROTOBUF_NOSR)
    }

    /// Returns whether the format always wraps a single column in an object instead of writing the bare value. True for
    /// Protobuf, which can only encode messages.
    pub(crate) fn always_wraps_single_value(self) -> bool {
        matches!(self, Format::SchemaBased(PROTOBUF | PROTOBUF_NOSR))
    }

    /// Rejects a format that needs a schema registry if none is configured.
    pub(crate) fn check_registry(self, at: usize, has_registry: bool) -> Result<Format> {
        match self {
            Format::SchemaBased(name) if self.needs_registry() && !has_registry => {
                let message =
                    format!("{name} requires a schema registry; use JSON, DELIMITED or KAFKA");
                Err(crate::SqlError::unsupported(at, message))
            }
            other => Ok(other),
        }
    }
}

impl SerdeLayout {
    /// Creates the serialization layout for record keys. A single key column is written as a bare value instead of an
    /// object, if the format allows it.
    pub(crate) fn for_keys(format: Format, columns: Vec<(String, Type)>) -> SerdeLayout {
        SerdeLayout::new(format, columns, false)
    }

    /// Creates a layout. `wraps_one` selects whether a single column is wrapped in an object or written as a bare
    /// value, if the format supports both.
    pub(crate) fn new(
        format: Format,
        columns: Vec<(String, Type)>,
        wraps_one: bool,
    ) -> SerdeLayout {
        let wraps_single_value =
            wraps_one || columns.len() != 1 || format.always_wraps_single_value();
        SerdeLayout {
            format,
            columns,
            wraps_single_value,
            truncates_fractions: None,
            fails_on_type_mismatch: false,
            schemas: None,
        }
    }

    /// Returns whether a number with a fraction is unreadable as an integer, instead of being truncated.
    pub(crate) fn rejects_fractions(&self) -> bool {
        self.truncates_fractions != Some(true)
    }

    /// Returns whether both layouts serialize equal values to equal bytes.
    pub(crate) fn has_same_encoding(&self, other: &SerdeLayout) -> bool {
        let writes_names = self.format == Format::Json && self.columns.len() > 1;
        let is_same_column =
            |((name, ty), (other_name, other_type)): (&(String, Type), &(String, Type))| {
                ty == other_type && (name == other_name || !writes_names)
            };

        self.format == other.format
            && self.columns.len() == other.columns.len()
            && self.columns.iter().zip(&other.columns).all(is_same_column)
    }

    /// If the format is schema-based, configures this layout to read and write with the schemas of `subject`.
    pub(crate) fn with_schemas(
        self,
        registry: Option<&Registry>,
        subject: String,
        options: SchemaOptions,
    ) -> SerdeLayout {
        let Format::SchemaBased(format) = self.format else {
            return self;
        };

        let derived_schema = schema::derive_from_layout(format, &self, &subject, &options);
        let registry = registry.filter(|_| self.format.needs_registry()).cloned();
        let sql_type = match &self.columns[..] {
            [(_, ty)] if !self.wraps_single_value => ty.clone(),
            columns => Type::Struct(columns.to_vec().into()),
        };

        let schemas = TopicSchemas {
            registry,
            subject,
            sql_type,
            options,
            derived_schema,
            target: Mutex::default(),
        };
        SerdeLayout {
            schemas: Some(Arc::new(schemas)),
            ..self
        }
    }

    /// Returns a serialization layout with the same format and options but different columns. The new layout looks up
    /// its schema again when it first writes a record.
    pub(crate) fn with_columns(&self, columns: Vec<(String, Type)>) -> SerdeLayout {
        let mut layout = SerdeLayout::new(self.format, columns, self.wraps_single_value);
        layout.truncates_fractions = self.truncates_fractions;
        layout.fails_on_type_mismatch = self.fails_on_type_mismatch;
        match self.schemas.as_deref() {
            Some(old) => layout.with_schemas(
                old.registry.as_ref(),
                old.subject.clone(),
                old.options.clone(),
            ),
            None => layout,
        }
    }

    /// Returns a copy that looks up its schemas in `registry`, or `None` if this layout uses no schema registry.
    pub(crate) fn with_registry(&self, registry: &Registry) -> Option<SerdeLayout> {
        let schemas = self.schemas.as_deref()?;
        schemas.registry.as_ref()?;

        let schemas = TopicSchemas {
            registry: Some(registry.clone()),
            subject: schemas.subject.clone(),
            sql_type: schemas.sql_type.clone(),
            options: schemas.options.clone(),
            derived_schema: schemas.derived_schema.clone(),
            target: Mutex::default(),
        };
        Some(SerdeLayout {
            schemas: Some(Arc::new(schemas)),
            ..self.clone()
        })
    }

    /// Returns the serialization layout that the engine uses internally to compare keys. It uses JSON in place of any
    /// schema-based format, because equal keys written with different schemas can have different bytes.
    pub(crate) fn internal_key_layout(&self) -> SerdeLayout {
        match self.format {
            Format::SchemaBased(_) => SerdeLayout::for_keys(Format::Json, self.columns.clone()),
            _ => self.clone(),
        }
    }

    /// Returns the schema that must be registered before records are written.
    pub(crate) fn schema(&self) -> Option<&SchemaToRegister> {
        let schemas = self.schemas.as_ref()?;
        if schemas.registry.is_none() || schemas.options.id.is_some() {
            return None;
        }

        schemas.derived_schema.as_ref()
    }

    /// Checks that a schema is available for writing these columns. Fails if no schema can be derived from the columns
    /// and the statement does not specify a schema ID.
    pub(crate) fn check_writable(&self, at: usize) -> Result<()> {
        let Some(schemas) = &self.schemas else {
            return Ok(());
        };
        let has_schema = schemas.derived_schema.is_some() || schemas.options.id.is_some();
        if has_schema || self.columns.is_empty() {
            return Ok(());
        }

        let columns: Vec<String> = self
            .columns
            .iter()
            .map(|(name, ty)| format!("{name} {ty}"))
            .collect();
        let columns = columns.join(", ");
        let name = self.format.name();
        error_at(
            at,
            format!(
                "{name} cannot represent a column name or type in ({columns}); rename or CAST the column, or use JSON"
            ),
        )
    }

    /// Checks that the format can represent the columns.
    pub(crate) fn check_columns_supported(&self, at: usize, side: KeyOrValue) -> Result<()> {
        let is_key = side == KeyOrValue::Key;
        let side = side.name();
        let columns = &self.columns;

        if is_key && let Some((name, ty)) = columns.iter().find(|(_, ty)| has_map(ty)) {
            return error_at(
                at,
                format!(
                    "column {name} has type {ty}, but a key cannot contain a MAP, because map entries have no defined serialization order"
                ),
            );
        }

        match self.format {
            Format::None if !columns.is_empty() => error_at(
                at,
                format!(
                    "format NONE does not allow {side} columns; use {}_FORMAT = 'JSON'",
                    side.to_uppercase()
                ),
            ),
            Format::Kafka => check_kafka_columns(at, side, columns),
            Format::Delimited(_) => {
                match columns.iter().find(|(_, ty)| !delimited::supports_type(ty)) {
                    Some((name, ty)) => error_at(
                        at,
                        format!(
                            "{name} is {ty}, which the DELIMITED format does not support; use JSON"
                        ),
                    ),
                    None => Ok(()),
                }
            }
            Format::Json => match columns.iter().find(|(_, ty)| has_non_string_map_key(ty)) {
                Some((name, ty)) => error_at(
                    at,
                    format!("{name} is {ty}, but the JSON format requires MAP keys to be STRING"),
                ),
                None => Ok(()),
            },
            Format::SchemaBased(PROTOBUF_NOSR) => self.check_writable(at),
            Format::SchemaBased(_) | Format::None => Ok(()),
        }
    }

    /// Fetches the schema that `bytes` refers to, if any, so that [`SerdeLayout::decode`] finds it in the cache.
    pub(crate) fn fetch_schema(
        &self,
        bytes: Option<&[u8]>,
    ) -> std::result::Result<(), FormatError> {
        if let Some(schemas) = &self.schemas
            && let Some(registry) = &schemas.registry
            && let Some(bytes) = bytes
        {
            registry.fetch_schema_for(bytes)?;
        }

        Ok(())
    }

    /// Decodes the columns selected by `is_needed` from a key or value. Returns `None` if the bytes do not match the
    /// expected format and columns.
    pub(crate) fn decode(
        &self,
        bytes: &[u8],
        is_needed: impl Fn(usize) -> bool,
        mut found: impl FnMut(usize, Value),
    ) -> Option<()> {
        match self.format {
            Format::None => Some(()),
            Format::Kafka => {
                if let [(_, ty)] = &self.columns[..]
                    && is_needed(0)
                {
                    found(0, kafka::decode_value(bytes, ty)?);
                }
                Some(())
            }
            Format::Delimited(delimiter) => delimited::decode_line(
                bytes,
                delimiter,
                &self.columns,
                self.rejects_fractions(),
                is_needed,
                found,
            ),
            Format::Json => {
                let json = std::str::from_utf8(bytes).ok()?;
                self.decode_json(Reader::new(json), is_needed, found)
            }
            Format::SchemaBased(_) => {
                let json = self.schemas.as_ref()?.decode_to_json(bytes)?;
                self.decode_json(Reader::new(&json), is_needed, found)
            }
        }
    }

    fn decode_json(
        &self,
        mut reader: Reader<'_>,
        is_needed: impl Fn(usize) -> bool,
        mut found: impl FnMut(usize, Value),
    ) -> Option<()> {
        reader.rejects_fractions = self.rejects_fractions();
        reader.nested_values_left = crate::limits::NESTED_VALUES_MAX;

        match &self.columns[..] {
            [(_, ty)] if !self.wraps_single_value => found(0, reader.read_value(ty).ok()?),
            columns if reader.peek() == b'{' => {
                let fields = columns.iter().map(|(name, ty)| (name.as_str(), ty));
                reader.read_fields(fields, is_needed, found).ok()?;
            }
            _ => return None,
        }
        Some(())
    }

    /// Serializes column values for the topic, using its schema if it has one.
    ///
    /// # Errors
    ///
    /// Fails if a value is out of the range of its column, the schema cannot be found, or the values do not match it.
    pub(crate) fn encode_for_topic(
        &self,
        values: &[Value],
    ) -> std::result::Result<Option<Vec<u8>>, FormatError> {
        self.check_ranges(values)?;

        let schemas = match &self.schemas {
            Some(schemas) if !self.columns.is_empty() => schemas,
            _ => return Ok(self.encode_without_schema(values)),
        };
        self.encode_with_schema(schemas, values).map_err(|reason| {
            let subject = &schemas.subject;
            format!("failed to serialize a record with the schema of subject {subject}: {reason}")
                .into()
        })
    }

    /// Checks that each value can be read back as the type of its column.
    fn check_ranges(&self, values: &[Value]) -> std::result::Result<(), FormatError> {
        for ((name, ty), value) in self.columns.iter().zip(values) {
            if !value.is_in_range_of(ty) {
                return Err(FormatError::from(format!(
                    "a value of column {name} is out of range for {ty}; use a wider type, as in \
                     SUM(CAST(price AS DECIMAL(38, 2)))"
                )));
            }
        }
        Ok(())
    }

    /// Serializes column values with the writer schema of `schemas`, after its wire format prefix.
    fn encode_with_schema(
        &self,
        schemas: &TopicSchemas,
        values: &[Value],
    ) -> std::result::Result<Option<Vec<u8>>, FormatError> {
        let target = schemas.resolve_write_codec()?;
        let data = match &self.columns[..] {
            // If a single column is written as a bare value and is `NULL`, produce a null key or value, as Kafka's
            // serializers do.
            [_] if !self.wraps_single_value && values[0].is_null() => return Ok(None),
            [(_, ty)] if !self.wraps_single_value => target.codec.write_value(&values[0], ty)?,
            columns => target.codec.write_columns(columns, values)?,
        };

        Ok(Some([target.prefix.as_slice(), &data].concat()))
    }

    /// Serializes column values in a format that needs no schema. Returns `None` for a null key.
    pub(crate) fn encode_without_schema(&self, values: &[Value]) -> Option<Vec<u8>> {
        match self.format {
            Format::None => None,
            // Without declared key columns, the key is null.
            Format::SchemaBased(_) if self.columns.is_empty() => None,
            Format::Kafka => kafka::encode_value(values.first()?),
            Format::Delimited(delimiter) => {
                Some(delimited::encode_line(values, delimiter, &self.columns))
            }
            Format::SchemaBased(name) => {
                unreachable!("format {name} cannot be encoded without a schema")
            }
            Format::Json => Some(self.encode_json(values)),
        }
    }

    fn encode_json(&self, values: &[Value]) -> Vec<u8> {
        let length = |value: &Value| value.as_str().map_or(0, str::len) + JSON_FIELD_BYTES;
        let mut text = String::with_capacity(values.iter().map(length).sum());

        match &self.columns[..] {
            [(_, ty)] if !self.wraps_single_value => {
                json::write_value(&values[0], ty, TimeFormat::Numeric, &mut text)
            }
            columns => {
                let fields = columns.iter().map(|(name, ty)| (name.as_str(), ty));
                json::write_object(fields.zip(values), TimeFormat::Numeric, &mut text);
            }
        }

        text.into_bytes()
    }

    /// Serializes a key or value that is given as JSON text. For the `DELIMITED` format, the contents of a JSON string
    /// are used directly as the delimited line.
    pub(crate) fn json_to_bytes(&self, text: &str) -> Option<Vec<u8>> {
        let mut reader = Reader::new(text);
        match self.format {
            Format::None => None,
            Format::SchemaBased(_) => {
                let mut values = vec![Value::Null; self.columns.len()];
                self.decode_json(reader, |_| true, |at, value| values[at] = value)?;
                self.encode_for_topic(&values).ok().flatten()
            }
            Format::Json => Some(text.as_bytes().to_vec()),
            Format::Delimited(_) if reader.peek() == b'"' => {
                Some(reader.read_string().ok()?.as_bytes().to_vec())
            }
            Format::Delimited(_) => Some(text.as_bytes().to_vec()),
            Format::Kafka => {
                let (_, ty) = self.columns.first()?;
                kafka::encode_value(&reader.read_value(ty).ok()?)
            }
        }
    }

    /// Converts bytes to JSON. The inverse of [`SerdeLayout::json_to_bytes`].
    pub(crate) fn bytes_to_json(&self, bytes: &[u8]) -> Option<String> {
        let mut text = String::new();
        match self.format {
            Format::None => return None,
            Format::SchemaBased(_) => return self.schemas.as_ref()?.decode_to_json(bytes),
            Format::Json => text.push_str(std::str::from_utf8(bytes).ok()?),
            Format::Delimited(_) => json::write_string(std::str::from_utf8(bytes).ok()?, &mut text),
            Format::Kafka => {
                let (_, ty) = self.columns.first()?;
                let value = kafka::decode_value(bytes, ty)?;
                json::write_value(&value, ty, TimeFormat::Numeric, &mut text);
            }
        }
        Some(text)
    }
}

/// Checks that there is at most one column, of a type that the `KAFKA` format supports. `side` is `key` or `value`.
fn check_kafka_columns(at: usize, side: &str, columns: &[(String, Type)]) -> Result<()> {
    let problem = match columns {
        [] => return Ok(()),
        [(_, ty)] if kafka::supports_type(ty) => return Ok(()),
        [(name, ty)] => format!("{name} is {ty}, which the KAFKA format does not support"),
        _ => format!(
            "the KAFKA format supports one {side} column, not {}",
            columns.len()
        ),
    };

    error_at(at, format!("{problem}; use FORMAT = 'JSON'"))
}

fn has_map(ty: &Type) -> bool {
    match ty {
        Type::Map(..) => true,
        Type::Array(ty) => has_map(ty),
        Type::Struct(fields) => fields.iter().any(|(_, ty)| has_map(ty)),
        _ => false,
    }
}

/// Returns whether the type contains a map with non-string keys.
fn has_non_string_map_key(ty: &Type) -> bool {
    match ty {
        Type::Map(key, value) => **key != Type::String || has_non_string_map_key(value),
        Type::Array(ty) => has_non_string_map_key(ty),
        Type::Struct(fields) => fields.iter().any(|(_, ty)| has_non_string_map_key(ty)),
        _ => false,
    }
}
