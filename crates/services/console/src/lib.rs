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
mod connect_workers;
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
mod permissions;
mod plan_execution;
mod produce;
mod query;
mod reassignments;
mod records;
mod redrive;
mod redrive_history;
mod render;
mod response;
mod scan;
mod schemas;
mod search;
mod service;
mod session;
mod settings;
mod snapshots;
mod sql;
mod sql_executor;
mod timestamps;
mod topic_details;
mod topic_list;
mod topics;
mod transactions;
mod trim;
mod user_context;

use axum::http::HeaderValue;
use axum::middleware::map_response;
use axum::response::Response;
pub use connect_workers::{ConnectWorkers, ConnectWorkersError};
use http_server::{Listener, route_by};
pub use masking::MaskingRules;
pub use oidc::{OidcConfig, OidcTokenKind};
use service::start_service;
pub(crate) use service::{ConsoleService, REQUEST_TIMEOUT};
pub use settings::{Cluster, Settings};
pub use sql_executor::{ListingFuture, SqlExecutor, SqlRequest, StatementFuture};
pub(crate) use timestamps::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
pub(crate) use user_context::UserContext;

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

    let router = route_by(clusters::routed_path, clusters::router(&services));
    http_server::serve(listener, router.layer(map_response(add_default_headers))).await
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
