//! TLS benchmarks with many connections. They measure the cost of an idle connection, and the effect of a thousand
//! handshakes per second on other clients.

use super::{FSYNC_GUARANTEE_TEXT, WorkloadCase};
use crate::admin;
use crate::connection::Connection;
use crate::context::{BenchContext, BrokerUnderTest, DurabilityModes};
use crate::load::background_clients::{pause, single_record_produce_request, with_background_load};
use crate::metrics::{CaseResults, HANDSHAKE_RATE, LATENCY_P99, MEMORY_PER_CONNECTION, P99_UNDER_LOAD, RoundMetrics};
use crate::options::Options;
use crate::resource_usage;
use crate::rounds::{CaseDescription, run_timed_rounds};
use crate::wire::requests;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::process::now;
use std::collections::BTreeMap;
use std::time::Duration;

const IDLE_CONNECTIONS: usize = 10_000;
/// Handshakes per second.
const HANDSHAKES_PER_SEC: u32 = 1_000;
/// The number of handshaking threads. A single one would sit idle while waiting for the broker.
const HANDSHAKE_THREADS: u32 = 2;
const TOPIC: &str = "beside-handshakes";

pub(super) fn workload_cases() -> Vec<WorkloadCase> {
    vec![
        WorkloadCase::new("tls-idle", format!("tls-idle-{IDLE_CONNECTIONS}"), run_idle_connections_case),
        WorkloadCase::new("tls-handshakes", format!("tls-handshakes-{HANDSHAKES_PER_SEC}"), run_handshakes_case),
    ]
}

fn run_idle_connections_case(lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
    let contestants = lab.brokers_under_test(DurabilityModes::Tls)?;
    let case = CaseDescription {
        workload: "tls-idle",
        name: format!("tls-idle-{IDLE_CONNECTIONS}"),
        load: format!(
            "{IDLE_CONNECTIONS} TLS 1.3 connections that are idle after one request; memory is the increase that they cause"
        ),
        durability_description: "none: nothing is written",
    };
    // Measure the baseline memory before the first round, because the allocator may retain the memory of a round's
    // connections after they are closed.
    let before = contestants.iter().map(|on| Ok((on.name, resource_usage::memory_mib(on.pid())?)));
    let before: BTreeMap<&str, f64> = before.collect::<Result<_, TestError>>()?;
    let options = Options { rounds: 1, ..lab.options.clone() };
    run_timed_rounds(&options, case, &contestants, |on, _| {
        let mut request = requests::metadata_request(&[]);
        let mut open = Vec::new();
        for _ in 0..IDLE_CONNECTIONS {
            let mut connection = Connection::open(&on.address)?;
            connection.round_trip(&mut request)?;
            open.push(connection.into_idle());
        }
        let each = (resource_usage::memory_mib(on.pid())? - before[on.name]) * 1024.0 / IDLE_CONNECTIONS as f64;
        Ok(RoundMetrics::default().with(MEMORY_PER_CONNECTION, each))
    })
}

fn run_handshakes_case(lab: &BenchContext<'_>) -> Result<CaseResults, TestError> {
    let contestants = lab.brokers_under_test(DurabilityModes::Tls)?;
    for on in &contestants {
        admin::create_topic(&on.address, TOPIC, 1, on.fsync_configs)?;
    }
    let case = CaseDescription {
        workload: "tls-handshakes",
        name: format!("tls-handshakes-{HANDSHAKES_PER_SEC}"),
        load: format!(
            "a client that produces 200 B with acks=all, 1 in flight, with and without {HANDSHAKES_PER_SEC} new \
             connections per second, each with a full TLS 1.3 handshake"
        ),
        durability_description: FSYNC_GUARANTEE_TEXT,
    };
    run_timed_rounds(lab.options, case, &contestants, |on, _| {
        let requests = [single_record_produce_request(TOPIC)];
        let ((), mut baseline) = with_background_load(&on.address, &requests, || pause(lab.options.time))?;
        let (handshake_rate, mut busy) =
            with_background_load(&on.address, &requests, || generate_handshakes(on, lab.options.time))?;
        let ([baseline], [busy]) = (baseline[0].quantiles_us([0.99]), busy[0].quantiles_us([0.99]));
        Ok(RoundMetrics::default()
            .with(HANDSHAKE_RATE, handshake_rate)
            .with(LATENCY_P99, baseline)
            .with(P99_UNDER_LOAD, busy))
    })
}

/// Opens TLS connections at a fixed rate for `time`, and returns the number of handshakes per second that was achieved.
fn generate_handshakes(on: &BrokerUnderTest, time: Duration) -> Result<f64, TestError> {
    let (started, gap) = (now(), Duration::from_secs(1) * HANDSHAKE_THREADS / HANDSHAKES_PER_SEC);
    let each = |_| {
        // Run this client thread at the lowest priority, because real clients compute their half of the handshake on
        // other machines and take no CPU from the broker.
        rustix::process::setpriority_process(None, 19).context("lowering the priority of a client thread")?;
        let mut opened = 0_u32;
        while now() - started < time {
            pause((started + gap * opened).saturating_duration_since(now()))?;
            drop(Connection::open(&on.address)?);
            opened += 1;
        }
        Ok::<u32, TestError>(opened)
    };
    let opened = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..HANDSHAKE_THREADS).map(|client| scope.spawn(move || each(client))).collect();
        let panicked = |_| TestError::Failed("a client's thread panicked".to_owned());
        threads.into_iter().map(|thread| thread.join().map_err(panicked).flatten()).sum::<Result<u32, TestError>>()
    })?;
    ensure(opened > 0, || "no handshake completed".to_owned())?;
    Ok(f64::from(opened) / (now() - started).as_secs_f64())
}
