//! Runs the SQL engine in its own process, so that its memory and CPU time are measured separately from the node's.

use crate::node::{error_with_context, message_error};
use http_server::{Listener, ListenerOptions};
use schema_registry::{AnonymousPolicy, AuthConfig, ClusterConnectionConfig};
use std::io::Write;
use std::path::Path;
use thalweg_sql_server::{
    Engine, Error, PostgresLogin, QueryOptions, SessionSource, serve, serve_postgres,
};
use tokio::task::LocalSet;

/// Starts the engine and prints `ready` followed by the ksqlDB API port and the Postgres port.
pub(crate) async fn run(bootstrap: &str, dir: &str) -> Result<(), Error> {
    let engine = Engine::start(
        ClusterConnectionConfig {
            bootstrap: bootstrap.to_owned(),
            security: None,
        },
        Path::new(dir),
        None,
        &QueryOptions::default(),
    )?;
    let listen =
        || Listener::open("127.0.0.1:0", &ListenerOptions::default()).map_err(message_error);
    let (rest, postgres) = (listen()?, listen()?);
    println!(
        "ready {} {}",
        rest.address().port(),
        postgres.address().port()
    );
    std::io::stdout()
        .flush()
        .map_err(|error| error_with_context("failed to flush stdout", error))?;
    let auth_config = AuthConfig::without_login(AnonymousPolicy::ServicePermissions);
    let entry = engine.session_factory("thalweg-sql");
    let both = LocalSet::new();
    both.spawn_local(serve_postgres(
        postgres,
        SessionSource::Engine(entry.clone()),
        PostgresLogin::trusting_local_clients(),
    ));
    let error = both.run_until(serve(rest, entry, auth_config)).await;
    Err(error_with_context("the engine stopped", error))
}
