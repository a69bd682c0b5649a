//! Options shared by several commands.

use crate::output::Failure;
pub use crate::output::OutputFormat;
use crate::profiles::Profiles;
use crate::properties::{load_properties, resolve_placeholders};
use crate::units::{SettingError, UnitError, parse_millis};
use auth::Mechanism;
use clap::Args;
use client::{Client, ClientOptions};
use config::Properties;
use http_server::{Listener, ListenerLimits, ListenerOptions};
use network::ClientSecurity;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use supervisor::{AnonymousAccess, ClusterAccess, KafkaEndpoint, LoginSettings};
use telemetry::{LogFormat, LogLevels};
use tokio::time::{Duration, Instant, sleep};

/// Default command timeout.
const DEFAULT_COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// The longest command timeout, which keeps deadlines from overflowing.
const MAX_COMMAND_TIMEOUT: Duration = Duration::from_secs(366 * 24 * 60 * 60);

/// The pause between two attempts to reach a cluster that is still starting.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// The default address of a local node.
const DEFAULT_BOOTSTRAP: &str = "127.0.0.1:9092";

/// Command-line options of an HTTP service, such as the REST proxy, that runs on its own instead of as part of a node.
#[derive(Args, Clone)]
pub struct HttpOptions {
    /// A PEM file with this service's key and certificate, for --listen https://HOST:PORT
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// Allow unauthenticated access to the port from other machines, or to the service's own Kafka credentials
    #[arg(long)]
    insecure_listener: bool,
    /// The maximum number of concurrent requests from one IP address
    #[arg(long, value_name = "COUNT", default_value_t = ListenerLimits::default().max_connections_per_address)]
    max_connections_per_ip: usize,
}

impl HttpOptions {
    /// Like [`ConnectionArgs::service_access`], but for the cluster at `bootstrap` with the client config `settings`.
    #[must_use]
    pub fn cluster_access(&self, bootstrap: &str, settings: &Properties) -> ClusterAccess {
        let service = KafkaEndpoint {
            bootstrap: plain_addresses(bootstrap),
            properties: settings
                .iter()
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        };

        let logins = user_login_mechanism(settings).map(|mechanism| LoginSettings {
            endpoint: service.clone(),
            mechanisms: vec![mechanism.name().to_owned()],
        });
        let anonymous = if logins.is_some() {
            AnonymousAccess::Rejected
        } else {
            AnonymousAccess::Trusted
        };

        let tls = self.tls_key.as_ref().map(|path| {
            [
                ("ssl.keystore.type".to_owned(), "PEM".to_owned()),
                (
                    "ssl.keystore.location".to_owned(),
                    path.display().to_string(),
                ),
            ]
            .into()
        });

        ClusterAccess {
            service,
            anonymous,
            logins,
            acts_for_users: false,
            tls,
        }
    }

    /// Returns the listener options for an HTTP service, such as the REST proxy, that runs on its own instead of as
    /// part of a node.
    pub fn listener_options(
        &self,
        address: &str,
        access: &ClusterAccess,
    ) -> Result<ListenerOptions, Failure> {
        if self.tls_key.is_some() && !address.starts_with("https://") {
            return Err(Failure::msg(format!(
                "--tls-key is given, but --listen {address} does not use TLS: write https://HOST:PORT"
            )));
        }

        let tls = access.tls_server().map_err(|error| {
            // `cluster_access` passed `--tls-key` as this config. Name the option that the user has typed.
            let message = error.to_string();
            Failure::msg(message.replace("ssl.keystore.location", "--tls-key"))
        })?;

        Ok(ListenerOptions {
            tls,
            has_authentication: access.logins.is_some(),
            protocol_protects_passwords: false,
            allow_unauthenticated_remote: self.insecure_listener,
            limits: ListenerLimits {
                max_connections_per_address: self.max_connections_per_ip,
                ..ListenerLimits::default()
            },
        })
    }

    /// Opens the listener of an HTTP service, such as the REST proxy, that runs on its own instead of as part of a
    /// node.
    pub fn listen(&self, address: &str, access: &ClusterAccess) -> Result<Listener, Failure> {
        self.check_credentials_are_guarded(access)?;

        Ok(Listener::open(
            address,
            &self.listener_options(address, access)?,
        )?)
    }

    /// Fails if a service would lend its Kafka credentials to clients that do not log in, unless the operator allows it.
    pub fn check_credentials_are_guarded(&self, access: &ClusterAccess) -> Result<(), Failure> {
        let lends_credentials = access.service.has_credentials() && access.logins.is_none();
        if lends_credentials && !self.insecure_listener {
            return Err(Failure::msg(
                "users cannot log in to this service with a certificate or a Kerberos ticket, so every user of this \
                 machine would have the permissions of the client config. Use a client config with a password or a \
                 token, or accept this with --insecure-listener",
            ));
        }
        Ok(())
    }
}

/// Returns the SASL mechanism of a client config, if the users of a service can log in with it too.
fn user_login_mechanism(settings: &Properties) -> Option<Mechanism> {
    let protocol = settings.get("security.protocol")?.to_ascii_uppercase();
    if !protocol.starts_with("SASL_") {
        return None;
    }

    match Mechanism::parse(settings.get("sasl.mechanism")?.trim()) {
        // Like a certificate, a Kerberos ticket identifies only the service itself: its users cannot pass theirs on.
        Ok(Mechanism::Gssapi) | Err(_) => None,
        Ok(mechanism) => Some(mechanism),
    }
}

/// The `--output` option of a command that does not connect to a cluster.
#[derive(Args, Clone, Copy)]
pub struct OutputArgs {
    /// Output format
    #[arg(long, short, value_enum, default_value_t = OutputFormat::Text)]
    pub output: OutputFormat,
}

/// Options of every command that connects to a cluster.
#[derive(Args, Clone)]
pub struct ConnectionArgs {
    /// Bootstrap brokers, as comma-separated HOST:PORT pairs [default: 127.0.0.1:9092] [env: THALWEG_BOOTSTRAP]
    #[arg(
        long,
        short = 'b',
        aliases = ["bootstrap-server", "bootstrap-servers", "brokers", "broker-list"],
        value_name = "HOST:PORT",
        global = true
    )]
    bootstrap: Option<String>,
    /// The profile to connect with; see `thalweg profile` [default: the current profile] [env: THALWEG_PROFILE]
    #[arg(long, short = 'X', value_name = "NAME", global = true)]
    profile: Option<String>,
    /// Client config file, as for Kafka's tools: security.protocol, ssl.*, sasl.*, bootstrap.servers [env:
    /// THALWEG_COMMAND_CONFIG]
    #[arg(long, value_name = "FILE", aliases = ["consumer.config", "producer.config"], global = true)]
    command_config: Option<PathBuf>,
    /// Output format
    #[arg(long, short, value_enum, default_value_t = OutputFormat::Text, global = true)]
    pub output: OutputFormat,
    /// Timeout, such as 90s or 5m; a plain number is in seconds [default: 30s]
    #[arg(long, value_name = "DURATION", global = true, value_parser = parse_timeout)]
    timeout: Option<Duration>,
    /// Log more to stderr: -v for retries, -vv for everything
    #[arg(long, short, action = clap::ArgAction::Count, global = true)]
    pub verbose: u8,
}

impl ConnectionArgs {
    /// Returns the command's timeout.
    pub fn timeout(&self) -> Duration {
        self.explicit_timeout().unwrap_or(DEFAULT_COMMAND_TIMEOUT)
    }

    /// Returns the timeout only if the user specified one.
    pub fn explicit_timeout(&self) -> Option<Duration> {
        self.timeout
    }

    /// Returns the name of the selected profile: `--profile`, `THALWEG_PROFILE` or the current profile, in that order.
    ///
    /// If the user gave bootstrap addresses, only `--profile` counts, so that a profile's credentials are never sent to
    /// another cluster by accident.
    pub fn profile_name(&self) -> Result<Option<String>, Failure> {
        let has_bootstrap =
            self.bootstrap.is_some() || non_empty_env_var("THALWEG_BOOTSTRAP").is_some();
        if self.profile.is_some() || has_bootstrap {
            return Ok(self.profile.clone());
        }

        if let Some(name) = non_empty_env_var("THALWEG_PROFILE") {
            return Ok(Some(name));
        }

        match Profiles::locate() {
            Some(profiles) => profiles.current(),
            None => Ok(None),
        }
    }

    fn load_profile(&self) -> Result<Properties, Failure> {
        let Some(name) = self.profile_name()? else {
            return Ok(Properties::default());
        };
        resolve_placeholders(
            &Profiles::require()?.load(&name)?,
            &format!("profile {name}"),
        )
    }

    /// Loads the client config from `--command-config`, `--profile`, `THALWEG_COMMAND_CONFIG` or the selected profile,
    /// in that order.
    pub fn load_client_config(&self) -> Result<Properties, Failure> {
        let Some(file) = self.client_config_file() else {
            return self.load_profile();
        };

        resolve_placeholders(&load_properties(&file)?, &file.display().to_string())
    }

    /// Returns the client config file that takes the place of a profile's settings, if there is one.
    fn client_config_file(&self) -> Option<PathBuf> {
        if self.command_config.is_some() || self.profile.is_some() {
            return self.command_config.clone();
        }
        non_empty_env_var("THALWEG_COMMAND_CONFIG").map(PathBuf::from)
    }

    /// Loads the client config for the schema registry at `url`. As with bootstrap addresses, only `--profile` applies
    /// a profile to a registry other than its own, so that its credentials are not sent there by accident.
    pub fn load_registry_config(&self, url: Option<&str>) -> Result<Properties, Failure> {
        let settings = self.load_client_config()?;

        let is_explicit = self.profile.is_some()
            || self.command_config.is_some()
            || non_empty_env_var("THALWEG_COMMAND_CONFIG").is_some();
        let is_other_registry = match (url, settings.get("schema.registry.url")) {
            (Some(url), Some(configured)) => {
                url.trim_end_matches('/') != configured.trim_end_matches('/')
            }
            _ => false,
        };
        if is_other_registry && !is_explicit {
            return Ok(Properties::default());
        }

        Ok(settings)
    }

    /// Returns the command-line arguments that make a child process with the same environment connect in the same way.
    #[must_use]
    pub fn to_args(&self) -> Vec<OsString> {
        let mut args = Vec::new();

        if let Some(bootstrap) = &self.bootstrap {
            args.extend(["--bootstrap".into(), bootstrap.into()]);
        }
        if let Some(profile) = &self.profile {
            args.extend(["--profile".into(), profile.into()]);
        }
        if let Some(file) = &self.command_config {
            args.extend(["--command-config".into(), file.into()]);
        }
        if let Some(timeout) = self.timeout {
            let timeout = format!("{}ms", timeout.as_millis());
            args.extend(["--timeout".into(), timeout.into()]);
        }

        args
    }

    /// Returns the TLS and authentication settings.
    pub fn client_security(&self) -> Result<Option<Arc<ClientSecurity>>, Failure> {
        let settings = self.load_client_config()?;
        let security = ClientSecurity::read(&|name| settings.get(name).map(str::to_owned));
        security.map_err(|reason| Failure::msg(format!("invalid client configuration: {reason}")))
    }

    /// Returns the settings with which an HTTP service, such as the REST proxy, connects to this cluster when it does
    /// not run as part of a node. If the cluster uses SASL, the service's users log in with their own credentials.
    pub fn service_access(&self, http: &HttpOptions) -> Result<ClusterAccess, Failure> {
        Ok(http.cluster_access(&self.bootstrap_servers()?, &self.load_client_config()?))
    }

    /// Returns the bootstrap addresses that the user selected, or else those of a local node.
    pub fn bootstrap_servers(&self) -> Result<String, Failure> {
        let selected = self.selected_bootstrap_servers()?;
        Ok(plain_addresses(
            selected.as_deref().unwrap_or(DEFAULT_BOOTSTRAP),
        ))
    }

    /// Returns the bootstrap addresses from `--bootstrap`, `--profile`, `--command-config`, `THALWEG_BOOTSTRAP`,
    /// `THALWEG_COMMAND_CONFIG` or the selected profile, in that order.
    ///
    /// A client config file is combined with a profile's addresses only if `--profile` asks for it. Otherwise a file
    /// that was meant for one cluster would send its credentials, and the command, to another.
    pub fn selected_bootstrap_servers(&self) -> Result<Option<String>, Failure> {
        if self.bootstrap.is_some() {
            return Ok(self.bootstrap.clone());
        }

        if self.profile.is_none() {
            let from_config = configured_bootstrap(&self.load_client_config()?);
            let from_env = non_empty_env_var("THALWEG_BOOTSTRAP");
            // `THALWEG_BOOTSTRAP` overrides a file from `THALWEG_COMMAND_CONFIG`, but not one from the command line.
            let addresses = if self.command_config.is_some() {
                from_config.or(from_env)
            } else {
                from_env.or(from_config)
            };
            if addresses.is_some() {
                return Ok(addresses);
            }

            if let Some(file) = self.client_config_file()
                && let Some(name) = self.profile_name()?
            {
                return Err(Failure::msg(format!(
                    "{} has no bootstrap.servers; add it, use -b, or use the address of profile {name} with \
                     --profile {name}",
                    file.display()
                )));
            }
        }

        let from_profile = configured_bootstrap(&self.load_profile()?);
        if let Some(name) = self.profile_name()?
            && from_profile.is_none()
        {
            return Err(Failure::msg(format!(
                "profile {name} has no bootstrap.servers; add it, or use -b"
            )));
        }

        Ok(from_profile)
    }

    /// Connects to the cluster that the arguments select.
    pub async fn connect(&self) -> Result<Client, Failure> {
        self.connect_by(Instant::now()).await
    }

    /// Works like [`ConnectionArgs::connect`], but tries again until `deadline` while no bootstrap broker responds.
    pub async fn connect_by(&self, deadline: Instant) -> Result<Client, Failure> {
        let mut options = client_options(&self.load_client_config()?, self.explicit_timeout())?;
        options.channel.security = self.client_security()?;
        let is_plaintext = options.channel.security.is_none();
        let servers = self.bootstrap_servers()?;

        let connected = loop {
            match Client::connect(&servers, options.clone()).await {
                Err(client::Error::Unreachable { .. }) if Instant::now() < deadline => {
                    sleep(RECONNECT_DELAY).await
                }
                result => break result,
            }
        };

        connected.map_err(|error| match &error {
// A listener that expects a TLS or SASL handshake closes the connection without giving a reason.
client::Error::Unreachable { was_closed: true, .. } if is_plaintext => {
let hint = "If the listener requires TLS or a login, pass a client config with --command-config or \
                            --profile";
Failure::msg(format!("{error}. {hint}"))
}
_ => error.into(),
})
    }
}

/// Returns bootstrap addresses without spaces and listener names, for code that connects to each of them.
fn plain_addresses(bootstrap: &str) -> String {
    client::bootstrap_addresses(bootstrap)
        .collect::<Vec<_>>()
        .join(",")
}

fn configured_bootstrap(settings: &Properties) -> Option<String> {
    settings.get("bootstrap.servers").map(str::to_owned)
}

/// Reads the client ID, timeouts and socket buffer sizes from a client config. A `--timeout` takes precedence over its
/// timeouts.
fn client_options(
    settings: &Properties,
    explicit_timeout: Option<Duration>,
) -> Result<ClientOptions, Failure> {
    let api_timeout = duration_config(settings, "default.api.timeout.ms")?;
    let connect_timeout = duration_config(settings, "socket.connection.setup.timeout.ms")?;
    let request_timeout = duration_config(settings, "request.timeout.ms")?;

    let defaults = network::ChannelOptions::default();
    let api_timeout = explicit_timeout
        .or(api_timeout)
        .unwrap_or(DEFAULT_COMMAND_TIMEOUT);
    let connect_timeout = connect_timeout.unwrap_or(defaults.connect_timeout);
    let request_timeout = explicit_timeout.or(request_timeout).unwrap_or(api_timeout);

    let channel = network::ChannelOptions {
        client_id: settings
            .get("client.id")
            .unwrap_or("thalweg-cli")
            .to_owned(),
        connect_timeout: connect_timeout.min(api_timeout),
        request_timeout,
        send_buffer_bytes: buffer_size_config(settings, "send.buffer.bytes")?,
        receive_buffer_bytes: buffer_size_config(settings, "receive.buffer.bytes")?,
        ..defaults
    };
    Ok(ClientOptions {
        channel,
        api_timeout,
    })
}

/// Reads a config that holds a positive number of milliseconds.
fn duration_config(settings: &Properties, name: &str) -> Result<Option<Duration>, Failure> {
    let Some(text) = settings.get(name) else {
        return Ok(None);
    };

    let millis = parse_positive(name, text.trim())?;
    Ok(Some(Duration::from_millis(millis.into())))
}

/// Reads the size of a socket buffer. Returns `None` for -1, which selects the OS default.
fn buffer_size_config(settings: &Properties, name: &str) -> Result<Option<usize>, Failure> {
    match settings.get(name).map(str::trim) {
        None | Some("-1") => Ok(None),
        Some(text) => Ok(Some(parse_positive(name, text)? as usize)),
    }
}

fn parse_positive(name: &str, text: &str) -> Result<u32, Failure> {
    match text.parse() {
        Ok(number @ 1..) => Ok(number),
        _ => Err(Failure::msg(format!(
            "invalid client configuration: {name} is {text}: expected a positive number"
        ))),
    }
}

/// Returns an environment variable if it is set and non-empty.
fn non_empty_env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Logging options of every command that runs a node.
#[derive(Args, Clone)]
pub struct LogOptions {
    /// Log level on stderr: off, error, warn, info, debug or trace, optionally per logger (info,thalweg_server=debug)
    /// [default: info; warn for a demo]
    #[arg(long, env = "THALWEG_LOG", value_name = "LEVEL[,LOGGER=LEVEL]")]
    log_level: Option<LogLevels>,
    /// Log format
    #[arg(long, value_enum, default_value_t = OutputFormat::Text)]
    log_format: OutputFormat,
}

impl LogOptions {
    /// Returns the command-line arguments that give a child process the same log level and format as this process. Uses
    /// `default` as the level if the user did not set one.
    #[must_use]
    pub fn to_args(&self, default: &LogLevels) -> [OsString; 2] {
        let format = if self.log_format == OutputFormat::Json {
            "json"
        } else {
            "text"
        };
        let levels = self.log_level.as_ref().unwrap_or(default);
        [
            format!("--log-level={levels}").into(),
            format!("--log-format={format}").into(),
        ]
    }

    /// Initializes logging. Uses `otherwise` as the log level if the user did not set one.
    pub fn init(&self, otherwise: LogLevels) {
        let format = match self.log_format {
            OutputFormat::Text => LogFormat::Text,
            OutputFormat::Json => LogFormat::Json,
        };
        telemetry::init_logs(format, self.log_level.as_ref().unwrap_or(&otherwise));
    }
}

/// Parses a timeout such as `90s` or `5m`. A plain number is in seconds.
pub fn parse_timeout(text: &str) -> Result<Duration, UnitError> {
    let timeout = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => Duration::from_millis(parse_millis(text)?),
    };
    if timeout.is_zero() || timeout > MAX_COMMAND_TIMEOUT {
        return Err(UnitError::TimeoutOutOfRange);
    }
    Ok(timeout)
}

/// Parses `NAME=VALUE`.
pub fn parse_name_value(text: &str) -> Result<(String, String), SettingError> {
    match text.split_once('=') {
        Some((name, value)) if !name.trim().is_empty() => {
            Ok((name.trim().to_owned(), value.to_owned()))
        }
        _ => Err(SettingError::NotNameValue(text.to_owned())),
    }
}

/// Parses a feature level, `NAME=LEVEL`.
pub fn parse_feature_level(text: &str) -> Result<(String, i16), SettingError> {
    let (name, level) = parse_name_value(text)?;
    let level = level
        .trim()
        .parse()
        .map_err(|_| SettingError::InvalidFeatureLevel(text.to_owned()))?;
    Ok((name, level))
}

#[cfg(test)]
mod tests {
    use super::{Duration, HttpOptions, Properties, client_options};

    #[test]
    fn service_lends_its_credentials_without_a_login_only_on_request() {
        let certificate = "security.protocol=SSL\nssl.keystore.location=key.pem";

        for (config, insecure_listener, is_allowed) in [
            (certificate, false, false),
            (certificate, true, true),
            (
                "security.protocol=SASL_SSL\nsasl.mechanism=GSSAPI",
                false,
                false,
            ),
            (
                "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN",
                false,
                true,
            ),
            ("security.protocol=SSL", false, true),
        ] {
            let http = HttpOptions {
                tls_key: None,
                insecure_listener,
                max_connections_per_ip: 1,
            };
            let access = http.cluster_access("127.0.0.1:1", &Properties::parse(config));

            let listener = http.listen("127.0.0.1:0", &access);
            assert_eq!(listener.is_ok(), is_allowed, "{config}");
        }
    }

    #[test]
    fn client_config_sets_timeouts_and_buffers_unless_timeout_is_given() {
        let settings = Properties::parse(
            "request.timeout.ms=90000\nsend.buffer.bytes=-1\nreceive.buffer.bytes=4096\nclient.id=billing",
        );
        let channel = |timeout| {
            client_options(&settings, timeout)
                .expect("the config should be valid")
                .channel
        };
        assert_eq!(channel(None).client_id, "billing");
        assert_eq!(channel(None).request_timeout, Duration::from_secs(90));
        assert_eq!(
            (
                channel(None).send_buffer_bytes,
                channel(None).receive_buffer_bytes
            ),
            (None, Some(4096))
        );
        assert_eq!(
            channel(Some(Duration::from_secs(1))).request_timeout,
            Duration::from_secs(1)
        );
        assert!(client_options(&Properties::parse("request.timeout.ms=soon"), None).is_err());
    }
}
