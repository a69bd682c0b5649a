use super::{RemoteLogMetadataEvent, RemoteTopicPartition, decode, encode, metadata_partition};
use crate::{DeletionState, SegmentState};
use types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

fn decode_hex(hex: &str) -> Vec<u8> {
    (0..hex.len() / 2)
        .map(|at| u8::from_str_radix(&hex[2 * at..2 * at + 2], 16).unwrap())
        .collect()
}

fn golden_records() -> Vec<(Vec<u8>, RemoteTopicPartition, RemoteLogMetadataEvent)> {
    let lines = include_str!("../../testdata/metadata-records.txt")
        .lines()
        .filter(|line| line.starts_with("01"));
    let read = lines.map(|line| {
        let value = decode_hex(line.split_whitespace().next().unwrap());
        let (tp, event) = decode(&value).unwrap();
        (value, tp, event)
    });
    read.collect()
}

#[test]
fn records_are_byte_identical_to_kafka() {
    let all = golden_records();
    assert_eq!(all.len(), 10);
    for (value, tp, event) in all {
        assert_eq!(encode(&tp, &event), value, "{event:?}");
    }
}

#[test]
fn kafka_records_for_each_segment_state_are_decoded() {
    let all = golden_records();
    let RemoteLogMetadataEvent::SegmentAdded(segment) = &all[0].2 else {
        panic!("the first record should start an upload")
    };
    assert_eq!(
        (segment.first_offset, segment.last_offset, segment.bytes),
        (Offset(0), Offset(22), 661)
    );
    assert_eq!(segment.epochs, [(LeaderEpoch(0), Offset(0))]);
    assert!(!segment.has_aborted);
    let states: Vec<SegmentState> = all[1..4]
        .iter()
        .map(|(_, _, event)| match event {
            RemoteLogMetadataEvent::SegmentUpdated { id, state, .. } if *id == segment.id => *state,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(
        states,
        [
            SegmentState::CopyFinished,
            SegmentState::DeleteStarted,
            SegmentState::DeleteFinished
        ]
    );
}

#[test]
fn truncated_or_unknown_record_is_an_error() {
    let (value, ..) = golden_records().remove(0);
    for len in 0..value.len() {
        assert!(decode(&value[..len]).is_err(), "{len} bytes");
    }
    assert!(
        decode(&[1, 9, 0])
            .unwrap_err()
            .to_string()
            .contains("type 9")
    );
    assert!(decode(&[1, 2, 0]).is_err());
}

#[test]
fn partition_delete_record_round_trips() {
    let tp = golden_records().remove(0).1;
    for state in [
        DeletionState::Marked,
        DeletionState::Started,
        DeletionState::Finished,
    ] {
        let event = RemoteLogMetadataEvent::Deleted {
            broker: NodeId(1),
            event_time: Timestamp(7),
            state,
        };
        assert_eq!(decode(&encode(&tp, &event)), Ok((tp.clone(), event)));
    }
}

/// The expected values come from the partitioner class of Kafka 4.4.0.
#[test]
fn metadata_partition_matches_kafka() {
    for (topic_id, partition, expected) in PARTITIONER_TEST_VECTORS {
        assert_eq!(
            metadata_partition(topic_id.parse::<Uuid>().unwrap(), *partition, 50),
            *expected,
            "{topic_id}"
        );
    }
}

/// Topic ID, partition, and the expected metadata partition out of 50.
const PARTITIONER_TEST_VECTORS: &[(&str, i32, i32)] = &[
    ("V2O6cluBQ3O7mtvnDqhu_g", 0, 5),
    ("V2O6cluBQ3O7mtvnDqhu_g", 1, 16),
    ("V2O6cluBQ3O7mtvnDqhu_g", 77, 18),
    ("N6uIoPCXTE6851eVKHyWdg", 0, 42),
    ("N6uIoPCXTE6851eVKHyWdg", 1, 18),
    ("AAAAAAAAAAAAAAAAAAAABQ", 1, 26),
    ("_____________________w", 77, 24),
];
