//! Fuzz targets. Each is a function over bytes, and three things hold whatever the bytes are: nothing panics, nothing
//! recurses without end (the stack is small), and the heap grows by a small multiple of the bytes ([`heap`]). Each
//! function says what it checks beyond that: for example that recovery finds the same end twice.
//!
//! `fuzz/seeds` holds the inputs that each target begins with: `fuzz/examples/seeds/main.rs` makes them, and inputs
//! that once broke something are kept below them. `fuzz/tests/inputs.rs` runs the seeds and what [`mutate`] makes of
//! them; `fuzz/fuzz_targets` is for libFuzzer.

pub mod coordinator;
pub mod files;
pub mod heap;
pub mod login;
pub mod metadata_log;
pub mod mutate;
pub mod node;
pub mod records;
pub mod recovery;
pub mod requests;
pub mod schemas;
pub mod sql;
pub mod take;
pub mod text;
pub mod wire;
pub mod write_ahead;

/// A function that is called with each input.
pub type Target = fn(&[u8]);

/// Every target by the name of its file of seeds.
pub const TARGETS: &[(&str, Target)] = &[
    ("batch", records::batch),
    ("checkpoints", files::checkpoints),
    ("compression", records::compression),
    ("coordinator", coordinator::coordinator),
    ("embedded", coordinator::embedded),
    ("frame", wire::frame),
    ("http", login::http),
    ("indexes", files::indexes),
    ("jwt", login::jwt),
    ("message", wire::message),
    ("metadata", metadata_log::metadata),
    ("node", node::node),
    ("payload", records::payload),
    ("postgres_session", sql::postgres_session),
    ("postgres_sql", sql::postgres_sql),
    ("postgres_startup", login::postgres_startup),
    ("properties", text::properties),
    ("pushed", text::pushed),
    ("recovery", recovery::recovery),
    ("registry", schemas::registry),
    ("requests", requests::requests),
    ("sasl", login::sasl),
    ("schema", schemas::schema),
    ("schema_data", schemas::schema_data),
    ("snapshot", metadata_log::snapshot),
    ("sql", sql::sql),
    ("write_ahead", write_ahead::write_ahead),
];

/// The target of this name.
#[must_use]
pub fn target(name: &str) -> Option<Target> {
    TARGETS.iter().find(|(known, _)| *known == name).map(|(_, target)| *target)
}
