//! The JSON API: endpoint definitions, authentication and routing.
//!
//! A request authenticates with a browser session, or with a username and password as sent by `curl -u`. A mutating
//! request also needs a custom header, which a cross-site page cannot send.

use crate::query::{Query, read_json_body};
use crate::response::{HandlerResult, HttpError, JSON_CONTENT_TYPE, NDJSON_CONTENT_TYPE, ok_json_response};
use crate::session::{SESSION_COOKIE, set_cookie_header};
use crate::{
    ConsoleService, UserContext, access, audit, cluster, configs, groups, login, offset_reset, overview, produce,
    records, search, sql, topics,
};
use auth::{Credentials, Secret};
use http_server::{Request, ResponseWithHeaders};
use schema_formats::openapi::{Endpoint, EndpointMatch, build_document as describe, match_endpoint};
use serde_json::{Value, json};
use std::rc::Rc;
use tokio::time::Instant;

/// The CSRF protection header. Mutating requests must include it, with any value.
const CSRF_HEADER: &str = "x-thalweg-console";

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
    get_endpoint("/api/overview", "Lists problems that need attention, each with a suggested action"),
    get_endpoint("/api/topics", "Lists topics"),
    post_endpoint("/api/topics", "Creates a topic from `name`, `partitions`, `replicas` and `configs`"),
    get_endpoint("/api/record-counts", "Shows the current record counts of topics").with_query_params(&["topic"]),
    get_endpoint("/api/sizes", "Shows the size of every topic in bytes"),
    get_endpoint("/api/topics/{topic}", "Shows a topic with its partitions"),
    Endpoint::new("DELETE", "/api/topics/{topic}", "Deletes a topic"),
    get_endpoint("/api/topics/{topic}/configs", "Shows the configs of a topic, and which differ from the default"),
    post_endpoint("/api/topics/{topic}/configs", "Sets configs by name; null resets a config to its default"),
    lines_endpoint("/api/topics/{topic}/records", "Searches records, newest first, or tails the topic").with_query_params(&["text", "key", "where", "partition:integer", "from:integer", "to:integer", "offset:integer", "uncommitted:boolean", "limit:integer", "follow:boolean"]),
    get_endpoint("/api/topics/{topic}/records/{partition}/{offset}", "Shows a record with all of its bytes"),
    post_endpoint("/api/topics/{topic}/records", "Produces a record; omitted fields are copied from the existing record identified by `like`"),
    lines_endpoint("/api/topics/{topic}/download", "Downloads records as JSON lines or CSV, oldest first").with_query_params(&["as", "text", "key", "where", "partition:integer", "from:integer", "to:integer", "offset:integer", "uncommitted:boolean", "limit:integer"]),
    post_endpoint("/api/topics/{topic}/redrive", "Sends dead-letter records back to their source topics, or previews their destinations"),
    get_endpoint("/api/groups", "Lists groups with their lag"),
    get_endpoint("/api/groups/{group}", "Shows a group: members, offsets, lag with its history, rebalances").with_query_params(&["since:integer", "topic"]),
    post_endpoint("/api/groups/{group}/plan", "Previews an offset reset without applying it"),
    post_endpoint("/api/groups/{group}/offsets", "Resets offsets according to a plan"),
    Endpoint::new("DELETE", "/api/groups/{group}", "Deletes an empty group"),
    lines_endpoint("/api/sql", "Runs a read-only SQL statement").with_query_params(&["statement"]),
    post_endpoint("/api/sql", "Runs any SQL `statement`, with the `settings` that an earlier statement returned").with_response("Lines", &[NDJSON_CONTENT_TYPE]),
    get_endpoint("/api/cluster", "Shows brokers, disks, controllers, under-replicated partitions and reassignments"),
    get_endpoint("/api/cluster/plan", "Previews a reassignment that drains a broker or balances replicas").with_query_params(&["drain:integer"]),
    post_endpoint("/api/cluster/moves", "Reassigns replicas according to a plan"),
    get_endpoint("/api/access", "Lists users, ACLs and quotas"),
    get_endpoint("/api/access/audit", "Shows the latest entries of the node's audit log").with_query_params(&["text", "limit:integer"]),
    get_endpoint("/api/access/why", "Shows whether a principal is allowed an operation, and which rule applies").with_query_params(&["principal", "host", "operation", "type", "name"]),
    get_endpoint("/api/openapi.json", "Shows this OpenAPI document"),
];

/// Returns whether a non-GET endpoint leaves the cluster unchanged. The SQL endpoint checks each statement itself.
fn is_read_only_endpoint(path: &[&str]) -> bool {
    matches!(path, ["session"] | ["sql"] | ["groups", _, "plan"])
}

pub(crate) fn openapi_document() -> Value {
    let schemas = json!({
        "Object": {"type": "object"},
        "Lines": {"type": "string", "description": "A stream of JSON objects, one per line"},
        "Error": {"type": "object", "properties": {"error": {"type": "string"}}},
    });
    describe("Thalweg console", "The API behind the web console. Works with any Kafka cluster.", ENDPOINTS, &schemas)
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

fn check_request(service: &ConsoleService, path: &[&str], request: &Request) -> Result<(), HttpError> {
    let full_path: Vec<&str> = std::iter::once("api").chain(path.iter().copied()).collect();
    match match_endpoint(ENDPOINTS, &request.method, &full_path) {
        EndpointMatch::Found => {}
        EndpointMatch::WrongMethod => {
            return Err(HttpError::new(405, format!("method {} is not allowed for this endpoint", request.method)));
        }
        EndpointMatch::NotFound => return Err(HttpError::new(404, "unknown endpoint: see /api/openapi.json")),
    }
    // Reject cross-site requests. The OIDC callback is exempt, because it is a redirect from the identity provider and
    // is validated by its `state` parameter.
    if path != ["login", "done"]
        && request.header("sec-fetch-site").is_some_and(|site| !matches!(site, "same-origin" | "none"))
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
        return Err(HttpError::new(403, "this console was started in read-only mode"));
    }
    Ok(())
}

/// Returns the credentials of the request's browser session. If there is no session, returns the credentials from the
/// `Authorization` header.
async fn credentials(service: &ConsoleService, request: &Request) -> Result<Option<Credentials>, HttpError> {
    let named = match request.cookie(SESSION_COOKIE) {
        Some(name) => {
            login::refresh_session_token(service, name).await;
            service.sessions.borrow_mut().credentials(Instant::now(), name)
        }
        None => None,
    };
    let malformed = |_| HttpError::new(401, "the Authorization header must be `Basic` or `Bearer`");
    if named.is_some() { Ok(named) } else { request.credentials().map_err(malformed) }
}

async fn route(service: &Rc<ConsoleService>, path: &[&str], mut request: Request) -> HandlerResult {
    match (request.method.as_str(), path) {
        ("GET", ["openapi.json"]) => return Ok(ok_json_response(&openapi_document())),
        ("GET", ["logins"]) => {
            return Ok(ok_json_response(
                &json!({"password": service.accepts_passwords, "provider": service.settings.oidc.is_some()}),
            ));
        }
        ("GET", ["login", rest @ ..]) => return Ok(login::handle_request(service, rest, &request).await),
        ("POST", ["session"]) => return log_in(service, &mut request).await,
        ("DELETE", ["session"]) => return Ok(log_out(service, &request)),
        _ => {}
    }
    let credentials = credentials(service, &request).await?;
    let user = service.users.authenticate(credentials.clone(), request.client_ip).await?;
    user.apply_request_limits(&mut request)?;
    let query = Query::parse(&request.query);
    let ctx = service.user_context(user).await?;
    if path == ["sql"] {
        return sql::execute(service, &ctx, credentials, request, &query).await;
    }
    if request.method == "GET" {
        return route_get(service, ctx, path, &query).await;
    }
    let body = read_json_body(&mut request).await?;
    match (request.method.as_str(), path) {
        ("POST", ["topics"]) => topics::create_topic(&ctx, &body).await,
        ("DELETE", ["topics", topic]) => topics::delete_topic(&ctx, topic).await,
        ("POST", ["topics", topic, "configs"]) => configs::set_topic_configs(&ctx, topic, &body).await,
        ("POST", ["topics", topic, "records"]) => produce::produce_record(service, &ctx, topic, &body).await,
        ("POST", ["topics", topic, "redrive"]) => produce::redrive_dead_letters(service, &ctx, topic, &body).await,
        ("POST", ["groups", group, "plan"]) => offset_reset::plan_reset(&ctx, group, &body).await,
        ("POST", ["groups", group, "offsets"]) => offset_reset::execute_reset(&ctx, group, &body).await,
        ("POST", ["cluster", "moves"]) => cluster::execute_reassignment(&ctx, &body).await,
        ("DELETE", ["groups", group]) => groups::delete_group(&ctx, group).await,
        _ => Err(HttpError::new(404, "unknown endpoint: see /api/openapi.json")),
    }
}

async fn route_get(service: &Rc<ConsoleService>, ctx: Rc<UserContext>, path: &[&str], query: &Query) -> HandlerResult {
    match path {
        ["session"] => Ok(describe_session(service, &ctx).await),
        ["overview"] => overview::get_overview(&ctx).await,
        ["topics"] => topics::list_topics(&ctx).await,
        ["record-counts"] => topics::get_topic_offset_totals(&ctx, query).await,
        ["sizes"] => topics::get_topic_sizes(&ctx).await,
        ["topics", topic] => topics::get_topic(service, &ctx, topic).await,
        ["topics", topic, "configs"] => configs::get_configs(&ctx, topic).await,
        ["topics", topic, "records"] => search::handle_search(service, ctx, topic, query).await,
        ["topics", topic, "records", partition, offset] => {
            records::get_record(service, &ctx, topic, records::parse_position(partition, offset)?).await
        }
        ["topics", topic, "download"] => search::download(service, ctx, topic, query).await,
        ["groups"] => groups::list_groups(&ctx).await,
        ["groups", group] => groups::get_group(&ctx, group, query).await,
        ["cluster"] => cluster::get_cluster(&ctx).await,
        ["cluster", "plan"] => cluster::plan_reassignment(&ctx, query).await,
        ["access"] => access::get_access(service, &ctx).await,
        ["access", "audit"] => audit::get_audit_log(service, &ctx, query).await,
        ["access", "why"] => access::explain_authorization(&ctx, query).await,
        _ => Err(HttpError::new(404, "unknown endpoint: see /api/openapi.json")),
    }
}

async fn describe_session(service: &ConsoleService, ctx: &UserContext) -> ResponseWithHeaders {
    let metadata = ctx.client.metadata();
    ok_json_response(&json!({
        "user": ctx.user.to_string(),
        "can_log_in": service.accepts_passwords || service.settings.oidc.is_some(),
        "has_sql": service.settings.sql.is_some(),
        "read_only": service.settings.is_read_only,
        "cluster": metadata.cluster_id,
        "version": env!("CARGO_PKG_VERSION"),
    }))
}

async fn log_in(service: &ConsoleService, request: &mut Request) -> HandlerResult {
    let body = read_json_body(request).await?;
    let text = |name: &str| body[name].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    let (Some(user), Some(password)) = (text("user"), text("password").map(Secret::new)) else {
        return Err(HttpError::bad_request("`user` and `password` are required"));
    };
    // Drop the parsed request body before waiting for the brokers, because its memory does not count against any limit.
    drop(body);
    if !service.accepts_passwords {
        return Err(HttpError::new(422, "this cluster has no listener that supports password authentication"));
    }
    let credentials = Credentials::Password { user, password, is_token: false };
    let found = service.users.authenticate(Some(credentials.clone()), request.client_ip).await?;
    let name = service.sessions.borrow_mut().create(Instant::now(), credentials, None);
    let mut response = ok_json_response(&json!({"user": found.to_string()}));
    response.headers.push(set_cookie_header(Some(&name), request.is_secure));
    Ok(response)
}

fn log_out(service: &ConsoleService, request: &Request) -> ResponseWithHeaders {
    if let Some(name) = request.cookie(SESSION_COOKIE) {
        service.sessions.borrow_mut().end(name);
    }
    let mut response = ok_json_response(&json!({}));
    response.headers.push(set_cookie_header(None, request.is_secure));
    response
}

#[cfg(test)]
mod tests {
    use super::{ENDPOINTS, is_read_only_endpoint, openapi_document};

    #[test]
    fn every_endpoint_is_in_the_openapi_document() {
        let document = openapi_document();
        for (method, path) in ENDPOINTS.iter().map(schema_formats::openapi::Endpoint::method_and_path) {
            let call = &document["paths"][path][method.to_ascii_lowercase()];
            assert!(call["summary"].is_string(), "{method} {path}");
        }
    }

    #[test]
    fn console_documentation_lists_every_endpoint() {
        let guide = include_str!("../../../../docs/book/console.md");
        for (method, path) in ENDPOINTS.iter().map(schema_formats::openapi::Endpoint::method_and_path) {
            assert!(guide.contains(&format!("| `{method} {path}` |")), "{method} {path}");
        }
    }

    #[test]
    fn offset_reset_plan_endpoint_is_classified_as_read_only() {
        assert!(is_read_only_endpoint(&["groups", "g", "plan"]) && is_read_only_endpoint(&["session"]));
        assert!(!is_read_only_endpoint(&["groups", "g", "offsets"]) && !is_read_only_endpoint(&["topics"]));
    }
}
