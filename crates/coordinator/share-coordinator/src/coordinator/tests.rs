//! Tests that the share coordinator writes the same records as Kafka, and that it keeps its invariants under random
//! operations.

use super::*;
use crate::delivery_state::{ACKNOWLEDGED, ARCHIVED, AVAILABLE};
use coordinator_core::testing::{TestDriver, run_random_steps};
use metadata::MetadataChanges;
use protocol::messages::partition_record::PartitionRecord;
use protocol::messages::topic_record::TopicRecord;
use types::{LeaderEpoch, MonotonicTime, Offset, SeededRng, Timestamp};

const TOPIC: Uuid = Uuid(7);
const NOW: CurrentTime = CurrentTime {
    monotonic: MonotonicTime(0),
    wall: Timestamp(1_000),
    correction: coordinator_core::ClockCorrection::NONE,
};

fn image() -> MetadataImage {
    let mut image = MetadataImage::default();
    let topic = TopicRecord {
        name: "t".into(),
        topic_id: TOPIC,
        ..TopicRecord::default()
    };
    image.apply(&topic.into(), &mut MetadataChanges::default());
    for partition_id in 0..3 {
        let partition = PartitionRecord {
            partition_id,
            topic_id: TOPIC,
            ..PartitionRecord::default()
        };
        image.apply(&partition.into(), &mut MetadataChanges::default());
    }
    image
}

fn key(partition: i32) -> SharePartitionKey {
    SharePartitionKey {
        group: "g".into(),
        topic: TOPIC,
        partition,
    }
}

fn batch(first_offset: i64, last_offset: i64, state: i8, count: i16) -> StateBatch {
    StateBatch {
        first_offset,
        last_offset,
        state,
        count,
    }
}

/// Runs an operation on the coordinator state and applies the records that it produces. Returns the response and the
/// records.
fn run_and_apply(
    states: &mut ShareStates,
    decide: impl FnOnce(&mut ShareStates, &mut Effects<ShareStates>),
) -> (Result<Reply, ErrorCode>, Vec<Record>) {
    let mut effects = Effects::default();
    decide(states, &mut effects);
    let records: Vec<Record> = effects.records().cloned().collect();
    records
        .iter()
        .for_each(|record| states.apply(record, RecordOrigin::Live { transaction: None }));
    let reply = effects.replies()[0]
        .reply
        .clone()
        .map_err(|error| error.code);
    (reply, records)
}

fn write(
    states: &mut ShareStates,
    written: StateUpdate,
) -> (Result<Reply, ErrorCode>, Vec<Record>) {
    run_and_apply(states, |states, effects| {
        states.write(NOW, PendingRequestId(0), &key(0), &written, effects)
    })
}

/// Reads the state as the leader of `epoch`, whose log has the given epochs and start offsets.
fn read(
    states: &mut ShareStates,
    epoch: i32,
    history: &[(i32, i64)],
) -> (Result<Reply, ErrorCode>, Vec<Record>) {
    let entries: Vec<_> = history
        .iter()
        .map(|(epoch, start)| (LeaderEpoch(*epoch), Offset(*start)))
        .collect();
    let epochs = LeaderEpochStarts::from_bytes(&LeaderEpochStarts::new(&entries).to_bytes());
    run_and_apply(states, |states, effects| {
        states.read(NOW, PendingRequestId(0), &key(0), epoch, &epochs, effects);
    })
}

fn state_write(start: i64, complete_count: i32, batches: &[StateBatch]) -> StateUpdate {
    StateUpdate {
        state_epoch: 2,
        leader_epoch: 0,
        start,
        complete_count,
        batches: batches.to_vec(),
    }
}

fn initialized_states() -> ShareStates {
    let mut states = ShareStates::new(
        Settings {
            updates_per_snapshot: 2,
        },
        image(),
    );
    let initial = InitialState {
        state_epoch: 2,
        start: UNINITIALIZED_START_OFFSET,
        replaces_existing: false,
    };
    let (reply, _) = run_and_apply(&mut states, |states, effects| {
        states.initialize(NOW, PendingRequestId(0), &key(0), initial, effects)
    });
    assert_eq!(reply, Ok(Reply::Done));
    states
}

/// The expected records are those that Kafka 4.4.0 wrote when configured for two updates per snapshot: the first two
/// changes are update records, and the third is a full snapshot.
#[test]
fn updates_and_snapshots_match_kafka() {
    let mut states = initialized_states();
    let one = [
        batch(0, 0, ACKNOWLEDGED, 1),
        batch(1, 1, AVAILABLE, 1),
        batch(2, 2, ARCHIVED, 1),
    ];
    let (reply, records) = write(&mut states, state_write(0, 2, &one));
    assert_eq!(reply, Ok(Reply::Done));
    let [Record::Update(_, update)] = &records[..] else {
        panic!("{records:?}")
    };
    assert_eq!(
        (
            update.start_offset,
            update.delivery_complete_count,
            update.state_batches.len()
        ),
        (0, 2, 3)
    );
    let (reply, _) = write(
        &mut states,
        state_write(
            1,
            2,
            &[batch(1, 1, AVAILABLE, 2), batch(3, 3, ACKNOWLEDGED, 1)],
        ),
    );
    assert_eq!(reply, Ok(Reply::Done));
    let (_, records) = write(
        &mut states,
        state_write(1, 3, &[batch(4, 4, ACKNOWLEDGED, 1)]),
    );
    let [Record::Snapshot(_, Some(snapshot))] = &records[..] else {
        panic!("{records:?}")
    };
    assert_eq!(
        (
            snapshot.snapshot_epoch,
            snapshot.state_epoch,
            snapshot.start_offset
        ),
        (1, 2, 1)
    );
    let (reply, _) = read(&mut states, 0, &[]);
    let batches = vec![
        batch(1, 1, AVAILABLE, 2),
        batch(2, 2, ARCHIVED, 1),
        batch(3, 4, ACKNOWLEDGED, 1),
    ];
    assert_eq!(
        reply,
        Ok(Reply::Read {
            state_epoch: 2,
            start: 1,
            batches
        })
    );
}

/// Regression test for a bug found by the simulator. A retry has a higher epoch if a member joined in the meantime.
#[test]
fn repeated_initialization_keeps_acknowledgements() {
    let mut states = initialized_states();
    let accepted = [batch(12, 12, ACKNOWLEDGED, 1)];
    assert_eq!(
        write(&mut states, state_write(2, 1, &accepted)).0,
        Ok(Reply::Done)
    );
    for (state_epoch, start) in [
        (2, UNINITIALIZED_START_OFFSET),
        (3, UNINITIALIZED_START_OFFSET),
        (3, 0),
    ] {
        let initial = InitialState {
            state_epoch,
            start,
            replaces_existing: false,
        };
        let (reply, _) = run_and_apply(&mut states, |states, effects| {
            states.initialize(NOW, PendingRequestId(0), &key(0), initial, effects)
        });
        assert_eq!(reply, Ok(Reply::Done));
        assert_eq!(
            read(&mut states, 0, &[]).0,
            Ok(Reply::Read {
                state_epoch: 2,
                start: 2,
                batches: accepted.into()
            })
        );
    }
}

#[test]
fn stale_leader_and_state_epochs_are_fenced() {
    let mut states = initialized_states();
    let (_, records) = read(&mut states, 3, &[]);
    assert_eq!(records.len(), 1, "the new leader epoch should be persisted");
    assert_eq!(read(&mut states, 3, &[]).1, []);
    assert_eq!(
        read(&mut states, 2, &[]).0,
        Err(ErrorCode::FencedLeaderEpoch)
    );
    assert_eq!(
        write(&mut states, state_write(0, 0, &[])).0,
        Err(ErrorCode::FencedLeaderEpoch)
    );
    let initial = InitialState {
        state_epoch: 5,
        start: 9,
        replaces_existing: true,
    };
    let (reply, _) = run_and_apply(&mut states, |states, effects| {
        states.initialize(NOW, PendingRequestId(0), &key(0), initial, effects)
    });
    assert_eq!(reply, Ok(Reply::Done));
    let late = StateUpdate {
        leader_epoch: 3,
        ..state_write(0, 0, &[])
    };
    assert_eq!(write(&mut states, late).0, Err(ErrorCode::FencedStateEpoch));
    let (reply, _) = run_and_apply(&mut states, |states, effects| {
        states.read_summary(PendingRequestId(0), &key(0), effects)
    });
    let summary = ShareStateSummary {
        state_epoch: 5,
        leader_epoch: 0,
        start: 9,
        complete_count: 0,
    };
    assert_eq!(reply, Ok(Reply::Summary(summary)));
}

#[test]
fn progress_skips_only_the_finished_records_that_follow_the_start_offset() {
    let mut states = initialized_states();
    let batches = [
        batch(0, 4, ACKNOWLEDGED, 1),
        batch(5, 6, ARCHIVED, 2),
        batch(8, 9, ACKNOWLEDGED, 1),
    ];
    assert_eq!(
        write(&mut states, state_write(0, 9, &batches)).0,
        Ok(Reply::Done)
    );

    let (reply, _) = run_and_apply(&mut states, |states, effects| {
        states.read_progress(PendingRequestId(0), &key(0), effects)
    });

    let Ok(Reply::Summary(progress)) = reply else {
        panic!("expected a summary, got {reply:?}");
    };
    assert_eq!((progress.start, progress.complete_count), (7, 2));
}

#[test]
fn state_of_truncated_offsets_is_dropped_when_a_new_leader_reads_it() {
    let whole = [
        batch(100, 104, AVAILABLE, 1),
        batch(105, 109, ACKNOWLEDGED, 1),
    ];
    let partial = [whole[0], batch(105, 106, ACKNOWLEDGED, 1)];
    // The leader's log may have grown far beyond the truncation offset, and may have had further leaders since.
    for (end, start, batches, complete_count) in [
        (110, 100, &whole[..], 5),
        (107, 100, &partial, 2),
        (10, 10, &[], 0),
    ] {
        let mut states = initialized_states();
        assert!(read(&mut states, 0, &[(0, 0)]).0.is_ok());
        // Write often enough for a periodic snapshot.
        (0..4).for_each(|_| assert!(write(&mut states, state_write(100, 5, &whole)).0.is_ok()));
        let expected = Ok(Reply::Read {
            state_epoch: 2,
            start,
            batches: batches.to_vec(),
        });
        for _ in 0..2 {
            assert_eq!(
                read(&mut states, 3, &[(0, 0), (2, end), (3, 500)]).0,
                expected,
                "truncated at {end}"
            );
        }
        assert_eq!(
            states.states[&key(0)].summary.complete_count,
            complete_count
        );
        assert_eq!(
            write(&mut states, state_write(110, 0, &[])).0,
            Err(ErrorCode::FencedLeaderEpoch)
        );
    }
}

#[test]
fn offset_reset_is_not_mistaken_for_progress_in_leader_epoch_0() {
    let mut states = initialized_states();
    let history = [(0, 0), (4, 10), (5, 20)];
    assert!(read(&mut states, 5, &history).0.is_ok());
    let reset = InitialState {
        state_epoch: 2,
        start: 90,
        replaces_existing: true,
    };
    let (reply, _) = run_and_apply(&mut states, |states, effects| {
        states.initialize(NOW, PendingRequestId(0), &key(0), reset, effects)
    });
    assert_eq!(reply, Ok(Reply::Done));
    let state_from = |start| {
        Ok(Reply::Read {
            state_epoch: 2,
            start,
            batches: Vec::new(),
        })
    };
    assert_eq!(read(&mut states, 5, &history).0, state_from(90));
    assert_eq!(
        read(&mut states, 6, &[(0, 0), (4, 10), (5, 20), (6, 50)]).0,
        state_from(50)
    );
}

#[test]
fn topic_deletion_deletes_share_state() {
    let mut states = initialized_states();
    let mut effects = Effects::default();
    states.on_metadata(MetadataImage::default(), &[TOPIC], &mut effects);
    let records: Vec<&Record> = effects.records().collect();
    assert_eq!(records, [&Record::Snapshot(key(0), None)]);
}

#[test]
fn state_can_be_restored_from_latest_snapshots_alone() {
    let mut states = ShareStates::new(Settings::default(), image());
    let initial = InitialState {
        state_epoch: 0,
        start: 0,
        replaces_existing: true,
    };
    let (reply, _) = run_and_apply(&mut states, |states, effects| {
        states.initialize(NOW, PendingRequestId(0), &key(0), initial, effects)
    });
    assert_eq!(reply, Ok(Reply::Done));
    for offset in 0..1_100 {
        let one = [batch(offset, offset, ACKNOWLEDGED, 1)];
        let (reply, _) = write(
            &mut states,
            StateUpdate {
                state_epoch: 0,
                ..state_write(offset, 1, &one)
            },
        );
        assert_eq!(reply, Ok(Reply::Done));
        if offset == 10 {
            assert!(
                !states.snapshot_all(NOW, &mut Effects::default()),
                "the log should be too short to prune"
            );
        }
    }
    let mut effects = Effects::default();
    assert!(states.snapshot_all(NOW, &mut effects));
    let mut restored = ShareStates::new(Settings::default(), image());
    effects
        .records()
        .for_each(|record| restored.apply(record, RecordOrigin::Live { transaction: None }));
    let known = |states: &ShareStates| {
        states
            .states
            .values()
            .map(|one| (one.summary, one.batches.clone()))
            .collect()
    };
    let (before, after): (Vec<_>, Vec<_>) = (known(&states), known(&restored));
    assert_eq!(before, after);
    assert!(
        !states.snapshot_all(NOW, &mut Effects::default()),
        "a second snapshot should not be needed"
    );
}

/// Test driver that sends random requests to initialize, read, write and delete share-partition state.
#[derive(Default)]
struct LeaderDriver {
    pending_requests: usize,
}

impl TestDriver for LeaderDriver {
    type Machine = ShareStates;

    fn new_machine(&mut self) -> ShareStates {
        ShareStates::new(
            Settings {
                updates_per_snapshot: 5,
            },
            image(),
        )
    }

    fn send_random_request(
        &mut self,
        rng: &mut SeededRng,
        machine: &mut ShareStates,
        now: CurrentTime,
        ticket: PendingRequestId,
        effects: &mut Effects<ShareStates>,
    ) {
        self.pending_requests += 1;
        let key = key(i32::try_from(rng.below(3)).expect("few"));
        let epoch = i32::try_from(rng.below(4)).expect("few");
        let first = i64::try_from(rng.below(50)).expect("few");
        match rng.below(10) {
            0 => {
                let initial = InitialState {
                    state_epoch: epoch,
                    start: first,
                    replaces_existing: rng.below(2) == 0,
                };
                machine.initialize(now, ticket, &key, initial, effects);
            }
            1 => machine.delete(ticket, &key, effects),
            2 => machine.read_summary(ticket, &key, effects),
            3 => {
                let epochs = LeaderEpochStarts::new(&[(LeaderEpoch(epoch), Offset(first))]);
                machine.read(now, ticket, &key, epoch, &epochs, effects);
            }
            _ => {
                let batches = vec![
                    batch(first, first + 3, AVAILABLE, 1),
                    batch(first + 4, first + 4, ARCHIVED, 2),
                ];
                let written = StateUpdate {
                    state_epoch: epoch,
                    leader_epoch: epoch,
                    start: first,
                    complete_count: 1,
                    batches,
                };
                machine.write(now, ticket, &key, &written, effects);
            }
        }
    }

    fn on_response(&mut self, _: PendingRequestId, _: Result<Reply, ApiError>) {
        self.pending_requests -= 1;
    }

    fn on_action(&mut self, action: std::convert::Infallible) {
        match action {}
    }

    fn on_restart(&mut self) {
        self.pending_requests = 0;
    }

    fn check_same_state(&self, live: &ShareStates, folded: &ShareStates) -> Result<(), String> {
        if live.states == folded.states {
            Ok(())
        } else {
            Err(format!(
                "the live state is {live:?}, but the log gives {folded:?}"
            ))
        }
    }
}

#[test]
fn share_coordinator_keeps_invariants_under_random_operations() {
    for seed in 0..100 {
        run_random_steps(&mut LeaderDriver::default(), seed, 500);
    }
}
