//! Three nodes, one of which is killed, restarted or partitioned. Measures how long partitions acknowledge nothing, and
//! how long no topic can be created.

use super::Entry;
use super::replication::{TWO_IN_SYNC, await_topic};
use crate::admin;
use crate::cluster::{Cluster, NODES};
use crate::figures::{ERRORS, GAP_LED, GAP_OTHERS, MAKING, Measure, Row, SLOWEST_FETCH, SLOWEST_PRODUCE};
use crate::lab::{BenchContext, KAFKA, Ours};
use crate::load::bystander::{Ask, beside, one_record};
use crate::load::failover::Producer;
use crate::load::replicas;
use crate::rounds::{Case, take_turns};
use crate::wire::requests;
use conformance::fault::Fault;
use conformance::process::{CLIENT_DEADLINE, now, until};
use std::collections::BTreeMap;

const PARTITIONS: i32 = 6;
/// The number of Thalweg kills per requested round. A round takes Kafka half a minute.
const KILLS_A_ROUND: usize = 6;
/// The timeout for a request in flight to an unresponsive host. librdkafka's default is a minute.
const IMPATIENT: &str = "socket.timeout.ms=1000";

/// The fault injected into a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FailoverFault {
    Kill,
    Restart,
    Cut,
}

pub(super) fn entries() -> Vec<Entry> {
    let of = |name: &'static str, strike| Entry::new("cluster-failover", name, move |lab| struck(lab, name, strike));
    vec![
        of("cluster-failover-kill", FailoverFault::Kill),
        of("cluster-failover-restart", FailoverFault::Restart),
        Entry::new("cluster-controller", "cluster-controller", controller),
        of("cluster-failover-cut", FailoverFault::Cut),
    ]
}

fn struck(lab: &BenchContext<'_>, name: &str, strike: FailoverFault) -> Result<Row, Fault> {
    let clusters =
        if strike == FailoverFault::Cut { lab.clusters_on_machines()? } else { lab.clusters(Ours::Default)? };
    let configs = if strike == FailoverFault::Cut { &[IMPATIENT][..] } else { &[] };
    let mut producers = BTreeMap::new();
    for on in &clusters {
        replicas::create_wide(&on.bootstrap(), name, PARTITIONS, TWO_IN_SYNC)?;
        producers.insert(on.name, Producer::start(&on.bootstrap(), name, PARTITIONS, configs)?);
    }
    let fate = match strike {
        FailoverFault::Kill => "gets SIGKILL".to_owned(),
        FailoverFault::Restart => "gets SIGTERM, starts again and takes its partitions back".to_owned(),
        FailoverFault::Cut => format!("is cut off from the network; the producer has {IMPATIENT}"),
    };
    let case = Case {
        workload: "cluster-failover",
        name: name.to_owned(),
        load: format!(
            "an idempotent librdkafka producer sends to each of {PARTITIONS} partitions every 2 ms, with back-offs of 20 to 100 ms. In \
             each round another node {fate}. A gap is the longest time in which a partition confirms nothing"
        ),
        promise: "default settings, three replicas, min.insync.replicas=2, acks=all; every confirmed record is read back once",
    };
    let more = |on: &Cluster| if strike == FailoverFault::Kill && on.name != KAFKA { KILLS_A_ROUND } else { 1 };
    let rounds = |on: &Cluster| lab.options.rounds * more(on);
    let row = take_turns(case, &clusters, rounds, |on, number| {
        let producer = producers.get_mut(on.name).expect("each cluster has a producer");
        round(lab, on, (name, producer), strike, NODES[number % NODES.len()])
    })?;
    producers.into_values().try_for_each(Producer::check)?;
    clusters.iter().try_for_each(|on| admin::delete(&on.address(1), name))?;
    Ok(row)
}

fn round(
    lab: &BenchContext<'_>,
    on: &Cluster,
    (topic, producer): (&str, &mut Producer),
    strike: FailoverFault,
    id: i32,
) -> Result<Measure, Fault> {
    let recover = || replicas::await_preferred(&on.bootstrap(), topic, PARTITIONS);
    recover()?;
    let before = replicas::await_all(&on.bootstrap(), topic, PARTITIONS, replicas::is_whole)?;
    producer.begin()?;
    match strike {
        FailoverFault::Kill => on.kill(id)?,
        FailoverFault::Cut => on.cut(id)?,
        FailoverFault::Restart => on.stop(id).and_then(|()| on.start_again(lab.scene, id)).and_then(|()| recover())?,
    }
    let settled = producer.settle()?;
    match strike {
        FailoverFault::Kill => on.start_again(lab.scene, id)?,
        FailoverFault::Cut => on.heal(id)?,
        FailoverFault::Restart => {}
    }
    replicas::await_all(&on.address(id % 3 + 1), topic, PARTITIONS, replicas::is_whole)?;
    let longest = |led: bool| {
        let partitions = before.partitions.iter().filter(|partition| (partition.replicas[0] == id) == led);
        partitions.map(|partition| settled.gaps_ms[partition.partition as usize]).fold(f64::NAN, f64::max)
    };
    Ok(Measure::default()
        .with(GAP_LED, longest(true))
        .with(GAP_OTHERS, longest(false))
        .with(ERRORS, f64::from(settled.errors)))
}

fn controller(lab: &BenchContext<'_>) -> Result<Row, Fault> {
    let case = Case {
        workload: "cluster-controller",
        name: "cluster-controller".to_owned(),
        load: "the active controller gets SIGKILL; `making` is the time until another node has made a topic of three replicas. Meanwhile one client \
               writes with acks=all and one reads, in a partition on the two other nodes"
            .to_owned(),
        promise: "default settings",
    };
    take_turns(
        case,
        &lab.clusters(Ours::Default)?,
        |_| lab.options.rounds,
        |on, number| without_controller(lab, on, number),
    )
}

fn without_controller(lab: &BenchContext<'_>, on: &Cluster, number: usize) -> Result<Measure, Fault> {
    let active = replicas::controller(&on.bootstrap())?;
    let others: Vec<i32> = NODES.into_iter().filter(|id| *id != active).collect();
    let (address, topic) = (on.address(others[0]), format!("beside-controller-{number}"));
    replicas::create_on(&address, &topic, &others, TWO_IN_SYNC)?;
    await_topic(&address, &topic)?;
    // The correlation ID and throttle time precede the error code.
    let fetch = Ask { name: "Fetch", request: requests::fetch(&topic, 0, 0, 1 << 10), error_at: 8 };
    let (took, mut counts) = beside(&address, &[one_record(&topic), fetch], || {
        let (begun, mut attempt) = (now(), 0);
        on.kill(active)?;
        // A failed request may still have created its topic, so each attempt uses a new name.
        let made = || {
            attempt += 1;
            Ok(replicas::create_wide(&address, &format!("made-{number}-{attempt}"), 1, &[]).ok())
        };
        until(CLIENT_DEADLINE, || "no topic can be made".to_owned(), made)?;
        Ok(now() - begun)
    })?;
    on.start_again(lab.scene, active)?;
    admin::delete(&address, &topic)?;
    let ([produce], [fetch]) = (counts[0].quantiles([1.0]), counts[1].quantiles([1.0]));
    Ok(Measure::default()
        .with(MAKING, took.as_secs_f64() * 1e3)
        .with(SLOWEST_PRODUCE, produce)
        .with(SLOWEST_FETCH, fetch))
}
