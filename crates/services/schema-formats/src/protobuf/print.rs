//! Prints a schema exactly as Confluent Schema Registry stores it, because schemas are looked up by this text.

use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, Value};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::source_code_info::Location;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    ServiceDescriptorProto, UninterpretedOption,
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
    let locations = file.source_code_info.iter().flat_map(|info| &info.location);
    let locations_by_path = locations
        .map(|location| (location.path.as_slice(), location))
        .collect();
    let printer = Printer {
        locations: locations_by_path,
        is_proto2: file
            .syntax
            .as_deref()
            .is_none_or(|syntax| syntax == "proto2"),
    };
    let mut head = String::new();
    if let Some(syntax) = &file.syntax {
        head.push_str(&format!("syntax = \"{syntax}\";\n"));
    }
    if let Some(package) = &file.package {
        head.push_str(&format!("package {package};\n"));
    }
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
    let services = file.service.iter().enumerate();
    let services = services
        .map(|(index, service)| printer.format_service(service, &[tag::FILE_SERVICE, index as i32]))
        .collect();
    join_sections(&[
        head,
        format_imports(file),
        options,
        types,
        printer.format_extensions(&file.extension),
        services,
    ])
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

impl Printer<'_> {
    /// Prints messages and enums in source order.
    fn format_types(
        &self,
        path: &[i32],
        messages: &[DescriptorProto],
        message_tag: i32,
        enums: &[EnumDescriptorProto],
        enum_tag: i32,
    ) -> String {
        let at = |tag: i32, index: usize| [path, &[tag, index as i32]].concat();
        let mut types = Vec::new();
        for (index, message) in messages
            .iter()
            .enumerate()
            .filter(|(_, message)| !is_map_entry(message))
        {
            let path = at(message_tag, index);
            types.push((
                self.source_position(&path),
                self.format_message(message, &path),
            ));
        }
        for (index, one) in enums.iter().enumerate() {
            let path = at(enum_tag, index);
            types.push((self.source_position(&path), self.format_enum(one, &path)));
        }
        types.sort_by_key(|(line, _)| *line);
        types.into_iter().map(|(_, text)| text).collect()
    }

    fn source_position(&self, path: &[i32]) -> Option<(i32, i32)> {
        let span = &self.locations.get(path)?.span;
        Some((*span.first()?, *span.get(1)?))
    }

    fn format_message(&self, message: &DescriptorProto, path: &[i32]) -> String {
        let options = option_lines(
            message.options.as_ref(),
            "google.protobuf.MessageOptions",
            |o| &o.uninterpreted_option,
        );
        let field = |(index, field): (usize, &FieldDescriptorProto)| {
            self.format_field(
                field,
                message,
                &[path, &[tag::FIELD_TAG, index as i32]].concat(),
            )
        };
        let fields = message.field.iter().enumerate();
        let plain = fields
            .clone()
            .filter(|(_, field)| !is_in_oneof(field))
            .map(field)
            .collect();
        let mut oneofs = String::new();
        for (index, oneof) in message.oneof_decl.iter().enumerate() {
            let is_its = |field: &FieldDescriptorProto| {
                is_in_oneof(field) && field.oneof_index == Some(index as i32)
            };
            let members: String = fields
                .clone()
                .filter(|(_, field)| is_its(field))
                .map(field)
                .collect();
            if !members.is_empty() {
                let comments =
                    self.format_comments(&[path, &[tag::ONEOF_TAG, index as i32]].concat());
                oneofs.push_str(&format!(
                    "{comments}{}",
                    format_block(&format!("oneof {}", oneof.name()), &[members])
                ));
            }
        }
        let extensions: String = message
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
        let reserved = format_reserved(
            message
                .reserved_range
                .iter()
                .map(|range| format_range(range.start(), range.end()))
                .collect(),
            &message.reserved_name,
        );
        let parts = [
            reserved,
            options,
            plain,
            oneofs,
            extensions,
            types,
            self.format_extensions(&message.extension),
        ];
        format!(
            "{}{}",
            self.format_comments(path),
            format_block(&format!("message {}", message.name()), &parts)
        )
    }

    fn format_field(
        &self,
        field: &FieldDescriptorProto,
        message: &DescriptorProto,
        path: &[i32],
    ) -> String {
        let entry = message
            .nested_type
            .iter()
            .find(|inner| is_map_entry(inner) && refers_to_nested_message(field, inner.name()));
        let (label, kind) = match entry.map(|entry| entry.field.as_slice()) {
            Some([key, value]) => ("", format!("map<{}, {}>", type_name(key), type_name(value))),
            _ => (self.label(field), type_name(field)),
        };
        let mut options = format_options(
            field.options.as_ref(),
            "google.protobuf.FieldOptions",
            |o| &o.uninterpreted_option,
        );
        if let Some(default) = &field.default_value {
            let is_text =
                matches!(field.r#type(), Type::String | Type::Bytes) && field.type_name.is_none();
            options.push(format!(
                "default = {}",
                if is_text {
                    quote(default)
                } else {
                    default.clone()
                }
            ));
        }
        // Print `json_name` only if it differs from the default, because a descriptor generated by a Protobuf compiler
        // sets a JSON name on every field.
        if let Some(json_name) = field
            .json_name
            .as_ref()
            .filter(|name| **name != json_name(field.name()))
        {
            options.push(format!("json_name = {}", quote(json_name)));
        }
        let comments = self.format_comments(path);
        format!(
            "{comments}{label}{kind} {} = {}{};\n",
            field.name(),
            field.number(),
            format_bracketed_options(&options)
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

    fn format_enum(&self, one: &EnumDescriptorProto, path: &[i32]) -> String {
        let mut body = format_reserved(
            one.reserved_range
                .iter()
                .map(|range| format_range(range.start(), range.end().saturating_add(1)))
                .collect(),
            &one.reserved_name,
        );
        body.push_str(&option_lines(
            one.options.as_ref(),
            "google.protobuf.EnumOptions",
            |o| &o.uninterpreted_option,
        ));
        for (index, value) in one.value.iter().enumerate() {
            let comments =
                self.format_comments(&[path, &[tag::ENUM_VALUE_TAG, index as i32]].concat());
            let options = format_options(
                value.options.as_ref(),
                "google.protobuf.EnumValueOptions",
                |o| &o.uninterpreted_option,
            );
            body.push_str(&format!(
                "{comments}{} = {}{};\n",
                value.name(),
                value.number(),
                format_bracketed_options(&options)
            ));
        }
        format!(
            "{}{}",
            self.format_comments(path),
            format_block(&format!("enum {}", one.name()), &[body])
        )
    }

    fn format_extensions(&self, extensions: &[FieldDescriptorProto]) -> String {
        let mut by_type: Vec<(&str, String)> = Vec::new();
        for field in extensions {
            let text = self.format_field(field, &DescriptorProto::default(), &[]);
            match by_type
                .last_mut()
                .filter(|(extended, _)| *extended == field.extendee())
            {
                Some((_, fields)) => fields.push_str(&text),
                None => by_type.push((field.extendee(), text)),
            }
        }
        by_type
            .into_iter()
            .map(|(extended, fields)| format_block(&format!("extend {extended}"), &[fields]))
            .collect()
    }

    fn format_service(&self, service: &ServiceDescriptorProto, path: &[i32]) -> String {
        let stream = |is_stream: bool| if is_stream { "stream " } else { "" };
        let mut methods = String::new();
        for (index, method) in service.method.iter().enumerate() {
            let comments = self.format_comments(&[path, &[tag::METHOD_TAG, index as i32]].concat());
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
            methods.push_str(&format!(
                "{comments}rpc {} ({}{}) returns ({}{}){body};\n",
                method.name(),
                stream(method.client_streaming()),
                method.input_type(),
                stream(method.server_streaming()),
                method.output_type(),
            ));
        }
        let options = option_lines(
            service.options.as_ref(),
            "google.protobuf.ServiceOptions",
            |o| &o.uninterpreted_option,
        );
        format!(
            "{}{}",
            self.format_comments(path),
            format_block(&format!("service {}", service.name()), &[options, methods])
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
        match c {
            '_' => is_next_upper = true,
            c if std::mem::take(&mut is_next_upper) => out.push(c.to_ascii_uppercase()),
            c => out.push(c),
        }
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
    let written = raw(options).iter().map(format_source_option);
    let kind = DescriptorPool::global().get_message_by_name(kind);
    let known =
        kind.and_then(|kind| DynamicMessage::decode(kind, options.encode_to_vec().as_slice()).ok());
    let known = known
        .iter()
        .flat_map(DynamicMessage::fields)
        .filter(|(field, _)| field.name() != "uninterpreted_option");
    let format_field = |(field, value): (prost_reflect::FieldDescriptor, &Value)| {
        let value = match (value, field.kind()) {
            (Value::String(text), _) => quote(text),
            (Value::EnumNumber(number), prost_reflect::Kind::Enum(kind)) => kind
                .get_value(*number)
                .map_or(number.to_string(), |value| value.name().to_owned()),
            (value, _) => value.to_string(),
        };
        format!("{} = {value}", field.name())
    };
    written.chain(known.map(format_field)).collect()
}

fn format_source_option(option: &UninterpretedOption) -> String {
    let part = |part: &prost_types::uninterpreted_option::NamePart| match part.is_extension {
        true => format!("({})", part.name_part),
        false => part.name_part.clone(),
    };
    let name: Vec<String> = option.name.iter().map(part).collect();
    let value = match option {
        UninterpretedOption {
            identifier_value: Some(value),
            ..
        } => value.clone(),
        UninterpretedOption {
            string_value: Some(value),
            ..
        } => quote(&String::from_utf8_lossy(value)),
        UninterpretedOption {
            positive_int_value: Some(value),
            ..
        } => value.to_string(),
        UninterpretedOption {
            negative_int_value: Some(value),
            ..
        } => value.to_string(),
        UninterpretedOption {
            double_value: Some(value),
            ..
        } => value.to_string(),
        UninterpretedOption {
            aggregate_value, ..
        } => {
            format!(
                "{{\n{}}}",
                indent(&format!(
                    "{}\n",
                    aggregate_value.as_deref().unwrap_or_default()
                ))
            )
        }
    };
    format!("{} = {value}", name.join("."))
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
