//! Operations and roles. A role is only a shorthand for a set of operations per resource type. The cluster stores plain
//! ACLs, so all tools see the same permissions.

use crate::invalid_value::InvalidValue;
use admin_tools::{ACL_ROLES, AclRole};
use authorizer::{Operation, ResourceType};
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure};
use serde_json::json;
use std::collections::BTreeSet;
use std::str::FromStr;

/// A permission argument: a single operation or a role.
#[derive(Clone, Copy)]
pub(crate) enum PermissionArg {
    Operation(Operation),
    Role(&'static str),
}

impl FromStr for PermissionArg {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let name = text.replace('-', "_");

        let operation = Operation::ALL
            .iter()
            .find(|operation| operation.name().eq_ignore_ascii_case(&name));
        if let Some(operation) = operation {
            return Ok(PermissionArg::Operation(*operation));
        }

        let role = ACL_ROLES
            .iter()
            .find(|role| role.name.eq_ignore_ascii_case(&name));
        if let Some(role) = role {
            return Ok(PermissionArg::Role(role.name));
        }

        Err(InvalidValue::Permission)
    }
}

impl PermissionArg {
    /// Returns the operations that apply to resources of type `kind`, which may be none.
    pub(crate) fn operations_for(self, kind: ResourceType) -> Vec<Operation> {
        match self {
            PermissionArg::Operation(operation) => {
                let applies = operation == Operation::All || kind.operations().contains(&operation);
                if applies { vec![operation] } else { Vec::new() }
            }
            PermissionArg::Role(name) => match ACL_ROLES.iter().find(|role| role.name == name) {
                Some(role) => role_operations(role, kind),
                None => Vec::new(),
            },
        }
    }
}

/// Returns the operations that a role allows on resources of type `kind`.
fn role_operations(role: &AclRole, kind: ResourceType) -> Vec<Operation> {
    role.permissions
        .iter()
        .filter(|(entry_kind, _)| *entry_kind == kind)
        .flat_map(|(_, operations)| operations.iter().copied())
        .collect()
}

/// Formats operations as a role name if they match a role exactly, and otherwise as a list.
pub(super) fn format_operations(kind: ResourceType, operations: &BTreeSet<Operation>) -> String {
    for role in ACL_ROLES.iter() {
        let allowed = BTreeSet::from_iter(role_operations(role, kind));
        if allowed.len() > 1 && allowed == *operations {
            return role.name.to_owned();
        }
    }

    join_operation_names(operations)
}

fn join_operation_names<'a>(operations: impl IntoIterator<Item = &'a Operation>) -> String {
    let names: Vec<String> = operations
        .into_iter()
        .map(|operation| operation.name().to_lowercase())
        .collect();
    names.join(",")
}

/// Prints the operations of each role.
pub(super) fn print_roles(format: OutputFormat) -> Result<(), Failure> {
    if format == OutputFormat::Json {
        return ACL_ROLES.iter().try_for_each(|role| {
            output::print_json_line(
                &json!({ "role": role.name, "permissions": format_permissions(role) }),
            )
        });
    }

    let rows: Vec<Vec<String>> = ACL_ROLES
        .iter()
        .map(|role| {
            vec![
                role.name.to_owned(),
                role.description.to_owned(),
                format_permissions(role),
            ]
        })
        .collect();
    output::print_table(&["ROLE", "PURPOSE", "PERMISSIONS"], &rows)
}

fn format_permissions(role: &AclRole) -> String {
    let mut entries = Vec::new();
    for &(kind, operations) in role.permissions {
        entries.push(format!("{kind}:{}", join_operation_names(operations)));
    }
    entries.join(" ")
}

#[cfg(test)]
mod tests {
    use super::{PermissionArg, format_operations};
    use admin_tools::ACL_ROLES;
    use authorizer::{Operation, ResourceType};

    #[test]
    fn roles_contain_only_valid_operations() {
        for role in ACL_ROLES {
            for (kind, operations) in role.permissions {
                let can = |operation: &Operation| {
                    *operation == Operation::All || kind.operations().contains(operation)
                };
                assert!(operations.iter().all(can), "{} on {kind}", role.name);
            }
        }
    }

    #[test]
    fn parses_operations_and_roles() {
        let on = |word: &str, kind| {
            word.parse::<PermissionArg>()
                .map(|permission_arg| permission_arg.operations_for(kind))
        };
        assert_eq!(on("read", ResourceType::Topic), Ok(vec![Operation::Read]));
        assert_eq!(
            on("alter-configs", ResourceType::Group),
            Ok(vec![Operation::AlterConfigs])
        );
        assert_eq!(
            on("write", ResourceType::Group),
            Ok(Vec::new()),
            "write does not apply to groups"
        );
        assert_eq!(
            on("produce", ResourceType::TransactionalId),
            Ok(vec![Operation::Write])
        );
        assert!(on("fly", ResourceType::Topic).is_err());
        let observed = on("observe", ResourceType::Topic)
            .expect("the role should exist")
            .into_iter()
            .collect();
        assert_eq!(format_operations(ResourceType::Topic, &observed), "observe");
    }
}
