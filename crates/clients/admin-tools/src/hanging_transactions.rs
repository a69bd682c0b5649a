//! Finds hanging transactions (KIP-664), without mistaking healthy ones for them.
//!
//! ListTransactions silently omits the IDs that the user may not describe, and those whose coordinator is offline or
//! moving. A transaction's absence therefore proves something only if neither applies to any ID. Its age proves
//! nothing: producers choose their timestamps, and a two-phase commit (KIP-939) never times out.

use client::acl::{Acl, AclFilter, PatternType, ResourceType};
use client::{Admin, Error, HangingTransaction, PartitionMetadata};
use std::collections::BTreeSet;
use types::ErrorCode;

/// The topic whose partitions' leaders are the transaction coordinators.
const TRANSACTION_TOPIC: &str = "__transaction_state";

/// Returns the hanging transactions in `partitions` whose last write was before `before_ms` (milliseconds since the
/// Unix epoch).
///
/// # Errors
/// Fails if a leader or coordinator does not respond. If a transaction appears to hang, also returns:
/// - an authorization error, unless the user may describe the cluster, `__transaction_state` and all transactional IDs;
/// - COORDINATOR_NOT_AVAILABLE, if a transaction coordinator is offline or moves during the search.
pub async fn find_hanging_transactions(
    admin: &Admin,
    partitions: &[(String, i32)],
    before_ms: i64,
) -> Result<Vec<HangingTransaction>, Error> {
    let suspects = admin
        .find_hanging_transactions(partitions, before_ms)
        .await?;
    if suspects.is_empty() {
        return Ok(suspects);
    }

    check_may_describe_all(admin).await?;
    let coordinators_before = describe_coordinators(admin).await?;

    // During the first search, a suspect may have completed, or been hidden by an ACL that has since been deleted.
    let mut hanging = admin
        .find_hanging_transactions(partitions, before_ms)
        .await?;
    hanging.retain(|transaction| suspects.contains(transaction));

    let coordinators_after = describe_coordinators(admin).await?;
    check_coordinators_stable(&coordinators_before, &coordinators_after)?;

    Ok(hanging)
}

/// Returns the partitions of `__transaction_state`, or none if the cluster has not created that topic.
async fn describe_coordinators(admin: &Admin) -> Result<Vec<PartitionMetadata>, Error> {
    let error = match admin.describe_topic(TRANSACTION_TOPIC).await {
        Ok(topic) => return Ok(topic.partitions),
        Err(error) => error,
    };

    match error.code() {
        Some(ErrorCode::UnknownTopicOrPartition) => Ok(Vec::new()),
        Some(code @ ErrorCode::TopicAuthorizationFailed) => {
            let permission = format!("DESCRIBE on the topic {TRANSACTION_TOPIC}");
            Err(missing_permission(code, &permission))
        }
        _ => Err(error),
    }
}

/// Fails unless every partition of `__transaction_state` had one leader throughout the search.
fn check_coordinators_stable(
    before: &[PartitionMetadata],
    after: &[PartitionMetadata],
) -> Result<(), Error> {
    for (index, partition) in after.iter().enumerate() {
        let has_leader = partition.leader >= 0;
        let has_same_leader = before.get(index).is_some_and(|earlier| {
            earlier.leader == partition.leader && earlier.leader_epoch == partition.leader_epoch
        });

        if !has_leader || !has_same_leader {
            return Err(Error::Broker {
                context: "cannot tell hanging transactions from healthy ones".to_owned(),
                code: ErrorCode::CoordinatorNotAvailable,
                message: Some(format!(
                    "{TRANSACTION_TOPIC}-{} has no stable leader: try again when the cluster is healthy",
                    partition.partition
                )),
            });
        }
    }
    Ok(())
}

/// Fails unless the user may describe every possible transactional ID.
///
/// The brokers decide each case, because a client does not know the principal and address that they see.
async fn check_may_describe_all(admin: &Admin) -> Result<(), Error> {
    let filter = AclFilter {
        resource_type: Some(ResourceType::TransactionalId),
        ..AclFilter::MATCH_ALL
    };
    let acls = match admin.acls(&filter).await {
        Ok(acls) => acls,
        Err(error) => match error.code() {
            Some(ErrorCode::SecurityDisabled) => return Ok(()),
            Some(code @ ErrorCode::ClusterAuthorizationFailed) => {
                let permission =
                    "DESCRIBE on the cluster, to check that no ACL hides a transactional ID";
                return Err(missing_permission(code, permission));
            }
            _ => return Err(error),
        },
    };

    for id in representative_ids(&acls) {
        check_may_describe(admin, &id).await?;
    }
    Ok(())
}

/// Fails unless the user may describe `id`, which need not exist.
async fn check_may_describe(admin: &Admin, id: &str) -> Result<(), Error> {
    let Err(error) = admin.describe_transaction(id).await else {
        return Ok(());
    };

    match error.code() {
        Some(ErrorCode::TransactionalIdNotFound) => Ok(()),
        Some(code @ ErrorCode::TransactionalIdAuthorizationFailed) => {
            let permission =
                format!("DESCRIBE on all transactional IDs, including IDs such as `{id}`");
            Err(missing_permission(code, &permission))
        }
        _ => Err(error),
    }
}

fn missing_permission(code: ErrorCode, permission: &str) -> Error {
    Error::Broker {
        context: format!("finding hanging transactions requires {permission}"),
        code,
        message: None,
    }
}

/// Returns IDs such that every possible transactional ID matches the same `acls` as one of them.
///
/// An ID either has a literal ACL, or matches the same ACLs as any other ID with the same longest prefixed ACL.
fn representative_ids(acls: &[Acl]) -> BTreeSet<String> {
    // The empty prefix stands for the IDs that match only wildcard ACLs, or none.
    let mut ids = BTreeSet::from([unnamed_id_with_prefix("", acls)]);

    for acl in acls {
        let id = match acl.pattern {
            PatternType::Literal => acl.name.to_string(),
            PatternType::Prefixed => unnamed_id_with_prefix(&acl.name, acls),
        };
        ids.insert(id);
    }
    ids
}

/// Returns an ID that starts with `prefix`, and that no ACL matches by its name or by a longer prefix.
fn unnamed_id_with_prefix(prefix: &str, acls: &[Acl]) -> String {
    let is_named = |id: &str| acls.iter().any(|acl| acl.name.starts_with(id));

    ('a'..=char::MAX)
        .map(|next| format!("{prefix}{next}"))
        .find(|id| !is_named(id))
        .expect("there are more characters than ACLs with one prefix")
}

#[cfg(test)]
mod tests {
    use super::{check_coordinators_stable, representative_ids};
    use client::PartitionMetadata;
    use client::acl::{Acl, Operation, PatternType, Permission, ResourceType};

    fn coordinator(leader: i32, leader_epoch: i32) -> [PartitionMetadata; 1] {
        [PartitionMetadata {
            partition: 0,
            leader,
            leader_epoch,
            replicas: vec![1, 2],
            isr: vec![1, 2],
            offline: Vec::new(),
        }]
    }

    #[test]
    fn search_counts_only_if_every_coordinator_stayed_online() {
        let online = coordinator(1, 5);
        let offline = coordinator(-1, 6);
        let moved_and_returned = coordinator(1, 7);

        assert!(check_coordinators_stable(&online, &online).is_ok());
        assert!(check_coordinators_stable(&[], &[]).is_ok());

        assert!(check_coordinators_stable(&offline, &offline).is_err());
        assert!(check_coordinators_stable(&offline, &moved_and_returned).is_err());
        assert!(check_coordinators_stable(&online, &moved_and_returned).is_err());
        assert!(check_coordinators_stable(&[], &online).is_err());
    }

    fn acl(pattern: PatternType, name: &str) -> Acl {
        Acl {
            resource_type: ResourceType::TransactionalId,
            name: name.into(),
            pattern,
            principal: "User:other".into(),
            host: "*".into(),
            operation: Operation::Write,
            permission: Permission::Allow,
        }
    }

    #[test]
    fn ids_outside_all_acls_are_represented() {
        assert_eq!(Vec::from_iter(representative_ids(&[])), ["a"]);
    }

    #[test]
    fn a_narrower_acl_does_not_mask_a_wider_one() {
        let acls = [
            acl(PatternType::Prefixed, "a"),
            acl(PatternType::Prefixed, "aa"),
            acl(PatternType::Literal, "ab"),
        ];

        let ids = Vec::from_iter(representative_ids(&acls));
        assert_eq!(ids, ["aaa", "ab", "ac", "b"]);
    }
}
