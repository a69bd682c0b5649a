//! The clusters that a console serves, and its settings for each.

use crate::connect_workers::ConnectWorkers;
use crate::masking::MaskingRules;
use crate::oidc::OidcConfig;
use crate::response::HttpError;
use crate::sql_executor::SqlExecutor;
use schema_registry::{AuthConfig, ClusterConnectionConfig};
use std::path::PathBuf;
use std::sync::Arc;

/// The console's settings for one cluster, which apply to all users.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Whether to reject all changes, even those that a user's ACLs allow.
    pub is_read_only: bool,
    /// Rules that select the record fields whose values are hidden from all users.
    pub masks: MaskingRules,
    /// The audit log of the console's own node.
    pub audit_log_path: Option<PathBuf>,
    /// The ID of the console's own node. `None` in a standalone console.
    pub node_id: Option<i32>,
    /// The SQL engine. Without one, there is no SQL page.
    pub sql: Option<Arc<dyn SqlExecutor>>,
    /// The OIDC identity provider for logins. The brokers must accept its tokens.
    pub oidc: Option<Arc<OidcConfig>>,
    /// The URL at which browsers reach the console. If `None`, the URL is derived from each request.
    pub url: Option<String>,
    /// The Kafka Connect cluster to manage.
    pub connect: Option<Arc<ConnectWorkers>>,
    /// The name under which the cluster is served, at `/clusters/NAME`. If `None`, it is served at `/`.
    pub cluster_name: Option<String>,
}

impl Settings {
    /// Returns the path below which the cluster's pages and API are served, without a trailing slash.
    pub(crate) fn path_prefix(&self) -> String {
        self.cluster_name
            .as_ref()
            .map(|name| format!("/clusters/{name}"))
            .unwrap_or_default()
    }

    pub(crate) fn sql_executor(&self) -> Result<&dyn SqlExecutor, HttpError> {
        self.sql
            .as_deref()
            .ok_or_else(|| HttpError::new(501, "this console does not provide SQL"))
    }
}

/// One cluster that the console serves.
pub struct Cluster {
    /// The console's own connection to the cluster.
    pub connection: ClusterConnectionConfig,
    /// How the cluster's users log in.
    pub auth_config: AuthConfig,
    /// The console's settings for this cluster.
    pub settings: Settings,
}
