use super::{
    FetchContext, FetchSession, PartitionKey, PartitionRequest, PartitionResponseSummary,
    PartitionToRead, SessionRequest, SessionTopic,
};
use crate::Isolation;
use types::{ErrorCode, Uuid};

const CONTEXT: FetchContext = FetchContext {
    follower: None,
    isolation: Isolation::ReadUncommitted,
    acl_version: 0,
};
const UNCHANGED: PartitionResponseSummary = PartitionResponseSummary {
    high_watermark: 0,
    log_start: 0,
    tombstone_removal_offset: -1,
    must_respond: false,
    has_omitted_records: false,
    failed: false,
    is_idle: false,
    is_drained: false,
};
const IDLE: PartitionResponseSummary = PartitionResponseSummary {
    is_idle: true,
    ..UNCHANGED
};
const OMITTED: PartitionResponseSummary = PartitionResponseSummary {
    has_omitted_records: true,
    ..UNCHANGED
};
const WITH_RECORDS: PartitionResponseSummary = PartitionResponseSummary {
    must_respond: true,
    ..UNCHANGED
};

fn partition_key(partition: i32) -> PartitionKey {
    PartitionKey {
        topic: SessionTopic::Id(Uuid(9)),
        index: partition,
    }
}

fn request(epoch: i32, partitions: &[i32], forgotten: &[i32]) -> SessionRequest {
    let requested = PartitionRequest {
        fetch_offset: 0,
        current_leader_epoch: -1,
        last_fetched_epoch: -1,
        bytes_max: 100,
        log_start: -1,
    };
    SessionRequest {
        epoch,
        partitions: partitions
            .iter()
            .map(|index| (partition_key(*index), requested))
            .collect(),
        forgotten_partitions: forgotten.iter().copied().map(partition_key).collect(),
        uses_topic_ids: true,
        context: CONTEXT,
    }
}

/// Opens a session with the partitions `0..count`, whose tokens equal their indexes.
fn open_session(count: i32, response: PartitionResponseSummary) -> FetchSession {
    let mut session = FetchSession::new(true, CONTEXT);
    for partition in
        session.add_initial_partitions(request(0, &Vec::from_iter(0..count), &[]).partitions)
    {
        session.record_response(partition.token, response);
    }
    session
}

fn indexes(partitions: &[PartitionToRead]) -> Vec<i32> {
    partitions
        .iter()
        .map(|partition| partition.key.index)
        .collect()
}

/// Applies `request`, and returns the indexes of the partitions to read.
fn fetch(session: &mut FetchSession, request: SessionRequest) -> Vec<i32> {
    session.update(request).unwrap();
    indexes(&session.active_partitions())
}

#[test]
fn incremental_response_contains_only_changed_partitions() {
    let mut session = open_session(3, UNCHANGED);
    assert_eq!(fetch(&mut session, request(1, &[], &[])), [0, 1, 2]);
    let responses = [
        (0, UNCHANGED),
        (
            1,
            PartitionResponseSummary {
                high_watermark: 5,
                ..IDLE
            },
        ),
        (2, WITH_RECORDS),
    ];
    assert_eq!(
        responses.map(|(token, response)| session.record_response(token, response)),
        [false, true, true]
    );
}

/// Regression test from the simulator: a follower's high watermark stayed too low until the next record arrived.
#[test]
fn fetch_response_resends_partition_offsets_after_leader_epoch_change() {
    let mut session = open_session(2, UNCHANGED);
    let mut next = request(1, &[0, 1], &[]);
    next.partitions[1].1.current_leader_epoch = 4;
    fetch(&mut session, next);
    assert_eq!(
        [0, 1].map(|token| session.record_response(token, UNCHANGED)),
        [false, true]
    );
}

#[test]
fn incremental_fetch_updates_the_partitions_in_its_session() {
    let mut session = open_session(2, UNCHANGED);
    assert_eq!(fetch(&mut session, request(1, &[2], &[0])), [1, 2]);
    assert_eq!(
        session.update(request(2, &[], &[0, 1, 2])).unwrap(),
        [1, 2].map(partition_key)
    );
    assert_eq!(session.partition_count(), 0);
}

#[test]
fn fetch_that_does_not_match_its_session_is_rejected() {
    let mut session = open_session(1, UNCHANGED);
    assert_eq!(
        session.update(request(7, &[], &[])),
        Err(ErrorCode::InvalidFetchSessionEpoch)
    );
    let named = SessionRequest {
        uses_topic_ids: false,
        ..request(1, &[], &[])
    };
    assert_eq!(
        session.update(named),
        Err(ErrorCode::FetchSessionTopicIdError)
    );
    assert_eq!(session.epoch(), 1);
}

#[test]
fn busy_partitions_do_not_starve_the_others() {
    let mut session = open_session(3, UNCHANGED);
    session.record_response(0, WITH_RECORDS);
    assert_eq!(fetch(&mut session, request(1, &[], &[])), [1, 2, 0]);
}

#[test]
fn partition_whose_batch_did_not_fit_between_busy_ones_comes_first() {
    let mut session = open_session(5, UNCHANGED);
    fetch(&mut session, request(1, &[], &[]));

    let responses = [WITH_RECORDS, UNCHANGED, WITH_RECORDS, OMITTED, WITH_RECORDS];
    for (token, response) in responses.into_iter().enumerate() {
        session.record_response(token, response);
    }

    assert_eq!(fetch(&mut session, request(2, &[], &[])), [3, 4, 0, 1, 2]);
}

#[test]
fn idle_partition_is_skipped_until_it_changes_or_is_requested() {
    let mut session = open_session(4, IDLE);
    assert_eq!(fetch(&mut session, request(1, &[3], &[])), [3]);
    assert_eq!(
        indexes(&session.activate(&[1, 1, 3, 9])),
        [1],
        "partition 3 is already in the waiting fetch"
    );
    assert_eq!(fetch(&mut session, request(2, &[0, 4], &[])), [0, 1, 3, 4]);
    assert_eq!(
        fetch(&mut session, request(3, &[], &[0])),
        [1, 3, 4],
        "partition 2 should stay idle"
    );
    assert_eq!(
        indexes(&session.activate(&[0])),
        [],
        "a forgotten partition should not come back"
    );
}

#[test]
fn idle_partitions_are_read_again_after_the_acls_change() {
    let mut session = open_session(2, IDLE);
    assert_eq!(fetch(&mut session, request(1, &[], &[])), []);
    let next = SessionRequest {
        context: FetchContext {
            acl_version: 1,
            ..CONTEXT
        },
        ..request(2, &[], &[])
    };
    assert_eq!(fetch(&mut session, next), [0, 1]);
}

#[test]
fn forgotten_partitions_are_compacted_only_when_they_are_the_majority() {
    let mut session = open_session(8, IDLE);
    for forgotten in 0..4 {
        assert_eq!(
            fetch(&mut session, request(forgotten + 1, &[], &[forgotten])),
            []
        );
    }
    assert_eq!(session.partitions.len(), 8);
    assert_eq!(
        fetch(&mut session, request(5, &[], &[4])),
        [5, 6, 7],
        "the partitions must get their new tokens"
    );
    assert_eq!(session.partitions.len(), 3);
}

#[test]
fn drained_partition_is_not_read_again_when_the_consumer_moves_to_its_end() {
    let drained = PartitionResponseSummary {
        high_watermark: 7,
        is_drained: true,
        ..WITH_RECORDS
    };
    let mut session = open_session(4, drained);
    session.activate(&[2]);

    // Partition 1 is not at its end, 2 has changed since, and 3 is not listed because its records were not processed.
    let mut next = request(1, &[0, 1, 2], &[]);
    for ((_, partition), offset) in next.partitions.iter_mut().zip([7, 6, 7]) {
        partition.fetch_offset = offset;
    }

    assert_eq!(fetch(&mut session, next), [1, 2, 3]);
    assert_eq!(indexes(&session.activate(&[0])), [0]);
}

/// Applies `request` at `millis`, and returns the limit on its wait in milliseconds.
fn wait_ms(session: &mut FetchSession, request: SessionRequest, millis: i64) -> Option<u128> {
    session.update(request).unwrap();
    let now = types::MonotonicTime(0).plus_millis(millis);
    session.wait_max(now).map(|wait| wait.as_millis())
}

#[test]
fn wait_is_short_while_a_consumer_buffers_a_partition() {
    let mut session = open_session(3, IDLE);
    assert_eq!(wait_ms(&mut session, request(1, &[0], &[2]), 0), None);
    session.record_response(0, WITH_RECORDS);

    assert_eq!(wait_ms(&mut session, request(2, &[], &[0]), 100), Some(2));
    assert_eq!(wait_ms(&mut session, request(3, &[], &[]), 140), Some(10));
    assert_eq!(wait_ms(&mut session, request(4, &[0], &[]), 150), None);
}

#[test]
fn paused_consumer_soon_waits_in_full() {
    let mut session = open_session(2, WITH_RECORDS);
    let mut wait = wait_ms(&mut session, request(1, &[], &[0]), 0).unwrap();
    let mut millis = 0;

    while wait < 500 {
        millis += i64::try_from(wait).unwrap();
        let next = request(session.epoch(), &[], &[]);
        wait = wait_ms(&mut session, next, millis).unwrap();
    }
    assert!(session.epoch() < 35, "{} fetches", session.epoch());
}
