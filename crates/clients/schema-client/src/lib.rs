//! A client of any schema registry with Confluent's REST API, and Avro, Protobuf and JSON Schema serdes for the streams
//! library.
//!
//! The serdes read and write the same bytes as Confluent's: a zero byte, the schema's ID, and the data. They also read
//! records that have the schema's GUID in a header instead.
//!
//! A record is reported as invalid only if its own bytes are at fault, its schema cannot be parsed, or the registry
//! itself says that it has no such schema. A denied request stops the application. Any other failure is an outage,
//! after which the record is processed again.
//!
//! # Examples
//!
//! ```
//! use thalweg_schema_client::{AvroSerde, SchemaRegistry};
//! # use streams_dsl::Topology;
//!
//! let registry = SchemaRegistry::new("http://localhost:8081")?;
//! let text = AvroSerde::new(&registry, r#""string""#)?;
//!
//! Topology::build("shout", |builder| {
//!     let lines = builder.source::<String, String>("lines").value_serde(text.clone()).stream();
//!     lines.map_values(|_, line| line.to_uppercase()).sink().value_serde(text).to("shouts");
//! })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod avro;
mod error;
mod framing;
mod http_client;
mod in_memory;
mod json_schema;
mod protobuf;
mod registry;

pub use avro::AvroSerde;
pub use error::{RegistryClientError, RequestFailure};
pub use http_client::RegistryClient;
pub use json_schema::JsonSchemaSerde;
pub use protobuf::{Protobuf, ProtobufSerde};
pub use registry::SchemaRegistry;

// Re-export the types from other crates that appear in this crate's API, so that you do not have to depend on them.
pub use schema_formats::avro::JsonForm;
pub use types::ConfigError;

#[cfg(test)]
mod tests;
