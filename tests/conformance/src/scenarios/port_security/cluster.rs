//! One node from `thalweg security init`, with all services on reserved ports.

use super::client::{Login, Protocol, SERVER_ADDRESS, Transport, kafka_config};
use super::table::Port;
use crate::scenarios::cli_commands::thalweg_binary;
use crate::scenarios::metrics::{http_get, reserve_address, sum_samples};
use conformance::error::{ErrorContext, TestError};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, run};
use serde_json::Value;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The super user who administers the cluster, and as whom the standalone services connect.
pub(super) const OPERATOR: &str = "operator";
/// Each password is stored in a file of the same name.
pub(super) const PASSWORD: &str = "first-password";
pub(super) const NEW_PASSWORD: &str = "second-password";
pub(super) const CA_FILE: &str = "security/ca.pem";
/// A part of the only record of each topic.
pub(super) const RECORD_TEXT: &str = "confidential";

const NODE_CONFIG_FILE: &str = "security/node-1/server.properties";
const NODE_KEY_FILE: &str = "security/node-1/node.pem";
const OPERATOR_CONFIG_FILE: &str = "operator.properties";
const AUDIT_FILE: &str = "audit.log";

/// The topics. Each has a SQL stream, whose name ends with `_s`. Users may read those whose names start with `open`.
#[derive(Clone, Copy)]
pub(super) enum Topic {
    Open,
    Denied,
    /// Readable until [`super::Rule::Revocation`] is tried.
    Revoked,
    /// Read only by [`super::Rule::PasswordChange`].
    Idle,
}

impl fmt::Display for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Topic::Open => "open",
            Topic::Denied => "denied",
            Topic::Revoked => "open_revoked",
            Topic::Idle => "open_idle",
        })
    }
}

pub(super) struct Cluster {
    pub(super) node: ChildProcess,
    pub(super) id: String,
    pub(super) psql: PathBuf,
    binary: PathBuf,
    dir: PathBuf,
    port_numbers: Vec<(Port, u16)>,
    metrics_address: String,
    /// The generated password of `admin`, whom the node's config restricts to certificates.
    admin_password: String,
}

impl Cluster {
    pub(super) fn start(context: &ScenarioContext<'_>) -> Result<Cluster, TestError> {
        if context.harness.target == BrokerKind::Kafka {
            return Err(TestError::Skipped(
                "Apache Kafka has no services".to_owned(),
            ));
        }

        let psql = external_tools::psql_binary()?;
        let binary = thalweg_binary(context)?;
        let thalweg = |arguments| thalweg_command(&binary, &context.dir, arguments);

        let created = run(&mut thalweg("security init -o json"), CLIENT_DEADLINE)?;
        let created: Value = serde_json::from_slice(&created.stdout)
            .map_err(std::io::Error::from)
            .context("parsing the output of `security init`")?;
        let admin_password =
            std::fs::read_to_string(context.path("security/clients/admin/password"))?;

        let port_numbers: Vec<_> = Port::all()
            .map(|port| (port, context.reserve_port()))
            .collect();
        let internal_port = context.reserve_port();
        let metrics_address = reserve_address(context)?;

        let mut server = thalweg("server --config");
        server.arg(NODE_CONFIG_FILE);

        let generated = std::fs::read_to_string(context.path(NODE_CONFIG_FILE))?;
        let others = other_configs(&generated, &metrics_address);
        let listeners = listener_configs(&port_numbers, internal_port, context.reserve_port());
        for config in listeners.into_iter().chain(others) {
            server.args(["--set", &config]);
        }

        let node = ChildProcess::start(&mut server, &context.path("node.log"))?;
        node.await_ready()?;

        let cluster = Cluster {
            node,
            id: created["cluster_id"]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
            psql,
            binary,
            dir: context.dir.clone(),
            port_numbers,
            metrics_address,
            admin_password: admin_password.trim().to_owned(),
        };
        cluster.create_operator(internal_port)?;
        cluster.create_topics()?;
        Ok(cluster)
    }

    /// Creates the first user with a usable password, as the node's own user.
    fn create_operator(&self, internal_port: u16) -> Result<(), TestError> {
        for password in [PASSWORD, NEW_PASSWORD] {
            std::fs::write(self.path(password), password)?;
        }

        let key_store = format!("ssl.keystore.type=PEM\nssl.keystore.location={NODE_KEY_FILE}\n");
        let node_config = kafka_config(Transport::Tls, Login::None) + &key_store;
        std::fs::write(self.path("node.properties"), node_config)?;

        let mut create = self.thalweg(&format!(
            "user create {OPERATOR} --password-file {PASSWORD} -b localhost:{internal_port} \
             --command-config node.properties"
        ));
        run(&mut create, CLIENT_DEADLINE)?;

        let login = Login::Password {
            user: OPERATOR,
            password: PASSWORD,
        };
        let config = kafka_config(Transport::Tls, login);
        Ok(std::fs::write(self.path(OPERATOR_CONFIG_FILE), config)?)
    }

    fn create_topics(&self) -> Result<(), TestError> {
        let mut sql = self.as_operator("sql");
        for topic in [Topic::Open, Topic::Denied, Topic::Revoked, Topic::Idle] {
            let options = format!("KAFKA_TOPIC = '{topic}', FORMAT = 'JSON', PARTITIONS = 1");
            let create = format!("CREATE STREAM {topic}_s (v STRING) WITH ({options})");
            let insert = format!("INSERT INTO {topic}_s VALUES ('{RECORD_TEXT}')");

            sql.args(["-e", &create, "-e", &insert]);
        }
        run(&mut sql, CLIENT_DEADLINE)?;

        // Without DESCRIBE, some ports would report a denied topic as unknown.
        self.administer("acl allow * describe --topic *")
    }

    pub(super) fn stop(self) -> Result<(), TestError> {
        self.node.stop()
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    pub(super) fn port_number(&self, port: Port) -> u16 {
        let found = self.port_numbers.iter().find(|(other, _)| *other == port);
        found.expect("the node serves every port").1
    }

    pub(super) fn certificate_only_login(&self) -> Login<'_> {
        Login::Password {
            user: "admin",
            password: &self.admin_password,
        }
    }

    /// Returns a `thalweg` command. The arguments are separated by spaces.
    pub(super) fn thalweg(&self, arguments: &str) -> Command {
        thalweg_command(&self.binary, &self.dir, arguments)
    }

    /// Runs a `thalweg` command as the super user.
    pub(super) fn administer(&self, arguments: &str) -> Result<(), TestError> {
        run(&mut self.as_operator(arguments), CLIENT_DEADLINE).map(drop)
    }

    /// Returns the command of a standalone service. `name` is unique among them.
    pub(super) fn standalone_command(&self, arguments: &str, port: u16, name: &str) -> Command {
        let address = format!("{SERVER_ADDRESS}:{port}");
        let arguments = arguments
            .replace("{address}", &address)
            .replace("{name}", name);

        self.as_operator(&format!("{arguments} --tls-key {NODE_KEY_FILE}"))
    }

    fn as_operator(&self, arguments: &str) -> Command {
        let port = self.port_number(Port::Kafka);

        self.thalweg(&format!(
            "{arguments} -b localhost:{port} --command-config {OPERATOR_CONFIG_FILE}"
        ))
    }

    /// Returns the sum of the node's samples whose lines contain all of `words`.
    pub(super) fn metric(&self, words: &[&str]) -> Result<f64, TestError> {
        let (_, text) = http_get(&self.metrics_address, "/metrics")?;
        Ok(sum_samples(&text, words))
    }

    /// Waits until a line of the audit log contains all of `words`.
    pub(super) fn await_audit_line(&self, words: &[&str]) -> Result<(), TestError> {
        let path = self.path(AUDIT_FILE);
        let has_words = |line: &str| words.iter().all(|word| line.contains(word));
        let mut searched_bytes = 0;

        poll_until(
            CLIENT_DEADLINE,
            || format!("the audit log has no line with {words:?}"),
            || {
                let bytes = std::fs::metadata(&path)?.len();
                if std::mem::replace(&mut searched_bytes, bytes) == bytes {
                    return Ok(None);
                }

                let text = std::fs::read_to_string(&path)?;
                Ok(text.lines().any(has_words).then_some(()))
            },
        )
    }
}

fn thalweg_command(binary: &Path, dir: &Path, arguments: &str) -> Command {
    let mut command = Command::new(binary);
    command.args(arguments.split(' ')).current_dir(dir);
    command
}

/// Moves every port from its default number to a reserved one.
fn listener_configs(ports: &[(Port, u16)], internal: u16, controller: u16) -> Vec<String> {
    let mut configs = vec![format!(
        "controller.quorum.bootstrap.servers=localhost:{controller}"
    )];

    for (port, number) in ports {
        let row = port.row();
        let Some(config) = row.config else {
            let listeners = |host: &str| {
                format!(
                    "CLIENT://{host}:{number},CONTROLLER://{host}:{controller},INTERNAL://{host}:{internal}"
                )
            };
            configs.push(format!("listeners={}", listeners(SERVER_ADDRESS)));
            configs.push(format!("advertised.listeners={}", listeners("localhost")));
            continue;
        };

        let scheme = match row.protocol {
            Protocol::Http => "https://",
            Protocol::Kafka | Protocol::Postgres => "",
        };
        configs.push(format!("{config}={scheme}{SERVER_ADDRESS}:{number}"));
    }

    configs
}

/// Returns the other changes to the `generated` config.
fn other_configs(generated: &str, metrics_address: &str) -> [String; 6] {
    let add_user = |config: &str, user: &str| {
        let line = generated.lines().find(|line| line.starts_with(config));
        format!(
            "{};User:{user}",
            line.expect("`security init` sets this config")
        )
    };

    [
        add_user("super.users=", OPERATOR),
        add_user("thalweg.certificate.only.users=", "admin"),
        format!("thalweg.metrics.listen={metrics_address}"),
        format!("thalweg.audit.log={AUDIT_FILE}"),
        // The allowed fetches show when a request is in progress.
        "thalweg.audit.log.allowed=all".to_owned(),
        "group.initial.rebalance.delay.ms=0".to_owned(),
    ]
}
