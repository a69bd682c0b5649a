//! `thalweg topic trim`: the equivalent of `kafka-delete-records`.

use super::select_partitions;
use crate::names;
use crate::position::OffsetPosition;
use cli_common::confirm::ConfirmArgs;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_thousands};
use client::{Admin, Isolation, Start};
use serde_json::json;

pub(super) async fn run(
    admin: &Admin,
    names: &[String],
    partitions: &[i32],
    before: OffsetPosition,
    confirm: ConfirmArgs,
    format: OutputFormat,
) -> Result<(), Failure> {
    let client = admin.client();
    let mut deletions = Vec::new();
    for topic in names::resolve_topic_args(admin, names).await? {
        for partition in select_partitions(&topic, partitions)? {
            let (start, end) = client
                .offset_range(&topic.name, partition, Isolation::ReadUncommitted)
                .await?;
            // Reject an offset beyond the end of this partition. It was probably meant for another partition, and using
            // it would delete all records in this one.
            if matches!(before, OffsetPosition::At(Start::Offset(offset)) if offset > end) {
                return Err(Failure::msg(format!(
                    "nothing was deleted: the requested offset is beyond the end of {}-{partition} (end offset \
                     {end}); use --partition to select the intended partition",
                    topic.name
                )));
            }
            let target = before.offset(client, &topic.name, partition).await?;
            deletions.push((topic.name.clone(), partition, start, target));
        }
    }
    if !names.iter().all(|word| names::is_name(word)) {
        let losing = deletions
            .iter()
            .filter(|(_, _, start, target)| target > start);
        let mut topics: Vec<String> = losing.map(|(name, ..)| name.clone()).collect();
        topics.dedup();
        confirm.ask("delete records of", "topic", &topics)?;
    }
    for (name, partition, start, target) in deletions {
        let now = if target > start {
            admin.delete_records(&name, partition, target).await?
        } else {
            start
        };
        let deleted = (now - start).max(0);
        match format {
            OutputFormat::Json => output::print_json_line(
                &json!({"topic": name, "partition": partition, "start": now, "deleted_offsets": deleted}),
            )?,
            OutputFormat::Text => output::print_line(format_args!(
                "{name}-{partition} now starts at offset {now}; deleted {} offsets",
                format_thousands(deleted.unsigned_abs())
            ))?,
        }
    }
    Ok(())
}
