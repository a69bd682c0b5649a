//! Failover benchmarks on a three-node cluster in which one node is killed, restarted or cut off from the network. They
//! measure how long partitions stop acknowledging records, and how long topic creation is unavailable.

use super::WorkloadCase;
use super::replication::{MIN_ISR_CONFIGS, await_topic};
use crate::admin;
use crate::cluster::{Cluster, NODE_IDS};
use crate::context::{BenchContext, DurabilityModes, KAFKA};
use crate::load::background_clients::{BackgroundRequest, single_record_produce_request, with_background_load};
use crate::load::failover::Producer;
use crate::load::replicas;
use crate::metrics::{
    ACK_GAP_ON_FOLLOWER_FAILURE, ACK_GAP_ON_LEADER_FAILURE, CaseResults, FAILED_RECORDS, RoundMetrics, SLOWEST_FETCH,
    SLOWEST_PRODUCE, TOPIC_CREATION_TIME,
};
use crate::rounds::{CaseDescription, run_untimed_rounds};
use crate::wire::requests;
use conformance::error::TestError;
use conformance::process::{CLIENT_DEADLINE, now, poll_until};
use std::collections::BTreeMap;

const PARTITIONS: i32 = 6;
/// The multiplier for the requested number of rounds in the benchmark that kills Thalweg nodes. It is not applied to
/// Kafka, because one failover round takes 30 seconds there.
const KILLS_PER_ROUND: usize = 6;
/// The librdkafka setting that makes requests to an unresponsive host time out quickly. The default timeout is one
/// minute.
const SHORT_SOCKET_TIMEOUT: &str = "socket.timeout.ms=1000";

/// The fault injected into a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FailoverFault {
    Kill,
    Restart,
    NetworkPartition,
}

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    let entry = |name: &'static str, fault| {
        WorkloadCase::new("cluster-failover", name, move |lab| run_failover_case(lab, name, fault))
    };
    vec![
        entry("cluster-failover-kill", FailoverFault::Kill),
        entry("cluster-failover-restart", FailoverFault::Restart),
        WorkloadCase::new("cluster-controller", "cluster-controller", run_controller_failover_case),
        entry("cluster-failover-cut", FailoverFault::NetworkPartition),
    ]
}

fn run_failover_case(lab: &BenchContext<'_>, name: &str, fault: FailoverFault) -> Result<CaseResults, TestError> {
    let clusters = if fault == FailoverFault::NetworkPartition {
        lab.clusters_in_namespaces()?
    } else {
        lab.clusters(DurabilityModes::Default)?
    };
    let configs = if fault == FailoverFault::NetworkPartition { &[SHORT_SOCKET_TIMEOUT][..] } else { &[] };
    let mut producers = BTreeMap::new();
    for on in &clusters {
        replicas::create_replicated_topic(&on.bootstrap_servers(), name, PARTITIONS, MIN_ISR_CONFIGS)?;
        producers.insert(on.name, Producer::start(&on.bootstrap_servers(), name, PARTITIONS, configs)?);
    }
    let fault_description = match fault {
        FailoverFault::Kill => "gets SIGKILL".to_owned(),
        FailoverFault::Restart => "gets SIGTERM, restarts and takes its partitions back".to_owned(),
        FailoverFault::NetworkPartition => {
            format!("is partitioned from the network; the producer has {SHORT_SOCKET_TIMEOUT}")
        }
    };
    let case = CaseDescription {
        workload: "cluster-failover",
        name: name.to_owned(),
        load: format!(
            "an idempotent librdkafka producer sends to each of {PARTITIONS} partitions every 2 ms, with backoffs of \
             20 to 100 ms. In each round a different node {fault_description}. A gap is the longest time in which a \
             partition acknowledges nothing"
        ),
        durability_description: "default settings, three replicas, min.insync.replicas=2, acks=all; every acknowledged record is read back exactly once",
    };
    let more = |on: &Cluster| if fault == FailoverFault::Kill && on.name != KAFKA { KILLS_PER_ROUND } else { 1 };
    let rounds = |on: &Cluster| lab.options.rounds * more(on);
    let row = run_untimed_rounds(case, &clusters, rounds, |on, number| {
        let producer = producers.get_mut(on.name).expect("each cluster should have a producer");
        run_round(lab, on, (name, producer), fault, NODE_IDS[number % NODE_IDS.len()])
    })?;
    producers.into_values().try_for_each(Producer::verify_exactly_once)?;
    clusters.iter().try_for_each(|on| admin::delete_topic(&on.address(1), name))?;
    Ok(row)
}

fn run_round(
    lab: &BenchContext<'_>,
    on: &Cluster,
    (topic, producer): (&str, &mut Producer),
    fault: FailoverFault,
    id: i32,
) -> Result<RoundMetrics, TestError> {
    let recover = || replicas::elect_preferred_leaders(&on.bootstrap_servers(), topic, PARTITIONS);
    recover()?;
    let before = replicas::await_partitions(&on.bootstrap_servers(), topic, PARTITIONS, replicas::is_fully_replicated)?;
    producer.start_sending()?;
    match fault {
        FailoverFault::Kill => on.kill(id)?,
        FailoverFault::NetworkPartition => on.isolate(id)?,
        FailoverFault::Restart => {
            on.stop(id).and_then(|()| on.restart(lab.scenario_context, id)).and_then(|()| recover())?
        }
    }
    let settled = producer.await_acks_and_stop()?;
    match fault {
        FailoverFault::Kill => on.restart(lab.scenario_context, id)?,
        FailoverFault::NetworkPartition => on.reconnect(id)?,
        FailoverFault::Restart => {}
    }
    replicas::await_partitions(&on.address(id % 3 + 1), topic, PARTITIONS, replicas::is_fully_replicated)?;
    let longest = |led: bool| {
        let partitions = before.partitions.iter().filter(|partition| (partition.replicas[0] == id) == led);
        partitions.map(|partition| settled.gaps_ms[partition.partition as usize]).fold(f64::NAN, f64::max)
    };
    Ok(RoundMetrics::default()
        .with(ACK_GAP_ON_LEADER_FAILURE, longest(true))
        .with(ACK_GAP_ON_FOLLOWER_FAILURE, longest(false))
        .with(FAILED_RECORDS, f64::from(settled.errors)))
}

fn run_controller_failover_case(lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
    let case = CaseDescription {
        workload: "cluster-controller",
        name: "cluster-controller".to_owned(),
        load: "the active controller gets SIGKILL; `topic creation` is the time until another node has created a topic with \
            three replicas. Meanwhile one client produces with acks=all and one fetches, on a partition hosted by \
            the other two nodes"
            .to_owned(),
        durability_description: "default settings",
    };
    run_untimed_rounds(
        case,
        &lab.clusters(DurabilityModes::Default)?,
        |_| lab.options.rounds,
        |on, number| measure_controller_failover(lab, on, number),
    )
}

fn measure_controller_failover(lab: &BenchContext<'_>, on: &Cluster, number: usize) -> Result<RoundMetrics, TestError> {
    let active = replicas::active_controller_id(&on.bootstrap_servers())?;
    let others: Vec<i32> = NODE_IDS.into_iter().filter(|id| *id != active).collect();
    let (address, topic) = (on.address(others[0]), format!("beside-controller-{number}"));
    replicas::create_topic_on_nodes(&address, &topic, &others, MIN_ISR_CONFIGS)?;
    await_topic(&address, &topic)?;
    // The correlation ID and throttle time precede the error code.
    let fetch = BackgroundRequest {
        name: "Fetch",
        request: requests::fetch_request(&topic, 0, 0, 1 << 10),
        error_code_position: 8,
    };
    let (elapsed, mut counts) =
        with_background_load(&address, &[single_record_produce_request(&topic), fetch], || {
            let (started, mut attempt) = (now(), 0);
            on.kill(active)?;
            // A failed request may still have created its topic, so each attempt uses a new name.
            let try_create = || {
                attempt += 1;
                Ok(replicas::create_replicated_topic(&address, &format!("made-{number}-{attempt}"), 1, &[]).ok())
            };
            poll_until(CLIENT_DEADLINE, || "still unable to create a topic".to_owned(), try_create)?;
            Ok(now() - started)
        })?;
    on.restart(lab.scenario_context, active)?;
    admin::delete_topic(&address, &topic)?;
    let ([produce], [fetch]) = (counts[0].quantiles_us([1.0]), counts[1].quantiles_us([1.0]));
    Ok(RoundMetrics::default()
        .with(TOPIC_CREATION_TIME, elapsed.as_secs_f64() * 1e3)
        .with(SLOWEST_PRODUCE, produce)
        .with(SLOWEST_FETCH, fetch))
}
