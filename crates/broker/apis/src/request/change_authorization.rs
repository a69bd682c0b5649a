//! The permissions that a metadata change requires, whichever request caused it.
//!
//! Every client request that changes the metadata passes [`authorize_records`] on the active controller, after the
//! controller has decided on its records and before they are appended. A handler that forgets a check, or that derives
//! a change from another request as streams groups do, therefore cannot give a user more than the ACLs allow.
//!
//! Handlers still check each item of a request first. They must return Kafka's error for each item, they write the
//! audit log, and the active controller may be Apache Kafka's. For the value of a config, they call
//! [`authorize_config_value`].

use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use config::RestoreSource;
use controller::VersionedRecord;
use metadata::{MIRROR_LINK_RESOURCE_TYPE, MetadataImage};
use node_context::TOPIC_CONFIGS;
use protocol::messages::config_record::ConfigRecord;
use protocol::metadata_record::MetadataRecord;
use std::collections::BTreeSet;
use types::{ApiError, Uuid};

/// The config resource type for groups.
pub(super) const GROUP_CONFIGS: i8 = 32;

/// The permission that one record requires.
#[derive(Debug, PartialEq, Eq)]
enum Requirement<'a> {
    /// The record follows from another record of the request, or the controller checks its owner.
    Nothing,
    /// The operation on the topic, or on the cluster.
    TopicOrCluster(Operation, &'a str),
    /// The operation on the resource.
    Exactly(Operation, Resource<'a>),
}

/// Checks that the caller may make the changes in `records`. `before` is the metadata without them.
///
/// # Errors
/// Returns the authorization error of the first record that is not allowed.
pub(crate) fn authorize_records(
    caller: &Caller,
    before: &MetadataImage,
    records: &[VersionedRecord],
) -> Result<(), ApiError> {
    if caller.is_node() || !caller.has_authorizer() {
        return Ok(());
    }

    // ALTER on the cluster can create any ACL. Its requests also have side effects on topics and configs.
    let is_administrator = caller.is_authorized(Operation::Alter, Resource::CLUSTER);
    let mut new_topics = BTreeSet::new();

    for (record, _) in records {
        if let MetadataRecord::Topic(topic) = record {
            new_topics.insert(&*topic.name);
        }

        if !is_administrator {
            check_requirement(caller, &requirement(before, &new_topics, record))?;
        }

        if let MetadataRecord::Config(config) = record
            && let Some(value) = &config.value
        {
            authorize_config_value(caller, config.resource_type, &config.name, value)?;
        }
    }
    Ok(())
}

/// Checks what the value of a config requires beyond the permission to create or alter its resource.
///
/// # Errors
/// Returns the authorization error for the missing permission.
pub(crate) fn authorize_config_value(
    caller: &Caller,
    resource_type: i8,
    name: &str,
    value: &str,
) -> Result<(), ApiError> {
    match (resource_type, name) {
        // The cluster takes no backups while any topic is marked as being restored from one.
        (TOPIC_CONFIGS, RestoreSource::CONFIG_NAME)
            if RestoreSource::backup_id(value).is_some() =>
        {
            caller.check(Operation::ClusterAction, Resource::CLUSTER)
        }
        (GROUP_CONFIGS, controller::DLQ_TOPIC_CONFIG) if !value.trim().is_empty() => {
            caller.check(Operation::Write, Resource::topic(value.trim()))
        }
        _ => Ok(()),
    }
}

/// Returns the resource whose ACLs govern a config resource. Broker and client metrics configs belong to the cluster
/// resource.
pub(crate) fn acl_resource(resource_type: i8, name: &str) -> Resource<'_> {
    match resource_type {
        TOPIC_CONFIGS => Resource::topic(name),
        GROUP_CONFIGS => Resource::group(name),
        _ => Resource::CLUSTER,
    }
}

fn check_requirement(caller: &Caller, requirement: &Requirement<'_>) -> Result<(), ApiError> {
    let (operation, resource) = match *requirement {
        Requirement::Nothing => return Ok(()),
        Requirement::TopicOrCluster(operation, _)
            if caller.is_authorized(operation, Resource::CLUSTER) =>
        {
            return Ok(());
        }
        Requirement::TopicOrCluster(operation, topic) => (operation, Resource::topic(topic)),
        Requirement::Exactly(operation, resource) => (operation, resource),
    };

    // The handler has already recorded an allowed operation in the audit log.
    if caller.is_authorized(operation, resource) {
        return Ok(());
    }
    caller.check(operation, resource)
}

/// The requirement for changes that only an administrator may make.
const ADMINISTRATOR: Requirement<'_> = Requirement::Exactly(Operation::Alter, Resource::CLUSTER);

/// Returns what `record` requires. `new_topics` are the topics that the records up to this one create.
fn requirement<'a>(
    before: &'a MetadataImage,
    new_topics: &BTreeSet<&str>,
    record: &'a MetadataRecord<'_>,
) -> Requirement<'a> {
    let topic_name = |id: Uuid| before.topics().by_id(id).map(|topic| &**topic.name());

    match record {
        MetadataRecord::Topic(topic) => Requirement::TopicOrCluster(Operation::Create, &topic.name),
        MetadataRecord::RemoveTopic(removed) => match topic_name(removed.topic_id) {
            Some(name) => Requirement::TopicOrCluster(Operation::Delete, name),
            None => ADMINISTRATOR,
        },
        MetadataRecord::Partition(partition) => match topic_name(partition.topic_id) {
            Some(name) => Requirement::Exactly(Operation::Alter, Resource::topic(name)),
            // The topic is created by the same request, and its own record is checked.
            None => Requirement::Nothing,
        },

        MetadataRecord::Config(config) => config_requirement(new_topics, config),
        MetadataRecord::ClientQuota(_) => {
            Requirement::Exactly(Operation::AlterConfigs, Resource::CLUSTER)
        }

        // The controller checks a token's owner itself. The other records only follow from another one.
        MetadataRecord::ClearElr(_)
        | MetadataRecord::DelegationToken(_)
        | MetadataRecord::RemoveDelegationToken(_)
        | MetadataRecord::NoOp(_)
        | MetadataRecord::BeginTransaction(_)
        | MetadataRecord::EndTransaction(_)
        | MetadataRecord::AbortTransaction(_) => Requirement::Nothing,

        MetadataRecord::PartitionChange(_)
        | MetadataRecord::AccessControlEntry(_)
        | MetadataRecord::RemoveAccessControlEntry(_)
        | MetadataRecord::UserScramCredential(_)
        | MetadataRecord::RemoveUserScramCredential(_)
        | MetadataRecord::FeatureLevel(_)
        | MetadataRecord::ProducerIds(_)
        | MetadataRecord::RegisterBroker(_)
        | MetadataRecord::UnregisterBroker(_)
        | MetadataRecord::FenceBroker(_)
        | MetadataRecord::UnfenceBroker(_)
        | MetadataRecord::BrokerRegistrationChange(_)
        | MetadataRecord::RegisterController(_)
        | MetadataRecord::UnregisterController(_)
        | MetadataRecord::ZkMigrationState(_) => ADMINISTRATOR,
    }
}

/// Returns what a config change requires. `new_topics` are the topics that the same request creates.
fn config_requirement<'a>(
    new_topics: &BTreeSet<&str>,
    config: &'a ConfigRecord<'_>,
) -> Requirement<'a> {
    match config.resource_type {
        // The permission to create a topic covers its initial configs.
        TOPIC_CONFIGS if new_topics.contains(&*config.resource_name) => Requirement::Nothing,
        // Deleting a topic releases its link.
        MIRROR_LINK_RESOURCE_TYPE => Requirement::Nothing,
        metadata::MIRROR_RESOURCE_TYPE => ADMINISTRATOR,
        other => Requirement::Exactly(
            Operation::AlterConfigs,
            acl_resource(other, &config.resource_name),
        ),
    }
}

#[cfg(test)]
mod tests;
