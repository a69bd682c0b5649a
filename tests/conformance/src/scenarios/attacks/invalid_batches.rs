//! Attacks with batches whose headers or records are inconsistent or invalid (S17 to S23 in docs/internals/attacks.md).
//! Each batch must be rejected with the right error code, and nothing may be appended.

use super::monitor::{MAX_RSS_GROWTH_KIB, NodeUnderAttack};
use super::requests::{ACKS_ALL, create_topic, list_offset, now_ms, produce};
use conformance::batch_builder::{HandcraftedBatch, encode_record, length_prefixed, write_varint};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::wire::connect;

const CORRUPT_MESSAGE: i16 = 2;
const INVALID_TIMESTAMP: i16 = 32;
const INVALID_RECORD: i16 = 87;
const UNSUPPORTED_COMPRESSION_TYPE: i16 = 76;
/// Kafka's error for a transactional batch in a request without a transactional id.
const TRANSACTIONAL_ID_AUTHORIZATION_FAILED: i16 = 53;

const CONTROL_FLAG: i16 = 0x20;
const TRANSACTIONAL_FLAG: i16 = 0x10;
/// A thousand years, in milliseconds.
const THOUSAND_YEARS_MS: i64 = 365 * 86_400_000 * 1_000;

/// An invalid batch: its description, bytes, destination topic and acceptable error codes.
type InvalidBatchCase = (&'static str, Vec<u8>, &'static str, Vec<i16>);

fn valid_batch() -> HandcraftedBatch {
    HandcraftedBatch::new(
        now_ms(),
        &[
            encode_record(0, Some(b"k"), Some(b"v")),
            encode_record(1, Some(b"k"), Some(b"v")),
        ],
    )
}

/// Builds a batch with one record whose body is `body`.
fn batch_with_raw_record(body: &[u8]) -> HandcraftedBatch {
    HandcraftedBatch::new(now_ms(), &[length_prefixed(body)])
}

fn invalid_header_cases() -> Vec<InvalidBatchCase> {
    let case = |description, batch: HandcraftedBatch| {
        (description, batch.encode(), "any", vec![INVALID_RECORD])
    };
    let mut truncated = valid_batch().encode();
    truncated.truncate(40);
    let mut long = valid_batch().encode();
    long[8..12].copy_from_slice(&i32::MAX.to_be_bytes());
    let mut negative = valid_batch().encode();
    negative[8..12].copy_from_slice(&(-1_i32).to_be_bytes());
    let mut sum = valid_batch().encode();
    sum[17] ^= 1;
    vec![
        case(
            "S17 a count of 2^31 - 1 records",
            HandcraftedBatch {
                count: i32::MAX,
                ..valid_batch()
            },
        ),
        case(
            "S17 a count of 2^31 - 1 records with a matching offset delta",
            HandcraftedBatch {
                count: i32::MAX,
                last_offset_delta: i32::MAX - 1,
                ..valid_batch()
            },
        ),
        case(
            "S17 no records",
            HandcraftedBatch {
                count: 0,
                last_offset_delta: -1,
                payload: Vec::new(),
                ..valid_batch()
            },
        ),
        case(
            "S17 a negative count",
            HandcraftedBatch {
                count: -5,
                ..valid_batch()
            },
        ),
        case(
            "S17 a count lower than the number of records",
            HandcraftedBatch {
                count: 1,
                last_offset_delta: 0,
                ..valid_batch()
            },
        ),
        case(
            "S17 a last offset delta that is too large",
            HandcraftedBatch {
                last_offset_delta: 1_000_000,
                ..valid_batch()
            },
        ),
        case(
            "S17 a last offset delta that is negative",
            HandcraftedBatch {
                last_offset_delta: i32::MIN,
                ..valid_batch()
            },
        ),
        case(
            "S17 offset deltas that repeat",
            HandcraftedBatch::new(
                now_ms(),
                &[encode_record(0, None, None), encode_record(0, None, None)],
            ),
        ),
        case(
            "S19 a control batch",
            HandcraftedBatch {
                attributes: CONTROL_FLAG,
                ..valid_batch()
            },
        ),
        ("S18 a wrong checksum", sum, "any", vec![CORRUPT_MESSAGE]),
        (
            "S18 a truncated batch",
            truncated,
            "any",
            vec![INVALID_RECORD, CORRUPT_MESSAGE],
        ),
        (
            "S18 a batch with a declared length of 2 GiB",
            long,
            "any",
            vec![INVALID_RECORD, CORRUPT_MESSAGE],
        ),
        (
            "S18 a batch with a negative length",
            negative,
            "any",
            vec![INVALID_RECORD, CORRUPT_MESSAGE],
        ),
        (
            "S18 an unknown magic value",
            HandcraftedBatch {
                magic: 9,
                ..valid_batch()
            }
            .encode(),
            "any",
            vec![INVALID_RECORD, CORRUPT_MESSAGE],
        ),
        (
            "S19 a transactional batch without a producer",
            HandcraftedBatch {
                attributes: TRANSACTIONAL_FLAG,
                ..valid_batch()
            }
            .encode(),
            "any",
            vec![TRANSACTIONAL_ID_AUTHORIZATION_FAILED],
        ),
        (
            "S20 two batches",
            [valid_batch().encode(), valid_batch().encode()].concat(),
            "any",
            vec![INVALID_RECORD],
        ),
        (
            "an unknown codec",
            HandcraftedBatch {
                attributes: 7,
                ..valid_batch()
            }
            .encode(),
            "any",
            vec![
                UNSUPPORTED_COMPRESSION_TYPE,
                INVALID_RECORD,
                CORRUPT_MESSAGE,
            ],
        ),
    ]
}

fn invalid_record_cases() -> Vec<InvalidBatchCase> {
    let case = |description, batch: HandcraftedBatch| {
        (description, batch.encode(), "any", vec![INVALID_RECORD])
    };
    let number = |value: i64| {
        let mut out = Vec::new();
        write_varint(&mut out, value);
        out
    };
    // The start of a record, up to its headers: attributes, timestamp delta, offset delta, null key and null value.
    let to_headers = [0, 0, 0, 1, 1];
    let old = |time: i64| {
        HandcraftedBatch::new(time, &[encode_record(0, Some(b"k"), Some(b"v"))]).encode()
    };
    vec![
        case(
            "S23 2^31 - 1 headers",
            batch_with_raw_record(&[&to_headers[..], &number(i64::from(i32::MAX))].concat()),
        ),
        case(
            "S23 a negative header count",
            batch_with_raw_record(&[&to_headers[..], &number(-1)].concat()),
        ),
        case(
            "S23 a header with a null key",
            batch_with_raw_record(
                &[&to_headers[..], &number(1), &number(-1), &number(-1)].concat(),
            ),
        ),
        case(
            "S17 a key longer than its record",
            batch_with_raw_record(&[&[0, 0, 0][..], &number(1_000_000)].concat()),
        ),
        case(
            "S17 a value with a negative length",
            batch_with_raw_record(&[&[0, 0, 0, 1][..], &number(-7)].concat()),
        ),
        case(
            "S05 an unterminated varint",
            batch_with_raw_record(&[
                0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff,
            ]),
        ),
        case(
            "S17 a record longer than its batch",
            HandcraftedBatch::new(now_ms(), &[[&number(1_000_000)[..], &[0; 9]].concat()]),
        ),
        case(
            "S17 trailing bytes after the last record",
            HandcraftedBatch {
                payload: [valid_batch().payload, vec![0; 9]].concat(),
                ..valid_batch()
            },
        ),
        (
            "S21 a timestamp in the far future",
            old(now_ms() + THOUSAND_YEARS_MS),
            "any",
            vec![INVALID_TIMESTAMP],
        ),
        (
            "S21 the maximum timestamp",
            old(i64::MAX),
            "any",
            vec![INVALID_TIMESTAMP],
        ),
        (
            "S21 a timestamp older than message.timestamp.before.max.ms allows",
            old(5),
            "recent",
            vec![INVALID_TIMESTAMP],
        ),
        (
            "S22 no key in a compacted topic",
            HandcraftedBatch::new(now_ms(), &[encode_record(0, None, Some(b"v"))]).encode(),
            "compacted",
            vec![INVALID_RECORD],
        ),
    ]
}

pub(in super::super) fn invalid_batches(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let target = NodeUnderAttack::start(context, context.launch_config()?)?;
    let mut stream = connect(&target.node.address)?;
    create_topic(&mut stream, "any", &[])?;
    create_topic(
        &mut stream,
        "recent",
        &[("message.timestamp.before.max.ms", "60000")],
    )?;
    create_topic(&mut stream, "compacted", &[("cleanup.policy", "compact")])?;
    for (description, bytes, topic, expected) in invalid_header_cases()
        .into_iter()
        .chain(invalid_record_cases())
    {
        let before = list_offset(&mut stream, topic, -1)?;
        let (error, _) = produce(&mut stream, topic, ACKS_ALL, &bytes).context(description)?;
        ensure(expected.contains(&error), || {
            format!("{description}: error {error}, expected one of {expected:?}")
        })?;
        let after = list_offset(&mut stream, topic, -1)?;
        ensure(before == after, || {
            format!("{description}: the log end offset changed from {before:?} to {after:?}")
        })?;
    }
    // The node must accept a valid batch, and also a batch whose only flaw is a wrong max timestamp, which is harmless.
    for (description, batch) in [
        ("a valid batch", valid_batch()),
        (
            "a wrong max timestamp",
            HandcraftedBatch {
                max_timestamp: 5,
                ..valid_batch()
            },
        ),
    ] {
        let (error, _) =
            produce(&mut stream, "any", ACKS_ALL, &batch.encode()).context(description)?;
        ensure(error == 0, || format!("{description}: error {error}"))?;
    }
    target.finish(context, "invalid batches", MAX_RSS_GROWTH_KIB)
}
