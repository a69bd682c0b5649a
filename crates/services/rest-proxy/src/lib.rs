//! Kafka over HTTP, for applications without a Kafka client. Implements the v2 and v3 APIs of Confluent's REST Proxy,
//! with the same error codes and content types.
//!
//! The proxy connects as the requesting user, so the brokers enforce that user's ACLs and quotas. Its only state is the
//! v2 consumer instances.

mod api;
mod clock;
mod consumer_instances;
mod consumers;
mod entity;
mod events;
mod format;
mod partition_read;
mod produce;
mod reply;
mod user_proxy;
mod v2;
mod v3;

use crate::consumer_instances::{ConsumerBudgets, ConsumerInstances};
use crate::user_proxy::{SharedState, UserProxy};
use axum::Extension;
use axum::extract::State;
use axum::middleware::{Next, from_fn_with_state};
use client::Admin;
use fair_share::Budget;
use http_server::{Listener, Request, normalize_path, route_by};
use parking_lot::Mutex;
use reply::ProxyError;
use schema_registry::{AuthConfig, AuthenticatedUsers, ClusterConnectionConfig, ServicePort, User};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;

/// How often idle consumer instances are dropped.
const EVICTION_INTERVAL: Duration = Duration::from_secs(60);

/// Runs the REST proxy on `listener` until the listener fails. Must run inside a `LocalSet`.
pub async fn serve(
    listener: Listener,
    cluster: ClusterConnectionConfig,
    auth_config: AuthConfig,
) -> std::io::Error {
    const SERVICE_NAME: &str = "thalweg-rest-proxy";
    let address = listener.address().to_string();
    let users = AuthenticatedUsers::new(
        SERVICE_NAME,
        ServicePort::RestProxy,
        auth_config,
        listener.is_remotely_reachable(),
    );

    let client = schema_registry::connect(cluster, SERVICE_NAME).await;
    let shared = Arc::new(SharedState {
        client,
        schemas: OnceCell::new(),
        reader: tokio::sync::Mutex::default(),
        reads: Budget::new(partition_read::READ_LIMITS),
        consumer_budgets: ConsumerBudgets::new(),
        address,
    });
    let service = Arc::new(RestProxyService {
        shared,
        proxies: Mutex::default(),
    });

    tokio::spawn(Arc::clone(&service).evict_idle_consumers());

    let router = api::router().layer(from_fn_with_state(service, run_for_user));
    let router = users.require_authentication(router);
    http_server::serve(listener, route_by(normalize_path, router)).await
}

struct RestProxyService {
    shared: Arc<SharedState>,
    /// The proxy state of each user, keyed by login.
    proxies: Mutex<BTreeMap<String, Arc<UserProxy>>>,
}

impl RestProxyService {
    /// Periodically drops idle consumers, so that those of an abandoned login do not count against its user forever.
    async fn evict_idle_consumers(self: Arc<Self>) {
        loop {
            tokio::time::sleep(EVICTION_INTERVAL).await;

            for proxy in self.proxies.lock().values() {
                proxy.consumers.evict_idle();
            }
        }
    }

    /// Returns the proxy of a login, and creates it on the login's first request.
    fn proxy(&self, user: Arc<User>) -> Arc<UserProxy> {
        let mut proxies = self.proxies.lock();
        let login_key = user.login_key().to_owned();
        if let Some(proxy) = proxies.get(&login_key)
            && Arc::ptr_eq(&proxy.user, &user)
        {
            return Arc::clone(proxy);
        }

        // Drop the proxies of inactive users. A user is inactive if this map holds the only remaining reference to the
        // user.
        proxies.retain(|_, proxy| Arc::strong_count(&proxy.user) > 1);

        let client = user.client().unwrap_or(&self.shared.client).clone();
        let proxy = Arc::new(UserProxy {
            admin: Admin::new(client.clone()),
            client,
            shared: Arc::clone(&self.shared),
            user,
            producer: OnceCell::new(),
            consumers: ConsumerInstances::default(),
        });
        proxies.insert(login_key, Arc::clone(&proxy));

        proxy
    }
}

/// Attaches the user's [`UserProxy`] to a request, and handles the request on the user's threads. It runs to
/// completion even if the HTTP client disconnects. See [`consumers`] for why this is needed.
async fn run_for_user(
    State(service): State<Arc<RestProxyService>>,
    Extension(user): Extension<Arc<User>>,
    request: Request,
    mut routed: axum::extract::Request,
    next: Next,
) -> Result<axum::response::Response, ProxyError> {
    let account = user.account();
    routed.extensions_mut().insert(service.proxy(user));

    let task = fair_share::spawn(account, async move {
        // The request's memory counts against the user for as long as the task runs.
        let _request = request;
        next.run(routed).await
    });

    task.await
        .map_err(|error| ProxyError::new(500, format!("internal proxy error: {error}")))
}
