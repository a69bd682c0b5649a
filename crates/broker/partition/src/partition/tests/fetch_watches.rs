//! Tests of how a partition reports changes to the fetches that skip it, and of pipelined follower fetches.

use super::*;
use crate::partition::{FollowerFetch, Isolation, ReadOutcome, ReadRequest, ReadWatch};
use metadata::MetadataImage;
use replication::{FetchMode, FetchPurpose, FollowerIdentity, ReadAheadStep, ReadPosition};
use types::BrokerEpoch;

const TOKEN: usize = 7;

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

    /// Reads as the follower, or as a consumer if there is no `mode`.
    fn read(
        &self,
        offset: i64,
        mode: Option<FetchMode>,
        signal: Option<&Arc<WakeupSignal>>,
    ) -> ReadOutcome {
        let identity = FollowerIdentity {
            node: NodeId(2),
            broker_epoch: BrokerEpoch(1),
        };
        let (time, log_start) = (MonotonicTime(0), Offset::ZERO);
        let request = ReadRequest {
            offset: Offset(offset),
            bytes_max: 1 << 20,
            min_one_batch: true,
            isolation: mode.map_or(Isolation::ReadUncommitted, |_| Isolation::LogEnd),
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            follower: mode.map(|mode| FollowerFetch {
                identity,
                time,
                log_start,
                mode,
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
fn pipelined_fetch_commits_nothing_until_it_is_acknowledged() {
    let leader = Fixture::new();
    leader.append_and_sync();

    let pipelined = FetchMode {
        purpose: FetchPurpose::RecordsOnly,
        read_ahead: None,
    };
    for mode in [pipelined, FetchMode::CONTINUATION] {
        assert_eq!(leader.read(1, Some(mode), None).high_watermark, Offset(0));
    }

    assert_eq!(
        leader
            .read(1, Some(FetchMode::ACKNOWLEDGEMENT), None)
            .high_watermark,
        Offset(1)
    );
}

#[test]
fn idle_partition_reports_an_append_to_a_consumer_once() {
    let leader = Fixture::new();
    assert!(leader.read(0, None, Some(&leader.signal)).is_idle);
    leader.append();
    leader.append();
    assert_eq!(leader.signal.take_changed_tokens(), [TOKEN]);
    assert!(
        !leader.read(0, None, Some(&leader.signal)).is_idle,
        "the fetch must wait for the sync"
    );
}

#[test]
fn follower_of_idle_partition_stays_in_the_isr_while_its_session_fetches() {
    let leader = Fixture::new();
    assert!(
        leader
            .read(0, Some(FetchMode::STANDARD), Some(&leader.signal))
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
            .read(1, Some(FetchMode::STANDARD), Some(&leader.signal))
            .is_idle
    );
    leader.read(0, Some(FetchMode::STANDARD), None);
    assert_eq!(leader.signal.take_changed_tokens(), [TOKEN]);
}

#[test]
fn fetch_from_before_a_followers_restart_does_not_wake_itself() {
    let leader = Fixture::new();
    leader.read(0, Some(FetchMode::STANDARD), Some(&leader.signal));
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
    leader.read(0, Some(FetchMode::STANDARD), Some(&leader.signal));
    assert!(leader.signal.take_changed_tokens().is_empty());
}

#[test]
fn finished_fetches_leave_no_waiters_behind() {
    let leader = Fixture::new();
    for _ in 0..10 {
        let signal = Arc::default();
        leader.read(0, None, Some(&signal));
        signal.close();
    }
    assert_eq!(leader.partition.lock().event_waiters.len(), 1);
}

#[test]
fn continuation_starts_where_the_follower_ends_even_after_an_offset_gap() {
    let append_as_follower = |fixture: &Fixture, bytes: &[u8]| {
        let partition = &fixture.partition;
        partition
            .append_as_follower(
                LeaderEpoch(2),
                bytes,
                Offset::ZERO,
                Offset::ZERO,
                Timestamp(0),
            )
            .unwrap();
    };
    let batch_at = |offset: i64| {
        let mut batch = sample_batch();
        batch[..8].copy_from_slice(&offset.to_be_bytes());
        batch[12..16].copy_from_slice(&2_i32.to_be_bytes());
        batch
    };
    let first = FetchMode {
        purpose: FetchPurpose::RecordsOnly,
        read_ahead: Some(ReadAheadStep::First),
    };

    for offsets in [&[0, 1, 2][..], &[0, 1, 5], &[0, 4, 5], &[3]] {
        let [leader, follower] = [Fixture::new(), Fixture::new()];
        for replica in [&leader, &follower] {
            elect_leader(&replica.partition, 2, 2, (2, 2));
        }

        for offset in offsets {
            append_as_follower(&leader, &batch_at(*offset));
        }
        elect_leader(&leader.partition, 1, 3, (2, 2));

        let read = leader.read(0, Some(first), None);
        let sent = leader.partition.lock().log.read_slice(&read.slice.unwrap());
        append_as_follower(&follower, &sent.unwrap());

        let expected = ReadPosition {
            offset: follower.partition.log_end(),
            last_epoch: LeaderEpoch(2),
        };
        assert_eq!(read.end, Some(expected), "{offsets:?}");
    }
}
