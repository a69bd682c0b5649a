//! The ksqlDB REST API: `/ksql` for statements, `/query-stream` and `/query` for queries, `/info` and `/healthcheck`.
//! `/statement` is Thalweg's own endpoint, which accepts every kind of statement.
//!
//! Requests and responses follow ksqlDB's public documentation. Each statement is authorized with the ACLs of its user.

mod entities;
mod metrics;
mod rows;
mod statement;
mod wire_format;

use crate::engine::SessionFactory;
use crate::error::Error;
use crate::interrupt::run_for_user;
use crate::query_feed::RowSink;
use crate::routing::Tokens;
use crate::session::{PlannedStatement, Session, StatementResult};
use crate::user_clients::UserClient;
use axum::body::Bytes;
use axum::extract::State;
use axum::routing::{MethodFilter, MethodRouter, on};
use axum::{Extension, Router};
use http_server::{Body, Listener, Request, Response, route_by};
use parking_lot::Mutex;
use rows::RowOutputFormat;
use schema_registry::{AuthConfig, AuthenticatedUsers, ServicePort, User};
use serde_json::{Value as Json, json};
use sql_planner::{StatementOutcome, Type, Value};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::oneshot;
use wire_format::{
    ERROR_CODE_BAD_REQUEST, ERROR_CODE_BAD_STATEMENT, ERROR_CODE_FORBIDDEN, ERROR_CODE_NOT_FOUND,
    ERROR_CODE_SERVER_ERROR, JSON_CONTENT_TYPE,
};

/// The ksqlDB version whose API is implemented.
const KSQLDB_API_VERSION: &str = "0.29.0";

/// Serves until the listener fails. Must run inside a `LocalSet`.
pub async fn serve(
    listener: Listener,
    entry: SessionFactory,
    auth_config: AuthConfig,
) -> std::io::Error {
    const SERVICE_NAME: &str = "thalweg-sql";
    let users = AuthenticatedUsers::new(
        SERVICE_NAME,
        ServicePort::Sql,
        auth_config,
        listener.is_remotely_reachable(),
    );
    entry.wait_for_cluster().await;
    let server = Arc::new(SqlRestServer {
        entry,
        push_queries: Mutex::default(),
        queries: AtomicU64::new(0),
    });

    let router = users.require_authentication(routes().with_state(server));
    let without_trailing_slashes = |path: &str| path.trim_end_matches('/').to_owned();
    http_server::serve(listener, route_by(without_trailing_slashes, router)).await
}

fn routes() -> Router<Arc<SqlRestServer>> {
    const GET: MethodFilter = MethodFilter::GET;
    const POST: MethodFilter = MethodFilter::POST;

    Router::new()
        .route("/", route(GET, SqlRestServer::server_info))
        .route("/info", route(GET, SqlRestServer::server_info))
        .route("/healthcheck", route(GET, SqlRestServer::health))
        .route("/metrics", route(GET, SqlRestServer::metrics))
        .route("/ksql", route(POST, SqlRestServer::execute_statements))
        .route("/statement", route(POST, SqlRestServer::execute_one))
        .route("/query", route(POST, SqlRestServer::query))
        .route("/query-stream", route(POST, SqlRestServer::query_stream))
        .route("/close-query", route(POST, SqlRestServer::close_query))
        .fallback(unknown_endpoint)
}

/// Returns a route that runs `handler` on the threads of the request's user, until the client disconnects. Any other
/// method is an unknown endpoint.
fn route<F>(
    method: MethodFilter,
    handler: fn(Arc<SqlRestServer>, RestRequest) -> F,
) -> MethodRouter<Arc<SqlRestServer>>
where
    F: Future<Output = Result<Response, RestError>> + Send + 'static,
{
    let run = move |State(server): State<Arc<SqlRestServer>>,
                    Extension(user): Extension<Arc<User>>,
                    http: Request| async move {
        let account = user.account();
        let body = http.read_body().await?;

        let response =
            run_for_user(account, handler(server, RestRequest { user, http, body })).await?;
        Ok::<Response, Response>(response)
    };

    // Without a handler for HEAD, axum would use the one for GET.
    on(method, run)
        .head(unknown_endpoint)
        .fallback(unknown_endpoint)
}

async fn unknown_endpoint() -> Response {
    let calls = "POST /statement, /ksql, /query-stream, /query, /close-query and GET /info, /healthcheck, /metrics";
    let message = format!("unknown endpoint; available endpoints are {calls}");
    RestError::new(404, ERROR_CODE_NOT_FOUND, message).into()
}

struct SqlRestServer {
    entry: SessionFactory,
    /// The running push queries, keyed by user principal and query ID. Dropping a query's sender terminates the query.
    push_queries: Mutex<BTreeMap<(String, String), oneshot::Sender<()>>>,
    /// Number of push queries started so far, used to assign IDs.
    queries: AtomicU64,
}

/// An authenticated request whose body has been read.
struct RestRequest {
    user: Arc<User>,
    http: Request,
    body: Bytes,
}

/// An error response.
struct RestError {
    status: u16,
    body: Json,
}

impl RestError {
    fn new(status: u16, code: u32, message: impl ToString) -> RestError {
        let body =
            json!({ "@type": "generic_error", "error_code": code, "message": message.to_string() });
        RestError { status, body }
    }

    fn bad_request(message: impl ToString) -> RestError {
        RestError::new(400, ERROR_CODE_BAD_REQUEST, message)
    }

    /// Creates the response for a failed statement. `done` holds the results of the preceding statements.
    fn for_statement(error: &Error, statement: &str, done: Vec<Json>) -> RestError {
        let message = match error {
            Error::InvalidStatement(invalid) => invalid.with_statement_text(statement).to_string(),
            other => other.to_string(),
        };
        let (status, code) = if matches!(error, Error::Forbidden(_)) {
            (403, ERROR_CODE_FORBIDDEN)
        } else {
            (400, ERROR_CODE_BAD_STATEMENT)
        };

        let mut body = json!({
            "@type": "statement_error",
            "error_code": code,
            "message": message,
            "statementText": statement,
            "entities": done,
        });
        if let Error::InvalidStatement(invalid) = error {
            body["position"] = json!(invalid.pos);
            body["reason"] = json!(invalid.message);
        }
        if let Error::Query { sqlstate, .. } = error {
            body["sqlstate"] = json!(sqlstate);
        }

        RestError { status, body }
    }
}

impl From<RestError> for Response {
    fn from(error: RestError) -> Response {
        json_response(error.status, &error.body)
    }
}

fn json_response(status: u16, body: &Json) -> Response {
    Response {
        status,
        content_type: Some(JSON_CONTENT_TYPE.to_owned()),
        body: Body::from(body.to_string()),
    }
}

/// The body of a request.
struct StatementRequestBody {
    statement: String,
    settings: Json,
    variables: Json,
    /// Whether `/statement` formats every value as text.
    has_text_cells: bool,
}

impl StatementRequestBody {
    fn parse(body: &[u8]) -> Result<StatementRequestBody, RestError> {
        let body: Json = serde_json::from_slice(body).map_err(|error| {
            RestError::bad_request(format!("the request body is not valid JSON: {error}"))
        })?;

        let Json::String(statement) = first_present(&body, &["ksql", "sql"]) else {
            return Err(RestError::bad_request(
                "the request body must contain a statement: {\"ksql\": \"SHOW STREAMS;\"}",
            ));
        };
        let has_text_cells = match &body["cells"] {
            Json::Null => false,
            cells if cells.as_str() == Some("text") => true,
            _ => {
                return Err(RestError::bad_request(
                    "the field \"cells\" must be \"text\" or absent",
                ));
            }
        };

        Ok(StatementRequestBody {
            statement,
            settings: first_present(&body, &["streamsProperties", "properties"]),
            variables: body["sessionVariables"].clone(),
            has_text_cells,
        })
    }

    fn apply_to_session(&self, session: &mut Session) {
        let text = |value: &Json| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        };

        for (name, value) in self.settings.as_object().into_iter().flatten() {
            session.catalog.set_property(name, &text(value));
        }
        for (name, value) in self.variables.as_object().into_iter().flatten() {
            session.catalog.define_variable(name, &text(value));
        }
    }
}

/// Returns the first of the fields `names` that is not null, or null if there is none.
fn first_present(object: &Json, names: &[&str]) -> Json {
    let mut values = names.iter().map(|name| &object[*name]);
    values
        .find(|value| !value.is_null())
        .cloned()
        .unwrap_or_default()
}

impl SqlRestServer {
    async fn server_info(self: Arc<Self>, call: RestRequest) -> Result<Response, RestError> {
        let session = self.session(&call).await?;
        let cluster = session
            .client
            .metadata()
            .cluster_id
            .clone()
            .unwrap_or_default();
        let info = json!({ "KsqlServerInfo": {
            "version": KSQLDB_API_VERSION,
            "kafkaClusterId": cluster,
            "ksqlServiceId": "thalweg",
            "serverStatus": "RUNNING",
            "principal": call.user.to_string(),
        }});
        Ok(json_response(200, &info))
    }

    async fn health(self: Arc<Self>, call: RestRequest) -> Result<Response, RestError> {
        let has_cluster = match self.session(&call).await {
            Ok(session) => session.client.refresh_all().await.is_ok(),
            Err(_) => false,
        };
        let has_statements = self.entry.is_read();
        let failed_queries = self.entry.failed_query_count().await;

        // A failed query does not change the status code. Otherwise a load balancer would remove every node.
        let can_serve = has_cluster && has_statements;
        let detail = |is_healthy: bool| json!({ "isHealthy": is_healthy });
        let body = json!({
            "isHealthy": can_serve && failed_queries == 0,
            "details": {
                "metastore": detail(has_statements),
                "kafka": detail(has_cluster),
                "commandRunner": detail(has_statements),
                "queries": { "isHealthy": failed_queries == 0, "failedCount": failed_queries },
            },
        });

        Ok(json_response(if can_serve { 200 } else { 503 }, &body))
    }

    async fn metrics(self: Arc<Self>, call: RestRequest) -> Result<Response, RestError> {
        Ok(metrics::metrics_response(&self.session(&call).await?).await)
    }

    async fn session(&self, call: &RestRequest) -> Result<Session, RestError> {
        let user = crate::User {
            principal: call.user.to_string(),
            host: call.http.client_ip(),
        };

        if let Some(client) = UserClient::of_login(&call.user) {
            return Ok(self.entry.open_with_client(user, &client));
        }

        let opened = self.entry.open(user).await;
        opened.map_err(|error| RestError::new(503, ERROR_CODE_SERVER_ERROR, error))
    }

    /// Handles `POST /ksql`: executes statements in order until one fails.
    async fn execute_statements(self: Arc<Self>, call: RestRequest) -> Result<Response, RestError> {
        let request = StatementRequestBody::parse(&call.body)?;
        let mut session = self.session(&call).await?;
        request.apply_to_session(&mut session);

        let mut done = Vec::new();
        for (_, statement) in sql_planner::split_statements(&request.statement) {
            let statement = statement.trim();
            match run_statement(&mut session, statement).await {
                Ok(entity) => done.extend(entity),
                Err(error) => return Err(RestError::for_statement(&error, statement, done)),
            }
        }
        Ok(json_response(200, &Json::Array(done)))
    }

    async fn query(self: Arc<Self>, call: RestRequest) -> Result<Response, RestError> {
        self.stream_query(call, RowOutputFormat::ObjectArray).await
    }

    async fn query_stream(self: Arc<Self>, call: RestRequest) -> Result<Response, RestError> {
        let accept = call.http.accept_header().unwrap_or_default();
        let format = if accept.contains(JSON_CONTENT_TYPE) {
            RowOutputFormat::Array
        } else {
            RowOutputFormat::Lines
        };

        self.stream_query(call, format).await
    }

    /// Streams the rows of one query.
    async fn stream_query(
        self: Arc<Self>,
        call: RestRequest,
        format: RowOutputFormat,
    ) -> Result<Response, RestError> {
        let request = StatementRequestBody::parse(&call.body)?;
        let mut session = self.session(&call).await?;
        request.apply_to_session(&mut session);

        let to_rest_error =
            |error: Error| RestError::for_statement(&error, &request.statement, Vec::new());
        let planned = session
            .plan(&request.statement)
            .await
            .map_err(to_rest_error)?;
        let PlannedStatement::Rows(query) = planned else {
            let message = "only SELECT and PRINT return rows; send other statements to POST /ksql or /statement";
            return Err(to_rest_error(Error::other(message)));
        };

        self.stream_result(&call.user, session, StatementResult::Rows(query), format)
            .await
            .map_err(to_rest_error)
    }

    /// Handles `POST /close-query`: terminates a push query.
    async fn close_query(self: Arc<Self>, call: RestRequest) -> Result<Response, RestError> {
        let body: Json = serde_json::from_slice(&call.body).unwrap_or_default();
        let Some(id) = body["queryId"].as_str() else {
            return Err(RestError::bad_request(
                "the request body must specify a query: {\"queryId\": \"..\"}",
            ));
        };

        // Dropping the query's sender terminates it.
        let key = (call.user.to_string(), id.to_owned());
        let was_running = self.push_queries.lock().remove(&key).is_some();
        if !was_running {
            return Err(RestError::bad_request(format!("query {id} is not running")));
        }
        Ok(json_response(200, &json!({})))
    }
}

/// Runs one statement of a `/ksql` request and returns its entry in the JSON response, which ksqlDB calls an entity.
/// Returns `None` if the statement has no entry.
async fn run_statement(session: &mut Session, statement: &str) -> Result<Option<Json>, Error> {
    let wrong_endpoint =
        || Error::other("use POST /query-stream or /statement for statements that return rows");

    let entity = match session.plan(statement).await? {
        PlannedStatement::Change => {
            let result = session.submit_command(statement).await?;
            entities::command_entity(&result, statement)
        }
        PlannedStatement::Other(StatementOutcome::Insert(records)) => {
            session.insert(&records).await?;
            return Ok(None);
        }
        PlannedStatement::Other(outcome) => {
            entities::read_only_statement_entity(session, outcome, statement).await?
        }
        PlannedStatement::Setting(_, value) => entities::status_entity(&value, &[], statement),
        PlannedStatement::Copy(copy) => match session.copy(&copy).await? {
            StatementResult::Done {
                message, warnings, ..
            } => entities::status_entity(&message, &warnings, statement),
            _ => return Err(wrong_endpoint()),
        },
        PlannedStatement::Rows(query) if Tokens::new(statement).next_is_any(&["EXPLAIN"]) => {
            let mut lines = PlanLines(Vec::new());
            let warnings = query.run(&mut lines).await?;
            entities::status_entity(&lines.0.join("\n"), &warnings, statement)
        }
        PlannedStatement::Rows(_) => return Err(wrong_endpoint()),
    };

    Ok(Some(entity))
}

/// Collects the rows of an `EXPLAIN` as lines of text.
struct PlanLines(Vec<String>);

impl RowSink for PlanLines {
    fn push(&mut self, row: &[Value]) -> Result<(), Error> {
        self.0.push(
            row.iter()
                .map(|cell| sql_planner::to_text(cell, &Type::String))
                .collect::<Vec<_>>()
                .join("\n"),
        );
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Error> {
        Ok(())
    }

    fn row_count(&self) -> usize {
        self.0.len()
    }
}
