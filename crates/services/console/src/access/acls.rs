//! Changes ACLs, and explains which rule allows or denies an operation.

use crate::UserContext;
use crate::caller::Caller;
use crate::configs::any_broker_configs;
use crate::json_fields::optional_flag;
use crate::query::{JsonBody, Query};
use crate::response::{HandlerResult, HttpError, ok_json_response};
use admin_tools::{ACL_ROLES, AclRole};
use authorizer::{
    Acl, AclFilter, Action, Operation, PatternFilter, PatternType, Permission, Principal, Resource,
    ResourceType,
};
use serde::{Serialize, Serializer};
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use user_input::principal::{PrincipalTypes, to_principal};
use user_input::rules::{acl_warning, check_acl};

/// The maximum number of ACLs that one request adds, and that it removes.
const MAX_ACLS: usize = 100;

#[derive(Serialize)]
pub(super) struct AclView {
    principal: Box<str>,
    host: Box<str>,
    permission: &'static str,
    operation: &'static str,
    #[serde(rename = "type")]
    resource_type: &'static str,
    name: Box<str>,
    pattern: &'static str,
}

impl AclView {
    pub(super) fn new(acl: Acl) -> AclView {
        AclView {
            principal: acl.principal,
            host: acl.host,
            permission: acl.permission.name(),
            operation: acl.operation.name(),
            resource_type: acl.resource_type.name(),
            name: acl.name,
            pattern: acl.pattern.name(),
        }
    }
}

/// A JSON object that maps resource types to operations, in the order of this list.
pub(super) struct OperationsByType(Vec<(ResourceType, &'static [Operation])>);

impl Serialize for OperationsByType {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let entries = self
            .0
            .iter()
            .map(|(resource_type, operations)| (resource_type.name(), operation_names(operations)));
        serializer.collect_map(entries)
    }
}

fn operation_names(operations: &[Operation]) -> Vec<&'static str> {
    operations
        .iter()
        .map(|operation| operation.name())
        .collect()
}

/// Returns the operations of each resource type.
pub(super) fn all_operations() -> OperationsByType {
    let entries = ResourceType::ALL
        .iter()
        .map(|resource_type| (*resource_type, resource_type.operations()));
    OperationsByType(entries.collect())
}

#[derive(Serialize)]
pub(super) struct RoleView {
    name: &'static str,
    description: &'static str,
    operations: OperationsByType,
}

pub(super) fn roles() -> Vec<RoleView> {
    let to_view = |role: &AclRole| RoleView {
        name: role.name,
        description: role.description,
        operations: OperationsByType(role.permissions.to_vec()),
    };
    ACL_ROLES.iter().map(to_view).collect()
}

#[derive(Serialize)]
struct AclsChanged {
    added: usize,
    removed: usize,
    /// Doubts about the new ACLs that do not prove them wrong.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    warnings: BTreeSet<String>,
}

/// Creates the ACLs in `add`, and then deletes exactly those in `remove`. In that order, an edit never leaves a
/// resource without either ACL. With `validate_only`, only checks the new ACLs.
pub(crate) async fn change_acls(
    Caller { ctx, .. }: Caller,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let add = parse_acls(&body, "add")?;
    let remove = parse_acls(&body, "remove")?;
    if add.is_empty() && remove.is_empty() {
        return Err(HttpError::bad_request(
            "nothing to change: specify ACLs in `add` or `remove`",
        ));
    }

    validate_new_acls(&ctx, &add).await?;
    let warnings = add.iter().filter_map(acl_warning).collect();
    if optional_flag(&body, "validate_only")? {
        return Ok(ok_json_response(&AclsChanged {
            added: 0,
            removed: 0,
            warnings,
        }));
    }

    if !add.is_empty() {
        ctx.admin.create_acls(&add).await?;
    }

    let mut removed = 0;
    // An ACL in both lists is unchanged by the edit, so it must not be deleted.
    for acl in remove.iter().filter(|acl| !add.contains(acl)) {
        match ctx.admin.delete_acls(&exact_filter(acl)).await {
            Ok(deleted) => removed += deleted.len(),
            Err(error) if add.is_empty() => return Err(error.into()),
            Err(error) => {
                let error = HttpError::from(error);
                let message = format!("{}; the new ACLs were created", error.message());
                return Err(HttpError::new(error.status(), message));
            }
        }
    }

    Ok(ok_json_response(&AclsChanged {
        added: add.len(),
        removed,
        warnings,
    }))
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
async fn validate_new_acls(ctx: &UserContext, acls: &[Acl]) -> Result<(), HttpError> {
    let rejected =
        |reason: &str| HttpError::bad_request(format!("cannot create the ACL: {reason}"));

    let types = if acls.iter().all(|acl| acl.principal.starts_with("User:")) {
        PrincipalTypes::OnlyUser
    } else {
        // Without the permission to describe configs, no type can be ruled out.
        let configs = any_broker_configs(ctx).await.unwrap_or_default();
        PrincipalTypes::of_broker(
            configs
                .iter()
                .filter_map(|entry| Some((entry.name.as_str(), entry.value.as_deref()?))),
        )
    };

    for acl in acls {
        acl.validate().map_err(|error| rejected(&error.message))?;
        check_acl(acl, types).map_err(|reason| rejected(&reason.to_string()))?;
    }
    Ok(())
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

#[derive(Serialize)]
struct AuthorizationView {
    principal: String,
    operation: &'static str,
    resource: String,
    is_allowed: bool,
    reason: String,
    knows_super_users: bool,
}

/// Returns whether a broker would allow the operation described in `query`, and why.
pub(crate) async fn explain_authorization(
    Caller { ctx, .. }: Caller,
    query: Query,
) -> HandlerResult {
    let principal = to_principal(required_parameter(&query, "principal")?);
    let principal = Principal::parse(&principal)
        .ok_or_else(|| HttpError::bad_request("the user name must not be empty"))?;

    let operation = required_parameter(&query, "operation")?;
    let operation = find_by_name(Operation::ALL, operation, Operation::name)?;
    let resource = requested_resource(&query)?;
    let host = query
        .get_parsed::<IpAddr>("host")?
        .unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    let action = Action {
        principal,
        host,
        operation,
        resource,
    };

    let (authorizer, knows_super_users) = ctx.admin.build_authorizer().await?;
    let authorizer = ctx
        .admin
        .with_topic_origins(&authorizer, action.resource)
        .await?;

    let result = authorizer.authorize(&action);

    Ok(ok_json_response(&AuthorizationView {
        principal: principal.to_string(),
        operation: operation.name(),
        resource: action.resource.to_string(),
        is_allowed: result.is_allowed,
        reason: result.reason.to_string(),
        knows_super_users,
    }))
}

fn required_parameter<'q>(query: &'q Query, name: &str) -> Result<&'q str, HttpError> {
    query.get(name).ok_or_else(|| {
        HttpError::bad_request(format!("required query parameter `{name}` is missing"))
    })
}

fn requested_resource(query: &Query) -> Result<Resource<'_>, HttpError> {
    let type_name = required_parameter(query, "type")?;
    let resource_type = find_by_name(ResourceType::ALL, type_name, ResourceType::name)?;

    let name = if resource_type == ResourceType::Cluster {
        Resource::CLUSTER.name
    } else {
        required_parameter(query, "name")?
    };
    Ok(Resource {
        resource_type,
        name,
    })
}

/// Returns the element of `all` that has this name, ignoring case.
fn find_by_name<T: Copy>(
    all: &[T],
    name: &str,
    name_of: fn(T) -> &'static str,
) -> Result<T, HttpError> {
    for candidate in all {
        if name_of(*candidate).eq_ignore_ascii_case(name) {
            return Ok(*candidate);
        }
    }

    let names: Vec<&str> = all.iter().copied().map(name_of).collect();
    let message = format!(
        "invalid value `{name}`: expected one of {}",
        names.join(", ")
    );
    Err(HttpError::bad_request(message))
}
