//! Web console and its JSON API. Both work with any Kafka cluster, because all data comes through the Kafka protocol.
//!
//! Each request runs on a client authenticated as the requesting user, so the cluster's ACLs determine what that user
//! can see and do. Pages load nothing from other hosts, and never show data that the console does not have.

mod access;
mod api;
mod assets;
mod audit;
mod cluster;
mod configs;
mod editing;
mod filter;
mod groups;
mod json;
mod lags;
mod letters;
mod login;
mod mask;
mod moves;
mod number;
mod oidc;
mod overview;
mod produce;
mod query;
mod records;
mod reply;
mod search;
mod session;
mod shown;
mod sql;
mod topics;
mod walk;

use client::{Admin, Client, ClientOptions, Producer};
use http_server::{Answer, Listener, Request, Response};
pub use mask::Masks;
pub use oidc::Oidc;
use reply::Failure;
use schema_formats::data::Reader;
use schema_registry::{AuthConfig, Cluster, Logins, User, Users};
use session::Sessions;
pub use sql::{Answering, Asked, Sql};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::Instant;

const SERVICE: &str = "thalweg-console";
/// Timeout for cluster requests. A user is waiting for the page, and sees an error after this time.
const PATIENCE: Duration = Duration::from_secs(8);
/// How long loaded schemas are cached.
const SCHEMAS_HOLD: Duration = Duration::from_secs(5);
/// Kafka's ListOffsets timestamps for the start and end of a log.
pub(crate) const EARLIEST: i64 = -2;
pub(crate) const LATEST: i64 = -1;
/// Security headers sent with every response. They block external scripts and styles, framing by other pages, and
/// injection of text as code.
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
         manifest-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'; \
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
    /// Fields that are masked for all users.
    pub masks: Masks,
    /// The audit log of the console's own node.
    pub audit: Option<PathBuf>,
    /// The SQL engine. Without one, there is no SQL page.
    pub sql: Option<Arc<dyn Sql>>,
    /// The OIDC identity provider for logins. The brokers must accept its tokens.
    pub oidc: Option<Arc<Oidc>>,
    /// The console's external base URL, if it differs from the one in requests.
    pub url: Option<String>,
}

/// Serves until the listener fails. Must run inside a `LocalSet`.
pub async fn serve(
    listener: Listener,
    cluster: Cluster,
    auth_config: AuthConfig,
    settings: Settings,
) -> std::io::Error {
    let takes_passwords = auth_config.logins.as_ref().is_some_and(Logins::take_passwords);
    let service = Rc::new(Service {
        users: Users::new(SERVICE, "Console", auth_config, listener.is_public()),
        takes_passwords,
        cluster,
        own: OnceCell::new(),
        sessions: RefCell::default(),
        logins: oidc::Logins::default(),
        desks: RefCell::default(),
        reader: RefCell::default(),
        schemas_read: Cell::new(None),
        has_schemas: Cell::new(false),
        settings,
    });
    http_server::serve(listener, move |request| answer(Rc::clone(&service), request)).await
}

/// State shared by all users.
pub(crate) struct Service {
    users: Users,
    takes_passwords: bool,
    cluster: Cluster,
    /// The console's own client. Connected lazily, so the console can start before the cluster is up.
    own: OnceCell<Client>,
    sessions: RefCell<Sessions>,
    /// OIDC logins in progress.
    logins: oidc::Logins,
    /// Per-user state, keyed by login.
    desks: RefCell<BTreeMap<String, Rc<UserContext>>>,
    /// The decoder for schema-encoded records.
    reader: RefCell<Reader>,
    schemas_read: Cell<Option<Instant>>,
    /// Whether any schemas are known that a record could reference.
    has_schemas: Cell<bool>,
    pub(crate) settings: Settings,
}

/// One user's cluster connection and cached state.
pub(crate) struct UserContext {
    user: Rc<User>,
    pub(crate) client: Client,
    pub(crate) admin: Admin,
    /// Cached offset-based lag, which costs one request per group.
    lags: RefCell<Option<(Instant, Rc<lags::Lags>)>>,
    /// Created when the user first produces a record.
    producer: OnceCell<Producer>,
}

impl Service {
    /// Returns the console's own client, which has the permissions of users who need not log in.
    async fn own(&self) -> Result<&Client, Failure> {
        let connect = async || {
            let security = self.cluster.security.clone();
            let channel = network::ChannelOptions {
                client_id: SERVICE.to_owned(),
                security,
                ..network::ChannelOptions::default()
            };
            Client::connect(&self.cluster.bootstrap, ClientOptions { channel, api_timeout: PATIENCE }).await
        };
        self.own.get_or_try_init(connect).await.map_err(Failure::from)
    }

    /// Returns the user's connection and cached state, which last as long as the login.
    pub(crate) async fn desk(&self, user: Rc<User>) -> Result<Rc<UserContext>, Failure> {
        let name = user.key().to_owned();
        let known = self.desks.borrow().get(&name).filter(|desk| Rc::ptr_eq(&desk.user, &user)).map(Rc::clone);
        if let Some(desk) = known {
            return Ok(desk);
        }
        let client = match user.client() {
            Some(client) => client.clone(),
            None => self.own().await?.clone(),
        };
        let mut desks = self.desks.borrow_mut();
        // Drop inactive users, which only this map still references.
        desks.retain(|_, desk| Rc::strong_count(&desk.user) > 1);
        let admin = Admin::new(client.clone());
        let desk = Rc::new(UserContext { user, client, admin, lags: RefCell::default(), producer: OnceCell::new() });
        desks.insert(name, Rc::clone(&desk));
        Ok(desk)
    }

    /// Reloads the schemas, unless they were loaded recently.
    pub(crate) async fn learn_schemas(&self) {
        if self.schemas_read.get().is_some_and(|read| read.elapsed() < SCHEMAS_HOLD) {
            return;
        }
        let read = match self.own().await {
            Ok(client) => schema_registry::load(client).await.map_err(Failure::from),
            Err(failure) => Err(failure),
        };
        self.schemas_read.set(Some(Instant::now()));
        match read {
            Ok(state) => {
                let contexts = state.contexts_json();
                let has_others = contexts.as_array().is_some_and(|contexts| contexts.len() > 1);
                self.has_schemas.set(has_others || state.highest_id(None) > 0);
                *self.reader.borrow_mut() = Reader::new(state);
            }
            // Records are then shown as raw bytes.
            Err(failure) => tracing::warn!(why = failure.message(), "failed to load record schemas"),
        }
    }
}

impl UserContext {
    pub(crate) async fn producer(&self) -> Result<&Producer, Failure> {
        // Disable idempotence: a rejected record would leave a gap in the sequence numbers and fail the producer.
        let options =
            client::ProducerOptions { linger: Duration::ZERO, idempotent: false, ..client::ProducerOptions::default() };
        Ok(self.producer.get_or_try_init(|| Producer::new(self.client.clone(), options)).await?)
    }
}

async fn answer(service: Rc<Service>, request: Request) -> Answer {
    let path = schema_formats::rest::segments(&request.path);
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let mut answer = match path.split_first() {
        Some((&"api", rest)) => api::answer(&service, rest, request).await,
        _ if request.method != "GET" && request.method != "HEAD" => {
            Response::text(405, "pages only support GET and HEAD").into()
        }
        _ => assets::answer(&request),
    };
    let is_set = |name: &str, answer: &Answer| answer.headers.iter().any(|(known, _)| *known == name);
    for (name, value) in HEADERS {
        if !is_set(name, &answer) {
            answer.headers.push((name, value.to_owned()));
        }
    }
    if !is_set("cache-control", &answer) {
        answer.headers.push(("cache-control", "no-store".to_owned()));
    }
    answer
}
