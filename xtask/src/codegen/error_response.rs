//! Generates the code that builds an error response for a whole request. If the response has a top-level error field,
//! the error goes there. Otherwise it is repeated for each resource, such as a topic or partition, that the request
//! names. Request and response elements are matched by their identifying fields; see [`RESOURCE_ID_FIELD_NAMES`].

use super::emit::version_condition;
use super::errors::{has_error_code, inner_struct_name, is_code};
use super::model::{Field, Message, Struct, Type, Versions};
use super::names;
use std::fmt::Write;

/// The names of the fields that identify a resource, such as a topic or partition. Each row lists the names that
/// different requests and responses use for the same identifier.
const RESOURCE_ID_FIELD_NAMES: &[&[&str]] = &[
    &[
        "Partition",
        "Partitions",
        "PartitionIndex",
        "PartitionIndexes",
        "PartitionId",
        "Index",
    ],
    &["Name", "Topic", "TopicName", "TopicNames", "User"],
    &["TopicId"],
    &["GroupId", "GroupIds", "Groups", "GroupsNames"],
    &["TransactionalId", "TransactionalIds"],
    &["ProducerId"],
    &["ResourceType"],
    &["ResourceName"],
    &["EntityType"],
    &["EntityName"],
    &["Key", "CoordinatorKeys"],
];

/// The offset and ID fields that Kafka sets to -1 in an error response, although their schema default is not -1.
const FIELDS_MINUS_ONE_ON_ERROR: &[&str] = &[
    "BaseOffset",
    "CommittedOffset",
    "HighWatermark",
    "LastStableOffset",
    "LowWatermark",
    "ProducerId",
    "ProducerEpoch",
];

/// The field that lists partitions to remove from a fetch session. They get no entry in the response.
const FORGOTTEN_TOPICS_FIELD: &str = "ForgottenTopicsData";

/// Generates `FromApiError` for a response that has a top-level error code in every version.
pub(super) fn emit_top_level_error_impl(out: &mut String, response: &Message) {
    let top = response.find_struct(&response.name);
    if !has_top_level_error(response) {
        return;
    }
    let lifetime = if response.struct_borrows_input(&top.name) {
        "<'_>"
    } else {
        ""
    };
    let set = emit_field_assignments(error_field_values(top, response.versions));
    let _ = writeln!(
        out,
        "impl crate::wire::FromApiError for {}{lifetime} {{
            fn from_error(error: &types::ApiError) -> Self {{
                let mut response = Self::default();
                {set}response
            }}
        }}\n",
        top.name
    );
}

fn has_top_level_error(response: &Message) -> bool {
    let code = response
        .find_struct(&response.name)
        .fields
        .iter()
        .find(|field| is_code(field));
    code.is_some_and(|code| version_condition(code.versions, response.versions).is_none())
}

fn emit_field_assignments(fields: Vec<(String, String)>) -> String {
    fields
        .into_iter()
        .map(|(name, value)| format!("response.{name} = {value};\n"))
        .collect()
}

/// Generates `Request::error_response` for one request.
pub(super) fn emit_error_response_method(request: &Message, response: &Message) -> String {
    let module = names::to_snake_case(&response.name);
    let top = response.find_struct(&response.name);
    let body = if has_top_level_error(response) {
        "crate::wire::FromApiError::from_error(error)".to_owned()
    } else {
        let emitter = ErrorResponseEmitter {
            request,
            response,
            module: &module,
        };
        let assignments = emit_field_assignments(emitter.error_array_assignments(
            top,
            request.find_struct(&request.name),
            "self",
        ));
        let set = emit_field_assignments(error_field_values(top, response.versions));
        let top_level = top.fields.iter().find(|field| is_code(field));
        let top_level =
            match top_level.and_then(|code| version_condition(code.versions, response.versions)) {
                None => String::new(),
                Some(when) if assignments.is_empty() => format!("if {when} {{ {set} }}\n"),
                Some(when) => format!("if {when} {{ {set} return response; }}\n"),
            };
        format!(
            "let mut response = super::{module}::{}::default();\n{top_level}{assignments}response",
            response.name
        )
    };
    let version = if body.contains("version ") || body.contains("&version") {
        "version"
    } else {
        "_version"
    };
    format!(
        "fn error_response(&self, {version}: i16, error: &types::ApiError) -> Self::Response<'static> {{
            {body}
        }}\n"
    )
}

/// Returns the name and value expression of each field that an error response sets in the struct `s`, such as the error
/// code and error message.
fn error_field_values(s: &Struct, known: Versions) -> Vec<(String, String)> {
    let known = known.intersect(s.versions);
    let code = s.fields.iter().filter(|field| is_code(field));
    let mut fields: Vec<_> = code
        .map(|field| {
            (
                names::field_identifier(&field.name),
                "error.code.code()".to_owned(),
            )
        })
        .collect();
    if fields.is_empty() {
        return fields;
    }
    let nowhere = s.fields.iter().filter(|field| {
        FIELDS_MINUS_ONE_ON_ERROR.contains(&&*field.name) && field.default.is_none()
    });
    fields.extend(nowhere.map(|field| (names::field_identifier(&field.name), "-1".to_owned())));
    if let Some(message) = s.fields.iter().find(|field| field.name == "ErrorMessage") {
        let text = "error.message.clone()";
        let value = match version_condition(message.versions, known).filter(|_| !message.ignorable)
        {
            Some(when) => format!("({when}).then(|| {text})"),
            None if message.is_option() => format!("Some({text})"),
            None => text.to_owned(),
        };
        fields.push((names::field_identifier(&message.name), value));
    }
    fields
}

struct ErrorResponseEmitter<'m> {
    request: &'m Message,
    response: &'m Message,
    module: &'m str,
}

impl ErrorResponseEmitter<'_> {
    /// Generates the values of the array fields in the response struct `s` whose elements contain an error code. Each
    /// generated array has one element per resource (such as a topic or partition) named in the request struct
    /// `requested`. Returns each field's name together with its generated code.
    fn error_array_assignments(
        &self,
        s: &Struct,
        requested: &Struct,
        path: &str,
    ) -> Vec<(String, String)> {
        let arrays = s.fields.iter().filter_map(|field| {
            let element =
                inner_struct_name(&field.kind).filter(|_| matches!(field.kind, Type::Array(_)))?;
            if !has_error_code(self.response, element) {
                return None;
            }
            let value = self.array_expr(self.response.find_struct(element), requested, path)?;
            let value = if field.is_option() {
                format!("Some({value})")
            } else {
                value
            };
            Some((names::field_identifier(&field.name), value))
        });
        arrays.collect()
    }

    /// Generates the code that builds an array of `element` structs for an error response. The array has one element
    /// per resource (such as a topic or partition) named in the request struct `requested`. Returns `None` if
    /// `requested` names no resources of that kind.
    fn array_expr(&self, element: &Struct, requested: &Struct, path: &str) -> Option<String> {
        let arrays = || {
            requested
                .fields
                .iter()
                .filter(|field| field.name != FORGOTTEN_TOPICS_FIELD)
        };
        let mut sources: Vec<_> = arrays()
            .filter_map(|source| self.items_iter_expr(element, source, path))
            .collect();
        if sources.is_empty() {
            // No top-level array of the request names these resources, so search the nested arrays. For example, a
            // request may list topics inside each log directory.
            sources = arrays()
                .filter_map(|source| self.nested_items_iter_expr(element, source, path))
                .collect();
        }
        let (first, more) = sources.split_first()?;
        let more: String = more
            .iter()
            .map(|items| format!(".chain({items})"))
            .collect();
        Some(format!("{first}{more}.collect()"))
    }

    /// Generates an iterator expression that turns each element of the request array `source` into an `element` struct
    /// of the response. Returns `None` if `source` and `element` describe different kinds of resources, such as topics
    /// and partitions.
    fn items_iter_expr(&self, element: &Struct, source: &Field, path: &str) -> Option<String> {
        let Type::Array(kind) = &source.kind else {
            return None;
        };
        let value = match &**kind {
            Type::Struct(name) => self.element_expr(element, self.request.find_struct(name))?,
            _ => {
                let named = element
                    .fields
                    .iter()
                    .find(|field| is_same_identifier(field, source))?;
                self.struct_literal(
                    element,
                    vec![(
                        names::field_identifier(&named.name),
                        conversion_expr(named, "asked", false),
                    )],
                )
            }
        };
        let binding = if value.contains("asked") {
            "asked"
        } else {
            "_"
        };
        Some(format!(
            "{}.map(|{binding}| {value})",
            iter_expr(source, path)
        ))
    }

    fn nested_items_iter_expr(
        &self,
        element: &Struct,
        source: &Field,
        path: &str,
    ) -> Option<String> {
        let Type::Array(kind) = &source.kind else {
            return None;
        };
        let Type::Struct(name) = &**kind else {
            return None;
        };
        let below = self
            .request
            .find_struct(name)
            .fields
            .iter()
            .find_map(|field| self.items_iter_expr(element, field, "asked"))?;
        Some(format!(
            "{}.flat_map(|asked| {below})",
            iter_expr(source, path)
        ))
    }

    /// Generates the code that builds the response struct `element` from the request struct `requested`. Returns `None`
    /// if the two structs describe different kinds of resources, such as topics and partitions.
    fn element_expr(&self, element: &Struct, requested: &Struct) -> Option<String> {
        let names_of = |field: &&Field| !is_code(field) && field.name != "ErrorMessage";
        let is_plain = |field: &&Field| !matches!(field.kind, Type::Array(_) | Type::Struct(_));
        let pairs = element.fields.iter().filter_map(|field| {
            Some((
                field,
                requested
                    .fields
                    .iter()
                    .find(|f| is_same_identifier(field, f))?,
            ))
        });
        let mut fields: Vec<_> = pairs
            .filter(|(_, source)| !matches!(source.kind, Type::Array(_)))
            .map(|(field, source)| {
                let path = format!("asked.{}", names::field_identifier(&source.name));
                (
                    names::field_identifier(&field.name),
                    conversion_expr(field, &path, source.is_option()),
                )
            })
            .collect();
        if fields.is_empty()
            && element
                .fields
                .iter()
                .filter(names_of)
                .any(|field| is_plain(&field))
        {
            return None;
        }
        fields.extend(self.copy_nested_identifiers(element, requested));
        if !element.fields.iter().any(is_code) {
            fields.extend(self.error_array_assignments(element, requested, "asked"));
        }
        Some(self.struct_literal(element, fields))
    }

    /// Returns the code that copies compound identifiers, such as the user and client of a quota entity, from the
    /// request to the response.
    fn copy_nested_identifiers(
        &self,
        element: &Struct,
        requested: &Struct,
    ) -> Vec<(String, String)> {
        let arrays = element.fields.iter().filter_map(|field| {
            let to = self.response.find_struct(inner_struct_name(&field.kind)?);
            let source = requested
                .fields
                .iter()
                .find(|source| source.name == field.name)?;
            let from = self.request.find_struct(inner_struct_name(&source.kind)?);
            let all_named = to.fields.iter().all(|field| {
                from.fields
                    .iter()
                    .any(|source| is_same_identifier(field, source))
            });
            let value = self.element_expr(to, from).filter(|_| all_named)?;
            let name = names::field_identifier(&field.name);
            Some((
                name,
                format!(
                    "asked.{}.iter().map(|asked| {value}).collect()",
                    names::field_identifier(&source.name)
                ),
            ))
        });
        arrays.collect()
    }

    /// Generates a struct literal for `s`. The literal sets the given `fields`, and also the error fields if the struct
    /// has any. All other fields get their defaults.
    fn struct_literal(&self, s: &Struct, mut fields: Vec<(String, String)>) -> String {
        fields.extend(error_field_values(s, self.response.versions));
        let all = s.fields.len() + usize::from(!self.response.flexible.is_empty());
        let rest = if fields.len() < all {
            "..Default::default()"
        } else {
            ""
        };
        let fields: String = fields
            .into_iter()
            .map(|(name, value)| format!("{name}: {value}, "))
            .collect();
        format!("super::{}::{} {{ {fields}{rest} }}", self.module, s.name)
    }
}

fn iter_expr(source: &Field, path: &str) -> String {
    let flat = if source.is_option() { ".flatten()" } else { "" };
    format!(
        "{path}.{}.iter(){flat}",
        names::field_identifier(&source.name)
    )
}

/// Returns whether a response field identifies the same thing as a request field.
fn is_same_identifier(field: &Field, source: &Field) -> bool {
    let plain = match &source.kind {
        Type::Array(element) => element,
        other => other,
    };
    *plain == field.kind
        && RESOURCE_ID_FIELD_NAMES.iter().any(|names| {
            [&field.name, &source.name]
                .iter()
                .all(|n| names.contains(&n.as_str()))
        })
}

/// Returns an expression that converts the value at `path` to the type of `field`.
fn conversion_expr(field: &Field, path: &str, is_option: bool) -> String {
    match (field.kind == Type::String, is_option, field.is_option()) {
        (true, true, true) => format!("{path}.as_ref().map(|name| Cow::Owned(name.to_string()))"),
        (true, true, false) => {
            format!("Cow::Owned({path}.as_deref().unwrap_or_default().to_owned())")
        }
        (true, false, true) => format!("Some(Cow::Owned({path}.to_string()))"),
        (true, false, false) => format!("Cow::Owned({path}.to_string())"),
        (false, ..) if path == "asked" => "*asked".to_owned(),
        (false, ..) => path.to_owned(),
    }
}
