//! Tests the statements, settings and exports of a node's SQL service, over HTTP and on the Postgres port.

use super::cli_commands::thalweg_binary;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools::system_python;
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, single_node_command};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, Signal, poll_until, run};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

/// A query that runs until it is stopped. With a small memory limit, it has spill files for as long as it runs.
const ENDLESS_SORT: &str = "SELECT n, repeat('x', 200) || n FROM generate_series(1, 1000000000000) AS g(n) ORDER BY n DESC";

/// A push query that evaluates lambdas for seconds on each record, and never yields meanwhile.
const COSTLY_PUSH_QUERY: &str = "SELECT REDUCE(GENERATE_SERIES(1, 3000), n, (a, x) => \
    REDUCE(GENERATE_SERIES(1, 3000), a, (b, y) => b + y)) FROM t EMIT CHANGES LIMIT 3";

/// Starts a node with an export store in the directory `exports`. Returns it with its HTTP and Postgres addresses. The
/// stream `t` has three rows and one unreadable record.
pub(super) fn start_node(
    context: &ScenarioContext<'_>,
) -> Result<(ChildProcess, String, String), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "Apache Kafka has no SQL server".to_owned(),
        ));
    }
    let store = format!(
        "storage.backend.class=FileSystemStorage\nstorage.root={}\n",
        context.path("exports").display()
    );
    std::fs::write(context.path("export.properties"), store)
        .context("writing the export configuration")?;
    let export = format!(
        "thalweg.sql.export.config.file={}",
        context.path("export.properties").display()
    );
    let [sql, postgres] = [(); 2].map(|()| format!("127.0.0.1:{}", context.reserve_port()));
    let mut command = single_node_command(&thalweg_binary(context)?, &context.dir);
    command.args(["--sql", &sql, "--postgres", &postgres]);
    command.args(["--set", "thalweg.sql.state.dir=sql-state"]);
    command.args([
        "--set",
        &export,
        "--set",
        "group.initial.rebalance.delay.ms=0",
    ]);
    let (node, bootstrap) =
        ChildProcess::start_until_ready(&mut command, &context.path("node.log"))?;
    let create = "CREATE STREAM t (k STRING, n INT) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON', PARTITIONS = 1)";
    expect_all(
        create,
        &post(&sql, &json!({ "sql": create }))?,
        &["\"end\":true"],
    )?;
    let records = "{\"k\":\"a\",\"n\":2000000000}\n{\"k\":\"a\",\"n\":2000000000}\n{}\nnot JSON\n";
    std::fs::write(context.path("records"), records).context("writing records")?;
    let mut produce = Command::new(thalweg_binary(context)?);
    run(
        produce
            .args(["produce", "t"])
            .arg(context.path("records"))
            .args(["-b", &bootstrap]),
        CLIENT_DEADLINE,
    )?;
    Ok((node, sql, postgres))
}

/// Starts an interactive `thalweg sql` on a pseudoterminal, into which `input` has already been typed.
pub(super) fn start_interactive_shell(
    context: &ScenarioContext<'_>,
    args: &[&str],
    input: &str,
) -> Result<ChildProcess, TestError> {
    let script = "import os, sys; keyboard, terminal = os.openpty(); os.set_inheritable(keyboard, True); \
        os.write(keyboard, sys.argv[1].encode()); os.dup2(terminal, 0); os.execv(sys.argv[2], sys.argv[2:])";
    let mut command = Command::new(system_python()?);
    command
        .args(["-c", script, input])
        .arg(thalweg_binary(context)?)
        .arg("sql")
        .args(args);
    ChildProcess::start(
        command.env("TERM", "dumb").env("HOME", &context.dir),
        &context.path("shell.log"),
    )
}

pub(super) fn await_output(process: &ChildProcess, expected: &str) -> Result<(), TestError> {
    process.await_line(CLIENT_DEADLINE, |line| {
        line.contains(expected).then_some(())
    })
}

pub(super) fn post(address: &str, body: &Value) -> Result<String, TestError> {
    post_to(&format!("{address}/statement"), body)
}

fn post_to(url: &str, body: &Value) -> Result<String, TestError> {
    let arguments = ["-sS", "-d", &body.to_string(), url];
    Ok(run(Command::new("curl").args(arguments), CLIENT_DEADLINE)?.stdout_text())
}

pub(super) fn expect_all(
    statement: &str,
    response: &str,
    expected: &[&str],
) -> Result<(), TestError> {
    ensure(expected.iter().all(|part| response.contains(part)), || {
        format!("{statement}: expected {expected:?}, got {response:?}")
    })
}

/// Starts a Postgres session. Returns it with its cancellation key.
fn connect(address: &str) -> Result<(TcpStream, Vec<u8>), TestError> {
    let mut stream = conformance::wire::connect(address)?;
    stream
        .write_all(b"\0\0\0\x10\0\x03\0\0user\0a\0\0")
        .context("sending the startup message")?;
    let mut key = read_through(&mut stream, b'K')?;
    read_through(&mut stream, b'Z')?;
    Ok((stream, key.split_off(key.len() - 8)))
}

fn send_query(stream: &mut TcpStream, statement: &str) -> Result<(), TestError> {
    let message = [
        &b"Q"[..],
        &(statement.len() as u32 + 5).to_be_bytes(),
        statement.as_bytes(),
        &[0],
    ]
    .concat();
    stream.write_all(&message).context("sending a query")
}

/// Reads the response to a statement, and checks that it contains every expected part.
fn expect_response(
    stream: &mut TcpStream,
    statement: &str,
    expected: &[&str],
) -> Result<(), TestError> {
    expect_all(
        statement,
        &String::from_utf8_lossy(&read_through(stream, b'Z')?),
        expected,
    )
}

/// Sends a CancelRequest, and waits until the server has handled it.
fn cancel(address: &str, key: &[u8]) -> Result<(), TestError> {
    let mut stream = conformance::wire::connect(address)?;
    stream
        .write_all(&[b"\0\0\0\x10\x04\xd2\x16\x2e", key].concat())
        .context("sending a cancel request")?;
    stream
        .read_to_end(&mut Vec::new())
        .context("waiting for the end of a cancel request")
        .map(drop)
}

/// Returns the bodies of the next messages, up to and including the first one of type `last`.
fn read_through(stream: &mut TcpStream, last: u8) -> Result<Vec<u8>, TestError> {
    let mut response = Vec::new();
    loop {
        let mut head = [0; 5];
        stream
            .read_exact(&mut head)
            .context("reading a message header")?;
        let mut body =
            vec![0; u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize - 4];
        stream.read_exact(&mut body).context("reading a message")?;
        response.extend(body);
        if head[0] == last {
            return Ok(response);
        }
    }
}

pub(super) fn postgres_port_runs_statements(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let (node, _, postgres) = start_node(context)?;
    let (mut stream, _) = connect(&postgres)?;
    let table = "CREATE TABLE p (id INT PRIMARY KEY, v STRING) WITH (KAFKA_TOPIC = 'p', FORMAT = 'JSON', PARTITIONS = 1)";
    let cases: [(&str, &[&str]); 20] = [
        (
            "SELECT SUM(n) FROM t",
            &["4000000000", "WARNING", "SELECT 1"],
        ),
        ("SELECT \"k\" FROM \"t\" GROUP BY k", &["SELECT 2"]),
        (table, &["CREATE TABLE"]),
        ("INSERT INTO p VALUES (7, 'seven')", &["INSERT 0 1"]),
        ("SELECT v FROM p WHERE id = 7", &["seven", "SELECT 1"]),
        (
            "SELECT relname FROM pg_class WHERE relname = 'p'",
            &["SELECT 1"],
        ),
        ("SELECT 1 FROM pg_class, p", &["C0A000"]),
        ("SELECT 1/0 AS version", &["C22012"]),
        (
            "SELECT EXTRACT(\"year\" FROM DATE '2031-01-01')",
            &["2031", "SELECT 1"],
        ),
        ("BEGIN; DROP TABLE p", &["C25001"]),
        ("ROLLBACK; DROP TABLE p", &["DROP TABLE"]),
        (
            "SELECT relname FROM pg_class WHERE relname = 'p'",
            &["SELECT 0"],
        ),
        ("EXPLAIN SELECT * FROM t", &["QUERY PLAN", "EXPLAIN"]),
        ("SET TIME ZONE 'Asia/Tokyo'", &["C0A000"]),
        (
            "COPY (SELECT k, n FROM t WHERE k = 'a') TO STDOUT (FORMAT csv, HEADER)",
            &["k,n\na,2000000000\n", "COPY 2"],
        ),
        ("COPY t TO STDOUT (FORMAT parquet)", &["PAR1", "COPY 3"]),
        (
            "BEGIN; DECLARE c CURSOR FOR SELECT n FROM t; FETCH 2 FROM c; FETCH 2 FROM c; COMMIT",
            &["FETCH 2", "FETCH 1"],
        ),
        (
            "BEGIN; SET LOCAL statement_timeout = '77s'; COMMIT; SHOW statement_timeout",
            &["\0\0\0\x010"],
        ),
        ("SET statement_memory_limit = '100GB'", &["C22023"]),
        (
            "SET statement_timeout = 1; SELECT pg_sleep(3600)",
            &["C57014"],
        ),
    ];
    for (statement, expected) in cases {
        send_query(&mut stream, statement)?;
        expect_response(&mut stream, statement, expected)?;
    }

    let (mut stream, _) = connect(&postgres)?;
    for (statement, expected) in super::sql_dbt::DBT_RUN {
        send_query(&mut stream, statement)?;
        expect_response(&mut stream, statement, expected)?;
    }
    node.terminate(CLIENT_DEADLINE).map(drop)
}

pub(super) fn http_applies_settings_and_exports(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let (node, sql, _) = start_node(context)?;
    let export = "COPY (SELECT k, n FROM t WHERE k = 'a') TO 'day/t.csv'";
    let cases: [(&str, &[&str]); 7] = [
        (
            "SELECT SUM(n) AS total FROM t",
            &["[\"TOTAL\"]", "\n[4000000000]\n", "\"warnings\":[\""],
        ),
        (
            "SET statement_timeout = '5s'",
            &["\"properties\":{\"statement_timeout\":\"5s\"}"],
        ),
        (
            "COPY (SELECT 'abcde') TO STDOUT",
            &["{\"data\":\"YWJjZGUK\"}", "\"rowCount\":1"],
        ),
        (export, &["wrote 2 rows"]),
        (export, &["already exists"]),
        ("COPY t TO '../t.csv'", &["invalid name"]),
        ("SELECT 1; DROP STREAM t", &["several statements"]),
    ];
    for (statement, expected) in cases {
        expect_all(
            statement,
            &post(&sql, &json!({ "sql": statement }))?,
            expected,
        )?;
    }
    let file = std::fs::read_to_string(context.path("exports/day/t.csv"))
        .context("reading the exported file")?;
    ensure(file == "a,2000000000\na,2000000000\n", || {
        format!("the exported file has {file:?}")
    })?;
    for (statement, properties, expected) in [
        (
            "SELECT 1",
            json!({ "statement_memory_limit": "100GB" }),
            "the server's limit",
        ),
        (
            "SELECT * FROM t EMIT CHANGES",
            json!({ "statement_timeout": 1 }),
            "statement timeout",
        ),
        (
            COSTLY_PUSH_QUERY,
            json!({ "statement_timeout": 200 }),
            "statement timeout",
        ),
    ] {
        expect_all(
            statement,
            &post(&sql, &json!({ "sql": statement, "properties": properties }))?,
            &[expected],
        )?;
    }
    check_query_stream_warnings(&sql)?;
    check_push_query_with_full_buffer(&sql)?;
    check_result_topics_inherit_retention(&sql)?;
    node.terminate(CLIENT_DEADLINE).map(drop)
}

fn check_result_topics_inherit_retention(sql: &str) -> Result<(), TestError> {
    let execute = |statement: &str| {
        expect_all(
            statement,
            &post(sql, &json!({ "sql": statement }))?,
            &["\"end\":true"],
        )
    };
    execute(
        "CREATE STREAM kept (n BIGINT) WITH (KAFKA_TOPIC = 'kept', FORMAT = 'JSON', PARTITIONS = 1, RETENTION_MS = 9000000000)",
    )?;

    for (name, options, retention_ms) in [
        ("COPIED", "", 9_000_000_000_i64),
        ("BACKDATED", "WITH (TIMESTAMP = 'n')", -1),
    ] {
        execute(&format!(
            "CREATE STREAM {name} {options} AS SELECT n FROM kept"
        ))?;

        // A declaration fails if its topic exists with another retention.
        execute(&format!(
            "CREATE STREAM {name}_check (n BIGINT) WITH (KAFKA_TOPIC = '{name}', FORMAT = 'JSON', RETENTION_MS = {retention_ms})"
        ))?;
    }
    Ok(())
}

/// Checks that `/query-stream` has a line after its rows only if the result is too large to be held back.
fn check_query_stream_warnings(sql: &str) -> Result<(), TestError> {
    for (statement, line_count, expected) in [
        ("SELECT n FROM t", 4, Some(0)),
        ("SELECT repeat(k, 600000) FROM t", 5, Some(4)),
        ("SELECT n FROM t EMIT CHANGES LIMIT 3", 4, None),
    ] {
        let response = post_to(&format!("{sql}/query-stream"), &json!({ "sql": statement }))?;
        let found = (
            response.lines().count(),
            response
                .lines()
                .position(|line| line.contains("1 unreadable record")),
        );
        ensure(found == (line_count, expected), || {
            format!("{statement}: line count and warning line are {found:?}")
        })?;
    }
    Ok(())
}

/// Checks that a push query neither loses nor repeats records if each result fills its buffer, so that the query must
/// wait for its client in the middle of a record batch.
fn check_push_query_with_full_buffer(sql: &str) -> Result<(), TestError> {
    let statement = "SELECT ROWOFFSET, LPAD('x', 300000, 'x') FROM t EMIT CHANGES LIMIT 3";
    let response = post(
        sql,
        &json!({ "sql": statement, "properties": { "statement_memory_limit": "1MB" } }),
    )?;
    let starts: Vec<&str> = response
        .lines()
        .skip(1)
        .filter_map(|line| line.get(..5))
        .collect();
    ensure(
        starts.len() == 4 && starts[..3] == ["[0,\"x", "[1,\"x", "[2,\"x"],
        || format!("{statement}: {starts:?}"),
    )
}

/// Returns whether there is a file under `dir` in a spill directory. Directories can disappear during the search.
fn has_spill_files(dir: &Path) -> bool {
    std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .any(|entry| {
            let path = entry.path();
            if path.is_file() {
                path.to_string_lossy().contains("/thalweg-spill-")
            } else {
                has_spill_files(&path)
            }
        })
}

pub(super) fn queries_stop_when_canceled_or_abandoned(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let (node, sql, postgres) = start_node(context)?;
    let await_spill_files = |expected: bool, when: &str| {
        let check = || Ok((has_spill_files(&context.path("sql-state")) == expected).then_some(()));
        poll_until(
            CLIENT_DEADLINE,
            || format!("{when}: expected spill files to exist: {expected}"),
            check,
        )
    };
    let (mut stream, key) = connect(&postgres)?;
    let waiting = "SELECT n FROM t EMIT CHANGES LIMIT 4";
    send_query(&mut stream, waiting)?;
    read_through(&mut stream, b'D')?;
    cancel(&postgres, &[&key[..7], &[!key[7]]].concat())?;
    post(&sql, &json!({ "sql": "INSERT INTO t VALUES ('b', 1)" }))?;
    expect_response(
        &mut stream,
        "a cancel request with a wrong key",
        &["SELECT 4"],
    )?;

    let timed = format!("SET statement_timeout = 200; {COSTLY_PUSH_QUERY}");
    send_query(&mut stream, &timed)?;
    expect_response(&mut stream, &timed, &["C57014", "statement timeout"])?;

    let catalog_query = "RESET statement_timeout; SET statement_memory_limit = '1MB'; \
        SELECT count(*) FROM pg_type, generate_series(1, 100)";
    send_query(&mut stream, catalog_query)?;
    expect_response(&mut stream, catalog_query, &["C53200", "system catalogs"])?;

    let sort = format!("SET statement_memory_limit = '32MB'; {ENDLESS_SORT}");
    send_query(&mut stream, &sort)?;
    await_spill_files(true, "before the cancel request")?;
    let response = post(&sql, &json!({ "sql": "SELECT COUNT(*) FROM t" }))?;
    expect_all("a query of another session", &response, &["\n[4]\n"])?;
    cancel(&postgres, &key)?;
    expect_response(&mut stream, "a cancel request", &["C57014", "user request"])?;
    await_spill_files(false, "after the cancel request")?;

    send_query(&mut stream, &sort)?;
    await_spill_files(true, "before the Postgres client disconnects")?;
    drop(stream);
    await_spill_files(false, "after the Postgres client disconnected")?;

    let body = json!({ "sql": ENDLESS_SORT, "properties": { "statement_memory_limit": "32MB" } })
        .to_string();
    let mut stream = conformance::wire::connect(&sql)?;
    write!(
        stream,
        "POST /query-stream HTTP/1.1\r\nHost: {sql}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .context("sending a request")?;
    await_spill_files(true, "before the HTTP client disconnects")?;
    drop(stream);
    await_spill_files(false, "after the HTTP client disconnected")?;

    let mut shell = start_interactive_shell(
        context,
        &["--server", &format!("http://{sql}")],
        &format!("{sort};\n"),
    )?;
    await_spill_files(true, "before Ctrl-C in the shell")?;
    shell.send_signal(Signal::INT)?;
    await_output(&shell, "statement canceled")?;
    await_spill_files(false, "after Ctrl-C in the shell")?;
    ensure(shell.is_alive(), || {
        "Ctrl-C ended the interactive shell".to_owned()
    })?;
    shell.kill()?;
    node.terminate(CLIENT_DEADLINE).map(drop)
}

pub(super) fn skipped_records_are_reported(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let (node, sql, postgres) = start_node(context)?;
    let await_response = |statement: &str, expected: &str| {
        let check = || {
            Ok(Some(post(&sql, &json!({ "sql": statement }))?)
                .filter(|text| text.contains(expected)))
        };
        poll_until(
            CLIENT_DEADLINE,
            || format!("{statement} never returned {expected:?}"),
            check,
        )
    };
    let create = "CREATE TABLE totals AS SELECT k, COUNT(*) AS n FROM t GROUP BY k";
    expect_all(
        create,
        &post(&sql, &json!({ "sql": create }))?,
        &["\"end\":true"],
    )?;
    await_response("SELECT * FROM totals", "[\"a\",2]")?;
    await_response("SHOW QUERIES", "unreadable=1 null_key=1")?;
    let (mut stream, _) = connect(&postgres)?;
    send_query(&mut stream, "SHOW QUERIES")?;
    expect_response(
        &mut stream,
        "SHOW QUERIES",
        &["RUNNING", "unreadable=1 null_key=1"],
    )?;

    let listed = post_to(&format!("{sql}/ksql"), &json!({ "ksql": "SHOW QUERIES" }))?;
    let listed: Value = serde_json::from_str(&listed)
        .map_err(|error| TestError::Failed(format!("{error}: {listed}")))?;
    let query = &listed[0]["queries"][0];
    ensure(query["skippedRecords"]["unreadable"] == 1, || {
        format!("SHOW QUERIES returned {query}")
    })?;
    let (id, topic) = (
        query["id"].as_str().unwrap_or_default(),
        query["deadLetterTopic"].as_str().unwrap_or_default(),
    );
    let metrics = run(
        Command::new("curl").args(["-sS", &format!("{sql}/metrics")]),
        CLIENT_DEADLINE,
    )?
    .stdout_text();
    let series =
        format!("thalweg_sql_skipped_records_total{{query=\"{id}\",reason=\"unreadable\"}} 1\n");
    expect_all("/metrics", &metrics, &[&series])?;

    let bootstrap = node.await_ready()?;
    let mut consume = Command::new(thalweg_binary(context)?);
    consume.args([
        "consume", topic, "--follow", "--count", "1", "--output", "json", "-b", &bootstrap,
    ]);
    let record = run(&mut consume, CLIENT_DEADLINE)?.stdout_text();
    expect_all(
        topic,
        &record,
        &[
            "not JSON",
            "__streams.errors.offset",
            "__streams.errors.message",
        ],
    )?;
    let log =
        std::fs::read_to_string(context.path("node.log")).context("reading the node's log")?;
    expect_all(
        "the log",
        &log,
        &["the record in t-0 at offset 3", "not valid JSON"],
    )?;

    // The broker deletes a group's offsets with their topic, so the lookup's copy and the query need the topic's ID.
    let lookup = "SELECT * FROM totals WHERE k = 'a'";
    await_response(lookup, "[\"a\",2]")?;
    for topic in ["t", "TOTALS"] {
        for action in ["delete", "create"] {
            let mut command = Command::new(thalweg_binary(context)?);
            command.args(["topic", action, topic, "-b", &bootstrap]);
            run(&mut command, CLIENT_DEADLINE)?;
        }
    }
    await_response(lookup, "TOTALS is out of date")?;
    await_response("SHOW QUERIES", "topic t was deleted and created again")?;

    views_recover_or_fail(context, &sql, &bootstrap)?;

    node.terminate(CLIENT_DEADLINE).map(drop)
}

/// Takes away the result of a view, then its source's old records, and then the source.
fn views_recover_or_fail(
    context: &ScenarioContext<'_>,
    sql: &str,
    bootstrap: &str,
) -> Result<(), TestError> {
    let send = |statement: &str| post(sql, &json!({ "sql": statement }));
    let expect =
        |statement: &str, expected: &str| expect_all(statement, &send(statement)?, &[expected]);
    let await_response = |statement: &str, expected: &str| {
        let failure = || {
            format!(
                "{statement} never returned {expected:?}: {:?}",
                send(statement)
            )
        };
        poll_until(CLIENT_DEADLINE, failure, || {
            Ok(send(statement)?.contains(expected).then_some(()))
        })
    };
    let thalweg = |arguments: &str| {
        let mut command = Command::new(thalweg_binary(context)?);
        command.args(arguments.split(' ')).args(["-b", bootstrap]);
        run(&mut command, CLIENT_DEADLINE).map(|output| output.stdout_text())
    };

    for statement in [
        "CREATE STREAM sales (n INT) WITH (KAFKA_TOPIC = 'sales', FORMAT = 'JSON', PARTITIONS = 2)",
        "INSERT INTO sales VALUES (1), (2), (2)",
        "CREATE MATERIALIZED VIEW counts AS SELECT n, count(*) AS sold FROM sales GROUP BY n",
        "REFRESH MATERIALIZED VIEW counts",
    ] {
        expect(statement, "\"end\":true")?;
    }
    expect("SHOW TOPICS", r#"["COUNTS","1"]"#)?;

    thalweg("topic delete COUNTS")?;
    thalweg("topic create COUNTS")?;
    await_response("SELECT 'sold ' || sum(sold) FROM counts", "sold 3")?;

    expect(
        "CREATE MATERIALIZED VIEW best AS SELECT max(sold) AS sold FROM counts",
        "\"end\":true",
    )?;
    let server = format!("http://{sql}");
    let push_query = "SELECT 'best ' || CAST(sold AS STRING) FROM best EMIT CHANGES;\n";
    let shell = start_interactive_shell(context, &["--server", &server], push_query)?;
    await_output(&shell, "best 2")?;

    thalweg("topic trim sales --before latest")?;
    let loss = "topic sales has deleted records since the view was created";
    expect("EXPLAIN DROP STREAM sales CASCADE", loss)?;
    expect("DROP STREAM sales CASCADE", loss)?;

    thalweg("topic delete sales")?;
    await_response("SELECT * FROM counts", "source topic sales was deleted")?;
    expect("SELECT * FROM best", "comes from a query that has failed")?;
    poll_until(
        CLIENT_DEADLINE,
        || "health does not name the query".to_owned(),
        || {
            Ok(thalweg("cluster health")?
                .contains("source topic sales was deleted")
                .then_some(()))
        },
    )?;

    expect("DROP MATERIALIZED VIEW counts CASCADE", "DELETE TOPIC")?;
    expect(
        "DROP MATERIALIZED VIEW counts DELETE TOPIC CASCADE",
        "also dropped BEST",
    )?;
    await_output(&shell, "BEST was dropped")?;

    shell.kill()
}
