//! `kafka-acls`.

use authorizer::{
    Acl, AclFilter, Operation, PatternFilter, PatternType, Permission, Resource, ResourceType,
};
use clap::{ArgGroup, Args, ValueEnum};
use cli_common::output::{Failure, print_line};
use client::Admin;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Args)]
#[command(group = ArgGroup::new("action").required(true))]
#[command(group = ArgGroup::new("entries").multiple(true).conflicts_with("list"))]
pub(super) struct AclsArgs {
    /// Add ACLs
    #[arg(long, group = "action")]
    add: bool,
    /// Remove the given ACLs, or all ACLs of the resources if no principal is given
    #[arg(long, group = "action", requires = "force")]
    remove: bool,
    /// List ACLs
    #[arg(long, group = "action")]
    list: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    force: bool,
    /// A topic
    #[arg(long)]
    topic: Vec<String>,
    /// A group
    #[arg(long)]
    group: Vec<String>,
    /// A transactional ID
    #[arg(long)]
    transactional_id: Vec<String>,
    /// The cluster; a name after this option has no meaning, as in Kafka
    #[arg(long, value_name = "NAME", num_args = 0..=1, default_missing_value = "")]
    cluster: Option<String>,
    /// How the names of the resources match
    #[arg(long, value_enum, ignore_case = true, default_value_t = PatternArg::Literal)]
    resource_pattern_type: PatternArg,
    /// List only the ACLs of this principal
    #[arg(long, conflicts_with_all = ["add", "remove"])]
    principal: Vec<String>,
    /// A principal to allow
    #[arg(long, group = "entries")]
    allow_principal: Vec<String>,
    /// An address from which the principals are allowed
    #[arg(long, group = "entries", requires = "allow_principal")]
    allow_host: Vec<String>,
    /// A principal to deny
    #[arg(long, group = "entries", conflicts_with_all = ["producer", "consumer"])]
    deny_principal: Vec<String>,
    /// An address from which the principals are denied
    #[arg(long, group = "entries", requires = "deny_principal")]
    deny_host: Vec<String>,
    /// An operation [default: All]
    #[arg(long, group = "entries", value_parser = parse_operation, conflicts_with_all = ["producer", "consumer"])]
    operation: Vec<Operation>,
    /// The operations of a producer
    #[arg(long, group = "entries", requires = "topic")]
    producer: bool,
    /// Add IdempotentWrite on the cluster to the operations of a producer
    #[arg(long, group = "entries", requires = "producer")]
    idempotent: bool,
    /// The operations of a consumer
    #[arg(long, group = "entries", requires_all = ["topic", "group"])]
    consumer: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum PatternArg {
    Literal,
    Prefixed,
    Any,
    Match,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum InvalidAcls {
    #[error("expected an operation such as Read, Write or DescribeConfigs")]
    UnknownOperation,
    #[error("ResourceType {0} does not support the operation {1}")]
    UnsupportedOperation(ResourceType, Operation),
    #[error("--producer and --consumer do not apply to a resource of type {0} here")]
    UnusedResource(ResourceType),
    #[error("specify --topic, --group, --transactional-id or --cluster")]
    NoResource,
    #[error("specify --allow-principal or --deny-principal")]
    NoPrincipal,
    #[error("--add requires --resource-pattern-type literal or prefixed")]
    InexactPattern,
    #[error(
        "--cluster requires --resource-pattern-type literal: change its ACLs with a separate command"
    )]
    ClusterPattern,
}

/// Parses a name such as `DescribeConfigs` or `DESCRIBE_CONFIGS`.
fn parse_operation(text: &str) -> Result<Operation, InvalidAcls> {
    let unify = |name: &str| name.replace('_', "").to_ascii_uppercase();
    let mut operations = Operation::ALL.iter().copied();
    operations
        .find(|operation| unify(operation.name()) == unify(text))
        .ok_or(InvalidAcls::UnknownOperation)
}

impl AclsArgs {
    /// Returns a filter for each resource that the options name.
    fn resources(&self) -> Vec<AclFilter> {
        let pattern = match self.resource_pattern_type {
            PatternArg::Literal => PatternFilter::Exact(PatternType::Literal),
            PatternArg::Prefixed => PatternFilter::Exact(PatternType::Prefixed),
            PatternArg::Any => PatternFilter::Any,
            PatternArg::Match => PatternFilter::Match,
        };
        let filter = |resource_type, name: &str, pattern| AclFilter {
            resource_type: Some(resource_type),
            name: Some(name.trim().into()),
            pattern,
            ..AclFilter::MATCH_ALL
        };

        let mut filters = Vec::new();
        for (resource_type, names) in [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
        ] {
            for name in names {
                filters.push(filter(resource_type, name, pattern));
            }
        }
        if self.cluster.is_some() || self.idempotent {
            let literal = PatternFilter::Exact(PatternType::Literal);
            filters.push(filter(
                ResourceType::Cluster,
                Resource::CLUSTER.name,
                literal,
            ));
        }
        filters
    }

    /// Returns the operations that the options select for a resource of this type.
    fn operations(&self, resource_type: ResourceType) -> Result<Vec<Operation>, InvalidAcls> {
        if self.producer || self.consumer {
            return self.role_operations(resource_type);
        }
        if self.operation.is_empty() {
            return Ok(vec![Operation::All]);
        }

        for &operation in &self.operation {
            if operation != Operation::All && !resource_type.operations().contains(&operation) {
                return Err(InvalidAcls::UnsupportedOperation(resource_type, operation));
            }
        }
        Ok(self.operation.clone())
    }

    /// Returns the operations that `--producer` and `--consumer` stand for.
    fn role_operations(&self, resource_type: ResourceType) -> Result<Vec<Operation>, InvalidAcls> {
        use Operation::{Create, Describe, IdempotentWrite, Read, Write};

        match resource_type {
            ResourceType::Topic if !self.consumer => Ok(vec![Write, Describe, Create]),
            ResourceType::Topic if !self.producer => Ok(vec![Read, Describe]),
            ResourceType::Topic => Ok(vec![Read, Write, Describe, Create]),
            ResourceType::Group if self.consumer => Ok(vec![Read]),
            ResourceType::TransactionalId if self.producer => Ok(vec![Write, Describe]),
            ResourceType::Cluster if self.idempotent => Ok(vec![IdempotentWrite]),
            unused => Err(InvalidAcls::UnusedResource(unused)),
        }
    }

    /// Returns each combination of a permission, a principal and a host.
    fn subjects(&self) -> Vec<(Permission, &str, &str)> {
        let mut subjects = Vec::new();
        for (permission, principals, hosts) in [
            (Permission::Allow, &self.allow_principal, &self.allow_host),
            (Permission::Deny, &self.deny_principal, &self.deny_host),
        ] {
            for principal in principals {
                if hosts.is_empty() {
                    subjects.push((permission, principal.trim(), "*"));
                }
                for host in hosts {
                    subjects.push((permission, principal.trim(), host.trim()));
                }
            }
        }
        subjects
    }

    /// Returns a filter for each combination of a resource, an operation and a subject.
    fn entries(&self) -> Result<Vec<AclFilter>, InvalidAcls> {
        let resources = self.resources();
        let subjects = self.subjects();
        if resources.is_empty() {
            return Err(InvalidAcls::NoResource);
        }
        if subjects.is_empty() {
            return Err(InvalidAcls::NoPrincipal);
        }

        let mut entries = Vec::new();
        for resource in resources {
            let resource_type = resource.resource_type.expect("each resource has a type");
            for operation in self.operations(resource_type)? {
                for &(permission, principal, host) in &subjects {
                    entries.push(AclFilter {
                        principal: Some(principal.into()),
                        host: Some(host.into()),
                        operation: Some(operation),
                        permission: Some(permission),
                        ..resource.clone()
                    });
                }
            }
        }
        Ok(entries)
    }

    /// Rejects `--cluster` where Kafka's tool ignores it. To apply it would change more ACLs than that tool does.
    fn check_cluster_pattern(&self) -> Result<(), InvalidAcls> {
        let is_literal = matches!(self.resource_pattern_type, PatternArg::Literal);
        if self.cluster.is_some() && !is_literal && !self.idempotent {
            return Err(InvalidAcls::ClusterPattern);
        }
        Ok(())
    }

    fn acls_to_add(&self) -> Result<BTreeSet<Acl>, InvalidAcls> {
        self.check_cluster_pattern()?;

        let acls = self.entries()?.into_iter().map(only_match);
        acls.collect::<Option<_>>()
            .ok_or(InvalidAcls::InexactPattern)
    }

    fn filters_to_remove(&self) -> Result<Vec<AclFilter>, InvalidAcls> {
        self.check_cluster_pattern()?;

        let names_operations = self.producer || self.consumer || !self.operation.is_empty();
        let resources = self.resources();
        let removes_whole_resources =
            self.subjects().is_empty() && !names_operations && !resources.is_empty();
        if removes_whole_resources {
            return Ok(resources);
        }
        self.entries()
    }
}

/// Returns the ACL that `filter` matches, or `None` if it can match several.
fn only_match(filter: AclFilter) -> Option<Acl> {
    let PatternFilter::Exact(pattern) = filter.pattern else {
        return None;
    };
    Some(Acl {
        resource_type: filter.resource_type?,
        name: filter.name?,
        pattern,
        principal: filter.principal?,
        host: filter.host?,
        operation: filter.operation?,
        permission: filter.permission?,
    })
}

pub(super) async fn run(admin: &Admin, args: &AclsArgs) -> Result<(), Failure> {
    if args.add {
        return add(admin, args.acls_to_add()?).await;
    }
    if args.list {
        return list(admin, args).await;
    }

    assert!(args.remove && args.force, "clap requires an action");
    for filter in args.filters_to_remove()? {
        admin.delete_acls(&filter).await?;
    }
    Ok(())
}

async fn add(admin: &Admin, acls: BTreeSet<Acl>) -> Result<(), Failure> {
    for acl in &acls {
        acl.validate()
            .map_err(|error| Failure::msg(error.message))?;
    }

    let existing = BTreeSet::from_iter(admin.acls(&AclFilter::MATCH_ALL).await?);
    for acl in acls.intersection(&existing) {
        let pattern = format_pattern(acl);
        let entry = format_entry(acl);
        print_line(format_args!(
            "Acl (pattern={pattern}, entry={entry}) already exists."
        ))?;
    }

    let missing: Vec<Acl> = acls.difference(&existing).cloned().collect();
    if missing.is_empty() {
        return Ok(());
    }
    admin.create_acls(&missing).await?;

    for (pattern, entries) in entries_by_pattern(&missing) {
        print_line(format_args!(
            "Adding ACLs for resource `{pattern}`: \n {entries}"
        ))?;
    }
    Ok(())
}

async fn list(admin: &Admin, args: &AclsArgs) -> Result<(), Failure> {
    let resources = args.resources();
    let mut acls = admin.acls(&AclFilter::MATCH_ALL).await?;
    if !resources.is_empty() {
        acls.retain(|acl| resources.iter().any(|resource| resource.matches(acl)));
    }
    acls.sort();

    if args.principal.is_empty() {
        return print_current(&acls);
    }
    for principal in &args.principal {
        print_line(format_args!("ACLs for principal `{principal}`"))?;

        let mut own = acls.clone();
        own.retain(|acl| *acl.principal == **principal);
        print_current(&own)?;
    }
    Ok(())
}

fn print_current(acls: &[Acl]) -> Result<(), Failure> {
    for (pattern, entries) in entries_by_pattern(acls) {
        print_line(format_args!(
            "Current ACLs for resource `{pattern}`:\n{entries}"
        ))?;
    }
    Ok(())
}

/// Returns each resource pattern with one indented line for each of its ACLs.
fn entries_by_pattern(acls: &[Acl]) -> BTreeMap<String, String> {
    let mut patterns: BTreeMap<String, String> = BTreeMap::new();
    for acl in acls {
        let entries = patterns.entry(format_pattern(acl)).or_default();
        entries.push_str(&format!("\t{}\n", format_entry(acl)));
    }
    patterns
}

fn format_pattern(acl: &Acl) -> String {
    format!(
        "ResourcePattern(resourceType={}, name={}, patternType={})",
        acl.resource_type, acl.name, acl.pattern
    )
}

fn format_entry(acl: &Acl) -> String {
    format!(
        "(principal={}, host={}, operation={}, permissionType={})",
        acl.principal, acl.host, acl.operation, acl.permission
    )
}

#[cfg(test)]
mod tests {
    use super::{AclsArgs, InvalidAcls};
    use clap::{Args, Command, FromArgMatches};

    fn parse(line: &str) -> AclsArgs {
        let command = AclsArgs::augment_args(Command::new("acls").no_binary_name(true));
        let matches = command.try_get_matches_from(line.split(' ')).unwrap();
        AclsArgs::from_arg_matches(&matches).unwrap()
    }

    #[test]
    fn roles_expand_to_the_acls_of_kafkas_tool() {
        let args = parse(
            "--add --allow-principal User:a --producer --idempotent --topic t --resource-pattern-type PREFIXED",
        );

        let acls = args.acls_to_add().unwrap();

        assert_eq!(
            acls.iter().map(ToString::to_string).collect::<Vec<_>>(),
            [
                "ALLOW User:a from *: WRITE on TOPIC:PREFIXED:t",
                "ALLOW User:a from *: CREATE on TOPIC:PREFIXED:t",
                "ALLOW User:a from *: DESCRIBE on TOPIC:PREFIXED:t",
                "ALLOW User:a from *: IDEMPOTENT_WRITE on CLUSTER:LITERAL:kafka-cluster",
            ]
        );
    }

    #[test]
    fn removal_matches_no_more_than_it_names() {
        let filters = |line: &str| parse(&format!("--remove --force {line}")).filters_to_remove();
        let denied = parse("--add --deny-principal User:a --topic t").acls_to_add();
        let denied = denied.unwrap().pop_first().unwrap();

        assert!(filters("--topic t").unwrap()[0].matches(&denied));
        assert!(!filters("--topic t --allow-principal User:a").unwrap()[0].matches(&denied));
        assert_eq!(
            filters("--topic t --operation Read"),
            Err(InvalidAcls::NoPrincipal)
        );
        assert_eq!(
            filters("--allow-principal User:a"),
            Err(InvalidAcls::NoResource)
        );
        assert_eq!(
            filters("--topic t --cluster --resource-pattern-type prefixed"),
            Err(InvalidAcls::ClusterPattern)
        );
    }
}
