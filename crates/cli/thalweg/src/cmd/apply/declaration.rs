//! The file that `thalweg apply` reads, and every check of it that needs no cluster.
//!
//! The file has no key that holds a password, so a parser error cannot quote one.

use crate::cmd::acl::resources::AclResourcePattern;
use crate::cmd::acl::roles::PermissionArg;
use crate::cmd::quota::{format_entity, quota_entity};
use crate::cmd::user::{ALL_HASHES, parse_mechanism, parse_name, password};
use auth::{ScramHash, Secret};
use authorizer::{Acl, Permission, Resource, ResourceType};
use cli_common::output::Failure;
use cli_common::units::convert_config_value;
use client::{NewTopic, QuotaEntity};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use user_input::principal::{PrincipalTypes, to_principal};
use user_input::rules::{check_acl, check_quota_entity};

const FORMAT_VERSION: u64 = 1;
const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Bounds the ACLs, of which one entry yields the product of its operations and resources.
const ACLS_MAX: usize = 100_000;

/// The validated contents of a file. Sizes and durations are plain numbers, and roles are expanded.
#[derive(Debug, Default)]
pub(super) struct Declaration {
    pub(super) topics: Vec<NewTopic>,
    pub(super) users: Vec<User>,
    pub(super) acls: BTreeSet<Acl>,
    /// The parts of each entity are sorted.
    pub(super) quotas: BTreeMap<QuotaEntity, BTreeMap<String, f64>>,
}

#[derive(Clone, Debug)]
pub(super) struct User {
    pub(super) name: String,
    pub(super) password: Secret,
    /// Empty if the file does not name any.
    pub(super) mechanisms: Vec<ScramHash>,
}

impl User {
    /// Returns the mechanisms that the user must have, given the `existing` ones, all of which remain.
    pub(super) fn mechanisms_with(&self, existing: &[ScramHash]) -> Vec<ScramHash> {
        let mut hashes = ALL_HASHES.to_vec();
        let has_default_mechanisms = self.mechanisms.is_empty() && existing.is_empty();
        if !has_default_mechanisms {
            hashes.retain(|hash| self.mechanisms.contains(hash) || existing.contains(hash));
        }
        hashes
    }
}

pub(super) enum PasswordSource {
    Variable(String),
    File(PathBuf),
}

/// The reason why a file cannot be applied to any cluster.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidFile {
    #[error(transparent)]
    Syntax(#[from] serde_norway::Error),
    #[error(
        "the file must have `version: {FORMAT_VERSION}`, the only version that this release reads"
    )]
    Version,
    #[error("{entry}: {reason}")]
    Entry { entry: String, reason: String },
}

fn invalid(entry: &str, reason: impl Display) -> InvalidFile {
    InvalidFile::Entry {
        entry: entry.to_owned(),
        reason: reason.to_string(),
    }
}

impl Declaration {
    /// Reads the file at `path`, or standard input for `-`, and the passwords that it refers to.
    pub(super) fn load(path: &Path) -> Result<Declaration, Failure> {
        let cannot_apply = |reason: &dyn Display| {
            Failure::msg(format!("cannot apply {}: {reason}", path.display()))
        };

        let text = if path.as_os_str() == "-" {
            read_limited(io::stdin())
        } else {
            File::open(path).and_then(read_limited)
        };
        let text = text.map_err(|error| cannot_apply(&error))?;

        let dir = path.parent().unwrap_or(Path::new(""));
        Declaration::parse(&text, &|source| read_password(source, dir))
            .map_err(|error| cannot_apply(&error))
    }

    /// Parses and validates a file, and gets its passwords from `read_password`.
    pub(super) fn parse(
        text: &str,
        read_password: &dyn Fn(&PasswordSource) -> io::Result<Secret>,
    ) -> Result<Declaration, InvalidFile> {
        // This first pass rejects duplicate keys, and reports a newer version before the keys that it has added.
        let document: serde_norway::Value = serde_norway::from_str(text)?;
        if document["version"].as_u64() != Some(FORMAT_VERSION) {
            return Err(InvalidFile::Version);
        }

        let file: FileEntries = serde_norway::from_str(text)?;
        let mut declaration = Declaration::default();
        for topic in file.topics {
            declaration.add_topic(topic)?;
        }
        for user in file.users {
            declaration.add_user(user, read_password)?;
        }
        for (index, acl) in file.acls.iter().enumerate() {
            declaration.add_acls(&format!("acls[{index}]"), acl)?;
        }
        for (index, quota) in file.quotas.into_iter().enumerate() {
            declaration.add_quotas(&format!("quotas[{index}]"), quota)?;
        }
        Ok(declaration)
    }

    fn add_topic(&mut self, topic: TopicEntry) -> Result<(), InvalidFile> {
        let entry = format!("topic {}", topic.name);
        let mut earlier = self.topics.iter();
        if let Some(other) = earlier.find(|other| names_collide(&other.name, &topic.name)) {
            let reason = format!("the file already declares topic {}", other.name);
            return Err(invalid(&entry, reason));
        }
        if topic.partitions.is_some_and(|count| count < 1) {
            return Err(invalid(&entry, "partitions must be at least 1"));
        }
        if topic.replication_factor.is_some_and(|count| count < 1) {
            return Err(invalid(&entry, "replicationFactor must be at least 1"));
        }

        let mut configs = BTreeMap::new();
        for (name, text) in topic.configs {
            let value = convert_config_value(&name, &text)
                .map_err(|error| invalid(&entry, format!("{name}: {error}")))?;
            // The broker decides about a config that this release does not know.
            if let Some(definition) = config::topic_row(&name) {
                let validated = definition.validate_value(&value);
                validated.map_err(|error| invalid(&entry, error))?;
            }
            configs.insert(name, value);
        }

        self.topics.push(NewTopic {
            name: topic.name,
            partitions: topic.partitions,
            replication_factor: topic.replication_factor,
            assignments: BTreeMap::new(),
            configs,
        });
        Ok(())
    }

    fn add_user(
        &mut self,
        user: UserEntry,
        read_password: &dyn Fn(&PasswordSource) -> io::Result<Secret>,
    ) -> Result<(), InvalidFile> {
        let entry = format!("user {}", user.name);
        let name = parse_name(&user.name).map_err(|error| invalid(&entry, error))?;
        if self.users.iter().any(|other| other.name == name) {
            return Err(invalid(&entry, "the file already declares this user"));
        }

        let mut mechanisms = Vec::new();
        for text in &user.mechanisms {
            mechanisms.push(parse_mechanism(text).map_err(|error| invalid(&entry, error))?);
        }

        let source = match (user.password_env, user.password_file) {
            (Some(variable), None) => PasswordSource::Variable(variable),
            (None, Some(path)) => PasswordSource::File(path),
            _ => return Err(invalid(&entry, "set either passwordEnv or passwordFile")),
        };
        let password = read_password(&source)
            .map_err(|error| invalid(&entry, format!("cannot read the password: {error}")))?;

        self.users.push(User {
            name,
            password,
            mechanisms,
        });
        Ok(())
    }

    /// Adds an ACL for each resource of an entry, and each of its operations that applies to that resource.
    fn add_acls(&mut self, entry: &str, acl: &AclEntry) -> Result<(), InvalidFile> {
        let (permission, words) = match (&acl.allow[..], &acl.deny[..]) {
            (words @ [_, ..], []) => (Permission::Allow, words),
            ([], words @ [_, ..]) => (Permission::Deny, words),
            _ => return Err(invalid(entry, "set either allow or deny")),
        };
        if acl.user.is_empty() {
            return Err(invalid(entry, "user is empty"));
        }

        let resources = acl.resources();
        let operations = parse_operations(entry, words, &resources)?;

        for resource in resources {
            let applicable: BTreeSet<_> = operations
                .iter()
                .flat_map(|operation| operation.operations_for(resource.resource_type))
                .collect();
            if applicable.is_empty() {
                let reason = format!("no operation applies to {}", resource.resource_type);
                return Err(invalid(entry, reason));
            }

            for operation in applicable {
                let binding = Acl {
                    resource_type: resource.resource_type,
                    name: resource.name.clone(),
                    pattern: resource.pattern,
                    principal: to_principal(&acl.user).into(),
                    host: acl.host.as_str().into(),
                    operation,
                    permission,
                };
                self.add_acl(entry, binding)?;
            }
        }
        Ok(())
    }

    fn add_acl(&mut self, entry: &str, acl: Acl) -> Result<(), InvalidFile> {
        acl.validate()
            .map_err(|error| invalid(entry, error.message))?;
        // The cluster decides about other types of principal, when the plan is validated.
        check_acl(&acl, PrincipalTypes::Any).map_err(|error| invalid(entry, error))?;
        if self.acls.len() >= ACLS_MAX {
            let reason = format!("a file can declare at most {ACLS_MAX} ACLs");
            return Err(invalid(entry, reason));
        }

        self.acls.insert(acl);
        Ok(())
    }

    fn add_quotas(&mut self, entry: &str, quota: QuotaEntry) -> Result<(), InvalidFile> {
        let mut entity = quota_entity(quota.user, quota.client_id, quota.ip);
        entity.sort();
        if entity.is_empty() {
            return Err(invalid(entry, "set user, clientId or ip"));
        }
        check_quota_entity(&entity).map_err(|error| invalid(entry, error))?;
        if self.quotas.contains_key(&entity) {
            let reason = format!("the file already has quotas for {}", format_entity(&entity));
            return Err(invalid(entry, reason));
        }

        let mut limits = BTreeMap::new();
        for (name, text) in quota.limits {
            let value = convert_config_value(&name, &text)
                .map_err(|error| invalid(entry, format!("{name}: {error}")))?;
            match value.trim().parse::<f64>() {
                Ok(limit) if limit.is_finite() && limit > 0.0 => limits.insert(name, limit),
                _ => return Err(invalid(entry, format!("{name} must be a positive number"))),
            };
        }

        self.quotas.insert(entity, limits);
        Ok(())
    }
}

/// Parses operations and roles, each of which must apply to at least one of the `resources`.
fn parse_operations(
    entry: &str,
    words: &[String],
    resources: &[AclResourcePattern],
) -> Result<Vec<PermissionArg>, InvalidFile> {
    let mut operations = Vec::new();
    for word in words {
        let operation: PermissionArg = word
            .parse()
            .map_err(|error| invalid(entry, format!("{word}: {error}")))?;

        let applies = resources
            .iter()
            .any(|resource| !operation.operations_for(resource.resource_type).is_empty());
        if !applies {
            let reason = format!(
                "{word} applies to none of its resources: set topics, groups, transactionalIds or cluster"
            );
            return Err(invalid(entry, reason));
        }
        operations.push(operation);
    }
    Ok(operations)
}

/// Returns whether one cluster cannot have both topics. Kafka does not distinguish `.` from `_` for this.
fn names_collide(first: &str, second: &str) -> bool {
    let unify = |byte: u8| if byte == b'.' { b'_' } else { byte };
    first.bytes().map(unify).eq(second.bytes().map(unify))
}

pub(super) fn read_limited(source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    source.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let reason = format!("it is larger than {FILE_BYTES_MAX} bytes");
        return Err(io::Error::other(reason));
    }
    Ok(text_file::decode_commented(&bytes, without_comments)?)
}

/// Returns the YAML document in `text` without its comments, or all of `text` if it is not valid YAML.
fn without_comments(text: &str) -> String {
    serde_norway::from_str::<serde_norway::Value>(text)
        .and_then(|document| serde_norway::to_string(&document))
        .unwrap_or_else(|_| text.to_owned())
}

/// Reads a password. A relative path starts at `dir`.
fn read_password(source: &PasswordSource, dir: &Path) -> io::Result<Secret> {
    let (origin, text) = match source {
        PasswordSource::Variable(name) => {
            // `VarError` would print a value that is not UTF-8.
            let text = std::env::var(name).map_err(|_| io::Error::other("not set, or not UTF-8"));
            (format!("environment variable {name}"), text)
        }
        PasswordSource::File(path) => {
            let path = dir.join(path);
            let text = File::open(&path).and_then(password::read_limited);
            (path.display().to_string(), text)
        }
    };

    let unreadable = |reason: &dyn Display| io::Error::other(format!("{origin}: {reason}"));
    let text = text.map_err(|error| unreadable(&error))?;
    match password::single_line(&text) {
        Ok(line) => Ok(Secret::new(line)),
        // This error's own message suggests an option of `thalweg user`.
        Err(password::InvalidPassword::Empty) => Err(unreadable(&"it is empty")),
        Err(error) => Err(unreadable(&error)),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileEntries {
    #[serde(rename = "version")]
    _version: IgnoredAny,
    #[serde(default)]
    topics: Vec<TopicEntry>,
    #[serde(default)]
    users: Vec<UserEntry>,
    #[serde(default)]
    acls: Vec<AclEntry>,
    #[serde(default)]
    quotas: Vec<QuotaEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct TopicEntry {
    name: String,
    partitions: Option<i32>,
    replication_factor: Option<i16>,
    #[serde(default)]
    configs: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct UserEntry {
    name: String,
    password_env: Option<String>,
    password_file: Option<PathBuf>,
    #[serde(default)]
    mechanisms: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct AclEntry {
    user: String,
    #[serde(default)]
    allow: Vec<String>,
    #[serde(default)]
    deny: Vec<String>,
    #[serde(default)]
    topics: Vec<String>,
    #[serde(default)]
    groups: Vec<String>,
    #[serde(default)]
    transactional_ids: Vec<String>,
    #[serde(default)]
    cluster: bool,
    #[serde(default = "any_host")]
    host: String,
}

fn any_host() -> String {
    "*".to_owned()
}

impl AclEntry {
    fn resources(&self) -> Vec<AclResourcePattern> {
        let names_by_type = [
            (ResourceType::Topic, &self.topics),
            (ResourceType::Group, &self.groups),
            (ResourceType::TransactionalId, &self.transactional_ids),
        ];

        let mut resources = Vec::new();
        for (resource_type, names) in names_by_type {
            for name in names {
                resources.push(AclResourcePattern::parse(resource_type, name));
            }
        }
        if self.cluster {
            let name = Resource::CLUSTER.name;
            resources.push(AclResourcePattern::parse(ResourceType::Cluster, name));
        }
        resources
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct QuotaEntry {
    #[serde(default, deserialize_with = "non_null_name")]
    user: Option<String>,
    #[serde(default, deserialize_with = "non_null_name")]
    client_id: Option<String>,
    ip: Option<String>,
    limits: BTreeMap<String, String>,
}

/// Rejects a key without a value, which an unset template variable leaves. If it counted as omitted, the quota would
/// apply to every user or every client ID.
fn non_null_name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    match Option::<String>::deserialize(deserializer)? {
        Some(name) => Ok(Some(name)),
        None => Err(serde::de::Error::custom(
            "user or clientId has no value: set it, or remove the key",
        )),
    }
}
