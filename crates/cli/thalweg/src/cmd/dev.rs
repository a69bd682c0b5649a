//! `thalweg dev`: runs a local cluster with its services, for development and tests.

mod control;
mod operations;
mod sample_data;
mod services;

use crate::cmd::local_cluster::{
    DataDir, LocalCluster, NODES_MAX, NodeSpec, RESERVED_CONFIGS, ReservedPort,
};
use clap::Args;
use cli_common::examples;
use cli_common::options::{OutputFormat, parse_name_value};
use cli_common::output::{Failure, print_json_line, print_line};
use cli_common::runtime::block_on;
use cli_common::shell_command::current_exe_command;
use cli_common::signals::ShutdownSignals;
use config::Properties;
use serde_json::{Value, json};
use services::{ENDPOINTS, Service, Services};
use std::path::{Path, PathBuf};
use tokio::time::Duration;

/// The port to which clients and commands connect by default.
const DEFAULT_PORT: u16 = 9092;
/// The interval between checks of whether a node has exited.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Configs that spare a small cluster the delays that protect a large one.
const DEFAULT_CONFIGS: [(&str, &str); 8] = [
    ("group.initial.rebalance.delay.ms", "0"),
    ("group.streams.initial.rebalance.delay.ms", "0"),
    ("group.consumer.assignment.interval.ms", "0"),
    ("group.share.assignment.interval.ms", "0"),
    ("group.streams.assignment.interval.ms", "0"),
    ("offsets.topic.num.partitions", "3"),
    ("share.coordinator.state.topic.num.partitions", "3"),
    ("transaction.state.log.num.partitions", "3"),
];
/// Configs with which nodes that never wait for a disk sync find each other sooner.
const TEMPORARY_CONFIGS: [(&str, &str); 2] = [
    ("broker.heartbeat.interval.ms", "2"),
    ("controller.quorum.election.backoff.max.ms", "12"),
];
/// The configs that are set to the number of nodes, or to 3 if there are more.
const REPLICATION_FACTOR_CONFIGS: [&str; 4] = [
    "default.replication.factor",
    "offsets.topic.replication.factor",
    "share.coordinator.state.topic.replication.factor",
    "transaction.state.log.replication.factor",
];

#[derive(Args)]
#[command(after_help = examples!(
    "thalweg dev",
    "thalweg dev --nodes 3 --sample-data --temporary",
    "thalweg dev --data my-cluster --services console,schema-registry --set num.partitions=6",
    "thalweg dev --temporary --free-ports --services none --output json",
))]
pub(crate) struct DevArgs {
    /// Number of nodes, from 1 to 9; with 3 or more, the cluster survives the loss of one
    #[arg(long, short, default_value_t = 1)]
    nodes: usize,
    /// Create example topics with records, a schema and a consumer group, unless they exist
    #[arg(long)]
    sample_data: bool,
    /// Directory for the nodes' data and logs
    #[arg(long, short, value_name = "DIR", default_value = "thalweg-dev")]
    data: PathBuf,
    /// Store data in a temporary directory that is never synced to disk and is deleted on exit
    #[arg(long, short, conflicts_with = "data")]
    temporary: bool,
    /// Kafka port of the first node; the other nodes use the ports after it
    #[arg(long, short, default_value_t = DEFAULT_PORT, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    port: u16,
    /// Use free ports for the nodes and services, so that several clusters can run at once
    #[arg(long, conflicts_with = "port")]
    free_ports: bool,
    /// Services to run, separated by commas [default: all that are installed]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "NAME")]
    services: Option<Vec<Service>>,
    /// Set a config on every node; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_name_value)]
    set: Vec<(String, String)>,
    /// Format of the addresses; json prints one line when the cluster is ready
    #[arg(long, short, value_enum, default_value_t = OutputFormat::Text)]
    output: OutputFormat,
    /// Read commands such as kill_node from standard input as JSON lines, and exit when it closes. Implies --output
    /// json. The guide describes the commands under "Testing and CI"
    #[arg(long, conflicts_with = "output")]
    control: bool,
}

pub(crate) fn run(args: &DevArgs) -> Result<(), Failure> {
    let mut is_ready = false;
    match block_on(run_cluster(args, &mut is_ready)) {
        Err(Failure::Message(message)) if args.control && !is_ready => {
            print_json_line(&json!({"error": message}))?;
            Err(Failure::Message(message))
        }
        outcome => outcome,
    }
}

/// Runs the cluster until a shutdown signal arrives. Sets `is_ready` once the addresses are printed.
async fn run_cluster(args: &DevArgs, is_ready: &mut bool) -> Result<(), Failure> {
    let mut signals = ShutdownSignals::new()?;
    check_args(args)?;

    let ports = reserve_node_ports(args)?;
    // Under `--control`, nodes are killed, and the schema registry must not go down with one of them.
    let mut services = Services::reserve(args.services.as_deref(), args.free_ports, args.control)?;

    let explicit_dir = if args.temporary {
        None
    } else {
        Some(args.data.as_path())
    };
    let data = DataDir::new(explicit_dir, "dev")?;
    let specs = node_specs(args, ports, &mut services);
    let mut cluster = LocalCluster::prepare(&data.path, specs, args.temporary)?;

    let serve = async {
        start_cluster(args, &mut cluster, &mut services, &data.path).await?;
        *is_ready = true;

        if args.control {
            control::serve(&mut cluster).await
        } else {
            report_exits(&mut cluster).await
        }
    };
    let outcome = tokio::select! {
        outcome = serve => outcome,
        () = signals.next() => Ok(()),
    };

    services.stop();
    // Dropping the cluster kills its nodes, which is enough for data that is about to be deleted.
    if args.temporary {
        return outcome;
    }
    tokio::select! {
        stopped = cluster.stop() => outcome.and(stopped),
        () = signals.next() => Err(Failure::msg("killed the nodes on a second signal; the next start recovers them")),
    }
}

/// Starts the nodes, waits for them and the services, creates the sample data, and prints the addresses.
async fn start_cluster(
    args: &DevArgs,
    cluster: &mut LocalCluster,
    services: &mut Services,
    data: &Path,
) -> Result<(), Failure> {
    cluster.start().await?;
    operations::wait_for_brokers(cluster).await?;
    services.wait_until_ready(cluster).await?;
    if args.sample_data {
        sample_data::create(&cluster.bootstrap()).await?;
    }

    if args.control || args.output == OutputFormat::Json {
        print_json_line(&describe(cluster, services, data))
    } else {
        print_summary(args, cluster, services, data)
    }
}

/// Returns a node for each of `ports`. The first one also runs the `services`.
fn node_specs(args: &DevArgs, ports: Vec<ReservedPort>, services: &mut Services) -> Vec<NodeSpec> {
    let mut specs: Vec<NodeSpec> = ports
        .into_iter()
        .map(|port| NodeSpec {
            port,
            configs: node_configs(args),
        })
        .collect();
    services.configure(&mut specs[0].configs);
    specs
}

fn check_args(args: &DevArgs) -> Result<(), Failure> {
    if !(1..=NODES_MAX).contains(&args.nodes) {
        return Err(Failure::msg(format!(
            "cannot start {} nodes: specify a number from 1 to {NODES_MAX}",
            args.nodes
        )));
    }

    for (name, _) in &args.set {
        if is_reserved_config(name) {
            return Err(Failure::msg(format!(
                "cannot set {name}: `thalweg dev` chooses the IDs, addresses and directories. Use --port, --services \
                 or --data, or run `thalweg server`"
            )));
        }
    }
    Ok(())
}

fn is_reserved_config(name: &str) -> bool {
    let is_service_address = ENDPOINTS.iter().any(|endpoint| endpoint.config == name);
    RESERVED_CONFIGS.contains(&name) || is_service_address || name == "metadata.log.dir"
}

/// Reserves the nodes' Kafka ports. A busy port is an error rather than a reason to pick another one, because clients
/// would then talk to whatever listens there.
fn reserve_node_ports(args: &DevArgs) -> Result<Vec<ReservedPort>, Failure> {
    let reserve = |port: u16| {
        if args.free_ports {
            return ReservedPort::any();
        }
        ReservedPort::new(port).map_err(|error| {
            Failure::msg(format!(
                "cannot listen on 127.0.0.1:{port}: {error}. Stop the process that uses the port, or pass --port or \
                 --free-ports"
            ))
        })
    };
    (args.port..).take(args.nodes).map(reserve).collect()
}

fn node_configs(args: &DevArgs) -> Properties {
    let mut configs = Properties::default();
    for (name, value) in DEFAULT_CONFIGS {
        configs.set(name, value);
    }
    if args.temporary {
        for (name, value) in TEMPORARY_CONFIGS {
            configs.set(name, value);
        }
    }
    for name in REPLICATION_FACTOR_CONFIGS {
        configs.set(name, args.nodes.min(3).to_string());
    }

    for (name, value) in &args.set {
        configs.set(name, value);
    }
    configs
}

/// Reports each node that exits. Fails when none is left.
async fn report_exits(cluster: &mut LocalCluster) -> Result<(), Failure> {
    loop {
        tokio::time::sleep(EXIT_CHECK_INTERVAL).await;
        let exits = cluster.take_exits()?;
        if cluster.running_nodes().next().is_none() {
            return Err(Failure::msg(exits.join("; ")));
        }

        for exit in exits {
            eprintln!("thalweg: {exit}");
        }
    }
}

/// Returns the JSON description of a cluster that is ready. The URL of a service that does not run is null.
fn describe(cluster: &LocalCluster, services: &Services, data: &Path) -> Value {
    let nodes = cluster.nodes().iter();
    let nodes = nodes.map(
        |node| json!({"id": node.id, "address": node.address().to_string(), "pid": node.pid()}),
    );

    let mut description =
        json!({"bootstrap_servers": cluster.bootstrap(), "nodes": nodes.collect::<Value>()});
    for endpoint in &ENDPOINTS {
        description[endpoint.json_key] = services.url(endpoint).into();
    }
    description["data_dir"] = data.display().to_string().into();
    description
}

fn print_summary(
    args: &DevArgs,
    cluster: &LocalCluster,
    services: &Services,
    data: &Path,
) -> Result<(), Failure> {
    let print_row = |label: &str, text: &str| print_line(format_args!("{label:<16} {text}"));

    print_row("Kafka", &cluster.bootstrap())?;
    for endpoint in &ENDPOINTS {
        if let Some(summary) = services.summary(endpoint) {
            print_row(endpoint.label, &summary)?;
        }
    }

    let first = &cluster.nodes()[0];
    let note = if args.temporary {
        " (deleted on exit)"
    } else {
        ""
    };
    print_row("Data", &format!("{}{note}", data.display()))?;
    print_row("Log", &first.log_file().display().to_string())?;

    print_suggestions(args, first.address())?;
    print_line(format_args!(
        "Press Ctrl-C to stop.\nready {}",
        first.address()
    ))
}

/// Prints commands to try on the node at `address`.
fn print_suggestions(args: &DevArgs, address: std::net::SocketAddr) -> Result<(), Failure> {
    let thalweg = current_exe_command();
    let bootstrap = if address.port() == DEFAULT_PORT {
        String::new()
    } else {
        format!(" -b {address}")
    };

    print_line("\nTry this in another terminal:")?;
    if args.sample_data {
        print_line(format_args!(
            "  {thalweg} consume {} --count 5{bootstrap}",
            sample_data::ORDERS_TOPIC
        ))?;
        print_line(format_args!(
            "  {thalweg} group describe {}{bootstrap}",
            sample_data::GROUP
        ))
    } else {
        print_line(format_args!(
            "  echo hello | {thalweg} produce greetings{bootstrap}"
        ))?;
        print_line(format_args!("  {thalweg} consume greetings{bootstrap}"))
    }
}
