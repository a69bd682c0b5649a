//! A consumer that continuously tails every partition and keeps its position through crashes.

use super::{Client, LoadProfile, RETRIABLE_ERRORS, STORAGE_ERROR, SharedState, TOPIC};
use crate::wire::batch;
use crate::wire::connection::Connection;
use crate::wire::messages;
use conformance::error::{TestError, ensure};
use history_checker::{Event, OperationInterval};

/// The maximum wait time of a Fetch request, in milliseconds. The consumer only notices a request to pause between
/// fetches.
const WAIT_MS: i32 = 100;
const PARTITION_BYTES_MAX: i32 = 1 << 18;
/// OFFSET_OUT_OF_RANGE.
const OFFSET_OUT_OF_RANGE: i16 = 1;
/// The maximum number of partitions per fetch.
const PARTITIONS_MAX: usize = 64;

pub(super) struct TailingConsumer {
    /// Per partition: the next offset, and the last high watermark.
    positions: Vec<(i64, i64)>,
    next_partition: usize,
    max_padding_bytes: u64,
}

impl TailingConsumer {
    pub(super) fn new(cast: &LoadProfile) -> TailingConsumer {
        let positions = vec![(0, 0); usize::try_from(cast.partitions).unwrap_or(1)];
        TailingConsumer {
            positions,
            next_partition: 0,
            max_padding_bytes: cast.max_padding_bytes,
        }
    }

    fn fetch(
        &mut self,
        connection: &mut Connection,
        world: &SharedState,
        events: &mut Vec<Event>,
    ) -> Result<(), TestError> {
        let requested: Vec<(i32, i64)> = (0..self.positions.len().min(PARTITIONS_MAX))
            .map(|step| (self.next_partition + step) % self.positions.len())
            .map(|at| (i32::try_from(at).unwrap_or(0), self.positions[at].0))
            .collect();
        self.next_partition = (self.next_partition + requested.len()) % self.positions.len();
        let (span, body) = world.send_timed(
            connection,
            &messages::fetch_request(TOPIC, &requested, WAIT_MS, PARTITION_BYTES_MAX),
        )?;
        for (partition, fetched) in messages::parse_fetch_response(&body)? {
            // In a cluster, `OFFSET_OUT_OF_RANGE` can also come from a former leader that does not yet know that it was
            // replaced. Such a node may lack records that this consumer has already read from the new leader.
            let is_elsewhere =
                fetched.error == OFFSET_OUT_OF_RANGE || RETRIABLE_ERRORS.contains(&fetched.error);
            ensure(!(world.is_cluster() && is_elsewhere), || {
                format!("Fetch: {}", fetched.error)
            })?;
            self.handle_fetched(span, partition, &fetched, events);
        }
        Ok(())
    }

    fn handle_fetched(
        &mut self,
        span: OperationInterval,
        partition: i32,
        fetched: &messages::FetchedPartition,
        events: &mut Vec<Event>,
    ) {
        let rejected = |description: String| Event::Rejected {
            span,
            partition,
            description,
        };
        if fetched.error == STORAGE_ERROR || RETRIABLE_ERRORS.contains(&fetched.error) {
            return;
        }
        let position = &mut self.positions[usize::try_from(partition).unwrap_or(0)];
        if fetched.error != 0 {
            events.push(rejected(format!(
                "Fetch at {}: error {}",
                position.0, fetched.error
            )));
            return;
        }
        match batch::read_record_runs(
            &fetched.records,
            position.0,
            partition,
            self.max_padding_bytes,
        ) {
            Err(TestError::Failed(reason) | TestError::Skipped(reason)) => {
                events.push(rejected(format!("Fetch at {}: {reason}", position.0)))
            }
            Ok(runs) => {
                let end = runs.last().map_or(position.0, |run| {
                    run.offset + i64::try_from(run.count).unwrap_or(0)
                });
                if runs.first().is_some_and(|run| run.offset != position.0) {
                    events.push(rejected(format!(
                        "Fetch at {} starts at {}",
                        position.0, runs[0].offset
                    )));
                }
                if !runs.is_empty() || fetched.high_watermark != position.1 {
                    let high_watermark = fetched.high_watermark;
                    events.push(Event::Read {
                        span,
                        partition,
                        high_watermark,
                        runs,
                    });
                }
                *position = (end, fetched.high_watermark);
            }
        }
    }
}

impl Client for TailingConsumer {
    fn run(
        &mut self,
        connection: &mut Connection,
        world: &SharedState,
        events: &mut Vec<Event>,
    ) -> Result<(), TestError> {
        while world.gate.is_open() && !world.is_draining() {
            self.fetch(connection, world, events)?;
        }
        Ok(())
    }

    fn abandon_in_flight(&mut self, _world: &SharedState, _events: &mut Vec<Event>) {}

    fn is_done(&self) -> bool {
        true
    }
}
