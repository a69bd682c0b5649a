//! What an operator has changed in a node's `server.properties`, adapted to a node that `add-node` creates.
//!
//! A node without those changes would apply other retention, authorization or storage settings to the partitions that
//! move to it. Each change is therefore copied, adapted or named to the operator, and never dropped silently.

use super::cluster_state::ClusterState;
use super::files::escape_property;
use super::node_config::server_properties;
use super::nodes::{Node, Port, format_address};
use cli_common::output::Failure;
use cli_common::properties::read_properties_text;
use config::{Properties, list_items};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

/// The configs that `add-node` derives from the node's place in the cluster.
const MEMBERSHIP_CONFIGS: [&str; 6] = [
    "broker.id",
    "controller.quorum.auto.join.enable",
    "controller.quorum.bootstrap.servers",
    "controller.quorum.voters",
    "node.id",
    "process.roles",
];
/// The configs that name the directories that `add-node` formats.
const STORAGE_CONFIGS: [&str; 3] = ["log.dir", "log.dirs", "metadata.log.dir"];
/// The prefixes of the configs for a node's own disks and key.
const OWN_FILE_PREFIXES: [&str; 3] = ["cordoned.log.dirs", "ssl.key.password", "ssl.keystore."];
const RACK_CONFIG: &str = "broker.rack";
const CONTROLLER_LISTENER: &str = "CONTROLLER://";

/// The differences between the generated configuration of a new node and the one that it should have.
pub(super) struct OperatorSettings {
    /// The new value of each config, or `None` if it is removed. No entry equals the generated one.
    changes: BTreeMap<String, Option<String>>,
    /// What the operator still has to do on the new node's machine.
    notices: Vec<String>,
}

impl OperatorSettings {
    /// Reads the changes in another node's `file`, adapts them to `node`, and applies the `overrides` from `--set`.
    ///
    /// # Errors
    /// Fails if the file is not that of a node of `cluster`, or has a value that only the operator can adapt.
    pub(super) fn load(
        file: &Path,
        node: &Node,
        cluster: &ClusterState,
        overrides: &[(String, String)],
    ) -> Result<Self, Failure> {
        let edited = Properties::parse(&read_properties_text(file)?);
        let model = find_model(&edited, node, cluster).ok_or_else(|| {
            Failure::msg(format!(
                "{} does not have the node.id of a node of this cluster",
                file.display()
            ))
        })?;
        let original = Properties::parse(&server_properties(model, cluster));
        let generated = Properties::parse(&server_properties(node, cluster));

        let mut changes = checked_overrides(overrides)?;
        let mut notices = Vec::new();
        let names: BTreeSet<&str> = edited
            .iter()
            .chain(original.iter())
            .map(|(name, _)| name)
            .collect();
        for name in names {
            let value = edited.get(name);
            let is_decided = MEMBERSHIP_CONFIGS.contains(&name) || changes.contains_key(name);
            if is_decided || value == original.get(name) {
                continue;
            }

            if is_for_own_files(name) {
                notices.push(format!(
                    "{name} was not copied, because the node has its own directories and key"
                ));
                continue;
            }
            let Some(value) = value else {
                changes.insert(name.to_owned(), None);
                continue;
            };

            let adapted = adapt(name, value, model, node, &generated).ok_or_else(|| {
                Failure::msg(format!(
                    "{} has {name}={value}, which may not apply to the new node: add --set {name}=VALUE",
                    file.display()
                ))
            })?;
            if adapted.contains("${config.dir}") {
                notices.push(format!("{name} names a file next to the configuration: copy it to the new node if it needs one"));
            }
            changes.insert(name.to_owned(), Some(adapted));
        }

        changes.retain(|name, value| value.as_deref() != generated.get(name));
        Ok(Self { changes, notices })
    }

    /// Returns what the operator still has to do on the new node's machine.
    pub(super) fn notices(&self) -> &[String] {
        &self.notices
    }

    /// Returns a config to which `other` gives another value.
    pub(super) fn first_difference<'a>(&'a self, other: &'a Self) -> Option<&'a str> {
        let mut names = self.changes.keys().chain(other.changes.keys());

        names
            .find(|name| self.changes.get(*name) != other.changes.get(*name))
            .map(String::as_str)
    }

    /// Returns the `generated` configuration, which has one line for each config, with these changes.
    pub(super) fn apply_to(&self, generated: &str) -> String {
        let is_changed = |line: &str| {
            line.split_once('=')
                .is_some_and(|(name, _)| self.changes.contains_key(name))
        };
        let mut lines: Vec<String> = generated
            .lines()
            .filter(|line| !is_changed(line))
            .map(str::to_owned)
            .collect();

        if self.changes.values().any(Option::is_some) {
            lines.push("\n# Your own settings.".to_owned());
        }
        for (name, value) in &self.changes {
            if let Some(value) = value {
                lines.push(format!(
                    "{}={}",
                    escape_property(name),
                    escape_property(value)
                ));
            }
        }

        lines.join("\n") + "\n"
    }
}

/// Returns the existing node whose configuration is `edited`.
fn find_model<'c>(edited: &Properties, node: &Node, cluster: &'c ClusterState) -> Option<&'c Node> {
    let id: usize = edited.get("node.id")?.trim().parse().ok()?;

    cluster
        .nodes
        .iter()
        .find(|other| other.id == id && id != node.id)
}

/// Returns the changes that `--set` asks for. Fails for a config that would not match the formatted directory.
fn checked_overrides(
    overrides: &[(String, String)],
) -> Result<BTreeMap<String, Option<String>>, Failure> {
    let mut changes = BTreeMap::new();

    for (name, value) in overrides {
        if MEMBERSHIP_CONFIGS.contains(&name.as_str()) || STORAGE_CONFIGS.contains(&name.as_str()) {
            return Err(Failure::msg(format!(
                "cannot set {name}, because `add-node` chooses it when it formats the node"
            )));
        }
        changes.insert(name.clone(), (!value.is_empty()).then(|| value.clone()));
    }
    Ok(changes)
}

fn is_for_own_files(name: &str) -> bool {
    STORAGE_CONFIGS.contains(&name)
        || OWN_FILE_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix))
}

/// Returns the value for `node` of a config that has `value` on `model`, or `None` if it cannot be derived.
fn adapt(
    name: &str,
    value: &str,
    model: &Node,
    node: &Node,
    generated: &Properties,
) -> Option<String> {
    if name == RACK_CONFIG {
        return None;
    }

    let is_listener_list = matches!(name, "listeners" | "advertised.listeners");
    if !is_listener_list && !name.ends_with(".listen") {
        return Some(value.to_owned());
    }

    let is_controller = |address: &&str| address.starts_with(CONTROLLER_LISTENER);
    let mut addresses = Vec::new();
    for address in list_items(value) {
        if node.listens_on(Port::Controller) || !is_controller(&address) {
            addresses.push(adapt_address(address, model, node)?);
        }
    }

    if !model.listens_on(Port::Controller) {
        let own = list_items(generated.get(name).unwrap_or_default());
        addresses.extend(own.filter(is_controller).map(str::to_owned));
    }

    // The order must not depend on the role of `model`, or the files of equally configured nodes would seem to differ.
    addresses.sort_by_key(|address| address.starts_with(CONTROLLER_LISTENER));
    Some(addresses.join(","))
}

/// Moves a `[SCHEME://]HOST:PORT` of `model` to the host and the port range of `node`. Returns `None` if the host is
/// another name of the machine of `model`.
fn adapt_address(address: &str, model: &Node, node: &Node) -> Option<String> {
    let host_start = address.find("://").map_or(0, |at| at + "://".len());
    let (scheme, host_and_port) = address.split_at(host_start);
    let (host, port) = host_and_port.rsplit_once(':')?;

    let host = host.trim_start_matches('[').trim_end_matches(']');
    let is_on_every_machine = matches!(host, "" | "localhost")
        || host
            .parse::<IpAddr>()
            .is_ok_and(|ip| ip.is_unspecified() || ip.is_loopback());
    let host = if host.eq_ignore_ascii_case(&model.host) {
        node.host.as_str()
    } else if is_on_every_machine {
        host
    } else {
        return None;
    };

    let port = match port.parse::<u16>().ok()? {
        0 => 0,
        port => i32::from(port) + node.port(Port::Client) - model.port(Port::Client),
    };
    Some(format!("{scheme}{}", format_address(host, port)))
}
