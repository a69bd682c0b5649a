//! Incarnation IDs, by which the controller tells Thalweg brokers from Apache Kafka brokers.

use types::{SeededRng, Uuid};

/// The bits of a UUID that hold its version (RFC 9562).
const UUID_VERSION_MASK: u128 = 0xf << 76;
/// UUID version 8 is for custom use. Apache Kafka's random IDs have version 4.
const UUID_VERSION_8_BITS: u128 = 8 << 76;

/// Returns a new incarnation ID with UUID version 8. That version tells the controller that this broker sends log
/// reports, and that it starts listening before it is unfenced. An Apache Kafka broker does neither.
#[must_use]
pub fn new_incarnation_id(rng: &mut SeededRng) -> Uuid {
    Uuid(Uuid::random(rng).0 & !UUID_VERSION_MASK | UUID_VERSION_8_BITS)
}

/// Returns whether an incarnation ID was created by [`new_incarnation_id`].
#[must_use]
pub fn is_thalweg_incarnation(incarnation: Uuid) -> bool {
    incarnation.0 & UUID_VERSION_MASK == UUID_VERSION_8_BITS
}
