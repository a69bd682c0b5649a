//! A bare program with the design of Thalweg's data path, and nothing else. See `bench/README.md`.
//!
//! Three nodes each lead a third of the partitions and follow the others. A batch is acknowledged, and sent to a
//! waiting consumer, once it is in the write-ahead log of all three. The program leaves out Kafka's encoding, the
//! validation of records, indexes, producer state, timeouts, groups, the quorum, segment rolls and recovery.
//!
//! The nodes are threads of this process. The clients run on the main thread, whose CPU time is not counted.

mod clients;
mod node;
mod storage;
mod wire;

use clap::Parser;
use clients::Traffic;
use std::cell::Cell;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use tokio::time::{Duration, Instant};

/// The time for which the clients run before the measurement.
const LEAD_IN: Duration = Duration::from_secs(2);

#[derive(Parser)]
struct Options {
    /// An empty directory on the disk to measure
    #[arg(long)]
    dir: PathBuf,
    /// The length of the measurement
    #[arg(long)]
    seconds: f64,
    #[command(flatten)]
    traffic: Traffic,
}

fn main() -> io::Result<()> {
    let options = Options::parse();
    let duration = Duration::try_from_secs_f64(options.seconds).map_err(io::Error::other)?;

    let mut listeners = Vec::new();
    let mut addresses = Vec::new();
    for _ in 0..node::NODES {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        addresses.push(listener.local_addr()?);
        listeners.push(listener);
    }

    for (id, listener) in listeners.into_iter().enumerate() {
        let dir = options.dir.join(id.to_string());
        let storage = storage::Storage::start(&dir, options.traffic.partitions.get())?;
        node::start(id, listener, addresses.clone(), storage)?;
    }

    node::run_event_loop(async {
        let consumed = clients::start(options.traffic, &addresses);
        measure(&consumed, duration).await
    })
}

/// Prints the consumed records per second and the nodes' CPU usage, as JSON.
async fn measure(consumed_records: &Cell<u64>, duration: Duration) -> io::Result<()> {
    tokio::time::sleep(LEAD_IN).await;

    let started_at = Instant::now();
    let records_before = consumed_records.get();
    let cpu_before = node_cpu_time()?;

    tokio::time::sleep(duration).await;

    let seconds = started_at.elapsed().as_secs_f64();
    let records_per_second = (consumed_records.get() - records_before) as f64 / seconds;
    let cores = (node_cpu_time()? - cpu_before).as_secs_f64() / seconds;

    println!(
        r#"{{"seconds": {seconds}, "records_per_second": {records_per_second}, "cores": {cores}}}"#
    );
    Ok(())
}

/// Returns the CPU time of all threads except the main one.
fn node_cpu_time() -> io::Result<Duration> {
    let main_thread = std::process::id().to_string();
    let mut total = Duration::ZERO;

    for thread in std::fs::read_dir("/proc/self/task")? {
        let thread = thread?;
        if thread.file_name() == main_thread.as_str() {
            continue;
        }

        let statistics = std::fs::read_to_string(thread.path().join("schedstat"))?;
        let nanos = statistics.split(' ').next().unwrap_or_default();
        total += Duration::from_nanos(nanos.parse().map_err(io::Error::other)?);
    }

    Ok(total)
}

/// Ends the process if a thread or task has failed, because the measurement would be wrong.
fn exit_on_error(result: io::Result<()>) {
    if let Err(error) = result {
        eprintln!("bench-floor: {error}");
        std::process::exit(1);
    }
}
