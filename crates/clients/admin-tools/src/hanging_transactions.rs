//! Finds hanging transactions (KIP-664), without mistaking those that the user may not describe for them.
//!
//! ListTransactions silently omits the IDs that the user may not describe, so a transaction's absence proves something
//! only if no ID is hidden. Its age proves nothing: producers choose their timestamps, and a two-phase commit (KIP-939)
//! never times out.

use client::acl::{Acl, AclFilter, PatternType, ResourceType};
use client::{Admin, Error, HangingTransaction};
use std::collections::BTreeSet;
use types::ErrorCode;

/// Returns the hanging transactions in `partitions` whose last write was before `before_ms` (milliseconds since the
/// Unix epoch).
///
/// # Errors
/// If a transaction appears to hang, returns TRANSACTIONAL_ID_AUTHORIZATION_FAILED unless the user may describe every
/// transactional ID, and CLUSTER_AUTHORIZATION_FAILED unless the user may list the ACLs that prove it. Also fails if a
/// leader or coordinator does not respond.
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

    // During the first search, a suspect may have completed, or been hidden by an ACL that has since been deleted.
    let mut hanging = admin
        .find_hanging_transactions(partitions, before_ms)
        .await?;
    hanging.retain(|transaction| suspects.contains(transaction));

    Ok(hanging)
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
    use super::representative_ids;
    use client::acl::{Acl, Operation, PatternType, Permission, ResourceType};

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
