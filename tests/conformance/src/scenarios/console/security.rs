//! Tests the console's Security and Transactions pages on a node with users, ACLs and an audit log.

use super::browser::Browser;
use crate::scenarios::cli_commands::thalweg_binary;
use crate::scenarios::metrics::reserve_address;
use conformance::error::{ErrorContext, TestError};
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;
use conformance::process::ChildProcess;
use std::process::Command;

const LOGIN: &str = r#"org.apache.kafka.common.security.plain.PlainLoginModule required username="admin" password="adm""#;
const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required;";

const CONFIGS: [(&str, &str); 10] = [
    (
        "listener.security.protocol.map",
        "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
    ),
    ("inter.broker.listener.name", "PLAINTEXT"),
    (
        "sasl.enabled.mechanisms",
        "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
    ),
    ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
    (
        "listener.name.plaintext.scram-sha-256.sasl.jaas.config",
        SCRAM,
    ),
    (
        "listener.name.plaintext.scram-sha-512.sasl.jaas.config",
        SCRAM,
    ),
    (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
    // The controller listener does not authenticate.
    ("super.users", "User:admin;User:ANONYMOUS"),
    ("allow.everyone.if.no.acl.found", "true"),
    // Lets the script write a transaction that no coordinator knows.
    ("transaction.partition.verification.enable", "false"),
];

/// Manages users, ACLs and quotas and aborts transactions in a browser, and finds each change in the audit log.
pub(in crate::scenarios) fn security_pages_work(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let (binary, is_kafka) = (
        thalweg_binary(context)?,
        context.harness.target == BrokerKind::Kafka,
    );
    let (console, read_only) = (reserve_address(context)?, reserve_address(context)?);
    let mut plan = context.launch_config()?.with_config_file();
    let users = format!(r#"{LOGIN} user_admin="adm" user_alice="ali";"#);
    for (key, value) in CONFIGS
        .into_iter()
        .chain([("listener.name.plaintext.plain.sasl.jaas.config", &*users)])
    {
        plan = plan.with_config(key, value);
    }
    if !is_kafka {
        let audit_log = context.path("audit.log").display().to_string();
        plan = plan
            .with_config("thalweg.audit.log", &audit_log)
            .with_args(&["--console", &console]);
    }
    plan.format_storage(context, &[])?;
    let node = plan.launch(context)?;
    let address = plan.await_ready(&node)?;

    let config = context.path("admin.properties").display().to_string();
    let properties = format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={LOGIN};\n"
    );
    std::fs::write(&config, properties).context(&config)?;
    let start_console = |log: &str, args: &[&str]| {
        let mut command = Command::new(&binary);
        command
            .args(["console", "-b", &address, "--command-config", &config])
            .args(args);
        let process = ChildProcess::start(&mut command, &context.path(log))?;
        process.await_ready()?;
        Ok::<_, TestError>(process)
    };
    let mut processes = vec![start_console(
        "read-only.log",
        &["--listen", &read_only, "--console-read-only"],
    )?];
    if is_kafka {
        processes.push(start_console("console.log", &["--listen", &console])?);
    }
    let (binary, kind) = (
        binary.display().to_string(),
        if is_kafka { "kafka" } else { "thalweg" },
    );
    // The test script imports this module.
    Browser::start(
        context,
        "security.mjs",
        &[&console, &read_only, &address, &binary, &config, kind],
    )?
    .finish()?;
    processes
        .into_iter()
        .chain([node])
        .try_for_each(ChildProcess::kill)
}
