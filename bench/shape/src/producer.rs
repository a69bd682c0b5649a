//! One producer's connection to one leader.
//!
//! The load is open-loop: a request is due at its time, however slow the cluster is, and a wait for room on the
//! connection counts as latency. A response is read only when the next request needs its place, which saves a wakeup.

use crate::clock;
use crate::cluster::{Cluster, Connection, Leader};
use crate::ledger::{Rotation, SharedLedger};
use crate::request::{EncodedRequest, Shape};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use types::{ProducerEpoch, ProducerId, SeededRng};

/// The limit of an idempotent producer.
const MAX_IN_FLIGHT: usize = 5;
/// The time after the end of a measurement for which overdue requests are still sent.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum Arrivals {
    /// At equal intervals
    Even,
    /// Independently of each other
    Random,
}

/// The times of a measurement.
pub(crate) struct Window {
    /// When the load starts, ahead of the measurement.
    pub(crate) lead_in_at: Instant,
    pub(crate) start: Instant,
    pub(crate) end: Instant,
    /// Ends the load regardless of the time.
    pub(crate) is_stopped: AtomicBool,
}

/// When a connection's requests are due.
pub(crate) struct Pace {
    pub(crate) mean_interval: Duration,
    /// The fraction of an interval before the first request, so that the connections take turns.
    pub(crate) phase: f64,
    pub(crate) arrivals: Arrivals,
}

pub(crate) struct Producer {
    cluster: Arc<dyn Cluster>,
    connection: Connection,
    ledger: SharedLedger,
    id: ProducerId,
    shape: Shape,
    partitions: Vec<i32>,
    rotation: Rotation,
    request: EncodedRequest,
    sent_batches: usize,
    in_flight: usize,
    rng: SeededRng,
}

impl Producer {
    pub(crate) fn connect(
        cluster: &Arc<dyn Cluster>,
        leader: &Leader,
        ledger: &SharedLedger,
        identity: (ProducerId, ProducerEpoch),
        shape: Shape,
        mut rng: SeededRng,
    ) -> io::Result<Producer> {
        let slots = leader.partitions.len();
        if slots < shape.request_batches.get() {
            return Err(io::Error::other(format!(
                "{} leads only {slots} partitions; lower --request-batches",
                leader.address
            )));
        }

        let batches =
            (0..shape.request_batches.get()).map(|_| shape.encode_batch(identity, &mut rng));
        let request = cluster.encode_request(&Vec::from_iter(batches))?;

        let (id, _) = identity;
        let rotation = Rotation {
            slots,
            first_slot: rng.below(slots as u64) as usize,
        };
        ledger.lock().add_producer(id, rotation);

        Ok(Producer {
            cluster: Arc::clone(cluster),
            connection: cluster.connect_producer(leader)?,
            ledger: ledger.clone(),
            id,
            shape,
            partitions: leader.partitions.clone(),
            rotation,
            request,
            sent_batches: 0,
            in_flight: 0,
            rng,
        })
    }

    pub(crate) fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    pub(crate) fn write_to_every_partition(&mut self) -> io::Result<()> {
        while self.sent_batches < self.partitions.len() {
            self.send(None)?;
        }

        self.await_responses(0)
    }

    /// Keeps the connection full until the window is stopped. A request is due as soon as there is room for it.
    pub(crate) fn send_flat_out(&mut self, window: &Window) -> io::Result<()> {
        while !window.is_stopped.load(Ordering::Relaxed) {
            self.await_responses(MAX_IN_FLIGHT - 1)?;

            let now = clock::now();
            self.send((now >= window.start).then_some(now))?;
        }

        self.await_responses(0)
    }

    /// Sends the requests that are due until the end of the window. Returns how many of them it had to abandon.
    pub(crate) fn send_paced(&mut self, window: &Window, pace: &Pace) -> io::Result<usize> {
        let mut abandoned = 0;

        let mut due_at = window.lead_in_at + pace.mean_interval.mul_f64(pace.phase);
        while due_at < window.end && !window.is_stopped.load(Ordering::Relaxed) {
            clock::sleep_until(due_at);

            let now = clock::now();
            let measured_due_at = (due_at >= window.start).then_some(due_at);
            if now < window.end + GRACE_PERIOD {
                self.send(measured_due_at)?;
            } else if let Some(due_at) = measured_due_at {
                self.ledger.lock().on_abandoned(due_at, now);
                abandoned += 1;
            }

            due_at += self.next_interval(pace);
        }

        self.await_responses(0)?;
        Ok(abandoned)
    }

    fn next_interval(&mut self, pace: &Pace) -> Duration {
        match pace.arrivals {
            Arrivals::Even => pace.mean_interval,
            // Exponential intervals make the arrivals independent of each other.
            Arrivals::Random => {
                let uniform = (self.rng.below(1 << 30) + 1) as f64 / f64::from(1 << 30);
                pace.mean_interval.mul_f64(uniform.ln().abs())
            }
        }
    }

    /// Sends the next request. Its latency is measured if it has a due time.
    fn send(&mut self, due_at: Option<Instant>) -> io::Result<()> {
        self.await_responses(MAX_IN_FLIGHT - 1)?;
        self.ledger.lock().on_sending(self.id, due_at)?;

        let numbers = self.sent_batches..self.sent_batches + self.shape.request_batches.get();
        self.sent_batches = numbers.end;
        self.in_flight += 1;

        let targets = numbers.map(|number| {
            let (slot, earlier_batches) = self.rotation.place(number);
            (
                self.partitions[slot],
                self.shape.base_sequence(earlier_batches),
            )
        });
        let frame = self.request.stamp(targets, clock::wall_time());
        self.connection.write(frame)
    }

    /// Reads responses until at most `max_in_flight` requests lack one.
    fn await_responses(&mut self, max_in_flight: usize) -> io::Result<()> {
        while self.in_flight > max_in_flight {
            self.cluster.read_acknowledgement(&mut self.connection)?;
            self.in_flight -= 1;
        }

        Ok(())
    }
}
