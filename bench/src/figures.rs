//! Figures of a round, and what is kept of all rounds: the values themselves, with median, best and spread made of
//! them.

use serde::{Deserialize, Serialize};

/// Which way a figure is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Better {
    /// Rates.
    Higher,
    /// Times, costs, memory.
    Lower,
}

/// A quantity that is measured.
#[derive(Clone, Copy, Debug)]
pub struct Figure {
    /// Unique within a case.
    pub name: &'static str,
    /// Of its values.
    pub unit: &'static str,
    /// Which way.
    pub better: Better,
}

const fn higher(name: &'static str, unit: &'static str) -> Figure {
    Figure { name, unit, better: Better::Higher }
}

const fn lower(name: &'static str, unit: &'static str) -> Figure {
    Figure { name, unit, better: Better::Lower }
}

/// Bytes of batches.
pub const RATE: Figure = higher("rate", "MB/s");
/// Requests, or batches where each request has one.
pub const REQUESTS: Figure = higher("requests", "1/s");
/// Records.
pub const RECORDS: Figure = higher("records", "1/s");
/// The contestant's user and system time for a gigabyte (10^9 bytes).
pub const CPU_BYTES: Figure = lower("CPU per GB", "s");
/// The same for a request.
pub const CPU_REQUEST: Figure = lower("CPU per request", "us");
/// The same for a million records.
pub const CPU_RECORDS: Figure = lower("CPU per million records", "s");
/// From sending, or from the intended time of sending, to the answer.
pub const P50: Figure = lower("p50", "us");
/// The same.
pub const P99: Figure = lower("p99", "us");
/// The same.
pub const P999: Figure = lower("p99.9", "us");
/// Resident memory after the round.
pub const MEMORY: Figure = lower("memory", "MiB");
/// An append of 1 KiB and its fdatasync by the load itself, beside the round.
pub const FDATASYNC: Figure = lower("fdatasync p50", "us");
/// From the start of the process to its first answer.
pub const START: Figure = lower("first answer", "ms");
/// User and system time until then.
pub const START_CPU: Figure = lower("CPU to first answer", "s");
/// SIGTERM to exit.
pub const STOP: Figure = lower("stop", "ms");
/// From the first JoinGroup until every group has all its members.
pub const STABLE: Figure = lower("all groups stable", "ms");
/// From the start of the process until a group gets what it committed.
pub const LOADED: Figure = lower("offsets loaded", "ms");
/// Heartbeats answered.
pub const HEARTBEATS: Figure = higher("heartbeats", "1/s");
/// The answer to the commit of a transaction.
pub const COMMIT: Figure = lower("commit p50", "us");
/// The answer to one batch with acks=all, of which nothing else is under way.
pub const GROUP_COMMIT: Figure = lower("one acks=all", "us");
/// Commits answered.
pub const COMMITS: Figure = higher("commits", "1/s");
/// The slowest answer to a client beside something large, of acks=all.
pub const SLOWEST_PRODUCE: Figure = lower("slowest acks=all", "us");
/// The same, of commits.
pub const SLOWEST_COMMIT: Figure = lower("slowest commit", "us");
/// The same, of DescribeQuorum.
pub const SLOWEST_DESCRIBE: Figure = lower("slowest describe", "us");
/// The same, of a group member's heartbeats.
pub const SLOWEST_HEARTBEAT: Figure = lower("slowest heartbeat", "us");
/// Until all partitions of a topic have taken a batch.
pub const MAKING: Figure = lower("making", "ms");
/// From the request to delete a topic until its folders are gone.
pub const REMOVING: Figure = lower("removing", "ms");
/// From the request to delete a topic until the file system has nine tenths of its bytes free again.
pub const FREEING: Figure = lower("space free again", "ms");
/// Descriptors that a node holds of files without a name.
pub const DELETED_OPEN: Figure = lower("deleted files open", "descriptors");
/// Fetch requests of a Java consumer after one of its topics was deleted.
pub const FETCHES_JAVA: Figure = lower("fetches of Java", "requests");
/// The same, of franz-go.
pub const FETCHES_GO: Figure = lower("fetches of franz-go", "requests");
/// The share of the cores' time in which a virtual machine's host ran something else.
pub const STOLEN: Figure = lower("taken by the host", "%");
/// Bytes that a reader of an evicted log got.
pub const COLD_RATE: Figure = higher("cold read", "MB/s");
/// Until a new replica is in sync, with as much in tiered storage as on the disk.
pub const REPLICA_OF_ONE: Figure = lower("new replica, 1 x remote", "ms");
/// With five times as much there.
pub const REPLICA_OF_FIVE: Figure = lower("new replica, 5 x remote", "ms");
/// With twenty times as much there.
pub const REPLICA_OF_TWENTY: Figure = lower("new replica, 20 x remote", "ms");

/// Until a topic is compacted.
pub const CLEANING: Figure = lower("cleaning", "s");
/// The contestant's user and system time until then.
pub const CLEANING_CPU: Figure = lower("CPU of cleaning", "s");
/// As the p99 of a client that appends meanwhile.
pub const P99_BESIDE: Figure = lower("p99 meanwhile", "us");
/// The same beside a process that only receives as many bytes and writes them to the same disk.
pub const P99_BESIDE_FOLLOWER: Figure = lower("p99 beside a bare follower", "us");
/// The same beside a process that only reads as many bytes and sends them over loopback.
pub const P99_BESIDE_RELAY: Figure = lower("p99 beside a bare relay", "us");
/// The rate of that process.
pub const RATE_OF_RELAY: Figure = higher("rate of a bare relay", "MB/s");
/// The rate of three threads that replicate batches over loopback and sync them, without a broker.
pub const RATE_OF_REPLICAS: Figure = higher("rate of bare replicas", "MB/s");
/// From a producer to a consumer that waits for its records.
pub const P99_TAILING: Figure = lower("producer to consumer p99", "us");
/// The same while the node does something large for another client.
pub const P99_TAILING_BESIDE: Figure = lower("producer to consumer p99 meanwhile", "us");
/// A decision on a right, among few ACLs.
pub const DECISION: Figure = lower("a decision", "ns");
/// The same among ten thousand.
pub const DECISION_OF_MANY: Figure = lower("a decision of many ACLs", "ns");
/// Memory of a connection that waits.
pub const CONNECTION: Figure = lower("a connection", "KiB");
/// New connections with a whole handshake each.
pub const HANDSHAKES: Figure = higher("handshakes", "1/s");
/// How far a minute of librdkafka's reads is off its quota.
pub const OFF_RDKAFKA_READS: Figure = lower("librdkafka reads, off", "%");
/// As above, its writes.
pub const OFF_RDKAFKA_WRITES: Figure = lower("librdkafka writes, off", "%");
/// As above, reads of Kafka's own client.
pub const OFF_JAVA_READS: Figure = lower("Java reads, off", "%");
/// As above, its writes.
pub const OFF_JAVA_WRITES: Figure = lower("Java writes, off", "%");
/// The records that are kept, with the segment that is still written.
pub const KEPT: Figure = lower("kept", "MB");

/// The longest time in which a partition confirms nothing, of those that a struck node led.
pub const GAP_LED: Figure = lower("gap where it led", "ms");
/// The same, of the partitions that other nodes led.
pub const GAP_OTHERS: Figure = lower("gap where others led", "ms");
/// Records whose failure reached the application.
pub const ERRORS: Figure = lower("errors", "records");
/// The slowest answer to a reader beside something large.
pub const SLOWEST_FETCH: Figure = lower("slowest fetch", "us");
/// Bytes that a follower copies until it is in sync again.
pub const CATCH_UP: Figure = higher("catching up", "MB/s");
/// From a node's death until all its partitions have other leaders.
pub const RELED: Figure = lower("led again", "ms");
/// User and system time of nodes without clients.
pub const IDLE: Figure = lower("idle", "% of a core");

/// One round of one contestant.
#[derive(Default)]
pub struct Measure(pub Vec<(Figure, f64)>);

impl Measure {
    /// With one more figure; one that cannot be told (nothing was done) is left out.
    pub fn with(mut self, figure: Figure, value: f64) -> Measure {
        if value.is_finite() {
            self.0.push((figure, value));
        }
        self
    }
}

/// One figure over all rounds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Series {
    /// [`Figure::name`].
    pub name: String,
    /// [`Figure::unit`].
    pub unit: String,
    /// [`Figure::better`].
    pub better: Better,
    /// In the order of the rounds.
    pub rounds: Vec<f64>,
}

impl Series {
    /// The middle of the sorted rounds; of two middles the worse.
    pub fn median(&self) -> f64 {
        let sorted = self.sorted();
        let middle = match self.better {
            Better::Higher => sorted.len().saturating_sub(1) / 2,
            Better::Lower => sorted.len() / 2,
        };
        sorted.get(middle).copied().unwrap_or(f64::NAN)
    }

    /// The best round.
    pub fn best(&self) -> f64 {
        let (low, high) = self.range();
        if self.better == Better::Higher { high } else { low }
    }

    /// The worst round.
    pub fn worst(&self) -> f64 {
        let (low, high) = self.range();
        if self.better == Better::Higher { low } else { high }
    }

    /// The lowest and the highest round.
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

/// All rounds of one contestant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Contest {
    /// `ceiling`, `thalweg`, `thalweg pagecache` or `kafka`.
    pub contestant: String,
    /// Its figures.
    pub figures: Vec<Series>,
}

impl Contest {
    /// Without rounds.
    pub fn new(contestant: &str) -> Contest {
        Contest { contestant: contestant.to_owned(), figures: Vec::new() }
    }

    /// Takes in a round.
    pub fn add(&mut self, measure: Measure) {
        for (figure, value) in measure.0 {
            match self.figures.iter_mut().find(|series| series.name == figure.name) {
                Some(series) => series.rounds.push(value),
                None => self.figures.push(Series {
                    name: figure.name.to_owned(),
                    unit: figure.unit.to_owned(),
                    better: figure.better,
                    rounds: vec![value],
                }),
            }
        }
    }

    /// The figure of this name.
    pub fn figure(&self, name: &str) -> Option<&Series> {
        self.figures.iter().find(|series| series.name == name)
    }
}

/// One case: the same load on several contestants, in turn.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Row {
    /// The word that selects it on the command line.
    pub workload: String,
    /// Unique.
    pub case: String,
    /// The load in words.
    pub load: String,
    /// The meaning of an answer on each side.
    pub promise: String,
    /// In the order in which they took turns.
    pub contests: Vec<Contest>,
    /// Time that the case took with everything around it.
    #[serde(default)]
    pub seconds: f64,
}

impl Row {
    /// A case of one round, in which each contestant had these figures.
    #[cfg(test)]
    pub fn of_one_round<const N: usize>(workload: &str, case: &str, round: [(&str, Measure); N]) -> Row {
        let contests = round.map(|(contestant, measure)| {
            let mut contest = Contest::new(contestant);
            contest.add(measure);
            contest
        });
        Row {
            workload: workload.to_owned(),
            case: case.to_owned(),
            load: String::new(),
            promise: String::new(),
            contests: contests.into(),
            seconds: 0.0,
        }
    }

    /// The rounds of a contestant.
    pub fn contest(&self, contestant: &str) -> Option<&Contest> {
        self.contests.iter().find(|contest| contest.contestant == contestant)
    }

    /// The best round of a contestant's figure.
    pub fn best(&self, contestant: &str, figure: &str) -> Option<f64> {
        self.contest(contestant)?.figure(figure).map(Series::best).filter(|best| best.is_finite())
    }
}

#[cfg(test)]
mod tests {
    use super::{Better, Contest, Measure, P50, RATE, Series};

    #[test]
    fn median_best_and_range_are_of_the_sorted_rounds() {
        let series =
            |better| Series { name: String::new(), unit: String::new(), better, rounds: vec![3.0, 1.0, 2.0, 9.0] };
        assert_eq!((series(Better::Higher).median(), series(Better::Higher).best()), (2.0, 9.0));
        assert_eq!((series(Better::Lower).median(), series(Better::Lower).best()), (3.0, 1.0));
        assert_eq!(series(Better::Lower).range(), (1.0, 9.0));
    }

    #[test]
    fn rounds_add_up_by_figure_and_what_cannot_be_told_is_left_out() {
        let mut contest = Contest::new("x");
        contest.add(Measure::default().with(RATE, 5.0).with(P50, f64::NAN));
        contest.add(Measure::default().with(RATE, 7.0).with(P50, 1.0));
        assert_eq!(contest.figure("rate").expect("there").rounds, [5.0, 7.0]);
        assert_eq!(contest.figure("p50").expect("there").rounds, [1.0]);
    }
}
