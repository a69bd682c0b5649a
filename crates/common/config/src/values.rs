//! Raw access to a node's config values during parsing, and the node's roles.

use crate::definitions::node_row;
use crate::list::list_items;
use std::collections::BTreeMap;

/// The roles of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessRoles {
    /// Whether the node is a broker, which serves clients.
    pub broker: bool,
    /// Whether the node is a controller, which votes in the metadata quorum.
    pub controller: bool,
}

/// The explicitly set values, with fallback to the defaults.
pub(crate) struct RawConfigValues<'a> {
    pub(crate) set: &'a BTreeMap<String, String>,
}

impl<'a> RawConfigValues<'a> {
    pub(crate) fn get_or_default(&self, name: &str) -> Option<&'a str> {
        self.set
            .get(name)
            .map(String::as_str)
            .or_else(|| node_row(name)?.default)
    }

    pub(crate) fn get_explicit(&self, name: &str) -> Option<&'a str> {
        self.set
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// Returns the items of a list config that is set explicitly.
    pub(crate) fn explicit_items(&self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        list_items(self.get_explicit(name).unwrap_or_default())
    }

    /// Returns a size or count, or 0 if it is invalid or negative.
    pub(crate) fn get_usize(&self, name: &str) -> usize {
        usize::try_from(self.get_i64(name)).unwrap_or(0)
    }

    /// Returns whether neither a controller quorum nor a controller listener is configured. A combined broker and
    /// controller then runs as a single-node quorum that no other node can join, and opens no controller port. Kafka
    /// does not allow this configuration.
    pub(crate) fn has_no_quorum_config(&self) -> bool {
        let names = [
            "controller.listener.names",
            "controller.quorum.bootstrap.servers",
            "controller.quorum.voters",
        ];
        names.iter().all(|name| self.get_explicit(name).is_none())
    }

    /// Returns an integer config, or 0 if it is invalid. Validation has already reported that error.
    pub(crate) fn get_i64(&self, name: &str) -> i64 {
        self.get_or_default(name)
            .and_then(|text| text.parse().ok())
            .unwrap_or(0)
    }

    pub(crate) fn get_bool(&self, name: &str) -> bool {
        self.get_or_default(name)
            .is_some_and(|text| text.eq_ignore_ascii_case("true"))
    }
}

/// Converts a node config's value to the unit of the topic config: hours and minutes become milliseconds.
pub(crate) fn to_topic_config_unit(synonym: &str, value: &str) -> String {
    let factor = if synonym.ends_with(".hours") {
        3_600_000
    } else if synonym.ends_with(".minutes") {
        60_000
    } else {
        return value.trim().to_owned();
    };

    match value.trim().parse::<i64>() {
        // A negative time means unlimited in any unit.
        Ok(number) if number < 0 => "-1".to_owned(),
        Ok(number) => number.saturating_mul(factor).to_string(),
        Err(_) => value.trim().to_owned(),
    }
}
