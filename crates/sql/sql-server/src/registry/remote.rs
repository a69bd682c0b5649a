//! HTTP client for a remote schema registry, for clusters that do not store schemas in their own `_schemas` topic.
//!
//! Each request opens a new connection, since there is only about one request per schema.

use super::ParsedSchemaCache;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request, StatusCode, Uri};
use network::{TlsClient, TlsSettings};
use parking_lot::Mutex;
use schema_formats::rest::percent_encode;
use schema_formats::{ReferencedSchema, Schema, SchemaType};
use serde::Deserialize;
use serde_json::json;
use sql_planner::{FormatError, SchemaToRegister};
use std::error::Error;
use std::sync::Arc;

const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// Maximum number of direct and transitive references of a schema. The limit also prevents endless fetching when
/// references form a cycle.
const MAX_REFERENCES: usize = 100;

type BoxError = Box<dyn Error + Send + Sync>;

/// A remote schema registry that implements Confluent's REST API.
pub struct RemoteRegistry {
    url: Uri,
    tls: Option<Arc<TlsClient>>,
    authorization: Option<String>,
    cache: Mutex<ParsedSchemaCache>,
}

/// A registry response that describes a schema. Each endpoint fills in only some of the fields.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SchemaResponse {
    id: Option<i32>,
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

impl RemoteRegistry {
    /// Creates a client for the registry at `url`, without connecting to it. `config` looks up client properties, of
    /// which `basic.auth.user.info` and `schema.registry.ssl.*` are used.
    ///
    /// # Errors
    ///
    /// Fails if the URL or a property is invalid.
    pub fn new(url: &str, config: &dyn Fn(&str) -> Option<String>) -> Result<RemoteRegistry, String> {
        if url.contains('@') {
            return Err(
                "the schema registry URL must not contain credentials; set basic.auth.user.info instead".to_owned()
            );
        }
        let is_http = |url: &Uri| matches!(url.scheme_str(), Some("http" | "https")) && url.host().is_some();
        let invalid_url =
            || format!("invalid schema registry URL {url}; expected a single http://HOST:PORT or https://HOST");
        let url: Uri = url.parse().ok().filter(is_http).ok_or_else(invalid_url)?;
        let tls =
            || TlsSettings::from_configs(&|name| config(&format!("schema.registry.{name}"))).and_then(TlsClient::new);
        let tls = (url.scheme_str() == Some("https")).then(tls).transpose()?.map(Arc::new);
        let login = config("schema.registry.basic.auth.user.info").or_else(|| config("basic.auth.user.info"));
        let authorization = login.map(|login| format!("Basic {}", STANDARD.encode(login)));
        Ok(RemoteRegistry { url, tls, authorization, cache: Mutex::default() })
    }

    pub(super) fn register(&self, schema: &SchemaToRegister) -> Result<(), FormatError> {
        let path = format!("/subjects/{}/versions", percent_encode(&schema.subject));
        Ok(self
            .send_request(&path, Some(schema))?
            .map(drop)
            .ok_or_else(|| self.error_message(&path, "endpoint not found"))?)
    }

    fn fetch(&self, id: i32) -> Result<Option<Schema>, FormatError> {
        let path = format!("/schemas/ids/{id}");
        let Some(version) = self.send_request(&path, None)? else { return Ok(None) };
        let (mut imports, mut left) = (Vec::new(), MAX_REFERENCES);
        self.fetch_references(&version.references, &mut imports, &mut left)?;
        let kind = SchemaType::from_name(version.schema_type.as_deref().unwrap_or("AVRO"));
        let (kind, text) =
            kind.zip(version.schema).ok_or_else(|| self.error_message(&path, "the response contains no schema"))?;
        Ok(Schema::parse(kind, &text, &imports).map(Some).map_err(|invalid| self.error_message(&path, invalid))?)
    }

    /// Fetches the referenced schemas and appends each to `imports` after its own dependencies.
    fn fetch_references(
        &self,
        references: &[SchemaReference],
        imports: &mut Vec<ReferencedSchema>,
        left: &mut usize,
    ) -> Result<(), FormatError> {
        for SchemaReference { name, subject, version } in references {
            if imports.iter().any(|known| known.name == *name) {
                continue;
            }
            let path = format!("/subjects/{}/versions/{version}?deleted=true", percent_encode(subject));
            let too_many = || self.error_message(&path, format!("a schema has more than {MAX_REFERENCES} references"));
            *left = left.checked_sub(1).ok_or_else(too_many)?;
            let Some(SchemaResponse { schema: Some(text), references, .. }) = self.send_request(&path, None)? else {
                return Err(self
                    .error_message(&path, "a schema references this subject version, which does not exist")
                    .into());
            };
            self.fetch_references(&references, imports, left)?;
            imports.push(ReferencedSchema { name: name.clone(), text });
        }
        Ok(())
    }

    /// Sends a GET to `path`, or a POST if a schema is given. Returns `None` for status 404.
    fn send_request(
        &self,
        path: &str,
        posted: Option<&SchemaToRegister>,
    ) -> Result<Option<SchemaResponse>, FormatError> {
        let exchange = || -> Result<(StatusCode, Vec<u8>), BoxError> {
            let request = self.build_request(path, posted)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let response = runtime.block_on(network::fetch(self.tls.clone(), request, MAX_RESPONSE_BYTES))?;
            Ok((response.status(), response.into_body().to_vec()))
        };
        // Use a separate thread, because the caller may be on a Tokio runtime, where blocking on another runtime is not
        // allowed.
        let result = std::thread::scope(|scope| scope.spawn(exchange).join());
        let result = result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        match result.map_err(|error| self.error_message(path, format!("{error}; check the registry URL")))? {
            (StatusCode::OK, body) => {
                Ok(serde_json::from_slice(&body).map(Some).map_err(|reason| self.error_message(path, reason))?)
            }
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (StatusCode::UNAUTHORIZED, _) => {
                Err(self.error_message(path, "set basic.auth.user.info to USER:PASSWORD").into())
            }
            (status, body) => {
                let body_excerpt: String = String::from_utf8_lossy(&body).chars().take(1000).collect();
                Err(self.error_message(path, format!("{status}: {body_excerpt}")).into())
            }
        }
    }

    fn build_request(&self, path: &str, posted: Option<&SchemaToRegister>) -> Result<Request<String>, BoxError> {
        let mut request = Request::builder()
            .method(if posted.is_some() { Method::POST } else { Method::GET })
            .uri(format!("{}{path}", self.url.to_string().trim_end_matches('/')))
            .header(CONTENT_TYPE, "application/vnd.schemaregistry.v1+json");
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let body = posted.map(|schema| json!({"schema": schema.text, "schemaType": schema.kind.name()}).to_string());
        Ok(request.body(body.unwrap_or_default())?)
    }

    fn error_message(&self, path: &str, reason: impl std::fmt::Display) -> String {
        format!("request to the schema registry at {} failed for {path}: {reason}", self.url)
    }
}

impl sql_planner::SchemaLookup for RemoteRegistry {
    fn schema_by_id(&self, id: i32) -> Result<Option<Arc<Schema>>, FormatError> {
        self.cache.lock().get(id, || self.fetch(id))
    }

    fn latest_id(&self, subject: &str) -> Result<Option<i32>, FormatError> {
        Ok(self
            .send_request(&format!("/subjects/{}/versions/latest", percent_encode(subject)), None)?
            .and_then(|found| found.id))
    }

    fn lookup_id(&self, schema: &SchemaToRegister) -> Result<Option<i32>, FormatError> {
        Ok(self
            .send_request(&format!("/subjects/{}", percent_encode(&schema.subject)), Some(schema))?
            .and_then(|found| found.id))
    }
}

#[cfg(test)]
mod tests {
    use super::RemoteRegistry;
    use sql_planner::SchemaLookup;
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    /// Acts as an HTTP server that sends the given responses in order. Returns the request line and headers of each
    /// request that it received.
    fn serve_responses(listener: &TcpListener, responses: &[(u16, &str)]) -> Vec<String> {
        let one = |(status, body): &(u16, &str)| {
            let (mut stream, _) = listener.accept().expect("the client should connect");
            let lines = BufReader::new(&stream).lines().map(|line| line.expect("the request line should be readable"));
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            write!(stream, "HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.len()).expect("sent");
            head.join("\n")
        };
        responses.iter().map(one).collect()
    }

    #[test]
    fn fetched_schemas_are_cached_but_failed_fetches_are_retried() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("the listener should bind");
        let url = format!("http://{}/sr/", listener.local_addr().expect("the listener should have an address"));
        let config = |name: &str| (name == "basic.auth.user.info").then(|| "a:b".to_owned());
        let registry = RemoteRegistry::new(&url, &config).expect("the listener should have an address");
        let schema = r#"{"schemaType": "PROTOBUF", "schema": "import \"a/p.proto\"; message M { optional P p = 1; }",
            "references": [{"name": "a/p.proto", "subject": "a/p.proto", "version": 2}]}"#;
        let responses = [(503, "busy"), (200, schema), (200, r#"{"schema": "message P {}"}"#), (404, "{}")];
        let (heads, found) = std::thread::scope(|scope| {
            let server = scope.spawn(move || serve_responses(&listener, &responses));
            let found = [7, 7, 7, 8].map(|id| registry.schema_by_id(id).map(|schema| schema.is_some()));
            (server.join().expect("the server thread should not panic"), found)
        });
        assert!(found[0].as_ref().is_err_and(|reason| reason.contains("busy")), "{found:?}");
        assert_eq!(found[1..], [Ok(true), Ok(true), Ok(false)]);
        assert!(heads[2].starts_with("GET /sr/subjects/a%2Fp.proto/versions/2?"), "{heads:?}");
        assert!(heads.iter().all(|head| head.contains("authorization: Basic YTpi")), "{heads:?}");
    }

    #[test]
    fn invalid_urls_are_rejected() {
        for url in ["localhost:8081", "ftp://a", "http://user:secret@a"] {
            let error = RemoteRegistry::new(url, &|_| None).map(drop).expect_err(url);
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
