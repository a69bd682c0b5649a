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

    routed_outcome(routed, parsed.content_type)
}

/// Converts the result of routing to a response, or to a change with its pending response.
fn routed_outcome(routed: RouteResult, content_type: &'static str) -> RouteOutcome {
    let response = match routed {
        Ok(Reply::Change(change)) => {
            let pending = PendingResponse {
                content_type,
                base64_schema: base64_schema(&change),
            };
            return RouteOutcome::Change(change, pending);
        }
        Ok(Reply::Json(json)) => Response::json(200, content_type, &json),
        Ok(Reply::Text(body)) => Response {
            status: 200,
            content_type: Some(content_type),
            body,
        },
        Err(RouteError::Rejected(error)) => Response::from_error(content_type, &error),
        Err(RouteError::NotFound) => Response::http_error(404, "HTTP 404 Not Found"),
        Err(RouteError::MethodNotAllowed) => {
            Response::http_error(405, "HTTP 405 Method Not Allowed")
        }
    };

    RouteOutcome::Respond(response)
}

/// Returns the schema text of a registration, if the client sent it in base64.
fn base64_schema(change: &RegistryChange) -> Option<String> {
    match change {
        RegistryChange::Register { schema, .. } if is_serialized_protobuf(schema) => {
            Some(schema.text.clone())
        }
        _ => None,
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
    /// Routes a request by its path, without the context prefix.
    fn route(&self, path: &[&str]) -> RouteResult {
        match path {
            [] => self.require_method("GET", || Ok(json!({}))),
            ["subjects"] => {
                self.require_method("GET", || Ok(self.state.subjects_json(&self.list_filter()?)))
            }
            ["subjects", subject, rest @ ..] => self.route_subject(&self.qualify(subject), rest),
            ["schemas", rest @ ..] => self.route_schemas(rest),
            ["contexts"] => self.require_method("GET", || Ok(self.state.contexts_json())),
            ["contexts", context] => match self.request.method {
                "DELETE" => Ok(Reply::Change(RegistryChange::DeleteContext {
                    context: (*context).to_owned(),
                })),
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
            ["v1", "metadata", "id"] => self.require_method("GET", || Ok(self.cluster_ids_json())),
            ["openapi.json"] => self.require_method("GET", || Ok(api::openapi_document())),
            ["v1", "metadata", "deployment"] => {
                self.require_method("GET", || Ok(json!({"attributes": []})))
            }
            _ => Err(RouteError::NotFound),
        }
    }

    fn cluster_ids_json(&self) -> Json {
        let clusters = json!({
            "kafka-cluster": self.cluster,
            "schema-registry-cluster": "schema-registry",
        });
        json!({"scope": {"path": [], "clusters": clusters}})
    }

    fn require_method(
        &self,
        method: &str,
        reply: impl FnOnce() -> Result<Json, RegistryError>,
    ) -> RouteResult {
        if self.request.method != method {
            return Err(RouteError::MethodNotAllowed);
        }

        Ok(Reply::Json(reply()?))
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
            rule_type: request.query_param("ruleType").map(str::to_owned),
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

    /// Routes a request for `/subjects/{subject}/{path}`.
    fn route_subject(&self, subject: &str, path: &[&str]) -> RouteResult {
        let request = self.request;

        match (request.method, path) {
            ("POST", []) => self.lookup_schema(subject),
            ("DELETE", []) => Ok(Reply::Change(RegistryChange::DeleteSubject {
                subject: subject.to_owned(),
                permanent: request.bool_param("permanent"),
            })),
            ("GET", ["versions"]) => {
                let versions = self.state.versions_json(subject, &self.list_filter()?)?;
                Ok(Reply::Json(versions))
            }
            ("POST", ["versions"]) => {
                let schema = NewSchema::from_json(&request.body_as_json("register")?)?;
                Ok(Reply::Change(RegistryChange::Register {
                    subject: subject.to_owned(),
                    schema,
                    normalize: request.bool_param("normalize"),
                }))
            }
            ("GET", ["metadata"]) => self.latest_with_metadata(subject),
            (_, ["versions", version, rest @ ..]) => {
                self.route_version(subject, VersionSelector::parse(version)?, rest)
            }
            (_, [] | ["versions" | "metadata"]) => Err(RouteError::MethodNotAllowed),
            _ => Err(RouteError::NotFound),
        }
    }

    fn lookup_schema(&self, subject: &str) -> RouteResult {
        let schema = NewSchema::from_json(&self.request.body_as_json("lookUpSchemaUnderSubject")?)?;
        let normalize = self.request.bool_param("normalize");
        let deleted_too = self.request.bool_param("deleted");

        let version = self
            .state
            .lookup_schema(subject, &schema, normalize, deleted_too)?;
        Ok(Reply::Json(version))
    }

    /// Responds with the newest version that has the query's properties. The nth `key` is paired with the nth `value`.
    fn latest_with_metadata(&self, subject: &str) -> RouteResult {
        let mut values = self.request.query_values("value");
        let mut properties = Vec::new();
        for key in self.request.query_values("key") {
            let value = values.next().map(str::to_owned);
            properties.push((key.to_owned(), value));
        }

        let deleted_too = self.request.bool_param("deleted");
        let version = self
            .state
            .latest_with_metadata(subject, &properties, deleted_too)?;
        let json = self.state.version_json(version, self.requested_format())?;
        Ok(Reply::Json(json))
    }

    /// Routes a request for `/subjects/{subject}/versions/{which}/{path}`.
    fn route_version(&self, subject: &str, which: VersionSelector, path: &[&str]) -> RouteResult {
        let state = self.state;
        let request = self.request;
        let deleted_too = request.bool_param("deleted");

        match (request.method, path) {
            ("GET", []) => {
                let version = state.find_version(subject, which, deleted_too)?;
                let json = state.version_json(version, self.requested_format())?;
                Ok(Reply::Json(json))
            }
            ("GET", ["schema"]) => {
                let version = state.find_version(subject, which, deleted_too)?;
                self.schema_text(version)
            }
            ("GET", ["referencedby"]) => {
                let version = state.find_version(subject, which, deleted_too)?;
                let ids = state.referencing_schema_ids(version, deleted_too);
                Ok(Reply::Json(json!(ids)))
            }
            ("DELETE", []) => Ok(Reply::Change(RegistryChange::DeleteVersion {
                subject: subject.to_owned(),
                version: which,
                permanent: request.bool_param("permanent"),
            })),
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

    fn schema_text(&self, version: &SchemaVersion) -> RouteResult {
        let text = self
            .state
            .text_in_format(version, self.requested_format())?;
        Ok(Reply::Text(text.into_owned()))
    }

    /// Routes a request for `/schemas/{path}`.
    fn route_schemas(&self, path: &[&str]) -> RouteResult {
        let state = self.state;
        let request = self.request;

        match path {
            [] => self.require_method("GET", || Ok(state.schemas_json(&self.list_filter()?))),
            ["types"] => self.require_method("GET", || Ok(json!(["JSON", "PROTOBUF", "AVRO"]))),
            ["ids", id, rest @ ..] => {
                let id = id
                    .parse()
                    .map_err(|_| RegistryError::new(404, "HTTP 404 Not Found"))?;
                let subject = id_lookup_subject(request, self.context);
                self.route_schema_id(id, subject.as_deref(), rest)
            }
            ["guids", guid] if request.method == "GET" => {
                let (version, _) = state.schema_by_guid(guid)?;
                let omitted = ["subject", "version", "id"];
                let text = state.serialize_version(version, self.requested_format(), &omitted)?;
                Ok(Reply::Text(text))
            }
            ["guids", guid, "ids"] => self.require_method("GET", || {
                let (_, ids) = state.schema_by_guid(guid)?;
                Ok(ids
                    .into_iter()
                    .map(|(context, id)| json!({"context": context, "id": id}))
                    .collect())
            }),
            _ => Err(RouteError::NotFound),
        }
    }

    /// Routes a request for `/schemas/ids/{id}/{path}`.
    fn route_schema_id(&self, id: i32, subject: Option<&str>, path: &[&str]) -> RouteResult {
        if self.request.method != "GET" {
            return Err(RouteError::MethodNotAllowed);
        }

        let state = self.state;
        let deleted_too = self.request.bool_param("deleted");
        match path {
            [] => self.schema_by_id(id, subject),
            ["schema"] => self.schema_text(state.schema_by_id(id, subject)?),
            ["subjects"] => {
                let uses = state.subject_versions_with_id(id, subject, deleted_too)?;
                let mut subjects: Vec<String> =
                    uses.into_iter().map(|(subject, _)| subject).collect();
                // `uses` is sorted by subject, so duplicates are adjacent.
                subjects.dedup();
                Ok(Reply::Json(json!(subjects)))
            }
            ["versions"] => {
                let uses = state.subject_versions_with_id(id, subject, deleted_too)?;
                let versions = uses
                    .into_iter()
                    .map(|(subject, version)| json!({"subject": subject, "version": version}));
                Ok(Reply::Json(versions.collect()))
            }
            _ => Err(RouteError::NotFound),
        }
    }

    fn schema_by_id(&self, id: i32, subject: Option<&str>) -> RouteResult {
        let version = self.state.schema_by_id(id, subject)?;
        let mut text = self
            .state
            .serialize_version(version, self.requested_format(), &["id"])?;

        if self.request.bool_param("fetchMaxId") {
            // The object is already serialized, so the field replaces its closing brace.
            let max_id = self.state.highest_id(subject);
            text.truncate(text.len() - 1);
            text.push_str(&format!(",\"maxId\":{max_id}}}"));
        }

        Ok(Reply::Text(text))
    }

    /// Routes a request for `/compatibility/subjects/{subject}/versions/{path}`.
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
        let normalize = request.bool_param("normalize");
        let conflict = self
            .state
            .test_compatibility(subject, which, &schema, normalize)?;

        let mut json = json!({"is_compatible": conflict.is_none()});
        if request.bool_param("verbose") {
            let messages = match conflict {
                Some(conflict) => conflict.confluent_messages(),
                None => Vec::new(),
            };
            json["messages"] = json!(messages);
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

    /// Routes a request for `/mode` or `/mode/{subject}`.
    fn route_mode(&self, subject: Option<String>) -> RouteResult {
        let request = self.request;

        Ok(match request.method {
            "GET" => {
                let default_to_global = request.bool_param("defaultToGlobal");
                Reply::Json(
                    self.state
                        .mode_json(config_scope(&subject), default_to_global)?,
                )
            }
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

    /// Routes a request for `/associations/{path}`.
    fn route_associations(&self, path: &[&str]) -> RouteResult {
        let request = self.request;

        match (request.method, path) {
            ("POST" | "PUT", []) => {
                let new = NewAssociation::from_json(&request.body_as_json("createAssociation")?)?;
                Ok(Reply::Change(RegistryChange::Associate(new)))
            }
            ("GET", ["subjects", subject]) => Ok(self.list_associations(&[("subject", subject)])),
            ("GET", ["resources", namespace, name]) => {
                Ok(self
                    .list_associations(&[("resourceNamespace", namespace), ("resourceName", name)]))
            }
            ("GET", ["resources", id]) => Ok(self.list_associations(&[("resourceId", id)])),
            ("DELETE", ["resources", id]) => Ok(Reply::Change(RegistryChange::Dissociate {
                resource: (*id).to_owned(),
                resource_type: request.query_param("resourceType").map(str::to_owned),
                association_types: self.association_types(),
            })),
            (_, [] | ["subjects" | "resources", _] | ["resources", _, _]) => {
                Err(RouteError::MethodNotAllowed)
            }
            _ => Err(RouteError::NotFound),
        }
    }

    /// Lists the associations that have the field values `by`, and the types that the query requests.
    fn list_associations(&self, by: &[(&str, &str)]) -> Reply {
        let mut by = by.to_vec();
        if let Some(resource_type) = self.request.query_param("resourceType") {
            by.push(("resourceType", resource_type));
        }

        Reply::Json(self.state.associations_json(&by, &self.association_types()))
    }

    fn association_types(&self) -> Vec<String> {
        self.request
            .query_values("associationType")
            .map(str::to_owned)
            .collect()
    }
}

/// Returns the subject under which a schema ID is looked up: the query's subject, or else only the path's context.
fn id_lookup_subject(request: &ParsedRequest<'_>, context: Option<&str>) -> Option<String> {
    match request.query_param("subject") {
        Some(subject) => Some(qualify(context.unwrap_or_default(), subject)),
        None => context.map(|context| qualify(context, "")),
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
