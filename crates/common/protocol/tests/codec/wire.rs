//! Tests of the primitive types: the input that they reject, and how much memory decoding may allocate.

use codec_table::CODECS;
use thalweg_protocol::messages::fetch_response::{
    FetchResponse, FetchableTopicResponse, PartitionData,
};
use thalweg_protocol::messages::metadata_request::MetadataRequest;
use thalweg_protocol::messages::partition_change_record::PartitionChangeRecord;
use thalweg_protocol::wire::{Decode, Encode};
use thalweg_protocol::wire::{
    DecodeError, LengthSink, MAX_ARRAY_ELEMENTS, MAX_TAGGED_FIELDS, Reader, Records, Sink,
    UnknownTags, Writer,
};
use types::{SeededRng, Uuid};

/// Returns `head` followed by `tail` copies of the byte `fill`.
fn padded_request(head: &[u8], fill: u8, tail: usize) -> Vec<u8> {
    let mut bytes = head.to_vec();
    bytes.resize(head.len() + tail, fill);
    bytes
}

/// Covers attack S04 of `docs/internals/attacks.md`.
#[test]
fn lengths_beyond_frame_are_rejected_before_allocation() {
    let huge = i32::MAX.to_be_bytes();
    assert_eq!(
        Reader::new(&huge).array(false, |r| r.i8()),
        Err(DecodeError::TooManyElements(i32::MAX as usize))
    );
    assert!(matches!(
        Reader::new(&huge).bytes(false),
        Err(DecodeError::Truncated { .. })
    ));
    assert!(matches!(
        Reader::new(&[0x7f, 0xff]).string(false),
        Err(DecodeError::Truncated { .. })
    ));
    let million = (MAX_ARRAY_ELEMENTS as i32).to_be_bytes();
    assert_eq!(
        Reader::new(&million).array(false, |r| r.i64()),
        Err(DecodeError::AllocationLimit)
    );
}

/// Covers attack S07 of `docs/internals/attacks.md`.
#[test]
fn allocation_budget_per_byte_drops_from_16_to_4_after_first_mib() {
    let element = |r: &mut Reader<'_>| r.i8().map(|_| [0_u8; 24]);
    let frame = |count: usize, further: usize| {
        padded_request(&(count as i32).to_be_bytes(), 0, count + further)
    };
    // Each element takes one byte on the wire but 24 bytes in memory. Decoding therefore exceeds the allocation budget,
    // unless the frame is padded with enough extra bytes to raise the budget.
    assert_eq!(
        Reader::new(&frame(900_000, 0)).array(false, element),
        Err(DecodeError::AllocationLimit)
    );
    assert!(
        Reader::new(&frame(900_000, 2 << 20))
            .array(false, element)
            .is_ok()
    );
    assert_eq!(
        Reader::new(&frame(1_000_000, 1 << 20)).array(false, element),
        Err(DecodeError::AllocationLimit)
    );
    assert!(
        Reader::new(&frame(1_000_000, 2 << 20))
            .array(false, element)
            .is_ok()
    );
}

/// Covers attack S04 of `docs/internals/attacks.md`.
#[test]
fn array_length_beyond_remaining_bytes_is_rejected_early() {
    let mut read = 0;
    let result = Reader::new(&[0, 0, 0, 5, 1, 2, 3, 4]).array(false, |r| {
        read += 1;
        r.i8()
    });
    assert_eq!(
        (result, read),
        (
            Err(DecodeError::Truncated {
                needed_bytes: 5,
                remaining_bytes: 4
            }),
            0
        )
    );
}

/// Covers attack S04 of `docs/internals/attacks.md`.
#[test]
fn compact_string_has_same_length_limit_as_plain_string() {
    let text = |len: usize| {
        let mut writer = Writer::default();
        writer.uvarint(len as u32 + 1);
        padded_request(&writer.buf, b'x', len)
    };
    assert_eq!(
        Reader::new(&text(0x7fff))
            .string(true)
            .map(|text| text.len()),
        Ok(0x7fff)
    );
    assert_eq!(
        Reader::new(&text(0x8000)).string(true),
        Err(DecodeError::InvalidLength(0x8000))
    );
}

/// Covers attack S04 of `docs/internals/attacks.md`.
#[test]
fn unexpected_null_and_negative_lengths_are_rejected() {
    assert_eq!(
        Reader::new(&[0xff, 0xff]).string(false),
        Err(DecodeError::InvalidLength(-1))
    );
    assert_eq!(
        Reader::new(&[0xff, 0xfe]).nullable_string(false),
        Err(DecodeError::InvalidLength(-2))
    );
    assert_eq!(
        Reader::new(&[0xff; 4]).array(false, |r| r.i8()),
        Err(DecodeError::InvalidLength(-1))
    );
    assert_eq!(
        Reader::new(&[0xff, 0xff, 0xff, 0xfe]).nullable_bytes(false),
        Err(DecodeError::InvalidLength(-2))
    );
    assert_eq!(
        Reader::new(&[0]).string(true),
        Err(DecodeError::InvalidLength(-1))
    );
    assert_eq!(Reader::new(&[0]).nullable_string(true), Ok(None));
}

/// Covers attack S05 of `docs/internals/attacks.md`.
#[test]
fn overlong_varints_are_rejected() {
    assert_eq!(
        Reader::new(&[0xff, 0xff, 0xff, 0xff, 0x0f]).uvarint(),
        Ok(u32::MAX)
    );
    assert_eq!(
        Reader::new(&[0xff, 0xff, 0xff, 0xff, 0x1f]).uvarint(),
        Err(DecodeError::InvalidVarint)
    );
    assert_eq!(
        Reader::new(&[0x80; 10]).uvarint(),
        Err(DecodeError::InvalidVarint)
    );
    assert!(matches!(
        Reader::new(&[0x80]).uvarint(),
        Err(DecodeError::Truncated { .. })
    ));
}

fn decode_tags(bytes: &[u8]) -> Result<UnknownTags, DecodeError> {
    let mut unknown = UnknownTags::default();
    Reader::new(bytes).tagged(&mut unknown, |_, _| Ok(false))?;
    Ok(unknown)
}

/// Covers attack S06 of `docs/internals/attacks.md`.
#[test]
fn tagged_fields_with_invalid_count_order_or_size_are_rejected() {
    assert_eq!(
        decode_tags(&[2, 1, 1, 7, 3, 0])
            .unwrap()
            .iter()
            .collect::<Vec<_>>(),
        [(1, &[7_u8][..]), (3, &[])]
    );
    assert_eq!(
        decode_tags(&[2, 3, 0, 3, 0]),
        Err(DecodeError::UnorderedTag(3))
    );
    assert_eq!(
        decode_tags(&[2, 3, 0, 1, 0]),
        Err(DecodeError::UnorderedTag(1))
    );
    let mut flood = Writer::default();
    flood.uvarint(MAX_TAGGED_FIELDS + 1);
    assert_eq!(
        decode_tags(&flood.buf),
        Err(DecodeError::TooManyTags(MAX_TAGGED_FIELDS + 1))
    );
    assert!(matches!(
        decode_tags(&[1, 0, 5, 1]),
        Err(DecodeError::Truncated { .. })
    ));
    let mut reader = Reader::new(&[1, 0, 2, 9, 9]);
    let longer_than_its_value =
        reader.tagged(&mut UnknownTags::default(), |r, _| r.i8().map(|_| true));
    assert_eq!(longer_than_its_value, Err(DecodeError::TrailingBytes(1)));
}

/// Covers attacks S07, S08 of `docs/internals/attacks.md`.
#[test]
fn array_of_many_tiny_elements_exceeds_allocation_budget() {
    // An empty topic name takes one byte on the wire, so a million of them would make the decoder allocate 48 MB for 1
    // MB of input.
    let bytes = padded_request(&[0xc0, 0x84, 0x3d], 1, 1 << 20);
    assert_eq!(
        MetadataRequest::decode(&mut Reader::new(&bytes), 9),
        Err(DecodeError::AllocationLimit)
    );
}

/// Covers attack S05 of `docs/internals/attacks.md`.
#[test]
fn tiny_request_that_declares_huge_array_is_rejected() {
    let bytes = [0xff, 0xff, 0xff, 0xff, 0x07, 0, 0, 0];
    assert!(MetadataRequest::decode(&mut Reader::new(&bytes), 9).is_err());
}

#[test]
fn records_sent_from_file_count_toward_encoded_length() {
    let partition = PartitionData {
        records: Records::FileRegionLen(1_000),
        ..PartitionData::default()
    };
    let topic = FetchableTopicResponse {
        partitions: vec![partition],
        ..FetchableTopicResponse::default()
    };
    let response = FetchResponse {
        responses: vec![topic],
        ..FetchResponse::default()
    };
    for version in [4, 11, 12, 18] {
        let mut writer = Writer::default();
        response.encode(&mut writer, version).unwrap();
        assert_eq!(writer.splices.len(), 1);
        assert_eq!(writer.splices[0].len, 1_000);
        assert_eq!(writer.wire_len(), response.encoded_len(version).unwrap());
        assert_eq!(writer.wire_len(), writer.buf.len() + 1_000);
    }
}

#[test]
fn counted_length_matches_written_length() {
    for value in [0, 1, 127, 128, 16_383, 16_384, u32::MAX] {
        let (mut counted, mut written) = (LengthSink::default(), Writer::default());
        counted.uvarint(value);
        written.uvarint(value);
        assert_eq!(counted.len(), written.buf.len());
        assert_eq!(Reader::new(&written.buf).uvarint(), Ok(value));
    }
}

/// Regression test for a bug found by fuzzing. PartitionChangeRecord has tag 8 since version 1, but tags 6 and 7 only
/// since version 2. In version 1, unknown tags 6 and 7 must therefore be written before the known tag 8.
#[test]
fn unknown_tags_are_written_in_tag_order() {
    for (version, tag) in [(1, 6), (1, 7), (1, 9), (1, 100), (0, 6), (0, 8), (0, 9)] {
        let record = PartitionChangeRecord {
            leader: 3,
            directories: (version == 1).then(|| vec![Uuid::ZERO]),
            unknown_tags: UnknownTags::single(tag, vec![1, 2]),
            ..PartitionChangeRecord::default()
        };
        let mut writer = Writer::default();
        record
            .encode(&mut writer, version)
            .expect("every field should be valid in this version");
        let bytes = writer.buf;
        let again = PartitionChangeRecord::decode(&mut Reader::new(&bytes), version);
        assert_eq!(again, Ok(record), "tag {tag} in version {version}");
    }
}

/// For every message and version, decoding random bytes must not panic. If the bytes decode, the result must re-encode
/// to bytes that round-trip unchanged.
#[test]
fn random_bytes_round_trip_or_fail_for_every_message() {
    let mut rng = SeededRng::new(4);
    let mut decoded = 0;
    for codec in CODECS {
        for version in codec.min_version..=codec.max_version {
            for round in 0..40_u64 {
                let len = rng.below(400) as usize;
                // Use mostly small byte values, because they decode as short lengths, which lets the decoder get past
                // the first array.
                let spread = [1, 2, 3, 5, 256][(round % 5) as usize];
                let mut bytes: Vec<u8> = (0..len).map(|_| rng.below(spread) as u8).collect();
                bytes.resize(len + 3_000, if round % 2 == 0 { 0 } else { 1 });
                let Ok(first) = (codec.round_trip)(&bytes, version) else {
                    continue;
                };
                let second = (codec.round_trip)(&first, version);
                assert_eq!(second.as_ref(), Ok(&first), "{} v{version}", codec.name);
                decoded += 1;
            }
        }
        for version in [codec.min_version - 1, codec.max_version + 1] {
            assert_eq!(
                (codec.round_trip)(&[0; 64], version),
                Err(DecodeError::UnsupportedVersion(version)),
                "{}",
                codec.name
            );
        }
    }
    assert!(
        decoded > 5_000,
        "only {decoded} messages decoded: the bytes are too random to prove anything"
    );
}

#[test]
fn has_error_finds_top_level_and_nested_errors() {
    use thalweg_protocol::messages::describe_configs_response::{
        DescribeConfigsResponse, DescribeConfigsResult,
    };
    use thalweg_protocol::wire::Response;
    let partition = |error_code| PartitionData {
        error_code,
        ..PartitionData::default()
    };
    let response = |top_level, of_partition| FetchResponse {
        error_code: top_level,
        responses: vec![FetchableTopicResponse {
            partitions: vec![partition(0), partition(of_partition)],
            ..FetchableTopicResponse::default()
        }],
        ..FetchResponse::default()
    };
    assert!(!response(0, 0).has_error());
    assert!(response(70, 0).has_error() && response(0, 3).has_error());
    let of_result = |error_code| DescribeConfigsResponse {
        results: vec![DescribeConfigsResult {
            error_code,
            ..DescribeConfigsResult::default()
        }],
        ..DescribeConfigsResponse::default()
    };
    assert!(of_result(40).has_error() && !of_result(0).has_error());
}

#[test]
fn error_response_uses_top_level_field_if_version_has_one() {
    use thalweg_protocol::messages::delete_topics_request::{
        DeleteTopicState, DeleteTopicsRequest,
    };
    use thalweg_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
    use thalweg_protocol::wire::Request;
    let error = types::ApiError::new(types::ErrorCode::RequestTimedOut, "too late");
    let code = error.code.code();
    let partition = FetchPartition {
        partition: 3,
        ..FetchPartition::default()
    };
    let topic = FetchTopic {
        topic: "t".into(),
        partitions: vec![partition],
        ..FetchTopic::default()
    };
    let fetch = FetchRequest {
        topics: vec![topic],
        ..FetchRequest::default()
    };
    let (older, newer) = (
        fetch.error_response(6, &error),
        fetch.error_response(7, &error),
    );
    let partition_response = &older.responses[0].partitions[0];
    assert_eq!(
        (
            older.error_code,
            &*older.responses[0].topic,
            partition_response.partition_index,
            partition_response.error_code
        ),
        (0, "t", 3, code)
    );
    assert_eq!((newer.error_code, newer.responses.len()), (code, 0));
    let by_name = DeleteTopicsRequest {
        topic_names: vec!["a".into()],
        ..DeleteTopicsRequest::default()
    };
    let state = DeleteTopicState {
        topic_id: types::Uuid(7),
        ..DeleteTopicState::default()
    };
    let by_id = DeleteTopicsRequest {
        topics: vec![state],
        ..DeleteTopicsRequest::default()
    };
    let (by_name, by_id) = (
        by_name.error_response(5, &error),
        by_id.error_response(6, &error),
    );
    assert_eq!(
        (
            by_name.responses[0].name.as_deref(),
            by_name.responses[0].error_code
        ),
        (Some("a"), code)
    );
    assert_eq!(
        (
            by_id.responses[0].topic_id,
            by_id.responses[0].error_message.as_deref()
        ),
        (types::Uuid(7), Some("too late"))
    );
}
