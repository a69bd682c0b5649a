//! `thalweg dev`: its services, output, storage and shutdown.

use super::cli_commands::thalweg_binary;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, run, run_unchecked};
use rustix::process::Signal;
use serde_json::Value;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

fn command(exe: &Path, ctx: &ScenarioContext<'_>, args: &str) -> Command {
    let mut command = Command::new(exe);
    command.args(args.split(' ')).current_dir(&ctx.dir);
    command
}

fn expect_failure(command: &mut Command, message: &str) -> Result<(), TestError> {
    let output = run_unchecked(command, CLIENT_DEADLINE)?;
    ensure(
        output.status.code() == Some(1) && output.stderr.contains(message),
        || {
            format!(
                "expected a failure with `{message}`, but got {}: {}",
                output.status, output.stderr
            )
        },
    )
}

/// Three nodes serve the sample data through every service, restart with the same data, and do not outlive `dev`.
pub(super) fn cluster_serves_and_restarts(ctx: &ScenarioContext<'_>) -> Result<(), TestError> {
    let exe = std::path::absolute(thalweg_binary(ctx)?).context("resolving the binary's path")?;
    for signal in [Signal::INT, Signal::KILL] {
        let mut start = command(
            &exe,
            ctx,
            "dev --nodes 3 --sample-data --free-ports --output json",
        );
        start
            .env("KAFKA_NODE_ID", "7")
            .env("CLUSTER_ID", "4L6g3nShT-eMCtK--X86sw");
        let dev = ChildProcess::start(&mut start, &ctx.path("dev.log"))?;
        let cluster: Value =
            dev.await_line(CLIENT_DEADLINE, |line| serde_json::from_str(line).ok())?;
        check_sample_data(&exe, ctx, &cluster)?;
        expect_failure(
            &mut command(&exe, ctx, "dev --nodes 3 --free-ports"),
            "in use by a running cluster",
        )?;
        dev.send_signal(signal)?;
        dev.await_exit(CLIENT_DEADLINE)?;
        ensure(dev.output_text().lines().count() == 1, || {
            format!("expected one line: {}", dev.output_text())
        })?;
        let status = dev.terminate(CLIENT_DEADLINE)?;
        ensure(status.success() == (signal == Signal::INT), || {
            format!("dev exited with {status}")
        })?;
        for id in 1..=3 {
            let stat = format!(
                "/proc/{}/stat",
                cluster["nodes"][id - 1]["pid"].as_u64().unwrap_or(1)
            );
            let has_exited = || {
                std::fs::read_to_string(&stat)
                    .ok()
                    .is_none_or(|stat| stat.contains(") Z "))
            };
            poll_until(
                CLIENT_DEADLINE,
                || format!("node {id} outlived dev"),
                || Ok(has_exited().then_some(())),
            )?;
            let is_clean = ctx
                .path(&format!("thalweg-dev/node-{id}/data/.kafka_cleanshutdown"))
                .exists();
            ensure(is_clean == status.success(), || {
                format!("clean shutdown of node {id}: {is_clean}, {status}")
            })?;
        }
    }
    expect_failure(
        &mut command(&exe, ctx, "dev --free-ports"),
        "contains a cluster of 3 nodes, not 1",
    )
}

/// Sends one request to each service, without retries.
fn check_sample_data(
    exe: &Path,
    ctx: &ScenarioContext<'_>,
    cluster: &Value,
) -> Result<(), TestError> {
    let field = |name: &str| cluster[name].as_str().unwrap_or_default();
    let expect = |command: &mut Command, expected: &str| {
        let output = run(command, CLIENT_DEADLINE)?.stdout_text();
        ensure(output.contains(expected), || {
            format!("expected `{expected}` from {command:?}: {output}")
        })
    };
    for (service, path, expected) in [
        ("console_url", "/", "<html"),
        (
            "schema_registry_url",
            "/subjects/shop-orders-value/versions",
            "[1]",
        ),
        ("rest_proxy_url", "/topics", "shop-pageviews"),
        ("sql_url", "/info", "KsqlServerInfo"),
    ] {
        let url = format!("{}{path}", field(service));
        expect(
            Command::new("curl").args(["--fail", "--silent", "--noproxy", "*", &url]),
            expected,
        )?;
    }
    TcpStream::connect(field("postgres_url").trim_start_matches("postgresql://"))
        .context("the Postgres port")?;
    let cli = |args: &str| {
        command(
            exe,
            ctx,
            &format!("{args} -b {}", field("bootstrap_servers")),
        )
    };
    let count = "SELECT COUNT(product) AS N FROM \"shop-orders\"";
    expect(cli("sql -o json").args(["-e", count]), r#""N":200}"#)?;
    expect(&mut cli("group describe shop-shipping"), "shop-orders")
}

/// Without `thalweg-sql`, the other services run. The suggested commands work, and temporary data is deleted.
pub(super) fn temporary_node_runs_alone(ctx: &ScenarioContext<'_>) -> Result<(), TestError> {
    let (built, exe, temp) = (thalweg_binary(ctx)?, ctx.path("thalweg"), ctx.path("temp"));
    std::fs::hard_link(&built, &exe)
        .or_else(|_| std::fs::copy(&built, &exe).map(drop))
        .context(exe.display())?;
    std::fs::create_dir(&temp).context(temp.display())?;
    let dev_command = |args: &str| {
        let mut command = command(&exe, ctx, &format!("dev --temporary {args}"));
        command.env("PATH", &ctx.dir).env("TMPDIR", &temp);
        command
    };
    let busy = TcpListener::bind("127.0.0.1:0").context("listening")?;
    let port = busy.local_addr().context("listening")?.port();
    expect_failure(
        &mut dev_command(&format!("--port {port}")),
        &format!("cannot listen on 127.0.0.1:{port}"),
    )?;
    expect_failure(
        &mut dev_command("--free-ports --services sql"),
        "SQL needs the thalweg-sql executable",
    )?;

    let dev = ChildProcess::start(&mut dev_command("--free-ports"), &ctx.path("dev.log"))?;
    dev.await_ready()?;
    dev.await_line(CLIENT_DEADLINE, |line| {
        line.starts_with("Running without SQL").then_some(())
    })?;
    let output = dev.output_text();
    let hints: Vec<&str> = output
        .lines()
        .filter(|line| line.starts_with("  "))
        .collect();
    let mut shell = Command::new("/bin/sh");
    let printed = run(
        shell.args(["-ec", &hints.join("\n")]).env("PATH", &ctx.dir),
        CLIENT_DEADLINE,
    )?
    .stdout_text();
    ensure(
        printed.trim() == "hello" && output.contains("REST proxy"),
        || format!("`{printed}` after: {output}"),
    )?;
    let count_dirs = || {
        std::fs::read_dir(&temp)
            .map(Iterator::count)
            .context(temp.display())
    };
    ensure(count_dirs()? == 1, || {
        "expected one temporary directory".to_owned()
    })?;
    let status = dev.terminate_with(Signal::INT, CLIENT_DEADLINE)?;
    ensure(status.success() && count_dirs()? == 0, || {
        format!("dev exited with {status}, or left its data behind")
    })
}
