//! Byte-rate quotas over one minute, as observed by librdkafka and the Java client, on which most other clients are
//! based.

use super::Entry;
use crate::admin;
use crate::figures::{BenchMetric, Measure, OFF_JAVA_READS, OFF_JAVA_WRITES, OFF_RDKAFKA_READS, OFF_RDKAFKA_WRITES};
use crate::lab::{BrokerUnderTest, Ours};
use crate::load::counts::Until;
use crate::load::produce::{self, Plan};
use crate::options::Options;
use crate::rounds::{Case, interleave};
use crate::wire::batch;
use conformance::fault::{ErrorContext, Fault};
use conformance::java::{QUICK_FLAGS, java};
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, now, run};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Each client's quota, in bytes per second.
const QUOTA: u64 = 1_000_000;
/// One minute's worth of bytes at the quota.
const WANTED: u64 = 60 * QUOTA;
/// The size of a record's value in bytes.
const RECORD: usize = 1_000;
/// The timeout: twice the expected time, plus JVM startup.
const DEADLINE: Duration = Duration::from_secs(150);
const READ: &str = "limited-read";
const WRITTEN: &str = "limited-write";

/// Each client's ID, the quota that applies to it, and the metric that it yields.
const CLIENTS: [(&str, &str, BenchMetric); 4] = [
    ("rdkafka-reads", "consumer_byte_rate", OFF_RDKAFKA_READS),
    ("rdkafka-writes", "producer_byte_rate", OFF_RDKAFKA_WRITES),
    ("java-reads", "consumer_byte_rate", OFF_JAVA_READS),
    ("java-writes", "producer_byte_rate", OFF_JAVA_WRITES),
];

pub(super) fn entries() -> Vec<Entry> {
    vec![Entry::new("quotas", "quotas", |lab| {
        let case = Case {
            workload: "quotas",
            name: "quotas".to_owned(),
            load: format!(
                "librdkafka and Java read and write {} MB each, all at once, with a quota of {QUOTA} bytes a second each",
                WANTED / 1_000_000
            ),
            promise: "none: what counts is how far a minute is off its quota",
        };
        // A round takes a minute, and a warm-up would take another.
        let options = Options { rounds: 1, ..lab.options.clone() };
        interleave(&options, case, &lab.nodes(Ours::Default)?, |on, at| match at.number {
            0 => prepare(on).map(|()| Measure::default()),
            _ => measure(on),
        })
    })]
}

/// Writes the records to be consumed and sets the quotas.
fn prepare(on: &BrokerUnderTest) -> Result<(), Fault> {
    for topic in [READ, WRITTEN] {
        admin::create(&on.address, topic, 1, &[])?;
    }
    let batch = batch::records(60, RECORD);
    let plan = Plan { topic: READ, acks: 1, depth: 5, partitions: 0..1, batch: &batch };
    produce::pipeline(&on.address, &plan, &Until::new(DEADLINE, WANTED * 3 / 2))?;
    for (client, quota, _) in CLIENTS {
        let mut command = Command::new(peers::thalweg()?);
        command.args(["quota", "set", "--client-id", client, &format!("{quota}={QUOTA}"), "-b", &on.address]);
        run(&mut command, CLIENT_DEADLINE)?;
    }
    Ok(())
}

fn measure(on: &BrokerUnderTest) -> Result<Measure, Fault> {
    let jars = peers::kafka_jars()?;
    let python = peers::python()?;
    let rate = |client: &str| match client {
        "java-reads" => java_reads(on, &jars, client),
        "java-writes" => java_writes(on, &jars, client),
        _ => rdkafka(on, &python, client),
    };
    let rates = std::thread::scope(|scope| {
        let clients = CLIENTS.map(|(client, ..)| (client, scope.spawn(move || rate(client))));
        let panicked = |_| Fault::Failed("a client's thread panicked".to_owned());
        let ended = clients.map(|(client, thread)| thread.join().map_err(panicked).flatten().during(client));
        ended.into_iter().collect::<Result<Vec<f64>, Fault>>()
    })?;
    let figures = CLIENTS.iter().zip(rates);
    Ok(figures.fold(Measure::default(), |measure, ((_, _, figure), rate)| {
        measure.with(*figure, (rate / QUOTA as f64 - 1.0).abs() * 100.0)
    }))
}

/// Runs a librdkafka client and returns its rate in bytes per second.
fn rdkafka(on: &BrokerUnderTest, python: &Path, client: &str) -> Result<f64, Fault> {
    let (way, topic) = if client.ends_with("reads") { ("read", READ) } else { ("write", WRITTEN) };
    let mut command = Command::new(python);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("src/load/limited.py"));
    command.args([way, &on.address, topic, &WANTED.to_string(), client]);
    let said: serde_json::Value = serde_json::from_str(run(&mut command, DEADLINE)?.text().trim())
        .map_err(|error| Fault::Failed(error.to_string()))?;
    Ok(said["bytes"].as_f64().unwrap_or(0.0) / said["seconds"].as_f64().unwrap_or(f64::NAN))
}

/// Runs Kafka's consumer performance tool. The second-to-last column of its last line is the fetch rate in MiB per
/// second.
fn java_reads(on: &BrokerUnderTest, jars: &Path, client: &str) -> Result<f64, Fault> {
    let mut command = java(jars, None, QUICK_FLAGS);
    command.args(["org.apache.kafka.tools.ConsumerPerformance", "--bootstrap-server", &on.address, "--topic", READ]);
    command.args(["--num-records", &(WANTED / RECORD as u64).to_string(), "--timeout", "60000"]);
    command.args(["--command-property", &format!("client.id={client}")]);
    let said = run(&mut command, DEADLINE)?.text();
    let line = said.lines().last().unwrap_or_default();
    let rate = line.rsplit(',').nth(1).and_then(|rate| rate.trim().parse::<f64>().ok());
    rate.map(|mib| mib * 1_048_576.0).ok_or_else(|| Fault::Failed(format!("no rate in {said}")))
}

/// Runs Kafka's producer performance tool. The first ten seconds' worth is sent in a burst and throttled afterward, so
/// both must be in the measurement: excluding a warm-up would count only the throttling.
fn java_writes(on: &BrokerUnderTest, jars: &Path, client: &str) -> Result<f64, Fault> {
    let records = (WANTED + 10 * QUOTA) / RECORD as u64;
    let mut command = java(jars, None, QUICK_FLAGS);
    command.args(["org.apache.kafka.tools.ProducerPerformance", "--topic", WRITTEN, "--throughput", "-1"]);
    command.args(["--num-records", &records.to_string(), "--record-size", &RECORD.to_string()]);
    command.args(["--command-property", &format!("bootstrap.servers={}", on.address)]);
    command.args([&format!("client.id={client}"), "delivery.timeout.ms=200000", "request.timeout.ms=100000"]);
    let began = now();
    let said = run(&mut command, DEADLINE)?.text();
    let line = said.lines().last().unwrap_or_default();
    let rate = line.split("sent, ").nth(1).and_then(|rest| rest.split(' ').next()?.parse::<f64>().ok());
    let rate = rate.ok_or_else(|| Fault::Failed(format!("no rate in {said} after {:?}", now() - began)))?;
    Ok(rate * RECORD as f64)
}
