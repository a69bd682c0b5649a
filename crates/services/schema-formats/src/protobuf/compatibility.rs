//! Checks whether a reader schema can read everything that a writer schema allows. Fields are matched by number.

use super::Schema;
use crate::incompatibility::{Incompatibility, ReaderWriterLabels};
use prost_reflect::{
    Cardinality, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor, Syntax,
};
use std::collections::BTreeSet;

pub(crate) fn find_incompatibilities(
    reader: &Schema,
    writer: &Schema,
    roles: ReaderWriterLabels,
) -> Vec<Incompatibility> {
    let mut check = CompatibilityChecker {
        roles,
        seen_writer_messages: BTreeSet::new(),
        pending: Vec::new(),
        found_differences: Vec::new(),
    };

    if reader.root_file.package_name() != writer.root_file.package_name() {
        let ReaderWriterLabels { reader, writer } = roles;
        let description = format!(
            "The package at '#/' in the {reader} schema does not match the package in the {writer} schema"
        );
        check.push_difference("PACKAGE_CHANGED", "#/", description);
    }

    check.check_messages(
        reader.root_file.messages().collect(),
        writer.root_file.messages().collect(),
        "#/",
    );
    // Iterate rather than recurse, because messages can refer to each other through any number of files.
    while let Some((reader, writer, path)) = check.pending.pop() {
        check.check_message(&reader, &writer, &path);
    }

    check.found_differences
}

struct CompatibilityChecker {
    roles: ReaderWriterLabels,
    /// The writer's messages that have been compared or are queued.
    seen_writer_messages: BTreeSet<String>,
    pending: Vec<(MessageDescriptor, MessageDescriptor, String)>,
    found_differences: Vec<Incompatibility>,
}

/// Wire encodings. A scalar may change to another type with the same encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WireEncoding {
    Varint,
    ZigZag,
    Fixed32,
    Fixed64,
    Float,
    Double,
    Text,
    Message,
}

impl CompatibilityChecker {
    /// Queues each of the writer's messages for comparison with the reader's message of the same name.
    fn check_messages(
        &mut self,
        readers: Vec<MessageDescriptor>,
        writers: Vec<MessageDescriptor>,
        path: &str,
    ) {
        for writer in writers {
            if writer.is_map_entry() {
                continue;
            }

            let path = child_path(path, writer.name());
            match readers.iter().find(|reader| reader.name() == writer.name()) {
                Some(reader) => self.enqueue(reader.clone(), writer, path),
                None => self.report_removed_message(&path),
            }
        }
    }

    fn report_removed_message(&mut self, path: &str) {
        let ReaderWriterLabels { reader, writer } = self.roles;
        let description = format!(
            "The {reader} schema is missing a MESSAGE type at path '{path}' in the {writer} schema"
        );
        self.push_difference("MESSAGE_REMOVED", path, description);
    }

    fn enqueue(&mut self, reader: MessageDescriptor, writer: MessageDescriptor, path: String) {
        let is_new = self
            .seen_writer_messages
            .insert(writer.full_name().to_owned());
        if is_new {
            self.pending.push((reader, writer, path));
        }
    }

    /// Compares the nested messages, the fields and the oneofs of two messages.
    fn check_message(
        &mut self,
        reader: &MessageDescriptor,
        writer: &MessageDescriptor,
        path: &str,
    ) {
        self.check_messages(
            reader.child_messages().collect(),
            writer.child_messages().collect(),
            path,
        );

        for old in writer.fields() {
            let path = child_path(path, old.number());
            match reader.get_field(old.number()) {
                Some(new) => self.compare_fields(&new, &old, &path),
                None => self.check_removed_field(&old, reader, &path),
            }
        }

        for new in reader.fields() {
            let is_added = writer.get_field(new.number()).is_none();
            if is_added && new.cardinality() == Cardinality::Required {
                self.report_difference(
                    "REQUIRED_FIELD_ADDED",
                    &child_path(path, new.number()),
                    "has a new required field",
                );
            }
        }

        // A synthetic oneof only represents a proto3 `optional` field.
        for oneof in reader.oneofs().filter(|oneof| !is_synthetic(oneof)) {
            self.check_oneof(&oneof, writer, path);
        }
    }

    fn check_removed_field(
        &mut self,
        old: &FieldDescriptor,
        reader: &MessageDescriptor,
        path: &str,
    ) {
        if old.cardinality() == Cardinality::Required {
            self.report_difference("REQUIRED_FIELD_REMOVED", path, "lacks a required field");
        }

        let is_retained =
            |oneof: &OneofDescriptor| reader.oneofs().any(|other| other.name() == oneof.name());
        if declared_oneof(old).is_some_and(|oneof| is_retained(&oneof)) {
            self.report_difference("ONEOF_FIELD_REMOVED", path, "lacks a oneof field");
        }
    }

    /// Checks a oneof of the reader schema. Moving several existing fields into one oneof is incompatible, because the
    /// writer could set them all and the reader would keep only the last.
    fn check_oneof(&mut self, oneof: &OneofDescriptor, writer: &MessageDescriptor, path: &str) {
        // The writer's fields that have the numbers of this oneof's fields.
        let old_fields: Vec<FieldDescriptor> = oneof
            .fields()
            .filter_map(|field| writer.get_field(field.number()))
            .collect();
        let moved: Vec<u32> = old_fields
            .iter()
            .filter(|field| oneof_name(field).as_deref() != Some(oneof.name()))
            .map(FieldDescriptor::number)
            .collect();
        let Some(first_moved) = moved.first() else {
            return;
        };

        let writer_has_oneof = writer.oneofs().any(|other| other.name() == oneof.name());
        if writer_has_oneof {
            return self.report_difference(
                "FIELD_MOVED_TO_EXISTING_ONEOF",
                &child_path(path, first_moved),
                "has a field moved into an existing oneof",
            );
        }

        // Fields that all come from one oneof were already mutually exclusive, so no value can be lost.
        let origins: BTreeSet<Option<String>> = old_fields.iter().map(oneof_name).collect();
        let is_renamed = origins.len() == 1 && !origins.contains(&None);
        if moved.len() > 1 && !is_renamed {
            self.report_difference(
                "MULTIPLE_FIELDS_MOVED_TO_ONEOF",
                &child_path(path, oneof.name()),
                "has several fields moved into a new oneof",
            );
        }
    }

    /// Compares the types and the labels of two fields that have the same number.
    fn compare_fields(&mut self, new: &FieldDescriptor, old: &FieldDescriptor, path: &str) {
        if new.is_map() != old.is_map() {
            self.report_kind_changed(path);
        } else if let Some(new_entry) = map_entry(new)
            && let Some(old_entry) = map_entry(old)
        {
            self.check_map_entries(&new_entry, &old_entry, path);
        } else {
            self.check_field_types(new, old, path);
        }

        if is_label_incompatible(new, old) {
            self.report_difference(
                "FIELD_NUMERIC_LABEL_CHANGED",
                path,
                "has a different field label",
            );
        }
    }

    /// Compares the key types and the value types of two map fields.
    fn check_map_entries(
        &mut self,
        new_entry: &MessageDescriptor,
        old_entry: &MessageDescriptor,
        path: &str,
    ) {
        self.check_field_types(
            &new_entry.map_entry_key_field(),
            &old_entry.map_entry_key_field(),
            path,
        );
        self.check_field_types(
            &new_entry.map_entry_value_field(),
            &old_entry.map_entry_value_field(),
            path,
        );
    }

    /// Checks that two fields have the same message type, or scalar types with the same wire encoding.
    fn check_field_types(&mut self, new: &FieldDescriptor, old: &FieldDescriptor, path: &str) {
        match (new.kind(), old.kind()) {
            (Kind::Message(new), Kind::Message(old)) if new.full_name() == old.full_name() => {
                self.enqueue(new, old, path.to_owned());
            }
            (Kind::Message(_), Kind::Message(_)) => {
                self.report_difference(
                    "FIELD_NAMED_TYPE_CHANGED",
                    path,
                    "has a field with a different message type",
                );
            }
            (Kind::Message(_), _) | (_, Kind::Message(_)) => self.report_kind_changed(path),
            (new, old) if wire_encoding(&new) == wire_encoding(&old) => {}
            _ => self.report_scalar_kind_changed(path),
        }
    }

    fn report_scalar_kind_changed(&mut self, path: &str) {
        let ReaderWriterLabels { reader, writer } = self.roles;
        let description = format!(
            "The kind of a SCALAR field at path '{path}' in the {reader} schema does not match \
             its kind in the {writer} schema"
        );
        self.push_difference("FIELD_SCALAR_KIND_CHANGED", path, description);
    }

    fn report_kind_changed(&mut self, path: &str) {
        self.report_difference("FIELD_KIND_CHANGED", path, "has a different kind of field");
    }

    fn report_difference(&mut self, reason: &'static str, path: &str, description: &str) {
        let ReaderWriterLabels { reader, writer } = self.roles;
        self.push_difference(
            reason,
            path,
            format!(
                "The {reader} schema {description} at path '{path}', unlike the {writer} schema"
            ),
        );
    }

    fn push_difference(&mut self, reason: &'static str, path: &str, description: String) {
        self.found_differences.push(Incompatibility {
            reason,
            path: path.to_owned(),
            description,
            detail: None,
        });
    }
}

/// Returns whether the change from the label of `old` to that of `new` can make data unreadable.
fn is_label_incompatible(new: &FieldDescriptor, old: &FieldDescriptor) -> bool {
    let is_number = !matches!(
        wire_encoding(&new.kind()),
        WireEncoding::Text | WireEncoding::Message
    );

    match (new.cardinality(), old.cardinality()) {
        (Cardinality::Required, Cardinality::Required) => false,
        (Cardinality::Required, _) => true,
        (_, Cardinality::Required) => is_number,
        (Cardinality::Optional, Cardinality::Repeated) => is_number && !new.is_map(),
        // Changing a numeric field from singular to repeated is incompatible only in proto2. In proto3, a single
        // number can be read into a repeated field.
        (Cardinality::Repeated, Cardinality::Optional) => {
            is_number && old.parent_file().syntax() == Syntax::Proto2
        }
        _ => false,
    }
}

/// Returns the field's message type if that is a map entry.
fn map_entry(field: &FieldDescriptor) -> Option<MessageDescriptor> {
    match field.kind() {
        Kind::Message(message) if message.is_map_entry() => Some(message),
        _ => None,
    }
}

fn wire_encoding(kind: &Kind) -> WireEncoding {
    match kind {
        Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => {
            WireEncoding::Varint
        }
        Kind::Sint32 | Kind::Sint64 => WireEncoding::ZigZag,
        Kind::Fixed32 | Kind::Sfixed32 => WireEncoding::Fixed32,
        Kind::Fixed64 | Kind::Sfixed64 => WireEncoding::Fixed64,
        Kind::Float => WireEncoding::Float,
        Kind::Double => WireEncoding::Double,
        Kind::String | Kind::Bytes => WireEncoding::Text,
        Kind::Message(_) => WireEncoding::Message,
    }
}

/// Returns the field's oneof, excluding the synthetic one that proto3 `optional` creates.
fn declared_oneof(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field
        .containing_oneof()
        .filter(|oneof| !is_synthetic(oneof))
}

fn oneof_name(field: &FieldDescriptor) -> Option<String> {
    declared_oneof(field).map(|oneof| oneof.name().to_owned())
}

fn is_synthetic(oneof: &OneofDescriptor) -> bool {
    oneof.fields().len() == 1
        && oneof
            .fields()
            .all(|field| field.field_descriptor_proto().proto3_optional())
}

fn child_path(path: &str, part: impl std::fmt::Display) -> String {
    format!("{}/{part}", path.trim_end_matches('/'))
}
