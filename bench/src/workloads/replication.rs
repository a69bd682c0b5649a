//! Three-node replication workloads: streams of batches, a follower catching up, and ten thousand partitions.

use super::ingest::fdatasync;
use super::{Done, Entry};
use crate::admin;
use crate::ceiling;
use crate::cluster::{Cluster, NODES};
use crate::figures::{
    CATCH_UP, ContestantResults, FDATASYNC, IDLE, MAKING, MEMORY, Measure, P50, P99, P99_BESIDE, P99_BESIDE_FOLLOWER,
    RATE, RATE_OF_REPLICAS, RELED, Row, SLOWEST_PRODUCE,
};
use crate::lab::{BenchContext, CEILING, KAFKA, Ours, THALWEG, await_folders};
use crate::load::bystander::{beside, one_record, pause};
use crate::load::counts::{Counts, Until, on_each};
use crate::load::drain::{Expected, check};
use crate::load::produce::{Plan, pipeline};
use crate::load::replicas;
use crate::rounds::{Case, Round, interleave, take_turns};
use crate::wire::batch;
use conformance::fault::{ErrorContext, Fault};
use conformance::process::{CLIENT_DEADLINE, now};
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// The configs of every replicated topic.
pub(super) const TWO_IN_SYNC: &[(&str, &str)] = &[("min.insync.replicas", "2")];
const PROMISE: &str = "three replicas, min.insync.replicas=2, acks=all. `thalweg` answers when all three have the batch on disk; \
    `thalweg pagecache` and Kafka when all three have it in memory. CPU and memory are those of the three together";
const PARTITIONS: i32 = 10_000;
/// The target catch-up rate of a follower, as a fraction of one node's ingest rate.
const CATCH_UP_SHARE: f64 = 0.6;
/// The time a cluster gets to finish its work before it counts as idle. It is then measured for the same time.
const REST: Duration = Duration::from_secs(5);
/// The warm-up time of a JVM for each case. Three JVMs share two cores with their JIT compilers.
const WARM_UP: Duration = Duration::from_secs(45);
const WARM_UP_BYTES_MAX: u64 = 2 << 30;

/// A producer that sends batches to a single partition.
#[derive(Clone, Copy)]
struct Stream {
    name: &'static str,
    batch_bytes: usize,
    depth: usize,
}

const STREAMS: [Stream; 3] = [
    Stream { name: "cluster-ingest-64k", batch_bytes: 64 << 10, depth: 5 },
    Stream { name: "cluster-ingest-1k-depth-64", batch_bytes: 1 << 10, depth: 64 },
    Stream { name: "cluster-ingest-1k-depth-5", batch_bytes: 1 << 10, depth: 5 },
];

pub(super) fn entries() -> Vec<Entry> {
    let streams = STREAMS.map(|stream| Entry::new("cluster-ingest", stream.name, move |lab| stream.row(lab)));
    let others = [
        Entry::new("cluster-catch-up", "cluster-catch-up", catch_up),
        Entry::new("cluster-partitions", "cluster-partitions", crowded),
    ];
    streams.into_iter().chain(others).collect()
}

/// Waits until a single-partition topic has accepted a record on its leader at `address`.
pub(super) fn await_topic(address: &str, topic: &str) -> Result<(), Fault> {
    admin::probe(address, topic, &[0], -1)
}

impl Stream {
    fn row(self, lab: &BenchContext<'_>) -> Result<Row, Fault> {
        let (kib, depth) = (self.batch_bytes >> 10, self.depth);
        let case = Case {
            workload: "cluster-ingest",
            name: self.name.to_owned(),
            load: format!(
                "batches of {kib} KiB, one connection, {depth} in flight. The ceiling is the disk: three threads with a file each \
                 write {depth} batches and sync them, again and again; its p50 is that of one such round. The bare \
                 replicas do the same with batches that one of them receives over loopback, validates and passes on"
            ),
            promise: PROMISE,
        };
        let mut disk = ContestantResults::new(CEILING);
        let mut row = interleave(lab.options, case, &lab.clusters(Ours::Both)?, |on, round| {
            if on.name == THALWEG && round.number > 0 {
                disk.add(self.on_the_disk(lab)?.with(RATE_OF_REPLICAS, self.of_bare_replicas(lab)?));
            }
            self.round(lab, on, round)
        })?;
        row.contests.insert(0, disk);
        Ok(row)
    }

    fn round(self, lab: &BenchContext<'_>, on: &Cluster, round: Round) -> Result<Measure, Fault> {
        let (address, topic) = (on.address(1), format!("{}-{}", self.name, round.number));
        replicas::create_on(&address, &topic, &NODES, TWO_IN_SYNC)?;
        await_topic(&address, &topic)?;
        let batch = batch::batch(self.batch_bytes, 100);
        let plan = Plan { topic: &topic, acks: -1, depth: self.depth, partitions: 0..1, batch: &batch };
        let (time, bytes_max) = match on.name == KAFKA && round.number == 0 {
            true => (WARM_UP, WARM_UP_BYTES_MAX),
            false => (lab.options.time, lab.options.bytes_max() / 3),
        };
        let (cpu, started) = (on.cpu_seconds()?, now());
        let counts = pipeline(&address, &plan, &Until::new(time, bytes_max))?;
        let (seconds, cpu_seconds) = ((now() - started).as_secs_f64(), on.cpu_seconds()? - cpu);
        if round.checked {
            check(&address, &topic, 0, &Expected::copies(&batch, counts.requests))?;
        }
        let memory_mib = on.memory_mib()?;
        delete(on, &topic)?;
        Ok(Done { counts, seconds, cpu_seconds, memory_mib }.transfer())
    }

    /// Returns the throughput of three replicas without a broker, in MB/s.
    fn of_bare_replicas(self, lab: &BenchContext<'_>) -> Result<f64, Fault> {
        let paths = NODES.map(|id| lab.scene.path(&format!("replica-{id}")));
        let until = Until::new(lab.options.time, lab.options.bytes_max() / 3);
        let counts = ceiling::replicas::replicate(&paths, &batch::batch(self.batch_bytes, 100), self.depth, &until)?;
        Ok(counts.bytes as f64 * 1e3 / counts.latencies.iter().sum::<u64>() as f64)
    }

    /// Measures the rate at which the disk accepts three synced copies.
    fn on_the_disk(self, lab: &BenchContext<'_>) -> Result<Measure, Fault> {
        let paths = NODES.map(|id| lab.scene.path(&format!("copy-{id}")));
        let block = vec![1; self.batch_bytes * self.depth];
        let (until, started) = (Until::new(lab.options.time, lab.options.bytes_max() / 3), now());
        let mut counts = on_each(3, |at| {
            let path = &paths[at as usize];
            let (file, mut counts) = (std::fs::File::create(path).during(path.display())?, Counts::default());
            while !until.is_over(now(), counts.bytes) {
                let from = now();
                file.write_all_at(&block, counts.bytes).and_then(|()| file.sync_data()).during(path.display())?;
                counts.add(block.len(), now() - from);
            }
            Ok(counts)
        })?;
        let rate = counts.bytes as f64 / 3e6 / (now() - started).as_secs_f64();
        paths.iter().try_for_each(|path| std::fs::remove_file(path).during(path.display()))?;
        let [round] = counts.quantiles([0.5]);
        Ok(Measure::default()
            .with(RATE, rate)
            .with(P50, round)
            .with(FDATASYNC, fdatasync(&lab.scene.path("fdatasync"))?))
    }
}

/// Deletes a topic and waits until its files are gone, so that their removal is not measured in the next round.
fn delete(on: &Cluster, topic: &str) -> Result<(), Fault> {
    admin::delete(&on.address(1), topic)?;
    on.log_dirs().iter().try_for_each(|dir| await_folders(dir, &format!("{topic}-"), |count| count == 0))
}

fn catch_up(lab: &BenchContext<'_>) -> Result<Row, Fault> {
    let case = Case {
        workload: "cluster-catch-up",
        name: "cluster-catch-up".to_owned(),
        load: format!(
            "a follower has missed {:.2} GB; timed from the start of its process until it is in sync. `rate` is what one node takes \
             with acks=1 and no replicas. p99 is that of a client with acks=all on the two other nodes. All nodes have one \
             disk; the bare follower receives as many bytes and writes them back in slices, at 0.6 of `rate`",
            lab.options.bytes_max() as f64 / 1e9
        ),
        promise: "default settings",
    };
    take_turns(case, &lab.clusters(Ours::Default)?, |_| lab.options.rounds, |on, number| follower_away(lab, on, number))
}

fn follower_away(lab: &BenchContext<'_>, on: &Cluster, number: usize) -> Result<Measure, Fault> {
    let address = on.address(1);
    let [alone, missed, other] = ["alone", "missed", "other"].map(|name| format!("catch-up-{name}-{number}"));
    for (topic, nodes) in [(&alone, &NODES[..1]), (&missed, &NODES[..]), (&other, &NODES[..2])] {
        replicas::create_on(&address, topic, nodes, &[])?;
        await_topic(&address, topic)?;
    }
    let batch = batch::batch(64 << 10, 100);
    let fill = |topic, acks| {
        let (plan, started) = (Plan { topic, acks, depth: 5, partitions: 0..1, batch: &batch }, now());
        let counts = pipeline(&address, &plan, &Until::new(CLIENT_DEADLINE, lab.options.bytes_max()))?;
        Ok::<_, Fault>((counts.bytes as f64 / 1e6, (now() - started).as_secs_f64()))
    };
    let (megabytes, seconds) = fill(&alone, 1)?;
    on.stop(3)?;
    fill(&missed, -1)?;
    let asks = [one_record(&other)];
    let ((), mut quiet) = beside(&address, &asks, || pause(lab.options.time))?;
    // A virtual machine writes to recently freed memory several times faster than to other memory. The single-node rate
    // is measured after the previous round's deletions, so the catch-up must follow a deletion too.
    delete(on, &alone)?;
    let (took, mut meanwhile) = beside(&address, &asks, || {
        let started = now();
        on.start_again(lab.scene, 3)?;
        replicas::await_all(&address, &missed, 1, replicas::is_whole)?;
        Ok(now() - started)
    })?;
    delete(on, &missed)?;
    let (bytes, rate) = (lab.options.bytes_max(), CATCH_UP_SHARE * megabytes / seconds);
    let ((), mut control) = beside(&address, &asks, || ceiling::follower::catch_up(&lab.scene.folder, bytes, rate))?;
    delete(on, &other)?;
    let ([usual], [slow]) = (quiet[0].quantiles([0.99]), meanwhile[0].quantiles([0.99]));
    let rates = Measure::default().with(RATE, megabytes / seconds).with(CATCH_UP, megabytes / took.as_secs_f64());
    Ok(rates.with(P99, usual).with(P99_BESIDE, slow).with(P99_BESIDE_FOLLOWER, control[0].quantiles([0.99])[0]))
}

fn crowded(lab: &BenchContext<'_>) -> Result<Row, Fault> {
    let case = Case {
        workload: "cluster-partitions",
        name: "cluster-partitions".to_owned(),
        load: format!(
            "a topic of {PARTITIONS} partitions is made, until each has taken a record with acks=all; p99 is that of a client of another \
             topic meanwhile. Then the cluster rests, and then a node gets SIGKILL. Kafka has one round, which takes it minutes"
        ),
        promise: PROMISE,
    };
    let rounds = |on: &Cluster| if on.name == KAFKA { 1 } else { lab.options.rounds };
    take_turns(case, &lab.clusters(Ours::Default)?, rounds, |on, number| crowd(lab, on, number))
}

fn crowd(lab: &BenchContext<'_>, on: &Cluster, number: usize) -> Result<Measure, Fault> {
    let (address, topic, other) = (on.address(1), format!("crowd-{number}"), format!("beside-crowd-{number}"));
    replicas::create_on(&address, &other, &NODES, TWO_IN_SYNC)?;
    await_topic(&address, &other)?;
    let started = now();
    let ((), mut meanwhile) = beside(&address, &[one_record(&other)], || make_crowd(on, &topic))?;
    let making = now() - started;
    pause(REST)?;
    let cpu = on.cpu_seconds()?;
    pause(REST)?;
    let (idle, memory) = ((on.cpu_seconds()? - cpu) / REST.as_secs_f64(), on.memory_mib()?);
    let killed = now();
    on.kill(3)?;
    replicas::await_all(&address, &topic, PARTITIONS, |partition| [1, 2].contains(&partition.leader))?;
    let led_again = now() - killed;
    on.start_again(lab.scene, 3)?;
    replicas::await_all(&address, &topic, PARTITIONS, replicas::is_whole)?;
    delete(on, &topic).and_then(|()| delete(on, &other))?;
    let [slow, slowest] = meanwhile[0].quantiles([0.99, 1.0]);
    let times = Measure::default().with(MAKING, making.as_secs_f64() * 1e3).with(RELED, led_again.as_secs_f64() * 1e3);
    Ok(times.with(P99_BESIDE, slow).with(SLOWEST_PRODUCE, slowest).with(IDLE, idle * 100.0).with(MEMORY, memory))
}

/// Creates the large topic and writes a record to each partition through its leader.
fn make_crowd(on: &Cluster, topic: &str) -> Result<(), Fault> {
    replicas::create_wide(&on.address(1), topic, PARTITIONS, TWO_IN_SYNC)?;
    let made = replicas::await_all(&on.address(1), topic, PARTITIONS, |partition| partition.leader >= 0)?;
    NODES.into_iter().try_for_each(|id| {
        let led = made.partitions.iter().filter(|partition| partition.leader == id);
        admin::probe(&on.address(id), topic, &led.map(|partition| partition.partition).collect::<Vec<_>>(), -1)
    })
}
