//! The permissions that a request requires.
//!
//! Access to a subject is controlled by the ACLs of its topic. For example, a user who can write to a topic can
//! register its schemas. Subject aliases are resolved before the check. Changes that affect more than one subject
//! require ALTER on the cluster.

use super::api::ENDPOINTS;
use super::request::{ParsedRequest, Request};
use crate::openapi::{EndpointMatch, match_endpoint};
use crate::registry::{
    Mode, NewSchema, RegistryState, SchemaVersion, VersionSelector, is_context, qualify, topic_of,
};
use authorizer::Operation;
use serde_json::Value as Json;
use std::collections::BTreeSet;

/// A resource that permissions apply to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AclResource {
    /// A topic of this name, whether it exists or not.
    Topic(String),
    /// The cluster.
    Cluster,
}

/// A permission that a request requires: an operation that the user must be allowed to perform on at least one of the
/// listed resources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequiredPermission {
    /// The operation.
    pub operation: Operation,
    /// The resources, any one of which suffices. Never empty.
    pub any_of: Vec<AclResource>,
}

impl RequiredPermission {
    fn new(operation: Operation, resource: AclResource) -> RequiredPermission {
        RequiredPermission {
            operation,
            any_of: vec![resource],
        }
    }

    fn cluster_admin() -> RequiredPermission {
        RequiredPermission::new(Operation::Alter, AclResource::Cluster)
    }

    fn for_subject_topic(operation: Operation, subject: &str) -> RequiredPermission {
        RequiredPermission::new(operation, AclResource::Topic(topic_of(subject).to_owned()))
    }

    /// Returns the permissions for an operation on the subject that `name` resolves to.
    #[must_use]
    pub fn for_subject(
        state: &RegistryState,
        operation: Operation,
        name: &str,
    ) -> Vec<RequiredPermission> {
        // An alias can point to a subject that is itself an alias, and requests that tag or delete a version follow
        // both aliases. Require the permission on the targets of both.
        let target = state.resolve_alias(name);
        let subjects = BTreeSet::from([state.resolve_alias(&target), target]);
        subjects
            .iter()
            .map(|subject| RequiredPermission::for_subject_topic(operation, subject))
            .collect()
    }

    /// Returns the permissions to read the schema with `id` and all schemas that it references.
    #[must_use]
    pub fn for_schema_subjects(state: &RegistryState, id: i32) -> Vec<RequiredPermission> {
        let subjects = state.subjects_with_id(id, None);
        let mut needed = Vec::from_iter(RequiredPermission::for_any_subject(&subjects));

        if let Ok(version) = state.schema_by_id(id, None) {
            needed.extend(RequiredPermission::for_references(state, version));
        }
        needed
    }

    /// Returns the permissions to read all schemas that `version` references, directly or indirectly.
    fn for_references(state: &RegistryState, version: &SchemaVersion) -> Vec<RequiredPermission> {
        state
            .referenced_subjects(version)
            .iter()
            .map(|subject| RequiredPermission::for_subject_topic(Operation::Describe, subject))
            .collect()
    }

    /// Returns the permission needed to read a schema that is registered under `subjects`: DESCRIBE on the topic of any
    /// one of them. Returns `None` if `subjects` is empty.
    #[must_use]
    pub fn for_any_subject(subjects: &BTreeSet<String>) -> Option<RequiredPermission> {
        let topics = subjects
            .iter()
            .map(|subject| AclResource::Topic(topic_of(subject).to_owned()));
        let any_of: Vec<AclResource> = topics.collect();
        (!any_of.is_empty()).then_some(RequiredPermission {
            operation: Operation::Describe,
            any_of,
        })
    }

    /// Returns the permissions that the method, path and query require. Does not read the body.
    #[must_use]
    pub fn for_path(state: &RegistryState, request: &Request<'_>) -> Vec<RequiredPermission> {
        permissions_for_route(state, request, |target, path| {
            target.permissions_for_path(path)
        })
    }

    /// Returns the additional permissions that the request body requires. Parses the body as JSON, but does not parse
    /// the schema that it contains.
    #[must_use]
    pub fn for_body(state: &RegistryState, request: &Request<'_>) -> Vec<RequiredPermission> {
        permissions_for_route(state, request, |target, path| {
            target.permissions_for_body(path)
        })
    }
}

/// A request to be authorized, with the registry state and the context named in its path.
struct AuthorizationTarget<'a> {
    state: &'a RegistryState,
    request: &'a ParsedRequest<'a>,
    context: Option<&'a str>,
}

/// Strips any `/contexts/{context}` prefix from the request path, and calls `needed` with the rest of the path to get
/// the required permissions. A request for an unknown endpoint needs no permission, because it can only produce an
/// error.
fn permissions_for_route(
    state: &RegistryState,
    request: &Request<'_>,
    needed: impl Fn(&AuthorizationTarget<'_>, &[&str]) -> Vec<RequiredPermission>,
) -> Vec<RequiredPermission> {
    let Ok(parsed) = ParsedRequest::parse(request) else {
        return Vec::new();
    };

    let segments: Vec<&str> = parsed.path.iter().map(String::as_str).collect();
    let (context, path) = super::split_context(&segments);
    let target = AuthorizationTarget {
        state,
        request: &parsed,
        context,
    };

    match match_endpoint(ENDPOINTS, parsed.method, path) {
        EndpointMatch::Found => needed(&target, path),
        EndpointMatch::WrongMethod | EndpointMatch::NotFound => Vec::new(),
    }
}

impl AuthorizationTarget<'_> {
    fn qualify(&self, subject: &str) -> String {
        qualify(self.context.unwrap_or_default(), subject)
    }

    fn permissions_for_path(&self, path: &[&str]) -> Vec<RequiredPermission> {
        let mut needed = self.permissions_for_endpoint(path);

        // With `format=resolved`, the response includes the referenced schemas, so the user needs permission to read
        // those too.
        if self.request.query_param("format") == Some("resolved") {
            for version in self.returned_versions(path) {
                needed.extend(RequiredPermission::for_references(self.state, version));
            }
        }

        needed
    }

    /// Returns the permissions on the resource that the method and path address. The first matching rule applies.
    fn permissions_for_endpoint(&self, path: &[&str]) -> Vec<RequiredPermission> {
        use Operation::{AlterConfigs, Delete, Describe, Write};

        match (self.request.method, path) {
            ("POST", ["subjects", subject, "versions", ..]) => self.on_subject(Write, subject),
            ("DELETE", ["subjects", subject, ..]) => self.on_subject(Delete, subject),
            (_, ["subjects", subject, ..] | ["compatibility", "subjects", subject, ..]) => {
                self.on_subject(Describe, subject)
            }

            ("GET", ["config" | "mode", subject] | ["associations", "subjects", subject]) => {
                vec![RequiredPermission::for_subject_topic(Describe, subject)]
            }
            // A context's settings affect all of its subjects, so changing them falls to the last rule.
            (_, ["config" | "mode", subject]) if !is_context(subject) => {
                vec![RequiredPermission::for_subject_topic(AlterConfigs, subject)]
            }
            ("GET", ["associations", "resources", _, topic]) => {
                let topic = AclResource::Topic((*topic).to_owned());
                vec![RequiredPermission::new(Describe, topic)]
            }

            ("GET", ["schemas", "ids", id, ..]) => Vec::from_iter(self.permission_for_id(id)),
            ("GET", ["schemas", "guids", guid, ..]) => {
                let subjects = self.state.subjects_with_guid(guid);
                Vec::from_iter(RequiredPermission::for_any_subject(&subjects))
            }

            ("GET", ["subjects" | "schemas" | "contexts"] | ["associations", ..]) => {
                vec![RequiredPermission::new(Describe, AclResource::Cluster)]
            }
            ("GET", _) => Vec::new(),
            _ => vec![RequiredPermission::cluster_admin()],
        }
    }

    fn on_subject(&self, operation: Operation, subject: &str) -> Vec<RequiredPermission> {
        RequiredPermission::for_subject(self.state, operation, &self.qualify(subject))
    }

    /// Returns the permission to read the schema with `id`, or `None` if there is no such schema.
    fn permission_for_id(&self, id: &str) -> Option<RequiredPermission> {
        let id = id.parse().ok()?;
        let subject = super::id_lookup_subject(self.request, self.context);

        RequiredPermission::for_any_subject(&self.state.subjects_with_id(id, subject.as_deref()))
    }

    /// Returns the schema versions whose text could appear in the response to this request.
    fn returned_versions(&self, path: &[&str]) -> Vec<&SchemaVersion> {
        if let ["subjects", subject, "metadata"] = path {
            let subject = self.state.resolve_alias(&self.qualify(subject));
            return self.state.versions(&subject).map(AsRef::as_ref).collect();
        }

        Vec::from_iter(self.addressed_version(path))
    }

    /// Returns the one version that the path addresses by number, ID or GUID, if it exists.
    fn addressed_version(&self, path: &[&str]) -> Option<&SchemaVersion> {
        let state = self.state;

        let version = match path {
            ["subjects", subject, "versions", version, ..] => {
                let which = VersionSelector::parse(version).ok()?;
                let deleted_too = self.request.bool_param("deleted");
                state.find_version(&self.qualify(subject), which, deleted_too)
            }
            ["schemas", "ids", id, ..] => {
                let subject = super::id_lookup_subject(self.request, self.context);
                state.schema_by_id(id.parse().ok()?, subject.as_deref())
            }
            ["schemas", "guids", guid] => state.schema_by_guid(guid).map(|(version, _)| version),
            _ => return None,
        };

        version.ok().map(AsRef::as_ref)
    }

    /// Returns the permissions for changing an alias, starting an import, or sending a schema with references.
    fn permissions_for_body(&self, path: &[&str]) -> Vec<RequiredPermission> {
        let body = self.request.body_as_json("").unwrap_or_default();

        if let ("POST", ["subjects", subject, ..] | ["compatibility", "subjects", subject, ..]) =
            (self.request.method, path)
        {
            return self.permissions_for_schema(subject, &body);
        }

        // An alias redirects requests to another subject, and imports choose IDs that all subjects of a
        // context share. Both reach beyond one subject, so the ACLs of its topic are not enough.
        let needs_admin = match (self.request.method, path) {
            ("PUT", ["config", _]) => !body["alias"].is_null(),
            ("DELETE", ["config", subject]) => {
                let subject = self.qualify(subject);
                self.state.resolve_alias(&subject) != subject
            }
            ("PUT", ["mode", _]) => {
                body["mode"].as_str().and_then(Mode::parse) == Some(Mode::Import)
            }
            _ => false,
        };

        if needs_admin {
            vec![RequiredPermission::cluster_admin()]
        } else {
            Vec::new()
        }
    }

    /// Returns the permissions that the ID and the references of a request's schema require.
    fn permissions_for_schema(&self, subject: &str, body: &Json) -> Vec<RequiredPermission> {
        let schema = NewSchema::from_json(body).unwrap_or_default();
        let mut needed = Vec::new();

        // Importing a schema with an explicit ID requires ALTER on the cluster, because all subjects in a
        // context share one ID space.
        let subject = self.state.resolve_alias(&self.qualify(subject));
        if schema.id.is_some() && self.state.mode(Some(&subject)) == Mode::Import {
            needed.push(RequiredPermission::cluster_admin());
        }

        let referenced: BTreeSet<&str> = schema
            .references
            .iter()
            .map(|reference| reference.subject.as_str())
            .collect();
        for subject in referenced {
            needed.push(RequiredPermission::for_subject_topic(
                Operation::Describe,
                subject,
            ));
        }

        needed
    }
}

#[cfg(test)]
mod tests {
    use super::{AclResource, RequiredPermission};
    use crate::registry::RegistryState;
    use crate::rest::{Request, RouteOutcome, route_request};
    use types::Timestamp;

    const SCHEMA_WITH_REFERENCE: &str =
        r#"{"schema": "\"Id\"", "references": [{"name": "Id", "subject": "ids", "version": 1}]}"#;

    fn request<'a>(line: &'a str, body: &'a str) -> Request<'a> {
        let (method, address) = line
            .split_once(' ')
            .expect("the line should have a method and a path");
        let (path, query) = address.split_once('?').unwrap_or((address, ""));
        Request {
            method,
            path,
            query,
            body: body.as_bytes(),
            ..Request::default()
        }
    }

    #[test]
    fn other_subjects_of_a_schema_do_not_displace_the_users_own() {
        let others = (0..200).map(|number| format!("a-{number}-value"));
        let subjects = others.chain(["own-value".to_owned()]).collect();

        let needed = RequiredPermission::for_any_subject(&subjects).unwrap();

        assert!(
            needed
                .any_of
                .contains(&AclResource::Topic("own".to_owned()))
        );
    }

    fn populated_state() -> RegistryState {
        let mut state = RegistryState::default();
        for (line, body) in [
            (
                "POST /subjects/rides-value/versions",
                r#"{"schema": "\"string\""}"#,
            ),
            (
                "POST /subjects/copies-value/versions",
                r#"{"schema": "\"string\""}"#,
            ),
            (
                "POST /subjects/:.team:own-value/versions",
                r#"{"schema": "\"int\""}"#,
            ),
            (
                "POST /subjects/ids/versions",
                r#"{"schema": "{\"type\":\"fixed\",\"name\":\"Id\",\"size\":1}"}"#,
            ),
            ("POST /subjects/trips-value/versions", SCHEMA_WITH_REFERENCE),
            ("PUT /config/mine-value", r#"{"alias": "rides-value"}"#),
            ("PUT /config/far-value", r#"{"alias": "mine-value"}"#),
            ("PUT /mode/moved-value", r#"{"mode": "IMPORT"}"#),
        ] {
            let RouteOutcome::Change(change, _) = route_request(&state, "", &request(line, body))
            else {
                panic!("{line}")
            };
            for record in state
                .plan_change(&change)
                .expect("the change should be valid")
                .records
            {
                state.apply(
                    record.key.as_bytes(),
                    record.value.as_deref().map(str::as_bytes),
                    Timestamp(1),
                );
            }
        }
        state
    }

    fn describe_permissions(needed: &[RequiredPermission]) -> String {
        let name = |resource: &AclResource| {
            if let AclResource::Topic(name) = resource {
                name.clone()
            } else {
                "cluster".to_owned()
            }
        };
        let one = |needed: &RequiredPermission| {
            format!(
                "{} {}",
                needed.operation,
                needed.any_of.iter().map(name).collect::<Vec<_>>().join("|")
            )
        };
        needed.iter().map(one).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn subject_request_requires_permission_on_its_topic() {
        let state = populated_state();
        let guid = format!(
            "GET /schemas/guids/{}",
            state.schema_by_id(1, None).expect("registered").guid
        );
        for (line, expected) in [
            (
                "GET /subjects/rides-value/versions/latest",
                "DESCRIBE rides",
            ),
            (
                "GET /contexts/.team/subjects/rides-key/versions",
                "DESCRIBE rides",
            ),
            ("GET /config/rides-value", "DESCRIBE rides"),
            ("GET /associations/resources/-/rides", "DESCRIBE rides"),
            ("POST /subjects/rides-value", "DESCRIBE rides"),
            ("POST /subjects/rides-value/versions", "WRITE rides"),
            ("PUT /config/rides-value", "ALTER_CONFIGS rides"),
            // Two topics share this schema, and access to one of them is enough.
            ("GET /schemas/ids/1", "DESCRIBE copies|rides"),
            (
                "GET /schemas/ids/1/versions?subject=copies-value",
                "DESCRIBE copies|rides",
            ),
            (&guid, "DESCRIBE copies|rides"),
            ("GET /schemas/ids/77", ""),
            // Each context has its own schema IDs, so ID 1 in `.team` is a different schema.
            ("GET /contexts/.team/schemas/ids/1", "DESCRIBE own"),
            (
                "GET /schemas/ids/1?subject=:.team:own-value",
                "DESCRIBE own",
            ),
            ("GET /schemas/ids/1?subject=own-value", "DESCRIBE own"),
            ("GET /subjects/mine-value/versions/1", "DESCRIBE rides"),
            (
                "POST /compatibility/subjects/mine-value/versions",
                "DESCRIBE rides",
            ),
            ("POST /subjects/mine-value/versions", "WRITE rides"),
            (
                "POST /subjects/far-value/versions/1/tags",
                "WRITE mine, WRITE rides",
            ),
            ("DELETE /subjects/mine-value", "DELETE rides"),
            ("GET /subjects/trips-value/versions/1", "DESCRIBE trips"),
            (
                "GET /subjects/trips-value/versions/1?format=resolved",
                "DESCRIBE trips, DESCRIBE ids",
            ),
            (
                "GET /schemas/ids/3/schema?format=resolved",
                "DESCRIBE trips, DESCRIBE ids",
            ),
            ("GET /subjects", "DESCRIBE cluster"),
            ("GET /schemas", "DESCRIBE cluster"),
            ("PUT /config", "ALTER cluster"),
            ("PUT /config/:.team:", "ALTER cluster"),
            ("PUT /contexts/.team/mode", "ALTER cluster"),
            ("DELETE /contexts/.team", "ALTER cluster"),
            ("POST /associations", "ALTER cluster"),
            ("GET /schemas/types", ""),
            ("GET /config", ""),
            ("GET /", ""),
        ] {
            assert_eq!(
                describe_permissions(&RequiredPermission::for_path(
                    &state,
                    &request(line, "not JSON")
                )),
                expected,
                "{line}"
            );
        }
    }

    #[test]
    fn references_aliases_and_imports_need_extra_permissions() {
        let state = populated_state();
        for (line, body, expected) in [
            (
                "POST /subjects/new-value/versions",
                SCHEMA_WITH_REFERENCE,
                "DESCRIBE ids",
            ),
            (
                "POST /subjects/new-value",
                SCHEMA_WITH_REFERENCE,
                "DESCRIBE ids",
            ),
            (
                "POST /compatibility/subjects/new-value/versions/1",
                SCHEMA_WITH_REFERENCE,
                "DESCRIBE ids",
            ),
            (
                "PUT /config/new-value",
                r#"{"alias": "rides-value"}"#,
                "ALTER cluster",
            ),
            (
                "PUT /config/new-value",
                r#"{"compatibility": "NONE", "alias": null}"#,
                "",
            ),
            ("DELETE /config/mine-value", "", "ALTER cluster"),
            ("DELETE /config/rides-value", "", ""),
            (
                "PUT /mode/new-value",
                r#"{"mode": "import"}"#,
                "ALTER cluster",
            ),
            ("PUT /mode/new-value", r#"{"mode": "READONLY"}"#, ""),
            (
                "POST /subjects/moved-value/versions",
                r#"{"schema": "\"int\"", "id": 9}"#,
                "ALTER cluster",
            ),
        ] {
            assert_eq!(
                describe_permissions(&RequiredPermission::for_body(&state, &request(line, body))),
                expected,
                "{line} {body}"
            );
        }
    }
}
