//! Tests that a leader batches its disk syncs when a producer has several requests in flight.

use super::*;
use crate::partition::{FollowerFetch, Isolation, ReadOutcome, ReadRequest};
use replication::FollowerIdentity;
use std::sync::atomic::{AtomicUsize, Ordering};
use types::{ApiError, BrokerEpoch, Clock, SeededRng, Uuid};

/// A leader with one follower in sync.
struct LeaderFollowerFixture {
    disk: FaultyMemDisk,
    clock: Arc<ManualClock>,
    committer: Arc<Committer>,
    partition: Arc<Partition>,
}

impl LeaderFollowerFixture {
    /// Returns a fixture whose leader will delay its next disk sync by 2 ms, because each of its last two syncs covered
    /// three requests.
    fn with_commit_delay() -> LeaderFollowerFixture {
        let (disk, clock) = (FaultyMemDisk::new(1), Arc::new(ManualClock::default()));
        disk.create_dir(Path::new("/d")).unwrap();
        let committer = Arc::new(Committer::new(Arc::clone(&clock) as Arc<dyn Clock>));
        let pair = LeaderFollowerFixture {
            partition: new_leader_partition(&disk, &committer, 0),
            disk,
            clock,
            committer,
        };
        elect_leader(&pair.partition, 1, 0, (2, 2));
        for end in [3, 6] {
            (0..3).for_each(|_| pair.produce());
            pair.clock.advance(1);
            assert!(pair.commit_once() && !pair.fetch_returns_records(end));
            assert_eq!(pair.partition.high_watermark(), Offset(end));
        }
        pair
    }

    fn produce(&self) {
        self.produce_with_signal(WakeupSignal::default());
    }

    fn produce_with_signal(&self, signal: WakeupSignal) {
        let written = produce(&self.partition, Acknowledgement::CommittedLater);
        let awaited = written
            .unwrap()
            .required_offset
            .expect("the batch should not be committed yet");
        assert_eq!(
            self.partition
                .wait_committed(awaited, &Arc::new(signal), &mut CommitGroup::default()),
            Ok(false)
        );
    }

    fn commit_once(&self) -> bool {
        run_group_commit(&self.disk, &self.committer)
    }

    /// Returns whether a follower fetch at `offset` returns records.
    fn fetch_returns_records(&self, offset: i64) -> bool {
        self.read_as_follower(offset).unwrap().slice.is_some()
    }

    fn read_as_follower(&self, offset: i64) -> Result<ReadOutcome, ApiError> {
        let identity = FollowerIdentity {
            node: NodeId(2),
            broker_epoch: BrokerEpoch(1),
        };
        let time = self.clock.monotonic();
        self.partition.read(&ReadRequest {
            offset: Offset(offset),
            bytes_max: 1 << 20,
            min_one_batch: true,
            isolation: Isolation::LogEnd,
            current_leader_epoch: LeaderEpoch(0),
            last_fetched_epoch: LeaderEpoch::NONE,
            follower: Some(FollowerFetch {
                identity,
                time,
                log_start: Offset::ZERO,
            }),
            leader_only: true,
        })
    }

    /// Makes the follower wait for records, and counts how often it is woken.
    fn count_follower_wakeups(&self) -> Arc<AtomicUsize> {
        let woken = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&woken);
        let signal =
            WakeupSignal::with_callback(move || _ = counted.fetch_add(1, Ordering::Relaxed));
        self.partition
            .watch(&Arc::new(signal), PartitionEvent::FollowerUpdate(NodeId(2)));
        woken
    }
}

#[test]
fn delayed_commit_starts_once_expected_requests_arrive() {
    let pair = LeaderFollowerFixture::with_commit_delay();
    let woken = pair.count_follower_wakeups();
    for _ in 0..2 {
        pair.produce();
        pair.partition
            .watch(&Arc::default(), PartitionEvent::RecordsVisible);
        assert!(
            !pair.commit_once()
                && !pair.fetch_returns_records(6)
                && woken.load(Ordering::Relaxed) == 0
        );
    }
    assert!(
        pair.fetch_returns_records(3),
        "committed records should never be held back"
    );
    pair.produce();
    assert!(
        pair.commit_once() && pair.fetch_returns_records(6) && woken.load(Ordering::Relaxed) == 1
    );
    assert_eq!(
        pair.partition.high_watermark(),
        Offset(6),
        "the follower has not acknowledged the records yet"
    );
}

#[test]
fn batching_delay_expires_without_further_requests() {
    let pair = LeaderFollowerFixture::with_commit_delay();
    let woken = pair.count_follower_wakeups();
    pair.produce();
    pair.clock.advance(1);
    assert!(!pair.commit_once() && !pair.fetch_returns_records(6));
    pair.clock.advance(1);
    assert!(
        pair.commit_once() && pair.fetch_returns_records(6) && woken.load(Ordering::Relaxed) == 1
    );
}

#[test]
fn switching_to_pagecache_durability_writes_buffered_records_to_the_file() {
    let pair = LeaderFollowerFixture::with_commit_delay();
    let disk = Arc::new(pair.disk.clone());
    let wal = partition_log::WriteAheadLog::new(disk, Path::new("/d"), &mut SeededRng::new(1));
    pair.partition.lock().log.attach_wal(Arc::new(wal), Uuid(1));

    (0..2).for_each(|_| pair.produce());
    let written = || {
        pair.disk
            .file_len(Path::new("/d/t-0/00000000000000000000.log"))
            .unwrap()
    };
    assert!(written() < pair.partition.size_bytes());
    use_page_cache(&pair.partition);
    assert_eq!(written(), pair.partition.size_bytes());
}

#[test]
fn commit_delay_holds_back_replication_with_pagecache_durability() {
    let pair = LeaderFollowerFixture::with_commit_delay();
    use_page_cache(&pair.partition);
    (0..3).for_each(|_| pair.produce());
    pair.clock.advance(1);
    assert!(!pair.fetch_returns_records(9));
    pair.produce();
    assert!(
        !pair.fetch_returns_records(9),
        "the delay should last until two more requests arrive"
    );
    pair.clock.advance(2);
    pair.commit_once();
    assert!(
        pair.fetch_returns_records(9),
        "the committer should end the delay even with nothing to sync"
    );
}

/// The disk sync thread normally ends a batching delay, but it may be stuck in a slow sync. A follower's fetch must
/// then end the delay, so that the follower does not fall out of the ISR.
#[test]
fn follower_fetch_ends_expired_batching_delay() {
    let pair = LeaderFollowerFixture::with_commit_delay();
    let woken = pair.count_follower_wakeups();
    pair.produce();
    pair.clock.advance(2);
    pair.fetch_returns_records(6);
    assert!(woken.load(Ordering::Relaxed) == 1 && pair.fetch_returns_records(6));
}

/// After an unclean election, a follower whose log was fully truncated may fetch from beyond the leader's log end
/// offset. It has no last fetched epoch, so the leader cannot detect the divergence from the epoch.
#[test]
fn fetch_beyond_log_end_does_not_advance_high_watermark() {
    let pair = LeaderFollowerFixture::with_commit_delay();
    (0..3).for_each(|_| pair.produce());
    assert!(pair.commit_once());
    assert_eq!(
        pair.read_as_follower(1_000).unwrap_err().code,
        ErrorCode::OffsetOutOfRange
    );
    assert_eq!(pair.partition.high_watermark(), Offset(6));
}

/// If the oldest request were notified first, it would wake its connection before the later responses are ready. The
/// three responses would then be sent separately instead of together.
#[test]
fn commit_notifies_waiting_requests_newest_first() {
    let (pair, notified) = (
        LeaderFollowerFixture::with_commit_delay(),
        Arc::new(parking_lot::Mutex::new(Vec::new())),
    );
    for request in 0..3 {
        let notified = Arc::clone(&notified);
        pair.produce_with_signal(WakeupSignal::with_callback(move || {
            notified.lock().push(request)
        }));
    }
    assert!(pair.commit_once() && !pair.fetch_returns_records(9));
    assert_eq!(*notified.lock(), [2, 1, 0]);
}
