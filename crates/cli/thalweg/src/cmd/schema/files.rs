//! Schema files: a single schema to register, or a registry export with one schema per line.

use crate::cmd::schema::backend::to_failure;
use crate::invalid_value::InvalidValue;
use clap::Args;
use cli_common::output::{Failure, print_json_line};
use regex::Regex;
use schema_formats::SchemaType;
use schema_formats::registry::{ListFilter, NewSchema, Reference, RegistryChange, RegistryState};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};

/// The version of a reference that stands for the subject's latest version.
const LATEST_VERSION: i32 = -1;

/// A schema file to register or check.
#[derive(Args, Clone)]
pub(crate) struct SchemaFileArgs {
    /// The subject: TOPIC-value or TOPIC-key
    pub(super) subject: String,
    /// Schema file; `-` for standard input
    file: PathBuf,
    /// Schema format [default: by file extension: .avsc, .json or .proto]
    #[arg(long = "type", short = 't', value_parser = parse_schema_type, value_name = "avro|json|protobuf")]
    kind: Option<SchemaType>,
    /// A schema reference; may be repeated
    #[arg(long, short, value_parser = parse_reference, value_name = "NAME=SUBJECT[:VERSION]")]
    reference: Vec<Reference>,
    /// Normalize the schema first, so that differences in ordering that do not affect its meaning are ignored
    #[arg(long)]
    pub(super) normalize: bool,
}

fn parse_schema_type(text: &str) -> Result<SchemaType, InvalidValue> {
    SchemaType::from_name(&text.to_ascii_uppercase()).ok_or(InvalidValue::SchemaType)
}

fn parse_reference(text: &str) -> Result<Reference, InvalidValue> {
    let (name, subject) = text.split_once('=').ok_or(InvalidValue::SchemaReference)?;

    let (subject, version) = if let Some((subject, version)) = subject.rsplit_once(':')
        && let Ok(version) = version.parse()
    {
        (subject, version)
    } else {
        (subject, LATEST_VERSION)
    };

    Ok(Reference {
        name: name.to_owned(),
        subject: subject.to_owned(),
        version,
    })
}

impl SchemaFileArgs {
    /// Returns the schema's subject and the subjects that it references.
    pub(super) fn subjects(&self) -> Vec<String> {
        self.reference
            .iter()
            .map(|reference| &reference.subject)
            .chain([&self.subject])
            .cloned()
            .collect()
    }

    pub(super) fn read(&self) -> Result<NewSchema, Failure> {
        read_schema(&self.file, self.kind, self.reference.clone())
    }
}

/// Reads a schema file, inferring the format from its extension if `kind` is `None`.
pub(super) fn read_schema(
    file: &Path,
    kind: Option<SchemaType>,
    references: Vec<Reference>,
) -> Result<NewSchema, Failure> {
    let extension = file
        .extension()
        .map(|extension| extension.to_string_lossy().to_ascii_lowercase());
    let by_name = match extension.as_deref() {
        Some("avsc") => Some(SchemaType::Avro),
        Some("json") => Some(SchemaType::Json),
        Some("proto") => Some(SchemaType::Protobuf),
        _ => None,
    };
    let kind = kind.or(by_name).ok_or_else(|| {
        Failure::msg(format!(
            "cannot infer the schema format from the file name {}: add --type avro, json or protobuf",
            file.display()
        ))
    })?;

    let without_comments = match kind {
        SchemaType::Avro | SchemaType::Protobuf => without_c_comments,
        SchemaType::Json => str::to_owned,
    };
    Ok(NewSchema {
        text: read_text(file, without_comments)?,
        kind: Some(kind.name().to_owned()),
        references,
        ..NewSchema::default()
    })
}

fn read_text(file: &Path, without_comments: fn(&str) -> String) -> Result<String, Failure> {
    let bytes = if file.as_os_str() == "-" {
        let mut bytes = Vec::new();
        std::io::stdin().read_to_end(&mut bytes).map(|_| bytes)
    } else {
        std::fs::read(file)
    };

    bytes
        .and_then(|bytes| Ok(text_file::decode_commented(&bytes, without_comments)?))
        .map_err(|error| Failure::msg(format!("cannot read {}: {error}", file.display())))
}

/// Removes the `//` and `/* */` comments outside string literals.
fn without_c_comments(text: &str) -> String {
    let string_or_comment = r#"("(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*')|//.*|/\*(?s:.*?)\*/"#;
    let pattern = Regex::new(string_or_comment).expect("the pattern is valid");
    pattern.replace_all(text, "$1").into_owned()
}

/// Prints all schemas in dependency order, referenced schemas first.
pub(super) fn export(state: &RegistryState, prefix: Option<String>) -> Result<(), Failure> {
    let all = state.schemas_json(&ListFilter {
        prefix,
        ..ListFilter::default()
    });
    let mut remaining: Vec<&Value> = all.as_array().into_iter().flatten().collect();
    let mut unprinted: BTreeSet<_> = remaining.iter().copied().map(subject_version).collect();

    while !remaining.is_empty() {
        let (blocked, ready): (Vec<&Value>, Vec<&Value>) = remaining
            .into_iter()
            .partition(|schema| references_any(schema, &unprinted));
        if ready.is_empty() {
            return Err(Failure::msg("the schemas have circular references"));
        }

        for schema in ready {
            unprinted.remove(&subject_version(schema));
            print_json_line(&exported_form(schema))?;
        }
        remaining = blocked;
    }
    Ok(())
}

/// Returns the subject and version of a schema or of a reference.
fn subject_version(json: &Value) -> (String, String) {
    (json["subject"].to_string(), json["version"].to_string())
}

fn references_any(schema: &Value, versions: &BTreeSet<(String, String)>) -> bool {
    let mut references = schema["references"].as_array().into_iter().flatten();
    references.any(|reference| versions.contains(&subject_version(reference)))
}

fn exported_form(schema: &Value) -> Value {
    let mut schema = schema.clone();
    if let Some(fields) = schema.as_object_mut() {
        for name in ["guid", "ts", "deleted"] {
            fields.shift_remove(name);
        }
    }
    schema
}

/// Reads a file written by `thalweg schema export` and returns the registry changes that register its schemas. The
/// changes put each subject in IMPORT mode while its schemas are registered.
pub(super) fn read_exported_schemas(file: &Path) -> Result<Vec<RegistryChange>, Failure> {
    let text = read_text(file, str::to_owned)?;
    let mut changes = Vec::new();
    let mut subjects = BTreeSet::new();

    for (number, line) in (1..).zip(text.lines()) {
        if line.trim().is_empty() {
            continue;
        }
        let (subject, schema) = parse_exported_schema(number, line)?;

        let is_new_subject = subjects.insert(subject.clone());
        if is_new_subject {
            // Only IMPORT mode lets a schema keep its ID and version.
            changes.push(RegistryChange::SetMode {
                subject: Some(subject.clone()),
                mode: "IMPORT".to_owned(),
                force: false,
            });
        }
        changes.push(RegistryChange::Register {
            subject,
            schema,
            normalize: false,
        });
    }

    for subject in subjects {
        changes.push(RegistryChange::DeleteMode {
            subject: Some(subject),
        });
    }
    Ok(changes)
}

/// Parses line `number` of an export. Returns the subject and the schema.
fn parse_exported_schema(number: usize, line: &str) -> Result<(String, NewSchema), Failure> {
    let invalid = |reason: &str| {
        Failure::msg(format!(
            "line {number} is not a valid exported schema: {reason}"
        ))
    };

    let json: Value = serde_json::from_str(line).map_err(|error| invalid(&error.to_string()))?;
    let subject = json["subject"]
        .as_str()
        .ok_or_else(|| invalid("missing subject"))?;
    let schema = NewSchema::from_json(&json).map_err(to_failure)?;
    if schema.id.is_none() || schema.version.is_none() {
        return Err(invalid("missing id or version"));
    }

    Ok((subject.to_owned(), schema))
}

#[cfg(test)]
mod tests {
    use super::without_c_comments;

    #[test]
    fn only_comments_outside_strings_are_removed() {
        let text = "a /* it's\n\" */ = \"x\\\"//y\" // z\n'/*' b";
        assert_eq!(without_c_comments(text), "a  = \"x\\\"//y\" \n'/*' b");
    }
}
