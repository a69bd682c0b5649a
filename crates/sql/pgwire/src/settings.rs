//! The settings of a session. A value that would have no effect, although it changes results in PostgreSQL, is
//! rejected.

use crate::error::{Result, query_error, unsupported_error};
use std::collections::BTreeMap;

/// The settings that clients query, with their defaults.
pub(crate) const DEFAULT_SETTINGS: &[(&str, &str)] = &[
    ("application_name", ""),
    ("bytea_output", "hex"),
    ("client_encoding", "UTF8"),
    ("client_min_messages", "notice"),
    ("datestyle", "ISO, MDY"),
    ("default_transaction_isolation", "read committed"),
    ("default_transaction_read_only", "off"),
    ("extra_float_digits", "1"),
    ("idle_in_transaction_session_timeout", "0"),
    ("integer_datetimes", "on"),
    ("intervalstyle", "postgres"),
    ("jit", "off"),
    ("lc_collate", "C.UTF-8"),
    ("lock_timeout", "0"),
    ("max_identifier_length", "63"),
    ("max_index_keys", "32"),
    ("search_path", "\"$user\", public"),
    ("server_encoding", "UTF8"),
    ("server_version", SERVER_VERSION),
    ("server_version_num", "150000"),
    ("standard_conforming_strings", "on"),
    ("statement_timeout", "0"),
    ("timezone", "UTC"),
    ("transaction_isolation", "read committed"),
    ("transaction_read_only", "off"),
];

/// The Postgres version that the server reports. Clients choose their catalog queries based on it, and would assume an
/// older catalog layout for a version below 12.
pub const SERVER_VERSION: &str = "15.0";

/// Maximum length of a value, in bytes.
const MAX_VALUE_BYTES: usize = 1024;

/// The settings of one session. Names are in lowercase.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings(BTreeMap<&'static str, String>);

fn find_setting(name: &str) -> Result<(&'static str, &'static str)> {
    match DEFAULT_SETTINGS.iter().find(|(known, _)| *known == name) {
        Some(found) => Ok(*found),
        None => query_error(
            "42704",
            format!("unrecognized configuration parameter \"{name}\""),
        ),
    }
}

impl Settings {
    /// Returns the value of a setting, or `None` if there is no such setting.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0
            .get(name)
            .map(String::as_str)
            .or_else(|| Some(find_setting(name).ok()?.1))
    }

    /// Changes a setting, or restores its default if `value` is `None`.
    ///
    /// # Errors
    /// Fails if the setting does not exist or the value is not supported.
    pub fn set(&mut self, name: &str, value: Option<&str>) -> Result<()> {
        let (name, default) = find_setting(name)?;
        let value = value.unwrap_or(default);
        if value.len() > MAX_VALUE_BYTES {
            return query_error(
                "22023",
                format!("the value of {name} is longer than {MAX_VALUE_BYTES} bytes"),
            );
        }
        let lower = value.to_lowercase();
        let is_in = |choices: &[&str]| choices.contains(&lower.as_str());
        let mut parts = lower
            .split(',')
            .map(|part| part.trim().trim_matches(['"', '\'']));
        let (is_on, is_off) = (
            is_in(&["on", "true", "yes", "1"]),
            is_in(&["off", "false", "no", "0"]),
        );
        let accepted = match name {
            "statement_timeout" => return unsupported_error("use SET to change statement_timeout"),
            // No statement waits for a lock, so every lock timeout is met.
            "application_name" | "lock_timeout" => Some(value),
            "jit" | "default_transaction_read_only" if is_on => Some("on"),
            "jit" | "default_transaction_read_only" => is_off.then_some("off"),
            "client_min_messages" => {
                is_in(&["notice", "warning", "error"]).then_some(lower.as_str())
            }
            "intervalstyle" => is_in(&["postgres", "iso_8601"]).then_some(lower.as_str()),
            // Every positive value selects the shortest exact format.
            "extra_float_digits" => is_in(&["1", "2", "3"]).then_some(value),
            "client_encoding" => parts
                .all(|part| ["utf8", "utf-8", "unicode"].contains(&part))
                .then_some(default),
            "datestyle" => parts
                .all(|part| ["iso", "mdy"].contains(&part))
                .then_some(default),
            "search_path" => parts.any(|part| part == "public").then_some(value),
            "standard_conforming_strings" => is_on.then_some(default),
            "timezone" => {
                is_in(&["utc", "etc/utc", "gmt", "etc/gmt", "0", "+00:00"]).then_some(default)
            }
            _ => value.eq_ignore_ascii_case(default).then_some(default),
        };
        let Some(accepted) = accepted else {
            return unsupported_error(format!(
                "{name} = '{value}' is not supported; use '{default}'"
            ));
        };
        self.0.insert(name, accepted.to_owned());
        Ok(())
    }

    /// Sets the value that queries see for `statement_timeout`, which the caller enforces.
    pub fn report_statement_timeout(&mut self, value: String) {
        self.0.insert("statement_timeout", value);
    }
}
