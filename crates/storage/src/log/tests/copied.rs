//! A follower writes the batches of one response together.

use super::*;

/// Batches of one record each, as a leader has stamped them.
fn stamped(offsets: std::ops::Range<i64>) -> Vec<u8> {
    let at = |offset: i64| {
        let bytes = batch(offset, 1, 4);
        let batch = ValidBatch::internal(&bytes).unwrap();
        [&batch.stamp(Offset(offset), LeaderEpoch(0)), batch.payload()].concat()
    };
    offsets.flat_map(at).collect()
}

#[test]
fn copied_batches_cost_one_write() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    log.append_as_follower(Timestamp(0), &stamped(0..1)).unwrap();
    let before = disk.operations();
    log.append_as_follower(Timestamp(0), &stamped(1..10)).unwrap();
    assert_eq!(disk.operations() - before, 1);
    assert_eq!(read_all(&mut log, Offset::ZERO), (0..10).collect::<Vec<_>>());
}

#[test]
fn copied_batches_reach_their_segments_across_rolls_and_before_a_bad_one() {
    let disk = FaultyMemDisk::new(1);
    let mut log = new_log(&disk);
    let refused = log.append_as_follower(Timestamp(0), &[stamped(0..100), stamped(101..102)].concat());
    assert!(matches!(refused, Err(AppendError::NotContiguous { .. })));
    assert!(log.segment_count() > 2);
    commit(&disk, Path::new("/d"), None, &[log.ticket().unwrap().unwrap()]).unwrap();
    let (mut log, _) = reopen(&disk.crash(), false, Offset::ZERO).unwrap();
    assert_eq!(read_all(&mut log, Offset::ZERO), (0..100).collect::<Vec<_>>());
}

#[test]
fn r25_there_is_no_ticket_after_any_failed_call_of_a_copy() {
    for calls in 0.. {
        let disk = FaultyMemDisk::new(1);
        let mut log = new_log(&disk);
        disk.fail_after(Some(calls));
        let Err(error) = log.append_as_follower(Timestamp(0), &stamped(0..60)) else {
            return assert!(calls > 3, "only {calls} calls could fail");
        };
        disk.fail_after(None);
        assert!(matches!(error, AppendError::Offline(_)) && log.ticket().is_err(), "after {calls} calls");
    }
}
