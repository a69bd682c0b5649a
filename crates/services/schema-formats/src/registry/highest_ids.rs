//! Keeps the highest schema IDs in the `_schemas` topic after their versions are gone.
//!
//! Compaction removes the records of a permanently deleted version. If that version had the highest ID, a restarted
//! registry would assign the ID again, and old data would be decoded with another schema.
//!
//! The IDs are stored as the default metadata of a reserved subject in each context. Unlike a new record type, this
//! leaves the topic readable for other registries.

use super::config::Config;
use super::record::Record;
use super::state::RegistryState;
use super::subject::{qualify, split_context_and_name};
use serde_json::json;
use std::collections::BTreeMap;
use types::Timestamp;

/// The subject whose config holds the IDs. It has no versions.
const HIGHEST_IDS_SUBJECT: &str = "__thalweg_highest_ids";
/// The property with the highest ID of each range, separated by commas.
const IDS_PROPERTY: &str = "ids";

/// Returns whether `subject` holds the highest IDs of its context.
pub(super) fn is_highest_ids_subject(subject: &str) -> bool {
    let (_, name) = split_context_and_name(subject);

    name == HIGHEST_IDS_SUBJECT
}

/// Returns the IDs in the config of a reserved subject.
pub(super) fn stored_ids(config: &Config) -> Vec<i32> {
    let metadata = config.default_metadata().unwrap_or_default();
    let Some(ids) = metadata.properties.get(IDS_PROPERTY) else {
        return Vec::new();
    };

    ids.split(',').filter_map(|id| id.parse().ok()).collect()
}

/// Returns the records that must be written together with `change`, so that compaction loses no highest ID.
///
/// This also covers IDs that an earlier release or another registry has deleted, unless they are compacted already.
pub(super) fn records_to_keep_ids(state: &RegistryState, change: &[Record]) -> Vec<Record> {
    let mut state = state.clone();
    for record in change {
        let value = record.value.as_deref().map(str::as_bytes);
        state.apply(record.key.as_bytes(), value, Timestamp(0));
    }

    let mut unused_by_context: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for ((_, context), id) in &state.max_ids_by_range {
        if state.versions_with_id(context, *id).next().is_none() {
            unused_by_context.entry(context).or_default().push(*id);
        }
    }

    let mut records = Vec::new();
    for (context, ids) in unused_by_context {
        let subject = qualify(context, HIGHEST_IDS_SUBJECT);
        let stored = state.configs.get(subject.as_str());
        if stored.is_some_and(|config| stored_ids(config) == ids) {
            continue;
        }

        let ids: Vec<String> = ids.iter().map(i32::to_string).collect();
        let config = json!({"defaultMetadata": {"properties": {IDS_PROPERTY: ids.join(",")}}});
        records.push(Config::from_stored(&config).to_record(&subject));
    }

    records
}

#[cfg(test)]
mod tests;
