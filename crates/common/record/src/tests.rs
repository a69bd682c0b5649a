//! Crate-wide tests: compatibility with batches written by Kafka, and properties that span modules.

mod kafka;
mod properties;
