//! Tests how a node supervises its services, which run in child processes. A service failure must never affect the
//! broker, and no service may keep running after the broker exits.

use super::cli_commands::thalweg_binary;
use super::metrics::{http_get, reserve_address};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, single_node_command};
use conformance::process::{
    CLIENT_DEADLINE, ChildProcess, poll_until, run, run_unchecked, send_signal,
};
use rustix::process::Signal;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;

/// A node with a schema registry and SQL, both enabled by configs instead of flags.
struct Node {
    binary: PathBuf,
    process: ChildProcess,
    bootstrap: String,
    metrics: String,
    registry: String,
    sql: String,
}

fn server_command(context: &ScenarioContext<'_>, configs: &[&str]) -> Result<Command, TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "Apache Kafka has no service processes".to_owned(),
        ));
    }
    let mut command = single_node_command(&thalweg_binary(context)?, &context.dir);
    command.args(configs.iter().flat_map(|config| ["--set", config]));
    Ok(command)
}

impl Node {
    fn start(context: &ScenarioContext<'_>, config: &str) -> Result<Node, TestError> {
        let (metrics, registry, sql) = (
            reserve_address(context)?,
            reserve_address(context)?,
            reserve_address(context)?,
        );
        let configs = [
            &format!("thalweg.metrics.listen={metrics}"),
            &format!("thalweg.schema.registry.listen={registry}"),
            &format!("thalweg.sql.listen={sql}"),
            config,
        ];
        let (process, bootstrap) = ChildProcess::start_until_ready(
            &mut server_command(context, &configs)?,
            &context.path("node.log"),
        )?;
        Ok(Node {
            binary: thalweg_binary(context)?,
            process,
            bootstrap,
            metrics,
            registry,
            sql,
        })
    }

    fn build_command(&self, words: &str) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(words.split(' ')).args(["-b", &self.bootstrap]);
        command
    }

    /// Waits until `service` is up with the given restart count. Returns its PID and its line in the health report.
    fn await_service_up(&self, service: &str, restarts: u32) -> Result<(u32, String), TestError> {
        poll_until(
            CLIENT_DEADLINE,
            || format!("{service} is not up after {restarts} restarts"),
            || {
                let (status, report) = http_get(&self.metrics, "/healthz")?;
                ensure(status.contains(" 200 "), || {
                    format!("a service makes the broker unhealthy: {report}")
                })?;
                let parse = |line: &str| {
                    let (pid, rest) = line
                        .strip_prefix(&format!("{service}: up, pid "))?
                        .split_once(", ")?;
                    rest.starts_with(&format!("{restarts} restarts"))
                        .then_some((pid.parse().ok()?, line.to_owned()))
                };
                Ok(report.lines().find_map(parse))
            },
        )
    }

    fn check_services(&self) -> Result<(), TestError> {
        for (address, path) in [(&self.registry, "/subjects"), (&self.sql, "/info")] {
            let (status, body) = http_get(address, path)?;
            ensure(status.contains(" 200 "), || {
                format!("{path}: {status} {body}")
            })?;
        }
        Ok(())
    }

    /// Starts a producer whose standard input stays open until the file `done` exists.
    fn start_producer(&self, context: &ScenarioContext<'_>) -> Result<ChildProcess, TestError> {
        run(
            &mut self.build_command("topic create pulse"),
            CLIENT_DEADLINE,
        )?;
        let script = r#"(until [ -e done ]; do echo x; sleep 0.02; done; echo last) | tee sent | "$0" produce pulse -b "$1""#;
        let mut command = Command::new("sh");
        command
            .args(["-c", script])
            .arg(&self.binary)
            .arg(&self.bootstrap)
            .current_dir(&context.dir);
        ChildProcess::start(&mut command, &context.path("producer.log"))
    }

    /// Stops the producer, and checks that the topic has exactly its records.
    fn check_producer(
        &self,
        context: &ScenarioContext<'_>,
        producer: &ChildProcess,
    ) -> Result<(), TestError> {
        std::fs::write(context.path("done"), "").context("done")?;
        producer.await_exit(CLIENT_DEADLINE)?;
        let sent = std::fs::read_to_string(context.path("sent")).context("sent")?;
        let count = sent.lines().count();
        let read = run(
            &mut self.build_command(&format!("consume pulse --from earliest --count {count}")),
            CLIENT_DEADLINE,
        )?;
        ensure(read.stdout_text().trim() == sent.trim(), || {
            format!("{count} records were sent; {}", producer.output_text())
        })
    }
}

/// Returns whether a process exists and is not a zombie.
fn is_running(pid: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

pub(super) fn services_restart_and_exit_with_node(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let node = Node::start(context, "num.partitions=1")?;
    let producer = node.start_producer(context)?;
    for restarts in 0..3 {
        for service in ["services", "sql"] {
            send_signal(node.await_service_up(service, restarts)?.0, Signal::KILL)?;
            node.await_service_up(service, restarts + 1)?;
            node.check_services()?;
        }
    }
    node.check_producer(context, &producer)?;
    let (_, metrics) = http_get(&node.metrics, "/metrics")?;
    for series in [
        r#"thalweg_service_up{service="sql"} 1"#,
        r#"thalweg_service_restarts_total{service="sql"} 3"#,
    ] {
        ensure(metrics.contains(series), || {
            format!("/metrics lacks {series}")
        })?;
    }
    ensure(
        context.path("data/__cluster_metadata-0/sql").is_dir(),
        || "SQL state is not in the data dir".to_owned(),
    )?;
    let children = [
        node.await_service_up("services", 3)?.0,
        node.await_service_up("sql", 3)?.0,
    ];
    // Signal only the node, not its process group.
    send_signal(node.process.pid(), Signal::KILL)?;
    poll_until(
        CLIENT_DEADLINE,
        || "a service outlived its node".to_owned(),
        || Ok((!children.into_iter().any(is_running)).then_some(())),
    )?;

    // The services can exit before their node has released the lock of its log directory, so wait for the node too.
    node.process.kill()?;

    // Restart the node on the same log directory, which now contains SQL state. A clean shutdown must wait for the
    // service processes to exit.
    let node = Node::start(context, "num.partitions=1")?;
    let children = [
        node.await_service_up("services", 0)?.0,
        node.await_service_up("sql", 0)?.0,
    ];
    let status = node.process.terminate(CLIENT_DEADLINE)?;
    ensure(
        status.success() && !children.into_iter().any(is_running),
        || format!("the node exited with {status}"),
    )
}

/// Creates the topic `wide`, whose 2,000 records each have a column `k` of 50 kB. Returns an expression that computes
/// 50 MB for each record.
fn create_wide_topic(context: &ScenarioContext<'_>, node: &Node) -> Result<String, TestError> {
    let padding = "x".repeat(50_000);
    let rows: String = (0..2_000)
        .map(|index| format!("{{\"k\": \"{index}{padding}\"}}\n"))
        .collect();
    std::fs::write(context.path("rows"), rows).context("rows")?;
    run(
        &mut node.build_command("topic create wide"),
        CLIENT_DEADLINE,
    )?;
    run(
        node.build_command("produce wide").arg(context.path("rows")),
        CLIENT_DEADLINE,
    )?;
    node.await_service_up("sql", 0)?;
    Ok(format!("concat({})", ["k"; 1000].join(", ")))
}

/// Runs a query, and returns the last line of the response, which is incomplete if the SQL process has exited.
fn last_response_line(node: &Node, query: &str) -> Result<String, TestError> {
    let (body, url) = (
        format!(r#"{{"ksql": "{query};"}}"#),
        format!("http://{}/query", node.sql),
    );
    let response = run_unchecked(
        Command::new("curl").args(["-sS", "-d", &body, &url]),
        CLIENT_DEADLINE,
    )?
    .stdout_text();
    Ok(response.lines().last().unwrap_or_default().to_owned())
}

pub(super) fn statement_memory_limit(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = Node::start(context, "thalweg.sql.statement.memory.max.bytes=16777216")?;
    let large_value = create_wide_topic(context, &node)?;
    for (query, expected) in [
        (
            "SELECT k, COUNT(*) AS n FROM wide GROUP BY k EMIT CHANGES LIMIT 2000",
            "exceeds statement_memory_limit",
        ),
        (
            &format!("SELECT max(length({large_value})) FROM wide"),
            "exceeded its memory limit",
        ),
    ] {
        let response = last_response_line(&node, query)?;
        ensure(response.contains(expected), || {
            format!("{query:.60} ended with {response:.300}")
        })?;
    }
    node.await_service_up("sql", 0).map(drop)
}

pub(super) fn memory_limit(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = Node::start(context, "thalweg.sql.memory.max.bytes=67108864")?;
    let producer = node.start_producer(context)?;
    let large_value = create_wide_topic(context, &node)?;
    // A continuous query may use 64 MiB to evaluate an expression, which is more than this process has left.
    last_response_line(
        &node,
        &format!("SELECT LEN({large_value}) AS n FROM wide EMIT CHANGES LIMIT 2000"),
    )?;
    let (_, report) = node.await_service_up("sql", 1)?;
    ensure(report.ends_with("last exit: memory limit exceeded"), || {
        report.clone()
    })?;
    node.await_service_up("services", 0)?;
    node.check_services()?;
    node.check_producer(context, &producer)
}

pub(super) fn invalid_service_configs(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let occupied = std::net::TcpListener::bind("127.0.0.1:0").context("binding a port")?;
    let occupied = format!(
        "thalweg.rest.proxy.listen={}",
        occupied.local_addr().context("binding a port")?
    );
    for (configs, message) in [
        (&[&*occupied][..], "cannot listen on"),
        (
            &["thalweg.console.listen=0.0.0.0:0"],
            "without authentication",
        ),
        (
            &["thalweg.sql.postgres.listen=127.0.0.1:0"],
            "needs thalweg.sql.listen",
        ),
        (
            &[
                "thalweg.sql.listen=127.0.0.1:0",
                "thalweg.sql.state.dir=/dev/null/sql",
            ],
            "set thalweg.sql.state.dir",
        ),
    ] {
        let failure = run(&mut server_command(context, configs)?, CLIENT_DEADLINE)
            .err()
            .map(|error| format!("{error:?}"));
        ensure(
            failure.as_ref().is_some_and(|text| text.contains(message)),
            || format!("{configs:?}: {failure:?}"),
        )?;
    }
    invalid_masking_rule_stops_only_the_console(context)
}

fn invalid_masking_rule_stops_only_the_console(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let console = reserve_address(context)?;
    let registry = reserve_address(context)?;
    let configs = [
        &format!("thalweg.console.listen={console}"),
        &format!("thalweg.schema.registry.listen={registry}"),
        "thalweg.console.hide=rides:value.a;rides:value.b",
    ];
    let (node, _) = ChildProcess::start_until_ready(
        &mut server_command(context, &configs)?,
        &context.path("node.log"),
    )?;

    let reason = "the console is not started: thalweg.console.hide";
    poll_until(
        CLIENT_DEADLINE,
        || format!("the log does not name the rule: {}", node.output_text()),
        || Ok(node.output_text().contains(reason).then_some(())),
    )?;
    let (status, _) = http_get(&registry, "/subjects")?;
    ensure(status.contains(" 200 "), || {
        format!("the registry responds with {status}")
    })?;
    ensure(TcpStream::connect(&console).is_err(), || {
        "the console accepts connections".to_owned()
    })
}

/// Starts a Postgres session. Returns `None` if the server has too many.
fn postgres_session(address: &str) -> Result<Option<TcpStream>, TestError> {
    let mut stream = conformance::wire::connect(address)?;
    stream
        .write_all(b"\0\0\0\x10\0\x03\0\0user\0a\0\0")
        .context("sending the startup message")?;
    let mut response = Vec::new();
    while !response.ends_with(b"Z\0\0\0\x05I") {
        let mut byte = [0];
        if stream
            .read(&mut byte)
            .context("reading the startup response")?
            == 0
        {
            let text = String::from_utf8_lossy(&response);
            return ensure(text.contains("53300"), || {
                format!("the session failed: {text}")
            })
            .map(|()| None);
        }
        response.extend(byte);
    }
    Ok(Some(stream))
}

pub(super) fn postgres_sessions(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let address = reserve_address(context)?;
    let _node = Node::start(context, &format!("thalweg.sql.postgres.listen={address}"))?;
    let query = b"SELECT pg_sleep(3600)\0";
    let message = [&b"Q"[..], &(query.len() as u32 + 4).to_be_bytes(), query].concat();
    let mut sessions = Vec::new();
    while let Some(mut session) = postgres_session(&address)?.filter(|_| sessions.len() <= 50) {
        session.write_all(&message).context("sending a query")?;
        sessions.push(session);
    }
    ensure(sessions.len() == 50, || {
        format!("one address got {} sessions", sessions.len())
    })?;
    drop(sessions);
    poll_until(
        CLIENT_DEADLINE,
        || "the sessions of dead clients stay open".to_owned(),
        || postgres_session(&address),
    )?;
    Ok(())
}
