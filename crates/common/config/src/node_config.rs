//! A node's typed configuration, parsed from `server.properties` and validated as a whole.

use crate::list::{has_gap, words};
use crate::listener_configs::{self, ListenerConfigs, check_protection, lookup_key};
use crate::listeners::{Endpoint, Listener, SecurityProtocol, listeners, protocol_of};
use crate::properties::Properties;
use crate::row::{ConfigSupport, Row};
use crate::tiering::{self, TieredStorageConfig};
use crate::values::{Roles, Values};
use crate::{exposure, group_bounds, node_row, node_rows, providers};
use std::collections::BTreeMap;
use std::path::PathBuf;
use types::ConfigError;

/// A configuration warning for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning(pub String);

/// A voter in `controller.quorum.voters`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumVoter {
    /// The voter's node ID.
    pub node_id: i32,
    /// The voter's address.
    pub endpoint: Endpoint,
}

/// A node's configuration.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// process.roles.
    pub roles: Roles,
    /// node.id.
    pub node_id: i32,
    /// All listeners, in configured order.
    pub listeners: Vec<Listener>,
    /// `controller.quorum.voters`. The quorum is static if this is not empty.
    pub quorum_voters: Vec<QuorumVoter>,
    /// log.dirs, or log.dir.
    pub log_dirs: Vec<PathBuf>,
    /// metadata.log.dir, or the first log dir.
    pub metadata_log_dir: PathBuf,
    /// broker.rack.
    pub rack: Option<String>,
    /// Whether ACL authorization is enabled.
    pub has_authorizer: bool,
    /// Whether consumers are directed to a replica in their own rack (KIP-392).
    pub reads_by_rack: bool,
    /// auto.create.topics.enable.
    pub auto_create_topics_enable: bool,
    /// delete.topic.enable.
    pub delete_topic_enable: bool,
    /// num.partitions.
    pub num_partitions: i32,
    /// default.replication.factor.
    pub default_replication_factor: i16,
    /// max.request.partition.size.limit.
    pub max_request_partition_size_limit: i32,
    /// socket.request.max.bytes.
    pub request_bytes_max: usize,
    /// `queued.max.request.bytes`: the total memory for partially received requests. Defaults to twice the maximum
    /// request size.
    pub request_memory_bytes: usize,
    /// fetch.max.bytes.
    pub fetch_bytes_max: usize,
    /// max.incremental.fetch.session.cache.slots.
    pub fetch_session_slots: usize,
    /// Whether `log.durability` is `fsync`.
    pub fsync: bool,
    /// thalweg.disk.reserve.bytes.
    pub disk_reserve_bytes: i64,
    /// thalweg.metrics.listen.
    pub metrics_listen: String,
    /// `thalweg.threads`. 0 means one per core.
    pub threads: usize,
    /// Tiered storage settings, if enabled.
    pub tiering: Option<TieredStorageConfig>,
    /// All explicitly set values, as text.
    pub set: BTreeMap<String, String>,
    /// Per-listener configs.
    of_listeners: ListenerConfigs,
}

/// A parsed configuration and its warnings.
#[derive(Clone, Debug)]
pub struct ParsedConfig {
    /// The configuration.
    pub config: NodeConfig,
    /// Warnings for the operator.
    pub warnings: Vec<Warning>,
}

impl NodeConfig {
    /// Parses and validates a node's properties.
    ///
    /// # Errors
    ///
    /// Returns a message for every problem that prevents startup: invalid values, conflicts, and security settings that
    /// this version does not implement.
    pub fn from_properties(properties: &Properties) -> Result<ParsedConfig, Vec<String>> {
        let mut errors = Vec::new();
        let mut warnings = Vec::new();
        let mut set = BTreeMap::new();
        let plug_ins = tiering::prefixes(properties);
        for key in &properties.duplicates {
            warnings.push(Warning(format!("{key} is set more than once: using the last value")));
        }
        for (key, value) in properties.iter() {
            if let Err(error) = providers::check_resolved(key, value) {
                errors.push(error.to_string());
            } else if !plug_ins.iter().any(|prefix| key.starts_with(prefix)) && !providers::is_provider_config(key) {
                check_one(key, value, &mut errors, &mut warnings);
            }
            if node_row(key).is_some() {
                set.insert(key.to_owned(), value.trim().to_owned());
            }
        }
        let values = Values { set: &set };
        let tiering = tiering::read(properties, &mut errors);
        match read(&values, properties) {
            Ok(mut config) if errors.is_empty() => {
                // The legacy `broker.id` mirrors `node.id`, so that both are reported.
                set.entry("broker.id".to_owned()).or_insert_with(|| config.node_id.to_string());
                (config.set, config.tiering) = (set, tiering);
                Ok(ParsedConfig { config, warnings })
            }
            Ok(_) => Err(errors),
            Err(more) => {
                errors.extend(more);
                Err(errors)
            }
        }
    }

    /// Returns a config's value as text: the configured value, or else the default.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<&str> {
        Values { set: &self.set }.text(name)
    }

    /// Returns the value of an integer config.
    ///
    /// # Panics
    ///
    /// Panics if `name` has no integer value or default. That is a bug in the caller, since values are validated at
    /// startup.
    #[must_use]
    pub fn number(&self, name: &str) -> i64 {
        let text = self.value(name).unwrap_or_else(|| panic!("{name} has no value"));
        text.parse().unwrap_or_else(|_| panic!("{name} is no whole number"))
    }

    /// Returns the inter-broker listener: the client listener named by `inter.broker.listener.name` or
    /// `security.inter.broker.protocol`, or else the first client listener.
    #[must_use]
    pub fn inter_broker_listener(&self) -> &str {
        let wanted = self.configured_inter_broker_listener();
        let mut for_clients = self.listeners.iter().filter(|listener| !listener.is_controller).peekable();
        let first = for_clients.peek().map_or("", |listener| listener.name.as_str());
        for_clients.find(|listener| listener.name.eq_ignore_ascii_case(wanted)).map_or(first, |found| &found.name)
    }

    /// Returns the configured name of the inter-broker listener, even on a controller that has no such listener.
    #[must_use]
    pub fn configured_inter_broker_listener(&self) -> &str {
        let named = self.value("inter.broker.listener.name").filter(|name| !name.is_empty());
        named.or_else(|| self.value("security.inter.broker.protocol")).unwrap_or_default()
    }

    /// Returns this configuration with the dynamic connection settings applied: `ssl.*`, `sasl.*` and per-listener
    /// configs.
    ///
    /// # Errors
    ///
    /// Returns a message for each invalid value and for each port that would be exposed without authentication.
    pub fn with_dynamic<'a>(
        &self,
        dynamic: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Result<NodeConfig, Vec<String>> {
        let (mut config, mut own) = (self.clone(), Properties::default());
        for (name, value) in dynamic {
            providers::check_resolved(name, value).map_err(|error| vec![error.to_string()])?;
            if listener_configs::has_prefix(name) {
                own.set(name, value);
            } else if name.starts_with("ssl.") || name.starts_with("sasl.") {
                config.set.insert(name.to_owned(), value.trim().to_owned());
            }
        }
        let mut errors = Vec::new();
        let values = Values { set: &config.set };
        let own = listener_configs::read(&own, &self.listeners, &values, &mut errors);
        config.of_listeners.extend(own);
        exposure::check(&values, &self.listeners, &config.of_listeners, &mut errors);
        if errors.is_empty() { Ok(config) } else { Err(errors) }
    }

    /// Returns a config for a listener: its own value, or else the node-wide value, or else the default.
    #[must_use]
    pub fn listener_value(&self, listener: &str, name: &str) -> Option<&str> {
        let own = self.of_listeners.get(&lookup_key(listener, name));
        own.map(String::as_str).or_else(|| self.value(name))
    }

    /// Returns a config for a listener's SASL mechanism: its own value, or else the listener's.
    #[must_use]
    pub fn mechanism_value(&self, listener: &str, mechanism: &str, name: &str) -> Option<&str> {
        let own = self.of_listeners.get(&lookup_key(&format!("{listener}.{mechanism}"), name));
        own.map(String::as_str).or_else(|| self.listener_value(listener, name))
    }

    /// Returns the TLS and SASL configs of a listener under their plain names, as a client of it would set them. With a
    /// `mechanism`, that mechanism's own values take precedence. The result may contain secrets.
    #[must_use]
    pub fn security_properties(&self, listener: &str, mechanism: Option<&str>) -> BTreeMap<String, String> {
        let is_security = |name: &&str| ["ssl.", "sasl.", "thalweg.ssl."].iter().any(|prefix| name.starts_with(prefix));
        let value = |name| match mechanism {
            Some(mechanism) => self.mechanism_value(listener, mechanism, name),
            None => self.listener_value(listener, name),
        };
        let names = broker_rows().iter().map(|row| row.name).filter(is_security);
        let fixed = [("security.protocol", Some(self.protocol_of(listener).name())), ("sasl.mechanism", mechanism)];
        let all = names.map(|name| (name, value(name))).chain(fixed);
        all.filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned()))).collect()
    }

    /// Returns the name of the listener used to reach controllers. A broker-only node does not bind it.
    #[must_use]
    pub fn controller_listener(&self) -> Option<String> {
        words(self.value("controller.listener.names")?).next().map(str::to_ascii_uppercase)
    }

    /// Returns the security protocol of the named listener, on this node or others.
    #[must_use]
    pub fn protocol_of(&self, listener: &str) -> SecurityProtocol {
        let is_controller = self.controller_listener().is_some_and(|name| name == listener);
        // A listener without a protocol was rejected at startup.
        protocol_of(&Values { set: &self.set }, listener, is_controller).unwrap_or(SecurityProtocol::Plaintext)
    }

    /// Returns the listener with this name.
    #[must_use]
    pub fn listener(&self, name: &str) -> Option<&Listener> {
        self.listeners.iter().find(|listener| listener.name == name)
    }
}

/// Returns the configs that DescribeConfigs lists for a broker.
#[must_use]
pub fn broker_rows() -> &'static [Row] {
    node_rows()
}

/// Prefixes under which listeners, plugins and clients have their own configs.
const PREFIXES: &[&str] = &["listener.name.", "ssl.", "sasl.", "metric.", "confluent."];

fn check_one(key: &str, value: &str, errors: &mut Vec<String>, warnings: &mut Vec<Warning>) {
    let Some(row) = node_row(key) else {
        if !PREFIXES.iter().any(|prefix| key.starts_with(prefix)) {
            warnings.push(Warning(format!("{key} is not a known Kafka 4.4 or Thalweg config: ignoring it")));
        }
        return;
    };
    if let Err(why) = row.check(value) {
        errors.push(why.into());
    }
    match row.honoured {
        ConfigSupport::Yes => {}
        ConfigSupport::Protects => errors.extend(check_protection(key, row, value).err().map(String::from)),
        ConfigSupport::NotYet if Some(value.trim()) == row.default => {}
        ConfigSupport::NotYet => warnings.push(Warning(format!("{key} is not honoured yet: it has no effect"))),
    }
}

fn read(values: &Values<'_>, properties: &Properties) -> Result<NodeConfig, Vec<String>> {
    let mut errors = Vec::new();
    let roles = roles(values, &mut errors);
    let node_id = node_id(values, &mut errors);
    let listeners = listeners(values, roles, &mut errors);
    let of_listeners = listener_configs::read(properties, &listeners, values, &mut errors);
    exposure::check(values, &listeners, &of_listeners, &mut errors);
    check_early(values, &listeners, &mut errors);
    let quorum_voters = voters(values, &mut errors);
    let is_alone = roles.broker && roles.controller && values.has_no_quorum();
    if !is_alone
        && values.given("controller.quorum.voters").is_none_or(|text| words(text).next().is_none())
        && values.given("controller.quorum.bootstrap.servers").is_none()
    {
        errors.push("one of controller.quorum.bootstrap.servers and controller.quorum.voters must be set".into());
    }
    let dirs = values.given("log.dirs").or_else(|| values.text("log.dir")).unwrap_or_default();
    let log_dirs: Vec<PathBuf> = words(dirs).map(PathBuf::from).collect();
    if log_dirs.is_empty() {
        errors.push("log.dirs is empty: specify at least one data directory".into());
    } else if has_gap(dirs) {
        errors.push("log.dirs contains an empty entry: remove it".into());
    }
    errors.extend(misplaced(roles, node_id, &quorum_voters));
    group_bounds::check(&|name| values.text(name)?.parse().ok(), &mut errors);
    let (has_authorizer, reads_by_rack) = (has_authorizer(values, &mut errors), reads_by_rack(values, &mut errors));
    if !errors.is_empty() {
        return Err(errors);
    }
    let size = |name: &str| usize::try_from(values.number(name)).unwrap_or(0);
    let request_bytes_max = size("socket.request.max.bytes");
    let request_memory_bytes = request_memory_bytes(size("queued.max.request.bytes"), request_bytes_max)
        .map_err(|error| vec![error.into()])?;
    Ok(NodeConfig {
        roles,
        node_id,
        listeners,
        quorum_voters,
        metadata_log_dir: values.given("metadata.log.dir").map_or_else(|| log_dirs[0].clone(), PathBuf::from),
        log_dirs,
        rack: values.given("broker.rack").map(str::to_owned),
        has_authorizer,
        reads_by_rack,
        auto_create_topics_enable: values.flag("auto.create.topics.enable"),
        delete_topic_enable: values.flag("delete.topic.enable"),
        num_partitions: values.number("num.partitions") as i32,
        default_replication_factor: values.number("default.replication.factor") as i16,
        max_request_partition_size_limit: values.number("max.request.partition.size.limit") as i32,
        request_bytes_max,
        request_memory_bytes,
        fetch_bytes_max: size("fetch.max.bytes"),
        fetch_session_slots: size("max.incremental.fetch.session.cache.slots"),
        fsync: values.text("log.durability") != Some("pagecache"),
        disk_reserve_bytes: values.number("thalweg.disk.reserve.bytes"),
        metrics_listen: values.text("thalweg.metrics.listen").unwrap_or_default().to_owned(),
        threads: size("thalweg.threads"),
        set: BTreeMap::new(),
        tiering: None,
        of_listeners,
    })
}

/// Returns the total memory limit for partially received requests, in bytes.
fn request_memory_bytes(configured: usize, request_bytes_max: usize) -> Result<usize, ConfigError> {
    match configured {
        // Kafka's default is unlimited, which lets partially sent requests exhaust memory (S03).
        0 => Ok(2 * request_bytes_max),
        bytes if bytes >= request_bytes_max => Ok(bytes),
        bytes => Err(format!(
            "queued.max.request.bytes is {bytes}, less than socket.request.max.bytes ({request_bytes_max}): raise it, or leave it out"
        ).into()),
    }
}

/// Returns whether an authorizer is configured. Kafka's `StandardAuthorizer` is built in; no other class can be loaded.
fn has_authorizer(values: &Values<'_>, errors: &mut Vec<String>) -> bool {
    const STANDARD: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    match values.given("authorizer.class.name") {
        None => false,
        Some(STANDARD) => true,
        Some(other) => {
            errors
                .push(format!("authorizer.class.name is {other}, which cannot be run here: there is only {STANDARD}"));
            true
        }
    }
}

/// Returns whether consumers are directed to a replica in their own rack.
fn reads_by_rack(values: &Values<'_>, errors: &mut Vec<String>) -> bool {
    const BY_RACK: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
    const LEADER: &str = "org.apache.kafka.common.replica.LeaderSelector";
    match values.given("replica.selector.class") {
        None | Some("" | LEADER) => false,
        Some(BY_RACK) => true,
        Some(other) => {
            errors.push(format!("replica.selector.class is {other}: only {BY_RACK} and {LEADER} are supported"));
            false
        }
    }
}

fn node_id(values: &Values<'_>, errors: &mut Vec<String>) -> i32 {
    let (newer, older) = (values.given("node.id"), values.given("broker.id"));
    if let (Some(newer), Some(older)) = (newer, older)
        && newer != older
    {
        errors.push(format!(
            "broker.id is {older} but node.id is {newer}: remove broker.id, the legacy name for node.id"
        ));
    }
    let id = newer.or(older).and_then(|id| id.parse::<i32>().ok()).filter(|id| *id >= 0);
    id.unwrap_or_else(|| {
        errors.push("node.id is missing or not a number of 0 or more: give this node its id".into());
        0
    })
}

/// Returns an error message if the roles contradict `controller.quorum.voters`. A static quorum identifies voters by ID
/// alone, so it would count a broker with a voter's ID toward its majority.
fn misplaced(roles: Roles, node_id: i32, voters: &[QuorumVoter]) -> Option<String> {
    match (roles.controller, voters.iter().any(|voter| voter.node_id == node_id)) {
        (true, false) if !voters.is_empty() => {
            Some(format!("controller.quorum.voters has no voter {node_id}, and this node is a controller: add it"))
        }
        (false, true) => Some(format!(
            "node.id {node_id} is a voter's in controller.quorum.voters, and this node is no controller: give it \
             an id that no controller has"
        )),
        _ => None,
    }
}

fn roles(values: &Values<'_>, errors: &mut Vec<String>) -> Roles {
    let named: Vec<_> = words(values.given("process.roles").unwrap_or_default()).collect();
    let roles = Roles { broker: named.contains(&"broker"), controller: named.contains(&"controller") };
    if named.is_empty() {
        errors.push("process.roles is missing: set it to broker,controller for a single node".into());
    } else if let Some(other) = named.iter().find(|name| !["broker", "controller"].contains(name)) {
        errors.push(format!("process.roles contains {other}: the valid roles are broker and controller"));
    }
    roles
}

/// Checks that every listener in `early.start.listeners` exists.
fn check_early(values: &Values<'_>, listeners: &[Listener], errors: &mut Vec<String>) {
    let controllers = || words(values.given("controller.listener.names").unwrap_or_default());
    for name in words(values.given("early.start.listeners").unwrap_or_default()) {
        let is_it = |known: &str| known.eq_ignore_ascii_case(name);
        if !listeners.iter().any(|listener| is_it(&listener.name)) && !controllers().any(is_it) {
            errors.push(format!("early.start.listeners names {name}, and there is no such listener"));
        }
    }
}

fn voters(values: &Values<'_>, errors: &mut Vec<String>) -> Vec<QuorumVoter> {
    let mut voters = Vec::new();
    for word in words(values.given("controller.quorum.voters").unwrap_or_default()) {
        let parsed = word.split_once('@').and_then(|(id, address)| {
            let (host, port) = address.rsplit_once(':')?;
            let endpoint = Endpoint { host: host.to_owned(), port: port.parse().ok()? };
            Some(QuorumVoter { node_id: id.parse().ok().filter(|id| *id >= 0)?, endpoint })
        });
        match parsed {
            Some(voter) => voters.push(voter),
            None => errors.push(format!("`{word}` in controller.quorum.voters is not ID@HOST:PORT")),
        }
    }
    voters
}
