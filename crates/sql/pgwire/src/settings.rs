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
    match DEFAULT_SETTINGS
        .iter()
        .find(|(setting_name, _)| *setting_name == name)
    {
        Some(setting) => Ok(*setting),
        None => query_error(
            "42704",
            format!("unrecognized configuration parameter \"{name}\""),
        ),
    }
}

/// Returns the value to store when a client sets `name` to `value`, or `None` if that is not supported.
fn accepted_value(name: &str, value: &str, default: &str) -> Option<String> {
    let lower = value.to_lowercase();
    let is_in = |choices: &[&str]| choices.contains(&lower.as_str());
    let is_on = is_in(&["on", "true", "yes", "1"]);
    let is_off = is_in(&["off", "false", "no", "0"]);
    let mut parts = lower
        .split(',')
        .map(|part| part.trim().trim_matches(['"', '\'']));

    let accepted = match name {
        // No statement waits for a lock, so every lock timeout is met.
        "application_name" | "lock_timeout" => value,
        "jit" | "default_transaction_read_only" if is_on => "on",
        "jit" | "default_transaction_read_only" if is_off => "off",
        "client_min_messages" if is_in(&["notice", "warning", "error"]) => &lower,
        "intervalstyle" if is_in(&["postgres", "iso_8601"]) => &lower,
        // Every positive value selects the shortest exact format.
        "extra_float_digits" if is_in(&["1", "2", "3"]) => value,
        "client_encoding" if parts.all(|part| ["utf8", "utf-8", "unicode"].contains(&part)) => {
            default
        }
        "datestyle" if parts.all(|part| ["iso", "mdy"].contains(&part)) => default,
        "search_path" if parts.any(|part| part == "public") => value,
        "standard_conforming_strings" if is_on => default,
        "timezone" if is_in(&["utc", "etc/utc", "gmt", "etc/gmt", "0", "+00:00"]) => default,
        _ if value.eq_ignore_ascii_case(default) => default,
        _ => return None,
    };

    Some(accepted.to_owned())
}

impl Settings {
    /// Returns the value of a setting, or `None` if there is no such setting.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        if let Some(value) = self.0.get(name) {
            return Some(value);
        }

        let (_, default) = find_setting(name).ok()?;
        Some(default)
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
        if name == "statement_timeout" {
            return unsupported_error("use SET to change statement_timeout");
        }

        let Some(accepted) = accepted_value(name, value, default) else {
            return unsupported_error(format!(
                "{name} = '{value}' is not supported; use '{default}'"
            ));
        };

        self.0.insert(name, accepted);
        Ok(())
    }

    /// Sets the value that queries see for `statement_timeout`, which the caller enforces.
    pub fn report_statement_timeout(&mut self, value: String) {
        self.0.insert("statement_timeout", value);
    }
}
