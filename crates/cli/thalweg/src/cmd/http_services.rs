//! The HTTP services: `thalweg schema-registry`, `rest-proxy` and `console`. Each runs standalone against any Kafka
//! cluster, or all three run in one child process of a node.

mod console_clusters;
mod console_settings;
mod console_sql;
mod console_sql_server;

use clap::Args;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, HttpOptions, LogOptions};
use cli_common::output::Failure;
use cli_common::runtime::{announce_ready, serve_supervised, serve_until_shutdown};
use config::Properties;
use console_clusters::{ClusterOption, console_cluster, standalone_settings};
pub(crate) use console_settings::{ConsoleOptions, parse_masking_rules, read_console_settings};
pub(crate) use console_sql_server::SQL_SERVER_SETTING;
use http_server::{ListenError, Listener, RunningService};
use schema_registry::AuthConfig;
use std::collections::BTreeSet;
use supervisor::{ClusterAccess, ServicePort, SupervisedProcess};
use telemetry::LogLevels;

#[derive(Args)]
#[command(after_help = examples!("thalweg schema-registry --bootstrap-server 127.0.0.1:9092 --listen 127.0.0.1:8081"))]
pub(crate) struct SchemaRegistry {
    /// The address to listen on, with https:// for TLS; port 0 picks a free port
    #[arg(
        long,
        short,
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:8081"
    )]
    listen: String,
    #[command(flatten)]
    standalone: StandaloneServiceArgs,
}

#[derive(Args)]
#[command(after_help = examples!("thalweg rest-proxy --bootstrap-server 127.0.0.1:9092 --listen 127.0.0.1:8082"))]
pub(crate) struct RestProxyArgs {
    /// The address to listen on, with https:// for TLS; port 0 picks a free port
    #[arg(
        long,
        short,
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:8082"
    )]
    listen: String,
    #[command(flatten)]
    standalone: StandaloneServiceArgs,
}

#[derive(Args)]
#[command(after_help = examples!(
    "thalweg console --bootstrap-server 127.0.0.1:9092 --listen 127.0.0.1:8080",
    "thalweg console --console-read-only --console-hide 'customers:value.email'",
    "thalweg console --console-connect http://127.0.0.1:8083",
    "thalweg console --cluster dev=127.0.0.1:9092 --cluster test=127.0.0.1:9192",
))]
pub(crate) struct ConsoleArgs {
    /// The address to listen on, with https:// for TLS; port 0 picks a free port
    #[arg(
        long,
        short,
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:8080"
    )]
    listen: String,
    /// The URL of the SQL server. A console with logins refuses a server that does not require them
    /// [default: the server that the brokers report]
    #[arg(long, value_name = "URL")]
    sql_server: Option<String>,
    /// Serve this cluster at /clusters/NAME; may be repeated. SOURCE is a profile (by default NAME), the path of a
    /// client config file, or HOST:PORT. The profile or file can set thalweg.console.* configs for its cluster
    #[arg(
        long = "cluster",
        value_name = "NAME[=SOURCE]",
        value_parser = ClusterOption::parse,
        conflicts_with_all = ["bootstrap", "profile", "command_config", "sql_server", "console_oidc", "console_connect"]
    )]
    clusters: Vec<ClusterOption>,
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
    fn launcher_and_listener(&self, address: &str) -> Result<(ServiceLauncher, Listener), Failure> {
        self.log.init(LogLevels::default());
        let access = self.connection.service_access(&self.http)?;
        let listener = self.http.listen(address, &access)?;

        let auth_config = access.auth_config()?;
        Ok((
            ServiceLauncher {
                access,
                auth_config,
            },
            listener,
        ))
    }
}

impl SchemaRegistry {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let (services, listener) = self.standalone.launcher_and_listener(&self.listen)?;
        let address = listener.address();
        serve_until_shutdown(&[services.schema_registry(listener)?], || {
            announce_ready(self.standalone.connection.output, address)
        })
    }
}

impl RestProxyArgs {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let (services, listener) = self.standalone.launcher_and_listener(&self.listen)?;
        let url = listener.to_string();
        serve_until_shutdown(&[services.start_rest_proxy(listener)?], || {
            announce_ready(self.standalone.connection.output, url)
        })
    }
}

impl ConsoleArgs {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        self.standalone.log.init(LogLevels::default());
        let (listener, clusters) = if self.clusters.is_empty() {
            self.one_cluster()?
        } else {
            self.named_clusters()?
        };
        let url = listener.to_string();
        serve_until_shutdown(&[start_console(listener, clusters)?], || {
            announce_ready(self.standalone.connection.output, url)
        })
    }

    fn one_cluster(&self) -> Result<(Listener, Vec<console::Cluster>), Failure> {
        let StandaloneServiceArgs {
            http, connection, ..
        } = &self.standalone;
        let mut settings = standalone_settings(&connection.load_client_config()?, &self.options)?;
        if let Some(url) = &self.sql_server {
            settings.set(SQL_SERVER_SETTING, url);
        }

        let access = connection.service_access(http)?;
        let listener = http.listen(&self.listen, &access)?;
        let cluster = console_cluster(&access, &settings)?;
        Ok((listener, vec![cluster]))
    }

    /// Loads the cluster of each `--cluster` option, and opens the console's listener. There must be at least one.
    fn named_clusters(&self) -> Result<(Listener, Vec<console::Cluster>), Failure> {
        let http = &self.standalone.http;
        let mut names = BTreeSet::new();
        let mut clusters = Vec::new();
        let mut accesses = Vec::new();

        for option in &self.clusters {
            let is_new_name = names.insert(&option.name);
            if !is_new_name {
                return Err(Failure::msg(format!(
                    "--cluster {} is given twice; use different names",
                    option.name
                )));
            }

            let (access, cluster) = option.load(&self.options, http)?;
            clusters.push(cluster);
            accesses.push((&option.name, access));
        }

        // The listener counts as authenticated only if every cluster requires a login.
        let without_login = accesses.iter().rfind(|(_, access)| access.logins.is_none());
        let (name, access) = without_login.unwrap_or(&accesses[0]);

        let options = http.listener_options(&self.listen, access)?;
        match Listener::open(&self.listen, &options) {
            Ok(listener) => Ok((listener, clusters)),
            Err(error @ ListenError::Unauthenticated(_)) => {
                Err(Failure::msg(format!("--cluster {name}: {error}")))
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Runs the HTTP services as a child process of a node, using the listening sockets that the node has opened.
pub(crate) fn run_supervised(log: &LogOptions) -> Result<(), Failure> {
    log.init(LogLevels::default());
    let mut child = SupervisedProcess::attach_to_parent()?;
    let mut settings = Properties::default();
    for (name, value) in child.launch_config.settings.iter() {
        settings.set(name, value);
    }

    let services = ServiceLauncher {
        access: child.launch_config.access.clone(),
        auth_config: child.auth_config()?,
    };

    let mut started = Vec::new();
    if let Some(listener) = child.take_listener(ServicePort::SchemaRegistry, child.limits())? {
        started.push(services.schema_registry(listener));
    }
    if let Some(listener) = child.take_listener(ServicePort::RestProxy, child.limits())? {
        started.push(services.start_rest_proxy(listener));
    }
    if let Some(listener) = child.take_listener(ServicePort::Console, child.limits())? {
        started.push(services.start_node_console(listener, &settings));
    }

    let running: Vec<RunningService> = started.into_iter().collect::<Result<_, _>>()?;
    serve_supervised(&running, &child.node)
}

/// Starts the HTTP services of one cluster, each on its own thread.
struct ServiceLauncher {
    access: ClusterAccess,
    auth_config: AuthConfig,
}

impl ServiceLauncher {
    fn schema_registry(&self, listener: Listener) -> Result<RunningService, Failure> {
        let cluster = self.access.cluster()?;
        let auth_config = self.auth_config.clone();

        let serve = |listener| schema_registry::serve(listener, cluster, auth_config);
        RunningService::start("schema-registry", listener, serve).map_err(Failure::msg)
    }

    fn start_rest_proxy(&self, listener: Listener) -> Result<RunningService, Failure> {
        let cluster = self.access.cluster()?;
        let auth_config = self.auth_config.clone();

        let serve = |listener| rest_proxy::serve(listener, cluster, auth_config);
        RunningService::start("rest-proxy", listener, serve).map_err(Failure::msg)
    }

    fn start_node_console(
        &self,
        listener: Listener,
        settings: &Properties,
    ) -> Result<RunningService, Failure> {
        let mut cluster = console_cluster(&self.access, settings)?;
        // The node's `auth_config` also connects the console to the audit log.
        cluster.auth_config = self.auth_config.clone();

        start_console(listener, vec![cluster])
    }
}

fn start_console(
    listener: Listener,
    clusters: Vec<console::Cluster>,
) -> Result<RunningService, Failure> {
    let serve = |listener| {
        // Lower the priority of the console's thread, because a record search can keep a core busy for minutes.
        if let Err(error) = platform::raise_thread_nice(5) {
            tracing::debug!(%error, "failed to lower the console's priority");
        }
        console::serve(listener, clusters)
    };
    RunningService::start("console", listener, serve).map_err(Failure::msg)
}
