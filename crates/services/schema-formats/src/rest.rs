//! The Confluent Schema Registry REST API. Routing a request returns either a response, or a change that must be
//! written to the `_schemas` topic before the response can be sent.
//!
//! This module does no I/O, so all nodes that have read the topic give the same response. Prefixing an endpoint's path
//! with `/contexts/.team` applies that endpoint to the subjects of the context `.team`.

mod api;
mod permissions;
mod request;

use crate::openapi::{EndpointMatch, match_endpoint};
use crate::registry::{
    ListFilter, NewAssociation, NewSchema, RegistryChange, RegistryError, RegistryState,
    SchemaTextFormat, SchemaVersion, VersionSelector, qualify,
};
pub use crate::text::{percent_decode, percent_encode};
pub use permissions::{AclResource, RequiredPermission};
use request::{ParsedRequest, V1_MEDIA_TYPE};
pub use request::{Request, Response, path_segments};
use serde_json::{Value as Json, json};
use std::sync::Arc;

/// The outcome of routing a request.
#[derive(Debug)]
pub enum RouteOutcome {
    /// The response is ready.
    Respond(Response),
    /// The request modifies the registry. The caller must write the change and pass the result to
    /// [`PendingResponse::finish`].
    Change(RegistryChange, PendingResponse),
}

/// A response that is waiting for its change to be written.
#[derive(Debug)]
pub struct PendingResponse {
    content_type: &'static str,
    /// The schema text, if the client sent it in base64. The response must echo this text, because Confluent's Python
    /// client assumes that the response contains the text that it sent.
    base64_schema: Option<String>,
}

impl PendingResponse {
    /// Builds the response from the result of the change.
    #[must_use]
    pub fn finish(self, changed: Result<Json, RegistryError>) -> Response {
        match changed {
            Ok(Json::Null) => Response {
                status: 204,
                content_type: None,
                body: String::new(),
            },
            Ok(mut reply) => {
                if let (Some(sent), Some(schema)) = (self.base64_schema, reply.get_mut("schema")) {
                    *schema = Json::from(sent);
                }
                Response::json(200, self.content_type, &reply)
            }
            Err(error) => Response::from_error(self.content_type, &error),
        }
    }
}

/// Handles a request against a registry state. `cluster` is the Kafka cluster ID.
#[must_use]
pub fn route_request(state: &RegistryState, cluster: &str, request: &Request<'_>) -> RouteOutcome {
    let parsed = match ParsedRequest::parse(request) {
        Ok(parsed) => parsed,
        Err(response) => return RouteOutcome::Respond(response),
    };
    let segments: Vec<&str> = parsed.path.iter().map(String::as_str).collect();
    let (context, path) = split_context(&segments);
    let router = Router {
        state,
        cluster,
        request: &parsed,
        context,
    };
    let routed = match match_endpoint(api::ENDPOINTS, parsed.method, path) {
        EndpointMatch::Found => router.route(path),
        EndpointMatch::WrongMethod => Err(RouteError::MethodNotAllowed),
        EndpointMatch::NotFound => Err(RouteError::NotFound),
    };
    match routed {
        Ok(Reply::Json(json)) => {
            RouteOutcome::Respond(Response::json(200, parsed.content_type, &json))
        }
        Ok(Reply::Text(body)) => RouteOutcome::Respond(Response {
            status: 200,
            content_type: Some(parsed.content_type),
            body,
        }),
        Ok(Reply::Change(change)) => {
            let base64_schema = match &change {
                RegistryChange::Register { schema, .. } => {
                    Some(schema.text.clone()).filter(|_| is_serialized_protobuf(schema))
                }
                _ => None,
            };
            RouteOutcome::Change(
                change,
                PendingResponse {
                    content_type: parsed.content_type,
                    base64_schema,
                },
            )
        }
        Err(RouteError::Rejected(error)) => {
            RouteOutcome::Respond(Response::from_error(parsed.content_type, &error))
        }
        Err(RouteError::NotFound) => {
            RouteOutcome::Respond(Response::http_error(404, "HTTP 404 Not Found"))
        }
        Err(RouteError::MethodNotAllowed) => {
            RouteOutcome::Respond(Response::http_error(405, "HTTP 405 Method Not Allowed"))
        }
    }
}

/// Splits a leading `/contexts/{context}` off a path. Returns the context, if any, and the rest of the path.
fn split_context<'a>(path: &'a [&'a str]) -> (Option<&'a str>, &'a [&'a str]) {
    match path {
        ["contexts", context, rest @ ..] if !rest.is_empty() => (Some(*context), rest),
        path => (None, path),
    }
}

fn is_serialized_protobuf(schema: &NewSchema) -> bool {
    let is_text = schema
        .text
        .contains(|c: char| c.is_whitespace() || c == ';');
    schema.kind.as_deref() == Some("PROTOBUF") && !schema.text.is_empty() && !is_text
}

enum Reply {
    Json(Json),
    Text(String),
    Change(RegistryChange),
}

enum RouteError {
    Rejected(RegistryError),
    /// There is no such path.
    NotFound,
    /// The path exists, but not with this method.
    MethodNotAllowed,
}

impl From<RegistryError> for RouteError {
    fn from(error: RegistryError) -> RouteError {
        RouteError::Rejected(error)
    }
}

type RouteResult = Result<Reply, RouteError>;

struct Router<'a> {
    state: &'a RegistryState,
    cluster: &'a str,
    request: &'a ParsedRequest<'a>,
    /// The context given by the path's `/contexts/{context}` prefix, if any.
    context: Option<&'a str>,
}

impl Router<'_> {
    fn route(&self, path: &[&str]) -> RouteResult {
        match path {
            [] => self.require_method("GET", || Ok(json!({}))),
            ["subjects"] => self.require_method("GET", || Ok(self.state.subjects_json(&self.list_filter()?))),
            ["subjects", subject, rest @ ..] => self.route_subject(&self.qualify(subject), rest),
            ["schemas", rest @ ..] => self.route_schemas(rest),
            ["contexts"] => self.require_method("GET", || Ok(self.state.contexts_json())),
            ["contexts", context] => match self.request.method {
                "DELETE" => Ok(Reply::Change(RegistryChange::DeleteContext { context: (*context).to_owned() })),
                _ => Err(RouteError::MethodNotAllowed),
            },
            ["compatibility", "subjects", subject, "versions", rest @ ..] => {
                self.route_compatibility(&self.qualify(subject), rest)
            }
            ["config", rest @ ..] if rest.len() <= 1 => {
                self.route_config(rest.first().map(|subject| self.qualify(subject)))
            }
            ["mode", rest @ ..] if rest.len() <= 1 => {
                self.route_mode(rest.first().map(|subject| self.qualify(subject)))
            }
            ["associations", rest @ ..] => self.route_associations(rest),
            ["v1", "metadata", "id"] => self.require_method("GET", || {
                let clusters = json!({"kafka-cluster": self.cluster, "schema-registry-cluster": "schema-registry"});
                Ok(json!({"scope": {"path": [], "clusters": clusters}}))
            }),
            ["openapi.json"] => self.require_method("GET", || Ok(api::openapi_document())),
            ["v1", "metadata", "deployment"] => self.require_method("GET", || Ok(json!({"attributes": []}))),
            _ => Err(RouteError::NotFound),
        }
    }

    fn require_method(
        &self,
        method: &str,
        reply: impl FnOnce() -> Result<Json, RegistryError>,
    ) -> RouteResult {
        match self.request.method == method {
            true => Ok(Reply::Json(reply()?)),
            false => Err(RouteError::MethodNotAllowed),
        }
    }

    /// Qualifies a subject with the context in the path.
    fn qualify(&self, subject: &str) -> String {
        qualify(self.context.unwrap_or_default(), subject)
    }

    fn list_filter(&self) -> Result<ListFilter, RegistryError> {
        let request = self.request;
        let prefix = request.query_param("subjectPrefix");
        let prefix = match self.context {
            Some(context) => Some(format!(
                ":{}:{}",
                context.trim_matches(':'),
                prefix.unwrap_or_default()
            )),
            None => prefix.map(str::to_owned),
        };
        Ok(ListFilter {
            prefix,
            deleted: request.bool_param("deleted"),
            deleted_only: request.bool_param("deletedOnly"),
            latest_only: request.bool_param("latestOnly"),
            offset: request.number_param("offset")?.unwrap_or(0),
            limit: request.number_param("limit")?,
        })
    }

    fn requested_format(&self) -> SchemaTextFormat {
        match self.request.query_param("format") {
            Some("resolved") => SchemaTextFormat::Resolved,
            Some("serialized") => SchemaTextFormat::Serialized,
            _ => SchemaTextFormat::Stored,
        }
    }

    fn route_subject(&self, subject: &str, path: &[&str]) -> RouteResult {
        let (state, request) = (self.state, self.request);
        let owned = || subject.to_owned();
        match (request.method, path) {
            ("POST", []) => {
                let schema =
                    NewSchema::from_json(&request.body_as_json("lookUpSchemaUnderSubject")?)?;
                Ok(Reply::Json(state.lookup_schema(
                    subject,
                    &schema,
                    request.bool_param("normalize"),
                    request.bool_param("deleted"),
                )?))
            }
            ("DELETE", []) => Ok(Reply::Change(RegistryChange::DeleteSubject {
                subject: owned(),
                permanent: request.bool_param("permanent"),
            })),
            ("GET", ["versions"]) => Ok(Reply::Json(
                state.versions_json(subject, &self.list_filter()?)?,
            )),
            ("POST", ["versions"]) => {
                let schema = NewSchema::from_json(&request.body_as_json("register")?)?;
                Ok(Reply::Change(RegistryChange::Register {
                    subject: owned(),
                    schema,
                    normalize: request.bool_param("normalize"),
                }))
            }
            ("GET", ["metadata"]) => {
                let values = request
                    .query_values("value")
                    .map(str::to_owned)
                    .map(Some)
                    .chain(std::iter::repeat(None));
                let properties: Vec<_> = request
                    .query_values("key")
                    .map(str::to_owned)
                    .zip(values)
                    .collect();
                let version = state.latest_with_metadata(
                    subject,
                    &properties,
                    request.bool_param("deleted"),
                )?;
                Ok(Reply::Json(
                    state.version_json(version, self.requested_format())?,
                ))
            }
            (_, ["versions", version, rest @ ..]) => {
                self.route_version(subject, VersionSelector::parse(version)?, rest)
            }
            (_, [] | ["versions" | "metadata"]) => Err(RouteError::MethodNotAllowed),
            _ => Err(RouteError::NotFound),
        }
    }

    fn route_version(&self, subject: &str, which: VersionSelector, path: &[&str]) -> RouteResult {
        let request = self.request;
        let find = || {
            self.state
                .find_version(subject, which, request.bool_param("deleted"))
        };
        match (request.method, path) {
            ("GET", []) => Ok(Reply::Json(
                self.state.version_json(find()?, self.requested_format())?,
            )),
            ("GET", ["schema"]) => Ok(Reply::Text(
                self.state
                    .text_in_format(find()?, self.requested_format())?
                    .into_owned(),
            )),
            ("GET", ["referencedby"]) => Ok(Reply::Json(json!(
                self.state
                    .referencing_schema_ids(find()?, request.bool_param("deleted"))
            ))),
            ("DELETE", []) => {
                let (subject, permanent) = (subject.to_owned(), request.bool_param("permanent"));
                Ok(Reply::Change(RegistryChange::DeleteVersion {
                    subject,
                    version: which,
                    permanent,
                }))
            }
            ("POST", ["tags"]) => {
                let tags = request.body_as_object("tags")?;
                Ok(Reply::Change(RegistryChange::Tag {
                    subject: subject.to_owned(),
                    version: which,
                    tags,
                }))
            }
            (_, [] | ["schema" | "referencedby" | "tags"]) => Err(RouteError::MethodNotAllowed),
            _ => Err(RouteError::NotFound),
        }
    }

    fn route_schemas(&self, path: &[&str]) -> RouteResult {
        let (state, request) = (self.state, self.request);
        match path {
            [] => self.require_method("GET", || match request.query_param("ruleType") {
                // This registry does not support data contract rules, so filtering by `ruleType` matches no schemas.
                Some(_) => Ok(json!([])),
                None => Ok(state.schemas_json(&self.list_filter()?)),
            }),
            ["types"] => self.require_method("GET", || Ok(json!(["JSON", "PROTOBUF", "AVRO"]))),
            ["ids", id, rest @ ..] => {
                let id = id
                    .parse()
                    .map_err(|_| RegistryError::new(404, "HTTP 404 Not Found"))?;
                let subject = request
                    .query_param("subject")
                    .map(|subject| self.qualify(subject));
                let subject = subject.or_else(|| self.context.map(|_| self.qualify("")));
                self.route_schema_id(id, subject.as_deref(), rest)
            }
            ["guids", guid] if request.method == "GET" => {
                let found = state.schema_by_guid(guid)?.0;
                Ok(Reply::Text(state.serialize_version(
                    found,
                    self.requested_format(),
                    &["subject", "version", "id"],
                )?))
            }
            ["guids", guid, "ids"] => self.require_method("GET", || {
                let ids = state.schema_by_guid(guid)?.1;
                Ok(ids
                    .into_iter()
                    .map(|(context, id)| json!({"context": context, "id": id}))
                    .collect())
            }),
            _ => Err(RouteError::NotFound),
        }
    }

    fn route_schema_id(&self, id: i32, subject: Option<&str>, path: &[&str]) -> RouteResult {
        let (state, request) = (self.state, self.request);
        if request.method != "GET" {
            return Err(RouteError::MethodNotAllowed);
        }
        let version =
            || -> Result<&Arc<SchemaVersion>, RegistryError> { state.schema_by_id(id, subject) };
        let uses = || state.subject_versions_with_id(id, subject, request.bool_param("deleted"));
        Ok(match path {
            [] => {
                let mut text =
                    state.serialize_version(version()?, self.requested_format(), &["id"])?;
                if request.bool_param("fetchMaxId") {
                    text.truncate(text.len() - 1);
                    text.push_str(&format!(",\"maxId\":{}}}", state.highest_id(subject)));
                }
                Reply::Text(text)
            }
            ["schema"] => Reply::Text(
                state
                    .text_in_format(version()?, self.requested_format())?
                    .into_owned(),
            ),
            ["subjects"] => {
                let mut subjects: Vec<String> =
                    uses()?.into_iter().map(|(subject, _)| subject).collect();
                subjects.dedup();
                Reply::Json(json!(subjects))
            }
            ["versions"] => {
                let uses = uses()?.into_iter();
                Reply::Json(
                    uses.map(|(subject, version)| json!({"subject": subject, "version": version}))
                        .collect(),
                )
            }
            _ => return Err(RouteError::NotFound),
        })
    }

    fn route_compatibility(&self, subject: &str, path: &[&str]) -> RouteResult {
        let request = self.request;
        let which = match (request.method, path) {
            ("POST", []) => None,
            ("POST", [version]) => Some(VersionSelector::parse(version)?),
            (_, [] | [_]) => return Err(RouteError::MethodNotAllowed),
            _ => return Err(RouteError::NotFound),
        };
        let schema =
            NewSchema::from_json(&request.body_as_json("testCompatibilityBySubjectName")?)?;
        let conflict = self.state.test_compatibility(
            subject,
            which,
            &schema,
            request.bool_param("normalize"),
        )?;
        let mut json = json!({"is_compatible": conflict.is_none()});
        if request.bool_param("verbose") {
            json["messages"] = json!(
                conflict
                    .map(|conflict| conflict.confluent_messages())
                    .unwrap_or_default()
            );
        }
        Ok(Reply::Json(json))
    }

    fn route_config(&self, subject: Option<String>) -> RouteResult {
        let request = self.request;
        Ok(match request.method {
            "GET" => Reply::Json(self.state.config_json(
                config_scope(&subject),
                request.bool_param("defaultToGlobal"),
            )?),
            "PUT" => Reply::Change(RegistryChange::SetConfig {
                subject,
                config: request.body_as_object("updateSubjectLevelConfig")?,
            }),
            "DELETE" => Reply::Change(RegistryChange::DeleteConfig { subject }),
            _ => return Err(RouteError::MethodNotAllowed),
        })
    }

    fn route_mode(&self, subject: Option<String>) -> RouteResult {
        let request = self.request;
        Ok(match request.method {
            "GET" => Reply::Json(self.state.mode_json(
                config_scope(&subject),
                request.bool_param("defaultToGlobal"),
            )?),
            "PUT" => {
                let body = request.body_as_object("updateMode")?;
                let mode = body
                    .get("mode")
                    .and_then(Json::as_str)
                    .unwrap_or_default()
                    .to_owned();
                Reply::Change(RegistryChange::SetMode {
                    subject,
                    mode,
                    force: request.bool_param("force"),
                })
            }
            "DELETE" => Reply::Change(RegistryChange::DeleteMode { subject }),
            _ => return Err(RouteError::MethodNotAllowed),
        })
    }

    fn route_associations(&self, path: &[&str]) -> RouteResult {
        let request = self.request;
        let association_types: Vec<String> = request
            .query_values("associationType")
            .map(str::to_owned)
            .collect();
        let kind = request.query_param("resourceType");
        let list = |by: &[(&str, &str)]| {
            let kind = kind.map(|kind| ("resourceType", kind));
            let by: Vec<(&str, &str)> = by.iter().copied().chain(kind).collect();
            Reply::Json(self.state.associations_json(&by, &association_types))
        };
        Ok(match (request.method, path) {
            ("POST" | "PUT", []) => Reply::Change(RegistryChange::Associate(
                NewAssociation::from_json(&request.body_as_json("createAssociation")?)?,
            )),
            ("GET", ["subjects", subject]) => list(&[("subject", subject)]),
            ("GET", ["resources", namespace, name]) => {
                list(&[("resourceNamespace", namespace), ("resourceName", name)])
            }
            ("GET", ["resources", id]) => list(&[("resourceId", id)]),
            ("DELETE", ["resources", id]) => Reply::Change(RegistryChange::Dissociate {
                resource: (*id).to_owned(),
                resource_type: kind.map(str::to_owned),
                association_types,
            }),
            (_, [] | ["subjects" | "resources", _] | ["resources", _, _]) => {
                return Err(RouteError::MethodNotAllowed);
            }
            _ => return Err(RouteError::NotFound),
        })
    }
}

/// Returns the subject or context whose configs a request addresses, or `None` for the global configs. The default
/// context uses the global configs.
fn config_scope(subject: &Option<String>) -> Option<&str> {
    subject.as_deref().filter(|subject| !subject.is_empty())
}

/// The content type of responses when the client accepts any content type.
pub const CONTENT_TYPE: &str = V1_MEDIA_TYPE;

#[cfg(test)]
mod tests;
