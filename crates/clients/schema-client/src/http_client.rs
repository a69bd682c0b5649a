//! HTTP client for any schema registry that implements Confluent's REST API.
//!
//! Each request opens a new connection, since there is only about one request per schema.

use crate::error::{RegistryClientError, RequestFailure};
use crate::in_memory::InMemoryRegistry;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, StatusCode, Uri};
use schema_formats::registry::{Guid, RuleSet, VersionSelector};
use schema_formats::rest::percent_encode;
use schema_formats::{ReferencedSchema, Schema, SchemaType, WriteRule};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tls::{TlsClient, TlsSettings};
use types::ConfigError;

const MAX_RESPONSE_BYTES: usize = 16 << 20;
const MAX_EXCERPT_CHARS: usize = 1_000;
/// Maximum number of direct and transitive references of a schema. The limit also prevents endless fetching when
/// references form a cycle.
const MAX_REFERENCES: usize = 100;

/// A client of a schema registry.
pub struct RegistryClient {
    /// The URLs of the registry's instances.
    urls: Vec<Uri>,
    /// The index of the URL that the next request tries first.
    preferred: AtomicUsize,
    tls: Option<Arc<TlsClient>>,
    authorization: Option<String>,
    /// If set, this registry handles all requests.
    in_memory: Option<Arc<InMemoryRegistry>>,
}

/// A registry response that describes a schema. Each endpoint fills in only some of the fields.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SchemaResponse {
    pub(crate) id: Option<i32>,
    pub(crate) schema: Option<String>,
    schema_type: Option<String>,
    #[serde(default)]
    references: Vec<SchemaReference>,
    #[serde(default)]
    rule_set: Value,
}

impl SchemaResponse {
    /// Returns the first rule that a writer of this schema would have to run.
    pub(crate) fn write_rule(&self) -> Option<WriteRule> {
        RuleSet::from_json(&self.rule_set)?.write_rule()
    }
}

#[derive(Deserialize)]
struct SchemaReference {
    name: String,
    subject: String,
    version: i32,
}

fn is_https(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

/// Parses a comma-separated list of HTTP or HTTPS URLs. Returns `None` if any is invalid.
fn parse_urls(list: &str) -> Option<Vec<Uri>> {
    let mut urls = Vec::new();

    for text in list.split(',') {
        let url: Uri = text.trim().parse().ok()?;
        let is_http = matches!(url.scheme_str(), Some("http" | "https"));
        if !is_http || url.host().is_none() {
            return None;
        }
        urls.push(url);
    }

    Some(urls)
}

/// Returns the start of a response's text, for an error message.
fn excerpt(text: &str) -> String {
    text.chars().take(MAX_EXCERPT_CHARS).collect()
}

impl RegistryClient {
    /// Creates a client for the registry at `url`, which may be a comma-separated list of its instances, without
    /// connecting to it. `config` looks up client properties, of which `basic.auth.user.info` and
    /// `schema.registry.ssl.*` are used.
    ///
    /// # Errors
    ///
    /// Fails if the URL or a property is invalid.
    pub fn new(
        url: &str,
        config: &dyn Fn(&str) -> Option<String>,
    ) -> Result<RegistryClient, ConfigError> {
        if url.contains('@') {
            let reason = "the schema registry URL must not contain credentials; set basic.auth.user.info instead";
            return Err(reason.into());
        }

        let Some(urls) = parse_urls(url) else {
            let reason = format!(
                "invalid schema registry URL {url}; expected http://HOST:PORT or https://HOST"
            );
            return Err(reason.into());
        };

        let tls = if urls.iter().any(is_https) {
            let settings =
                TlsSettings::from_configs(&|name| config(&format!("schema.registry.{name}")))?;
            Some(Arc::new(TlsClient::new(settings)?))
        } else {
            None
        };

        let login = config("schema.registry.basic.auth.user.info")
            .or_else(|| config("basic.auth.user.info"));
        let authorization = login.map(|login| format!("Basic {}", STANDARD.encode(login)));

        Ok(RegistryClient {
            urls,
            preferred: AtomicUsize::new(0),
            tls,
            authorization,
            in_memory: None,
        })
    }

    pub(crate) fn in_memory() -> RegistryClient {
        RegistryClient {
            urls: Vec::new(),
            preferred: AtomicUsize::new(0),
            tls: None,
            authorization: None,
            in_memory: Some(Arc::default()),
        }
    }

    /// Registers a schema under `subject` unless it is there already, and returns its ID.
    ///
    /// # Errors
    ///
    /// Fails if the request fails or the registry rejects the schema.
    pub async fn register(
        &self,
        subject: &str,
        kind: SchemaType,
        text: &str,
    ) -> Result<i32, RegistryClientError> {
        let path = format!("/subjects/{}/versions", percent_encode(subject));
        let response = self.send_request(&path, Some((kind, text))).await?;
        response
            .and_then(|response| response.id)
            .ok_or_else(|| self.request_error(&path, RequestFailure::EndpointNotFound))
    }

    /// Returns the ID of a schema, or `None` if it is not registered under `subject`.
    ///
    /// # Errors
    ///
    /// Fails if the request fails.
    pub async fn lookup_id(
        &self,
        subject: &str,
        kind: SchemaType,
        text: &str,
    ) -> Result<Option<i32>, RegistryClientError> {
        let path = format!("/subjects/{}", percent_encode(subject));
        let response = self.send_request(&path, Some((kind, text))).await?;
        Ok(response.and_then(|response| response.id))
    }

    /// Returns the schema ID of a subject's version, or `None` if the subject or the version does not exist.
    ///
    /// # Errors
    ///
    /// Fails if the request fails.
    pub async fn version_id(
        &self,
        subject: &str,
        version: VersionSelector,
    ) -> Result<Option<i32>, RegistryClientError> {
        let version = match version {
            VersionSelector::Latest => "latest".to_owned(),
            VersionSelector::Number(number) => number.to_string(),
        };
        let path = format!("/subjects/{}/versions/{version}", percent_encode(subject));

        let response = self.send_request(&path, None).await?;
        Ok(response.and_then(|response| response.id))
    }

    /// Returns the schema with this ID, or `None` if there is none.
    ///
    /// # Errors
    ///
    /// Fails if a request fails, or the schema or one of its references is invalid.
    pub async fn schema_by_id(&self, id: i32) -> Result<Option<Schema>, RegistryClientError> {
        self.fetch_schema(&format!("/schemas/ids/{id}")).await
    }

    /// Returns the schema with this GUID, or `None` if there is none.
    ///
    /// # Errors
    ///
    /// See [`RegistryClient::schema_by_id`].
    pub async fn schema_by_guid(&self, guid: Guid) -> Result<Option<Schema>, RegistryClientError> {
        self.fetch_schema(&format!("/schemas/guids/{guid}")).await
    }

    async fn fetch_schema(&self, path: &str) -> Result<Option<Schema>, RegistryClientError> {
        let Some(version) = self.send_request(path, None).await? else {
            return Ok(None);
        };

        self.parse_schema(path, version).await.map(Some)
    }

    /// Parses the schema in the response for `path`, after fetching its references.
    pub(crate) async fn parse_schema(
        &self,
        path: &str,
        version: SchemaResponse,
    ) -> Result<Schema, RegistryClientError> {
        let Some(text) = version.schema else {
            return Err(self.request_error(path, RequestFailure::MissingSchema));
        };
        let Some(kind) = SchemaType::from_name(version.schema_type.as_deref().unwrap_or("AVRO"))
        else {
            return Err(self.request_error(path, RequestFailure::UnknownSchemaType));
        };

        let mut imports = Vec::new();
        let mut requests_left = MAX_REFERENCES;
        self.fetch_references(&version.references, &mut imports, &mut requests_left)
            .await?;

        Schema::parse(kind, &text, &imports)
            .map(|schema| schema.with_rules(RuleSet::from_json(&version.rule_set).as_ref()))
            .map_err(|error| self.request_error(path, RequestFailure::InvalidSchema(error)))
    }

    /// Fetches the referenced schemas and appends each to `imports` after its own dependencies.
    async fn fetch_references(
        &self,
        references: &[SchemaReference],
        imports: &mut Vec<ReferencedSchema>,
        requests_left: &mut usize,
    ) -> Result<(), RegistryClientError> {
        for reference in references {
            if imports.iter().any(|import| import.name == reference.name) {
                continue;
            }

            let subject = percent_encode(&reference.subject);
            let path = format!(
                "/subjects/{subject}/versions/{}?deleted=true",
                reference.version
            );
            if *requests_left == 0 {
                let failure = RequestFailure::TooManyReferences {
                    limit: MAX_REFERENCES,
                };
                return Err(self.request_error(&path, failure));
            }
            *requests_left -= 1;

            let Some(SchemaResponse {
                schema: Some(text),
                references: dependencies,
                ..
            }) = self.send_request(&path, None).await?
            else {
                return Err(self.request_error(&path, RequestFailure::MissingReference));
            };

            Box::pin(self.fetch_references(&dependencies, imports, requests_left)).await?;
            imports.push(ReferencedSchema {
                name: reference.name.clone(),
                text,
            });
        }
        Ok(())
    }

    /// Sends a request to any endpoint, and returns the JSON response. `method` is an HTTP method such as `PUT`.
    ///
    /// # Errors
    ///
    /// Fails if the request fails or the registry rejects it.
    pub async fn call(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, RegistryClientError> {
        let (status, body) = self.exchange(method, path, body).await?;
        self.parse_response(path, status, &body)
    }

    /// Sends a GET like [`RegistryClient::call`], but returns `None` for status 404.
    ///
    /// # Errors
    ///
    /// Fails if the request fails or the registry rejects it.
    pub async fn find(&self, path: &str) -> Result<Option<Value>, RegistryClientError> {
        match self.exchange("GET", path, None).await? {
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (status, body) => self.parse_response(path, status, &body).map(Some),
        }
    }

    /// Sends a GET to `path`, or a POST if a schema is given. Returns `None` for status 404.
    async fn send_request(
        &self,
        path: &str,
        posted: Option<(SchemaType, &str)>,
    ) -> Result<Option<SchemaResponse>, RegistryClientError> {
        let body = posted.map(|(kind, text)| json!({"schema": text, "schemaType": kind.name()}));
        let method = if body.is_some() { "POST" } else { "GET" };

        match self.exchange(method, path, body.as_ref()).await? {
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (status, body) => self.parse_response(path, status, &body).map(Some),
        }
    }

    /// Returns the status and body of the first instance that responds.
    pub(crate) async fn exchange(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Vec<u8>), RegistryClientError> {
        if let Some(registry) = &self.in_memory {
            return Ok(registry.respond(method, path, body));
        }

        let mut last_failure = None;
        let first = self.preferred.load(Ordering::Relaxed);
        for index in (first..self.urls.len()).chain(0..first) {
            let url = &self.urls[index];

            // If the caller gives up on this instance, its next request starts with another.
            self.preferred
                .store((index + 1) % self.urls.len(), Ordering::Relaxed);

            // Repeating a deletion of `latest` would delete two versions, so send it only to an instance that responds,
            // and never to a second one.
            let is_deletion = method == "DELETE";
            if is_deletion && let Err(failure) = self.exchange_with(url, "GET", "/", None).await {
                last_failure = Some(failure);
                continue;
            }

            match self.exchange_with(url, method, path, body).await {
                Err(failure) if !is_deletion => last_failure = Some(failure),
                response => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return response.map_err(|failure| self.request_error(path, failure));
                }
            }
        }

        let failure = last_failure.expect("a client of a remote registry has at least one URL");
        Err(self.request_error(path, failure))
    }

    /// Sends one request to the instance at `url`, and returns the status and body of its response.
    async fn exchange_with(
        &self,
        url: &Uri,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Vec<u8>), RequestFailure> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", url.to_string().trim_end_matches('/')))
            .header(CONTENT_TYPE, "application/vnd.schemaregistry.v1+json");
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = request
            .body(body.map(Value::to_string).unwrap_or_default())
            .map_err(RequestFailure::InvalidRequest)?;

        let tls = if is_https(url) {
            self.tls.clone()
        } else {
            None
        };
        let response = channel::fetch(tls, request, MAX_RESPONSE_BYTES)
            .await
            .map_err(RequestFailure::NoResponse)?;
        Ok((response.status(), response.into_body().into()))
    }

    pub(crate) fn parse_response<T: DeserializeOwned>(
        &self,
        path: &str,
        status: StatusCode,
        body: &[u8],
    ) -> Result<T, RegistryClientError> {
        match status {
            StatusCode::OK => serde_json::from_slice(body).map_err(|error| {
                self.request_error(path, RequestFailure::MalformedResponse(error))
            }),
            StatusCode::UNAUTHORIZED => Err(self.request_error(path, RequestFailure::Unauthorized)),
            _ => Err(self.rejection_error(path, status, body)),
        }
    }

    fn rejection_error(&self, path: &str, status: StatusCode, body: &[u8]) -> RegistryClientError {
        let json = serde_json::from_slice::<Value>(body).unwrap_or_default();

        // Only a registry explains its errors in this format, so its URL is not in question.
        if json["error_code"].is_number()
            && let Some(message) = json["message"].as_str()
        {
            let message = excerpt(message);
            return RegistryClientError::Rejected { status, message };
        }

        let body = excerpt(&String::from_utf8_lossy(body));
        self.request_error(path, RequestFailure::UnexpectedStatus { status, body })
    }

    pub(crate) fn request_error(&self, path: &str, failure: RequestFailure) -> RegistryClientError {
        let urls: Vec<String> = self
            .urls
            .iter()
            .map(|url| url.to_string().trim_end_matches('/').to_owned())
            .collect();

        RegistryClientError::Request {
            urls: urls.join(","),
            path: path.to_owned(),
            failure,
        }
    }
}
