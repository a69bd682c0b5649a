use super::*;
use record::{BatchBuilder, BatchOptions, NewRecord};
use test_util::TempDir;
use types::{Offset, Timestamp};

fn build_batch(base_offset: i64, records: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset: Offset(base_offset),
        ..BatchOptions::default()
    });
    for i in 0..records {
        let value = format!("value {i}");
        builder.append(&NewRecord {
            timestamp: Timestamp(1),
            key: None,
            value: Some(value.as_bytes()),
            headers: &[],
        });
    }
    builder.build()
}

fn segment_errors(bytes: &[u8]) -> Vec<String> {
    let dir = TempDir::new("verify");
    std::fs::write(dir.join("00000000000000000000.log"), bytes).expect("writes");
    let mut found = VerifyReport::default();
    verify_dir(&dir, &mut found).expect("reads");
    found.errors
}

#[test]
fn valid_segment_has_no_errors() {
    assert_eq!(
        segment_errors(&[build_batch(0, 3), build_batch(3, 2)].concat()),
        Vec::<String>::new()
    );
}

#[test]
fn bit_flip_in_any_byte_is_detected() {
    let valid = [build_batch(0, 3), build_batch(3, 2)].concat();
    for at in 0..valid.len() {
        // Do not corrupt the bytes of the base offset or the leader epoch, because the CRC does not cover them and the
        // change would be undetectable. A batch with another epoch is still valid, and a larger base offset looks like
        // a gap left by compaction.
        let in_batch = at % build_batch(0, 3).len();
        if (12..16).contains(&in_batch) || in_batch < 8 {
            continue;
        }
        let mut damaged = valid.clone();
        damaged[at] ^= 0x10;
        assert!(!segment_errors(&damaged).is_empty(), "byte {at}");
    }
}

#[test]
fn decreasing_offsets_and_torn_writes_are_detected() {
    let back = segment_errors(&[build_batch(5, 3), build_batch(6, 2)].concat());
    assert!(back[0].contains("out of order after 7"), "{back:?}");
    let valid = [build_batch(0, 3), build_batch(3, 2)].concat();
    let torn = segment_errors(&valid[..valid.len() - 1]);
    assert!(
        torn[0].contains("incomplete batch: its size is"),
        "{torn:?}"
    );
}

#[test]
fn truncated_index_is_detected() {
    let dir = TempDir::new("verify-cut");
    std::fs::write(dir.join("00000000000000000000.log"), build_batch(0, 3)).expect("writes");
    for (extension, entry) in [("index", 8), ("timeindex", 12), ("txnindex", 34)] {
        let (path, mut found) = (
            dir.join("00000000000000000000").with_extension(extension),
            VerifyReport::default(),
        );
        std::fs::write(&path, vec![0; entry - 1]).expect("writes");
        verify_dir(&dir, &mut found).expect("reads");
        std::fs::remove_file(&path).expect("removes");
        assert!(
            found.errors.len() == 1 && found.errors[0].contains(extension),
            "{:?}",
            found.errors
        );
    }
}

#[test]
fn directory_without_segments_is_an_error() {
    let result = run(&TempDir::new("verify-none"), OutputFormat::Text);
    assert!(
        matches!(result, Err(Failure::Message(reason)) if reason.contains("has no segments to verify"))
    );
}
