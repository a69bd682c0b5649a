//! Tests of the coordinator's responses, transaction markers and log records.

mod kafka;
mod state_machine;

use crate::{
    AddPartitionsParams, EndTxnParams, InitProducerIdParams, Partitions, Settings, State,
    TransactionShardState, TransactionalId, TxnMarkerWrite, TxnReply,
};
use coordinator_core::{
    CurrentTime, Effects, PendingRequestId, ProducerIdAndEpoch, RecordOrigin, Shard,
    TransactionOutcome,
};
use std::collections::BTreeMap;
use types::{ApiError, ErrorCode, MonotonicTime, Offset, ProducerEpoch, ProducerId, Timestamp};

/// Builds a producer ID and epoch pair.
pub(super) fn producer(id: i64, epoch: i16) -> ProducerIdAndEpoch {
    (ProducerId(id), ProducerEpoch(epoch))
}

/// Test fixture: a transaction coordinator for one `__transaction_state` partition, with an in-memory log that commits
/// records immediately. Transaction markers stay pending until the test acknowledges them.
pub(super) struct TxnFixture {
    pub(super) shard: Shard<TransactionShardState>,
    pub(super) now: CurrentTime,
    pub(super) log: Vec<crate::Record>,
    pub(super) markers: Vec<TxnMarkerWrite>,
    replies: BTreeMap<u64, Result<TxnReply, ApiError>>,
    next_request_id: u64,
    next_producer: i64,
    version: i16,
}

impl TxnFixture {
    pub(super) fn new(version: i16) -> TxnFixture {
        let now = CurrentTime {
            monotonic: MonotonicTime(1),
            wall: Timestamp(1_000_000),
            correction: coordinator_core::ClockCorrection::NONE,
        };
        let mut world = TxnFixture {
            shard: Shard::new(TransactionShardState::new(Settings::default(), version)),
            now,
            log: Vec::new(),
            markers: Vec::new(),
            replies: BTreeMap::new(),
            next_request_id: 1,
            next_producer: 1,
            version,
        };
        world.shard.finish_loading(now, Offset::ZERO, Offset::ZERO);
        world
    }

    pub(super) fn send_request(
        &mut self,
        decide: impl FnOnce(
            &mut TransactionShardState,
            CurrentTime,
            PendingRequestId,
            &mut Effects<TransactionShardState>,
        ),
    ) -> u64 {
        let (ticket, now) = (self.next_request_id, self.now);
        self.next_request_id += 1;
        self.shard.run_operation(|machine, effects| {
            decide(machine, now, PendingRequestId(ticket), effects)
        });
        self.commit();
        ticket
    }

    fn commit(&mut self) {
        while let Some(batch) = self.shard.take_batch() {
            self.log.extend(batch.records);
            let end = Offset(i64::try_from(self.log.len()).expect("few"));
            self.shard.on_appended(end);
            self.shard.on_high_watermark(end);
        }
        for release in self.shard.take_ready_responses() {
            let again = self.replies.insert(release.request_id.0, release.reply);
            assert!(
                again.is_none(),
                "{:?} got two responses",
                release.request_id
            );
        }
        self.markers.extend(self.shard.take_actions());
    }

    pub(super) fn take_reply(&mut self, ticket: u64) -> Option<Result<TxnReply, ApiError>> {
        self.replies.remove(&ticket)
    }

    fn producer_from_reply(&mut self, ticket: u64) -> Result<ProducerIdAndEpoch, ErrorCode> {
        match self.take_reply(ticket).expect("answered") {
            Ok(TxnReply::Producer(producer)) => Ok(producer),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.code),
        }
    }

    /// Sends InitProducerId as the broker does, retrying with a new producer ID if one is needed.
    pub(super) fn start_init(
        &mut self,
        id: &str,
        current_producer: Option<ProducerIdAndEpoch>,
    ) -> u64 {
        let mut init = InitProducerIdParams {
            id: id.into(),
            timeout_ms: 60_000,
            current_producer,
            new_producer_id: None,
        };
        let again = init.clone();
        let ticket = self.send_request(|machine, now, ticket, effects| {
            machine.init_producer_id(now, ticket, again, effects)
        });
        if !matches!(
            self.replies.get(&ticket),
            Some(Ok(TxnReply::NeedsProducerId))
        ) {
            return ticket;
        }
        init.new_producer_id = Some(self.next_producer_id());
        self.send_request(|machine, now, ticket, effects| {
            machine.init_producer_id(now, ticket, init, effects)
        })
    }

    fn next_producer_id(&mut self) -> ProducerId {
        self.next_producer += 1;
        ProducerId(self.next_producer - 1)
    }

    pub(super) fn init_producer_id(
        &mut self,
        id: &str,
        known: Option<ProducerIdAndEpoch>,
    ) -> Result<ProducerIdAndEpoch, ErrorCode> {
        let ticket = self.start_init(id, known);
        self.producer_from_reply(ticket)
    }

    pub(super) fn start_add(
        &mut self,
        producer: ProducerIdAndEpoch,
        partitions: &[(&str, i32)],
        verify_only: bool,
    ) -> u64 {
        let partitions = partitions
            .iter()
            .map(|(topic, partition)| ((*topic).into(), *partition))
            .collect();
        let client_version = if verify_only { 0 } else { 2 };
        let add = AddPartitionsParams {
            id: "tx".into(),
            producer,
            partitions,
            verify_only,
            client_version,
        };
        self.send_request(|machine, now, ticket, effects| {
            machine.add_partitions(now, ticket, add, effects)
        })
    }

    pub(super) fn add_partitions(
        &mut self,
        producer: ProducerIdAndEpoch,
        partitions: &[(&str, i32)],
    ) -> Result<(), ErrorCode> {
        let ticket = self.start_add(producer, partitions, false);
        self.error_codes(ticket).map(|codes| {
            assert!(
                codes.iter().all(|code| *code == ErrorCode::None),
                "{codes:?}"
            )
        })
    }

    fn error_codes(&mut self, ticket: u64) -> Result<Vec<ErrorCode>, ErrorCode> {
        match self.take_reply(ticket).expect("answered") {
            Ok(TxnReply::Partitions(codes)) => Ok(codes),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.code),
        }
    }

    pub(super) fn end_txn(
        &mut self,
        producer: ProducerIdAndEpoch,
        outcome: TransactionOutcome,
        client_version: i16,
    ) -> Result<ProducerIdAndEpoch, ErrorCode> {
        let mut end = EndTxnParams {
            id: "tx".into(),
            producer,
            outcome,
            client_version,
            new_producer_id: None,
        };
        let mut ticket = self.send_request(|machine, now, ticket, effects| {
            machine.end_txn(now, ticket, &end, effects)
        });
        if matches!(
            self.replies.get(&ticket),
            Some(Ok(TxnReply::NeedsProducerId))
        ) {
            end.new_producer_id = Some(self.next_producer_id());
            ticket = self.send_request(|machine, now, ticket, effects| {
                machine.end_txn(now, ticket, &end, effects)
            });
        }
        self.producer_from_reply(ticket)
    }

    /// Acknowledges all pending markers.
    pub(super) fn ack_all_markers(&mut self) {
        for markers in std::mem::take(&mut self.markers) {
            self.on_markers_written(&markers, &markers.partitions, &Partitions::new());
        }
    }

    fn on_markers_written(
        &mut self,
        markers: &TxnMarkerWrite,
        written: &Partitions,
        failed: &Partitions,
    ) {
        let now = self.now;
        self.shard.run_operation(|machine, effects| {
            machine.on_markers_written(
                now,
                &markers.id,
                markers.transaction,
                written,
                failed,
                effects,
            );
        });
        self.commit();
    }

    pub(super) fn advance_time(&mut self, ms: i64) {
        self.now = CurrentTime {
            monotonic: self.now.monotonic.plus_millis(ms),
            wall: self.now.wall.plus_millis(ms),
            correction: coordinator_core::ClockCorrection::NONE,
        };
        let now = self.now;
        self.shard.tick(now);
        self.commit();
    }

    pub(super) fn state(&self) -> State {
        self.shard
            .state_machine()
            .entries()
            .find(|(id, _)| ***id == *"tx")
            .expect("known")
            .1
            .state
    }

    /// Simulates a coordinator failover by loading a new coordinator from the log.
    pub(super) fn reload(&mut self) {
        let mut shard = Shard::new(TransactionShardState::new(
            Settings::default(),
            self.version,
        ));
        for (at, record) in self.log.iter().enumerate() {
            let (key, value) = record.encode();
            let record = crate::Record::decode(&key, value.as_deref())
                .expect("readable")
                .expect("the record type should be known");
            let offset = Offset(i64::try_from(at).expect("few"));
            shard.replay_record(
                &record,
                RecordOrigin::Replayed {
                    offset,
                    transaction: None,
                },
            );
        }
        let end = Offset(i64::try_from(self.log.len()).expect("few"));
        shard.finish_loading(self.now, end, end);
        self.shard = shard;
        self.markers.clear();
        self.commit();
    }
}

fn partitions(all: &[(&str, i32)]) -> Partitions {
    let mut partitions = Partitions::new();
    for (topic, index) in all {
        partitions
            .entry((*topic).into())
            .or_default()
            .insert(*index);
    }
    partitions
}

#[test]
fn each_end_txn_bumps_the_producer_epoch_in_its_markers() {
    let mut world = TxnFixture::new(2);
    assert_eq!(world.init_producer_id("tx", None), Ok(producer(1, 0)));
    for (epoch, outcome) in [
        (0, TransactionOutcome::Commit),
        (1, TransactionOutcome::Abort),
    ] {
        world
            .add_partitions(producer(1, epoch), &[("t", 2), ("t", 0)])
            .unwrap();
        world
            .add_partitions(producer(1, epoch), &[("u", 0), ("t", 0)])
            .unwrap();
        assert_eq!(
            world.end_txn(producer(1, epoch), outcome, 2),
            Ok(producer(1, epoch + 1))
        );
        let all = partitions(&[("t", 0), ("t", 2), ("u", 0)]);
        let markers = TxnMarkerWrite {
            id: "tx".into(),
            transaction: producer(1, epoch + 1),
            outcome,
            version: 2,
            partitions: all,
        };
        assert_eq!(
            world.markers,
            [markers],
            "the marker should fence the previous epoch"
        );
        world.ack_all_markers();
    }
    assert_eq!(world.state(), State::CompleteAbort);
}

/// A delayed EndTxn for one transaction must not end the next one.
#[test]
fn delayed_end_txn_does_not_end_next_transaction() {
    let mut world = TxnFixture::new(2);
    let first = world.init_producer_id("tx", None).unwrap();
    world.add_partitions(first, &[("t", 0)]).unwrap();
    let second = world.end_txn(first, TransactionOutcome::Commit, 2).unwrap();
    assert_eq!(
        world.end_txn(first, TransactionOutcome::Commit, 2),
        Ok(second),
        "a retry should succeed while markers are being written"
    );
    world.ack_all_markers();
    assert_eq!(
        world.end_txn(first, TransactionOutcome::Commit, 2),
        Ok(second),
        "a retry should succeed after the markers are written"
    );
    assert_eq!(
        world.end_txn(first, TransactionOutcome::Abort, 2),
        Err(ErrorCode::InvalidTxnState),
        "aborting a committed transaction should fail"
    );
    world.add_partitions(second, &[("t", 0)]).unwrap();
    for outcome in [TransactionOutcome::Commit, TransactionOutcome::Abort] {
        assert_eq!(
            world.end_txn(first, outcome, 2),
            Err(ErrorCode::ProducerFenced),
            "a delayed EndTxn should be fenced"
        );
    }
    assert_eq!(world.state(), State::Ongoing);
}

#[test]
fn old_client_keeps_its_epoch_across_transactions() {
    let mut world = TxnFixture::new(2);
    let txn = world.init_producer_id("tx", None).unwrap();
    for outcome in [TransactionOutcome::Commit, TransactionOutcome::Abort] {
        world.add_partitions(txn, &[("t", 0)]).unwrap();
        assert_eq!(world.end_txn(txn, outcome, 0), Ok(txn));
        assert_eq!(
            (world.markers[0].transaction, world.markers[0].version),
            (txn, 0)
        );
        assert_eq!(world.end_txn(txn, outcome, 0), Ok(txn), "repeated");
        world.ack_all_markers();
        assert_eq!(world.end_txn(txn, outcome, 0), Ok(txn), "repeated");
    }
    assert_eq!(
        world.end_txn(txn, TransactionOutcome::Commit, 0),
        Err(ErrorCode::InvalidTxnState)
    );
}

/// Requests that arrive while markers are being written wait for the markers. Kafka instead rejects them with
/// CONCURRENT_TRANSACTIONS, and clients retry after up to 100 ms.
#[test]
fn requests_wait_until_markers_of_previous_transaction_are_written() {
    let mut world = TxnFixture::new(2);
    let first = world.init_producer_id("tx", None).unwrap();
    world.add_partitions(first, &[("t", 0)]).unwrap();
    let second = world.end_txn(first, TransactionOutcome::Commit, 2).unwrap();
    let early = world.start_add(second, &[("t", 1)], false);
    assert!(world.take_reply(early).is_none());
    world.ack_all_markers();
    assert_eq!(world.error_codes(early), Ok(vec![ErrorCode::None]));
    world.end_txn(second, TransactionOutcome::Abort, 2).unwrap();
    let early = world.start_add(producer(1, 2), &[("t", 1)], false);
    world.advance_time(1_000);
    assert_eq!(
        world.error_codes(early),
        Err(ErrorCode::ConcurrentTransactions),
        "the wait should time out"
    );
}

/// A client can abort an empty transaction while the markers of its previous, committed transaction are still being
/// written. The coordinator has never seen the empty transaction, and must make the EndTxn wait until the commit
/// completes.
#[test]
fn abort_waits_for_previous_commit_to_complete() {
    for used_up in [false, true] {
        let mut world = TxnFixture::new(2);
        let mut txn = world.init_producer_id("tx", None).unwrap();
        while used_up && txn.1.0 < i16::MAX - 1 {
            txn = world.end_txn(txn, TransactionOutcome::Abort, 2).unwrap();
        }
        world.add_partitions(txn, &[("t", 0)]).unwrap();
        let next = world.end_txn(txn, TransactionOutcome::Commit, 2).unwrap();
        let end = EndTxnParams {
            id: "tx".into(),
            producer: next,
            outcome: TransactionOutcome::Abort,
            client_version: 2,
            new_producer_id: None,
        };
        let early = world.send_request(|machine, now, ticket, effects| {
            machine.end_txn(now, ticket, &end, effects)
        });
        let added = world.start_add(next, &[("t", 0)], false);
        assert!(world.take_reply(early).is_none() && world.take_reply(added).is_none());
        assert_eq!(
            world.end_txn(txn, TransactionOutcome::Commit, 2),
            Ok(next),
            "repeated"
        );
        world.ack_all_markers();
        assert_eq!(
            world.producer_from_reply(early),
            Ok(producer(next.0.0, next.1.0 + 1))
        );
        assert_eq!(
            world.error_codes(added),
            Err(ErrorCode::ProducerFenced),
            "the request of the aborted transaction should be fenced"
        );
        assert_eq!(world.state(), State::CompleteAbort);
    }
}

#[test]
fn new_producer_aborts_open_transaction() {
    let mut world = TxnFixture::new(2);
    let old = world.init_producer_id("tx", None).unwrap();
    world.add_partitions(old, &[("t", 0)]).unwrap();
    let coming = world.start_init("tx", None);
    assert_eq!(
        (world.markers[0].transaction, world.markers[0].outcome),
        (producer(1, 1), TransactionOutcome::Abort)
    );
    assert!(
        world.take_reply(coming).is_none(),
        "the response should wait for the markers"
    );
    world.ack_all_markers();
    assert_eq!(world.producer_from_reply(coming), Ok(producer(1, 2)));
    assert_eq!(
        world.add_partitions(old, &[("t", 0)]),
        Err(ErrorCode::ProducerFenced)
    );
    assert_eq!(
        world.end_txn(old, TransactionOutcome::Commit, 2),
        Err(ErrorCode::ProducerFenced)
    );
    assert_eq!(
        world.init_producer_id("tx", Some(old)),
        Err(ErrorCode::ProducerFenced)
    );
}

/// When a producer commits a transaction that has timed out, Kafka 4.4.0 returns the fatal INVALID_TXN_STATE error.
/// Later Kafka versions let the producer recover, which is the behavior tested here (KAFKA-20785).
#[test]
fn producer_can_recover_after_its_transaction_times_out() {
    for reloads in [false, true] {
        let mut world = TxnFixture::new(2);
        let txn = world.init_producer_id("tx", None).unwrap();
        world.add_partitions(txn, &[("t", 0)]).unwrap();
        world.advance_time(30_000);
        if reloads {
            world.reload();
            // The new coordinator allows for the difference between the clocks.
            world.advance_time(30_000);
        }
        world.advance_time(29_999);
        assert_eq!(world.state(), State::Ongoing);
        world.advance_time(1);
        assert_eq!(world.markers[0].transaction, producer(1, 1));
        let timed_out = world
            .shard
            .run_operation(|machine, _| machine.take_timed_out());
        assert_eq!(
            timed_out,
            [crate::TimedOutTransaction {
                id: "tx".into(),
                producer: txn,
                timeout_ms: 60_000
            }]
        );
        world.ack_all_markers();
        if reloads {
            world.reload();
        }
        assert_eq!(
            world.end_txn(txn, TransactionOutcome::Commit, 2),
            Err(ErrorCode::ProducerFenced)
        );
        assert_eq!(
            world.end_txn(txn, TransactionOutcome::Abort, 2),
            Ok(producer(1, 1)),
            "the abort should succeed as if the producer had aborted first"
        );
        assert_eq!(
            world.init_producer_id("tx", Some(txn)),
            Ok(producer(1, 1)),
            "older clients should recover with InitProducerId (KIP-360)"
        );
    }
}

/// Regression test: after the wall clock was set back, a transaction's timeout was delayed by the size of the clock
/// jump. The open transaction blocked all `read_committed` consumers in the meantime.
#[test]
fn transaction_times_out_after_clock_is_set_back() {
    for reloads in [false, true] {
        let mut world = TxnFixture::new(2);
        let txn = world.init_producer_id("tx", None).unwrap();
        world.add_partitions(txn, &[("t", 0)]).unwrap();
        world.now.wall = world.now.wall.plus_millis(-3_600_000);
        if reloads {
            world.reload();
        }
        world.advance_time(59_999);
        assert_eq!(world.state(), State::Ongoing);
        world.advance_time(1);
        world.advance_time(60_000);
        assert_eq!(world.state(), State::PrepareAbort);
    }
}

/// Sets this node's clock `error_ms` away from the time on which the cluster agrees.
fn set_clock_error(world: &mut TxnFixture, error_ms: i64) {
    let agreed = world.now.cluster();
    world.now.wall = agreed.stamp.plus_millis(error_ms);
    world.now.correction = coordinator_core::ClockCorrection::between(world.now.wall, agreed);
}

/// Checks that the open transaction times out in exactly `ms`.
fn assert_times_out_in(world: &mut TxnFixture, ms: i64) {
    world.advance_time(ms - 1);
    assert_eq!(world.state(), State::Ongoing);
    world.advance_time(1);
    assert_eq!(world.state(), State::PrepareAbort);
}

/// Regression test: adding a partition derived the remaining time from the wall clock again.
#[test]
fn clock_that_jumps_ahead_does_not_shorten_a_transaction() {
    let mut world = TxnFixture::new(2);
    let txn = world.init_producer_id("tx", None).unwrap();
    world.add_partitions(txn, &[("t", 0)]).unwrap();
    world.advance_time(10_000);

    world.now.wall = world.now.wall.plus_millis(3_600_000);
    world.add_partitions(txn, &[("t", 1)]).unwrap();
    assert_times_out_in(&mut world, 50_000);
}

#[test]
fn one_wrong_clock_does_not_shorten_a_transaction_after_a_failover() {
    let hour = 3_600_000;
    for (old_error_ms, new_error_ms) in [(-hour, 0), (0, hour)] {
        let mut world = TxnFixture::new(2);
        world.advance_time(hour);
        let txn = world.init_producer_id("tx", None).unwrap();
        set_clock_error(&mut world, old_error_ms);
        world.add_partitions(txn, &[("t", 0)]).unwrap();

        set_clock_error(&mut world, new_error_ms);
        world.reload();
        assert_times_out_in(&mut world, 60_000);
    }
}

#[test]
fn failover_counts_the_age_of_a_transaction_beyond_the_tolerance_of_clocks() {
    for (apparent_age_ms, remaining_ms) in [(30_000, 60_000), (50_000, 40_000), (89_000, 1_000)] {
        let mut world = TxnFixture::new(2);
        let txn = world.init_producer_id("tx", None).unwrap();
        world.add_partitions(txn, &[("t", 0)]).unwrap();

        world.now.wall = world.now.wall.plus_millis(apparent_age_ms);
        world.reload();
        assert_times_out_in(&mut world, remaining_ms);
    }
}

#[test]
fn new_coordinator_resumes_writing_markers() {
    let mut world = TxnFixture::new(2);
    let txn = world.init_producer_id("tx", None).unwrap();
    world
        .add_partitions(txn, &[("t", 0), ("t", 1), ("u", 5)])
        .unwrap();
    world.end_txn(txn, TransactionOutcome::Commit, 2).unwrap();
    let markers = world.markers.remove(0);
    world.on_markers_written(
        &markers,
        &partitions(&[("t", 0)]),
        &partitions(&[("t", 1), ("u", 5)]),
    );
    assert!(
        world.markers.is_empty(),
        "failed markers should not be retried immediately"
    );
    world.advance_time(20);
    assert_eq!(
        world.markers.remove(0).partitions,
        partitions(&[("t", 1), ("u", 5)])
    );
    world.reload();
    assert_eq!(
        world.markers[0], markers,
        "all markers should be rewritten after a reload"
    );
    world.ack_all_markers();
    assert_eq!(world.state(), State::CompleteCommit);
    world.on_markers_written(&markers, &markers.partitions, &Partitions::new());
    assert_eq!(
        world.state(),
        State::CompleteCommit,
        "a late response should change nothing"
    );
}

#[test]
fn epoch_exhaustion_assigns_new_producer_id() {
    let mut world = TxnFixture::new(2);
    let mut txn = world.init_producer_id("tx", None).unwrap();
    while txn.1.0 < i16::MAX - 1 {
        txn = world.end_txn(txn, TransactionOutcome::Abort, 2).unwrap();
    }
    world.add_partitions(txn, &[("t", 0)]).unwrap();
    assert_eq!(
        world.end_txn(txn, TransactionOutcome::Commit, 2),
        Ok(producer(2, 0))
    );
    assert_eq!(world.markers[0].transaction, producer(1, i16::MAX));
    assert_eq!(
        world.end_txn(txn, TransactionOutcome::Commit, 2),
        Ok(producer(2, 0)),
        "repeated"
    );
    world.ack_all_markers();
    assert_eq!(
        world.end_txn(txn, TransactionOutcome::Commit, 2),
        Ok(producer(2, 0)),
        "repeated"
    );
    assert_eq!(
        world.init_producer_id("tx", Some(txn)),
        Ok(producer(2, 0)),
        "a retry with InitProducerId should return the same producer"
    );
    world.add_partitions(producer(2, 0), &[("t", 0)]).unwrap();
}

/// A coordinator that has been replaced, but does not know it yet, must not fence producers whose epoch was issued by
/// the new coordinator.
#[test]
fn epoch_from_newer_coordinator_returns_not_coordinator() {
    let mut world = TxnFixture::new(2);
    assert_eq!(world.init_producer_id("tx", None), Ok(producer(1, 0)));
    assert_eq!(
        world.add_partitions(producer(1, 1), &[("t", 0)]),
        Err(ErrorCode::NotCoordinator)
    );
    assert_eq!(world.init_producer_id("tx", None), Ok(producer(1, 1)));
    assert_eq!(
        world.add_partitions(producer(1, 0), &[("t", 0)]),
        Err(ErrorCode::ProducerFenced)
    );
    assert_eq!(world.add_partitions(producer(1, 1), &[("t", 0)]), Ok(()));
}

#[test]
fn producer_fenced_at_maximum_epoch_gets_new_producer_id() {
    let mut world = TxnFixture::new(2);
    let mut txn = world.init_producer_id("tx", None).unwrap();
    while txn.1.0 < i16::MAX - 1 {
        txn = world.end_txn(txn, TransactionOutcome::Abort, 2).unwrap();
    }
    world.add_partitions(txn, &[("t", 0)]).unwrap();
    world.advance_time(60_000);
    world.ack_all_markers();
    assert_eq!(
        world.end_txn(txn, TransactionOutcome::Abort, 2),
        Ok(producer(2, 0))
    );
    world.add_partitions(producer(2, 0), &[("t", 0)]).unwrap();
}

#[test]
fn verification_reports_partitions_not_in_transaction() {
    let mut world = TxnFixture::new(2);
    let txn = world.init_producer_id("tx", None).unwrap();
    world.add_partitions(txn, &[("t", 0)]).unwrap();
    let request_id = world.start_add(txn, &[("t", 0), ("t", 1)], true);
    assert_eq!(
        world.error_codes(request_id),
        Ok(vec![ErrorCode::None, ErrorCode::TransactionAbortable])
    );
    let request_id = world.start_add(producer(9, 0), &[("t", 0)], true);
    assert_eq!(
        world.error_codes(request_id),
        Err(ErrorCode::InvalidProducerIdMapping)
    );
}

#[test]
fn idle_transactional_id_expires_but_active_one_does_not() {
    let mut world = TxnFixture::new(2);
    let txn = world.init_producer_id("tx", None).unwrap();
    world.init_producer_id("idle", None).unwrap();
    let week = 7 * 86_400_000;
    world.advance_time(week - 1_000);
    world.add_partitions(txn, &[("t", 0)]).unwrap();
    world.advance_time(3_600_000);
    let known: Vec<_> = world
        .shard
        .state_machine()
        .entries()
        .map(|(id, _)| TransactionalId::clone(id))
        .collect();
    assert_eq!(known, ["tx".into()]);
    assert!(
        world
            .log
            .last()
            .is_some_and(|record| record.value.is_none() && &*record.id == "idle")
    );
}

#[test]
fn transactional_id_ages_by_the_clusters_time() {
    let month = 30 * 86_400_000;
    let mut world = TxnFixture::new(2);
    let run_with_clock_error = |world: &mut TxnFixture, error_ms: i64| {
        let agreed = types::ClusterTime::agreed(Timestamp(2 * month));
        world.now.wall = agreed.stamp.plus_millis(error_ms);
        world.now.correction = coordinator_core::ClockCorrection::between(world.now.wall, agreed);
    };

    run_with_clock_error(&mut world, -month);
    world.init_producer_id("tx", None).unwrap();

    run_with_clock_error(&mut world, month);
    let now = world.now;
    world
        .shard
        .run_operation(|ids, effects| ids.expire_idle_ids(now, effects));
    assert_eq!(world.shard.state_machine().entries().count(), 1);
}

#[test]
fn invalid_transaction_timeout_is_rejected() {
    let mut world = TxnFixture::new(2);
    for timeout_ms in [0, -1, 900_001] {
        let init = InitProducerIdParams {
            id: "tx".into(),
            timeout_ms,
            current_producer: None,
            new_producer_id: None,
        };
        let ticket = world.send_request(|machine, now, ticket, effects| {
            machine.init_producer_id(now, ticket, init, effects)
        });
        assert_eq!(
            world.producer_from_reply(ticket),
            Err(ErrorCode::InvalidTransactionTimeout)
        );
    }
}

/// Returns a coordinator with a `PrepareCommit` transaction of producer 1 at its last usable epoch, and that producer.
fn committing_at_last_epoch() -> (TxnFixture, ProducerIdAndEpoch) {
    let last = producer(1, i16::MAX - 1);
    let mut world = TxnFixture::new(2);
    world.init_producer_id("tx", None).unwrap();
    world.log[0].value.as_mut().unwrap().producer_epoch = i16::MAX - 1;
    world.reload();

    world.add_partitions(last, &[("t", 0)]).unwrap();
    let next = world.end_txn(last, TransactionOutcome::Commit, 2);
    assert_eq!(next, Ok(producer(2, 0)));
    (world, last)
}

#[test]
fn new_producer_id_survives_a_coordinator_failover() {
    let (mut world, last) = committing_at_last_epoch();
    let next = producer(2, 0);

    world.reload();
    assert_eq!(world.end_txn(last, TransactionOutcome::Commit, 2), Ok(next));

    world.ack_all_markers();
    world.reload();
    assert_eq!(world.end_txn(last, TransactionOutcome::Commit, 2), Ok(next));
    assert_eq!(world.add_partitions(next, &[("t", 0)]), Ok(()));
}

#[test]
fn only_the_previous_producer_may_retry_after_its_id_was_replaced() {
    let (mut world, last) = committing_at_last_epoch();
    world.ack_all_markers();

    for stranger in [producer(9, 0), producer(9, i16::MAX - 1)] {
        assert_eq!(
            world.end_txn(stranger, TransactionOutcome::Commit, 2),
            Err(ErrorCode::InvalidProducerIdMapping)
        );
        assert_eq!(
            world.init_producer_id("tx", Some(stranger)),
            Err(ErrorCode::ProducerFenced)
        );
    }
    assert_eq!(
        world.init_producer_id("tx", Some(producer(1, 5))),
        Err(ErrorCode::ProducerFenced)
    );
    assert_eq!(world.init_producer_id("tx", Some(last)), Ok(producer(2, 0)));
}

#[test]
fn init_producer_id_can_be_retried_twice_after_the_id_was_replaced() {
    let (mut world, last) = committing_at_last_epoch();
    world.ack_all_markers();

    assert_eq!(world.init_producer_id("tx", Some(last)), Ok(producer(2, 0)));
    assert_eq!(world.init_producer_id("tx", Some(last)), Ok(producer(2, 0)));
}

#[test]
fn init_producer_id_is_repeatable_only_until_another_producer_starts() {
    let mut world = TxnFixture::new(2);
    let first = world.init_producer_id("tx", None).unwrap();
    let second = producer(1, 1);
    for _ in 0..2 {
        assert_eq!(world.init_producer_id("tx", Some(first)), Ok(second));
    }

    assert_eq!(world.init_producer_id("tx", None), Ok(producer(1, 2)));
    for fenced in [first, second] {
        assert_eq!(
            world.init_producer_id("tx", Some(fenced)),
            Err(ErrorCode::ProducerFenced)
        );
    }
}

#[test]
fn new_transaction_version_applies_to_the_next_record() {
    let mut world = TxnFixture::new(0);
    world.init_producer_id("tx", None).unwrap();
    assert_eq!(world.log.last().unwrap().version, 0);

    world
        .shard
        .run_operation(|machine, _| machine.set_version(2));
    world.init_producer_id("tx", None).unwrap();
    assert_eq!(world.log.last().unwrap().version, 1);
}

#[test]
fn transaction_is_incomplete_until_its_markers_are_written() {
    let incomplete_since = |world: &mut TxnFixture| {
        let mut start = None;
        world.shard.run_operation(|machine, _| {
            let (_, entry) = machine.entries().next().unwrap();
            start = entry.incomplete_since();
        });
        start
    };

    let mut world = TxnFixture::new(2);
    let producer = world.init_producer_id("tx", None).unwrap();
    assert_eq!(incomplete_since(&mut world), None);

    let start = world.now.wall;
    world.add_partitions(producer, &[("t", 0)]).unwrap();
    assert_eq!(incomplete_since(&mut world), Some(start));

    world
        .end_txn(producer, TransactionOutcome::Commit, 2)
        .unwrap();
    assert_eq!(incomplete_since(&mut world), Some(start));

    world.ack_all_markers();
    assert_eq!(incomplete_since(&mut world), None);
}

/// Regression test from the simulator: a replaced coordinator failed the commit of a transaction that it had missed.
#[test]
fn commit_of_an_unknown_transaction_is_rejected_only_after_a_write() {
    let mut world = TxnFixture::new(2);
    let txn = world.init_producer_id("tx", None).unwrap();
    let records_before = world.log.len();

    let result = world.end_txn(txn, TransactionOutcome::Commit, 2);

    assert_eq!(result, Err(ErrorCode::InvalidTxnState));
    assert_eq!(world.log.len(), records_before + 1);
}
