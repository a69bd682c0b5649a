//! SQL outside a node lends nobody its Kafka user, and exposes no protected record in the topics of a query.

use super::cli_commands::thalweg_binary;
use conformance::error::{TestError, ensure};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, run, run_unchecked};
use std::process::Command;

const LOGIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"etl\" \
    password=\"secret\" user_etl=\"secret\";";
const DECLARE: &str = "CREATE STREAM pay (n INT) WITH (KAFKA_TOPIC = 'pay', VALUE_FORMAT = 'JSON')";
const START_QUERY: &str = "CREATE STREAM copied AS SELECT n FROM pay";
const START_STATEFUL_QUERY: &str =
    "CREATE TABLE counts AS SELECT n, COUNT(*) AS c FROM pay GROUP BY n";

pub(super) fn protects_records(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "the node is configured with Thalweg's options".to_owned(),
        ));
    }

    let binary = thalweg_binary(context)?;
    let bootstrap = format!("127.0.0.1:{}", context.reserve_port());
    let mut server = Command::new(&binary);
    server
        .args(["server", "--data", "data"])
        .current_dir(&context.dir);
    for config in [
        &*format!("listeners=SASL_PLAINTEXT://{bootstrap}"),
        "security.inter.broker.protocol=SASL_PLAINTEXT",
        "sasl.enabled.mechanisms=PLAIN",
        "sasl.mechanism.inter.broker.protocol=PLAIN",
        &format!("sasl.jaas.config={LOGIN}"),
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:etl",
        "group.initial.rebalance.delay.ms=0",
    ] {
        server.args(["--set", config]);
    }
    let (node, _) = ChildProcess::start_until_ready(&mut server, &context.path("node.log"))?;

    let client_config =
        format!("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={LOGIN}");
    std::fs::write(context.path("etl.properties"), client_config)?;
    std::fs::write(context.path("record"), r#"{"n": "confidential"}"#)?;
    let thalweg = |args: &[&str]| {
        let mut command = Command::new(&binary);
        command.args(args).current_dir(&context.dir);
        command.args(["-b", &bootstrap, "--command-config", "etl.properties"]);
        command
    };
    run(&mut thalweg(&["topic", "create", "pay"]), CLIENT_DEADLINE)?;
    run(&mut thalweg(&["produce", "pay", "record"]), CLIENT_DEADLINE)?;

    check_shell_port(context, thalweg(&["sql", "--postgres", "0"]))?;
    check_query_topics(context, &thalweg)?;
    node.stop()
}

fn check_shell_port(context: &ScenarioContext<'_>, mut shell: Command) -> Result<(), TestError> {
    shell.args(["-e", DECLARE]);
    let (shell, address) = ChildProcess::start_until_ready(&mut shell, &context.path("shell.log"))?;

    for (login, expected) in [
        ("etl", "no password supplied"),
        ("etl:wrong", "password authentication failed"),
        ("etl:secret", "42"),
    ] {
        let mut psql = Command::new(external_tools::psql_binary()?);
        psql.args(["-XAt", "--no-password", "-c", "SELECT 6 * 7"]);
        psql.arg(format!("postgresql://{login}@{address}/thalweg"));

        let output = run_unchecked(&mut psql, CLIENT_DEADLINE)?;
        let text = output.stdout_text() + &output.stderr;
        ensure(text.contains(expected), || {
            format!("as {login}, expected {expected:?}: {text}")
        })?;
    }
    shell.stop()
}

fn check_query_topics(
    context: &ScenarioContext<'_>,
    thalweg: &dyn Fn(&[&str]) -> Command,
) -> Result<(), TestError> {
    let mut server = thalweg(&["sql-server", "--listen", "127.0.0.1:0"]);
    let (server, url) = ChildProcess::start_until_ready(&mut server, &context.path("sql.log"))?;

    let mut shell = thalweg(&["sql", "--server", &url, "-e", DECLARE, "-e", START_QUERY]);
    run(shell.args(["-e", START_STATEFUL_QUERY]), CLIENT_DEADLINE)?;

    let find_topic = |suffix: &str| -> Result<Option<String>, TestError> {
        let topics = run(&mut thalweg(&["topic", "list"]), CLIENT_DEADLINE)?.stdout_text();
        let mut words = topics.split_whitespace();
        Ok(words.find(|word| word.ends_with(suffix)).map(str::to_owned))
    };
    let read_dead_letter = || {
        let Some(topic) = find_topic("-dead")? else {
            return Ok(None);
        };

        let mut consume = thalweg(&["consume", &topic, "--raw", "-o", "json"]);
        let records = run_unchecked(&mut consume, CLIENT_DEADLINE)?.stdout_text();
        Ok(records.contains("__streams.errors").then_some(records))
    };
    let record = poll_until(
        CLIENT_DEADLINE,
        || "no dead letter was written".to_owned(),
        read_dead_letter,
    )?;

    ensure(!record.contains("confidential"), || {
        format!("the record was copied: {record}")
    })?;

    let allow_all = ["acl", "allow", "guest", "read", "--topic", "*"];
    run(&mut thalweg(&allow_all), CLIENT_DEADLINE)?;
    let deny_source = ["acl", "deny", "guest", "read", "--topic", "pay"];
    run(&mut thalweg(&deny_source), CLIENT_DEADLINE)?;

    for suffix in ["-changelog", "-repartition", "-dead"] {
        let is_protected = || {
            let Some(topic) = find_topic(suffix)? else {
                return Ok(None);
            };

            let mut why = thalweg(&["acl", "why", "guest", "read", "--topic", &topic]);
            let decision = run_unchecked(&mut why, CLIENT_DEADLINE)?.stdout_text();
            Ok(decision.contains("derived from topic pay").then_some(()))
        };
        let failure = || format!("a wildcard ACL opens the topic *{suffix}");
        poll_until(CLIENT_DEADLINE, failure, is_protected)?;
    }
    server.stop()
}
