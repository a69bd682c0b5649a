//! Share groups: the cost of delivering records individually, and how soon a released record is redelivered.

use super::Entry;
use crate::admin;
use crate::figures::{CPU_RECORDS, MEMORY, Measure, P50, P99, RECORDS, Row};
use crate::lab::{BenchContext, BrokerUnderTest, Ours};
use crate::load::shares::{Plan, consume, fill, hand_on};
use crate::rounds::{Case, Round, interleave};
use crate::usage;
use conformance::fault::Fault;
use conformance::process::now;

const PARTITIONS: i32 = 10;
/// The backlog per second of a round, which is more than the members can consume.
const RECORDS_A_SECOND: f64 = 2e6;

pub(super) fn entries() -> Vec<Entry> {
    let of = |members: usize| {
        let name = format!("shares-{members}");
        Entry::new("shares", name.clone(), move |lab| shares(lab, &name, members))
    };
    vec![of(1), of(10), of(100), Entry::new("shares", "shares-released", released)]
}

fn shares(lab: &BenchContext<'_>, name: &str, members: usize) -> Result<Row, Fault> {
    let case = Case {
        workload: "shares",
        name: name.to_owned(),
        load: format!(
            "{members} members of a share group accept records of 100 B, up to 500 at a time, of {PARTITIONS} partitions"
        ),
        promise: "default settings; the CPU is that of the broker",
    };
    interleave(lab.options, case, &lab.nodes(Ours::Default)?, |on, at| round(lab, on, at, name, members))
}

fn round(
    lab: &BenchContext<'_>,
    on: &BrokerUnderTest,
    at: Round,
    name: &str,
    members: usize,
) -> Result<Measure, Fault> {
    let (topic, time) = (format!("{name}-{}", at.number), lab.options.time);
    admin::create(&on.address, &topic, PARTITIONS, &[])?;
    fill(&on.address, &topic, PARTITIONS, (RECORDS_A_SECOND * time.as_secs_f64()) as usize)?;
    let (mut cpu, mut begun) = (0.0, now());
    let count = consume(&on.address, &Plan { topic: &topic, members, time }, || {
        (cpu, begun) = (on.cpu_seconds()?, now());
        Ok(())
    })?;
    let (seconds, cpu) = ((now() - begun).as_secs_f64(), on.cpu_seconds()? - cpu);
    on.remove(&topic)?;
    Ok(Measure::default()
        .with(RECORDS, count as f64 / seconds)
        .with(CPU_RECORDS, cpu / count as f64 * 1e6)
        .with(MEMORY, usage::memory_mib(on.pid())?))
}

fn released(lab: &BenchContext<'_>) -> Result<Row, Fault> {
    let case = Case {
        workload: "shares",
        name: "shares-released".to_owned(),
        load: "a member of a share group releases a record, and another one waits for it".to_owned(),
        promise: "default settings",
    };
    interleave(lab.options, case, &lab.nodes(Ours::Default)?, |on, at| {
        let topic = format!("shares-released-{}", at.number);
        admin::create(&on.address, &topic, 1, &[])?;
        let mut counts = hand_on(&on.address, &topic, lab.options.time)?;
        on.remove(&topic)?;
        let [p50, p99] = counts.quantiles([0.5, 0.99]);
        Ok(Measure::default().with(P50, p50).with(P99, p99))
    })
}
