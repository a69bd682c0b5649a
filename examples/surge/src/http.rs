//! Serves the prices from the application's state stores, with no database in between.

use crate::Price;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde::Serialize;
use std::collections::BTreeMap;
use streams::{AppState, Error, Handle};

/// The number of rows in a response. The simulated city has fewer than 100 cells.
const ROWS_MAX: usize = 1_000;

type StoredPrice = streams::Json<Price>;

/// Returns the routes that query an application with the topology of [`build_topology`](crate::build_topology):
///
/// - `/prices`: the price in each cell that this instance owns.
/// - `/prices/{cell}`: the price in one cell.
/// - `/demand/{cell}`: the cell's ride requests in each minute of the last hour.
/// - `/ready`: status 200 while the application is running.
pub fn router(handle: Handle) -> Router {
    Router::new()
        .route("/prices", get(prices))
        .route("/prices/{cell}", get(price))
        .route("/demand/{cell}", get(demand))
        .route("/ready", get(ready))
        .with_state(handle)
}

#[derive(Serialize)]
struct Prices {
    prices: BTreeMap<String, StoredPrice>,
    /// Whether no cell was left out, for the limit or because another instance owns it.
    is_complete: bool,
}

async fn prices(State(handle): State<Handle>) -> Result<Json<Prices>, QueryFailure> {
    let page = handle.range::<String, StoredPrice>("current-prices", .., ROWS_MAX)?;

    Ok(Json(Prices {
        is_complete: !page.has_more && page.missing_partitions.is_empty(),
        prices: page.rows.into_iter().collect(),
    }))
}

async fn price(
    State(handle): State<Handle>,
    Path(cell): Path<String>,
) -> Result<Response, QueryFailure> {
    let price = handle.get::<String, StoredPrice>("current-prices", &cell)?;

    Ok(match price {
        Some(price) => Json(price).into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    })
}

#[derive(Serialize)]
struct Demand {
    start_ms: i64,
    requests: i64,
}

async fn demand(
    State(handle): State<Handle>,
    Path(cell): Path<String>,
) -> Result<Json<Vec<Demand>>, QueryFailure> {
    let page = handle.windows::<String, i64>("demand", &cell, 0..=i64::MAX, ROWS_MAX)?;

    let minutes = page.rows.into_iter().map(|(window, requests)| Demand {
        start_ms: window.start.0,
        requests,
    });
    Ok(Json(minutes.collect()))
}

async fn ready(State(handle): State<Handle>) -> StatusCode {
    match handle.state() {
        AppState::Running => StatusCode::OK,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// A store cannot be read, usually because the application is starting or the key belongs to another instance.
struct QueryFailure(Error);

impl From<Error> for QueryFailure {
    fn from(error: Error) -> QueryFailure {
        QueryFailure(error)
    }
}

impl IntoResponse for QueryFailure {
    fn into_response(self) -> Response {
        (StatusCode::SERVICE_UNAVAILABLE, self.0.to_string()).into_response()
    }
}
