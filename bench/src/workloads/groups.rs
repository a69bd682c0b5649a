//! Consumer groups: members that all join at once, heartbeats, commits.

use super::Entry;
use crate::admin;
use crate::context::{BenchContext, BrokerUnderTest, DurabilityModes, KAFKA, warm_up_jvm};
use crate::load::members::{GroupLoadConfig, run_group_load};
use crate::metrics::{COMMIT_RATE, CPU_REQUEST, HEARTBEAT_RATE, MEMORY, RoundMetrics, Row, STABLE};
use crate::resource_usage;
use crate::rounds::{BenchCase, Round, run_interleaved};
use conformance::error::{TestError, fail};
use std::rc::Rc;

const GROUPS: usize = 20;
const MEMBERS: usize = 5;
const TOPIC: &str = "committed";

pub(super) fn entries() -> Vec<Entry> {
    vec![Entry::new("groups", "groups", groups)]
}

/// Runs the case on dedicated nodes, because making Kafka fsync offset commits requires a broker setting.
fn groups(lab: &BenchContext<'_>) -> Result<Row, TestError> {
    let ours = lab.names(DurabilityModes::Default).into_iter().filter(|name| *name != KAFKA);
    let mut contestants =
        ours.map(|name| lab.start(name, &lab.plan(name)?).map(Rc::new)).collect::<Result<Vec<_>, _>>()?;
    if lab.options.include_kafka {
        let kafka = lab.start(KAFKA, &lab.plan(KAFKA)?.with_config("log.flush.interval.messages", "1"))?;
        warm_up_jvm(&kafka)?;
        contestants.push(Rc::new(kafka));
    }
    for on in &contestants {
        admin::create(&on.address, TOPIC, 1, &[])?;
    }
    let case = BenchCase {
        workload: "groups",
        name: "groups".to_owned(),
        load: format!(
            "{GROUPS} groups of {MEMBERS} members that join concurrently (classic protocol), then each member heartbeats, then commits, 1 in flight"
        ),
        guarantee: "both brokers sync a commit to disk before responding (Kafka: log.flush.interval.messages=1)",
    };
    let row = run_interleaved(lab.options, case, &contestants, |on, at| run_round(lab, on, at))?;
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
    let crowd = GroupLoadConfig { groups: GROUPS, members: MEMBERS, phase_duration: lab.options.time };
    let done = run_group_load(&on.address, &format!("g{}", at.number), TOPIC, crowd)?;
    let cpu = on.cpu_seconds()? - cpu;
    let rate = |(count, time): (u64, std::time::Duration)| count as f64 / time.as_secs_f64();
    Ok(RoundMetrics::default()
        .with(STABLE, done.stable.as_secs_f64() * 1e3)
        .with(HEARTBEAT_RATE, rate(done.heartbeats))
        .with(COMMIT_RATE, rate(done.commits))
        .with(CPU_REQUEST, cpu / (done.heartbeats.0 + done.commits.0) as f64 * 1e6)
        .with(MEMORY, resource_usage::memory_mib(on.pid())?))
}
