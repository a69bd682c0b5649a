//! Tests the console's schema pages, the record browser, and producing with a schema.

use super::browser::Browser;
use crate::scenarios::cli_commands::thalweg_binary;
use crate::scenarios::http::user_configs;
use crate::scenarios::metrics::reserve_address;
use conformance::error::TestError;
use conformance::harness::ScenarioContext;
use conformance::process::ChildProcess;
use std::process::Command;

/// Runs the browser test against standalone consoles for the target broker, and against a Thalweg node that has users,
/// ACLs and a running schema registry.
pub(in crate::scenarios) fn schemas_and_records_work(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let binary = thalweg_binary(context)?;
    let broker = context.launch_config()?.start(context)?;
    let start = |log: &str, args: &[&str]| {
        let mut command = Command::new(&binary);
        let (child, address) = ChildProcess::start_until_ready(
            command.args(args).current_dir(&context.dir),
            &context.path(log),
        )?;
        Ok::<_, TestError>((child, address))
    };
    let reserve = || reserve_address(context);
    let (console, read_only, secured, registry) = (reserve()?, reserve()?, reserve()?, reserve()?);
    let (writable, _) = start(
        "console.log",
        &["console", "-l", &console, "-b", &broker.address],
    )?;
    let (readable, _) = start(
        "read-only.log",
        &[
            "console",
            "-l",
            &read_only,
            "-b",
            &broker.address,
            "--console-read-only",
        ],
    )?;
    let configs = user_configs();
    let mut args = vec![
        "server",
        "--data",
        "secured",
        "--console",
        &secured,
        "--schema-registry",
        &registry,
    ];
    args.extend(configs.iter().flat_map(|config| ["--set", config]));
    let (node, secured_broker) = start("secured.log", &args)?;

    let (binary, dir) = (
        binary.display().to_string(),
        context.dir.display().to_string(),
    );
    let args = [
        &binary,
        &dir,
        &broker.address,
        &console,
        &read_only,
        &secured_broker,
        &secured,
        &registry,
    ];
    Browser::start(context, "schemas.mjs", &args.map(String::as_str))?.finish()?;
    [writable, readable, node]
        .into_iter()
        .try_for_each(ChildProcess::kill)?;
    broker.kill()
}
