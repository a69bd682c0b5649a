use super::DiskHealth;
use crate::disk_report::{DiskReport, LogDirReport};
use metadata::{Demotion, DemotionReason};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::{MonotonicTime, NodeId, Uuid};

const FAST: Option<u64> = Some(5);
const SLOW: Option<u64> = Some(3_000);
const IDLE: Option<u64> = None;

/// Brokers that each send one report per second.
struct Brokers {
    health: DiskHealth,
    second: i64,
    threshold_ms: u64,
    is_full: bool,
    demotions: BTreeMap<usize, BTreeSet<Demotion>>,
}

impl Brokers {
    fn new() -> Self {
        Self {
            health: DiskHealth::default(),
            second: 0,
            threshold_ms: 500,
            is_full: false,
            demotions: BTreeMap::new(),
        }
    }

    /// Runs for `seconds`, in which each broker reports the given latencies of its directories in milliseconds.
    fn run_jbod(&mut self, seconds: i64, brokers: &[Vec<Option<u64>>]) {
        for _ in 0..seconds {
            self.second += 1;
            let now = MonotonicTime(0).plus_millis(self.second * 1_000);

            for (broker, latencies) in brokers.iter().enumerate() {
                let dirs = (0..).zip(latencies).map(|(dir, latency_ms)| LogDirReport {
                    directory: Uuid(dir),
                    is_full: self.is_full,
                    sync_latency: latency_ms.map(Duration::from_millis),
                });
                let report = DiskReport {
                    slow_threshold: Duration::from_millis(self.threshold_ms),
                    dirs: dirs.collect(),
                };

                let node = NodeId(i32::try_from(broker).unwrap());
                let current = self.demotions.entry(broker).or_default();
                *current = self.health.on_report(now, node, &report, current);
            }
        }
    }

    /// Runs brokers with one directory each. Returns those that are demoted at the end.
    fn run(&mut self, seconds: i64, latencies: &[Option<u64>]) -> Vec<usize> {
        let brokers: Vec<_> = latencies.iter().map(|latency| vec![*latency]).collect();
        self.run_jbod(seconds, &brokers);

        let demoted = self.demotions.iter().filter(|(_, all)| !all.is_empty());
        demoted.map(|(broker, _)| *broker).collect()
    }
}

#[test]
fn slow_disk_is_demoted_after_ten_seconds_and_recovers_after_thirty() {
    let mut brokers = Brokers::new();

    assert!(brokers.run(10, &[FAST, FAST, SLOW]).is_empty());
    assert_eq!(brokers.run(1, &[FAST, FAST, SLOW]), [2]);

    assert_eq!(brokers.run(30, &[FAST, FAST, FAST]), [2]);
    assert!(brokers.run(1, &[FAST, FAST, FAST]).is_empty());
}

#[test]
fn disk_is_demoted_only_if_it_is_slow_and_far_slower_than_most_others() {
    for latencies in [
        &[SLOW, SLOW, SLOW][..],
        &[Some(700), Some(900), SLOW],
        &[Some(1), Some(1), Some(499)],
        &[FAST, SLOW, SLOW],
        &[IDLE, IDLE, SLOW],
        &[SLOW],
    ] {
        assert!(
            Brokers::new().run(600, latencies).is_empty(),
            "{latencies:?}"
        );
    }

    assert_eq!(
        Brokers::new().run(600, &[FAST, FAST, FAST, SLOW, SLOW]),
        [3, 4]
    );
}

#[test]
fn threshold_of_zero_disables_the_detection() {
    let mut brokers = Brokers::new();
    brokers.threshold_ms = 0;

    assert!(brokers.run(600, &[FAST, FAST, SLOW]).is_empty());
}

#[test]
fn short_or_isolated_delays_cause_no_demotion() {
    let mut brokers = Brokers::new();
    for _ in 0..10 {
        assert!(brokers.run(9, &[FAST, FAST, SLOW]).is_empty());
        brokers.run(1, &[FAST, FAST, FAST]);
    }

    for _ in 0..10 {
        assert!(brokers.run(1, &[FAST, FAST, SLOW]).is_empty());
        brokers.run(60, &[FAST, FAST, IDLE]);
    }
}

#[test]
fn old_measurements_of_other_brokers_are_no_reference() {
    let mut brokers = Brokers::new();
    brokers.run(1, &[FAST, FAST, FAST]);
    brokers.run(60, &[IDLE, IDLE, IDLE]);

    assert!(brokers.run(60, &[IDLE, IDLE, SLOW]).is_empty());
}

#[test]
fn demotion_outlasts_idle_time_partial_recovery_and_a_controller_failover() {
    let mut brokers = Brokers::new();
    brokers.run(11, &[FAST, FAST, SLOW]);

    assert_eq!(brokers.run(600, &[IDLE, IDLE, IDLE]), [2]);
    assert_eq!(brokers.run(600, &[IDLE, IDLE, SLOW]), [2]);
    assert_eq!(brokers.run(600, &[FAST, FAST, Some(400)]), [2]);

    brokers.health = DiskHealth::default();
    assert_eq!(brokers.run(1, &[FAST, FAST, FAST]), [2]);
}

#[test]
fn demotion_ends_if_the_other_disks_become_equally_slow() {
    let mut brokers = Brokers::new();
    assert_eq!(brokers.run(11, &[FAST, FAST, SLOW]), [2]);

    assert!(brokers.run(31, &[SLOW, SLOW, SLOW]).is_empty());
}

#[test]
fn recovery_time_doubles_with_each_relapse_up_to_a_limit() {
    let mut brokers = Brokers::new();
    let relapse = |brokers: &mut Brokers, recovery_secs: i64| {
        brokers.run(11, &[FAST, FAST, SLOW]);
        assert_eq!(brokers.run(recovery_secs, &[FAST, FAST, FAST]), [2]);
        assert!(brokers.run(1, &[FAST, FAST, FAST]).is_empty());
    };

    for recovery_secs in [30, 60, 120, 240, 480, 960, 960] {
        relapse(&mut brokers, recovery_secs);
    }

    brokers.run(3_600, &[FAST, FAST, FAST]);
    relapse(&mut brokers, 30);
}

#[test]
fn only_the_slow_directory_of_a_broker_is_demoted() {
    let mut brokers = Brokers::new();

    brokers.run_jbod(60, &[vec![FAST, SLOW], vec![FAST, SLOW], vec![FAST, SLOW]]);
    assert!(brokers.demotions.values().all(BTreeSet::is_empty));

    brokers.run_jbod(60, &[vec![FAST, FAST], vec![FAST, IDLE], vec![FAST, SLOW]]);
    let expected = Demotion {
        directory: Uuid(1),
        reason: DemotionReason::SlowDisk,
    };
    assert_eq!(brokers.demotions[&2], [expected].into());
}

#[test]
fn full_disk_is_demoted_at_once_and_until_it_has_had_space_for_ten_seconds() {
    let mut brokers = Brokers::new();
    for _ in 0..3 {
        brokers.is_full = true;
        assert_eq!(brokers.run(1, &[IDLE]), [0]);

        brokers.is_full = false;
        assert_eq!(brokers.run(10, &[IDLE]), [0]);
    }

    assert!(brokers.run(1, &[IDLE]).is_empty());
}
