//! Measures topic deletion: how soon the disk space is freed, and how often the topic's consumers keep fetching.

use super::Entry;
use crate::admin;
use crate::connection::Connection;
use crate::figures::{BenchMetric, DELETED_OPEN, FETCHES_GO, FETCHES_JAVA, FREEING, Measure, Row, SLOWEST_PRODUCE};
use crate::lab::{BenchContext, BrokerUnderTest, Ours};
use crate::load::bystander::{beside, one_record};
use crate::load::counts::Until;
use crate::load::produce::{Plan, pipeline};
use crate::rounds::{Case, Named, interleave, take_turns};
use crate::usage;
use crate::wire::{batch, requests};
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::process::{CLIENT_DEADLINE, now, until};
use conformance::proxy::{Proxy, ProxyFault};
use conformance::table_peer::TablePeer;
use std::rc::Rc;
use std::time::Duration;

/// The topic that stays while another one is deleted.
const OTHER: &str = "beside-deletion";
/// The paused consumer's fetch size. It exceeds the socket buffer, so the node is stuck in the middle of the response.
const PAUSED_FETCH_BYTES: i32 = 32 << 20;
/// A consumer's fetches are counted for this long after the deletion.
const WATCHED: Duration = Duration::from_secs(3);
/// The client families, each with its metric.
const CONSUMERS: [(&str, BenchMetric); 2] = [("java", FETCHES_JAVA), ("go", FETCHES_GO)];

pub(super) fn entries() -> Vec<Entry> {
    let consumers = [("deletion-fetches", OTHER), ("deletion-only-topic", "")];
    let consumers = consumers.map(|(name, other)| Entry::new("deletion", name, move |lab| fetches(lab, name, other)));
    [Entry::new("deletion-space", "deletion-space", space)].into_iter().chain(consumers).collect()
}

fn space(lab: &BenchContext<'_>) -> Result<Row, Fault> {
    let contestants = lab.nodes(Ours::Default)?;
    contestants.iter().try_for_each(|on| admin::create(&on.address, OTHER, 1, on.flushed))?;
    let case = Case {
        workload: "deletion-space",
        name: "deletion-space".to_owned(),
        load: format!(
            "a topic of {:.2} GB is deleted while a consumer has half read an answer from it, and a producer writes to another \
             topic. The space counts as free when the file system has nine tenths of it back",
            lab.options.bytes_max() as f64 / 1e9
        ),
        promise: "file.delete.delay.ms=0; the producer's acks=all is on disk before the answer (Kafka: flush.messages=1)",
    };
    interleave(lab.options, case, &contestants, |on, at| give_back(lab, on, &format!("deletion-{}", at.number)))
}

fn give_back(lab: &BenchContext<'_>, on: &BrokerUnderTest, topic: &str) -> Result<Measure, Fault> {
    admin::create(&on.address, topic, 1, &[])?;
    let batch = batch::batch(64 << 10, 100);
    let plan = Plan { topic, acks: 1, depth: 5, partitions: 0..1, batch: &batch };
    let written = pipeline(&on.address, &plan, &Until::new(CLIENT_DEADLINE, lab.options.bytes_max()))?.bytes;
    // Data that is only in the page cache has no disk blocks to free.
    lab.sync_disk()?;
    let mut paused = Connection::open(&on.address)?;
    paused.send(&mut requests::fetch(topic, 0, 0, PAUSED_FETCH_BYTES))?;
    paused.begin_reply()?;
    let wanted = free_bytes(lab)? + written / 10 * 9;
    let (took, mut meanwhile) = beside(&on.address, &[one_record(OTHER)], || {
        let started = now();
        admin::delete(&on.address, topic)?;
        let is_free = || Ok((free_bytes(lab)? >= wanted).then_some(()));
        until(CLIENT_DEADLINE, || format!("{topic} keeps its space"), is_free)?;
        Ok(now() - started)
    })?;
    on.await_folders(topic, |count| count == 0)?;
    Ok(Measure::default()
        .with(FREEING, took.as_secs_f64() * 1e3)
        .with(DELETED_OPEN, usage::deleted_files_open(on.pid())? as f64)
        .with(SLOWEST_PRODUCE, meanwhile[0].quantiles([1.0])[0]))
}

fn free_bytes(lab: &BenchContext<'_>) -> Result<u64, Fault> {
    let stat = rustix::fs::statvfs(&lab.scene.folder).during("statvfs")?;
    Ok(stat.f_bavail * stat.f_frsize)
}

/// A node whose clients all go through a proxy that counts their fetches.
struct FetchCountingNode {
    node: BrokerUnderTest,
    proxy: Proxy,
}

impl Named for FetchCountingNode {
    fn name(&self) -> &'static str {
        self.node.name
    }
}

/// Measures fetches after a deletion. `other` is another topic that the consumers read, or empty.
fn fetches(lab: &BenchContext<'_>, case: &str, other: &str) -> Result<Row, Fault> {
    let start = |name| {
        let port = lab.scene.port();
        let plan = lab.plan(name)?.with("auto.create.topics.enable", "false").behind_a_proxy(port);
        let proxy = Proxy::start(port, &plan.address(), ProxyFault::Honest)?;
        let node = lab.start(name, &plan)?;
        admin::create_empty(&node.address, OTHER, 1, &[])?;
        Ok(Rc::new(FetchCountingNode { node, proxy }))
    };
    let nodes = lab.names(Ours::Default).into_iter().map(start).collect::<Result<Vec<_>, Fault>>()?;
    let deleted = if other.is_empty() { "its only topic" } else { "one of its two topics" };
    let about = Case {
        workload: "deletion",
        name: case.to_owned(),
        load: format!(
            "the Fetch requests of a consumer that polls on for {WATCHED:?} after {deleted} was deleted; fetch.max.wait.ms is 50"
        ),
        promise: "auto.create.topics.enable=false",
    };
    let round = |on: &FetchCountingNode, number| {
        CONSUMERS.into_iter().try_fold(Measure::default(), |measure, (family, figure)| {
            Ok(measure.with(figure, poll_on(lab, on, family, [&format!("deleted-{family}-{number}"), other])? as f64))
        })
    };
    take_turns(about, &nodes, |_| lab.options.rounds, round)
}

/// Counts the fetches of a `family` consumer after `topic` is deleted. The consumer also reads `other`.
fn poll_on(
    lab: &BenchContext<'_>,
    on: &FetchCountingNode,
    family: &'static str,
    [topic, other]: [&str; 2],
) -> Result<u64, Fault> {
    admin::create(&on.node.address, topic, 1, &[])?;
    let mut consumer = TablePeer::start(family, &on.proxy.address, &[], &lab.scene.folder)?;
    let unread = on.proxy.fetches();
    consumer.ask(format!("open reader {topic} 0 {other}").trim_end())?;
    let read = consumer.ask("take reader 1")?;
    let (before, started) = (on.proxy.fetches(), now());
    ensure(before > unread, || format!("{family} has not fetched through the proxy; it said {read:?}"))?;
    admin::delete(&on.node.address, topic)?;
    while now() - started < WATCHED {
        consumer.ask("idle reader")?;
    }
    Ok(on.proxy.fetches() - before)
}
