//! Changes ACLs, and explains which rule allows or denies an operation.

use crate::caller::Caller;
use crate::query::{JsonBody, Query};
use crate::response::{HandlerResult, HttpError, ok_json_response};
use admin_tools::{ACL_ROLES, AclRole};
use authorizer::{
    Acl, AclFilter, Action, Operation, PatternFilter, PatternType, Permission, Principal, Resource,
    ResourceType,
};
use serde_json::{Value, json};
use std::net::{IpAddr, Ipv4Addr};

/// The maximum number of ACLs that one request adds, and that it removes.
const MAX_ACLS: usize = 100;

pub(super) fn acl_json(acl: &Acl) -> Value {
    json!({
        "principal": acl.principal, "host": acl.host, "permission": acl.permission.name(),
        "operation": acl.operation.name(), "type": acl.resource_type.name(), "name": acl.name,
        "pattern": acl.pattern.name(),
    })
}

fn operations_entry(
    kind: ResourceType,
    operations: &[Operation],
) -> (&'static str, Vec<&'static str>) {
    (
        kind.name(),
        operations
            .iter()
            .map(|operation| operation.name())
            .collect(),
    )
}

/// Returns the operations of each resource type.
pub(super) fn operations_json() -> Value {
    ResourceType::ALL
        .iter()
        .map(|kind| operations_entry(*kind, kind.operations()))
        .collect()
}

pub(super) fn roles_json() -> Value {
    let role = |role: &AclRole| {
        let operations: Value = role
            .permissions
            .iter()
            .map(|(kind, list)| operations_entry(*kind, list))
            .collect();
        json!({"name": role.name, "description": role.description, "operations": operations})
    };
    ACL_ROLES.iter().map(role).collect()
}

/// Creates the ACLs in `add`, and then deletes exactly those in `remove`. In that order, an edit never leaves a
/// resource without either ACL.
pub(crate) async fn change_acls(
    Caller { ctx, .. }: Caller,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let (add, remove) = (parse_acls(&body, "add")?, parse_acls(&body, "remove")?);
    if add.is_empty() && remove.is_empty() {
        return Err(HttpError::bad_request(
            "nothing to change: specify ACLs in `add` or `remove`",
        ));
    }
    add.iter().try_for_each(validate_new_acl)?;
    if !add.is_empty() {
        ctx.admin.create_acls(&add).await?;
    }
    let mut removed = 0;
    for acl in remove.iter().filter(|acl| !add.contains(acl)) {
        let deleted = ctx
            .admin
            .delete_acls(&exact_filter(acl))
            .await
            .map_err(HttpError::from);
        let note = if add.is_empty() {
            ""
        } else {
            "; the new ACLs were created"
        };
        removed += deleted
            .map_err(|error| HttpError::new(error.status(), format!("{}{note}", error.message())))?
            .len();
    }
    Ok(ok_json_response(
        &json!({"added": add.len(), "removed": removed}),
    ))
}

fn exact_filter(acl: &Acl) -> AclFilter {
    AclFilter {
        resource_type: Some(acl.resource_type),
        name: Some(acl.name.clone()),
        pattern: PatternFilter::Exact(acl.pattern),
        principal: Some(acl.principal.clone()),
        host: Some(acl.host.clone()),
        operation: Some(acl.operation),
        permission: Some(acl.permission),
    }
}

/// Rejects invalid ACLs, and those that Kafka accepts although they can never match.
fn validate_new_acl(acl: &Acl) -> Result<(), HttpError> {
    let Acl {
        resource_type,
        operation,
        host,
        ..
    } = acl;
    let reason = match acl.validate() {
        Err(error) => error.message.to_string(),
        Ok(()) if acl.has_unmatchable_host() => {
            format!(
                "brokers do not resolve the host name {host}; use an IP address, a CIDR range or *"
            )
        }
        Ok(())
            if *operation != Operation::All && !resource_type.operations().contains(operation) =>
        {
            format!("{operation} does not apply to a {resource_type}")
        }
        Ok(()) => return Ok(()),
    };
    Err(HttpError::bad_request(format!(
        "cannot create the ACL: {reason}"
    )))
}

fn parse_acls(body: &Value, key: &str) -> Result<Vec<Acl>, HttpError> {
    match &body[key] {
        Value::Null => Ok(Vec::new()),
        Value::Array(acls) if acls.len() <= MAX_ACLS => acls.iter().map(parse_acl).collect(),
        _ => Err(HttpError::bad_request(format!(
            "`{key}` must be a list of at most {MAX_ACLS} ACLs"
        ))),
    }
}

fn parse_acl(acl: &Value) -> Result<Acl, HttpError> {
    let text = |key: &str| {
        acl[key]
            .as_str()
            .ok_or_else(|| HttpError::bad_request(format!("an ACL needs `{key}`")))
    };
    Ok(Acl {
        resource_type: find_by_name(ResourceType::ALL, text("type")?, ResourceType::name)?,
        name: text("name")?.into(),
        pattern: find_by_name(PatternType::ALL, text("pattern")?, PatternType::name)?,
        principal: text("principal")?.into(),
        host: text("host")?.into(),
        operation: find_by_name(Operation::ALL, text("operation")?, Operation::name)?,
        permission: find_by_name(Permission::ALL, text("permission")?, Permission::name)?,
    })
}

/// Returns whether a broker would allow the operation described in `query`, and why.
pub(crate) async fn explain_authorization(
    Caller { ctx, .. }: Caller,
    query: Query,
) -> HandlerResult {
    let needed = |name: &'static str| {
        query.get(name).ok_or_else(|| {
            HttpError::bad_request(format!("required query parameter `{name}` is missing"))
        })
    };
    let principal = needed("principal")?;
    let principal = match principal.contains(':') {
        true => principal.to_owned(),
        false => format!("User:{principal}"),
    };
    let principal = Principal::parse(&principal)
        .ok_or_else(|| HttpError::bad_request("the user name must not be empty"))?;
    let operation = find_by_name(Operation::ALL, needed("operation")?, |one| one.name())?;
    let resource_type = find_by_name(ResourceType::ALL, needed("type")?, |one| one.name())?;
    let name = if resource_type == ResourceType::Cluster {
        Resource::CLUSTER.name
    } else {
        needed("name")?
    };
    let host = query
        .get_parsed::<IpAddr>("host")?
        .unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    let (authorizer, knows_super_users) = ctx.admin.build_authorizer().await?;
    let action = Action {
        principal,
        host,
        operation,
        resource: Resource {
            resource_type,
            name,
        },
    };
    let authorizer = ctx
        .admin
        .with_topic_origins(&authorizer, action.resource)
        .await?;

    let result = authorizer.authorize(&action);
    Ok(ok_json_response(&json!({
        "principal": principal.to_string(), "operation": operation.name(), "resource": action.resource.to_string(),
        "is_allowed": result.is_allowed, "reason": result.reason.to_string(),
        "knows_super_users": knows_super_users,
    })))
}

fn find_by_name<T: Copy>(
    all: &[T],
    name: &str,
    name_of: fn(T) -> &'static str,
) -> Result<T, HttpError> {
    let found = all
        .iter()
        .find(|one| name_of(**one).eq_ignore_ascii_case(name))
        .copied();
    found.ok_or_else(|| {
        let known: Vec<&str> = all.iter().map(|one| name_of(*one)).collect();
        HttpError::bad_request(format!(
            "invalid value `{name}`: expected one of {}",
            known.join(", ")
        ))
    })
}
