use super::{BatchBuilder, BatchOptions, Header, NewRecord};
use types::Timestamp;

#[test]
fn predicted_size_matches_built_size() {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for i in 0..200_i64 {
        let value = vec![7_u8; usize::try_from(i * 3).unwrap()];
        let record = NewRecord {
            timestamp: Timestamp(1_000 - i * 17),
            key: Some(b"key"),
            value: Some(&value),
            headers: &[],
        };
        let announced = builder.size_after_append(&record);
        assert_eq!(builder.append(&record), i32::try_from(i).unwrap());
        assert_eq!(builder.uncompressed_size(), announced);
    }
    assert_eq!(builder.build().len(), builder.uncompressed_size());
}

#[test]
fn halves_equal_batches_that_were_built_from_their_records() {
    let build = |timestamps: &[i64], base_sequence| {
        let mut builder = BatchBuilder::new(BatchOptions {
            base_sequence,
            ..BatchOptions::default()
        });
        for timestamp in timestamps {
            builder.append(&NewRecord {
                timestamp: Timestamp(*timestamp),
                key: Some(&timestamp.to_be_bytes()),
                value: None,
                headers: &[Header {
                    key: "trace",
                    value: Some(&[7; 200]),
                }],
            });
        }
        builder
    };

    for (sequence, second_sequence) in [(-1, -1), (10, 12), (i32::MAX, 1)] {
        let [first, second] = build(&[900, 5, i64::MIN, 70_000, 3], sequence).split();

        assert_eq!(first.build(), build(&[900, 5], sequence).build());
        assert_eq!(
            second.build(),
            build(&[i64::MIN, 70_000, 3], second_sequence).build()
        );
    }
}
