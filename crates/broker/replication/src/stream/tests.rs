//! Runs both ends of a stream over two ordered channels, in random orders.

use super::{
    Entries, MalformedFrame, STREAM_DEPTH, Slot, SlotKey, StreamError, StreamReceiver,
    StreamRequest, StreamSender,
};
use std::collections::VecDeque;
use std::ops::Range;
use types::{MonotonicTime, Offset, SeededRng};

const PARTITION_COUNT: usize = 3;
/// An open frame is full after two entries.
const FRAME_BYTES: usize = 64;
const NOW: MonotonicTime = MonotonicTime(0);

/// A rule that the follower breaks, to show that the checks notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    AcknowledgesBeforeSync,
    HidesRejectedEntry,
    ReusesSlotBeforeRelease,
}

#[derive(Default)]
struct LeaderLog {
    end: Offset,
    acknowledged: Offset,
    /// The slot, and the end of what it has been given.
    streamed: Option<(SlotKey, Offset)>,
}

#[derive(Default)]
struct FollowerLog {
    end: Offset,
    durable: Offset,
    slot: Option<Slot>,
}

/// Batches of a partition, whose only content is that partition's index.
struct Batches {
    slot: Slot,
    partition: Option<usize>,
    offsets: Range<Offset>,
}

struct Request {
    due: StreamRequest,
    joined: Vec<(usize, Offset)>,
}

#[derive(Default)]
struct World {
    mistake: Option<Mistake>,
    sender: StreamSender<usize>,
    leader: [LeaderLog; PARTITION_COUNT],
    waiting_requests: usize,
    receiver: StreamReceiver<usize>,
    follower: [FollowerLog; PARTITION_COUNT],
    requests: VecDeque<Request>,
    frames: VecDeque<(Vec<Batches>, Vec<Slot>)>,
}

impl World {
    fn append(&mut self, partition: usize, is_small: bool) {
        let log = &mut self.leader[partition];
        let offsets = log.end..log.end.plus(1);
        log.end = offsets.end;

        let Some((key, sent_end)) = &mut log.streamed else {
            return;
        };
        let batch = [u8::try_from(partition).unwrap()];
        let may_push = is_small && *sent_end == offsets.start;
        if may_push && self.sender.push(*key, Offset::ZERO, &offsets, &[&batch]) {
            *sent_end = offsets.end;
        } else {
            self.sender.mark_unread(*key);
        }
    }

    fn release(&mut self, partition: usize) {
        if let Some((key, _)) = self.leader[partition].streamed.take() {
            self.sender.release(key);
        }
    }

    fn deliver_request(&mut self) -> Result<(), String> {
        let Some(Request { due, joined }) = self.requests.pop_front() else {
            return Ok(());
        };
        let violation = |error| format!("{error:?}");
        self.sender
            .on_request(due.sequence, due.stored_count, FRAME_BYTES)
            .map_err(violation)?;
        self.waiting_requests += 1;

        for slot in due.left {
            let key = self.sender.key_of(slot);
            if let Some(partition) = key.and_then(|key| self.sender.release(key)) {
                self.leader[partition].streamed = None;
            }
        }
        self.sender
            .acknowledge(due.stored_count, |partition, end, _| {
                self.leader[*partition].acknowledged = end;
            });

        for (slot, (partition, end)) in due.joined.into_iter().zip(joined) {
            self.sender.check_free(slot).map_err(violation)?;
            self.release(partition);

            let key = self.sender.join(slot, partition, end, Offset::ZERO);
            self.leader[partition].streamed = Some((key, end));
            self.sender.mark_unread(key);
        }
        Ok(())
    }

    fn send_frame(&mut self) {
        if self.waiting_requests == 0 {
            return;
        }
        self.waiting_requests -= 1;

        let start = self.sender.start_frame(NOW, Vec::new(), |_| Offset::ZERO);
        let mut batches = Vec::from_iter(Entries(&start.entries).flatten().map(|entry| Batches {
            slot: entry.slot,
            partition: entry.batches.first().map(|index| usize::from(*index)),
            offsets: entry.offsets,
        }));

        for _ in 0..start.unread_count {
            let Some((key, &partition)) = self.sender.next_unread() else {
                continue;
            };
            let log = &mut self.leader[partition];
            let (_, sent_end) = log.streamed.as_mut().unwrap();
            let offsets = *sent_end..log.end;

            assert!(self.sender.may_add_range(key));
            self.sender.on_range(key, Offset::ZERO, &offsets, log.end);
            *sent_end = log.end;
            batches.push(Batches {
                slot: key.slot(),
                partition: Some(partition),
                offsets,
            });
        }

        self.sender.finish_frame(NOW);
        self.frames.push_back((batches, start.released));
    }

    fn join(&mut self, partition: usize) {
        let log = &mut self.follower[partition];
        if log.slot.is_none() {
            log.slot = self.receiver.join(partition);
        }
    }

    fn leave(&mut self, partition: usize) {
        let Some(slot) = self.follower[partition].slot.take() else {
            return;
        };

        assert_eq!(self.receiver.leave(slot), Some(partition));
        if self.mistake == Some(Mistake::ReusesSlotBeforeRelease) {
            self.receiver.on_released(slot);
        }
    }

    /// Applies the next frame, except for the batches of the partition that `rejects` them.
    fn deliver_frame(&mut self, rejects: Option<usize>) -> Result<(), String> {
        let Some((batches, released)) = self.frames.pop_front() else {
            return Ok(());
        };

        for batch in &batches {
            let Some(&partition) = self.receiver.partition(batch.slot) else {
                continue;
            };
            let log = &mut self.follower[partition];
            if batch.partition.is_some_and(|owner| owner != partition) {
                return Err(format!("partition {partition} got another's batch"));
            }

            if rejects != Some(partition) && log.end == batch.offsets.start {
                log.end = batch.offsets.end;
            } else if self.mistake != Some(Mistake::HidesRejectedEntry) {
                self.leave(partition);
            }
        }

        for slot in released {
            if let Some(partition) = self.receiver.on_released(slot) {
                self.follower[partition].slot = None;
            }
        }
        self.receiver.on_frame(batches.is_empty());
        Ok(())
    }

    fn store(&mut self) {
        if self.mistake != Some(Mistake::AcknowledgesBeforeSync) {
            for log in &mut self.follower {
                log.durable = log.end;
            }
        }
        self.receiver.on_stored(self.receiver.received_count());
    }

    fn send_requests(&mut self) {
        while let Some(due) = self.receiver.next_request() {
            let position = |slot: &Slot| {
                let partition = *self.receiver.partition(*slot).unwrap();
                (partition, self.follower[partition].end)
            };
            let joined = due.joined.iter().map(position).collect();
            self.requests.push_back(Request { due, joined });
        }
    }

    fn step(&mut self, rng: &mut SeededRng) -> Result<(), String> {
        let partition = (rng.next_u64() % PARTITION_COUNT as u64) as usize;

        match rng.next_u64() % 40 {
            0..=6 => self.append(partition, true),
            7 => self.append(partition, false),
            8 => self.release(partition),
            9 => self.leave(partition),
            10 => self.deliver_frame(Some(partition))?,
            11..=14 => self.join(partition),
            15..=19 => self.deliver_request()?,
            20..=24 => self.send_frame(),
            25..=29 => self.deliver_frame(None)?,
            30..=34 => self.store(),
            _ => self.send_requests(),
        }
        self.check_acknowledgements()
    }

    fn check_acknowledgements(&self) -> Result<(), String> {
        for (leader, follower) in self.leader.iter().zip(&self.follower) {
            if leader.acknowledged > follower.durable {
                return Err(format!("offset {} is not on disk", leader.acknowledged));
            }
        }
        Ok(())
    }

    /// Runs without faults or appends.
    fn settle(&mut self) -> Result<(), String> {
        for _ in 0..20 * STREAM_DEPTH {
            (0..PARTITION_COUNT).for_each(|partition| self.join(partition));
            self.send_requests();
            self.deliver_request()?;
            self.send_frame();
            self.deliver_frame(None)?;
            self.store();
        }
        self.check_acknowledgements()
    }
}

fn run(seed: u64, mistake: Option<Mistake>) -> Result<World, String> {
    let mut rng = SeededRng::new(seed);
    let mut world = World {
        mistake,
        ..World::default()
    };

    for _ in 0..1_000 {
        world.step(&mut rng)?;
    }
    world.settle()?;
    Ok(world)
}

#[test]
fn only_stored_records_are_acknowledged_and_all_are_in_the_end() {
    for seed in 0..200 {
        let world = run(seed, None).unwrap_or_else(|error| panic!("seed {seed}: {error}"));

        for log in &world.leader {
            assert_eq!(log.acknowledged, log.end, "seed {seed}");
        }
    }
}

#[test]
fn each_mistake_of_a_follower_is_detected() {
    let cases = [
        (Mistake::AcknowledgesBeforeSync, "is not on disk"),
        (Mistake::HidesRejectedEntry, "is not on disk"),
        (Mistake::ReusesSlotBeforeRelease, "got another's batch"),
    ];

    for (mistake, symptom) in cases {
        let mut errors = (0..200).filter_map(|seed| run(seed, Some(mistake)).err());
        assert!(errors.any(|error| error.contains(symptom)), "{mistake:?}");
    }
}

/// Returns a sender that has sent one frame, for which partition 7 has joined with slot 0 at offset 5.
fn sender_with_frame() -> (StreamSender<usize>, SlotKey) {
    let mut sender = StreamSender::default();
    sender.on_request(0, 0, FRAME_BYTES).unwrap();

    let key = sender.join(Slot(0), 7, Offset(5), Offset(5));
    sender.start_frame(NOW, Vec::new(), |_| Offset(5));
    sender.finish_frame(NOW);
    (sender, key)
}

#[test]
fn request_from_an_earlier_stream_or_for_unsent_frames_is_rejected() {
    let (mut sender, _) = sender_with_frame();
    assert_eq!(sender.on_request(2, 1, 1), Err(StreamError::OutOfSequence));
    assert_eq!(sender.on_request(1, 2, 1), Err(StreamError::InvalidWindow));

    assert_eq!(sender.close(), [7]);
    assert_eq!(sender.on_request(0, 0, 1), Err(StreamError::OutOfSequence));

    let mut next = StreamSender::<usize>::default();
    assert_eq!(next.on_request(1, 1, 1), Err(StreamError::OutOfSequence));
}

#[test]
fn acknowledgement_does_not_count_for_the_next_partition_in_a_slot() {
    let (mut sender, key) = sender_with_frame();
    assert_eq!(sender.release(key), Some(7));
    sender.join(Slot(0), 8, Offset(0), Offset(0));

    sender.on_request(1, 1, FRAME_BYTES).unwrap();
    sender.acknowledge(1, |partition, end, _| panic!("{partition} is at {end}"));
    assert_eq!(sender.release(key), None);
}

#[test]
fn range_up_to_the_log_end_counts_as_caught_up_despite_a_later_append() {
    let (mut sender, key) = sender_with_frame();
    sender.on_request(1, 1, FRAME_BYTES).unwrap();
    sender.acknowledge(1, |_, _, _| ());

    let now = NOW.plus_millis(7);
    sender.start_frame(now, Vec::new(), |_| Offset(5));
    sender.on_range(key, Offset(5), &(Offset(5)..Offset(9)), Offset(9));
    sender.mark_unread(key);
    sender.finish_frame(now);

    let mut recorded = Vec::new();
    sender.acknowledge(2, |_, end, caught_up_at| recorded.push((end, caught_up_at)));
    assert_eq!(recorded, [(Offset(9), Some(now))]);
}

#[test]
fn stalled_follower_costs_one_frame_of_memory() {
    let (mut sender, key) = sender_with_frame();

    let is_pushed = |offset: &i64| {
        let offsets = Offset(*offset)..Offset(offset + 1);
        sender.push(key, Offset(5), &offsets, &[&[0; FRAME_BYTES]])
    };
    assert_eq!((5..1_000).take_while(is_pushed).count(), 1);
}

#[test]
fn high_watermark_that_no_batch_carries_is_reported_once() {
    let (mut sender, key) = sender_with_frame();
    assert!(sender.push(key, Offset(5), &(Offset(5)..Offset(6)), &[b"b"]));

    let mut reported = Vec::new();
    for sequence in 1..5 {
        let now = NOW.plus_millis(50 * sequence);
        sender
            .on_request(sequence.cast_unsigned(), 0, FRAME_BYTES)
            .unwrap();
        let start = sender.start_frame(now, Vec::new(), |_| Offset(6));
        sender.finish_frame(now);

        let entries = Entries(&start.entries).flatten();
        reported.extend(entries.map(|entry| (sequence, entry.high_watermark)));
    }

    assert_eq!(reported, [(1, Offset(5)), (2, Offset(6))]);
    assert_eq!(sender.next_report_at(), None);
}

#[test]
fn frame_that_ends_within_an_entry_is_malformed() {
    let (mut sender, key) = sender_with_frame();
    assert!(sender.push(key, Offset(5), &(Offset(5)..Offset(6)), &[b"ab"]));
    let frame = sender.start_frame(NOW, Vec::new(), |_| Offset(5)).entries;

    for len in 1..frame.len() {
        assert_eq!(
            Vec::from_iter(Entries(&frame[..len])),
            [Err(MalformedFrame)]
        );
    }
}
