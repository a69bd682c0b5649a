//! Negative controls that edit a killed node's files as a faulty node would leave them. The checker must report the
//! right anomaly for a node that accepts a torn tail, forgets its producers, or misplaces batches.

use crate::Options;
use crate::load::TOPIC;
use crate::node::Plan;
use crate::session::{Answer, Session};
use crate::wire::batch::{base_offset, seal, split};
use crate::wire::connection::Connection;
use conformance::fault::{ErrorContext, Fault, ensure, fail};
use conformance::rig::ScenarioContext;
use history_checker::{Kind, check};
use std::path::Path;

/// The number of batches in the edited log.
const BATCHES: u64 = 6;
/// The position of the producer ID in a batch.
const PRODUCER_ID_AT: usize = 43;

/// An edit of a log's batches, and the anomalies that the checker must then find.
struct Tampering {
    name: &'static str,
    change: fn(&mut Vec<Vec<u8>>),
    /// Whether to resend the last batch, like a client that got no response.
    resend: bool,
    found: &'static [Kind],
}

const ALL: &[Tampering] = &[
    Tampering { name: "nothing", change: |_| {}, resend: true, found: &[] },
    Tampering { name: "the last batch is gone", change: cut_last, resend: false, found: &[Kind::Lost] },
    Tampering { name: "a batch in the middle is gone", change: cut_middle, resend: false, found: &[Kind::Lost] },
    Tampering { name: "the last batch is there twice", change: double_last, resend: false, found: &[Kind::Duplicate] },
    Tampering {
        name: "two batches have changed places",
        change: |batches| swap(batches),
        resend: false,
        found: &[Kind::Reordered, Kind::Moved],
    },
    Tampering {
        name: "a value has changed",
        change: |batches| scribble(batches),
        resend: false,
        found: &[Kind::Foreign],
    },
    Tampering {
        name: "the producer is forgotten",
        change: |batches| forget_producer(batches),
        resend: true,
        found: &[Kind::Duplicate],
    },
];

/// Applies each edit to its own log, between a kill and a restart.
pub(super) fn is_noticed(scene: &ScenarioContext<'_>, _options: &Options) -> Result<(), Fault> {
    for (number, tampering) in ALL.iter().enumerate() {
        one(&scene.path(&number.to_string()), tampering).during(tampering.name)?;
    }
    Ok(())
}

fn one(folder: &Path, tampering: &Tampering) -> Result<(), Fault> {
    let data = folder.join("data");
    std::fs::create_dir_all(folder).during(folder.display())?;
    let plan = Plan::new(std::slice::from_ref(&data), &folder.join("node.log"));
    let node = plan.start()?;
    let mut session = Session::begin(&node, 1, &[])?;
    let last = session.fill(&node, 0, BATCHES)?;
    node.kill()?;
    let log = data.join(format!("{TOPIC}-0/00000000000000000000.log"));
    let bytes = std::fs::read(&log).during(log.display())?;
    let mut batches: Vec<Vec<u8>> = split(&bytes).into_iter().map(<[u8]>::to_vec).collect();
    ensure(batches.len() as u64 == BATCHES, || format!("{} batches in the log", batches.len()))?;
    (tampering.change)(&mut batches);
    std::fs::write(&log, batches.concat()).during(log.display())?;
    let node = plan.start()?;
    if let Some(last) = last.filter(|_| tampering.resend) {
        let answer = session.send_again(&mut Connection::open(&node.address)?, last)?;
        ensure(matches!(answer, Answer::Acked(_)), || format!("sent again: {answer:?}"))?;
    }
    session.look(&node)?;
    let verdict = check(session.load.history());
    for kind in tampering.found {
        ensure(verdict.has(*kind), || format!("{kind:?} was not found, but {:?}", verdict.anomalies))?;
    }
    if tampering.found.is_empty() && !verdict.anomalies.is_empty() {
        return fail(format!("anomalies in a log that nobody changed: {:?}", verdict.anomalies));
    }
    node.kill()
}

fn cut_last(batches: &mut Vec<Vec<u8>>) {
    batches.pop();
}

fn cut_middle(batches: &mut Vec<Vec<u8>>) {
    batches.remove(2);
}

/// Sets a batch's base offset, which the CRC does not cover.
fn put_at(batch: &mut [u8], offset: i64) {
    batch[..8].copy_from_slice(&offset.to_be_bytes());
}

fn records(batch: &[u8]) -> i64 {
    i64::from(u32::from_be_bytes([batch[57], batch[58], batch[59], batch[60]]))
}

fn double_last(batches: &mut Vec<Vec<u8>>) {
    let Some(mut last) = batches.last().cloned() else { return };
    let end = base_offset(&last) + records(&last);
    put_at(&mut last, end);
    batches.push(last);
}

fn swap(batches: &mut [Vec<u8>]) {
    batches.swap(1, 2);
    let mut offset = 0;
    for batch in batches {
        put_at(batch, offset);
        offset += records(batch);
    }
}

fn scribble(batches: &mut [Vec<u8>]) {
    let Some(last) = batches.last_mut() else { return };
    let at = last.len() - 3;
    last[at] ^= 1;
    seal(last);
}

fn forget_producer(batches: &mut [Vec<u8>]) {
    for batch in batches {
        batch[PRODUCER_ID_AT..PRODUCER_ID_AT + 8].copy_from_slice(&i64::MAX.to_be_bytes());
        seal(batch);
    }
}
