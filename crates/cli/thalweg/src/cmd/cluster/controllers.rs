//! `thalweg cluster add-controller` and `remove-controller`: change the voters of the metadata quorum (KIP-853).

use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure};
use client::{Admin, ControllerEndpoint, QuorumDescription, QuorumReplica};
use serde_json::json;

/// Promotes a controller to a voter. It must already be running and replicating the metadata log.
pub(super) async fn add_controller(
    admin: &Admin,
    node: i32,
    address: Option<&str>,
    format: OutputFormat,
) -> Result<(), Failure> {
    let quorum = admin.describe_quorum().await?;
    if quorum.voters.iter().any(|voter| voter.node_id == node) {
        return Err(Failure::msg(format!(
            "controller {node} is already a voter"
        )));
    }

    let observer = quorum
        .observers
        .iter()
        .find(|observer| observer.node_id == node);
    let Some(controller) = observer else {
        return Err(Failure::msg(format!(
            "node {node} is not replicating the metadata log: format it with --no-initial-controllers, set \
             controller.quorum.bootstrap.servers in its config file, and start it"
        )));
    };

    let endpoints = match address {
        Some(address) => vec![endpoint_at(address, &quorum)?],
        None => quorum.controllers.get(&node).cloned().unwrap_or_default(),
    };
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

/// Returns a controller endpoint at the `HOST:PORT` in `address`, with the listener name that the leader uses.
fn endpoint_at(address: &str, quorum: &QuorumDescription) -> Result<ControllerEndpoint, Failure> {
    let leader = quorum
        .controllers
        .get(&quorum.leader_id)
        .and_then(|endpoints| endpoints.first());
    let listener = leader
        .map_or("CONTROLLER", |endpoint| endpoint.listener.as_str())
        .to_owned();

    let (host, port) = parse_host_port(address)?;
    Ok(ControllerEndpoint {
        listener,
        host,
        port,
    })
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
    let node = controller.node_id;
    let directory = controller.directory_id.to_string();

    match format {
        OutputFormat::Json => output::print_json_line(
            &json!({"controller": node, "directory_id": directory, "outcome": action}),
        ),
        OutputFormat::Text => output::print_line(format_args!("controller {node} {action}")),
    }
}

fn parse_host_port(text: &str) -> Result<(String, u16), Failure> {
    let invalid = || Failure::msg(format!("expected HOST:PORT, got `{}`", text.escape_debug()));
    let (host, port) = text.rsplit_once(':').ok_or_else(invalid)?;
    let port = port.parse().map_err(|_| invalid())?;

    let host = host.trim_start_matches('[').trim_end_matches(']');
    Ok((host.to_owned(), port))
}
