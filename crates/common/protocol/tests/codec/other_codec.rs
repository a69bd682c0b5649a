//! Differential tests against the `kafka-protocol` crate, an independent codec generated from Kafka's schemas. Whatever
//! that crate encodes must round-trip through Thalweg's codec unchanged. The inputs are Kafka's test vectors, plus
//! mutations of those vectors to cover more values.

use super::kafka_vectors::{TestVector, codec_for_message, load_vectors};
use bytes::{Bytes, BytesMut};
use codec_table::Codec;
use kafka_protocol::messages::{ApiKey as TheirKey, RequestKind, ResponseKind};
use std::collections::BTreeSet;
use thalweg_protocol::ApiKey;
use types::SeededRng;

/// Mutations tried for each vector and version.
const MUTATIONS_PER_VECTOR: usize = 24;

/// Ways in which the `kafka-protocol` crate deviates from Kafka 4.4, whose message classes generated the test vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CodecDeviation {
    /// The `kafka-protocol` crate supports this version for the response and lists it in its API table, but rejects it
    /// for the request. This happens when Kafka marks a request's latest version as unstable.
    RejectsRequestVersion,
    /// The codecs interpret the byte that precedes a nullable struct differently. The `kafka-protocol` crate treats the
    /// struct as null unless this presence byte is 1. Kafka and Thalweg treat it as null only if the byte is negative.
    StrictPresenceByte,
}

/// The known deviations of the `kafka-protocol` crate from Kafka, by message and version.
/// [`listed_deviations_of_kafka_protocol_crate_still_exist`] verifies this list.
#[rustfmt::skip]
const KNOWN_DEVIATIONS: &[(&str, i16, CodecDeviation)] = &[
    ("InitProducerIdRequest", 6, CodecDeviation::RejectsRequestVersion), // KIP-939: prepared transactions
    ("DescribeTopicPartitionsRequest", 0, CodecDeviation::StrictPresenceByte),
    ("DescribeTopicPartitionsResponse", 0, CodecDeviation::StrictPresenceByte),
    ("ConsumerGroupHeartbeatResponse", 0, CodecDeviation::StrictPresenceByte),
    ("ConsumerGroupHeartbeatResponse", 1, CodecDeviation::StrictPresenceByte),
    ("ShareGroupHeartbeatResponse", 1, CodecDeviation::StrictPresenceByte),
];

fn known_deviation(message: &str, version: i16) -> Option<CodecDeviation> {
    KNOWN_DEVIATIONS
        .iter()
        .find(|known| (known.0, known.1) == (message, version))
        .map(|known| known.2)
}

/// Returns the message's API key and whether it is a request. Returns `None` unless both Thalweg and the
/// `kafka-protocol` crate support this version of the message.
fn api_supported_by_both(message: &str, version: i16) -> Option<(TheirKey, bool)> {
    let (api, is_request) = match message.strip_suffix("Request") {
        Some(api) => (api, true),
        None => (message.strip_suffix("Response")?, false),
    };
    let key = (0..1_000)
        .filter_map(ApiKey::from_code)
        .find(|key| key.name() == api)?;
    let theirs = TheirKey::try_from(key.code()).ok()?;
    let versions = theirs.valid_versions();
    (versions.min..=versions.max)
        .contains(&version)
        .then_some((theirs, is_request))
}

/// Decodes and re-encodes `bytes` with the `kafka-protocol` crate.
fn other_codec_round_trip(
    api: (TheirKey, bool),
    bytes: &[u8],
    version: i16,
) -> Result<Vec<u8>, String> {
    let (mut read, mut written) = (Bytes::copy_from_slice(bytes), BytesMut::new());
    let done = match api {
        (key, true) => RequestKind::decode(key, &mut read, version)
            .and_then(|r| r.encode(&mut written, version)),
        (key, false) => ResponseKind::decode(key, &mut read, version)
            .and_then(|r| r.encode(&mut written, version)),
    };
    done.map_err(|error| error.to_string())?;
    if read.is_empty() {
        Ok(written.to_vec())
    } else {
        Err(format!("{} bytes left", read.len()))
    }
}

/// Runs `check` on the test vectors of every message version that both Thalweg and the `kafka-protocol` crate support.
fn check_shared_vectors(
    mut check: impl FnMut(&TestVector, i16, &Codec, (TheirKey, bool)) -> Result<(), String>,
) {
    let mut mismatches = Vec::new();
    let mut seen = BTreeSet::new();
    for vector in load_vectors()
        .0
        .iter()
        .filter(|vector| !vector.rejected_by_kafka)
    {
        for version in vector.versions.clone() {
            let Some(api) = api_supported_by_both(vector.message, version) else {
                continue;
            };
            seen.insert((vector.message, version));
            if let Err(reason) = check(vector, version, codec_for_message(vector.message), api) {
                mismatches.push(format!(
                    "{} v{version} {}: {reason}",
                    vector.message, vector.kind
                ));
            }
        }
    }
    assert!(
        mismatches.is_empty(),
        "{} mismatches:\n{}",
        mismatches.len(),
        mismatches.join("\n")
    );
    assert!(
        seen.len() > 500,
        "only {} message versions are supported by both codecs",
        seen.len()
    );
}

#[test]
fn bytes_encoded_by_kafka_protocol_crate_round_trip_unchanged() {
    check_shared_vectors(|vector, version, codec, api| {
        if known_deviation(vector.message, version) == Some(CodecDeviation::RejectsRequestVersion) {
            return Ok(());
        }
        let written = other_codec_round_trip(api, &vector.bytes, version)?;
        match (codec.round_trip)(&written, version) {
            Ok(ours) if ours == written => Ok(()),
            ours => Err(format!(
                "the other codec writes {written:02x?}, ours writes {ours:02x?}"
            )),
        }
    });
}

#[test]
fn encoding_of_mutated_messages_matches_kafka_protocol_crate() {
    let mut rng = SeededRng::new(18);
    let mut compared = 0;
    check_shared_vectors(|vector, version, codec, api| {
        let known = known_deviation(vector.message, version);
        if known == Some(CodecDeviation::RejectsRequestVersion) {
            return Ok(());
        }
        for _ in 0..MUTATIONS_PER_VECTOR {
            let mut bytes = vector.bytes.clone();
            for _ in 0..=rng.below(3) {
                let at = rng.below(bytes.len().max(1) as u64) as usize;
                bytes[at..]
                    .iter_mut()
                    .take(1)
                    .for_each(|byte| *byte = rng.next_u64() as u8);
            }
            // The `kafka-protocol` crate does not validate lengths, so pass it only input that Thalweg's codec accepts.
            if (codec.describe)(&bytes, version).is_err() {
                continue;
            }
            let ours = (codec.round_trip)(&bytes, version).unwrap();
            if known == Some(CodecDeviation::StrictPresenceByte) {
                // The two codecs disagree on some values of the byte that marks a nullable struct as present. Avoid
                // those values by using Thalweg's re-encoded bytes as the input, because re-encoding normalizes that
                // byte.
                bytes.clone_from(&ours);
            }
            let written = other_codec_round_trip(api, &bytes, version)
                .map_err(|reason| format!("{reason}: {bytes:02x?}"))?;
            if ours != written {
                return Err(format!(
                    "{bytes:02x?}: the other codec writes {written:02x?}, ours writes {ours:02x?}"
                ));
            }
            compared += 1;
        }
        Ok(())
    });
    assert!(
        compared > 10_000,
        "only {compared} mutations were valid messages"
    );
}

#[test]
fn listed_deviations_of_kafka_protocol_crate_still_exist() {
    for &(message, version, differs) in KNOWN_DEVIATIONS {
        let codec = codec_for_message(message);
        let api = api_supported_by_both(message, version)
            .unwrap_or_else(|| panic!("{message} v{version} is not supported by both codecs"));
        let vectors = load_vectors().0;
        let mut filled = vectors.iter().filter(|one| {
            !one.rejected_by_kafka && one.message == message && one.versions.contains(&version)
        });
        let is_fixed = match differs {
            CodecDeviation::RejectsRequestVersion => {
                filled.any(|one| other_codec_round_trip(api, &one.bytes, version).is_ok())
            }
            CodecDeviation::StrictPresenceByte => !filled.any(|one| {
                // Find the byte that marks a nullable struct as present, by changing each byte whose value is 1 to 2,
                // one at a time. Changing that marker makes no difference to Thalweg's codec, but makes the
                // `kafka-protocol` crate decode the message differently.
                let changed = (0..one.bytes.len())
                    .filter(|&at| one.bytes[at] == 1)
                    .map(|at| {
                        let mut bytes = one.bytes.clone();
                        bytes[at] = 2;
                        bytes
                    });
                changed
                    .filter(|bytes| {
                        (codec.round_trip)(bytes, version).is_ok_and(|ours| ours == one.bytes)
                    })
                    .any(|bytes| {
                        other_codec_round_trip(api, &bytes, version).ok().as_ref()
                            != Some(&one.bytes)
                    })
            }),
        };
        assert!(
            !is_fixed,
            "{message} v{version}: the deviation {differs:?} no longer exists"
        );
    }
}

#[test]
fn header_versions_match_kafka_protocol_crate() {
    let mut compared = 0;
    for theirs in (0..1_000).filter_map(|code| TheirKey::try_from(code).ok()) {
        let ours = ApiKey::from_code(theirs as i16)
            .unwrap_or_else(|| panic!("API {theirs:?} is missing from this codec"));
        let versions = theirs.valid_versions();
        for version in versions.min..=versions.max {
            assert_eq!(
                ours.request_header_version(version),
                theirs.request_header_version(version),
                "{theirs:?} v{version}"
            );
            assert_eq!(
                ours.response_header_version(version),
                theirs.response_header_version(version),
                "{theirs:?} v{version}"
            );
            compared += 1;
        }
    }
    assert!(
        compared > 250,
        "only {compared} versions are supported by both codecs"
    );
}
