//! Creates and deletes the topics used by benchmark workloads, and waits for new topics to become ready. All operations
//! use the Kafka protocol.

use crate::connection::Connection;
use crate::wire::Reader;
use crate::wire::batch;
use crate::wire::requests;
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::process::now;
use std::time::Duration;

/// The timeout for a topic to become ready. A broker may still be opening thousands of partitions.
const READY_DEADLINE: Duration = Duration::from_secs(300);
/// The number of partitions per Produce request when checking whether a new topic's partitions are ready.
const PARTITIONS_PER_READINESS_PROBE: i32 = 1_000;
/// The REQUEST_TIMED_OUT error code. It is retried, because Kafka can take longer than the Produce timeout to start the
/// followers of 10,000 new partitions.
const REQUEST_TIMED_OUT: i16 = 7;
/// The maximum number of partitions created per request. Kafka's controller limits the records it writes at once.
pub const PARTITIONS_PER_CREATE: i32 = 5_000;
/// The error codes for a partition that does not exist yet, has no leader yet, or is still under min ISR.
const NOT_READY_ERRORS: [i16; 5] = [3, 5, 6, 9, 19];

/// Creates a topic and waits until each partition has accepted a one-record batch.
pub fn create_topic(address: &str, topic: &str, partitions: i32, configs: &[(&str, &str)]) -> Result<(), TestError> {
    create_empty(address, topic, partitions, configs)?;
    produce_until_partitions_ready(address, topic, &(0..partitions).collect::<Vec<_>>(), 1)
        .context(format!("waiting for {topic}"))
}

/// Creates a topic. The broker may still be creating its partitions when this returns.
pub fn create_empty(address: &str, topic: &str, partitions: i32, configs: &[(&str, &str)]) -> Result<(), TestError> {
    let mut connection = Connection::open(address)?;
    let first = partitions.min(PARTITIONS_PER_CREATE);
    let reply = connection.round_trip(&mut requests::create_topic(topic, first, configs))?;
    check_topic_response(reply, true).context(format!("creating {topic}"))?;
    for more in (first..partitions).step_by(PARTITIONS_PER_CREATE as usize) {
        let all = partitions.min(more + PARTITIONS_PER_CREATE);
        let reply = connection.round_trip(&mut requests::create_partitions(topic, all))?;
        check_topic_response(reply, true).context(format!("increasing {topic} to {all} partitions"))?;
    }
    Ok(())
}

/// Deletes a topic; the broker removes its files soon after.
pub fn delete_topic(address: &str, topic: &str) -> Result<(), TestError> {
    let mut connection = Connection::open(address)?;
    let reply = connection.round_trip(&mut requests::delete_topic(topic))?;
    check_topic_response(reply, false).context(format!("deleting {topic}"))
}

/// Checks a CreateTopics v4 or DeleteTopics v3 response for one topic.
fn check_topic_response(reply: &[u8], with_message: bool) -> Result<(), TestError> {
    let mut reply = Reader::new(reply);
    reply.i32()?; // correlation id
    reply.i32()?; // throttle time
    let topics = reply.array_length()?;
    ensure(topics == 1, || format!("expected one topic in the response, got {topics}"))?;
    reply.string()?;
    let error = reply.i16()?;
    let message = if with_message { String::from_utf8_lossy(reply.string()?).into_owned() } else { String::new() };
    ensure(error == 0, || format!("error {error} {message}"))
}

/// Produces one record to each partition, and retries the partitions that are not ready yet.
/// A rejected batch is not written, so each partition normally ends up with exactly one record. A partition can get
/// more if a request timed out while waiting for followers and was retried.
pub fn produce_until_partitions_ready(
    address: &str,
    topic: &str,
    partitions: &[i32],
    acks: i16,
) -> Result<(), TestError> {
    let mut connection = Connection::open(address)?;
    let one = batch::batch_with_record_count(1, 1);
    let until = now() + READY_DEADLINE;
    let mut left = partitions.to_vec();
    while !left.is_empty() {
        if now() > until {
            return fail(format!("{} of {} partitions did not accept a batch in time", left.len(), partitions.len()));
        }
        let mut again = Vec::new();
        for some in left.chunks(usize::try_from(PARTITIONS_PER_READINESS_PROBE).unwrap_or(1)) {
            let mut request = requests::produce_request(topic, acks, some.iter().copied(), &one);
            for (partition, error) in parse_produce_errors(connection.round_trip(&mut request)?)? {
                match error {
                    0 => {}
                    error if NOT_READY_ERRORS.contains(&error) || error == REQUEST_TIMED_OUT => again.push(partition),
                    error => return fail(format!("partition {partition} returned error {error}")),
                }
            }
        }
        left = again;
    }
    Ok(())
}

/// Parses the partitions and error codes of a Produce v7 response for one topic.
pub fn parse_produce_errors(reply: &[u8]) -> Result<Vec<(i32, i16)>, TestError> {
    let mut reply = Reader::new(reply);
    reply.i32()?;
    let topics = reply.array_length()?;
    ensure(topics == 1, || format!("expected one topic in the response, got {topics}"))?;
    reply.string()?;
    let mut found = Vec::new();
    for _ in 0..reply.array_length()? {
        found.push((reply.i32()?, reply.i16()?));
        reply.position += 24; // base offset, append time, log start offset
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::{check_topic_response, parse_produce_errors};
    use crate::wire::Writer;

    #[test]
    fn error_code_in_response_is_a_failure() {
        let response = |error| {
            let mut out = Writer::default();
            out.i32(1).i32(0).array_length(1).string("t").i16(error).string("why");
            out.0
        };
        assert!(check_topic_response(&response(0), true).is_ok());
        assert!(check_topic_response(&response(36), true).is_err());
    }

    #[test]
    fn every_partition_of_produce_response_is_parsed() {
        let mut out = Writer::default();
        out.i32(1).array_length(1).string("t").array_length(2);
        for (partition, error) in [(0, 0), (1, 6)] {
            out.i32(partition).i16(error).i64(0).i64(-1).i64(0);
        }
        out.i32(0);
        assert_eq!(parse_produce_errors(&out.0).expect("well-formed"), [(0, 0), (1, 6)]);
        assert!(parse_produce_errors(&out.0[..30]).is_err());
    }
}
