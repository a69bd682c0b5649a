//! `thalweg topic trim`: the equivalent of `kafka-delete-records`.

use crate::cmd::topic::selection::select_partitions;
use crate::names;
use crate::position::OffsetPosition;
use cli_common::confirm::ConfirmArgs;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_thousands};
use client::{Admin, Isolation, Start};
use serde_json::json;

/// The planned deletion of the oldest records of one partition.
struct Deletion {
    topic: String,
    partition: i32,
    log_start_offset: i64,
    /// The first offset to keep.
    target_offset: i64,
}

impl Deletion {
    fn deletes_records(&self) -> bool {
        self.target_offset > self.log_start_offset
    }
}

/// Deletes the records that precede `before`. Asks for confirmation if a topic is given as a pattern.
pub(super) async fn run(
    admin: &Admin,
    names: &[String],
    partitions: &[i32],
    before: OffsetPosition,
    confirm: ConfirmArgs,
    format: OutputFormat,
) -> Result<(), Failure> {
    let deletions = plan_deletions(admin, names, partitions, before).await?;

    let has_pattern = names.iter().any(|word| !names::is_name(word));
    if has_pattern {
        let mut topics: Vec<String> = deletions
            .iter()
            .filter(|deletion| deletion.deletes_records())
            .map(|deletion| deletion.topic.clone())
            .collect();
        // The partitions of a topic are adjacent in `deletions`, so no sort is needed.
        topics.dedup();
        confirm.ask("delete records of", "topic", &topics)?;
    }

    for deletion in &deletions {
        delete_records(admin, deletion, format).await?;
    }
    Ok(())
}

/// Resolves `before` to an offset in each selected partition, without deleting anything.
async fn plan_deletions(
    admin: &Admin,
    names: &[String],
    partitions: &[i32],
    before: OffsetPosition,
) -> Result<Vec<Deletion>, Failure> {
    let client = admin.client();
    let mut deletions = Vec::new();

    for topic in names::resolve_topic_args(admin, names).await? {
        for partition in select_partitions(&topic, partitions)? {
            let (start, end) = client
                .offset_range(&topic.name, partition, Isolation::ReadUncommitted)
                .await?;

            // Reject an offset beyond the end of this partition. It was probably meant for another partition, and using
            // it would delete all records in this one.
            if let OffsetPosition::At(Start::Offset(offset)) = before
                && offset > end
            {
                return Err(Failure::msg(format!(
                    "nothing was deleted: the requested offset is beyond the end of {}-{partition} (end offset \
                     {end}); use --partition to select the intended partition",
                    topic.name
                )));
            }

            let target_offset = before.offset(client, &topic.name, partition).await?;
            deletions.push(Deletion {
                topic: topic.name.clone(),
                partition,
                log_start_offset: start,
                target_offset,
            });
        }
    }

    Ok(deletions)
}

/// Executes a deletion and prints the partition's new log start offset.
async fn delete_records(
    admin: &Admin,
    deletion: &Deletion,
    format: OutputFormat,
) -> Result<(), Failure> {
    let Deletion {
        topic, partition, ..
    } = deletion;
    let new_start = if deletion.deletes_records() {
        admin
            .delete_records(topic, *partition, deletion.target_offset)
            .await?
    } else {
        deletion.log_start_offset
    };

    let deleted = (new_start - deletion.log_start_offset).max(0);
    match format {
        OutputFormat::Json => output::print_json_line(
            &json!({"topic": topic, "partition": partition, "start": new_start, "deleted_offsets": deleted}),
        ),
        OutputFormat::Text => output::print_line(format_args!(
            "{topic}-{partition} now starts at offset {new_start}; deleted {} offsets",
            format_thousands(deleted.unsigned_abs())
        )),
    }
}
