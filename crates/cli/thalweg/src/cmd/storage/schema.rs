//! Decodes Kafka's internal records to JSON with Kafka's field names.
//!
//! The generated message types expose their field names only through `Debug`, so this module instead interprets the
//! schema files from which those types are generated. Parsing the schemas cannot fail at run time, because they are
//! text files in this repository and a test parses all of them.

use super::files::RecordKind;
use cli_common::output::bytes_to_hex_json;
use protocol::wire::{DecodeError, Reader, UnknownTags};
use record::control::ControlType;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const METADATA_SCHEMA_TEXT: &str = include_str!("../../../../../../wire-protocol/metadata.txt");
const LOG_SCHEMA_TEXT: &str = include_str!("../../../../../../wire-protocol/log.txt");

/// The frame version at the start of every metadata record.
const METADATA_FRAME_VERSION: u32 = 1;

/// An inclusive range of versions.
#[derive(Clone, Copy)]
struct VersionRange(i16, i16);

impl VersionRange {
    const NONE: VersionRange = VersionRange(1, 0);

    /// Parses `3+`, `0-12`, `5` or `-`.
    fn parse(text: &str) -> VersionRange {
        let number = |text: &str| {
            text.parse()
                .expect("built-in schemas have numeric versions")
        };

        if let Some(low) = text.strip_suffix('+') {
            return VersionRange(number(low), i16::MAX);
        }

        match text.split_once('-') {
            Some(("", "")) => VersionRange::NONE,
            Some((low, high)) => VersionRange(number(low), number(high)),
            None => VersionRange(number(text), number(text)),
        }
    }

    fn contains(self, version: i16) -> bool {
        let VersionRange(low, high) = self;
        (low..=high).contains(&version)
    }
}

struct FieldSchema {
    name: String,
    kind: &'static str,
    versions: VersionRange,
    nullable_versions: VersionRange,
    tag: Option<(u32, VersionRange)>,
}

impl FieldSchema {
    /// Parses the words `NAME TYPE VERSIONS FLAG...`. The flag `?VERSIONS` makes the field nullable, and
    /// `#TAG@VERSIONS` makes it a tagged field.
    fn parse(words: &[&'static str]) -> FieldSchema {
        let (initial, rest) = words[0].split_at(1);
        let mut field = FieldSchema {
            name: initial.to_ascii_lowercase() + rest,
            kind: words[1],
            versions: VersionRange::parse(words[2]),
            nullable_versions: VersionRange::NONE,
            tag: None,
        };

        for flag in &words[3..] {
            if let Some(versions) = flag.strip_prefix('?') {
                field.nullable_versions = VersionRange::parse(versions);
            } else if let Some(tagging) = flag.strip_prefix('#')
                && let Some((tag, versions)) = tagging.split_once('@')
            {
                let tag = tag.parse().expect("a tag should be a number");
                field.tag = Some((tag, VersionRange::parse(versions)));
            }
        }

        field
    }

    fn tag(&self, version: i16) -> Option<u32> {
        let (tag, versions) = self.tag?;
        versions.contains(version).then_some(tag)
    }
}

/// A message definition from the schemas.
struct MessageSchema {
    kind: &'static str,
    /// Kafka's name for the message.
    name: &'static str,
    /// The type ID that identifies this message at the start of a record.
    id: Option<i16>,
    versions: VersionRange,
    flexible: VersionRange,
    /// The fields of the message and of each nested structure that it uses, by structure name.
    structs: BTreeMap<&'static str, Vec<FieldSchema>>,
}

impl MessageSchema {
    fn parse(words: &[&'static str]) -> MessageSchema {
        let prefixed = |prefix: &str| words[2..].iter().find_map(|word| word.strip_prefix(prefix));
        MessageSchema {
            kind: words[0],
            name: words[1],
            id: words.get(2).and_then(|word| word.parse().ok()),
            versions: prefixed("v").map_or(VersionRange::NONE, VersionRange::parse),
            flexible: prefixed("fx").map_or(VersionRange::NONE, VersionRange::parse),
            structs: BTreeMap::from([(words[1], Vec::new())]),
        }
    }

    /// Adds `field` to the structure `owner`. If the field's type is a structure that the message does not have yet,
    /// adds that too and returns its name, because its fields follow.
    fn add_field(&mut self, owner: &str, field: FieldSchema) -> Option<&'static str> {
        let element = field.kind.trim_start_matches("[]");
        self.structs
            .get_mut(owner)
            .expect("a field follows its struct header")
            .push(field);

        let is_structure = element.starts_with(|first: char| first.is_ascii_uppercase());
        if !is_structure || self.structs.contains_key(element) {
            return None;
        }

        self.structs.insert(element, Vec::new());
        Some(element)
    }
}

/// Decodes one version of a message.
struct MessageDecoder<'a> {
    schemas: &'a MessageSchemas,
    message: &'a MessageSchema,
    version: i16,
}

impl MessageDecoder<'_> {
    fn decode(&self, reader: &mut Reader<'_>) -> Result<Value, DecodeError> {
        if !self.message.versions.contains(self.version) {
            return Err(DecodeError::UnsupportedVersion(self.version));
        }
        self.decode_struct(self.message.name, reader)
    }

    /// Decodes the structure `name` as a JSON object: the version's untagged fields in order, and then any tagged ones.
    fn decode_struct(&self, name: &str, reader: &mut Reader<'_>) -> Result<Value, DecodeError> {
        let version = self.version;
        let fields = &self.message.structs[name];
        let mut object = Map::new();

        for field in fields {
            let is_untagged = field.versions.contains(version) && field.tag(version).is_none();
            if is_untagged {
                let value = self.decode_value(field, field.kind, reader)?;
                object.insert(field.name.clone(), value);
            }
        }

        if self.message.flexible.contains(version) {
            reader.tagged(&mut UnknownTags::default(), |reader, tag| {
                let Some(field) = fields.iter().find(|field| field.tag(version) == Some(tag))
                else {
                    // `false` tells the reader that the tag is unknown.
                    return Ok(false);
                };

                let value = self.decode_value(field, field.kind, reader)?;
                object.insert(field.name.clone(), value);
                Ok(true)
            })?;
        }

        Ok(Value::Object(object))
    }

    /// Decodes one value of `field`. `kind` is the field's type, or the type of its elements inside an array.
    fn decode_value(
        &self,
        field: &FieldSchema,
        kind: &str,
        reader: &mut Reader<'_>,
    ) -> Result<Value, DecodeError> {
        let compact = self.message.flexible.contains(self.version);
        if let Some(element) = kind.strip_prefix("[]") {
            let elements = reader
                .nullable_array(compact, |reader| self.decode_value(field, element, reader))?;
            return Ok(elements.map_or(Value::Null, Value::Array));
        }

        Ok(match kind {
            "bool" => reader.bool()?.into(),
            "int8" => reader.i8()?.into(),
            "int16" => reader.i16()?.into(),
            "int32" => reader.i32()?.into(),
            "int64" => reader.i64()?.into(),
            "uint16" => reader.u16()?.into(),
            "uint32" => reader.u32()?.into(),
            "float64" => reader.f64()?.into(),
            "uuid" => reader.uuid()?.to_string().into(),
            "string" => match reader.nullable_string(compact)? {
                Some(text) => text.into(),
                None => Value::Null,
            },
            "bytes" => match reader.nullable_bytes(compact)? {
                Some(bytes) => self.decode_member_bytes(field, &bytes),
                None => Value::Null,
            },
            structure => {
                if self.is_null(field, reader)? {
                    Value::Null
                } else {
                    self.decode_struct(structure, reader)?
                }
            }
        })
    }

    /// Reads the byte that marks a structure as null or present, and returns whether it is null. Only nullable fields
    /// have this byte. Array elements are never null.
    fn is_null(&self, field: &FieldSchema, reader: &mut Reader<'_>) -> Result<bool, DecodeError> {
        if field.kind.starts_with("[]") || !field.nullable_versions.contains(self.version) {
            return Ok(false);
        }
        if field.tag(self.version).is_some() {
            Ok(reader.uvarint()? == 0)
        } else {
            Ok(reader.i8()? < 0)
        }
    }

    /// Decodes a field of opaque bytes that the coordinator stores for a member of a classic group. Returns the decoded
    /// fields if the bytes are a consumer protocol message, and the bytes as hex otherwise.
    fn decode_member_bytes(&self, field: &FieldSchema, bytes: &[u8]) -> Value {
        let name = match field.name.as_str() {
            "subscription" | "metadata" => "ConsumerProtocolSubscription",
            "assignment" => "ConsumerProtocolAssignment",
            _ => return bytes_to_hex_json(bytes),
        };

        let mut reader = Reader::new(bytes);
        let value = reader.i16().and_then(|version| {
            self.schemas
                .decoder_by_name(name, version)
                .decode(&mut reader)
        });

        match value {
            // Accept the decoded value only if it used all of the bytes. Leftover bytes mean that the member uses some
            // other protocol than the consumer protocol.
            Ok(value) if reader.remaining() == 0 => value,
            _ => bytes_to_hex_json(bytes),
        }
    }
}

/// Parses a schema file. An unindented line starts a message, and each nested structure is indented by two more spaces.
fn parse_messages(text: &'static str) -> Vec<MessageSchema> {
    let mut messages: Vec<MessageSchema> = Vec::new();
    // The names of the structures that enclose the current schema line, indexed by indentation depth.
    let mut owners: Vec<&'static str> = Vec::new();

    for line in text.lines() {
        if line.trim().is_empty() || line.starts_with('#') {
            continue;
        }

        let depth = (line.len() - line.trim_start().len()) / 2;
        let words: Vec<&'static str> = line.split_whitespace().collect();
        owners.truncate(depth);

        // A line that starts a message or a structure encloses the more deeply indented lines that follow.
        let opened_struct = if depth == 0 {
            messages.push(MessageSchema::parse(&words));
            Some(words[1])
        } else {
            let message = messages
                .last_mut()
                .expect("a field follows its message header");
            add_member(message, &owners, &words)
        };
        owners.extend(opened_struct);
    }

    messages
}

/// Adds the line `struct NAME`, or a field of the innermost of `owners`, to `message`. Returns the name of the
/// structure that the line starts, if any.
fn add_member(
    message: &mut MessageSchema,
    owners: &[&'static str],
    words: &[&'static str],
) -> Option<&'static str> {
    if words[0] == "struct" {
        message.structs.entry(words[1]).or_default();
        return Some(words[1]);
    }

    let owner = owners.last().expect("a field follows its message header");
    message.add_field(owner, FieldSchema::parse(words))
}

/// Returns which internal topic stores this kind of coordinator message. The topic is needed to identify a record,
/// because each coordinator numbers its record types from 0.
fn internal_topic_for(message: &MessageSchema) -> RecordKind {
    match message.name {
        name if name.starts_with("TransactionLog") => RecordKind::Transactions,
        name if name.starts_with("ShareSnapshot") || name.starts_with("ShareUpdate") => {
            RecordKind::ShareState
        }
        _ => RecordKind::Offsets,
    }
}

/// The schemas of messages stored in logs and snapshots.
pub(super) struct MessageSchemas(Vec<MessageSchema>);

impl MessageSchemas {
    pub(super) fn new() -> MessageSchemas {
        let mut messages = parse_messages(METADATA_SCHEMA_TEXT);
        messages.extend(parse_messages(LOG_SCHEMA_TEXT));
        MessageSchemas(messages)
    }

    fn find_decoder(
        &self,
        version: i16,
        is_match: impl Fn(&MessageSchema) -> bool,
    ) -> Option<MessageDecoder<'_>> {
        let message = self.0.iter().find(|message| is_match(message))?;
        Some(MessageDecoder {
            schemas: self,
            message,
            version,
        })
    }

    fn decoder_by_name(&self, name: &str, version: i16) -> MessageDecoder<'_> {
        self.find_decoder(version, |message| message.name == name)
            .expect("the built-in schemas have every message named here")
    }

    /// Decodes a `__cluster_metadata` record (KIP-631) as `{"type", "version", "data"}`.
    pub(super) fn metadata_record(&self, value: &[u8]) -> Result<Value, DecodeError> {
        let reader = &mut Reader::new(value);
        let frame_version = reader.uvarint()?;
        let id = reader.uvarint()?;
        let version = reader.uvarint()?;

        let unknown = |number: u32| DecodeError::UnknownRecord(i64::from(number));
        if frame_version != METADATA_FRAME_VERSION {
            return Err(unknown(frame_version));
        }
        let version = i16::try_from(version).map_err(|_| unknown(version))?;

        let is_match = |message: &MessageSchema| {
            message.kind == "metadata" && message.id.map(i64::from) == Some(i64::from(id))
        };
        let decoder = self
            .find_decoder(version, is_match)
            .ok_or_else(|| unknown(id))?;

        let record_type = to_upper_snake_case(decoder.message.name);
        let data = decoder.decode(reader)?;
        Ok(json!({"type": record_type, "version": version, "data": data}))
    }

    /// Decodes a record of the coordinator's internal topic `topic`. Returns the key as `{"type", "name", "data"}` and
    /// the value as `{"version", "data"}`.
    pub(super) fn coordinator_record(
        &self,
        topic: RecordKind,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(Value, Value), DecodeError> {
        let mut reader = Reader::new(key);
        let id = reader.i16()?;
        let key_decoder = self.coordinator_decoder(topic, "coordinator-key", id, 0)?;
        let key_name = key_decoder.message.name;
        let name = key_name.strip_suffix("Key").unwrap_or(key_name);
        let key = json!({"type": id, "name": name, "data": key_decoder.decode(&mut reader)?});

        let Some(value) = value else {
            return Ok((key, Value::Null));
        };

        let mut reader = Reader::new(value);
        let version = reader.i16()?;
        let value_decoder = self.coordinator_decoder(topic, "coordinator-value", id, version)?;
        let data = value_decoder.decode(&mut reader)?;
        Ok((key, json!({"version": version, "data": data})))
    }

    /// Returns the decoder for the keys or values, as `kind` says, of the record type `id` in `topic`.
    fn coordinator_decoder(
        &self,
        topic: RecordKind,
        kind: &str,
        id: i16,
        version: i16,
    ) -> Result<MessageDecoder<'_>, DecodeError> {
        let is_match = |message: &MessageSchema| {
            message.kind == kind && message.id == Some(id) && internal_topic_for(message) == topic
        };

        self.find_decoder(version, is_match)
            .ok_or(DecodeError::UnknownRecord(i64::from(id)))
    }

    /// Decodes the value of a control record as `{"type", "version", "data"}`.
    pub(super) fn control_record(
        &self,
        kind: ControlType,
        value: &[u8],
    ) -> Result<Value, DecodeError> {
        let (record_type, name) = match kind {
            ControlType::Abort => ("ABORT", "EndTxnMarker"),
            ControlType::Commit => ("COMMIT", "EndTxnMarker"),
            ControlType::LeaderChange => ("LEADER_CHANGE", "LeaderChangeMessage"),
            ControlType::SnapshotHeader => ("SNAPSHOT_HEADER", "SnapshotHeaderRecord"),
            ControlType::SnapshotFooter => ("SNAPSHOT_FOOTER", "SnapshotFooterRecord"),
            ControlType::KRaftVersion => ("KRAFT_VERSION", "KRaftVersionRecord"),
            ControlType::KRaftVoters => ("KRAFT_VOTERS", "VotersRecord"),
        };

        let mut reader = Reader::new(value);
        let version = reader.i16()?;

        // The version has already been read. In a transaction marker it precedes the message, but in other control
        // records it is the message's first field. Rewind for those records, so that the whole message is decoded.
        if name != "EndTxnMarker" {
            reader = Reader::new(value);
        }

        let data = self.decoder_by_name(name, version).decode(&mut reader)?;
        Ok(json!({"type": record_type, "version": version, "data": data}))
    }
}

/// Converts `TopicRecord` to `TOPIC_RECORD`, as Kafka's tools print it.
fn to_upper_snake_case(name: &str) -> String {
    let mut out = String::new();
    for c in name.chars() {
        if c.is_ascii_uppercase() && !out.is_empty() {
            out.push('_');
        }
        out.push(c.to_ascii_uppercase());
    }
    out
}

#[cfg(test)]
mod tests;
