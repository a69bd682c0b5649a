//! Protocol Buffers: schema parsing and printing, compatibility, and conversion of messages to JSON.
//!
//! `protox-parse` parses the text, and `prost-reflect` resolves names and decodes messages. The stored text format and
//! the compatibility rules are implemented here.

mod compatibility;
mod decode;
mod describe;
mod print;
mod sample;
mod well_known;

use crate::parsing::{ReferencedSchema, ValidationError};
use crate::write_rule::WriteRule;
use base64::Engine;
use base64::prelude::BASE64_STANDARD as STANDARD;
pub(crate) use compatibility::find_incompatibilities;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, FileDescriptor, MessageDescriptor};
use prost_types::FileDescriptorProto;
pub(crate) use sample::sample;
use serde_json::Value as Json;

/// The file name under which the top-level schema, as opposed to its imports, is added to the descriptor pool.
const ROOT_FILE_NAME: &str = "default";
/// Maximum number of nested fields that an error message names. Each level decodes its part of the data again.
const MAX_ERROR_PATH_DEPTH: usize = 8;
/// The reason for rejecting a file that declares an edition. Neither the parser nor the descriptor pool knows them.
const EDITIONS_UNSUPPORTED: &str =
    "Protobuf editions are not supported; declare `syntax = \"proto3\"` or `\"proto2\"` instead";

/// A Protobuf schema, together with the files that it imports.
#[derive(Clone, Debug)]
pub struct Schema {
    /// The file descriptor as parsed, before its type names are resolved.
    file: FileDescriptorProto,
    root_file: FileDescriptor,
    pub(crate) write_rule: Option<WriteRule>,
}

impl Schema {
    /// Parses a schema from text, or from a base64 FileDescriptorProto as sent by Confluent's Python client.
    ///
    /// An import that is missing from `imports` is not an error if its types are known anyway, because Confluent Schema
    /// Registry accepts a reference under any name.
    ///
    /// # Errors
    /// Returns an error if the text is not a valid Protobuf schema or a type is undefined.
    pub fn parse(source: &str, imports: &[ReferencedSchema]) -> Result<Schema, ValidationError> {
        let file = parse_file_descriptor(source, ROOT_FILE_NAME)?;
        let mut pool = DescriptorPool::global();

        let mut earlier = Vec::new();
        for import in imports {
            if import.name == ROOT_FILE_NAME {
                continue;
            }
            let imported = parse_file_descriptor(&import.text, &import.name)?;
            add_file_to_pool(&mut pool, imported, &earlier)?;
            earlier.push(import.name.clone());
        }

        add_file_to_pool(&mut pool, file.clone(), &earlier)?;
        let root_file = pool
            .get_file_by_name(ROOT_FILE_NAME)
            .ok_or_else(|| ValidationError("the schema is empty".to_owned()))?;
        Ok(Schema {
            file,
            root_file,
            write_rule: None,
        })
    }

    /// Returns the text as Confluent Schema Registry stores it.
    #[must_use]
    pub fn to_proto_text(&self) -> String {
        print::print(&self.file)
    }

    /// Returns the text with fields sorted by number, imports and options sorted by name, and fully qualified type
    /// names.
    #[must_use]
    pub fn to_normalized_proto(&self) -> String {
        print::print(&describe::normalize_file(
            &self.file,
            self.root_file.file_descriptor_proto(),
        ))
    }

    /// Returns the base64 FileDescriptorProto, which Confluent's clients request with `format=serialized`.
    #[must_use]
    pub fn to_base64_descriptor(&self) -> String {
        let described =
            describe::to_confluent_descriptor(&self.file, self.root_file.file_descriptor_proto());
        STANDARD.encode(described.encode_to_vec())
    }

    /// Returns the message type at the path `indexes`. The first index selects a top-level message, and each further
    /// index selects a message nested in the previous one.
    #[must_use]
    pub fn find_message(&self, indexes: &[usize]) -> Option<MessageDescriptor> {
        let (first, rest) = indexes.split_first()?;
        let top = self.root_file.messages().nth(*first)?;
        // Do not count the messages that Protobuf generates for map entries, because they exist in the descriptor but
        // not in the schema text.
        rest.iter().try_fold(top, |message, index| {
            message
                .child_messages()
                .filter(|m| !m.is_map_entry())
                .nth(*index)
        })
    }

    /// Returns the indexes of the message with this name, with or without its package.
    #[must_use]
    pub fn message_indexes(&self, name: &str) -> Option<Vec<usize>> {
        let mut stack: Vec<(Vec<usize>, MessageDescriptor)> = Vec::new();
        for (index, message) in self.root_file.messages().enumerate() {
            stack.push((vec![index], message));
        }

        while let Some((indexes, message)) = stack.pop() {
            if has_name(&message, name) {
                return Some(indexes);
            }

            let children = message
                .child_messages()
                .filter(|child| !child.is_map_entry());
            for (index, child) in children.enumerate() {
                stack.push(([indexes.as_slice(), &[index]].concat(), child));
            }
        }

        None
    }

    /// Decodes a message to JSON. A `google.protobuf.Any` whose type the schema does not define becomes
    /// `{"@type": URL, "value": BASE64}`.
    ///
    /// # Errors
    /// Returns an error if there is no message at `indexes` or the bytes are malformed or need too much memory.
    pub fn decode(&self, indexes: &[usize], bytes: &[u8]) -> Result<Json, ValidationError> {
        decode::decode_to_json(self.message_at(indexes)?, bytes)
    }

    /// Encodes a message from JSON.
    ///
    /// # Errors
    /// Returns an error if there is no message at `indexes` or the JSON does not match it.
    pub fn encode(&self, indexes: &[usize], json: &Json) -> Result<Vec<u8>, ValidationError> {
        let message = self.message_at(indexes)?;
        let mismatch =
            |error| ValidationError(format!("{}{error}", locate_mismatch(&message, json, 0)));
        Ok(DynamicMessage::deserialize(message.clone(), json)
            .map_err(mismatch)?
            .encode_to_vec())
    }

    /// Returns the full names of the top-level message types, in the order of their indexes.
    #[must_use]
    pub fn message_names(&self) -> Vec<String> {
        self.root_file
            .messages()
            .map(|message| message.full_name().to_owned())
            .collect()
    }

    fn message_at(&self, indexes: &[usize]) -> Result<MessageDescriptor, ValidationError> {
        self.find_message(indexes)
            .ok_or_else(|| ValidationError(format!("the schema has no message at {indexes:?}")))
    }
}

/// Returns whether `name` is the message's full name, with or without its package.
fn has_name(message: &MessageDescriptor, name: &str) -> bool {
    let full_name = message.full_name();
    let without_package = full_name
        .strip_prefix(message.package_name())
        .map(|rest| rest.trim_start_matches('.'));

    full_name == name || without_package == Some(name)
}

/// Returns the path of the first field of `json` that does not match `message`, as a prefix for an error message.
/// `prost-reflect` does not report the path, so this function decodes one field at a time.
fn locate_mismatch(message: &MessageDescriptor, json: &Json, depth: usize) -> String {
    if depth >= MAX_ERROR_PATH_DEPTH || message.package_name() == "google.protobuf" {
        return String::new();
    }
    let Some((name, value)) = first_invalid_field(message, json) else {
        return String::new();
    };

    // The error for an unknown field already names it.
    let Some(field) = message
        .get_field_by_json_name(name)
        .or_else(|| message.get_field_by_name(name))
    else {
        return String::new();
    };

    let mut path = format!("field \"{name}\": ");
    if !field.is_map()
        && let Some(nested) = field.kind().as_message()
    {
        let items = match value {
            Json::Array(items) => items.as_slice(),
            single => std::slice::from_ref(single),
        };
        if let Some(item) = items.iter().find(|item| is_mismatch(nested, item)) {
            path.push_str(&locate_mismatch(nested, item, depth + 1));
        }
    }

    path
}

/// Returns the name and value of the first field of a JSON object that `message` rejects on its own.
fn first_invalid_field<'a>(
    message: &MessageDescriptor,
    json: &'a Json,
) -> Option<(&'a String, &'a Json)> {
    json.as_object()?
        .iter()
        .find(|(name, value)| is_mismatch(message, &serde_json::json!({*name: value})))
}

fn is_mismatch(message: &MessageDescriptor, json: &Json) -> bool {
    DynamicMessage::deserialize(message.clone(), json).is_err()
}

fn parse_file_descriptor(source: &str, name: &str) -> Result<FileDescriptorProto, ValidationError> {
    if let Ok(bytes) = STANDARD.decode(source.trim())
        && !bytes.is_empty()
    {
        let file = FileDescriptorProto::decode(bytes.as_slice())
            .map_err(|error| ValidationError(error.to_string()))?;
        if file.syntax() == "editions" {
            return Err(ValidationError(EDITIONS_UNSUPPORTED.to_owned()));
        }

        return Ok(FileDescriptorProto {
            name: Some(name.to_owned()),
            source_code_info: None,
            ..file
        });
    }

    protox_parse::parse(name, source).map_err(|error| {
        if error.span().and_then(|span| source.get(span)) == Some("edition") {
            return ValidationError(EDITIONS_UNSUPPORTED.to_owned());
        }

        ValidationError(format!("{error}{}", error_position(&error, source)))
    })
}

/// Formats an error's line and column, as compilers do.
fn error_position(error: &protox_parse::ParseError, source: &str) -> String {
    let Some(offset) = error
        .span()
        .map(|span| span.start)
        .filter(|offset| source.is_char_boundary(*offset))
    else {
        return String::new();
    };
    let before = &source[..offset];
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    format!(" at {line}:{column}")
}

/// Adds a file to the descriptor pool. The file may use types from any file that was added earlier, even a file that it
/// does not import.
fn add_file_to_pool(
    pool: &mut DescriptorPool,
    mut file: FileDescriptorProto,
    earlier: &[String],
) -> Result<(), ValidationError> {
    let dependencies = std::mem::take(&mut file.dependency);

    for path in dependencies.iter().chain(earlier) {
        if pool.get_file_by_name(path).is_none()
            && let Some(text) = well_known::file_text(path)
        {
            let well_known_file = parse_file_descriptor(text, path)?;
            add_file_to_pool(pool, well_known_file, &[])?;
        }

        // An import that is still missing is dropped, because its types may come from a file with another name.
        if pool.get_file_by_name(path).is_some() && !file.dependency.contains(path) {
            file.dependency.push(path.clone());
        }
    }

    // These lists hold indexes into the original list of imports, which has just been rebuilt.
    file.public_dependency.clear();
    file.weak_dependency.clear();
    pool.add_file_descriptor_proto(file)
        .map_err(|error| ValidationError(error.to_string()))
}

#[cfg(test)]
mod tests;
