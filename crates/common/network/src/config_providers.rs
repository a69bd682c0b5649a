//! Resolves placeholders in a node's or client's properties from the real environment and file system.

use config::{Properties, ProviderError, ProviderSources};
use std::io;
use std::path::Path;

struct SystemSources;

impl ProviderSources for SystemSources {
    fn env_var(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }

    fn read(&self, path: &Path) -> io::Result<String> {
        std::fs::read_to_string(path)
    }
}

/// Returns `properties` with every `${provider:[path:]key}` replaced by its value (KIP-421).
///
/// # Errors
/// See [`config::resolve_placeholders`].
pub fn resolve_placeholders(properties: &Properties) -> Result<Properties, ProviderError> {
    config::resolve_placeholders(properties, &SystemSources)
}
