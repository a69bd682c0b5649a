//! `thalweg cluster backup`.

use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_count, sanitize_for_terminal};
use cli_common::time::format_millis;
use client::Admin;
use protocol::messages::cluster_backup_response::{BackupSummary, ClusterBackupResponse};
use serde_json::json;

/// Prints the latest backup, after taking one if `now` is set. Fails unless that backup exists and is complete.
pub(super) async fn run(admin: &Admin, now: bool, format: OutputFormat) -> Result<(), Failure> {
    let status = if now {
        admin.take_cluster_backup().await?
    } else {
        admin.cluster_backup(false).await?
    };
    if let Some(latest) = &status.latest {
        print_backup(&status, latest, format)?;
    }

    if let Some(failure) = &status.failure {
        return Err(Failure::msg(format!(
            "the last backup attempt failed: {failure}"
        )));
    }

    match &status.latest {
        None if status.is_running => {
            Err(Failure::msg("the cluster's first backup is still running"))
        }
        None => Err(Failure::msg(
            "the cluster has no backup yet; run `thalweg cluster backup --now`",
        )),
        Some(latest) if latest.problems.is_empty() => Ok(()),
        Some(latest) => Err(Failure::msg(format!(
            "the backup is incomplete: data since {} may be missing",
            format_millis(latest.complete_time)
        ))),
    }
}

fn print_backup(
    status: &ClusterBackupResponse<'_>,
    backup: &BackupSummary<'_>,
    format: OutputFormat,
) -> Result<(), Failure> {
    let location = format!("{}/{}", status.store_location, status.key_prefix);
    if format == OutputFormat::Json {
        let excluded = backup
            .excluded_topics
            .iter()
            .map(|topic| json!({"topic": topic.name, "reason": topic.reason}));
        return output::print_json_line(&json!({
            "backup": backup.backup_id.to_string(), "location": location, "time_ms": backup.time,
            "complete_ms": backup.complete_time, "interval_ms": status.interval_ms, "topics": backup.topic_count,
            "groups": backup.group_count, "problems": backup.problems, "excluded": excluded.collect::<Vec<_>>(),
        }));
    }

    let id = backup.backup_id;
    let time = format_millis(backup.time);
    let topics = format_count(backup.topic_count, "topic");
    let groups = format_count(backup.group_count, "group");
    let mut lines = vec![format!(
        "backup {id} of {time} in {location}: {topics}, {groups}"
    )];

    for topic in &backup.excluded_topics {
        lines.push(format!("topic {}: {}", topic.name, topic.reason));
    }
    lines.extend(backup.problems.iter().map(ToString::to_string));
    if status.interval_ms == 0 {
        lines.push("scheduled backups are disabled: thalweg.backup.interval.ms is 0".to_owned());
    }

    lines
        .iter()
        .try_for_each(|line| output::print_line(sanitize_for_terminal(line)))
}
