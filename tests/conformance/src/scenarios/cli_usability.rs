//! Tests what the `thalweg` CLI adds to Kafka's tools: summaries, units, confirmations, profiles, the debug bundle and
//! its behavior on a terminal.

use super::cli_commands::{Cli, ensure_contains};
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;
use conformance::process::{CLIENT_DEADLINE, CommandOutput, poll_until, run, run_unchecked};
use serde_json::Value;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const ESCAPE: char = '\x1b';
const LONG_TOPIC: &str = "payments.eu-west-1.settlement-service.transactions-enriched.v2";
const SECRET: &str = "correct-horse";

/// Runs shell commands with `thalweg` on the `PATH`, and with profiles in the scenario's directory.
struct Shell<'c> {
    cli: &'c Cli,
    dir: PathBuf,
}

impl Shell<'_> {
    fn command(&self, line: &str) -> Command {
        let bin = self.cli.binary.parent().unwrap_or(Path::new("/")).display();
        let mut command = Command::new("sh");
        command
            .args(["-ec", line])
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .env_clear();
        command
            .env("PATH", format!("{bin}:/usr/bin:/bin"))
            .env("HOME", &self.dir)
            .env("TERM", "xterm");
        command.env("THALWEG_BOOTSTRAP", &self.cli.address);
        command
    }

    fn stdout(&self, line: &str) -> Result<String, TestError> {
        run(&mut self.command(line), CLIENT_DEADLINE).map(|output| output.stdout_text())
    }

    fn expect_error(&self, line: &str, reason: &str) -> Result<CommandOutput, TestError> {
        let output = run_unchecked(&mut self.command(line), CLIENT_DEADLINE)?;
        let is_expected = !output.status.success() && output.stderr.contains(reason);
        ensure(is_expected, || {
            format!("`{line}`: {}; stderr: {}", output.status, output.stderr)
        })?;
        Ok(output)
    }

    /// Runs `line` on a pseudoterminal, types `answer`, and returns everything that was written to the terminal.
    fn on_terminal(&self, columns: usize, line: &str, answer: &str) -> Result<String, TestError> {
        let mut command = self.command(&format!(
            "printf '{answer}' | script --quiet --command \"$LINE\" /dev/null"
        ));
        command.env("LINE", format!("stty cols {columns} rows 50; {line}"));
        Ok(run(&mut command, CLIENT_DEADLINE)?
            .stdout_text()
            .replace('\r', ""))
    }

    /// Waits until a line that `line` prints is a JSON object with the `expected` fields.
    fn await_json(&self, line: &str, expected: &Value) -> Result<(), TestError> {
        let matches = |found: Value| {
            expected
                .as_object()
                .into_iter()
                .flatten()
                .all(|(key, value)| found[key] == *value)
        };
        poll_until(
            CLIENT_DEADLINE,
            || {
                format!(
                    "`{line}` does not print {expected}: {:?}",
                    self.stdout(line).ok()
                )
            },
            || {
                Ok(self
                    .stdout(line)?
                    .lines()
                    .any(|json| serde_json::from_str(json).is_ok_and(matches))
                    .then_some(()))
            },
        )
    }
}

fn parse_json(text: &str) -> Result<Value, TestError> {
    serde_json::from_str(text).or_else(|error| fail(format!("invalid JSON ({error}): {text}")))
}

/// Tests the features that work with any broker.
pub(super) fn check_with_any_broker(
    context: &ScenarioContext<'_>,
    cli: &Cli,
    kind: BrokerKind,
) -> Result<(), TestError> {
    let shell = Shell {
        cli,
        dir: context.dir.clone(),
    };
    shell.stdout(
        "thalweg topic create sum-a sum-b -p 2 -c retention.ms=7d -c retention.bytes=10GiB",
    )?;
    shell.stdout(
        "seq 1 30 | thalweg produce sum-a -p 0; thalweg topic trim sum-a -p 0 --before 5",
    )?;
    let configs = shell.stdout("thalweg config get --topic sum-a")?;
    ensure_contains(&configs, &["604800000 (7d)", "10737418240 (10.0 GiB)"])?;
    shell.expect_error(
        "thalweg topic alter sum-a -c retention.ms=1GiB",
        "1GiB is a size",
    )?;
    let topic = serde_json::json!({"topic": "sum-a", "partitions": 2, "replication_factor": 1, "records": 25});
    shell.await_json("thalweg topic list -o json", &topic)?;
    let listed = parse_json(&shell.stdout("thalweg topic list sum-a -o json")?)?;
    ensure(
        listed["bytes"].as_u64().is_some_and(|bytes| bytes > 30),
        || format!("unexpected size: {listed}"),
    )?;

    shell.stdout("thalweg group reset-offsets sum-group --topic sum-a:0 --to 12 --execute")?;
    shell.await_json(
        "thalweg group list -o json",
        &serde_json::json!({"group": "sum-group", "members": 0, "lag": 18}),
    )?;
    shell.expect_error(
        "thalweg group delete --regex 'sum-.*'",
        "1 group (sum-group) without confirmation",
    )?;
    ensure_contains(
        &shell.stdout("thalweg group delete --regex 'sum-.*' --yes")?,
        &["deleted group sum-group"],
    )?;
    shell.expect_error(
        "thalweg topic trim 'sum-.*' --before latest",
        "1 topic (sum-a) without confirmation",
    )?;
    shell.expect_error(
        "thalweg topic delete 'sum-.*'",
        "2 topics (sum-a, sum-b) without confirmation",
    )?;
    let names = shell.stdout("thalweg topic list 'sum-.*' --names")?;
    ensure(names == "sum-a\nsum-b\n", || {
        format!("unexpected names: {names}")
    })?;
    shell.stdout("thalweg topic delete 'sum-.*' --yes")?;

    let broker = if kind == BrokerKind::Kafka {
        "not Thalweg"
    } else {
        "  Thalweg "
    };
    ensure_contains(
        &shell.stdout("thalweg version")?,
        &["metadata.version 4.4", broker],
    )
}

pub(super) fn terminal_profiles_and_bundle(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let mut plan = context.launch_config_for(BrokerKind::Thalweg)?;
    for (name, value) in super::guide::AUTHORIZER_CONFIGS
        .iter()
        .filter_map(|setting| setting.split_once('='))
    {
        plan = plan.with_config(name, value);
    }
    let node = plan.start(context)?;
    let cli = Cli::for_node(context, &node)?;
    let shell = Shell {
        cli: &cli,
        dir: context.dir.clone(),
    };
    shell.stdout(&format!(
        "thalweg topic create rides {LONG_TOPIC}; echo private-ride | thalweg produce rides"
    ))?;
    check_tables_and_colors(&shell).context("tables")?;
    check_confirmations(&shell).context("confirmations")?;
    check_rules_that_cannot_match(&shell).context("rules that cannot match")?;
    check_consumed_share_group(&shell).context("share group")?;
    check_profiles(&shell).context("profiles")?;
    check_bundle(&shell).context("debug bundle")?;
    node.stop()?;
    shell.stdout("thalweg debug bundle down.tar.gz --timeout 2s")?;
    ensure_contains(
        &shell.stdout("tar -xzOf down.tar.gz")?,
        &["\"build\"", "\"file\": \"cluster.json\"", "refused"],
    )
}

/// Tests a user who may only describe a topic and a group, such as a monitoring tool.
pub(super) fn describe_with_few_permissions(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let plan = context.launch_config_for(BrokerKind::Thalweg)?;
    let plan = plan.with_config(
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    );
    let node = plan
        .with_config("allow.everyone.if.no.acl.found", "true")
        .start(context)?;
    let cli = Cli::for_node(context, &node)?;
    let shell = Shell {
        cli: &cli,
        dir: context.dir.clone(),
    };
    shell.stdout(
        "thalweg topic create open rides -p 1; for t in open rides; do seq 1 5 | thalweg produce $t; done
         thalweg group reset-offsets g --topic open --topic rides --to 2 --execute
         thalweg acl allow ANONYMOUS describe --topic rides
         thalweg acl allow ANONYMOUS cluster-action --whole-cluster",
    )?;
    let hidden = serde_json::json!({"topic": "rides", "configs": null, "local_bytes": null});
    shell.await_json("thalweg topic describe rides -o json", &hidden)?;
    let described = shell.stdout("thalweg topic describe rides 2>&1")?;
    ensure_contains(
        &described,
        &[
            "5 offsets; ",
            "without Describe on the cluster",
            "without DescribeConfigs",
        ],
    )?;
    let group = parse_json(&shell.stdout("thalweg group describe g -o json")?)?;
    let (open, rides) = (&group["offsets"][0], &group["offsets"][1]);
    let is_expected = open["next"]["offset"] == 2 && rides["next"].is_null() && rides["lag"] == 3;
    ensure(is_expected, || format!("unexpected group: {group}"))?;
    let others =
        "thalweg topic list; thalweg group list; thalweg cluster describe; thalweg version";
    ensure_contains(&shell.stdout(others)?, &["rides"])
}

/// A client file selects the cluster that it names, however it was saved, and never that of the current profile.
fn check_client_file_beside_a_profile(shell: &Shell<'_>) -> Result<(), TestError> {
    let list = "unset THALWEG_BOOTSTRAP; thalweg topic list --names --command-config";
    shell.stdout(
        r"printf '\357\273\277bootstrap.servers=PLAINTEXT://%s \r\n# f\374r\r\n' $THALWEG_BOOTSTRAP > windows.properties
          echo client.id=billing > no-address.properties",
    )?;

    ensure_contains(
        &shell.stdout(&format!("{list} windows.properties"))?,
        &["rides"],
    )?;
    shell.expect_error(
        &format!("{list} no-address.properties"),
        "has no bootstrap.servers",
    )?;
    Ok(())
}

/// Kafka's API and tools store a rule that cannot match. The CLI refuses to, but reports and removes one.
fn check_rules_that_cannot_match(shell: &Shell<'_>) -> Result<(), TestError> {
    shell.expect_error(
        "thalweg acl deny user:eve read --topic pay",
        "write `User:eve`",
    )?;
    shell.expect_error(
        "thalweg acl deny svc:etl read --topic pay",
        "write `User:svc:etl`",
    )?;
    shell.expect_error(
        "thalweg quota set --user '*' request_percentage=5",
        "not a wildcard",
    )?;

    shell.stdout(
        "thalweg kafka-tool acls --add --deny-principal user:eve --operation Read --topic pay
         thalweg kafka-tool configs --alter --entity-type users --entity-name '*' --add-config request_percentage=5",
    )?;
    for subject in [
        "ACL DENY user:eve from *: READ on TOPIC:LITERAL:pay",
        "quota for user *",
    ] {
        let finding = serde_json::json!({ "subject": subject });
        shell.await_json("thalweg doctor -o json || true", &finding)?;
    }

    let removed = shell.stdout(
        "thalweg acl remove user:eve --topic pay; thalweg quota set --user '*' --unset request_percentage",
    )?;
    ensure_contains(&removed, &["removed: DENY user:eve", "changed 1 quotas"])
}

fn check_tables_and_colors(shell: &Shell<'_>) -> Result<(), TestError> {
    ensure_contains(
        &shell.on_terminal(160, "thalweg topic list", "")?,
        &["\x1b[1mTOPIC\x1b[0m", "\x1b[32monline"],
    )?;
    for (columns, lines) in [(80, 4), (160, 3)] {
        let table = shell.on_terminal(columns, "NO_COLOR=1 thalweg topic list", "")?;
        let fits =
            table.lines().all(|line| line.len() <= columns) && table.lines().count() == lines;
        ensure(
            fits && table.contains(LONG_TOPIC) && !table.contains(ESCAPE),
            || format!("{columns} columns: {table}"),
        )?;
    }
    ensure_contains(
        &shell.on_terminal(80, "thalweg topic describe absent", "")?,
        &["\x1b[31merror:"],
    )?;
    ensure_contains(
        &shell.on_terminal(80, "thalweg topic list --help", "")?,
        &["\x1b[32mUsage:"],
    )?;
    ensure_contains(
        &shell.on_terminal(80, "thalweg bench produce load -n 2000", "")?,
        &["\x1b[2K", "] sent "],
    )?;
    ensure_contains(
        &shell.stdout("CLICOLOR_FORCE=1 thalweg topic list")?,
        &["\x1b[1mTOPIC"],
    )?;
    let commands = "thalweg topic list; thalweg topic list --help; thalweg topic verify 2>&1";
    let dumb = shell.on_terminal(80, &format!("export TERM=dumb; {commands}"), "")?;
    for plain in [dumb, shell.stdout(commands)?] {
        ensure(plain.contains("rides") && !plain.contains(ESCAPE), || {
            format!("not plain text: {plain:?}")
        })?;
    }
    Ok(())
}

fn check_confirmations(shell: &Shell<'_>) -> Result<(), TestError> {
    let delete = "thalweg topic delete 'payments.*'";
    ensure_contains(
        &shell.on_terminal(80, delete, "\\n")?,
        &[LONG_TOPIC, "delete 1 topic?", "nothing was changed"],
    )?;
    ensure_contains(
        &shell.on_terminal(80, delete, "y\\n")?,
        &[&format!("deleted topic {LONG_TOPIC}")],
    )?;
    shell.stdout(
        "thalweg acl allow alice read --topic rides; thalweg acl allow bob read --topic rides",
    )?;
    shell.expect_error("thalweg acl remove alice", "cannot remove 1 ACL")?;
    shell.stdout("thalweg acl remove alice --yes")?;
    let acls = shell.stdout("thalweg acl list")?;
    ensure(acls.contains("bob") && !acls.contains("alice"), || {
        format!("unexpected ACLs: {acls}")
    })
}

/// The stored start offset of a share group trails its acknowledgements, which must not look like unread records.
fn check_consumed_share_group(shell: &Shell<'_>) -> Result<(), TestError> {
    shell.stdout(
        "thalweg topic create jobs -p 1; thalweg config set --group workers share.auto.offset.reset=earliest",
    )?;
    shell.stdout(
        "for job in a b; do echo $job | thalweg produce jobs; thalweg consume jobs --share workers -n 1; done",
    )?;
    shell.await_json(
        "thalweg group list -o json",
        &serde_json::json!({"group": "workers", "lag": 0}),
    )?;
    ensure_contains(
        &shell.stdout("thalweg group describe workers -o json")?,
        &["\"committed\":2,", "\"log_end\":2,"],
    )
}

fn check_profiles(shell: &Shell<'_>) -> Result<(), TestError> {
    let jaas = format!(
        "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"a\" password=\"{SECRET}\";"
    );
    let config = format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={jaas}\n"
    );
    std::fs::write(shell.dir.join("client.properties"), config).context("client.properties")?;
    shell.stdout(&format!(
        "thalweg profile create good -b $THALWEG_BOOTSTRAP
         thalweg profile create bad -b 127.0.0.1:1 --command-config client.properties --schema-registry http://h \
         --set basic.auth.user.info=a:{SECRET}"
    ))?;
    shell.expect_error(
        "thalweg profile create url -b h:1 --schema-registry http://a:b@h",
        "must not contain credent",
    )?;
    shell.expect_error("thalweg profile create good -b h:1", "already exists")?;
    let file = shell.dir.join(".config/thalweg/profiles/bad.properties");
    let mode = file
        .metadata()
        .context(file.display())?
        .permissions()
        .mode()
        & 0o777;
    ensure(mode == 0o600, || format!("the profile has mode {mode:o}"))?;
    let shown = shell.stdout(
        "for f in text json; do thalweg profile show bad -o $f; thalweg profile list -o $f; done",
    )?;
    ensure(
        shown.contains("SASL_PLAINTEXT") && !shown.contains(SECRET),
        || format!("unexpected output: {shown}"),
    )?;
    for selection in [
        "unset THALWEG_BOOTSTRAP; thalweg profile use good; thalweg",
        "unset THALWEG_BOOTSTRAP; thalweg profile use bad; THALWEG_PROFILE=good thalweg",
        "THALWEG_BOOTSTRAP=127.0.0.1:1 THALWEG_COMMAND_CONFIG=client.properties thalweg --profile good",
        // The current profile is `bad`, whose login would fail on this listener.
        "address=$THALWEG_BOOTSTRAP; unset THALWEG_BOOTSTRAP; thalweg -b $address",
    ] {
        ensure_contains(
            &shell.stdout(&format!("{selection} topic list --names"))?,
            &["rides"],
        )?;
    }
    check_client_file_beside_a_profile(shell)?;
    let failed = shell.expect_error(
        "thalweg version --profile bad --timeout 1s -o json",
        "127.0.0.1:1",
    )?;
    parse_json(&failed.stdout_text())?;
    // The invalid trust store shows whether the profile's registry settings are applied.
    shell.stdout(
        "thalweg profile create registry -b $THALWEG_BOOTSTRAP --schema-registry https://own.invalid
         echo schema.registry.ssl.truststore.location=/absent.pem >> .config/thalweg/profiles/registry.properties",
    )?;
    let consume =
        "unset THALWEG_BOOTSTRAP; THALWEG_PROFILE=registry thalweg consume rides --schema-registry";
    shell.stdout(&format!("{consume} https://other.invalid"))?;
    shell.expect_error(&format!("{consume} https://own.invalid"), "absent.pem")?;
    shell.expect_error(
        &format!("{consume} https://other.invalid --profile registry"),
        "absent.pem",
    )?;
    shell.stdout("thalweg profile delete bad")?;
    shell
        .expect_error("thalweg profile show", "no profile is current")
        .map(drop)
}

fn check_bundle(shell: &Shell<'_>) -> Result<(), TestError> {
    shell.stdout(&format!(
        "printf 'node.id=1\\nssl.key.password={SECRET}\\n' > node.properties
         (seq 1 300000; echo 'last line with {SECRET}') > big.log
         printf 'private-ride\\0' > 00000000000000000000.log
         thalweg debug bundle all.tar.gz -c node.properties --max-size 2MiB --log big.log --log absent.log --log 0*.log
         tar -xzf all.tar.gz"
    ))?;
    let all = shell.stdout("tar -xzOf all.tar.gz")?;
    ensure(
        !all.contains(SECRET) && !all.contains("private-ride"),
        || "the bundle has a secret or a record".to_owned(),
    )?;
    ensure(all.len() < 2 << 20, || {
        format!("the bundle has {} bytes", all.len())
    })?;
    for (file, part) in [
        ("version.json", "thalweg_version"),
        ("topics.json", "rides"),
        ("group-details.json", "workers"),
        ("configs/broker-1.json", "log.dirs"),
        ("local/server.properties", "ssl.key.password=(hidden)"),
        ("logs/1-big.log", "last line with (hidden)"),
    ] {
        ensure_contains(
            &shell.stdout(&format!("cat thalweg-debug/{file}"))?,
            &[part],
        )?;
    }
    let manifest = parse_json(&shell.stdout("cat thalweg-debug/manifest.json")?)?;
    let Some([.., big, absent, segment]) = manifest["files"].as_array().map(Vec::as_slice) else {
        return fail(format!("unexpected manifest: {manifest}"));
    };
    let is_reported =
        big["truncated"] == true && absent["error"].is_string() && segment["error"].is_string();
    ensure(is_reported, || {
        format!("the manifest omits a problem: {manifest}")
    })
}
