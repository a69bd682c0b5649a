//! Starts a group coordinator that has a million committed offsets, and measures how long groups must wait before they
//! can fetch their offsets.

use super::WorkloadCase;
use crate::admin;
use crate::connection::Connection;
use crate::context::{BenchContext, BrokerUnderTest, KAFKA, THALWEG};
use crate::load::members::await_coordinator;
use crate::metrics::{
    BrokerResults, CaseResults, OFFSETS_LOAD_TIME, RESIDENT_MEMORY, RoundMetrics, TIME_TO_FIRST_RESPONSE,
};
use crate::resource_usage;
use crate::rounds::CaseDescription;
use crate::wire::{Reader, requests};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::process::{now, poll_until};
use std::time::Duration;

/// The number of groups. Each commits an offset for every partition of the topic.
const GROUP_COUNT: usize = 1_000;
const PARTITIONS: i32 = 1_000;
const TOPIC: &str = "committed";
/// COORDINATOR_LOAD_IN_PROGRESS, which Kafka also returns while it creates the offsets topic.
const COORDINATOR_LOAD_IN_PROGRESS: i16 = 14;
const LOAD_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    vec![WorkloadCase::new("offsets", "offsets", run_offset_loading_case)]
}

/// Runs the benchmark case on dedicated nodes. Their offsets topic has a single partition, so all groups are loaded
/// from the same partition.
fn run_offset_loading_case(lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
    let names: &[&'static str] = if lab.options.include_kafka { &[THALWEG, KAFKA] } else { &[THALWEG] };
    let mut nodes = Vec::new();
    for &name in names {
        let plan = lab.launch_config(name)?.with_config("offsets.topic.num.partitions", "1");
        let on = lab.start_dedicated_node(name, &plan)?;
        admin::create_topic(&on.address, TOPIC, PARTITIONS, &[])?;
        commit_all_offsets(&on.address).context(format!("committing offsets to {name}"))?;
        on.stop()?;
        nodes.push((name, plan, BrokerResults::new(name)));
    }
    for _ in 0..lab.options.rounds {
        for (name, plan, results) in &mut nodes {
            let started = now();
            let on = lab.start_dedicated_node(name, plan)?;
            let waited = await_offsets_loaded(&on).context(format!("{name} loads"))?;
            results.add_round(
                RoundMetrics::default()
                    .with(TIME_TO_FIRST_RESPONSE, on.time_to_first_response().as_secs_f64() * 1e3)
                    .with(OFFSETS_LOAD_TIME, (waited - started).as_secs_f64() * 1e3)
                    .with(RESIDENT_MEMORY, resource_usage::memory_mib(on.pid())?),
            );
            on.stop()?;
        }
    }
    let case = CaseDescription {
        workload: "offsets",
        name: "offsets".to_owned(),
        load: format!(
            "time from starting a node until the last group can fetch its offsets; the only partition of \
             __consumer_offsets has {} committed offsets of {GROUP_COUNT} groups, none committed twice",
            GROUP_COUNT * PARTITIONS as usize
        ),
        durability_description: "default settings",
    };
    Ok(case.into_case_results(nodes.into_iter().map(|(_, _, results)| results).collect()))
}

fn group_id(index: usize) -> String {
    format!("group-{index}")
}

fn commit_all_offsets(address: &str) -> Result<(), TestError> {
    let mut connection = Connection::open(address)?;
    for index in 0..GROUP_COUNT {
        let group = group_id(index);
        await_coordinator(&mut connection, &group)?;
        let mut request = requests::offset_commit_request(&group, -1, "", TOPIC, PARTITIONS, index as i64);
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
    let last = GROUP_COUNT - 1;
    let mut request = requests::offset_fetch(&group_id(last), TOPIC, PARTITIONS - 1);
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
