//! The range from which a registry assigns schema IDs while another registry assigns IDs for the same records.
//!
//! Without a range, a new schema gets the highest known ID plus one. That would collide as soon as a registry has
//! imported one ID of the other.
//!
//! The range is stored as the default metadata of a reserved subject. Unlike a new record type, this leaves the topic
//! readable for registries that do not know ranges.

use super::record::{Record, RecordKey};
use super::state::RegistryState;
use super::subject::DEFAULT_CONTEXT;
use serde_json::{Map, json};
use std::ops::Range;
use std::sync::Arc;

/// The subject whose config holds the range. It has no versions.
pub(super) const ID_RANGE_SUBJECT: &str = "__thalweg_id_range";
const FIRST_ID_PROPERTY: &str = "first.id";

const IDS_PER_RANGE: i32 = 1_000_000;
/// The ranges that a registry may take. They are far above the IDs that other registries count up to.
const PRIVATE_RANGES: Range<i32> = 100..2_100;
/// How far above a known ID the next one of another registry is expected. Registries skip IDs after failed writes.
const MAX_EXPECTED_ID_GAP: i32 = 100;

/// A million consecutive schema IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IdRange(i32);

impl IdRange {
    /// Returns one of 2,000 ranges above 100,000,000. Equal seeds give the same range.
    #[must_use]
    pub fn from_seed(seed: u128) -> IdRange {
        let index = seed % PRIVATE_RANGES.len() as u128;

        IdRange(PRIVATE_RANGES.start + index as i32)
    }

    pub(super) fn containing(id: i32) -> IdRange {
        IdRange(id / IDS_PER_RANGE)
    }

    /// Returns the first ID that a registry assigns from this range.
    #[must_use]
    pub fn first_id(self) -> i32 {
        self.0 * IDS_PER_RANGE + 1
    }

    /// Returns the record of the `_schemas` topic that makes a registry assign its IDs from this range.
    #[must_use]
    pub fn to_record(self) -> Record {
        let metadata = json!({"properties": {FIRST_ID_PROPERTY: self.first_id().to_string()}});
        let settings = Map::from_iter([("defaultMetadata".to_owned(), metadata)]);

        let key = RecordKey::Config {
            subject: Some(ID_RANGE_SUBJECT.to_owned()),
        };
        key.settings_record(Some(ID_RANGE_SUBJECT), settings)
    }
}

impl RegistryState {
    /// Returns the range from which this registry assigns IDs in every context, if it has one.
    #[must_use]
    pub fn id_range(&self) -> Option<IdRange> {
        let metadata = self.configs.get(ID_RANGE_SUBJECT)?.default_metadata()?;
        let first_id: i32 = metadata.properties.get(FIRST_ID_PROPERTY)?.parse().ok()?;

        let range = IdRange::containing(first_id);
        PRIVATE_RANGES.contains(&range.0).then_some(range)
    }

    /// Returns whether `id` is unknown, but a mirror may be about to import it from another registry.
    #[must_use]
    pub fn expects_id(&self, id: i32) -> bool {
        let Some(own_range) = self.id_range() else {
            return false;
        };
        let range = IdRange::containing(id);
        if id < 1 || range == own_range {
            return false;
        }

        let next = self.next_id_in(DEFAULT_CONTEXT, range);
        (next..next.saturating_add(MAX_EXPECTED_ID_GAP)).contains(&id)
    }

    /// Returns the ID for a new schema, or `None` if none is left.
    pub(super) fn next_id(&self, context: &str) -> Option<i32> {
        let Some(range) = self.id_range() else {
            let highest = self.max_ids.get(context).copied().unwrap_or(0);
            return highest.checked_add(1);
        };

        let next = self.next_id_in(context, range);
        (IdRange::containing(next) == range).then_some(next)
    }

    fn next_id_in(&self, context: &str, range: IdRange) -> i32 {
        match self.max_ids_by_range.get(&(range, Arc::from(context))) {
            Some(highest) => highest.saturating_add(1),
            None => range.first_id(),
        }
    }

    /// Records that an ID has been used, so that it is never assigned again.
    pub(super) fn mark_id_used(&mut self, context: &Arc<str>, id: i32) {
        let highest = self.max_ids.entry(Arc::clone(context)).or_default();
        *highest = id.max(*highest);

        let key = (IdRange::containing(id), Arc::clone(context));
        let highest_in_range = self.max_ids_by_range.entry(key).or_default();
        *highest_in_range = id.max(*highest_in_range);
    }

    /// Returns a new range for this registry, unless it has one from which `other` does not assign IDs.
    pub(super) fn range_apart_from(&self, other: &RegistryState, seed: u128) -> Option<IdRange> {
        if self.id_range().is_some_and(|own| !other.assigns_from(own)) {
            return None;
        }

        (0..PRIVATE_RANGES.len() as u128)
            .map(|step| IdRange::from_seed(seed.wrapping_add(step)))
            .find(|range| !self.has_used(*range) && !other.has_used(*range))
    }

    fn assigns_from(&self, range: IdRange) -> bool {
        match self.id_range() {
            Some(own) => own == range,
            None => {
                let mut highest_ids = self.max_ids.values();
                highest_ids.any(|highest| IdRange::containing(*highest) == range)
            }
        }
    }

    fn has_used(&self, range: IdRange) -> bool {
        let has_ids = self.max_ids_by_range.keys().any(|(used, _)| *used == range);

        has_ids || self.id_range() == Some(range)
    }
}
