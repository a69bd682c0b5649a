//! Checks that the SQL shell, psql, HTTP and the console share one catalog.

use super::cli_commands::thalweg_binary;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, CommandOutput, poll_until, run, run_unchecked};
use serde_json::{Value, json};
use std::process::Command;

/// Creates a table whose topic has a superseded row.
const CREATE_PRICES: &str = "CREATE TABLE prices (item STRING PRIMARY KEY, eur DECIMAL(6, 2)) \
    WITH (KAFKA_TOPIC = 'prices', VALUE_FORMAT = 'JSON', PARTITIONS = 2); INSERT INTO prices VALUES ('tea', 1.00); \
    INSERT INTO prices VALUES ('tea', 2.50); INSERT INTO prices VALUES ('pot', 20.00);";
const SELECT_PRICES: &str = "SELECT item, eur FROM prices ORDER BY item";

struct Node<'a> {
    context: &'a ScenarioContext<'a>,
    process: ChildProcess,
    bootstrap: String,
}

impl<'a> Node<'a> {
    fn start(context: &'a ScenarioContext<'a>, args: &[&str]) -> Result<Node<'a>, TestError> {
        if context.harness.target == BrokerKind::Kafka {
            return Err(TestError::Skipped("Apache Kafka has no SQL server".to_owned()));
        }
        let mut command = Command::new(thalweg_binary(context)?);
        command.args(["server", "--data", "data", "--listen", "127.0.0.1:0"]).args(args);
        command.args(["--set", "group.initial.rebalance.delay.ms=0"]).current_dir(&context.dir);
        let process = ChildProcess::start(&mut command, &context.path("node.log"))?;
        let bootstrap = process.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned))?;
        Ok(Node { context, process, bootstrap })
    }

    fn thalweg(&self, args: &[&str]) -> Result<CommandOutput, TestError> {
        let mut command = Command::new(thalweg_binary(self.context)?);
        run_unchecked(command.args(args).args(["-b", &self.bootstrap]).current_dir(&self.context.dir), CLIENT_DEADLINE)
    }

    fn shell(&self, statements: &str) -> Result<String, TestError> {
        let output = self.thalweg(&["sql", "-o", "json", "-e", statements])?;
        ensure(output.status.success(), || format!("{statements}: {}", output.stderr))?;
        Ok(output.stdout_text())
    }

    fn stop(self) -> Result<(), TestError> {
        let status = self.process.terminate(CLIENT_DEADLINE)?;
        ensure(status.success(), || format!("the node exited with {status}"))
    }
}

fn curl(args: &[&str]) -> Result<String, TestError> {
    run(Command::new("curl").arg("-sS").args(args), CLIENT_DEADLINE).map(|output| output.stdout_text())
}

fn post(url: &str, body: &Value) -> Result<String, TestError> {
    curl(&["-H", "X-Thalweg-Console: 1", "-d", &body.to_string(), url])
}

fn post_to_console(console: &str, statement: &str) -> Result<String, TestError> {
    post(&format!("{console}/api/sql"), &json!({ "statement": statement }))
}

fn expect(front_end: &str, output: &str, expected: &str) -> Result<(), TestError> {
    ensure(output.contains(expected), || format!("{front_end}: expected {expected:?}, got {output:?}"))
}

pub(super) fn return_the_same_rows(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let [sql, postgres, console] = [(); 3].map(|()| format!("127.0.0.1:{}", context.reserve_port()));
    let node = Node::start(context, &["--sql", &sql, "--postgres", &postgres, "--console", &console])?;
    node.shell(CREATE_PRICES)?;
    let rows = node.shell(SELECT_PRICES)?;
    ensure(rows == "{\"ITEM\":\"pot\",\"EUR\":20.00}\n{\"ITEM\":\"tea\",\"EUR\":2.50}\n", || format!("shell: {rows}"))?;
    let rows = post(&format!("{sql}/query-stream"), &json!({ "sql": SELECT_PRICES }))?;
    ensure(rows.lines().skip(1).eq(["[\"pot\",20.00]", "[\"tea\",2.50]"]), || format!("HTTP: {rows}"))?;
    let rows = post_to_console(&console, SELECT_PRICES)?;
    let expected = [r#"{"row":["pot","20.00"]}"#, r#"{"row":["tea","2.50"]}"#, r#"{"end":{}}"#];
    ensure(rows.lines().skip(1).eq(expected), || format!("console: {rows}"))?;
    if let Some(psql) = context.tool_or_skip("psql", external_tools::psql_binary())? {
        let url = format!("postgresql://guest@{postgres}/thalweg");
        let rows = run(Command::new(psql).args(["-XAt", "-c", SELECT_PRICES, &url]), CLIENT_DEADLINE)?.stdout_text();
        ensure(rows == "pot|20.00\ntea|2.50\n", || format!("psql: {rows}"))?;
    }

    node.shell(&format!("COPY ({SELECT_PRICES}) TO 'prices.csv'"))?;
    let file = std::fs::read_to_string(context.path("prices.csv")).context("reading prices.csv")?;
    ensure(file == "pot,20.00\ntea,2.50\n", || format!("COPY: {file}"))?;

    let view = "CREATE MATERIALIZED VIEW dear AS SELECT item, eur FROM prices WHERE eur > 10";
    expect("console", &post_to_console(&console, view)?, r#"{"end":{}}"#)?;
    let has_row = || Ok(node.shell("SELECT item FROM dear")?.contains("pot").then_some(()));
    poll_until(CLIENT_DEADLINE, || "the console's view has no rows in the shell".to_owned(), has_row)?;
    expect("a link", &curl(&[&format!("{console}/api/sql?statement=DROP+MATERIALIZED+VIEW+dear")])?, "POST")?;
    node.shell("DROP MATERIALIZED VIEW dear")?;
    let tables = post_to_console(&console, "SHOW TABLES")?;
    ensure(tables.contains("PRICES") && !tables.contains("DEAR"), || format!("console: {tables}"))?;
    check_masking(&node)?;
    node.stop()?;

    // The catalog is still in the cluster, so the shell must not replace it with an empty one.
    let node = Node::start(context, &[])?;
    expect("shell", &node.thalweg(&["sql", "-e", "SHOW TABLES"])?.stderr, "cannot use the cluster's SQL server")?;
    expect("local shell", &node.thalweg(&["sql", "--local", "-e", "SHOW TOPICS"])?.stdout_text(), "prices")?;
    node.stop()
}

/// Checks that a standalone console finds the SQL server, and that no statement gets around its masking rules.
fn check_masking(node: &Node<'_>) -> Result<(), TestError> {
    let mut command = Command::new(thalweg_binary(node.context)?);
    command.args(["console", "--listen", "127.0.0.1:0", "-b", &node.bootstrap, "--console-hide", "prices:key"]);
    let process = ChildProcess::start(&mut command, &node.context.path("console.log"))?;
    let console = process.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned))?;
    for (statement, expected) in [
        ("SHOW TABLES", "PRICES"),
        (SELECT_PRICES, "has masked fields"),
        ("SELECT CAST(item AS INT) FROM prices", "has masked fields"),
        ("CREATE TABLE leaked AS SELECT * FROM prices", "masks fields"),
    ] {
        expect(statement, &post_to_console(&console, statement)?, expected)?;
    }
    process.terminate(CLIENT_DEADLINE).map(drop)
}
