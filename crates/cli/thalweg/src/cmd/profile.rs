//! `thalweg profile`: manages the named client configurations of [`cli_common::profiles`].

use crate::redaction::client_config_value;
use clap::{Args, Subcommand};
use cli_common::examples;
use cli_common::options::{OutputArgs, OutputFormat, parse_name_value};
use cli_common::output::{self, Failure, print_result};
use cli_common::profiles::Profiles;
use cli_common::properties::load_properties;
use config::Properties;
use network::ClientSecurity;
use schema_registry::RegistryClient;
use serde_json::{Map, Value, json};
use std::path::PathBuf;
use types::ConfigError;

const BOOTSTRAP_SERVERS: &str = "bootstrap.servers";
const SCHEMA_REGISTRY_URL: &str = "schema.registry.url";

#[derive(Subcommand)]
pub(crate) enum ProfileCommand {
    /// Save a cluster's addresses and client config under a name
    #[command(after_help = examples!(
        "thalweg profile create local -b localhost:9092",
        "thalweg profile create prod -b kafka-1:9093 --schema-registry https://registry:8081",
    ))]
    Create(CreateArgs),
    /// List profiles
    #[command(alias = "ls", after_help = examples!("thalweg profile list"))]
    List(OutputArgs),
    /// Select the profile that commands use by default
    #[command(after_help = examples!("thalweg profile use local", "thalweg profile use --none"))]
    Use {
        /// The profile
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Use no profile by default
        #[arg(long, conflicts_with = "name")]
        none: bool,
        #[command(flatten)]
        format: OutputArgs,
    },
    /// Show a profile's settings, without its secrets
    #[command(aliases = ["describe", "print"], after_help = examples!("thalweg profile show prod"))]
    Show {
        /// The profile [default: the current profile]
        name: Option<String>,
        #[command(flatten)]
        format: OutputArgs,
    },
    /// Delete a profile
    #[command(alias = "rm", after_help = examples!("thalweg profile delete prod"))]
    Delete {
        /// The profile
        name: String,
        #[command(flatten)]
        format: OutputArgs,
    },
}

#[derive(Args)]
pub(crate) struct CreateArgs {
    /// The profile's name
    name: String,
    /// Bootstrap brokers, as comma-separated HOST:PORT pairs [default: bootstrap.servers of --command-config]
    #[arg(long, short, aliases = ["bootstrap-server", "bootstrap-servers", "brokers"], value_name = "HOST:PORT")]
    bootstrap: Option<String>,
    /// Copy the settings of this client config file, such as security.protocol, ssl.* and sasl.*
    #[arg(long, value_name = "FILE")]
    command_config: Option<PathBuf>,
    /// Set a client config; may be repeated. Other users can see a command line, so put passwords in --command-config
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_name_value)]
    set: Vec<(String, String)>,
    /// The URL of the cluster's schema registry
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// Replace the profile if it exists
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    format: OutputArgs,
}

pub(crate) fn run(command: ProfileCommand) -> Result<(), Failure> {
    let profiles = Profiles::require()?;

    match command {
        ProfileCommand::Create(args) => create(&profiles, &args),
        ProfileCommand::List(format) => list(&profiles, format.output),
        ProfileCommand::Use { name, format, .. } => {
            select(&profiles, name.as_deref(), format.output)
        }
        ProfileCommand::Show { name, format } => {
            let Some(name) = name.or(profiles.current()?) else {
                return Err(Failure::msg(
                    "no profile is current; name one, or run `thalweg profile use NAME`",
                ));
            };
            show(&profiles, &name, format.output)
        }
        ProfileCommand::Delete { name, format } => {
            profiles.delete(&name)?;
            print_result(
                format.output,
                json!({"profile": name, "deleted": true}),
                format_args!("deleted profile {name}"),
            )
        }
    }
}

/// Selects the current profile, or none, and warns about the environment variables that override it.
fn select(profiles: &Profiles, name: Option<&str>, format: OutputFormat) -> Result<(), Failure> {
    profiles.set_current(name)?;

    for variable in [
        "THALWEG_BOOTSTRAP",
        "THALWEG_PROFILE",
        "THALWEG_COMMAND_CONFIG",
    ] {
        if std::env::var_os(variable).is_some_and(|value| !value.is_empty()) {
            output::print_warning(format_args!(
                "{variable} is set, and takes precedence over the current profile"
            ));
        }
    }

    let sentence = match name {
        Some(name) => format!("using profile {name}"),
        None => "no profile is current".to_owned(),
    };
    print_result(format, json!({"current": name}), sentence)
}

fn create(profiles: &Profiles, args: &CreateArgs) -> Result<(), Failure> {
    let name = &args.name;
    let path = profiles.path(name)?;
    if path.exists() && !args.replace {
        return Err(Failure::msg(format!(
            "profile {name} already exists; add --replace to overwrite it"
        )));
    }

    let settings = with_absolute_paths(&given_settings(args)?)?;
    validate(&settings)
        .map_err(|reason| Failure::msg(format!("cannot create profile {name}: {reason}")))?;
    profiles.save(name, &settings)?;

    print_result(
        args.format.output,
        json!({"profile": name, "created": true, "path": path.display().to_string()}),
        format_args!(
            "created profile {name}; select it with `--profile {name}` or `thalweg profile use {name}`"
        ),
    )
}

/// Returns the settings of `--command-config`, overridden by the other options.
fn given_settings(args: &CreateArgs) -> Result<Properties, Failure> {
    let mut settings = match &args.command_config {
        Some(file) => load_properties(file)?,
        None => Properties::default(),
    };

    for (name, value) in &args.set {
        settings.set(name, value);
    }
    if let Some(addresses) = &args.bootstrap {
        settings.set(BOOTSTRAP_SERVERS, addresses);
    }
    if let Some(url) = &args.schema_registry {
        settings.set(SCHEMA_REGISTRY_URL, url);
    }
    Ok(settings)
}

/// Makes the paths of key stores and trust stores absolute, so that the profile works in any directory.
fn with_absolute_paths(given: &Properties) -> Result<Properties, Failure> {
    let mut settings = given.clone();
    for (name, path) in given.iter() {
        let is_placeholder = path.starts_with("${");
        if !name.ends_with(".location") || is_placeholder {
            continue;
        }

        let path = std::path::absolute(path)
            .map_err(|error| Failure::msg(format!("invalid {name}: {error}")))?;
        settings.set(name, path.display().to_string());
    }
    Ok(settings)
}

fn validate(settings: &Properties) -> Result<(), InvalidProfile> {
    let settings = network::resolve_placeholders(settings)?;

    let addresses = settings
        .get(BOOTSTRAP_SERVERS)
        .ok_or(InvalidProfile::NoBootstrapServers)?;
    for address in addresses.split(',').map(str::trim) {
        let has_port = address
            .rsplit_once(':')
            .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        if !has_port {
            return Err(InvalidProfile::Address(address.to_owned()));
        }
    }

    let config = |name: &str| settings.get(name).map(str::to_owned);
    if let Some(url) = settings.get(SCHEMA_REGISTRY_URL) {
        RegistryClient::new(url, &config)?;
    }
    ClientSecurity::read(&config)?;
    Ok(())
}

/// The reason why no command could connect with a profile's settings.
#[derive(Debug, thiserror::Error)]
enum InvalidProfile {
    #[error(transparent)]
    Placeholder(#[from] config::ProviderError),
    #[error("it has no bootstrap servers; add -b HOST:PORT")]
    NoBootstrapServers,
    #[error("`{}` is not HOST:PORT", .0.escape_debug())]
    Address(String),
    #[error(transparent)]
    Config(#[from] ConfigError),
}

/// Prints each profile with its protocol and addresses, without any credentials in them.
fn list(profiles: &Profiles, format: OutputFormat) -> Result<(), Failure> {
    let names = profiles.names()?;
    let current = profiles.current()?;
    if names.is_empty() {
        output::print_empty_notice(
            format,
            "no profiles yet; create one with `thalweg profile create NAME -b HOST:PORT`",
        );
    }

    let mut rows = Vec::new();
    for name in names {
        let settings = profiles.load(&name)?;
        let redacted = |config: &str| Some(client_config_value(config, settings.get(config)?));
        let protocol = redacted("security.protocol").unwrap_or_else(|| "PLAINTEXT".to_owned());
        let bootstrap = redacted(BOOTSTRAP_SERVERS);
        let is_current = current.as_ref() == Some(&name);

        match format {
            OutputFormat::Json => output::print_json_line(&json!({
                "profile": name, "current": is_current, "bootstrap": bootstrap, "security_protocol": protocol,
                "schema_registry": redacted(SCHEMA_REGISTRY_URL),
            }))?,
            OutputFormat::Text => {
                let current = if is_current { "yes" } else { "no" };
                rows.push(vec![
                    name,
                    current.to_owned(),
                    protocol,
                    bootstrap.unwrap_or_else(|| "-".to_owned()),
                ]);
            }
        }
    }

    if rows.is_empty() {
        Ok(())
    } else {
        output::print_table(&["PROFILE", "CURRENT", "SECURITY", "BOOTSTRAP"], &rows)
    }
}

fn show(profiles: &Profiles, name: &str, format: OutputFormat) -> Result<(), Failure> {
    let settings = profiles.load(name)?;
    let path = profiles.path(name)?.display().to_string();
    let shown = settings
        .iter()
        .map(|(name, value)| (name.to_owned(), client_config_value(name, value)));

    if format == OutputFormat::Json {
        let settings: Map<String, Value> =
            shown.map(|(name, value)| (name, value.into())).collect();
        return output::print_json_line(
            &json!({"profile": name, "path": path, "settings": settings}),
        );
    }

    output::print_line(format_args!("profile {name}, stored in {path}"))?;
    let rows: Vec<_> = shown.map(|(name, value)| vec![name, value]).collect();
    output::print_table(&["NAME", "VALUE"], &rows)
}
