//! Selects the cluster of a request. A console for several clusters serves each under `/clusters/NAME`.
//!
//! Each cluster has its own [`ConsoleService`], so clusters share no logins, sessions, connections or caches.

use crate::response::HttpError;
use crate::{ConsoleService, api, assets};
use axum::http::Method;
use axum::response::IntoResponse;
use axum::routing::{any, get};
use axum::{Extension, Router};
use http_server::{Request, Response, normalize_path};
use std::sync::Arc;

/// Returns the router for the API and the pages of all clusters. `services` is not empty.
pub(crate) fn router(services: &[Arc<ConsoleService>]) -> Router {
    let names: Arc<[String]> = services
        .iter()
        .filter_map(|service| service.settings.cluster_name.clone())
        .collect();

    let router = if names.is_empty() {
        cluster_router(&services[0])
    } else {
        services.iter().fold(selection_router(), |router, service| {
            let prefix = normalize_path(&service.settings.path_prefix());
            router.nest_service(&prefix, cluster_router(service))
        })
    };

    router.layer(Extension(api::ClusterNames(names)))
}

/// Returns the path that a request is routed by. Browsers resolve the segments `.` and `..` however they are encoded,
/// so pages write these two names with an unencoded `$` before them (`path` in assets/lib/api.js).
pub(crate) fn routed_path(path: &str) -> String {
    let segments = path.split('/').map(|segment| match segment {
        "$." => ".",
        "$.." => "..",
        other => other,
    });
    normalize_path(&segments.collect::<Vec<_>>().join("/"))
}

fn cluster_router(service: &Arc<ConsoleService>) -> Router {
    api::router()
        .fallback(serve_page)
        .layer(Extension(Arc::clone(service)))
        .with_state(())
}

/// Returns the routes of a console for several clusters that belong to none of them.
fn selection_router() -> Router {
    let list_clusters = get(api::list_clusters)
        .head(cluster_required)
        .fallback(cluster_required);

    Router::new()
        .route("/api/clusters", list_clusters)
        .route("/api", any(cluster_required))
        .route("/api/{*path}", any(cluster_required))
        .route("/clusters/{name}", any(unknown_cluster))
        .route("/clusters/{name}/{*path}", any(unknown_cluster))
        .route("/assets", any(serve_page))
        .route("/assets/{*path}", any(serve_page))
        .fallback(redirect_to_first_cluster)
}

async fn cluster_required() -> HttpError {
    HttpError::new(
        404,
        "this console has several clusters: use /clusters/NAME/api/...",
    )
}

async fn unknown_cluster(Extension(names): Extension<api::ClusterNames>) -> Response {
    let names = names.0.join(", ");
    Response::text(
        404,
        &format!("this console has no such cluster; its clusters are {names}"),
    )
}

async fn serve_page(request: Request) -> Result<impl IntoResponse, Response> {
    check_page_method(&request)?;

    Ok(assets::serve_asset(&request))
}

async fn redirect_to_first_cluster(
    Extension(names): Extension<api::ClusterNames>,
    request: Request,
) -> Result<impl IntoResponse, Response> {
    check_page_method(&request)?;

    let mut location = format!("/clusters/{}{}", names.0[0], request.path());
    if !request.query().is_empty() {
        location.extend(["?", request.query()]);
    }

    Ok(([("location", location)], Response::text(302, "")))
}

fn check_page_method(request: &Request) -> Result<(), Response> {
    match *request.method() {
        Method::GET | Method::HEAD => Ok(()),
        _ => Err(Response::text(
            405,
            "console pages support only the GET and HEAD methods",
        )),
    }
}
