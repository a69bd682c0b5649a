//! The row of each port. [`Port::row`] matches exhaustively, so a new [`ServicePort`] does not compile without one.

use super::client::Protocol;
use super::cluster::RECORD_TEXT;
use supervisor::ServicePort;

const READ_QUOTA: (&str, &str) = ("consumer_byte_rate", "1");

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Port {
    Kafka,
    Service(ServicePort),
}

/// What a client sends. `{topic}` and `{cluster}` are placeholders.
#[derive(Clone, Copy)]
pub(super) struct Request {
    /// An HTTP path, a SQL statement or the arguments of `thalweg`, depending on the protocol.
    pub(super) text: &'static str,
    /// The JSON body of a POST request.
    pub(super) body: Option<&'static str>,
}

/// How the port is served outside a node. In the arguments, `{address}` and `{name}` are placeholders.
pub(super) enum Standalone {
    /// Only a node serves the port.
    Impossible,
    /// This command serves it, and every rule applies.
    WithUsers(&'static str),
    /// This command serves it, but admits only its own Kafka user, because the Kafka protocol cannot authorize a
    /// persistent query for a user who has disconnected.
    WithOwnUser(&'static str),
}

pub(super) struct Row {
    pub(super) port: Port,
    pub(super) protocol: Protocol,
    /// The node's config for the port. The Kafka port is part of `listeners`.
    pub(super) config: Option<&'static str>,
    pub(super) standalone: Standalone,
    /// A request that needs a permission on its topic, and ends by itself.
    pub(super) read: Request,
    /// A part of the response to `read` if it is allowed.
    pub(super) allowed: &'static str,
    /// A part of the response to `read` if it is denied.
    pub(super) denied: &'static str,
    /// A request that follows its topic until it is stopped, if the port has one.
    pub(super) follow: Option<Request>,
    /// A part of the last line of the response to `follow` after its permission was revoked.
    pub(super) revoked: &'static str,
    /// The name and the value of a quota that `read` exceeds.
    pub(super) quota: (&'static str, &'static str),
    /// Whether the brokers never see a denied request, so that a standalone service must log it.
    pub(super) authorizes_by_itself: bool,
}

impl Port {
    pub(super) fn all() -> impl Iterator<Item = Port> {
        std::iter::once(Port::Kafka).chain(ServicePort::ALL.map(Port::Service))
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Port::Kafka => "Kafka",
            Port::Service(port) => port.name(),
        }
    }

    pub(super) fn row(self) -> Row {
        match self {
            Port::Kafka => Row {
                port: self,
                protocol: Protocol::Kafka,
                config: None,
                standalone: Standalone::Impossible,
                read: text("consume {topic} --from earliest --count 1 --raw"),
                allowed: RECORD_TEXT,
                denied: "TOPIC_AUTHORIZATION_FAILED",
                follow: Some(text("consume {topic} --follow --raw")),
                revoked: "TOPIC_AUTHORIZATION_FAILED",
                quota: READ_QUOTA,
                authorizes_by_itself: false,
            },
            Port::Service(ServicePort::SchemaRegistry) => Row {
                port: self,
                protocol: Protocol::Http,
                config: Some("thalweg.schema.registry.listen"),
                standalone: Standalone::WithUsers("schema-registry --listen https://{address}"),
                read: post(
                    "/subjects/{topic}-key/versions",
                    r#"{"schema": "\"string\""}"#,
                ),
                allowed: "status 200",
                denied: "status 403",
                // The registry has no long requests, so only the next request can be refused.
                follow: None,
                revoked: "",
                // The registry fetches no records for a user. It only asks for the user's permissions.
                quota: ("request_percentage", "0.000001"),
                authorizes_by_itself: true,
            },
            Port::Service(ServicePort::RestProxy) => Row {
                port: self,
                protocol: Protocol::Http,
                config: Some("thalweg.rest.proxy.listen"),
                standalone: Standalone::WithUsers("rest-proxy --listen https://{address}"),
                read: text("/topics/{topic}/partitions/0/records"),
                allowed: "status 200",
                denied: "status 403",
                follow: Some(text("/v3/clusters/{cluster}/topics/{topic}/records")),
                revoked: "40301",
                quota: READ_QUOTA,
                authorizes_by_itself: false,
            },
            Port::Service(ServicePort::Console) => Row {
                port: self,
                protocol: Protocol::Http,
                config: Some("thalweg.console.listen"),
                standalone: Standalone::WithUsers("console --listen https://{address}"),
                read: text("/api/topics/{topic}/records/0/0"),
                allowed: RECORD_TEXT,
                denied: "status 403",
                follow: Some(text("/api/topics/{topic}/records?follow=true")),
                revoked: "TOPIC_AUTHORIZATION_FAILED",
                quota: READ_QUOTA,
                authorizes_by_itself: false,
            },
            Port::Service(ServicePort::Sql) => Row {
                port: self,
                protocol: Protocol::Http,
                config: Some("thalweg.sql.listen"),
                standalone: Standalone::WithOwnUser(
                    "sql-server --listen https://{address} --state-dir {name}",
                ),
                read: post("/statement", r#"{"sql": "SELECT * FROM {topic}_s"}"#),
                allowed: RECORD_TEXT,
                denied: "status 403",
                follow: Some(post(
                    "/statement",
                    r#"{"sql": "SELECT * FROM {topic}_s EMIT CHANGES"}"#,
                )),
                revoked: "TOPIC_AUTHORIZATION_FAILED",
                quota: READ_QUOTA,
                authorizes_by_itself: false,
            },
            Port::Service(ServicePort::Postgres) => Row {
                port: self,
                protocol: Protocol::Postgres,
                config: Some("thalweg.sql.postgres.listen"),
                standalone: Standalone::WithOwnUser(
                    "sql-server --listen https://127.0.0.1:0 --postgres {address} --state-dir {name}",
                ),
                read: text("SELECT * FROM {topic}_s"),
                allowed: RECORD_TEXT,
                denied: "permission denied",
                follow: Some(text("SELECT * FROM {topic}_s EMIT CHANGES LIMIT 2")),
                revoked: "TOPIC_AUTHORIZATION_FAILED",
                quota: READ_QUOTA,
                authorizes_by_itself: false,
            },
        }
    }
}

fn text(text: &'static str) -> Request {
    Request { text, body: None }
}

fn post(path: &'static str, body: &'static str) -> Request {
    Request {
        text: path,
        body: Some(body),
    }
}
