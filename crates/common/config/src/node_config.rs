//! A node's typed configuration, parsed from `server.properties` and validated as a whole.

use crate::certificate_only_users::{CERTIFICATE_ONLY_USERS, find_invalid_entry};
use crate::key::{DynamicKey, Key, Scalar, Text};
use crate::list::{has_empty_item, list_items};
use crate::listener_configs::{self, ListenerConfigs, check_security_config, lookup_key};
use crate::listeners::{
    Endpoint, Listener, SecurityProtocol, parse_listeners, security_protocol_for,
};
use crate::properties::Properties;
use crate::row::{ConfigDef, ConfigSupport};
use crate::tiered_storage::{self, TieredStorageConfig};
use crate::topic_policy::TopicPolicy;
use crate::values::{ProcessRoles, RawConfigValues};
use crate::{group_bounds, insecure_listeners, node_row, node_rows, providers};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use types::ConfigError;

/// A configuration warning for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigWarning(pub String);

/// A voter in `controller.quorum.voters`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumVoter {
    /// The voter's node ID.
    pub node_id: i32,
    /// The voter's address.
    pub endpoint: Endpoint,
}

/// A node's configuration. `Debug` omits its values, because they include secrets.
#[derive(Clone)]
pub struct NodeConfig {
    /// process.roles.
    pub roles: ProcessRoles,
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
    pub rack_aware_fetch: bool,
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
    pub is_fsync_enabled: bool,
    /// thalweg.disk.reserve.bytes.
    pub disk_reserve_bytes: i64,
    /// thalweg.metrics.listen.
    pub metrics_listen: String,
    /// `thalweg.threads`. 0 means one per core.
    pub threads: usize,
    /// Tiered storage settings, if enabled.
    pub tiered_storage: Option<TieredStorageConfig>,
    /// All explicitly set values, as text.
    pub set: BTreeMap<String, String>,
    /// `config.providers` and the providers' own settings, which resolve the secrets of mirrors.
    pub config_providers: Properties,
    /// Per-listener configs.
    listener_configs: ListenerConfigs,
}

impl fmt::Debug for NodeConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeConfig")
            .field("node_id", &self.node_id)
            .finish_non_exhaustive()
    }
}

/// A parsed configuration and its warnings.
#[derive(Clone, Debug)]
pub struct ParsedConfig {
    /// The configuration.
    pub config: NodeConfig,
    /// Warnings for the operator.
    pub warnings: Vec<ConfigWarning>,
}

impl NodeConfig {
    /// Parses and validates a node's properties.
    ///
    /// # Errors
    ///
    /// Returns one message for each problem that prevents startup: invalid values, conflicting configs, and security
    /// settings that this version of Thalweg does not implement. No message quotes a value from a config provider.
    pub fn from_properties(properties: &Properties) -> Result<ParsedConfig, Vec<String>> {
        Self::parse(properties).map_err(|errors| {
            errors
                .iter()
                .map(|error| properties.hide_resolved_values(error))
                .collect()
        })
    }

    fn parse(properties: &Properties) -> Result<ParsedConfig, Vec<String>> {
        let mut errors = Vec::new();
        let mut warnings = Vec::new();
        check_properties(properties, &mut errors, &mut warnings);

        let mut set = BTreeMap::new();
        for (key, value) in properties.iter() {
            if let Some(row) = node_row(key) {
                set.insert(key.to_owned(), row.normalize_value(value));
            }
        }

        let tiered_storage = tiered_storage::parse_tiered_storage_config(properties, &mut errors);
        let unused_warnings = tiered_storage::unused_metadata_config_warnings(properties);
        warnings.extend(unused_warnings.into_iter().map(ConfigWarning));

        let mut config = match parse_node_config(&RawConfigValues { set: &set }, properties) {
            Ok(config) if errors.is_empty() => config,
            Ok(_) => return Err(errors),
            Err(node_errors) => {
                errors.extend(node_errors);
                return Err(errors);
            }
        };

        // Fill in the legacy `broker.id` config from `node.id`, so that the node reports its ID under both names.
        set.entry("broker.id".to_owned())
            .or_insert_with(|| config.node_id.to_string());
        config.set = set;
        config.tiered_storage = tiered_storage;

        Ok(ParsedConfig { config, warnings })
    }

    /// Returns the configured value of a number or a flag, or else its default.
    ///
    /// # Panics
    ///
    /// Panics if the value does not parse, which the validation at startup rules out.
    #[must_use]
    pub fn get<T: Scalar>(&self, key: Key<T>) -> T {
        self.parsed_value(key.name())
    }

    /// Returns the configured value of a string or a list, or else its default if it has one.
    #[must_use]
    pub fn text(&self, key: Key<Text>) -> Option<&str> {
        self.value(key.name())
    }

    /// Returns the value that a dynamic config has unless the metadata overrides it. Use this only for a component that
    /// applies those overrides itself.
    ///
    /// # Panics
    ///
    /// Panics if the config is not of type `T`.
    #[must_use]
    pub fn file_value<T: Scalar>(&self, key: DynamicKey) -> T {
        self.parsed_value(key.name())
    }

    fn parsed_value<T: Scalar>(&self, name: &str) -> T {
        let value = self.value(name).and_then(|text| text.parse().ok());
        value.unwrap_or_else(|| panic!("{name} should have a value of the requested type"))
    }

    /// Like [`NodeConfig::text`], for a name that is known only at run time.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<&str> {
        RawConfigValues { set: &self.set }.get_or_default(name)
    }

    /// Returns the inter-broker listener: the client listener named by `inter.broker.listener.name` or
    /// `security.inter.broker.protocol`, or else the first client listener.
    #[must_use]
    pub fn inter_broker_listener(&self) -> &str {
        let configured = self.configured_inter_broker_listener();
        let mut client_listeners = self
            .listeners
            .iter()
            .filter(|listener| !listener.is_controller)
            .map(|listener| listener.name.as_str());

        match client_listeners
            .clone()
            .find(|name| name.eq_ignore_ascii_case(configured))
        {
            Some(name) => name,
            None => client_listeners.next().unwrap_or_default(),
        }
    }

    /// Returns the configured name of the inter-broker listener. This works even on a controller-only node, which does
    /// not have that listener itself.
    #[must_use]
    pub fn configured_inter_broker_listener(&self) -> &str {
        let named = self
            .value("inter.broker.listener.name")
            .filter(|name| !name.is_empty());
        named
            .or_else(|| self.value("security.inter.broker.protocol"))
            .unwrap_or_default()
    }

    /// Returns this configuration with the dynamic connection settings applied: `ssl.*`, `sasl.*` and per-listener
    /// configs.
    ///
    /// # Errors
    ///
    /// Returns a message for each invalid value and for each port that would be exposed without authentication.
    pub fn with_dynamic_configs<'a>(
        &self,
        dynamic: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Result<NodeConfig, Vec<String>> {
        let mut config = self.clone();
        let mut listener_props = Properties::default();
        for (name, value) in dynamic {
            providers::check_resolved(name, value).map_err(|error| vec![error.to_string()])?;
            if listener_configs::has_prefix(name) {
                listener_props.set(name, value);
            } else if name.starts_with("ssl.") || name.starts_with("sasl.") {
                config.set.insert(name.to_owned(), value.trim().to_owned());
            }
        }

        let mut errors = Vec::new();
        let values = RawConfigValues { set: &config.set };
        let overrides = listener_configs::parse_listener_configs(
            &listener_props,
            &self.listeners,
            &values,
            &mut errors,
        );
        config.listener_configs.extend(overrides);

        insecure_listeners::check_insecure_listeners(
            &values,
            &self.listeners,
            &config.listener_configs,
            &mut errors,
        );

        if errors.is_empty() {
            Ok(config)
        } else {
            Err(errors)
        }
    }

    /// Returns the value of a config for a listener. Uses the listener-prefixed value if it is set, then the node-wide
    /// value, and then the default.
    #[must_use]
    pub fn listener_value(&self, listener: &str, name: &str) -> Option<&str> {
        let listener_value = self.listener_configs.get(&lookup_key(listener, name));
        listener_value
            .map(String::as_str)
            .or_else(|| self.value(name))
    }

    /// Returns the value of a config for one SASL mechanism on a listener. Uses the mechanism-prefixed value if it is
    /// set, and otherwise the listener's value.
    #[must_use]
    pub fn mechanism_value(&self, listener: &str, mechanism: &str, name: &str) -> Option<&str> {
        let mechanism_value = self
            .listener_configs
            .get(&lookup_key(&format!("{listener}.{mechanism}"), name));
        mechanism_value
            .map(String::as_str)
            .or_else(|| self.listener_value(listener, name))
    }

    /// Returns the TLS and SASL configs that a client needs to connect to the given listener, with the listener prefix
    /// removed from their names. If `mechanism` is given, values set for that SASL mechanism take precedence. The
    /// result may contain secrets.
    #[must_use]
    pub fn security_properties(
        &self,
        listener: &str,
        mechanism: Option<&str>,
    ) -> BTreeMap<String, String> {
        const SECURITY_PREFIXES: [&str; 3] = ["ssl.", "sasl.", "thalweg.ssl."];

        let mut properties = BTreeMap::new();
        for ConfigDef { name, .. } in broker_rows() {
            if !SECURITY_PREFIXES
                .iter()
                .any(|prefix| name.starts_with(prefix))
            {
                continue;
            }

            let value = match mechanism {
                Some(mechanism) => self.mechanism_value(listener, mechanism, name),
                None => self.listener_value(listener, name),
            };
            if let Some(value) = value {
                properties.insert((*name).to_owned(), value.to_owned());
            }
        }

        let protocol = self.security_protocol_for(listener).name();
        properties.insert("security.protocol".to_owned(), protocol.to_owned());
        if let Some(mechanism) = mechanism {
            properties.insert("sasl.mechanism".to_owned(), mechanism.to_owned());
        }

        properties
    }

    /// Returns the name of the listener used to reach controllers. A broker-only node connects to this listener but
    /// does not listen on it.
    #[must_use]
    pub fn controller_listener(&self) -> Option<String> {
        list_items(self.value("controller.listener.names")?)
            .next()
            .map(str::to_ascii_uppercase)
    }

    /// Returns the security protocol of the named listener, on this node or others.
    #[must_use]
    pub fn security_protocol_for(&self, listener: &str) -> SecurityProtocol {
        let is_controller = self
            .controller_listener()
            .is_some_and(|name| name == listener);
        // The fallback is never needed for a configured listener, because a listener without a security protocol is
        // rejected at startup.
        security_protocol_for(&RawConfigValues { set: &self.set }, listener, is_controller)
            .unwrap_or(SecurityProtocol::Plaintext)
    }

    /// Returns the listener with this name.
    #[must_use]
    pub fn listener(&self, name: &str) -> Option<&Listener> {
        self.listeners.iter().find(|listener| listener.name == name)
    }
}

/// Returns the configs that DescribeConfigs lists for a broker.
#[must_use]
pub fn broker_rows() -> &'static [ConfigDef] {
    node_rows()
}

/// Checks each property on its own. The settings of plugins and config providers are checked where they are parsed.
fn check_properties(
    properties: &Properties,
    errors: &mut Vec<String>,
    warnings: &mut Vec<ConfigWarning>,
) {
    for key in &properties.duplicate_keys {
        warnings.push(ConfigWarning(format!(
            "{key} is set more than once: using the last value"
        )));
    }

    let plugin_prefixes = tiered_storage::plugin_prefixes(properties);
    for (key, value) in properties.iter() {
        if let Err(error) = providers::check_resolved(key, value) {
            errors.push(error.to_string());
            continue;
        }

        let is_plugin_config = plugin_prefixes.iter().any(|prefix| key.starts_with(prefix));
        if !is_plugin_config && !providers::is_provider_config(key) {
            check_property(key, value, errors, warnings);
        }
    }
}

/// Validates a config's value, and warns if the config is unknown or has no effect.
fn check_property(
    key: &str,
    value: &str,
    errors: &mut Vec<String>,
    warnings: &mut Vec<ConfigWarning>,
) {
    let Some(row) = node_row(key) else {
        // `parse_listener_configs` rejects an unknown or invalid config that has a listener prefix.
        if !listener_configs::has_prefix(key) {
            warnings.push(ConfigWarning(format!(
                "{key} is not a known Kafka 4.4 or Thalweg config: ignoring it"
            )));
        } else if let Some(row) = listener_configs::prefixed_config_def(key) {
            warnings.extend(row.no_effect_warning(key, value).map(ConfigWarning));
        }
        return;
    };

    if let Err(reason) = row.validate_value(value) {
        errors.push(reason.into());
    }
    if row.support == ConfigSupport::UnsafeToIgnore
        && let Err(reason) = check_security_config(key, row, value)
    {
        errors.push(reason.into());
    }

    warnings.extend(row.no_effect_warning(key, value).map(ConfigWarning));
}

/// Builds the typed configuration. Returns all errors that it finds, not only the first.
fn parse_node_config(
    values: &RawConfigValues<'_>,
    properties: &Properties,
) -> Result<NodeConfig, Vec<String>> {
    let mut errors = Vec::new();
    let roles = parse_roles(values, &mut errors);
    let node_id = node_id(values, &mut errors);

    let listeners = parse_listeners(values, roles, &mut errors);
    let listener_configs =
        listener_configs::parse_listener_configs(properties, &listeners, values, &mut errors);
    insecure_listeners::check_insecure_listeners(
        values,
        &listeners,
        &listener_configs,
        &mut errors,
    );
    check_early_start_listeners(values, &listeners, &mut errors);

    let quorum_voters = parse_quorum_voters(values, &mut errors);
    check_quorum_is_configured(values, roles, &mut errors);
    let log_dirs = parse_log_dirs(values, &mut errors);
    errors.extend(voter_role_conflict(roles, node_id, &quorum_voters));

    check_limits_and_policies(values, &mut errors);
    let has_authorizer = has_authorizer(values, &mut errors);
    let rack_aware_fetch = is_rack_aware_fetch(values, &mut errors);

    // The code below relies on valid values, such as a non-empty `log_dirs`.
    if !errors.is_empty() {
        return Err(errors);
    }

    let request_bytes_max = values.get_usize("socket.request.max.bytes");
    let request_memory_bytes = request_memory_bytes(
        values.get_usize("queued.max.request.bytes"),
        request_bytes_max,
    )
    .map_err(|error| vec![error.into()])?;

    // The caller fills in `set` and `tiered_storage`.
    Ok(NodeConfig {
        roles,
        node_id,
        listeners,
        quorum_voters,
        metadata_log_dir: values
            .get_explicit("metadata.log.dir")
            .map_or_else(|| log_dirs[0].clone(), PathBuf::from),
        log_dirs,
        rack: values.get_explicit("broker.rack").map(str::to_owned),
        has_authorizer,
        rack_aware_fetch,
        auto_create_topics_enable: values.get_bool("auto.create.topics.enable"),
        delete_topic_enable: values.get_bool("delete.topic.enable"),
        num_partitions: values.get_i64("num.partitions") as i32,
        default_replication_factor: values.get_i64("default.replication.factor") as i16,
        max_request_partition_size_limit: values.get_i64("max.request.partition.size.limit") as i32,
        request_bytes_max,
        request_memory_bytes,
        fetch_bytes_max: values.get_usize("fetch.max.bytes"),
        fetch_session_slots: values.get_usize("max.incremental.fetch.session.cache.slots"),
        is_fsync_enabled: values.get_or_default("log.durability") != Some("pagecache"),
        disk_reserve_bytes: values.get_i64("thalweg.disk.reserve.bytes"),
        metrics_listen: values
            .get_or_default("thalweg.metrics.listen")
            .unwrap_or_default()
            .to_owned(),
        threads: values.get_usize("thalweg.threads"),
        set: BTreeMap::new(),
        config_providers: providers::provider_configs(properties),
        tiered_storage: None,
        listener_configs,
    })
}

/// Checks that the node can find the controller quorum, unless it runs standalone.
fn check_quorum_is_configured(
    values: &RawConfigValues<'_>,
    roles: ProcessRoles,
    errors: &mut Vec<String>,
) {
    let is_standalone = roles.broker && roles.controller && values.has_no_quorum_config();
    let has_voters = values
        .explicit_items("controller.quorum.voters")
        .next()
        .is_some();
    let has_bootstrap_servers = values
        .get_explicit("controller.quorum.bootstrap.servers")
        .is_some();

    if !is_standalone && !has_voters && !has_bootstrap_servers {
        errors.push(
            "one of controller.quorum.bootstrap.servers and controller.quorum.voters must be set"
                .into(),
        );
    }
}

fn parse_log_dirs(values: &RawConfigValues<'_>, errors: &mut Vec<String>) -> Vec<PathBuf> {
    let dirs = values
        .get_explicit("log.dirs")
        .or_else(|| values.get_or_default("log.dir"))
        .unwrap_or_default();
    let log_dirs: Vec<PathBuf> = list_items(dirs).map(PathBuf::from).collect();

    if log_dirs.is_empty() {
        errors.push("log.dirs is empty: specify at least one data directory".into());
    } else if has_empty_item(dirs) {
        errors.push("log.dirs contains an empty entry: remove it".into());
    }

    log_dirs
}

/// Checks the bounds of the group configs, the certificate-only users and the topic policy.
fn check_limits_and_policies(values: &RawConfigValues<'_>, errors: &mut Vec<String>) {
    group_bounds::check_group_config_bounds(
        &|name| values.get_or_default(name)?.parse().ok(),
        errors,
    );

    if let Some(users) = values.get_or_default(CERTIFICATE_ONLY_USERS) {
        errors.extend(find_invalid_entry(users));
    }

    if let Err(reason) = TopicPolicy::resolve(&|name| values.set.get(name).cloned()) {
        errors.push(reason.into());
    }
}

/// Returns the memory limit for partially received requests, in bytes. `configured` is the value of
/// `queued.max.request.bytes`, and `request_bytes_max` is the maximum request size.
fn request_memory_bytes(configured: usize, request_bytes_max: usize) -> Result<usize, ConfigError> {
    match configured {
        // Default to twice the maximum request size. Kafka's default is unlimited, which lets clients exhaust memory by
        // sending incomplete requests (see attack S03 in docs/internals/attacks.md).
        0 => Ok(2 * request_bytes_max),
        bytes if bytes >= request_bytes_max => Ok(bytes),
        bytes => Err(format!(
            "queued.max.request.bytes is {bytes}, less than socket.request.max.bytes ({request_bytes_max}): increase it or remove it"
        ).into()),
    }
}

/// Returns whether an authorizer is configured. Kafka's `StandardAuthorizer` is built in; no other class can be loaded.
fn has_authorizer(values: &RawConfigValues<'_>, errors: &mut Vec<String>) -> bool {
    const STANDARD_AUTHORIZER_CLASS: &str =
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    // These classes kept their ACLs in ZooKeeper. `StandardAuthorizer` replaced them, with the same ACLs and configs.
    const ZOOKEEPER_AUTHORIZER_CLASSES: [&str; 2] = [
        "kafka.security.authorizer.AclAuthorizer",
        "kafka.security.auth.SimpleAclAuthorizer",
    ];

    match values.get_explicit("authorizer.class.name") {
        None => false,
        Some(STANDARD_AUTHORIZER_CLASS) => true,
        Some(class) if ZOOKEEPER_AUTHORIZER_CLASSES.contains(&class) => true,
        Some(other) => {
            errors.push(format!(
                "authorizer.class.name is {other}, which this node cannot load: only {STANDARD_AUTHORIZER_CLASS} is supported"
            ));
            true
        }
    }
}

/// Returns whether consumers are directed to a replica in their own rack.
fn is_rack_aware_fetch(values: &RawConfigValues<'_>, errors: &mut Vec<String>) -> bool {
    const RACK_AWARE_SELECTOR_CLASS: &str =
        "org.apache.kafka.common.replica.RackAwareReplicaSelector";
    const LEADER_SELECTOR_CLASS: &str = "org.apache.kafka.common.replica.LeaderSelector";
    match values.get_explicit("replica.selector.class") {
        None | Some("" | LEADER_SELECTOR_CLASS) => false,
        Some(RACK_AWARE_SELECTOR_CLASS) => true,
        Some(other) => {
            errors.push(format!(
                "replica.selector.class is {other}: only {RACK_AWARE_SELECTOR_CLASS} and {LEADER_SELECTOR_CLASS} are supported"
            ));
            false
        }
    }
}

fn node_id(values: &RawConfigValues<'_>, errors: &mut Vec<String>) -> i32 {
    let node_id = values.get_explicit("node.id");
    let broker_id = values.get_explicit("broker.id");
    if let (Some(node_id), Some(broker_id)) = (node_id, broker_id)
        && node_id != broker_id
    {
        errors.push(format!(
            "broker.id is {broker_id} but node.id is {node_id}: remove broker.id, the legacy name for node.id"
        ));
    }

    match node_id.or(broker_id).map(str::parse) {
        Some(Ok(id)) if id >= 0 => id,
        _ => {
            errors.push("node.id is missing or invalid: set it to a non-negative integer".into());
            0
        }
    }
}

/// Returns an error message if `process.roles` contradicts `controller.quorum.voters`. A static quorum identifies
/// voters by node ID alone, so a broker-only node that uses a voter's ID would be counted toward the majority.
fn voter_role_conflict(
    roles: ProcessRoles,
    node_id: i32,
    voters: &[QuorumVoter],
) -> Option<String> {
    let is_voter = voters.iter().any(|voter| voter.node_id == node_id);

    if roles.controller && !is_voter && !voters.is_empty() {
        return Some(format!(
            "this node is a controller, but controller.quorum.voters has no voter {node_id}: add it"
        ));
    }
    if !roles.controller && is_voter {
        return Some(format!(
            "node.id {node_id} is a voter in controller.quorum.voters, but this node is not a controller: use an ID \
             that no controller has"
        ));
    }

    None
}

fn parse_roles(values: &RawConfigValues<'_>, errors: &mut Vec<String>) -> ProcessRoles {
    let named: Vec<_> = values.explicit_items("process.roles").collect();
    let roles = ProcessRoles {
        broker: named.contains(&"broker"),
        controller: named.contains(&"controller"),
    };

    if named.is_empty() {
        errors
            .push("process.roles is missing: set it to broker,controller for a single node".into());
    } else if let Some(other) = named
        .iter()
        .find(|name| !["broker", "controller"].contains(name))
    {
        errors.push(format!(
            "process.roles contains {other}: the valid roles are broker and controller"
        ));
    }

    roles
}

/// Checks that every listener in `early.start.listeners` exists.
fn check_early_start_listeners(
    values: &RawConfigValues<'_>,
    listeners: &[Listener],
    errors: &mut Vec<String>,
) {
    for name in values.explicit_items("early.start.listeners") {
        let is_bound = listeners
            .iter()
            .any(|listener| listener.name.eq_ignore_ascii_case(name));
        let is_controller = values
            .explicit_items("controller.listener.names")
            .any(|controller| controller.eq_ignore_ascii_case(name));

        if !is_bound && !is_controller {
            errors.push(format!(
                "early.start.listeners contains {name}, but there is no such listener"
            ));
        }
    }
}

fn parse_quorum_voters(values: &RawConfigValues<'_>, errors: &mut Vec<String>) -> Vec<QuorumVoter> {
    let mut voters = Vec::new();
    for word in values.explicit_items("controller.quorum.voters") {
        match parse_quorum_voter(word) {
            Some(voter) => voters.push(voter),
            None => errors.push(format!(
                "`{word}` in controller.quorum.voters is not ID@HOST:PORT"
            )),
        }
    }

    voters
}

/// Parses `ID@HOST:PORT`.
fn parse_quorum_voter(text: &str) -> Option<QuorumVoter> {
    let (id, address) = text.split_once('@')?;
    let node_id = id.parse().ok().filter(|id| *id >= 0)?;

    let (host, port) = address.rsplit_once(':')?;
    let endpoint = Endpoint {
        host: host.to_owned(),
        port: port.parse().ok()?,
    };
    Some(QuorumVoter { node_id, endpoint })
}
