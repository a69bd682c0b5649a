//! Generates the code that lets callers inspect the error codes in any response, including those in nested structs.

use super::model::{Field, Message, MessageKind, Struct, Type};
use super::names;
use std::fmt::Write;

/// Generates the code that inspects the error codes in one struct of a response. The top-level struct gets a `Response`
/// implementation, and a nested struct gets a helper method.
pub(super) fn emit_response_impl(out: &mut String, message: &Message, s: &Struct) {
    if message.kind != MessageKind::Response {
        return;
    }
    let is_message = s.name == message.name;
    if !is_message && !has_error_code(message, &s.name) {
        return;
    }
    let lifetime = if message.struct_borrows_input(&s.name) {
        "<'_>"
    } else {
        ""
    };
    let terms: Vec<String> = s
        .fields
        .iter()
        .filter_map(|field| error_check_expr(message, field))
        .collect();
    let (body, is) = if terms.is_empty() {
        ("false".to_owned(), "_is")
    } else {
        (terms.join(" || "), "is")
    };
    let (head, visible) = if is_message {
        (format!("Response for {}", s.name), "")
    } else {
        (s.name.clone(), "pub(crate) ")
    };
    let _ = writeln!(
        out,
        "impl {head}{lifetime} {{
            #[inline]
            {visible}fn has_error_matching(&self, {is}: impl Fn(i16) -> bool + Copy) -> bool {{
                {body}
            }}
        }}\n"
    );
}

/// Returns whether the field is an error code.
pub(super) fn is_code(field: &Field) -> bool {
    matches!(&*field.name, "ErrorCode" | "PartitionErrorCode") && field.kind == Type::Int16
}

/// Returns whether a struct has an error code, directly or in a nested struct.
pub(super) fn has_error_code(message: &Message, name: &str) -> bool {
    message.find_struct(name).fields.iter().any(|field| {
        is_code(field)
            || inner_struct_name(&field.kind).is_some_and(|name| has_error_code(message, name))
    })
}

/// Returns the struct name of a field's type or of its array elements.
pub(super) fn inner_struct_name(kind: &Type) -> Option<&str> {
    match kind {
        Type::Struct(name) => Some(name),
        Type::Array(element) => inner_struct_name(element),
        _ => None,
    }
}

fn error_check_expr(message: &Message, field: &Field) -> Option<String> {
    let name = names::field_identifier(&field.name);
    if is_code(field) {
        return Some(format!("is(self.{name})"));
    }
    inner_struct_name(&field.kind).filter(|name| has_error_code(message, name))?;
    let is_array = matches!(field.kind, Type::Array(_));
    Some(match (is_array, field.is_option()) {
        (true, true) => {
            format!("self.{name}.iter().flatten().any(|value| value.has_error_matching(is))")
        }
        (false, true) | (true, false) => {
            format!("self.{name}.iter().any(|value| value.has_error_matching(is))")
        }
        (false, false) => format!("self.{name}.has_error_matching(is)"),
    })
}
