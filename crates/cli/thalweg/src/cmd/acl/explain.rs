//! `thalweg acl why`: evaluates the cluster's ACLs locally to reproduce a broker's authorization decision.

use super::roles::PermissionArg;
use crate::cmd::acl::resources::{AclResourcePattern, require_resources};
use authorizer::{Action, AuthorizationReason, AuthorizationResult, Principal, Resource};
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure};
use client::Admin;
use serde_json::json;
use std::net::{IpAddr, Ipv4Addr};

/// Prints whether the principal may perform each operation on each resource, and the reason.
pub(super) async fn explain_authorization(
    admin: &Admin,
    principal: &str,
    permission: PermissionArg,
    resources: &[AclResourcePattern],
    host: Option<IpAddr>,
    format: OutputFormat,
) -> Result<(), Failure> {
    let (authorizer, super_users_known) = admin.build_authorizer().await?;
    if !super_users_known {
        eprintln!(
            "thalweg: this broker does not expose super.users; if the user is a super user, everything is allowed"
        );
    }

    let principal = Principal::parse(principal)
        .ok_or_else(|| Failure::msg("the user name is missing or invalid"))?;
    let host = host.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));

    for pattern in require_resources(resources.to_vec())? {
        let resource_type = pattern.resource_type;
        let resource = Resource {
            resource_type,
            name: &pattern.name,
        };
        // Using a derived topic also requires READ on the topics that it was derived from.
        let authorizer = admin.with_topic_origins(&authorizer, resource).await?;

        for operation in permission.operations_for(resource_type) {
            let action = Action {
                principal,
                host,
                operation,
                resource,
            };
            print_decision(&action, &authorizer.authorize(&action), format)?;
        }
    }
    Ok(())
}

fn print_decision(
    action: &Action<'_>,
    decision: &AuthorizationResult<'_>,
    format: OutputFormat,
) -> Result<(), Failure> {
    let Action {
        principal,
        operation,
        resource,
        ..
    } = action;
    if format == OutputFormat::Json {
        return output::print_json_line(&json!({
            "principal": principal.to_string(), "operation": operation.name(), "resource": resource.to_string(),
            "allowed": decision.is_allowed, "reason": decision.reason.to_string(),
        }));
    }

    let may = if decision.is_allowed {
        "may"
    } else {
        "may not"
    };
    output::print_line(format_args!(
        "{principal} {may} {operation} {resource}: {}",
        decision.reason
    ))?;

    // An ACL that rejects a request is a deny ACL, and no allow ACL can override it.
    let is_decided_by_acl = matches!(decision.reason, AuthorizationReason::Acl(_));
    if !decision.is_allowed && !is_decided_by_acl {
        output::print_line("  use `thalweg acl allow` to grant access")?;
    }
    Ok(())
}
