//! Tests of how a partition reports changes to the fetches that skip it.

use super::*;
use crate::partition::{FollowerFetch, Isolation, ReadOutcome, ReadRequest, ReadWatch};
use metadata::MetadataImage;
use replication::FollowerIdentity;
use types::BrokerEpoch;

const TOKEN: usize = 7;

#[derive(PartialEq)]
enum Reader {
    Consumer,
    Follower,
}

/// A leader whose only follower is in sync, and a fetch session's signal.
struct Fixture {
    disk: FaultyMemDisk,
    committer: Arc<Committer>,
    partition: Arc<Partition>,
    signal: Arc<WakeupSignal>,
}

impl Fixture {
    fn new() -> Fixture {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d")).unwrap();
        let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
        let partition = new_leader_partition(&disk, &committer, 0);
        elect_leader(&partition, 1, 1, (2, 2));
        Fixture {
            disk,
            committer,
            partition,
            signal: Arc::default(),
        }
    }

    fn append(&self) {
        self.partition
            .append_internal(&sample_batch(), Timestamp(0))
            .unwrap();
    }

    fn append_and_sync(&self) {
        self.append();
        drain_commits(&self.disk, &self.committer, &[]);
    }

    fn read(&self, offset: i64, reader: Reader, signal: Option<&Arc<WakeupSignal>>) -> ReadOutcome {
        let identity = FollowerIdentity {
            node: NodeId(2),
            broker_epoch: BrokerEpoch(1),
        };
        let (time, log_start) = (MonotonicTime(0), Offset::ZERO);
        let request = ReadRequest {
            offset: Offset(offset),
            bytes_max: 1 << 20,
            min_one_batch: true,
            isolation: match reader {
                Reader::Consumer => Isolation::ReadUncommitted,
                Reader::Follower => Isolation::LogEnd,
            },
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            follower: (reader == Reader::Follower).then_some(FollowerFetch {
                identity,
                time,
                log_start,
            }),
            leader_only: true,
        };
        let watch = signal.map(|signal| ReadWatch {
            signal,
            token: TOKEN,
            bytes_wanted: 1,
        });
        self.partition.read_and_watch(&request, watch).unwrap()
    }

    fn would_shrink_isr_at(&self, seconds: i64) -> bool {
        let now = MonotonicTime(0).plus_millis(seconds * 1_000);
        self.partition
            .isr_proposal(now, 30_000, &MetadataImage::default())
            .is_some()
    }
}

#[test]
fn idle_partition_reports_an_append_to_a_consumer_once() {
    let leader = Fixture::new();
    assert!(
        leader
            .read(0, Reader::Consumer, Some(&leader.signal))
            .is_idle
    );
    for _ in 0..2 {
        produce(&leader.partition, Acknowledgement::Written).unwrap();
    }
    assert_eq!(leader.signal.take_changed_tokens(), [TOKEN]);
    assert!(
        !leader
            .read(0, Reader::Consumer, Some(&leader.signal))
            .is_idle,
        "the fetch must wait for the sync"
    );
}

#[test]
fn consumer_that_has_drained_a_partition_is_told_of_the_next_commit() {
    let leader = Fixture::new();
    let commit = |end| {
        leader.append();
        assert!(run_group_commit(&leader.disk, &leader.committer));
        leader.read(end, Reader::Follower, None);
    };
    commit(1);

    assert!(
        leader
            .read(0, Reader::Consumer, Some(&leader.signal))
            .is_drained
    );
    assert!(leader.signal.take_changed_tokens().is_empty());

    commit(2);
    assert_eq!(leader.signal.take_changed_tokens(), [TOKEN]);
}

#[test]
fn follower_of_idle_partition_stays_in_the_isr_while_its_session_fetches() {
    let leader = Fixture::new();
    assert!(
        leader
            .read(0, Reader::Follower, Some(&leader.signal))
            .is_idle
    );
    leader
        .signal
        .record_follower_fetch(MonotonicTime(0).plus_millis(100_000));
    assert!(!leader.would_shrink_isr_at(110));
    leader
        .signal
        .record_follower_fetch(MonotonicTime(0).plus_millis(200_000));
    leader.append();
    leader
        .signal
        .record_follower_fetch(MonotonicTime(0).plus_millis(225_000));
    assert!(
        !leader.would_shrink_isr_at(229),
        "the follower was caught up until the append"
    );
    assert!(leader.would_shrink_isr_at(231));
}

#[test]
fn delayed_fetch_from_a_closed_connection_makes_the_session_read_again() {
    let leader = Fixture::new();
    leader.append_and_sync();
    assert!(
        leader
            .read(1, Reader::Follower, Some(&leader.signal))
            .is_idle
    );
    leader.read(0, Reader::Follower, None);
    assert_eq!(leader.signal.take_changed_tokens(), [TOKEN]);
}

#[test]
fn fetch_from_before_a_followers_restart_does_not_wake_itself() {
    let leader = Fixture::new();
    leader.read(0, Reader::Follower, Some(&leader.signal));
    // The restarted follower has a record that this leader has since rolled back.
    let restarted = FollowerIdentity {
        node: NodeId(2),
        broker_epoch: BrokerEpoch(2),
    };
    leader
        .partition
        .lock()
        .replica
        .on_follower_fetch(MonotonicTime(0), restarted, Offset(1));
    leader.read(0, Reader::Follower, Some(&leader.signal));
    assert!(leader.signal.take_changed_tokens().is_empty());
}

#[test]
fn finished_fetches_leave_no_waiters_behind() {
    let leader = Fixture::new();
    for _ in 0..10 {
        let signal = Arc::default();
        leader.read(0, Reader::Consumer, Some(&signal));
        signal.close();
    }
    assert_eq!(leader.partition.lock().event_waiters.len(), 1);
}
