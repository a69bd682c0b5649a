//! `thalweg schema-registry`: the registry beside any Kafka cluster. In a node of our own it is an option of
//! `thalweg server`.

use crate::cmd::console::Answers;
use crate::cmd::server::on_a_signal_or;
use crate::examples::examples;
use crate::notify::{READY, notify};
use crate::options::{Connection, HttpOptions, LogOptions};
use crate::output::{Failure, line};
use clap::Args;
use http_server::Service;
use schema_registry::{Cluster, Entrance, Logins};
use std::sync::Arc;
use telemetry::LogLevels;

#[derive(Args)]
#[command(after_help = examples!("thalweg schema-registry --bootstrap-server 127.0.0.1:9092 --listen 127.0.0.1:8081"))]
pub(crate) struct SchemaRegistry {
    /// Where clients ask over HTTP, with https:// before it for TLS; port 0 takes a free one
    #[arg(long, short, value_name = "HOST:PORT", default_value = "127.0.0.1:8081")]
    listen: String,
    #[command(flatten)]
    http: HttpOptions,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    log: LogOptions,
}

pub(crate) fn run(command: &SchemaRegistry) -> Result<(), Failure> {
    command.log.init(LogLevels::default());
    let cluster = Cluster { bootstrap: command.connection.bootstrap()?, security: command.connection.security()? };
    let registry = start(&command.listen, cluster, command.connection.entrance(&command.http)?)?;
    on_a_signal_or(|| {}, async {
        notify(READY);
        line(format_args!("ready {}", registry.address()))?;
        std::future::pending().await
    })?
    .unwrap_or(Ok(()))
}

/// Starts a registry for a cluster.
pub(crate) fn start(listen: &str, cluster: Cluster, entrance: Entrance) -> Result<Service, Failure> {
    let listener = entrance.listen(listen).map_err(Failure::said)?;
    let serve = |listener| schema_registry::serve(listener, cluster, entrance);
    Service::start("schema-registry", listener, serve).map_err(Failure::said)
}

/// Starts a REST proxy for a cluster.
pub(crate) fn start_proxy(listen: &str, cluster: Cluster, entrance: Entrance) -> Result<Service, Failure> {
    let listener = entrance.listen(listen).map_err(Failure::said)?;
    let serve = |listener| rest_proxy::serve(listener, cluster, entrance);
    Service::start("rest-proxy", listener, serve).map_err(Failure::said)
}

/// Starts a console for a cluster.
pub(crate) fn start_console(
    listen: &str,
    cluster: Cluster,
    entrance: Entrance,
    settings: console::Settings,
) -> Result<Service, Failure> {
    let takes_tokens = |logins: &Logins| logins.ways.iter().any(|way| !way.is_by_password());
    if settings.oidc.is_some() && !entrance.logins.as_ref().is_some_and(takes_tokens) {
        return Err(Failure::said(
            "--console-oidc: the brokers would not take the provider's tokens: give them a listener with \
             sasl.enabled.mechanisms=OAUTHBEARER, and `thalweg console` a --command-config with sasl.mechanism=OAUTHBEARER",
        ));
    }
    let listener = entrance.listen(listen).map_err(Failure::said)?;
    let settings = console::Settings { sql: Some(Arc::new(Answers(cluster.clone()))), ..settings };
    let serve = |listener| {
        // A search keeps a core busy for minutes.
        server::give_way();
        console::serve(listener, cluster, entrance, settings)
    };
    Service::start("console", listener, serve).map_err(Failure::said)
}
