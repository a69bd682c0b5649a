//! The cost of a small batch on three nodes under a steady load, including their background work. The load has the
//! shape of the benchmark `shape`: 50,000 records per second on 200 partitions, and a consumer with fetch sessions.
//!
//! The test knows only what clients see, and so does not depend on how the nodes replicate.

use crate::clients::{self, Fetcher, Topic};
use crate::copies::{self, MARKED_VALUE};
use crate::node::START_TIME;
use crate::stepped_cluster::{NODE_IDS, ResponseSlot, SteppedCluster};
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::collections::VecDeque;
use types::{ProducerEpoch, ProducerId};

const TOPIC: Topic = Topic { partitions: 200 };
const BATCHES_PER_REQUEST: usize = 40;
const RECORDS_PER_BATCH: usize = 2;
/// The time between two batches of a partition.
const BATCH_INTERVAL_MS: usize = 8;
/// The limit of an idempotent producer.
const MAX_IN_FLIGHT: usize = 5;

/// With the default settings, a checkpoint pass and an ISR check are both due 60 s after the nodes have started.
const LOAD_STARTS_AT_MS: u64 = 59_700;
const WARM_UP_MS: usize = 200;
const MEASURED_MS: usize = 3_000;
/// Half of the size in production, so that a region is retired during the measurement.
const WAL_REGION_BYTES: u64 = partition_log::WAL_REGION_BYTES / 2;

/// The fraction by which a cost may differ from its expected value.
const TOLERANCE: f64 = 0.05;

/// What all three nodes do for one batch.
#[derive(Debug)]
struct Cost {
    /// The acquisitions of a partition's lock.
    locks: f64,
    /// Allocations and reallocations.
    allocations: f64,
    /// The copies of the batch's records in user space.
    copies: f64,
}

/// Also fails if a cost has fallen, so that the expected values follow each improvement.
#[tokio::test(start_paused = true)]
async fn locks_allocations_and_copies_per_batch() {
    let expected = Cost {
        locks: 5.0,
        allocations: 1.8,
        copies: 14.1,
    };

    // The nodes' tasks are polled many times without a yield, which would exhaust the budget of the test's task.
    let cost = tokio::task::unconstrained(measure()).await;
    println!("small batches: {cost:.3?}");

    let is_near = |found: f64, expected: f64| (found - expected).abs() <= expected * TOLERANCE;
    let is_as_expected = is_near(cost.locks, expected.locks)
        && is_near(cost.allocations, expected.allocations)
        && (is_near(cost.copies, expected.copies) || !copies::IS_SUPPORTED);
    assert!(is_as_expected, "expected {expected:.3?}");
}

async fn measure() -> Cost {
    let mut load = Load::start().await;
    load.run(WARM_UP_MS).await;

    let before = load.read_counters();
    load.run(MEASURED_MS).await;
    let after = load.read_counters();
    load.assert_replicated();

    let [
        batches,
        locks,
        allocations,
        background_allocations,
        copied_values,
    ] = std::array::from_fn(|index| (after[index] - before[index]) as f64);
    println!(
        "small batches: {:.3} of the allocations are background work",
        background_allocations / batches
    );

    Cost {
        locks: locks / batches,
        allocations: (allocations + background_allocations) / batches,
        copies: copied_values / RECORDS_PER_BATCH as f64 / batches,
    }
}

struct Load {
    cluster: SteppedCluster,
    producers: [Producer; NODE_IDS.len()],
    fetchers: [Fetcher; NODE_IDS.len()],
}

impl Load {
    async fn start() -> Load {
        let mut cluster = SteppedCluster::start_with_wal("small-batches", WAL_REGION_BYTES).await;
        TOPIC.create(&mut cluster).await;
        cluster.idle_until(LOAD_STARTS_AT_MS).await;

        Load {
            producers: NODE_IDS.map(Producer::new),
            fetchers: NODE_IDS.map(|leader| Fetcher::start(&cluster, TOPIC, leader, true)),
            cluster,
        }
    }

    /// Produces for `ms`, and then waits until every batch is acknowledged and consumed.
    async fn run(&mut self, ms: usize) {
        for _ in 0..ms {
            self.cluster.advance(1).await;
            for producer in &mut self.producers {
                producer.tick(&self.cluster);
            }
            self.cluster.run_until_idle();

            for fetcher in &mut self.fetchers {
                fetcher.poll(&self.cluster);
            }
            self.cluster.run_until_idle();
        }

        let is_complete = |cluster: &SteppedCluster| {
            let mut is_complete = true;
            for (producer, fetcher) in self.producers.iter_mut().zip(&mut self.fetchers) {
                producer.read_responses();
                fetcher.poll(cluster);
                is_complete &=
                    producer.in_flight.is_empty() && fetcher.consumed_bytes == producer.sent_bytes;
            }
            is_complete
        };
        self.cluster.run_until("the last batch", is_complete).await;
    }

    fn read_counters(&self) -> [u64; 5] {
        let work = self.cluster.work;
        let background_work = self.cluster.background_work;

        [
            self.sent_batches() as u64,
            partition::partition::testing::lock_count(),
            work.allocations,
            background_work.allocations,
            work.copied_values + background_work.copied_values,
        ]
    }

    fn sent_batches(&self) -> usize {
        self.producers
            .iter()
            .map(|producer| producer.sent_batches)
            .sum()
    }

    /// Fails unless the costs are those of three replicas.
    fn assert_replicated(&self) {
        let sent_records = self.sent_batches() * RECORDS_PER_BATCH;

        for node in self.cluster.nodes() {
            let stored_records: i64 = node.partitions().iter().map(|view| view.log_end.0).sum();
            assert_eq!(usize::try_from(stored_records), Ok(sent_records));
        }
    }
}

/// An idempotent producer's connection to one leader. It writes to that leader's partitions in turn.
struct Producer {
    leader: i32,
    partitions: Vec<i32>,
    batch: BatchBuilder,
    elapsed_ms: usize,
    sent_batches: usize,
    sent_bytes: usize,
    in_flight: VecDeque<ResponseSlot>,
}

impl Producer {
    fn new(leader: i32) -> Producer {
        let mut batch = BatchBuilder::new(BatchOptions::default());
        for _ in 0..RECORDS_PER_BATCH {
            batch.append(&NewRecord {
                key: Some(b"some key"),
                value: Some(MARKED_VALUE),
                timestamp: START_TIME,
                ..NewRecord::default()
            });
        }

        Producer {
            leader,
            partitions: TOPIC.partitions_led_by(leader).collect(),
            batch,
            // The leaders get their requests at different times, and so do not share commits.
            elapsed_ms: leader.unsigned_abs() as usize,
            sent_batches: 0,
            sent_bytes: 0,
            in_flight: VecDeque::new(),
        }
    }

    /// Lets one millisecond pass, and sends a request if one is due.
    fn tick(&mut self, cluster: &SteppedCluster) {
        self.elapsed_ms += 1;
        self.read_responses();

        let due_batches = self.elapsed_ms * self.partitions.len() / BATCH_INTERVAL_MS;
        if due_batches < self.sent_batches + BATCHES_PER_REQUEST {
            return;
        }
        assert!(
            self.in_flight.len() < MAX_IN_FLIGHT,
            "node {} does not keep up",
            self.leader
        );

        let leader = self.leader;
        let batches = (0..BATCHES_PER_REQUEST).map(|_| self.next_batch());
        let response = clients::produce(cluster, leader, batches);
        self.in_flight.push_back(response);
    }

    /// Returns a partition, and its next batch.
    fn next_batch(&mut self) -> (i32, Vec<u8>) {
        let partition = self.partitions[self.sent_batches % self.partitions.len()];
        let earlier_records = self.sent_batches / self.partitions.len() * RECORDS_PER_BATCH;
        let sequence = i32::try_from(earlier_records).expect("the test is short");

        self.batch
            .set_producer_state(ProducerId(1), ProducerEpoch(0), sequence);
        let batch = self.batch.build();

        self.sent_batches += 1;
        self.sent_bytes += batch.len();
        (partition, batch)
    }

    fn read_responses(&mut self) {
        while let Some(body) = self.in_flight.front().and_then(|slot| slot.lock().take()) {
            clients::assert_acknowledged(&body);
            self.in_flight.pop_front();
        }
    }
}
