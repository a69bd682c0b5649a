//! Tests the lag that the console computes from offsets, because Apache Kafka's coordinator reports none.

use super::super::cli_commands::Cli;
use super::super::metrics::{http_get, reserve_address};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, reap};
use serde_json::{Value, json};
use std::io::Write;
use std::process::Stdio;

/// Checks the API of a console for the Kafka broker that `cli` uses. Each group has the name of its topic.
pub(crate) fn check_lag(context: &ScenarioContext<'_>, cli: &Cli) -> Result<(), TestError> {
    let run = |command: &str| cli.run_for_stdout(&command.split(' ').collect::<Vec<_>>());
    let records = context.path("ten-records.txt");
    std::fs::write(&records, "record\n".repeat(10)).context(records.display())?;

    for (name, committed) in [
        ("lag-behind", 4),
        ("lag-trimmed", 2),
        ("lag-marker", 10),
        ("lag-open", 10),
    ] {
        run(&format!("topic create {name} --partitions 1"))?;
        let mut produce = vec!["produce", name];
        if name == "lag-marker" {
            produce.push("--transaction");
        }
        cli.run_with_stdin(&produce, &records)?;
        run(&format!(
            "group reset-offsets {name} --topic {name} --to-offset {committed} --execute"
        ))?;
    }
    run("topic trim lag-trimmed --before 7 --yes")?;

    // The transaction stays open until the producer's input ends.
    let mut produce = cli.build_command(&["produce", "lag-open", "--transaction"]);
    let mut producer = produce
        .stdin(Stdio::piped())
        .spawn()
        .context("starting a producer")?;
    let mut input = producer.stdin.take().expect("the input should be piped");
    input
        .write_all(b"open\n")
        .context("writing to the producer")?;
    poll_until(
        CLIENT_DEADLINE,
        || "the transaction's record was not appended".to_owned(),
        || {
            Ok(run("topic offsets lag-open -o json")?
                .contains("\"end\":11")
                .then_some(()))
        },
    )?;

    let checked = check_api(context, cli);
    drop(input);
    reap(&mut producer)?;
    checked?;

    run("group delete lag-behind lag-trimmed lag-marker lag-open")?;
    run("topic delete lag-behind lag-trimmed lag-marker lag-open --yes").map(drop)
}

fn check_api(context: &ScenarioContext<'_>, cli: &Cli) -> Result<(), TestError> {
    let address = reserve_address(context)?;
    let mut command = cli.build_command(&["console", "-b", &cli.address, "--listen", &address]);
    let console = ChildProcess::start(&mut command, &context.path("console.log"))?;
    console.await_ready()?;

    let get = |path: &str| -> Result<Value, TestError> {
        let (_, body) = http_get(&address, path)?;
        serde_json::from_str(&body)
            .map_err(|error| TestError::Failed(format!("{path}: {error}: {body}")))
    };
    let figures = |lag: &Value| {
        json!([
            lag["records"],
            lag["is_upper_bound"],
            lag["lost"],
            lag["status"]
        ])
    };
    let listed = get("/api/groups")?;

    // Only a group's page fetches the next record, and so finds that a marker is none.
    for (name, in_list, on_page) in [
        ("lag-behind", json!([6, true, 0, "abandoned"]), None),
        ("lag-trimmed", json!([3, true, 5, "abandoned"]), None),
        ("lag-open", json!([1, true, 0, "abandoned"]), None),
        (
            "lag-marker",
            json!([1, true, 0, "abandoned"]),
            Some(json!([0, false, 0, "caught_up"])),
        ),
    ] {
        let mut groups = listed["groups"].as_array().into_iter().flatten();
        let summary = groups
            .find(|group| group["id"] == name)
            .map(|group| figures(&group["lag"]));
        ensure(summary.as_ref() == Some(&in_list), || {
            format!("{name} is not listed with {in_list}: {listed}")
        })?;

        let page = get(&format!("/api/groups/{name}"))?;
        let on_page = on_page.unwrap_or(in_list);
        ensure(figures(&page["lag"]) == on_page, || {
            format!("{name} is not described with {on_page}: {page}")
        })?;
    }

    console.kill()
}
