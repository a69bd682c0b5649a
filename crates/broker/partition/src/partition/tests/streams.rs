//! Tests of a leader and a follower that replicate one partition over a stream.

use super::*;
use crate::partition::{
    AwaitedRounds, FollowerFetch, FrameLimits, Isolation, KnownOffsets, ReadRequest, StreamJoin,
    StreamSource, StreamedAppend, StreamedDurability,
};
use metadata::MetadataImage;
use replication::{Entries, Entry, FollowerIdentity, Slot};
use std::ops::Range;
use types::BrokerEpoch;

const EPOCH: LeaderEpoch = LeaderEpoch(3);
const SLOT: Slot = Slot(0);
const FOLLOWER: FollowerIdentity = FollowerIdentity {
    node: NodeId(2),
    broker_epoch: BrokerEpoch(1),
};
const LIMITS: FrameLimits = FrameLimits {
    range_count: usize::MAX,
    frame_bytes: 1 << 20,
    range_bytes: 1 << 20,
};

/// A replica on a disk of its own, which follows node 2 in epoch 2.
struct Replica {
    disk: FaultyMemDisk,
    committer: Arc<Committer>,
    partition: Arc<Partition>,
}

impl Replica {
    fn new() -> Self {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d")).unwrap();
        let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
        let partition = new_leader_partition(&disk, &committer, 0);
        elect_leader(&partition, 2, 2, (2, 2));

        Self {
            disk,
            committer,
            partition,
        }
    }

    fn append_streamed(
        &self,
        epoch: i32,
        offsets: Range<Offset>,
        batches: &[u8],
    ) -> Option<StreamedDurability> {
        let entry = Entry {
            slot: SLOT,
            high_watermark: Offset::ZERO,
            offsets,
            batches,
        };
        let context = StreamedAppend {
            leader_epoch: LeaderEpoch(epoch),
            log_start: Offset::ZERO,
            wall_time: Timestamp(0),
            now: MonotonicTime(0),
        };

        self.partition
            .append_streamed(&entry, &context, &mut AwaitedRounds::default())
    }
}

/// Returns a batch of epoch 2.
fn batch_at(offset: i64) -> Vec<u8> {
    let mut batch = sample_batch();
    batch[..8].copy_from_slice(&offset.to_be_bytes());
    batch[12..16].copy_from_slice(&2_i32.to_be_bytes());
    batch
}

fn join_at_start(slot: Slot, leader_epoch: LeaderEpoch) -> StreamJoin {
    StreamJoin {
        slot,
        id: crate::keys::partition_key(types::Uuid(1), 0),
        leader_epoch,
        log_end: Offset::ZERO,
        last_epoch: LeaderEpoch::NONE,
        known: KnownOffsets {
            log_start: Offset::ZERO,
            tombstone_removal: None,
        },
    }
}

/// The contents of a frame.
struct Sent {
    batches: Vec<(Range<Offset>, Vec<u8>)>,
    released: Vec<Slot>,
}

/// A leader whose only follower is in the ISR.
struct Leader {
    replica: Replica,
    source: StreamSource,
    requested_count: u64,
    sent_count: u64,
}

impl Leader {
    fn new(replica: Replica) -> Self {
        elect_leader(&replica.partition, 1, EPOCH.0, (2, 2));

        let mut leader = Self {
            replica,
            source: StreamSource::new(FOLLOWER, false),
            requested_count: 0,
            sent_count: 0,
        };
        leader.acknowledge(&[]);
        leader
    }

    /// Returns a leader whose empty log is on the stream.
    fn streaming() -> Self {
        let mut leader = Self::new(Replica::new());
        leader.fetch(0);
        assert!(leader.join(EPOCH).released.is_empty());
        leader.acknowledge(&[]);
        leader
    }

    fn fetch(&self, offset: i64) {
        let follower = FollowerFetch {
            identity: FOLLOWER,
            time: MonotonicTime(0),
            log_start: Offset::ZERO,
        };
        let request = ReadRequest {
            offset: Offset(offset),
            bytes_max: 1 << 20,
            min_one_batch: true,
            isolation: Isolation::LogEnd,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            follower: Some(follower),
            leader_only: true,
        };
        self.replica.partition.read(&request).unwrap();
    }

    /// Joins with an empty log, and returns the next frame.
    fn join(&mut self, leader_epoch: LeaderEpoch) -> Sent {
        let join = join_at_start(SLOT, leader_epoch);
        self.source
            .join(&join, Some(&self.replica.partition))
            .unwrap();
        self.send_frame(0)
    }

    fn send_frame(&mut self, at_ms: i64) -> Sent {
        let now = MonotonicTime(0).plus_millis(at_ms);
        let frame = self
            .source
            .next_frame(now, LIMITS, true, |_| false)
            .unwrap()
            .unwrap();
        self.sent_count += 1;

        let entries = Entries(frame.entries).flatten();
        let mut batches =
            Vec::from_iter(entries.map(|entry| (entry.offsets, entry.batches.to_vec())));
        for range in frame.ranges {
            let bytes = self.replica.partition.lock().log.read_slice(&range.slice);
            batches.push((range.offsets, bytes.unwrap()));
        }
        batches.retain(|(_, bytes)| !bytes.is_empty());

        Sent {
            batches,
            released: frame.released,
        }
    }

    /// Acknowledges all frames, except for the slots that the follower has `left`.
    fn acknowledge(&mut self, left: &[Slot]) {
        let counts = (self.requested_count, self.sent_count);
        self.source
            .on_request(counts, LIMITS, left.iter().copied(), |_, _| ())
            .unwrap();
        self.requested_count += 1;
    }

    /// Appends a record and sends it.
    fn produce(&mut self) {
        produce(&self.replica.partition, Acknowledgement::Committed(None)).unwrap();
        assert_eq!(self.send_frame(0).batches.len(), 1);
    }

    fn sync(&self) {
        assert!(run_group_commit(
            &self.replica.disk,
            &self.replica.committer
        ));
    }

    fn high_watermark(&self) -> i64 {
        self.replica.partition.high_watermark().0
    }

    fn would_shrink_isr_at(&self, seconds: i64) -> bool {
        let now = MonotonicTime(0).plus_millis(seconds * 1_000);
        self.replica
            .partition
            .isr_proposal(now, 30_000, &MetadataImage::default())
            .is_some()
    }
}

#[test]
fn record_is_committed_by_the_later_of_the_sync_and_the_acknowledgement() {
    let mut leader = Leader::streaming();

    leader.produce();
    leader.sync();
    assert_eq!(leader.high_watermark(), 0);
    leader.acknowledge(&[]);
    assert_eq!(leader.high_watermark(), 1);

    leader.produce();
    leader.acknowledge(&[]);
    assert_eq!(leader.high_watermark(), 1);
    leader.sync();
    assert_eq!(leader.high_watermark(), 2);
}

#[test]
fn acknowledgement_counts_for_nothing_once_the_partition_has_left_the_stream() {
    let causes: [fn(&mut Leader); 3] = [
        |leader| leader.acknowledge(&[SLOT]),
        |leader| leader.fetch(0),
        |leader| elect_leader(&leader.replica.partition, 1, EPOCH.0 + 1, (2, 2)),
    ];

    for (index, leave) in causes.into_iter().enumerate() {
        let mut leader = Leader::streaming();
        leader.produce();
        leader.sync();

        leave(&mut leader);
        leader.acknowledge(&[]);

        assert_eq!(leader.high_watermark(), 0, "cause {index}");
        assert_eq!(leader.send_frame(0).released, [SLOT], "cause {index}");
    }
}

#[test]
fn partition_joins_only_after_a_fetch_in_the_current_epoch() {
    let mut leader = Leader::new(Replica::new());
    assert_eq!(leader.join(EPOCH).released, [SLOT]);

    leader.fetch(0);
    for (epoch, released) in [(LeaderEpoch(2), &[SLOT][..]), (EPOCH, &[])] {
        leader.acknowledge(&[]);
        assert_eq!(leader.join(epoch).released, released);
    }
}

#[test]
fn only_acknowledged_frames_keep_a_follower_in_the_isr() {
    let mut leader = Leader::streaming();
    leader.send_frame(100_000);
    leader.acknowledge(&[]);
    assert!(!leader.would_shrink_isr_at(110));

    produce(&leader.replica.partition, Acknowledgement::Committed(None)).unwrap();
    leader.sync();
    leader.send_frame(125_000);

    assert!(!leader.would_shrink_isr_at(129));
    assert!(leader.would_shrink_isr_at(131));
}

#[test]
fn partition_with_a_backlog_does_not_starve_the_next_one() {
    let mut leader = Leader::new(Replica::new());
    let other = Leader::new(Replica::new());
    for replica in [&leader, &other] {
        for _ in 0..10 {
            produce(&replica.replica.partition, Acknowledgement::Written).unwrap();
        }
        replica.fetch(0);
    }

    let limits = FrameLimits {
        frame_bytes: 1,
        ..LIMITS
    };
    for (slot, replica) in [(0, &leader.replica), (1, &other.replica)] {
        let join = join_at_start(Slot(slot), EPOCH);
        leader.source.join(&join, Some(&replica.partition)).unwrap();
    }

    let mut slots = Vec::new();
    for _ in 0..4 {
        let frame = leader
            .source
            .next_frame(MonotonicTime(0), limits, true, |_| false);
        slots.extend(
            frame
                .unwrap()
                .unwrap()
                .ranges
                .iter()
                .map(|range| range.slot.0),
        );
        leader.acknowledge(&[]);
    }
    assert_eq!(slots, [0, 1, 0, 1]);
}

#[test]
fn follower_rejects_an_entry_of_another_epoch_or_offset_or_with_a_bad_checksum() {
    let follower = Replica::new();
    let mut damaged = batch_at(0);
    *damaged.last_mut().unwrap() ^= 1;

    assert_eq!(
        follower.append_streamed(1, Offset(0)..Offset(1), &batch_at(0)),
        None
    );
    assert_eq!(
        follower.append_streamed(2, Offset(1)..Offset(2), &batch_at(1)),
        None
    );
    assert_eq!(
        follower.append_streamed(2, Offset(0)..Offset(1), &damaged),
        None
    );
    assert_eq!(follower.partition.log_end(), Offset(0));

    let appended = follower.append_streamed(2, Offset(0)..Offset(1), &batch_at(0));
    assert_eq!(appended, Some(StreamedDurability::Unsynced));
    assert!(!follower.partition.has_stored(LeaderEpoch(2), Offset(1)));
}

#[test]
fn range_ends_where_the_follower_does_even_after_an_offset_gap() {
    for offsets in [&[0, 1, 2][..], &[0, 1, 5], &[0, 4, 5], &[3]] {
        let [leader, follower] = [Replica::new(), Replica::new()];
        for offset in offsets {
            let batch = batch_at(*offset);
            leader
                .partition
                .append_as_follower(
                    LeaderEpoch(2),
                    &batch,
                    Offset::ZERO,
                    Offset::ZERO,
                    Timestamp(0),
                )
                .unwrap();
        }

        let mut leader = Leader::new(leader);
        leader.fetch(0);
        let (range, bytes) = leader.join(EPOCH).batches.remove(0);

        assert!(
            follower.append_streamed(2, range, &bytes).is_some(),
            "{offsets:?}"
        );
    }
}
