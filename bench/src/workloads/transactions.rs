//! Transactions with one and with many producers, and the cost of compacting a topic.
//!
//! These cases use dedicated nodes, because making Kafka fsync its coordinator's log requires a broker setting.

use super::{Entry, timed};
use crate::admin;
use crate::figures::{
    CLEANING, CLEANING_CPU, COMMIT, CPU_REQUEST, GROUP_COMMIT, KEPT, MEMORY, Measure, P50, P99, P99_BESIDE, REQUESTS,
    Row,
};
use crate::lab::{BenchContext, BrokerUnderTest, KAFKA, THALWEG, warm_up};
use crate::load::bystander::{Ask, beside};
use crate::load::counts::{Counts, Until};
use crate::load::produce;
use crate::load::transactions::{Plan, commit, configure, fill};
use crate::rounds::{Case, Round, interleave};
use crate::usage;
use crate::wire::{batch, requests};
use conformance::fault::{ErrorContext, Fault, fail};
use conformance::process::{now, until};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// The number of partitions that each transaction writes to.
const PARTITIONS: i32 = 10;
/// The number of records in the compacted topic, 1 GB in total.
const RECORDS: u64 = 8_500_000;
const KEYS: u64 = 1_000_000;
/// How long single batches are written for comparison.
const GROUP_COMMITS_TIME: Duration = Duration::from_millis(200);
const CLEANING_DEADLINE: Duration = Duration::from_secs(300);

pub(super) fn entries() -> Vec<Entry> {
    let of = |producers: usize| {
        let name = format!("transactions-{producers}");
        Entry::new("transactions", name.clone(), move |lab| transactions(lab, &name, producers))
    };
    vec![of(1), of(100), Entry::new("compaction", "compaction", compaction)]
}

/// Starts both nodes with the `both` settings, and Kafka also with the `kafka` settings.
fn nodes(
    lab: &BenchContext<'_>,
    both: &[(&str, &str)],
    kafka: &[(&str, &str)],
) -> Result<Vec<Rc<BrokerUnderTest>>, Fault> {
    let mut found = Vec::new();
    for name in [THALWEG, KAFKA] {
        if name == KAFKA && !lab.options.kafka {
            continue;
        }
        let own = if name == KAFKA { kafka } else { &[] };
        let plan = both.iter().chain(own).fold(lab.plan(name)?, |plan, (key, value)| plan.with(key, value));
        let node = lab.start(name, &plan)?;
        if name == KAFKA {
            warm_up(&node)?;
        }
        found.push(Rc::new(node));
    }
    Ok(found)
}

fn stop(nodes: Vec<Rc<BrokerUnderTest>>) -> Result<(), Fault> {
    for on in nodes {
        match Rc::try_unwrap(on) {
            Ok(on) => on.stop()?,
            Err(on) => return fail(format!("{} is still in use", on.name)),
        }
    }
    Ok(())
}

fn transactions(lab: &BenchContext<'_>, name: &str, producers: usize) -> Result<Row, Fault> {
    let nodes = nodes(lab, &[], &[("log.flush.interval.messages", "1")])?;
    let case = Case {
        workload: "transactions",
        name: name.to_owned(),
        load: format!(
            "{producers} producers, each with one transaction after the other: a record of 100 B to each of {PARTITIONS} partitions"
        ),
        promise: "records, markers and the coordinator's log are on disk before the answer on both sides (Kafka: log.flush.interval.messages=1)",
    };
    let row = interleave(lab.options, case, &nodes, |on, at| round(lab, on, at, name, producers))?;
    stop(nodes)?;
    Ok(row)
}

fn round(
    lab: &BenchContext<'_>,
    on: &BrokerUnderTest,
    at: Round,
    name: &str,
    producers: usize,
) -> Result<Measure, Fault> {
    let topic = format!("{name}-{}", at.number);
    admin::create(&on.address, &topic, PARTITIONS, &[])?;
    let plan = Plan { topic: &topic, partitions: PARTITIONS, producers, time: lab.options.time };
    let mut commits = Counts::default();
    let mut done = timed(on, || {
        let committed = commit(&on.address, &plan)?;
        commits = committed.commits;
        Ok(committed.whole)
    })?;
    let batch = batch::records(1, 100);
    let alone = produce::Plan { topic: &topic, acks: -1, depth: 1, partitions: 0..1, batch: &batch };
    let mut alone = produce::pipeline(&on.address, &alone, &Until::new(GROUP_COMMITS_TIME, u64::MAX))?;
    on.remove(&topic)?;
    let ([commit], [group_commit]) = (commits.quantiles([0.5]), alone.quantiles([0.5]));
    let [p50, p99] = done.counts.quantiles([0.5, 0.99]);
    let count = done.counts.requests as f64;
    Ok(Measure::default()
        .with(REQUESTS, count / done.seconds)
        .with(CPU_REQUEST, done.cpu_seconds / count * 1e6)
        .with(COMMIT, commit)
        .with(GROUP_COMMIT, group_commit)
        .with(P50, p50)
        .with(P99, p99)
        .with(MEMORY, done.memory_mib))
}

fn compaction(lab: &BenchContext<'_>) -> Result<Row, Fault> {
    // Delay the deletion of old segments, as the default settings do.
    let settings = [("log.cleaner.backoff.ms", "200"), ("log.segment.delete.delay.ms", "60000")];
    let nodes = nodes(lab, &settings, &[])?;
    let case = Case {
        workload: "compaction",
        name: "compaction".to_owned(),
        load: format!(
            "a topic of {RECORDS} records of 100 B with {KEYS} keys is compacted; beside it one client appends 200 B after the other (acks=all)"
        ),
        promise: "the same records are kept; the CPU is that of the whole broker while it cleans, less what the client's requests cost without it",
    };
    let row = interleave(lab.options, case, &nodes, |on, at| clean(lab, on, at))?;
    stop(nodes)?;
    Ok(row)
}

fn clean(lab: &BenchContext<'_>, on: &BrokerUnderTest, at: Round) -> Result<Measure, Fault> {
    let (topic, beside_it) = (format!("compaction-{}", at.number), format!("beside-{}", at.number));
    admin::create(&on.address, &topic, 1, &[("segment.bytes", "104857600")])?;
    admin::create(&on.address, &beside_it, 1, on.flushed)?;
    fill(&on.address, &topic, RECORDS, KEYS)?;
    let one = batch::records(1, 200);
    let request = requests::produce(&beside_it, -1, 0..1, &one);
    let ask = [Ask { name: "Produce", request, error_at: 4 + 4 + 2 + beside_it.len() + 4 + 4 }];
    let cpu = on.cpu_seconds()?;
    let ((), mut quiet) = beside(&on.address, &ask, || {
        pause(lab.options.time);
        Ok(())
    })?;
    let cpu_per_request = (on.cpu_seconds()? - cpu) / quiet[0].requests as f64;
    let folder = on.folder(&topic, 0);
    let full = size_of(&folder)?;
    // After compaction, little more than one record per key remains, plus the active segment.
    let is_clean = || Ok((size_of(&folder)? < full / 3).then_some(()));
    let (cpu, started) = (on.cpu_seconds()?, now());
    let ((), mut busy) = beside(&on.address, &ask, || {
        configure(&on.address, &topic, &[("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.01")])?;
        until(CLEANING_DEADLINE, || format!("{topic} is not compacted"), is_clean)
    })?;
    let (seconds, cpu) = ((now() - started).as_secs_f64(), on.cpu_seconds()? - cpu);
    let cpu = cpu - cpu_per_request * busy[0].requests as f64;
    let (memory, kept) = (usage::memory_mib(on.pid())?, size_of(&folder)?);
    on.remove(&topic)?;
    on.remove(&beside_it)?;
    let ([usual], [meanwhile]) = (quiet[0].quantiles([0.99]), busy[0].quantiles([0.99]));
    Ok(Measure::default()
        .with(CLEANING, seconds)
        .with(CLEANING_CPU, cpu)
        .with(P99, usual)
        .with(P99_BESIDE, meanwhile)
        .with(KEPT, kept as f64 / 1e6)
        .with(MEMORY, memory))
}

/// Returns the total size of a partition's segments, excluding files awaiting deletion.
fn size_of(folder: &Path) -> Result<u64, Fault> {
    let entries = std::fs::read_dir(folder).during(folder.display())?;
    let sizes =
        entries.filter_map(Result::ok).filter(|entry| entry.path().extension().is_some_and(|kind| kind == "log"));
    Ok(sizes.filter_map(|entry| entry.metadata().ok()).map(|data| data.len()).sum())
}

#[expect(clippy::disallowed_methods, reason = "the client beside it is measured meanwhile, in real time")]
fn pause(time: Duration) {
    std::thread::sleep(time);
}
