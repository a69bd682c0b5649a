//! Properties files.

use crate::output::Failure;
use config::Properties;
use std::path::Path;

/// Reads a properties file.
pub fn load_properties(path: &Path) -> Result<Properties, Failure> {
    let text = std::fs::read_to_string(path);
    let text = text.map_err(|error| Failure::msg(format!("cannot read {}: {error}", path.display())))?;
    Ok(Properties::parse(&text))
}

/// Replaces config provider placeholders (KIP-297) with their values. `source` is the file name to show in error
/// messages.
pub fn resolve_placeholders(properties: &Properties, source: &str) -> Result<Properties, Failure> {
    network::resolve_placeholders(properties).map_err(|error| Failure::msg(format!("{source}: {error}")))
}
