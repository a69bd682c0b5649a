//! Access control page: users, ACLs, quotas, and the rule that allows or denies an operation.

use crate::cluster::or_why_not;
use crate::query::Query;
use crate::reply::{Failure, HandlerResult, ok};
use crate::{Service, UserContext};
use authorizer::{Acl, Action, Filter, Operation, Principal, Resource, ResourceType};
use serde_json::{Value, json};
use std::net::{IpAddr, Ipv4Addr};

pub(crate) async fn show(service: &Service, desk: &UserContext) -> HandlerResult {
    let acl = |acl: &Acl| {
        json!({
            "principal": acl.principal, "host": acl.host, "permission": acl.permission.name(),
            "operation": acl.operation.name(), "type": acl.kind.name(), "name": acl.name, "pattern": acl.pattern.name(),
        })
    };
    let acls = desk.admin.acls(&Filter::EVERYTHING).await.map(|acls| acls.iter().map(acl).collect::<Vec<_>>().into());
    let quotas = desk.admin.quotas().await.map(|quotas| {
        let quota = |(entity, values): &(client::QuotaEntity, _)| json!({"of": entity, "values": values});
        quotas.iter().map(quota).collect::<Vec<Value>>().into()
    });
    let users = desk.admin.scram_users().await.map(|users| {
        let user = |(name, mechanisms): &(String, Vec<String>)| json!({"name": name, "mechanisms": mechanisms});
        users.iter().map(user).collect::<Vec<Value>>().into()
    });
    let names = |all: &[&'static str]| all.iter().map(|name| json!(name)).collect::<Vec<_>>();
    let operations: Vec<&str> = Operation::ALL.iter().map(|one| one.name()).collect();
    let types: Vec<&str> = ResourceType::ALL.iter().map(|one| one.name()).collect();
    Ok(ok(&json!({
        "users": or_why_not(users), "has_audit": service.settings.audit.is_some(), "acls": or_why_not(acls), "quotas": or_why_not(quotas), "operations": names(&operations), "types": names(&types),
    })))
}

/// Returns the authorization result that a broker would reach, with its reason.
pub(crate) async fn why(desk: &UserContext, query: &Query) -> HandlerResult {
    let needed = |name: &'static str| query.get(name).ok_or_else(|| Failure::wrong(format!("`{name}` is missing")));
    let principal = needed("principal")?;
    let principal = match principal.contains(':') {
        true => principal.to_owned(),
        false => format!("User:{principal}"),
    };
    let principal = Principal::parse(&principal).ok_or_else(|| Failure::wrong("the user name must not be empty"))?;
    let operation = named(Operation::ALL, needed("operation")?, |one| one.name())?;
    let kind = named(ResourceType::ALL, needed("type")?, |one| one.name())?;
    let name = if kind == ResourceType::Cluster { Resource::CLUSTER.name } else { needed("name")? };
    let host = query.read::<IpAddr>("host")?.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    let (authorizer, tells_super_users) = desk.admin.authorizer().await?;
    let action = Action { principal, host, operation, resource: Resource { kind, name } };
    let verdict = authorizer.decide(&action);
    Ok(ok(&json!({
        "principal": principal.to_string(), "operation": operation.name(), "resource": action.resource.to_string(),
        "is_allowed": verdict.is_allowed, "because": verdict.because.to_string(),
        "knows_super_users": tells_super_users,
    })))
}

fn named<T: Copy>(all: &[T], name: &str, of: fn(T) -> &'static str) -> Result<T, Failure> {
    let found = all.iter().find(|one| of(**one).eq_ignore_ascii_case(name)).copied();
    found.ok_or_else(|| {
        let known: Vec<&str> = all.iter().map(|one| of(*one)).collect();
        Failure::wrong(format!("`{name}` is none of {}", known.join(", ")))
    })
}
