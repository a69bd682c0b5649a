//! Schema files: a single schema to register, or a registry export with one schema per line.

use super::to_failure;
use clap::Args;
use cli_common::output::{Failure, print_json_line};
use schema_formats::SchemaType;
use schema_formats::registry::{ListFilter, NewSchema, Reference, RegistryChange, RegistryState};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};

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

fn parse_schema_type(text: &str) -> Result<SchemaType, String> {
    SchemaType::from_name(&text.to_ascii_uppercase())
        .ok_or_else(|| "expected avro, json or protobuf".to_owned())
}

fn parse_reference(text: &str) -> Result<Reference, String> {
    let (name, subject) = text
        .split_once('=')
        .ok_or("expected NAME=SUBJECT[:VERSION]")?;
    let (subject, version) = match subject
        .rsplit_once(':')
        .map(|(subject, version)| (subject, version.parse()))
    {
        Some((subject, Ok(version))) => (subject, version),
        _ => (subject, -1),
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
    let by_name = match file.extension().and_then(|extension| extension.to_str()) {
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
    Ok(NewSchema {
        text: read_text(file)?,
        kind: Some(kind.name().to_owned()),
        references,
        ..NewSchema::default()
    })
}

fn read_text(file: &Path) -> Result<String, Failure> {
    let mut text = String::new();
    let read = match file.as_os_str() == "-" {
        true => std::io::stdin().read_to_string(&mut text).map(drop),
        false => std::fs::read_to_string(file).map(|read| text = read),
    };
    read.map(|()| text)
        .map_err(|error| Failure::msg(format!("cannot read {}: {error}", file.display())))
}

/// Prints all schemas in dependency order, referenced schemas first.
pub(super) fn export(state: &RegistryState, prefix: Option<String>) -> Result<(), Failure> {
    let all = state.schemas_json(&ListFilter {
        prefix,
        ..ListFilter::default()
    });
    let mut left: Vec<&Value> = all.as_array().into_iter().flatten().collect();
    let subject_version = |json: &Value| (json["subject"].to_string(), json["version"].to_string());
    let mut waiting: BTreeSet<_> = left.iter().map(|json| subject_version(json)).collect();
    while !left.is_empty() {
        let is_ready = |json: &&Value| {
            let references = json["references"].as_array().into_iter().flatten();
            references
                .map(subject_version)
                .all(|reference| !waiting.contains(&reference))
        };
        let (ready, later): (Vec<&Value>, Vec<&Value>) = left.into_iter().partition(is_ready);
        if ready.is_empty() {
            return Err(Failure::msg("the schemas have circular references"));
        }
        for schema in ready {
            waiting.remove(&subject_version(schema));
            let mut schema = schema.clone();
            if let Some(fields) = schema.as_object_mut() {
                ["guid", "ts", "deleted"]
                    .iter()
                    .for_each(|name| drop(fields.shift_remove(*name)));
            }
            print_json_line(&schema)?;
        }
        left = later;
    }
    Ok(())
}

/// Reads a file written by `thalweg schema export` and returns the registry changes that register its schemas. The
/// changes put each subject in IMPORT mode while its schemas are registered.
pub(super) fn read_exported_schemas(file: &Path) -> Result<Vec<RegistryChange>, Failure> {
    let text = read_text(file)?;
    let mut changes = Vec::new();
    let mut subjects = BTreeSet::new();
    for (number, line) in (1..)
        .zip(text.lines())
        .filter(|(_, line)| !line.trim().is_empty())
    {
        let invalid = |reason: String| {
            Failure::msg(format!(
                "line {number} is not a valid exported schema: {reason}"
            ))
        };
        let json: Value = serde_json::from_str(line).map_err(|error| invalid(error.to_string()))?;
        let subject = json["subject"]
            .as_str()
            .ok_or_else(|| invalid("missing subject".to_owned()))?
            .to_owned();
        let schema = NewSchema::from_json(&json).map_err(to_failure)?;
        if schema.id.is_none() || schema.version.is_none() {
            return Err(invalid("missing id or version".to_owned()));
        }
        if subjects.insert(subject.clone()) {
            let mode = "IMPORT".to_owned();
            changes.push(RegistryChange::SetMode {
                subject: Some(subject.clone()),
                mode,
                force: false,
            });
        }
        changes.push(RegistryChange::Register {
            subject,
            schema,
            normalize: false,
        });
    }
    changes.extend(
        subjects
            .into_iter()
            .map(|subject| RegistryChange::DeleteMode {
                subject: Some(subject),
            }),
    );
    Ok(changes)
}
