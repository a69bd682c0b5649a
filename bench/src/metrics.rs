//! Benchmark metrics: the values measured in one round, and each metric's series of values over all rounds. The median,
//! best value and range are computed from the series.

use serde::{Deserialize, Serialize};

/// Whether higher or lower values of a metric are better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BetterDirection {
    /// Higher is better, as for rates.
    Higher,
    /// Lower is better, as for times, costs and memory.
    Lower,
}

/// A measured metric.
#[derive(Clone, Copy, Debug)]
pub struct BenchMetric {
    /// The name, unique within a case.
    pub name: &'static str,
    /// The unit of the values.
    pub unit: &'static str,
    /// The direction in which values are better.
    pub better_direction: BetterDirection,
}

const fn higher_is_better(name: &'static str, unit: &'static str) -> BenchMetric {
    BenchMetric { name, unit, better_direction: BetterDirection::Higher }
}

const fn lower_is_better(name: &'static str, unit: &'static str) -> BenchMetric {
    BenchMetric { name, unit, better_direction: BetterDirection::Lower }
}

/// Throughput in batch bytes.
pub const BYTE_RATE: BenchMetric = higher_is_better("rate", "MB/s");
/// Requests per second. For loads that send one batch per request, this is also the number of batches per second.
pub const REQUEST_RATE: BenchMetric = higher_is_better("requests", "1/s");
/// Records per second.
pub const RECORD_RATE: BenchMetric = higher_is_better("records", "1/s");
/// The broker's CPU time (user plus system) per gigabyte (10^9 bytes) transferred.
pub const CPU_BYTES: BenchMetric = lower_is_better("CPU per GB", "s");
/// The broker's CPU time (user plus system) per request.
pub const CPU_REQUEST: BenchMetric = lower_is_better("CPU per request", "us");
/// The broker's CPU time (user plus system) per million records.
pub const CPU_RECORDS: BenchMetric = lower_is_better("CPU per million records", "s");
/// Median latency from the actual or intended send time to the response.
pub const LATENCY_P50: BenchMetric = lower_is_better("p50", "us");
/// 99th percentile latency.
pub const LATENCY_P99: BenchMetric = lower_is_better("p99", "us");
/// 99.9th percentile latency.
pub const LATENCY_P999: BenchMetric = lower_is_better("p99.9", "us");
/// Resident memory after the round.
pub const RESIDENT_MEMORY: BenchMetric = lower_is_better("memory", "MiB");
/// The latency of a 1 KiB append followed by fdatasync. The load generator performs these itself, without a broker, to
/// show how fast the disk is.
pub const FDATASYNC_P50: BenchMetric = lower_is_better("fdatasync p50", "us");
/// The time from process start to the first response.
pub const TIME_TO_FIRST_RESPONSE: BenchMetric = lower_is_better("first response", "ms");
/// User and system time until the first response.
pub const START_CPU: BenchMetric = lower_is_better("CPU to first response", "s");
/// The time from SIGTERM to exit.
pub const SHUTDOWN_TIME: BenchMetric = lower_is_better("shutdown time", "ms");
/// The time from the first JoinGroup until every group has all its members.
pub const TIME_TO_STABLE_GROUPS: BenchMetric = lower_is_better("all groups stable", "ms");
/// The time from process start until a group can fetch its committed offsets.
pub const OFFSETS_LOAD_TIME: BenchMetric = lower_is_better("offsets loaded", "ms");
/// Heartbeat responses per second.
pub const HEARTBEAT_RATE: BenchMetric = higher_is_better("heartbeats", "1/s");
/// Median transaction commit latency.
pub const COMMIT_LATENCY_P50: BenchMetric = lower_is_better("commit p50", "us");
/// The latency of one acks=all batch with nothing else in flight.
pub const GROUP_COMMIT: BenchMetric = lower_is_better("single acks=all latency", "us");
/// Commit responses per second.
pub const COMMIT_RATE: BenchMetric = higher_is_better("commits", "1/s");
/// The highest acks=all produce latency that a background client sees while the broker runs a large operation, such as
/// creating 10,000 partitions.
pub const SLOWEST_PRODUCE: BenchMetric = lower_is_better("slowest acks=all", "us");
/// The highest OffsetCommit latency that a background client sees while the broker runs a large operation, such as
/// creating 10,000 partitions.
pub const SLOWEST_COMMIT: BenchMetric = lower_is_better("slowest commit", "us");
/// The highest DescribeQuorum latency that a background client sees while the broker runs a large operation, such as
/// creating 10,000 partitions.
pub const SLOWEST_DESCRIBE: BenchMetric = lower_is_better("slowest describe", "us");
/// The highest Heartbeat latency that a group member sees while the broker runs a large operation, such as creating
/// 10,000 partitions.
pub const SLOWEST_HEARTBEAT: BenchMetric = lower_is_better("slowest heartbeat", "us");
/// The time until all partitions of a new topic have accepted a batch.
pub const TOPIC_CREATION_TIME: BenchMetric = lower_is_better("topic creation", "ms");
/// The time from a topic deletion request until its directories are gone.
pub const TOPIC_REMOVAL_TIME: BenchMetric = lower_is_better("topic removal", "ms");
/// The time from a topic deletion request until 90% of its bytes are free on the file system.
pub const SPACE_RECLAIM_TIME: BenchMetric = lower_is_better("time to free space", "ms");
/// The number of file descriptors that a node holds for deleted files.
pub const DELETED_OPEN: BenchMetric = lower_is_better("deleted files open", "descriptors");
/// The number of Fetch requests from a Java consumer after one of its topics was deleted.
pub const JAVA_FETCH_COUNT: BenchMetric = lower_is_better("Java fetches", "requests");
/// The number of Fetch requests from a franz-go consumer after one of its topics was deleted.
pub const FRANZ_GO_FETCH_COUNT: BenchMetric = lower_is_better("franz-go fetches", "requests");
/// CPU steal time: the share of time in which a virtual machine's host ran something else.
pub const CPU_STEAL: BenchMetric = lower_is_better("CPU steal", "%");
/// The read throughput for a log evicted from the page cache.
pub const COLD_READ_RATE: BenchMetric = higher_is_better("cold read", "MB/s");
/// The time until a new replica is in sync, when the partition has the same amount of data in tiered storage as on
/// local disk.
pub const REPLICA_SYNC_TIME_1X_REMOTE: BenchMetric = lower_is_better("new replica, 1 x remote", "ms");
/// The time until a new replica is in sync, with five times as much data in tiered storage as on disk.
pub const REPLICA_SYNC_TIME_5X_REMOTE: BenchMetric = lower_is_better("new replica, 5 x remote", "ms");
/// The time until a new replica is in sync, with twenty times as much data in tiered storage as on disk.
pub const REPLICA_SYNC_TIME_20X_REMOTE: BenchMetric = lower_is_better("new replica, 20 x remote", "ms");

/// The time until a topic is compacted.
pub const COMPACTION_TIME: BenchMetric = lower_is_better("compaction time", "s");
/// The CPU time (user plus system) that the broker uses to compact a topic.
pub const COMPACTION_CPU: BenchMetric = lower_is_better("compaction CPU", "s");
/// The p99 latency of a background producer while the broker runs the operation being benchmarked.
pub const P99_UNDER_LOAD: BenchMetric = lower_is_better("p99 during operation", "us");
/// The p99 latency while a simulated follower catches up, as a baseline for comparison with a real follower. The
/// simulated follower only receives the same number of bytes and writes them to the same disk.
pub const P99_WITH_SIMULATED_FOLLOWER: BenchMetric = lower_is_better("p99 with a bare follower", "us");
/// A baseline for the p99 latency during a broker operation. It is measured while the benchmark itself reads the same
/// number of bytes and sends them over loopback, without involving the broker.
pub const P99_WITH_LOOPBACK_COPY: BenchMetric = lower_is_better("p99 with a bare relay", "us");
/// The throughput of just reading bytes and sending them over loopback, without a broker. Used as a baseline.
pub const LOOPBACK_COPY_RATE: BenchMetric = higher_is_better("rate of a bare relay", "MB/s");
/// The rate of three threads that replicate batches over loopback and sync them, without a broker.
pub const SIMULATED_REPLICATION_RATE: BenchMetric = higher_is_better("rate of bare replicas", "MB/s");
/// The p99 end-to-end latency from a producer to a waiting consumer.
pub const P99_E2E: BenchMetric = lower_is_better("end-to-end p99", "us");
/// The p99 end-to-end latency while the node runs a large operation for another client.
pub const P99_E2E_UNDER_LOAD: BenchMetric = lower_is_better("end-to-end p99 during operation", "us");
/// The time of one authorization decision with few ACLs.
pub const AUTHORIZE_TIME: BenchMetric = lower_is_better("authorization check", "ns");
/// The time of one authorization decision with ten thousand ACLs.
pub const AUTHORIZE_TIME_MANY_ACLS: BenchMetric = lower_is_better("authorization check, many ACLs", "ns");
/// The memory used by an idle connection.
pub const MEMORY_PER_CONNECTION: BenchMetric = lower_is_better("memory per connection", "KiB");
/// New connections per second, each with a full handshake.
pub const HANDSHAKE_RATE: BenchMetric = higher_is_better("handshakes", "1/s");
/// The deviation of librdkafka's fetch rate from its quota over one minute.
pub const RDKAFKA_FETCH_QUOTA_DELTA: BenchMetric = lower_is_better("librdkafka fetch deviation", "%");
/// The deviation of librdkafka's produce rate from its quota over one minute.
pub const RDKAFKA_PRODUCE_QUOTA_DELTA: BenchMetric = lower_is_better("librdkafka produce deviation", "%");
/// The deviation of the Java client's fetch rate from its quota over one minute.
pub const JAVA_FETCH_QUOTA_DELTA: BenchMetric = lower_is_better("Java fetch deviation", "%");
/// The deviation of the Java client's produce rate from its quota over one minute.
pub const JAVA_PRODUCE_QUOTA_DELTA: BenchMetric = lower_is_better("Java produce deviation", "%");
/// The size of the records that remain in the log after compaction, including the active segment.
pub const RETAINED_SIZE: BenchMetric = lower_is_better("retained", "MB");

/// The longest interval without a produce acknowledgement on any partition that the failed node was leading.
pub const ACK_GAP_ON_LEADER_FAILURE: BenchMetric = lower_is_better("gap as leader", "ms");
/// The longest interval without a produce acknowledgement on any partition that the failed node was not leading.
pub const ACK_GAP_ON_FOLLOWER_FAILURE: BenchMetric = lower_is_better("gap as follower", "ms");
/// The number of records that the producer reported to the application as failed.
pub const FAILED_RECORDS: BenchMetric = lower_is_better("errors", "records");
/// The maximum fetch latency during a large operation.
pub const SLOWEST_FETCH: BenchMetric = lower_is_better("slowest fetch", "us");
/// The replication throughput of a follower until it is back in sync.
pub const CATCH_UP_RATE: BenchMetric = higher_is_better("catch-up rate", "MB/s");
/// The time from a node's failure until all its partitions have new leaders.
pub const LEADER_FAILOVER_TIME: BenchMetric = lower_is_better("leader failover", "ms");
/// The CPU time (user plus system) that the nodes use while no clients are connected.
pub const IDLE_CPU_USAGE: BenchMetric = lower_is_better("idle", "% of a core");

/// The metrics measured for one broker in one benchmark round.
#[derive(Default)]
pub struct RoundMetrics(pub Vec<(BenchMetric, f64)>);

impl RoundMetrics {
    /// Adds a value for `metric`. NaN and infinite values are skipped, because they mean that the round did no work.
    pub fn with(mut self, metric: BenchMetric, value: f64) -> RoundMetrics {
        if value.is_finite() {
            self.0.push((metric, value));
        }
        self
    }
}

/// The values of one metric in all rounds of a benchmark case.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MetricSeries {
    /// The metric's name, copied from [`BenchMetric::name`].
    pub name: String,
    /// The metric's unit, copied from [`BenchMetric::unit`].
    pub unit: String,
    /// Whether higher or lower values are better, copied from [`BenchMetric::better_direction`].
    pub better: BetterDirection,
    /// The values, in round order.
    pub rounds: Vec<f64>,
}

impl MetricSeries {
    /// Returns the median. With an even number of rounds, returns the worse of the two middle values.
    pub fn median(&self) -> f64 {
        let sorted = self.sorted();
        let middle = match self.better {
            BetterDirection::Higher => sorted.len().saturating_sub(1) / 2,
            BetterDirection::Lower => sorted.len() / 2,
        };
        sorted.get(middle).copied().unwrap_or(f64::NAN)
    }

    /// Returns the best value.
    pub fn best(&self) -> f64 {
        let (low, high) = self.range();
        if self.better == BetterDirection::Higher { high } else { low }
    }

    /// Returns the worst value.
    pub fn worst(&self) -> f64 {
        let (low, high) = self.range();
        if self.better == BetterDirection::Higher { low } else { high }
    }

    /// Returns the lowest and the highest value.
    pub fn range(&self) -> (f64, f64) {
        let sorted = self.sorted();
        (sorted.first().copied().unwrap_or(f64::NAN), sorted.last().copied().unwrap_or(f64::NAN))
    }

    fn sorted(&self) -> Vec<f64> {
        let mut sorted = self.rounds.clone();
        sorted.sort_by(f64::total_cmp);
        sorted
    }
}

/// The measurements of one broker under test over all rounds of a benchmark case.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BrokerResults {
    /// The name of the broker under test: `ceiling`, `thalweg`, `thalweg pagecache` or `kafka`.
    pub contestant: String,
    /// The metrics measured for this broker.
    pub figures: Vec<MetricSeries>,
}

impl BrokerResults {
    /// Creates results with no rounds.
    pub fn new(contestant: &str) -> BrokerResults {
        BrokerResults { contestant: contestant.to_owned(), figures: Vec::new() }
    }

    /// Adds a round.
    pub fn add_round(&mut self, measure: RoundMetrics) {
        for (metric, value) in measure.0 {
            match self.figures.iter_mut().find(|series| series.name == metric.name) {
                Some(series) => series.rounds.push(value),
                None => self.figures.push(MetricSeries {
                    name: metric.name.to_owned(),
                    unit: metric.unit.to_owned(),
                    better: metric.better_direction,
                    rounds: vec![value],
                }),
            }
        }
    }

    /// Returns the metric with this name.
    pub fn metric(&self, name: &str) -> Option<&MetricSeries> {
        self.figures.iter().find(|series| series.name == name)
    }
}

/// The results of one benchmark case, in which the same load is run against several brokers in turn.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CaseResults {
    /// The workload name that selects the case on the command line.
    pub workload: String,
    /// The unique case name.
    pub case: String,
    /// A description of the load.
    pub load: String,
    /// A description of the guarantee that each broker gives when it responds, such as whether the records have been
    /// synced to disk.
    pub promise: String,
    /// The results of each broker, in the order in which the brokers ran.
    pub contests: Vec<BrokerResults>,
    /// The total duration of the case, including setup and teardown.
    #[serde(default)]
    pub seconds: f64,
}

impl CaseResults {
    /// Creates the results of a single-round case from the given metrics of each broker.
    #[cfg(test)]
    pub fn from_single_round<const N: usize>(
        workload: &str,
        case: &str,
        round: [(&str, RoundMetrics); N],
    ) -> CaseResults {
        let contests = round.map(|(contestant, measure)| {
            let mut results = BrokerResults::new(contestant);
            results.add_round(measure);
            results
        });
        CaseResults {
            workload: workload.to_owned(),
            case: case.to_owned(),
            load: String::new(),
            promise: String::new(),
            contests: contests.into(),
            seconds: 0.0,
        }
    }

    /// Returns the results of the broker with this name.
    pub fn results_for(&self, contestant: &str) -> Option<&BrokerResults> {
        self.contests.iter().find(|results| results.contestant == contestant)
    }

    /// Returns the named broker's best value for a metric.
    pub fn best_value(&self, contestant: &str, metric: &str) -> Option<f64> {
        self.results_for(contestant)?.metric(metric).map(MetricSeries::best).filter(|best| best.is_finite())
    }
}

#[cfg(test)]
mod tests {
    use super::{BYTE_RATE, BetterDirection, BrokerResults, LATENCY_P50, MetricSeries, RoundMetrics};

    #[test]
    fn median_and_best_value_depend_on_whether_higher_is_better() {
        let series = |better| MetricSeries {
            name: String::new(),
            unit: String::new(),
            better,
            rounds: vec![3.0, 1.0, 2.0, 9.0],
        };
        assert_eq!((series(BetterDirection::Higher).median(), series(BetterDirection::Higher).best()), (2.0, 9.0));
        assert_eq!((series(BetterDirection::Lower).median(), series(BetterDirection::Lower).best()), (3.0, 1.0));
        assert_eq!(series(BetterDirection::Lower).range(), (1.0, 9.0));
    }

    #[test]
    fn non_finite_round_value_is_left_out_of_metric_series() {
        let mut results = BrokerResults::new("x");
        results.add_round(RoundMetrics::default().with(BYTE_RATE, 5.0).with(LATENCY_P50, f64::NAN));
        results.add_round(RoundMetrics::default().with(BYTE_RATE, 7.0).with(LATENCY_P50, 1.0));
        assert_eq!(results.metric("rate").expect("there").rounds, [5.0, 7.0]);
        assert_eq!(results.metric("p50").expect("there").rounds, [1.0]);
    }
}
