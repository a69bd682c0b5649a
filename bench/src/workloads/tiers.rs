//! Tiered storage: reading remote-only records alongside a client whose records are in memory, and adding a replica to
//! a topic with much remote data.
//!
//! The store is a directory whose files are evicted from the page cache before each read, so that both this process and
//! the node read from disk. A round transfers `--seconds` GiB.

use super::Entry;
use crate::admin;
use crate::connection::Connection;
use crate::figures::{
    ContestantResults, MEMORY, Measure, P99, P99_BESIDE, P99_BESIDE_RELAY, P99_TAILING, P99_TAILING_BESIDE, RATE,
    RATE_OF_RELAY, REPLICA_OF_FIVE, REPLICA_OF_ONE, REPLICA_OF_TWENTY, Row,
};
use crate::lab::{BenchContext, CEILING, THALWEG};
use crate::load::bystander::{Ask, beside};
use crate::load::counts::{Counts, Until};
use crate::load::drain::fetched;
use crate::load::end_to_end;
use crate::load::produce::{Plan, pipeline};
use crate::load::replicas;
use crate::rounds::Case;
use crate::usage;
use crate::wire::{batch, requests};
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::node;
use conformance::process::{now, until};
use rustix::fs::Advice;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

const COLD: &str = "tiers-cold";
const HOT: &str = "tiers-hot";
const TAILED: &str = "tiers-tailed";
/// The interval between a tailing consumer's records, and the number of records after which it reconnects so that it
/// visits every event loop.
const TAILING: (Duration, u32) = (Duration::from_millis(1), 100);
/// The segment size. The next constant is the size of one read from the store.
const SEGMENT_BYTES: u64 = 128 << 20;
const CHUNK_BYTES: usize = 4 << 20;
/// The consumer's fetch size, typical of a high-throughput client.
const FETCH_BYTES: i32 = 4 << 20;
/// The timeout for uploading everything to the store.
const DEADLINE: Duration = Duration::from_secs(600);
/// The amounts of remote data at which a replica is added, as multiples of the local data.
const SHARES: [u64; 3] = [1, 5, 20];

pub(super) fn entries() -> Vec<Entry> {
    vec![Entry::new("tiers", "tiers-read", read), Entry::new("tiers-replica", "tiers-replica", replica)]
}

/// Configures a node to upload segments promptly.
fn tiered(plan: node::Plan, store: &Path) -> node::Plan {
    [
        ("remote.log.storage.system.enable", "true"),
        ("rsm.config.storage.backend.class", "FileSystemStorage"),
        ("rsm.config.storage.root", &store.display().to_string()),
        ("rlmm.config.remote.log.metadata.topic.num.partitions", "1"),
        ("rlmm.config.remote.log.metadata.topic.replication.factor", "1"),
        ("remote.log.manager.task.interval.ms", "100"),
        ("log.retention.check.interval.ms", "100"),
    ]
    .into_iter()
    .fold(plan, |plan, (name, value)| plan.with(name, value))
}

fn fill(address: &str, bytes: u64) -> Result<(), Fault> {
    let batch = batch::batch(256 << 10, 1_000);
    let plan = Plan { topic: COLD, acks: 1, depth: 5, partitions: 0..1, batch: &batch };
    pipeline(address, &plan, &Until::new(DEADLINE, bytes)).map(drop)
}

/// Waits until a partition has at most `left_bytes` on disk.
fn await_copies(folder: &Path, left_bytes: u64) -> Result<(), Fault> {
    let there = || {
        let files = std::fs::read_dir(folder).during(folder.display())?.flatten();
        let logs = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "log"));
        Ok((logs.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>() <= left_bytes)
            .then_some(()))
    };
    until(DEADLINE, || format!("{} keeps more than {left_bytes} bytes", folder.display()), there)
}

/// Returns the segments in the store, in order.
fn objects(store: &Path) -> Result<Vec<PathBuf>, Fault> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(store).during(store.display())? {
        let path = entry.during(store.display())?.path();
        match path.is_dir() {
            true => found.extend(objects(&path)?),
            false if path.extension().is_some_and(|extension| extension == "log") => found.push(path),
            false => {}
        }
    }
    found.sort();
    Ok(found)
}

fn evict(objects: &[PathBuf]) -> Result<(), Fault> {
    for path in objects {
        let file = File::open(path).during(path.display())?;
        file.sync_data().during(path.display())?;
        rustix::fs::fadvise(&file, 0, None, Advice::DontNeed).during(path.display())?;
    }
    Ok(())
}

/// Reads the store itself, as fast as one reader can.
fn read_store(objects: &[PathBuf]) -> Result<u64, Fault> {
    copy_store(objects, &mut std::io::sink())
}

/// Reads the store's bytes and sends them to a receiver that discards them, which is the minimum work to serve the
/// store.
fn relay_store(objects: &[PathBuf]) -> Result<u64, Fault> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut sender = TcpStream::connect(listener.local_addr()?)?;
    let (mut receiver, _) = listener.accept()?;
    std::thread::scope(|scope| {
        let sending = scope.spawn(move || copy_store(objects, &mut sender));
        let mut buffer = vec![0; CHUNK_BYTES];
        while receiver.read(&mut buffer)? > 0 {}
        sending.join().map_err(|_| Fault::Failed("the sender's thread panicked".to_owned()))?
    })
}

fn copy_store(objects: &[PathBuf], to: &mut impl Write) -> Result<u64, Fault> {
    let (mut buffer, mut bytes) = (vec![0; CHUNK_BYTES], 0);
    for path in objects {
        let mut file = File::open(path).during(path.display())?;
        loop {
            match file.read(&mut buffer).during(path.display())? {
                0 => break,
                read => {
                    to.write_all(&buffer[..read])?;
                    bytes += read as u64;
                }
            }
        }
    }
    Ok(bytes)
}

/// Reads the topic from the start until `bytes_wanted` bytes have been read.
fn read_topic(address: &str, bytes_wanted: u64) -> Result<u64, Fault> {
    let mut connection = Connection::open(address)?;
    let (mut offset, mut bytes) = (0, 0);
    while bytes < bytes_wanted {
        let reply = connection.ask(&mut requests::fetch(COLD, 0, offset, FETCH_BYTES))?;
        let found = fetched(reply, COLD).during(format!("at offset {offset}"))?;
        ensure(offset < found.high_watermark, || format!("{COLD} ends at {offset}, after {bytes} bytes"))?;
        // There are no batches if the store takes longer than the fetch may wait.
        offset = batch::walk(found.records, offset, |view| {
            bytes += view.bytes.len() as u64;
            Ok(())
        })?;
    }
    Ok(bytes)
}

/// Runs `work` while a consumer tails a topic that has `written` records. Returns the p99 latency from producer to
/// consumer.
fn tailing_beside(
    address: &str,
    written: &mut i64,
    work: impl FnOnce() -> Result<u64, Fault> + Send,
) -> Result<f64, Fault> {
    let ((gap, count), mut counts) = (TAILING, Counts::default());
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        while !working.is_finished() {
            let plan = end_to_end::Plan { topic: TAILED, acks: -1, record: 200, start: *written };
            counts.merge(end_to_end::on_schedule(address, &plan, count, gap)?);
            *written += i64::from(count);
        }
        working.join().map_err(|_| Fault::Failed("the reader's thread panicked".to_owned()))?
    })?;
    Ok(counts.quantiles([0.99])[0])
}

fn read(lab: &BenchContext<'_>) -> Result<Row, Fault> {
    let store = lab.scene.path("tiers-read");
    let on = lab.start(THALWEG, &tiered(lab.plan(THALWEG)?, &store))?;
    let segment = SEGMENT_BYTES.to_string();
    let configs = [("remote.storage.enable", "true"), ("local.retention.bytes", "1"), ("segment.bytes", &*segment)];
    admin::create(&on.address, COLD, 1, &configs)?;
    [HOT, TAILED].into_iter().try_for_each(|topic| admin::create(&on.address, topic, 1, &[]))?;
    fill(&on.address, lab.options.bytes_max() + SEGMENT_BYTES)?;
    await_copies(&on.folder(COLD, 0), SEGMENT_BYTES)?;
    let objects = objects(&store)?;
    // The correlation ID and throttle time precede the error code.
    let hot = [Ask { name: "Fetch", request: requests::fetch(HOT, 0, 0, 1 << 20), error_at: 8 }];
    let (mut itself, mut through) = (ContestantResults::new(CEILING), ContestantResults::new(THALWEG));
    let mut written = 0;
    for _ in 0..lab.options.rounds {
        evict(&objects)?;
        let begun = now();
        // The same bystander runs alongside both reads, so that the machine is equally loaded.
        let (bytes, mut quiet) = beside(&on.address, &hot, || read_store(&objects))?;
        let [usual] = quiet[0].quantiles([0.99]);
        itself.add(Measure::default().with(RATE, bytes as f64 / 1e6 / (now() - begun).as_secs_f64()));
        evict(&objects)?;
        let begun = now();
        let (bytes, mut meanwhile) = beside(&on.address, &hot, || read_topic(&on.address, bytes))?;
        let [slow] = meanwhile[0].quantiles([0.99]);
        let rate = bytes as f64 / 1e6 / (now() - begun).as_secs_f64();
        let memory = usage::memory_mib(on.pid())?;
        let measure = Measure::default().with(RATE, rate).with(P99, usual).with(P99_BESIDE, slow).with(MEMORY, memory);
        evict(&objects)?;
        let begun = now();
        let (_, mut control) = beside(&on.address, &hot, || relay_store(&objects))?;
        let measure = measure.with(RATE_OF_RELAY, bytes as f64 / 1e6 / (now() - begun).as_secs_f64());
        let measure = measure.with(P99_BESIDE_RELAY, control[0].quantiles([0.99])[0]);
        evict(&objects)?;
        let usual = tailing_beside(&on.address, &mut written, || read_store(&objects))?;
        evict(&objects)?;
        let slow = tailing_beside(&on.address, &mut written, || read_topic(&on.address, bytes))?;
        through.add(measure.with(P99_TAILING, usual).with(P99_TAILING_BESIDE, slow));
    }
    on.stop()?;
    let case = Case {
        workload: "tiers",
        name: "tiers-read".to_owned(),
        load: format!(
            "{:.1} GB that are only in tiered storage, a folder that is not in memory, read once from the beginning by one client in \
             fetches of 4 MiB; the ceiling is reading the same files. Each p99 is taken while another process reads the store, and \
             while the node does: of a client that asks an empty partition without a pause, and from a producer of 1,000 records a \
             second with acks=all to the consumer that waits for them. The bare relay reads the files and sends them \
             to a socket, without a broker",
            lab.options.bytes_max() as f64 / 1e9
        ),
        promise: "default settings",
    };
    Ok(case.row(vec![itself, through]))
}

/// Runs two nodes, and adds and removes a replica on the second.
fn replica(lab: &BenchContext<'_>) -> Result<Row, Fault> {
    let store = lab.scene.path("tiers-replica");
    let plans = [(); 2].map(|()| lab.plan(THALWEG).map(|plan| tiered(plan, &store)));
    let plans = node::Plan::together(plans.into_iter().collect::<Result<Vec<_>, _>>()?);
    for plan in &plans {
        plan.format(lab.scene, &[])?;
    }
    let nodes = plans.iter().map(|plan| plan.launch(lab.scene)).collect::<Result<Vec<_>, _>>()?;
    for (plan, node) in plans.iter().zip(&nodes) {
        plan.await_ready(node)?;
    }
    let address = plans[0].address();
    // One twentieth stays on the local disk.
    let unit = (lab.options.bytes_max() / 20).max(SEGMENT_BYTES / 8);
    let (segment, local) = ((unit / 8).max(1 << 20).to_string(), unit.to_string());
    let configs = [("remote.storage.enable", "true"), ("local.retention.bytes", &*local), ("segment.bytes", &*segment)];
    replicas::create_on(&address, COLD, &[1], &configs)?;
    admin::probe(&address, COLD, &[0], 1)?;
    let (mut filled, mut contest) = (0, ContestantResults::new(THALWEG));
    for (share, figure) in SHARES.into_iter().zip([REPLICA_OF_ONE, REPLICA_OF_FIVE, REPLICA_OF_TWENTY]) {
        let wanted = unit * (share + 1);
        fill(&address, wanted - filled)?;
        filled = wanted;
        await_copies(&plans[0].data.join(format!("{COLD}-0")), unit + unit / 4 + (2 << 20))?;
        let took = replicas::add_and_remove(&address, COLD)?;
        println!("    a replica of {share} times the local {unit} bytes serves after {took:?}");
        contest.add(Measure::default().with(figure, took.as_secs_f64() * 1e3));
    }
    for node in nodes {
        node.kill()?;
    }
    let case = Case {
        workload: "tiers-replica",
        name: "tiers-replica".to_owned(),
        load: format!(
            "a second replica of a partition with {:.2} GB on the disk and 1, 5 and 20 times as much in tiered storage, from the request \
             until it is in sync",
            unit as f64 / 1e9
        ),
        promise: "default settings",
    };
    Ok(case.row(vec![contest]))
}
