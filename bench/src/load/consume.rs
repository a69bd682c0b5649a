//! Consumers: a fast reader that only follows offsets, so that it uses little CPU, and a verifying reader that checks
//! every byte.

use super::stats::{LoadStats, StopCondition};
use crate::connection::Connection;
use crate::wire::{batch, read_i32_at, read_i64_at, requests};
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::process::now;
use std::time::Duration;

/// How long the verifying reader waits for acknowledged records before reporting them missing.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(20);
/// The verifying reader's fetch size in bytes.
const VERIFY_FETCH_BYTES: i32 = 1 << 20;

/// The response to a Fetch of one partition.
pub struct FetchedPartition<'a> {
    /// The offset after the last record that may be read.
    pub high_watermark: i64,
    /// Complete batches, possibly followed by a partial one.
    pub records: &'a [u8],
}

/// Checks and parses a Fetch v11 response for one partition.
pub fn parse_fetch_response<'a>(reply: &'a [u8], topic: &str) -> Result<FetchedPartition<'a>, TestError> {
    // The partition's error code follows the correlation ID, throttle time, top-level error code, session ID, topic
    // count, topic name, partition count and partition index.
    let error_at = 4 + 4 + 2 + 4 + 4 + 2 + topic.len() + 4 + 4;
    let errors = (reply.get(8..10), reply.get(error_at..error_at + 2));
    ensure(errors == (Some(&[0, 0]), Some(&[0, 0])), || format!("Fetch returned errors {errors:?}"))?;
    let high_watermark = read_i64_at(reply, error_at + 2).unwrap_or(0);
    // The error code is followed by the high watermark, last stable offset, log start offset, aborted transactions
    // (expected to be empty), preferred read replica and records.
    let aborted = read_i32_at(reply, error_at + 26).unwrap_or(0);
    ensure(aborted <= 0, || format!("expected no aborted transactions, got {aborted}"))?;
    let length = usize::try_from(read_i32_at(reply, error_at + 34).unwrap_or(0)).unwrap_or(0);
    match reply.get(error_at + 38..error_at + 38 + length) {
        Some(records) => Ok(FetchedPartition { high_watermark, records }),
        None => fail(format!("{length} bytes of records do not fit in a response of {} bytes", reply.len())),
    }
}

/// Reads a partition from start to end repeatedly, until the stop condition is met.
pub fn consume_repeatedly(
    address: &str,
    topic: &str,
    partition: i32,
    max_bytes: i32,
    until: &StopCondition,
) -> Result<LoadStats, TestError> {
    let mut connection = Connection::open(address)?;
    let mut counts = LoadStats::default();
    let (mut offset, mut time) = (0, now());
    while !until.is_reached(time, counts.bytes) {
        let sent = now();
        let reply = connection.round_trip(&mut requests::fetch_request(topic, partition, offset, max_bytes))?;
        let found = parse_fetch_response(reply, topic).context(format!("at offset {offset}"))?;
        let next = batch::for_each_batch(found.records, offset, |_| Ok(()))?;
        ensure(next > offset, || format!("no complete batch at offset {offset} in {} bytes", found.records.len()))?;
        offset = if next >= found.high_watermark { 0 } else { next };
        time = now();
        counts.record_request(found.records.len(), time - sent);
    }
    Ok(counts)
}

/// The expected contents of a partition: the single record that was written to check that the new topic is ready,
/// followed by copies of one batch.
pub struct ExpectedLog {
    /// The checksum shared by all copies of the repeated batch, or `None` if a client library built the batches.
    pub crc: Option<u32>,
    /// The expected number of copies of the repeated batch.
    pub batches: Option<u64>,
    /// The expected number of records, including the one record that was written to check that the topic is ready.
    pub records: i64,
}

impl ExpectedLog {
    /// Expects `count` copies of `batch`.
    pub fn repeated_batch(batch: &[u8], count: u64) -> ExpectedLog {
        let (crc, records) = batch::first_batch(batch).map_or((0, 0), |view| (view.crc(), i64::from(view.count)));
        ExpectedLog { crc: Some(crc), batches: Some(count), records: 1 + records * count as i64 }
    }
}

/// Reads a partition once and verifies each batch's offset, checksum and contents, and that nothing is missing.
pub fn verify_partition(address: &str, topic: &str, partition: i32, expected: &ExpectedLog) -> Result<(), TestError> {
    let mut connection = Connection::open(address)?;
    let (mut offset, mut batches) = (0, 0);
    let until = now() + VISIBILITY_TIMEOUT;
    while offset < expected.records {
        let location = || format!("verifying {topic}-{partition} at offset {offset}");
        ensure(now() < until, || {
            format!("{}: timed out waiting for {} acknowledged records", location(), expected.records)
        })?;
        let reply =
            connection.round_trip(&mut requests::fetch_request(topic, partition, offset, VERIFY_FETCH_BYTES))?;
        let found = parse_fetch_response(reply, topic).context(location())?;
        let next = batch::for_each_batch(found.records, offset, |view| {
            ensure(view.has_valid_crc(), || format!("the batch at offset {} has an invalid checksum", view.base))?;
            let probe = view.base == 0;
            ensure(probe || expected.crc.is_none_or(|crc| crc == view.crc()), || {
                format!("the batch at offset {} differs from the one that was sent", view.base)
            })?;
            batches += u64::from(!probe);
            Ok(())
        });
        offset = next.context(location())?;
    }
    ensure(
        offset == expected.records && expected.batches.is_none_or(|expected_batches| expected_batches == batches),
        || {
            format!(
                "{topic}-{partition} has {offset} records in {batches} batches, expected {} records",
                expected.records
            )
        },
    )
}

#[cfg(test)]
mod tests {
    use super::{ExpectedLog, parse_fetch_response};
    use crate::wire::Writer;
    use crate::wire::batch;

    fn fetch_response(error: i16, records: &[u8]) -> Vec<u8> {
        let mut out = Writer::default();
        out.i32(0).i32(0).i16(0).i32(0).array_length(1).string("t").array_length(1);
        out.i32(0).i16(error).i64(9).i64(9).i64(0).i32(-1).i32(-1).bytes(records);
        out.0
    }

    #[test]
    fn fetch_response_parser_rejects_error_codes_and_truncated_responses() {
        let bytes = fetch_response(0, b"abc");
        let found = parse_fetch_response(&bytes, "t").expect("well-formed");
        assert_eq!((found.high_watermark, found.records), (9, &b"abc"[..]));
        assert!(parse_fetch_response(&fetch_response(1, b""), "t").is_err());
        assert!(
            parse_fetch_response(&bytes[..bytes.len() - 1], "t").is_err(),
            "a truncated response should be rejected"
        );
    }

    #[test]
    fn expected_record_count_includes_topic_readiness_probe() {
        let expected = ExpectedLog::repeated_batch(&batch::batch_with_record_count(3, 5), 4);
        assert_eq!((expected.records, expected.batches), (13, Some(4)));
    }
}
