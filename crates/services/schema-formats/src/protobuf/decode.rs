//! Decodes a Protobuf message to its JSON mapping, with field names as in the schema and with default values.
//!
//! `prost-reflect` can do this too, but it rejects a message that is valid on the wire if a well-known type in it has
//! no JSON form, as for an `Any` of a type that the schema does not import. It also has no limit on memory or on the
//! nesting of `Any`.

use crate::memory_budget::{MemoryBudget, VALUE_BYTES};
use crate::parsing::ValidationError;
use base64::Engine;
use base64::prelude::BASE64_STANDARD as STANDARD;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{
    DynamicMessage, Kind, MapKey, MessageDescriptor, ReflectMessage, SerializeOptions, Value,
};
use serde_json::{Map, Value as Json};

/// The maximum nesting depth of messages on the wire, which is also `prost`'s limit.
const MAX_DEPTH: usize = 100;
/// An `Any` that is nested in this many messages is not unpacked.
const MAX_UNPACKED_DEPTH: usize = 16;
/// The estimated size of a decoded message, in bytes.
const MESSAGE_BYTES: usize = 512;
/// The size of a message, in bytes, up to which it cannot exceed the memory budget before it is converted to JSON.
const UNCHECKED_BYTES_MAX: usize = 16 << 10;
/// The files that define the types with a special JSON form.
const WELL_KNOWN_FILES: [&str; 6] = [
    "any",
    "duration",
    "field_mask",
    "struct",
    "timestamp",
    "wrappers",
];
const ANY: &str = "google.protobuf.Any";
const ANY_TYPE_URL_FIELD: u32 = 1;
const ANY_VALUE_FIELD: u32 = 2;

type Result<T> = std::result::Result<T, ValidationError>;

/// The decoded payload of an `Any`.
enum Unpacked {
    /// The fields of an ordinary message, which are written next to `@type`.
    Fields(Map<String, Json>),
    /// The special JSON form of a well-known type, which is written as the field `value`.
    Value(Json),
}

pub(super) fn decode_to_json(descriptor: MessageDescriptor, bytes: &[u8]) -> Result<Json> {
    let mut decoder = Decoder {
        memory: MemoryBudget::default(),
    };
    if bytes.len() > UNCHECKED_BYTES_MAX {
        decoder.reserve_message(Some(&descriptor), &mut { bytes }, 0)?;
    }
    decoder.message_to_json(
        &DynamicMessage::decode(descriptor, bytes).map_err(invalid)?,
        0,
    )
}

struct Decoder {
    memory: MemoryBudget,
}

impl Decoder {
    /// Reserves the memory for decoding the message or group at the start of `bytes`, and advances past it.
    fn reserve_message(
        &mut self,
        message: Option<&MessageDescriptor>,
        bytes: &mut &[u8],
        depth: usize,
    ) -> Result<()> {
        if depth > MAX_DEPTH {
            return Err(ValidationError(format!(
                "messages are nested more than {MAX_DEPTH} levels deep"
            )));
        }
        self.memory.reserve(MESSAGE_BYTES)?;

        while !bytes.is_empty() {
            let (number, wire_type) = decode_key(bytes).map_err(invalid)?;
            let kind = message.and_then(|message| field_kind(message, number));
            let nested = kind.as_ref().and_then(Kind::as_message);
            self.memory.reserve(VALUE_BYTES / 2)?;

            match wire_type {
                WireType::Varint => decode_varint(bytes).map(drop).map_err(invalid)?,
                WireType::ThirtyTwoBit => take(bytes, 4).map(drop)?,
                WireType::SixtyFourBit => take(bytes, 8).map(drop)?,
                WireType::StartGroup => self.reserve_message(nested, bytes, depth + 1)?,
                WireType::EndGroup => return Ok(()),
                WireType::LengthDelimited => {
                    let length = decode_varint(bytes).map_err(invalid)?;
                    let mut payload = take(bytes, usize::try_from(length).map_err(invalid)?)?;
                    match nested {
                        Some(_) => self.reserve_message(nested, &mut payload, depth + 1)?,
                        None => self.memory.reserve(decoded_bytes(kind.as_ref(), payload))?,
                    }
                }
            }
        }

        Ok(())
    }

    /// Converts a message to a JSON object, or to the special JSON form of a well-known type.
    fn message_to_json(&mut self, message: &DynamicMessage, depth: usize) -> Result<Json> {
        let descriptor = message.descriptor();
        if descriptor.full_name() == ANY {
            return self.any_to_json(message, depth);
        }

        // A value without a JSON form, such as a `Value` that holds NaN, is written as an ordinary message.
        if has_special_json_form(&descriptor)
            && let Ok(json) = message
                .serialize_with_options(serde_json::value::Serializer, &SerializeOptions::new())
        {
            return Ok(json);
        }

        let mut object = Map::new();
        for field in descriptor.fields() {
            let is_absent = field.supports_presence() && !message.has_field(&field);
            if is_absent {
                continue;
            }

            self.memory.reserve(field.name().len())?;
            let json = self.value_to_json(&message.get_field(&field), &field.kind(), depth)?;
            object.insert(field.name().to_owned(), json);
        }

        for (extension, value) in message.extensions() {
            self.memory.reserve(extension.json_name().len())?;
            let json = self.value_to_json(value, &extension.kind(), depth)?;
            object.insert(extension.json_name().to_owned(), json);
        }

        Ok(Json::Object(object))
    }

    /// Converts an `Any` to an object with its `@type` and its unpacked payload. A payload that cannot be unpacked is
    /// written in base64.
    fn any_to_json(&mut self, any: &DynamicMessage, depth: usize) -> Result<Json> {
        let url = any.get_field_by_number(ANY_TYPE_URL_FIELD);
        let url = url.as_deref().and_then(Value::as_str).unwrap_or_default();
        let payload = any.get_field_by_number(ANY_VALUE_FIELD);
        let payload = payload
            .as_deref()
            .and_then(Value::as_bytes)
            .map_or(&[][..], |bytes| &bytes[..]);

        let mut object = Map::new();
        if url.is_empty() && payload.is_empty() {
            return Ok(Json::Object(object));
        }
        object.insert("@type".to_owned(), url.into());

        let value = match self.try_unpack(any, url, payload, depth)? {
            Some(Unpacked::Fields(fields)) => {
                object.extend(fields);
                return Ok(Json::Object(object));
            }
            Some(Unpacked::Value(json)) => json,
            None => STANDARD.encode(payload).into(),
        };
        object.insert("value".to_owned(), value);
        Ok(Json::Object(object))
    }

    /// Decodes the payload of an `Any`. Returns `None` if it is nested too deeply, has an unknown type or is invalid.
    /// Exceeding the memory budget is an error, which fails the whole record.
    fn try_unpack(
        &mut self,
        any: &DynamicMessage,
        url: &str,
        payload: &[u8],
        depth: usize,
    ) -> Result<Option<Unpacked>> {
        if depth >= MAX_UNPACKED_DEPTH {
            return Ok(None);
        }
        let Some(descriptor) = packed_type(any, url) else {
            return Ok(None);
        };

        let is_special = has_special_json_form(&descriptor);
        match self.unpack(descriptor, payload, depth) {
            Ok(Json::Object(fields)) if !is_special => Ok(Some(Unpacked::Fields(fields))),
            Ok(json) => Ok(Some(Unpacked::Value(json))),
            Err(error) if self.memory.is_exceeded() => Err(error),
            Err(_) => Ok(None),
        }
    }

    fn unpack(
        &mut self,
        descriptor: MessageDescriptor,
        payload: &[u8],
        depth: usize,
    ) -> Result<Json> {
        self.reserve_message(Some(&descriptor), &mut { payload }, depth)?;
        self.message_to_json(
            &DynamicMessage::decode(descriptor, payload).map_err(invalid)?,
            depth + 1,
        )
    }

    /// Converts the value of a field to JSON. As the JSON mapping requires, 64-bit integers become strings.
    fn value_to_json(&mut self, value: &Value, kind: &Kind, depth: usize) -> Result<Json> {
        self.memory.reserve(VALUE_BYTES)?;

        Ok(match value {
            Value::Bool(value) => Json::from(*value),
            Value::I32(number) => Json::from(*number),
            Value::U32(number) => Json::from(*number),
            Value::I64(number) => Json::from(number.to_string()),
            Value::U64(number) => Json::from(number.to_string()),
            Value::F32(number) if number.is_finite() => Json::from(*number),
            Value::F64(number) if number.is_finite() => Json::from(*number),
            Value::F32(number) => non_finite_to_json(f64::from(*number)),
            Value::F64(number) => non_finite_to_json(*number),
            Value::String(text) => Json::from(text.as_str()),
            Value::Bytes(bytes) => Json::from(STANDARD.encode(bytes)),
            Value::EnumNumber(number) => self.enum_to_json(*number, kind)?,
            Value::Message(message) => self.message_to_json(message, depth + 1)?,
            Value::List(items) => {
                let items = items
                    .iter()
                    .map(|item| self.value_to_json(item, kind, depth));
                Json::Array(items.collect::<Result<_>>()?)
            }
            Value::Map(entries) => self.map_to_json(entries.iter().collect(), kind, depth)?,
        })
    }

    /// Converts the entries of a map field of the type `kind` to a JSON object.
    fn map_to_json(
        &mut self,
        mut entries: Vec<(&MapKey, &Value)>,
        kind: &Kind,
        depth: usize,
    ) -> Result<Json> {
        let value_kind = map_value_kind(kind);
        // The entries come from a hash map, so sort them to make the output deterministic.
        entries.sort_unstable_by_key(|(key, _)| *key);

        let mut object = Map::new();
        for (key, value) in entries {
            let json = self.value_to_json(value, &value_kind, depth)?;
            object.insert(map_key_to_string(key), json);
        }
        Ok(Json::Object(object))
    }

    fn enum_to_json(&mut self, number: i32, kind: &Kind) -> Result<Json> {
        let descriptor = kind
            .as_enum()
            .expect("the type of an enum value should be an enum");
        if descriptor.full_name() == "google.protobuf.NullValue" {
            return Ok(Json::Null);
        }
        let Some(symbol) = descriptor.get_value(number) else {
            return Ok(Json::from(number));
        };
        self.memory.reserve(symbol.name().len())?;
        Ok(Json::from(symbol.name()))
    }
}

/// Returns the message type that the type URL of an `Any` names, if the schema has it.
fn packed_type(any: &DynamicMessage, url: &str) -> Option<MessageDescriptor> {
    let name = url.rsplit_once('/').map_or(url, |(_, name)| name);
    any.descriptor().parent_pool().get_message_by_name(name)
}

fn map_value_kind(map: &Kind) -> Kind {
    let entry = map
        .as_message()
        .expect("the type of a map field should be its entry message");
    entry.map_entry_value_field().kind()
}

fn has_special_json_form(message: &MessageDescriptor) -> bool {
    if message.package_name() != "google.protobuf" {
        return false;
    }
    let file = message.parent_file();
    let name = file
        .name()
        .strip_prefix("google/protobuf/")
        .and_then(|name| name.strip_suffix(".proto"));
    name.is_some_and(|name| WELL_KNOWN_FILES.contains(&name))
}

fn field_kind(message: &MessageDescriptor, number: u32) -> Option<Kind> {
    match message.get_field(number) {
        Some(field) => Some(field.kind()),
        None => message
            .get_extension(number)
            .map(|extension| extension.kind()),
    }
}

/// Estimates the decoded size of a length-delimited field that is not a message. `kind` is `None` for an unknown field.
fn decoded_bytes(kind: Option<&Kind>, payload: &[u8]) -> usize {
    match kind {
        Some(Kind::String | Kind::Bytes) | None => payload.len(),
        Some(kind) => packed_count(kind, payload) * (VALUE_BYTES / 2),
    }
}

/// Returns the number of values in a packed repeated field.
fn packed_count(kind: &Kind, payload: &[u8]) -> usize {
    match kind {
        Kind::Double | Kind::Fixed64 | Kind::Sfixed64 => payload.len() / 8,
        Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => payload.len() / 4,
        _ => payload.iter().filter(|byte| **byte < 0x80).count(),
    }
}

fn take<'a>(bytes: &mut &'a [u8], length: usize) -> Result<&'a [u8]> {
    let all: &'a [u8] = bytes;
    let (head, rest) = all
        .split_at_checked(length)
        .ok_or_else(|| invalid("a field extends beyond its message"))?;
    *bytes = rest;
    Ok(head)
}

fn non_finite_to_json(number: f64) -> Json {
    if number.is_nan() {
        Json::from("NaN")
    } else if number > 0.0 {
        Json::from("Infinity")
    } else {
        Json::from("-Infinity")
    }
}

fn map_key_to_string(key: &MapKey) -> String {
    match key {
        MapKey::Bool(value) => value.to_string(),
        MapKey::I32(number) => number.to_string(),
        MapKey::I64(number) => number.to_string(),
        MapKey::U32(number) => number.to_string(),
        MapKey::U64(number) => number.to_string(),
        MapKey::String(text) => text.clone(),
    }
}

fn invalid(error: impl ToString) -> ValidationError {
    ValidationError(error.to_string())
}
