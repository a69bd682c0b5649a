//! Logs the metadata changes that a request made, with the client that requested them.

use crate::request::caller::Caller;
use crate::request::change_authorization::GROUP_CONFIGS;
use auth::{Mechanism, ScramHash};
use authorizer::Acl;
use config::topic_keys;
use controller::VersionedRecord;
use metadata::MetadataImage;
use node_context::{BROKER_CONFIGS, TOPIC_CONFIGS};
use protocol::messages::access_control_entry_record::AccessControlEntryRecord;
use protocol::messages::client_quota_record::ClientQuotaRecord;
use protocol::messages::config_record::ConfigRecord;
use protocol::messages::delegation_token_record::DelegationTokenRecord;
use protocol::messages::partition_change_record::PartitionChangeRecord;
use protocol::metadata_record::MetadataRecord;
use std::collections::BTreeMap;
use telemetry::truncate_and_escape;
use types::Uuid;

/// The maximum number of changes per request in the node's log. Further changes are only counted, so one request cannot
/// flood it.
const MAX_LOGGED_CHANGES: usize = 20;
/// The number of those further changes that share a line of the audit log, which omits none.
const CHANGES_PER_AUDIT_LINE: usize = 100;
/// The logged length of a name. It leaves room for any topic name and for a typical certificate subject.
const MAX_NAME_CHARS: usize = 256;

/// Writes each change to the log and the audit log, with the client that requested it.
pub(crate) fn log_changes(by: &Caller, changes: &[String]) {
    for message in limit_messages(changes.iter().cloned()) {
        tracing::info!(%by, "{message}");
    }

    let audit = &by.authorization().audit;
    let (first, further) = changes.split_at(changes.len().min(MAX_LOGGED_CHANGES));
    for change in first {
        audit.record_change(by, change);
    }
    for shared in further.chunks(CHANGES_PER_AUDIT_LINE) {
        audit.record_change(by, &shared.join("; "));
    }
}

/// Returns log messages that describe the controller's `records`. `before` is the metadata image before they are
/// applied.
pub(crate) fn describe_changes(before: &MetadataImage, records: &[VersionedRecord]) -> Vec<String> {
    let mut new_partition_counts: BTreeMap<Uuid, usize> = BTreeMap::new();
    for (record, _) in records {
        if let MetadataRecord::Partition(partition) = record {
            *new_partition_counts.entry(partition.topic_id).or_default() += 1;
        }
    }

    let mut messages: Vec<String> = records
        .iter()
        .filter_map(|(record, _)| describe_change(before, &new_partition_counts, record))
        .collect();

    // The partitions of a new topic are already part of the message about its creation.
    for (topic_id, added) in new_partition_counts {
        if let Some(topic) = before.topics().by_id(topic_id) {
            let name = topic.name();
            let total = topic.partition_count() + added;
            messages.push(format!("increased topic {name} to {total} partitions"));
        }
    }

    messages
}

/// Returns a warning for each config that `records` set although it has no effect.
pub(crate) fn no_effect_warnings(records: &[VersionedRecord]) -> Vec<String> {
    let warnings = records.iter().filter_map(|(record, _)| match record {
        MetadataRecord::Config(config) => no_effect_warning(config),
        _ => None,
    });

    warnings.take(MAX_LOGGED_CHANGES).collect()
}

/// Returns a warning if `record` sets a config that has no effect.
fn no_effect_warning(record: &ConfigRecord<'_>) -> Option<String> {
    let name = &*record.name;
    let value = record.value.as_deref()?;

    let is_single_broker =
        record.resource_type == BROKER_CONFIGS && !record.resource_name.is_empty();
    if is_single_broker && name == topic_keys::UNCLEAN_LEADER_ELECTION_ENABLE.name() {
        return Some(format!(
            "{name} has no effect on a single broker: set it for a topic or for all brokers"
        ));
    }

    let definition = match record.resource_type {
        TOPIC_CONFIGS => config::topic_row(name)?,
        BROKER_CONFIGS => config::broker_config_def(name)?,
        GROUP_CONFIGS => config::group_row(name)?,
        _ => return None,
    };
    definition.no_effect_warning(&truncate_and_escape(name), value)
}

/// Returns at most `MAX_LOGGED_CHANGES` messages. If there are more, adds a final message with the number omitted.
pub(crate) fn limit_messages(mut all: impl Iterator<Item = String>) -> Vec<String> {
    let mut messages: Vec<String> = all.by_ref().take(MAX_LOGGED_CHANGES).collect();

    let omitted = all.count();
    if omitted > 0 {
        messages.push(format!("and {omitted} more changes by the same request"));
    }

    messages
}

/// Returns the log message for one record, or `None` if it needs none. `new_partition_counts` has the number of
/// partitions that the request adds to each topic.
fn describe_change(
    before: &MetadataImage,
    new_partition_counts: &BTreeMap<Uuid, usize>,
    record: &MetadataRecord<'_>,
) -> Option<String> {
    let message = match record {
        MetadataRecord::Topic(topic) => {
            let count = new_partition_counts.get(&topic.topic_id).unwrap_or(&0);
            format!("created topic {} with {count} partitions", topic.name)
        }
        MetadataRecord::RemoveTopic(removed) => {
            let topic = before.topics().by_id(removed.topic_id)?;
            format!("deleted topic {}", topic.name())
        }
        MetadataRecord::PartitionChange(change) => describe_reassignment(before, change)?,

        MetadataRecord::Config(config) => {
            if config.resource_type == metadata::MIRROR_LINK_RESOURCE_TYPE {
                return None;
            }
            describe_config_change(config)
        }
        MetadataRecord::ClientQuota(quota) => describe_quota_change(quota),
        MetadataRecord::FeatureLevel(feature) => {
            let level = feature.feature_level;
            format!("set feature {} to level {level}", feature.name)
        }

        MetadataRecord::AccessControlEntry(acl) => format!("created ACL {}", describe_acl(acl)?),
        MetadataRecord::RemoveAccessControlEntry(removed) => {
            let acl = before.acl(removed.id)?;
            format!("deleted ACL {}", describe_acl(acl)?)
        }

        MetadataRecord::UserScramCredential(credential) => {
            let user = escape(&credential.name);
            let mechanism = scram_mechanism_name(credential.mechanism);

            let previous = before.scram_credential(credential.mechanism, &credential.name);
            if previous.is_some() {
                format!("changed the {mechanism} password of user {user}")
            } else if before.has_scram_user(&credential.name) {
                format!("added a {mechanism} password to user {user}")
            } else {
                format!("created user {user} with a {mechanism} password")
            }
        }
        MetadataRecord::RemoveUserScramCredential(removed) => {
            let user = escape(&removed.name);
            let mechanism = scram_mechanism_name(removed.mechanism);
            format!("deleted the {mechanism} password of user {user}")
        }

        // It is safe to log the token ID, because only the HMAC derived from it is secret.
        MetadataRecord::DelegationToken(token) => describe_token_change(before, token),
        MetadataRecord::RemoveDelegationToken(removed) => {
            let id = truncate_and_escape(&removed.token_id);
            format!("removed delegation token {id}")
        }

        _ => return None,
    };

    Some(message)
}

fn scram_mechanism_name(code: i8) -> &'static str {
    ScramHash::from_code(code).map_or("SCRAM", |hash| Mechanism::Scram(hash).name())
}

fn describe_token_change(before: &MetadataImage, token: &DelegationTokenRecord<'_>) -> String {
    let owner = truncate_and_escape(&token.owner);
    let id = truncate_and_escape(&token.token_id);

    match before.delegation_token(&token.token_id) {
        None => format!("created delegation token {id} for {owner}"),
        Some(_) => format!("changed the expiry time of delegation token {id} of {owner}"),
    }
}

/// Describes a change of a partition's replicas. Returns `None` for a change of only the leader or the ISR.
fn describe_reassignment(before: &MetadataImage, change: &PartitionChangeRecord) -> Option<String> {
    let lists = [
        ("replicas", &change.replicas),
        ("adding", &change.adding_replicas),
        ("removing", &change.removing_replicas),
    ];

    let mut changed_lists = Vec::new();
    for (label, brokers) in lists {
        if let Some(brokers) = brokers {
            changed_lists.push(format!("{label} {brokers:?}"));
        }
    }
    if changed_lists.is_empty() {
        return None;
    }

    let topic = before.topics().by_id(change.topic_id)?;
    Some(format!(
        "reassigned {}-{}: {}",
        topic.name(),
        change.partition_id,
        changed_lists.join(", ")
    ))
}

fn describe_acl(record: &AccessControlEntryRecord<'_>) -> Option<String> {
    let codes = [
        record.resource_type,
        record.pattern_type,
        record.operation,
        record.permission_type,
    ];
    let name = escape(&record.resource_name);
    let principal = escape(&record.principal);
    let host = escape(&record.host);

    Acl::from_codes(codes, &name, &principal, &host).map(|acl| acl.to_string())
}

/// Escapes a name for the log, and truncates it to [`MAX_NAME_CHARS`].
fn escape(name: &str) -> String {
    name.chars()
        .take(MAX_NAME_CHARS)
        .flat_map(char::escape_debug)
        .collect()
}

fn describe_quota_change(quota: &ClientQuotaRecord<'_>) -> String {
    let parts = quota.entity.iter().map(|part| match &part.entity_name {
        Some(name) => format!("{} {}", part.entity_type, escape(name)),
        None => format!("the default {}", part.entity_type),
    });
    let entity = parts.collect::<Vec<_>>().join(" and ");

    if quota.remove {
        format!("removed quota {} of {entity}", quota.key)
    } else {
        format!("set quota {} of {entity} to {}", quota.key, quota.value)
    }
}

/// Describes a config change, without the value if it is a secret.
fn describe_config_change(config: &ConfigRecord<'_>) -> String {
    let resource = escape(&config.resource_name);
    let resource_label = match config.resource_type {
        TOPIC_CONFIGS => format!("topic {resource}"),
        BROKER_CONFIGS if resource.is_empty() => "all brokers".to_owned(),
        BROKER_CONFIGS => format!("broker {resource}"),
        GROUP_CONFIGS => format!("group {resource}"),
        metadata::MIRROR_RESOURCE_TYPE => format!("mirror {resource}"),
        kind => format!("resource {resource} of type {kind}"),
    };

    let name = truncate_and_escape(&config.name);
    let is_secret = (config.resource_type == BROKER_CONFIGS && config::is_sensitive(&config.name))
        || config::is_secret_mirror_setting(&config.name);

    match &config.value {
        None => format!("reset {name} of {resource_label} to its default"),
        Some(_) if is_secret => format!("set {name} of {resource_label}"),
        Some(value) => format!("set {name} of {resource_label} to {}", escape(value.trim())),
    }
}

#[cfg(test)]
mod tests;
