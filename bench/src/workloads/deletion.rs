//! Measures topic deletion: how soon the disk space is freed, and how often the topic's consumers keep fetching.

use super::WorkloadCase;
use crate::admin;
use crate::connection::Connection;
use crate::context::{BenchContext, BrokerUnderTest, DurabilityModes};
use crate::load::background_clients::{single_record_produce_request, with_background_load};
use crate::load::produce::{ProduceLoadPlan, run_pipelined};
use crate::load::stats::StopCondition;
use crate::metrics::{
    BenchMetric, CaseResults, DELETED_OPEN, FRANZ_GO_FETCH_COUNT, JAVA_FETCH_COUNT, RoundMetrics, SLOWEST_PRODUCE,
    SPACE_RECLAIM_TIME,
};
use crate::resource_usage;
use crate::rounds::{CaseDescription, SystemUnderTest, run_timed_rounds, run_untimed_rounds};
use crate::wire::{batch, requests};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::process::{CLIENT_DEADLINE, now, poll_until};
use conformance::proxy::{Proxy, ProxyFault};
use conformance::table_peer::TablePeer;
use std::rc::Rc;
use std::time::Duration;

/// A second topic, which is kept while the topic under test is deleted.
const SURVIVING_TOPIC: &str = "beside-deletion";
/// The fetch size of the consumer that stops reading its response. The size exceeds the socket buffer, so the node is
/// left with a partly sent response.
const PAUSED_FETCH_BYTES: i32 = 32 << 20;
/// A consumer's fetches are counted for this long after the deletion.
const FETCH_COUNT_WINDOW: Duration = Duration::from_secs(3);
/// The client libraries whose consumers are tested, each paired with the metric that reports its fetch count.
const FETCH_METRIC_BY_CLIENT: [(&str, BenchMetric); 2] = [("java", JAVA_FETCH_COUNT), ("go", FRANZ_GO_FETCH_COUNT)];

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    let consumers = [("deletion-fetches", SURVIVING_TOPIC), ("deletion-only-topic", "")];
    let consumers = consumers
        .map(|(name, other)| WorkloadCase::new("deletion", name, move |lab| run_fetch_count_case(lab, name, other)));
    [WorkloadCase::new("deletion-space", "deletion-space", run_space_reclaim_case)]
        .into_iter()
        .chain(consumers)
        .collect()
}

fn run_space_reclaim_case(lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
    let contestants = lab.brokers_under_test(DurabilityModes::Default)?;
    contestants.iter().try_for_each(|on| admin::create_topic(&on.address, SURVIVING_TOPIC, 1, on.fsync_configs))?;
    let case = CaseDescription {
        workload: "deletion-space",
        name: "deletion-space".to_owned(),
        load: format!(
            "a topic of {:.2} GB is deleted while a consumer is partway through a Fetch response from it and a \
             producer writes to another topic. The space counts as free once the file system has reclaimed 90% of it",
            lab.options.bytes_max() as f64 / 1e9
        ),
        durability_description: "file.delete.delay.ms=0; the producer's acks=all writes are on disk before the response (Kafka: flush.messages=1)",
    };
    run_timed_rounds(lab.options, case, &contestants, |on, at| {
        measure_space_reclaim(lab, on, &format!("deletion-{}", at.number))
    })
}

fn measure_space_reclaim(lab: &BenchContext<'_>, on: &BrokerUnderTest, topic: &str) -> Result<RoundMetrics, TestError> {
    admin::create_topic(&on.address, topic, 1, &[])?;
    let batch = batch::batch_of_size(64 << 10, 100);
    let plan = ProduceLoadPlan { topic, acks: 1, max_in_flight: 5, partitions: 0..1, batch: &batch };
    let written =
        run_pipelined(&on.address, &plan, &StopCondition::new(CLIENT_DEADLINE, lab.options.bytes_max()))?.bytes;
    // Sync first, because data that is only in the page cache has no disk blocks for the deletion to free.
    lab.sync_disk()?;
    let mut paused = Connection::open(&on.address)?;
    paused.send(&mut requests::fetch_request(topic, 0, 0, PAUSED_FETCH_BYTES))?;
    paused.read_first_byte()?;
    let target_free_bytes = free_bytes(lab)? + written / 10 * 9;
    let (elapsed, mut meanwhile) =
        with_background_load(&on.address, &[single_record_produce_request(SURVIVING_TOPIC)], || {
            let started = now();
            admin::delete_topic(&on.address, topic)?;
            let is_free = || Ok((free_bytes(lab)? >= target_free_bytes).then_some(()));
            poll_until(CLIENT_DEADLINE, || format!("the disk space of {topic} was not freed"), is_free)?;
            Ok(now() - started)
        })?;
    on.await_partition_dirs(topic, |count| count == 0)?;
    Ok(RoundMetrics::default()
        .with(SPACE_RECLAIM_TIME, elapsed.as_secs_f64() * 1e3)
        .with(DELETED_OPEN, resource_usage::deleted_files_open(on.pid())? as f64)
        .with(SLOWEST_PRODUCE, meanwhile[0].quantiles_us([1.0])[0]))
}

fn free_bytes(lab: &BenchContext<'_>) -> Result<u64, TestError> {
    let stat = rustix::fs::statvfs(&lab.scenario_context.dir).context("statvfs")?;
    Ok(stat.f_bavail * stat.f_frsize)
}

/// A node whose clients all go through a proxy that counts their fetches.
struct FetchCountingNode {
    node: BrokerUnderTest,
    proxy: Proxy,
}

impl SystemUnderTest for FetchCountingNode {
    fn name(&self) -> &'static str {
        self.node.name
    }
}

/// Measures how many Fetch requests consumers send after their topic is deleted. `other` names a second topic that they
/// also read, or is empty if there is none.
fn run_fetch_count_case(lab: &BenchContext<'_>, case: &str, other: &str) -> Result<CaseResults, TestError> {
    let start = |name| {
        let port = lab.scenario_context.reserve_port();
        let plan = lab.launch_config(name)?.with_config("auto.create.topics.enable", "false").behind_proxy(port);
        let proxy = Proxy::start(port, &plan.address(), ProxyFault::NoFault)?;
        let node = lab.start_dedicated_node(name, &plan)?;
        admin::create_empty(&node.address, SURVIVING_TOPIC, 1, &[])?;
        Ok(Rc::new(FetchCountingNode { node, proxy }))
    };
    let nodes =
        lab.broker_names(DurabilityModes::Default).into_iter().map(start).collect::<Result<Vec<_>, TestError>>()?;
    let deleted = if other.is_empty() { "its only topic" } else { "one of its two topics" };
    let bench_case = CaseDescription {
        workload: "deletion",
        name: case.to_owned(),
        load: format!(
            "the Fetch requests of a consumer that keeps polling for {FETCH_COUNT_WINDOW:?} after {deleted} was deleted; fetch.max.wait.ms is 50"
        ),
        durability_description: "auto.create.topics.enable=false",
    };
    let round = |on: &FetchCountingNode, number| {
        FETCH_METRIC_BY_CLIENT.into_iter().try_fold(RoundMetrics::default(), |measure, (family, metric)| {
            Ok(measure
                .with(metric, count_fetches(lab, on, family, [&format!("deleted-{family}-{number}"), other])? as f64))
        })
    };
    run_untimed_rounds(bench_case, &nodes, |_| lab.options.rounds, round)
}

/// Counts the Fetch requests that a consumer sends after `topic` is deleted. `family` selects the client library. The
/// consumer also reads the topic `other`.
fn count_fetches(
    lab: &BenchContext<'_>,
    on: &FetchCountingNode,
    family: &'static str,
    [topic, other]: [&str; 2],
) -> Result<u64, TestError> {
    admin::create_topic(&on.node.address, topic, 1, &[])?;
    let mut consumer = TablePeer::start(family, &on.proxy.address, &[], &lab.scenario_context.dir)?;
    let unread = on.proxy.fetch_count();
    consumer.run_command(format!("open reader {topic} 0 {other}").trim_end())?;
    let read = consumer.run_command("take reader 1")?;
    let (before, started) = (on.proxy.fetch_count(), now());
    ensure(before > unread, || format!("{family} has not fetched through the proxy; its output was {read:?}"))?;
    admin::delete_topic(&on.node.address, topic)?;
    while now() - started < FETCH_COUNT_WINDOW {
        consumer.run_command("idle reader")?;
    }
    Ok(on.proxy.fetch_count() - before)
}
