//! Tests that persistent SQL queries continue exactly after a mirror's cutover and after a failback.

use super::cli_commands::{ensure_contains, thalweg_binary};
use conformance::error::{TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, run, run_unchecked};
use std::path::PathBuf;
use std::process::Command;

const DECLARE_ORDERS: &str = "CREATE STREAM orders (city STRING, n INT) \
    WITH (KAFKA_TOPIC = 'orders', VALUE_FORMAT = 'JSON', PARTITIONS = 1)";
const CREATE_PAYOUTS: &str = "CREATE STREAM payouts AS SELECT * FROM orders";
/// A query with a repartition topic and a changelog.
const CREATE_TOTALS: &str =
    "CREATE TABLE totals AS SELECT city, SUM(n) AS total FROM orders GROUP BY city";

/// A cluster of one node that runs the SQL service.
struct Site {
    _node: ChildProcess,
    binary: PathBuf,
    address: String,
}

pub(super) fn queries_continue(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        let reason = "Apache Kafka has no SQL server";
        return Err(TestError::Skipped(reason.to_owned()));
    }

    let primary = Site::start(context, "primary")?;
    let standby = Site::start(context, "standby")?;
    let other = Site::start(context, "other")?;

    primary.sql(&[DECLARE_ORDERS, CREATE_PAYOUTS, CREATE_TOTALS])?;
    primary.add_order_and_expect(1)?;

    other.thalweg(&format!(
        "mirror create m --source {} --exclude-topics _thalweg_sql",
        primary.address
    ))?;

    // A topic that the mirror takes over has another ID than at the source, unlike those that it creates.
    standby.thalweg("topic create orders --partitions 1")?;
    standby.thalweg(&format!("mirror create m --source {}", primary.address))?;
    standby.await_output("SHOW QUERIES", "waits until mirror m")?;
    standby.expect_refusal(&["PAUSE ALL"], "read-only while mirror m")?;

    other.thalweg("mirror promote m")?;
    resume_without_the_catalog(&other)?;

    standby.thalweg("mirror promote m")?;
    standby.add_order_and_expect(2)?;

    // The primary's local state now includes an order that the failback removes.
    primary.sql(&["INSERT INTO orders (city, n) VALUES ('ulm', 1000)"])?;
    primary.await_output("SELECT total FROM totals", "1001")?;

    primary.thalweg(&format!(
        "mirror create back --source {} --failback --yes",
        standby.address
    ))?;
    primary.await_output("SHOW QUERIES", "waits until mirror back")?;
    standby.add_order_and_expect(3)?;

    primary.thalweg("mirror promote back")?;
    primary.add_order_and_expect(4)
}

/// Creates the queries again on a cluster that has their topics and groups, but a catalog of its own.
fn resume_without_the_catalog(site: &Site) -> Result<(), TestError> {
    site.sql(&["CREATE TYPE unrelated AS ARRAY<INT>", DECLARE_ORDERS])?;
    site.expect_refusal(&[CREATE_PAYOUTS], "would write all of its results again")?;

    site.sql(&["SET 'query.resume' = 'true'", CREATE_PAYOUTS, CREATE_TOTALS])?;
    site.add_order_and_expect(2)
}

impl Site {
    fn start(context: &ScenarioContext<'_>, name: &str) -> Result<Site, TestError> {
        let binary = thalweg_binary(context)?;
        let sql_address = format!("127.0.0.1:{}", context.reserve_port());

        let mut command = Command::new(&binary);
        command
            .args(["server", "--data", name, "--listen", "127.0.0.1:0"])
            .args(["--sql", &sql_address])
            .args(["--set", "group.initial.rebalance.delay.ms=0"])
            .current_dir(&context.dir);

        let (node, address) =
            ChildProcess::start_until_ready(&mut command, &context.path(&format!("{name}.log")))?;

        Ok(Site {
            _node: node,
            binary,
            address,
        })
    }

    fn thalweg(&self, arguments: &str) -> Result<(), TestError> {
        let mut command = Command::new(&self.binary);
        command
            .args(arguments.split(' '))
            .args(["-b", &self.address]);

        run(&mut command, CLIENT_DEADLINE).map(drop)
    }

    fn sql_command(&self, statements: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(["sql", "-b", &self.address, "-e", &statements.join("; ")]);
        command
    }

    fn sql(&self, statements: &[&str]) -> Result<String, TestError> {
        let output = run(&mut self.sql_command(statements), CLIENT_DEADLINE)?;

        Ok(output.stdout_text())
    }

    fn expect_refusal(&self, statements: &[&str], reason: &str) -> Result<(), TestError> {
        let output = run_unchecked(&mut self.sql_command(statements), CLIENT_DEADLINE)?;

        ensure(!output.status.success(), || {
            format!("{statements:?} succeeded")
        })?;
        ensure_contains(&output.stderr, &[reason])
    }

    fn await_output(&self, statement: &str, expected: &str) -> Result<(), TestError> {
        let failure = || {
            format!(
                "{statement} does not return `{expected}`: {:?}",
                self.sql(&[statement])
            )
        };

        poll_until(CLIENT_DEADLINE, failure, || {
            let output = self.sql(&[statement])?;
            Ok(output.contains(expected).then_some(()))
        })
    }

    /// Adds order number `count`, whose `n` is that number, and waits until both results have each order once.
    fn add_order_and_expect(&self, count: u32) -> Result<(), TestError> {
        let total: u32 = (1..=count).sum();
        self.sql(&[&format!(
            "INSERT INTO orders (city, n) VALUES ('ulm', {count})"
        )])?;

        self.await_output(
            "SELECT 'payouts: ' || COUNT(*) || ', last: ' || COALESCE(MAX(n), 0) || '.' FROM payouts",
            &format!("payouts: {count}, last: {count}."),
        )?;
        self.await_output(
            "SELECT 'total: ' || total || '.' FROM totals",
            &format!("total: {total}."),
        )
    }
}
