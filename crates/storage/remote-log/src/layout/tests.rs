use super::{
    ChunkIndex, IndexKind, Indexes, Manifest, ObjectDecodeError, compress_chunk, object_key,
    open_chunk,
};
use crate::{RemoteSegment, RemoteTopicPartition, SegmentState};
use types::{LeaderEpoch, NodeId, Offset, Timestamp};

macro_rules! vector {
    ($file:literal) => {
        include_bytes!(concat!("../../testdata/", $file))
    };
}

const SEGMENT_CONTENTS: &[u8] = vector!("source/segment.log");

/// Returns the partition and metadata of the remote segment that is stored in the test data files.
fn golden_segment() -> (RemoteTopicPartition, RemoteSegment) {
    let tp = RemoteTopicPartition {
        topic: "ledger".to_owned(),
        topic_id: "V2O6cluBQ3O7mtvnDqhu_g".parse().unwrap(),
        partition: 0,
    };
    let segment = RemoteSegment {
        id: "MXbaRxRvQDiZc6JV7pcZJQ".parse().unwrap(),
        first_offset: Offset(0),
        last_offset: Offset(99),
        broker: NodeId(1),
        max_timestamp: Timestamp(1_797_610_422_194),
        updated_at: Timestamp(1_797_610_431_115),
        epochs: vec![(LeaderEpoch(0), Offset(0)), (LeaderEpoch(2), Offset(86))],
        bytes: 3044,
        custom_metadata: None,
        state: SegmentState::CopyFinished,
        has_aborted: true,
    };
    (tp, segment)
}

fn golden_indexes() -> Indexes {
    Indexes {
        offsets: vector!("source/segment.index").to_vec(),
        timestamp_index: vector!("source/segment.timeindex").to_vec(),
        producers: vector!("source/segment.snapshot").to_vec(),
        epochs: vector!("source/leader-epoch-checkpoint").to_vec(),
        aborted: Some(vector!("source/segment.txnindex").to_vec()),
    }
}

fn parse_json(text: &[u8]) -> serde_json::Value {
    serde_json::from_slice(text).unwrap()
}

#[test]
fn object_keys_match_aiven_plugin() {
    let (tp, segment) = golden_segment();
    let key = object_key("tiers/", &tp, &segment, "log");
    assert_eq!(
        key,
        "tiers/ledger-V2O6cluBQ3O7mtvnDqhu_g/0/00000000000000000000-MXbaRxRvQDiZc6JV7pcZJQ.log"
    );
}

#[test]
fn manifests_and_indexes_match_aiven_plugin() {
    let (tp, segment) = golden_segment();
    let (object, ranges) = golden_indexes().concatenate();
    assert_eq!(object, vector!("plain/segment.indexes"));
    for (chunk_bytes, expected) in [
        (1024, &vector!("plain/segment.rsm-manifest")[..]),
        (4 << 20, vector!("one-chunk/segment.rsm-manifest")),
    ] {
        let manifest = Manifest::new(
            &tp,
            &segment,
            ChunkIndex::fixed_size(chunk_bytes, 3044, 0),
            ranges.clone(),
        );
        assert_eq!(parse_json(&manifest.to_json()), parse_json(expected));
        assert_eq!(Manifest::from_json(expected).unwrap(), manifest);
        assert_eq!(
            manifest.segment(),
            Some(RemoteSegment {
                state: SegmentState::CopyFinished,
                ..segment.clone()
            })
        );
    }
    let none = Manifest::new(
        &tp,
        &segment,
        ChunkIndex::fixed_size(1024, 3044, 0),
        Indexes::default().concatenate().1,
    );
    let written = parse_json(&none.to_json());
    assert!(
        written["segmentIndexes"]
            .get("transaction")
            .unwrap()
            .is_null(),
        "the plugin requires the field"
    );
    assert!(written.get("encryption").is_none());
}

/// Decodes and concatenates all chunks of a `.log` object.
fn decode_chunks(manifest: &Manifest, object: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    for chunk in 0..manifest.chunks.chunk_count() {
        let stored = manifest.chunks.stored_range(chunk);
        let stored = &object[stored.start as usize..stored.end as usize];
        let part = manifest.chunks.original_range(chunk);
        assert_eq!(part.start, file.len() as u64);
        match manifest.is_compressed {
            true => file.extend(open_chunk(stored, (part.end - part.start) as usize).unwrap()),
            false => file.extend_from_slice(stored),
        }
    }
    file
}

#[test]
fn chunks_written_by_aiven_plugin_decode_to_original_segment() {
    let plain = Manifest::from_json(vector!("plain/segment.rsm-manifest")).unwrap();
    assert_eq!(
        decode_chunks(&plain, vector!("plain/segment.log")),
        SEGMENT_CONTENTS
    );
    let packed = Manifest::from_json(vector!("zstd/segment.rsm-manifest")).unwrap();
    assert_eq!(
        decode_chunks(&packed, vector!("zstd/segment.log")),
        SEGMENT_CONTENTS
    );
    assert_eq!(packed.index_range(IndexKind::Offsets), Some(0..64));
}

#[test]
fn compressed_chunks_and_sizes_round_trip() {
    let (tp, segment) = golden_segment();
    for chunk_bytes in [100, 1024, 3044, 3045] {
        let sealed: Vec<Vec<u8>> = SEGMENT_CONTENTS
            .chunks(chunk_bytes)
            .map(|chunk| compress_chunk(chunk).unwrap())
            .collect();
        let sizes: Vec<u32> = sealed.iter().map(|chunk| chunk.len() as u32).collect();
        let chunks = ChunkIndex::variable_size(chunk_bytes as u64, 3044, &sizes);
        let manifest = Manifest::new(&tp, &segment, chunks, golden_indexes().concatenate().1);
        let read = Manifest::from_json(&manifest.to_json()).unwrap();
        assert_eq!(read, manifest);
        assert_eq!(decode_chunks(&read, &sealed.concat()), SEGMENT_CONTENTS);
    }
}

#[test]
fn inconsistent_manifest_is_rejected() {
    let good = std::str::from_utf8(vector!("plain/segment.rsm-manifest")).unwrap();
    for (from, to) in [
        ("\"version\":\"1\"", "\"version\":\"2\""),
        ("\"originalChunkSize\":1024", "\"originalChunkSize\":0"),
        (
            "\"originalFileSize\":3044",
            "\"originalFileSize\":9223372036854775807",
        ),
        (
            "\"finalTransformedChunkSize\":996",
            "\"finalTransformedChunkSize\":9",
        ),
        (
            "\"transformedChunkSize\":1024",
            "\"transformedChunkSize\":18446744073709551615",
        ),
        (
            "\"finalTransformedChunkSize\":996",
            "\"finalTransformedChunkSize\":4096",
        ),
        ("\"transaction\"", "\"other\""),
    ] {
        let bad = good.replace(from, to);
        assert_ne!(bad, good);
        let read = Manifest::from_json(bad.as_bytes());
        assert!(
            matches!(read, Err(ObjectDecodeError::Manifest(_))) || from == "\"transaction\"",
            "{to}: {read:?}"
        );
    }
    let packed = std::str::from_utf8(vector!("zstd/segment.rsm-manifest")).unwrap();
    let bad = packed.replace("\"originalFileSize\":3044", "\"originalFileSize\":9044");
    assert!(
        Manifest::from_json(bad.as_bytes()).is_err(),
        "more chunks than sizes"
    );
    assert!(open_chunk(&vector!("zstd/segment.log")[..100], 1024).is_err());
}
