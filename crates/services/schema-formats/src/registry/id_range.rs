//! The range from which a registry assigns schema IDs while another registry assigns IDs for the same records.
//!
//! Without a range, a new schema gets the highest known ID plus one. That would collide as soon as a registry has
//! imported one ID of the other.
//!
//! The range is stored as the default metadata of a reserved subject. Unlike a new record type, this leaves the topic
//! readable for registries that do not know ranges.

use super::record::{Record, RecordKey};
use serde_json::{Map, json};
use std::ops::Range;

/// The subject whose config holds the range. It has no versions.
pub(super) const ID_RANGE_SUBJECT: &str = "__thalweg_id_range";
pub(super) const FIRST_ID_PROPERTY: &str = "first.id";

const IDS_PER_RANGE: i32 = 1_000_000;
/// The ranges that a registry may take. They are far above the IDs that other registries count up to.
pub(super) const PRIVATE_RANGES: Range<i32> = 100..2_100;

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

    /// Returns whether a registry may take this range.
    pub(super) fn is_private(self) -> bool {
        PRIVATE_RANGES.contains(&self.0)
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
