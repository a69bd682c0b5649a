//! The JSON API: endpoint definitions, authentication and routing.
//!
//! A request authenticates with a browser session, or with a username and password as sent by `curl -u`. A mutating
//! request also needs a custom header, which a cross-site page cannot send.

use crate::query::{Query, body};
use crate::reply::{Failure, HandlerResult, JSON, LINES, ok};
use crate::session::{COOKIE, cookie};
use crate::{
    Service, UserContext, access, audit, cluster, configs, groups, login, moves, overview, produce, records, search,
    sql, topics,
};
use auth::{Credentials, Secret};
use http_server::{Answer, Request};
use schema_formats::openapi::{Call, Served, document as describe, served};
use serde_json::{Value, json};
use std::rc::Rc;
use tokio::time::Instant;

/// The CSRF protection header. Mutating requests must include it, with any value.
const OWN_HEADER: &str = "x-thalweg-console";

const fn get(path: &'static str, summary: &'static str) -> Call {
    Call::new("GET", path, summary).answer("Object", &[JSON])
}

const fn lines(path: &'static str, summary: &'static str) -> Call {
    Call::new("GET", path, summary).answer("Lines", &[LINES])
}

const fn post(path: &'static str, summary: &'static str) -> Call {
    Call::new("POST", path, summary).body("Object", &[JSON]).answer("Object", &[JSON])
}

#[rustfmt::skip] // one line a call
pub(crate) const CALLS: &[Call] = &[
    get("/api/session", "Shows the current user and what this console allows"),
    post("/api/session", "Logs in, with `user` and `password`"),
    Call::new("DELETE", "/api/session", "Logs out"),
    get("/api/logins", "Lists the available login methods"),
    Call::new("GET", "/api/login", "Redirects the browser to the identity provider, and then to the page `then`").query(&["then"]),
    Call::new("GET", "/api/login/done", "Handles the identity provider's callback").query(&["state", "code", "error", "error_description"]),
    get("/api/overview", "Lists problems that need attention, each with a suggested action"),
    get("/api/topics", "Lists topics"),
    post("/api/topics", "Creates a topic from `name`, `partitions`, `replicas` and `configs`"),
    get("/api/figures", "Shows the current record counts of topics").query(&["topic"]),
    get("/api/sizes", "Shows the size of every topic in bytes"),
    get("/api/topics/{topic}", "Shows a topic with its partitions"),
    Call::new("DELETE", "/api/topics/{topic}", "Deletes a topic"),
    get("/api/topics/{topic}/configs", "Shows the configs of a topic, and which differ from the default"),
    post("/api/topics/{topic}/configs", "Sets configs by name; null resets a config to its default"),
    lines("/api/topics/{topic}/records", "Finds records, the newest first, or follows the topic").query(&["text", "key", "where", "partition:integer", "from:integer", "to:integer", "offset:integer", "uncommitted:boolean", "limit:integer", "follow:boolean"]),
    get("/api/topics/{topic}/records/{partition}/{offset}", "Shows a record with all of its bytes"),
    post("/api/topics/{topic}/records", "Produces a record; omitted fields are copied from the record `like`"),
    lines("/api/topics/{topic}/download", "Downloads records as JSON lines or CSV, oldest first").query(&["as", "text", "key", "where", "partition:integer", "from:integer", "to:integer", "offset:integer", "uncommitted:boolean", "limit:integer"]),
    post("/api/topics/{topic}/redrive", "Sends dead-letter records back to their source topics, or previews their destinations"),
    get("/api/groups", "Lists groups with their lag"),
    get("/api/groups/{group}", "Shows a group: members, offsets, lag with its history, rebalances").query(&["since:integer", "topic"]),
    post("/api/groups/{group}/plan", "Previews an offset reset without applying it"),
    post("/api/groups/{group}/offsets", "Resets offsets according to a plan"),
    Call::new("DELETE", "/api/groups/{group}", "Deletes an empty group"),
    lines("/api/sql", "Runs a read-only SQL statement").query(&["statement"]),
    get("/api/cluster", "Shows brokers, disks, controllers, under-replicated partitions and reassignments"),
    get("/api/cluster/plan", "Previews a reassignment that drains a broker or balances replicas").query(&["drain:integer"]),
    post("/api/cluster/moves", "Reassigns replicas according to a plan"),
    get("/api/access", "Lists users, ACLs and quotas"),
    get("/api/access/audit", "Shows the latest entries of the node's audit log").query(&["text", "limit:integer"]),
    get("/api/access/why", "Shows whether a principal is allowed an operation, and which rule applies").query(&["principal", "host", "operation", "type", "name"]),
    get("/api/openapi.json", "Shows this document"),
];

/// Returns whether a non-GET endpoint leaves the cluster unchanged.
fn changes_nothing(path: &[&str]) -> bool {
    matches!(path, ["session"] | ["groups", _, "plan"])
}

pub(crate) fn document() -> Value {
    let schemas = json!({
        "Object": {"type": "object"},
        "Lines": {"type": "string", "description": "A stream of JSON objects, one per line"},
        "Error": {"type": "object", "properties": {"error": {"type": "string"}}},
    });
    describe("Thalweg console", "The API behind the web console. Works with any Kafka cluster.", CALLS, &schemas)
}

/// Handles an API request. `path` excludes the leading `api` segment.
pub(crate) async fn answer(service: &Rc<Service>, path: &[&str], request: Request) -> Answer {
    let answered = match admit(service, path, &request) {
        Ok(()) => route(service, path, request).await,
        Err(failure) => Err(failure),
    };
    answered.unwrap_or_else(Failure::into_answer)
}

fn admit(service: &Service, path: &[&str], request: &Request) -> Result<(), Failure> {
    let whole: Vec<&str> = std::iter::once("api").chain(path.iter().copied()).collect();
    match served(CALLS, &request.method, &whole) {
        Served::Yes => {}
        Served::WrongMethod => return Err(Failure::new(405, format!("{} is not served here", request.method))),
        Served::NotFound => return Err(Failure::new(404, "there is no such call: see /api/openapi.json")),
    }
    // Reject cross-site requests. The OIDC callback is exempt: it comes from the provider and is checked by its state.
    if path != ["login", "done"]
        && request.header("sec-fetch-site").is_some_and(|site| !matches!(site, "same-origin" | "none"))
    {
        return Err(Failure::new(403, "cross-site requests are not allowed"));
    }
    if request.method == "GET" {
        return Ok(());
    }
    if request.header(OWN_HEADER).is_none() {
        return Err(Failure::new(403, format!("requests that make changes must include the header {OWN_HEADER}: 1")));
    }
    if service.settings.is_read_only && !changes_nothing(path) {
        return Err(Failure::new(403, "this console was started in read-only mode"));
    }
    Ok(())
}

/// Returns the credentials of the request's session, or else those in its headers.
async fn credentials(service: &Service, request: &Request) -> Result<Option<Credentials>, Failure> {
    let named = match request.cookie(COOKIE) {
        Some(name) => {
            login::renew(service, name).await;
            service.sessions.borrow_mut().credentials(Instant::now(), name)
        }
        None => None,
    };
    let malformed = |_| Failure::new(401, "the Authorization header must be `Basic` or `Bearer`");
    if named.is_some() { Ok(named) } else { request.credentials().map_err(malformed) }
}

async fn route(service: &Rc<Service>, path: &[&str], mut request: Request) -> HandlerResult {
    match (request.method.as_str(), path) {
        ("GET", ["openapi.json"]) => return Ok(ok(&document())),
        ("GET", ["logins"]) => {
            return Ok(ok(&json!({"password": service.takes_passwords, "provider": service.settings.oidc.is_some()})));
        }
        ("GET", ["login", rest @ ..]) => return Ok(login::answer(service, rest, &request).await),
        ("POST", ["session"]) => return log_in(service, &mut request).await,
        ("DELETE", ["session"]) => return Ok(log_out(service, &request)),
        _ => {}
    }
    let credentials = credentials(service, &request).await?;
    let user = service.users.find(credentials.clone(), request.from).await?;
    user.admit(&mut request)?;
    let query = Query::parse(&request.query);
    if path == ["sql"] {
        return sql::answer(service, user.to_string(), credentials, request.from, &query);
    }
    let desk = service.desk(user).await?;
    if request.method == "GET" {
        return look(service, desk, path, &query).await;
    }
    let body = body(&mut request).await?;
    match (request.method.as_str(), path) {
        ("POST", ["topics"]) => topics::make(&desk, &body).await,
        ("DELETE", ["topics", topic]) => topics::delete(&desk, topic).await,
        ("POST", ["topics", topic, "configs"]) => configs::set(&desk, topic, &body).await,
        ("POST", ["topics", topic, "records"]) => produce::write(service, &desk, topic, &body).await,
        ("POST", ["topics", topic, "redrive"]) => produce::redrive(service, &desk, topic, &body).await,
        ("POST", ["groups", group, "plan"]) => moves::plan(&desk, group, &body).await,
        ("POST", ["groups", group, "offsets"]) => moves::carry_out(&desk, group, &body).await,
        ("POST", ["cluster", "moves"]) => cluster::carry_out(&desk, &body).await,
        ("DELETE", ["groups", group]) => groups::delete(&desk, group).await,
        _ => Err(Failure::new(404, "there is no such call: see /api/openapi.json")),
    }
}

async fn look(service: &Rc<Service>, desk: Rc<UserContext>, path: &[&str], query: &Query) -> HandlerResult {
    match path {
        ["session"] => Ok(session(service, &desk).await),
        ["overview"] => overview::show(&desk).await,
        ["topics"] => topics::list(&desk).await,
        ["figures"] => topics::figures(&desk, query).await,
        ["sizes"] => topics::sizes(&desk).await,
        ["topics", topic] => topics::show(service, &desk, topic).await,
        ["topics", topic, "configs"] => configs::show(&desk, topic).await,
        ["topics", topic, "records"] => search::answer(service, desk, topic, query).await,
        ["topics", topic, "records", partition, offset] => {
            records::show(service, &desk, topic, records::place(partition, offset)?).await
        }
        ["topics", topic, "download"] => search::download(service, desk, topic, query).await,
        ["groups"] => groups::list(&desk).await,
        ["groups", group] => groups::show(&desk, group, query).await,
        ["cluster"] => cluster::show(&desk).await,
        ["cluster", "plan"] => cluster::plan(&desk, query).await,
        ["access"] => access::show(service, &desk).await,
        ["access", "audit"] => audit::show(service, &desk, query).await,
        ["access", "why"] => access::why(&desk, query).await,
        _ => Err(Failure::new(404, "there is no such call: see /api/openapi.json")),
    }
}

async fn session(service: &Service, desk: &UserContext) -> Answer {
    let metadata = desk.client.metadata();
    ok(&json!({
        "user": desk.user.to_string(),
        "can_log_in": service.takes_passwords || service.settings.oidc.is_some(),
        "has_sql": service.settings.sql.is_some(),
        "read_only": service.settings.is_read_only,
        "cluster": metadata.cluster_id,
        "version": env!("CARGO_PKG_VERSION"),
    }))
}

async fn log_in(service: &Service, request: &mut Request) -> HandlerResult {
    let body = body(request).await?;
    let text = |name: &str| body[name].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    let (Some(user), Some(password)) = (text("user"), text("password").map(Secret::new)) else {
        return Err(Failure::wrong("`user` and `password` are required"));
    };
    // The parsed body is not charged to any memory budget, so drop it before waiting for the brokers.
    drop(body);
    if !service.takes_passwords {
        return Err(Failure::new(422, "this cluster has no listener that supports password authentication"));
    }
    let credentials = Credentials::Password { user, password, is_token: false };
    let found = service.users.find(Some(credentials.clone()), request.from).await?;
    let name = service.sessions.borrow_mut().begin(Instant::now(), credentials, None);
    let mut answer = ok(&json!({"user": found.to_string()}));
    answer.headers.push(cookie(Some(&name), request.is_secure));
    Ok(answer)
}

fn log_out(service: &Service, request: &Request) -> Answer {
    if let Some(name) = request.cookie(COOKIE) {
        service.sessions.borrow_mut().end(name);
    }
    let mut answer = ok(&json!({}));
    answer.headers.push(cookie(None, request.is_secure));
    answer
}

#[cfg(test)]
mod tests {
    use super::{CALLS, changes_nothing, document};

    #[test]
    fn every_endpoint_is_in_the_openapi_document() {
        let document = document();
        for (method, path) in CALLS.iter().map(schema_formats::openapi::Call::place) {
            let call = &document["paths"][path][method.to_ascii_lowercase()];
            assert!(call["summary"].is_string(), "{method} {path}");
        }
    }

    #[test]
    fn guide_lists_every_endpoint() {
        let guide = include_str!("../../../../docs/book/console.md");
        for (method, path) in CALLS.iter().map(schema_formats::openapi::Call::place) {
            assert!(guide.contains(&format!("| `{method} {path}` |")), "{method} {path}");
        }
    }

    #[test]
    fn plan_requests_are_read_only() {
        assert!(changes_nothing(&["groups", "g", "plan"]) && changes_nothing(&["session"]));
        assert!(!changes_nothing(&["groups", "g", "offsets"]) && !changes_nothing(&["topics"]));
    }
}
