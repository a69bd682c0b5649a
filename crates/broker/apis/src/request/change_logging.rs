//! Logs the metadata changes that a request made, with the client that requested them.

use crate::request::caller::Caller;
use controller::VersionedRecord;
use metadata::MetadataImage;
use protocol::messages::config_record::ConfigRecord;
use protocol::metadata_record::MetadataRecord;
use std::collections::BTreeMap;
use telemetry::truncate_and_escape;
use types::Uuid;

/// The maximum number of metadata changes logged per request. Further changes are only counted, so one request cannot
/// flood the log.
const MAX_LOGGED_CHANGES: usize = 20;

/// Logs each change with the client that requested it.
pub(crate) fn log_changes(by: &Caller, changes: &[String]) {
    changes.iter().for_each(|change| tracing::info!(%by, "{change}"));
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
        Some(format!("increased topic {} to {} partitions", topic.name(), topic.partition_count() + count))
    });
    let others = records.iter().filter_map(|(record, _)| describe_change(before, &partitions, record));
    limit_messages(others.chain(grown))
}

/// Returns a warning for each config that `records` set although it has no effect.
pub(crate) fn no_effect_warnings(records: &[VersionedRecord]) -> Vec<String> {
    let warnings = records.iter().filter_map(|(record, _)| {
        let MetadataRecord::Config(config) = record else { return None };
        let (name, value) = (&*config.name, config.value.as_deref()?);
        let row = match config.resource_type {
            2 => config::topic_row(name),
            4 if name == "unclean.leader.election.enable" && !config.resource_name.is_empty() => {
                return Some(format!("{name} has no effect on a single broker: set it for a topic or for all brokers"));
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
            Some(format!("created topic {} with {count} partitions", topic.name))
        }
        MetadataRecord::RemoveTopic(removed) => {
            let topic = before.topics().by_id(removed.topic_id)?;
            Some(format!("deleted topic {}", topic.name()))
        }
        MetadataRecord::Config(config) => Some(describe_config_change(config)),
        MetadataRecord::UserScramCredential(credential) => {
            Some(format!("set a SCRAM credential for user {}", truncate_and_escape(&credential.name)))
        }
        MetadataRecord::RemoveUserScramCredential(removed) => {
            Some(format!("deleted a SCRAM credential of user {}", truncate_and_escape(&removed.name)))
        }
        // It is safe to log the token ID, because only the HMAC derived from it is secret.
        MetadataRecord::DelegationToken(token) => {
            let (owner, id) = (truncate_and_escape(&token.owner), truncate_and_escape(&token.token_id));
            Some(match before.delegation_token(&token.token_id) {
                None => format!("created delegation token {id} for {owner}"),
                Some(_) => format!("changed the expiry time of delegation token {id} of {owner}"),
            })
        }
        MetadataRecord::RemoveDelegationToken(removed) => {
            Some(format!("removed delegation token {}", truncate_and_escape(&removed.token_id)))
        }
        MetadataRecord::FeatureLevel(feature) => {
            Some(format!("set feature {} to level {}", feature.name, feature.feature_level))
        }
        _ => None,
    }
}

fn describe_config_change(config: &ConfigRecord<'_>) -> String {
    let resource = truncate_and_escape(&config.resource_name);
    let resource_label = match config.resource_type {
        2 => format!("topic {resource}"),
        4 if resource.is_empty() => "all brokers".to_owned(),
        4 => format!("broker {resource}"),
        32 => format!("group {resource}"),
        kind => format!("resource {resource} of type {kind}"),
    };
    let name = truncate_and_escape(&config.name);
    let is_secret = config.resource_type == 4 && config::is_sensitive(&config.name);
    match &config.value {
        None => format!("reset {name} of {resource_label} to its default"),
        Some(_) if is_secret => format!("set {name} of {resource_label}"),
        Some(value) => format!("set {name} of {resource_label} to {}", truncate_and_escape(value)),
    }
}

#[cfg(test)]
mod tests;
