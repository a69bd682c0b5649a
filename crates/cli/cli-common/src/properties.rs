//! Properties files.

use crate::output::Failure;
use config::Properties;
use std::path::Path;

/// The placeholder for the directory that contains a properties file. It has no colon, so it cannot be mistaken for a
/// config provider's placeholder.
const CONFIG_DIR: &str = "${config.dir}";

/// The config that holds a bare password, in which spaces are data.
const USER_INFO_SUFFIX: &str = "basic.auth.user.info";

/// Reads a properties file. Removes the spaces after its values, as Kafka does, and replaces `${config.dir}` in them
/// with the absolute path of its directory.
pub fn load_properties(path: &Path) -> Result<Properties, Failure> {
    parse_properties(&read_properties_text(path)?, path)
}

/// Returns the text of a properties file.
pub fn read_properties_text(path: &Path) -> Result<String, Failure> {
    std::fs::read(path)
        .and_then(|bytes| Ok(config::decode_properties(&bytes)?))
        .map_err(|error| Failure::msg(format!("cannot read {}: {error}", path.display())))
}

/// Parses `text` as [`load_properties`] would if it were the contents of the file at `path`.
pub fn parse_properties(text: &str, path: &Path) -> Result<Properties, Failure> {
    let unreadable =
        |error: std::io::Error| Failure::msg(format!("cannot read {}: {error}", path.display()));
    let written = Properties::parse(text);

    let mut properties = written.clone();
    for (name, value) in written.iter() {
        let value = if name.ends_with(USER_INFO_SUFFIX) {
            value
        } else {
            value.trim_end_matches([' ', '\t'])
        };

        if value.contains(CONFIG_DIR) {
            let mut dir = std::path::absolute(path).map_err(unreadable)?;
            dir.pop();
            properties.set(name, value.replace(CONFIG_DIR, &dir.to_string_lossy()));
        } else {
            properties.set(name, value);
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

#[cfg(test)]
mod tests {
    use super::{Path, parse_properties};

    #[test]
    fn spaces_after_a_value_are_removed_except_from_a_bare_password() {
        let text = "client.id=billing \t\nbasic.auth.user.info=ann:secret \n";

        let properties = parse_properties(text, Path::new("client.properties")).unwrap();
        assert_eq!(properties.get("client.id"), Some("billing"));
        assert_eq!(properties.get("basic.auth.user.info"), Some("ann:secret "));
    }
}
