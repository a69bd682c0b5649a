use super::{LocalLog, LocalSegment, TieringPlan, TieringPolicy, plan_tiering};
use crate::remote_log::tests::{epoch_history, segment, state_change_event, uploaded_log};
use crate::{RemoteLog, RemoteLogMetadataEvent, SegmentState};
use types::{NodeId, Offset, Timestamp, Uuid};

const LOCAL_NODE: NodeId = NodeId(1);
const RETAIN_ALL: TieringPolicy = TieringPolicy {
    delete_enabled: true,
    retention_ms: -1,
    retention_bytes: -1,
    copy_enabled: true,
    copy_lag_ms: 0,
    copy_lag_bytes: -1,
};

/// Returns a log with one closed segment for each base offset in `firsts`. Each segment has 100 bytes and ten records,
/// and its largest timestamp equals its last offset.
fn local_log(log_start: i64, firsts: &[i64]) -> LocalLog {
    let segment_at = |first: &i64| LocalSegment {
        first_offset: Offset(*first),
        last_offset: Offset(first + 9),
        bytes: 100,
        max_timestamp: Timestamp(first + 9),
    };
    LocalLog {
        log_start: Offset(log_start),
        local_start: Offset(firsts.first().copied().unwrap_or(0)),
        segments: firsts.iter().map(segment_at).collect(),
        bytes: 100 * firsts.len() as u64,
        epoch_history: epoch_history(&[(0, 0)]),
    }
}

fn ten_record_segments(ids_and_firsts: &[(u128, i64)]) -> RemoteLog {
    uploaded_log(
        ids_and_firsts
            .iter()
            .map(|(id, first)| segment(*id, (*first, first + 9), &[(0, *first)])),
    )
}

fn run_plan(now: i64, policy: &TieringPolicy, local: &LocalLog, remote: &RemoteLog) -> TieringPlan {
    plan_tiering(Timestamp(now), LOCAL_NODE, policy, local, remote)
}

#[test]
fn segments_are_uploaded_once_and_in_order() {
    let log = local_log(0, &[0, 10, 20]);
    assert_eq!(
        run_plan(0, &RETAIN_ALL, &log, &RemoteLog::default()).segment_to_upload,
        Some(log.segments[0])
    );
    assert_eq!(
        run_plan(0, &RETAIN_ALL, &log, &ten_record_segments(&[(1, 0)])).segment_to_upload,
        Some(log.segments[1])
    );
    assert_eq!(
        run_plan(
            0,
            &RETAIN_ALL,
            &log,
            &ten_record_segments(&[(1, 0), (2, 10), (3, 20)])
        ),
        TieringPlan::default()
    );
    let disabled = TieringPolicy {
        copy_enabled: false,
        ..RETAIN_ALL
    };
    assert_eq!(
        run_plan(0, &disabled, &log, &RemoteLog::default()).segment_to_upload,
        None
    );
}

/// Tests the upload delay configs from KIP-1241.
#[test]
fn upload_waits_for_copy_lag_ms_or_copy_lag_bytes() {
    let log = local_log(0, &[0, 10, 20]);
    let copy = |now, copy_lag_ms, copy_lag_bytes| {
        run_plan(
            now,
            &TieringPolicy {
                copy_lag_ms,
                copy_lag_bytes,
                ..RETAIN_ALL
            },
            &log,
            &RemoteLog::default(),
        )
        .segment_to_upload
        .is_some()
    };
    assert!(
        copy(9, 0, -1) && copy(9, 1000, 0),
        "if either lag is 0, the upload should start immediately"
    );
    assert!(!copy(1008, 1000, -1) && copy(1009, 1000, -1));
    assert!(copy(9, 1000, 200) && !copy(9, 1000, 201));
    assert!(!copy(9, -1, -1));
}

#[test]
fn retention_persists_log_start_offset_before_deleting_remote_segments() {
    let remote = ten_record_segments(&[(1, 0), (2, 10), (3, 20)]);
    let policy = TieringPolicy {
        retention_ms: 100,
        ..RETAIN_ALL
    };
    let first = run_plan(115, &policy, &local_log(0, &[20, 30]), &remote);
    assert_eq!(
        (first.log_start, &first.deletions[..]),
        (Offset(10), &[][..])
    );
    let second = run_plan(115, &policy, &local_log(10, &[20, 30]), &remote);
    assert_eq!(
        (second.log_start, &second.deletions[..]),
        (Offset(10), &[Uuid(1)][..])
    );
    // Size-based retention adds up remote and local bytes. A segment that is stored in both places is counted once.
    let by_size = TieringPolicy {
        retention_bytes: 250,
        ..RETAIN_ALL
    };
    assert_eq!(
        run_plan(0, &by_size, &local_log(0, &[20, 30]), &remote).log_start,
        Offset(10)
    );
    assert_eq!(
        run_plan(
            0,
            &TieringPolicy {
                delete_enabled: false,
                ..by_size
            },
            &local_log(0, &[20, 30]),
            &remote
        )
        .log_start,
        Offset(0)
    );
}

/// Local segments can pass their retention time while the object store is down. Such segments should be deleted rather
/// than uploaded.
#[test]
fn expired_segment_is_not_uploaded() {
    let policy = TieringPolicy {
        retention_ms: 100,
        ..RETAIN_ALL
    };
    let log = local_log(0, &[0, 10, 20]);
    let plan = run_plan(125, &policy, &log, &RemoteLog::default());
    assert_eq!(
        (plan.log_start, plan.segment_to_upload),
        (Offset(20), Some(log.segments[2]))
    );
}

/// KAFKA-17062, KAFKA-15168: a partial upload left by a killed node is deleted, but only once another remote segment
/// holds its records.
#[test]
fn partial_upload_is_deleted_only_after_another_segment_holds_its_records() {
    let mut remote = ten_record_segments(&[(1, 0)]);
    remote.apply(RemoteLogMetadataEvent::SegmentAdded(segment(
        2,
        (10, 19),
        &[(0, 10)],
    )));
    let log = local_log(0, &[0, 10, 20]);
    let plan = run_plan(0, &RETAIN_ALL, &log, &remote);
    assert_eq!(
        (plan.segment_to_upload, &plan.deletions[..]),
        (Some(log.segments[1]), &[][..])
    );
    remote.apply(RemoteLogMetadataEvent::SegmentAdded(segment(
        3,
        (10, 19),
        &[(0, 10)],
    )));
    remote.apply(state_change_event(3, SegmentState::CopyFinished));
    assert_eq!(run_plan(0, &RETAIN_ALL, &log, &remote).deletions, [Uuid(2)]);
    // If another node started the partial upload, it may still be in progress, so it is deleted only after the timeout.
    let of_another = |now| planned_deletions(NodeId(2), now, &log, &remote);
    assert_eq!(
        (of_another(0), of_another(600_001)),
        (vec![], vec![Uuid(2)])
    );
}

fn planned_deletions(me: NodeId, now: i64, log: &LocalLog, remote: &RemoteLog) -> Vec<Uuid> {
    plan_tiering(Timestamp(now), me, &RETAIN_ALL, log, remote).deletions
}

#[test]
fn interrupted_remote_segment_deletion_is_retried() {
    let mut remote = ten_record_segments(&[(1, 0), (2, 10)]);
    remote.apply(state_change_event(2, SegmentState::DeleteStarted));
    let log = local_log(0, &[0, 10]);
    assert_eq!(
        run_plan(0, &RETAIN_ALL, &log, &remote),
        TieringPlan {
            log_start: Offset(0),
            deletions: vec![Uuid(2)],
            segment_to_upload: Some(log.segments[1])
        }
    );
}

/// If a broker's disk is replaced with an empty one, Apache Kafka 4.4 deletes all remote segments of the partition
/// within seconds. Thalweg must not do this.
#[test]
fn remote_segments_are_not_deleted_when_local_log_is_empty() {
    let remote = ten_record_segments(&[(1, 0), (2, 10)]);
    let empty = LocalLog::default();
    assert_eq!(
        run_plan(
            i64::MAX,
            &TieringPolicy {
                retention_ms: 1,
                ..RETAIN_ALL
            },
            &empty,
            &remote
        ),
        TieringPlan::default()
    );
}
