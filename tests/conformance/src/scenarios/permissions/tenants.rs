//! Checks that a tenant's SQL affects no other user. The tenant is alice, who owns the prefixes `hr-` and `hr_`.

use super::{ADMIN_CREDENTIALS, ALICE_CREDENTIALS, CLIENT_HOST, Node, cluster_id};
use conformance::error::{TestError, ensure};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, run};
use serde_json::json;
use std::process::Command;

impl Node {
    /// Runs any kind of statement, and checks that the response contains `expected`.
    fn expect_sql(
        &self,
        status: u16,
        user: &str,
        statement: &str,
        expected: &str,
    ) -> Result<(), TestError> {
        let url = format!("POST {}/statement", self.sql);
        let response = self.expect_status(
            status,
            (user, CLIENT_HOST),
            &url,
            &json!({ "ksql": statement }),
        )?;

        ensure(response.contains(expected), || {
            format!("{user}: {statement}: expected {expected:?}, got {response}")
        })
    }

    /// Produces a record as the administrator. `value` is the REST proxy's description of its value.
    fn produce(&self, topic: &str, value: &serde_json::Value) -> Result<(), TestError> {
        let url = format!(
            "POST {}/v3/clusters/{}/topics/{topic}/records",
            self.proxy,
            cluster_id(self)?
        );

        self.expect_status(
            200,
            (ADMIN_CREDENTIALS, CLIENT_HOST),
            &url,
            &json!({ "value": value }),
        )?;
        Ok(())
    }

    fn create_topic_with_record(&self, topic: &str) -> Result<(), TestError> {
        self.run_as_admin(&format!("topic create {topic}"))?;

        self.produce(
            topic,
            &json!({ "type": "JSON", "data": { "origin": format!("from {topic}") } }),
        )
    }
}

fn declare(name: &str) -> String {
    format!(
        "CREATE STREAM {name} (origin STRING) WITH (KAFKA_TOPIC = 'hr-pay', VALUE_FORMAT = 'JSON')"
    )
}

/// No stream, type or topic of the tenant changes what the administrator's statements mean.
pub(super) fn check_names(node: &Node) -> Result<(), TestError> {
    const ADMIN: &str = ADMIN_CREDENTIALS;
    const ALICE: &str = ALICE_CREDENTIALS;
    const PRIVATE: &str = "only you can use this name";

    for prefix in ["hr-*", "hr_*"] {
        node.run_as_admin(&format!("acl allow alice all --topic {prefix}"))?;
    }
    for topic in ["hr-pay", "invoices", "Hr_Secret"] {
        node.create_topic_with_record(topic)?;
    }

    for name in ["invoices", "later", "hr_secret"] {
        node.expect_sql(200, ALICE, &declare(name), PRIVATE)?;
    }
    node.create_topic_with_record("later")?;

    for (status, user, statement, expected) in [
        (200, ALICE, "SELECT origin FROM invoices", "from hr-pay"),
        (200, ADMIN, "INSERT INTO invoices VALUES ('inserted')", ""),
        (200, ADMIN, "SELECT max(origin) FROM invoices", "inserted"),
        (200, ADMIN, "SELECT origin FROM later", "from later"),
        (200, ADMIN, "SELECT origin FROM hr_secret", "from Hr_Secret"),
        (
            403,
            ADMIN,
            &*declare("IF NOT EXISTS invoices"),
            "belongs to another user",
        ),
        (
            403,
            ADMIN,
            "DROP STREAM IF EXISTS invoices DELETE TOPIC",
            "private name",
        ),
        (200, ADMIN, "DROP STREAM invoices", "was not deleted"),
        // A name in the tenant's own prefix is shared.
        (200, ALICE, &*declare("hr_pay"), ""),
        (200, ADMIN, "SELECT origin FROM hr_pay", "from hr-pay"),
        // A quoted name refers to either spelling.
        (200, ADMIN, &*declare("hr_report"), ""),
        (
            403,
            ALICE,
            &*declare("`hr_report`"),
            "belongs to another user",
        ),
        (400, ALICE, "CREATE TYPE text AS INT", "built-in type"),
        (200, ALICE, "CREATE TYPE money AS INT", PRIVATE),
        (
            400,
            ADMIN,
            "CREATE TYPE price AS ARRAY<money>",
            "unknown type",
        ),
    ] {
        node.expect_sql(status, user, statement, expected)?;
    }

    node.create_topic_with_record("LATER")?;
    node.expect_sql(
        400,
        ADMIN,
        "SELECT origin FROM later",
        "can refer to the topics",
    )
}

/// A query creates its internal topics as its author, and only readers of its source and result can read them.
pub(super) fn check_internal_topics(node: &Node) -> Result<(), TestError> {
    const ALICE: &str = ALICE_CREDENTIALS;
    let create = "CREATE TABLE hr_totals WITH (KAFKA_TOPIC = 'hr-totals') AS \
                  SELECT origin, COUNT(*) AS n FROM hr_pay GROUP BY origin";

    node.expect_sql(403, ALICE, create, "--group 'hr-totals-sql-*'")?;
    node.run_as_admin("acl allow alice all --group hr-* --txn hr-*")?;
    node.expect_sql(
        400,
        ALICE,
        &create.replace("hr-totals", "hr-sql-sql-7-b"),
        "reserved",
    )?;
    node.expect_sql(200, ALICE, create, "hr-totals")?;

    let find_changelog = || {
        let topics = node.run_as_admin("topic list")?;
        let mut names = topics.split_whitespace();
        let changelog =
            names.find(|name| name.starts_with("hr-totals-sql-") && name.ends_with("-changelog"));
        Ok(changelog.map(str::to_owned))
    };
    let changelog = poll_until(
        CLIENT_DEADLINE,
        || "the query has no changelog".to_owned(),
        find_changelog,
    )?;

    let has_result = || {
        let lookup = "SELECT origin FROM hr_totals WHERE origin = 'from hr-pay'";
        let url = format!("POST {}/statement", node.sql);
        let rows =
            node.expect_status(200, (ALICE, CLIENT_HOST), &url, &json!({ "ksql": lookup }))?;
        Ok(rows.contains("from hr-pay").then_some(()))
    };
    poll_until(
        CLIENT_DEADLINE,
        || "the query has no result".to_owned(),
        has_result,
    )?;

    // The ACL for the prefix still allows the changelog.
    let print = format!("PRINT `{changelog}` FROM BEGINNING LIMIT 1");
    node.expect_sql(200, ALICE, &print, "")?;
    for origin in ["hr-pay", "hr-totals"] {
        node.run_as_admin(&format!("acl deny alice read --topic {origin}"))?;
        node.expect_sql(403, ALICE, &print, "not authorized to READ")?;

        let why = node.run_as_admin(&format!("acl why alice read --topic {changelog}"))?;
        ensure(
            why.contains(&format!("derived from topic {origin}")),
            || format!("acl why printed {why}"),
        )?;

        node.run_as_admin(&format!("acl remove alice read --topic {origin}"))?;
    }

    node.expect_sql(200, ALICE, "DROP TABLE hr_totals", "")?;
    let is_deleted = || Ok(find_changelog()?.is_none().then_some(()));
    poll_until(
        CLIENT_DEADLINE,
        || "the changelog was not deleted".to_owned(),
        is_deleted,
    )
}

/// No service decodes a record with a schema that its reader may not read.
pub(super) fn check_foreign_schemas(node: &Node) -> Result<(), TestError> {
    let declare = "CREATE STREAM hr_avro (hidden STRING) WITH (KAFKA_TOPIC = 'hr-avro', VALUE_FORMAT = 'AVRO')";
    node.run_as_admin("topic create hr-avro")?;
    node.expect_sql(200, ALICE_CREDENTIALS, declare, "")?;

    let schema = r#"{"type":"record","name":"R","fields":[{"name":"hidden","type":"string"}]}"#;
    let register = format!("POST {}/subjects/invoices-value/versions", node.registry);
    let admin = (ADMIN_CREDENTIALS, CLIENT_HOST);
    let registered = node.expect_status(200, admin, &register, &json!({ "schema": schema }))?;
    ensure(registered.contains(r#""id":1"#), || {
        format!("unexpected schema ID: {registered}")
    })?;

    // The magic byte, schema ID 1, and the Avro string "text".
    node.produce(
        "hr-avro",
        &json!({ "type": "BINARY", "data": "AAAAAAEIdGV4dA==" }),
    )?;

    let select = "SELECT hidden FROM hr_avro";
    node.expect_sql(200, ADMIN_CREDENTIALS, select, "text")?;
    node.expect_sql(400, ALICE_CREDENTIALS, select, "not authorized")?;

    // The same holds for the other services that decode records.
    for url in [
        format!("{}/api/topics/hr-avro/download?as=csv", node.console),
        format!(
            "{}/topics/hr-avro/partitions/0/records?offset=0&format=avro",
            node.proxy
        ),
    ] {
        for user in [ADMIN_CREDENTIALS, ALICE_CREDENTIALS] {
            let response = run(
                Command::new("curl").args(["-sS", "-u", user, &url]),
                CLIENT_DEADLINE,
            )?
            .stdout_text();

            let is_decoded = response.contains("hidden");
            ensure(is_decoded == (user == ADMIN_CREDENTIALS), || {
                format!("{user}: {url}: {response}")
            })?;
        }
    }
    Ok(())
}

/// A statement that waits for the tenant's quota does not delay the statements of others. Uses up that quota.
pub(super) fn check_throttled_statement(node: &Node) -> Result<(), TestError> {
    let create = |name: &str| {
        format!(
            "CREATE STREAM {name} (n INT) WITH (KAFKA_TOPIC = '{name}', FORMAT = 'JSON', PARTITIONS = 2);"
        )
    };
    node.run_as_admin("quota set --user alice controller_mutation_rate=0.01")?;
    node.run_sql(200, ALICE_CREDENTIALS, &create("hr_first"))?;

    let body = json!({ "ksql": create("hr_second") }).to_string();
    let mut curl = Command::new("curl");
    curl.args([
        "-sS",
        "-u",
        ALICE_CREDENTIALS,
        "-H",
        "Content-Type: application/json",
    ]);
    curl.args(["-d", &body, &format!("{}/ksql", node.sql)]);
    let mut throttled = ChildProcess::start(&mut curl, &node.dir.join("throttled.log"))?;

    // Several statements, so that at least one arrives after the tenant's.
    for name in ["other_1", "other_2", "other_3"] {
        node.run_sql(200, ADMIN_CREDENTIALS, &create(name))?;
    }

    ensure(throttled.is_alive(), || {
        format!(
            "the throttled statement ended first: {}",
            throttled.output_text()
        )
    })?;
    throttled.kill()
}
