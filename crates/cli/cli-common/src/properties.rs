//! Properties files.

use crate::output::Failure;
use config::Properties;
use std::path::Path;

/// The placeholder for the directory that contains a properties file. It has no colon, so it cannot be mistaken for a
/// config provider's placeholder.
const CONFIG_DIR: &str = "${config.dir}";

/// Reads a properties file, and replaces `${config.dir}` in its values with the absolute path of its directory.
pub fn load_properties(path: &Path) -> Result<Properties, Failure> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| Failure::msg(format!("cannot read {}: {error}", path.display())))?;

    parse_properties(&text, path)
}

/// Parses `text` as [`load_properties`] would if it were the contents of the file at `path`.
pub fn parse_properties(text: &str, path: &Path) -> Result<Properties, Failure> {
    let unreadable =
        |error: std::io::Error| Failure::msg(format!("cannot read {}: {error}", path.display()));
    let written = Properties::parse(text);

    let mut properties = written.clone();
    for (name, value) in written.iter() {
        if value.contains(CONFIG_DIR) {
            let mut dir = std::path::absolute(path).map_err(unreadable)?;
            dir.pop();
            properties.set(name, value.replace(CONFIG_DIR, &dir.to_string_lossy()));
        }
    }
    Ok(properties)
}

/// Replaces config provider placeholders (KIP-297) with their values. `source` is the file name to show in error
/// messages.
pub fn resolve_placeholders(properties: &Properties, source: &str) -> Result<Properties, Failure> {
    network::resolve_placeholders(properties)
        .map_err(|error| Failure::msg(format!("{source}: {error}")))
}
