//! Generates `fuzz/seeds` from data that Kafka itself wrote (the crates' test vectors and golden files). There is one
//! file per target, with one hex-encoded input per line.
//!
//! Run `cargo run --manifest-path fuzz/Cargo.toml --example seeds`. Inputs found by fuzzing are listed below the `#
//! found` line and are preserved.

mod node;
mod schemas;
mod services;

use codec_table::CODECS;
use group_coordinator::Record;
use protocol::ApiKey;
use protocol::metadata_record::MetadataRecord;
use raft::{SnapshotId, SnapshotWriter};
use record::{BatchHeader, Codec};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use types::{LeaderEpoch, Offset, Timestamp};

/// The maximum seed size. Fuzzers mutate short inputs more effectively.
const SEED_BYTES_MAX: usize = 2_500;
/// The marker line. Inputs below it are preserved.
const REGRESSION_MARKER: &str = "# found\n";

type Seeds = BTreeMap<&'static str, Vec<Vec<u8>>>;

/// A message encoded by Kafka: its name, its kind, and the range of versions that produce these bytes.
struct TestVector {
    message: String,
    kind: String,
    versions: (i16, i16),
    bytes: Vec<u8>,
}

fn main() {
    let mut seeds = Seeds::new();
    let vectors = load_test_vectors();
    add_wire_seeds(&mut seeds, &vectors);
    let served: Vec<_> = server::supported_apis()
        .into_iter()
        .map(|(key, _)| key.code())
        .collect();
    let is_served = |frame: &&Vec<u8>| served.contains(&i16::from_be_bytes([frame[0], frame[1]]));
    let frames: Vec<_> = seeds["frame"].iter().filter(is_served).cloned().collect();
    seeds.insert("node", node::request_sequences(&frames));
    add_backup_seeds(&mut seeds);
    add_batch_seeds(&mut seeds);
    add_metadata_seeds(&mut seeds, &vectors);
    add_coordinator_seeds(&mut seeds, &vectors);
    add_golden_seeds(&mut seeds);
    add_text_seeds(&mut seeds);
    add_write_ahead_seeds(&mut seeds);
    schemas::add_schema_seeds(&mut seeds);
    services::add_service_seeds(&mut seeds);
    for (target, mut inputs) in seeds {
        inputs.retain(|input| input.len() <= SEED_BYTES_MAX);
        inputs.sort();
        inputs.dedup();
        write_seed_file(target, &inputs);
    }
}

fn repo_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read_repo_file(path: &str) -> String {
    std::fs::read_to_string(repo_root().join(path))
        .unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn decode_hex(text: &str) -> Vec<u8> {
    let digit = |at: usize| {
        text.get(at..at + 2)
            .and_then(|pair| u8::from_str_radix(pair, 16).ok())
    };
    (0..text.len()).step_by(2).map_while(digit).collect()
}

fn write_seed_file(target: &str, inputs: &[Vec<u8>]) {
    let path = repo_root().join(format!("fuzz/seeds/{target}.txt"));
    let old = std::fs::read_to_string(&path).unwrap_or_default();
    let found = old
        .split_once(REGRESSION_MARKER)
        .map_or("", |(_, found)| found);
    let mut out = String::new();
    for input in inputs {
        out.extend(input.iter().map(|byte| format!("{byte:02x}")));
        out.push('\n');
    }
    std::fs::write(&path, format!("{out}{REGRESSION_MARKER}{found}"))
        .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    println!("{target}: {} inputs", inputs.len());
}

fn load_test_vectors() -> Vec<TestVector> {
    let (mut vectors, mut message) = (Vec::new(), String::new());
    let range = |text: &str| {
        let (low, high) = text.split_once('-')?;
        Some((low.parse().ok()?, high.parse().ok()?))
    };
    for file in ["requests", "responses", "metadata", "log"] {
        for line in read_repo_file(&format!("crates/common/protocol/vectors/{file}.txt")).lines() {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                [name, _] => name.clone_into(&mut message),
                [kind, versions, bytes, _] if bytes != "refused" => vectors.push(TestVector {
                    message: message.clone(),
                    kind: kind.to_owned(),
                    versions: range(versions).expect("the version range should be two numbers"),
                    bytes: decode_hex(bytes),
                }),
                _ => {}
            }
        }
    }
    vectors
}

fn add_wire_seeds(seeds: &mut Seeds, vectors: &[TestVector]) {
    for vector in vectors
        .iter()
        .filter(|vector| vector.kind == "filled" || vector.kind == "nulls")
    {
        let Some(at) = CODECS.iter().position(|codec| codec.name == vector.message) else {
            continue;
        };
        let codec = &CODECS[at];
        let newest = vector.versions.1 == codec.max_version;
        if newest || (vector.kind == "filled" && vector.versions.0 == codec.min_version) {
            let version = if newest {
                vector.versions.1
            } else {
                vector.versions.0
            };
            let choice = (version - codec.min_version) as u8;
            let head = [&(at as u16).to_be_bytes()[..], &[choice, choice]].concat();
            seeds
                .entry("message")
                .or_default()
                .push([&head[..], &vector.bytes].concat());
        }
        let Some(api) = vector.message.strip_suffix("Request") else {
            continue;
        };
        let key = (0..1_000)
            .filter_map(ApiKey::from_code)
            .find(|key| key.name() == api);
        let stable = key.and_then(|key| {
            key.stable_versions()
                .filter(|stable| stable.contains(&vector.versions.1))
        });
        if let (Some(key), Some(_)) = (key, stable) {
            let version = vector.versions.1;
            let mut frame = [key.code().to_be_bytes(), version.to_be_bytes()].concat();
            frame.extend([0, 0, 0, 7, 0, 1, b'c']);
            if key.request_header_version(version) >= 2 {
                frame.push(0);
            }
            frame.extend(&vector.bytes);
            seeds.entry("frame").or_default().push(frame);
        }
    }
}

/// Decodes unpadded Base64.
fn decode_base64(text: &str) -> Vec<u8> {
    let (mut out, mut bits, mut bit_count) = (Vec::new(), 0_u32, 0);
    for digit in text.bytes() {
        let value = match digit {
            b'A'..=b'Z' => digit - b'A',
            b'a'..=b'z' => digit - b'a' + 26,
            b'0'..=b'9' => digit - b'0' + 52,
            b'+' => 62,
            _ => 63,
        };
        bits = bits << 6 | u32::from(value);
        bit_count += 6;
        if bit_count >= 8 {
            bit_count -= 8;
            out.push((bits >> bit_count) as u8);
        }
    }
    out
}

fn add_batch_seeds(seeds: &mut Seeds) {
    for line in read_repo_file("crates/common/record/testdata/kafka-batches.txt").lines() {
        let Some((_, encoded)) = line.split_once(' ') else {
            continue;
        };
        let bytes = decode_base64(encoded);
        seeds
            .entry("batch")
            .or_default()
            .push([&[0, 0][..], &bytes].concat());
        seeds
            .entry("batch")
            .or_default()
            .push([&[8, 1][..], &bytes].concat());
        let Ok(header) = BatchHeader::parse(&bytes) else {
            continue;
        };
        let (codec, payload) = (header.attributes as u8 & 7, &bytes[61..]);
        let count = (header.record_count as u16).to_be_bytes();
        seeds
            .entry("payload")
            .or_default()
            .push([&[0, codec, count[0], count[1]][..], payload].concat());
        seeds
            .entry("compression")
            .or_default()
            .push([&[codec, 255][..], payload].concat());
    }
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let mut packed = Vec::new();
        record::compress(
            record::Compression { codec, level: None },
            &[b'x'; 100_000],
            &mut packed,
        );
        seeds
            .entry("compression")
            .or_default()
            .push([&[codec as u8, 20][..], &packed].concat());
    }
}

fn add_metadata_seeds(seeds: &mut Seeds, vectors: &[TestVector]) {
    let mut frames = Vec::new();
    for vector in vectors {
        let Some(name) = vector.message.strip_suffix("Record") else {
            continue;
        };
        // The test vectors do not include the API key of a metadata record. Try each key until the bytes decode to a
        // record type with the same name as the test vector.
        let framed = (0..=127_u8)
            .map(|key| [&[1, key, vector.versions.1 as u8][..], &vector.bytes].concat());
        let found = framed.into_iter().find(|frame| {
            MetadataRecord::decode_frame(frame)
                .is_ok_and(|(record, _)| format!("{record:?}").starts_with(&format!("{name}(")))
        });
        frames.extend(found);
    }
    let sized = |frame: &Vec<u8>| [&(frame.len() as u16).to_be_bytes()[..], frame].concat();
    seeds
        .entry("metadata")
        .or_default()
        .extend(frames.iter().map(sized));
    for part in frames.chunks(9) {
        seeds
            .entry("metadata")
            .or_default()
            .push(part.iter().flat_map(sized).collect());
        let id = SnapshotId {
            end_offset: Offset(9),
            epoch: LeaderEpoch(2),
        };
        let mut writer = SnapshotWriter::new(id, Timestamp(8), Timestamp(9), None);
        part.iter().for_each(|frame| writer.append(frame));
        seeds
            .entry("snapshot")
            .or_default()
            .push([&[1][..], &writer.finish()].concat());
    }
}

fn add_coordinator_seeds(seeds: &mut Seeds, vectors: &[TestVector]) {
    for vector in vectors {
        let Some(name) = vector.message.strip_suffix("Key") else {
            continue;
        };
        let values = vectors
            .iter()
            .filter(|value| value.message == format!("{name}Value"));
        for value in values.filter(|value| value.kind != "default") {
            for kind in 0..30_u8 {
                let key = [&[0, kind][..], &vector.bytes].concat();
                let value = [&value.versions.1.to_be_bytes()[..], &value.bytes].concat();
                if Record::decode(&key, Some(&value)).is_ok() {
                    let sized =
                        |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes()[..], bytes].concat();
                    seeds
                        .entry("coordinator")
                        .or_default()
                        .push([vec![0], sized(&key), sized(&value)].concat());
                }
            }
        }
    }
    for line in read_repo_file("crates/common/protocol/testdata/kafka-embedded.txt").lines() {
        if let [kind, _, bytes, ..] = line.split_whitespace().collect::<Vec<_>>()[..] {
            let kind = u8::from(kind == "assignment");
            seeds
                .entry("embedded")
                .or_default()
                .push([&[kind][..], &decode_hex(bytes)].concat());
        }
    }
}

fn add_golden_seeds(seeds: &mut Seeds) {
    let data = repo_root().join("crates/storage/partition-log/tests/golden/data");
    for (choice, partition) in [
        "codecs-0",
        "compacted-0",
        "epochs-0",
        "rolled-0",
        "trimmed-0",
        "txn-0",
    ]
    .iter()
    .enumerate()
    {
        for flags in 0..8 {
            seeds
                .entry("recovery")
                .or_default()
                .push(vec![choice as u8, flags, 0, 20, 0, 10]);
        }
        for selector in 0..8 {
            let edit = [selector, 1, 0, 70, 0, 4, 1, 2, 3, 4, 7, 1, 0, 70];
            seeds
                .entry("recovery")
                .or_default()
                .push([&[choice as u8, 0, 0, 0, 0, 0][..], &edit].concat());
        }
        let entries = std::fs::read_dir(data.join(partition))
            .expect("Kafka's partitions should be checked in");
        for path in entries.map(|entry| entry.expect("the directory should be listable").path()) {
            let bytes = std::fs::read(&path).expect("the file should be readable");
            match path.extension().and_then(|suffix| suffix.to_str()) {
                Some("index" | "timeindex" | "txnindex" | "snapshot") => {
                    seeds.entry("indexes").or_default().push(bytes)
                }
                None => seeds
                    .entry("checkpoints")
                    .or_default()
                    .push([&[1][..], &bytes].concat()),
                _ => {}
            }
        }
    }
    for (kind, file) in [
        (0, "recovery-point-offset-checkpoint"),
        (0, "replication-offset-checkpoint"),
        (2, "meta.properties"),
    ] {
        let bytes = std::fs::read(data.join(file)).expect("Kafka's files should be checked in");
        seeds
            .entry("checkpoints")
            .or_default()
            .push([&[kind][..], &bytes].concat());
    }
}

/// Metrics pushed by an Apache Kafka 4.4.0 consumer. They include a gauge, a sum, and a metric with partition labels.
const PUSHED_METRICS: [&str; 2] = [
    "0a7e0a3e0a0f0a0867726f75705f696412030a01670a2b0a0f67726f75705f6d656d6265725f696412180a16776f31447a363875546a53464b693756716d34716141123c123a0a226f72672e6170616368652e6b61666b612e636f6e73756d65722e696f2e726174696f2a140a121900956804c298f31821f1e440da5dfd863f0a8f010a3e0a0f0a0867726f75705f696412030a01670a2b0a0f67726f75705f6d656d6265725f696412180a16776f31447a363875546a53464b693756716d34716141124d124b0a266f72672e6170616368652e6b61666b612e636f6e73756d65722e73656c6563742e746f74616c3a210a1b11806c65ff8198f3181900956804c298f318210000000080c3e14010021801",
    "0a95010a3e0a0f0a0867726f75705f696412030a01670a2b0a0f67726f75705f6d656d6265725f696412180a16776f31447a363875546a53464b693756716d34716141125312510a396f72672e6170616368652e6b61666b612e636f6e73756d65722e636f6f7264696e61746f722e61737369676e65642e706172746974696f6e732a140a121900956804c298f31821000000000000f03f",
];

/// Adds seeds for the `write_ahead` fuzz target. Each seed describes edits to the log directory that the target
/// creates.
fn add_write_ahead_seeds(seeds: &mut Seeds) {
    let seeds = seeds.entry("write_ahead").or_default();
    for selector in 0..8 {
        for which in 0..6 {
            // Truncate two segments, then apply one more edit.
            let lost = [0, which, 0, 100, 1, which + 1, 0, 0];
            seeds.push([&lost[..], &[selector, which, 0, 20, 4, 1, 2, 3, 4]].concat());
            seeds.push(vec![selector, which, 0, 28, 2, 0, 0, 7, which, 0, 0]);
        }
    }
}

/// Adds the objects of a backup, and variants with extreme numbers, which mutations of text rarely produce.
fn add_backup_seeds(seeds: &mut Seeds) {
    let id = "6rhYFzCBSuSLQh4KGWsYhQ";
    let manifest = read_repo_file("crates/storage/remote-log/testdata/plain/segment.rsm-manifest");
    for (start, end, bytes) in [
        (0, 99, 1),
        (i64::MIN, i64::MAX, u64::MAX),
        (i64::MAX, 99, 1),
    ] {
        let chunk = backup::RecordChunk {
            bytes,
            end_offset: end,
            last_epoch: 2,
            ..Default::default()
        };
        let copy = backup::LogCopy {
            full_copy_chunks: 1,
            chunks: vec![chunk; 3],
            ..Default::default()
        };
        let epochs = vec![(0, 0), (2, 86)];
        let partition = backup::PartitionBackup {
            log_start: start,
            high_watermark: end,
            epochs,
            copy,
            ..Default::default()
        };
        let mut backup = serde_json::json!(backup::Backup::default());
        backup["topics"] = serde_json::json!([{
            "name": "t", "id": id, "replication_factor": 1, "leader_epoch": 2, "configs": {},
            "delete_retention_ms": 1, "coverage": "copied", "partitions": [partition],
        }]);
        let ownership = serde_json::json!({"owner": id, "former": {id: {"time_ms": start, "period_ms": bytes}}});
        let manifest = manifest.replace(r#""endOffset":99"#, &format!(r#""endOffset":{end}"#));
        let key = format!("{}{id}/1-{id}.backup", backup::CLUSTERS_DIR);
        seeds
            .entry("backup")
            .or_default()
            .push(format!("{key}|{ownership}|{backup}|0\n2\n0 0\n2 86\n|{manifest}").into());
    }
}

fn add_text_seeds(seeds: &mut Seeds) {
    let states = [
        r#"{"clusterId":"","leaderId":1,"leaderEpoch":2,"votedId":-1,"appliedOffset":0,"currentVoters":[{"voterId":1}],"data_version":0}"#,
        r#"{"leaderId":-1,"leaderEpoch":0,"votedId":1,"votedDirectoryId":"AAAAAAAAAAAAAAAAAAAAAQ","data_version":1}"#,
    ];
    seeds
        .entry("checkpoints")
        .or_default()
        .extend(states.map(|state| [&[3][..], state.as_bytes()].concat()));
    let names = [
        (4, "topic-with-dashes-12"),
        (4, "gone-0.f377ba25c6d44e2cb543b60e7a7f1fe8-delete"),
        (4, "00000000000000000012.log"),
    ];
    let names = names
        .into_iter()
        .chain([(5, "00000000000000000012-0000000003.checkpoint")]);
    seeds
        .entry("checkpoints")
        .or_default()
        .extend(names.map(|(kind, name)| [&[kind][..], name.as_bytes()].concat()));
    let properties = [
        "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0\ncontroller.listener.names=CONTROLLER\nlog.dirs=/a,/b\n",
        "# c\n! c\na = b\\\n   c\\u0041\\t\\n\nk\\:\\ x: v\nempty\nlast=1\nlast=2",
        "listener.security.protocol.map=A:PLAINTEXT,B:PLAINTEXT\nadvertised.listeners=A://h:1\ncontroller.quorum.voters=1@h:9,2@[::1]:8\n",
        "retention.ms=-1\ncleanup.policy=compact,delete\ncompression.type=zstd\nmin.cleanable.dirty.ratio=0.5\nmessage.timestamp.type=CreateTime\n",
    ];
    seeds
        .entry("properties")
        .or_default()
        .extend(properties.map(|text| text.as_bytes().to_vec()));
    seeds
        .entry("pushed")
        .or_default()
        .extend(PUSHED_METRICS.map(decode_hex));
}
