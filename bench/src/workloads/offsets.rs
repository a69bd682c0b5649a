//! Starts a group coordinator that has a million committed offsets, and measures how long groups must wait before they
//! can fetch their offsets.

use super::Entry;
use crate::admin;
use crate::connection::Connection;
use crate::context::{BenchContext, BrokerUnderTest, KAFKA, THALWEG};
use crate::load::members::await_coordinator;
use crate::metrics::{ContestantResults, MEMORY, OFFSETS_LOAD_TIME, RoundMetrics, Row, START};
use crate::resource_usage;
use crate::rounds::BenchCase;
use crate::wire::{Reader, requests};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::process::{now, poll_until};
use std::time::Duration;

/// The number of groups. Each commits an offset for every partition of the topic.
const GROUPS: usize = 1_000;
const PARTITIONS: i32 = 1_000;
const TOPIC: &str = "committed";
/// COORDINATOR_LOAD_IN_PROGRESS, which Kafka also returns while it creates the offsets topic.
const COORDINATOR_LOAD_IN_PROGRESS: i16 = 14;
const LOAD_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn entries() -> Vec<Entry> {
    vec![Entry::new("offsets", "offsets", offsets)]
}

/// Runs the case on dedicated nodes, so that all groups can share one coordinator partition.
fn offsets(lab: &BenchContext<'_>) -> Result<Row, TestError> {
    let names: &[&'static str] = if lab.options.include_kafka { &[THALWEG, KAFKA] } else { &[THALWEG] };
    let mut nodes = Vec::new();
    for &name in names {
        let plan = lab.plan(name)?.with_config("offsets.topic.num.partitions", "1");
        let on = lab.start(name, &plan)?;
        admin::create(&on.address, TOPIC, PARTITIONS, &[])?;
        commit(&on.address).context(format!("committing offsets to {name}"))?;
        on.stop()?;
        nodes.push((name, plan, ContestantResults::new(name)));
    }
    for _ in 0..lab.options.rounds {
        for (name, plan, results) in &mut nodes {
            let started = now();
            let on = lab.start(name, plan)?;
            let waited = await_offsets_loaded(&on).context(format!("{name} loads"))?;
            results.add(
                RoundMetrics::default()
                    .with(START, on.time_to_first_response().as_secs_f64() * 1e3)
                    .with(OFFSETS_LOAD_TIME, (waited - started).as_secs_f64() * 1e3)
                    .with(MEMORY, resource_usage::memory_mib(on.pid())?),
            );
            on.stop()?;
        }
    }
    let case = BenchCase {
        workload: "offsets",
        name: "offsets".to_owned(),
        load: format!(
            "time from starting a node until the last group can fetch its offsets; the only partition of \
             __consumer_offsets has {} committed offsets of {GROUPS} groups, none committed twice",
            GROUPS * PARTITIONS as usize
        ),
        guarantee: "default settings",
    };
    Ok(case.row(nodes.into_iter().map(|(_, _, results)| results).collect()))
}

fn group(index: usize) -> String {
    format!("group-{index}")
}

fn commit(address: &str) -> Result<(), TestError> {
    let mut connection = Connection::open(address)?;
    for index in 0..GROUPS {
        let group = group(index);
        await_coordinator(&mut connection, &group)?;
        let mut request = requests::offset_commit_all(&group, -1, "", TOPIC, PARTITIONS, index as i64);
        poll_until(
            LOAD_TIMEOUT,
            || format!("{group} still cannot commit"),
            || {
                // The error code follows the correlation ID, throttle time, topic count, topic name, partition count
                // and partition index.
                let error =
                    Reader::error_code_at(connection.round_trip(&mut request)?, 4 + 4 + 4 + 2 + TOPIC.len() + 4 + 4)?;
                ensure(error == 0 || error == COORDINATOR_LOAD_IN_PROGRESS, || {
                    format!("OffsetCommit for {group} returned error {error}")
                })?;
                Ok((error == 0).then_some(()))
            },
        )?;
    }
    Ok(())
}

/// Returns the time at which the last group could fetch its offset.
fn await_offsets_loaded(on: &BrokerUnderTest) -> Result<std::time::Instant, TestError> {
    let mut connection = Connection::open(&on.address)?;
    let last = GROUPS - 1;
    let mut request = requests::offset_fetch(&group(last), TOPIC, PARTITIONS - 1);
    poll_until(
        LOAD_TIMEOUT,
        || "the committed offset is still not available".to_owned(),
        || {
            let mut reply = Reader::new(connection.round_trip(&mut request)?);
            // The committed offset follows the correlation ID, throttle time, topic count, topic name, partition count
            // and partition index.
            reply.position = 4 + 4 + 4 + 2 + TOPIC.len() + 4 + 4;
            Ok(reply.i64().is_ok_and(|offset| offset == last as i64).then(now))
        },
    )
}
