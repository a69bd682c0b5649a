//! Kills and restarts a SQL query that writes to a topic, as described in the guide's SQL page.

use super::{Reader, strict_shell};
use conformance::fault::{Fault, ensure};
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, run, run_any, until};
use std::process::Command;

/// The query command. It prints a ready line because it also serves Postgres clients.
const QUERY: &str = "env TMPDIR=. thalweg sql --postgres 0 -e 'CREATE TABLE sold AS SELECT shop, COUNT(*) AS n FROM sales GROUP BY shop'";
const SALES: &str = r#"seq 20 | sed 's/.*/{"shop":"Ulm"}/' | thalweg produce sales"#;

pub(super) fn count_once_when_killed(reader: &Reader<'_>) -> Result<(), Fault> {
    reader.shell(&format!("thalweg topic create sales -p 2 && {SALES}"))?;
    let query = reader.start(QUERY)?;
    await_count(reader, 20)?;
    query.kill()?;
    reader.shell(SALES)?;
    let query = reader.start(QUERY)?;
    await_count(reader, 40)?;
    let port = query.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready 127.0.0.1:").map(str::to_owned))?;
    are_read_by_others(reader, &port)?;
    // A graceful shutdown commits the final results.
    let status = query.terminate(CLIENT_DEADLINE)?;
    ensure(status.success(), || format!("the end of the query: {status}"))?;
    let count = count(reader)?;
    ensure(count == Some(40), || format!("40 sales were counted as {count:?}"))
}

/// Checks that Postgres clients can read the query's counts.
fn are_read_by_others(reader: &Reader<'_>, port: &str) -> Result<(), Fault> {
    if let Some(psql) = reader.scene.peer("psql", peers::psql())? {
        let mut psql = Command::new(psql);
        psql.args(["-h", "127.0.0.1", "-p", port, "-U", "guide", "-tA", "-c", "SELECT shop, n FROM sold"]);
        let said = run(&mut psql, CLIENT_DEADLINE)?.text();
        ensure(said == "Ulm|40\n", || format!("psql reads {said:?}"))?;
    }
    let python = peers::python().and_then(|python| Ok((python, peers::pg8000()?)));
    if let Some((python, folder)) = reader.scene.peer("pg8000", python)? {
        let mut python = Command::new(python);
        python.arg(peers::manifests().join("python_postgres.py")).arg(port).env("PYTHONPATH", folder);
        let said = run(&mut python, CLIENT_DEADLINE)?.text();
        ensure(said == "Ulm 40\n", || format!("pg8000 reads {said:?}"))?;
    }
    Ok(())
}

fn await_count(reader: &Reader<'_>, wanted: u64) -> Result<u64, Fault> {
    let few = || format!("the query has not counted {wanted} sales");
    until(CLIENT_DEADLINE, few, || Ok(count(reader)?.filter(|count| *count >= wanted)))
}

/// Returns the highest count in the query's topic, or `None` while it is empty.
fn count(reader: &Reader<'_>) -> Result<Option<u64>, Fault> {
    let ask = "thalweg sql -o json -e 'SELECT MAX(n) AS n FROM sold'";
    let said = run_any(&mut reader.command(strict_shell(ask)), CLIENT_DEADLINE)?.text();
    Ok(said.trim().strip_prefix("{\"N\":").and_then(|rest| rest.strip_suffix('}')?.parse().ok()))
}
