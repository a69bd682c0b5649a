//! Measures how long other clients wait while ten thousand partitions are made, and while they are deleted.

use super::Entry;
use crate::admin;
use crate::connection::Connection;
use crate::figures::{Figure, MAKING, Measure, P99, REMOVING, Row, SLOWEST_COMMIT, SLOWEST_DESCRIBE, SLOWEST_PRODUCE};
use crate::lab::{Contestant, Lab, Ours};
use crate::load::bystander::{Ask, beside, one_record, pause};
use crate::load::counts::Counts;
use crate::load::members::await_coordinator;
use crate::rounds::{Case, interleave};
use crate::wire::requests;
use conformance::fault::Fault;
use conformance::process::now;

const PARTITIONS: i32 = 10_000;
const TOPIC: &str = "bystander";
const CROWD: &str = "bystander-crowd";
const GROUP: &str = "bystanders";
/// In the order of [`asks`].
const SLOWEST: [Figure; 3] = [SLOWEST_PRODUCE, SLOWEST_COMMIT, SLOWEST_DESCRIBE];

pub(super) fn entries() -> Vec<Entry> {
    vec![Entry::new("bystander", "bystander", case)]
}

fn asks() -> Vec<Ask> {
    // Correlation id, topics, name, partitions, index.
    let in_topic = 4 + 4 + 2 + TOPIC.len() + 4 + 4;
    let commit = requests::offset_commit(GROUP, -1, "", TOPIC, 1);
    vec![
        one_record(TOPIC),
        // It has a throttle time before them.
        Ask { name: "OffsetCommit", request: commit, error_at: 4 + in_topic },
        // Correlation id and tags.
        Ask { name: "DescribeQuorum", request: requests::describe_quorum(), error_at: 5 },
    ]
}

fn case(lab: &Lab<'_>) -> Result<Row, Fault> {
    let contestants = lab.nodes(Ours::Default)?;
    for on in &contestants {
        admin::create(&on.address, TOPIC, 1, on.flushed)?;
        await_coordinator(&mut Connection::open(&on.address)?, GROUP)?;
    }
    let case = Case {
        workload: "bystander",
        name: "bystander".to_owned(),
        load: format!(
            "the slowest answer of three clients (acks=all of 200 B, commits, DescribeQuorum; 1 in flight each) while a topic of \
             {PARTITIONS} partitions is made, deleted and removed from the disk; p99 is that of acks=all without it"
        ),
        promise: super::ON_DISK,
    };
    interleave(lab.options, case, &contestants, |on, _| round(lab, on))
}

fn round(lab: &Lab<'_>, on: &Contestant) -> Result<Measure, Fault> {
    let asks = asks();
    let ((), mut quiet) = beside(&on.address, &asks, || pause(lab.options.time))?;
    let [usual] = quiet[0].quantiles([0.99]);
    let (making, made) = timed_beside(on, &asks, || {
        admin::create_empty(&on.address, CROWD, PARTITIONS, &[])?;
        on.await_folders(CROWD, |count| count == PARTITIONS as usize)
    })?;
    let (removing, removed) = timed_beside(on, &asks, || {
        admin::delete(&on.address, CROWD)?;
        on.await_folders(CROWD, |count| count == 0)
    })?;
    let mut measure = Measure::default().with(P99, usual).with(MAKING, making).with(REMOVING, removing);
    for (figure, (mut made, mut removed)) in SLOWEST.into_iter().zip(made.into_iter().zip(removed)) {
        let ([made], [removed]) = (made.quantiles([1.0]), removed.quantiles([1.0]));
        println!("    {}: {} {made:.0} us while made, {removed:.0} us while deleted", on.name, figure.name);
        measure = measure.with(figure, made.max(removed));
    }
    Ok(measure)
}

/// Milliseconds of `work`, and what the bystanders saw.
fn timed_beside(
    on: &Contestant,
    asks: &[Ask],
    work: impl FnOnce() -> Result<(), Fault>,
) -> Result<(f64, Vec<Counts>), Fault> {
    let started = now();
    let ((), counts) = beside(&on.address, asks, work)?;
    Ok(((now() - started).as_secs_f64() * 1e3, counts))
}
