//! Tests the statements, settings and exports of a node's SQL service, over HTTP and on the Postgres port.

use super::cli_commands::thalweg_binary;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, run};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

/// Starts a node with an export store in the directory `exports`. Returns it with its HTTP and Postgres addresses. The
/// stream `t` has three rows and one unreadable record.
fn start_node(context: &ScenarioContext<'_>) -> Result<(ChildProcess, String, String), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped("Apache Kafka has no SQL server".to_owned()));
    }
    let store =
        format!("storage.backend.class=FileSystemStorage\nstorage.root={}\n", context.path("exports").display());
    std::fs::write(context.path("export.properties"), store).context("writing the export configuration")?;
    let export = format!("thalweg.sql.export.config.file={}", context.path("export.properties").display());
    let [sql, postgres] = [(); 2].map(|()| format!("127.0.0.1:{}", context.reserve_port()));
    let mut command = Command::new(thalweg_binary(context)?);
    command.args(["server", "--data", "data", "--listen", "127.0.0.1:0", "--sql", &sql, "--postgres", &postgres]);
    command.args(["--set", &export, "--set", "group.initial.rebalance.delay.ms=0"]).current_dir(&context.dir);
    let node = ChildProcess::start(&mut command, &context.path("node.log"))?;
    let bootstrap = node.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned))?;
    let create = "CREATE STREAM t (k STRING, n INT) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON', PARTITIONS = 1)";
    expect_all(create, &post(&sql, &json!({ "sql": create }))?, &["\"end\":true"])?;
    let records = "{\"k\":\"a\",\"n\":2000000000}\n{\"k\":\"a\",\"n\":2000000000}\n{}\nnot JSON\n";
    std::fs::write(context.path("records"), records).context("writing records")?;
    let mut produce = Command::new(thalweg_binary(context)?);
    run(produce.args(["produce", "t"]).arg(context.path("records")).args(["-b", &bootstrap]), CLIENT_DEADLINE)?;
    Ok((node, sql, postgres))
}

fn post(address: &str, body: &Value) -> Result<String, TestError> {
    let arguments = ["-sS", "-d", &body.to_string(), &format!("http://{address}/statement")];
    Ok(run(Command::new("curl").args(arguments), CLIENT_DEADLINE)?.stdout_text())
}

fn expect_all(statement: &str, response: &str, expected: &[&str]) -> Result<(), TestError> {
    ensure(expected.iter().all(|part| response.contains(part)), || {
        format!("{statement}: expected {expected:?}, got {response:?}")
    })
}

/// Sends a message on the Postgres port, and returns the response up to ReadyForQuery as text.
fn exchange(stream: &mut TcpStream, message: &[u8]) -> Result<String, TestError> {
    stream.write_all(message).context("sending a message")?;
    let mut response = Vec::new();
    loop {
        let mut head = [0; 5];
        stream.read_exact(&mut head).context("reading a message header")?;
        let mut body = vec![0; u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize - 4];
        stream.read_exact(&mut body).context("reading a message")?;
        response.extend(body);
        if head[0] == b'Z' {
            return Ok(String::from_utf8_lossy(&response).into_owned());
        }
    }
}

pub(super) fn postgres_port_runs_statements(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let (node, _, postgres) = start_node(context)?;
    let mut stream = conformance::wire::connect(&postgres)?;
    exchange(&mut stream, b"\0\0\0\x10\0\x03\0\0user\0a\0\0")?;
    let table =
        "CREATE TABLE p (id INT PRIMARY KEY, v STRING) WITH (KAFKA_TOPIC = 'p', FORMAT = 'JSON', PARTITIONS = 1)";
    let cases: [(&str, &[&str]); 18] = [
        ("SELECT SUM(n) FROM t", &["4000000000", "WARNING", "SELECT 1"]),
        ("SELECT \"k\" FROM \"t\" GROUP BY k", &["SELECT 2"]),
        (table, &["CREATE TABLE"]),
        ("INSERT INTO p VALUES (7, 'seven')", &["INSERT 0 1"]),
        ("SELECT v FROM p WHERE id = 7", &["seven", "SELECT 1"]),
        ("SELECT relname FROM pg_class WHERE relname = 'p'", &["SELECT 1"]),
        ("SELECT 1 FROM pg_class, p", &["C0A000"]),
        ("BEGIN; DROP TABLE p", &["C25001"]),
        ("ROLLBACK; DROP TABLE p", &["DROP TABLE"]),
        ("SELECT relname FROM pg_class WHERE relname = 'p'", &["SELECT 0"]),
        ("EXPLAIN SELECT * FROM t", &["QUERY PLAN", "EXPLAIN"]),
        ("SET TIME ZONE 'Asia/Tokyo'", &["C0A000"]),
        ("COPY (SELECT k, n FROM t WHERE k = 'a') TO STDOUT (FORMAT csv, HEADER)", &["k,n\na,2000000000\n", "COPY 2"]),
        ("COPY t TO STDOUT (FORMAT parquet)", &["PAR1", "COPY 3"]),
        (
            "BEGIN; DECLARE c CURSOR FOR SELECT n FROM t; FETCH 2 FROM c; FETCH 2 FROM c; COMMIT",
            &["FETCH 2", "FETCH 1"],
        ),
        ("BEGIN; SET LOCAL statement_timeout = '77s'; COMMIT; SHOW statement_timeout", &["\0\0\0\x010"]),
        ("SET statement_memory_limit = '100GB'", &["C22023"]),
        ("SET statement_timeout = 1; SELECT pg_sleep(3600)", &["C57014"]),
    ];
    for (statement, expected) in cases {
        let message = [&b"Q"[..], &(statement.len() as u32 + 5).to_be_bytes(), statement.as_bytes(), &[0]].concat();
        expect_all(statement, &exchange(&mut stream, &message)?, expected)?;
    }
    node.terminate(CLIENT_DEADLINE).map(drop)
}

pub(super) fn http_applies_settings_and_exports(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let (node, sql, _) = start_node(context)?;
    let export = "COPY (SELECT k, n FROM t WHERE k = 'a') TO 'day/t.csv'";
    let cases: [(&str, &[&str]); 7] = [
        ("SELECT SUM(n) AS total FROM t", &["[\"TOTAL\"]", "\n[4000000000]\n", "\"warnings\":[\""]),
        ("SET statement_timeout = '5s'", &["\"properties\":{\"statement_timeout\":\"5s\"}"]),
        ("COPY (SELECT 'abcde') TO STDOUT", &["{\"data\":\"YWJjZGUK\"}", "\"rowCount\":1"]),
        (export, &["wrote 2 rows"]),
        (export, &["already exists"]),
        ("COPY t TO '../t.csv'", &["invalid name"]),
        ("SELECT 1; DROP STREAM t", &["several statements"]),
    ];
    for (statement, expected) in cases {
        expect_all(statement, &post(&sql, &json!({ "sql": statement }))?, expected)?;
    }
    let file = std::fs::read_to_string(context.path("exports/day/t.csv")).context("reading the exported file")?;
    ensure(file == "a,2000000000\na,2000000000\n", || format!("the exported file has {file:?}"))?;
    for (statement, properties, expected) in [
        ("SELECT 1", json!({ "statement_memory_limit": "100GB" }), "the server's limit"),
        ("SELECT * FROM t EMIT CHANGES", json!({ "statement_timeout": 1 }), "statement timeout"),
    ] {
        expect_all(statement, &post(&sql, &json!({ "sql": statement, "properties": properties }))?, &[expected])?;
    }
    node.terminate(CLIENT_DEADLINE).map(drop)
}
