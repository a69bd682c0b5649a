//! Asks the brokers for a user's permissions, in a process that has no connection to a parent node.

use auth::Credentials;
use authorizer::{Operation, Resource, ResourceType};
use cli_common::output::Failure;
use cli_common::runtime::block_on;
use schema_formats::rest::{AclResource, RequiredPermission};
use schema_registry::{AuthenticatedUsers, ServicePort};
use sql_server::{Authorizer, User};
use supervisor::ClusterAccess;

/// The permissions of the user who has `credentials`. Each check logs in again, so callers must cache the answers.
pub(super) struct ClusterAuthorizer {
    access: ClusterAccess,
    credentials: Option<Credentials>,
}

impl ClusterAuthorizer {
    pub(super) fn new(
        access: ClusterAccess,
        credentials: Option<Credentials>,
    ) -> ClusterAuthorizer {
        ClusterAuthorizer {
            access,
            credentials,
        }
    }

    async fn has_permission(
        &self,
        user: &User,
        needed: &RequiredPermission,
    ) -> Result<bool, Failure> {
        let users = console_users(&self.access)?;
        let login = users
            .authenticate(self.credentials.clone(), user.host)
            .await;
        let login = login.map_err(|error| Failure::msg(error.message))?;

        let allowed = login.has_permission(needed).await;
        allowed.map_err(|error| Failure::msg(error.message))
    }
}

impl Authorizer for ClusterAuthorizer {
    fn allows_without_audit(
        &self,
        user: &User,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        let resource = match resource.resource_type {
            ResourceType::Topic => AclResource::Topic(resource.name.to_owned()),
            ResourceType::Cluster => AclResource::Cluster,
            // No schema depends on any other kind of resource.
            _ => return false,
        };
        let needed = RequiredPermission {
            operation,
            any_of: vec![resource],
        };

        // The caller may be on an async runtime, which cannot make progress while it waits here.
        let checked = std::thread::scope(|scope| {
            let check = scope.spawn(|| block_on(self.has_permission(user, &needed)));
            check.join().expect("the permission check should not panic")
        });

        checked.unwrap_or_else(|error| {
            eprintln!(
                "thalweg: failed to look up the permissions of {}: {error:?}",
                user.principal
            );
            false
        })
    }

    /// This process has no audit log.
    fn authorize(&self, user: &User, operation: Operation, resource: Resource<'_>) -> bool {
        self.allows_without_audit(user, operation, resource)
    }
}

pub(super) fn console_users(access: &ClusterAccess) -> Result<AuthenticatedUsers, Failure> {
    // Anonymous users need no check here. If other machines can reach the web console, it has already rejected
    // anonymous users before starting this process.
    Ok(AuthenticatedUsers::new(
        "thalweg-console",
        ServicePort::Console,
        access.auth_config()?,
        false,
    ))
}
