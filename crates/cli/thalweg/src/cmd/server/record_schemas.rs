//! Provides the registered subjects and schema IDs that the broker validates records against when
//! `confluent.value.schema.validation` is enabled.
//!
//! The broker only compares IDs. It never parses a schema or a record's payload.

use schema_registry::{ClusterConnectionConfig, SchemaCache};
use server::{RecordSchemas, RecordValidator};
use std::error::Error;
use std::fmt;
use std::pin::Pin;

pub(super) struct RegisteredSchemas(SchemaCache);

impl RegisteredSchemas {
    /// Creates an empty schema cache. The `_schemas` topic is not read until a record has to be validated.
    pub(super) fn new(cluster: ClusterConnectionConfig) -> RegisteredSchemas {
        RegisteredSchemas(SchemaCache::new(cluster))
    }
}

impl fmt::Debug for RegisteredSchemas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RegisteredSchemas")
    }
}

impl RecordSchemas for RegisteredSchemas {
    fn record_validator(&self, topic: &str, parts: (bool, bool)) -> RecordValidator {
        self.0.schema_id_validator(topic, parts)
    }

    fn refresh(&self) -> Pin<Box<dyn Future<Output = Result<(), Box<dyn Error>>>>> {
        let catch_up = self.0.catch_up();
        Box::pin(async move { Ok(catch_up.await?) })
    }
}
