//! Records of the `_schemas` topic, in Confluent Schema Registry's format. Each key must always serialize to the same
//! bytes, because log compaction compares keys byte by byte.

use super::version::SchemaVersion;
use record::RecordView;
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};

/// The tenant name of a single-tenant registry.
pub(super) const DEFAULT_TENANT: &str = "default";

/// A record to be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The record key.
    pub key: String,
    /// The record value; `None` is a tombstone.
    pub value: Option<String>,
}

/// Returns whether a record lost a race between two of Redpanda's registries, so that every reader must ignore it.
///
/// Such a writer puts the offset that it expects into the key, as `seq`, and writes again if its record lands
/// elsewhere. A tombstone repeats the key of an earlier record, so it always applies.
#[must_use]
pub fn is_lost_write(record: &RecordView<'_>) -> bool {
    let Some(key) = record.key.filter(|_| record.value.is_some()) else {
        return false;
    };

    serde_json::from_slice(key).is_ok_and(|key: SequencedKey| key.seq != record.offset.0)
}

/// The attribute that Redpanda's registry adds to every key.
#[derive(Deserialize)]
struct SequencedKey {
    seq: i64,
}

/// A parsed record key.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum RecordKey {
    Schema { subject: String, version: i32 },
    Config { subject: Option<String> },
    Mode { subject: Option<String> },
    DeleteSubject { subject: String },
    ClearSubject { subject: String },
    Context { context: String },
    Association(AssociationKey),
}

impl RecordKey {
    /// Parses a key. Returns `None` for keys that do not affect the state, such as NOOP, and for unknown key types from
    /// a newer registry.
    pub(super) fn parse(key: &[u8]) -> Option<RecordKey> {
        let json: Json = serde_json::from_slice(key).ok()?;
        let text = |name: &str| json.get(name).and_then(Json::as_str).map(str::to_owned);
        let subject = || text("subject");

        Some(match json.get("keytype")?.as_str()? {
            "SCHEMA" => {
                let version = i32::try_from(json.get("version")?.as_i64()?).ok()?;
                RecordKey::Schema {
                    subject: subject()?,
                    version,
                }
            }
            "CONFIG" => RecordKey::Config { subject: subject() },
            "MODE" => RecordKey::Mode { subject: subject() },
            "DELETE_SUBJECT" => RecordKey::DeleteSubject {
                subject: subject()?,
            },
            "CLEAR_SUBJECT" => RecordKey::ClearSubject {
                subject: subject()?,
            },
            "CONTEXT" => RecordKey::Context {
                context: text("context")?,
            },
            "ASSOC" => RecordKey::Association(AssociationKey::from_json(&json)?),
            _ => return None,
        })
    }

    fn to_json_string(&self) -> String {
        let with_subject = |kind: &str, subject: Option<&String>| match subject {
            Some(subject) => json!({"keytype": kind, "subject": subject, "magic": 0}),
            None => json!({"keytype": kind, "magic": 0}),
        };

        let json = match self {
            RecordKey::Schema { subject, version } => {
                json!({"keytype": "SCHEMA", "subject": subject, "version": version, "magic": 1})
            }
            RecordKey::Config { subject } => with_subject("CONFIG", subject.as_ref()),
            RecordKey::Mode { subject } => with_subject("MODE", subject.as_ref()),
            RecordKey::DeleteSubject { subject } => with_subject("DELETE_SUBJECT", Some(subject)),
            RecordKey::ClearSubject { subject } => with_subject("CLEAR_SUBJECT", Some(subject)),
            RecordKey::Context { context } => {
                json!({"keytype": "CONTEXT", "tenant": DEFAULT_TENANT, "context": context, "magic": 0})
            }
            RecordKey::Association(key) => key.to_json(),
        };

        json.to_string()
    }

    /// Returns a record with this key and `value`.
    pub(super) fn to_record(&self, value: &Json) -> Record {
        Record {
            key: self.to_json_string(),
            value: Some(value.to_string()),
        }
    }

    /// Returns a tombstone for this key.
    pub(super) fn tombstone(&self) -> Record {
        Record {
            key: self.to_json_string(),
            value: None,
        }
    }

    /// Returns a config or mode record with this key. The record's value contains `subject`, as the key does, followed
    /// by `settings`.
    pub(super) fn settings_record(
        &self,
        subject: Option<&str>,
        settings: Map<String, Json>,
    ) -> Record {
        let subject = subject.map(|subject| ("subject".to_owned(), Json::from(subject)));
        self.to_record(&Json::Object(subject.into_iter().chain(settings).collect()))
    }
}

/// Returns the record for a schema version.
pub(super) fn version_record(version: &SchemaVersion) -> Record {
    let mut value = Map::new();
    value.insert("subject".to_owned(), json!(version.subject));
    value.insert("version".to_owned(), json!(version.version));
    value.insert("id".to_owned(), json!(version.id));
    value.insert("schemaType".to_owned(), json!(version.kind.name()));

    if !version.references.is_empty() {
        let references = version.references.iter().map(super::Reference::to_json);
        value.insert("references".to_owned(), references.collect());
    }
    if let Some(metadata) = &version.metadata {
        value.insert("metadata".to_owned(), metadata.to_json());
    }
    if let Some(rules) = &version.rules {
        value.insert("ruleSet".to_owned(), rules.to_json());
    }

    value.insert("schema".to_owned(), json!(version.text));
    value.insert("deleted".to_owned(), json!(version.is_deleted));

    let key = RecordKey::Schema {
        subject: version.subject.clone(),
        version: version.version,
    };
    key.to_record(&Json::Object(value))
}

/// The records that implement a change, and the response to send once they are written.
#[derive(Clone, Debug, PartialEq)]
pub struct ChangePlan {
    /// The records to write together; empty if nothing changes.
    pub records: Vec<Record>,
    /// The REST response body; `null` for no body.
    pub response: Json,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AssociationKey {
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) resource_type: String,
    pub(super) association_type: String,
    pub(super) subject: String,
}

impl AssociationKey {
    pub(super) fn from_json(json: &Json) -> Option<AssociationKey> {
        let text = |name: &str| json.get(name).and_then(Json::as_str).map(str::to_owned);
        Some(AssociationKey {
            name: text("resourceName")?,
            namespace: text("resourceNamespace")?,
            resource_type: text("resourceType")?,
            association_type: text("associationType")?,
            subject: text("subject")?,
        })
    }

    pub(super) fn to_json(&self) -> Json {
        json!({"keytype": "ASSOC", "tenant": DEFAULT_TENANT, "resourceName": self.name, "resourceNamespace": self.namespace,
            "resourceType": self.resource_type, "associationType": self.association_type, "subject": self.subject, "magic": 0})
    }
}
