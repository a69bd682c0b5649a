//! Producers that send requests at random times, and a consumer that always has a fetch waiting at each node.

use crate::node::{MAX_IN_FLIGHT, NODES, spawn};
use crate::wire::{self, Role};
use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::rc::Rc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Duration, Instant};
use types::SeededRng;

#[derive(Clone, Copy, clap::Args)]
pub(crate) struct Traffic {
    /// The number of partitions, at least three
    #[arg(long)]
    pub(crate) partitions: NonZeroUsize,
    /// The number of producers, each of which connects to every node
    #[arg(long)]
    producers: NonZeroUsize,
    /// The rate of all producers together
    #[arg(long)]
    records_per_second: NonZeroUsize,
    /// The size of a record
    #[arg(long)]
    record_bytes: usize,
    /// The number of records in a batch
    #[arg(long)]
    batch_records: NonZeroUsize,
    /// The number of batches in a request, each for another partition
    #[arg(long)]
    request_batches: NonZeroUsize,
}

impl Traffic {
    /// Returns the mean time between two requests on one connection.
    fn request_interval(self) -> Duration {
        let connections = self.producers.get() * NODES;
        let records = connections * self.request_batches.get() * self.batch_records.get();

        Duration::from_secs_f64(records as f64 / self.records_per_second.get() as f64)
    }
}

/// Starts the clients on the current event loop. Returns the number of records that have been consumed.
pub(crate) fn start(traffic: Traffic, nodes: &[SocketAddr]) -> Rc<Cell<u64>> {
    let consumed_records = Rc::default();
    let mut rng = SeededRng::new(1);

    for (node, address) in nodes.iter().enumerate() {
        for _ in 0..traffic.producers.get() {
            spawn(produce(
                traffic,
                node,
                *address,
                SeededRng::new(rng.next_u64()),
            ));
        }

        spawn(consume(traffic, *address, Rc::clone(&consumed_records)));
    }

    consumed_records
}

async fn produce(
    traffic: Traffic,
    node: usize,
    address: SocketAddr,
    mut rng: SeededRng,
) -> io::Result<()> {
    let records = vec![7; traffic.record_bytes * traffic.batch_records.get()];
    let partitions = (node..traffic.partitions.get()).step_by(NODES);
    let batches = Vec::from_iter(partitions.map(|index| wire::encode_batch(index, &records)));
    if batches.is_empty() {
        return Err(io::Error::other("there must be a partition for each node"));
    }

    let mut connection = wire::connect(address, Role::Producer).await?;
    let mut in_flight = 0;
    let mut due_at = Instant::now();
    let mut request = Vec::new();

    loop {
        // Exponential intervals make the arrivals independent of each other.
        let uniform = (rng.below(1 << 30) + 1) as f64 / f64::from(1 << 30);
        due_at += traffic.request_interval().mul_f64(uniform.ln().abs());
        tokio::time::sleep_until(due_at).await;

        if in_flight == MAX_IN_FLIGHT {
            connection.read_u8().await?;
            in_flight -= 1;
        }

        let first = rng.below(batches.len() as u64) as usize;
        let chosen = batches
            .iter()
            .cycle()
            .skip(first)
            .take(traffic.request_batches.get());

        request.clear();
        wire::put_frame(&mut request, chosen.map(Vec::as_slice));
        connection.write_all(&request).await?;
        in_flight += 1;
    }
}

async fn consume(
    traffic: Traffic,
    address: SocketAddr,
    consumed_records: Rc<Cell<u64>>,
) -> io::Result<()> {
    let mut connection = wire::connect(address, Role::Consumer).await?;

    let mut position = 0;
    loop {
        let batches = wire::fetch(&mut connection, &mut position).await?;
        wire::verify(&batches)?;

        let records = wire::batches(&batches).count() * traffic.batch_records.get();
        consumed_records.set(consumed_records.get() + records as u64);
    }
}
