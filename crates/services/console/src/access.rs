//! Access control page: users, ACLs, quotas, and the rule that allows or denies an operation.

use crate::cluster::value_or_error_json;
use crate::query::Query;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use crate::{ConsoleService, UserContext};
use authorizer::{Acl, AclFilter, Action, Operation, Principal, Resource, ResourceType};
use serde_json::{Value, json};
use std::net::{IpAddr, Ipv4Addr};

pub(crate) async fn get_access(service: &ConsoleService, ctx: &UserContext) -> HandlerResult {
    let acl = |acl: &Acl| {
        json!({
            "principal": acl.principal, "host": acl.host, "permission": acl.permission.name(),
            "operation": acl.operation.name(), "type": acl.resource_type.name(), "name": acl.name, "pattern": acl.pattern.name(),
        })
    };
    let acls = ctx.admin.acls(&AclFilter::MATCH_ALL).await.map(|acls| acls.iter().map(acl).collect::<Vec<_>>().into());
    let quotas = ctx.admin.quotas().await.map(|quotas| {
        let quota = |(entity, values): &(client::QuotaEntity, _)| json!({"entity": entity, "values": values});
        quotas.iter().map(quota).collect::<Vec<Value>>().into()
    });
    let users = ctx.admin.scram_users().await.map(|users| {
        let user = |(name, mechanisms): &(String, Vec<String>)| json!({"name": name, "mechanisms": mechanisms});
        users.iter().map(user).collect::<Vec<Value>>().into()
    });
    let names = |all: &[&'static str]| all.iter().map(|name| json!(name)).collect::<Vec<_>>();
    let operations: Vec<&str> = Operation::ALL.iter().map(|one| one.name()).collect();
    let types: Vec<&str> = ResourceType::ALL.iter().map(|one| one.name()).collect();
    Ok(ok_json_response(&json!({
        "users": value_or_error_json(users), "has_audit": service.settings.audit_log_path.is_some(), "acls": value_or_error_json(acls), "quotas": value_or_error_json(quotas), "operations": names(&operations), "types": names(&types),
    })))
}

/// Returns whether a broker would allow the operation described in `query`, and why.
pub(crate) async fn explain_authorization(ctx: &UserContext, query: &Query) -> HandlerResult {
    let needed = |name: &'static str| {
        query.get(name).ok_or_else(|| HttpError::bad_request(format!("required query parameter `{name}` is missing")))
    };
    let principal = needed("principal")?;
    let principal = match principal.contains(':') {
        true => principal.to_owned(),
        false => format!("User:{principal}"),
    };
    let principal =
        Principal::parse(&principal).ok_or_else(|| HttpError::bad_request("the user name must not be empty"))?;
    let operation = find_by_name(Operation::ALL, needed("operation")?, |one| one.name())?;
    let resource_type = find_by_name(ResourceType::ALL, needed("type")?, |one| one.name())?;
    let name = if resource_type == ResourceType::Cluster { Resource::CLUSTER.name } else { needed("name")? };
    let host = query.get_parsed::<IpAddr>("host")?.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    let (authorizer, knows_super_users) = ctx.admin.build_authorizer().await?;
    let action = Action { principal, host, operation, resource: Resource { resource_type, name } };
    let result = authorizer.authorize(&action);
    Ok(ok_json_response(&json!({
        "principal": principal.to_string(), "operation": operation.name(), "resource": action.resource.to_string(),
        "is_allowed": result.is_allowed, "reason": result.reason.to_string(),
        "knows_super_users": knows_super_users,
    })))
}

fn find_by_name<T: Copy>(all: &[T], name: &str, name_of: fn(T) -> &'static str) -> Result<T, HttpError> {
    let found = all.iter().find(|one| name_of(**one).eq_ignore_ascii_case(name)).copied();
    found.ok_or_else(|| {
        let known: Vec<&str> = all.iter().map(|one| name_of(*one)).collect();
        HttpError::bad_request(format!("invalid value `{name}`: expected one of {}", known.join(", ")))
    })
}
