//! Blocking access to a remote schema registry, for clusters that do not store schemas in their own `_schemas` topic.

use crate::registry::schema_cache::ParsedSchemaCache;
use parking_lot::Mutex;
use schema_formats::Schema;
use schema_formats::registry::{Guid, VersionSelector};
use schema_registry::{RegistryClient, RegistryClientError};
use sql_planner::{FormatError, SchemaToRegister};
use std::sync::Arc;
use types::ConfigError;

/// A remote schema registry that implements Confluent's REST API.
pub struct RemoteRegistry {
    client: RegistryClient,
    cache: Mutex<ParsedSchemaCache>,
    cache_by_guid: Mutex<ParsedSchemaCache<Guid>>,
}

impl RemoteRegistry {
    /// Creates a client for the registry at `url`, without connecting to it. See [`RegistryClient::new`].
    ///
    /// # Errors
    ///
    /// Fails if the URL or a property is invalid.
    pub fn new(
        url: &str,
        config: &dyn Fn(&str) -> Option<String>,
    ) -> Result<RemoteRegistry, ConfigError> {
        Ok(RemoteRegistry {
            client: RegistryClient::new(url, config)?,
            cache: Mutex::default(),
            cache_by_guid: Mutex::default(),
        })
    }

    pub(super) fn register(&self, schema: &SchemaToRegister) -> Result<(), FormatError> {
        block_on(|| {
            self.client
                .register(&schema.subject, schema.kind, &schema.text)
        })
        .map(drop)
    }
}

/// Runs a request on a separate thread, because the caller may be on a Tokio runtime, where blocking on another runtime
/// is not allowed.
fn block_on<T: Send, F: Future<Output = Result<T, RegistryClientError>>>(
    request: impl FnOnce() -> F + Send,
) -> Result<T, FormatError> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| {
                FormatError::from(format!(
                    "failed to start a request to the schema registry: {error}"
                ))
            })?;
        runtime
            .block_on(request())
            .map_err(|error| FormatError::from(error.to_string()))
    };

    let result = std::thread::scope(|scope| scope.spawn(run).join());
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl sql_planner::SchemaLookup for RemoteRegistry {
    fn schema_by_id(&self, id: i32) -> Result<Option<Arc<Schema>>, FormatError> {
        self.cache
            .lock()
            .get(id, || block_on(|| self.client.schema_by_id(id)))
    }

    fn schema_by_guid(&self, guid: Guid) -> Result<Option<Arc<Schema>>, FormatError> {
        self.cache_by_guid
            .lock()
            .get(guid, || block_on(|| self.client.schema_by_guid(guid)))
    }

    fn latest_id(&self, subject: &str) -> Result<Option<i32>, FormatError> {
        block_on(|| self.client.version_id(subject, VersionSelector::Latest))
    }

    fn lookup_id(&self, schema: &SchemaToRegister) -> Result<Option<i32>, FormatError> {
        block_on(|| {
            self.client
                .lookup_id(&schema.subject, schema.kind, &schema.text)
        })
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
            let lines = BufReader::new(&stream)
                .lines()
                .map(|line| line.expect("the request line should be readable"));
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            write!(
                stream,
                "HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            )
            .expect("sent");
            head.join("\n")
        };
        responses.iter().map(one).collect()
    }

    #[test]
    fn fetched_schemas_are_cached_but_failed_fetches_are_retried() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("the listener should bind");
        let url = format!(
            "http://{}/sr/",
            listener
                .local_addr()
                .expect("the listener should have an address")
        );
        let config = |name: &str| (name == "basic.auth.user.info").then(|| "a:b".to_owned());
        let registry =
            RemoteRegistry::new(&url, &config).expect("the listener should have an address");
        let schema = r#"{"schemaType": "PROTOBUF", "schema": "import \"a/p.proto\"; message M { optional P p = 1; }",
            "references": [{"name": "a/p.proto", "subject": "a/p.proto", "version": 2}]}"#;
        let responses = [
            (503, "busy"),
            (200, schema),
            (200, r#"{"schema": "message P {}"}"#),
            (404, "{}"),
        ];
        let (heads, found) = std::thread::scope(|scope| {
            let server = scope.spawn(move || serve_responses(&listener, &responses));
            let found =
                [7, 7, 7, 8].map(|id| registry.schema_by_id(id).map(|schema| schema.is_some()));
            (
                server.join().expect("the server thread should not panic"),
                found,
            )
        });
        assert!(
            found[0]
                .as_ref()
                .is_err_and(|reason| reason.contains("busy")),
            "{found:?}"
        );
        assert_eq!(found[1..], [Ok(true), Ok(true), Ok(false)]);
        assert!(
            heads[2].starts_with("GET /sr/subjects/a%2Fp.proto/versions/2?"),
            "{heads:?}"
        );
        assert!(
            heads
                .iter()
                .all(|head| head.contains("authorization: Basic YTpi")),
            "{heads:?}"
        );
    }

    #[test]
    fn invalid_urls_are_rejected() {
        for url in ["localhost:8081", "ftp://a", "http://user:secret@a"] {
            let error = RemoteRegistry::new(url, &|_| None)
                .map(drop)
                .expect_err(url);
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
