//! The configuration files with which a user's clients log in with a password: one for each family of clients.

use super::certificate_authority::CA_CERT_FILE;
use super::files::{
    self, absolute_path, create_private_dir, escape_property, write_secret, write_world_readable,
};
use super::replacement::Replacement;
use auth::{Mechanism, ScramHash};
use cli_common::output::Failure;
use config::Properties;
use regex::{Captures, Regex};
use std::path::Path;

/// The file for `thalweg` and for Java clients.
pub(super) const JAVA_FILE: &str = "client.properties";
pub(crate) const PASSWORD_FILE: &str = "password";
/// The key under which [`JAVA_FILE`] stores the PostgreSQL addresses, so that the files of further users get them too.
const POSTGRES_KEY: &str = "thalweg.postgres.servers";

/// How clients reach a cluster.
pub(crate) struct ClientSettings {
    pub(super) bootstrap: String,
    pub(super) uses_tls: bool,
    /// The trusted certificates; `None` for those of the operating system.
    pub(super) ca_pem: Option<String>,
    pub(super) verifies_hostname: bool,
    /// The comma-separated addresses of the PostgreSQL ports.
    pub(super) postgres: Option<String>,
    /// The comma-separated URLs of the schema registry.
    pub(super) schema_registry: Option<String>,
}

impl ClientSettings {
    /// Takes the settings from another user's client config.
    ///
    /// # Errors
    /// Fails if that config does not use SASL, or if its truststore is not a readable PEM file.
    pub(crate) fn from_client_config(
        config: &Properties,
        bootstrap: String,
    ) -> Result<ClientSettings, Failure> {
        let protocol = non_blank(config, "security.protocol")
            .unwrap_or("PLAINTEXT")
            .to_ascii_uppercase();
        if !protocol.starts_with("SASL_") {
            return Err(Failure::msg(format!(
                "--client-files copies the settings of this connection, but a {protocol} listener accepts no \
                 passwords: connect to a SASL listener with --command-config"
            )));
        }

        let uses_tls = protocol == "SASL_SSL";
        let ca_pem = match read_truststore(config)? {
            Some(pem) if uses_tls => Some(certificates_only(&pem)),
            _ => None,
        };
        // As in Kafka, hostname verification is on by default, and an empty value disables it.
        let verifies_hostname = config
            .get("ssl.endpoint.identification.algorithm")
            .is_none_or(|name| !name.trim().is_empty());

        // A user's password is sent only to a registry that uses TLS.
        let schema_registry = non_blank(config, "schema.registry.url")
            .filter(|urls| config::list_items(urls).all(|url| url.starts_with("https://")));

        Ok(ClientSettings {
            bootstrap,
            uses_tls,
            ca_pem,
            verifies_hostname,
            postgres: non_blank(config, POSTGRES_KEY).map(str::to_owned),
            schema_registry: schema_registry.map(str::to_owned),
        })
    }

    /// Writes a user's files to `dir`. `hashes` are the mechanisms for which the user has credentials.
    ///
    /// # Errors
    /// Fails if a file exists or cannot be written, or if a file format cannot hold the name or password.
    pub(crate) fn write(
        &self,
        dir: &Path,
        user: &str,
        password: &str,
        hashes: &[ScramHash],
    ) -> Result<(), Failure> {
        if !fits_in_files(user) || !fits_in_files(password) {
            return Err(Failure::msg(
                "client files cannot hold a name or password with surrounding spaces, control characters or `${`",
            ));
        }

        create_private_dir(dir)?;
        let ca_path = absolute_path(&dir.join(CA_CERT_FILE))?;
        if let Some(pem) = &self.ca_pem {
            write_world_readable(&ca_path, pem)?;
        }

        let login = Login {
            user,
            password,
            ca_path: self.ca_pem.as_ref().map(|_| ca_path.display().to_string()),
        };
        let strongest_hash = hashes.iter().copied().max().unwrap_or(ScramHash::Sha512);
        let mechanism = Mechanism::Scram(strongest_hash);

        write_secret(&dir.join(PASSWORD_FILE), &format!("{password}\n"))?;
        write_secret(&dir.join(JAVA_FILE), &self.java(&login, mechanism))?;
        write_secret(
            &dir.join("librdkafka.conf"),
            &self.librdkafka(&login, mechanism),
        )?;
        write_secret(&dir.join("curlrc"), &curl(&login))?;

        // PLAIN sends the password itself, so this file is written only for TLS.
        if self.uses_tls {
            let note = "# Uses PLAIN, because librdkafka before 2.6.1 cannot use SCRAM with Kafka 4 or Thalweg.\n\
                        # The nodes need thalweg.sasl.plain.scram.enable=true.\n";
            write_secret(
                &dir.join("kcat.conf"),
                &format!("{note}{}", self.librdkafka(&login, Mechanism::Plain)),
            )?;
        }

        // PostgreSQL clients support only SCRAM-SHA-256.
        if let Some(addresses) = &self.postgres
            && hashes.contains(&ScramHash::Sha256)
        {
            write_secret(&dir.join("pg_service.conf"), &self.psql(&login, addresses))?;
        }
        Ok(())
    }

    fn common_lines(&self, mechanism: Mechanism) -> Vec<String> {
        let protocol = if self.uses_tls {
            "SASL_SSL"
        } else {
            "SASL_PLAINTEXT"
        };

        vec![
            format!("bootstrap.servers={}", self.bootstrap),
            format!("security.protocol={protocol}"),
            format!("sasl.mechanism={}", mechanism.name()),
        ]
    }

    /// Returns the file for Java clients. It embeds the certificates, so it works wherever it is copied.
    fn java(&self, login: &Login<'_>, mechanism: Mechanism) -> String {
        let mut lines = self.common_lines(mechanism);
        lines.push(format!(
            "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username={} password={};",
            escape_property(&quote(login.user)),
            escape_property(&quote(login.password))
        ));

        lines.extend(self.java_truststore(""));

        if let Some(urls) = &self.schema_registry {
            let user_info = escape_property(&format!("{}:{}", login.user, login.password));
            lines.push(format!(
                "schema.registry.url={urls}\nbasic.auth.credentials.source=USER_INFO"
            ));
            lines.push(format!("basic.auth.user.info={user_info}"));
            lines.extend(self.java_truststore("schema.registry."));
        }

        if !self.verifies_hostname {
            lines.push("ssl.endpoint.identification.algorithm=".to_owned());
        }
        if let Some(addresses) = &self.postgres {
            lines.push(format!("{POSTGRES_KEY}={addresses}"));
        }

        lines.join("\n") + "\n"
    }

    /// Returns the Java properties that embed the trusted certificates, if there are any. Their names start with
    /// `prefix`.
    fn java_truststore(&self, prefix: &str) -> Option<String> {
        let pem = pem_property_value(self.ca_pem.as_deref()?);
        Some(format!(
            "{prefix}ssl.truststore.type=PEM\n{prefix}ssl.truststore.certificates={pem}"
        ))
    }

    fn librdkafka(&self, login: &Login<'_>, mechanism: Mechanism) -> String {
        let mut lines = self.common_lines(mechanism);
        lines.extend([
            format!("sasl.username={}", login.user),
            format!("sasl.password={}", login.password),
        ]);

        if let Some(path) = &login.ca_path {
            lines.push(format!("ssl.ca.location={path}"));
        }
        if self.uses_tls {
            let algorithm = if self.verifies_hostname {
                "https"
            } else {
                "none"
            };
            lines.push(format!("ssl.endpoint.identification.algorithm={algorithm}"));
        }

        // A node on localhost binds 127.0.0.1. librdkafka would try ::1 too, and log an error.
        let is_localhost = self
            .bootstrap
            .split(',')
            .all(|address| address.starts_with("localhost:"));
        if is_localhost {
            lines.push("broker.address.family=v4".to_owned());
        }

        lines.join("\n") + "\n"
    }

    /// Returns a libpq connection service file that defines the service `thalweg`.
    fn psql(&self, login: &Login<'_>, addresses: &str) -> String {
        let mut hosts = Vec::new();
        let mut ports = Vec::new();
        for address in config::list_items(addresses) {
            if let Some((host, port)) = address.rsplit_once(':') {
                hosts.push(host.trim_matches(['[', ']']));
                ports.push(port);
            }
        }

        let mut lines = vec![
            format!(
                "[thalweg]\nhost={}\nport={}\ndbname=thalweg",
                hosts.join(","),
                ports.join(",")
            ),
            format!("user={}\npassword={}", login.user, login.password),
        ];

        if self.uses_tls {
            let mode = if self.verifies_hostname {
                "verify-full"
            } else {
                "verify-ca"
            };
            let root_certificates = login.ca_path.as_deref().unwrap_or("system");
            lines.push(format!("sslmode={mode}"));
            lines.push(format!("sslrootcert={root_certificates}"));
        }

        lines.join("\n") + "\n"
    }
}

/// Returns a config's value without surrounding spaces, unless nothing remains.
fn non_blank<'c>(config: &'c Properties, name: &str) -> Option<&'c str> {
    config
        .get(name)
        .map(str::trim)
        .filter(|value| !value.is_empty())
}

/// Returns the PEM text of a client config's truststore, if it has one. Fails if that is a file of another type.
fn read_truststore(config: &Properties) -> Result<Option<String>, Failure> {
    if let Some(pem) = non_blank(config, "ssl.truststore.certificates") {
        return Ok(Some(pem.to_owned()));
    }
    let Some(path) = non_blank(config, "ssl.truststore.location") else {
        return Ok(None);
    };

    let store_type = non_blank(config, "ssl.truststore.type").unwrap_or_default();
    if !store_type.eq_ignore_ascii_case("PEM") {
        return Err(Failure::msg(format!(
            "--client-files needs a PEM truststore, because kcat and psql read no other format: convert \
             {path} and set ssl.truststore.type=PEM"
        )));
    }

    files::read(Path::new(path)).map(Some)
}

/// Returns whether the formats of all client files can hold a user name or password.
fn fits_in_files(text: &str) -> bool {
    text.trim() == text && !text.contains(char::is_control) && !text.contains("${")
}

/// Adds the client files under [`files::CLIENTS_DIR`] to `replacement`, with `trusted_pem` as their CA certificates.
/// Leaves out users who do not trust `ca_pem`, because their files are for another cluster.
pub(super) fn replace_trusted_certificates(
    ca_pem: &str,
    trusted_pem: &str,
    replacement: &mut Replacement<'_>,
) -> Result<(), Failure> {
    let dir = replacement.dir;

    for user in files::list(&dir.join(files::CLIENTS_DIR))? {
        let user_dir = Path::new(files::CLIENTS_DIR).join(user);
        let ca_file = user_dir.join(CA_CERT_FILE);
        let trusts_cluster =
            dir.join(&ca_file).exists() && files::read(&dir.join(&ca_file))?.contains(ca_pem);
        if !trusts_cluster {
            continue;
        }

        replacement.write(ca_file, trusted_pem);

        let java_file = user_dir.join(JAVA_FILE);
        if dir.join(&java_file).exists() {
            let text = files::read(&dir.join(&java_file))?;
            replacement.write(java_file, &with_truststore(&text, trusted_pem));
        }
    }

    Ok(())
}

/// Returns a Java client config with `trusted_pem` as the value of each truststore property that it has.
fn with_truststore(java_config: &str, trusted_pem: &str) -> String {
    // Matches a property with its continuation lines. Group 1 is its name and the `=`.
    let property =
        Regex::new(r"(?m)^((?:schema\.registry\.)?ssl\.truststore\.certificates=)(?:.*\\\n)*.*")
            .expect("the pattern is valid");
    let value = pem_property_value(trusted_pem);

    let replaced = property.replace_all(java_config, |groups: &Captures<'_>| {
        format!("{}{value}", &groups[1])
    });
    replaced.into_owned()
}

/// Formats PEM text as the value of a Java property, on continuation lines.
fn pem_property_value(pem: &str) -> String {
    Vec::from_iter(pem.lines()).join("\\n\\\n  ")
}

struct Login<'a> {
    user: &'a str,
    password: &'a str,
    ca_path: Option<String>,
}

fn curl(login: &Login<'_>) -> String {
    let trust = login
        .ca_path
        .as_deref()
        .map(|path| format!("cacert = {}\n", quote(path)))
        .unwrap_or_default();
    format!(
        "user = {}\n{trust}",
        quote(&format!("{}:{}", login.user, login.password))
    )
}

/// Quotes a string for JAAS or curl.
fn quote(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Returns the certificates in `pem` with one line for each run of base64. A truststore can be a file that also holds a
/// private key, which must not reach another user.
fn certificates_only(pem: &str) -> String {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";

    let mut certificates = String::new();
    for section in pem.split(BEGIN).skip(1) {
        let Some((body, _)) = section.split_once(END) else {
            continue;
        };

        let mut lines = vec![BEGIN];
        lines.extend(body.split_whitespace());
        lines.push(END);
        certificates += &lines.join("\n");
        certificates.push('\n');
    }

    certificates
}
