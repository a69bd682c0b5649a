//! `thalweg acl why`: evaluates the cluster's ACLs locally to reproduce a broker's authorization decision.

use super::roles::PermissionArg;
use super::{AclResourcePattern, needs_some};
use authorizer::{Action, Because, Principal, Resource};
use cli_common::options::Format;
use cli_common::output::{self, Failure};
use client::Admin;
use serde_json::json;
use std::net::{IpAddr, Ipv4Addr};

pub(super) async fn explain(
    admin: &Admin,
    principal: &str,
    what: PermissionArg,
    resources: &[AclResourcePattern],
    host: Option<IpAddr>,
    format: Format,
) -> Result<(), Failure> {
    let (authorizer, tells_super_users) = admin.authorizer().await?;
    if !tells_super_users {
        eprintln!("thalweg: this broker does not tell its super.users: if the user is one, everything is allowed");
    }
    let principal = Principal::parse(principal).ok_or_else(|| Failure::said("the user name is missing or invalid"))?;
    let host = host.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    for (kind, name, _) in needs_some(resources.to_vec())? {
        for operation in what.on(kind) {
            let action = Action { principal, host, operation, resource: Resource { kind, name: &name } };
            let verdict = authorizer.decide(&action);
            if format == Format::Json {
                output::json(&json!({
                    "principal": principal.to_string(), "operation": operation.name(), "resource": action.resource.to_string(),
                    "allowed": verdict.is_allowed, "because": verdict.because.to_string(),
                }))?;
                continue;
            }
            let may = if verdict.is_allowed { "may" } else { "may not" };
            output::line(format_args!("{principal} {may} {operation} {}: {}", action.resource, verdict.because))?;
            if !verdict.is_allowed && !matches!(verdict.because, Because::Acl(_)) {
                output::line("  use `thalweg acl allow` to grant access")?;
            }
        }
    }
    Ok(())
}
