//! `thalweg topic trim`: the equivalent of `kafka-delete-records`.

use super::chosen;
use crate::names;
use crate::position::Position;
use cli_common::options::Format;
use cli_common::output::{self, Failure, grouped};
use client::{Admin, Isolation, Start};
use serde_json::json;

pub(super) async fn run(
    admin: &Admin,
    names: &[String],
    partitions: &[i32],
    before: Position,
    format: Format,
) -> Result<(), Failure> {
    let client = admin.client();
    let mut cuts = Vec::new();
    for topic in names::topics(admin, names).await? {
        for partition in chosen(&topic, partitions)? {
            let (start, end) = client.offset_range(&topic.name, partition, Isolation::ReadUncommitted).await?;
            // An offset meant for another partition would empty this one.
            if matches!(before, Position::At(Start::Offset(offset)) if offset > end) {
                return Err(Failure::said(format!(
                    "nothing was deleted: the end offset of {}-{partition} is only {end}; select a partition with \
                     --partition",
                    topic.name
                )));
            }
            let wanted = before.offset(client, &topic.name, partition).await?;
            cuts.push((topic.name.clone(), partition, start, wanted));
        }
    }
    for (name, partition, start, wanted) in cuts {
        let now = if wanted > start { admin.delete_records(&name, partition, wanted).await? } else { start };
        let deleted = (now - start).max(0);
        match format {
            Format::Json => {
                output::json(&json!({"topic": name, "partition": partition, "start": now, "deleted_offsets": deleted}))?
            }
            Format::Text => output::line(format_args!(
                "{name}-{partition} now starts at offset {now}; deleted {} offsets",
                grouped(deleted.unsigned_abs())
            ))?,
        }
    }
    Ok(())
}
