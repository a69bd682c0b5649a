//! Tests which records of a topic a bounded query reads from a node.

use super::cli_commands::thalweg_binary;
use super::sql_service::{expect_all, post, start_node};
use conformance::error::{ErrorContext, TestError};
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, Signal, poll_until, reap, run, send_signal};
use serde_json::json;
use std::io::Write;
use std::process::{Command, Stdio};

/// The topic has more partitions than one scan task fetches at a time.
const CREATE: &str =
    "CREATE STREAM s (n INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON', PARTITIONS = 70)";

pub(super) fn bounded_queries_read_committed_records(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let (node, sql, _) = start_node(context)?;
    let bootstrap = node.await_ready()?;
    let (binary, file) = (thalweg_binary(context)?, context.path("records"));
    let command = |arguments: &str| {
        let mut command = Command::new(&binary);
        command.args(arguments.split(' ')).args(["-b", &bootstrap]);
        command
    };
    let produce = |options: &str, lines: &str| {
        std::fs::write(&file, lines).context("writing records")?;
        run(
            command(&format!("produce s {options}")).arg(&file),
            CLIENT_DEADLINE,
        )
        .map(drop)
    };
    let select = |condition: &str| {
        post(
            &sql,
            &json!({ "sql": format!("SELECT count(*), sum(n) FROM s WHERE {condition}") }),
        )
    };
    let expect = |condition: &str, row: &str| {
        expect_all(condition, &select(condition)?, &[row, "\"end\":true"])
    };
    expect_all(
        CREATE,
        &post(&sql, &json!({ "sql": CREATE }))?,
        &["\"end\":true"],
    )?;
    expect("rowtime > 1", "[0,null]")?;

    // The keys spread the records over all partitions.
    let keyed: String = (0..1000)
        .map(|key| format!("{key}={{\"n\":0}}\n"))
        .collect();
    produce("-K =", &keyed)?;
    expect("true", "[1000,0]")?;
    run(
        &mut command("topic trim s --before latest"),
        CLIENT_DEADLINE,
    )?;
    for codec in ["gzip", "snappy", "lz4", "zstd"] {
        produce(&format!("-p 0 -z {codec}"), &"{\"n\":1}\n".repeat(50))?;
    }
    // The log start offset is now inside a compressed batch.
    run(
        &mut command("topic trim s -p 0 --before=-190"),
        CLIENT_DEADLINE,
    )?;
    expect("true", "[190,190]")?;

    let mut producer = command("produce s -p 1 --transaction");
    let mut producer = producer
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .context("starting a producer")?;
    let mut input = producer.stdin.take();
    let while_open = (|| {
        input
            .iter_mut()
            .try_for_each(|input| input.write_all(b"{\"n\":5000}\n"))
            .context("writing a record")?;
        run(
            &mut command("consume s -p 1 --from earliest --isolation read_uncommitted -F -n 1"),
            CLIENT_DEADLINE,
        )?;
        produce("-p 1 --transaction", "{\"n\":7}\n")?;
        // The open transaction also hides the committed one after it.
        expect("true", "[190,190]")
    })();
    // Ctrl-C aborts the transaction.
    send_signal(producer.id(), Signal::INT)?;
    reap(&mut producer)?;
    while_open?;
    let is_visible = || Ok((!select("rowpartition = 1")?.contains("[0,null]")).then_some(()));
    poll_until(
        CLIENT_DEADLINE,
        || "the committed record did not become visible".to_owned(),
        is_visible,
    )?;
    expect("true", "[191,197]")?;
    expect("rowtime > 1 AND rowpartition = 1", "[1,7]")?;
    node.terminate(CLIENT_DEADLINE).map(drop)
}
