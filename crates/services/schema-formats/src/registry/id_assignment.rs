//! Chooses the IDs of new schemas, and the registry's own [`IdRange`].

use super::id_range::{FIRST_ID_PROPERTY, ID_RANGE_SUBJECT, IdRange, PRIVATE_RANGES};
use super::state::RegistryState;
use super::subject::DEFAULT_CONTEXT;
use std::sync::Arc;

/// How far above a known ID the next one of another registry is expected. Registries skip IDs after failed writes.
const MAX_EXPECTED_ID_GAP: i32 = 100;

impl RegistryState {
    /// Returns the range from which this registry assigns IDs in every context, if it has one.
    #[must_use]
    pub fn id_range(&self) -> Option<IdRange> {
        let metadata = self.configs.get(ID_RANGE_SUBJECT)?.default_metadata()?;
        let first_id: i32 = metadata.properties.get(FIRST_ID_PROPERTY)?.parse().ok()?;

        let range = IdRange::containing(first_id);
        range.is_private().then_some(range)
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
