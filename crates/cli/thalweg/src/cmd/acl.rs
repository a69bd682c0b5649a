//! `thalweg acl`.

mod explain;
mod roles;

use authorizer::{Acl, AclFilter, Operation, PatternFilter, PatternType, Permission, ResourceType};
use clap::{Args, Subcommand};
use cli_common::confirm::ConfirmArgs;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use client::Admin;
use roles::PermissionArg;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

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

/// Resources. A name that ends with `*` matches by prefix.
#[derive(Args)]
pub(crate) struct ResourceArgs {
    /// Topic name, `orders-*` for a prefix, or `*` for all
    #[arg(long, short, value_name = "NAME")]
    topic: Vec<String>,
    /// Group name, prefix or `*`
    #[arg(long, short, value_name = "NAME")]
    group: Vec<String>,
    /// Transactional ID, prefix or `*`
    #[arg(long, visible_alias = "txn", value_name = "ID")]
    transactional_id: Vec<String>,
    /// The cluster resource
    #[arg(long)]
    whole_cluster: bool,
}

/// An ACL resource pattern: resource type, name and pattern type.
type AclResourcePattern = (ResourceType, Box<str>, PatternType);

impl ResourceArgs {
    fn resources(&self) -> Vec<AclResourcePattern> {
        let named = |kind: ResourceType, name: &String| match name.strip_suffix('*') {
            Some(prefix) if !prefix.is_empty() => (kind, Box::from(prefix), PatternType::Prefixed),
            _ => (kind, Box::from(name.as_str()), PatternType::Literal),
        };
        let topics = self
            .topic
            .iter()
            .map(|name| named(ResourceType::Topic, name));
        let groups = self
            .group
            .iter()
            .map(|name| named(ResourceType::Group, name));
        let ids = self
            .transactional_id
            .iter()
            .map(|name| named(ResourceType::TransactionalId, name));
        let cluster = (
            ResourceType::Cluster,
            Box::from("kafka-cluster"),
            PatternType::Literal,
        );
        topics
            .chain(groups)
            .chain(ids)
            .chain(self.whole_cluster.then_some(cluster))
            .collect()
    }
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
            print_acls(
                acls,
                user.as_deref().map(to_principal).as_deref(),
                &resources.resources(),
                format,
            )
        }
        AclCommand::Allow(change) => add_acls(&admin, change, Permission::Allow).await,
        AclCommand::Deny(change) => add_acls(&admin, change, Permission::Deny).await,
        AclCommand::Remove {
            user,
            operations: permission_args,
            resources,
            confirm,
            ..
        } => {
            remove_acls(
                &admin,
                &to_principal(&user),
                &permission_args,
                &resources.resources(),
                confirm,
                format,
            )
            .await
        }
        AclCommand::Why {
            user,
            operation: permission_args,
            resources,
            host,
            ..
        } => {
            explain::explain_authorization(
                &admin,
                &to_principal(&user),
                permission_args,
                &resources.resources(),
                host,
                format,
            )
            .await
        }
        AclCommand::Roles { .. } => Ok(()),
    }
}

/// Expands a bare user name to a principal: `alice` becomes `User:alice`.
fn to_principal(user: &str) -> String {
    if user.contains(':') {
        user.to_owned()
    } else {
        format!("User:{user}")
    }
}

async fn add_acls(
    admin: &Admin,
    change: AclChangeArgs,
    permission: Permission,
) -> Result<(), Failure> {
    let AclChangeArgs {
        user,
        operations: permission_args,
        resources,
        host,
        connection,
    } = change;
    let principal = to_principal(&user);
    let mut acls = BTreeSet::new();
    for (resource_type, name, pattern) in require_resources(resources.resources())? {
        for operation in permission_args
            .iter()
            .flat_map(|permission_arg| permission_arg.operations_for(resource_type))
        {
            let (name, principal, host) = (
                name.clone(),
                principal.as_str().into(),
                host.as_str().into(),
            );
            acls.insert(Acl {
                resource_type,
                name,
                pattern,
                principal,
                host,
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
    admin.create_acls(&acls).await?;
    if acls.iter().any(Acl::has_unmatchable_host) {
        eprintln!(
            "thalweg: {host} is not an IP address: brokers do not resolve host names, so this ACL matches no client"
        );
    }
    match connection.output {
        OutputFormat::Json => output::print_json_line(&json!({ "added": acls.len() })),
        OutputFormat::Text => acls.iter().try_for_each(output::print_line),
    }
}

fn require_resources(
    resources: Vec<AclResourcePattern>,
) -> Result<Vec<AclResourcePattern>, Failure> {
    if resources.is_empty() {
        return Err(Failure::msg(
            "no resource specified: use --topic, --group, --transactional-id or --whole-cluster",
        ));
    }
    Ok(resources)
}

async fn remove_acls(
    admin: &Admin,
    principal: &str,
    permission_args: &[PermissionArg],
    resources: &[AclResourcePattern],
    confirm: ConfirmArgs,
    format: OutputFormat,
) -> Result<(), Failure> {
    let of_user = AclFilter {
        principal: Some(principal.into()),
        ..AclFilter::MATCH_ALL
    };
    let mut filters = Vec::new();
    let on = |(kind, name, pattern): &AclResourcePattern| AclFilter {
        resource_type: Some(*kind),
        name: Some(name.clone()),
        pattern: PatternFilter::Exact(*pattern),
        ..of_user.clone()
    };
    match (resources, permission_args) {
        ([], []) => filters.push(of_user.clone()),
        (resources, []) => filters.extend(resources.iter().map(on)),
        (resources, permission_args) => {
            let all = ResourceType::ALL.iter().map(|kind| AclFilter {
                resource_type: Some(*kind),
                ..of_user.clone()
            });
            let on: Vec<AclFilter> = if resources.is_empty() {
                all.collect()
            } else {
                resources.iter().map(on).collect()
            };
            for filter in on {
                let kind = filter
                    .resource_type
                    .expect("every filter should have a resource type");
                let operations = permission_args
                    .iter()
                    .flat_map(|permission_arg| permission_arg.operations_for(kind));
                filters.extend(operations.map(|operation| AclFilter {
                    operation: Some(operation),
                    ..filter.clone()
                }));
            }
        }
    }
    if resources.is_empty() {
        let mut matching = admin.acls(&of_user).await?;
        matching.retain(|acl| filters.iter().any(|filter| filter.matches(acl)));
        confirm.ask(
            "remove",
            "ACL",
            &matching.iter().map(Acl::to_string).collect::<Vec<_>>(),
        )?;
        // Remove only the ACLs that were confirmed, and none that were added in the meantime.
        filters = matching.into_iter().map(exact_filter).collect();
    }
    let mut removed = Vec::new();
    for filter in filters {
        removed.extend(admin.delete_acls(&filter).await?);
    }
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

/// Prints ACLs, merging those that differ only in their operation into one row.
fn print_acls(
    acls: Vec<Acl>,
    user: Option<&str>,
    resources: &[AclResourcePattern],
    format: OutputFormat,
) -> Result<(), Failure> {
    let matches_filter = |acl: &Acl| {
        user.is_none_or(|user| *acl.principal == *user)
            && (resources.is_empty()
                || resources.iter().any(|(resource_type, name, pattern)| {
                    // Include every ACL that applies to this name, including matching prefix and wildcard patterns.
                    let pattern = if *pattern == PatternType::Literal {
                        PatternFilter::Match
                    } else {
                        PatternFilter::Any
                    };
                    AclFilter {
                        resource_type: Some(*resource_type),
                        name: Some(name.clone()),
                        pattern,
                        ..AclFilter::MATCH_ALL
                    }
                    .matches(acl)
                }))
    };
    let mut rows: BTreeMap<_, BTreeSet<Operation>> = BTreeMap::new();
    for acl in acls.into_iter().filter(matches_filter) {
        let Acl {
            resource_type,
            name,
            pattern,
            principal,
            host,
            operation,
            permission,
        } = acl;
        rows.entry((principal, resource_type, name, pattern, permission, host))
            .or_default()
            .insert(operation);
    }
    if rows.is_empty() {
        output::print_empty_notice(format, "no matching ACLs");
        return Ok(());
    }
    let formatted = rows.into_iter().map(
        |((principal, resource_type, name, pattern, permission, host), operations)| {
            let name = if pattern == PatternType::Prefixed {
                format!("{name}*")
            } else {
                name.into_string()
            };
            (
                principal,
                permission,
                roles::format_operations(resource_type, &operations),
                format!("{resource_type}:{name}"),
                host,
            )
        },
    );
    if format == OutputFormat::Json {
        return formatted.into_iter().try_for_each(|(principal, permission, ops, resource, host)| {
            output::print_json_line(&json!({
                "principal": principal, "permission": permission.name(), "operations": ops, "resource": resource,
                "host": host,
            }))
        });
    }
    let rows: Vec<Vec<String>> = formatted
        .map(|(principal, permission, ops, resource, host)| {
            vec![
                principal.into(),
                permission.to_string(),
                ops,
                resource,
                host.into(),
            ]
        })
        .collect();
    output::print_table(
        &["PRINCIPAL", "PERMISSION", "OPERATIONS", "RESOURCE", "HOST"],
        &rows,
    )
}
