//! In-memory schema registry for testing SQL statements. Does not check compatibility.

use super::{SchemaLookup, SchemaToRegister};
use schema_formats::registry::Guid;
use schema_formats::{Schema, ValidationError};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// An in-memory schema registry. The GUID of a schema has the numeric value of its ID.
#[derive(Default)]
pub struct TestRegistry(Mutex<RegistryState>);

#[derive(Default)]
struct RegistryState {
    schemas: BTreeMap<i32, Arc<Schema>>,
    /// Schema IDs of each subject, oldest first.
    subjects: BTreeMap<String, Vec<i32>>,
}

impl TestRegistry {
    /// Registers a new version under the schema's subject and returns its schema ID. Uses `id` if given, and the next
    /// free ID otherwise.
    ///
    /// # Errors
    ///
    /// Fails if the schema cannot be parsed.
    pub fn register(
        &self,
        schema: &SchemaToRegister,
        id: Option<i32>,
    ) -> Result<i32, ValidationError> {
        // Print the schema in canonical form and parse that text. A real registry stores the canonical text instead of
        // the submitted text, so tests must work with the canonical text too.
        let canonical = Schema::parse(schema.kind, &schema.text, &[])?.text();
        let parsed = Schema::parse(schema.kind, &canonical, &[])?;

        let mut state = self.lock_state();
        let id = id.unwrap_or_else(|| match state.schemas.last_key_value() {
            Some((last_id, _)) => last_id + 1,
            None => 1,
        });
        state.schemas.insert(id, Arc::new(parsed));
        state
            .subjects
            .entry(schema.subject.clone())
            .or_default()
            .push(id);

        Ok(id)
    }

    /// Registers the key and value schemas of a stream or table, skipping any subject that already has a schema. The
    /// engine does the same when it creates the topic.
    ///
    /// # Errors
    ///
    /// Fails if a schema cannot be parsed.
    pub fn register_if_absent(&self, source: &crate::Source) -> Result<(), ValidationError> {
        for schema in source.writer_schemas() {
            let has_schema = self.lock_state().subjects.contains_key(&schema.subject);
            if !has_schema {
                self.register(schema, None)?;
            }
        }

        Ok(())
    }

    fn lock_state(&self) -> MutexGuard<'_, RegistryState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SchemaLookup for TestRegistry {
    fn schema_by_id(&self, id: i32) -> Result<Option<Arc<Schema>>, crate::FormatError> {
        Ok(self.lock_state().schemas.get(&id).cloned())
    }

    fn schema_by_guid(&self, guid: Guid) -> Result<Option<Arc<Schema>>, crate::FormatError> {
        i32::try_from(guid.0).map_or(Ok(None), |id| self.schema_by_id(id))
    }

    fn latest_id(&self, subject: &str) -> Result<Option<i32>, crate::FormatError> {
        Ok(self
            .lock_state()
            .subjects
            .get(subject)
            .and_then(|ids| ids.last().copied()))
    }

    fn lookup_id(&self, schema: &SchemaToRegister) -> Result<Option<i32>, crate::FormatError> {
        let text = Schema::parse(schema.kind, &schema.text, &[])
            .map_err(|invalid| invalid.to_string())?
            .text();
        let known = self.lock_state();
        let mut ids = known
            .subjects
            .get(&schema.subject)
            .into_iter()
            .flatten()
            .copied();
        Ok(ids.find(|id| known.schemas[id].text() == text))
    }
}
