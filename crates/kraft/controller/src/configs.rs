//! Alters the configs of topics, brokers and groups (KIP-339).

use crate::dead_letters::{self, DeadLetterAuthor};
use crate::internal_topics::InternalTopic;
use crate::{Controller, Decision, VersionedRecord};
use config::{
    ConfigSupport, Kind, Origin, Row, Update, changeable_row, changed_list, check_listener_config, client_metrics_row,
    group_row, is_of_listener, is_of_store, node_row, topic_row, validate_topic, words,
};
use metadata::{ELIGIBLE_REPLICAS, check_topic_name};
use protocol::messages::alter_configs_request::AlterConfigsRequest;
use protocol::messages::alter_configs_response::{self, AlterConfigsResponse};
use protocol::messages::clear_elr_record::ClearElrRecord;
use protocol::messages::config_record::ConfigRecord;
use protocol::messages::incremental_alter_configs_request::IncrementalAlterConfigsRequest;
use protocol::messages::incremental_alter_configs_response::{self, IncrementalAlterConfigsResponse};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{ConfigError, ErrorCode, NodeId, Refusal};

mod kind {
    pub(super) const TOPIC: i8 = 2;
    pub(super) const BROKER: i8 = 4;
    pub(super) const CLIENT_METRICS: i8 = 16;
    pub(super) const GROUP: i8 = 32;
}

mod operation {
    pub(super) const SET: i8 = 0;
    pub(super) const DELETE: i8 = 1;
    pub(super) const APPEND: i8 = 2;
    pub(super) const SUBTRACT: i8 = 3;
}

type Values = BTreeMap<String, String>;

const MIN_ISR: &str = "min.insync.replicas";

/// Configs that Kafka can change dynamically but Thalweg reads only at startup. They are rejected, because accepting
/// one would imply that it took effect.
const AT_START: [&str; 4] =
    ["config.providers", "listeners", "listener.security.protocol.map", "principal.builder.class"];

impl Controller {
    /// Handles IncrementalAlterConfigs. `author` is the client that sent the request.
    #[must_use]
    pub fn incremental_alter_configs(
        &self,
        request: &IncrementalAlterConfigsRequest<'_>,
        author: Option<&DeadLetterAuthor>,
    ) -> Decision<IncrementalAlterConfigsResponse<'static>> {
        let mut records = Vec::new();
        let once = named_once(request.resources.iter().map(|r| (r.resource_type, &*r.resource_name)));
        let responses = request.resources.iter().map(|resource| {
            let (kind, name) = (resource.resource_type, &*resource.resource_name);
            let changed = if once.contains(&(kind, name)) {
                let changes = resource.configs.iter().map(|c| (&*c.name, c.config_operation, c.value.as_deref()));
                self.changed_incrementally(kind, name, changes, author)
            } else {
                Err(twice())
            };
            let refusal = self.keep(kind, name, changed, request.validate_only, &mut records);
            incremental_alter_configs_response::AlterConfigsResourceResponse {
                error_code: refusal.as_ref().map_or(0, |refusal| refusal.code.code()),
                error_message: refusal.map(|refusal| refusal.message),
                resource_type: kind,
                resource_name: Cow::Owned(name.to_owned()),
                ..Default::default()
            }
        });
        let responses = responses.collect();
        let reply = IncrementalAlterConfigsResponse { responses, ..IncrementalAlterConfigsResponse::default() };
        Decision { records, reply }
    }

    /// Handles AlterConfigs, which replaces all configs of a resource.
    #[must_use]
    pub fn alter_configs(
        &self,
        request: &AlterConfigsRequest<'_>,
        author: Option<&DeadLetterAuthor>,
    ) -> Decision<AlterConfigsResponse<'static>> {
        let mut records = Vec::new();
        let once = named_once(request.resources.iter().map(|r| (r.resource_type, &*r.resource_name)));
        let responses = request.resources.iter().map(|resource| {
            let (kind, name) = (resource.resource_type, &*resource.resource_name);
            let given = resource.configs.iter().map(|c| (&*c.name, c.value.as_deref()));
            let changed = if once.contains(&(kind, name)) { replaced(given) } else { Err(twice()) };
            let changed = changed.and_then(|mut values| {
                self.check_values(kind, name, &values)?;
                self.set_author(&mut values, author);
                Ok(values)
            });
            let refusal = self.keep(kind, name, changed, request.validate_only, &mut records);
            alter_configs_response::AlterConfigsResourceResponse {
                error_code: refusal.as_ref().map_or(0, |refusal| refusal.code.code()),
                error_message: refusal.map(|refusal| refusal.message),
                resource_type: kind,
                resource_name: Cow::Owned(name.to_owned()),
                ..Default::default()
            }
        });
        let responses = responses.collect();
        Decision { records, reply: AlterConfigsResponse { responses, ..AlterConfigsResponse::default() } }
    }

    fn current(&self, kind: i8, name: &str) -> Values {
        self.image.configs(kind, name).map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    fn changed_incrementally<'a>(
        &self,
        kind: i8,
        name: &str,
        changes: impl Iterator<Item = (&'a str, i8, Option<&'a str>)>,
        author: Option<&DeadLetterAuthor>,
    ) -> Result<Values, Refusal> {
        let mut values = self.current(kind, name);
        let last_author = values.remove_entry(dead_letters::AUTHOR);
        let mut seen = BTreeSet::new();
        for (key, operation, value) in changes {
            if !seen.insert(key) {
                let why = format!("Error due to duplicate config keys: {key}");
                return Err(Refusal::new(ErrorCode::InvalidRequest, why));
            }
            self.change(kind, &mut values, key, operation, value)?;
        }
        self.check_values(kind, name, &values)?;
        values.extend(last_author);
        if seen.iter().any(|key| key.starts_with(dead_letters::PREFIX)) {
            self.set_author(&mut values, author);
        }
        Ok(values)
    }

    fn change(
        &self,
        kind: i8,
        values: &mut Values,
        key: &str,
        operation: i8,
        value: Option<&str>,
    ) -> Result<(), Refusal> {
        let needs_value =
            || Refusal::new(ErrorCode::InvalidRequest, format!("Null value not supported for the operation on {key}"));
        match operation {
            operation::SET => {
                values.insert(key.to_owned(), value.ok_or_else(needs_value)?.to_owned());
            }
            operation::DELETE => {
                values.remove(key);
            }
            operation::APPEND | operation::SUBTRACT => {
                let row = row(kind, key).filter(|row| row.kind == Kind::List).ok_or_else(|| {
                    Refusal::new(
                        ErrorCode::InvalidConfig,
                        format!("Can't append to or subtract from {key}: it is no list."),
                    )
                })?;
                let default = row.default.unwrap_or_default().to_owned();
                let now = values.get(key).cloned().unwrap_or(default);
                let changed = changed_list(&now, value.ok_or_else(needs_value)?, operation == operation::APPEND);
                values.insert(key.to_owned(), changed);
            }
            other => {
                let why = format!("Unknown operation type {other}");
                return Err(Refusal::new(ErrorCode::InvalidRequest, why));
            }
        }
        Ok(())
    }

    fn check_values(&self, kind: i8, name: &str, values: &Values) -> Result<(), Refusal> {
        let invalid = |why: String| Refusal::new(ErrorCode::InvalidConfig, why);
        match kind {
            kind::TOPIC if name.is_empty() => {
                Err(Refusal::new(ErrorCode::InvalidRequest, "Default topic resources are not allowed."))
            }
            kind::TOPIC => {
                check_topic_name(name).map_err(|why| Refusal::new(ErrorCode::InvalidTopicException, why))?;
                if self.image.topics().by_name(name).is_none() {
                    let why = format!("The topic '{name}' does not exist.");
                    return Err(Refusal::new(ErrorCode::UnknownTopicOrPartition, why));
                }
                let before = self.current(kind, name);
                let origin = values.get(Origin::CONFIG);
                if origin.is_some() && origin != before.get(Origin::CONFIG) {
                    return Err(invalid(format!("{} can only be set when a topic is created", Origin::CONFIG)));
                }
                InternalTopic::named(name).map_or(Ok(()), |internal| internal.check_configs(&before, values))?;
                validate_topic(values)
                    .and_then(|()| self.check_tiering(&before, values))
                    .map_err(|error| invalid(error.into()))
            }
            kind::BROKER => self.check_broker_values(name, values),
            kind::CLIENT_METRICS => check_client_metrics(name, values),
            kind::GROUP if name.is_empty() => {
                Err(Refusal::new(ErrorCode::InvalidRequest, "Default group resources are not allowed."))
            }
            kind::GROUP => {
                let unknown = values.keys().find(|key| group_row(key).is_none());
                if let Some(key) = unknown {
                    return Err(invalid(format!("Unknown group config name: {key}")));
                }
                let check = |(key, value): (&String, &String)| {
                    group_row(key).map_or(Ok(()), |row| row.check(value))?;
                    self.check_group_bounds(key, value)?;
                    self.check_group_choice(key, value.trim())
                };
                values
                    .iter()
                    .try_for_each(check)
                    .and_then(|()| self.check_group_sessions(values))
                    .map_err(|error| invalid(error.into()))
            }
            other => {
                let why = format!("Configs of resource type {other} cannot be changed on this node.");
                Err(Refusal::new(ErrorCode::InvalidRequest, why))
            }
        }
    }

    /// Validates a topic's tiered storage configs and the change from its current ones.
    pub(crate) fn check_tiering(&self, before: &Values, topic: &Values) -> Result<(), ConfigError> {
        let of_all =
            |name: &str| self.image.configs(kind::BROKER, "").find(|(key, _)| *key == name).map(|(_, value)| value);
        let node = |name: &str| of_all(name).or_else(|| self.settings.node_configs.get(name).map(String::as_str));
        config::validate_tiering(before, topic, &|name| node(name).map(str::to_owned))
    }

    /// Checks that a group config, such as the session timeout or heartbeat interval, is within the broker's bounds
    /// (KIP-848).
    pub(crate) fn check_group_bounds(&self, key: &str, value: &str) -> Result<(), ConfigError> {
        let Some((kind, rest)) = key.split_once('.') else { return Ok(()) };
        let Ok(number) = value.trim().parse::<i64>() else { return Ok(()) };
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

    /// Checks that the effective session timeout exceeds the effective heartbeat interval, whether set on the group or
    /// the broker.
    fn check_group_sessions(&self, values: &Values) -> Result<(), ConfigError> {
        for kind in ["consumer", "share", "streams"] {
            let (session, heartbeat) = (format!("{kind}.session.timeout.ms"), format!("{kind}.heartbeat.interval.ms"));
            if !values.contains_key(&session) && !values.contains_key(&heartbeat) {
                continue;
            }
            let in_force = |key: &str| {
                let text = values.get(key).map(String::as_str).or_else(|| self.node_config(&format!("group.{key}")));
                text?.trim().parse::<i64>().ok()
            };
            if in_force(&session).zip(in_force(&heartbeat)).is_some_and(|(session, heartbeat)| session <= heartbeat) {
                return Err(format!("{session} must be greater than {heartbeat}").into());
            }
        }
        Ok(())
    }

    /// Checks group configs whose broker-level constraints are not a min/max pair.
    fn check_group_choice(&self, key: &str, value: &str) -> Result<(), ConfigError> {
        let node = |name: &str| self.node_config(name).unwrap_or_default();
        match key {
            "streams.assignor.name" if !words(node("group.streams.assignors")).any(|known| known == value) => {
                Err(format!("{key} must be one of group.streams.assignors: {}", node("group.streams.assignors")).into())
            }
            "streams.num.standby.replicas" => {
                let max = node("group.streams.max.standby.replicas");
                let fits = value.parse::<i64>().ok().zip(max.parse().ok()).is_none_or(|(asked, max)| asked <= max);
                if fits {
                    Ok(())
                } else {
                    Err(format!("{key} must be at most {max}, group.streams.max.standby.replicas").into())
                }
            }
            _ => Ok(()),
        }
    }

    fn check_broker_values(&self, name: &str, values: &Values) -> Result<(), Refusal> {
        if !name.is_empty() {
            let known = name.parse::<i32>().ok().filter(|id| self.image.broker(NodeId(*id)).is_some());
            if known.is_none() {
                let why = format!("Broker '{name}' is not registered.");
                return Err(Refusal::new(ErrorCode::InvalidRequest, why));
            }
        }
        check_update_modes(name, values)?;
        let before = self.current(kind::BROKER, name);
        let mut changed = values.iter().filter(|(key, value)| before.get(*key) != Some(value));
        let resolved = changed.try_for_each(|(key, value)| config::check_resolved(key, value));
        resolved.map_err(|error| Refusal::new(ErrorCode::InvalidConfig, error.to_string()))?;
        if self.image.feature(ELIGIBLE_REPLICAS) > 0 {
            let is_known = self.image.configs(kind::BROKER, "").any(|(key, _)| key == MIN_ISR);
            let is_set = values.contains_key(MIN_ISR);
            let breaks_rule = if name.is_empty() { is_known && !is_set } else { is_set };
            if breaks_rule {
                let why = format!(
                    "With {ELIGIBLE_REPLICAS} enabled, {MIN_ISR} must be set cluster-wide: it cannot be set per \
                     broker or removed."
                );
                return Err(Refusal::new(ErrorCode::InvalidConfig, why));
            }
        }
        let listeners = self.listeners_of(name);
        let check = |(key, value): (&String, &String)| match is_of_listener(key) {
            true => check_listener_config(key, value, &listeners),
            false => {
                changeable_row(key).map_or(Ok(()), |row| row.check(value))?;
                self.check_dynamic(name, key, value.trim())
            }
        };
        values.iter().try_for_each(check).map_err(|why| Refusal::new(ErrorCode::InvalidRequest, why))
    }

    /// Returns the names of a broker's listeners and of the controller listeners.
    fn listeners_of(&self, broker: &str) -> Vec<String> {
        let registered = broker.parse().ok().and_then(|id| self.image.broker(NodeId(id)));
        let own = registered.into_iter().flat_map(|broker| &broker.record.end_points);
        let controllers = words(self.node_config("controller.listener.names").unwrap_or_default());
        own.map(|endpoint| endpoint.name.to_string()).chain(controllers.map(str::to_owned)).collect()
    }

    /// Returns the record that clears eligible leader replicas when `min.insync.replicas` changes. Replicas are
    /// eligible because they left the ISR while it was too small to commit anything, which no longer holds under a
    /// different minimum (KIP-966).
    fn without_eligible(&self, kind: i8, name: &str, key: &str) -> Option<VersionedRecord> {
        let is_bound = key == MIN_ISR && matches!(kind, kind::TOPIC | kind::BROKER);
        let topic_name = Cow::Owned(if kind == kind::TOPIC { name.to_owned() } else { String::new() });
        (is_bound && self.image.feature(ELIGIBLE_REPLICAS) > 0)
            .then(|| (ClearElrRecord { topic_name, ..ClearElrRecord::default() }.into(), 0))
    }

    /// Returns the records needed to enable [`ELIGIBLE_REPLICAS`]: they replace per-broker `min.insync.replicas` with
    /// one cluster-wide value.
    pub(crate) fn one_min_isr(&self) -> Vec<VersionedRecord> {
        let record = |name: String, value: Option<String>| {
            let (resource_name, value) = (Cow::Owned(name), value.map(Cow::Owned));
            let name = Cow::Borrowed(MIN_ISR);
            let record =
                ConfigRecord { resource_type: kind::BROKER, resource_name, name, value, ..ConfigRecord::default() };
            (record.into(), 0)
        };
        let is_set = |name: &str| self.image.configs(kind::BROKER, name).any(|(key, _)| key == MIN_ISR);
        let named = self.image.brokers().map(|broker| broker.node().to_string()).filter(|name| is_set(name));
        let mut records: Vec<VersionedRecord> = named.map(|name| record(name, None)).collect();
        if !is_set("") {
            records.push(record(String::new(), self.node_config(MIN_ISR).map(str::to_owned)));
        }
        records
    }

    /// Appends the records that change the current values to `changed`, or returns the error that prevents the change.
    fn keep(
        &self,
        kind: i8,
        name: &str,
        changed: Result<Values, Refusal>,
        validate_only: bool,
        records: &mut Vec<VersionedRecord>,
    ) -> Option<Refusal> {
        let changed = match changed {
            Ok(changed) => changed,
            Err(refusal) => return Some(refusal),
        };
        if validate_only {
            return None;
        }
        let current = self.current(kind, name);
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
                records.extend(self.without_eligible(kind, name, key));
            }
        }
        None
    }
}

/// Validates a client metrics subscription (KIP-714).
fn check_client_metrics(name: &str, values: &Values) -> Result<(), Refusal> {
    let invalid = |why: String| Refusal::new(ErrorCode::InvalidRequest, why);
    if name.is_empty() {
        return Err(invalid("Subscription name can't be empty".to_owned()));
    }
    for (key, value) in values {
        let row = client_metrics_row(key);
        let row = row.ok_or_else(|| invalid(format!("Unknown client metrics configuration: {key}")))?;
        // Kafka returns a different error code for a value of the wrong type.
        let is_of_type = row.kind != Kind::Int || value.trim().parse::<i32>().is_ok();
        let code = if is_of_type { ErrorCode::InvalidRequest } else { ErrorCode::InvalidConfig };
        row.check(value).map_err(|why| Refusal::new(code, why))?;
    }
    Ok(())
}

/// Returns the resources that appear exactly once in a request. Every occurrence of a duplicate is rejected.
fn named_once<'a>(named: impl Iterator<Item = (i8, &'a str)>) -> BTreeSet<(i8, &'a str)> {
    let mut counts: BTreeMap<(i8, &str), usize> = BTreeMap::new();
    named.for_each(|resource| *counts.entry(resource).or_default() += 1);
    counts.into_iter().filter(|(_, count)| *count == 1).map(|(resource, _)| resource).collect()
}

/// Checks each config's update mode: some are read-only and some can only be set per broker (KIP-226).
fn check_update_modes(name: &str, values: &Values) -> Result<(), Refusal> {
    let refuse = |why: &str, is_wrong: &dyn Fn(&str) -> bool| {
        let wrong: Vec<&str> = values.keys().map(String::as_str).filter(|key| is_wrong(key)).collect();
        if wrong.is_empty() {
            return Ok(());
        }
        Err(Refusal::new(
            ErrorCode::InvalidRequest,
            format!("Cannot update these configs {why}: [{}]", wrong.join(", ")),
        ))
    };
    let is_fixed = |key: &str, row: &Row| {
        (row.update == Update::ReadOnly && !is_of_listener(key)) || row.honoured == ConfigSupport::Protects
    };
    refuse("dynamically", &|key| AT_START.contains(&key) || changeable_row(key).is_none_or(|row| is_fixed(key, row)))?;
    refuse("but for one listener, as listener.name.NAME.CONFIG", &is_of_store)?;
    let is_one_brokers =
        |key: &str| is_of_listener(key) || changeable_row(key).is_some_and(|row| row.update == Update::PerBroker);
    refuse("at default cluster level", &|key| name.is_empty() && is_one_brokers(key))
}

fn twice() -> Refusal {
    Refusal::new(ErrorCode::InvalidRequest, "Each resource must appear at most once.")
}

/// Collects the values that replace all configs of a resource, rejecting nulls and duplicates.
fn replaced<'a>(given: impl Iterator<Item = (&'a str, Option<&'a str>)>) -> Result<Values, Refusal> {
    let refuse = |why: String| Err(Refusal::new(ErrorCode::InvalidRequest, why));
    let mut values = Values::new();
    for (key, value) in given {
        let Some(value) = value else { return refuse(format!("Null value not supported for {key}")) };
        if values.insert(key.to_owned(), value.to_owned()).is_some() {
            return refuse(format!("Error due to duplicate config keys: {key}"));
        }
    }
    Ok(values)
}

fn row(kind: i8, key: &str) -> Option<&'static Row> {
    match kind {
        kind::TOPIC => topic_row(key),
        kind::BROKER => changeable_row(key),
        kind::GROUP => group_row(key),
        kind::CLIENT_METRICS => client_metrics_row(key),
        _ => None,
    }
}
