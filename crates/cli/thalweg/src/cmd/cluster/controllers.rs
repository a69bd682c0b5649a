//! `thalweg cluster add-controller` and `remove-controller`: change the voters of the metadata quorum (KIP-853).

use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure};
use client::{Admin, ControllerEndpoint, QuorumReplica};
use serde_json::json;

/// Promotes a controller to a voter. It must already be running and replicating the metadata log.
pub(super) async fn add_controller(
    admin: &Admin,
    node: i32,
    at: Option<&str>,
    format: OutputFormat,
) -> Result<(), Failure> {
    let quorum = admin.describe_quorum().await?;
    if quorum.voters.iter().any(|voter| voter.node_id == node) {
        return Err(Failure::msg(format!(
            "controller {node} is already a voter"
        )));
    }
    let found = quorum
        .observers
        .iter()
        .find(|observer| observer.node_id == node);
    let Some(controller) = found else {
        return Err(Failure::msg(format!(
            "node {node} is not replicating the metadata log: format it with --no-initial-controllers, set \
             controller.quorum.bootstrap.servers in its config file, and start it"
        )));
    };
    let mut endpoints = quorum.controllers.get(&node).cloned().unwrap_or_default();
    if let Some(at) = at {
        let leader = quorum
            .controllers
            .get(&quorum.leader_id)
            .and_then(|endpoints| endpoints.first());
        let listener = leader
            .map_or("CONTROLLER", |endpoint| endpoint.listener.as_str())
            .to_owned();
        let (host, port) = parse_host_port(at)?;
        endpoints = vec![ControllerEndpoint {
            listener,
            host,
            port,
        }];
    }
    if endpoints.is_empty() {
        // The endpoint can be unknown because Apache Kafka's controllers report endpoints only for nodes that are
        // already voters.
        return Err(Failure::msg(format!(
            "the controller endpoint of node {node} is unknown: use --at with the HOST:PORT of its controller listener"
        )));
    }
    admin.add_controller(controller, &endpoints).await?;
    print_voter_change(controller, "is now a voter", format)
}

/// Removes a voter from the quorum. If it is running, it keeps replicating the metadata log.
pub(super) async fn remove_controller(
    admin: &Admin,
    node: i32,
    format: OutputFormat,
) -> Result<(), Failure> {
    let quorum = admin.describe_quorum().await?;
    let Some(controller) = quorum.voters.iter().find(|voter| voter.node_id == node) else {
        let ids: Vec<String> = quorum
            .voters
            .iter()
            .map(|voter| voter.node_id.to_string())
            .collect();
        return Err(Failure::msg(format!(
            "node {node} is not a voter; the voters are {}",
            ids.join(", ")
        )));
    };
    admin.remove_controller(controller).await?;
    print_voter_change(controller, "is no longer a voter", format)
}

fn print_voter_change(
    controller: &QuorumReplica,
    action: &str,
    format: OutputFormat,
) -> Result<(), Failure> {
    let (node, directory) = (controller.node_id, controller.directory_id.to_string());
    match format {
        OutputFormat::Json => output::print_json_line(
            &json!({"controller": node, "directory_id": directory, "outcome": action}),
        ),
        OutputFormat::Text => output::print_line(format_args!("controller {node} {action}")),
    }
}

fn parse_host_port(text: &str) -> Result<(String, u16), Failure> {
    let parsed = text
        .rsplit_once(':')
        .and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parsed.ok_or_else(|| {
        Failure::msg(format!("expected HOST:PORT, got `{}`", text.escape_debug()))
    })?;
    Ok((
        host.trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned(),
        port,
    ))
}
