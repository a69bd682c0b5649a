//! Prints a schema exactly as Confluent Schema Registry stores it, because schemas are looked up by this text.

use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, Value};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::source_code_info::Location;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto,
    FileDescriptorProto, MethodDescriptorProto, ServiceDescriptorProto, UninterpretedOption,
};
use std::collections::BTreeMap;

/// Field numbers in Protobuf's descriptor messages. A comment's location in the source is identified by a path built
/// from these numbers.
mod tag {
    pub(super) const FILE_MESSAGE: i32 = 4;
    pub(super) const FILE_ENUM_TAG: i32 = 5;
    pub(super) const FILE_SERVICE: i32 = 6;
    pub(super) const FIELD_TAG: i32 = 2;
    pub(super) const NESTED_TYPE_TAG: i32 = 3;
    pub(super) const ENUM_TYPE_TAG: i32 = 4;
    pub(super) const ONEOF_TAG: i32 = 8;
    pub(super) const ENUM_VALUE_TAG: i32 = 2;
    pub(super) const METHOD_TAG: i32 = 2;
}

/// One past the largest valid field number.
const FIELD_NUMBER_END: i32 = 536_870_912;

pub(super) fn print(file: &FileDescriptorProto) -> String {
    let printer = Printer::new(file);

    let options = option_lines(file.options.as_ref(), "google.protobuf.FileOptions", |o| {
        &o.uninterpreted_option
    });
    let types = printer.format_types(
        &[],
        &file.message_type,
        tag::FILE_MESSAGE,
        &file.enum_type,
        tag::FILE_ENUM_TAG,
    );
    let mut services = String::new();
    for (index, service) in file.service.iter().enumerate() {
        services
            .push_str(&printer.format_service(service, &child_path(&[], tag::FILE_SERVICE, index)));
    }

    join_sections(&[
        format_header(file),
        format_imports(file),
        options,
        types,
        printer.format_extensions(&file.extension),
        services,
    ])
}

fn format_header(file: &FileDescriptorProto) -> String {
    let mut head = String::new();
    if let Some(syntax) = &file.syntax {
        head.push_str(&format!("syntax = \"{syntax}\";\n"));
    }
    if let Some(package) = &file.package {
        head.push_str(&format!("package {package};\n"));
    }

    head
}

fn format_imports(file: &FileDescriptorProto) -> String {
    let kind = |index: usize| match index as i32 {
        index if file.public_dependency.contains(&index) => "public ",
        index if file.weak_dependency.contains(&index) => "weak ",
        _ => "",
    };
    let mut lines: Vec<(&str, &String)> = file
        .dependency
        .iter()
        .enumerate()
        .map(|(index, path)| (kind(index), path))
        .collect();

    // Imports without a `public` or `weak` modifier come first.
    lines.sort_by_key(|(kind, _)| *kind);
    lines
        .iter()
        .map(|(kind, path)| format!("import {kind}\"{path}\";\n"))
        .collect()
}

struct Printer<'a> {
    /// The source location and comments of each schema element, keyed by the element's path in the descriptor. Empty if
    /// the schema was given as a binary descriptor instead of text.
    locations: BTreeMap<&'a [i32], &'a Location>,
    is_proto2: bool,
}

impl<'a> Printer<'a> {
    fn new(file: &'a FileDescriptorProto) -> Printer<'a> {
        let locations = file.source_code_info.iter().flat_map(|info| &info.location);
        let locations_by_path = locations
            .map(|location| (location.path.as_slice(), location))
            .collect();

        Printer {
            locations: locations_by_path,
            is_proto2: file
                .syntax
                .as_deref()
                .is_none_or(|syntax| syntax == "proto2"),
        }
    }

    /// Prints messages and enums in source order.
    fn format_types(
        &self,
        path: &[i32],
        messages: &[DescriptorProto],
        message_tag: i32,
        enums: &[EnumDescriptorProto],
        enum_tag: i32,
    ) -> String {
        let mut types = Vec::new();
        for (index, message) in messages.iter().enumerate() {
            // The compiler generates an entry message for each map field. It is not part of the source text.
            if is_map_entry(message) {
                continue;
            }
            let path = child_path(path, message_tag, index);
            types.push((
                self.source_position(&path),
                self.format_message(message, &path),
            ));
        }

        for (index, enum_type) in enums.iter().enumerate() {
            let path = child_path(path, enum_tag, index);
            types.push((
                self.source_position(&path),
                self.format_enum(enum_type, &path),
            ));
        }

        types.sort_by_key(|(line, _)| *line);
        types.into_iter().map(|(_, text)| text).collect()
    }

    fn source_position(&self, path: &[i32]) -> Option<(i32, i32)> {
        let span = &self.locations.get(path)?.span;
        Some((*span.first()?, *span.get(1)?))
    }

    /// Prints a message with its comments and nested types.
    fn format_message(&self, message: &DescriptorProto, path: &[i32]) -> String {
        let reserved_ranges = message
            .reserved_range
            .iter()
            .map(|range| format_range(range.start(), range.end()))
            .collect();
        let options = option_lines(
            message.options.as_ref(),
            "google.protobuf.MessageOptions",
            |o| &o.uninterpreted_option,
        );
        let extension_ranges: String = message
            .extension_range
            .iter()
            .map(|range| format!("extensions {};\n", format_range(range.start(), range.end())))
            .collect();
        let types = self.format_types(
            path,
            &message.nested_type,
            tag::NESTED_TYPE_TAG,
            &message.enum_type,
            tag::ENUM_TYPE_TAG,
        );

        let sections = [
            format_reserved(reserved_ranges, &message.reserved_name),
            options,
            self.format_fields(message, None, path),
            self.format_oneofs(message, path),
            extension_ranges,
            types,
            self.format_extensions(&message.extension),
        ];
        self.format_definition(&format!("message {}", message.name()), &sections, path)
    }

    /// Prints a block, preceded by the comments of the element at `path`.
    fn format_definition(&self, head: &str, sections: &[String], path: &[i32]) -> String {
        format!(
            "{}{}",
            self.format_comments(path),
            format_block(head, sections)
        )
    }

    /// Prints the fields of the oneof with the index `oneof`, or the fields outside all oneofs if it is `None`.
    fn format_fields(&self, message: &DescriptorProto, oneof: Option<i32>, path: &[i32]) -> String {
        let mut text = String::new();
        for (index, field) in message.field.iter().enumerate() {
            let field_oneof = if is_in_oneof(field) {
                field.oneof_index
            } else {
                None
            };
            if field_oneof == oneof {
                text.push_str(&self.format_field(
                    field,
                    message,
                    &child_path(path, tag::FIELD_TAG, index),
                ));
            }
        }

        text
    }

    fn format_oneofs(&self, message: &DescriptorProto, path: &[i32]) -> String {
        let mut text = String::new();
        for (index, oneof) in message.oneof_decl.iter().enumerate() {
            let members = self.format_fields(message, Some(index as i32), path);
            if members.is_empty() {
                continue;
            }

            let head = format!("oneof {}", oneof.name());
            let oneof_path = child_path(path, tag::ONEOF_TAG, index);
            text.push_str(&self.format_definition(&head, &[members], &oneof_path));
        }

        text
    }

    /// Prints a field of `message` with its comments and options.
    fn format_field(
        &self,
        field: &FieldDescriptorProto,
        message: &DescriptorProto,
        path: &[i32],
    ) -> String {
        let map_entry = message
            .nested_type
            .iter()
            .find(|inner| is_map_entry(inner) && refers_to_nested_message(field, inner.name()));
        let (label, kind) = match map_entry.map(|entry| entry.field.as_slice()) {
            Some([key, value]) => ("", format!("map<{}, {}>", type_name(key), type_name(value))),
            _ => (self.label(field), type_name(field)),
        };

        let comments = self.format_comments(path);
        format!(
            "{comments}{label}{kind} {} = {}{};\n",
            field.name(),
            field.number(),
            format_bracketed_options(&field_options(field))
        )
    }

    fn label(&self, field: &FieldDescriptorProto) -> &'static str {
        match field.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional
                if field.proto3_optional() || (self.is_proto2 && field.oneof_index.is_none()) =>
            {
                "optional "
            }
            Label::Optional => "",
        }
    }

    /// Prints an enum with its comments, reserved numbers and names, options and values.
    fn format_enum(&self, enum_type: &EnumDescriptorProto, path: &[i32]) -> String {
        // Unlike that of a message, the reserved range of an enum includes its end.
        let reserved_ranges = enum_type
            .reserved_range
            .iter()
            .map(|range| format_range(range.start(), range.end().saturating_add(1)))
            .collect();
        let mut body = format_reserved(reserved_ranges, &enum_type.reserved_name);

        body.push_str(&option_lines(
            enum_type.options.as_ref(),
            "google.protobuf.EnumOptions",
            |o| &o.uninterpreted_option,
        ));

        for (index, value) in enum_type.value.iter().enumerate() {
            body.push_str(
                &self.format_enum_value(value, &child_path(path, tag::ENUM_VALUE_TAG, index)),
            );
        }

        self.format_definition(&format!("enum {}", enum_type.name()), &[body], path)
    }

    fn format_enum_value(&self, value: &EnumValueDescriptorProto, path: &[i32]) -> String {
        let comments = self.format_comments(path);
        let options = format_options(
            value.options.as_ref(),
            "google.protobuf.EnumValueOptions",
            |o| &o.uninterpreted_option,
        );

        format!(
            "{comments}{} = {}{};\n",
            value.name(),
            value.number(),
            format_bracketed_options(&options)
        )
    }

    fn format_extensions(&self, extensions: &[FieldDescriptorProto]) -> String {
        let mut by_type: Vec<(&str, String)> = Vec::new();
        for field in extensions {
            let text = self.format_field(field, &DescriptorProto::default(), &[]);
            match by_type.last_mut() {
                Some((extended, fields)) if *extended == field.extendee() => fields.push_str(&text),
                _ => by_type.push((field.extendee(), text)),
            }
        }

        by_type
            .into_iter()
            .map(|(extended, fields)| format_block(&format!("extend {extended}"), &[fields]))
            .collect()
    }

    fn format_service(&self, service: &ServiceDescriptorProto, path: &[i32]) -> String {
        let mut methods = String::new();
        for (index, method) in service.method.iter().enumerate() {
            methods
                .push_str(&self.format_method(method, &child_path(path, tag::METHOD_TAG, index)));
        }

        let options = option_lines(
            service.options.as_ref(),
            "google.protobuf.ServiceOptions",
            |o| &o.uninterpreted_option,
        );
        self.format_definition(
            &format!("service {}", service.name()),
            &[options, methods],
            path,
        )
    }

    /// Prints an `rpc` line with its comments and options.
    fn format_method(&self, method: &MethodDescriptorProto, path: &[i32]) -> String {
        let options = option_lines(
            method.options.as_ref(),
            "google.protobuf.MethodOptions",
            |o| &o.uninterpreted_option,
        );
        let body = if options.is_empty() {
            String::new()
        } else {
            format!(" {{\n{}}}", indent(&options))
        };

        let comments = self.format_comments(path);
        let stream = |is_stream: bool| if is_stream { "stream " } else { "" };
        format!(
            "{comments}rpc {} ({}{}) returns ({}{}){body};\n",
            method.name(),
            stream(method.client_streaming()),
            method.input_type(),
            stream(method.server_streaming()),
            method.output_type(),
        )
    }

    fn format_comments(&self, path: &[i32]) -> String {
        let Some(location) = self.locations.get(path) else {
            return String::new();
        };
        let comments = [&location.leading_comments, &location.trailing_comments]
            .into_iter()
            .flatten();
        let lines = comments.flat_map(|text| text.trim_end().lines());
        lines
            .map(|line| format!("// {}\n", line.strip_prefix(' ').unwrap_or(line)))
            .collect()
    }
}

/// Returns the descriptor path of element `index` of the repeated field `tag` of the element at `path`.
fn child_path(path: &[i32], tag: i32, index: usize) -> Vec<i32> {
    [path, &[tag, index as i32]].concat()
}

/// Formats the options of a field, followed by its `default` and `json_name`.
fn field_options(field: &FieldDescriptorProto) -> Vec<String> {
    let mut options = format_options(
        field.options.as_ref(),
        "google.protobuf.FieldOptions",
        |o| &o.uninterpreted_option,
    );

    if let Some(default) = &field.default_value {
        let is_text =
            matches!(field.r#type(), Type::String | Type::Bytes) && field.type_name.is_none();
        let value = if is_text {
            quote(default)
        } else {
            default.clone()
        };
        options.push(format!("default = {value}"));
    }

    // Print `json_name` only if it differs from the default, because a descriptor generated by a Protobuf compiler
    // sets a JSON name on every field.
    if let Some(name) = &field.json_name
        && *name != json_name(field.name())
    {
        options.push(format!("json_name = {}", quote(name)));
    }

    options
}

pub(super) fn is_map_entry(message: &DescriptorProto) -> bool {
    message
        .options
        .as_ref()
        .is_some_and(|options| options.map_entry())
}

/// Returns whether the field's type is the nested message with this name.
pub(super) fn refers_to_nested_message(field: &FieldDescriptorProto, message: &str) -> bool {
    field.type_name().rsplit('.').next() == Some(message)
}

/// Returns whether the field is in a real oneof. Proto3 `optional` creates a synthetic one that is not printed.
pub(super) fn is_in_oneof(field: &FieldDescriptorProto) -> bool {
    field.oneof_index.is_some() && !field.proto3_optional()
}

fn type_name(field: &FieldDescriptorProto) -> String {
    match &field.type_name {
        Some(name) => name.clone(),
        None => field
            .r#type()
            .as_str_name()
            .trim_start_matches("TYPE_")
            .to_ascii_lowercase(),
    }
}

fn json_name(name: &str) -> String {
    let mut out = String::with_capacity(name.len());
    let mut is_next_upper = false;
    for c in name.chars() {
        if c == '_' {
            is_next_upper = true;
            continue;
        }

        out.push(if is_next_upper {
            c.to_ascii_uppercase()
        } else {
            c
        });
        is_next_upper = false;
    }
    out
}

/// Formats a range of field numbers. `end` is exclusive.
fn format_range(start: i32, end: i32) -> String {
    match end.saturating_sub(1) {
        last if last == start => start.to_string(),
        last if last >= FIELD_NUMBER_END - 1 => format!("{start} to max"),
        last => format!("{start} to {last}"),
    }
}

fn format_reserved(ranges: Vec<String>, names: &[String]) -> String {
    let names: Vec<String> = names.iter().map(|name| quote(name)).collect();
    let lines = [ranges, names]
        .into_iter()
        .filter(|items| !items.is_empty());
    lines
        .map(|items| format!("reserved {};\n", items.join(", ")))
        .collect()
}

fn quote(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

fn format_bracketed_options(options: &[String]) -> String {
    match options {
        [] => String::new(),
        [one] => format!(" [{one}]"),
        many => format!(" [\n{}]", indent(&format!("{}\n", many.join(",\n")))),
    }
}

fn option_lines<M: Message>(
    options_of: Option<&M>,
    kind: &str,
    raw: impl Fn(&M) -> &Vec<UninterpretedOption>,
) -> String {
    format_options(options_of, kind, raw)
        .into_iter()
        .map(|option| format!("option {option};\n"))
        .collect()
}

/// Formats Protobuf options. Options parsed from schema text are printed as they were written. Options from a binary
/// descriptor are printed as `field_name = value`.
fn format_options<M: Message>(
    options: Option<&M>,
    kind: &str,
    raw: impl Fn(&M) -> &Vec<UninterpretedOption>,
) -> Vec<String> {
    let Some(options) = options else {
        return Vec::new();
    };
    let mut lines: Vec<String> = raw(options).iter().map(format_source_option).collect();

    if let Some(descriptor) = DescriptorPool::global().get_message_by_name(kind)
        && let Ok(message) = DynamicMessage::decode(descriptor, options.encode_to_vec().as_slice())
    {
        for (field, value) in message.fields() {
            if field.name() != "uninterpreted_option" {
                lines.push(format_descriptor_option(&field, value));
            }
        }
    }

    lines
}

fn format_descriptor_option(field: &prost_reflect::FieldDescriptor, value: &Value) -> String {
    let value = match (value, field.kind()) {
        (Value::String(text), _) => quote(text),
        (Value::EnumNumber(number), prost_reflect::Kind::Enum(kind)) => kind
            .get_value(*number)
            .map_or(number.to_string(), |value| value.name().to_owned()),
        (value, _) => value.to_string(),
    };

    format!("{} = {value}", field.name())
}

fn format_source_option(option: &UninterpretedOption) -> String {
    let mut name = Vec::new();
    for part in &option.name {
        if part.is_extension {
            name.push(format!("({})", part.name_part));
        } else {
            name.push(part.name_part.clone());
        }
    }

    format!("{} = {}", name.join("."), format_option_value(option))
}

fn format_option_value(option: &UninterpretedOption) -> String {
    if let Some(identifier) = &option.identifier_value {
        identifier.clone()
    } else if let Some(bytes) = &option.string_value {
        quote(&String::from_utf8_lossy(bytes))
    } else if let Some(number) = option.positive_int_value {
        number.to_string()
    } else if let Some(number) = option.negative_int_value {
        number.to_string()
    } else if let Some(number) = option.double_value {
        number.to_string()
    } else {
        let aggregate = option.aggregate_value.as_deref().unwrap_or_default();
        format!("{{\n{}}}", indent(&format!("{aggregate}\n")))
    }
}

/// Joins the non-empty parts with blank lines.
fn join_sections(parts: &[String]) -> String {
    let parts: Vec<&str> = parts
        .iter()
        .map(String::as_str)
        .filter(|part| !part.is_empty())
        .collect();
    parts.join("\n")
}

fn format_block(head: &str, parts: &[String]) -> String {
    let parts: Vec<String> = parts.iter().map(|part| indent(part)).collect();
    match join_sections(&parts) {
        body if body.is_empty() => format!("{head} {{}}\n"),
        body => format!("{head} {{\n{body}}}\n"),
    }
}

/// Indents every line, including blank lines in nested messages, as Confluent Schema Registry does.
fn indent(text: &str) -> String {
    text.lines().map(|line| format!("  {line}\n")).collect()
}
