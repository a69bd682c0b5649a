//! Tiered storage benchmarks. One reads records that exist only in remote storage while another client reads records
//! from memory. The other adds a replica to a topic that has a lot of remote data.
//! The remote store is a local directory. Its files are evicted from the page cache before each read, so that both this
//! process and the node read from disk. A round transfers 1 GiB for each second given in `--seconds`.

use super::WorkloadCase;
use crate::admin;
use crate::connection::Connection;
use crate::context::{BenchContext, REFERENCE_BROKER, THALWEG};
use crate::load::background_clients::{BackgroundRequest, with_background_load};
use crate::load::consume::parse_fetch_response;
use crate::load::end_to_end;
use crate::load::produce::{ProduceLoadPlan, run_pipelined};
use crate::load::replicas;
use crate::load::stats::{LoadStats, StopCondition};
use crate::metrics::{
    BYTE_RATE, BrokerResults, CaseResults, LATENCY_P99, LOOPBACK_COPY_RATE, P99_E2E, P99_E2E_UNDER_LOAD,
    P99_UNDER_LOAD, P99_WITH_LOOPBACK_COPY, REPLICA_SYNC_TIME_1X_REMOTE, REPLICA_SYNC_TIME_5X_REMOTE,
    REPLICA_SYNC_TIME_20X_REMOTE, RESIDENT_MEMORY, RoundMetrics,
};
use crate::resource_usage;
use crate::rounds::CaseDescription;
use crate::wire::{batch, requests};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::node;
use conformance::process::{now, poll_until};
use rustix::fs::Advice;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

const COLD_TOPIC: &str = "tiers-cold";
const HOT_TOPIC: &str = "tiers-hot";
const TAILED_TOPIC: &str = "tiers-tailed";
/// The interval between the records that a tailing consumer receives, and the number of records after which the
/// consumer reconnects. Reconnecting spreads the measurement over all of the broker's event loops.
const TAILING_SCHEDULE: (Duration, u32) = (Duration::from_millis(1), 100);
/// The size of a log segment in bytes.
const SEGMENT_BYTES: u64 = 128 << 20;
const CHUNK_BYTES: usize = 4 << 20;
/// The consumer's fetch size, typical of a high-throughput client.
const FETCH_BYTES: i32 = 4 << 20;
/// The timeout for uploading everything to the store.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(600);
/// The amounts of remote data for which the time to add a replica is measured, as multiples of the amount of local
/// data.
const REMOTE_DATA_MULTIPLES: [u64; 3] = [1, 5, 20];

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    vec![
        WorkloadCase::new("tiers", "tiers-read", run_remote_read_case),
        WorkloadCase::new("tiers-replica", "tiers-replica", run_new_replica_case),
    ]
}

/// Configures a node to upload segments promptly.
fn with_tiered_storage(plan: node::LaunchConfig, store: &Path) -> node::LaunchConfig {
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
    .fold(plan, |plan, (name, value)| plan.with_config(name, value))
}

fn fill_cold_topic(address: &str, bytes: u64) -> Result<(), TestError> {
    let batch = batch::batch_of_size(256 << 10, 1_000);
    let plan = ProduceLoadPlan { topic: COLD_TOPIC, acks: 1, max_in_flight: 5, partitions: 0..1, batch: &batch };
    run_pipelined(address, &plan, &StopCondition::new(UPLOAD_TIMEOUT, bytes)).map(drop)
}

/// Waits until a partition has at most `left_bytes` on disk.
fn await_offload(dir: &Path, left_bytes: u64) -> Result<(), TestError> {
    let local_bytes = || {
        let files = std::fs::read_dir(dir).context(dir.display())?.flatten();
        let logs = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "log"));
        Ok((logs.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>() <= left_bytes)
            .then_some(()))
    };
    poll_until(UPLOAD_TIMEOUT, || format!("{} still has more than {left_bytes} bytes", dir.display()), local_bytes)
}

/// Returns the segments in the store, in order.
fn remote_segments(store: &Path) -> Result<Vec<PathBuf>, TestError> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(store).context(store.display())? {
        let path = entry.context(store.display())?.path();
        match path.is_dir() {
            true => found.extend(remote_segments(&path)?),
            false if path.extension().is_some_and(|extension| extension == "log") => found.push(path),
            false => {}
        }
    }
    found.sort();
    Ok(found)
}

fn evict_from_page_cache(objects: &[PathBuf]) -> Result<(), TestError> {
    for path in objects {
        let file = File::open(path).context(path.display())?;
        file.sync_data().context(path.display())?;
        rustix::fs::fadvise(&file, 0, None, Advice::DontNeed).context(path.display())?;
    }
    Ok(())
}

/// Reads the remote store's files directly, without a broker, as fast as a single reader can.
fn read_store(objects: &[PathBuf]) -> Result<u64, TestError> {
    copy_remote_segments(objects, &mut std::io::sink())
}

/// Reads the remote store's files and sends them to a receiver that discards them. This is the minimum work that a
/// broker must do to serve remote data.
fn send_remote_segments(objects: &[PathBuf]) -> Result<u64, TestError> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut sender = TcpStream::connect(listener.local_addr()?)?;
    let (mut receiver, _) = listener.accept()?;
    std::thread::scope(|scope| {
        let sending = scope.spawn(move || copy_remote_segments(objects, &mut sender));
        let mut buffer = vec![0; CHUNK_BYTES];
        while receiver.read(&mut buffer)? > 0 {}
        sending.join().map_err(|_| TestError::Failed("the sender's thread panicked".to_owned()))?
    })
}

fn copy_remote_segments(objects: &[PathBuf], to: &mut impl Write) -> Result<u64, TestError> {
    let (mut buffer, mut bytes) = (vec![0; CHUNK_BYTES], 0);
    for path in objects {
        let mut file = File::open(path).context(path.display())?;
        loop {
            match file.read(&mut buffer).context(path.display())? {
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

/// Reads the topic from the start until `target_bytes` bytes have been read.
fn read_topic(address: &str, target_bytes: u64) -> Result<u64, TestError> {
    let mut connection = Connection::open(address)?;
    let (mut offset, mut bytes) = (0, 0);
    while bytes < target_bytes {
        let reply = connection.round_trip(&mut requests::fetch_request(COLD_TOPIC, 0, offset, FETCH_BYTES))?;
        let found = parse_fetch_response(reply, COLD_TOPIC).context(format!("at offset {offset}"))?;
        ensure(offset < found.high_watermark, || format!("{COLD_TOPIC} ends at {offset}, after {bytes} bytes"))?;
        // The response contains no batches if the remote read took longer than the fetch's maximum wait time.
        offset = batch::for_each_batch(found.records, offset, |view| {
            bytes += view.bytes.len() as u64;
            Ok(())
        })?;
    }
    Ok(bytes)
}

/// Runs `work` while a consumer tails a topic that has `written` records. Returns the p99 latency from producer to
/// consumer.
fn with_tailing_consumer(
    address: &str,
    written: &mut i64,
    work: impl FnOnce() -> Result<u64, TestError> + Send,
) -> Result<f64, TestError> {
    let ((gap, count), mut counts) = (TAILING_SCHEDULE, LoadStats::default());
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        while !working.is_finished() {
            let plan = end_to_end::LatencyLoadPlan { topic: TAILED_TOPIC, acks: -1, record: 200, start: *written };
            counts.merge(end_to_end::run_at_fixed_rate(address, &plan, count, gap)?);
            *written += i64::from(count);
        }
        working.join().map_err(|_| TestError::Failed("the reader's thread panicked".to_owned()))?
    })?;
    Ok(counts.quantiles_us([0.99])[0])
}

fn run_remote_read_case(lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
    let store = lab.scenario_context.path("tiers-read");
    let on = lab.start_dedicated_node(THALWEG, &with_tiered_storage(lab.launch_config(THALWEG)?, &store))?;
    let segment = SEGMENT_BYTES.to_string();
    let configs = [("remote.storage.enable", "true"), ("local.retention.bytes", "1"), ("segment.bytes", &*segment)];
    admin::create_topic(&on.address, COLD_TOPIC, 1, &configs)?;
    [HOT_TOPIC, TAILED_TOPIC].into_iter().try_for_each(|topic| admin::create_topic(&on.address, topic, 1, &[]))?;
    fill_cold_topic(&on.address, lab.options.bytes_max() + SEGMENT_BYTES)?;
    await_offload(&on.partition_dir(COLD_TOPIC, 0), SEGMENT_BYTES)?;
    let objects = remote_segments(&store)?;
    // The correlation ID and throttle time precede the error code.
    let hot = [BackgroundRequest {
        name: "Fetch",
        request: requests::fetch_request(HOT_TOPIC, 0, 0, 1 << 20),
        error_code_position: 8,
    }];
    let (mut itself, mut through) = (BrokerResults::new(REFERENCE_BROKER), BrokerResults::new(THALWEG));
    let mut written = 0;
    for _ in 0..lab.options.rounds {
        evict_from_page_cache(&objects)?;
        let started = now();
        // Run the same background client during the direct read of the store and during the read through the broker, so
        // that the machine is equally loaded in both.
        let (bytes, mut baseline) = with_background_load(&on.address, &hot, || read_store(&objects))?;
        let [baseline_p99] = baseline[0].quantiles_us([0.99]);
        itself.add_round(RoundMetrics::default().with(BYTE_RATE, bytes as f64 / 1e6 / (now() - started).as_secs_f64()));
        evict_from_page_cache(&objects)?;
        let started = now();
        let (bytes, mut meanwhile) = with_background_load(&on.address, &hot, || read_topic(&on.address, bytes))?;
        let [slow] = meanwhile[0].quantiles_us([0.99]);
        let rate = bytes as f64 / 1e6 / (now() - started).as_secs_f64();
        let memory = resource_usage::memory_mib(on.pid())?;
        let measure = RoundMetrics::default()
            .with(BYTE_RATE, rate)
            .with(LATENCY_P99, baseline_p99)
            .with(P99_UNDER_LOAD, slow)
            .with(RESIDENT_MEMORY, memory);
        evict_from_page_cache(&objects)?;
        let started = now();
        let (_, mut control) = with_background_load(&on.address, &hot, || send_remote_segments(&objects))?;
        let measure = measure.with(LOOPBACK_COPY_RATE, bytes as f64 / 1e6 / (now() - started).as_secs_f64());
        let measure = measure.with(P99_WITH_LOOPBACK_COPY, control[0].quantiles_us([0.99])[0]);
        evict_from_page_cache(&objects)?;
        let baseline_p99 = with_tailing_consumer(&on.address, &mut written, || read_store(&objects))?;
        evict_from_page_cache(&objects)?;
        let slow = with_tailing_consumer(&on.address, &mut written, || read_topic(&on.address, bytes))?;
        through.add_round(measure.with(P99_E2E, baseline_p99).with(P99_E2E_UNDER_LOAD, slow));
    }
    on.stop()?;
    let case = CaseDescription {
        workload: "tiers",
        name: "tiers-read".to_owned(),
        load: format!(
            "{:.1} GB that exist only in tiered storage (a directory evicted from the page cache), read once from \
             the beginning by one client in 4 MiB fetches; the ceiling reads the same files directly. Each p99 is \
             measured while another process reads the store, and again while the node does: for a client that \
             continuously fetches an empty partition, and from a producer of 1,000 records per second with acks=all \
             to a waiting consumer. The bare relay reads the files and sends them to a socket, without a broker",
            lab.options.bytes_max() as f64 / 1e9
        ),
        durability_description: "default settings",
    };
    Ok(case.into_case_results(vec![itself, through]))
}

/// Runs two nodes, and adds and removes a replica on the second.
fn run_new_replica_case(lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
    let store = lab.scenario_context.path("tiers-replica");
    let plans = [(); 2].map(|()| lab.launch_config(THALWEG).map(|plan| with_tiered_storage(plan, &store)));
    let plans = node::LaunchConfig::static_cluster(plans.into_iter().collect::<Result<Vec<_>, _>>()?);
    for plan in &plans {
        plan.format_storage(lab.scenario_context, &[])?;
    }
    let nodes = plans.iter().map(|plan| plan.launch(lab.scenario_context)).collect::<Result<Vec<_>, _>>()?;
    for (plan, node) in plans.iter().zip(&nodes) {
        plan.await_ready(node)?;
    }
    let address = plans[0].address();
    // The amount of data kept on the local disk: one twentieth of the data that one benchmark round may write.
    let unit = (lab.options.bytes_max() / 20).max(SEGMENT_BYTES / 8);
    let (segment, local) = ((unit / 8).max(1 << 20).to_string(), unit.to_string());
    let configs = [("remote.storage.enable", "true"), ("local.retention.bytes", &*local), ("segment.bytes", &*segment)];
    replicas::create_topic_on_nodes(&address, COLD_TOPIC, &[1], &configs)?;
    admin::produce_until_partitions_ready(&address, COLD_TOPIC, &[0], 1)?;
    let (mut filled, mut results) = (0, BrokerResults::new(THALWEG));
    for (share, metric) in REMOTE_DATA_MULTIPLES.into_iter().zip([
        REPLICA_SYNC_TIME_1X_REMOTE,
        REPLICA_SYNC_TIME_5X_REMOTE,
        REPLICA_SYNC_TIME_20X_REMOTE,
    ]) {
        let target_bytes = unit * (share + 1);
        fill_cold_topic(&address, target_bytes - filled)?;
        filled = target_bytes;
        await_offload(&plans[0].data.join(format!("{COLD_TOPIC}-0")), unit + unit / 4 + (2 << 20))?;
        let elapsed = replicas::time_new_replica(&address, COLD_TOPIC)?;
        println!(
            "    a replica with {share} times the local {unit} bytes in tiered storage is in sync after {elapsed:?}"
        );
        results.add_round(RoundMetrics::default().with(metric, elapsed.as_secs_f64() * 1e3));
    }
    for node in nodes {
        node.kill()?;
    }
    let case = CaseDescription {
        workload: "tiers-replica",
        name: "tiers-replica".to_owned(),
        load: format!(
            "adding a second replica to a partition with {:.2} GB on disk and 1, 5 and 20 times as much in tiered \
             storage, timed from the request until it is in sync",
            unit as f64 / 1e9
        ),
        durability_description: "default settings",
    };
    Ok(case.into_case_results(vec![results]))
}
