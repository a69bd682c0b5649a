//! `thalweg server`: builds a node configuration and runs the node. Options override `KAFKA_*` variables, which
//! override the config file.

pub(super) mod child_processes;
mod open_listeners;
mod record_schemas;

use crate::cmd::environment::Environment;
use crate::cmd::http_services::ConsoleOptions;
use crate::cmd::storage::{DefaultClusterId, format_at_startup};
use clap::Args;
use cli_common::examples;
use cli_common::hardening::{disable_core_dumps, restrict_umask};
use cli_common::options::{LogOptions, parse_name_value};
use cli_common::output::{Failure, print_line};
use cli_common::properties::load_properties;
use cli_common::signals::ShutdownSignals;
use cli_common::systemd::{READY, STOPPING, notify};
use config::{NodeConfig, Properties};
use partition_log::RealDisk;
use record_schemas::RegisteredSchemas;
use schema_registry::ClusterConnectionConfig;
use server::{Node, NodeEnvironment};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use telemetry::{LogLevels, STATE_DUMP_LOG_TARGET};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Duration;

/// Interval between checks for a fatal node failure.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between readiness checks at startup.
const READY_CHECK: Duration = Duration::from_millis(1);

#[derive(Args)]
#[command(after_help = examples!(
    "thalweg server --data data --listen 127.0.0.1:9092",
    "thalweg server --config server.properties --set log.retention.hours=24",
    "thalweg server --data data --console 127.0.0.1:8080",
    "thalweg server --data data --schema-registry 127.0.0.1:8081 --rest-proxy 127.0.0.1:8082",
    "thalweg server --data data --sql 127.0.0.1:8088",
))]
pub(crate) struct ServerArgs {
    /// The node's server.properties, in Kafka's format [default: a single node that formats an empty data directory]
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory: `log.dirs` [default without --config: thalweg-data]
    #[arg(long, short, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Client listener address; port 0 picks a free port [default without --config: 127.0.0.1:9092]
    #[arg(long, short, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Set a config, overriding the file and environment variables such as `KAFKA_NUM_PARTITIONS`; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_name_value)]
    set: Vec<(String, String)>,
    /// Format empty storage with this cluster ID if the environment variable `CLUSTER_ID` is not set
    #[arg(long, value_name = "ID")]
    default_cluster_id: Option<String>,
    /// Also run a schema registry at this address, such as 127.0.0.1:8081 (sets `thalweg.schema.registry.listen`)
    #[arg(long, value_name = "HOST:PORT")]
    schema_registry: Option<String>,
    /// Also run a REST proxy at this address, such as 127.0.0.1:8082 (sets `thalweg.rest.proxy.listen`)
    #[arg(long, value_name = "HOST:PORT")]
    rest_proxy: Option<String>,
    /// Also run the web console at this address, such as 127.0.0.1:8080 (sets `thalweg.console.listen`)
    #[arg(long, value_name = "HOST:PORT")]
    console: Option<String>,
    #[command(flatten)]
    console_options: ConsoleOptions,
    /// Also run the SQL server with ksqlDB's REST API at this address, such as 127.0.0.1:8088 (sets
    /// `thalweg.sql.listen`)
    #[arg(long, value_name = "HOST:PORT")]
    sql: Option<String>,
    /// Also serve SQL to PostgreSQL clients, such as psql, at this address (sets `thalweg.sql.postgres.listen`)
    #[arg(long, value_name = "HOST:PORT")]
    postgres: Option<String>,
    #[command(flatten)]
    log: LogOptions,
    /// Exit when the parent process, which has this ID, exits. Passed by `thalweg dev` and `thalweg demo`
    #[arg(long, hide = true)]
    parent_pid: Option<i32>,
    /// Never sync files, because the parent process deletes them when it exits
    #[arg(long, hide = true, requires = "parent_pid")]
    no_sync: bool,
}

/// Runs a node and its services until a shutdown signal or a failure. The environment overrides the config file, and
/// the options override both.
pub(crate) fn run(command: &ServerArgs) -> Result<(), Failure> {
    if let Some(pid) = command.parent_pid {
        exit_with_parent(pid)?;
    }
    command.log.init(LogLevels::default());
    restrict_umask();
    disable_core_dumps();

    let environment = Environment::read()?;
    let StartupConfig {
        config,
        has_variables,
    } = StartupConfig::load(
        command.config.as_deref(),
        &environment,
        |properties| apply_options(command, properties),
        &|warning| tracing::warn!("{warning}"),
    )?;
    format_at_startup(&config, &environment, default_cluster_id(command))?;
    if has_variables {
        open_listeners::warn_if_open(&config);
    }

    let node_id = config.node_id;
    let disk = if command.no_sync {
        RealDisk::without_syncs()
    } else {
        RealDisk::new()
    };
    let node = start_node(config, disk)?;
    let children = child_processes::start_service_processes(&node, &command.log)?;

    let on_ready = || {
        if has_variables {
            log_kafka_startup_phrases(node_id);
        }
    };
    serve_with_hook(node, on_ready, || drop(children))
}

/// The configuration with which a node starts.
pub(crate) struct StartupConfig {
    pub(crate) config: NodeConfig,
    /// Whether an environment variable has set a config.
    has_variables: bool,
}

impl StartupConfig {
    /// Reads `file`, applies `environment` and then `apply_options`, and validates the result. `thalweg doctor` shares
    /// this with the node, so it must change nothing.
    pub(crate) fn load(
        file: Option<&Path>,
        environment: &Environment,
        apply_options: impl FnOnce(&mut Properties) -> Result<(), Failure>,
        warn: &dyn Fn(&str),
    ) -> Result<StartupConfig, Failure> {
        let mut properties = match file {
            Some(path) => load_properties(path)?,
            None => default_config(environment),
        };
        let has_variables = apply_environment(environment, &mut properties, warn);
        apply_options(&mut properties)?;
        fit_to_memory_limit(&mut properties);

        let source = describe_config_source(file, has_variables);
        let config = open_listeners::check_or_bind_to_loopback(&properties, &source, warn)?;
        Ok(StartupConfig {
            config,
            has_variables,
        })
    }
}

/// Applies the command-line options that set configs. A later one overrides an earlier one.
fn apply_options(command: &ServerArgs, properties: &mut Properties) -> Result<(), Failure> {
    if let Some(listen) = &command.listen {
        set_listen(properties, listen)?;
    }
    if let Some(data) = &command.data {
        set_data(properties, data);
    }
    for (name, value) in &command.set {
        properties.set(name.as_str(), value.as_str());
    }

    let service_addresses = [
        ("thalweg.schema.registry.listen", &command.schema_registry),
        ("thalweg.rest.proxy.listen", &command.rest_proxy),
        ("thalweg.console.listen", &command.console),
        ("thalweg.sql.listen", &command.sql),
        ("thalweg.sql.postgres.listen", &command.postgres),
    ];
    for (name, address) in service_addresses {
        if let Some(address) = address {
            properties.set(name, address);
        }
    }

    command.console_options.apply(properties)?;
    Ok(())
}

/// Names the origin of the configuration, for error messages.
fn describe_config_source(file: Option<&Path>, has_variables: bool) -> String {
    let source = match file {
        Some(path) => path.display().to_string(),
        None => "the configuration".to_owned(),
    };

    if has_variables {
        format!("{source} with the KAFKA_* variables")
    } else {
        source
    }
}

fn default_cluster_id(command: &ServerArgs) -> DefaultClusterId<'_> {
    match &command.default_cluster_id {
        Some(id) => DefaultClusterId::Fixed(id),
        None if command.config.is_some() => DefaultClusterId::Unset,
        None => DefaultClusterId::Random,
    }
}

/// Returns the configuration to which the variables are applied if there is no config file.
fn default_config(environment: &Environment) -> Properties {
    let describes_cluster = [
        "process.roles",
        "controller.quorum.voters",
        "controller.quorum.bootstrap.servers",
    ];

    // Variables that describe a cluster get Kafka's defaults, and not a single node's replication factors of 1.
    let mut properties = if describes_cluster.iter().any(|name| environment.sets(name)) {
        Properties::parse("log.dirs=thalweg-data")
    } else {
        single_node_config()
    };

    if environment.sets("log.dir") {
        properties.set("log.dirs", "");
    }
    properties
}

/// Applies the `KAFKA_*` variables and logs their names. Returns whether any variable set a config.
fn apply_environment(
    environment: &Environment,
    properties: &mut Properties,
    warn: &dyn Fn(&str),
) -> bool {
    const AUTO_JOIN: &str = "controller.quorum.auto.join.enable";

    let applied = environment.apply(properties, warn);
    if !applied.is_empty() {
        tracing::info!(
            variables = applied.join(","),
            "applied environment variables"
        );
    }

    // A listed controller that starts late, or on a new disk, becomes a voter only by joining.
    if environment.initial_controllers.is_some() && properties.get(AUTO_JOIN).is_none() {
        properties.set(AUTO_JOIN, "true");
    }

    !applied.is_empty()
}

/// Logs the phrases of Kafka's log that Testcontainers and startup scripts wait for.
fn log_kafka_startup_phrases(node_id: i32) {
    tracing::info!(
        "node is ready (in Kafka's words: Transitioning from RECOVERY to RUNNING; Kafka Server started; \
         [KafkaServer id={node_id}] started)"
    );
}

/// Makes the kernel kill this process when its parent exits. Fails if the parent `pid` has exited already.
fn exit_with_parent(pid: i32) -> Result<(), Failure> {
    supervisor::exit_with_parent()
        .map_err(|error| Failure::msg(format!("cannot watch the parent process: {error}")))?;

    if rustix::process::getppid() == rustix::process::Pid::from_raw(pid.max(0)) {
        return Ok(());
    }
    Err(Failure::msg(format!("the parent process {pid} has exited")))
}

/// Lowers the memory-related defaults that do not fit in the machine's RAM or the cgroup limit.
fn fit_to_memory_limit(properties: &mut Properties) {
    let memory_bytes = telemetry::memory_limit_bytes();
    let lowered = config::fit_defaults_to_memory(properties, memory_bytes);
    if !lowered.is_empty() {
        let configs = lowered
            .iter()
            .map(|(name, bytes)| format!("{name}={bytes}"))
            .collect::<Vec<_>>()
            .join(" ");
        tracing::info!(
            memory_bytes,
            configs,
            "lowered default configs to fit the memory limit"
        );
    }
}

/// Returns the configuration of a single-node cluster. No other node will connect to its controller, so it has no
/// controller listener.
pub(crate) fn single_node_config() -> Properties {
    let mut properties = Properties::default();
    properties.set("process.roles", "broker,controller");
    properties.set("node.id", "1");
    properties.set("log.dirs", "thalweg-data");

    // Set the replication factor of the internal topics to 1, because there is only one node.
    for name in [
        "offsets.topic",
        "transaction.state.log",
        "share.coordinator.state.topic",
    ] {
        properties.set(format!("{name}.replication.factor"), "1");
    }
    properties.set("transaction.state.log.min.isr", "1");
    properties.set("share.coordinator.state.topic.min.isr", "1");
    properties.set(
        "rlmm.config.remote.log.metadata.topic.replication.factor",
        "1",
    );

    set_addresses(&mut properties, "127.0.0.1", 9092);
    properties
}

fn set_addresses(properties: &mut Properties, host: &str, port: u16) {
    let host = if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    };
    properties.set("listeners", format!("PLAINTEXT://{host}:{port}"));
    if is_wildcard_address(&host) {
        // Clients cannot connect to a wildcard address, so advertise an empty host, which means this machine's host
        // name.
        properties.set("advertised.listeners", format!("PLAINTEXT://:{port}"));
    }
}

fn is_wildcard_address(host: &str) -> bool {
    matches!(host, "0.0.0.0" | "[::]")
}

/// Replaces the client listener in `properties` with one at the address `listen`. Controller listeners from a config
/// file are kept.
pub(crate) fn set_listen(properties: &mut Properties, listen: &str) -> Result<(), Failure> {
    let invalid = || Failure::msg(format!("`{}` is not HOST:PORT", listen.escape_debug()));
    let (host, port) = listen.rsplit_once(':').ok_or_else(invalid)?;
    let port: u16 = port.parse().map_err(|_| invalid())?;

    if *properties == single_node_config() {
        let bare_host = host.trim_start_matches('[').trim_end_matches(']');
        set_addresses(properties, bare_host, port);
        return Ok(());
    }

    let (controllers, clients) = split_listeners(properties);

    // Keep the name of the first configured client listener, because a listener's name determines its security
    // protocol.
    let name = clients
        .first()
        .and_then(|first| first.split_once("://"))
        .map_or("PLAINTEXT", |(name, _)| name);

    let mut listeners = vec![format!("{name}://{listen}")];
    listeners.extend(controllers);
    properties.set("listeners", listeners.join(","));
    properties.set("inter.broker.listener.name", "");

    let advertised = if is_wildcard_address(host) {
        format!("{name}://:{port}")
    } else {
        String::new()
    };
    properties.set("advertised.listeners", advertised);
    Ok(())
}

/// Returns the entries of `listeners` that are controller listeners, and then the others.
fn split_listeners(properties: &Properties) -> (Vec<String>, Vec<String>) {
    let names = properties
        .get("controller.listener.names")
        .unwrap_or_default();
    let controller_names: Vec<String> = config::list_items(names)
        .map(str::to_ascii_uppercase)
        .collect();
    let is_controller = |listener: &String| match listener.split_once("://") {
        Some((name, _)) => controller_names.contains(&name.trim().to_ascii_uppercase()),
        None => false,
    };

    let listeners = properties.get("listeners").unwrap_or_default();
    config::list_items(listeners)
        .map(str::to_owned)
        .partition(is_controller)
}

/// Replaces the data directory.
pub(crate) fn set_data(properties: &mut Properties, data: &Path) {
    properties.set("log.dirs", data.display().to_string());
    properties.set("metadata.log.dir", "");
}

pub(crate) fn start_node(config: NodeConfig, disk: RealDisk) -> Result<Node, Failure> {
    ignore_sigquit()?;
    let environment = NodeEnvironment {
        release_memory: cli_common::allocator::release_memory,
        ..NodeEnvironment::real_with_disk(disk)
    };
    let node = Node::start(config, environment);
    let node = node.map_err(|error| Failure::msg(format!("the node failed to start: {error}")))?;

    // Enable schema validation only if the node can connect to itself as a client, which it must do to read the
    // registered schemas.
    if let Ok((bootstrap, security)) = node.internal_client_config() {
        node.set_schema_source(Arc::new(RegisteredSchemas::new(ClusterConnectionConfig {
            bootstrap,
            security,
        })));
    }

    Ok(node)
}

/// The exit status of a broker that another process has replaced (`EX_CONFIG` in sysexits.h). The systemd unit does not
/// restart a node that exits with it.
const REPLACED_EXIT_CODE: i32 = 78;

/// Announces that the node is ready, and serves until a shutdown signal or a fatal failure. Calls `stop` before
/// stopping the node, to shut down the services that depend on the node.
pub(crate) fn serve(node: Node, stop: impl FnOnce()) -> Result<(), Failure> {
    serve_with_hook(node, || {}, stop)
}

/// Serves like [`serve`], and calls `on_ready` once the node serves clients.
fn serve_with_hook(
    node: Node,
    on_ready: impl FnOnce(),
    stop: impl FnOnce(),
) -> Result<(), Failure> {
    let bound: SocketAddr = node.bound_addr();
    let ended = wait_for_shutdown(&node, || {
        announce_ready(bound)?;
        on_ready();
        Ok(())
    });

    if let Some(reason) = node.failure_reason()
        && node.has_halted()
    {
        // A special exit status keeps systemd from restarting the node, which could take the broker ID back.
        if node.was_replaced() {
            telemetry::flush_logs();
            eprintln!("thalweg: {reason}");
            std::process::exit(REPLACED_EXIT_CODE);
        }

        // The node has halted after a fatal error. Leak `node` and `stop`, because dropping them would join threads
        // that may never exit.
        std::mem::forget((node, stop));
        return Err(Failure::msg(reason));
    }

    tracing::info!("stopping");
    notify(STOPPING);
    // The services depend on the node, so they stop first.
    stop();
    let stopped = node.shutdown();

    if let Some(failure_reason) = ended? {
        return Err(Failure::msg(failure_reason));
    }
    stopped.map_err(|error| Failure::msg(format!("the node did not stop cleanly: {error}")))
}

/// Notifies systemd and prints the `ready` line. A closed stdout is not an error, because the node can still serve
/// clients.
fn announce_ready(bound: SocketAddr) -> Result<(), Failure> {
    notify(READY);
    match print_line(format_args!("ready {bound}")) {
        Err(Failure::BrokenPipe) => {
            tracing::warn!(%bound, "node is ready, but standard output is closed");
            Ok(())
        }
        result => result,
    }
}

/// Waits for a shutdown signal or a node failure. Returns the reason if the node failed.
///
/// Calls `ready` once both of these conditions hold:
/// - The signal handlers are installed, so a parent process can stop the node as soon as it sees the `ready` line.
/// - The node is serving clients. In a cluster, this requires a majority of the controllers to be running.
fn wait_for_shutdown(
    node: &Node,
    ready: impl FnOnce() -> Result<(), Failure>,
) -> Result<Option<String>, Failure> {
    let until_failure = async {
        while !node.is_ready() {
            tokio::time::sleep(READY_CHECK).await;
            if let Some(reason) = node.failure_reason() {
                return Ok(reason);
            }
        }

        ready()?;

        loop {
            tokio::time::sleep(HEALTH_CHECK_INTERVAL).await;
            if let Some(reason) = node.failure_reason() {
                return Ok::<_, Failure>(reason);
            }
        }
    };

    // A signal ends the wait with `None`.
    match run_until_signal(|| log_state(node), until_failure)? {
        Some(failure_reason) => Ok(Some(failure_reason?)),
        None => Ok(None),
    }
}

/// Logs the node's current state.
pub(crate) fn log_state(node: &Node) {
    node.state_summary()
        .iter()
        .for_each(|line| tracing::info!(target: STATE_DUMP_LOG_TARGET, "{line}"));
}

/// Runs `job` and returns its result, or `None` if a shutdown signal arrives first. `job` starts only after the signal
/// handlers are installed.
///
/// SIGQUIT does not interrupt the job. On that signal, `on_sigquit` is called to log the current state.
pub(crate) fn run_until_signal<T>(
    on_sigquit: impl Fn(),
    job: impl Future<Output = T>,
) -> Result<Option<T>, Failure> {
    signal_runtime()?.block_on(async {
        let mut endings = ShutdownSignals::new()?;
        let mut quit = signal(SignalKind::quit()).map_err(signal_handler_failure)?;
        let mut job = std::pin::pin!(job);

        loop {
            tokio::select! {
                () = endings.next() => return Ok(None),
                _ = quit.recv() => on_sigquit(),
                done = &mut job => return Ok(Some(done)),
            }
        }
    })
}

/// Prevents SIGQUIT from terminating the process during startup. SIGQUIT normally logs the node's state, but a starting
/// node has no state to report yet, and its log already shows its progress.
fn ignore_sigquit() -> Result<(), Failure> {
    let runtime = signal_runtime()?;

    // The signal stream can be dropped immediately, because Tokio keeps the handler installed for the life of the
    // process.
    runtime
        .block_on(async { signal(SignalKind::quit()).map(drop) })
        .map_err(signal_handler_failure)
}

fn signal_runtime() -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(signal_handler_failure)
}

fn signal_handler_failure(error: std::io::Error) -> Failure {
    Failure::msg(format!("failed to install signal handlers: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd::storage::check_config;

    #[test]
    fn single_node_listens_only_on_the_given_port() {
        let mut properties = single_node_config();
        set_listen(&mut properties, "0.0.0.0:7000").expect("the address should be valid");
        assert_eq!(
            properties.get("listeners"),
            Some("PLAINTEXT://0.0.0.0:7000")
        );
        assert!(check_config(&properties, "test", |warning| panic!("{warning}")).is_err());
        properties.set("thalweg.insecure.listeners", "true");
        assert!(check_config(&properties, "test", |warning| panic!("{warning}")).is_ok());
        let mut properties = single_node_config();
        set_listen(&mut properties, "[::1]:0").expect("the address should be valid");
        assert_eq!(properties.get("listeners"), Some("PLAINTEXT://[::1]:0"));
        assert!(set_listen(&mut properties, "nonsense").is_err());
    }

    #[test]
    fn wildcard_address_is_not_advertised() {
        let of_its_own = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://a:1,CONTROLLER://b:2\n\
                          controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers=b:2\n";
        for mut properties in [single_node_config(), Properties::parse(of_its_own)] {
            properties.set("thalweg.insecure.listeners", "true");
            for (listen, bind) in [("0.0.0.0:7000", "0.0.0.0"), ("[::]:7000", "::")] {
                set_listen(&mut properties, listen).expect("the address should be valid");
                let config = check_config(&properties, "test", |_| {})
                    .expect("the configuration should be valid");
                let listener = config
                    .listener("PLAINTEXT")
                    .expect("the listener should exist");
                assert_eq!(
                    (&*listener.bind_endpoint.host, listener.bind_endpoint.port),
                    (bind, 7000)
                );
                // An empty host means the machine's host name.
                assert_eq!(
                    (
                        &*listener.advertised_endpoint.host,
                        listener.advertised_endpoint.port
                    ),
                    ("", 7000)
                );
            }
        }
    }

    #[test]
    fn listen_option_does_not_replace_the_configured_controller_listener() {
        let text = "process.roles=broker,controller\nlisteners=PLAINTEXT://a:1,CTL://b:2\ncontroller.listener.names=CTL\n";
        let mut properties = Properties::parse(text);
        set_listen(&mut properties, "127.0.0.1:5").expect("the address should be valid");
        assert_eq!(
            properties.get("listeners"),
            Some("PLAINTEXT://127.0.0.1:5,CTL://b:2")
        );
    }
}
