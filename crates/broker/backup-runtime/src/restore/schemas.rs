//! Checks that the schema IDs in the records of selected topics mean the same in the running cluster.

use super::RestorePlan;
use crate::error::BackupError;
use backup::{SCHEMAS_TOPIC, TopicBackup};
use client::{Isolation, PartitionRecords, read_to_end};
use record::{Batches, RecordView};
use schema_formats::registry::is_lost_write;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::ControlFlow;

/// The limit for the decompressed records of one batch.
const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;

/// The key of a record in `_schemas` that registers a version of a subject.
#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct VersionKey {
    keytype: String,
    subject: String,
    version: i32,
}

/// The parts of a registered version that determine how records are decoded.
#[derive(PartialEq, Deserialize)]
struct Schema {
    id: i32,
    schema: String,
    #[serde(default)]
    references: Vec<serde_json::Value>,
}

/// The schemas of a registry, including the soft-deleted ones, which records may still use.
#[derive(Default)]
struct Schemas(BTreeMap<VersionKey, Schema>);

impl Schemas {
    /// Applies a record of `_schemas`. Like the registry, ignores the records that it cannot parse.
    fn apply(&mut self, record: &RecordView<'_>) {
        let key = record.key.unwrap_or_default();
        let Ok(key) = serde_json::from_slice::<VersionKey>(key) else {
            return;
        };
        if key.keytype != "SCHEMA" || is_lost_write(record) {
            return;
        }

        let Some(value) = record.value else {
            self.0.remove(&key);
            return;
        };
        if let Ok(schema) = serde_json::from_slice(value) {
            self.0.insert(key, schema);
        }
    }

    fn apply_chunk(&mut self, batches: &[u8]) -> Result<(), BackupError> {
        let corrupt = |error: &dyn Display| {
            BackupError::Rejected(format!("the backup of {SCHEMAS_TOPIC} is corrupt: {error}"))
        };
        let mut scratch = Vec::new();

        for batch in Batches::new(batches) {
            let batch = batch.map_err(|error| corrupt(&error))?;
            if batch.header.is_control() {
                continue;
            }

            let records = batch.records(&mut scratch, MAX_DECOMPRESSED_BYTES);
            for record in records.map_err(|error| corrupt(&error))? {
                self.apply(&record.map_err(|error| corrupt(&error))?);
            }
        }
        Ok(())
    }

    /// Describes the first schema of the subjects of `topic` that `existing` does not have under the same ID.
    fn first_conflict(&self, topic: &str, existing: &Schemas) -> Option<String> {
        let subjects = [format!("{topic}-key"), format!("{topic}-value")];
        let used = self
            .0
            .iter()
            .filter(|(key, _)| subjects.contains(&key.subject));

        for (key, schema) in used {
            if existing.0.values().any(|other| other == schema) {
                continue;
            }

            let is_taken = existing.0.values().any(|other| other.id == schema.id);
            let difference = if is_taken {
                "this cluster has another schema with that ID"
            } else {
                "this cluster has no schema with that ID; add it with `thalweg schema import`"
            };
            return Some(format!(
                "subject {} used schema ID {}, but {difference}",
                key.subject, schema.id
            ));
        }
        None
    }
}

impl RestorePlan {
    /// Fails if consumers could decode a selected topic with the wrong schema. `backed_up` is the backup's `_schemas`.
    pub(super) async fn check_schemas(&self, backed_up: &TopicBackup) -> Result<(), BackupError> {
        // If the registry is restored too, every schema ID keeps its meaning.
        let mut selected = self.selected.iter();
        if selected.any(|topic| topic.id == backed_up.id && topic.name == SCHEMAS_TOPIC) {
            return Ok(());
        }

        let mut old = Schemas::default();
        for chunk in backed_up
            .partitions
            .iter()
            .flat_map(|partition| &partition.copy.chunks)
        {
            let batches = self.store.read(&chunk.key).await?;
            old.apply_chunk(&batches)?;
        }
        let existing = self.read_existing_schemas().await?;

        for topic in &self.selected {
            if let Some(conflict) = old.first_conflict(&topic.old_name, &existing) {
                return Err(BackupError::Rejected(format!(
                    "consumers could not decode topic {} correctly: {conflict}. To restore it anyway, use \
                     --ignore-schemas",
                    topic.name
                )));
            }
        }
        Ok(())
    }

    async fn read_existing_schemas(&self) -> Result<Schemas, BackupError> {
        let mut schemas = Schemas::default();
        if !self.target.topics.contains_key(SCHEMAS_TOPIC) {
            return Ok(schemas);
        }

        let mut apply_records = |records: &PartitionRecords| {
            records.for_each(&mut |record| {
                schemas.apply(record);
                ControlFlow::Continue(())
            })
        };
        let client = self.admin.client();
        let tp = (SCHEMAS_TOPIC, 0);
        read_to_end(client, tp, Isolation::ReadCommitted, &mut apply_records).await?;
        Ok(schemas)
    }
}
