//! `thalweg demo`: an end-to-end demonstration whose report fits on one screen.
//!
//! It produces and verifies a million ride events for a surge pricing service, and kills a node along the way. It then
//! demonstrates a consumer group rebalance and transactional money transfers.

mod accounts;
mod group;
mod nodes;
mod rides;
mod tiered;

use super::local_cluster::{DataDir, LocalCluster};
use super::server::child_processes::start_demo_console;
use clap::Args;
use cli_common::options::{LogOptions, parse_name_value};
use cli_common::output::{Failure, format_bytes, format_thousands, print_line};
use cli_common::runtime::block_on;
use cli_common::shell_command;
use cli_common::time::now_ms;
use config::Properties;
use indicatif::{ProgressBar, ProgressStyle};
use nodes::{NodeKillReport, run_on_thread};
use rides::{DemoPlan, RidesReport};
use rustix::process::Signal;
use server::Node;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};

/// Default bootstrap address of the CLI commands.
const DEFAULT_ADDRESS: &str = "127.0.0.1:9092";
const INTERRUPTED_MESSAGE: &str = "stopped by a signal before every record was checked";

#[derive(Args)]
pub(crate) struct DemoArgs {
    /// Number of events
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    records: u64,
    /// Number of producers, each with its own thread and connection
    #[arg(long, default_value_t = 2, value_parser = thread_count_parser())]
    producers: u64,
    /// Number of consumers
    #[arg(long, default_value_t = 2, value_parser = thread_count_parser())]
    consumers: u64,
    /// Number of partitions
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(i32).range(1..))]
    partitions: i32,
    /// The topic
    #[arg(long, default_value = "rides")]
    topic: String,
    /// Number of node processes; with three or more, one is killed halfway [default: 3, or 1 with --listen]
    #[arg(long, value_parser = nodes_max(), conflicts_with_all = ["listen", "bootstrap"])]
    nodes: Option<i32>,
    /// Run the surge pricing demo: a streams application computes prices from ride requests and driver locations
    #[arg(long, conflicts_with_all = ["records", "producers", "consumers", "partitions", "topic", "nodes"])]
    surge: bool,
    /// Run the surge pricing demo in SQL, showing statements and prices
    #[arg(long, conflicts_with_all = ["surge", "tiered", "records", "producers", "consumers", "partitions", "topic", "nodes"])]
    sql: bool,
    /// Run the tiered storage demo: most events are stored in and read from a directory that stands in for S3
    #[arg(long, conflicts_with_all = ["surge", "nodes", "bootstrap"])]
    tiered: bool,
    /// Exit after verifying the events instead of keeping the cluster running
    #[arg(long)]
    once: bool,
    /// Run a single node that listens on this address; port 0 picks a free port [default: 127.0.0.1:9092, or a free
    /// port with --once]
    #[arg(long, short, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Set a config of the node started with --listen; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_name_value, requires = "listen")]
    set: Vec<(String, String)>,
    /// Data directory [default: a temporary directory, deleted on exit]
    #[arg(long, short, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Use this cluster instead of starting a node
    #[arg(long, short, value_name = "HOST:PORT", conflicts_with_all = ["listen", "data"])]
    bootstrap: Option<String>,
    #[command(flatten)]
    log: LogOptions,
}

fn nodes_max() -> clap::builder::RangedI64ValueParser<i32> {
    clap::value_parser!(i32).range(1..=9)
}

fn thread_count_parser() -> clap::builder::RangedU64ValueParser {
    clap::value_parser!(u64).range(1..=64)
}

pub(crate) fn run(command: &DemoArgs) -> Result<(), Failure> {
    if command.surge || command.sql {
        command.log.init("warn".parse().map_err(Failure::msg)?);
        return run_surge(command);
    }
    if let Some(bootstrap) = &command.bootstrap {
        return print_results(&run_scenarios(&build_demo_plan(command, bootstrap))?, None);
    }

    // Log only warnings so that the output fits on one screen.
    command.log.init("warn".parse().map_err(Failure::msg)?);
    let data = DataDir::new(command.data.as_deref(), "demo")?;
    if command.tiered {
        return run_tiered(command, &data.path);
    }

    let default_node_count = if command.listen.is_some() { 1 } else { 3 };
    match command.nodes.unwrap_or(default_node_count) {
        1 => run_single_node(command, &data.path),
        2 => Err(Failure::msg(
            "a two-node cluster cannot survive a node failure: use one node, or three or more",
        )),
        count => run_multi_node(command, count, &data.path),
    }
}

fn run_single_node(command: &DemoArgs, data: &Path) -> Result<(), Failure> {
    let node = start_node(command, data)?;
    let bootstrap = node.bound_addr().to_string();
    print_line(format_args!("a node is running at {bootstrap}\n"))?;

    let plan = build_demo_plan(command, &bootstrap);
    let outcome = run_until_interrupted(&node, move || run_scenarios(&plan))
        .and_then(|results| print_results(&results, None));
    if outcome.is_err() || command.once {
        let stopped = shut_down(node);
        return outcome.and(stopped);
    }

    let (console, url) = start_demo_console(&bootstrap)?;
    print_next_steps(&command.topic, &bootstrap, &url)?;
    super::server::serve(node, || drop(console))
}

/// Runs `work` on its own thread. Fails if a shutdown signal arrives first.
fn run_until_interrupted<T: Send + 'static>(
    node: &Node,
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let job = async {
        run_on_thread("demo", work)?
            .await
            .map_err(nodes::internal_error)?
    };

    match super::server::run_until_signal(|| super::server::log_state(node), job)? {
        Some(outcome) => outcome,
        None => Err(Failure::msg(INTERRUPTED_MESSAGE)),
    }
}

fn shut_down(node: Node) -> Result<(), Failure> {
    node.shutdown()
        .map_err(|error| Failure::msg(format!("the node did not stop cleanly: {error}")))
}

/// Returns the option that a suggested command needs to reach `bootstrap`, with a leading space.
fn bootstrap_option(bootstrap: &str) -> String {
    if bootstrap == DEFAULT_ADDRESS {
        String::new()
    } else {
        format!(" -b {bootstrap}")
    }
}

/// Runs the demo on a node with tiered storage, which keeps only the newest records on local disk.
fn run_tiered(command: &DemoArgs, data: &Path) -> Result<(), Failure> {
    let store = data.join("store");
    let node = start_node_with(command, &data.join("node"), |properties| {
        tiered::set_store(properties, &store)
    })?;
    let bootstrap = node.bound_addr().to_string();
    print_line(format_args!(
        "a node with tiered storage is running at {bootstrap}\n"
    ))?;

    let plan = DemoPlan {
        configs: tiered::TIERED_TOPIC_CONFIGS,
        ..build_demo_plan(command, &bootstrap)
    };
    let outcome = run_until_interrupted(&node, move || tiered::run(&plan, &store));
    if outcome.is_err() || command.once {
        let stopped = shut_down(node);
        return outcome.and(stopped);
    }

    print_tiered_next_steps(&command.topic, &bootstrap)?;
    super::server::serve(node, || {})
}

/// Prints commands to try on the tiered node at `bootstrap`.
fn print_tiered_next_steps(topic: &str, bootstrap: &str) -> Result<(), Failure> {
    let thalweg = shell_command::current_exe_command();
    let topic = shell_command::shell_quote(topic);
    let bootstrap = bootstrap_option(bootstrap);

    print_line("\nThe node is still running. Try one of these in another terminal:")?;
    print_line(format_args!(
        "  {thalweg} topic describe {topic}{bootstrap}"
    ))?;
    print_line(format_args!(
        "  {thalweg} consume {topic} --count 5 --print-key{bootstrap}"
    ))?;
    print_line("Press Ctrl-C to stop.")
}

/// Runs the surge pricing demo on a new node or an existing cluster.
fn run_surge(command: &DemoArgs) -> Result<(), Failure> {
    let executable = cli_common::sql::executable_path()?;
    let data = DataDir::new(command.data.as_deref(), "demo")?;
    // Keep the streams state outside the node's log directory, which must contain only topic data.
    let log_dir = data.path.join("node");
    let state_dir = data.path.join("streams");

    let (node, bootstrap) = match &command.bootstrap {
        Some(bootstrap) => (None, bootstrap.clone()),
        None => {
            let node = start_node(command, &log_dir)?;
            let bootstrap = node.bound_addr().to_string();
            (Some(node), bootstrap)
        }
    };
    print_line(format_args!(
        "computing prices from the topics at {bootstrap}; press Ctrl-C to stop\n"
    ))?;

    let mut application = surge_command(command, &executable, &bootstrap, &state_dir);
    let log_status = || node.iter().for_each(super::server::log_state);
    let job = run_surge_application(&mut application, &executable);
    let outcome = match super::server::run_until_signal(log_status, job) {
        Ok(Some(outcome)) => outcome,
        Ok(None) => Ok(()),
        Err(failure) => Err(failure),
    };

    let stopped = node.map_or(Ok(()), shut_down);
    outcome.and(stopped)
}

/// Builds the command that runs the surge pricing application. Dropping its child process kills it.
fn surge_command(
    command: &DemoArgs,
    executable: &Path,
    bootstrap: &str,
    state_dir: &Path,
) -> tokio::process::Command {
    let mut application = tokio::process::Command::new(executable);
    application
        .arg("surge-demo")
        .arg(bootstrap)
        .arg(state_dir)
        .kill_on_drop(true);

    if command.sql {
        application.arg("--sql");
    }
    if command.once {
        application.arg("--once");
    }
    application
}

/// Runs the application until it exits. Ctrl-C does not count as a failure.
async fn run_surge_application(
    application: &mut tokio::process::Command,
    executable: &Path,
) -> Result<(), Failure> {
    match application.status().await {
        Ok(status) if status.success() || status.signal() == Some(Signal::INT.as_raw()) => Ok(()),
        Ok(status) => Err(Failure::msg(format!(
            "the surge application failed ({status})"
        ))),
        Err(error) => Err(Failure::msg(format!(
            "cannot run {}: {error}",
            executable.display()
        ))),
    }
}

/// Runs the demo on several nodes, one of which is killed.
fn run_multi_node(command: &DemoArgs, count: i32, data: &Path) -> Result<(), Failure> {
    let mut cluster = nodes::start(count, data, !command.once)?;
    let outcome = run_on_cluster(command, &mut cluster);
    outcome.and(block_on(cluster.stop()))
}

/// Runs the scenarios on `cluster` while one node is killed, and prints the results. Without `--once`, then serves a
/// console until a shutdown signal arrives.
fn run_on_cluster(command: &DemoArgs, cluster: &mut LocalCluster) -> Result<(), Failure> {
    let node_count = cluster.nodes().len();
    let bootstrap = cluster.bootstrap();
    print_line(format_args!(
        "{node_count} nodes are running at {bootstrap}\n"
    ))?;

    let plan = DemoPlan {
        replicas: 3,
        ..build_demo_plan(command, &bootstrap)
    };
    let log_status = || tracing::info!("the demo nodes are running, each in its own process");
    let job = async {
        let (rides, killed) = nodes::run_with_node_kill(cluster, &plan).await?;
        let thread = run_on_thread("demo", move || run_scenarios_after_rides(&plan, rides))?;
        let results = thread.await.map_err(nodes::internal_error)??;
        Ok::<_, Failure>((results, killed))
    };
    let Some(outcome) = super::server::run_until_signal(log_status, job)? else {
        return Err(Failure::msg(INTERRUPTED_MESSAGE));
    };
    let (results, killed) = outcome?;

    print_results(&results, Some(&killed))?;
    if command.once {
        return Ok(());
    }

    let first_address = bootstrap.split(',').next().unwrap_or(&bootstrap);
    let (_console, url) = start_demo_console(&bootstrap)?;
    print_next_steps(&command.topic, first_address, &url)?;
    super::server::run_until_signal(log_status, std::future::pending::<()>())?;
    Ok(())
}

/// The results of the demo.
struct DemoResults {
    rides_report: RidesReport,
    /// Key and value of a sample event.
    event: (String, String),
    group: group::RebalanceReport,
    accounts_report: accounts::TransferReport,
}

fn run_scenarios(plan: &DemoPlan) -> Result<DemoResults, Failure> {
    run_scenarios_after_rides(plan, rides::run(plan)?)
}

fn run_scenarios_after_rides(
    plan: &DemoPlan,
    rides_report: RidesReport,
) -> Result<DemoResults, Failure> {
    plan.progress.set_message("rebalancing a group");
    let group = group::run(plan)?;

    plan.progress.set_message("running transactions");
    let accounts_report = accounts::run(plan)?;

    plan.progress.finish_and_clear();
    Ok(DemoResults {
        rides_report,
        event: plan.first_event(),
        group,
        accounts_report,
    })
}

fn print_next_steps(topic: &str, bootstrap: &str, console_url: &str) -> Result<(), Failure> {
    print_line(format_args!(
        "\nThe cluster is still running. Web console: {console_url}"
    ))?;
    print_line("Or try one of these in another terminal:")?;

    let thalweg = shell_command::current_exe_command();
    let topic = shell_command::shell_quote(topic);
    let bootstrap = bootstrap_option(bootstrap);
    print_line(format_args!(
        "  {thalweg} group describe {topic}-pricing --why{bootstrap}"
    ))?;
    print_line(format_args!(
        "  {thalweg} consume {topic} --count 5 --print-key{bootstrap}"
    ))?;
    print_line(format_args!(
        "  echo hello | {thalweg} produce greetings{bootstrap}"
    ))?;

    print_line("Press Ctrl-C to stop.")
}

fn start_node(command: &DemoArgs, data: &Path) -> Result<Node, Failure> {
    start_node_with(command, data, |_| {})
}

/// Formats `data` if it is empty, and starts a single node in it. `set` adds configs, which `--set` overrides.
fn start_node_with(
    command: &DemoArgs,
    data: &Path,
    set: impl FnOnce(&mut Properties),
) -> Result<Node, Failure> {
    let mut properties = super::server::single_node_config();
    if let Some(listen) = &command.listen {
        super::server::set_listen(&mut properties, listen)?;
    } else if command.once {
        // With `--once`, nobody connects afterward, so any free port will do.
        super::server::set_listen(&mut properties, "127.0.0.1:0")?;
    }
    super::server::set_data(&mut properties, data);

    set(&mut properties);
    for (name, value) in &command.set {
        properties.set(name.as_str(), value.as_str());
    }

    let config = super::storage::check_config(&properties, "the demo", |warning| {
        tracing::warn!("{warning}")
    })?;
    super::storage::format_empty(&config)?;
    super::server::start_node(config, partition_log::RealDisk::new())
}

fn build_demo_plan(command: &DemoArgs, bootstrap: &str) -> DemoPlan {
    DemoPlan {
        bootstrap: bootstrap.to_owned(),
        topic: command.topic.clone(),
        partitions: command.partitions,
        records: command.records,
        producers: command.producers as usize,
        consumer_count: command.consumers as usize,
        start_ms: now_ms().unsigned_abs(),
        replicas: 1,
        configs: &[],
        progress: progress_bar(command.records),
    }
}

/// Creates the progress bar for sent events. It is drawn only if standard error is a terminal.
fn progress_bar(records: u64) -> ProgressBar {
    let style = ProgressStyle::with_template(
        "{msg:<22} {wide_bar} {human_pos}/{human_len} rides  {elapsed}",
    );
    let bar = ProgressBar::new(records).with_style(style.expect("the template should be valid"));
    bar.enable_steady_tick(std::time::Duration::from_millis(200));
    bar.with_message("sending and verifying")
        .with_finish(indicatif::ProgressFinish::AndClear)
}

/// Prints the results, one line each.
fn print_results(results: &DemoResults, killed: Option<&NodeKillReport>) -> Result<(), Failure> {
    let (key, value) = &results.event;
    print_row("sent", &describe_produced(&results.rides_report))?;
    print_row("sample", &format!("{key}: {value}"))?;

    if let Some(killed) = killed {
        print_row("killed", &describe_kill(killed))?;
    }

    let mut read = describe_verified(&results.rides_report);
    if killed.is_some() {
        read.push_str(", none lost");
    }
    print_row("read", &read)?;

    print_row("lag", &describe_lag(&results.group))?;
    print_row("rebalance", &describe_rebalance(&results.group))?;
    print_row("money", &describe_transfers(&results.accounts_report))
}

fn print_row(label: &str, text: &str) -> Result<(), Failure> {
    print_line(format_args!("{label:<10} {text}"))
}

fn describe_produced(report: &RidesReport) -> String {
    let per_second = |count: u64| (count as f64 / report.produce_seconds.max(1e-9)) as u64;

    format!(
        "{} rides in {:.2} s: {} per second, {}/s",
        format_thousands(report.records),
        report.produce_seconds,
        format_thousands(per_second(report.records)),
        format_bytes(per_second(report.bytes))
    )
}

fn describe_kill(report: &NodeKillReport) -> String {
    format!(
        "node {} was killed after {} rides: no partition paused for longer than {} ms",
        report.node,
        format_thousands(report.events_before_kill),
        report.max_ack_gap.as_millis()
    )
}

fn describe_verified(report: &RidesReport) -> String {
    format!(
        "verified {} records in {:.2} s: all intact and in order",
        report.records, report.consume_seconds
    )
}

fn describe_lag(group: &group::RebalanceReport) -> String {
    format!(
        "group {} has read half of the records: {} remaining",
        group.name,
        format_thousands(group.lag.unsigned_abs())
    )
}

fn describe_rebalance(group: &group::RebalanceReport) -> String {
    format!(
        "a second consumer joined that group: {} partitions moved to it within {} ms, {} stayed where they were",
        group.moved_partitions,
        group.elapsed.as_millis().max(1),
        group.retained_partitions
    )
}

fn describe_transfers(report: &accounts::TransferReport) -> String {
    format!(
        "moved in {} transactions, {} of them aborted midway: read_committed consumers always see the same total",
        format_thousands(report.committed + report.aborted),
        format_thousands(report.aborted),
    )
}
