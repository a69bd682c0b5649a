//! Tests that the history checker detects broker bugs. Each test edits a killed node's files to look as if a buggy node
//! had written them. The checker must report the right anomaly for each simulated bug: keeping an incompletely written
//! batch, losing producer state, or storing batches at wrong offsets.

use crate::Options;
use crate::load::TOPIC;
use crate::node::LaunchConfig;
use crate::session::{ProduceResult, RecordingProducer};
use crate::wire::batch::{base_offset, split_batches, write_crc};
use crate::wire::connection::Connection;
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::harness::ScenarioContext;
use history_checker::{AnomalyKind, check_single_node_history};
use std::path::Path;

/// The number of batches in the edited log.
const BATCH_COUNT: u64 = 6;
/// The position of the producer ID in a batch.
const PRODUCER_ID_POS: usize = 43;

/// An edit of a log's batches, and the anomalies that the checker must then find.
struct TamperCase {
    name: &'static str,
    change: fn(&mut Vec<Vec<u8>>),
    /// Whether to resend the last batch, like a client that got no response.
    resends_last_batch: bool,
    expected_anomalies: &'static [AnomalyKind],
}

const CASES: &[TamperCase] = &[
    TamperCase {
        name: "nothing",
        change: |_| {},
        resends_last_batch: true,
        expected_anomalies: &[],
    },
    TamperCase {
        name: "the last batch is missing",
        change: remove_last,
        resends_last_batch: false,
        expected_anomalies: &[AnomalyKind::LostWrite],
    },
    TamperCase {
        name: "a batch in the middle is missing",
        change: remove_middle,
        resends_last_batch: false,
        expected_anomalies: &[AnomalyKind::LostWrite],
    },
    TamperCase {
        name: "the last batch is duplicated",
        change: duplicate_last,
        resends_last_batch: false,
        expected_anomalies: &[AnomalyKind::Duplicate],
    },
    TamperCase {
        name: "two batches are swapped",
        change: |batches| swap_batches(batches),
        resends_last_batch: false,
        expected_anomalies: &[AnomalyKind::Reordered, AnomalyKind::WrongOffset],
    },
    TamperCase {
        name: "a value has changed",
        change: |batches| corrupt_last(batches),
        resends_last_batch: false,
        expected_anomalies: &[AnomalyKind::UnexpectedRecord],
    },
    TamperCase {
        name: "the producer state is lost",
        change: |batches| clear_producer_ids(batches),
        resends_last_batch: true,
        expected_anomalies: &[AnomalyKind::Duplicate],
    },
];

/// Runs each test case on a separate log: kills the node, edits the log's files, restarts the node, and checks that the
/// edit is detected.
pub(super) fn tampering_is_detected(
    context: &ScenarioContext<'_>,
    _options: &Options,
) -> Result<(), TestError> {
    for (number, tampering) in CASES.iter().enumerate() {
        run_case(&context.path(&number.to_string()), tampering).context(tampering.name)?;
    }
    Ok(())
}

fn run_case(dir: &Path, tampering: &TamperCase) -> Result<(), TestError> {
    let data = dir.join("data");
    std::fs::create_dir_all(dir).context(dir.display())?;
    let plan = LaunchConfig::new(std::slice::from_ref(&data), &dir.join("node.log"));
    let node = plan.start()?;
    let mut session = RecordingProducer::start(&node, 1, &[])?;
    let last = session.produce_batches(&node, 0, BATCH_COUNT)?;
    node.kill()?;
    let log = data.join(format!("{TOPIC}-0/00000000000000000000.log"));
    let bytes = std::fs::read(&log).context(log.display())?;
    let mut batches: Vec<Vec<u8>> = split_batches(&bytes)
        .into_iter()
        .map(<[u8]>::to_vec)
        .collect();
    ensure(batches.len() as u64 == BATCH_COUNT, || {
        format!("{} batches in the log", batches.len())
    })?;
    (tampering.change)(&mut batches);
    std::fs::write(&log, batches.concat()).context(log.display())?;
    let node = plan.start()?;
    if let Some(last) = last.filter(|_| tampering.resends_last_batch) {
        let response = session.resend(&mut Connection::open(&node.address)?, last)?;
        ensure(matches!(response, ProduceResult::Acked(_)), || {
            format!("unexpected response to the resent batch: {response:?}")
        })?;
    }
    session.read_logs(&node)?;
    let result = check_single_node_history(session.load.history());
    for kind in tampering.expected_anomalies {
        ensure(result.has_anomaly(*kind), || {
            format!("expected {kind:?}, but found {:?}", result.anomalies)
        })?;
    }
    if tampering.expected_anomalies.is_empty() && !result.anomalies.is_empty() {
        return fail(format!(
            "anomalies in an unmodified log: {:?}",
            result.anomalies
        ));
    }
    node.kill()
}

fn remove_last(batches: &mut Vec<Vec<u8>>) {
    batches.pop();
}

fn remove_middle(batches: &mut Vec<Vec<u8>>) {
    batches.remove(2);
}

/// Sets a batch's base offset, which the CRC does not cover.
fn set_base_offset(batch: &mut [u8], offset: i64) {
    batch[..8].copy_from_slice(&offset.to_be_bytes());
}

fn record_count(batch: &[u8]) -> i64 {
    i64::from(u32::from_be_bytes([
        batch[57], batch[58], batch[59], batch[60],
    ]))
}

fn duplicate_last(batches: &mut Vec<Vec<u8>>) {
    let Some(mut last) = batches.last().cloned() else {
        return;
    };
    let end = base_offset(&last) + record_count(&last);
    set_base_offset(&mut last, end);
    batches.push(last);
}

fn swap_batches(batches: &mut [Vec<u8>]) {
    batches.swap(1, 2);
    let mut offset = 0;
    for batch in batches {
        set_base_offset(batch, offset);
        offset += record_count(batch);
    }
}

fn corrupt_last(batches: &mut [Vec<u8>]) {
    let Some(last) = batches.last_mut() else {
        return;
    };
    let at = last.len() - 3;
    last[at] ^= 1;
    write_crc(last);
}

fn clear_producer_ids(batches: &mut [Vec<u8>]) {
    for batch in batches {
        batch[PRODUCER_ID_POS..PRODUCER_ID_POS + 8].copy_from_slice(&i64::MAX.to_be_bytes());
        write_crc(batch);
    }
}
