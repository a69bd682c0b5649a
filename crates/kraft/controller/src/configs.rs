//! Alters the configs of topics, brokers and groups (KIP-339).

use crate::dead_letters::{self, DeadLetterAuthor};
use crate::internal_topics::InternalTopic;
use crate::resource_types::{
    ALL_BROKERS, BROKER_RESOURCE_TYPE, CLIENT_METRICS_RESOURCE_TYPE, GROUP_RESOURCE_TYPE,
    TOPIC_RESOURCE_TYPE,
};
use crate::topic_policy::ActiveTopicPolicy;
use crate::{Controller, ControllerResult, VersionedRecord, error_fields};
use config::{
    ConfigDef, ConfigSupport, ConfigType, DynamicUpdateMode, GroupKey, RestoreSource,
    append_or_subtract, broker_config_def, check_listener_config, client_metrics_row, group_keys,
    group_row, is_of_listener, is_security_config, is_ssl_store_config, list_items, node_row,
    topic_keys, topic_row, validate_topic,
};
use metadata::{BrokerRegistration, ELIGIBLE_REPLICAS, check_topic_name};
use protocol::messages::alter_configs_request::{self, AlterConfigsRequest};
use protocol::messages::alter_configs_response::{self, AlterConfigsResponse};
use protocol::messages::clear_elr_record::ClearElrRecord;
use protocol::messages::config_record::ConfigRecord;
use protocol::messages::incremental_alter_configs_request::{
    self, AlterableConfig, IncrementalAlterConfigsRequest,
};
use protocol::messages::incremental_alter_configs_response::{
    self, IncrementalAlterConfigsResponse,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{ApiError, ConfigError, ErrorCode, NodeId};

mod operation {
    pub(super) const OP_SET: i8 = 0;
    pub(super) const OP_DELETE: i8 = 1;
    pub(super) const OP_APPEND: i8 = 2;
    pub(super) const OP_SUBTRACT: i8 = 3;
}

type ConfigValues = BTreeMap<String, String>;

const DEAD_LETTER_TOPIC: &str = group_keys::ERRORS_DEADLETTERQUEUE_TOPIC_NAME.name();
const CORDONED_LOG_DIRS: &str = metadata::CORDON_CONFIG;
const MIN_ISR: &str = topic_keys::MIN_INSYNC_REPLICAS.name();
const STREAMS_ASSIGNOR: &str = group_keys::STREAMS_ASSIGNOR_NAME.name();
const STREAMS_STANDBY_REPLICAS: &str = group_keys::STREAMS_NUM_STANDBY_REPLICAS.name();
/// The session timeout and the heartbeat interval of each type of group.
const SESSION_KEYS: [(GroupKey<i32>, GroupKey<i32>); 3] = [
    (
        group_keys::CONSUMER_SESSION_TIMEOUT_MS,
        group_keys::CONSUMER_HEARTBEAT_INTERVAL_MS,
    ),
    (
        group_keys::SHARE_SESSION_TIMEOUT_MS,
        group_keys::SHARE_HEARTBEAT_INTERVAL_MS,
    ),
    (
        group_keys::STREAMS_SESSION_TIMEOUT_MS,
        group_keys::STREAMS_HEARTBEAT_INTERVAL_MS,
    ),
];

/// The state that the resources of one request share.
struct ConfigAlteration<'a> {
    policy: ActiveTopicPolicy,
    /// The type and name of each resource that the request lists exactly once.
    unique_resources: BTreeSet<(i8, &'a str)>,
    validate_only: bool,
    records: Vec<VersionedRecord>,
}

impl Controller {
    /// Handles IncrementalAlterConfigs. `author` identifies the requesting user, who is recorded if the request changes
    /// a group's dead-letter configs.
    #[must_use]
    pub fn incremental_alter_configs(
        &self,
        request: &IncrementalAlterConfigsRequest<'_>,
        author: Option<&DeadLetterAuthor>,
    ) -> ControllerResult<IncrementalAlterConfigsResponse<'static>> {
        let resources = request
            .resources
            .iter()
            .map(|resource| (resource.resource_type, &*resource.resource_name));
        let mut alteration = self.start_alteration(resources, request.validate_only);
        let mut response = IncrementalAlterConfigsResponse::default();

        for resource in &request.resources {
            let kind = resource.resource_type;
            let name = &*resource.resource_name;
            let new_values = || self.apply_incremental_ops(resource, author);
            let outcome = self.alter_resource(&mut alteration, kind, name, new_values);

            let (error_code, error_message) = error_fields(outcome);
            let result = incremental_alter_configs_response::AlterConfigsResourceResponse {
                error_code,
                error_message,
                resource_type: kind,
                resource_name: Cow::Owned(name.to_owned()),
                ..Default::default()
            };
            response.responses.push(result);
        }

        ControllerResult {
            records: alteration.records,
            response,
        }
    }

    /// Handles AlterConfigs, which replaces all configs of a resource.
    #[must_use]
    pub fn alter_configs(
        &self,
        request: &AlterConfigsRequest<'_>,
        author: Option<&DeadLetterAuthor>,
    ) -> ControllerResult<AlterConfigsResponse<'static>> {
        let resources = request
            .resources
            .iter()
            .map(|resource| (resource.resource_type, &*resource.resource_name));
        let mut alteration = self.start_alteration(resources, request.validate_only);
        let mut response = AlterConfigsResponse::default();

        for resource in &request.resources {
            let kind = resource.resource_type;
            let name = &*resource.resource_name;
            let new_values = || self.replacement_values(resource, author);
            let outcome = self.alter_resource(&mut alteration, kind, name, new_values);

            let (error_code, error_message) = error_fields(outcome);
            let result = alter_configs_response::AlterConfigsResourceResponse {
                error_code,
                error_message,
                resource_type: kind,
                resource_name: Cow::Owned(name.to_owned()),
                ..Default::default()
            };
            response.responses.push(result);
        }

        ControllerResult {
            records: alteration.records,
            response,
        }
    }

    fn start_alteration<'a>(
        &self,
        resources: impl Iterator<Item = (i8, &'a str)>,
        validate_only: bool,
    ) -> ConfigAlteration<'a> {
        ConfigAlteration {
            policy: self.topic_policy(),
            unique_resources: unique_resources(resources),
            validate_only,
            records: Vec::new(),
        }
    }

    /// Adds the records that give a resource the configs that `new_values` returns. The configs of a topic must neither
    /// conflict with its mirror nor violate the topic policy.
    fn alter_resource<'a>(
        &self,
        alteration: &mut ConfigAlteration<'a>,
        kind: i8,
        name: &'a str,
        new_values: impl FnOnce() -> Result<ConfigValues, ApiError>,
    ) -> Result<(), ApiError> {
        if !alteration.unique_resources.contains(&(kind, name)) {
            let reason = "Each resource must appear at most once.";
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }

        let values = new_values()?;
        if kind == TOPIC_RESOURCE_TYPE {
            let before = self.current_configs(kind, name);
            self.check_mirrored_configs(name, &before, &values)?;
            self.check_topic_config_change(&alteration.policy, name, &before, &values)?;
        }

        if !alteration.validate_only {
            let records = self.config_records(kind, name, &values);
            alteration.records.extend(records);
        }
        Ok(())
    }

    pub(crate) fn current_configs(&self, kind: i8, name: &str) -> ConfigValues {
        self.image
            .configs(kind, name)
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }

    /// Returns the validated configs that replace all configs of a resource. Rejects nulls and duplicates.
    fn replacement_values(
        &self,
        resource: &alter_configs_request::AlterConfigsResource<'_>,
        author: Option<&DeadLetterAuthor>,
    ) -> Result<ConfigValues, ApiError> {
        let mut values = ConfigValues::new();
        for config in &resource.configs {
            let key = &*config.name;
            let Some(value) = config.value.as_deref() else {
                let reason = format!("Null value not supported for {key}");
                return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
            };
            if values.contains_key(key) {
                return Err(duplicate_key_error(key));
            }

            values.insert(key.to_owned(), value.to_owned());
        }

        self.check_values(resource.resource_type, &resource.resource_name, &values)?;
        self.set_dead_letter_author(&mut values, author);
        Ok(values)
    }

    /// Returns the validated configs of a resource after the requested operations.
    fn apply_incremental_ops(
        &self,
        resource: &incremental_alter_configs_request::AlterConfigsResource<'_>,
        author: Option<&DeadLetterAuthor>,
    ) -> Result<ConfigValues, ApiError> {
        let kind = resource.resource_type;
        let mut values = self.current_configs(kind, &resource.resource_name);

        // Only the controller sets the author, so validation must not see the stored one.
        let last_author = values.remove_entry(config::DLQ_AUTHOR_CONFIG);

        let mut altered_keys = BTreeSet::new();
        for config in &resource.configs {
            let is_first = altered_keys.insert(&*config.name);
            if !is_first {
                return Err(duplicate_key_error(&config.name));
            }

            apply_operation(kind, config, &mut values)?;
        }
        self.check_values(kind, &resource.resource_name, &values)?;

        values.extend(last_author);
        let alters_dead_letters = altered_keys
            .iter()
            .any(|key| key.starts_with(dead_letters::DLQ_CONFIG_PREFIX));
        if alters_dead_letters {
            self.set_dead_letter_author(&mut values, author);
        }

        Ok(values)
    }

    /// Validates the complete new configs of a resource.
    pub(crate) fn check_values(
        &self,
        kind: i8,
        name: &str,
        values: &ConfigValues,
    ) -> Result<(), ApiError> {
        match kind {
            TOPIC_RESOURCE_TYPE => self.check_topic_values(name, values),
            BROKER_RESOURCE_TYPE => self.check_broker_values(name, values),
            CLIENT_METRICS_RESOURCE_TYPE => check_client_metrics(name, values),
            GROUP_RESOURCE_TYPE => self.check_group_values(name, values),
            other => {
                let reason =
                    format!("Configs of resource type {other} cannot be changed on this node.");
                Err(ApiError::new(ErrorCode::InvalidRequest, reason))
            }
        }
    }

    /// Validates the complete new configs of an existing topic.
    fn check_topic_values(&self, name: &str, values: &ConfigValues) -> Result<(), ApiError> {
        if name.is_empty() {
            let reason = "Default topic resources are not allowed.";
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
        check_topic_name(name)
            .map_err(|error| ApiError::new(ErrorCode::InvalidTopicException, error.to_string()))?;
        if self.image.topics().by_name(name).is_none() {
            let reason = format!("The topic '{name}' does not exist.");
            return Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, reason));
        }

        let before = self.current_configs(TOPIC_RESOURCE_TYPE, name);
        let source_key = RestoreSource::CONFIG_NAME;
        let restore_source = values.get(source_key);
        if restore_source.is_some() && restore_source != before.get(source_key) {
            let reason = format!("{source_key} can only be set when a topic is created");
            return Err(ApiError::new(ErrorCode::InvalidConfig, reason));
        }

        if let Some(internal) = InternalTopic::by_name(name) {
            internal.check_configs(&before, values)?;
        }

        validate_topic(values).map_err(invalid_config)?;
        self.check_tiered_storage(&before, values)
            .map_err(invalid_config)
    }

    /// Validates the complete new configs of a group.
    fn check_group_values(&self, name: &str, values: &ConfigValues) -> Result<(), ApiError> {
        if name.is_empty() {
            let reason = "Default group resources are not allowed.";
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
        if let Some(key) = values.keys().find(|key| group_row(key).is_none()) {
            let reason = format!("Unknown group config name: {key}");
            return Err(ApiError::new(ErrorCode::InvalidConfig, reason));
        }

        for (key, value) in values {
            self.check_group_value(key, value).map_err(invalid_config)?;
        }
        self.check_group_sessions(values).map_err(invalid_config)
    }

    fn check_group_value(&self, key: &str, value: &str) -> Result<(), ConfigError> {
        if let Some(definition) = group_row(key) {
            definition.validate_value(value)?;
        }

        self.check_group_config_bounds(key, value)?;
        self.check_group_config_constraints(key, value.trim())
    }

    /// Validates a topic's new tiered storage configs, including whether the change from `before` is allowed.
    pub(crate) fn check_tiered_storage(
        &self,
        before: &ConfigValues,
        topic: &ConfigValues,
    ) -> Result<(), ConfigError> {
        config::validate_tiered_storage(before, topic, &|name| self.cluster_config(name))
    }

    /// Checks that a group config, such as the session timeout or heartbeat interval, is within the broker's bounds
    /// (KIP-848).
    pub(crate) fn check_group_config_bounds(
        &self,
        key: &str,
        value: &str,
    ) -> Result<(), ConfigError> {
        let Some((group_type, setting)) = key.split_once('.') else {
            return Ok(());
        };
        let Ok(number) = value.trim().parse::<i64>() else {
            return Ok(());
        };

        let min_key = format!("group.{group_type}.min.{setting}");
        if let Some(min) = self.numeric_node_config(&min_key)
            && number < min
        {
            let reason =
                format!("{key} must be greater than or equal to {min_key}, which is {min}");
            return Err(reason.into());
        }

        let max_key = format!("group.{group_type}.max.{setting}");
        if let Some(max) = self.numeric_node_config(&max_key)
            && number > max
        {
            let reason = format!("{key} must be less than or equal to {max_key}, which is {max}");
            return Err(reason.into());
        }

        Ok(())
    }

    /// Returns a static config from the node's configuration file, or its default.
    pub(crate) fn node_config(&self, name: &str) -> Option<&str> {
        match self.settings.node_configs.get(name) {
            Some(value) => Some(value),
            None => node_row(name)?.default,
        }
    }

    fn numeric_node_config(&self, name: &str) -> Option<i64> {
        self.node_config(name)?.trim().parse().ok()
    }

    /// Checks that a group's session timeout exceeds its heartbeat interval. Each value is taken from the group's
    /// configs if set there, and from the broker's configs otherwise.
    fn check_group_sessions(&self, values: &ConfigValues) -> Result<(), ConfigError> {
        for (session_key, heartbeat_key) in SESSION_KEYS {
            let session_name = session_key.name();
            let heartbeat_name = heartbeat_key.name();
            if !values.contains_key(session_name) && !values.contains_key(heartbeat_name) {
                continue;
            }

            if let Some(session_ms) = self.effective_group_config(values, session_key)
                && let Some(heartbeat_ms) = self.effective_group_config(values, heartbeat_key)
                && session_ms <= heartbeat_ms
            {
                return Err(format!("{session_name} must be greater than {heartbeat_name}").into());
            }
        }

        Ok(())
    }

    /// Returns a numeric config from a group's `values`, or else from the node's configs.
    fn effective_group_config(&self, values: &ConfigValues, key: GroupKey<i32>) -> Option<i64> {
        match values.get(key.name()) {
            Some(value) => key.parse(value).map(i64::from),
            None => self.numeric_node_config(&format!("group.{}", key.name())),
        }
    }

    /// Checks group configs against the broker's restrictions other than numeric bounds. For example,
    /// `streams.assignor.name` must be listed in `group.streams.assignors`.
    fn check_group_config_constraints(&self, key: &str, value: &str) -> Result<(), ConfigError> {
        match key {
            DEAD_LETTER_TOPIC if value.starts_with("__") => {
                return Err(
                    format!("{key} must not start with `__`, which marks internal topics").into(),
                );
            }
            DEAD_LETTER_TOPIC if !value.is_empty() => {
                check_topic_name(value)
                    .map_err(|error| format!("{key} is not a topic name: {error}"))?;
            }
            STREAMS_ASSIGNOR => {
                let assignors = self
                    .node_config("group.streams.assignors")
                    .unwrap_or_default();
                if !list_items(assignors).any(|assignor| assignor == value) {
                    let reason =
                        format!("{key} must be one of group.streams.assignors: {assignors}");
                    return Err(reason.into());
                }
            }
            STREAMS_STANDBY_REPLICAS => {
                let max_key = "group.streams.max.standby.replicas";
                let max = self.node_config(max_key).unwrap_or_default();
                if let Ok(replicas) = value.parse::<i64>()
                    && let Ok(max_replicas) = max.parse::<i64>()
                    && replicas > max_replicas
                {
                    let reason =
                        format!("{key} must be less than or equal to {max_key}, which is {max}");
                    return Err(reason.into());
                }
            }
            _ => {}
        }

        Ok(())
    }

    /// Validates the complete new dynamic configs of broker `name`, or the cluster-wide defaults.
    fn check_broker_values(&self, name: &str, values: &ConfigValues) -> Result<(), ApiError> {
        if name != ALL_BROKERS && !self.is_registered_node(name) {
            let reason = format!("Broker '{name}' is not registered.");
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
        check_update_modes(name, values)?;

        let before = self.current_configs(BROKER_RESOURCE_TYPE, name);
        let is_dedicated_controller = name != ALL_BROKERS && self.broker_by_name(name).is_none();
        if is_dedicated_controller {
            check_security_is_unchanged(&before, values)?;
        }

        for (key, value) in values {
            let is_changed = before.get(key) != Some(value);
            if is_changed && let Err(error) = config::check_resolved(key, value) {
                return Err(ApiError::new(ErrorCode::InvalidConfig, error.to_string()));
            }
        }

        // KIP-1066: an older metadata log cannot record a cordon, so the config would have no effect.
        let cordon = values.get(CORDONED_LOG_DIRS);
        let sets_cordon = cordon.is_some() && cordon != before.get(CORDONED_LOG_DIRS);
        if sets_cordon && !self.metadata_version().supports_cordoned_dirs() {
            let reason = format!(
                "{CORDONED_LOG_DIRS} requires metadata.version 4.3-IV0 or later: upgrade it first"
            );
            return Err(ApiError::new(ErrorCode::InvalidConfig, reason));
        }

        // An eligible leader replica is safe to elect only if the controller and the leaders use the same minimum.
        if self.image.feature_level(ELIGIBLE_REPLICAS) > 0 {
            self.check_min_isr_is_cluster_wide(name, values)?;
        }

        let listeners = self.listener_names(name);
        for (key, value) in values {
            self.check_broker_value(name, key, value, &listeners)
                .map_err(invalid_request)?;
        }
        self.check_policy_configs(name, values)
            .map_err(invalid_request)
    }

    /// Rejects new broker configs that set `min.insync.replicas` for one broker, or remove its cluster-wide value.
    fn check_min_isr_is_cluster_wide(
        &self,
        name: &str,
        values: &ConfigValues,
    ) -> Result<(), ApiError> {
        let is_set = values.contains_key(MIN_ISR);
        let is_violation = if name == ALL_BROKERS {
            self.has_dynamic_min_isr(ALL_BROKERS) && !is_set
        } else {
            is_set
        };

        if is_violation {
            let reason = format!(
                "With {ELIGIBLE_REPLICAS} enabled, {MIN_ISR} must be set cluster-wide: it cannot be set per \
                 broker or removed."
            );
            return Err(ApiError::new(ErrorCode::InvalidConfig, reason));
        }
        Ok(())
    }

    fn has_dynamic_min_isr(&self, broker: &str) -> bool {
        self.image
            .config(BROKER_RESOURCE_TYPE, broker, MIN_ISR)
            .is_some()
    }

    fn check_broker_value(
        &self,
        broker: &str,
        key: &str,
        value: &str,
        listeners: &[String],
    ) -> Result<(), ConfigError> {
        if is_of_listener(key) {
            return check_listener_config(key, value, listeners);
        }

        if let Some(definition) = broker_config_def(key) {
            definition.validate_value(value)?;
        }
        self.check_dynamic_config(broker, key, value.trim())
    }

    /// Returns whether the name of a config resource is the ID of a registered broker or controller.
    fn is_registered_node(&self, name: &str) -> bool {
        let Ok(node) = name.parse().map(NodeId) else {
            return false;
        };

        self.image.broker(node).is_some() || self.image.controller(node).is_some()
    }

    /// Returns the registered broker whose ID is the name of a config resource.
    fn broker_by_name(&self, name: &str) -> Option<&BrokerRegistration> {
        let id = name.parse().ok()?;
        self.image.broker(NodeId(id))
    }

    /// Returns the names of a broker's listeners and of the controller listeners.
    fn listener_names(&self, broker: &str) -> Vec<String> {
        let mut names = Vec::new();
        if let Some(broker) = self.broker_by_name(broker) {
            let endpoints = broker.record.end_points.iter();
            names.extend(endpoints.map(|endpoint| endpoint.name.to_string()));
        }

        if let Some(controller_listeners) = self.node_config("controller.listener.names") {
            names.extend(list_items(controller_listeners).map(str::to_owned));
        }
        names
    }

    /// Returns the record that clears the eligible leader replicas when `min.insync.replicas` changes (KIP-966).
    ///
    /// An eligible leader replica left the ISR while the ISR was smaller than `min.insync.replicas`. No records can be
    /// committed in that state, so the replica still has all committed records. This reasoning no longer holds once
    /// `min.insync.replicas` changes.
    fn clear_elr_record(&self, kind: i8, name: &str, key: &str) -> Option<VersionedRecord> {
        if key != MIN_ISR || self.image.feature_level(ELIGIBLE_REPLICAS) <= 0 {
            return None;
        }

        let topic_name = match kind {
            TOPIC_RESOURCE_TYPE => name.to_owned(),
            // An empty name stands for all topics.
            BROKER_RESOURCE_TYPE => String::new(),
            _ => return None,
        };

        let record = ClearElrRecord {
            topic_name: Cow::Owned(topic_name),
            ..ClearElrRecord::default()
        };
        Some((record.into(), 0))
    }

    /// Returns the records needed to enable [`ELIGIBLE_REPLICAS`]: they replace per-node `min.insync.replicas` with
    /// one cluster-wide value.
    pub(crate) fn cluster_min_isr_records(&self) -> Vec<VersionedRecord> {
        let mut records = Vec::new();

        let brokers = self.image.brokers().map(|broker| broker.node().0);
        let controllers = self.image.controllers().map(|record| record.controller_id);
        let node_ids: BTreeSet<i32> = brokers.chain(controllers).collect();

        for node_id in node_ids {
            let name = node_id.to_string();
            if self.has_dynamic_min_isr(&name) {
                records.push(config_record(BROKER_RESOURCE_TYPE, &name, MIN_ISR, None));
            }
        }

        if !self.has_dynamic_min_isr(ALL_BROKERS) {
            let value = self.node_config(MIN_ISR);
            let record = config_record(BROKER_RESOURCE_TYPE, ALL_BROKERS, MIN_ISR, value);
            records.push(record);
        }

        records
    }

    /// Returns the records that turn a resource's current configs into `changed`.
    pub(crate) fn config_records(
        &self,
        kind: i8,
        name: &str,
        changed: &ConfigValues,
    ) -> Vec<VersionedRecord> {
        let current = self.current_configs(kind, name);
        let keys: BTreeSet<&String> = current.keys().chain(changed.keys()).collect();

        let mut records = Vec::new();
        for key in keys {
            if current.get(key) == changed.get(key) {
                continue;
            }

            let new_value = changed.get(key).map(String::as_str);
            records.push(config_record(kind, name, key, new_value));
            records.extend(self.clear_elr_record(kind, name, key));
        }

        records
    }
}

/// Returns the record that sets a config of a resource, or removes it if `value` is `None`.
pub(crate) fn config_record(
    kind: i8,
    resource: &str,
    key: &str,
    value: Option<&str>,
) -> VersionedRecord {
    let record = ConfigRecord {
        resource_type: kind,
        resource_name: Cow::Owned(resource.to_owned()),
        name: Cow::Owned(key.to_owned()),
        value: value.map(|value| Cow::Owned(value.to_owned())),
        ..ConfigRecord::default()
    };
    (record.into(), 0)
}

/// Rejects new TLS and SASL values for a dedicated controller. Only that node could validate their files, but clients
/// send its changes to the active controller. A wrong value would cut it off from the quorum that must correct it.
fn check_security_is_unchanged(
    before: &ConfigValues,
    values: &ConfigValues,
) -> Result<(), ApiError> {
    for (key, value) in values {
        let is_changed = before.get(key) != Some(value);
        if is_changed && is_security_config(key) {
            let reason = format!(
                "{key} cannot be changed on a running dedicated controller: edit its config file and restart it"
            );
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
    }

    Ok(())
}

/// Applies one operation of IncrementalAlterConfigs to the `values` of a resource of type `kind`.
fn apply_operation(
    kind: i8,
    config: &AlterableConfig<'_>,
    values: &mut ConfigValues,
) -> Result<(), ApiError> {
    let key = &*config.name;

    match config.config_operation {
        operation::OP_SET => {
            values.insert(key.to_owned(), required_value(config)?.to_owned());
        }
        operation::OP_DELETE => {
            values.remove(key);
        }
        operation::OP_APPEND | operation::OP_SUBTRACT => {
            let default = list_default(kind, key)?;
            let list = values.get(key).map_or(default, String::as_str);
            let is_append = config.config_operation == operation::OP_APPEND;

            let new_list = append_or_subtract(list, required_value(config)?, is_append);
            values.insert(key.to_owned(), new_list);
        }
        other => {
            let reason = format!("Unknown operation type {other}");
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
    }

    Ok(())
}

fn required_value<'a>(config: &'a AlterableConfig<'_>) -> Result<&'a str, ApiError> {
    config.value.as_deref().ok_or_else(|| {
        let reason = format!(
            "Null value not supported for the operation on {}",
            config.name
        );
        ApiError::new(ErrorCode::InvalidRequest, reason)
    })
}

/// Returns the default value of a config. Fails unless the config is a list.
fn list_default(kind: i8, key: &str) -> Result<&'static str, ApiError> {
    match config_definition(kind, key) {
        Some(definition) if definition.config_type == ConfigType::List => {
            Ok(definition.default.unwrap_or_default())
        }
        _ => {
            let reason = format!("Can't append to or subtract from {key}: it is not a list.");
            Err(ApiError::new(ErrorCode::InvalidConfig, reason))
        }
    }
}

/// Validates a client metrics subscription (KIP-714).
fn check_client_metrics(name: &str, values: &ConfigValues) -> Result<(), ApiError> {
    if name.is_empty() {
        let reason = "Subscription name can't be empty";
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    }

    for (key, value) in values {
        let Some(definition) = client_metrics_row(key) else {
            let reason = format!("Unknown client metrics configuration: {key}");
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        };

        // As in Kafka, a value of the wrong type gets INVALID_CONFIG, while any other invalid value gets
        // INVALID_REQUEST.
        let has_wrong_type =
            definition.config_type == ConfigType::Int && value.trim().parse::<i32>().is_err();
        match definition.validate_value(value) {
            Ok(()) => {}
            Err(error) if has_wrong_type => return Err(invalid_config(error)),
            Err(error) => return Err(invalid_request(error)),
        }
    }

    Ok(())
}

/// Returns the resources that appear exactly once in a request. The caller rejects every occurrence of any other
/// resource as a duplicate.
fn unique_resources<'a>(named: impl Iterator<Item = (i8, &'a str)>) -> BTreeSet<(i8, &'a str)> {
    let mut counts: BTreeMap<(i8, &str), usize> = BTreeMap::new();
    for resource in named {
        *counts.entry(resource).or_default() += 1;
    }

    counts
        .into_iter()
        .filter(|(_, count)| *count == 1)
        .map(|(resource, _)| resource)
        .collect()
}

/// Checks each config's update mode: some are read-only and some can only be set per broker (KIP-226).
fn check_update_modes(name: &str, values: &ConfigValues) -> Result<(), ApiError> {
    reject_keys(values, "dynamically", is_read_only)?;
    reject_keys(
        values,
        "without a listener prefix (use listener.name.NAME.CONFIG)",
        is_ssl_store_config,
    )?;

    if name == ALL_BROKERS {
        reject_keys(values, "at default cluster level", is_per_broker)?;
    }
    Ok(())
}

/// Fails if any key of `values` is invalid. The error lists all such keys.
fn reject_keys(
    values: &ConfigValues,
    restriction: &str,
    is_invalid: impl Fn(&str) -> bool,
) -> Result<(), ApiError> {
    let invalid_keys: Vec<&str> = values
        .keys()
        .map(String::as_str)
        .filter(|key| is_invalid(key))
        .collect();
    if invalid_keys.is_empty() {
        return Ok(());
    }

    let keys = invalid_keys.join(", ");
    let reason = format!("Cannot update these configs {restriction}: [{keys}]");
    Err(ApiError::new(ErrorCode::InvalidRequest, reason))
}

/// Returns whether a broker config is unknown or cannot be changed at runtime.
fn is_read_only(key: &str) -> bool {
    let Some(definition) = broker_config_def(key) else {
        return true;
    };

    let is_static =
        definition.supported_update_mode() == DynamicUpdateMode::ReadOnly && !is_of_listener(key);
    is_static || definition.support == ConfigSupport::UnsafeToIgnore
}

/// Returns whether a broker config cannot have a cluster-wide default.
fn is_per_broker(key: &str) -> bool {
    is_of_listener(key)
        || broker_config_def(key).is_some_and(|row| row.update == DynamicUpdateMode::PerBroker)
}

fn duplicate_key_error(key: &str) -> ApiError {
    let reason = format!("Error due to duplicate config keys: {key}");
    ApiError::new(ErrorCode::InvalidRequest, reason)
}

pub(crate) fn invalid_config(error: ConfigError) -> ApiError {
    ApiError::new(ErrorCode::InvalidConfig, error)
}

fn invalid_request(error: ConfigError) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, error)
}

fn config_definition(kind: i8, key: &str) -> Option<&'static ConfigDef> {
    match kind {
        TOPIC_RESOURCE_TYPE => topic_row(key),
        BROKER_RESOURCE_TYPE => broker_config_def(key),
        GROUP_RESOURCE_TYPE => group_row(key),
        CLIENT_METRICS_RESOURCE_TYPE => client_metrics_row(key),
        _ => None,
    }
}
