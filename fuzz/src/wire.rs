//! Fuzz targets for protocol frames and messages.

use crate::heap::with_heap_limit;
use crate::input::FuzzInput;
use codec_table::{CODECS, Codec};
use protocol::ApiKey;
use protocol::frame::decode_request_header;
use protocol::wire::Reader;

/// Fuzzes a request frame without its size prefix: the header, then the body for that API.
pub fn fuzz_frame(data: &[u8]) {
    let mut reader = Reader::new(data);
    let Ok(header) = with_heap_limit(data.len(), 0, || decode_request_header(&mut reader)) else {
        return;
    };
    // The codec table has only Kafka's messages. The `requests` target covers Thalweg's own.
    if ApiKey::from_code(header.key).is_some_and(ApiKey::is_extension) {
        return;
    }
    let name = ApiKey::from_code(header.key).map_or("", ApiKey::name);
    let codec = CODECS
        .iter()
        .find(|codec| codec.name.strip_suffix("Request") == Some(name));
    check_round_trip(
        codec.expect("every API should have a request codec"),
        header.version,
        reader.rest(),
    );
}

/// Fuzzes any message in any version. The first two input bytes select the message type, the third selects the version
/// to decode, and the fourth selects a version to re-encode the message in.
pub fn fuzz_message(data: &[u8]) {
    let mut take = FuzzInput(data);
    let codec = &CODECS[take.read_u16() % CODECS.len()];
    let span = i32::from(codec.max_version - codec.min_version) + 1;
    let mut version = || codec.min_version + (i32::from(take.read_u8()) % span) as i16;
    let (version, other) = (version(), version());
    check_round_trip(codec, version, take.0);
    // Re-encoding in another version may fail because that version lacks a field. The failure must be an error, not a
    // panic.
    if let Ok(Ok(written)) = with_heap_limit(take.0.len(), 0, || {
        (codec.transcode)(take.0, version, other)
    }) {
        check_round_trip(codec, other, &written);
    }
}

/// Checks that a body that decodes can also be encoded, and that decoding and encoding the result again gives the same
/// bytes. `codec.round_trip` also asserts that the computed size matches the number of bytes written.
fn check_round_trip(codec: &Codec, version: i16, body: &[u8]) {
    let Ok(written) = with_heap_limit(body.len(), 0, || (codec.round_trip)(body, version)) else {
        return;
    };
    let again = (codec.round_trip)(&written, version);
    assert_eq!(again.as_ref(), Ok(&written), "{} v{version}", codec.name);
}
