//! `thalweg cluster restore`.

use crate::cmd::environment::Environment;
use backup_runtime::{RestoreOptions, RestorePlan};
use clap::Args;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_count, sanitize_for_terminal};
use cli_common::properties::load_properties;
use cli_common::time::{format_millis, now_ms};
use client::Admin;
use config::TieredStorageConfig;
use serde_json::json;
use std::path::{Path, PathBuf};
use types::Uuid;

#[derive(Args)]
#[command(group = clap::ArgGroup::new("source").required(true))]
pub(crate) struct RestoreArgs {
    /// The server.properties of a broker of the new cluster, for its object store settings; environment variables apply
    /// as for `thalweg server`
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Restore from this cluster's own key prefix, and take over the segments of the old cluster, which must be stopped
    #[arg(long, group = "source")]
    take_over: bool,
    /// Restore from another key prefix in the same bucket, and never change it; the old cluster may be running
    #[arg(long, group = "source", value_name = "PREFIX")]
    from_prefix: Option<String>,
    /// The backup to restore [default: the latest intact one]
    #[arg(long, value_name = "ID")]
    backup: Option<Uuid>,
    /// Accept an unencrypted backup although the configuration enables encryption; anyone who can write to the bucket
    /// can forge one
    #[arg(long)]
    allow_unencrypted: bool,
    /// Check the backup and show the recovery points without changing anything
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(
    admin: &Admin,
    args: RestoreArgs,
    format: OutputFormat,
) -> Result<(), Failure> {
    let tiering = load_tiering(args.config.as_deref())?;
    let options = RestoreOptions {
        tiering,
        from_prefix: args.from_prefix,
        backup_id: args.backup,
        allows_unencrypted: args.allow_unencrypted,
        time_ms: now_ms(),
    };
    let progress = |step: &str| {
        if format == OutputFormat::Text {
            eprintln!("thalweg: {step}");
        }
    };
    let mut plan = RestorePlan::new(admin.clone(), options, &progress).await?;
    if !args.dry_run
        && let Err(error) = plan.execute(&progress).await
    {
        // The next run does not repeat the warnings about topics that this one has created.
        print_warnings(&plan);
        return Err(Failure::msg(format!(
            "{error}; run this command again to continue the restore"
        )));
    }
    match format {
        OutputFormat::Json => print_json(&plan, args.dry_run),
        OutputFormat::Text => print_text(&plan, args.dry_run),
    }
}

fn load_tiering(config: Option<&Path>) -> Result<TieredStorageConfig, Failure> {
    let mut properties = config.map(load_properties).transpose()?.unwrap_or_default();
    Environment::read()?.apply(&mut properties, |warning| tracing::debug!("{warning}"));
    TieredStorageConfig::from_properties(&network::resolve_placeholders(&properties)?)?.ok_or_else(|| {
        Failure::msg(
            "the configuration does not enable tiered storage; pass a broker's server.properties with --config",
        )
    })
}

fn print_json(plan: &RestorePlan, dry_run: bool) -> Result<(), Failure> {
    let partitions = plan.partitions().map(|(topic, index, partition)| {
        let log = &plan.logs[&(topic.id, index)];
        json!({
            "topic": topic.name, "partition": index, "start": log.start, "end": log.end,
            "last_record_ms": log.last_timestamp_ms(), "missing": partition.missing_offsets(log),
        })
    });
    output::print_json_line(&json!({
        "backup": plan.name.id.to_string(), "cluster_id": plan.backup.cluster_id, "time_ms": plan.backup.time_ms,
        "dry_run": dry_run, "partitions": partitions.collect::<Vec<_>>(), "warnings": plan.warnings,
    }))
}

fn print_text(plan: &RestorePlan, dry_run: bool) -> Result<(), Failure> {
    let rows = plan.partitions().map(|(topic, index, partition)| {
        let log = &plan.logs[&(topic.id, index)];
        let numbers = [
            index.into(),
            log.start,
            log.end,
            partition.missing_offsets(log),
        ]
        .map(|number| number.to_string());
        let time = log
            .last_timestamp_ms()
            .map_or("-".to_owned(), format_millis);
        [topic.name.clone()]
            .into_iter()
            .chain(numbers)
            .chain([time])
            .collect()
    });
    output::print_table(
        &[
            "TOPIC",
            "PARTITION",
            "START",
            "END",
            "MISSING",
            "LAST RECORD",
        ],
        &rows.collect::<Vec<_>>(),
    )?;
    print_warnings(plan);
    let backup = &plan.backup;
    let counts = [
        format_count(backup.topics.len(), "topic"),
        format_count(backup.groups.len(), "group"),
        format_count(backup.users.len(), "credential"),
        format_count(backup.acls.len(), "ACL"),
    ];
    let verb = if dry_run { "would restore" } else { "restored" };
    let (id, time) = (plan.name.id, format_millis(backup.time_ms));
    output::print_line(format_args!(
        "{verb} backup {id} of {time}: {}",
        counts.join(", ")
    ))
}

fn print_warnings(plan: &RestorePlan) {
    plan.warnings
        .iter()
        .for_each(|warning| output::print_warning(sanitize_for_terminal(warning)));
}
