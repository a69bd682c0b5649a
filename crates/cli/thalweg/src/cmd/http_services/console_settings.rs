//! The console's settings: `thalweg.console.*` in `server.properties`, and the flags that set them.

use auth::{Mechanism, Secret};
use clap::Args;
use cli_common::output::Failure;
use config::Properties;
use console::{ConnectWorkers, MaskingRules, OidcConfig, OidcTokenKind, Settings};
use network::{TlsClient, TlsSettings};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use supervisor::ClusterAccess;

#[derive(Args, Clone, Default)]
pub(crate) struct ConsoleOptions {
    /// Reject all changes in the console, whatever the ACLs allow
    #[arg(long)]
    console_read_only: bool,
    /// Hide a record field in the console, such as customers:value.email, orders-*:key or t:header.user; may be
    /// repeated
    #[arg(long, value_name = "TOPIC:FIELD")]
    console_hide: Vec<String>,
    /// The issuer URL of an OpenID Connect provider for console logins; the brokers must accept its tokens
    #[arg(long, value_name = "URL", requires = "console_oidc_client")]
    console_oidc: Option<String>,
    /// The console's client ID at the OpenID Connect provider
    #[arg(long, value_name = "ID", requires = "console_oidc")]
    console_oidc_client: Option<String>,
    /// A file with the OpenID Connect client secret; not needed for a public client
    #[arg(long, value_name = "FILE", requires = "console_oidc")]
    console_oidc_secret: Option<PathBuf>,
    /// Scopes to request in addition to openid
    #[arg(long, value_name = "SCOPES", requires = "console_oidc")]
    console_oidc_scope: Option<String>,
    /// The provider's token with which users authenticate to the brokers [default: access, if that token is a JWT]
    #[arg(long, value_name = "KIND", requires = "console_oidc", value_parser = ["access", "id"])]
    console_oidc_token: Option<String>,
    /// A PEM file with the CA of the provider's certificate [default: the system's CAs]
    #[arg(long, value_name = "FILE", requires = "console_oidc")]
    console_oidc_ca: Option<String>,
    /// The console's public URL if a proxy is in front of it, such as https://kafka.example
    #[arg(long, value_name = "URL")]
    console_url: Option<String>,
    /// The REST URLs of the Kafka Connect workers to manage in the console, comma-separated, such as
    /// http://connect:8083
    #[arg(long, value_name = "URL")]
    console_connect: Option<String>,
    /// A file with USER:PASSWORD for basic authentication to Kafka Connect
    #[arg(long, value_name = "FILE", requires = "console_connect")]
    console_connect_credentials: Option<PathBuf>,
    /// A PEM file with the CA of the Connect workers' certificates [default: the system's CAs]
    #[arg(long, value_name = "FILE", requires = "console_connect")]
    console_connect_ca: Option<String>,
}

impl ConsoleOptions {
    /// Copies the console flags that were given into `properties`. Fields from `--console-hide` are added to any hidden
    /// fields that `properties` already lists.
    pub(crate) fn apply(&self, properties: &mut Properties) -> Result<(), Failure> {
        let oidc_secret = read_secret(self.console_oidc_secret.as_deref())?;
        let connect_credentials = read_secret(self.console_connect_credentials.as_deref())?;

        let configured =
            config::list_items(properties.get("thalweg.console.hide").unwrap_or_default());
        let hidden: Vec<&str> = configured
            .chain(self.console_hide.iter().map(String::as_str))
            .collect();

        let flags = [
            (
                "read.only",
                self.console_read_only.then(|| "true".to_owned()),
            ),
            ("hide", (!hidden.is_empty()).then(|| hidden.join(","))),
            ("oidc.issuer", self.console_oidc.clone()),
            ("oidc.client.id", self.console_oidc_client.clone()),
            ("oidc.client.secret", oidc_secret),
            ("oidc.scope", self.console_oidc_scope.clone()),
            ("oidc.token", self.console_oidc_token.clone()),
            ("oidc.ca.file", self.console_oidc_ca.clone()),
            ("url", self.console_url.clone()),
            ("connect.urls", self.console_connect.clone()),
            ("connect.basic.auth.user.info", connect_credentials),
            ("connect.ca.file", self.console_connect_ca.clone()),
        ];
        for (name, value) in flags {
            if let Some(value) = value {
                properties.set(format!("thalweg.console.{name}"), value);
            }
        }
        Ok(())
    }
}

/// Reads the secret in a file, if one is given.
fn read_secret(path: Option<&Path>) -> Result<Option<String>, Failure> {
    let Some(path) = path else {
        return Ok(None);
    };

    match std::fs::File::open(path).and_then(text_file::read_to_string) {
        Ok(secret) => Ok(Some(secret.trim().to_owned())),
        Err(error) => Err(Failure::msg(format_args!(
            "cannot read the secret in {}: {error}",
            path.display()
        ))),
    }
}

/// Reads and validates the console's settings. `config` looks up a config by its name.
pub(crate) fn read_console_settings<'c>(
    config: &dyn Fn(&str) -> Option<&'c str>,
    access: &ClusterAccess,
) -> Result<Settings, Failure> {
    let value =
        |name: &str| config(&format!("thalweg.console.{name}")).filter(|value| !value.is_empty());

    let masks = parse_masking_rules(value("hide"))?;
    let oidc = read_oidc_config(&value, access)?;
    let read_only = value("read.only")
        .unwrap_or("false")
        .trim()
        .to_ascii_lowercase();
    let Ok(is_read_only) = read_only.parse() else {
        return Err(Failure::msg(
            "thalweg.console.read.only must be true or false",
        ));
    };
    let audit_log_path = config("thalweg.audit.log").filter(|path| !path.is_empty());

    Ok(Settings {
        is_read_only,
        masks,
        audit_log_path: audit_log_path.map(PathBuf::from),
        node_id: config("node.id").and_then(|id| id.trim().parse().ok()),
        sql: None,
        oidc: oidc.map(Arc::new),
        url: value("url").map(str::to_owned),
        connect: read_connect_workers(&value)?.map(Arc::new),
        cluster_name: None,
    })
}

/// Parses the value of `thalweg.console.hide`.
pub(crate) fn parse_masking_rules(list: Option<&str>) -> Result<MaskingRules, Failure> {
    let mut masks = MaskingRules::default();
    for rule in config::list_items(list.unwrap_or_default()) {
        masks.add(rule).map_err(|error| {
            Failure::msg(format!("thalweg.console.hide (--console-hide): {error}"))
        })?;
    }
    Ok(masks)
}

/// Reads `thalweg.console.oidc.*`. `value` looks up a config by the part of its name after `thalweg.console.`.
fn read_oidc_config<'c>(
    value: &dyn Fn(&str) -> Option<&'c str>,
    access: &ClusterAccess,
) -> Result<Option<OidcConfig>, Failure> {
    let (issuer, client) = match (value("oidc.issuer"), value("oidc.client.id")) {
        (None, None) => return Ok(None),
        (Some(issuer), Some(client)) => (issuer, client),
        _ => {
            return Err(Failure::msg(
                "set both thalweg.console.oidc.issuer and thalweg.console.oidc.client.id",
            ));
        }
    };
    require_oauth(access)?;

    let token_kind = match value("oidc.token").map(str::trim) {
        None | Some("access") => OidcTokenKind::Access,
        Some("id") => OidcTokenKind::Id,
        Some(_) => {
            return Err(Failure::msg(
                "thalweg.console.oidc.token must be access or id",
            ));
        }
    };

    let tls = tls_client(value("oidc.ca.file"), "thalweg.console.oidc.ca.file")?;
    Ok(Some(OidcConfig {
        issuer: issuer.to_owned(),
        client: client.to_owned(),
        client_secret: Secret::new(value("oidc.client.secret").unwrap_or_default()),
        scope: value("oidc.scope").unwrap_or_default().to_owned(),
        token_kind,
        tls: Arc::new(tls),
    }))
}

/// Reads `thalweg.console.connect.*`. `value` looks up a config by the part of its name after `thalweg.console.`.
fn read_connect_workers<'c>(
    value: &dyn Fn(&str) -> Option<&'c str>,
) -> Result<Option<ConnectWorkers>, Failure> {
    let urls: Vec<&str> = config::list_items(value("connect.urls").unwrap_or_default()).collect();
    let user_info = value("connect.basic.auth.user.info");
    let ca_file = value("connect.ca.file");
    if urls.is_empty() && user_info.is_none() && ca_file.is_none() {
        return Ok(None);
    }

    let needs_tls = ca_file.is_some() || urls.iter().any(|url| url.starts_with("https://"));
    let tls = if needs_tls {
        Some(tls_client(ca_file, "thalweg.console.connect.ca.file")?)
    } else {
        None
    };

    let workers = ConnectWorkers::new(&urls, user_info, tls);
    workers.map(Some).map_err(|reason| {
        Failure::msg(format!(
            "--console-connect (thalweg.console.connect.urls): {reason}"
        ))
    })
}

fn require_oauth(access: &ClusterAccess) -> Result<(), Failure> {
    let mut mechanisms = access.logins.iter().flat_map(|logins| &logins.mechanisms);
    if mechanisms.any(|name| name == Mechanism::OauthBearer.name()) {
        return Ok(());
    }
    Err(Failure::msg(
        "--console-oidc: the brokers would not accept the provider's tokens. Configure a listener with \
         sasl.enabled.mechanisms=OAUTHBEARER, and pass `thalweg console` a --command-config with \
         sasl.mechanism=OAUTHBEARER",
    ))
}

/// Creates a TLS client that trusts the CA in `ca_file`. Errors name that file as `config_name`.
fn tls_client(ca_file: Option<&str>, config_name: &str) -> Result<TlsClient, Failure> {
    let trust_store = |name: &str| match name {
        "ssl.truststore.type" => ca_file.map(|_| "PEM".to_owned()),
        "ssl.truststore.location" => ca_file.map(str::to_owned),
        _ => None,
    };

    let tls = TlsSettings::from_configs(&trust_store).and_then(TlsClient::new);
    tls.map_err(|error| {
        Failure::msg(
            error
                .to_string()
                .replace("ssl.truststore.location", config_name),
        )
    })
}
