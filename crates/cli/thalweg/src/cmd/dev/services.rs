//! The services of a development cluster: their ports, and the requests that show that they are ready.

use crate::cmd::local_cluster::{LocalCluster, ReservedPort};
use crate::cmd::server::child_processes::start_unsecured_service;
use clap::ValueEnum;
use cli_common::output::Failure;
use config::Properties;
use http_server::{Listener, ListenerOptions};
use std::io::ErrorKind;
use std::net::SocketAddr;
use supervisor::{ServicePort, Supervisor};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Duration;

/// The time that a service has to answer its first request.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// PostgreSQL's SSLRequest message, to which a server without TLS responds with `N`.
const POSTGRES_SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// A value of `--services`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Service {
    Console,
    SchemaRegistry,
    RestProxy,
    Sql,
    None,
}

/// One port of a service.
pub(super) struct Endpoint {
    service: Service,
    pub(super) label: &'static str,
    pub(super) json_key: &'static str,
    /// The config that sets the address.
    pub(super) config: &'static str,
    default_port: u16,
    /// A path for which a working service returns status 200, or `None` for the PostgreSQL protocol.
    probe_path: Option<&'static str>,
}

pub(super) static ENDPOINTS: [Endpoint; 5] = [
    Endpoint {
        service: Service::Console,
        label: "Console",
        json_key: "console_url",
        config: "thalweg.console.listen",
        default_port: 8080,
        probe_path: Some("/"),
    },
    Endpoint {
        service: Service::SchemaRegistry,
        label: "Schema registry",
        json_key: "schema_registry_url",
        config: "thalweg.schema.registry.listen",
        default_port: 8081,
        probe_path: Some("/subjects"),
    },
    Endpoint {
        service: Service::RestProxy,
        label: "REST proxy",
        json_key: "rest_proxy_url",
        config: "thalweg.rest.proxy.listen",
        default_port: 8082,
        probe_path: Some("/topics"),
    },
    Endpoint {
        service: Service::Sql,
        label: "SQL over HTTP",
        json_key: "sql_url",
        config: "thalweg.sql.listen",
        default_port: 8088,
        probe_path: Some("/healthcheck"),
    },
    Endpoint {
        service: Service::Sql,
        label: "SQL for psql",
        json_key: "postgres_url",
        config: "thalweg.sql.postgres.listen",
        default_port: 5433,
        probe_path: None,
    },
];

/// The selected services. They are child processes of node 1, except for a standalone schema registry.
pub(super) struct Services {
    ports: Vec<(&'static Endpoint, ReservedPort)>,
    uses_free_ports: bool,
    has_standalone_registry: bool,
    standalone_registry: Option<Supervisor>,
}

impl Services {
    /// Reserves the ports of the `selected` services, or of all installed ones. A service whose default port is in use
    /// gets a free one.
    pub(super) fn reserve(
        selected: Option<&[Service]>,
        uses_free_ports: bool,
        has_standalone_registry: bool,
    ) -> Result<Services, Failure> {
        let selected = select_services(selected)?;

        let mut ports = Vec::new();
        for endpoint in &ENDPOINTS {
            if selected.contains(&endpoint.service) {
                let preferred_port = if uses_free_ports {
                    0
                } else {
                    endpoint.default_port
                };
                ports.push((endpoint, endpoint.reserve_port(preferred_port)?));
            }
        }

        Ok(Services {
            ports,
            uses_free_ports,
            has_standalone_registry,
            standalone_registry: None,
        })
    }

    /// Adds the configs that make a node run the services.
    pub(super) fn configure(&self, configs: &mut Properties) {
        for (endpoint, port) in &self.ports {
            if !self.is_standalone(endpoint) {
                configs.set(endpoint.config, port.address().to_string());
            }
        }
    }

    /// Starts the standalone schema registry, if there is one, and waits until every service answers a request.
    pub(super) async fn wait_until_ready(&mut self, cluster: &LocalCluster) -> Result<(), Failure> {
        let standalone = self
            .ports
            .iter()
            .find(|(endpoint, _)| self.is_standalone(endpoint));
        if let Some((_, port)) = standalone {
            let listener =
                Listener::open(&port.address().to_string(), &ListenerOptions::default())?;
            let registry = start_unsecured_service(
                &cluster.bootstrap(),
                ServicePort::SchemaRegistry,
                listener,
            )?;
            self.standalone_registry = Some(registry);
        }

        for (endpoint, port) in &self.ports {
            endpoint.wait_until_ready(port.address()).await?;
        }
        Ok(())
    }

    /// Stops the standalone schema registry.
    pub(super) fn stop(&mut self) {
        self.standalone_registry = None;
    }

    /// Returns the URL of an endpoint, or `None` if its service does not run.
    pub(super) fn url(&self, endpoint: &Endpoint) -> Option<String> {
        let scheme = if endpoint.probe_path.is_some() {
            "http"
        } else {
            "postgresql"
        };
        Some(format!("{scheme}://{}", self.address(endpoint)?))
    }

    /// Returns the URL of an endpoint, with the reason if it does not have its default port.
    pub(super) fn summary(&self, endpoint: &Endpoint) -> Option<String> {
        let url = self.url(endpoint)?;
        let has_moved =
            !self.uses_free_ports && self.address(endpoint)?.port() != endpoint.default_port;
        Some(if has_moved {
            format!("{url} (port {} is in use)", endpoint.default_port)
        } else {
            url
        })
    }

    fn address(&self, endpoint: &Endpoint) -> Option<SocketAddr> {
        self.ports
            .iter()
            .find(|(known, _)| known.config == endpoint.config)
            .map(|(_, port)| port.address())
    }

    fn is_standalone(&self, endpoint: &Endpoint) -> bool {
        self.has_standalone_registry && endpoint.service == Service::SchemaRegistry
    }
}

/// Returns the `selected` services, or else all installed ones. Fails if a selected service is not installed.
fn select_services(selected: Option<&[Service]>) -> Result<Vec<Service>, Failure> {
    if let Some(selected) = selected {
        if selected.len() > 1 && selected.contains(&Service::None) {
            return Err(Failure::msg(
                "--services cannot combine none with other services",
            ));
        }
        if selected.contains(&Service::Sql) {
            cli_common::sql::executable_path()?;
        }
        return Ok(selected.to_vec());
    }

    let mut installed = vec![
        Service::Console,
        Service::SchemaRegistry,
        Service::RestProxy,
    ];
    if cli_common::sql::executable_path().is_ok() {
        installed.push(Service::Sql);
    } else {
        eprintln!(
            "Running without SQL, because thalweg-sql is not installed next to thalweg or on the PATH."
        );
    }
    Ok(installed)
}

impl Endpoint {
    /// Reserves `preferred_port`, or a free port if that one is in use.
    fn reserve_port(&self, preferred_port: u16) -> Result<ReservedPort, Failure> {
        match ReservedPort::new(preferred_port) {
            Ok(port) => Ok(port),
            Err(error) if error.kind() == ErrorKind::AddrInUse => ReservedPort::any(),
            Err(error) => Err(Failure::msg(format!(
                "cannot open a port for {}: {error}",
                self.config
            ))),
        }
    }

    /// Probes `address` until the service responds. Fails after [`READY_TIMEOUT`].
    async fn wait_until_ready(&self, address: SocketAddr) -> Result<(), Failure> {
        let mut reason = "no response".to_owned();
        let answered = async {
            while let Err(error) = self.probe(address).await {
                reason = error.to_string();
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
        };

        if tokio::time::timeout(READY_TIMEOUT, answered).await.is_err() {
            let label = self.label;
            let seconds = READY_TIMEOUT.as_secs();
            return Err(Failure::msg(format!(
                "{label} at {address} was not ready after {seconds} s: {reason}. To run without it, pass --services"
            )));
        }
        Ok(())
    }

    /// Sends one request, and checks the start of the response. An open port proves nothing, because the node opens
    /// it before the service's process starts.
    async fn probe(&self, address: SocketAddr) -> std::io::Result<()> {
        let (request, expected) = match self.probe_path {
            Some(path) => (
                format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n").into_bytes(),
                "HTTP/1.1 200",
            ),
            None => (POSTGRES_SSL_REQUEST.to_vec(), "N"),
        };

        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(&request).await?;

        let mut response = vec![0; expected.len()];
        stream.read_exact(&mut response).await?;
        if response == expected.as_bytes() {
            return Ok(());
        }
        Err(std::io::Error::other(format!(
            "it responded with `{}`",
            response.escape_ascii()
        )))
    }
}
