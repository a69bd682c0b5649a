//! Runs a real client, librdkafka, against Thalweg, Kafka and a null broker that only counts records.

use super::{PAGE_CACHE, WorkloadCase};
use crate::admin;
use crate::context::{BenchContext, BrokerUnderTest, DurabilityModes, REFERENCE_BROKER};
use crate::load::consume::{ExpectedLog, verify_partition};
use crate::load::rdkafka;
use crate::metrics::{BYTE_RATE, CPU_RECORDS, RECORD_RATE, RESIDENT_MEMORY, RoundMetrics};
use crate::reference_broker::{DiskMode, IoModel, ReferenceBrokerConfig};
use crate::resource_usage;
use crate::rounds::{CaseDescription, Round, run_timed_rounds};
use conformance::error::TestError;

/// The record size in bytes.
const RECORD_BYTES: usize = 100;
/// Configures the minimal reference broker to discard batches, so that the client is measured rather than the disk.
const NULL_BROKER: ReferenceBrokerConfig =
    ReferenceBrokerConfig { io_model: IoModel::Threads, disk: DiskMode::Discard };

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    vec![WorkloadCase::new("client-100B", "client-100B", |lab| {
        let case = CaseDescription {
            workload: "client-100B",
            name: "client-100B".to_owned(),
            load: "librdkafka (C API), records of 100 B to one partition, linger 5 ms; the ceiling is a null broker"
                .to_owned(),
            durability_description: PAGE_CACHE,
        };
        run_timed_rounds(
            lab.options,
            case,
            &lab.brokers_with_reference(NULL_BROKER, DurabilityModes::Default)?,
            |on, at| run_round(lab, on, at),
        )
    })]
}

fn run_round(lab: &BenchContext<'_>, on: &BrokerUnderTest, round: Round) -> Result<RoundMetrics, TestError> {
    let topic = format!("client-{}", round.number);
    admin::create_topic(&on.address, &topic, 1, &[])?;
    let cpu = on.cpu_seconds()?;
    let results = rdkafka::produce(&on.address, &topic, RECORD_BYTES, 1, lab.options.time)?;
    let cpu = on.cpu_seconds()? - cpu;
    if round.should_verify && on.name != REFERENCE_BROKER {
        let expected = ExpectedLog { crc: None, batches: None, records: 1 + results.records as i64 };
        verify_partition(&on.address, &topic, 0, &expected)?;
    }
    on.remove_topic(&topic)?;
    let records = results.records as f64;
    Ok(RoundMetrics::default()
        .with(RECORD_RATE, records / results.seconds)
        .with(BYTE_RATE, records * RECORD_BYTES as f64 / 1e6 / results.seconds)
        .with(CPU_RECORDS, cpu / records * 1e6)
        .with(RESIDENT_MEMORY, resource_usage::memory_mib(on.pid())?))
}
