//! Benchmarks with 10,000 partitions. They measure the cost of producing a batch, and compare startup, shutdown and
//! crash recovery times with those of an empty node.
//! These cases use dedicated nodes, because 10,000 partitions would affect any other measurement.

use super::{WorkloadCase, measure_load};
use crate::admin;
use crate::context::{BenchContext, BrokerUnderTest, DurabilityModes, KAFKA};
use crate::load::produce::{ProduceLoadPlan, run_pipelined};
use crate::load::stats::StopCondition;
use crate::metrics::{
    BrokerResults, CaseResults, RESIDENT_MEMORY, RoundMetrics, SHUTDOWN_TIME, START_CPU, TIME_TO_FIRST_RESPONSE,
};
use crate::reference_broker;
use crate::resource_usage;
use crate::rounds::{CaseDescription, run_timed_rounds};
use crate::wire::batch;
use conformance::error::{ErrorContext, TestError, fail};
use conformance::node;
use conformance::process::now;
use std::cell::RefCell;
use std::rc::Rc;

/// The partition count of the topic.
const PARTITIONS: i32 = 10_000;
/// The partition counts to benchmark. For each count, batches are sent round-robin to that many partitions.
const PARTITION_COUNTS: [i32; 5] = [1, 100, 1_000, 5_000, PARTITIONS];
const TOPIC: &str = "crowd";
/// How many times Kafka is restarted with 10,000 partitions. Each such startup takes about 15 seconds.
const KAFKA_RESTART_ROUNDS: usize = 1;

/// A node that hosts the 10,000-partition topic, together with the launch plan needed to restart the node.
struct RestartableNode {
    name: &'static str,
    plan: node::LaunchConfig,
    running: Option<Rc<BrokerUnderTest>>,
}

/// The nodes shared by all benchmark cases in this module. They are created by the first case that needs them.
type SharedNodes = Rc<RefCell<Vec<RestartableNode>>>;

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    let crowd = SharedNodes::default();
    let mut entries = Vec::new();
    for spread in PARTITION_COUNTS {
        let crowd = Rc::clone(&crowd);
        entries.push(WorkloadCase::new("partitions", format!("partitions-{spread}"), move |lab| {
            discard_on_error(&crowd, run_round_robin_produce_case(lab, &crowd, spread))
        }));
    }
    let shared = Rc::clone(&crowd);
    entries.push(WorkloadCase::new("start", "start-empty", move |lab| start_empty(lab, &shared)));
    for (name, kill) in [("start-10000", false), ("start-kill-9", true)] {
        let crowd = Rc::clone(&crowd);
        entries.push(WorkloadCase::new("start", name, move |lab| {
            discard_on_error(&crowd, measure_restart(lab, &crowd, name, kill))
        }));
    }
    entries
}

/// Discards the shared nodes if the benchmark case failed, so that later cases do not measure a node that misbehaved or
/// was only partly restarted.
fn discard_on_error(crowd: &SharedNodes, ran: Result<CaseResults, TestError>) -> Result<CaseResults, TestError> {
    if ran.is_err() {
        crowd.borrow_mut().clear();
    }
    ran
}

fn ensure_nodes(lab: &BenchContext<'_>, crowd: &SharedNodes) -> Result<(), TestError> {
    if !crowd.borrow().is_empty() {
        return Ok(());
    }
    for name in lab.broker_names(DurabilityModes::Default) {
        let plan = lab.launch_config(name)?;
        let on = lab.start_dedicated_node(name, &plan)?;
        admin::create_topic(&on.address, TOPIC, PARTITIONS, &[]).context(name)?;
        crowd.borrow_mut().push(RestartableNode { name, plan, running: Some(Rc::new(on)) });
    }
    Ok(())
}

fn run_round_robin_produce_case(
    lab: &BenchContext<'_>,
    crowd: &SharedNodes,
    spread: i32,
) -> Result<CaseResults, TestError> {
    ensure_nodes(lab, crowd)?;
    let ceiling = lab.start_reference_broker(reference_broker::THREADED_APPEND_CONFIG)?;
    // On the minimal reference broker, create only the partitions that will be written to. That broker should do only
    // the work that every broker must do, and the overhead of idle partitions differs between brokers.
    admin::create_topic(&ceiling.address, TOPIC, spread, &[])?;
    let mut contestants = vec![Rc::new(ceiling)];
    contestants.extend(running_nodes(&crowd.borrow()));
    let case = CaseDescription {
        workload: "partitions",
        name: format!("partitions-{spread}"),
        load: format!(
            "batches of 1 KiB to {spread} of {PARTITIONS} partitions in turn, one connection, 5 in flight; records of 100 B"
        ),
        durability_description: super::PAGE_CACHE,
    };
    let batch = batch::batch_of_size(1 << 10, 100);
    run_timed_rounds(lab.options, case, &contestants, |on, _| {
        let plan = ProduceLoadPlan { topic: TOPIC, acks: 1, max_in_flight: 5, partitions: 0..spread, batch: &batch };
        let until = StopCondition::new(lab.options.time, lab.options.bytes_max());
        Ok(measure_load(on, || run_pipelined(&on.address, &plan, &until))?.transfer_metrics())
    })
}

fn running_nodes(residents: &[RestartableNode]) -> Vec<Rc<BrokerUnderTest>> {
    residents.iter().filter_map(|resident| resident.running.clone()).collect()
}

/// Measures repeated startups of a node on an empty, formatted data directory.
fn start_empty(lab: &BenchContext<'_>, crowd: &SharedNodes) -> Result<CaseResults, TestError> {
    let names = lab.broker_names(DurabilityModes::Default);
    let mut contests: Vec<BrokerResults> = names.iter().map(|name| BrokerResults::new(name)).collect();
    let plans = names.iter().map(|name| lab.launch_config(name)).collect::<Result<Vec<_>, _>>()?;
    for round in 0..=lab.options.rounds {
        for ((&name, plan), results) in names.iter().zip(&plans).zip(&mut contests) {
            let (on, measure) =
                lab.with_jvms_paused(&running_nodes(&crowd.borrow()), || measure_startup(lab, name, plan))?;
            let measure = measure_shutdown(on, measure)?;
            // The first startup formats the directory.
            if round > 0 {
                results.add_round(measure);
            }
        }
    }
    Ok(new_case("start-empty", "time from starting an empty node to its first response, its memory at that point, and time from SIGTERM to exit")
        .into_case_results(contests))
}

/// Measures restarts of the node with ten thousand partitions, after a clean stop or a kill.
fn measure_restart(
    lab: &BenchContext<'_>,
    crowd: &SharedNodes,
    name: &str,
    kill: bool,
) -> Result<CaseResults, TestError> {
    ensure_nodes(lab, crowd)?;
    let mut residents = crowd.borrow_mut();
    let mut contests: Vec<BrokerResults> = residents.iter().map(|resident| BrokerResults::new(resident.name)).collect();
    for round in 0..lab.options.rounds {
        for (at, results) in contests.iter_mut().enumerate() {
            if residents[at].name == KAFKA && round >= KAFKA_RESTART_ROUNDS {
                continue;
            }
            let Some(on) = residents[at].running.take().and_then(Rc::into_inner) else {
                return fail(format!("{} is still in use", residents[at].name));
            };
            let (on, measure) = lab
                .with_jvms_paused(&running_nodes(&residents), || {
                    let stopped = if kill {
                        on.kill().map(|()| RoundMetrics::default())?
                    } else {
                        measure_shutdown(on, RoundMetrics::default())?
                    };
                    let (on, started) = measure_startup(lab, residents[at].name, &residents[at].plan)?;
                    Ok((on, RoundMetrics([stopped.0, started.0].concat())))
                })
                .context(format!("{name}, round {round}"))?;
            results.add_round(measure);
            residents[at].running = Some(Rc::new(on));
        }
    }
    let stop_mode = if kill { "kill -9" } else { "a clean shutdown" };
    let load = format!(
        "time from a restart after {stop_mode} to the first response, with {PARTITIONS} non-empty partitions, and memory at that point"
    );
    let row = new_case(name, &load).into_case_results(contests);
    if kill {
        // Stop the shared nodes, because no later benchmark case needs them.
        for resident in residents.drain(..) {
            resident.running.and_then(Rc::into_inner).map_or(Ok(()), BrokerUnderTest::stop)?;
        }
    }
    Ok(row)
}

fn new_case(name: &str, load: &str) -> CaseDescription {
    CaseDescription {
        workload: "start",
        name: name.to_owned(),
        load: format!(
            "{load}; all other JVMs are paused meanwhile; Kafka with many partitions is started only {KAFKA_RESTART_ROUNDS} time"
        ),
        durability_description: "default settings",
    }
}

fn measure_startup(
    lab: &BenchContext<'_>,
    name: &'static str,
    plan: &node::LaunchConfig,
) -> Result<(BrokerUnderTest, RoundMetrics), TestError> {
    let on = lab.start_dedicated_node(name, plan)?;
    let measure = RoundMetrics::default()
        .with(TIME_TO_FIRST_RESPONSE, on.time_to_first_response().as_secs_f64() * 1e3)
        .with(START_CPU, on.cpu_seconds()?)
        .with(RESIDENT_MEMORY, resource_usage::memory_mib(on.pid())?);
    Ok((on, measure))
}

fn measure_shutdown(on: BrokerUnderTest, measure: RoundMetrics) -> Result<RoundMetrics, TestError> {
    let from = now();
    on.stop()?;
    Ok(measure.with(SHUTDOWN_TIME, (now() - from).as_secs_f64() * 1e3))
}
