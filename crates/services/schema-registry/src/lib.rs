//! A schema registry for any Kafka cluster. The `_schemas` topic is its only state.
//!
//! There is no leader: every registry instance reads the topic and serves requests. Before writing, an instance takes
//! over a shared transactional ID, which fences all other instances, and then reads the topic to its end. Each change
//! is therefore validated against all earlier changes, and a schema ID is assigned only once despite failures. The
//! validation logic is in the `schema-formats` crate.

mod cluster;
mod documented_router;
mod follower;
mod response_cache;
mod rest_response;
mod schema_access;
mod topic;
mod users;

use crate::rest_response::to_http_response;
use crate::topic::writer::open_topic;
use axum::extract::State;
use axum::{Extension, Router};
use client::Client;
pub use cluster::{ClusterConnectionConfig, connect, connect_with_options};
pub use documented_router::DocumentedRouter;
pub use follower::{CatchUpError, SchemaCache};
use http_server::{Listener, Request, Response};
use response_cache::ResponseCache;
pub use schema_client::{RegistryClient, RegistryClientError};
use schema_formats::registry::{RegistryChange, RegistryError, RegistryState};
use schema_formats::rest::{self, RequiredPermission, RouteOutcome};
use serde_json::Value as Json;
use std::net::IpAddr;
use std::sync::Arc;
use topic::SchemasTopic;
pub use topic::{SCHEMAS_TOPIC, SchemaSnapshot, load_schemas};
pub use users::{
    AnonymousPolicy, AuditCallback, AuthConfig, AuthenticatedUsers, AuthzDecision, FailedLogin,
    FailedLoginCallback, LoginConfig, LoginGate, ServiceAccount, ServicePort, User,
};

/// Read and write access to a cluster's schemas, for applications other than the registry. Must be used inside a
/// `LocalSet`.
pub struct SchemaStore(Arc<SchemasTopic>);

impl SchemaStore {
    /// Opens the cluster's schema store, using `client` to read and write the `_schemas` topic.
    #[must_use]
    pub fn open(client: Client) -> SchemaStore {
        SchemaStore(open_topic(client))
    }

    /// Returns the current schemas.
    ///
    /// # Errors
    /// Returns an error if the `_schemas` topic cannot be read.
    pub async fn read(&self) -> Result<RegistryState, RegistryError> {
        self.0.wait_until_loaded().await?;
        self.0.catch_up().await?;
        Ok(self.0.state())
    }

    /// Validates a change and writes it to the `_schemas` topic, in the same way as the schema registry service does.
    ///
    /// # Errors
    /// Returns an error if the change is rejected or cannot be written.
    pub async fn apply_change(&self, change: RegistryChange) -> Result<Json, RegistryError> {
        self.0.wait_until_loaded().await?;
        self.0.submit_change(change).await
    }

    /// Applies changes in order, batching many into one transaction. A rejected change does not affect the others.
    pub async fn apply_changes(
        &self,
        changes: Vec<RegistryChange>,
    ) -> Vec<Result<Json, RegistryError>> {
        let mut waiting = Vec::with_capacity(changes.len());
        for change in changes {
            waiting.push(self.0.enqueue(change).await);
        }
        let mut replies = Vec::with_capacity(waiting.len());
        for pending in waiting {
            replies.push(topic::await_response(pending).await);
        }
        replies
    }
}

/// Runs the schema registry on `listener` until the listener fails. Must run inside a `LocalSet`.
pub async fn serve(
    listener: Listener,
    cluster: ClusterConnectionConfig,
    auth_config: AuthConfig,
) -> std::io::Error {
    const SERVICE_NAME: &str = "thalweg-schema-registry";
    let users = AuthenticatedUsers::new(
        SERVICE_NAME,
        ServicePort::SchemaRegistry,
        auth_config,
        listener.is_remotely_reachable(),
    );
    let topic = open_topic(connect(cluster, SERVICE_NAME).await);

    // `schema_formats::rest` selects the endpoint, because the console uses the same calls without HTTP.
    let router = Router::new().fallback(handle_request).with_state(topic);
    http_server::serve(listener, users.require_authentication(router)).await
}

/// Responds from the cache if possible. A request that cannot be cached runs on its user's threads.
async fn handle_request(
    State(topic): State<Arc<SchemasTopic>>,
    Extension(user): Extension<Arc<User>>,
    request: Request,
) -> Result<Response, Response> {
    // Use the response cache only if the user has no Kafka client of their own, which means that they have the same
    // permissions as the registry service. Other users must be authorized on every request.
    let key = match user.client() {
        None => ResponseCache::key(&request),
        Some(_) => None,
    };
    let Some(key) = key else {
        // The request keeps its turn and its memory until its change is written, even if the client disconnects.
        let task = fair_share::spawn(user.account(), respond(topic, user, request));
        return task
            .await
            .map_err(|error| Response::text(500, &format!("internal error: {error}")));
    };

    if let Some(cached) = topic.response_cache.find(&key) {
        return Ok(cached);
    }

    // The response cannot be stale yet, so it is safe to cache. The schemas change on this thread, and so only at an
    // `.await`, and there has been none since the response was computed.
    let response = respond(Arc::clone(&topic), user, request).await;
    topic.response_cache.insert(key, &response);

    Ok(response)
}

async fn respond(topic: Arc<SchemasTopic>, user: Arc<User>, request: Request) -> Response {
    let body = match request.read_body().await {
        Ok(body) => body,
        Err(rejected) => return rejected.into(),
    };
    let rest_request = rest::Request {
        method: request.method().as_str(),
        path: request.path(),
        query: request.query(),
        content_type: request.content_type(),
        accept: request.accept_header(),
        body: &body,
    };
    let response =
        match handle_rest_request(&topic, &user, request.client_ip(), &rest_request).await {
            Ok(response) => response,
            Err(error) => rest::Response::from_error(rest::CONTENT_TYPE, &error),
        };

    to_http_response(response)
}

/// Authorizes and executes a request. If it finds no such subject or schema, it is repeated once with the latest
/// schemas.
async fn handle_rest_request(
    topic: &Arc<SchemasTopic>,
    user: &User,
    from: IpAddr,
    rest_request: &rest::Request<'_>,
) -> Result<rest::Response, RegistryError> {
    topic.wait_until_loaded().await?;

    let mut outcome = authorize_and_route(topic, user, from, rest_request).await?;
    // A 404 without a content type means an unknown path, for which newer schemas make no difference.
    if let RouteOutcome::Respond(response) = &outcome
        && response.status == 404
        && response.content_type.is_some()
    {
        // Another registry instance may have just registered the requested schema, so read the topic to its end.
        topic.catch_up().await?;
        if let Some(id) = requested_schema_id(rest_request.path) {
            topic.wait_for_mirrored_schema(id).await;
        }
        outcome = authorize_and_route(topic, user, from, rest_request).await?;
    }

    match outcome {
        RouteOutcome::Respond(response) => Ok(response),
        RouteOutcome::Change(change, pending) => {
            Ok(pending.finish(apply_user_change(topic, user, change).await))
        }
    }
}

async fn authorize_and_route(
    topic: &SchemasTopic,
    user: &User,
    from: IpAddr,
    rest_request: &rest::Request<'_>,
) -> Result<RouteOutcome, RegistryError> {
    // Use the same state to authorize the request and to build the response, because aliases and schema IDs could
    // change in between.
    let state = topic.state();
    if user.client().is_some() {
        user.check_permissions(from, &RequiredPermission::for_path(&state, rest_request))
            .await?;
        user.check_permissions(from, &RequiredPermission::for_body(&state, rest_request))
            .await?;
    }

    Ok(rest::route_request(
        &state,
        &topic.cluster_id(),
        rest_request,
    ))
}

/// Applies a change when it is the user's turn, and returns the response to it.
async fn apply_user_change(
    topic: &SchemasTopic,
    user: &User,
    change: RegistryChange,
) -> Result<Json, RegistryError> {
    // Most producers register a schema that already exists, which needs no write.
    if matches!(change, RegistryChange::Register { .. })
        && let Ok(decision) = topic.state().plan_change(&change)
        && decision.records.is_empty()
    {
        return Ok(decision.response);
    }

    let _turn = topic.change_turns.wait(&user.account()).await;
    topic.submit_change(change).await
}

/// Returns the ID in a path such as `/schemas/ids/7/schema`.
fn requested_schema_id(path: &str) -> Option<i32> {
    let rest = path.strip_prefix("/schemas/ids/")?;

    rest.split('/').next()?.parse().ok()
}
