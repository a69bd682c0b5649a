//! Kafka's default log directory. It is under `/tmp`, which many systems empty at startup, so a node that formats it
//! whenever it is empty silently loses all its records. Only a directory that is in use already is accepted.

use cli_common::output::Failure;
use config::NodeConfig;
use partition_log::{MetaProperties, RealDisk};
use std::path::Path;

/// The configs that name a node's log directories.
pub(crate) const LOG_DIR_CONFIGS: [&str; 2] = ["log.dirs", "log.dir"];

/// Returns the default log directory if the node stores data in it because its configuration names no other.
pub(crate) fn default_log_dir(config: &NodeConfig) -> Option<&Path> {
    let is_set = |name: &&str| config.set.get(*name).is_some_and(|value| !value.is_empty());
    if LOG_DIR_CONFIGS.iter().any(is_set) {
        return None;
    }

    // A dedicated controller stores only the metadata log.
    let dir = config.log_dirs.first()?;
    let has_data = config.roles.broker || *dir == config.metadata_log_dir;
    has_data.then_some(dir.as_path())
}

/// Fails if the node would store data in the default log directory, and that is not formatted.
pub(super) fn check_default_log_dir(config: &NodeConfig) -> Result<(), Failure> {
    let Some(dir) = default_log_dir(config) else {
        return Ok(());
    };
    if dir.exists()
        && MetaProperties::load(&RealDisk::new(), dir)
            .map_err(Failure::msg)?
            .is_some()
    {
        return Ok(());
    }

    Err(Failure::msg(format!(
        "log.dirs is not set, and its default {} is not formatted: set log.dirs to a directory on a persistent disk, \
         because the system may delete temporary files",
        dir.display()
    )))
}

#[cfg(test)]
mod tests {
    use crate::cmd::environment::Environment;
    use crate::cmd::storage::{DefaultClusterId, check_config, format_at_startup, format_empty};
    use cli_common::output::Failure;
    use config::{NodeConfig, Properties};
    use std::path::Path;
    use test_util::TempDir;

    /// Returns the configuration of a single node, with `dir` in place of the real default directory.
    fn node_in(dir: &Path, settings: &str) -> NodeConfig {
        let text = format!(
            "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://127.0.0.1:1\n{settings}"
        );
        let mut config = check_config(&Properties::parse(&text), "test", |_| {}).unwrap();

        config.log_dirs = vec![dir.to_owned()];
        config.metadata_log_dir = dir.to_owned();
        config
    }

    fn start(config: &NodeConfig) -> Result<(), String> {
        format_at_startup(config, &Environment::default(), DefaultClusterId::Random)
            .map_err(Failure::into_message)
    }

    #[test]
    fn default_directory_is_used_only_if_it_is_formatted_already() {
        let scratch = TempDir::new("default-log-dir");
        let dir = scratch.join("kafka-logs");
        let config = node_in(&dir, "");

        assert!(start(&config).unwrap_err().contains("set log.dirs"));
        assert!(!dir.exists());

        format_empty(&config).unwrap();
        assert_eq!(start(&config), Ok(()));
    }

    #[test]
    fn default_path_is_formatted_if_the_configuration_names_it() {
        for setting in ["log.dirs=/tmp/kafka-logs", "log.dir=/tmp/kafka-logs"] {
            let dir = TempDir::new("named-log-dir");

            assert_eq!(start(&node_in(&dir, setting)), Ok(()));
            assert!(dir.join("meta.properties").exists());
        }
    }
}
