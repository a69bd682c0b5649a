//! The HTTP services: `thalweg schema-registry`, `rest-proxy` and `console`. Each runs standalone against any Kafka
//! cluster, or all three run in one child process of a node.

mod console_settings;
mod console_sql;
mod console_sql_server;

use clap::Args;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, HttpOptions, LogOptions};
use cli_common::output::Failure;
use cli_common::runtime::{announce_ready, serve_until_shutdown};
use config::Properties;
pub(crate) use console_settings::{ConsoleOptions, read_console_settings};
use console_sql::ConsoleSqlExecutor;
pub(crate) use console_sql_server::SQL_SERVER_SETTING;
use http_server::{Listener, RunningService};
use schema_registry::AuthConfig;
use std::sync::Arc;
use supervisor::{ClusterAccess, ServicePort, SupervisedProcess};
use telemetry::LogLevels;

#[derive(Args)]
#[command(after_help = examples!("thalweg schema-registry --bootstrap-server 127.0.0.1:9092 --listen 127.0.0.1:8081"))]
pub(crate) struct SchemaRegistry {
    /// The address to listen on, with https:// for TLS; port 0 picks a free port
    #[arg(long, short, value_name = "HOST:PORT", default_value = "127.0.0.1:8081")]
    listen: String,
    #[command(flatten)]
    standalone: StandaloneServiceArgs,
}

#[derive(Args)]
#[command(after_help = examples!("thalweg rest-proxy --bootstrap-server 127.0.0.1:9092 --listen 127.0.0.1:8082"))]
pub(crate) struct RestProxyArgs {
    /// The address to listen on, with https:// for TLS; port 0 picks a free port
    #[arg(long, short, value_name = "HOST:PORT", default_value = "127.0.0.1:8082")]
    listen: String,
    #[command(flatten)]
    standalone: StandaloneServiceArgs,
}

#[derive(Args)]
#[command(after_help = examples!(
    "thalweg console --bootstrap-server 127.0.0.1:9092 --listen 127.0.0.1:8080",
    "thalweg console --console-read-only --console-hide 'customers:value.email'",
))]
pub(crate) struct ConsoleArgs {
    /// The address to listen on, with https:// for TLS; port 0 picks a free port
    #[arg(long, short, value_name = "HOST:PORT", default_value = "127.0.0.1:8080")]
    listen: String,
    /// The URL of the SQL server. With a `thalweg sql-server`, all console users act as that server's Kafka user
    /// [default: the server that the brokers report]
    #[arg(long, value_name = "URL")]
    sql_server: Option<String>,
    #[command(flatten)]
    options: ConsoleOptions,
    #[command(flatten)]
    standalone: StandaloneServiceArgs,
}

#[derive(Args)]
struct StandaloneServiceArgs {
    #[command(flatten)]
    http: HttpOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(flatten)]
    log: LogOptions,
}

impl StandaloneServiceArgs {
    fn launcher_and_listener(
        &self,
        address: &str,
        settings: Properties,
    ) -> Result<(ServiceLauncher, Listener), Failure> {
        self.log.init(LogLevels::default());
        let access = self.connection.service_access(&self.http)?;
        let listener = self.http.listen(address, &access)?;
        Ok((ServiceLauncher { auth_config: access.auth_config()?, access, settings }, listener))
    }
}

impl SchemaRegistry {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let (services, listener) = self.standalone.launcher_and_listener(&self.listen, Properties::default())?;
        let address = listener.address();
        serve_until_shutdown(&[services.schema_registry(listener)?], || {
            announce_ready(self.standalone.connection.output, address)
        })
    }
}

impl RestProxyArgs {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let (services, listener) = self.standalone.launcher_and_listener(&self.listen, Properties::default())?;
        let url = listener.to_string();
        serve_until_shutdown(&[services.start_rest_proxy(listener)?], || {
            announce_ready(self.standalone.connection.output, url)
        })
    }
}

impl ConsoleArgs {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let mut settings = Properties::default();
        self.options.apply(&mut settings)?;
        if let Some(url) = &self.sql_server {
            settings.set(SQL_SERVER_SETTING, url);
        }
        let (services, listener) = self.standalone.launcher_and_listener(&self.listen, settings)?;
        let url = listener.to_string();
        serve_until_shutdown(&[services.start_console(listener)?], || {
            announce_ready(self.standalone.connection.output, url)
        })
    }
}

/// Runs the HTTP services as a child process of a node, using the listening sockets that the node has opened.
pub(crate) fn run_supervised(log: &LogOptions) -> Result<(), Failure> {
    log.init(LogLevels::default());
    let mut child = SupervisedProcess::attach_to_parent()?;
    let mut settings = Properties::default();
    child.launch_config.settings.iter().for_each(|(name, value)| settings.set(name, value));
    let services =
        ServiceLauncher { access: child.launch_config.access.clone(), auth_config: child.auth_config()?, settings };
    let mut take = |port| child.take_listener(port, child.limits());
    let running = [
        take(ServicePort::SchemaRegistry)?.map(|listener| services.schema_registry(listener)),
        take(ServicePort::RestProxy)?.map(|listener| services.start_rest_proxy(listener)),
        take(ServicePort::Console)?.map(|listener| services.start_console(listener)),
    ];
    let running: Vec<RunningService> = running.into_iter().flatten().collect::<Result<_, _>>()?;
    serve_until_shutdown(&running, || {
        let _: () = child.node.report_ready();
        Ok(())
    })
}

/// Starts the HTTP services (schema registry, REST proxy and console), each on its own thread.
struct ServiceLauncher {
    access: ClusterAccess,
    auth_config: AuthConfig,
    /// The `thalweg.*` configs of the services.
    settings: Properties,
}

impl ServiceLauncher {
    fn schema_registry(&self, listener: Listener) -> Result<RunningService, Failure> {
        let (cluster, auth_config) = (self.access.cluster()?, self.auth_config.clone());
        let serve = |listener| schema_registry::serve(listener, cluster, auth_config);
        RunningService::start("schema-registry", listener, serve).map_err(Failure::msg)
    }

    fn start_rest_proxy(&self, listener: Listener) -> Result<RunningService, Failure> {
        let (cluster, auth_config) = (self.access.cluster()?, self.auth_config.clone());
        let serve = |listener| rest_proxy::serve(listener, cluster, auth_config);
        RunningService::start("rest-proxy", listener, serve).map_err(Failure::msg)
    }

    fn start_console(&self, listener: Listener) -> Result<RunningService, Failure> {
        let (cluster, auth_config) = (self.access.cluster()?, self.auth_config.clone());
        let sql = ConsoleSqlExecutor::new(self.access.clone(), &self.settings);
        let settings = read_console_settings(&|name| self.settings.get(name), &self.access)?;
        let settings = console::Settings { sql: Some(Arc::new(sql)), ..settings };
        let serve = |listener| {
            // Lower the priority of the console's thread, because a record search can keep a core busy for minutes. On
            // Linux, `nice` affects only the calling thread.
            if let Err(error) = rustix::process::nice(5) {
                tracing::debug!(%error, "failed to lower the console's priority");
            }
            console::serve(listener, cluster, auth_config, settings)
        };
        RunningService::start("console", listener, serve).map_err(Failure::msg)
    }
}
