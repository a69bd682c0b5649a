use super::{LocalLog, LocalSegment, Plan, TieringPolicy, plan};
use crate::remote_log::tests::{change, copied, lineage, segment};
use crate::{Event, RemoteLog, SegmentState};
use types::{NodeId, Offset, Timestamp, Uuid};

const ME: NodeId = NodeId(1);
const KEEP_ALL: TieringPolicy = TieringPolicy {
    deletes: true,
    retention_ms: -1,
    retention_bytes: -1,
    copies: true,
    copy_lag_ms: 0,
    copy_lag_bytes: -1,
};

/// Returns a log whose closed segments each have 100 bytes and ten records, with offsets as timestamps.
fn local(log_start: i64, firsts: &[i64]) -> LocalLog {
    let of = |first: &i64| LocalSegment {
        first: Offset(*first),
        last: Offset(first + 9),
        bytes: 100,
        max_timestamp: Timestamp(first + 9),
    };
    LocalLog {
        log_start: Offset(log_start),
        local_start: Offset(firsts.first().copied().unwrap_or(0)),
        segments: firsts.iter().map(of).collect(),
        bytes: 100 * firsts.len() as u64,
        lineage: lineage(&[(0, 0)]),
    }
}

fn tens(ids_and_firsts: &[(u128, i64)]) -> RemoteLog {
    copied(ids_and_firsts.iter().map(|(id, first)| segment(*id, (*first, first + 9), &[(0, *first)])))
}

fn ask(now: i64, policy: &TieringPolicy, local: &LocalLog, remote: &RemoteLog) -> Plan {
    plan(Timestamp(now), ME, policy, local, remote)
}

#[test]
fn segments_are_uploaded_once_and_in_order() {
    let log = local(0, &[0, 10, 20]);
    assert_eq!(ask(0, &KEEP_ALL, &log, &RemoteLog::default()).copy, Some(log.segments[0]));
    assert_eq!(ask(0, &KEEP_ALL, &log, &tens(&[(1, 0)])).copy, Some(log.segments[1]));
    assert_eq!(ask(0, &KEEP_ALL, &log, &tens(&[(1, 0), (2, 10), (3, 20)])), Plan::default());
    let disabled = TieringPolicy { copies: false, ..KEEP_ALL };
    assert_eq!(ask(0, &disabled, &log, &RemoteLog::default()).copy, None);
}

/// KIP-1241.
#[test]
fn a_copy_may_wait_for_age_or_for_newer_bytes() {
    let log = local(0, &[0, 10, 20]);
    let copy = |now, copy_lag_ms, copy_lag_bytes| {
        ask(now, &TieringPolicy { copy_lag_ms, copy_lag_bytes, ..KEEP_ALL }, &log, &RemoteLog::default()).copy.is_some()
    };
    assert!(copy(9, 0, -1) && copy(9, 1000, 0), "0 of either is at once");
    assert!(!copy(1008, 1000, -1) && copy(1009, 1000, -1));
    assert!(copy(9, 1000, 200) && !copy(9, 1000, 201));
    assert!(!copy(9, -1, -1));
}

#[test]
fn retention_deletes_only_after_log_start_is_persisted() {
    let remote = tens(&[(1, 0), (2, 10), (3, 20)]);
    let policy = TieringPolicy { retention_ms: 100, ..KEEP_ALL };
    let first = ask(115, &policy, &local(0, &[20, 30]), &remote);
    assert_eq!((first.log_start, &first.deletions[..]), (Offset(10), &[][..]));
    let second = ask(115, &policy, &local(10, &[20, 30]), &remote);
    assert_eq!((second.log_start, &second.deletions[..]), (Offset(10), &[Uuid(1)][..]));
    // Remote and local bytes are added together, and segments in both count once.
    let by_size = TieringPolicy { retention_bytes: 250, ..KEEP_ALL };
    assert_eq!(ask(0, &by_size, &local(0, &[20, 30]), &remote).log_start, Offset(10));
    assert_eq!(
        ask(0, &TieringPolicy { deletes: false, ..by_size }, &local(0, &[20, 30]), &remote).log_start,
        Offset(0)
    );
}

/// While the object store is down, local segments can outlive their retention.
#[test]
fn a_segment_that_has_expired_is_not_copied() {
    let policy = TieringPolicy { retention_ms: 100, ..KEEP_ALL };
    let log = local(0, &[0, 10, 20]);
    let plan = ask(125, &policy, &log, &RemoteLog::default());
    assert_eq!((plan.log_start, plan.copy), (Offset(20), Some(log.segments[2])));
}

/// KAFKA-17062, KAFKA-15168: a partial upload left by a killed node is deleted, but only once another remote segment
/// holds its records.
#[test]
fn partial_upload_is_deleted_once_superseded() {
    let mut remote = tens(&[(1, 0)]);
    remote.apply(Event::Begun(segment(2, (10, 19), &[(0, 10)])));
    let log = local(0, &[0, 10, 20]);
    let plan = ask(0, &KEEP_ALL, &log, &remote);
    assert_eq!((plan.copy, &plan.deletions[..]), (Some(log.segments[1]), &[][..]));
    remote.apply(Event::Begun(segment(3, (10, 19), &[(0, 10)])));
    remote.apply(change(3, SegmentState::CopyFinished));
    assert_eq!(ask(0, &KEEP_ALL, &log, &remote).deletions, [Uuid(2)]);
    // The upload may belong to another node and still be in progress.
    let of_another = |now| plan_of(NodeId(2), now, &log, &remote);
    assert_eq!((of_another(0), of_another(600_001)), (vec![], vec![Uuid(2)]));
}

fn plan_of(me: NodeId, now: i64, log: &LocalLog, remote: &RemoteLog) -> Vec<Uuid> {
    plan(Timestamp(now), me, &KEEP_ALL, log, remote).deletions
}

#[test]
fn started_deletion_is_finished() {
    let mut remote = tens(&[(1, 0), (2, 10)]);
    remote.apply(change(2, SegmentState::DeleteStarted));
    let log = local(0, &[0, 10]);
    assert_eq!(
        ask(0, &KEEP_ALL, &log, &remote),
        Plan { log_start: Offset(0), deletions: vec![Uuid(2)], copy: Some(log.segments[1]) }
    );
}

/// Apache Kafka 4.4 deletes all remote segments of a partition within seconds after its disk is replaced with an empty
/// one.
#[test]
fn empty_local_log_deletes_no_remote_segment() {
    let remote = tens(&[(1, 0), (2, 10)]);
    let empty = LocalLog::default();
    assert_eq!(ask(i64::MAX, &TieringPolicy { retention_ms: 1, ..KEEP_ALL }, &empty, &remote), Plan::default());
}
