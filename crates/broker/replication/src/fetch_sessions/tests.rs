use super::{
    FetchClient, FetchKind, FetchSessions, PartitionKey, PartitionRequest, PartitionResponseSummary, SessionCounters,
    SessionRequest, SessionTopic,
};
use std::time::Duration;
use types::{ErrorCode, MonotonicTime, SeededRng, Uuid};

fn partition_key(partition: i32) -> PartitionKey {
    (SessionTopic::Id(Uuid(9)), partition)
}

fn session_request(session_id: i32, epoch: i32, partitions: &[i32]) -> SessionRequest {
    let requested = PartitionRequest {
        fetch_offset: 0,
        current_leader_epoch: -1,
        last_fetched_epoch: -1,
        bytes_max: 100,
        log_start: -1,
    };
    SessionRequest {
        session_id,
        epoch,
        partitions: partitions.iter().map(|p| (partition_key(*p), requested)).collect(),
        forgotten_partitions: vec![],
        uses_topic_ids: true,
        client: FetchClient::Consumer,
    }
}

fn empty_response(high_watermark: i64) -> PartitionResponseSummary {
    PartitionResponseSummary {
        high_watermark,
        log_start: 0,
        tombstone_removal_offset: -1,
        must_respond: false,
        failed: false,
    }
}

fn open_session(sessions: &mut FetchSessions, partitions: &[i32]) -> i32 {
    let (kind, _) = sessions.start_fetch(MonotonicTime(0), session_request(0, 0, partitions)).unwrap();
    let FetchKind::Full(id) = kind else { panic!("{kind:?}") };
    let responses: Vec<_> = partitions.iter().map(|p| (partition_key(*p), empty_response(0))).collect();
    assert_eq!(sessions.record_response(kind, &responses), vec![true; partitions.len()]);
    id
}

#[test]
fn incremental_response_contains_only_changed_partitions() {
    let mut sessions = FetchSessions::new(10, SeededRng::new(1));
    let id = open_session(&mut sessions, &[0, 1, 2]);
    let (kind, all) = sessions.start_fetch(MonotonicTime(0), session_request(id, 1, &[])).unwrap();
    assert_eq!((kind, all.len()), (FetchKind::Incremental(id), 3));
    let busy = PartitionResponseSummary { must_respond: true, ..empty_response(0) };
    assert_eq!(
        sessions.record_response(
            kind,
            &[(partition_key(0), empty_response(0)), (partition_key(1), empty_response(5)), (partition_key(2), busy)]
        ),
        [false, true, true]
    );
}

/// Regression test from the simulator: a follower's high watermark stayed too low until the next record arrived.
#[test]
fn fetch_response_resends_partition_offsets_after_leader_epoch_change() {
    let mut sessions = FetchSessions::new(10, SeededRng::new(1));
    let id = open_session(&mut sessions, &[0, 1]);
    let mut next = session_request(id, 1, &[0, 1]);
    next.partitions[1].1.current_leader_epoch = 4;
    let (kind, _) = sessions.start_fetch(MonotonicTime(0), next).unwrap();
    assert_eq!(
        sessions.record_response(kind, &[(partition_key(0), empty_response(0)), (partition_key(1), empty_response(0))]),
        [false, true]
    );
}

#[test]
fn incremental_fetch_updates_the_partitions_in_its_session() {
    let mut sessions = FetchSessions::new(10, SeededRng::new(1));
    let id = open_session(&mut sessions, &[0, 1]);
    let mut next = session_request(id, 1, &[2]);
    next.forgotten_partitions = vec![partition_key(0)];
    let (_, all) = sessions.start_fetch(MonotonicTime(0), next).unwrap();
    assert_eq!(all.iter().map(|(k, _)| k.1).collect::<Vec<_>>(), [1, 2]);
    let mut last = session_request(id, 2, &[]);
    last.forgotten_partitions = vec![partition_key(1), partition_key(2)];
    assert_eq!(sessions.start_fetch(MonotonicTime(0), last).unwrap(), (FetchKind::Sessionless, vec![]));
    assert!(sessions.is_empty());
}

#[test]
fn fetch_that_does_not_match_its_session_is_rejected() {
    let mut sessions = FetchSessions::new(10, SeededRng::new(1));
    let id = open_session(&mut sessions, &[0]);
    let code = |sessions: &mut FetchSessions, request| sessions.start_fetch(MonotonicTime(0), request).unwrap_err();
    assert_eq!(code(&mut sessions, session_request(id, 7, &[])), ErrorCode::InvalidFetchSessionEpoch);
    assert_eq!(code(&mut sessions, session_request(id.wrapping_add(1), 1, &[])), ErrorCode::FetchSessionIdNotFound);
    let named = SessionRequest { uses_topic_ids: false, ..session_request(id, 1, &[]) };
    assert_eq!(code(&mut sessions, named), ErrorCode::FetchSessionTopicIdError);
    assert_eq!(
        sessions.start_fetch(MonotonicTime(0), session_request(id, -1, &[0])).unwrap().0,
        FetchKind::Sessionless
    );
    assert!(sessions.is_empty(), "epoch -1 should close the session");
}

#[test]
fn busy_partitions_do_not_starve_the_others() {
    let mut sessions = FetchSessions::new(10, SeededRng::new(1));
    let id = open_session(&mut sessions, &[0, 1, 2]);
    let (kind, _) = sessions.start_fetch(MonotonicTime(0), session_request(id, 1, &[])).unwrap();
    sessions.record_response(
        kind,
        &[
            (partition_key(0), PartitionResponseSummary { must_respond: true, ..empty_response(1) }),
            (partition_key(1), empty_response(0)),
            (partition_key(2), empty_response(0)),
        ],
    );
    let (_, all) = sessions.start_fetch(MonotonicTime(0), session_request(id, 2, &[])).unwrap();
    assert_eq!(all.iter().map(|(k, _)| k.1).collect::<Vec<_>>(), [1, 2, 0]);
}

/// Covers attack S48 of `docs/internals/attacks.md`.
#[test]
fn full_session_cache_evicts_only_sessions_unused_for_two_minutes() {
    let mut sessions = FetchSessions::new(2, SeededRng::new(1));
    let first = open_session(&mut sessions, &[0]);
    open_session(&mut sessions, &[0]);
    let rejected = sessions.start_fetch(MonotonicTime(0).plus_millis(119_999), session_request(0, 0, &[0])).unwrap();
    assert_eq!(rejected.0, FetchKind::Sessionless);
    let accepted = sessions.start_fetch(MonotonicTime(0).plus_millis(120_000), session_request(0, 0, &[0])).unwrap();
    assert!(matches!(accepted.0, FetchKind::Full(_)));
    assert_eq!(sessions.len(), 2);
    assert!(sessions.start_fetch(MonotonicTime(0), session_request(first, 1, &[])).is_err() || sessions.len() == 2);
}

/// Covers attack S48 of `docs/internals/attacks.md`.
#[test]
fn total_partitions_across_fetch_sessions_are_limited() {
    let mut sessions = FetchSessions::new(100, SeededRng::new(1));
    sessions.consumer_partitions.max = 10;
    let id = open_session(&mut sessions, &[0, 1, 2, 3]);
    open_session(&mut sessions, &[0, 1, 2, 3, 4]);
    // Two more partitions do not fit: the client is served without a session.
    let started = sessions.start_fetch(MonotonicTime(0), session_request(0, 0, &[5, 6])).unwrap();
    assert_eq!((started.0, started.1.len()), (FetchKind::Sessionless, 2));
    // A session may grow while there is room. Beyond that, the client has to start over.
    assert!(sessions.start_fetch(MonotonicTime(0), session_request(id, 1, &[7])).is_ok());
    assert!(sessions.start_fetch(MonotonicTime(0), session_request(id, 2, &[0, 1, 2, 3, 7])).is_ok());
    assert_eq!(
        sessions.start_fetch(MonotonicTime(0), session_request(id, 3, &[8])).unwrap_err(),
        ErrorCode::FetchSessionIdNotFound
    );
    assert_eq!((sessions.len(), sessions.cached_partitions()), (1, 5));
    // Closing a session, removing its partitions or evicting it frees capacity.
    let other = open_session(&mut sessions, &[0, 1, 2, 3, 4]);
    let mut forgetful = session_request(other, 1, &[]);
    forgetful.forgotten_partitions = vec![partition_key(0), partition_key(1)];
    sessions.start_fetch(MonotonicTime(0), forgetful).unwrap();
    assert_eq!(sessions.cached_partitions(), 8);
    let later = MonotonicTime(0).plus_millis(super::MIN_EVICTION_AGE_MS + 1);
    assert!(matches!(
        sessions.start_fetch(later, session_request(0, 0, &[1, 2, 3, 4, 5, 6, 7, 8])),
        Ok((FetchKind::Full(_), _))
    ));
    assert_eq!((sessions.len(), sessions.cached_partitions()), (1, 8));
    assert!(matches!(sessions.start_fetch(later, session_request(0, 0, &[0; 11])), Ok((FetchKind::Sessionless, _))));
    assert_eq!(sessions.take_counters(), SessionCounters { evictions: 3, slot_denials: 0, partition_denials: 2 });
}

fn partition_indexes(partitions: &[(PartitionKey, PartitionRequest)]) -> Vec<i32> {
    partitions.iter().map(|(key, _)| key.1).collect()
}

#[test]
fn idle_partition_is_skipped_until_woken_or_requested() {
    let mut sessions = FetchSessions::new(10, SeededRng::new(1));
    let id = open_session(&mut sessions, &[0, 1, 2, 3]);
    sessions.mark_idle(id, [0, 1, 2].map(partition_key).iter(), MonotonicTime(0), Duration::from_secs(5));
    assert_eq!(partition_indexes(&sessions.start_fetch(MonotonicTime(0), session_request(id, 1, &[])).unwrap().1), [3]);
    [1, 1, 3, 9].map(partition_key).iter().for_each(|key| sessions.wake(id, key));
    assert_eq!(
        partition_indexes(&sessions.take_woken(id)),
        [1],
        "partition 3 is already in the waiting fetch, and partition 1 should be returned once"
    );
    assert_eq!(partition_indexes(&sessions.take_woken(id)), []);
    assert_eq!(
        partition_indexes(&sessions.start_fetch(MonotonicTime(0), session_request(id, 2, &[0, 4])).unwrap().1),
        [0, 1, 3, 4]
    );
    assert_eq!(
        partition_indexes(&sessions.take_woken(id)),
        [],
        "partitions that the fetch started with should not be reported as woken"
    );
    let fewer = SessionRequest { forgotten_partitions: vec![partition_key(0)], ..session_request(id, 3, &[]) };
    assert_eq!(
        partition_indexes(&sessions.start_fetch(MonotonicTime(0), fewer).unwrap().1),
        [1, 3, 4],
        "forgetting a partition should leave partition 2 idle"
    );
}

/// Idle partitions must still be read periodically. Otherwise the leader would remove a follower from the ISR just
/// because the partition receives no records.
#[test]
fn every_idle_partition_is_swept_within_two_periods() {
    const PERIOD_MS: i64 = 1_000;
    for (partitions, step_ms) in [(1, 10), (7, 1), (7, 280), (1_000, 3), (1_000, 500)] {
        let all: Vec<i32> = (0..partitions).collect();
        let mut sessions = FetchSessions::new(10, SeededRng::new(1));
        let id = open_session(&mut sessions, &all);
        let (mut seen_ms, mut active, mut reads) = (vec![0; all.len()], all, 0);
        for (epoch, now_ms) in (1..).zip((0..10 * PERIOD_MS).step_by(step_ms)) {
            let now = MonotonicTime(0).plus_millis(now_ms);
            let keys: Vec<PartitionKey> = active.into_iter().map(partition_key).collect();
            sessions.mark_idle(id, keys.iter(), now, Duration::from_millis(PERIOD_MS as u64));
            active = partition_indexes(&sessions.start_fetch(now, session_request(id, epoch, &[])).unwrap().1);
            active.iter().for_each(|index| seen_ms[*index as usize] = now_ms);
            reads += active.len();
            assert!(
                seen_ms.iter().all(|seen| now_ms - seen <= 2 * PERIOD_MS),
                "an idle partition was not swept in time: {partitions} partitions, at {now_ms} ms"
            );
        }
        assert!(
            reads <= 10 * partitions as usize,
            "too many reads: {reads} for {partitions} partitions in ten periods"
        );
    }
}

/// Requests a session at `now_ms`, and returns its ID if it was created.
fn request_session(sessions: &mut FetchSessions, now_ms: i64, client: FetchClient, partitions: &[i32]) -> Option<i32> {
    let request = SessionRequest { client, ..session_request(0, 0, partitions) };
    sessions.start_fetch(MonotonicTime(0).plus_millis(now_ms), request).unwrap().0.session_id()
}

#[test]
fn follower_evicts_active_consumer_but_nobody_evicts_active_follower() {
    let (consumer, follower) = (FetchClient::Consumer, FetchClient::Follower { local_replicas: 1 });
    let mut sessions = FetchSessions::new(3, SeededRng::new(1));
    let ids = [(0, follower), (1, consumer), (2, consumer)]
        .map(|(now_ms, client)| request_session(&mut sessions, now_ms, client, &[0]).unwrap());
    assert_eq!(request_session(&mut sessions, 3, consumer, &[0]), None);
    assert!(request_session(&mut sessions, 4, follower, &[0]).is_some());
    assert_eq!(ids.map(|id| sessions.sessions.contains_key(&id)), [true, false, true]);
    assert!(request_session(&mut sessions, 5, follower, &[0]).is_some());
    assert_eq!([consumer, follower].map(|client| request_session(&mut sessions, 6, client, &[0])), [None, None]);
    assert_eq!(sessions.take_counters(), SessionCounters { evictions: 2, slot_denials: 3, partition_denials: 0 });
    assert!(request_session(&mut sessions, 120_000, consumer, &[0]).is_some(), "an unused follower is evictable");
    assert_eq!((sessions.consumer_partitions.used, sessions.follower_partitions.used), (1, 2));
}

#[test]
fn follower_partition_limit_is_separate_and_grows_with_local_replicas() {
    let mut sessions = FetchSessions::new(10, SeededRng::new(1));
    sessions.consumer_partitions.max = 2;
    open_session(&mut sessions, &[0, 1]);
    // Pretend that other followers have used up the fixed part of the limit.
    sessions.follower_partitions.used = super::SESSION_PARTITIONS_MAX;
    let follower = |local_replicas| FetchClient::Follower { local_replicas };
    let id = request_session(&mut sessions, 0, follower(1), &[0, 1, 2, 3]).unwrap();
    assert_eq!(request_session(&mut sessions, 0, follower(1), &[0]), None);
    assert!(request_session(&mut sessions, 0, follower(2), &[0]).is_some());
    // A limit that has fallen below the number in use does not end a session that adds nothing.
    let next = SessionRequest { client: follower(0), ..session_request(id, 1, &[0]) };
    assert_eq!(sessions.start_fetch(MonotonicTime(0), next).unwrap().0, FetchKind::Incremental(id));
    assert_eq!(sessions.take_counters(), SessionCounters { evictions: 0, slot_denials: 0, partition_denials: 1 });
}

#[test]
fn forgotten_partitions_are_compacted_only_when_they_are_the_majority() {
    let mut sessions = FetchSessions::new(10, SeededRng::new(1));
    let all: Vec<i32> = (0..8).collect();
    let id = open_session(&mut sessions, &all);
    for forgotten in 0..7 {
        let now = MonotonicTime(0).plus_millis(i64::from(forgotten) * 1_000);
        sessions.mark_idle(id, [7].map(partition_key).iter(), MonotonicTime(0), Duration::from_millis(1));
        let mut request = session_request(id, forgotten + 1, &[]);
        request.forgotten_partitions = vec![partition_key(forgotten)];
        // A full sweep is due, and must not bring back a forgotten partition.
        let read = sessions.start_fetch(now.plus_millis(1), request).unwrap().1;
        assert_eq!(partition_indexes(&read), (forgotten + 1..8).collect::<Vec<_>>());
        assert_eq!(sessions.cached_partitions(), read.len());
        assert_eq!(sessions.sessions[&id].partitions.len(), [8, 8, 8, 8, 3, 3, 1][forgotten as usize]);
    }
}
