//! Kafka Connect: shows and manages connectors through the workers' REST API.
//!
//! Connect has no ACLs, and the workers see only the console's credentials. The console therefore authorizes each
//! request itself, with the user's permissions on the Kafka cluster: `DESCRIBE_CONFIGS` to view connectors, and
//! `ALTER_CONFIGS` to change them. It also records each change, because no broker sees it.

mod configs;
mod secrets;
mod status;
mod workers;

use crate::query::read_json_body;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use crate::{ConsoleService, UserContext};
use authorizer::{Operation, Resource};
use configs::{ConnectorConfig, plugin_definitions};
use http_server::Request;
use hyper::Method;
use schema_registry::AuthzDecision;
use serde_json::{Value, json};
use std::net::IpAddr;
pub use workers::ConnectWorkers;
use workers::path_segment;

/// Handles a request below `/api/connectors` or `/api/connector-plugins`.
pub(crate) async fn handle_request(
    service: &ConsoleService,
    ctx: &UserContext,
    path: &[&str],
    mut request: Request,
) -> HandlerResult {
    let is_read = request.method == "GET";
    let Some(workers) = service.settings.connect.as_deref() else {
        return match path {
            ["connectors"] if is_read => Ok(ok_json_response(
                &json!({"configured": false, "connectors": []}),
            )),
            _ => Err(HttpError::new(
                404,
                "Kafka Connect is not configured: set its URL with --console-connect",
            )),
        };
    };
    let permissions = ctx.admin.cluster_authorized_operations().await?;
    let can_alter = permissions.allow(Operation::AlterConfigs);
    if is_read {
        if !permissions.allow(Operation::DescribeConfigs) {
            return Err(not_authorized(ctx, "view", Operation::DescribeConfigs));
        }
        let mut response = read(service, workers, path).await?;
        response["can_alter"] = json!(can_alter && !service.settings.is_read_only);
        response["can_configure"] =
            json!(response["can_alter"] == true && service.settings.masks.is_empty());
        return Ok(ok_json_response(&response));
    }
    let body = read_json_body(&mut request).await?;
    let (name, action) = match path {
        [_, name, action] => (*name, *action),
        [_, name] => (*name, "delete"),
        _ => (body["name"].as_str().unwrap_or_default(), "create"),
    };
    let connector_path = format!("/connectors/{}", path_segment(name)?);
    audit(service, ctx, request.client_ip, (name, action), can_alter);
    if !can_alter {
        return Err(not_authorized(ctx, "change", Operation::AlterConfigs));
    }
    let (method, suffix) = match action {
        "create" | "config" | "validate" => {
            return configure(service, workers, (name, action), &body).await;
        }
        "pause" | "resume" => (Method::PUT, format!("/{action}")),
        "restart" => (Method::POST, restart_suffix(&body)?),
        "delete" => (Method::DELETE, String::new()),
        _ => {
            return Err(HttpError::new(
                404,
                "unknown endpoint: see /api/openapi.json",
            ));
        }
    };
    let config = ConnectorConfig::load(workers, name).await?;
    // The response is dropped, because that of a restart contains traces.
    config
        .send(
            workers,
            (method, &format!("{connector_path}{suffix}")),
            None,
        )
        .await?;
    Ok(ok_json_response(&json!({})))
}

fn not_authorized(ctx: &UserContext, verb: &str, operation: Operation) -> HttpError {
    // Brokers report a user's permissions on the cluster only if the user may describe it.
    let needed = format!(
        "that requires {} and {operation} on the Kafka cluster",
        Operation::Describe
    );
    HttpError::new(
        403,
        format!(
            "{} is not authorized to {verb} connectors: {needed}",
            ctx.user
        ),
    )
}

async fn read(
    service: &ConsoleService,
    workers: &ConnectWorkers,
    path: &[&str],
) -> Result<Value, HttpError> {
    match path {
        ["connectors"] => {
            Ok(json!({"configured": true, "connectors": status::list_connectors(workers).await?}))
        }
        ["connectors", name] => {
            status::describe_connector(workers, &service.settings.masks, name).await
        }
        [_, class] => {
            let missing = || {
                HttpError::new(
                    404,
                    format!("Kafka Connect cannot describe the plugin {class}"),
                )
            };
            let definitions = plugin_definitions(workers, class)
                .await?
                .ok_or_else(missing)?;
            let describe = |config: &Value| {
                let default = if config["type"] == "PASSWORD" {
                    &Value::Null
                } else {
                    &config["default_value"]
                };
                let (name, required, documentation) = (
                    &config["name"],
                    &config["required"],
                    &config["documentation"],
                );
                json!({"name": name, "required": required, "default": default, "documentation": documentation})
            };
            Ok(json!({"configs": definitions.iter().map(describe).collect::<Value>()}))
        }
        _ => Ok(json!({"plugins": workers.get("/connector-plugins").await?})),
    }
}

/// Creates a connector, replaces its config, or validates a config without applying it.
async fn configure(
    service: &ConsoleService,
    workers: &ConnectWorkers,
    (name, action): (&str, &str),
    body: &Value,
) -> HandlerResult {
    if !service.settings.masks.is_empty() {
        let message = "this console masks fields, so it cannot configure connectors, which could copy those fields";
        return Err(HttpError::new(403, message));
    }
    let stored = match ConnectorConfig::load(workers, name).await {
        Err(error) if error.status() == 404 && action != "config" => ConnectorConfig::default(),
        stored => stored?,
    };
    let config = ConnectorConfig::from_request(workers, name, body, &stored).await?;
    let (method, path, request) = match action {
        "validate" => return Ok(ok_json_response(&config.validate(workers, &stored).await?)),
        "create" => (
            Method::POST,
            "/connectors".to_owned(),
            json!({"name": name, "config": config.values}),
        ),
        _ => (
            Method::PUT,
            format!("/connectors/{}/config", path_segment(name)?),
            json!(config.values),
        ),
    };
    // The response is dropped, because it repeats the config with its secrets.
    config
        .send(workers, (method, &path), Some(&request))
        .await?;
    Ok(ok_json_response(&json!({})))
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
fn audit(
    service: &ConsoleService,
    ctx: &UserContext,
    client_ip: IpAddr,
    (name, action): (&str, &str),
    is_allowed: bool,
) {
    let api = match action {
        "create" => "CreateConnector",
        "config" => "AlterConnectorConfig",
        "validate" => "ValidateConnectorConfig",
        "pause" => "PauseConnector",
        "resume" => "ResumeConnector",
        "restart" => "RestartConnector",
        "delete" => "DeleteConnector",
        _ => "AlterConnector",
    };
    let (principal, cluster) = (
        &ctx.user.to_string(),
        service.settings.cluster_name.as_deref(),
    );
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
        });
    }
}
