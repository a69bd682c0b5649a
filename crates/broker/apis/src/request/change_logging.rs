//! Logs the metadata changes that a request made, with the client that requested them.

use crate::request::caller::Caller;
use authorizer::Acl;
use controller::VersionedRecord;
use metadata::MetadataImage;
use protocol::messages::access_control_entry_record::AccessControlEntryRecord;
use protocol::messages::client_quota_record::ClientQuotaRecord;
use protocol::messages::config_record::ConfigRecord;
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
    let mut partitions: BTreeMap<Uuid, usize> = BTreeMap::new();
    for (record, _) in records {
        if let MetadataRecord::Partition(partition) = record {
            *partitions.entry(partition.topic_id).or_default() += 1;
        }
    }
    let grown = partitions.iter().filter_map(|(id, count)| {
        let topic = before.topics().by_id(*id)?;
        Some(format!(
            "increased topic {} to {} partitions",
            topic.name(),
            topic.partition_count() + count
        ))
    });
    let others = records
        .iter()
        .filter_map(|(record, _)| describe_change(before, &partitions, record));
    others.chain(grown).collect()
}

/// Returns a warning for each config that `records` set although it has no effect.
pub(crate) fn no_effect_warnings(records: &[VersionedRecord]) -> Vec<String> {
    let warnings = records.iter().filter_map(|(record, _)| {
        let MetadataRecord::Config(config) = record else {
            return None;
        };
        let (name, value) = (&*config.name, config.value.as_deref()?);
        let row = match config.resource_type {
            2 => config::topic_row(name),
            4 if name == "unclean.leader.election.enable" && !config.resource_name.is_empty() => {
                return Some(format!(
                    "{name} has no effect on a single broker: set it for a topic or for all brokers"
                ));
            }
            4 => config::broker_config_def(name),
            32 => config::group_row(name),
            _ => None,
        };
        row?.no_effect_warning(&truncate_and_escape(name), value)
    });
    warnings.take(MAX_LOGGED_CHANGES).collect()
}

/// Returns at most `MAX_LOGGED_CHANGES` messages. If there are more, adds a final message with the number omitted.
pub(crate) fn limit_messages(mut all: impl Iterator<Item = String>) -> Vec<String> {
    let mut messages: Vec<String> = all.by_ref().take(MAX_LOGGED_CHANGES).collect();
    let left = all.count();
    if left > 0 {
        messages.push(format!("and {left} more changes by the same request"));
    }
    messages
}

fn describe_change(
    before: &MetadataImage,
    partitions: &BTreeMap<Uuid, usize>,
    record: &MetadataRecord<'_>,
) -> Option<String> {
    match record {
        MetadataRecord::Topic(topic) => {
            let count = partitions.get(&topic.topic_id).copied().unwrap_or_default();
            Some(format!(
                "created topic {} with {count} partitions",
                topic.name
            ))
        }
        MetadataRecord::RemoveTopic(removed) => {
            let topic = before.topics().by_id(removed.topic_id)?;
            Some(format!("deleted topic {}", topic.name()))
        }
        MetadataRecord::Config(config)
            if config.resource_type == metadata::MIRROR_LINK_RESOURCE_TYPE =>
        {
            None
        }
        MetadataRecord::Config(config) => Some(describe_config_change(config)),
        MetadataRecord::PartitionChange(change) => describe_reassignment(before, change),
        MetadataRecord::AccessControlEntry(acl) => {
            Some(format!("created ACL {}", describe_acl(acl)?))
        }
        MetadataRecord::RemoveAccessControlEntry(removed) => Some(format!(
            "deleted ACL {}",
            describe_acl(before.acl(removed.id)?)?
        )),
        MetadataRecord::ClientQuota(quota) => Some(describe_quota_change(quota)),
        MetadataRecord::UserScramCredential(credential) => Some(format!(
            "set a SCRAM credential for user {}",
            escape(&credential.name)
        )),
        MetadataRecord::RemoveUserScramCredential(removed) => Some(format!(
            "deleted a SCRAM credential of user {}",
            escape(&removed.name)
        )),
        // It is safe to log the token ID, because only the HMAC derived from it is secret.
        MetadataRecord::DelegationToken(token) => {
            let (owner, id) = (
                truncate_and_escape(&token.owner),
                truncate_and_escape(&token.token_id),
            );
            Some(match before.delegation_token(&token.token_id) {
                None => format!("created delegation token {id} for {owner}"),
                Some(_) => format!("changed the expiry time of delegation token {id} of {owner}"),
            })
        }
        MetadataRecord::RemoveDelegationToken(removed) => Some(format!(
            "removed delegation token {}",
            truncate_and_escape(&removed.token_id)
        )),
        MetadataRecord::FeatureLevel(feature) => Some(format!(
            "set feature {} to level {}",
            feature.name, feature.feature_level
        )),
        _ => None,
    }
}

/// Returns `None` for a change of only the leader or the ISR.
fn describe_reassignment(before: &MetadataImage, change: &PartitionChangeRecord) -> Option<String> {
    let lists = [
        ("replicas", &change.replicas),
        ("adding", &change.adding_replicas),
        ("removing", &change.removing_replicas),
    ];
    let parts: Vec<String> = lists
        .into_iter()
        .filter_map(|(label, brokers)| Some(format!("{label} {:?}", brokers.as_ref()?)))
        .collect();
    let topic = before
        .topics()
        .by_id(change.topic_id)
        .filter(|_| !parts.is_empty())?;
    Some(format!(
        "reassigned {}-{}: {}",
        topic.name(),
        change.partition_id,
        parts.join(", ")
    ))
}

fn describe_acl(record: &AccessControlEntryRecord<'_>) -> Option<String> {
    let codes = [
        record.resource_type,
        record.pattern_type,
        record.operation,
        record.permission_type,
    ];
    let [name, principal, host] =
        [&record.resource_name, &record.principal, &record.host].map(|text| escape(text));
    Acl::from_codes(codes, &name, &principal, &host).map(|acl| acl.to_string())
}

/// Escapes a name for the log. The limit leaves room for any topic name and for a typical certificate subject.
fn escape(name: &str) -> String {
    name.chars()
        .take(256)
        .flat_map(char::escape_debug)
        .collect()
}

fn describe_quota_change(quota: &ClientQuotaRecord<'_>) -> String {
    let parts = quota.entity.iter().map(|part| match &part.entity_name {
        Some(name) => format!("{} {}", part.entity_type, escape(name)),
        None => format!("the default {}", part.entity_type),
    });
    let entity = parts.collect::<Vec<_>>().join(" and ");
    match quota.remove {
        true => format!("removed quota {} of {entity}", quota.key),
        false => format!("set quota {} of {entity} to {}", quota.key, quota.value),
    }
}

fn describe_config_change(config: &ConfigRecord<'_>) -> String {
    let resource = escape(&config.resource_name);
    let resource_label = match config.resource_type {
        2 => format!("topic {resource}"),
        4 if resource.is_empty() => "all brokers".to_owned(),
        4 => format!("broker {resource}"),
        32 => format!("group {resource}"),
        metadata::MIRROR_RESOURCE_TYPE => format!("mirror {resource}"),
        kind => format!("resource {resource} of type {kind}"),
    };
    let name = truncate_and_escape(&config.name);
    let is_secret = (config.resource_type == 4 && config::is_sensitive(&config.name))
        || config::is_secret_mirror_setting(&config.name);
    match &config.value {
        None => format!("reset {name} of {resource_label} to its default"),
        Some(_) if is_secret => format!("set {name} of {resource_label}"),
        Some(value) => format!("set {name} of {resource_label} to {}", escape(value.trim())),
    }
}

#[cfg(test)]
mod tests;
