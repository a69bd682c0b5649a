//! `thalweg mirror`.

mod cutover;
mod fence;
mod removal;
mod report;
mod selection;
mod verify;

use crate::invalid_value::InvalidValue;
use clap::{Args, Subcommand};
use cli_common::confirm::ConfirmArgs;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure, format_count};
use cli_common::properties::load_properties;
use cli_common::units::{parse_config, parse_size};
use client::{Admin, MirrorChange};
use cutover::TransactionPolicy;
use protocol::messages::describe_mirrors_response::{DescribedMirror, MirrorProgress};
use protocol::mirror::{MirrorPartitionState, MirrorState};
use removal::Mode;
use report::{find_mirror, wait_for_progress};
use selection::Selection;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// How long `create` waits for the first results before it returns without them.
const FIRST_SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// How long `pause` waits for the partitions to stop copying before it returns anyway.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Subcommand)]
pub(crate) enum MirrorCommand {
    /// Start copying topics, configs, ACLs and group offsets from another cluster
    #[command(after_help = examples!(
        "thalweg mirror create legacy --source kafka.example.com:9092",
        "thalweg mirror create billing --source billing.example.com:9093 --source-config source.properties",
    ))]
    Create {
        /// A name for the mirror
        name: String,
        #[command(flatten)]
        settings: SettingArgs,
        /// Take over topics that were once mirrored to or from the source, and set aside the records that only this
        /// cluster has
        #[arg(long)]
        failback: bool,
        /// Allow --failback on the cluster that took over last, as after a drill; removes everything written to the
        /// topics since that cutover
        #[arg(long, requires = "failback")]
        discard_cutover: bool,
        /// Show how many topics would be copied and which records would be removed, and change nothing
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// List mirrors with their state and lag
    #[command(alias = "ls", after_help = examples!("thalweg mirror list"))]
    List {
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show a mirror's settings, problems and the lag of each topic
    #[command(aliases = ["show", "get", "status"], after_help = examples!("thalweg mirror describe legacy --partitions"))]
    Describe {
        /// The mirror
        name: String,
        /// Show each partition
        #[arg(long)]
        partitions: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Change a mirror's settings
    #[command(alias = "set", after_help = examples!(
        "thalweg mirror alter legacy --throttle 50MiB",
        "thalweg mirror alter billing --topics 'billing-.*'",
    ))]
    Alter {
        /// The mirror
        name: String,
        #[command(flatten)]
        settings: SettingArgs,
        /// Restore a setting's default; may be repeated
        #[arg(long, value_name = "NAME")]
        unset: Vec<String>,
        /// Show whether the change would delete records, and change nothing
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Stop copying; the topics stay read-only
    #[command(after_help = examples!("thalweg mirror pause legacy"))]
    Pause {
        /// The mirror
        name: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Continue copying, or cancel a cutover that is still waiting
    #[command(after_help = examples!("thalweg mirror resume legacy"))]
    Resume {
        /// The mirror
        name: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Compare log offsets, configs, groups, ACLs and schemas with the source
    ///
    /// Exits with status 1 if there are differences. After a cutover, it shows what the source has received since.
    #[command(after_help = examples!("thalweg mirror verify legacy", "thalweg mirror verify legacy --topics clicks --checksums"))]
    Verify {
        /// The mirror
        name: String,
        /// Compare only these topics and their groups
        #[arg(long, value_name = "NAMES", value_delimiter = ',')]
        topics: Vec<String>,
        /// Also compare every batch, which reads the topics in full from both clusters
        #[arg(long)]
        checksums: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Freeze the ACLs for a cutover, so that you can revoke access at the source without losing it here
    ///
    /// Copies the source's ACLs once more, and returns when later changes no longer reach this cluster. This also
    /// freezes the ACLs that the topics' users have on groups and transactional IDs. It changes nothing at the source.
    #[command(after_help = examples!(
        "thalweg mirror fence legacy --topics clicks",
        "thalweg mirror fence legacy --undo",
        "thalweg mirror fence legacy",
    ))]
    Fence {
        /// The mirror
        name: String,
        /// Only these topics: comma-separated names
        #[arg(long, value_name = "NAMES", value_delimiter = ',')]
        topics: Vec<String>,
        /// Let the ACLs follow the source again; restore the access there first
        #[arg(long)]
        undo: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Wait until the source is idle and nothing is missing, then make the topics writable
    ///
    /// Stop the source's producers and consumers first. Waits indefinitely unless you set --timeout. A timeout or
    /// Ctrl-C cancels the promotion.
    #[command(after_help = examples!("thalweg mirror promote legacy --timeout 10m"))]
    Promote {
        /// The mirror
        name: String,
        /// Promote only these topics and their groups, and continue to mirror the others
        #[arg(long, value_name = "NAMES", value_delimiter = ',')]
        topics: Vec<String>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Make the topics writable now, and report what may be missing
    #[command(after_help = examples!("thalweg mirror failover billing --dry-run", "thalweg mirror failover billing --yes"))]
    Failover {
        /// The mirror
        name: String,
        /// Fail over only these topics and their groups, and continue to mirror the others
        #[arg(long, value_name = "NAMES", value_delimiter = ',')]
        topics: Vec<String>,
        /// What to do with transactions that may have been mirrored only in part
        #[arg(long, value_enum, default_value_t = TransactionPolicy::RecentRecoveryPoint)]
        transactions: TransactionPolicy,
        /// Show what would be missing, and change nothing
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Delete a mirror; topics that a cutover has made writable remain
    #[command(alias = "rm", after_help = examples!("thalweg mirror delete legacy"))]
    Delete {
        /// The mirror
        name: String,
        /// Also delete the topics that are still read-only; the brokers set their replicas aside
        #[arg(long)]
        delete_topics: bool,
        /// Show which records --delete-topics would remove, and change nothing
        #[arg(long, requires = "delete_topics")]
        dry_run: bool,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

impl MirrorCommand {
    pub(crate) fn connection(&self) -> &ConnectionArgs {
        match self {
            MirrorCommand::Create { connection, .. }
            | MirrorCommand::List { connection }
            | MirrorCommand::Describe { connection, .. }
            | MirrorCommand::Alter { connection, .. }
            | MirrorCommand::Pause { connection, .. }
            | MirrorCommand::Resume { connection, .. }
            | MirrorCommand::Fence { connection, .. }
            | MirrorCommand::Verify { connection, .. }
            | MirrorCommand::Promote { connection, .. }
            | MirrorCommand::Failover { connection, .. }
            | MirrorCommand::Delete { connection, .. } => connection,
        }
    }
}

#[derive(Args)]
pub(crate) struct SettingArgs {
    /// The source's bootstrap addresses, which all brokers of this cluster must be able to reach
    #[arg(long, value_name = "HOST:PORT")]
    source: Option<String>,
    /// A properties file with settings, such as those for TLS and SASL; the brokers resolve its paths and placeholders
    #[arg(long, value_name = "FILE")]
    source_config: Option<PathBuf>,
    /// Mirror only these topics: comma-separated regular expressions
    #[arg(long, value_name = "PATTERNS")]
    topics: Option<String>,
    /// Do not mirror these topics; replaces the default, which excludes internal topics
    #[arg(long, value_name = "PATTERNS")]
    exclude_topics: Option<String>,
    /// Copy the offsets of only these groups
    #[arg(long, value_name = "PATTERNS")]
    groups: Option<String>,
    /// Do not copy the offsets of these groups
    #[arg(long, value_name = "PATTERNS")]
    exclude_groups: Option<String>,
    /// The most bytes per second that each broker fetches, such as 50MiB, or `none`
    #[arg(long, value_name = "RATE", value_parser = parse_throttle)]
    throttle: Option<i64>,
    /// Any other setting; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_config)]
    set: Vec<(String, String)>,
}

fn parse_throttle(text: &str) -> Result<i64, InvalidValue> {
    if text == "none" {
        Ok(-1)
    } else {
        Ok(parse_size(text.strip_suffix("/s").unwrap_or(text))?)
    }
}

impl SettingArgs {
    /// Merges the settings. `--set` overrides the file, and the dedicated options override both.
    fn into_settings(self) -> Result<BTreeMap<String, String>, Failure> {
        let mut settings = BTreeMap::new();
        if let Some(path) = &self.source_config {
            for (name, value) in load_properties(path)?.iter() {
                settings.insert(name.to_owned(), value.to_owned());
            }
        }
        settings.extend(self.set);

        let options = [
            ("bootstrap.servers", self.source),
            ("topics.include", self.topics),
            ("topics.exclude", self.exclude_topics),
            ("groups.include", self.groups),
            ("groups.exclude", self.exclude_groups),
            (
                "mirror.replication.throttled.rate",
                self.throttle.map(|rate| rate.to_string()),
            ),
        ];
        for (name, value) in options {
            if let Some(value) = value {
                settings.insert(name.to_owned(), value);
            }
        }

        Ok(settings)
    }
}

pub(crate) async fn run(command: MirrorCommand) -> Result<(), Failure> {
    let connection = command.connection().clone();
    let format = connection.output;
    let admin = connect_to_destination(&connection).await?;

    match command {
        MirrorCommand::Create {
            name,
            settings,
            failback,
            discard_cutover,
            dry_run,
            confirm,
            ..
        } => {
            let mut settings = settings.into_settings()?;
            if failback {
                settings.insert(
                    "failback".to_owned(),
                    failback_mode(discard_cutover).to_owned(),
                );
            }
            create(&admin, &name, settings, Mode::new(dry_run, confirm), format).await
        }
        MirrorCommand::List { .. } => {
            report::print_list(&admin.describe_mirrors(None).await?, format)
        }
        MirrorCommand::Describe {
            name, partitions, ..
        } => report::print_mirror(&find_mirror(&admin, &name).await?, partitions, format),
        MirrorCommand::Alter {
            name,
            settings,
            unset,
            dry_run,
            confirm,
            ..
        } => {
            let mode = Mode::new(dry_run, confirm);
            alter(&admin, &name, settings, unset, mode, format).await
        }
        MirrorCommand::Pause { name, .. } => pause(&admin, &name, format).await,
        MirrorCommand::Resume { name, .. } => {
            admin.alter_mirror(&name, &MirrorChange::Resume).await?;
            print_done(&name, "resumed", format)
        }
        MirrorCommand::Verify {
            name,
            topics,
            checksums,
            ..
        } => {
            let depth = if checksums {
                verify::Depth::Checksums
            } else {
                verify::Depth::Offsets
            };
            verify::verify(&admin, &name, &topics, depth, format).await
        }
        MirrorCommand::Fence {
            name, topics, undo, ..
        } => {
            if undo {
                fence::lift(&admin, &name, topics, &connection).await
            } else {
                fence::raise(&admin, &name, topics, &connection).await
            }
        }
        MirrorCommand::Promote { name, topics, .. } => {
            cutover::promote(&admin, &name, &Selection::new(topics), &connection).await
        }
        MirrorCommand::Failover {
            name,
            topics,
            transactions,
            dry_run,
            confirm,
            ..
        } => {
            let selection = Selection::new(topics);
            let mode = Mode::new(dry_run, confirm);
            cutover::fail_over(&admin, &name, &selection, transactions, mode, &connection).await
        }
        MirrorCommand::Delete {
            name,
            delete_topics,
            dry_run,
            confirm,
            ..
        } => {
            if delete_topics {
                removal::delete_with_topics(&admin, &name, Mode::new(dry_run, confirm), format)
                    .await
            } else {
                delete_keeping_topics(&admin, &name, format).await
            }
        }
    }
}

/// Returns the value of the setting `failback` for a new mirror that fails back.
fn failback_mode(discards_cutover: bool) -> &'static str {
    if discards_cutover {
        "discard-cutover"
    } else {
        "true"
    }
}

async fn delete_keeping_topics(
    admin: &Admin,
    name: &str,
    format: OutputFormat,
) -> Result<(), Failure> {
    let change = MirrorChange::Delete {
        delete_topics: false,
    };
    admin.alter_mirror(name, &change).await?;
    print_done(name, "deleted", format)
}

/// Connects to a cluster, and fails unless it can host mirrors.
async fn connect_to_destination(connection: &ConnectionArgs) -> Result<Admin, Failure> {
    let admin = Admin::new(connection.connect().await?);

    let channel = admin.client().any_channel().await?;
    if channel
        .broker_versions(protocol::ApiKey::AlterMirror)
        .is_none()
    {
        return Err(Failure::msg(
            "this cluster cannot host mirrors; connect to the destination, which must run Thalweg",
        ));
    }

    Ok(admin)
}

/// Reports a completed change. `done` is a past participle, such as "paused".
fn print_done(name: &str, done: &str, format: OutputFormat) -> Result<(), Failure> {
    output::print_result(
        format,
        json!({ "name": name, done: true }),
        format_args!("{done} mirror {name}"),
    )
}

async fn pause(admin: &Admin, name: &str, format: OutputFormat) -> Result<(), Failure> {
    admin.alter_mirror(name, &MirrorChange::Pause).await?;

    let paused = wait_for_progress(admin, name, has_paused);
    let _unconfirmed = tokio::time::timeout(PAUSE_TIMEOUT, paused).await;

    print_done(name, "paused", format)
}

fn has_paused(progress: &MirrorProgress<'_>) -> bool {
    let is_copying = progress
        .partitions()
        .any(|(_, partition)| partition.state == MirrorPartitionState::Mirroring.name());

    progress.state == MirrorState::Paused.name() && !is_copying
}

/// Sets and unsets settings of a mirror, or only reports the effect in a dry run. Asks for confirmation if the change
/// may delete records.
async fn alter(
    admin: &Admin,
    name: &str,
    settings: SettingArgs,
    unset: Vec<String>,
    mode: Mode,
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut changes = BTreeMap::new();
    for (setting, value) in settings.into_settings()? {
        changes.insert(setting, Some(value));
    }
    for setting in unset {
        changes.insert(setting, None);
    }
    if changes.is_empty() {
        return Err(Failure::msg(
            "nothing to change: specify a setting, such as --throttle or --set NAME=VALUE",
        ));
    }

    let loss = removal::loss_of_change(admin, name, &changes).await?;
    let Mode::Apply(confirm) = mode else {
        let effect = loss.as_deref().unwrap_or("deletes no records");
        let result = json!({ "name": name, "dry_run": true, "deletes_records": loss.is_some() });
        return output::print_result(
            format,
            result,
            format_args!("dry run of mirror {name}: {effect}"),
        );
    };
    if let Some(loss) = loss {
        confirm.ask(
            "shorten the retention of",
            "mirror",
            &[format!("{name}: {loss}")],
        )?;
    }

    admin
        .alter_mirror(name, &MirrorChange::Alter(changes))
        .await?;
    print_done(name, "changed", format)
}

/// Creates a mirror and reports its first sync, or only previews it in a dry run. A failback needs confirmation.
async fn create(
    admin: &Admin,
    name: &str,
    settings: BTreeMap<String, String>,
    mode: Mode,
    format: OutputFormat,
) -> Result<(), Failure> {
    let source = settings
        .get("bootstrap.servers")
        .cloned()
        .ok_or_else(|| Failure::msg("specify the source with --source HOST:PORT"))?;

    let Mode::Apply(confirm) = mode else {
        let preview = admin.preview_mirror(name, &settings).await?;
        return removal::print_preview(name, &preview, format);
    };

    let is_failback = settings
        .get("failback")
        .is_some_and(|mode| mode.trim() != "false");
    let removed = if is_failback {
        Some(confirm_failback(admin, name, &settings, confirm).await?)
    } else {
        None
    };

    admin
        .alter_mirror(name, &MirrorChange::Create(settings))
        .await?;

    let mirror = wait_for_first_sync(admin, name, is_failback).await?;
    print_created(name, &mirror, &source, removed.as_deref(), format)
}

/// Describes a new mirror once it has synced its topics and, for a failback, aligned all partitions.
async fn wait_for_first_sync(
    admin: &Admin,
    name: &str,
    is_failback: bool,
) -> Result<DescribedMirror<'static>, Failure> {
    let has_started = |progress: &MirrorProgress<'_>| {
        progress.has_synced_topics && (!is_failback || has_aligned_all(progress))
    };
    let first_sync = wait_for_progress(admin, name, has_started);

    match tokio::time::timeout(FIRST_SYNC_TIMEOUT, first_sync).await {
        Ok(mirror) => mirror,
        // The mirror exists already, so a slow start is not an error. It is reported as still starting.
        Err(_elapsed) => find_mirror(admin, name).await,
    }
}

/// Asks the user to confirm a failback, and returns the summary of the records that it removes.
async fn confirm_failback(
    admin: &Admin,
    name: &str,
    settings: &BTreeMap<String, String>,
    confirm: ConfirmArgs,
) -> Result<String, Failure> {
    let preview = admin.preview_mirror(name, settings).await?;
    preview.problems.iter().for_each(output::print_warning);

    let summary = removal::summarize_failback(&preview);
    let cluster = format!(
        "{}: removes {summary}",
        admin.client().metadata().source_address
    );

    confirm.ask(
        "remove the records that the source lacks from",
        "cluster",
        &[cluster],
    )?;
    Ok(summary)
}

/// Reports a new mirror. `failback_summary` describes the records that it removes, if it is a failback.
fn print_created(
    name: &str,
    mirror: &DescribedMirror<'_>,
    source: &str,
    failback_summary: Option<&str>,
    format: OutputFormat,
) -> Result<(), Failure> {
    let progress = mirror.progress.clone().unwrap_or_default();

    let mut sentence = format!("created mirror {name}: ");
    if progress.has_synced_topics {
        let topics = format_count(progress.topics.len(), "topic");
        let groups = format_count(progress.group_count, "group");
        sentence += &format!("copying {topics} and {groups} from {source}");
    } else {
        sentence += &format!("still starting; `thalweg mirror describe {name}` shows its progress");
    }
    if let Some(summary) = failback_summary {
        sentence += &format!("; the failback removes {summary}");
    }
    output::print_result(format, report::mirror_to_json(mirror), sentence)?;

    if failback_summary.is_some() && format == OutputFormat::Text {
        report::print_partition_messages(&progress)?;
    }
    for warning in progress.problems.iter().chain(&progress.notes) {
        output::print_warning(warning);
    }
    Ok(())
}

/// Returns whether each partition has removed the records that the source lacks, or has refused to.
fn has_aligned_all(progress: &MirrorProgress<'_>) -> bool {
    let mut partitions = progress.partitions();
    partitions.all(|(_, partition)| partition.state != MirrorPartitionState::Waiting.name())
}
