use super::{RemoteLog, SegmentPrefix};
use crate::{LeaderEpochHistory, RemoteLogMetadataEvent, RemoteSegment, SegmentState};
use types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

/// Returns a remote segment with the given offset range and leader epochs.
pub(crate) fn segment(id: u128, range: (i64, i64), epochs: &[(i32, i64)]) -> RemoteSegment {
    RemoteSegment {
        id: Uuid(id),
        first_offset: Offset(range.0),
        last_offset: Offset(range.1),
        broker: NodeId(1),
        max_timestamp: Timestamp(range.1),
        updated_at: Timestamp(0),
        epochs: epochs
            .iter()
            .map(|(epoch, offset)| (LeaderEpoch(*epoch), Offset(*offset)))
            .collect(),
        bytes: 100,
        custom_metadata: None,
        state: SegmentState::CopyStarted,
        has_aborted: false,
    }
}

pub(crate) fn epoch_history(epochs: &[(i32, i64)]) -> LeaderEpochHistory {
    LeaderEpochHistory::new(
        epochs
            .iter()
            .map(|(epoch, offset)| (LeaderEpoch(*epoch), Offset(*offset)))
            .collect(),
    )
}

pub(crate) fn state_change_event(id: u128, state: SegmentState) -> RemoteLogMetadataEvent {
    RemoteLogMetadataEvent::SegmentUpdated {
        id: Uuid(id),
        broker: NodeId(1),
        event_time: Timestamp(0),
        custom_metadata: None,
        state,
    }
}

/// Returns a remote log in which all these segments are fully uploaded.
pub(crate) fn uploaded_log(segments: impl IntoIterator<Item = RemoteSegment>) -> RemoteLog {
    let mut log = RemoteLog::default();
    for segment in segments {
        let id = segment.id.0;
        log.apply(RemoteLogMetadataEvent::SegmentAdded(segment));
        log.apply(state_change_event(id, SegmentState::CopyFinished));
    }
    log
}

#[test]
fn remote_segment_is_readable_only_in_copy_finished_state() {
    let (mut log, history) = (RemoteLog::default(), epoch_history(&[(0, 0)]));
    let found = |log: &RemoteLog| {
        log.find_segment_for_offset(Offset(5), &history)
            .map(|found| found.segment.id.0)
    };
    log.apply(RemoteLogMetadataEvent::SegmentAdded(segment(
        7,
        (0, 9),
        &[(0, 0)],
    )));
    assert_eq!(found(&log), None);
    log.apply(state_change_event(7, SegmentState::CopyFinished));
    assert_eq!(found(&log), Some(7));
    log.apply(state_change_event(7, SegmentState::DeleteStarted));
    assert_eq!(found(&log), None);
    // A slow node reports the finished upload late.
    log.apply(state_change_event(7, SegmentState::CopyFinished));
    assert_eq!(found(&log), None);
    assert!(!log.is_empty());
    log.apply(state_change_event(7, SegmentState::DeleteFinished));
    log.apply(state_change_event(7, SegmentState::CopyFinished));
    assert!(log.is_empty());
}

/// KAFKA-16890, KAFKA-15241: a deposed leader uploaded records that no replica has anymore.
#[test]
fn segments_with_divergent_epochs_are_not_read() {
    let of_epoch_1 = segment(1, (0, 99), &[(0, 0), (1, 50)]);
    let of_epoch_2 = segment(2, (0, 79), &[(0, 0), (2, 50)]);
    let log = uploaded_log([of_epoch_1, of_epoch_2]);
    let now = epoch_history(&[(0, 0), (2, 50)]);
    assert_eq!(
        log.find_segment_for_offset(Offset(60), &now)
            .map(|found| found.segment.id.0),
        Some(2)
    );
    assert_eq!(log.contiguous_end_offset(Offset(0), &now), Offset(80));
    // If the oldest entries of the leader epoch history have been removed, only the remaining epochs are compared. The
    // segment that was uploaded in epoch 1 therefore matches the history.
    let truncated = epoch_history(&[(1, 60)]);
    assert_eq!(
        log.contiguous_end_offset(Offset(60), &truncated),
        Offset(100)
    );
    assert_eq!(
        log.find_segment_for_offset(Offset(60), &LeaderEpochHistory::default()),
        None,
        "without leader epochs, no segment should match the log"
    );
}

/// Regression test for a bug found by the simulator. A follower deleted records that it needed as the leader.
#[test]
fn follower_relies_only_on_segments_that_stay_readable_if_it_is_elected() {
    let log = uploaded_log([
        segment(1, (0, 19), &[(0, 0)]),
        segment(2, (20, 46), &[(0, 20)]),
    ]);

    for (follower_end, awaited_end) in [(19, Some(20)), (20, Some(47)), (46, Some(47)), (47, None)]
    {
        let as_follower = epoch_history(&[(0, 0)]);
        let as_leader = epoch_history(&[(0, 0), (1, follower_end)]);
        let readable_end = log.contiguous_end_offset(Offset(0), &as_leader);

        let coverage = log.coverage_below(Offset(0), Offset(follower_end), &as_follower);
        assert_eq!(coverage.end, readable_end);
        assert_eq!(coverage.next_end, awaited_end.map(Offset));
    }
}

#[test]
fn covering_segments_picks_fewest_segments_among_overlapping_ones() {
    let epochs = &[(0, 0)];
    let ranges = [(0, 9), (0, 4), (5, 14), (10, 19), (8, 21), (30, 39)];
    let log = uploaded_log(
        ranges
            .into_iter()
            .zip(1..)
            .map(|(range, id)| segment(id, range, &[(0, range.0)])),
    );
    let history = epoch_history(epochs);
    let ids = |from| {
        log.covering_segments(Offset(from), &history)
            .iter()
            .map(|segment| segment.id.0)
            .collect::<Vec<_>>()
    };
    assert_eq!(ids(0), [1, 5]);
    assert_eq!(ids(6), [3, 5]);
    assert_eq!(ids(22), Vec::<u128>::new());
    assert_eq!(log.contiguous_end_offset(Offset(3), &history), Offset(22));
    assert_eq!(
        log.contiguous_start_offset(Offset(0), Offset(40), &history),
        Offset(30)
    );
    assert_eq!(
        log.contiguous_start_offset(Offset(0), Offset(15), &history),
        Offset(0)
    );
    assert_eq!(
        log.contiguous_start_offset(Offset(0), Offset(50), &history),
        Offset(50)
    );
}

#[test]
fn search_for_aborts_skips_divergent_segments_and_those_without_any() {
    let with_aborts = |id, range: (i64, i64), epoch| RemoteSegment {
        has_aborted: true,
        ..segment(id, range, &[(epoch, range.0)])
    };
    let log = uploaded_log([
        with_aborts(1, (0, 9), 0),
        with_aborts(2, (10, 19), 0),
        segment(3, (10, 19), &[(1, 10)]),
        with_aborts(4, (20, 29), 1),
    ]);
    let history = epoch_history(&[(0, 0), (1, 10)]);
    let next = |offset| {
        log.next_segment_with_aborts(Offset(offset), &history)
            .map(|found| found.segment.id.0)
    };
    assert_eq!([9, 10, 30].map(next), [Some(1), Some(4), None]);
}

/// A mirror has truncated the log to offset 15, and its new leader has only the records from offset 13.
#[test]
fn beginning_of_a_divergent_segment_stays_readable() {
    let divergent = RemoteSegment {
        has_aborted: true,
        ..segment(2, (10, 19), &[(0, 10)])
    };
    let log = uploaded_log([
        segment(1, (0, 9), &[(0, 0)]),
        divergent,
        segment(3, (13, 29), &[(0, 13), (7, 15)]),
    ]);
    let history = epoch_history(&[(0, 0), (7, 15)]);
    let summary = |prefix: SegmentPrefix<'_>| (prefix.segment.id.0, prefix.end.0);

    let read = |offset| {
        log.find_segment_for_offset(Offset(offset), &history)
            .map(summary)
    };
    assert_eq!(
        [12, 13, 15].map(read),
        [Some((2, 15)), Some((3, 30)), Some((3, 30))]
    );

    let aborts = |offset| {
        log.next_segment_with_aborts(Offset(offset), &history)
            .map(summary)
    };
    assert_eq!([0, 15].map(aborts), [Some((2, 15)), None]);

    let prefixes = log.readable_prefixes(Offset(0), &history);
    let prefixes: Vec<_> = prefixes.into_iter().map(summary).collect();
    assert_eq!(prefixes, [(1, 10), (2, 15), (3, 30)]);

    let start = log.readable_start_offset(Offset(0), Offset(30), &history);
    assert_eq!(start, Offset(0));
}

/// Regression test for a bug found by the simulator. After a failback, no backup of the partition was complete.
#[test]
fn replacement_of_a_truncated_segment_counts_as_uploaded() {
    let log = uploaded_log([
        segment(1, (12, 23), &[(0, 12)]),
        segment(2, (12, 17), &[(0, 12)]),
    ]);

    let coverage = log.coverage_below(Offset(12), Offset(18), &epoch_history(&[(0, 0)]));

    assert_eq!(coverage.end, Offset(18));
}
