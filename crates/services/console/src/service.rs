//! The state that all users of one cluster share: sessions, the console's own client, and the schemas.

use crate::redrive_history::RedriveHistory;
use crate::response::HttpError;
use crate::session::Sessions;
use crate::settings::{Cluster, Settings};
use crate::user_context::UserContext;
use crate::{listing, oidc};
use client::{Client, ClientOptions, Error};
use parking_lot::Mutex;
use schema_formats::data::SchemaRecordDecoder;
use schema_formats::registry::RegistryState;
use schema_registry::{
    AuthenticatedUsers, ClusterConnectionConfig, LoginConfig, SCHEMAS_TOPIC, SchemaSnapshot,
    SchemaStore, ServicePort, User,
};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::Instant;

const SERVICE_NAME: &str = "thalweg-console";
/// Timeout for cluster requests. A user is waiting for the page, and sees an error after this time.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// How long loaded schemas are cached.
const SCHEMA_CACHE_TTL: Duration = Duration::from_secs(5);
/// Timeout for reading the whole `_schemas` topic.
const SCHEMA_LOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// State shared by all users of one cluster.
pub(crate) struct ConsoleService {
    pub(crate) users: AuthenticatedUsers,
    /// Writes to the audit log of the console's node. `None` in a standalone console.
    pub(crate) audit_callback: Option<schema_registry::AuditCallback>,
    pub(crate) accepts_passwords: bool,
    cluster: ClusterConnectionConfig,
    /// The console's own client. Connected lazily, so the console can start before the cluster is up.
    service_client: OnceCell<Client>,
    pub(crate) sessions: Mutex<Sessions>,
    /// OIDC logins in progress.
    pub(crate) pending_logins: oidc::PendingLogins,
    /// The state of each logged-in user, keyed by login.
    pub(crate) user_contexts: Mutex<BTreeMap<String, Arc<UserContext>>>,
    /// The decoder for schema-encoded records.
    pub(crate) reader: Mutex<SchemaRecordDecoder>,
    pub(crate) schemas: SchemaAccess,
    schemas_read: Mutex<Option<Instant>>,
    /// Whether any schemas have been loaded. If not, no record can be decoded with a schema.
    pub(crate) has_schemas: AtomicBool,
    pub(crate) redrives: RedriveHistory,
    pub(crate) settings: Settings,
}

/// The console's access to the `_schemas` topic.
#[derive(Default)]
pub(crate) struct SchemaAccess {
    /// The lock makes concurrent requests share one reload.
    snapshot: tokio::sync::Mutex<SchemaSnapshot>,
    /// The writer. It is opened for the first change, because opening it creates the topic.
    pub(crate) store: OnceLock<SchemaStore>,
}

pub(crate) fn start_service(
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
        schemas: SchemaAccess::default(),
        schemas_read: Mutex::default(),
        has_schemas: AtomicBool::new(false),
        redrives: RedriveHistory::default(),
        settings,
    })
}

impl ConsoleService {
    /// Returns the console's own Kafka client, which is used for users who are not logged in and determines their
    /// permissions.
    pub(crate) async fn service_client(&self) -> Result<&Client, HttpError> {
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
        contexts.retain(|_, ctx| Arc::strong_count(&ctx.user) > 1 || ctx.has_running_plan());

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

    /// Returns the current schemas, and updates the record decoder if they have changed.
    pub(crate) async fn read_schemas(&self) -> Result<SchemaSnapshot, HttpError> {
        let client = self.service_client().await?;
        let mut snapshot = self.schemas.snapshot.lock().await;
        let refreshed = tokio::time::timeout(SCHEMA_LOAD_TIMEOUT, snapshot.refresh(client)).await;
        *self.schemas_read.lock() = Some(Instant::now());

        let failed = |error: Error| {
            let message =
                format!("the console's own Kafka client cannot read {SCHEMAS_TOPIC}: {error}");
            HttpError::new(HttpError::from(error).status(), message)
        };
        let timed_out = |_| HttpError::new(503, format!("timed out reading {SCHEMAS_TOPIC}"));
        let has_changed = refreshed.map_err(timed_out)?.map_err(failed)?;

        if has_changed {
            self.use_schemas(&snapshot.state);
        }

        Ok(snapshot.clone())
    }

    /// Makes the record decoder use the schemas in `state`.
    fn use_schemas(&self, state: &RegistryState) {
        // Each context has its own IDs, and `highest_id(None)` covers only the default context.
        let has_contexts = state
            .contexts_json()
            .as_array()
            .is_some_and(|contexts| contexts.len() > 1);
        let has_schemas = has_contexts || state.highest_id(None) > 0;

        self.has_schemas.store(has_schemas, Ordering::Relaxed);
        *self.reader.lock() = SchemaRecordDecoder::new(state.clone());
    }
}
