//! Reads the full state of an idle node: every log from start to end, and the topic list.

use super::{LoadGenerator, RETRIABLE_ERRORS, STORAGE_ERROR, SharedState, TOPIC, topics};
use crate::wire::batch;
use crate::wire::connection::Connection;
use crate::wire::messages;
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::process::now;
use history_checker::{Event, OperationInterval, ProduceOutcome, RecordRun};
use std::time::Duration;

const PARTITION_BYTES_MAX: i32 = 4 << 20;
/// How long a node may take after startup to report a log's end offset. Until then it returns OFFSET_NOT_AVAILABLE.
const END_DEADLINE: Duration = Duration::from_secs(15);

/// The state of the node when the test reads its logs. The state determines which responses are acceptable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// The node was just started, so its log end offsets are final.
    Start,
    /// The node was just written to. Records acknowledged with acks=1 only become visible once they are on disk, which
    /// may take a moment.
    AfterWrites,
    /// The node has an offline log directory, whose logs are skipped.
    LogDirOffline,
}

/// Reads every partition's log from the node, and adds the records to the history of events in `load`.
pub fn read_log(load: &mut LoadGenerator, address: &str, at: NodeState) -> Result<(), TestError> {
    let world = std::sync::Arc::clone(&load.shared);
    let mut connection = Connection::open(address)?;
    for partition in 0..world.cast.partitions {
        let due = if at == NodeState::AfterWrites {
            acked_end_offset(load.history(), partition)
        } else {
            0
        };
        let read = read_partition(&world, &mut connection, partition, due)
            .context(format!("partition {partition}"))?;
        ensure(at == NodeState::LogDirOffline || read.is_some(), || {
            format!("partition {partition} is offline")
        })?;
        if let Some(read) = read {
            load.record_event(read);
        }
    }
    load.record_event(topics::list_churn_topics(&mut connection, &world)?);
    Ok(())
}

/// Returns the offset after the last record that was acknowledged for `partition` since the last power loss.
fn acked_end_offset(history: &[Event], partition: i32) -> i64 {
    let last_power_loss = history
        .iter()
        .filter_map(|event| {
            if let Event::PowerLoss(span) = event {
                Some(span.completed_at)
            } else {
                None
            }
        })
        .max();
    let end = |event: &Event| match event {
        Event::Produced {
            span,
            partition: sent_partition,
            count,
            outcome: ProduceOutcome::Acked { base },
            ..
        } if *sent_partition == partition && Some(span.completed_at) > last_power_loss => {
            Some(base + i64::try_from(*count).unwrap_or(0))
        }
        _ => None,
    };
    history.iter().filter_map(end).max().unwrap_or(0)
}

fn read_partition(
    world: &SharedState,
    connection: &mut Connection,
    partition: i32,
    due: i64,
) -> Result<Option<Event>, TestError> {
    let invoked_at = world.next_logical_time();
    let Some(latest) = latest_offset(connection, partition, due)? else {
        return Ok(None);
    };
    let start = messages::parse_list_offsets_response(
        &connection.call(&messages::earliest_offsets_request(TOPIC, &[partition]))?,
    )?;
    let Some((_, (0, start))) = start.first().copied() else {
        return fail(format!("ListOffsets: {start:?}"));
    };
    let mut at = start;
    let mut runs: Vec<RecordRun> = Vec::new();
    loop {
        let request = messages::fetch_request(TOPIC, &[(partition, at)], 0, PARTITION_BYTES_MAX);
        let mut fetched = messages::parse_fetch_response(&connection.call(&request)?)?;
        ensure(fetched.len() == 1, || {
            format!(
                "a fetch of one partition returned {} partitions",
                fetched.len()
            )
        })?;
        let (_, fetched) = fetched.remove(0);
        if fetched.error == STORAGE_ERROR {
            return Ok(None);
        }
        ensure(fetched.error == 0, || {
            format!("reading at {at}: error {}", fetched.error)
        })?;
        let read = batch::read_record_runs(
            &fetched.records,
            at,
            partition,
            world.cast.max_padding_bytes,
        )?;
        let end = read
            .last()
            .map_or(at, |run| run.offset + i64::try_from(run.count).unwrap_or(0));
        runs.extend(read);
        if at >= fetched.high_watermark || end == at {
            let end = fetched.high_watermark.max(latest);
            let span = OperationInterval {
                invoked_at,
                completed_at: world.next_logical_time(),
            };
            return Ok(Some(Event::Log {
                span,
                partition,
                start,
                end,
                runs,
            }));
        }
        at = end;
    }
}

/// Returns the partition's latest offset, or `None` if its log directory is offline. `due` is the offset that the log
/// is expected to have reached. A lower result is retried until the deadline, because records acknowledged with acks=1
/// may only become visible once they are on disk.
fn latest_offset(
    connection: &mut Connection,
    partition: i32,
    due: i64,
) -> Result<Option<i64>, TestError> {
    let until = now() + END_DEADLINE;
    loop {
        let listed = messages::parse_list_offsets_response(
            &connection.call(&messages::latest_offsets_request(TOPIC, &[partition]))?,
        )?;
        match listed.first() {
            Some((_, (0, offset))) if *offset < due && now() < until => std::thread::yield_now(),
            Some((_, (0, offset))) => return Ok(Some(*offset)),
            Some((_, (STORAGE_ERROR, _))) => return Ok(None),
            Some((_, (error, _))) if RETRIABLE_ERRORS.contains(error) && now() < until => {}
            other => return Err(TestError::Failed(format!("ListOffsets: {other:?}"))),
        }
    }
}
