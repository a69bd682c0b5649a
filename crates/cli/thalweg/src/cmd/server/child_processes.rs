//! The child processes of a node. One process runs the schema registry, the REST proxy and the console. Another runs
//! the SQL server.
//!
//! The node validates as much as it can before starting them, so an invalid setting or a port that is in use prevents
//! the node from starting. If a child process fails later, the node keeps running.

use crate::cmd::http_services::{SQL_SERVER_SETTING, read_console_settings};
use auth::{Mechanism, ScramCredential, ScramHash};
use authorizer::Action;
use cli_common::options::LogOptions;
use cli_common::output::Failure;
use cli_common::sql::FORWARDING_SECRET_SETTING;
use config::{NodeConfig, SecurityProtocol};
use http_server::{ListenError, Listener, ListenerOptions};
use schema_registry::{FailedLogin, LoginGate};
use server::{Node, ServiceHost};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use supervisor::{
    AnonymousAccess, ClusterAccess, KafkaEndpoint, LaunchConfig, LoginSettings, NodeApi,
    ProcessSpec, ServicePort, Supervisor,
};
use telemetry::LogLevels;

/// The number of attempts to bind a service port. Binding is retried because, after a node is killed, its child
/// processes hold their ports for a moment longer.
const BIND_ATTEMPTS: usize = 50;
const BIND_BACKOFF: Duration = Duration::from_millis(20);

/// The default directory for SQL state, relative to the metadata log directory. Kafka rejects a log directory that
/// contains anything other than partition directories, but ignores their subdirectories. The state is therefore stored
/// inside the metadata partition's directory.
const DEFAULT_SQL_STATE_DIR: &str = "__cluster_metadata-0/sql";

/// A kind of child process.
struct ChildProcessKind {
    name: &'static str,
    subcommand: &'static str,
    memory_config: &'static str,
    /// The ports that the process listens on. Each entry has the port, the config that sets its address, and the name
    /// used for it in log messages.
    ports: &'static [(ServicePort, &'static str, &'static str)],
}

const HTTP_SERVICES: ChildProcessKind = ChildProcessKind {
    name: "services",
    subcommand: "services",
    memory_config: "thalweg.services.memory.max.bytes",
    ports: &[
        (
            ServicePort::SchemaRegistry,
            "thalweg.schema.registry.listen",
            "schema registry",
        ),
        (
            ServicePort::RestProxy,
            "thalweg.rest.proxy.listen",
            "REST proxy",
        ),
        (ServicePort::Console, "thalweg.console.listen", "console"),
    ],
};

const SQL_SERVER: ChildProcessKind = ChildProcessKind {
    name: "sql",
    subcommand: "supervised",
    memory_config: "thalweg.sql.memory.max.bytes",
    ports: &[
        (ServicePort::Sql, "thalweg.sql.listen", "SQL"),
        (
            ServicePort::Postgres,
            "thalweg.sql.postgres.listen",
            "Postgres",
        ),
    ],
};

/// Starts the child processes for the services that the node's configuration enables. Each process stops when its
/// `Supervisor` is dropped.
pub(super) fn start_service_processes(
    node: &Node,
    log: &LogOptions,
) -> Result<Vec<Supervisor>, Failure> {
    let host = node.service_host();
    let config = host.config();
    let is_enabled = |process: &ChildProcessKind| {
        process
            .ports
            .iter()
            .any(|(_, name, _)| non_empty_config_value(&config, name).is_some())
    };
    if is_enabled(&SQL_SERVER) || is_enabled(&HTTP_SERVICES) {
        // The services log in as the node. This error names the node's configs instead of those of a client.
        node.internal_client_config().map_err(Failure::msg)?;
    }
    let (mut sql, mut settings) = (None, BTreeMap::<String, String>::new());
    if is_enabled(&SQL_SERVER) {
        let Some(configured) = non_empty_config_value(&config, "thalweg.sql.listen") else {
            return Err(Failure::msg(
                "thalweg.sql.postgres.listen (--postgres) needs thalweg.sql.listen (--sql)",
            ));
        };
        let secret = (FORWARDING_SECRET_SETTING.to_owned(), network::random_hex());
        let names = [
            "thalweg.sql.export.config.file",
            "thalweg.sql.spill.max.bytes",
            "thalweg.sql.statement.memory.max.bytes",
        ];
        let setting = |name: &str| {
            Some((
                name.to_owned(),
                non_empty_config_value(&config, name)?.to_owned(),
            ))
        };
        let state_dir = create_sql_state_dir(&config)?;
        let reserve = (
            "thalweg.disk.reserve.bytes".to_owned(),
            sql_reserve_bytes(&config, Path::new(&state_dir)).to_string(),
        );
        let state_dir = ("thalweg.sql.state.dir".to_owned(), state_dir);
        let sql_settings = names
            .into_iter()
            .filter_map(setting)
            .chain([state_dir, reserve, secret.clone()])
            .collect();
        let spec = SQL_SERVER.process_spec(
            cli_common::sql::executable_path()?,
            &host,
            log,
            sql_settings,
        )?;
        if let Some((_, listener)) = spec
            .listeners
            .iter()
            .find(|(port, _)| *port == ServicePort::Sql)
        {
            node.advertise_sql_server(advertised_url(configured, listener));
            settings.extend([secret, (SQL_SERVER_SETTING.to_owned(), local_url(listener))]);
        }
        sql = Some(spec);
    }
    let mut specs = Vec::new();
    if is_enabled(&HTTP_SERVICES) {
        read_console_settings(&|name| config.value(name), &cluster_access(&host))?;
        let is_console =
            |name: &&str| name.starts_with("thalweg.console.") || *name == "thalweg.audit.log";
        let names = config::broker_rows()
            .iter()
            .map(|row| row.name)
            .filter(is_console);
        settings.extend(
            names.filter_map(|name| Some((name.to_owned(), config.value(name)?.to_owned()))),
        );
        specs.push(HTTP_SERVICES.process_spec(current_executable()?, &host, log, settings)?);
    }
    specs.extend(sql);
    let supervisors: Vec<Supervisor> =
        specs.into_iter().map(supervise).collect::<Result<_, _>>()?;
    supervisors
        .iter()
        .for_each(|supervisor| node.report_service(supervisor.status_reporter()));
    Ok(supervisors)
}

/// Returns the URL under which clients find a listener. With TLS, it has the configured host, which the certificate
/// names. Without TLS, it has the bound address, because another process could listen at the host's other addresses.
fn advertised_url(configured: &str, listener: &Listener) -> String {
    match configured.trim_end_matches('/').rsplit_once(':') {
        Some((scheme_and_host, _))
            if listener.is_secure() && !listener.address().ip().is_unspecified() =>
        {
            format!("{scheme_and_host}:{}", listener.address().port())
        }
        _ => listener.to_string(),
    }
}

/// Returns the URL at which the node's other processes reach a listener.
fn local_url(listener: &Listener) -> String {
    if listener.address().ip().is_unspecified() {
        format!(
            "{}://127.0.0.1:{}",
            if listener.is_secure() {
                "https"
            } else {
                "http"
            },
            listener.address().port()
        )
    } else {
        listener.to_string()
    }
}

/// Starts the demo's console for a cluster without security. Returns its process and its URL.
pub(crate) fn start_demo_console(bootstrap: &str) -> Result<(Supervisor, String), Failure> {
    let open = |address| Listener::open(address, &ListenerOptions::default());
    let listener = open("127.0.0.1:8080").or_else(|_| open("127.0.0.1:0"))?;
    let url = listener.to_string();
    Ok((
        start_unsecured_service(bootstrap, ServicePort::Console, listener)?,
        url,
    ))
}

/// Starts one HTTP service for a cluster without security, in a child process that belongs to no node.
pub(crate) fn start_unsecured_service(
    bootstrap: &str,
    port: ServicePort,
    listener: Listener,
) -> Result<Supervisor, Failure> {
    let launch = LaunchConfig {
        access: ClusterAccess::unsecured(bootstrap),
        settings: BTreeMap::new(),
        memory_bytes_max: 1 << 30,
        connections_per_address: http_server::ListenerLimits::default().max_connections_per_address,
        is_audited: false,
        salt_seed: String::new(),
    };
    let spec = ProcessSpec {
        name: HTTP_SERVICES.name,
        program: current_executable()?,
        args: vec![HTTP_SERVICES.subcommand.into(), "--log-level=warn".into()],
        listeners: vec![(port, listener)],
        launch_config: Box::new(move || launch.clone()),
        node: None,
    };
    supervise(spec)
}

fn supervise(spec: ProcessSpec) -> Result<Supervisor, Failure> {
    Supervisor::start(spec).map_err(|error| Failure::msg(format!("cannot start a thread: {error}")))
}

fn current_executable() -> Result<PathBuf, Failure> {
    std::env::current_exe()
        .map_err(|error| Failure::msg(format!("cannot find this executable: {error}")))
}

fn non_empty_config_value<'c>(config: &'c NodeConfig, name: &str) -> Option<&'c str> {
    config.value(name).filter(|value| !value.is_empty())
}

/// Returns the disk reserve that the SQL server must respect, which is 0 if its state shares no disk with a log.
fn sql_reserve_bytes(config: &NodeConfig, state_dir: &Path) -> i64 {
    let mut log_dirs = config.log_dirs.iter().chain([&config.metadata_log_dir]);
    if log_dirs.any(|dir| partition_log::is_same_file_system(dir, state_dir)) {
        config.disk_reserve_bytes
    } else {
        0
    }
}

fn create_sql_state_dir(config: &NodeConfig) -> Result<String, Failure> {
    let default = || {
        config
            .metadata_log_dir
            .join(DEFAULT_SQL_STATE_DIR)
            .display()
            .to_string()
    };
    let dir =
        non_empty_config_value(config, "thalweg.sql.state.dir").map_or_else(default, str::to_owned);
    match std::fs::create_dir_all(&dir) {
        Ok(()) => Ok(dir),
        Err(error) => Err(Failure::msg(format!(
            "cannot create {dir}: {error}; set thalweg.sql.state.dir"
        ))),
    }
}

impl ChildProcessKind {
    fn process_spec(
        &self,
        executable: PathBuf,
        host: &ServiceHost,
        log: &LogOptions,
        settings: BTreeMap<String, String>,
    ) -> Result<ProcessSpec, Failure> {
        let config = host.config();
        let number = |name| usize::try_from(config.get_i64(name)).unwrap_or(usize::MAX);
        let launch = LaunchConfig {
            access: cluster_access(host),
            settings,
            memory_bytes_max: number(self.memory_config),
            connections_per_address: number("thalweg.services.max.connections.per.ip"),
            is_audited: non_empty_config_value(&config, "thalweg.audit.log").is_some(),
            salt_seed: network::random_hex(),
        };
        let listeners = self.bind(&config, &launch.access)?;
        let (node, host) = (Arc::new(ServiceHostAdapter(host.clone())), host.clone());
        Ok(ProcessSpec {
            name: self.name,
            program: executable,
            args: [OsString::from(self.subcommand)]
                .into_iter()
                .chain(log.to_args(&LogLevels::default()))
                .collect(),
            listeners,
            launch_config: Box::new(move || LaunchConfig {
                access: cluster_access(&host),
                ..launch.clone()
            }),
            node: Some(node),
        })
    }

    fn bind(
        &self,
        config: &NodeConfig,
        access: &ClusterAccess,
    ) -> Result<Vec<(ServicePort, Listener)>, Failure> {
        if access.anonymous == AnonymousAccess::Rejected && access.logins.is_none() {
            return Err(Failure::msg(
                "users log in to the services with a password, but no listener accepts passwords. Keep the existing \
                 listeners, add a SASL_SSL listener to listeners and advertised.listeners, set \
                 sasl.enabled.mechanisms=SCRAM-SHA-512,SCRAM-SHA-256, and run `thalweg user create`. Alternatively, \
                 `thalweg security init` writes a complete configuration",
            ));
        }
        access.cluster()?;
        let http = ListenerOptions {
            tls: access.tls_server()?,
            has_authentication: access.logins.is_some(),
            allow_unauthenticated_remote: config
                .value("thalweg.insecure.listeners")
                .is_some_and(|set| set.eq_ignore_ascii_case("true")),
            ..ListenerOptions::default()
        };
        // The Postgres listener gets its own options, because that protocol negotiates TLS itself and authenticates
        // with SCRAM.
        let public_gate = LoginGate::new(ServicePort::Postgres, &access.auth_config()?, true);
        let postgres = ListenerOptions {
            has_authentication: public_gate.requires_login(),
            protocol_protects_passwords: true,
            allow_unauthenticated_remote: http.allow_unauthenticated_remote,
            ..ListenerOptions::default()
        };
        let mut listeners = Vec::new();
        for (port, name, title) in self.ports {
            let Some(address) = non_empty_config_value(config, name) else {
                continue;
            };
            let listener = bind_with_retry(
                address,
                if *port == ServicePort::Postgres {
                    &postgres
                } else {
                    &http
                },
            );
            let listener = listener.map_err(|error| match error {
                ListenError::Unauthenticated(_) => Failure::msg(format!(
                    "{name}: {error}. If only trusted machines can reach it, set thalweg.insecure.listeners=true"
                )),
                error => Failure::msg(format!("{name}: {error}")),
            })?;
            let address = if *port == ServicePort::Postgres {
                listener.address().to_string()
            } else {
                listener.to_string()
            };
            tracing::info!(address, "{title}");
            listeners.push((*port, listener));
        }
        Ok(listeners)
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the main thread has no runtime while the node starts"
)]
fn bind_with_retry(address: &str, options: &ListenerOptions) -> Result<Listener, ListenError> {
    for _ in 1..BIND_ATTEMPTS {
        match Listener::open(address, options) {
            Err(ListenError::Bind(_, error)) if error.kind() == ErrorKind::AddrInUse => {
                std::thread::sleep(BIND_BACKOFF)
            }
            opened => return opened,
        }
    }
    Listener::open(address, options)
}

/// Returns the settings that the node's services, such as the REST proxy, use to connect to the node. For their own
/// requests, the services authenticate as a broker. To log in their users, they use a client listener.
fn cluster_access(host: &ServiceHost) -> ClusterAccess {
    let config = host.config();
    let endpoint = |listener: &str, mechanism: Option<&str>| KafkaEndpoint {
        bootstrap: host.listener_address(listener),
        properties: config.security_properties(listener, mechanism),
    };
    let listeners = || {
        config
            .listeners
            .iter()
            .filter(|listener| !listener.is_controller)
    };
    let mechanisms = |listener: &config::Listener| -> Vec<Mechanism> {
        let names = config
            .listener_value(&listener.name, "sasl.enabled.mechanisms")
            .unwrap_or_default();
        let enabled = config::list_items(names).filter_map(|name| Mechanism::parse(name).ok());
        // The services pass their users' credentials on to the broker, which is not possible with a Kerberos ticket.
        enabled
            .filter(|mechanism| *mechanism != Mechanism::Gssapi)
            .collect()
    };
    // Prefer a SASL listener that accepts passwords, because that is how users log in to the services.
    let sasl = || {
        listeners()
            .filter(|listener| listener.protocol.has_sasl() && !mechanisms(listener).is_empty())
    };
    let has_passwords = |listener: &&_| {
        mechanisms(listener)
            .iter()
            .any(|one| *one != Mechanism::OauthBearer)
    };
    let login = sasl().find(has_passwords).or_else(|| sasl().next());
    let logins = login.map(|listener| {
        let mut endpoint = endpoint(&listener.name, None);
        let name = "sasl.oauthbearer.sub.claim.name";
        let claim = config.mechanism_value(&listener.name, Mechanism::OauthBearer.name(), name);
        endpoint
            .properties
            .extend(claim.map(|claim| (name.to_owned(), claim.to_owned())));
        LoginSettings {
            endpoint,
            mechanisms: mechanisms(listener)
                .iter()
                .map(|one| one.name().to_owned())
                .collect(),
        }
    });
    let anonymous =
        match listeners().find(|listener| listener.protocol == SecurityProtocol::Plaintext) {
            Some(listener) if config.has_authorizer => {
                AnonymousAccess::Listener(host.listener_address(&listener.name))
            }
            Some(_) => AnonymousAccess::Trusted,
            None => AnonymousAccess::Rejected,
        };
    let with_tls = login
        .into_iter()
        .chain(listeners())
        .find(|listener| listener.protocol.has_tls());
    let inter_broker = config.inter_broker_listener();
    ClusterAccess {
        service: endpoint(
            inter_broker,
            config.listener_value(inter_broker, "sasl.mechanism.inter.broker.protocol"),
        ),
        anonymous,
        logins,
        acts_for_users: config.has_authorizer,
        tls: with_tls.map(|listener| config.security_properties(&listener.name, None)),
    }
}

struct ServiceHostAdapter(ServiceHost);

impl NodeApi for ServiceHostAdapter {
    fn authorize(&self, api: Option<&str>, action: &Action<'_>) -> bool {
        self.0.authorize(api, action)
    }

    fn audit(&self, api: &str, action: &Action<'_>, is_allowed: bool) {
        self.0.audit(api, action, is_allowed);
    }

    fn audit_failed_login(&self, login: &FailedLogin) {
        self.0
            .audit_failed_login(login.port.name(), login.address, &login.claimed_user);
    }

    fn tls_files(&self) -> network::StoreFiles {
        self.0.tls_files()
    }

    fn scram_credential(&self, hash: ScramHash, user: &str) -> Option<ScramCredential> {
        self.0.scram_credential(hash, user)
    }
}
