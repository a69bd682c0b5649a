//! Alters the configs of topics, brokers and groups (KIP-339).

use crate::dead_letters::{self, DeadLetterAuthor};
use crate::internal_topics::InternalTopic;
use crate::topic_policy::ActiveTopicPolicy;
use crate::{Controller, ControllerResult, VersionedRecord};
use config::{
    ConfigDef, ConfigSupport, ConfigType, DynamicUpdateMode, RestoreSource, append_or_subtract,
    broker_config_def, check_listener_config, client_metrics_row, group_row, is_of_listener,
    is_ssl_store_config, list_items, node_row, topic_row, validate_topic,
};
use metadata::{ELIGIBLE_REPLICAS, check_topic_name};
use protocol::messages::alter_configs_request::AlterConfigsRequest;
use protocol::messages::alter_configs_response::{self, AlterConfigsResponse};
use protocol::messages::clear_elr_record::ClearElrRecord;
use protocol::messages::config_record::ConfigRecord;
use protocol::messages::incremental_alter_configs_request::IncrementalAlterConfigsRequest;
use protocol::messages::incremental_alter_configs_response::{
    self, IncrementalAlterConfigsResponse,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{ApiError, ConfigError, ErrorCode, NodeId};

mod resource_type {
    pub(super) const TOPIC_RESOURCE_TYPE: i8 = 2;
    pub(super) const BROKER_RESOURCE_TYPE: i8 = 4;
    pub(super) const CLIENT_METRICS: i8 = 16;
    pub(super) const GROUP_RESOURCE_TYPE: i8 = 32;
}

mod operation {
    pub(super) const OP_SET: i8 = 0;
    pub(super) const OP_DELETE: i8 = 1;
    pub(super) const OP_APPEND: i8 = 2;
    pub(super) const OP_SUBTRACT: i8 = 3;
}

type ConfigValues = BTreeMap<String, String>;

const MIN_ISR: &str = "min.insync.replicas";

impl Controller {
    /// Handles IncrementalAlterConfigs. `author` identifies the requesting user, who is recorded if the request changes
    /// a group's dead-letter configs.
    #[must_use]
    pub fn incremental_alter_configs(
        &self,
        request: &IncrementalAlterConfigsRequest<'_>,
        author: Option<&DeadLetterAuthor>,
    ) -> ControllerResult<IncrementalAlterConfigsResponse<'static>> {
        let mut records = Vec::new();
        let policy = self.topic_policy();
        let once = unique_resources(
            request
                .resources
                .iter()
                .map(|r| (r.resource_type, &*r.resource_name)),
        );
        let responses = request.resources.iter().map(|resource| {
            let (kind, name) = (resource.resource_type, &*resource.resource_name);
            let changed = if once.contains(&(kind, name)) {
                let changes = resource
                    .configs
                    .iter()
                    .map(|c| (&*c.name, c.config_operation, c.value.as_deref()));
                self.apply_incremental_ops(kind, name, changes, author)
            } else {
                Err(duplicate_resource_error())
            };
            let changed =
                changed.and_then(|values| self.check_topic_policy(&policy, kind, name, values));
            let error =
                self.push_config_records(kind, name, changed, request.validate_only, &mut records);
            incremental_alter_configs_response::AlterConfigsResourceResponse {
                error_code: error.as_ref().map_or(0, |error| error.code.code()),
                error_message: error.map(|error| error.message),
                resource_type: kind,
                resource_name: Cow::Owned(name.to_owned()),
                ..Default::default()
            }
        });
        let responses = responses.collect();
        let response = IncrementalAlterConfigsResponse {
            responses,
            ..IncrementalAlterConfigsResponse::default()
        };
        ControllerResult { records, response }
    }

    /// Handles AlterConfigs, which replaces all configs of a resource.
    #[must_use]
    pub fn alter_configs(
        &self,
        request: &AlterConfigsRequest<'_>,
        author: Option<&DeadLetterAuthor>,
    ) -> ControllerResult<AlterConfigsResponse<'static>> {
        let mut records = Vec::new();
        let policy = self.topic_policy();
        let once = unique_resources(
            request
                .resources
                .iter()
                .map(|r| (r.resource_type, &*r.resource_name)),
        );
        let responses = request.resources.iter().map(|resource| {
            let (kind, name) = (resource.resource_type, &*resource.resource_name);
            let entries = resource
                .configs
                .iter()
                .map(|c| (&*c.name, c.value.as_deref()));
            let changed = if once.contains(&(kind, name)) {
                replacement_values(entries)
            } else {
                Err(duplicate_resource_error())
            };
            let changed = changed.and_then(|mut values| {
                self.check_values(kind, name, &values)?;
                self.set_dead_letter_author(&mut values, author);
                Ok(values)
            });
            let changed =
                changed.and_then(|values| self.check_topic_policy(&policy, kind, name, values));
            let error =
                self.push_config_records(kind, name, changed, request.validate_only, &mut records);
            alter_configs_response::AlterConfigsResourceResponse {
                error_code: error.as_ref().map_or(0, |error| error.code.code()),
                error_message: error.map(|error| error.message),
                resource_type: kind,
                resource_name: Cow::Owned(name.to_owned()),
                ..Default::default()
            }
        });
        let responses = responses.collect();
        ControllerResult {
            records,
            response: AlterConfigsResponse {
                responses,
                ..AlterConfigsResponse::default()
            },
        }
    }

    /// Returns the new `values` of a resource, unless it is a topic and they violate the topic policy or conflict
    /// with its mirror.
    fn check_topic_policy(
        &self,
        policy: &ActiveTopicPolicy,
        kind: i8,
        name: &str,
        values: ConfigValues,
    ) -> Result<ConfigValues, ApiError> {
        if kind == resource_type::TOPIC_RESOURCE_TYPE {
            let before = self.current_configs(kind, name);
            self.check_mirrored_configs(name, &before, &values)?;
            self.check_topic_config_change(policy, name, &before, &values)?;
        }
        Ok(values)
    }

    pub(crate) fn current_configs(&self, kind: i8, name: &str) -> ConfigValues {
        self.image
            .configs(kind, name)
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }

    fn apply_incremental_ops<'a>(
        &self,
        kind: i8,
        name: &str,
        changes: impl Iterator<Item = (&'a str, i8, Option<&'a str>)>,
        author: Option<&DeadLetterAuthor>,
    ) -> Result<ConfigValues, ApiError> {
        let mut values = self.current_configs(kind, name);
        let last_author = values.remove_entry(config::DLQ_AUTHOR_CONFIG);
        let mut seen = BTreeSet::new();
        for (key, operation, value) in changes {
            if !seen.insert(key) {
                let reason = format!("Error due to duplicate config keys: {key}");
                return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
            }
            self.alter_resource_configs(kind, &mut values, key, operation, value)?;
        }
        self.check_values(kind, name, &values)?;
        values.extend(last_author);
        if seen
            .iter()
            .any(|key| key.starts_with(dead_letters::DLQ_CONFIG_PREFIX))
        {
            self.set_dead_letter_author(&mut values, author);
        }
        Ok(values)
    }

    fn alter_resource_configs(
        &self,
        kind: i8,
        values: &mut ConfigValues,
        key: &str,
        operation: i8,
        value: Option<&str>,
    ) -> Result<(), ApiError> {
        let needs_value = || {
            ApiError::new(
                ErrorCode::InvalidRequest,
                format!("Null value not supported for the operation on {key}"),
            )
        };
        match operation {
            operation::OP_SET => {
                values.insert(key.to_owned(), value.ok_or_else(needs_value)?.to_owned());
            }
            operation::OP_DELETE => {
                values.remove(key);
            }
            operation::OP_APPEND | operation::OP_SUBTRACT => {
                let row = config_definition(kind, key)
                    .filter(|row| row.config_type == ConfigType::List)
                    .ok_or_else(|| {
                        ApiError::new(
                            ErrorCode::InvalidConfig,
                            format!("Can't append to or subtract from {key}: it is not a list."),
                        )
                    })?;
                let default = row.default.unwrap_or_default().to_owned();
                let now = values.get(key).cloned().unwrap_or(default);
                let changed = append_or_subtract(
                    &now,
                    value.ok_or_else(needs_value)?,
                    operation == operation::OP_APPEND,
                );
                values.insert(key.to_owned(), changed);
            }
            other => {
                let reason = format!("Unknown operation type {other}");
                return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
            }
        }
        Ok(())
    }

    pub(crate) fn check_values(
        &self,
        kind: i8,
        name: &str,
        values: &ConfigValues,
    ) -> Result<(), ApiError> {
        let invalid = |reason: String| ApiError::new(ErrorCode::InvalidConfig, reason);
        match kind {
            resource_type::TOPIC_RESOURCE_TYPE if name.is_empty() => Err(ApiError::new(
                ErrorCode::InvalidRequest,
                "Default topic resources are not allowed.",
            )),
            resource_type::TOPIC_RESOURCE_TYPE => {
                check_topic_name(name)
                    .map_err(|reason| ApiError::new(ErrorCode::InvalidTopicException, reason))?;
                if self.image.topics().by_name(name).is_none() {
                    let reason = format!("The topic '{name}' does not exist.");
                    return Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, reason));
                }
                let before = self.current_configs(kind, name);
                let origin = values.get(RestoreSource::CONFIG_NAME);
                if origin.is_some() && origin != before.get(RestoreSource::CONFIG_NAME) {
                    return Err(invalid(format!(
                        "{} can only be set when a topic is created",
                        RestoreSource::CONFIG_NAME
                    )));
                }
                InternalTopic::by_name(name)
                    .map_or(Ok(()), |internal| internal.check_configs(&before, values))?;
                validate_topic(values)
                    .and_then(|()| self.check_tiered_storage(&before, values))
                    .map_err(|error| invalid(error.into()))
            }
            resource_type::BROKER_RESOURCE_TYPE => self.check_broker_values(name, values),
            resource_type::CLIENT_METRICS => check_client_metrics(name, values),
            resource_type::GROUP_RESOURCE_TYPE if name.is_empty() => Err(ApiError::new(
                ErrorCode::InvalidRequest,
                "Default group resources are not allowed.",
            )),
            resource_type::GROUP_RESOURCE_TYPE => {
                let unknown = values.keys().find(|key| group_row(key).is_none());
                if let Some(key) = unknown {
                    return Err(invalid(format!("Unknown group config name: {key}")));
                }
                let check = |(key, value): (&String, &String)| {
                    group_row(key).map_or(Ok(()), |row| row.validate_value(value))?;
                    self.check_group_config_bounds(key, value)?;
                    self.check_group_config_constraints(key, value.trim())
                };
                values
                    .iter()
                    .try_for_each(check)
                    .and_then(|()| self.check_group_sessions(values))
                    .map_err(|error| invalid(error.into()))
            }
            other => {
                let reason =
                    format!("Configs of resource type {other} cannot be changed on this node.");
                Err(ApiError::new(ErrorCode::InvalidRequest, reason))
            }
        }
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
        let Some((kind, rest)) = key.split_once('.') else {
            return Ok(());
        };
        let Ok(number) = value.trim().parse::<i64>() else {
            return Ok(());
        };
        let bound = |which: &str| {
            let name = format!("group.{kind}.{which}.{rest}");
            Some((self.node_config(&name)?.trim().parse::<i64>().ok()?, name))
        };
        match (bound("min"), bound("max")) {
            (Some((min, name)), _) if number < min => {
                Err(format!("{key} must be greater than or equal to {name}, which is {min}").into())
            }
            (_, Some((max, name))) if number > max => {
                Err(format!("{key} must be less than or equal to {name}, which is {max}").into())
            }
            _ => Ok(()),
        }
    }

    /// Returns a static config from the node's configuration file, or its default.
    fn node_config(&self, name: &str) -> Option<&str> {
        let set = self.settings.node_configs.get(name).map(String::as_str);
        set.or_else(|| node_row(name).and_then(|row| row.default))
    }

    /// Checks that a group's session timeout exceeds its heartbeat interval. Each value is taken from the group's
    /// configs if set there, and from the broker's configs otherwise.
    fn check_group_sessions(&self, values: &ConfigValues) -> Result<(), ConfigError> {
        for kind in ["consumer", "share", "streams"] {
            let (session, heartbeat) = (
                format!("{kind}.session.timeout.ms"),
                format!("{kind}.heartbeat.interval.ms"),
            );
            if !values.contains_key(&session) && !values.contains_key(&heartbeat) {
                continue;
            }
            let in_force = |key: &str| {
                let text = values
                    .get(key)
                    .map(String::as_str)
                    .or_else(|| self.node_config(&format!("group.{key}")));
                text?.trim().parse::<i64>().ok()
            };
            if in_force(&session)
                .zip(in_force(&heartbeat))
                .is_some_and(|(session, heartbeat)| session <= heartbeat)
            {
                return Err(format!("{session} must be greater than {heartbeat}").into());
            }
        }
        Ok(())
    }

    /// Checks group configs against the broker's restrictions other than numeric bounds. For example,
    /// `streams.assignor.name` must be listed in `group.streams.assignors`.
    fn check_group_config_constraints(&self, key: &str, value: &str) -> Result<(), ConfigError> {
        let node = |name: &str| self.node_config(name).unwrap_or_default();
        match key {
            "streams.assignor.name"
                if !list_items(node("group.streams.assignors")).any(|known| known == value) =>
            {
                Err(format!(
                    "{key} must be one of group.streams.assignors: {}",
                    node("group.streams.assignors")
                )
                .into())
            }
            "streams.num.standby.replicas" => {
                let max = node("group.streams.max.standby.replicas");
                let fits = value
                    .parse::<i64>()
                    .ok()
                    .zip(max.parse().ok())
                    .is_none_or(|(requested, max)| requested <= max);
                if fits {
                    Ok(())
                } else {
                    Err(format!(
                        "{key} must be less than or equal to group.streams.max.standby.replicas, which is {max}"
                    )
                    .into())
                }
            }
            _ => Ok(()),
        }
    }

    fn check_broker_values(&self, name: &str, values: &ConfigValues) -> Result<(), ApiError> {
        if !name.is_empty() {
            let known = name
                .parse::<i32>()
                .ok()
                .filter(|id| self.image.broker(NodeId(*id)).is_some());
            if known.is_none() {
                let reason = format!("Broker '{name}' is not registered.");
                return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
            }
        }
        check_update_modes(name, values)?;
        let before = self.current_configs(resource_type::BROKER_RESOURCE_TYPE, name);
        let mut changed = values
            .iter()
            .filter(|(key, value)| before.get(*key) != Some(value));
        let resolved = changed.try_for_each(|(key, value)| config::check_resolved(key, value));
        resolved.map_err(|error| ApiError::new(ErrorCode::InvalidConfig, error.to_string()))?;
        if self.image.feature_level(ELIGIBLE_REPLICAS) > 0 {
            let is_known = self
                .image
                .configs(resource_type::BROKER_RESOURCE_TYPE, "")
                .any(|(key, _)| key == MIN_ISR);
            let is_set = values.contains_key(MIN_ISR);
            let breaks_rule = if name.is_empty() {
                is_known && !is_set
            } else {
                is_set
            };
            if breaks_rule {
                let reason = format!(
                    "With {ELIGIBLE_REPLICAS} enabled, {MIN_ISR} must be set cluster-wide: it cannot be set per \
                     broker or removed."
                );
                return Err(ApiError::new(ErrorCode::InvalidConfig, reason));
            }
        }
        let listeners = self.listener_names(name);
        let check = |(key, value): (&String, &String)| match is_of_listener(key) {
            true => check_listener_config(key, value, &listeners),
            false => {
                broker_config_def(key).map_or(Ok(()), |row| row.validate_value(value))?;
                self.check_dynamic_config(name, key, value.trim())
            }
        };
        let checked = values
            .iter()
            .try_for_each(check)
            .and_then(|()| self.check_policy_configs(name, values));
        checked.map_err(|reason| ApiError::new(ErrorCode::InvalidRequest, reason))
    }

    /// Returns the names of a broker's listeners and of the controller listeners.
    fn listener_names(&self, broker: &str) -> Vec<String> {
        let registered = broker
            .parse()
            .ok()
            .and_then(|id| self.image.broker(NodeId(id)));
        let endpoints = registered
            .into_iter()
            .flat_map(|broker| &broker.record.end_points);
        let controllers = list_items(
            self.node_config("controller.listener.names")
                .unwrap_or_default(),
        );
        endpoints
            .map(|endpoint| endpoint.name.to_string())
            .chain(controllers.map(str::to_owned))
            .collect()
    }

    /// Returns the record that clears the eligible leader replicas when `min.insync.replicas` changes (KIP-966).
    ///
    /// An eligible leader replica left the ISR while the ISR was smaller than `min.insync.replicas`. No records can be
    /// committed in that state, so the replica still has all committed records. This reasoning no longer holds once
    /// `min.insync.replicas` changes.
    fn clear_elr_record(&self, kind: i8, name: &str, key: &str) -> Option<VersionedRecord> {
        let is_bound = key == MIN_ISR
            && matches!(
                kind,
                resource_type::TOPIC_RESOURCE_TYPE | resource_type::BROKER_RESOURCE_TYPE
            );
        let topic_name = Cow::Owned(if kind == resource_type::TOPIC_RESOURCE_TYPE {
            name.to_owned()
        } else {
            String::new()
        });
        (is_bound && self.image.feature_level(ELIGIBLE_REPLICAS) > 0).then(|| {
            (
                ClearElrRecord {
                    topic_name,
                    ..ClearElrRecord::default()
                }
                .into(),
                0,
            )
        })
    }

    /// Returns the records needed to enable [`ELIGIBLE_REPLICAS`]: they replace per-broker `min.insync.replicas` with
    /// one cluster-wide value.
    pub(crate) fn cluster_min_isr_records(&self) -> Vec<VersionedRecord> {
        let record = |name: String, value: Option<String>| {
            let (resource_name, value) = (Cow::Owned(name), value.map(Cow::Owned));
            let name = Cow::Borrowed(MIN_ISR);
            let record = ConfigRecord {
                resource_type: resource_type::BROKER_RESOURCE_TYPE,
                resource_name,
                name,
                value,
                ..ConfigRecord::default()
            };
            (record.into(), 0)
        };
        let is_set = |name: &str| {
            self.image
                .configs(resource_type::BROKER_RESOURCE_TYPE, name)
                .any(|(key, _)| key == MIN_ISR)
        };
        let named = self
            .image
            .brokers()
            .map(|broker| broker.node().to_string())
            .filter(|name| is_set(name));
        let mut records: Vec<VersionedRecord> = named.map(|name| record(name, None)).collect();
        if !is_set("") {
            records.push(record(
                String::new(),
                self.node_config(MIN_ISR).map(str::to_owned),
            ));
        }
        records
    }

    /// Appends to `records` the config records that turn a resource's current configs into `changed`. Returns an error
    /// if the change is not allowed.
    fn push_config_records(
        &self,
        kind: i8,
        name: &str,
        changed: Result<ConfigValues, ApiError>,
        validate_only: bool,
        records: &mut Vec<VersionedRecord>,
    ) -> Option<ApiError> {
        let changed = match changed {
            Ok(changed) => changed,
            Err(error) => return Some(error),
        };
        if !validate_only {
            records.extend(self.config_records(kind, name, &changed));
        }
        None
    }

    /// Returns the records that turn a resource's current configs into `changed`.
    pub(crate) fn config_records(
        &self,
        kind: i8,
        name: &str,
        changed: &ConfigValues,
    ) -> Vec<VersionedRecord> {
        let (current, mut records) = (self.current_configs(kind, name), Vec::new());
        let keys: BTreeSet<&String> = current.keys().chain(changed.keys()).collect();
        for key in keys {
            if current.get(key) != changed.get(key) {
                let record = ConfigRecord {
                    resource_type: kind,
                    resource_name: Cow::Owned(name.to_owned()),
                    name: Cow::Owned(key.clone()),
                    value: changed.get(key).cloned().map(Cow::Owned),
                    ..ConfigRecord::default()
                };
                records.push((record.into(), 0));
                records.extend(self.clear_elr_record(kind, name, key));
            }
        }
        records
    }
}

/// Validates a client metrics subscription (KIP-714).
fn check_client_metrics(name: &str, values: &ConfigValues) -> Result<(), ApiError> {
    let invalid = |reason: String| ApiError::new(ErrorCode::InvalidRequest, reason);
    if name.is_empty() {
        return Err(invalid("Subscription name can't be empty".to_owned()));
    }
    for (key, value) in values {
        let row = client_metrics_row(key);
        let row =
            row.ok_or_else(|| invalid(format!("Unknown client metrics configuration: {key}")))?;
        // As in Kafka, a value of the wrong type gets INVALID_CONFIG, while any other invalid value gets
        // INVALID_REQUEST.
        let is_of_type = row.config_type != ConfigType::Int || value.trim().parse::<i32>().is_ok();
        let code = if is_of_type {
            ErrorCode::InvalidRequest
        } else {
            ErrorCode::InvalidConfig
        };
        row.validate_value(value)
            .map_err(|reason| ApiError::new(code, reason))?;
    }
    Ok(())
}

/// Returns the resources that appear exactly once in a request. The caller rejects every occurrence of any other
/// resource as a duplicate.
fn unique_resources<'a>(named: impl Iterator<Item = (i8, &'a str)>) -> BTreeSet<(i8, &'a str)> {
    let mut counts: BTreeMap<(i8, &str), usize> = BTreeMap::new();
    named.for_each(|resource| *counts.entry(resource).or_default() += 1);
    counts
        .into_iter()
        .filter(|(_, count)| *count == 1)
        .map(|(resource, _)| resource)
        .collect()
}

/// Checks each config's update mode: some are read-only and some can only be set per broker (KIP-226).
fn check_update_modes(name: &str, values: &ConfigValues) -> Result<(), ApiError> {
    let reject = |reason: &str, is_invalid: &dyn Fn(&str) -> bool| {
        let invalid_keys: Vec<&str> = values
            .keys()
            .map(String::as_str)
            .filter(|key| is_invalid(key))
            .collect();
        if invalid_keys.is_empty() {
            return Ok(());
        }
        Err(ApiError::new(
            ErrorCode::InvalidRequest,
            format!(
                "Cannot update these configs {reason}: [{}]",
                invalid_keys.join(", ")
            ),
        ))
    };
    let is_fixed = |key: &str, row: &ConfigDef| {
        (row.supported_update_mode() == DynamicUpdateMode::ReadOnly && !is_of_listener(key))
            || row.support == ConfigSupport::UnsafeToIgnore
    };
    reject("dynamically", &|key| {
        broker_config_def(key).is_none_or(|row| is_fixed(key, row))
    })?;
    reject(
        "without a listener prefix (use listener.name.NAME.CONFIG)",
        &is_ssl_store_config,
    )?;
    let is_one_brokers = |key: &str| {
        is_of_listener(key)
            || broker_config_def(key).is_some_and(|row| row.update == DynamicUpdateMode::PerBroker)
    };
    reject("at default cluster level", &|key| {
        name.is_empty() && is_one_brokers(key)
    })
}

fn duplicate_resource_error() -> ApiError {
    ApiError::new(
        ErrorCode::InvalidRequest,
        "Each resource must appear at most once.",
    )
}

/// Collects the values that replace all configs of a resource, rejecting nulls and duplicates.
fn replacement_values<'a>(
    entries: impl Iterator<Item = (&'a str, Option<&'a str>)>,
) -> Result<ConfigValues, ApiError> {
    let reject = |reason: String| Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    let mut values = ConfigValues::new();
    for (key, value) in entries {
        let Some(value) = value else {
            return reject(format!("Null value not supported for {key}"));
        };
        if values.insert(key.to_owned(), value.to_owned()).is_some() {
            return reject(format!("Error due to duplicate config keys: {key}"));
        }
    }
    Ok(values)
}

fn config_definition(kind: i8, key: &str) -> Option<&'static ConfigDef> {
    match kind {
        resource_type::TOPIC_RESOURCE_TYPE => topic_row(key),
        resource_type::BROKER_RESOURCE_TYPE => broker_config_def(key),
        resource_type::GROUP_RESOURCE_TYPE => group_row(key),
        resource_type::CLIENT_METRICS => client_metrics_row(key),
        _ => None,
    }
}
