//! The JSON API: endpoint definitions, authentication and routing.
//!
//! A request authenticates with a browser session, or with a username and password as sent by `curl -u`. A mutating
//! request also needs a custom header, which a cross-site page cannot send.

use crate::query::{Query, read_json_body};
use crate::response::{
    HandlerResult, HttpError, JSON_CONTENT_TYPE, NDJSON_CONTENT_TYPE, ok_json_response,
};
use crate::session::{SESSION_COOKIE, set_cookie_header};
use crate::{
    ConsoleService, UserContext, access, cluster, configs, data_loss, groups, login, offset_reset,
    overview, produce, reassignments, records, search, sql, topic_details, topics,
};
use auth::{Credentials, Secret};
use http_server::{Request, ResponseWithHeaders};
use schema_formats::openapi::{
    Endpoint, EndpointMatch, build_document as describe, match_endpoint,
};
use serde_json::{Value, json};
use std::rc::Rc;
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

#[rustfmt::skip] // one endpoint per line
pub(crate) const ENDPOINTS: &[Endpoint] = &[
    get_endpoint("/api/session", "Shows the current user and the actions that this console allows"),
    post_endpoint("/api/session", "Logs in, with `user` and `password`"),
    Endpoint::new("DELETE", "/api/session", "Logs out"),
    get_endpoint("/api/logins", "Lists the available login methods"),
    Endpoint::new("GET", "/api/login", "Redirects the browser to the identity provider, and after login to the page given in `then`").with_query_params(&["then"]),
    Endpoint::new("GET", "/api/login/done", "Handles the identity provider's callback").with_query_params(&["state", "code", "error", "error_description"]),
    get_endpoint("/api/overview", "Shows problems with suggested actions, brokers, the groups with the most lag, and the history of the last `since` ms").with_query_params(&["since:integer"]),
    get_endpoint("/api/topics", "Lists topics"),
    post_endpoint("/api/topics", "Creates a topic from `name`, `partitions`, `replicas` and `configs`"),
    get_endpoint("/api/topic-list", "Shows one page of the filtered and sorted topics, with sizes, rates and consumers").with_query_params(LIST_PARAMS),
    get_endpoint("/api/group-list", "Shows one page of the filtered and sorted groups, with members and lag").with_query_params(LIST_PARAMS),
    get_endpoint("/api/topics/{topic}", "Shows a topic with its partitions"),
    Endpoint::new("DELETE", "/api/topics/{topic}", "Deletes a topic"),
    get_endpoint("/api/topics/{topic}/consumers", "Lists the groups that consume a topic, with their lag in it"),
    post_endpoint("/api/topics/{topic}/partitions", "Raises the partition count to `count`, or only checks it with `validate_only`"),
    get_endpoint("/api/topics/{topic}/effect", "Estimates the records that a change deletes, and lists the groups that have not read them").with_query_params(&["retention_ms:integer", "retention_bytes:integer", "compact:boolean", "remote:boolean", "all:boolean"]),
    get_endpoint("/api/topics/{topic}/tiers", "Shows each partition's local and remote offsets and sizes"),
    get_endpoint("/api/topics/{topic}/configs", "Shows the configs of a topic, and which differ from the default"),
    post_endpoint("/api/topics/{topic}/configs", "Sets configs by name; null resets a config to its default"),
    lines_endpoint("/api/topics/{topic}/records", "Searches records, newest first, or tails the topic").with_query_params(&["text", "key", "where", "partition:integer", "from:integer", "to:integer", "offset:integer", "uncommitted:boolean", "limit:integer", "follow:boolean"]),
    get_endpoint("/api/topics/{topic}/records/{partition}/{offset}", "Shows a record with all of its bytes"),
    post_endpoint("/api/topics/{topic}/records", "Produces a record; omitted fields are copied from the existing record identified by `like`"),
    lines_endpoint("/api/topics/{topic}/download", "Downloads records as JSON lines or CSV, oldest first").with_query_params(&["as", "text", "key", "where", "partition:integer", "from:integer", "to:integer", "offset:integer", "uncommitted:boolean", "limit:integer"]),
    post_endpoint("/api/topics/{topic}/redrive", "Sends dead-letter records back to their source topics, or previews their destinations"),
    get_endpoint("/api/schemas", "Lists subjects with their latest version, compatibility level and topics"),
    post_endpoint("/api/schemas/compatibility", "Sets the global `compatibility` level"),
    get_endpoint("/api/schemas/topics/{topic}", "Shows the schemas that encode a topic's new keys and values, with samples"),
    get_endpoint("/api/schemas/subjects/{subject}", "Shows a subject: versions, references, topics, and the text of one version").with_query_params(&["version:integer"]),
    Endpoint::new("DELETE", "/api/schemas/subjects/{subject}", "Soft-deletes a subject; with `permanent`, removes a soft-deleted one").with_query_params(&["permanent:boolean"]),
    get_endpoint("/api/schemas/subjects/{subject}/diff", "Compares the versions `from` and `to`").with_query_params(&["from:integer", "to:integer"]),
    post_endpoint("/api/schemas/subjects/{subject}/check", "Checks the compatibility of `schema`, with its `schemaType` and `references`"),
    post_endpoint("/api/schemas/subjects/{subject}/compatibility", "Sets a subject's `compatibility` level; null deletes the subject's settings"),
    post_endpoint("/api/schemas/subjects/{subject}/versions", "Registers `schema`, with its `schemaType` and `references`"),
    Endpoint::new("DELETE", "/api/schemas/subjects/{subject}/versions/{version}", "Soft-deletes a version; with `permanent`, removes a soft-deleted one").with_query_params(&["permanent:boolean"]),
    get_endpoint("/api/groups", "Lists groups with their lag"),
    get_endpoint("/api/groups/{group}", "Shows a group: members, offsets, lag with its history, rebalances").with_query_params(&["since:integer", "topic"]),
    post_endpoint("/api/groups/{group}/plan", "Previews an offset reset without applying it"),
    post_endpoint("/api/groups/{group}/offsets", "Resets offsets according to a plan"),
    Endpoint::new("DELETE", "/api/groups/{group}", "Deletes an empty group"),
    get_endpoint("/api/sql/catalog", "Lists the streams, tables, views and topics that SQL can read"),
    get_endpoint("/api/sql/queries", "Lists persistent queries with their state, sources, sink, error and skipped records"),
    lines_endpoint("/api/sql", "Runs a read-only SQL statement").with_query_params(&["statement"]),
    post_endpoint("/api/sql", "Runs any SQL `statement`, with the `settings` that an earlier statement returned").with_response("Lines", &[NDJSON_CONTENT_TYPE]),
    get_endpoint("/api/cluster", "Shows brokers, disks, controllers and under-replicated partitions"),
    get_endpoint("/api/cluster/moves", "Shows reassignments with their progress, your latest plan and the automatic balancer"),
    Endpoint::new("DELETE", "/api/cluster/execution", "Stops your running plan"),
    post_endpoint("/api/cluster/elections", "Elects the preferred leaders that are in sync"),
    get_endpoint("/api/cluster/configs/{broker}", "Shows the configs of a broker, or the cluster-wide ones for `default`"),
    post_endpoint("/api/cluster/configs/{broker}", "Sets broker configs by name; null resets a config"),
    get_endpoint("/api/cluster/plan", "Previews a reassignment that drains a broker or balances replicas").with_query_params(&["drain:integer"]),
    post_endpoint("/api/cluster/moves", "Reassigns replicas according to a plan"),
    get_endpoint("/api/mirrors", "Lists mirrors with their state, lag and problems"),
    get_endpoint("/api/mirrors/{mirror}", "Shows a mirror with the lag of each partition, and its settings without secrets"),
    get_endpoint("/api/access", "Lists users, ACLs and quotas"),
    post_endpoint("/api/access/users", "Creates a user from `name` and optionally `mechanism`; generates and returns a password unless `password` is given"),
    post_endpoint("/api/access/users/{user}", "Changes a user's password; generates and returns one unless `password` is given"),
    Endpoint::new("DELETE", "/api/access/users/{user}", "Deletes a user, and the user's `acls` and `quotas` if those are true"),
    post_endpoint("/api/access/acls", "Creates the ACLs in `add`, and then deletes those in `remove`"),
    post_endpoint("/api/access/quotas", "Sets the quotas in `values` for an `entity`; null removes a quota"),
    get_endpoint("/api/transactions", "Lists transactional IDs and their open transactions"),
    post_endpoint("/api/transactions/abort", "Aborts the transaction of `id` that started at `started_ms`, and fences its producer"),
    get_endpoint("/api/transactions/hanging", "Finds transactions that are open in a partition but unknown to any coordinator").with_query_params(&["idle_ms:integer"]),
    post_endpoint("/api/transactions/hanging", "Aborts the hanging transaction at `topic`, `partition` and `first_offset`"),
    get_endpoint("/api/access/audit", "Shows the latest entries of the node's audit log").with_query_params(&["text", "kind", "limit:integer"]),
    get_endpoint("/api/access/why", "Shows whether a principal is allowed an operation, and which rule applies").with_query_params(&["principal", "host", "operation", "type", "name"]),
    get_endpoint("/api/connectors", "Lists connectors with their state, tasks and topics"),
    post_endpoint("/api/connectors", "Creates a connector from `name` and `config`"),
    get_endpoint("/api/connectors/{connector}", "Shows a connector with its config and traces, without secrets"),
    Endpoint::new("DELETE", "/api/connectors/{connector}", "Deletes a connector"),
    post_endpoint("/api/connectors/{connector}/validate", "Validates a `config` and lists its changes, without applying it"),
    post_endpoint("/api/connectors/{connector}/config", "Replaces a connector's `config`; secrets that are left hidden are kept"),
    post_endpoint("/api/connectors/{connector}/restart", "Restarts a connector with its tasks, the failed ones (`only_failed`), or one `task`"),
    post_endpoint("/api/connectors/{connector}/pause", "Pauses a connector"),
    post_endpoint("/api/connectors/{connector}/resume", "Resumes a connector"),
    get_endpoint("/api/connector-plugins", "Lists the installed connector classes"),
    get_endpoint("/api/connector-plugins/{class}", "Lists the configs of a connector class"),
    get_endpoint("/api/clusters", "Lists the names of the clusters, if the console serves several"),
    get_endpoint("/api/openapi.json", "Shows this OpenAPI document"),
];

/// Returns whether a non-GET endpoint leaves the cluster unchanged. The SQL endpoint checks each statement itself.
fn is_read_only_endpoint(path: &[&str]) -> bool {
    matches!(
        path,
        ["session"] | ["sql"] | ["groups", _, "plan"] | ["schemas", "subjects", _, "check"]
    )
}

pub(crate) fn openapi_document() -> Value {
    let schemas = json!({
        "Object": {"type": "object"},
        "Lines": {"type": "string", "description": "A stream of JSON objects, one per line"},
        "Error": {"type": "object", "properties": {"error": {"type": "string"}}},
    });
    describe(
        "Thalweg console",
        "The API behind the web console. Works with any Kafka cluster.",
        ENDPOINTS,
        &schemas,
    )
}

/// Handles an API request. `path` excludes the leading `api` segment.
pub(crate) async fn handle_request(
    service: &Rc<ConsoleService>,
    path: &[&str],
    request: Request,
) -> ResponseWithHeaders {
    let result = match check_request(service, path, &request) {
        Ok(()) => route(service, path, request).await,
        Err(failure) => Err(failure),
    };
    result.unwrap_or_else(HttpError::into_response)
}

fn check_request(
    service: &ConsoleService,
    path: &[&str],
    request: &Request,
) -> Result<(), HttpError> {
    let full_path: Vec<&str> = std::iter::once("api").chain(path.iter().copied()).collect();
    match match_endpoint(ENDPOINTS, &request.method, &full_path) {
        EndpointMatch::Found => {}
        EndpointMatch::WrongMethod => {
            return Err(HttpError::new(
                405,
                format!("method {} is not allowed for this endpoint", request.method),
            ));
        }
        EndpointMatch::NotFound => {
            return Err(HttpError::new(
                404,
                "unknown endpoint: see /api/openapi.json",
            ));
        }
    }
    // Reject cross-site requests. The OIDC callback is exempt, because it is a redirect from the identity provider and
    // is validated by its `state` parameter.
    if path != ["login", "done"]
        && request
            .header("sec-fetch-site")
            .is_some_and(|site| !matches!(site, "same-origin" | "none"))
    {
        return Err(HttpError::new(403, "cross-site requests are not allowed"));
    }
    if request.method == "GET" {
        return Ok(());
    }
    if request.header(CSRF_HEADER).is_none() {
        return Err(HttpError::new(
            403,
            format!("requests that make changes must include the header {CSRF_HEADER}: 1"),
        ));
    }
    if service.settings.is_read_only && !is_read_only_endpoint(path) {
        return Err(HttpError::new(
            403,
            "this console was started in read-only mode",
        ));
    }
    Ok(())
}

/// Returns the credentials of the request's browser session. If there is no session, returns the credentials from the
/// `Authorization` header.
async fn credentials(
    service: &ConsoleService,
    request: &Request,
) -> Result<Option<Credentials>, HttpError> {
    let named = match request.cookie(SESSION_COOKIE) {
        Some(name) => {
            login::refresh_session_token(service, name).await;
            service
                .sessions
                .borrow_mut()
                .credentials(Instant::now(), name)
        }
        None => None,
    };
    let malformed = |_| HttpError::new(401, "the Authorization header must be `Basic` or `Bearer`");
    if named.is_some() {
        Ok(named)
    } else {
        request.credentials().map_err(malformed)
    }
}

async fn route(service: &Rc<ConsoleService>, path: &[&str], mut request: Request) -> HandlerResult {
    match (request.method.as_str(), path) {
        ("GET", ["openapi.json"]) => return Ok(ok_json_response(&openapi_document())),
        ("GET", ["logins"]) => {
            return Ok(ok_json_response(
                &json!({"password": service.accepts_passwords, "provider": service.settings.oidc.is_some()}),
            ));
        }
        ("GET", ["login", rest @ ..]) => {
            return Ok(login::handle_request(service, rest, &request).await);
        }
        ("POST", ["session"]) => return log_in(service, &mut request).await,
        ("DELETE", ["session"]) => return Ok(log_out(service, &request)),
        _ => {}
    }
    let credentials = credentials(service, &request).await?;
    let user = service
        .users
        .authenticate(credentials.clone(), request.client_ip)
        .await?;
    user.apply_request_limits(&mut request)?;
    let (query, ip) = (Query::parse(&request.query), request.client_ip);
    let ctx = service.user_context(user).await?;
    if let ["schemas", "topics", topic] = path {
        return produce::describe_topic_schemas(service, &ctx, ip, topic).await;
    }
    if let ["schemas", rest @ ..] = path {
        return crate::schemas::route(service, &ctx, rest, request).await;
    }
    if let ["sql", rest @ ..] = path {
        return sql::route(service, &ctx, credentials, rest, request).await;
    }
    if matches!(path, ["connectors" | "connector-plugins", ..]) {
        return crate::connect::handle_request(service, &ctx, path, request).await;
    }
    if request.method == "GET" {
        return route_get(service, ctx, path, &query).await;
    }
    let body = read_json_body(&mut request).await?;
    let result = match (request.method.as_str(), path) {
        ("POST", ["topics"]) => topics::create_topic(&ctx, &body).await,
        ("DELETE", ["topics", topic]) => topic_details::delete_topic(&ctx, topic).await,
        ("POST", ["topics", topic, "partitions"]) => {
            topic_details::add_partitions(&ctx, topic, &body).await
        }
        ("POST", ["topics", topic, "configs"]) => {
            configs::set_topic_configs(&ctx, topic, &body).await
        }
        ("POST", ["topics", topic, "records"]) => {
            produce::produce_record(service, &ctx, ip, topic, &body).await
        }
        ("POST", ["topics", topic, "redrive"]) => {
            produce::redrive_dead_letters(service, &ctx, topic, &body).await
        }
        ("POST", ["groups", group, "plan"]) => offset_reset::plan_reset(&ctx, group, &body).await,
        ("POST", ["groups", group, "offsets"]) => {
            offset_reset::execute_reset(&ctx, group, &body).await
        }
        ("POST", ["cluster", "moves"]) => reassignments::execute_reassignment(&ctx, &body).await,
        ("DELETE", ["cluster", "execution"]) => reassignments::stop_execution(&ctx),
        ("POST", ["cluster", "elections"]) => cluster::elect_preferred_leaders(&ctx).await,
        ("POST", ["cluster", "configs", broker]) => {
            configs::set_broker_configs(&ctx, broker, &body).await
        }
        (method, ["access", rest @ ..]) => access::change(&ctx, method, rest, &body).await,
        ("POST", ["transactions", "abort"]) => {
            crate::transactions::abort_transaction(&ctx, &body).await
        }
        ("POST", ["transactions", "hanging"]) => {
            crate::transactions::abort_hanging(&ctx, &body).await
        }
        ("DELETE", ["groups", group]) => groups::delete_group(&ctx, group).await,
        _ => Err(HttpError::new(
            404,
            "unknown endpoint: see /api/openapi.json",
        )),
    };
    if !is_read_only_endpoint(path) {
        ctx.snapshot_expiry.invalidate();
    }
    if path == ["access", "acls"] && result.is_ok() {
        // Other users may have lost access to what their snapshots show.
        service
            .user_contexts
            .borrow()
            .values()
            .for_each(|other| other.snapshot_expiry.invalidate());
    }
    result
}

async fn route_get(
    service: &Rc<ConsoleService>,
    ctx: Rc<UserContext>,
    path: &[&str],
    query: &Query,
) -> HandlerResult {
    if path == ["overview"] {
        crate::topic_list::prefetch(&ctx);
    }
    match path {
        ["session"] => Ok(describe_session(service, &ctx).await),
        ["overview"] => overview::get_overview(&ctx, query).await,
        ["topics"] => topics::list_topics(&ctx).await,
        ["topic-list"] => crate::topic_list::list_topics(&ctx, query).await,
        ["group-list"] => crate::group_list::list_groups(&ctx, query).await,
        ["topics", topic] => topic_details::get_topic(service, &ctx, topic).await,
        ["topics", topic, "consumers"] => topic_details::get_consumers(&ctx, topic).await,
        ["topics", topic, "tiers"] => topic_details::get_tiers(&ctx, topic).await,
        ["topics", topic, "effect"] => data_loss::estimate(&ctx, topic, query).await,
        ["topics", topic, "configs"] => configs::get_topic_configs(&ctx, topic).await,
        ["topics", topic, "records"] => search::handle_search(service, ctx, topic, query).await,
        ["topics", topic, "records", partition, offset] => {
            records::get_record(
                service,
                &ctx,
                topic,
                records::parse_position(partition, offset)?,
            )
            .await
        }
        ["topics", topic, "download"] => search::download(service, ctx, topic, query).await,
        ["groups"] => groups::list_groups(&ctx).await,
        ["groups", group] => groups::get_group(&ctx, group, query).await,
        ["cluster"] => cluster::get_cluster(&ctx).await,
        ["cluster", "plan"] => reassignments::plan_reassignment(&ctx, query).await,
        ["cluster", "moves"] => reassignments::get_reassignments(&ctx).await,
        ["cluster", "configs", broker] => configs::get_broker_configs(&ctx, broker).await,
        ["mirrors"] => crate::mirrors::list_mirrors(&ctx).await,
        ["mirrors", mirror] => crate::mirrors::get_mirror(&ctx, mirror).await,
        ["access", rest @ ..] => access::get(service, &ctx, rest, query).await,
        ["transactions"] => crate::transactions::list_transactions(&ctx).await,
        ["transactions", "hanging"] => crate::transactions::list_hanging(&ctx, query).await,
        _ => Err(HttpError::new(
            404,
            "unknown endpoint: see /api/openapi.json",
        )),
    }
}

async fn describe_session(service: &ConsoleService, ctx: &UserContext) -> ResponseWithHeaders {
    let metadata = ctx.client.metadata();
    ok_json_response(&json!({
        "user": ctx.user.to_string(),
        "can_log_in": service.accepts_passwords || service.settings.oidc.is_some(),
        "has_sql": service.settings.sql.is_some(),
        "has_connect": service.settings.connect.is_some(),
        "cluster_name": service.settings.cluster_name,
        "read_only": service.settings.is_read_only,
        "cluster": metadata.cluster_id,
        "version": env!("CARGO_PKG_VERSION"),
    }))
}

async fn log_in(service: &ConsoleService, request: &mut Request) -> HandlerResult {
    let body = read_json_body(request).await?;
    let text = |name: &str| {
        body[name]
            .as_str()
            .filter(|text| !text.is_empty())
            .map(str::to_owned)
    };
    let (Some(user), Some(password)) = (text("user"), text("password").map(Secret::new)) else {
        return Err(HttpError::bad_request("`user` and `password` are required"));
    };
    // Drop the parsed request body before waiting for the brokers, because its memory does not count against any limit.
    drop(body);
    if !service.accepts_passwords {
        return Err(HttpError::new(
            422,
            "this cluster has no listener that supports password authentication",
        ));
    }
    let credentials = Credentials::Password {
        user,
        password,
        is_token: false,
    };
    let found = service
        .users
        .authenticate(Some(credentials.clone()), request.client_ip)
        .await?;
    let name = service
        .sessions
        .borrow_mut()
        .create(Instant::now(), credentials, None);
    let mut response = ok_json_response(&json!({"user": found.to_string()}));
    response.headers.push(set_cookie_header(
        &service.settings.path_prefix(),
        Some(&name),
        request.is_secure,
    ));
    Ok(response)
}

fn log_out(service: &ConsoleService, request: &Request) -> ResponseWithHeaders {
    if let Some(name) = request.cookie(SESSION_COOKIE) {
        service.sessions.borrow_mut().end(name);
    }
    let mut response = ok_json_response(&json!({}));
    response.headers.push(set_cookie_header(
        &service.settings.path_prefix(),
        None,
        request.is_secure,
    ));
    response
}

#[cfg(test)]
mod tests {
    use super::{ENDPOINTS, is_read_only_endpoint, openapi_document};

    #[test]
    fn every_endpoint_is_in_the_openapi_document() {
        let document = openapi_document();
        for (method, path) in ENDPOINTS
            .iter()
            .map(schema_formats::openapi::Endpoint::method_and_path)
        {
            let call = &document["paths"][path][method.to_ascii_lowercase()];
            assert!(call["summary"].is_string(), "{method} {path}");
        }
    }

    #[test]
    fn console_documentation_lists_every_endpoint() {
        let guide = include_str!("../../../../docs/book/console.md");
        for (method, path) in ENDPOINTS
            .iter()
            .map(schema_formats::openapi::Endpoint::method_and_path)
        {
            assert!(
                guide.contains(&format!("| `{method} {path}` |")),
                "{method} {path}"
            );
        }
    }

    #[test]
    fn offset_reset_plan_endpoint_is_classified_as_read_only() {
        assert!(
            is_read_only_endpoint(&["groups", "g", "plan"]) && is_read_only_endpoint(&["session"])
        );
        assert!(
            !is_read_only_endpoint(&["groups", "g", "offsets"])
                && !is_read_only_endpoint(&["topics"])
        );
    }
}
