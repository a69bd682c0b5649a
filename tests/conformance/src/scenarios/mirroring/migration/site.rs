//! A cluster of the migration, with TLS, SCRAM, an authorizer and a schema registry.
//!
//! The applications and the mirror log in at the SASL_SSL listener. The operator uses the PLAINTEXT listener.

use crate::scenarios::cli_commands::thalweg_binary;
use crate::scenarios::guide::mirroring::{self as guide, PASSWORD};
use crate::scenarios::metrics::reserve_address;
use crate::scenarios::mirroring::cluster::{Cluster, KafkaRelease, retry};
use crate::scenarios::mirroring::python_client::PythonClient;
use crate::scenarios::mirroring::security::with_authorizer;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, run};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::net::TcpStream;
use std::process::Command;

pub(super) struct Site<'a> {
    cluster: Cluster<'a>,
    tls_port: u16,
    registry_address: String,
    /// The schema registry of a Kafka cluster. Thalweg's is part of the node.
    _registry: Option<ChildProcess>,
}

/// Creates the certificates of both clusters, and the file `password` with the password of all users.
pub(super) fn create_secrets(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let mut command = Command::new(thalweg_binary(context)?);
    command.args(["security", "init", "--host", "localhost", "--dir"]);
    run(command.arg(secrets_dir(context)), CLIENT_DEADLINE)?;

    std::fs::write(context.path("password"), PASSWORD).context("password")
}

fn secrets_dir(context: &ScenarioContext<'_>) -> String {
    context.path("secrets").display().to_string()
}

impl<'a> Site<'a> {
    pub(super) fn kafka(context: &'a ScenarioContext<'a>) -> Result<Site<'a>, TestError> {
        let tls_port = context.reserve_port();
        let secrets = secrets_dir(context);

        let cluster = Cluster::start(context, Some(KafkaRelease::V3_9), 1, |config| {
            guide::with_tls_listener(with_authorizer(config), &secrets, tls_port).with_config(
                "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config",
                "org.apache.kafka.common.security.scram.ScramLoginModule required;",
            )
        })?;

        let registry_address = reserve_address(context)?;
        let arguments = ["schema-registry", "--listen", &registry_address];
        let mut command = cluster.cli.build_command(&arguments);
        let registry = ChildProcess::start(&mut command, &context.path("registry.log"))?;
        retry(|| TcpStream::connect(&registry_address).context("connecting to the registry"))?;

        Ok(Site {
            cluster,
            tls_port,
            registry_address,
            _registry: Some(registry),
        })
    }

    /// Starts a node that can run the guide's mirror of a secured source.
    pub(super) fn thalweg(context: &'a ScenarioContext<'a>) -> Result<Site<'a>, TestError> {
        let tls_port = context.reserve_port();
        let secrets = secrets_dir(context);
        let registry_address = reserve_address(context)?;
        let provider_settings = guide::prepare_secured_mirror(context, &secrets)?;

        let cluster = Cluster::start(context, None, 1, |mut config| {
            for (name, value) in &provider_settings {
                config = config.with_config(name, value);
            }

            // The registry checks a password by logging in at the TLS listener.
            guide::with_tls_listener(with_authorizer(config), &secrets, tls_port)
                .with_config("ssl.truststore.type", "PEM")
                .with_config("ssl.truststore.location", &format!("{secrets}/ca.pem"))
                .with_args(&["--schema-registry", &registry_address])
        })?;

        Ok(Site {
            cluster,
            tls_port,
            registry_address,
            _registry: None,
        })
    }

    pub(super) fn secure_address(&self) -> String {
        format!("localhost:{}", self.tls_port)
    }

    /// Runs `thalweg` with the arguments in `line`, and returns its output. `operator.log` records the session.
    pub(super) fn run(&self, line: &str) -> Result<String, TestError> {
        let context = self.cluster.context;
        let arguments: Vec<&str> = line.split(' ').collect();

        let mut command = self.cluster.cli.build_command(&arguments);
        let output = run(command.current_dir(&context.dir), CLIENT_DEADLINE)?;
        let text = output.stdout_text();

        let mut options = File::options();
        let mut log = options
            .create(true)
            .append(true)
            .open(context.path("operator.log"))?;
        writeln!(log, "$ thalweg {line}\n{text}{}", output.stderr)?;

        Ok(text)
    }

    /// Returns a group's committed offset in each partition.
    pub(super) fn committed_offsets(
        &self,
        group: &str,
    ) -> Result<BTreeMap<String, i64>, TestError> {
        let output = self.run(&format!("group describe {group} --output json"))?;
        let described: Value = serde_json::from_str(&output).unwrap_or_default();

        let mut offsets = BTreeMap::new();
        for row in described["offsets"].as_array().into_iter().flatten() {
            if let Some(offset) = row["committed"].as_i64() {
                offsets.insert(format!("{}-{}", row["topic"], row["partition"]), offset);
            }
        }

        ensure(!offsets.is_empty(), || {
            format!("group {group} has no offsets: {output}")
        })?;
        Ok(offsets)
    }

    /// Starts an application as `user`.
    pub(super) fn start_client(
        &self,
        user: &str,
        role: &str,
        arguments: &[&str],
    ) -> Result<PythonClient, TestError> {
        let secrets = secrets_dir(self.cluster.context);
        let config = json!({
            "bootstrap.servers": self.secure_address(),
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": format!("{secrets}/ca.pem"),
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": user,
            "sasl.password": PASSWORD,
            "registry": {
                "url": format!("http://{}", self.registry_address),
                "basic.auth.user.info": format!("{user}:{PASSWORD}"),
            },
        });

        PythonClient::start(&self.cluster, role, &config, arguments)
    }
}
