//! Fetch workloads. Some measure consumers that read a log from the page cache. Another reads a log from disk, and
//! measures whether that slows down a producer and consumer of another topic.

use super::{WorkloadCase, measure_load};
use crate::admin;
use crate::context::{BenchContext, BrokerUnderTest, DurabilityModes};
use crate::load::consume::{ExpectedLog, consume_repeatedly, verify_partition};
use crate::load::end_to_end;
use crate::load::produce::{ProduceLoadPlan, run_pipelined};
use crate::load::stats::{LoadStats, StopCondition, run_parallel};
use crate::metrics::{COLD_READ_RATE, CPU_REQUEST, CaseResults, LATENCY_P50, LATENCY_P99, LATENCY_P999, RoundMetrics};
use crate::reference_broker::{self, DiskMode, IoModel, ReferenceBrokerConfig};
use crate::rounds::{CaseDescription, Round, run_timed_rounds};
use crate::wire::batch;
use conformance::error::{ErrorContext, TestError};
use rustix::fs::Advice;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The size of the log that consumers read repeatedly.
const LOG_BYTES: u64 = 256 << 20;
/// The number of bytes appended to one log before switching to the next.
const FILL_CHUNK_BYTES: u64 = 4 << 20;
const BATCH_BYTES: usize = 64 << 10;
const TOPIC: &str = "tail";
const COLD_TOPIC: &str = "cold";
/// The name of the benchmark case that runs the same load as `tail-fetch-1m-1`, but over TLS 1.3.
const TLS_FETCH: &str = "tls-fetch-1m-1";
/// The report text that describes the guarantee in read-only cases, where durability does not apply.
const READ_ONLY_GUARANTEE_TEXT: &str = "every broker serves only committed records";
/// The interval between the records whose end-to-end latency is measured while another topic is read from disk.
const RECORD_INTERVAL: Duration = Duration::from_millis(1);

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    let mut entries = Vec::new();
    for (size, bytes) in [("64k", 64 << 10), ("1m", 1 << 20)] {
        for readers in [1, 2, 10] {
            let name = format!("tail-fetch-{size}-{readers}");
            let kind = ("tail-fetch", reference_broker::THREADED_APPEND_CONFIG, DurabilityModes::Default);
            entries.push(WorkloadCase::new("tail-fetch", name.clone(), move |lab| {
                run_cached_fetch(lab, kind, &name, bytes, readers)
            }));
        }
    }
    let kind = ("tls", ReferenceBrokerConfig { io_model: IoModel::Tls, disk: DiskMode::Append }, DurabilityModes::Tls);
    entries.push(WorkloadCase::new("tls", TLS_FETCH, move |lab| run_cached_fetch(lab, kind, TLS_FETCH, 1 << 20, 1)));
    entries.push(WorkloadCase::new("cold-beside-hot", "cold-beside-hot", run_cold_read_case));
    entries
}

fn run_cached_fetch(
    lab: &BenchContext<'_>,
    (workload, work, ours): (&'static str, ReferenceBrokerConfig, DurabilityModes),
    name: &str,
    max_bytes: i32,
    readers: i32,
) -> Result<CaseResults, TestError> {
    let contestants = lab.brokers_with_reference(work, ours)?;
    fill_logs(&contestants, TOPIC)?;
    let case = CaseDescription {
        workload,
        name: name.to_owned(),
        load: format!(
            "{readers} consumer{} of one partition, at most {} KiB per response, 64 KiB batches in memory, 1 in flight",
            if readers == 1 { "" } else { "s" },
            max_bytes >> 10
        ),
        durability_description: READ_ONLY_GUARANTEE_TEXT,
    };
    let row = run_timed_rounds(lab.options, case, &contestants, |on, _| {
        let until = StopCondition::new(lab.options.time, u64::MAX);
        let result = measure_load(on, || {
            run_parallel(readers, |_| consume_repeatedly(&on.address, TOPIC, 0, max_bytes, &until))
        })?;
        Ok(result.transfer_metrics())
    })?;
    contestants.iter().try_for_each(|on| admin::delete_topic(&on.address, TOPIC))?;
    Ok(row)
}

/// Fills a log on each broker with known data, and verifies the data before any measurement.
///
/// The logs are filled in alternating chunks so that no broker is at a disadvantage. The kernel allocates its most
/// fragmented memory first, and a log cached in that memory is sent about 5% slower in every round. Filling the logs
/// one after another therefore made identical builds show different results.
fn fill_logs(contestants: &[Rc<BrokerUnderTest>], topic: &str) -> Result<(), TestError> {
    contestants.iter().try_for_each(|on| admin::create_topic(&on.address, topic, 1, &[]))?;
    let batch = batch::batch_of_size(BATCH_BYTES, 100);
    let plan = ProduceLoadPlan { topic, acks: -1, max_in_flight: 5, partitions: 0..1, batch: &batch };
    let mut batches = vec![0; contestants.len()];
    for _ in 0..LOG_BYTES / FILL_CHUNK_BYTES {
        for (on, batches) in contestants.iter().zip(&mut batches) {
            *batches +=
                run_pipelined(&on.address, &plan, &StopCondition::new(Duration::from_secs(60), FILL_CHUNK_BYTES))?
                    .requests;
        }
    }
    contestants.iter().zip(batches).try_for_each(|(on, batches)| {
        verify_partition(&on.address, topic, 0, &ExpectedLog::repeated_batch(&batch, batches))
            .context(format!("filling {}", on.name))
    })
}

/// Measures the latency of one record per millisecond on one topic, while a consumer reads another topic's log from
/// disk.
fn run_cold_read_case(lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
    let contestants =
        lab.brokers_with_reference(reference_broker::THREADED_APPEND_CONFIG, DurabilityModes::PageCache)?;
    fill_logs(&contestants, COLD_TOPIC)?;
    let case = CaseDescription {
        workload: "cold-beside-hot",
        name: "cold-beside-hot".to_owned(),
        load: "one 200 B record per millisecond to a waiting consumer, timed from its intended send time, while \
            another consumer reads 256 MiB evicted from the page cache, 1 MiB per response"
            .to_owned(),
        durability_description: super::latency::PAGE_CACHE,
    };
    let row = run_timed_rounds(lab.options, case, &contestants, |on, round| run_cold_read_round(lab, on, round))?;
    contestants.iter().try_for_each(|on| admin::delete_topic(&on.address, COLD_TOPIC))?;
    Ok(row)
}

fn run_cold_read_round(lab: &BenchContext<'_>, on: &BrokerUnderTest, round: Round) -> Result<RoundMetrics, TestError> {
    evict_from_page_cache(&on.partition_dir(COLD_TOPIC, 0))?;
    let topic = format!("hot-{}", round.number);
    admin::create_topic(&on.address, &topic, 1, &[])?;
    let plan = end_to_end::LatencyLoadPlan { topic: &topic, acks: -1, record: 200, start: 1 };
    let records = (lab.options.time.as_secs_f64() / RECORD_INTERVAL.as_secs_f64()) as u32;
    let stop = AtomicBool::new(false);
    let mut cold = LoadStats::default();
    let result = measure_load(on, || {
        std::thread::scope(|scope| {
            // Read the log once, evict it from the page cache, and repeat.
            let reader = scope.spawn(|| {
                let mut all = LoadStats::default();
                while !stop.load(Ordering::Relaxed) {
                    let until = StopCondition::new(lab.options.time, LOG_BYTES);
                    all.merge(consume_repeatedly(&on.address, COLD_TOPIC, 0, 1 << 20, &until)?);
                    evict_from_page_cache(&on.partition_dir(COLD_TOPIC, 0))?;
                }
                Ok::<LoadStats, TestError>(all)
            });
            let hot = end_to_end::run_at_fixed_rate(&on.address, &plan, records, RECORD_INTERVAL);
            stop.store(true, Ordering::Relaxed);
            cold = reader.join().map_err(|_| TestError::Failed("the reader's thread panicked".to_owned()))??;
            hot
        })
    })?;
    on.remove_topic(&topic)?;
    let (mut hot, seconds) = (result.stats, result.seconds);
    let [p50, p99, p999] = hot.quantiles_us([0.5, 0.99, 0.999]);
    Ok(RoundMetrics::default()
        .with(LATENCY_P50, p50)
        .with(LATENCY_P99, p99)
        .with(LATENCY_P999, p999)
        .with(COLD_READ_RATE, cold.bytes as f64 / 1e6 / seconds)
        .with(CPU_REQUEST, result.cpu_seconds / (hot.requests + cold.requests) as f64 * 1e6))
}

/// Writes back a partition's log files and evicts them from the page cache.
fn evict_from_page_cache(dir: &Path) -> Result<(), TestError> {
    for entry in std::fs::read_dir(dir).context(dir.display())? {
        let path = entry.context(dir.display())?.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            let file = std::fs::File::open(&path).context(path.display())?;
            file.sync_data().context(path.display())?;
            rustix::fs::fadvise(&file, 0, None, Advice::DontNeed).context(path.display())?;
        }
    }
    Ok(())
}
