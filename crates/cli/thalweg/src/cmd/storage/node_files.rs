//! Loads a node's config file, and reports errors in accessing its files.

use crate::cmd::environment::Environment;
use cli_common::output::Failure;
use cli_common::properties::{load_properties, resolve_placeholders};
use config::{NodeConfig, Properties};
use std::path::Path;

/// Loads a node's configuration and applies the `KAFKA_*` variables, then the `set` overrides. Warnings go to stderr.
pub(crate) fn load_config(path: &Path, set: &[(String, String)]) -> Result<NodeConfig, Failure> {
    let mut properties = load_properties(path)?;
    Environment::read()?.apply(&mut properties, |warning| eprintln!("thalweg: {warning}"));
    for (name, value) in set {
        properties.set(name.as_str(), value.as_str());
    }

    check_config(&properties, &path.display().to_string(), |warning| {
        eprintln!("thalweg: {warning}")
    })
}

/// Validates `properties` and builds a node configuration. `source` names their origin in error messages.
pub(crate) fn check_config(
    properties: &Properties,
    source: &str,
    warn: impl Fn(&str),
) -> Result<NodeConfig, Failure> {
    let resolved = resolve_placeholders(properties, source)?;
    let startup = NodeConfig::from_properties(&resolved)
        .map_err(|errors| Failure::msg(format!("{source}: {}", errors.join("; "))))?;

    for warning in &startup.warnings {
        warn(&warning.0);
    }
    Ok(startup.config)
}

/// Returns a function that adds `path` to an I/O error.
pub(super) fn path_error(path: &Path) -> impl Fn(std::io::Error) -> Failure {
    move |error| Failure::msg(format!("{}: {error}", path.display()))
}
