//! Resolves placeholders in a node's or client's properties from the real environment and file system.

use config::{EnvAndFileAccess, Properties, ProviderError};
use std::io;
use std::path::Path;

struct SystemEnvAndFiles;

impl EnvAndFileAccess for SystemEnvAndFiles {
    fn env_var(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }

    fn read_file(&self, path: &Path) -> io::Result<Vec<u8>> {
        std::fs::read(path)
    }
}

/// Returns `properties` with every `${provider:[path:]key}` replaced by its value (KIP-421).
///
/// # Errors
/// See [`config::resolve_placeholders`].
pub fn resolve_placeholders(properties: &Properties) -> Result<Properties, ProviderError> {
    config::resolve_placeholders(properties, &SystemEnvAndFiles)
}
