use super::{CommitBatchingPolicy, MAX_DELAY};
use std::time::Duration;
use types::{MonotonicTime, SeededRng};

const ROUND_US: u64 = 1_000;

fn at_micros(micros: u64) -> MonotonicTime {
    MonotonicTime(micros * 1_000)
}

#[test]
fn batching_delay_ends_when_the_expected_number_of_requests_has_arrived() {
    let mut policy = CommitBatchingPolicy::new(at_micros(0));
    assert_eq!(
        policy.on_commit(at_micros(ROUND_US), 5, 0),
        Some(at_micros(3 * ROUND_US))
    );
    assert!(!policy.try_end_delay(at_micros(ROUND_US + 100), 4) && policy.is_delaying());
    assert_eq!(
        policy.on_commit(at_micros(ROUND_US + 150), 4, 0),
        None,
        "a commit during a delay should not extend it"
    );
    assert!(policy.try_end_delay(at_micros(ROUND_US + 200), 5) && !policy.is_delaying());
    assert_eq!(
        policy.on_commit(at_micros(2 * ROUND_US + 200), 5, 0),
        Some(at_micros(4 * ROUND_US + 200))
    );
}

#[test]
fn producer_with_one_request_in_flight_is_never_delayed() {
    let mut policy = CommitBatchingPolicy::new(at_micros(0));
    assert!((1..100).all(|round| {
        policy
            .on_commit(at_micros(round * ROUND_US), 1, 0)
            .is_none()
    }));
}

#[test]
fn batching_delay_is_capped_and_does_not_grow_with_idle_time() {
    let mut slow = CommitBatchingPolicy::new(at_micros(0));
    assert_eq!(
        slow.on_commit(at_micros(1_000_000), 2, 0),
        Some(at_micros(1_000_000).plus(MAX_DELAY))
    );
    let mut rested = CommitBatchingPolicy::new(at_micros(0));
    rested.on_first_request(at_micros(1_000_000));
    assert_eq!(
        rested.on_commit(at_micros(1_000_100), 2, 0),
        Some(at_micros(1_000_300))
    );
}

/// Regression test. When the delay was limited to two rounds for every producer, a producer with 64 requests in flight
/// was never batched. Its first request had a sync of its own, and the other 63 shared the next sync.
#[test]
fn producer_with_many_requests_in_flight_gets_a_longer_batching_delay() {
    let delay = |waited, left| {
        CommitBatchingPolicy::new(at_micros(0)).on_commit(at_micros(100), waited, left)
    };
    assert_eq!([delay(64, 0), delay(64, 1)], [Some(at_micros(900)); 2]);
    assert_eq!([delay(64, 8), delay(5, 0)], [Some(at_micros(300)); 2]);
}

#[test]
fn expired_delay_increases_backoff_only_if_a_request_was_waiting() {
    let delays_in_twenty_rounds = |waiting| {
        let mut policy = CommitBatchingPolicy::new(at_micros(0));
        let misses = |round: &u64| {
            let until = policy.on_commit(at_micros(round * 10 * ROUND_US), 5, 0);
            until.is_some_and(|until| policy.try_end_delay(until, waiting))
        };
        (1..=20).filter(misses).count()
    };
    assert_eq!([0, 1].map(delays_in_twenty_rounds), [10, 3]);
}

/// Regression test: a producer that was descheduled a few times was not batched for hundreds of rounds.
#[test]
fn producer_with_many_requests_in_flight_is_still_batched_after_arriving_late() {
    let mut policy = CommitBatchingPolicy::new(at_micros(0));
    let mut until = policy
        .on_commit(at_micros(100), 64, 0)
        .expect("a delay should start");
    for _ in 0..5 {
        assert!(policy.try_end_delay(until, 8));
        until = policy
            .on_commit(until, 64, 56)
            .expect("batching should continue without a pause");
    }
}

#[test]
fn batching_resumes_once_the_number_of_in_flight_requests_is_stable_again() {
    let mut policy = CommitBatchingPolicy::new(at_micros(0));
    let mut until = policy
        .on_commit(at_micros(100), 64, 0)
        .expect("a delay should start");
    for _ in 0..2 {
        assert!(policy.try_end_delay(until, 8));
        until = std::iter::repeat_with(|| policy.on_commit(until, 20, 10))
            .flatten()
            .next()
            .expect("a delay should start");
    }
    assert!(policy.try_end_delay(until, 8));
    assert_eq!(
        [6, 58].map(|left| policy.on_commit(until, 64, left).is_some()),
        [false, true]
    );
}

#[test]
fn batching_backs_off_for_bursts_of_varying_size() {
    let (mut rng, mut policy) = (SeededRng::new(1), CommitBatchingPolicy::new(at_micros(0)));
    let (rounds, mut burst, mut misses) = (50_000, 64, 0);
    for round in 1..=rounds {
        let until = policy.on_commit(at_micros(round * 10 * ROUND_US), burst, 0);
        burst = 12 + usize::try_from(rng.next_u64() % 200).expect("the number should fit in usize");
        if let Some(until) =
            until.filter(|_| !policy.try_end_delay(at_micros(round * 10 * ROUND_US), burst))
        {
            misses += u64::from(policy.try_end_delay(until, burst));
        }
    }
    assert!(misses > 0 && misses < rounds / 200, "{misses} misses");
}

/// When a batching delay expires, a slow producer's requests are committed in small groups, so it looks like a producer
/// that does not wait for responses. A single expired delay must therefore not cost the producer its longer batching
/// delay.
#[test]
fn batching_delay_returns_to_normal_length_after_expiring_twice() {
    let mut policy = CommitBatchingPolicy::new(at_micros(0));
    let mut until = policy
        .on_commit(at_micros(100), 64, 0)
        .expect("a delay should start");
    let mut delay_after_miss = || {
        assert!(policy.try_end_delay(until, 8));
        let mut now = until;
        until = loop {
            now = now.plus(Duration::from_micros(100));
            if let Some(until) = policy.on_commit(now, 20, 10) {
                break until;
            }
        };
        until.since(now).as_micros()
    };
    assert_eq!([delay_after_miss(), delay_after_miss()], [800, 200]);
}

/// Simulates requests that arrive at random times, regardless of responses. `per_round` sets their average rate per
/// replication round. Returns the number of rounds and the number of batching delays.
fn open_load(per_round: u64) -> (u64, u64) {
    let (mut rng, mut policy) = (
        SeededRng::new(per_round),
        CommitBatchingPolicy::new(at_micros(0)),
    );
    let mut arrivals = || usize::from(rng.next_u64() % 100 < per_round);
    let (rounds, mut delays, mut now, mut waiting) = (50_000, 0, 0, 0);
    for _ in 0..rounds {
        let later: usize = (0..100).map(|_| arrivals()).sum();
        now += ROUND_US;
        delays += u64::from(
            policy
                .on_commit(at_micros(now), waiting + later, later)
                .is_some(),
        );
        waiting = later;
        while policy.is_delaying() {
            (now, waiting) = (now + ROUND_US / 100, waiting + arrivals());
            policy.try_end_delay(at_micros(now), waiting);
        }
    }
    (rounds, delays)
}

/// For requests that arrive independently of responses, batching only adds latency. Delays must therefore be rare
/// enough not to affect the 99th percentile.
#[test]
fn open_loop_requests_are_rarely_delayed() {
    for per_round in [1, 2, 5, 20, 80] {
        let (rounds, delays) = open_load(per_round);
        assert!(
            delays > 0 && delays < rounds / 200,
            "{delays} delays with {per_round} requests per round"
        );
    }
}
