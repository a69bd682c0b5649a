//! The producers and the consumer, with a thread for each connection. A trial runs them at one rate, and ends when
//! every record has been acknowledged and consumed.

use crate::cluster::Cluster;
use crate::latencies::Latencies;
use crate::ledger::{Ledger, SharedLedger};
use crate::producer::{Arrivals, Pace, Producer, Window};
use crate::request::Shape;
use crate::{clock, exit_on_error};
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use types::SeededRng;

/// How often a measurement checks whether it has reached its limit of records.
const LIMIT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
pub(crate) struct Trial {
    /// The rate of all producers together, or `None` for as fast as possible.
    pub(crate) records_per_second: Option<f64>,
    pub(crate) arrivals: Arrivals,
    pub(crate) lead_in: Duration,
    pub(crate) duration: Duration,
    pub(crate) max_records: u64,
}

/// The results of a trial. They are displayed as JSON.
pub(crate) struct Report {
    shape: Shape,
    /// The length of the measurement.
    elapsed: Duration,
    /// The batches that were consumed during the measurement.
    batches: usize,
    /// The records that the program has written so far, including those outside of the measurement.
    written_records: u64,
    /// The requests that were due during the measurement, and that the cluster was too slow to accept.
    pub(crate) unsent_requests: usize,
    p50_ms: f64,
    pub(crate) p99_ms: f64,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let batches_per_second = self.batches as f64 / self.elapsed.as_secs_f64();
        let records_per_second = batches_per_second * f64::from(self.shape.batch_records.get());
        let mb_per_second = records_per_second * self.shape.value_bytes as f64 / 1e6;

        let values = [
            ("records_per_second", records_per_second),
            ("batches_per_second", batches_per_second),
            ("mb_per_second", mb_per_second),
            ("batches", self.batches as f64),
            ("written_records", self.written_records as f64),
            ("unsent_requests", self.unsent_requests as f64),
            ("end_to_end_p50", self.p50_ms),
            ("end_to_end_p99", self.p99_ms),
        ];
        let members = values.map(|(name, value)| format!(r#""{name}": {value}"#));
        write!(f, "{{{}}}", members.join(", "))
    }
}

pub(crate) struct Load {
    shape: Shape,
    /// One for each leader.
    ledgers: Ledgers,
    /// One for each producer and leader. Neighbors have different leaders.
    producers: Vec<Producer>,
}

impl Load {
    /// Connects the clients, and waits until a batch has passed through every partition.
    pub(crate) fn start(
        cluster: &Arc<dyn Cluster>,
        shape: Shape,
        producer_count: usize,
    ) -> io::Result<Load> {
        let leaders = cluster.leaders();
        let ledgers = leaders
            .iter()
            .map(|leader| SharedLedger::new(Ledger::new(shape, leader.partitions.clone())));
        let ledgers = Ledgers(ledgers.collect());

        let mut rng = SeededRng::new(1);
        let mut producers = Vec::new();
        for number in 0..producer_count {
            let identity = cluster.register_producer(number)?;

            for (leader, ledger) in leaders.iter().zip(&ledgers.0) {
                let rng = SeededRng::new(rng.next_u64());
                producers.push(Producer::connect(
                    cluster, leader, ledger, identity, shape, rng,
                )?);
            }
        }

        for (index, ledger) in ledgers.0.iter().cloned().enumerate() {
            let cluster = Arc::clone(cluster);
            let consume =
                move || exit_on_error(cluster.consume(&cluster.leaders()[index], &ledger));
            std::thread::Builder::new().spawn(consume)?;
        }

        // The followers of a new topic may not have started yet.
        for producer in &mut producers[..leaders.len()] {
            producer.write_to_every_partition()?;
        }
        ledgers.await_all_records()?;

        Ok(Load {
            shape,
            ledgers,
            producers,
        })
    }

    /// Calls `on_window_edge` when the measurement starts and when it ends.
    pub(crate) fn run(&mut self, trial: Trial, on_window_edge: impl Fn()) -> io::Result<Report> {
        let lead_in_at = clock::now();
        let window = &Window {
            lead_in_at,
            start: lead_in_at + trial.lead_in,
            end: lead_in_at + trial.lead_in + trial.duration,
            is_stopped: AtomicBool::new(false),
        };
        let paces = Vec::from_iter((0..self.producers.len()).map(|index| self.pace(index, trial)));
        let batch_records = u64::from(self.shape.batch_records.get());
        let max_batches = trial.max_records.div_ceil(batch_records);

        let (batches, elapsed, unsent_requests) = std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for (producer, pace) in self.producers.iter_mut().zip(paces) {
                threads.push(scope.spawn(move || {
                    exit_on_error(match pace {
                        Some(pace) => producer.send_paced(window, &pace),
                        None => producer.send_flat_out(window).map(|()| 0),
                    })
                }));
            }

            clock::sleep_until(window.start);
            on_window_edge();
            let (batches, elapsed) = self.ledgers.watch(window, max_batches);
            on_window_edge();

            // With a rate, the requests that are overdue at the end must still be sent, or their latency would be lost.
            if trial.records_per_second.is_none() || batches as u64 >= max_batches {
                window.is_stopped.store(true, Ordering::Relaxed);
            }

            let unsent = threads
                .into_iter()
                .map(|thread| thread.join().expect("no thread of the client panics"));
            (batches, elapsed, unsent.sum::<usize>())
        });

        self.ledgers.await_all_records()?;
        let latencies = self.ledgers.take_latencies();
        let percentile_ms = |percent| {
            let ms = latencies.percentile_ms(percent);
            ms.ok_or_else(|| io::Error::other("no request was due; raise --seconds"))
        };

        Ok(Report {
            shape: self.shape,
            elapsed,
            batches,
            written_records: self.ledgers.consumed_batches() as u64 * batch_records,
            unsent_requests,
            p50_ms: percentile_ms(50)?,
            p99_ms: percentile_ms(99)?,
        })
    }

    /// Returns the pace of a connection, such that all partitions get the same rate.
    fn pace(&self, index: usize, trial: Trial) -> Option<Pace> {
        let all_partitions: usize = self.producers.iter().map(Producer::partition_count).sum();
        let share = self.producers[index].partition_count() as f64 / all_partitions as f64;
        let requests_per_second =
            share * trial.records_per_second? / self.shape.request_records() as f64;

        Some(Pace {
            mean_interval: Duration::from_secs_f64(requests_per_second.recip()),
            phase: index as f64 / self.producers.len() as f64,
            arrivals: trial.arrivals,
        })
    }
}

struct Ledgers(Vec<SharedLedger>);

impl Ledgers {
    /// Waits for the end of the window, or for `max_batches`. Returns the batches that were consumed, and the time.
    fn watch(&self, window: &Window, max_batches: u64) -> (usize, Duration) {
        let started_at = clock::now();
        let batches_before = self.consumed_batches();

        loop {
            clock::sleep_until(window.end.min(clock::now() + LIMIT_CHECK_INTERVAL));

            let batches = self.consumed_batches() - batches_before;
            let now = clock::now();
            if now >= window.end || batches as u64 >= max_batches {
                return (batches, now - started_at);
            }
        }
    }

    fn await_all_records(&self) -> io::Result<()> {
        clock::wait_for("acknowledged records to reach the consumer", || {
            let is_settled = self.0.iter().all(|ledger| ledger.lock().is_settled());
            Ok(is_settled.then_some(()))
        })
    }

    fn consumed_batches(&self) -> usize {
        let counts = self.0.iter().map(|ledger| ledger.lock().consumed_batches());
        counts.sum()
    }

    fn take_latencies(&self) -> Latencies {
        let mut all = Latencies::default();
        for ledger in &self.0 {
            all.merge(&ledger.lock().take_latencies());
        }

        all
    }
}
