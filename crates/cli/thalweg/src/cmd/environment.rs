//! Node configs from `KAFKA_*` environment variables, named as in the `apache/kafka` container image.
//!
//! Messages name the variables and never contain their values, because any value may be a secret.

use cli_common::output::Failure;
use config::Properties;
use std::collections::BTreeMap;
use std::ffi::OsString;

const PREFIX: &str = "KAFKA_";
/// The prefix of Bitnami's images.
const BITNAMI_PREFIX: &str = "KAFKA_CFG_";

/// The variable that holds the cluster ID.
pub(crate) const CLUSTER_ID: &str = "CLUSTER_ID";
const BITNAMI_CLUSTER_ID: &str = "KAFKA_KRAFT_CLUSTER_ID";
/// The variable that holds the first voters of a dynamic quorum.
pub(crate) const INITIAL_CONTROLLERS: &str = "KAFKA_INITIAL_CONTROLLERS";
/// The variable that holds the first SCRAM users of a cluster.
pub(crate) const INITIAL_SCRAM_CREDENTIALS: &str = "KAFKA_INITIAL_SCRAM_CREDENTIALS";

/// The configs that set the prefixes of the tiered storage settings, with their defaults.
const PLUGIN_PREFIXES: [(&str, &str); 2] = [
    ("remote.log.storage.manager.impl.prefix", "rsm.config."),
    ("remote.log.metadata.manager.impl.prefix", "rlmm.config."),
];

/// The node settings in a process's environment.
#[derive(Default)]
pub(crate) struct Environment {
    /// The value of `CLUSTER_ID`.
    pub(crate) cluster_id: Option<String>,
    /// The value of `KAFKA_INITIAL_CONTROLLERS`: `ID@HOST:PORT:DIRECTORY-ID,...`.
    pub(crate) initial_controllers: Option<String>,
    /// The value of `KAFKA_INITIAL_SCRAM_CREDENTIALS`: one `MECHANISM=[name=NAME,password=PASSWORD]` per line.
    pub(crate) initial_scram_credentials: Option<String>,
    /// The variables that may be configs, by config name.
    variables: BTreeMap<String, Variable>,
}

struct Variable {
    name: String,
    value: String,
}

impl Variable {
    /// Returns the value without surrounding whitespace, or `None` if nothing else is left.
    fn trimmed_value(self) -> Option<String> {
        match self.value.trim() {
            "" => None,
            value => Some(value.to_owned()),
        }
    }
}

impl Environment {
    /// Reads this process's environment.
    ///
    /// # Errors
    ///
    /// Fails if a value is not UTF-8, or if two variables give one setting different values.
    pub(crate) fn read() -> Result<Environment, Failure> {
        Environment::parse(std::env::vars_os())
    }

    fn parse(
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Environment, Failure> {
        let mut by_key: BTreeMap<String, Variable> = BTreeMap::new();
        for (name, value) in variables {
            let name = name.to_string_lossy().into_owned();
            let Some(key) = setting_key(&name) else {
                continue;
            };
            let value = value
                .into_string()
                .map_err(|_| Failure::msg(format!("{name} is not valid UTF-8")))?;

            if let Some(other) = by_key.get(&key)
                && other.value != value
            {
                return Err(Failure::msg(format!(
                    "{} and {name} set {key} to different values: unset one",
                    other.name
                )));
            }
            by_key.insert(key, Variable { name, value });
        }

        // These are inputs for formatting the storage, and must not be applied as configs.
        let cluster_id = by_key.remove(CLUSTER_ID);
        let initial_controllers = by_key.remove(INITIAL_CONTROLLERS);
        let initial_scram_credentials = by_key.remove(INITIAL_SCRAM_CREDENTIALS);
        Ok(Environment {
            cluster_id: cluster_id.and_then(Variable::trimmed_value),
            initial_controllers: initial_controllers.and_then(Variable::trimmed_value),
            initial_scram_credentials: initial_scram_credentials.and_then(Variable::trimmed_value),
            variables: by_key,
        })
    }

    /// Returns whether a variable sets the config `name`.
    pub(crate) fn sets(&self, name: &str) -> bool {
        self.variables.contains_key(name)
    }

    /// Overrides `properties` with the variables, and returns the names of those that it applied. Calls `warn` for each
    /// other variable, unless Kubernetes injected it.
    pub(crate) fn apply(
        &self,
        properties: &mut Properties,
        mut warn: impl FnMut(&str),
    ) -> Vec<&str> {
        // A plugin's configs have arbitrary names under a prefix, which a variable can itself change.
        let plugin_prefixes = PLUGIN_PREFIXES.map(|(name, default)| {
            let prefix = match self.variables.get(name) {
                Some(variable) => variable.value.as_str(),
                None => properties.get(name).unwrap_or(default),
            };
            prefix.trim().to_owned()
        });

        let mut applied = Vec::new();
        for (key, Variable { name, value }) in &self.variables {
            let is_config = config::node_row(key).is_some()
                || config::is_of_listener(key)
                || key.starts_with("config.providers.")
                || plugin_prefixes.iter().any(|prefix| key.starts_with(prefix));
            if is_config {
                properties.set(key.as_str(), value.as_str());
                applied.push(name.as_str());
            } else if let Some(reason) = jvm_only_reason(name) {
                warn(&format!("ignoring {name}: {reason}"));
            } else if !is_service_link(name, value) {
                warn(&format!(
                    "ignoring {name}: {key} is not a known Kafka 4.4 or Thalweg config"
                ));
            }
        }

        applied
    }
}

/// Returns the name of the setting that a variable sets, or `None` if the variable is not meant for a node.
fn setting_key(variable_name: &str) -> Option<String> {
    match variable_name {
        CLUSTER_ID | BITNAMI_CLUSTER_ID => return Some(CLUSTER_ID.to_owned()),
        INITIAL_CONTROLLERS | INITIAL_SCRAM_CREDENTIALS => return Some(variable_name.to_owned()),
        _ => {}
    }

    let name = variable_name
        .strip_prefix(BITNAMI_PREFIX)
        .or_else(|| variable_name.strip_prefix(PREFIX))?;

    // One underscore stands for `.`, two for `_`, and three for `-`.
    let dotted = name.to_ascii_lowercase().replace('_', ".");
    Some(dotted.replace("...", "-").replace("..", "_"))
}

/// Returns why a variable of Kafka's start scripts has no effect, or `None` for any other variable.
fn jvm_only_reason(name: &str) -> Option<&'static str> {
    if name.contains("_LOG4J_") {
        Some("Thalweg does not use Log4j; set the log level with THALWEG_LOG")
    } else if name.starts_with("KAFKA_JMX_") {
        Some("Thalweg has no JMX; serve Prometheus metrics with KAFKA_THALWEG_METRICS_LISTEN")
    } else if name.ends_with("_OPTS") {
        Some("it configures a JVM, and Thalweg has none")
    } else {
        None
    }
}

/// Returns whether Kubernetes sets this variable for a Service whose name starts with `kafka`.
fn is_service_link(name: &str, value: &str) -> bool {
    let port_suffix = name.split_once("_PORT_").map(|(_, suffix)| suffix);
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || (name.ends_with("_PORT") && value.contains("://"))
        || port_suffix
            .is_some_and(|suffix| suffix.starts_with(|first: char| first.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(lines: &str) -> Result<Environment, Failure> {
        let pairs = lines
            .split_whitespace()
            .filter_map(|line| line.split_once('='));
        Environment::parse(pairs.map(|(name, value)| (name.into(), value.into())))
    }

    #[test]
    fn variables_are_named_as_in_kafkas_image_and_override_the_file() {
        let environment = parse(
            "KAFKA_NUM_PARTITIONS=6 KAFKA_CFG_NODE_ID=2 KAFKA_KRAFT_CLUSTER_ID=c PATH=/bin \
             KAFKA_LISTENER_NAME_A__B_SCRAM___SHA___512_SASL_JAAS_CONFIG=x KAFKA_RSM_CONFIG_BUCKET=b",
        )
        .expect("the variables should be valid");
        let mut properties = Properties::parse("num.partitions=1\nlog.dirs=/d");
        assert_eq!(
            environment
                .apply(&mut properties, |warning| panic!("{warning}"))
                .len(),
            4
        );
        let expected = "num.partitions=6\nlog.dirs=/d\nnode.id=2\nrsm.config.bucket=b\n\
                        listener.name.a_b.scram-sha-512.sasl.jaas.config=x";
        assert_eq!(properties, Properties::parse(expected));
        assert_eq!(environment.cluster_id.as_deref(), Some("c"));
    }

    #[test]
    fn other_variables_produce_a_warning_unless_kubernetes_set_them() {
        let environment = parse(
            "KAFKA_PORT=tcp://10.0.0.1:9092 KAFKA_PORT_9092_TCP_ADDR=10.0.0.1 KAFKA_SERVICE_PORT_CLIENT=9092 \
             KAFKA_UI_SERVICE_HOST=10.0.0.2 KAFKA_HEAP_OPTS=secret KAFKA_JMX_PORT=secret KAFKA_TYPO=secret",
        )
        .expect("the variables should be valid");
        let mut warnings = Vec::new();
        let applied = environment.apply(&mut Properties::default(), |warning| {
            warnings.push(warning.to_owned())
        });
        assert!(applied.is_empty());
        let named: Vec<_> = warnings
            .iter()
            .filter_map(|warning| warning.split([' ', ':']).nth(1))
            .collect();
        assert_eq!(named, ["KAFKA_HEAP_OPTS", "KAFKA_JMX_PORT", "KAFKA_TYPO"]);
        assert!(!warnings.concat().contains("secret"));
    }

    #[test]
    fn conflicting_variables_are_rejected() {
        assert!(parse("KAFKA_NODE_ID=1 KAFKA_CFG_NODE_ID=2").is_err());
        assert!(parse("CLUSTER_ID=a KAFKA_KRAFT_CLUSTER_ID=b").is_err());
        assert!(parse("KAFKA_NODE_ID=1 KAFKA_CFG_NODE_ID=1").is_ok());
    }
}
