//! The child processes of a node. One process runs the schema registry, the REST proxy and the console. Another runs
//! the SQL server.
//!
//! The node validates as much as it can before starting them, so an invalid setting or a port that is in use prevents
//! the node from starting. If a child process fails later, the node keeps running.

use crate::cmd::http_services::{SQL_SERVER_SETTING, parse_masking_rules, read_console_settings};
use auth::{Mechanism, ScramCredential, ScramHash};
use authorizer::Action;
use cli_common::options::LogOptions;
use cli_common::output::Failure;
use cli_common::sql::FORWARDING_SECRET_SETTING;
use config::{Key, NodeConfig, SecurityProtocol, keys};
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
    memory_config: Key<i64>,
    ports: &'static [PortConfig],
}

/// A port that a child process listens on.
struct PortConfig {
    port: ServicePort,
    /// The config that sets the port's address.
    config_name: &'static str,
    /// The port's name in log messages.
    title: &'static str,
}

const HTTP_SERVICES: ChildProcessKind = ChildProcessKind {
    name: "services",
    subcommand: "services",
    memory_config: keys::THALWEG_SERVICES_MEMORY_MAX_BYTES,
    ports: &[
        PortConfig {
            port: ServicePort::SchemaRegistry,
            config_name: "thalweg.schema.registry.listen",
            title: "schema registry",
        },
        PortConfig {
            port: ServicePort::RestProxy,
            config_name: "thalweg.rest.proxy.listen",
            title: "REST proxy",
        },
        PortConfig {
            port: ServicePort::Console,
            config_name: "thalweg.console.listen",
            title: "console",
        },
    ],
};

const SQL_SERVER: ChildProcessKind = ChildProcessKind {
    name: "sql",
    subcommand: "supervised",
    memory_config: keys::THALWEG_SQL_MEMORY_MAX_BYTES,
    ports: &[
        PortConfig {
            port: ServicePort::Sql,
            config_name: "thalweg.sql.listen",
            title: "SQL",
        },
        PortConfig {
            port: ServicePort::Postgres,
            config_name: "thalweg.sql.postgres.listen",
            title: "Postgres",
        },
    ],
};

const MASKING_RULES_CONFIG: &str = "thalweg.console.hide";

/// The node's configs that are passed on to the SQL server if they are set.
const FORWARDED_SQL_CONFIGS: [&str; 3] = [
    "thalweg.sql.export.config.file",
    "thalweg.sql.spill.max.bytes",
    "thalweg.sql.statement.memory.max.bytes",
];

/// Starts the child processes for the services that the node's configuration enables. Each process stops when its
/// `Supervisor` is dropped.
pub(super) fn start_service_processes(
    node: &Node,
    log: &LogOptions,
) -> Result<Vec<Supervisor>, Failure> {
    let host = node.service_host();
    let config = host.config();
    let has_sql = SQL_SERVER.is_enabled(&config);
    let has_http = HTTP_SERVICES.is_enabled(&config);
    if has_sql || has_http {
        // The services log in as the node. This error names the node's configs instead of those of a client.
        node.internal_client_config().map_err(Failure::msg)?;
    }
    check_service_configs(&config)?;

    // Prepare the SQL server first, because the HTTP services' settings include its URL and secret.
    let mut http_settings = BTreeMap::new();
    let sql_spec = if has_sql {
        Some(prepare_sql_server(
            node,
            &host,
            &config,
            log,
            &mut http_settings,
        )?)
    } else {
        None
    };

    let mut specs = Vec::new();
    if has_http {
        http_settings.extend(console_settings(&config));
        let mut spec =
            HTTP_SERVICES.process_spec(current_executable()?, &host, log, http_settings)?;

        // The console would show what the rule was meant to hide, but nothing else depends on the rule.
        if let Err(failure) = check_masking_rules(&config) {
            tracing::error!("the console is not started: {}", failure.into_message());
            spec.listeners
                .retain(|(port, _)| *port != ServicePort::Console);
        }
        if !spec.listeners.is_empty() {
            specs.push(spec);
        }
    }
    specs.extend(sql_spec);

    let supervisors: Vec<Supervisor> =
        specs.into_iter().map(supervise).collect::<Result<_, _>>()?;
    for supervisor in &supervisors {
        node.report_service(supervisor.status_reporter());
    }
    Ok(supervisors)
}

/// Checks the settings of the enabled services, so that an invalid one fails the node's start and not a child's. Writes
/// no file and binds no port, because `thalweg doctor` calls it too.
pub(crate) fn check_service_configs(config: &NodeConfig) -> Result<(), Failure> {
    // Nothing connects during these checks, so the listeners' addresses do not matter.
    let access = cluster_access_at(config, &|_listener| "localhost:9092".to_owned());

    if SQL_SERVER.is_enabled(config) {
        if non_empty_config_value(config, "thalweg.sql.listen").is_none() {
            return Err(Failure::msg(
                "thalweg.sql.postgres.listen (--postgres) needs thalweg.sql.listen (--sql)",
            ));
        }
        cli_common::sql::executable_path()?;
        SQL_SERVER.check_ports(config, &access)?;
    }

    if HTTP_SERVICES.is_enabled(config) {
        let all_but_masking_rules =
            |name: &str| config.value(name).filter(|_| name != MASKING_RULES_CONFIG);
        read_console_settings(&all_but_masking_rules, &access)?;
        HTTP_SERVICES.check_ports(config, &access)?;
    }

    Ok(())
}

/// Checks the masking rules of the console, if it is enabled. An invalid rule stops only the console.
pub(crate) fn check_masking_rules(config: &NodeConfig) -> Result<(), Failure> {
    if non_empty_config_value(config, "thalweg.console.listen").is_some() {
        parse_masking_rules(config.value(MASKING_RULES_CONFIG))?;
    }
    Ok(())
}

/// Binds the SQL server's ports and advertises it. Adds its URL and forwarding secret to `http_settings`.
fn prepare_sql_server(
    node: &Node,
    host: &ServiceHost,
    config: &NodeConfig,
    log: &LogOptions,
    http_settings: &mut BTreeMap<String, String>,
) -> Result<ProcessSpec, Failure> {
    let configured = config.value("thalweg.sql.listen").unwrap_or_default();
    let secret = network::random_hex();
    let settings = sql_settings(config, &secret)?;
    let executable = cli_common::sql::executable_path()?;
    let spec = SQL_SERVER.process_spec(executable, host, log, settings)?;

    let sql_listener = spec
        .listeners
        .iter()
        .find(|(port, _)| *port == ServicePort::Sql);
    if let Some((_, listener)) = sql_listener {
        node.advertise_sql_server(advertised_url(configured, listener));
        http_settings.insert(FORWARDING_SECRET_SETTING.to_owned(), secret);
        http_settings.insert(SQL_SERVER_SETTING.to_owned(), local_url(listener));
    }

    Ok(spec)
}

/// Returns the SQL server's settings, and creates its state directory.
fn sql_settings(
    config: &NodeConfig,
    forwarding_secret: &str,
) -> Result<BTreeMap<String, String>, Failure> {
    let state_dir = create_sql_state_dir(config)?;
    let reserve_bytes = sql_reserve_bytes(config, Path::new(&state_dir));

    let mut settings = BTreeMap::from([
        ("thalweg.sql.state.dir".to_owned(), state_dir),
        (
            "thalweg.disk.reserve.bytes".to_owned(),
            reserve_bytes.to_string(),
        ),
        (
            FORWARDING_SECRET_SETTING.to_owned(),
            forwarding_secret.to_owned(),
        ),
    ]);
    for name in FORWARDED_SQL_CONFIGS {
        if let Some(value) = non_empty_config_value(config, name) {
            settings.insert(name.to_owned(), value.to_owned());
        }
    }

    Ok(settings)
}

/// Returns the node's configs that the console reads.
fn console_settings(config: &NodeConfig) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();

    for row in config::broker_rows() {
        let is_for_console = row.name.starts_with("thalweg.console.")
            || matches!(row.name, "thalweg.audit.log" | "node.id");
        if is_for_console && let Some(value) = config.value(row.name) {
            settings.insert(row.name.to_owned(), value.to_owned());
        }
    }

    settings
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
    if !listener.address().ip().is_unspecified() {
        return listener.to_string();
    }

    let scheme = if listener.is_secure() {
        "https"
    } else {
        "http"
    };
    format!("{scheme}://127.0.0.1:{}", listener.address().port())
}

/// Starts the demo's console for a cluster without security. Returns its process and its URL.
pub(crate) fn start_demo_console(bootstrap: &str) -> Result<(Supervisor, String), Failure> {
    let open = |address| Listener::open(address, &ListenerOptions::default());
    let listener = open("127.0.0.1:8080").or_else(|_| open("127.0.0.1:0"))?;
    let url = listener.to_string();

    let supervisor = start_unsecured_service(bootstrap, ServicePort::Console, listener)?;
    Ok((supervisor, url))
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
    let dir = match non_empty_config_value(config, "thalweg.sql.state.dir") {
        Some(configured) => configured.to_owned(),
        None => {
            let default = config.metadata_log_dir.join(DEFAULT_SQL_STATE_DIR);
            default.display().to_string()
        }
    };

    match std::fs::create_dir_all(&dir) {
        Ok(()) => Ok(dir),
        Err(error) => Err(Failure::msg(format!(
            "cannot create {dir}: {error}; set thalweg.sql.state.dir"
        ))),
    }
}

impl ChildProcessKind {
    /// Returns whether the node's configuration gives one of the process's ports an address.
    fn is_enabled(&self, config: &NodeConfig) -> bool {
        self.ports
            .iter()
            .any(|port| non_empty_config_value(config, port.config_name).is_some())
    }

    /// Binds the process's ports, and returns what its supervisor needs to start and restart it.
    fn process_spec(
        &self,
        executable: PathBuf,
        host: &ServiceHost,
        log: &LogOptions,
        settings: BTreeMap<String, String>,
    ) -> Result<ProcessSpec, Failure> {
        let config = host.config();
        let number = |key: Key<i64>| usize::try_from(config.get(key)).unwrap_or(usize::MAX);
        let launch = LaunchConfig {
            access: cluster_access(host),
            settings,
            memory_bytes_max: number(self.memory_config),
            connections_per_address: number(keys::THALWEG_SERVICES_MAX_CONNECTIONS_PER_IP),
            is_audited: non_empty_config_value(&config, "thalweg.audit.log").is_some(),
            salt_seed: network::random_hex(),
        };

        let listeners = self.bind(&config, &launch.access)?;

        let mut args = vec![OsString::from(self.subcommand)];
        args.extend(log.to_args(&LogLevels::default()));

        let node = Arc::new(ServiceHostAdapter(host.clone()));
        let host = host.clone();
        Ok(ProcessSpec {
            name: self.name,
            program: executable,
            args,
            listeners,
            // Each restart reads the node's current access settings. The salt seed must stay the same, or changed
            // fake SCRAM salts would reveal which users exist.
            launch_config: Box::new(move || LaunchConfig {
                access: cluster_access(&host),
                ..launch.clone()
            }),
            node: Some(node),
        })
    }

    /// Checks the address of each port without binding it. Fails if users could not log in to the services.
    fn check_ports(&self, config: &NodeConfig, access: &ClusterAccess) -> Result<(), Failure> {
        check_access(access)?;

        for port_config in self.ports {
            if let Some(address) = non_empty_config_value(config, port_config.config_name) {
                let options = port_config.listener_options(config, access)?;
                Listener::check(address, &options).map_err(|error| port_config.failure(&error))?;
            }
        }
        Ok(())
    }

    /// Binds each port of the process that has an address.
    fn bind(
        &self,
        config: &NodeConfig,
        access: &ClusterAccess,
    ) -> Result<Vec<(ServicePort, Listener)>, Failure> {
        let mut listeners = Vec::new();
        for port_config in self.ports {
            if let Some(address) = non_empty_config_value(config, port_config.config_name) {
                let options = port_config.listener_options(config, access)?;
                listeners.push((port_config.port, port_config.bind(address, &options)?));
            }
        }
        Ok(listeners)
    }
}

impl PortConfig {
    fn listener_options(
        &self,
        config: &NodeConfig,
        access: &ClusterAccess,
    ) -> Result<ListenerOptions, Failure> {
        let allow_unauthenticated_remote = config.get(keys::THALWEG_INSECURE_LISTENERS);

        // The Postgres protocol negotiates TLS itself and authenticates with SCRAM.
        if self.port == ServicePort::Postgres {
            let public_gate = LoginGate::new(ServicePort::Postgres, &access.auth_config()?, true);
            return Ok(ListenerOptions {
                has_authentication: public_gate.requires_login(),
                protocol_protects_passwords: true,
                allow_unauthenticated_remote,
                ..ListenerOptions::default()
            });
        }

        Ok(ListenerOptions {
            tls: access.tls_server()?,
            has_authentication: access.logins.is_some(),
            allow_unauthenticated_remote,
            ..ListenerOptions::default()
        })
    }

    /// Binds the port to `address`, and logs where it listens.
    fn bind(&self, address: &str, options: &ListenerOptions) -> Result<Listener, Failure> {
        let listener = bind_with_retry(address, options).map_err(|error| self.failure(&error))?;

        let address = if self.port == ServicePort::Postgres {
            listener.address().to_string()
        } else {
            listener.to_string()
        };
        tracing::info!(address, "{}", self.title);
        Ok(listener)
    }

    fn failure(&self, error: &ListenError) -> Failure {
        let name = self.config_name;
        match error {
            ListenError::Unauthenticated(_) => Failure::msg(format!(
                "{name}: {error}. If only trusted machines can reach it, set thalweg.insecure.listeners=true"
            )),
            _ => Failure::msg(format!("{name}: {error}")),
        }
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

/// Fails if users could not log in to the services, or if those could not connect to the node.
fn check_access(access: &ClusterAccess) -> Result<(), Failure> {
    if access.anonymous == AnonymousAccess::Rejected && access.logins.is_none() {
        return Err(Failure::msg(
            "users log in to the services with a password, but no listener accepts passwords. Keep the existing \
                 listeners, add a SASL_SSL listener to listeners and advertised.listeners, set \
                 sasl.enabled.mechanisms=SCRAM-SHA-512,SCRAM-SHA-256, and run `thalweg user create`. Alternatively, \
                 `thalweg security init` writes a complete configuration",
        ));
    }

    // Fail now if the child could not load its connection settings, such as a key store.
    access.cluster()?;
    Ok(())
}

/// Returns the settings that the node's services, such as the REST proxy, use to connect to the node. For their own
/// requests, the services authenticate as a broker. To log in their users, they use a client listener.
fn cluster_access(host: &ServiceHost) -> ClusterAccess {
    cluster_access_at(&host.config(), &|listener| host.listener_address(listener))
}

/// Returns the settings of [`cluster_access`]. `address_of` returns the `HOST:PORT` of a listener, by its name.
fn cluster_access_at(config: &NodeConfig, address_of: &dyn Fn(&str) -> String) -> ClusterAccess {
    let login_listener = find_login_listener(config);
    let logins = login_listener.map(|listener| login_settings(address_of, config, listener));
    let anonymous = anonymous_access(address_of, config);

    let mut tls_candidates = login_listener.into_iter().chain(client_listeners(config));
    let tls_listener = tls_candidates.find(|listener| listener.protocol.has_tls());

    let inter_broker = config.inter_broker_listener();
    let mechanism = config.listener_value(inter_broker, "sasl.mechanism.inter.broker.protocol");
    let service = KafkaEndpoint {
        bootstrap: address_of(inter_broker),
        properties: config.security_properties(inter_broker, mechanism),
    };

    ClusterAccess {
        service,
        anonymous,
        logins,
        acts_for_users: config.has_authorizer,
        tls: tls_listener.map(|listener| config.security_properties(&listener.name, None)),
    }
}

fn client_listeners(config: &NodeConfig) -> impl Iterator<Item = &config::Listener> {
    config
        .listeners
        .iter()
        .filter(|listener| !listener.is_controller)
}

/// Returns the SASL listener on which the services log in their users.
fn find_login_listener(config: &NodeConfig) -> Option<&config::Listener> {
    let mut oauth_only_listener = None;

    for listener in client_listeners(config).filter(|listener| listener.protocol.has_sasl()) {
        let mechanisms = forwardable_mechanisms(config, listener);

        // Prefer a SASL listener that accepts passwords, because that is how users log in to the services.
        let accepts_passwords = mechanisms
            .iter()
            .any(|mechanism| *mechanism != Mechanism::OauthBearer);
        if accepts_passwords {
            return Some(listener);
        }
        if !mechanisms.is_empty() && oauth_only_listener.is_none() {
            oauth_only_listener = Some(listener);
        }
    }

    oauth_only_listener
}

/// Returns the SASL mechanisms of `listener` that the services can use on behalf of their users.
fn forwardable_mechanisms(config: &NodeConfig, listener: &config::Listener) -> Vec<Mechanism> {
    let names = config
        .listener_value(&listener.name, "sasl.enabled.mechanisms")
        .unwrap_or_default();
    let enabled = config::list_items(names).filter_map(|name| Mechanism::parse(name).ok());

    // The services pass their users' credentials on to the broker, which is not possible with a Kerberos ticket.
    enabled
        .filter(|mechanism| *mechanism != Mechanism::Gssapi)
        .collect()
}

/// Returns the endpoint and mechanisms with which the services log in their users on `listener`.
fn login_settings(
    address_of: &dyn Fn(&str) -> String,
    config: &NodeConfig,
    listener: &config::Listener,
) -> LoginSettings {
    const SUBJECT_CLAIM_CONFIG: &str = "sasl.oauthbearer.sub.claim.name";

    let mut endpoint = KafkaEndpoint {
        bootstrap: address_of(&listener.name),
        properties: config.security_properties(&listener.name, None),
    };
    // The services name an OAuth user by this claim, so they must use the same one as the listener.
    let oauth = Mechanism::OauthBearer.name();
    if let Some(claim) = config.mechanism_value(&listener.name, oauth, SUBJECT_CLAIM_CONFIG) {
        endpoint
            .properties
            .insert(SUBJECT_CLAIM_CONFIG.to_owned(), claim.to_owned());
    }

    let mechanisms = forwardable_mechanisms(config, listener)
        .iter()
        .map(|mechanism| mechanism.name().to_owned())
        .collect();
    LoginSettings {
        endpoint,
        mechanisms,
    }
}

/// Returns how the services treat users who do not log in, which depends on the node's PLAINTEXT listener.
fn anonymous_access(address_of: &dyn Fn(&str) -> String, config: &NodeConfig) -> AnonymousAccess {
    let plaintext =
        client_listeners(config).find(|listener| listener.protocol == SecurityProtocol::Plaintext);

    match plaintext {
        Some(listener) if config.has_authorizer => {
            AnonymousAccess::Listener(address_of(&listener.name))
        }
        Some(_) => AnonymousAccess::Trusted,
        None => AnonymousAccess::Rejected,
    }
}

struct ServiceHostAdapter(ServiceHost);

impl NodeApi for ServiceHostAdapter {
    fn authorize(&self, api: Option<&str>, action: &Action<'_>) -> bool {
        self.0.authorize(api, action)
    }

    fn audit(&self, api: &str, action: &Action<'_>, is_allowed: bool, reason: &str) {
        self.0.audit(api, action, is_allowed, reason);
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
