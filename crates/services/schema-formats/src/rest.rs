//! The Confluent Schema Registry REST API. A request yields either a response or a change that must be written first.
//!
//! This module does no I/O, so all nodes that have read the topic respond alike. A path under `/contexts/.team/..` is
//! the same endpoint applied to that context's subjects.

mod api;
mod request;
mod rights;

use crate::openapi::{Served, served};
use crate::registry::{
    Change, Format, ListFilter, NewAssociation, NewSchema, Refusal, State, Version, VersionSelector, in_context,
};
pub use crate::text::{decoded, encoded};
use request::{ParsedRequest, V1};
pub use request::{Request, Response, segments};
pub use rights::{Needed, Of};
use serde_json::{Value as Json, json};
use std::sync::Arc;

/// The outcome of routing a request.
#[derive(Debug)]
pub enum Outcome {
    /// The response is ready.
    Answer(Response),
    /// The request makes a change. Once it is written, pass the result to [`Pending::finish`].
    Change(Change, Pending),
}

/// A response that is waiting for its change to be written.
#[derive(Debug)]
pub struct Pending {
    content_type: &'static str,
    /// The schema, if the client sent it in base64. It is echoed back, because Confluent's Python client treats the
    /// response's text as what it sent.
    sent: Option<String>,
}

impl Pending {
    /// Builds the response from the result of the change.
    #[must_use]
    pub fn finish(self, changed: Result<Json, Refusal>) -> Response {
        match changed {
            Ok(Json::Null) => Response { status: 204, content_type: None, body: String::new() },
            Ok(mut reply) => {
                if let (Some(sent), Some(schema)) = (self.sent, reply.get_mut("schema")) {
                    *schema = Json::from(sent);
                }
                Response::json(200, self.content_type, &reply)
            }
            Err(refusal) => Response::refusal(self.content_type, &refusal),
        }
    }
}

/// Handles a request against a registry state. `cluster` is the Kafka cluster ID.
#[must_use]
pub fn respond(state: &State, cluster: &str, request: &Request<'_>) -> Outcome {
    let asked = match ParsedRequest::read(request) {
        Ok(asked) => asked,
        Err(response) => return Outcome::Answer(response),
    };
    let segments: Vec<&str> = asked.path.iter().map(String::as_str).collect();
    let (context, path) = split_context(&segments);
    let router = Router { state, cluster, asked: &asked, context };
    let routed = match served(api::CALLS, asked.method, path) {
        Served::Yes => router.route(path),
        Served::WrongMethod => Err(Failure::WrongMethod),
        Served::NotFound => Err(Failure::NotFound),
    };
    match routed {
        Ok(Reply::Json(json)) => Outcome::Answer(Response::json(200, asked.content_type, &json)),
        Ok(Reply::Text(body)) => {
            Outcome::Answer(Response { status: 200, content_type: Some(asked.content_type), body })
        }
        Ok(Reply::Change(change)) => {
            let sent = match &change {
                Change::Register { schema, .. } => Some(schema.text.clone()).filter(|_| is_serialized(schema)),
                _ => None,
            };
            Outcome::Change(change, Pending { content_type: asked.content_type, sent })
        }
        Err(Failure::Refused(refusal)) => Outcome::Answer(Response::refusal(asked.content_type, &refusal)),
        Err(Failure::NotFound) => Outcome::Answer(Response::plain(404, "HTTP 404 Not Found")),
        Err(Failure::WrongMethod) => Outcome::Answer(Response::plain(405, "HTTP 405 Method Not Allowed")),
    }
}

/// Splits a path into the context that it names and the rest.
fn split_context<'a>(path: &'a [&'a str]) -> (Option<&'a str>, &'a [&'a str]) {
    match path {
        ["contexts", context, rest @ ..] if !rest.is_empty() => (Some(*context), rest),
        path => (None, path),
    }
}

fn is_serialized(schema: &NewSchema) -> bool {
    let is_text = schema.text.contains(|c: char| c.is_whitespace() || c == ';');
    schema.kind.as_deref() == Some("PROTOBUF") && !schema.text.is_empty() && !is_text
}

enum Reply {
    Json(Json),
    Text(String),
    Change(Change),
}

enum Failure {
    Refused(Refusal),
    /// There is no such path.
    NotFound,
    /// The path exists, but not with this method.
    WrongMethod,
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        Failure::Refused(refusal)
    }
}

type RouteResult = Result<Reply, Failure>;

struct Router<'a> {
    state: &'a State,
    cluster: &'a str,
    asked: &'a ParsedRequest<'a>,
    /// The context that the path names.
    context: Option<&'a str>,
}

impl Router<'_> {
    fn route(&self, path: &[&str]) -> RouteResult {
        match path {
            [] => self.only("GET", || Ok(json!({}))),
            ["subjects"] => self.only("GET", || Ok(self.state.subjects_json(&self.selection()?))),
            ["subjects", subject, rest @ ..] => self.subject(&self.named(subject), rest),
            ["schemas", rest @ ..] => self.schemas(rest),
            ["contexts"] => self.only("GET", || Ok(self.state.contexts_json())),
            ["contexts", context] => match self.asked.method {
                "DELETE" => Ok(Reply::Change(Change::DeleteContext { context: (*context).to_owned() })),
                _ => Err(Failure::WrongMethod),
            },
            ["compatibility", "subjects", subject, "versions", rest @ ..] => self.test(&self.named(subject), rest),
            ["config", rest @ ..] if rest.len() <= 1 => self.config(rest.first().map(|subject| self.named(subject))),
            ["mode", rest @ ..] if rest.len() <= 1 => self.mode(rest.first().map(|subject| self.named(subject))),
            ["associations", rest @ ..] => self.associations(rest),
            ["v1", "metadata", "id"] => self.only("GET", || {
                let clusters = json!({"kafka-cluster": self.cluster, "schema-registry-cluster": "schema-registry"});
                Ok(json!({"scope": {"path": [], "clusters": clusters}}))
            }),
            ["openapi.json"] => self.only("GET", || Ok(api::document())),
            ["v1", "metadata", "deployment"] => self.only("GET", || Ok(json!({"attributes": []}))),
            _ => Err(Failure::NotFound),
        }
    }

    fn only(&self, method: &str, reply: impl FnOnce() -> Result<Json, Refusal>) -> RouteResult {
        match self.asked.method == method {
            true => Ok(Reply::Json(reply()?)),
            false => Err(Failure::WrongMethod),
        }
    }

    /// Qualifies a subject with the context in the path.
    fn named(&self, subject: &str) -> String {
        in_context(self.context.unwrap_or_default(), subject)
    }

    fn selection(&self) -> Result<ListFilter, Refusal> {
        let asked = self.asked;
        let prefix = asked.query("subjectPrefix");
        let prefix = match self.context {
            Some(context) => Some(format!(":{}:{}", context.trim_matches(':'), prefix.unwrap_or_default())),
            None => prefix.map(str::to_owned),
        };
        Ok(ListFilter {
            prefix,
            deleted: asked.flag("deleted"),
            deleted_only: asked.flag("deletedOnly"),
            latest_only: asked.flag("latestOnly"),
            offset: asked.number("offset")?.unwrap_or(0),
            limit: asked.number("limit")?,
        })
    }

    fn format(&self) -> Format {
        match self.asked.query("format") {
            Some("resolved") => Format::Resolved,
            Some("serialized") => Format::Serialized,
            _ => Format::Kept,
        }
    }

    fn subject(&self, subject: &str, path: &[&str]) -> RouteResult {
        let (state, asked) = (self.state, self.asked);
        let owned = || subject.to_owned();
        match (asked.method, path) {
            ("POST", []) => {
                let schema = NewSchema::from_json(&asked.body("lookUpSchemaUnderSubject")?)?;
                Ok(Reply::Json(state.look_up(subject, &schema, asked.flag("normalize"), asked.flag("deleted"))?))
            }
            ("DELETE", []) => {
                Ok(Reply::Change(Change::DeleteSubject { subject: owned(), permanent: asked.flag("permanent") }))
            }
            ("GET", ["versions"]) => Ok(Reply::Json(state.versions_json(subject, &self.selection()?)?)),
            ("POST", ["versions"]) => {
                let schema = NewSchema::from_json(&asked.body("register")?)?;
                Ok(Reply::Change(Change::Register { subject: owned(), schema, normalize: asked.flag("normalize") }))
            }
            ("GET", ["metadata"]) => {
                let values = asked.queries("value").map(str::to_owned).map(Some).chain(std::iter::repeat(None));
                let wanted: Vec<_> = asked.queries("key").map(str::to_owned).zip(values).collect();
                let version = state.latest_with(subject, &wanted, asked.flag("deleted"))?;
                Ok(Reply::Json(state.version_json(version, self.format())?))
            }
            (_, ["versions", version, rest @ ..]) => self.version(subject, VersionSelector::parse(version)?, rest),
            (_, [] | ["versions" | "metadata"]) => Err(Failure::WrongMethod),
            _ => Err(Failure::NotFound),
        }
    }

    fn version(&self, subject: &str, which: VersionSelector, path: &[&str]) -> RouteResult {
        let asked = self.asked;
        let find = || self.state.version(subject, which, asked.flag("deleted"));
        match (asked.method, path) {
            ("GET", []) => Ok(Reply::Json(self.state.version_json(find()?, self.format())?)),
            ("GET", ["schema"]) => Ok(Reply::Text(self.state.text_as(find()?, self.format())?.into_owned())),
            ("GET", ["referencedby"]) => Ok(Reply::Json(json!(self.state.referrers(find()?, asked.flag("deleted"))))),
            ("DELETE", []) => {
                let (subject, permanent) = (subject.to_owned(), asked.flag("permanent"));
                Ok(Reply::Change(Change::DeleteVersion { subject, version: which, permanent }))
            }
            ("POST", ["tags"]) => {
                let tags = asked.object("tags")?;
                Ok(Reply::Change(Change::Tag { subject: subject.to_owned(), version: which, tags }))
            }
            (_, [] | ["schema" | "referencedby" | "tags"]) => Err(Failure::WrongMethod),
            _ => Err(Failure::NotFound),
        }
    }

    fn schemas(&self, path: &[&str]) -> RouteResult {
        let (state, asked) = (self.state, self.asked);
        match path {
            [] => self.only("GET", || match asked.query("ruleType") {
                // Rules are not supported, so no schema has any.
                Some(_) => Ok(json!([])),
                None => Ok(state.schemas_json(&self.selection()?)),
            }),
            ["types"] => self.only("GET", || Ok(json!(["JSON", "PROTOBUF", "AVRO"]))),
            ["ids", id, rest @ ..] => {
                let id = id.parse().map_err(|_| Refusal::new(404, "HTTP 404 Not Found"))?;
                let subject = asked.query("subject").map(|subject| self.named(subject));
                let subject = subject.or_else(|| self.context.map(|_| self.named("")));
                self.id(id, subject.as_deref(), rest)
            }
            ["guids", guid] if asked.method == "GET" => {
                let found = state.by_guid(guid)?.0;
                Ok(Reply::Text(state.version_text(found, self.format(), &["subject", "version", "id"])?))
            }
            ["guids", guid, "ids"] => self.only("GET", || {
                let ids = state.by_guid(guid)?.1;
                Ok(ids.into_iter().map(|(context, id)| json!({"context": context, "id": id})).collect())
            }),
            _ => Err(Failure::NotFound),
        }
    }

    fn id(&self, id: i32, subject: Option<&str>, path: &[&str]) -> RouteResult {
        let (state, asked) = (self.state, self.asked);
        if asked.method != "GET" {
            return Err(Failure::WrongMethod);
        }
        let version = || -> Result<&Arc<Version>, Refusal> { state.by_id(id, subject) };
        let uses = || state.uses(id, subject, asked.flag("deleted"));
        Ok(match path {
            [] => {
                let mut text = state.version_text(version()?, self.format(), &["id"])?;
                if asked.flag("fetchMaxId") {
                    text.truncate(text.len() - 1);
                    text.push_str(&format!(",\"maxId\":{}}}", state.highest_id(subject)));
                }
                Reply::Text(text)
            }
            ["schema"] => Reply::Text(state.text_as(version()?, self.format())?.into_owned()),
            ["subjects"] => {
                let mut subjects: Vec<String> = uses()?.into_iter().map(|(subject, _)| subject).collect();
                subjects.dedup();
                Reply::Json(json!(subjects))
            }
            ["versions"] => {
                let uses = uses()?.into_iter();
                Reply::Json(uses.map(|(subject, version)| json!({"subject": subject, "version": version})).collect())
            }
            _ => return Err(Failure::NotFound),
        })
    }

    fn test(&self, subject: &str, path: &[&str]) -> RouteResult {
        let asked = self.asked;
        let which = match (asked.method, path) {
            ("POST", []) => None,
            ("POST", [version]) => Some(VersionSelector::parse(version)?),
            (_, [] | [_]) => return Err(Failure::WrongMethod),
            _ => return Err(Failure::NotFound),
        };
        let schema = NewSchema::from_json(&asked.body("testCompatibilityBySubjectName")?)?;
        let conflict = self.state.conflict(subject, which, &schema, asked.flag("normalize"))?;
        let mut json = json!({"is_compatible": conflict.is_none()});
        if asked.flag("verbose") {
            json["messages"] = json!(conflict.map(|conflict| conflict.messages()).unwrap_or_default());
        }
        Ok(Reply::Json(json))
    }

    fn config(&self, subject: Option<String>) -> RouteResult {
        let asked = self.asked;
        Ok(match asked.method {
            "GET" => Reply::Json(self.state.config_json(level(&subject), asked.flag("defaultToGlobal"))?),
            "PUT" => Reply::Change(Change::SetConfig { subject, config: asked.object("updateSubjectLevelConfig")? }),
            "DELETE" => Reply::Change(Change::DeleteConfig { subject }),
            _ => return Err(Failure::WrongMethod),
        })
    }

    fn mode(&self, subject: Option<String>) -> RouteResult {
        let asked = self.asked;
        Ok(match asked.method {
            "GET" => Reply::Json(self.state.mode_json(level(&subject), asked.flag("defaultToGlobal"))?),
            "PUT" => {
                let body = asked.object("updateMode")?;
                let mode = body.get("mode").and_then(Json::as_str).unwrap_or_default().to_owned();
                Reply::Change(Change::SetMode { subject, mode, force: asked.flag("force") })
            }
            "DELETE" => Reply::Change(Change::DeleteMode { subject }),
            _ => return Err(Failure::WrongMethod),
        })
    }

    fn associations(&self, path: &[&str]) -> RouteResult {
        let asked = self.asked;
        let kinds: Vec<String> = asked.queries("associationType").map(str::to_owned).collect();
        let kind = asked.query("resourceType");
        let list = |by: &[(&str, &str)]| {
            let kind = kind.map(|kind| ("resourceType", kind));
            let by: Vec<(&str, &str)> = by.iter().copied().chain(kind).collect();
            Reply::Json(self.state.associations_json(&by, &kinds))
        };
        Ok(match (asked.method, path) {
            ("POST" | "PUT", []) => {
                Reply::Change(Change::Associate(NewAssociation::from_json(&asked.body("createAssociation")?)?))
            }
            ("GET", ["subjects", subject]) => list(&[("subject", subject)]),
            ("GET", ["resources", namespace, name]) => {
                list(&[("resourceNamespace", namespace), ("resourceName", name)])
            }
            ("GET", ["resources", id]) => list(&[("resourceId", id)]),
            ("DELETE", ["resources", id]) => Reply::Change(Change::Dissociate {
                resource: (*id).to_owned(),
                resource_type: kind.map(str::to_owned),
                kinds,
            }),
            (_, [] | ["subjects" | "resources", _] | ["resources", _, _]) => return Err(Failure::WrongMethod),
            _ => return Err(Failure::NotFound),
        })
    }
}

/// Returns the config level that a path names. The default context is the global level.
fn level(subject: &Option<String>) -> Option<&str> {
    subject.as_deref().filter(|subject| !subject.is_empty())
}

/// The response content type for clients that accept any.
pub const CONTENT_TYPE: &str = V1;

#[cfg(test)]
mod tests;
