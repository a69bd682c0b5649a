//! Replays encoded Produce requests, with a fixed number in flight per connection.

use super::stats::{LoadStats, StopCondition, run_parallel};
use crate::admin;
use crate::connection::Connection;
use crate::wire::requests;
use conformance::error::{TestError, ensure};
use conformance::process::now;
use std::collections::VecDeque;
use std::ops::Range;

/// The parameters of the Produce load on one connection.
pub struct ProduceLoadPlan<'a> {
    /// The topic to produce to.
    pub topic: &'a str,
    /// The acks setting: 1, or -1 for all.
    pub acks: i16,
    /// The number of requests in flight.
    pub max_in_flight: usize,
    /// The partitions, written round-robin with one batch per request.
    pub partitions: Range<i32>,
    /// The batch, which is sent repeatedly.
    pub batch: &'a [u8],
}

/// Sends the same batch repeatedly until the stop condition is met, then waits for the requests in flight.
pub fn run_pipelined(address: &str, plan: &ProduceLoadPlan<'_>, until: &StopCondition) -> Result<LoadStats, TestError> {
    let encode = |partition| requests::produce_request(plan.topic, plan.acks, partition..partition + 1, plan.batch);
    let mut ready: Vec<Vec<u8>> = plan.partitions.clone().map(encode).collect();
    let mut connection = Connection::open(address)?;
    let mut in_flight = VecDeque::new();
    let mut counts = LoadStats::default();
    let mut next = 0;
    // The error code follows the correlation ID, topic count, topic name, partition count and partition index.
    let error_at = 4 + 4 + 2 + plan.topic.len() + 4 + 4;
    let mut time = now();
    loop {
        let done = until.is_reached(time, counts.bytes);
        while !done && in_flight.len() < plan.max_in_flight {
            in_flight.push_back(now());
            connection.send(&mut ready[next])?;
            next = if next + 1 == ready.len() { 0 } else { next + 1 };
        }
        let Some(sent) = in_flight.pop_front() else { return Ok(counts) };
        let reply = connection.read_response()?;
        time = now();
        let error = reply.get(error_at..error_at + 2);
        ensure(error == Some(&[0, 0]), || format!("Produce returned error {error:?}"))?;
        counts.record_request(plan.batch.len(), time - sent);
    }
}

/// Runs [`run_pipelined`] on `connections` connections, each with its own partition.
pub fn run_connection_per_partition(
    address: &str,
    plan: &ProduceLoadPlan<'_>,
    connections: i32,
    until: &StopCondition,
) -> Result<LoadStats, TestError> {
    run_parallel(connections, |which| {
        run_pipelined(address, &ProduceLoadPlan { partitions: which..which + 1, ..*plan }, until)
    })
}

/// Repeatedly sends a Produce request that contains one batch for every partition. The statistics count it as one
/// request, regardless of the number of partitions.
pub fn produce_to_all_partitions(
    address: &str,
    plan: &ProduceLoadPlan<'_>,
    until: &StopCondition,
) -> Result<LoadStats, TestError> {
    let mut request = requests::produce_request(plan.topic, plan.acks, plan.partitions.clone(), plan.batch);
    let mut connection = Connection::open(address)?;
    let mut counts = LoadStats::default();
    loop {
        let sent = now();
        let results = admin::parse_produce_errors(connection.round_trip(&mut request)?)?;
        let time = now();
        let failed = results.iter().find(|(_, error)| *error != 0);
        ensure(failed.is_none(), || format!("Produce returned (partition, error) {failed:?}"))?;
        ensure(results.len() == plan.partitions.len(), || {
            format!("unexpected number of partitions in the response: {}", results.len())
        })?;
        counts.record_request(plan.batch.len() * results.len(), time - sent);
        if until.is_reached(time, counts.bytes) {
            return Ok(counts);
        }
    }
}
