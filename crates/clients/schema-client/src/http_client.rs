//! HTTP client for any schema registry that implements Confluent's REST API.
//!
//! Each request opens a new connection, since there is only about one request per schema.

use crate::in_memory::InMemoryRegistry;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, StatusCode, Uri};
use schema_formats::registry::{Guid, VersionSelector};
use schema_formats::rest::percent_encode;
use schema_formats::{ReferencedSchema, Schema, SchemaType};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tls::{TlsClient, TlsSettings};

const MAX_RESPONSE_BYTES: usize = 16 << 20;
const MAX_EXCERPT_CHARS: usize = 1_000;
/// Maximum number of direct and transitive references of a schema. The limit also prevents endless fetching when
/// references form a cycle.
const MAX_REFERENCES: usize = 100;

/// A client of a schema registry. Its errors are messages for the user.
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
    schema: Option<String>,
    schema_type: Option<String>,
    #[serde(default)]
    references: Vec<SchemaReference>,
}

#[derive(Deserialize)]
struct SchemaReference {
    name: String,
    subject: String,
    version: i32,
}

/// The reason why a schema that the registry has could not be loaded.
pub(crate) enum SchemaError {
    /// A request for one of its references failed.
    Request(String),
    /// This client cannot use the schema.
    Invalid(String),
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
    ) -> Result<RegistryClient, String> {
        if url.contains('@') {
            return Err(
                "the schema registry URL must not contain credentials; set basic.auth.user.info instead".to_owned()
            );
        }

        let Some(urls) = parse_urls(url) else {
            return Err(format!(
                "invalid schema registry URL {url}; expected http://HOST:PORT or https://HOST"
            ));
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
    ) -> Result<i32, String> {
        let path = format!("/subjects/{}/versions", percent_encode(subject));
        let response = self.send_request(&path, Some((kind, text))).await?;
        response
            .and_then(|response| response.id)
            .ok_or_else(|| self.error_message(&path, "endpoint not found"))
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
    ) -> Result<Option<i32>, String> {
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
    ) -> Result<Option<i32>, String> {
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
    pub async fn schema_by_id(&self, id: i32) -> Result<Option<Schema>, String> {
        self.fetch_schema(&format!("/schemas/ids/{id}")).await
    }

    /// Returns the schema with this GUID, or `None` if there is none.
    ///
    /// # Errors
    ///
    /// See [`RegistryClient::schema_by_id`].
    pub async fn schema_by_guid(&self, guid: Guid) -> Result<Option<Schema>, String> {
        self.fetch_schema(&format!("/schemas/guids/{guid}")).await
    }

    async fn fetch_schema(&self, path: &str) -> Result<Option<Schema>, String> {
        let Some(version) = self.send_request(path, None).await? else {
            return Ok(None);
        };

        match self.parse_schema(path, version).await {
            Ok(schema) => Ok(Some(schema)),
            Err(SchemaError::Request(reason) | SchemaError::Invalid(reason)) => Err(reason),
        }
    }

    /// Parses the schema in the response for `path`, after fetching its references.
    pub(crate) async fn parse_schema(
        &self,
        path: &str,
        version: SchemaResponse,
    ) -> Result<Schema, SchemaError> {
        let kind = SchemaType::from_name(version.schema_type.as_deref().unwrap_or("AVRO"));
        let Some(text) = version.schema else {
            return Err(SchemaError::Request(
                self.error_message(path, "the response contains no schema"),
            ));
        };
        let Some(kind) = kind else {
            return Err(SchemaError::Invalid(
                self.error_message(path, "the schema has an unknown type"),
            ));
        };

        let mut imports = Vec::new();
        let mut left = MAX_REFERENCES;
        self.fetch_references(&version.references, &mut imports, &mut left)
            .await?;

        Schema::parse(kind, &text, &imports)
            .map_err(|invalid| SchemaError::Invalid(self.error_message(path, invalid)))
    }

    /// Fetches the referenced schemas and appends each to `imports` after its own dependencies.
    async fn fetch_references(
        &self,
        references: &[SchemaReference],
        imports: &mut Vec<ReferencedSchema>,
        left: &mut usize,
    ) -> Result<(), SchemaError> {
        for SchemaReference {
            name,
            subject,
            version,
        } in references
        {
            if imports.iter().any(|known| known.name == *name) {
                continue;
            }
            let path = format!(
                "/subjects/{}/versions/{version}?deleted=true",
                percent_encode(subject)
            );

            if *left == 0 {
                let reason = format!("a schema has more than {MAX_REFERENCES} references");
                return Err(SchemaError::Invalid(self.error_message(&path, reason)));
            }
            *left -= 1;

            let response = self
                .send_request(&path, None)
                .await
                .map_err(SchemaError::Request)?;
            let Some(SchemaResponse {
                schema: Some(text),
                references,
                ..
            }) = response
            else {
                let reason = "a schema references this subject version, which does not exist";
                return Err(SchemaError::Request(self.error_message(&path, reason)));
            };

            Box::pin(self.fetch_references(&references, imports, left)).await?;
            imports.push(ReferencedSchema {
                name: name.clone(),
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
    ) -> Result<Value, String> {
        let (status, body) = self.exchange(method, path, body).await?;
        self.parse_response(path, status, &body)
    }

    /// Sends a GET like [`RegistryClient::call`], but returns `None` for status 404.
    ///
    /// # Errors
    ///
    /// Fails if the request fails or the registry rejects it.
    pub async fn find(&self, path: &str) -> Result<Option<Value>, String> {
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
    ) -> Result<Option<SchemaResponse>, String> {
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
    ) -> Result<(StatusCode, Vec<u8>), String> {
        if let Some(registry) = &self.in_memory {
            return Ok(registry.respond(method, path, body));
        }

        let mut response = Err(String::new());
        let first = self.preferred.load(Ordering::Relaxed);
        for index in (first..self.urls.len()).chain(0..first) {
            let url = &self.urls[index];

            // If the caller gives up on this instance, its next request starts with another.
            self.preferred
                .store((index + 1) % self.urls.len(), Ordering::Relaxed);

            // Repeating a deletion of `latest` would delete two versions, so send it only to an instance that responds.
            let is_deletion = method == "DELETE";
            if is_deletion {
                response = self.exchange_with(url, "GET", "/", None).await;
                if response.is_err() {
                    continue;
                }
            }
            response = self.exchange_with(url, method, path, body).await;
            if response.is_ok() || is_deletion {
                self.preferred.store(index, Ordering::Relaxed);
                break;
            }
        }
        response
            .map_err(|error| self.error_message(path, format!("{error}; check the registry URL")))
    }

    async fn exchange_with(
        &self,
        url: &Uri,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Vec<u8>), String> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", url.to_string().trim_end_matches('/')))
            .header(CONTENT_TYPE, "application/vnd.schemaregistry.v1+json");
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = request
            .body(body.map(Value::to_string).unwrap_or_default())
            .map_err(|error| error.to_string())?;

        let tls = if is_https(url) {
            self.tls.clone()
        } else {
            None
        };
        let response = channel::fetch(tls, request, MAX_RESPONSE_BYTES)
            .await
            .map_err(|error| error.to_string())?;
        Ok((response.status(), response.into_body().into()))
    }

    pub(crate) fn parse_response<T: DeserializeOwned>(
        &self,
        path: &str,
        status: StatusCode,
        body: &[u8],
    ) -> Result<T, String> {
        match status {
            StatusCode::OK => {
                serde_json::from_slice(body).map_err(|reason| self.error_message(path, reason))
            }
            StatusCode::UNAUTHORIZED => {
                Err(self.error_message(path, "set basic.auth.user.info to USER:PASSWORD"))
            }
            _ => Err(self.rejection_message(path, status, body)),
        }
    }

    fn rejection_message(&self, path: &str, status: StatusCode, body: &[u8]) -> String {
        let json = serde_json::from_slice::<Value>(body).unwrap_or_default();

        // Only a registry explains its errors in this format, so its URL is not in question.
        if json["error_code"].is_number()
            && let Some(message) = json["message"].as_str()
        {
            return format!(
                "the schema registry responded with {status}: {}",
                excerpt(message)
            );
        }

        let text = excerpt(&String::from_utf8_lossy(body));
        self.error_message(path, format!("{status}: {text}"))
    }

    pub(crate) fn error_message(&self, path: &str, reason: impl std::fmt::Display) -> String {
        let urls: Vec<String> = self
            .urls
            .iter()
            .map(|url| url.to_string().trim_end_matches('/').to_owned())
            .collect();
        format!(
            "request to the schema registry at {} failed for {path}: {reason}",
            urls.join(",")
        )
    }
}
