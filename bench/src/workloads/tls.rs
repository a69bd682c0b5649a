//! Many TLS connections: the cost of an idle one, and the effect of a thousand handshakes per second on other clients.

use super::{Entry, ON_DISK};
use crate::admin;
use crate::connection::Connection;
use crate::figures::{CONNECTION, HANDSHAKES, Measure, P99, P99_BESIDE, Row};
use crate::lab::{BenchContext, BrokerUnderTest, Ours};
use crate::load::bystander::{beside, one_record, pause};
use crate::options::Options;
use crate::rounds::{Case, interleave};
use crate::usage;
use crate::wire::requests;
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::process::now;
use std::collections::BTreeMap;
use std::time::Duration;

const IDLE: usize = 10_000;
/// Handshakes per second.
const STORM: u32 = 1_000;
/// The number of handshaking threads. A single one would sit idle while waiting for the broker.
const CLIENTS: u32 = 2;
const TOPIC: &str = "beside-handshakes";

pub(super) fn entries() -> Vec<Entry> {
    vec![
        Entry::new("tls-idle", format!("tls-idle-{IDLE}"), idle),
        Entry::new("tls-handshakes", format!("tls-handshakes-{STORM}"), handshakes),
    ]
}

fn idle(lab: &BenchContext<'_>) -> Result<Row, Fault> {
    let contestants = lab.nodes(Ours::Tls)?;
    let case = Case {
        workload: "tls-idle",
        name: format!("tls-idle-{IDLE}"),
        load: format!(
            "{IDLE} connections with TLS 1.3 that were answered once and wait; memory beyond that without them"
        ),
        promise: "none: nothing is written",
    };
    // Measure before any round, because an allocator may retain the memory of a round's connections.
    let before = contestants.iter().map(|on| Ok((on.name, usage::memory_mib(on.pid())?)));
    let before: BTreeMap<&str, f64> = before.collect::<Result<_, Fault>>()?;
    let options = Options { rounds: 1, ..lab.options.clone() };
    interleave(&options, case, &contestants, |on, _| {
        let mut request = requests::metadata(&[]);
        let mut open = Vec::new();
        for _ in 0..IDLE {
            let mut connection = Connection::open(&on.address)?;
            connection.ask(&mut request)?;
            open.push(connection.into_waiting());
        }
        let each = (usage::memory_mib(on.pid())? - before[on.name]) * 1024.0 / IDLE as f64;
        Ok(Measure::default().with(CONNECTION, each))
    })
}

fn handshakes(lab: &BenchContext<'_>) -> Result<Row, Fault> {
    let contestants = lab.nodes(Ours::Tls)?;
    for on in &contestants {
        admin::create(&on.address, TOPIC, 1, on.flushed)?;
    }
    let case = Case {
        workload: "tls-handshakes",
        name: format!("tls-handshakes-{STORM}"),
        load: format!(
            "a client with acks=all of 200 B, 1 in flight, alone and beside {STORM} new connections a second, each with a whole \
             TLS 1.3 handshake"
        ),
        promise: ON_DISK,
    };
    interleave(lab.options, case, &contestants, |on, _| {
        let ask = [one_record(TOPIC)];
        let ((), mut quiet) = beside(&on.address, &ask, || pause(lab.options.time))?;
        let (made, mut busy) = beside(&on.address, &ask, || storm(on, lab.options.time))?;
        let ([quiet], [busy]) = (quiet[0].quantiles([0.99]), busy[0].quantiles([0.99]));
        Ok(Measure::default().with(HANDSHAKES, made).with(P99, quiet).with(P99_BESIDE, busy))
    })
}

/// Opens connections on a schedule and returns the achieved rate per second.
fn storm(on: &BrokerUnderTest, time: Duration) -> Result<f64, Fault> {
    let (started, gap) = (now(), Duration::from_secs(1) * CLIENTS / STORM);
    let each = |_| {
        // Real clients compute their half of the handshake on other machines, so run these at the lowest priority.
        rustix::process::setpriority_process(None, 19).during("the priority of a client's thread")?;
        let mut made = 0_u32;
        while now() - started < time {
            pause((started + gap * made).saturating_duration_since(now()))?;
            drop(Connection::open(&on.address)?);
            made += 1;
        }
        Ok::<u32, Fault>(made)
    };
    let made = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..CLIENTS).map(|client| scope.spawn(move || each(client))).collect();
        let panicked = |_| Fault::Failed("a client's thread panicked".to_owned());
        threads.into_iter().map(|thread| thread.join().map_err(panicked).flatten()).sum::<Result<u32, Fault>>()
    })?;
    ensure(made > 0, || "no handshake was made".to_owned())?;
    Ok(f64::from(made) / (now() - started).as_secs_f64())
}
