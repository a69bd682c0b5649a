//! Compares a declaration with the state of a cluster, and returns the changes that make them agree. Does no I/O.

use super::declaration::{Declaration, User};
use crate::cmd::quota::format_entity;
use crate::cmd::user::mechanism_name;
use auth::ScramHash;
use authorizer::{Acl, Permission};
use cli_common::units::annotate_config_value;
use client::{NewTopic, QuotaEntity};
use config::ConfigType;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The part of a cluster's state that a declaration refers to.
#[derive(Default)]
pub(super) struct ClusterState {
    pub(super) topics: BTreeMap<String, TopicState>,
    pub(super) users: BTreeMap<String, UserState>,
    pub(super) acls: BTreeSet<Acl>,
    /// The parts of each entity are sorted.
    pub(super) quotas: BTreeMap<QuotaEntity, BTreeMap<String, f64>>,
}

pub(super) struct TopicState {
    pub(super) partitions: i32,
    pub(super) replication_factor: i16,
    /// The values in effect, including inherited ones.
    pub(super) configs: BTreeMap<String, String>,
    /// The names of the configs that are set on the topic itself.
    pub(super) overrides: BTreeSet<String>,
}

pub(super) struct UserState {
    pub(super) mechanisms: Vec<ScramHash>,
    pub(super) password: PasswordCheck,
}

/// The result of logging in with the declared password.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PasswordCheck {
    Accepted,
    Rejected,
    /// The listener offers none of the user's mechanisms.
    Unverified,
}

/// What to do with a password that is [`PasswordCheck::Unverified`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UnverifiedPasswords {
    Keep,
    Reset,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The changes, in the order in which to make them.
    pub(super) changes: Vec<Change>,
    /// The users who keep a password that may differ from the declared one.
    pub(super) unverified_users: Vec<String>,
}

#[derive(Debug)]
pub(super) enum Change {
    CreateTopic(NewTopic),
    /// All config changes of a topic, which brokers validate together.
    SetConfigs {
        topic: String,
        configs: Vec<ConfigChange>,
    },
    AddPartitions {
        topic: String,
        from: i32,
        to: i32,
    },
    SetQuotas {
        entity: QuotaEntity,
        limits: BTreeMap<String, f64>,
    },
    CreateAcl(Acl),
    CreateUser(User),
    SetPassword(User),
}

#[derive(Debug)]
pub(super) struct ConfigChange {
    pub(super) name: String,
    /// The value in effect, if the broker reports one.
    pub(super) from: Option<String>,
    pub(super) to: String,
}

/// A difference that this command cannot remove.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Conflict {
    #[error(
        "topic {topic} has {actual} partitions, but the file declares {declared}, and partitions cannot be removed"
    )]
    FewerPartitions {
        topic: String,
        actual: i32,
        declared: i32,
    },
    #[error(
        "topic {topic} has replication factor {actual}, but the file declares {declared}: correct the file, or \
         reassign the topic's partitions first"
    )]
    ReplicationFactor {
        topic: String,
        actual: i16,
        declared: i16,
    },
}

/// Returns the changes after which the cluster has everything that is declared. No change deletes a topic, config,
/// credential, ACL or quota.
///
/// ACLs and passwords come last, because they can take away the access of the user who applies the plan.
pub(super) fn plan(
    declaration: &Declaration,
    state: &ClusterState,
    unverified_passwords: UnverifiedPasswords,
) -> Result<Plan, Conflict> {
    let mut plan = Plan::default();

    for topic in &declaration.topics {
        match state.topics.get(&topic.name) {
            Some(current) => plan.update_topic(topic, current)?,
            None => plan.changes.push(Change::CreateTopic(topic.clone())),
        }
    }

    for (entity, declared) in &declaration.quotas {
        let mut limits = declared.clone();
        if let Some(current) = state.quotas.get(entity) {
            limits.retain(|name, limit| current.get(name) != Some(&*limit));
        }
        if !limits.is_empty() {
            let entity = entity.clone();
            plan.changes.push(Change::SetQuotas { entity, limits });
        }
    }

    // A run that stops halfway must not leave an allow ACL without the deny ACL that restricts it.
    let mut acls: Vec<Acl> = declaration.acls.difference(&state.acls).cloned().collect();
    acls.sort_by_key(|acl| acl.permission == Permission::Allow);
    plan.changes.extend(acls.into_iter().map(Change::CreateAcl));

    for user in &declaration.users {
        match state.users.get(&user.name) {
            Some(current) => plan.update_user(user, current, unverified_passwords),
            None => plan.changes.push(Change::CreateUser(User {
                mechanisms: user.mechanisms_with(&[]),
                ..user.clone()
            })),
        }
    }

    Ok(plan)
}

impl Plan {
    fn update_topic(&mut self, topic: &NewTopic, current: &TopicState) -> Result<(), Conflict> {
        let partitions = topic.partitions.unwrap_or(current.partitions);
        if partitions < current.partitions {
            return Err(Conflict::FewerPartitions {
                topic: topic.name.clone(),
                actual: current.partitions,
                declared: partitions,
            });
        }
        if let Some(declared) = topic.replication_factor
            && declared != current.replication_factor
        {
            return Err(Conflict::ReplicationFactor {
                topic: topic.name.clone(),
                actual: current.replication_factor,
                declared,
            });
        }

        let configs = config_changes(topic, current);
        if !configs.is_empty() {
            let topic = topic.name.clone();
            self.changes.push(Change::SetConfigs { topic, configs });
        }

        if partitions > current.partitions {
            self.changes.push(Change::AddPartitions {
                topic: topic.name.clone(),
                from: current.partitions,
                to: partitions,
            });
        }
        Ok(())
    }

    fn update_user(&mut self, user: &User, current: &UserState, unverified: UnverifiedPasswords) {
        // Every mechanism gets the password, so that none goes on accepting the old one.
        let mechanisms = user.mechanisms_with(&current.mechanisms);
        let lacks_mechanism = mechanisms.len() > current.mechanisms.len();
        let is_outdated = match current.password {
            PasswordCheck::Accepted => false,
            PasswordCheck::Rejected => true,
            PasswordCheck::Unverified => unverified == UnverifiedPasswords::Reset,
        };

        if lacks_mechanism || is_outdated {
            self.changes.push(Change::SetPassword(User {
                mechanisms,
                ..user.clone()
            }));
        } else if current.password == PasswordCheck::Unverified {
            self.unverified_users.push(user.name.clone());
        }
    }
}

/// Returns the declared configs that differ from the topic's. An equal value that is only inherited is set too, so
/// that a new broker default cannot change it.
fn config_changes(topic: &NewTopic, current: &TopicState) -> Vec<ConfigChange> {
    let mut changes = Vec::new();
    for (name, declared) in &topic.configs {
        let actual = current.configs.get(name);
        let is_equal = actual.is_some_and(|actual| is_same_value(name, actual, declared));
        if is_equal && current.overrides.contains(name) {
            continue;
        }

        changes.push(ConfigChange {
            name: name.clone(),
            from: actual.cloned(),
            to: declared.clone(),
        });
    }
    changes
}

/// Returns whether two spellings, such as `TRUE` and `true`, are the same value of the topic config `name`.
fn is_same_value(name: &str, first: &str, second: &str) -> bool {
    let Some(definition) = config::topic_row(name) else {
        return first == second;
    };
    let first = definition.normalize_value(first);
    let second = definition.normalize_value(second);

    // Kafka returns a value as it has parsed it, and not as it was set.
    match definition.config_type {
        ConfigType::List => list_items(&first) == list_items(&second),
        ConfigType::Double => first.parse::<f64>() == second.parse::<f64>(),
        ConfigType::Short | ConfigType::Int | ConfigType::Long => {
            first.parse::<i64>() == second.parse::<i64>()
        }
        ConfigType::Boolean | ConfigType::String | ConfigType::Class | ConfigType::Password => {
            first == second
        }
    }
}

impl ConfigChange {
    /// Returns whether brokers may delete records after this change that they had to keep before.
    fn destroys_data(&self) -> bool {
        let from = self.from.as_deref().unwrap_or_default();
        let to = self.to.as_str();
        if is_same_value(&self.name, from, to) {
            return false;
        }

        let is_enabled = to.trim().eq_ignore_ascii_case("true");
        match self.name.as_str() {
            "retention.ms"
            | "retention.bytes"
            | "delete.retention.ms"
            | "min.compaction.lag.ms" => retention_limit(to) < retention_limit(from),
            "cleanup.policy" => !list_items(to).is_subset(&list_items(from)),
            "remote.storage.enable" => !is_enabled,
            "remote.log.delete.on.disable" | "unclean.leader.election.enable" => is_enabled,
            _ => false,
        }
    }
}

/// Returns a retention as a number to compare. A negative or unreported retention is unlimited.
fn retention_limit(value: &str) -> u64 {
    // Brokers parse a signed number, so `-0` is zero.
    match value.trim().parse::<i64>() {
        Ok(limit @ 0..) => limit.unsigned_abs(),
        _ => u64::MAX,
    }
}

fn list_items(value: &str) -> BTreeSet<&str> {
    let items = value.split(',').map(str::trim);
    items.filter(|item| !item.is_empty()).collect()
}

impl Change {
    /// Returns whether the change needs `--allow-data-loss`.
    pub(super) fn destroys_data(&self) -> bool {
        match self {
            Change::SetConfigs { configs, .. } => configs.iter().any(ConfigChange::destroys_data),
            Change::CreateTopic(_)
            | Change::AddPartitions { .. }
            | Change::SetQuotas { .. }
            | Change::CreateAcl(_)
            | Change::CreateUser(_)
            | Change::SetPassword(_) => false,
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::CreateTopic(topic) => write!(f, "create topic {}", format_topic(topic)),
            Change::SetConfigs { topic, configs } => {
                let configs: Vec<String> = configs.iter().map(ToString::to_string).collect();
                write!(f, "alter topic {topic}: {}", configs.join(", "))
            }
            Change::AddPartitions { topic, from, to } => write!(
                f,
                "alter topic {topic}: partitions {from} -> {to} [keys will map to other partitions]"
            ),
            Change::SetQuotas { entity, limits } => {
                let limits: Vec<String> = limits
                    .iter()
                    .map(|(name, limit)| format!("{name}={limit}"))
                    .collect();
                let entity = format_entity(entity);
                write!(f, "set quotas of {entity}: {}", limits.join(", "))
            }
            Change::CreateAcl(acl) => write!(f, "create ACL {acl}"),
            Change::CreateUser(user) => write!(f, "create user {}", format_user(user)),
            Change::SetPassword(user) => {
                write!(f, "set the password of user {}", format_user(user))
            }
        }
    }
}

impl fmt::Display for ConfigChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        let from = annotate_config_value(name, self.from.as_deref().unwrap_or("(not set)"));
        let to = annotate_config_value(name, &self.to);
        write!(f, "{name} {from} -> {to}")?;

        if self.destroys_data() {
            f.write_str(" [can delete records]")?;
        }
        Ok(())
    }
}

fn format_topic(topic: &NewTopic) -> String {
    let mut settings = Vec::new();
    if let Some(count) = topic.partitions {
        settings.push(format!("partitions={count}"));
    }
    if let Some(count) = topic.replication_factor {
        settings.push(format!("replicationFactor={count}"));
    }
    for (name, value) in &topic.configs {
        settings.push(format!("{name}={value}"));
    }

    if settings.is_empty() {
        return topic.name.clone();
    }
    format!("{}: {}", topic.name, settings.join(", "))
}

fn format_user(user: &User) -> String {
    let mechanisms: Vec<&str> = user
        .mechanisms
        .iter()
        .copied()
        .map(mechanism_name)
        .collect();
    format!("{} ({})", user.name, mechanisms.join(", "))
}
