//! `thalweg console`: the web page of any Kafka cluster. In a node of our own it is an option of `thalweg server`.

mod answers;

use crate::cmd::schema_registry::start_console;
use crate::cmd::server::on_a_signal_or;
use crate::examples::examples;
use crate::notify::{READY, notify};
use crate::options::{Connection, HttpOptions, LogOptions};
use crate::output::{Failure, line};
pub(crate) use answers::Answers;
use auth::Secret;
use clap::Args;
use console::{Masks, Oidc, Settings};
use network::{TlsClient, TlsSettings};
use schema_registry::Cluster;
use std::path::PathBuf;
use std::sync::Arc;
use telemetry::LogLevels;

#[derive(Args)]
#[command(after_help = examples!(
    "thalweg console --bootstrap-server 127.0.0.1:9092 --listen 127.0.0.1:8080",
    "thalweg console --console-read-only --console-hide 'customers:value.email'",
))]
pub(crate) struct Console {
    /// Where browsers ask, with https:// before it for TLS; port 0 takes a free one
    #[arg(long, short, value_name = "HOST:PORT", default_value = "127.0.0.1:8080")]
    listen: String,
    #[command(flatten)]
    http: HttpOptions,
    #[command(flatten)]
    choices: ConsoleOptions,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    log: LogOptions,
}

/// The operator's choices for all users of a console.
#[derive(Args, Clone, Default)]
pub(crate) struct ConsoleOptions {
    /// Let nobody change anything in the console, whatever he may do elsewhere
    #[arg(long)]
    console_read_only: bool,
    /// Show a field of records to nobody in the console, such as customers:value.email, orders-*:key or t:header.user;
    /// may be repeated
    #[arg(long, value_name = "TOPIC:FIELD", value_parser = rule)]
    console_hide: Vec<String>,
    /// Let users log in to the console at this identity provider, whose tokens the brokers take: its issuer's URL
    #[arg(long, value_name = "URL", requires = "console_oidc_client")]
    console_oidc: Option<String>,
    /// The console's client id there
    #[arg(long, value_name = "ID", requires = "console_oidc")]
    console_oidc_client: Option<String>,
    /// A file with the secret of that client, if it has one
    #[arg(long, value_name = "FILE", requires = "console_oidc")]
    console_oidc_secret: Option<PathBuf>,
    /// Scopes to ask for beside openid
    #[arg(long, value_name = "SCOPES", requires = "console_oidc", default_value = "")]
    console_oidc_scope: String,
    /// A PEM file with the authority that has signed the provider's certificate [default: those that everybody trusts]
    #[arg(long, value_name = "FILE", requires = "console_oidc")]
    console_oidc_ca: Option<PathBuf>,
    /// The console's address as browsers know it, when another server stands before it, such as https://kafka.example
    #[arg(long, value_name = "URL")]
    console_url: Option<String>,
}

fn rule(text: &str) -> Result<String, String> {
    Masks::default().add(text).map(|()| text.to_owned())
}

impl ConsoleOptions {
    pub(crate) fn settings(&self) -> Result<Settings, Failure> {
        let mut masks = Masks::default();
        self.console_hide.iter().try_for_each(|rule| masks.add(rule)).map_err(Failure::said)?;
        let (is_read_only, oidc, url) = (self.console_read_only, self.oidc()?, self.console_url.clone());
        Ok(Settings { is_read_only, masks, oidc, url, ..Settings::default() })
    }

    fn oidc(&self) -> Result<Option<Arc<Oidc>>, Failure> {
        let Some((issuer, client)) = self.console_oidc.as_ref().zip(self.console_oidc_client.as_ref()) else {
            return Ok(None);
        };
        let secret = self.console_oidc_secret.as_ref().map(|path| {
            let cannot = |error| Failure::said(format_args!("--console-oidc-secret {}: {error}", path.display()));
            std::fs::read_to_string(path).map_err(cannot)
        });
        let trusted = |name: &str| match name {
            "ssl.truststore.type" => self.console_oidc_ca.as_ref().map(|_| "PEM".to_owned()),
            "ssl.truststore.location" => self.console_oidc_ca.as_ref().map(|path| path.display().to_string()),
            _ => None,
        };
        let tls = TlsSettings::read(&trusted).and_then(TlsClient::new);
        Ok(Some(Arc::new(Oidc {
            issuer: issuer.clone(),
            client: client.clone(),
            secret: Secret::new(secret.transpose()?.unwrap_or_default().trim()),
            scope: self.console_oidc_scope.clone(),
            tls: tls.map_err(|why| Failure::said(why.replace("ssl.truststore.location", "--console-oidc-ca")))?,
        })))
    }
}

pub(crate) fn run(command: &Console) -> Result<(), Failure> {
    command.log.init(LogLevels::default());
    let cluster = Cluster { bootstrap: command.connection.bootstrap()?, security: command.connection.security()? };
    let entrance = command.connection.entrance(&command.http)?;
    let console = start_console(&command.listen, cluster, entrance, command.choices.settings()?)?;
    on_a_signal_or(|| {}, async {
        notify(READY);
        line(format_args!("ready {}", console.url()))?;
        std::future::pending().await
    })?
    .unwrap_or(Ok(()))
}
