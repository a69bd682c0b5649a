//! Script-driven share-partition tests. Each line in `testdata` is an event, followed by its expected outcome after the
//! arrow.

use super::*;
use types::ApiError;

/// Names of the acknowledge types, indexed by Kafka's code.
const ACK_TYPE_NAMES: [&str; 5] = ["gap", "accept", "release", "reject", "renew"];
/// Names of the record states, indexed by Kafka's code.
const STATE_NAMES: [&str; 5] = [
    "available",
    "acquired",
    "acknowledged",
    "archiving",
    "archived",
];

struct SharePartitionFixture {
    now: MonotonicTime,
    limits: SharePartitionConfig,
    log: Vec<LogBatch>,
    partition: SharePartition,
}

fn parse_offset_range(text: &str) -> (i64, i64) {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    (
        first.parse().expect("the offset should parse"),
        last.parse().expect("the offset should parse"),
    )
}

/// Parses a state batch written as `offsets:state:count`.
fn parse_state_batch(batch: &str) -> StateBatch {
    let [offsets, state, count] = batch.split(':').collect::<Vec<_>>()[..] else {
        panic!("{batch}")
    };
    let (first_offset, last_offset) = parse_offset_range(offsets);
    let state = STATE_NAMES
        .iter()
        .position(|known| *known == state)
        .expect("the state should be valid");
    let state = i8::try_from(state).expect("few");
    StateBatch {
        first_offset,
        last_offset,
        state,
        count: count.parse().expect("the count should parse"),
    }
}

fn format_range(first: i64, last: i64) -> String {
    if first == last {
        first.to_string()
    } else {
        format!("{first}-{last}")
    }
}

fn format_write(write: Option<&StateWrite>) -> String {
    let Some(write) = write else {
        return "nothing".to_owned();
    };
    let batches = write.batches.iter().map(|batch| {
        let state = STATE_NAMES[usize::try_from(batch.state).expect("the state should be valid")];
        format!(
            "{} {state} x{}",
            format_range(batch.first_offset, batch.last_offset),
            batch.count
        )
    });
    let batches = batches.collect::<Vec<_>>().join(", ");
    let dead = write.dead_letters.iter().map(|dead| {
        format!(
            " dead {}",
            format_range(dead.first_offset, dead.last_offset)
        )
    });
    format!(
        "from {} {} done: {batches}{}",
        write.start,
        write.complete_count,
        dead.collect::<String>()
    )
}

impl SharePartitionFixture {
    fn new() -> Self {
        let limits = SharePartitionConfig {
            lock_ms: 5_000,
            max_record_locks: 2_000,
            max_deliveries: 5,
            renew_enabled: true,
            has_dlq: false,
        };
        let partition = SharePartition::new(0, &[]).expect("an empty state should be valid");
        Self {
            now: MonotonicTime(0),
            limits,
            log: Vec::new(),
            partition,
        }
    }

    fn apply_event(&mut self, words: &[&str]) -> String {
        match words {
            ["log", batches @ ..] => {
                let batches = batches.iter().map(|batch| {
                    let (first_offset, last_offset) =
                        parse_offset_range(batch.trim_end_matches('!'));
                    LogBatch {
                        first_offset,
                        last_offset_in_batch: last_offset,
                        is_aborted: batch.ends_with('!'),
                    }
                });
                self.log = batches.collect();
                String::new()
            }
            ["limit", "deliveries", count] => {
                self.limits.max_deliveries = count.parse().expect("the count should parse");
                String::new()
            }
            ["limit", "locks", count] => {
                self.limits.max_record_locks = count.parse().expect("the count should parse");
                String::new()
            }
            ["dead", "letters"] => {
                self.limits.has_dlq = true;
                String::new()
            }
            ["read", start, batches @ ..] => {
                let batches: Vec<StateBatch> =
                    batches.iter().copied().map(parse_state_batch).collect();
                let read =
                    SharePartition::new(start.parse().expect("the offset should parse"), &batches);
                read.map_or_else(
                    |error| error.to_string(),
                    |read| {
                        self.partition = read;
                        String::new()
                    },
                )
            }
            ["log-start", at] => {
                self.partition
                    .advance_to_log_start(at.parse().expect("the offset should parse"));
                String::new()
            }
            ["wait", ms] => {
                self.now = self
                    .now
                    .plus_millis(ms.parse().expect("the duration should parse"));
                let is_due = self
                    .partition
                    .next_deadline()
                    .is_some_and(|at| at <= self.now);
                let write = if is_due {
                    self.partition.release_expired_locks(self.now, &self.limits)
                } else {
                    None
                };
                format_write(write.as_ref())
            }
            ["dead-lettered", offsets] => {
                let (first_offset, last_offset) = parse_offset_range(offsets);
                let dead = DeadLetterRange {
                    first_offset,
                    last_offset,
                    count: 0,
                    is_rejected: false,
                };
                format_write(self.partition.archive_dead_letters(&dead).as_ref())
            }
            [member, "leaves"] => format_write(
                self.partition
                    .release_member_records(&self.limits, member)
                    .as_ref(),
            ),
            [member, "acquires", count, options @ ..] => self.acquire(
                member,
                count.parse().expect("the count should parse"),
                options,
            ),
            [
                member,
                verb @ ("acknowledges" | "acknowledges-unpersisted"),
                offsets,
                ack_types @ ..,
            ] => {
                let ack_types = ack_types.iter().map(|ack_types| {
                    ACK_TYPE_NAMES
                        .iter()
                        .position(|known| known == ack_types)
                        .expect("the acknowledge type should be known")
                });
                let ack_types = ack_types.map(|at| i8::try_from(at).expect("few")).collect();
                let (first_offset, last_offset) = parse_offset_range(offsets);
                let acknowledgement = Acknowledgement {
                    first_offset,
                    last_offset,
                    ack_types,
                };
                self.acknowledge(member, &[acknowledgement], *verb == "acknowledges")
            }
            other => panic!("unknown event {other:?}"),
        }
    }

    fn acquire(&mut self, member: &str, records_max: i64, options: &[&str]) -> String {
        let mode = if options == ["record-limit"] {
            AcquireMode::RecordLimit
        } else {
            AcquireMode::BatchOptimized
        };
        let Some((from, to)) = self.partition.fetch_range(&self.limits, records_max) else {
            return "lock limit reached".to_owned();
        };
        // Simulate a log read, which starts at the batch that contains offset `from`, or at the next batch if none
        // contains it.
        let after = self
            .log
            .iter()
            .filter(|batch| batch.last_offset_in_batch >= from)
            .enumerate();
        let log: Vec<LogBatch> = after
            .take_while(|(at, batch)| *at == 0 || batch.first_offset <= to)
            .map(|(_, batch)| *batch)
            .collect();
        let request = AcquireRequest {
            member: member.into(),
            mode,
            records_max,
            batch_size: records_max,
        };
        let acquired = self
            .partition
            .acquire(self.now, &self.limits, &request, from, &log);
        let acquired = acquired.iter().map(|one| {
            format!(
                "{} x{}",
                format_range(one.first_offset, one.last_offset),
                one.count
            )
        });
        let acquired = acquired.collect::<Vec<_>>().join(", ");
        if acquired.is_empty() {
            "nothing".to_owned()
        } else {
            acquired
        }
    }

    fn acknowledge(&mut self, member: &str, all: &[Acknowledgement], is_written: bool) -> String {
        match self
            .partition
            .acknowledge(self.now, &self.limits, &member.into(), all)
        {
            Ok(write) => {
                if let Some(write) = &write {
                    self.partition
                        .complete_write(self.now, &self.limits, write, is_written);
                }
                format_write(write.as_ref())
            }
            Err(ApiError { code, .. }) => code.name().to_owned(),
        }
    }
}

fn run_script(script: &str) {
    let mut play = SharePartitionFixture::new();
    for (at, line) in script.lines().enumerate() {
        if line.is_empty() {
            play = SharePartitionFixture::new();
            continue;
        }
        if line.starts_with('#') {
            continue;
        }
        let (event, expected) = line.split_once("=>").unwrap_or((line, ""));
        let actual = play.apply_event(&event.split_whitespace().collect::<Vec<_>>());
        assert_eq!(
            actual.trim_end(),
            expected.trim(),
            "line {}: {line}\n{:#?}",
            at + 1,
            play.partition
        );
    }
}

#[test]
fn acquire_and_release_match_kafka() {
    run_script(include_str!("../../testdata/partition.txt"));
}

#[test]
fn slow_read_does_not_move_the_start_offset_back() {
    let SharePartitionFixture {
        now,
        limits,
        mut partition,
        ..
    } = SharePartitionFixture::new();
    // The read started at offset 0 and skipped a compacted gap. Meanwhile, the start offset advanced into the batch.
    let log = [LogBatch {
        first_offset: 5,
        last_offset_in_batch: 9,
        is_aborted: false,
    }];
    partition.advance_to_log_start(8);
    let request = AcquireRequest {
        member: "a".into(),
        mode: AcquireMode::RecordLimit,
        records_max: 9,
        batch_size: 9,
    };
    let acquired = partition.acquire(now, &limits, &request, 0, &log);
    assert_eq!(
        acquired,
        [AcquiredRange {
            first_offset: 8,
            last_offset: 9,
            count: 1
        }]
    );
}

#[test]
fn batch_size_below_one_gives_a_range_for_each_batch() {
    let log = [0, 5].map(|first_offset| LogBatch {
        first_offset,
        last_offset_in_batch: first_offset + 4,
        is_aborted: false,
    });

    for batch_size in [0, -100] {
        let mut fixture = SharePartitionFixture::new();
        fixture.partition.advance_to_log_start(2);
        let request = AcquireRequest {
            member: "a".into(),
            mode: AcquireMode::BatchOptimized,
            records_max: 10,
            batch_size,
        };

        let acquired = fixture
            .partition
            .acquire(fixture.now, &fixture.limits, &request, 2, &log);

        let ranges: Vec<_> = acquired
            .iter()
            .map(|range| (range.first_offset, range.last_offset))
            .collect();
        assert_eq!(ranges, [(2, 4), (5, 9)]);
    }
}

/// Checks that under any sequence of events, a record is held by at most one member, is not delivered more often than
/// the delivery limit allows, and is eventually acknowledged or archived.
#[test]
fn every_record_completes_under_random_member_behavior() {
    for seed in 0..300 {
        let mut rng = types::SeededRng::new(seed);
        let mut play = SharePartitionFixture::new();
        play.limits.max_record_locks = 40;
        let mut at = 0;
        while at < 120 {
            let last_offset = at + rng.below(9) as i64;
            play.log.push(LogBatch {
                first_offset: at,
                last_offset_in_batch: last_offset,
                is_aborted: rng.below(12) == 0,
            });
            at = last_offset
                + 1
                + if rng.below(10) == 0 {
                    rng.below(4) as i64
                } else {
                    0
                };
        }
        let end = play.log.last().expect("some").last_offset_in_batch + 1;
        let members = ["a", "b", "c"];
        for step in 0.. {
            assert!(step < 20_000, "seed {seed}: {:#?}", play.partition);
            let member = members[rng.below(3) as usize];
            match rng.below(10) {
                0 => drop(play.apply_event(&["wait", "1700"])),
                1 => drop(play.apply_event(&[member, "leaves"])),
                2..5 => {
                    let options: &[&str] = if rng.below(2) == 0 {
                        &[]
                    } else {
                        &["record-limit"]
                    };
                    play.acquire(member, 1 + rng.below(12) as i64, options);
                }
                _ => {
                    let locked_range =
                        play.partition
                            .ranges
                            .iter()
                            .find_map(|(first_offset, run)| match &run.state {
                                RangeState::Acquired(lock) if *lock.member == *member => {
                                    Some((*first_offset, run.last_offset))
                                }
                                _ => None,
                            });
                    let Some((first_offset, last_offset)) = locked_range else {
                        continue;
                    };
                    let last_offset =
                        first_offset + rng.below((last_offset - first_offset + 1) as u64) as i64;
                    let one = Acknowledgement {
                        first_offset,
                        last_offset,
                        ack_types: vec![rng.below(5) as i8],
                    };
                    let outcome = play.acknowledge(member, &[one], rng.below(5) > 0);
                    assert!(
                        outcome.starts_with("from") || outcome == "nothing",
                        "seed {seed}: {outcome}"
                    );
                }
            }
            check_invariants(&play, seed);
            if play.partition.start >= end {
                break;
            }
        }
    }
}

fn check_invariants(play: &SharePartitionFixture, seed: u64) {
    let partition = &play.partition;
    let mut at = partition.start;
    for (first, run) in &partition.ranges {
        assert!(
            *first >= at && run.last_offset >= *first,
            "seed {seed}: {partition:#?}"
        );
        assert!(
            run.count <= play.limits.max_deliveries,
            "seed {seed}: delivered too often: {run:?}"
        );
        at = run.last_offset + 1;
    }
    assert!(at <= partition.next, "seed {seed}: {partition:#?}");
    let earliest = partition
        .ranges
        .values()
        .filter_map(|run| match &run.state {
            RangeState::Acquired(lock) => Some(lock.expires_at),
            _ => None,
        });
    if let Some(earliest) = earliest.min() {
        assert!(
            partition.next_lock_expiry.is_some_and(|at| at <= earliest),
            "seed {seed}: no timer is set for a lock's expiry"
        );
    }
}
