//! Tests the lists of topics and consumer groups, and the lineage graph. The scripts create their own data.

use super::browser::Browser;
use crate::scenarios::cli_commands::thalweg_binary;
use crate::scenarios::http::user_configs;
use crate::scenarios::metrics::reserve_address;
use conformance::error::TestError;
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;
use conformance::process::{CLIENT_DEADLINE, ChildProcess};
use std::process::Command;

/// A `thalweg` process that serves a console.
struct Console {
    process: ChildProcess,
    url: String,
    /// The address in the process's ready line. For a node, this is the broker's address.
    ready_address: String,
}

impl Console {
    /// Runs `thalweg` with `args`, the last of which is the option that takes the console's address.
    fn start(
        context: &ScenarioContext<'_>,
        name: &str,
        args: &[&str],
    ) -> Result<Console, TestError> {
        let address = reserve_address(context)?;
        let mut command = Command::new(thalweg_binary(context)?);
        command.args(args).arg(&address).current_dir(&context.dir);
        let (process, ready_address) =
            ChildProcess::start_until_ready(&mut command, &context.path(&format!("{name}.log")))?;
        Ok(Console {
            process,
            url: format!("http://{address}"),
            ready_address,
        })
    }
}

/// Tests standalone consoles against the broker under test, and user permissions on a Thalweg node.
pub(in crate::scenarios) fn lists_and_lineage_work(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let binary = thalweg_binary(context)?.display().to_string();
    let node = context.launch_config()?.start(context)?;
    let console = Console::start(
        context,
        "console",
        &["console", "-b", &node.address, "--listen"],
    )?;
    let read_only = Console::start(
        context,
        "read-only",
        &[
            "console",
            "-b",
            &node.address,
            "--console-read-only",
            "--listen",
        ],
    )?;
    let configs = user_configs();
    let mut args = vec!["server", "--data", "secured"];
    args.extend(configs.iter().flat_map(|config| ["--set", config.as_str()]));
    args.push("--console");
    let secured = Console::start(context, "secured", &args)?;
    let dir = context.dir.display().to_string();
    let args = [
        &binary,
        &dir,
        &node.address,
        &console.url,
        &read_only.url,
        &secured.ready_address,
        &secured.url,
    ];
    Browser::start(context, "lists.mjs", &args.map(String::as_str))?.finish()?;
    [console, read_only, secured]
        .into_iter()
        .try_for_each(|console| console.process.kill())?;
    node.kill()
}

pub(in crate::scenarios) fn lineage_shows_sql_queries(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "Apache Kafka has no SQL server".to_owned(),
        ));
    }
    let sql = reserve_address(context)?;
    let args = [
        "server",
        "--data",
        "data",
        "--listen",
        "127.0.0.1:0",
        "--sql",
        &sql,
        "--console",
    ];
    let node = Console::start(context, "node", &args)?;
    let binary = thalweg_binary(context)?.display().to_string();
    Browser::start(
        context,
        "lineage-sql.mjs",
        &[&binary, &node.ready_address, &node.url],
    )?
    .finish()?;
    node.process.terminate(CLIENT_DEADLINE).map(drop)
}
