//! HTTP client for a remote schema registry, for clusters that do not store schemas in their own `_schemas` topic.
//!
//! Each request opens a new connection, since there is only about one request per schema.

use super::Cache;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request, StatusCode, Uri};
use network::{TlsClient, TlsSettings};
use parking_lot::Mutex;
use schema_formats::rest::encoded;
use schema_formats::{Import, Schema, SchemaType};
use serde::Deserialize;
use serde_json::json;
use sql_planner::{FormatError, SchemaToRegister};
use std::error::Error;
use std::sync::Arc;

const ANSWER_BYTES_MAX: usize = 16 << 20;
/// Maximum number of direct and transitive references of a schema. Also terminates reference cycles.
const REFERENCES_MAX: usize = 100;

type Failure = Box<dyn Error + Send + Sync>;

/// A remote schema registry that implements Confluent's REST API.
pub struct RemoteRegistry {
    url: Uri,
    tls: Option<Arc<TlsClient>>,
    authorization: Option<String>,
    cache: Mutex<Cache>,
}

/// A registry response that describes a schema. Each endpoint fills in only some of the fields.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Version {
    id: Option<i32>,
    schema: Option<String>,
    schema_type: Option<String>,
    #[serde(default)]
    references: Vec<Reference>,
}

#[derive(Deserialize)]
struct Reference {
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
            return Err("the schema registry's address has a login; write it as basic.auth.user.info".to_owned());
        }
        let is_http = |url: &Uri| matches!(url.scheme_str(), Some("http" | "https")) && url.host().is_some();
        let wrong = || format!("invalid schema registry URL {url}; expected a single http://HOST:PORT or https://HOST");
        let url: Uri = url.parse().ok().filter(is_http).ok_or_else(wrong)?;
        let tls = || TlsSettings::read(&|name| config(&format!("schema.registry.{name}"))).and_then(TlsClient::new);
        let tls = (url.scheme_str() == Some("https")).then(tls).transpose()?.map(Arc::new);
        let login = config("schema.registry.basic.auth.user.info").or_else(|| config("basic.auth.user.info"));
        let authorization = login.map(|login| format!("Basic {}", STANDARD.encode(login)));
        Ok(RemoteRegistry { url, tls, authorization, cache: Mutex::default() })
    }

    pub(super) fn register(&self, schema: &SchemaToRegister) -> Result<(), FormatError> {
        let path = format!("/subjects/{}/versions", encoded(&schema.subject));
        Ok(self.ask(&path, Some(schema))?.map(drop).ok_or_else(|| self.failure(&path, "it does not know this call"))?)
    }

    fn fetch(&self, id: i32) -> Result<Option<Schema>, FormatError> {
        let path = format!("/schemas/ids/{id}");
        let Some(version) = self.ask(&path, None)? else { return Ok(None) };
        let (mut imports, mut left) = (Vec::new(), REFERENCES_MAX);
        self.import(&version.references, &mut imports, &mut left)?;
        let kind = SchemaType::from_name(version.schema_type.as_deref().unwrap_or("AVRO"));
        let (kind, text) =
            kind.zip(version.schema).ok_or_else(|| self.failure(&path, "the response contains no schema"))?;
        Ok(Schema::parse(kind, &text, &imports).map(Some).map_err(|invalid| self.failure(&path, invalid))?)
    }

    /// Fetches the referenced schemas and appends each to `imports` after its own dependencies.
    fn import(&self, references: &[Reference], imports: &mut Vec<Import>, left: &mut usize) -> Result<(), FormatError> {
        for Reference { name, subject, version } in references {
            if imports.iter().any(|known| known.name == *name) {
                continue;
            }
            let path = format!("/subjects/{}/versions/{version}?deleted=true", encoded(subject));
            let too_many = || self.failure(&path, format!("a schema has more than {REFERENCES_MAX} references"));
            *left = left.checked_sub(1).ok_or_else(too_many)?;
            let Some(Version { schema: Some(text), references, .. }) = self.ask(&path, None)? else {
                return Err(self.failure(&path, "this version is referenced by a schema but does not exist").into());
            };
            self.import(&references, imports, left)?;
            imports.push(Import { name: name.clone(), text });
        }
        Ok(())
    }

    /// Sends a GET to `path`, or a POST if a schema is given. Returns `None` for status 404.
    fn ask(&self, path: &str, posted: Option<&SchemaToRegister>) -> Result<Option<Version>, FormatError> {
        let exchange = || -> Result<(StatusCode, Vec<u8>), Failure> {
            let request = self.request(path, posted)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let response = runtime.block_on(network::fetch(self.tls.clone(), request, ANSWER_BYTES_MAX))?;
            Ok((response.status(), response.into_body().to_vec()))
        };
        // Use a separate thread, because the caller may be on a Tokio runtime, where blocking on another runtime is not
        // allowed.
        let answered = std::thread::scope(|scope| scope.spawn(exchange).join());
        let answered = answered.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        match answered.map_err(|error| self.failure(path, format!("{error}; check the registry URL")))? {
            (StatusCode::OK, body) => {
                Ok(serde_json::from_slice(&body).map(Some).map_err(|why| self.failure(path, why))?)
            }
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (StatusCode::UNAUTHORIZED, _) => {
                Err(self.failure(path, "set basic.auth.user.info to USER:PASSWORD").into())
            }
            (status, body) => {
                let said: String = String::from_utf8_lossy(&body).chars().take(1000).collect();
                Err(self.failure(path, format!("{status}: {said}")).into())
            }
        }
    }

    fn request(&self, path: &str, posted: Option<&SchemaToRegister>) -> Result<Request<String>, Failure> {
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

    fn failure(&self, path: &str, why: impl std::fmt::Display) -> String {
        format!("request to the schema registry at {} failed for {path}: {why}", self.url)
    }
}

impl sql_planner::Schemas for RemoteRegistry {
    fn by_id(&self, id: i32) -> Result<Option<Arc<Schema>>, FormatError> {
        self.cache.lock().get(id, || self.fetch(id))
    }

    fn latest_id(&self, subject: &str) -> Result<Option<i32>, FormatError> {
        Ok(self.ask(&format!("/subjects/{}/versions/latest", encoded(subject)), None)?.and_then(|found| found.id))
    }

    fn id_of(&self, schema: &SchemaToRegister) -> Result<Option<i32>, FormatError> {
        Ok(self.ask(&format!("/subjects/{}", encoded(&schema.subject)), Some(schema))?.and_then(|found| found.id))
    }
}

#[cfg(test)]
mod tests {
    use super::RemoteRegistry;
    use sql_planner::Schemas;
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    /// Serves the given responses in order and returns the head of each request.
    fn answer(listener: &TcpListener, answers: &[(u16, &str)]) -> Vec<String> {
        let one = |(status, body): &(u16, &str)| {
            let (mut stream, _) = listener.accept().expect("a connection");
            let lines = BufReader::new(&stream).lines().map(|line| line.expect("a line"));
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            write!(stream, "HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.len()).expect("sent");
            head.join("\n")
        };
        answers.iter().map(one).collect()
    }

    #[test]
    fn schema_and_references_are_cached_but_failures_are_not() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}/sr/", listener.local_addr().expect("an address"));
        let config = |name: &str| (name == "basic.auth.user.info").then(|| "a:b".to_owned());
        let registry = RemoteRegistry::new(&url, &config).expect("an address");
        let schema = r#"{"schemaType": "PROTOBUF", "schema": "import \"a/p.proto\"; message M { optional P p = 1; }",
            "references": [{"name": "a/p.proto", "subject": "a/p.proto", "version": 2}]}"#;
        let answers = [(503, "busy"), (200, schema), (200, r#"{"schema": "message P {}"}"#), (404, "{}")];
        let (heads, found) = std::thread::scope(|scope| {
            let server = scope.spawn(move || answer(&listener, &answers));
            let found = [7, 7, 7, 8].map(|id| registry.by_id(id).map(|schema| schema.is_some()));
            (server.join().expect("the server"), found)
        });
        assert!(found[0].as_ref().is_err_and(|why| why.contains("busy")), "{found:?}");
        assert_eq!(found[1..], [Ok(true), Ok(true), Ok(false)]);
        assert!(heads[2].starts_with("GET /sr/subjects/a%2Fp.proto/versions/2?"), "{heads:?}");
        assert!(heads.iter().all(|head| head.contains("authorization: Basic YTpi")), "{heads:?}");
    }

    #[test]
    fn invalid_urls_are_rejected() {
        for url in ["localhost:8081", "ftp://a", "http://user:secret@a"] {
            let refused = RemoteRegistry::new(url, &|_| None).map(drop).expect_err(url);
            assert!(!refused.contains("secret"), "{refused}");
        }
    }
}
