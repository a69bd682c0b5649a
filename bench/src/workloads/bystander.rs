//! Measures the latency that other clients see while ten thousand partitions are created and deleted.

use super::Entry;
use crate::admin;
use crate::connection::Connection;
use crate::figures::{
    BenchMetric, GROUP_COMMIT, MAKING, Measure, P99, REMOVING, Row, SLOWEST_COMMIT, SLOWEST_DESCRIBE,
    SLOWEST_HEARTBEAT, SLOWEST_PRODUCE, STOLEN,
};
use crate::lab::{BenchContext, BrokerUnderTest, KAFKA, Ours, THALWEG};
use crate::load::bystander::{Ask, beside, one_record, pause};
use crate::load::counts::Counts;
use crate::load::members::{await_coordinator, with_a_member};
use crate::rounds::{Case, take_turns};
use crate::usage;
use crate::wire::requests;
use conformance::fault::Fault;
use conformance::peers;
use conformance::process::now;
use std::rc::Rc;

const PARTITIONS: i32 = 10_000;
const TOPIC: &str = "bystander";
const CROWD: &str = "bystander-crowd";
/// The group that commits offsets. It has no members.
const GROUP: &str = "bystanders";
/// The group of the member that sends heartbeats.
const MEMBERS: &str = "bystanders-member";
/// The metrics for the requests of [`asks`], in the same order.
const SLOWEST: [BenchMetric; 4] = [SLOWEST_PRODUCE, SLOWEST_COMMIT, SLOWEST_DESCRIBE, SLOWEST_HEARTBEAT];
/// A command prefix that adds 5 ms to every sync of a process. With `-D` the process keeps its ID, and with
/// `--seccomp-bpf` its other system calls run at full speed.
const SLOW_DISK: &str = "strace -D -f --seccomp-bpf -o /dev/null -e trace=fsync,fdatasync,syncfs \
    -e inject=fsync,fdatasync,syncfs:delay_exit=5ms";

pub(super) fn entries() -> Vec<Entry> {
    let usual = |lab: &BenchContext<'_>| case(lab, "bystander", "", &lab.nodes(Ours::Default)?);
    vec![Entry::new("bystander", "bystander", usual), Entry::new("bystander", "bystander-slow-disk", on_a_slow_disk)]
}

fn asks(heartbeat: Vec<u8>) -> Vec<Ask> {
    // Correlation id, topics, name, partitions, index.
    let in_topic = 4 + 4 + 2 + TOPIC.len() + 4 + 4;
    let commit = requests::offset_commit(GROUP, -1, "", TOPIC, 1);
    vec![
        one_record(TOPIC),
        // This response has a throttle time before those fields.
        Ask { name: "OffsetCommit", request: commit, error_at: 4 + in_topic },
        // Correlation id and tags.
        Ask { name: "DescribeQuorum", request: requests::describe_quorum(), error_at: 5 },
        // Correlation id and throttle time.
        Ask { name: "Heartbeat", request: heartbeat, error_at: 8 },
    ]
}

/// Runs the case on a slow disk, for Thalweg only. A round takes Kafka two minutes even on a fast disk.
fn on_a_slow_disk(lab: &BenchContext<'_>) -> Result<Row, Fault> {
    peers::debian("strace", "--version")?;
    let wrapper: Vec<String> = SLOW_DISK.split_whitespace().map(str::to_owned).collect();
    let node = lab.start(THALWEG, &lab.plan(THALWEG)?.started_through(&wrapper))?;
    case(lab, "bystander-slow-disk", ". strace adds 5 ms to every sync", &[Rc::new(node)])
}

/// Runs the case. `disk` is appended to the load description.
fn case(lab: &BenchContext<'_>, name: &str, disk: &str, contestants: &[Rc<BrokerUnderTest>]) -> Result<Row, Fault> {
    for on in contestants {
        admin::create(&on.address, TOPIC, 1, on.flushed)?;
        await_coordinator(&mut Connection::open(&on.address)?, GROUP)?;
    }
    let case = Case {
        workload: "bystander",
        name: name.to_owned(),
        load: format!(
            "the slowest answer of four clients (acks=all of 200 B, commits, DescribeQuorum, a member's heartbeats; 1 in flight \
             each) while a topic of {PARTITIONS} partitions is made, deleted and removed from the disk; p99 is that of acks=all \
             without it. `one acks=all` is the median of a producer that is alone, which waits for one sync{disk}"
        ),
        promise: super::ON_DISK,
    };
    let rounds = |on: &BrokerUnderTest| if on.name == KAFKA { 1 } else { lab.options.rounds };
    take_turns(case, contestants, rounds, |on, _| {
        with_a_member(&on.address, MEMBERS, |heartbeat| round(lab, on, &asks(heartbeat)))
    })
}

fn round(lab: &BenchContext<'_>, on: &BrokerUnderTest, asks: &[Ask]) -> Result<Measure, Fault> {
    // Start with an idle disk: the kernel must not write back files from an earlier round or build during the
    // measurement.
    lab.sync_disk()?;
    let ((), mut quiet) = beside(&on.address, asks, || pause(lab.options.time))?;
    let ((), mut alone) = beside(&on.address, &[one_record(TOPIC)], || pause(lab.options.time))?;
    let ([p99], [sync]) = (quiet[0].quantiles([0.99]), alone[0].quantiles([0.5]));
    let stolen = usage::stolen_seconds()?;
    let (making, made) = timed_beside(on, asks, || {
        admin::create_empty(&on.address, CROWD, PARTITIONS, &[])?;
        on.await_folders(CROWD, |count| count == PARTITIONS as usize)
    })?;
    let (removing, removed) = timed_beside(on, asks, || {
        admin::delete(&on.address, CROWD)?;
        on.await_folders(CROWD, |count| count == 0)
    })?;
    let mut measure =
        Measure::default().with(GROUP_COMMIT, sync).with(P99, p99).with(MAKING, making).with(REMOVING, removing);
    for (figure, (mut made, mut removed)) in SLOWEST.into_iter().zip(made.into_iter().zip(removed)) {
        let ([made], [removed]) = (made.quantiles([1.0]), removed.quantiles([1.0]));
        measure = measure.with(figure, made.max(removed));
    }
    Ok(measure.with(STOLEN, (usage::stolen_seconds()? - stolen) * 1e5 / (making + removing)))
}

/// Returns the duration of `work` in milliseconds, and the bystanders' latencies.
fn timed_beside(
    on: &BrokerUnderTest,
    asks: &[Ask],
    work: impl FnOnce() -> Result<(), Fault>,
) -> Result<(f64, Vec<Counts>), Fault> {
    let started = now();
    let ((), counts) = beside(&on.address, asks, work)?;
    Ok(((now() - started).as_secs_f64() * 1e3, counts))
}
