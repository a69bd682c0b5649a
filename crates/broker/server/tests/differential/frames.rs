//! Malformed request bodies, sent to every version of every API: empty, all zeros, negative and huge lengths, one byte
//! too short, one byte too long, and nonexistent versions.
//!
//! The meaning of such a body varies by API and version. The tests check only that Thalweg and Kafka respond the same
//! way.

use crate::canonicalize::canonical_line;
use crate::connection::{RequestOutcome, build_request_frame};
use crate::script::RequestScript;
use codec_table::{CODECS, Codec};
use protocol::ApiKey;
use protocol::frame::decode_response_header;
use protocol::wire::Reader;

/// The size of the malformed request bodies, about that of a small request. The length is odd so that no decoder
/// consumes the body exactly.
const BODY_BYTES: usize = 61;

/// Sends bodies that a broker cannot decode, or that decode to a request it must reject.
pub(crate) fn malformed_frame_steps(script: &mut RequestScript) {
    for (key, versions) in thalweg_server::supported_apis()
        .into_iter()
        .filter(|(key, _)| !crate::UNRECORDED_APIS.contains(key))
    {
        for version in versions.clone() {
            let bodies = malformed_bodies()
                .into_iter()
                .chain(zero_body_variants(key, version));
            for (label, body) in bodies.filter(|(label, _)| !is_skipped(key, version, label)) {
                raw_frame_step(script, key, version, label, &body);
            }
        }
        // ApiVersions gets a response in any version (KIP-511), which `cluster.rs` tests.
        if key != ApiKey::ApiVersions {
            raw_frame_step(script, key, versions.end() + 1, "version-above", &[]);
            if *versions.start() > 0 {
                raw_frame_step(script, key, versions.start() - 1, "version-below", &[]);
            }
        }
    }
}

fn malformed_bodies() -> Vec<(&'static str, Vec<u8>)> {
    vec![
        ("no-body", Vec::new()),
        ("negative-lengths", vec![0xFF; BODY_BYTES]),
        ("giant-lengths", vec![0x7F; BODY_BYTES]),
    ]
}

/// Returns three request bodies: one in which every field is zero, null or empty, the same body one byte too short, and
/// the same body one byte too long.
fn zero_body_variants(key: ApiKey, version: i16) -> Vec<(&'static str, Vec<u8>)> {
    let Some(zeroes) = zero_body(key, version) else {
        assert!(
            APIS_WITHOUT_ZERO_BODY.contains(&key),
            "{} v{version} has no all-zero body",
            key.name()
        );
        return Vec::new();
    };
    let truncated = zeroes[..zeroes.len().saturating_sub(1)].to_vec();
    let trailing = [&zeroes[..], &[0]].concat();
    vec![
        ("cut", truncated),
        ("zeroes", zeroes),
        ("trailing-byte", trailing),
    ]
}

/// APIs for which no all-zero request body can be built, because even their first version has more than one
/// non-nullable field.
const APIS_WITHOUT_ZERO_BODY: [ApiKey; 4] = [
    ApiKey::ConsumerGroupHeartbeat,
    ApiKey::DescribeTopicPartitions,
    ApiKey::StreamsGroupHeartbeat,
    ApiKey::StreamsGroupTopologyDescriptionUpdate,
];

/// Builds a request body in which every field is zero, null or empty. If all-zero bytes are invalid in this version
/// because its arrays are non-nullable, transcodes the body from an older version. If that fails too, sets up to three
/// consecutive bytes to 1, which encodes an empty compact array.
fn zero_body(key: ApiKey, version: i16) -> Option<Vec<u8>> {
    let codec = find_codec(key, "Request");
    let older = (codec.min_version..=version).rev();
    let mut zeroes = older.filter_map(|older| {
        (codec.transcode)(&[0; BODY_BYTES], older, version)
            .ok()?
            .ok()
    });
    let with_lengths = |at: usize, count: usize| {
        let mut empty = [0; BODY_BYTES];
        empty.get_mut(at..at + count)?.fill(1);
        (codec.round_trip)(&empty, version).ok()
    };
    zeroes.next().or_else(|| {
        (1..=3).find_map(|count| (0..BODY_BYTES).find_map(|at| with_lengths(at, count)))
    })
}

/// Returns whether to skip a malformed request because Kafka's response to it cannot be compared. There are two main
/// cases:
/// - Kafka stops serving the connection after a Produce with `acks=0` and no records.
/// - Some bodies decode to a request that lists everything, and the result varies between runs (for example, log sizes,
///   or groups that still have a member).
fn is_skipped(key: ApiKey, version: i16, label: &str) -> bool {
    match key {
        ApiKey::Produce => ["zeroes", "trailing-byte"].contains(&label),
        ApiKey::ListGroups if version < 3 => true,
        // With a timeout of zero or less, Kafka's ElectLeaders response depends on thread timing.
        ApiKey::DescribeLogDirs | ApiKey::ListGroups | ApiKey::ElectLeaders => {
            ["negative-lengths", "zeroes", "trailing-byte"].contains(&label)
        }
        // These versions respond with the list of all supported APIs, which differs between Thalweg and Kafka.
        // `cluster.rs` compares the APIs that both support.
        ApiKey::ApiVersions => version < 3,
        _ => false,
    }
}

fn find_codec(key: ApiKey, end: &str) -> &'static Codec {
    let codec = CODECS
        .iter()
        .find(|codec| codec.name.strip_suffix(end) == Some(key.name()));
    codec.expect("every API should have a request and a response codec")
}

fn raw_frame_step(script: &mut RequestScript, key: ApiKey, version: i16, label: &str, body: &[u8]) {
    script
        .connection
        .send_frame(&build_request_frame(key, version, body));
    let line = match script.connection.receive() {
        RequestOutcome::Frame(frame) => {
            let mut reader = Reader::new(&frame);
            decode_response_header(&mut reader, key, version)
                .expect("the response header should decode");
            let debug = (find_codec(key, "Response").describe)(reader.rest(), version)
                .expect("the response should decode in this version");
            canonical_line(&debug, version)
        }
        RequestOutcome::Closed => "closed".to_owned(),
        RequestOutcome::TimedOut => "silent".to_owned(),
        RequestOutcome::Unencodable => unreachable!("raw frames are not encoded"),
    };
    script
        .lines
        .push((format!("{}.frame.{label}", key.name()), version, line));
}
