//! Named clusters: a small per-user file that maps names to bootstrap addresses.

use crate::output::Failure;
use config::Properties;
use std::path::PathBuf;

/// Suffix of the key that gives a cluster's client config file.
const COMMAND_CONFIG_SUFFIX: &str = ".command-config";

/// The cluster used when none is named.
const DEFAULT_CLUSTER_NAME: &str = "default";

/// The clusters that the user has named.
pub(crate) struct NamedClusters {
    /// The file's path, whether or not it exists.
    path: PathBuf,
    bootstrap_by_name: Properties,
}

impl NamedClusters {
    /// Reads `$XDG_CONFIG_HOME/thalweg/clusters`, or else `~/.config/thalweg/clusters`. A missing file is not an error.
    pub(crate) fn from_user_config() -> Result<NamedClusters, Failure> {
        let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let dir = set("XDG_CONFIG_HOME").or_else(|| Some(set("HOME")?.join(".config"))).unwrap_or_default();
        let path = dir.join("thalweg/clusters");
        match std::fs::read_to_string(&path) {
            Ok(text) => Ok(NamedClusters { path, bootstrap_by_name: Properties::parse(&text) }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                Ok(NamedClusters { path, bootstrap_by_name: Properties::default() })
            }
            Err(error) => Err(Failure::msg(format!("cannot read {}: {error}", path.display()))),
        }
    }

    /// Returns the bootstrap addresses of a named cluster.
    pub(crate) fn bootstrap_for(&self, name: &str) -> Result<String, Failure> {
        if let Some(addresses) = self.bootstrap_by_name.get(name) {
            return Ok(addresses.to_owned());
        }
        let names: Vec<&str> = self
            .bootstrap_by_name
            .iter()
            .map(|(name, _)| name)
            .filter(|name| !name.ends_with(COMMAND_CONFIG_SUFFIX))
            .collect();
        let known = match names.is_empty() {
            true => "names no clusters yet".to_owned(),
            false => format!("names {}", names.join(", ")),
        };
        let path = self.path.display();
        Err(Failure::msg(format!(
            "unknown cluster `{name}`: {path} {known}; to define it, add the line {name}=HOST:PORT,HOST:PORT"
        )))
    }

    /// Returns the bootstrap addresses of the default cluster.
    pub(crate) fn default_bootstrap(&self) -> Option<String> {
        self.bootstrap_by_name.get(DEFAULT_CLUSTER_NAME).map(str::to_owned)
    }

    /// Returns the path of a cluster's client config file, which the clusters file specifies as
    /// `NAME.command-config=FILE`. Uses the default cluster if `name` is `None`. A relative path is resolved against
    /// the directory that contains the clusters file.
    pub(crate) fn command_config_path(&self, name: Option<&str>) -> Option<PathBuf> {
        let file =
            self.bootstrap_by_name.get(&format!("{}{COMMAND_CONFIG_SUFFIX}", name.unwrap_or(DEFAULT_CLUSTER_NAME)))?;
        Some(self.path.parent().map_or_else(|| file.into(), |dir| dir.join(file)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_cluster_error_lists_the_known_clusters() {
        let clusters_from =
            |text: &str| NamedClusters { path: "/c".into(), bootstrap_by_name: Properties::parse(text) };
        let clusters = clusters_from("# mine\nprod = a:1,b:1\ntest=c:1\n");
        assert_eq!(clusters.bootstrap_for("prod").expect("the cluster should be found"), "a:1,b:1");
        let Err(Failure::Message(reason)) = clusters.bootstrap_for("prd") else {
            panic!("an unknown cluster should be an error")
        };
        assert!(reason.contains("names prod, test") && reason.contains("prd=HOST:PORT"), "{reason}");
        let secured = clusters_from("a.b=c:1\na.b.command-config=b.properties\ndefault.command-config=/d");
        assert_eq!(secured.command_config_path(Some("a.b")), Some("/b.properties".into()));
        assert_eq!(
            (secured.command_config_path(None), secured.command_config_path(Some("c"))),
            (Some("/d".into()), None)
        );
        let Err(Failure::Message(reason)) = secured.bootstrap_for("c") else {
            panic!("an unknown cluster should be an error")
        };
        assert!(reason.contains("names a.b;"), "{reason}");
        assert_eq!(
            (clusters.default_bootstrap(), clusters_from("default=d:1").default_bootstrap()),
            (None, Some("d:1".to_owned()))
        );
    }
}
