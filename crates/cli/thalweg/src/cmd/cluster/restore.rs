//! `thalweg cluster restore`.

use crate::cmd::environment::Environment;
use backup_runtime::{
    BackupSource, ExpiredRecords, RestoreOptions, RestorePlan, TopicSelection, UnrestoredTopic,
};
use clap::Args;
use cli_common::confirm::ConfirmArgs;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_bytes, format_count, sanitize_for_terminal};
use cli_common::properties::load_properties;
use cli_common::time::{format_millis, now_ms};
use client::Admin;
use config::TieredStorageConfig;
use serde_json::json;
use std::path::{Path, PathBuf};
use types::Uuid;

const PARTIAL_TRANSACTIONS_WARNING: &str = "transactions were running during the backup or after it, and each \
    partition has its own recovery point, so some may be visible in one partition and missing in another";

#[derive(Args)]
#[command(group = clap::ArgGroup::new("source"))]
#[command(group = clap::ArgGroup::new("scope")
    .args(["take_over", "from_prefix", "topics"])
    .multiple(true)
    .required(true))]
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
    /// Restore only the topics with these names or IDs, into a cluster that may have others; without --take-over or
    /// --from-prefix, from this cluster's own backups
    #[arg(long, value_name = "TOPIC", value_delimiter = ',')]
    topics: Vec<String>,
    /// Restore the topic under this name, without group offsets
    #[arg(long = "as", value_name = "NAME", requires = "topics")]
    new_name: Option<String>,
    /// Do not restore the offsets that groups had in the selected topics
    #[arg(long, requires = "topics")]
    skip_groups: bool,
    /// Restore the selected topics although this cluster lacks their schemas, or has others under their IDs
    #[arg(long, requires = "topics")]
    ignore_schemas: bool,
    /// Keep each topic's retention even if it deletes restored records immediately [default: lift the exceeded limit]
    #[arg(long)]
    delete_expired: bool,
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
    #[command(flatten)]
    confirm: ConfirmArgs,
}

impl RestoreArgs {
    fn source(&self) -> BackupSource {
        match &self.from_prefix {
            Some(prefix) => BackupSource::Prefix(prefix.clone()),
            None if self.take_over => BackupSource::TakeOver,
            None => BackupSource::Own,
        }
    }

    fn selection(&self) -> Result<Option<TopicSelection>, Failure> {
        if self.topics.is_empty() {
            return Ok(None);
        }
        if self.new_name.is_some() && self.topics.len() > 1 {
            return Err(Failure::msg(
                "--as renames one topic; pass only one to --topics",
            ));
        }

        Ok(Some(TopicSelection {
            topics: self.topics.clone(),
            new_name: self.new_name.clone(),
            skips_groups: self.skip_groups,
            ignores_schemas: self.ignore_schemas,
        }))
    }

    fn expired_records(&self) -> ExpiredRecords {
        if self.delete_expired {
            ExpiredRecords::Delete
        } else {
            ExpiredRecords::Keep
        }
    }
}

/// Plans the restore of a backup, executes it unless this is a dry run, and prints the plan.
pub(super) async fn run(
    admin: &Admin,
    args: RestoreArgs,
    format: OutputFormat,
) -> Result<(), Failure> {
    let tiering = load_tiering(args.config.as_deref())?;
    let options = RestoreOptions {
        tiering,
        source: args.source(),
        selection: args.selection()?,
        expired_records: args.expired_records(),
        backup_id: args.backup,
        allows_unencrypted: args.allow_unencrypted,
        time_ms: now_ms(),
    };

    let progress = |step: &str| {
        if format == OutputFormat::Text {
            output::print_notice(step);
        }
    };

    let mut plan = RestorePlan::new(admin.clone(), options, &progress).await?;
    if !plan.partial_transactions.is_empty() {
        output::print_warning(PARTIAL_TRANSACTIONS_WARNING);
    }
    if !args.dry_run {
        let verb = "restore possibly incomplete transactions in";
        args.confirm
            .ask(verb, "partition", &plan.partial_transactions)?;
    }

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

    let resolved = network::resolve_placeholders(&properties)?;
    let tiering = TieredStorageConfig::from_properties(&resolved)?;
    tiering.ok_or_else(|| {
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
        "partial_transactions": plan.partial_transactions,
        "unrestored": plan.unrestored.iter().map(unrestored_json).collect::<Vec<_>>(),
    }))
}

fn unrestored_json(topic: &UnrestoredTopic) -> serde_json::Value {
    json!({
        "topic": topic.name, "id": topic.id.to_string(), "bytes": topic.bytes,
        "backup": topic.backup_id.map(|id| id.to_string()),
    })
}

fn print_text(plan: &RestorePlan, dry_run: bool) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for (topic, index, partition) in plan.partitions() {
        let log = &plan.logs[&(topic.id, index)];
        let last_record = match log.last_timestamp_ms() {
            Some(time_ms) => format_millis(time_ms),
            None => "-".to_owned(),
        };
        rows.push(vec![
            topic.name.clone(),
            index.to_string(),
            log.start.to_string(),
            log.end.to_string(),
            partition.missing_offsets(log).to_string(),
            last_record,
        ]);
    }

    output::print_table(
        &[
            "TOPIC",
            "PARTITION",
            "START",
            "END",
            "MISSING",
            "LAST RECORD",
        ],
        &rows,
    )?;
    print_warnings(plan);

    output::print_line(summarize(plan, dry_run))
}

/// Returns the last line of the text output, which names the backup and counts its contents.
fn summarize(plan: &RestorePlan, dry_run: bool) -> String {
    let backup = &plan.backup;
    let counts = [
        format_count(backup.topics.len(), "topic"),
        format_count(backup.groups.len(), "group"),
        format_count(backup.users.len(), "credential"),
        format_count(backup.acls.len(), "ACL"),
    ];

    let verb = if dry_run { "would restore" } else { "restored" };
    let id = plan.name.id;
    let time = format_millis(backup.time_ms);
    format!("{verb} backup {id} of {time}: {}", counts.join(", "))
}

fn print_warnings(plan: &RestorePlan) {
    plan.warnings
        .iter()
        .for_each(|warning| output::print_warning(sanitize_for_terminal(warning)));

    for topic in &plan.unrestored {
        output::print_warning(sanitize_for_terminal(&describe_unrestored(topic)));
    }
}

fn describe_unrestored(topic: &UnrestoredTopic) -> String {
    let UnrestoredTopic { name, id, .. } = topic;
    let size = format_bytes(topic.bytes);

    match topic.backup_id {
        Some(backup) => format!(
            "topic {name} ({size}) is not restored, because only another backup has it; to restore it, add \
             --topics={id} --backup={backup}"
        ),
        None => format!(
            "topic {name} ({size}) is not restored, because it was created after the backup or deleted before it; to \
             restore its uploaded records, add --topics={id}"
        ),
    }
}
