//! Kafka Connect: shows and manages connectors through the workers' REST API.
//!
//! Connect has no ACLs, and the workers see only the console's credentials. The console therefore authorizes each
//! request itself, with the user's permissions on the Kafka cluster: `DESCRIBE_CONFIGS` to view connectors, and
//! `ALTER_CONFIGS` to change them. It also records each change, because no broker sees it.

mod configs;
mod secrets;
mod status;

use crate::caller::Caller;
use crate::connect_workers::{ConnectWorkers, path_segment};
use crate::query::JsonBody;
use crate::response::{HandlerResult, HttpError, ok_empty_response, ok_json_response};
use authorizer::{Operation, Resource};
use axum::extract::{FromRequestParts, Path};
use axum::http::request::Parts;
use client::AuthorizedOperations;
use configs::{ConnectorConfig, plugin_definitions};
use hyper::Method;
use schema_registry::AuthzDecision;
use serde::Serialize;
use serde_json::{Value, json};
use status::ConnectorView;
use std::sync::Arc;

/// The extractor for a request to Kafka Connect. Each handler starts with `authorize_view` or `authorize_change`.
pub(crate) struct ConnectRequest {
    caller: Caller,
    workers: Arc<ConnectWorkers>,
    /// The user's permissions on the Kafka cluster.
    permissions: AuthorizedOperations,
}

impl<S: Sync> FromRequestParts<S> for ConnectRequest {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<ConnectRequest, HttpError> {
        let Ok(caller) = Caller::from_request_parts(parts, state).await;
        ConnectRequest::new(caller).await
    }
}

/// A response, with the changes that the page may offer.
#[derive(Serialize)]
struct WithPermissions<T> {
    #[serde(flatten)]
    view: T,
    can_alter: bool,
    can_configure: bool,
}

#[derive(Serialize)]
struct ConnectorList {
    configured: bool,
    connectors: Vec<ConnectorView>,
}

#[derive(Serialize)]
struct PluginList {
    /// The worker's response, unchanged.
    plugins: Value,
}

#[derive(Serialize)]
struct PluginView<'a> {
    configs: Vec<DefinitionView<'a>>,
}

/// One config of a connector class, with the values that the worker reported.
#[derive(Serialize)]
struct DefinitionView<'a> {
    name: &'a Value,
    required: &'a Value,
    default: &'a Value,
    documentation: &'a Value,
}

/// Lists the connectors. Unlike the other endpoints, it succeeds if Kafka Connect is not configured.
pub(crate) async fn list_connectors(caller: Caller) -> HandlerResult {
    if caller.service.settings.connect.is_none() {
        return Ok(ok_json_response(&ConnectorList {
            configured: false,
            connectors: Vec::new(),
        }));
    }

    let request = ConnectRequest::new(caller).await?;
    request.authorize_view()?;

    let connectors = status::list_connectors(&request.workers).await?;
    request.view_response(ConnectorList {
        configured: true,
        connectors,
    })
}

impl ConnectRequest {
    pub(crate) async fn get_connector(self, Path(name): Path<String>) -> HandlerResult {
        self.authorize_view()?;

        let masks = &self.caller.service.settings.masks;
        self.view_response(status::describe_connector(&self.workers, masks, &name).await?)
    }

    pub(crate) async fn list_plugins(self) -> HandlerResult {
        self.authorize_view()?;

        let plugins = self.workers.get("/connector-plugins").await?;
        self.view_response(PluginList { plugins })
    }

    pub(crate) async fn get_plugin(self, Path(class): Path<String>) -> HandlerResult {
        self.authorize_view()?;

        let Some(definitions) = plugin_definitions(&self.workers, &class).await? else {
            let message = format!("Kafka Connect cannot describe the plugin {class}");
            return Err(HttpError::new(404, message));
        };

        let configs = definitions.iter().map(definition_view).collect();
        self.view_response(PluginView { configs })
    }

    pub(crate) async fn create(self, JsonBody(body): JsonBody) -> HandlerResult {
        let name = body["name"].as_str().unwrap_or_default();
        self.authorize_change(name, "CreateConnector")?;
        self.check_can_configure()?;

        let stored = self.stored_config_or_empty(name).await?;
        let config = ConnectorConfig::from_request(&self.workers, name, &body, &stored).await?;

        let request = json!({"name": name, "config": config.values});
        self.send(&config, (Method::POST, "/connectors"), Some(&request))
            .await
    }

    pub(crate) async fn set_config(
        self,
        Path(name): Path<String>,
        JsonBody(body): JsonBody,
    ) -> HandlerResult {
        let connector = self.authorize_change(&name, "AlterConnectorConfig")?;
        self.check_can_configure()?;

        let stored = ConnectorConfig::load(&self.workers, &name).await?;
        let config = ConnectorConfig::from_request(&self.workers, &name, &body, &stored).await?;

        let path = format!("{connector}/config");
        self.send(&config, (Method::PUT, &path), Some(&json!(config.values)))
            .await
    }

    pub(crate) async fn validate(
        self,
        Path(name): Path<String>,
        JsonBody(body): JsonBody,
    ) -> HandlerResult {
        self.authorize_change(&name, "ValidateConnectorConfig")?;
        self.check_can_configure()?;

        let stored = self.stored_config_or_empty(&name).await?;
        let config = ConnectorConfig::from_request(&self.workers, &name, &body, &stored).await?;

        Ok(ok_json_response(
            &config.validate(&self.workers, &stored).await?,
        ))
    }

    pub(crate) async fn pause(self, Path(name): Path<String>, _: JsonBody) -> HandlerResult {
        let connector = self.authorize_change(&name, "PauseConnector")?;

        let path = format!("{connector}/pause");
        self.send_command(&name, Method::PUT, &path).await
    }

    pub(crate) async fn resume(self, Path(name): Path<String>, _: JsonBody) -> HandlerResult {
        let connector = self.authorize_change(&name, "ResumeConnector")?;

        let path = format!("{connector}/resume");
        self.send_command(&name, Method::PUT, &path).await
    }

    pub(crate) async fn restart(
        self,
        Path(name): Path<String>,
        JsonBody(body): JsonBody,
    ) -> HandlerResult {
        let connector = self.authorize_change(&name, "RestartConnector")?;

        let path = connector + &restart_suffix(&body)?;
        self.send_command(&name, Method::POST, &path).await
    }

    pub(crate) async fn delete(self, Path(name): Path<String>, _: JsonBody) -> HandlerResult {
        let path = self.authorize_change(&name, "DeleteConnector")?;
        self.send_command(&name, Method::DELETE, &path).await
    }

    async fn new(caller: Caller) -> Result<ConnectRequest, HttpError> {
        let Some(workers) = caller.service.settings.connect.clone() else {
            let message = "Kafka Connect is not configured: set its URL with --console-connect";
            return Err(HttpError::new(404, message));
        };

        let permissions = caller.ctx.admin.cluster_authorized_operations().await?;
        Ok(ConnectRequest {
            caller,
            workers,
            permissions,
        })
    }

    fn authorize_view(&self) -> Result<(), HttpError> {
        if !self.permissions.allow(Operation::DescribeConfigs) {
            return Err(self.not_authorized("view", Operation::DescribeConfigs));
        }
        Ok(())
    }

    /// Authorizes and audits a change to the connector `name`, which the audit log calls `api`. Returns the connector's
    /// path on a worker.
    fn authorize_change(&self, name: &str, api: &'static str) -> Result<String, HttpError> {
        let path = format!("/connectors/{}", path_segment(name)?);

        let is_allowed = self.permissions.allow(Operation::AlterConfigs);
        audit(&self.caller, name, api, is_allowed);
        if !is_allowed {
            return Err(self.not_authorized("change", Operation::AlterConfigs));
        }

        Ok(path)
    }

    fn not_authorized(&self, verb: &str, operation: Operation) -> HttpError {
        // Brokers report a user's permissions on the cluster only if the user may describe it.
        let needed = format!(
            "that requires {} and {operation} on the Kafka cluster",
            Operation::Describe
        );
        let user = &self.caller.ctx.user;

        HttpError::new(
            403,
            format!("{user} is not authorized to {verb} connectors: {needed}"),
        )
    }

    fn check_can_configure(&self) -> Result<(), HttpError> {
        if !self.caller.service.settings.masks.is_empty() {
            let message = "this console masks fields, so it cannot configure connectors, which could copy those fields";
            return Err(HttpError::new(403, message));
        }
        Ok(())
    }

    /// Responds with `view`, and with the changes that the page may offer.
    fn view_response(&self, view: impl Serialize) -> HandlerResult {
        let settings = &self.caller.service.settings;
        let can_alter = self.permissions.allow(Operation::AlterConfigs) && !settings.is_read_only;
        let can_configure = can_alter && settings.masks.is_empty();

        Ok(ok_json_response(&WithPermissions {
            view,
            can_alter,
            can_configure,
        }))
    }

    async fn stored_config_or_empty(&self, name: &str) -> Result<ConnectorConfig, HttpError> {
        match ConnectorConfig::load(&self.workers, name).await {
            Err(error) if error.status() == 404 => Ok(ConnectorConfig::default()),
            stored => stored,
        }
    }

    /// Sends a request without a body for the existing connector `name`.
    async fn send_command(&self, name: &str, method: Method, path: &str) -> HandlerResult {
        let config = ConnectorConfig::load(&self.workers, name).await?;
        self.send(&config, (method, path), None).await
    }

    async fn send(
        &self,
        config: &ConnectorConfig,
        target: (Method, &str),
        body: Option<&Value>,
    ) -> HandlerResult {
        // The worker's response is dropped, because it can contain secrets and traces.
        config.send(&self.workers, target, body).await?;
        Ok(ok_empty_response())
    }
}

/// Describes one config of a connector class, without the default of a password.
fn definition_view(config: &Value) -> DefinitionView<'_> {
    let default = if config["type"] == "PASSWORD" {
        &Value::Null
    } else {
        &config["default_value"]
    };

    DefinitionView {
        name: &config["name"],
        required: &config["required"],
        default,
        documentation: &config["documentation"],
    }
}

/// Returns the part of a restart request's path that follows the connector's name (KIP-745).
fn restart_suffix(body: &Value) -> Result<String, HttpError> {
    match (&body["task"], &body["only_failed"]) {
        (Value::Number(task), Value::Null) if task.is_u64() => Ok(format!("/tasks/{task}/restart")),
        (Value::Null, Value::Null) => Ok("/restart?includeTasks=true".to_owned()),
        (Value::Null, Value::Bool(only_failed)) => Ok(format!(
            "/restart?includeTasks=true&onlyFailed={only_failed}"
        )),
        _ => Err(HttpError::bad_request(
            "pass either a task ID in `task`, or a boolean in `only_failed`",
        )),
    }
}

/// Logs the authorization decision for a change, and reports it to the node's audit log if there is one.
fn audit(caller: &Caller, name: &str, api: &'static str, is_allowed: bool) {
    let service = &caller.service;
    let client_ip = caller.client_ip;
    let principal = &caller.ctx.user.to_string();
    let cluster = service.settings.cluster_name.as_deref();

    tracing::info!(principal, %client_ip, cluster, connector = name, api, allowed = is_allowed, "connector change requested");
    if let Some(audit) = &service.audit_callback {
        let resource = Resource {
            name: &format!("connectors/{name}"),
            ..Resource::CLUSTER
        };
        audit(&AuthzDecision {
            api,
            principal,
            client_ip,
            operation: Operation::AlterConfigs,
            resource,
            is_allowed,
            reason: "decided by the ACLs on the cluster",
        });
    }
}
