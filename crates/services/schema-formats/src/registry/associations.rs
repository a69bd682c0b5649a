//! Associations, which map a topic to subjects other than `TOPIC-value` and `TOPIC-key`. Newer Confluent clients query
//! them before producing or consuming.

use super::record::{DEFAULT_TENANT, RecordKey};
use super::state::RegistryState;
use super::{ChangePlan, Guid, RegistryError, subject};
use serde_json::{Map, Value as Json, json};
use std::sync::Arc;
use types::Timestamp;

/// A request to associate subjects with a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewAssociation {
    /// The topic.
    pub name: String,
    /// The namespace of the topic, which identifies its cluster. Defaults to `-`.
    pub namespace: String,
    /// The topic ID.
    pub id: String,
    /// The resource type, `topic`.
    pub resource_type: String,
    /// The subjects to associate, each with its association type (`key` or `value`) and its lifecycle. The lifecycle is
    /// `STRONG` if the subject lives as long as the topic, and `WEAK` otherwise.
    pub subjects: Vec<(String, String, String)>,
}

impl NewAssociation {
    /// Parses a request body.
    ///
    /// # Errors
    /// Returns an error if a required field is missing.
    pub fn from_json(json: &Json) -> Result<NewAssociation, RegistryError> {
        let text = |json: &Json, name: &str, default: Option<&str>| {
            let value = json
                .get(name)
                .and_then(Json::as_str)
                .or(default)
                .filter(|text| !text.is_empty());
            let missing = || {
                RegistryError::new(
                    42212,
                    format!("The association specified an invalid value for property: '{name}'"),
                )
            };
            value.map(str::to_owned).ok_or_else(missing)
        };
        let subject = |one: &Json| {
            Ok((
                text(one, "subject", None)?,
                text(one, "associationType", Some("value"))?,
                text(one, "lifecycle", Some("STRONG"))?,
            ))
        };
        let subjects = json
            .get("associations")
            .and_then(Json::as_array)
            .into_iter()
            .flatten();
        Ok(NewAssociation {
            name: text(json, "resourceName", None)?,
            namespace: text(json, "resourceNamespace", Some("-"))?,
            id: text(json, "resourceId", None)?,
            resource_type: text(json, "resourceType", Some("topic"))?,
            subjects: subjects
                .map(subject)
                .collect::<Result<_, RegistryError>>()?,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AssociationKey {
    name: String,
    namespace: String,
    resource_type: String,
    association_type: String,
    subject: String,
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

/// An association's value as stored in the `_schemas` topic.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Association {
    value: Map<String, Json>,
    created_at: Timestamp,
    updated_at: Timestamp,
}

impl Association {
    fn string_field(&self, name: &str) -> &str {
        self.value
            .get(name)
            .and_then(Json::as_str)
            .unwrap_or_default()
    }

    pub(super) fn subject(&self) -> &str {
        self.string_field("subject")
    }

    fn to_response_json(&self) -> Json {
        let names = [
            "subject",
            "guid",
            "resourceName",
            "resourceNamespace",
            "resourceId",
            "resourceType",
            "associationType",
            "lifecycle",
        ];
        let mut view: Map<String, Json> = names
            .iter()
            .map(|name| ((*name).to_owned(), json!(self.string_field(name))))
            .collect();
        if self.value.get("frozen") == Some(&Json::Bool(true)) {
            view.insert("frozen".to_owned(), Json::Bool(true));
        }
        view.insert("createTs".to_owned(), json!(self.created_at.0));
        view.insert("updateTs".to_owned(), json!(self.updated_at.0));
        Json::Object(view)
    }
}

impl RegistryState {
    pub(super) fn put_association(
        &mut self,
        key: AssociationKey,
        value: &Json,
        written: Timestamp,
    ) {
        let Some(value) = value.as_object().cloned() else {
            return;
        };
        let created_at = self
            .associations
            .get(&key)
            .map_or(written, |known| known.created_at);
        self.associations.insert(
            key,
            Arc::new(Association {
                value,
                created_at,
                updated_at: written,
            }),
        );
    }

    /// Returns the subject for a topic's `key` or `value` schemas.
    #[must_use]
    pub fn subject_for_topic(&self, topic: &str, purpose: &str) -> String {
        let is_match = |key: &&AssociationKey| {
            key.name == topic && key.resource_type == "topic" && key.association_type == purpose
        };
        match self.associations.keys().find(is_match) {
            Some(key) => self.resolve_alias(&key.subject),
            None => self.resolve_alias(&format!("{topic}-{purpose}")),
        }
    }

    /// Returns the associations whose fields have the values given in `by`, such as a resource ID or a subject. If
    /// `kinds` is not empty, only associations of those types are returned.
    #[must_use]
    pub fn associations_json(&self, by: &[(&str, &str)], kinds: &[String]) -> Json {
        let is_match = |association: &&Arc<Association>| {
            by.iter()
                .all(|(name, value)| association.string_field(name) == *value)
                && (kinds.is_empty()
                    || kinds
                        .iter()
                        .any(|kind| kind == association.string_field("associationType")))
        };
        self.associations
            .values()
            .filter(is_match)
            .map(|association| association.to_response_json())
            .collect()
    }

    pub(super) fn associate(&self, new: &NewAssociation) -> Result<ChangePlan, RegistryError> {
        let mut records = Vec::new();
        let mut created = Vec::new();
        for (subject, purpose, lifecycle) in &new.subjects {
            let default_subject = format!(":.{}:{}-{purpose}", new.namespace, new.name);
            let is_frozen = lifecycle == "STRONG";
            if is_frozen && *subject != default_subject {
                let message = "The association specified an invalid value for property: 'subject'";
                return Err(RegistryError::new(
                    42212,
                    format!(
                        "{message}, detail: frozen associations must use subject '{default_subject}'"
                    ),
                ));
            }
            if self
                .live_versions(&subject::canonical_name(subject))
                .next()
                .is_none()
            {
                return Err(RegistryError::new(
                    40907,
                    format!("No active (non-deleted) version exists for subject '{subject}'"),
                ));
            }
            let key = AssociationKey {
                name: new.name.clone(),
                namespace: new.namespace.clone(),
                resource_type: new.resource_type.clone(),
                association_type: purpose.clone(),
                subject: subject.clone(),
            };
            let is_same = |known: &Arc<Association>| {
                known.string_field("resourceId") == new.id
                    && known.string_field("lifecycle") == lifecycle
            };
            if self.associations.get(&key).is_some_and(is_same) {
                continue;
            }
            let guid = Guid::compute(&format!("{}{}", key.to_json(), new.id), &[], None);
            let value = json!({"guid": guid.to_string(), "tenant": DEFAULT_TENANT, "resourceName": new.name, "resourceNamespace": new.namespace,
                "resourceId": new.id, "resourceType": new.resource_type, "associationType": purpose, "subject": subject,
                "lifecycle": lifecycle, "frozen": is_frozen});
            records.push(RecordKey::Association(key).to_record(&value));
            created.push(
                json!({"subject": subject, "associationType": purpose, "lifecycle": lifecycle}),
            );
        }
        let mut response = json!({"resourceName": new.name, "resourceNamespace": new.namespace, "resourceId": new.id, "resourceType": new.resource_type});
        if !created.is_empty() {
            response["associations"] = Json::Array(created);
        }
        Ok(ChangePlan { records, response })
    }

    pub(super) fn dissociate(
        &self,
        id: &str,
        kind: Option<&str>,
        purposes: &[String],
    ) -> ChangePlan {
        let is_match = |(key, association): &(&AssociationKey, &Arc<Association>)| {
            association.string_field("resourceId") == id
                && kind.is_none_or(|kind| kind == key.resource_type)
                && (purposes.is_empty() || purposes.contains(&key.association_type))
        };
        let matching = self.associations.iter().filter(is_match);
        let records = matching
            .map(|(key, _)| RecordKey::Association(key.clone()).tombstone())
            .collect();
        ChangePlan {
            records,
            response: Json::Null,
        }
    }
}
