//! `thalweg schema`: manages the schemas in a cluster's schema registry.
//!
//! The commands use the registry at `schema.registry.url` in the client config. Without one, they read and write the
//! `_schemas` topic directly, which works with any registry that stores schemas there, or with no registry running.

mod backend;
mod diff;
mod files;
pub(crate) mod records;

use crate::invalid_value::InvalidValue;
pub(crate) use backend::write_registry_change;
use backend::{Backend, to_failure};
use clap::Subcommand;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure, print_line};
use files::SchemaFileArgs;
use schema_formats::registry::{
    ListFilter, RegistryChange, RegistryState, SchemaTextFormat, VersionSelector,
};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

#[derive(Subcommand)]
pub(crate) enum SchemaCommand {
    /// List subjects with their versions
    #[command(alias = "ls", after_help = examples!("thalweg schema list", "thalweg schema list rides -o json"))]
    List {
        /// Only subjects with this prefix
        prefix: Option<String>,
        /// Include deleted versions
        #[arg(long)]
        deleted: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Print a schema
    #[command(alias = "get", after_help = examples!("thalweg schema show rides-value", "thalweg schema show --id 1"))]
    Show {
        /// The subject
        #[arg(required_unless_present = "id")]
        subject: Option<String>,
        /// The version
        #[arg(default_value = "latest", value_parser = parse_version_selector, value_name = "VERSION")]
        which: VersionSelector,
        /// Show the schema with this ID instead
        #[arg(long, conflicts_with = "subject")]
        id: Option<i32>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Register a file as the next version of a subject
    #[command(alias = "create", after_help = examples!("thalweg schema register rides-value ride.avsc"))]
    Register {
        #[command(flatten)]
        source: SchemaFileArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Check whether a schema file can be registered as a subject's next version; if it is incompatible, explain why
    /// and exit with status 1
    #[command(alias = "test", after_help = examples!("thalweg schema check rides-value ride.avsc"))]
    Check {
        #[command(flatten)]
        source: SchemaFileArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Compare two versions of a subject
    #[command(after_help = examples!("thalweg schema diff rides-value", "thalweg schema diff rides-value 1 latest"))]
    Diff {
        /// The subject
        subject: String,
        /// The older version [default: the previous one]
        #[arg(value_parser = parse_version_selector)]
        old: Option<VersionSelector>,
        /// The newer version
        #[arg(default_value = "latest", value_parser = parse_version_selector)]
        new: VersionSelector,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show or set the compatibility level of a subject, or of all subjects
    #[command(after_help = examples!(
        "thalweg schema compatibility",
        "thalweg schema compatibility rides-value full_transitive",
    ))]
    Compatibility {
        /// The subject
        subject: Option<String>,
        /// The compatibility level: NONE, BACKWARD, BACKWARD_TRANSITIVE, FORWARD, FORWARD_TRANSITIVE, FULL or
        /// FULL_TRANSITIVE
        level: Option<String>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Delete a subject or one of its versions; records written with a deleted schema stay readable until the schema is
    /// permanently deleted
    #[command(alias = "rm", after_help = examples!("thalweg schema delete rides-value latest", "thalweg schema delete rides-value"))]
    Delete {
        /// The subject
        subject: String,
        /// Only this version
        #[arg(value_parser = parse_version_selector, value_name = "VERSION")]
        which: Option<VersionSelector>,
        /// Permanently delete what was already soft-deleted
        #[arg(long)]
        permanent: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Print schemas with their IDs and versions, one per line
    #[command(after_help = examples!("thalweg schema export > schemas.json"))]
    Export {
        /// Only subjects with this prefix
        prefix: Option<String>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Import the output of `thalweg schema export` into empty subjects, keeping schema IDs and versions
    #[command(after_help = examples!("thalweg schema export copies | thalweg schema import"))]
    Import {
        /// Input file; `-` for standard input
        #[arg(default_value = "-")]
        file: PathBuf,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

impl SchemaCommand {
    pub(crate) fn connection(&self) -> &ConnectionArgs {
        match self {
            SchemaCommand::List { connection, .. }
            | SchemaCommand::Show { connection, .. }
            | SchemaCommand::Register { connection, .. }
            | SchemaCommand::Check { connection, .. }
            | SchemaCommand::Diff { connection, .. }
            | SchemaCommand::Compatibility { connection, .. }
            | SchemaCommand::Delete { connection, .. }
            | SchemaCommand::Export { connection, .. }
            | SchemaCommand::Import { connection, .. } => connection,
        }
    }
}

fn parse_version_selector(text: &str) -> Result<VersionSelector, InvalidValue> {
    VersionSelector::parse(text).map_err(InvalidValue::SchemaVersion)
}

pub(crate) async fn run(command: SchemaCommand) -> Result<(), Failure> {
    let registry = Backend::connect(command.connection()).await?;
    let format = command.connection().output;

    match command {
        SchemaCommand::List {
            prefix, deleted, ..
        } => list_subjects(&registry, prefix, deleted, format).await,
        SchemaCommand::Show {
            subject, which, id, ..
        } => show_schema(&registry, subject, which, id, format).await,
        SchemaCommand::Register { source, .. } => register_schema(&registry, &source, format).await,
        SchemaCommand::Check { source, .. } => {
            let state = registry.load_subjects(source.subjects()).await?;
            check_compatibility(&state, &source, format)
        }
        SchemaCommand::Diff {
            subject, old, new, ..
        } => {
            let state = registry.load_subjects(vec![subject.clone()]).await?;
            diff::run(&state, &subject, old, new, format)
        }
        SchemaCommand::Compatibility { subject, level, .. } => {
            get_or_set_compatibility(&registry, subject, level, format).await
        }
        SchemaCommand::Delete {
            subject,
            which,
            permanent,
            ..
        } => delete(&registry, &subject, which, permanent, format).await,
        SchemaCommand::Export { prefix, .. } => files::export(&registry.load().await?, prefix),
        SchemaCommand::Import { file, .. } => import(&registry, &file, format).await,
    }
}

/// Prints the schema with the ID `id`, or else a version of `subject`.
async fn show_schema(
    registry: &Backend,
    subject: Option<String>,
    selector: VersionSelector,
    id: Option<i32>,
    format: OutputFormat,
) -> Result<(), Failure> {
    let state = match id {
        Some(id) => registry.load_id(id).await?,
        None => {
            registry
                .load_subjects(subject.iter().cloned().collect())
                .await?
        }
    };

    let version = match id {
        Some(id) => state.schema_by_id(id, None),
        None => state.find_version(subject.as_deref().unwrap_or_default(), selector, false),
    };
    let version = version.map_err(to_failure)?;

    match format {
        OutputFormat::Text => print_line(version.pretty_text()),
        OutputFormat::Json => {
            let json = state.version_json(version, SchemaTextFormat::Stored);
            output::print_json_line(&json.map_err(to_failure)?)
        }
    }
}

async fn register_schema(
    registry: &Backend,
    source: &SchemaFileArgs,
    format: OutputFormat,
) -> Result<(), Failure> {
    let change = RegistryChange::Register {
        subject: source.subject.clone(),
        schema: source.read()?,
        normalize: source.normalize,
    };
    let reply = registry.apply(change).await?;

    match format {
        OutputFormat::Text => print_line(format_args!(
            "{} version {} has id {}",
            source.subject, reply["version"], reply["id"]
        )),
        OutputFormat::Json => output::print_json_line(&reply),
    }
}

/// Deletes one version of a subject, or else the whole subject.
async fn delete(
    registry: &Backend,
    subject: &str,
    version: Option<VersionSelector>,
    permanent: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    let change = match version {
        Some(version) => RegistryChange::DeleteVersion {
            subject: subject.to_owned(),
            version,
            permanent,
        },
        None => RegistryChange::DeleteSubject {
            subject: subject.to_owned(),
            permanent,
        },
    };
    let reply = registry.apply(change).await?;

    let value = json!({"subject": subject, "deleted": reply, "permanent": permanent});
    output::print_result(format, value, format_args!("{subject}: deleted {reply}"))
}

async fn import(registry: &Backend, file: &Path, format: OutputFormat) -> Result<(), Failure> {
    let changes = files::read_exported_schemas(file)?;
    let count = changes
        .iter()
        .filter(|change| matches!(change, RegistryChange::Register { .. }))
        .count();

    registry.apply_all(changes).await?;
    output::print_result(
        format,
        json!({"imported": count}),
        format_args!("imported {count} schemas"),
    )
}

/// Prints the subjects that start with `prefix`. If `deleted` is true, includes soft-deleted subjects and versions.
async fn list_subjects(
    registry: &Backend,
    prefix: Option<String>,
    deleted: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut state = registry.load().await?;
    let subjects = state.subjects_json(&ListFilter {
        prefix,
        deleted,
        ..ListFilter::default()
    });
    let subjects = subjects.as_array().into_iter().flatten();
    let subjects: Vec<&str> = subjects.filter_map(Value::as_str).collect();
    if subjects.is_empty() {
        output::print_empty_notice(format, "no schemas found");
    }

    for subject in subjects {
        registry.load_config(&mut state, Some(subject)).await?;
        print_subject(&state, subject, deleted, format)?;
    }
    Ok(())
}

/// Prints a subject's versions, and the type and ID of the last one. Prints nothing if it has no version to list.
fn print_subject(
    state: &RegistryState,
    subject: &str,
    includes_deleted: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    let versions: Vec<_> = state
        .versions(subject)
        .filter(|version| includes_deleted || !version.is_deleted)
        .collect();
    let Some(last) = versions.last() else {
        return Ok(());
    };

    let numbers: Vec<i32> = versions.iter().map(|version| version.version).collect();
    let kind = last.kind.name();
    let level = state.compatibility_level(Some(subject)).name();
    match format {
        OutputFormat::Text => {
            let numbers: Vec<String> = numbers.iter().map(i32::to_string).collect();
            print_line(format_args!(
                "{subject}  {kind}  versions {}  id {}  {level}",
                numbers.join(","),
                last.id
            ))
        }
        OutputFormat::Json => output::print_json_line(
            &json!({"subject": subject, "type": kind, "versions": numbers, "id": last.id, "compatibility": level}),
        ),
    }
}

/// Checks the schema in a file against its subject's versions, and fails with the reasons if it is incompatible. JSON
/// output describes the result in both cases.
fn check_compatibility(
    state: &RegistryState,
    source: &SchemaFileArgs,
    format: OutputFormat,
) -> Result<(), Failure> {
    let conflict = state
        .test_compatibility(&source.subject, None, &source.read()?, source.normalize)
        .map_err(to_failure)?;
    let level = state.compatibility_level(Some(&source.subject)).name();

    if format == OutputFormat::Json {
        let reasons = conflict
            .as_ref()
            .map(|conflict| conflict.readable_messages())
            .unwrap_or_default();
        output::print_json_line(&json!({
            "subject": source.subject, "compatibility": level, "compatible": conflict.is_none(), "reasons": reasons,
        }))?;
    }

    match conflict {
        None if format == OutputFormat::Json => Ok(()),
        None => print_line(format_args!(
            "the schema is compatible with {} ({level})",
            source.subject
        )),
        Some(conflict) => {
            let reasons: Vec<String> = conflict.readable_messages();
            let number = conflict.version.version;
            Err(Failure::msg(format!(
                "{} requires {level} compatibility, and the schema is incompatible with version {number}:\n  {}",
                source.subject,
                reasons.join("\n  ")
            )))
        }
    }
}

/// Sets the compatibility level if one is given, and prints the level in effect for `subject`, or the global one.
async fn get_or_set_compatibility(
    registry: &Backend,
    subject: Option<String>,
    level: Option<String>,
    format: OutputFormat,
) -> Result<(), Failure> {
    // If the only argument is a compatibility level, treat it as the level for all subjects instead of as a subject
    // name.
    let is_level =
        |word: &String| schema_formats::registry::CompatibilityLevel::parse(word).is_some();
    let (subject, level) = match (subject, level) {
        (Some(word), None) if is_level(&word) => (None, Some(word)),
        other => other,
    };

    if let Some(level) = level {
        let config = serde_json::Map::from_iter([("compatibility".to_owned(), json!(level))]);
        registry
            .apply(RegistryChange::SetConfig {
                subject: subject.clone(),
                config,
            })
            .await?;
    }

    // Read the level back even after a change, so that the output is the level in effect.
    let mut state = registry.load_subjects(Vec::new()).await?;
    registry.load_config(&mut state, subject.as_deref()).await?;
    let level = state.compatibility_level(subject.as_deref()).name();
    output::print_result(
        format,
        json!({"subject": subject, "compatibility": level}),
        level,
    )
}
