//! Tests the console's SQL page without a SQL server, with a standalone one, and on a node with ACLs.

use super::super::cli_commands::thalweg_binary;
use super::browser::Browser;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, run};
use serde_json::json;
use std::process::Command;

const ADMIN_CONFIG: &str = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=\
    org.apache.kafka.common.security.plain.PlainLoginModule required username=\"admin\" password=\"a:dmin\";\n";
const MASKS: [&str; 4] = [
    "--console-hide",
    "pay*:value.card",
    "--console-hide",
    "payments-dead:value.pin",
];
const NO_REBALANCE_DELAY: &str = "group.initial.rebalance.delay.ms=0";

/// Starts a `thalweg` command, and returns it with the address that it prints when it is ready.
fn start(
    context: &ScenarioContext<'_>,
    name: &str,
    args: &[&str],
) -> Result<(ChildProcess, String), TestError> {
    let mut command = Command::new(thalweg_binary(context)?);
    command.args(args).current_dir(&context.dir);
    let (process, address) =
        ChildProcess::start_until_ready(&mut command, &context.path(&format!("{name}.log")))?;
    Ok((process, address))
}

pub(in super::super) fn sql_page_works(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let launch = context
        .launch_config()?
        .with_config("group.initial.rebalance.delay.ms", "0");
    let (node, bootstrap) = (launch.start(context)?, launch.address());
    let [sql, without_server, console, read_only, masked] =
        [(); 5].map(|()| format!("127.0.0.1:{}", context.reserve_port()));
    let sql_url = format!("http://{sql}");
    let start_console = |name: &str, address: &str, options: &[&str]| {
        start(
            context,
            name,
            &[&["console", "--listen", address, "-b", &bootstrap], options].concat(),
        )
    };
    let mut processes = vec![
        start_console("without-server", &without_server, &[])?,
        start_console("console", &console, &["--sql-server", &sql_url])?,
        start_console(
            "read-only",
            &read_only,
            &["--sql-server", &sql_url, "--console-read-only"],
        )?,
        start_console(
            "masked",
            &masked,
            &[&["--sql-server", &sql_url], &MASKS[..]].concat(),
        )?,
    ];
    let settings = json!({
        "binary": thalweg_binary(context)?, "cli": ["-b", bootstrap], "sql": sql_url,
        "withoutServer": without_server, "console": console, "readOnly": read_only, "masked": masked,
    });
    let browser = Browser::start(context, "sql.mjs", &["features", &settings.to_string()])?;
    browser.await_line("needs a SQL server")?;
    processes.push(start(
        context,
        "sql-server",
        &["sql-server", "--listen", &sql, "-b", &bootstrap],
    )?);
    browser.finish()?;
    processes
        .into_iter()
        .try_for_each(|(process, _)| process.kill())?;
    node.kill()
}

pub(in super::super) fn sql_page_applies_acls(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "a standalone SQL server cannot apply the ACLs of each user".to_owned(),
        ));
    }
    let [sql, console] = [(); 2].map(|()| format!("127.0.0.1:{}", context.reserve_port()));
    let configs = super::super::http::user_configs();
    let mut args = vec![
        "server",
        "--data",
        "data",
        "--sql",
        &sql,
        "--console",
        &console,
        "--set",
        NO_REBALANCE_DELAY,
    ];
    args.extend(configs.iter().flat_map(|config| ["--set", config]));
    let (node, bootstrap) = start(context, "node", &args)?;
    let config = context.path("admin.properties");
    std::fs::write(&config, ADMIN_CONFIG).context("writing the client configuration")?;
    let settings = json!({
        "binary": thalweg_binary(context)?, "cli": ["-b", bootstrap, "--command-config", config], "console": console,
    });
    Browser::start(context, "sql.mjs", &["acls", &settings.to_string()])?.finish()?;
    check_standalone_server_is_refused(context, &bootstrap, &sql)?;
    node.terminate(CLIENT_DEADLINE)?;
    let audit =
        std::fs::read_to_string(context.path("audit.log")).context("reading the audit log")?;
    for words in [
        ["User:alice", "sql/CREATE STREAM mine\""],
        ["User:admin", "sql/RESUME `CSAS_MINE"],
    ] {
        let is_logged = audit
            .lines()
            .any(|line| words.iter().all(|word| line.contains(word)));
        ensure(is_logged, || {
            format!("the audit log has no entry with {words:?}: {audit}")
        })?;
    }
    ensure(!audit.contains("sql/OTHER"), || {
        format!("a read-only statement was recorded: {audit}")
    })?;
    // The script pauses a query of another user as each of these users.
    [
        ["User:alice", "\"allowed\":false"],
        ["User:admin", "\"allowed\":true"],
    ]
    .iter()
    .try_for_each(|words| {
        let matches = |line: &str| {
            words
                .iter()
                .chain(&["\"api\":\"Sql\"", "ALTER"])
                .all(|word| line.contains(word))
        };
        ensure(audit.lines().any(matches), || {
            format!("the audit log has no entry with {words:?}: {audit}")
        })
    })
}

/// Checks that a standalone console with logins uses the node's SQL server, but not one that ignores credentials.
fn check_standalone_server_is_refused(
    context: &ScenarioContext<'_>,
    bootstrap: &str,
    node_sql: &str,
) -> Result<(), TestError> {
    let as_admin = [
        "--listen",
        "127.0.0.1:0",
        "-b",
        bootstrap,
        "--command-config",
        "admin.properties",
    ];
    let (_server, standalone_url) = start(
        context,
        "sql-server",
        &[&["sql-server", "--share-kafka-identity"], &as_admin[..]].concat(),
    )?;

    for (url, expected) in [
        (format!("http://{node_sql}"), "\"42\""),
        (standalone_url, "does not authenticate users"),
    ] {
        let args = [&["console", "--sql-server", &url], &as_admin[..]].concat();
        let (_console, console_url) = start(context, "standalone-console", &args)?;

        let mut curl = Command::new("curl");
        curl.args([
            "--silent",
            "--user",
            "admin:a:dmin",
            "--header",
            "X-Thalweg-Console: 1",
        ])
        .args(["--json", r#"{"statement": "SELECT 6 * 7"}"#])
        .arg(format!("{}/api/sql", console_url.trim_end_matches('/')));
        let response = run(&mut curl, CLIENT_DEADLINE)?.stdout_text();

        ensure(response.contains(expected), || {
            format!("with {url}, expected {expected}: {response}")
        })?;
    }
    Ok(())
}
