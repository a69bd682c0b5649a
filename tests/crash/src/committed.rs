//! Computes the records that a `read_committed` consumer sees. Does no I/O.

use crate::wire::batch::{last_offset, parse_records, split_batches};
use conformance::error::TestError;
use std::collections::BTreeSet;

/// Flags in a batch's attributes.
const TRANSACTIONAL_FLAG: u8 = 16;
const CONTROL_FLAG: u8 = 32;

/// The committed content of a range of a partition's log.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CommittedRecords {
    /// The committed values.
    pub values: Vec<String>,
    /// The key of each value.
    pub keys: Vec<String>,
    /// The offset of each value.
    pub offsets: Vec<i64>,
    /// The number of aborted records.
    pub aborted: usize,
    /// The offset after the last complete batch.
    pub next: i64,
}

/// Reads the complete batches in `bytes` from offset `from` on. `aborted` holds the producer ID and first offset of
/// each aborted transaction in that range.
pub fn read_committed_records(
    bytes: &[u8],
    from: i64,
    aborted: &[(i64, i64)],
) -> Result<CommittedRecords, TestError> {
    let mut seen = CommittedRecords {
        next: from,
        ..CommittedRecords::default()
    };
    let mut ended: BTreeSet<&(i64, i64)> = BTreeSet::new();
    for batch in split_batches(bytes) {
        let (producer, attributes, records) =
            (producer_id(batch), batch[22], parse_records(batch)?);
        let last = last_offset(batch);
        let txn = aborted
            .iter()
            .find(|txn| txn.0 == producer && txn.1 <= last && !ended.contains(txn));
        seen.next = last + 1;
        if attributes & CONTROL_FLAG != 0 {
            ended.extend(txn);
            continue;
        }
        let new = records.iter().filter(|record| record.offset >= from);
        if attributes & TRANSACTIONAL_FLAG != 0 && txn.is_some() {
            seen.aborted += new.count();
        } else {
            seen.offsets.extend(new.clone().map(|record| record.offset));
            seen.keys.extend(
                new.clone()
                    .map(|record| String::from_utf8_lossy(record.key).into_owned()),
            );
            seen.values
                .extend(new.map(|record| String::from_utf8_lossy(record.value).into_owned()));
        }
    }
    Ok(seen)
}

fn producer_id(batch: &[u8]) -> i64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&batch[43..51]);
    i64::from_be_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use super::{CONTROL_FLAG, CommittedRecords, TRANSACTIONAL_FLAG, read_committed_records};
    use crate::wire::batch::{ProducerFields, build_record_batch, value_bytes, write_crc};
    use history_checker::RecordValueId;

    /// Builds a producer's batch at `offset`, with two records or one marker.
    fn build_batch(producer: i64, offset: u8, attributes: u8) -> Vec<u8> {
        let first = RecordValueId {
            producer: 0,
            send_index: u64::from(offset),
        };
        let count = if attributes & CONTROL_FLAG == 0 { 2 } else { 1 };
        let mut bytes = build_record_batch(
            first,
            count,
            0,
            0,
            ProducerFields {
                id: producer,
                epoch: 0,
                sequence: 0,
            },
        );
        bytes[7] = offset;
        bytes[22] = attributes;
        write_crc(&mut bytes);
        bytes
    }

    fn record_values(counters: &[u64]) -> Vec<String> {
        let value = |counter: &u64| {
            value_bytes(
                RecordValueId {
                    producer: 0,
                    send_index: *counter,
                },
                0,
                0,
            )
        };
        counters
            .iter()
            .map(|counter| String::from_utf8_lossy(&value(counter)).into_owned())
            .collect()
    }

    #[test]
    fn committed_read_skips_only_records_of_aborted_transactions() {
        let log = [
            build_batch(7, 0, TRANSACTIONAL_FLAG),
            build_batch(8, 2, TRANSACTIONAL_FLAG),
            build_batch(9, 4, 0),
            build_batch(7, 6, TRANSACTIONAL_FLAG | CONTROL_FLAG),
            build_batch(7, 7, TRANSACTIONAL_FLAG),
            build_batch(8, 9, TRANSACTIONAL_FLAG | CONTROL_FLAG),
            build_batch(7, 10, TRANSACTIONAL_FLAG | CONTROL_FLAG),
            build_batch(7, 11, TRANSACTIONAL_FLAG),
            build_batch(7, 13, TRANSACTIONAL_FLAG | CONTROL_FLAG),
        ]
        .concat();
        let seen = read_committed_records(&log, 0, &[(7, 0), (7, 11)]).expect("sound");
        assert_eq!(
            seen,
            CommittedRecords {
                values: record_values(&[2, 3, 4, 5, 7, 8]),
                keys: vec![String::new(); 6],
                offsets: vec![2, 3, 4, 5, 7, 8],
                aborted: 4,
                next: 14
            }
        );
        let seen = read_committed_records(&log, 3, &[(7, 0), (7, 11)]).expect("sound");
        assert_eq!(
            seen,
            CommittedRecords {
                values: record_values(&[3, 4, 5, 7, 8]),
                keys: vec![String::new(); 5],
                offsets: vec![3, 4, 5, 7, 8],
                aborted: 2,
                next: 14
            },
            "from the middle of a batch"
        );
        assert_eq!(
            read_committed_records(&log, 0, &[]).expect("sound").aborted,
            0
        );
    }
}
