//! Kills and restarts a SQL query that writes to a topic, as described in the guide's SQL page.

use super::{GuideRunner, fail_fast_shell_command};
use conformance::error::{TestError, ensure};
use conformance::external_tools;
use conformance::process::{CLIENT_DEADLINE, poll_until, run, run_unchecked};
use std::process::Command;

/// The command that runs the SQL query. It also enables the Postgres listener, which makes it print a line when it is
/// ready. The test waits for that line.
const SQL_QUERY_COMMAND: &str = "env TMPDIR=. thalweg sql --postgres 0 -e 'CREATE TABLE sold AS SELECT shop, COUNT(*) AS n FROM sales GROUP BY shop'";
const PRODUCE_SALES_COMMAND: &str =
    r#"seq 20 | sed 's/.*/{"shop":"Ulm"}/' | thalweg produce sales"#;

pub(super) fn check_exactly_once_after_kill(reader: &GuideRunner<'_>) -> Result<(), TestError> {
    reader.run_shell(&format!(
        "thalweg topic create sales -p 2 && {PRODUCE_SALES_COMMAND}"
    ))?;
    let query = reader.spawn_shell(SQL_QUERY_COMMAND)?;
    await_count(reader, 20)?;
    query.kill()?;
    reader.run_shell(PRODUCE_SALES_COMMAND)?;
    let query = reader.spawn_shell(SQL_QUERY_COMMAND)?;
    await_count(reader, 40)?;
    let port = query.await_line(CLIENT_DEADLINE, |line| {
        line.strip_prefix("ready 127.0.0.1:").map(str::to_owned)
    })?;
    check_postgres_clients(reader, &port)?;
    // A graceful shutdown commits the final results.
    let status = query.terminate(CLIENT_DEADLINE)?;
    ensure(status.success(), || {
        format!("the query exited with {status}")
    })?;
    let count = highest_sales_count(reader)?;
    ensure(count == Some(40), || {
        format!("40 sales were counted as {count:?}")
    })
}

/// Checks that Postgres clients can read the query's counts.
fn check_postgres_clients(reader: &GuideRunner<'_>, port: &str) -> Result<(), TestError> {
    if let Some(psql) = reader
        .ctx
        .tool_or_skip("psql", external_tools::psql_binary())?
    {
        let mut psql = Command::new(psql);
        psql.args([
            "-h",
            "127.0.0.1",
            "-p",
            port,
            "-U",
            "guide",
            "-tA",
            "-c",
            "SELECT shop, n FROM sold",
        ]);
        let output = run(&mut psql, CLIENT_DEADLINE)?.stdout_text();
        ensure(output == "Ulm|40\n", || format!("psql returned {output:?}"))?;
    }
    let python = external_tools::python_with_clients()
        .and_then(|python| Ok((python, external_tools::pg8000_dir()?)));
    if let Some((python, dir)) = reader.ctx.tool_or_skip("pg8000", python)? {
        let mut python = Command::new(python);
        python
            .arg(external_tools::manifests_dir().join("python_postgres.py"))
            .arg(port)
            .env("PYTHONPATH", dir);
        let output = run(&mut python, CLIENT_DEADLINE)?.stdout_text();
        ensure(output == "Ulm 40\n", || format!("pg8000 reads {output:?}"))?;
    }
    Ok(())
}

fn await_count(reader: &GuideRunner<'_>, expected: u64) -> Result<u64, TestError> {
    let few = || format!("the query has not counted {expected} sales");
    poll_until(CLIENT_DEADLINE, few, || {
        Ok(highest_sales_count(reader)?.filter(|count| *count >= expected))
    })
}

/// Returns the highest count in the query's topic, or `None` while it is empty.
fn highest_sales_count(reader: &GuideRunner<'_>) -> Result<Option<u64>, TestError> {
    let query = "thalweg sql -o json -e 'SELECT MAX(n) AS n FROM sold'";
    let output = run_unchecked(
        &mut reader.with_dir_and_env(fail_fast_shell_command(query)),
        CLIENT_DEADLINE,
    )?
    .stdout_text();
    Ok(output
        .trim()
        .strip_prefix("{\"N\":")
        .and_then(|rest| rest.strip_suffix('}')?.parse().ok()))
}
