//! The clusters of a standalone console, each described by a client config that may also set `thalweg.console.*`.

use super::console_settings::{ConsoleOptions, read_console_settings};
use super::console_sql::ConsoleSqlExecutor;
use super::console_sql_server::SQL_SERVER_SETTING;
use crate::invalid_value::InvalidValue;
use cli_common::options::HttpOptions;
use cli_common::output::Failure;
use cli_common::profiles::Profiles;
use cli_common::properties::{load_properties, resolve_placeholders};
use config::Properties;
use console::{Cluster, Settings};
use std::path::Path;
use std::sync::Arc;
use supervisor::ClusterAccess;

/// One `--cluster NAME[=SOURCE]` option.
#[derive(Clone)]
pub(super) struct ClusterOption {
    pub(super) name: String,
    /// A profile, a client config file, or bootstrap addresses.
    source: String,
}

impl ClusterOption {
    pub(super) fn parse(text: &str) -> Result<ClusterOption, InvalidValue> {
        let (name, source) = text.split_once('=').unwrap_or((text, text));
        let is_legal = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if !name.starts_with(char::is_alphanumeric) || !name.chars().all(is_legal) {
            return Err(InvalidValue::ClusterName);
        }

        Ok(ClusterOption {
            name: name.to_owned(),
            source: source.to_owned(),
        })
    }

    /// Loads the cluster's settings. The environment and the current profile are not used, because their credentials
    /// may belong to another cluster.
    pub(super) fn load(
        &self,
        options: &ConsoleOptions,
        http: &HttpOptions,
    ) -> Result<(ClusterAccess, Cluster), Failure> {
        self.load_cluster(options, http).map_err(|error| {
            Failure::msg(format!("--cluster {}: {}", self.name, error.into_message()))
        })
    }

    fn load_cluster(
        &self,
        options: &ConsoleOptions,
        http: &HttpOptions,
    ) -> Result<(ClusterAccess, Cluster), Failure> {
        let config = resolve_placeholders(&self.client_config()?, &self.source)?;
        let Some(bootstrap) = config.get("bootstrap.servers") else {
            return Err(Failure::msg(format!(
                "{} has no bootstrap.servers",
                self.source
            )));
        };
        let access = http.cluster_access(bootstrap, &config);
        http.check_credentials_are_guarded(&access)?;

        let mut cluster = console_cluster(&access, &standalone_settings(&config, options)?)?;
        cluster.settings.cluster_name = Some(self.name.clone());
        Ok((access, cluster))
    }

    fn client_config(&self) -> Result<Properties, Failure> {
        if self.source.contains('/') || self.source.ends_with(".properties") {
            return load_properties(Path::new(&self.source));
        }
        if !self.source.contains(':') {
            return Profiles::require()?.load(&self.source);
        }

        let mut config = Properties::default();
        config.set("bootstrap.servers", &self.source);
        Ok(config)
    }
}

/// Returns the console's settings from a client config, overridden by the flags in `options`.
pub(super) fn standalone_settings(
    config: &Properties,
    options: &ConsoleOptions,
) -> Result<Properties, Failure> {
    let mut settings = Properties::default();
    for (name, value) in config.iter() {
        let is_console_setting = name.starts_with("thalweg.console.") || name == SQL_SERVER_SETTING;
        if !is_console_setting {
            continue;
        }

        // A misspelled name could leave a cluster writable or unmasked.
        let is_known =
            name == SQL_SERVER_SETTING || config::broker_rows().iter().any(|row| row.name == name);
        if !is_known || name == "thalweg.console.listen" {
            return Err(Failure::msg(format!(
                "{name} is not a setting of a console's cluster; see the console's guide"
            )));
        }
        settings.set(name, value);
    }

    options.apply(&mut settings)?;
    Ok(settings)
}

/// Builds what the console needs to serve one cluster.
pub(super) fn console_cluster(
    access: &ClusterAccess,
    settings: &Properties,
) -> Result<Cluster, Failure> {
    let sql = ConsoleSqlExecutor::new(access.clone(), settings);
    let settings = Settings {
        sql: Some(Arc::new(sql)),
        ..read_console_settings(&|name| settings.get(name), access)?
    };
    Ok(Cluster {
        connection: access.cluster()?,
        auth_config: access.auth_config()?,
        settings,
    })
}
