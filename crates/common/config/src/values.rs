//! The values of a node's configuration while it is read, and what most of it depends on.

use crate::node_row;
use std::collections::BTreeMap;

/// The roles of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Roles {
    /// It serves clients.
    pub broker: bool,
    /// It votes on metadata.
    pub controller: bool,
}

/// The values that were set, over the defaults.
pub(crate) struct Values<'a> {
    pub(crate) set: &'a BTreeMap<String, String>,
}

impl<'a> Values<'a> {
    pub(crate) fn text(&self, name: &str) -> Option<&'a str> {
        self.set.get(name).map(String::as_str).or_else(|| node_row(name)?.default)
    }

    pub(crate) fn given(&self, name: &str) -> Option<&'a str> {
        self.set.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Whether nothing names a quorum or a listener of controllers. A node that is broker and controller is then its
    /// own quorum, which no node can join, and its controller needs no socket. Kafka refuses such a file.
    pub(crate) fn has_no_quorum(&self) -> bool {
        let names = ["controller.listener.names", "controller.quorum.bootstrap.servers", "controller.quorum.voters"];
        names.iter().all(|name| self.given(name).is_none())
    }

    /// A number that was checked already, else a default that fits: the check's error is what is reported.
    pub(crate) fn number(&self, name: &str) -> i64 {
        self.text(name).and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.text(name).is_some_and(|text| text.eq_ignore_ascii_case("true"))
    }
}

/// A node's value in the unit of the topic's config: hours and minutes become milliseconds.
pub(crate) fn scaled(synonym: &str, value: &str) -> String {
    let factor = match synonym {
        _ if synonym.ends_with(".hours") => 3_600_000,
        _ if synonym.ends_with(".minutes") => 60_000,
        _ => return value.trim().to_owned(),
    };
    match value.trim().parse::<i64>() {
        // A negative time means for ever in any unit.
        Ok(number) if number < 0 => "-1".to_owned(),
        Ok(number) => number.saturating_mul(factor).to_string(),
        Err(_) => value.trim().to_owned(),
    }
}
