//! Counts the records that `thalweg mirror create --failback`, `alter` and `delete --delete-topics` remove.
//!
//! The counts are of offsets, so they include transaction markers and the records that compaction has removed.

use super::report::{NO_COORDINATOR, find_mirror, format_offset};
use cli_common::confirm::ConfirmArgs;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_count, format_thousands};
use client::{Admin, Isolation, MirrorChange};
use protocol::messages::alter_mirror_response::{MirrorPreview, PreviewedPartition};
use protocol::messages::describe_mirrors_response::DescribedMirror;
use protocol::mirror::{MirrorPartitionState, MirrorState};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// The ListOffsets timestamp that asks for the log start offset.
const EARLIEST_TIMESTAMP: i64 = -2;
const UNKNOWN_OFFSET: i64 = -1;
/// How long to wait for log start offsets. An offline partition must not prevent the deletion of its mirror.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
const RETENTION_SETTING: &str = "standby.retention.ms";

/// Whether a command changes anything.
#[derive(Clone, Copy)]
pub(super) enum Mode {
    DryRun,
    Apply(ConfirmArgs),
}

impl Mode {
    pub(super) fn new(dry_run: bool, confirm: ConfirmArgs) -> Mode {
        if dry_run {
            Mode::DryRun
        } else {
            Mode::Apply(confirm)
        }
    }
}

/// The records that one partition loses.
struct PartitionLoss {
    topic: String,
    partition: i32,
    /// The first offset that is removed, or -1 if it is unknown.
    from: i64,
    /// The log end offset, or -1 if it is unknown.
    end: i64,
    /// The number of older records that are deleted because the source has deleted them.
    expired: u64,
}

impl PartitionLoss {
    fn of_failback(previewed: &PreviewedPartition<'_>) -> PartitionLoss {
        PartitionLoss {
            topic: previewed.topic.to_string(),
            partition: previewed.partition_index,
            from: previewed.truncation_offset,
            end: previewed.log_end_offset,
            expired: count_between(previewed.log_start_offset, previewed.first_kept_offset)
                .unwrap_or(0),
        }
    }

    fn removed(&self) -> Option<u64> {
        count_between(self.from, self.end)
    }

    fn to_json(&self) -> Value {
        let known = |offset: i64| (offset >= 0).then_some(offset);
        json!({
            "topic": self.topic, "partition": self.partition, "removed_from": known(self.from),
            "log_end_offset": known(self.end), "removed": self.removed(), "expired": self.expired,
        })
    }
}

/// Returns the number of offsets from `from` to just before `end`, unless one of them is unknown.
fn count_between(from: i64, end: i64) -> Option<u64> {
    let from = u64::try_from(from).ok()?;
    let end = u64::try_from(end).ok()?;

    Some(end.saturating_sub(from))
}

/// Returns a phrase such as "150 records", which also mentions the partitions that could not be counted.
fn format_total(losses: &[PartitionLoss]) -> String {
    let counted = losses.iter().filter_map(PartitionLoss::removed);
    let records = format_count(counted.fold(0, u64::saturating_add), "record");

    let unknown = losses.iter().filter(|loss| loss.removed().is_none());
    match unknown.count() {
        0 => records,
        count => format!(
            "{records}, and an unknown number in {}",
            format_count(count, "partition")
        ),
    }
}

/// Prints a table of `losses` in text output. It has a column for expired records only if there are any.
fn print_losses(losses: &[PartitionLoss], format: OutputFormat) -> Result<(), Failure> {
    if format != OutputFormat::Text || losses.is_empty() {
        return Ok(());
    }

    let mut headings = vec!["TOPIC", "PARTITION", "REMOVED FROM", "LOG END", "RECORDS"];
    let has_expired = losses.iter().any(|loss| loss.expired > 0);
    if has_expired {
        headings.push("DELETED AT SOURCE");
    }

    let mut rows = Vec::new();
    for loss in losses {
        let mut row = vec![
            loss.topic.clone(),
            loss.partition.to_string(),
            format_offset(loss.from),
            format_offset(loss.end),
            loss.removed()
                .map_or_else(|| "unknown".to_owned(), format_thousands),
        ];
        if has_expired {
            row.push(format_thousands(loss.expired));
        }
        rows.push(row);
    }

    output::print_line("")?;
    output::print_table(&headings, &rows)
}

/// Describes in a few words what a failback would remove.
pub(super) fn summarize_failback(preview: &MirrorPreview<'_>) -> String {
    let losses = failback_losses(preview);
    let total = format_total(&losses);

    let expired = losses.iter().map(|loss| loss.expired);
    match expired.fold(0, u64::saturating_add) {
        0 => total,
        count => format!(
            "{total}, and {} that the source has deleted",
            format_count(count, "older record")
        ),
    }
}

fn failback_losses(preview: &MirrorPreview<'_>) -> Vec<PartitionLoss> {
    let partitions = preview.partitions.iter();
    partitions.map(PartitionLoss::of_failback).collect()
}

/// Prints the dry run of `thalweg mirror create`.
pub(super) fn print_preview(
    name: &str,
    preview: &MirrorPreview<'_>,
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut problems: Vec<String> = preview.problems.iter().map(ToString::to_string).collect();
    for previewed in &preview.partitions {
        if !previewed.reason.is_empty() {
            let partition = format!("{}-{}", previewed.topic, previewed.partition_index);
            problems.push(format!("{partition}: {}", previewed.reason));
        }
    }

    let losses = failback_losses(preview);
    let result = json!({
        "name": name, "dry_run": true, "topics": preview.topic_count, "problems": problems,
        "partitions": losses.iter().map(PartitionLoss::to_json).collect::<Value>(),
    });
    let sentence = format!(
        "dry run of mirror {name}: would copy {} and remove {}",
        format_count(preview.topic_count, "topic"),
        summarize_failback(preview)
    );

    output::print_result(format, result, sentence)?;
    print_losses(&losses, format)?;
    problems.iter().for_each(output::print_warning);
    Ok(())
}

/// Runs `thalweg mirror delete --delete-topics`.
/// In a dry run, only prints the records that would be removed.
pub(super) async fn delete_with_topics(
    admin: &Admin,
    name: &str,
    mode: Mode,
    format: OutputFormat,
) -> Result<(), Failure> {
    let mirror = find_mirror(admin, name).await?;
    let losses = read_only_partitions(admin, &mirror).await;
    let total = match mirror.progress {
        Some(_) => format_total(&losses),
        None => "an unknown number of records".to_owned(),
    };
    let partitions: Value = losses.iter().map(PartitionLoss::to_json).collect();

    let Mode::Apply(confirm) = mode else {
        if mirror.progress.is_none() {
            return Err(Failure::msg(NO_COORDINATOR));
        }

        let result = json!({ "name": name, "dry_run": true, "partitions": partitions });
        let sentence = format!("dry run of mirror {name}: would remove {total}");
        output::print_result(format, result, sentence)?;
        return print_losses(&losses, format);
    };

    let summary = format!("{name}: removes {total}");
    confirm.ask("delete the read-only topics of", "mirror", &[summary])?;
    let change = MirrorChange::Delete {
        delete_topics: true,
    };
    admin.alter_mirror(name, &change).await?;

    let has_records =
        mirror.progress.is_none() || losses.iter().any(|loss| loss.removed() != Some(0));
    let is_set_aside = has_records && sets_records_aside(&mirror);
    let mut sentence = format!("deleted mirror {name} and removed {total}");
    if is_set_aside {
        sentence.push_str("; each broker sets its replicas aside, as TOPIC-N.ID-stray");
    }

    let result = json!({ "name": name, "deleted": true, "set_aside": is_set_aside, "partitions": partitions });
    output::print_result(format, result, sentence)?;
    print_losses(&losses, format)
}

/// Describes the records that a change of settings may delete, if it shortens the standby's retention.
pub(super) async fn loss_of_change(
    admin: &Admin,
    name: &str,
    changes: &BTreeMap<String, Option<String>>,
) -> Result<Option<String>, Failure> {
    let mirror = find_mirror(admin, name).await?;
    let setting = mirror
        .settings
        .iter()
        .find(|setting| setting.name == RETENTION_SETTING);
    let current = setting.and_then(|setting| setting.value.as_deref());

    if !may_shorten_retention(current, changes) {
        return Ok(None);
    }

    let total = match mirror.progress {
        Some(_) => format_total(&read_only_partitions(admin, &mirror).await),
        None => "an unknown number of records".to_owned(),
    };
    Ok(Some(format!(
        "of {total}, deletes for good those that only the longer retention has kept"
    )))
}

fn may_shorten_retention(
    current: Option<&str>,
    changes: &BTreeMap<String, Option<String>>,
) -> bool {
    let current_ms = retention_ms(current);
    if current_ms == 0 {
        return false;
    }

    changes.iter().any(|(name, value)| match name.as_str() {
        RETENTION_SETTING => retention_ms(value.as_deref()) < current_ms,
        "standby.retention.include" | "standby.retention.exclude" => true,
        _ => false,
    })
}

/// Returns the value of [`RETENTION_SETTING`], with -1 as the longest. The controller rejects any other non-number.
fn retention_ms(value: Option<&str>) -> u64 {
    match value.map(str::trim) {
        None => 0,
        Some(text) => text.parse().unwrap_or(u64::MAX),
    }
}

fn sets_records_aside(mirror: &DescribedMirror<'_>) -> bool {
    let settings = mirror.settings.iter().filter_map(|setting| {
        let value = setting.value.as_ref()?;
        Some((setting.name.to_string(), value.to_string()))
    });

    config::sets_records_aside(&settings.collect())
}

/// Returns the records of the partitions that a mirror has not made writable.
async fn read_only_partitions(admin: &Admin, mirror: &DescribedMirror<'_>) -> Vec<PartitionLoss> {
    let Some(progress) = &mirror.progress else {
        return Vec::new();
    };

    let mut read_only = Vec::new();
    for topic in &progress.topics {
        for partition in &topic.partitions {
            if is_read_only(&mirror.state, &topic.earlier_cutover, &partition.state) {
                read_only.push((&*topic.name, partition));
            }
        }
    }

    let names: Vec<_> = read_only
        .iter()
        .map(|(topic, partition)| (*topic, partition.partition_index))
        .collect();
    let starts = log_start_offsets(admin, &names).await;

    let mut losses = Vec::new();
    for (topic, partition) in read_only {
        let start = starts.get(&(topic, partition.partition_index)).copied();
        losses.push(PartitionLoss {
            topic: topic.to_owned(),
            partition: partition.partition_index,
            from: start.unwrap_or(UNKNOWN_OFFSET),
            end: partition.mirrored_end_offset,
            expired: 0,
        });
    }
    losses
}

/// Returns the log start offsets of `partitions`. If they cannot be listed, warns and returns none.
async fn log_start_offsets<'t>(
    admin: &Admin,
    partitions: &[(&'t str, i32)],
) -> BTreeMap<(&'t str, i32), i64> {
    let listing =
        admin
            .client()
            .list_offsets(partitions, EARLIEST_TIMESTAMP, Isolation::ReadUncommitted);
    let reason = match tokio::time::timeout(LIST_TIMEOUT, listing).await {
        Ok(Ok(starts)) => return starts,
        Ok(Err(error)) => error.to_string(),
        Err(_elapsed) => "a partition is unavailable".to_owned(),
    };

    output::print_warning(format!("cannot count the records: {reason}"));
    BTreeMap::new()
}

/// Returns whether a partition in `state` is deleted with its mirror.
fn is_read_only(mirror_state: &str, earlier_cutover: &str, state: &str) -> bool {
    if state != MirrorPartitionState::Stopped.name() {
        return true;
    }

    // In the cutover of a whole mirror, a partition is stopped before its topic is writable.
    mirror_state == MirrorState::Stopping.name() && earlier_cutover.is_empty()
}

#[cfg(test)]
mod tests {
    use super::{RETENTION_SETTING, is_read_only, may_shorten_retention};
    use protocol::mirror::CutoverKind;

    #[test]
    fn only_a_shorter_standby_retention_needs_confirmation() {
        for (current, name, value, expected) in [
            (Some("-1"), RETENTION_SETTING, Some("9"), true),
            (Some("9"), RETENTION_SETTING, None, true),
            (Some("9"), "standby.retention.exclude", Some("t"), true),
            (Some("9"), RETENTION_SETTING, Some("-1"), false),
            (Some("9"), "sync.interval.ms", Some("10"), false),
            (None, "standby.retention.exclude", Some("t"), false),
        ] {
            let changes = [(name.to_owned(), value.map(str::to_owned))].into();

            assert_eq!(
                may_shorten_retention(current, &changes),
                expected,
                "{current:?}, {changes:?}"
            );
        }
    }

    #[test]
    fn topic_whose_own_cutover_is_unfinished_is_counted() {
        let cutover = CutoverKind::RecoveryPoint.name();

        assert!(is_read_only("mirroring", cutover, "waiting"));
        assert!(!is_read_only("mirroring", cutover, "stopped"));
        assert!(!is_read_only("stopping", cutover, "stopped"));
        assert!(is_read_only("stopping", "", "stopped"));
    }
}
