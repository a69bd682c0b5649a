//! Schemas of records in Avro, JSON Schema and Protobuf, and the state of a registry that keeps them.
//!
//! Pure. A schema is parsed, printed as Confluent's registry keeps it, and compared with another one. The registry is a
//! fold over the records of its `_schemas` topic, and each change of it is a function from that state to the records to
//! be written. Nothing here knows HTTP, a topic's leader or a clock.

pub mod avro;
pub mod data;
mod difference;
pub mod json;
mod judge;
pub mod openapi;
mod parsing;
pub mod protobuf;
pub mod registry;
pub mod rest;
mod schema;
mod text;
pub mod wire;

pub use difference::{Difference, Roles};
pub use judge::{Judge, judge};
pub use parsing::{Import, Invalid};
pub use schema::{Schema, SchemaType};
