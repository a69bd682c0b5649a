//! A cache of parsed schemas, and of the IDs that the registry does not know.

use schema_formats::Schema;
use sql_planner::FormatError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Capacity of the parsed schema cache. The cache is cleared when full.
pub(super) const MAX_PARSED_SCHEMAS: usize = 1000;

/// The schemas, or other answers of the registry, by an ID of type `K`.
pub(super) struct ParsedSchemaCache<K = i32, V = Schema> {
    pub(super) parsed: BTreeMap<K, Arc<V>>,
    pub(super) unknown: MissingSchemaIds<K>,
}

impl<K, V> Default for ParsedSchemaCache<K, V> {
    fn default() -> Self {
        ParsedSchemaCache {
            parsed: BTreeMap::new(),
            unknown: MissingSchemaIds::default(),
        }
    }
}

impl<K: Copy + Ord, V> ParsedSchemaCache<K, V> {
    /// Returns the schema with this ID from the cache, or calls `fetch` to get it from the registry. A failed fetch is
    /// not cached, so a registry error is never mistaken for an unknown ID.
    pub(super) fn get(
        &mut self,
        id: K,
        fetch: impl FnOnce() -> Result<Option<V>, FormatError>,
    ) -> Result<Option<Arc<V>>, FormatError> {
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
pub(super) struct MissingSchemaIds<K> {
    pub(super) ids: BTreeSet<K>,
    pub(super) last_cleared_at: Option<Instant>,
}

impl<K> Default for MissingSchemaIds<K> {
    fn default() -> Self {
        MissingSchemaIds {
            ids: BTreeSet::new(),
            last_cleared_at: None,
        }
    }
}

impl<K: Ord> MissingSchemaIds<K> {
    /// Returns whether the registry should be queried for the unknown schema `id`. Lookups are throttled separately for
    /// each ID. With a single throttle for all IDs, a schema registered right after another one would not be looked up
    /// in time, and its records would be skipped.
    pub(super) fn should_look_up(&mut self, id: K, now: Instant) -> bool {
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
