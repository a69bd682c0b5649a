//! Web console and its JSON API. Both work with any Kafka cluster, because all data comes through the Kafka protocol.
//!
//! Each request runs on a client authenticated as the requesting user, so the cluster's ACLs determine what that user
//! can see and do. Pages load nothing from other hosts, and show only data that is actually available to the console.

mod access;
mod api;
mod assets;
mod audit;
mod caller;
mod cluster;
mod clusters;
mod configs;
mod connect;
mod consumer_lag;
mod data_loss;
mod dead_letters;
mod editable_json;
mod group_list;
mod groups;
mod json_fields;
mod listing;
mod login;
mod masking;
mod mirrors;
mod offset_reset;
mod oidc;
mod overview;
mod produce;
mod query;
mod reassignments;
mod records;
mod remote_segments;
mod render;
mod response;
mod scan;
mod schemas;
mod search;
mod session;
mod sql;
mod topic_details;
mod topic_list;
mod topics;
mod transactions;

use axum::http::HeaderValue;
use axum::middleware::map_response;
use axum::response::Response;
use client::{Admin, Client, ClientOptions, Producer};
pub use connect::ConnectWorkers;
use http_server::{Listener, normalize_path, route_by};
pub use masking::MaskingRules;
pub use oidc::OidcConfig;
use parking_lot::Mutex;
pub use remote_segments::{remote_metadata_partitions, remote_partition_sizes};
use response::HttpError;
use schema_formats::data::SchemaRecordDecoder;
use schema_registry::{
    AuthConfig, AuthenticatedUsers, ClusterConnectionConfig, LoginConfig, ServicePort, User,
};
use session::Sessions;
pub use sql::{ListingFuture, SqlExecutor, SqlRequest, StatementFuture};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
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

/// The console's settings for one cluster, which apply to all users.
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
    /// The Kafka Connect cluster to manage.
    pub connect: Option<Arc<ConnectWorkers>>,
    /// The name under which the cluster is served, at `/clusters/NAME`. If `None`, it is served at `/`.
    pub cluster_name: Option<String>,
}

impl Settings {
    /// Returns the path below which the cluster's pages and API are served, without a trailing slash.
    fn path_prefix(&self) -> String {
        self.cluster_name
            .as_ref()
            .map(|name| format!("/clusters/{name}"))
            .unwrap_or_default()
    }
}

/// One cluster that the console serves.
pub struct Cluster {
    /// The console's own connection to the cluster.
    pub connection: ClusterConnectionConfig,
    /// How the cluster's users log in.
    pub auth_config: AuthConfig,
    /// The console's settings for this cluster.
    pub settings: Settings,
}

/// Serves until the listener fails. Must run inside a `LocalSet`.
///
/// # Panics
/// Panics unless `clusters` is one cluster without a [`Settings::cluster_name`], or one or more with distinct names.
pub async fn serve(listener: Listener, clusters: Vec<Cluster>) -> std::io::Error {
    let named_count = clusters
        .iter()
        .filter(|cluster| cluster.settings.cluster_name.is_some())
        .count();
    assert!(
        clusters.len() == named_count.max(1),
        "{named_count} of {} clusters have a name",
        clusters.len()
    );

    let is_public = listener.is_remotely_reachable();
    let services: Vec<_> = clusters
        .into_iter()
        .map(|cluster| start_service(cluster, is_public))
        .collect();

    let router = route_by(normalize_path, clusters::router(&services));
    http_server::serve(listener, router.layer(map_response(add_default_headers))).await
}

fn start_service(
    Cluster {
        connection: cluster,
        auth_config,
        settings,
    }: Cluster,
    is_public: bool,
) -> Arc<ConsoleService> {
    let accepts_passwords = auth_config
        .login_config
        .as_ref()
        .is_some_and(LoginConfig::accepts_passwords);

    Arc::new(ConsoleService {
        audit_callback: auth_config.audit_callback.clone(),
        users: AuthenticatedUsers::new(SERVICE_NAME, ServicePort::Console, auth_config, is_public),
        accepts_passwords,
        cluster,
        service_client: OnceCell::new(),
        sessions: Mutex::default(),
        pending_logins: oidc::PendingLogins::default(),
        user_contexts: Mutex::default(),
        reader: Mutex::default(),
        schemas: schemas::SchemaAccess::default(),
        schemas_read: Mutex::default(),
        has_schemas: AtomicBool::new(false),
        settings,
    })
}

/// State shared by all users of one cluster.
pub(crate) struct ConsoleService {
    users: AuthenticatedUsers,
    /// Writes to the audit log of the console's node. `None` in a standalone console.
    audit_callback: Option<schema_registry::AuditCallback>,
    accepts_passwords: bool,
    cluster: ClusterConnectionConfig,
    /// The console's own client. Connected lazily, so the console can start before the cluster is up.
    service_client: OnceCell<Client>,
    sessions: Mutex<Sessions>,
    /// OIDC logins in progress.
    pending_logins: oidc::PendingLogins,
    /// The state of each logged-in user, keyed by login.
    user_contexts: Mutex<BTreeMap<String, Arc<UserContext>>>,
    /// The decoder for schema-encoded records.
    reader: Mutex<SchemaRecordDecoder>,
    schemas: schemas::SchemaAccess,
    schemas_read: Mutex<Option<Instant>>,
    /// Whether any schemas have been loaded. If not, no record can be decoded with a schema.
    has_schemas: AtomicBool,
    pub(crate) settings: Settings,
}

/// One user's cluster connection and cached state.
pub(crate) struct UserContext {
    user: Arc<User>,
    pub(crate) client: Client,
    pub(crate) admin: Admin,
    /// The cached lag of each group, computed from offsets. It is cached because computing it takes one request per
    /// group.
    lag_cache: Mutex<Option<(Instant, Arc<consumer_lag::LagsByGroup>)>>,
    /// Snapshots of the topics and groups that the user can see.
    topic_snapshot: listing::Cache<topic_list::TopicSnapshot>,
    record_rates: listing::Cache<topic_list::RecordRates>,
    group_snapshot: listing::Cache<group_list::GroupSnapshot>,
    snapshot_expiry: listing::SnapshotExpiry,
    /// The user's producer, created when the user first produces a record.
    producer: OnceCell<Producer>,
    /// The state of the last balance or drain plan that the user has executed.
    plan_execution: Arc<Mutex<Option<reassignments::PlanExecution>>>,
}

impl ConsoleService {
    /// Returns the console's own Kafka client, which is used for users who are not logged in and determines their
    /// permissions.
    async fn service_client(&self) -> Result<&Client, HttpError> {
        let client = self
            .service_client
            .get_or_try_init(|| self.connect_service_client())
            .await?;
        Ok(client)
    }

    async fn connect_service_client(&self) -> Result<Client, client::Error> {
        let channel = network::ChannelOptions {
            client_id: SERVICE_NAME.to_owned(),
            security: self.cluster.security.clone(),
            ..network::ChannelOptions::default()
        };
        let options = ClientOptions {
            channel,
            api_timeout: REQUEST_TIMEOUT,
        };

        Client::connect(&self.cluster.bootstrap, options).await
    }

    /// Returns the user's Kafka client and cached state. Both are kept for as long as the user is logged in.
    pub(crate) async fn user_context(
        &self,
        user: Arc<User>,
    ) -> Result<Arc<UserContext>, HttpError> {
        self.drop_expired_snapshots();

        let login_key = user.login_key().to_owned();
        if let Some(ctx) = self.user_contexts.lock().get(&login_key)
            && Arc::ptr_eq(&ctx.user, &user)
        {
            return Ok(Arc::clone(ctx));
        }

        let client = match user.client() {
            Some(client) => client.clone(),
            None => self.service_client().await?.clone(),
        };

        let mut contexts = self.user_contexts.lock();

        // A plan can run for longer than one login lasts.
        let plan_execution = match contexts.get(&login_key) {
            Some(previous) => Arc::clone(&previous.plan_execution),
            None => Arc::default(),
        };

        // Drop the state of inactive users. A user is inactive if this map holds the only remaining reference to the
        // user.
        contexts.retain(|_, ctx| {
            Arc::strong_count(&ctx.user) > 1 || reassignments::has_running_plan(ctx)
        });

        let ctx = Arc::new(UserContext::new(user, client, plan_execution));
        contexts.insert(login_key, Arc::clone(&ctx));
        Ok(ctx)
    }

    /// Frees the expired snapshots of all users, because a user's context can remain long after the last request.
    fn drop_expired_snapshots(&self) {
        let now = Instant::now();
        for ctx in self.user_contexts.lock().values() {
            ctx.topic_snapshot.drop_expired(now);
            ctx.record_rates.drop_expired(now);
            ctx.group_snapshot.drop_expired(now);
            ctx.lag_cache
                .lock()
                .take_if(|(loaded_at, _)| now.duration_since(*loaded_at) > listing::MAX_CACHED_AGE);
        }
    }

    /// Reloads the schemas, unless they were loaded recently.
    pub(crate) async fn refresh_schemas(&self) {
        let last_read = *self.schemas_read.lock();
        if last_read.is_some_and(|read| read.elapsed() < SCHEMA_CACHE_TTL) {
            return;
        }

        if let Err(failure) = self.read_schemas().await {
            // Only log the failure. Without schemas, the console can still show records as raw bytes.
            tracing::warn!(reason = failure.message(), "failed to load record schemas");
        }
    }
}

impl UserContext {
    fn new(
        user: Arc<User>,
        client: Client,
        plan_execution: Arc<Mutex<Option<reassignments::PlanExecution>>>,
    ) -> UserContext {
        let admin = Admin::new(client.clone());

        UserContext {
            user,
            client,
            admin,
            lag_cache: Mutex::default(),
            topic_snapshot: listing::Cache::default(),
            record_rates: listing::Cache::default(),
            group_snapshot: listing::Cache::default(),
            snapshot_expiry: listing::SnapshotExpiry::default(),
            producer: OnceCell::new(),
            plan_execution,
        }
    }

    pub(crate) async fn producer(&self) -> Result<&Producer, HttpError> {
        let options = client::ProducerOptions {
            linger: Duration::ZERO,
            ..client::ProducerOptions::default()
        };
        Ok(self
            .producer
            .get_or_try_init(|| Producer::new(self.client.clone(), options))
            .await?)
    }
}

/// Adds the security headers, and prevents caching unless the handler has allowed it.
async fn add_default_headers(mut response: Response) -> Response {
    for (name, value) in SECURITY_HEADERS
        .into_iter()
        .chain([("cache-control", "no-store")])
    {
        let value = HeaderValue::from_static(value);
        response.headers_mut().entry(name).or_insert(value);
    }

    response
}
