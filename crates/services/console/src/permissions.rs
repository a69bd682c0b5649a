//! What the user is allowed to do, so that pages offer only those actions.
//!
//! Nothing here authorizes a request: the brokers do that. Where the answer is unknown, the action is offered.

use crate::access::allows_everyone_if_no_acl;
use crate::caller::Caller;
use crate::response::{HandlerResult, ok_json_response};
use authorizer::{Acl, AclFilter, Operation, Permission, ResourceType};
use axum::extract::Path;
use client::{Admin, AuthorizedOperations};
use serde::Serialize;

#[derive(Serialize)]
struct Permissions {
    /// Kafka's names of the authorized operations, such as `ALTER_CONFIGS`.
    operations: Vec<&'static str>,
}

#[derive(Serialize)]
struct ClusterPermissions {
    /// Empty if the user may not describe the cluster, because the brokers then report no operations.
    operations: Vec<&'static str>,
    /// False if there is certainly no topic that the user may create.
    can_create_topics: bool,
    /// False if there is certainly no topic that the user may write to.
    can_write_topics: bool,
    /// False if there is certainly no transactional ID that the user may write with.
    can_abort_transactions: bool,
}

/// The ACLs that allow a user something. They answer what the brokers' authorized operations (KIP-430) cannot: those
/// cover neither transactional IDs nor topics whose name is not chosen yet.
enum Grants {
    /// The user may be allowed operations that no ACL lists, or the console cannot list the ACLs.
    Unknown,
    Listed(Vec<Acl>),
}

pub(crate) async fn on_cluster(caller: Caller) -> HandlerResult {
    let operations = caller.ctx.admin.cluster_authorized_operations().await?;

    // Super users need no ACLs. Like everyone who can grant themselves any permission, they may alter the cluster.
    let grants = if operations.allow(Operation::Alter) {
        Grants::Unknown
    } else {
        Grants::load(&caller).await
    };

    let can_create_topics = grants.may_allow(Operation::Create, ResourceType::Topic)
        || grants.may_allow(Operation::Create, ResourceType::Cluster);
    Ok(ok_json_response(&ClusterPermissions {
        operations: operation_names(operations),
        can_create_topics,
        can_write_topics: grants.may_allow(Operation::Write, ResourceType::Topic),
        can_abort_transactions: grants.may_allow(Operation::Write, ResourceType::TransactionalId),
    }))
}

pub(crate) async fn on_topic(
    Caller { ctx, .. }: Caller,
    Path(topic): Path<String>,
) -> HandlerResult {
    let mut by_topic = ctx
        .admin
        .topic_authorized_operations(&[topic.as_str()])
        .await?;
    let operations = by_topic.pop().unwrap_or_default();

    Ok(ok_json_response(&Permissions {
        operations: operation_names(operations),
    }))
}

pub(crate) async fn on_group(
    Caller { ctx, .. }: Caller,
    Path(group): Path<String>,
) -> HandlerResult {
    let operations = ctx.admin.group_authorized_operations(&group).await?;

    Ok(ok_json_response(&Permissions {
        operations: operation_names(operations),
    }))
}

fn operation_names(operations: AuthorizedOperations) -> Vec<&'static str> {
    Operation::ALL
        .iter()
        .filter(|operation| operations.allow(**operation))
        .map(|operation| operation.name())
        .collect()
}

impl Grants {
    /// Lists the caller's ACLs with the console's own client, because most users may not describe ACLs.
    async fn load(caller: &Caller) -> Grants {
        // A user without a client acts as the console, so the ACLs of the user's principal do not apply.
        if caller.ctx.user.client().is_none() {
            return Grants::Unknown;
        }
        let Ok(client) = caller.service.service_client().await else {
            return Grants::Unknown;
        };

        let admin = Admin::new(client.clone());
        let denies_by_default = allows_everyone_if_no_acl(&admin).await == Some(false);
        if !denies_by_default {
            return Grants::Unknown;
        }

        let mut acls = Vec::new();
        for principal in [caller.ctx.user.to_string(), "User:*".to_owned()] {
            let filter = AclFilter {
                principal: Some(principal.into()),
                permission: Some(Permission::Allow),
                ..AclFilter::MATCH_ALL
            };
            match admin.acls(&filter).await {
                Ok(listed) => acls.extend(listed),
                Err(_) => return Grants::Unknown,
            }
        }
        Grants::Listed(acls)
    }

    /// Returns false if no ACL allows `operation` on any resource of a type, from any host.
    fn may_allow(&self, operation: Operation, resource_type: ResourceType) -> bool {
        let Grants::Listed(acls) = self else {
            return true;
        };

        acls.iter().any(|acl| {
            let covers_operation = acl.operation == operation || acl.operation == Operation::All;
            covers_operation && acl.resource_type == resource_type
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Grants;
    use authorizer::{Acl, Operation, PatternType, Permission, ResourceType};

    #[test]
    fn action_is_offered_unless_no_acl_can_allow_it() {
        let grant = |operation, resource_type| {
            Grants::Listed(vec![Acl {
                resource_type,
                name: "hr-".into(),
                pattern: PatternType::Prefixed,
                principal: "User:alice".into(),
                host: "*".into(),
                operation,
                permission: Permission::Allow,
            }])
        };
        let may_create_topics =
            |grants: Grants| grants.may_allow(Operation::Create, ResourceType::Topic);

        assert!(may_create_topics(Grants::Unknown));
        assert!(may_create_topics(grant(
            Operation::Create,
            ResourceType::Topic
        )));
        assert!(may_create_topics(grant(
            Operation::All,
            ResourceType::Topic
        )));
        assert!(!may_create_topics(grant(
            Operation::Read,
            ResourceType::Topic
        )));
        assert!(!may_create_topics(grant(
            Operation::All,
            ResourceType::Group
        )));
    }
}
