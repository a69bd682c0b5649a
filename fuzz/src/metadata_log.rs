//! Fuzz targets for the metadata log: record frames, images built from them, and snapshots.

use crate::heap::with_heap_limit;
use crate::input::FuzzInput;
use crate::records::fix_length_and_crc;
use metadata::{MetadataChanges, MetadataImage};
use protocol::metadata_record::MetadataRecord;
use raft::{ElectionState, SnapshotReader};

/// The memory allowance for an image's maps, in addition to the record bytes.
const IMAGE_HEAP_ALLOWANCE_BYTES: usize = 4 << 20;

/// Fuzzes length-prefixed metadata record frames. Applies every record that decodes to a metadata image, then checks
/// that writing the image out as records and replaying them gives the same image.
pub fn fuzz_metadata_records(data: &[u8]) {
    let mut take = FuzzInput(data);
    let (mut image, mut records) = (MetadataImage::default(), Vec::new());
    while !take.is_empty() {
        let frame = take.read_prefixed();
        let Ok((record, version)) =
            with_heap_limit(frame.len(), 0, || MetadataRecord::decode_frame(frame))
        else {
            continue;
        };
        let written = record
            .encode_frame(version)
            .expect("a decoded record should encode");
        let (again, _) =
            MetadataRecord::decode_frame(&written).expect("an encoded record should decode");
        assert_eq!(again.encode_frame(version).as_ref(), Ok(&written));
        records.push(record);
    }
    with_heap_limit(
        data.len(),
        IMAGE_HEAP_ALLOWANCE_BYTES + 64 * data.len(),
        || {
            records
                .iter()
                .for_each(|record| image.apply(record, &mut MetadataChanges::default()));
        },
    );
    if image.in_transaction() {
        return;
    }
    let frames = encode_image_frames(&image);
    let mut copy = MetadataImage::default();
    for frame in &frames {
        let (record, _) =
            MetadataRecord::decode_frame(frame).expect("an encoded record should decode");
        copy.apply(&record, &mut MetadataChanges::default());
    }
    assert_eq!(
        self::encode_image_frames(&copy),
        frames,
        "an image loaded from a snapshot should produce the same snapshot"
    );
}

fn encode_image_frames(image: &MetadataImage) -> Vec<Vec<u8>> {
    let encode = |(record, version): (MetadataRecord<'static>, i16)| record.encode_frame(version);
    image
        .to_records()
        .map(|one| encode(one).expect("an image's records should encode in their versions"))
        .collect()
}

/// Fuzzes a snapshot file. The first byte selects whether batch lengths and checksums are fixed up.
pub fn fuzz_snapshot(data: &[u8]) {
    let mut take = FuzzInput(data);
    let fixups = take.read_u8();
    let mut bytes = take.0.to_vec();
    let mut at = 0;
    while fixups & 1 != 0 && bytes.len() - at > 12 {
        // Fix each batch in turn, using its declared length.
        let length =
            i32::from_be_bytes([bytes[at + 8], bytes[at + 9], bytes[at + 10], bytes[at + 11]]);
        at += fix_length_and_crc(
            &mut bytes[at..],
            usize::try_from(length).unwrap_or(0).saturating_add(12),
        )
        .max(1);
    }
    // A compressed snapshot is decompressed one batch at a time. The 256 MiB allowance is the maximum size of one
    // decompressed batch.
    let read = with_heap_limit(data.len(), 256 << 20, || SnapshotReader::read(&bytes));
    for frame in read.map(|read| read.frames).unwrap_or_default() {
        drop(MetadataRecord::decode_frame(&frame));
    }
    drop(ElectionState::from_json(&String::from_utf8_lossy(take.0)));
}
