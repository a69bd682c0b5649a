//! Checks that the SQL shell, psql, HTTP and the console share one catalog.

use super::cli_commands::thalweg_binary;
use super::sql_service::{await_output, start_interactive_shell};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, LaunchConfig, single_node_command};
use conformance::process::{
    CLIENT_DEADLINE, ChildProcess, CommandOutput, poll_until, run, run_unchecked,
};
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
            return Err(TestError::Skipped(
                "Apache Kafka has no SQL server".to_owned(),
            ));
        }
        let mut command = single_node_command(&thalweg_binary(context)?, &context.dir);
        command.args(args);
        command.args(["--set", "group.initial.rebalance.delay.ms=0"]);
        let (process, bootstrap) =
            ChildProcess::start_until_ready(&mut command, &context.path("node.log"))?;
        Ok(Node {
            context,
            process,
            bootstrap,
        })
    }

    fn thalweg(&self, args: &[&str]) -> Result<CommandOutput, TestError> {
        let mut command = Command::new(thalweg_binary(self.context)?);
        run_unchecked(
            command
                .args(args)
                .args(["-b", &self.bootstrap])
                .current_dir(&self.context.dir),
            CLIENT_DEADLINE,
        )
    }

    fn shell(&self, statements: &str) -> Result<String, TestError> {
        let output = self.thalweg(&["sql", "-o", "json", "-e", statements])?;
        ensure(output.status.success(), || {
            format!("{statements}: {}", output.stderr)
        })?;
        Ok(output.stdout_text())
    }

    fn produce(
        &self,
        topic: &str,
        partition: &str,
        key: &str,
        value: &str,
    ) -> Result<(), TestError> {
        std::fs::write(self.context.path("record"), value).context("writing a record")?;
        let args = [
            "produce",
            topic,
            "record",
            "--partition",
            partition,
            "--key",
            key,
        ];
        // The broker may not know a new partition yet.
        let produce = || Ok(self.thalweg(&args)?.status.success().then_some(()));
        poll_until(
            CLIENT_DEADLINE,
            || format!("cannot produce to {topic}-{partition}"),
            produce,
        )
    }

    fn stop(self) -> Result<(), TestError> {
        self.process.stop()
    }
}

fn curl(args: &[&str]) -> Result<String, TestError> {
    run(Command::new("curl").arg("-sS").args(args), CLIENT_DEADLINE)
        .map(|output| output.stdout_text())
}

fn post(url: &str, body: &Value) -> Result<String, TestError> {
    curl(&["-H", "X-Thalweg-Console: 1", "-d", &body.to_string(), url])
}

fn post_to_console(console: &str, statement: &str) -> Result<String, TestError> {
    post(
        &format!("{console}/api/sql"),
        &json!({ "statement": statement }),
    )
}

fn expect(front_end: &str, output: &str, expected: &str) -> Result<(), TestError> {
    ensure(output.contains(expected), || {
        format!("{front_end}: expected {expected:?}, got {output:?}")
    })
}

pub(super) fn return_the_same_rows(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let [sql, postgres, console] =
        [(); 3].map(|()| format!("127.0.0.1:{}", context.reserve_port()));
    let node = Node::start(
        context,
        &[
            "--sql",
            &sql,
            "--postgres",
            &postgres,
            "--console",
            &console,
        ],
    )?;
    node.shell(CREATE_PRICES)?;
    let rows = node.shell(SELECT_PRICES)?;
    ensure(
        rows == "{\"ITEM\":\"pot\",\"EUR\":20.00}\n{\"ITEM\":\"tea\",\"EUR\":2.50}\n",
        || format!("shell: {rows}"),
    )?;
    let rows = post(
        &format!("{sql}/query-stream"),
        &json!({ "sql": SELECT_PRICES }),
    )?;
    ensure(
        rows.lines()
            .skip(1)
            .eq(["[\"pot\",20.00]", "[\"tea\",2.50]"]),
        || format!("HTTP: {rows}"),
    )?;
    let rows = post_to_console(&console, SELECT_PRICES)?;
    let expected = [
        r#"{"row":["pot","20.00"],"json":"{\"ITEM\":\"pot\",\"EUR\":20.00}"}"#,
        r#"{"row":["tea","2.50"],"json":"{\"ITEM\":\"tea\",\"EUR\":2.50}"}"#,
        r#"{"end":{}}"#,
    ];
    ensure(rows.lines().skip(1).eq(expected), || {
        format!("console: {rows}")
    })?;
    if let Some(psql) = context.tool_or_skip("psql", external_tools::psql_binary())? {
        let url = format!("postgresql://guest@{postgres}/thalweg");
        let rows = run(
            Command::new(psql).args(["-XAt", "-c", SELECT_PRICES, &url]),
            CLIENT_DEADLINE,
        )?
        .stdout_text();
        ensure(rows == "pot|20.00\ntea|2.50\n", || format!("psql: {rows}"))?;
    }

    node.shell(&format!("COPY ({SELECT_PRICES}) TO 'prices.csv'"))?;
    let file = std::fs::read_to_string(context.path("prices.csv")).context("reading prices.csv")?;
    ensure(file == "pot,20.00\ntea,2.50\n", || format!("COPY: {file}"))?;

    let view = "CREATE MATERIALIZED VIEW dear AS SELECT item, eur FROM prices WHERE eur > 10";
    expect(
        "console",
        &post_to_console(&console, view)?,
        r#"{"end":{}}"#,
    )?;
    let has_row = || {
        Ok(node
            .shell("SELECT item FROM dear")?
            .contains("pot")
            .then_some(()))
    };
    poll_until(
        CLIENT_DEADLINE,
        || "the console's view has no rows in the shell".to_owned(),
        has_row,
    )?;
    expect(
        "a link",
        &curl(&[&format!(
            "{console}/api/sql?statement=DROP+MATERIALIZED+VIEW+dear"
        )])?,
        "POST",
    )?;
    node.shell("DROP MATERIALIZED VIEW dear")?;
    let tables = post_to_console(&console, "SHOW TABLES")?;
    ensure(
        tables.contains("PRICES") && !tables.contains("DEAR"),
        || format!("console: {tables}"),
    )?;
    check_masking(&node)?;
    node.stop()?;

    // The catalog is still in the cluster, so the shell must not replace it with an empty one.
    let node = Node::start(context, &[])?;
    expect(
        "shell",
        &node.thalweg(&["sql", "-e", "SHOW TABLES"])?.stderr,
        "cannot use the cluster's SQL server",
    )?;
    expect(
        "local shell",
        &node
            .thalweg(&["sql", "--local", "-e", "SHOW TOPICS"])?
            .stdout_text(),
        "prices",
    )?;
    check_local_views(&node)?;
    node.stop()
}

/// Checks that a view without a SQL server owns its topic: it does not adopt the records of others, resumes after its
/// own, and starts from the beginning after it has been dropped.
fn check_local_views(node: &Node<'_>) -> Result<(), TestError> {
    let args = ["--local", "-b", &node.bootstrap];
    let create = |name: &str| format!("CREATE MATERIALIZED VIEW {name} AS SELECT item FROM items;");
    let declare = "CREATE STREAM items (item STRING KEY, eur DOUBLE) WITH (KAFKA_TOPIC = 'prices', VALUE_FORMAT = 'JSON');";
    let input = "CREATE STREAM others (item STRING) WITH (KAFKA_TOPIC = 'others', FORMAT = 'JSON', PARTITIONS = 1);\n\
        CREATE MATERIALIZED VIEW `prices` AS SELECT item FROM others;\n\
        DROP MATERIALIZED VIEW `prices`;\n";
    let shell = start_interactive_shell(node.context, &args, input)?;
    await_output(&shell, "topic prices already has records")?;
    await_output(&shell, "materialized view prices does not exist")?;
    shell.kill()?;

    let copy = "STREAM copied AS SELECT * FROM items";
    let input =
        format!("{declare}\nCREATE {copy};\nCREATE OR REPLACE {copy} WHERE eur > 1;\n\u{4}");
    let shell = start_interactive_shell(node.context, &args, &input)?;
    await_output(
        &shell,
        "replacing query CSAS_COPIED_1 requires a SQL server",
    )?;
    shell.await_exit(CLIENT_DEADLINE)?;

    let (create, read) = (
        create("names"),
        "SELECT item FROM names EMIT CHANGES LIMIT 3;",
    );
    for statements in [
        format!("{declare} {create} {read} SHOW QUERIES;"),
        format!("{declare} {create} DROP MATERIALIZED VIEW names; {create} {read} SHOW QUERIES;"),
    ] {
        let shell = start_interactive_shell(node.context, &args, &format!("{statements}\n\u{4}"))?;
        shell.await_exit(CLIENT_DEADLINE)?;
        let output = shell.output_text();
        ensure(output.matches("CSAS_NAMES").count() == 1, || {
            format!("{statements}: {output}")
        })?;
    }
    Ok(())
}

/// Checks that a standalone console finds the SQL server, and that no statement gets around its masking rules.
fn check_masking(node: &Node<'_>) -> Result<(), TestError> {
    let mut command = Command::new(thalweg_binary(node.context)?);
    command.args([
        "console",
        "--listen",
        "127.0.0.1:0",
        "-b",
        &node.bootstrap,
        "--console-hide",
        "prices:key",
    ]);
    let (process, console) =
        ChildProcess::start_until_ready(&mut command, &node.context.path("console.log"))?;
    for (statement, expected) in [
        ("SHOW TABLES", "PRICES"),
        (SELECT_PRICES, "has masked fields"),
        ("SELECT CAST(item AS INT) FROM prices", "has masked fields"),
        (
            "CREATE TABLE leaked AS SELECT * FROM prices",
            "masks fields",
        ),
    ] {
        expect(statement, &post_to_console(&console, statement)?, expected)?;
    }
    process.terminate(CLIENT_DEADLINE).map(drop)
}

/// Starts three nodes. The first two run a SQL server, and the third runs a console, at the given addresses.
fn start_cluster<'a>(
    context: &'a ScenarioContext<'a>,
    addresses: &[String; 3],
) -> Result<Vec<Node<'a>>, TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "Apache Kafka has no SQL server".to_owned(),
        ));
    }
    let mut plans = Vec::new();
    for (option, address) in ["--sql", "--sql", "--console"].into_iter().zip(addresses) {
        let plan = context.launch_config()?.with_args(&[option, address]);
        let plan = ["default", "offsets.topic", "transaction.state.log"]
            .into_iter()
            .fold(plan, |plan, prefix| {
                plan.with_config(&format!("{prefix}.replication.factor"), "3")
            });
        plans.push(plan.with_config("group.initial.rebalance.delay.ms", "0"));
    }
    let (plans, processes) = LaunchConfig::start_cluster(plans, context)?;
    Ok(plans
        .iter()
        .zip(processes)
        .map(|(plan, process)| Node {
            context,
            process,
            bootstrap: plan.address(),
        })
        .collect())
}

pub(super) fn cluster_has_one_catalog(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let addresses = [(); 3].map(|()| format!("127.0.0.1:{}", context.reserve_port()));
    let mut nodes = start_cluster(context, &addresses)?;
    let (plain, servers, console) = (nodes.remove(2), &addresses[..2], &addresses[2]);
    let send = |server: &str, statement: &str| {
        post(&format!("{server}/statement"), &json!({ "sql": statement }))
    };
    let create = "CREATE TABLE t (k STRING PRIMARY KEY, v STRING) \
        WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON', PARTITIONS = 2)";
    plain.shell(create)?;
    plain.produce("t", "1", "a", r#"{"v":"older"}"#)?;
    plain.produce("t", "0", "a", r#"{"v":"newer"}"#)?;
    plain.produce("t", "0", "b", "not JSON")?;
    let rows = plain.shell("SELECT v FROM t EMIT CHANGES LIMIT 2")?;
    ensure(rows == "{\"V\":\"older\"}\n{\"V\":\"newer\"}\n", || {
        format!("a key in two partitions: {rows}")
    })?;

    let input =
        "help\nSELECT v FROM t EMIT CHANGES;\nSELECT 'result of ' || 'the next statement';\n";
    let shell = start_interactive_shell(context, &["-b", &plain.bootstrap], input)?;
    await_output(&shell, "Create and change")?;
    await_output(&shell, "newer")?;
    let altered = plain.thalweg(&["topic", "alter", "t", "--partitions", "3"])?;
    ensure(altered.status.success(), || {
        format!("adding a partition: {}", altered.stderr)
    })?;
    plain.produce("t", "2", "a", r#"{"v":"added"}"#)?;

    // One node reads the unreadable record, and both report it. Each node sees the other's changes immediately.
    expect(
        "console",
        &post_to_console(console, "CREATE TABLE u AS SELECT * FROM t")?,
        r#"{"end":{}}"#,
    )?;
    for server in servers {
        let is_counted = || {
            Ok(send(server, "SHOW QUERIES")?
                .contains("unreadable=")
                .then_some(()))
        };
        poll_until(
            CLIENT_DEADLINE,
            || format!("{server} does not count the unreadable record"),
            is_counted,
        )?;
    }
    for (at, statement, expected) in [
        (0, "PAUSE ALL", "PAUSED"),
        (1, "TERMINATE ALL", "\"rowCount\":0"),
    ] {
        expect(statement, &send(&servers[at], statement)?, "\"end\":true")?;
        expect(
            statement,
            &send(&servers[1 - at], "SHOW QUERIES")?,
            expected,
        )?;
    }
    await_output(&shell, "added")?;

    let used = shell.await_line(CLIENT_DEADLINE, |line| {
        servers
            .iter()
            .position(|at| line.ends_with(&format!("{at}.")))
    })?;
    // Suspend the shell, so that it sends its next statement only after the node has closed its ports.
    shell.pause()?;
    nodes.remove(used).stop()?;
    shell.resume()?;
    await_output(&shell, "result of the next statement")?;
    expect("shell", &plain.shell("SHOW TABLES")?, "\"U\"")?;
    expect(
        "console",
        &post_to_console(console, "SHOW TABLES")?,
        "\"U\"",
    )?;
    shell.kill()?;
    nodes
        .into_iter()
        .chain([plain])
        .try_for_each(|node| node.process.kill())
}
