//! Reports stored ACLs and quotas that can never match. Kafka's API accepts them, so other tools can create them.

use crate::cmd::acl::principal_types_for;
use crate::cmd::doctor::finding::Finding;
use crate::cmd::quota::format_entity;
use authorizer::AclFilter;
use client::{Admin, ErrorCode};
use user_input::rules::{check_acl, check_quota_entity};

pub(super) async fn check(admin: &Admin) -> Result<Vec<Finding>, client::Error> {
    let mut findings = Vec::new();

    let acls = unless_unavailable(admin.acls(&AclFilter::MATCH_ALL).await)?;
    let types = principal_types_for(admin, &acls).await;
    for acl in &acls {
        if let Err(reason) = check_acl(acl, types) {
            findings.push(Finding::warning(
                format!("ACL {acl}"),
                format!("never matches: {reason}"),
                "create the ACL that you meant, and remove this one with `thalweg acl remove` or in the console",
            ));
        }
    }

    for (entity, _) in unless_unavailable(admin.quotas().await)? {
        if let Err(reason) = check_quota_entity(&entity) {
            findings.push(Finding::warning(
                format!("quota for {}", format_entity(&entity)),
                format!("never applies: {reason}"),
                "set the quota that you meant, and remove this one with `thalweg quota set --unset`",
            ));
        }
    }

    Ok(findings)
}

/// Returns no rules if the cluster has no authorizer, or if the user may not list them.
fn unless_unavailable<T: Default>(result: Result<T, client::Error>) -> Result<T, client::Error> {
    match result.as_ref().map_err(client::Error::code) {
        Err(Some(ErrorCode::SecurityDisabled | ErrorCode::ClusterAuthorizationFailed)) => {
            Ok(T::default())
        }
        _ => result,
    }
}
