//! The client of each protocol: `thalweg`, curl and psql.

use super::Target;
use super::cluster::{CA_FILE, Topic};
use super::table::Request;
use conformance::error::{ErrorContext, TestError};
use std::process::Command;

/// The address of the node and of the standalone services.
pub(super) const SERVER_ADDRESS: &str = "127.0.0.1";
pub(super) const HTTP_CLIENT_ADDRESS: &str = "127.0.0.2";

#[derive(Clone, Copy)]
pub(super) enum Protocol {
    Kafka,
    Http,
    Postgres,
}

#[derive(Clone, Copy)]
pub(super) enum Transport {
    Tls,
    Plaintext,
}

#[derive(Clone, Copy)]
pub(super) enum Login<'a> {
    None,
    Password { user: &'a str, password: &'a str },
}

impl Protocol {
    /// Returns the address that requests come from. Only curl can choose one.
    pub(super) fn client_address(self) -> &'static str {
        match self {
            Protocol::Http => HTTP_CLIENT_ADDRESS,
            Protocol::Kafka | Protocol::Postgres => SERVER_ADDRESS,
        }
    }

    /// Returns a part of what the client prints if it is rejected for not using TLS.
    pub(super) fn tls_required(self) -> &'static str {
        match self {
            Protocol::Kafka => "was closed",
            Protocol::Http => "status 000",
            Protocol::Postgres => "this server requires TLS",
        }
    }

    /// Returns a part of what the client prints if it is rejected for having no credentials.
    pub(super) fn login_required(self) -> &'static str {
        match self {
            Protocol::Kafka => "was closed",
            Protocol::Http => "status 401",
            Protocol::Postgres => "no password supplied",
        }
    }

    /// Returns a part of what the client prints if its credentials are rejected.
    pub(super) fn login_failed(self) -> &'static str {
        match self {
            Protocol::Kafka => "Authentication failed",
            Protocol::Http => "status 401",
            Protocol::Postgres => "password authentication failed",
        }
    }
}

impl Target<'_> {
    /// Returns the command that sends `request` for `topic` to this port.
    pub(super) fn command(
        &self,
        transport: Transport,
        login: Login<'_>,
        request: Request,
        topic: Topic,
    ) -> Result<Command, TestError> {
        let fill = |text: &str| {
            text.replace("{topic}", &topic.to_string())
                .replace("{cluster}", &self.cluster.id)
        };
        let text = fill(request.text);

        let mut command = match self.row.protocol {
            Protocol::Kafka => self.kafka_command(transport, login, &text)?,
            Protocol::Http => self.curl_command(transport, login, &text),
            Protocol::Postgres => self.psql_command(transport, login, &text),
        };
        if let Some(body) = request.body {
            command.args(["--json", &fill(body)]);
        }

        command.current_dir(self.cluster.path(""));
        Ok(command)
    }

    fn kafka_command(
        &self,
        transport: Transport,
        login: Login<'_>,
        arguments: &str,
    ) -> Result<Command, TestError> {
        let file = format!("{}.properties", self.user);
        std::fs::write(self.cluster.path(&file), kafka_config(transport, login)).context(&file)?;

        let mut command = self.cluster.thalweg(arguments);
        command.args(["-b", &format!("localhost:{}", self.port_number)]);
        command.args(["--command-config", &file]);
        Ok(command)
    }

    fn curl_command(&self, transport: Transport, login: Login<'_>, path: &str) -> Command {
        let scheme = match transport {
            Transport::Tls => "https",
            Transport::Plaintext => "http",
        };

        let mut command = Command::new("curl");
        command.args(["--silent", "--show-error", "--no-buffer", "--ipv4"]);
        command.args(["--interface", HTTP_CLIENT_ADDRESS, "--cacert", CA_FILE]);
        command.args(["--write-out", "\nstatus %{http_code}\n"]);
        command.arg(format!("{scheme}://localhost:{}{path}", self.port_number));

        if let Login::Password { user, password } = login {
            command.args(["--user", &format!("{user}:{password}")]);
        }
        command
    }

    fn psql_command(&self, transport: Transport, login: Login<'_>, statement: &str) -> Command {
        let ssl_mode = match transport {
            Transport::Tls => "verify-full",
            Transport::Plaintext => "disable",
        };

        let mut command = Command::new(&self.cluster.psql);
        command.args(["-XAt", "--no-password", "-c", statement]);
        command.arg(format!(
            "host=localhost hostaddr={SERVER_ADDRESS} port={} sslmode={ssl_mode} sslrootcert={CA_FILE}",
            self.port_number
        ));

        if let Login::Password { user, password } = login {
            command.env("PGUSER", user).env("PGPASSWORD", password);
        }
        command
    }
}

/// Returns the contents of a Kafka client's config file.
pub(super) fn kafka_config(transport: Transport, login: Login<'_>) -> String {
    let protocol = match transport {
        Transport::Tls => "SSL",
        Transport::Plaintext => "PLAINTEXT",
    };
    let trust_store = format!("ssl.truststore.type=PEM\nssl.truststore.location={CA_FILE}\n");

    match login {
        Login::None => format!("{trust_store}security.protocol={protocol}\n"),
        Login::Password { user, password } => format!(
            "{trust_store}security.protocol=SASL_{protocol}\nsasl.mechanism=SCRAM-SHA-256\n\
             sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
             username=\"{user}\" password=\"{password}\";\n"
        ),
    }
}
