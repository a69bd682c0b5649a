//! Tests that a node's built-in services authorize each request with the user and host of the original client.

mod tenants;

use super::cli_commands::thalweg_binary;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, run, run_unchecked};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;

const ADMIN_CREDENTIALS: &str = "admin:a:dmin";
const ALICE_CREDENTIALS: &str = "alice:ali";
/// The address that the test's requests come from. It differs from 127.0.0.1, which the node uses when it connects to
/// itself.
const CLIENT_HOST: &str = "127.0.0.2";

/// A node with an authorizer, the topics `rides` and `fares`, all HTTP services and a Postgres port.
struct Node {
    binary_path: PathBuf,
    process: ChildProcess,
    bootstrap: String,
    dir: PathBuf,
    registry: String,
    proxy: String,
    sql: String,
    console: String,
    postgres: String,
}

impl Node {
    fn start(context: &ScenarioContext<'_>) -> Result<Node, TestError> {
        if context.harness.target == BrokerKind::Kafka {
            return Err(TestError::Skipped(
                "Apache Kafka has no HTTP services".to_owned(),
            ));
        }
        let binary_path = thalweg_binary(context)?;
        let [registry, proxy, sql, console, postgres] =
            [(); 5].map(|()| format!("127.0.0.1:{}", context.reserve_port()));
        let mut command = Command::new(&binary_path);
        command.args([
            "server",
            "--data",
            "data",
            "--schema-registry",
            &registry,
            "--rest-proxy",
            &proxy,
        ]);
        command.args([
            "--sql",
            &sql,
            "--console",
            &console,
            "--set",
            "group.initial.rebalance.delay.ms=0",
        ]);
        command.args(["--postgres", &postgres]);
        command.args(
            super::http::user_configs()
                .iter()
                .flat_map(|config| ["--set", config]),
        );
        let (process, bootstrap) = ChildProcess::start_until_ready(
            command.current_dir(&context.dir),
            &context.path("node.log"),
        )?;
        let login = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=\
            org.apache.kafka.common.security.plain.PlainLoginModule required username=\"admin\" password=\"a:dmin\";\n";
        std::fs::write(context.path("admin.properties"), login)
            .context("writing the client configuration")?;
        let node = Node {
            binary_path,
            process,
            bootstrap,
            dir: context.dir.clone(),
            registry,
            proxy,
            sql,
            console,
            postgres,
        };
        node.run_as_admin("topic create rides fares")?;
        Ok(node)
    }

    /// Runs a CLI command as the super user.
    fn run_as_admin(&self, words: &str) -> Result<String, TestError> {
        let mut command = Command::new(&self.binary_path);
        command.args(words.split(' ')).args([
            "-b",
            &self.bootstrap,
            "--command-config",
            "admin.properties",
        ]);
        run(command.current_dir(&self.dir), CLIENT_DEADLINE).map(|output| output.stdout_text())
    }

    /// Sends `METHOD ADDRESS/PATH` from `host`, checks the status, and returns the body.
    fn expect_status(
        &self,
        status: u16,
        (user, host): (&str, &str),
        line: &str,
        body: &Value,
    ) -> Result<String, TestError> {
        let (method, url) = line.split_once(' ').unwrap_or(("GET", line));
        let mut command = Command::new("curl");
        command.args([
            "-sS",
            "-w",
            "%{http_code}",
            "--interface",
            host,
            "-u",
            user,
            "-X",
            method,
            url,
        ]);
        if !body.is_null() {
            command.args([
                "-H",
                "Content-Type: application/json",
                "-d",
                &body.to_string(),
            ]);
        }
        let response = run(&mut command, CLIENT_DEADLINE)?.stdout_text();
        let is_expected = response.ends_with(&status.to_string());
        ensure(is_expected, || {
            format!("{user} at {host}: {line} {body}: expected {status}, got {response}")
        })?;
        Ok(response)
    }

    fn run_sql(&self, status: u16, user: &str, statement: &str) -> Result<String, TestError> {
        self.expect_status(
            status,
            (user, CLIENT_HOST),
            &format!("POST {}/ksql", self.sql),
            &json!({ "ksql": statement }),
        )
    }

    /// Stops the node and checks its audit log. Each element of `denials` is a list of words that must all appear in
    /// one log entry about a denied request.
    fn stop_and_check_audit_log(self, denials: &[&[&str]]) -> Result<(), TestError> {
        self.process.stop()?;
        let audit = read_audit_log(&self.dir)?;
        denials.iter().try_for_each(|words| {
            ensure(has_denial(&audit, words), || {
                format!("the audit log has no denial with {words:?}: {audit}")
            })
        })
    }
}

fn read_audit_log(node_dir: &Path) -> Result<String, TestError> {
    std::fs::read_to_string(node_dir.join("audit.log")).context("reading the audit log")
}

/// Returns whether an entry of the `audit` log is about a denied request and has all `words`.
fn has_denial(audit: &str, words: &[&str]) -> bool {
    let mut denials = audit
        .lines()
        .filter(|line| line.contains("\"allowed\":false"));

    denials.any(|line| words.iter().all(|word| line.contains(word)))
}

/// The shell finds the SQL server without any permission on its topic, and the console passes on its user's address.
pub(super) fn sql_shell_and_console_act_as_user(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let node = Node::start(context)?;
    for (topic, host) in [("rides", CLIENT_HOST), ("fares", "127.0.0.1")] {
        node.run_as_admin(&format!(
            "acl allow alice read --topic {topic} --host {host}"
        ))?;
        let declare = format!(
            "CREATE STREAM {topic}_s (n INT) WITH (KAFKA_TOPIC='{topic}', VALUE_FORMAT='JSON');"
        );
        node.run_sql(200, ADMIN_CREDENTIALS, &declare)?;
    }
    let admin = std::fs::read_to_string(context.path("admin.properties"))
        .context("reading the client configuration")?;
    let alice = admin.replace("a:dmin", "ali").replace("admin", "alice");
    std::fs::write(context.path("alice.properties"), alice)
        .context("writing the client configuration")?;
    let mut shell = Command::new(&node.binary_path);
    shell.args([
        "sql",
        "-e",
        "SHOW STREAMS",
        "-b",
        &node.bootstrap,
        "--command-config",
        "alice.properties",
    ]);
    let listed = run(shell.current_dir(&node.dir), CLIENT_DEADLINE)?.stdout_text();
    ensure(
        listed.contains("FARES_S") && !listed.contains("RIDES_S"),
        || format!("the shell lists {listed}"),
    )?;
    let url = format!("{}/api/sql?statement=SHOW+STREAMS", node.console);
    let listed = node.expect_status(200, (ALICE_CREDENTIALS, CLIENT_HOST), &url, &Value::Null)?;
    ensure(
        listed.contains("RIDES_S") && !listed.contains("FARES_S"),
        || format!("the console lists {listed}"),
    )?;
    node.stop_and_check_audit_log(&[])
}

/// Every path from the Postgres port to a topic applies the user's ACLs.
pub(super) fn postgres_acls_apply(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    const DENIED: &str = "ERROR:  42501";
    let node = Node::start(context)?;
    let psql = external_tools::psql_binary()?;

    std::fs::write(context.path("password"), "ali").context("writing the password")?;
    node.run_as_admin("user create alice --password-file password")?;

    for name in ["rides", "fares", "hidden"] {
        let options = format!("KAFKA_TOPIC='{name}', FORMAT='JSON', PARTITIONS=1");
        let declare =
            format!("CREATE TABLE {name}_t (id INT PRIMARY KEY, v STRING) WITH ({options});");
        node.run_sql(
            200,
            ADMIN_CREDENTIALS,
            &format!("{declare} INSERT INTO {name}_t VALUES (1, '{name} row');"),
        )?;
    }
    for name in ["rides", "fares", "hidden"] {
        let create = format!("CREATE VIEW {name}_v AS SELECT v FROM {name}_t;");
        node.run_sql(200, ADMIN_CREDENTIALS, &create)?;
    }
    node.run_as_admin("acl allow alice read --topic rides")?;
    node.run_as_admin("acl allow alice write --topic fares")?;
    let run_as_alice = |statement: &str| -> Result<String, TestError> {
        let mut command = Command::new(&psql);
        command.args(["-XAt", "-v", "VERBOSITY=verbose", "-c", statement]);
        command.arg(format!(
            "postgresql://{ALICE_CREDENTIALS}@{}/thalweg",
            node.postgres
        ));
        run_unchecked(&mut command, CLIENT_DEADLINE)
            .map(|output| output.stdout_text() + &output.stderr)
    };
    let await_output = |statement: &str, expected: &str| {
        let check = || Ok(run_as_alice(statement)?.contains(expected).then_some(()));
        poll_until(
            CLIENT_DEADLINE,
            || format!("{statement} never returned {expected:?}"),
            check,
        )
    };
    await_output("INSERT INTO fares_t VALUES (2, 'new')", "INSERT 0 1")?;
    for (statement, expected) in [
        ("SELECT current_user, v FROM rides_t", "alice|rides row"),
        ("SELECT v FROM rides_t WHERE id = 1", "rides row"),
        (
            "SELECT relname FROM pg_class WHERE relname LIKE '%s_t' ORDER BY 1",
            "fares_t\nrides_t\n",
        ),
        (
            "SELECT count(*) = 0 FROM pg_class WHERE relname = 'hidden_t'",
            "t\n",
        ),
        ("SELECT v FROM hidden_t", "ERROR:  42P01"),
        ("SELECT * FROM hidden", "ERROR:  42P01"),
        ("SELECT v FROM fares_t", DENIED),
        ("SELECT v FROM fares_t WHERE id = 1", DENIED),
        ("SELECT * FROM fares", DENIED),
        (
            "SELECT v FROM rides_t WHERE EXISTS (SELECT 1 FROM fares_t)",
            DENIED,
        ),
        ("EXPLAIN ANALYZE SELECT v FROM fares_t", DENIED),
        ("SELECT v FROM fares_t EMIT CHANGES LIMIT 1", DENIED),
        ("PRINT fares FROM BEGINNING LIMIT 1", DENIED),
        (
            "DECLARE c CURSOR WITH HOLD FOR SELECT v FROM fares_t",
            DENIED,
        ),
        ("COPY fares_t TO STDOUT", DENIED),
        ("COPY fares_t TO STDOUT (FORMAT parquet)", DENIED),
        ("COPY rides_t TO 'rides.csv'", DENIED),
        ("INSERT INTO rides_t VALUES (2, 'new')", DENIED),
        (
            "CREATE MATERIALIZED VIEW mine AS SELECT * FROM rides_t",
            DENIED,
        ),
        ("DROP TABLE rides_t CASCADE", DENIED),
        ("SELECT v FROM rides_v", "rides row"),
        ("SELECT v FROM fares_v", DENIED),
        ("SELECT v FROM hidden_v", "ERROR:  42P01"),
        ("SELECT viewname FROM pg_views", "fares_v\nrides_v\n"),
        ("CREATE VIEW mine AS SELECT v FROM fares_v", DENIED),
        ("CREATE VIEW hidden_v AS SELECT 1", DENIED),
        ("CREATE OR REPLACE VIEW rides_v AS SELECT 'x' AS v", DENIED),
        ("ALTER VIEW rides_v RENAME TO mine", DENIED),
        ("CREATE VIEW mine AS SELECT v FROM rides_v", "CREATE VIEW"),
        ("ALTER VIEW mine RENAME TO hidden_t", DENIED),
        ("ALTER VIEW mine RENAME TO own", "ALTER VIEW"),
    ] {
        let output = run_as_alice(statement)?;
        ensure(output.starts_with(expected), || {
            format!("{statement}: expected {expected:?}, got {output:?}")
        })?;
    }

    // Alice's view is private, so only DROP shows it to an administrator.
    node.run_sql(
        403,
        ADMIN_CREDENTIALS,
        "ALTER VIEW rides_v RENAME TO other;",
    )?;
    node.run_sql(200, ADMIN_CREDENTIALS, "DROP VIEW rides_v CASCADE;")?;
    await_output("SELECT v FROM own", "ERROR:  42P01")?;

    // The node now has a local copy of the table, which must not outlast the permission.
    node.run_as_admin("acl deny alice read --topic rides")?;
    await_output("SELECT v FROM rides_t WHERE id = 1", "ERROR")?;
    node.stop_and_check_audit_log(&[
        &["User:alice", "READ", "TOPIC:fares"],
        &["User:alice", "WRITE", "TOPIC:rides"],
    ])
}

pub(super) fn schema_acls_apply(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = Node::start(context)?;
    node.run_as_admin("acl allow alice all --topic rides")?;
    let secret = json!({ "schema": r#"{"type":"fixed","name":"Secret","size":4}"# });
    let reference = json!([{ "name": "Secret", "subject": "fares-value", "version": 1 }]);
    let alias = json!({ "alias": "fares-value" });
    for (status, user, method, path, body) in [
        (
            200,
            ADMIN_CREDENTIALS,
            "POST",
            "subjects/fares-value/versions",
            secret.clone(),
        ),
        (
            403,
            ALICE_CREDENTIALS,
            "POST",
            "subjects/rides-value/versions",
            json!({ "schema": "\"Secret\"", "references": reference }),
        ),
        (
            403,
            ALICE_CREDENTIALS,
            "POST",
            "subjects/fares-value/versions",
            json!({ "schema": 7 }),
        ),
        (
            403,
            ALICE_CREDENTIALS,
            "PUT",
            "mode/rides-value",
            json!({ "mode": "IMPORT" }),
        ),
        (
            403,
            ALICE_CREDENTIALS,
            "PUT",
            "config/rides-key",
            alias.clone(),
        ),
        (
            200,
            ALICE_CREDENTIALS,
            "PUT",
            "config/rides-key",
            json!({ "compatibility": "NONE" }),
        ),
        (200, ADMIN_CREDENTIALS, "PUT", "config/rides-key", alias),
        (
            403,
            ALICE_CREDENTIALS,
            "GET",
            "subjects/rides-key/versions/1",
            Value::Null,
        ),
        (
            403,
            ALICE_CREDENTIALS,
            "DELETE",
            "subjects/rides-key",
            Value::Null,
        ),
        (
            200,
            ALICE_CREDENTIALS,
            "POST",
            "subjects/rides-value/versions",
            json!({ "schema": "\"int\"" }),
        ),
    ] {
        node.expect_status(
            status,
            (user, CLIENT_HOST),
            &format!("{method} {}/{path}", node.registry),
            &body,
        )?;
    }
    // An unauthorized user must not be able to read a schema through SQL either, whether by schema ID or through a
    // schema reference.
    let record = r#"{"type":"record","name":"Ride","fields":[{"name":"secret","type":"Secret"}]}"#;
    let register = format!("POST {}/subjects/rides-Ride/versions", node.registry);
    node.run_as_admin("acl allow alice describe --topic rides-Ride")?;
    node.expect_status(
        200,
        (ADMIN_CREDENTIALS, CLIENT_HOST),
        &register,
        &json!({ "schema": record, "references": reference }),
    )?;
    for id in [1, 3] {
        let options = format!("KAFKA_TOPIC='rides', VALUE_FORMAT='AVRO', VALUE_SCHEMA_ID={id}");
        let response = node.run_sql(
            400,
            ALICE_CREDENTIALS,
            &format!("CREATE STREAM s WITH ({options});"),
        )?;
        ensure(response.contains("not authorized"), || {
            format!("schema {id}: {response}")
        })?;
    }
    node.stop_and_check_audit_log(&[&["User:alice", "SchemaRegistry", "DELETE", "TOPIC:fares"]])
}

pub(super) fn query_acls_apply(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = Node::start(context)?;
    let declare = |name: &str| {
        format!("CREATE STREAM {name} (n INT) WITH (KAFKA_TOPIC='{name}', FORMAT='JSON');")
    };
    let copy = |from: &str, to: &str| {
        format!("CREATE STREAM {to} WITH (KAFKA_TOPIC='{to}') AS SELECT * FROM {from};")
    };
    node.run_as_admin("acl allow alice read --topic rides")?;
    node.run_as_admin("acl allow alice describe --topic fares")?;
    node.run_as_admin("acl allow alice read,write,create --topic mine")?;
    node.run_as_admin("acl allow alice read,write --topic uncreated")?;
    for result in ["mine", "uncreated"] {
        let names = format!("{result}-sql-*");
        node.run_as_admin(&format!(
            "acl allow alice all --topic {names} --group {names} --txn {names}"
        ))?;
    }
    node.run_as_admin("acl allow alice write --topic _thalweg_sql")?;
    for (status, user, statement) in [
        (200, ALICE_CREDENTIALS, declare("rides")),
        (403, ALICE_CREDENTIALS, declare("fares")),
        (200, ADMIN_CREDENTIALS, declare("fares")),
        (403, ALICE_CREDENTIALS, "DROP STREAM fares;".to_owned()),
        (
            200,
            ALICE_CREDENTIALS,
            "EXPLAIN SELECT * FROM rides;".to_owned(),
        ),
        (
            403,
            ALICE_CREDENTIALS,
            "EXPLAIN ANALYZE SELECT (SELECT MAX(n) FROM fares) FROM rides;".to_owned(),
        ),
        (403, ALICE_CREDENTIALS, "PRINT fares;".to_owned()),
        (
            403,
            ALICE_CREDENTIALS,
            "INSERT INTO rides VALUES (1);".to_owned(),
        ),
        (
            403,
            ALICE_CREDENTIALS,
            "COPY rides TO 'rides.csv';".to_owned(),
        ),
        (200, ADMIN_CREDENTIALS, copy("fares", "hidden")),
        (403, ALICE_CREDENTIALS, copy("fares", "mine")),
        (403, ALICE_CREDENTIALS, copy("rides", "other")),
        (403, ALICE_CREDENTIALS, copy("rides", "uncreated")),
        (403, ALICE_CREDENTIALS, "TERMINATE ALL;".to_owned()),
        (
            403,
            ALICE_CREDENTIALS,
            "CREATE STREAM hidden (n INT) WITH (KAFKA_TOPIC='rides', FORMAT='JSON');".to_owned(),
        ),
        (200, ALICE_CREDENTIALS, copy("rides", "mine")),
        (
            403,
            ALICE_CREDENTIALS,
            "DROP STREAM mine DELETE TOPIC;".to_owned(),
        ),
    ] {
        node.run_sql(status, user, &statement)?;
    }

    tenants::check_names(&node)?;
    tenants::check_internal_topics(&node)?;
    tenants::check_foreign_schemas(&node)?;

    // Each user has a quota for the size of stored statements, so one user's large type definitions cannot prevent
    // other users from creating queries.
    let large = |n: usize| format!("CREATE TYPE t{n} AS STRUCT<{} INT>;", "f".repeat(100_000));
    (0..41).try_for_each(|n| node.run_sql(200, ALICE_CREDENTIALS, &large(n)).map(drop))?;
    node.run_sql(403, ALICE_CREDENTIALS, &large(41))?;
    node.run_sql(200, ADMIN_CREDENTIALS, &copy("fares", "second"))?;
    let listed = node.run_sql(200, ALICE_CREDENTIALS, "SHOW QUERIES; SHOW STREAMS;")?;
    ensure(
        listed.contains("CSAS_MINE") && !listed.contains("HIDDEN"),
        || format!("alice sees {listed}"),
    )?;
    let records = format!(
        "POST {}/v3/clusters/{}/topics/_thalweg_sql/records",
        node.proxy,
        cluster_id(&node)?
    );
    let forged = node.expect_status(
        200,
        (ALICE_CREDENTIALS, CLIENT_HOST),
        &records,
        &json!({ "value": { "type": "STRING", "data": "x" } }),
    )?;
    ensure(forged.contains("403"), || {
        format!("alice wrote to the SQL statements topic: {forged}")
    })?;

    let await_state = |state: &str| {
        let has_state = || {
            Ok(node
                .run_sql(200, ALICE_CREDENTIALS, "SHOW QUERIES;")?
                .contains(state)
                .then_some(()))
        };
        poll_until(
            CLIENT_DEADLINE,
            || format!("the query is not in state {state}"),
            has_state,
        )
    };
    await_state("RUNNING")?;
    node.run_as_admin("acl deny alice read --topic rides")?;
    await_state("ERROR")?;

    // The broker may deny a fetch first. The SQL service then checks the permission when it restarts the query.
    let denied_read: &[&str] = &["User:alice", CLIENT_HOST, "\"Sql\"", "READ", "TOPIC:rides"];
    poll_until(
        CLIENT_DEADLINE,
        || format!("the audit log has no denial with {denied_read:?}"),
        || Ok(has_denial(&read_audit_log(&node.dir)?, denied_read).then_some(())),
    )?;
    node.run_sql(200, ALICE_CREDENTIALS, "DROP STREAM mine;")?;

    node.run_sql(200, ALICE_CREDENTIALS, "DROP TYPE t0;")?;
    tenants::check_throttled_statement(&node)?;

    node.stop_and_check_audit_log(&[&["User:alice", "CREATE", "uncreated"]])
}

fn cluster_id(node: &Node) -> Result<String, TestError> {
    let info = node.expect_status(
        200,
        (ALICE_CREDENTIALS, CLIENT_HOST),
        &format!("{}/info", node.sql),
        &Value::Null,
    )?;
    let info: Value = serde_json::from_str(info.trim_end_matches("200")).unwrap_or_default();
    Ok(info["KsqlServerInfo"]["kafkaClusterId"]
        .as_str()
        .unwrap_or_default()
        .to_owned())
}

pub(super) fn sql_topic_options_apply(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = Node::start(context)?;
    let declare = |topic: &str, options: &str| {
        format!("CREATE STREAM s (n INT) WITH (KAFKA_TOPIC='{topic}', FORMAT='JSON', {options});")
    };
    for (topic, options, error) in [
        (
            "new",
            "PARTITIONS=1, REPLICAS=3",
            "INVALID_REPLICATION_FACTOR",
        ),
        (
            "rides",
            "PARTITIONS=7",
            "already exists with PARTITIONS = 1",
        ),
        ("rides", "REPLICAS=2", "already exists with REPLICAS = 1"),
        (
            "rides",
            "RETENTION_MS=5000",
            "already exists with RETENTION_MS = 604800000",
        ),
    ] {
        let response = node.run_sql(400, ADMIN_CREDENTIALS, &declare(topic, options))?;
        ensure(response.contains(error), || {
            format!("{options}: {response}")
        })?;
    }
    node.run_sql(
        200,
        ADMIN_CREDENTIALS,
        &declare("new", "PARTITIONS=2, REPLICAS=1, RETENTION_MS=123456"),
    )?;
    let described = node.run_as_admin("topic describe new")?;
    ensure(described.contains("123456"), || {
        format!("the topic does not have the requested retention: {described}")
    })?;
    node.stop_and_check_audit_log(&[])
}
