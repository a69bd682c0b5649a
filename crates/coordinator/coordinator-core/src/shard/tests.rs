//! Tests of how a shard batches records and when it releases responses, using a state machine that keeps a counter.

use super::{ReleaseCondition, Shard};
use crate::testing::{TestDriver, run_random_steps};
use crate::{
    BatchKind, CurrentTime, Effects, PendingRequestId, RecordOrigin, StateMachine, TransactionEnd,
    TransactionOutcome,
};
use types::{
    ApiError, ErrorCode, MonotonicTime, Offset, ProducerEpoch, ProducerId, SeededRng, Timestamp,
};

/// A test state machine whose state is the sum of its records. Each time its timer fires, it adds 1 to the sum.
#[derive(Default)]
struct CounterMachine {
    sum: u64,
    /// Enables a deliberate bug that the test harness must detect: the sum changes without a record being written.
    has_skip_record_bug: bool,
}

impl StateMachine for CounterMachine {
    type Record = u64;
    type Reply = u64;
    type Timer = u8;
    type PostCommitAction = &'static str;

    fn apply(&mut self, record: &u64, _: RecordOrigin) {
        self.sum += record;
    }

    fn end_transaction(&mut self, _: ProducerId, _: TransactionOutcome) {}

    fn on_loaded(&mut self, _: CurrentTime, _: &mut Effects<Self>) {}

    fn on_timer(&mut self, now: CurrentTime, timer: &u8, effects: &mut Effects<Self>) {
        effects.append(1);
        effects.schedule_timer(*timer, now.monotonic.plus_millis(1_000));
    }

    fn record_bytes(record: &u64) -> usize {
        usize::try_from(*record).expect("small")
    }
}

fn request_add(shard: &mut Shard<CounterMachine>, ticket: u64, number: u64) {
    shard.run_operation(|machine, effects| {
        effects.append(number);
        effects.reply(PendingRequestId(ticket), Ok(machine.sum + number));
    });
}

fn request_sum(shard: &mut Shard<CounterMachine>, ticket: u64) {
    shard
        .run_operation(|machine, effects| effects.reply(PendingRequestId(ticket), Ok(machine.sum)));
}

fn ready_responses(shard: &mut Shard<CounterMachine>) -> Vec<(u64, u64)> {
    let releases = shard.take_ready_responses().into_iter();
    releases
        .map(|release| {
            (
                release.request_id.0,
                release.reply.expect("the request should succeed"),
            )
        })
        .collect()
}

fn open_shard() -> Shard<CounterMachine> {
    let mut shard = Shard::new(CounterMachine::default());
    shard.finish_loading(
        CurrentTime {
            monotonic: MonotonicTime(0),
            wall: Timestamp(0),
            correction: crate::ClockCorrection::NONE,
        },
        Offset(5),
        Offset(5),
    );
    shard
}

#[test]
fn response_waits_until_its_records_are_committed() {
    let mut shard = open_shard();
    request_add(&mut shard, 1, 7);
    assert_eq!(
        ready_responses(&mut shard),
        [],
        "no response should be sent while the record is only staged"
    );
    assert_eq!(
        shard
            .take_batch()
            .expect("one record should be staged")
            .records,
        [7]
    );
    shard.on_appended(Offset(6));
    assert_eq!(
        ready_responses(&mut shard),
        [],
        "no response should be sent before the record is committed"
    );
    shard.on_high_watermark(Offset(6));
    assert_eq!(ready_responses(&mut shard), [(1, 7)]);
}

#[test]
fn read_only_response_waits_until_earlier_writes_commit() {
    let mut shard = open_shard();
    request_sum(&mut shard, 1);
    assert_eq!(
        ready_responses(&mut shard),
        [(1, 0)],
        "the response should be immediate when everything is committed"
    );
    request_add(&mut shard, 2, 7);
    request_sum(&mut shard, 3);
    assert!(shard.take_batch().is_some());
    request_sum(&mut shard, 4);
    shard.on_appended(Offset(6));
    request_sum(&mut shard, 5);
    assert_eq!(ready_responses(&mut shard), []);
    shard.on_high_watermark(Offset(6));
    assert_eq!(
        ready_responses(&mut shard),
        [(2, 7), (3, 7), (4, 7), (5, 7)],
        "responses should be released in order"
    );
}

#[test]
fn requests_share_next_batch_while_previous_batch_is_in_flight() {
    let mut shard = open_shard();
    request_add(&mut shard, 1, 1);
    assert_eq!(
        shard
            .take_batch()
            .expect("an idle shard should return a batch immediately")
            .records,
        [1]
    );
    request_add(&mut shard, 2, 2);
    assert!(
        shard.take_batch().is_none(),
        "no batch should be returned while one is being appended"
    );
    shard.on_appended(Offset(6));
    request_add(&mut shard, 3, 3);
    assert!(
        shard.take_batch().is_none(),
        "no batch should be returned until the first one is committed"
    );
    shard.on_high_watermark(Offset(6));
    assert_eq!(shard.take_batch().expect("now").records, [2, 3]);
    shard.on_appended(Offset(8));
    shard.on_high_watermark(Offset(7));
    assert_eq!(
        ready_responses(&mut shard),
        [(1, 1)],
        "a partly committed batch should not release its responses"
    );
    shard.on_high_watermark(Offset(8));
    assert_eq!(ready_responses(&mut shard), [(2, 3), (3, 6)]);
}

#[test]
fn full_batch_is_returned_without_waiting_for_previous_batch_to_commit() {
    let mut shard = open_shard();
    request_add(&mut shard, 1, 1);
    assert!(shard.take_batch().is_some());
    shard.on_appended(Offset(6));
    for ticket in 2..5 {
        request_add(&mut shard, ticket, 300_000);
    }
    assert_eq!(
        shard
            .take_batch()
            .expect("a full batch should be available")
            .records,
        [300_000]
    );
    shard.on_appended(Offset(7));
    request_add(&mut shard, 5, 10_000_000);
    assert_eq!(
        shard
            .take_batch()
            .expect("another full batch should be available")
            .records
            .len(),
        1
    );
    shard.on_appended(Offset(8));
    assert_eq!(shard.take_batch().expect("still").records.len(), 1);
    shard.on_appended(Offset(9));
    shard.on_high_watermark(Offset(9));
    assert_eq!(
        shard
            .take_batch()
            .expect("an oversized record should get its own batch")
            .records,
        [10_000_000]
    );
}

/// Regression test: the records of one operation used to be split across two batches, so a crash could lose only the
/// second batch. For example, the log then contained a member's removal but not the epoch bump that reassigns the
/// member's partitions.
#[test]
fn operation_is_written_in_one_batch() {
    let mut shard = open_shard();
    request_add(&mut shard, 1, 300_000);
    shard.run_operation(|_, effects| (0..3).for_each(|_| effects.append(200_000)));
    request_add(&mut shard, 2, 7);
    assert_eq!(
        shard
            .take_batch()
            .expect("a full batch should be available")
            .records,
        [300_000]
    );
    shard.on_appended(Offset(6));
    assert_eq!(
        shard
            .take_batch()
            .expect("an oversized record should get its own batch")
            .records,
        [200_000; 3]
    );
    shard.on_appended(Offset(9));
    shard.on_high_watermark(Offset(9));
    assert_eq!(
        shard
            .take_batch()
            .expect("the remaining records should form a batch")
            .records,
        [7]
    );
}

#[test]
fn operation_with_atomic_parts_can_span_batches() {
    let mut shard = open_shard();
    shard.run_operation(|_, effects| {
        for number in [200_000, 200_001, 200_002] {
            effects.append(number);
            effects.allow_batch_split();
        }
    });
    assert_eq!(
        shard
            .take_batch()
            .expect("a full batch should be available")
            .records,
        [200_000, 200_001]
    );
    shard.on_appended(Offset(7));
    shard.on_high_watermark(Offset(7));
    assert_eq!(
        shard
            .take_batch()
            .expect("the remaining records should form a batch")
            .records,
        [200_002]
    );
}

/// Transactional batches are appended immediately, because the partition's log is queried to find out whether a
/// transaction has ended.
#[test]
fn transactional_batch_does_not_wait_for_previous_batch_to_commit() {
    let mut shard = open_shard();
    let transaction = (ProducerId(7), ProducerEpoch(0));
    let end = TransactionEnd {
        transaction,
        outcome: TransactionOutcome::Commit,
        coordinator_epoch: 3,
    };
    request_add(&mut shard, 1, 1);
    assert_eq!(
        shard
            .take_batch()
            .expect("an idle shard should return a batch immediately")
            .kind,
        BatchKind::NonTransactional
    );
    shard.on_appended(Offset(6));
    request_add(&mut shard, 2, 2);
    assert!(
        shard.take_batch().is_none(),
        "no batch should be returned until the first one is committed"
    );
    shard.run_operation(|_, effects| {
        effects.append_in_transaction(3, transaction);
        effects.append_in_transaction(4, transaction);
        effects.allow_batch_split();
        effects.end_transaction(end);
    });
    request_add(&mut shard, 3, 5);
    let mut batches = Vec::new();
    while let Some(batch) = shard.take_batch() {
        batches.push((batch.records, batch.kind));
        shard.on_appended(Offset(6 + i64::try_from(batches.len()).expect("few")));
    }
    let of_transaction = (vec![3, 4], BatchKind::InTransaction(transaction));
    assert_eq!(
        batches,
        [
            (vec![2], BatchKind::NonTransactional),
            of_transaction,
            (vec![], BatchKind::End(end))
        ]
    );
}

#[test]
fn post_commit_action_waits_for_commit() {
    let mut shard = open_shard();
    shard.run_operation(|_, effects| effects.after_commit("nothing to wait for"));
    assert_eq!(shard.take_actions(), ["nothing to wait for"]);
    shard.run_operation(|_, effects| {
        effects.append(1);
        effects.after_commit("tell");
    });
    assert!(shard.take_batch().is_some());
    shard.on_appended(Offset(6));
    assert!(
        shard.take_actions().is_empty(),
        "the action should wait for the commit"
    );
    shard.on_high_watermark(Offset(6));
    assert_eq!(shard.take_actions(), ["tell"]);
}

#[test]
fn high_watermark_never_decreases() {
    let mut shard = open_shard();
    request_add(&mut shard, 1, 1);
    assert!(shard.take_batch().is_some());
    shard.on_high_watermark(Offset(3));
    shard.on_appended(Offset(6));
    request_sum(&mut shard, 2);
    assert_eq!(ready_responses(&mut shard), []);
    assert_eq!(
        shard
            .deferred_events
            .front()
            .map(|(condition, _)| *condition),
        Some(ReleaseCondition::Committed(Offset(6)))
    );
}

#[test]
fn timers_fire_and_their_records_are_staged() {
    let mut shard = open_shard();
    shard.run_operation(|_, effects| effects.schedule_timer(1, MonotonicTime(5)));
    shard.tick(CurrentTime {
        monotonic: MonotonicTime(4),
        wall: Timestamp(0),
        correction: crate::ClockCorrection::NONE,
    });
    assert_eq!(shard.unappended_change_count(), 0);
    shard.tick(CurrentTime {
        monotonic: MonotonicTime(5),
        wall: Timestamp(0),
        correction: crate::ClockCorrection::NONE,
    });
    assert_eq!(
        (shard.unappended_change_count(), shard.state_machine().sum),
        (1, 1)
    );
    assert_eq!(
        shard.next_deadline(),
        Some(MonotonicTime(5).plus_millis(1_000))
    );
}

struct CounterDriver {
    has_skip_record_bug: bool,
}

impl TestDriver for CounterDriver {
    type Machine = CounterMachine;

    fn new_machine(&mut self) -> CounterMachine {
        CounterMachine {
            sum: 0,
            has_skip_record_bug: self.has_skip_record_bug,
        }
    }

    fn send_random_request(
        &mut self,
        rng: &mut SeededRng,
        machine: &mut CounterMachine,
        now: CurrentTime,
        ticket: PendingRequestId,
        effects: &mut Effects<CounterMachine>,
    ) {
        let number = rng.below(10);
        match rng.below(4) {
            0 => effects.schedule_timer(1, now.monotonic.plus_millis(50)),
            1 if machine.has_skip_record_bug => machine.sum += 1,
            _ => effects.append(number),
        }
        if number == 9 {
            effects.reply(
                ticket,
                Err(ApiError::new(ErrorCode::InvalidRequest, "nine")),
            );
        } else {
            effects.reply(ticket, Ok(machine.sum));
        }
    }

    fn on_response(&mut self, _: PendingRequestId, _: Result<u64, ApiError>) {}

    fn on_action(&mut self, _: &'static str) {}

    fn on_restart(&mut self) {}

    fn check_same_state(
        &self,
        live: &CounterMachine,
        folded: &CounterMachine,
    ) -> Result<(), String> {
        if live.sum == folded.sum {
            Ok(())
        } else {
            Err(format!(
                "the live sum is {}, but the log gives {}",
                live.sum, folded.sum
            ))
        }
    }
}

#[test]
fn correct_state_machine_passes_the_randomized_test_harness() {
    for seed in 0..50 {
        run_random_steps(
            &mut CounterDriver {
                has_skip_record_bug: false,
            },
            seed,
            500,
        );
    }
}

/// Checks that the test harness detects a deliberately buggy state machine that changes its state without writing a
/// record.
#[test]
#[should_panic(expected = "the replayed state differs from the live state")]
fn state_change_without_record_is_detected() {
    for seed in 0..50 {
        run_random_steps(
            &mut CounterDriver {
                has_skip_record_bug: true,
            },
            seed,
            500,
        );
    }
}
