//! Consumer group benchmarks, in which all members join at once and then send heartbeats and offset commits.

use super::WorkloadCase;
use crate::admin;
use crate::context::{BenchContext, BrokerUnderTest, DurabilityModes, KAFKA, warm_up_jvm};
use crate::load::members::{GroupLoadConfig, run_group_load};
use crate::metrics::{
    COMMIT_RATE, CPU_REQUEST, CaseResults, HEARTBEAT_RATE, RESIDENT_MEMORY, RoundMetrics, TIME_TO_STABLE_GROUPS,
};
use crate::resource_usage;
use crate::rounds::{CaseDescription, Round, run_timed_rounds};
use conformance::error::{TestError, fail};
use std::rc::Rc;

const GROUP_COUNT: usize = 20;
const MEMBERS_PER_GROUP: usize = 5;
const TOPIC: &str = "committed";

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    vec![WorkloadCase::new("groups", "groups", run_groups_case)]
}

/// Runs the case on dedicated nodes, because making Kafka fsync offset commits requires a broker setting.
fn run_groups_case(lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
    let ours = lab.broker_names(DurabilityModes::Default).into_iter().filter(|name| *name != KAFKA);
    let mut contestants = ours
        .map(|name| lab.start_dedicated_node(name, &lab.launch_config(name)?).map(Rc::new))
        .collect::<Result<Vec<_>, _>>()?;
    if lab.options.include_kafka {
        let kafka = lab
            .start_dedicated_node(KAFKA, &lab.launch_config(KAFKA)?.with_config("log.flush.interval.messages", "1"))?;
        warm_up_jvm(&kafka)?;
        contestants.push(Rc::new(kafka));
    }
    for on in &contestants {
        admin::create_topic(&on.address, TOPIC, 1, &[])?;
    }
    let case = CaseDescription {
        workload: "groups",
        name: "groups".to_owned(),
        load: format!(
            "{GROUP_COUNT} groups of {MEMBERS_PER_GROUP} members that join concurrently (classic protocol), then each member heartbeats, then commits, 1 in flight"
        ),
        durability_description: "both brokers sync a commit to disk before responding (Kafka: log.flush.interval.messages=1)",
    };
    let row = run_timed_rounds(lab.options, case, &contestants, |on, at| run_round(lab, on, at))?;
    for on in contestants {
        match Rc::try_unwrap(on) {
            Ok(on) => on.stop()?,
            Err(on) => return fail(format!("{} is still in use", on.name)),
        }
    }
    Ok(row)
}

fn run_round(lab: &BenchContext<'_>, on: &BrokerUnderTest, at: Round) -> Result<RoundMetrics, TestError> {
    let cpu = on.cpu_seconds()?;
    let crowd = GroupLoadConfig { groups: GROUP_COUNT, members: MEMBERS_PER_GROUP, phase_duration: lab.options.time };
    let done = run_group_load(&on.address, &format!("g{}", at.number), TOPIC, crowd)?;
    let cpu = on.cpu_seconds()? - cpu;
    let rate = |(count, time): (u64, std::time::Duration)| count as f64 / time.as_secs_f64();
    Ok(RoundMetrics::default()
        .with(TIME_TO_STABLE_GROUPS, done.stable.as_secs_f64() * 1e3)
        .with(HEARTBEAT_RATE, rate(done.heartbeat_count_and_time))
        .with(COMMIT_RATE, rate(done.commit_count_and_time))
        .with(CPU_REQUEST, cpu / (done.heartbeat_count_and_time.0 + done.commit_count_and_time.0) as f64 * 1e6)
        .with(RESIDENT_MEMORY, resource_usage::memory_mib(on.pid())?))
}
