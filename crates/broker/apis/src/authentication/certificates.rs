//! The node's certificates: their replacement, by a file or by a dynamic config, and their expiry.

use super::{Authentication, LoadedSecurityConfig};
use network::StoreFiles;
use std::collections::BTreeMap;
use types::{ConfigError, Timestamp};

impl Authentication {
    /// Returns the contents of the keystores and truststores that the listeners use, after loading any that were
    /// replaced. The node's services use these instead of the files, which may have been refused.
    pub fn current_tls_files(&self) -> StoreFiles {
        self.reload_changed_tls_files();
        self.accepted_files()
    }

    /// Returns why the node does not use its latest TLS files or dynamic security settings, if that is so.
    pub fn refusal(&self) -> Option<String> {
        for (listener, tls) in &self.tls {
            if let Some(reason) = tls.reload_failure() {
                return Some(format!("listener {listener}: {reason}"));
            }
        }

        self.dynamic_config.lock().failure.clone()
    }

    /// Returns the listener name, store name and expiry time of each keystore and truststore that a listener uses.
    pub fn certificate_expiries(&self) -> Vec<(&str, &'static str, Timestamp)> {
        let mut expiries = Vec::new();

        for (listener, tls) in &self.tls {
            for (store, expires_at) in tls.certificate_expiries() {
                expiries.push((listener.as_str(), store, expires_at));
            }
        }

        expiries
    }

    /// Logs a warning for each keystore and truststore that expires soon, or has expired.
    pub fn warn_of_expiry(&self, now: Timestamp) {
        for (listener, store, expires_at) in self.certificate_expiries() {
            if let Some(warning) = network::expiry_warning(now, expires_at) {
                tracing::warn!(
                    listener,
                    "the certificate in the {store} {warning}; replace its file"
                );
            }
        }
    }

    pub(super) fn reload_changed_tls_files(&self) {
        for tls in self.tls.values() {
            tls.reload_if_changed();
        }

        for security in self
            .inter_broker_security
            .iter()
            .chain(&self.controller_security)
        {
            security.reload_if_changed();
        }
    }

    /// Loads the settings with the `dynamic` configs, and checks that their certificates may replace the current ones.
    /// A refused file does not block the change, which then keeps the contents that are in use.
    pub(super) fn load_renewal(
        &self,
        dynamic: &BTreeMap<String, String>,
    ) -> Result<LoadedSecurityConfig, ConfigError> {
        let error = match self.load_checked(dynamic, &StoreFiles::default()) {
            Ok(loaded) => return Ok(loaded),
            Err(error) => error,
        };

        self.load_checked(dynamic, &self.accepted_files())
            .map_err(|_| error)
    }

    /// Like [`Authentication::load_renewal`], with exactly the contents in `files`, and other files from disk.
    pub(super) fn load_checked(
        &self,
        dynamic: &BTreeMap<String, String>,
        files: &StoreFiles,
    ) -> Result<LoadedSecurityConfig, ConfigError> {
        let loaded = LoadedSecurityConfig::load_with_overrides(&self.config, dynamic, files)?;

        for (name, listener) in &loaded.listeners {
            if let (Some(current), Some(new)) = (self.tls.get(name), &listener.tls) {
                current
                    .check_renewal(new)
                    .map_err(|reason| format!("listener {name}: {reason}"))?;
            }
        }

        // A broker has no controller listener, so the loop has not checked these files.
        if let (Some(current), Some(new)) = (&self.controller_security, &loaded.controller_security)
        {
            current
                .check_renewal(new)
                .map_err(|reason| format!("connections to the controllers: {reason}"))?;
        }

        Ok(loaded)
    }

    fn accepted_files(&self) -> StoreFiles {
        let mut files = StoreFiles::default();

        for tls in self.tls.values() {
            for (path, contents) in tls.accepted_files().iter() {
                files.insert(path, contents.clone());
            }
        }

        files
    }
}

#[cfg(test)]
mod tests;
