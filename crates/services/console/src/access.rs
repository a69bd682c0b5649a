//! The Security section's API: users, ACLs and quotas.

pub(crate) mod acls;
pub(crate) mod quotas;
pub(crate) mod users;

use crate::UserContext;
use crate::caller::Caller;
use crate::response::{HandlerResult, ok_json_response};
use authorizer::{AclFilter, Operation};
use client::{ConfigResource, Error};
use serde_json::{Value, json};
use types::ErrorCode;

pub(crate) async fn get_access(Caller { service, ctx, .. }: Caller) -> HandlerResult {
    let allowed = ctx.admin.cluster_authorized_operations().await?;
    let acls = ctx.admin.acls(&AclFilter::MATCH_ALL).await;
    let allows_everyone = if acls.is_ok() {
        allows_everyone_if_no_acl(&ctx).await
    } else {
        None
    };
    let users = ctx.admin.scram_users().await;
    Ok(ok_json_response(&json!({
        "users": list_or_error(users, |(name, mechanisms)| json!({"name": name, "mechanisms": mechanisms})),
        "acls": list_or_error(acls, acls::acl_json),
        "quotas": list_or_error(ctx.admin.quotas().await, quotas::quota_json),
        "operations": acls::operations_json(),
        "roles": acls::roles_json(),
        "allow_everyone_if_no_acl": allows_everyone,
        "can_alter": allowed.allow(Operation::Alter),
        "can_alter_quotas": allowed.allow(Operation::AlterConfigs),
        "accepts_passwords": service.accepts_passwords,
        "has_audit": service.settings.audit_log_path.is_some(),
    })))
}

/// Returns a broker's `allow.everyone.if.no.acl.found`, or `None` if the broker does not report it to this user.
async fn allows_everyone_if_no_acl(ctx: &UserContext) -> Option<bool> {
    let node = ctx.client.metadata().brokers.keys().next().copied();
    let configs = ctx
        .admin
        .describe_configs(&ConfigResource::Broker(node))
        .await
        .ok()?;
    configs
        .iter()
        .find(|entry| entry.name == "allow.everyone.if.no.acl.found")?
        .value
        .as_deref()?
        .parse()
        .ok()
}

/// Returns a JSON array, or an object that says why the list is unavailable, so that the other lists still show.
fn list_or_error<T>(list: Result<Vec<T>, Error>, to_json: impl Fn(&T) -> Value) -> Value {
    match list {
        Ok(list) => list.iter().map(to_json).collect(),
        Err(error) => json!({
            "error_message": error.to_string(),
            "is_disabled": error.code() == Some(ErrorCode::SecurityDisabled),
            "is_denied": error.code() == Some(ErrorCode::ClusterAuthorizationFailed),
        }),
    }
}
