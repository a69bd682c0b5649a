//! A cache of parsed schemas, and of the IDs that the registry does not know.

use schema_formats::Schema;
use sql_planner::FormatError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Capacity of the parsed schema cache. The cache is cleared when full.
pub(super) const MAX_PARSED_SCHEMAS: usize = 1000;

#[derive(Default)]
pub(super) struct ParsedSchemaCache {
    pub(super) parsed: BTreeMap<i32, Arc<Schema>>,
    pub(super) unknown: MissingSchemaIds,
}

impl ParsedSchemaCache {
    /// Returns the schema with this ID from the cache, or calls `fetch` to get it from the registry. A failed fetch is
    /// not cached, so a registry error is never mistaken for an unknown ID.
    pub(super) fn get(
        &mut self,
        id: i32,
        fetch: impl FnOnce() -> Result<Option<Schema>, FormatError>,
    ) -> Result<Option<Arc<Schema>>, FormatError> {
        if let Some(schema) = self.parsed.get(&id) {
            return Ok(Some(Arc::clone(schema)));
        }

        if !self.unknown.should_look_up(id, Instant::now()) {
            return Ok(None);
        }
        let Some(fetched) = fetch().transpose() else {
            return Ok(None);
        };

        // `should_look_up` has marked the ID as unknown, which must not outlast a successful or failed fetch.
        self.unknown.ids.remove(&id);
        if self.parsed.len() == MAX_PARSED_SCHEMAS {
            self.parsed.clear();
        }

        let schema = Arc::new(fetched?);
        self.parsed.insert(id, Arc::clone(&schema));
        Ok(Some(schema))
    }
}

/// Time after which an unknown schema ID is looked up again.
pub(super) const UNKNOWN_ID_TTL: Duration = Duration::from_secs(1);

/// Maximum number of unknown schema IDs that are looked up in the registry per `UNKNOWN_ID_TTL`. This limits the
/// registry requests caused by schemaless records whose first bytes happen to look like a schema ID.
pub(super) const UNKNOWN_MAX: usize = 100;

/// Schema IDs that were recently looked up and not found.
#[derive(Default)]
pub(super) struct MissingSchemaIds {
    pub(super) ids: BTreeSet<i32>,
    pub(super) last_cleared_at: Option<Instant>,
}

impl MissingSchemaIds {
    /// Returns whether the registry should be queried for the unknown schema `id`. Lookups are throttled separately for
    /// each ID. With a single throttle for all IDs, a schema registered right after another one would not be looked up
    /// in time, and its records would be skipped.
    pub(super) fn should_look_up(&mut self, id: i32, now: Instant) -> bool {
        if self
            .last_cleared_at
            .is_none_or(|since| now - since >= UNKNOWN_ID_TTL)
        {
            *self = MissingSchemaIds {
                ids: BTreeSet::new(),
                last_cleared_at: Some(now),
            };
        }
        self.ids.len() < UNKNOWN_MAX && self.ids.insert(id)
    }
}
