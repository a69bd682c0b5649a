//! Tests against bytes written by Kafka 4.4.0's own message classes for every message and version. See
//! `vectors/README.md`.

use super::values::{canonicalize, fnv1a};
use codec_table::{CODECS, Codec};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use thalweg_protocol::metadata_record::MetadataRecord;
use thalweg_protocol::wire::{EncodeError, Sink, Writer};

/// The contents of the vector files.
const VECTOR_FILES: &[&str] = &[
    include_str!("../../vectors/requests.txt"),
    include_str!("../../vectors/responses.txt"),
    include_str!("../../vectors/metadata.txt"),
    include_str!("../../vectors/log.txt"),
];
/// The expected field values for the newest version of each message. They are the values that Kafka decodes from the
/// test vector in which every field is set.
const EXPECTED_FIELD_VALUES: &str = include_str!("../../vectors/values.txt");

/// A test vector: the bytes that Kafka writes for one message, along with the range of versions in which it writes
/// those same bytes.
pub(super) struct TestVector {
    pub(super) message: &'static str,
    /// The kind of test vector: `default`, `filled`, `nulls` or `older` (see `vectors/README.md`).
    pub(super) kind: &'static str,
    pub(super) versions: RangeInclusive<i16>,
    /// The encoded message, or empty if the message cannot be encoded in `versions`.
    pub(super) bytes: Vec<u8>,
    /// Whether Kafka refuses to write the message in these versions.
    pub(super) rejected_by_kafka: bool,
    /// The FNV-1a hash of the field values that Kafka decodes from `bytes`, in canonical text form.
    values: u64,
}

fn parse_version_range(text: &str) -> RangeInclusive<i16> {
    let (low, high) = text
        .split_once('-')
        .expect("the range should have the form LOW-HIGH");
    let version = |text: &str| text.parse().expect("the version should be a number");
    version(low)..=version(high)
}

fn unhex(text: &str) -> Vec<u8> {
    let digits = if matches!(text, "-" | "refused") {
        ""
    } else {
        text
    };
    (0..digits.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&digits[at..at + 2], 16).expect("hex"))
        .collect()
}

/// Returns all vectors, and Kafka's version range for each message.
pub(super) fn load_vectors() -> (Vec<TestVector>, BTreeMap<&'static str, RangeInclusive<i16>>) {
    let (mut vectors, mut versions, mut message) = (Vec::new(), BTreeMap::new(), "");
    for line in VECTOR_FILES.iter().flat_map(|file| file.lines()) {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            [name, kafka] => {
                message = name;
                versions.insert(name, parse_version_range(kafka));
            }
            [kind, from_to, bytes, values] => vectors.push(TestVector {
                message,
                kind,
                versions: parse_version_range(from_to),
                bytes: unhex(bytes),
                rejected_by_kafka: bytes == "refused",
                values: u64::from_str_radix(values, 16).expect("the hash should be hexadecimal"),
            }),
            _ => panic!("{message}: invalid vector line: {line}"),
        }
    }
    (vectors, versions)
}

pub(super) fn codec_for_message(name: &str) -> &'static Codec {
    CODECS
        .iter()
        .find(|codec| codec.name == name)
        .unwrap_or_else(|| panic!("Kafka's message {name} is missing from this codec"))
}

/// Thalweg has the same messages and versions as Kafka, and every version of every message has vectors.
#[test]
fn every_message_and_version_has_vectors() {
    let (vectors, kafka) = load_vectors();
    let ours: BTreeMap<_, _> = CODECS
        .iter()
        .map(|codec| (codec.name, codec.min_version..=codec.max_version))
        .collect();
    assert_eq!(ours, kafka);
    let mut covered = BTreeSet::new();
    for vector in &vectors {
        for version in vector.versions.clone() {
            assert!(
                covered.insert((vector.message, version, vector.kind)),
                "duplicate vector for {} v{version}",
                vector.message
            );
        }
    }
    for codec in CODECS {
        for version in codec.min_version..=codec.max_version {
            let kinds = ["default", "filled", "older"];
            for kind in &kinds[..if codec.min_version < codec.max_version {
                3
            } else {
                2
            }] {
                assert!(
                    covered.contains(&(codec.name, version, *kind)),
                    "no {kind} vector: {} v{version}",
                    codec.name
                );
            }
        }
    }
}

/// Runs `check` on each version of every test vector, skipping vectors that Kafka refuses to encode. Panics at the end
/// with a list of all failures.
fn check_each_vector(mut check: impl FnMut(&TestVector, i16, &Codec) -> Result<(), String>) {
    let mut mismatches = Vec::new();
    for vector in load_vectors()
        .0
        .into_iter()
        .filter(|vector| !vector.rejected_by_kafka)
    {
        for version in vector.versions.clone() {
            if let Err(reason) = check(&vector, version, codec_for_message(vector.message)) {
                mismatches.push(format!(
                    "{} v{version} {}: {reason}",
                    vector.message, vector.kind
                ));
            }
        }
    }
    assert!(
        mismatches.is_empty(),
        "{} vectors differ:\n{}",
        mismatches.len(),
        mismatches.join("\n")
    );
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decoding and re-encoding Kafka's bytes reproduces them exactly, and the computed length equals the written length.
#[test]
fn kafka_vectors_round_trip() {
    check_each_vector(|vector, version, codec| {
        let written =
            (codec.round_trip)(&vector.bytes, version).map_err(|error| error.to_string())?;
        if written == vector.bytes {
            return Ok(());
        }
        Err(format!(
            "Kafka writes\n  {}, we write\n  {}",
            hex(&vector.bytes),
            hex(&written)
        ))
    });
}

/// Checks that Thalweg and Kafka decode the same bytes to the same field values, matching the fields by name. This
/// catches two kinds of bug that round-trip tests would miss:
///
/// - Two fields are swapped in both the encoder and the decoder.
/// - A field that does not exist in a version gets the wrong default.
#[test]
fn decoded_field_values_match_kafka() {
    check_each_vector(|vector, version, codec| {
        let values = canonicalize(
            &(codec.describe)(&vector.bytes, version).map_err(|error| error.to_string())?,
        );
        if fnv1a(&values) == vector.values {
            Ok(())
        } else {
            Err(format!(
                "Kafka decodes different values than ours: {values}"
            ))
        }
    });
}

/// Encodes a fully populated message in each of its versions. If a version lacks a field, the field must be dropped or
/// encoding must fail, whichever Kafka does.
#[test]
fn fields_missing_from_older_version_are_handled_as_in_kafka() {
    let (vectors, kafka) = load_vectors();
    let older = || vectors.iter().filter(|vector| vector.kind == "older");
    let newest = older().filter(|vector| vector.versions.contains(kafka[vector.message].end()));
    let newest: BTreeMap<_, _> = newest
        .map(|vector| (vector.message, &vector.bytes))
        .collect();
    let (mut mismatches, mut rejected) = (Vec::new(), 0);
    for vector in older() {
        for version in vector.versions.clone() {
            let transcode = codec_for_message(vector.message).transcode;
            let written = transcode(
                newest[vector.message],
                *kafka[vector.message].end(),
                version,
            )
            .unwrap();
            let same = match &written {
                Ok(bytes) => !vector.rejected_by_kafka && *bytes == vector.bytes,
                Err(EncodeError::UnsupportedField { .. }) => vector.rejected_by_kafka,
                Err(_) => false,
            };
            if !same {
                let kafka = if vector.rejected_by_kafka {
                    "refuses".to_owned()
                } else {
                    format!("writes {}", hex(&vector.bytes))
                };
                mismatches.push(format!(
                    "{} v{version}: Kafka {kafka}, we have {written:02x?}",
                    vector.message
                ));
            }
            rejected += usize::from(vector.rejected_by_kafka);
        }
    }
    assert!(
        mismatches.is_empty(),
        "{} mismatches:\n{}",
        mismatches.len(),
        mismatches.join("\n")
    );
    assert!(rejected > 100, "only {rejected} vectors were rejected");
}

/// Compares the decoded field values of each message's newest version with Kafka's. The comparison uses the full text
/// of the values rather than a hash, so that a failure shows which field differs.
#[test]
fn newest_version_values_match_kafka() {
    let vectors = load_vectors().0;
    let mut seen = BTreeSet::new();
    for line in EXPECTED_FIELD_VALUES.lines() {
        let [name, version, expected] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            panic!("invalid values line: {line}")
        };
        let version: i16 = version.parse().unwrap();
        let fits = |vector: &&TestVector| {
            vector.message == name && vector.kind == "filled" && vector.versions.contains(&version)
        };
        let vector = vectors.iter().find(fits).unwrap();
        let debug = (codec_for_message(name).describe)(&vector.bytes, version).unwrap();
        assert_eq!(canonicalize(&debug), expected, "{name} v{version}");
        seen.insert(name);
    }
    assert_eq!(seen, CODECS.iter().map(|codec| codec.name).collect());
}

/// Metadata records written by Kafka must decode to the correct record type and re-encode to the same bytes. Each
/// record is prefixed with its frame version, record type and record version.
#[test]
fn framed_metadata_records_round_trip() {
    let (vectors, _) = load_vectors();
    let mut types = BTreeSet::new();
    for id in 0..64_u32 {
        for vector in &vectors {
            for version in vector.versions.clone() {
                let mut frame = Writer::default();
                frame.uvarint(1);
                frame.uvarint(id);
                frame.uvarint(u32::try_from(version).unwrap());
                frame.put(&vector.bytes);
                let Ok((record, read)) = MetadataRecord::decode_frame(&frame.buf) else {
                    continue;
                };
                if record.name() == vector.message {
                    assert_eq!(read, version);
                    assert_eq!(
                        record.encode_frame(version).as_ref(),
                        Ok(&frame.buf),
                        "{} v{version}",
                        vector.message
                    );
                    types.insert((i32::from(record.id()), vector.message));
                }
            }
        }
    }
    assert_eq!(types.len(), 27, "{types:?}");
}
