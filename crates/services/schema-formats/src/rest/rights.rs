//! The permissions that a request requires.
//!
//! A subject is authorized as the topic that it describes: if you can write to a topic, you can register its schemas.
//! Aliases are resolved first. Changes that reach beyond one subject require ALTER on the cluster.

use super::api::CALLS;
use super::request::{ParsedRequest, Request};
use crate::openapi::{Served, served};
use crate::registry::{Mode, NewSchema, State, Version, VersionSelector, in_context, is_context, topic_of};
use authorizer::Operation;
use serde_json::Value as Json;
use std::collections::BTreeSet;

/// Maximum number of subjects to check when authorizing a schema that many subjects share.
const SUBJECTS_MAX: usize = 100;

/// A resource that permissions apply to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Of {
    /// A topic of this name, whether it exists or not.
    Topic(String),
    /// The cluster.
    Cluster,
}

/// A permission that a request requires on at least one of several resources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Needed {
    /// The operation.
    pub operation: Operation,
    /// The resources, any one of which suffices. Never empty.
    pub any_of: Vec<Of>,
}

impl Needed {
    fn new(operation: Operation, of: Of) -> Needed {
        Needed { operation, any_of: vec![of] }
    }

    fn cluster_admin() -> Needed {
        Needed::new(Operation::Alter, Of::Cluster)
    }

    fn on_name(operation: Operation, subject: &str) -> Needed {
        Needed::new(operation, Of::Topic(topic_of(subject).to_owned()))
    }

    /// Returns the permissions for an operation on the subject that `name` resolves to.
    #[must_use]
    pub fn on_subject(state: &State, operation: Operation, name: &str) -> Vec<Needed> {
        // Tagging and deleting a version follow the alias of an alias.
        let target = state.resolve(name);
        let subjects = BTreeSet::from([state.resolve(&target), target]);
        subjects.iter().map(|subject| Needed::on_name(operation, subject)).collect()
    }

    /// Returns the permissions to read the schema with `id` and all schemas that it references.
    #[must_use]
    pub fn on_resolved_schema(state: &State, id: i32) -> Vec<Needed> {
        let referenced = state.by_id(id, None).into_iter().flat_map(|version| state.referenced_subjects(version));
        let referenced = referenced.map(|subject| Needed::on_name(Operation::Describe, &subject));
        Needed::on_any(&state.subjects_with(id, None)).into_iter().chain(referenced).collect()
    }

    /// Returns the permission to read a schema that `subjects` share, or `None` if no subject has it.
    #[must_use]
    pub fn on_any(subjects: &BTreeSet<String>) -> Option<Needed> {
        let topics = subjects.iter().map(|subject| Of::Topic(topic_of(subject).to_owned()));
        let any_of: Vec<Of> = topics.take(SUBJECTS_MAX).collect();
        (!any_of.is_empty()).then_some(Needed { operation: Operation::Describe, any_of })
    }

    /// Returns the permissions that the method, path and query require. Does not read the body.
    #[must_use]
    pub fn for_path(state: &State, request: &Request<'_>) -> Vec<Needed> {
        route(state, request, |target, path| target.for_path(path))
    }

    /// Returns the further permissions that the body requires. Parses its JSON, but not the schema in it.
    #[must_use]
    pub fn for_body(state: &State, request: &Request<'_>) -> Vec<Needed> {
        route(state, request, |target, path| target.for_body(path))
    }
}

/// A request that the registry serves.
struct AuthorizationTarget<'a> {
    state: &'a State,
    asked: &'a ParsedRequest<'a>,
    context: Option<&'a str>,
}

/// Calls `needed` with the path below the context. A request that is not served needs no permission: it gets an error.
fn route(
    state: &State,
    request: &Request<'_>,
    needed: impl Fn(&AuthorizationTarget<'_>, &[&str]) -> Vec<Needed>,
) -> Vec<Needed> {
    let Ok(asked) = ParsedRequest::read(request) else { return Vec::new() };
    let segments: Vec<&str> = asked.path.iter().map(String::as_str).collect();
    let (context, path) = super::split_context(&segments);
    match served(CALLS, asked.method, path) {
        Served::Yes => needed(&AuthorizationTarget { state, asked: &asked, context }, path),
        Served::WrongMethod | Served::NotFound => Vec::new(),
    }
}

impl AuthorizationTarget<'_> {
    fn named(&self, subject: &str) -> String {
        in_context(self.context.unwrap_or_default(), subject)
    }

    fn for_path(&self, path: &[&str]) -> Vec<Needed> {
        let state = self.state;
        let on = |operation, subject: &str| Needed::on_subject(state, operation, &self.named(subject));
        let describe = |of: Of| vec![Needed::new(Operation::Describe, of)];
        let mut needed = match (self.asked.method, path) {
            ("POST", ["subjects", subject, "versions", ..]) => on(Operation::Write, subject),
            ("DELETE", ["subjects", subject, ..]) => on(Operation::Delete, subject),
            (_, ["subjects", subject, ..] | ["compatibility", "subjects", subject, ..]) => {
                on(Operation::Describe, subject)
            }
            ("GET", ["config" | "mode", subject] | ["associations", "subjects", subject]) => {
                vec![Needed::on_name(Operation::Describe, subject)]
            }
            (_, ["config" | "mode", subject]) if !is_context(subject) => {
                vec![Needed::on_name(Operation::AlterConfigs, subject)]
            }
            ("GET", ["associations", "resources", _, topic]) => describe(Of::Topic((*topic).to_owned())),
            ("GET", ["schemas", "ids", id, ..]) => {
                let subjects = id.parse().map(|id| state.subjects_with(id, self.subject_of_id().as_deref()));
                Needed::on_any(&subjects.unwrap_or_default()).into_iter().collect()
            }
            ("GET", ["schemas", "guids", guid, ..]) => {
                Needed::on_any(&state.subjects_with_guid(guid)).into_iter().collect()
            }
            ("GET", ["subjects" | "schemas" | "contexts"] | ["associations", ..]) => describe(Of::Cluster),
            ("GET", _) => Vec::new(),
            _ => vec![Needed::cluster_admin()],
        };
        // A resolved schema contains the schemas that it references.
        if self.asked.query("format") == Some("resolved") {
            let subjects = self.returned(path).into_iter().flat_map(|version| state.referenced_subjects(version));
            needed.extend(subjects.map(|subject| Needed::on_name(Operation::Describe, &subject)));
        }
        needed
    }

    fn subject_of_id(&self) -> Option<String> {
        self.asked.query("subject").or(self.context.map(|_| "")).map(|subject| self.named(subject))
    }

    /// Returns the versions whose text the response can contain.
    fn returned(&self, path: &[&str]) -> Vec<&Version> {
        let state = self.state;
        let found = match path {
            ["subjects", subject, "metadata"] => {
                return state.versions(&state.resolve(&self.named(subject))).map(AsRef::as_ref).collect();
            }
            ["subjects", subject, "versions", version, ..] => VersionSelector::parse(version)
                .and_then(|which| state.version(&self.named(subject), which, self.asked.flag("deleted")))
                .ok(),
            ["schemas", "ids", id, ..] => {
                id.parse().ok().and_then(|id| state.by_id(id, self.subject_of_id().as_deref()).ok())
            }
            ["schemas", "guids", guid] => state.by_guid(guid).ok().map(|(version, _)| version),
            _ => None,
        };
        found.into_iter().map(AsRef::as_ref).collect()
    }

    fn for_body(&self, path: &[&str]) -> Vec<Needed> {
        let (state, body) = (self.state, self.asked.body("").unwrap_or_default());
        let admin_if = |is_needed: bool| is_needed.then(Needed::cluster_admin).into_iter().collect::<Vec<_>>();
        match (self.asked.method, path) {
            ("PUT", ["config", _]) => admin_if(body.get("alias").is_some_and(|alias| !alias.is_null())),
            ("DELETE", ["config", subject]) => admin_if(state.resolve(&self.named(subject)) != self.named(subject)),
            ("PUT", ["mode", _]) => {
                admin_if(body.get("mode").and_then(Json::as_str).and_then(Mode::parse) == Some(Mode::Import))
            }
            ("POST", ["subjects", subject, ..] | ["compatibility", "subjects", subject, ..]) => {
                let schema = NewSchema::from_json(&body).unwrap_or_default();
                // An import chooses its ID, and all subjects of a context share the IDs.
                let mode = state.mode(Some(&state.resolve(&self.named(subject))));
                let mut needed = admin_if(schema.id.is_some() && mode == Mode::Import);
                let referenced: BTreeSet<&str> = schema.references.iter().map(|one| one.subject.as_str()).collect();
                needed.extend(referenced.into_iter().map(|subject| Needed::on_name(Operation::Describe, subject)));
                needed
            }
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Needed, Of};
    use crate::registry::State;
    use crate::rest::{Outcome, Request, respond};
    use types::Timestamp;

    const REFERS: &str = r#"{"schema": "\"Id\"", "references": [{"name": "Id", "subject": "ids", "version": 1}]}"#;

    fn request<'a>(line: &'a str, body: &'a str) -> Request<'a> {
        let (method, address) = line.split_once(' ').expect("a method and an address");
        let (path, query) = address.split_once('?').unwrap_or((address, ""));
        Request { method, path, query, body: body.as_bytes(), ..Request::default() }
    }

    fn registered() -> State {
        let mut state = State::default();
        for (line, body) in [
            ("POST /subjects/rides-value/versions", r#"{"schema": "\"string\""}"#),
            ("POST /subjects/copies-value/versions", r#"{"schema": "\"string\""}"#),
            ("POST /subjects/:.team:own-value/versions", r#"{"schema": "\"int\""}"#),
            ("POST /subjects/ids/versions", r#"{"schema": "{\"type\":\"fixed\",\"name\":\"Id\",\"size\":1}"}"#),
            ("POST /subjects/trips-value/versions", REFERS),
            ("PUT /config/mine-value", r#"{"alias": "rides-value"}"#),
            ("PUT /config/far-value", r#"{"alias": "mine-value"}"#),
            ("PUT /mode/moved-value", r#"{"mode": "IMPORT"}"#),
        ] {
            let Outcome::Change(change, _) = respond(&state, "", &request(line, body)) else { panic!("{line}") };
            for record in state.decide(&change).expect("the change is valid").records {
                state.apply(record.key.as_bytes(), record.value.as_deref().map(str::as_bytes), Timestamp(1));
            }
        }
        state
    }

    fn describe(needed: &[Needed]) -> String {
        let name = |of: &Of| if let Of::Topic(name) = of { name.clone() } else { "cluster".to_owned() };
        let one = |needed: &Needed| {
            format!("{} {}", needed.operation, needed.any_of.iter().map(name).collect::<Vec<_>>().join("|"))
        };
        needed.iter().map(one).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn path_is_authorized_as_its_topic() {
        let state = registered();
        let guid = format!("GET /schemas/guids/{}", state.by_id(1, None).expect("registered").guid);
        for (line, expected) in [
            ("GET /subjects/rides-value/versions/latest", "DESCRIBE rides"),
            ("GET /contexts/.team/subjects/rides-key/versions", "DESCRIBE rides"),
            ("GET /config/rides-value", "DESCRIBE rides"),
            ("GET /associations/resources/-/rides", "DESCRIBE rides"),
            ("POST /subjects/rides-value", "DESCRIBE rides"),
            ("POST /subjects/rides-value/versions", "WRITE rides"),
            ("PUT /config/rides-value", "ALTER_CONFIGS rides"),
            // Two topics share this schema, and access to one of them is enough.
            ("GET /schemas/ids/1", "DESCRIBE copies|rides"),
            ("GET /schemas/ids/1/versions?subject=copies-value", "DESCRIBE copies|rides"),
            (&guid, "DESCRIBE copies|rides"),
            ("GET /schemas/ids/77", ""),
            // Each context has its own IDs.
            ("GET /contexts/.team/schemas/ids/1", "DESCRIBE own"),
            ("GET /schemas/ids/1?subject=:.team:own-value", "DESCRIBE own"),
            ("GET /schemas/ids/1?subject=own-value", "DESCRIBE own"),
            ("GET /subjects/mine-value/versions/1", "DESCRIBE rides"),
            ("POST /compatibility/subjects/mine-value/versions", "DESCRIBE rides"),
            ("POST /subjects/mine-value/versions", "WRITE rides"),
            ("POST /subjects/far-value/versions/1/tags", "WRITE mine, WRITE rides"),
            ("DELETE /subjects/mine-value", "DELETE rides"),
            ("GET /subjects/trips-value/versions/1", "DESCRIBE trips"),
            ("GET /subjects/trips-value/versions/1?format=resolved", "DESCRIBE trips, DESCRIBE ids"),
            ("GET /schemas/ids/3/schema?format=resolved", "DESCRIBE trips, DESCRIBE ids"),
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
            assert_eq!(describe(&Needed::for_path(&state, &request(line, "not JSON"))), expected, "{line}");
        }
    }

    #[test]
    fn references_aliases_and_imports_need_extra_permissions() {
        let state = registered();
        for (line, body, expected) in [
            ("POST /subjects/new-value/versions", REFERS, "DESCRIBE ids"),
            ("POST /subjects/new-value", REFERS, "DESCRIBE ids"),
            ("POST /compatibility/subjects/new-value/versions/1", REFERS, "DESCRIBE ids"),
            ("PUT /config/new-value", r#"{"alias": "rides-value"}"#, "ALTER cluster"),
            ("PUT /config/new-value", r#"{"compatibility": "NONE", "alias": null}"#, ""),
            ("DELETE /config/mine-value", "", "ALTER cluster"),
            ("DELETE /config/rides-value", "", ""),
            ("PUT /mode/new-value", r#"{"mode": "import"}"#, "ALTER cluster"),
            ("PUT /mode/new-value", r#"{"mode": "READONLY"}"#, ""),
            ("POST /subjects/moved-value/versions", r#"{"schema": "\"int\"", "id": 9}"#, "ALTER cluster"),
        ] {
            assert_eq!(describe(&Needed::for_body(&state, &request(line, body))), expected, "{line} {body}");
        }
    }
}
