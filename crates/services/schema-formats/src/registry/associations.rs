//! Associations, which map a topic to subjects other than `TOPIC-value` and `TOPIC-key`. Newer Confluent clients query
//! them before producing or consuming.

use super::record::{AssociationKey, ChangePlan, DEFAULT_TENANT, Record, RecordKey};
use super::state::RegistryState;
use super::stored_association::Association;
use super::{Guid, RegistryError, subject};
use serde_json::{Value as Json, json};
use std::sync::Arc;
use types::Timestamp;

/// The lifecycle of a subject that lives as long as its topic. Such an association is also called frozen.
const STRONG_LIFECYCLE: &str = "STRONG";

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
        let name = string_property(json, "resourceName", None)?;
        let namespace = string_property(json, "resourceNamespace", Some("-"))?;
        let id = string_property(json, "resourceId", None)?;
        let resource_type = string_property(json, "resourceType", Some("topic"))?;

        let mut subjects = Vec::new();
        for association in json["associations"].as_array().into_iter().flatten() {
            let subject = string_property(association, "subject", None)?;
            let association_type = string_property(association, "associationType", Some("value"))?;
            let lifecycle = string_property(association, "lifecycle", Some(STRONG_LIFECYCLE))?;
            subjects.push((subject, association_type, lifecycle));
        }

        Ok(NewAssociation {
            name,
            namespace,
            id,
            resource_type,
            subjects,
        })
    }

    fn key(&self, subject: &str, purpose: &str) -> AssociationKey {
        AssociationKey {
            name: self.name.clone(),
            namespace: self.namespace.clone(),
            resource_type: self.resource_type.clone(),
            association_type: purpose.to_owned(),
            subject: subject.to_owned(),
        }
    }

    /// Returns the record that stores the association `key`.
    fn to_record(&self, key: AssociationKey, lifecycle: &str) -> Record {
        let guid = Guid::compute(&format!("{}{}", key.to_json(), self.id), &[], None);
        let value = json!({
            "guid": guid.to_string(),
            "tenant": DEFAULT_TENANT,
            "resourceName": self.name,
            "resourceNamespace": self.namespace,
            "resourceId": self.id,
            "resourceType": self.resource_type,
            "associationType": key.association_type,
            "subject": key.subject,
            "lifecycle": lifecycle,
            "frozen": lifecycle == STRONG_LIFECYCLE,
        });

        RecordKey::Association(key).to_record(&value)
    }
}

/// Returns a non-empty string property of a request, or `default` if the property is not a string.
fn string_property(
    json: &Json,
    name: &str,
    default: Option<&str>,
) -> Result<String, RegistryError> {
    match json[name].as_str().or(default) {
        Some(text) if !text.is_empty() => Ok(text.to_owned()),
        _ => Err(RegistryError::new(
            42212,
            format!("The association specified an invalid value for property: '{name}'"),
        )),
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
            .map_or(written, |existing| existing.created_at);
        let association = Association {
            value,
            created_at,
            updated_at: written,
        };
        self.associations.insert(key, Arc::new(association));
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
            let has_values = by
                .iter()
                .all(|(name, value)| association.string_field(name) == *value);
            let association_type = association.string_field("associationType");
            let has_type = kinds.is_empty() || kinds.iter().any(|kind| kind == association_type);
            has_values && has_type
        };

        self.associations
            .values()
            .filter(is_match)
            .map(|association| association.to_response_json())
            .collect()
    }

    /// Plans the associations of a request, except those that already exist with the same topic ID and lifecycle.
    pub(super) fn associate(&self, new: &NewAssociation) -> Result<ChangePlan, RegistryError> {
        let mut records = Vec::new();
        let mut created = Vec::new();

        for (subject, purpose, lifecycle) in &new.subjects {
            self.check_association(new, subject, purpose, lifecycle)?;

            let key = new.key(subject, purpose);
            if let Some(existing) = self.associations.get(&key)
                && existing.string_field("resourceId") == new.id
                && existing.string_field("lifecycle") == lifecycle
            {
                continue;
            }

            records.push(new.to_record(key, lifecycle));
            created.push(
                json!({"subject": subject, "associationType": purpose, "lifecycle": lifecycle}),
            );
        }

        let mut response = json!({
            "resourceName": new.name,
            "resourceNamespace": new.namespace,
            "resourceId": new.id,
            "resourceType": new.resource_type,
        });
        if !created.is_empty() {
            response["associations"] = Json::Array(created);
        }
        Ok(ChangePlan { records, response })
    }

    /// Checks that a subject has a live version, and that a frozen association uses the topic's default subject.
    fn check_association(
        &self,
        new: &NewAssociation,
        subject: &str,
        purpose: &str,
        lifecycle: &str,
    ) -> Result<(), RegistryError> {
        let default_subject = format!(":.{}:{}-{purpose}", new.namespace, new.name);
        if lifecycle == STRONG_LIFECYCLE && subject != default_subject {
            let message = "The association specified an invalid value for property: 'subject'";
            return Err(RegistryError::new(
                42212,
                format!(
                    "{message}, detail: frozen associations must use subject '{default_subject}'"
                ),
            ));
        }

        let name = subject::canonical_name(subject);
        if self.live_versions(&name).next().is_none() {
            return Err(RegistryError::new(
                40907,
                format!("No active (non-deleted) version exists for subject '{subject}'"),
            ));
        }

        Ok(())
    }

    /// Plans the deletion of the associations of the resource `id`. A missing `kind` or empty `purposes` matches all.
    pub(super) fn dissociate(
        &self,
        id: &str,
        kind: Option<&str>,
        purposes: &[String],
    ) -> ChangePlan {
        let mut records = Vec::new();
        for (key, association) in &self.associations {
            let has_id = association.string_field("resourceId") == id;
            let has_kind = kind.is_none_or(|kind| kind == key.resource_type);
            let has_purpose = purposes.is_empty() || purposes.contains(&key.association_type);

            if has_id && has_kind && has_purpose {
                records.push(RecordKey::Association(key.clone()).tombstone());
            }
        }

        ChangePlan {
            records,
            response: Json::Null,
        }
    }
}
