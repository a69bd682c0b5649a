//! Builds two variants of a Protobuf schema's file descriptor. One is sent to Confluent's clients in binary form. The
//! other is sorted into canonical order and is used for requests with `normalize=true`.

use super::print::{is_in_oneof, is_map_entry, refers_to_nested_message};
use prost_types::field_descriptor_proto::Label;
use prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, UninterpretedOption,
};

/// Returns the file descriptor exactly as Confluent Schema Registry would return it. Options are copied from the
/// `resolved` descriptor.
///
/// The result differs from a Protobuf compiler's output in three ways: oneof fields come first, only oneof fields have
/// the `optional` label, and type names are spelled as in the schema text.
pub(super) fn to_confluent_descriptor(
    file: &FileDescriptorProto,
    resolved: &FileDescriptorProto,
) -> FileDescriptorProto {
    let messages = file.message_type.iter().zip(&resolved.message_type);
    FileDescriptorProto {
        dependency: file.dependency.clone(),
        public_dependency: file.public_dependency.clone(),
        weak_dependency: file.weak_dependency.clone(),
        message_type: messages
            .map(|(message, resolved)| described_message(message, resolved))
            .collect(),
        extension: file
            .extension
            .iter()
            .zip(&resolved.extension)
            .map(|(field, resolved)| described_field(field, resolved))
            .collect(),
        source_code_info: None,
        ..resolved.clone()
    }
}

fn described_message(message: &DescriptorProto, resolved: &DescriptorProto) -> DescriptorProto {
    let mut fields: Vec<FieldDescriptorProto> = message
        .field
        .iter()
        .zip(&resolved.field)
        .map(|(field, resolved)| described_field(field, resolved))
        .collect();

    let mut nested_types = Vec::new();
    for (nested, resolved) in message.nested_type.iter().zip(&resolved.nested_type) {
        nested_types.push(described_message(nested, resolved));
    }

    for entry in nested_types
        .iter_mut()
        .filter(|nested| is_map_entry(nested))
    {
        rename_map_entry(entry, &mut fields);
    }
    // Confluent Schema Registry lists oneof fields first. The sort is stable, and `false` sorts first.
    fields.sort_by_key(|field| !is_in_oneof(field));

    DescriptorProto {
        field: fields,
        nested_type: nested_types,
        ..resolved.clone()
    }
}

/// Names a map's entry message after its field, without changing the case of the field's name.
fn rename_map_entry(entry: &mut DescriptorProto, fields: &mut [FieldDescriptorProto]) {
    let Some(field) = fields
        .iter_mut()
        .find(|field| refers_to_nested_message(field, entry.name()))
    else {
        return;
    };

    let name = format!("{}Entry", field.name());
    entry.name = Some(name.clone());
    field.type_name = Some(name);
}

fn described_field(
    field: &FieldDescriptorProto,
    resolved: &FieldDescriptorProto,
) -> FieldDescriptorProto {
    let is_explicit = field.label() != Label::Optional || field.oneof_index.is_some();

    let has_map_entry_name = matches!(field.name(), "key" | "value");
    FieldDescriptorProto {
        label: field.label.filter(|_| is_explicit),
        r#type: field.r#type.filter(|_| field.type_name.is_none()),
        type_name: field.type_name.clone(),
        json_name: field.json_name.clone().filter(|_| !has_map_entry_name),
        ..resolved.clone()
    }
}

/// Returns the schema in canonical order, with fully qualified type names.
pub(super) fn normalize_file(
    file: &FileDescriptorProto,
    resolved: &FileDescriptorProto,
) -> FileDescriptorProto {
    let mut file = FileDescriptorProto {
        source_code_info: None,
        ..file.clone()
    };

    // Public and weak imports are stored as indexes into the list, so sorting it would change them.
    if file.public_dependency.is_empty() && file.weak_dependency.is_empty() {
        file.dependency.sort();
    }
    if let Some(options) = &mut file.options {
        options
            .uninterpreted_option
            .sort_by(|left, right| name_parts(left).cmp(name_parts(right)));
    }

    for (message, resolved) in file.message_type.iter_mut().zip(&resolved.message_type) {
        normalize_message(message, resolved);
    }
    file
}

fn name_parts(option: &UninterpretedOption) -> impl Iterator<Item = &String> {
    option.name.iter().map(|part| &part.name_part)
}

fn normalize_message(message: &mut DescriptorProto, resolved: &DescriptorProto) {
    for (field, resolved) in message.field.iter_mut().zip(&resolved.field) {
        field.type_name.clone_from(&resolved.type_name);
    }
    message.field.sort_by_key(FieldDescriptorProto::number);
    for (inner, resolved) in message.nested_type.iter_mut().zip(&resolved.nested_type) {
        normalize_message(inner, resolved);
    }
}
