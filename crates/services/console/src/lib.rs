//! Web console and its JSON API. Both work with any Kafka cluster, because all data comes through the Kafka protocol.
//!
//! Each request runs on a client authenticated as the requesting user, so the cluster's ACLs determine what that user
//! can see and do. Pages load nothing from other hosts, and show only data that is actually available to the console.

mod access;
mod api;
mod assets;
mod audit;
mod cluster;
mod configs;
mod consumer_lag;
mod dead_letters;
mod editable_json;
mod groups;
mod login;
mod masking;
mod offset_reset;
mod oidc;
mod overview;
mod produce;
mod query;
mod records;
mod render;
mod response;
mod scan;
mod search;
mod session;
mod sql;
mod topics;

use client::{Admin, Client, ClientOptions, Producer};
use http_server::{Listener, Request, Response, ResponseWithHeaders};
pub use masking::MaskingRules;
pub use oidc::OidcConfig;
use response::HttpError;
use schema_formats::data::SchemaRecordDecoder;
use schema_registry::{AuthConfig, AuthenticatedUsers, ClusterConnectionConfig, LoginConfig, User};
use session::Sessions;
pub use sql::{SqlExecutor, SqlRequest, StatementFuture};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::Instant;

const SERVICE_NAME: &str = "thalweg-console";
/// Timeout for cluster requests. A user is waiting for the page, and sees an error after this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// How long loaded schemas are cached.
const SCHEMA_CACHE_TTL: Duration = Duration::from_secs(5);
/// Kafka's ListOffsets timestamps for the start and end of a log.
pub(crate) const EARLIEST_TIMESTAMP: i64 = -2;
pub(crate) const LATEST_TIMESTAMP: i64 = -1;
/// Security headers sent with every response. They block external scripts and styles, framing by other pages, and
/// injection of text as code.
const SECURITY_HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
         font-src 'self'; manifest-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-frame-options", "DENY"),
];

/// Console settings, which apply to all users.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Whether to reject all changes, even those that a user's ACLs allow.
    pub is_read_only: bool,
    /// Rules that select the record fields whose values are hidden from all users.
    pub masks: MaskingRules,
    /// The audit log of the console's own node.
    pub audit_log_path: Option<PathBuf>,
    /// The SQL engine. Without one, there is no SQL page.
    pub sql: Option<Arc<dyn SqlExecutor>>,
    /// The OIDC identity provider for logins. The brokers must accept its tokens.
    pub oidc: Option<Arc<OidcConfig>>,
    /// The URL at which browsers reach the console. If `None`, the URL is derived from each request.
    pub url: Option<String>,
}

/// Serves until the listener fails. Must run inside a `LocalSet`.
pub async fn serve(
    listener: Listener,
    cluster: ClusterConnectionConfig,
    auth_config: AuthConfig,
    settings: Settings,
) -> std::io::Error {
    let accepts_passwords = auth_config.login_config.as_ref().is_some_and(LoginConfig::accepts_passwords);
    let service = Rc::new(ConsoleService {
        users: AuthenticatedUsers::new(SERVICE_NAME, "Console", auth_config, listener.is_remotely_reachable()),
        accepts_passwords,
        cluster,
        service_client: OnceCell::new(),
        sessions: RefCell::default(),
        pending_logins: oidc::PendingLogins::default(),
        user_contexts: RefCell::default(),
        reader: RefCell::default(),
        schemas_read: Cell::new(None),
        has_schemas: Cell::new(false),
        settings,
    });
    http_server::serve(listener, move |request| handle_request(Rc::clone(&service), request)).await
}

/// State shared by all users.
pub(crate) struct ConsoleService {
    users: AuthenticatedUsers,
    accepts_passwords: bool,
    cluster: ClusterConnectionConfig,
    /// The console's own client. Connected lazily, so the console can start before the cluster is up.
    service_client: OnceCell<Client>,
    sessions: RefCell<Sessions>,
    /// OIDC logins in progress.
    pending_logins: oidc::PendingLogins,
    /// The state of each logged-in user, keyed by login.
    user_contexts: RefCell<BTreeMap<String, Rc<UserContext>>>,
    /// The decoder for schema-encoded records.
    reader: RefCell<SchemaRecordDecoder>,
    schemas_read: Cell<Option<Instant>>,
    /// Whether any schemas have been loaded. If not, no record can be decoded with a schema.
    has_schemas: Cell<bool>,
    pub(crate) settings: Settings,
}

/// One user's cluster connection and cached state.
pub(crate) struct UserContext {
    user: Rc<User>,
    pub(crate) client: Client,
    pub(crate) admin: Admin,
    /// The cached lag of each group, computed from offsets. It is cached because computing it takes one request per
    /// group.
    lag_cache: RefCell<Option<(Instant, Rc<consumer_lag::LagsByGroup>)>>,
    /// The user's producer, created when the user first produces a record.
    producer: OnceCell<Producer>,
    /// The state of the last balance or drain plan that the user has executed.
    plan_execution: RefCell<Option<cluster::PlanExecution>>,
}

impl ConsoleService {
    /// Returns the console's own Kafka client, which is used for users who are not logged in and determines their
    /// permissions.
    async fn service_client(&self) -> Result<&Client, HttpError> {
        let connect = async || {
            let security = self.cluster.security.clone();
            let channel = network::ChannelOptions {
                client_id: SERVICE_NAME.to_owned(),
                security,
                ..network::ChannelOptions::default()
            };
            Client::connect(&self.cluster.bootstrap, ClientOptions { channel, api_timeout: REQUEST_TIMEOUT }).await
        };
        self.service_client.get_or_try_init(connect).await.map_err(HttpError::from)
    }

    /// Returns the user's Kafka client and cached state. Both are kept for as long as the user is logged in.
    pub(crate) async fn user_context(&self, user: Rc<User>) -> Result<Rc<UserContext>, HttpError> {
        let name = user.login_key().to_owned();
        let known = self.user_contexts.borrow().get(&name).filter(|ctx| Rc::ptr_eq(&ctx.user, &user)).map(Rc::clone);
        if let Some(ctx) = known {
            return Ok(ctx);
        }
        let client = match user.client() {
            Some(client) => client.clone(),
            None => self.service_client().await?.clone(),
        };
        let mut desks = self.user_contexts.borrow_mut();
        // Drop the state of inactive users. A user is inactive if this map holds the only remaining reference to the
        // user.
        desks.retain(|_, ctx| Rc::strong_count(&ctx.user) > 1);
        let admin = Admin::new(client.clone());
        let ctx = Rc::new(UserContext {
            user,
            client,
            admin,
            lag_cache: RefCell::default(),
            producer: OnceCell::new(),
            plan_execution: RefCell::default(),
        });
        desks.insert(name, Rc::clone(&ctx));
        Ok(ctx)
    }

    /// Reloads the schemas, unless they were loaded recently.
    pub(crate) async fn refresh_schemas(&self) {
        if self.schemas_read.get().is_some_and(|read| read.elapsed() < SCHEMA_CACHE_TTL) {
            return;
        }
        let read = match self.service_client().await {
            Ok(client) => schema_registry::load_schemas(client).await.map_err(HttpError::from),
            Err(failure) => Err(failure),
        };
        self.schemas_read.set(Some(Instant::now()));
        match read {
            Ok(state) => {
                let contexts = state.contexts_json();
                let has_others = contexts.as_array().is_some_and(|contexts| contexts.len() > 1);
                self.has_schemas.set(has_others || state.highest_id(None) > 0);
                *self.reader.borrow_mut() = SchemaRecordDecoder::new(state);
            }
            // Only log the failure. Without schemas, the console can still show records as raw bytes.
            Err(failure) => tracing::warn!(reason = failure.message(), "failed to load record schemas"),
        }
    }
}

impl UserContext {
    pub(crate) async fn producer(&self) -> Result<&Producer, HttpError> {
        // Disable idempotence: a rejected record would leave a gap in the sequence numbers and fail the producer.
        let options =
            client::ProducerOptions { linger: Duration::ZERO, idempotent: false, ..client::ProducerOptions::default() };
        Ok(self.producer.get_or_try_init(|| Producer::new(self.client.clone(), options)).await?)
    }
}

async fn handle_request(service: Rc<ConsoleService>, request: Request) -> ResponseWithHeaders {
    let path = schema_formats::rest::path_segments(&request.path);
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let mut response = match path.split_first() {
        Some((&"api", rest)) => api::handle_request(&service, rest, request).await,
        _ if request.method != "GET" && request.method != "HEAD" => {
            Response::text(405, "console pages support only the GET and HEAD methods").into()
        }
        _ => assets::serve_asset(&request),
    };
    let is_set = |name: &str, response: &ResponseWithHeaders| response.headers.iter().any(|(known, _)| *known == name);
    for (name, value) in SECURITY_HEADERS {
        if !is_set(name, &response) {
            response.headers.push((name, value.to_owned()));
        }
    }
    if !is_set("cache-control", &response) {
        response.headers.push(("cache-control", "no-store".to_owned()));
    }
    response
}
