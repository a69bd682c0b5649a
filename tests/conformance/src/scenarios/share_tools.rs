//! Tests Kafka's console share consumer and `kafka-share-groups`. The expected output is that of Kafka 4.4.0, so the
//! test also passes with `THALWEG_CONFORMANCE_TARGET=kafka`. Also tests the redrive of a share group's dead letter.

use super::cli_commands::Cli;
use super::group_tools::{ensure_contains, split_words};
use super::table;
use conformance::error::{TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::java::JvmProcess;
use conformance::node::Node;
use conformance::process::{ChildProcess, poll_until, run};
use conformance::table_peer::TablePeer;
use std::process::Command;
use std::time::Duration;

/// How long to keep rerunning a command-line tool while waiting for the expected output.
const DEADLINE: Duration = Duration::from_secs(60);
const SHARE_GROUPS_TOOL: &str = "org.apache.kafka.tools.consumer.group.ShareGroupCommand";
const CONSOLE_SHARE_CONSUMER: &str = "org.apache.kafka.tools.consumer.ConsoleShareConsumer";

pub(super) fn share_group_tools_work(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = table::with_table_configs(context.launch_config()?).start(context)?;
    let mut peer = TablePeer::start("librdkafka", &node.address, &[], &context.dir)?;
    let mut order = |command: &str, expected: &str| {
        let output = peer.run_command(command)?;
        ensure(output == [expected], || format!("`{command}`: {output:?}"))
    };
    order("create jobs 1", "created")?;
    order("rules workers share.auto.offset.reset=earliest", "altered")?;
    order("batch jobs 3 job", "filled 3")?;
    context.with_shared_jvm(|java| {
        let mut tools = ShareGroupTools {
            java,
            address: &node.address,
        };
        tools.consume(
            &["--release"],
            "Offset:0 Delivery:1 job Offset:1 Delivery:1 job Offset:2 Delivery:1 job",
        )?;
        tools.await_output_row(
            &["--describe", "--group", "workers", "--state"],
            &["Empty", "0"],
        )?;
        tools.reset_offsets(&["--to-earliest"], "0")?;
        tools.await_output_row(
            &["--describe", "--group", "workers"],
            &["workers", "jobs", "0", "0", "3"],
        )?;
        // A reset clears the delivery counts.
        tools.consume(
            &[],
            "Offset:0 Delivery:1 job Offset:1 Delivery:1 job Offset:2 Delivery:1 job",
        )?;
        // The tool still shows start offset 0, because the persisted start offset is one write behind the actual one.
        // The consumer lag that the tool shows is already up to date.
        tools.await_output_row(
            &["--describe", "--group", "workers"],
            &["workers", "jobs", "0", "0", "0"],
        )?;
        order("share one workers jobs", "joined")?;
        tools.await_output_row(&["--list", "--state"], &["workers", "Stable"])?;
        tools.await_output_row(
            &["--describe", "--group", "workers", "--members"],
            &["rdkafka", "1", "jobs:0"],
        )?;
        ensure_contains(
            &tools.run_tool(&["--delete", "--group", "workers"])?,
            &["not EMPTY"],
        )?;
        order("part one", "left")?;
        tools.await_output_row(&["--list", "--state"], &["workers", "Empty"])?;
        tools.reset_offsets(&["--to-latest"], "3")?;
        tools.reset_offsets(&["--to-datetime", "2023-11-14T22:13:22.000+00:00"], "0")?;
        tools.await_output_row(
            &["--delete-offsets", "--group", "workers", "--topic", "jobs"],
            &["jobs", "Successful"],
        )?;
        ensure_contains(
            &tools.run_tool(&["--describe", "--group", "workers"])?,
            &["has no offset information"],
        )?;
        ensure_contains(
            &tools.run_tool(&["--delete", "--group", "workers"])?,
            &["was successful"],
        )?;
        let left = tools.run_tool(&["--list"])?;
        ensure(!left.contains("workers"), || {
            format!("a deleted group is listed: {left}")
        })
    })?;

    order(
        "create dlq.jobs 1 errors.deadletterqueue.group.enable=true",
        "created",
    )?;
    order(
        "rules pickers share.auto.offset.reset=earliest errors.deadletterqueue.topic.name=dlq.jobs",
        "altered",
    )?;
    order("share two pickers jobs", "joined")?;
    order("hold two", "held 0:1 1:1 2:1")?;
    order("settle two accept,reject,accept", "settled")?;
    order("part two", "left")?;
    check_redrive(context, &node)?;

    node.stop()
}

/// Redrives the dead letter of `jobs`. It has no value, so the console must read the original record.
fn check_redrive(context: &ScenarioContext<'_>, node: &Node) -> Result<(), TestError> {
    let cli = Cli::for_node(context, node)?;
    let mut command = cli.build_command(&["console", "--listen", "127.0.0.1:0"]);
    let (console, url) =
        ChildProcess::start_until_ready(&mut command, &context.path("console.log"))?;

    let dead_letter =
        cli.run_for_stdout(&["consume", "dlq.jobs", "--follow", "-n", "1", "-o", "json"])?;
    ensure_contains(&dead_letter, &[r#""value":null"#])?;

    let body = r#"{"records": [{"partition": 0, "offset": 0}], "execute": true}"#;
    for expected in [r#""sent":1"#, "already redriven"] {
        let mut curl = Command::new("curl");
        curl.args(["-s", "-H", "X-Thalweg-Console: 1", "-d", body]);
        curl.arg(format!("{url}/api/topics/dlq.jobs/redrive"));
        ensure_contains(&run(&mut curl, DEADLINE)?.stdout_text(), &[expected])?;
    }

    let records = cli.run_for_stdout(&["consume", "jobs", "--format", r"%T %s [%h]\n"])?;
    let lines: Vec<&str> = records.lines().collect();
    ensure(lines.len() == 4 && lines[3] == lines[1], || {
        format!("offset 1 was not redriven exactly once: {records}")
    })?;

    console.kill()
}

struct ShareGroupTools<'a> {
    java: &'a mut JvmProcess,
    address: &'a str,
}

impl ShareGroupTools<'_> {
    /// Runs the tool and returns all its output, whether or not it succeeds.
    fn run_tool(&mut self, args: &[&str]) -> Result<String, TestError> {
        let response = self.java.run_tool_unchecked(
            SHARE_GROUPS_TOOL,
            None,
            &[&["--bootstrap-server", self.address], args].concat(),
        )?;
        Ok(response.stdout + &response.stderr)
    }

    /// Repeats the tool until an output line ends with the words in `row`.
    fn await_output_row(&mut self, args: &[&str], row: &[&str]) -> Result<(), TestError> {
        let last = std::cell::RefCell::new(String::new());
        let missing = || format!("{args:?} did not print {row:?}:\n{}", last.borrow());
        poll_until(DEADLINE, missing, || {
            last.replace(self.run_tool(args)?);
            Ok(last
                .borrow()
                .lines()
                .any(|line| split_words(line).ends_with(row))
                .then_some(()))
        })
    }

    fn reset_offsets(&mut self, options: &[&str], offset: &str) -> Result<(), TestError> {
        let args = [
            &[
                "--reset-offsets",
                "--group",
                "workers",
                "--topic",
                "jobs",
                "--execute",
            ],
            options,
        ]
        .concat();
        self.await_output_row(&args, &["workers", "jobs", "0", offset])
    }

    /// Reads three records with the console consumer.
    fn consume(&mut self, further: &[&str], expected: &str) -> Result<(), TestError> {
        let base_args = [
            "--bootstrap-server",
            self.address,
            "--group",
            "workers",
            "--topic",
            "jobs",
            "--max-messages",
            "3",
        ];
        let options = [
            "--formatter-property",
            "print.offset=true",
            "--formatter-property",
            "print.delivery=true",
        ];
        let read = self.java.run_tool(
            CONSOLE_SHARE_CONSUMER,
            &[
                &base_args[..],
                &options,
                &["--timeout-ms", "30000"],
                further,
            ]
            .concat(),
        )?;
        ensure(split_words(&read) == split_words(expected), || {
            format!("the console consumer printed:\n{read}")
        })
    }
}
