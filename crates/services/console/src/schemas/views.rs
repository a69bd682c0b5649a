//! Describes subjects and their versions. A response names only the subjects and topics that the user may describe.

use super::changes::FOREIGN_REGISTRY;
use super::{RestCall, SchemaRequest, has_permissions};
use crate::query::Query;
use crate::response::{HandlerResult, HttpError, JsonInteger, ok_json_response};
use crate::{ConsoleService, UserContext};
use authorizer::Operation;
use axum::extract::Path;
use client::Admin;
use client::protocol::mirror::MIRROR_NAME_CONFIG;
use schema_formats::registry::{Reference, SchemaVersion, VersionSelector, topic_of};
use schema_formats::rest::RequiredPermission;
use schema_registry::SCHEMAS_TOPIC;
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of referencing versions that a subject's description lists.
const MAX_REFERENCING_VERSIONS: usize = 500;
/// Maximum number of subjects that are considered for a record's schema.
const MAX_SUBJECTS_PER_ID: usize = 20;

#[derive(Serialize)]
struct SubjectList<'a> {
    subjects: Vec<SubjectRow<'a>>,
    /// Whether the user may list all subjects.
    is_complete: bool,
    compatibility: &'static str,
    mode: &'static str,
    foreign_registry: Option<String>,
    can_configure: bool,
}

#[derive(Serialize)]
struct SubjectRow<'a> {
    name: &'a str,
    #[serde(rename = "type")]
    schema_type: &'static str,
    latest: i32,
    id: i32,
    versions: usize,
    is_deleted: bool,
    compatibility: &'static str,
    has_own_compatibility: bool,
    topics: Vec<SubjectUse>,
}

/// A topic whose keys or values use a subject.
#[derive(Clone, Serialize)]
struct SubjectUse {
    topic: String,
    field: &'static str,
}

#[derive(Serialize)]
struct SubjectView<'a> {
    name: &'a str,
    version: i32,
    text: String,
    versions: Vec<VersionView>,
    referenced_by: Vec<ReferencingVersion<'a>>,
    unlisted_references: usize,
    topics: Vec<SubjectUse>,
    compatibility: &'static str,
    has_own_compatibility: bool,
    mode: &'static str,
    foreign_registry: Option<String>,
    can_register: bool,
    can_configure: bool,
    can_delete: bool,
}

#[derive(Serialize)]
struct VersionView {
    version: i32,
    id: i32,
    #[serde(rename = "type")]
    schema_type: &'static str,
    is_deleted: bool,
    timestamp: JsonInteger,
    references: Vec<Value>,
}

#[derive(Serialize)]
struct ReferencingVersion<'a> {
    subject: &'a str,
    version: i32,
    is_deleted: bool,
    /// The version that it references.
    to: i32,
}

#[derive(Serialize)]
struct DiffView {
    from: i32,
    to: i32,
    lines: Vec<(char, String)>,
    backward: Option<Vec<String>>,
    forward: Option<Vec<String>>,
}

#[derive(Serialize)]
pub(crate) struct RecordSchema {
    id: i32,
    #[serde(rename = "type")]
    schema_type: &'static str,
    subject: Option<String>,
    version: Option<i32>,
}

impl SchemaRequest {
    /// Lists all subjects for a user who may describe the cluster. Other users get the subjects of their topics.
    pub(crate) async fn list_subjects(self) -> HandlerResult {
        let state = &self.state;
        let is_complete = self.is_allowed("GET", &["subjects"]).await?;
        // The permission is already known. This call is for the audit log, which `is_allowed` skips.
        if is_complete {
            self.authorize(&RestCall::new("GET", &["subjects"], &Value::Null))
                .await?;
        }

        let topics = self.visible_topics().await?;
        let mut uses = self.uses_by_subject(&topics);

        let mut subjects = Vec::new();
        for name in state.subject_names() {
            let is_visible =
                is_complete || (uses.contains_key(name) && topics.contains(topic_of(name)));
            if is_visible {
                let subject_uses = uses.remove(name).unwrap_or_default();
                subjects.extend(self.subject_row(name, subject_uses));
            }
        }

        Ok(ok_json_response(&SubjectList {
            subjects,
            is_complete,
            compatibility: state.compatibility_level(None).name(),
            mode: state.mode(None).name(),
            foreign_registry: self.foreign_registry().await?,
            can_configure: self.is_allowed("PUT", &["config"]).await?,
        }))
    }

    /// Summarizes a subject by its latest version, which is a deleted one only if all are deleted.
    fn subject_row<'a>(&self, name: &'a str, topics: Vec<SubjectUse>) -> Option<SubjectRow<'a>> {
        let state = &self.state;
        let latest = state
            .live_versions(name)
            .next_back()
            .or_else(|| state.versions(name).next_back())?;

        Some(SubjectRow {
            name,
            schema_type: latest.kind.name(),
            latest: latest.version,
            id: latest.id,
            versions: state.live_versions(name).count(),
            is_deleted: latest.is_deleted,
            compatibility: state.compatibility_level(Some(name)).name(),
            has_own_compatibility: state.has_own_compatibility_level(name),
            topics,
        })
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

    /// Returns the topics that the user may describe.
    async fn visible_topics(&self) -> Result<BTreeSet<String>, HttpError> {
        let topics = self.ctx.admin.list_topics().await?;
        Ok(topics.into_iter().map(|topic| topic.name).collect())
    }

    /// Returns, for each subject, which of `topics` use it for their keys or values.
    fn uses_by_subject(&self, topics: &BTreeSet<String>) -> BTreeMap<String, Vec<SubjectUse>> {
        let mut uses: BTreeMap<String, Vec<SubjectUse>> = BTreeMap::new();
        for topic in topics {
            for field in ["key", "value"] {
                let subject = self.state.subject_for_topic(topic, field);
                if self.state.versions(&subject).next().is_some() {
                    let topic = topic.clone();
                    uses.entry(subject)
                        .or_default()
                        .push(SubjectUse { topic, field });
                }
            }
        }
        uses
    }

    /// Describes a subject, with the text of the query's `version` or else of the latest version.
    pub(crate) async fn describe_subject(
        self,
        Path(subject): Path<String>,
        query: Query,
    ) -> HandlerResult {
        self.authorize_listing_versions(&subject).await?;

        let shown = self.version_to_show(&subject, query.get_parsed("version")?)?;

        let state = &self.state;
        let name = shown.subject.as_str();
        let (referenced_by, unlisted_references) = self.referencing_versions(name).await?;
        let topics = self.visible_topics().await?;
        let mut uses = self.uses_by_subject(&topics);

        Ok(ok_json_response(&SubjectView {
            name,
            version: shown.version,
            text: shown.pretty_text(),
            versions: state
                .versions(name)
                .map(|version| describe_version(version))
                .collect(),
            referenced_by,
            unlisted_references,
            topics: uses.remove(name).unwrap_or_default(),
            compatibility: state.compatibility_level(Some(name)).name(),
            has_own_compatibility: state.has_own_compatibility_level(name),
            mode: state.mode(Some(name)).name(),
            foreign_registry: self.foreign_registry().await?,
            can_register: self
                .is_allowed("POST", &["subjects", name, "versions"])
                .await?,
            can_configure: self.is_allowed("PUT", &["config", name]).await?,
            can_delete: self.is_allowed("DELETE", &["subjects", name]).await?,
        }))
    }

    /// Returns the version `requested`, even if it is soft-deleted. The default is the latest live version, or the
    /// latest soft-deleted one if the subject has no live version.
    fn version_to_show(
        &self,
        subject: &str,
        requested: Option<i32>,
    ) -> Result<&SchemaVersion, HttpError> {
        let find_live = |which| self.state.find_version(subject, which, false);
        let find_live_or_deleted = |which| self.state.find_version(subject, which, true);

        let version = match requested {
            Some(number) => find_live_or_deleted(VersionSelector::Number(number))?,
            None => find_live(VersionSelector::Latest)
                .or_else(|_| find_live_or_deleted(VersionSelector::Latest))?,
        };
        Ok(version)
    }

    async fn authorize_listing_versions(&self, subject: &str) -> Result<(), HttpError> {
        let call = RestCall::new("GET", &["subjects", subject, "versions"], &Value::Null);
        self.authorize(&call).await
    }

    /// Returns the visible versions that reference the subject, and the number of other such versions.
    async fn referencing_versions(
        &self,
        subject: &str,
    ) -> Result<(Vec<ReferencingVersion<'_>>, usize), HttpError> {
        let all = self.state.versions_referencing(subject);
        let sees_all = self.is_allowed("GET", &["schemas"]).await?;

        let mut listed = Vec::new();
        for &(referencing, target) in all.iter().take(MAX_REFERENCING_VERSIONS) {
            let path = ["subjects", &referencing.subject, "versions"];
            let is_visible = sees_all || self.is_allowed("GET", &path).await?;
            if is_visible {
                listed.push(ReferencingVersion {
                    subject: &referencing.subject,
                    version: referencing.version,
                    is_deleted: referencing.is_deleted,
                    to: target,
                });
            }
        }

        let unlisted = all.len() - listed.len();
        Ok((listed, unlisted))
    }

    pub(crate) async fn diff(self, Path(subject): Path<String>, query: Query) -> HandlerResult {
        self.authorize_listing_versions(&subject).await?;

        let old = self.requested_version(&subject, &query, "from")?;
        let new = self.requested_version(&subject, &query, "to")?;
        let diff = self.state.diff_versions(old, new)?;

        Ok(ok_json_response(&DiffView {
            from: old.version,
            to: new.version,
            lines: diff.lines,
            backward: diff.backward,
            forward: diff.forward,
        }))
    }

    /// Returns the version of `subject` that a query parameter names, even if it is deleted.
    fn requested_version(
        &self,
        subject: &str,
        query: &Query,
        parameter: &str,
    ) -> Result<&SchemaVersion, HttpError> {
        let Some(number) = query.get_parsed(parameter)? else {
            return Err(HttpError::bad_request(format!("`{parameter}` is required")));
        };

        let selector = VersionSelector::Number(number);
        let version = self.state.find_version(subject, selector, true)?;
        Ok(version)
    }
}

fn describe_version(version: &SchemaVersion) -> VersionView {
    VersionView {
        version: version.version,
        id: version.id,
        schema_type: version.kind.name(),
        is_deleted: version.is_deleted,
        timestamp: JsonInteger(version.timestamp.0),
        references: version.references.iter().map(Reference::to_json).collect(),
    }
}

/// Describes the schema `id`, which the `field` (`key` or `value`) of a record in `topic` references. The subject is
/// the topic's own if possible, and null if the user may describe none of the schema's subjects.
pub(crate) async fn describe_record_schema(
    service: &ConsoleService,
    ctx: &UserContext,
    topic: &str,
    field: &str,
    id: i32,
) -> Result<RecordSchema, HttpError> {
    let state = service.reader.lock().state().clone();
    let schema_type = state.schema_by_id(id, None)?.kind.name();

    let topic_subject = state.subject_for_topic(topic, field);
    let mut uses = state.subject_versions_with_id(id, None, true)?;
    // `false` sorts first: try the topic's own subject before the others, and newer versions first.
    uses.sort_by_key(|(subject, version)| (*subject != topic_subject, std::cmp::Reverse(*version)));

    for (subject, version) in uses.into_iter().take(MAX_SUBJECTS_PER_ID) {
        let needed = RequiredPermission::for_subject(&state, Operation::Describe, &subject);
        if has_permissions(ctx, &needed).await? {
            return Ok(RecordSchema {
                id,
                schema_type,
                subject: Some(subject),
                version: Some(version),
            });
        }
    }

    Ok(RecordSchema {
        id,
        schema_type,
        subject: None,
        version: None,
    })
}
