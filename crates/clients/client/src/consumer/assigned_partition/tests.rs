use super::*;
use crate::client::MAX_BACKOFF;
use crate::metadata::PartitionMetadata;

const ENDS: LogEnds = LogEnds {
    high_watermark: 20,
    last_stable_offset: 20,
};

struct Reader {
    now: Instant,
    partition: AssignedPartition,
    refresh_count: u64,
}

impl Reader {
    /// Returns a partition that has read 20 records of topic 1 from broker 1. The last ten have epoch 3.
    fn at_offset_20(policy: OffsetResetPolicy) -> Reader {
        let mut reader = Reader {
            now: Instant::now(),
            partition: AssignedPartition::new(types::TopicPartition::new("t", 0), 0, policy),
            refresh_count: 0,
        };

        reader.refresh(Uuid(1), 1, 3);
        reader.partition.on_fetched(
            20,
            Some(ReadEpoch {
                epoch: 3,
                since_offset: 10,
            }),
            ENDS,
        );
        reader
    }

    fn refresh(&mut self, id: Uuid, leader: i32, leader_epoch: i32) {
        let partition = PartitionMetadata {
            partition: 0,
            leader,
            leader_epoch,
            replicas: Vec::new(),
            isr: Vec::new(),
            offline: Vec::new(),
        };
        let topic = TopicMetadata {
            name: "t".to_owned(),
            id,
            internal: false,
            partitions: vec![partition],
        };

        self.refresh_count += 1;
        let refresh = Refresh {
            number: self.refresh_count,
            received_at: self.now,
        };
        self.partition.update_route(self.now, &topic, refresh);
    }

    fn fail_fetch(&mut self, code: ErrorCode) {
        self.partition.on_fetch_error(self.now, code.code());
    }

    /// Describes the next step after any backoff.
    fn step(&mut self) -> String {
        self.now += MAX_BACKOFF;

        match self.partition.next_step(self.now) {
            Step::Fetch(broker, target) => format!("fetch {} from {broker}", target.offset),
            Step::Validate(leader, query) => format!("validate epoch {} at {leader}", query.epoch),
            other => format!("{other:?}"),
        }
    }

    fn answer(&mut self, epoch: i32, end_offset: i64) {
        self.partition
            .on_epoch_end(self.now, Some(EpochEnd { epoch, end_offset }));
    }

    fn take_lost_position(&mut self) -> Option<Discontinuity> {
        match self.partition.error.take()? {
            Error::PositionLost { cause, .. } => Some(cause),
            other => panic!("{other}"),
        }
    }
}

#[test]
fn new_leader_is_read_only_after_it_has_confirmed_the_position() {
    let mut reader = Reader::at_offset_20(OffsetResetPolicy::Fail);

    reader.refresh(Uuid(1), 2, 4);
    assert_eq!(reader.step(), "validate epoch 3 at 2");

    reader.answer(3, 20);
    assert_eq!(reader.step(), "fetch 20 from 2");

    reader.refresh(Uuid(1), 1, 3);
    assert_eq!(
        reader.step(),
        "fetch 20 from 2",
        "stale metadata should be ignored"
    );
}

#[test]
fn truncation_moves_the_position_to_the_divergence_or_fails_until_a_seek() {
    let truncated = Some(Discontinuity::Truncated {
        position: 20,
        end_offset: 15,
    });

    let mut lenient = Reader::at_offset_20(OffsetResetPolicy::Latest);
    lenient.refresh(Uuid(1), 2, 4);
    lenient.answer(3, 15);
    assert_eq!(lenient.step(), "fetch 15 from 2");
    assert_eq!(lenient.partition.discontinuity, truncated);

    let mut strict = Reader::at_offset_20(OffsetResetPolicy::Fail);
    strict.refresh(Uuid(1), 2, 4);
    for _ in 0..2 {
        assert_eq!(strict.step(), "validate epoch 3 at 2");
        strict.answer(3, 15);
        assert_eq!(strict.take_lost_position(), truncated);
    }

    strict.partition.seek(15);
    assert_eq!(strict.step(), "fetch 15 from 2");
}

#[test]
fn leader_that_lacks_the_last_epoch_is_read_from_the_start_of_that_epoch() {
    let mut reader = Reader::at_offset_20(OffsetResetPolicy::Latest);

    reader.refresh(Uuid(1), 2, 4);
    reader.answer(2, 30);

    assert_eq!(reader.step(), "fetch 10 from 2");
}

#[test]
fn position_that_is_out_of_range_is_reset_only_if_the_log_was_not_truncated() {
    let mut reader = Reader::at_offset_20(OffsetResetPolicy::Latest);

    reader.fail_fetch(ErrorCode::OffsetOutOfRange);
    assert_eq!(reader.step(), "validate epoch 3 at 1");

    reader.answer(3, 50);
    reader.fail_fetch(ErrorCode::OffsetOutOfRange);
    assert_eq!(reader.step(), "Reset(-1)");
    assert_eq!(
        reader.partition.discontinuity,
        Some(Discontinuity::OutOfRange { position: 20 })
    );
}

#[test]
fn rewinding_does_not_hide_a_truncation() {
    let mut reader = Reader::at_offset_20(OffsetResetPolicy::Fail);

    reader.partition.rewind(18);
    reader.refresh(Uuid(1), 2, 4);

    assert_eq!(reader.step(), "validate epoch 3 at 2");
}

#[test]
fn truncation_is_noticed_before_the_first_record() {
    let mut reader = Reader::at_offset_20(OffsetResetPolicy::Earliest);
    reader.partition.seek(20);
    reader.partition.on_fetched(20, None, ENDS);

    reader.refresh(Uuid(1), 2, 4);
    assert_eq!(reader.step(), "validate epoch 3 at 2");

    reader.answer(2, 15);
    assert_eq!(reader.step(), "fetch 15 from 2");
}

#[test]
fn recreated_topic_is_read_from_its_start_or_fails() {
    let recreated = Some(Discontinuity::TopicRecreated { position: 20 });

    let mut lenient = Reader::at_offset_20(OffsetResetPolicy::Latest);
    lenient.fail_fetch(ErrorCode::UnknownTopicId);
    assert_eq!(lenient.step(), "FindLeader");

    lenient.refresh(Uuid(2), 2, 0);
    assert_eq!(lenient.step(), "Reset(-2)");

    lenient.partition.rewind(20);
    assert_eq!(
        lenient.step(),
        "Reset(-2)",
        "the offset belongs to the old topic"
    );

    lenient.partition.on_reset(0);
    assert_eq!(lenient.step(), "fetch 0 from 2");
    assert_eq!(lenient.partition.discontinuity, recreated);

    let mut strict = Reader::at_offset_20(OffsetResetPolicy::Fail);
    strict.fail_fetch(ErrorCode::UnknownTopicId);
    strict.refresh(Uuid(2), 2, 0);
    for _ in 0..2 {
        assert_eq!(strict.step(), "Wait");
        assert_eq!(strict.take_lost_position(), recreated);
    }
}

#[test]
fn another_topic_id_is_ignored_while_the_fetches_succeed() {
    let mut reader = Reader::at_offset_20(OffsetResetPolicy::Earliest);

    reader.refresh(Uuid(2), 2, 9);

    assert_eq!(reader.step(), "fetch 20 from 1");
}

#[test]
fn follower_is_read_until_it_fails_or_its_time_is_over() {
    let mut reader = Reader::at_offset_20(OffsetResetPolicy::Latest);

    reader.partition.on_read_replica(reader.now, 2);
    assert_eq!(reader.step(), "fetch 20 from 2");

    reader.fail_fetch(ErrorCode::OffsetOutOfRange);
    assert_eq!(reader.step(), "fetch 20 from 1");

    reader.partition.on_read_replica(reader.now, 2);
    reader.now += READ_REPLICA_LIFETIME;
    assert_eq!(reader.step(), "fetch 20 from 1");
}
