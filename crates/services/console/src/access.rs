//! The Security section's API: users, ACLs and quotas.

pub(crate) mod acls;
pub(crate) mod quotas;
pub(crate) mod users;

use crate::caller::Caller;
use crate::response::{HandlerResult, ok_json_response};
use acls::{AclView, OperationsByType, RoleView};
use authorizer::{AclFilter, Operation};
use client::{Admin, ConfigResource, Error};
use quotas::QuotaView;
use serde::Serialize;
use types::ErrorCode;

#[derive(Serialize)]
struct AccessView {
    users: AccessList<UserView>,
    acls: AccessList<AclView>,
    quotas: AccessList<QuotaView>,
    operations: OperationsByType,
    roles: Vec<RoleView>,
    allow_everyone_if_no_acl: Option<bool>,
    can_alter: bool,
    can_alter_quotas: bool,
    accepts_passwords: bool,
    has_audit: bool,
}

#[derive(Serialize)]
struct UserView {
    name: String,
    mechanisms: Vec<String>,
}

/// A list, or the reason that it is unavailable, so that the other lists still show.
#[derive(Serialize)]
#[serde(untagged)]
enum AccessList<T> {
    Loaded(Vec<T>),
    Failed {
        error_message: String,
        is_disabled: bool,
        is_denied: bool,
    },
}

impl<T> AccessList<T> {
    fn new<E>(entries: Result<Vec<E>, Error>, to_view: impl Fn(E) -> T) -> AccessList<T> {
        match entries {
            Ok(entries) => AccessList::Loaded(entries.into_iter().map(to_view).collect()),
            Err(error) => AccessList::Failed {
                error_message: error.to_string(),
                is_disabled: error.code() == Some(ErrorCode::SecurityDisabled),
                is_denied: error.code() == Some(ErrorCode::ClusterAuthorizationFailed),
            },
        }
    }
}

pub(crate) async fn get_access(Caller { service, ctx, .. }: Caller) -> HandlerResult {
    let allowed = ctx.admin.cluster_authorized_operations().await?;

    let acls = ctx.admin.acls(&AclFilter::MATCH_ALL).await;
    let allows_everyone = if acls.is_ok() {
        allows_everyone_if_no_acl(&ctx.admin).await
    } else {
        None
    };

    let users = ctx.admin.scram_users().await;
    let quotas = ctx.admin.quotas().await;

    Ok(ok_json_response(&AccessView {
        users: AccessList::new(users, |(name, mechanisms)| UserView { name, mechanisms }),
        acls: AccessList::new(acls, AclView::new),
        quotas: AccessList::new(quotas, |(entity, values)| QuotaView::new(entity, values)),
        operations: acls::all_operations(),
        roles: acls::roles(),
        allow_everyone_if_no_acl: allows_everyone,
        can_alter: allowed.allow(Operation::Alter),
        can_alter_quotas: allowed.allow(Operation::AlterConfigs),
        accepts_passwords: service.accepts_passwords,
        has_audit: service.settings.audit_log_path.is_some(),
    }))
}

/// Returns a broker's `allow.everyone.if.no.acl.found`, or `None` if the broker does not report it to `admin`.
pub(crate) async fn allows_everyone_if_no_acl(admin: &Admin) -> Option<bool> {
    let node = admin.client().metadata().brokers.keys().next().copied();
    let configs = admin
        .describe_configs(&ConfigResource::Broker(node))
        .await
        .ok()?;

    let entry = configs
        .iter()
        .find(|entry| entry.name == "allow.everyone.if.no.acl.found")?;
    entry.value.as_deref()?.parse().ok()
}
