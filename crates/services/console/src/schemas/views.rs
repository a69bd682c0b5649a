//! Describes subjects and their versions. A response names only the subjects and topics that the user may describe.

use super::changes::FOREIGN_REGISTRY;
use super::{RestCall, SchemaRequest, has_permissions};
use crate::query::Query;
use crate::response::{HandlerResult, HttpError, json_integer, ok_json_response};
use crate::{ConsoleService, UserContext};
use authorizer::Operation;
use axum::extract::Path;
use client::Admin;
use client::protocol::mirror::MIRROR_NAME_CONFIG;
use schema_formats::registry::{Reference, SchemaVersion, VersionSelector, topic_of};
use schema_formats::rest::RequiredPermission;
use schema_registry::SCHEMAS_TOPIC;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of referencing versions that a subject's description lists.
const MAX_REFERENCING_VERSIONS: usize = 500;
/// Maximum number of subjects that are considered for a record's schema.
const MAX_SUBJECTS_PER_ID: usize = 20;

impl SchemaRequest {
    /// Lists all subjects for a user who may describe the cluster. Other users get the subjects of their topics.
    pub(crate) async fn list_subjects(self) -> HandlerResult {
        let state = &self.state;
        let is_complete = self.is_allowed("GET", &["subjects"]).await?;
        if is_complete {
            self.authorize(&RestCall::new("GET", &["subjects"], &Value::Null))
                .await?;
        }
        let (topics, users) = self.topics_by_subject().await?;
        let is_visible = |name: &&str| {
            is_complete || (users.contains_key(*name) && topics.contains(topic_of(name)))
        };
        let row = |name: &str| {
            let latest = state
                .live_versions(name)
                .next_back()
                .or_else(|| state.versions(name).next_back())?;
            Some(json!({
                "name": name, "type": latest.kind.name(), "latest": latest.version, "id": latest.id,
                "versions": state.live_versions(name).count(), "is_deleted": latest.is_deleted,
                "compatibility": state.compatibility_level(Some(name)).name(),
                "has_own_compatibility": state.has_own_compatibility_level(name),
                "topics": users.get(name).cloned().unwrap_or_default(),
            }))
        };
        Ok(ok_json_response(&json!({
            "subjects": state.subject_names().filter(is_visible).filter_map(row).collect::<Vec<_>>(),
            "is_complete": is_complete,
            "compatibility": state.compatibility_level(None).name(),
            "mode": state.mode(None).name(),
            "foreign_registry": self.foreign_registry().await?,
            "can_configure": self.is_allowed("PUT", &["config"]).await?,
        })))
    }

    /// Returns an explanation if another registry owns the schemas, on this cluster or at a mirror's source.
    async fn foreign_registry(&self) -> Result<Option<String>, HttpError> {
        let admin = Admin::new(self.service.service_client().await?.clone());
        let mirrors = admin
            .describe_topic_config(&[SCHEMAS_TOPIC], MIRROR_NAME_CONFIG)
            .await?;
        Ok(match mirrors.get(SCHEMAS_TOPIC) {
            Some(mirror) => Some(format!(
                "Mirror {mirror} copies these schemas. Change them at its source."
            )),
            None => self.has_foreign_writer.then(|| FOREIGN_REGISTRY.to_owned()),
        })
    }

    /// Returns the topics that the user may describe, and those that use each subject for their keys or values.
    async fn topics_by_subject(
        &self,
    ) -> Result<(BTreeSet<String>, BTreeMap<String, Vec<Value>>), HttpError> {
        let topics: BTreeSet<String> = self
            .ctx
            .admin
            .list_topics()
            .await?
            .into_iter()
            .map(|one| one.name)
            .collect();
        let mut users: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        for (topic, field) in topics
            .iter()
            .flat_map(|topic| [(topic, "key"), (topic, "value")])
        {
            let subject = self.state.subject_for_topic(topic, field);
            if self.state.versions(&subject).next().is_some() {
                users
                    .entry(subject)
                    .or_default()
                    .push(json!({"topic": topic, "field": field}));
            }
        }
        Ok((topics, users))
    }

    pub(crate) async fn describe_subject(
        self,
        Path(subject): Path<String>,
        query: Query,
    ) -> HandlerResult {
        self.authorize(&RestCall::new(
            "GET",
            &["subjects", &subject, "versions"],
            &Value::Null,
        ))
        .await?;
        let find = |which, deleted_too| self.state.find_version(&subject, which, deleted_too);
        let shown = match query.get_parsed("version")? {
            Some(number) => find(VersionSelector::Number(number), true),
            None => find(VersionSelector::Latest, false)
                .or_else(|_| find(VersionSelector::Latest, true)),
        }?;
        let (state, name) = (&self.state, shown.subject.as_str());
        let (referenced_by, unlisted) = self.referencing_versions(name).await?;
        Ok(ok_json_response(&json!({
            "name": name,
            "version": shown.version,
            "text": shown.pretty_text(),
            "versions": state.versions(name).map(|version| describe_version(version)).collect::<Vec<_>>(),
            "referenced_by": referenced_by,
            "unlisted_references": unlisted,
            "topics": self.topics_by_subject().await?.1.remove(name).unwrap_or_default(),
            "compatibility": state.compatibility_level(Some(name)).name(),
            "has_own_compatibility": state.has_own_compatibility_level(name),
            "mode": state.mode(Some(name)).name(),
            "foreign_registry": self.foreign_registry().await?,
            "can_register": self.is_allowed("POST", &["subjects", name, "versions"]).await?,
            "can_configure": self.is_allowed("PUT", &["config", name]).await?,
            "can_delete": self.is_allowed("DELETE", &["subjects", name]).await?,
        })))
    }

    /// Returns the visible versions that reference the subject, and the number of other such versions.
    async fn referencing_versions(&self, subject: &str) -> Result<(Vec<Value>, usize), HttpError> {
        let (all, mut listed) = (self.state.versions_referencing(subject), Vec::new());
        let sees_all = self.is_allowed("GET", &["schemas"]).await?;
        for (other, target) in all.iter().take(MAX_REFERENCING_VERSIONS) {
            if sees_all
                || self
                    .is_allowed("GET", &["subjects", &other.subject, "versions"])
                    .await?
            {
                let SchemaVersion {
                    subject,
                    version,
                    is_deleted,
                    ..
                } = other;
                listed.push(json!({"subject": subject, "version": version, "is_deleted": is_deleted, "to": target}));
            }
        }
        let unlisted = all.len() - listed.len();
        Ok((listed, unlisted))
    }

    pub(crate) async fn diff(self, Path(subject): Path<String>, query: Query) -> HandlerResult {
        self.authorize(&RestCall::new(
            "GET",
            &["subjects", &subject, "versions"],
            &Value::Null,
        ))
        .await?;
        let find = |name: &str| {
            let number = query
                .get_parsed(name)?
                .ok_or_else(|| HttpError::bad_request(format!("`{name}` is required")));
            Ok::<_, HttpError>(self.state.find_version(
                &subject,
                VersionSelector::Number(number?),
                true,
            )?)
        };
        let (old, new) = (find("from")?, find("to")?);
        let diff = self.state.diff_versions(old, new)?;
        Ok(ok_json_response(&json!({
            "from": old.version, "to": new.version, "lines": diff.lines,
            "backward": diff.backward, "forward": diff.forward,
        })))
    }
}

fn describe_version(version: &SchemaVersion) -> Value {
    json!({
        "version": version.version, "id": version.id, "type": version.kind.name(), "is_deleted": version.is_deleted,
        "timestamp": json_integer(version.timestamp.0),
        "references": version.references.iter().map(Reference::to_json).collect::<Vec<_>>(),
    })
}

/// Describes the schema `id`, which the `field` (`key` or `value`) of a record in `topic` references. The subject is
/// the topic's own if possible, and null if the user may describe none of the schema's subjects.
pub(crate) async fn describe_record_schema(
    service: &ConsoleService,
    ctx: &UserContext,
    (topic, field): (&str, &str),
    id: i32,
) -> Result<Value, HttpError> {
    let state = service.reader.lock().state().clone();
    let kind = state.schema_by_id(id, None)?.kind.name();
    let own = state.subject_for_topic(topic, field);
    let mut uses = state.subject_versions_with_id(id, None, true)?;
    uses.sort_by_key(|(subject, version)| (*subject != own, std::cmp::Reverse(*version)));
    for (subject, version) in uses.into_iter().take(MAX_SUBJECTS_PER_ID) {
        if has_permissions(
            ctx,
            &RequiredPermission::for_subject(&state, Operation::Describe, &subject),
        )
        .await?
        {
            return Ok(json!({"id": id, "type": kind, "subject": subject, "version": version}));
        }
    }
    Ok(json!({"id": id, "type": kind, "subject": null, "version": null}))
}
