//! Tests of the coordinator's responses, transaction markers and log records.

mod kafka;
mod machine;

use crate::{Add, End, Init, Markers, Partitions, Reply, Settings, State, TransactionalId, Transactions};
use coordinator_core::{Effects, Now, Origin, Outcome, PendingRequestId, Shard, Transaction};
use std::collections::BTreeMap;
use types::{ErrorCode, Monotonic, Offset, ProducerEpoch, ProducerId, Refusal, Timestamp};

/// Builds a producer ID and epoch pair.
pub(super) fn producer(id: i64, epoch: i16) -> Transaction {
    (ProducerId(id), ProducerEpoch(epoch))
}

/// Test fixture: a shard with an in-memory log that commits immediately. Markers are written only when the test says
/// so.
pub(super) struct TxnFixture {
    pub(super) shard: Shard<Transactions>,
    pub(super) now: Now,
    pub(super) log: Vec<crate::Record>,
    pub(super) markers: Vec<Markers>,
    replies: BTreeMap<u64, Result<Reply, Refusal>>,
    next_ticket: u64,
    next_producer: i64,
    version: i16,
}

impl TxnFixture {
    pub(super) fn new(version: i16) -> TxnFixture {
        let now = Now { mono: Monotonic(1), wall: Timestamp(1_000_000) };
        let mut world = TxnFixture {
            shard: Shard::new(Transactions::new(Settings::default(), version)),
            now,
            log: Vec::new(),
            markers: Vec::new(),
            replies: BTreeMap::new(),
            next_ticket: 1,
            next_producer: 1,
            version,
        };
        world.shard.open(now, Offset::ZERO, Offset::ZERO);
        world
    }

    pub(super) fn ask(
        &mut self,
        decide: impl FnOnce(&mut Transactions, Now, PendingRequestId, &mut Effects<Transactions>),
    ) -> u64 {
        let (ticket, now) = (self.next_ticket, self.now);
        self.next_ticket += 1;
        self.shard.decide(|machine, effects| decide(machine, now, PendingRequestId(ticket), effects));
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
        for release in self.shard.take_releases() {
            let again = self.replies.insert(release.ticket.0, release.reply);
            assert!(again.is_none(), "{:?} is answered twice", release.ticket);
        }
        self.markers.extend(self.shard.take_errands());
    }

    pub(super) fn reply(&mut self, ticket: u64) -> Option<Result<Reply, Refusal>> {
        self.replies.remove(&ticket)
    }

    fn producer_of(&mut self, ticket: u64) -> Result<Transaction, ErrorCode> {
        match self.reply(ticket).expect("answered") {
            Ok(Reply::Producer(producer)) => Ok(producer),
            Ok(other) => panic!("{other:?}"),
            Err(refusal) => Err(refusal.code),
        }
    }

    /// Sends InitProducerId as the broker does, retrying with a new producer ID if one is needed.
    pub(super) fn start_init(&mut self, id: &str, known: Option<Transaction>) -> u64 {
        let mut init = Init { id: id.into(), timeout_ms: 60_000, known, spare: None };
        let again = init.clone();
        let ticket = self.ask(|machine, now, ticket, effects| machine.init(now, ticket, again, effects));
        if !matches!(self.replies.get(&ticket), Some(Ok(Reply::NeedsProducerId))) {
            return ticket;
        }
        init.spare = Some(self.spare());
        self.ask(|machine, now, ticket, effects| machine.init(now, ticket, init, effects))
    }

    fn spare(&mut self) -> ProducerId {
        self.next_producer += 1;
        ProducerId(self.next_producer - 1)
    }

    pub(super) fn init(&mut self, id: &str, known: Option<Transaction>) -> Result<Transaction, ErrorCode> {
        let ticket = self.start_init(id, known);
        self.producer_of(ticket)
    }

    pub(super) fn start_add(&mut self, producer: Transaction, partitions: &[(&str, i32)], verifies: bool) -> u64 {
        let partitions = partitions.iter().map(|(topic, partition)| ((*topic).into(), *partition)).collect();
        let client_version = if verifies { 0 } else { 2 };
        let add = Add { id: "tx".into(), producer, partitions, verifies, client_version };
        self.ask(|machine, now, ticket, effects| machine.add(now, ticket, add, effects))
    }

    pub(super) fn add(&mut self, producer: Transaction, partitions: &[(&str, i32)]) -> Result<(), ErrorCode> {
        let ticket = self.start_add(producer, partitions, false);
        self.codes_of(ticket).map(|codes| assert!(codes.iter().all(|code| *code == ErrorCode::None), "{codes:?}"))
    }

    fn codes_of(&mut self, ticket: u64) -> Result<Vec<ErrorCode>, ErrorCode> {
        match self.reply(ticket).expect("answered") {
            Ok(Reply::Partitions(codes)) => Ok(codes),
            Ok(other) => panic!("{other:?}"),
            Err(refusal) => Err(refusal.code),
        }
    }

    pub(super) fn end(
        &mut self,
        producer: Transaction,
        outcome: Outcome,
        client_version: i16,
    ) -> Result<Transaction, ErrorCode> {
        let mut end = End { id: "tx".into(), producer, outcome, client_version, spare: None };
        let mut ticket = self.ask(|machine, now, ticket, effects| machine.end(now, ticket, &end, effects));
        if matches!(self.replies.get(&ticket), Some(Ok(Reply::NeedsProducerId))) {
            end.spare = Some(self.spare());
            ticket = self.ask(|machine, now, ticket, effects| machine.end(now, ticket, &end, effects));
        }
        self.producer_of(ticket)
    }

    /// Acknowledges all pending markers.
    pub(super) fn tell_all(&mut self) {
        for markers in std::mem::take(&mut self.markers) {
            self.on_markers_written(&markers, &markers.partitions, &Partitions::new());
        }
    }

    fn on_markers_written(&mut self, markers: &Markers, told: &Partitions, failed: &Partitions) {
        let now = self.now;
        self.shard.decide(|machine, effects| {
            machine.on_markers_written(now, &markers.id, markers.transaction, told, failed, effects);
        });
        self.commit();
    }

    pub(super) fn pass(&mut self, ms: i64) {
        self.now = Now { mono: self.now.mono.plus_millis(ms), wall: self.now.wall.plus_millis(ms) };
        let now = self.now;
        self.shard.tick(now);
        self.commit();
    }

    pub(super) fn state(&self) -> State {
        self.shard.machine().entries().find(|(id, _)| ***id == *"tx").expect("known").1.state
    }

    /// Simulates a coordinator move by loading a new shard from the log.
    pub(super) fn reload(&mut self) {
        let mut shard = Shard::new(Transactions::new(Settings::default(), self.version));
        for (at, record) in self.log.iter().enumerate() {
            let (key, value) = record.encode();
            let record = crate::Record::decode(&key, value.as_deref()).expect("readable").expect("of this kind");
            let offset = Offset(i64::try_from(at).expect("few"));
            shard.load(&record, Origin::Loaded { offset, transaction: None });
        }
        let end = Offset(i64::try_from(self.log.len()).expect("few"));
        shard.open(self.now, end, end);
        self.shard = shard;
        self.markers.clear();
        self.commit();
    }
}

fn partitions(all: &[(&str, i32)]) -> Partitions {
    let mut partitions = Partitions::new();
    for (topic, index) in all {
        partitions.entry((*topic).into()).or_default().insert(*index);
    }
    partitions
}

#[test]
fn each_end_bumps_the_epoch_and_writes_markers() {
    let mut world = TxnFixture::new(2);
    assert_eq!(world.init("tx", None), Ok(producer(1, 0)));
    for (epoch, outcome) in [(0, Outcome::Commit), (1, Outcome::Abort)] {
        world.add(producer(1, epoch), &[("t", 2), ("t", 0)]).unwrap();
        world.add(producer(1, epoch), &[("u", 0), ("t", 0)]).unwrap();
        assert_eq!(world.end(producer(1, epoch), outcome, 2), Ok(producer(1, epoch + 1)));
        let all = partitions(&[("t", 0), ("t", 2), ("u", 0)]);
        let markers =
            Markers { id: "tx".into(), transaction: producer(1, epoch + 1), outcome, version: 2, partitions: all };
        assert_eq!(world.markers, [markers], "the marker fences the epoch before");
        world.tell_all();
    }
    assert_eq!(world.state(), State::CompleteAbort);
}

/// A delayed EndTxn for one transaction must not end the next one.
#[test]
fn delayed_end_txn_does_not_end_next_transaction() {
    let mut world = TxnFixture::new(2);
    let first = world.init("tx", None).unwrap();
    world.add(first, &[("t", 0)]).unwrap();
    let second = world.end(first, Outcome::Commit, 2).unwrap();
    assert_eq!(world.end(first, Outcome::Commit, 2), Ok(second), "repeated while partitions are told");
    world.tell_all();
    assert_eq!(world.end(first, Outcome::Commit, 2), Ok(second), "repeated after that");
    assert_eq!(world.end(first, Outcome::Abort, 2), Err(ErrorCode::InvalidTxnState), "it is committed");
    world.add(second, &[("t", 0)]).unwrap();
    for outcome in [Outcome::Commit, Outcome::Abort] {
        assert_eq!(world.end(first, outcome, 2), Err(ErrorCode::ProducerFenced), "it comes too late");
    }
    assert_eq!(world.state(), State::Ongoing);
}

#[test]
fn old_client_keeps_its_epoch_across_transactions() {
    let mut world = TxnFixture::new(2);
    let it = world.init("tx", None).unwrap();
    for outcome in [Outcome::Commit, Outcome::Abort] {
        world.add(it, &[("t", 0)]).unwrap();
        assert_eq!(world.end(it, outcome, 0), Ok(it));
        assert_eq!((world.markers[0].transaction, world.markers[0].version), (it, 0));
        assert_eq!(world.end(it, outcome, 0), Ok(it), "repeated");
        world.tell_all();
        assert_eq!(world.end(it, outcome, 0), Ok(it), "repeated");
    }
    assert_eq!(world.end(it, Outcome::Commit, 0), Err(ErrorCode::InvalidTxnState));
}

/// Kafka rejects such requests, and clients retry after up to 100 ms.
#[test]
fn requests_wait_for_pending_markers() {
    let mut world = TxnFixture::new(2);
    let first = world.init("tx", None).unwrap();
    world.add(first, &[("t", 0)]).unwrap();
    let second = world.end(first, Outcome::Commit, 2).unwrap();
    let early = world.start_add(second, &[("t", 1)], false);
    assert!(world.reply(early).is_none());
    world.tell_all();
    assert_eq!(world.codes_of(early), Ok(vec![ErrorCode::None]));
    world.end(second, Outcome::Abort, 2).unwrap();
    let early = world.start_add(producer(1, 2), &[("t", 1)], false);
    world.pass(1_000);
    assert_eq!(world.codes_of(early), Err(ErrorCode::ConcurrentTransactions), "not for ever");
}

/// A client that aborts before sending anything ends a transaction that the coordinator does not know about.
#[test]
fn abort_right_after_commit_waits_and_does_not_fence() {
    for used_up in [false, true] {
        let mut world = TxnFixture::new(2);
        let mut it = world.init("tx", None).unwrap();
        while used_up && it.1.0 < i16::MAX - 1 {
            it = world.end(it, Outcome::Abort, 2).unwrap();
        }
        world.add(it, &[("t", 0)]).unwrap();
        let next = world.end(it, Outcome::Commit, 2).unwrap();
        let end = End { id: "tx".into(), producer: next, outcome: Outcome::Abort, client_version: 2, spare: None };
        let early = world.ask(|machine, now, ticket, effects| machine.end(now, ticket, &end, effects));
        let added = world.start_add(next, &[("t", 0)], false);
        assert!(world.reply(early).is_none() && world.reply(added).is_none());
        assert_eq!(world.end(it, Outcome::Commit, 2), Ok(next), "repeated");
        world.tell_all();
        assert_eq!(world.producer_of(early), Ok(producer(next.0.0, next.1.0 + 1)));
        assert_eq!(world.codes_of(added), Err(ErrorCode::ProducerFenced), "it belonged to what was aborted");
        assert_eq!(world.state(), State::CompleteAbort);
    }
}

#[test]
fn new_producer_aborts_open_transaction() {
    let mut world = TxnFixture::new(2);
    let old = world.init("tx", None).unwrap();
    world.add(old, &[("t", 0)]).unwrap();
    let coming = world.start_init("tx", None);
    assert_eq!((world.markers[0].transaction, world.markers[0].outcome), (producer(1, 1), Outcome::Abort));
    assert!(world.reply(coming).is_none(), "the partitions have to be told first");
    world.tell_all();
    assert_eq!(world.producer_of(coming), Ok(producer(1, 2)));
    assert_eq!(world.add(old, &[("t", 0)]), Err(ErrorCode::ProducerFenced));
    assert_eq!(world.end(old, Outcome::Commit, 2), Err(ErrorCode::ProducerFenced));
    assert_eq!(world.init("tx", Some(old)), Err(ErrorCode::ProducerFenced));
}

/// Kafka 4.4.0 responds to the commit with the fatal INVALID_TXN_STATE. Later versions behave as tested here
/// (KAFKA-20785).
#[test]
fn timed_out_transaction_is_aborted_and_producer_recovers() {
    for reloads in [false, true] {
        let mut world = TxnFixture::new(2);
        let it = world.init("tx", None).unwrap();
        world.add(it, &[("t", 0)]).unwrap();
        world.pass(30_000);
        if reloads {
            world.reload();
        }
        world.pass(29_999);
        assert_eq!(world.state(), State::Ongoing);
        world.pass(1);
        assert_eq!(world.markers[0].transaction, producer(1, 1));
        world.tell_all();
        if reloads {
            world.reload();
        }
        assert_eq!(world.end(it, Outcome::Commit, 2), Err(ErrorCode::ProducerFenced));
        assert_eq!(world.end(it, Outcome::Abort, 2), Ok(producer(1, 1)), "as if it had aborted itself");
        assert_eq!(world.init("tx", Some(it)), Ok(producer(1, 1)), "the same for older clients (KIP-360)");
    }
}

/// Regression test: the transaction stayed open and blocked all `read_committed` consumers for as long as the clock had
/// been set back.
#[test]
fn transaction_times_out_after_clock_is_set_back() {
    for reloads in [false, true] {
        let mut world = TxnFixture::new(2);
        let it = world.init("tx", None).unwrap();
        world.add(it, &[("t", 0)]).unwrap();
        world.now.wall = world.now.wall.plus_millis(-3_600_000);
        if reloads {
            world.reload();
        }
        world.pass(59_999);
        assert_eq!(world.state(), State::Ongoing);
        world.pass(1);
        world.pass(60_000);
        assert_eq!(world.state(), State::PrepareAbort);
    }
}

#[test]
fn new_coordinator_resumes_writing_markers() {
    let mut world = TxnFixture::new(2);
    let it = world.init("tx", None).unwrap();
    world.add(it, &[("t", 0), ("t", 1), ("u", 5)]).unwrap();
    world.end(it, Outcome::Commit, 2).unwrap();
    let markers = world.markers.remove(0);
    world.on_markers_written(&markers, &partitions(&[("t", 0)]), &partitions(&[("t", 1), ("u", 5)]));
    assert!(world.markers.is_empty(), "not at once again");
    world.pass(20);
    assert_eq!(world.markers.remove(0).partitions, partitions(&[("t", 1), ("u", 5)]));
    world.reload();
    assert_eq!(world.markers[0], markers, "nobody knows which were told");
    world.tell_all();
    assert_eq!(world.state(), State::CompleteCommit);
    world.on_markers_written(&markers, &markers.partitions, &Partitions::new());
    assert_eq!(world.state(), State::CompleteCommit, "a late answer changes nothing");
}

#[test]
fn epoch_exhaustion_assigns_new_producer_id() {
    let mut world = TxnFixture::new(2);
    let mut it = world.init("tx", None).unwrap();
    while it.1.0 < i16::MAX - 1 {
        it = world.end(it, Outcome::Abort, 2).unwrap();
    }
    world.add(it, &[("t", 0)]).unwrap();
    assert_eq!(world.end(it, Outcome::Commit, 2), Ok(producer(2, 0)));
    assert_eq!(world.markers[0].transaction, producer(1, i16::MAX));
    assert_eq!(world.end(it, Outcome::Commit, 2), Ok(producer(2, 0)), "repeated");
    world.tell_all();
    assert_eq!(world.end(it, Outcome::Commit, 2), Ok(producer(2, 0)), "repeated");
    assert_eq!(world.init("tx", Some(it)), Ok(producer(2, 0)), "repeated otherwise");
    world.add(producer(2, 0), &[("t", 0)]).unwrap();
}

/// A coordinator that has been replaced without knowing it must not fence producers.
#[test]
fn epoch_from_newer_coordinator_returns_not_coordinator() {
    let mut world = TxnFixture::new(2);
    assert_eq!(world.init("tx", None), Ok(producer(1, 0)));
    assert_eq!(world.add(producer(1, 1), &[("t", 0)]), Err(ErrorCode::NotCoordinator));
    assert_eq!(world.init("tx", None), Ok(producer(1, 1)));
    assert_eq!(world.add(producer(1, 0), &[("t", 0)]), Err(ErrorCode::ProducerFenced));
    assert_eq!(world.add(producer(1, 1), &[("t", 0)]), Ok(()));
}

#[test]
fn producer_fenced_at_last_epoch_gets_new_id() {
    let mut world = TxnFixture::new(2);
    let mut it = world.init("tx", None).unwrap();
    while it.1.0 < i16::MAX - 1 {
        it = world.end(it, Outcome::Abort, 2).unwrap();
    }
    world.add(it, &[("t", 0)]).unwrap();
    world.pass(60_000);
    world.tell_all();
    assert_eq!(world.end(it, Outcome::Abort, 2), Ok(producer(2, 0)));
    world.add(producer(2, 0), &[("t", 0)]).unwrap();
}

#[test]
fn verification_reports_partitions_not_in_transaction() {
    let mut world = TxnFixture::new(2);
    let it = world.init("tx", None).unwrap();
    world.add(it, &[("t", 0)]).unwrap();
    let asked = world.start_add(it, &[("t", 0), ("t", 1)], true);
    assert_eq!(world.codes_of(asked), Ok(vec![ErrorCode::None, ErrorCode::TransactionAbortable]));
    let asked = world.start_add(producer(9, 0), &[("t", 0)], true);
    assert_eq!(world.codes_of(asked), Err(ErrorCode::InvalidProducerIdMapping));
}

#[test]
fn idle_transactional_id_expires_but_active_one_does_not() {
    let mut world = TxnFixture::new(2);
    let it = world.init("tx", None).unwrap();
    world.init("idle", None).unwrap();
    let week = 7 * 86_400_000;
    world.pass(week - 1_000);
    world.add(it, &[("t", 0)]).unwrap();
    world.pass(3_600_000);
    let known: Vec<_> = world.shard.machine().entries().map(|(id, _)| TransactionalId::clone(id)).collect();
    assert_eq!(known, ["tx".into()]);
    assert!(world.log.last().is_some_and(|record| record.value.is_none() && &*record.id == "idle"));
}

#[test]
fn invalid_transaction_timeout_is_rejected() {
    let mut world = TxnFixture::new(2);
    for timeout_ms in [0, -1, 900_001] {
        let init = Init { id: "tx".into(), timeout_ms, known: None, spare: None };
        let ticket = world.ask(|machine, now, ticket, effects| machine.init(now, ticket, init, effects));
        assert_eq!(world.producer_of(ticket), Err(ErrorCode::InvalidTransactionTimeout));
    }
}
