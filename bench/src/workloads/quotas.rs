//! Measures how closely byte-rate quotas are enforced over one minute. Uses librdkafka and the Java client, because
//! most other clients are based on one of them.

use super::WorkloadCase;
use crate::admin;
use crate::context::{BrokerUnderTest, DurabilityModes};
use crate::load::produce::{self, ProduceLoadPlan};
use crate::load::stats::StopCondition;
use crate::metrics::{
    BenchMetric, JAVA_FETCH_QUOTA_DELTA, JAVA_PRODUCE_QUOTA_DELTA, RDKAFKA_FETCH_QUOTA_DELTA,
    RDKAFKA_PRODUCE_QUOTA_DELTA, RoundMetrics,
};
use crate::options::Options;
use crate::rounds::{CaseDescription, run_timed_rounds};
use crate::wire::batch;
use conformance::error::{ErrorContext, TestError};
use conformance::external_tools;
use conformance::java::{FAST_STARTUP_FLAGS, java_command};
use conformance::process::{CLIENT_DEADLINE, now, run};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Each client's quota, in bytes per second.
const QUOTA_BYTES_PER_SEC: u64 = 1_000_000;
/// One minute's worth of bytes at the quota.
const EXPECTED_BYTES: u64 = 60 * QUOTA_BYTES_PER_SEC;
/// The size of a record's value in bytes.
const RECORD_BYTES: usize = 1_000;
/// The timeout: twice the expected time, plus JVM startup.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(150);
const FETCH_TOPIC: &str = "limited-read";
const PRODUCE_TOPIC: &str = "limited-write";

/// Each client's ID, the quota that applies to it, and the metric that it yields.
const QUOTA_TEST_CLIENTS: [(&str, &str, BenchMetric); 4] = [
    ("rdkafka-reads", "consumer_byte_rate", RDKAFKA_FETCH_QUOTA_DELTA),
    ("rdkafka-writes", "producer_byte_rate", RDKAFKA_PRODUCE_QUOTA_DELTA),
    ("java-reads", "consumer_byte_rate", JAVA_FETCH_QUOTA_DELTA),
    ("java-writes", "producer_byte_rate", JAVA_PRODUCE_QUOTA_DELTA),
];

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    vec![WorkloadCase::new("quotas", "quotas", |lab| {
        let case = CaseDescription {
            workload: "quotas",
            name: "quotas".to_owned(),
            load: format!(
                "librdkafka and Java clients concurrently fetch and produce {} MB each, with a quota of {QUOTA_BYTES_PER_SEC} bytes per second each",
                EXPECTED_BYTES / 1_000_000
            ),
            durability_description: "none: this measures how far the rate over one minute deviates from the quota",
        };
        // Run a single round, because one round takes a minute and a warm-up round would take another minute.
        let options = Options { rounds: 1, ..lab.options.clone() };
        run_timed_rounds(&options, case, &lab.brokers_under_test(DurabilityModes::Default)?, |on, at| match at.number {
            0 => prepare_records_and_quotas(on).map(|()| RoundMetrics::default()),
            _ => measure_quota_deviations(on),
        })
    })]
}

/// Writes the records to be consumed and sets the quotas.
fn prepare_records_and_quotas(on: &BrokerUnderTest) -> Result<(), TestError> {
    for topic in [FETCH_TOPIC, PRODUCE_TOPIC] {
        admin::create_topic(&on.address, topic, 1, &[])?;
    }
    let batch = batch::batch_with_record_count(60, RECORD_BYTES);
    let plan = ProduceLoadPlan { topic: FETCH_TOPIC, acks: 1, max_in_flight: 5, partitions: 0..1, batch: &batch };
    produce::run_pipelined(&on.address, &plan, &StopCondition::new(CLIENT_TIMEOUT, EXPECTED_BYTES * 3 / 2))?;
    for (client, quota, _) in QUOTA_TEST_CLIENTS {
        let mut command = Command::new(external_tools::thalweg_binary()?);
        command.args([
            "quota",
            "set",
            "--client-id",
            client,
            &format!("{quota}={QUOTA_BYTES_PER_SEC}"),
            "-b",
            &on.address,
        ]);
        run(&mut command, CLIENT_DEADLINE)?;
    }
    Ok(())
}

fn measure_quota_deviations(on: &BrokerUnderTest) -> Result<RoundMetrics, TestError> {
    let jars = external_tools::kafka_jars()?;
    let python = external_tools::python_with_clients()?;
    let rate = |client: &str| match client {
        "java-reads" => measure_java_fetch_rate(on, &jars, client),
        "java-writes" => measure_java_produce_rate(on, &jars, client),
        _ => measure_rdkafka_rate(on, &python, client),
    };
    let rates = std::thread::scope(|scope| {
        let clients = QUOTA_TEST_CLIENTS.map(|(client, ..)| (client, scope.spawn(move || rate(client))));
        let panicked = |_| TestError::Failed("a client's thread panicked".to_owned());
        let ended = clients.map(|(client, thread)| thread.join().map_err(panicked).flatten().context(client));
        ended.into_iter().collect::<Result<Vec<f64>, TestError>>()
    })?;
    let metrics = QUOTA_TEST_CLIENTS.iter().zip(rates);
    Ok(metrics.fold(RoundMetrics::default(), |measure, ((_, _, metric), rate)| {
        measure.with(*metric, (rate / QUOTA_BYTES_PER_SEC as f64 - 1.0).abs() * 100.0)
    }))
}

/// Runs a librdkafka client and returns its rate in bytes per second.
fn measure_rdkafka_rate(on: &BrokerUnderTest, python: &Path, client: &str) -> Result<f64, TestError> {
    let (direction, topic) = if client.ends_with("reads") { ("read", FETCH_TOPIC) } else { ("write", PRODUCE_TOPIC) };
    let mut command = Command::new(python);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("src/load/limited.py"));
    command.args([direction, &on.address, topic, &EXPECTED_BYTES.to_string(), client]);
    let output: serde_json::Value = serde_json::from_str(run(&mut command, CLIENT_TIMEOUT)?.stdout_text().trim())
        .map_err(|error| TestError::Failed(error.to_string()))?;
    Ok(output["bytes"].as_f64().unwrap_or(0.0) / output["seconds"].as_f64().unwrap_or(f64::NAN))
}

/// Runs Kafka's consumer performance tool. The second-to-last column of its last line is the fetch rate in MiB per
/// second.
fn measure_java_fetch_rate(on: &BrokerUnderTest, jars: &Path, client: &str) -> Result<f64, TestError> {
    let mut command = java_command(jars, None, FAST_STARTUP_FLAGS);
    command.args([
        "org.apache.kafka.tools.ConsumerPerformance",
        "--bootstrap-server",
        &on.address,
        "--topic",
        FETCH_TOPIC,
    ]);
    command.args(["--num-records", &(EXPECTED_BYTES / RECORD_BYTES as u64).to_string(), "--timeout", "60000"]);
    command.args(["--command-property", &format!("client.id={client}")]);
    let output = run(&mut command, CLIENT_TIMEOUT)?.stdout_text();
    let line = output.lines().last().unwrap_or_default();
    let rate = line.rsplit(',').nth(1).and_then(|rate| rate.trim().parse::<f64>().ok());
    rate.map(|mib| mib * 1_048_576.0).ok_or_else(|| TestError::Failed(format!("no rate found in the output: {output}")))
}

/// Runs Kafka's producer performance tool and returns its rate in bytes per second.
/// The producer sends ten seconds' worth of its quota in an initial burst and is then throttled to make up for it. The
/// measurement must include both phases: treating the burst as a warm-up would count only the throttled phase.
fn measure_java_produce_rate(on: &BrokerUnderTest, jars: &Path, client: &str) -> Result<f64, TestError> {
    let records = (EXPECTED_BYTES + 10 * QUOTA_BYTES_PER_SEC) / RECORD_BYTES as u64;
    let mut command = java_command(jars, None, FAST_STARTUP_FLAGS);
    command.args(["org.apache.kafka.tools.ProducerPerformance", "--topic", PRODUCE_TOPIC, "--throughput", "-1"]);
    command.args(["--num-records", &records.to_string(), "--record-size", &RECORD_BYTES.to_string()]);
    command.args(["--command-property", &format!("bootstrap.servers={}", on.address)]);
    command.args([&format!("client.id={client}"), "delivery.timeout.ms=200000", "request.timeout.ms=100000"]);
    let started = now();
    let output = run(&mut command, CLIENT_TIMEOUT)?.stdout_text();
    let line = output.lines().last().unwrap_or_default();
    let rate = line.split("sent, ").nth(1).and_then(|rest| rest.split(' ').next()?.parse::<f64>().ok());
    let rate = rate.ok_or_else(|| {
        TestError::Failed(format!("no rate found in the output {output} after {:?}", now() - started))
    })?;
    Ok(rate * RECORD_BYTES as f64)
}
