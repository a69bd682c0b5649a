//! Tests the overview and the group page through standalone consoles, against Thalweg or Apache Kafka.

use super::super::cli_commands::thalweg_binary;
use super::super::http::user_configs;
use super::super::metrics::reserve_address;
use super::browser::Browser;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;
use conformance::process::{CLIENT_DEADLINE, ChildProcess};
use std::process::Command;

pub(crate) fn overview_and_group_page_work(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let binary = thalweg_binary(context)?;
    let start = |log: &str, args: &[&str], url_flag: &str| {
        let address = reserve_address(context)?;
        let mut command = Command::new(&binary);
        command
            .args(args)
            .args([url_flag, &address])
            .current_dir(&context.dir);
        let process = ChildProcess::start(&mut command, &context.path(log))?;
        process.await_ready()?;
        Ok::<_, TestError>((process, format!("http://{address}")))
    };
    let config = context.launch_config()?;
    config.format_storage(context, &[])?;
    let node = config.start(context)?;
    let (console, url) = start("console.log", &["console", "-b", &node.address], "--listen")?;
    let (read_only, read_only_url) = start(
        "read-only.log",
        &["console", "-b", &node.address, "--console-read-only"],
        "--listen",
    )?;
    let configs = user_configs();
    let mut args = vec!["server", "--data", "secured"];
    args.extend(configs.iter().flat_map(|config| ["--set", config.as_str()]));
    let (secured, secured_url) = start("secured.log", &args, "--console")?;

    let target = if context.harness.target == BrokerKind::Kafka {
        "kafka"
    } else {
        "thalweg"
    };
    let args: [&str; 6] = [
        &binary.display().to_string(),
        &node.address,
        target,
        &url,
        &read_only_url,
        &secured_url,
    ];
    Browser::start(context, "overview.mjs", &args)?.finish()?;

    secured.terminate(CLIENT_DEADLINE)?;
    let audit =
        std::fs::read_to_string(context.path("audit.log")).context("reading the audit log")?;
    for parts in [
        ["User:alice", "GROUP:shipping"],
        ["User:admin", "OffsetCommit"],
        ["User:admin", "DeleteGroups"],
    ] {
        let is_logged = audit
            .lines()
            .any(|line| parts.iter().all(|part| line.contains(part)));
        ensure(is_logged, || {
            format!("the audit log has no entry with {parts:?}:\n{audit}")
        })?;
    }
    [console, read_only]
        .into_iter()
        .try_for_each(ChildProcess::kill)?;
    node.kill()
}
