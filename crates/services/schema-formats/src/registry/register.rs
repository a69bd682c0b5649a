//! Schema registration, lookup and compatibility testing.

use super::compatibility::Conflict;
use super::guid::Guid;
use super::metadata::Metadata;
use super::record::{Key, TENANT, version_record};
use super::settings::Mode;
use super::state::{Reference, State, Version, VersionSelector};
use super::{Decision, Refusal, subject};
use crate::schema::{Schema, SchemaType};
use serde_json::{Value as Json, json};
use std::sync::Arc;
use types::Timestamp;

/// The property that is added to a schema registered with an explicit version.
pub(super) const VERSION_PROPERTY: &str = "confluent:version";

/// A schema in a request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NewSchema {
    /// The schema text. Empty means the latest version.
    pub text: String,
    /// The schema type; Avro by default.
    pub kind: Option<String>,
    /// The schema's references.
    pub references: Vec<Reference>,
    /// The schema's metadata.
    pub metadata: Option<Metadata>,
    /// The required version number.
    pub version: Option<i32>,
    /// The schema's existing ID, for an import.
    pub id: Option<i32>,
}

impl NewSchema {
    /// Parses a request body. Rules are ignored, as in Confluent's free registry.
    ///
    /// # Errors
    /// Returns an error if a field has the wrong type.
    pub fn from_json(json: &Json) -> Result<NewSchema, Refusal> {
        let wrong = |name: &str| Refusal::new(400, format!("`{name}` has a value of the wrong type"));
        let part = |name: &str| json.get(name).filter(|value| !value.is_null());
        let text =
            |name: &str| part(name).map(|v| v.as_str().map(str::to_owned).ok_or_else(|| wrong(name))).transpose();
        let number = |name: &str| {
            let whole = |value: &Json| value.as_i64().and_then(|value| i32::try_from(value).ok());
            part(name).map(|value| whole(value).ok_or_else(|| wrong(name))).transpose()
        };
        let references = match part("references") {
            None => Vec::new(),
            Some(list) => {
                let list = list.as_array().ok_or_else(|| wrong("references"))?;
                list.iter()
                    .map(|one| Reference::from_json(one).ok_or_else(|| wrong("references")))
                    .collect::<Result<_, _>>()?
            }
        };
        Ok(NewSchema {
            text: text("schema")?.unwrap_or_default(),
            kind: text("schemaType")?,
            references,
            metadata: part("metadata").and_then(Metadata::from_json),
            version: number("version")?.filter(|version| *version > 0),
            id: number("id")?.filter(|id| *id >= 0),
        })
    }
}

/// A request's schema in the form that the registry would store.
#[derive(Clone, Debug)]
pub struct Registered {
    kind: SchemaType,
    schema: Schema,
    text: String,
    references: Vec<Reference>,
    metadata: Option<Metadata>,
}

impl State {
    /// Parses a request's schema into the form that the subject stores.
    fn read(&self, name: &str, new: &NewSchema, normalize: bool) -> Result<Registered, Refusal> {
        let kind = new.kind.as_deref().unwrap_or("AVRO");
        let kind = SchemaType::from_name(&kind.to_ascii_uppercase())
            .ok_or_else(|| Refusal::invalid(format!("Invalid schema type {kind}")))?;
        let mut references = new.references.clone();
        for reference in references.iter_mut().filter(|reference| reference.version == -1) {
            let named = subject::in_context(subject::context_of(name), &reference.subject);
            if let Some(latest) = self.live(&named).next_back() {
                reference.version = latest.version;
            }
        }
        let schema = self.parse(kind, &new.text, &references)?;
        let text = if normalize || self.is_normalized(name) { schema.normalized() } else { schema.text() };
        let metadata = self.merged_metadata(name, new.metadata.as_ref());
        Ok(Registered { kind, schema, text, references, metadata })
    }

    /// Returns the newest identical version. Metadata is compared only if the request has any.
    fn find(&self, name: &str, wanted: &Registered, deleted_too: bool) -> Option<&Arc<Version>> {
        let is_meant = |version: &&Arc<Version>| {
            (deleted_too || !version.is_deleted)
                && version.kind == wanted.kind
                && version.references == wanted.references
                && (wanted.metadata.is_none() || version.metadata == wanted.metadata)
        };
        self.versions(name).rev().filter(is_meant).find(|version| version.text == wanted.text)
    }

    /// Returns the newest equivalent version with different text: one written by another registry, or a normalized one.
    fn find_alike(&self, name: &str, wanted: &Registered, deleted_too: bool) -> Option<&Arc<Version>> {
        let normalized = wanted.schema.normalized();
        let is_alike = |version: &&Arc<Version>| {
            (deleted_too || !version.is_deleted)
                && version.kind == wanted.kind
                && version.references == wanted.references
                && (wanted.metadata.is_none() || version.metadata == wanted.metadata)
                && (version.text == normalized || self.schema(version).is_ok_and(|schema| schema.text() == wanted.text))
        };
        self.versions(name).rev().find(is_alike)
    }

    pub(super) fn register(&self, name: &str, new: &NewSchema, normalize: bool) -> Result<Decision, Refusal> {
        let name = self.resolve(name);
        let mode = self.mode(Some(&name));
        let found =
            |version: &Version, with_time| Decision { records: Vec::new(), reply: registered(version, with_time) };
        if new.text.trim().is_empty() {
            let latest = self.live(&name).next_back();
            return latest.map(|version| found(version, false)).ok_or_else(|| Refusal::invalid("Empty schema"));
        }
        let mut schema = self.read(&name, new, normalize)?;
        if let Some(version) = new.version.filter(|_| mode != Mode::Import) {
            let mut metadata = schema.metadata.take().unwrap_or_default();
            metadata.properties.insert(VERSION_PROPERTY.to_owned(), version.to_string());
            schema.metadata = Some(metadata);
        }
        if new.id.is_none() || mode != Mode::Import {
            if let Some(version) = self.find(&name, &schema, false) {
                return Ok(found(version, false));
            }
            if let Some(version) = self.find_alike(&name, &schema, false) {
                return Ok(found(version, true));
            }
        }
        match (mode, new.id) {
            (Mode::ReadOnly | Mode::ReadOnlyOverride, _) => return Err(Refusal::mode(&name, "is in read-only mode")),
            (Mode::Forward, _) => return Err(Refusal::mode(&name, "is in forward mode")),
            (Mode::ReadWrite, Some(_)) => return Err(Refusal::mode(&name, "is not in import mode")),
            (Mode::Import, None) => return Err(Refusal::mode(&name, "is not in read-write mode")),
            (Mode::ReadWrite, None) | (Mode::Import, Some(_)) => {}
        }
        let highest = self.versions(&name).next_back().map_or(0, |version| version.version);
        if mode != Mode::Import {
            if new.version.is_some_and(|version| version != highest + 1) {
                return Err(Refusal::invalid("Version is not one more than previous version"));
            }
            self.check(&name, &schema)?;
        }
        let version = new.version.unwrap_or(highest + 1);
        self.add(&name, schema, version, new.id)
    }

    fn check(&self, name: &str, schema: &Registered) -> Result<(), Refusal> {
        let Some(conflict) = self.first_conflict(name, &schema.schema, schema.metadata.as_ref())? else {
            return Ok(());
        };
        let reasons = conflict.messages().join(", ");
        let what = "Schema being registered is incompatible with an earlier schema for subject";
        Err(Refusal::new(40901, format!("{what} \"{name}\", details: [{reasons}]")))
    }

    /// Returns the records for a new version. An identical soft-deleted version is deleted permanently.
    fn add(&self, name: &str, schema: Registered, version: i32, id: Option<i32>) -> Result<Decision, Refusal> {
        let context = subject::context_of(name);
        let guid = Guid::of(&schema.text, &schema.references, schema.metadata.as_ref());
        if let Some(id) = id
            && self.with_id(context, id).any(|other| other.guid != guid)
        {
            let context = subject::shown(context);
            let what = format!("Overwrite new schema with id {id} in context {context} is not permitted.");
            return Err(Refusal::new(42205, what));
        }
        let next = || self.highest.get(context).copied().unwrap_or(0).checked_add(1);
        let id = id.or_else(|| self.id_of(context, guid)).or_else(next);
        let id = id.ok_or_else(|| Refusal::new(50001, "no schema IDs are left"))?;
        let mut records = Vec::new();
        if context != subject::DEFAULT_CONTEXT && !self.contexts.contains(context) {
            let key = Key::Context { context: context.to_owned() };
            records.push(key.with(&json!({"tenant": TENANT, "context": context})));
        }
        if let Some(old) = self.find(name, &schema, true).filter(|old| old.is_deleted && old.version != version) {
            records.push(Key::Schema { subject: name.to_owned(), version: old.version }.removed());
        }
        let version = Version {
            subject: name.to_owned(),
            version,
            id,
            kind: schema.kind,
            references: schema.references,
            metadata: schema.metadata,
            text: schema.text,
            is_deleted: false,
            guid,
            written: Timestamp(0),
        };
        records.push(version_record(&version));
        Ok(Decision { records, reply: registered(&version, false) })
    }

    /// Looks up a schema under a subject.
    ///
    /// # Errors
    /// Returns an error if the schema is invalid or the subject does not have it.
    pub fn look_up(&self, name: &str, new: &NewSchema, normalize: bool, deleted_too: bool) -> Result<Json, Refusal> {
        let name = self.resolve(name);
        if !self.versions(&name).any(|version| deleted_too || !version.is_deleted) {
            return Err(Refusal::no_subject(&name));
        }
        let schema = self.read(&name, new, normalize)?;
        let found = self.find(&name, &schema, deleted_too).or_else(|| self.find_alike(&name, &schema, deleted_too));
        let found = found.ok_or_else(Refusal::no_schema)?;
        let mut json = registered(found, false);
        if let Some(json) = json.as_object_mut() {
            json.insert("subject".to_owned(), json!(found.subject));
        }
        Ok(json)
    }

    /// Tests a schema's compatibility with version `which`, or with all versions that the subject's level covers.
    /// Returns the first conflict.
    ///
    /// # Errors
    /// Returns an error if the version does not exist or the schema is invalid.
    pub fn conflict(
        &self,
        name: &str,
        which: Option<VersionSelector>,
        new: &NewSchema,
        normalize: bool,
    ) -> Result<Option<Conflict>, Refusal> {
        let name = self.resolve(name);
        let schema = self.read(&name, new, normalize)?;
        let version = match which {
            None => return self.first_conflict(&name, &schema.schema, schema.metadata.as_ref()),
            Some(VersionSelector::Latest) => self.live(&name).next_back(),
            Some(VersionSelector::Number(number)) => {
                let found = self.live(&name).find(|version| version.version == number);
                Some(found.ok_or_else(|| Refusal::no_version(number))?)
            }
        };
        self.compare(&schema.schema, version.into_iter(), self.level(Some(&name)))
    }
}

/// Returns the response to a registration.
fn registered(version: &Version, with_time: bool) -> Json {
    let mut json = super::view::json(version, with_time);
    if let Some(json) = json.as_object_mut() {
        json.shift_remove("subject");
    }
    json
}
