//! `thalweg acl`.

mod explain;
pub(super) mod resources;
pub(super) mod roles;

use authorizer::{Acl, AclFilter, Operation, PatternFilter, PatternType, Permission, ResourceType};
use clap::{Args, Subcommand};
use cli_common::confirm::ConfirmArgs;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use client::{Admin, ConfigResource};
pub(crate) use resources::ResourceArgs;
use resources::{AclResourcePattern, format_resource, require_resources};
use roles::PermissionArg;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use user_input::principal::{PrincipalTypes, to_principal};
use user_input::rules::{acl_warning, check_acl};

#[derive(Subcommand)]
pub(crate) enum AclCommand {
    /// List ACLs
    #[command(aliases = ["ls", "describe", "show"], after_help = examples!(
        "thalweg acl list",
        "thalweg acl list --user alice",
        "thalweg acl list --topic rides",
    ))]
    List {
        /// Only ACLs for this user
        #[arg(long)]
        user: Option<String>,
        #[command(flatten)]
        resources: ResourceArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Allow a user to perform operations
    #[command(aliases = ["add", "grant"], after_help = examples!(
        "thalweg acl allow alice consume --topic rides --group billing",
        "thalweg acl allow alice produce --topic 'orders-*'",
        "thalweg acl allow '*' describe --topic '*' --host 10.0.0.0/8",
    ))]
    Allow(AclChangeArgs),
    /// Deny operations to a user; a deny ACL overrides any allow ACL
    #[command(after_help = examples!("thalweg acl deny alice write --topic orders"))]
    Deny(AclChangeArgs),
    /// Remove allow or deny ACLs; asks for confirmation if no resource is given
    #[command(aliases = ["delete", "rm", "revoke"], after_help = examples!(
        "thalweg acl remove alice consume --topic rides --group billing",
        "thalweg acl remove alice --yes",
    ))]
    Remove {
        /// The user, or `*` for ACLs that apply to all users
        user: String,
        /// Operations or a role whose ACLs to remove [default: all]
        #[arg(value_delimiter = ',')]
        operations: Vec<PermissionArg>,
        #[command(flatten)]
        resources: ResourceArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Check whether a user may perform an operation, and show the deciding ACL
    #[command(aliases = ["check", "explain"], after_help = examples!("thalweg acl why alice read --topic rides"))]
    Why {
        /// The user
        user: String,
        /// The operation
        operation: PermissionArg,
        #[command(flatten)]
        resources: ResourceArgs,
        /// Address of the user's client [default: this machine]
        #[arg(long, value_name = "ADDRESS")]
        host: Option<std::net::IpAddr>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// List roles and their operations
    #[command(after_help = examples!("thalweg acl roles"))]
    Roles {
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

#[derive(Args)]
pub(crate) struct AclChangeArgs {
    /// The user, or `*` for all users
    user: String,
    /// Operations, such as read,describe, or a role: consume, produce, observe, own, operate
    #[arg(value_delimiter = ',', required = true)]
    operations: Vec<PermissionArg>,
    #[command(flatten)]
    resources: ResourceArgs,
    /// Apply only to clients that connect from this address or CIDR range
    #[arg(long, value_name = "ADDRESS[/BITS]", default_value = "*")]
    host: String,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl AclCommand {
    pub(crate) fn connection(&self) -> &ConnectionArgs {
        match self {
            AclCommand::List { connection, .. }
            | AclCommand::Allow(AclChangeArgs { connection, .. })
            | AclCommand::Deny(AclChangeArgs { connection, .. })
            | AclCommand::Remove { connection, .. }
            | AclCommand::Why { connection, .. }
            | AclCommand::Roles { connection } => connection,
        }
    }
}

pub(crate) async fn run(command: AclCommand) -> Result<(), Failure> {
    let format = command.connection().output;
    if let AclCommand::Roles { .. } = command {
        return roles::print_roles(format);
    }

    let admin = Admin::new(command.connection().connect().await?);
    match command {
        AclCommand::List {
            user, resources, ..
        } => {
            let acls = admin.acls(&AclFilter::MATCH_ALL).await?;
            let principal = user.as_deref().map(to_principal);
            print_acls(acls, principal.as_deref(), &resources.resources(), format)
        }
        AclCommand::Allow(change) => add_acls(&admin, change, Permission::Allow).await,
        AclCommand::Deny(change) => add_acls(&admin, change, Permission::Deny).await,
        AclCommand::Remove {
            user,
            operations,
            resources,
            confirm,
            ..
        } => {
            let principal = to_principal(&user);
            let resources = resources.resources();
            remove_acls(&admin, &principal, &operations, &resources, confirm, format).await
        }
        AclCommand::Why {
            user,
            operation,
            resources,
            host,
            ..
        } => {
            let principal = to_principal(&user);
            let resources = resources.resources();
            explain::explain_authorization(&admin, &principal, operation, &resources, host, format)
                .await
        }
        // Handled above, because it needs no connection.
        AclCommand::Roles { .. } => Ok(()),
    }
}

/// Fails if one of `acls` could never match. Warns about names that look like lists or patterns.
pub(super) async fn check_new_acls(admin: &Admin, acls: &[Acl]) -> Result<(), Failure> {
    let types = principal_types_for(admin, acls).await;
    for acl in acls {
        check_acl(acl, types)
            .map_err(|error| Failure::msg(format!("the ACL would never match: {error}")))?;
    }

    let warnings: BTreeSet<String> = acls.iter().filter_map(acl_warning).collect();
    warnings.into_iter().for_each(output::print_warning);
    Ok(())
}

/// Returns the cluster's types of principal. Sends a request only if the answer matters for one of `acls`.
pub(super) async fn principal_types_for(admin: &Admin, acls: &[Acl]) -> PrincipalTypes {
    if acls.iter().all(|acl| acl.principal.starts_with("User:")) {
        return PrincipalTypes::OnlyUser;
    }

    let broker = admin.client().metadata().brokers.keys().next().copied();
    // Without the permission to describe configs, no type can be ruled out.
    let configs = admin
        .describe_configs(&ConfigResource::Broker(broker))
        .await
        .unwrap_or_default();
    PrincipalTypes::of_broker(
        configs
            .iter()
            .filter_map(|entry| Some((entry.name.as_str(), entry.value.as_deref()?))),
    )
}

/// Creates one ACL for each resource and each of the given operations that applies to it.
async fn add_acls(
    admin: &Admin,
    change: AclChangeArgs,
    permission: Permission,
) -> Result<(), Failure> {
    let principal = to_principal(&change.user);
    let host = change.host.as_str();

    let mut acls = BTreeSet::new();
    let mut skipped = Vec::new();
    for resource in require_resources(change.resources.resources())? {
        let operations = expand_operations(&change.operations, resource.resource_type);
        if operations.is_empty() {
            skipped.push(format_resource(
                resource.resource_type,
                resource.pattern,
                &resource.name,
            ));
        }

        for operation in operations {
            acls.insert(Acl {
                resource_type: resource.resource_type,
                name: resource.name.clone(),
                pattern: resource.pattern,
                principal: principal.as_str().into(),
                host: host.into(),
                operation,
                permission,
            });
        }
    }
    if acls.is_empty() {
        return Err(Failure::msg(
            "none of these operations apply to these resources; see `thalweg acl roles`",
        ));
    }

    let acls: Vec<Acl> = acls.into_iter().collect();
    check_new_acls(admin, &acls).await?;
    admin.create_acls(&acls).await?;
    for resource in skipped {
        output::print_warning(format!(
            "{resource} got no ACL, because none of these operations apply to it"
        ));
    }

    match change.connection.output {
        OutputFormat::Json => output::print_json_line(&json!({ "added": acls.len() })),
        OutputFormat::Text => acls.iter().try_for_each(output::print_line),
    }
}

/// Returns the operations that the given operations and roles stand for on resources of one type.
fn expand_operations(
    permission_args: &[PermissionArg],
    resource_type: ResourceType,
) -> Vec<Operation> {
    permission_args
        .iter()
        .flat_map(|permission_arg| permission_arg.operations_for(resource_type))
        .collect()
}

/// Removes a principal's ACLs for the given operations and resources. An empty list selects all of them. Asks for
/// confirmation if no resource is given.
async fn remove_acls(
    admin: &Admin,
    principal: &str,
    permission_args: &[PermissionArg],
    resources: &[AclResourcePattern],
    confirm: ConfirmArgs,
    format: OutputFormat,
) -> Result<(), Failure> {
    let principal_filter = AclFilter {
        principal: Some(principal.into()),
        ..AclFilter::MATCH_ALL
    };
    let mut filters = removal_filters(&principal_filter, permission_args, resources);

    if resources.is_empty() {
        let mut matching = admin.acls(&principal_filter).await?;
        matching.retain(|acl| filters.iter().any(|filter| filter.matches(acl)));
        let descriptions: Vec<String> = matching.iter().map(Acl::to_string).collect();
        confirm.ask("remove", "ACL", &descriptions)?;

        // Remove only the ACLs that were confirmed, and none that were added in the meantime.
        filters = matching.into_iter().map(exact_filter).collect();
    }

    let mut removed = Vec::new();
    for filter in filters {
        removed.extend(admin.delete_acls(&filter).await?);
    }
    print_removed_acls(&removed, format)
}

/// Narrows `principal_filter` to each combination of the given operations and resources. An empty list stands for all
/// operations, or for all resources.
fn removal_filters(
    principal_filter: &AclFilter,
    permission_args: &[PermissionArg],
    resources: &[AclResourcePattern],
) -> Vec<AclFilter> {
    if resources.is_empty() {
        return filters_for_all_resources(principal_filter, permission_args);
    }

    let mut filters = Vec::new();
    for resource in resources
        .iter()
        .flat_map(AclResourcePattern::with_lookalike)
    {
        let filter = AclFilter {
            resource_type: Some(resource.resource_type),
            name: Some(resource.name.clone()),
            pattern: PatternFilter::Exact(resource.pattern),
            ..principal_filter.clone()
        };
        if permission_args.is_empty() {
            filters.push(filter);
        } else {
            filters.extend(operation_filters(
                &filter,
                permission_args,
                resource.resource_type,
            ));
        }
    }
    filters
}

/// Narrows `principal_filter` to the given operations, if there are any, on resources of any name and type.
fn filters_for_all_resources(
    principal_filter: &AclFilter,
    permission_args: &[PermissionArg],
) -> Vec<AclFilter> {
    if permission_args.is_empty() {
        return vec![principal_filter.clone()];
    }

    let mut filters = Vec::new();
    // A role stands for different operations on each resource type.
    for &resource_type in ResourceType::ALL.iter() {
        let filter = AclFilter {
            resource_type: Some(resource_type),
            ..principal_filter.clone()
        };
        filters.extend(operation_filters(&filter, permission_args, resource_type));
    }
    filters
}

/// Returns a copy of `filter` for each of the given operations that applies to `resource_type`.
fn operation_filters(
    filter: &AclFilter,
    permission_args: &[PermissionArg],
    resource_type: ResourceType,
) -> Vec<AclFilter> {
    expand_operations(permission_args, resource_type)
        .into_iter()
        .map(|operation| AclFilter {
            operation: Some(operation),
            ..filter.clone()
        })
        .collect()
}

fn print_removed_acls(removed: &[Acl], format: OutputFormat) -> Result<(), Failure> {
    match format {
        OutputFormat::Json => output::print_json_line(&json!({ "removed": removed.len() })),
        OutputFormat::Text if removed.is_empty() => {
            output::print_empty_notice(
                format,
                "no matching ACL found; run `thalweg acl list` to see existing ACLs",
            );
            Ok(())
        }
        OutputFormat::Text => removed
            .iter()
            .try_for_each(|acl| output::print_line(format_args!("removed: {acl}"))),
    }
}

fn exact_filter(acl: Acl) -> AclFilter {
    AclFilter {
        resource_type: Some(acl.resource_type),
        name: Some(acl.name),
        pattern: PatternFilter::Exact(acl.pattern),
        principal: Some(acl.principal),
        host: Some(acl.host),
        operation: Some(acl.operation),
        permission: Some(acl.permission),
    }
}

/// The fields of an ACL except for its operation, in the order in which the rows are sorted.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct AclRowKey {
    principal: Box<str>,
    resource_type: ResourceType,
    name: Box<str>,
    pattern: PatternType,
    permission: Permission,
    host: Box<str>,
}

/// Prints ACLs, merging those that differ only in their operation into one row.
fn print_acls(
    acls: Vec<Acl>,
    principal: Option<&str>,
    resources: &[AclResourcePattern],
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut merged: BTreeMap<AclRowKey, BTreeSet<Operation>> = BTreeMap::new();
    for acl in acls {
        let matches_principal = principal.is_none_or(|principal| *acl.principal == *principal);
        let matches_resource =
            resources.is_empty() || resources.iter().any(|resource| resource.selects(&acl));
        if !matches_principal || !matches_resource {
            continue;
        }

        let key = AclRowKey {
            principal: acl.principal,
            resource_type: acl.resource_type,
            name: acl.name,
            pattern: acl.pattern,
            permission: acl.permission,
            host: acl.host,
        };
        merged.entry(key).or_default().insert(acl.operation);
    }

    if merged.is_empty() {
        output::print_empty_notice(format, "no matching ACLs");
        return Ok(());
    }
    print_acl_rows(merged, format)
}

/// Prints a JSON line or a table row for each entry of `merged`.
fn print_acl_rows(
    merged: BTreeMap<AclRowKey, BTreeSet<Operation>>,
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for (key, operations) in merged {
        let operations = roles::format_operations(key.resource_type, &operations);
        let resource = format_resource(key.resource_type, key.pattern, &key.name);

        match format {
            OutputFormat::Json => output::print_json_line(&json!({
                "principal": key.principal, "permission": key.permission.name(), "operations": operations,
                "resource": resource, "host": key.host,
            }))?,
            OutputFormat::Text => rows.push(vec![
                key.principal.into(),
                key.permission.to_string(),
                operations,
                resource,
                key.host.into(),
            ]),
        }
    }

    if format == OutputFormat::Json {
        return Ok(());
    }
    output::print_table(
        &["PRINCIPAL", "PERMISSION", "OPERATIONS", "RESOURCE", "HOST"],
        &rows,
    )
}
