//! The SQL server: an engine with its HTTP and Postgres listeners.

mod disk_reserve;

use crate::standalone_login;
use auth::{AuthError, BearerToken, CredentialStore, ScramCredential, ScramHash, Secret};
use authorizer::{Action, Operation, Principal, Resource};
use cli_common::hardening::restrict_umask;
use cli_common::options::LogOptions;
use cli_common::output::Failure;
use cli_common::runtime::{announce_ready, serve_supervised, serve_until_shutdown};
use cli_common::sql::ServerArgs;
use disk_reserve::DiskReserveGuard;
use http_server::{Listener, ListenerOptions, RunningService};
use schema_registry::{AuthConfig, LoginGate};
use sql_server::{
    Authorizer, Engine, PostgresLogin, QueryOptions, SessionSource, User, postgres_limits,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use supervisor::{NodeApi, NodeConnection, ServicePort, SupervisedProcess};
use telemetry::LogLevels;

/// Runs the SQL server as a child process of a node. The parent node authorizes requests and stores user credentials.
pub(crate) fn run_supervised(log: &LogOptions) -> Result<(), Failure> {
    log.init(LogLevels::default());
    let mut child = SupervisedProcess::attach_to_parent()?;
    let access = child.launch_config.access.clone();
    let node = Arc::new(ParentNodeAuth {
        node_link: Arc::clone(&child.node),
        salt_seed: child.launch_config.salt_seed.clone(),
    });

    let state_dir = child.launch_config.settings.get("thalweg.sql.state.dir");
    let state_dir =
        state_dir.ok_or_else(|| Failure::msg("the node did not provide a state directory"))?;

    let authorizer: Option<Arc<dyn Authorizer>> = if access.acts_for_users {
        Some(node.clone())
    } else {
        None
    };
    let engine = Engine::start(
        access.cluster()?,
        Path::new(state_dir),
        authorizer,
        &query_options(&child)?,
    )?;

    let reserve_bytes = byte_setting(&child, "thalweg.disk.reserve.bytes")?;
    let _reserve = DiskReserveGuard::start(&engine, Path::new(state_dir), reserve_bytes)?;

    let auth_config = child.auth_config()?;
    let http = child.take_listener(ServicePort::Sql, child.limits())?;
    let http = http.ok_or_else(|| Failure::msg("the node did not provide the HTTP port"))?;

    let mut services = Vec::new();
    if let Some(listener) =
        child.take_listener(ServicePort::Postgres, postgres_limits(&child.limits()))?
    {
        let gate = postgres_gate(&listener, &http, &auth_config);
        let login = PostgresLogin::new(gate, Some(node), access.tls_server()?);
        services.push(start_postgres(&engine, listener, login)?);
    }

    let settings = &child.launch_config.settings;
    let secret = settings.get(cli_common::sql::FORWARDING_SECRET_SETTING);
    let http = http.with_forwarding_secret(secret.map(Secret::new));
    services.push(start_http(&engine, http, auth_config)?);

    serve_supervised(&services, &child.node)
}

fn byte_setting(child: &SupervisedProcess, name: &str) -> Result<u64, Failure> {
    let text = child.launch_config.settings.get(name);
    let value = text.and_then(|text| text.trim().parse().ok());
    value.ok_or_else(|| Failure::msg(format!("the node did not provide {name}")))
}

fn query_options(child: &SupervisedProcess) -> Result<QueryOptions, Failure> {
    let settings = &child.launch_config.settings;
    let statement_memory_bytes = byte_setting(child, "thalweg.sql.statement.memory.max.bytes")?;

    Ok(QueryOptions {
        process_memory_bytes: child.launch_config.memory_bytes_max,
        statement_memory_bytes: usize::try_from(statement_memory_bytes).unwrap_or(usize::MAX),
        max_spill_bytes: byte_setting(child, "thalweg.sql.spill.max.bytes")?,
        export_config_file: settings
            .get("thalweg.sql.export.config.file")
            .map(PathBuf::from),
    })
}

/// Runs the SQL server against any Kafka cluster. Every client acts as the server's own Kafka user.
pub(crate) fn run_standalone(args: &ServerArgs) -> Result<(), Failure> {
    args.log.init(LogLevels::default());
    restrict_umask();
    let access = args.connection.service_access(&args.http)?;

    let account = if args.share_kafka_identity {
        None
    } else {
        standalone_login::account(&access, || generated_password(&args.state_dir))?
    };
    let options = ListenerOptions {
        has_authentication: account.is_some(),
        ..args.http.listener_options(&args.listen, &access)?
    };
    let listener = Listener::open(&args.listen, &options)?;

    let engine = Engine::start(
        access.cluster()?,
        &args.state_dir,
        None,
        &QueryOptions::default(),
    )?;

    let accounts = account.as_ref().map(standalone_login::postgres_accounts);
    let auth_config = AuthConfig::with_service_permissions(account);
    let mut services = Vec::new();
    if let Some(address) = &args.postgres {
        let postgres = open_postgres_listener(address, &options)?;
        let gate = postgres_gate(&postgres, &listener, &auth_config);
        let login = PostgresLogin::new(gate, accounts, options.tls);
        services.push(start_postgres(&engine, postgres, login)?);
    }

    let url = listener.to_string();
    services.push(start_http(&engine, listener, auth_config)?);
    serve_until_shutdown(&services, || announce_ready(args.connection.output, url))
}

fn generated_password(state_dir: &Path) -> Result<Secret, Failure> {
    let file = state_dir.join("password");
    let password = standalone_login::stored_password(&file)
        .map_err(|error| Failure::msg(format!("cannot use {}: {error}", file.display())))?;

    let user = standalone_login::GENERATED_USER;
    tracing::info!(user, file = %file.display(), "clients log in with a generated password");
    Ok(password)
}

/// Opens the Postgres listener with the HTTP listener's `options`, but without TLS, which that protocol negotiates.
fn open_postgres_listener(address: &str, options: &ListenerOptions) -> Result<Listener, Failure> {
    let postgres_options = ListenerOptions {
        tls: None,
        protocol_protects_passwords: true,
        limits: postgres_limits(&options.limits),
        ..options.clone()
    };
    let postgres = Listener::open(address, &postgres_options)?;
    tracing::info!(address = %postgres.address(), "Postgres");
    Ok(postgres)
}

/// Returns the gate of the Postgres port. It serves the same data as the HTTP port, so it requires TLS if that does.
fn postgres_gate(postgres: &Listener, http: &Listener, auth_config: &AuthConfig) -> LoginGate {
    let is_public = postgres.is_remotely_reachable();

    LoginGate::new(ServicePort::Postgres, auth_config, is_public).requiring_tls_like(http)
}

fn start_http(
    engine: &Engine,
    listener: Listener,
    auth_config: AuthConfig,
) -> Result<RunningService, Failure> {
    let entry = engine.session_factory("thalweg-sql");
    RunningService::start("sql", listener, |listener| {
        sql_server::serve(listener, entry, auth_config)
    })
    .map_err(Failure::msg)
}

fn start_postgres(
    engine: &Engine,
    listener: Listener,
    login: PostgresLogin,
) -> Result<RunningService, Failure> {
    let sessions = SessionSource::Engine(engine.session_factory("thalweg-postgres"));
    let serve = move |listener| sql_server::serve_postgres(listener, sessions, login);
    RunningService::start("postgres", listener, serve).map_err(Failure::msg)
}

/// The ACLs and SCRAM users of the parent node.
struct ParentNodeAuth {
    node_link: Arc<NodeConnection>,
    salt_seed: String,
}

impl ParentNodeAuth {
    fn is_authorized(
        &self,
        api: Option<&str>,
        user: &User,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        let action = |principal| Action {
            principal,
            host: user.host,
            operation,
            resource,
        };

        Principal::parse(&user.principal)
            .is_some_and(|principal| self.node_link.authorize(api, &action(principal)))
    }
}

impl Authorizer for ParentNodeAuth {
    fn allows_without_audit(
        &self,
        user: &User,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        self.is_authorized(None, user, operation, resource)
    }

    fn authorize(&self, user: &User, operation: Operation, resource: Resource<'_>) -> bool {
        self.is_authorized(Some("Sql"), user, operation, resource)
    }
}

/// Looks up users for the Postgres listener. Only SCRAM credentials are provided, because that listener supports no
/// other authentication method.
impl CredentialStore for ParentNodeAuth {
    fn is_password(&self, _: &str, _: &Secret) -> bool {
        false
    }

    fn scram_credential(&self, hash: ScramHash, user: &str) -> Option<ScramCredential> {
        self.node_link.scram_credential(hash, user)
    }

    fn delegation_token(&self, _: ScramHash, _: &str) -> Option<(String, ScramCredential, i64)> {
        None
    }

    fn validate_bearer_token(&self, _: &str) -> Result<BearerToken, AuthError> {
        Err("the Postgres port accepts only passwords".into())
    }

    fn new_nonce(&self) -> String {
        network::random_hex()
    }

    fn fake_salt_secret(&self) -> &[u8] {
        self.salt_seed.as_bytes()
    }
}
