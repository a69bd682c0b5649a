//! Record schemas in Avro, JSON Schema and Protobuf, and the state of a schema registry.
//!
//! This crate does no I/O. It parses schemas, prints them as Confluent Schema Registry stores them, and checks their
//! compatibility. The registry state is built by replaying the `_schemas` topic, and each change is a function from
//! that state to the records to write. Nothing here depends on HTTP, partition leadership or a clock.

pub mod avro;
pub mod data;
mod id_validation;
mod incompatibility;
pub mod json;
mod memory_budget;
pub mod openapi;
mod parsing;
pub mod protobuf;
pub mod registry;
pub mod rest;
mod sample_budget;
mod schema;
mod text;
pub mod wire_format;
mod write_rule;

pub use id_validation::{SchemaIdValidator, schema_id_validator};
pub use incompatibility::{Incompatibility, ReaderWriterLabels};
pub use parsing::{ReferencedSchema, ValidationError};
pub use schema::{Schema, SchemaType};
pub use write_rule::WriteRule;
