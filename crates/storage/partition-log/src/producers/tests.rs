use super::{ProducerStateError, ProducerStates};
use record::{BatchBuilder, BatchHeader, BatchOptions, NewRecord};
use types::{MonotonicTime, Offset, ProducerEpoch, ProducerId, Timestamp};

/// The broker's time, also used as the record timestamp.
const NOW: Timestamp = Timestamp(1_000);

fn batch_header(epoch: i16, sequence: i32, count: i32, offset: i64) -> BatchHeader {
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset: Offset(offset),
        producer_id: ProducerId(7),
        producer_epoch: ProducerEpoch(epoch),
        base_sequence: sequence,
        ..BatchOptions::default()
    });
    for _ in 0..count {
        builder.append(&NewRecord {
            timestamp: NOW,
            ..NewRecord::default()
        });
    }
    BatchHeader::parse(&builder.build()).unwrap()
}

#[test]
fn last_five_batches_are_deduplicated() {
    let mut states = ProducerStates::default();
    for i in 0..7 {
        let batch = batch_header(0, i * 10, 10, i64::from(i) * 10);
        assert_eq!(states.validate_batch(&batch), Ok(None));
        states.apply(&batch, None, NOW);
    }
    for i in 2..7 {
        let again = states
            .validate_batch(&batch_header(0, i * 10, 10, 999))
            .unwrap()
            .unwrap();
        assert_eq!(again.first_offset, Offset(i64::from(i) * 10));
    }
    assert!(matches!(
        states.validate_batch(&batch_header(0, 10, 10, 999)),
        Err(ProducerStateError::OutOfOrderSequence {
            last_sequence: 69,
            base_sequence: 10,
            ..
        })
    ));
    assert!(matches!(
        states.validate_batch(&batch_header(0, 80, 10, 999)),
        Err(ProducerStateError::OutOfOrderSequence { .. })
    ));
}

#[test]
fn producer_epoch_bump_fences_old_epoch_and_resets_sequence() {
    let mut states = ProducerStates::default();
    states.apply(&batch_header(3, 5, 1, 0), None, NOW);
    assert!(matches!(
        states.validate_batch(&batch_header(2, 6, 1, 1)),
        Err(ProducerStateError::Fenced { .. })
    ));
    assert!(matches!(
        states.validate_batch(&batch_header(4, 6, 1, 1)),
        Err(ProducerStateError::OutOfOrderSequence { .. })
    ));
    assert_eq!(states.validate_batch(&batch_header(4, 0, 1, 1)), Ok(None));
}

#[test]
fn sequence_number_wraps_to_zero_after_i32_max() {
    let mut states = ProducerStates::default();
    states.apply(&batch_header(0, i32::MAX, 1, 0), None, NOW);
    assert_eq!(states.validate_batch(&batch_header(0, 0, 1, 1)), Ok(None));
    let mut states = ProducerStates::default();
    let wrapping = batch_header(0, i32::MAX - 1, 4, 0);
    assert_eq!(wrapping.last_sequence(), 1);
    states.apply(&wrapping, None, NOW);
    assert_eq!(states.validate_batch(&batch_header(0, 2, 1, 4)), Ok(None));
    let loaded = ProducerStates::from_snapshot(&states.to_snapshot()).unwrap();
    assert_eq!(
        loaded
            .validate_batch(&wrapping)
            .unwrap()
            .unwrap()
            .first_offset,
        Offset(0)
    );
}

#[test]
fn snapshot_round_trips_and_corruption_is_detected() {
    let mut states = ProducerStates::default();
    states.apply(&batch_header(0, 0, 3, 10), None, NOW);
    let bytes = states.to_snapshot();
    assert_eq!(ProducerStates::from_snapshot(&bytes), Some(states));
    for at in 0..bytes.len() {
        let mut bad = bytes.clone();
        bad[at] ^= 1;
        assert_eq!(ProducerStates::from_snapshot(&bad), None, "byte {at}");
        assert_eq!(
            ProducerStates::from_snapshot(&bytes[..at]),
            None,
            "truncated at {at}"
        );
    }
}

#[test]
fn open_transaction_holds_back_last_stable_offset() {
    let mut states = ProducerStates::default();
    let mut first = batch_header(0, 0, 2, 5);
    first.attributes |= 0x10;
    states.apply(&first, None, NOW);
    assert_eq!(states.first_unstable_offset(Offset(7)), Some(Offset(5)));
    let mut marker = batch_header(0, -1, 1, 7);
    marker.attributes |= 0x30;
    assert_eq!(states.apply(&marker, Some((3, true)), NOW), Some(Offset(5)));
    assert_eq!(
        states.first_unstable_offset(Offset(7)),
        Some(Offset(5)),
        "the marker is not yet below the high watermark"
    );
    states.on_high_watermark(Offset(8));
    assert_eq!(states.first_unstable_offset(Offset(8)), None);
}

fn instant_at(ms: i64) -> MonotonicTime {
    MonotonicTime::default().plus_millis(ms)
}

/// Record timestamps far before or after the broker's time do not affect expiration.
#[test]
fn idle_producer_expires_regardless_of_record_timestamps() {
    for dated in [0, 1_000, i64::MAX / 2] {
        let mut states = ProducerStates::default();
        let batch = |sequence: i32| {
            let mut header = batch_header(0, sequence, 1, i64::from(sequence));
            header.max_timestamp = Timestamp(dated);
            header
        };
        states.apply(&batch(0), None, NOW);
        states.expire_idle_producers(instant_at(1_000_000), 1_000);
        states.expire_idle_producers(instant_at(1_000_999), 1_000);
        states.apply(&batch(1), None, NOW);
        states.expire_idle_producers(instant_at(1_001_500), 1_000);
        assert!(
            states.validate_batch(&batch(1)).unwrap().is_some(),
            "a retry should be recognized as a duplicate"
        );
        states.on_duplicate(ProducerId(7), NOW);
        states.expire_idle_producers(instant_at(1_002_600), 1_000);
        states.expire_idle_producers(instant_at(1_003_599), 1_000);
        assert!(!states.is_empty());
        states.expire_idle_producers(instant_at(1_003_600), 1_000);
        assert!(states.is_empty());
    }
}

#[test]
fn idle_time_of_producer_loaded_from_snapshot_is_measured_from_load() {
    let mut states = ProducerStates::default();
    states.apply(&batch_header(0, 0, 1, 0), None, NOW);
    let mut states = ProducerStates::from_snapshot(&states.to_snapshot()).unwrap();
    states.expire_idle_producers(instant_at(5_000_000), 1_000);
    states.expire_idle_producers(instant_at(5_000_999), 1_000);
    assert!(!states.is_empty());
    states.expire_idle_producers(instant_at(5_001_000), 1_000);
    assert!(states.is_empty());
}

/// Kafka expires a producer by the timestamp in the snapshot, both in its periodic check and when it opens the log.
#[test]
fn snapshot_stores_activity_time_not_record_timestamp() {
    let stored_time = |states: &ProducerStates| {
        let loaded = ProducerStates::from_snapshot(&states.to_snapshot()).unwrap();
        loaded.iter().map(|(_, entry)| entry.last_timestamp).next()
    };
    let mut states = ProducerStates::default();
    let day = Timestamp(1_000 + 86_400_000);
    states.apply(&batch_header(0, 0, 1, 0), None, day);
    assert_eq!(stored_time(&states), Some(day));
    let later = Timestamp(day.0 + 500);
    states.on_duplicate(ProducerId(7), later);
    assert_eq!(stored_time(&states), Some(later));
    let states = ProducerStates::from_snapshot(&states.to_snapshot()).unwrap();
    assert_eq!(
        stored_time(&states),
        Some(later),
        "the time should survive a snapshot rewrite without producer activity"
    );
}

/// Returns the header of a transactional batch. In these tests, as with a real coordinator, markers carry the bumped
/// epoch.
fn transactional_header(epoch: i16, sequence: i32, offset: i64) -> BatchHeader {
    let header = batch_header(epoch, sequence, 1, offset);
    BatchHeader {
        attributes: 0x10,
        ..header
    }
}

fn marker_header(epoch: i16, offset: i64) -> BatchHeader {
    BatchHeader {
        attributes: 0x30,
        base_sequence: -1,
        ..batch_header(epoch, 0, 1, offset)
    }
}

#[test]
fn batch_arriving_after_transaction_end_is_rejected() {
    let producer = ProducerId(7);
    let mut states = ProducerStates::default();
    let guard = states
        .new_transaction(producer, ProducerEpoch(0), false)
        .unwrap();
    assert!(
        guard.is_some(),
        "the transaction should need verification by the coordinator"
    );
    assert_eq!(
        states.check_transaction(&transactional_header(0, 0, 0), None),
        Err(ProducerStateError::NoTransaction { id: producer })
    );
    assert_eq!(
        states.check_transaction(&transactional_header(0, 0, 0), guard),
        Ok(())
    );
    states.apply(&transactional_header(0, 0, 0), None, NOW);
    assert_eq!(
        states.new_transaction(producer, ProducerEpoch(0), false),
        Ok(None),
        "a transaction that has written to the log should need no verification"
    );
    assert_eq!(
        states.check_transaction(&transactional_header(0, 1, 1), None),
        Ok(())
    );
    // If the producer epoch is not bumped between transactions, the transaction marker is the only sign that the
    // transaction verified with the coordinator has ended.
    let guard = ProducerStates::default()
        .new_transaction(producer, ProducerEpoch(0), false)
        .unwrap();
    states.apply(&marker_header(0, 1), Some((3, false)), NOW);
    assert_eq!(
        states.check_transaction(&transactional_header(0, 1, 2), guard),
        Err(ProducerStateError::NoTransaction { id: producer }),
        "a guard from the previous transaction should be rejected"
    );
    assert_eq!(
        states.check_transaction(&transactional_header(0, 0, 2), None),
        Ok(()),
        "a retry should be accepted"
    );
    let guard = states
        .new_transaction(producer, ProducerEpoch(0), false)
        .unwrap();
    assert_eq!(
        states.check_transaction(&transactional_header(0, 1, 2), guard),
        Ok(())
    );
    // If the marker bumps the producer epoch, later batches with the old epoch are fenced.
    states.apply(&marker_header(1, 2), Some((3, false)), NOW);
    assert!(matches!(
        states.new_transaction(producer, ProducerEpoch(0), false),
        Err(ProducerStateError::Fenced { .. })
    ));
}

/// A client starts its next transaction as soon as the outcome of the previous one is decided, so the new transaction's
/// first batch can arrive before the old one's marker.
#[test]
fn late_marker_of_previous_transaction_does_not_end_next_transaction() {
    let producer = ProducerId(7);
    let mut states = ProducerStates::default();
    states.apply(&transactional_header(0, 0, 0), None, NOW);
    let guard = states
        .new_transaction(producer, ProducerEpoch(1), true)
        .unwrap();
    states.apply(&marker_header(1, 1), Some((3, true)), NOW);
    assert_eq!(
        states.check_transaction(&transactional_header(1, 0, 2), guard),
        Ok(())
    );
    states.apply(&marker_header(2, 2), Some((3, false)), NOW);
    assert!(matches!(
        states.check_transaction(&transactional_header(1, 0, 3), guard),
        Err(ProducerStateError::Fenced { .. })
    ));
}

#[test]
fn duplicate_marker_does_not_end_next_transaction() {
    let producer = ProducerId(7);
    let mut states = ProducerStates::default();
    states.apply(&transactional_header(0, 0, 0), None, NOW);
    assert_eq!(
        states.check_marker(producer, ProducerEpoch(1), 3, true),
        Ok(true)
    );
    states.apply(&marker_header(1, 1), Some((3, true)), NOW);
    states.apply(&transactional_header(1, 0, 2), None, NOW);
    assert_eq!(
        states.check_marker(producer, ProducerEpoch(1), 3, true),
        Ok(false),
        "the marker should count as already written"
    );
    assert!(matches!(
        states.check_marker(producer, ProducerEpoch(0), 3, false),
        Err(ProducerStateError::Fenced { .. })
    ));
    let old = states.check_marker(producer, ProducerEpoch(2), 2, true);
    assert!(matches!(
        old,
        Err(ProducerStateError::CoordinatorFenced {
            current: 3,
            marker_coordinator_epoch: 2,
            ..
        })
    ));
    assert_eq!(
        states.check_marker(producer, ProducerEpoch(1), 3, false),
        Ok(true),
        "an operator should be able to end the transaction manually"
    );
}

#[test]
fn non_transactional_batch_is_rejected_during_open_transaction() {
    let mut states = ProducerStates::default();
    states.apply(&transactional_header(0, 0, 0), None, NOW);
    assert_eq!(
        states.validate_batch(&batch_header(0, 1, 1, 1)),
        Err(ProducerStateError::NotTransactional { id: ProducerId(7) })
    );
    assert_eq!(
        states.validate_batch(&transactional_header(0, 1, 1)),
        Ok(None)
    );
}

#[test]
fn unknown_producer_must_start_at_sequence_zero_if_epoch_is_bumped_per_transaction() {
    let states = ProducerStates::default();
    let guard = states
        .new_transaction(ProducerId(7), ProducerEpoch(0), false)
        .unwrap();
    assert_eq!(
        states.check_transaction(&transactional_header(0, 4, 0), guard),
        Ok(()),
        "the producer's epoch may predate the log, so any sequence should be accepted"
    );
    let guard = states
        .new_transaction(ProducerId(7), ProducerEpoch(0), true)
        .unwrap();
    assert!(matches!(
        states.check_transaction(&transactional_header(0, 4, 0), guard),
        Err(ProducerStateError::OutOfOrderSequence { .. })
    ));
    assert_eq!(
        states.check_transaction(&transactional_header(0, 0, 0), guard),
        Ok(())
    );
}
