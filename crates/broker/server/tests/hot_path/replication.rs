//! The cost of a batch on three nodes: from the Produce request with `acks=all`, through the syncs of three replicas,
//! to a consumer that waits for it.

use crate::clients::{self, Fetcher, Topic};
use crate::node::START_TIME;
use crate::stepped_cluster::{NODE_IDS, ResponseSlot, SteppedCluster};
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::collections::VecDeque;
use std::sync::atomic::Ordering;

const TOPIC: Topic = Topic { partitions: 60 };

/// The rounds before the measurement. They write to every partition, and fill the fetch sessions.
const WARM_UP_ROUNDS: usize = 20;
const MEASURED_ROUNDS: usize = 20;
/// The fraction by which a cost may differ from its expected value.
const TOLERANCE: f64 = 0.05;

/// A kind of traffic. In each round, each leader receives one Produce request.
struct Workload {
    name: &'static str,
    batches_per_request: usize,
    records_per_batch: usize,
    value_bytes: usize,
    pause_ms: u64,
    /// Whether the consumer uses fetch sessions (KIP-227). Java and franz-go do, and librdkafka does not.
    has_fetch_sessions: bool,
}

const KEYED: Workload = Workload {
    name: "keyed",
    batches_per_request: 20,
    records_per_batch: 3,
    value_bytes: 100,
    pause_ms: 5,
    has_fetch_sessions: true,
};

/// What all three nodes do for one batch.
#[derive(Debug)]
struct Cost {
    disk_reads: f64,
    disk_writes: f64,
    disk_syncs: f64,
    /// The bytes written to files, divided by three times the size of the batch.
    write_amplification: f64,
    /// The requests of producers, followers and consumers.
    requests: f64,
    allocations: f64,
}

impl Cost {
    fn values(&self) -> [f64; 6] {
        [
            self.disk_reads,
            self.disk_writes,
            self.disk_syncs,
            self.write_amplification,
            self.requests,
            self.allocations,
        ]
    }
}

#[tokio::test(start_paused = true)]
async fn keyed_records_on_many_partitions() {
    let expected = Cost {
        disk_reads: 0.0,
        disk_writes: 0.2,
        disk_syncs: 0.05,
        write_amplification: 4.36,
        requests: 0.2,
        allocations: 2.55,
    };

    check(&KEYED, &expected).await;
}

#[tokio::test(start_paused = true)]
async fn one_record_per_request() {
    let workload = Workload {
        name: "single",
        batches_per_request: 1,
        records_per_batch: 1,
        value_bytes: 1_000,
        pause_ms: 15,
        has_fetch_sessions: false,
    };
    let expected = Cost {
        disk_reads: 0.033,
        disk_writes: 4.05,
        disk_syncs: 1.05,
        write_amplification: 2.27,
        requests: 4.0,
        allocations: 76.4,
    };

    check(&workload, &expected).await;
}

#[tokio::test(start_paused = true)]
async fn full_batches() {
    let workload = Workload {
        name: "full",
        batches_per_request: 1,
        records_per_batch: 128,
        value_bytes: 1_000,
        pause_ms: 1,
        has_fetch_sessions: true,
    };
    let expected = Cost {
        disk_reads: 9.0,
        disk_writes: 3.0,
        disk_syncs: 3.0,
        write_amplification: 1.0,
        requests: 4.0,
        allocations: 84.3,
    };

    check(&workload, &expected).await;
}

#[tokio::test(start_paused = true)]
async fn metrics_tell_the_leaders_sync_from_a_slow_follower() {
    let metrics = tokio::task::unconstrained(produce_with_stalled_disks()).await;

    for expected in [
        r#"thalweg_request_phase_seconds_sum{api="Produce",phase="sync"} 0.25"#,
        r#"thalweg_request_phase_seconds_sum{api="Produce",phase="replication"} 0.5"#,
        r#"thalweg_requests_total{api="FetchConsumer"} "#,
        r#"thalweg_requests_total{api="FetchFollower"} "#,
    ] {
        assert!(metrics.contains(expected), "no {expected} in:\n{metrics}");
    }
}

#[tokio::test(start_paused = true)]
async fn kafka_metrics_report_each_nodes_part_in_the_quorum_and_its_rejected_batches() {
    let pages = tokio::task::unconstrained(scrape_after_corrupt_batches()).await;
    let value = |page: &str, series: &str| -> Option<f64> {
        let prefix = format!("kafka_server_{series} ");
        let line = page.lines().find_map(|line| line.strip_prefix(&prefix))?;
        line.parse().ok()
    };
    let is_positive = |page: &str, series: &str| value(page, series) > Some(0.0);

    let leader = value(&pages[0], "raftmetrics_current_leader");
    assert!(leader > Some(0.0), "{}", pages[0]);

    for (node, page) in NODE_IDS.into_iter().zip(&pages) {
        assert_eq!(value(page, "raftmetrics_current_leader"), leader);
        assert!(is_positive(page, "raftmetrics_high_watermark"), "{page}");
        assert!(
            is_positive(page, "raftchannelmetrics_request_total"),
            "{page}"
        );
        assert!(
            is_positive(page, "raftchannelmetrics_incoming_byte_total"),
            "{page}"
        );

        let role = if leader == Some(f64::from(node)) {
            assert_eq!(value(page, "raftmetrics_current_vote"), leader);
            assert!(
                is_positive(page, "raftmetrics_append_records_rate"),
                "{page}"
            );
            assert!(
                value(page, "raftmetrics_commit_latency_avg").is_some(),
                "{page}"
            );
            "leader"
        } else {
            assert!(
                is_positive(page, "raftmetrics_fetch_records_rate"),
                "{page}"
            );
            assert_eq!(value(page, "raftmetrics_append_records_rate"), Some(0.0));
            assert_eq!(value(page, "raftmetrics_commit_latency_avg"), None);
            "follower"
        };
        let state = format!(r#"raftmetrics_current_state{{current_state="{role}"}}"#);
        assert_eq!(value(page, &state), Some(1.0), "{page}");
    }

    let rejected = Some(KEYED.batches_per_request as f64);
    for series in [
        "brokertopicmetrics_failedproducerequests_total",
        r#"brokertopicmetrics_failedproducerequests_total{topic="t"}"#,
        r#"brokertopicmetrics_totalproducerequests_total{topic="t"}"#,
    ] {
        assert_eq!(value(&pages[0], series), rejected, "{series}");
        assert_eq!(value(&pages[1], series), Some(0.0), "{series}");
    }
}

/// Sends node 1 a request whose batches have a wrong checksum. Returns the metrics of each node.
async fn scrape_after_corrupt_batches() -> Vec<String> {
    let workload = Workload {
        name: "kafka-metrics",
        ..KEYED
    };
    let mut traffic = Traffic::start(&workload).await;
    traffic.cluster.advance(1).await;

    *traffic.batch.last_mut().expect("the batch has records") ^= 1;
    let response = traffic.produce(1, 0);
    traffic.cluster.run_until_idle();
    assert!(response.lock().is_some());

    let mut pages = Vec::new();
    for node in traffic.cluster.nodes() {
        pages.push(node.scrape_metrics().await);
    }
    pages
}

/// Produces to node 1, whose sync takes 250 ms while that of node 3 takes 750 ms. Returns the metrics of node 1.
async fn produce_with_stalled_disks() -> String {
    let workload = Workload {
        name: "phases",
        ..KEYED
    };
    let mut traffic = Traffic::start(&workload).await;

    traffic.cluster.stalled_nodes = vec![1, 3];
    let acknowledgement = traffic.produce(1, 0);
    let cluster = &mut traffic.cluster;
    cluster.run_until_idle();
    cluster.advance(250).await;

    cluster.stalled_nodes = vec![3];
    cluster.run_until_idle();
    cluster.advance(500).await;

    cluster.stalled_nodes.clear();
    cluster.run_until_idle();
    assert!(acknowledgement.lock().is_some());

    cluster.nodes()[0].scrape_metrics().await
}

#[tokio::test(start_paused = true)]
async fn committed_request_that_is_not_polled_is_in_the_send_phase() {
    let metrics = tokio::task::unconstrained(async {
        let workload = Workload {
            name: "pipelined",
            ..KEYED
        };
        let mut traffic = Traffic::start(&workload).await;

        traffic.cluster.holds_produce_responses = true;
        traffic.produce(1, 0);
        let cluster = &mut traffic.cluster;
        let is_committed = |cluster: &SteppedCluster| {
            let partitions = cluster.nodes()[0].partitions();
            let committed = partitions.iter().filter(|view| view.high_watermark.0 > 0);
            committed.count() == KEYED.batches_per_request
        };
        cluster.run_until("the commit", is_committed).await;
        cluster.advance(250).await;

        cluster.holds_produce_responses = false;
        cluster.run_until_idle();
        cluster.nodes()[0].scrape_metrics().await
    })
    .await;

    let expected = r#"thalweg_request_phase_seconds_sum{api="Produce",phase="send"} 0.25"#;
    assert!(metrics.contains(expected), "no {expected} in:\n{metrics}");
}

#[tokio::test(start_paused = true)]
async fn batch_on_a_long_link_does_not_wait_for_the_previous_response() {
    const ROUND_TRIP_MS: u64 = 10;

    let latencies = tokio::task::unconstrained(produce_over_long_link(ROUND_TRIP_MS)).await;

    assert!(latencies.len() > 50, "{latencies:?}");
    assert!(
        latencies.iter().all(|ms| *ms == ROUND_TRIP_MS),
        "{latencies:?}"
    );
}

/// Sends a large batch to one partition every 4 ms, and returns the simulated time until each was acknowledged.
async fn produce_over_long_link(round_trip_ms: u64) -> Vec<u64> {
    let workload = Workload {
        name: "long-link",
        batches_per_request: 1,
        records_per_batch: 270,
        value_bytes: 1_000,
        pause_ms: 4,
        has_fetch_sessions: true,
    };
    let mut traffic = Traffic::start(&workload).await;
    traffic.run(0..1).await;
    traffic.cluster.round_trip_ms = round_trip_ms;

    let mut in_flight = VecDeque::new();
    let mut latencies = Vec::new();
    for elapsed_ms in 0..240 {
        if elapsed_ms % workload.pause_ms == 0 {
            in_flight.push_back((elapsed_ms, traffic.produce(1, 0)));
        }

        traffic.cluster.run_until_idle();
        while let Some((sent_ms, _)) = in_flight.pop_front_if(|(_, slot)| slot.lock().is_some()) {
            latencies.push(elapsed_ms - sent_ms);
        }

        traffic.cluster.advance(1).await;
    }

    latencies
}

/// Also fails if a cost has fallen, so that the expected values follow each improvement.
async fn check(workload: &Workload, expected: &Cost) {
    // The nodes' tasks are polled many times without a yield, which would exhaust the budget of the test's task.
    let cost = tokio::task::unconstrained(measure(workload)).await;
    println!("{}: {cost:.3?}", workload.name);

    let mut pairs = cost.values().into_iter().zip(expected.values());
    let is_as_expected =
        pairs.all(|(found, expected)| (found - expected).abs() <= expected * TOLERANCE);
    assert!(is_as_expected, "expected {expected:.3?}");
}

async fn measure(workload: &Workload) -> Cost {
    let mut traffic = Traffic::start(workload).await;
    traffic.run(0..WARM_UP_ROUNDS).await;

    let before = read_counters(&traffic.cluster);
    traffic
        .run(WARM_UP_ROUNDS..WARM_UP_ROUNDS + MEASURED_ROUNDS)
        .await;
    let after = read_counters(&traffic.cluster);

    let batches = MEASURED_ROUNDS * NODE_IDS.len() * workload.batches_per_request;
    let [
        disk_reads,
        disk_writes,
        disk_syncs,
        written_bytes,
        requests,
        allocations,
    ] = std::array::from_fn(|index| (after[index] - before[index]) as f64 / batches as f64);

    Cost {
        disk_reads,
        disk_writes,
        disk_syncs,
        write_amplification: written_bytes / (NODE_IDS.len() * traffic.batch.len()) as f64,
        requests,
        allocations,
    }
}

/// Returns the counters once the tails are written, so that a measurement includes the writes that it has deferred.
fn read_counters(cluster: &SteppedCluster) -> [u64; 6] {
    for node in cluster.nodes() {
        node.write_tails();
    }

    [
        cluster.disk.reads.load(Ordering::Relaxed),
        cluster.disk.writes.load(Ordering::Relaxed),
        cluster.disk.syncs.load(Ordering::Relaxed),
        cluster.disk.written_bytes.load(Ordering::Relaxed),
        cluster.requests,
        cluster.work.allocations,
    ]
}

/// A cluster with a producer, and a consumer of all partitions.
struct Traffic<'a> {
    workload: &'a Workload,
    cluster: SteppedCluster,
    batch: Vec<u8>,
    fetchers: [Fetcher; NODE_IDS.len()],
    produced_bytes: usize,
}

impl<'a> Traffic<'a> {
    async fn start(workload: &'a Workload) -> Traffic<'a> {
        let mut cluster = SteppedCluster::start(workload.name).await;
        TOPIC.create(&mut cluster).await;

        let mut builder = BatchBuilder::new(BatchOptions::default());
        for _ in 0..workload.records_per_batch {
            builder.append(&NewRecord {
                key: Some(b"key"),
                value: Some(&vec![7; workload.value_bytes]),
                timestamp: START_TIME,
                ..NewRecord::default()
            });
        }

        Traffic {
            workload,
            fetchers: NODE_IDS
                .map(|node| Fetcher::start(&cluster, TOPIC, node, workload.has_fetch_sessions)),
            cluster,
            batch: builder.build(),
            produced_bytes: 0,
        }
    }

    /// Each round ends when its batches are acknowledged and consumed, and the consumer is waiting again.
    async fn run(&mut self, rounds: std::ops::Range<usize>) {
        for round in rounds {
            self.cluster.run_until_idle();
            self.cluster.advance(self.workload.pause_ms).await;

            let acknowledgements = NODE_IDS.map(|leader| self.produce(leader, round));
            let is_complete = |cluster: &SteppedCluster| {
                self.fetchers
                    .iter_mut()
                    .for_each(|fetcher| fetcher.poll(cluster));
                let consumed_bytes: usize = self
                    .fetchers
                    .iter()
                    .map(|fetcher| fetcher.consumed_bytes)
                    .sum();

                consumed_bytes == self.produced_bytes
                    && acknowledgements.iter().all(|slot| slot.lock().is_some())
            };
            self.cluster
                .run_until("the end of a round", is_complete)
                .await;

            for slot in acknowledgements {
                let body = slot.lock().take().expect("the round has ended");
                clients::assert_acknowledged(&body);
            }
        }
    }

    /// Sends batches to the next partitions of a leader.
    fn produce(&mut self, leader: i32, round: usize) -> ResponseSlot {
        let count = self.workload.batches_per_request;
        let partitions = TOPIC
            .partitions_led_by(leader)
            .cycle()
            .skip(round * count)
            .take(count);
        let batches = partitions.map(|index| (index, self.batch.clone()));
        let response = clients::produce(&self.cluster, leader, batches);

        self.produced_bytes += count * self.batch.len();
        response
    }
}
