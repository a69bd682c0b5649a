//! Tests the topic page and the cluster page on three nodes, through a standalone console.

use super::browser::Browser;
use crate::scenarios::cli_commands::thalweg_binary;
use crate::scenarios::metrics::reserve_address;
use conformance::error::TestError;
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, LaunchConfig};
use conformance::process::ChildProcess;
use std::process::Command;

/// Changes topics, broker configs and replica assignments in a browser. Apache Kafka runs without tiered storage.
pub(in crate::scenarios) fn topic_and_cluster_pages_work(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let binary = thalweg_binary(context)?;
    let plans = ["a", "b", "c"]
        .map(|rack| node_config(context, rack))
        .into_iter()
        .collect::<Result<_, _>>()?;
    let (plans, mut processes) = LaunchConfig::start_cluster(plans, context)?;
    let bootstrap = plans[0].address();
    let mut start = |name: &str, args: &[&str], address_flag: &str| {
        let address = reserve_address(context)?;
        let mut command = Command::new(&binary);
        command
            .args(args)
            .args([address_flag, &address])
            .current_dir(&context.dir);
        let process = ChildProcess::start(&mut command, &context.path(&format!("{name}.log")))?;
        process.await_ready()?;
        processes.push(process);
        Ok::<_, TestError>(format!("http://{address}"))
    };
    let console = start("console", &["console", "-b", &bootstrap], "--listen")?;
    let read_only = start(
        "read-only",
        &["console", "-b", &bootstrap, "--console-read-only"],
        "--listen",
    )?;
    let configs = crate::scenarios::http::user_configs();
    let mut server = vec!["server", "--data", "secured"];
    server.extend(configs.iter().flat_map(|config| ["--set", config.as_str()]));
    let secured = start("secured", &server, "--console")?;

    let target = if context.harness.target == BrokerKind::Kafka {
        "kafka"
    } else {
        "thalweg"
    };
    let binary = binary.display().to_string();
    let args: [&str; 6] = [&binary, &bootstrap, target, &console, &read_only, &secured];
    let browser = Browser::start(context, "administration.mjs", &args)?;
    browser.await_line("kill broker 3")?;
    processes.remove(2).kill()?;
    browser.finish()?;
    processes.into_iter().try_for_each(ChildProcess::kill)
}

fn node_config(context: &ScenarioContext<'_>, rack: &str) -> Result<LaunchConfig, TestError> {
    let plan = context.launch_config()?.with_config("broker.rack", rack);
    let plan = plan.with_config("auto.leader.rebalance.enable", "false");
    let plan = plan.with_config("log.retention.check.interval.ms", "200");
    let plan = plan.with_config("log.initial.task.delay.ms", "200");
    if context.harness.target == BrokerKind::Kafka {
        return Ok(plan);
    }
    let store = context.path("store");
    std::fs::create_dir_all(&store)
        .map_err(|error| TestError::Failed(format!("{}: {error}", store.display())))?;
    let tiered = [
        ("remote.log.storage.system.enable", "true"),
        ("remote.log.manager.task.interval.ms", "200"),
        ("rlmm.config.remote.log.metadata.topic.num.partitions", "1"),
        (
            "rsm.config.storage.backend.class",
            "io.aiven.kafka.tieredstorage.storage.filesystem.FileSystemStorage",
        ),
        ("rsm.config.storage.root", &store.display().to_string()),
    ];
    Ok(tiered
        .iter()
        .fold(plan, |plan, (name, value)| plan.with_config(name, value)))
}
