//! The JSON API: endpoint definitions, authentication and routing.
//!
//! A request authenticates with a browser session, or with a username and password as sent by `curl -u`. A mutating
//! request also needs a custom header, which a cross-site page cannot send.

use crate::access::{self, acls, quotas, users};
use crate::caller::Caller;
use crate::connect::{self, ConnectRequest};
use crate::json_fields::non_empty_text;
use crate::query::JsonBody;
use crate::response::{
    HttpError, JSON_CONTENT_TYPE, NDJSON_CONTENT_TYPE, ok_empty_response, ok_json_response,
};
use crate::schemas::SchemaRequest;
use crate::session::{SESSION_COOKIE, set_cookie_header};
use crate::{
    ConsoleService, audit, cluster, configs, data_loss, group_list, groups, login, mirrors,
    offset_reset, overview, permissions, produce, reassignments, records, redrive, search, sql,
    topic_details, topic_list, topics, transactions, trim,
};
use auth::{Credentials, Secret};
use axum::handler::Handler;
use axum::http::Method;
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse;
use axum::routing::any;
use axum::{Extension, Router};
use http_server::{Request, Response};
use schema_formats::openapi::{Endpoint, build_document as describe};
use schema_registry::DocumentedRouter;
use serde::Serialize;
use serde_json::{Value, json};
use std::sync::{Arc, LazyLock};
use tokio::time::Instant;

/// The CSRF protection header. Mutating requests must include it, with any value.
const CSRF_HEADER: &str = "x-thalweg-console";

const LIST_PARAMS: &[&str] = &[
    "find",
    "internal:boolean",
    "sort",
    "descending:boolean",
    "offset:integer",
    "limit:integer",
    "cached:boolean",
];

/// The names of all clusters. It is empty if the console serves one cluster at `/`.
#[derive(Clone)]
pub(crate) struct ClusterNames(pub(crate) Arc<[String]>);

/// Returns the router for `/api`. Requests must have the extensions `Arc<ConsoleService>` and [`ClusterNames`].
pub(crate) fn router() -> Router {
    let unknown_endpoint = async || HttpError::new(404, "unknown endpoint: see /api/openapi.json");
    let wrong_method = async |method: Method| {
        HttpError::new(
            405,
            format!("method {method} is not allowed for this endpoint"),
        )
    };

    routes()
        .into_router(wrong_method)
        .route("/api", any(unknown_endpoint))
        .route("/api/{*path}", any(unknown_endpoint))
}

/// Returns all routes with their checks. Of several layers, the last one runs first.
fn routes() -> DocumentedRouter {
    let reads = read_only_routes().with_layers(|router| router.route_layer(from_fn(authenticate)));
    let changes = change_routes().with_layers(|router| {
        router
            .route_layer(from_fn(expire_own_snapshots))
            .route_layer(from_fn(authenticate))
            .route_layer(from_fn(reject_in_read_only_mode))
    });

    public_routes()
        .merge(reads)
        .merge(changes)
        .with_layers(|router| router.route_layer(from_fn(reject_cross_site)))
        .merge(cross_site_routes())
}

const fn get_endpoint(path: &'static str, summary: &'static str) -> Endpoint {
    Endpoint::new("GET", path, summary).with_response("Object", &[JSON_CONTENT_TYPE])
}

const fn lines_endpoint(path: &'static str, summary: &'static str) -> Endpoint {
    Endpoint::new("GET", path, summary).with_response("Lines", &[NDJSON_CONTENT_TYPE])
}

const fn post_endpoint(path: &'static str, summary: &'static str) -> Endpoint {
    Endpoint::new("POST", path, summary)
        .with_request_body("Object", &[JSON_CONTENT_TYPE])
        .with_response("Object", &[JSON_CONTENT_TYPE])
}

/// Returns the routes that any site may request. The OIDC callback is a redirect from the identity provider, and is
/// validated by its `state` parameter.
#[rustfmt::skip] // one endpoint per line
fn cross_site_routes() -> DocumentedRouter {
    DocumentedRouter::default()
        .route(login::finish, Endpoint::new("GET", "/api/login/done", "Handles the identity provider's callback").with_query_params(&["state", "code", "error", "error_description"]))
        .route(list_clusters, get_endpoint("/api/clusters", "Lists the names of the clusters, if the console serves several"))
}

/// Returns the routes that need no login.
#[rustfmt::skip] // one endpoint per line
fn public_routes() -> DocumentedRouter {
    DocumentedRouter::default()
        .route(log_in, post_endpoint("/api/session", "Logs in, with `user` and `password`"))
        .route(log_out, Endpoint::new("DELETE", "/api/session", "Logs out"))
        .route(list_login_methods, get_endpoint("/api/logins", "Lists the available login methods"))
        .route(login::start, Endpoint::new("GET", "/api/login", "Redirects the browser to the identity provider, and after login to the page given in `then`").with_query_params(&["then"]))
        .route(get_openapi_document, get_endpoint("/api/openapi.json", "Shows this OpenAPI document"))
}

/// Returns the routes that leave the cluster unchanged. The SQL endpoints check each statement themselves.
#[rustfmt::skip] // one endpoint per line
fn read_only_routes() -> DocumentedRouter {
    DocumentedRouter::default()
        .route(describe_session, get_endpoint("/api/session", "Shows the current user and the actions that this console allows"))
        .route(permissions::on_cluster, get_endpoint("/api/permissions", "Lists your operations on the cluster, and whether you may create topics, write to topics and abort transactions"))
        .route(permissions::on_topic, get_endpoint("/api/topics/{topic}/permissions", "Lists your operations on a topic"))
        .route(permissions::on_group, get_endpoint("/api/groups/{group}/permissions", "Lists your operations on a group"))
        .route(overview::get_overview, get_endpoint("/api/overview", "Shows problems with suggested actions, brokers, the groups with the most lag, and the history of the last `since` ms").with_query_params(&["since:integer"]))
        .route(topics::list_topics, get_endpoint("/api/topics", "Lists topics"))
        .route(topic_list::list_topics, get_endpoint("/api/topic-list", "Shows one page of the filtered and sorted topics, with sizes, rates and consumers").with_query_params(LIST_PARAMS))
        .route(group_list::list_groups, get_endpoint("/api/group-list", "Shows one page of the filtered and sorted groups, with members and lag").with_query_params(LIST_PARAMS))
        .route(topic_details::get_topic, get_endpoint("/api/topics/{topic}", "Shows a topic with its partitions"))
        .route(topic_details::get_consumers, get_endpoint("/api/topics/{topic}/consumers", "Lists the groups that consume a topic, with their lag in it"))
        .route(data_loss::estimate, get_endpoint("/api/topics/{topic}/effect", "Estimates the records that a change deletes, and lists the groups that have not read them").with_query_params(&["retention_ms:integer", "retention_bytes:integer", "compact:boolean", "remote:boolean", "all:boolean", "before:integer", "before_offset:integer", "partition:integer"]))
        .route(topic_details::get_tiers, get_endpoint("/api/topics/{topic}/tiers", "Shows each partition's local and remote offsets and sizes"))
        .route(configs::get_topic_configs, get_endpoint("/api/topics/{topic}/configs", "Shows the configs of a topic, and which differ from the default"))
        .route(search::handle_search, lines_endpoint("/api/topics/{topic}/records", "Searches records, newest first, or tails the topic").with_query_params(&["text", "key", "header", "where", "find", "partition:integer", "from:integer", "to:integer", "offset:integer", "uncommitted:boolean", "limit:integer", "follow:boolean", "column"]))
        .route(records::get_record, get_endpoint("/api/topics/{topic}/records/{partition}/{offset}", "Shows a record with all of its bytes"))
        .route(search::download, lines_endpoint("/api/topics/{topic}/download", "Downloads records as JSON lines or CSV, oldest first").with_query_params(&["as", "text", "key", "header", "where", "find", "partition:integer", "from:integer", "to:integer", "offset:integer", "uncommitted:boolean", "limit:integer"]))
        .route(SchemaRequest::list_subjects, get_endpoint("/api/schemas", "Lists subjects with their latest version, compatibility level and topics"))
        .route(produce::describe_topic_schemas, get_endpoint("/api/schemas/topics/{topic}", "Shows the schemas that encode a topic's new keys and values, with samples"))
        .route(SchemaRequest::describe_subject, get_endpoint("/api/schemas/subjects/{subject}", "Shows a subject: versions, references, topics, and the text of one version").with_query_params(&["version:integer"]))
        .route(SchemaRequest::diff, get_endpoint("/api/schemas/subjects/{subject}/diff", "Compares the versions `from` and `to`").with_query_params(&["from:integer", "to:integer"]))
        .route(SchemaRequest::check_compatibility, post_endpoint("/api/schemas/subjects/{subject}/check", "Checks the compatibility of `schema`, with its `schemaType` and `references`"))
        .route(groups::list_groups, get_endpoint("/api/groups", "Lists groups with their lag"))
        .route(groups::get_group, get_endpoint("/api/groups/{group}", "Shows a group: members, offsets, lag with its history, rebalances").with_query_params(&["since:integer", "topic"]))
        .route(offset_reset::plan_reset, post_endpoint("/api/groups/{group}/plan", "Previews an offset reset without applying it"))
        .route(sql::get_catalog, get_endpoint("/api/sql/catalog", "Lists the streams, tables, views and topics that SQL can read"))
        .route(sql::list_queries, get_endpoint("/api/sql/queries", "Lists persistent queries with their state, sources, sink, error and skipped records"))
        .route(sql::execute_from_link, lines_endpoint("/api/sql", "Runs a read-only SQL statement").with_query_params(&["statement"]))
        .route(sql::execute_from_body, post_endpoint("/api/sql", "Runs any SQL `statement`, with the `settings` that an earlier statement returned").with_response("Lines", &[NDJSON_CONTENT_TYPE]))
        .route(cluster::get_cluster, get_endpoint("/api/cluster", "Shows brokers, disks, controllers and under-replicated partitions"))
        .route(reassignments::get_reassignments, get_endpoint("/api/cluster/moves", "Shows reassignments with their progress, your latest plan and the automatic balancer"))
        .route(configs::get_broker_configs, get_endpoint("/api/cluster/configs/{broker}", "Shows the configs of a broker, or the cluster-wide ones for `default`"))
        .route(reassignments::plan_reassignment, get_endpoint("/api/cluster/plan", "Previews a reassignment that drains a broker or balances replicas").with_query_params(&["drain:integer"]))
        .route(mirrors::list_mirrors, get_endpoint("/api/mirrors", "Lists mirrors with their state, lag and problems"))
        .route(mirrors::get_mirror, get_endpoint("/api/mirrors/{mirror}", "Shows a mirror with the lag of each partition, and its settings without secrets"))
        .route(access::get_access, get_endpoint("/api/access", "Lists users, ACLs and quotas"))
        .route(transactions::list_transactions, get_endpoint("/api/transactions", "Lists transactional IDs and their open transactions"))
        .route(transactions::list_hanging, get_endpoint("/api/transactions/hanging", "Finds transactions that are open in a partition but unknown to any coordinator").with_query_params(&["idle_ms:integer"]))
        .route(audit::get_audit_log, get_endpoint("/api/access/audit", "Shows the latest entries of the node's audit log").with_query_params(&["text", "kind", "before:integer", "limit:integer"]))
        .route(acls::explain_authorization, get_endpoint("/api/access/why", "Shows whether a principal is allowed an operation, and which rule applies").with_query_params(&["principal", "host", "operation", "type", "name"]))
        .route(connect::list_connectors, get_endpoint("/api/connectors", "Lists connectors with their state, tasks and topics"))
        .route(ConnectRequest::get_connector, get_endpoint("/api/connectors/{connector}", "Shows a connector with its config and traces, without secrets"))
        .route(ConnectRequest::list_plugins, get_endpoint("/api/connector-plugins", "Lists the installed connector classes"))
        .route(ConnectRequest::get_plugin, get_endpoint("/api/connector-plugins/{class}", "Lists the configs of a connector class"))
}

/// Returns the routes that a console in read-only mode rejects.
#[rustfmt::skip] // one endpoint per line
fn change_routes() -> DocumentedRouter {
    DocumentedRouter::default()
        .route(topics::create_topic, post_endpoint("/api/topics", "Creates a topic from `name`, `partitions`, `replicas` and `configs`"))
        .route(topic_details::delete_topic, Endpoint::new("DELETE", "/api/topics/{topic}", "Deletes a topic"))
        .route(topic_details::add_partitions, post_endpoint("/api/topics/{topic}/partitions", "Raises the partition count to `count`, or only checks it with `validate_only`"))
        .route(configs::set_topic_configs, post_endpoint("/api/topics/{topic}/configs", "Sets configs by name; null resets a config to its default"))
        .route(produce::produce_record, post_endpoint("/api/topics/{topic}/records", "Produces a record; omitted fields are copied from the existing record identified by `like`"))
        .route(redrive::redrive_dead_letters, post_endpoint("/api/topics/{topic}/redrive", "Sends dead-letter `records` back to their source topics with `execute`, or previews their destinations"))
        .route(trim::trim_topic, post_endpoint("/api/topics/{topic}/trim", "Deletes the records that precede the positions in `before`, which an estimate of the effect lists"))
        .route(SchemaRequest::set_compatibility, post_endpoint("/api/schemas/compatibility", "Sets the global `compatibility` level"))
        .route(SchemaRequest::delete_subject, Endpoint::new("DELETE", "/api/schemas/subjects/{subject}", "Soft-deletes a subject; with `permanent`, removes a soft-deleted one").with_query_params(&["permanent:boolean"]))
        .route(SchemaRequest::set_compatibility, post_endpoint("/api/schemas/subjects/{subject}/compatibility", "Sets a subject's `compatibility` level; null deletes the subject's settings"))
        .route(SchemaRequest::register, post_endpoint("/api/schemas/subjects/{subject}/versions", "Registers `schema`, with its `schemaType` and `references`"))
        .route(SchemaRequest::delete_version, Endpoint::new("DELETE", "/api/schemas/subjects/{subject}/versions/{version}", "Soft-deletes a version; with `permanent`, removes a soft-deleted one").with_query_params(&["permanent:boolean"]))
        .route(offset_reset::execute_reset, post_endpoint("/api/groups/{group}/offsets", "Resets offsets according to a plan"))
        .route(groups::delete_group, Endpoint::new("DELETE", "/api/groups/{group}", "Deletes an empty group"))
        .route(reassignments::stop_execution, Endpoint::new("DELETE", "/api/cluster/execution", "Stops your running plan"))
        .route(cluster::elect_preferred_leaders, post_endpoint("/api/cluster/elections", "Elects the preferred leaders that are in sync"))
        .route(configs::check_configs, post_endpoint("/api/configs/check", "Validates topic or broker configs by name, and returns them with units such as `3d` converted"))
        .route(configs::set_broker_configs, post_endpoint("/api/cluster/configs/{broker}", "Sets broker configs by name; null resets a config"))
        .route(reassignments::execute_reassignment, post_endpoint("/api/cluster/moves", "Reassigns replicas according to a plan"))
        .route(users::create_user, post_endpoint("/api/access/users", "Creates a user from `name` and optionally `mechanism`; generates and returns a password unless `password` is given"))
        .route(users::change_password, post_endpoint("/api/access/users/{user}", "Changes a user's password; generates and returns one unless `password` is given; `revoke` closes the user's connections at once"))
        .route(users::delete_user, Endpoint::new("DELETE", "/api/access/users/{user}", "Deletes a user, and the user's `acls` and `quotas` if those are true"))
        .route(acls::change_acls.layer(from_fn(expire_all_snapshots)), post_endpoint("/api/access/acls", "Creates the ACLs in `add`, and then deletes those in `remove`; `validate_only` only checks them"))
        .route(quotas::change_quotas, post_endpoint("/api/access/quotas", "Sets the quotas in `values` for an `entity`; null removes a quota; `validate_only` only checks them"))
        .route(transactions::abort_transaction, post_endpoint("/api/transactions/abort", "Aborts the transaction of `id` that started at `started_ms`, and fences its producer"))
        .route(transactions::abort_hanging, post_endpoint("/api/transactions/hanging", "Aborts the hanging transaction at `topic`, `partition` and `first_offset`"))
        .route(ConnectRequest::create, post_endpoint("/api/connectors", "Creates a connector from `name` and `config`"))
        .route(ConnectRequest::delete, Endpoint::new("DELETE", "/api/connectors/{connector}", "Deletes a connector"))
        .route(ConnectRequest::validate, post_endpoint("/api/connectors/{connector}/validate", "Validates a `config` and lists its changes, without applying it"))
        .route(ConnectRequest::set_config, post_endpoint("/api/connectors/{connector}/config", "Replaces a connector's `config`; secrets that are left hidden are kept"))
        .route(ConnectRequest::restart, post_endpoint("/api/connectors/{connector}/restart", "Restarts a connector with its tasks, the failed ones (`only_failed`), or one `task`"))
        .route(ConnectRequest::pause, post_endpoint("/api/connectors/{connector}/pause", "Pauses a connector"))
        .route(ConnectRequest::resume, post_endpoint("/api/connectors/{connector}/resume", "Resumes a connector"))
}

fn openapi_document() -> Value {
    let schemas = json!({
        "Object": {"type": "object"},
        "Lines": {"type": "string", "description": "A stream of JSON objects, one per line"},
        "Error": {"type": "object", "properties": {"error": {"type": "string"}}},
    });
    describe(
        "Thalweg console",
        "The API behind the web console. Works with any Kafka cluster.",
        routes().endpoints(),
        &schemas,
    )
}

async fn reject_cross_site(
    request: Request,
    routed: axum::extract::Request,
    next: Next,
) -> Result<axum::response::Response, HttpError> {
    let site = request.header("sec-fetch-site");
    if site.is_some_and(|site| !matches!(site, "same-origin" | "none")) {
        return Err(HttpError::new(403, "cross-site requests are not allowed"));
    }

    if request.method() != Method::GET && request.header(CSRF_HEADER).is_none() {
        let message =
            format!("requests that make changes must include the header {CSRF_HEADER}: 1");
        return Err(HttpError::new(403, message));
    }

    Ok(next.run(routed).await)
}

async fn reject_in_read_only_mode(
    Extension(service): Extension<Arc<ConsoleService>>,
    routed: axum::extract::Request,
    next: Next,
) -> Result<axum::response::Response, HttpError> {
    if service.settings.is_read_only {
        return Err(HttpError::new(
            403,
            "this console was started in read-only mode",
        ));
    }

    Ok(next.run(routed).await)
}

/// Attaches the [`Caller`] to a request.
async fn authenticate(
    Extension(service): Extension<Arc<ConsoleService>>,
    request: Request,
    mut routed: axum::extract::Request,
    next: Next,
) -> Result<axum::response::Response, HttpError> {
    let client_ip = request.client_ip();
    let credentials = credentials(&service, &request).await?;
    let user = service
        .users
        .authenticate(credentials.clone(), client_ip)
        .await;

    // A session with rejected credentials would cause a failed login with each further request of its browser.
    let is_rejected = user.as_ref().is_err_and(|error| error.status() == 401);
    if is_rejected && let Some(session) = request.cookie(SESSION_COOKIE) {
        service.sessions.lock().end(session);
    }

    let user = user?;
    user.apply_request_limits(&request)?;

    let ctx = service.user_context(Arc::clone(&user)).await?;
    routed.extensions_mut().insert(Caller {
        service,
        ctx,
        client_ip,
        credentials,
    });

    Ok(user.run_while_logged_in(next.run(routed)).await?)
}

/// Lets users see their own changes at once. A request that failed may also have changed something.
async fn expire_own_snapshots(
    caller: Caller,
    routed: axum::extract::Request,
    next: Next,
) -> axum::response::Response {
    let response = next.run(routed).await;
    caller.ctx.snapshot_expiry.invalidate();
    response
}

/// Expires the snapshots of all users after a change of ACLs, because they may have lost access to what those show.
async fn expire_all_snapshots(
    caller: Caller,
    routed: axum::extract::Request,
    next: Next,
) -> axum::response::Response {
    let response = next.run(routed).await;

    if response.status().is_success() {
        for ctx in caller.service.user_contexts.lock().values() {
            ctx.snapshot_expiry.invalidate();
        }
    }

    response
}

/// Returns the credentials of the request's browser session. If there is no session, returns the credentials from the
/// `Authorization` header.
async fn credentials(
    service: &ConsoleService,
    request: &Request,
) -> Result<Option<Credentials>, HttpError> {
    if let Some(session) = request.cookie(SESSION_COOKIE) {
        login::refresh_session_token(service, session).await;

        let credentials = service.sessions.lock().credentials(Instant::now(), session);
        if credentials.is_some() {
            return Ok(credentials);
        }
    }

    let malformed = |_| HttpError::new(401, "the Authorization header must be `Basic` or `Bearer`");
    request.credentials().map_err(malformed)
}

async fn get_openapi_document() -> Response {
    static DOCUMENT: LazyLock<Value> = LazyLock::new(openapi_document);

    ok_json_response(&*DOCUMENT)
}

#[derive(Serialize)]
struct ClusterList<'a> {
    clusters: &'a [String],
}

/// Lists the clusters. Their names are public, because the login page offers the other clusters.
pub(crate) async fn list_clusters(Extension(names): Extension<ClusterNames>) -> Response {
    ok_json_response(&ClusterList { clusters: &names.0 })
}

#[derive(Serialize)]
struct LoginMethods {
    password: bool,
    provider: bool,
}

async fn list_login_methods(Extension(service): Extension<Arc<ConsoleService>>) -> Response {
    ok_json_response(&LoginMethods {
        password: service.accepts_passwords,
        provider: service.settings.oidc.is_some(),
    })
}

#[derive(Serialize)]
struct SessionView<'a> {
    user: String,
    can_log_in: bool,
    has_sql: bool,
    has_connect: bool,
    cluster_name: Option<&'a str>,
    read_only: bool,
    /// The cluster ID.
    cluster: Option<&'a str>,
    version: &'static str,
}

async fn describe_session(Caller { service, ctx, .. }: Caller) -> Response {
    let metadata = ctx.client.metadata();
    let settings = &service.settings;

    ok_json_response(&SessionView {
        user: ctx.user.to_string(),
        can_log_in: service.accepts_passwords || settings.oidc.is_some(),
        has_sql: settings.sql.is_some(),
        has_connect: settings.connect.is_some(),
        cluster_name: settings.cluster_name.as_deref(),
        read_only: settings.is_read_only,
        cluster: metadata.cluster_id.as_deref(),
        version: env!("CARGO_PKG_VERSION"),
    })
}

#[derive(Serialize)]
struct LoggedIn {
    user: String,
}

async fn log_in(
    Extension(service): Extension<Arc<ConsoleService>>,
    request: Request,
    JsonBody(body): JsonBody,
) -> Result<impl IntoResponse, HttpError> {
    let credentials = password_credentials(&body)?;
    // Drop the parsed request body before waiting for the brokers, because its memory does not count against any limit.
    drop(body);

    if !service.accepts_passwords {
        return Err(HttpError::new(
            422,
            "this cluster has no listener that supports password authentication",
        ));
    }

    let user = service
        .users
        .log_in(credentials.clone(), request.client_ip())
        .await?;
    let session = service
        .sessions
        .lock()
        .create(Instant::now(), credentials, None);

    let cookie = set_cookie_header(
        &service.settings.path_prefix(),
        Some(&session),
        request.is_secure(),
    );
    let response = ok_json_response(&LoggedIn {
        user: user.to_string(),
    });
    Ok(([cookie], response))
}

fn password_credentials(body: &Value) -> Result<Credentials, HttpError> {
    let user = non_empty_text(&body["user"]);
    let password = non_empty_text(&body["password"]);
    let (Some(user), Some(password)) = (user, password) else {
        return Err(HttpError::bad_request("`user` and `password` are required"));
    };

    Ok(Credentials::Password {
        user: user.to_owned(),
        password: Secret::new(password),
        is_token: false,
    })
}

async fn log_out(
    Extension(service): Extension<Arc<ConsoleService>>,
    request: Request,
) -> impl IntoResponse {
    if let Some(name) = request.cookie(SESSION_COOKIE) {
        service.sessions.lock().end(name);
    }

    let cookie = set_cookie_header(&service.settings.path_prefix(), None, request.is_secure());
    ([cookie], ok_empty_response())
}

#[cfg(test)]
mod tests {
    use super::{Endpoint, openapi_document, read_only_routes, routes};

    #[test]
    fn every_endpoint_is_in_the_openapi_document() {
        let document = openapi_document();
        for (method, path) in routes().endpoints().iter().map(Endpoint::method_and_path) {
            let call = &document["paths"][path][method.to_ascii_lowercase()];
            assert!(call["summary"].is_string(), "{method} {path}");
        }
    }

    #[test]
    fn console_documentation_lists_every_endpoint() {
        let guide = include_str!("../../../../docs/internals/console.md");
        for (method, path) in routes().endpoints().iter().map(Endpoint::method_and_path) {
            assert!(
                guide.contains(&format!("| `{method} {path}` |")),
                "{method} {path}"
            );
        }
    }

    #[test]
    fn read_only_mode_allows_only_previews_and_sql_besides_get() {
        let allowed: Vec<_> = read_only_routes()
            .endpoints()
            .iter()
            .map(Endpoint::method_and_path)
            .filter(|(method, _)| *method != "GET")
            .collect();

        let expected = [
            ("POST", "/api/schemas/subjects/{subject}/check"),
            ("POST", "/api/groups/{group}/plan"),
            ("POST", "/api/sql"),
        ];
        assert_eq!(allowed, expected);
    }
}
